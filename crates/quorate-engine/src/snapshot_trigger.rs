//! Determines when a snapshot is due.

use std::time::Duration;

use quorate_types::MonoTime;

/// A snapshot is due after a number of bytes of log, or some time after the last snapshot.
///
/// The log must also grow by a multiple of the size of the last snapshot, so that the snapshots of
/// a large cluster cost no more than its log.
#[derive(Debug, Clone)]
pub struct SnapshotTrigger {
    max_bytes: u64,
    expansion_factor: u64,
    max_interval: Option<Duration>,
    /// The size of the last snapshot.
    last_snapshot_bytes: u64,
    applied_bytes: u64,
    last_snapshot_at: MonoTime,
    has_new_records: bool,
}

impl SnapshotTrigger {
    /// Kafka's default for `metadata.log.max.record.bytes.between.snapshots`.
    pub const DEFAULT_MAX_BYTES: u64 = 20 * 1024 * 1024;
    /// Kafka's default for `metadata.log.max.snapshot.interval.ms`.
    pub const DEFAULT_MAX_INTERVAL: Duration = Duration::from_secs(3600);
    /// By default, the log must grow by the size of the last snapshot.
    pub const DEFAULT_EXPANSION_FACTOR: u64 = 1;

    /// A snapshot is due after `max_bytes` of log, or `max_interval` after the last snapshot. Zero
    /// disables a limit.
    pub fn new(
        max_bytes: u64,
        expansion_factor: u64,
        max_interval: Duration,
        now: MonoTime,
    ) -> SnapshotTrigger {
        SnapshotTrigger {
            max_bytes,
            expansion_factor,
            max_interval: if max_interval.is_zero() { None } else { Some(max_interval) },
            last_snapshot_bytes: 0,
            applied_bytes: 0,
            last_snapshot_at: now,
            has_new_records: false,
        }
    }

    /// Adds applied bytes of the log.
    pub fn add_applied_bytes(&mut self, bytes: u64) {
        self.applied_bytes = self.applied_bytes.saturating_add(bytes);
        self.has_new_records |= bytes > 0;
    }

    /// Whether a snapshot is due now: not if there are no new records.
    pub fn is_snapshot_due(&self, now: MonoTime) -> bool {
        let growth = self.last_snapshot_bytes.saturating_mul(self.expansion_factor);
        let has_enough_bytes =
            self.max_bytes > 0 && self.applied_bytes >= self.max_bytes.max(growth);
        let is_old = self.max_interval.is_some_and(|age| now.since(self.last_snapshot_at) >= age);
        self.has_new_records && (has_enough_bytes || is_old)
    }

    /// A snapshot is started. The bytes applied so far do not count for the next snapshot, even if
    /// this snapshot fails.
    pub fn on_snapshot_started(&mut self, now: MonoTime) {
        self.applied_bytes = 0;
        self.last_snapshot_at = now;
        self.has_new_records = false;
    }

    /// A snapshot of that size was written.
    pub fn on_snapshot_written(&mut self, size: u64) {
        self.last_snapshot_bytes = size;
    }

    /// A snapshot of that size was loaded. It counts like a written snapshot.
    pub fn restart_snapshot_schedule(&mut self, now: MonoTime, size: u64) {
        self.on_snapshot_started(now);
        self.on_snapshot_written(size);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn a_snapshot_is_due_after_enough_bytes_or_time() {
        let mut trigger = SnapshotTrigger::new(100, 1, HOUR, MonoTime::ZERO);
        assert!(!trigger.is_snapshot_due(MonoTime::ZERO + HOUR), "nothing was applied");
        trigger.add_applied_bytes(99);
        assert!(!trigger.is_snapshot_due(MonoTime::ZERO));
        assert!(trigger.is_snapshot_due(MonoTime::ZERO + HOUR));
        trigger.add_applied_bytes(1);
        assert!(trigger.is_snapshot_due(MonoTime::ZERO));
    }

    #[test]
    fn a_snapshot_resets_both_limits() {
        let mut trigger = SnapshotTrigger::new(100, 1, HOUR, MonoTime::ZERO);
        trigger.add_applied_bytes(100);
        trigger.on_snapshot_started(MonoTime(5));
        assert!(!trigger.is_snapshot_due(MonoTime(5) + HOUR));
        trigger.add_applied_bytes(200);
        assert!(trigger.is_snapshot_due(MonoTime(6)));
        trigger.restart_snapshot_schedule(MonoTime(6), 100);
        trigger.add_applied_bytes(1);
        assert!(!trigger.is_snapshot_due(MonoTime(5) + HOUR));
        assert!(trigger.is_snapshot_due(MonoTime(6) + HOUR));
    }

    #[test]
    fn the_log_grows_by_the_size_of_the_last_snapshot_before_the_next() {
        let mut trigger = SnapshotTrigger::new(100, 1, HOUR, MonoTime::ZERO);
        trigger.on_snapshot_written(250);
        trigger.add_applied_bytes(249);
        assert!(!trigger.is_snapshot_due(MonoTime::ZERO));
        trigger.add_applied_bytes(1);
        assert!(trigger.is_snapshot_due(MonoTime::ZERO));
        trigger.restart_snapshot_schedule(MonoTime::ZERO, 500);
        trigger.add_applied_bytes(499);
        assert!(!trigger.is_snapshot_due(MonoTime::ZERO), "after a restart too");
    }

    #[test]
    fn the_expansion_factor_multiplies_the_size_of_the_last_snapshot() {
        let mut trigger = SnapshotTrigger::new(100, 4, HOUR, MonoTime::ZERO);
        trigger.on_snapshot_written(250);
        trigger.add_applied_bytes(999);
        assert!(!trigger.is_snapshot_due(MonoTime::ZERO));
        trigger.add_applied_bytes(1);
        assert!(trigger.is_snapshot_due(MonoTime::ZERO));
    }

    #[test]
    fn zero_disables_a_limit() {
        let mut trigger = SnapshotTrigger::new(0, 1, Duration::ZERO, MonoTime::ZERO);
        trigger.add_applied_bytes(u64::MAX);
        assert!(!trigger.is_snapshot_due(MonoTime(u64::MAX)));
    }
}
