//! Finds the followers that hold up the commits and the confirmed reads of a leader.
//!
//! A *wait* covers what the leader has appended and asked when the wait begins. It lasts until
//! every replica that counts has answered. The late followers have stalled if they are still late a
//! second after the leader and enough others have answered. That limit is longer if the others were
//! slow too, or if the leader's own syncs suggest that all disks are slow.
//!
//! A leader that lacks enough answers only waits. It cannot tell whether the fault is its own, so
//! the controller decides that.

use std::time::Duration;

use quorate_types::{MonoTime, Offset};

pub(super) const MAX_FOLLOWER_STALL: Duration = Duration::from_secs(1);

/// If several followers stall and none answers, the leader is probably unreachable. The controller
/// replaces it within this time, which is better than commits on a single copy.
pub(super) const MAX_STALL_OF_ALL: Duration = Duration::from_secs(8);

/// Under load, the same batch can wait in a longer queue on one replica than on the others.
const QUEUE_FACTOR: u32 = 2;

/// A healthy follower that begins a segment and trims another one needs about so many syncs.
const MAX_SYNCS_PER_BATCH: u32 = 8;

/// After a longer pause between two checks, the answers may only be waiting to be read.
const MAX_STEP: Duration = Duration::from_millis(600);

#[derive(Debug, Clone, Copy)]
pub(super) struct Wait {
    /// The end of the entries that each replica has to sync.
    pub end: Offset,
    /// The leadership check that each follower has to confirm.
    pub check: u64,
    checked_at: MonoTime,
    elapsed: Duration,
    /// The elapsed time at which enough replicas had answered.
    enough_at: Option<Duration>,
}

impl Wait {
    pub(super) fn new(now: MonoTime, end: Offset, check: u64) -> Wait {
        Wait { end, check, checked_at: now, elapsed: Duration::ZERO, enough_at: None }
    }

    /// Returns whether the late followers have stalled. `limit` is `None` unless the ISR can do
    /// without them, and `sync_time` is how long a sync takes on the leader's node.
    pub(super) fn advance(
        &mut self,
        now: MonoTime,
        limit: Option<Duration>,
        sync_time: Duration,
    ) -> bool {
        self.elapsed += now.since(self.checked_at).min(MAX_STEP);
        self.checked_at = now;
        self.enough_at = limit.map(|_| self.enough_at.unwrap_or(self.elapsed));

        let limit = limit.unwrap_or_default().max(sync_time * MAX_SYNCS_PER_BATCH);
        self.enough_at.is_some_and(|at| self.elapsed - at >= limit.max(at * QUEUE_FACTOR))
    }

    /// Whether the leader has waited in vain for longer than a follower may take.
    pub(super) fn needs_other_followers(&self) -> bool {
        self.enough_at.is_none() && self.elapsed >= MAX_FOLLOWER_STALL
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tenth of a second in which a stall is found, if enough replicas answer at `begin`.
    fn found_at(begin: u64, sync_tenths: u64, step: usize) -> Option<u64> {
        let mut wait = Wait::new(MonoTime::ZERO, Offset(1), 0);
        (0..1000).step_by(step).find(|tenths| {
            let now = MonoTime(tenths * 100_000);
            wait.advance(
                now,
                (*tenths >= begin).then_some(MAX_FOLLOWER_STALL),
                Duration::from_millis(100 * sync_tenths),
            )
        })
    }

    #[test]
    fn the_limit_counts_from_the_answers_of_the_others_and_grows_if_all_are_slow() {
        for (begin, sync, expected) in [(0, 0, 10), (4, 1, 14), (20, 0, 60), (20, 20, 180)] {
            assert_eq!(found_at(begin, sync, 1), Some(expected), "answers at {begin}");
        }
    }

    #[test]
    fn one_pause_of_the_leader_is_not_held_against_a_follower() {
        assert_eq!(found_at(0, 0, 50), Some(100));
    }
}
