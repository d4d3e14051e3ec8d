//! The supported features, their ranges, and the requirements of their levels.
//!
//! The table equals Kafka 4.4. `kraft.version` is here only for its range, because the quorum
//! itself finalizes it.

use std::collections::BTreeMap;

use quorate_metadata::{Features, MetadataVersion};
use quorate_types::{KRaftVersion, VersionRange};

/// One supported feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SupportedFeature {
    /// Its name.
    pub name: &'static str,
    /// The lowest supported level.
    pub min: i16,
    /// The highest supported level.
    pub max: i16,
    /// The default levels of a new cluster, each with the lowest `metadata.version` that has it, in
    /// ascending order. Empty if there is no default.
    pub default_feature_levels: &'static [(MetadataVersion, i16)],
}

/// The features of a Kafka 4.4 controller, sorted by name.
pub const SUPPORTED_FEATURES: &[SupportedFeature] = &[
    supported_feature(Features::ELR, 0, 1, &[(MetadataVersion(26), 1)]),
    supported_feature("group.version", 0, 1, &[(MetadataVersion(22), 1)]),
    supported_feature(Features::KRAFT, KRaftVersion::STATIC.0, KRaftVersion::LATEST.0, &[]),
    supported_feature(
        MetadataVersion::FEATURE,
        MetadataVersion::MINIMUM.0,
        MetadataVersion::LATEST.0,
        &[],
    ),
    supported_feature("share.version", 0, 2, &[(MetadataVersion(28), 1), (MetadataVersion(31), 2)]),
    supported_feature("streams.version", 0, 1, &[(MetadataVersion(29), 1)]),
    supported_feature("transaction.version", 0, 2, &[(MetadataVersion(24), 2)]),
];

const fn supported_feature(
    name: &'static str,
    min: i16,
    max: i16,
    by_default: &'static [(MetadataVersion, i16)],
) -> SupportedFeature {
    SupportedFeature { name, min, max, default_feature_levels: by_default }
}

/// The supported range of every feature, by name.
pub fn supported_features() -> BTreeMap<String, VersionRange> {
    SUPPORTED_FEATURES
        .iter()
        .map(|feature| {
            let range = VersionRange { min: feature.min, max: feature.max };
            (feature.name.to_string(), range)
        })
        .collect()
}

/// The feature levels that a cluster formatted at `version` starts with, `metadata.version` first,
/// the others by name; levels of 0 are left out.
///
/// ```
/// use quorate_kafka::features::default_feature_levels;
/// use quorate_metadata::MetadataVersion;
///
/// let levels = default_feature_levels(MetadataVersion(24));
/// assert_eq!(levels[0], ("metadata.version", 24));
/// assert_eq!(levels[1..], [("group.version", 1), ("transaction.version", 2)]);
/// ```
pub fn default_feature_levels(version: MetadataVersion) -> Vec<(&'static str, i16)> {
    let others = SUPPORTED_FEATURES.iter().filter_map(|feature| {
        let reached = feature.default_feature_levels.iter().rev();
        let (_, level) = reached.copied().find(|(from, _)| version >= *from)?;
        Some((feature.name, level))
    });
    std::iter::once((MetadataVersion::FEATURE, version.level())).chain(others).collect()
}

/// The lowest `metadata.version` for a feature level; `None` if all are sufficient.
pub(crate) fn required_metadata_version(feature: &str, level: i16) -> Option<MetadataVersion> {
    (feature == Features::ELR && level >= 1).then_some(MetadataVersion::V4_0_IV1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_metadata_versions_enable_more_features() {
        assert_eq!(
            default_feature_levels(MetadataVersion::LATEST),
            [
                ("metadata.version", 33),
                ("eligible.leader.replicas.version", 1),
                ("group.version", 1),
                ("share.version", 2),
                ("streams.version", 1),
                ("transaction.version", 2),
            ]
        );
        let levels = default_feature_levels(MetadataVersion::DEFAULT);
        assert!(levels.contains(&("share.version", 1)));
        assert_eq!(default_feature_levels(MetadataVersion::MINIMUM), [("metadata.version", 7)]);
    }
}
