//! The reads of one replica, from their arrival to their response.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_broker::__private::store::ReplicaAccess;
use quorate_broker::replicas::{
    LogEntry, LogPosition, PartitionReplica, ReplicaLog, UnconfirmedRead,
};
use quorate_metadata::PartitionId;
use quorate_types::{ErrorCode, MonoTime, Offset};

use crate::backup::Cursor;
use crate::backup_messages::BackupResponse;
use crate::callers::StoreCaller;
use crate::file_reads::FileReads;
use crate::leader::IDLE_POLL_INTERVAL;
use crate::log::SegmentLog;
use crate::messages::{Body, Peer};
use crate::requests::{Entry, Freshness, StoreError, StoreResponse, Token};
use crate::round::{Query, Round};
use crate::user_state::StateRead;

/// A read returns about this much at most.
pub(crate) const MAX_READ_BYTES: usize = 4 << 20;

/// The partition's writes wait for the reads under its lock.
const LOCKED_READS_PER_JOB: usize = 4;

const MENDING_DELAY: Duration = Duration::from_millis(50);

/// A consumer's call ends before its time limit, and many calls end together.
const CONSUMER_WAIT: Duration = Duration::from_secs(8);
const CONSUMER_WAIT_STEP: Duration = Duration::from_secs(1);
const CONSUMER_BYTES: usize = 1 << 20;

type Replica = PartitionReplica<SegmentLog>;

#[derive(Debug)]
pub(crate) struct PendingRead {
    pub caller: StoreCaller,
    pub freshness: Freshness,
    pub from: Offset,
    pub max_bytes: usize,
    pub kind: ReadKind,
    /// What a task has read from `from` on.
    pub loaded: Vec<LogEntry>,
}

#[derive(Debug)]
pub(crate) enum ReadKind {
    Entries,
    /// Waits for an entry until this time.
    Next(MonoTime),
    State(StateRead),
    Export {
        cursor: Cursor,
        has_state: bool,
    },
}

impl PendingRead {
    pub(crate) fn new(
        caller: StoreCaller,
        freshness: Freshness,
        from: Offset,
        max_bytes: usize,
        kind: ReadKind,
    ) -> PendingRead {
        PendingRead {
            caller,
            freshness,
            from: from.max(Offset::ZERO),
            max_bytes,
            kind,
            loaded: Vec::new(),
        }
    }

    pub(crate) fn next(caller: StoreCaller, after: Option<Token>, now: MonoTime) -> PendingRead {
        let until = (now + CONSUMER_WAIT).0.next_multiple_of(CONSUMER_WAIT_STEP.as_micros() as u64);
        let freshness = after.map_or(Freshness::Any, Freshness::After);
        let from = after.map_or(Offset::ZERO, |token| Offset(token.offset.0.saturating_add(1)));
        PendingRead::new(caller, freshness, from, CONSUMER_BYTES, ReadKind::Next(MonoTime(until)))
    }

    fn waits_until(&self) -> MonoTime {
        if let ReadKind::Next(until) = self.kind { until } else { MonoTime::ZERO }
    }

    pub(crate) fn of_state(
        caller: StoreCaller,
        freshness: Freshness,
        read: StateRead,
    ) -> PendingRead {
        PendingRead::new(caller, freshness, Offset(i64::MAX), 0, ReadKind::State(read))
    }
}

#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// The reads that wait for a confirmation of the leadership (rule 4 of the store).
    unconfirmed: VecDeque<(UnconfirmedRead, PendingRead)>,
    /// The reads that need no confirmation, or have it. They may wait for a commit.
    ready: Vec<PendingRead>,
    files: FileReads,
    /// The reads that need a file under the lock: to tell what a trim or damage means for them, or
    /// for a step of a backup.
    due: VecDeque<PendingRead>,
    /// The reads that have met a damaged entry, and when they try again.
    blocked: Vec<PendingRead>,
    retry_at: MonoTime,
    /// The consumers that have all entries. They cost nothing until the high watermark changes, or
    /// the first of them is due.
    idle: Vec<PendingRead>,
    idle_until: Option<(Offset, MonoTime)>,
    /// Whether the replica learns of new commits, so that a consumer may stay with it.
    pub is_in_sync: bool,
}

impl Reads {
    pub(crate) fn add(&mut self, replica: &mut Replica, read: PendingRead, round: &mut Round) {
        let needs_confirmation = match read.freshness {
            Freshness::Latest => true,
            // Only a confirmed leader knows that a write which it lacks is lost. It knows nothing
            // of later epochs, and a forced election does not stop its echoes.
            Freshness::After(token) => {
                replica.log().epoch_at(token.offset) != Some(token.epoch)
                    && replica.leader_isr(None).is_ok_and(|isr| token.epoch <= isr.leader_epoch())
            }
            Freshness::Any => false,
        };
        if !needs_confirmation {
            return self.ready.push(read);
        }

        match replica.begin_read() {
            Ok(begun) => self.unconfirmed.push_back((begun, read)),
            Err(error) => round.fail(&read.caller, StoreError::of_leader(error)),
        }
    }

    pub(crate) fn refuse_unconfirmed(&mut self, round: &mut Round) {
        for (_, read) in self.unconfirmed.drain(..) {
            round.fail(&read.caller, StoreError::NotLeader);
        }
    }

    pub(crate) fn refuse_all(&mut self, round: &mut Round) {
        self.refuse_unconfirmed(round);
        self.ready.append(&mut self.idle);
        self.ready.extend(self.files.take_all());
        for read in self.ready.drain(..).chain(self.due.drain(..)).chain(self.blocked.drain(..)) {
            round.fail(&read.caller, StoreError::NotLeader);
        }
    }

    /// Ends the wait of the reads that are confirmed, and sends the checks for the others.
    pub(crate) fn confirm(&mut self, replica: &mut Replica, round: &mut Round) {
        while let Some((begun, read)) = self.unconfirmed.pop_front() {
            match replica.is_confirmed(begun) {
                Ok(true) if read.freshness == Freshness::Latest => self.ready.push(read),
                // The token's write was not in the log when the read arrived.
                Ok(true) => round.fail(&read.caller, StoreError::UnknownToken),
                Ok(false) if round.keep_waiting(&read.caller) => {
                    self.unconfirmed.push_front((begun, read));
                    break;
                }
                Ok(false) => {}
                Err(error) => round.fail(&read.caller, StoreError::of_leader(error)),
            }
        }

        // A check is repeated even after its reads have given up. Clients with a short time limit
        // would otherwise never get a silent follower removed.
        let is_waiting = replica.handle_stalls(round.now, round.sync_time);
        if is_waiting || !self.unconfirmed.is_empty() {
            for (follower, check) in replica.take_leadership_checks(round.now) {
                let body = Body::Confirm(check.leader_epoch, check.number);
                round.send(Peer::Follower(follower), body, false);
            }
            round.wake_at(round.now + IDLE_POLL_INTERVAL);
        }
    }

    pub(crate) fn serve(&mut self, replica: &mut Replica, round: &mut Round) {
        if self.retry_at <= round.now {
            self.ready.append(&mut self.blocked);
        } else if !self.blocked.is_empty() {
            round.wake_at(self.retry_at);
        }
        let high_watermark = replica.high_watermark();
        if self.idle_until.take_if(|(end, _)| *end != high_watermark).is_some() {
            self.ready.append(&mut self.idle);
        } else if self.idle_until.is_some_and(|(_, at)| at <= round.now) {
            self.ready.extend(self.idle.extract_if(.., |read| read.waits_until() <= round.now));
            let first = self.idle.iter().map(PendingRead::waits_until).min();
            self.idle_until = first.map(|at| (high_watermark, at));
        }

        for read in std::mem::take(&mut self.ready) {
            let needs_file =
                read.from < replica.high_watermark() && !replica.log().has_in_memory(read.from);
            let needs_file = needs_file
                || read.from < replica.log().start().offset
                || matches!(read.kind, ReadKind::Export { .. });
            match is_fresh(replica, &read, round.partition) {
                Ok(true) if needs_file => self.files.add(replica.log(), read),
                _ => self.respond(replica, read, round),
            }
        }
        for read in self.files.poll(replica, round) {
            let is_served = !matches!(read.kind, ReadKind::Export { .. })
                && are_current(replica, &read.loaded, read.from)
                && read.loaded.iter().any(|entry| !entry.data.is_empty());
            if is_served {
                self.respond(replica, read, round);
            } else {
                self.due.push_back(read);
            }
        }
        self.serve_under_lock(replica, round);
        if let Some((_, at)) = self.idle_until {
            round.wake_at(at);
        }
    }

    fn serve_under_lock(&mut self, replica: &mut Replica, round: &mut Round) {
        // The outputs of a job leave only at its end.
        let may_read = round.is_in_job() && !round.advances_write();
        let mut count = 0;
        while let Some(read) = self.due.pop_front() {
            if read.caller.has_given_up() {
                round.fail(&read.caller, StoreError::TimedOut);
            } else if may_read && count < LOCKED_READS_PER_JOB {
                count += 1;
                self.respond(replica, read, round);
            } else {
                self.due.push_front(read);
                return round.request_job();
            }
        }
    }

    /// Responds, unless the read has to wait.
    fn respond(&mut self, replica: &mut Replica, mut read: PendingRead, round: &mut Round) {
        let loaded = std::mem::take(&mut read.loaded);

        // The high watermark may advance during the read, and must then wake an idle consumer.
        let high_watermark = replica.high_watermark();

        // A truncation may have removed the token's write while the read has waited for its job.
        let result = match is_fresh(replica, &read, round.partition) {
            Ok(true) if let ReadKind::State(function) = read.kind => {
                let offset = match read.freshness {
                    Freshness::Latest => high_watermark,
                    Freshness::After(token) => token.offset + 1,
                    Freshness::Any => Offset::ZERO,
                };
                let position =
                    LogPosition { offset, last_epoch: replica.log().epoch_at(offset - 1) };
                round.queries.push(Query { caller: read.caller, position, read: Some(function) });
                return;
            }
            Ok(true) if let ReadKind::Export { cursor, has_state } = read.kind => {
                let response = cursor
                    .export(replica, has_state, loaded)
                    .unwrap_or_else(BackupResponse::Refused);
                round.respond(&read.caller, Ok(StoreResponse::Backup(response)));
                round.has_exported = true;
                return;
            }
            Ok(true) => Some(read_entries(replica, round.partition, &read, loaded)),
            Ok(false) => None,
            Err(error) => Some(Err(error)),
        };

        let can_be_mended = replica.log().is_damaged() && !replica.is_offline();
        let result = match result {
            Some(Err(StoreError::Unavailable)) if can_be_mended => {
                if self.blocked.is_empty() {
                    self.retry_at = round.now + MENDING_DELAY;
                }
                self.blocked.extend(Some(read).filter(|read| round.keep_waiting(&read.caller)));
                return;
            }
            None => {
                self.ready.extend(Some(read).filter(|read| round.keep_waiting(&read.caller)));
                return;
            }
            Some(Ok(entries))
                if entries.is_empty()
                    && let ReadKind::Next(until) = read.kind =>
            {
                if round.now < until {
                    let (end, at) = self.idle_until.get_or_insert((high_watermark, until));
                    (*end, *at) = (high_watermark.min(*end), until.min(*at));
                    self.idle.push(read);
                    return;
                }
                if self.is_in_sync { Ok(entries) } else { Err(StoreError::NotLeader) }
            }
            Some(result) => result,
        };
        round.respond(&read.caller, result.map(StoreResponse::Entries));
    }
}

fn is_fresh(replica: &Replica, read: &PendingRead, id: PartitionId) -> Result<bool, StoreError> {
    match read.freshness {
        Freshness::After(token) => has_committed(replica, token, id),
        Freshness::Latest | Freshness::Any => Ok(true),
    }
}

/// Whether the replica knows that the token's write is committed.
fn has_committed(replica: &Replica, token: Token, id: PartitionId) -> Result<bool, StoreError> {
    if token.partition != id {
        return Err(StoreError::UnknownToken);
    }
    let log = replica.log();
    let high_watermark = replica.high_watermark();
    if log.epoch_at(token.offset) == Some(token.epoch) {
        return Ok(token.offset < high_watermark);
    }

    // A log with commits of a later epoch will never have the write. Any other log may only be
    // behind.
    let has_gone_on = log.epoch_at(high_watermark - 1) > Some(token.epoch);
    if has_gone_on { Err(StoreError::UnknownToken) } else { Ok(false) }
}

/// Whether a task has loaded entries from `from` on that the log still has, as committed ones.
fn are_current(replica: &Replica, loaded: &[LogEntry], from: Offset) -> bool {
    loaded.first().is_some_and(|first| first.offset == from)
        && loaded.last().is_some_and(|last| last.end <= replica.high_watermark())
        && replica.log().start().offset <= from
        && replica.log().has_all(loaded)
}

/// Returns the loaded entries if they are of use, and otherwise reads the log.
pub(crate) fn read_committed(
    replica: &mut Replica,
    loaded: Vec<LogEntry>,
    from: Offset,
    max_bytes: usize,
) -> Result<Vec<LogEntry>, ErrorCode> {
    if are_current(replica, &loaded, from) {
        return Ok(loaded);
    }
    replica.read_to_high_watermark(from, max_bytes)
}

fn read_entries(
    replica: &mut Replica,
    partition: PartitionId,
    read: &PendingRead,
    mut loaded: Vec<LogEntry>,
) -> Result<Vec<Entry>, StoreError> {
    let max_bytes = read.max_bytes.min(MAX_READ_BYTES);
    let mut from = read.from;
    let start = replica.log().start().offset;
    if from < start {
        // A reader that has missed only empty entries has missed nothing.
        let history = replica.call_log(|log| log.read_first_history()).ok();
        if history.and_then(|it| it.writers.last_write()).is_none_or(|(last, _)| from <= last) {
            return Err(StoreError::Expired { start });
        }
        from = start;
    }

    // An empty result must mean that nothing follows, so the empty entries are skipped.
    while from < replica.high_watermark() {
        let read = read_committed(replica, std::mem::take(&mut loaded), from, max_bytes);
        let read = read.map_err(|_| replica.log().refusal_or(StoreError::Unavailable))?;
        assert!(read.first().is_none_or(|first| first.offset == from), "a read skips an entry");

        let writes = read.iter().filter(|entry| !entry.data.is_empty());
        let entries: Option<Vec<_>> =
            writes.map(|entry| Entry::of_write(partition, entry)).collect();
        let entries = entries.ok_or(StoreError::Unavailable)?;
        match read.last() {
            Some(last) if entries.is_empty() => from = last.end,
            _ => return Ok(entries),
        }
    }
    Ok(Vec::new())
}
