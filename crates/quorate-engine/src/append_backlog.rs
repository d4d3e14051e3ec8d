//! Counts the bytes of a leader's appends that it cannot drop from memory yet.
//!
//! The engine keeps records until they are committed, and the log until they are on this node's
//! disk. Every later commit also waits for them. Clients that wait for their responses would limit
//! this backlog, but a client that closes its connections waits for nothing.

use std::collections::VecDeque;

use quorate_types::Offset;

/// The appends of one leadership that wait for their commit, or for this node's disk.
#[derive(Debug, Default)]
pub struct AppendBacklog {
    /// The end and the size of each append, oldest first.
    appends: VecDeque<(Offset, usize)>,
    bytes: usize,
}

impl AppendBacklog {
    /// Adds records that end before `end`.
    pub fn add(&mut self, end: Offset, bytes: usize) {
        // The size can come from a user's payload type, and must not overflow the sum.
        let bytes = bytes.min(usize::MAX - self.bytes);
        if bytes > 0 {
            self.appends.push_back((end, bytes));
            self.bytes += bytes;
        }
    }

    /// Removes the appends before `end`.
    pub fn remove_before(&mut self, end: Offset) {
        while let Some(&(append_end, bytes)) = self.appends.front()
            && append_end <= end
        {
            self.appends.pop_front();
            self.bytes -= bytes;
        }
    }

    /// The total size of the remaining appends.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}
