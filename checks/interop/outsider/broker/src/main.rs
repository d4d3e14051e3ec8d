//! `own-broker PROGRAM DIRECTORY` starts two processes of a broker program, the first with a
//! controller. It writes a record to the second, stops that one, and reads the record from the
//! first.

use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate::FormatOptions;
use quorate::client::ConnectionConfig;
use quorate::client::blocking::Connection;
use quorate::protocol::batch::UserBatch;
use quorate::protocol::messages::{ApiRequest, create_topics::*, fetch::*, produce::*};
use quorate::types::{NodeId, Uuid, WallTime};

struct Broker(Child);

impl Drop for Broker {
    fn drop(&mut self) {
        let _ = self.0.kill();
    }
}

fn main() -> Result<()> {
    let [_, program, directory] = &std::env::args().collect::<Vec<_>>()[..] else {
        anyhow::bail!("usage: own-broker PROGRAM DIRECTORY");
    };
    // Outgoing connections do not use these ports.
    let first_port = 12_000 + (std::process::id() % 7_000) as u16;
    let free = (first_port..).filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok());
    let ports: Vec<u16> = free.take(3).collect();
    let _first = start(program, Path::new(directory), 1, &ports)?;
    let mut second = start(program, Path::new(directory), 2, &ports)?;

    let replicas = CreatableReplicaAssignment { broker_ids: vec![2, 1], ..Default::default() };
    // Below the minimum ISR, a new leader could not commit a record whose commit it has missed.
    let min_isr = CreatableTopicConfig {
        name: "min.insync.replicas".into(),
        value: Some("1".into()),
        ..Default::default()
    };
    let topic = CreatableTopic {
        name: "orders".into(),
        num_partitions: -1,
        replication_factor: -1,
        assignments: vec![replicas],
        configs: vec![min_isr],
        ..Default::default()
    };
    let create =
        CreateTopicsRequest { topics: vec![topic], timeout_ms: 60_000, ..Default::default() };
    // A broker serves once it is unfenced, and both must be for a full ISR.
    send_until(ports[1], &FetchRequest::default(), |_| Some(()))?;
    let topic_id = send_until(ports[2], &create, |response| {
        response
            .topics
            .first()
            .filter(|topic| topic.error_code.is_none())
            .map(|topic| topic.topic_id)
    })?;

    let batch = UserBatch::encode(None, WallTime(1), &["hello".into()])?;
    let data = PartitionProduceData { records: Some(batch.bytes().clone()), ..Default::default() };
    let topic = TopicProduceData { topic_id, partition_data: vec![data], ..Default::default() };
    let produce = ProduceRequest {
        acks: -1,
        timeout_ms: 60_000,
        topic_data: vec![topic],
        ..Default::default()
    };
    send_until(ports[2], &produce, |response| {
        response.responses[0].partition_responses[0].error_code.is_none().then_some(())
    })?;

    Command::new("sh").arg("-c").arg(format!("kill -INT {}", second.0.id())).status()?;
    ensure!(second.0.wait()?.success(), "the second broker has not stopped cleanly");

    let partition = FetchPartition { partition_max_bytes: 1000, ..Default::default() };
    let topic = FetchTopic { topic_id, partitions: vec![partition], ..Default::default() };
    let fetch = FetchRequest { topics: vec![topic], ..Default::default() };
    let fetched = send_until(ports[1], &fetch, |response| {
        UserBatch::split(response.responses[0].partitions[0].records.clone()?).next()
    })??;
    ensure!(fetched.records().next().context("no record")??.value == Some("hello".into()));
    println!("{program}: the follower has the record");
    Ok(())
}

/// The controller has the first port, and each broker the one at its id.
fn start(program: &str, directory: &Path, id: u8, ports: &[u16]) -> Result<Broker> {
    let path = directory.join(format!("node-{id}"));
    let cluster_id = Uuid::from_bytes([9; 16]).to_string();
    FormatOptions::new(&path, cluster_id, NodeId(id.into())).format(WallTime(1))?;

    let controller = format!("127.0.0.1:{}", ports[0]);
    let (roles, more_listeners) = match id {
        1 => ("broker,controller", format!(",CONTROLLER://{controller}")),
        _ => ("broker", String::new()),
    };
    let properties = path.with_extension("properties");
    let lines = [
        format!("process.roles={roles}"),
        format!("node.id={id}"),
        format!("listeners=PLAINTEXT://127.0.0.1:{}{more_listeners}", ports[usize::from(id)]),
        format!("log.dirs={}", path.display()),
        format!("controller.quorum.voters=1@{controller}"),
        "controller.listener.names=CONTROLLER".to_owned(),
    ];
    std::fs::write(&properties, lines.join("\n"))?;

    let log = std::fs::File::create(path.with_extension("log"))?;
    Ok(Broker(Command::new(program).arg(properties).stdout(log).spawn()?))
}

/// Retries a request until `accept` returns a value for its response.
fn send_until<R: ApiRequest, T>(
    port: u16,
    request: &R,
    accept: impl Fn(R::Response) -> Option<T>,
) -> Result<T> {
    let config = ConnectionConfig::with_timeout(Duration::from_secs(70));
    let deadline = Instant::now() + Duration::from_secs(90);
    loop {
        let response = Connection::open(&format!("127.0.0.1:{port}"), &config)
            .and_then(|connection| connection.send(request));
        if let Some(value) = response.ok().and_then(&accept) {
            return Ok(value);
        }
        ensure!(Instant::now() < deadline, "{} at port {port} has not succeeded", request.api());
        std::thread::sleep(Duration::from_millis(100));
    }
}
