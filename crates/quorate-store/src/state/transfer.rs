//! Copies the leader's checkpoint to a follower, one piece at a time.
//!
//! The leader keeps nothing about a transfer: each piece names its checkpoint, and the follower
//! begins again when that changes. The follower's own files stay until the copy is verified.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use quorate_broker::__private::store::{ReplicaAccess, StoreLink};
use quorate_broker::replicas::ReplicaLog;
use quorate_types::{Backoff, MonoTime, NodeId, Offset};

use super::running::{Restorer, Verified};
use super::{Replica, RoleView};
use crate::log::{Checkpoint, Draft};
use crate::messages::{Body, Peer, Piece, PieceRequest};
use crate::round::Round;
use crate::tasks::{MAX_SILENCE, Patience, Task};
use crate::turns::{Activity, Turn, Turns};

const MIN_RETRY_DELAY: Duration = Duration::from_millis(200);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// A new connection loses a request. During the verification, the requests keep the leader from
/// trimming the entries after the checkpoint.
const REPEAT_INTERVAL: Duration = Duration::from_secs(2);
const MAX_WAIT: Duration = Duration::from_secs(20);

/// A follower's transfers from one leader.
#[derive(Debug)]
pub(super) struct Transfer {
    pub leader: NodeId,
    pause: Backoff,
    patience: Patience,
    /// The place in the queue. A verification that hangs loses it.
    turn: Option<Turn>,
    attempt: Option<Attempt>,
    responses: Vec<Option<Piece>>,
    /// The offset of the checkpoint that has come from this leader.
    pub installed: Offset,
    lacks_room: bool,
}

#[derive(Debug)]
struct Attempt {
    request: PieceRequest,
    repeat_at: MonoTime,
    progress_at: MonoTime,
    step: Step,
}

#[derive(Debug)]
enum Step {
    Copying(Option<(Checkpoint, Draft)>),
    Verifying(Task<io::Result<Verified>>),
    Verified(Verified),
}

impl Transfer {
    pub(super) fn new(leader: NodeId) -> Transfer {
        Transfer {
            leader,
            pause: Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY),
            patience: Patience::default(),
            turn: None,
            attempt: None,
            responses: Vec::new(),
            installed: Offset::ZERO,
            lacks_room: false,
        }
    }

    /// The latest start of the leader to which the log may skip, and so give up its own entries.
    pub(super) fn skip_limit(&self, replica: &Replica, round: &Round) -> Offset {
        let has_min_isr = || StoreLink(replica.directory()).replica(round.partition).has_min_isr;
        if self.lacks_room && has_min_isr() { Offset(i64::MAX) } else { self.installed }
    }

    pub(super) fn on_response(&mut self, piece: Option<Piece>) {
        if let Some(Attempt { step: Step::Copying(_), .. }) = self.attempt {
            self.responses.push(piece);
        }
    }

    pub(super) fn cancel(&mut self, round: &mut Round) {
        (self.turn, self.responses) = (None, Vec::new());
        match self.attempt.take().map(|attempt| attempt.step) {
            Some(Step::Verifying(task)) => task.cancel(round),
            Some(step) => round.discard(step),
            None => {}
        }
    }

    /// `needed` is the least offset of the checkpoint that the replica needs, if it needs one.
    /// Returns whether a checkpoint was installed.
    pub(super) fn advance(
        &mut self,
        replica: &mut Replica,
        needed: Option<Offset>,
        (role, restorer, turns): (RoleView, &Restorer, &Turns),
        round: &mut Round,
    ) -> bool {
        if self.attempt.is_none() {
            self.begin(needed, turns, round);
        }
        let result = self.store_pieces(replica, restorer, round);
        match result.and_then(|()| self.install(replica, role, round)) {
            Ok(false) => {}
            Ok(true) => {
                self.pause.reset();
                self.end_attempt(round);
                return true;
            }
            Err(error) => {
                let (id, leader) = (round.partition, self.leader);
                if self.pause.failures().is_power_of_two() {
                    tracing::warn!("{id} cannot copy the checkpoint of broker {leader}: {error}");
                }
                self.end_attempt(round);
            }
        }

        if let Some(attempt) = &mut self.attempt {
            if attempt.repeat_at <= round.now {
                attempt.repeat_at = round.now + REPEAT_INTERVAL;
                round.send(Peer::Leader(self.leader), Body::GetPiece(attempt.request), false);
            }
            round.wake_at(attempt.repeat_at);
        }
        false
    }

    fn begin(&mut self, needed: Option<Offset>, turns: &Turns, round: &mut Round) {
        let Some(min_offset) = needed else {
            (self.turn, self.lacks_room) = (None, false);
            return;
        };
        if round.now < self.pause.retry_at() {
            return round.wake_at(self.pause.retry_at());
        }

        let request = || turns.request(Activity::Transfer, round.partition, false);
        if self.turn.get_or_insert_with(request).is_granted() {
            self.attempt = Some(Attempt {
                request: PieceRequest { min_offset, position: 0 },
                repeat_at: round.now,
                progress_at: round.now,
                step: Step::Copying(None),
            });
        }
    }

    fn end_attempt(&mut self, round: &mut Round) {
        self.cancel(round);
        self.pause.on_failure(round.now);
        round.wake_at(round.now);
    }

    fn store_pieces(
        &mut self,
        replica: &Replica,
        restorer: &Restorer,
        round: &mut Round,
    ) -> io::Result<()> {
        let (Some(attempt), Some(turn)) = (&mut self.attempt, &self.turn) else {
            return Ok(());
        };
        let Step::Copying(copy) = &mut attempt.step else {
            return Ok(());
        };
        if self.responses.is_empty() && round.now.since(attempt.progress_at) >= MAX_WAIT {
            return Err(io::Error::other("it does not respond"));
        }
        if !self.responses.is_empty() && !round.is_in_job() {
            round.request_job();
            return Ok(());
        }

        for piece in std::mem::take(&mut self.responses) {
            let piece = piece.ok_or_else(|| io::Error::other("it has no suitable one yet"))?;
            if piece.position != attempt.request.position {
                continue;
            }

            // What the checkpoint grows by is needed twice: for itself, and for its successor.
            let own_bytes = replica.log().sizes().checkpoint.load(Ordering::Relaxed);
            let needed = piece.checkpoint.bytes.saturating_sub(own_bytes).saturating_mul(2);
            self.lacks_room = replica.directory().is_out_of_space()
                || (copy.is_none() && needed > StoreLink(replica.directory()).room());
            if self.lacks_room {
                return Err(io::Error::other("the directory has no room for it"));
            }

            let (checkpoint, draft) = match copy {
                Some(copy) => copy,
                None => copy.insert((piece.checkpoint, restorer.files.create_draft(turn.number)?)),
            };
            if *checkpoint != piece.checkpoint || piece.bytes.is_empty() {
                return Err(io::Error::other("it has been replaced meanwhile"));
            }
            draft.append(&piece.bytes)?;
            attempt.request.position = draft.bytes();
            (attempt.repeat_at, attempt.progress_at) = (round.now, round.now);
        }

        if let Some((_, draft)) = copy.take_if(|(whole, draft)| draft.bytes() >= whole.bytes) {
            let restorer = restorer.clone();
            let verify = move |progress: &_| restorer.verify(draft, progress);
            attempt.step = Step::Verifying(Task::spawn(round, verify));
            attempt.repeat_at = round.now + REPEAT_INTERVAL;
        }
        Ok(())
    }

    fn install(
        &mut self,
        replica: &mut Replica,
        role: RoleView,
        round: &mut Round,
    ) -> io::Result<bool> {
        let Some(attempt) = &mut self.attempt else {
            return Ok(false);
        };
        if let Step::Verifying(task) = &mut attempt.step {
            match task.take_result() {
                Some(result) => attempt.step = Step::Verified(result?),
                None if self.patience.gives_up(task.watch(round)) => {
                    return Err(io::Error::other("its restore makes no progress"));
                }
                None if task.watch(round) >= MAX_SILENCE => {
                    self.turn = None;
                    attempt.repeat_at = round.now + MAX_RETRY_DELAY;
                }
                None => {}
            }
        }
        let Step::Verified(Verified { draft, epochs }) = &attempt.step else {
            return Ok(false);
        };
        if !round.is_in_job() {
            round.request_job();
            return Ok(false);
        }

        // A replica that an election may rely on must stay able to build its state.
        let (log, position) = (replica.log(), epochs.end());
        let can_wait_for_entries = role.needed_start.is_some()
            || (!log.is_complete() && position.offset >= log.start().offset);
        if !log.continues(position) && !can_wait_for_entries {
            return Err(io::Error::other("it does not fit this log"));
        }

        let replaced = replica.call_log(|log| log.install_checkpoint(draft, epochs));
        round.discard(replaced.map_err(io::Error::other)?);
        tracing::info!("{} has copied a checkpoint at {position}", round.partition);
        self.installed = position.offset;
        Ok(true)
    }
}

/// The leader's side. Returns `None` if it has no checkpoint that would help.
pub(super) fn read_piece(replica: &mut Replica, request: PieceRequest) -> Option<Piece> {
    let PieceRequest { min_offset, position } = request;
    let checkpoint = replica.log().usable_checkpoint();
    let checkpoint = checkpoint.filter(|it| it.position.offset >= min_offset)?;
    let bytes: Bytes = replica.call_log(|log| log.checkpoint.read_piece(position)).ok()?;
    replica.log().usable_checkpoint().map(|_| Piece { checkpoint, position, bytes })
}
