//! A broker whose storage is slow or fails.

use quorate_metadata::Partition;
use quorate_protocol::messages::CreateTopicsRequest;
use quorate_protocol::messages::create_topics::{CreatableReplicaAssignment, CreatableTopic};
use quorate_types::{DirectoryId, NodeId};

use super::cluster::BrokersWithController;
use crate::BrokerInput;
use crate::lifecycle::ShutdownReason;
use crate::testing::broker_directory;

fn partition(cluster: &BrokersWithController, topic: &str, index: i32) -> Partition {
    cluster
        .image()
        .topics()
        .by_name(topic)
        .and_then(|topic| topic.partition(index))
        .expect("a partition")
}

fn is_fenced(cluster: &BrokersWithController, id: i32) -> bool {
    cluster.image().broker(NodeId(id)).expect("a registration").fenced
}

/// A cluster with a topic of six partitions, in which broker 1 has a storage.
fn cluster_with_storage(directories: &[DirectoryId]) -> BrokersWithController {
    let mut cluster = BrokersWithController::new(1, 0);
    cluster.start_broker_with_storage(1, directories);
    run_with_jobs(&mut cluster, 15_000);
    cluster.create_topic("orders", 6);
    run_with_jobs(&mut cluster, 1000);
    cluster.check_converged();
    cluster
}

fn run_with_jobs(cluster: &mut BrokersWithController, millis: u64) {
    for _ in 0..millis / 100 {
        cluster.run_for(100);
        cluster.run_storage_jobs(1);
    }
}

#[test]
fn a_broker_keeps_its_session_and_stays_fenced_during_a_slow_recovery() {
    let mut cluster = BrokersWithController::new(1, 0);
    cluster.start_broker_with_storage(1, &[broker_directory(1)]);
    cluster.run_for(15_000);
    let epoch = cluster.broker_epoch(1);
    let requests = cluster.request_count;

    cluster.run_for(60_000);
    assert!(is_fenced(&cluster, 1));
    assert!((87..=90).contains(&(cluster.request_count - requests)), "every two seconds");

    run_with_jobs(&mut cluster, 200);
    assert!(!is_fenced(&cluster, 1));
    assert_eq!(cluster.broker_epoch(1), epoch);
}

#[test]
fn a_slow_storage_delays_the_shutdown_of_another_broker_but_no_heartbeat() {
    let mut cluster = cluster_with_storage(&[broker_directory(1)]);

    // Broker 1 receives the leaderships of broker 3, but its storage does not run the job.
    cluster.send_input(3, BrokerInput::BeginControlledShutdown);
    cluster.run_for(25_000);
    assert!(!is_fenced(&cluster, 1));
    assert!(cluster.stopped_brokers.is_empty());

    run_with_jobs(&mut cluster, 5000);
    assert_eq!(cluster.stopped_brokers.get(&3), Some(&ShutdownReason::Controlled));
}

#[test]
fn a_stop_is_clean_only_after_the_storage_has_closed() {
    let mut cluster = cluster_with_storage(&[broker_directory(1)]);
    cluster.send_input(1, BrokerInput::Stop);
    cluster.run_for(1000);
    assert!(cluster.stopped_brokers.is_empty());
    assert_eq!(cluster.brokers[&1].clean_shutdown_epoch(), None);

    cluster.run_storage_jobs(1);
    assert_eq!(cluster.stopped_brokers.get(&1), Some(&ShutdownReason::Requested));
    assert_eq!(cluster.brokers[&1].clean_shutdown_epoch(), cluster.broker_epoch(1));
}

#[test]
fn a_broker_stops_uncleanly_if_its_storage_never_closes() {
    let mut cluster = cluster_with_storage(&[broker_directory(1)]);
    cluster.send_input(1, BrokerInput::Stop);
    cluster.run_for(301_000);
    assert!(cluster.stopped_brokers.contains_key(&1));
    assert_eq!(cluster.brokers[&1].clean_shutdown_epoch(), None);
    assert!(cluster.warnings[0].contains("has not closed in time"), "{:?}", cluster.warnings);
}

#[test]
fn a_failed_directory_costs_its_replicas_and_the_last_one_the_broker() {
    let directories = [broker_directory(1), broker_directory(9)];
    let mut cluster = cluster_with_storage(&directories);

    cluster.send_input(1, BrokerInput::DirectoryFailed(directories[0]));
    run_with_jobs(&mut cluster, 1000);
    assert_eq!(cluster.isr_sizes(), [2, 3, 2, 3, 2, 3]);
    assert!(cluster.warnings[0].starts_with("the log directory /data ("), "{:?}", cluster.warnings);
    assert!(!is_fenced(&cluster, 1));

    cluster.send_input(1, BrokerInput::DirectoryFailed(directories[1]));
    run_with_jobs(&mut cluster, 5000);
    assert_eq!(cluster.isr_sizes(), [2; 6]);
    assert_eq!(cluster.stopped_brokers.get(&1), Some(&ShutdownReason::AllDirectoriesFailed));
    assert_eq!(cluster.brokers[&1].clean_shutdown_epoch(), None);
}

#[test]
fn a_stop_before_the_recovery_does_not_make_up_for_a_crash() {
    let mut cluster = BrokersWithController::new(1, 0);
    cluster.start_broker_with_storage(1, &[broker_directory(1)]);
    cluster.run_for(15_000);
    assert!(cluster.broker_epoch(1).is_some());

    cluster.send_input(1, BrokerInput::Stop);
    assert!(cluster.brokers[&1].is_storage_closed());
    assert_eq!(cluster.brokers[&1].clean_shutdown_epoch(), None);
}

#[test]
fn a_partition_that_cannot_be_opened_gets_another_leader_and_makes_the_stop_unclean() {
    let mut cluster = BrokersWithController::new(1, 0);
    cluster.damaged_index = Some(0);
    cluster.start_broker_with_storage(1, &[broker_directory(1)]);
    run_with_jobs(&mut cluster, 15_000);
    cluster.create_topic("orders", 6);
    run_with_jobs(&mut cluster, 5000);

    assert!(cluster.stopped_brokers.is_empty(), "{:?}", cluster.stopped_brokers);
    assert_eq!(cluster.isr_sizes(), [2, 3, 3, 3, 3, 3]);
    assert_eq!(partition(&cluster, "orders", 0).leader, Some(NodeId(2)));
    assert_eq!(partition(&cluster, "orders", 3).leader, Some(NodeId(1)));
    let [warning] = &cluster.warnings[..] else { panic!("{:?}", cluster.warnings) };
    for part in ["orders-0", "/data", "bad checksum", "restart the broker"] {
        assert!(warning.contains(part), "{warning}");
    }

    cluster.send_input(1, BrokerInput::Stop);
    cluster.run_storage_jobs(1);
    assert_eq!(cluster.stopped_brokers.get(&1), Some(&ShutdownReason::Requested));
    assert_eq!(cluster.brokers[&1].clean_shutdown_epoch(), None);
}

#[test]
fn every_start_tries_a_failed_replica_again_and_the_only_one_leads_as_soon_as_it_opens() {
    let mut cluster = cluster_with_storage(&[broker_directory(1)]);
    cluster.damaged_index = Some(0);
    let assignment = CreatableReplicaAssignment { broker_ids: vec![1], ..Default::default() };
    let topic = CreatableTopic {
        name: "alone".to_owned(),
        num_partitions: -1,
        replication_factor: -1,
        assignments: vec![assignment],
        ..Default::default()
    };
    cluster.send_request(CreateTopicsRequest { topics: vec![topic], ..Default::default() });
    run_with_jobs(&mut cluster, 1000);
    assert_eq!(partition(&cluster, "alone", 0).leader, None);

    for (damaged_index, leader) in [(Some(0), None), (None, Some(NodeId(1)))] {
        cluster.damaged_index = damaged_index;
        cluster.start_broker_with_storage(1, &[broker_directory(1)]);
        run_with_jobs(&mut cluster, 15_000);
        assert!(!is_fenced(&cluster, 1));
        assert_eq!(partition(&cluster, "alone", 0).leader, leader);
    }
}
