//! An internal crate, whose API can change in any release: depend on `quorate` instead.
//!
//! Kafka's configuration keys: one table of types, defaults and validators.
//!
//! [`config_key`] finds the [`ConfigKey`] of a name in a [`Scope`]. The same definition checks a value in a
//! request and in a properties file. The keys are those of Kafka 4.4, and are listed in `src/keys.txt`.
//!
//! - [`node`] has the rules for the keys of brokers and controllers: listener prefixes, units, dynamic values.
//! - [`java`] parses numbers, lists, durations and patterns as the JVM does.
//!
//! The crate checks single values. Rules between several keys belong to the code that uses them.
//!
//! ```
//! use quorate_config::{Scope, config_key};
//!
//! let retention = config_key(Scope::Topic, "retention.ms").unwrap();
//! assert_eq!(retention.default, Some("604800000"));
//! assert_eq!(retention.allowed_values(), "a whole number from -1");
//!
//! // A value is parsed, and shown, as Kafka does it.
//! assert_eq!(retention.parse(" +7000 ").unwrap(), "7000");
//! let error = retention.parse("-2").unwrap_err().to_string();
//! assert_eq!(error, "Invalid value -2 for configuration retention.ms: Value must be at least -1");
//! ```
#![forbid(unsafe_code)]

pub mod java;
mod key;
pub mod node;
mod table;
mod validator;

pub use key::{
    CLEANUP_POLICY, CORDONED_LOG_DIRS, ConfigKey, ConfigSynonym, ConfigUnit, MAX_COMPACTION_LAG_MS,
    MIN_COMPACTION_LAG_MS, MIN_INSYNC_REPLICAS, REMOTE_STORAGE_ENABLE, UNCLEAN_LEADER_ELECTION,
    UpdateMode,
};
pub use table::{Scope, config_key, config_keys};
pub use validator::{ConfigType, InvalidConfigValue, Validator};

/// Runs the code in the README as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
