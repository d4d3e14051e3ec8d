//! The name of a public type means one thing in all libraries.

use std::collections::BTreeMap;

use crate::tree;

/// Names that several types have, because they are one thing in several forms.
const SHARED_NAMES: [(&str, &str); 5] = [
    ("Client", "the client of a crate; `blocking` has a twin, as in reqwest"),
    ("Connection", "a connection to a server, and its twin in `blocking`"),
    ("ClientTls", "the same type with and without the feature `tls`"),
    ("ServerTls", "the same type with and without the feature `tls`"),
    ("Simulation", "a simulated cluster, and its form for services"),
];

/// Directories whose names are not ours to choose, or are not used by others.
const EXEMPT_DIRECTORIES: [&str; 4] = [
    // The structs are named as in Kafka's schemas.
    "quorate-protocol/src/messages/",
    "quorate-protocol/src/records/",
    // Programs.
    "quorate-cli/src/",
    "/src/bin/",
];

/// The name of the type or trait that a line declares at the top level of a file.
pub fn declared_name(line: &str) -> Option<&str> {
    let keywords = ["pub struct ", "pub enum ", "pub trait "];
    let rest = keywords.iter().find_map(|keyword| line.strip_prefix(keyword))?;
    rest.split(|character: char| !character.is_alphanumeric()).next()
}

#[test]
fn no_two_public_types_have_the_same_name() {
    let mut files_by_name: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (_, directory) in tree::crates() {
        for file in tree::rust_files(&directory.join("src")) {
            let path = tree::relative_path(&file);
            if EXEMPT_DIRECTORIES.iter().any(|exempt| path.contains(exempt)) {
                continue;
            }
            for name in tree::read(&file).lines().filter_map(declared_name) {
                files_by_name.entry(name.to_owned()).or_default().push(path.clone());
            }
        }
    }
    files_by_name.retain(|_, files| files.len() > 1);

    for (name, reason) in SHARED_NAMES {
        assert!(files_by_name.remove(name).is_some(), "{name} is not shared any more ({reason})");
    }
    assert!(files_by_name.is_empty(), "rename one type of each name: {files_by_name:#?}");
}
