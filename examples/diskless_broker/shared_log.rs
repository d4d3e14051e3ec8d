//! A partition in a directory that all brokers reach. It stands for a bucket of an object store.
//!
//! The log is a sequence of objects named 0, 1, 2 and so on. Each object holds its writer's epoch
//! and at most one batch. An object is created only if its name is free, and never changes.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate::protocol::batch::UserBatch;
use quorate::shards::ShardError;
use quorate::types::{LeaderEpoch, Offset};

/// The log of a partition, for the owner of one epoch. All its batches are also in memory.
pub struct SharedLog {
    directory: PathBuf,
    epoch: LeaderEpoch,
    next_object: u64,
    batches: Vec<UserBatch>,
}

impl SharedLog {
    /// Reads the log, and fences its earlier owners.
    pub fn open(directory: PathBuf, epoch: LeaderEpoch) -> Result<SharedLog, ShardError> {
        fs::create_dir_all(&directory)?;
        sync_directory(&directory.join(".."))?;
        let mut log = SharedLog { directory, epoch, next_object: 0, batches: Vec::new() };

        // An object without a batch takes the name that the previous owner would write next, so
        // that owner can never append again. If that owner wins the race, read its object and
        // retry.
        loop {
            log.read_new_objects()?;
            match log.create_object(&[]) {
                Ok(()) => return Ok(log),
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// The offset after the last record.
    pub fn end(&self) -> Offset {
        self.batches.last().map_or(Offset::ZERO, |batch| batch.header().end_offset())
    }

    /// Stores a batch, and returns its offset. It fails if a later owner has opened the log.
    pub fn append(&mut self, batch: &UserBatch) -> io::Result<Offset> {
        let offset = self.end();
        let batch = batch.with_position(offset, self.epoch);
        self.create_object(batch.bytes())?;
        self.batches.push(batch);
        Ok(offset)
    }

    /// The batch that contains an offset; nothing at the end of the log.
    pub fn read(&self, offset: Offset) -> Bytes {
        let index = self.batches.partition_point(|batch| batch.header().end_offset() <= offset);
        self.batches.get(index).map(|batch| batch.bytes().clone()).unwrap_or_default()
    }

    /// Deletes all objects.
    pub fn delete(self) -> io::Result<()> {
        fs::remove_dir_all(self.directory)
    }

    fn read_new_objects(&mut self) -> Result<(), ShardError> {
        loop {
            let object = match fs::read(self.next_path()) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
                object => object?,
            };
            let (epoch, batch) = object.split_first_chunk().ok_or("an object has no epoch")?;

            // A higher epoch means that this broker was replaced. It must not fence its successor.
            if LeaderEpoch(i32::from_be_bytes(*epoch)) > self.epoch {
                return Err("a later owner has opened the log".into());
            }
            if !batch.is_empty() {
                let batch = UserBatch::first(&Bytes::copy_from_slice(batch))?;
                self.batches.push(batch.ok_or("an object has only a part of a batch")?);
            }
            self.next_object += 1;
        }
    }

    /// Creates the next object, unless it exists. For S3 this is a PUT with `If-None-Match: *`.
    fn create_object(&mut self, batch: &[u8]) -> io::Result<()> {
        let draft = self.directory.join(format!("draft-{}", self.epoch));
        let mut file = File::create_new(&draft)?;
        file.write_all(&[&self.epoch.0.to_be_bytes(), batch].concat())?;
        file.sync_all()?;

        // Unlike a rename, a link never replaces a file.
        let linked = fs::hard_link(&draft, self.next_path());
        fs::remove_file(&draft)?;
        linked?;
        self.next_object += 1;
        sync_directory(&self.directory)
    }

    fn next_path(&self) -> PathBuf {
        self.directory.join(self.next_object.to_string())
    }
}

fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}
