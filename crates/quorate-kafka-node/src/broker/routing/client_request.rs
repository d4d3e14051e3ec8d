//! A request with its client and that client's permissions.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use quorate_controller::__private::TopicConfigResolver;
use quorate_metadata::authorizer::{CLUSTER_NAME, ClientAuthorizer, Principal};
use quorate_metadata::{AclOperation, MetadataImage, ResourceType};
use quorate_protocol::codec::{DecodeError, EncodeError, Reader};
use quorate_protocol::messages::{ApiKey, Request, RequestHeader, Response};
use quorate_types::MonoTime;

use super::RequestRouter;
use crate::audit::MissingPermission;
use crate::controller::request_limits::MAX_ENTRIES;

/// The client of a connection.
#[derive(Debug, Clone)]
pub(super) struct ConnectedClient {
    pub(super) principal: Principal,
    pub(super) is_token_authenticated: bool,
    /// Its IP address, as 4 or 16 bytes.
    pub(super) address: Bytes,
    /// The address in the form that ACLs use.
    pub(super) host: String,
    pub(super) listener: String,
}

/// A request of an authenticated client, with the metadata and the ACLs at the time of its arrival.
///
/// Nothing in the request's body has been checked. The handler must check the permission for each
/// topic in the request. [`authorize`](Self::authorize) and the methods `can_…` report each denial
/// as an [audit event](crate::audit) of the broker, with a rate limit.
#[derive(Clone)]
pub struct ClientRequest {
    pub(super) router: Arc<RequestRouter>,
    pub(super) client: Arc<ConnectedClient>,
    pub(super) header: RequestHeader,
    pub(super) frame: Bytes,
    pub(super) body_start: usize,
    pub(super) received_at: MonoTime,
}

impl ClientRequest {
    /// The API.
    pub fn api(&self) -> ApiKey {
        ApiKey::from_code(self.header.api_key)
    }

    /// The version of the request and of its response.
    pub fn version(&self) -> i16 {
        self.header.api_version
    }

    /// The header.
    pub fn header(&self) -> &RequestHeader {
        &self.header
    }

    /// The header and the body, without the length prefix.
    pub fn frame(&self) -> &Bytes {
        &self.frame
    }

    /// The body, for another decoder such as the crate `kafka-protocol`. It is not copied.
    pub fn body(&self) -> Bytes {
        self.frame.slice(self.body_start..)
    }

    /// Decodes the body. Its records are slices of the frame.
    ///
    /// # Errors
    /// If the body is malformed, or `quorate_protocol` does not know the API or the version. Also
    /// if the request has more than 100,000 topics, partitions and other entries, unless it is a
    /// follower's Fetch. Close the connection then.
    pub fn decode(&self) -> Result<Request, DecodeError> {
        // A follower may have any number of partitions. A small request has few entries, whoever
        // sends it.
        let is_of_follower = self.api() == ApiKey::Fetch
            && self.frame.len() > MAX_ENTRIES
            && self.authorizer().allows_cluster(AclOperation::CLUSTER_ACTION);
        let max_entries = if is_of_follower { usize::MAX } else { MAX_ENTRIES };

        let body = self.body();
        let mut reader = Reader::from_shared(&body).with_max_entries(max_entries);
        Request::decode(self.api(), self.version(), &mut reader)
    }

    /// The frame of a response to this request, without the length prefix.
    ///
    /// # Errors
    /// If the version of the request cannot contain the response.
    pub fn encode_response(&self, response: impl Into<Response>) -> Result<Bytes, EncodeError> {
        response.into().to_frame(self.version(), self.header.correlation_id)
    }

    /// When the request was routed, on the broker's clock.
    pub fn received_at(&self) -> MonoTime {
        self.received_at
    }

    /// The client's principal.
    pub fn principal(&self) -> &Principal {
        &self.client.principal
    }

    /// The name of the listener that the client is connected to.
    pub fn listener(&self) -> &str {
        &self.client.listener
    }

    /// The metadata, for example to find the name of a topic id.
    pub fn metadata(&self) -> &MetadataImage {
        self.router.cache.image()
    }

    /// The value of a topic's configuration that DescribeConfigs reports: the topic's own, or else
    /// the default of the broker, of the cluster or of Kafka. `None` if the key is unknown or has
    /// no value.
    pub fn topic_config(&self, topic: &str, key: &str) -> Option<String> {
        let router = &self.router;
        let image = self.metadata();
        let key = router.config.topic_config_keys.get(key)?;
        let own = image.configs().topic_config(topic, key.name);

        let resolver = TopicConfigResolver::new(image, router.node, &router.static_configs);
        key.parse(&resolver.effective_config_with_own_value(key, own).value?).ok()
    }

    /// All permissions of the client. The checks of this authorizer report no denial, so use it to
    /// filter a listing, or to try a permission that has an alternative.
    pub fn authorizer(&self) -> ClientAuthorizer<'_> {
        self.router.authorizer_for(&self.client)
    }

    /// Whether the client may perform `operation` on a resource, such as a group. A denial is
    /// reported.
    pub fn authorize(
        &self,
        operation: AclOperation,
        resource_type: ResourceType,
        name: &str,
    ) -> bool {
        let is_allowed = self.authorizer().allows(operation, resource_type, name);
        if !is_allowed {
            self.report_denial(operation, resource_type, name);
        }
        is_allowed
    }

    pub(super) fn report_denial(
        &self,
        operation: AclOperation,
        resource_type: ResourceType,
        name: &str,
    ) {
        self.router.denials.push(self, MissingPermission { operation, resource_type, name });
    }

    /// Whether the client may produce to a topic. If not, respond with
    /// `TOPIC_AUTHORIZATION_FAILED`.
    pub fn can_write(&self, topic: &str) -> bool {
        self.authorize(AclOperation::WRITE, ResourceType::TOPIC, topic)
    }

    /// Whether the client may consume a topic. If not, respond with `TOPIC_AUTHORIZATION_FAILED`.
    pub fn can_read(&self, topic: &str) -> bool {
        self.authorize(AclOperation::READ, ResourceType::TOPIC, topic)
    }

    /// Whether the client may list the offsets of a topic. If not, respond with
    /// `TOPIC_AUTHORIZATION_FAILED`.
    pub fn can_describe(&self, topic: &str) -> bool {
        self.authorize(AclOperation::DESCRIBE, ResourceType::TOPIC, topic)
    }

    /// Whether the client may fetch as a follower. Check this permission before you trust the
    /// replica id of a Fetch: a follower reads uncommitted records and moves the high watermark.
    pub fn can_replicate(&self) -> bool {
        self.authorize(AclOperation::CLUSTER_ACTION, ResourceType::CLUSTER, CLUSTER_NAME)
    }

    /// Whether the client may get a producer id: it may write idempotently, or write to some topic
    /// (KIP-679). If not, respond with `CLUSTER_AUTHORIZATION_FAILED`.
    pub fn can_init_producer_id(&self) -> bool {
        let authorizer = self.authorizer();
        if authorizer.allows_cluster(AclOperation::IDEMPOTENT_WRITE)
            || authorizer.allows_any_topic(AclOperation::WRITE)
        {
            return true;
        }

        self.report_denial(AclOperation::IDEMPOTENT_WRITE, ResourceType::CLUSTER, CLUSTER_NAME);
        false
    }
}

/// Omits the body, which may contain records or passwords.
impl fmt::Debug for ClientRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientRequest")
            .field("header", &self.header)
            .field("client", &self.client)
            .finish_non_exhaustive()
    }
}
