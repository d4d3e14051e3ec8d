//! CreatePartitions adds partitions to existing topics.

use quorate_engine::EarlyReturn;
use quorate_metadata::authorizer::ClientAuthorizer;
use quorate_metadata::{AclOperation, MetadataImage};
use quorate_protocol::messages::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic,
    CreatePartitionsTopicResult,
};
use quorate_types::ErrorCode;

use super::{UniqueAndDuplicates, placement_budget};
use crate::client_quotas::ControllerMutationQuota;
use crate::quorum_controller::Proposal;
use crate::quorum_controller::steps::RequestSteps;
use crate::replication::{PlacementCache, count_new_partitions};
use crate::{ApiError, ControllerCommand, ItemError, QuorumController, error_code_and_message};

/// Handles CreatePartitions, in [steps](RequestSteps).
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

    let steps =
        RequestSteps::resume(proposal).unwrap_or_else(|| check_request(proposal, request, command));
    let mut cache = PlacementCache::default();
    let handle = |proposal: &mut Proposal<'_>, quota: &mut ControllerMutationQuota, at: usize| {
        let topic = &request.topics[at];
        let result = if authorizer.allows_topic(AclOperation::ALTER, &topic.name) {
            add_partitions(controller, proposal, &mut cache, topic, quota)
        } else {
            Err(ErrorCode::TopicAuthorizationFailed.into())
        };
        proposal.spend_budget(placement_budget(proposal));
        Ok(create_partitions_result(&topic.name, error_code_and_message(result)?))
    };
    let done = steps.run(proposal, handle, |_, _| Ok(()))?;

    Ok(CreatePartitionsResponse {
        throttle_time_ms: done.final_pass.state.throttle_time_ms(),
        results: done.rejected.into_iter().chain(done.final_pass.results).collect(),
        ..Default::default()
    })
}

/// Judges the request as a whole, before anything is written.
fn check_request(
    proposal: &Proposal<'_>,
    request: &CreatePartitionsRequest,
    command: &ControllerCommand,
) -> RequestSteps<CreatePartitionsTopicResult, ControllerMutationQuota> {
    let names = request.topics.iter().map(|topic| topic.name.as_str());
    let duplicates = names.collect::<UniqueAndDuplicates<_>>().duplicates;
    let error = (ErrorCode::InvalidRequest, Some("Duplicate topic name.".to_owned()));
    let rejected = duplicates.iter().map(|name| create_partitions_result(name, error.clone()));

    let mut wanted = Vec::new();
    let mut max_records = 0;
    for (position, topic) in request.topics.iter().enumerate() {
        if !duplicates.contains(topic.name.as_str()) {
            wanted.push(position);
            max_records += count_new_partitions(proposal.state(), topic).unwrap_or(0);
        }
    }

    let quota = ControllerMutationQuota::for_request(proposal, command, 3);
    let to_dry_run = ControllerMutationQuota::to_dry_run;
    RequestSteps::new(proposal, wanted, rejected.collect(), max_records, quota, to_dry_run)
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
    cache: &mut PlacementCache,
    request: &CreatePartitionsTopic,
    quota: &mut ControllerMutationQuota,
) -> Result<(), ItemError> {
    let count = count_new_partitions(proposal.state(), request)?;
    check_clients_are_kafkas(controller, proposal.state())?;
    quota.take_quota_tokens(proposal, count)?;

    controller.replication().add_partitions(proposal, cache, request)
}

/// Kafka's clients expect that a topic can grow. The clients of a store find a key by its hash and
/// the number of partitions, so after a change they would deny that most keys exist.
fn check_clients_are_kafkas(
    controller: &QuorumController,
    image: &MetadataImage,
) -> Result<(), ApiError> {
    if controller.config().create_partitions_enable
        || image.brokers().any(|broker| !broker.endpoints.is_empty())
    {
        return Ok(());
    }

    let message = "No node has a Kafka listener, so this topic may belong to a store. More \
                   partitions would change the partition of most keys, and move no data. If your \
                   program can cope with that, set quorate.create.partitions.enable on the controllers.";
    Err(ApiError::new(ErrorCode::PolicyViolation, message))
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
