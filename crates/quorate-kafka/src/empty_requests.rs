//! Empty requests, to which any controller responds at once.

use quorate_protocol::messages::{Request, Response};
use quorate_types::ErrorCode;

use crate::command::ControllerRequest;

impl ControllerRequest {
    /// The response to a request without topics, resources, entities or users; `None` for other
    /// requests.
    pub fn response_if_empty(&self) -> Option<Response> {
        let is_empty = match self.body() {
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

        is_empty.then(|| self.error_response(&ErrorCode::None.into()))
    }
}
