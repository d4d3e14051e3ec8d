//! The changes that clients request, and the meaning of the responses.

use std::fmt;

use quorate_protocol::messages::create_partitions::CreatePartitionsTopic;
use quorate_protocol::messages::create_topics::CreatableTopic;
use quorate_protocol::messages::delete_topics::DeleteTopicState;
use quorate_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest,
    IncrementalAlterConfigsRequest, Request, Response,
};
use quorate_types::{ErrorCode, TopicId};

/// The configuration that clients set.
pub const CONFIG: &str = "retention.ms";

/// The timeout in the requests, in milliseconds.
const TIMEOUT_MS: i32 = 3_000;

/// The resource type of topics, and the operation that sets a configuration.
const TOPIC_RESOURCE: i8 = 2;
const SET_OPERATION: i8 = 0;

/// A change that a client requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TopicChange {
    /// A new topic.
    Create {
        /// Its name.
        topic: String,
        /// The number of partitions.
        partitions: i32,
        /// The number of replicas of each partition.
        replicas: i16,
    },
    /// Deletes a topic.
    Delete {
        /// Its name.
        topic: String,
    },
    /// Adds partitions.
    Grow {
        /// The topic.
        topic: String,
        /// The new number of partitions.
        partitions: i32,
    },
    /// Sets [`CONFIG`].
    Configure {
        /// The topic.
        topic: String,
        /// The value.
        value: String,
    },
}

/// The outcome of a [`TopicChange`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeOutcome {
    /// It was executed. A create also returns the topic's id.
    Done(Option<TopicId>),
    /// It was not executed, because it already had been, or because the topic does not exist.
    AlreadyDone(ErrorCode),
    /// It was rejected, and changed nothing.
    Rejected(ErrorCode),
    /// It may have been executed, or may still be.
    Unknown(String),
}

impl TopicChange {
    /// The topic to change.
    pub fn topic(&self) -> &str {
        match self {
            TopicChange::Create { topic, .. }
            | TopicChange::Delete { topic }
            | TopicChange::Grow { topic, .. }
            | TopicChange::Configure { topic, .. } => topic,
        }
    }

    /// The request for it.
    pub fn request(&self) -> Request {
        match self {
            TopicChange::Create { topic, partitions, replicas } => CreateTopicsRequest {
                topics: vec![CreatableTopic {
                    name: topic.clone(),
                    num_partitions: *partitions,
                    replication_factor: *replicas,
                    ..Default::default()
                }],
                timeout_ms: TIMEOUT_MS,
                ..Default::default()
            }
            .into(),

            TopicChange::Delete { topic } => DeleteTopicsRequest {
                topics: vec![DeleteTopicState { name: Some(topic.clone()), ..Default::default() }],
                timeout_ms: TIMEOUT_MS,
                ..Default::default()
            }
            .into(),

            TopicChange::Grow { topic, partitions } => CreatePartitionsRequest {
                topics: vec![CreatePartitionsTopic {
                    name: topic.clone(),
                    count: *partitions,
                    assignments: None,
                    ..Default::default()
                }],
                timeout_ms: TIMEOUT_MS,
                ..Default::default()
            }
            .into(),

            TopicChange::Configure { topic, value } => IncrementalAlterConfigsRequest {
                resources: vec![AlterConfigsResource {
                    resource_type: TOPIC_RESOURCE,
                    resource_name: topic.clone(),
                    configs: vec![AlterableConfig {
                        name: CONFIG.to_owned(),
                        config_operation: SET_OPERATION,
                        value: Some(value.clone()),
                        ..Default::default()
                    }],
                    ..Default::default()
                }],
                ..Default::default()
            }
            .into(),
        }
    }

    /// The outcome according to a response.
    pub fn outcome(&self, response: &Response) -> ChangeOutcome {
        let result = match response {
            Response::CreateTopics(response) => single(&response.topics)
                .map(|topic| (topic.error_code, topic.topic_id.non_zero().map(TopicId))),
            Response::DeleteTopics(response) => {
                single(&response.responses).map(|topic| (topic.error_code, None))
            }
            Response::CreatePartitions(response) => {
                single(&response.results).map(|topic| (topic.error_code, None))
            }
            Response::IncrementalAlterConfigs(response) => {
                single(&response.responses).map(|topic| (topic.error_code, None))
            }
            _ => None,
        };
        match result {
            Some((error, id)) => self.outcome_of(error, id),
            None => ChangeOutcome::Unknown("a response without the topic".to_owned()),
        }
    }

    fn outcome_of(&self, error: ErrorCode, id: Option<TopicId>) -> ChangeOutcome {
        match error {
            ErrorCode::None => ChangeOutcome::Done(id),
            ErrorCode::TopicAlreadyExists
            | ErrorCode::UnknownTopicOrPartition
            | ErrorCode::UnknownTopicId => ChangeOutcome::AlreadyDone(error),
            ErrorCode::InvalidPartitions if matches!(self, TopicChange::Grow { .. }) => {
                ChangeOutcome::AlreadyDone(error)
            }
            ErrorCode::InvalidReplicationFactor
            | ErrorCode::InvalidPartitions
            | ErrorCode::InvalidRequest
            | ErrorCode::PolicyViolation => ChangeOutcome::Rejected(error),
            other => ChangeOutcome::Unknown(other.name().to_owned()),
        }
    }
}

/// The item of a list that has exactly one.
fn single<T>(items: &[T]) -> Option<&T> {
    match items {
        [item] => Some(item),
        _ => None,
    }
}

impl fmt::Display for TopicChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TopicChange::Create { topic, partitions, replicas } => {
                write!(f, "create {topic} with {partitions} partitions of {replicas} replicas")
            }
            TopicChange::Delete { topic } => write!(f, "delete {topic}"),
            TopicChange::Grow { topic, partitions } => {
                write!(f, "grow {topic} to {partitions} partitions")
            }
            TopicChange::Configure { topic, value } => write!(f, "set {CONFIG}={value} of {topic}"),
        }
    }
}

impl fmt::Display for ChangeOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ChangeOutcome::Done(_) => f.write_str("done"),
            ChangeOutcome::AlreadyDone(error) | ChangeOutcome::Rejected(error) => {
                f.write_str(error.name())
            }
            ChangeOutcome::Unknown(why) => write!(f, "outcome unknown ({why})"),
        }
    }
}
