//! Gives the partitions of a stopping node to followers whose states can serve at once.
//!
//! A follower is in the ISR however far its state lags, and the controller knows nothing of states.
//! So a node with states takes these steps for each partition before its controlled shutdown:
//!
//! | The states of the in-sync followers | The leader |
//! |---|---|
//! | all keep up, or none could | leaves the choice to the controller |
//! | some keep up | offers the partition to those |
//! | none keeps up, but one runs | slows its commands, so that this state catches up |
//! | none keeps up, but one is being restored | waits |
//!
//! The steps end early if the states come no closer, or if no controller responds.

use std::time::Duration;

use quorate_types::MonoTime;

use super::replica_table::ReplicaTable;
use super::store_monitor::StoreMonitor;

/// The heartbeats cause a tick at least every 500 ms.
const STEP_INTERVAL: Duration = Duration::from_millis(400);

/// An idle follower reports its state within about half of this time.
const MAX_TIME_WITHOUT_PROGRESS: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct PlannedStop {
    next_step: MonoTime,
    deadline: MonoTime,
    /// The fewest entries that the awaited states have lacked, and when.
    least_gap: (i64, MonoTime),
    /// The number of partitions in that gap.
    awaited: usize,
    pub last_response: MonoTime,
}

impl PlannedStop {
    pub(super) fn new(now: MonoTime, deadline: MonoTime) -> PlannedStop {
        PlannedStop {
            next_step: now,
            deadline,
            least_gap: (i64::MAX, now),
            awaited: 0,
            last_response: now,
        }
    }

    /// Takes the steps that are due. Returns whether the controlled shutdown may begin.
    pub(super) fn advance(
        &mut self,
        now: MonoTime,
        table: &ReplicaTable,
        monitor: &mut StoreMonitor,
    ) -> bool {
        if now < self.next_step {
            return false;
        }
        self.next_step = now + STEP_INTERVAL;

        let metadata = table.metadata();
        let (mut has_offers, mut count, mut gap) = (false, 0, 0_i64);
        for (id, _) in metadata.image.topics().leaders_on(metadata.broker) {
            let Some(isr) = table.isr(id) else { continue };
            isr.update(|isr| {
                let ready = isr.successors(None).len();
                let awaited = isr.best_cold_state().filter(|_| ready == 0);
                isr.is_slowed = awaited.flatten().is_some();
                if let Some(applied) = awaited {
                    gap = gap.saturating_add(applied.map_or(i64::MAX, |end| isr.log_end() - end));
                    count += 1;
                } else if (1..isr.members().len() - 1).contains(&ready) {
                    monitor.offer(id, isr, None);
                    has_offers = true;
                }
            });
        }

        // A restore shows no progress, but fails by itself if it makes none.
        if std::mem::replace(&mut self.awaited, count) != count
            || gap < self.least_gap.0
            || gap == i64::MAX
        {
            self.least_gap = (gap, self.last_response);
        }
        (count == 0 && !has_offers)
            || now >= self.deadline.min(self.least_gap.1 + MAX_TIME_WITHOUT_PROGRESS)
    }
}
