//! Counts the bytes of a leader's appends that it cannot drop from memory yet.
//!
//! The engine keeps records until they are committed, and the batch cache until they are on this
//! node's disk. Clients that wait for their responses would limit this memory, but a client that
//! closes its connections waits for nothing.

use std::collections::VecDeque;

use quorate_types::Offset;

/// The appends of one leadership that are not both committed and durable.
#[derive(Debug, Default)]
pub(crate) struct AppendBacklog {
    /// The end and the size of each append, oldest first.
    appends: VecDeque<(Offset, usize)>,
    bytes: usize,
}

impl AppendBacklog {
    /// Adds records that end before `end`.
    pub(crate) fn add(&mut self, end: Offset, bytes: usize) {
        if bytes > 0 {
            self.appends.push_back((end, bytes));
            self.bytes += bytes;
        }
    }

    /// Removes the appends before `end`.
    pub(crate) fn remove_before(&mut self, end: Offset) {
        while let Some(&(append_end, bytes)) = self.appends.front()
            && append_end <= end
        {
            self.appends.pop_front();
            self.bytes -= bytes;
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}
