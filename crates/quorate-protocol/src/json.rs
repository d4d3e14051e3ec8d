//! Records as JSON, in the same format as Kafka: the fields of a version in the order of the
//! record.
//!
//! `#[derive(ToJson)]` implements this trait from the same attributes as the wire format.
//! [`Versioned`] implements serde's `Serialize`.
//!
//! ```
//! use quorate_protocol::json::Versioned;
//! use quorate_protocol::records::RegisterBrokerRecord;
//!
//! let record = RegisterBrokerRecord { broker_id: 4, ..Default::default() };
//! let json = serde_json::to_value(Versioned(&record, 1))?;
//! assert_eq!(json["brokerId"], 4);
//! assert!(json.get("isMigratingZkBroker").is_none(), "version 2 introduces it");
//! # Ok::<(), serde_json::Error>(())
//! ```
//!
//! Ids and byte strings are base64. The numbers that JSON lacks are `"NaN"`, `"Infinity"` and
//! `"-Infinity"`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quorate_types::Uuid;
pub use serde_core;
use serde_core::{Serialize, Serializer};

pub use quorate_protocol_derive::ToJson;

/// A value that can be written as JSON in each version of its message.
pub trait ToJson {
    /// Serializes the value.
    fn serialize<S: Serializer>(&self, version: i16, serializer: S) -> Result<S::Ok, S::Error>;
}

/// A value and the version of its message.
#[derive(Debug, Clone, Copy)]
pub struct Versioned<'a, T>(pub &'a T, pub i16);

impl<T: ToJson> Serialize for Versioned<'_, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(self.1, serializer)
    }
}

macro_rules! same_in_all_versions {
    ($($type:ty),*) => {$(
        impl ToJson for $type {
            fn serialize<S: Serializer>(&self, _: i16, serializer: S) -> Result<S::Ok, S::Error> {
                Serialize::serialize(self, serializer)
            }
        }
    )*};
}

same_in_all_versions!(bool, i8, i16, u16, i32, i64, String);

impl ToJson for f64 {
    fn serialize<S: Serializer>(&self, _: i16, serializer: S) -> Result<S::Ok, S::Error> {
        match *self {
            number if number.is_finite() => serializer.serialize_f64(number),
            number if number.is_nan() => serializer.serialize_str("NaN"),
            number if number > 0.0 => serializer.serialize_str("Infinity"),
            _ => serializer.serialize_str("-Infinity"),
        }
    }
}

impl ToJson for Uuid {
    fn serialize<S: Serializer>(&self, _: i16, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl ToJson for Bytes {
    fn serialize<S: Serializer>(&self, _: i16, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(self))
    }
}

impl<T: ToJson> ToJson for Option<T> {
    fn serialize<S: Serializer>(&self, version: i16, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Some(value) => value.serialize(version, serializer),
            None => serializer.serialize_none(),
        }
    }
}

impl<T: ToJson> ToJson for Vec<T> {
    fn serialize<S: Serializer>(&self, version: i16, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter().map(|value| Versioned(value, version)))
    }
}
