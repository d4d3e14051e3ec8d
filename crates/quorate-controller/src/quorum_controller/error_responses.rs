//! Responses to requests that fail as a whole. If a response has errors only for items, each item
//! gets the error.

use std::collections::BTreeSet;

use quorate_protocol::messages::alter_client_quotas::ResponseEntryData;
use quorate_protocol::messages::alter_configs::AlterConfigsResourceResponse;
use quorate_protocol::messages::alter_partition_reassignments::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use quorate_protocol::messages::alter_user_scram_credentials::AlterUserScramCredentialsResult;
use quorate_protocol::messages::create_acls::AclCreationResult;
use quorate_protocol::messages::delete_acls::DeleteAclsFilterResult;
use quorate_protocol::messages::*;
use quorate_types::ErrorCode;

use super::topics::{
    create_partitions_error_response, create_topics_error_response, delete_topics_error_response,
};
use crate::ApiError;
use crate::replication::elect_leaders_error_response;

/// A response or a result with the code of an error.
macro_rules! with_code {
    ($error:expr, $type:ident $(, $field:ident: $value:expr)*) => {
        $type {
            error_code: $error.code,
            $($field: $value,)*
            ..Default::default()
        }
    };
}

/// Like `with_code`, but also sets the error message.
macro_rules! with_message {
    ($error:expr, $type:ident $(, $field:ident: $value:expr)*) => {
        with_code!($error, $type, error_message: $error.message.clone() $(, $field: $value)*)
    };
}

/// The response to a command that fails as a whole; `None` if the request is not a command.
pub fn error_response(request: &Request, error: &ApiError) -> Option<Response> {
    Some(match request {
        Request::BrokerHeartbeat(_) => with_code!(error, BrokerHeartbeatResponse).into(),
        Request::BrokerRegistration(_) => with_code!(error, BrokerRegistrationResponse).into(),
        Request::ControllerRegistration(_) => {
            with_message!(omit_active_controller(error), ControllerRegistrationResponse).into()
        }
        Request::UnregisterBroker(_) => with_message!(error, UnregisterBrokerResponse).into(),
        Request::UnregisterController(_) => {
            with_message!(error, UnregisterControllerResponse).into()
        }

        Request::AlterPartition(_) => with_code!(error, AlterPartitionResponse).into(),
        Request::AssignReplicasToDirs(_) => with_code!(error, AssignReplicasToDirsResponse).into(),
        Request::AllocateProducerIds(_) => with_code!(error, AllocateProducerIdsResponse).into(),

        Request::CreateTopics(request) => create_topics_error_response(request, error).into(),
        Request::DeleteTopics(request) => delete_topics_error_response(request, error).into(),
        Request::CreatePartitions(request) => {
            create_partitions_error_response(request, error).into()
        }
        Request::ElectLeaders(request) => elect_leaders_error_response(request, error).into(),
        Request::DescribeOfflinePartitions(_) => {
            with_message!(error, DescribeOfflinePartitionsResponse).into()
        }
        Request::ElectReplicas(_) => with_message!(error, ElectReplicasResponse).into(),
        Request::AlterPartitionReassignments(request) => {
            reassignments_error_response(request, error).into()
        }
        Request::ListPartitionReassignments(_) => {
            with_message!(error, ListPartitionReassignmentsResponse).into()
        }

        Request::AlterConfigs(request) => {
            let resources = request.resources.iter();
            let failed = resources.map(|resource| {
                config_resource_response(resource.resource_type, &resource.resource_name, error)
            });
            AlterConfigsResponse { responses: failed.collect(), ..Default::default() }.into()
        }
        Request::IncrementalAlterConfigs(request) => {
            let resources = request.resources.iter();
            let failed = resources.map(|resource| {
                config_resource_response(resource.resource_type, &resource.resource_name, error)
            });
            IncrementalAlterConfigsResponse { responses: failed.collect(), ..Default::default() }
                .into()
        }

        Request::UpdateFeatures(_) => with_message!(error, UpdateFeaturesResponse).into(),
        Request::CallManager(_) => with_message!(error, CallManagerResponse).into(),
        _ => return security_error_response(request, error),
    })
}

fn security_error_response(request: &Request, error: &ApiError) -> Option<Response> {
    Some(match request {
        Request::AlterClientQuotas(request) => {
            let error = omit_active_controller(error);
            let entries = request.entries.iter();
            let failed = entries
                .map(|entry| with_message!(error, ResponseEntryData, entity: entry.entity.clone()));
            AlterClientQuotasResponse { entries: failed.collect(), ..Default::default() }.into()
        }
        Request::AlterUserScramCredentials(request) => {
            scram_credentials_error_response(request, error).into()
        }

        Request::CreateAcls(request) => CreateAclsResponse {
            results: vec![with_message!(error, AclCreationResult); request.creations.len()],
            ..Default::default()
        }
        .into(),
        Request::DeleteAcls(request) => DeleteAclsResponse {
            filter_results: vec![
                with_message!(error, DeleteAclsFilterResult);
                request.filters.len()
            ],
            ..Default::default()
        }
        .into(),

        Request::CreateDelegationToken(_) => {
            with_code!(error, CreateDelegationTokenResponse).into()
        }
        Request::RenewDelegationToken(_) => with_code!(error, RenewDelegationTokenResponse).into(),
        Request::ExpireDelegationToken(_) => {
            with_code!(error, ExpireDelegationTokenResponse).into()
        }
        Request::DescribeAcls(_) => with_message!(error, DescribeAclsResponse).into(),
        _ => return None,
    })
}

/// The response to a request without topics, resources, entities or users; `None` for other
/// requests.
pub fn response_if_empty(request: &Request) -> Option<Response> {
    let is_empty = match request {
        Request::AlterPartition(request) => request.topics.is_empty(),
        Request::CreateTopics(request) => request.topics.is_empty(),
        Request::DeleteTopics(request) => {
            request.topics.is_empty() && request.topic_names.is_empty()
        }
        Request::CreatePartitions(request) => request.topics.is_empty(),
        // `None` stands for all partitions, an empty list for none.
        Request::ElectLeaders(request) => {
            request.topic_partitions.as_ref().is_some_and(Vec::is_empty)
        }
        Request::AlterPartitionReassignments(request) => request.topics.is_empty(),
        Request::ListPartitionReassignments(request) => {
            request.topics.as_ref().is_some_and(Vec::is_empty)
        }
        Request::AlterConfigs(request) => request.resources.is_empty(),
        Request::IncrementalAlterConfigs(request) => request.resources.is_empty(),
        Request::AlterClientQuotas(request) => request.entries.is_empty(),
        Request::AlterUserScramCredentials(request) => {
            request.deletions.is_empty() && request.upsertions.is_empty()
        }
        _ => false,
    };

    if is_empty { error_response(request, &ErrorCode::None.into()) } else { None }
}

/// The error of ACL requests without an authorizer, with Kafka's messages.
pub fn no_authorizer_error(api: ApiKey) -> ApiError {
    let message = match api {
        ApiKey::DescribeAcls => "No Authorizer is configured on the broker",
        _ => "No Authorizer is configured.",
    };
    ApiError::new(ErrorCode::SecurityDisabled, message)
}

/// The error for APIs where Kafka's controllers do not name the active controller.
fn omit_active_controller(error: &ApiError) -> ApiError {
    match error.code {
        ErrorCode::NotController => ApiError::with_default_message(error.code),
        _ => error.clone(),
    }
}

/// The result of a change of a resource's configuration.
pub(crate) fn config_resource_response(
    resource_type: i8,
    name: &str,
    error: &ApiError,
) -> AlterConfigsResourceResponse {
    with_message!(error, AlterConfigsResourceResponse,
        resource_type: resource_type, resource_name: name.to_owned())
}

fn reassignments_error_response(
    request: &AlterPartitionReassignmentsRequest,
    error: &ApiError,
) -> AlterPartitionReassignmentsResponse {
    let failed =
        |index| with_message!(error, ReassignablePartitionResponse, partition_index: index);
    let responses = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter();
        ReassignableTopicResponse {
            name: topic.name.clone(),
            partitions: partitions.map(|partition| failed(partition.partition_index)).collect(),
            ..Default::default()
        }
    });
    with_message!(error, AlterPartitionReassignmentsResponse, responses: responses.collect())
}

fn scram_credentials_error_response(
    request: &AlterUserScramCredentialsRequest,
    error: &ApiError,
) -> AlterUserScramCredentialsResponse {
    let deleted = request.deletions.iter().map(|deletion| &deletion.name);
    let set = request.upsertions.iter().map(|upsertion| &upsertion.name);
    let users: BTreeSet<&String> = deleted.chain(set).collect();

    let failed = users
        .into_iter()
        .map(|user| with_message!(error, AlterUserScramCredentialsResult, user: user.clone()));
    AlterUserScramCredentialsResponse { results: failed.collect(), ..Default::default() }
}
