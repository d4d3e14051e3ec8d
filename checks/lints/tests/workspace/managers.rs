//! The managers of `quorate-controller` use each other in one direction only: cluster uses all
//! others, replication uses shards, and shards reads the sessions of heartbeat.

use crate::sources::{code_lines, contains_identifier, is_test_file};
use crate::tree;

/// For each directory, the identifiers that it must not contain. Besides the modules, these are the
/// names through which `ManagerState` and the root of the crate would lead to them.
const FORBIDDEN_IDENTIFIERS: [(&str, &[&str]); 4] = [
    (
        "heartbeat",
        &["cluster", "replication", "shards", "context", "ControllerContext", "ManagerState"],
    ),
    ("replication", &["cluster", "heartbeat", "sessions"]),
    ("shards", &["cluster", "ReplicationControlManager"]),
    ("partitions", &["cluster", "heartbeat", "replication", "shards"]),
];

/// The lines of a file that contain a forbidden identifier, each with that identifier.
fn forbidden_uses<'a>(source: &str, forbidden: &[&'a str]) -> Vec<(usize, &'a str)> {
    let mut found = Vec::new();
    for (number, line) in code_lines(source) {
        let used = forbidden.iter().filter(|identifier| contains_identifier(line, identifier));
        found.extend(used.map(|identifier| (number, *identifier)));
    }
    found
}

#[test]
fn managers_use_each_other_in_one_direction() {
    let src = tree::root().join("crates/quorate-controller/src");
    let mut found = Vec::new();
    for (manager, forbidden) in FORBIDDEN_IDENTIFIERS {
        let files = tree::rust_files(&src.join(manager));
        assert!(!files.is_empty(), "{manager} has no sources");

        for file in files.iter().filter(|file| !is_test_file(file.strip_prefix(&src).unwrap())) {
            for (number, identifier) in forbidden_uses(&tree::read(file), forbidden) {
                found.push(format!("{}:{number}: `{identifier}`", tree::relative_path(file)));
            }
        }
    }
    assert!(found.is_empty(), "a manager uses one that it must not know:\n{}", found.join("\n"));
}

#[test]
fn imports_paths_and_fields_count_as_uses_but_comments_do_not() {
    let source = "\
//! See [`crate::cluster`].
use crate::{
    cluster::ClusterControlManager,
};
let state = super::super::heartbeat::BrokerControlState::Fenced;
let alive = proposal.managers().sessions.iter();
let cluster_id = 1;
";
    let found = forbidden_uses(source, FORBIDDEN_IDENTIFIERS[1].1);
    assert_eq!(found, [(3, "cluster"), (5, "heartbeat"), (6, "sessions")]);
}
