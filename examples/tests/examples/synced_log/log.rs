//! The entries of one replica: a file of records with checksums, and a copy of it in memory.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use quorate::broker::replicas::{LogEntry, LogPosition, ReplicaDirectory, ReplicaLog};
use quorate::storage::vfs::{OpenMode, Vfs, VfsFile, replace_file};
use quorate::types::{LeaderEpoch, Offset};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
enum Record {
    Start(LogPosition),
    Entry(LogEntry),
}

fn crc32(bytes: &[u8]) -> u32 {
    let mut crc = flate2::Crc::new();
    crc.update(bytes);
    crc.sum()
}

fn encode(record: Record, bytes: &mut Vec<u8>) -> io::Result<()> {
    let mut body = Vec::new();
    ciborium::into_writer(&record, &mut body).map_err(io::Error::other)?;
    ciborium::into_writer(&(crc32(&body), Bytes::from(body)), bytes).map_err(io::Error::other)
}

/// Takes the next record from `bytes`, or returns `None` if that record is damaged.
fn decode(bytes: &mut &[u8]) -> Option<Record> {
    let (checksum, body): (u32, Bytes) = ciborium::from_reader(bytes).ok()?;
    ciborium::from_reader(&body[..]).ok().filter(|_| checksum == crc32(&body))
}

pub struct Log {
    files: Arc<dyn Vfs>,
    path: PathBuf,
    file: Arc<dyn VfsFile>,
    file_bytes: u64,
    start: LogPosition,
    entries: Vec<LogEntry>,
}

impl Log {
    pub fn open(files: Arc<dyn Vfs>, dir: &ReplicaDirectory, path: PathBuf) -> io::Result<Log> {
        let file = files.open(&path, OpenMode::Write)?;
        let bytes = files.read_all(&path, u64::MAX)?;
        let start = LogPosition::default();
        let mut log = Log { files, path, file, file_bytes: 0, start, entries: Vec::new() };

        let mut rest = &bytes[..];
        while let Some(record) = decode(&mut rest) {
            match record {
                Record::Start(start) => log.start = start,
                Record::Entry(entry) => log.entries.push(entry),
            }
            log.file_bytes = (bytes.len() - rest.len()) as u64;
        }

        // A crash can leave a partial record, which is safe to remove. After a clean stop the
        // controller trusts this replica, so removing damaged records could lose committed entries.
        if log.file_bytes < bytes.len() as u64 {
            if dir.was_closed_cleanly() {
                return Err(io::Error::other(format!("{} is damaged", log.path.display())));
            }
            log.file.truncate(log.file_bytes)?;
        }

        // A killed process may not have synced its last write, and a new file is durable only after
        // its directory is synced.
        log.sync()?;
        log.files.sync_dir(dir.path())?;
        Ok(log)
    }

    /// Replaces the file atomically, so that its start and its entries always fit together.
    fn rewrite(&mut self, start: LogPosition, keep: impl Fn(&LogEntry) -> bool) -> io::Result<()> {
        let mut bytes = Vec::new();
        encode(Record::Start(start), &mut bytes)?;
        for entry in self.entries.iter().filter(|entry| keep(entry)) {
            encode(Record::Entry(entry.clone()), &mut bytes)?;
        }

        // The copy must not take the last bytes of the disk, which the node needs for its metadata.
        let space = self.files.space(self.path.parent().unwrap_or(&self.path))?;
        if space.is_some_and(|space| {
            bytes.len() as u64 + space.min_available_bytes() / 4 > space.available_bytes
        }) {
            let text = "the disk has no room for a copy of the retained entries";
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, text));
        }
        replace_file(&*self.files, &self.path, &bytes)?;

        self.file = self.files.open(&self.path, OpenMode::Write)?;
        self.file_bytes = bytes.len() as u64;
        self.start = start;
        self.entries.retain(keep);
        Ok(())
    }
}

impl ReplicaLog for Log {
    fn start(&self) -> LogPosition {
        self.start
    }

    fn end(&self) -> Offset {
        self.entries.end().max(self.start.offset)
    }

    fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.entries.epoch_at(offset)
    }

    fn read(&self, from: Offset, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        self.entries.read(from, max_bytes)
    }

    fn append(&mut self, entries: &[LogEntry]) -> io::Result<()> {
        let mut bytes = Vec::new();
        for entry in entries {
            encode(Record::Entry(entry.clone()), &mut bytes)?;
        }

        self.file.write_at(self.file_bytes, &bytes)?;
        self.file_bytes += bytes.len() as u64;
        self.entries.extend_from_slice(entries);
        self.sync()
    }

    fn syncs_appends(&self) -> bool {
        true
    }

    fn truncate(&mut self, end: Offset) -> io::Result<()> {
        // Cutting the file needs no room, so it also works on a full disk.
        let kept = self.entries.partition_point(|entry| entry.end <= end);
        let mut removed = Vec::new();
        for entry in self.entries.drain(kept..) {
            encode(Record::Entry(entry), &mut removed)?;
        }
        self.file_bytes -= removed.len() as u64;
        self.file.truncate(self.file_bytes)
    }

    fn trim(&mut self, start: LogPosition) -> io::Result<()> {
        self.rewrite(start, |entry| entry.offset >= start.offset)
    }

    fn reset(&mut self, start: LogPosition) -> io::Result<()> {
        self.rewrite(start, |_| false)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file.sync()
    }
}
