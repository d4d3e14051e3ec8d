//! Changes the owner of a shard on request, or because the owner's session has ended.

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::__private::SelectionPosition;
use quorate_metadata::shards::ShardPhase;
use quorate_metadata::{Partition, PartitionId, Selection};
use quorate_protocol::records::PartitionChangeRecord;
use quorate_types::{ErrorCode, NodeId, TopicId, catch_panic};

use super::assignment::{Assignments, Turn};
use super::crashes::{other_workers, record_crash, record_session_loss};
use super::failures::{current_failure, end_quarantine, is_persistent};
use super::placement::{current_candidates, spend_budget_for_workers};
use super::{ShardControlManager, ShardEvent, phase_of, push_shard_event, shard_event_record};
use crate::context::{ControllerContext, ManagerProposal};
use crate::error::{ApiError, ItemError};
use crate::partitions::active_brokers::ActiveBrokers;
use crate::partitions::for_each_selected;
use crate::partitions::placement_rules::check_rules_of_move;

/// How many failures a further deletion of a topic reads. Reading a million takes 0.3 s.
const MAX_CHECKED_FAILURES: usize = 100_000;

impl<C: ControllerContext> ShardControlManager<'_, C> {
    /// The record that moves a shard to the single worker in `replicas`, or cancels the move if
    /// `replicas` is `None`. Returns `None` if the shard is already on that worker or moving there,
    /// which makes the request idempotent.
    pub(crate) fn shard_move_record(
        &self,
        proposal: &mut Proposal<'_, C>,
        id: PartitionId,
        phase: ShardPhase,
        replicas: Option<&[i32]>,
    ) -> Result<Option<PartitionChangeRecord>, ApiError> {
        let image = proposal.image();
        if image.is_being_deleted(id.topic) {
            return Err(ApiError::new(
                ErrorCode::UnknownTopicOrPartition,
                "The topic is being deleted.",
            ));
        }

        let event = match replicas {
            None => cancel_event(phase)?,
            Some([target]) if phase.target().or(phase.owner()) == Some(NodeId(*target)) => {
                return Ok(None);
            }
            Some([target]) => {
                let target = NodeId(*target);
                let event = move_event(ActiveBrokers::from_proposal(proposal), phase, target)?;
                check_rules_of_move(
                    self.controller,
                    proposal,
                    id,
                    phase.owner().as_slice(),
                    &[target],
                )?;
                event
            }
            Some(_) => {
                let message = "A shard has one owner; name one worker.";
                return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
            }
        };
        Ok(shard_event_record(proposal.image(), id, phase, event))
    }

    /// The record that starts a balancer's move, if both the shard and the target are eligible.
    pub(crate) fn balancer_move_record(
        &self,
        proposal: &mut Proposal<'_, C>,
        id: PartitionId,
        shard: &Partition,
        target: NodeId,
    ) -> Option<PartitionChangeRecord> {
        // A trial, or a shard that may have crashed workers, stays until it has settled.
        let image = proposal.image();
        if !proposal.managers().accepts_shard_moves(image, target, proposal.now())
            || image.shard_failure(id).is_some()
            || proposal.managers().shards.is_on_trial(image, shard.leader?)
        {
            return None;
        }

        let phase = ShardPhase::of(shard);
        let checked =
            catch_panic(|| self.shard_move_record(proposal, id, phase, Some(&[target.0])));
        checked.ok()?.ok()?
    }

    /// Ends the quarantine or the backoff of an unowned shard. The shard is assigned now, unless it
    /// is a suspect that has to wait for its test.
    pub(crate) fn retry_shard(
        &self,
        proposal: &mut Proposal<'_, C>,
        id: PartitionId,
        phase: ShardPhase,
    ) -> Result<(), ItemError> {
        if phase != ShardPhase::Unowned {
            return Err(ApiError::with_default_message(ErrorCode::ElectionNotNeeded).into());
        }

        let mut candidates = current_candidates(proposal);
        let is_quarantined =
            proposal.image().shard_failure(id).is_some_and(|failure| failure.is_quarantined());
        if !is_quarantined && let Err(reason) = self.choose_worker(proposal, &mut candidates, id) {
            let message = format!("The shard stays without an owner: {reason}.");
            return Err(ApiError::new(ErrorCode::EligibleLeadersNotAvailable, message).into());
        }

        end_quarantine(proposal, id)?;
        proposal.managers_mut().shards.shards.remove(&id);
        self.assign_shard_now(proposal, &mut candidates, id)?;
        Ok(())
    }

    /// Gives up on the shards of a deleted topic that keep failing, as many as fit into the batch.
    /// Their data stays.
    pub(crate) fn abandon_failing_shards(
        &self,
        proposal: &mut Proposal<'_, C>,
        topic: TopicId,
    ) -> Result<(), EarlyReturn> {
        // The periodic task removes the failures of abandoned shards, so later calls get further.
        let image = proposal.image().clone();
        let failures = image.shard_failures(topic).take(MAX_CHECKED_FAILURES);
        for (index, _) in failures.filter(|(_, failure)| is_persistent(failure)) {
            if proposal.remaining_batch_records() == 0 {
                break;
            }

            let id = PartitionId::new(topic, index);
            if phase_of(&image, id) == Some(ShardPhase::Unowned) {
                push_shard_event(proposal, id, ShardPhase::Unowned, ShardEvent::Abandoned)?;
            }
        }
        Ok(())
    }

    /// Takes as many shards as this step allows from a worker that has no lease. Returns the
    /// position for the next step, if there are more.
    pub(crate) fn take_shards(
        &self,
        proposal: &mut Proposal<'_, C>,
        worker: NodeId,
        from: SelectionPosition,
    ) -> Result<Option<SelectionPosition>, EarlyReturn> {
        proposal.managers_mut().sessions.record_revocation(worker);
        record_session_loss(proposal, worker)?;
        let mut candidates = current_candidates(proposal);
        let others = other_workers(proposal, worker, candidates.len());

        // A suspect that has failed its test goes first, while the restarted worker is still empty.
        let crash =
            proposal.managers().shards.workers.get(&worker).and_then(|state| state.crash.as_ref());
        if let Some(id) = crash.and_then(|crash| crash.only_cause())
            && current_failure(proposal, id).1.is_suspect()
            && let Some(phase) =
                phase_of(proposal.image(), id).filter(|phase| phase.owner() == Some(worker))
        {
            record_crash(proposal, id, worker, others)?;
            push_shard_event(proposal, id, phase, ShardEvent::GrantEnded { successor: None })?;
            let pass = &mut Assignments::new(&mut candidates, Turn::SecondTests);
            self.assign_shard(proposal, pass, id)?;
        }

        let next = for_each_selected(
            proposal,
            Selection::ReplicaOn(worker),
            from,
            |proposal, id, shard| {
                let phase = ShardPhase::of(shard);
                if phase.target() == Some(worker) {
                    let now = proposal.now();
                    if phase.serving_owner().is_some() {
                        proposal.managers_mut().shards.shard_mut(id).on_target_lost(now);
                    }
                    return push_shard_event(proposal, id, phase, ShardEvent::TargetDropped);
                }

                record_crash(proposal, id, worker, others)?;
                self.pass_shard_on(proposal, &mut candidates, id, phase)
            },
        )?;

        // One step can fence many workers.
        spend_budget_for_workers(proposal);
        Ok(next)
    }
}

fn cancel_event(phase: ShardPhase) -> Result<ShardEvent, ApiError> {
    match phase {
        ShardPhase::Preparing { .. } => Ok(ShardEvent::TargetDropped),
        ShardPhase::Closing { .. } => {
            let message = "The owner is closing the shard already; move it back when it is open.";
            Err(ApiError::new(ErrorCode::ReassignmentInProgress, message))
        }
        _ => Err(ErrorCode::NoReassignmentInProgress.into()),
    }
}

fn move_event(
    active: ActiveBrokers<'_>,
    phase: ShardPhase,
    target: NodeId,
) -> Result<ShardEvent, ApiError> {
    if active.get(target).is_none_or(|broker| broker.holds_replicas()) {
        let message = format!("{target} is not an active worker, so it cannot own a shard.");
        return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
    }

    // A move to the owner is a cancellation.
    if let Some(mark) = active.image.broker_mark(target).filter(|_| phase.owner() != Some(target)) {
        let message = format!("Worker {target} has the mark {mark}; restore it first.");
        return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
    }
    if phase.owner() != Some(target) && active.image.shard_room(target) == 0 {
        let message = format!("Worker {target} is at its limit of shards; move one away first.");
        return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
    }
    if active.image.recovery_lease_wait().is_some() {
        let message = "No shard opens until the leases from before the recovery have ended; retry.";
        return Err(ApiError::new(ErrorCode::ReassignmentInProgress, message));
    }

    match phase {
        ShardPhase::Unowned => Ok(ShardEvent::WorkerChosen(target)),
        ShardPhase::Open { .. } | ShardPhase::Preparing { .. } => {
            Ok(ShardEvent::MoveRequested(target))
        }
        _ => {
            let message = "The shard is closing or opening; move it when it is open.";
            Err(ApiError::new(ErrorCode::ReassignmentInProgress, message))
        }
    }
}
