//! What takes a shard from its owner: a request, a worker that leaves, and the end of a session.

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::balancing::BrokerMark;
use quorate_metadata::shards::ShardPhase;
use quorate_metadata::{PartitionId, Selection, SelectionPosition};
use quorate_protocol::records::PartitionChangeRecord;
use quorate_types::{ErrorCode, NodeId, TopicId};

use super::failures::{keeps_failing, record_death};
use super::placement::Candidates;
use super::{ShardEvent, push_shard_event, shard_event_record};
use crate::context::{ControllerContext, ManagerProposal};
use crate::error::{ApiError, ItemError};
use crate::replication::ReplicationControlManager;
use crate::replication::active_brokers::ActiveBrokers;
use crate::replication::leader_and_isr::for_each_selected;

/// The shards of a leaving worker that move at a time. More would only wait at the workers, and make the steps that
/// other heartbeats wait for longer.
const MOVES_PER_WORKER_MAX: usize = 256;

impl<C: ControllerContext> ReplicationControlManager<'_, C> {
    /// The record that moves a shard to the one worker in `replicas`, or cancels its move if there are none. `None` if
    /// the shard is there or on its way, so that a request can be retried.
    pub(in crate::replication) fn shard_move_record(
        &self,
        proposal: &Proposal<'_, C>,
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
                self.check_rules_of_move(proposal, id, phase.owner().as_slice(), &[target])?;
                event
            }
            Some(_) => {
                let message = "A shard has one owner; name one worker.";
                return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
            }
        };
        Ok(shard_event_record(image, id, phase, event))
    }

    /// Gives an unowned shard to a worker now, also if it is set aside or waits after a failure.
    pub(in crate::replication) fn retry_shard(
        &self,
        proposal: &mut Proposal<'_, C>,
        id: PartitionId,
        phase: ShardPhase,
    ) -> Result<(), ItemError> {
        if phase != ShardPhase::Unowned {
            return Err(ApiError::with_default_message(ErrorCode::ElectionNotNeeded).into());
        }

        let candidates = Candidates::new(proposal);
        let worker = self.choose_worker(proposal, &candidates, id).map_err(|reason| {
            let message = format!("The shard stays without an owner: {reason}.");
            ApiError::new(ErrorCode::EligibleLeadersNotAvailable, message)
        })?;
        Ok(push_shard_event(proposal, id, phase, ShardEvent::WorkerChosen(worker))?)
    }

    /// Gives up on the shards of a deleted topic that keep failing, as many as fit into the batch. Their data stays.
    pub(in crate::replication) fn abandon_failing_shards(
        &self,
        proposal: &mut Proposal<'_, C>,
        topic: TopicId,
    ) -> Result<(), EarlyReturn> {
        let image = proposal.image().clone();
        for (index, shard) in
            image.topics().by_id(topic).into_iter().flat_map(|topic| topic.partitions())
        {
            if proposal.remaining_batch_records() == 0 {
                break;
            }

            let (id, phase) = (PartitionId::new(topic, index), ShardPhase::of(&shard));
            if phase == ShardPhase::Unowned && keeps_failing(&image, id) {
                push_shard_event(proposal, id, phase, ShardEvent::Abandoned)?;
            }
        }
        Ok(())
    }

    /// Starts the next moves of a worker that leaves. Each of its heartbeats calls this, and its reports make room.
    pub(crate) fn drain_worker(
        &self,
        proposal: &mut Proposal<'_, C>,
        worker: NodeId,
    ) -> Result<(), EarlyReturn> {
        // A shard that has moved is no longer selected, so the first ones are those that move or are next.
        let (selection, start) = (Selection::ReplicaOn(worker), SelectionPosition::default());
        let shards = proposal.image().topics().select_chunk(selection, start, MOVES_PER_WORKER_MAX);

        let mut candidates = Candidates::new(proposal);
        let active = ActiveBrokers::from_proposal(proposal);
        let can_take = |id| {
            active.get(id).is_some() && active.image.broker_mark(id) != Some(BrokerMark::Drain)
        };
        let is_last = !active.image.brokers().any(|it| it.worker.is_some() && can_take(it.id));

        for (id, shard) in shards.partitions {
            if proposal.is_budget_spent() {
                break;
            }

            let phase = ShardPhase::of(&shard);
            let event = match phase {
                _ if phase.target() == Some(worker) => ShardEvent::TargetDropped,
                ShardPhase::Open { .. } if proposal.image().is_being_deleted(id.topic) => {
                    ShardEvent::CloseRequested
                }
                // The heartbeats of the others are overdue. They arrive or their sessions end, so the shard stays open.
                ShardPhase::Open { .. } if candidates.is_empty() && !is_last => continue,
                ShardPhase::Open { .. } => match self.choose_successor(proposal, &candidates, id) {
                    Ok(target) => {
                        candidates.add_shard(target);
                        ShardEvent::MoveRequested(target)
                    }
                    // The last worker still gets to flush.
                    Err(_) => ShardEvent::CloseRequested,
                },
                _ => continue,
            };
            push_shard_event(proposal, id, phase, event)?;
        }
        Ok(())
    }

    /// Takes as many shards as this step allows from a worker that has no lease. Returns the position for the next
    /// step, if there are more.
    pub(in crate::replication) fn take_shards(
        &self,
        proposal: &mut Proposal<'_, C>,
        worker: NodeId,
        from: SelectionPosition,
    ) -> Result<Option<SelectionPosition>, EarlyReturn> {
        let mut candidates = Candidates::new(proposal);
        for_each_selected(proposal, Selection::ReplicaOn(worker), from, |proposal, id, shard| {
            match ShardPhase::of(shard) {
                phase if phase.target() == Some(worker) => {
                    push_shard_event(proposal, id, phase, ShardEvent::TargetDropped)
                }
                phase @ ShardPhase::Opening { .. } => {
                    record_death(proposal, &candidates, id, worker)?;
                    push_shard_event(
                        proposal,
                        id,
                        phase,
                        ShardEvent::GrantEnded { successor: None },
                    )?;
                    self.assign_shard(proposal, &mut candidates, id).map(|_| ())
                }
                phase => self.pass_shard_on(proposal, &mut candidates, id, phase),
            }
        })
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
    if active.get(target).is_none_or(|broker| broker.worker.is_none()) {
        let message = format!("{target} is not an active worker, so it cannot own a shard.");
        return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
    }

    // A move to the owner is a cancellation.
    if let Some(mark) = active.image.broker_mark(target).filter(|_| phase.owner() != Some(target)) {
        let message = format!("Worker {target} has the mark {mark}; restore it first.");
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
