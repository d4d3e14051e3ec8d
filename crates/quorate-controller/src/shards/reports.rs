//! The reports of workers, which take each shard to its next phase.

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::PartitionId;
use quorate_metadata::shards::ShardPhase;
use quorate_protocol::extensions::ShardReport;
use quorate_types::{NodeId, TopicId};

use super::assignment::{Assignments, Turn};
use super::candidates::OwnerCandidates;
use super::failures::{
    clear_failure, confirm_failures, count_failure, current_failure, record_failure, record_open,
    settle_shards,
};
use super::placement::{current_candidates, spend_budget_for_workers};
use super::{ShardControlManager, ShardEvent, WorkerRank, is_single_owner, push_shard_event};
use crate::context::{ControllerContext, ManagerProposal};
use crate::partitions::active_brokers::ActiveBrokers;

impl<C: ControllerContext> ShardControlManager<'_, C> {
    /// Applies the reports of a worker. A report is ignored if it is outdated, or is about another
    /// worker's shard.
    pub(crate) fn apply_shard_reports(
        &self,
        proposal: &mut Proposal<'_, C>,
        worker: NodeId,
        reports: &[ShardReport],
    ) -> Result<(), EarlyReturn> {
        // Listing the workers costs more than all else. The reports of a shard that opens need no
        // such list, and neither do reports about the shards of other workers.
        let needs_candidates = reports.iter().any(|report| {
            let id = PartitionId::new(TopicId(report.topic_id), report.index);
            !matches!(report.kind, ShardReport::OPENING | ShardReport::OPENED)
                && proposal
                    .image()
                    .topics()
                    .partition(id)
                    .is_some_and(|shard| shard.has_replica(worker))
        });
        let mut candidates =
            if needs_candidates { current_candidates(proposal) } else { Default::default() };

        for report in reports {
            let image = proposal.image();
            let id = PartitionId::new(TopicId(report.topic_id), report.index);
            let Some(shard) =
                image.topics().partition(id).filter(|_| is_single_owner(image, id.topic))
            else {
                continue;
            };

            let phase = ShardPhase::of(&shard);
            if phase.owner() == Some(worker) && report.epoch == shard.leader_epoch.0 {
                // A heartbeat cannot pause between its reports. So after its budget is spent, the
                // shards that lose their owner wait for the periodic task.
                let mut none = OwnerCandidates::default();
                let offered = if proposal.is_budget_spent() { &mut none } else { &mut candidates };
                self.apply_owner_report(proposal, offered, id, phase, worker, report)?;
            } else if phase.target() == Some(worker) && report.epoch == shard.partition_epoch.0 {
                apply_target_report(proposal, &candidates, id, phase, worker, report)?;
            }
        }

        settle_shards(proposal, worker)?;
        if needs_candidates {
            spend_budget_for_workers(proposal);
        }
        Ok(())
    }

    fn apply_owner_report(
        &self,
        proposal: &mut Proposal<'_, C>,
        candidates: &mut OwnerCandidates,
        id: PartitionId,
        phase: ShardPhase,
        owner: NodeId,
        report: &ShardReport,
    ) -> Result<(), EarlyReturn> {
        let is_deleted = proposal.image().is_being_deleted(id.topic);
        let is_opening = phase == ShardPhase::Opening { owner };

        let activity = &mut proposal.managers_mut().shards.worker_mut(owner).activity;
        activity.set_announced(id, report.kind == ShardReport::OPENING && is_opening);

        match report.kind {
            ShardReport::OPENED if is_opening => {
                record_open(proposal, id, owner)?;
                push_shard_event(proposal, id, phase, ShardEvent::Opened)
            }

            ShardReport::DELETED if is_deleted => {
                clear_failure(proposal, id)?;
                push_shard_event(proposal, id, phase, ShardEvent::Deleted)
            }

            ShardReport::FAILED if is_deleted || !is_moving(phase) => {
                count_failure(proposal, id, phase, owner, &report.reason);
                record_failure(proposal, id, owner, &report.reason)?;
                push_shard_event(proposal, id, phase, ShardEvent::GrantEnded { successor: None })?;

                // The periodic task deletes a topic, and a second deletion can give up on the shard
                // meanwhile.
                if !is_deleted {
                    candidates.remove_shard(owner);
                    self.assign_shard_now(proposal, candidates, id)?;
                }
                Ok(())
            }

            ShardReport::FAILED if matches!(phase, ShardPhase::Preparing { .. }) => {
                count_failure(proposal, id, phase, owner, &report.reason);
                self.pass_shard_on(proposal, candidates, id, phase)
            }

            // The owner leaves, and could not wait any longer.
            ShardReport::CLOSED if matches!(phase, ShardPhase::Preparing { .. }) => {
                self.pass_over_target(proposal, candidates, id, phase)
            }

            // A failed close does not delay the successor, which has to cope with a crash as well.
            ShardReport::CLOSED | ShardReport::DELETED | ShardReport::FAILED => {
                // A failed `close` never leads to an ejection. A trial does not exercise `close`,
                // so the ejection would end and begin again forever.
                if report.kind == ShardReport::FAILED {
                    let now = proposal.now();
                    proposal.managers_mut().shards.worker_mut(owner).health.on_failure(false, now);
                }

                let active = ActiveBrokers::from_proposal(proposal);
                match phase.target().filter(|target| active.get(*target).is_some()) {
                    None => self.pass_shard_on(proposal, candidates, id, phase),
                    successor => {
                        push_shard_event(proposal, id, phase, ShardEvent::GrantEnded { successor })
                    }
                }
            }
            _ => Ok(()),
        }
    }

    /// Gives a shard whose target has not prepared in time to another worker, unless all others
    /// rank lower. What delays the target's `prepare` is likely to delay its `open` too, and nobody
    /// serves the shard now.
    fn pass_over_target(
        &self,
        proposal: &mut Proposal<'_, C>,
        candidates: &mut OwnerCandidates,
        id: PartitionId,
        phase: ShardPhase,
    ) -> Result<(), EarlyReturn> {
        let other = self.ask_candidates(proposal, candidates, id, |candidates, rng, shard| {
            let other = candidates.choose_successor(rng, shard, phase.target()).ok()?;
            (other.tier <= candidates.tier(phase.target()?, shard)?).then_some(other.worker)
        });

        let is_suspect = current_failure(proposal, id).1.is_suspect();
        let Some(other) = other.filter(|_| !is_suspect) else {
            return self.pass_shard_on(proposal, candidates, id, phase);
        };

        candidates.add_shard(other);
        push_shard_event(proposal, id, phase, ShardEvent::GrantEnded { successor: Some(other) })
    }

    /// Assigns a shard whose grant has ended without a handover. The target of the shard's move has
    /// a warm cache, and is preferred unless other workers are in a better tier: a shard that
    /// nobody serves must not be used as a trial.
    pub(super) fn pass_shard_on(
        &self,
        proposal: &mut Proposal<'_, C>,
        candidates: &mut OwnerCandidates,
        id: PartitionId,
        phase: ShardPhase,
    ) -> Result<(), EarlyReturn> {
        if candidates.is_empty() {
            return push_shard_event(
                proposal,
                id,
                phase,
                ShardEvent::GrantEnded { successor: None },
            );
        }

        let is_suspect = current_failure(proposal, id).1.is_suspect();
        let mut successor = phase.target().filter(|target| {
            !is_suspect
                && self.ask_candidates(proposal, candidates, id, |candidates, rng, shard| {
                    let best = candidates.choose(rng, shard, |_| true).ok();
                    candidates
                        .tier(*target, shard)
                        .is_some_and(|tier| best.is_none_or(|best| tier <= best.tier))
                })
        });

        // If the shard has to wait or no worker may own it, the periodic task takes over.
        if successor.is_none() {
            let pass = &mut Assignments::new(candidates, Turn::Ordinary);
            successor = self.next_owner(proposal, pass, id).unwrap_or_default();
        }
        push_shard_event(proposal, id, phase, ShardEvent::GrantEnded { successor })
    }
}

fn apply_target_report<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    candidates: &OwnerCandidates,
    id: PartitionId,
    phase: ShardPhase,
    target: NodeId,
    report: &ShardReport,
) -> Result<(), EarlyReturn> {
    let Some(owner) = phase.owner() else {
        return Ok(());
    };

    let is_leaving =
        proposal.image().broker(owner).is_some_and(|broker| broker.in_controlled_shutdown);

    // The target may have been suspended or ejected since the moves to it began. Only the last move
    // then continues, as a trial.
    let counts = proposal.image().topics().broker_counts(target);
    let is_doomed = counts.replicas > counts.leaders + 1
        && candidates
            .standing(target)
            .is_some_and(|standing| standing.rank >= WorkerRank::Suspended)
        && (!is_leaving
            || candidates.standings().any(|(_, standing)| standing.rank == WorkerRank::Trusted));

    let event = match report.kind {
        ShardReport::PREPARED if is_doomed => ShardEvent::TargetDropped,
        ShardReport::PREPARED => ShardEvent::Prepared,
        ShardReport::PREPARE_FAILED => {
            count_failure(proposal, id, phase, target, &report.reason);
            confirm_failures(proposal, id, owner);

            // An owner that leaves would start the next move at once, and never leave if no worker
            // can prepare.
            if is_leaving { ShardEvent::CloseRequested } else { ShardEvent::TargetDropped }
        }
        _ => return Ok(()),
    };
    push_shard_event(proposal, id, phase, event)
}

fn is_moving(phase: ShardPhase) -> bool {
    matches!(phase, ShardPhase::Preparing { .. } | ShardPhase::Closing { .. })
}
