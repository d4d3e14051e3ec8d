//! An internal crate, whose API can change in any release: depend on `quorate` instead.
//!
//! Controllers, brokers and tools must accept and reject the same configuration values as Kafka
//! does. This crate gives them one table of Kafka's configuration keys, with the type, default and
//! validator of each key.
//!
//! [`config_key`] looks up a [`ConfigKey`] by its [`Scope`] and name. The same definition validates
//! values in requests and in properties files. The keys are those of Kafka 4.4, and are listed in
//! `src/keys.txt`.
//!
//! - [`node`] implements the rules for broker and controller keys: listener prefixes, units and
//!   dynamic values.
//! - [`java`] parses numbers, lists, durations, hosts and patterns as the JVM does.
//!
//! The crate validates one value at a time. A rule that involves several keys belongs in the code
//! that uses those keys.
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
