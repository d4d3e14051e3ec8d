//! Metadata, versions 0 to 13.
//!
//! | Case | Response |
//! |---|---|
//! | the partition has no leader, or it is not registered | `LEADER_NOT_AVAILABLE`, leader −1, the current leader epoch |
//! | the leader does not have the client's listener | `LISTENER_NOT_FOUND` from version 6 on, before as above |
//! | version 0, a replica is fenced or does not have the listener | `REPLICA_NOT_AVAILABLE`, without this replica |
//! | unknown topic name | `UNKNOWN_TOPIC_OR_PARTITION`, or `INVALID_TOPIC_EXCEPTION` if the name is invalid |
//! | unknown topic id | `UNKNOWN_TOPIC_ID` |
//! | topic ids or missing names below version 12 | `INVALID_REQUEST` for each topic |
//! | the client may not describe the topic | omitted if all topics are requested, otherwise `TOPIC_AUTHORIZATION_FAILED` with only the requested name or id |
//!
//! The controller id in the response names a random unfenced broker, which forwards the requests
//! for the controller (KIP-590).

use std::collections::BTreeSet;

use quorate_metadata::{Partition, Topic};
use quorate_protocol::messages::metadata::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use quorate_protocol::messages::{MetadataRequest, MetadataResponse};
use quorate_types::{ErrorCode, NodeId, Rng, TopicId, Uuid};

use super::listener_view::{ListenerView, node_ids_to_wire};
use super::{
    AUTHORIZED_OPERATIONS_OMITTED, ClientContext, MetadataCache, is_internal_topic,
    missing_topic_error,
};

/// The response to Metadata, and the topics to create.
#[derive(Debug, Clone, PartialEq)]
pub struct MetadataResult {
    /// The response.
    pub response: MetadataResponse,
    /// The topics to create automatically, ascending. The response lists them as unknown.
    pub topics_to_create: Vec<String>,
}

/// The requested topics.
enum TopicFilter {
    All,
    Names(BTreeSet<String>),
    Ids(BTreeSet<TopicId>),
}

impl MetadataCache {
    /// Builds the response to Metadata. The result also lists the missing topics that you should
    /// ask the controller to create automatically.
    ///
    /// Clients cannot reach the controllers, so the response names a broker as the controller.
    /// `rng` chooses that broker.
    pub fn handle_metadata_request(
        &self,
        client: &ClientContext<'_>,
        request: &MetadataRequest,
        rng: &mut Rng,
    ) -> MetadataResult {
        let view = ListenerView::new(self.image(), client.listener);
        let has_cluster_operations =
            (8..=10).contains(&client.api_version) && request.include_cluster_authorized_operations;
        let mut result = MetadataResult {
            response: MetadataResponse {
                brokers: broker_responses(&view),
                cluster_id: Some(self.cluster_id.clone()),
                controller_id: NodeId::to_wire(self.random_unfenced_broker(rng)),
                cluster_authorized_operations: client
                    .cluster_authorized_operations(has_cluster_operations),
                ..Default::default()
            },
            topics_to_create: Vec::new(),
        };

        match topic_filter(request, client.api_version) {
            Ok(filter) => {
                let builder = TopicsBuilder { cache: self, view, client, request };
                builder.add_topics(filter, &mut result);
            }
            Err(error) => result.response = invalid_request_response(request, error),
        }
        result
    }

    /// A random unfenced broker. Clients send their administrative requests to it, so a node
    /// without a Kafka listener, such as a worker, is never chosen.
    pub(super) fn random_unfenced_broker(&self, rng: &mut Rng) -> Option<NodeId> {
        let unfenced: Vec<NodeId> = self
            .image()
            .brokers()
            .filter(|broker| !broker.fenced && !broker.endpoints.is_empty())
            .map(|broker| broker.id)
            .collect();
        unfenced.get(rng.index(unfenced.len())).copied()
    }
}

fn topic_filter(request: &MetadataRequest, version: i16) -> Result<TopicFilter, ErrorCode> {
    let Some(topics) = &request.topics else {
        return Ok(TopicFilter::All);
    };
    if topics.is_empty() && version == 0 {
        return Ok(TopicFilter::All);
    }

    let by_id = |topic: &Uuid| !topic.is_zero();
    if version < 12 && topics.iter().any(|topic| topic.name.is_none() || by_id(&topic.topic_id)) {
        return Err(ErrorCode::InvalidRequest);
    }

    // If one topic has an id, all topics without an id are ignored.
    if topics.iter().any(|topic| by_id(&topic.topic_id)) {
        let ids = topics.iter().map(|topic| topic.topic_id).filter(by_id);
        return Ok(TopicFilter::Ids(ids.map(TopicId).collect()));
    }
    Ok(TopicFilter::Names(topics.iter().filter_map(|topic| topic.name.clone()).collect()))
}

/// An invalid request: the error is set for each topic, and from version 13 on for the whole
/// response.
fn invalid_request_response(request: &MetadataRequest, error: ErrorCode) -> MetadataResponse {
    let topic = |topic: &quorate_protocol::messages::metadata::MetadataRequestTopic| {
        MetadataResponseTopic {
            error_code: error,
            name: Some(topic.name.clone().unwrap_or_default()),
            topic_id: topic.topic_id,
            ..Default::default()
        }
    };
    MetadataResponse {
        topics: request.topics.iter().flatten().map(topic).collect(),
        error_code: error,
        ..Default::default()
    }
}

fn broker_responses(view: &ListenerView<'_>) -> Vec<MetadataResponseBroker> {
    view.alive_brokers()
        .map(|(broker, listener)| MetadataResponseBroker {
            node_id: broker.id.0,
            host: listener.host.clone(),
            port: i32::from(listener.port),
            rack: broker.rack.as_deref().map(str::to_owned),
            ..Default::default()
        })
        .collect()
}

/// Builds the topics of a response.
struct TopicsBuilder<'a> {
    cache: &'a MetadataCache,
    view: ListenerView<'a>,
    client: &'a ClientContext<'a>,
    request: &'a MetadataRequest,
}

impl TopicsBuilder<'_> {
    fn add_topics(&self, filter: TopicFilter, result: &mut MetadataResult) {
        match filter {
            TopicFilter::All => {
                for topic in self.cache.image().topics().iter() {
                    if self.client.can_describe_topic(topic.name()) {
                        result.response.topics.push(self.topic_response(topic));
                    }
                }
            }

            TopicFilter::Ids(ids) => {
                for id in ids {
                    result.response.topics.push(self.describe_topic_by_id(id));
                }
            }

            TopicFilter::Names(names) => {
                for name in names {
                    let (topic, create) = self.describe_topic_by_name(&name);
                    result.response.topics.push(topic);
                    if create {
                        result.topics_to_create.push(name);
                    }
                }
            }
        }
    }

    fn describe_topic_by_id(&self, id: TopicId) -> MetadataResponseTopic {
        match self.cache.image().topics().by_id(id) {
            None => topic_error_response(ErrorCode::UnknownTopicId, None, id),
            Some(topic) if !self.client.can_describe_topic(topic.name()) => {
                topic_error_response(ErrorCode::TopicAuthorizationFailed, None, id)
            }
            Some(topic) => self.topic_response(topic),
        }
    }

    /// The topic, and whether to create it.
    fn describe_topic_by_name(&self, name: &str) -> (MetadataResponseTopic, bool) {
        let no_id = TopicId(Uuid::ZERO);
        let error = |error| topic_error_response(error, Some(name), no_id);

        // The permission is checked first, so the error does not tell whether the topic exists.
        if !self.client.can_describe_topic(name) {
            let topic = MetadataResponseTopic {
                is_internal: false,
                ..error(ErrorCode::TopicAuthorizationFailed)
            };
            return (topic, false);
        }
        if let Some(topic) = self.cache.image().topics().by_name(name) {
            return (self.topic_response(topic), false);
        }

        // A coordinator creates its own topic. If the topic were created here with the normal
        // defaults, retention would delete the coordinator's state.
        let missing = missing_topic_error(name);
        let create = missing == ErrorCode::UnknownTopicOrPartition
            && !is_internal_topic(name)
            && self.cache.config.auto_create_topics
            && self.request.allow_auto_topic_creation;
        if create && !self.client.can_create_topic(name) {
            return (error(ErrorCode::TopicAuthorizationFailed), false);
        }
        (error(missing), create)
    }

    fn topic_response(&self, topic: Topic<'_>) -> MetadataResponseTopic {
        let requested =
            self.client.api_version >= 8 && self.request.include_topic_authorized_operations;

        // The iterator does not know its length, and growing would copy a large list many times.
        let mut partitions = Vec::with_capacity(topic.partition_count());
        partitions.extend(
            topic.partitions().map(|(index, partition)| self.partition_response(index, &partition)),
        );

        MetadataResponseTopic {
            error_code: ErrorCode::None,
            name: Some(topic.name().to_string()),
            topic_id: topic.id().0,
            is_internal: is_internal_topic(topic.name()),
            partitions,
            topic_authorized_operations: if requested {
                self.client.authorizer.topic_operations(topic.name())
            } else {
                AUTHORIZED_OPERATIONS_OMITTED
            },
            ..Default::default()
        }
    }

    fn partition_response(&self, index: i32, partition: &Partition) -> MetadataResponsePartition {
        let leader = self.view.leader(partition);

        // Clients of version 0 expect every listed replica among the brokers of the response.
        let (replicas, isr) = match self.client.api_version {
            0 => (
                self.view.alive_broker_ids(&partition.replicas),
                self.view.alive_broker_ids(&partition.isr),
            ),
            _ => (node_ids_to_wire(&partition.replicas), node_ids_to_wire(&partition.isr)),
        };

        let is_complete =
            replicas.len() == partition.replicas.len() && isr.len() == partition.isr.len();
        let error_code = match leader {
            Err(reason) => reason.error_code(self.client.api_version),
            Ok(_) if !is_complete => ErrorCode::ReplicaNotAvailable,
            Ok(_) => ErrorCode::None,
        };

        MetadataResponsePartition {
            error_code,
            partition_index: index,
            leader_id: NodeId::to_wire(leader.ok()),
            leader_epoch: partition.leader_epoch.0,
            replica_nodes: replicas,
            isr_nodes: isr,
            offline_replicas: self.view.offline_replicas(partition),
            ..Default::default()
        }
    }
}

fn topic_error_response(
    error: ErrorCode,
    name: Option<&str>,
    id: TopicId,
) -> MetadataResponseTopic {
    MetadataResponseTopic {
        error_code: error,
        name: name.map(str::to_owned),
        topic_id: id.0,
        is_internal: name.is_some_and(is_internal_topic),
        topic_authorized_operations: AUTHORIZED_OPERATIONS_OMITTED,
        ..Default::default()
    }
}
