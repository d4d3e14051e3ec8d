//! The SlateDB database of one shard: its fence, its write buffer, and its deletion.
//!
//! SlateDB has its own fence, the *writer epoch* in its manifest. Each writer claims the next
//! epoch, and the writes of earlier ones fail from then on. So this service does not store the
//! epoch of the grant.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use anyhow::{bail, ensure};
use axum::body::Bytes;
use object_store::ObjectStoreExt;
use object_store::path::Path;
use slatedb::admin::Admin;
use slatedb::config::{CloseOptions, CompactorOptions, FlushOptions, FlushType};
use slatedb::{Db, Settings, WriteHandle};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};
use uuid::Uuid;

use crate::admission::Admission;
use crate::compaction;
use crate::integrity::find_missing_file;
use crate::storage::Storage;

/// An estimate of the memory that a buffered write needs besides its key and its value.
const WRITE_OVERHEAD_BYTES: usize = 256;

/// Limits concurrent flushes. The shards of a busy tenant fill up together. If all of them flushed
/// at once on a slow link, every upload would time out and restart, and none would ever finish.
static FLUSHES: LazyLock<Admission> = LazyLock::new(Admission::new);

/// Where the database of a shard is.
#[derive(Clone)]
pub struct Location {
    storage: Storage,
    data_id: Uuid,
    path: Path,
    /// The marker is outside `path`, so that a restore of the database does not remove it.
    damage_marker: Path,
}

/// What the storage says about a database.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Fence {
    /// The epoch of the newest writer.
    Epoch(u64),
    Deleted,
    Missing,
}

impl Location {
    pub fn new(storage: Storage, data_id: Uuid, index: i32) -> Location {
        let path = Path::from(format!("databases/{data_id}/{index}"));
        let damage_marker = Path::from(format!("damaged/{data_id}/{index}"));
        Location { storage, data_id, path, damage_marker }
    }

    /// Creates an empty database. Workers never call this.
    pub async fn create(&self) -> anyhow::Result<()> {
        Ok(self.claim(1).await?.close().await?)
    }

    /// Reads the fence from the store, never from a cache.
    pub async fn read_fence(&self) -> anyhow::Result<Fence> {
        let manifest = self.admin().read_manifest(None).await?;

        // After a deletion, an old writer can store its manifest again. The tombstone already
        // exists by then, so reading the tombstone after the manifest always detects the deletion.
        if self.is_deleted().await? {
            return Ok(Fence::Deleted);
        }

        // A claim that finds no database fails, but leaves an empty manifest with the epoch 0.
        Ok(match manifest.map(|manifest| manifest.writer_epoch()) {
            None | Some(0) => Fence::Missing,
            Some(epoch) => Fence::Epoch(epoch),
        })
    }

    pub async fn is_deleted(&self) -> anyhow::Result<bool> {
        self.storage.has_tombstone(self.data_id).await
    }

    /// The epoch that the next writer has to claim. Fails if the database is damaged or deleted.
    pub async fn read_next_epoch(&self) -> anyhow::Result<u64> {
        // Look for missing files before reading the tombstone. In the opposite order, a concurrent
        // deletion would look like damage.
        let missing = find_missing_file(&self.storage, &self.path).await?;
        let epoch = match (self.read_fence().await?, missing) {
            (Fence::Epoch(epoch), None) => epoch,
            (Fence::Deleted, _) => {
                bail!("the tenant is deleted; after a restore, run `tenant-service adopt`")
            }
            (_, missing) => {
                self.mark_damaged().await?;
                let file = missing.as_ref().unwrap_or(&self.path);
                bail!(
                    "{file} is missing from the storage; restore it, and run `tenant-service finish-restore`"
                )
            }
        };

        ensure!(
            !self.is_marked_damaged().await?,
            "{} stays closed during its restore; afterwards, run `tenant-service finish-restore`",
            self.path
        );
        Ok(epoch + 1)
    }

    /// Keeps all workers from opening the database. Half of a restore can look like a complete
    /// database with fewer writes, so only the operator can say when the restore has ended.
    pub async fn mark_damaged(&self) -> anyhow::Result<()> {
        self.storage.store.put(&self.damage_marker, "".into()).await?;
        Ok(())
    }

    pub async fn is_marked_damaged(&self) -> anyhow::Result<bool> {
        self.storage.exists(&self.damage_marker).await
    }

    /// Lets workers open the database again, unless it still lacks a file.
    pub async fn finish_restore(&self) -> anyhow::Result<()> {
        if let Some(file) = find_missing_file(&self.storage, &self.path).await? {
            bail!("{file} is still missing from the storage");
        }
        if self.is_marked_damaged().await? {
            self.storage.store.delete(&self.damage_marker).await?;
        }
        Ok(())
    }

    /// Opens the database as the writer with `epoch`. Fails unless the newest writer has the epoch
    /// before it.
    ///
    /// The database retries failed requests without a limit, so it outlasts an outage of the store.
    async fn claim(&self, epoch: u64) -> anyhow::Result<Db> {
        let settings = Settings {
            // The module `compaction` executes what the compactor schedules.
            compactor_options: Some(CompactorOptions {
                worker: None,
                // The compactor also polls while its compaction waits for a permit.
                commit_compacted_interval: Duration::from_secs(5),
                ..Default::default()
            }),
            // Without a Bloom filter, a read would fetch a large value from each small file.
            min_filter_keys: 1,
            // Poll rarely: a worker has many databases, and does not need the poll to detect a
            // successor.
            manifest_poll_interval: Duration::from_secs(5),
            ..Settings::default()
        };
        let builder = Db::builder(self.path.clone(), self.storage.store.clone());
        Ok(builder.with_settings(settings).with_expected_epoch(epoch - 1).build().await?)
    }

    /// Deletes the data. That erases the fence, so a permanent tombstone is written first.
    pub async fn delete(&self) -> anyhow::Result<()> {
        self.storage.write_tombstone(self.data_id).await?;
        self.storage.remove_all(&self.path).await
    }

    /// If the tenant was deleted while this worker was cut off or stalled, the worker may have
    /// written objects again.
    async fn remove_late_writes(&self) -> anyhow::Result<()> {
        if self.is_deleted().await? {
            self.storage.remove_all(&self.path).await?;
        }
        Ok(())
    }

    fn admin(&self) -> Admin {
        Admin::builder(self.path.clone(), self.storage.store.clone()).build()
    }
}

/// An open database. Unlike a `Db`, it also closes when it is dropped, for example because the call
/// that holds it has timed out.
pub struct Database {
    pub db: Db,
    pub location: Location,
    /// The writer epoch that this worker has claimed.
    pub epoch: u64,
    /// An upper bound on the bytes of writes that SlateDB keeps in memory, and that the next owner
    /// would replay.
    buffered_bytes: Arc<Mutex<usize>>,
    max_buffered_bytes: usize,
    stop: DropGuard,
    background: JoinHandle<anyhow::Result<()>>,
}

impl Database {
    /// Claims exactly `epoch`, and fails if another writer has claimed that epoch first.
    pub async fn open(
        location: Location,
        epoch: u64,
        max_buffered_bytes: usize,
    ) -> anyhow::Result<Database> {
        // Run the claim in its own task, so that the caller cannot cancel it. A claim that is
        // dropped halfway would leave SlateDB's tasks running.
        let opening = tokio::spawn(async move {
            let db = match location.claim(epoch).await {
                Ok(db) => db,
                Err(error) => {
                    location.remove_late_writes().await?;
                    return Err(error);
                }
            };

            let stop = CancellationToken::new();
            let background =
                tokio::spawn(run_until_closed(db.clone(), location.clone(), stop.clone()));

            // The replay of the log may have filled the buffer.
            let buffered_bytes = Arc::new(Mutex::new(max_buffered_bytes));
            let stop = stop.drop_guard();
            Ok(Database {
                db,
                location,
                epoch,
                buffered_bytes,
                max_buffered_bytes,
                stop,
                background,
            })
        });
        opening.await?
    }

    /// Waits until the buffer has room for a write, and flushes the buffer if it is full. Confirm
    /// the grant first.
    ///
    /// SlateDB has backpressure too, but inside the write. A request that gave up there would have
    /// an unknown outcome, whereas a request that gives up here has changed nothing.
    pub async fn reserve(&self, bytes: usize) -> anyhow::Result<Reservation<'_>> {
        let bytes = bytes + WRITE_OVERHEAD_BYTES;
        let mut buffered_bytes = self.buffered_bytes.clone().lock_owned().await;
        if *buffered_bytes + bytes > self.max_buffered_bytes {
            buffered_bytes = self.flush_buffer(buffered_bytes).await?;
        }

        *buffered_bytes += bytes;
        Ok(Reservation { db: &self.db, _lock: buffered_bytes })
    }

    /// Writes the buffer into a file of the database, unless this worker has lost the database.
    pub async fn flush(&self) -> anyhow::Result<()> {
        // SlateDB uploads the file before it checks its fence. That would bring back deleted data.
        ensure!(self.is_newest_writer().await?, "the database is deleted or has a newer writer");
        self.flush_buffer(self.buffered_bytes.clone().lock_owned().await).await.map(drop)
    }

    /// Flushes the buffer. May wait for other flushes, and for compactions that are behind.
    async fn flush_buffer(
        &self,
        mut buffered_bytes: OwnedMutexGuard<usize>,
    ) -> anyhow::Result<OwnedMutexGuard<usize>> {
        let permits = FLUSHES.admit(&self.location.data_id.to_string(), *buffered_bytes).await;

        // The upload continues if the caller gives up, so a separate task holds the permits.
        let db = self.db.clone();
        let flush = tokio::spawn(async move {
            db.flush_with_options(FlushOptions { flush_type: FlushType::MemTable }).await?;
            drop(permits);
            *buffered_bytes = 0;
            Ok(buffered_bytes)
        });
        flush.await?
    }

    /// Reads the writer epoch from the storage. `Db::status` is only as new as SlateDB's last poll.
    pub async fn is_newest_writer(&self) -> anyhow::Result<bool> {
        Ok(self.location.read_fence().await? == Fence::Epoch(self.epoch))
    }

    /// Closes the database without a flush. Every acknowledged write is durable in its log.
    pub async fn close(self) -> anyhow::Result<()> {
        drop(self.stop);
        self.background.await?
    }
}

/// Room for one write. No flush can come between the reservation and the write.
pub struct Reservation<'a> {
    db: &'a Db,
    _lock: OwnedMutexGuard<usize>,
}

impl Reservation<'_> {
    /// Sets or deletes a key. The write is not durable yet.
    pub async fn write(
        self,
        key: &str,
        value: Option<Bytes>,
    ) -> Result<WriteHandle, slatedb::Error> {
        match value {
            Some(value) => self.db.put(key, value).await,
            None => self.db.delete(key).await,
        }
    }
}

async fn run_until_closed(
    db: Db,
    location: Location,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let close = async {
        stop.cancelled().await;
        db.close_with_options(CloseOptions { flush_type: None }).await
    };
    let (closed, ()) = tokio::join!(close, compaction::run(&db, location.admin(), stop.clone()));

    location.remove_late_writes().await?;
    Ok(closed?)
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use tempfile::TempDir;

    use super::*;

    fn location() -> (Location, TempDir) {
        let directory = TempDir::new().unwrap();
        let path = directory.path().to_str().unwrap();
        let storage = Storage::open(path, "cluster".into()).unwrap();
        (Location::new(storage, Uuid::new_v4(), 0), directory)
    }

    async fn count_objects(location: &Location) -> usize {
        location.storage.store.list(Some(&location.path)).count().await
    }

    async fn put(database: &Database, key: &str, bytes: usize) {
        let reservation = database.reserve(bytes).await.unwrap();
        let write = reservation.write(key, Some(vec![0; bytes].into())).await.unwrap();
        write.await_durable().await.unwrap();
    }

    #[tokio::test]
    async fn a_former_owner_does_not_flush_deleted_data() {
        let (location, _directory) = location();
        let database = Database::open(location.clone(), 1, 1 << 20).await.unwrap();
        put(&database, "key", 10).await;
        location.delete().await.unwrap();

        assert!(database.flush().await.is_err());
        assert_eq!(count_objects(&location).await, 0);
    }

    #[tokio::test]
    async fn compactions_let_writes_continue_beyond_the_limit_of_uncompacted_files() {
        let (location, _directory) = location();
        let database = Database::open(location, 1, 1).await.unwrap();
        let writes = async {
            for _ in 0..Settings::default().l0_max_ssts + 2 {
                put(&database, "key", 10).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(120), writes).await.unwrap();
    }

    #[tokio::test]
    async fn a_database_that_lacks_a_table_or_a_part_of_its_log_does_not_open() {
        for (directory, position_from_end) in [("compacted", 1), ("wal", 2)] {
            let (location, _directory) = location();
            let database = Database::open(location.clone(), 1, 1 << 20).await.unwrap();
            put(&database, "a", 10).await;
            database.flush().await.unwrap();
            put(&database, "b", 10).await;
            put(&database, "c", 10).await;
            database.close().await.unwrap();
            assert_eq!(location.read_next_epoch().await.unwrap(), 2);

            let store = &location.storage.store;
            let listing = store.list(Some(&location.path.clone().join(directory)));
            let mut files: Vec<_> = listing.map(|file| file.unwrap().location).collect().await;
            files.sort();
            let lost = &files[files.len() - position_from_end];
            store.delete(lost).await.unwrap();

            let error = location.read_next_epoch().await.unwrap_err().to_string();
            assert!(error.contains(lost.as_ref()), "{error}");
        }
    }

    #[tokio::test]
    async fn a_dropped_database_closes() {
        let (location, _directory) = location();
        let mut status = Database::open(location, 1, 1 << 20).await.unwrap().db.subscribe();
        status.wait_for(|status| status.close_reason.is_some()).await.unwrap();
    }

    #[tokio::test]
    async fn a_full_buffer_is_flushed_before_the_next_write() {
        let (location, _directory) = location();
        let database = Database::open(location, 1, 25_000).await.unwrap();
        for (key, file_count) in [("a", 0), ("b", 0), ("c", 1), ("d", 1), ("e", 2)] {
            put(&database, key, 10_000).await;
            assert_eq!(database.db.manifest().l0().len(), file_count, "{key}");
        }
    }

    #[tokio::test]
    async fn a_worker_that_wakes_inside_open_does_not_fence_the_owner() {
        let (location, _directory) = location();
        location.create().await.unwrap();
        let frozen_epoch = location.read_next_epoch().await.unwrap();
        let owner = location.claim(2).await.unwrap();

        assert!(location.claim(frozen_epoch).await.is_err());
        assert_eq!(location.read_fence().await.unwrap(), Fence::Epoch(2));
        owner.put("key", "value").await.unwrap().await_durable().await.unwrap();
    }

    #[tokio::test]
    async fn a_successor_shows_in_the_epoch_and_fences_writes() {
        let (location, _directory) = location();
        let old = location.claim(1).await.unwrap();
        let _new = location.claim(2).await.unwrap();

        assert_eq!(location.read_fence().await.unwrap(), Fence::Epoch(2));
        let write = async { old.put("key", "value").await?.await_durable().await };
        assert!(write.await.is_err());
    }

    #[tokio::test]
    async fn a_database_that_reappears_after_its_deletion_confirms_nobody() {
        let (location, _directory) = location();
        location.claim(1).await.unwrap().close().await.unwrap();
        location.delete().await.unwrap();
        assert_eq!(count_objects(&location).await, 0);

        let _woken = location.claim(1).await.unwrap();
        assert_eq!(location.read_fence().await.unwrap(), Fence::Deleted);
    }
}
