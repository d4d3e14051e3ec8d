//! Keeps the entries of clients and leaders from taking the last bytes of a directory.
//!
//! A directory is measured only once a second, and a fast writer can fill a small disk meanwhile.
//! So each measurement grants a budget, from which every append pays.
//!
//! 1. **Entries may take the space above the minimum.** The last append may overdraw the budget if
//!    it fits the disk, or a large entry would be refused although there is room.
//! 2. **A quarter of the budget causes the next measurement.** So a writer rarely meets the limit,
//!    and a storage that writes several bytes for each byte of an entry is noticed in time.
//! 3. **The tail of a new leader's log may take most of the minimum.** A follower joins the ISR
//!    only with that tail, and without an ISR a restarted leader serves no reads and cannot trim.
//! 4. **A failed or hung measurement grants any budget, unless the directory is out of space.** The
//!    broker must keep running without measurements, but a full disk may be why they fail.
//! 5. **All directories together may take only what rule 3 allows one.** They may lie on one disk,
//!    and then measure the same free space. A limit as low as that of rule 1 would let a busy
//!    directory starve a nearly full one on another disk.
//! 6. **The import of a backup leaves the reserve,** as a copy does. So it stops no other topic.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_types::DiskSpace;

/// What an append stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Append {
    Entries,
    /// Rule 3.
    Tail,
    /// Rule 6.
    Import {
        reserve_percent: u64,
    },
}

/// The budget of one directory. The default has no limit.
#[derive(Debug, Default)]
pub(super) struct WriteBudget {
    written_here: u64,
    written_by_broker: Arc<AtomicU64>,
    last: Option<Grant>,
}

/// The bytes of all admitted appends, in one directory and in all directories of its broker.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Written {
    here: u64,
    by_broker: u64,
}

#[derive(Debug)]
struct Grant {
    space: DiskSpace,
    /// What was written when the measurement began.
    start: Written,
    has_requested_next: bool,
}

impl Grant {
    fn budget(&self, append: Append) -> u64 {
        let min_bytes = self.space.min_available_bytes();
        let kept = match append {
            Append::Entries => min_bytes,
            Append::Tail => min_bytes / 4,
            Append::Import { reserve_percent } => {
                min_bytes.max(self.space.total_bytes / 100 * reserve_percent)
            }
        };
        self.space.available_bytes.saturating_add(1).saturating_sub(kept)
    }
}

impl WriteBudget {
    /// The budget of another directory of the same broker.
    pub(super) fn sibling(&self) -> WriteBudget {
        WriteBudget { written_by_broker: self.written_by_broker.clone(), ..WriteBudget::default() }
    }

    /// Pass this value to [`on_measured`](Self::on_measured) after the measurement that begins now.
    pub(super) fn written(&self) -> Written {
        let by_broker = self.written_by_broker.load(Ordering::Relaxed);
        Written { here: self.written_here, by_broker }
    }

    /// `space` is `None` if the measurement has failed.
    pub(super) fn on_measured(&mut self, start: Written, space: Option<DiskSpace>) {
        if space.is_some() || !self.is_out_of_space() {
            self.last = space.map(|space| Grant { space, start, has_requested_next: false });
        }
    }

    pub(super) fn is_out_of_space(&self) -> bool {
        self.last.as_ref().is_some_and(|grant| grant.space.is_out_of_space())
    }

    pub(super) fn room(&self) -> u64 {
        self.last.as_ref().map_or(u64::MAX, |grant| grant.budget(Append::Entries))
    }

    /// Returns whether the append may be made, and then counts its bytes.
    pub(super) fn admit(&mut self, append: Append, bytes: u64) -> bool {
        let count = |by_broker: u64| {
            let has_budget = |grant: &Grant| {
                let used_by_broker = by_broker - grant.start.by_broker;
                self.written_here - grant.start.here < grant.budget(append)
                    && used_by_broker < grant.budget(Append::Tail)
                    && used_by_broker + bytes <= grant.space.available_bytes
            };
            self.last.as_ref().is_none_or(has_budget).then_some(by_broker + bytes)
        };
        let is_admitted =
            self.written_by_broker.try_update(Ordering::Relaxed, Ordering::Relaxed, count).is_ok();
        if is_admitted {
            self.written_here += bytes;
        }
        is_admitted
    }

    /// Rule 2. Returns `true` at most once for each measurement.
    pub(super) fn take_measurement_request(&mut self) -> bool {
        let Some(grant) = &mut self.last else {
            return false;
        };
        self.written_here - grant.start.here > grant.budget(Append::Entries) / 4
            && !std::mem::replace(&mut grant.has_requested_next, true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A directory whose minimum is 2,000 bytes.
    fn with_available(available_bytes: u64) -> WriteBudget {
        let mut budget = WriteBudget::default();
        budget.on_measured(
            budget.written(),
            Some(DiskSpace { available_bytes, total_bytes: 100_000 }),
        );
        budget
    }

    fn admitted(budget: &mut WriteBudget, append: Append) -> usize {
        (0..1000).take_while(|_| budget.admit(append, 100)).count()
    }

    #[test]
    fn entries_stop_at_the_minimum_and_tails_at_a_quarter_of_it() {
        for (available, expected) in
            [(3000, [11, 15]), (2000, [1, 15]), (1999, [0, 15]), (499, [0, 0])]
        {
            let mut budget = with_available(available);
            let counts = [Append::Entries, Append::Tail].map(|kind| admitted(&mut budget, kind));
            assert_eq!(counts, expected, "{available}");
        }
    }

    #[test]
    fn an_import_leaves_the_reserve_to_other_entries() {
        let mut budget = with_available(11_000);
        let kinds = [Append::Import { reserve_percent: 10 }, Append::Entries];
        assert_eq!(kinds.map(|kind| admitted(&mut budget, kind)), [11, 80]);
    }

    #[test]
    fn an_append_that_does_not_fit_the_disk_is_refused() {
        let mut budget = with_available(3000);
        assert_eq!([3001, 3000].map(|bytes| budget.admit(Append::Entries, bytes)), [false, true]);
    }

    #[test]
    fn a_failed_measurement_lifts_the_limit_unless_the_directory_is_out_of_space() {
        for (available, expected) in [(2000, 1000), (1999, 0)] {
            let mut budget = with_available(available);
            budget.on_measured(budget.written(), None);
            assert_eq!(admitted(&mut budget, Append::Entries), expected);
        }
    }

    #[test]
    fn directories_together_leave_a_quarter_of_the_minimum() {
        let mut first = with_available(3000);
        let mut second = first.sibling();
        let mut third = first.sibling();
        for budget in [&mut second, &mut third] {
            budget.on_measured(budget.written(), first.last.as_ref().map(|grant| grant.space));
        }
        let counts =
            [&mut first, &mut second, &mut third].map(|budget| admitted(budget, Append::Entries));
        assert_eq!(counts, [11, 11, 4]);
    }

    #[test]
    fn a_quarter_of_the_budget_requests_one_measurement() {
        let mut budget = with_available(3000);
        let requests = [(); 4].map(|()| {
            budget.admit(Append::Entries, 100);
            budget.take_measurement_request()
        });
        assert_eq!(requests, [false, false, true, false]);
    }
}
