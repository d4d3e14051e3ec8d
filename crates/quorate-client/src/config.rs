//! The configuration of a client.

use std::time::Duration;

use quorate_types::Address;

/// The configuration of a client. The defaults are Kafka's.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientMetadataConfig {
    /// `bootstrap.servers`: the servers to use while no broker is known.
    pub bootstrap_servers: Vec<Address>,
    /// `metadata.max.age.ms`: the maximum age of the metadata.
    pub max_age: Duration,
    /// `metadata.max.idle.ms`: an unused topic is dropped after this time; `None` keeps all topics,
    /// as consumers do.
    pub topic_idle_timeout: Option<Duration>,
    /// `retry.backoff.ms`: the initial back-off between requests.
    pub backoff: Duration,
    /// `retry.backoff.max.ms`: the maximum back-off between requests.
    pub max_backoff: Duration,
    /// `request.timeout.ms`: how long to wait for a response.
    pub request_timeout: Duration,
    /// `metadata.recovery.rebootstrap.trigger.ms`: the time without any response after which the
    /// client uses the bootstrap servers again; `None` means never
    /// (`metadata.recovery.strategy=none`).
    pub rebootstrap_after: Option<Duration>,
    /// `allow.auto.create.topics`: whether requesting the metadata of a topic may create it.
    pub auto_create_topics: bool,
}

impl ClientMetadataConfig {
    /// Kafka's defaults with these bootstrap servers.
    pub fn new(bootstrap: impl IntoIterator<Item = Address>) -> ClientMetadataConfig {
        ClientMetadataConfig {
            bootstrap_servers: bootstrap.into_iter().collect(),
            max_age: Duration::from_secs(300),
            topic_idle_timeout: Some(Duration::from_secs(300)),
            backoff: Duration::from_millis(100),
            max_backoff: Duration::from_secs(1),
            request_timeout: Duration::from_secs(30),
            rebootstrap_after: Some(Duration::from_secs(300)),
            auto_create_topics: true,
        }
    }
}
