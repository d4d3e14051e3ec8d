//! A conformance suite for file systems: everything that the metadata log relies on.
//!
//! A [`VfsSuite`] uses the file system as the log does. Its `check` names the first violated
//! [`VfsProperty`], and [`vfs_tests!`](crate::vfs_tests) expands to one test for each. With a
//! simulated power failure ([`VfsSuite::power_failure`]) it also checks which data survives.
//!
//! ```
//! use quorate_storage::vfs::conformance::{VfsProperty, VfsSuite};
//! use quorate_storage::vfs::{Crash, MemVfs};
//!
//! let disk = MemVfs::new();
//! let suite = VfsSuite::new(disk.clone(), "/data")
//!     .power_failure(move || disk.crash(Crash::LoseUnsynced));
//! suite.check().unwrap();
//!
//! // A power failure that loses nothing would hide a missing sync.
//! let violation = VfsSuite::new(MemVfs::new(), "/data").power_failure(|| {}).check().unwrap_err();
//! assert_eq!(violation.property, VfsProperty::LosesUnsyncedContent);
//! ```

mod basic;
mod durability;

use std::cell::Cell;
use std::fmt::{self, Debug};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use quorate_types::Violation;
use quorate_types::catch_panic;

use super::{OpenMode, Vfs, VfsFile};

/// The longest value in a message.
const MAX_VALUE_CHARS: usize = 400;

/// A property of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum VfsProperty {
    /// No call panics.
    NoPanic,
    /// [`Vfs::create_dir_all`] creates a directory and its parents, and succeeds if it exists.
    Directories,
    /// Opening for writing creates a missing file and keeps the content of an existing file, unless
    /// it should be truncated.
    OpenModes,
    /// Files have the written content, even if a write overwrites a part or starts after the end.
    /// Every open handle sees the write at once.
    Writes,
    /// A read at the end of a file, or after it, returns no bytes. A read shortly before the end
    /// returns the rest. [`Vfs::read_all`] fails for a longer file than expected.
    ReadsAtEnd,
    /// Bytes after the new end are gone after [`VfsFile::truncate`], also if the file grows again.
    Truncate,
    /// The error for a missing file or directory is `NotFound`.
    MissingFiles,
    /// [`Vfs::rename`] replaces the target, and open files stay open.
    Rename,
    /// A removed file has no name any more, but stays readable where it is open.
    Remove,
    /// [`Vfs::list`] returns the files and directories in a directory, sorted by name, and nothing
    /// below these.
    List,
    /// [`Vfs::exists`] is true for files only.
    Exists,
    /// A read-only file can be read, renamed and removed.
    ReadOnly,
    /// A file can be locked once. Only dropping the guard releases the lock, and opening the file
    /// does not.
    Lock,
    /// A metadata log that is closed and opened again has the same records.
    MetadataLog,
    /// After [`Vfs::sync_dir`] a power failure changes no names. New directories are durable at
    /// once.
    SyncedNames,
    /// After [`VfsFile::sync`] a power failure changes neither the content nor the length of a
    /// file, also if the file was written through another handle.
    SyncedContent,
    /// A power failure during a replacement leaves the old or the new content.
    AtomicReplacement,
    /// A metadata log has all synced records after a power failure.
    SyncedRecords,
    /// A simulated power failure loses content that is not synced, at least sometimes. Otherwise
    /// tests cannot detect a missing sync.
    LosesUnsyncedContent,
    /// A simulated power failure also loses file names that are not synced, at least sometimes.
    LosesUnsyncedNames,
}

impl VfsProperty {
    /// All properties, in the order in which they are checked. A file system that violates one
    /// property often violates later properties as a result.
    pub const ALL: [VfsProperty; 20] = [
        VfsProperty::NoPanic,
        VfsProperty::Directories,
        VfsProperty::OpenModes,
        VfsProperty::Writes,
        VfsProperty::ReadsAtEnd,
        VfsProperty::Truncate,
        VfsProperty::MissingFiles,
        VfsProperty::Rename,
        VfsProperty::Remove,
        VfsProperty::List,
        VfsProperty::Exists,
        VfsProperty::ReadOnly,
        VfsProperty::Lock,
        VfsProperty::MetadataLog,
        VfsProperty::SyncedNames,
        VfsProperty::SyncedContent,
        VfsProperty::AtomicReplacement,
        VfsProperty::SyncedRecords,
        VfsProperty::LosesUnsyncedContent,
        VfsProperty::LosesUnsyncedNames,
    ];
}

/// The file system to check, and a directory on it.
pub struct VfsSuite {
    vfs: Arc<dyn Vfs>,
    dir: Box<dyn AsRef<Path>>,
    power_failure: Option<Box<dyn Fn()>>,
    /// The number of used subdirectories.
    used_dirs: Cell<usize>,
}

impl fmt::Debug for VfsSuite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Suite")
            .field("vfs", &self.vfs)
            .field("dir", &(*self.dir).as_ref())
            .field("has_power_failure", &self.power_failure.is_some())
            .finish_non_exhaustive()
    }
}

impl VfsSuite {
    /// A suite that creates its files below `dir`, which must be empty or missing. The suite keeps
    /// `dir`, which can be a temporary directory that is removed when it is dropped.
    pub fn new(vfs: impl Vfs, dir: impl AsRef<Path> + 'static) -> VfsSuite {
        VfsSuite {
            vfs: Arc::new(vfs),
            dir: Box::new(dir),
            power_failure: None,
            used_dirs: Cell::new(0),
        }
    }

    /// Also checks which data survives a power failure. `fail` simulates a power failure, and then
    /// makes the disk usable again. `fail` may keep a part of the data that is not synced.
    #[must_use]
    pub fn power_failure(mut self, fail: impl Fn() + 'static) -> VfsSuite {
        self.power_failure = Some(Box::new(fail));
        self
    }

    /// Checks all properties.
    ///
    /// # Errors
    /// The first violation.
    pub fn check(&self) -> Result<(), Violation<VfsProperty>> {
        VfsProperty::ALL.into_iter().try_for_each(|property| self.check_property(property))
    }

    /// Checks one property.
    ///
    /// # Errors
    /// The violation. A panic is a violation of [`VfsProperty::NoPanic`].
    pub fn check_property(&self, property: VfsProperty) -> Result<(), Violation<VfsProperty>> {
        let checked = catch_panic(|| match property {
            VfsProperty::NoPanic => {
                for other in &VfsProperty::ALL[1..] {
                    // Other violations belong to their own properties.
                    let _ = self.run_check(*other);
                }
                Ok(())
            }
            _ => self.run_check(property),
        });

        let (property, details) = match checked {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(details)) => (property, details),
            Err(panic) => (VfsProperty::NoPanic, format!("the file system {panic}")),
        };
        Err(Violation::new(property, details))
    }

    fn run_check(&self, property: VfsProperty) -> CheckResult {
        self.used_dirs.set(self.used_dirs.get() + 1);
        let dir = (*self.dir).as_ref().join(self.used_dirs.get().to_string());
        self.vfs
            .create_dir_all(&dir)
            .map_err(|error| format!("create_dir_all({dir:?}) failed: {error}"))?;
        let files = TestFiles { vfs: &self.vfs, dir };

        match (property, &self.power_failure) {
            (VfsProperty::NoPanic, _) => Ok(()),
            (VfsProperty::Directories, _) => basic::check_directories(&files),
            (VfsProperty::OpenModes, _) => basic::check_open_modes(&files),
            (VfsProperty::Writes, _) => basic::check_writes(&files),
            (VfsProperty::ReadsAtEnd, _) => basic::check_reads_at_end(&files),
            (VfsProperty::Truncate, _) => basic::check_truncate(&files),
            (VfsProperty::MissingFiles, _) => basic::check_missing_files(&files),
            (VfsProperty::Rename, _) => basic::check_rename(&files),
            (VfsProperty::Remove, _) => basic::check_remove(&files),
            (VfsProperty::List, _) => basic::check_list(&files),
            (VfsProperty::Exists, _) => basic::check_exists(&files),
            (VfsProperty::ReadOnly, _) => basic::check_read_only(&files),
            (VfsProperty::Lock, _) => basic::check_lock(&files),
            (VfsProperty::MetadataLog, _) => durability::check_metadata_log(&files),
            (_, None) => Ok(()),
            (VfsProperty::SyncedContent, Some(fail)) => {
                durability::check_synced_content(&files, fail)
            }
            (VfsProperty::SyncedNames, Some(fail)) => durability::check_synced_names(&files, fail),
            (VfsProperty::AtomicReplacement, Some(fail)) => {
                durability::check_replacement(&files, fail)
            }
            (VfsProperty::SyncedRecords, Some(fail)) => {
                durability::check_synced_records(&files, fail)
            }
            (VfsProperty::LosesUnsyncedContent, Some(fail)) => {
                durability::check_loses_content(&files, fail)
            }
            (VfsProperty::LosesUnsyncedNames, Some(fail)) => {
                durability::check_loses_names(&files, fail)
            }
        }
    }
}

/// An error describes the first wrong result.
type CheckResult<T = ()> = Result<T, String>;

/// The files of one check. File names are relative to its directory.
struct TestFiles<'a> {
    vfs: &'a Arc<dyn Vfs>,
    dir: PathBuf,
}

impl TestFiles<'_> {
    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    fn open(&self, name: &str, mode: OpenMode) -> CheckResult<Arc<dyn VfsFile>> {
        let opened = self.vfs.open(&self.path(name), mode);
        expect_success(&format!("open({name:?}, {mode:?})"), opened)
    }

    /// Creates or replaces a file.
    fn write(&self, name: &str, content: &[u8]) -> CheckResult<Arc<dyn VfsFile>> {
        let file = self.open(name, OpenMode::Truncate)?;
        expect_success("write_at(0, …)", file.write_at(0, content))?;
        Ok(file)
    }

    fn rename(&self, from: &str, to: &str) -> CheckResult {
        let renamed = self.vfs.rename(&self.path(from), &self.path(to));
        expect_success(&format!("rename({from:?}, {to:?})"), renamed)
    }

    fn remove(&self, name: &str) -> CheckResult {
        let removed = self.vfs.remove(&self.path(name));
        expect_success(&format!("remove({name:?})"), removed)
    }

    fn sync_names(&self) -> CheckResult {
        expect_success("sync_dir(…)", self.vfs.sync_dir(&self.dir))
    }

    /// Compares the content of a file. `when` is the last step.
    fn check_content(&self, when: &str, name: &str, expected: &[u8]) -> CheckResult {
        let call = format!("{when}, read_all({name:?})");
        let found = expect_success(&call, self.vfs.read_all(&self.path(name), 1 << 20))?;
        expect_equal(&call, bytes_to_text(&found), bytes_to_text(expected))
    }

    /// The names in the directory.
    fn list(&self) -> CheckResult<Vec<String>> {
        let entries = expect_success("list(…)", self.vfs.list(&self.dir))?;
        Ok(entries.into_iter().map(|entry| entry.name).collect())
    }
}

/// Bytes as text, so that messages are readable.
fn bytes_to_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn expect_success<T>(call: &str, result: io::Result<T>) -> CheckResult<T> {
    result.map_err(|error| format!("{call} failed: {error}"))
}

fn expect_error<T: Debug>(
    call: &str,
    result: io::Result<T>,
    expected: io::ErrorKind,
) -> CheckResult {
    match result {
        Err(error) if error.kind() == expected => Ok(()),
        Err(error) => {
            Err(format!("the error of {call} is {:?} instead of {expected:?}", error.kind()))
        }
        Ok(_) => Err(format!("{call} succeeded; expected was the error {expected:?}")),
    }
}

fn expect_equal<T: PartialEq + Debug>(call: &str, found: T, expected: T) -> CheckResult {
    if found == expected {
        return Ok(());
    }

    let shorten = |value: &T| {
        let text = format!("{value:?}");
        text.chars().take(MAX_VALUE_CHARS).collect::<String>()
    };
    let found = shorten(&found);
    let expected = shorten(&expected);
    Err(format!("{call} returned {found} instead of {expected}"))
}

/// Expands to one test for each [`VfsProperty`](crate::vfs::conformance::VfsProperty) of a file
/// system. The argument is a [`VfsSuite`](crate::vfs::conformance::VfsSuite).
///
/// ```
/// # #[cfg(test)]
/// mod simulated_disk {
///     use quorate_storage::vfs::{MemVfs, conformance::VfsSuite};
///
///     quorate_storage::vfs_tests!(VfsSuite::new(MemVfs::new(), "/data"));
/// }
/// ```
#[macro_export]
macro_rules! vfs_tests {
    ($suite:expr) => {
        $crate::vfs_tests!(@tests $suite,
            no_panic NoPanic,
            directories Directories,
            open_modes OpenModes,
            writes Writes,
            reads_at_end ReadsAtEnd,
            truncate Truncate,
            missing_files MissingFiles,
            rename Rename,
            remove Remove,
            list List,
            exists Exists,
            read_only ReadOnly,
            lock Lock,
            metadata_log MetadataLog,
            synced_names SyncedNames,
            synced_content SyncedContent,
            atomic_replacement AtomicReplacement,
            synced_records SyncedRecords,
            loses_unsynced_content LosesUnsyncedContent,
            loses_unsynced_names LosesUnsyncedNames
        );
    };
    (@tests $suite:expr, $($name:ident $property:ident),*) => {
        $(
            #[test]
            fn $name() {
                let property = $crate::vfs::conformance::VfsProperty::$property;
                if let Err(violation) = $suite.check_property(property) {
                    panic!("{violation}");
                }
            }
        )*
    };
}
