//! `metadata.version`, which determines the records and their versions.

use std::fmt;

use quorate_protocol::records::{MetadataRecord, VersionedRecord};

/// A level of the feature `metadata.version`.
///
/// ```
/// use quorate_metadata::MetadataVersion;
///
/// assert!(MetadataVersion::V3_7_IV2.has_directories());
/// assert_eq!(MetadataVersion::DEFAULT.to_string(), "4.2-IV1");
/// assert_eq!("3.9-IV0".parse(), Ok(MetadataVersion(21)));
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MetadataVersion(pub i16);

const NAMES: [&str; 27] = [
    "3.3-IV3", "3.4-IV0", "3.5-IV0", "3.5-IV1", "3.5-IV2", "3.6-IV0", "3.6-IV1", "3.6-IV2",
    "3.7-IV0", "3.7-IV1", "3.7-IV2", "3.7-IV3", "3.7-IV4", "3.8-IV0", "3.9-IV0", "4.0-IV0",
    "4.0-IV1", "4.0-IV2", "4.0-IV3", "4.1-IV0", "4.1-IV1", "4.2-IV0", "4.2-IV1", "4.3-IV0",
    "4.4-IV0", "4.4-IV1", "4.4-IV2",
];

impl MetadataVersion {
    /// The feature's name.
    pub const FEATURE: &'static str = "metadata.version";
    /// 3.3-IV3, the lowest level that Kafka 4 supports.
    pub const MINIMUM: MetadataVersion = MetadataVersion(7);
    /// RegisterBroker version 2.
    pub const V3_4_IV0: MetadataVersion = MetadataVersion(8);
    /// SCRAM credentials.
    pub const V3_5_IV2: MetadataVersion = MetadataVersion(11);
    /// A shrinking ISR no longer increases the leader epoch.
    pub const V3_6_IV0: MetadataVersion = MetadataVersion(12);
    /// Metadata transactions.
    pub const V3_6_IV1: MetadataVersion = MetadataVersion(13);
    /// Delegation tokens.
    pub const V3_6_IV2: MetadataVersion = MetadataVersion(14);
    /// Controller registrations.
    pub const V3_7_IV0: MetadataVersion = MetadataVersion(15);
    /// Directories of brokers and replicas (KIP-858).
    pub const V3_7_IV2: MetadataVersion = MetadataVersion(17);
    /// Eligible leader replicas (KIP-966).
    pub const V4_0_IV1: MetadataVersion = MetadataVersion(23);
    /// Cordoned log directories (KIP-1066).
    pub const V4_3_IV0: MetadataVersion = MetadataVersion(30);
    /// Access rules with networks as hosts.
    pub const V4_4_IV1: MetadataVersion = MetadataVersion(32);
    /// Controllers can be unregistered.
    pub const V4_4_IV2: MetadataVersion = MetadataVersion(33);
    /// The default of a new cluster, 4.2-IV1, which brokers of Kafka 4.2 support.
    pub const DEFAULT: MetadataVersion = MetadataVersion(29);
    /// The highest supported level, 4.4-IV2.
    pub const LATEST: MetadataVersion = MetadataVersion(33);

    /// The levels that have changed records. A downgrade below any of these levels loses data.
    const RECORDS_CHANGED: [i16; 10] = [8, 11, 13, 14, 15, 17, 23, 30, 32, 33];

    /// Converts a feature level, or returns `None` if quorate does not support that level.
    pub fn from_level(level: i16) -> Option<MetadataVersion> {
        let version = MetadataVersion(level);
        (MetadataVersion::MINIMUM..=MetadataVersion::LATEST).contains(&version).then_some(version)
    }

    /// The feature level.
    pub fn level(self) -> i16 {
        self.0
    }

    /// Whether SCRAM credentials can be written.
    pub fn has_scram(self) -> bool {
        self >= MetadataVersion::V3_5_IV2
    }

    /// Whether metadata transactions can be written.
    pub fn has_transactions(self) -> bool {
        self >= MetadataVersion::V3_6_IV1
    }

    /// Whether delegation tokens can be written.
    pub fn has_delegation_tokens(self) -> bool {
        self >= MetadataVersion::V3_6_IV2
    }

    /// Whether controllers register.
    pub fn has_controller_registration(self) -> bool {
        self >= MetadataVersion::V3_7_IV0
    }

    /// Whether replicas and brokers have directory ids.
    pub fn has_directories(self) -> bool {
        self >= MetadataVersion::V3_7_IV2
    }

    /// Whether partitions can have eligible leader replicas.
    pub fn has_elr(self) -> bool {
        self >= MetadataVersion::V4_0_IV1
    }

    /// Whether brokers report cordoned directories.
    pub fn has_cordoned_directories(self) -> bool {
        self >= MetadataVersion::V4_3_IV0
    }

    /// Whether the hosts of new access rules can be networks, such as `10.0.0.0/8`.
    pub fn has_network_acls(self) -> bool {
        self >= MetadataVersion::V4_4_IV1
    }

    /// Whether controllers can be unregistered.
    pub fn has_controller_unregistration(self) -> bool {
        self >= MetadataVersion::V4_4_IV2
    }

    /// Whether a shrinking ISR increases the leader epoch.
    pub fn bumps_leader_epoch_on_shrink(self) -> bool {
        self < MetadataVersion::V3_6_IV0
    }

    /// The version of RegisterBroker records.
    pub(crate) fn register_broker_record_version(self) -> i16 {
        if self.has_cordoned_directories() {
            4
        } else if self.has_directories() {
            3
        } else if self >= MetadataVersion::V3_4_IV0 {
            2
        } else {
            1
        }
    }

    /// The version of BrokerRegistrationChange records.
    pub(crate) fn broker_registration_change_record_version(self) -> i16 {
        if self.has_cordoned_directories() {
            3
        } else if self.has_directories() {
            2
        } else {
            1
        }
    }

    /// The version of Partition records.
    pub(crate) fn partition_record_version(self) -> i16 {
        if self.has_elr() {
            2
        } else if self.has_directories() {
            1
        } else {
            0
        }
    }

    /// The version of PartitionChange records.
    pub(crate) fn partition_change_record_version(self) -> i16 {
        self.partition_record_version()
    }

    /// The version in which `record` must be encoded at this `metadata.version`.
    pub(crate) fn record_version(self, record: &MetadataRecord) -> i16 {
        match record {
            MetadataRecord::RegisterBroker(_) => self.register_broker_record_version(),
            MetadataRecord::BrokerRegistrationChange(_) => {
                self.broker_registration_change_record_version()
            }
            MetadataRecord::Partition(_) => self.partition_record_version(),
            MetadataRecord::PartitionChange(_) => self.partition_change_record_version(),
            _ => 0,
        }
    }

    /// Pairs `record` with the version in which it must be encoded at this `metadata.version`.
    #[inline]
    pub fn versioned(self, record: impl Into<MetadataRecord>) -> VersionedRecord {
        let data = record.into();
        VersionedRecord { version: self.record_version(&data), data }
    }

    /// Whether the format of the metadata records changes between the two levels. If so, a
    /// downgrade loses data.
    pub fn records_differ(self, other: MetadataVersion) -> bool {
        let low = self.min(other);
        let high = self.max(other);
        Self::RECORDS_CHANGED.iter().any(|level| low.0 < *level && *level <= high.0)
    }
}

impl fmt::Display for MetadataVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = usize::try_from(self.0 - MetadataVersion::MINIMUM.0)
            .ok()
            .and_then(|index| NAMES.get(index));
        match name {
            Some(name) => f.pad(name),
            None => write!(f, "level {}", self.0),
        }
    }
}

/// The text is not a supported `metadata.version`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{text:?} is no metadata.version: a release such as 4.2-IV1 or a level from {} to {} is wanted",
    MetadataVersion::MINIMUM.0,
    MetadataVersion::LATEST.0
)]
#[non_exhaustive]
pub struct UnknownMetadataVersion {
    /// The text.
    pub text: String,
}

impl std::str::FromStr for MetadataVersion {
    type Err = UnknownMetadataVersion;

    /// Parses a level (`29`) or a release (`4.2-IV1`).
    fn from_str(text: &str) -> Result<MetadataVersion, UnknownMetadataVersion> {
        let by_name = NAMES.iter().position(|name| *name == text);
        let level = match by_name {
            Some(index) => i16::try_from(index).ok().map(|i| i + MetadataVersion::MINIMUM.0),
            None => text.parse().ok(),
        };
        level
            .and_then(MetadataVersion::from_level)
            .ok_or_else(|| UnknownMetadataVersion { text: text.chars().take(64).collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_metadata_version_round_trips_through_its_name() {
        for level in 7..=33 {
            let version = MetadataVersion(level);
            assert_eq!(version.to_string().parse(), Ok(version));
            assert_eq!(level.to_string().parse(), Ok(version));
        }
        assert!("4.9-IV0".parse::<MetadataVersion>().is_err());
        assert!("34".parse::<MetadataVersion>().is_err());
        assert_eq!(MetadataVersion(14).to_string(), "3.6-IV2");
        assert_eq!(MetadataVersion(23).to_string(), "4.0-IV1");
        assert_eq!(MetadataVersion::V4_3_IV0.to_string(), "4.3-IV0");
        assert_eq!(MetadataVersion::LATEST.to_string(), "4.4-IV2");
        assert_eq!(MetadataVersion(40).to_string(), "level 40");
    }

    #[test]
    fn a_downgrade_over_changed_records_is_lossy() {
        let v = MetadataVersion;
        assert!(!v(29).records_differ(v(23)));
        assert!(v(29).records_differ(v(22)));
        assert!(v(7).records_differ(v(8)));
        assert!(!v(17).records_differ(v(22)));
        assert!(v(30).records_differ(v(29)));
        assert!(!v(31).records_differ(v(30)));
    }
}
