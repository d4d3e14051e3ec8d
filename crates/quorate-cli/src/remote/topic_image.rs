//! Describes topics from the metadata of a controller, which also has the phases and the owners of
//! shards.

use quorate::broker::cache::is_internal_topic;
use quorate::metadata::shards::ShardPhase;
use quorate::metadata::{MetadataImage, PartitionId, Topic};
use quorate::protocol::messages::describe_topic_partitions::{
    DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};
use quorate::types::{DirectoryId, NodeId};
use serde::Serialize;

use super::format_table;

/// A topic with replicas, as a broker describes it.
pub fn describe_replicas(
    image: &MetadataImage,
    topic: Topic<'_>,
) -> DescribeTopicPartitionsResponseTopic {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
    let partitions = topic.partitions().map(|(index, partition)| {
        let is_online = |id: NodeId| {
            let directory = partition.directory(id).unwrap_or(DirectoryId::UNASSIGNED);
            image
                .broker(id)
                .is_some_and(|broker| !broker.fenced && broker.has_online_dir(directory))
        };
        let offline = partition.replicas.iter().filter(|id| !is_online(**id));
        DescribeTopicPartitionsResponsePartition {
            partition_index: index,
            leader_id: NodeId::to_wire(partition.leader),
            leader_epoch: partition.leader_epoch.0,
            replica_nodes: ids(&partition.replicas),
            isr_nodes: ids(&partition.isr),
            eligible_leader_replicas: Some(ids(&partition.elr)),
            last_known_elr: Some(ids(&partition.last_known_elr)),
            offline_replicas: offline.map(|id| id.0).collect(),
            ..Default::default()
        }
    });
    DescribeTopicPartitionsResponseTopic {
        name: Some(topic.name().to_string()),
        topic_id: topic.id().0,
        is_internal: is_internal_topic(topic.name()),
        partitions: partitions.collect(),
        ..Default::default()
    }
}

/// A single-owner topic.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ShardedTopic {
    id: String,
    is_being_deleted: bool,
    name: String,
    shards: Vec<Shard>,
}

#[derive(Serialize)]
struct Shard {
    /// The owner's address.
    address: Option<String>,
    epoch: i32,
    failure: Option<String>,
    owner: Option<i32>,
    phase: &'static str,
    shard: i32,
    target: Option<i32>,
}

impl ShardedTopic {
    pub fn new(image: &MetadataImage, topic: Topic<'_>) -> ShardedTopic {
        let shards = topic.partitions().map(|(index, shard)| {
            let phase = ShardPhase::of(&shard);
            let worker = phase.owner().and_then(|owner| image.broker(owner));
            let failure = image.shard_failure(PartitionId::new(topic.id(), index));
            Shard {
                address: worker.and_then(|worker| image.display_address(worker.id)),
                epoch: shard.leader_epoch.0,
                failure: failure.map(|failure| failure.to_string()),
                owner: phase.owner().map(|id| id.0),
                phase: phase.name(),
                shard: index,
                target: phase.target().map(|id| id.0),
            }
        });
        ShardedTopic {
            id: topic.id().to_string(),
            is_being_deleted: image.is_being_deleted(topic.id()),
            name: topic.name().to_string(),
            shards: shards.collect(),
        }
    }

    pub fn text(&self) -> String {
        let ShardedTopic { id, name, shards, .. } = self;
        let deletion = if self.is_being_deleted { ", being deleted" } else { "" };
        let head = format!("{name}  id {id}, {} shards, single owner{deletion}\n", shards.len());

        let cell = |text: Option<String>| text.unwrap_or_else(|| "–".to_owned());
        let columns = ["  Shard", "Phase", "Owner", "Address", "Epoch", "Target", "Failure"];
        let mut rows = vec![columns.map(str::to_owned).to_vec()];
        rows.extend(shards.iter().map(|shard| {
            vec![
                format!("  {}", shard.shard),
                shard.phase.to_owned(),
                cell(shard.owner.map(|id| id.to_string())),
                cell(shard.address.clone()),
                shard.epoch.to_string(),
                cell(shard.target.map(|id| id.to_string())),
                cell(shard.failure.clone()),
            ]
        }));
        head + &format_table(&rows)
    }
}
