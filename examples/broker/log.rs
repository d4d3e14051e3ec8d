//! The records of a partition: one file with Kafka's batches, one after the other.
//!
//! Everything else is in memory, and is rebuilt by reading the file: a sparse index, the first
//! offset of each leader epoch, and the producers.
//!
//! As in Kafka, an append is not synced. Records survive a power loss because other replicas have
//! them, and the controller does not trust a replica whose broker has not stopped cleanly.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use quorate::broker::replicas::{LogEntry, ReplicaLog};
use quorate::protocol::batch::{BATCH_HEADER_BYTES, UserBatch, UserBatchHeader};
use quorate::storage::vfs::{OpenMode, Vfs, VfsFile, read_full};
use quorate::types::{LeaderEpoch, Offset, WallTime};

use super::producers::Producers;

/// The minimum distance between index entries. The index needs up to 8 MB per GB of records.
const INDEX_INTERVAL_BYTES: u64 = 4096;

/// The log of one replica.
#[derive(Debug)]
pub struct PartitionLog {
    files: Arc<dyn Vfs>,
    path: PathBuf,
    /// The first append creates the file, so an empty partition costs no file descriptor.
    file: Option<Arc<dyn VfsFile>>,
    /// Whether this process has made the file's entry in its directory durable.
    is_name_synced: bool,
    /// Whether each append is synced, as it is by default.
    pub syncs_appends: bool,
    summary: Summary,
}

/// What is known about the batches in the file.
#[derive(Debug, Default)]
struct Summary {
    size: u64,
    end: Offset,
    max_timestamp: Option<WallTime>,
    index: Vec<IndexEntry>,
    epoch_starts: BTreeMap<LeaderEpoch, Offset>,
    producers: Producers,
}

#[derive(Debug)]
struct IndexEntry {
    position: u64,
    offset: Offset,
    /// The largest timestamp before this position.
    max_timestamp: Option<WallTime>,
}

impl Summary {
    fn can_append(&self, batch: &UserBatchHeader) -> bool {
        batch.base_offset >= self.end
            && Some(&batch.leader_epoch) >= self.epoch_starts.keys().next_back()
    }

    fn add(&mut self, batch: &UserBatchHeader) {
        let last_entry = self.index.last();
        if last_entry.is_none_or(|entry| self.size - entry.position >= INDEX_INTERVAL_BYTES) {
            let position = self.size;
            let max_timestamp = self.max_timestamp;
            self.index.push(IndexEntry { position, offset: batch.base_offset, max_timestamp });
        }

        self.size += batch.size as u64;
        self.end = batch.end_offset();
        self.max_timestamp = self.max_timestamp.max(Some(batch.max_timestamp));
        self.epoch_starts.entry(batch.leader_epoch).or_insert(batch.base_offset);
        self.producers.on_append(batch);
    }
}

/// Converts a batch to one entry of the replicated log.
pub fn log_entry(batch: &UserBatch) -> LogEntry {
    let header = batch.header();
    LogEntry {
        offset: header.base_offset,
        end: header.end_offset(),
        epoch: header.leader_epoch,
        data: batch.bytes().clone(),
    }
}

impl ReplicaLog for PartitionLog {
    fn end(&self) -> Offset {
        self.summary.end
    }

    fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let mut starts = self.summary.epoch_starts.iter();
        starts.rfind(|(_, start)| **start <= offset).map(|(epoch, _)| *epoch)
    }

    fn read(&self, from: Offset, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        let batches = UserBatch::split(self.read_batches(from, self.end(), max_bytes, true)?);
        let damaged = |error| io::Error::new(io::ErrorKind::InvalidData, error);
        batches.map(|batch| Ok(log_entry(&batch.map_err(damaged)?))).collect()
    }

    fn append(&mut self, entries: &[LogEntry]) -> io::Result<()> {
        for entry in entries {
            let Ok(Some(header)) = UserBatchHeader::parse(&entry.data) else {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "an entry is not a batch"));
            };
            self.file()?.write_at(self.summary.size, &entry.data)?;
            self.summary.add(&header);
        }

        if self.syncs_appends {
            self.sync()?;
        }
        Ok(())
    }

    fn syncs_appends(&self) -> bool {
        self.syncs_appends
    }

    /// Removes the batch that contains `offset`, and all later ones. This reads the whole file
    /// again, which is simple but slow; Kafka keeps snapshots of the producers instead.
    fn truncate(&mut self, offset: Offset) -> io::Result<()> {
        let Some((position, _)) = self.find_offset(offset)? else {
            return Ok(());
        };

        // Fail if the part to keep is damaged. Truncating at the damage instead would remove
        // committed records from a member of the ISR.
        let summary = self.summarize(position)?;
        if summary.size < position {
            return Err(self.damage_error(summary.size));
        }
        self.file()?.truncate(position)?;
        self.summary = summary;
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        file.sync()?;

        // A power failure could otherwise remove the whole file.
        if let Some(directory) = self.path.parent().filter(|_| !self.is_name_synced) {
            self.files.sync_dir(directory).map_err(explain_open_error)?;
            self.is_name_synced = true;
        }
        Ok(())
    }

    /// This broker never compacts, but it may copy a compacted log from an Apache Kafka leader.
    fn accepts_gaps(&self) -> bool {
        true
    }
}

impl PartitionLog {
    /// Opens a log. After a crash it removes the first damaged batch and all later ones.
    ///
    /// After a clean stop, damage is an error. The controller trusts such a replica and may elect
    /// it, and the other replicas would then truncate their logs to match the shortened log.
    pub fn open(
        files: Arc<dyn Vfs>,
        path: PathBuf,
        was_closed_cleanly: bool,
    ) -> io::Result<PartitionLog> {
        let summary = Summary::default();
        let mut log = PartitionLog {
            files,
            path,
            file: None,
            is_name_synced: false,
            syncs_appends: true,
            summary,
        };
        let length = match log.files.open(&log.path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(log),
            opened => opened?.len()?,
        };

        log.file()?;
        log.summary = log.summarize(length)?;
        if log.summary.size < length {
            if was_closed_cleanly {
                return Err(log.damage_error(log.summary.size));
            }

            // Without the sync, a power loss could bring the removed bytes back behind new batches.
            log.file()?.truncate(log.summary.size)?;
            log.sync()?;
            let path = log.path.display();
            let lost = length - log.summary.size;
            tracing::warn!("{path}: removed {lost} damaged bytes after offset {}", log.end());
        }
        Ok(log)
    }

    /// The largest timestamp of the records.
    pub fn max_timestamp(&self) -> Option<WallTime> {
        self.summary.max_timestamp
    }

    /// The leader epoch of the first record.
    pub fn first_epoch(&self) -> Option<LeaderEpoch> {
        self.summary.epoch_starts.keys().next().copied()
    }

    /// The producers of the records.
    pub fn producers(&self) -> &Producers {
        &self.summary.producers
    }

    /// Reads from the batch that contains `from` up to `end`. The last batch may be cut off to fit
    /// into `max_bytes`. If the first batch alone is too large, the result is empty, unless
    /// `needs_one_batch` is set: then that batch is returned whole.
    pub fn read_batches(
        &self,
        from: Offset,
        end: Offset,
        max_bytes: usize,
        needs_one_batch: bool,
    ) -> io::Result<Bytes> {
        let Some((start, first)) = self.find_offset(from)? else {
            return Ok(Bytes::new());
        };
        if first.end_offset() > end || (first.size > max_bytes && !needs_one_batch) {
            return Ok(Bytes::new());
        }

        let stop = self.find_offset(end)?.map_or(self.summary.size, |(position, _)| position);
        let length = (stop - start).min(max_bytes.max(first.size) as u64);
        self.read_at(start, length as usize)
    }

    /// The first batch with a record at `time` or later.
    pub fn find_time(&self, time: WallTime) -> io::Result<Option<UserBatch>> {
        let entries = self.summary.index.partition_point(|entry| entry.max_timestamp < Some(time));
        match self.scan(entries, |batch| batch.max_timestamp >= time)? {
            Some((position, header)) => {
                UserBatch::first(&self.read_at(position, header.size)?).map_err(io::Error::other)
            }
            None => Ok(None),
        }
    }

    /// The summary of the first `length` bytes, up to the first damaged batch.
    fn summarize(&self, length: u64) -> io::Result<Summary> {
        let mut summary = Summary::default();
        while let Some(batch) = self.read_next_batch(&summary, length)? {
            summary.add(batch.header());
        }
        Ok(summary)
    }

    fn damage_error(&self, position: u64) -> io::Error {
        let text = format!(
            "{} is damaged at byte {position}; the next start removes the records from there on, and \
             copies them from the leader",
            self.path.display()
        );
        io::Error::new(io::ErrorKind::InvalidData, text)
    }

    /// The batch after those in `summary`; `None` if it is damaged or does not end within `length`.
    fn read_next_batch(&self, summary: &Summary, length: u64) -> io::Result<Option<UserBatch>> {
        let position = summary.size;
        let bytes = self.read_at(position, BATCH_HEADER_BYTES)?;
        let Ok(Some(header)) = UserBatchHeader::parse(&bytes) else {
            return Ok(None);
        };
        if position + header.size as u64 > length || !summary.can_append(&header) {
            return Ok(None);
        }
        Ok(UserBatch::first(&self.read_at(position, header.size)?).unwrap_or(None))
    }

    /// The position and the header of the first batch that ends after `offset`.
    fn find_offset(&self, offset: Offset) -> io::Result<Option<(u64, UserBatchHeader)>> {
        if offset >= self.end() {
            return Ok(None);
        }
        let entries = self.summary.index.partition_point(|entry| entry.offset <= offset);
        self.scan(entries, |batch| batch.end_offset() > offset)
    }

    /// Finds the first wanted batch. The scan starts at index entry `entries - 1`, or at the start
    /// of the file if `entries` is 0.
    fn scan(
        &self,
        entries: usize,
        is_wanted: impl Fn(&UserBatchHeader) -> bool,
    ) -> io::Result<Option<(u64, UserBatchHeader)>> {
        let mut position = self.summary.index[..entries].last().map_or(0, |entry| entry.position);
        while position < self.summary.size {
            let bytes = self.read_at(position, BATCH_HEADER_BYTES)?;
            let Ok(Some(header)) = UserBatchHeader::parse(&bytes) else {
                return Err(self.damage_error(position));
            };
            if is_wanted(&header) {
                return Ok(Some((position, header)));
            }
            position += header.size as u64;
        }
        Ok(None)
    }

    /// Reads `length` bytes, or fewer at the end of the file.
    fn read_at(&self, position: u64, length: usize) -> io::Result<Bytes> {
        let Some(file) = &self.file else {
            return Ok(Bytes::new());
        };
        let mut bytes = vec![0; length];
        let read = read_full(&**file, position, &mut bytes)?;
        bytes.truncate(read);
        Ok(bytes.into())
    }

    fn file(&mut self) -> io::Result<Arc<dyn VfsFile>> {
        let file = match &self.file {
            Some(file) => file.clone(),
            None => self.files.open(&self.path, OpenMode::Write).map_err(explain_open_error)?,
        };
        self.file = Some(file.clone());
        Ok(file)
    }
}

/// Reports too many open files (ENFILE, EMFILE) as `ResourceBusy`. The disk has not failed, so the
/// replica should stay online.
fn explain_open_error(error: io::Error) -> io::Error {
    if !matches!(error.raw_os_error(), Some(23 | 24)) {
        return error;
    }
    let text = format!("{error}; raise the limit with `ulimit -n`");
    io::Error::new(io::ErrorKind::ResourceBusy, text)
}
