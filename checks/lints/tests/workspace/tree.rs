//! Lists the crates and files of the workspace.

use std::fs;
use std::path::{Path, PathBuf};

/// Directories that are not part of the repository.
const GENERATED_DIRECTORIES: [&str; 5] = ["target", "book", "corpus", "artifacts", "__pycache__"];

/// The root of the workspace.
pub fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.join("../..").canonicalize().expect("the workspace is two levels up")
}

/// The directories of the crates, sorted by name.
pub fn crates() -> Vec<(String, PathBuf)> {
    let mut crates: Vec<(String, PathBuf)> = list_directory(&root().join("crates"))
        .into_iter()
        .filter(|path| path.join("Cargo.toml").exists())
        .map(|path| (file_name(&path), path))
        .collect();
    crates.sort();
    assert!(crates.len() > 10, "{} crates were found", crates.len());
    crates
}

/// The crates, and the other packages of the workspace, which are not published.
pub fn packages() -> Vec<(String, PathBuf)> {
    let others = [
        ("quorate-benches", "benches"),
        ("quorate-examples", "examples"),
        ("quorate-fuzz", "checks/fuzz"),
        ("quorate-lints", "checks/lints"),
        ("quorate-test-support", "checks/test-support"),
        ("raft-processes", "examples/raft_processes"),
    ];

    let others = others.map(|(name, directory)| (name.to_owned(), root().join(directory)));
    crates().into_iter().chain(others).collect()
}

/// All Rust files below a directory, sorted.
pub fn rust_files(directory: &Path) -> Vec<PathBuf> {
    files(directory, "rs")
}

/// All files below a directory with this extension, sorted.
pub fn files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let has_extension = |path: &PathBuf| path.extension().is_some_and(|it| it == extension);
    paths(directory).into_iter().filter(|path| path.is_file() && has_extension(path)).collect()
}

/// All files and directories below a directory, sorted, without what builds and tests generate.
pub fn paths(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in list_directory(directory) {
        let name = file_name(&path);
        let is_hidden =
            name.starts_with('.') && !matches!(name.as_str(), ".cargo" | ".ci" | ".github");
        if path.is_dir() {
            if is_hidden || GENERATED_DIRECTORIES.contains(&name.as_str()) {
                continue;
            }
            found.extend(paths(&path));
        }
        found.push(path);
    }
    found.sort();
    found
}

/// Whether a file begins with `#!`.
pub fn is_script(path: &Path) -> bool {
    fs::read(path).is_ok_and(|bytes| bytes.starts_with(b"#!"))
}

/// The content of a file.
pub fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The path relative to the root.
pub fn relative_path(path: &Path) -> String {
    path.strip_prefix(root()).unwrap_or(path).display().to_string()
}

fn file_name(path: &Path) -> String {
    path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
}

fn list_directory(directory: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(directory) else {
        return Vec::new();
    };
    entries.flatten().map(|entry| entry.path()).collect()
}
