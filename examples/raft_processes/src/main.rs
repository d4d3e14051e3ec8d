//! `quorate-raft` alone in three processes, with a transport and a file format of their own.
//!
//! `cargo run -- DIRECTORY` starts the nodes, kills them with SIGKILL, and checks that no
//! acknowledged write is lost. `cargo run -- DIRECTORY ID` is one node; see `node.rs`.

mod disk;
mod network;
mod node;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use anyhow::{Context, bail, ensure};

use crate::network::{Request, Response, Status};
use crate::node::{VOTERS, directory_of};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> anyhow::Result<()> {
    match &env::args().collect::<Vec<_>>()[..] {
        [_, root] => run_scenario(Path::new(root)),
        [_, root, id] => node::run(Path::new(root), id.parse()?),
        _ => bail!("usage: raft-processes DIRECTORY [ID]"),
    }
}

fn run_scenario(root: &Path) -> anyhow::Result<()> {
    fs::create_dir(root).with_context(|| format!("{} must be a new directory", root.display()))?;
    let mut processes = BTreeMap::new();
    for id in VOTERS {
        processes.insert(id, Process::start(root, id)?);
    }

    let first = insert_all(root, 0..10)?;
    processes.remove(&first);
    println!("node {first} has committed 10 numbers, and is killed");

    // Meanwhile the other two nodes delete the records that the killed node needs next.
    let second = insert_all(root, 10..110)?;
    println!("node {second} has taken over, and committed 100 more");

    processes.insert(first, Process::start(root, first)?);
    let chunks = wait_for_numbers(root, first, 0..110)?.fetched_chunks;
    ensure!(chunks > 1, "node {first} has caught up with {chunks} chunks of a snapshot");
    println!("node {first} has restarted, and caught up from a snapshot in {chunks} chunks");

    // Now every commit needs the node that has installed the snapshot.
    processes.remove(&second);
    insert_all(root, 110..115)?;
    println!("node {second} is killed, and the other two have committed 5 more");

    processes.clear();
    for id in VOTERS {
        processes.insert(id, Process::start(root, id)?);
    }
    for id in VOTERS {
        wait_for_numbers(root, id, 0..115)?;
    }
    println!("all nodes are killed and restarted, and each has all 115 numbers");
    Ok(())
}

/// Returns the node that has acknowledged the last number, which is the leader.
fn insert_all(root: &Path, numbers: Range<u64>) -> anyhow::Result<i32> {
    let mut leader = VOTERS[0];
    for number in numbers {
        let acknowledges = |id: &i32| {
            matches!(send(root, *id, &Request::Insert(number)), Some(Response::Inserted))
        };
        leader = retry(|| VOTERS.into_iter().find(acknowledges))
            .with_context(|| format!("no node commits {number}"))?;
    }
    Ok(leader)
}

fn wait_for_numbers(root: &Path, id: i32, expected: Range<u64>) -> anyhow::Result<Status> {
    let numbers = expected.clone().collect();
    let status = retry(|| match send(root, id, &Request::Status)? {
        Response::Status(status) if status.numbers == numbers => Some(status),
        _ => None,
    });
    status.with_context(|| format!("node {id} does not have exactly the numbers {expected:?}"))
}

fn send(root: &Path, id: i32, request: &Request) -> Option<Response> {
    network::send(&directory_of(root, id), request, REQUEST_TIMEOUT).ok()
}

fn retry<T>(attempt: impl Fn() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    while Instant::now() < deadline {
        if let Some(result) = attempt() {
            return Some(result);
        }
        thread::sleep(Duration::from_millis(50));
    }
    None
}

/// The process of a node. Dropping it is `kill -9`.
struct Process(Child);

impl Process {
    fn start(root: &Path, id: i32) -> anyhow::Result<Process> {
        fs::create_dir_all(directory_of(root, id))?;
        Ok(Process(Command::new(env::current_exe()?).arg(root).arg(id.to_string()).spawn()?))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
