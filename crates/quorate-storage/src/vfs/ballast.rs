//! A file that takes space, so that a broker can free that space when its disk is full.
//!
//! A trim and a clean stop write a few bytes, even if other files have taken the last byte of the
//! disk.
//!
//! - **A running broker frees only half of the ballast.** Whatever has filled the disk may take
//!   that half too, so the other half is kept for a start.
//! - **A start frees most of that half only when the storage recovers,** because the broker may
//!   wait for its registration for many seconds before.
//! - **The whole ballast always counts as used.** So a broker stores entries again only when the
//!   ballast is back, and no restart lets clients write into its space.
//!
//! The file `.ballast` takes 1 % of the disk, but at most 64 MiB.

use std::io;
use std::path::Path;

use quorate_types::DiskSpace;

use super::{OpenMode, Vfs};

const FILE_NAME: &str = ".ballast";

/// The ballast takes 1 % of a directory, up to this size.
const MAX_BYTES: u64 = 64 << 20;

/// Halves the ballast of a directory that is [out of space](DiskSpace::is_out_of_space), and
/// otherwise restores it. Returns the space that is left beside the ballast.
///
/// `measured` is the space that the broker's storage has found. Without it, the space of the whole
/// disk counts. If that is unknown too, the result is `None`.
///
/// # Errors
/// If the disk cannot be measured, or the file cannot be shortened.
pub fn keep_ballast(
    vfs: &dyn Vfs,
    dir: &Path,
    measured: Option<DiskSpace>,
) -> io::Result<Option<DiskSpace>> {
    let Some(disk) = vfs.space_within(dir, None)? else {
        return Ok(measured);
    };
    let space = measured.unwrap_or(disk);

    let path = dir.join(FILE_NAME);
    let wanted = (space.total_bytes.min(disk.total_bytes) / 100).min(MAX_BYTES);
    let present = vfs.file_size(&path)?;

    // The capacity of some file systems varies, which is no reason to write the file again.
    let missing = if present > wanted / 4 * 3 { 0 } else { wanted - present };
    let beside_ballast = |space: DiskSpace| DiskSpace {
        available_bytes: space.available_bytes.saturating_sub(missing),
        ..space
    };

    // A storage that counts only its own bytes does not notice other files.
    let mut space = beside_ballast(space);
    if beside_ballast(disk).is_out_of_space() && !space.is_out_of_space() {
        space.available_bytes = 0;
    }

    if !space.is_out_of_space() && missing > 0 {
        // A broker without a ballast is better than one without measurements.
        let _ = vfs.open(&path, OpenMode::Write).and_then(|file| file.allocate(wanted));
    } else if space.is_out_of_space() && present > wanted / 2 {
        vfs.open(&path, OpenMode::Write)?.truncate(wanted / 2)?;
    }
    Ok(Some(space))
}

fn is_full(vfs: &dyn Vfs, dir: &Path) -> io::Result<bool> {
    let space = vfs.space_within(dir, None)?;
    Ok(space.is_some_and(|disk| disk.available_bytes < disk.min_available_bytes() / 8))
}

/// Frees a quarter of the ballast if hardly anything else is free on the disk. Call this function
/// at a broker's start, before it writes anything.
///
/// # Errors
/// If the disk cannot be measured, or the file cannot be shortened.
pub fn shrink_ballast(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    let path = dir.join(FILE_NAME);
    if vfs.exists(&path) && is_full(vfs, dir)? {
        vfs.open(&path, OpenMode::Write)?.truncate(vfs.file_size(&path)? / 4 * 3)?;
    }
    Ok(())
}

/// Removes the ballast if hardly anything else is free on the disk, or if a sparse copy of the
/// directory has left it without space. Call this function right before the storage recovers.
///
/// # Errors
/// If the disk cannot be measured, or the file cannot be removed.
pub fn release_ballast(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    let path = dir.join(FILE_NAME);
    let is_sparse = vfs.allocated_size(&path)? < vfs.file_size(&path)?;
    if vfs.exists(&path) && (is_sparse || is_full(vfs, dir)?) {
        vfs.remove(&path)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vfs::{MemVfs, replace_file};

    const DIR: &str = "/data";

    /// A disk of 100,000 bytes, whose minimum is 2,000 bytes and whose ballast has 1,000.
    fn disk() -> MemVfs {
        let vfs = MemVfs::new();
        vfs.create_dir_all(DIR.as_ref()).unwrap();
        vfs.set_space(Some(DiskSpace::of_share(100_000, 0)));
        vfs
    }

    fn set_other_bytes(vfs: &MemVfs, bytes: u64) {
        let file = vfs.open(&Path::new(DIR).join("other"), OpenMode::Truncate).unwrap();
        file.allocate(bytes).unwrap();
    }

    /// The available bytes, and the size of the ballast.
    fn keep(vfs: &MemVfs, measured: Option<DiskSpace>) -> (u64, u64) {
        let space = keep_ballast(vfs, DIR.as_ref(), measured).unwrap().unwrap();
        (space.available_bytes, vfs.file_size(&Path::new(DIR).join(FILE_NAME)).unwrap())
    }

    #[test]
    fn the_space_of_a_removed_ballast_is_not_available() {
        let vfs = disk();
        for (other, expected) in [
            (0, (99_000, 1000)),
            (97_000, (2000, 1000)),
            (97_001, (1999, 500)),
            (97_001, (1999, 500)),
            (97_000, (2000, 1000)),
        ] {
            set_other_bytes(&vfs, other);
            assert_eq!(keep(&vfs, None), expected, "{other}");
        }
    }

    #[test]
    fn a_start_frees_the_ballast_only_of_a_full_disk_and_it_stays_free() {
        let vfs = disk();
        let own_share = Some(DiskSpace::of_share(100_000, 0));
        keep(&vfs, own_share);
        release_ballast(&vfs, DIR.as_ref()).unwrap();
        set_other_bytes(&vfs, 99_000);
        assert_eq!(vfs.space(DIR.as_ref()).unwrap().unwrap().available_bytes, 0);

        shrink_ballast(&vfs, DIR.as_ref()).unwrap();
        assert_eq!(vfs.space(DIR.as_ref()).unwrap().unwrap().available_bytes, 250);
        set_other_bytes(&vfs, 99_250);
        release_ballast(&vfs, DIR.as_ref()).unwrap();
        assert_eq!(vfs.space(DIR.as_ref()).unwrap().unwrap().available_bytes, 750);
        assert_eq!(keep(&vfs, own_share), (0, 0));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_start_allocates_a_sparse_ballast_again() {
        let (vfs, directory) = (crate::vfs::OsVfs, tempfile::tempdir().unwrap());
        let path = directory.path().join(FILE_NAME);
        vfs.open(&path, OpenMode::Write).unwrap().truncate(1 << 20).unwrap();
        assert_eq!(vfs.allocated_size(&path).unwrap(), 0);

        release_ballast(&vfs, directory.path()).unwrap();
        keep_ballast(&vfs, directory.path(), Some(DiskSpace::of_share(100 << 20, 0))).unwrap();
        assert!(vfs.allocated_size(&path).unwrap() >= 1 << 20);
    }

    #[test]
    fn a_share_has_no_more_room_than_its_disk_and_a_failed_replacement_takes_none() {
        let vfs = disk();
        vfs.set_space(Some(DiskSpace::of_share(100_000, 99_700)));
        assert!(replace_file(&vfs, &Path::new(DIR).join("large"), &[0; 400]).is_err());

        let space = vfs.space_within(DIR.as_ref(), Some(10_000)).unwrap();
        assert_eq!(space, Some(DiskSpace::of_share(10_000, 9700)));
    }
}
