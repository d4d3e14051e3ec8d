//! One replica of a store: its role, its syncs, its watermark and its state.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_broker::__private::store::{LogDescription, ReplicaAccess, StoreLink, describe_log};
use quorate_broker::replicas::{
    AssignedReplica, LeadershipCheck, PartitionReplica, ReplicaLog, ReplicaRole,
};
use quorate_metadata::__private::store_settings::{
    RestoreMark, StoreSettings, accepted_differences,
};
use quorate_metadata::__private::watermarks::LogTrust;
use quorate_types::{ErrorCode, MonoTime, NodeId, Offset};

use crate::backup::{Cursor, Imports, STEP_BYTES};
use crate::backup_messages::{BackupRequest, BackupResponse, LeaderDescription, StateOutcome};
use crate::callers::StoreCaller;
use crate::follower::Follower;
use crate::leader::{Leader, MAX_BATCH_WRITES, PendingWrite, refuse_fetch};
use crate::log::{FinishedSync, SegmentLog, SegmentRead};
use crate::mender::{Mender, refuse_supply};
use crate::messages::Body;
use crate::reads::{PendingRead, ReadKind, Reads};
use crate::requests::{MAX_ENTRY_BYTES, StoreError, StoreRequest, StoreResponse};
use crate::retention::Retention;
use crate::round::{POLL_INTERVAL, Round};
use crate::state::{ReplicaState, RoleView};
use crate::watermarks::ScrubPosition;

const SYNC_RETRY_DELAY: Duration = Duration::from_millis(200);

/// A role that the storage has left for the replica's next job, with the limit on its segments.
pub(crate) type NextRole = Arc<Mutex<Option<(AssignedReplica, u64)>>>;

#[derive(Debug)]
pub(crate) enum Input {
    Request(StoreCaller, StoreRequest),
    Message(NodeId, Body),
    /// The connection to the leader is new.
    Connected,
    Synced(io::Result<FinishedSync>),
    /// A flush of the journal has found the log's file damaged.
    Failed(io::Error),
}

impl Input {
    /// Responds as a node that has no working replica of the partition.
    pub(crate) fn refuse(self, round: &mut Round) {
        match self {
            Input::Request(caller, _) => round.fail(&caller, StoreError::NotLeader),
            Input::Message(_, Body::Fetch(fetch)) => {
                refuse_fetch(fetch.request, ErrorCode::NotLeaderOrFollower, None, round);
            }
            Input::Message(from, Body::Supply(offset)) => refuse_supply(from, offset, round),
            Input::Message(..) | Input::Connected | Input::Synced(_) | Input::Failed(_) => {}
        }
    }
}

#[derive(Debug)]
enum Role {
    Leader(Leader),
    Follower(Follower),
    Idle,
    /// The replica is removed, or its storage is closed.
    Stopped,
}

#[derive(Debug)]
pub(crate) struct StoreReplica {
    pub replica: PartitionReplica<SegmentLog>,
    pub state: Option<ReplicaState>,
    role: Role,
    pub next_role: NextRole,
    reads: Reads,
    mender: Mender,
    is_syncing: bool,
    /// When to repeat a sync that has lacked a descriptor or space.
    sync_retry_at: Option<MonoTime>,
    /// What the broker has last learned of the log.
    described_trust: LogTrust,
    retention: Retention,
    max_entry_bytes: usize,
    mark: Option<RestoreMark>,
    imports: Imports,
}

impl StoreReplica {
    pub(crate) fn new(
        mut replica: PartitionReplica<SegmentLog>,
        state: Option<ReplicaState>,
    ) -> StoreReplica {
        replica.restore_high_watermark(replica.log().stored_high_watermark());
        StoreReplica {
            described_trust: replica.log().trust(),
            replica,
            state,
            role: Role::Idle,
            next_role: NextRole::default(),
            reads: Reads::default(),
            mender: Mender::default(),
            is_syncing: false,
            sync_retry_at: None,
            retention: Retention::unknown(),
            max_entry_bytes: MAX_ENTRY_BYTES,
            mark: None,
            imports: Imports::default(),
        }
    }

    pub(crate) fn assign(
        &mut self,
        assigned: &AssignedReplica,
        segment_bytes: u64,
        round: &mut Round,
    ) {
        if self.sync_retry_at.is_some() && !matches!(assigned.role, ReplicaRole::Leader(_)) {
            self.sync_or_drop();
        }
        self.update_trust(assigned);
        describe_log(assigned, || {
            // The winner of an election must not lose what it has reported.
            if assigned.role == ReplicaRole::Idle {
                self.sync_or_drop();
            }
            self.describe_log()
        });
        if matches!(assigned.role, ReplicaRole::Leader(_)) && !matches!(self.role, Role::Leader(_))
        {
            self.skip_to_checkpoint();
        }
        self.replica.assign(assigned);

        let settings = StoreSettings::of_topic(&assigned.configs);
        self.max_entry_bytes = settings.max_entry_bytes;
        if let Some(state) = &mut self.state {
            state.accept_differences(accepted_differences(
                &assigned.configs,
                assigned.partition.index,
            ));
        }
        self.retention.configure(settings, self.state.is_some());
        let mut limits = self.retention.segment_limits();
        limits.bytes = limits.bytes.min(segment_bytes);
        self.replica.log_mut().set_segment_limits(limits);
        self.reads.is_in_sync = is_in_isr(assigned);
        self.set_mark(RestoreMark::of_topic(&assigned.configs), round);

        let role = match (&assigned.role, &self.role) {
            (ReplicaRole::Leader(isr), Role::Leader(leader))
                if *isr == leader.isr && self.mark == leader.mark =>
            {
                return;
            }
            (ReplicaRole::Leader(isr), _) => {
                let (end, has_state) = (self.replica.log().end(), self.state.is_some());
                Role::Leader(Leader::new(isr.clone(), end, self.mark, has_state))
            }
            (ReplicaRole::Follower(leader), _) => Role::Follower(Follower::new(leader.clone())),
            (ReplicaRole::Idle, _) => Role::Idle,
        };
        self.set_role(role, round);
    }

    fn set_mark(&mut self, mark: Option<RestoreMark>, round: &mut Round) {
        if std::mem::replace(&mut self.mark, mark) == mark {
            return;
        }
        self.imports.stop(round);

        // A consumer that waits would get the first restored entries.
        if self.is_loading() {
            self.reads.refuse_all(round);
            self.state.iter_mut().for_each(|state| state.stop(&self.replica, round));
        }
    }

    fn is_loading(&self) -> bool {
        self.mark.is_some_and(|mark| mark.is_loading)
    }

    /// A forced election can choose a replica that has copied a checkpoint, but not yet the entries
    /// before it. Those entries are of no use without an earlier checkpoint.
    fn skip_to_checkpoint(&mut self) {
        let log = self.replica.log();
        if self.state.is_some() && !log.is_complete() && log.checkpoint.get().is_some() {
            self.replica.skip_entries(SegmentLog::skip_to_checkpoint);
        }
    }

    fn update_trust(&mut self, assigned: &AssignedReplica) {
        let log = self.replica.log_mut();

        // The broker takes this replica out of the ELR next, although mending may make it whole.
        if log.trust() == LogTrust::Mending
            && StoreLink(&assigned.directory).replica(assigned.partition).eligible_in
                == Some(assigned.leader_epoch)
        {
            log.watermark.update(|watermark| watermark.eligible_in = Some(assigned.leader_epoch));
        }

        if is_in_isr(assigned) && !self.replica.is_offline() {
            // The election has accepted this log as it is, and a leader cannot wait with the cut.
            let accept = |log: &mut SegmentLog| {
                log.cut_rest().and_then(|()| log.quarantine_ignored_checkpoint())
            };
            match self.replica.call_log(|log| accept(log).map_err(io::Error::other)) {
                Ok(()) => self.replica.log_mut().watermark.set_trust(LogTrust::Intact),
                Err(_) => debug_assert!(self.replica.is_offline()),
            }
        }
        self.described_trust = self.replica.log().trust();
    }

    /// Syncs the log of a replica that does not lead. The entries for which the disk has no room
    /// are dropped, because they would block the fetches, the truncations and the stop.
    pub(crate) fn sync_or_drop(&mut self) {
        if self.replica.call_log(SegmentLog::sync).is_err()
            && let Some(end) = self.replica.log().droppable_from()
        {
            let _ = self.replica.drop_unsynced(end);
        }
    }

    pub(crate) fn describe_log(&self) -> LogDescription {
        // Deleted files leave an empty log, which must not pass for the loss of one batch.
        let is_empty = self.replica.log().end() == Offset::ZERO;
        LogDescription {
            eligible_in: self.replica.log().watermark.get().eligible_in,
            committed_end: self.replica.log().lost_until(),
            trust: Some(self.replica.log().trust()),
            is_durable: !self.replica.log().trust().is_suspect(),
            max_unsynced_entries: if is_empty { 0 } else { MAX_BATCH_WRITES as i32 },
            ..self.replica.describe_log()
        }
    }

    /// Responds to all requests. The replica does not touch its files again.
    pub(crate) fn stop(&mut self, round: &mut Round) {
        if !matches!(self.role, Role::Stopped) {
            self.store_watermark();
        }
        self.set_role(Role::Stopped, round);
        self.refuse_waiting(round);
    }

    fn refuse_waiting(&mut self, round: &mut Round) {
        if !matches!(self.role, Role::Stopped) {
            self.set_role(Role::Idle, round);
        }
        self.reads.refuse_all(round);
        self.imports.stop(round);
        self.mender.stop(&self.replica, round);
        self.state.iter_mut().for_each(|state| state.stop(&self.replica, round));
    }

    fn set_role(&mut self, role: Role, round: &mut Round) {
        if let Role::Leader(leader) = std::mem::replace(&mut self.role, role) {
            leader.stop(self.replica.log(), round);
        }
        self.reads.refuse_unconfirmed(round);
        self.state.iter_mut().for_each(|state| state.take_queries(round));
    }

    /// Handles the inputs, and then does all that has become possible.
    pub(crate) fn run(&mut self, inputs: Vec<Input>, round: &mut Round) {
        let is_stopped = matches!(self.role, Role::Stopped);
        if self.replica.is_offline() || is_stopped {
            self.refuse_waiting(round);
            if !is_stopped {
                self.store_watermark();
            }
            return inputs.into_iter().for_each(|input| input.refuse(round));
        }

        self.take_next_role(round);
        for input in inputs {
            self.handle(input, round);
        }
        self.mend(round);

        // A log that is only a prefix must not change, and acknowledges nothing.
        let is_whole = self.replica.log().cause_of_rest().is_none();
        if is_whole {
            self.imports.advance(&mut self.replica, self.mark, self.state.is_some(), round);
        }
        let acknowledged = self.replica.high_watermark();
        match &mut self.role {
            Role::Leader(leader) => {
                if let Some(wake) = self.state.as_ref().and_then(ReplicaState::wake) {
                    leader.on_wake(wake, round);
                }
                leader.advance(&mut self.replica, self.sync_retry_at.is_some(), round);
                self.reads.confirm(&mut self.replica, round);
            }
            Role::Follower(follower) if is_whole => {
                let state = self.state.as_ref();
                let report = state.map(|state| state.status().of_follower(self.replica.log()));
                let skip_limit =
                    state.map_or(Offset(i64::MAX), |it| it.skip_limit(&self.replica, round));
                follower.advance(&mut self.replica, report, skip_limit, round);
            }
            Role::Follower(_) | Role::Idle | Role::Stopped => {}
        }

        self.begin_sync(round);
        self.reads.serve(&mut self.replica, round);

        // A state would replace the receipt of the backup that is being loaded by its own.
        let trim_limit =
            (is_whole && !self.is_loading()).then(|| self.advance_state(acknowledged, round));
        for query in std::mem::take(&mut round.queries) {
            round.fail(&query.caller, StoreError::StateUnavailable);
        }

        // A role that has arrived during this round may have another retention.
        if self.next_role.lock().is_none() {
            if let Some(limit) = trim_limit {
                self.retention.apply(&mut self.replica, limit, round);
            }
            self.retention.expire_kept_files(&mut self.replica, round);
        }
        self.store_watermark();

        round.is_restoring = self.mark.is_some();
        round.has_unsynced = self.is_syncing;

        // The next round responds to those who wait, or looks at the damage that a read has met.
        if self.replica.is_offline() {
            round.request_job();
        } else if self.replica.log().holes.needs_search() {
            round.wake_at(round.now + POLL_INTERVAL);
        }
    }

    /// `acknowledged` is the high watermark from before the leader has looked at its writers. The
    /// broker's thread can raise it, and a command must not be applied before its writer waits.
    /// Returns how far the log may be trimmed.
    fn advance_state(&mut self, acknowledged: Offset, round: &mut Round) -> Offset {
        let Some(state) = &mut self.state else {
            return Offset(i64::MAX);
        };
        let (leader, follower) = match &mut self.role {
            Role::Leader(leader) => (Some(leader), None),
            Role::Follower(follower) => (None, Some(follower)),
            Role::Idle | Role::Stopped => (None, None),
        };
        let needed_by_copies =
            leader.as_ref().and_then(|leader| leader.needed_by_copies(round.now));
        let role = RoleView {
            is_leader: leader.is_some(),
            leader: follower.as_ref().map(|follower| follower.leader.id),
            committed: if leader.is_some() { acknowledged } else { self.replica.high_watermark() },
            has_commits: follower.as_ref().is_none_or(|follower| follower.has_commits()),
            needed_start: follower.as_ref().and_then(|follower| follower.needed_start),
            lasting_hole: self.mender.lasting_hole(round.now),
            needed_by_copies: needed_by_copies.unwrap_or(Offset(i64::MAX)),
        };
        if role.committed < self.replica.high_watermark() {
            round.wake_at(round.now);
        }

        let (before, earlier_wake) =
            (state.status().of_follower(self.replica.log()), state.wake().cloned());
        let limit = state.advance(&mut self.replica, role, round);
        if leader.is_some() && state.wake().is_some_and(|wake| Some(wake) != earlier_wake.as_ref())
        {
            round.wake_at(round.now);
        }

        let status = state.status();
        if let Some(follower) =
            follower.filter(|_| status.of_follower(self.replica.log()) != before)
        {
            follower.on_state_changed(round);
        }
        if leader.is_some_and(|leader| leader.on_state(status, self.replica.log().end(), round)) {
            StoreLink(self.replica.directory()).hand_over(round.partition, status.reached());
        }
        limit
    }

    fn take_next_role(&mut self, round: &mut Round) {
        let next = self.next_role.lock().take_if(|_| round.is_in_job());
        if let Some((assigned, segment_bytes)) = next {
            self.assign(&assigned, segment_bytes, round);
        } else if self.next_role.lock().is_some() {
            round.request_job();
        }
    }

    fn mend(&mut self, round: &mut Round) {
        let leader = match &self.role {
            Role::Follower(follower) => Some(follower.leader.id),
            Role::Leader(_) | Role::Idle | Role::Stopped => None,
        };
        let was_prefix = self.replica.log().cause_of_rest().is_some();
        self.mender.advance(&mut self.replica, leader, round);
        if !was_prefix {
            return;
        }

        self.replica.restore_high_watermark(self.replica.log().stored_high_watermark());
        let trust = self.replica.log().trust();
        if std::mem::replace(&mut self.described_trust, trust) != trust {
            StoreLink(self.replica.directory()).report_changed_log(round.partition);
        }
    }

    /// The read of the next entries of `position`, if they are inside a segment.
    pub(crate) fn plan_scrub(
        &self,
        position: ScrubPosition,
        max_bytes: usize,
    ) -> Option<SegmentRead> {
        let is_open = !matches!(self.role, Role::Stopped) && !self.replica.is_offline();
        let plan = self.replica.log().plan_read(position.from..position.until, max_bytes);
        plan.filter(|plan| is_open && !plan.begins_segment())
    }

    /// Reads the next entries of `position`, and moves it past them. Returns their bytes.
    pub(crate) fn scrub(&mut self, position: &mut ScrubPosition, max_bytes: usize) -> usize {
        // The scrub of a growing log would never end.
        position.until = position.until.min(self.replica.log().end());
        let mut read = (position.until, 0);
        if !matches!(self.role, Role::Stopped) {
            if position.from == Offset::ZERO
                && let Ok(bytes @ 1..) = self.replica.call_log(|log| log.checkpoint.scrub())
            {
                return bytes;
            }
            read = self.replica.call_log(|log| log.scrub(position.from, max_bytes)).unwrap_or(read);
        }
        position.from = read.0;
        read.1
    }

    /// A replica that has failed is suspect, so its next start does not cut the damage unnoticed.
    fn store_watermark(&mut self) {
        let high_watermark = self.replica.high_watermark();
        if self.replica.is_damaged() {
            self.replica.log_mut().watermark.set_trust(LogTrust::Suspect);
        } else if !self.replica.is_offline() {
            self.replica.log_mut().store_high_watermark(high_watermark);
        }

        let log = self.replica.log();
        let is_whole =
            log.trust() == LogTrust::Intact && !log.is_damaged() && !log.files.has_losses();
        log.sizes().is_whole.store(is_whole, Ordering::Relaxed);
    }

    fn handle(&mut self, input: Input, round: &mut Round) {
        let partition = round.partition;
        let check = |leader_epoch, number| LeadershipCheck { partition, leader_epoch, number };
        let is_replica =
            |node| StoreLink(self.replica.directory()).replica(partition).others.contains(&node);

        // Rule 12 of the store. The leader checks the fetches itself, and the other messages count
        // only from the leader or the ISR.
        if let Input::Message(from, Body::Supply(_) | Body::Supplied(..) | Body::GetPiece(_)) =
            &input
            && !is_replica(*from)
        {
            return input.refuse(round);
        }

        // The last receipt of a leader can arrive after the next leader is known.
        if let Input::Message(from, body) = &input
            && let Some(receipt) = body.receipt()
        {
            let is_leader = matches!(&self.role, Role::Follower(own) if own.leader.id == *from);
            if is_leader || is_replica(*from) {
                self.replica.log_mut().store_receipt(receipt, is_leader);
            }
        }

        match (input, &mut self.role) {
            (Input::Synced(result), _) => {
                self.is_syncing = false;
                self.sync_retry_at = None;
                let result = self.replica.complete_sync(|log| {
                    log.note_result(result).map(|sync| log.complete_sync(sync))
                });
                if result.is_err() {
                    self.delay_sync(round);
                }
            }

            (Input::Failed(error), _) => _ = self.replica.on_log_error(error),

            (Input::Request(caller, StoreRequest::Backup(request)), Role::Leader(_)) => {
                self.on_backup_request(caller, request, round);
            }
            (Input::Request(caller, _), _) if self.mark.is_some() => {
                round.fail(&caller, StoreError::Restoring)
            }

            (Input::Request(caller, StoreRequest::Write(id, data)), Role::Leader(leader)) => {
                let bytes = data.len();
                let is_unavailable =
                    self.state.as_ref().is_some_and(|it| !it.status().is_available());
                let refusal =
                    (bytes > self.max_entry_bytes).then_some(StoreError::TooLarge { bytes });
                let refusal = refusal.or(is_unavailable.then_some(StoreError::StateUnavailable));
                leader.on_write(
                    self.replica.log(),
                    PendingWrite { caller, id, data },
                    refusal,
                    round,
                );
            }
            (Input::Request(caller, StoreRequest::Read { freshness, from, max_bytes }), _) => {
                let read = PendingRead::new(caller, freshness, from, max_bytes, ReadKind::Entries);
                self.reads.add(&mut self.replica, read, round);
            }
            (Input::Request(caller, StoreRequest::Next(after)), _) => {
                let read = PendingRead::next(caller, after, round.now);
                self.reads.add(&mut self.replica, read, round);
            }
            (Input::Request(caller, StoreRequest::ReadState(freshness, read)), _) => {
                let read = PendingRead::of_state(caller, freshness, read);
                self.reads.add(&mut self.replica, read, round);
            }

            (Input::Message(from, Body::GetPiece(request)), _)
                if let Some(state) = &mut self.state =>
            {
                state.on_piece_request(from, request);
            }
            (Input::Message(from, Body::Piece(piece)), _) if let Some(state) = &mut self.state => {
                state.on_piece(from, piece);
            }

            (Input::Message(_, Body::Fetch(fetch)), Role::Leader(leader)) => {
                leader.on_fetch(&mut self.replica, fetch, round);
            }
            (Input::Message(from, Body::Confirmed(epoch, number)), Role::Leader(_)) => {
                self.replica.on_leadership_confirmed(from, check(epoch, number));
            }

            (Input::Message(from, Body::Supply(offset)), _) => self.mender.on_request(from, offset),
            (Input::Message(from, Body::Supplied(offset, Some(supply))), _) => {
                self.mender.on_response(from, offset, supply);
            }

            (Input::Connected, Role::Follower(follower)) => follower.on_connected(),
            (Input::Message(from, Body::Fetched(response, history)), Role::Follower(follower))
                if from == follower.leader.id =>
            {
                follower.on_response(response, history);
            }

            (input, _) => input.refuse(round),
        }
    }

    fn on_backup_request(
        &mut self,
        caller: StoreCaller,
        request: BackupRequest,
        round: &mut Round,
    ) {
        let response = match request {
            BackupRequest::Describe => BackupResponse::Described(self.describe_leader(round)),
            BackupRequest::Import(part) => return self.imports.parts.push((caller, part)),
            BackupRequest::Export(_) if self.mark.is_some() => {
                BackupResponse::Refused(StoreError::Restoring.into())
            }
            BackupRequest::Export(cursor) => match Cursor::decode(cursor) {
                Ok(cursor) => {
                    if let Some(state) = self.state.as_mut().filter(|_| cursor.is_in_checkpoint()) {
                        state.on_export(round.now);
                    }
                    let freshness = cursor.freshness(round.partition);
                    let from = cursor.next_entry(self.replica.log());
                    let kind = ReadKind::Export { cursor, has_state: self.state.is_some() };
                    let read = PendingRead::new(caller, freshness, from, STEP_BYTES, kind);
                    return self.reads.add(&mut self.replica, read, round);
                }
                Err(malformed) => BackupResponse::Refused(malformed.into()),
            },
        };
        round.respond(&caller, Ok(StoreResponse::Backup(response)));
    }

    fn describe_leader(&self, round: &Round) -> LeaderDescription {
        let metadata = StoreLink(self.replica.directory()).replica(round.partition);
        let end = self.replica.log().end();
        LeaderDescription {
            end,
            committed: self.replica.high_watermark(),
            is_marked: self.mark.is_some(),
            replica_count: if metadata.has_min_isr { metadata.others.len() as u32 + 1 } else { 0 },
            state: match self.state.as_ref().map(ReplicaState::status) {
                None => StateOutcome::None,
                Some(status) if status.has_failed() => StateOutcome::Failed,
                Some(status) if status.applied() == Some(end) => StateOutcome::Serving,
                Some(_) => StateOutcome::Pending,
            },
        }
    }

    fn begin_sync(&mut self, round: &mut Round) {
        let log = self.replica.log();
        let is_synced = log.synced_end() == Some(log.end());
        self.sync_retry_at.take_if(|_| is_synced);
        if self.is_syncing || is_synced {
            return;
        }

        if let Some(at) = self.sync_retry_at.filter(|at| round.now < *at) {
            return round.wake_at(at);
        }
        if self.sync_retry_at.is_some() && !matches!(self.role, Role::Leader(_)) {
            if !round.is_in_job() {
                return round.request_job();
            }
            self.sync_or_drop();
            return self.delay_sync(round);
        }

        round.sync = self.replica.call_log(|log| Ok(log.begin_sync())).ok().flatten();
        self.is_syncing = round.sync.is_some();
    }

    /// The process may lack a descriptor, or the disk space. Any other error has taken the replica
    /// offline.
    fn delay_sync(&mut self, round: &mut Round) {
        self.sync_retry_at = Some(round.now + SYNC_RETRY_DELAY);
        round.wake_at(round.now + SYNC_RETRY_DELAY);
    }
}

fn is_in_isr(assigned: &AssignedReplica) -> bool {
    match &assigned.role {
        ReplicaRole::Leader(_) => true,
        ReplicaRole::Follower(leader) => leader.is_in_isr,
        ReplicaRole::Idle => false,
    }
}
