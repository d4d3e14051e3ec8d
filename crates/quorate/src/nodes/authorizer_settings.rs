//! The settings of an authorizer plugin, which is installed after a properties file is read.

use quorate_metadata::authorizer::AuthorizerConfig;
use quorate_runtime::StartError;

/// `super.users` and `allow.everyone.if.no.acl.found` of a file without `authorizer.class.name`, or
/// why they are invalid. Kafka ignores them there, so they count only if the node gets a plugin.
#[derive(Debug, Clone)]
pub(crate) struct PluginSettings(pub(crate) Result<AuthorizerConfig, String>);

impl Default for PluginSettings {
    fn default() -> PluginSettings {
        PluginSettings(Ok(AuthorizerConfig::default()))
    }
}

impl PluginSettings {
    /// Makes them the `config` of a node with a plugin, unless that has one.
    pub(super) fn apply(&self, config: &mut Option<AuthorizerConfig>) -> Result<(), StartError> {
        if config.is_none() {
            *config = Some(self.0.clone().map_err(StartError::invalid_config)?);
        }
        Ok(())
    }
}
