//! The operator, who sends requests about shards, topics and workers at any time. Many of them must
//! be refused.

use std::fmt;

use quorate_metadata::balancing::BrokerMark;
use quorate_metadata::shards::{SINGLE_OWNER_CONFIG, ShardPhase};
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_protocol::messages::alter_partition_reassignments::{
    ReassignablePartition, ReassignableTopic,
};
use quorate_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use quorate_protocol::messages::delete_topics::DeleteTopicState;
use quorate_protocol::messages::elect_leaders::TopicPartitions;
use quorate_protocol::messages::{
    AlterPartitionReassignmentsRequest, CreateTopicsRequest, DeleteTopicsRequest,
    ElectLeadersRequest, Request, UnregisterBrokerRequest,
};
use quorate_types::{LeaderEpoch, NodeId, Rng, TopicId};

use crate::kafka::marks;

/// The topic that is never deleted.
pub(super) const TOPIC: &str = "shards";

/// The names of the topics that come and go begin with this.
const TEMPORARY_TOPIC: &str = "temporary";

/// The temporary topic that a fault deletes and creates again.
pub(super) const RECREATED_TOPIC: &str = "temporary-recreated";

const REQUEST_TIMEOUT_MS: i32 = 1000;
const UNCLEAN_ELECTION: i8 = 1;

/// A shard in the metadata.
#[derive(Debug)]
pub(super) struct Shard<'a> {
    pub(super) id: PartitionId,
    pub(super) topic: &'a str,
    pub(super) epoch: LeaderEpoch,
    pub(super) phase: ShardPhase,
    pub(super) is_quarantined: bool,
}

impl fmt::Display for Shard<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{} ({:?})", self.topic, self.id.index, self.phase)
    }
}

/// The shards of all single-owner topics.
pub(super) fn all_shards(image: &MetadataImage) -> Vec<Shard<'_>> {
    let mut shards = Vec::new();
    for topic in image.topics().iter().filter(|topic| topic.is_single_owner()) {
        for (index, partition) in topic.partitions() {
            let id = PartitionId::new(topic.id(), index);
            let phase = ShardPhase::of(&partition);
            let is_quarantined = phase == ShardPhase::Unowned
                && image.shard_failure(id).is_some_and(|failure| failure.is_quarantined());
            let epoch = partition.leader_epoch;
            shards.push(Shard { id, topic: topic.name(), epoch, phase, is_quarantined });
        }
    }
    shards
}

#[derive(Debug)]
pub(super) struct Operator {
    pub(super) reuses_topic_names: bool,
    pub(super) created_topic_count: u32,
}

impl Operator {
    /// A random request, and its line for the trace.
    pub(super) fn next_request(
        &mut self,
        rng: &mut Rng,
        image: &MetadataImage,
    ) -> Option<(Request, String)> {
        let shards = all_shards(image);
        let workers: Vec<_> = image.brokers().map(|broker| broker.id).collect();
        let shard = choose(rng, &shards)?;
        let worker = *choose(rng, &workers)?;
        let name = |shard: &Shard<'_>| format!("{}-{}", shard.topic, shard.id.index);

        Some(match rng.below(17) {
            0 => self.create_or_delete_topic(rng, image),
            1 | 2 => {
                let request = UnregisterBrokerRequest { broker_id: worker.0, ..Default::default() };
                (request.into(), format!("unregisters {worker}"))
            }
            // The end of the run counts the shards that are quarantined, and retries them.
            3 if !shard.is_quarantined => (retry_request(shard), format!("elects {}", name(shard))),
            4..=7 => {
                let moving: Vec<_> =
                    shards.iter().filter(|shard| shard.phase.target().is_some()).collect();
                let shard = choose(rng, &moving)?;
                (move_request(shard, None), format!("cancels the move of {}", name(shard)))
            }
            8 => {
                let mark = [BrokerMark::Drain, BrokerMark::Demote][rng.index(2)];
                marks::random_request(rng, worker, mark)
            }
            _ if shard.is_quarantined => return None,
            _ => (move_request(shard, Some(worker)), format!("moves {} to {worker}", name(shard))),
        })
    }

    fn create_or_delete_topic(
        &mut self,
        rng: &mut Rng,
        image: &MetadataImage,
    ) -> (Request, String) {
        if let Some(topic) =
            image.topics().iter().find(|topic| topic.name().starts_with(TEMPORARY_TOPIC))
        {
            return (delete_request(topic.id()), format!("deletes {}", topic.name()));
        }

        self.created_topic_count += u32::from(!self.reuses_topic_names);
        let name = format!("{TEMPORARY_TOPIC}{}", self.created_topic_count);
        (create_request(&name, 1 + rng.index(3) as i32, None), format!("creates {name}"))
    }
}

/// A random item, if there is one.
pub(super) fn choose<'a, T>(rng: &mut Rng, items: &'a [T]) -> Option<&'a T> {
    items.get(rng.index(items.len().max(1)))
}

/// The request for a single-owner topic, perhaps with one more configuration.
pub(super) fn create_request(
    name: &str,
    shard_count: i32,
    config: Option<(&str, &str)>,
) -> Request {
    let configs = [(SINGLE_OWNER_CONFIG, "true")].into_iter().chain(config);
    let configs = configs.map(|(name, value)| CreatableTopicConfig {
        name: name.to_owned(),
        value: Some(value.to_owned()),
        ..Default::default()
    });
    let topics = vec![CreatableTopic {
        name: name.to_owned(),
        num_partitions: shard_count,
        replication_factor: 1,
        configs: configs.collect(),
        ..Default::default()
    }];
    CreateTopicsRequest { topics, timeout_ms: REQUEST_TIMEOUT_MS, ..Default::default() }.into()
}

pub(super) fn delete_request(topic: TopicId) -> Request {
    let topics = vec![DeleteTopicState { topic_id: topic.0, ..Default::default() }];
    DeleteTopicsRequest { topics, timeout_ms: REQUEST_TIMEOUT_MS, ..Default::default() }.into()
}

/// Without a target, it cancels the move.
fn move_request(shard: &Shard<'_>, target: Option<NodeId>) -> Request {
    let partitions = vec![ReassignablePartition {
        partition_index: shard.id.index,
        replicas: target.map(|target| vec![target.0]),
        ..Default::default()
    }];
    let topics =
        vec![ReassignableTopic { name: shard.topic.to_owned(), partitions, ..Default::default() }];
    let timeout_ms = REQUEST_TIMEOUT_MS;
    AlterPartitionReassignmentsRequest { topics, timeout_ms, ..Default::default() }.into()
}

/// The request that gives an unowned shard to a worker, also if it is quarantined.
pub(super) fn retry_request(shard: &Shard<'_>) -> Request {
    let topic = shard.topic.to_owned();
    let partitions = vec![shard.id.index];
    let request = ElectLeadersRequest {
        election_type: UNCLEAN_ELECTION,
        topic_partitions: Some(vec![TopicPartitions { topic, partitions, ..Default::default() }]),
        timeout_ms: REQUEST_TIMEOUT_MS,
        ..Default::default()
    };
    request.into()
}
