//! What the nodes of a store report in their heartbeats about their own health and their peers'.
//!
//! Nothing here is replicated: each heartbeat repeats all that still holds.

use std::collections::BTreeMap;

use quorate_metadata::__private::store_settings::are_stores;
use quorate_metadata::__private::watermarks::has_watermarks;
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_protocol::extensions::{ClockError, LostEntries, StateProblem, StoreReport};
use quorate_protocol::records::MetadataRecord;
use quorate_types::{MonoTime, NodeId, Offset, TopicId, WallTime};

/// Why a running node of a store holds up partitions, or would.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Sickness {
    /// Leaders have removed the node from their ISRs, because it alone has not answered them.
    StalledFollower,
    /// The node has offered its leaderships, because its followers have not answered it.
    UnansweredLeader,
    /// The node has offered its leaderships, because its syncs take much longer than its
    /// followers'.
    SlowLeader,
    /// The node has offered a leadership, because that partition's state has failed only there.
    FailedState,
    /// The clocks of most nodes contradict the node's clock.
    WrongClock {
        /// How far the clock is ahead, or behind if the value is negative.
        ahead_ms: i64,
    },
}

/// What the active controller has heard. A clone is cheap.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ReportedStores(im::OrdMap<NodeId, ReportedStore>);

/// What is known of a node of a store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ReportedStore {
    /// When this controller has last stored the node's generations.
    pub stored_at: Option<MonoTime>,
    /// The entries that the node cannot read, and that no running replica can supply.
    pub damaged: BTreeMap<PartitionId, Offset>,
    pub lost: Vec<LostEntries>,
    pub quarantined: Vec<TopicId>,
    pub states: Vec<(PartitionId, StateProblem)>,
    /// Whether none of the node's logs has been through a crash since it was last in sync.
    pub is_intact: bool,
    /// Why the node should not lead.
    pub stall: Option<Sickness>,
    stalled_followers: Vec<NodeId>,
    /// The node's time at the start of this controller's monotonic clock. Unlike a distance from
    /// the controller's wall clock, this value stays right if that clock jumps.
    clock_origin: Option<i64>,
    /// What the node learns of its clock, and the distance of that clock from most others.
    pub clock_error: Option<(ClockError, i64)>,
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
    ) -> &mut ReportedStore {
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
        let slow = report.is_slow.then_some(Sickness::SlowLeader);
        let unanswered = report.is_unanswered.then_some(Sickness::UnansweredLeader);

        let store = self.0.entry(node).or_default();
        *store = ReportedStore {
            stored_at: store.stored_at,
            damaged: damaged.collect(),
            lost: lost.cloned().collect(),
            quarantined: quarantined.filter(exists).collect(),
            states: states.collect(),
            is_intact: report.is_intact,
            stall: slow.or(unanswered).or(report.has_failed_state.then_some(Sickness::FailedState)),
            stalled_followers: followers.copied().map(NodeId).collect(),
            clock_origin,
            clock_error,
        };
        store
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
        let is_running = |node| image.broker(node).is_some_and(|broker| broker.is_active());
        let mut sick = Vec::new();
        for (&node, store) in self.0.iter().filter(|(node, _)| is_running(**node)) {
            let error = store.clock_error.as_ref().filter(|(error, _)| !error.is_preliminary);
            let ahead_ms = error.map_or(0, |(_, ahead_ms)| *ahead_ms);
            if ahead_ms.unsigned_abs() > ClockError::TOLERANCE_MS {
                sick.push((node, Sickness::WrongClock { ahead_ms }));
            }
            sick.extend(store.stall.map(|stall| (node, stall)));
            let followers = store.stalled_followers.iter().filter(|id| is_running(**id));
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
