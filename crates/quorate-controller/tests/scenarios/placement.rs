//! The information that the controller gives to placers.

use quorate_controller::__private::bootstrap_records;
use quorate_controller::Plugins;
use quorate_metadata::MetadataVersion;
use quorate_placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, TopicDescriber, UsableBroker,
};
use quorate_protocol::messages::{
    BrokerHeartbeatRequest, CreateTopicsRequest, CreateTopicsResponse,
};
use quorate_types::ErrorCode::None as NoError;
use quorate_types::{NodeId, Rng};

use crate::cluster::{TestController, fixed_uuid, placed_topic, topic_config};
use crate::reassignment::reassign_partition;

/// Places partitions by the criterion that the topic's name begins with.
struct CriterionPlacer;

impl ReplicaPlacer for CriterionPlacer {
    fn place(
        &self,
        _: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        let factor = spec.validate(brokers)?;
        let existing = (0..spec.start_partition).filter_map(|index| topic.replicas(index));
        let existing: Vec<NodeId> = existing.flatten().collect();
        let criterion = topic.name().split('-').next();
        let cost = |broker: &&UsableBroker| match criterion {
            Some("rack") => usize::from(broker.rack.as_deref() != Some("rack-3")),
            Some("replicas") => broker.replica_count,
            Some("leaders") => broker.leader_count,
            Some("directories") => 10 - broker.directories.len(),
            Some("existing") => existing.iter().filter(|id| **id == broker.id).count(),
            Some("config") => {
                let is_compacted = topic.config("cleanup.policy").as_deref() == Some("compact");
                usize::from((broker.id == NodeId(3)) != is_compacted)
            }
            _ => unreachable!("{}", topic.name()),
        };
        let mut sorted: Vec<&UsableBroker> = brokers.iter().collect();
        sorted.sort_by_key(|broker| (cost(broker), broker.id));
        let chosen: Vec<NodeId> = sorted.iter().take(factor).map(|broker| broker.id).collect();
        Ok(vec![chosen; spec.partitions as usize])
    }
}

/// Three brokers in racks, with one, two and three directories.
fn cluster_with_racks() -> TestController {
    let mut cluster = TestController::with_config(|config| {
        config.plugins = Plugins::default().with_placer(CriterionPlacer);
        config.bootstrap_records = Some(bootstrap_records(MetadataVersion::LATEST));
    });
    for id in 1..=3 {
        let mut registration = cluster.registration_request(id);
        registration.rack = Some(format!("rack-{id}"));
        registration.log_dirs =
            (1..=id as u64).map(|number| fixed_uuid(id as u8, number)).collect();
        cluster.send_registration(&registration);
        cluster.unfence_broker(id);
    }
    cluster
}

/// Creates a topic with one replica and returns its broker.
fn place_topic(cluster: &mut TestController, name: &str) -> i32 {
    let created = cluster.create_topic(placed_topic(name, 1, 1));
    assert_eq!(created.error_code, NoError, "{created:?}");
    cluster.partition(name, 0).replicas[0].0
}

/// Adds a partition and returns its broker.
fn place_partition(cluster: &mut TestController, name: &str) -> i32 {
    let count = cluster.image().topics().by_name(name).unwrap().partition_count() as i32;
    let response = cluster.create_partitions(name, count + 1, None);
    assert_eq!(response.results[0].error_code, NoError, "{response:?}");
    cluster.partition(name, count).replicas[0].0
}

#[test]
fn placers_get_the_racks_and_the_uncordoned_directories() {
    let mut cluster = cluster_with_racks();
    assert_eq!(place_topic(&mut cluster, "rack"), 3);
    assert_eq!(place_topic(&mut cluster, "directories-1"), 3);
    let heartbeat = BrokerHeartbeatRequest {
        cordoned_log_dirs: Some(vec![fixed_uuid(3, 1), fixed_uuid(3, 2)]),
        ..cluster.heartbeat_request(3)
    };
    cluster.send_heartbeat(heartbeat);
    assert_eq!(place_topic(&mut cluster, "directories-2"), 2);
}

#[test]
fn placers_get_the_numbers_of_replicas_and_leaders() {
    let mut cluster = cluster_with_racks();
    // Brokers 1, 2 and 3 have 2, 3 and 4 replicas, and lead 2, 0 and 4 partitions.
    cluster.create_assigned_topic("two", &[&[1, 2], &[1, 2], &[3, 2]]);
    cluster.create_assigned_topic("one", &[&[3], &[3], &[3]]);
    assert_eq!(place_topic(&mut cluster, "leaders"), 2);
    // Broker 2 now has 4 replicas. The numbers include the earlier topics of the same request.
    let names = ["replicas-1", "replicas-2", "replicas-3", "replicas-4"];
    let response: CreateTopicsResponse = cluster.send_request(CreateTopicsRequest {
        topics: names.map(|name| placed_topic(name, 1, 1)).into(),
        ..Default::default()
    });
    assert!(response.topics.iter().all(|topic| topic.error_code.is_none()));
    let brokers = names.map(|name| cluster.partition(name, 0).replicas[0].0);
    assert_eq!(brokers, [1, 1, 1, 2]);
}

#[test]
fn placers_get_the_existing_replicas_of_a_growing_topic() {
    let mut cluster = cluster_with_racks();
    cluster.create_assigned_topic("existing", &[&[3], &[1]]);
    assert_eq!(place_partition(&mut cluster, "existing"), 2);
    // While partition 0 moves from broker 3 to 1, it counts as a partition of broker 1.
    assert_eq!(reassign_partition(&mut cluster, "existing", Some(&[1])), NoError);
    assert!(cluster.partition("existing", 0).is_reassigning());
    assert_eq!(place_partition(&mut cluster, "existing"), 3);
}

#[test]
fn placers_get_the_effective_configuration_of_the_topic() {
    let mut cluster = cluster_with_racks();
    assert_eq!(place_topic(&mut cluster, "config-default"), 1);
    let mut topic = placed_topic("config-new", 1, 1);
    topic.configs = vec![topic_config("cleanup.policy", Some("compact"))];
    assert!(cluster.create_topic(topic).error_code.is_none());
    assert_eq!(cluster.partition("config-new", 0).replicas[0], NodeId(3));
    assert_eq!(place_partition(&mut cluster, "config-new"), 3);
    cluster.set_topic_config("config-new", "cleanup.policy", "delete");
    assert_eq!(place_partition(&mut cluster, "config-new"), 1);
    let change = (0, "log.cleanup.policy", Some("compact"));
    assert_eq!(cluster.alter_configs((4, ""), &[change]), NoError);
    assert_eq!(place_topic(&mut cluster, "config-cluster"), 3);
}
