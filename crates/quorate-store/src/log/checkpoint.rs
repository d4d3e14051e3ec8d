//! The checkpoint of a replica's [state](crate::state): one file beside the log.
//!
//! The file is a sequence of blocks, each followed by the CRC-32C of the partition and of all
//! blocks so far. So one block can be verified with the four bytes before it, and the pieces of two
//! checkpoints never pass for one. Only the last block is shorter than 64 KiB, and may be empty.
//!
//! | Bytes of the blocks | Content |
//! |---|---|
//! | 2 | the format's version |
//! | 12 | the position in the log |
//! | 4, and so many | the [history](LogHistory) up to that position |
//! | 4, and so many | the replies to recent commands |
//! | 12, from version 2 on | the [checksum](Checksum) of all replies |
//! | the rest | what the state has written |
//!
//! A checkpoint counts only while the log contains its position. So no crash between a change of
//! the log and a change of the checkpoint can pair a state with the wrong entries.

use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Buf, BufMut, Bytes};
use quorate_broker::replicas::LogPosition;
use quorate_storage::vfs::{OpenMode, VfsFile, read_full};

use super::{LogFile, LogFiles, LogSizes};
use crate::codec::{GetField, PutField};
use crate::history::LogHistory;
use crate::io_errors::classify;
use crate::receipt::Checksum;

/// Version 1 is written until the cluster has left 0.3 behind.
const FORMAT_VERSION: u16 = 2;
const PREFIX_BYTES: usize = 14;
const BLOCK_BYTES: usize = 64 << 10;
pub(super) const STORED_BLOCK_BYTES: u64 = BLOCK_BYTES as u64 + 4;

/// The blocks that one read, one step of the scrub and one piece of a transfer have.
const BLOCKS_PER_PIECE: u64 = 16;

/// One sync of a whole large file would hold up the syncs of all logs on the disk.
const MAX_UNSYNCED_BYTES: u64 = 8 << 20;

/// Is called for each piece of a long read or write, and can end it.
pub(crate) type OnProgress<'a> = &'a dyn Fn() -> io::Result<()>;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub position: LogPosition,
    /// The length of the file.
    pub bytes: u64,
}

/// Where a read of a checkpoint continues, and the checksum of all blocks before that position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Bookmark {
    pub position: u64,
    pub checksum: u32,
}

/// What a job needs to use the checkpoints of a log without a lock.
#[derive(Debug, Clone)]
pub(crate) struct CheckpointFiles {
    pub(super) files: LogFiles,
    pub(super) sizes: Arc<LogSizes>,
}

impl CheckpointFiles {
    pub(crate) fn open(&self) -> io::Result<CheckpointFile> {
        let file = self.files.open(LogFile::Checkpoint, OpenMode::Read)?;
        Ok(CheckpointFile { file, path: self.files.path(LogFile::Checkpoint), seed: self.seed() })
    }

    /// No other draft of this process may have the number.
    pub(crate) fn create_draft(&self, number: u64) -> io::Result<Draft> {
        let path = self.files.path(LogFile::Draft(number));
        let file = self.files.open(LogFile::Draft(number), OpenMode::Truncate)?;
        let file = CheckpointFile { file, path, seed: self.seed() };
        Ok(Draft { file, owner: self.clone(), bytes: 0 })
    }

    fn seed(&self) -> u32 {
        self.files.checksum_seed(u64::MAX)
    }
}

#[derive(Debug)]
pub(crate) struct CheckpointFile {
    file: Arc<dyn VfsFile>,
    pub(super) path: PathBuf,
    seed: u32,
}

impl CheckpointFile {
    /// Verifies and returns a few stored blocks, from the one that begins at `position`.
    pub(super) fn read_piece(&self, position: u64) -> io::Result<Bytes> {
        let damage =
            |problem: &str| self.damage(&format!("a block from byte {position} {problem}"));
        let seed_bytes = position.min(4);
        let mut bytes = vec![0; (seed_bytes + BLOCKS_PER_PIECE * STORED_BLOCK_BYTES) as usize];
        let length = read_full(&*self.file, position - seed_bytes, &mut bytes);
        bytes.truncate(length.map_err(|error| damage(&format!("cannot be read: {error}")))?);
        if bytes.len() as u64 <= seed_bytes {
            return Err(damage("is missing"));
        }

        let mut bytes = Bytes::from(bytes);
        let mut checksum = if position == 0 { self.seed } else { bytes.get_u32() };
        for block in bytes.chunks(STORED_BLOCK_BYTES as usize) {
            let (data, stored) = block.split_last_chunk().ok_or_else(|| damage("is incomplete"))?;
            checksum = crc32c::crc32c_append(checksum, data);
            if checksum != u32::from_be_bytes(*stored) {
                return Err(damage("has a wrong checksum"));
            }
        }
        Ok(bytes)
    }

    /// Returns the version, the position, and a reader for what follows it.
    fn begin<'a>(
        &'a self,
        on_progress: OnProgress<'a>,
    ) -> io::Result<(u16, LogPosition, CheckpointReader<'a>)> {
        let (piece, block) = Default::default();
        let mut reader = CheckpointReader { file: self, on_progress, next: Some(0), piece, block };
        let mut prefix = &reader.read_field(PREFIX_BYTES)?[..];

        let version = prefix.get_u16();
        if !(1..=FORMAT_VERSION).contains(&version) {
            let text = format!(
                "{}: it has the format {version}, and this release reads only up to {FORMAT_VERSION}; \
                 start the release that has written it",
                self.path.display()
            );
            return Err(io::Error::new(io::ErrorKind::Unsupported, text));
        }
        let position = prefix.get_position().map_err(|_| self.damage("its position is invalid"))?;
        Ok((version, position, reader))
    }

    pub(super) fn read_position(&self) -> io::Result<LogPosition> {
        Ok(self.begin(&|| Ok(()))?.1)
    }

    /// Returns the history, the replies with their checksum, and a reader for the state's own
    /// bytes.
    pub(crate) fn read<'a>(
        &'a self,
        on_progress: OnProgress<'a>,
    ) -> io::Result<(LogHistory, (Bytes, Option<Checksum>), CheckpointReader<'a>)> {
        // A trim relies on this read, so it must not come from the page cache.
        self.file.drop_cache();
        let (version, position, mut reader) = self.begin(on_progress)?;
        let history = LogHistory::decode(reader.read_sized()?).ok();
        let history = history.filter(|history| history.end() == position);
        let history = history.ok_or_else(|| self.damage("its history is invalid"))?;
        let replies = reader.read_sized()?;
        let checksum = (version > 1).then(|| reader.read_field(Checksum::BYTES)).transpose()?;
        let checksum = checksum.map(|bytes| Checksum::decode(&bytes)).transpose();
        let checksum =
            checksum.map_err(|_| self.damage("its checksum of the replies is invalid"))?;
        Ok((history, (replies, checksum), reader))
    }

    /// A reader for the next piece, unless the bookmark belongs to another checkpoint.
    pub(crate) fn resume(&self, at: Bookmark) -> io::Result<Option<CheckpointReader<'_>>> {
        if !at.position.is_multiple_of(STORED_BLOCK_BYTES)
            || self.bookmark(at.position)? != Some(at)
        {
            return Ok(None);
        }
        let (piece, block) = Default::default();
        let mut reader = CheckpointReader {
            file: self,
            on_progress: &|| Ok(()),
            next: Some(at.position),
            piece,
            block,
        };
        reader.load_piece()?;
        Ok(Some(reader))
    }

    fn bookmark(&self, position: u64) -> io::Result<Option<Bookmark>> {
        let mut bytes = [0; 4];
        let length = read_full(&*self.file, position.saturating_sub(4), &mut bytes);
        let length = length.map_err(|error| self.damage(&format!("it cannot be read: {error}")))?;
        Ok((length == 4).then(|| Bookmark { position, checksum: u32::from_be_bytes(bytes) }))
    }

    pub(crate) fn damage(&self, problem: &str) -> io::Error {
        classify(&self.path, io::Error::new(io::ErrorKind::InvalidData, problem))
    }
}

/// Yields only verified bytes. A read that has failed fails again.
pub(crate) struct CheckpointReader<'a> {
    file: &'a CheckpointFile,
    on_progress: OnProgress<'a>,
    /// The position of the next piece, unless the last block has been read.
    next: Option<u64>,
    piece: Bytes,
    block: Bytes,
}

impl CheckpointReader<'_> {
    /// The rest of the current piece, and where the next one begins, if there is one.
    pub(crate) fn finish_piece(mut self) -> io::Result<(Bytes, Option<Bookmark>)> {
        let (next, mut bytes) =
            (self.next.take(), Vec::with_capacity(BLOCK_BYTES + self.piece.len()));
        self.read_to_end(&mut bytes)?;
        let bookmark = |at| self.file.bookmark(at)?.ok_or_else(|| self.file.damage("it is cut"));
        Ok((bytes.into(), next.map(bookmark).transpose()?))
    }

    fn load_piece(&mut self) -> io::Result<()> {
        if let Some(position) = self.next.filter(|_| self.piece.is_empty()) {
            (self.on_progress)()?;
            self.piece = self.file.read_piece(position)?;
            let end = position + self.piece.len() as u64;
            self.next = end.is_multiple_of(STORED_BLOCK_BYTES).then_some(end);
        }
        Ok(())
    }

    fn read_field(&mut self, length: usize) -> io::Result<Bytes> {
        let mut bytes = Vec::new();
        if self.take(length as u64).read_to_end(&mut bytes)? < length {
            return Err(self.file.damage("its header is incomplete"));
        }
        Ok(bytes.into())
    }

    fn read_sized(&mut self) -> io::Result<Bytes> {
        let length = self.read_field(4)?.get_u32();
        self.read_field(length as usize)
    }
}

impl Read for CheckpointReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.block.is_empty() {
            self.load_piece()?;
            self.block = self.piece.split_to(self.piece.len().min(STORED_BLOCK_BYTES as usize));
            self.block.truncate(self.block.len().saturating_sub(4));
        }

        let length = buffer.len().min(self.block.len());
        self.block.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}

/// A checkpoint that is not current yet. Dropping it deletes its file, so drop it in a job.
#[derive(Debug)]
pub(crate) struct Draft {
    pub file: CheckpointFile,
    owner: CheckpointFiles,
    bytes: u64,
}

impl Draft {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Appends stored blocks.
    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let position = self.bytes;
        let written = self.file.file.write_at(position, bytes);
        written.map_err(|error| classify(&self.file.path, error))?;
        self.bytes += bytes.len() as u64;
        self.owner.sizes.drafts.fetch_add(bytes.len() as u64, Ordering::Relaxed);

        if position / MAX_UNSYNCED_BYTES < self.bytes / MAX_UNSYNCED_BYTES {
            self.sync()?;
        }
        Ok(())
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file.file.sync().map_err(|error| classify(&self.file.path, error))
    }

    /// Writes the header, and returns the writer for the state's own bytes.
    pub(crate) fn begin<P: Fn() -> io::Result<()>>(
        self,
        (history, replies, of_replies): (&LogHistory, &[u8], Option<Checksum>),
        on_progress: P,
    ) -> io::Result<BlockWriter<P>> {
        let mut header = Vec::new();
        header.put_u16(if of_replies.is_some() { FORMAT_VERSION } else { 1 });
        header.put_position(history.end());
        header.put_sized(&history.encode());
        header.put_sized(replies);
        of_replies.inspect(|checksum| checksum.encode(&mut header));

        let checksum = self.file.seed;
        let mut writer =
            BlockWriter { draft: self, on_progress, block: Vec::new(), checksum, error: None };
        writer.write_all(&header)?;
        Ok(writer)
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        // The next start deletes a file that stays.
        let _ = self.owner.files.vfs.remove(&self.file.path);
        self.owner.sizes.drafts.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[derive(Debug)]
pub(crate) struct BlockWriter<P> {
    draft: Draft,
    on_progress: P,
    block: Vec<u8>,
    checksum: u32,
    /// A state may ignore an error, as a dropped `BufWriter` does, so the first one is repeated.
    error: Option<String>,
}

impl<P: Fn() -> io::Result<()>> BlockWriter<P> {
    pub(crate) fn finish(mut self) -> io::Result<Draft> {
        if self.block.len() == BLOCK_BYTES {
            self.end_block()?;
        }
        self.end_block()?;
        Ok(self.draft)
    }

    fn end_block(&mut self) -> io::Result<()> {
        if let Some(text) = &self.error {
            return Err(io::Error::other(text.clone()));
        }
        self.checksum = crc32c::crc32c_append(self.checksum, &self.block);
        let length = self.block.len();
        self.block.put_u32(self.checksum);

        let result = (self.on_progress)().and_then(|()| self.draft.append(&self.block));
        self.error = result.as_ref().err().map(io::Error::to_string);
        self.block.truncate(if result.is_ok() { 0 } else { length });
        result
    }
}

impl<P: Fn() -> io::Result<()>> Write for BlockWriter<P> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.block.len() == BLOCK_BYTES {
            self.end_block()?;
        }
        let length = bytes.len().min(BLOCK_BYTES - self.block.len());
        self.block.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
