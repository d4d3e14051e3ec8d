//! The names of a log's files, which all lie directly in the log directory.
//!
//! | Name after `TOPIC_ID-INDEX.` | Content |
//! |---|---|
//! | `7.segment` | the segment with the number 7 |
//! | `3-7.range` | nothing; the name says that the log consists of the segments 3 to 7 |
//! | `summary` | the header that the next segment would have had at the last clean stop |
//! | `damaged` | nothing; it keeps the next start from taking damage for the trace of a crash |
//! | `salvage` | nothing; an operator creates it to keep the readable prefix of a damaged log |
//! | `….1.stray` | quarantined bytes, which are never read again |
//!
//! The range reveals a missing segment. One rename changes it atomically, and needs no free space.
//! A log that has only segment 0 needs no range, and an empty log needs no file.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::BufMut;
use quorate_metadata::PartitionId;
use quorate_storage::vfs::{OpenMode, Vfs, VfsFile};
use quorate_types::TopicId;

use super::records::RecordReader;
use crate::codec::PutField;

/// `ENFILE` and `EMFILE`, which have no `ErrorKind`.
const TOO_MANY_OPEN_FILES: [i32; 2] = [23, 24];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LogFile {
    Segment(u64),
    Range(u64, u64),
    Summary,
    Damaged,
    Salvage,
}

impl LogFile {
    pub(crate) fn parse(name: &str) -> Option<(PartitionId, LogFile)> {
        let (partition, suffix) = name.split_once('.')?;
        let (topic, index) = partition.rsplit_once('-')?;
        let partition = PartitionId::new(TopicId(topic.parse().ok()?), index.parse().ok()?);

        // The limit keeps the next number from overflowing.
        let number = |text: &str| text.parse::<u64>().ok().filter(|number| *number < 1 << 62);
        let file = match suffix.split_once('.') {
            Some((text, "segment")) => LogFile::Segment(number(text)?),
            Some((range, "range")) => {
                let (first, last) = range.split_once('-')?;
                LogFile::Range(number(first)?, number(last)?)
            }
            None if suffix == "summary" => LogFile::Summary,
            None if suffix == "damaged" => LogFile::Damaged,
            None if suffix == "salvage" => LogFile::Salvage,
            _ => return None,
        };
        (file.name(partition) == name).then_some((partition, file))
    }

    fn name(self, partition: PartitionId) -> String {
        match self {
            LogFile::Segment(number) => format!("{partition}.{number}.segment"),
            LogFile::Range(first, last) => format!("{partition}.{first}-{last}.range"),
            LogFile::Summary => format!("{partition}.summary"),
            LogFile::Damaged => format!("{partition}.damaged"),
            LogFile::Salvage => format!("{partition}.salvage"),
        }
    }
}

/// Whether a store writes files with this name.
pub fn is_log_file(name: &str) -> bool {
    LogFile::parse(name).is_some() || name.ends_with(".stray")
}

/// The files of one log. Each error names its file.
#[derive(Debug, Clone)]
pub(crate) struct LogFiles {
    pub vfs: Arc<dyn Vfs>,
    pub directory: PathBuf,
    pub partition: PartitionId,
    pub existing: BTreeSet<LogFile>,
}

impl LogFiles {
    pub(crate) fn path(&self, file: LogFile) -> PathBuf {
        self.directory.join(file.name(self.partition))
    }

    pub(super) fn open(&self, file: LogFile, mode: OpenMode) -> io::Result<Arc<dyn VfsFile>> {
        self.vfs.open(&self.path(file), mode).map_err(|error| self.error(file, error))
    }

    /// The initial value of the checksums in a segment. So a record of another log or segment is
    /// invalid, whether an operator has misplaced its file or a crash has exposed an old block.
    pub(super) fn checksum_seed(&self, number: u64) -> u32 {
        let mut bytes = Vec::new();
        bytes.put_partition(self.partition);
        bytes.put_u64(number);
        crc32c::crc32c(&bytes)
    }

    /// Reads from the beginning of a segment.
    pub(super) fn read<T>(
        &self,
        number: u64,
        read: impl FnOnce(&mut RecordReader) -> io::Result<T>,
    ) -> io::Result<T> {
        self.read_file(LogFile::Segment(number), number, read)
    }

    pub(super) fn read_file<T>(
        &self,
        name: LogFile,
        number: u64,
        read: impl FnOnce(&mut RecordReader) -> io::Result<T>,
    ) -> io::Result<T> {
        let file = self.open(name, OpenMode::Read)?;
        let seed = self.checksum_seed(number);
        let result = file.len().and_then(|bytes| read(&mut RecordReader::new(file, bytes, seed)));
        result.map_err(|error| self.error(name, error))
    }

    /// Creates or replaces a file. After an error the file is removed, because a part of it may
    /// have taken the last bytes of the disk.
    pub(super) fn create(&mut self, file: LogFile, bytes: &[u8]) -> io::Result<Arc<dyn VfsFile>> {
        let created = self.open(file, OpenMode::Truncate)?;
        self.existing.insert(file);
        if let Err(error) = created.write_at(0, bytes) {
            self.remove(file)?;
            return Err(self.error(file, error));
        }
        Ok(created)
    }

    pub(super) fn remove(&mut self, file: LogFile) -> io::Result<()> {
        match self.vfs.remove(&self.path(file)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.error(file, error)),
            _ => {
                self.existing.remove(&file);
                Ok(())
            }
        }
    }

    pub(super) fn rename(&mut self, from: LogFile, to: LogFile) -> io::Result<()> {
        let renamed = self.vfs.rename(&self.path(from), &self.path(to));
        renamed.map_err(|error| self.error(from, error))?;
        self.existing.remove(&from);
        self.existing.insert(to);
        Ok(())
    }

    /// An unused path for quarantined bytes of `file`.
    pub(super) fn stray_path(&self, file: LogFile) -> PathBuf {
        let name = file.name(self.partition);
        let path = |number: u64| self.directory.join(format!("{name}.{number}.stray"));
        let unused = (1..).find(|number| !self.vfs.exists(&path(*number)));
        path(unused.unwrap_or_default())
    }

    pub(super) fn quarantine(&mut self, file: LogFile) -> io::Result<()> {
        match self.vfs.rename(&self.path(file), &self.stray_path(file)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.error(file, error)),
            _ => {
                self.existing.remove(&file);
                Ok(())
            }
        }
    }

    /// Durably deletes or quarantines all files. The range goes after the segments, so what a crash
    /// leaves of a long log is damaged, and never a log that passes for complete.
    pub(crate) fn remove_all(&mut self, keeps_bytes: bool) -> io::Result<()> {
        if self.existing.is_empty() {
            return Ok(());
        }
        for file in self.existing.clone() {
            match file {
                LogFile::Segment(_) | LogFile::Range(..) if keeps_bytes => self.quarantine(file)?,
                _ => self.remove(file)?,
            }
        }
        self.sync_directory()
    }

    pub(super) fn mark_as_damaged(&mut self) {
        if self.existing.contains(&LogFile::Damaged) {
            return;
        }
        if let Err(error) = self.create(LogFile::Damaged, &[]).and_then(|_| self.sync_directory()) {
            tracing::warn!("cannot mark a log as damaged, so the next start may cut it: {error}");
        }
    }

    pub(super) fn sync_directory(&self) -> io::Result<()> {
        sync_directory(&*self.vfs, &self.directory)
    }

    pub(super) fn error(&self, file: LogFile, error: io::Error) -> io::Error {
        let error = classify(&self.path(file), error);
        if error.kind() != io::ErrorKind::InvalidData {
            return error;
        }
        let text = format!(
            "{error}; if no other replica can lead, create the empty file {} and restart the node, \
             which then keeps the entries before the damage",
            self.path(LogFile::Salvage).display()
        );
        io::Error::new(io::ErrorKind::InvalidData, text)
    }

    pub(super) fn damage(&self, file: LogFile, problem: impl Into<String>) -> io::Error {
        self.error(file, io::Error::new(io::ErrorKind::InvalidData, problem.into()))
    }
}

pub(super) fn sync_directory(vfs: &dyn Vfs, directory: &Path) -> io::Result<()> {
    vfs.sync_dir(directory).map_err(|error| match error.raw_os_error() {
        Some(code) if TOO_MANY_OPEN_FILES.contains(&code) => classify(directory, error),
        _ => io::Error::other(format!("cannot sync {}: {error}", directory.display())),
    })
}

/// Gives an error the kind that says
/// [what goes offline](quorate_broker::replicas::ReplicaLog#errors).
fn classify(path: &Path, error: io::Error) -> io::Error {
    let lacks_descriptor =
        error.raw_os_error().is_some_and(|code| TOO_MANY_OPEN_FILES.contains(&code));
    let kind = match error.kind() {
        _ if lacks_descriptor => io::ErrorKind::ResourceBusy,
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => io::ErrorKind::ResourceBusy,
        io::ErrorKind::NotFound => io::ErrorKind::InvalidData,
        kind => kind,
    };
    io::Error::new(kind, format!("{}: {error}", path.display()))
}
