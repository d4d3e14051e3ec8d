//! Decides how much a full broker must give up, and which of its replicas are worth moving.
//!
//! A full broker gives up replicas until it will no longer be full. It keeps replicas below a tenth
//! of its average, because its disk may be full of other files. A broker with several directories
//! keeps all, because its report does not say which replicas are in the full one.
//!
//! A measurement is a second or more old, and some storages, such as RocksDB and ZFS, free their
//! space late. So that their brokers do not give up too much, the bytes of a removed replica count
//! as free under two conditions:
//!
//! 1. **The bytes that no replica explains are higher by as much as before the removal.** Otherwise
//!    the space has returned, and growing partitions have taken it.
//! 2. **The removal is at most ten minutes old.** The space may never return.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use quorate_metadata::PartitionId;
use quorate_types::{MonoTime, NodeId};

use super::disks::DiskState;
use super::plan::{MoverInput, can_take_back};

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
    pub(super) fn update(&self, input: &MoverInput) -> FreedSpace {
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
    pub(super) fn add(&mut self, input: &MoverInput, broker: NodeId, moved: &[(u64, PartitionId)]) {
        if moved.is_empty() {
            return;
        }
        let unexplained_before = unexplained_bytes(input, broker);
        let removal = |&(bytes, id)| Removal { id, bytes, unexplained_before, seen_at: input.now };
        self.0.entry(broker).or_default().extend(moved.iter().map(removal));
    }

    /// The bytes of these replicas that the broker's measurement still shows as used.
    fn pending_bytes(&self, input: &MoverInput, broker: NodeId) -> u64 {
        let removals = self.0.get(&broker).map_or(&[][..], Vec::as_slice);
        let Some(before) = removals.iter().map(|removal| removal.unexplained_before).min() else {
            return 0;
        };
        let removed = removals.iter().map(|removal| removal.bytes).fold(0, u64::saturating_add);
        (unexplained_bytes(input, broker) - before).clamp(0, removed.into()) as u64
    }
}

/// The used bytes of a broker, minus the sizes of the replicas that stay on it.
fn unexplained_bytes(input: &MoverInput, broker: NodeId) -> i128 {
    let space = input.disks.measurement(broker).map(|disk| disk.space);
    let used = space.map_or(0, |space| space.total_bytes - space.available_bytes);

    let replicas = input.image.topics().replicas_on(broker);
    let staying = replicas.filter(|(_, partition)| !partition.removing.contains(&broker));
    let sizes = staying.filter_map(|(id, _)| input.disks.reported_size(id));
    i128::from(used) - sizes.map(i128::from).sum::<i128>()
}

/// The full brokers, each with its used bytes and the bytes that it must still give up.
pub(super) fn full_brokers(input: &MoverInput, freed: &FreedSpace) -> Vec<(NodeId, u64, u64)> {
    let mut leaving_bytes = BTreeMap::<NodeId, u64>::new();
    for (id, partition) in input.image.topics().reassigning() {
        for source in partition.removing {
            let sum = leaving_bytes.entry(source).or_default();
            *sum = sum.saturating_add(input.disks.needed_bytes(id));
        }
    }
    let single = input.image.brokers().filter(|broker| broker.directories.len() <= 1);
    let measured = single.filter(|broker| input.disks.state(broker.id) == DiskState::Measured);

    let excess_of = |id: NodeId| {
        let disk = input.disks.measurement(id).filter(|disk| input.settings.is_full(disk.space))?;
        let space = disk.space;

        // A paused copy frees its bytes if it is taken back, which may have happened already.
        let is_taken_back = |copy| {
            let partition = input.image.topics().partition(copy);
            partition.is_some_and(|state| !state.has_replica(id) || can_take_back(&state, id))
        };
        let paused =
            disk.copies.iter().filter(|(key, copy)| copy.is_paused && is_taken_back(**key));
        let leaving =
            leaving_bytes.get(&id).copied().unwrap_or(0).max(freed.pending_bytes(input, id));
        let soon_free = paused
            .map(|(_, copy)| copy.bytes)
            .chain([leaving])
            .fold(space.available_bytes, u64::saturating_add);

        let excess = input.settings.disk_reserve(space).saturating_sub(soon_free);
        (excess > 0).then_some((id, space.total_bytes - space.available_bytes, excess))
    };
    measured.filter_map(|broker| excess_of(broker.id)).collect()
}

/// The replicas of a broker whose moves would free a fair part of its `used` bytes, with their
/// sizes, the largest last.
pub(super) fn large_replicas(
    input: &MoverInput,
    broker: NodeId,
    used: u64,
) -> Vec<(u64, PartitionId)> {
    let topics = input.image.topics();
    let min_bytes = used / topics.broker_counts(broker).replicas.max(1) as u64 / 10;
    let sized =
        topics.replicas_on(broker).filter_map(|(id, _)| Some((input.disks.reported_size(id)?, id)));

    let mut replicas: Vec<_> = sized.filter(|(bytes, _)| *bytes >= min_bytes.max(1)).collect();
    replicas.sort_unstable_by_key(|(bytes, id)| (*bytes, Reverse(*id)));
    replicas
}
