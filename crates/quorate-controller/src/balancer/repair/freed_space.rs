//! Keeps a full broker from giving away more replicas while its storage frees their space late, as
//! RocksDB and ZFS do.
//!
//! The bytes of a removed replica count as free under two conditions:
//!
//! 1. **The bytes that no replica explains are higher by as much as before the removal.** Otherwise
//!    the space has returned, and growing partitions have taken it.
//! 2. **The removal is at most ten minutes old.** The space may never return.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_metadata::PartitionId;
use quorate_types::{MonoTime, NodeId};

use super::plan::RepairInput;

const MAX_DELAY: Duration = Duration::from_secs(600);

/// The replicas that full brokers are giving up, or have given up recently.
#[derive(Debug, Clone, Default)]
pub(super) struct FreedSpace(BTreeMap<NodeId, Vec<Removal>>);

#[derive(Debug, Clone, Copy)]
struct Removal {
    id: PartitionId,
    bytes: u64,
    unexplained_before: i128,
    /// When a plan has last seen the replica on its broker.
    seen_at: MonoTime,
}

impl FreedSpace {
    /// The removals that still count in the input's image.
    pub(super) fn update(&self, input: &RepairInput) -> FreedSpace {
        let mut next = self.clone();
        next.0.retain(|broker, removals| {
            removals.retain_mut(|removal| {
                let partition = input.image.topics().partition(removal.id).unwrap_or_default();
                if partition.removing.contains(broker) {
                    removal.seen_at = input.now;
                    return true;
                }
                !partition.has_replica(*broker) && input.now.since(removal.seen_at) < MAX_DELAY
            });
            !removals.is_empty()
        });
        next
    }

    /// Notes the replicas, with their sizes, that this plan moves off a full broker.
    pub(super) fn add(
        &mut self,
        input: &RepairInput,
        broker: NodeId,
        moved: &[(u64, PartitionId)],
    ) {
        if moved.is_empty() {
            return;
        }
        let unexplained_before = unexplained_bytes(input, broker);
        let removal = |&(bytes, id)| Removal { id, bytes, unexplained_before, seen_at: input.now };
        self.0.entry(broker).or_default().extend(moved.iter().map(removal));
    }

    /// The bytes of these replicas that the broker's measurement still shows as used.
    pub(super) fn pending_bytes(&self, input: &RepairInput, broker: NodeId) -> u64 {
        let removals = self.0.get(&broker).map_or(&[][..], Vec::as_slice);
        let Some(before) = removals.iter().map(|removal| removal.unexplained_before).min() else {
            return 0;
        };
        let removed = removals.iter().map(|removal| removal.bytes).fold(0, u64::saturating_add);
        (unexplained_bytes(input, broker) - before).clamp(0, removed.into()) as u64
    }
}

/// The used bytes of a broker, minus the sizes of the replicas that stay on it.
fn unexplained_bytes(input: &RepairInput, broker: NodeId) -> i128 {
    let space = input.disks.measurement(broker).map(|disk| disk.space);
    let used = space.map_or(0, |space| space.total_bytes - space.available_bytes);

    let replicas = input.image.topics().replicas_on(broker);
    let staying = replicas.filter(|(_, partition)| !partition.removing.contains(&broker));
    let sizes = staying.filter_map(|(id, _)| input.disks.reported_size(id));
    i128::from(used) - sizes.map(i128::from).sum::<i128>()
}
