//! Shards that fail, and who is to blame.
//!
//! A failure can be the shard's, the worker's, or that of the whole storage. Only a comparison tells them apart:
//!
//! 1. The shard goes to another worker: at once after its first failure, and then with exponential backoff.
//! 2. If it stays open there, the failure counts against the first worker. So a corrupt shard ejects nobody.
//! 3. A worker whose own shards have failed at the same time is no witness. So an outage of the storage ejects nobody.
//!
//! For a failed `prepare` the witness is the owner, which still serves the shard.

use std::time::Duration;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::shards::{ShardFailure, ShardPhase, shard_failure_record};
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_protocol::extensions::ShardReport;
use quorate_types::{MonoTime, NodeId};

use super::candidates::{NoOwner, OwnerCandidates};
use super::ejection::{blame_worker, fail_trial};
use super::worker_history::FAILURES_MAX;
use super::{ShardControlManager, ShardEvent, push_shard_event};
use crate::context::{ControllerContext, ManagerProposal};
use crate::partitions::active_brokers::ActiveBrokers;
use crate::records::version_0_record;

/// The pause after the second failure. It doubles with each further one.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// The pause of a shard that no worker may own. It does not grow, because a new worker or label ends that at once.
const NO_OWNER_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A shard that has failed this often keeps failing.
const PERSISTENT_FAILURES: u32 = 5;

/// The last failures of a shard whose workers are remembered.
const REMEMBERED_FAILURES_MAX: usize = 16;

/// The recent attempts to serve a shard.
///
/// They are kept for a while after the shard has opened. A storage that can be read but not written lets every `open`
/// succeed, and the first write release the shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Attempts {
    /// When its trouble has begun.
    pub(super) since: MonoTime,
    pub(super) last_failure: Option<MonoTime>,
    pub(super) retry_time: MonoTime,
    failure_count: u32,
    /// The worker of each failure, the last one last.
    pub(super) failed_on: Vec<NodeId>,
    /// Whether a worker has died while it prepared the shard. A drain then moves it without a warm-up, or it could kill
    /// one worker after the other. Only deaths in `open` lead to a quarantine.
    pub(super) has_lost_target: bool,
    /// Whether an owner whose death was counted against it has returned since. That worker may be gone again by now.
    pub(super) is_excused: bool,
    /// Whether a worker has served it since its last failure.
    is_healthy: bool,
    /// The failures that wait for a witness.
    accusations: Vec<Accusation>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Accusation {
    worker: NodeId,
    weight: u32,
    reason: String,
}

impl Attempts {
    pub(super) fn new(now: MonoTime) -> Attempts {
        Attempts {
            since: now,
            last_failure: None,
            retry_time: now,
            failure_count: 0,
            failed_on: Vec::new(),
            has_lost_target: false,
            is_excused: false,
            is_healthy: true,
            accusations: Vec::new(),
        }
    }

    /// Whether a drain may move the shard again. A shard that moves before it has settled has no witness, so the worker on
    /// which it fails would never be ejected.
    pub(super) fn may_move(&self, now: MonoTime) -> bool {
        self.is_healthy && now >= self.retry_time
    }

    pub(super) fn is_outdated(&self, now: MonoTime) -> bool {
        now.since(self.retry_time) > 2 * RETRY_DELAY_MAX
    }
}

/// Whether an unowned shard has got a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Assignment {
    Done,
    /// It is a suspect without a probation, and every worker is opening other shards.
    WaitsForTurn,
    /// It is quarantined, or waits for its pause, for a worker or for the probation of others.
    Waits,
}

impl<C: ControllerContext> ShardControlManager<'_, C> {
    /// Gives an unowned shard to a worker, unless its failures forbid that now.
    pub(super) fn assign_shard(
        &self,
        proposal: &mut Proposal<'_, C>,
        candidates: &mut OwnerCandidates,
        id: PartitionId,
    ) -> Result<Assignment, EarlyReturn> {
        let attempts = proposal.managers().shards.attempts.get(&id);
        if candidates.is_empty() || attempts.is_some_and(|it| it.retry_time > proposal.now()) {
            return Ok(Assignment::Waits);
        }

        let mut failure = current_failure(proposal, id).unwrap_or_default();
        if failure.is_quarantined() && !self.end_quarantine_if_due(proposal, id, &mut failure)? {
            return Ok(Assignment::Waits);
        }

        let chosen = if failure.is_suspect {
            self.choose_worker_for_suspect(proposal, candidates, id, &failure)
        } else {
            self.choose_worker(proposal, candidates, id).map(|chosen| Some(chosen.worker))
        };
        match chosen {
            Ok(Some(worker)) => {
                candidates.add_shard(worker);
                let event = ShardEvent::WorkerChosen(worker);
                push_shard_event(proposal, id, ShardPhase::Unowned, event)?;
                Ok(Assignment::Done)
            }
            Ok(None) if failure.probation.is_zero() => Ok(Assignment::WaitsForTurn),
            Ok(None) => Ok(Assignment::Waits),
            Err(reason) => {
                record_no_owner(proposal, id, failure, &reason)?;
                Ok(Assignment::Waits)
            }
        }
    }
}

/// Notes that a call for a shard in `phase` has failed on a worker, and delays the shard's next attempt.
pub(super) fn accuse_worker<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
    phase: ShardPhase,
    worker: NodeId,
    reason: &str,
) {
    let image = proposal.image();
    let now = proposal.now();
    let is_only_shard = image.topics().broker_counts(worker).replicas <= 1;
    let logged_count = image.shard_failure(id).map_or(0, |failure| failure.failure_count);
    fail_trial(proposal, worker);

    let state = &mut proposal.managers_mut().shards;
    let has_settled_shard = state.worker_mut(worker).has_settled_shard;
    let attempts = state.attempts_mut(id, now);

    // A shard that no worker has served since its last failure says little about this worker. It prefers empty ones, so
    // corrupt shards would fail the trials of every new worker.
    let is_trial = attempts.is_healthy && is_only_shard && !has_settled_shard;
    let weight = if is_trial { FAILURES_MAX } else { 1 };

    // If a shard was served until it moved here, its failed `open` is news. It must not wait out the backoff of earlier moves.
    // A release is different: a shard can fail some time after each `open`, on every worker.
    let is_failed_move = attempts.is_healthy && matches!(phase, ShardPhase::Opening { .. });
    if is_failed_move {
        attempts.since = now;
        attempts.failure_count = 0;
    }
    let is_first_failure = is_failed_move || attempts.failed_on.is_empty();

    // Otherwise one shard accuses a worker once, however often it fails there.
    if is_trial || is_failed_move || !attempts.failed_on.contains(&worker) {
        let reason = ShardReport::shorten_reason(reason).to_owned();
        push_bounded(&mut attempts.accusations, Accusation { worker, weight, reason });
    }
    attempts.is_healthy = false;
    push_bounded(&mut attempts.failed_on, worker);

    attempts.failure_count = attempts.failure_count.max(logged_count).saturating_add(1);
    attempts.last_failure = Some(now);
    attempts.retry_time = now + retry_delay(attempts.failure_count);

    if is_first_failure || is_trial {
        state.worker_mut(worker).failures.add(weight, now);
    }
}

/// `witness` serves the shard without failing, so its earlier failures count against their workers.
pub(super) fn judge_failures<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
    witness: NodeId,
) -> Result<(), EarlyReturn> {
    let state = &mut proposal.managers_mut().shards;
    let Some(attempts) = state.attempts.get_mut(&id) else {
        return Ok(());
    };
    let accusations = std::mem::take(&mut attempts.accusations);
    attempts.is_healthy = true;

    // If the witness has failed too, the cause has simply ended.
    let has_failed = attempts.failed_on.contains(&witness)
        || state.workers.get(&witness).is_some_and(|it| it.has_failed_around(attempts.since));
    if has_failed {
        return Ok(());
    }

    for Accusation { worker, weight, reason } in accusations {
        blame_worker(proposal, worker, weight, &reason)?;
    }
    Ok(())
}

/// Records in the log that a worker could not open or serve a shard.
pub(super) fn record_failure<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
    worker: NodeId,
    reason: &str,
) -> Result<(), EarlyReturn> {
    let mut failure = next_failure(proposal, id, worker, reason);
    failure.is_reported = true;
    if let Some(attempts) = proposal.managers().shards.attempts.get(&id) {
        failure.failure_count = failure.failure_count.max(attempts.failure_count);
    }
    push_failure(proposal, id, &failure)
}

/// Records why no worker may own a shard, unless the log says so already.
fn record_no_owner<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
    mut failure: ShardFailure,
    reason: &NoOwner,
) -> Result<(), EarlyReturn> {
    if reason.is_temporary {
        return Ok(());
    }

    let now = proposal.now();
    proposal.managers_mut().shards.attempts_mut(id, now).retry_time = now + NO_OWNER_RETRY_DELAY;

    failure.worker = None;
    ShardReport::shorten_reason(&reason.to_string()).clone_into(&mut failure.reason);
    if proposal.image().shard_failure(id).as_ref() == Some(&failure) {
        return Ok(());
    }
    push_failure(proposal, id, &failure)
}

pub(super) fn push_failure<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
    failure: &ShardFailure,
) -> Result<(), EarlyReturn> {
    proposal.push_metadata(version_0_record(shard_failure_record(id, Some(failure))))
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
    image.shard_failure(id).is_some_and(|it| {
        it.is_quarantined() || it.worker.is_none() || it.failure_count >= PERSISTENT_FAILURES
    })
}

/// The failure of a shard, without the deaths if a worker that seemed to die was only cut off.
///
/// A worker that reports a failure does not clear the shard. On a broken storage the code that kills may never run.
pub(super) fn current_failure<C: ControllerContext>(
    proposal: &Proposal<'_, C>,
    id: PartitionId,
) -> Option<ShardFailure> {
    let mut failure = proposal.image().shard_failure(id)?;

    let active = ActiveBrokers::from_proposal(proposal);
    let is_alive = |(worker, epoch)| active.get(worker).is_some_and(|it| it.epoch == epoch);
    let is_excused = proposal.managers().shards.attempts.get(&id).is_some_and(|it| it.is_excused);
    if is_excused || (!failure.is_reported && failure.worker.is_some_and(is_alive)) {
        failure.death_count = 0;
        failure.is_suspect = false;
        failure.probation = Duration::ZERO;
        failure.quarantine_count = 0;
        failure.quarantine_end = None;
    }
    Some(failure)
}

/// The failure of a shard after one more attempt.
pub(super) fn next_failure<C: ControllerContext>(
    proposal: &Proposal<'_, C>,
    id: PartitionId,
    worker: NodeId,
    reason: &str,
) -> ShardFailure {
    let mut failure = current_failure(proposal, id).unwrap_or_default();
    failure.failure_count = failure.failure_count.saturating_add(1);
    failure.quarantine_end = None;
    failure.is_reported = false;
    failure.worker = proposal.image().broker(worker).map(|it| (worker, it.epoch));
    ShardReport::shorten_reason(reason).clone_into(&mut failure.reason);
    failure
}

fn retry_delay(failure_count: u32) -> Duration {
    let Some(doublings) = failure_count.checked_sub(2) else {
        return Duration::ZERO;
    };
    FIRST_RETRY_DELAY.saturating_mul(2u32.saturating_pow(doublings)).min(RETRY_DELAY_MAX)
}

pub(super) fn push_bounded<T>(list: &mut Vec<T>, item: T) {
    if list.len() >= REMEMBERED_FAILURES_MAX {
        list.remove(0);
    }
    list.push(item);
}
