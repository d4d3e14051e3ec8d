//! UpdateFeatures changes finalized levels: all that a request names, or none.

use std::collections::BTreeMap;

use quorate_config::MIN_INSYNC_REPLICAS;
use quorate_engine::EarlyReturn;
use quorate_metadata::__private::{Durability, parse_min_isr, quorate_version};
use quorate_metadata::{ConfigKind, ConfigResource, Features, MetadataImage, MetadataVersion};
use quorate_protocol::messages::update_features::{
    FeatureUpdateKey, UpdatableFeatureResult, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use quorate_types::{ErrorCode, NodeId, VersionRange};

use super::TablesDisabled;
use super::feature_levels::required_metadata_version;
use super::program_feature::check_program_support;
use crate::configuration::static_min_insync_replicas;
use crate::quorum_controller::Proposal;
use crate::records::{config_record, feature_level_record};
use crate::{ApiError, QuorumController, RequestContext};

/// Removes the update of `kraft.version` from a request and returns it.
///
/// The Raft quorum handles that update, and this crate handles the remaining updates.
pub fn take_kraft_version_update(request: &mut UpdateFeaturesRequest) -> Option<FeatureUpdateKey> {
    let is_kraft = |update: &mut FeatureUpdateKey| update.feature == Features::KRAFT;
    request.feature_updates.extract_if(.., is_kraft).last()
}

/// The part of an UpdateFeatures request that raises a feature to this level.
pub fn feature_upgrade(name: &str, level: i16) -> FeatureUpdateKey {
    FeatureUpdateKey {
        feature: name.to_owned(),
        max_version_level: level,
        upgrade_type: 1,
        ..Default::default()
    }
}

/// The direction in which a level may change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UpgradeType {
    Upgrade,
    SafeDowngrade,
    UnsafeDowngrade,
}

/// The error of an update without a known upgrade type.
pub const UNKNOWN_UPGRADE_TYPE_MESSAGE: &str =
    "The controller does not support the given upgrade type.";
/// The error of an upgrade to an older level.
pub const UPGRADE_TO_OLDER_MESSAGE: &str = "Can't downgrade the version of this feature without setting the \
                                upgrade type to either safe or unsafe downgrade.";
/// The error of a downgrade to a newer level.
pub const DOWNGRADE_TO_NEWER_MESSAGE: &str = "Can't downgrade to a newer version.";

/// Handles UpdateFeatures.
pub(crate) fn update_features(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    request: &UpdateFeaturesRequest,
    context: &RequestContext,
) -> Result<UpdateFeaturesResponse, EarlyReturn> {
    if request.validate_only {
        proposal.set_dry_run();
    }

    let levels = match check_feature_updates(controller, proposal, request) {
        Ok(levels) => levels,
        Err(error) => {
            return Ok(UpdateFeaturesResponse {
                error_code: error.code,
                error_message: error.message,
                ..Default::default()
            });
        }
    };

    // These records come first, so that the state is valid for the new level when it applies.
    match levels.get(Features::ELR) {
        None => {}
        Some(0) => controller.replication().move_elr_to_empty_isrs(proposal)?,
        Some(_) => unify_min_insync_replicas(controller, proposal)?,
    }
    for (name, level) in &levels {
        proposal.push(feature_level_record(name, *level))?;
    }

    // Later versions have only the error of the whole request.
    let results = if context.api_version <= 1 {
        let result = |update: &FeatureUpdateKey| UpdatableFeatureResult {
            feature: update.feature.clone(),
            ..Default::default()
        };
        request.feature_updates.iter().map(result).collect()
    } else {
        Vec::new()
    };
    Ok(UpdateFeaturesResponse { results, ..Default::default() })
}

/// Prepares for ELR, with which the whole cluster must have the same `min.insync.replicas`.
pub(crate) fn unify_min_insync_replicas(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
) -> Result<(), EarlyReturn> {
    let configs = proposal.state().configs();
    let own: Vec<ConfigResource> = configs
        .resources_of(ConfigKind::BROKER)
        .filter(|broker| !broker.name.is_empty())
        .filter(|broker| configs.get(broker, MIN_INSYNC_REPLICAS).is_some())
        .cloned()
        .collect();

    // Without a cluster-wide value each node would use its static setting, and the static settings
    // can differ.
    if configs.cluster_config(MIN_INSYNC_REPLICAS).is_none() {
        let value = static_min_insync_replicas(&controller.config().static_configs);
        let cluster = ConfigResource::cluster();
        proposal.push(config_record(&cluster, MIN_INSYNC_REPLICAS, Some(&value)))?;
    }
    for broker in own {
        proposal.push(config_record(&broker, MIN_INSYNC_REPLICAS, None))?;
    }
    Ok(())
}

/// Checks the request, and returns the new levels by name. The last update of a feature counts.
fn check_feature_updates<'a>(
    controller: &QuorumController,
    proposal: &Proposal<'_>,
    request: &'a UpdateFeaturesRequest,
) -> Result<BTreeMap<&'a str, i16>, ApiError> {
    let image = proposal.state();
    let by_name = |update: &'a FeatureUpdateKey| (update.feature.as_str(), update);
    let updates: BTreeMap<&str, &FeatureUpdateKey> =
        request.feature_updates.iter().map(by_name).collect();
    let levels: BTreeMap<&str, i16> =
        updates.iter().map(|(name, update)| (*name, update.max_version_level)).collect();

    // A level may depend on a metadata.version that the same request sets.
    let mut proposed: BTreeMap<&str, i16> = image.features().iter().collect();
    let current = image.features().metadata_version();
    proposed.insert(MetadataVersion::FEATURE, current.level());
    proposed.extend(&levels);

    for update in updates.values() {
        check_feature_update(controller, proposal, update, &proposed)?;
    }
    Ok(levels)
}

fn check_feature_update(
    controller: &QuorumController,
    proposal: &Proposal<'_>,
    update: &FeatureUpdateKey,
    proposed: &BTreeMap<&str, i16>,
) -> Result<(), ApiError> {
    let image = proposal.state();
    let name = update.feature.as_str();
    let level = update.max_version_level;
    let reject = |reason: &str| Err(invalid_feature_update(name, level, reason));

    let Some(direction) = parse_upgrade_type(update) else {
        return reject(UNKNOWN_UPGRADE_TYPE_MESSAGE);
    };
    if level < 0 {
        return reject("A feature version cannot be less than 0.");
    }

    let Some(voters) = proposal.other_voters() else {
        return reject(&FeatureSupportError::UnknownVoters.to_string());
    };

    if name == Features::PROGRAM {
        let is_on = |feature| proposed.get(feature).is_some_and(|level| *level > 0);
        if !is_on(Features::TABLES) && !is_on(Features::VERSION) {
            return reject(&format!(
                "Only a cluster with a manager or with shards has a program level, or one with a store \
                 after `quorate features finalize 1 --feature {}`.",
                Features::VERSION
            ));
        }
        if level < image.program_level() {
            return reject(
                "Data may have been written in the new form, so the level cannot be lowered.",
            );
        }
        if direction != UpgradeType::Upgrade && level > image.program_level() {
            return reject(DOWNGRADE_TO_NEWER_MESSAGE);
        }
        return check_program_support(controller, image, &voters, level)
            .or_else(|error| reject(&error.to_string()));
    }

    // The cluster could no longer go back to Kafka's controllers, and would gain nothing.
    if name == Features::VERSION && !quorate_version::is_in_use(image) {
        return reject("Only a cluster with a store, a manager or shards has this feature.");
    }

    // The first of these features also fixes the program's level, at which every node must run.
    if name == Features::VERSION && !quorate_version::has_program_level(image) {
        let program_level = proposed.get(Features::PROGRAM).copied().unwrap_or(1);
        check_program_support(controller, image, &voters, program_level)
            .or_else(|error| reject(&error.to_string()))?;
    }

    // A node that does not support the level could not read the log from then on.
    check_feature_support(controller, image, &voters, name, level)
        .or_else(|error| reject(&error.to_string()))?;
    if name == Features::KRAFT {
        return reject("This feature is finalized by the quorum, not by the controller.");
    }

    let current = match name {
        MetadataVersion::FEATURE => image.features().metadata_version().level(),
        other => image.features().level(other),
    };
    match direction {
        UpgradeType::Upgrade if level < current => return reject(UPGRADE_TO_OLDER_MESSAGE),
        UpgradeType::SafeDowngrade | UpgradeType::UnsafeDowngrade if level > current => {
            return reject(DOWNGRADE_TO_NEWER_MESSAGE);
        }
        _ => {}
    }

    if name == MetadataVersion::FEATURE {
        return check_metadata_version(image, level, direction);
    }
    if !local_ranges(controller).contains_key(name) {
        return reject(&format!("Feature {name} not found."));
    }
    if Features::is_own(name) {
        if level < current {
            return reject(
                "Data may have been written in the new form, so the level cannot be lowered.",
            );
        }

        // The version in the same request does not count, because no controller has registered yet.
        let version = image.features().metadata_version();
        if level > 0 && !version.has_controller_registration() {
            return reject(&TablesDisabled::OldMetadataVersion(version).to_string());
        }
    }

    let metadata_version = proposed.get(MetadataVersion::FEATURE).copied().unwrap_or(0);
    match required_metadata_version(name, level) {
        Some(needed) if metadata_version < needed.level() => reject(&format!(
            "{name} could not be set to {level} because it depends on metadata.version level {}",
            needed.level()
        )),
        _ if name == Features::ELR && current == 0 && level > 0 => {
            check_min_isr_is_chosen(controller, image).or_else(|reason| reject(&reason))
        }
        _ => Ok(()),
    }
}

/// With ELR, one stored minimum ISR replaces the values of all brokers. The controller cannot read
/// their files, so a guess could lower the minimum that protects their records.
fn check_min_isr_is_chosen(
    controller: &QuorumController,
    image: &MetadataImage,
) -> Result<(), String> {
    let configs = image.configs();
    let settings = Durability::new(image).with_static_configs(&controller.config().static_configs);
    let Some(chosen) = settings.min_isr(None) else {
        return Err(format!(
            "ELR replaces the {MIN_INSYNC_REPLICAS} of all brokers by one value. Choose it first, \
             for example with `quorate configs --cluster --set {MIN_INSYNC_REPLICAS}=2`."
        ));
    };

    for broker in configs.resources_of(ConfigKind::BROKER) {
        if let Some(own) = configs.get(broker, MIN_INSYNC_REPLICAS).and_then(parse_min_isr)
            && own > chosen
        {
            return Err(format!(
                "ELR would lower the {MIN_INSYNC_REPLICAS} of broker {} from {own} to {chosen}. \
                 Raise the cluster's value, or delete the broker's.",
                broker.name
            ));
        }
    }
    Ok(())
}

/// The error of a rejected update, with Kafka's message.
pub fn invalid_feature_update(name: &str, level: i16, reason: &str) -> ApiError {
    feature_update_error(&format!("Invalid update version {level} for feature {name}. {reason}"))
}

fn feature_update_error(error: &str) -> ApiError {
    let message = format!(
        "The update failed for all features since the following feature had an error: {error}"
    );
    ApiError::new(ErrorCode::InvalidUpdateVersion, message)
}

/// The direction in which the level may change. Version 0 has no upgrade type, which means an
/// upgrade. Like Kafka's controller, this ignores its `allow_downgrade`.
fn parse_upgrade_type(update: &FeatureUpdateKey) -> Option<UpgradeType> {
    match update.upgrade_type {
        1 => Some(UpgradeType::Upgrade),
        2 => Some(UpgradeType::SafeDowngrade),
        3 => Some(UpgradeType::UnsafeDowngrade),
        _ => None,
    }
}

/// Rejects a downgrade that loses records, even an unsafe one, as Kafka 4.2 does.
fn check_metadata_version(
    image: &MetadataImage,
    level: i16,
    direction: UpgradeType,
) -> Result<(), ApiError> {
    let current = image.features().metadata_version();
    let Some(wanted) = MetadataVersion::from_level(level) else {
        return Err(invalid_feature_update(MetadataVersion::FEATURE, level, "It is not known."));
    };

    if wanted < current && current.records_differ(wanted) {
        let reason = match direction {
            UpgradeType::UnsafeDowngrade => {
                "Unsafe metadata downgrade is not supported in this version."
            }
            _ => {
                "Refusing to perform the requested downgrade because it might delete metadata \
                 information."
            }
        };
        return Err(feature_update_error(&format!(
            "Unsupported metadata.version downgrade from {} to {level}. {reason}",
            current.level()
        )));
    }
    Ok(())
}

/// Why the level of a feature cannot be finalized, with Kafka's message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FeatureSupportError {
    /// A node does not have the feature.
    #[error("{role} {id} does not support this feature.")]
    UnknownFeature {
        /// `Local controller`, `Controller` or `Broker`.
        role: &'static str,
        /// The node.
        id: NodeId,
    },
    /// A node supports only other levels.
    #[error("{role} {id} only supports versions {}-{}", supported.min, supported.max)]
    UnsupportedLevel {
        /// `Local controller`, `Controller` or `Broker`.
        role: &'static str,
        /// The node.
        id: NodeId,
        /// The levels that the node supports.
        supported: VersionRange,
    },
    /// Nodes run a version of the user's program that does not support the level.
    #[error(
        "Not all nodes support level {level} of the program: {}. Deploy a version that supports it on these nodes, \
         or unregister those that are gone for good. A controller counts only while it is a voter.",
        nodes.join(", ")
    )]
    UnsupportedProgramLevel {
        /// The level.
        level: i16,
        /// The first nodes, with their levels.
        nodes: Vec<String>,
    },
    /// The levels of a voter are not known.
    #[error("controller {0} has not registered, and may not support this feature")]
    UnregisteredVoter(NodeId),
    /// The log does not name its voters.
    #[error(
        "The voters may not support this level, and are not known; implement Log::other_voters."
    )]
    UnknownVoters,
}

/// The levels that this controller supports, also of a feature that it does not list yet.
fn local_ranges(controller: &QuorumController) -> BTreeMap<String, VersionRange> {
    let mut ranges = controller.config().feature_ranges();
    ranges.insert(Features::VERSION.to_owned(), Features::VERSION_LEVELS);
    ranges
}

/// Checks that this controller and the other nodes support the level. Each of the `voters` must
/// have registered.
///
/// For Kafka's features, every registered controller counts, as in Kafka. For quorate's own, only
/// the voters do; `nodes_in_service` gives the reason.
///
/// # Errors
/// For the first node that does not support the level, or whose support is unknown.
pub fn check_feature_support(
    controller: &QuorumController,
    image: &MetadataImage,
    voters: &[NodeId],
    name: &str,
    level: i16,
) -> Result<(), FeatureSupportError> {
    const UNSUPPORTED: VersionRange = VersionRange { min: 0, max: 0 };
    let check_node = |features: &BTreeMap<String, VersionRange>, role: &'static str, id: NodeId| {
        let range = features.get(name).copied().unwrap_or(UNSUPPORTED);
        match range {
            range if range.contains(level) => Ok(()),
            UNSUPPORTED => Err(FeatureSupportError::UnknownFeature { role, id }),
            supported => Err(FeatureSupportError::UnsupportedLevel { role, id, supported }),
        }
    };

    check_node(&local_ranges(controller), "Local controller", controller.node_id)?;
    for broker in image.brokers() {
        check_node(&broker.features, "Broker", broker.id)?;
    }

    // Before that version controllers do not register, so their levels cannot be known.
    if !image.features().metadata_version().has_controller_registration() {
        return Ok(());
    }
    let is_counted = |id| !Features::is_own(name) || voters.contains(&id);
    for other in image.controllers() {
        if other.id != controller.node_id && is_counted(other.id) {
            check_node(&other.features, "Controller", other.id)?;
        }
    }

    let unregistered =
        |id: &&NodeId| **id != controller.node_id && image.controller(**id).is_none();
    match voters.iter().find(unregistered) {
        Some(id) => Err(FeatureSupportError::UnregisteredVoter(*id)),
        None => Ok(()),
    }
}
