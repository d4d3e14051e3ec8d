//! Configurations: effective values, validation and changes. `quorate-config` defines the keys.

mod alter_configs;
mod client_metrics;
mod config_change;
pub(crate) mod config_values;
mod describe_configs;
mod describe_node_configs;
mod effective_config;
mod group_configs;
mod loggers;
mod static_only_keys;
pub(crate) mod stores;
mod tiered_storage;
mod topic_config_keys;
mod unloadable_values;
mod validate_configs;

pub(crate) use alter_configs::{incremental_alter_configs, legacy_alter_configs};
pub use describe_configs::{DescribeConfigsContext, describe_configs};
pub use describe_node_configs::{NodeSetting, is_sensitive_config};
pub use effective_config::TopicConfigResolver;
pub(crate) use effective_config::{ConfigSource, static_min_insync_replicas};
pub use loggers::{LogLevel, Loggers, ROOT_LOGGER, alter_broker_loggers};
pub use static_only_keys::{is_known_security_key, is_tls_key};
pub use topic_config_keys::TopicConfigKeys;
pub(crate) use validate_configs::{CONFIG_BYTES_PER_BUDGET_UNIT, check_configs, check_key_count};
