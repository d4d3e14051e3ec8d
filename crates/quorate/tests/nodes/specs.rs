//! Specs whose settings contradict each other.

use std::time::Duration;

use quorate::shards::WorkerSpec;
use quorate::types::{Endpoint, NodeId, WallTime};
use quorate::{BrokerSpec, ControllerSpec, FormatOptions, StartError};

use crate::common::TIMEOUT;

/// No controller listens here, so a node that accepts its spec waits forever.
const NO_CONTROLLER: &str = "127.0.0.1:1";

async fn invalid_config_reason<T>(start: impl Future<Output = Result<T, StartError>>) -> String {
    match tokio::time::timeout(TIMEOUT, start).await {
        Ok(Err(StartError::InvalidConfig { reason, .. })) => reason,
        Ok(Err(error)) => panic!("the start fails for another reason: {error}"),
        Ok(Ok(_)) | Err(_) => panic!("the spec is accepted"),
    }
}

#[tokio::test]
async fn a_controller_refuses_another_node_id_in_its_raft_config() {
    let data = tempfile::tempdir().unwrap();
    let directory = data.path().join("controller");
    let mut spec = ControllerSpec::standalone(&directory, "127.0.0.1:0").unwrap();
    spec.raft.local.id = NodeId(2);

    let reason = invalid_config_reason(spec.start()).await;
    assert_eq!(reason, "raft.local names node 2, but the spec is for node 1; leave it unchanged");
    assert!(!directory.exists());
}

#[tokio::test]
async fn a_controller_refuses_endpoints_in_its_raft_config() {
    let data = tempfile::tempdir().unwrap();
    let mut spec = ControllerSpec::standalone(data.path(), "127.0.0.1:0").unwrap();
    spec.raft.endpoints = vec![Endpoint { name: "CONTROLLER".into(), host: "a".into(), port: 1 }];

    let reason = invalid_config_reason(spec.start()).await;
    assert_eq!(reason, "raft.endpoints is derived from the spec; leave it unchanged");
}

#[tokio::test]
async fn a_broker_refuses_another_node_id_in_its_raft_config() {
    let data = tempfile::tempdir().unwrap();
    let mut spec = BrokerSpec::new(NodeId(4), data.path(), NO_CONTROLLER).unwrap();
    spec.raft.local.id = NodeId(5);

    let reason = invalid_config_reason(spec.start()).await;
    assert_eq!(reason, "raft.local names node 5, but the spec is for node 4; leave it unchanged");
}

#[tokio::test]
async fn a_worker_refuses_another_node_id_in_its_raft_config() {
    let spec = WorkerSpec::new(NO_CONTROLLER).unwrap().with_id(NodeId(4));
    let spec = spec.with_broker(|mut broker| {
        broker.raft.local.id = NodeId(5);
        broker
    });

    let reason = invalid_config_reason(spec.start(())).await;
    assert_eq!(reason, "raft.local names node 5, but the spec is for node 4; leave it unchanged");
}

#[tokio::test]
async fn replacing_the_config_cannot_disable_the_protections_of_a_properties_file() {
    let data = tempfile::tempdir().unwrap();
    let directory = data.path().join("log");
    FormatOptions::new(directory.clone(), "cluster", NodeId(1)).format(WallTime(0)).unwrap();
    let text = format!(
        "process.roles=controller\nnode.id=1\nlog.dirs={}\ncontroller.listener.names=CONTROLLER\n\
         listeners=CONTROLLER://127.0.0.1:0\ncontroller.quorum.bootstrap.servers={NO_CONTROLLER}\n",
        directory.display()
    );
    let file = data.path().join("controller.properties");

    for protection in [
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "quorate.protected.topics=orders",
        "delete.topic.enable=false",
    ] {
        std::fs::write(&file, format!("{text}{protection}")).unwrap();

        let mut spec = ControllerSpec::from_properties(&file).unwrap();
        spec.config = Default::default();
        let reason = invalid_config_reason(spec.start()).await;
        assert!(reason.contains("has lost the settings"), "{reason}");
    }
}

#[tokio::test]
async fn a_controller_refuses_an_interval_of_zero() {
    let cases: [fn(&mut ControllerSpec); 4] = [
        |spec| spec.config.unclean_election_interval = Duration::ZERO,
        |spec| spec.config.leader_imbalance_check_interval = Some(Duration::ZERO),
        |spec| spec.config.broker_session_timeout = Duration::ZERO,
        |spec| spec.snapshots.clean_every = Duration::ZERO,
    ];
    for change in cases {
        let data = tempfile::tempdir().unwrap();
        let mut spec = ControllerSpec::standalone(data.path(), "127.0.0.1:0").unwrap();
        change(&mut spec);
        assert!(invalid_config_reason(spec.start()).await.contains("must be at least 1 ms"));
    }
}

#[tokio::test]
async fn an_idle_interval_of_zero_means_off() {
    let data = tempfile::tempdir().unwrap();
    let mut spec = ControllerSpec::standalone(data.path(), "127.0.0.1:0").unwrap();
    assert_eq!(spec.raft.fetch_window, 16);
    spec.config.max_idle_interval = Some(Duration::ZERO);

    let controller = spec.start().await.unwrap();
    let admin = quorate::admin::AdminClient::new(&controller.address().to_string()).unwrap();
    admin.pause_balancer().await.unwrap();
}
