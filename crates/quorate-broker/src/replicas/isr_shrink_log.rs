//! Logs that partitions have lost in-sync replicas, which an operator needs to know before the next
//! failure makes those partitions unavailable.
//!
//! The leader compares committed metadata, so it sees both the followers that it has removed for
//! lagging and the followers that the controller has fenced. One failure can affect thousands of
//! partitions, so a log line names the partition with the smallest ISR, and counts the other
//! changes.

use std::time::Duration;

use quorate_metadata::{Delta, LocalReplica};
use quorate_types::{MonoTime, NodeId};

/// The shortest time between two log lines.
const INTERVAL: Duration = Duration::from_secs(10);

/// The ISR shrinks that are not logged yet.
#[derive(Debug, Default)]
pub(super) struct IsrShrinkLog {
    count: usize,
    smallest: Option<IsrShrink>,
    logged_at: Option<MonoTime>,
}

#[derive(Debug)]
struct IsrShrink {
    partition: String,
    before: Vec<i32>,
    after: Vec<i32>,
}

impl IsrShrinkLog {
    /// Records the change of a partition that this broker leads, if its ISR has shrunk.
    pub(super) fn record(&mut self, delta: &Delta, leader: &LocalReplica) {
        let Some(before) = delta.before().topics().partition(leader.id) else {
            return;
        };
        let after = &leader.partition;

        // A replica that a reassignment has removed is not missing.
        if !before.isr.iter().any(|id| after.has_replica(*id) && !after.is_in_isr(*id)) {
            return;
        }

        self.count += 1;
        if self.smallest.as_ref().is_none_or(|shrink| after.isr.len() < shrink.after.len()) {
            self.smallest = Some(IsrShrink {
                partition: format!("{}-{}", leader.topic_name, leader.id.index),
                before: before.isr.iter().map(|id| id.0).collect(),
                after: after.isr.iter().map(|id| id.0).collect(),
            });
        }
    }

    /// Logs the recorded shrinks if the rate limit allows it. A delayed line needs no timer,
    /// because every heartbeat causes a tick.
    pub(super) fn tick(&mut self, now: MonoTime, broker: NodeId) {
        if self.logged_at.is_some_and(|logged_at| now.since(logged_at) < INTERVAL) {
            return;
        }
        let Some(IsrShrink { partition, before, after }) = self.smallest.take() else {
            return;
        };

        self.logged_at = Some(now);
        let others = match std::mem::take(&mut self.count) - 1 {
            0 => String::new(),
            count => format!(" ({count} other shrinks were not logged)"),
        };
        tracing::info!(
            target: "quorate.brokers",
            "broker {broker}: the ISR of {partition} shrank from {before:?} to {after:?}{others}"
        );
    }
}
