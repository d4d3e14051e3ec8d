//! Confirms a leadership for the reads that have arrived so far (rule 4 of the [store](super)).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_types::{LeaderEpoch, MonoTime, NodeId};

use super::messages::{Body, Peer};
use super::replica::PendingRead;
use super::requests::{Freshness, StoreError};
use super::round::Round;
use crate::replicas::SharedIsr;

/// A follower ignores a number until it knows the epoch, and a connection can lose it.
const RESEND_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(super) struct Confirmations {
    /// Each read, with the lowest number that was sent after its arrival.
    reads: VecDeque<(u64, PendingRead)>,
    /// The last number. It outlives the epoch, so that no late echo can match a later number.
    sent: u64,
    resend_at: MonoTime,
    echoes: BTreeMap<NodeId, u64>,
}

impl Confirmations {
    pub(super) fn add(&mut self, read: PendingRead) {
        self.reads.push_back((self.sent + 1, read));
    }

    pub(super) fn on_echo(&mut self, follower: NodeId, number: u64) {
        if number <= self.sent {
            let echo = self.echoes.entry(follower).or_default();
            *echo = number.max(*echo);
        }
    }

    pub(super) fn fail_all(&mut self, error: &StoreError, round: &mut Round) {
        for (_, read) in self.reads.drain(..) {
            round.fail(read.caller, error.clone());
        }
    }

    /// Sends a number if one is needed, and moves the confirmed reads to `ready`.
    pub(super) fn advance(
        &mut self,
        isr: &SharedIsr,
        ready: &mut Vec<PendingRead>,
        round: &mut Round,
    ) {
        let Some(&(needed, _)) = self.reads.back() else {
            return;
        };

        // Below the minimum ISR, the controller may elect a replica from the ELR, which is not
        // asked.
        let state = isr.update(|isr| {
            isr.check_append(true)?;
            let has_earlier_commits = isr.high_watermark() >= isr.epoch_start();
            Ok((isr.leader_epoch(), Vec::from_iter(isr.electable_followers()), has_earlier_commits))
        });
        let (epoch, followers, has_earlier_commits) = match state {
            Ok(state) => state,
            Err(error) => return self.fail_all(&StoreError::of_leader(error), round),
        };

        if needed > self.sent || round.now >= self.resend_at {
            self.send(needed, epoch, &followers, round);
        }

        let echo = |follower| self.echoes.get(follower).copied().unwrap_or(0);
        let confirmed = followers.iter().map(echo).min().unwrap_or(self.sent);
        while let Some(&(number, read)) = self.reads.front() {
            let is_confirmed = number <= confirmed && has_earlier_commits;
            if is_confirmed && read.freshness == Freshness::Latest {
                ready.push(read);
            } else if is_confirmed {
                // The token's write was not in the log when the read arrived.
                round.fail(read.caller, StoreError::UnknownToken);
            } else if round.keep_waiting(read.caller) {
                break;
            }
            self.reads.pop_front();
        }
    }

    fn send(&mut self, number: u64, epoch: LeaderEpoch, followers: &[NodeId], round: &mut Round) {
        self.sent = number;
        self.resend_at = round.now + RESEND_INTERVAL;
        for &follower in followers {
            if self.echoes.get(&follower).is_none_or(|echo| *echo < number) {
                round.send(Peer::Follower(follower), Body::Confirm(epoch, number), false);
            }
        }
    }
}
