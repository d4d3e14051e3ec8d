//! The periodic task for shards, which does the work that no report or request triggers.

use std::ops::Bound;
use std::time::Duration;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::__private::{SelectionPosition, recovery_lease_wait_record};
use quorate_metadata::shards::ShardPhase;
use quorate_metadata::{PartitionId, Selection};
use quorate_types::{NodeId, TopicId};

use super::assignment::{Assignments, Backlog, Turn};
use super::crashes::{allows_groups, revoke_crash};
use super::failures::{clear_failure, forget_common_failures};
use super::last_owners::push_last_owner;
use super::placement::{current_candidates, spend_budget_for_workers};
use super::workers::review_workers;
use super::{
    ShardControlManager, ShardEvent, count_active_workers, is_single_owner, push_shard_event,
};
use crate::context::{ControllerContext, ManagerProposal};
use crate::partitions::for_each_selected;
use crate::records::{remove_topic_record, version_0_record};

/// The intervals of the task while shards wait only for an `open`, while there are workers, and
/// otherwise.
const BUSY_INTERVAL: Duration = Duration::from_millis(10);
const INTERVAL: Duration = Duration::from_millis(100);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Looking at this many shards takes about as long as a record.
const SHARDS_PER_BUDGET_UNIT: i32 = 8;

/// One run checks this many of the revoked crashes.
const MAX_CHECKED_CRASHES: usize = 10_000;

/// Where the next step of the task continues.
#[derive(Debug, Clone, Copy)]
enum Stage {
    Deleting(Option<DeletionCursor>),
    Assigning(AssignmentCursor),
}

#[derive(Debug, Clone, Copy, Default)]
struct AssignmentCursor {
    /// An index into [`Turn::ALL`].
    turn: usize,
    position: SelectionPosition,
    backlog: Backlog,
}

#[derive(Debug, Clone, Copy)]
struct DeletionCursor {
    next: PartitionId,
    /// Whether all earlier shards of the topic are deleted.
    is_done: bool,
}

impl<C: ControllerContext> ShardControlManager<'_, C> {
    /// Reviews the ejections, assigns unowned shards, and completes the deletion of topics. Call
    /// this last in a periodic task, because it stores its position as the task's progress. Returns
    /// the delay until the next run.
    pub(crate) fn maintain_shards(
        &self,
        proposal: &mut Proposal<'_, C>,
    ) -> Result<Duration, EarlyReturn> {
        let stage = match proposal.progress::<Stage>() {
            Some(stage) => *stage,
            None => {
                forget_outdated_state(proposal);
                update_workers(proposal)?;
                Stage::Deleting(None)
            }
        };

        let cursor = match stage {
            Stage::Deleting(from) => {
                if let Some(next) = continue_deletions(proposal, from)? {
                    return Err(proposal.pause(Stage::Deleting(Some(next))));
                }
                AssignmentCursor::default()
            }
            Stage::Assigning(cursor) => cursor,
        };
        if let Some(next) = self.assign_shards(proposal, cursor)? {
            return Err(proposal.pause(Stage::Assigning(next)));
        }

        let has_workers = proposal.image().workers().next().is_some();
        Ok(match (proposal.managers().shards.backlog.is_urgent, has_workers) {
            (true, _) => BUSY_INTERVAL,
            (false, true) => INTERVAL,
            (false, false) => IDLE_INTERVAL,
        })
    }

    /// A worker was unfenced. Gives as many unowned shards to workers as this step allows. The
    /// periodic task assigns the others.
    pub(crate) fn start_worker_session(
        &self,
        proposal: &mut Proposal<'_, C>,
        worker: NodeId,
    ) -> Result<(), EarlyReturn> {
        let now = proposal.now();
        let image = proposal.image().clone();
        proposal.managers_mut().shards.on_session_started(&image, worker, now);
        drop(image);

        revoke_crash(proposal, worker);
        forget_common_failures(proposal);
        update_workers(proposal)?;

        self.assign_shards(proposal, AssignmentCursor::default())?;
        spend_budget_for_workers(proposal);
        Ok(())
    }

    /// Continues a pass over the unowned shards. Returns the cursor for the next step, if there are
    /// more.
    fn assign_shards(
        &self,
        proposal: &mut Proposal<'_, C>,
        mut cursor: AssignmentCursor,
    ) -> Result<Option<AssignmentCursor>, EarlyReturn> {
        for (index, turn) in Turn::ALL.into_iter().enumerate().skip(cursor.turn) {
            let from = std::mem::take(&mut cursor.position);
            if turn != Turn::Ordinary && !proposal.image().has_shard_failures() {
                continue;
            }

            // An idle cluster must not list its workers ten times a second.
            if proposal.image().topics().leaderless().next().is_none() {
                break;
            }
            let candidates = &mut current_candidates(proposal);
            if candidates.is_empty() || proposal.managers().shards.is_cold_start() {
                break;
            }

            let allows_groups = proposal.image().has_shard_failures() && allows_groups(proposal);
            let pass =
                &mut Assignments { candidates, turn, allows_groups, backlog: cursor.backlog };
            let next =
                for_each_selected(proposal, Selection::Leaderless, from, |proposal, id, shard| {
                    if ShardPhase::of(shard) == ShardPhase::Unowned
                        && is_single_owner(proposal.image(), id.topic)
                    {
                        self.assign_shard(proposal, pass, id)?;
                    }
                    Ok(())
                })?;
            cursor.backlog = pass.backlog;
            if let Some(position) = next {
                return Ok(Some(AssignmentCursor { turn: index, position, ..cursor }));
            }
        }

        proposal.managers_mut().shards.backlog = cursor.backlog;
        Ok(None)
    }
}

/// Notes which workers are late with their heartbeats, and so receive no shards.
pub(crate) fn find_overdue_workers<C: ControllerContext>(proposal: &mut Proposal<'_, C>) {
    let sessions = &proposal.managers().sessions;
    let now = proposal.now();
    let workers = proposal.image().workers();
    let overdue =
        workers.map(|worker| worker.id).filter(|id| sessions.is_overdue(*id, now)).collect();
    proposal.managers_mut().shards.overdue_workers = overdue;
}

/// Ends the wait after a disaster recovery. A lost record may have granted a shard to a worker that
/// the recovered log does not know. No session covers that worker's lease, so all shards wait for
/// one session timeout.
pub(crate) fn end_recovery_lease_wait<C: ControllerContext>(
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

fn forget_outdated_state<C: ControllerContext>(proposal: &mut Proposal<'_, C>) {
    let image = proposal.image().clone();
    let now = proposal.now();
    proposal.managers_mut().loads.retain_existing(&image);

    let state = &mut proposal.managers_mut().shards;
    state.shards.retain(|_, shard| !shard.is_outdated(now));
    state.session_losses.retain(|_, losses| !losses.is_outdated(now));
    state.workers.retain(|worker, _| image.is_worker(*worker));

    // Each of these entries costs a lookup, so a large set takes several runs.
    let from = state.next_revoked_crash.map_or(Bound::Unbounded, Bound::Included);
    let mut revoked = state.revoked_crashes.range((from, Bound::Unbounded)).copied();
    let checked = revoked.by_ref().take(MAX_CHECKED_CRASHES);
    let outdated: Vec<_> = checked.filter(|id| image.shard_failure(*id).is_none()).collect();
    state.next_revoked_crash = revoked.next();
    for id in outdated {
        state.revoked_crashes.remove(&id);
    }
}

fn update_workers<C: ControllerContext>(proposal: &mut Proposal<'_, C>) -> Result<(), EarlyReturn> {
    let active_count = count_active_workers(proposal.image());
    let now = proposal.now();
    proposal.managers_mut().shards.cold_start.update(active_count, now);
    review_workers(proposal)
}

/// Lets the owners close the shards of deleted topics, and removes the topics that are done.
/// Returns the cursor for the next step, if there are more.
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

            // The removal of the topic would drop these entries too, but for all its shards in one
            // round, and on every node.
            if phase == ShardPhase::Deleted {
                clear_failure(proposal, cursor.next)?;
                push_last_owner(proposal, cursor.next, None)?;
            }
        }

        if cursor.is_done {
            proposal.push_metadata(remove_topic_record(topic.id()))?;
        }
    }
    Ok(None)
}
