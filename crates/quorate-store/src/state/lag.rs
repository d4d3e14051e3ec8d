//! Measures in time how far a state is behind its replica's commits.
//!
//! The state is given one *target* at a time: the commits at the moment when it has reached the
//! previous target. Its lag is the time that it needs for a target.

use std::time::Duration;

use quorate_types::{MonoTime, Offset};

/// A state that keeps up within this time can lead without delaying a command.
const MAX_WARM_LAG: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Lag {
    target: Option<(Offset, MonoTime)>,
    /// The time that the previous target has taken, unless the state has caught up since.
    previous: Duration,
    is_warm: bool,
}

impl Lag {
    /// `applied` is `None` without a running state. `has_commits` says whether the log has caught
    /// up with its leader, because `committed` says little before that.
    pub(super) fn update(
        &mut self,
        now: MonoTime,
        applied: Option<Offset>,
        committed: Offset,
        has_commits: bool,
    ) {
        let is_reached = |(end, _): &mut (Offset, _)| applied >= Some(committed.min(*end));
        if let Some((_, since)) = self.target.take_if(is_reached) {
            self.previous = now.since(since);
            self.is_warm = true;
        }

        if applied >= Some(committed) {
            (self.previous, self.is_warm) = (Duration::ZERO, true);
        } else if self.target.is_none() || (applied.is_some() && !has_commits) {
            self.target = Some((committed, now));
        }
        self.is_warm &= applied.is_some() && has_commits && self.time(now) <= MAX_WARM_LAG;
    }

    pub(super) fn time(&self, now: MonoTime) -> Duration {
        self.target.map_or(Duration::ZERO, |(_, since)| now.since(since)).max(self.previous)
    }

    pub(super) fn is_warm(&self) -> bool {
        self.is_warm
    }

    pub(super) fn is_behind(&self) -> bool {
        self.target.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_is_warm_only_after_it_has_reached_the_leaders_commits_within_a_second() {
        let mut lag = Lag::default();
        for (millis, applied, committed, has_commits, is_warm) in [
            (0, None, 0, true, false),
            (100, Some(10), 10, false, false),
            (200, Some(10), 900, false, false),
            (300, Some(20), 1000, true, false),
            (3000, Some(1000), 1100, true, false),
            (3500, Some(1100), 1200, true, true),
            (4600, Some(1150), 1300, true, false),
            (9000, Some(1300), 1300, true, true),
        ] {
            lag.update(
                MonoTime(millis * 1000),
                applied.map(Offset),
                Offset(committed),
                has_commits,
            );
            assert_eq!(lag.is_warm(), is_warm, "at {millis} ms");
        }
    }
}
