//! The steps that keep the controllers and the shared directory in agreement.
//!
//! The directory has a random id. The manager's tables record that id, the directory's path, and
//! which shards have a file, so another directory, a copy or a missing file is an error. However, a
//! new cluster accepts any directory, and so do controllers that are restored from a backup from
//! before the first worker.

use std::collections::BTreeMap;
use std::fs;
use std::hash::{BuildHasher, RandomState};

use anyhow::{Context, ensure};
use quorate::ManagerClient;
use quorate::metadata::MetadataImage;

use super::catalog::{Catalog, Files, Request, STORAGE, StorageIdentity, files_of};
use super::storage::{
    Description, Directory, ID_FILE, Log, Storage, read_first, to_line, tombstone_of,
};

/// Added to the newest stored epoch when a store is adopted. The margin exceeds the epoch of any
/// grant, so it also fences an old worker that has not written its epoch to the file yet.
const EPOCH_MARGIN: i64 = 1 << 31;

/// Binds the cluster to this storage, and fails if the cluster already uses another storage. In a
/// mistyped directory, every shard would look new.
pub(super) async fn bind_storage(
    catalog: &ManagerClient<Catalog>,
    storage: &Directory,
) -> anyhow::Result<()> {
    if read_first::<String>(storage, ID_FILE).await?.is_none() {
        let random = format!("{:016x}", RandomState::new().hash_one(()));
        storage.append(ID_FILE, to_line(&random)?.into()).await?;
    }

    let id = read_first(storage, ID_FILE).await?.context("the id of the storage has vanished")?;
    let path = fs::canonicalize(&storage.0)?;
    let bound = catalog.call(&Request::BindStorage(StorageIdentity { id, path })).await;
    bound.with_context(|| format!("cannot use {}", storage.0.display()))
}

/// Fails if the directory has a store of this name that the controllers lack. A new store would
/// hide its data, and a deletion would leave its data behind.
pub(super) async fn check_name(image: &MetadataImage, name: &str) -> anyhow::Result<()> {
    let Some(storage) = bound_directory(image)? else { return Ok(()) };

    let mut unknown = read_descriptions(&storage).await?;
    if let Some(topic) = image.topics().by_name(name) {
        unknown.remove(&files_of(image, topic)?.prefix);
    }
    for store in unknown.values().filter(|store| store.name == name) {
        let is_gone = is_deleted(&storage, &store.prefix, store.shards).await?;
        ensure!(is_gone, "the controllers do not know the stored {name}; run `adopt` first");
    }
    Ok(())
}

pub(super) async fn delete(
    catalog: &ManagerClient<Catalog>,
    image: &MetadataImage,
    name: &str,
    force: bool,
) -> anyhow::Result<()> {
    check_name(image, name).await?;

    // The name is looked up once, so that all attempts are for the same store.
    let Some(topic) = image.topics().by_name(name) else { return Ok(()) };
    catalog.call(&Request::Delete { topic: topic.id(), force }).await?;

    // Write the tombstones here too, because the workers may be down. Without tombstones, `adopt`
    // would bring the store back.
    if let Some(storage) = bound_directory(image)? {
        let prefix = files_of(image, topic)?.prefix;
        for index in 0..topic.partition_count() {
            storage.append(&tombstone_of(&format!("{prefix}-{index}")), Vec::new()).await?;
        }
    }
    Ok(())
}

/// The directory of the workers, unless none has started yet.
fn bound_directory(image: &MetadataImage) -> anyhow::Result<Option<Directory>> {
    Ok(STORAGE.get(image, &())?.map(|storage| Directory(storage.path)))
}

/// Repeats the deletions and creations that the controllers have lost in a restore.
pub(super) async fn adopt(
    catalog: &ManagerClient<Catalog>,
    storage: &Directory,
    image: &MetadataImage,
) -> anyhow::Result<()> {
    ensure!(storage.exists(ID_FILE).await?, "no worker has used {}", storage.0.display());
    bind_storage(catalog, storage).await?;
    let mut unknown = read_descriptions(storage).await?;

    for topic in image.topics().iter() {
        let prefix = files_of(image, topic)?.prefix;
        unknown.remove(&prefix);
        if is_deleted(storage, &prefix, topic.partition_count() as i32).await? {
            catalog.call(&Request::Delete { topic: topic.id(), force: false }).await?;
        }
    }

    let mut failures = Vec::new();
    for Description { name, shards, prefix } in unknown.into_values() {
        if is_deleted(storage, &prefix, shards).await? {
            continue;
        }

        let first_epoch = newest_fence(storage, &prefix, shards).await? + EPOCH_MARGIN;
        let files = Files { prefix, first_epoch };
        match catalog.call(&Request::Adopt { name: name.clone(), shards, files }).await {
            Ok(()) => println!("adopted {name}"),
            Err(error) => failures.push(format!("{name}: {error}")),
        }
    }
    ensure!(
        failures.is_empty(),
        "adopt these stores again when their names are free: {failures:#?}"
    );
    Ok(())
}

/// The stores in the directory, by their prefixes.
async fn read_descriptions(storage: &Directory) -> anyhow::Result<BTreeMap<String, Description>> {
    let mut stores = BTreeMap::new();
    for entry in fs::read_dir(&storage.0)? {
        let file = entry?.file_name().to_string_lossy().into_owned();

        // All shards of a store have the same description, and a store can have thousands.
        let shard = file.strip_suffix(".description");
        if let Some((prefix, _index)) = shard.and_then(|shard| shard.rsplit_once('-'))
            && !stores.contains_key(prefix)
            && let Some(store) = read_first::<Description>(storage, &file).await?
        {
            stores.insert(prefix.to_owned(), store);
        }
    }
    Ok(stores)
}

/// Whether a store was deleted. One shard's tombstone is enough, as a deletion can be interrupted.
async fn is_deleted(storage: &Directory, prefix: &str, shards: i32) -> anyhow::Result<bool> {
    for index in 0..shards {
        if storage.exists(&tombstone_of(&format!("{prefix}-{index}"))).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn newest_fence(storage: &Directory, prefix: &str, shards: i32) -> anyhow::Result<i64> {
    let mut newest = 0;
    for index in 0..shards {
        let file = format!("{prefix}-{index}");
        if storage.exists(&file).await? {
            let mut log = Log::default();
            log.catch_up(storage, &file).await?;
            newest = newest.max(log.epoch);
        }
    }
    Ok(newest)
}
