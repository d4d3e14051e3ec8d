//! What a broker stores beside its data: the id of its disk, and the proof of a clean shutdown.
//!
//! These files are not in Raft's storage, because a broker replaces that storage after a recovery.
//! Its data stays, and with a new id the controller would take every replica for an empty one.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use anyhow::{Context, Result};
use quorate_broker::clean_shutdown::{self, ClosedReplicas};
use quorate_types::{BrokerEpoch, DirectoryId};

use crate::raft_node::new_rng;

const ID_FILE: &str = "directory-id";

/// Reads the id of a data directory. A new or emptied directory gets a new id, by which the
/// controller knows that its replicas are gone.
pub fn read_or_create_id(directory: &Path) -> Result<DirectoryId> {
    let file = directory.join(ID_FILE);
    let read_or_create = || -> Result<DirectoryId> {
        if !file.try_exists()? {
            fs::create_dir_all(directory)?;
            write_durably(directory, ID_FILE, &new_rng()?.uuid().to_string())?;
            sync_directory(&directory.join(".."))?;
        }
        Ok(DirectoryId(fs::read_to_string(&file)?.trim().parse()?))
    };
    read_or_create().with_context(|| format!("cannot use {}", file.display()))
}

/// The epoch and the replicas of the previous process, if that process has stopped cleanly.
pub fn read_clean_shutdown(directory: &Path) -> Option<(BrokerEpoch, ClosedReplicas)> {
    let read = |name| fs::read(directory.join(name)).ok();
    let epoch = clean_shutdown::read_broker_epoch([read(clean_shutdown::FILE_NAME).as_deref()])?;
    Some((epoch, ClosedReplicas::decode(&read(ClosedReplicas::FILE_NAME)?, epoch)?))
}

/// Stores the proof of a clean shutdown. All data must be durable already.
pub fn write_clean_shutdown(
    directory: &Path,
    epoch: BrokerEpoch,
    replicas: &ClosedReplicas,
) -> io::Result<()> {
    write_durably(directory, ClosedReplicas::FILE_NAME, &replicas.encode(epoch))?;
    write_durably(directory, clean_shutdown::FILE_NAME, &clean_shutdown::encode_broker_epoch(epoch))
}

/// Removes the proof before the data changes, so that a later crash counts as one.
pub fn remove_clean_shutdown(directory: &Path) -> io::Result<()> {
    match fs::remove_file(directory.join(clean_shutdown::FILE_NAME)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_directory(directory)),
    }
}

/// A crash leaves the old file or the new one, but no part of either.
fn write_durably(directory: &Path, name: &str, content: &str) -> io::Result<()> {
    let temporary = directory.join(format!("{name}.tmp"));
    let mut file = File::create(&temporary)?;
    file.write_all(content.as_bytes())?;
    file.sync_all()?;

    fs::rename(temporary, directory.join(name))?;
    sync_directory(directory)
}

fn sync_directory(directory: &Path) -> io::Result<()> {
    if cfg!(unix) { File::open(directory)?.sync_all() } else { Ok(()) }
}
