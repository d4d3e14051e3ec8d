//! DescribeTopicPartitions (KIP-966): topics in pages, with the ELR of their partitions.
//!
//! Topics are sorted by name. A response has a limited number of partitions. Its cursor names the
//! first partition of the next page, which may be deleted before the next request. The response
//! never sets an error code on a partition.

use std::collections::BTreeSet;

use quorate_metadata::{Partition, Topic};
use quorate_protocol::messages::describe_topic_partitions::{
    Cursor, DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};
use quorate_protocol::messages::{DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse};
use quorate_types::{ErrorCode, NodeId};

use super::listener_view::{ListenerView, node_ids_to_wire};
use super::{
    AUTHORIZED_OPERATIONS_OMITTED, ClientContext, MetadataCache, is_internal_topic,
    missing_topic_error,
};

/// A page ends after this many topics that do not exist. They have no partitions, but each costs
/// eight checks of permissions.
const MAX_UNKNOWN_TOPICS: usize = 2_000;

impl MetadataCache {
    /// Handles DescribeTopicPartitions.
    pub fn describe_topic_partitions(
        &self,
        client: &ClientContext<'_>,
        request: &DescribeTopicPartitionsRequest,
    ) -> DescribeTopicPartitionsResponse {
        let (first_topic, first_partition) = match &request.cursor {
            Some(cursor) => (cursor.topic_name.as_str(), cursor.partition_index),
            None => ("", 0),
        };
        let requested: BTreeSet<&str> =
            request.topics.iter().map(|topic| topic.name.as_str()).collect();
        let is_cursor_requested =
            request.cursor.is_none() || requested.is_empty() || requested.contains(first_topic);
        if first_partition < 0 || !is_cursor_requested {
            return invalid_cursor_response(request);
        }

        // A page has room for at least one partition, or a client would never get to the end.
        let limit = request.response_partition_limit.min(self.config.max_partitions_per_response);
        let mut page = TopicsPage {
            view: ListenerView::new(self.image(), client.listener),
            client,
            remaining_partitions: usize::try_from(limit).unwrap_or(0).max(1),
            unknown_count: 0,
            response: DescribeTopicPartitionsResponse::default(),
        };
        let start = |name: &str| {
            if name == first_topic { first_partition } else { 0 }
        };

        if requested.is_empty() {
            for topic in self.image().topics().iter_from(first_topic) {
                if client.can_describe_topic(topic.name())
                    && !page.add_topic(topic, start(topic.name()))
                {
                    break;
                }
            }
        } else {
            self.add_named_topics(&mut page, requested.range(first_topic..), start);
        }
        page.response
    }

    /// Topics that the client may not describe come last and have no details.
    fn add_named_topics<'a>(
        &self,
        page: &mut TopicsPage<'_>,
        names: impl Iterator<Item = &'a &'a str>,
        start: impl Fn(&str) -> i32,
    ) {
        let (allowed, denied): (Vec<&str>, Vec<&str>) =
            names.partition(|name| page.client.can_describe_topic(name));
        for name in allowed {
            let has_room = match self.image().topics().by_name(name) {
                Some(topic) => page.add_topic(topic, start(name)),
                None => page.add_unknown_topic(name),
            };
            if !has_room {
                break;
            }
        }

        for name in denied {
            let mut topic = topic_without_partitions(name, ErrorCode::TopicAuthorizationFailed);
            topic.is_internal = false;
            page.response.topics.push(topic);
        }
    }
}

/// The response that is being built.
struct TopicsPage<'a> {
    view: ListenerView<'a>,
    client: &'a ClientContext<'a>,
    /// The number of partitions that still fit.
    remaining_partitions: usize,
    unknown_count: usize,
    response: DescribeTopicPartitionsResponse,
}

impl TopicsPage<'_> {
    /// Adds a topic's partitions from `first` on. Returns false if the page is full.
    fn add_topic(&mut self, topic: Topic<'_>, first: i32) -> bool {
        if self.end_page_if_full(topic.name()) {
            return false;
        }

        let mut rest = topic.partitions_from(first);
        let partitions: Vec<_> = rest
            .by_ref()
            .take(self.remaining_partitions)
            .map(|(index, partition)| self.describe_partition(index, &partition))
            .collect();
        self.remaining_partitions -= partitions.len();
        self.response.topics.push(DescribeTopicPartitionsResponseTopic {
            error_code: ErrorCode::None,
            name: Some(topic.name().to_string()),
            topic_id: topic.id().0,
            is_internal: is_internal_topic(topic.name()),
            partitions,
            topic_authorized_operations: self.client.authorizer.topic_operations(topic.name()),
            ..Default::default()
        });

        match rest.next() {
            None => true,
            Some((next, _)) => {
                self.response.next_cursor = Some(cursor_at(topic.name(), next));
                false
            }
        }
    }

    fn add_unknown_topic(&mut self, name: &str) -> bool {
        if self.end_page_if_full(name) {
            return false;
        }
        let mut topic = topic_without_partitions(name, missing_topic_error(name));
        topic.topic_authorized_operations = self.client.authorizer.topic_operations(name);
        self.response.topics.push(topic);
        self.unknown_count += 1;
        true
    }

    /// Whether the page is full. If so, the next page starts with this topic.
    fn end_page_if_full(&mut self, name: &str) -> bool {
        let is_full = self.remaining_partitions == 0 || self.unknown_count == MAX_UNKNOWN_TOPICS;
        if is_full {
            self.response.next_cursor = Some(cursor_at(name, 0));
        }
        is_full
    }

    fn describe_partition(
        &self,
        index: i32,
        partition: &Partition,
    ) -> DescribeTopicPartitionsResponsePartition {
        DescribeTopicPartitionsResponsePartition {
            error_code: ErrorCode::None,
            partition_index: index,
            leader_id: NodeId::to_wire(self.view.leader(partition).ok()),
            leader_epoch: partition.leader_epoch.0,
            replica_nodes: node_ids_to_wire(&partition.replicas),
            isr_nodes: node_ids_to_wire(&partition.isr),
            eligible_leader_replicas: Some(node_ids_to_wire(&partition.elr)),
            last_known_elr: Some(node_ids_to_wire(&partition.last_known_elr)),
            offline_replicas: self.view.offline_replicas(partition),
            ..Default::default()
        }
    }
}

fn cursor_at(topic: &str, partition: i32) -> Cursor {
    Cursor { topic_name: topic.to_owned(), partition_index: partition, ..Default::default() }
}

fn topic_without_partitions(name: &str, error: ErrorCode) -> DescribeTopicPartitionsResponseTopic {
    DescribeTopicPartitionsResponseTopic {
        error_code: error,
        name: Some(name.to_owned()),
        is_internal: is_internal_topic(name),
        topic_authorized_operations: AUTHORIZED_OPERATIONS_OMITTED,
        ..Default::default()
    }
}

/// The response to an invalid cursor: an error for each requested topic.
fn invalid_cursor_response(
    request: &DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let error = |name: &str| DescribeTopicPartitionsResponseTopic {
        is_internal: false,
        ..topic_without_partitions(name, ErrorCode::InvalidRequest)
    };
    DescribeTopicPartitionsResponse {
        topics: request.topics.iter().map(|topic| error(&topic.name)).collect(),
        ..Default::default()
    }
}
