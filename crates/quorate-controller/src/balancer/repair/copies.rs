//! Follows the copies of the covered reassignments. A *copy* is a replica that a reassignment waits
//! for. The controller cannot see the progress of a copy, so it goes by time.
//!
//! 1. **A copy stalls after a timeout.** The timeout restarts after a time without a leader, in
//!    which there was nothing to copy from.
//! 2. **The timeout doubles whenever the partition gives up a running receiver.** Otherwise a copy
//!    that needs longer than the timeout would be restarted for ever.
//! 3. **A broker's stalls count against it until it finishes a copy.** Otherwise a partition would
//!    alternate between two receivers that never catch up.
//! 4. **A copy that has no leader or has ever stalled does not keep its receiver busy.** It may
//!    never end, and must not hold up other partitions.

use std::collections::BTreeMap;

use quorate_metadata::PartitionId;
use quorate_types::{MonoTime, NodeId};

use super::plan::RepairInput;
use crate::replication::awaited_replicas;
use crate::shards::is_single_owner;

#[derive(Debug, Clone, Default)]
pub(super) struct Copies {
    pub reassignments: BTreeMap<PartitionId, CoveredReassignment>,
    /// The stalls of each broker since its last finished copy.
    pub stall_counts: BTreeMap<NodeId, u32>,
    /// The copies that keep each broker busy.
    pub active_counts: BTreeMap<NodeId, usize>,
    /// The copies that have stalled for the first time in the last update.
    pub new_stalls: Vec<(PartitionId, NodeId)>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct CoveredReassignment {
    /// How often the timeout has doubled.
    doublings: u32,
    copies: BTreeMap<NodeId, ReplicaCopy>,
}

#[derive(Debug, Clone, Copy)]
struct ReplicaCopy {
    started_at: MonoTime,
    timeout_start: MonoTime,
    is_stalled: bool,
    /// Whether it has ever stalled.
    has_stalled: bool,
}

impl ReplicaCopy {
    fn new(now: MonoTime) -> ReplicaCopy {
        ReplicaCopy { started_at: now, timeout_start: now, is_stalled: false, has_stalled: false }
    }
}

impl Copies {
    pub(super) fn is_stalled(&self, id: PartitionId, broker: NodeId) -> bool {
        let copy = self.reassignments.get(&id).and_then(|covered| covered.copies.get(&broker));
        copy.is_some_and(|copy| copy.is_stalled)
    }

    pub(super) fn start_times(&self) -> impl Iterator<Item = MonoTime> {
        let copies = self.reassignments.values().flat_map(|covered| covered.copies.values());
        copies.map(|copy| copy.started_at)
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
        covered.copies.insert(to, ReplicaCopy::new(now));
    }

    /// The copies in the input's image.
    pub(super) fn update(&self, input: &RepairInput) -> Copies {
        let RepairInput { image, now, brokers, .. } = input;
        let mut next = Copies { stall_counts: self.stall_counts.clone(), ..Copies::default() };

        // Rule 3.
        next.stall_counts.retain(|broker, _| image.broker(*broker).is_some());
        for (id, covered) in &self.reassignments {
            let isr = image.topics().partition(*id).unwrap_or_default().isr;
            for finished in isr.iter().filter(|member| covered.copies.contains_key(member)) {
                next.stall_counts.remove(finished);
            }
        }

        for (id, partition) in image.topics().reassigning() {
            let earlier = self.reassignments.get(&id).filter(|_| !input.ended.contains(&id));
            let has_leaving = partition.replicas.iter().any(|node| brokers.leaving.contains(node));
            if (earlier.is_none() && !has_leaving) || is_single_owner(image, id.topic) {
                continue;
            }

            let doublings = earlier.map_or(0, |earlier| earlier.doublings);
            let timeout =
                input.settings.copy_timeout().saturating_mul(2u32.saturating_pow(doublings));
            let mut copies = BTreeMap::new();
            for broker in awaited_replicas(&partition) {
                let known = earlier.and_then(|earlier| earlier.copies.get(&broker)).copied();
                let mut copy = known.unwrap_or(ReplicaCopy::new(*now));
                if partition.leader.is_none() {
                    copy.timeout_start = *now;
                }
                copy.is_stalled = now.since(copy.timeout_start) >= timeout;
                if copy.is_stalled && !copy.has_stalled {
                    copy.has_stalled = true;
                    next.new_stalls.push((id, broker));
                    *next.stall_counts.entry(broker).or_default() += 1;
                }

                // Rule 4.
                if partition.leader.is_some() && !copy.has_stalled {
                    *next.active_counts.entry(broker).or_default() += 1;
                }
                copies.insert(broker, copy);
            }
            next.reassignments.insert(id, CoveredReassignment { doublings, copies });
        }
        next
    }
}
