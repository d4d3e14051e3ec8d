//! The names of a log's files, which all lie directly in the log directory.
//!
//! | Name after `TOPIC_ID-INDEX.` | Content |
//! |---|---|
//! | `7.segment` | the segment with the number 7 |
//! | `3-7.range` | nothing; the name says that the log consists of the segments 3 to 7 |
//! | `3.header` | a copy of the first segment's header, which nothing else could rebuild in a trimmed log |
//! | `summary` | the header that the next segment would have had at the last clean stop |
//! | `checkpoint` | the [checkpoint](super::checkpoint) of the replica's state |
//! | `checkpoint.9.tmp` | a checkpoint that is being written or copied |
//! | `damaged` | nothing; a release without watermarks has found damage, which is no torn write |
//! | `salvage` | nothing; an operator creates it to [salvage](super::salvage) a damaged log |
//! | `7-1.cut.stray` | bytes that were cut from segment 7, and are [kept](super::kept) for a while |
//! | `40-90-3.lost.stray` | nothing; committed entries from offset 40 to 90, the last in epoch 3, are [lost](super::losses) |
//! | `….1.stray` | a quarantined file, which stays until its topic is deleted or its entries expire |
//!
//! The range reveals a missing segment. One rename changes it atomically, and needs no free space.
//! A log that has only segment 0 needs no range, and an empty log needs no file.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::BufMut;
use quorate_metadata::PartitionId;
use quorate_storage::vfs::{OpenMode, Vfs, VfsFile, read_full};
use quorate_types::{LeaderEpoch, Offset, TopicId, Uuid};

use super::losses::Loss;
use super::records::RecordReader;
use super::removal::Proof;
use crate::codec::PutField;
use crate::io_errors::{catch_damage, classify, lacks_descriptor};
use crate::unreadable::{check_disk_reads, read_readable};
use crate::watermarks;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LogFile {
    Segment(u64),
    Range(u64, u64),
    Header(u64),
    Summary,
    Damaged,
    Salvage,
    Checkpoint,
    Draft(u64),
    Lost(Loss),
    /// The segment, and a number that makes the name unique.
    Kept(u64, u64),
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
            Some((text, "header")) => LogFile::Header(number(text)?),
            Some((range, "range")) => {
                let (first, last) = range.split_once('-')?;
                LogFile::Range(number(first)?, number(last)?)
            }
            Some((numbers, "cut.stray")) => {
                let (segment, count) = numbers.split_once('-')?;
                LogFile::Kept(number(segment)?, number(count)?)
            }
            Some((numbers, "lost.stray")) => {
                let [from, end, epoch] = Vec::from_iter(numbers.split('-')).try_into().ok()?;
                let (from, end) = (Offset(from.parse().ok()?), Offset(end.parse().ok()?));
                LogFile::Lost(Loss { from, end, last_epoch: LeaderEpoch(epoch.parse().ok()?) })
            }
            Some(("checkpoint", rest)) => LogFile::Draft(number(rest.strip_suffix(".tmp")?)?),
            None if suffix == "checkpoint" => LogFile::Checkpoint,
            None if suffix == "summary" => LogFile::Summary,
            None if suffix == "damaged" => LogFile::Damaged,
            None if suffix == "salvage" => LogFile::Salvage,
            _ => return None,
        };
        (file.name(partition) == name).then_some((partition, file))
    }

    /// Whether only a [`Proof`] lets the file go.
    pub(super) fn has_entries(self) -> bool {
        matches!(self, LogFile::Segment(_) | LogFile::Checkpoint | LogFile::Kept(..))
    }

    fn name(self, partition: PartitionId) -> String {
        match self {
            LogFile::Segment(number) => format!("{partition}.{number}.segment"),
            LogFile::Range(first, last) => format!("{partition}.{first}-{last}.range"),
            LogFile::Header(number) => format!("{partition}.{number}.header"),
            LogFile::Summary => format!("{partition}.summary"),
            LogFile::Damaged => format!("{partition}.damaged"),
            LogFile::Salvage => format!("{partition}.salvage"),
            LogFile::Checkpoint => format!("{partition}.checkpoint"),
            LogFile::Draft(number) => format!("{partition}.checkpoint.{number}.tmp"),
            LogFile::Lost(Loss { from, end, last_epoch }) => {
                format!("{partition}.{from}-{end}-{last_epoch}.lost.stray")
            }
            LogFile::Kept(segment, count) => format!("{partition}.{segment}-{count}.cut.stray"),
        }
    }
}

/// The quarantined journals and watermarks count for this partition, whose topic nothing deletes.
pub(crate) const NO_PARTITION: PartitionId = PartitionId { topic: TopicId(Uuid::ZERO), index: 0 };

/// The partition of a quarantined file.
pub(crate) fn parse_stray(name: &str) -> Option<PartitionId> {
    let (original, number) = name.strip_suffix(".stray")?.rsplit_once('.')?;
    let of_log = LogFile::parse(original).map(|(partition, _)| partition);
    let partition = of_log.or(is_log_file(original).then_some(NO_PARTITION));
    partition.filter(|_| number == "cut" || number.parse::<u64>().is_ok())
}

/// Whether a store writes files with this name.
pub fn is_log_file(name: &str) -> bool {
    let is_draft = LogFile::parse(name).is_some();
    let name = name.trim_suffix(".tmp");
    is_draft
        || LogFile::parse(name).is_some()
        || name.ends_with(".stray")
        || super::parse_journal_name(name).is_some()
        || watermarks::FILE_NAMES.contains(&name)
}

/// The files of one log. Each error names its file.
#[derive(Debug, Clone)]
pub(crate) struct LogFiles {
    pub vfs: Arc<dyn Vfs>,
    pub directory: PathBuf,
    pub partition: PartitionId,
    pub existing: BTreeSet<LogFile>,
    /// The names of the partition's quarantined files.
    pub strays: BTreeSet<String>,
    pub unstored_losses: BTreeSet<LogFile>,
    /// Whether the age of the quarantined files must begin anew.
    pub has_new_stray: bool,
    /// Whether a log with these files has failed in this process.
    pub has_failed: bool,
}

impl LogFiles {
    pub(crate) fn new(vfs: Arc<dyn Vfs>, directory: &Path, partition: PartitionId) -> LogFiles {
        let (existing, strays, unstored_losses) = Default::default();
        LogFiles {
            vfs,
            directory: directory.to_owned(),
            partition,
            existing,
            strays,
            unstored_losses,
            has_new_stray: false,
            has_failed: false,
        }
    }

    /// Learns what a start would know, because the cause of the failure may be a deleted file.
    pub(crate) fn on_log_failed(&mut self) -> io::Result<()> {
        self.has_failed = true;
        let present = self.existing.iter().filter(|file| self.vfs.exists(&self.path(**file)));
        self.existing = present.copied().collect();
        self.sync_directory()
    }

    pub(crate) fn path(&self, file: LogFile) -> PathBuf {
        self.directory.join(file.name(self.partition))
    }

    pub(super) fn ranges(&self) -> Vec<(u64, u64)> {
        let ranges = self.existing.iter().filter_map(|file| match *file {
            LogFile::Range(first, last) => Some((first, last)),
            _ => None,
        });
        ranges.collect()
    }

    /// The first and the last segment, if exactly one valid range names them.
    pub(super) fn range(&self) -> Option<(u64, u64)> {
        match self.ranges()[..] {
            [(first, last)] if first <= last => Some((first, last)),
            _ => None,
        }
    }

    pub(super) fn segment_numbers(&self) -> Vec<u64> {
        let numbers = self.existing.iter().filter_map(|file| match *file {
            LogFile::Segment(number) => Some(number),
            _ => None,
        });
        numbers.collect()
    }

    pub(super) fn kept(&self) -> Vec<LogFile> {
        self.existing.range(LogFile::Kept(0, 0)..).copied().collect()
    }

    /// The length of a file, which is 0 if it does not exist.
    pub(super) fn size(&self, file: LogFile) -> io::Result<u64> {
        self.vfs.file_size(&self.path(file)).map_err(|error| self.error(file, error))
    }

    pub(super) fn open(&self, file: LogFile, mode: OpenMode) -> io::Result<Arc<dyn VfsFile>> {
        self.vfs.open(&self.path(file), mode).map_err(|error| self.error(file, error))
    }

    /// The next read reports a file that cannot be opened.
    pub(super) fn drop_cache(&self, file: LogFile) {
        let _ = self.open(file, OpenMode::Read).map(|file| file.drop_cache());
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
            self.delete(file, Proof::NEVER_SYNCED)?;
            return Err(self.error(file, error));
        }
        Ok(created)
    }

    /// Creates a file and syncs it, but not its name.
    pub(super) fn create_durably(&mut self, file: LogFile, bytes: &[u8]) -> io::Result<()> {
        self.create(file, bytes)?.sync().map_err(|error| self.failure(file, error))
    }

    pub(super) fn rename(&mut self, from: LogFile, to: LogFile) -> io::Result<()> {
        let renamed = self.vfs.rename(&self.path(from), &self.path(to));
        renamed.map_err(|error| self.error(from, error))?;
        self.existing.remove(&from);
        self.existing.insert(to);
        Ok(())
    }

    pub(super) fn sync(&self, file: LogFile) -> io::Result<()> {
        self.open(file, OpenMode::Write)?.sync().map_err(|error| self.failure(file, error))
    }

    /// Durably leaves this range as the only one.
    pub(super) fn replace_ranges(&mut self, (first, last): (u64, u64)) -> io::Result<()> {
        self.sync_directory()?;
        let range = LogFile::Range(first, last);
        let mut others = self.ranges().into_iter().map(|(first, last)| LogFile::Range(first, last));
        match others.next() {
            Some(old) if old == range => {}
            Some(old) => self.rename(old, range)?,
            None => drop(self.create(range, &[])?),
        }
        others.filter(|other| *other != range).try_for_each(|other| self.remove(other))?;
        self.sync_directory()
    }

    /// Durably replaces damaged bytes of a segment, which may be missing.
    pub(super) fn overwrite(&mut self, number: u64, position: u64, bytes: &[u8]) -> io::Result<()> {
        let name = LogFile::Segment(number);
        let file = self.open(name, OpenMode::Write)?;
        self.existing.insert(name);

        let has_bytes = |file: &dyn VfsFile| {
            let mut stored = vec![0; bytes.len()];
            file.drop_cache();
            read_full(file, position, &mut stored).is_ok() && stored == bytes
        };
        if file.write_at(position, bytes).is_ok() {
            file.sync().map_err(|error| self.failure(name, error))?;
            if has_bytes(&*file) {
                return self.sync_directory();
            }
        }

        // The disk has not remapped its bad sector.
        check_disk_reads(&*self.vfs, &self.path(name))?;
        self.move_to_new_blocks(name, position, bytes)?;
        if !has_bytes(&*self.open(name, OpenMode::Read)?) {
            check_disk_reads(&*self.vfs, &self.path(name))?;
            return Err(self.damage(name, "its mended bytes cannot be read, even in a new file"));
        }
        Ok(())
    }

    /// Restores the header of the first segment from its copy, or else that copy from the header.
    pub(super) fn mirror_first_header(&mut self, first: u64) -> io::Result<()> {
        let copies = self.existing.range(LogFile::Header(0)..=LogFile::Header(u64::MAX)).copied();
        for outdated in Vec::from_iter(copies.filter(|copy| *copy != LogFile::Header(first))) {
            self.remove(outdated)?;
        }
        if first == 0 {
            return Ok(());
        }

        let read = |name| catch_damage(self.read_file(name, first, RecordReader::read_raw_header));
        match (read(LogFile::Segment(first))?, read(LogFile::Header(first))?) {
            // A trim must work on a full disk too.
            (Ok(header), copy) if copy.as_ref().ok() != Some(&header) => {
                let _ = self.create(LogFile::Header(first), &header).and_then(|copy| copy.sync());
                Ok(())
            }
            (Err(damage), Ok(copy)) => {
                tracing::warn!("{damage}; its header is restored from a copy");
                self.overwrite(first, 0, &copy)
            }
            _ => Ok(()),
        }
    }

    /// Fails for now if a segment is unreadable because the whole disk is.
    pub(super) fn check_reads(&self, number: u64) -> io::Result<()> {
        let path = self.path(LogFile::Segment(number));
        catch_damage(read_readable(&*self.vfs, &path, 0..u64::MAX)).map(drop)
    }

    pub(crate) fn has_quarantined_checkpoint(&self) -> bool {
        self.strays.iter().any(|name| name.contains(".checkpoint."))
    }

    /// The size of the quarantined files. An operator may have deleted some.
    pub(crate) fn stray_bytes(&self) -> io::Result<u64> {
        self.strays.iter().map(|name| self.vfs.file_size(&self.directory.join(name))).sum()
    }

    pub(crate) fn sync_directory(&self) -> io::Result<()> {
        sync_directory(&*self.vfs, &self.directory)
    }

    pub(super) fn error(&self, file: LogFile, error: io::Error) -> io::Error {
        classify(&self.path(file), error)
    }

    /// An error that is never temporary, such as that of a sync.
    pub(super) fn failure(&self, file: LogFile, error: io::Error) -> io::Error {
        self.error(file, io::Error::other(error))
    }

    pub(super) fn damage(&self, file: LogFile, problem: impl Into<String>) -> io::Error {
        self.error(file, io::Error::new(io::ErrorKind::InvalidData, problem.into()))
    }
}

pub(super) fn sync_directory(vfs: &dyn Vfs, directory: &Path) -> io::Result<()> {
    vfs.sync_dir(directory).map_err(|error| match lacks_descriptor(&error) {
        true => classify(directory, error),
        false => io::Error::other(format!("cannot sync {}: {error}", directory.display())),
    })
}
