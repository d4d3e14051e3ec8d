//! Reads the batches of one file, without opening the log that it belongs to.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate_protocol::batch::{BatchError, BatchView, MAX_BATCH_BYTES};

use crate::error::{IoContext, StorageError};
use crate::vfs::{OpenMode, Vfs, VfsFile, read_chunk};

/// Reads the batches of a segment or a snapshot, which can be much larger than the memory, until
/// the end of the file or the first invalid batch. Checksums are not verified.
#[derive(Debug)]
pub struct BatchReader {
    path: PathBuf,
    file: Arc<dyn VfsFile>,
    /// The position of `buffer` in the file.
    position: u64,
    buffer: Bytes,
    error: Option<BatchError>,
}

impl BatchReader {
    /// Opens a file for reading.
    pub fn open(vfs: &dyn Vfs, path: &Path) -> Result<BatchReader, StorageError> {
        Ok(BatchReader {
            path: path.to_path_buf(),
            file: vfs.open(path, OpenMode::Read).context("open", path)?,
            position: 0,
            buffer: Bytes::new(),
            error: None,
        })
    }

    /// The next batch and its position.
    pub fn next_batch(&mut self) -> Result<Option<(u64, BatchView)>, StorageError> {
        if self.error.is_some() {
            return Ok(None);
        }

        loop {
            match BatchView::first(&self.buffer) {
                Ok(Some(batch)) => {
                    let position = self.position;
                    self.position += batch.size() as u64;
                    self.buffer = self.buffer.slice(batch.size()..);
                    return Ok(Some((position, batch)));
                }
                Ok(None) if self.read_more()? => {}
                Ok(None) => return Ok(None),
                Err(error) => {
                    self.error = Some(error);
                    return Ok(None);
                }
            }
        }
    }

    /// The number of bytes after the last batch, and the reason why these bytes are not a batch. If
    /// there is no error, the bytes are the start of a batch that a running node may still be
    /// writing.
    pub fn trailing_bytes(self) -> Result<(u64, Option<BatchError>), StorageError> {
        let size = self.file.len().context("read", &self.path)?;
        Ok((size.saturating_sub(self.position), self.error))
    }

    /// Returns false at the end of the file.
    fn read_more(&mut self) -> Result<bool, StorageError> {
        let end = self.position + self.buffer.len() as u64;
        let more =
            read_chunk(&*self.file, end, MAX_BATCH_BYTES as u64).context("read", &self.path)?;

        let mut buffer = BytesMut::from(&self.buffer[..]);
        buffer.extend_from_slice(&more);
        self.buffer = buffer.freeze();
        Ok(!more.is_empty())
    }
}
