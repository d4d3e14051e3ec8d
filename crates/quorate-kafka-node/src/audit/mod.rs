//! The audit trail: who has changed what, and who was denied.
//!
//! A controller reports one [`AuditEvent`] for each [administrative](is_administrative) request
//! when its result is known, and one for each other request that it denies. The event keeps the
//! encoded request and the response, so it costs the event loop almost nothing.
//! [`AuditEvent::entries`] decodes them; call it on another thread.
//!
//! Any client can send a huge request that is rejected, and its event must not displace other
//! events in a queue. So such a request, and a request that is partly rejected, is decoded at once,
//! in linear time. Its event keeps only the entries of all changes, and of the first
//! [`MAX_KEPT_REJECTIONS`] denials and failures. A request above 16 KiB that is rejected as a whole
//! is not decoded at all: it has one entry, for the cluster.
//!
//! There is no event for a request that only validates, unless it is denied, and none for a request
//! that a controller rejects because it is not active. The client retries such a request at the
//! active controller.
//!
//! A broker reports one event for each permission that it denies itself. The broker applies a
//! [`RejectionLimiter`] first, and reports the number of the suppressed events as
//! [`SuppressedLines`]. A controller leaves the limit to the receiver of its events.
//!
//! Entries contain no secrets: no values of configurations, no credentials, no payloads of a
//! manager, and no error messages, because those can quote a value.

mod details;
mod items;
mod rate_limit;
mod results;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use quorate_controller::__private::{acl_operation_name, find_token_id};
use quorate_controller::{ControllerSoftState, RequestContext};
use quorate_metadata::authorizer::Principal;
use quorate_metadata::{AclOperation, ConfigKind, MetadataImage, ResourceType};
use quorate_protocol::codec::Reader;
use quorate_protocol::messages::api_properties::api_properties;
use quorate_protocol::messages::{
    ApiKey, ExpireDelegationTokenRequest, RenewDelegationTokenRequest, Request, Response,
};
use quorate_types::__private::shorten;
use quorate_types::{ErrorCode, TopicId};

pub use self::items::resource_type_name;
use self::items::{Item, ItemFilter};
pub use self::rate_limit::{RejectionLimiter, SuppressedLines};
pub use self::results::AuditResult;
use self::results::ResultCounts;
use crate::controller::authorization::error_response;

/// The maximum length of a name in a line, in bytes. Clients choose names, and a line repeats those
/// of its request.
const MAX_NAME_BYTES: usize = 512;

/// The most denials, and the most failures, for which the event of a large request keeps entries.
/// Further denials and failures are only [counted](AuditEvent::omitted_denials).
pub const MAX_KEPT_REJECTIONS: usize = 100;

/// A larger request is kept only if it can have many changes.
const MAX_BODY_BYTES: usize = 16 * 1024;

/// Whether a controller audits all requests of this API.
pub fn is_administrative(api: ApiKey) -> bool {
    api_properties(api).is_administrative
}

/// The sender of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// The client's principal.
    pub principal: Principal,
    /// The client's IP address, in the form that ACLs use.
    pub host: String,
}

impl From<&RequestContext> for Caller {
    fn from(context: &RequestContext) -> Caller {
        Caller { principal: context.principal.clone(), host: context.host.clone() }
    }
}

/// A permission that a client of a broker lacks.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MissingPermission<'a> {
    pub(crate) operation: AclOperation,
    pub(crate) resource_type: ResourceType,
    pub(crate) name: &'a str,
}

impl MissingPermission<'_> {
    /// Kafka's error for the type of the resource.
    pub(crate) fn error(self) -> ErrorCode {
        match self.resource_type {
            ResourceType::TOPIC => ErrorCode::TopicAuthorizationFailed,
            ResourceType::GROUP => ErrorCode::GroupAuthorizationFailed,
            ResourceType::TRANSACTIONAL_ID => ErrorCode::TransactionalIdAuthorizationFailed,
            ResourceType::DELEGATION_TOKEN | ResourceType::USER => {
                ErrorCode::DelegationTokenAuthorizationFailed
            }
            _ => ErrorCode::ClusterAuthorizationFailed,
        }
    }
}

/// How a request has ended.
#[derive(Clone, PartialEq)]
pub(crate) enum RequestOutcome {
    /// The response has the result of each item.
    Responded(Response),
    /// The event has listed the items of the response, and has dropped it.
    Listed,
    /// The client lacks a permission for the whole request, or for the only item of a broker's
    /// event.
    Denied { error: ErrorCode, reason: String },
    /// The request has changed nothing.
    Failed(ErrorCode),
    /// The request may have taken effect, or may still do so.
    Unknown,
}

/// A request and its outcome. It is displayed as a summary; [`entries`](AuditEvent::entries) has
/// the resources.
#[derive(Clone, PartialEq)]
pub struct AuditEvent {
    /// The client, also if a broker has forwarded its request.
    pub client: Caller,
    /// The client id in the request's header.
    pub client_id: Option<String>,
    /// The broker that has forwarded the request, and vouches for the client.
    pub broker: Option<Caller>,
    /// The API of the request.
    pub api: ApiKey,
    version: i16,
    /// The request without its header; empty if it is not administrative. It contains secrets.
    body: Bytes,
    is_validation: bool,
    /// Whether the changes in the response may or may not be committed.
    is_uncommitted: bool,
    has_changed_log_levels: bool,
    /// The number of entries in a request that alters quotas.
    quota_entries: usize,
    /// The names of the existing topics that the request identifies by their ids.
    topic_names: BTreeMap<TopicId, Arc<str>>,
    /// The id of the existing token that the request identifies by its secret.
    token_id: Option<String>,
    outcome: RequestOutcome,
    counts: ResultCounts,
    /// The items, if they have replaced the request and the response.
    items: Option<Vec<Item>>,
    /// The rejections that are not among them.
    omitted: ResultCounts,
}

/// The audited responses contain no floating-point numbers.
impl Eq for AuditEvent {}

impl AuditEvent {
    /// The event of a request whose outcome is not known yet. It keeps nothing of the request's
    /// body.
    pub(crate) fn new(api: ApiKey, context: &RequestContext, broker: Option<Caller>) -> AuditEvent {
        let event = AuditEvent::of_client(api, context.into(), context.client_id.clone());
        AuditEvent { broker, version: context.api_version, ..event }
    }

    /// The event of a denial by a broker. It has one entry, and keeps nothing of the request's
    /// body.
    pub(crate) fn denial(
        api: ApiKey,
        client: Caller,
        client_id: Option<String>,
        permission: MissingPermission<'_>,
    ) -> AuditEvent {
        let error = permission.error();
        let needed = acl_operation_name(permission.operation);
        let reason = match permission.resource_type {
            ResourceType::CLUSTER => format!("it requires {needed} on the cluster"),
            _ => format!("it requires {needed} on the resource"),
        };
        AuditEvent {
            outcome: RequestOutcome::Denied { error, reason },
            counts: ResultCounts { denied: 1, ..ResultCounts::default() },
            items: Some(vec![items::denied_item(permission)]),
            ..AuditEvent::of_client(api, client, client_id)
        }
    }

    fn of_client(api: ApiKey, client: Caller, client_id: Option<String>) -> AuditEvent {
        AuditEvent {
            client,
            client_id,
            broker: None,
            api,
            version: 0,
            body: Bytes::new(),
            is_validation: false,
            is_uncommitted: false,
            has_changed_log_levels: false,
            quota_entries: 0,
            topic_names: BTreeMap::new(),
            token_id: None,
            outcome: RequestOutcome::Unknown,
            counts: ResultCounts::default(),
            items: None,
            omitted: ResultCounts::default(),
        }
    }

    /// Keeps the `body` of an administrative request, and the names of the resources that the
    /// request identifies in another way. An event can wait in a queue, so it must not keep the
    /// image: each old image keeps everything alive that has changed since.
    pub(crate) fn set_request(
        &mut self,
        request: &Request,
        body: &Bytes,
        image: &MetadataImage,
        soft_state: Option<&ControllerSoftState>,
    ) {
        self.body = body.clone();
        match request {
            Request::CreateTopics(request) => self.is_validation = request.validate_only,
            Request::CreatePartitions(request) => self.is_validation = request.validate_only,
            Request::AlterConfigs(request) => self.is_validation = request.validate_only,
            Request::IncrementalAlterConfigs(request) => self.is_validation = request.validate_only,
            Request::AlterClientQuotas(request) => {
                self.is_validation = request.validate_only;
                self.quota_entries = request.entries.len();
            }
            Request::UpdateFeatures(request) => self.is_validation = request.validate_only,

            Request::DeleteTopics(request) => {
                let ids = request.topics.iter().map(|topic| TopicId(topic.topic_id));
                let topics = ids.filter_map(|id| image.topics().by_id(id));
                self.topic_names = topics.map(|topic| (topic.id(), topic.name().clone())).collect();
            }
            Request::RenewDelegationToken(RenewDelegationTokenRequest { hmac, .. })
            | Request::ExpireDelegationToken(ExpireDelegationTokenRequest { hmac, .. }) => {
                let id = soft_state.and_then(|soft| find_token_id(soft, hmac));
                self.token_id = id.map(str::to_owned);
            }
            _ => {}
        }
    }

    /// Makes the result of each change in the response unknown. Call it before
    /// [`set_outcome`](Self::set_outcome).
    pub(crate) fn set_uncommitted(&mut self) {
        self.is_uncommitted = true;
    }

    /// Sets the outcome. Returns whether there is anything to report.
    pub(crate) fn set_outcome(&mut self, outcome: RequestOutcome) -> bool {
        self.outcome = match outcome {
            // An entity that is named twice gets one error, although its first entry is applied, as
            // in Kafka.
            RequestOutcome::Responded(Response::AlterClientQuotas(response))
                if response.entries.len() < self.quota_entries =>
            {
                RequestOutcome::Unknown
            }
            outcome => outcome,
        };

        let mut counts = ResultCounts::default();
        match &self.outcome {
            RequestOutcome::Responded(response) => {
                let count = |code| counts.add_result(self.result_of(code));
                if !response.for_each_error_code(count) {
                    self.outcome = RequestOutcome::Unknown;
                    counts.add_result(self.result_of(ErrorCode::None));
                }
            }
            _ => counts.add_result(self.result_of(ErrorCode::None)),
        }
        self.counts = counts;
        self.has_changed_log_levels = self.has_altered(ConfigKind::BROKER_LOGGER);

        // Events may wait in a queue, and these parts can be much larger than the request.
        match &mut self.outcome {
            RequestOutcome::Responded(Response::CreateTopics(response)) => {
                response.topics.iter_mut().for_each(|topic| topic.configs = None);
            }
            RequestOutcome::Responded(Response::DescribeConfigs(response)) => {
                response.results.retain(|result| {
                    matches!(
                        AuditResult::from_error_code(result.error_code),
                        Some(AuditResult::Denied(_))
                    )
                });
            }
            RequestOutcome::Responded(Response::CallManager(response)) => {
                response.payload = Bytes::new();
            }
            _ => {}
        }

        if counts.total() == 0 {
            return false;
        }
        if self.must_list_items_now() {
            self.keep_only_items();
        }

        // The frame counts towards the node's memory limit, which a receiver that keeps events must
        // not use up.
        self.body = Bytes::copy_from_slice(&self.body);
        true
    }

    /// Whether the response confirms a change to the configuration of a resource of this kind.
    fn has_altered(&self, kind: ConfigKind) -> bool {
        let results = match &self.outcome {
            RequestOutcome::Responded(Response::AlterConfigs(response)) => &response.responses,
            RequestOutcome::Responded(Response::IncrementalAlterConfigs(response)) => {
                &response.responses
            }
            _ => return false,
        };
        results.iter().any(|result| {
            ConfigKind(result.resource_type) == kind
                && self.result_of(result.error_code) == Some(AuditResult::Succeeded)
        })
    }

    /// Whether the event would hold much memory for other things than changes, or has both changes
    /// and rejections.
    fn must_list_items_now(&self) -> bool {
        let changes = self.counts.changes();
        let rejections = self.counts.rejections();
        let is_padded = self.body.len() > MAX_BODY_BYTES
            && changes <= MAX_KEPT_REJECTIONS
            && self.outcome != RequestOutcome::Unknown;
        is_padded || rejections > MAX_KEPT_REJECTIONS || (changes > 0 && rejections > 0)
    }

    /// The item for the cluster, if the request is rejected regardless of its resources.
    fn whole_rejection(&self) -> Option<Item> {
        let response = match &self.outcome {
            RequestOutcome::Denied { .. } | RequestOutcome::Failed(_) => {
                return Some(items::cluster_item(None));
            }
            RequestOutcome::Responded(response) => response,
            RequestOutcome::Listed | RequestOutcome::Unknown => return None,
        };
        let error = match response {
            Response::AlterPartitionReassignments(response) => response.error_code,
            Response::ElectLeaders(response) => response.error_code,
            Response::UpdateFeatures(response) => response.error_code,
            _ => ErrorCode::None,
        };
        (!error.is_none()).then(|| items::cluster_item(Some(response)))
    }

    fn keep_only_items(&mut self) {
        // This runs on the event loop, which a client without permissions must not hold up.
        let (items, omitted) = match self.whole_rejection() {
            Some(item) if self.body.len() > MAX_BODY_BYTES => (vec![item], ResultCounts::default()),
            _ => self.list_items(MAX_KEPT_REJECTIONS),
        };
        self.items = Some(items);
        self.omitted = omitted;

        self.body = Bytes::new();
        self.topic_names.clear();
        if matches!(self.outcome, RequestOutcome::Responded(_)) {
            self.outcome = RequestOutcome::Listed;
        }
    }

    /// If the request has both changes and rejections, moves the rejections to a separate event. A
    /// queue can then limit the rejections without dropping changes.
    pub fn split_off_rejections(&mut self) -> Option<AuditEvent> {
        if self.counts.changes() == 0 || self.counts.rejections() == 0 {
            return None;
        }

        let items = self.items.take()?.into_iter();
        let (changed, rejected) = items.partition(|item| self.is_change(item.code));
        let counts = ResultCounts { succeeded: 0, unknown: 0, ..self.counts };
        let rejections = AuditEvent {
            items: Some(rejected),
            counts,
            has_changed_log_levels: false,
            ..self.clone()
        };

        self.items = Some(changed);
        self.omitted = ResultCounts::default();
        self.counts.denied = 0;
        self.counts.failed = 0;
        Some(rejections)
    }

    /// Whether an item with this error code was changed, or may have been.
    fn is_change(&self, code: ErrorCode) -> bool {
        self.result_of(code).is_some_and(|result| result.error().is_none())
    }

    /// The result of an item with this error code in the response; `None` if it is not reported.
    fn result_of(&self, code: ErrorCode) -> Option<AuditResult> {
        let result = match self.outcome {
            RequestOutcome::Responded(_) | RequestOutcome::Listed => {
                match AuditResult::from_error_code(code)? {
                    AuditResult::Succeeded if self.is_uncommitted => AuditResult::Unknown,
                    result => result,
                }
            }
            RequestOutcome::Denied { error, .. } => AuditResult::Denied(error),
            RequestOutcome::Failed(error) => AuditResult::Failed(error),
            RequestOutcome::Unknown => AuditResult::Unknown,
        };
        let can_change = is_administrative(self.api) && !self.is_validation;
        (can_change || matches!(result, AuditResult::Denied(_))).then_some(result)
    }

    /// Whether the request has changed something, or may have.
    pub fn has_changes(&self) -> bool {
        self.counts.changes() > 0
    }

    /// Whether the request has changed the level of a logger, which may be the audit logger.
    pub fn has_changed_log_levels(&self) -> bool {
        self.has_changed_log_levels
    }

    /// Whether the request or a part of it was denied.
    pub fn has_denials(&self) -> bool {
        self.counts.denied > 0
    }

    /// The number of [entries](Self::entries) of denials that were left out.
    pub fn omitted_denials(&self) -> usize {
        self.omitted.denied
    }

    /// The number of [entries](Self::entries) of failures that were left out. An entry of an
    /// election has up to 300 partitions of a topic.
    pub fn omitted_failures(&self) -> usize {
        self.omitted.failed
    }

    /// An estimate of the memory that the event holds.
    pub fn size_bytes(&self) -> usize {
        let Principal { kind, name } = &self.client.principal;
        let names = kind.len() + name.len() + self.client_id.as_ref().map_or(0, String::len);
        let content = match &self.items {
            Some(items) => items.iter().map(Item::size_bytes).sum(),
            None => self.body.len() + 128 * (self.counts.total() + self.topic_names.len()),
        };
        size_of::<AuditEvent>() + names + content
    }

    /// One entry for each resource that the request has changed or failed to change; several if the
    /// details of a change are too long for one entry. This decodes the request, so do not call it
    /// on a controller's event loop.
    pub fn entries(&self) -> Vec<AuditEntry<'_>> {
        let items = self.items.clone().unwrap_or_else(|| self.list_items(usize::MAX).0);
        let entry = |item: Item| {
            let result = self.result_of(item.code)?;
            Some(AuditEntry { event: self, resource: item.resource, details: item.details, result })
        };
        items.into_iter().filter_map(entry).collect()
    }

    /// The items with at most `rejections_max` denials and as many failures, and the numbers of the
    /// others.
    fn list_items(&self, rejections_max: usize) -> (Vec<Item>, ResultCounts) {
        let mut reader = Reader::from_shared(&self.body);
        let request = Request::decode(self.api, self.version, &mut reader).ok();

        // An error response lists the same items as any other.
        let response = match &self.outcome {
            RequestOutcome::Responded(response) => Some(Cow::Borrowed(response)),
            _ => request
                .clone()
                .and_then(|request| error_response(request, &ErrorCode::RequestTimedOut.into()))
                .map(Cow::Owned),
        };
        let filter = ItemFilter::new(self, rejections_max);
        let mut items = match &response {
            Some(response) => items::list_items(&filter, request.as_ref(), response),
            None => Vec::new(),
        };
        if items.is_empty() {
            items.push(items::cluster_item(response.as_deref()));
        }

        // The parts of a quota's entity are cut already, and the first must not displace the
        // second.
        let max_bytes = match self.api {
            ApiKey::AlterClientQuotas => details::MAX_LINE_BYTES,
            _ => MAX_NAME_BYTES,
        };
        for item in items.iter_mut().filter(|item| item.resource.len() > max_bytes) {
            item.resource = shorten(&item.resource, max_bytes).into_owned();
        }
        (items, filter.omitted())
    }
}

/// Prints no part of the request or the response, which contain secrets.
impl fmt::Debug for AuditEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AuditEvent")
            .field("client", &self.client)
            .field("broker", &self.broker)
            .field("api", &self.api)
            .field("counts", &self.counts)
            .finish_non_exhaustive()
    }
}

impl fmt::Display for AuditEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let principal = self.client.principal.to_string();
        write!(f, "{} of {} at {}: {}", self.api, quote(&principal), self.client.host, self.counts)
    }
}

/// The result of a request for one resource.
///
/// An entry is displayed as one line of `key=value`. A value with characters that do not occur in
/// plain names is quoted and escaped, so a client can forge neither a field nor a line. Long names
/// are cut.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditEntry<'a> {
    /// The request.
    pub event: &'a AuditEvent,
    /// The type and the name of the resource, such as `Topic:orders`; `Cluster` if the request
    /// names no resource.
    pub resource: String,
    /// The requested change, such as `set retention.ms`. It may be empty.
    pub details: Arc<str>,
    /// The result.
    pub result: AuditResult,
}

impl AuditEntry<'_> {
    /// The keys and values of the line, in its order, without quotes. Keys without a value are left
    /// out.
    pub fn fields(&self) -> Vec<(&'static str, Cow<'_, str>)> {
        let event = self.event;
        let principal = |caller: &Caller| {
            Cow::from(shorten(&caller.principal.to_string(), MAX_NAME_BYTES).into_owned())
        };

        let mut fields = Vec::with_capacity(12);
        fields.push(("result", self.result.name().into()));
        fields.extend(self.result.error().map(|error| ("error", error.to_string().into())));
        fields.push(("request", event.api.name().into()));
        fields.push(("resource", self.resource.as_str().into()));

        fields.push(("principal", principal(&event.client)));
        fields.push(("host", event.client.host.as_str().into()));
        fields.extend(
            event.client_id.as_deref().map(|id| ("client_id", shorten(id, MAX_NAME_BYTES))),
        );
        if let Some(broker) = &event.broker {
            fields.push(("broker_principal", principal(broker)));
            fields.push(("broker_host", broker.host.as_str().into()));
        }

        fields.push(("details", Cow::from(&*self.details)));
        if event.is_validation {
            fields.push(("validate_only", "true".into()));
        }
        if let RequestOutcome::Denied { reason, .. } = &event.outcome {
            fields.push(("reason", reason.as_str().into()));
        }
        fields.retain(|(_, value)| !value.is_empty());
        fields
    }
}

impl fmt::Display for AuditEntry<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        for (key, value) in self.fields() {
            write!(f, "{separator}{key}={}", quote(&value))?;
            separator = " ";
        }
        Ok(())
    }
}

/// The text itself if it is a plain name; otherwise in quotes, with quotes and invisible characters
/// escaped.
fn quote(text: &str) -> Cow<'_, str> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:/*@<>".contains(&byte);
    if !text.is_empty() && text.bytes().all(is_plain) {
        return text.into();
    }
    format!("{text:?}").into()
}
