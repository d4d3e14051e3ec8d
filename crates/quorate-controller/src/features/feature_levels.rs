//! The default levels of features, and the requirements of levels. Both match Kafka 4.4.

use quorate_metadata::{Features, MetadataVersion};

/// The default levels of a new cluster, sorted by feature. Each level comes with the lowest
/// `metadata.version` that has it, in ascending order.
const DEFAULT_LEVELS: &[(&str, &[(MetadataVersion, i16)])] = &[
    (Features::ELR, &[(MetadataVersion(26), 1)]),
    ("group.version", &[(MetadataVersion(22), 1)]),
    ("share.version", &[(MetadataVersion(28), 1), (MetadataVersion(31), 2)]),
    ("streams.version", &[(MetadataVersion(29), 1)]),
    ("transaction.version", &[(MetadataVersion(24), 2)]),
];

/// The feature levels that a cluster formatted at `version` starts with, `metadata.version` first,
/// the others by name; levels of 0 are left out.
///
/// ```
/// use quorate_controller::__private::default_feature_levels;
/// use quorate_metadata::MetadataVersion;
///
/// let levels = default_feature_levels(MetadataVersion(24));
/// assert_eq!(levels[0], ("metadata.version", 24));
/// assert_eq!(levels[1..], [("group.version", 1), ("transaction.version", 2)]);
/// ```
pub fn default_feature_levels(version: MetadataVersion) -> Vec<(&'static str, i16)> {
    let others = DEFAULT_LEVELS.iter().filter_map(|(name, levels)| {
        let (_, level) = levels.iter().rfind(|(from, _)| version >= *from)?;
        Some((*name, *level))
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
