//! The reports of workers, which take each shard to its next phase.

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::PartitionId;
use quorate_metadata::shards::ShardPhase;
use quorate_protocol::extensions::ShardReport;
use quorate_types::{NodeId, TopicId};

use super::failures::{clear_failure, record_failure};
use super::placement::Candidates;
use super::{ShardEvent, is_single_owner, push_shard_event};
use crate::context::{ControllerContext, ManagerProposal};
use crate::replication::ReplicationControlManager;
use crate::replication::active_brokers::ActiveBrokers;

impl<C: ControllerContext> ReplicationControlManager<'_, C> {
    /// Applies the reports of a worker. One that is outdated, or about a shard of another worker, changes nothing.
    pub(crate) fn apply_shard_reports(
        &self,
        proposal: &mut Proposal<'_, C>,
        worker: NodeId,
        reports: &[ShardReport],
    ) -> Result<(), EarlyReturn> {
        if reports.is_empty() {
            return Ok(());
        }

        let mut candidates = Candidates::new(proposal);
        for report in reports {
            let (image, id) =
                (proposal.image(), PartitionId::new(TopicId(report.topic_id), report.index));
            let Some(shard) =
                image.topics().partition(id).filter(|_| is_single_owner(image, id.topic))
            else {
                continue;
            };

            let phase = ShardPhase::of(&shard);
            if phase.owner() == Some(worker) && report.epoch == shard.leader_epoch.0 {
                self.apply_owner_report(proposal, &mut candidates, id, phase, report)?;
            } else if phase.target() == Some(worker) && report.epoch == shard.partition_epoch.0 {
                apply_target_report(proposal, id, phase, report)?;
            }
        }
        Ok(())
    }

    fn apply_owner_report(
        &self,
        proposal: &mut Proposal<'_, C>,
        candidates: &mut Candidates,
        id: PartitionId,
        phase: ShardPhase,
        report: &ShardReport,
    ) -> Result<(), EarlyReturn> {
        let is_deleted = proposal.image().is_being_deleted(id.topic);
        match report.kind {
            ShardReport::OPENED => {
                clear_failure(proposal, id)?;
                push_shard_event(proposal, id, phase, ShardEvent::Opened)
            }

            ShardReport::DELETED if is_deleted => {
                clear_failure(proposal, id)?;
                push_shard_event(proposal, id, phase, ShardEvent::Deleted)
            }

            // The failure of a close does not delay the successor, which has to cope with a crash as well.
            ShardReport::FAILED if is_deleted || !is_moving(phase) => {
                record_failure(proposal, id, phase.owner(), &report.reason)?;
                push_shard_event(proposal, id, phase, ShardEvent::GrantEnded { successor: None })
            }
            ShardReport::FAILED | ShardReport::CLOSED | ShardReport::DELETED => {
                self.pass_shard_on(proposal, candidates, id, phase)
            }
            _ => Ok(()),
        }
    }

    /// Gives a shard whose grant has ended to the target of its move, or else to the worker that the placer chooses.
    pub(super) fn pass_shard_on(
        &self,
        proposal: &mut Proposal<'_, C>,
        candidates: &mut Candidates,
        id: PartitionId,
        phase: ShardPhase,
    ) -> Result<(), EarlyReturn> {
        let active = ActiveBrokers::from_proposal(proposal);
        let mut successor = phase.target().filter(|target| active.get(*target).is_some());

        // If the placer fails, the shard is unowned, and the periodic task records why.
        if successor.is_none()
            && let Ok(worker) = self.choose_worker(proposal, candidates, id)
        {
            candidates.add_shard(worker);
            successor = Some(worker);
        }
        push_shard_event(proposal, id, phase, ShardEvent::GrantEnded { successor })
    }
}

fn apply_target_report<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
    phase: ShardPhase,
    report: &ShardReport,
) -> Result<(), EarlyReturn> {
    let owner = phase.owner().and_then(|owner| proposal.image().broker(owner));
    let is_owner_leaving = owner.is_some_and(|owner| owner.in_controlled_shutdown);

    let event = match report.kind {
        ShardReport::PREPARED => ShardEvent::Prepared,
        // The owner would start the next move at once, and never leave if no worker can prepare.
        ShardReport::PREPARE_FAILED if is_owner_leaving => ShardEvent::CloseRequested,
        ShardReport::PREPARE_FAILED => ShardEvent::TargetDropped,
        _ => return Ok(()),
    };
    push_shard_event(proposal, id, phase, event)
}

fn is_moving(phase: ShardPhase) -> bool {
    matches!(phase, ShardPhase::Preparing { .. } | ShardPhase::Closing { .. })
}
