//! Copies the directories of nodes.

use std::fs;
use std::path::Path;

/// Copies a directory with everything below it, except for a node's lock and its ballast, which
/// the node creates again.
///
/// # Panics
/// If a file cannot be copied.
pub fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_directory(&entry.path(), &target);
        } else if entry.file_name() != ".lock" && entry.file_name() != ".ballast" {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}
