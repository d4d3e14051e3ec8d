//! The thread that owns the user's storage. However long a job takes, the event loop keeps sending
//! heartbeats.

use std::io;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender};
use quorate_broker::replicas::{ReplicaStorage, StorageJob};
use quorate_kafka_node::startup::take_previous_broker_epoch;
use quorate_runtime::MessageSender;
use quorate_storage::StorageError;
use quorate_storage::vfs::{OsVfs, keep_ballast, release_ballast, replace_file};
use tokio::runtime::Handle;

use super::hosted_node::BrokerMessage;
use crate::nodes::log_directories::DirectoryLock;

/// Work for the thread. It ends when the sender is dropped.
pub(crate) enum StorageCommand {
    Run(StorageJob),
    /// Write one of the clean-shutdown files into every directory. The storage has closed.
    MarkClean {
        name: &'static str,
        content: Bytes,
    },
}

/// Where the thread writes the broker's own files.
pub(super) struct StorageFiles {
    pub directories: Vec<PathBuf>,
    pub topics_file: PathBuf,
}

/// The end of the thread.
pub(crate) struct StorageThread {
    /// Whether the clean-shutdown files were written, if any. It is sent when the storage is
    /// dropped and the directories are unlocked.
    ended: Receiver<Result<(), StorageError>>,
}

impl StorageThread {
    /// Starts the thread. It holds the `locks` for as long as the storage may write.
    pub(super) fn start(
        node_name: &str,
        mut storage: Box<dyn ReplicaStorage>,
        StorageFiles { directories, topics_file }: StorageFiles,
        locks: Vec<DirectoryLock>,
        node: MessageSender<BrokerMessage>,
        tokio: Handle,
    ) -> io::Result<(Sender<StorageCommand>, StorageThread)> {
        let (sender, commands) = crossbeam_channel::unbounded();
        let (on_ended, ended) = crossbeam_channel::bounded(1);
        thread::Builder::new().name(format!("{node_name}-storage")).spawn(move || {
            let _entered = tokio.enter();
            let mut result = Ok(());
            let mut is_unmarked = false;
            let mut unwritten_topics = None;
            for command in commands {
                // The first job follows the registration. A start that gives up before it, because
                // the controllers are down, leaves the files for the next one.
                if !std::mem::replace(&mut is_unmarked, true) {
                    remove_clean_marks(&directories);

                    // The recovery reports a directory that cannot be used.
                    directories.iter().for_each(|directory| _ = release_ballast(&OsVfs, directory));
                }
                match command {
                    StorageCommand::Run(mut job) => {
                        unwritten_topics = job.take_known_topics().or(unwritten_topics);
                        unwritten_topics
                            .take_if(|file| replace_file(&OsVfs, &topics_file, file).is_ok());

                        let result = job.run_with_disk(&mut *storage, |directory, space| {
                            keep_ballast(&OsVfs, directory, space)
                        });
                        node.send(BrokerMessage::JobDone(result));
                    }
                    StorageCommand::MarkClean { name, content } => {
                        result = result.and_then(|()| mark_clean(&directories, name, &content))
                    }
                }
            }

            drop(storage);
            drop(locks);
            // Nobody may be waiting any more.
            let _ = on_ended.send(result);
        })?;
        Ok((sender, StorageThread { ended }))
    }

    /// Waits for the end of the thread, after the node has stopped. `None` if it has panicked or is
    /// still in a job; a blocked thread cannot be ended and is left behind.
    pub(super) fn join(&self, timeout: Duration) -> Option<Result<(), StorageError>> {
        self.ended.recv_timeout(timeout).ok()
    }
}

fn remove_clean_marks(directories: &[PathBuf]) {
    for directory in directories {
        // A file that stays loses no records: its epoch is older than the registration, so the
        // controller ignores it.
        if let Err(error) = take_previous_broker_epoch(&OsVfs, directory) {
            tracing::warn!("{error}");
        }
    }
}

fn mark_clean(directories: &[PathBuf], name: &str, content: &[u8]) -> Result<(), StorageError> {
    for directory in directories {
        let path = directory.join(name);
        if let Err(error) = replace_file(&OsVfs, &path, content) {
            return Err(StorageError::Io { operation: "write", path, error });
        }
    }
    Ok(())
}
