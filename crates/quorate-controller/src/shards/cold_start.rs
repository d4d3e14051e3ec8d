//! Lets unowned shards wait for more workers when the first worker arrives.
//!
//! Workers that start together arrive one after the other. The first would open every shard, and
//! pass most of them on seconds later. Kafka's consumer groups wait for the same reason
//! (`group.initial.rebalance.delay.ms`).
//!
//! The wait ends as soon as the cluster has as many workers as it had before. So a single worker
//! that restarts does not wait.
//!
//! A worker with a fixed id can register only after the session of its previous process has ended.
//! Shards wait for that registration too, because they could overload the other workers meanwhile.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::{MonoTime, NodeId};

/// The wait after each arrival, and the limit of the total wait.
const ARRIVAL_WAIT: Duration = Duration::from_secs(1);
const MAX_TOTAL_WAIT: Duration = Duration::from_secs(3);

/// A cluster that has had fewer workers for this long has shrunk. Until then its workers may be
/// stopping one by one.
const SIZE_MEMORY: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ColdStart {
    active_count: usize,
    /// The usual number of workers and when they were last active, if this controller has seen any.
    usual: Option<(usize, MonoTime)>,
    /// The first and the last arrival, while the shards wait.
    arrivals: Option<(MonoTime, MonoTime)>,
    /// When each restarted worker has last tried to register.
    expected: BTreeMap<NodeId, MonoTime>,
}

impl ColdStart {
    pub(super) fn new(active_count: usize, now: MonoTime) -> ColdStart {
        let usual = (active_count > 0).then_some((active_count, now));
        ColdStart { active_count, usual, arrivals: None, expected: BTreeMap::new() }
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.arrivals.is_some()
    }

    pub(super) fn expect_worker(&mut self, id: NodeId, now: MonoTime) {
        self.expected.insert(id, now);
    }

    pub(super) fn expected_workers(&self) -> impl Iterator<Item = NodeId> {
        self.expected.keys().copied()
    }

    pub(super) fn update(&mut self, active_count: usize, now: MonoTime) {
        self.expected.retain(|_, at| now.since(*at) < 2 * ARRIVAL_WAIT);

        let previous_count = std::mem::replace(&mut self.active_count, active_count);
        if active_count > previous_count {
            let first =
                self.arrivals.map(|(first, _)| first).or((previous_count == 0).then_some(now));
            self.arrivals = first.map(|first| (first, now));
        }

        let is_complete = self.usual.is_some_and(|(count, _)| active_count >= count);
        self.arrivals.take_if(|(first, last)| {
            is_complete || now.since(*last) >= ARRIVAL_WAIT || now.since(*first) >= MAX_TOTAL_WAIT
        });

        let is_outdated = self.usual.is_none_or(|(_, at)| now.since(at) > SIZE_MEMORY);
        if active_count > 0 && !self.is_waiting() && (is_complete || is_outdated) {
            self.usual = Some((active_count, now));
        }
    }
}
