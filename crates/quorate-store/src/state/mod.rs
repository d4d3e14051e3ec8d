//! The user's state of one replica, which is a cache of the replica's checkpoint and log.
//!
//! The log is replicated as in a plain store. A replica is *complete* if it can build its state:
//! its log begins at 0, or contains the position of its [checkpoint](checkpoints).
//!
//! 1. **A state applies the committed entries that its own replica has synced.** It follows the log
//!    by position, because a forced election reuses offsets. If its position leaves the log, the
//!    state is dropped with its unfinished checkpoint.
//! 2. **A reply or a read waits until the state has reached the request's position,** and that
//!    position must still be in the log.
//! 3. **No trim passes the checkpoint,** or relies on one that this process has not read. A
//!    follower skips to its leader's start only after it has [copied](transfer) the leader's
//!    checkpoint, and then fetches all entries that the leader keeps.
//! 4. **An incomplete follower stays out of the ISR.** Any other follower joins, and tells its
//!    leader whether its state [lags](lag).
//! 5. **A follower whose state has failed or keeps lagging copies newer checkpoints,** so that it
//!    can still trim.
//! 6. **An error or a panic drops the state, and never skips a command.** The replica restores the
//!    state again after a pause. A leader whose state has failed, lags or is being restored hands
//!    over to the furthest in-sync follower that keeps up and has applied more.
//! 7. **The user's code runs only in [tasks](crate::tasks).** Restores take turns, leaders first.
//! 8. **A state must give the replies that a leader has given,** which its [receipts] show. A
//!    follower installs its own checkpoint only after that comparison, because the trim behind a
//!    wrong checkpoint would destroy the way back.

mod checkpoints;
mod lag;
mod receipts;
mod replies;
mod running;
mod status;
mod transfer;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_broker::__private::store::{ReplicaAccess, StoreLink};
use quorate_broker::replicas::{LogEntry, LogPosition, PartitionReplica, ReplicaLog};
use quorate_metadata::PartitionId;
use quorate_types::{Backoff, MonoTime, NodeId, Offset};

use self::checkpoints::{Checkpoints, checkpoint_bytes};
use self::receipts::{Finding, Receipts};
use self::running::{Captured, Failure, Output, RestoreError, Restorer, Running};
pub use self::status::StateProgress;
pub(crate) use self::status::Status;
use self::transfer::Transfer;
use crate::log::{Checkpoint, SegmentLog};
use crate::messages::{Body, Peer, Piece, PieceRequest, memory_of};
use crate::receipt::Checksum;
use crate::requests::StoreError;
use crate::round::{POLL_INTERVAL, Query, Round};
use crate::tasks::{MAX_SILENCE, Patience, Task};
use crate::turns::{Activity, Turn, Turns};
use crate::user_state::{StateConfig, Wake};
use crate::writers::time_of_write;

const MIN_RETRY_DELAY: Duration = Duration::from_millis(500);
const MAX_RETRY_DELAY: Duration = Duration::from_mins(1);

/// While nobody waits for a state, it gets its entries in few large tasks.
const MAX_APPLY_DELAY: Duration = Duration::from_millis(500);

/// Further entries wait in the log.
const MAX_QUEUED_BYTES: usize = 1 << 20;

/// How often the replies of a running task are sent.
const OUTPUT_INTERVAL: Duration = Duration::from_millis(50);

const READ_RETRY_DELAY: Duration = Duration::from_millis(100);
const SCRATCH_CHECK_INTERVAL: Duration = Duration::from_secs(3);

type Replica = PartitionReplica<SegmentLog>;

/// What a state needs to know of its replica's role.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RoleView {
    pub is_leader: bool,
    /// The node that this replica follows.
    pub leader: Option<NodeId>,
    /// The end of the entries that may be applied. Their writers have been passed on as queries.
    pub committed: Offset,
    /// Whether the log has all that the leader has committed.
    pub has_commits: bool,
    /// The start of the leader, if the log must skip to it.
    pub needed_start: Option<Offset>,
    /// An entry that no running replica can supply.
    pub lasting_hole: Option<Offset>,
    /// The first entry that a progressing follower lacks.
    pub needed_by_copies: Offset,
}

#[derive(Debug)]
enum Phase {
    Missing,
    /// The checkpoint is the one that was current when the task began.
    Restoring(Task<Result<Running, RestoreError>>, Option<Checkpoint>),
    Idle(Box<Running>),
    Applying(Task<Applied>, Arc<Mutex<Output>>),
}

/// The result of a task that has applied entries.
struct Applied {
    result: Result<Box<Running>, Failure>,
    wake: Option<Wake>,
    captured: Option<io::Result<Captured>>,
}

#[derive(Debug)]
pub(crate) struct ReplicaState {
    restorer: Restorer,
    turns: Turns,
    phase: Phase,
    restore_turn: Option<Turn>,
    pause: Backoff,
    patience: Patience,
    /// The end of what the running state has applied. `taken` also includes its task and the queue.
    applied: Option<Offset>,
    taken: LogPosition,
    queue: Vec<LogEntry>,
    queued_bytes: usize,
    apply_at: Option<MonoTime>,
    read_retry_at: MonoTime,
    next_scratch_check: MonoTime,
    queries: Vec<Query>,
    piece_requests: Vec<(NodeId, PieceRequest)>,
    /// What the state has last asked for, and the end of what it had applied then.
    wake: Option<(Offset, Wake)>,
    status: Status,
    receipts: Receipts,
    /// Whether no node of 0.3 runs any more, which could not read a checksum.
    has_receipts: bool,
    checkpoints: Checkpoints,
    transfer: Option<Transfer>,
}

impl ReplicaState {
    pub(crate) fn new(
        partition: PartitionId,
        replica: &Replica,
        config: &StateConfig,
        turns: Turns,
    ) -> ReplicaState {
        let (directory, files) =
            (replica.directory().path().into(), replica.log().checkpoint.files.clone());
        ReplicaState {
            restorer: Restorer { config: config.clone(), partition, directory, files },
            turns,
            phase: Phase::Missing,
            restore_turn: None,
            pause: Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY),
            patience: Patience::default(),
            applied: None,
            taken: LogPosition::default(),
            queue: Vec::new(),
            queued_bytes: 0,
            apply_at: None,
            read_retry_at: MonoTime::ZERO,
            next_scratch_check: MonoTime::ZERO,
            queries: Vec::new(),
            piece_requests: Vec::new(),
            wake: None,
            status: Status::default(),
            receipts: Receipts::default(),
            has_receipts: false,
            checkpoints: Checkpoints::new(config),
            transfer: None,
        }
    }

    /// How the state is doing, as of the last round.
    pub(crate) fn status(&self) -> &Status {
        &self.status
    }

    /// What a state that serves asks for, and the end of what it had applied then.
    pub(crate) fn wake(&self) -> Option<&(Offset, Wake)> {
        self.wake.as_ref().filter(|_| self.status.applied().is_some())
    }

    /// Takes the offsets of the differences that an operator has accepted.
    pub(crate) fn accept_differences(&mut self, offsets: Vec<Offset>) {
        if self.receipts.accepted != offsets {
            self.receipts.accepted = offsets;
            self.pause.reset();
        }
    }

    /// Rule 3.
    pub(crate) fn skip_limit(&self, replica: &Replica, round: &Round) -> Offset {
        self.transfer.as_ref().map_or(Offset::ZERO, |it| it.skip_limit(replica, round))
    }

    /// A backup is copying the checkpoint.
    pub(crate) fn on_export(&mut self, now: MonoTime) {
        self.checkpoints.on_transfer(now);
    }

    pub(crate) fn on_piece_request(&mut self, from: NodeId, request: PieceRequest) {
        self.piece_requests.retain(|(follower, _)| *follower != from);
        self.piece_requests.push((from, request));
    }

    pub(crate) fn on_piece(&mut self, from: NodeId, piece: Option<Piece>) {
        if let Some(transfer) = self.transfer.as_mut().filter(|it| it.leader == from) {
            transfer.on_response(piece);
        }
    }

    pub(crate) fn take_queries(&mut self, round: &mut Round) {
        self.queries.append(&mut round.queries);
    }

    /// Drops the state, and refuses all who wait for it.
    pub(crate) fn stop(&mut self, replica: &Replica, round: &mut Round) {
        self.drop_state(round);
        self.transfer.take().iter_mut().for_each(|transfer| transfer.cancel(round));
        self.take_queries(round);
        for query in self.queries.drain(..) {
            round.fail(&query.caller, StoreError::Unavailable);
        }
        self.status = Status::default();
        StoreLink(replica.directory()).report_state(round.partition, None);
    }

    /// Does all that has become possible. Returns how far the log may be trimmed.
    pub(crate) fn advance(
        &mut self,
        replica: &mut Replica,
        role: RoleView,
        round: &mut Round,
    ) -> Offset {
        self.has_receipts = self.has_receipts || StoreLink(replica.directory()).has_receipts();
        self.take_queries(round);
        self.serve_pieces(replica, round);
        self.copy_checkpoint(replica, role, round);

        // Rule 1 comes before any result counts, and again for a state that has just been restored.
        self.check_position(replica.log(), round);
        let silence = self.poll_task(replica, round);
        self.check_position(replica.log(), round);

        self.compare_replies(replica, role.is_leader, round);
        self.checkpoints.poll_task(round);
        if self.patience.gives_up(silence) {
            self.fail(self.applied, &io::Error::other("it makes no progress"), round);
        }

        // Rule 8. A follower that is behind gets no receipts, and may have to trim.
        let needs_receipt = self.has_receipts && role.has_commits && !role.is_leader;
        self.checkpoints.install(
            replica,
            |end| !needs_receipt || self.receipts.has_passed(end),
            round,
        );
        self.begin_restore(replica, role, round);
        let end = role.committed.min(replica.log().synced_end().unwrap_or_default());
        self.take_entries(replica, end, round);

        let may_serve = self.receipts.may_serve(role.is_leader);
        self.status.is_hung = silence >= MAX_SILENCE;
        self.status.has_failed_checkpoint = self.checkpoints.has_failed();
        self.status.update(
            replica,
            self.applied.filter(|_| may_serve),
            role.committed,
            role.has_commits,
            round,
        );
        self.check_queries(replica.log(), role.is_leader, round);
        self.begin_apply(replica, role.is_leader, round);
        if matches!(self.phase, Phase::Applying(..)) && !self.status.is_hung {
            round.wake_at(round.now + OUTPUT_INTERVAL);
        }

        // The entries of a replica that can only wait for a checkpoint must not keep that one out.
        let is_useless =
            role.leader.is_some() && self.applied.is_none() && !replica.log().is_complete();
        let limit = self.checkpoints.trim_limit(replica, role, &self.restorer.config, round);
        if is_useless && !role.has_commits && replica.directory().is_out_of_space() {
            end
        } else if replica.log().checkpoint.is_verified {
            limit
        } else {
            Offset::ZERO
        }
    }

    fn compare_replies(&mut self, replica: &mut Replica, is_leader: bool, round: &mut Round) {
        match self.receipts.compare(replica.log(), is_leader) {
            Some(Finding::Differs(end)) => {
                let cause = "its replies up to there differ from those that a leader has given";
                self.fail(Some(end - 1), &io::Error::other(cause), round);
                self.status.on_difference(end);
            }
            Some(Finding::NeedsCheckpoint) => {
                let saved = replica.log().usable_checkpoint().unwrap_or_default().position.offset;
                self.checkpoints.on_requested(self.applied.unwrap_or_default().max(saved + 1));
            }
            None => {}
        }

        let serves = is_leader && self.applied.is_some() && self.receipts.may_serve(is_leader);
        if serves && self.has_receipts && self.receipts.issue(replica.log_mut()) {
            // The leader's next round announces the receipt, unless a batch carries it.
            round.wake_at(round.now + POLL_INTERVAL);
        }
    }

    fn check_position(&mut self, log: &SegmentLog, round: &mut Round) {
        let Some(applied) = self.applied else {
            return;
        };
        if applied < log.start().offset || !log.continues(self.taken) {
            tracing::info!("the log of {} does not continue its state any more", round.partition);
            self.drop_state(round);
        }
    }

    fn drop_state(&mut self, round: &mut Round) {
        match std::mem::replace(&mut self.phase, Phase::Missing) {
            Phase::Missing => {}
            Phase::Restoring(task, _) => task.cancel(round),
            Phase::Idle(running) => round.discard(running),
            Phase::Applying(task, _) => task.cancel(round),
        }
        (self.restore_turn, self.applied, self.apply_at) = (None, None, None);
        (self.queue, self.queued_bytes, self.wake) = (Vec::new(), 0, None);
        self.receipts.on_dropped();
        self.checkpoints.on_state_dropped(round);
    }

    /// Rule 6.
    fn fail(&mut self, offset: Option<Offset>, cause: &dyn std::error::Error, round: &mut Round) {
        let place = offset.map_or("in its restore".to_owned(), |at| format!("at offset {at}"));
        tracing::error!("the state of {} has failed {place}: {cause}", round.partition);
        self.checkpoints.abandon(round);
        self.drop_state(round);
        self.pause.on_failure(round.now);
        self.status.on_failure(offset);
    }

    /// Takes the result of the state's task, or returns how long that task has made no progress.
    fn poll_task(&mut self, replica: &mut Replica, round: &mut Round) -> Duration {
        let silence = match &mut self.phase {
            Phase::Missing | Phase::Idle(_) => Duration::ZERO,
            Phase::Restoring(task, checkpoint) => match task.take_result() {
                Some(result) => {
                    let is_current = *checkpoint == replica.log().checkpoint.get();
                    if let Ok(running) = &result {
                        let end = running.position().offset;
                        self.receipts.on_restored(replica.log(), end, running.restored_checksum);
                    }
                    self.on_restored(result, is_current.then(|| replica.log_mut()), round);
                    Duration::ZERO
                }
                None => task.watch(round),
            },
            Phase::Applying(task, output) => {
                // A task that has ended adds nothing to its output.
                let result = task.take_result();
                let Output { responses, hashes } = std::mem::take(&mut *output.lock());
                round.responses.extend(responses);
                self.applied = Some(self.receipts.on_applied(&hashes));

                let silence = if result.is_some() { Duration::ZERO } else { task.watch(round) };
                if let Some(applied) = result {
                    self.on_applied(applied, round);
                }
                silence
            }
        };
        if silence >= MAX_SILENCE {
            self.restore_turn = None;
            self.checkpoints.abandon(round);
        }
        silence
    }

    /// `log` is `None` if its checkpoint is not the one that was restored.
    fn on_restored(
        &mut self,
        result: Result<Running, RestoreError>,
        log: Option<&mut SegmentLog>,
        round: &mut Round,
    ) {
        (self.phase, self.restore_turn) = (Phase::Missing, None);
        match (result, log) {
            (Ok(running), log) => {
                log.into_iter().for_each(|log| log.checkpoint.is_verified = true);
                self.taken = running.position();
                self.applied = Some(self.taken.offset);
                self.next_scratch_check = round.now;
                self.phase = Phase::Idle(Box::new(running));
            }
            (Err(RestoreError::Damaged(damage)), Some(log)) => {
                log.checkpoint.on_damaged(&damage);
                self.fail(None, &damage, round);
            }
            (Err(error), _) => self.fail(None, &error, round),
        }
    }

    fn on_applied(&mut self, applied: Applied, round: &mut Round) {
        self.phase = Phase::Missing;
        match applied.result {
            Ok(running) => {
                assert_eq!(self.applied, Some(running.position().offset), "a reply has no hash");
                self.wake = self.applied.zip(applied.wake);
                self.phase = Phase::Idle(running);
                if !self.status.has_failed() {
                    self.pause.reset();
                }
            }
            Err(Failure { offset, error }) => self.fail(Some(offset), &error, round),
        }
        if let Some((mut captured, end)) = applied.captured.zip(self.applied) {
            match &mut captured {
                Ok(captured) if self.has_receipts => {
                    captured.checksum = Some(self.receipts.checksum())
                }
                Ok(_) => self.receipts.begin(end, Checksum { origin: end, sum: 0 }),
                Err(_) => {}
            }
            self.checkpoints.on_captured(captured, &self.restorer, round);
        }
    }

    fn begin_restore(&mut self, replica: &mut Replica, role: RoleView, round: &mut Round) {
        if !matches!(self.phase, Phase::Missing) {
            return;
        }
        let turn = self.restore_turn.take();
        if round.now < self.pause.retry_at() {
            return round.wake_at(self.pause.retry_at());
        }

        // No follower can help a leader, but its disk may have recovered.
        if role.is_leader && !replica.log().is_complete() {
            if !round.is_in_job() {
                return round.request_job();
            }
            let _ = replica
                .call_log(|log| log.files.sync_directory().and_then(|()| log.load_checkpoint()));
            if !replica.log().is_complete() {
                let cause = io::Error::other("its log is trimmed, and it has no usable checkpoint");
                self.fail(None, &cause, round);
                return round.wake_at(self.pause.retry_at());
            }
        }
        let log = replica.log();
        if !log.is_complete() || awaits_entries(log, role) {
            return;
        }

        let turn = turn.filter(|turn| turn.is_urgent == role.is_leader || turn.is_granted());
        let request = || self.turns.request(Activity::Restore, round.partition, role.is_leader);
        if self.restore_turn.insert(turn.unwrap_or_else(request)).is_granted() {
            let (restorer, checkpoint) = (self.restorer.clone(), log.usable_checkpoint());
            let task = Task::spawn(round, move |progress| {
                let file = checkpoint.map(|_| restorer.files.open()).transpose();
                restorer.restore(file.map_err(RestoreError::of_file)?.as_ref(), progress)
            });
            self.phase = Phase::Restoring(task, checkpoint);
        }
    }

    /// Queues the entries up to `end`. Usually they are still in the log's memory.
    fn take_entries(&mut self, replica: &mut Replica, end: Offset, round: &mut Round) {
        while self.applied.is_some()
            && self.taken.offset < end
            && self.queued_bytes < MAX_QUEUED_BYTES
        {
            let from = self.taken.offset;
            let is_in_memory = replica.log().has_in_memory(from);
            if round.now < self.read_retry_at {
                return round.wake_at(self.read_retry_at);
            }
            if !is_in_memory && !round.is_in_job() {
                return round.request_job();
            }

            // A damaged entry is mended meanwhile.
            let max_bytes = if is_in_memory { usize::MAX } else { MAX_QUEUED_BYTES };
            let Ok(mut entries) = replica.call_log(|log| log.read(from, max_bytes)) else {
                self.read_retry_at = round.now + READ_RETRY_DELAY;
                continue;
            };
            entries.retain(|entry| entry.end <= end);

            let (first, last) = entries.first().zip(entries.last()).expect("a log has its entries");
            let time = time_of_write(&first.data).map_or(round.wall, |time| time.min(round.wall));
            self.checkpoints.on_entry(memory_of(&entries), time);
            self.taken = LogPosition::after(last);
            self.queued_bytes += memory_of(&entries);
            self.queue.append(&mut entries);
        }
    }

    /// Refuses the queries that the state will not reach, or not soon.
    fn check_queries(&mut self, log: &SegmentLog, is_leader: bool, round: &mut Round) {
        let is_available = self.status.is_available();

        // The next leader has the reply sooner.
        let sends_writers_away = !is_leader && !self.status.is_warm();
        let can_be_served = |query: &Query| {
            is_available
                || (self.status.applied().is_some() && query.position.offset <= self.taken.offset)
        };
        self.queries.retain(|query| {
            let error = match () {
                () if query.caller.has_given_up() => StoreError::TimedOut,
                () if !log.history().epochs.contains(query.position) => StoreError::LeaderChanged,
                () if sends_writers_away && query.read.is_none() => StoreError::LeaderChanged,
                () if !can_be_served(query) => StoreError::StateUnavailable,
                () => return true,
            };
            round.fail(&query.caller, error);
            false
        });
    }

    fn begin_apply(&mut self, replica: &Replica, is_leader: bool, round: &mut Round) {
        if !matches!(self.phase, Phase::Idle(_)) {
            return;
        }
        let end = self.taken.offset;
        let limits = (&self.restorer.config, &self.turns);
        let may_serve = self.receipts.may_serve(is_leader);
        let captures = may_serve && self.checkpoints.begin(replica, end, limits, round);
        let capture_at = captures.then_some(round.wall);
        let is_served = |query: &mut Query| may_serve && query.position.offset <= end;
        let mut queries = Vec::from_iter(self.queries.extract_if(.., is_served));

        let is_first = self.next_scratch_check == round.now;
        if queries.is_empty() && capture_at.is_none() && !is_first {
            if self.queue.is_empty() {
                return;
            }
            let at = *self.apply_at.get_or_insert(round.now + MAX_APPLY_DELAY);
            let may_wait = may_serve && !is_leader && self.queued_bytes < MAX_QUEUED_BYTES / 4;
            if may_wait && round.now < at {
                return round.wake_at(at);
            }
        }

        let Phase::Idle(mut running) = std::mem::replace(&mut self.phase, Phase::Missing) else {
            unreachable!("the state is idle");
        };
        let entries = std::mem::take(&mut self.queue);
        (self.queued_bytes, self.apply_at) = (0, None);
        queries.sort_by_key(|query| query.position.offset);
        let sizes = (self.next_scratch_check <= round.now).then(|| {
            self.next_scratch_check = round.now + SCRATCH_CHECK_INTERVAL;
            replica.log().sizes().clone()
        });

        let output = Arc::<Mutex<Output>>::default();
        let of_replica = output.clone();
        let task = Task::spawn(round, move |progress| {
            let mut queries = VecDeque::from(queries);
            let result = running.apply(&entries, &mut queries, &output, progress);
            let refusal = |query: Query| (query.caller.number(), Err(StoreError::StateUnavailable));
            let refusals = Vec::from_iter(queries.into_iter().map(refusal));
            output.lock().responses.extend(refusals);
            sizes.inspect(|sizes| sizes.scratch.store(running.scratch_bytes(), Ordering::Relaxed));

            let result = result.and_then(|()| {
                let captured = capture_at.map(|now| running.capture(now)).transpose()?;
                Ok((running.next_wake()?, captured))
            });
            match result {
                Ok((wake, captured)) => Applied { result: Ok(running), wake, captured },
                Err(failure) => Applied { result: Err(failure), wake: None, captured: None },
            }
        });
        self.phase = Phase::Applying(task, of_replica);
    }

    fn serve_pieces(&mut self, replica: &mut Replica, round: &mut Round) {
        if !self.piece_requests.is_empty() && !round.is_in_job() {
            return round.request_job();
        }
        for (follower, request) in std::mem::take(&mut self.piece_requests) {
            let piece = transfer::read_piece(replica, request);
            match piece {
                Some(_) => self.checkpoints.on_transfer(round.now),
                None => self.checkpoints.on_requested(request.min_offset),
            }
            round.send(Peer::Follower(follower), Body::Piece(piece), true);
        }
    }

    /// Rules 3 and 5.
    fn copy_checkpoint(&mut self, replica: &mut Replica, role: RoleView, round: &mut Round) {
        if self.transfer.as_ref().map(|transfer| transfer.leader) != role.leader {
            self.transfer.iter_mut().for_each(|transfer| transfer.cancel(round));
            self.transfer = role.leader.map(Transfer::new);
        }
        let needed = self.needed_checkpoint(replica.log(), role);
        let Some(transfer) = &mut self.transfer else {
            return;
        };

        if transfer.advance(replica, needed, (role, &self.restorer, &self.turns), round) {
            self.drop_state(round);
            self.pause.reset();
        }

        // A full follower has given up its entries, and now needs the room of their checkpoint.
        // A copied one precedes the log only until the log is reset, after a forced election.
        let (log, copied) = (replica.log(), self.transfer.as_ref().map(|it| it.installed));
        let own =
            log.checkpoint.get().map(|it| it.position.offset).filter(|end| Some(*end) != copied);
        if own.is_some_and(|end| end < log.start().offset) {
            if !round.is_in_job() {
                return round.request_job();
            }
            let _ = replica.call_log(|log| log.remove_checkpoint(&log.history().epochs.clone()));
        }
    }

    /// The least offset of the checkpoint that this follower should copy, if it should.
    fn needed_checkpoint(&self, log: &SegmentLog, role: RoleView) -> Option<Offset> {
        let installed = self.transfer.as_ref()?.installed;
        if let Some(start) = role.needed_start {
            return (start > installed).then_some(start);
        }
        if !log.is_complete() {
            let is_needed = self.applied.is_none() && !awaits_entries(log, role);
            return is_needed.then(|| log.start().offset);
        }
        if !role.has_commits || !self.status.is_stuck() {
            return None;
        }

        let saved = log.usable_checkpoint().unwrap_or_default().position.offset;
        if let Some(end) = self.status.difference() {
            return (saved < end).then_some(end);
        }
        let own = saved.max(self.applied.unwrap_or_default());
        let is_worth_it =
            log.segments.bytes_from(own) > 2 * checkpoint_bytes(log, &self.restorer.config);
        is_worth_it.then_some(own + 1)
    }
}

/// Whether a follower is still fetching the entries up to its checkpoint.
fn awaits_entries(log: &SegmentLog, role: RoleView) -> bool {
    !role.has_commits && log.checkpoint.get().is_some_and(|it| it.position.offset > log.end())
}
