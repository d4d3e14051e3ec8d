//! The transfer of the leadership to another voter (Ongaro's thesis, 3.10). Kafka has no such
//! operation.
//!
//! 1. The leader waits for a new fetch of the target that acknowledges the log as it was at the
//!    request. Appends continue, so a target that is dead or lags disturbs nobody.
//! 2. The leader accepts no more appends, and waits until the target has the whole log and that log
//!    is committed. So no voter denies its vote to the target, and the outcome of every append is
//!    known.
//! 3. The leader resigns with the target as its only successor, and responds.
//!
//! If step 1 or 2 takes longer than the election timeout, the request is refused and the leader
//! continues. After step 3 there is an ordinary election. The target campaigns first, but any voter
//! can win.

use quorate_types::{ErrorCode, MonoTime, NodeId, Offset, ReplicaKey};

use crate::explain::explain;
use crate::role::RoleState;
use crate::rpc::{Response, TransferLeaderResponse};
use crate::{Raft, RequestId};

#[derive(Debug, Clone)]
pub(crate) struct LeaderTransfer {
    /// `None` if the request was cancelled.
    request: Option<RequestId>,
    /// When the current step fails.
    deadline: MonoTime,
    stage: TransferStage,
}

#[derive(Debug, Clone, Copy)]
enum TransferStage {
    /// Step 1. Without a target, the first voter that acknowledges `end` becomes the target.
    Probing { target: Option<NodeId>, end: Offset },
    /// Step 2.
    Draining { target: ReplicaKey },
}

impl<P> Raft<P> {
    /// Handles TransferLeader. [`Raft::advance_leader_transfer`] continues.
    pub(crate) fn on_transfer_leader(&mut self, from: RequestId, target: Option<NodeId>) {
        if let Err(refusal) = self.check_leader_transfer(target) {
            return self.respond(from, Response::TransferLeader(refusal));
        }
        if target == Some(self.config.local.id) {
            let response = TransferLeaderResponse::with_successor(self.config.local.id);
            return self.respond(from, Response::TransferLeader(response));
        }

        // A pending fetch arrived before the request, so it does not show that its voter still
        // runs.
        self.complete_fetches_of(&self.voters().clone());

        let stage = TransferStage::Probing { target, end: self.log.end() };
        let deadline = self.now + self.config.election_timeout;
        if let RoleState::Leader(leader_state) = &mut self.role {
            leader_state.transfer = Some(LeaderTransfer { request: Some(from), deadline, stage });
        }
    }

    fn check_leader_transfer(&self, target: Option<NodeId>) -> Result<(), TransferLeaderResponse> {
        self.check_is_leader(None).map_err(TransferLeaderResponse::from_error)?;
        let refuse = |error, message: &str| Err(TransferLeaderResponse::refusal(error, message));

        match target {
            Some(id) if !self.voters().contains_id(id) => {
                return refuse(ErrorCode::VoterNotFound, &format!("node {id} is not a voter"));
            }
            None if self.other_voters().is_empty() => {
                return refuse(ErrorCode::VoterNotFound, "the quorum has no other voter");
            }
            _ => {}
        }

        if self.leader_transfer().is_some() {
            return refuse(ErrorCode::OperationNotAttempted, "another transfer is in progress");
        }
        if self.is_changing_voters() == Some(true) {
            return refuse(ErrorCode::OperationNotAttempted, "a voter change is in progress");
        }
        Ok(())
    }

    /// Ends step 1 if this fetch shows that the target has caught up. The log of the voter is a
    /// prefix of this log, and ends at `fetched`.
    pub(crate) fn confirm_transfer_target(&mut self, voter: ReplicaKey, fetched: Offset) {
        if let RoleState::Leader(leader_state) = &mut self.role
            && let Some(transfer) = &mut leader_state.transfer
            && let TransferStage::Probing { target, end } = transfer.stage
            && target.is_none_or(|target| target == voter.id)
            && fetched >= end
        {
            transfer.stage = TransferStage::Draining { target: voter };
            transfer.deadline = self.now + self.config.election_timeout;
            explain!(self, "pausing appends to transfer the leadership to node {}", voter.id);
        }
    }

    /// Whether a transfer has paused the appends.
    pub(crate) fn is_draining(&self) -> bool {
        self.leader_transfer()
            .is_some_and(|transfer| matches!(transfer.stage, TransferStage::Draining { .. }))
    }

    /// Resigns at the end of step 2, and handles the timeouts.
    pub(crate) fn advance_leader_transfer(&mut self) {
        let Some(&LeaderTransfer { deadline, stage, .. }) = self.leader_transfer() else {
            return;
        };

        if let TransferStage::Draining { target } = stage
            && self.can_hand_over_to(target)
        {
            self.finish_leader_transfer(TransferLeaderResponse::with_successor(target.id));
            self.become_resigned(format_args!("it transfers the leadership to node {}", target.id));

            // Voters that are not listed wait longest, which gives the target the most time.
            if let RoleState::Resigned(resigned) = &mut self.role {
                resigned.successors = vec![target];
            }
            return;
        }

        if self.now < deadline {
            return self.schedule_tick(deadline);
        }
        let cause = match stage {
            TransferStage::Probing { target: None, .. } => {
                "no other voter has caught up".to_owned()
            }
            TransferStage::Probing { target: Some(id), .. } => {
                format!("voter {id} is down or lags: it has not caught up")
            }
            TransferStage::Draining { target } => {
                format!("voter {} and a majority have not stored the last records", target.id)
            }
        };
        let message = format!("{cause} within {} ms", self.config.election_timeout.as_millis());
        explain!(self, "refused to transfer the leadership: {message}");
        let refusal = TransferLeaderResponse::refusal(ErrorCode::NotEnoughReplicas, message);
        self.finish_leader_transfer(refusal);
    }

    fn can_hand_over_to(&self, target: ReplicaKey) -> bool {
        let RoleState::Leader(leader_state) = &self.role else {
            return false;
        };

        // A voter change may have begun after the request.
        let end = Some(self.log.end());
        leader_state.voter_change.is_none()
            && self.voters().contains(target)
            && leader_state.progress_of(target).end == end
            && leader_state.high_watermark == end
    }

    fn leader_transfer(&self) -> Option<&LeaderTransfer> {
        match &self.role {
            RoleState::Leader(leader_state) => leader_state.transfer.as_ref(),
            _ => None,
        }
    }

    fn finish_leader_transfer(&mut self, response: TransferLeaderResponse) {
        if let RoleState::Leader(leader_state) = &mut self.role
            && let Some(LeaderTransfer { request: Some(request), .. }) =
                leader_state.transfer.take()
        {
            self.respond(request, Response::TransferLeader(response));
        }
    }

    /// The transfer continues, but that request gets no response.
    pub(crate) fn cancel_transfer_response(&mut self, cancelled: RequestId) {
        if let RoleState::Leader(leader_state) = &mut self.role
            && let Some(transfer) = &mut leader_state.transfer
        {
            transfer.request.take_if(|request| *request == cancelled);
        }
    }

    /// The leadership has ended for another reason.
    pub(crate) fn fail_leader_transfer(&mut self, transfer: Option<LeaderTransfer>) {
        if let Some(LeaderTransfer { request: Some(request), .. }) = transfer {
            let response = TransferLeaderResponse::from_error(ErrorCode::NotLeaderOrFollower);
            self.respond(request, Response::TransferLeader(response));
        }
    }
}
