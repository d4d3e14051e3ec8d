//! The example `diskless_broker`: its fence, its page, and its processes with kcat.
#![allow(clippy::disallowed_methods)] // The test waits.

#[allow(dead_code, reason = "only its fence is tested")]
#[path = "../../diskless_broker/shared_log.rs"]
mod shared_log;

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use quorate::protocol::batch::UserBatch;
use quorate::types::{LeaderEpoch, Offset, WallTime};
use quorate_test_support::PortRange;

use self::shared_log::SharedLog;
use crate::common::program;

/// A process, which is killed when this is dropped.
struct Process(Child);

impl Process {
    fn start(directory: &Path, controller_port: u16, arguments: &str) -> Process {
        let mut command = Command::new(program("diskless_broker"));
        command.args(["--controller", &format!("127.0.0.1:{controller_port}")]);
        command.args(arguments.split(' ')).current_dir(directory);
        Process(command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap())
    }

    fn wait_until_ready(mut self) -> Process {
        let mut line = String::new();
        BufReader::new(self.0.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        assert!(line.contains("is ready"), "the broker has ended");
        self
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The output of a script that must succeed within a minute.
#[track_caller]
fn shell(script: &str) -> String {
    let output = Command::new("timeout").args(["60", "sh", "-c", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn kcat_reads_all_records_after_one_owner_is_killed_and_the_next_has_left() {
    if Command::new("kcat").arg("-V").output().is_err() {
        return eprintln!("skipped: kcat is not installed");
    }
    let directory = tempfile::tempdir().unwrap();
    let ports = PortRange::reserve(4);
    let start = |arguments: &str| Process::start(directory.path(), ports.port(0), arguments);
    let start_broker =
        |n: u16| start(&format!("broker {} bucket", ports.port(n))).wait_until_ready();
    let kcat = |n: u16| format!("kcat -b {} -t orders", ports.address(n));

    let _controller = start("controller controller");
    let first = start_broker(1);
    shell(&format!("seq 1 1000 | {} -P", kcat(1)));
    let metadata = shell(&format!("{} -L -J", kcat(1)));
    let metadata: serde_json::Value = serde_json::from_str(&metadata).unwrap();
    assert_eq!(metadata["topics"][0]["partitions"][0]["replicas"].as_array().unwrap().len(), 1);

    let mut second = start_broker(2);
    drop(first);
    shell(&format!("seq 1001 2000 | {} -P", kcat(2)));

    let _third = start_broker(3);
    shell(&format!("kill -TERM {}", second.0.id()));
    assert!(second.0.wait().unwrap().success());
    shell(&format!("seq 2001 3000 | {} -P", kcat(3)));

    assert_eq!(shell(&format!("{} -C -e", kcat(3))), shell("seq 1 3000"));
}

#[test]
fn an_old_owner_can_neither_append_nor_open_again() {
    let directory = tempfile::tempdir().unwrap();
    let open = |epoch| SharedLog::open(directory.path().join("log"), LeaderEpoch(epoch));
    let batch = UserBatch::encode(None, WallTime(1), &["one".into()]).unwrap();

    let mut old = open(1).unwrap();
    old.append(&batch).unwrap();
    let mut new = open(2).unwrap();
    assert!(old.append(&batch).is_err());
    assert!(open(1).is_err());

    assert_eq!(new.append(&batch).unwrap(), Offset(1));
    assert_eq!(open(3).unwrap().end(), Offset(2));
}

#[test]
fn the_page_quotes_the_example() {
    let page = include_str!("../../diskless_broker/README.md");
    let code = [
        include_str!("../../diskless_broker/main.rs"),
        include_str!("../../diskless_broker/requests.rs"),
    ];

    let blocks = page.split("```rust\n").skip(1).filter_map(|rest| rest.split("```").next());
    for block in blocks {
        assert!(code.iter().any(|file| file.contains(block)), "the example lacks:\n{block}");
    }
}
