//! Routes the requests of a broker's clients.
//!
//! A [`RequestRouter`] is an immutable view of a broker: its settings and one image. The node
//! replaces the router when anything changes, so any number of threads can route without a lock. A
//! [`ClientSession`] is the state of one connection. [`ClientSession::route`] decides about each
//! frame, in this order:
//!
//! | Frame | [`RequestRoute`] |
//! |---|---|
//! | of a SASL login | answered |
//! | of an API in [`RouterConfig::served_apis`] | passed to the storage; its body is neither decoded nor copied |
//! | ApiVersions, Metadata, FindCoordinator, a Describe request | answered from the image |
//! | a change of the metadata | forwarded to the active controller (KIP-590) |
//! | anything else | a [`SessionError`], which closes the connection, as in Kafka |

mod client_request;
mod denials;
mod describe_security;
mod forwarding;
mod local_requests;
mod session;

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_broker::cache::{ApiVersionManager, MetadataCache};
use quorate_controller::{NodeSetting, TopicConfigKeys};
use quorate_metadata::authorizer::{AuthorizerConfig, AuthorizerPlugin, ClientAuthorizer};
use quorate_protocol::messages::ApiKey;
use quorate_protocol::messages::api_properties::api_properties;
use quorate_sasl::SaslConfig;
use quorate_types::{KRaftVersion, NodeId, Secret, VersionRange};

pub use self::client_request::ClientRequest;
pub(super) use self::denials::DenialQueue;
pub use self::forwarding::{ForwardedRequest, TopicCreation};
pub use self::session::{ClientSession, LocalResponse, RequestRoute, SessionError};

/// How a broker treats its clients. By default, nobody logs in and everything is allowed.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct RouterConfig {
    /// The APIs that the storage handles, with the versions that ApiVersions lists. They take
    /// precedence over the router's own APIs, except for ApiVersions and SASL.
    pub served_apis: BTreeMap<ApiKey, VersionRange>,
    /// The listeners whose clients must log in, by name.
    pub sasl_listeners: BTreeMap<String, SaslConfig>,
    /// The settings of the authorizer. Without them and without a plugin, every request is allowed.
    pub authorizer: Option<AuthorizerConfig>,
    /// An authorizer that replaces the standard authorizer.
    pub authorizer_plugin: Option<AuthorizerPlugin>,
    /// `delegation.token.secret.key`. Without it, nobody can log in with a delegation token.
    pub token_key: Option<Secret>,
    /// The broker's settings as DescribeConfigs returns them.
    pub described_settings: Vec<NodeSetting>,
    /// The keys of topics that DescribeConfigs knows. The values of other keys are hidden.
    pub topic_config_keys: TopicConfigKeys,
}

impl RouterConfig {
    fn has_authorizer(&self) -> bool {
        self.authorizer.is_some() || self.authorizer_plugin.is_some()
    }

    /// Whether the storage handles an API.
    fn is_served(&self, api: ApiKey) -> bool {
        !is_connection_api(api) && self.served_apis.contains_key(&api)
    }

    /// All APIs of a listener with their versions. A later entry replaces an earlier one with the
    /// same key.
    pub(super) fn offered_apis(&self) -> impl Iterator<Item = (i16, VersionRange)> {
        let own = ApiKey::ALL.iter().filter(|api| api_properties(**api).broker.is_some());
        let served = self.served_apis.iter().filter(|(api, _)| self.is_served(**api));
        own.filter_map(|api| Some((api.code(), api.versions()?)))
            .chain(served.map(|(api, versions)| (api.code(), *versions)))
    }
}

/// Whether clients use an API to set up a connection.
fn is_connection_api(api: ApiKey) -> bool {
    matches!(api, ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate)
}

/// Everything that is needed to route requests, at one moment. See the [module](self).
#[derive(Debug, Clone)]
pub struct RequestRouter {
    pub(super) node: NodeId,
    pub(super) config: Arc<RouterConfig>,
    pub(super) static_configs: Arc<BTreeMap<String, String>>,
    pub(super) cache: MetadataCache,
    pub(super) apis: ApiVersionManager,
    pub(super) kraft_version: KRaftVersion,
    /// Whether the image contains everything that was committed before the broker started.
    pub(super) is_caught_up: bool,
    pub(super) denials: Arc<DenialQueue>,
}

impl RequestRouter {
    fn authorizer_for<'a>(
        &'a self,
        client: &'a client_request::ConnectedClient,
    ) -> ClientAuthorizer<'a> {
        let config = &self.config.authorizer;
        let plugin = &self.config.authorizer_plugin;
        let image = self.cache.image();
        ClientAuthorizer::new(
            config.as_ref(),
            plugin.as_ref(),
            image,
            &client.principal,
            &client.host,
        )
    }

    /// The metadata that requests are answered from.
    pub fn metadata_cache(&self) -> &MetadataCache {
        &self.cache
    }
}
