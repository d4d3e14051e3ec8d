//! Tells a bad block from a disk that cannot read anything for a while.
//!
//! A failed read is enough to mend a block in place, which writes the same bytes again. But a step
//! that gives bytes up reads them here:
//!
//! 1. **A block is lost only if it keeps failing while the disk can read a new file.** Otherwise
//!    the error is temporary, and the step changes nothing.
//! 2. **A file with a lost block is [quarantined](quarantine)** before it is replaced or deleted.

use std::io;
use std::ops::Range;
use std::path::Path;

use quorate_storage::vfs::{OpenMode, Vfs, read_full};

use crate::io_errors::{Refusal, classify};

const BLOCK_BYTES: u64 = 4096;
const RETRIES: usize = 2;

/// No segment is longer, and a copy needs bounded memory.
pub(crate) const MAX_BYTES: u64 = 160 << 20;

#[derive(Debug)]
pub(crate) struct Readable {
    /// Has zeros for the lost blocks.
    pub bytes: Vec<u8>,
    pub has_lost_blocks: bool,
}

/// Rule 1. The part of `range` that the file has.
pub(crate) fn read_readable(vfs: &dyn Vfs, path: &Path, range: Range<u64>) -> io::Result<Readable> {
    let named = |error| classify(path, error);
    let file = vfs.open(path, OpenMode::Read).map_err(named)?;
    let (start, end) = (range.start, range.end.min(file.len().map_err(named)?));
    if end.saturating_sub(start) > MAX_BYTES {
        return Err(named(io::Error::new(io::ErrorKind::InvalidData, "it is too long")));
    }

    let mut bytes = vec![0; end.saturating_sub(start) as usize];
    let mut fails = |part: &Range<u64>| {
        let buffer = &mut bytes[(part.start - start) as usize..(part.end - start) as usize];
        read_full(&*file, part.start, buffer).inspect_err(|_| buffer.fill(0)).is_err()
    };

    let mut failing = Vec::new();
    if start < end && fails(&(start..end)) {
        let blocks = (start - start % BLOCK_BYTES..end).step_by(BLOCK_BYTES as usize);
        failing.extend(blocks.map(|at| at.max(start)..end.min(at + BLOCK_BYTES)));
    }
    for _ in 0..RETRIES {
        if !failing.is_empty() {
            check_disk_reads(vfs, path)?;
            failing.retain(&mut fails);
        }
    }
    Ok(Readable { bytes, has_lost_blocks: !failing.is_empty() })
}

/// Fails with a temporary error unless a new file beside `path` can be read from the device.
pub(crate) fn check_disk_reads(vfs: &dyn Vfs, path: &Path) -> io::Result<()> {
    let probe = path.with_added_extension("tmp");
    let mut block = [1; BLOCK_BYTES as usize];
    let result = vfs.open(&probe, OpenMode::Truncate).and_then(|file| {
        file.write_at(0, &block).and_then(|()| file.sync())?;
        file.drop_cache();
        read_full(&*file, 0, &mut block)
    });
    let _ = vfs.remove(&probe);

    result.map(drop).map_err(|error| {
        let text = format!(
            "cannot read {}, nor a new file beside it: {error}; the file is unchanged, so check the \
             disk and try again",
            path.display()
        );
        Refusal::NoReads(text).into()
    })
}

/// Renames a file so that nothing uses it any more, and returns the new name. The caller syncs the
/// directory.
pub(crate) fn quarantine(vfs: &dyn Vfs, path: &Path, cause: &str) -> io::Result<String> {
    let mut paths = (1u64..).map(|number| path.with_added_extension(format!("{number}.stray")));
    let unused = paths.find(|path| !vfs.exists(path)).unwrap_or_default();
    vfs.rename(path, &unused).map_err(|error| classify(path, error))?;
    tracing::warn!("{} {cause}, and is kept as {}", path.display(), unused.display());
    Ok(unused.file_name().unwrap_or_default().to_string_lossy().into())
}
