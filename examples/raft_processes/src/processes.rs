//! Runs the nodes of a cluster as child processes, for the demonstrations and the tests.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use quorate_raft::rpc;
use tempfile::TempDir;
use tokio::time::Instant;

use crate::encoding::decode;
use crate::raft_node::STORAGE_FILE;
use crate::transport::{Message, Transport};

/// The node ids of the voters.
pub const VOTERS: [i32; 3] = [1, 2, 3];
/// How long a client waits for one response.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// Node ids are below this number.
const PORT_COUNT: u16 = 16;

/// Dropping this kills the nodes, and deletes their files.
pub struct Processes {
    /// The processes by node id.
    pub running: BTreeMap<i32, Process>,
    /// The id that formatting the first voter has printed.
    pub cluster_id: String,
    program: PathBuf,
    root: TempDir,
    /// Node `n` listens `n` ports after this socket, which keeps other clusters away.
    first_port: (u16, TcpListener),
}

/// Dropping this is `kill -9`.
pub struct Process(pub Child);

impl Drop for Process {
    fn drop(&mut self) {
        // This fails only if the process has ended already.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

impl Processes {
    /// Formats the first voter of a new cluster.
    pub fn create(program: impl Into<PathBuf>) -> Result<Processes> {
        // The system does not give these ports to outgoing connections while a node is down.
        let bind = |port| TcpListener::bind(("127.0.0.1", port));
        let first_port = (7_000..9_000).step_by(PORT_COUNT.into()).find_map(|first| {
            let socket = bind(first).ok()?;
            (first + 1..first + PORT_COUNT)
                .all(|port| bind(port).is_ok())
                .then_some((first, socket))
        });

        let mut processes = Processes {
            running: BTreeMap::new(),
            cluster_id: String::new(),
            program: program.into(),
            root: TempDir::new()?,
            first_port: first_port.context("there are no free ports")?,
        };
        processes.cluster_id =
            processes.run_format(processes.command(VOTERS[0], "format")?, VOTERS[0])?;
        Ok(processes)
    }

    /// Formats a node that joins the cluster.
    pub fn format(&self, id: i32) -> Result<()> {
        let subcommand = format!("format --cluster-id={}", self.cluster_id);
        self.run_format(self.command(id, &subcommand)?, id).map(drop)
    }

    /// Formats the first voter of a new cluster from the storages of these stopped nodes. The old
    /// storages of all nodes are moved aside, so format the other nodes next.
    pub fn recover(&mut self, survivors: &[i32]) -> Result<()> {
        let old_file = |id| self.directory(id).join("old.redb");
        for id in 1..i32::from(PORT_COUNT) {
            let file = self.directory(id).join(STORAGE_FILE);
            if file.exists() {
                fs::rename(file, old_file(id))?;
            }
        }

        let mut command = self.command(VOTERS[0], "recover")?;
        command.arg("--from").args(survivors.iter().copied().map(old_file));
        self.cluster_id = self.run_format(command, VOTERS[0])?;
        Ok(())
    }

    /// Returns the printed cluster id.
    fn run_format(&self, mut command: Command, id: i32) -> Result<String> {
        let output = command.output()?;
        ensure!(output.status.success(), "formatting has failed: {}", self.log(id)?);
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    }

    /// Starts a formatted node with a subcommand and its options. A running node is killed first.
    pub fn start(&mut self, id: i32, subcommand: &str) -> Result<()> {
        self.kill(id);

        let bootstrap = VOTERS.map(|voter| self.address(voter)).join(",");
        let mut command = self.command(id, subcommand)?;
        command.args(["--cluster-id", &self.cluster_id, "--bootstrap", &bootstrap]);
        self.running.insert(id, Process(command.spawn()?));
        Ok(())
    }

    /// Ends a node with `kill -9`, and keeps its files.
    pub fn kill(&mut self, id: i32) {
        self.running.remove(&id);
    }

    /// Sends an application's request to a node once, and returns the response.
    pub async fn call(&self, id: i32, request: Bytes) -> Result<Bytes> {
        let transport = Transport::new(&self.cluster_id);
        transport.call(self.address(id), Message::Application(request), REQUEST_TIMEOUT).await
    }

    /// Asks a node for the voters and their progress. Only the leader knows them.
    pub async fn describe_quorum(&self, id: i32) -> Result<rpc::DescribeQuorumResponse> {
        let request = Message::Raft(rpc::Request::DescribeQuorum);
        let transport = Transport::new(&self.cluster_id);
        match decode(&transport.call(self.address(id), request, REQUEST_TIMEOUT).await?)? {
            rpc::Response::DescribeQuorum(response) => Ok(response),
            other => bail!("an unexpected response: {other:?}"),
        }
    }

    /// Returns the first line with `text` that a node has logged since its latest start.
    pub async fn wait_for_line(&self, id: i32, text: &str) -> Result<String> {
        retry(async || {
            let log = self.log(id)?;
            let line = log.lines().find(|line| line.contains(text)).map(str::to_owned);
            line.with_context(|| format!("node {id} has not logged {text:?}:\n{log}"))
        })
        .await
    }

    /// What a node has logged since its latest start.
    pub fn log(&self, id: i32) -> Result<String> {
        Ok(fs::read_to_string(self.directory(id).join("node.log"))?)
    }

    /// Where a node keeps its files.
    pub fn directory(&self, id: i32) -> PathBuf {
        self.root.path().join(id.to_string())
    }

    /// Where a node listens.
    pub fn address(&self, id: i32) -> String {
        format!("127.0.0.1:{}", i32::from(self.first_port.0) + id)
    }

    fn command(&self, id: i32, subcommand: &str) -> Result<Command> {
        let directory = self.directory(id);
        fs::create_dir_all(&directory)?;

        let mut command = Command::new(&self.program);
        command.stderr(File::create(directory.join("node.log"))?);
        command.args(subcommand.split(' ')).arg("--directory").arg(directory);
        command.args(["--id", &id.to_string(), "--address", &self.address(id)]);
        Ok(command)
    }
}

/// Repeats an attempt until it succeeds. After a minute, returns its last error.
pub async fn retry<T>(mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        let result = attempt().await;
        if result.is_ok() || Instant::now() > deadline {
            return result;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
