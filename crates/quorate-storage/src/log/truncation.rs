//! Determines the size and the index of a segment after a truncation.

use std::io;

use quorate_protocol::batch::{BATCH_HEADER_BYTES, BatchHeader};
use quorate_types::{Epoch, Offset, OffsetAndEpoch};

use super::scan::scan_batches;
use super::shared_log::Segment;
use super::sparse_index::SparseIndex;
use crate::error::{IoContext, StorageError};
use crate::vfs::read_chunk;

/// A segment after a truncation.
#[derive(Debug)]
pub(crate) struct Truncation {
    pub(crate) end: Offset,
    pub(crate) size: u64,
    pub(crate) index: SparseIndex,
}

/// Determines how to truncate a segment before the batch that contains `end`. Reads the batches
/// from the last index entry before it.
pub(crate) fn plan_truncation(segment: &Segment, end: Offset) -> Result<Truncation, StorageError> {
    let mut index = segment.index.clone();
    let from = index.find_position(segment.base, end);
    index.truncate(from);
    let mut truncation = Truncation {
        end: read_base_offset(segment, from)?.unwrap_or(segment.base),
        size: from,
        index,
    };

    // The batches between that entry and `end` are added again, which also finds the batch
    // boundary.
    let start = OffsetAndEpoch { offset: truncation.end, epoch: Epoch(0) };
    let result = scan_batches(&*segment.file, from, segment.size, start, |position, batch| {
        if batch.end_offset() > end {
            return Err(ScanStop::Reached);
        }
        truncation.index.add_batch(segment.base, batch.header(), position);
        truncation.end = batch.end_offset();
        truncation.size = position + batch.size() as u64;
        Ok(())
    });

    match result {
        Err(ScanStop::Reached) => Ok(truncation),
        Err(ScanStop::Io(error)) => Err(error).context("read", &segment.path),
        Ok(scanned) => match scanned.error {
            None => Ok(truncation),
            Some(error) => Err(StorageError::CorruptBatch {
                path: segment.path.clone(),
                position: scanned.position,
                error,
            }),
        },
    }
}

/// The base offset of the batch at a position of the segment.
fn read_base_offset(segment: &Segment, position: u64) -> Result<Option<Offset>, StorageError> {
    let bytes = read_chunk(&*segment.file, position, BATCH_HEADER_BYTES as u64)
        .context("read", &segment.path)?;
    let header = BatchHeader::parse(&bytes).map_err(|error| StorageError::CorruptBatch {
        path: segment.path.clone(),
        position,
        error,
    })?;
    Ok(header.map(|header| header.base_offset))
}

enum ScanStop {
    Io(io::Error),
    Reached,
}

impl From<io::Error> for ScanStop {
    fn from(error: io::Error) -> ScanStop {
        ScanStop::Io(error)
    }
}
