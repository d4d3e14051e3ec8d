//! Decides when a leader's next batch waits for the writers of the last one.
//!
//! A busy writer sends its next write as soon as the last one is acknowledged. If the first such
//! write began a batch, all others would wait for two commits, its and their own. So the leader
//! lingers for a moment, as the journal of ext4 does:
//!
//! 1. **The wait ends when nearly all of those writers are back,** and at the latest after half of
//!    the time that their commit has taken.
//! 2. **The leader waits only if the writers of the last few batches have returned that quickly.**
//!    So writers that pause, or go on to other partitions, delay nobody.
//! 3. **More writes never wait for fewer.**

use std::ops::Range;
use std::time::Duration;

use quorate_types::{MonoTime, Offset};

const MAX_WAIT: Duration = Duration::from_millis(10);
const MIN_QUICK_BATCHES: u8 = 3;

#[derive(Debug, Default)]
pub(crate) struct Linger {
    /// The batch that is not committed yet, and when it was appended.
    appended: Option<(Range<Offset>, MonoTime)>,
    committed: Range<Offset>,
    /// How many more writers of that batch must return, and until when.
    missing: usize,
    until: MonoTime,
    quick_batches: u8,
    is_worth_waiting: bool,
}

impl Linger {
    pub(crate) fn on_appended(&mut self, now: MonoTime, batch: Range<Offset>) {
        self.appended = Some((batch, now));
    }

    /// A write has arrived whose writer's last entry is at this offset.
    pub(crate) fn on_write(&mut self, now: MonoTime, last_of_writer: Option<Offset>) {
        if now < self.until && last_of_writer.is_some_and(|at| self.committed.contains(&at)) {
            self.missing = self.missing.saturating_sub(1);
        }
    }

    /// `queued` writes wait for the next batch.
    pub(crate) fn on_high_watermark(&mut self, now: MonoTime, end: Offset, queued: usize) {
        let Some((batch, appended_at)) = self.appended.take_if(|(batch, _)| batch.end <= end)
        else {
            return;
        };
        self.quick_batches =
            if self.missing == 0 { self.quick_batches.saturating_add(1) } else { 0 };

        let count = (batch.end - batch.start) as usize;
        self.is_worth_waiting = self.quick_batches >= MIN_QUICK_BATCHES && queued <= count;
        self.missing = count - count / 8;
        self.until = now + (now.since(appended_at) / 2).min(MAX_WAIT);
        self.committed = batch;
    }

    /// The end of the wait, unless a batch may begin now.
    pub(crate) fn waits_until(&self, now: MonoTime) -> Option<MonoTime> {
        (self.is_worth_waiting && self.missing > 0 && now < self.until).then_some(self.until)
    }
}
