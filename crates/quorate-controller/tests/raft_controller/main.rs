//! `RaftController` on `StoredRaft`, with a network and disks in memory.

mod backlog;
mod cluster;
mod disk;
mod extension;
mod faults;
mod invariants;
mod recovery;

use std::time::Duration;

use quorate_controller::manager::decode_response;
use quorate_controller::{ApiError, Plugins, feature_upgrade};
use quorate_metadata::Features;
use quorate_protocol::messages::broker_registration::Feature;
use quorate_protocol::messages::create_topics::{CreatableReplicaAssignment, CreatableTopic};
use quorate_protocol::messages::{
    BrokerHeartbeatRequest, BrokerRegistrationRequest, CreateTopicsRequest, ProduceRequest,
    Request, Response, UpdateFeaturesRequest,
};
use quorate_raft::rpc::{self, RemoveVoterRequest};
use quorate_raft::{RaftBatch, RaftInput, RaftStorage, RequestId};
use quorate_types::{ErrorCode, IncarnationId, NodeId, Offset, VersionRange};

use crate::cluster::{Checked, Cluster, Store, VALUES, put_request};

fn run_for(cluster: &mut Cluster, seconds: u64) -> Checked {
    let end = cluster.now + Duration::from_secs(seconds);
    while cluster.now < end {
        cluster.step()?;
    }
    Ok(())
}

/// Starts the nodes that do not run, and returns the active controller.
fn start(cluster: &mut Cluster) -> NodeId {
    cluster.start_nodes().unwrap();
    run_for(cluster, 6).unwrap();
    cluster.active().unwrap()
}

fn standby(cluster: &Cluster) -> NodeId {
    *cluster.nodes.keys().find(|id| Some(**id) != cluster.active()).unwrap()
}

fn call(cluster: &mut Cluster, id: NodeId, request: impl Into<Request>) -> Option<Response> {
    cluster.submit(id, 0, request.into());
    for _ in 0..100 {
        cluster.step().unwrap();
        if let Some(response) = cluster.responses.remove(&0) {
            return response;
        }
    }
    panic!("node {id} does not respond");
}

fn put(cluster: &mut Cluster, id: NodeId, key: u64, value: &str) -> Result<(), ApiError> {
    match call(cluster, id, put_request(key, value)) {
        Some(Response::CallManager(response)) => decode_response::<Store>(response),
        other => panic!("{other:?}"),
    }
}

/// The registration of a broker that supports all that the controllers support.
fn registration(cluster: &mut Cluster, broker_id: i32) -> BrokerRegistrationRequest {
    let ranges = cluster.config.feature_ranges();
    BrokerRegistrationRequest {
        broker_id,
        cluster_id: cluster.id.clone(),
        features: ranges.iter().map(|(name, levels)| Feature::new(name, *levels)).collect(),
        log_dirs: vec![cluster.rng.uuid()],
        ..Default::default()
    }
}

/// The heartbeat of a registered broker that has applied all that controller `id` has.
fn heartbeat(cluster: &Cluster, id: NodeId, broker_id: i32) -> BrokerHeartbeatRequest {
    let controller = &cluster.nodes[&id].controller;
    BrokerHeartbeatRequest {
        broker_id,
        broker_epoch: controller.image().broker(NodeId(broker_id)).unwrap().epoch.0,
        current_metadata_offset: controller.engine().stable_end().0 - 1,
        ..Default::default()
    }
}

/// Registers and unfences a broker.
fn add_broker(cluster: &mut Cluster, active: NodeId, broker_id: i32) {
    let request = registration(cluster, broker_id);
    assert_eq!(error_codes(call(cluster, active, request)), []);
    let request = heartbeat(cluster, active, broker_id);
    assert_eq!(error_codes(call(cluster, active, request)), []);
}

/// Creates the topic `name`, with one partition on these brokers.
fn create_topic(cluster: &mut Cluster, active: NodeId, name: &str, broker_ids: Vec<i32>) {
    let assignments = vec![CreatableReplicaAssignment { broker_ids, ..Default::default() }];
    let topic = CreatableTopic {
        name: name.into(),
        num_partitions: -1,
        replication_factor: -1,
        assignments,
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
    assert_eq!(error_codes(call(cluster, active, request)), []);
}

fn error_codes(response: Option<Response>) -> Vec<ErrorCode> {
    let mut codes = Vec::new();
    response.unwrap().for_each_error_code(|code| codes.push(code));
    codes.retain(|code| *code != ErrorCode::None);
    codes
}

#[test]
fn a_standby_names_the_active_controller() {
    let mut cluster = Cluster::format(1);
    let active = start(&mut cluster);
    let standby = standby(&cluster);

    let error = put(&mut cluster, standby, 1, "a").unwrap_err();
    assert_eq!(error.code, ErrorCode::NotController);
    assert!(error.to_string().contains(&format!("node {active}")), "{error}");
    assert_eq!(call(&mut cluster, standby, ProduceRequest::default()), None);
}

#[test]
fn a_request_beyond_the_limit_of_a_batch_fails_alone() {
    let mut cluster = Cluster::format(1);
    cluster.limits.max_batch_bytes = 2_000;
    let active = start(&mut cluster);

    let error = put(&mut cluster, active, 1, &"x".repeat(2_000)).unwrap_err();
    assert_eq!(error.code, ErrorCode::PolicyViolation);
    put(&mut cluster, active, 2, &"x".repeat(1_800)).unwrap();
    assert_eq!(VALUES.iter(cluster.nodes[&active].controller.image()).count(), 1);
}

#[test]
fn the_bytes_of_the_log_count_towards_a_snapshot_on_every_node_and_across_restarts() {
    let mut cluster = Cluster::format(1);
    cluster.limits.max_bytes_between_snapshots = 100_000;

    for key in 1..=4 {
        cluster.nodes.clear();
        let active = start(&mut cluster);
        put(&mut cluster, active, key, &"x".repeat(30_000)).unwrap();
        let end = cluster.nodes[&active].controller.engine().stable_end();
        run_for(&mut cluster, 1).unwrap();

        for node in cluster.nodes.values() {
            let covers_value = node.raft.snapshot_end() >= end;
            assert_eq!(node.raft.snapshot_end() > Offset::ZERO, key == 4, "after {key} values");
            assert_eq!(covers_value, key == 4);
        }
    }
}

#[test]
fn an_idle_cluster_writes_a_snapshot_by_age() {
    let mut cluster = Cluster::format(1);
    assert_eq!(cluster.limits.max_snapshot_interval, Duration::from_secs(3_600));
    cluster.limits.max_snapshot_interval = Duration::from_secs(30);
    cluster.limits.max_bytes_between_snapshots = 0;
    start(&mut cluster);

    // The start has taken six seconds.
    let mut snapshot_end = Offset::ZERO;
    for (seconds, is_newer) in [(22, false), (4, true), (26, false), (4, true)] {
        run_for(&mut cluster, seconds).unwrap();
        let ends = cluster.nodes.values().map(|node| node.raft.snapshot_end());
        assert!(ends.clone().all(|end| (end > snapshot_end) == is_newer), "at {:?}", cluster.now);
        snapshot_end = ends.max().unwrap();
    }
}

#[test]
fn a_deposed_leader_writes_the_snapshot_that_its_lost_records_have_made_due() {
    let mut cluster = Cluster::format(1);
    cluster.limits.max_bytes_between_snapshots = 30_000;
    let deposed = start(&mut cluster);

    cluster.isolated.insert(deposed);
    (1..1_000).for_each(|key| cluster.submit(deposed, key, put_request(key, "lost")));
    run_for(&mut cluster, 8).unwrap();
    cluster.isolated.clear();
    run_for(&mut cluster, 8).unwrap();

    assert_ne!(cluster.active(), Some(deposed));
    assert!(cluster.nodes[&deposed].raft.snapshot_end() > Offset::ZERO);
}

#[test]
fn a_broker_must_support_the_kraft_version_of_the_quorum() {
    let mut cluster = Cluster::format(1);
    let active = start(&mut cluster);

    for (max, expected) in [(0, vec![ErrorCode::UnsupportedVersion]), (1, Vec::new())] {
        let mut request = registration(&mut cluster, 11);
        request.features.retain(|feature| feature.name != Features::KRAFT);
        request.features.push(Feature::new(Features::KRAFT, VersionRange { min: 0, max }));
        assert_eq!(error_codes(call(&mut cluster, active, request)), expected);
    }
}

#[test]
fn restarted_nodes_register_their_levels_and_an_old_version_stops_after_the_upgrade() {
    let plugins = |max| Plugins::default().with_manager(Store).with_program_levels(1..=max);
    let upgrade = UpdateFeaturesRequest {
        feature_updates: vec![feature_upgrade(Features::PROGRAM, 2)],
        ..Default::default()
    };
    let mut cluster = Cluster::format(1);
    cluster.config.plugins = plugins(1);
    start(&mut cluster);

    cluster.config.plugins = plugins(2);
    for id in [1, 2, 3] {
        cluster.nodes.remove(&NodeId(id));
        let active = start(&mut cluster);
        let codes = error_codes(call(&mut cluster, active, upgrade.clone()));
        assert_eq!(codes.is_empty(), id == 3, "{codes:?} after the restart of node {id}");
    }

    cluster.config.plugins = plugins(1);
    cluster.nodes.remove(&standby(&cluster));
    cluster.start_nodes().unwrap();
    let failure = run_for(&mut cluster, 6).unwrap_err();
    assert!(failure.contains("has finalized level 2"), "{failure}");
}

#[test]
fn a_removed_controller_does_not_block_an_upgrade() {
    let plugins = |max| Plugins::default().with_manager(Store).with_program_levels(1..=max);
    let mut cluster = Cluster::format(1);
    cluster.config.plugins = plugins(1);
    start(&mut cluster);

    cluster.config.plugins = plugins(2);
    cluster.nodes.clear();
    let (voter, _) = cluster.disks.remove(&NodeId(3)).unwrap();
    let active = start(&mut cluster);
    let upgrade = UpdateFeaturesRequest {
        feature_updates: vec![feature_upgrade(Features::PROGRAM, 2)],
        ..Default::default()
    };
    let refusal = format!("{:?}", call(&mut cluster, active, upgrade.clone()));
    assert!(refusal.contains("controller 3 supports level 1"), "{refusal}");

    let body = rpc::Request::RemoveVoter(RemoveVoterRequest { voter, replacement: None });
    cluster.handle(active, RaftInput::Request { from: RequestId(u64::MAX), body }).unwrap();
    run_for(&mut cluster, 2).unwrap();
    assert_eq!(error_codes(call(&mut cluster, active, upgrade)), []);
}

#[test]
fn a_registration_that_is_replaced_again_and_again_is_repeated_with_a_backoff() {
    let mut cluster = Cluster::format(1);
    let active = start(&mut cluster);
    let id = standby(&cluster);

    // Another process with the same id registers whenever it finds the standby's registration.
    let other = IncarnationId(cluster.rng.uuid());
    let request = cluster.nodes[&id].controller.engine().controller().registration(id, other);
    let mut count = 0;
    let end = cluster.now + Duration::from_secs(20);
    while cluster.now < end {
        if cluster.nodes[&active].controller.image().controller(id).unwrap().incarnation != other {
            count += 1;
            call(&mut cluster, active, request.clone());
        }
        cluster.step().unwrap();
    }
    assert!((3..=6).contains(&count), "{count} registrations");
}

#[test]
fn a_batch_that_cannot_be_decoded_stops_the_node_and_is_named() {
    let mut cluster = Cluster::format(1);
    start(&mut cluster);
    let id = standby(&cluster);
    let end = cluster.nodes.remove(&id).unwrap().raft.raft().log_end();

    let mut disk = cluster.disks[&id].1.clone();
    let last = disk.read_batch(end - 1).unwrap().unwrap();
    disk.truncate(last.base).unwrap();
    disk.append(&[RaftBatch { payload: vec![0xff], ..last }]).unwrap();
    disk.sync().unwrap();

    cluster.start_nodes().unwrap();
    let failure = run_for(&mut cluster, 6).unwrap_err();
    assert!(failure.contains(&format!("the batch at offset {} is damaged", end - 1)), "{failure}");
}
