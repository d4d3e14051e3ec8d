//! Both file systems conform, and the suite names the fault of each faulty one.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use quorate_storage::vfs::conformance::{VfsProperty, VfsSuite};
use quorate_storage::vfs::{Crash, DirEntry, LockGuard, MemVfs, OpenMode, Vfs, VfsFile};
use quorate_types::Rng;

mod operating_system {
    use quorate_storage::vfs::{OsVfs, conformance::VfsSuite};

    quorate_storage::vfs_tests!(VfsSuite::new(OsVfs, tempfile::tempdir().unwrap()));
}

mod simulated_disk {
    quorate_storage::vfs_tests!(super::simulated_disk());
}

mod simulated_disk_with_torn_writes {
    quorate_storage::vfs_tests!(super::simulated_disk_with_torn_writes());
}

fn simulated_disk() -> VfsSuite {
    let disk = MemVfs::new();
    VfsSuite::new(disk.clone(), "/data").power_failure(move || disk.crash(Crash::LoseUnsynced))
}

fn simulated_disk_with_torn_writes() -> VfsSuite {
    let disk = MemVfs::new();
    let rng = Mutex::new(Rng::new(1));
    let suite = VfsSuite::new(disk.clone(), "/data");
    suite.power_failure(move || disk.crash(Crash::Torn(&mut rng.lock().unwrap())))
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum VfsFault {
    PanicsOnLargeWrites,
    CreatesDirectoriesOnce,
    TruncatesOnOpen,
    OnlyAppends,
    ReadsZerosAfterTheEnd,
    DoesNotGrow,
    ReturnsAnotherErrorForMissingFiles,
    CreatesFilesForReading,
    CopiesInsteadOfRenaming,
    DoesNotReplaceFiles,
    TruncatesRemovedFiles,
    ListsInReverse,
    FindsDirectories,
    KeepsReadOnlyFiles,
    LocksTwice,
    ShortensNames,
    DoesNotSyncNames,
    DoesNotSyncContent,
    RemovesBeforeRenaming,
    DoesNotSyncLongFiles,
    WritesThrough,
    CreatesDurably,
}

const FAULTS: [(VfsFault, VfsProperty); 22] = [
    (VfsFault::PanicsOnLargeWrites, VfsProperty::NoPanic),
    (VfsFault::CreatesDirectoriesOnce, VfsProperty::Directories),
    (VfsFault::TruncatesOnOpen, VfsProperty::OpenModes),
    (VfsFault::OnlyAppends, VfsProperty::Writes),
    (VfsFault::ReadsZerosAfterTheEnd, VfsProperty::ReadsAtEnd),
    (VfsFault::DoesNotGrow, VfsProperty::Truncate),
    (VfsFault::ReturnsAnotherErrorForMissingFiles, VfsProperty::MissingFiles),
    (VfsFault::CreatesFilesForReading, VfsProperty::MissingFiles),
    (VfsFault::CopiesInsteadOfRenaming, VfsProperty::Rename),
    (VfsFault::DoesNotReplaceFiles, VfsProperty::Rename),
    (VfsFault::TruncatesRemovedFiles, VfsProperty::Remove),
    (VfsFault::ListsInReverse, VfsProperty::List),
    (VfsFault::FindsDirectories, VfsProperty::Exists),
    (VfsFault::KeepsReadOnlyFiles, VfsProperty::ReadOnly),
    (VfsFault::LocksTwice, VfsProperty::Lock),
    (VfsFault::ShortensNames, VfsProperty::MetadataLog),
    (VfsFault::DoesNotSyncNames, VfsProperty::SyncedNames),
    (VfsFault::DoesNotSyncContent, VfsProperty::SyncedContent),
    (VfsFault::RemovesBeforeRenaming, VfsProperty::AtomicReplacement),
    (VfsFault::DoesNotSyncLongFiles, VfsProperty::SyncedRecords),
    (VfsFault::WritesThrough, VfsProperty::LosesUnsyncedContent),
    (VfsFault::CreatesDurably, VfsProperty::LosesUnsyncedNames),
];

#[derive(Debug, Clone)]
struct FaultyVfs {
    disk: MemVfs,
    fault: VfsFault,
    read_only: Arc<Mutex<BTreeSet<PathBuf>>>,
}

#[derive(Debug)]
struct FaultyFile {
    file: Arc<dyn VfsFile>,
    fault: VfsFault,
}

#[derive(Debug)]
struct NoLock;

impl LockGuard for NoLock {}

impl FaultyVfs {
    fn faulty_path(&self, path: &Path) -> PathBuf {
        let name = path.file_name().and_then(|name| name.to_str());
        match name {
            Some(name) if self.fault == VfsFault::ShortensNames && name.len() > 12 => {
                path.with_file_name(&name[..12])
            }
            _ => path.to_path_buf(),
        }
    }
}

impl Vfs for FaultyVfs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn VfsFile>> {
        let mode = match (self.fault, mode) {
            (VfsFault::TruncatesOnOpen, OpenMode::Write) => OpenMode::Truncate,
            (VfsFault::CreatesFilesForReading, OpenMode::Read) => OpenMode::Write,
            _ => mode,
        };
        let opened = self.disk.open(&self.faulty_path(path), mode);
        let file = opened.map_err(|error| match self.fault {
            VfsFault::ReturnsAnotherErrorForMissingFiles => io::Error::other(error),
            _ => error,
        })?;
        if self.fault == VfsFault::CreatesDurably {
            self.disk.sync_dir(path.parent().unwrap())?;
        }
        let fault = self.fault;
        Ok(Arc::new(FaultyFile { file, fault }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let from = self.faulty_path(from);
        let to = self.faulty_path(to);
        match self.fault {
            VfsFault::DoesNotReplaceFiles if self.disk.exists(&from) && self.disk.exists(&to) => {
                return Err(ErrorKind::AlreadyExists.into());
            }
            VfsFault::KeepsReadOnlyFiles if self.read_only.lock().unwrap().contains(&from) => {
                return Err(ErrorKind::PermissionDenied.into());
            }
            VfsFault::CopiesInsteadOfRenaming => {
                let content = self.disk.read_all(&from, u64::MAX)?;
                self.disk.open(&to, OpenMode::Truncate)?.write_at(0, &content)?;
                return self.disk.remove(&from);
            }
            VfsFault::RemovesBeforeRenaming if self.disk.exists(&from) && self.disk.exists(&to) => {
                self.disk.remove(&to)?;
                self.disk.sync_dir(to.parent().unwrap())?;
            }
            _ => {}
        }
        self.disk.rename(&from, &to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        if self.fault == VfsFault::TruncatesRemovedFiles && self.disk.exists(path) {
            self.disk.open(path, OpenMode::Truncate)?;
        }
        self.disk.remove(&self.faulty_path(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = self.disk.list(dir)?;
        if self.fault == VfsFault::ListsInReverse {
            entries.reverse();
        }
        Ok(entries)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        if self.fault == VfsFault::CreatesDirectoriesOnce && self.disk.list(dir).is_ok() {
            return Err(ErrorKind::AlreadyExists.into());
        }
        self.disk.create_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        match self.fault {
            VfsFault::DoesNotSyncNames => Ok(()),
            _ => self.disk.sync_dir(dir),
        }
    }

    fn set_read_only(&self, path: &Path) -> io::Result<()> {
        self.read_only.lock().unwrap().insert(path.to_path_buf());
        self.disk.set_read_only(&self.faulty_path(path))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn LockGuard>> {
        match self.fault {
            VfsFault::LocksTwice => Ok(Box::new(NoLock)),
            _ => self.disk.lock(path),
        }
    }

    fn exists(&self, path: &Path) -> bool {
        let finds_directory =
            self.fault == VfsFault::FindsDirectories && self.disk.list(path).is_ok();
        finds_directory || self.disk.exists(&self.faulty_path(path))
    }
}

impl VfsFile for FaultyFile {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(position, buffer)?;
        match self.fault {
            VfsFault::ReadsZerosAfterTheEnd => Ok(buffer.len()),
            _ => Ok(read),
        }
    }

    fn write_at(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        let position = match self.fault {
            VfsFault::OnlyAppends => self.file.len()?,
            _ => position,
        };
        assert!(self.fault != VfsFault::PanicsOnLargeWrites || bytes.len() < 10_000);
        self.file.write_at(position, bytes)?;
        match self.fault {
            VfsFault::WritesThrough => self.file.sync(),
            _ => Ok(()),
        }
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        match self.fault {
            VfsFault::DoesNotGrow => self.file.truncate(len.min(self.file.len()?)),
            _ => self.file.truncate(len),
        }
    }

    fn sync(&self) -> io::Result<()> {
        match self.fault {
            VfsFault::DoesNotSyncContent => Ok(()),
            VfsFault::DoesNotSyncLongFiles if self.file.len()? > 100 => Ok(()),
            _ => self.file.sync(),
        }
    }
}

#[test]
fn each_fault_violates_its_property() {
    for (fault, property) in FAULTS {
        let disk = MemVfs::new();
        let vfs = FaultyVfs { disk: disk.clone(), fault, read_only: Arc::default() };
        let suite = VfsSuite::new(vfs, "/data");
        let suite = suite.power_failure(move || disk.crash(Crash::LoseUnsynced));
        let violation = suite.check().expect_err(&format!("{fault:?} was not found"));
        assert_eq!(violation.property, property, "{fault:?}: {violation}");
        assert!(violation.to_string().len() < 1000, "{violation}");
        println!("{fault:?}: {violation}");
    }
}
