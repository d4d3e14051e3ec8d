//! Lets the databases of a worker take turns to compact.
//!
//! A compaction buffers parts of all its input files and of its output. The shards of a busy tenant
//! fill up together, so by default they would all need that memory at once. Here each database only
//! schedules its compactions, and executes them while it holds one of a few permits.

use std::time::Duration;

use slatedb::Db;
use slatedb::admin::Admin;
use slatedb::compactor::CompactionStatus;
use slatedb::config::{CompactionWorkerOptions, SizeTieredCompactionSchedulerOptions};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// Limits concurrent compactions. It is global because all databases share the process's memory.
static PERMITS: Semaphore = Semaphore::const_new(2);

const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(5);
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// After this time a database gives its permit back between two compactions. Otherwise a few
/// databases whose compactions keep failing would stop all others.
const TURN: Duration = Duration::from_secs(10);

/// Executes the compactions of one database until `stop` is cancelled.
pub async fn run(db: &Db, admin: Admin, stop: CancellationToken) {
    let wait_for_turn = async || {
        loop {
            sleep(IDLE_POLL_INTERVAL).await;
            if may_need_compaction(db)
                && has_compaction(&admin, &[CompactionStatus::Scheduled]).await
            {
                return PERMITS.acquire().await;
            }
        }
    };

    while let Some(_permit) = stop.run_until_cancelled(wait_for_turn()).await {
        if let Err(error) = execute_scheduled(&admin, stop.child_token()).await {
            tracing::warn!("a compaction has failed, and will be retried: {error}");
        }
    }
}

async fn execute_scheduled(admin: &Admin, stop: CancellationToken) -> Result<(), slatedb::Error> {
    // With eight inputs, a compaction needs about 64 MiB.
    let options = CompactionWorkerOptions {
        compactions_poll_interval: 2 * BUSY_POLL_INTERVAL,
        max_concurrent_compactions: 1,
        max_subcompactions: 1,
        max_fetch_tasks: 1,
        bytes_to_fetch: 1 << 20,
        max_sst_size: 16 << 20,
        min_filter_keys: 1,
        ..CompactionWorkerOptions::default()
    };
    let mut worker = Box::pin(admin.run_compaction_worker_with_options(stop.clone(), options));

    let finished = async {
        let unfinished = [CompactionStatus::Scheduled, CompactionStatus::Running];
        let start = Instant::now();
        while start.elapsed() < TURN && has_compaction(admin, &unfinished).await {
            sleep(BUSY_POLL_INTERVAL).await;
        }
        while has_compaction(admin, &[CompactionStatus::Running]).await {
            sleep(BUSY_POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        result = &mut worker => return result,
        () = finished => stop.cancel(),
    }

    // Dropping the future would leave its tasks running.
    worker.await
}

/// Checks only the manifest in memory, so that most idle databases send no request to the storage.
fn may_need_compaction(db: &Db) -> bool {
    let manifest = db.manifest();
    let min_inputs = SizeTieredCompactionSchedulerOptions::default().min_compaction_sources;
    manifest.l0().len() >= min_inputs || manifest.compacted().len() >= min_inputs
}

/// Whether a compaction has one of `statuses`. Returns `false` after a read error, because the
/// watchdog handles storage failures.
async fn has_compaction(admin: &Admin, statuses: &[CompactionStatus]) -> bool {
    let Ok(Some(compactions)) = admin.read_compactions(None).await else {
        return false;
    };
    compactions.recent_compactions().any(|compaction| statuses.contains(&compaction.status()))
}
