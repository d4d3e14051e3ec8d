//! An administrative client of a broker, for the tour.

use std::time::Duration;

use anyhow::{Context, bail};
use quorate_client::ConnectionConfig;
use quorate_client::blocking::Connection;
use quorate_protocol::messages::create_topics::CreatableTopic;
use quorate_protocol::messages::delete_topics::DeleteTopicState;
use quorate_protocol::messages::{CreateTopicsRequest, DeleteTopicsRequest};
use quorate_types::ErrorCode;

/// A client of one broker.
pub struct Admin {
    client: Connection,
}

impl Admin {
    /// Connects to a broker.
    pub fn connect(address: &str) -> anyhow::Result<Admin> {
        let config = ConnectionConfig::with_timeout(Duration::from_secs(20));
        Ok(Admin { client: Connection::open(address, &config)? })
    }

    /// Creates a topic, and waits for the response.
    pub fn create_topic(&mut self, name: &str, partitions: i32, factor: i16) -> anyhow::Result<()> {
        let topic = CreatableTopic {
            name: name.to_owned(),
            num_partitions: partitions,
            replication_factor: factor,
            ..Default::default()
        };
        let request =
            CreateTopicsRequest { topics: vec![topic], timeout_ms: 20_000, ..Default::default() };

        let response = self.client.send(&request)?;
        let topic = response.topics.first().context("the response is empty")?;
        match topic.error_code {
            // An earlier attempt may have succeeded without a response.
            ErrorCode::None | ErrorCode::TopicAlreadyExists => Ok(()),
            error => bail!("{name}: {error} {}", topic.error_message.as_deref().unwrap_or("")),
        }
    }

    /// Deletes a topic.
    pub fn delete_topic(&mut self, name: &str) -> anyhow::Result<()> {
        let request = DeleteTopicsRequest {
            topics: vec![DeleteTopicState { name: Some(name.to_owned()), ..Default::default() }],
            timeout_ms: 20_000,
            ..Default::default()
        };

        let response = self.client.send(&request)?;
        match response.responses.first().context("the response is empty")?.error_code {
            ErrorCode::None => Ok(()),
            error => bail!("{name}: {error}"),
        }
    }
}
