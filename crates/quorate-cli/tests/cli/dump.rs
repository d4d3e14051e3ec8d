//! `quorate dump` has the same output as Kafka's tool for the files of stock clusters.

use std::path::PathBuf;

use crate::{crate_directory, run_quorate};

/// The directory of a node's file in the stock clusters.
fn stock_directory(node: &str, file: &str) -> PathBuf {
    let directory = crate_directory().join("../quorate-storage/tests/fixtures").join(node);
    match file {
        "bootstrap.checkpoint" => directory,
        _ => directory.join("__cluster_metadata-0"),
    }
}

/// A directory with a changed copy of a file.
fn directory_with_changed_copy(
    node: &str,
    file: &str,
    change: impl FnOnce(&mut Vec<u8>),
) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let mut bytes = std::fs::read(stock_directory(node, file).join(file)).unwrap();
    change(&mut bytes);
    std::fs::write(directory.path().join(file), bytes).unwrap();
    directory
}

#[test]
fn the_output_equals_that_of_kafka() {
    let mut compared = 0;
    for node in ["dynamic-quorum/node-1", "static-quorum/node-1", "static-quorum/node-7"] {
        for entry in
            std::fs::read_dir(crate_directory().join("tests/cli/dumps").join(node)).unwrap()
        {
            let golden = entry.unwrap().path();
            let name = golden.file_name().unwrap().to_str().unwrap();
            let file = name.strip_suffix(".dump.txt").unwrap();
            let output = run_quorate(&stock_directory(node, file), &["dump", file]);
            let expected = std::fs::read_to_string(&golden).unwrap();
            let printed = String::from_utf8(output.stdout).unwrap();
            for (line, (ours, kafkas)) in printed.lines().zip(expected.lines()).enumerate() {
                assert_eq!(ours, kafkas, "{node}/{name}:{}", line + 1);
            }
            assert!(printed == expected, "{node}/{name}: the lengths differ");
            assert!(output.status.success(), "{node}/{name}");
            compared += 1;
        }
    }
    assert_eq!(compared, 20);
}

#[test]
fn json_has_one_object_per_line() {
    let file = "00000000000000000387.log";
    let node = "static-quorum/node-1";
    let output = run_quorate(&stock_directory(node, file), &["dump", "--json", file]);
    let printed = String::from_utf8(output.stdout).unwrap();
    let lines: Vec<serde_json::Value> =
        printed.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let first = &lines[0];
    assert_eq!((&first["kind"], &first["baseOffset"]), (&"batch".into(), &387.into()));
    let records = lines.iter().filter(|line| line["kind"] == "record");
    let counts = lines.iter().filter_map(|line| line["count"].as_u64());
    assert_eq!(records.count() as u64, counts.sum::<u64>());
    assert!(lines.iter().any(|line| line["type"] == "NO_OP_RECORD"));
}

#[test]
fn a_truncated_file_is_dumped_and_the_exit_code_is_1() {
    let file = "00000000000000000387.log";
    let directory = directory_with_changed_copy("static-quorum/node-1", file, |bytes| {
        bytes.truncate(bytes.len() - 5);
    });
    let output = run_quorate(directory.path(), &["dump", file]);
    let printed = String::from_utf8(output.stdout).unwrap();
    let last = printed.lines().last().unwrap();
    assert!(last.starts_with("Found ") && last.contains("invalid bytes"), "{last}");
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn a_damaged_batch_is_reported_and_the_others_are_dumped() {
    let file = "00000000000000000387.log";
    let damaged =
        directory_with_changed_copy("static-quorum/node-1", file, |bytes| bytes[70] ^= 0xff);
    let output = run_quorate(damaged.path(), &["dump", file]);
    let printed = String::from_utf8(output.stdout).unwrap();
    let undamaged = run_quorate(&stock_directory("static-quorum/node-1", file), &["dump", file]);
    let undamaged = String::from_utf8(undamaged.stdout).unwrap();
    assert!(printed.contains("isvalid: false"));
    assert_eq!(printed.lines().last(), undamaged.lines().last());
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn files_after_an_invalid_one_are_dumped() {
    let file = "00000000000000000387.log";
    let output = run_quorate(
        &stock_directory("static-quorum/node-1", file),
        &["dump", "quorum-state", "none.log", file],
    );
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(printed.contains("Log starting offset: 387"), "{printed}");
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(errors.contains("quorum-state: neither") && errors.contains("none.log"), "{errors}");
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn other_files_are_rejected() {
    let output = run_quorate(&crate_directory(), &["dump", "Cargo.toml"]);
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(errors.contains("neither a segment"), "{errors}");
    assert_eq!(output.status.code(), Some(1));
    let output = run_quorate(&crate_directory(), &["dump"]);
    assert_eq!(output.status.code(), Some(2));
}
