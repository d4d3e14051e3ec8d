//! The example `custom_controller` uses its placer and its policy, for brokers that connect to it.
#![allow(clippy::disallowed_methods)] // The test waits.

// Contains the tests of the placer.
#[allow(dead_code)]
#[path = "../../custom_controller.rs"]
mod example;

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use quorate::{BrokerSpec, Clock, FormatOptions};
use quorate_client::blocking::Connection;
use quorate_protocol::messages::create_topics::{CreatableReplicaAssignment, CreatableTopic};
use quorate_protocol::messages::metadata::MetadataRequestTopic;
use quorate_protocol::messages::{MetadataRequest, MetadataResponse};
use quorate_test_support::{DatalessBroker, free_port};
use quorate_types::{Address, Endpoint, ErrorCode, NodeId};

use crate::common::{ChildGuard, TIMEOUT, connect, program, send_create_topic};

const CLUSTER_ID: &str = "mTGiFOYvQA-l7MVmesF4UQ";

/// Formats and starts the controller with a properties file.
fn start_controller(directory: &Path, port: u16) -> ChildGuard {
    let properties = format!(
        "process.roles=controller\nnode.id=1\nlog.dirs=data\nlisteners=CONTROLLER://localhost:{port}\n\
         controller.listener.names=CONTROLLER\ncontroller.quorum.bootstrap.servers=localhost:{port}\n"
    );
    fs::write(directory.join("c.properties"), properties).unwrap();

    let command = |arguments: &[&str]| {
        let mut command = Command::new(program("custom_controller"));
        command.current_dir(directory).args(arguments).stdout(Stdio::null());
        command
    };
    let format = ["format", "--config", "c.properties", "--cluster-id", CLUSTER_ID, "--standalone"];
    assert!(command(&format).status().unwrap().success());
    ChildGuard::spawn(&mut command(&["start", "c.properties"]))
}

/// Starts a broker and returns its address.
fn start_broker(
    id: i32,
    directory: &Path,
    controller: u16,
    runtime: &tokio::runtime::Runtime,
) -> (DatalessBroker, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let options =
        FormatOptions::new(directory.join(format!("broker-{id}")), CLUSTER_ID, NodeId(id));
    options.format(Clock::new().now().wall).unwrap();

    let endpoint =
        |name: &str, host: &str, port| Endpoint { name: name.into(), host: host.into(), port };
    let bootstrap = vec![Address::from(&endpoint("CONTROLLER", "localhost", controller))];
    let endpoint = endpoint("PLAINTEXT", "127.0.0.1", port);
    let spec = BrokerSpec::formatted(NodeId(id), CLUSTER_ID, options.path, bootstrap)
        .with_listener(endpoint, listener);
    let broker = runtime.block_on(DatalessBroker::start(spec)).unwrap();
    (broker, format!("127.0.0.1:{port}"))
}

/// Requests the metadata of the brokers and of one topic until it is complete.
fn wait_for_metadata(
    client: &Connection,
    topic: &str,
    is_complete: impl Fn(&MetadataResponse) -> bool,
) -> MetadataResponse {
    let topic = MetadataRequestTopic { name: Some(topic.into()), ..Default::default() };
    // A topic that this request has created would change the loads that the placer sees.
    let request = MetadataRequest {
        topics: Some(vec![topic]),
        allow_auto_topic_creation: false,
        ..Default::default()
    };

    let started = Instant::now();
    loop {
        let response = client.send(&request).unwrap();
        if is_complete(&response) {
            return response;
        }
        assert!(started.elapsed() < TIMEOUT, "{response:?}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn the_placer_and_the_policy_decide_about_new_topics() {
    let data = tempfile::tempdir().unwrap();
    let port = free_port();
    let _controller = start_controller(data.path(), port);
    let tokio =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let brokers = [2, 3, 4].map(|id| start_broker(id, data.path(), port, &tokio));
    let client = connect(&brokers[0].1).unwrap();
    wait_for_metadata(&client, "none", |response| response.brokers.len() == 3);

    let assignment = CreatableReplicaAssignment { broker_ids: vec![2, 3], ..Default::default() };
    let assigned = CreatableTopic {
        name: "assigned".into(),
        num_partitions: -1,
        replication_factor: -1,
        assignments: vec![assignment],
        ..Default::default()
    };
    assert_eq!(send_create_topic(&client, assigned).unwrap().error_code, ErrorCode::None);
    let placed = |replication_factor| CreatableTopic {
        name: "placed".into(),
        num_partitions: 1,
        replication_factor,
        ..Default::default()
    };
    let rejected = send_create_topic(&client, placed(1)).unwrap();
    assert_eq!(rejected.error_code, ErrorCode::PolicyViolation);
    assert_eq!(rejected.error_message.as_deref(), Some("placed needs at least two replicas."));

    // Broker 4 has no replicas yet.
    assert_eq!(send_create_topic(&client, placed(2)).unwrap().error_code, ErrorCode::None);
    let exists = |response: &MetadataResponse| response.topics[0].partitions.len() == 1;
    let metadata = wait_for_metadata(&client, "placed", exists);
    let replicas = &metadata.topics[0].partitions[0].replica_nodes;
    assert!(matches!(replicas[..], [4, 2 | 3]), "{replicas:?}");
    for (broker, _) in brokers {
        broker.crash();
    }
}
