//! DeleteTopics, by name or by id.
//!
//! To a client that may not describe a topic, the response reveals neither whether the name exists,
//! nor the name of an id.

use std::collections::{BTreeMap, BTreeSet};

use quorate_engine::EarlyReturn;
use quorate_metadata::authorizer::ClientAuthorizer;
use quorate_metadata::{AclOperation, MetadataImage};
use quorate_protocol::messages::delete_topics::{
    DeletableTopicResult, DeleteTopicsRequest, DeleteTopicsResponse,
};
use quorate_types::{ErrorCode, TopicId, Uuid};

use super::UniqueAndDuplicates;
use crate::client_quotas::ControllerMutationQuota;
use crate::quorum_controller::Proposal;
use crate::{ApiError, ControllerCommand, ItemError, QuorumController, error_code_and_message};

/// Handles DeleteTopics.
pub(crate) fn delete_topics(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    request: &DeleteTopicsRequest,
    command: &ControllerCommand,
    authorizer: &ClientAuthorizer<'_>,
) -> Result<DeleteTopicsResponse, EarlyReturn> {
    if !controller.config().delete_topic_enable {
        let error = match command.context.api_version {
            ..3 => ApiError::new(
                ErrorCode::InvalidRequest,
                "This version does not support topic deletion.",
            ),
            _ => ErrorCode::TopicDeletionDisabled.into(),
        };
        return Ok(delete_topics_error_response(request, &error));
    }

    let mut wanted = TopicsToDelete::from_request(request);
    let found = wanted.find_deletable_topics(proposal.state(), authorizer);

    let mut quota = ControllerMutationQuota::for_request(proposal, command, 5);
    for (id, name) in found {
        let (error_code, error_message) =
            error_code_and_message(delete_topic(controller, proposal, id, &name, &mut quota))?;
        wanted.results.push(DeletableTopicResult {
            name: Some(name),
            topic_id: id.0,
            error_code,
            error_message,
            ..Default::default()
        });
    }

    Ok(DeleteTopicsResponse {
        throttle_time_ms: quota.throttle_time_ms(),
        responses: wanted.results,
        ..Default::default()
    })
}

fn delete_topic(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    id: TopicId,
    name: &str,
    quota: &mut ControllerMutationQuota,
) -> Result<(), ItemError> {
    controller.config().check_topic_deletion(name)?;

    let topic = proposal.state().topics().by_id(id);
    let partitions = topic.map_or(0, |topic| topic.partition_count());
    quota.take_quota_tokens(proposal, partitions)?;
    controller.replication().delete_topic(proposal, id)
}

/// The response to a request that fails as a whole.
pub(crate) fn delete_topics_error_response(
    request: &DeleteTopicsRequest,
    error: &ApiError,
) -> DeleteTopicsResponse {
    let by_name =
        request.topic_names.iter().map(|name| failed_deletion(Some(name), Uuid::ZERO, error));
    let by_either = request
        .topics
        .iter()
        .map(|topic| failed_deletion(topic.name.as_deref(), topic.topic_id, error));
    let responses = by_name.chain(by_either).collect();
    DeleteTopicsResponse { responses, ..Default::default() }
}

/// The topics that the request names, and the results so far.
struct TopicsToDelete {
    names: BTreeSet<String>,
    ids: BTreeSet<TopicId>,
    duplicate_ids: BTreeSet<TopicId>,
    results: Vec<DeletableTopicResult>,
}

impl TopicsToDelete {
    /// Rejects invalid and duplicate topics.
    fn from_request(request: &DeleteTopicsRequest) -> TopicsToDelete {
        let invalid = |message: &str| ApiError::new(ErrorCode::InvalidRequest, message);

        let mut results = Vec::new();
        let mut names = request.topic_names.clone();
        let mut ids = Vec::new();
        for topic in &request.topics {
            match (&topic.name, topic.topic_id.non_zero()) {
                (Some(name), None) => names.push(name.clone()),
                (None, Some(id)) => ids.push(TopicId(id)),
                (Some(name), Some(id)) => {
                    let error = invalid("You may not specify both topic name and topic id.");
                    results.push(failed_deletion(Some(name), id, &error));
                }
                (None, None) => {
                    let error = invalid("Neither topic name nor id were specified.");
                    results.push(failed_deletion(None, Uuid::ZERO, &error));
                }
            }
        }

        let UniqueAndDuplicates { unique: unique_names, duplicates: duplicate_names } =
            names.into_iter().collect();
        let error = invalid("Duplicate topic name.");
        results.extend(
            duplicate_names.iter().map(|name| failed_deletion(Some(name), Uuid::ZERO, &error)),
        );

        let UniqueAndDuplicates { unique: unique_ids, duplicates: duplicate_ids } =
            ids.into_iter().collect();
        let error = invalid("Duplicate topic id.");
        results.extend(duplicate_ids.iter().map(|id| failed_deletion(None, id.0, &error)));

        TopicsToDelete { names: unique_names, ids: unique_ids, duplicate_ids, results }
    }

    /// Finds the topics that exist and may be deleted. Adds an error to the results for every other
    /// topic.
    fn find_deletable_topics(
        &mut self,
        image: &MetadataImage,
        authorizer: &ClientAuthorizer<'_>,
    ) -> BTreeMap<TopicId, String> {
        let topics = image.topics();
        let can_delete_all = authorizer.allows_cluster(AclOperation::DELETE);
        let is_allowed =
            |operation, name: &str| can_delete_all || authorizer.allows_topic(operation, name);
        let can_delete = |name: &str| is_allowed(AclOperation::DELETE, name);
        let can_describe = |name: &str| is_allowed(AclOperation::DESCRIBE, name);
        let unauthorized =
            ApiError::new(ErrorCode::TopicAuthorizationFailed, "Topic authorization failed.");

        let mut found = BTreeMap::new();
        for id in &self.ids {
            let Some(topic) = topics.by_id(*id) else {
                let error = ApiError::with_default_message(ErrorCode::UnknownTopicId);
                self.results.push(failed_deletion(None, id.0, &error));
                continue;
            };
            let name: &str = topic.name();
            if can_delete(name) {
                found.insert(*id, name.to_string());
            } else {
                let shown = can_describe(name).then_some(name);
                self.results.push(failed_deletion(shown, id.0, &unauthorized));
            }
        }

        // The permission is checked first, so that the error does not reveal whether the name
        // exists.
        for name in &self.names {
            if !can_describe(name) {
                self.results.push(failed_deletion(Some(name), Uuid::ZERO, &unauthorized));
                continue;
            }
            let Some(topic) = topics.by_name(name) else {
                let error = ApiError::with_default_message(ErrorCode::UnknownTopicOrPartition);
                self.results.push(failed_deletion(Some(name), Uuid::ZERO, &error));
                continue;
            };
            if !can_delete(name) {
                self.results.push(failed_deletion(Some(name), Uuid::ZERO, &unauthorized));
                continue;
            }

            // A topic that is named both by id and by name is a duplicate, and is not deleted.
            let id = topic.id();
            if self.duplicate_ids.contains(&id) || found.insert(id, name.clone()).is_some() {
                found.remove(&id);
                self.duplicate_ids.insert(id);
                let message = "The provided topic name maps to an ID that was already supplied.";
                let error = ApiError::new(ErrorCode::InvalidRequest, message);
                self.results.push(failed_deletion(Some(name), id.0, &error));
            }
        }
        found
    }
}

fn failed_deletion(name: Option<&str>, topic_id: Uuid, error: &ApiError) -> DeletableTopicResult {
    DeletableTopicResult {
        name: name.map(str::to_string),
        topic_id,
        error_code: error.code,
        error_message: error.message.clone(),
        ..Default::default()
    }
}
