//! The start offsets of the leader epochs. They are derived from the log, and written to
//! `leader-epoch-checkpoint` for Kafka.

use std::fmt::Write as _;

use quorate_types::{Epoch, Offset};

/// Each epoch in the log with the offset of its first batch, in ascending order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct EpochStarts(Vec<(Epoch, Offset)>);

impl EpochStarts {
    /// Adds a batch that starts at `base`. Returns whether its epoch is new.
    pub(crate) fn add_epoch(&mut self, epoch: Epoch, base: Offset) -> bool {
        let is_new = self.last().is_none_or(|last| last < epoch);
        if is_new {
            self.0.push((epoch, base));
        }
        is_new
    }

    /// The epoch of the log's last batch.
    pub(crate) fn last(&self) -> Option<Epoch> {
        self.0.last().map(|(epoch, _)| *epoch)
    }

    /// Removes the epochs that start at or after `end`.
    pub(crate) fn truncate(&mut self, end: Offset) {
        self.0.retain(|(_, start)| *start < end);
    }

    /// Removes the epochs that end before `start`.
    pub(crate) fn truncate_start(&mut self, start: Offset, end: Offset) {
        let first = self.0.partition_point(|(_, epoch_start)| *epoch_start <= start);
        self.0.drain(..first.saturating_sub(1));
        if start >= end {
            self.0.clear();
        }

        // As in Kafka's file, the first epoch starts no earlier than the log.
        if let Some((_, first)) = self.0.first_mut() {
            *first = (*first).max(start);
        }
    }

    pub(crate) fn to_vec(&self) -> Vec<(Epoch, Offset)> {
        self.0.clone()
    }

    /// The content of `leader-epoch-checkpoint`.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut text = format!("0\n{}\n", self.0.len());
        for (epoch, start) in &self.0 {
            // Writing into a string cannot fail.
            let _ = writeln!(text, "{epoch} {start}");
        }
        text.into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn epoch_starts() -> EpochStarts {
        EpochStarts(vec![(Epoch(1), Offset(0)), (Epoch(2), Offset(414)), (Epoch(4), Offset(450))])
    }

    #[test]
    fn the_file_has_kafkas_format() {
        assert_eq!(epoch_starts().encode(), b"0\n3\n1 0\n2 414\n4 450\n");
        assert_eq!(EpochStarts::default().encode(), b"0\n0\n");
    }

    #[test]
    fn epochs_are_removed_at_both_ends() {
        let mut epochs = epoch_starts();
        epochs.truncate(Offset(450));
        assert_eq!(epochs.last(), Some(Epoch(2)));
        epochs.truncate_start(Offset(400), Offset(450));
        assert_eq!(epochs.encode(), b"0\n2\n1 400\n2 414\n");
        epochs.truncate_start(Offset(414), Offset(450));
        assert_eq!(epochs.encode(), b"0\n1\n2 414\n");
        epochs.truncate_start(Offset(450), Offset(450));
        assert_eq!(epochs, EpochStarts::default());
    }
}
