//! No request makes the active controller resign or the images of nodes differ. Invalid requests
//! are rejected, however extreme their numbers, and everything else continues.

use std::cell::RefCell;
use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use quorate_kafka_node::events::KafkaEvent;
use quorate_node::events::NodeEvent;
use quorate_node::io::ConnId;
use quorate_protocol::messages::{self, Request};
use quorate_types::{ErrorCode, NodeId, Uuid, VersionRange};

use crate::fixtures::*;

const TOPIC: &str = "orders";

/// The ids and epochs that the requests use.
struct Target {
    topic: Uuid,
    broker: i32,
    broker_epoch: i64,
    directory: Uuid,
    features: Vec<(String, VersionRange)>,
    leader_epoch: i32,
    partition_epoch: i32,
}

impl Target {
    /// The topic and the broker in the metadata of the active controller.
    fn of(cluster: &TestCluster, active: NodeId) -> Option<Target> {
        let image = cluster.image(active)?;
        let topic = image.topics().by_name(TOPIC)?;
        let partition = topic.partition(0)?;
        let known = image.broker(broker(1))?;
        Some(Target {
            topic: topic.id().0,
            broker: known.id.0,
            broker_epoch: known.epoch.0,
            directory: known.directories.first()?.0,
            features: known
                .features
                .iter()
                .map(|(name, range)| (name.to_string(), *range))
                .collect(),
            leader_epoch: partition.leader_epoch.0,
            partition_epoch: partition.partition_epoch.0,
        })
    }
}

/// Requests that change topics.
fn topic_requests(n: i64, m: i64) -> Vec<Request> {
    let small = n as i32;
    let other = m as i32;

    let create = {
        use messages::create_topics::{
            CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
        };
        let placed = |partition_index, broker_ids| CreatableReplicaAssignment {
            partition_index,
            broker_ids,
            ..Default::default()
        };
        let topic = |name: String| CreatableTopic {
            name,
            num_partitions: 2,
            replication_factor: 1,
            ..Default::default()
        };
        messages::CreateTopicsRequest {
            topics: vec![
                CreatableTopic { num_partitions: small, ..topic(format!("counted-{n}-{m}")) },
                CreatableTopic {
                    replication_factor: other as i16,
                    ..topic(format!("replicated-{n}-{m}"))
                },
                CreatableTopic {
                    num_partitions: -1,
                    replication_factor: -1,
                    assignments: vec![placed(small, vec![11, other]), placed(0, vec![11])],
                    ..topic(format!("placed-{n}-{m}"))
                },
                CreatableTopic {
                    configs: vec![CreatableTopicConfig {
                        name: "min.insync.replicas".into(),
                        value: Some(n.to_string()),
                        ..Default::default()
                    }],
                    ..topic(format!("configured-{n}-{m}"))
                },
            ],
            timeout_ms: 5000,
            validate_only: false,
            ..Default::default()
        }
    };

    let grow = {
        use messages::create_partitions::{CreatePartitionsAssignment, CreatePartitionsTopic};
        messages::CreatePartitionsRequest {
            topics: vec![CreatePartitionsTopic {
                name: TOPIC.into(),
                count: small,
                assignments: (m % 2 == 0).then(|| {
                    vec![CreatePartitionsAssignment {
                        broker_ids: vec![11, other],
                        ..Default::default()
                    }]
                }),
                ..Default::default()
            }],
            timeout_ms: 5000,
            ..Default::default()
        }
    };

    let elect = {
        use messages::elect_leaders::TopicPartitions;
        messages::ElectLeadersRequest {
            election_type: m as i8,
            topic_partitions: (m % 3 != 0).then(|| {
                vec![TopicPartitions {
                    topic: TOPIC.into(),
                    partitions: vec![0, small],
                    ..Default::default()
                }]
            }),
            timeout_ms: other,
            ..Default::default()
        }
    };

    let reassign = {
        use messages::alter_partition_reassignments::{ReassignablePartition, ReassignableTopic};
        let partition = |partition_index, replicas| ReassignablePartition {
            partition_index,
            replicas,
            ..Default::default()
        };
        messages::AlterPartitionReassignmentsRequest {
            topics: vec![ReassignableTopic {
                name: TOPIC.into(),
                partitions: vec![
                    partition(small, Some(vec![11])),
                    partition(0, Some(vec![other, 11])),
                    partition(0, None),
                ],
                ..Default::default()
            }],
            timeout_ms: 5000,
            ..Default::default()
        }
    };

    let configure = {
        use messages::incremental_alter_configs::{AlterConfigsResource, AlterableConfig};
        let resource = |resource_type, resource_name: &str| AlterConfigsResource {
            resource_type,
            resource_name: resource_name.into(),
            configs: vec![AlterableConfig {
                name: "min.insync.replicas".into(),
                config_operation: m as i8,
                value: Some(n.to_string()),
                ..Default::default()
            }],
            ..Default::default()
        };
        messages::IncrementalAlterConfigsRequest {
            resources: vec![
                // Resource type 2 is a topic, and 4 is a broker.
                resource(2, TOPIC),
                resource(4, "11"),
                resource(4, &m.to_string()),
                resource(n as i8, "any"),
            ],
            ..Default::default()
        }
    };

    vec![create.into(), grow.into(), elect.into(), reassign.into(), configure.into()]
}

/// Requests that brokers and operators send about brokers.
fn broker_requests(target: &Target, n: i64, m: i64) -> Vec<Request> {
    let small = n as i32;
    let other = m as i32;

    let alter = {
        use messages::alter_partition::{BrokerState, RequestPartitionData, RequestTopicData};
        let partition = |partition_index, leader_epoch, partition_epoch| RequestPartitionData {
            partition_index,
            leader_epoch,
            partition_epoch,
            leader_recovery_state: m as i8,
            new_isr_with_epochs: vec![BrokerState {
                broker_id: other,
                broker_epoch: n,
                ..Default::default()
            }],
            ..Default::default()
        };
        messages::AlterPartitionRequest {
            broker_id: target.broker,
            broker_epoch: target.broker_epoch,
            topics: vec![RequestTopicData {
                topic_id: target.topic,
                partitions: vec![
                    partition(small, target.leader_epoch, target.partition_epoch),
                    partition(0, small, target.partition_epoch),
                    partition(0, target.leader_epoch, small),
                    partition(0, target.leader_epoch, target.partition_epoch),
                ],
                ..Default::default()
            }],
            ..Default::default()
        }
    };

    let register = {
        use messages::broker_registration::{Feature, Listener};
        messages::BrokerRegistrationRequest {
            broker_id: small,
            cluster_id: CLUSTER.into(),
            incarnation_id: Uuid::from_bytes([7; 16]),
            listeners: vec![Listener {
                name: "PLAINTEXT".into(),
                host: "elsewhere".into(),
                port: m as u16,
                security_protocol: n as i16,
                ..Default::default()
            }],
            features: vec![Feature {
                name: "metadata.version".into(),
                min_supported_version: other as i16,
                max_supported_version: small as i16,
                ..Default::default()
            }],
            log_dirs: vec![Uuid::from_bytes([n as u8; 16])],
            previous_broker_epoch: m,
            ..Default::default()
        }
    };

    // With supported features, the extreme values get past the feature check.
    let valid_registration = {
        use messages::broker_registration::{Feature, Listener};
        let feature = |(name, range): &(String, VersionRange)| Feature {
            name: name.clone(),
            min_supported_version: range.min,
            max_supported_version: range.max,
            ..Default::default()
        };
        messages::BrokerRegistrationRequest {
            incarnation_id: Uuid::from_bytes([8; 16]),
            listeners: vec![Listener {
                name: "PLAINTEXT".into(),
                host: "elsewhere".into(),
                port: m as u16,
                ..Default::default()
            }],
            features: target.features.iter().map(feature).collect(),
            log_dirs: vec![Uuid::from_bytes([(n as u8) | 64; 16])],
            ..register.clone()
        }
    };

    let beat = |broker_epoch, offset| messages::BrokerHeartbeatRequest {
        broker_id: target.broker,
        broker_epoch,
        current_metadata_offset: offset,
        want_fence: m % 2 == 0,
        offline_log_dirs: vec![Uuid::from_bytes([m as u8; 16])],
        ..Default::default()
    };

    let control = {
        use messages::controller_registration::{Feature, Listener};
        messages::ControllerRegistrationRequest {
            controller_id: small,
            incarnation_id: Uuid::from_bytes([9; 16]),
            listeners: vec![Listener {
                name: "CONTROLLER".into(),
                host: "elsewhere".into(),
                port: m as u16,
                security_protocol: n as i16,
                ..Default::default()
            }],
            features: vec![Feature {
                name: "metadata.version".into(),
                min_supported_version: other as i16,
                max_supported_version: small as i16,
                ..Default::default()
            }],
            ..Default::default()
        }
    };

    let allocate = |broker_epoch| messages::AllocateProducerIdsRequest {
        broker_id: target.broker,
        broker_epoch,
        ..Default::default()
    };

    let assign = {
        use messages::assign_replicas_to_dirs::{
            RequestDirectoryData, RequestPartitionData, RequestTopicData,
        };
        let directory = |id| RequestDirectoryData {
            id,
            topics: vec![RequestTopicData {
                topic_id: target.topic,
                partitions: vec![RequestPartitionData {
                    partition_index: small,
                    ..Default::default()
                }],
                ..Default::default()
            }],
            ..Default::default()
        };
        messages::AssignReplicasToDirsRequest {
            broker_id: target.broker,
            broker_epoch: target.broker_epoch,
            directories: vec![
                directory(target.directory),
                directory(Uuid::from_bytes([n as u8; 16])),
            ],
            ..Default::default()
        }
    };

    vec![
        alter.into(),
        register.into(),
        valid_registration.into(),
        beat(n, m).into(),
        beat(target.broker_epoch, n).into(),
        control.into(),
        allocate(n).into(),
        allocate(target.broker_epoch).into(),
        assign.into(),
        messages::UnregisterBrokerRequest {
            // The target stays registered, because later requests use its broker epoch.
            broker_id: if small == target.broker { -1 } else { small },
            ..Default::default()
        }
        .into(),
    ]
}

/// Features and quotas.
fn feature_and_quota_requests(n: i64, m: i64) -> Vec<Request> {
    let features = {
        use messages::update_features::FeatureUpdateKey;
        let update = |feature: &str| FeatureUpdateKey {
            feature: feature.into(),
            max_version_level: n as i16,
            upgrade_type: m as i8,
            ..Default::default()
        };
        let names = ["group.version", "kraft.version", "unknown.feature"];
        messages::UpdateFeaturesRequest {
            feature_updates: names.map(update).to_vec(),
            timeout_ms: 5000,
            ..Default::default()
        }
    };
    let quotas = {
        use messages::alter_client_quotas::{EntityData, OpData, RequestEntryData};
        messages::AlterClientQuotasRequest {
            entries: vec![RequestEntryData {
                entity: vec![EntityData {
                    entity_type: "client-id".into(),
                    entity_name: (m % 2 == 0).then(|| m.to_string()),
                    ..Default::default()
                }],
                ops: vec![OpData {
                    key: "producer_byte_rate".into(),
                    value: f64::from_bits(n as u64),
                    remove: m % 3 == 0,
                    ..Default::default()
                }],
                ..Default::default()
            }],
            ..Default::default()
        }
    };
    vec![features.into(), quotas.into()]
}

/// Sends all requests to a node and waits until each has a response or a closed connection.
fn send_all(
    cluster: &mut TestCluster,
    node: NodeId,
    requests: &[Request],
) -> Result<(), TestCaseError> {
    let conns: Vec<ConnId> = requests
        .iter()
        .filter_map(|request| {
            let frame = try_frame(newest_version(request), 1, request)?;
            let conn = cluster.connect(node);
            cluster.send(conn, frame);
            Some(conn)
        })
        .collect();
    let is_done = |cluster: &TestCluster, conn: ConnId| {
        cluster.received_count(conn) > 0 || !cluster.is_open(conn)
    };
    cluster.run_until(TIMEOUT, |cluster| conns.iter().all(|conn| is_done(cluster, *conn)));
    for (conn, request) in conns.iter().zip(requests) {
        prop_assert!(is_done(cluster, *conn), "no response to {request:?}");
        cluster.close(*conn);
    }
    Ok(())
}

/// Asserts that the same controller is active in the same epoch, that there are no warnings, and
/// that all nodes agree.
fn assert_unaffected(cluster: &mut TestCluster, active: NodeId) -> Result<(), TestCaseError> {
    cluster.run_for(Duration::from_millis(100));
    prop_assert_eq!(cluster.active_controller(), Some(active));
    for id in cluster.ids() {
        prop_assert_eq!(cluster.failure(id), None);
        for event in cluster.take_events(id) {
            // The requests do register a controller with the id of a running one, which is right to
            // warn.
            if event.to_string().starts_with("another process registers as controller") {
                continue;
            }

            let bad = matches!(
                event,
                KafkaEvent::Node(NodeEvent::Warning(_))
                    | KafkaEvent::Node(NodeEvent::Fault(_))
                    | KafkaEvent::Node(NodeEvent::Inactive)
                    | KafkaEvent::Node(NodeEvent::QuorumLeader { .. })
            );
            prop_assert!(!bad, "{id}: {event}");
        }
    }
    let is_leader = cluster.published(active).unwrap();
    for id in cluster.ids() {
        let published = cluster.published(id).unwrap();
        if published.end == is_leader.end {
            prop_assert_eq!(&published.image, &is_leader.image, "on node {}", id);
        }
    }
    Ok(())
}

#[test]
fn extreme_numbers_are_rejected_or_applied_without_side_effects() {
    let number = prop_oneof![
        2 => Just(i64::MIN),
        2 => Just(i64::MAX),
        2 => Just(i64::from(i32::MIN)),
        2 => Just(i64::from(i32::MAX)),
        2 => Just(i64::from(i16::MAX)),
        4 => -3..3i64,
        2 => 10..13i64,
        1 => 100..104i64,
        2 => any::<i64>(),
    ];
    let (cluster, active) = TestCluster::running(3, 1);
    let cluster = RefCell::new(cluster);
    let mut runner = TestRunner::new(ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::with_cases(32)
    });
    runner
        .run(&(number.clone(), number), |(n, m)| {
            let mut cluster = cluster.borrow_mut();
            // Some requests fence the broker for a while.
            prop_assert_eq!(cluster.wait_until_ready(), active);
            if !cluster.has_topic(active, TOPIC) {
                let response = cluster.call(active, &create_topics_request(&[TOPIC])).unwrap();
                assert_eq!(first_topic_error(&response), ErrorCode::None);
                for id in cluster.ids() {
                    cluster.take_events(id);
                }
            }
            let target = Target::of(&cluster, active).unwrap();
            send_all(&mut cluster, active, &topic_requests(n, m))?;
            send_all(&mut cluster, broker(1), &topic_requests(m, n))?;
            send_all(&mut cluster, active, &broker_requests(&target, n, m))?;
            send_all(&mut cluster, active, &feature_and_quota_requests(n, m))?;
            send_all(&mut cluster, broker(1), &feature_and_quota_requests(m, n))?;
            assert_unaffected(&mut cluster, active)
        })
        .unwrap();
    // Some of the requests succeeded.
    let image = cluster.borrow().image(active).cloned().unwrap();
    assert!(image.topics().iter().count() > 3);
}
