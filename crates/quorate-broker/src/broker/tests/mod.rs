//! Brokers in a cluster with lost messages, crashes and leader elections.

mod cluster;
mod scripted;
mod storage;
mod worker;

use std::collections::BTreeMap;

use proptest::prelude::*;
use quorate_metadata::PartitionId;
use quorate_protocol::messages::{DeleteTopicsRequest, ElectLeadersRequest};

use self::cluster::{BROKER_IDS, BrokersWithController};
use super::{BrokerInput, ShutdownReason};

/// A cluster that has started, with a topic of three partitions.
fn cluster_with_topic(seed: u64) -> BrokersWithController {
    let mut cluster = BrokersWithController::new(seed, 0);
    cluster.run_for(1000);
    cluster.create_topic("orders", 3);
    cluster.run_for(1000);
    cluster.check_converged();
    cluster
}

#[test]
fn a_restarted_follower_joins_the_isr_again() {
    let mut cluster = cluster_with_topic(2);
    cluster.brokers.remove(&3);
    cluster.run_for(12_000);
    assert_eq!(cluster.isr_sizes(), [2, 2, 2]);
    cluster.start_broker(3);
    cluster.run_for(1000);
    cluster.check_converged();
}

#[test]
fn a_reconnected_broker_rejoins_the_isr_without_a_restart() {
    let mut cluster = cluster_with_topic(3);
    let disconnected = cluster.brokers.remove(&2).expect("a running broker");
    cluster.run_for(15_000);
    assert_eq!(cluster.isr_sizes(), [2, 2, 2]);
    cluster.brokers.insert(2, disconnected);
    cluster.send_image_to(2);
    cluster.run_for(6000);
    cluster.check_converged();
}

#[test]
fn a_broker_that_restarts_at_once_registers_after_its_old_session_expires() {
    let mut cluster = cluster_with_topic(4);
    let before = cluster.broker_epoch(1);
    cluster.start_broker(1);
    cluster.run_for(6000);
    assert_eq!(cluster.broker_epoch(1), before);
    cluster.run_for(7000);
    assert!(cluster.broker_epoch(1) > before);
    cluster.check_converged();
}

#[test]
fn a_controlled_shutdown_moves_leaderships_first() {
    let mut cluster = cluster_with_topic(5);
    cluster.send_input(1, BrokerInput::BeginControlledShutdown);
    cluster.run_for(5000);
    assert_eq!(cluster.stopped_brokers, BTreeMap::from([(1, ShutdownReason::Controlled)]));
    assert_eq!(cluster.isr_sizes(), [2, 2, 2]);
    assert_eq!(cluster.image().topics().leaderless_count(), 0);
    let deadline = cluster.brokers[&1].deadline();
    assert_eq!(deadline, None, "the broker has stopped");
}

#[test]
fn an_unregistered_broker_registers_again_with_a_new_epoch() {
    let mut cluster = cluster_with_topic(6);
    let before = cluster.broker_epoch(3);
    cluster.unregister_broker(3);
    cluster.run_for(10_000);
    assert!(cluster.broker_epoch(3) > before);
    cluster.check_converged();
}

#[test]
fn deleted_topics_have_no_replicas() {
    let mut cluster = cluster_with_topic(7);
    let deleted = cluster.image().topics().by_name("orders").expect("exists");
    let partition = PartitionId::new(deleted.id(), 0);
    assert!(cluster.brokers[&1].replicas().has_replica(partition));
    cluster.send_request(DeleteTopicsRequest {
        topic_names: vec!["orders".to_owned()],
        ..Default::default()
    });
    cluster.run_for(1000);
    cluster.check_converged();
    assert!(!cluster.brokers[&1].replicas().has_replica(partition));
}

#[derive(Debug, Clone, Copy)]
enum ClusterEvent {
    KillBroker(i32),
    StartBroker(i32),
    CreateTopic,
    ElectPreferredLeaders,
    Run(u64),
}

fn any_event() -> impl Strategy<Value = ClusterEvent> {
    prop_oneof![
        (1..=3_i32).prop_map(ClusterEvent::KillBroker),
        (1..=3_i32).prop_map(ClusterEvent::StartBroker),
        Just(ClusterEvent::CreateTopic),
        Just(ClusterEvent::ElectPreferredLeaders),
        (1..6000_u64).prop_map(ClusterEvent::Run),
        (1..60_u64).prop_map(ClusterEvent::Run),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn all_replicas_are_in_sync_after_message_loss_and_crashes(
        seed: u64,
        loss in prop_oneof![Just(0_u64), Just(20), Just(4)],
        events in prop::collection::vec(any_event(), 0..20),
    ) {
        let mut cluster = BrokersWithController::new(seed, loss);
        for (index, event) in events.into_iter().enumerate() {
            match event {
                ClusterEvent::KillBroker(id) => {
                    cluster.brokers.remove(&id);
                }
                ClusterEvent::StartBroker(id) => cluster.start_broker(id),
                ClusterEvent::CreateTopic => cluster.create_topic(&format!("topic-{index}"), 3),
                ClusterEvent::ElectPreferredLeaders => {
                    cluster.send_request(ElectLeadersRequest {
                        topic_partitions: None,
                        ..Default::default()
                    });
                }
                ClusterEvent::Run(millis) => cluster.run_for(millis),
            }
        }
        cluster.loss_one_in = 0;
        for id in BROKER_IDS {
            if !cluster.brokers.contains_key(&id) {
                cluster.start_broker(id);
            }
        }
        cluster.run_for(40_000);
        cluster.check_converged();
    }
}
