//! Gives the errors of files the kind that says
//! [what goes offline](quorate_broker::replicas::ReplicaLog#errors).

use std::io;
use std::path::Path;

/// `ENFILE` and `EMFILE`, which have no `ErrorKind`.
const TOO_MANY_OPEN_FILES: [i32; 2] = [23, 24];

/// Why a call has changed nothing, and may succeed later. The broker knows only the common kind
/// `ResourceBusy`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("{0}")]
    NoRoom(String),
    #[error("{0}")]
    NoDescriptor(String),
    /// The whole disk cannot read.
    #[error("{0}")]
    NoReads(String),
    #[error("an entry waits for the copy of another replica")]
    Mending,
    #[error("its log has been cut or closed")]
    Abandoned,
    #[error("an entry is too large, or has several offsets")]
    InvalidEntry,
}

impl From<Refusal> for io::Error {
    fn from(refusal: Refusal) -> io::Error {
        match refusal {
            // The log has reported its damage, and the broker logs no error without a text.
            Refusal::Mending => io::ErrorKind::ResourceBusy.into(),
            _ => io::Error::new(io::ErrorKind::ResourceBusy, refusal),
        }
    }
}

pub(crate) fn is_refusal(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::ResourceBusy
}

fn refusal_of(error: &io::Error) -> Option<&Refusal> {
    error.get_ref()?.downcast_ref()
}

pub(crate) fn lacks_room(error: &io::Error) -> bool {
    matches!(refusal_of(error), Some(Refusal::NoRoom(_)))
}

pub(crate) fn lacks_descriptor(error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|code| TOO_MANY_OPEN_FILES.contains(&code))
        || matches!(refusal_of(error), Some(Refusal::NoDescriptor(_)))
}

/// Whether the error says that a log's bytes are wrong, missing or unreadable.
pub(crate) fn is_damage(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData
}

/// Whether the error is neither damage in one log nor temporary, and so concerns the whole disk.
pub(crate) fn fails_directory(error: &io::Error) -> bool {
    !is_damage(error) && !is_refusal(error)
}

/// Also names the file.
pub(crate) fn classify(path: &Path, error: io::Error) -> io::Error {
    let text = format!("{}: {error}", path.display());
    match error.kind() {
        _ if lacks_descriptor(&error) => Refusal::NoDescriptor(text).into(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Refusal::NoRoom(text).into(),
        io::ErrorKind::NotFound => io::Error::new(io::ErrorKind::InvalidData, text),
        kind => io::Error::new(kind, text),
    }
}

/// Separates damage, as the inner error, from the errors of the disk and of the process.
pub(crate) fn catch_damage<T>(result: io::Result<T>) -> io::Result<io::Result<T>> {
    match result {
        Err(error) if !is_damage(&error) => Err(error),
        result => Ok(result),
    }
}
