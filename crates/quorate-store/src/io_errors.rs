//! Gives the errors of files the kind that says
//! [what goes offline](quorate_broker::replicas::ReplicaLog#errors).

use std::io;
use std::path::Path;

/// `ENFILE` and `EMFILE`, which have no `ErrorKind`.
const TOO_MANY_OPEN_FILES: [i32; 2] = [23, 24];

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct NoDescriptor(String);

pub(crate) fn lacks_descriptor(error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|code| TOO_MANY_OPEN_FILES.contains(&code))
        || error.get_ref().is_some_and(|cause| cause.is::<NoDescriptor>())
}

/// Whether the error says that a log's bytes are wrong, missing or unreadable.
pub(crate) fn is_damage(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData
}

/// Whether the error is neither damage in one log nor temporary, and so concerns the whole disk.
pub(crate) fn fails_directory(error: &io::Error) -> bool {
    !is_damage(error) && error.kind() != io::ErrorKind::ResourceBusy
}

/// Also names the file.
pub(crate) fn classify(path: &Path, error: io::Error) -> io::Error {
    let text = format!("{}: {error}", path.display());
    if lacks_descriptor(&error) {
        return io::Error::new(io::ErrorKind::ResourceBusy, NoDescriptor(text));
    }

    let kind = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => io::ErrorKind::ResourceBusy,
        io::ErrorKind::NotFound => io::ErrorKind::InvalidData,
        kind => kind,
    };
    io::Error::new(kind, text)
}

/// Separates damage, as the inner error, from the errors of the disk and of the process.
pub(crate) fn catch_damage<T>(result: io::Result<T>) -> io::Result<io::Result<T>> {
    match result {
        Err(error) if !is_damage(&error) => Err(error),
        result => Ok(result),
    }
}
