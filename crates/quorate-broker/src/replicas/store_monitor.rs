//! Tells the controller which nodes of a store are sick, and which partitions this node should hand
//! over. Only the controller decides, because only it knows whether the other nodes are any better.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_metadata::PartitionId;
use quorate_protocol::extensions::{HandOver, StoreReport};
use quorate_types::{Backoff, LeaderEpoch, MonoTime, NodeId};

use super::hang_detector::{HANG_TIME, HangDetector};
use super::replica_table::ReplicaTable;
use super::stalls::Stall;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// If one cause hangs several nodes, the controller has heard of all of them by then.
const HAND_OVER_AFTER: Duration = HANG_TIME.saturating_add(Duration::from_secs(5));

/// The pause before a partition is offered again. The fault may lie with the followers, and the
/// leadership would then circle among the nodes.
const MIN_PAUSE: Duration = Duration::from_secs(10);
const MAX_PAUSE: Duration = Duration::from_mins(1);

/// How long a node calls itself sick after a stall, so that no leadership returns to it meanwhile.
/// A node that leads nothing cannot tell whether it has recovered.
const MIN_SICK_TIME: Duration = Duration::from_mins(5);
const MAX_SICK_TIME: Duration = Duration::from_hours(1);

#[derive(Debug, Default)]
pub(super) struct StoreMonitor {
    next_check: MonoTime,
    /// The requests that no heartbeat has carried yet.
    hand_overs: BTreeMap<PartitionId, LeaderEpoch>,
    pauses: BTreeMap<PartitionId, Backoff>,
    /// The running followers that have left an ISR of this node for a stall, and are still outside.
    stalled_followers: BTreeSet<NodeId>,
    /// The last stall of this node as a leader, and until when it counts.
    own_stall: Option<(Stall, Backoff)>,
    /// Whether the next heartbeat should not wait for its interval.
    has_news: bool,
}

impl StoreMonitor {
    pub(super) fn on_stall(
        &mut self,
        now: MonoTime,
        table: &ReplicaTable,
        id: PartitionId,
        stall: Stall,
    ) {
        let Some(isr) = table.isr(id) else {
            return;
        };
        if stall == Stall::Followers {
            return isr.update(|isr| self.stalled_followers.extend(isr.stalled_followers()));
        }

        let new = || (stall, Backoff::new(MIN_SICK_TIME, MAX_SICK_TIME));
        let (last, sick) = self.own_stall.get_or_insert_with(new);
        *last = stall;
        if sick.retry_at() <= now {
            sick.on_failure(now);
        }
        self.request_hand_over(now, id, isr.leader_epoch());
    }

    pub(super) fn tick(&mut self, now: MonoTime, table: &ReplicaTable, hangs: &HangDetector) {
        if now < self.next_check {
            return;
        }
        self.next_check = now + CHECK_INTERVAL;
        self.pauses.retain(|_, pause| now.since(pause.retry_at()) < MAX_PAUSE);
        self.own_stall.take_if(|(_, sick)| now.since(sick.retry_at()) >= MAX_SICK_TIME);

        if !std::mem::take(&mut self.stalled_followers).is_empty() {
            for isr in table.isrs() {
                isr.update(|isr| self.stalled_followers.extend(isr.stalled_followers()));
            }
        }

        // The other partitions of the topic may be waiting for the threads that hang.
        let hung = hangs.hung_topics(now, HAND_OVER_AFTER);
        if !hung.is_empty() {
            let metadata = table.metadata();
            for (id, partition) in metadata.image.topics().leaders_on(metadata.broker) {
                if hung.contains(&None) || hung.contains(&Some(id.topic)) {
                    self.request_hand_over(now, id, partition.leader_epoch);
                }
            }
        }
    }

    fn request_hand_over(&mut self, now: MonoTime, id: PartitionId, epoch: LeaderEpoch) {
        let pause = self.pauses.entry(id).or_insert_with(|| Backoff::new(MIN_PAUSE, MAX_PAUSE));
        if pause.retry_at() <= now {
            pause.on_failure(now);
            self.hand_overs.insert(id, epoch);
            self.has_news = true;
        }
    }

    /// Whether a heartbeat should be sent now.
    pub(super) fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
    }

    /// If the heartbeat is lost, each stall repeats its request after its pause.
    pub(super) fn add_to_report(&mut self, now: MonoTime, report: &mut StoreReport) {
        while report.hand_overs.len() < StoreReport::MAX_HAND_OVERS
            && let Some((id, epoch)) = self.hand_overs.pop_first()
        {
            report.hand_overs.push(HandOver {
                topic_id: id.topic.0,
                index: id.index,
                leader_epoch: epoch.0,
                ..Default::default()
            });
        }
        self.has_news = !self.hand_overs.is_empty();

        let followers = self.stalled_followers.iter().take(StoreReport::MAX_ITEMS);
        report.stalled_followers = followers.map(|id| id.0).collect();
        let own = self.own_stall.as_ref().filter(|(_, sick)| now < sick.retry_at());
        report.is_unanswered = own.is_some_and(|(stall, _)| *stall == Stall::Unanswered);
        report.is_slow = own.is_some_and(|(stall, _)| *stall == Stall::Leader);
        report.has_failed_state = own.is_some_and(|(stall, _)| *stall == Stall::State);
    }
}
