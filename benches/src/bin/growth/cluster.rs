//! A controller in this process, with simulated brokers, and the commands that run against it.

use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate::{BrokerSpec, ControllerSpec, RunningBroker, RunningController};
use quorate_benches::quorum::Quorum;
use quorate_client::blocking::Client;
use quorate_protocol::messages::CreateTopicsRequest;
use quorate_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use quorate_types::{Endpoint, NodeId};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::{Args, median_ms};

pub struct Cluster {
    pub controller: Option<RunningController>,
    pub address: String,
    pub client: Client,
    pub runtime: Runtime,
    pub directory: TempDir,
    binary: PathBuf,
}

impl Cluster {
    pub fn start(args: &Args, simulated_brokers: i32) -> anyhow::Result<Cluster> {
        let directory = tempfile::tempdir()?;
        let runtime = Runtime::new()?;
        let mut spec = ControllerSpec::standalone(directory.path().join("1"), "127.0.0.1:0")?;
        spec.config.broker_session_timeout = Duration::from_secs(3600);
        let controller = runtime.block_on(spec.with_cluster_id("growth").start())?;
        runtime.block_on(controller.watch().next()).context("the controller has stopped")?;

        let address = controller.address().to_string();
        Quorum::new(vec![address.clone()], "growth".into()).register_brokers(simulated_brokers)?;
        let client = Client::connect(&address)?;
        let binary = fs::canonicalize(&args.binary).context("build quorate, or pass --binary")?;
        Ok(Cluster { controller: Some(controller), address, client, runtime, directory, binary })
    }

    /// Creates the topics `t0`, `t1` and so on, each with a setting of its own.
    pub fn create_topics(
        &self,
        count: usize,
        partitions: usize,
        factor: i16,
    ) -> anyhow::Result<()> {
        let setting = CreatableTopicConfig {
            name: "retention.ms".into(),
            value: Some("86400000".into()),
            ..Default::default()
        };
        let topics = Vec::from_iter((0..count).map(|number| CreatableTopic {
            name: format!("t{number}"),
            num_partitions: partitions as i32,
            replication_factor: factor,
            configs: vec![setting.clone()],
            ..Default::default()
        }));

        for topics in topics.chunks(500).map(<[_]>::to_vec) {
            let request = CreateTopicsRequest { topics, timeout_ms: 60_000, ..Default::default() };
            let response = self.client.send_to_controller(&request)?;
            ensure!(response.topics.iter().all(|topic| topic.error_code.is_none()), "{response:?}");
        }
        Ok(())
    }

    /// Starts the example broker, and returns its address too.
    pub fn start_broker(&self) -> anyhow::Result<(RunningBroker, String)> {
        let socket = TcpListener::bind("127.0.0.1:0")?;
        let address = socket.local_addr()?;
        let endpoint =
            Endpoint { name: "PLAINTEXT".into(), host: "127.0.0.1".into(), port: address.port() };

        let spec = BrokerSpec::new(NodeId(11), self.directory.path().join("11"), &self.address)?;
        let start = quorate_examples::broker::start(spec.with_listener(endpoint, socket));
        Ok((self.runtime.block_on(start)?.0, address.to_string()))
    }

    /// The median milliseconds of a command, whose words are separated by spaces.
    pub fn time(&self, words: &str) -> anyhow::Result<f64> {
        median_ms(|| self.run(words))
    }

    pub fn run(&self, words: &str) -> anyhow::Result<()> {
        let output = self.command(words).output()?;
        ensure!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// The largest resident memory of a command in MiB, which only Linux shows.
    pub fn peak_mib(&self, words: &str) -> anyhow::Result<f64> {
        let mut child = self.command(words).spawn()?;
        let mut peak = f64::NAN;
        while child.try_wait()?.is_none() {
            peak = peak.max(peak_mib(&child.id().to_string()).unwrap_or(f64::NAN));
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(peak)
    }

    fn command(&self, words: &str) -> Command {
        let mut command = Command::new(&self.binary);
        command.args(words.split(' ')).current_dir(self.directory.path()).stdout(Stdio::null());
        command
    }
}

fn peak_mib(process: &str) -> Option<f64> {
    let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    let kib: f64 = status.split_once("VmHWM:")?.1.split_whitespace().next()?.parse().ok()?;
    Some(kib / 1024.0)
}
