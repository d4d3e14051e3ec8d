//! The leader epochs of a log, which identify its entries.
//!
//! An epoch has one leader, and that leader only appends. So two logs that have the same epoch at
//! some offset are equal up to that offset.

use bytes::{BufMut, Bytes};
use quorate_broker::replicas::{LogEntry, LogPosition};
use quorate_types::{LeaderEpoch, Offset};

use crate::codec::{GetField, Malformed, PutField};

/// The epochs of the entries before an offset, or only the last of those epochs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Epochs {
    end: Offset,
    /// The first offset of each epoch, in ascending order.
    starts: Vec<(LeaderEpoch, Offset)>,
}

impl Epochs {
    /// The epochs for a log that begins at `start`, and knows nothing else.
    pub(crate) fn before(start: LogPosition) -> Epochs {
        let starts = Vec::from_iter(start.last_epoch.map(|epoch| (epoch, Offset::ZERO)));
        Epochs { end: start.offset, starts }
    }

    pub(crate) fn end(&self) -> LogPosition {
        LogPosition { offset: self.end, last_epoch: self.starts.last().map(|(epoch, _)| *epoch) }
    }

    pub(crate) fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let count = self.starts.partition_point(|(_, first)| *first <= offset);
        self.starts[..count].last().map(|(epoch, _)| *epoch).filter(|_| offset < self.end)
    }

    pub(crate) fn contains(&self, position: LogPosition) -> bool {
        self.epoch_at(position.offset - 1) == position.last_epoch
    }

    /// Whether the shorter of two logs is a prefix of the other. `None` if one of the lists does
    /// not reach back far enough.
    pub(crate) fn agrees_with(&self, other: &Epochs) -> Option<bool> {
        let end = self.end.min(other.end);
        if end == Offset::ZERO {
            return Some(true);
        }
        Some(self.epoch_at(end - 1)? == other.epoch_at(end - 1)?)
    }

    /// The first offset from `start` on for which both lists know an epoch, but not the same one.
    pub(crate) fn first_difference(&self, other: &Epochs, start: Offset) -> Option<Offset> {
        let firsts = self.starts.iter().chain(&other.starts).map(|(_, first)| start.max(*first));
        firsts
            .filter(|at| self.epoch_at(*at).zip(other.epoch_at(*at)).is_some_and(|(a, b)| a != b))
            .min()
    }

    /// The last `count` epochs of the entries before `end`.
    pub(crate) fn up_to(&self, end: Offset, count: usize) -> Epochs {
        assert!(end <= self.end, "the epochs after the end of a log are unknown");
        let known = self.starts.partition_point(|(_, first)| *first < end);
        Epochs { end, starts: self.starts[known.saturating_sub(count)..known].to_vec() }
    }

    pub(crate) fn push(&mut self, entry: &LogEntry) {
        assert_eq!(entry.offset, self.end, "an entry does not continue the log");
        assert!(self.end().last_epoch <= Some(entry.epoch), "the epochs of a log decrease");

        if self.end().last_epoch != Some(entry.epoch) {
            self.starts.push((entry.epoch, entry.offset));
        }
        self.end = entry.end;
    }

    pub(crate) fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.put_i64(self.end.0);
        bytes.put_count(self.starts.len());
        for (epoch, first) in &self.starts {
            bytes.put_i32(epoch.0);
            bytes.put_i64(first.0);
        }
    }

    pub(crate) fn decode(bytes: &mut Bytes) -> Result<Epochs, Malformed> {
        let end = bytes.get_offset()?;
        let starts = bytes.get_list(|bytes| Ok((bytes.get_epoch()?, bytes.get_offset()?)))?;

        let is_ascending = starts.is_sorted_by(|left, right| left.0 < right.0 && left.1 < right.1);
        if !is_ascending || starts.last().is_some_and(|(_, first)| *first >= end) {
            return Err(Malformed);
        }
        Ok(Epochs { end, starts })
    }
}
