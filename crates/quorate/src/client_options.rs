//! The three settings that every client of the controllers has: security, the cluster id and a
//! timeout.

use std::time::Duration;

use quorate_client::{Client, ClientError, ConnectionConfig};
use quorate_runtime::ClientSecurity;
use quorate_types::__private::MAX_TIMEOUT;

/// What the `with_` methods of a client have set.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClientOptions {
    pub(crate) client_security: ClientSecurity,
    pub(crate) cluster_id: Option<String>,
    /// `None` for the defaults of [`ConnectionConfig`].
    pub(crate) timeout: Option<Duration>,
}

impl ClientOptions {
    pub(crate) fn connection_config(&self) -> ConnectionConfig {
        let mut config = self.client_security.connection_config();
        config.cluster_id.clone_from(&self.cluster_id);
        if let Some(timeout) = self.timeout.map(|timeout| timeout.min(MAX_TIMEOUT)) {
            config.connect_timeout = timeout;
            config.request_timeout = timeout;
        }
        config
    }
}

/// A [`Client`] that connects at its first request, with the options that it was built from.
#[derive(Debug, Clone)]
pub(crate) struct ConfiguredClient {
    pub(crate) servers: String,
    pub(crate) options: ClientOptions,
    pub(crate) client: Client,
    /// The limit of one request with all its retries.
    pub(crate) timeout: Duration,
}

impl ConfiguredClient {
    pub(crate) fn new(servers: &str) -> Result<ConfiguredClient, ClientError> {
        ConfiguredClient::build(servers.to_owned(), ClientOptions::default())
    }

    /// A client of the same servers with changed options. It shares no connection with earlier
    /// clones.
    pub(crate) fn reconfigure(mut self, change: impl FnOnce(&mut ClientOptions)) -> Self {
        change(&mut self.options);
        ConfiguredClient::build(self.servers, self.options)
            .expect("`new` has checked the addresses")
    }

    fn build(servers: String, options: ClientOptions) -> Result<ConfiguredClient, ClientError> {
        let config = options.connection_config();
        let timeout = config.request_timeout;
        let client = Client::connect_lazily(&servers, config)?;
        Ok(ConfiguredClient { servers, options, client, timeout })
    }
}
