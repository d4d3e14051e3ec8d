//! Where a backup is written.
//!
//! | The path | The backup |
//! |---|---|
//! | a file, or nothing yet | is written under another name, and replaces the file when it is complete |
//! | a symbolic link | the same for its target; the link stays |
//! | `-`, a named pipe, a character device, an open file such as `/dev/stdout` | is collected in memory, and then streamed |
//! | a directory, a disk, a terminal, an open file that is not empty | is refused |
//!
//! A stream cannot be rewound when a backup of the metadata begins again, so it gets nothing until
//! that backup is complete. A [`BackupFile`] is never rewound, and passes its bytes on at once.

use std::fs::{self, File, Metadata};
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use quorate_storage::vfs::{MemVfs, OpenMode, OsVfs, Vfs};
use quorate_storage::{BackupInfo, BackupWriter, LogSource, StorageError};
use quorate_types::{OffsetAndEpoch, WallTime};

use crate::os_seeded_rng;

/// The backup for a stream, in its memory.
const BUFFER_PATH: &str = "/stream/backup";

const CHUNK_BYTES: usize = 1024 * 1024;

/// One sync of a whole large file would hold up the syncs of a node on the same disk.
const MAX_UNSYNCED_BYTES: usize = 16 << 20;

/// Linux's limit for a chain of symbolic links.
const MAX_LINKS: usize = 40;

/// The file or the stream that receives a backup.
#[derive(Debug)]
pub struct BackupOutput {
    path: PathBuf,
    stream: Option<Stream>,
}

#[derive(Debug)]
struct Stream {
    file: File,
    buffer: MemVfs,
    is_standard_output: bool,
}

impl BackupOutput {
    /// Opens a path; `-` is the standard output. For a named pipe, the call waits for the reader.
    /// No file is changed.
    ///
    /// # Errors
    /// If the path is a directory, a disk, a terminal or an open file with content, or cannot be
    /// opened.
    pub fn open(path: &Path) -> Result<BackupOutput, StorageError> {
        BackupOutput::open_path(path).map_err(failed("write a backup to", path))
    }

    /// Like [`open`](Self::open), for a caller that names the path by itself.
    ///
    /// # Errors
    /// As that function.
    pub fn open_path(path: &Path) -> io::Result<BackupOutput> {
        let target = follow_links(path)?;
        let metadata = fs::metadata(path).ok();
        let kind = metadata.as_ref().map(Metadata::file_type);
        if kind.is_some_and(|kind| kind.is_dir() || platform::is_block_device(kind)) {
            return Err(io::Error::other("it is a directory or a disk; name a file"));
        }

        let is_dash = path == Path::new("-");
        if !is_dash
            && kind.is_none_or(|kind| kind.is_file())
            && let Some(path) = target
        {
            return Ok(BackupOutput { path, stream: None });
        }

        // The standard output may be a socket, which cannot be opened by its name.
        let stdout = platform::standard_output()?;
        let is_standard_output = match &metadata {
            _ if is_dash => true,
            Some(metadata) => platform::is_same_file(metadata, &stdout.metadata()?),
            None => false,
        };
        let file =
            if is_standard_output { stdout } else { File::options().append(true).open(path)? };
        if file.is_terminal() {
            return Err(io::Error::other(
                "it is a terminal, and a backup is binary and contains secrets",
            ));
        }

        // After `>>`, or systemd's `StandardOutput=file:`, neither the earlier backup nor the new
        // one could be restored.
        if file.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.len() > 0) {
            return Err(io::Error::other(
                "it is redirected to a file that is not empty; name that file as the output",
            ));
        }

        let buffer = MemVfs::new();
        buffer.create_dir_all(Path::new(BUFFER_PATH).parent().unwrap_or(Path::new("/")))?;
        Ok(BackupOutput {
            path: path.to_owned(),
            stream: Some(Stream { file, buffer, is_standard_output }),
        })
    }

    /// Whether the backup goes to the standard output, so that nothing else may be printed there.
    pub fn is_standard_output(&self) -> bool {
        self.stream.as_ref().is_some_and(|stream| stream.is_standard_output)
    }

    /// Begins a backup that starts with this snapshot, or else at offset 0. Dropping the writer
    /// cancels the backup.
    ///
    /// # Errors
    /// As [`BackupWriter::create`].
    pub fn begin(
        &self,
        snapshot_id: Option<OffsetAndEpoch>,
    ) -> Result<BackupWriter<'_>, StorageError> {
        let serial = os_seeded_rng().next_u64();
        match &self.stream {
            Some(stream) => {
                BackupWriter::create(&stream.buffer, Path::new(BUFFER_PATH), snapshot_id, serial)
            }
            None => BackupWriter::create(&OsVfs, &self.path, snapshot_id, serial),
        }
    }

    /// Completes the backup that was begun at the time `at`, as [`BackupWriter::finish`] does, and
    /// delivers it.
    ///
    /// # Errors
    /// As that function, or if the stream does not take all bytes.
    pub fn finish(
        &self,
        writer: BackupWriter<'_>,
        cluster_id: &str,
        at: WallTime,
        reason_to_keep: impl FnOnce(&LogSource, &LogSource) -> Option<String>,
    ) -> Result<BackupInfo, StorageError> {
        let info = writer.finish(cluster_id, at, reason_to_keep)?;
        match &self.stream {
            Some(stream) => stream.send().map_err(failed("write", &self.path))?,
            None => {
                // The backup has succeeded, and the next one tries again.
                let _ = remove_interrupted_backups(&self.path, at);
            }
        }
        Ok(info)
    }
}

/// Receives a backup that is written from its first byte to its last. Dropping it cancels the
/// backup.
#[derive(Debug)]
pub struct BackupFile {
    file: File,
    path: PathBuf,
    /// The name of the file until it is complete; `None` for a stream.
    draft: Option<PathBuf>,
    started_at: WallTime,
    unsynced_bytes: usize,
}

impl BackupOutput {
    /// The file that the backup would replace, if there is one.
    ///
    /// # Errors
    /// If that file cannot be opened.
    pub fn open_earlier(&self) -> io::Result<Option<File>> {
        let has_content =
            self.stream.is_none() && fs::metadata(&self.path).is_ok_and(|file| file.len() > 0);
        has_content.then(|| File::open(&self.path)).transpose()
    }

    /// Begins a backup that needs no rewinding, at the time `started_at`.
    ///
    /// # Errors
    /// If the file cannot be created.
    pub fn into_file(self, started_at: WallTime) -> io::Result<BackupFile> {
        let BackupOutput { path, stream } = self;
        if let Some(Stream { file, .. }) = stream {
            return Ok(BackupFile { file, path, draft: None, started_at, unsynced_bytes: 0 });
        }

        let draft = path.with_added_extension(format!("{:016x}.tmp", os_seeded_rng().next_u64()));
        OsVfs.open(&draft, OpenMode::Truncate)?;
        Ok(BackupFile {
            file: File::options().append(true).open(&draft)?,
            path,
            draft: Some(draft),
            started_at,
            unsynced_bytes: 0,
        })
    }
}

impl BackupFile {
    /// Syncs the backup, and gives it its name.
    ///
    /// # Errors
    /// If one of the two fails.
    pub fn finish(&mut self) -> io::Result<()> {
        if self.file.metadata()?.is_file() {
            self.file.sync_all()?;
        }
        let Some(draft) = &self.draft else {
            return Ok(());
        };
        fs::rename(draft, &self.path)?;
        let _ = remove_interrupted_backups(&self.path, self.started_at);
        OsVfs.sync_dir(directory_of(&self.path))
    }
}

impl Write for BackupFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.draft.is_some() && self.unsynced_bytes > MAX_UNSYNCED_BYTES {
            self.file.sync_data()?;
            self.unsynced_bytes = 0;
        }
        self.file.write(bytes).inspect(|length| self.unsynced_bytes += length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for BackupFile {
    fn drop(&mut self) {
        let _ = self.draft.as_ref().map(fs::remove_file);
    }
}

impl Stream {
    fn send(&self) -> io::Result<()> {
        let backup = self.buffer.open(Path::new(BUFFER_PATH), OpenMode::Read)?;
        let mut chunk = vec![0; CHUNK_BYTES];
        let mut position = 0;
        while let length @ 1.. = backup.read_at(position, &mut chunk)? {
            (&self.file).write_all(&chunk[..length])?;
            position += length as u64;
        }

        // A shell may have redirected the stream into a file.
        if self.file.metadata()?.is_file() { self.file.sync_all() } else { Ok(()) }
    }
}

/// The end of a chain of symbolic links, which need not exist. `None` if it leads to an open file
/// of a process: the holder of that file would not see its replacement.
fn follow_links(path: &Path) -> io::Result<Option<PathBuf>> {
    let mut path = path.to_owned();
    for _ in 0..MAX_LINKS {
        let directory = directory_of(&path);
        let real = fs::canonicalize(directory)?;
        if real.ends_with("fd") && (real.starts_with("/proc") || real.starts_with("/dev")) {
            return Ok(None);
        }
        match fs::read_link(&path) {
            Ok(target) => path = directory.join(target),
            Err(_) => return Ok(Some(path)),
        }
    }
    Err(io::Error::other("its symbolic links form a loop"))
}

/// Removes the temporary files that killed processes have left. One that was written after
/// `started_at` may be in use.
fn remove_interrupted_backups(path: &Path, started_at: WallTime) -> io::Result<()> {
    let started_at = UNIX_EPOCH + Duration::from_millis(started_at.0.try_into().unwrap_or(0));
    let prefix = format!("{}.", path.file_name().unwrap_or_default().to_string_lossy());
    let is_serial = |text: &str| text.len() == 16 && u64::from_str_radix(text, 16).is_ok();

    for entry in fs::read_dir(directory_of(path))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let serial = name.strip_prefix(&prefix).and_then(|rest| rest.strip_suffix(".tmp"));
        if serial.is_some_and(is_serial) && entry.metadata()?.modified()? < started_at {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StorageError {
    move |error| StorageError::Io { operation, path: path.to_owned(), error }
}

#[cfg(unix)]
mod platform {
    use std::fs::{File, FileType, Metadata};
    use std::io;
    use std::os::fd::AsFd;
    use std::os::unix::fs::{FileTypeExt, MetadataExt};

    pub fn standard_output() -> io::Result<File> {
        Ok(io::stdout().as_fd().try_clone_to_owned()?.into())
    }

    pub fn is_block_device(kind: FileType) -> bool {
        kind.is_block_device()
    }

    pub fn is_same_file(one: &Metadata, other: &Metadata) -> bool {
        (one.dev(), one.ino()) == (other.dev(), other.ino())
    }
}

/// Only `-` names the standard output here.
#[cfg(windows)]
mod platform {
    use std::fs::{File, FileType, Metadata};
    use std::io;
    use std::os::windows::io::AsHandle;

    pub fn standard_output() -> io::Result<File> {
        Ok(io::stdout().as_handle().try_clone_to_owned()?.into())
    }

    pub fn is_block_device(_: FileType) -> bool {
        false
    }

    pub fn is_same_file(_: &Metadata, _: &Metadata) -> bool {
        false
    }
}
