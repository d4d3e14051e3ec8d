//! Finds out who holds up the commits and the confirmed reads of a leader.
//!
//! A *wait* covers what the leader has appended and asked when the wait begins. It lasts until
//! every replica that counts has answered. Only a difference between the replicas shows who is at
//! fault, so a cause that slows all of them blames nobody:
//!
//! | The leader has synced | Its followers | Cause | Limit |
//! |---|---|---|---|
//! | yes | enough have answered | [`Stall::Followers`] | 1 s |
//! | yes | none has answered, or too few are in the ISR | [`Stall::Unanswered`] | 10 s |
//! | no | one has answered | [`Stall::Leader`] | 5 s |
//!
//! The limit counts from the moment at which the others have answered. It is longer if they were
//! slow too, or if the leader's own syncs suggest that all disks are slow. A leader that spends 5 s
//! on a few reads is at fault as well.

use std::time::Duration;

use quorate_types::{MonoTime, Offset};

pub(super) const MAX_FOLLOWER_STALL: Duration = Duration::from_secs(1);
const MAX_UNANSWERED_TIME: Duration = Duration::from_secs(10);

/// A write waits for the running batch and for its own, and times out after twice this time.
pub(super) const MAX_LEADER_STALL: Duration = Duration::from_secs(5);

/// Under load, the same batch can wait in a longer queue on one replica than on the others.
const QUEUE_FACTOR: u32 = 2;

/// A healthy follower that begins a segment and trims another one needs about so many syncs.
const MAX_SYNCS_PER_BATCH: u32 = 8;

/// After a longer pause between two checks, the answers may only be waiting to be read.
const MAX_STEP: Duration = Duration::from_millis(600);

/// Who holds up a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stall {
    /// The followers that have not answered. The ISR can do without them.
    Followers,
    /// Either the leader is deaf, or all its followers are sick.
    Unanswered,
    /// The leader's own disk.
    Leader,
    /// The leader's state has failed, and that of a follower has not. No wait finds this cause.
    State,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Wait {
    /// The end of the entries that each replica has to sync.
    pub end: Offset,
    /// The leadership check that each follower has to confirm.
    pub check: u64,
    checked_at: MonoTime,
    elapsed: Duration,
    /// The present cause, with the elapsed time at which it has first applied.
    cause: Option<(Stall, Duration)>,
}

impl Wait {
    pub(super) fn new(now: MonoTime, end: Offset, check: u64) -> Wait {
        Wait { end, check, checked_at: now, elapsed: Duration::ZERO, cause: None }
    }

    /// Takes the present cause, and returns it if it has lasted for its limit. `sync_time` is how
    /// long a sync takes on the leader's node.
    pub(super) fn advance(
        &mut self,
        now: MonoTime,
        cause: Option<Stall>,
        sync_time: Duration,
    ) -> Option<Stall> {
        self.elapsed += now.since(self.checked_at).min(MAX_STEP);
        self.checked_at = now;
        self.cause.take_if(|(earlier, _)| Some(*earlier) != cause);

        let (cause, since) = *self.cause.get_or_insert((cause?, self.elapsed));
        let limit = match cause {
            Stall::Followers => MAX_FOLLOWER_STALL.max(sync_time * MAX_SYNCS_PER_BATCH),
            Stall::Unanswered => MAX_UNANSWERED_TIME.max(sync_time * MAX_SYNCS_PER_BATCH),
            Stall::Leader | Stall::State => MAX_LEADER_STALL,
        };
        (self.elapsed - since >= limit.max(since * QUEUE_FACTOR)).then_some(cause)
    }

    /// Whether the leader has waited in vain for longer than a follower may take.
    pub(super) fn needs_other_followers(&self) -> bool {
        self.cause.is_some_and(|(cause, since)| {
            cause == Stall::Unanswered && self.elapsed - since >= MAX_FOLLOWER_STALL
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tenth of a second in which a cause is reported that applies from `begin` on.
    fn reported_at(cause: Stall, begin: u64, sync_tenths: u64, step: usize) -> Option<u64> {
        let mut wait = Wait::new(MonoTime::ZERO, Offset(1), 0);
        (0..1000).step_by(step).find(|tenths| {
            let (now, cause) = (MonoTime(tenths * 100_000), (*tenths >= begin).then_some(cause));
            wait.advance(now, cause, Duration::from_millis(100 * sync_tenths)).is_some()
        })
    }

    #[test]
    fn the_limit_counts_from_the_answers_of_the_others_and_grows_if_all_are_slow() {
        for (cause, begin, sync, expected) in [
            (Stall::Followers, 0, 0, 10),
            (Stall::Followers, 4, 1, 14),
            (Stall::Followers, 20, 0, 60),
            (Stall::Followers, 20, 20, 180),
            (Stall::Unanswered, 0, 0, 100),
            (Stall::Leader, 0, 120, 50),
            (Stall::Leader, 100, 0, 300),
        ] {
            assert_eq!(reported_at(cause, begin, sync, 1), Some(expected), "{cause:?} at {begin}");
        }
    }

    #[test]
    fn one_pause_of_the_leader_is_not_held_against_a_follower() {
        assert_eq!(reported_at(Stall::Followers, 0, 0, 50), Some(100));
    }
}
