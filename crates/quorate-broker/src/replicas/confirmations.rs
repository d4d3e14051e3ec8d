//! Confirms a leadership before a read, so that a deposed leader serves no stale data.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_metadata::PartitionId;
use quorate_types::{ErrorCode, LeaderEpoch, MonoTime, NodeId};

use super::SharedIsr;

/// A follower ignores a check until it knows the epoch, and a connection can lose it.
const RESEND_INTERVAL: Duration = Duration::from_millis(50);

/// A leader's question whether a follower still follows it. A follower that
/// [does](super::PartitionReplica::confirms) sends the same value back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct LeadershipCheck {
    /// The partition.
    pub partition: PartitionId,
    /// The epoch in which the sender leads.
    pub leader_epoch: LeaderEpoch,
    /// Higher than in the checks that the leader has sent for earlier reads.
    pub number: u64,
}

/// A read that has [begun](super::PartitionReplica::begin_read) at a leader, and must wait until it
/// [is confirmed](super::PartitionReplica::is_confirmed).
#[derive(Debug, Clone, Copy)]
#[must_use = "serve the read only when it is confirmed"]
pub struct UnconfirmedRead(pub(super) LeadershipCheck);

/// The checks of one replica. Their numbers outlive an epoch, so no late echo matches a later one.
#[derive(Debug, Default)]
pub(super) struct Confirmations {
    /// The number that the latest read waits for.
    needed: u64,
    sent: u64,
    resend_at: MonoTime,
    echoes: BTreeMap<NodeId, u64>,
}

impl Confirmations {
    /// Returns the lowest number that is sent after this call.
    pub(super) fn begin_read(&mut self) -> u64 {
        self.needed = self.sent + 1;
        self.needed
    }

    /// The followers that are to receive a check now, each with its number.
    pub(super) fn take_due(&mut self, now: MonoTime, isr: &SharedIsr) -> Vec<(NodeId, u64)> {
        if self.needed == self.sent && now < self.resend_at {
            return Vec::new();
        }
        self.sent = self.needed;
        self.resend_at = now + RESEND_INTERVAL;

        isr.update(|isr| {
            let missing = isr.electable_followers().filter(|id| self.echo_of(*id) < self.sent);
            missing.map(|follower| (follower, self.sent)).collect()
        })
    }

    pub(super) fn on_echo(&mut self, follower: NodeId, number: u64) {
        if number <= self.sent {
            let echo = self.echoes.entry(follower).or_default();
            *echo = number.max(*echo);
        }
    }

    pub(super) fn is_confirmed(&self, number: u64, isr: &SharedIsr) -> Result<bool, ErrorCode> {
        isr.update(|isr| {
            // Below the minimum ISR, the controller may elect a replica from the ELR, which is not
            // asked.
            isr.check_append(true)?;

            let has_earlier_commits = isr.high_watermark() >= isr.epoch_start();
            let has_echoes = isr.electable_followers().all(|id| self.echo_of(id) >= number);
            Ok(has_echoes && has_earlier_commits)
        })
    }

    /// Removes the followers that have stalled, and returns whether the leader still waits.
    pub(super) fn find_stall(&self, now: MonoTime, sync_time: Duration, isr: &SharedIsr) -> bool {
        isr.update(|isr| {
            isr.find_stall(now, sync_time, self.sent, |id| self.echo_of(id));
            isr.is_waiting()
        })
    }

    fn echo_of(&self, follower: NodeId) -> u64 {
        self.echoes.get(&follower).copied().unwrap_or(0)
    }
}
