//! Reads the metadata in a log directory: the newest valid snapshot, and the log after it.

use std::path::{Path, PathBuf};

use quorate_protocol::batch::BatchView;
use quorate_storage::LogFiles;
pub use quorate_storage::StorageError;
pub use quorate_storage::vfs::OsVfs;
use quorate_storage::vfs::Vfs;
use quorate_types::{ControlRecord, Offset, OffsetAndEpoch, VoterSet};

use crate::{InvalidRecords, LoadedSnapshot, Loader, MetadataImage, SnapshotLoader, decode_batch};

/// The size of a read from a snapshot.
const SNAPSHOT_CHUNK_BYTES: u64 = 1024 * 1024;

/// The metadata in a log directory of quorate or Kafka.
///
/// ```no_run
/// use std::path::Path;
/// use quorate_metadata::directory::{OsVfs, StoredMetadata};
///
/// let found = StoredMetadata::read(&OsVfs, Path::new("/var/lib/kafka"))?;
/// for topic in found.image.topics().iter() {
///     println!("{}: {} partitions", topic.name(), topic.partition_count());
/// }
/// # Ok::<(), quorate_storage::StorageError>(())
/// ```
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct StoredMetadata {
    /// The directory of the metadata log.
    pub dir: PathBuf,
    /// The metadata.
    pub image: MetadataImage,
    /// The offset and epoch that the image has reached.
    pub end: OffsetAndEpoch,
    /// The snapshot that the image starts from.
    pub snapshot_id: Option<OffsetAndEpoch>,
    /// The voters of a dynamic quorum.
    pub voters: Option<VoterSet>,
    /// Files and records that could not be read. The image contains everything before the
    /// unreadable part.
    pub problems: Vec<String>,
}

impl StoredMetadata {
    /// Reads a log directory, or the directory of the metadata log within it. For a backup, pass
    /// `vfs` and `dir` of its `LogSource`.
    ///
    /// Nothing is locked, repaired or changed, so a node may be running on the directory. The last
    /// records may not be committed yet.
    ///
    /// # Errors
    /// If the directory cannot be read or contains no metadata log.
    pub fn read(vfs: &dyn Vfs, dir: &Path) -> Result<StoredMetadata, StorageError> {
        StoredMetadata::read_until(vfs, dir, Offset(i64::MAX))
    }

    /// Reads only the batches that end at or before an offset.
    ///
    /// # Errors
    /// As [`read`](Self::read), or if the records before the offset were deleted.
    pub fn read_until(
        vfs: &dyn Vfs,
        dir: &Path,
        end: Offset,
    ) -> Result<StoredMetadata, StorageError> {
        let first = read_files(vfs, dir, end)?;
        if first.problems.is_empty() {
            Ok(first)
        } else {
            // A running node may have deleted or truncated a file during the read.
            read_files(vfs, dir, end)
        }
    }
}

fn read_files(vfs: &dyn Vfs, dir: &Path, limit: Offset) -> Result<StoredMetadata, StorageError> {
    let files = LogFiles::list(vfs, dir)?;
    let start = first_available_offset(&files);
    if limit < start {
        return Err(StorageError::RecordsDeleted {
            dir: files.dir().to_path_buf(),
            start: start.0,
        });
    }

    let mut reader = ImageReader {
        files: &files,
        limit,
        loader: Loader::new(crate::ProgramLevels::new(1..=i16::MAX)).without_catching_up(),
        found: StoredMetadata {
            dir: files.dir().to_path_buf(),
            image: MetadataImage::default(),
            end: OffsetAndEpoch::default(),
            snapshot_id: None,
            voters: None,
            problems: Vec::new(),
        },
    };

    reader.read_snapshot();
    if let Err(problem) = reader.read_log() {
        reader.found.problems.push(problem);
    }
    Ok(reader.finish())
}

/// The first offset at which the files contain the whole metadata.
fn first_available_offset(files: &LogFiles<'_>) -> Offset {
    let log_start = files.segments().first().copied().unwrap_or(Offset::ZERO);
    let mut snapshots = files.snapshots().iter().map(|id| id.offset);
    match log_start {
        Offset::ZERO => log_start,
        _ => snapshots.find(|end| *end > Offset::ZERO).unwrap_or(log_start),
    }
}

/// Builds the image from a snapshot and the log after it.
struct ImageReader<'a> {
    files: &'a LogFiles<'a>,
    limit: Offset,
    loader: Loader,
    /// The result. Its image is set at the end.
    found: StoredMetadata,
}

impl ImageReader<'_> {
    /// Loads the newest valid snapshot up to the limit.
    fn read_snapshot(&mut self) {
        for id in self.files.snapshots().iter().rev() {
            if id.offset > self.limit {
                continue;
            }
            match load_snapshot(self.files, *id) {
                Ok(loaded) => {
                    self.found.voters =
                        loaded.header.quorum.as_ref().map(|(_, voters)| voters.clone());
                    // The snapshot written by `format` contains voters only.
                    if *id != OffsetAndEpoch::default() {
                        self.found.snapshot_id = Some(*id);
                        self.found.end = *id;
                        if let Err(error) = self.loader.load_snapshot(loaded) {
                            self.found.problems.push(error_text(error));
                        }
                    }
                    return;
                }
                Err(problem) => self.found.problems.push(problem),
            }
        }
    }

    /// Applies the batches after the snapshot.
    fn read_log(&mut self) -> Result<(), String> {
        let segments = self.files.segments();
        for (index, base) in segments.iter().enumerate() {
            let next = segments.get(index + 1);
            if next.is_some_and(|next| *next <= self.found.end.offset) {
                continue;
            }

            let path = self.files.segment_path(*base);
            let mut batches = self.files.open_segment(*base).map_err(error_text)?;
            while let Some((position, batch)) = batches.next_batch().map_err(error_text)? {
                if batch.end_offset() <= self.found.end.offset {
                    continue;
                }
                if batch.end_offset() > self.limit {
                    return Ok(());
                }
                self.apply(&batch)
                    .map_err(|error| format!("{}, position {position}: {error}", path.display()))?;
            }

            if let (bytes, Some(error)) = batches.trailing_bytes().map_err(error_text)? {
                return Err(format!(
                    "{}: the last {bytes} bytes are not a valid batch: {error}",
                    path.display()
                ));
            }
        }
        Ok(())
    }

    fn apply(&mut self, batch: &BatchView) -> Result<(), String> {
        if batch.base_offset() != self.found.end.offset {
            return Err(format!(
                "the log continues at offset {}, but the records before it end at {}",
                batch.base_offset(),
                self.found.end.offset
            ));
        }
        batch.verify_crc().map_err(error_text)?;
        if batch.is_control() {
            for record in batch.control_records().map_err(error_text)? {
                if let ControlRecord::Voters(voters) = record {
                    self.found.voters = Some(voters);
                }
            }
        }
        let decoded = decode_batch(batch).map_err(error_text)?;
        self.loader.apply_committed(&[decoded]).map_err(error_text)?;
        self.found.end = OffsetAndEpoch { offset: batch.end_offset(), epoch: batch.epoch() };
        Ok(())
    }

    fn finish(mut self) -> StoredMetadata {
        let published = self
            .loader
            .publish(&mut |_: &_, image: &MetadataImage, _| self.found.image = image.clone());
        self.found.problems.extend(published.err().map(error_text));

        let InvalidRecords { count, last } = self.loader.invalid_records();
        self.found.problems.extend(last.as_ref().map(|last| match count {
            1 => last.to_string(),
            _ => format!("{count} records cannot be applied; the last one: {last}"),
        }));
        self.found
    }
}

fn load_snapshot(files: &LogFiles<'_>, id: OffsetAndEpoch) -> Result<LoadedSnapshot, String> {
    let file = files.open_snapshot(id).map_err(error_text)?;
    let mut loading = None;
    let mut position = 0;
    loop {
        let chunk = file.read_chunk(position, SNAPSHOT_CHUNK_BYTES).map_err(error_text)?;
        position += chunk.len() as u64;
        let loaded = SnapshotLoader::load_chunk(&mut loading, id, chunk);
        match loaded {
            Ok(None) => {}
            Ok(Some(snapshot)) => return Ok(snapshot),
            Err(error) => return Err(format!("{}: {error}", file.path().display())),
        }
    }
}

fn error_text(error: impl ToString) -> String {
    error.to_string()
}
