//! Shards that do not open.
//!
//! A shard whose `open` fails gets another worker, after a pause that grows. A shard can also kill its worker, for
//! example by its size. The controller sees only that a session ends while shards are opening, and not which of them is
//! the cause. So it narrows them down:
//!
//! 1. A shard becomes a *suspect* when a second owner dies while it is opening. If few workers are left, one is enough.
//! 2. A worker opens one suspect at a time, so the others open and are cleared.
//! 3. A suspect whose owner dies is *set aside*: it gets no further worker until an operator asks for that.
//!
//! A worker that returns with the same registration was only cut off, so its death does not count.

use std::time::Duration;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::shards::{ShardFailure, ShardPhase, shard_failure_record};
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_protocol::extensions::ShardReport;
use quorate_types::{MonoTime, NodeId};

use super::placement::Candidates;
use super::{ShardEvent, push_shard_event};
use crate::context::{ControllerContext, ManagerProposal};
use crate::records::version_0_record;
use crate::replication::ReplicationControlManager;
use crate::replication::active_brokers::ActiveBrokers;

/// The pause after the first failure. It doubles with each further one.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(50);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// A shard that has failed this often keeps failing.
const PERSISTENT_FAILURES: u32 = 5;

/// With this many workers left, a third death would leave none.
const FEW_WORKERS: usize = 2;

/// The pause of a shard after its last failure.
///
/// It is kept for a while after the shard has opened. A storage that can be read but not written lets every `open` succeed,
/// and the first write release the shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Backoff {
    retry_time: MonoTime,
    failure_count: u32,
}

impl Backoff {
    pub(super) fn is_outdated(self, now: MonoTime) -> bool {
        now.since(self.retry_time) > 2 * RETRY_DELAY_MAX
    }
}

/// Whether an unowned shard has got a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Assignment {
    Done,
    /// Every worker is opening another suspect.
    WaitsForSuspects,
    /// It is set aside, or waits for its pause or for a worker.
    Waits,
}

impl<C: ControllerContext> ReplicationControlManager<'_, C> {
    /// Gives an unowned shard to a worker, unless its failures forbid that now.
    pub(super) fn assign_shard(
        &self,
        proposal: &mut Proposal<'_, C>,
        candidates: &mut Candidates,
        id: PartitionId,
    ) -> Result<Assignment, EarlyReturn> {
        let backoff = proposal.managers().shards.backoffs.get(&id);
        if candidates.is_empty() || backoff.is_some_and(|it| it.retry_time > proposal.now()) {
            return Ok(Assignment::Waits);
        }

        let failure = current_failure(proposal, id);
        let chosen = match &failure {
            None => self.choose_worker(proposal, candidates, id),
            Some(failure) if failure.is_set_aside => return Ok(Assignment::Waits),
            Some(failure) if failure.is_suspect => {
                let idle = candidates.filter(|worker| !is_opening_suspect(proposal, worker));
                if idle.is_empty() {
                    return Ok(Assignment::WaitsForSuspects);
                }
                match self.choose_worker(proposal, &idle, id) {
                    // The placer may insist on one of the others.
                    Err(_) if idle.len() < candidates.len() => {
                        return Ok(Assignment::WaitsForSuspects);
                    }
                    chosen => chosen,
                }
            }
            // The cause may be that worker's, but it is better than none.
            Some(failure) => {
                let last = failure.worker.map(|(worker, _)| worker);
                let others = candidates.filter(|worker| Some(worker) != last);
                self.choose_worker(proposal, &others, id)
                    .or_else(|_| self.choose_worker(proposal, candidates, id))
            }
        };

        match chosen {
            Ok(worker) => {
                if failure.is_some_and(|failure| failure.is_suspect) {
                    proposal.managers_mut().shards.suspects.insert(worker, id);
                }
                candidates.add_shard(worker);
                push_shard_event(
                    proposal,
                    id,
                    ShardPhase::Unowned,
                    ShardEvent::WorkerChosen(worker),
                )?;
                Ok(Assignment::Done)
            }
            Err(reason) => {
                record_failure(proposal, id, None, &reason)?;
                Ok(Assignment::Waits)
            }
        }
    }
}

/// Records that a worker or the placer has failed, and delays the shard's next attempt.
pub(super) fn record_failure<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
    worker: Option<NodeId>,
    reason: &str,
) -> Result<(), EarlyReturn> {
    let mut failure = next_failure(proposal, id, worker, reason);
    if let Some(backoff) = proposal.managers().shards.backoffs.get(&id) {
        failure.failure_count = failure.failure_count.max(backoff.failure_count.saturating_add(1));
    }

    let doublings = failure.failure_count.saturating_sub(1);
    let delay = FIRST_RETRY_DELAY.saturating_mul(2u32.saturating_pow(doublings));
    let retry_time = proposal.now() + delay.min(RETRY_DELAY_MAX);
    let backoff = Backoff { retry_time, failure_count: failure.failure_count };
    proposal.managers_mut().shards.backoffs.insert(id, backoff);

    proposal.push_metadata(version_0_record(shard_failure_record(id, Some(&failure))))
}

/// Records that the session of a worker has ended while it opened the shard.
pub(super) fn record_death<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    candidates: &Candidates,
    id: PartitionId,
    worker: NodeId,
) -> Result<(), EarlyReturn> {
    let reason = "the worker's session has ended while it opened the shard";
    let mut failure = next_failure(proposal, id, Some(worker), reason);

    failure.death_count = failure.death_count.saturating_add(1);
    failure.is_set_aside = failure.is_suspect;
    failure.is_suspect |= failure.death_count >= 2 || candidates.len() <= FEW_WORKERS;

    proposal.push_metadata(version_0_record(shard_failure_record(id, Some(&failure))))
}

/// Removes the failure of a shard from the metadata.
pub(super) fn clear_failure<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
) -> Result<(), EarlyReturn> {
    if proposal.image().shard_failure(id).is_none() {
        return Ok(());
    }
    proposal.push_metadata(version_0_record(shard_failure_record(id, None)))
}

/// Whether the shard is unlikely to open without help.
pub(super) fn keeps_failing(image: &MetadataImage, id: PartitionId) -> bool {
    image
        .shard_failure(id)
        .is_some_and(|it| it.is_set_aside || it.failure_count >= PERSISTENT_FAILURES)
}

/// The failure of a shard, without the deaths if the last worker is alive.
fn current_failure<C: ControllerContext>(
    proposal: &Proposal<'_, C>,
    id: PartitionId,
) -> Option<ShardFailure> {
    let mut failure = proposal.image().shard_failure(id)?;

    let active = ActiveBrokers::from_proposal(proposal);
    let is_alive = |(worker, epoch)| active.get(worker).is_some_and(|it| it.epoch == epoch);
    if failure.worker.is_some_and(is_alive) {
        (failure.death_count, failure.is_suspect, failure.is_set_aside) = (0, false, false);
    }
    Some(failure)
}

fn next_failure<C: ControllerContext>(
    proposal: &Proposal<'_, C>,
    id: PartitionId,
    worker: Option<NodeId>,
    reason: &str,
) -> ShardFailure {
    let mut failure = current_failure(proposal, id).unwrap_or_default();
    failure.failure_count = failure.failure_count.saturating_add(1);
    failure.worker = worker.and_then(|id| Some((id, proposal.image().broker(id)?.epoch)));
    ShardReport::shorten_reason(reason).clone_into(&mut failure.reason);
    failure
}

fn is_opening_suspect<C: ControllerContext>(proposal: &Proposal<'_, C>, worker: NodeId) -> bool {
    let suspect = proposal.managers().shards.suspects.get(&worker);
    let partition = suspect.and_then(|id| proposal.image().topics().partition(*id));
    partition.is_some_and(|it| ShardPhase::of(&it) == ShardPhase::Opening { owner: worker })
}
