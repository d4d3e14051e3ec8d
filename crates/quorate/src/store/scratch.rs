//! Gives each state a directory for its own files, and hides its type from the store's core.

use std::cell::RefCell;
use std::fs;
use std::io::{self, Read, Write};
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use quorate_store::{AnyState, CheckpointWriter, Entry, StateFactory, Wake};

use super::PartitionState;
use super::waiters::Waiters;

/// The name, in a log directory, of the directory with one subdirectory for each state.
pub(super) const SCRATCH: &str = "scratch";

/// The states of a node that has stopped can outlive the start of its successor in this process.
static SCRATCH_COUNT: AtomicU64 = AtomicU64::new(0);

/// A directory that is deleted with this value.
struct Scratch(PathBuf);

impl Drop for Scratch {
    fn drop(&mut self) {
        // The next start deletes what stays.
        let _ = fs::remove_dir_all(&self.0);
    }
}

pub(super) struct WithScratch<S> {
    /// The state closes its files before they are deleted.
    pub state: S,
    scratch: Arc<Scratch>,
    pub waiters: RefCell<Waiters<S>>,
}

impl<S: PartitionState> WithScratch<S> {
    pub(super) fn restore(directory: &Path, checkpoint: Option<&mut dyn Read>) -> io::Result<Self> {
        let number = SCRATCH_COUNT.fetch_add(1, Ordering::Relaxed);
        let scratch = Arc::new(Scratch(directory.join(SCRATCH).join(number.to_string())));

        // The state creates its files with the modes of the umask, so the directory must hide them.
        let mut builder = fs::DirBuilder::new();
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
        builder.recursive(true).create(&scratch.0)?;

        let state = S::restore(&scratch.0, checkpoint)?;
        Ok(WithScratch { state, scratch, waiters: Waiters::new().into() })
    }
}

impl<S: PartitionState> AnyState for WithScratch<S> {
    fn apply(&mut self, command: &Entry) -> io::Result<Bytes> {
        let reply = self.state.apply(command)?;
        self.waiters.get_mut().notify(self.state.take_changed_keys(), &self.state, command.token);
        Ok(reply)
    }

    fn next_wake(&self) -> Option<Wake> {
        self.state.next_wake()
    }

    fn checkpoint(&mut self) -> io::Result<CheckpointWriter> {
        let (job, scratch) = (self.state.checkpoint()?, self.scratch.clone());
        Ok(Box::new(move |writer: &mut dyn Write| {
            let _scratch = scratch;
            job(writer)
        }))
    }

    fn scratch_bytes(&self) -> u64 {
        size_of_directory(&self.scratch.0)
    }
}

/// Files that vanish meanwhile count as empty.
fn size_of_directory(path: &Path) -> u64 {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => size_of_directory(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.len()),
    };
    entries.map(size).sum()
}

pub(super) struct Factory<S>(PhantomData<fn() -> S>);

impl<S> Default for Factory<S> {
    fn default() -> Factory<S> {
        Factory(PhantomData)
    }
}

impl<S: PartitionState> StateFactory for Factory<S> {
    fn restore(
        &self,
        directory: &Path,
        checkpoint: Option<&mut dyn Read>,
    ) -> io::Result<Box<dyn AnyState>> {
        Ok(Box::new(WithScratch::<S>::restore(directory, checkpoint)?))
    }

    fn clear_scratch(&self, directory: &Path) -> io::Result<()> {
        match fs::remove_dir_all(directory.join(SCRATCH)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
}
