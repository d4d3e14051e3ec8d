//! Reads a segment batch by batch, and searches for valid batches after a corrupt one.

use std::io;

use quorate_protocol::batch::{
    BATCH_HEADER_BYTES, BatchError, BatchHeader, BatchView, split_batches,
};
use quorate_types::{Offset, OffsetAndEpoch};

use crate::vfs::{VfsFile, read_chunk};

/// The size of a read.
const SCAN_CHUNK_BYTES: u64 = 1024 * 1024;

/// The result of a scan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ScanResult {
    /// The position after the last valid batch.
    pub(crate) position: u64,
    /// The end of the valid batches and their last epoch.
    pub(crate) end: OffsetAndEpoch,
    /// Why there is no valid batch at `position`; `None` at the end of the file.
    pub(crate) error: Option<BatchError>,
}

/// Reads the batches of a file of `len` bytes from `position` on until one is invalid: incomplete,
/// with a wrong checksum, or not continuing the one before. The first has to continue a log that
/// ends at `end`. Calls `visit` with each valid batch and its position.
pub(crate) fn scan_batches<E: From<io::Error>>(
    file: &dyn VfsFile,
    mut position: u64,
    len: u64,
    mut end: OffsetAndEpoch,
    mut visit: impl FnMut(u64, &BatchView) -> Result<(), E>,
) -> Result<ScanResult, E> {
    let mut read_bytes = SCAN_CHUNK_BYTES;
    let error = loop {
        if position >= len {
            break None;
        }

        let requested = read_bytes.min(len - position);
        let chunk = read_chunk(file, position, requested)?;
        if (chunk.len() as u64) < requested {
            break Some(trailing_bytes_error(chunk.len() as u64));
        }

        let start = position;
        let mut batch_error = None;
        for batch in split_batches(chunk.clone()) {
            let checked = batch.and_then(|batch| {
                let next = batch.header().check_continues(end)?;
                batch.verify_crc()?;
                Ok((batch, next))
            });
            match checked {
                Ok((batch, next)) => {
                    visit(position, &batch)?;
                    position += batch.size() as u64;
                    end = next;
                }
                Err(error) => {
                    batch_error = Some(error);
                    break;
                }
            }
        }

        if batch_error.is_some() {
            break batch_error;
        }

        if position == start {
            // No complete batch was read: it is larger than a chunk, or the file ends within it.
            let left = len - position;
            read_bytes = match BatchHeader::parse(&chunk) {
                Ok(Some(header)) if header.size as u64 <= left => header.size as u64,
                _ => break Some(trailing_bytes_error(left)),
            };
            if (chunk.len() as u64) >= read_bytes {
                break Some(trailing_bytes_error(left));
            }
        } else {
            read_bytes = SCAN_CHUNK_BYTES;
        }
    };

    Ok(ScanResult { position, end, error })
}

/// The position of the first complete batch with a correct checksum at or after `from`. The batch
/// at `from` does not continue the log, but may be valid otherwise. Later ones count if their
/// offset is at least `expected`. Epochs are ignored, since the checksum does not cover them.
pub(crate) fn find_valid_batch(
    file: &dyn VfsFile,
    from: u64,
    len: u64,
    expected: Offset,
) -> io::Result<Option<u64>> {
    let mut window = from;
    while window + BATCH_HEADER_BYTES as u64 <= len {
        let chunk = read_chunk(file, window, SCAN_CHUNK_BYTES.min(len - window))?;
        if chunk.len() < BATCH_HEADER_BYTES {
            break;
        }

        let candidates = chunk.len() - BATCH_HEADER_BYTES + 1;
        for at in 0..candidates {
            let position = window + at as u64;
            let min_offset = if position == from { Offset(0) } else { expected };
            let Some(header) = parse_plausible_header(&chunk[at..], min_offset) else {
                continue;
            };
            if header.size as u64 <= len - position
                && is_valid_batch(file, position, header.size as u64)?
            {
                return Ok(Some(position));
            }
        }

        // The next window starts at the first position whose header did not fit into this one.
        window += candidates as u64;
    }
    Ok(None)
}

/// The position and the offset of the first batch with which a log can start after the damage
/// that has ended the `failed` scan. `snapshot` is the log's latest snapshot.
pub(crate) fn find_batch_after_damage(
    file: &dyn VfsFile,
    len: u64,
    failed: &ScanResult,
    snapshot: OffsetAndEpoch,
) -> io::Result<Option<(u64, Offset)>> {
    let mut from = failed.position;
    while let Some(position) = find_valid_batch(file, from, len, failed.end.offset)? {
        let bytes = read_chunk(file, position, BATCH_HEADER_BYTES as u64)?;

        // The checksum covers neither the offset nor the epoch. So the batch that has ended the
        // scan is suspect, unless the snapshot shows that the batch before it has a wrong epoch.
        if let Some(header) = parse_plausible_header(&bytes, failed.end.offset) {
            let follows_snapshot =
                header.base_offset == failed.end.offset && header.check_continues(snapshot).is_ok();
            if position > failed.position || follows_snapshot {
                return Ok(Some((position, header.base_offset)));
            }
        }
        from = position + 1;
    }
    Ok(None)
}

/// Parses a header if it can be that of a batch of the log.
fn parse_plausible_header(bytes: &[u8], min_offset: Offset) -> Option<BatchHeader> {
    const MAGIC_OFFSET: usize = 16;
    if bytes.get(MAGIC_OFFSET) != Some(&2) {
        return None;
    }
    let header = BatchHeader::parse(bytes).ok().flatten()?;
    if header.base_offset < min_offset {
        return None;
    }
    Some(header)
}

fn is_valid_batch(file: &dyn VfsFile, position: u64, size: u64) -> io::Result<bool> {
    let bytes = read_chunk(file, position, size)?;
    Ok(BatchView::new(bytes).is_ok_and(|batch| batch.verify_crc().is_ok()))
}

fn trailing_bytes_error(left: u64) -> BatchError {
    let left = usize::try_from(left).unwrap_or(usize::MAX);
    BatchError::Trailing { left }
}
