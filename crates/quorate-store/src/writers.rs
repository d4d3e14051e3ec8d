//! The last write of each recent writer, by which a leader recognizes a retry.
//!
//! The table depends only on the entries of the log, so all replicas have the same table at the
//! same offset. Remembering every id for a while would take millions of ids for one partition.
//!
//! 1. A writer has one write in flight, so an earlier id than its last one is refused.
//! 2. Writers are forgotten oldest first, and only after five idle minutes. Trimming forgets
//!    nothing, or a client whose clock lags by a second would be refused.
//! 3. An unknown writer's id may belong to a forgotten writer, unless it is newer than all
//!    forgotten ids. Any other such id is refused.
//! 4. An id from the future is refused, because once it is forgotten, rule 3 would refuse
//!    everybody.
//! 5. A full table refuses new writers.
//! 6. If the clocks of most nodes were ahead, a forgotten id can lie in the future anyway. Rule 4
//!    covers that id for now, so rule 3 refuses only the ids that may have been forgotten since.
//!    When the clocks reach that id, new writers are refused for a minute.
//!
//! # The data of an entry
//! The entry that commits earlier epochs has no bytes. A write has the byte 1, the writer (16
//! bytes), the sequence, the id's time, the leader's time (8 bytes each), and the user's bytes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes};
use quorate_types::{Offset, Uuid, WallTime};

use crate::codec::{GetField, Malformed, PutField};
use crate::requests::{StoreError, WriteId};

const WRITE: u8 = 1;
const WRITE_HEADER_BYTES: usize = 41;

const MIN_IDLE_MS: i64 = 5 * 60_000;
const MAX_CLOCK_LEAD_MS: i64 = 60_000;
pub(crate) const MAX_WRITERS: usize = 20_000;

/// A smaller table forgets nobody, so most programs never depend on their clocks.
pub(crate) const MIN_WRITERS: usize = 100;

/// The data of the entry for a write that a leader appends at `now`.
pub fn encode_write(id: WriteId, now: WallTime, data: &[u8]) -> Bytes {
    let mut bytes = Vec::with_capacity(WRITE_HEADER_BYTES + data.len());
    bytes.put_u8(WRITE);
    put_write(&mut bytes, id, now);
    bytes.put_slice(data);
    bytes.into()
}

/// The id, the stamp and the user's bytes in an entry, or `None` if the entry is not a write. A new
/// kind of entry needs new versions of the files and of the protocol, so that no older node meets
/// it.
pub(crate) fn decode_write(entry: &Bytes) -> Option<(WriteId, WallTime, Bytes)> {
    let write = get_write(&mut entry.strip_prefix(&[WRITE])?, Offset::ZERO).ok()?;
    Some((write.id, write.appended_at, entry.slice(WRITE_HEADER_BYTES..)))
}

/// The leader's stamp in an entry, or `None` if the entry is not a write.
pub(crate) fn time_of_write(entry: &[u8]) -> Option<WallTime> {
    Some(get_write(&mut entry.strip_prefix(&[WRITE])?, Offset::ZERO).ok()?.appended_at)
}

/// Rule 4.
pub(crate) fn is_in_future(time: WallTime, now: WallTime) -> bool {
    time.0 > now.0.saturating_add(MAX_CLOCK_LEAD_MS)
}

fn is_idle(since: WallTime, now: WallTime) -> bool {
    now.0.saturating_sub(since.0) >= MIN_IDLE_MS
}

fn put_write(bytes: &mut Vec<u8>, id: WriteId, appended_at: WallTime) {
    bytes.put_slice(id.writer.as_bytes());
    bytes.put_u64(id.sequence);
    bytes.put_i64(id.time.0);
    bytes.put_i64(appended_at.0);
}

fn get_write(bytes: &mut impl Buf, offset: Offset) -> Result<LastWrite, Malformed> {
    let writer = bytes.get_uuid()?;
    let id =
        WriteId { writer, sequence: bytes.try_get_u64()?, time: WallTime(bytes.try_get_i64()?) };
    let appended_at = WallTime(bytes.try_get_i64()?);
    Ok(LastWrite { id, appended_at, offset, indexed_at: appended_at })
}

#[derive(Debug, Clone, Copy)]
struct LastWrite {
    id: WriteId,
    appended_at: WallTime,
    offset: Offset,
    /// The writer's time in `by_age`.
    indexed_at: WallTime,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Writers {
    last_writes: BTreeMap<Uuid, LastWrite>,
    /// Has each writer with a time that is at most its stamp. The time is raised only when the
    /// writer seems idle, so a busy writer costs nothing here. A writer that a leader with a fast
    /// clock has stamped comes last, and holds up no other.
    by_age: BTreeSet<(WallTime, Uuid)>,
    /// The latest time in the id of a forgotten writer.
    forgotten_until: Option<WallTime>,
    /// The offset and the stamp of the log's last write, whose writer is never forgotten.
    last_write: Option<(Offset, WallTime)>,
}

impl PartialEq for Writers {
    fn eq(&self, other: &Writers) -> bool {
        let (mut own, mut others) = (Vec::new(), Vec::new());
        self.encode(&mut own);
        other.encode(&mut others);
        own == others
    }
}

impl Eq for Writers {}

impl Writers {
    /// Returns the offset of the write with this id, or `None` if a leader may append it at `now`.
    /// Since `steady_since`, the leader has led and its clock has not jumped back.
    pub(crate) fn find(
        &self,
        id: WriteId,
        now: WallTime,
        steady_since: WallTime,
    ) -> Result<Option<Offset>, StoreError> {
        // Rule 6. A steady clock forgets only what is idle, and an id can be a little ahead.
        let forgotten_until = self.forgotten_until.map(|until| {
            let idle_until = WallTime(now.0.saturating_sub(MIN_IDLE_MS - MAX_CLOCK_LEAD_MS));
            if is_in_future(until, now) { steady_since.max(idle_until) } else { until }
        });

        match self.last_writes.get(&id.writer) {
            Some(last) if id.sequence == last.id.sequence => return Ok(Some(last.offset)),
            Some(last) if id.sequence < last.id.sequence => return Err(StoreError::IdSuperseded),
            Some(_) => {}
            None if Some(id.time) <= forgotten_until => return Err(StoreError::IdTooOld),
            None if self.last_writes.len() >= MAX_WRITERS && !self.has_idle_writer(now) => {
                return Err(StoreError::Overloaded);
            }
            None => {}
        }

        if is_in_future(id.time, now) {
            return Err(StoreError::IdInFuture);
        }
        Ok(None)
    }

    pub(crate) fn contains(&self, writer: Uuid) -> bool {
        self.last_writes.contains_key(&writer)
    }

    pub(crate) fn last_offset_of(&self, writer: Uuid) -> Option<Offset> {
        Some(self.last_writes.get(&writer)?.offset)
    }

    pub(crate) fn last_write(&self) -> Option<(Offset, WallTime)> {
        self.last_write
    }

    /// The latest stamp among the writes from an offset on, or else that of the last write.
    pub(crate) fn latest_time_from(&self, from: Offset) -> WallTime {
        let later = self.last_writes.values().filter(|write| write.offset >= from);
        let last = self.last_write.map(|(_, time)| time);
        later.map(|write| write.appended_at).max().or(last).unwrap_or_default()
    }

    /// How many new writers one batch may have. In a full table, one can replace an idle writer.
    pub(crate) fn room(&self) -> usize {
        MAX_WRITERS.saturating_sub(self.last_writes.len()).max(1)
    }

    pub(crate) fn apply(&mut self, offset: Offset, entry: &[u8]) {
        let Some(Ok(write)) = entry.strip_prefix(&[WRITE]).map(|mut id| get_write(&mut id, offset))
        else {
            return;
        };
        self.insert(write);

        while self.last_writes.len() > MIN_WRITERS
            && let Some(&(time, writer)) = self.by_age.first()
            && is_idle(time, write.appended_at)
        {
            self.by_age.pop_first();
            let mut oldest = self.last_writes.remove(&writer).expect("the index has only writers");
            if oldest.appended_at == time {
                self.forgotten_until = self.forgotten_until.max(Some(oldest.id.time));
            } else {
                oldest.indexed_at = oldest.appended_at;
                self.by_age.insert((oldest.indexed_at, writer));
                self.last_writes.insert(writer, oldest);
            }
        }
    }

    fn insert(&mut self, write: LastWrite) {
        let writer = write.id.writer;
        let last = self.last_writes.entry(writer).or_insert_with(|| {
            self.by_age.insert((write.appended_at, writer));
            write
        });
        let indexed_at = last.indexed_at.min(write.appended_at);
        if indexed_at < last.indexed_at {
            self.by_age.remove(&(last.indexed_at, writer));
            self.by_age.insert((indexed_at, writer));
        }

        // Rule 3 must cover all ids of the writer, even if its clock has jumped back.
        let id = WriteId { time: write.id.time.max(last.id.time), ..write.id };
        *last = LastWrite { id, indexed_at, ..write };
        self.last_write = self.last_write.max(Some((write.offset, write.appended_at)));
    }

    fn has_idle_writer(&self, now: WallTime) -> bool {
        let mut candidates = self.by_age.iter().take_while(|(time, _)| is_idle(*time, now));
        candidates.any(|(_, writer)| is_idle(self.last_writes[writer].appended_at, now))
    }

    pub(crate) fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.put_i64(self.forgotten_until.map_or(i64::MIN, |time| time.0));
        bytes.put_count(self.last_writes.len());
        for write in self.last_writes.values() {
            bytes.put_i64(write.offset.0);
            put_write(bytes, write.id, write.appended_at);
        }
    }

    /// Whether each remembered write lies before this offset.
    pub(crate) fn are_all_before(&self, end: Offset) -> bool {
        self.last_writes.values().all(|write| write.offset < end)
    }

    pub(crate) fn decode(bytes: &mut Bytes) -> Result<Writers, Malformed> {
        let forgotten_until = Some(bytes.try_get_i64()?).filter(|ms| *ms != i64::MIN).map(WallTime);
        let mut writers = Writers { forgotten_until, ..Writers::default() };
        for _ in 0..bytes.try_get_u32()? {
            let offset = bytes.get_offset()?;
            writers.insert(get_write(bytes, offset)?);
        }
        Ok(writers)
    }
}
