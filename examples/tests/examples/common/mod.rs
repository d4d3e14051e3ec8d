//! Runs examples as processes, above all the example cluster.
#![allow(dead_code, reason = "some of its users depend on features")]
#![allow(clippy::disallowed_methods)] // The tests wait and measure time.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use quorate_client::blocking::Connection;
use quorate_client::{ClientError, ConnectionConfig};
use quorate_protocol::messages::create_topics::{CreatableTopic, CreatableTopicResult};
use quorate_protocol::messages::{CreateTopicsRequest, MetadataRequest};
use quorate_test_support::PortRange;
use quorate_types::{ErrorCode, Uuid};
use serde_json::Value;

/// The number of ports of three controllers and three brokers.
const PORT_COUNT: u16 = 6;

/// The timeout of every step.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Topic ids by name.
pub type TopicIds = BTreeMap<String, Uuid>;

/// The path of a built example.
pub fn program(name: &str) -> PathBuf {
    let test = std::env::current_exe().expect("the path of the test");
    let mut places = test.ancestors().map(|directory| directory.join("examples").join(name));
    let program = places.find(|place| place.is_file());
    program.unwrap_or_else(|| panic!("build the example with cargo build --example {name}"))
}

/// Reserves the ports of the example cluster, and returns the first.
pub fn free_base_port() -> u16 {
    PortRange::reserve(PORT_COUNT).port(0)
}

/// A process that is killed when this is dropped.
pub struct ChildGuard(pub Child);

impl ChildGuard {
    /// Starts a process whose log is shown only if the test fails.
    pub fn spawn(command: &mut Command) -> ChildGuard {
        let mut child = command.stderr(Stdio::piped()).spawn().expect("the program starts");
        capture_log(&mut child);
        ChildGuard(child)
    }
}

/// The test harness captures what the threads of a test print, but not what its processes print.
fn capture_log(child: &mut Child) {
    let log = BufReader::new(child.stderr.take().expect("the log is piped"));
    thread::spawn(move || log.lines().map_while(Result::ok).for_each(|line| eprintln!("{line}")));
}

impl Drop for ChildGuard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The command that starts the cluster with this data directory.
pub fn command(data_dir: &Path) -> Command {
    let mut command = Command::new(program("cluster"));
    command.arg("--json").arg("--data-dir").arg(data_dir);
    // After each kill, the brokers wait for the end of their sessions.
    command.args(["--session-timeout-ms", "1000"]);
    command
}

/// Runs the program until it ends by itself.
pub fn run_to_end(data_dir: &Path, args: &[&str]) -> Output {
    let mut command = command(data_dir);
    let child = command
        .args(args)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the program starts");

    let (done, ended) = mpsc::channel::<()>();
    let id = child.id();
    let killer = thread::spawn(move || {
        if ended.recv_timeout(TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            signal(id, "KILL");
        }
    });

    let output = child.wait_with_output().expect("the output of the program");
    let _ = done.send(());
    killer.join().expect("no panic");
    output
}

/// Sends a signal, such as `TERM`, to a process.
pub fn signal(process: u32, name: &str) {
    let script = format!("kill -{name} {process}");
    let sent = Command::new("sh").arg("-c").arg(script).status();
    assert!(sent.is_ok_and(|status| status.success()), "kill -{name}");
}

/// A running cluster. It is killed when it is dropped.
pub struct ClusterProcess {
    child: Child,
    lines: Receiver<String>,
    brokers: Vec<String>,
}

impl ClusterProcess {
    /// Starts the program and waits until it reports that the cluster is ready.
    pub fn start(data_dir: &Path, base_port: u16) -> anyhow::Result<ClusterProcess> {
        let mut child = command(data_dir)
            .arg("--base-port")
            .arg(base_port.to_string())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        capture_log(&mut child);

        let out = child.stdout.take().context("the output is not piped")?;
        let (send, lines) = mpsc::channel();
        thread::spawn(move || {
            for line in BufReader::new(out).lines().map_while(Result::ok) {
                if send.send(line).is_err() {
                    break;
                }
            }
        });

        let mut cluster = ClusterProcess { child, lines, brokers: Vec::new() };
        let ready = cluster.wait_for("ready")?;
        let brokers = ready["bootstrap"].as_str().context("no bootstrap")?;
        cluster.brokers = brokers.split(',').map(str::to_owned).collect();
        Ok(cluster)
    }

    /// Starts the program and kills it after this time.
    pub fn start_and_kill(data_dir: &Path, base_port: u16, after: Duration) -> anyhow::Result<()> {
        let mut child = command(data_dir)
            .arg("--base-port")
            .arg(base_port.to_string())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;

        thread::sleep(after);
        let ended = child.try_wait()?;
        child.kill()?;
        child.wait()?;
        match ended {
            None => Ok(()),
            Some(status) => bail!("the program ended by itself: {status}"),
        }
    }

    fn wait_for(&self, event: &str) -> anyhow::Result<Value> {
        let until = Instant::now() + TIMEOUT;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let line =
                self.lines.recv_timeout(left).with_context(|| format!("no event {event:?}"))?;
            let value: Value = serde_json::from_str(&line).with_context(|| line.clone())?;
            if value["event"] == event {
                return Ok(value);
            }
        }
    }

    /// The addresses of the brokers.
    pub fn brokers(&self) -> &[String] {
        &self.brokers
    }

    /// Sends SIGKILL, so the program cannot flush or close anything.
    pub fn kill(mut self) {
        self.kill_and_wait();
    }

    /// Sends SIGTERM and waits for the end.
    pub fn terminate(mut self) -> anyhow::Result<ExitStatus> {
        signal(self.child.id(), "TERM");

        let until = Instant::now() + TIMEOUT;
        while Instant::now() < until {
            if let Some(status) = self.child.try_wait()? {
                return Ok(status);
            }
            thread::sleep(Duration::from_millis(20));
        }
        bail!("the program did not stop within {TIMEOUT:?}");
    }

    /// Waits until a broker lists all these topics with the same ids.
    pub fn wait_for_topics(&self, broker: usize, expected: &TopicIds) -> anyhow::Result<()> {
        let until = Instant::now() + TIMEOUT;
        loop {
            let missing = match list_topics(&self.brokers[broker]) {
                Ok(topics) => {
                    let is_listed = |(name, id): &(&String, &Uuid)| topics.get(*name) == Some(*id);
                    let missing = expected.iter().find(|topic| !is_listed(topic));
                    match missing {
                        None => return Ok(()),
                        Some((name, id)) => format!("{name} ({id}) of {}", expected.len()),
                    }
                }
                Err(error) => format!("all topics: {error:#}"),
            };

            if Instant::now() > until {
                bail!("broker {broker} lacks {missing}");
            }
            thread::sleep(Duration::from_millis(20));
        }
    }

    fn kill_and_wait(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for ClusterProcess {
    fn drop(&mut self) {
        self.kill_and_wait();
    }
}

/// Connects to a broker.
pub fn connect(broker: &str) -> Result<Connection, ClientError> {
    Connection::open(broker, &ConnectionConfig::with_timeout(TIMEOUT))
}

/// Creates a topic. Returns its id when the request is acknowledged.
pub fn create_topic(client: &Connection, name: &str) -> anyhow::Result<Uuid> {
    let topic = CreatableTopic {
        name: name.to_owned(),
        num_partitions: 1,
        replication_factor: 3,
        ..Default::default()
    };
    let topic = send_create_topic(client, topic)?;
    match topic.error_code {
        ErrorCode::None => Ok(topic.topic_id),
        error => bail!("{name}: {error} {:?}", topic.error_message),
    }
}

/// Sends a request to create a topic, and returns its result.
pub fn send_create_topic(
    client: &Connection,
    topic: CreatableTopic,
) -> anyhow::Result<CreatableTopicResult> {
    let request =
        CreateTopicsRequest { topics: vec![topic], timeout_ms: 10_000, ..Default::default() };
    client.send(&request)?.topics.pop().context("an empty response")
}

fn list_topics(broker: &str) -> anyhow::Result<TopicIds> {
    let client = connect(broker)?;
    let request = MetadataRequest { topics: None, ..Default::default() };
    let response = client.send(&request)?;
    let named = |topic: quorate_protocol::messages::metadata::MetadataResponseTopic| {
        Some((topic.name?, topic.topic_id))
    };
    Ok(response.topics.into_iter().filter_map(named).collect())
}
