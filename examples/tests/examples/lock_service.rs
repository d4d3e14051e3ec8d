//! The example `lock_service` keeps its locks when nodes are killed.
#![allow(clippy::disallowed_methods)] // The test waits and measures time.

#[allow(dead_code, reason = "only its tests run")]
#[path = "../../lock_service.rs"]
mod example;

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use quorate_test_support::PortRange;

use crate::common::{ChildGuard, program};

const TIMEOUT: Duration = Duration::from_secs(30);

/// The default ports belong to the example, which may be running.
static PORTS: LazyLock<PortRange> = LazyLock::new(|| PortRange::reserve(6));

fn command() -> Command {
    let address = |index| format!("localhost:{}", PORTS.port(index));
    let peers = [1, 2, 3].map(|id| format!("{id}@{}", address(2 + id)));

    let mut command = Command::new(program("lock_service"));
    command.args(["--servers", &[0, 1, 2].map(address).join(","), "--peers", &peers.join(",")]);
    command
}

fn start(data: &Path, id: usize) -> ChildGuard {
    let mut command = command();
    command.args(["serve", &id.to_string()]).arg(data.join(id.to_string()));
    ChildGuard(command.stdout(Stdio::null()).spawn().expect("the program starts"))
}

/// Runs a request; returns the exit code and the response.
fn request(arguments: &[&str]) -> (Option<i32>, String) {
    let output = command().args(arguments).output().expect("the program runs");
    (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Acquires a lock; returns after how long.
fn acquire(lock: &str) -> Duration {
    let start = Instant::now();
    loop {
        let (code, response) = request(&["acquire", lock, "alice", "3600000"]);
        if code == Some(0) && response.contains("Granted") {
            return start.elapsed();
        }
        assert!(start.elapsed() < TIMEOUT, "{lock} is not acquired: {response}");
    }
}

#[test]
fn locks_survive_the_kill_of_one_node_and_of_all() {
    let data = tempfile::tempdir().expect("a directory");
    let mut nodes: Vec<ChildGuard> = (1..=3).map(|id| start(data.path(), id)).collect();
    acquire("first");
    // One of the three is the leader.
    for id in 1..=3 {
        drop(nodes.remove(0));
        let after = acquire(&format!("after-{id}"));
        println!("node {id} was killed; the next lock was acquired after {after:?}");
        nodes.push(start(data.path(), id));
        acquire(&format!("with-{id}"));
    }
    drop(nodes);
    let _nodes: Vec<ChildGuard> = (1..=3).map(|id| start(data.path(), id)).collect();
    acquire("last");
    let (_, locks) = request(&["list"]);
    for lock in ["first", "after-1", "with-1", "after-2", "with-2", "after-3", "with-3", "last"] {
        assert!(locks.contains(&format!("\"{lock}\"")), "{lock} is lost: {locks}");
        let (code, holder) = request(&["acquire", lock, "bob", "1000"]);
        assert_eq!((code, holder.trim()), (Some(1), "{\"HeldBy\":\"alice\"}"));
    }
}
