//! Decides whether a copy has stalled. A *copy* is the transfer of a replica that a reassignment
//! waits for.
//!
//! 1. **A copy stalls after a timeout without progress.** It makes progress whenever its largest
//!    size so far has grown by 16 MiB. If any change counted, a copy that crawls, or that keeps
//!    beginning again, would hold up other partitions for ever. The timeout also restarts after a
//!    time without a leader, in which there was nothing to copy from.
//! 2. **The timeout is at least as long as the copy has been growing.** Otherwise a pause near the
//!    end would throw hours of work away.
//! 3. **A copy takes one of its receiver's slots, and a small copy only a fraction.** A copy that
//!    has ever stalled takes nothing. It may never end, and must not hold up other partitions.
//!
//! | State | The timeout has passed | Otherwise | Takes a slot |
//! |---|---|---|---|
//! | `Running` | `Stalled`, which is reported | `Running` | yes |
//! | `Stalled` | `Stalled` | `Resumed` | no |
//! | `Resumed` | `Stalled` | `Resumed` | no |
//!
//! A replica below 16 MiB is small. An empty replica takes 1/128 of a slot, so with the default of
//! two slots, up to 256 empty replicas move to one receiver together.

use std::time::Duration;

use quorate_types::MonoTime;

/// The growth that counts as progress, and the size from which a copy takes a whole slot.
const STEP_BYTES: u64 = 16 << 20;

/// The smallest fraction of a slot is one part.
pub(super) const PARTS_PER_SLOT: usize = 128;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum CopyState {
    #[default]
    Running,
    Stalled,
    Resumed,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CopyProgress {
    state: CopyState,
    started_at: MonoTime,
    timeout_start: MonoTime,
    /// The time of the last progress, and the size at that time.
    grown_at: MonoTime,
    grown_bytes: u64,
    /// `None` until the receiver has reported sizes.
    largest_bytes: Option<u64>,
}

impl CopyProgress {
    pub(super) fn new(now: MonoTime) -> CopyProgress {
        CopyProgress { started_at: now, timeout_start: now, grown_at: now, ..Default::default() }
    }

    /// Takes the size that the receiver has reported, if any. `timeout` learns whether the receiver
    /// has ever reported one. Returns whether the copy has now stalled for the first time.
    pub(super) fn update(
        &mut self,
        now: MonoTime,
        bytes: Option<u64>,
        has_leader: bool,
        timeout: impl Fn(bool) -> Duration,
    ) -> bool {
        self.largest_bytes = self.largest_bytes.max(bytes);
        if self.largest_bytes() - self.grown_bytes >= STEP_BYTES {
            self.grown_bytes = self.largest_bytes();
            self.grown_at = now;
            self.timeout_start = now;
        }
        if !has_leader {
            self.timeout_start = now;
        }

        let timeout =
            timeout(self.largest_bytes.is_some()).max(self.grown_at.since(self.started_at));
        let before = self.state;
        self.state = match before {
            _ if now.since(self.timeout_start) >= timeout => CopyState::Stalled,
            CopyState::Running => CopyState::Running,
            CopyState::Stalled | CopyState::Resumed => CopyState::Resumed,
        };
        (before, self.state) == (CopyState::Running, CopyState::Stalled)
    }

    pub(super) fn state(&self) -> CopyState {
        self.state
    }

    pub(super) fn age(&self, now: MonoTime) -> Duration {
        now.since(self.started_at)
    }

    pub(super) fn largest_bytes(&self) -> u64 {
        self.largest_bytes.unwrap_or(0)
    }
}

/// The parts of a slot that the copy of a replica with this size takes. An unknown size may be
/// large.
pub(super) fn slot_parts(bytes: Option<u64>) -> usize {
    let parts = bytes.unwrap_or(STEP_BYTES).div_ceil(STEP_BYTES / PARTS_PER_SLOT as u64);
    parts.clamp(1, PARTS_PER_SLOT as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::CopyState::*;
    use super::*;

    const NO_LEADER: u64 = u64::MAX;

    #[test]
    fn a_copy_follows_its_table() {
        // Each update has its second and the MiB on the receiver. The timeout is 10 s.
        let table = [
            (&[(9, 0)][..], Running, 0),
            (&[(10, 0)], Stalled, 1),
            (&[(5, 15), (10, 15)], Stalled, 1),
            (&[(5, 16), (14, 16)], Running, 0),
            // A copy that begins again makes no progress until it is larger than before.
            (&[(1, 20), (5, 0), (11, 20)], Stalled, 1),
            (&[(9, NO_LEADER), (18, 0)], Running, 0),
            (&[(9, 16), (18, 32), (35, 32)], Running, 0),
            (&[(10, 0), (11, 16)], Resumed, 1),
            (&[(10, 0), (11, 16), (22, 16)], Stalled, 1),
        ];
        for (updates, state, report_count) in table {
            let mut copy = CopyProgress::new(MonoTime::ZERO);
            let reports = updates.iter().filter(|(second, mebibytes)| {
                let now = MonoTime::ZERO + Duration::from_secs(*second);
                let bytes = (*mebibytes != NO_LEADER).then(|| mebibytes << 20);
                copy.update(now, bytes, bytes.is_some(), |_| Duration::from_secs(10))
            });
            assert_eq!((reports.count(), copy.state()), (report_count, state), "{updates:?}");
        }
    }

    #[test]
    fn a_small_copy_takes_a_fraction_of_a_slot() {
        let sizes = [Some(0), Some(1 << 20), Some(16 << 20), Some(u64::MAX), None];
        assert_eq!(sizes.map(slot_parts), [1, 8, 128, 128, 128]);
    }
}
