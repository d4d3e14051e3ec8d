//! Reads a partition for a backup, beside its writers.
//!
//! 1. **The node keeps nothing between two steps.** The command returns a [`Cursor`], so a new
//!    leader goes on where the last one has stopped.
//! 2. **The first step is a `Latest` read, which chooses the end.** Each later step needs a replica
//!    that has committed that very position. So a forced election fails the backup.
//! 3. **The checkpoint comes first, and then the entries.** A large log then does not have to be
//!    read within the life of one checkpoint.
//! 4. **A backup that is overtaken begins again,** with a later end. That happens if its checkpoint
//!    is replaced during the copy, or if a trim leaves a gap that this checkpoint does not cover.

use bytes::{Buf, BufMut, Bytes};
use quorate_broker::__private::store::ReplicaAccess;
use quorate_broker::replicas::{LogEntry, LogPosition, PartitionReplica, ReplicaLog};
use quorate_metadata::PartitionId;
use quorate_types::Offset;

use super::records::Record;
use crate::backup_messages::{BackupRefusal, BackupResponse, NextStep};
use crate::codec::{GetField, Malformed, PutField};
use crate::log::{Bookmark, CheckpointFile, SegmentLog};
use crate::reads::read_committed;
use crate::receipt::Receipt;
use crate::requests::{Freshness, StoreError, Token};

pub(crate) const STEP_BYTES: usize = 1 << 20;

/// Rule 4.
const MAX_ATTEMPTS: u8 = 20;

type Replica = PartitionReplica<SegmentLog>;

/// How far the backup of a partition has come.
#[derive(Debug, Default)]
pub(crate) struct Cursor {
    attempts: u8,
    /// The backup has the entries from `start` to `next`, and needs those up to `end`.
    start: Offset,
    next: Offset,
    end: LogPosition,
    /// The offset of its checkpoint, and where the copy of that continues.
    saved: Offset,
    bookmark: Option<Bookmark>,
    receipt: Option<Receipt>,
}

impl Cursor {
    pub(crate) fn decode(mut bytes: Bytes) -> Result<Cursor, Malformed> {
        if bytes.is_empty() {
            return Ok(Cursor::default());
        }
        let cursor = Cursor {
            attempts: bytes.try_get_u8()?,
            start: bytes.get_offset()?,
            next: bytes.get_offset()?,
            saved: bytes.get_offset()?,
            end: bytes.get_position()?,
            bookmark: Some(Bookmark {
                position: bytes.get_offset()?.0.cast_unsigned(),
                checksum: bytes.try_get_u32()?,
            })
            .filter(|bookmark| bookmark.position > 0),
            receipt: Receipt::decode(&bytes),
        };
        if cursor.next.max(cursor.saved) <= cursor.end.offset { Ok(cursor) } else { Err(Malformed) }
    }

    fn encode(&self) -> Bytes {
        let mut bytes = vec![self.attempts];
        [self.start, self.next, self.saved].into_iter().for_each(|offset| bytes.put_i64(offset.0));
        bytes.put_position(self.end);
        bytes.put_u64(self.bookmark.map_or(0, |bookmark| bookmark.position));
        bytes.put_u32(self.bookmark.map_or(0, |bookmark| bookmark.checksum));
        bytes.extend(self.receipt.into_iter().flat_map(Receipt::encode));
        bytes.into()
    }

    /// Rule 2.
    pub(crate) fn freshness(&self, partition: PartitionId) -> Freshness {
        let after =
            |epoch| Freshness::After(Token { partition, offset: self.end.offset - 1, epoch });
        self.end.last_epoch.map_or(Freshness::Latest, after)
    }

    pub(crate) fn is_in_checkpoint(&self) -> bool {
        self.bookmark.is_some()
    }

    /// Where the next step will probably read the log. It is the end while a checkpoint is copied.
    pub(crate) fn next_entry(&self, log: &SegmentLog) -> Offset {
        if self.is_in_checkpoint() { Offset(i64::MAX) } else { self.next.max(log.start().offset) }
    }

    /// Takes one step, in a job. A task has `loaded` the [next entries](Self::next_entry).
    pub(crate) fn export(
        mut self,
        replica: &mut Replica,
        has_state: bool,
        loaded: Vec<LogEntry>,
    ) -> Result<BackupResponse, BackupRefusal> {
        let mut records = Vec::new();
        let is_overtaken = match self.bookmark {
            Some(bookmark) => !self.continue_checkpoint(replica, bookmark, &mut records)?,
            None => self.next.max(self.saved) < replica.log().start().offset,
        };
        if self.attempts == 0 || is_overtaken {
            self.begin(replica, has_state, &mut records)?;
        }

        let is_complete =
            self.bookmark.is_none() && self.read_entries(replica, loaded, &mut records)?;
        let cursor = if is_complete { Bytes::new() } else { self.encode() };
        Ok(BackupResponse::Exported { records: records.into(), cursor })
    }

    fn begin(
        &mut self,
        replica: &mut Replica,
        has_state: bool,
        records: &mut Vec<u8>,
    ) -> Result<(), BackupRefusal> {
        if self.attempts >= MAX_ATTEMPTS {
            return Err(NextStep::GiveUp.because(
                "its trims or checkpoints keep overtaking the backup; write the backup to a faster destination, \
                 or raise the topic's retention",
            ));
        }
        let (log, end) = (replica.log(), replica.high_watermark());
        self.attempts += 1;
        self.end = LogPosition { offset: end, last_epoch: log.epoch_at(end - 1) };
        self.receipt = log.receipt();
        (self.saved, self.bookmark) =
            (log.usable_checkpoint().unwrap_or_default().position.offset, None);

        // A new leader's high watermark can still be below its checkpoint or its receipt.
        let fits = (self.start.max(log.start().offset)..=end).contains(&self.saved)
            && self.receipt.is_none_or(|receipt| receipt.position.offset <= end);
        let unusable =
            || NextStep::Retry.because("its leader has no usable checkpoint; see `quorate health`");
        if has_state && !fits {
            return Err(unusable());
        }
        if self.saved == Offset::ZERO {
            return Ok(());
        }

        let piece = read_checkpoint(replica, |file| {
            let (history, (replies, checksum), reader) = file.read(&|| Ok(()))?;
            Record::Checkpoint(history, replies, checksum).encode(records);
            reader.finish_piece()
        })?;
        self.add_piece(piece.ok_or_else(unusable)?, records);
        Ok(())
    }

    /// Returns `false` if the replica has another checkpoint.
    fn continue_checkpoint(
        &mut self,
        replica: &mut Replica,
        bookmark: Bookmark,
        records: &mut Vec<u8>,
    ) -> Result<bool, StoreError> {
        if replica.log().usable_checkpoint().is_none_or(|own| own.position.offset != self.saved) {
            return Ok(false);
        }
        let read = |file: &CheckpointFile| {
            file.resume(bookmark)?.map(|rest| rest.finish_piece()).transpose()
        };
        let piece = read_checkpoint(replica, read)?.flatten();
        Ok(piece.map(|piece| self.add_piece(piece, records)).is_some())
    }

    fn add_piece(&mut self, (bytes, next): (Bytes, Option<Bookmark>), records: &mut Vec<u8>) {
        Record::State { bytes, is_last: next.is_none() }.encode(records);
        self.bookmark = next;
    }

    /// Returns whether the partition is complete.
    fn read_entries(
        &mut self,
        replica: &mut Replica,
        loaded: Vec<LogEntry>,
        records: &mut Vec<u8>,
    ) -> Result<bool, BackupRefusal> {
        let (start, end) = (replica.log().start().offset, self.end.offset);

        // The failed read lets the replica mend its log, so a later attempt can succeed.
        let unreadable = |at| {
            NextStep::Retry.because(format!(
                "its leader cannot read the log at offset {at}; see `quorate health`"
            ))
        };
        if self.next < start {
            let history = replica.call_log(|log| log.read_first_history());
            Record::Start(history.map_err(|_| unreadable(start))?).encode(records);
            (self.start, self.next) = (start, start);
        }
        if self.next < end {
            let entries = read_committed(replica, loaded, self.next, STEP_BYTES);
            let entries = entries.map_err(|_| unreadable(self.next))?.into_iter();
            let data = Vec::from_iter(
                entries.take_while(|entry| entry.end <= end).map(|entry| entry.data),
            );
            self.next += data.len() as i64;
            Record::Entries(data).encode(records);
        }

        if self.next == end {
            Record::End(end, self.receipt).encode(records);
        }
        Ok(self.next == end)
    }
}

/// `None` if the checkpoint is damaged. The state then writes it again.
fn read_checkpoint<T>(
    replica: &mut Replica,
    read: impl FnOnce(&CheckpointFile) -> std::io::Result<T>,
) -> Result<Option<T>, StoreError> {
    replica.call_log(|log| log.checkpoint.read(read)).map_err(|_| StoreError::Unavailable)
}
