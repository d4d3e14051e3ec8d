//! What a backup has of one partition.
//!
//! The records only ever go forward, because a backup may go to a pipe. If a trim or a new
//! checkpoint overtakes the backup, later records replace the earlier ones. The records have no
//! leader epochs, which belong to the old topic. All restored entries have the epoch 0.
//!
//! | Kind | Fields | Meaning |
//! |---|---|---|
//! | 1 | an offset, the writers, the replies, their checksum | A checkpoint begins, and replaces any earlier one. |
//! | 2 | whether they are the last ones, bytes | The next bytes that the state has written. |
//! | 3 | an offset, the writers | The log begins here, without any earlier entries. |
//! | 4 | the data of each entry | The next entries. |
//! | 5 | an offset, a receipt | The partition is complete, and ends here. |

use bytes::{Buf, BufMut, Bytes};
use quorate_broker::replicas::LogPosition;
use quorate_types::{LeaderEpoch, Offset};

use crate::codec::{GetField, Malformed, PutField};
use crate::history::LogHistory;
use crate::receipt::{Checksum, Receipt};
use crate::requests::MAX_ENTRY_BYTES;
use crate::writers::{Writers, decode_write};

/// No epoch of any topic is lower, so whichever leader gets these entries may append after them.
pub(super) const RESTORED_EPOCH: LeaderEpoch = LeaderEpoch(0);

/// The position of a restored log at this offset.
pub(super) fn restored_position(offset: Offset) -> LogPosition {
    LogPosition { offset, last_epoch: (offset > Offset::ZERO).then_some(RESTORED_EPOCH) }
}

#[derive(Debug)]
pub(super) enum Record {
    Checkpoint(LogHistory, Bytes, Option<Checksum>),
    State { bytes: Bytes, is_last: bool },
    Start(LogHistory),
    Entries(Vec<Bytes>),
    End(Offset, Option<Receipt>),
}

impl Record {
    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        match self {
            Record::Checkpoint(history, replies, checksum) => {
                bytes.put_u8(1);
                put_history(bytes, history);
                bytes.put_sized(replies);
                put_checksum(bytes, *checksum);
            }
            Record::State { bytes: state, is_last } => {
                bytes.put_slice(&[2, u8::from(*is_last)]);
                bytes.put_sized(state);
            }
            Record::Start(history) => {
                bytes.put_u8(3);
                put_history(bytes, history);
            }
            Record::Entries(entries) => {
                bytes.reserve(64 + entries.iter().map(|entry| 4 + entry.len()).sum::<usize>());
                bytes.put_u8(4);
                bytes.put_count(entries.len());
                entries.iter().for_each(|entry| bytes.put_sized(entry));
            }
            Record::End(end, receipt) => {
                bytes.put_u8(5);
                bytes.put_i64(end.0);
                put_checksum(bytes, receipt.map(|receipt| receipt.checksum));
                receipt.inspect(|receipt| bytes.put_i64(receipt.position.offset.0));
            }
        }
    }

    /// Takes the next record from `bytes`.
    pub(super) fn decode(bytes: &mut Bytes) -> Result<Record, Malformed> {
        Ok(match bytes.try_get_u8()? {
            1 => Record::Checkpoint(get_history(bytes)?, bytes.get_sized()?, get_checksum(bytes)?),
            2 => Record::State { is_last: bytes.try_get_u8()? != 0, bytes: bytes.get_sized()? },
            3 => Record::Start(get_history(bytes)?),
            4 => Record::Entries(bytes.get_list(get_entry)?),
            5 => {
                let (end, checksum) = (bytes.get_offset()?, get_checksum(bytes)?);
                let receipt = checksum.map(|checksum| {
                    bytes
                        .get_offset()
                        .map(|at| Receipt { position: restored_position(at), checksum })
                });
                Record::End(end, receipt.transpose()?)
            }
            _ => return Err(Malformed),
        })
    }
}

fn put_history(bytes: &mut Vec<u8>, history: &LogHistory) {
    bytes.put_i64(history.end().offset.0);
    history.writers.encode(bytes);
}

fn get_history(bytes: &mut Bytes) -> Result<LogHistory, Malformed> {
    let (end, writers) = (bytes.get_offset()?, Writers::decode(bytes)?);
    if !writers.are_all_before(end) {
        return Err(Malformed);
    }
    Ok(LogHistory { writers, ..LogHistory::before(restored_position(end)) })
}

fn put_checksum(bytes: &mut Vec<u8>, checksum: Option<Checksum>) {
    bytes.put_u8(checksum.is_some().into());
    checksum.inspect(|checksum| checksum.encode(bytes));
}

fn get_checksum(bytes: &mut Bytes) -> Result<Option<Checksum>, Malformed> {
    if bytes.try_get_u8()? == 0 {
        return Ok(None);
    }
    Ok(Some(Checksum { origin: bytes.get_offset()?, sum: bytes.try_get_u32()? }))
}

fn get_entry(bytes: &mut Bytes) -> Result<Bytes, Malformed> {
    let entry = bytes.get_sized()?;
    let is_write = || decode_write(&entry).is_some_and(|(.., data)| data.len() <= MAX_ENTRY_BYTES);
    if entry.is_empty() || is_write() { Ok(entry) } else { Err(Malformed) }
}

/// What the backup of a topic has of one partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PartitionBackup {
    /// The offset of the first entry.
    pub start: Offset,
    /// The offset after the last entry.
    pub end: Offset,
    /// The end of the commands in the state's checkpoint, if there is one.
    pub checkpoint_end: Option<Offset>,
    unfinished_checkpoint: Option<Offset>,
    pub(super) is_complete: bool,
}

impl PartitionBackup {
    /// Adds a record, if it may come next.
    pub(super) fn add(&mut self, record: &Record, has_state: bool) -> Result<(), Malformed> {
        match record {
            _ if self.is_complete => return Err(Malformed),
            Record::Checkpoint(history, ..) if has_state => {
                (self.checkpoint_end, self.unfinished_checkpoint) =
                    (None, Some(history.end().offset));
            }
            Record::State { is_last, .. } if self.unfinished_checkpoint.is_some() => {
                self.checkpoint_end = self.unfinished_checkpoint.take_if(|_| *is_last);
            }
            Record::Start(history) if history.end().offset > self.end => {
                (self.start, self.end) = (history.end().offset, history.end().offset);
            }
            Record::Entries(entries) => self.end += entries.len() as i64,
            Record::End(end, receipt) if *end == self.end => {
                let saved = self.checkpoint_end.unwrap_or_default();
                let can_build_state = !has_state || (self.start..=self.end).contains(&saved);
                if !can_build_state || receipt.is_some_and(|receipt| receipt.position.offset > *end)
                {
                    return Err(Malformed);
                }
                self.is_complete = true;
            }
            _ => return Err(Malformed),
        }
        Ok(())
    }
}
