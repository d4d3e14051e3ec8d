//! The feature `quorate.version`, which says that no node of an earlier release runs any more.
//!
//! Whatever the previous release would refuse or misread waits for its level, so that a rollback
//! works until then. An earlier release stops when it reads the level.
//!
//! | Level | Release | Allows |
//! |---|---|---|
//! | 1 | 0.4 | program levels without a manager; workers get no secrets; receipts of states |
//!
//! Only a cluster with a store, a manager or shards uses the feature. Any other cluster never
//! mentions it, and so can go back to Kafka's controllers.
//!
//! 1. Workers, the nodes of a store, and controllers with a manager or shards always list the
//!    feature in their registrations.
//! 2. Another controller lists it once a node of a store has registered, and another broker once a
//!    controller has listed it.
//! 3. A level can be finalized if all voters and all registered brokers list it. A new cluster does
//!    that by itself, and an upgraded one leaves it to the operator. A level is never lowered.
//!
//! Kafka's brokers ignore the level, so they may register afterwards. They do prevent step 3,
//! because a broker of an earlier release registers with the same bytes.

use std::collections::BTreeMap;

use quorate_types::VersionRange;

use crate::{Features, MetadataImage, ProgramLevels};

/// Whether the cluster has left the previous release behind.
pub fn is_finalized(image: &MetadataImage) -> bool {
    image.features().level(Features::VERSION) >= 1
}

/// Whether the cluster has a store, a manager or shards.
pub fn is_in_use(image: &MetadataImage) -> bool {
    is_finalized(image)
        || image.has_manager()
        || image.controllers().any(|node| node.features.contains_key(Features::VERSION))
}

/// Whether the controller finalizes the first level as soon as the cluster uses the feature.
pub fn is_pending(image: &MetadataImage) -> bool {
    image.begins_with_quorate_version() && !is_finalized(image)
}

/// Whether the cluster has a [level of the user's program](MetadataImage::program_level).
pub fn has_program_level(image: &MetadataImage) -> bool {
    image.features().has_tables() || is_finalized(image)
}

/// Whether the cluster may still choose its first program level, which comes with the first of
/// quorate's features, after its controllers have registered.
pub fn is_first_program_level_pending(image: &MetadataImage) -> bool {
    let may_have_manager = image.has_manager() || image.controllers().next().is_none();
    (may_have_manager || is_pending(image)) && !has_program_level(image)
}

/// Adds this feature and the levels of the user's program to the features that a node lists.
pub fn add_features(features: &mut BTreeMap<String, VersionRange>, levels: ProgramLevels) {
    features.insert(Features::VERSION.to_owned(), Features::VERSION_LEVELS);
    levels.add_to(features);
}
