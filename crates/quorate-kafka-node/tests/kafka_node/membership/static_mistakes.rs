//! Wrong settings in a static quorum, whose voters are known only by their ids.

use super::*;

fn has_warned(cluster: &TestCluster, id: NodeId, text: &str) -> bool {
    cluster.events(id).iter().any(|event| event.to_string().contains(text))
}

fn restart_without_voters(cluster: &mut TestCluster, id: NodeId) {
    cluster.config(id).static_voters = None;
    cluster.start(id);
}

#[test]
fn a_controller_without_the_static_voters_names_the_key_and_is_never_ready() {
    let (mut cluster, active) = static_quorum();
    restart_without_voters(&mut cluster, active);

    let is_ready = |cluster: &TestCluster| cluster.metrics(active).node.quorum.readiness.is_ready();
    assert!(!cluster.run_until(Duration::from_secs(6), is_ready));
    assert!(has_warned(&cluster, active, "controller.quorum.voters"));
}

#[test]
fn without_a_leader_the_missing_key_is_named_and_no_recovery_is_advised() {
    for restarted in [1, 3] {
        let (mut cluster, _) = static_quorum();
        (1..=3).for_each(|number| cluster.kill(controller(number)));
        (1..=restarted).for_each(|number| restart_without_voters(&mut cluster, controller(number)));

        cluster.run_for(Duration::from_secs(12));
        assert!(has_warned(&cluster, controller(1), "controller.quorum.voters"));
        assert!(!has_warned(&cluster, controller(1), "quorate recover"));
    }
}

#[test]
fn voters_that_listen_on_other_ports_than_their_entries_name_both_and_advise_no_recovery() {
    let ids = [1, 2, 3].map(controller);
    let voters = VoterSet::from_iter(ids.map(|id| {
        let mut listed = endpoint(id, "CONTROLLER");
        listed.port = 777;
        (
            id,
            Voter {
                directory: None,
                endpoints: vec![listed],
                kraft_versions: VersionRange::default(),
            },
        )
    }));

    let mut cluster = TestCluster::empty();
    for id in ids {
        add_controller(&mut cluster, id);
        cluster.config(id).static_voters = Some(voters.clone());
        cluster.start(id);
    }

    cluster.run_for(Duration::from_secs(30));
    for id in ids {
        assert!(!has_warned(&cluster, id, "quorate recover"));
        assert!(has_warned(&cluster, id, &format!("has the port {}", address(id).port)));
        assert!(has_warned(&cluster, id, "list it with the port 777"));
    }
}

/// Starts the first broker, but with the id of a voter.
fn start_broker_as(cluster: &mut TestCluster, id: NodeId, static_voters: Option<VoterSet>) {
    let disk = MemVfs::new();
    format_disk(&disk, id, directory(broker(1)), None);
    cluster.disable_invariants();
    cluster.add_machine(broker(1), disk, false);

    let config = cluster.config(broker(1));
    config.node_id = id;
    config.static_voters = static_voters;
    config.bootstrap_servers = (1..=3).map(controller).map(address).collect();
    cluster.start(broker(1));
    cluster.run_for(Duration::from_secs(3));
}

#[test]
fn a_broker_with_the_id_of_a_follower_commits_nothing() {
    for lists_other_voters in [false, true] {
        let (mut cluster, active) = static_quorum();
        let followers = Vec::from_iter((1..=3).map(controller).filter(|id| *id != active));
        let others = raft(&cluster, active).voters().without_voter(followers[0]);
        start_broker_as(&mut cluster, followers[0], lists_other_voters.then_some(others));

        followers.iter().for_each(|id| cluster.kill(*id));
        let end = raft(&cluster, active).log_end();
        cluster.run_for(Duration::from_secs(2));
        assert!(raft(&cluster, active).log_end() > end);
        assert!(raft(&cluster, active).high_watermark() <= Some(end));
        assert!(has_warned(&cluster, broker(1), "is also the id of"));
    }
}

#[test]
fn not_even_the_first_fetch_of_a_broker_counts_for_a_voter() {
    let (mut cluster, active) = static_quorum();
    let follower = (1..=3).map(controller).find(|id| *id != active).unwrap();
    cluster.kill(follower);
    cluster.run_for(Duration::from_secs(1));

    let end_of_follower = |cluster: &TestCluster| {
        let quorum = raft(cluster, active).describe_quorum(cluster.now());
        quorum.voters.iter().find(|voter| voter.replica.id == follower).unwrap().log_end
    };
    let end = end_of_follower(&cluster);
    start_broker_as(&mut cluster, follower, None);
    assert_eq!(end_of_follower(&cluster), end);
}

#[test]
fn a_broker_with_its_own_id_is_listed_as_an_observer() {
    let (mut cluster, active) = static_quorum();
    start_broker_as(&mut cluster, broker(1), None);

    let quorum = raft(&cluster, active).describe_quorum(cluster.now());
    let observer =
        quorum.observers.iter().find(|observer| observer.replica.id == broker(1)).unwrap();
    assert!(observer.time_since_last_fetch.unwrap() < Duration::from_secs(1));
}

#[test]
fn a_broker_with_the_id_of_the_leader_names_the_mistake() {
    let (mut cluster, active) = static_quorum();
    start_broker_as(&mut cluster, active, None);
    assert!(has_warned(&cluster, broker(1), "is also the id of"));
}
