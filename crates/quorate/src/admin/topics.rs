//! Creates topics.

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
