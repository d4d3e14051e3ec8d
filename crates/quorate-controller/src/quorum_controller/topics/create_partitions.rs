//! CreatePartitions adds partitions to existing topics.

use quorate_engine::EarlyReturn;
use quorate_metadata::AclOperation;
use quorate_metadata::authorizer::ClientAuthorizer;
use quorate_protocol::messages::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic,
    CreatePartitionsTopicResult,
};
use quorate_types::ErrorCode;

use super::UniqueAndDuplicates;
use crate::client_quotas::ControllerMutationQuota;
use crate::quorum_controller::Proposal;
use crate::replication::count_new_partitions;
use crate::{ApiError, ControllerCommand, ItemError, QuorumController, error_code_and_message};

/// Handles CreatePartitions.
pub(crate) fn create_partitions(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    request: &CreatePartitionsRequest,
    command: &ControllerCommand,
    authorizer: &ClientAuthorizer<'_>,
) -> Result<CreatePartitionsResponse, EarlyReturn> {
    if request.validate_only {
        proposal.set_dry_run();
    }

    let mut quota = ControllerMutationQuota::for_request(proposal, command, 3);
    let names = request.topics.iter().map(|topic| topic.name.as_str());
    let duplicates = names.collect::<UniqueAndDuplicates<_>>().duplicates;
    let mut results = Vec::with_capacity(request.topics.len());
    for name in &duplicates {
        let error = ApiError::new(ErrorCode::InvalidRequest, "Duplicate topic name.");
        results.push(create_partitions_result(name, (error.code, error.message)));
    }

    for topic in &request.topics {
        if duplicates.contains(topic.name.as_str()) {
            continue;
        }
        let result = if authorizer.allows_topic(AclOperation::ALTER, &topic.name) {
            add_partitions(controller, proposal, topic, &mut quota)
        } else {
            Err(ErrorCode::TopicAuthorizationFailed.into())
        };
        results.push(create_partitions_result(&topic.name, error_code_and_message(result)?));
    }

    Ok(CreatePartitionsResponse {
        throttle_time_ms: quota.throttle_time_ms(),
        results,
        ..Default::default()
    })
}

/// The response to a request that fails as a whole.
pub(crate) fn create_partitions_error_response(
    request: &CreatePartitionsRequest,
    error: &ApiError,
) -> CreatePartitionsResponse {
    let failed = |topic: &CreatePartitionsTopic| {
        create_partitions_result(&topic.name, (error.code, error.message.clone()))
    };
    let results = request.topics.iter().map(failed).collect();
    CreatePartitionsResponse { results, ..Default::default() }
}

fn add_partitions(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    request: &CreatePartitionsTopic,
    quota: &mut ControllerMutationQuota,
) -> Result<(), ItemError> {
    let count = count_new_partitions(proposal.state(), request)?;
    quota.take_quota_tokens(proposal, count)?;

    controller.replication().create_partitions(proposal, request)
}

fn create_partitions_result(
    name: &str,
    (error_code, error_message): (ErrorCode, Option<String>),
) -> CreatePartitionsTopicResult {
    CreatePartitionsTopicResult {
        name: name.to_string(),
        error_code,
        error_message,
        ..Default::default()
    }
}
