//! Follows the reassignments in progress, and decides which of them the mover manages.
//!
//! A *managed* move does not wait for ever, whoever began it. A replica that it waits for is
//! replaced if that replica is leaving, or if its [copy](super::copy) has stalled. If it waits for
//! no replica, it is completed. An *observed* move is left alone, and only shown to the operator.
//!
//! | State | Event | Next state |
//! |---|---|---|
//! | none | A reassignment begins during the rebalancing. | `Observed` |
//! | none, `Observed` | It has a leaving replica, or moves to or from a full broker. | `Managed` |
//! | `Managed` | The mover gives up a running receiver. | `Managed`, with twice the timeout |
//! | any | The reassignment ends. | none |
//!
//! 1. **The timeout doubles,** or a copy that shows no progress and needs longer than the timeout
//!    would be restarted for ever.
//! 2. **A copy whose receiver reports its progress begins with a shorter timeout,** by default five
//!    minutes, and one minute if the partition is down to one of three or more replicas. A minute
//!    for all would abandon large copies that begin slowly, for a receiver in a worse rack.
//! 3. **A broker's stalls count against it until it finishes a copy.** Otherwise a partition would
//!    alternate between two receivers that never catch up. All stalls are forgotten after a timeout
//!    without any managed move, because they say little about the next repair.
//!
//! The status counts the moves of the rebalancing by their reasons. The reasons are kept only in
//! memory, so the counts omit the moves that an earlier active controller has begun. An own driver
//! finds the status in `BalancerStatus`.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_metadata::balancing::BalancerSettings;
use quorate_metadata::{PartitionId, Topics};
use quorate_placement::balancer::{Move, MoveReason};
use quorate_types::{MonoTime, NodeId};

use super::copy::{CopyProgress, CopyState};
use super::plan::MoverInput;
use crate::planner::PlanContext;
use crate::shards::is_single_owner;

/// The shortest timeout of rule 2.
const LAST_REPLICA_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum MoveState {
    #[default]
    Observed,
    /// With the number of times that the timeout has doubled.
    Managed(u32),
}

/// The reassignment of one partition.
#[derive(Debug, Clone, Default)]
struct ReplicaMove {
    state: MoveState,
    /// Why this controller has begun the move, unless it is a repair.
    reason: Option<MoveReason>,
    copies: BTreeMap<NodeId, CopyProgress>,
}

impl ReplicaMove {
    fn is_managed(&self) -> bool {
        self.state != MoveState::Observed
    }

    fn manage(&mut self) {
        if !self.is_managed() {
            // These copies had no timeout so far, so their time begins now.
            self.copies.clear();
            self.state = MoveState::Managed(0);
        }
    }

    /// Rules 1 and 2. An urgent move has one replica left.
    fn timeout(&self, settings: &BalancerSettings, is_measured: bool, is_urgent: bool) -> Duration {
        let MoveState::Managed(doublings) = self.state else {
            return settings.copy_timeout();
        };
        let first = match (is_measured, is_urgent) {
            (false, _) => settings.copy_timeout(),
            (true, false) => settings.measured_copy_timeout(),
            (true, true) => settings.measured_copy_timeout().min(LAST_REPLICA_TIMEOUT),
        };
        first.saturating_mul(2u32.saturating_pow(doublings))
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Moves {
    moves: BTreeMap<PartitionId, ReplicaMove>,
    /// The stalls of each broker since its last finished copy.
    stall_counts: BTreeMap<NodeId, u32>,
    last_managed_at: MonoTime,
}

/// A copy with its partition and its receiver.
pub(super) type LocatedCopy<'a> = (PartitionId, NodeId, &'a CopyProgress);

impl Moves {
    pub(super) fn is_empty(&self) -> bool {
        self.moves.is_empty()
    }

    pub(super) fn contains(&self, id: PartitionId) -> bool {
        self.moves.contains_key(&id)
    }

    pub(super) fn managed(&self) -> impl Iterator<Item = PartitionId> {
        self.moves.iter().filter(|(_, found)| found.is_managed()).map(|(id, _)| *id)
    }

    pub(super) fn managed_copy(&self, id: PartitionId, receiver: NodeId) -> Option<&CopyProgress> {
        self.moves.get(&id).filter(|found| found.is_managed())?.copies.get(&receiver)
    }

    pub(super) fn is_stalled(&self, id: PartitionId, receiver: NodeId) -> bool {
        self.managed_copy(id, receiver).is_some_and(|copy| copy.state() == CopyState::Stalled)
    }

    pub(super) fn managed_copies(&self) -> impl Iterator<Item = LocatedCopy<'_>> {
        self.copies(true)
    }

    pub(super) fn observed_copies(&self) -> impl Iterator<Item = LocatedCopy<'_>> {
        self.copies(false)
    }

    fn copies(&self, is_managed: bool) -> impl Iterator<Item = LocatedCopy<'_>> {
        let moves = self.moves.iter().filter(move |(_, found)| found.is_managed() == is_managed);
        moves.flat_map(|(id, found)| found.copies.iter().map(|(to, copy)| (*id, *to, copy)))
    }

    /// The managed copies that take a slot. A copy without a leader may never end either.
    pub(super) fn running_copies(&self, topics: &Topics) -> impl Iterator<Item = LocatedCopy<'_>> {
        let has_leader = |id| topics.partition(id).is_some_and(|state| state.leader.is_some());
        self.managed_copies()
            .filter(move |(id, _, copy)| copy.state() == CopyState::Running && has_leader(*id))
    }

    pub(super) fn reasons(&self) -> impl Iterator<Item = MoveReason> {
        self.moves.values().filter_map(|found| found.reason)
    }

    pub(super) fn stall_count(&self, broker: NodeId) -> u32 {
        self.stall_counts.get(&broker).copied().unwrap_or(0)
    }

    /// Follows a move at once, because its reason may be gone or its copy finished before the next
    /// plan.
    pub(super) fn on_started(&mut self, started: Move, doubles_timeout: bool, now: MonoTime) {
        let entry =
            self.moves.entry(PartitionId::new(started.topic, started.partition)).or_default();
        if matches!(started.reason, MoveReason::Repair | MoveReason::FullDisk) {
            entry.manage();
            if doubles_timeout && let MoveState::Managed(doublings) = &mut entry.state {
                *doublings += 1;
            }
            entry.copies.insert(started.to, CopyProgress::new(now));
        }
        if started.reason != MoveReason::Repair {
            entry.reason = Some(started.reason);
        }
    }

    /// The moves in the input's image, and the managed copies that have now stalled for the first
    /// time.
    pub(super) fn update(
        &self,
        context: &PlanContext,
        input: &MoverInput,
    ) -> (Moves, Vec<(PartitionId, NodeId)>) {
        let MoverInput { image, settings, now, .. } = input;
        let mut next = self.keep_stall_counts(input);
        let mut new_stalls = Vec::new();

        for (id, partition) in image.topics().reassigning() {
            let earlier = self.moves.get(&id).filter(|_| !input.ended.contains(&id));
            let mut current = earlier.cloned().unwrap_or_default();
            let mut moving = partition.adding.iter().chain(&partition.removing);
            if partition.replicas.iter().any(|node| input.is_leaving(&partition, *node))
                || moving.any(|node| input.must_free_space(*node))
            {
                current.manage();
            }

            let awaited = input.awaited_replicas(context, id, &partition);
            let is_observed =
                current.reason.is_some() || (settings.is_rebalancing() && !awaited.is_empty());
            if !(current.is_managed() || is_observed) || is_single_owner(image, id.topic) {
                continue;
            }

            let is_urgent = partition.isr.len() == 1 && partition.target_replicas().len() >= 3;
            let mut known = std::mem::take(&mut current.copies);
            for receiver in awaited {
                let mut copy = known.remove(&receiver).unwrap_or(CopyProgress::new(*now));
                let bytes = input.disks.copied_bytes(id, receiver);
                let timeout = |is_measured| current.timeout(settings, is_measured, is_urgent);
                if copy.update(*now, bytes, partition.leader.is_some(), timeout)
                    && current.is_managed()
                {
                    new_stalls.push((id, receiver));
                    *next.stall_counts.entry(receiver).or_default() += 1;
                }
                current.copies.insert(receiver, copy);
            }
            next.moves.insert(id, current);
        }
        (next, new_stalls)
    }

    /// Rule 3. The result has no moves.
    fn keep_stall_counts(&self, input: &MoverInput) -> Moves {
        let last_managed_at = self.managed().next().map_or(self.last_managed_at, |_| input.now);
        let is_recent = input.now.since(last_managed_at) < input.settings.copy_timeout();
        let mut stall_counts = self.stall_counts.clone();
        stall_counts.retain(|broker, _| is_recent && input.image.broker(*broker).is_some());

        for (id, receiver, _) in self.managed_copies() {
            if input.image.topics().partition(id).is_some_and(|state| state.is_in_isr(receiver)) {
                stall_counts.remove(&receiver);
            }
        }
        Moves { moves: BTreeMap::new(), stall_counts, last_managed_at }
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::{TopicId, Uuid};

    use super::MoveReason::*;
    use super::MoveState::*;
    use super::*;

    #[test]
    fn a_move_follows_its_table() {
        // Each start has its reason, and whether it gives up a running receiver.
        let table: [(&[(MoveReason, bool)], _, _); 6] = [
            (&[(Load, false)], Observed, Some(Load)),
            (&[(Repair, false)], Managed(0), None),
            (&[(FullDisk, false)], Managed(0), Some(FullDisk)),
            (&[(Rule, false), (Repair, false)], Managed(0), Some(Rule)),
            (&[(Repair, false), (Repair, true), (Repair, false)], Managed(1), None),
            (&[(Repair, false), (Repair, true), (Repair, true)], Managed(2), None),
        ];
        for (starts, state, reason) in table {
            let mut moves = Moves::default();
            for &(reason, doubles_timeout) in starts {
                let started = Move {
                    topic: TopicId(Uuid::ZERO),
                    partition: 0,
                    from: NodeId(1),
                    to: NodeId(2),
                    reason,
                };
                moves.on_started(started, doubles_timeout, MonoTime::ZERO);
            }
            let found = moves.moves.values().next().unwrap();
            assert_eq!((found.state, found.reason), (state, reason), "{starts:?}");
        }
    }

    #[test]
    fn only_a_managed_move_has_the_shorter_and_the_doubled_timeouts() {
        let settings = BalancerSettings::default();
        let [usual, measured] = [settings.copy_timeout(), settings.measured_copy_timeout()];

        // The flags say whether the copy is measured, and whether one replica is left.
        for (state, flags, expected) in [
            (Observed, (true, true), usual),
            (Managed(0), (false, true), usual),
            (Managed(0), (true, false), measured),
            (Managed(0), (true, true), LAST_REPLICA_TIMEOUT),
            (Managed(2), (true, false), measured * 4),
            (Managed(99), (false, false), usual * u32::MAX),
        ] {
            let found = ReplicaMove { state, ..ReplicaMove::default() };
            assert_eq!(found.timeout(&settings, flags.0, flags.1), expected, "{state:?} {flags:?}");
        }
    }
}
