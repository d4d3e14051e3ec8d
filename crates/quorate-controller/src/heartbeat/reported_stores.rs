//! What the nodes of a store report in their heartbeats about their own health and their peers'.
//!
//! Nothing here is replicated: each heartbeat repeats all that still holds.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_metadata::__private::store_nodes::peers_of;
use quorate_metadata::__private::store_settings::are_stores;
use quorate_metadata::__private::watermarks::has_watermarks;
use quorate_metadata::{MetadataImage, Partition, PartitionId};
use quorate_protocol::extensions::{ClockError, LostEntries, StateProblem, StoreReport};
use quorate_protocol::records::MetadataRecord;
use quorate_types::{MonoTime, NodeId, Offset, TopicId, WallTime};

use super::sessions::MAX_STORE_HEARTBEAT_AGE;
use super::sickness::{PeerReport, Sickness, Symptoms};

/// A node is not quick yet for so long after a delay. When a fault of all disks ends, an idle node
/// reports its last slow sync until its next probe.
const PEAK_DELAY_LIFETIME: Duration = Duration::from_secs(2);

/// What the active controller has heard. A clone is cheap.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ReportedStores(im::OrdMap<NodeId, ReportedStore>);

/// What is known of a node of a store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ReportedStore {
    stored_at: Option<MonoTime>,
    /// The entries that the node cannot read, and that no running replica can supply.
    pub damaged: BTreeMap<PartitionId, Offset>,
    pub lost: Vec<LostEntries>,
    pub quarantined: Vec<TopicId>,
    pub states: Vec<(PartitionId, StateProblem)>,
    /// Why the node should not lead.
    pub sickness: Option<Sickness>,
    received_at: MonoTime,
    disk_delay: Duration,
    /// The longest recent delay, and when it was reported.
    peak_delay: (Duration, MonoTime),
    unreachable: Vec<NodeId>,
    /// The last offset that the node has applied, and since when it has lacked later ones.
    applied: (Option<Offset>, MonoTime),
    stalled_followers: Vec<NodeId>,
    /// The node's time at the start of this controller's monotonic clock. Unlike a distance from
    /// the controller's wall clock, this value stays right if that clock jumps.
    clock_origin: Option<i64>,
    /// What the node learns of its clock, and the distance of that clock from most others.
    pub clock_error: Option<(ClockError, i64)>,
}

fn is_running(image: &MetadataImage, node: NodeId) -> bool {
    image.broker(node).is_some_and(|broker| broker.is_active())
}

fn origin(wall: WallTime, now: MonoTime) -> i64 {
    wall.0.saturating_sub((now.0 / 1000).cast_signed())
}

impl ReportedStores {
    pub(crate) fn get(&self, node: NodeId) -> Option<&ReportedStore> {
        self.0.get(&node)
    }

    /// Stores the report of a valid heartbeat. `own_time` is the controller's time at `now`.
    pub(crate) fn on_report(
        &mut self,
        image: &MetadataImage,
        node: NodeId,
        report: &StoreReport,
        received_at: MonoTime,
        (now, own_time): (MonoTime, WallTime),
    ) {
        let clock_origin =
            (report.clock_ms != 0).then(|| origin(WallTime(report.clock_ms), received_at));
        let clock_error = clock_origin
            .map(|reported| self.clock_error(image, node, reported, origin(own_time, now)));

        let damaged = report.damaged.iter().take(StoreReport::MAX_ITEMS).filter_map(|entry| {
            let id = PartitionId::new(TopicId(entry.topic_id), entry.index);
            image.topics().partition(id)?.has_replica(node).then_some((id, Offset(entry.offset)))
        });
        let states = report.states.iter().take(StoreReport::MAX_ITEMS).filter_map(|state| {
            let id = PartitionId::new(TopicId(state.topic_id), state.index);
            image.topics().partition(id)?.has_replica(node).then_some((id, state.problem()?))
        });
        let exists = |topic: &TopicId| image.topics().by_id(*topic).is_some();
        let lost = report.lost.iter().take(StoreReport::MAX_ITEMS);
        let lost = lost.filter(|entries| exists(&TopicId(entries.topic_id)));
        let quarantined =
            report.quarantined.iter().take(StoreReport::MAX_ITEMS).map(|id| TopicId(*id));
        let followers = report.stalled_followers.iter().take(StoreReport::MAX_ITEMS);
        let unreachable = report.unreachable.iter().take(StoreReport::MAX_ITEMS);

        let store = self.0.entry(node).or_default();
        let disk_delay = Duration::from_millis(report.disk_delay_ms.max(0).unsigned_abs());
        let (peak, at) = store.peak_delay;
        let is_peak = disk_delay >= peak || received_at.since(at) > PEAK_DELAY_LIFETIME;
        *store = ReportedStore {
            stored_at: store.stored_at,
            damaged: damaged.collect(),
            lost: lost.cloned().collect(),
            quarantined: quarantined.filter(exists).collect(),
            states: states.collect(),
            sickness: store.sickness,
            received_at,
            disk_delay,
            peak_delay: if is_peak { (disk_delay, received_at) } else { (peak, at) },
            unreachable: unreachable.copied().map(NodeId).collect(),
            applied: store.applied,
            stalled_followers: followers.copied().map(NodeId).collect(),
            clock_origin,
            clock_error,
        };
    }

    /// When this controller has last stored the node's generations.
    pub(crate) fn stored_at(&mut self, node: NodeId) -> &mut Option<MonoTime> {
        &mut self.0.entry(node).or_default().stored_at
    }

    /// Judges a node after its report. It has applied the metadata up to `applied`, and the records
    /// before `committed` are committed.
    pub(crate) fn judge(
        &mut self,
        image: &MetadataImage,
        node: NodeId,
        applied: Option<Offset>,
        committed: Offset,
    ) {
        let Some(own) = self.get(node) else {
            return;
        };
        let (now, (earlier, since)) = (own.received_at, own.applied);
        let stands_still = applied == earlier && applied.is_some_and(|last| last + 1 < committed);
        let since = if stands_still { since } else { now };

        let missed_by = |node| {
            let reporters = self.0.iter().filter(|(_, store)| store.unreachable.contains(&node));
            reporters.filter(|(id, _)| is_running(image, **id)).count()
        };
        let report_of = |id| {
            let store = self.get(id);
            let recent = store.filter(|it| now.since(it.received_at) <= MAX_STORE_HEARTBEAT_AGE);
            let misses_node = store.is_some_and(|store| store.unreachable.contains(&node));
            let disk_delay = recent.map(|store| store.peak_delay.0);
            PeerReport { id, disk_delay, misses_node: misses_node.then(|| missed_by(id)) }
        };
        let peers = || {
            let running = peers_of(image, node).into_iter().filter(|peer| peer.is_active());
            running.map(|peer| report_of(peer.id)).collect()
        };

        let (disk_delay, metadata_pause) = (own.disk_delay, now.since(since));
        let symptoms = Symptoms { disk_delay, metadata_pause, missed_by: missed_by(node) };
        let sickness = symptoms.judge(peers);
        let own = self.0.entry(node).or_default();
        (own.sickness, own.applied) = (sickness, (applied, since));
    }

    /// Whether the node should lead only if no other replica can.
    pub(crate) fn is_sick(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|store| store.sickness.is_some())
    }

    /// Whether the node is sick, and not only slow.
    pub(crate) fn is_sick_beyond_its_disk(&self, node: NodeId) -> bool {
        let sickness = self.get(node).and_then(|store| store.sickness);
        sickness.is_some_and(|sickness| !matches!(sickness, Sickness::SlowDisk { .. }))
    }

    /// Whether any node cannot connect to this one.
    pub(crate) fn is_missed(&self, node: NodeId) -> bool {
        self.0.values().any(|store| store.unreachable.contains(&node))
    }

    /// Whether the partition has other running replicas, and none can connect to this node. One
    /// broken link makes no node sick, but it can stop a partition.
    pub(crate) fn is_cut_off(&self, image: &MetadataImage, of: &Partition, node: NodeId) -> bool {
        let misses = |id: &NodeId| self.get(*id).is_some_and(|it| it.unreachable.contains(&node));
        let mut others = of.replicas.iter().filter(|id| **id != node && is_running(image, **id));
        others.clone().any(misses) && others.all(misses)
    }

    /// Compares a clock with the median of the nodes' clocks. A controller often shares its clock
    /// with a node, so it counts only in a tie, and beside a single node. It can say which of two
    /// nodes is probably wrong, but that is not enough to expire an entry.
    fn clock_error(
        &self,
        image: &MetadataImage,
        node: NodeId,
        reported: i64,
        of_controller: i64,
    ) -> (ClockError, i64) {
        let mut origins = vec![reported];
        let (mut has_others, mut is_preliminary) = (false, false);
        for other in image.data_brokers().filter(|other| other.id != node) {
            let known = self.get(other.id).and_then(|store| store.clock_origin);
            has_others |= are_stores(image, [other.id]);
            is_preliminary |= known.is_none() && !other.fenced && has_watermarks(image, other.id);
            origins.extend(known);
        }

        let node_count = origins.len();
        if node_count == 1 || node_count.is_multiple_of(2) {
            origins.push(of_controller);
        }
        let (earlier, later) = (origins[0].min(origins[1]), origins[0].max(origins[1]));
        origins.sort_unstable();
        let median = origins[origins.len() / 2];

        // Of two clocks the later one counts, because a late stamp expires nothing early.
        let (agreed, uncertainty_ms) = match node_count {
            1 if has_others => (later, i64::MAX),
            1 | 2 => (later, later.saturating_sub(earlier)),
            _ => (median, 0),
        };
        let ahead_ms = reported.saturating_sub(agreed);
        let error = ClockError { ahead_ms, uncertainty_ms, is_preliminary, ..Default::default() };
        (error, reported.saturating_sub(median))
    }

    /// The running nodes that are sick, by their own reports or by those of their leaders.
    pub(crate) fn sick_nodes(&self, image: &MetadataImage) -> Vec<(NodeId, Sickness)> {
        let mut sick = Vec::new();
        for (&node, store) in self.0.iter().filter(|(node, _)| is_running(image, **node)) {
            let error = store.clock_error.as_ref().filter(|(error, _)| !error.is_preliminary);
            let ahead_ms = error.map_or(0, |(_, ahead_ms)| *ahead_ms);
            if ahead_ms.unsigned_abs() > ClockError::TOLERANCE_MS {
                sick.push((node, Sickness::WrongClock { ahead_ms }));
            }
            sick.extend(store.sickness.map(|sickness| (node, sickness)));

            // A sick node takes its own fault for that of its peers, and explains their reports.
            let is_to_blame = |id: &&NodeId| {
                store.sickness.is_none() && is_running(image, **id) && !self.is_sick(**id)
            };
            let missed = store.unreachable.iter().find(is_to_blame);
            sick.extend(missed.map(|to| (node, Sickness::BrokenLink { to: *to })));
            let followers = store.stalled_followers.iter().filter(is_to_blame);
            sick.extend(followers.map(|id| (*id, Sickness::StalledFollower)));
        }
        sick.sort_unstable();
        sick.dedup();
        sick
    }

    pub(crate) fn on_record_appended(&mut self, record: &MetadataRecord) {
        match record {
            MetadataRecord::RegisterBroker(record) => self.0.remove(&NodeId(record.broker_id)),
            MetadataRecord::UnregisterBroker(record) => self.0.remove(&NodeId(record.broker_id)),
            _ => None,
        };
    }
}
