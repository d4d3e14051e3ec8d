//! A user's manager in Kafka's controller. [`quorate_controller::manager`] defines the trait and
//! its rules. This module adds the plugins, and a harness for tests with the feature `test-util`.

#[cfg(feature = "test-util")]
mod harness;

pub use quorate_config::{ConfigKey, ConfigType, Validator};
pub use quorate_controller::manager::{
    ApiError, ErrorCode, MAX_PAYLOAD_BYTES, MAX_TX_ENTRY_BYTES, Manager, RawManager, Table,
    TopicSpec, Tx, decode_response, encode_request, is_transient,
};

#[cfg(feature = "test-util")]
pub use self::harness::ManagerHarness;
pub use crate::plugins::Plugins;
