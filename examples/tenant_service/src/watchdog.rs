//! Decides when a worker gives up a shard whose storage does not work.
//!
//! A release is final: only a controller can have the shard opened again. So the database stays
//! open and retries, and the shard is released only in these cases:
//!
//! - The database has closed itself. Its fence is then in doubt, because a writer epoch does not
//!   say who has claimed it. Claiming the next epoch could fence a successor that has a lease.
//! - The database has vanished, is being restored, or was deleted while this worker was cut off.
//!   It must not write again.
//! - The storage has stalled for [`STALL_TIMEOUT`], and another worker can take the shard over.

use std::time::Duration;

use quorate::shards::{Grant, ShardOwner, WorkerHandle};
use slatedb::{CloseReason, Db};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::database::{Fence, Location};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Reading the fence takes several requests, so most checks only look for the tombstone.
const FENCE_INTERVAL: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long the storage may stall before a shard is released. A worker cannot distinguish a local
/// fault from an outage of the whole storage, in which moving shards only delays the recovery.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);

/// After this long without a response, the controllers count as unreachable. The active controller
/// normally responds at least once a second.
const MAX_CONTACT_AGE: Duration = Duration::from_secs(2);

/// Keeps publishing whether a controller could give a released shard to another worker.
pub async fn watch_cluster(
    worker: WorkerHandle<impl ShardOwner>,
    can_hand_over: watch::Sender<bool>,
) {
    loop {
        // Use the last contact, not the lease: a lease stays valid for almost a session timeout
        // after the controllers have failed.
        let contact_age = worker.status().await.since_controller_contact;
        let has_controller = contact_age.is_some_and(|age| age < MAX_CONTACT_AGE);

        let image = worker.metadata().image;
        let has_successor = image.brokers().any(|other| {
            other.id != worker.id() && other.is_active() && image.shard_room(other.id) > 0
        });

        can_hand_over.send_replace(has_controller && has_successor);
        sleep(POLL_INTERVAL).await;
    }
}

/// Watches one shard until it closes, also if no request arrives.
pub async fn watch_shard(
    db: Db,
    location: Location,
    grant: Grant,
    can_hand_over: watch::Receiver<bool>,
) {
    tokio::select! {
        // Check the grant first: a regular close of the shard also closes the database, and must
        // not be reported as a fault.
        biased;
        () = grant.closing() => {}
        Some(reason) = wait_for_close(&db) => {
            grant.release(format!("the database has closed itself: {reason:?}"));
        }
        reason = wait_for_fault(&db, &location, &grant, can_hand_over) => grant.release(reason),
    }
}

async fn wait_for_close(db: &Db) -> Option<CloseReason> {
    let mut status = db.subscribe();
    status.wait_for(|status| status.close_reason.is_some()).await.ok()?.close_reason
}

/// Returns why the shard has to be released: the database is gone, or a check of the storage is
/// overdue while the shard can be handed over.
async fn wait_for_fault(
    db: &Db,
    location: &Location,
    grant: &Grant,
    mut can_hand_over: watch::Receiver<bool>,
) -> String {
    let mut fence_read_at = Instant::now();
    loop {
        sleep(CHECK_INTERVAL).await;

        // The flush tests the storage if writes are pending. The reads test it for an idle shard.
        let try_check = || async {
            db.flush().await?;
            if location.is_deleted().await? || fence_read_at.elapsed() >= FENCE_INTERVAL {
                return read_fence_unless_damaged(location).await.map(Some);
            }
            Ok(None)
        };
        let check = async {
            loop {
                match try_check().await {
                    Ok(fence) => return fence,
                    Err(_) => sleep(POLL_INTERVAL).await,
                }
            }
        };
        let should_release = async {
            sleep(STALL_TIMEOUT).await;
            can_hand_over.wait_for(|can| *can).await.is_ok()
        };
        let fence = tokio::select! {
            fence = check => fence,
            true = should_release => return format!("the storage has not worked for {STALL_TIMEOUT:?}"),
        };

        let Some(fence) = fence else { continue };
        fence_read_at = Instant::now();
        match fence {
            Fence::Missing => {
                return "the database is missing from the storage, or is being restored".to_owned();
            }
            // A worker with a lease learns of the deletion from the controller.
            Fence::Deleted if grant.check().is_err() => return "the tenant is deleted".to_owned(),
            Fence::Deleted | Fence::Epoch(_) => {}
        }
    }
}

/// A database that is being restored counts as missing.
async fn read_fence_unless_damaged(location: &Location) -> anyhow::Result<Fence> {
    if location.is_marked_damaged().await? {
        return Ok(Fence::Missing);
    }
    location.read_fence().await
}
