//! Tells the controller which followers hold this node up, and which partitions have a better state
//! on another node.

use std::collections::{BTreeMap, BTreeSet};

use quorate_metadata::PartitionId;
use quorate_protocol::extensions::{HandOver, StoreReport};
use quorate_types::Offset;

use super::PartitionIsr;
use super::replica_table::ReplicaTable;

/// With more, a report could exceed the size that a controller accepts.
const MAX_OFFERS: usize = StoreReport::MAX_HAND_OVERS / 2;
const MAX_SUCCESSORS: usize = 4;

#[derive(Debug, Default)]
pub(super) struct StoreMonitor {
    /// The offers that no heartbeat has carried yet. If one is lost, its replica repeats it.
    offers: BTreeMap<PartitionId, HandOver>,
    /// Whether the next heartbeat should not wait for its interval.
    has_news: bool,
}

impl StoreMonitor {
    /// Offers a leadership to the followers whose states keep up, and have applied more than `end`.
    pub(super) fn offer(&mut self, id: PartitionId, isr: &PartitionIsr, end: Option<Offset>) {
        let successors = isr.successors(end).into_iter().take(MAX_SUCCESSORS);
        let offer = HandOver {
            topic_id: id.topic.0,
            index: id.index,
            leader_epoch: isr.leader_epoch().0,
            successors: successors.map(|node| node.0).collect(),
            ..Default::default()
        };
        if !offer.successors.is_empty() {
            self.offers.insert(id, offer);
            self.has_news = true;
        }
    }

    /// Whether a heartbeat should be sent now.
    pub(super) fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
    }

    pub(super) fn add_to_report(&mut self, table: &ReplicaTable, report: &mut StoreReport) {
        let offers = std::iter::from_fn(|| self.offers.pop_first()).take(MAX_OFFERS);
        report.hand_overs = offers.map(|(_, offer)| offer).collect();
        self.has_news = !self.offers.is_empty();

        let mut stalled = BTreeSet::new();
        for isr in table.isrs() {
            isr.update(|isr| stalled.extend(isr.stalled_followers().map(|id| id.0)));
        }
        report.stalled_followers = stalled.into_iter().take(StoreReport::MAX_ITEMS).collect();
    }
}
