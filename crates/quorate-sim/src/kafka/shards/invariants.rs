//! The invariants of the lease and of the handover.
//!
//! They see what the user's code sees: the calls of its owner, and its grants. They compare those
//! of all workers with each other, and with the committed log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_broker::__private::{ShardCall, ShardCallResult, ShardRunner};
use quorate_broker::shards::{CloseReason, Grant, NotOwner, ShardError, ShardInfo, ShardOwner};
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_types::{LeaderEpoch, NodeId, TopicId};

use crate::violation::{CheckResult, InvariantViolation};

tokio::task_local! {
    /// The shard of the running call, which `close` does not get as an argument.
    static SHARD: ShardInfo;
}

pub(super) type SharedInvariants = Arc<Mutex<ShardInvariants>>;

/// The grants of all workers.
#[derive(Debug, Default)]
pub(super) struct ShardInvariants {
    /// Without leases the controller takes shards from valid grants by design. Only an actual
    /// overlap is reported then.
    pub(super) has_leases: bool,
    holders: BTreeMap<PartitionId, Vec<Holder>>,
    granted_epochs: BTreeSet<(PartitionId, LeaderEpoch)>,
    /// The topics that the committed log has ever marked as deleted.
    deleted_topics: BTreeSet<TopicId>,
    violation: Option<InvariantViolation>,
    /// The lines for the trace, with their machines.
    pub(super) lines: Vec<(NodeId, String)>,
    pub(super) planned_closes: u64,
    pub(super) requests: u64,
}

/// A grant, until it has ended and its `close` has too.
#[derive(Debug)]
struct Holder {
    machine: NodeId,
    worker: NodeId,
    shard: String,
    grant: Grant,
    state: HolderState,
    /// Whether its worker's session may have ended, so that a successor need not wait for its
    /// `close`.
    may_be_lost: bool,
    /// Whether its grant was valid when its state last changed.
    was_valid: bool,
    /// Whether the log that has granted it was lost in a disaster.
    is_from_lost_log: bool,
    /// Whether it was compared with the committed log since that has changed.
    is_compared: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HolderState {
    Opening,
    Open,
    /// A `close` that the successor waits for is running.
    Flushing,
    Closed,
}

impl ShardInvariants {
    /// Records a violation inside a task. The next [`check`](Self::check) returns the first one.
    pub(super) fn fail(&mut self, invariant: &'static str, detail: String) {
        self.violation.get_or_insert(InvariantViolation::new(invariant, detail));
    }

    /// More metadata is committed.
    pub(super) fn on_commit(&mut self, image: &MetadataImage) {
        self.deleted_topics.extend(image.topics_being_deleted());
        for holder in self.holders.values_mut().flatten() {
            holder.is_compared = false;
            holder.may_be_lost |= image.broker(holder.worker).is_none_or(|broker| broker.fenced);
        }
    }

    /// The quorum is lost. The recovered log takes all shards at once, and then waits for their
    /// leases.
    pub(super) fn on_disaster(&mut self) {
        self.holders.values_mut().flatten().for_each(|holder| holder.is_from_lost_log = true);
    }

    /// The code of a machine does not run for a while, so its `close` may exceed its timeout
    /// without being dropped.
    pub(super) fn on_code_stopped(&mut self, machine: NodeId) {
        for holder in self.holders.values_mut().flatten() {
            holder.may_be_lost |= holder.machine == machine;
        }
    }

    /// A machine starts a new process. The last one will never close its shards.
    pub(super) fn on_start(&mut self, machine: NodeId) {
        for holders in self.holders.values_mut() {
            holders.retain(|holder| holder.machine != machine);
        }
    }

    /// Checks all grants. Their clocks must show the current time.
    pub(super) fn check(&mut self, committed: &MetadataImage) -> CheckResult {
        if let Some(violation) = self.violation.take() {
            return Err(violation);
        }

        for (id, holders) in &mut self.holders {
            // A grant that has ended too early must not hide the `close` that follows.
            holders.retain(|holder| {
                matches!(holder.state, HolderState::Open | HolderState::Flushing)
                    || holder.grant.check() != Err(NotOwner::NotOpen)
            });

            let mut first_valid: Option<&Holder> = None;
            for holder in holders {
                if let Err(error) = holder.grant.check() {
                    holder.may_be_lost |= error == NotOwner::LeaseExpired;
                    continue;
                }
                if let Some(other) = first_valid {
                    let detail = format!("{} and {}", other.describe(), holder.describe());
                    let invariant = "two grants for one shard are never valid at once";
                    return Err(InvariantViolation::new(invariant, detail));
                }
                if self.has_leases && !std::mem::replace(&mut holder.is_compared, true) {
                    holder.compare_with_log(*id, committed)?;
                }
                first_valid = Some(holder);
            }
        }
        self.holders.retain(|_, holders| !holders.is_empty());
        Ok(())
    }

    /// The machine on which `worker` has opened the shard with that epoch, if it may serve it now.
    pub(super) fn serving_machine(
        &self,
        id: PartitionId,
        worker: NodeId,
        epoch: LeaderEpoch,
    ) -> Option<NodeId> {
        let holder = self.holders.get(&id)?.iter().find(|holder| {
            (holder.worker, holder.grant.epoch(), holder.state)
                == (worker, epoch, HolderState::Open)
                && holder.grant.check().is_ok()
        });
        holder.map(|holder| holder.machine)
    }

    pub(super) fn open_count(&self) -> u64 {
        self.granted_epochs.len() as u64
    }

    fn on_open(&mut self, id: PartitionId, new: Holder) {
        if !self.granted_epochs.insert((id, new.grant.epoch())) {
            self.fail("no epoch of a shard is granted twice", new.describe());
        }

        let mut holders = self.holders.get(&id).into_iter().flatten();
        let is_awaited = |old: &&Holder| {
            // A timeout ends the grant during the `close`, whose future is dropped a moment later.
            let has_timed_out = old.was_valid && old.grant.check() == Err(NotOwner::NotOpen);
            old.state == HolderState::Flushing
                && !has_timed_out
                && !old.may_be_lost
                && old.grant.epoch() < new.grant.epoch()
        };
        if let Some(old) = holders.find(is_awaited) {
            let detail = format!("{} opens while {} closes", new.describe(), old.describe());
            self.fail("a planned move closes before it opens", detail);
        }
        self.holders.entry(id).or_default().push(new);
    }

    /// Changes the newest grant that a machine has for a shard.
    fn set_state(&mut self, id: PartitionId, machine: NodeId, state: HolderState) {
        let mut holders = self.holders.get_mut(&id).into_iter().flatten();
        if let Some(holder) = holders.rfind(|holder| holder.machine == machine) {
            holder.state = state;
            holder.was_valid = holder.grant.check().is_ok();
        }
    }
}

impl Holder {
    /// The controller must not take a shard while its grant is valid, even if the next owner
    /// happens to open it late.
    fn compare_with_log(&self, id: PartitionId, committed: &MetadataImage) -> CheckResult {
        let epoch = committed.topics().partition(id).map(|shard| shard.leader_epoch);
        if epoch == Some(self.grant.epoch()) || self.is_from_lost_log {
            return Ok(());
        }

        let found = epoch.map_or("no such shard".to_owned(), |epoch| format!("epoch {epoch}"));
        let detail = format!("{} is valid, but the committed log has {found}", self.describe());
        Err(InvariantViolation::new("a shard is not taken from a valid grant", detail))
    }

    fn describe(&self) -> String {
        format!("{} in epoch {} on {}", self.shard, self.grant.epoch(), self.machine)
    }
}

/// The user's owner, whose calls the invariants see.
pub(super) struct CheckedOwner<O> {
    pub(super) owner: O,
    pub(super) machine: NodeId,
    pub(super) worker: NodeId,
    pub(super) invariants: SharedInvariants,
}

impl<O> CheckedOwner<O> {
    fn note(&self, line: String) {
        self.invariants.lock().lines.push((self.machine, line));
    }

    fn set_state(&self, shard: &ShardInfo, state: HolderState) {
        self.invariants.lock().set_state(partition_id(shard), self.machine, state);
    }
}

/// Runs a call of the owner.
pub(super) async fn run_checked<O: ShardOwner>(
    runner: Arc<ShardRunner<CheckedOwner<O>>>,
    call: ShardCall,
) -> ShardCallResult {
    SHARD.scope(call.shard().clone(), runner.run(call)).await
}

impl<O: ShardOwner> ShardOwner for CheckedOwner<O> {
    type Shard = O::Shard;

    async fn prepare(&self, shard: &ShardInfo) -> Result<(), ShardError> {
        self.note(format!("prepares {shard}"));
        self.owner.prepare(shard).await
    }

    async fn discard(&self, shard: &ShardInfo) {
        self.note(format!("discards {shard}"));
        self.owner.discard(shard).await;
    }

    async fn open(&self, shard: &ShardInfo, grant: Grant) -> Result<O::Shard, ShardError> {
        self.note(format!("opens {shard} in epoch {}", grant.epoch()));
        let holder = Holder {
            machine: self.machine,
            worker: self.worker,
            shard: shard.to_string(),
            grant: grant.clone(),
            state: HolderState::Opening,
            may_be_lost: false,
            was_valid: false,
            is_from_lost_log: false,
            is_compared: false,
        };
        self.invariants.lock().on_open(partition_id(shard), holder);

        let value = self.owner.open(shard, grant).await?;
        self.note(format!("has opened {shard}"));
        self.set_state(shard, HolderState::Open);
        Ok(value)
    }

    async fn close(&self, value: O::Shard, reason: CloseReason) -> Result<(), ShardError> {
        let shard = SHARD.get();
        self.note(format!("closes {shard}: {reason:?}"));
        if reason != CloseReason::Lost {
            self.set_state(&shard, HolderState::Flushing);

            let mut invariants = self.invariants.lock();
            invariants.planned_closes += 1;
            if reason == CloseReason::Deleted
                && !invariants.deleted_topics.contains(&shard.topic_id())
            {
                let detail = format!("{shard} on {}", self.machine);
                invariants.fail("only a shard of a deleted topic is closed as deleted", detail);
            }
        }

        let _close = RunningClose { owner: self, shard };
        self.owner.close(value, reason).await
    }

    fn load(&self, value: &O::Shard) -> Option<u64> {
        self.owner.load(value)
    }
}

/// Records the end of a `close`, also if its future is dropped.
struct RunningClose<'a, O> {
    owner: &'a CheckedOwner<O>,
    shard: ShardInfo,
}

impl<O> Drop for RunningClose<'_, O> {
    fn drop(&mut self) {
        self.owner.note(format!("has closed {}", self.shard));
        self.owner.set_state(&self.shard, HolderState::Closed);
    }
}

fn partition_id(shard: &ShardInfo) -> PartitionId {
    PartitionId::new(shard.topic_id(), shard.index())
}
