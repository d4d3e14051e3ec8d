//! Lets the databases of a worker take turns to compact.
//!
//! A compaction buffers parts of all its input files and of its output. The shards of a busy tenant
//! fill up together, so by default they would all need that memory at once. Here each database only
//! schedules its compactions, and executes them while it holds one of a few permits.

use std::time::Duration;

use slatedb::admin::Admin;
use slatedb::compactor::CompactionStatus;
use slatedb::config::CompactionWorkerOptions;
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// The memory that these permits protect is that of the whole process.
static PERMITS: Semaphore = Semaphore::const_new(4);

const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(5);
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Executes the compactions of one database until `stop` is cancelled.
pub async fn run(database: Admin, stop: CancellationToken) {
    let wait_for_turn = async || {
        loop {
            sleep(IDLE_POLL_INTERVAL).await;
            if has_compaction(&database, &[CompactionStatus::Scheduled]).await {
                return PERMITS.acquire().await;
            }
        }
    };

    while let Some(_permit) = stop.run_until_cancelled(wait_for_turn()).await {
        if let Err(error) = execute_scheduled(&database, stop.child_token()).await {
            tracing::warn!("a compaction has failed, and will be retried: {error}");
        }
    }
}

async fn execute_scheduled(
    database: &Admin,
    stop: CancellationToken,
) -> Result<(), slatedb::Error> {
    // With eight inputs, a compaction needs about 64 MiB.
    let options = CompactionWorkerOptions {
        compactions_poll_interval: BUSY_POLL_INTERVAL,
        max_concurrent_compactions: 1,
        max_subcompactions: 1,
        max_fetch_tasks: 1,
        bytes_to_fetch: 1 << 20,
        max_sst_size: 32 << 20,
        min_filter_keys: 1,
        ..CompactionWorkerOptions::default()
    };
    let mut worker = Box::pin(database.run_compaction_worker_with_options(stop.clone(), options));

    let finished = async {
        let unfinished = [CompactionStatus::Scheduled, CompactionStatus::Running];
        while has_compaction(database, &unfinished).await {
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

/// An error counts as no compaction. The watchdog reports a storage that fails.
async fn has_compaction(database: &Admin, statuses: &[CompactionStatus]) -> bool {
    let Ok(Some(compactions)) = database.read_compactions(None).await else {
        return false;
    };
    compactions.recent_compactions().any(|compaction| statuses.contains(&compaction.status()))
}
