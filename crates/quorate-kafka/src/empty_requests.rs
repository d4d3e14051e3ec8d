//! Empty requests, to which any controller responds at once.

use quorate_types::ErrorCode;

use crate::command::{ControllerRequest, ControllerResponse};

impl ControllerRequest {
    /// The response to a request without topics, resources, entities or users; `None` for other
    /// requests.
    pub fn response_if_empty(&self) -> Option<ControllerResponse> {
        let is_empty = match self {
            ControllerRequest::AlterPartition(request) => request.topics.is_empty(),
            ControllerRequest::CreateTopics(request) => request.topics.is_empty(),
            ControllerRequest::DeleteTopics(request) => {
                request.topics.is_empty() && request.topic_names.is_empty()
            }
            ControllerRequest::CreatePartitions(request) => request.topics.is_empty(),
            // `None` stands for all partitions, an empty list for none.
            ControllerRequest::ElectLeaders(request) => {
                request.topic_partitions.as_ref().is_some_and(Vec::is_empty)
            }
            ControllerRequest::AlterPartitionReassignments(request) => request.topics.is_empty(),
            ControllerRequest::ListPartitionReassignments(request) => {
                request.topics.as_ref().is_some_and(Vec::is_empty)
            }
            ControllerRequest::AlterConfigs(request) => request.resources.is_empty(),
            ControllerRequest::IncrementalAlterConfigs(request) => request.resources.is_empty(),
            ControllerRequest::AlterClientQuotas(request) => request.entries.is_empty(),
            ControllerRequest::AlterUserScramCredentials(request) => {
                request.deletions.is_empty() && request.upsertions.is_empty()
            }
            _ => false,
        };

        is_empty.then(|| self.error_response(&ErrorCode::None.into()))
    }
}
