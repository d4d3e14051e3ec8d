//! Writes and syncs the last segment of a log while the replica goes on.
//!
//! An append only queues its bytes. So the thread that serves all partitions never waits for a
//! disk, not even if the system blocks writes to the page cache. Bytes that the
//! [journal](super::journal) has made durable stay in the queue until their flush.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_storage::vfs::{OpenMode, Vfs, VfsFile, read_full};
use quorate_types::Offset;

use super::files::sync_directory;
use super::journal::Journal;
use crate::io_errors::{Refusal, classify};

/// Small appends are written together, up to this size.
const MAX_WRITE_BYTES: usize = 1 << 20;

/// A segment with unsynced bytes. Each step has its own lock, so that an append waits for no write,
/// and a write for no sync.
#[derive(Debug)]
pub(super) struct UnsyncedFile {
    vfs: Arc<dyn Vfs>,
    path: PathBuf,
    pub number: u64,
    queue: Mutex<Queue>,
    written: Mutex<Written>,
    /// The length at the last good sync, or `None` after a failure. The system reports a failure
    /// only once, so a concurrent or later sync would succeed.
    synced_bytes: Mutex<Option<u64>>,
}

#[derive(Debug, Default)]
struct Queue {
    /// The appends that the file lacks, each with its position.
    chunks: VecDeque<(u64, Bytes)>,
    /// The length of the segment with them.
    end: u64,
    /// The bytes before this position are synced, in the file or in the journal.
    durable_end: u64,
    is_abandoned: bool,
}

impl Queue {
    fn start(&self) -> u64 {
        self.chunks.front().map_or(self.end, |(position, _)| *position)
    }

    /// The chunks that end after a position.
    fn after(&self, position: u64) -> impl Iterator<Item = &(u64, Bytes)> {
        let earlier =
            self.chunks.partition_point(|(at, chunk)| at + chunk.len() as u64 <= position);
        self.chunks.range(earlier..)
    }
}

#[derive(Debug, Default)]
struct Written {
    bytes: u64,
    /// The file is open from a write until its sync, because the system reports a failed write only
    /// to the descriptors that were open at the time.
    file: Option<Arc<dyn VfsFile>>,
    /// Until then, the file may have unsynced bytes of an earlier process.
    was_opened: bool,
    /// The length that the file has had instead of `bytes`, if something else has changed it.
    wrong_length: Option<u64>,
}

impl UnsyncedFile {
    /// Continues a file that has so many bytes, or is missing if they are 0.
    pub(super) fn new(vfs: Arc<dyn Vfs>, path: PathBuf, number: u64, bytes: u64) -> UnsyncedFile {
        UnsyncedFile {
            vfs,
            path,
            number,
            queue: Mutex::new(Queue { end: bytes, durable_end: bytes, ..Queue::default() }),
            written: Mutex::new(Written { bytes, ..Written::default() }),
            synced_bytes: Mutex::new(Some(bytes)),
        }
    }

    pub(super) fn append(&self, bytes: Bytes) {
        let queue = &mut *self.queue.lock();
        let position = queue.end;
        queue.end += bytes.len() as u64;
        queue.chunks.push_back((position, bytes));
    }

    /// Waits for a running write, and prevents all further ones.
    pub(super) fn abandon(&self) {
        let _no_write = self.written.lock();
        self.queue.lock().is_abandoned = true;
    }

    /// The appends that are not durable yet, unless the journal cannot stand in for the file.
    pub(super) fn new_chunks(&self) -> Option<Vec<(u64, Bytes)>> {
        let queue = self.queue.lock();

        // A segment's header is read from its file alone.
        let has_all =
            !queue.is_abandoned && queue.start() <= queue.durable_end && queue.durable_end > 0;
        has_all.then(|| queue.after(queue.durable_end).cloned().collect())
    }

    /// Like [`read_full`], and with the bytes that the file still lacks.
    pub(super) fn read(
        &self,
        file: &dyn VfsFile,
        position: u64,
        buffer: &mut [u8],
    ) -> io::Result<usize> {
        let queue = self.queue.lock();
        let stored = queue.start().saturating_sub(position).min(buffer.len() as u64) as usize;
        let mut filled = stored;
        for (at, chunk) in queue.after(position) {
            if filled == buffer.len() {
                break;
            }
            let part = &chunk[position.saturating_sub(*at) as usize..];
            let length = part.len().min(buffer.len() - filled);
            buffer[filled..filled + length].copy_from_slice(&part[..length]);
            filled += length;
        }
        drop(queue);

        let read = read_full(file, position, &mut buffer[..stored])?;
        Ok(if read < stored { read } else { filled })
    }

    /// Writes the queued bytes before `end`. After a temporary error, they stay in the queue.
    pub(super) fn write(&self, end: u64) -> io::Result<()> {
        let written = &mut *self.written.lock();
        let result = self.write_queue(written, end).and_then(|()| match written.wrong_length {
            Some(bytes) => {
                let problem = format!("something else has changed its length to {bytes} bytes");
                Err(io::Error::new(io::ErrorKind::InvalidData, problem))
            }
            None => Ok(()),
        });
        result.map_err(|error| classify(&self.path, error))
    }

    fn write_queue(&self, written: &mut Written, end: u64) -> io::Result<()> {
        let queue = self.queue.lock();
        if queue.is_abandoned {
            return Err(Refusal::Abandoned.into());
        }
        let durable_end = queue.durable_end;
        let queued = queue.chunks.iter().take_while(|(position, _)| *position < end);
        let mut queued = Vec::from_iter(queued.cloned());
        drop(queue);
        if queued.is_empty() && written.was_opened {
            return Ok(());
        }

        // The journal is about to be deleted, so a damaged file gets what a replay would write.
        let file = written.file.clone().map_or_else(|| self.open(written), Ok)?;
        queued.retain(|(position, _)| written.wrong_length.is_none() || *position < durable_end);

        let window = |position: &u64| position / MAX_WRITE_BYTES as u64;
        for chunks in queued.chunk_by(|(one, _), (next, _)| window(one) == window(next)) {
            let bytes = match chunks {
                [(_, only)] => only.clone(),
                _ => Vec::from_iter(chunks.iter().map(|(_, chunk)| &chunk[..])).concat().into(),
            };
            if let Err(error) = file.write_at(written.bytes, &bytes) {
                // The part that was written may have taken the last bytes of the disk.
                file.truncate(written.bytes).map_err(io::Error::other)?;
                return Err(error);
            }
            written.bytes += bytes.len() as u64;

            let queue = &mut self.queue.lock().chunks;
            queue.drain(..chunks.len());
            queue.shrink_to(4);
        }
        Ok(())
    }

    fn open(&self, written: &mut Written) -> io::Result<Arc<dyn VfsFile>> {
        let file = self.vfs.open(&self.path, OpenMode::Write)?;
        let length = Some(file.len()?).filter(|length| *length != written.bytes);
        written.wrong_length = written.wrong_length.or(length);
        written.was_opened = true;
        Ok(written.file.insert(file).clone())
    }

    /// Lets the file itself hold what the journal has made durable, unless that is not needed.
    pub(super) fn sync_journaled(&self) -> io::Result<()> {
        // A sync that fails abandons the file too, and must not do that between these two locks.
        let synced_bytes = self.synced_bytes.lock();
        let Queue { durable_end, is_abandoned, .. } = *self.queue.lock();
        if synced_bytes.is_some_and(|bytes| is_abandoned || bytes >= durable_end) {
            return Ok(());
        }
        drop(synced_bytes);
        self.sync(durable_end)
    }

    /// Makes the appended bytes before `end` durable, and closes the file.
    fn sync(&self, end: u64) -> io::Result<()> {
        let failure =
            |cause| io::Error::other(format!("cannot sync {}: {cause}", self.path.display()));
        let mut state = self.synced_bytes.lock();
        let synced_bytes = state.ok_or_else(|| failure("an earlier sync has failed".into()))?;

        // A log that waits for space must not hold its descriptor meanwhile.
        let result = self.write(end);
        let (file, bytes) = {
            let written = self.written.lock();
            (written.file.clone(), written.bytes)
        };
        if let Some(file) = file
            && let Err(error) = file.sync()
        {
            // The page cache would show the unwritten bytes to the next process.
            let _ = file.truncate(synced_bytes);
            self.abandon();
            *state = None;
            return Err(failure(error.to_string()));
        }

        *state = Some(bytes);
        self.on_durable(bytes);
        let written = &mut *self.written.lock();
        written.file.take_if(|_| written.bytes == bytes);
        result
    }

    fn on_durable(&self, end: u64) {
        let queue = &mut *self.queue.lock();
        assert!(end <= queue.end, "bytes are durable before their append");
        queue.durable_end = queue.durable_end.max(end);
    }
}

/// Makes the entries before `end` durable.
#[derive(Debug)]
pub(crate) struct LogSync {
    pub(super) file: Arc<UnsyncedFile>,
    pub(super) end: Offset,
    /// The directory, unless the names of the log's files are known to be durable.
    pub(super) directory: Option<PathBuf>,
    /// `None` unless all that precedes the appends is known to be durable.
    pub(super) journal: Option<Arc<Journal>>,
}

impl LogSync {
    /// The bytes that only the memory has.
    pub(crate) fn unwritten_bytes(&self) -> usize {
        let queue = self.file.queue.lock();
        (queue.end - queue.durable_end.max(queue.start())) as usize
    }

    /// The journal that may take the place of the segment.
    pub(crate) fn journal(&self) -> Option<&Arc<Journal>> {
        self.journal.as_ref()
    }

    pub(crate) fn run(self) -> io::Result<FinishedSync> {
        self.file.sync(u64::MAX)?;
        if let Some(directory) = &self.directory {
            sync_directory(&*self.file.vfs, directory)?;
        }
        Ok(FinishedSync { sync: self, is_in_journal: false })
    }

    /// The journal has made the bytes before this position durable.
    pub(super) fn finish_in_journal(self, end: u64) -> FinishedSync {
        self.file.on_durable(end);
        FinishedSync { sync: self, is_in_journal: true }
    }
}

/// The proof that a sync has succeeded.
#[derive(Debug)]
pub(crate) struct FinishedSync {
    pub(super) sync: LogSync,
    pub(super) is_in_journal: bool,
}
