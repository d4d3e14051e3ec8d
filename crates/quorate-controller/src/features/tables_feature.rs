//! The feature that allows users' tables, workers and single-owner topics in the log,
//! `quorate.tables.version`.
//!
//! Kafka cannot read the record of a table, so all nodes must support the feature before the first
//! such record is written. The feature is enabled automatically:
//!
//! 1. A controller with a manager or with `quorate.shards.enable` lists the feature in its
//!    registration. No other controller does.
//! 2. A broker of quorate that finds such a registration in the log lists the feature too. So a
//!    cluster without a manager never mentions the feature.
//! 3. The active controller finalizes the feature when every voter has registered, and all voters
//!    and registered brokers list the feature. While one of Kafka's nodes is among them, tables are
//!    refused and nothing else changes. The same batch sets the first level of the user's program,
//!    so no entry is written before the level is known.
//! 4. From then on a node without the feature cannot register, and the feature cannot be lowered.
//!
//! A controller that is not a voter does not count. If it lacks the feature and follows the log, it
//! stops.
//!
//! A new cluster finalizes [`Features::VERSION`] by the same task.

use std::time::Duration;

use quorate_engine::EarlyReturn;
use quorate_metadata::__private::quorate_version;
use quorate_metadata::{Features, MetadataImage, MetadataVersion};
use quorate_types::{ErrorCode, NodeId};

use super::program_feature::{check_program_support, first_program_level};
use super::{FeatureSupportError, check_feature_support};
use crate::manager::messages::TABLES_DISABLED;
use crate::quorum_controller::Proposal;
use crate::records::feature_level_record;
use crate::{ApiError, ControllerConfig, QuorumController};

/// How often the active controller checks whether all nodes support tables.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The reason why users' tables cannot be written yet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TablesDisabled {
    /// Controllers do not register, so it is not known whether they can read tables.
    #[error(
        "tables need metadata.version {needed} or later, and the cluster has {0}; upgrade it first",
        needed = MetadataVersion::V3_7_IV0
    )]
    OldMetadataVersion(MetadataVersion),
    /// A voter or a registered broker does not support tables.
    #[error(
        "tables need the feature {feature} on all nodes: {0} Every controller must run with the manager \
         or with quorate.shards.enable, and every broker must be one of quorate's; start or replace that node, or unregister it. \
         A controller counts only while it is a voter",
        feature = Features::TABLES
    )]
    UnsupportedNode(FeatureSupportError),
    /// The nodes of a new cluster run versions of the user's program that share no level.
    #[error("the cluster has no first program level: {0}")]
    NoCommonProgramLevel(FeatureSupportError),
    /// The registered voters and brokers support tables.
    #[error(
        "the feature {} is not finalized yet; that happens as soon as every voter has registered, \
         so start those that have never run",
        Features::TABLES
    )]
    NotFinalized,
}

/// The error for a client. In a new cluster the nodes are still registering, so most reasons map to
/// a retriable error.
impl From<TablesDisabled> for ApiError {
    fn from(reason: TablesDisabled) -> ApiError {
        let code = match reason {
            TablesDisabled::OldMetadataVersion(_) => ErrorCode::UnsupportedVersion,
            _ => TABLES_DISABLED,
        };
        ApiError::new(code, reason.to_string())
    }
}

/// Checks that entries of users' tables may be written. In a new cluster this fails until the
/// controllers have registered, so the caller should try again.
///
/// # Errors
/// The reason why the feature is not finalized yet.
pub(crate) fn check_tables_enabled(
    controller: &QuorumController,
    proposal: &Proposal<'_>,
) -> Result<(), TablesDisabled> {
    if proposal.state().features().has_tables() {
        return Ok(());
    }

    // A voter that has not registered yet is normal in a new cluster, and has a message of its own.
    let image = proposal.state();
    let mut voters = proposal.other_voters().unwrap_or_default();
    voters.retain(|id| image.controller(*id).is_some());
    check_support(controller, image, &voters, Features::TABLES)?;
    Err(TablesDisabled::NotFinalized)
}

/// The periodic task that finalizes the first levels of quorate's features. Returns the delay of
/// its next run, if any.
pub(crate) fn finalize_first_levels(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
) -> Result<Option<Duration>, EarlyReturn> {
    let config = controller.config();
    while let Some(feature) = next_first_level(config, proposal.state()) {
        let Some(voters) = proposal.other_voters() else {
            return Err(proposal.abandon(FeatureSupportError::UnknownVoters));
        };
        if check_support(controller, proposal.state(), &voters, feature).is_err() {
            return Ok(Some(CHECK_INTERVAL));
        }
        push_first_level(config, proposal, feature)?;
    }

    // A store may join later.
    Ok(quorate_version::is_pending(proposal.state()).then_some(CHECK_INTERVAL))
}

/// The feature that the controller finalizes as soon as all nodes support it.
pub fn next_first_level(config: &ControllerConfig, image: &MetadataImage) -> Option<&'static str> {
    // Tables come first, so that a controller which still lacks the manager does not decide the
    // first program level.
    if !image.features().has_tables() && (config.supports_tables() || image.has_manager()) {
        return config.supports_tables().then_some(Features::TABLES);
    }
    let is_due = quorate_version::is_pending(image) && quorate_version::is_in_use(image);
    is_due.then_some(Features::VERSION)
}

/// Finalizes level 1 of one of quorate's features, and with the first of them the program's level.
pub(crate) fn push_first_level(
    config: &ControllerConfig,
    proposal: &mut Proposal<'_>,
    feature: &str,
) -> Result<(), EarlyReturn> {
    let voters = proposal.other_voters().unwrap_or_default();
    let program_level = first_program_level(config, proposal.state(), &voters);
    if program_level > 1 && !quorate_version::has_program_level(proposal.state()) {
        proposal.push(feature_level_record(Features::PROGRAM, program_level))?;
    }
    proposal.push(feature_level_record(feature, 1))
}

fn check_support(
    controller: &QuorumController,
    image: &MetadataImage,
    voters: &[NodeId],
    feature: &str,
) -> Result<(), TablesDisabled> {
    let version = image.features().metadata_version();
    if !version.has_controller_registration() {
        return Err(TablesDisabled::OldMetadataVersion(version));
    }

    check_feature_support(controller, image, voters, feature, 1)
        .map_err(TablesDisabled::UnsupportedNode)?;
    if quorate_version::has_program_level(image) {
        return Ok(());
    }
    let level = first_program_level(controller.config(), image, voters);
    check_program_support(controller, image, voters, level)
        .map_err(TablesDisabled::NoCommonProgramLevel)
}
