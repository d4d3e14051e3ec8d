//! Features: supported levels, finalized levels and their changes.

mod feature_levels;
mod program_feature;
mod supported_levels;
mod tables_feature;
mod update_features;

pub use feature_levels::default_feature_levels;
pub use program_feature::nodes_in_service;
use quorate_metadata::MetadataVersion;
use quorate_protocol::records::{MetadataRecord, VersionedRecord};
pub(crate) use supported_levels::check_finalized_levels;
pub use tables_feature::next_first_level;
pub(crate) use tables_feature::{
    TablesDisabled, check_tables_enabled, finalize_first_levels, push_first_level,
};
pub use update_features::{
    DOWNGRADE_TO_NEWER_MESSAGE, FeatureSupportError, UNKNOWN_UPGRADE_TYPE_MESSAGE,
    UPGRADE_TO_OLDER_MESSAGE, check_feature_support, feature_upgrade, invalid_feature_update,
    take_kraft_version_update,
};
pub(crate) use update_features::{unify_min_insync_replicas, update_features};

use crate::records::feature_level_record;

/// The level of a feature in a log that starts with these records; `None` if they do not set it.
pub fn bootstrap_feature_level(records: &[VersionedRecord], feature: &str) -> Option<i16> {
    records.iter().rev().find_map(|record| match &record.data {
        MetadataRecord::FeatureLevel(level) if level.name == feature => Some(level.feature_level),
        _ => None,
    })
}

/// The records that a log formatted at `version` starts with: the levels of
/// [`default_feature_levels`].
pub fn bootstrap_records(version: MetadataVersion) -> Vec<VersionedRecord> {
    default_feature_levels(version)
        .into_iter()
        .map(|(name, level)| feature_level_record(name, level))
        .collect()
}
