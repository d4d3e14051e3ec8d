//! What a log knows of all its entries, including those that it has trimmed.

use bytes::{Buf, BufMut, Bytes};
use quorate_broker::replicas::{LogEntry, LogPosition};
use quorate_types::{LeaderEpoch, Offset};

use crate::codec::{GetField, Malformed, PutField};
use crate::writers::Writers;

const VERSION: u8 = 1;

/// The epochs and the writers of the entries before an offset. Each segment begins with the history
/// of the earlier segments, and a follower that skips trimmed entries receives their history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LogHistory {
    end: Offset,
    /// The first offset of each epoch, in ascending order. A token is judged by them.
    epochs: Vec<(LeaderEpoch, Offset)>,
    pub(crate) writers: Writers,
}

impl LogHistory {
    /// The history for a log that begins at `start`, and knows nothing else.
    pub(crate) fn before(start: LogPosition) -> LogHistory {
        let epochs = Vec::from_iter(start.last_epoch.map(|epoch| (epoch, Offset::ZERO)));
        LogHistory { end: start.offset, epochs, writers: Writers::default() }
    }

    pub(crate) fn end(&self) -> LogPosition {
        LogPosition { offset: self.end, last_epoch: self.epochs.last().map(|(epoch, _)| *epoch) }
    }

    pub(crate) fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let count = self.epochs.partition_point(|(_, first)| *first <= offset);
        self.epochs[..count].last().map(|(epoch, _)| *epoch).filter(|_| offset < self.end)
    }

    pub(crate) fn apply(&mut self, entry: &LogEntry) {
        assert_eq!(entry.offset, self.end, "an entry does not continue the log");
        assert!(self.end().last_epoch <= Some(entry.epoch), "the epochs of a log decrease");

        if self.end().last_epoch != Some(entry.epoch) {
            self.epochs.push((entry.epoch, entry.offset));
        }
        self.writers.apply(entry.offset, &entry.data);
        self.end = entry.end;
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![VERSION];
        bytes.put_i64(self.end.0);
        bytes.put_count(self.epochs.len());
        for (epoch, first) in &self.epochs {
            bytes.put_i32(epoch.0);
            bytes.put_i64(first.0);
        }
        self.writers.encode(&mut bytes);
        bytes
    }

    pub(crate) fn decode(mut bytes: Bytes) -> Result<LogHistory, Malformed> {
        if bytes.try_get_u8()? != VERSION {
            return Err(Malformed);
        }
        let end = bytes.get_offset()?;
        let epochs = bytes.get_list(|bytes| Ok((bytes.get_epoch()?, bytes.get_offset()?)))?;

        let is_ascending = epochs.is_sorted_by(|left, right| left.0 < right.0 && left.1 < right.1);
        if !is_ascending || epochs.last().is_some_and(|(_, first)| *first >= end) {
            return Err(Malformed);
        }

        let writers = Writers::decode(&mut bytes)?;
        if !writers.are_all_before(end) {
            return Err(Malformed);
        }
        Ok(LogHistory { end, epochs, writers })
    }
}
