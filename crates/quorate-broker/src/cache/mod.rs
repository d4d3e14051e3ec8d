//! The requests of clients that a broker handles with its image: Metadata, DescribeCluster,
//! DescribeTopicPartitions and ApiVersions. FindCoordinator always gets an error.
//!
//! Each response is a function of the last published image and the request. Nothing here waits,
//! sends requests or changes metadata. The image is only replaced by newer images, so a client
//! never sees older metadata than before.
//!
//! The active controller handles changes. Topic configurations are handled elsewhere, because they
//! need the definitions of all configuration keys. Permissions are an argument, the
//! [`ClientAuthorizer`].

pub(crate) mod api_versions;
mod describe_cluster;
mod describe_topic_partitions;
mod find_coordinator;
mod listener_view;
mod metadata;
#[cfg(test)]
mod tests;

use quorate_metadata::authorizer::ClientAuthorizer;
use quorate_metadata::{AclOperation, Delta, MetadataImage, MetadataPublisher, check_topic_name};
use quorate_types::{ErrorCode, Offset};

pub use api_versions::ApiVersionManager;
pub use find_coordinator::find_coordinator;
pub use metadata::MetadataResult;

/// The value of "authorized operations" in a response if the client did not request them.
const AUTHORIZED_OPERATIONS_OMITTED: i32 = i32::MIN;

/// Whether this is one of Kafka's internal topics, such as `__consumer_offsets`.
pub fn is_internal_topic(name: &str) -> bool {
    matches!(name, "__consumer_offsets" | "__transaction_state" | "__share_group_state")
}

/// The error for a topic that does not exist.
fn missing_topic_error(name: &str) -> ErrorCode {
    match check_topic_name(name) {
        Ok(()) => ErrorCode::UnknownTopicOrPartition,
        Err(_) => ErrorCode::InvalidTopicException,
    }
}

/// The client of a request.
#[derive(Debug, Clone)]
pub struct ClientContext<'a> {
    /// The client's listener. Responses contain the endpoints of brokers on this listener.
    pub listener: &'a str,
    /// The version of the request.
    pub api_version: i16,
    /// The client's permissions.
    pub authorizer: ClientAuthorizer<'a>,
}

impl<'a> ClientContext<'a> {
    /// A client with all permissions.
    pub fn unrestricted(listener: &'a str, version: i16) -> ClientContext<'a> {
        ClientContext { listener, api_version: version, authorizer: ClientAuthorizer::allow_all() }
    }

    /// The allowed operations on the cluster for a response, if the client has requested them.
    fn cluster_authorized_operations(&self, is_requested: bool) -> i32 {
        match is_requested {
            true => self.authorizer.cluster_operations(),
            false => AUTHORIZED_OPERATIONS_OMITTED,
        }
    }

    /// Without this permission, the topic does not exist for the client.
    fn can_describe_topic(&self, topic: &str) -> bool {
        self.authorizer.allows_topic(AclOperation::DESCRIBE, topic)
    }

    fn can_create_topic(&self, topic: &str) -> bool {
        self.authorizer.allows_cluster(AclOperation::CREATE)
            || self.authorizer.allows_topic(AclOperation::CREATE, topic)
    }
}

/// Settings of the metadata cache.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MetadataCacheConfig {
    /// `auto.create.topics.enable`
    pub auto_create_topics: bool,
    /// `max.request.partition.size.limit`: the maximum number of partitions in a
    /// DescribeTopicPartitions response.
    pub max_partitions_per_response: i32,
}

impl Default for MetadataCacheConfig {
    fn default() -> MetadataCacheConfig {
        MetadataCacheConfig { auto_create_topics: true, max_partitions_per_response: 2000 }
    }
}

/// A broker's metadata: the last published image.
#[derive(Debug, Clone)]
#[doc(alias = "KRaftMetadataCache")]
pub struct MetadataCache {
    cluster_id: String,
    config: MetadataCacheConfig,
    image: MetadataImage,
    end: Offset,
}

/// Replaces the image from which the cache responds.
impl MetadataPublisher for MetadataCache {
    fn on_metadata_update(&mut self, _: &Delta, image: &MetadataImage, end: Offset) {
        self.image = image.clone();
        self.end = end;
    }
}

impl MetadataCache {
    /// An empty cache.
    pub fn new(cluster_id: &str, config: MetadataCacheConfig) -> MetadataCache {
        MetadataCache {
            cluster_id: cluster_id.to_owned(),
            config,
            image: MetadataImage::default(),
            end: Offset::ZERO,
        }
    }

    /// The image.
    pub fn image(&self) -> &MetadataImage {
        &self.image
    }

    /// The offset after the last record that the image contains.
    pub fn end(&self) -> Offset {
        self.end
    }

    /// The cluster id.
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }
}
