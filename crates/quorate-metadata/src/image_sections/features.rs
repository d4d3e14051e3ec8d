//! The finalized feature levels.

use std::collections::BTreeMap;
use std::sync::Arc;

use im::OrdMap;

use quorate_protocol::records::FeatureLevelRecord;
use quorate_types::{KRaftVersion, VersionRange};

use crate::change::{Change, diff_maps};
use crate::{InvalidRecordKind, MetadataVersion};

/// The finalized levels of all features except `kraft.version`, which is in control records.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Features {
    pub(crate) levels: OrdMap<Arc<str>, i16>,
}

/// The bucket of this name in a Java `HashMap` with that many entries. Stock nodes list features in
/// this order.
fn java_hash_bucket(name: &str, entries: usize) -> usize {
    let step = |hash: u32, byte| hash.wrapping_mul(31).wrapping_add(u32::from(byte));
    let hash = name.bytes().fold(0, step);
    let buckets = (entries * 4 / 3 + 1).next_power_of_two();
    (hash ^ (hash >> 16)) as usize & (buckets - 1)
}

impl Features {
    /// The feature for eligible leader replicas (KIP-966).
    pub const ELR: &'static str = "eligible.leader.replicas.version";
    /// The feature of the quorum's protocol.
    pub const KRAFT: &'static str = "kraft.version";
    /// The feature for users' [`Tables`](crate::Tables). Kafka does not know this feature, and
    /// cannot read a log that enables it. The level cannot be lowered.
    pub const TABLES: &'static str = "quorate.tables.version";
    /// The supported levels of [`TABLES`](Features::TABLES).
    pub const TABLES_LEVELS: VersionRange = VersionRange { min: 0, max: 1 };
    /// The feature for the release of quorate, in a cluster with a store, a manager or shards.
    /// Level 1 belongs to 0.4. Earlier releases cannot read a log with that level, and neither can
    /// Kafka's controllers. The level cannot be lowered.
    pub const VERSION: &'static str = "quorate.version";
    /// The supported levels of [`VERSION`](Features::VERSION).
    pub const VERSION_LEVELS: VersionRange = VersionRange { min: 0, max: 1 };
    /// The feature for the [version of a user's program](crate::ProgramLevels). The level cannot be
    /// lowered.
    pub const PROGRAM: &'static str = "quorate.program.version";

    /// Returns Kafka's features by name, each with the range of levels that quorate supports. These
    /// are the features of Kafka 4.4. Brokers and controllers list them when they register.
    pub fn supported() -> BTreeMap<String, VersionRange> {
        let ranges = [
            (Features::ELR, 0, 1),
            ("group.version", 0, 1),
            (Features::KRAFT, KRaftVersion::STATIC.0, KRaftVersion::LATEST.0),
            (MetadataVersion::FEATURE, MetadataVersion::MINIMUM.0, MetadataVersion::LATEST.0),
            ("share.version", 0, 2),
            ("streams.version", 0, 1),
            ("transaction.version", 0, 2),
        ];
        ranges.map(|(name, min, max)| (name.to_owned(), VersionRange { min, max })).into()
    }

    /// Whether a feature is one of quorate's own, which Kafka does not know.
    pub fn is_own(name: &str) -> bool {
        name.starts_with("quorate.")
    }

    /// Whether the level belongs to a format of quorate that this version does not know.
    pub(crate) fn is_newer_format(name: &str, level: i16) -> bool {
        match name {
            Features::PROGRAM => false,
            Features::TABLES => level > Features::TABLES_LEVELS.max,
            Features::VERSION => level > Features::VERSION_LEVELS.max,
            _ => level > 0 && Features::is_own(name),
        }
    }

    /// The finalized `metadata.version`, or [`MetadataVersion::MINIMUM`] if there is none.
    pub fn metadata_version(&self) -> MetadataVersion {
        self.levels
            .get(MetadataVersion::FEATURE)
            .and_then(|level| MetadataVersion::from_level(*level))
            .unwrap_or(MetadataVersion::MINIMUM)
    }

    /// Whether there is a `metadata.version`. A log without a version was never bootstrapped.
    pub fn has_metadata_version(&self) -> bool {
        self.levels.contains_key(MetadataVersion::FEATURE)
    }

    /// The finalized level of the feature; 0 if it is not finalized.
    pub fn level(&self, name: &str) -> i16 {
        self.levels.get(name).copied().unwrap_or(0)
    }

    /// Whether partitions have eligible leader replicas.
    pub fn is_elr_enabled(&self) -> bool {
        self.level(Features::ELR) >= 1
    }

    /// Whether the log may contain entries of users' tables.
    pub fn has_tables(&self) -> bool {
        self.level(Features::TABLES) >= 1
    }

    /// All finalized features and their levels by name, including `metadata.version`.
    pub fn iter(&self) -> impl Iterator<Item = (&str, i16)> {
        self.levels.iter().map(|(name, level)| (&**name, *level))
    }

    /// Sorts supported features in the order in which Kafka's nodes list them, so that responses
    /// and registrations are identical to Kafka's byte for byte.
    pub fn sort_supported_like_kafka<T>(features: &mut [T], name: impl Fn(&T) -> &str) {
        let entries = features.len();
        features.sort_by_key(|feature| java_hash_bucket(name(feature), entries));
    }

    /// Sorts finalized features in the order in which Kafka's nodes list them in an ApiVersions
    /// response.
    pub fn sort_finalized_like_kafka<T>(features: &mut [T], name: impl Fn(&T) -> &str) {
        let entries = features.len();
        features.sort_by_key(|feature| {
            let name = name(feature);
            (java_hash_bucket(name, entries), name == MetadataVersion::FEATURE)
        });
    }

    pub(crate) fn changes<'a>(
        &'a self,
        after: &'a Features,
    ) -> impl Iterator<Item = Change<&'a str, i16>> {
        diff_maps(&self.levels, &after.levels)
            .map(|change| change.map_key(|name| &**name).map(|l| *l))
    }

    /// Sets a level; 0 removes the feature. Ignores `kraft.version`, which only old logs have here.
    pub(crate) fn set_level(
        &mut self,
        record: &FeatureLevelRecord,
    ) -> Result<(), InvalidRecordKind> {
        let name = record.name.as_str();
        let level = record.feature_level;
        if name == Features::KRAFT {
            return Ok(());
        }
        if name == MetadataVersion::FEATURE && MetadataVersion::from_level(level).is_none() {
            return Err(InvalidRecordKind::UnknownMetadataVersion(level));
        }
        // The entries would remain, and a snapshot with them could not be loaded.
        if name == Features::TABLES && level < self.level(name) {
            return Err(InvalidRecordKind::TablesLowered);
        }
        // An old version of the program could start again, and would drop the fields that it does
        // not know.
        if name == Features::PROGRAM && level < self.level(name) {
            return Err(InvalidRecordKind::ProgramLevelLowered);
        }

        if level == 0 {
            self.levels.remove(name);
        } else {
            self.levels.insert(name.into(), level);
        }
        Ok(())
    }

    /// The records that set these levels. `metadata.version` is the first.
    pub(crate) fn to_records(&self) -> impl Iterator<Item = FeatureLevelRecord> {
        let is_version = |name: &str| name == MetadataVersion::FEATURE;
        let version = self.iter().filter(move |(name, _)| is_version(name));
        let others = self.iter().filter(move |(name, _)| !is_version(name));
        version.chain(others).map(|(name, level)| FeatureLevelRecord {
            name: name.to_owned(),
            feature_level: level,
            ..Default::default()
        })
    }
}
