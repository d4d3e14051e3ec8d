//! Updates the connection quotas while the controller runs, after `kafka-configs --alter` for all nodes or
//! for this one.

use quorate::RunningNode;
use quorate::metadata::{ConfigKind, ConfigResource, MetadataImage};
use quorate::settings::{DynamicConfigs, Settings, is_dynamic_key, read_quotas};
use quorate::types::NodeId;
use tracing::{info, warn};

/// The current quotas, and the settings that they depend on.
pub struct DynamicQuotas {
    settings: Settings,
    node: NodeId,
    listeners: Vec<String>,
    /// The dynamic settings at the last update.
    dynamic_configs: DynamicConfigs,
}

impl DynamicQuotas {
    /// Quotas of a controller that was started with these settings.
    pub fn new(settings: Settings, node: NodeId, listeners: Vec<String>) -> DynamicQuotas {
        DynamicQuotas { settings, node, listeners, dynamic_configs: DynamicConfigs::new() }
    }

    /// Updates the node's quotas if the dynamic settings have changed.
    pub fn update_quotas(&mut self, node: &RunningNode) {
        let Some(published) = node.published().get() else {
            return;
        };
        let changes = dynamic_configs(&published.image, self.node);
        if changes == self.dynamic_configs {
            return;
        }
        match read_quotas(&self.settings, &self.listeners, &changes) {
            Ok(quotas) => {
                node.set_quotas(quotas);
                info!("connection limits changed: {}", describe_config_changes(&changes));
            }
            Err(problem) => warn!("the connection limits are unchanged: {problem}"),
        }
        self.dynamic_configs = changes;
    }
}

/// The dynamic settings for all nodes, overridden by those for this node.
fn dynamic_configs(image: &MetadataImage, node: NodeId) -> DynamicConfigs {
    let mut changes = DynamicConfigs::new();
    for name in [String::new(), node.to_string()] {
        let resource = ConfigResource::new(ConfigKind::BROKER, name);
        let entries = image.configs().entries(&resource);
        let dynamic = entries.filter(|(key, _)| is_dynamic_key(key));
        changes.extend(dynamic.map(|(key, value)| (key.to_owned(), value.to_owned())));
    }
    changes
}

fn describe_config_changes(changes: &DynamicConfigs) -> String {
    let mut pairs: Vec<String> =
        changes.iter().map(|(key, value)| format!("{key}={value}")).collect();
    if pairs.is_empty() {
        pairs.push("the values of the configuration file apply".into());
    }
    pairs.join(", ")
}
