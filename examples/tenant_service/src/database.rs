//! The SlateDB database of one shard: its fence, and its deletion.
//!
//! SlateDB has its own fence, the *writer epoch* in its manifest. Each writer claims the next epoch, and the writes of earlier
//! ones fail from then on. So this service does not store the epoch of the grant.

use std::sync::Arc;

use anyhow::ensure;
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use slatedb::Db;
use slatedb::admin::Admin;

/// Where the database of a shard is.
#[derive(Clone)]
pub struct Location {
    store: Arc<dyn ObjectStore>,
    path: Path,
    tombstone: Path,
}

impl Location {
    /// `name` must contain the id of the topic: a tenant that is created again has the same name as before.
    pub fn new(store: Arc<dyn ObjectStore>, name: &str) -> Location {
        let path = Path::from(format!("databases/{name}"));
        Location { store, path, tombstone: Path::from(format!("tombstones/{name}")) }
    }

    /// The epoch of the newest writer, or 0 for a new database. It is read from the store, never from a cache.
    ///
    /// Returns `None` if the database is deleted.
    pub async fn read_epoch(&self) -> anyhow::Result<Option<u64>> {
        let admin = Admin::builder(self.path.clone(), self.store.clone()).build();
        let epoch = admin.read_manifest(None).await?.map_or(0, |manifest| manifest.writer_epoch());

        // After a deletion, an old writer can store its manifest again. The tombstone is older than such a manifest, so it is
        // read second.
        Ok(if self.is_deleted().await? { None } else { Some(epoch) })
    }

    pub async fn is_deleted(&self) -> anyhow::Result<bool> {
        match self.store.head(&self.tombstone).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Opens the database as the writer with `epoch`. Fails unless the newest writer has the epoch before it.
    ///
    /// The database retries failed requests without a limit, so it outlasts an outage of the store.
    pub async fn claim(&self, epoch: u64) -> anyhow::Result<Db> {
        ensure!(epoch > 0, "the first writer has the epoch 1");
        let builder = Db::builder(self.path.clone(), self.store.clone());
        Ok(builder.with_expected_epoch(epoch - 1).build().await?)
    }

    /// Deletes the data. That erases the fence, so a tombstone takes its place first, and stays.
    pub async fn delete(&self) -> anyhow::Result<()> {
        self.store.put(&self.tombstone, "".into()).await?;

        let paths = self.store.list(Some(&self.path)).map_ok(|object| object.location);
        self.store.delete_stream(paths.boxed()).try_for_each(|_| async { Ok(()) }).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use object_store::memory::InMemory;

    use super::*;

    fn location() -> Location {
        Location::new(Arc::new(InMemory::new()), "topic/0")
    }

    #[tokio::test]
    async fn a_worker_that_wakes_inside_open_does_not_fence_the_owner() {
        let location = location();
        let frozen_epoch = location.read_epoch().await.unwrap().unwrap() + 1;
        let owner = location.claim(1).await.unwrap();

        assert!(location.claim(frozen_epoch).await.is_err());
        assert_eq!(location.read_epoch().await.unwrap(), Some(1));
        owner.put("key", "value").await.unwrap().await_durable().await.unwrap();
    }

    #[tokio::test]
    async fn a_successor_shows_in_the_epoch_and_fences_writes() {
        let location = location();
        let old = location.claim(1).await.unwrap();
        let _new = location.claim(2).await.unwrap();

        assert_eq!(location.read_epoch().await.unwrap(), Some(2));
        let write = async { old.put("key", "value").await?.await_durable().await };
        assert!(write.await.is_err());
    }

    #[tokio::test]
    async fn a_database_that_reappears_after_its_deletion_confirms_nobody() {
        let location = location();
        location.claim(1).await.unwrap().close().await.unwrap();
        location.delete().await.unwrap();
        assert_eq!(location.store.list(Some(&location.path)).count().await, 0);

        let _woken = location.claim(1).await.unwrap();
        assert_eq!(location.read_epoch().await.unwrap(), None);
    }
}
