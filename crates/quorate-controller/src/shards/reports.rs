//! The reports of workers, which take each shard to its next phase.

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::PartitionId;
use quorate_metadata::shards::ShardPhase;
use quorate_protocol::extensions::ShardReport;
use quorate_types::{NodeId, TopicId};

use super::candidates::{OwnerCandidates, WorkerRank};
use super::failures::{
    accuse_worker, clear_failure, current_failure, judge_failures, record_failure,
};
use super::placement::current_candidates;
use super::worker_history::{SETTLE_TIME, STALL_TIME};
use super::{ShardControlManager, ShardEvent, is_single_owner, push_shard_event};
use crate::context::{ControllerContext, ManagerProposal};
use crate::partitions::active_brokers::ActiveBrokers;

impl<C: ControllerContext> ShardControlManager<'_, C> {
    /// Applies the reports of a worker. One that is outdated, or about a shard of another worker, changes nothing.
    pub(crate) fn apply_shard_reports(
        &self,
        proposal: &mut Proposal<'_, C>,
        worker: NodeId,
        reports: &[ShardReport],
    ) -> Result<(), EarlyReturn> {
        if reports.is_empty() {
            return settle_shards(proposal, worker);
        }

        let mut candidates = current_candidates(proposal);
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
                self.apply_owner_report(proposal, &mut candidates, id, phase, worker, report)?;
            } else if phase.target() == Some(worker) && report.epoch == shard.partition_epoch.0 {
                apply_target_report(proposal, &candidates, id, phase, worker, report)?;
            }
        }
        settle_shards(proposal, worker)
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

        let announced = &mut proposal.managers_mut().shards.worker_mut(owner).announced;
        if report.kind == ShardReport::OPENING && is_opening {
            announced.insert(id);
        } else {
            announced.remove(&id);
        }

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
                accuse_worker(proposal, id, phase, owner, &report.reason);
                record_failure(proposal, id, owner, &report.reason)?;
                push_shard_event(proposal, id, phase, ShardEvent::GrantEnded { successor: None })?;

                // The periodic task deletes a topic, and a second deletion can give up on the shard meanwhile.
                if !is_deleted {
                    self.assign_shard(proposal, candidates, id)?;
                }
                Ok(())
            }

            // The failure of a close does not delay the successor, which has to cope with a crash as well.
            ShardReport::FAILED => {
                accuse_worker(proposal, id, phase, owner, &report.reason);
                self.pass_shard_on(proposal, candidates, id, phase)
            }

            // The owner leaves, and could not wait any longer.
            ShardReport::CLOSED if matches!(phase, ShardPhase::Preparing { .. }) => {
                self.pass_over_target(proposal, candidates, id, phase)
            }

            ShardReport::CLOSED | ShardReport::DELETED => {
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

    /// Gives a shard whose target has not prepared in time to another worker, unless all others rank lower. What delays the
    /// target's `prepare` is likely to delay its `open` too, and nobody serves the shard now.
    fn pass_over_target(
        &self,
        proposal: &mut Proposal<'_, C>,
        candidates: &mut OwnerCandidates,
        id: PartitionId,
        phase: ShardPhase,
    ) -> Result<(), EarlyReturn> {
        let other = self.ask_candidates(proposal, candidates, id, |it, rng, shard| {
            it.choose_successor(rng, shard, phase.target())
        });

        let order = |id: NodeId| candidates.standing(id).map(|it| (it.is_demoted, it.rank));
        let target_order = phase.target().and_then(order);
        let other = other.ok().map(|it| it.worker).filter(|it| order(*it) <= target_order);
        let is_suspect = current_failure(proposal, id).is_some_and(|failure| failure.is_suspect);
        let Some(other) = other.filter(|_| !is_suspect) else {
            return self.pass_shard_on(proposal, candidates, id, phase);
        };

        candidates.add_shard(other);
        push_shard_event(proposal, id, phase, ShardEvent::GrantEnded { successor: Some(other) })
    }

    /// Gives a shard whose grant has ended without a handover to one of the best workers. The target of its move has a warm
    /// cache, so it is preferred unless it ranks lower: nobody serves the shard now, so it must not be a trial.
    pub(super) fn pass_shard_on(
        &self,
        proposal: &mut Proposal<'_, C>,
        candidates: &mut OwnerCandidates,
        id: PartitionId,
        phase: ShardPhase,
    ) -> Result<(), EarlyReturn> {
        // A suspect waits for its turn. If no worker may own the shard, the periodic task records why.
        let is_suspect = current_failure(proposal, id).is_some_and(|failure| failure.is_suspect);
        let best =
            if is_suspect { None } else { self.choose_worker(proposal, candidates, id).ok() };

        let successor = best.map(|best| {
            let is_as_good =
                |id: &NodeId| candidates.standing(*id).is_some_and(|it| it.rank <= best.rank);
            phase.target().filter(is_as_good).unwrap_or(best.worker)
        });
        if let Some(successor) = successor.filter(|it| Some(*it) != phase.target()) {
            candidates.add_shard(successor);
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

    let is_leaving = proposal.image().broker(owner).is_some_and(|it| it.in_controlled_shutdown);

    // The target may have turned out bad since these moves began. Only the last one goes on, as a trial.
    let counts = proposal.image().topics().broker_counts(target);
    let is_doomed = counts.replicas > counts.leaders + 1
        && candidates.standing(target).is_some_and(|it| it.rank >= WorkerRank::Failing)
        && (!is_leaving || candidates.standings().any(|(_, it)| it.rank == WorkerRank::Proven));

    let event = match report.kind {
        ShardReport::PREPARED if is_doomed => ShardEvent::TargetDropped,
        ShardReport::PREPARED => ShardEvent::Prepared,
        ShardReport::PREPARE_FAILED => {
            accuse_worker(proposal, id, phase, target, &report.reason);
            judge_failures(proposal, id, owner)?;

            // An owner that leaves would start the next move at once, and never leave if no worker can prepare.
            if is_leaving { ShardEvent::CloseRequested } else { ShardEvent::TargetDropped }
        }
        _ => return Ok(()),
    };
    push_shard_event(proposal, id, phase, event)
}

/// Notes that a worker has opened a shard.
fn record_open<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
    owner: NodeId,
) -> Result<(), EarlyReturn> {
    let failure = proposal.image().shard_failure(id).unwrap_or_default();
    let now = proposal.now();

    let history = proposal.managers_mut().shards.worker_mut(owner);
    if !std::mem::replace(&mut history.has_opened_shard, true) {
        history.first_open = Some(now);
    }
    history.is_stalled = false;
    history.stall_check = Some(now + STALL_TIME);
    history.recent_opens.push_back((now, id));
    if history.next_trial.is_some() {
        history.open_trial = Some((now, id));
    }
    if history.suspect == Some(id) {
        history.probation_end = now + failure.probation;
    }

    // The shard may still kill this worker, so its deaths stay until it has settled.
    if failure.death_count > 0 {
        return Ok(());
    }
    clear_failure(proposal, id)
}

/// Draws the conclusions from the shards that a worker has served for [`SETTLE_TIME`].
fn settle_shards<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    worker: NodeId,
) -> Result<(), EarlyReturn> {
    while !proposal.is_budget_spent() {
        let history = proposal.managers_mut().shards.worker_mut(worker);
        let Some(&(opened_at, id)) = history.recent_opens.front() else {
            break;
        };
        if history.last_heartbeat.since(opened_at) < SETTLE_TIME {
            break;
        }
        history.recent_opens.pop_front();
        proposal.spend_budget(1);

        // The shard may have left and returned since, under another leader epoch.
        let shard = proposal.image().topics().partition(id);
        let is_served = shard.is_some_and(|it| ShardPhase::of(&it).serving_owner() == Some(worker));
        let attempts = proposal.managers().shards.attempts.get(&id);
        let has_failed_since = attempts.is_some_and(|it| it.last_failure > Some(opened_at));
        if is_served && !has_failed_since {
            proposal.managers_mut().shards.worker_mut(worker).has_settled_shard = true;
            clear_failure(proposal, id)?;
            judge_failures(proposal, id, worker)?;
        }
    }
    Ok(())
}

fn is_moving(phase: ShardPhase) -> bool {
    matches!(phase, ShardPhase::Preparing { .. } | ShardPhase::Closing { .. })
}
