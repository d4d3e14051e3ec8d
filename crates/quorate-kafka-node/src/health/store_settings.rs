//! Finds the stored settings that have no effect, because only stores receive them.

use quorate_metadata::__private::store_settings::{
    is_obeyed, lacks_confirmation, reaches_only_stores,
};
use quorate_metadata::{ConfigKind, ConfigResource, MetadataImage};

use super::MAX_EXAMPLES;

/// The first few resources with such settings, each with what to say about them.
#[derive(Debug)]
pub(super) struct IgnoredSettings(Vec<(ConfigResource, String)>);

impl IgnoredSettings {
    /// Begins with the settings of the cluster and of the nodes.
    pub(super) fn new(image: &MetadataImage) -> IgnoredSettings {
        let mut found = IgnoredSettings(Vec::new());
        for resource in image.configs().resources_of(ConfigKind::BROKER) {
            found.check(image, resource.clone());
        }
        found
    }

    pub(super) fn check(&mut self, image: &MetadataImage, resource: ConfigResource) {
        if self.0.len() >= MAX_EXAMPLES || !reaches_only_stores(image, &resource) {
            return;
        }

        let configs = image.configs().values(&resource);
        for (key, value) in configs.iter() {
            let finding = if !is_obeyed(&resource, key, value) {
                format!("{key}, which a store does not obey. Delete that setting")
            } else if resource.kind == ConfigKind::TOPIC && lacks_confirmation(&configs, key) {
                format!(
                    "a {key} from an earlier release, which has no effect until you set it again"
                )
            } else {
                continue;
            };
            self.0.push((resource.clone(), finding));
        }
    }

    pub(super) fn notes(&self, is_visible: impl Fn(&str) -> bool) -> Vec<String> {
        let notes = self.0.iter().map(|(ConfigResource { kind, name }, finding)| match *kind {
            ConfigKind::TOPIC if is_visible(name) => format!("The topic {name} has {finding}."),
            ConfigKind::TOPIC => format!("A topic has {finding}."),
            _ if name.is_empty() => format!("The cluster has {finding}."),
            _ => format!("Broker {name} has {finding}."),
        });
        notes.collect()
    }
}
