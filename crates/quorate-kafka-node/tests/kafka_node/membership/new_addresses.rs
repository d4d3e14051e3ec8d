//! The voter set keeps the old address of a voter until the voter responds at its new one.

use std::time::Duration;

use quorate_node::io::Address;
use quorate_protocol::control::VoterEndpoint;
use quorate_protocol::messages::UpdateRaftVoterRequest;
use quorate_types::{ErrorCode, KRaftVersion, NodeId};

use super::{raft, static_quorum, update_features, update_features_request, voters};
use crate::fixtures::*;
use crate::health::{quorum_health, warnings};

const SETTLE_TIME: Duration = Duration::from_secs(12);
const ADVICE: &str = "check advertised.listeners";

fn other_port(id: NodeId) -> Address {
    Address::new(address(id).host, 9039)
}

fn followers(leader: NodeId) -> Vec<NodeId> {
    (1..=3).map(controller).filter(|id| *id != leader).collect()
}

/// Changes what a controller advertises, but not which addresses lead to it.
pub(super) fn restart_advertising(cluster: &mut TestCluster, id: NodeId, advertised: Address) {
    cluster.kill(id);
    cluster.set_address(id, advertised.clone());
    match cluster.ids().into_iter().find(|owner| address(*owner) == advertised) {
        Some(owner) => cluster.add_address(owner, advertised),
        None => cluster.remove_address(&advertised),
    }
    cluster.start(id);
}

fn stored_address(cluster: &TestCluster, id: NodeId) -> Address {
    let leader = cluster.active_controller().expect("a leader");
    Address::from(&raft(cluster, leader).voters().get(id).unwrap().endpoints[0])
}

/// The log is committed, and the voter set and the registrations contain these addresses.
fn assert_works_at(cluster: &mut TestCluster, expected: impl Fn(NodeId) -> Address) {
    cluster.run_for(SETTLE_TIME);
    let leader = cluster.active_controller().expect("a leader");
    let end = raft(cluster, leader).log_end();
    assert!(cluster.run_until(TIMEOUT, |it| raft(it, leader).high_watermark() >= Some(end)));

    for id in voters(cluster, leader) {
        assert_eq!(stored_address(cluster, id), expected(id));
        let registered = &cluster.image(leader).unwrap().controller(id).unwrap().endpoints[0];
        assert_eq!(Address::new(registered.host.clone(), registered.port), expected(id));
    }

    // A follower stays with the first address of its leader for as long as that works.
    for node in cluster.ids().into_iter().filter_map(|id| cluster.raft(id)) {
        let used = Address::from(&node.leader_endpoints()[0]);
        assert!(used == expected(leader) || used == address(leader), "{used}");
    }
}

fn reported_voters(cluster: &mut TestCluster) -> Vec<NodeId> {
    let ids = voters(cluster, cluster.active_controller().unwrap());
    let problems = quorum_health(cluster, &ids);
    assert!(problems.iter().all(|problem| problem.to_string().contains(ADVICE)), "{problems:?}");
    problems.iter().filter_map(|problem| problem.node).collect()
}

#[test]
fn two_mistyped_voters_are_reported_and_survive_their_leader() {
    for hits_leader in [false, true] {
        let (mut cluster, leader) = TestCluster::running(3, 1);
        let epoch = raft(&cluster, leader).epoch();
        for id in followers(leader) {
            let typo = if hits_leader { address(leader) } else { other_port(id) };
            restart_advertising(&mut cluster, id, typo);
        }
        assert_works_at(&mut cluster, address);
        assert_eq!(raft(&cluster, leader).epoch(), epoch);
        assert_eq!(reported_voters(&mut cluster), followers(leader));

        cluster.kill(leader);
        assert!(cluster.run_until(Duration::from_secs(1), |it| it.active_controller().is_some()));
        assert_works_at(&mut cluster, address);

        cluster.start(leader);
        for id in followers(leader) {
            assert_eq!(warnings(&cluster, id, ADVICE).len(), 1);
            restart_advertising(&mut cluster, id, address(id));
        }
        assert_works_at(&mut cluster, address);
        assert_eq!(reported_voters(&mut cluster), []);
    }
}

#[test]
fn new_addresses_of_all_voters_are_stored_when_they_begin_to_work() {
    for count in [1, 3] {
        let (mut cluster, leader) = TestCluster::running(count, 1);
        let ids = voters(&cluster, leader);
        ids.iter().for_each(|id| restart_advertising(&mut cluster, *id, other_port(*id)));
        assert_works_at(&mut cluster, address);
        assert_eq!(reported_voters(&mut cluster), ids);

        ids.iter().for_each(|id| cluster.add_address(*id, other_port(*id)));
        assert_works_at(&mut cluster, other_port);
        assert_eq!(reported_voters(&mut cluster), []);
    }
}

#[test]
fn voters_that_have_moved_rejoin() {
    for (count, moved) in [(1, &[1][..]), (3, &[1]), (3, &[1, 2]), (3, &[2, 3]), (3, &[1, 3])] {
        let (mut cluster, _) = TestCluster::running(count, 0);
        let moved = Vec::from_iter(moved.iter().copied().map(controller));
        for id in moved.iter().copied() {
            cluster.remove_address(&address(id));
            restart_advertising(&mut cluster, id, other_port(id));
            cluster.add_address(id, other_port(id));
        }
        let expected = |id| if moved.contains(&id) { other_port(id) } else { address(id) };
        assert_works_at(&mut cluster, expected);
        assert!(moved.iter().all(|id| warnings(&cluster, *id, ADVICE).is_empty()));
    }
}

#[test]
fn a_single_voter_without_a_route_to_itself_can_move() {
    let (mut cluster, id) = TestCluster::running(1, 0);
    cluster.remove_address(&address(id));
    restart_advertising(&mut cluster, id, other_port(id));
    assert_works_at(&mut cluster, other_port);
}

/// Kafka's voters send whatever they advertise, once in each fetch timeout.
#[test]
fn the_leader_probes_the_address_in_an_update() {
    let (mut cluster, leader) = TestCluster::running(3, 0);
    let [id, other] = followers(leader)[..] else { panic!() };
    for typo in [other_port(id), address(other), address(leader)] {
        let mut update = UpdateRaftVoterRequest {
            cluster_id: None,
            current_leader_epoch: raft(&cluster, leader).epoch().0,
            voter_id: id.0,
            voter_directory_id: raft(&cluster, id).voters().get(id).unwrap().directory.unwrap().0,
            listeners: vec![VoterEndpoint {
                name: "CONTROLLER".into(),
                host: typo.host.clone(),
                port: typo.port,
                ..Default::default()
            }],
            ..Default::default()
        };
        update.kraft_version_feature.max_supported_version = 1;
        for _ in 0..4 {
            cluster.call(leader, &update.clone().into()).unwrap();
            assert!(
                !cluster.run_until(Duration::from_secs(2), |it| stored_address(it, id) == typo)
            );
        }
        assert_eq!(warnings(&cluster, leader, &format!("advertises CONTROLLER://{typo}")).len(), 1);
        assert_eq!(reported_voters(&mut cluster), [id]);
    }

    assert_works_at(&mut cluster, address);
    assert_eq!(reported_voters(&mut cluster), []);
}

#[test]
fn the_upgrade_of_a_static_quorum_stores_no_mistyped_address() {
    let (mut cluster, leader) = static_quorum();
    let ids = voters(&cluster, leader);
    ids.iter().for_each(|id| restart_advertising(&mut cluster, *id, other_port(*id)));
    assert_works_at(&mut cluster, address);
    assert_eq!(reported_voters(&mut cluster), ids);

    let leader = cluster.active_controller().unwrap();
    let upgrade = update_features_request(&[("kraft.version", 1)], 1, false);
    assert_eq!(update_features(&mut cluster, leader, &upgrade).error_code, ErrorCode::None);
    assert_works_at(&mut cluster, address);
    assert_eq!(raft(&cluster, leader).kraft_version(), KRaftVersion::DYNAMIC);
}
