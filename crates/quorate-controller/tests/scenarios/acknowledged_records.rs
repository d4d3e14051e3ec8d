//! No clean election loses acknowledged records (KIP-966).
//!
//! A model has the logs of all replicas. Whenever a partition has a leader and enough in-sync
//! replicas, a record is written and acknowledged, which adds it to the log of every ISR member. A
//! broker loses its logs in an unclean shutdown, and a replica its log if it starts empty in
//! another directory. An in-sync replica has caught up before.

use std::collections::BTreeMap;

use proptest::prelude::*;
use quorate_metadata::{LeaderRecovery, MetadataImage, Partition, PartitionId};
use quorate_protocol::messages::BrokerHeartbeatRequest;
use quorate_types::{BrokerEpoch, NodeId};

use crate::cluster::TestController;
use crate::properties::{ClusterEvent, TOPIC_NAMES, any_event, apply_event, started_cluster};

/// Few brokers, so that many events concern the same one.
const BROKER_COUNT: i32 = 3;

/// The replicas' logs of one partition.
#[derive(Debug, Default)]
struct PartitionLogs {
    /// The number of acknowledged records.
    acknowledged: u64,
    /// The number of acknowledged records in each broker's log.
    replicated: BTreeMap<NodeId, u64>,
}

impl PartitionLogs {
    fn has_all_acknowledged(&self, node: NodeId) -> bool {
        self.replicated.get(&node).copied().unwrap_or(0) == self.acknowledged
    }
}

type ModelLogs = BTreeMap<PartitionId, PartitionLogs>;

fn all_partitions(image: &MetadataImage) -> Vec<(PartitionId, Partition)> {
    let of_topic = |topic: quorate_metadata::Topic<'_>| {
        let id = topic.id();
        topic
            .partitions()
            .map(|(index, partition)| (PartitionId::new(id, index), partition))
            .collect::<Vec<_>>()
    };
    image.topics().iter().flat_map(of_topic).collect()
}

fn broker_epoch(image: &MetadataImage, node: NodeId) -> Option<BrokerEpoch> {
    image.broker(node).map(|broker| broker.epoch)
}

/// Removes the logs that were lost before the event.
fn remove_lost_logs(
    model: &mut ModelLogs,
    event: &ClusterEvent,
    before: &MetadataImage,
    after: &MetadataImage,
) {
    match *event {
        ClusterEvent::Register { broker, clean, .. } => {
            let broker = NodeId(broker);
            if !clean && broker_epoch(before, broker) != broker_epoch(after, broker) {
                for logs in model.values_mut() {
                    logs.replicated.remove(&broker);
                }
            }
        }
        ClusterEvent::Assign { broker, .. } => {
            let broker = NodeId(broker);
            let Some(registered) = before.broker(broker) else {
                return;
            };
            for (id, partition) in all_partitions(after) {
                let was = before.topics().partition(id);
                let was = was.filter(|was| !was.is_in_isr(broker));
                let was = was.and_then(|was| was.directory(broker));
                let is_new = was.is_some_and(|was| !registered.has_online_dir(was));
                if is_new && was != partition.directory(broker) {
                    model.entry(id).or_default().replicated.remove(&broker);
                }
            }
        }
        _ => {}
    }
}

/// Checks new leaders, and writes a record to every available partition.
fn check_leaders_and_write(
    model: &mut ModelLogs,
    event: &ClusterEvent,
    before: &MetadataImage,
    cluster: &TestController,
) {
    let image = cluster.image();
    for (id, partition) in all_partitions(image) {
        let logs = model.entry(id).or_default();

        // A leader only proposes replicas that have caught up.
        if matches!(event, ClusterEvent::AlterIsr { .. }) {
            for member in &partition.isr {
                logs.replicated.insert(*member, logs.acknowledged);
            }
        }

        let Some(leader) = partition.leader else {
            continue;
        };

        // An unclean election may lose records, so the new leader's log counts from then on.
        let was = before.topics().partition(id);
        let is_elected = was.is_some_and(|was| was.leader != partition.leader);
        if is_elected && partition.leader_recovery == LeaderRecovery::Recovering {
            logs.acknowledged = logs.replicated.get(&leader).copied().unwrap_or(0);
        } else if is_elected {
            assert!(
                logs.has_all_acknowledged(leader),
                "{event:?} elected {leader} of {partition:?}, which lacks acknowledged records: {logs:?}"
            );
        }

        // A write is acknowledged only with enough in-sync replicas.
        let topic = image.topics().by_id(id.topic).expect("the topic exists");
        let configured = image.configs().topic_config(topic.name(), "min.insync.replicas");
        let min_isr = configured.map_or(1, |value| value.parse().expect("a number"));
        if partition.isr.len() >= partition.replicas.len().min(min_isr) {
            logs.acknowledged += 1;
            for member in &partition.isr {
                logs.replicated.insert(*member, logs.acknowledged);
            }
        }
    }
}

/// Lets the broker's session expire, but no other session.
fn expire_session(cluster: &mut TestController, broker: i32) {
    for _ in 0..4 {
        cluster.advance_time(2500);
        for other in (1..=BROKER_COUNT).filter(|other| *other != broker) {
            let node = cluster.image().broker(NodeId(other));
            let beat = BrokerHeartbeatRequest {
                want_fence: node.is_none_or(|node| node.fenced),
                ..cluster.heartbeat_request(other)
            };
            cluster.send_heartbeat(beat);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn cleanly_elected_leaders_have_all_acknowledged_records(
        events in proptest::collection::vec(any_event(BROKER_COUNT, 1), 1..120)
    ) {
        let mut cluster = started_cluster(29, BROKER_COUNT);
        let mut model = ModelLogs::new();
        for event in events {
            if let ClusterEvent::Register { broker, .. } = event {
                let before = cluster.image().clone();
                expire_session(&mut cluster, broker);
                check_leaders_and_write(&mut model, &event, &before, &cluster);
            }
            let before = cluster.image().clone();
            apply_event(&mut cluster, event.clone());
            remove_lost_logs(&mut model, &event, &before, cluster.image());
            check_leaders_and_write(&mut model, &event, &before, &cluster);
        }
    }
}

/// Removes events that lose records. A change of `min.insync.replicas` would clear the ELR.
fn replace_data_loss_event(event: ClusterEvent) -> ClusterEvent {
    match event {
        ClusterEvent::Register { broker, .. } | ClusterEvent::Unregister { broker } => {
            clean_restart_event(broker)
        }
        ClusterEvent::Configure { .. } => ClusterEvent::FailOver,
        other => other,
    }
}

/// Whether the event starts a replica anew because its directory has failed, while no other replica
/// is known to be complete. A partition that has lost its last copy must stay offline.
fn replaces_last_copy(image: &MetadataImage, event: &ClusterEvent) -> bool {
    let ClusterEvent::Assign { topic, broker, .. } = *event else {
        return false;
    };
    let broker = image.broker(NodeId(broker)).expect("no broker is unregistered");
    let topic = image.topics().by_name(TOPIC_NAMES[topic]);

    topic
        .and_then(|topic| topic.partition(0))
        .filter(|partition| partition.leader.is_none())
        .filter(|partition| partition.elr.iter().all(|node| *node == broker.id))
        .and_then(|partition| partition.directory(broker.id))
        .is_some_and(|directory| !directory.is_reserved() && !broker.has_online_dir(directory))
}

/// Restarts the broker after a clean shutdown.
fn clean_restart_event(broker: i32) -> ClusterEvent {
    ClusterEvent::Register { broker, clean: true, without: None }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn every_partition_has_a_leader_when_all_brokers_are_back(
        events in proptest::collection::vec(any_event(BROKER_COUNT, 1), 1..120)
    ) {
        let mut cluster = started_cluster(29, BROKER_COUNT);
        let restarts = (1..=BROKER_COUNT).map(clean_restart_event);
        for event in events.into_iter().map(replace_data_loss_event).chain(restarts) {
            if let ClusterEvent::Register { broker, .. } = event {
                expire_session(&mut cluster, broker);
            }
            if !replaces_last_copy(cluster.image(), &event) {
                apply_event(&mut cluster, event);
            }
        }
        for broker in 1..=BROKER_COUNT {
            cluster.unfence_broker(broker);
        }
        for (_, partition) in all_partitions(cluster.image()) {
            prop_assert!(partition.leader.is_some(), "{partition:?}");
        }
    }
}
