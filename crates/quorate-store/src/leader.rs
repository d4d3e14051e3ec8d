//! The writes and the fetches of one leader epoch.
//!
//! One batch is uncommitted at a time. The writes that arrive meanwhile form the next batch, and
//! share one sync on each replica (group commit). Overlapping batches would need another protocol,
//! and gain less than a third with hundreds of writers. A batch [lingers](crate::linger) instead.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quorate_broker::__private::store::{
    ReplicaAccess, can_commit, do_logs_match, is_out_of_space, is_slowed, set_state,
};
use quorate_broker::replicas::{
    FetchedData, LogPosition, PartitionReplica, ReplicaFetchRequest, ReplicaFetchResponse,
    ReplicaLog, SharedIsr,
};
use quorate_metadata::__private::store_settings::RestoreMark;
use quorate_types::{ErrorCode, LeaderEpoch, MonoTime, NodeId, Offset, WallTime};

use crate::callers::StoreCaller;
use crate::linger::Linger;
use crate::log::SegmentLog;
use crate::messages::{Body, Fetch, Peer, memory_of};
use crate::receipt::Receipt;
use crate::requests::{MAX_ENTRY_BYTES, StoreError, StoreResponse, Token, WriteId};
use crate::round::{Query, Round};
use crate::state::Status;
use crate::tasks::MAX_SILENCE;
use crate::user_state::Wake;
use crate::wakes::{WAKE_WRITER, Wakes};
use crate::writers::{encode_write, is_in_future};

/// A batch is full once it has this size. Its last write can nearly double it.
const BATCH_BYTES: usize = MAX_ENTRY_BYTES;
pub(crate) const MAX_BATCH_WRITES: usize = 4096;

/// The usual size of a response with old entries.
const COPY_BYTES: usize = 1 << 20;

/// A follower syncs once for each response, so a copy outruns the writers only if a response may
/// be larger than any batch. With its last entry, it still fits into a frame.
const MAX_COPY_BYTES: usize = 10 << 20;

/// How often a leader without requests looks at the replicas for which it waits.
pub(crate) const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// While a successor catches up, the leader's own state idles this long after each batch.
const SLOWED_BATCH_PAUSE: Duration = Duration::from_millis(500);

const OFFER_INTERVAL: Duration = Duration::from_millis(250);

/// The next batch usually brings the followers the high watermark within this time.
const ANNOUNCE_DELAY: Duration = Duration::from_millis(3);

#[derive(Debug)]
pub(crate) struct PendingWrite {
    pub caller: StoreCaller,
    pub id: WriteId,
    pub data: Bytes,
}

#[derive(Debug)]
pub(crate) struct Leader {
    pub isr: SharedIsr,
    /// A change of the topic's mark replaces this value, so that no earlier write is appended.
    pub mark: Option<RestoreMark>,
    epoch: LeaderEpoch,
    epoch_start: Offset,
    queued: VecDeque<PendingWrite>,
    linger: Linger,
    /// The writes that are in the log, and wait for their commit.
    appended: Vec<(StoreCaller, Token)>,
    fetches: BTreeMap<NodeId, Fetch>,
    /// The latest receipt, and the followers that were sent it since their last fetch.
    receipt: Option<Receipt>,
    informed: BTreeSet<NodeId>,
    /// When the followers learn a new high watermark or receipt, unless the next batch tells them
    /// first.
    announce_at: Option<MonoTime>,
    /// The bytes that the log had appended at the last response to each follower.
    bytes_at_response: BTreeMap<NodeId, usize>,
    began_at: Option<WallTime>,
    /// Whether the epoch begins with the entry that commits the earlier epochs.
    has_empty_entry: bool,
    /// Whether a committed write still waits for the reply of a state.
    has_state: bool,
    /// With a state: the end of each follower's log, and when that has last changed.
    progress: BTreeMap<NodeId, (Offset, MonoTime)>,
    wakes: Wakes,
    has_kept_up: bool,
    next_offer: MonoTime,
    next_batch: MonoTime,
}

impl Leader {
    pub(crate) fn new(
        isr: SharedIsr,
        log_end: Offset,
        mark: Option<RestoreMark>,
        has_state: bool,
    ) -> Leader {
        Leader {
            mark,
            epoch: isr.leader_epoch(),
            epoch_start: isr.epoch_start(),
            wakes: Wakes::new(log_end),
            isr,
            queued: VecDeque::new(),
            linger: Linger::default(),
            appended: Vec::new(),
            fetches: BTreeMap::new(),
            receipt: None,
            informed: BTreeSet::new(),
            announce_at: None,
            bytes_at_response: BTreeMap::new(),
            began_at: None,
            has_empty_entry: false,
            has_state,
            progress: BTreeMap::new(),
            has_kept_up: false,
            next_offer: MonoTime::ZERO,
            next_batch: MonoTime::ZERO,
        }
    }

    /// The retry of a stored write is spared the `refusal`, for example of a lower limit.
    pub(crate) fn on_write(
        &mut self,
        log: &SegmentLog,
        write: PendingWrite,
        refusal: Option<StoreError>,
        round: &mut Round,
    ) {
        match refusal {
            _ if !self.needs_append(log, &write, round) => {}
            Some(error) => round.fail(&write.caller, error),
            None => {
                self.linger
                    .on_write(round.now, log.history().writers.last_offset_of(write.id.writer));
                self.queued.push_back(write);
            }
        }
    }

    /// Queues the command that the state asks for, if that is due.
    pub(crate) fn on_wake(&mut self, wake: &(Offset, Wake), round: &mut Round) {
        if self.mark.is_none()
            && let Some((caller, id)) = self.wakes.poll(wake, round)
        {
            self.queued.push_back(PendingWrite { caller, id, data: wake.1.command.clone() });
        }
    }

    pub(crate) fn on_fetch(
        &mut self,
        replica: &mut PartitionReplica<SegmentLog>,
        mut fetch: Fetch,
        round: &mut Round,
    ) {
        let follower = fetch.request.follower;
        if let Some(state) = fetch.state {
            set_state(&self.isr, follower, state.readiness, state.applied);
        }
        match do_logs_match(replica.begin_fetch(round.now, fetch.request)) {
            Ok(do_match) => {
                let offset = fetch.request.offset;
                let is_new = |known: Option<&(_, _)>| known.is_none_or(|(end, _)| *end != offset);
                if self.has_state && do_match && is_new(self.progress.get(&follower)) {
                    self.progress.insert(follower, (offset, round.now));
                }
                fetch.needs_response |= !do_match;
                self.informed.remove(&follower);
                self.fetches.insert(follower, fetch);
            }
            Err(error) => {
                self.fetches.remove(&follower);
                refuse_fetch(fetch.request, error, None, round);
            }
        }
    }

    /// The first entry that a progressing follower lacks.
    pub(crate) fn needed_by_copies(&self, now: MonoTime) -> Option<Offset> {
        let progressing = self.progress.values().filter(|(_, at)| now.since(*at) < MAX_SILENCE);
        progressing.map(|(end, _)| *end).min()
    }

    /// Takes how the leader's own state is doing. Returns whether to offer the partition now.
    pub(crate) fn on_state(&mut self, status: &Status, end: Offset, round: &mut Round) -> bool {
        if status.applied() < Some(end) && is_slowed(&self.isr) {
            self.next_batch = round.now + SLOWED_BATCH_PAUSE;
        }

        // The controller may have elected a follower that is far behind. A leader that has kept up
        // is given more time, because its load would only move with the leadership.
        self.has_kept_up |= status.is_warm();
        if status.is_available() && (self.has_kept_up || status.applied().is_none()) {
            return false;
        }

        let is_due = self.next_offer <= round.now;
        if is_due {
            self.next_offer = round.now + OFFER_INTERVAL;
        }
        round.wake_at(self.next_offer);
        is_due
    }

    /// `is_disk_refusing` says whether the last sync has lacked space or a descriptor.
    pub(crate) fn advance(
        &mut self,
        replica: &mut PartitionReplica<SegmentLog>,
        is_disk_refusing: bool,
        round: &mut Round,
    ) {
        self.began_at.get_or_insert(round.wall);
        if is_disk_refusing {
            // Only the error about descriptors allows that its write may still be stored.
            let error = replica.log().refusal_or(StoreError::OutOfSpace);
            if error.may_have_taken_effect() {
                self.acknowledge_commits(round);
                self.appended.drain(..).for_each(|(caller, _)| round.fail(&caller, error.clone()));
            }
            self.queued.drain(..).for_each(|write| round.fail(&write.caller, error.clone()));
        }
        self.linger.on_high_watermark(round.now, self.isr.high_watermark(), self.queued.len());
        self.append_batch(replica, round);

        // An empty entry would take the offset of an imported one.
        if !self.mark.is_some_and(|mark| mark.is_loading) {
            self.commit_earlier_epochs(replica, round);
        }
        self.serve_fetches(replica, round);

        // Rule 1 of the store. An earlier leader may have committed the entries before this epoch.
        let synced_end = replica.log().synced_end().unwrap_or_default().max(self.epoch_start);
        debug_assert!(self.isr.high_watermark() <= synced_end, "an unsynced entry is committed");
        self.acknowledge_commits(round);

        while self.queued.front().is_some_and(|write| !round.keep_waiting(&write.caller)) {
            self.queued.pop_front();
        }
        if self.isr.high_watermark() < replica.log().end() {
            round.wake_at(round.now + IDLE_POLL_INTERVAL);
        }
    }

    /// Ends the epoch, and responds to everybody who waits.
    pub(crate) fn stop(mut self, log: &SegmentLog, round: &mut Round) {
        self.acknowledge_commits(round);
        for (caller, _) in self.appended {
            round.fail(&caller, StoreError::LeaderChanged);
        }
        for write in self.queued {
            round.fail(&write.caller, StoreError::NotLeader);
        }
        for fetch in self.fetches.into_values() {
            refuse_fetch(fetch.request, ErrorCode::NotLeaderOrFollower, log.receipt(), round);
        }
    }

    /// Rules 5 and 6 of the store. Returns `false` if the write is refused or is a retry.
    fn needs_append(&mut self, log: &SegmentLog, write: &PendingWrite, round: &mut Round) -> bool {
        if write.caller.has_given_up() {
            return round.keep_waiting(&write.caller);
        }

        let began_at = self.began_at.filter(|at| *at <= round.wall).unwrap_or(round.steady_since);
        let steady_since = began_at.max(round.steady_since);
        match log.history().writers.find(write.id, round.wall, steady_since) {
            Ok(None) => return true,
            Ok(Some(offset)) => {
                assert!(offset < log.end(), "the log remembers a write that it has truncated");
                let epoch = log.epoch_at(offset).unwrap_or(self.epoch);
                let token = Token { partition: round.partition, offset, epoch };
                self.appended.push((write.caller.clone(), token));
            }
            // The agreed time misses a suspend until the nodes have compared their clocks again.
            // This node's clock may also be as wrong as the client's, so nothing is stored yet.
            Err(StoreError::IdInFuture) if !is_in_future(write.id.time, round.own_wall) => {
                round.fail(&write.caller, StoreError::Unavailable);
            }
            Err(error) => round.fail(&write.caller, error),
        }
        false
    }

    fn append_batch(&mut self, replica: &mut PartitionReplica<SegmentLog>, round: &mut Round) {
        if self.queued.is_empty() {
            return;
        }
        if let Err(error) = self.isr.check_append(true) {
            let error = match error {
                ErrorCode::KafkaStorageError => StoreError::OutOfSpace,
                error => StoreError::of_leader(error),
            };
            return self
                .queued
                .drain(..)
                .for_each(|write| round.fail(&write.caller, error.clone()));
        }

        let has_batch = replica.log().end() > self.isr.high_watermark().max(self.epoch_start);
        if has_batch || round.is_backlogged || round.now < self.next_batch {
            return;
        }
        round.exact_deadline = self.linger.waits_until(round.now);
        if round.exact_deadline.is_some() {
            return;
        }
        if replica.log().is_segment_full(Some(round.wall)) && !round.is_in_job() {
            return round.request_job();
        }

        let (start, batch) = (replica.log().end(), self.take_batch(replica.log(), round));
        let entries = batch.iter().map(|write| encode_write(write.id, round.wall, &write.data));
        match replica.append_all(entries) {
            Ok(entries) => {
                assert_eq!(entries.len(), batch.len(), "each write has one entry");
                self.linger.on_appended(round.now, start..replica.log().end());
                for (write, entry) in batch.into_iter().zip(entries) {
                    if write.id.writer == WAKE_WRITER {
                        self.wakes.on_appended(round.now, entry.end);
                    }
                    let token = Token {
                        partition: round.partition,
                        offset: entry.offset,
                        epoch: self.epoch,
                    };
                    self.appended.push((write.caller, token));
                }
            }
            Err(error) => {
                let error = match error {
                    _ if replica.is_offline() => StoreError::Unavailable,
                    // The disk lacks the room, or must first be measured again.
                    ErrorCode::KafkaStorageError => {
                        replica.log().refusal_or(StoreError::OutOfSpace)
                    }
                    error => StoreError::of_leader(error),
                };
                batch.iter().for_each(|write| round.fail(&write.caller, error.clone()));
            }
        }
    }

    fn take_batch(&mut self, log: &SegmentLog, round: &mut Round) -> Vec<PendingWrite> {
        let known = &log.history().writers;
        let mut room = known.room();
        let mut batch = Vec::new();
        let mut writers = BTreeSet::new();
        let mut bytes = 0;

        // A second write of a writer waits for the next batch, when the log knows the first one.
        while bytes < BATCH_BYTES
            && batch.len() < MAX_BATCH_WRITES
            && self.queued.front().is_some_and(|write| writers.insert(write.id.writer))
            && let Some(write) = self.queued.pop_front()
        {
            let new_writers = usize::from(!known.contains(write.id.writer));
            if new_writers > room {
                self.queued.push_front(write);
                break;
            }
            if self.needs_append(log, &write, round) {
                room -= new_writers;
                bytes += write.data.len();
                batch.push(write);
            }
        }
        batch
    }

    /// Rule 5 of the store. After a refusal, the next poll tries again.
    fn commit_earlier_epochs(
        &mut self,
        replica: &mut PartitionReplica<SegmentLog>,
        round: &mut Round,
    ) {
        let end = replica.log().end();
        if end != self.epoch_start || self.isr.high_watermark() >= end || !can_commit(&self.isr) {
            return;
        }
        if replica.log().is_segment_full(None) && !round.is_in_job() {
            return round.request_job();
        }
        self.has_empty_entry = replica.append_empty().is_ok();
    }

    fn serve_fetches(&mut self, replica: &mut PartitionReplica<SegmentLog>, round: &mut Round) {
        let high_watermark = self.isr.high_watermark();
        let appended_bytes = replica.log().appended_bytes();
        let is_announcing = self.announce_at.is_some_and(|at| at <= round.now);
        if std::mem::replace(&mut self.receipt, replica.log().receipt()) != self.receipt {
            self.informed.clear();
        }
        let is_behind = |fetch: &Fetch, informed: &BTreeSet<NodeId>| {
            fetch.high_watermark < high_watermark
                || (self.receipt.is_some() && !informed.contains(&fetch.request.follower))
        };

        self.fetches.retain(|_, fetch| {
            let offset = fetch.request.offset;
            let storable_end = match is_out_of_space(&self.isr, fetch.request.follower) {
                // Such a follower stores only what it needs to join the ISR of a new leader.
                true if offset < high_watermark => offset,
                true => self.epoch_start + i64::from(self.has_empty_entry),
                false => replica.log().end(),
            };
            let has_news =
                offset < storable_end || (is_announcing && is_behind(fetch, &self.informed));
            if !has_news && !fetch.needs_response {
                // A full member leaves the ISR when it repeats a fetch that entries have waited
                // for.
                let lacks_entries = offset < replica.log().end();
                if lacks_entries {
                    refuse_fetch(fetch.request, ErrorCode::KafkaStorageError, self.receipt, round);
                }
                return !lacks_entries;
            }

            let is_recent = offset >= high_watermark.max(self.epoch_start);
            let has_diverged = replica.log().epoch_at(offset - 1) != fetch.request.last_epoch;
            let needs_file = !replica.log().has_in_memory(offset)
                && (offset < storable_end || offset < replica.log().start().offset);
            if (has_diverged || needs_file) && !round.is_in_job() {
                round.request_job();
                return true;
            }

            // A copy gets twice what the writers have added since its last response.
            let earlier = self.bytes_at_response.insert(fetch.request.follower, appended_bytes);
            let added = appended_bytes.wrapping_sub(earlier.unwrap_or(appended_bytes));
            let min_bytes = (!is_recent).then(|| added.saturating_mul(2).min(MAX_COPY_BYTES));
            let keeps_waiting = respond(replica, fetch.request, storable_end, min_bytes, round);
            self.informed.insert(fetch.request.follower);
            *fetch = Fetch { high_watermark, needs_response: false, ..*fetch };
            keeps_waiting
        });

        let is_unannounced = self.fetches.values().any(|fetch| is_behind(fetch, &self.informed));
        self.announce_at =
            is_unannounced.then(|| self.announce_at.unwrap_or(round.now + ANNOUNCE_DELAY));
        if let Some(at) = self.announce_at {
            round.wake_at(at);
        }
    }

    fn acknowledge_commits(&mut self, round: &mut Round) {
        let high_watermark = self.isr.high_watermark();
        self.appended.retain(|(caller, token)| {
            if token.offset >= high_watermark {
                return round.keep_waiting(caller);
            }
            if self.has_state {
                let position =
                    LogPosition { offset: token.offset + 1, last_epoch: Some(token.epoch) };
                round.queries.push(Query { caller: caller.clone(), position, read: None });
            } else {
                round.respond(caller, Ok(StoreResponse::Written(*token)));
            }
            false
        });
    }
}

/// The response has no entries from `end` on. `copy_bytes` is the least that a follower should get
/// which lacks older entries than the last batch. Returns whether the response has only a high
/// watermark, so that the fetch keeps waiting.
fn respond(
    replica: &mut PartitionReplica<SegmentLog>,
    request: ReplicaFetchRequest,
    end: Offset,
    copy_bytes: Option<usize>,
    round: &mut Round,
) -> bool {
    let max_bytes = copy_bytes.map_or(2 * BATCH_BYTES, |bytes| bytes.max(COPY_BYTES));
    let mut result = replica.read_fetch(request, if request.offset < end { max_bytes } else { 0 });

    // A read ends with its segment, which may hold no more than one batch.
    if let (Ok(FetchedData::Entries { entries, .. }), Some(wanted)) = (&mut result, copy_bytes) {
        let mut missing = wanted.saturating_sub(memory_of(entries));
        while let Some(from) = entries.last().map(|last| last.end)
            && missing > 0
            && from < end
            && let Ok(more) = replica.call_log(|log| log.read(from, missing))
        {
            missing = missing.saturating_sub(memory_of(&more));
            entries.extend(more);
        }
    }

    if let Ok(FetchedData::Entries { entries, .. }) = &mut result {
        entries.truncate(entries.partition_point(|entry| entry.end <= end));
    }

    let mut history = encode_receipt(replica.log().receipt());
    if matches!(result, Ok(FetchedData::Diverged { .. } | FetchedData::Trimmed { .. })) {
        match replica.call_log(|log| log.read_first_history()) {
            Ok(first) => history = first.encode().into(),
            Err(error) => result = Err(error),
        }
    }

    let response = ReplicaFetchResponse { request, result };
    let keeps_waiting = response.is_empty() && response.result.is_ok();
    let to = Peer::Follower(request.follower);
    round.send(to, Body::Fetched(response, history), copy_bytes.is_some() && !keeps_waiting);
    keeps_waiting
}

pub(crate) fn refuse_fetch(
    request: ReplicaFetchRequest,
    error: ErrorCode,
    receipt: Option<Receipt>,
    round: &mut Round,
) {
    let response = ReplicaFetchResponse { request, result: Err(error) };
    round.send(
        Peer::Follower(request.follower),
        Body::Fetched(response, encode_receipt(receipt)),
        false,
    );
}

fn encode_receipt(receipt: Option<Receipt>) -> Bytes {
    receipt.map(Receipt::encode).unwrap_or_default().into()
}
