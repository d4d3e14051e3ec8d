//! The files and the messages change only on purpose, and those of version 1 stay readable.
//!
//! `format-1.txt` and `watermarks-1.txt` have a name and bytes in hex on each line. Never edit
//! them. For a new version, add the file that the failing test prints, and keep reading the old
//! one.

use std::fmt::Write;

use quorate_storage::vfs::OpenMode;

use super::*;

/// The files of node A, without the probe of its disk, which nothing reads.
fn stored_files(cluster: &mut Cluster) -> Vec<(std::path::PathBuf, Vec<u8>)> {
    let mut files = cluster.node(A).files.files();
    files.retain(|(path, _)| !path.ends_with(".probe"));
    files
}

const FORMAT_1: &str = include_str!("format-1.txt");
const WATERMARKS_1: &str = include_str!("watermarks-1.txt");

fn line(text: &mut String, name: impl std::fmt::Display, bytes: &[u8]) {
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    writeln!(text, "{name} {hex}.").unwrap();
}

fn parse(text: &str) -> impl Iterator<Item = (&str, Vec<u8>)> {
    text.lines().map(|line| {
        let (name, hex) = line.trim_end_matches('.').split_once(' ').unwrap();
        let byte = |index| u8::from_str_radix(&hex[index..index + 2], 16).unwrap();
        (name, (0..hex.len()).step_by(2).map(byte).collect())
    })
}

/// A history with each kind of message, entry and file, apart from those without content.
fn current_format() -> String {
    let mut cluster = Cluster::new(&[A, B]);
    cluster.node(A).storage.max_segment_bytes = 1;
    cluster.elect(&[A, B]);
    for (writer, data) in [(1, "trimmed"), (2, "one"), (2, "two")] {
        let sequence = cluster.end(A) as u64;
        cluster.commit(A, WriteId { time: WallTime(7), ..id(writer, sequence) }, data.repeat(20));
    }
    cluster.isolate(B);
    cluster.elect(&[B]);
    cluster.commit(B, id(3, 1), "diverged");
    cluster.node(A).storage.replicas().with_replica(partition(), |it| it.trim(Offset(1)).unwrap());
    cluster.write(A, id(4, 1), "uncommitted");

    cluster.messages.clear();
    cluster.blocked.clear();
    cluster.history.clear();
    cluster.elect(&[A, B, C]);
    cluster.read(A, Freshness::Latest, 1);

    let mut text = String::new();
    for (path, bytes) in stored_files(&mut cluster) {
        // The copy of a header has no format of its own.
        if !is_watermarks(&path) && path.extension() != Some("header".as_ref()) {
            line(&mut text, path.display(), &bytes);
        }
    }
    let hello = Hello {
        follower: NodeId(B),
        leader: NodeId(A),
        cluster_id: "cluster".into(),
        has_states: false,
    };
    line(&mut text, "hello", &hello.encode());
    cluster.history.iter().for_each(|frame| line(&mut text, "message", frame));
    text
}

/// The files of a replica that has lost the end of its log, and the messages that mend it.
fn current_watermarks() -> String {
    let mut cluster = Cluster::new(&[A, B]);
    for data in ["one", "two"] {
        cluster.elect(&[A, B]);
        let sequence = cluster.end(A) as u64;
        cluster.commit(A, id(1, sequence), data);
    }
    cluster.advance(300);
    let (path, bytes) = stored_files(&mut cluster).remove(0);
    let segment = cluster.node(A).files.open(&path, OpenMode::Write).unwrap();
    segment.truncate(bytes.len() as u64 - 67 + 3).unwrap();

    let mut text = String::new();
    for (path, bytes) in stored_files(&mut cluster) {
        line(&mut text, path.display(), &bytes);
    }
    cluster.history.clear();
    cluster.kill(A);
    cluster.assign(A, &[]);
    cluster.settle();
    cluster.history.iter().for_each(|frame| line(&mut text, "message", frame));
    text
}

fn start_with(fixture: &str) -> Cluster {
    let mut cluster = Cluster::new(&[]);
    cluster.remove_watermarks(A);
    for (name, bytes) in parse(fixture) {
        match name {
            "hello" => assert_eq!(Hello::decode(&bytes).unwrap().follower, NodeId(B)),
            "message" => drop(PeerMessage::decode(bytes.into(), NodeId(B)).unwrap()),
            path => {
                let file = cluster.node(A).files.open(path.as_ref(), OpenMode::Write).unwrap();
                file.write_at(0, &bytes).unwrap();
            }
        }
    }
    cluster.kill(A);
    cluster
}

#[test]
fn this_release_writes_version_1() {
    for (current, fixture) in [(current_format(), FORMAT_1), (current_watermarks(), WATERMARKS_1)] {
        assert!(current == fixture, "the format has changed to:\n{current}");
    }
}

#[test]
fn the_watermarks_of_version_1_show_that_an_entry_is_missing() {
    let mut cluster = start_with(WATERMARKS_1);
    cluster.assign(A, &[]);
    assert_eq!(cluster.describe_log(A).trust, Some(watermarks::LogTrust::Mending));

    let read = cluster.read(A, Freshness::Any, 0);
    assert_eq!(cluster.data(read), ["one"]);
}

#[test]
fn the_files_and_messages_of_version_1_are_readable() {
    let mut cluster = start_with(FORMAT_1);
    cluster.epoch = 10;
    cluster.elect(&[A]);

    // A read ends with its segment.
    let reads = [1, 3].map(|from| cluster.read(A, Freshness::Latest, from));
    assert_eq!(cluster.data(reads[0]), ["one".repeat(20), "two".repeat(20)]);
    assert_eq!(cluster.data(reads[1]), ["uncommitted"]);

    let trimmed = Token { partition: partition(), offset: Offset(0), epoch: LeaderEpoch(1) };
    assert_eq!(cluster.commit(A, id(1, 0), "a retry"), trimmed);
}
