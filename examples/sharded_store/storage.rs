//! The data: a file for each shard, and the small files beside it.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

/// The file with the random id of the storage.
pub(super) const ID_FILE: &str = "storage-id";

/// The size of one read. A file keeps every overwritten value, so it can be much larger than the
/// available memory.
const READ_BYTES: usize = 256 << 10;

/// An estimate of the memory that an entry of a map needs besides its key and its value.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// Files that all workers reach. An append is durable when it returns, and never overlaps another
/// one. A read uses no cache, and fails with `NotFound` if there is no such file.
pub trait Storage: Send + Sync + 'static {
    fn append(&self, file: &str, bytes: Vec<u8>) -> impl Future<Output = io::Result<()>> + Send;
    /// Reads from byte `from`. After `READ_BYTES`, the read may stop at the end of any line.
    fn read(&self, file: &str, from: usize) -> impl Future<Output = io::Result<Vec<u8>>> + Send;
    fn exists(&self, file: &str) -> impl Future<Output = io::Result<bool>> + Send;
    /// Also succeeds if there is no such file.
    fn remove(&self, file: &str) -> impl Future<Output = io::Result<()>> + Send;
}

/// A line in the file of a shard. Each new owner first appends an entry without a key, the *fence*,
/// which invalidates later writes of earlier owners.
#[derive(Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) epoch: i64,
    pub(super) key_and_value: Option<(String, String)>,
}

/// Names the store that a file belongs to, in case the controllers are restored from an old backup.
#[derive(Serialize, Deserialize)]
pub(super) struct Description {
    pub(super) name: String,
    pub(super) shards: i32,
    pub(super) prefix: String,
}

/// The file with a shard's [`Description`]. It also shows that the shard is not new.
pub(super) fn description_of(file: &str) -> String {
    format!("{file}.description")
}

/// The name of the tombstone: a permanent file that marks a shard as deleted.
pub(super) fn tombstone_of(file: &str) -> String {
    format!("{file}.deleted")
}

pub(super) fn to_line(value: &impl Serialize) -> io::Result<String> {
    Ok(format!("\n{}\n", serde_json::to_string(value)?))
}

/// Reads the first complete line of a file. Workers that append concurrently all agree on that
/// line.
pub(super) async fn read_first<T: DeserializeOwned>(
    storage: &impl Storage,
    file: &str,
) -> io::Result<Option<T>> {
    if !storage.exists(file).await? {
        return Ok(None);
    }

    // The first byte is a line break.
    let bytes = storage.read(file, 1).await?;
    Ok(bytes.split(|byte| *byte == b'\n').find_map(|line| serde_json::from_slice(line).ok()))
}

/// A shard's file in memory.
#[derive(Default)]
pub(super) struct Log {
    end: usize,
    /// The largest epoch in the file.
    pub(super) epoch: i64,
    /// Whether the file contains a fence. A lost file that a late append has recreated does not.
    pub(super) has_fence: bool,
    pub(super) values: BTreeMap<String, String>,
    /// The memory that the values need.
    pub(super) bytes: usize,
}

impl Log {
    /// Applies the new entries of the file. Returns the epoch of the first entry that is not
    /// fenced.
    pub(super) async fn catch_up(
        &mut self,
        storage: &impl Storage,
        file: &str,
    ) -> io::Result<Option<i64>> {
        let mut first_epoch = None;
        loop {
            // The last known byte is read again, because a file that has lost its end must not look
            // unchanged.
            let bytes = storage.read(file, self.end.saturating_sub(1)).await?;
            let known: &[u8] = if self.end == 0 { b"" } else { b"\n" };
            let Some(lines) = bytes.strip_prefix(known) else {
                return Err(io::Error::new(ErrorKind::NotFound, format!("{file} was shortened")));
            };

            first_epoch = first_epoch.or(self.apply_lines(lines));
            if bytes.len() < READ_BYTES || !bytes.ends_with(b"\n") {
                return Ok(first_epoch);
            }
        }
    }

    fn apply_lines(&mut self, bytes: &[u8]) -> Option<i64> {
        let mut first_epoch = None;
        for line in
            bytes.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n"))
        {
            self.end += line.len();
            // A worker that is killed can leave a part of a line. It has not acknowledged that
            // write.
            let Ok(entry) = serde_json::from_slice::<Entry>(line) else { continue };

            // Fencing: ignore an entry if a later owner has already written to the file.
            if entry.epoch >= self.epoch {
                first_epoch.get_or_insert(entry.epoch);
                self.epoch = entry.epoch;
                self.has_fence |= entry.key_and_value.is_none();
                if let Some((key, value)) = entry.key_and_value {
                    self.insert(key, value);
                }
            }
        }
        first_epoch
    }

    pub(super) fn insert(&mut self, key: String, value: String) {
        self.bytes = self.bytes_with(&key, &value);
        self.values.insert(key, value);
    }

    /// The memory that the values would need after a write.
    pub(super) fn bytes_with(&self, key: &str, value: &str) -> usize {
        match self.values.get(key) {
            Some(old) => self.bytes - old.len() + value.len(),
            None => self.bytes + key.len() + value.len() + ENTRY_OVERHEAD_BYTES,
        }
    }

    /// Appends an entry, and reads the file to its end. Returns whether the first newly applied
    /// entry has the same epoch, which is false if a later owner has fenced this writer.
    pub(super) async fn write(
        &mut self,
        storage: &impl Storage,
        file: &str,
        entry: Entry,
    ) -> io::Result<bool> {
        storage.append(file, to_line(&entry)?.into()).await?;
        Ok(self.catch_up(storage, file).await? == Some(entry.epoch))
    }
}

/// A directory of a local file system, where appends of several processes do not overlap.
pub struct Directory(pub PathBuf);

impl Storage for Directory {
    async fn append(&self, file: &str, bytes: Vec<u8>) -> io::Result<()> {
        let directory = self.0.clone();
        let path = self.0.join(file);
        let append = move || {
            let mut file = OpenOptions::new().create(true).append(true).open(path)?;
            if file.metadata()?.len() == 0 {
                File::open(directory)?.sync_all()?;
            }
            file.write_all(&bytes)?;
            file.sync_data()
        };
        spawn_blocking(append).await?
    }

    async fn read(&self, file: &str, from: usize) -> io::Result<Vec<u8>> {
        let path = self.0.join(file);
        let read = move || {
            let mut file = BufReader::new(File::open(path)?);
            let mut bytes = Vec::new();
            file.seek(SeekFrom::Start(from as u64))?;
            if file.by_ref().take(READ_BYTES as u64).read_to_end(&mut bytes)? == READ_BYTES {
                file.read_until(b'\n', &mut bytes)?;
            }
            Ok(bytes)
        };
        spawn_blocking(read).await?
    }

    async fn exists(&self, file: &str) -> io::Result<bool> {
        let path = self.0.join(file);
        spawn_blocking(move || fs::exists(path)).await?
    }

    async fn remove(&self, file: &str) -> io::Result<()> {
        let path = self.0.join(file);
        match spawn_blocking(move || fs::remove_file(path)).await? {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
}
