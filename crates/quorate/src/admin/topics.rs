//! Creates topics, and moves their replicas.

use quorate_controller::manager::is_transient;
use quorate_protocol::messages::{ApiKey, CreateTopicsRequest, CreateTopicsResponse};

use super::{AdminClient, AdminError, TopicSpec, check_error};

impl AdminClient {
    /// Creates a topic. When the call returns, each partition has a leader, and
    /// [`Routes`](crate::routing::Routes) finds it. The call needs Create on the topic or on the
    /// cluster.
    ///
    /// # Errors
    /// [`AdminError::Refused`], for example if too few nodes run. `TOPIC_ALREADY_EXISTS` can also
    /// follow an attempt whose response was lost.
    pub async fn create_topic(&self, topic: TopicSpec) -> Result<(), AdminError> {
        let request = CreateTopicsRequest {
            topics: vec![topic.into()],
            timeout_ms: self.timeout_ms(),
            ..Default::default()
        };

        let should_retry = |response: &CreateTopicsResponse| {
            response.topics.iter().any(|topic| is_transient(topic.error_code))
        };
        let response = self.inner.client.send_with_retries(&request, should_retry).await?;
        let Some(result) = response.topics.first() else {
            return Err(AdminError::IncompleteResponse { api: ApiKey::CreateTopics });
        };
        Ok(check_error(result.error_code, &result.error_message)?)
    }
}

#[cfg(feature = "store")]
impl AdminClient {
    /// Begins to move each partition with an index to its nodes.
    pub(crate) async fn reassign(
        &self,
        topic: &str,
        moves: &[(i32, Vec<quorate_types::NodeId>)],
    ) -> Result<(), AdminError> {
        use quorate_protocol::messages::AlterPartitionReassignmentsRequest;
        use quorate_protocol::messages::alter_partition_reassignments::{
            ReassignablePartition, ReassignableTopic,
        };

        /// A controller limits the records of one request.
        const MAX_MOVES: usize = 1000;

        for moves in moves.chunks(MAX_MOVES) {
            let partitions = moves.iter().map(|(index, nodes)| ReassignablePartition {
                partition_index: *index,
                replicas: Some(nodes.iter().map(|node| node.0).collect()),
                ..Default::default()
            });
            let topic = ReassignableTopic {
                name: topic.to_owned(),
                partitions: partitions.collect(),
                ..Default::default()
            };
            let request = AlterPartitionReassignmentsRequest {
                timeout_ms: self.timeout_ms(),
                topics: vec![topic],
                ..Default::default()
            };

            let response = self.send(&request, |response| response.error_code).await?;
            check_error(response.error_code, &response.error_message)?;
            for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
                check_error(partition.error_code, &partition.error_message)?;
            }
        }
        Ok(())
    }
}
