//! `quorate snapshot show` prints the same metadata for a snapshot and for the log that it covers.

use std::fs;
use std::path::Path;

use quorate::engine::ReplicatedState;
use quorate::metadata::{Features, MetadataImage, MetadataStateMachine, SnapshotBatches};
use quorate::protocol::records::{
    FeatureLevelRecord, TableEntryRecord, TopicRecord, VersionedRecord,
};
use quorate::protocol::snapshot::SnapshotHeader;
use quorate::types::{Epoch, Offset, Uuid, WallTime};
use serde_json::Value;

use crate::{crate_directory, run_quorate};

const LOG_DIR: &str = "__cluster_metadata-0";

fn show_snapshot(directory: &Path, more: &[&str]) -> Value {
    let mut arguments = vec!["snapshot", "show", ".", "--json"];
    arguments.extend(more);
    let output = run_quorate(directory, &arguments);
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{more:?}: {errors}");
    serde_json::from_slice(&output.stdout).unwrap()
}

fn stock_directory() -> std::path::PathBuf {
    crate_directory().join("../quorate-storage/tests/fixtures/dynamic-quorum/node-1")
}

#[test]
fn a_snapshot_and_its_log_contain_the_same_metadata() {
    let log_only = tempfile::tempdir().unwrap();
    fs::create_dir(log_only.path().join(LOG_DIR)).unwrap();
    let segment = format!("{LOG_DIR}/00000000000000000000.log");
    fs::copy(stock_directory().join(&segment), log_only.path().join(&segment)).unwrap();
    for at in ["138", "304", "487", "651", "818", "1253"] {
        let mut with = show_snapshot(&stock_directory(), &["--at", at]);
        let mut without = show_snapshot(log_only.path(), &["--at", at]);
        assert_eq!(with["end"].to_string(), at);
        assert!(with["snapshot"].is_object() && without["snapshot"].is_null());
        with["snapshot"] = Value::Null;
        without["snapshot"] = Value::Null;
        assert!(with == without, "{at}:\n{with:#}\n{without:#}");
    }
}

#[test]
fn the_end_of_a_stock_log_is_shown() {
    let shown = show_snapshot(&stock_directory(), &[]);
    assert_eq!(shown["voters"], serde_json::json!([1, 2, 3]));
    assert_eq!(shown["features"]["metadata.version"], 29);
    assert_eq!(shown["topics"].as_array().unwrap().len(), 7);
    assert_eq!(shown["brokers"][0]["state"], "fenced");
    let text = run_quorate(&stock_directory(), &["snapshot", "show", LOG_DIR]).stdout;
    let text = String::from_utf8(text).unwrap();
    assert!(text.contains("Topics: 7, with 175 partitions"), "{text}");
}

#[test]
fn an_offset_before_the_first_snapshot_is_an_error() {
    let later = crate_directory().join("../quorate-storage/tests/fixtures/static-quorum/node-7");
    assert_eq!(show_snapshot(&later, &["--at", "379"])["end"], 379);
    let output = run_quorate(&later, &["snapshot", "show", ".", "--at", "100"]);
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(errors.contains("from offset 379 on"), "{errors}");
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn a_damaged_snapshot_and_the_missing_records_are_reported() {
    let later = crate_directory().join("../quorate-storage/tests/fixtures/static-quorum/node-7");
    let copy = tempfile::tempdir().unwrap();
    for file in ["00000000000000000379.log", "00000000000000000379-0000000001.checkpoint"] {
        let mut bytes = fs::read(later.join(LOG_DIR).join(file)).unwrap();
        if file.ends_with("checkpoint") {
            bytes.truncate(1000);
        }
        fs::write(copy.path().join(file), bytes).unwrap();
    }
    let output = run_quorate(copy.path(), &["snapshot", "show", "."]);
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(
        errors.contains("0000000001.checkpoint: ") && errors.contains("continues at offset 379"),
        "{errors}"
    );
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn an_invalid_batch_is_reported() {
    let copy = tempfile::tempdir().unwrap();
    let segment = "00000000000000000000.log";
    let mut bytes = fs::read(stock_directory().join(LOG_DIR).join(segment)).unwrap();
    // The format version of the first batch.
    bytes[16] = 9;
    fs::write(copy.path().join(segment), bytes).unwrap();
    let output = run_quorate(copy.path(), &["snapshot", "show", "."]);
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(errors.contains("bytes are not a valid batch"), "{errors}");
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn a_directory_without_a_log_is_an_error() {
    let output = run_quorate(&crate_directory(), &["snapshot", "show", "src"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8(output.stderr).unwrap().contains("contains no metadata log"));
}

/// Writes a snapshot with one topic, and an entry of it whose value would clear a terminal.
fn write_snapshot_with_a_table(file: &Path) {
    let topic_id = Uuid::from_bytes([7; 16]);
    let feature = FeatureLevelRecord {
        name: Features::TABLES.into(),
        feature_level: 1,
        ..Default::default()
    };
    let topic = TopicRecord { name: "books".into(), topic_id, ..Default::default() };
    let entry = TableEntryRecord {
        table: "schemas".into(),
        topic_id,
        key: r#"["books",1]"#.into(),
        value: Some("\x1b[2J".into()),
        ..Default::default()
    };

    let mut image = MetadataImage::default();
    for data in [feature.into(), topic.into(), entry.into()] {
        let record = VersionedRecord { version: 0, data };
        MetadataStateMachine::apply(&mut image, &record, Offset(0)).unwrap();
    }

    let header = SnapshotHeader::default();
    let mut batches = SnapshotBatches::new(image, &header, Epoch(1), WallTime(0)).unwrap();
    let batches: Vec<_> = std::iter::from_fn(|| batches.next_batch().unwrap()).collect();
    fs::write(file, batches.concat()).unwrap();
}

#[test]
fn entries_of_tables_are_shown_and_escaped() {
    let directory = tempfile::tempdir().unwrap();
    let file = "00000000000000000003-0000000001.checkpoint";
    write_snapshot_with_a_table(&directory.path().join(file));
    let printed = |arguments: &[&str]| {
        let output = run_quorate(directory.path(), arguments);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };

    let entry = r#"{"table":"schemas","topicId":"BwcHBwcHBwcHBwcHBwcHBw","key":["books",1],"valueText":"\u001B[2J"}"#;
    for dump in [printed(&["dump", file]), printed(&["dump", "--json", file])] {
        assert!(dump.contains("TABLE_ENTRY_RECORD") && dump.contains(entry), "{dump}");
    }

    let shown = show_snapshot(directory.path(), &[]);
    assert_eq!(shown["tableEntries"][0], serde_json::from_str::<Value>(entry).unwrap());
    let text = printed(&["snapshot", "show", "."]);
    assert!(text.contains(r#"  schemas  books  ["books",1]  \u001B[2J"#), "{text}");
    assert!(show_snapshot(&stock_directory(), &[]).get("tableEntries").is_none());
}
