//! The periodic task for shards: everything that no report and no request starts.

use std::time::Duration;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::shards::{ShardPhase, recovery_lease_wait_record};
use quorate_metadata::{PartitionId, Selection, SelectionPosition};
use quorate_types::TopicId;

use super::failures::Assignment;
use super::placement::Candidates;
use super::{ShardEvent, is_single_owner, push_shard_event};
use crate::cluster::push_unregistration;
use crate::context::{ControllerContext, ManagerProposal};
use crate::records::{remove_topic_record, version_0_record};
use crate::replication::ReplicationControlManager;
use crate::replication::leader_and_isr::for_each_selected;

/// The intervals of the task while suspects wait for their turn, while there are workers, and otherwise.
const BUSY_INTERVAL: Duration = Duration::from_millis(10);
const INTERVAL: Duration = Duration::from_millis(100);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// How long a worker with a drawn id stays registered without a session. Operators see meanwhile that it is gone.
const ABSENT_WORKER_RETENTION: Duration = Duration::from_secs(60);

/// Looking at this many shards takes about as long as a record.
const SHARDS_PER_BUDGET_UNIT: i32 = 8;

/// Where the next step of the task continues.
#[derive(Debug, Clone, Copy)]
enum Stage {
    Deleting(Option<DeletionCursor>),
    Assigning { position: SelectionPosition, has_waiting_suspects: bool },
}

#[derive(Debug, Clone, Copy)]
struct DeletionCursor {
    next: PartitionId,
    /// Whether all earlier shards of the topic are deleted.
    is_done: bool,
}

impl<C: ControllerContext> ReplicationControlManager<'_, C> {
    /// The periodic task of a controller with single-owner topics, in steps. It gives unowned shards to workers,
    /// completes the deletion of topics, and removes workers with a drawn id that are gone. Returns the delay of the next
    /// run.
    pub fn run_shard_maintenance(
        &self,
        proposal: &mut Proposal<'_, C>,
    ) -> Result<Duration, EarlyReturn> {
        proposal.allow_split();

        let mut stage = match proposal.progress::<Stage>() {
            Some(stage) => *stage,
            None => {
                forget_outdated_state(proposal);
                end_recovery_lease_wait(proposal)?;
                remove_absent_workers(proposal)?;
                Stage::Deleting(None)
            }
        };

        let has_waiting_suspects = loop {
            match stage {
                Stage::Deleting(from) => {
                    if let Some(next) = continue_deletions(proposal, from)? {
                        return Err(proposal.pause(Stage::Deleting(Some(next))));
                    }
                    stage = Stage::Assigning {
                        position: SelectionPosition::default(),
                        has_waiting_suspects: false,
                    };
                }
                Stage::Assigning { position, mut has_waiting_suspects } => {
                    if let Some(position) =
                        self.assign_shards(proposal, position, &mut has_waiting_suspects)?
                    {
                        return Err(
                            proposal.pause(Stage::Assigning { position, has_waiting_suspects })
                        );
                    }
                    break has_waiting_suspects;
                }
            }
        };

        let has_workers = proposal.image().brokers().any(|broker| broker.worker.is_some());
        Ok(match (has_waiting_suspects, has_workers) {
            (true, _) => BUSY_INTERVAL,
            (false, true) => INTERVAL,
            (false, false) => IDLE_INTERVAL,
        })
    }

    /// Gives as many unowned shards to workers as this step allows. The periodic task assigns the others.
    pub(crate) fn assign_first_shards(
        &self,
        proposal: &mut Proposal<'_, C>,
    ) -> Result<(), EarlyReturn> {
        self.assign_shards(proposal, SelectionPosition::default(), &mut false).map(|_| ())
    }

    fn assign_shards(
        &self,
        proposal: &mut Proposal<'_, C>,
        from: SelectionPosition,
        has_waiting_suspects: &mut bool,
    ) -> Result<Option<SelectionPosition>, EarlyReturn> {
        let mut candidates = Candidates::new(proposal);
        if candidates.is_empty() {
            return Ok(None);
        }

        for_each_selected(proposal, Selection::Leaderless, from, |proposal, id, shard| {
            if ShardPhase::of(shard) == ShardPhase::Unowned
                && is_single_owner(proposal.image(), id.topic)
            {
                let assignment = self.assign_shard(proposal, &mut candidates, id)?;
                *has_waiting_suspects |= assignment == Assignment::WaitsForSuspects;
            }
            Ok(())
        })
    }
}

fn forget_outdated_state<C: ControllerContext>(proposal: &mut Proposal<'_, C>) {
    let (image, now) = (proposal.image().clone(), proposal.now());
    proposal.managers_mut().loads.retain_existing(&image);

    let state = &mut proposal.managers_mut().shards;
    state.backoffs.retain(|_, backoff| !backoff.is_outdated(now));
    state.suspects.retain(|worker, _| image.broker(*worker).is_some());
}

/// The lost records may have given a shard to a worker that this log does not know. That worker is not waited for by a
/// session, so all shards wait for the length of one.
fn end_recovery_lease_wait<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
) -> Result<(), EarlyReturn> {
    let Some(wait) = proposal.image().recovery_lease_wait() else {
        return Ok(());
    };

    let managers = proposal.managers();
    let wait = wait.max(managers.sessions.config().timeout);
    if proposal.now().since(managers.shards.active_since) <= wait {
        return Ok(());
    }
    proposal.push_metadata(version_0_record(recovery_lease_wait_record(None)))
}

fn remove_absent_workers<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
) -> Result<(), EarlyReturn> {
    let (image, managers, now) = (proposal.image(), proposal.managers(), proposal.now());

    // A fenced worker has no shards.
    let mut absent = Vec::new();
    for broker in image.brokers().filter(|broker| broker.fenced) {
        let is_ephemeral = broker.worker.as_ref().is_some_and(|worker| worker.is_ephemeral);
        if is_ephemeral && !managers.sessions.is_alive(broker.id, broker.epoch, now) {
            let since = managers.shards.absent_workers.get(&broker.id).copied().unwrap_or(now);
            absent.push((broker.id, broker.epoch, since));
        }
    }

    proposal.managers_mut().shards.absent_workers.clear();
    for (id, epoch, since) in absent {
        if now.since(since) >= ABSENT_WORKER_RETENTION {
            push_unregistration(proposal, id, epoch)?;
        } else {
            proposal.managers_mut().shards.absent_workers.insert(id, since);
        }
    }
    Ok(())
}

/// Lets the owners close the shards of deleted topics, and removes the topics that are done. Returns the cursor for the
/// next step, if there are more.
fn continue_deletions<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    from: Option<DeletionCursor>,
) -> Result<Option<DeletionCursor>, EarlyReturn> {
    let image = proposal.image().clone();

    // If the topic of the cursor is gone, the next run starts again.
    let is_earlier = |id: &TopicId| from.is_some_and(|from| from.next.topic != *id);
    let topics = image.topics_being_deleted().skip_while(is_earlier);
    for topic in topics.filter_map(|id| image.topics().by_id(id)) {
        let start = DeletionCursor { next: PartitionId::new(topic.id(), 0), is_done: true };
        let mut cursor = from.filter(|from| from.next.topic == topic.id()).unwrap_or(start);

        // An unowned shard is opened first, because only an owner can delete its data.
        for (index, shard) in topic.partitions_from(cursor.next.index) {
            cursor.next.index = index;
            if proposal.is_budget_spent() {
                return Ok(Some(cursor));
            }
            proposal.spend_budget(usize::from(index % SHARDS_PER_BUDGET_UNIT == 0));

            let phase = ShardPhase::of(&shard);
            cursor.is_done &= phase == ShardPhase::Deleted;
            push_shard_event(proposal, cursor.next, phase, ShardEvent::CloseRequested)?;
        }

        if cursor.is_done {
            proposal.push_metadata(remove_topic_record(topic.id()))?;
        }
    }
    Ok(None)
}
