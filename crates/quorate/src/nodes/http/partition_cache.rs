//! The scan of all partitions, which the metrics and the status page share.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_kafka_node::health::{OverdueShards, PartitionHealth};
use quorate_metadata::MetadataImage;
use quorate_runtime::Clock;
use quorate_types::MonoTime;

/// A result is reused for this multiple of the time that its scan took. So scans use at most a
/// tenth of a core, and the result for a small cluster is always current.
const REUSE_FACTOR: u32 = 9;

/// A result is not reused for longer, however slow the machine is.
const MAX_REUSE: Duration = Duration::from_secs(5);

pub(super) struct PartitionCache {
    default_min_isr: usize,
    clock: Clock,
    /// The last result, and when it expires.
    last: Mutex<Option<(Arc<PartitionHealth>, MonoTime)>>,
}

impl PartitionCache {
    pub(super) fn new(default_min_isr: usize) -> PartitionCache {
        PartitionCache { default_min_isr, clock: Clock::new(), last: Mutex::default() }
    }

    /// The partitions that need attention in this image, or in a recent one. It blocks during a
    /// scan.
    pub(super) fn get(
        &self,
        image: &MetadataImage,
        overdue: OverdueShards,
    ) -> Arc<PartitionHealth> {
        let mut last = self.last.lock();
        let start = self.clock.mono();
        if let Some((health, expiry)) = &*last
            && start < *expiry
        {
            return health.clone();
        }

        let health = Arc::new(PartitionHealth::scan(image, self.default_min_isr, overdue));
        let end = self.clock.mono();
        *last = Some((health.clone(), end + (end.since(start) * REUSE_FACTOR).min(MAX_REUSE)));
        health
    }
}
