//! Inspects and damages the log directory of a controller.

use std::fs;
use std::path::{Path, PathBuf};

/// Copies a directory with its contents.
pub fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => copy_directory(&entry.path(), &target),
            false => drop(fs::copy(entry.path(), target).unwrap()),
        }
    }
}

/// The log directory of a controller.
pub struct DataDir {
    /// The path.
    pub dir: PathBuf,
}

impl DataDir {
    /// A file of the log directory.
    pub fn file(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// A file of the metadata log.
    pub fn metadata_log_file(&self, name: &str) -> PathBuf {
        self.dir.join("__cluster_metadata-0").join(name)
    }

    /// The files of the metadata log with this extension, sorted by name.
    pub fn files_with_extension(&self, kind: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.metadata_log_file("")).unwrap();
        let mut paths: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
        paths.retain(|path| path.extension().is_some_and(|it| it == kind));
        paths.sort();
        paths
    }

    pub fn segments(&self) -> Vec<PathBuf> {
        self.files_with_extension("log")
    }

    /// The snapshots without the initial one.
    pub fn snapshots(&self) -> Vec<PathBuf> {
        let mut all = self.files_with_extension("checkpoint");
        all.retain(|path| !path.ends_with("00000000000000000000-0000000000.checkpoint"));
        all
    }

    /// Deletes the segments before the first snapshot, and the initial snapshot.
    pub fn delete_old_segments(&self) {
        let snapshot = offset_from_name(&self.snapshots()[0]);
        let segments = self.segments();
        for pair in segments.windows(2) {
            if offset_from_name(&pair[1]) <= snapshot {
                fs::remove_file(&pair[0]).unwrap();
            }
        }
        fs::remove_file(self.metadata_log_file("00000000000000000000-0000000000.checkpoint"))
            .unwrap();
    }

    /// Replaces the line of a property in `meta.properties`.
    pub fn set_property(&self, key: &str, line: &str) {
        let path = self.file("meta.properties");
        let text = fs::read_to_string(&path).unwrap();
        let lines = text.lines().map(|old| match old.starts_with(key) {
            true => line,
            false => old,
        });
        let text: Vec<&str> = lines.collect();
        fs::write(path, text.join("\n")).unwrap();
    }
}

/// The offset in a file's name.
pub fn offset_from_name(path: &Path) -> u64 {
    let name = path.file_name().unwrap().to_str().unwrap();
    name[..20].parse().unwrap()
}

/// The positions of the batches in a segment or snapshot.
pub fn batch_positions(path: &Path) -> Vec<usize> {
    let bytes = fs::read(path).unwrap();
    let mut starts = Vec::new();
    let mut at = 0;
    while at < bytes.len() {
        starts.push(at);
        let length = bytes[at + 8..at + 12].try_into().unwrap();
        at += 12 + u32::from_be_bytes(length) as usize;
    }
    starts
}

/// Replaces a file, even if it is read-only.
pub fn replace_file(path: &Path, bytes: &[u8]) {
    if path.exists() {
        fs::remove_file(path).unwrap();
    }
    fs::write(path, bytes).unwrap();
}

/// Flips a bit.
pub fn flip_bit(path: &Path, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] ^= 0x10;
    replace_file(path, &bytes);
}

/// Truncates a file.
pub fn truncate_file(path: &Path, length: usize) {
    let bytes = fs::read(path).unwrap();
    replace_file(path, &bytes[..length]);
}
