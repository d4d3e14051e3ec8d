//! Metadata records.
//!
//! The value of a record in the log is a *frame*: the frame version (1), the record's key and
//! version, and its body. [`VersionedRecord`] is a decoded frame. It keeps the version, because the
//! version to write depends on the feature level `metadata.version`.
//!
//! ```
//! use quorate_protocol::records::{FeatureLevelRecord, VersionedRecord};
//!
//! let level = FeatureLevelRecord {
//!     name: "metadata.version".into(),
//!     feature_level: 29,
//!     ..Default::default()
//! };
//! let record = VersionedRecord { version: 0, data: level.into() };
//! let frame = record.encode_frame()?;
//! assert_eq!(frame[..3], [1, 12, 0]);
//! assert_eq!(VersionedRecord::decode_frame(&frame)?, record);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod cluster;
mod config;
mod frame;
mod security;
mod tables;
mod topics;
mod transaction;

pub use cluster::{
    BrokerRegistrationChangeRecord, Feature, FenceBrokerRecord, Listener, RegisterBrokerRecord,
    RegisterControllerRecord, UnfenceBrokerRecord, UnregisterBrokerRecord,
    UnregisterControllerRecord,
};
pub use config::{
    ClientQuotaRecord, ConfigRecord, EntityData, FeatureLevelRecord, ProducerIdsRecord,
    ZkMigrationStateRecord,
};
pub use frame::{FRAME_VERSION, VersionedRecord};
pub use security::{
    AccessControlEntryRecord, DelegationTokenRecord, RemoveAccessControlEntryRecord,
    RemoveDelegationTokenRecord, RemoveUserScramCredentialRecord, UserScramCredentialRecord,
};
pub use tables::TableEntryRecord;
pub use topics::{
    ClearElrRecord, PartitionChangeRecord, PartitionRecord, RemoveTopicRecord, TopicRecord,
};
pub use transaction::{
    AbortTransactionRecord, BeginTransactionRecord, EndTransactionRecord, NoOpRecord,
};

use quorate_types::VersionRange;

use crate::codec::{DecodeError, DecodeErrorKind, EncodeError, Message, Reader, Sink, Wire};

macro_rules! metadata_records {
    ($($(#[$doc:meta])* $variant:ident($body:ident) = $key:literal,)*) => {
        /// A metadata record of any type.
        #[derive(Debug, Clone, PartialEq)]
        pub enum MetadataRecord {
            $($(#[$doc])* $variant($body),)*
        }

        impl MetadataRecord {
            /// The key of the record's type.
            pub const fn key(&self) -> i16 {
                match self {
                    $(MetadataRecord::$variant(_) => $key,)*
                }
            }

            /// The name of the record type, as in Kafka.
            pub const fn name(&self) -> &'static str {
                match self {
                    $(MetadataRecord::$variant(_) => <$body>::NAME,)*
                }
            }

            /// The supported versions of the record type.
            pub const fn versions(&self) -> VersionRange {
                match self {
                    $(MetadataRecord::$variant(_) => <$body>::VERSIONS,)*
                }
            }

            /// Encodes the body without the frame.
            pub fn write_body<S: Sink>(
                &self,
                version: i16,
                sink: &mut S,
            ) -> Result<(), EncodeError> {
                match self {
                    $(MetadataRecord::$variant(body) => {
                        body.write(<$body>::wire_format(version)?, sink)
                    })*
                }
            }

            /// Decodes a body without the frame.
            pub fn read_body(
                key: u32,
                version: i16,
                reader: &mut Reader<'_>,
            ) -> Result<MetadataRecord, DecodeError> {
                match key {
                    $($key => <$body>::decode(version, reader).map(MetadataRecord::$variant),)*
                    key => Err(reader.error(DecodeErrorKind::UnknownRecordKey { key })),
                }
            }
        }

        #[cfg(feature = "json")]
        impl crate::json::ToJson for MetadataRecord {
            fn serialize<S: serde_core::Serializer>(
                &self,
                version: i16,
                into: S,
            ) -> Result<S::Ok, S::Error> {
                match self {
                    $(MetadataRecord::$variant(body) => body.serialize(version, into),)*
                }
            }
        }

        $(
            impl From<$body> for MetadataRecord {
                fn from(body: $body) -> MetadataRecord {
                    MetadataRecord::$variant(body)
                }
            }
        )*

        #[cfg(test)]
        mod key_tests {
            use super::*;

            #[test]
            fn the_keys_are_those_of_the_structs() {
                $(assert_eq!(<$body>::KEY, Some($key), stringify!($body));)*
            }

            #[test]
            fn every_record_type_round_trips() {
                $(
                    let record = VersionedRecord {
                        version: <$body>::VERSIONS.max,
                        data: <$body>::default().into(),
                    };
                    let frame = record.encode_frame().unwrap();
                    assert_eq!(VersionedRecord::decode_frame(&frame), Ok(record));
                )*
            }
        }
    };
}

metadata_records! {
    /// A broker registers, for the first time or again.
    RegisterBroker(RegisterBrokerRecord) = 0,
    /// A broker is unregistered.
    UnregisterBroker(UnregisterBrokerRecord) = 1,
    /// A topic is created.
    Topic(TopicRecord) = 2,
    /// The whole state of a partition.
    Partition(PartitionRecord) = 3,
    /// A config is set or deleted.
    Config(ConfigRecord) = 4,
    /// A partition changes.
    PartitionChange(PartitionChangeRecord) = 5,
    /// A broker is fenced (no longer written).
    FenceBroker(FenceBrokerRecord) = 7,
    /// A broker is unfenced (no longer written).
    UnfenceBroker(UnfenceBrokerRecord) = 8,
    /// A topic is deleted.
    RemoveTopic(RemoveTopicRecord) = 9,
    /// A delegation token is created or renewed.
    DelegationToken(DelegationTokenRecord) = 10,
    /// A SCRAM credential is set.
    UserScramCredential(UserScramCredentialRecord) = 11,
    /// The level of a feature is set.
    FeatureLevel(FeatureLevelRecord) = 12,
    /// A client quota is set or removed.
    ClientQuota(ClientQuotaRecord) = 14,
    /// A block of producer ids is allocated.
    ProducerIds(ProducerIdsRecord) = 15,
    /// A broker's registration changes.
    BrokerRegistrationChange(BrokerRegistrationChangeRecord) = 17,
    /// An ACL is created.
    AccessControlEntry(AccessControlEntryRecord) = 18,
    /// An ACL is deleted.
    RemoveAccessControlEntry(RemoveAccessControlEntryRecord) = 19,
    /// Has no effect but advances the log.
    NoOp(NoOpRecord) = 20,
    /// The state of a migration from ZooKeeper; ignored.
    ZkMigrationState(ZkMigrationStateRecord) = 21,
    /// A SCRAM credential is deleted.
    RemoveUserScramCredential(RemoveUserScramCredentialRecord) = 22,
    /// Begins a transaction.
    BeginTransaction(BeginTransactionRecord) = 23,
    /// Commits a transaction.
    EndTransaction(EndTransactionRecord) = 24,
    /// Aborts a transaction.
    AbortTransaction(AbortTransactionRecord) = 25,
    /// A delegation token is deleted.
    RemoveDelegationToken(RemoveDelegationTokenRecord) = 26,
    /// A controller registers.
    RegisterController(RegisterControllerRecord) = 27,
    /// Eligible leader replicas are cleared.
    ClearElr(ClearElrRecord) = 28,
    /// A controller is unregistered.
    UnregisterController(UnregisterControllerRecord) = 29,
    /// An entry of a user's table is set or removed (not in Kafka).
    TableEntry(TableEntryRecord) = 10000,
}
