//! Every API of a controller in every state of the controller.
//!
//! In `data/states.txt`, `4d4d4d4d` is the current epoch of the quorum and `4e4e4e4e` a later one.
//! The states are `active`, `standby`, `leaderless` (the other two controllers are down) and
//! `denied` (an active controller whose authorizer denies everything).

use std::time::Duration;

use bytes::Bytes;
use quorate_controller::ControllerConfig;
use quorate_metadata::authorizer::AuthorizerConfig;
use quorate_protocol::messages::{ApiKey, ApiVersionsRequest, Request, Response};
use quorate_types::NodeId;

use super::cases::{self, CONTROLLERS, Case};
use super::dynamic_quorum::feature_levels;
use super::recording::decode_hex;
use crate::fixtures::TestCluster;

const CASES: &str = include_str!("data/states.txt");
const CURRENT_EPOCH: &str = "4d4d4d4d";
const LATER_EPOCH: &str = "4e4e4e4e";

/// Denies everything to the test.
fn deny_all(config: &mut ControllerConfig) {
    config.authorizer = Some(AuthorizerConfig::new(["User:admin".parse().unwrap()]));
}

/// A cluster with a controller in that state, and the current or last leader.
fn in_state(state: &str) -> (TestCluster, NodeId, NodeId) {
    let mut cluster = match state {
        "denied" => cases::start_cluster(&CONTROLLERS[..1], &feature_levels(), deny_all),
        _ => cases::start_cluster(&CONTROLLERS, &feature_levels(), |_| {}),
    };
    let leader = cluster.active_controller().unwrap();
    let others: Vec<NodeId> = (1..=3).map(NodeId).filter(|id| *id != leader).collect();
    let node = match state {
        "active" | "denied" => leader,
        "standby" => others[0],
        "leaderless" => {
            cluster.kill(leader);
            cluster.kill(others[1]);
            cluster.run_for(Duration::from_secs(6));
            others[0]
        }
        other => panic!("unknown state {other}"),
    };
    (cluster, node, leader)
}

fn assert_responses(state: &str) {
    let (mut cluster, node, leader) = in_state(state);
    let mut results = Vec::new();
    for case in cases::parse(CASES) {
        let frame = frame(&cluster, node, &case);
        let errors = cases::send(&mut cluster, node, frame).0;
        results.push((case.name, case.expected(state, leader), errors));
    }
    cases::assert_all(state, results);
}

/// The request with the current epoch.
fn frame(cluster: &TestCluster, node: NodeId, case: &Case) -> Bytes {
    let epoch = cluster.raft(node).unwrap().epoch().0;
    let request = case.request.replace(CURRENT_EPOCH, &format!("{epoch:08x}"));
    decode_hex(&request.replace(LATER_EPOCH, &format!("{:08x}", epoch + 1000)))
}

#[test]
fn the_active_controller_responds_like_a_stock_one() {
    assert_responses("active");
}

#[test]
fn a_standby_responds_like_a_stock_one() {
    assert_responses("standby");
}

#[test]
fn a_controller_without_a_leader_responds_like_a_stock_one() {
    assert_responses("leaderless");
}

#[test]
fn a_client_without_permissions_gets_the_responses_of_a_stock_controller() {
    assert_responses("denied");
}

#[test]
fn every_listed_api_is_tested_in_every_state() {
    let (mut cluster, node, _) = in_state("active");
    let request = Request::from(ApiVersionsRequest {
        client_software_name: "test".into(),
        client_software_version: "1".into(),
        ..Default::default()
    });
    let Some(Response::ApiVersions(response)) = cluster.call(node, &request) else {
        panic!("no response to ApiVersions");
    };
    let cases = cases::parse(CASES);
    let listed = response.api_keys.iter();
    let listed = listed.map(|listed| ApiKey::from_code(listed.api_key));
    // Kafka 4.2 does not have this API.
    for api in listed.filter(|api| *api != ApiKey::UnregisterController) {
        let name = format!("{api:?}: ");
        let is_tested = cases.iter().any(|case| case.name.starts_with(&name));
        assert!(is_tested, "{api:?} is not tested");
    }
    for case in cases {
        let states: Vec<_> = case.stock.into_keys().collect();
        let all = ["active", "denied", "leaderless", "standby"];
        assert_eq!(states, all, "{}", case.name);
    }
}
