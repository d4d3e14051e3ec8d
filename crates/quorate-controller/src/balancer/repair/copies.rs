//! Follows the copies of the covered reassignments. A *copy* is the transfer of a replica that a
//! reassignment waits for.
//!
//! 1. **A copy stalls after a timeout without progress.** It makes progress whenever its largest
//!    size so far has grown by 16 MiB. If any change counted, a copy that crawls, or that keeps
//!    beginning again, would hold up other partitions for ever. The timeout also restarts after a
//!    time without a leader, in which there was nothing to copy from.
//! 2. **The timeout is at least as long as the copy has been growing.** Otherwise a pause near the
//!    end would throw hours of work away.
//! 3. **The timeout doubles whenever the partition gives up a running receiver.** Otherwise a copy
//!    that shows no progress and needs longer than the timeout would be restarted for ever.
//! 4. **A copy whose receiver reports its progress begins with a shorter timeout,** by default five
//!    minutes, and one minute if the partition is down to one of three or more replicas. A minute
//!    for all would abandon large copies that begin slowly, for a receiver in a worse rack.
//! 5. **A broker's stalls count against it until it finishes a copy.** Otherwise a partition would
//!    alternate between two receivers that never catch up. All stalls are forgotten after a timeout
//!    without any copy, because they say little about the next repair.
//! 6. **A copy takes one of its receiver's slots, and a small copy only a fraction.** A copy that
//!    has no leader or has ever stalled takes nothing. It may never end, and must not hold up other
//!    partitions.
//!
//! While the controller [rebalances](super::rebalance), the copies of all other reassignments are
//! watched too. They have no timeout, but one that would have stalled is shown to the operator.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_metadata::{Partition, PartitionId};
use quorate_placement::balancer::MoveReason;
use quorate_types::{MonoTime, NodeId};

use super::plan::RepairInput;
use crate::replication::awaited_replicas;
use crate::shards::is_single_owner;

/// The growth that counts as progress, and the size from which a copy takes a whole slot.
const STEP_BYTES: u64 = 16 << 20;

/// The smallest fraction of a slot is one part.
pub(super) const PARTS_PER_SLOT: usize = 128;

/// The shortest timeout of rule 4.
const LAST_REPLICA_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Default)]
pub(super) struct Copies {
    pub reassignments: BTreeMap<PartitionId, CoveredReassignment>,
    /// The copies of the reassignments that are not covered.
    pub watched: BTreeMap<(PartitionId, NodeId), CopyProgress>,
    /// Why this controller has begun each reassignment that is not a repair.
    pub reasons: BTreeMap<PartitionId, MoveReason>,
    /// The stalls of each broker since its last finished copy.
    pub stall_counts: BTreeMap<NodeId, u32>,
    /// The parts of slots that each broker's copies take.
    pub used_parts: BTreeMap<NodeId, usize>,
    /// The copies that have stalled for the first time in the last update.
    pub new_stalls: Vec<(PartitionId, NodeId)>,
    /// When an update has last seen a copy.
    last_copy_at: MonoTime,
}

#[derive(Debug, Clone, Default)]
pub(super) struct CoveredReassignment {
    /// How often the timeout has doubled.
    doublings: u32,
    copies: BTreeMap<NodeId, CopyProgress>,
}

/// Rules 1 and 2, for one copy.
#[derive(Debug, Clone, Copy)]
pub(super) struct CopyProgress {
    started_at: MonoTime,
    timeout_start: MonoTime,
    /// The time of the last progress, and the size at that time.
    grown_at: MonoTime,
    grown_bytes: u64,
    largest_bytes: u64,
    /// Whether its receiver has reported sizes. A receiver whose measurements fail pauses the copy.
    is_measured: bool,
    is_stalled: bool,
    /// Whether it has ever stalled.
    has_stalled: bool,
}

impl CopyProgress {
    fn new(now: MonoTime) -> CopyProgress {
        CopyProgress {
            started_at: now,
            timeout_start: now,
            grown_at: now,
            grown_bytes: 0,
            largest_bytes: 0,
            is_measured: false,
            is_stalled: false,
            has_stalled: false,
        }
    }

    /// Returns whether the copy has now stalled for the first time.
    fn update(&mut self, now: MonoTime, bytes: u64, has_leader: bool, timeout: Duration) -> bool {
        self.largest_bytes = self.largest_bytes.max(bytes);
        if self.largest_bytes - self.grown_bytes >= STEP_BYTES {
            self.grown_bytes = self.largest_bytes;
            self.grown_at = now;
            self.timeout_start = now;
        }
        if !has_leader {
            self.timeout_start = now;
        }

        let timeout = timeout.max(self.grown_at.since(self.started_at));
        self.is_stalled = now.since(self.timeout_start) >= timeout;
        self.is_stalled && !std::mem::replace(&mut self.has_stalled, true)
    }

    pub(super) fn started_at(&self) -> MonoTime {
        self.started_at
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    pub(super) fn largest_bytes(&self) -> u64 {
        self.largest_bytes
    }
}

/// The parts of a slot that the copy of a replica with this size takes. An unknown size may be
/// large.
pub(super) fn slot_parts(bytes: Option<u64>) -> usize {
    let parts = bytes.unwrap_or(STEP_BYTES).div_ceil(STEP_BYTES / PARTS_PER_SLOT as u64);
    parts.clamp(1, PARTS_PER_SLOT as u64) as usize
}

impl Copies {
    pub(super) fn is_empty(&self) -> bool {
        self.reassignments.is_empty() && self.watched.is_empty() && self.reasons.is_empty()
    }

    pub(super) fn get(&self, id: PartitionId, broker: NodeId) -> Option<&CopyProgress> {
        self.reassignments.get(&id)?.copies.get(&broker)
    }

    pub(super) fn is_stalled(&self, id: PartitionId, broker: NodeId) -> bool {
        self.get(id, broker).is_some_and(|copy| copy.is_stalled)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &CopyProgress> {
        self.reassignments.values().flat_map(|covered| covered.copies.values())
    }

    /// Covers a replacement at once, because its reason may be gone or its copy finished before the
    /// next plan.
    pub(super) fn on_started(
        &mut self,
        id: PartitionId,
        to: NodeId,
        now: MonoTime,
        gives_up_running: bool,
    ) {
        let covered = self.reassignments.entry(id).or_default();
        covered.doublings += u32::from(gives_up_running);
        covered.copies.insert(to, CopyProgress::new(now));
    }

    /// The copies in the input's image.
    pub(super) fn update(&self, input: &RepairInput) -> Copies {
        let RepairInput { image, now, .. } = input;
        let last_copy_at = if self.reassignments.is_empty() { self.last_copy_at } else { *now };
        let mut next = Copies { last_copy_at, ..Copies::default() };

        // Rule 5.
        if now.since(last_copy_at) < input.settings.copy_timeout() {
            next.stall_counts = self.stall_counts.clone();
        }
        next.stall_counts.retain(|broker, _| image.broker(*broker).is_some());
        for (id, covered) in &self.reassignments {
            let isr = image.topics().partition(*id).unwrap_or_default().isr;
            for finished in isr.iter().filter(|member| covered.copies.contains_key(member)) {
                next.stall_counts.remove(finished);
            }
        }

        for (id, partition) in image.topics().reassigning() {
            let earlier = self.reassignments.get(&id).filter(|_| !input.ended.contains(&id));
            let is_covered = earlier.is_some()
                || partition.replicas.iter().any(|node| input.is_leaving(&partition, *node))
                || partition
                    .adding
                    .iter()
                    .chain(&partition.removing)
                    .any(|node| input.is_relieved(*node));

            if is_single_owner(image, id.topic) {
                continue;
            } else if is_covered {
                next.follow(input, id, &partition, earlier);
            } else if input.settings.is_rebalancing() {
                next.watch(input, id, &partition, self);
            }
            next.reasons.extend(self.reasons.get(&id).map(|reason| (id, *reason)));
        }
        next
    }

    fn watch(
        &mut self,
        input: &RepairInput,
        id: PartitionId,
        partition: &Partition,
        earlier: &Copies,
    ) {
        for broker in awaited_replicas(partition) {
            let known = earlier.watched.get(&(id, broker)).copied();
            let mut copy = known.unwrap_or(CopyProgress::new(input.now));
            let bytes = input.disks.copied_bytes(id, broker);
            copy.update(
                input.now,
                bytes,
                partition.leader.is_some(),
                input.settings.copy_timeout(),
            );
            self.watched.insert((id, broker), copy);
        }
    }

    /// Adds a covered reassignment, which continues the `earlier` state.
    fn follow(
        &mut self,
        input: &RepairInput,
        id: PartitionId,
        partition: &Partition,
        earlier: Option<&CoveredReassignment>,
    ) {
        let doublings = earlier.map_or(0, |earlier| earlier.doublings);
        let has_leader = partition.leader.is_some();
        let has_last_replica = partition.isr.len() == 1 && partition.target_replicas().len() >= 3;

        let mut copies = BTreeMap::new();
        for broker in awaited_replicas(partition) {
            let known = earlier.and_then(|earlier| earlier.copies.get(&broker)).copied();
            let mut copy = known.unwrap_or(CopyProgress::new(input.now));

            // Rules 3 and 4.
            copy.is_measured |= input.disks.measurement(broker).is_some_and(|disk| disk.has_sizes);
            let timeout = match (copy.is_measured, has_last_replica) {
                (false, _) => input.settings.copy_timeout(),
                (true, false) => input.settings.measured_copy_timeout(),
                (true, true) => input.settings.measured_copy_timeout().min(LAST_REPLICA_TIMEOUT),
            };
            let timeout = timeout.saturating_mul(2u32.saturating_pow(doublings));

            let bytes = input.disks.copied_bytes(id, broker);
            if copy.update(input.now, bytes, has_leader, timeout) {
                self.new_stalls.push((id, broker));
                *self.stall_counts.entry(broker).or_default() += 1;
            }

            // Rule 6.
            if has_leader && !copy.has_stalled {
                let size = input.disks.reported_size(id).map(|size| size.max(copy.largest_bytes));
                *self.used_parts.entry(broker).or_default() += slot_parts(size);
            }
            copies.insert(broker, copy);
        }
        self.reassignments.insert(id, CoveredReassignment { doublings, copies });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second at which a copy with this size in MiB at each second stalls, within three hours.
    fn stalls_at(mebibytes: impl Fn(u64) -> u64) -> Option<u64> {
        let mut copy = CopyProgress::new(MonoTime::ZERO);
        (0..3 * 3600).find(|second| {
            let now = MonoTime::ZERO + Duration::from_secs(*second);
            copy.update(now, mebibytes(*second) << 20, true, Duration::from_secs(300))
        })
    }

    #[test]
    fn a_copy_stalls_unless_its_largest_size_keeps_growing() {
        type Growth = fn(u64) -> u64;
        let table: [(Growth, _); 6] = [
            (|_| 0, Some(300)),
            (|second| second, None),
            // 16 MiB in 288 s are just enough, and 16 MiB in 304 s are not.
            (|second| second / 18, None),
            (|second| second / 19, Some(300)),
            // The copy begins again after each 32 MiB.
            (|second| second % 33, Some(332)),
            // It has grown for an hour, and so may be silent for an hour.
            (|second| second.min(3600), Some(7200)),
        ];
        for (row, (size, expected)) in table.into_iter().enumerate() {
            assert_eq!(stalls_at(size), expected, "row {row}");
        }
    }

    #[test]
    fn a_small_copy_takes_its_fraction_of_a_slot() {
        let sizes = [Some(0), Some(1 << 20), Some(16 << 20), Some(u64::MAX), None];
        assert_eq!(sizes.map(slot_parts), [1, 8, 128, 128, 128]);
    }
}
