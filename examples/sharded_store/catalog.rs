//! The control plane: the manager, which runs in the controllers.

use std::path::PathBuf;

use quorate::controller::ApiError;
use quorate::controller::manager::{Manager, TopicSpec, Tx};
use quorate::metadata::{MetadataImage, Table, Topic};
use quorate::types::{ErrorCode, TopicId};
use serde::{Deserialize, Serialize};

/// The files of each store, by the store's name.
const FILES: Table<String, Files> = Table::new("files");

/// The files of the shards that may have acknowledged a write.
pub(super) const OPENED: Table<String, ()> = Table::new("opened");

/// The storage that has all files of this cluster.
pub(super) const STORAGE: Table<(), StorageIdentity> = Table::new("storage");

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct StorageIdentity {
    pub(super) id: String,
    /// Distinguishes the directory from a copy, which has the same id but may have outdated data.
    pub(super) path: PathBuf,
}

#[derive(Serialize, Deserialize)]
pub struct Files {
    pub(super) prefix: String,
    /// Added to the epoch of each grant, because the grants of an adopted store restart at zero.
    pub(super) first_epoch: i64,
}

#[derive(Serialize, Deserialize)]
pub enum Request {
    Create {
        name: String,
        shards: i32,
    },
    Move {
        name: String,
        shard: i32,
        address: String,
    },
    /// Deletes a store by id. By name, a late retry could delete a newer store of the same name.
    Delete {
        topic: TopicId,
        force: bool,
    },
    /// Creates a store for files that exist.
    Adopt {
        name: String,
        shards: i32,
        files: Files,
    },
    /// A worker has created the file of a shard.
    MarkOpened {
        topic: TopicId,
        file: String,
    },
    /// The first such request decides which storage the cluster uses.
    BindStorage(StorageIdentity),
}

pub struct Catalog;

impl Manager for Catalog {
    type Request = Request;
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, request: Request) -> Result<(), ApiError> {
        match request {
            Request::Create { name, shards } => create_store(tx, &name, shards),
            Request::Move { name, shard, address } => {
                let image = tx.image().clone();
                let mut active =
                    image.brokers().filter(|broker| broker.is_active()).map(|broker| broker.id);
                match active
                    .find(|id| image.worker(*id).is_some_and(|worker| worker.address == address))
                {
                    Some(worker) => tx.move_shard(&name, shard, worker),
                    None => Err(ApiError::new(ErrorCode::InvalidRequest, "no worker is there")),
                }
            }
            Request::Delete { topic, force: false } => tx.delete_topic(topic),
            Request::Delete { topic, force: true } => tx.force_delete_topic(topic),
            Request::Adopt { name, shards, files } => adopt_store(tx, &name, shards, &files),
            Request::MarkOpened { topic, file } => match tx.image().topics().by_id(topic) {
                Some(_) => tx.put_for_topic(OPENED, topic, &file, &()),
                // A shard of a deleted store opens only to remove its files.
                None => Ok(()),
            },
            Request::BindStorage(storage) => bind_storage(tx, &storage),
        }
    }
}

fn create_store(tx: &mut Tx<'_>, name: &str, shards: i32) -> Result<(), ApiError> {
    // The client has retried its request.
    if let Some(topic) = tx.image().topics().by_name(name)
        && topic.partition_count() == shards as usize
    {
        return Ok(());
    }

    // A store's name can be reused after a deletion, so the file names include the topic id.
    let id = tx.create_topic(&TopicSpec::single_owner(name, shards))?;
    let files = Files { prefix: format!("{name:.100}-{id}"), first_epoch: 0 };
    tx.put_for_topic(FILES, id, name, &files)
}

fn adopt_store(tx: &mut Tx<'_>, name: &str, shards: i32, files: &Files) -> Result<(), ApiError> {
    // The client has retried its request.
    if tx.get(FILES, name)?.is_some_and(|known| known.prefix == files.prefix) {
        return Ok(());
    }

    let id = tx.create_topic(&TopicSpec::single_owner(name, shards))?;
    tx.put_for_topic(FILES, id, name, files)
}

fn bind_storage(tx: &mut Tx<'_>, storage: &StorageIdentity) -> Result<(), ApiError> {
    match tx.get(STORAGE, &())? {
        Some(bound) if bound != *storage => {
            let message =
                format!("the cluster uses {bound:?}, not {storage:?}; check the directory");
            Err(ApiError::new(ErrorCode::InvalidRequest, message))
        }
        _ => tx.put(STORAGE, &(), storage),
    }
}

/// The files of a topic. A topic that was not created by the manager has no entry.
pub(super) fn files_of(image: &MetadataImage, topic: Topic<'_>) -> Result<Files, ApiError> {
    let files = FILES.get(image, &**topic.name())?;
    Ok(files.unwrap_or_else(|| Files { prefix: topic.id().to_string(), first_epoch: 0 }))
}
