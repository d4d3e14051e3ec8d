//! The keys that the configuration of a topic can have: Kafka's keys and user-defined keys.

use quorate_config::{ConfigKey, ConfigType, Scope, config_key, config_keys};
use quorate_metadata::__private::store_settings::{
    ACCEPTED_DIFFERENCES_CONFIG, MAX_RESTORED_REPLICAS_BYTES, RESTORE_CONFIG,
    RESTORED_REPLICAS_CONFIG,
};
use quorate_placement::LabelPlacer;

/// The limit of each of the placer's keys. The placer parses the rules in every call.
const MAX_RULE_BYTES: usize = 512;

const MAX_DIFFERENCES_BYTES: usize = 8192;
const MAX_MARK_BYTES: usize = 64;

/// The topic configuration keys: Kafka's keys, the keys of the [`LabelPlacer`] and of a store, and
/// any keys that were [added](Self::add).
#[derive(Debug, Clone)]
pub struct TopicConfigKeys {
    added: Vec<ConfigKey>,
}

impl Default for TopicConfigKeys {
    fn default() -> TopicConfigKeys {
        let of_placer = LabelPlacer::CONFIGS.into_iter().map(|(name, _)| (name, MAX_RULE_BYTES));
        let own = of_placer.chain([
            (ACCEPTED_DIFFERENCES_CONFIG, MAX_DIFFERENCES_BYTES),
            (RESTORE_CONFIG, MAX_MARK_BYTES),
            (RESTORED_REPLICAS_CONFIG, MAX_RESTORED_REPLICAS_BYTES),
        ]);
        let own = own.map(|(name, max_bytes)| {
            // Internal keys are described only if they are set, so other topics have exactly
            // Kafka's keys.
            let mut key = ConfigKey::new(name, ConfigType::String).with_max_value_bytes(max_bytes);
            key.is_internal = true;
            key
        });
        TopicConfigKeys { added: own.collect() }
    }
}

impl TopicConfigKeys {
    /// Adds a key of your own. Give its name a prefix, so that it cannot collide with a key of a
    /// later Kafka release.
    ///
    /// # Panics
    /// If the name is taken, or the key does not accept its own default. Also if the key is a
    /// password: the configuration of a topic is stored and described in plain text.
    #[track_caller]
    pub fn add(&mut self, key: ConfigKey) {
        let name = key.name;
        assert!(self.get(name).is_none(), "topics already have the configuration {name}");
        assert!(key.config_type != ConfigType::Password, "{name}: topics cannot have passwords");
        if let Some(Err(error)) = key.default.map(|default| key.parse(default)) {
            panic!("the default of {name} is invalid: {error}");
        }

        self.added.push(key);
    }

    /// The key with that name.
    pub fn get(&self, name: &str) -> Option<&ConfigKey> {
        config_key(Scope::Topic, name).or_else(|| self.added.iter().find(|key| key.name == name))
    }

    /// Kafka's keys, then the added keys.
    pub fn iter(&self) -> impl Iterator<Item = &ConfigKey> {
        config_keys(Scope::Topic).iter().chain(&self.added)
    }
}
