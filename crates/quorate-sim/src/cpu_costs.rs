//! The CPU time of each kind of work. A busy machine handles no inputs and sends nothing.
//!
//! Nodes read no clock, so no virtual time passes while a node works. The simulator therefore adds
//! the time afterwards, according to the requests and records that the node handled. A controller
//! that does too much work at once loses its leadership, as in real time.

use std::time::Duration;

/// How long a machine is busy for each kind of work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CpuCosts {
    /// For each received frame.
    pub per_frame: Duration,
    /// For each record that it creates and encodes, or decodes and applies, and again for each
    /// record that it publishes.
    pub per_record: Duration,
}

impl CpuCosts {
    /// Measured with `benches/compare` on a fast machine: 81,500 heartbeats a second; 0.7 µs to
    /// create and apply a partition change, 0.2 µs to encode it; 1 µs to compute the difference of
    /// two images after one change.
    pub const MEASURED: CpuCosts =
        CpuCosts { per_frame: Duration::from_micros(12), per_record: Duration::from_micros(1) };

    /// The costs on a machine that is `slower` times as slow. 0 means that work takes no time.
    pub fn slowed_by(self, slower: u32) -> CpuCosts {
        CpuCosts { per_frame: self.per_frame * slower, per_record: self.per_record * slower }
    }
}
