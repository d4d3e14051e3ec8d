//! Which workers can make the active controller hand over by polling the standbys.

use std::time::Duration;

use quorate_controller::manager::{Manager, Tx};
use quorate_controller::{ApiError, ControllerConfig, Plugins};
use quorate_protocol::extensions::{Extension, ShardReports, WorkerRegistration};
use quorate_protocol::messages::broker_registration::Feature;
use quorate_protocol::messages::{
    ApiRequest, BrokerHeartbeatRequest, BrokerRegistrationRequest, FetchRequest, Request,
    RequestHeader, Response,
};
use quorate_types::{ErrorCode, NodeId, Uuid};

use crate::fixtures::*;

const WORKER: NodeId = NodeId(700);

/// Workers need a cluster with a manager.
struct Idle;

impl Manager for Idle {
    type Request = ();
    type Response = ();

    fn handle(&self, _: &mut Tx<'_>, (): ()) -> Result<(), ApiError> {
        Ok(())
    }
}

/// Returns the cluster, its leader, and the epoch of the worker.
fn cluster_with_registered_worker() -> (TestCluster, NodeId, i64) {
    let mut cluster = TestCluster::formatted(3, 0);
    cluster.set_controller_config(ControllerConfig::new(Plugins::default().with_manager(Idle)));
    let leader = cluster.start_until_ready();
    let has_tables = |it: &TestCluster| it.image(leader).unwrap().features().has_tables();
    assert!(cluster.run_until(Duration::from_secs(30), has_tables));

    let features = &cluster.image(leader).unwrap().controller(leader).unwrap().features;
    let mut request = BrokerRegistrationRequest {
        broker_id: WORKER.0,
        cluster_id: CLUSTER.to_owned(),
        incarnation_id: Uuid::from_bytes([7; 16]),
        features: features.iter().map(|(name, levels)| Feature::new(name, *levels)).collect(),
        ..Default::default()
    };
    WorkerRegistration::default().add_to(&mut request.unknown_tags);
    let Some(Response::BrokerRegistration(response)) = cluster.call(leader, &request.into()) else {
        panic!("no response to the registration");
    };
    assert_eq!(response.error_code, ErrorCode::None);
    (cluster, leader, response.broker_epoch)
}

/// Polls all controllers for 45 s in the name of the worker. Returns the number of elections.
fn elections_while_polling(cluster: &mut TestCluster) -> i32 {
    let fetch = Request::from(FetchRequest::default());
    let header = RequestHeader {
        api_key: fetch.key().code(),
        api_version: newest_version(&fetch),
        client_id: Some(format!("raft-client-{WORKER}")),
        ..Default::default()
    };
    let connections = [1, 2, 3].map(|n| cluster.connect(controller(n)));

    let epoch = |cluster: &TestCluster| cluster.raft(controller(1)).unwrap().epoch().0;
    let before = epoch(cluster);
    for _ in 0..90 {
        for conn in connections {
            cluster.send(conn, fetch.to_frame(&header).unwrap());
        }
        cluster.run_for(Duration::from_millis(500));
    }
    epoch(cluster) - before
}

#[test]
fn a_worker_that_was_never_active_causes_no_election() {
    let (mut cluster, _, _) = cluster_with_registered_worker();
    assert_eq!(elections_while_polling(&mut cluster), 0);
}

#[test]
fn a_worker_that_stops_its_heartbeats_counts_until_a_new_leader_finds_it_fenced() {
    let (mut cluster, leader, broker_epoch) = cluster_with_registered_worker();
    let mut heartbeat = BrokerHeartbeatRequest {
        broker_id: WORKER.0,
        broker_epoch,
        current_metadata_offset: cluster.raft(leader).unwrap().log_end().0,
        ..Default::default()
    };
    ShardReports::default().add_to(&mut heartbeat.unknown_tags);
    cluster.call(leader, &heartbeat.into()).unwrap();

    // Each leader restarts the session. Only the third cooldown outlasts it.
    assert_eq!(elections_while_polling(&mut cluster), 3);
    assert_eq!(elections_while_polling(&mut cluster), 0);
}
