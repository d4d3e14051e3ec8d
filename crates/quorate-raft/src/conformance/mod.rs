//! A conformance suite for implementations of [`RaftStorage`].
//!
//! The suite makes random sequences of the calls that [`StoredRaft`](crate::StoredRaft) makes. It
//! drops and reopens your storage in between, and compares each read with a model. A failure lists
//! a short sequence of calls that reproduces it.
//!
//! **Open your storage with tiny segments,** of a few hundred bytes or a few batches. Most
//! sequences write only some kilobytes, so a segment of a realistic size never rolls. The suite
//! would then miss every fault in reading, truncating or compacting across segments. The same
//! applies to the sizes of caches and of index intervals.
//!
//! ```
//! use std::io;
//! use std::path::Path;
//!
//! use quorate_raft::RaftStorage;
//! use quorate_raft::conformance::RaftStorageSuite;
//!
//! /// `open` opens your storage at a path, or creates it.
//! fn check<S: RaftStorage<Payload = Vec<u8>>>(root: &Path, open: fn(&Path) -> io::Result<S>) {
//!     RaftStorageSuite::new().check(|name| open(&root.join(name))).unwrap();
//! }
//! ```
//!
//! # What the suite cannot see
//!
//! [`RaftStorageSuite::check_damage`] changes single bytes in your files. But the suite cannot cut
//! the power or interrupt a call. Review your code for:
//!
//! - a missing `fsync` of a file or its directory, or a buffer that only `Drop` writes out;
//! - a file that is overwritten in place, or a torn batch at the end of the log;
//! - an I/O error that is ignored, or a missing file that is read as if it were empty;
//! - space that is never freed.

mod case;
mod values;

use std::error::Error;
use std::io;

use quorate_types::Rng;
pub use quorate_types::Violation;

use self::case::{Case, DamagedFile, Step};
use crate::{RaftPayload, RaftStorage};

const STEPS_PER_CASE: usize = 50;

/// What Raft needs from its storage. Each property also holds after a reopening, except that the
/// changes since the last sync may then be missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RaftStorageProperty {
    /// No valid call fails or panics.
    CallsSucceed,
    /// The election state is the one that was saved last.
    Election,
    /// The snapshot is the one that was saved last.
    Snapshot,
    /// The log has exactly the batches that were appended and not removed.
    Log,
    /// A damaged file causes an error, and never an altered batch or the loss of a synced change.
    DamageIsReported,
}

/// The settings of the suite, for a storage with the payload `P`.
#[derive(Debug, Clone)]
pub struct RaftStorageSuite<P> {
    cases: u64,
    new_payload: fn(Vec<u8>) -> P,
}

impl<P: RaftPayload + Clone + PartialEq> RaftStorageSuite<P> {
    /// A suite with 40 sequences, whose payloads are random bytes.
    pub fn new() -> Self {
        RaftStorageSuite { cases: 40, new_payload: P::from_chunk }
    }

    /// Sets the number of sequences, which is at least one. Each run makes the same calls.
    #[must_use]
    pub fn cases(self, cases: u64) -> Self {
        RaftStorageSuite { cases: cases.max(1), ..self }
    }

    /// Sets the function that makes one of your typed payloads from random bytes.
    #[must_use]
    pub fn payloads(self, new_payload: fn(Vec<u8>) -> P) -> Self {
        RaftStorageSuite { new_payload, ..self }
    }

    /// Checks an undamaged storage. `open` opens the storage with the given name, and creates it
    /// if the name is new. Only one storage is open at a time.
    ///
    /// # Errors
    /// The first violation.
    pub fn check<S, E>(
        &self,
        mut open: impl FnMut(&str) -> Result<S, E>,
    ) -> Result<(), Violation<RaftStorageProperty>>
    where
        S: RaftStorage<Payload = P>,
        E: Into<Box<dyn Error + Send + Sync>>,
    {
        let mut run_count = 0;
        for seed in 0..self.cases {
            let mut rng = Rng::new(seed);
            let steps = (0..STEPS_PER_CASE).map(|_| Step::random(&mut rng)).collect();

            Violation::check_and_shrink(steps, |steps| {
                run_count += 1;
                let name = format!("storage-{run_count}");
                Case::run(&mut || open(&name).map_err(Into::into), self.new_payload, steps)
            })?;
        }
        Ok(())
    }

    /// Checks that damage is reported. Each case fills a new storage, and changes one bit in its
    /// file: after a clean stop, after a kill, or while the storage is open. The storage must then
    /// fail, or return what it has synced. That includes the last batch, so a log must know its
    /// synced end to tell damage from a torn write.
    ///
    /// `open` is as for [`check`](Self::check). `read_file` returns the file of the storage with
    /// the given name, and `write_file` overwrites that file in place. If your storage has several
    /// files, call this method for each of them.
    ///
    /// # Errors
    /// The first violation.
    pub fn check_damage<S, E>(
        &self,
        mut open: impl FnMut(&str) -> Result<S, E>,
        mut read_file: impl FnMut(&str) -> io::Result<Vec<u8>>,
        mut write_file: impl FnMut(&str, &[u8]) -> io::Result<()>,
    ) -> Result<(), Violation<RaftStorageProperty>>
    where
        S: RaftStorage<Payload = P>,
        E: Into<Box<dyn Error + Send + Sync>>,
    {
        for seed in 0..self.cases {
            let name = format!("damaged-storage-{seed}");
            let file = DamagedFile {
                read: &mut || read_file(&name),
                write: &mut |bytes| write_file(&name, bytes),
            };
            let open = &mut || open(&name).map_err(Into::into);
            Case::run_with_damage(open, self.new_payload, file, seed)?;
        }
        Ok(())
    }
}

impl<P: RaftPayload + Clone + PartialEq> Default for RaftStorageSuite<P> {
    fn default() -> Self {
        RaftStorageSuite::new()
    }
}
