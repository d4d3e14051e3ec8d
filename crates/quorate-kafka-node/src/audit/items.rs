//! The resources of each audited API, and the description of their changes.
//!
//! The items come from the response, because only that says what has happened if a request names a
//! resource twice. The request adds their details.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use quorate_controller::__private::{MAX_TOKEN_PRINCIPAL_BYTES, acl_operation_name};
use quorate_metadata::{AclOperation, ConfigKind, ResourceType};
use quorate_protocol::messages::alter_configs::AlterConfigsResourceResponse;
use quorate_protocol::messages::*;
use quorate_protocol::records::EntityData;
use quorate_types::__private::shorten;
use quorate_types::{ErrorCode, TopicId, Uuid};

use super::details::{DetailLines, MAX_LINE_BYTES, quote_name};
use super::results::ResultCounts;
use super::{AuditEvent, AuditResult, MAX_NAME_BYTES, MissingPermission};

/// The number of elected partitions that always fit in a line.
const PARTITIONS_PER_LINE: usize = 300;

/// The names of the types of resources, by their codes.
const RESOURCE_TYPES: [&str; 8] =
    ["Unknown", "Any", "Topic", "Group", "Cluster", "TransactionalId", "DelegationToken", "User"];

/// A resource of a request, with its error code in the response.
#[derive(Clone, PartialEq)]
pub(super) struct Item {
    pub(super) resource: String,
    pub(super) details: Arc<str>,
    pub(super) code: ErrorCode,
}

impl Item {
    fn new(resource: impl Into<String>, details: impl Into<Arc<str>>, code: ErrorCode) -> Item {
        Item { resource: resource.into(), details: details.into(), code }
    }

    pub(super) fn size_bytes(&self) -> usize {
        size_of::<Item>() + self.resource.len() + self.details.len()
    }
}

/// Selects the items of an event before they are formatted: all changes, and the first denials and
/// failures.
pub(super) struct ItemFilter<'a> {
    event: &'a AuditEvent,
    rejections_max: usize,
    seen: Cell<ResultCounts>,
}

impl<'a> ItemFilter<'a> {
    pub(super) fn new(event: &'a AuditEvent, rejections_max: usize) -> ItemFilter<'a> {
        ItemFilter { event, rejections_max, seen: Cell::default() }
    }

    /// Counts an item. Returns whether to list it.
    fn accepts(&self, code: ErrorCode) -> bool {
        let result = self.event.result_of(code);
        let mut seen = self.seen.get();
        seen.add_result(result);
        self.seen.set(seen);

        match result {
            Some(AuditResult::Succeeded | AuditResult::Unknown) => true,
            Some(AuditResult::Denied(_)) => seen.denied <= self.rejections_max,
            Some(AuditResult::Failed(_)) => seen.failed <= self.rejections_max,
            None => false,
        }
    }

    /// The numbers of the rejections that it has not accepted.
    pub(super) fn omitted(&self) -> ResultCounts {
        let ResultCounts { denied, failed, .. } = self.seen.get();
        let [denied, failed] =
            [denied, failed].map(|count| count.saturating_sub(self.rejections_max));
        ResultCounts { denied, failed, ..Default::default() }
    }
}

/// The only item of a request that names no resource.
pub(super) fn cluster_item(response: Option<&Response>) -> Item {
    let mut code = ErrorCode::None;
    if let Some(response) = response {
        response.for_each_error_code(|found| code = found);
    }
    Item::new("Cluster", "", code)
}

/// The only item of a denial by a broker.
pub(super) fn denied_item(permission: MissingPermission<'_>) -> Item {
    let kind = name_of(permission.resource_type.0, &RESOURCE_TYPES);
    let resource = match permission.resource_type {
        ResourceType::CLUSTER => kind.to_owned(),
        _ => format!("{kind}:{}", shorten(permission.name, MAX_NAME_BYTES)),
    };
    Item::new(resource, "", permission.error())
}

/// The items of a request; none if it names no resources. The request of a read is not kept.
pub(super) fn list_items(
    filter: &ItemFilter<'_>,
    request: Option<&Request>,
    response: &Response,
) -> Vec<Item> {
    if let Response::DescribeConfigs(response) = response {
        let item = |result: &describe_configs::DescribeConfigsResult| {
            Item::new(
                config_resource(result.resource_type, &result.resource_name),
                "",
                result.error_code,
            )
        };
        return response
            .results
            .iter()
            .filter(|result| filter.accepts(result.error_code))
            .map(item)
            .collect();
    }
    let Some(request) = request else {
        return Vec::new();
    };

    match (request, response) {
        (Request::CreateTopics(request), Response::CreateTopics(response)) => {
            created_topics(filter, request, response)
        }
        (_, Response::DeleteTopics(response)) => deleted_topics(filter, response),
        (Request::CreatePartitions(request), Response::CreatePartitions(response)) => with_details(
            filter,
            response.results.iter().map(|result| (|| topic(&result.name), result.error_code)),
            request.topics.iter().map(|requested| {
                (topic(&requested.name), [format!("grow to {}", requested.count)])
            }),
        ),
        (Request::ElectLeaders(request), Response::ElectLeaders(response)) => {
            elections(filter, request, response)
        }
        (Request::ElectReplicas(request), Response::ElectReplicas(response)) => {
            elected_replicas(filter, request, response)
        }
        (
            Request::AlterPartitionReassignments(request),
            Response::AlterPartitionReassignments(response),
        ) => reassignments(filter, request, response),

        (Request::AlterConfigs(request), Response::AlterConfigs(response)) => {
            replaced_configs(filter, request, response)
        }
        (
            Request::IncrementalAlterConfigs(request),
            Response::IncrementalAlterConfigs(response),
        ) => altered_configs(filter, request, response),
        (Request::UpdateFeatures(request), Response::UpdateFeatures(response)) => {
            // All features are updated, or none.
            let item = |update: &update_features::FeatureUpdateKey| {
                let details = format!("level {}", update.max_version_level);
                Item::new(format!("Feature:{}", update.feature), details, response.error_code)
            };
            request
                .feature_updates
                .iter()
                .filter(|_| filter.accepts(response.error_code))
                .map(item)
                .collect()
        }

        (Request::AlterClientQuotas(request), Response::AlterClientQuotas(response)) => {
            quotas(filter, request, response)
        }
        (
            Request::AlterUserScramCredentials(request),
            Response::AlterUserScramCredentials(response),
        ) => scram_credentials(filter, request, response),
        (Request::CreateAcls(request), Response::CreateAcls(response)) => {
            created_acls(filter, request, response)
        }
        (Request::DeleteAcls(request), Response::DeleteAcls(response)) => {
            deleted_acls(filter, request, response)
        }
        _ => single_item(filter.event, request, response).into_iter().collect(),
    }
}

/// The item of an API whose requests have one resource.
fn single_item(event: &AuditEvent, request: &Request, response: &Response) -> Option<Item> {
    let code = cluster_item(Some(response)).code;
    let (resource, details) = match (request, response) {
        (Request::UnregisterBroker(request), _) => {
            (format!("Broker:{}", request.broker_id), String::new())
        }
        (Request::UnregisterController(request), _) => {
            (controller(request.controller_id), String::new())
        }
        (Request::AddRaftVoter(request), _) => {
            let endpoints = request
                .listeners
                .iter()
                .map(|listener| format!("{}:{}", quote_name(&listener.host), listener.port));
            let details =
                format!("directory {} at {}", request.voter_directory_id, join(endpoints));
            (controller(request.voter_id), details)
        }
        (Request::RemoveRaftVoter(request), _) => {
            (controller(request.voter_id), format!("directory {}", request.voter_directory_id))
        }
        (Request::TransferLeader(request), Response::TransferLeader(response)) => {
            // Without a target in the request, the leader chooses one.
            let successor =
                [response.successor_id, request.target_id].into_iter().find(|id| *id >= 0)?;
            (controller(successor), "resign in its favour".into())
        }

        (Request::CreateDelegationToken(request), Response::CreateDelegationToken(response)) => {
            let owner = match (&request.owner_principal_type, &request.owner_principal_name) {
                (Some(kind), Some(name)) if !name.is_empty() => format!("{kind}:{name}"),
                _ => event.client.principal.to_string(),
            };
            let mut details = format!("owner {}", quote_name(&owner));

            // The response has no message, so only this entry can name the limit.
            if code == ErrorCode::InvalidRequest {
                details += &format!(
                    ", which together with the renewers exceeds {MAX_TOKEN_PRINCIPAL_BYTES} bytes"
                );
            }
            (token(Some(&response.token_id)), details)
        }
        (Request::RenewDelegationToken(request), _) => {
            (token(event.token_id.as_deref()), format!("by {} ms", request.renew_period_ms))
        }
        (Request::ExpireDelegationToken(request), _) => {
            let details = format!("in {} ms", request.expiry_time_period_ms.max(0));
            (token(event.token_id.as_deref()), details)
        }

        // Only the manager knows which parts of the payload are secret.
        (Request::CallManager(request), _) => {
            ("Manager".into(), format!("{} bytes", request.payload.len()))
        }
        _ => return None,
    };
    Some(Item::new(resource, shorten(&details, MAX_LINE_BYTES), code))
}

/// The items of `results`, each with the parts of all `changes` of its resource.
fn with_details(
    filter: &ItemFilter<'_>,
    results: impl Iterator<Item = (impl FnOnce() -> String, ErrorCode)>,
    changes: impl Iterator<Item = (String, impl IntoIterator<Item = String>)>,
) -> Vec<Item> {
    let results = results.filter(|(_, code)| filter.accepts(*code));
    let results: Vec<_> = results.map(|(resource, code)| (resource(), code)).collect();

    let mut by_resource: BTreeMap<&str, DetailLines> = BTreeMap::new();
    for (resource, code) in &results {
        let lines = by_resource.entry(resource).or_default();
        if filter.event.is_change(*code) {
            lines.keep_all_lines();
        }
    }
    for (resource, parts) in changes {
        if let Some(lines) = by_resource.get_mut(resource.as_str()) {
            parts.into_iter().for_each(|part| lines.add_part(&part));
        }
    }

    build_detailed_items(filter, &results, by_resource)
}

/// The part of [`with_details`] that need not be compiled again for each API.
fn build_detailed_items<'a>(
    filter: &ItemFilter<'_>,
    results: &'a [(String, ErrorCode)],
    by_resource: BTreeMap<&'a str, DetailLines>,
) -> Vec<Item> {
    // A request can repeat a resource many times. So only its first change has all lines, and the
    // others share one.
    let mut details: BTreeMap<_, _> = by_resource
        .into_iter()
        .map(|(resource, changes)| (resource, (changes.summary(), changes.into_lines())))
        .collect();
    let mut items = Vec::new();
    for (resource, code) in results {
        let (summary, lines) = details.entry(resource).or_default();
        if filter.event.is_change(*code) && !lines.is_empty() {
            items.extend(lines.drain(..).map(|line| Item::new(resource, line, *code)));
        } else {
            items.push(Item::new(resource, summary.clone(), *code));
        }
    }
    items
}

fn created_topics(
    filter: &ItemFilter<'_>,
    request: &CreateTopicsRequest,
    response: &CreateTopicsResponse,
) -> Vec<Item> {
    let created: BTreeMap<&str, Uuid> = response
        .topics
        .iter()
        .filter_map(|topic| Some((topic.name.as_str(), topic.topic_id.non_zero()?)))
        .collect();

    let settings = |requested: &create_topics::CreatableTopic| {
        let mut parts = Vec::new();
        parts.extend(created.get(requested.name.as_str()).map(|id| format!("id {id}")));
        if !requested.assignments.is_empty() {
            parts.push(format!("assigned partitions {}", requested.assignments.len()));
        }
        if requested.num_partitions >= 0 {
            parts.push(format!("partitions {}", requested.num_partitions));
        }
        if requested.replication_factor >= 0 {
            parts.push(format!("replication factor {}", requested.replication_factor));
        }
        parts
    };

    // Most topics of a huge request are not listed, so their parts are never formatted.
    let changes = request.topics.iter().map(|requested| {
        let keys =
            requested.configs.iter().map(|config| format!("set {}", quote_name(&config.name)));
        (topic(&requested.name), [requested].into_iter().flat_map(&settings).chain(keys))
    });
    with_details(
        filter,
        response.topics.iter().map(|result| (|| topic(&result.name), result.error_code)),
        changes,
    )
}

/// The response has no name for an id if the client may not describe the topic, or if the outcome
/// is unknown.
fn deleted_topics(filter: &ItemFilter<'_>, response: &DeleteTopicsResponse) -> Vec<Item> {
    let event = filter.event;
    let item = |result: &delete_topics::DeletableTopicResult| {
        let known = event.topic_names.get(&TopicId(result.topic_id));
        let resource = match (&result.name, known) {
            (Some(name), _) => topic(name),
            (None, Some(known)) => topic(known),
            (None, None) => "Topic".to_owned(),
        };
        let details = result.topic_id.non_zero().map(|id| format!("id {id}")).unwrap_or_default();
        Item::new(resource, details, result.error_code)
    };
    response.responses.iter().filter(|result| filter.accepts(result.error_code)).map(item).collect()
}

/// One item for the partitions of a topic that have the same result.
fn elections(
    filter: &ItemFilter<'_>,
    request: &ElectLeadersRequest,
    response: &ElectLeadersResponse,
) -> Vec<Item> {
    let kind = name_of(request.election_type, &["preferred", "unclean"]);

    let mut items = Vec::new();
    for elected in &response.replica_election_results {
        let mut by_code: BTreeMap<ErrorCode, Vec<i32>> = BTreeMap::new();
        for partition in &elected.partition_result {
            by_code.entry(partition.error_code).or_default().push(partition.partition_id);
        }
        for (code, partitions) in by_code {
            for line in partitions.chunks(PARTITIONS_PER_LINE).filter(|_| filter.accepts(code)) {
                let details = format!("{kind} election of partitions {}", join(line));
                items.push(Item::new(
                    topic(&shorten(&elected.topic, super::MAX_NAME_BYTES)),
                    details,
                    code,
                ));
            }
        }
    }
    items
}

fn reassignments(
    filter: &ItemFilter<'_>,
    request: &AlterPartitionReassignmentsRequest,
    response: &AlterPartitionReassignmentsResponse,
) -> Vec<Item> {
    // The name of a topic is repeated for each partition, and a request can contain a long one.
    let partition = |topic: &str, index: i32| {
        format!("Partition:{}-{index}", shorten(topic, super::MAX_NAME_BYTES / 2))
    };

    let results = response.responses.iter().flat_map(|topic| {
        let partitions = topic.partitions.iter();
        partitions.map(move |result| {
            (move || partition(&topic.name, result.partition_index), result.error_code)
        })
    });
    let changes = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(move |requested| {
            let target =
                requested.replicas.as_ref().map(|replicas| format!("to {}", join(replicas)));
            (
                partition(&topic.name, requested.partition_index),
                [target.unwrap_or_else(|| "cancel".into())],
            )
        })
    });
    with_details(filter, results, changes)
}

fn replaced_configs(
    filter: &ItemFilter<'_>,
    request: &AlterConfigsRequest,
    response: &AlterConfigsResponse,
) -> Vec<Item> {
    let changes = request.resources.iter().map(|altered| {
        let keys = altered.configs.iter().map(|config| format!("set {}", quote_name(&config.name)));
        let details = ["delete all".to_owned()].into_iter().chain(keys);
        (config_resource(altered.resource_type, &altered.resource_name), details)
    });
    with_details(filter, response.responses.iter().map(config_result), changes)
}

fn altered_configs(
    filter: &ItemFilter<'_>,
    request: &IncrementalAlterConfigsRequest,
    response: &IncrementalAlterConfigsResponse,
) -> Vec<Item> {
    let changes = request.resources.iter().map(|altered| {
        let keys = altered.configs.iter().map(|config| {
            let operations = ["set", "delete", "append to", "subtract from"];
            format!(
                "{} {}",
                name_of(config.config_operation, &operations),
                quote_name(&config.name)
            )
        });
        (config_resource(altered.resource_type, &altered.resource_name), keys)
    });
    with_details(filter, response.responses.iter().map(config_result), changes)
}

fn config_result(result: &AlterConfigsResourceResponse) -> (impl FnOnce() -> String, ErrorCode) {
    (|| config_resource(result.resource_type, &result.resource_name), result.error_code)
}

fn quotas(
    filter: &ItemFilter<'_>,
    request: &AlterClientQuotasRequest,
    response: &AlterClientQuotasResponse,
) -> Vec<Item> {
    let resource = |entity: &[EntityData]| {
        let part = |component: &EntityData| {
            let name = component.entity_name.as_deref().map_or("<default>".into(), quote_name);
            format!("{}:{name}", quote_name(&component.entity_type))
        };
        let mut parts: Vec<String> = entity.iter().map(part).collect();
        parts.sort();
        format!("Quota:{}", parts.join("/"))
    };

    let changes = request.entries.iter().map(|entry| {
        let ops = entry.ops.iter().map(|op| match op.remove {
            true => format!("delete {}", quote_name(&op.key)),
            false => format!("set {} to {:?}", quote_name(&op.key), op.value),
        });
        (resource(&entry.entity), ops)
    });
    with_details(
        filter,
        response.entries.iter().map(|entry| (|| resource(&entry.entity), entry.error_code)),
        changes,
    )
}

fn scram_credentials(
    filter: &ItemFilter<'_>,
    request: &AlterUserScramCredentialsRequest,
    response: &AlterUserScramCredentialsResponse,
) -> Vec<Item> {
    let change = |user: &str, verb: &str, mechanism| {
        let mechanism = name_of(mechanism, &["UNKNOWN", "SCRAM-SHA-256", "SCRAM-SHA-512"]);
        (format!("User:{user}"), [format!("{verb} {mechanism}")])
    };
    let deleted = request
        .deletions
        .iter()
        .map(|deletion| change(&deletion.name, "delete", deletion.mechanism));
    let set = request
        .upsertions
        .iter()
        .map(|upsertion| change(&upsertion.name, "set", upsertion.mechanism));

    let results = response
        .results
        .iter()
        .map(|result| (|| format!("User:{}", result.user), result.error_code));
    with_details(filter, results, deleted.chain(set))
}

/// Kafka's name for the type of an ACL's resource, such as `Topic`.
pub fn resource_type_name(code: i8) -> &'static str {
    name_of(code, &RESOURCE_TYPES)
}

/// An ACL or a filter, in which `None` matches everything.
struct AclFields<'a> {
    resource: (i8, Option<&'a str>),
    pattern_type: i8,
    principal: Option<&'a str>,
    host: Option<&'a str>,
    operation: i8,
    permission: i8,
}

impl<'a> AclFields<'a> {
    fn to_item(&self, code: ErrorCode) -> Item {
        let (kind, name) = self.resource;
        let resource = format!("{}:{}", resource_type_name(kind), name.unwrap_or("<any>"));

        let or_any = |text: Option<&'a str>| text.map_or("<any>".into(), quote_name);
        let details = format!(
            "{} {} to {} from {}, pattern {}",
            name_of(self.permission, &["UNKNOWN", "ANY", "DENY", "ALLOW"]),
            acl_operation_name(AclOperation(self.operation)),
            or_any(self.principal),
            or_any(self.host),
            name_of(self.pattern_type, &["UNKNOWN", "ANY", "MATCH", "LITERAL", "PREFIXED"]),
        );
        Item::new(resource, details, code)
    }
}

fn elected_replicas(
    filter: &ItemFilter<'_>,
    request: &ElectReplicasRequest,
    response: &ElectReplicasResponse,
) -> Vec<Item> {
    let mut grouped: BTreeMap<(&str, i32, ErrorCode), Vec<i32>> = BTreeMap::new();
    for (election, result) in request.elections.iter().zip(&response.results) {
        let key = (result.topic.as_str(), election.broker_id, result.error_code);
        grouped.entry(key).or_default().push(election.index);
    }

    let mut items = Vec::new();
    for ((name, winner, code), partitions) in grouped {
        for line in partitions.chunks(PARTITIONS_PER_LINE).filter(|_| filter.accepts(code)) {
            let details = format!("election of broker {winner} in partitions {}", join(line));
            items.push(Item::new(topic(name), details, code));
        }
    }
    items
}

fn created_acls(
    filter: &ItemFilter<'_>,
    request: &CreateAclsRequest,
    response: &CreateAclsResponse,
) -> Vec<Item> {
    let results = request.creations.iter().zip(&response.results);
    let created =
        results.filter(|(_, result)| filter.accepts(result.error_code)).map(|(acl, result)| {
            let fields = AclFields {
                resource: (acl.resource_type, Some(&acl.resource_name)),
                pattern_type: acl.resource_pattern_type,
                principal: Some(&acl.principal),
                host: Some(&acl.host),
                operation: acl.operation,
                permission: acl.permission_type,
            };
            fields.to_item(result.error_code)
        });
    created.collect()
}

/// One item for each deleted ACL, and one for each filter that has failed.
fn deleted_acls(
    item_filter: &ItemFilter<'_>,
    request: &DeleteAclsRequest,
    response: &DeleteAclsResponse,
) -> Vec<Item> {
    let mut items = Vec::new();
    for (filter, result) in request.filters.iter().zip(&response.filter_results) {
        if !result.error_code.is_none() && item_filter.accepts(result.error_code) {
            let fields = AclFields {
                resource: (filter.resource_type_filter, filter.resource_name_filter.as_deref()),
                pattern_type: filter.pattern_type_filter,
                principal: filter.principal_filter.as_deref(),
                host: filter.host_filter.as_deref(),
                operation: filter.operation,
                permission: filter.permission_type,
            };
            items.push(fields.to_item(result.error_code));
        }

        for acl in result.matching_acls.iter().filter(|acl| item_filter.accepts(acl.error_code)) {
            let fields = AclFields {
                resource: (acl.resource_type, Some(&acl.resource_name)),
                pattern_type: acl.pattern_type,
                principal: Some(&acl.principal),
                host: Some(&acl.host),
                operation: acl.operation,
                permission: acl.permission_type,
            };
            items.push(fields.to_item(acl.error_code));
        }
    }
    items
}

fn topic(name: &str) -> String {
    format!("Topic:{name}")
}

fn controller(id: i32) -> String {
    format!("Controller:{id}")
}

fn token(id: Option<&str>) -> String {
    match id {
        Some(id) if !id.is_empty() => format!("DelegationToken:{id}"),
        _ => "DelegationToken".to_owned(),
    }
}

fn config_resource(kind: i8, name: &str) -> String {
    let kind = match ConfigKind(kind) {
        ConfigKind::TOPIC => "Topic",
        ConfigKind::BROKER => "Broker",
        ConfigKind::BROKER_LOGGER => "BrokerLogger",
        ConfigKind::CLIENT_METRICS => "ClientMetrics",
        ConfigKind::GROUP => "Group",
        _ => "Unknown",
    };
    format!("{kind}:{}", if name.is_empty() { "<default>" } else { name })
}

/// The name of a code of the protocol. `names` has those of the codes from 0.
fn name_of(code: i8, names: &[&'static str]) -> &'static str {
    usize::try_from(code).ok().and_then(|index| names.get(index)).unwrap_or(&"UNKNOWN")
}

fn join(parts: impl IntoIterator<Item = impl Display>) -> String {
    parts.into_iter().map(|part| part.to_string()).collect::<Vec<_>>().join(", ")
}
