//! What each node knows of the other voters, what it reports about them, and whether it is ready.

use std::time::Duration;

use quorate_kafka_node::events::KafkaEvent;
use quorate_node::events::NodeEvent;
use quorate_node::io::LookupProblem;
use quorate_node::metrics::{Readiness, VoterMetrics};
use quorate_storage::vfs::MemVfs;
use quorate_types::{DirectoryId, NodeId, Uuid};

use crate::fixtures::*;
use crate::health::quorum_health;

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Three controllers and a broker that have caught up: the leader and its two followers.
fn settled_cluster() -> (TestCluster, NodeId, [NodeId; 2]) {
    let (mut cluster, leader) = TestCluster::running(3, 1);
    cluster.run_for(seconds(2));
    let followers: Vec<NodeId> = (1..=3).map(controller).filter(|id| *id != leader).collect();
    (cluster, leader, [followers[0], followers[1]])
}

fn voter_seen_by(cluster: &TestCluster, node: NodeId, voter: NodeId) -> VoterMetrics {
    cluster.metrics(node).node.quorum.voters.into_iter().find(|it| it.id == voter).unwrap()
}

fn readiness(cluster: &TestCluster, node: NodeId) -> Readiness {
    cluster.metrics(node).node.quorum.readiness
}

/// What a node has reported about its peers, in order.
fn reports(cluster: &TestCluster, node: NodeId) -> Vec<(&'static str, NodeId)> {
    let reports = cluster.events(node).iter().filter_map(|event| match event {
        KafkaEvent::Node(NodeEvent::PeerLost { id, .. }) => Some(("lost", *id)),
        KafkaEvent::Node(NodeEvent::PeerBack { id, .. }) => Some(("back", *id)),
        _ => None,
    });
    reports.collect()
}

#[test]
fn a_start_and_a_quick_restart_of_the_leader_report_no_peer() {
    let (mut cluster, leader, _) = settled_cluster();
    cluster.run_for(seconds(20));
    cluster.kill(leader);
    cluster.run_for(seconds(2));
    cluster.start(leader);
    assert_eq!(readiness(&cluster, leader), Readiness::NoLeader);

    cluster.run_for(seconds(20));
    for node in cluster.ids() {
        assert_eq!(reports(&cluster, node), [], "node {node}");
        assert_eq!(readiness(&cluster, node), Readiness::Ready, "node {node}");
    }
}

#[test]
fn the_leader_reports_a_dead_follower_once_and_its_return_once() {
    let (mut cluster, leader, [dead, other]) = settled_cluster();
    cluster.kill(dead);
    cluster.run_for(seconds(30));

    let seen = voter_seen_by(&cluster, leader, dead);
    assert!(seen.is_silent && seen.is_unreachable, "{seen:?}");
    assert_eq!(seen.address, Some(address(dead)));
    assert_eq!(seen.since_contact.unwrap().as_secs(), 30);
    assert!(seen.lag.unwrap() >= 50, "an idle leader appends twice a second: {seen:?}");
    assert_eq!(voter_seen_by(&cluster, other, dead).since_contact, None);

    cluster.start(dead);
    cluster.run_for(seconds(30));
    let seen = voter_seen_by(&cluster, leader, dead);
    assert!(!seen.is_silent && !seen.is_unreachable && seen.lag.unwrap() <= 1, "{seen:?}");
    assert_eq!(reports(&cluster, leader), [("lost", dead), ("back", dead)]);
    assert_eq!(reports(&cluster, other), []);
}

#[test]
fn a_new_leader_reports_its_predecessor_which_has_never_fetched_from_it() {
    let (mut cluster, dead, _) = settled_cluster();
    cluster.kill(dead);
    cluster.run_for(seconds(20));

    let leader = cluster.active_controller().unwrap();
    let seen = voter_seen_by(&cluster, leader, dead);
    assert!(seen.is_silent && seen.is_unreachable && seen.lag.is_none(), "{seen:?}");
    assert_eq!(seen.since_contact.unwrap().as_secs(), 20);
    assert_eq!(reports(&cluster, leader), [("lost", dead)]);
}

#[test]
fn a_follower_whose_disk_hangs_is_silent_but_reachable_and_blames_nobody() {
    let (mut cluster, leader, [hung, _]) = settled_cluster();
    cluster.set_disk_hung(hung, true);
    cluster.run_for(seconds(20));

    let seen = voter_seen_by(&cluster, leader, hung);
    assert!(seen.is_silent && !seen.is_unreachable, "{seen:?}");
    assert!(!readiness(&cluster, hung).is_ready());
    assert_eq!(reports(&cluster, hung), []);
}

#[test]
fn a_node_that_is_cut_off_is_not_ready_and_names_the_peers_that_it_has_lost() {
    for is_leader in [true, false] {
        let (mut cluster, leader, [follower, other]) = settled_cluster();
        let (node, peer) = if is_leader { (leader, follower) } else { (follower, leader) };
        cluster.cut_off(node);
        cluster.run_for(seconds(5));
        for _ in 0..100 {
            assert_eq!(readiness(&cluster, node), Readiness::NoLeader);
            cluster.run_for(Duration::from_millis(300));
        }

        let mut reported = reports(&cluster, node);
        reported.sort();
        assert_eq!(reported, [("lost", peer.min(other)), ("lost", peer.max(other))]);
        assert_eq!(readiness(&cluster, peer), Readiness::Ready);

        cluster.heal_network();
        cluster.run_for(seconds(10));
        assert_eq!(readiness(&cluster, node), Readiness::Ready);
        let leader = cluster.active_controller().unwrap();
        assert!(reports(&cluster, node).contains(&("back", leader)));
    }
}

#[test]
fn without_a_majority_the_survivor_and_a_broker_report_the_leader_and_warn_once() {
    let (mut cluster, leader, [dead, survivor]) = settled_cluster();
    cluster.kill(leader);
    cluster.kill(dead);
    cluster.run_for(seconds(60));

    assert_eq!(reports(&cluster, broker(1)), [("lost", leader)]);
    assert_eq!(reports(&cluster, survivor).len(), 2);
    for node in [survivor, broker(1)] {
        assert_eq!(readiness(&cluster, node), Readiness::NoLeader);
        assert!(voter_seen_by(&cluster, node, leader).is_unreachable);

        let events = cluster.events(node).iter().map(ToString::to_string);
        let warnings: Vec<String> = events.filter(|it| it.contains("reaches no leader")).collect();
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].contains(&address(dead).to_string()), "{warnings:?}");
        assert!(warnings[0].contains("`quorate recover`"), "{warnings:?}");
    }
}

#[test]
fn a_recovery_is_advised_only_when_a_majority_does_not_respond() {
    let (mut cluster, leader, [replaced, survivor]) = settled_cluster();
    let warnings = |cluster: &TestCluster| -> Vec<String> {
        let events = cluster.events(survivor).iter().map(ToString::to_string);
        events.filter(|it| it.contains("reaches no leader")).collect()
    };

    // It responds, but cannot vote.
    let disk = MemVfs::new();
    format_disk(&disk, replaced, DirectoryId(Uuid::from_bytes([100; 16])), None);
    cluster.kill(leader);
    cluster.kill(replaced);
    cluster.replace_disk(replaced, disk);
    cluster.start(replaced);
    cluster.run_for(seconds(30));
    let found = warnings(&cluster);
    assert!(found.len() == 1 && !found[0].contains("recover"), "{found:?}");

    cluster.kill(replaced);
    cluster.run_for(seconds(30));
    let found = warnings(&cluster);
    assert!(found.len() == 2 && found[1].contains("`quorate recover`"), "{found:?}");
}

#[test]
fn a_recovery_is_not_advised_while_the_name_servers_are_slow_or_down() {
    for (problem, is_advised) in [
        (LookupProblem::Slow, false),
        (LookupProblem::Failed, false),
        (LookupProblem::UnknownHost, true),
    ] {
        let (mut cluster, leader, [other, node]) = settled_cluster();
        cluster.report_lookup_problem(node, &[leader, other], problem);
        cluster.kill(leader);
        cluster.kill(other);
        cluster.run_for(seconds(30));

        let mut events = cluster.events(node).iter().map(ToString::to_string);
        let warning = events.rfind(|it| it.contains("reaches no leader")).unwrap();
        assert!(warning.contains(&problem.describe(&address(leader).host)), "{warning}");
        assert_eq!(warning.contains("`quorate recover`"), is_advised, "{warning}");
    }
}

#[test]
fn health_names_a_slow_lookup_until_it_is_fast_again() {
    let (mut cluster, leader, [node, _]) = settled_cluster();
    cluster.report_lookup_problem(node, &[leader], LookupProblem::Slow);
    let problems = quorum_health(&mut cluster, &[leader, node]);
    let detail = LookupProblem::Slow.describe(&address(leader).host);
    assert_eq!(
        Vec::from_iter(problems.iter().map(ToString::to_string)),
        [format!("Controller {node} has a slow name server: {detail}.")]
    );

    cluster.report_lookup_problem(node, &[], LookupProblem::Slow);
    assert_eq!(quorum_health(&mut cluster, &[leader, node]), []);
}

#[test]
fn a_restarted_follower_is_ready_only_with_the_topics_that_it_has_missed() {
    let (mut cluster, leader, [follower, _]) = settled_cluster();
    cluster.stop(follower);
    cluster.call(leader, &create_topics_request(&["missed"])).unwrap();

    cluster.start(follower);
    assert!(cluster.run_until(seconds(10), |cluster| readiness(cluster, follower).is_ready()));
    assert!(cluster.has_topic(follower, "missed"));
}

#[test]
fn a_controller_with_a_new_disk_is_ready_only_when_the_quorum_survives_another_failure() {
    let (mut cluster, leader, [replaced, other]) = settled_cluster();
    let disk = MemVfs::new();
    format_disk(&disk, replaced, DirectoryId(Uuid::from_bytes([100; 16])), None);
    cluster.kill(replaced);
    cluster.replace_disk(replaced, disk);
    cluster.config(replaced).auto_join = true;
    cluster.start(replaced);

    let is_joining = |cluster: &TestCluster| readiness(cluster, replaced) == Readiness::Joining;
    assert!(cluster.run_until(seconds(10), is_joining));
    assert!(cluster.run_until(seconds(30), |cluster| readiness(cluster, replaced).is_ready()));
    assert!(cluster.raft(replaced).unwrap().is_voter());
    assert_eq!(cluster.raft(leader).unwrap().is_changing_voters(), Some(false));

    cluster.kill(other);
    cluster.call(leader, &create_topics_request(&["later"])).unwrap();
    assert!(cluster.run_until(seconds(10), |cluster| cluster.has_topic(replaced, "later")));
}
