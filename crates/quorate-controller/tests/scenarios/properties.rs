//! Checks invariants after random events: the state of every partition, the indexes, and that
//! replaying the log gives the same state.

use std::collections::BTreeSet;

use proptest::prelude::*;
use quorate_engine::{EngineConfig, ReplicatedState, TransactionMarker};
use quorate_metadata::{
    LeaderRecovery, MetadataImage, MetadataStateMachine, Partition, PartitionId,
};
use quorate_protocol::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use quorate_protocol::messages::{
    AlterPartitionReassignmentsResponse, BrokerHeartbeatRequest, BrokerRegistrationRequest,
    UnregisterBrokerRequest,
};
use quorate_types::{NodeId, Offset, Uuid};

use crate::alter_partition::{assign_directory, isr_proposal, send_isr_proposal};
use crate::cluster::{TestController, assigned_topic, broker_directory, fixed_uuid};

const BROKER_COUNT: i32 = 5;
/// The topics, with one partition each.
pub const TOPIC_NAMES: [&str; 3] = ["a", "b", "c"];

/// An event. Brokers and topics are numbers.
#[derive(Debug, Clone)]
pub enum ClusterEvent {
    Register {
        broker: i32,
        clean: bool,
        /// The missing directory, if any: the first (`true`) or the second.
        without: Option<bool>,
    },
    Heartbeat {
        broker: i32,
        fence: bool,
        stop: bool,
        behind: i64,
        failed: Option<u8>,
    },
    Unregister {
        broker: i32,
    },
    Create {
        topic: usize,
        replicas: Vec<i32>,
        min_isr: u8,
        unclean: bool,
    },
    Delete {
        topic: usize,
    },
    AlterIsr {
        topic: usize,
        isr: Vec<i32>,
        recovered: bool,
    },
    Reassign {
        topic: usize,
        replicas: Option<Vec<i32>>,
    },
    Elect {
        topic: usize,
        election_type: i8,
    },
    Configure {
        topic: usize,
        min_isr: u8,
    },
    Assign {
        topic: usize,
        broker: i32,
        second: bool,
    },
    Sleep {
        ms: u64,
    },
    FailOver,
}

fn any_brokers(most: i32) -> impl Strategy<Value = Vec<i32>> {
    let all = (1..=most).collect::<Vec<_>>();
    let sizes = 1..=all.len().min(4);
    proptest::sample::subsequence(all, sizes).prop_shuffle()
}

/// A random event for the first `most` brokers and `topics` topics.
pub fn any_event(most: i32, topics: usize) -> impl Strategy<Value = ClusterEvent> {
    let broker = move || 1..=most;
    let brokers = move || any_brokers(most);
    let topic = move || 0..topics;
    prop_oneof![
        2 => (broker(), any::<bool>(), proptest::option::weighted(0.3, any::<bool>()))
            .prop_map(|(broker, clean, without)| ClusterEvent::Register { broker, clean, without }),
        8 => (broker(), proptest::bool::weighted(0.2), proptest::bool::weighted(0.15), 0..4_i64,
            proptest::option::weighted(0.1, 0..3_u8))
            .prop_map(|(broker, fence, stop, behind, failed)| ClusterEvent::Heartbeat {
                broker, fence, stop, behind, failed
            }),
        1 => broker().prop_map(|broker| ClusterEvent::Unregister { broker }),
        3 => (topic(), brokers(), 1..4_u8, any::<bool>()).prop_map(
            |(topic, replicas, min_isr, unclean)| ClusterEvent::Create { topic, replicas, min_isr, unclean }
        ),
        1 => topic().prop_map(|topic| ClusterEvent::Delete { topic }),
        5 => (topic(), brokers(), any::<bool>())
            .prop_map(|(topic, isr, recovered)| ClusterEvent::AlterIsr { topic, isr, recovered }),
        3 => (topic(), proptest::option::weighted(0.8, brokers()))
            .prop_map(|(topic, replicas)| ClusterEvent::Reassign { topic, replicas }),
        2 => (topic(), 0..2_i8)
            .prop_map(|(topic, election_type)| ClusterEvent::Elect { topic, election_type }),
        1 => (topic(), 1..4_u8).prop_map(|(topic, min_isr)| ClusterEvent::Configure { topic, min_isr }),
        2 => (topic(), broker(), any::<bool>())
            .prop_map(|(topic, broker, second)| ClusterEvent::Assign { topic, broker, second }),
        2 => (0..6000_u64).prop_map(|ms| ClusterEvent::Sleep { ms }),
        1 => Just(ClusterEvent::FailOver),
    ]
}

/// The second directory of a broker.
fn second_directory(broker: i32) -> Uuid {
    fixed_uuid(0x0e, broker as u64)
}

/// The registration of a new process of the broker.
fn registration_request(
    cluster: &mut TestController,
    broker: i32,
    clean: bool,
    without: Option<bool>,
) -> BrokerRegistrationRequest {
    let mut request = cluster.registration_request(broker);
    request.log_dirs.push(second_directory(broker));
    if let Some(first) = without {
        request.log_dirs.remove(usize::from(!first));
    }
    if clean {
        request.previous_broker_epoch = cluster.broker_epoch(broker);
    }
    request
}

/// A heartbeat of the broker.
fn heartbeat_request(
    cluster: &TestController,
    broker: i32,
    (fence, stop): (bool, bool),
    behind: i64,
    failed: Option<u8>,
) -> BrokerHeartbeatRequest {
    let mut beat = BrokerHeartbeatRequest {
        want_fence: fence,
        want_shut_down: stop,
        ..cluster.heartbeat_request(broker)
    };
    beat.current_metadata_offset -= behind;
    let both = [broker_directory(broker), second_directory(broker)];
    beat.offline_log_dirs = match failed {
        None => Vec::new(),
        Some(2) => both.to_vec(),
        Some(at) => vec![both[usize::from(at)]],
    };
    beat
}

/// Applies the event and waits for its end.
pub fn apply_event(cluster: &mut TestController, event: ClusterEvent) {
    start_event(cluster, event);
    cluster.advance_time(0);
    cluster.refresh_broker_epochs();
}

/// Starts an event that takes several steps, without waiting for its end. Other events complete.
fn start_event(cluster: &mut TestController, event: ClusterEvent) {
    cluster.refresh_broker_epochs();

    match event {
        ClusterEvent::Register { broker, clean, without } => {
            let request = registration_request(cluster, broker, clean, without);
            cluster.submit_request(request);
        }

        ClusterEvent::Heartbeat { broker, fence, stop, behind, failed } => {
            let beat = heartbeat_request(cluster, broker, (fence, stop), behind, failed);
            cluster.submit_request(beat);
        }

        ClusterEvent::Unregister { broker } => {
            cluster.submit_request(UnregisterBrokerRequest {
                broker_id: broker,
                ..Default::default()
            });
        }

        ClusterEvent::Create { topic, replicas, min_isr, unclean } => {
            let min_isr = min_isr.to_string();
            let unclean = unclean.to_string();
            let configs = [
                ("min.insync.replicas", min_isr.as_str()),
                ("unclean.leader.election.enable", unclean.as_str()),
            ];
            cluster.create_topic(assigned_topic(TOPIC_NAMES[topic], &[&replicas], &configs));
        }

        ClusterEvent::Delete { topic } => {
            if cluster.image().topics().by_name(TOPIC_NAMES[topic]).is_some() {
                crate::topics::delete_topic(cluster, TOPIC_NAMES[topic]);
            }
        }

        ClusterEvent::AlterIsr { topic, isr, recovered } => {
            let name = TOPIC_NAMES[topic];
            let Some(id) = cluster.image().topics().by_name(name).map(|topic| topic.id()) else {
                return;
            };
            let Some(leader) = cluster.partition(name, 0).leader else {
                return;
            };

            let mut wanted = isr_proposal(cluster, name, &isr);
            if recovered {
                wanted.leader_recovery_state = 0;
            }
            propose_if_registered(cluster, leader, id, wanted);
        }

        ClusterEvent::Reassign { topic, replicas } => {
            let partition = ReassignablePartition { replicas, ..Default::default() };
            let topic = ReassignableTopic {
                name: TOPIC_NAMES[topic].into(),
                partitions: vec![partition],
                ..Default::default()
            };
            let _: AlterPartitionReassignmentsResponse =
                cluster.send_request(AlterPartitionReassignmentsRequest {
                    topics: vec![topic],
                    ..Default::default()
                });
        }

        ClusterEvent::Elect { topic, election_type } => {
            cluster.elect_leaders(election_type, Some((TOPIC_NAMES[topic], 0)));
        }

        ClusterEvent::Configure { topic, min_isr } => {
            let value = min_isr.to_string();
            let change = (0, "min.insync.replicas", Some(value.as_str()));
            cluster.alter_configs((2, TOPIC_NAMES[topic]), &[change]);
        }

        ClusterEvent::Assign { topic, broker, second: other } => {
            let topic =
                cluster.image().topics().by_name(TOPIC_NAMES[topic]).map(|topic| topic.id());
            if let Some(topic) = topic {
                let target =
                    if other { second_directory(broker) } else { broker_directory(broker) };
                assign_directory(cluster, broker, target, topic, 0);
            }
        }

        ClusterEvent::Sleep { ms } => cluster.advance_time(ms),
        ClusterEvent::FailOver => cluster.node.fail_over(),
    }
}

/// Sends the proposal, unless the leader has registered again since.
fn propose_if_registered(
    cluster: &mut TestController,
    leader: NodeId,
    topic: quorate_types::TopicId,
    wanted: quorate_protocol::messages::alter_partition::RequestPartitionData,
) {
    let registered = cluster.image().broker(leader).map(|broker| broker.epoch.0);
    if registered == Some(cluster.broker_epoch(leader.0)) {
        send_isr_proposal(cluster, leader.0, topic, wanted);
    }
}

/// Checks the invariants of a partition.
fn check_partition(image: &MetadataImage, id: PartitionId, partition: &Partition) {
    let of = |nodes: &[NodeId]| nodes.iter().copied().collect::<BTreeSet<_>>();
    let replicas = of(&partition.replicas);
    let isr = of(&partition.isr);
    let elr = of(&partition.elr);
    assert_eq!(replicas.len(), partition.replicas.len(), "{id}: duplicate replicas");
    assert_eq!(isr.len(), partition.isr.len(), "{id}: duplicate ISR members");
    assert!(isr.is_subset(&replicas), "{id}: ISR {isr:?} of {replicas:?}");
    assert!(elr.is_subset(&replicas), "{id}: ELR {elr:?} of {replicas:?}");
    assert!(isr.is_disjoint(&elr), "{id}: ISR {isr:?}, ELR {elr:?}");
    assert_eq!(partition.directories.len(), partition.replicas.len(), "{id}");
    if let Some(leader) = partition.leader {
        assert!(isr.contains(&leader), "{id}: {leader} leads {isr:?}");
        let broker = image.broker(leader);
        assert!(broker.is_some_and(|broker| !broker.fenced), "{id}: {leader} is fenced");
        assert!(partition.last_known_elr.is_empty(), "{id}: a last known leader besides a leader");
    }
    let elr_enabled = image.features().is_elr_enabled();
    assert!(elr_enabled || !isr.is_empty(), "{id}: an empty ISR");
    assert!(elr_enabled || elr.is_empty(), "{id}: ELR {elr:?}");
    for member in isr.iter().filter(|_| elr_enabled) {
        let broker = image.broker(*member);
        assert!(broker.is_some_and(|broker| !broker.fenced), "{id}: {member} is fenced");
    }
    let moving = partition.adding.iter().chain(&partition.removing);
    assert!(moving.clone().all(|node| replicas.contains(node)), "{id}: {partition:?}");
    let joined: Vec<_> =
        partition.replicas.iter().filter(|node| !partition.removing.contains(node)).collect();
    assert!(!joined.is_empty(), "{id}: no replica stays");
    // After an unclean election a reassignment cannot complete before the leader has recovered.
    let recovered = partition.leader_recovery == LeaderRecovery::Recovered;
    if partition.is_reassigning() && recovered {
        assert!(!joined.iter().all(|node| isr.contains(node)), "{id}: complete, but {partition:?}");
    }
}

/// The ids of the matching partitions.
fn matching_partitions(
    image: &MetadataImage,
    matches: impl Fn(&Partition) -> bool,
) -> BTreeSet<PartitionId> {
    let all = image.topics().iter().flat_map(|topic| {
        let id = topic.id();
        topic.partitions().map(move |(index, partition)| (PartitionId::new(id, index), partition))
    });
    all.filter(|(_, partition)| matches(partition)).map(|(id, _)| id).collect()
}

fn check_partition_indexes(image: &MetadataImage) {
    let topics = image.topics();
    let ids = |found: Vec<(PartitionId, Partition)>| {
        found.into_iter().map(|(id, _)| id).collect::<BTreeSet<_>>()
    };
    for node in (1..=BROKER_COUNT).map(NodeId) {
        assert_eq!(
            ids(topics.replicas_on(node).collect()),
            matching_partitions(image, |p| p.has_replica(node))
        );
        assert_eq!(
            ids(topics.isr_members_on(node).collect()),
            matching_partitions(image, |p| p.is_in_isr(node))
        );
        assert_eq!(
            ids(topics.elr_members_on(node).collect()),
            matching_partitions(image, |p| p.is_in_elr(node))
        );
        let led = matching_partitions(image, |p| p.leader == Some(node));
        assert_eq!(topics.broker_counts(node).leaders, led.len());
        assert_eq!(ids(topics.leaders_on(node).collect()), led);
    }
    assert_eq!(
        ids(topics.leaderless().collect()),
        matching_partitions(image, |p| p.leader.is_none())
    );
    assert_eq!(
        ids(topics.not_preferred().collect()),
        matching_partitions(image, |p| !p.has_preferred_leader())
    );
    assert_eq!(
        ids(topics.reassigning().collect()),
        matching_partitions(image, Partition::is_reassigning)
    );
}

/// Checks that replaying the log gives the state.
fn check_log_replay(cluster: &TestController) {
    let mut image = MetadataImage::default();
    for (at, record) in cluster.node.records_from(Offset::ZERO) {
        if MetadataStateMachine::transaction_marker(&record) == TransactionMarker::None {
            MetadataStateMachine::apply(&mut image, &record, at).expect("the log applies");
        }
    }
    assert!(image == *cluster.image(), "the log and the state differ");
}

fn run_events(
    mut cluster: TestController,
    events: Vec<ClusterEvent>,
    apply_event: fn(&mut TestController, ClusterEvent),
) {
    for event in events {
        apply_event(&mut cluster, event);
        let image = cluster.image();
        for id in matching_partitions(image, |_| true) {
            let partition = image.topics().partition(id).expect("the partition exists");
            check_partition(image, id, &partition);
        }
    }
    check_partition_indexes(cluster.image());
    check_log_replay(&cluster);
}

/// A cluster with this metadata.version and number of unfenced brokers.
pub fn started_cluster(version: i16, brokers: i32) -> TestController {
    start_brokers_with_two_directories(TestController::at_metadata_version(version), brokers)
}

fn start_brokers_with_two_directories(mut cluster: TestController, brokers: i32) -> TestController {
    for broker in 1..=brokers {
        apply_event(&mut cluster, ClusterEvent::Register { broker, clean: false, without: None });
        cluster.unfence_broker(broker);
    }
    cluster
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn invariants_hold_with_eligible_leader_replicas(
        events in proptest::collection::vec(any_event(BROKER_COUNT, TOPIC_NAMES.len()), 1..120)
    ) {
        run_events(started_cluster(29, BROKER_COUNT), events, apply_event);
    }

    #[test]
    fn invariants_hold_without_eligible_leader_replicas(
        events in proptest::collection::vec(any_event(BROKER_COUNT, TOPIC_NAMES.len()), 1..120)
    ) {
        run_events(started_cluster(25, BROKER_COUNT), events, apply_event);
    }

    #[test]
    fn invariants_hold_while_long_operations_overlap(
        version in prop_oneof![Just(25), Just(29)],
        events in proptest::collection::vec(any_event(BROKER_COUNT, TOPIC_NAMES.len()), 1..120)
    ) {
        let mut limits = EngineConfig::default();
        limits.max_step_records = 1;
        run_events(start_brokers_with_two_directories(TestController::at_metadata_version_with_limits(version, limits), BROKER_COUNT), events, start_event);
    }
}
