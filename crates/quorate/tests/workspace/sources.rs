//! Rules for source files: a maximum length, documentation, no unsafe code, and no clocks, threads, I/O or random
//! order in the deterministic crates.

use std::path::{Path, PathBuf};

use crate::tree;

/// A longer file contains more than one concept.
const LINES_MAX: usize = 700;

/// The deterministic crates.
const DETERMINISTIC_CRATES: [&str; 14] = [
    "quorate-types",
    "quorate-protocol",
    "quorate-storage",
    "quorate-raft",
    "quorate-engine",
    "quorate-config",
    "quorate-metadata",
    "quorate-placement",
    "quorate-controller",
    "quorate-broker",
    "quorate-client",
    "quorate-sasl",
    "quorate-node",
    "quorate-kafka-node",
];

/// The only I/O in these crates: the operating system's file system behind the `Vfs` trait, and the client's
/// connections behind a feature.
const EXEMPT_PATHS: [&str; 2] =
    ["crates/quorate-storage/src/vfs/os.rs", "crates/quorate-client/src/transport/"];

/// Identifiers that would make a run differ from its replay, with the reason.
const BANNED_IDENTIFIERS: [(&str, &str); 17] = [
    ("Instant", "time is an argument"),
    ("SystemTime", "time is an argument"),
    ("HashMap", "its order is random; use BTreeMap"),
    ("HashSet", "its order is random; use BTreeSet"),
    ("RandomState", "its seed is random"),
    ("thread_rng", "the random generator is an argument"),
    ("new_v4", "the random generator is an argument"),
    ("rand::", "the random generator is an argument"),
    ("getrandom", "the random generator is an argument"),
    ("std::thread", "only the runtime has threads"),
    ("TcpStream", "only the runtime has sockets"),
    ("TcpListener", "only the runtime has sockets"),
    ("UdpSocket", "only the runtime has sockets"),
    ("std::fs", "files are behind the Vfs trait"),
    ("std::env", "settings are arguments"),
    ("select!", "it chooses at random"),
    ("tokio", "only the runtime knows tokio"),
];

/// The lines of code without comments and test modules, with their numbers.
fn code_lines(source: &str) -> Vec<(usize, &str)> {
    let mut code = Vec::new();
    let mut in_tests = false;
    let mut previous = "";
    for (index, line) in source.lines().enumerate() {
        in_tests |= previous == "#[cfg(test)]" && line.starts_with("mod ") && line.ends_with('{');
        if !in_tests {
            code.push((index + 1, line.split("//").next().unwrap_or(line)));
        }
        in_tests &= line != "}";
        previous = line;
    }
    code
}

/// Whether a file only contains tests or test helpers, according to its name.
fn is_test_file(path: &Path) -> bool {
    let test = |name: &str| matches!(name, "tests" | "tests.rs" | "testing.rs");
    path.iter().filter_map(|part| part.to_str()).any(test)
}

/// Whether a line contains an identifier, and not only a longer one that includes it.
fn contains_identifier(line: &str, identifier: &str) -> bool {
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    line.match_indices(identifier).any(|(at, _)| {
        let before = line.as_bytes()[..at].last().copied();
        let after = line.as_bytes().get(at + identifier.len()).copied();
        let is_prefix = identifier.ends_with([':', '!']);
        !before.is_some_and(is_word) && (is_prefix || !after.is_some_and(is_word))
    })
}

/// The uses of banned identifiers in a file.
fn violations(file: &str, source: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (number, line) in code_lines(source) {
        let banned = BANNED_IDENTIFIERS.iter();
        for (identifier, reason) in banned.filter(|(it, _)| contains_identifier(line, it)) {
            found.push(format!("{file}:{number}: `{identifier}`: {reason}"));
        }
    }
    found
}

#[test]
fn deterministic_crates_use_no_banned_identifiers() {
    let mut found = Vec::new();
    for (_, path) in
        tree::crates().into_iter().filter(|(name, _)| DETERMINISTIC_CRATES.contains(&&**name))
    {
        let src = path.join("src");
        let files = tree::rust_files(&src);
        assert!(!files.is_empty(), "{} has no sources", src.display());
        for file in
            files.iter().filter(|file| !is_test_file(file.strip_prefix(&src).unwrap_or(file)))
        {
            let name = tree::relative_path(file);
            if !EXEMPT_PATHS.iter().any(|exempt| name.starts_with(exempt)) {
                found.extend(violations(&name, &tree::read(file)));
            }
        }
    }
    assert!(found.is_empty(), "\n{}", found.join("\n"));
}

#[test]
fn exempt_files_still_need_their_exemption() {
    for exempt in EXEMPT_PATHS {
        let path = tree::root().join(exempt);
        let files = match path.is_dir() {
            true => tree::rust_files(&path),
            false => vec![path],
        };
        let needs_it = |file: &PathBuf| !violations(exempt, &tree::read(file)).is_empty();
        assert!(files.iter().any(needs_it), "{exempt}");
    }
}

#[test]
fn all_packages_use_the_lints_of_the_workspace() {
    let manifest = |directory: &Path| -> toml::Table {
        tree::read(&directory.join("Cargo.toml")).parse().expect("a manifest is TOML")
    };
    let lints = &manifest(&tree::root())["workspace"]["lints"];
    assert_eq!(lints["rust"]["missing_docs"].as_str(), Some("warn"));

    for (name, path) in tree::packages() {
        let inherits = manifest(&path).get("lints").and_then(|it| it.get("workspace")?.as_bool());
        assert_eq!(inherits, Some(true), "{name} lacks `[lints] workspace = true`");
    }
}

#[test]
fn libraries_forbid_unsafe_code() {
    for (name, path) in tree::crates() {
        let source = tree::read(&path.join("src/lib.rs"));
        let attribute = "#![forbid(unsafe_code)]";
        assert!(source.lines().any(|line| line == attribute), "{name} lacks {attribute}");
    }
}

#[test]
fn every_file_has_a_module_doc_and_every_crate_an_example() {
    for (name, path) in tree::crates() {
        for file in tree::rust_files(&path.join("src")) {
            let source = tree::read(&file);
            let first = source.lines().next().unwrap_or_default();
            assert!(
                first.starts_with("//!"),
                "{} does not start with a module doc",
                tree::relative_path(&file)
            );
        }
        let library = tree::read(&path.join("src/lib.rs"));
        let has_example = library.lines().any(|line| line == "//! ```");
        assert!(has_example, "{name}: the documentation of the crate has no example");
    }
}

#[test]
fn no_file_is_too_long() {
    let mut long = Vec::new();
    for directory in ["crates", "examples", "benches"] {
        for file in tree::rust_files(&tree::root().join(directory)) {
            let lines = tree::read(&file).lines().count();
            if lines > LINES_MAX {
                long.push(format!("{} has {lines} lines", tree::relative_path(&file)));
            }
        }
    }
    assert!(long.is_empty(), "more than {LINES_MAX} lines:\n{}", long.join("\n"));
}

#[test]
fn banned_identifiers_are_allowed_in_comments_tests_and_longer_names() {
    let source = "\
//! An Instant.
use std::collections::HashMap;
struct InstantCoffee; // HashSet
let now = std::time::Instant::now();
tokio::select! {}
#[cfg(test)]
mod tests {
    use std::thread;
}
let roll = rand::random();
";
    let found = violations("a.rs", source);
    let places: Vec<&str> = found.iter().filter_map(|text| text.split('`').nth(1)).collect();
    assert_eq!(places, ["HashMap", "Instant", "select!", "tokio", "rand::"]);
    assert!(found[0].starts_with("a.rs:2: `HashMap`: its order is random"), "{}", found[0]);
    assert!(found[4].starts_with("a.rs:10:"), "{}", found[4]);
}
