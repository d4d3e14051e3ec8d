//! The files and the messages change only on purpose, and those of version 1 stay readable.
//!
//! `format-1.txt` has a name and bytes in hex on each line. Never edit it. For a new version, add
//! the file that the failing test prints, and keep reading the old one.

use std::fmt::Write;

use quorate_storage::vfs::OpenMode;

use super::*;

const FORMAT_1: &str = include_str!("format-1.txt");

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
    for (path, bytes) in cluster.node(A).files.files() {
        line(&mut text, path.display(), &bytes);
    }
    let hello = Hello { follower: NodeId(B), leader: NodeId(A), cluster_id: "cluster".into() };
    line(&mut text, "hello", &hello.encode());
    cluster.history.iter().for_each(|frame| line(&mut text, "message", frame));
    text
}

#[test]
fn this_release_writes_version_1() {
    let current = current_format();
    assert!(current == FORMAT_1, "the format has changed to:\n{current}");
}

#[test]
fn the_files_and_messages_of_version_1_are_readable() {
    let mut cluster = Cluster::new(&[]);
    for (name, bytes) in parse(FORMAT_1) {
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
    cluster.epoch = 10;
    cluster.elect(&[A]);

    // A read ends with its segment.
    let reads = [1, 3].map(|from| cluster.read(A, Freshness::Latest, from));
    assert_eq!(cluster.data(reads[0]), ["one".repeat(20), "two".repeat(20)]);
    assert_eq!(cluster.data(reads[1]), ["uncommitted"]);

    let trimmed = Token { partition: partition(), offset: Offset(0), epoch: LeaderEpoch(1) };
    assert_eq!(cluster.commit(A, id(1, 0), "a retry"), trimmed);
}
