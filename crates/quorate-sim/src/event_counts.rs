//! Statistics of a run.

/// What happened in a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct EventCounts {
    /// Events of the simulator.
    pub events: u64,
    /// Events before the faults ended.
    pub events_before_recovery: u64,
    /// Processes that were killed or lost power.
    pub crashes: u64,
    /// Processes that stopped because a write failed.
    pub disk_failures: u64,
    /// Processes that stopped after a shutdown request.
    pub shutdowns: u64,
    /// Network partitions between machines.
    pub network_partitions: u64,
    /// Connections that were reset.
    pub connection_resets: u64,
    /// Disks that were slow or hung for a while.
    pub slow_disks: u64,
    /// Snapshots that nodes wrote.
    pub snapshots: u64,
    /// Snapshots that nodes fetched.
    pub fetched_snapshots: u64,
    /// Jumps of the wall clock.
    pub clock_jumps: u64,
    /// Nodes that stopped because their leader's log had diverged.
    pub diverged_logs: u64,
    /// Brokers that were fenced as crashed, before their sessions had ended.
    pub crash_fencings: u64,
    /// Brokers that were fenced as crashed although they were alive.
    pub wrong_crash_fencings: u64,
}
