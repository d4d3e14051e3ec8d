//! Changes of a running quorum: upgrades of `kraft.version`, and voters that join and leave.

mod lost_logs;
mod new_addresses;
mod same_identity;
mod static_mistakes;

use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::control::VoterEndpoint;
use quorate_protocol::messages::update_features::FeatureUpdateKey;
use quorate_protocol::messages::{
    AddRaftVoterRequest, ApiKey, RemoveRaftVoterRequest, Request, Response, UpdateFeaturesRequest,
    UpdateFeaturesResponse,
};
use quorate_raft::Raft;
use quorate_storage::vfs::MemVfs;
use quorate_types::{
    DirectoryId, ErrorCode, KRaftVersion, NodeId, Uuid, VersionRange, Voter, VoterSet,
};

use crate::fixtures::*;

fn raft(cluster: &TestCluster, id: NodeId) -> &Raft<Bytes> {
    cluster.raft(id).unwrap()
}

fn voters(cluster: &TestCluster, id: NodeId) -> Vec<NodeId> {
    raft(cluster, id).voters().ids().collect()
}

/// Controllers 1 to 3 with static voters, as before KIP-853.
fn static_quorum() -> (TestCluster, NodeId) {
    static_quorum_with_running(3)
}

/// The same with only the first `running` started.
fn static_quorum_with_running(running: i32) -> (TestCluster, NodeId) {
    let mut cluster = TestCluster::empty();
    let ids: Vec<NodeId> = (1..=3).map(controller).collect();
    let voter = |id: &NodeId| {
        let voter = Voter {
            directory: None,
            endpoints: vec![endpoint(*id, "CONTROLLER")],
            kraft_versions: VersionRange { min: 0, max: 0 },
        };
        (*id, voter)
    };
    let voters: VoterSet = ids.iter().map(voter).collect();
    for id in &ids {
        add_controller(&mut cluster, *id);
        cluster.config(*id).static_voters = Some(voters.clone());
        if id.0 <= running {
            cluster.start(*id);
        }
    }
    let active = cluster.wait_until_ready();
    cluster.run_for(Duration::from_secs(5));
    (cluster, active)
}

fn directory(id: NodeId) -> DirectoryId {
    DirectoryId(Uuid::from_bytes([id.0 as u8 + 100; 16]))
}

/// A controller that is formatted to join the quorum.
fn add_controller(cluster: &mut TestCluster, id: NodeId) {
    let disk = MemVfs::new();
    format_disk(&disk, id, directory(id), None);
    cluster.add_machine(id, disk, true);
    cluster.config(id).bootstrap_servers = (1..=3).map(controller).map(address).collect();
}

fn update_features_request(
    features: &[(&str, i16)],
    upgrade_type: i8,
    validate_only: bool,
) -> Request {
    let key = |(feature, level): &(&str, i16)| FeatureUpdateKey {
        feature: (*feature).to_owned(),
        max_version_level: *level,
        upgrade_type,
        ..Default::default()
    };
    Request::from(UpdateFeaturesRequest {
        feature_updates: features.iter().map(key).collect(),
        validate_only,
        ..Default::default()
    })
}

fn update_features(
    cluster: &mut TestCluster,
    active: NodeId,
    request: &Request,
) -> UpdateFeaturesResponse {
    match cluster.call(active, request) {
        Some(Response::UpdateFeatures(response)) => response,
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_upgrade_of_kraft_version_is_acknowledged_after_its_commit() {
    let (mut cluster, active) = static_quorum();
    assert_eq!(raft(&cluster, active).kraft_version(), KRaftVersion::STATIC);
    let request = update_features_request(&[("kraft.version", 1)], 1, true);
    let response = update_features(&mut cluster, active, &request);
    assert_eq!(response.error_code, ErrorCode::None, "{response:?}");
    assert_eq!(raft(&cluster, active).kraft_version(), KRaftVersion::STATIC);

    let others: Vec<NodeId> = (1..=3).map(controller).filter(|id| *id != active).collect();
    for id in &others {
        cluster.set_disk_hung(*id, true);
    }
    let (conn, _) =
        cluster.start_request(active, &update_features_request(&[("kraft.version", 1)], 1, false));
    cluster.run_for(Duration::from_millis(600));
    assert_eq!(raft(&cluster, active).kraft_version(), KRaftVersion::DYNAMIC);
    assert_eq!(cluster.received_count(conn), 0, "the upgrade is not committed");
    for id in &others {
        cluster.set_disk_hung(*id, false);
    }
    assert!(cluster.run_until(TIMEOUT, |cluster| cluster.received_count(conn) == 1));
    let is_upgraded = |cluster: &TestCluster| {
        let dynamic = |id: NodeId| raft(cluster, id).kraft_version() == KRaftVersion::DYNAMIC;
        (1..=3).map(controller).all(dynamic)
    };
    assert!(cluster.run_until(TIMEOUT, is_upgraded));
    let entry = raft(&cluster, active).voters().get(active).unwrap();
    assert_eq!(entry.directory, Some(directory(active)));
}

#[test]
fn kraft_version_and_other_features_are_updated_all_or_none() {
    let (mut cluster, active) = static_quorum();
    // Like `kafka-features upgrade --release-version`, but with a level that does not exist.
    let request =
        update_features_request(&[("metadata.version", 34), ("kraft.version", 1)], 1, false);
    let response = update_features(&mut cluster, active, &request);
    assert_eq!(response.error_code, ErrorCode::InvalidUpdateVersion);
    assert_eq!(raft(&cluster, active).kraft_version(), KRaftVersion::STATIC);

    let request =
        update_features_request(&[("metadata.version", 29), ("kraft.version", 1)], 1, false);
    for _ in 0..2 {
        // The second request changes nothing.
        let response = update_features(&mut cluster, active, &request);
        assert_eq!(response.error_code, ErrorCode::None, "{response:?}");
        assert_eq!(raft(&cluster, active).kraft_version(), KRaftVersion::DYNAMIC);
    }
    for upgrade_type in 1..=3 {
        let request = update_features_request(&[("kraft.version", 0)], upgrade_type, false);
        let response = update_features(&mut cluster, active, &request);
        assert_eq!(response.error_code, ErrorCode::InvalidUpdateVersion);
    }
    let response = update_features(
        &mut cluster,
        active,
        &update_features_request(&[("kraft.version", 2)], 1, false),
    );
    assert_eq!(response.error_code, ErrorCode::InvalidUpdateVersion);
    assert_eq!(cluster.active_controller(), Some(active), "the leader stays");
}

#[test]
fn each_update_of_kraft_version_has_a_result_in_old_api_versions() {
    let (mut cluster, active) = static_quorum();
    let twice = [("kraft.version", 0), ("kraft.version", 1)];
    match cluster.call_version(active, 1, &update_features_request(&twice, 1, true)) {
        Some(Response::UpdateFeatures(response)) => {
            assert_eq!(response.results.len(), 2, "{response:?}");
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn upgrades_are_rejected_until_every_voter_has_registered() {
    let (mut cluster, active) = static_quorum_with_running(2);
    let metadata = update_features_request(&[("metadata.version", 29)], 1, true);
    let kraft = update_features_request(&[("kraft.version", 1)], 1, true);
    for request in [&metadata, &kraft] {
        let response = update_features(&mut cluster, active, request);
        assert_eq!(response.error_code, ErrorCode::InvalidUpdateVersion);
        let message = response.error_message.unwrap();
        assert!(message.contains("controller 3 has not registered"), "{message}");
    }
    cluster.start(controller(3));
    let registered = |cluster: &TestCluster| {
        let image = cluster.image(active);
        image.is_some_and(|image| image.controller(controller(3)).is_some())
    };
    assert!(cluster.run_until(TIMEOUT, registered));
    cluster.run_for(Duration::from_secs(5));
    for request in [&metadata, &kraft] {
        let response = update_features(&mut cluster, active, request);
        assert_eq!(response.error_code, ErrorCode::None, "{response:?}");
    }
}

#[test]
fn a_lost_registration_is_retried() {
    let mut cluster = TestCluster::new(3, 0);
    cluster.drop_requests(Some(ApiKey::ControllerRegistration));
    let active = cluster.wait_until_ready();
    // The active controller registers itself without a request.
    let registered =
        |cluster: &TestCluster| cluster.image(active).map_or(0, |it| it.controllers().count());
    cluster.run_for(Duration::from_secs(20));
    assert_eq!(registered(&cluster), 1);
    cluster.drop_requests(None);
    assert!(cluster.run_until(TIMEOUT, |cluster| registered(cluster) == 3));
}

#[test]
fn a_standby_rejects_a_whole_upgrade_request() {
    let (mut cluster, active) = static_quorum();
    let standby = (1..=3).map(controller).find(|id| *id != active).unwrap();
    let response = update_features(
        &mut cluster,
        standby,
        &update_features_request(&[("kraft.version", 1)], 1, false),
    );
    assert_eq!(response.error_code, ErrorCode::NotController);
    assert_eq!(raft(&cluster, active).kraft_version(), KRaftVersion::STATIC);
}

fn add_voter(cluster: &mut TestCluster, active: NodeId, id: NodeId) -> ErrorCode {
    let endpoint = endpoint(id, "CONTROLLER");
    let request = Request::from(AddRaftVoterRequest {
        cluster_id: Some(CLUSTER.to_owned()),
        timeout_ms: 5000,
        voter_id: id.0,
        voter_directory_id: directory(id).0,
        listeners: vec![VoterEndpoint::from(&endpoint)],
        ack_when_committed: true,
        ..Default::default()
    });
    match cluster.call(active, &request) {
        Some(Response::AddRaftVoter(response)) => response.error_code,
        other => panic!("{other:?}"),
    }
}

fn remove_voter(
    cluster: &mut TestCluster,
    active: NodeId,
    id: NodeId,
    directory: DirectoryId,
) -> ErrorCode {
    let request = Request::from(RemoveRaftVoterRequest {
        cluster_id: Some(CLUSTER.to_owned()),
        voter_id: id.0,
        voter_directory_id: directory.0,
        ..Default::default()
    });
    match cluster.call(active, &request) {
        Some(Response::RemoveRaftVoter(response)) => response.error_code,
        other => panic!("{other:?}"),
    }
}

#[test]
fn voters_including_the_leader_can_join_and_leave() {
    let (mut cluster, active) = static_quorum();
    let request = update_features_request(&[("kraft.version", 1)], 1, false);
    assert_eq!(update_features(&mut cluster, active, &request).error_code, ErrorCode::None);

    // A controller that does not run is rejected, and the voters stay the same.
    let voters_before = raft(&cluster, active).voters().clone();
    assert_eq!(add_voter(&mut cluster, active, controller(4)), ErrorCode::RequestTimedOut);
    assert_eq!(raft(&cluster, active).voters(), &voters_before);

    add_controller(&mut cluster, controller(4));
    cluster.start(controller(4));
    let caught_up = |cluster: &TestCluster| {
        let here = raft(cluster, controller(4)).high_watermark();
        here.is_some() && here == raft(cluster, active).high_watermark()
    };
    assert!(cluster.run_until(TIMEOUT, caught_up));
    assert_eq!(add_voter(&mut cluster, active, controller(4)), ErrorCode::None);
    assert_eq!(add_voter(&mut cluster, active, controller(4)), ErrorCode::DuplicateVoter);
    assert_eq!(voters(&cluster, active).len(), 4);

    let unknown_directory = DirectoryId(Uuid::from_bytes([1; 16]));
    let left = (1..=3).map(controller).find(|id| *id != active).unwrap();
    let error = remove_voter(&mut cluster, active, left, unknown_directory);
    assert_eq!(error, ErrorCode::VoterNotFound);
    assert_eq!(remove_voter(&mut cluster, active, left, directory(left)), ErrorCode::None);
    assert!(!voters(&cluster, active).contains(&left));

    // The leader responds, then transfers its leadership.
    let error = remove_voter(&mut cluster, active, active, directory(active));
    assert_eq!(error, ErrorCode::None);
    let moved =
        |cluster: &TestCluster| cluster.active_controller().is_some_and(|now| now != active);
    assert!(cluster.run_until(TIMEOUT, moved));
    let now = cluster.active_controller().unwrap();
    assert_eq!(voters(&cluster, now).len(), 2);
    // The removed voters continue as observers and start no elections.
    let epoch = raft(&cluster, now).epoch();
    cluster.run_for(Duration::from_secs(20));
    assert_eq!(raft(&cluster, now).epoch(), epoch);
    for removed in [left, active] {
        assert_eq!(raft(&cluster, removed).high_watermark(), raft(&cluster, now).high_watermark());
    }
}
