//! The first records of a new active controller.
//!
//! | Log | Records |
//! |---|---|
//! | no metadata.version | BeginTransaction, the bootstrap records, the cluster's `min.insync.replicas` if ELR is on, EndTransaction, in as many batches as needed; before metadata.version 13, which has no transactions, one batch |
//! | no metadata.version, an open transaction | AbortTransaction, then the records above |
//! | a metadata.version, an open transaction | AbortTransaction |

use quorate_engine::EarlyReturn;
use quorate_metadata::{Features, MetadataVersion};
use quorate_protocol::records::{
    AbortTransactionRecord, BeginTransactionRecord, EndTransactionRecord,
};

use crate::quorum_controller::Proposal;
use crate::records::{feature_level_record, version_0_record};
use crate::{QuorumController, features};

/// The name of the transaction, which Kafka's tools print.
const BOOTSTRAP_TRANSACTION_NAME: &str = "Bootstrap records";

/// Pushes the records that the log lacks.
pub(crate) fn push_bootstrap_records(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
) -> Result<(), EarlyReturn> {
    // Abort a transaction that the previous controller has left open. Nobody else would end the
    // transaction, and no record after its start becomes visible until it ends.
    if proposal.open_transaction().is_some() {
        let reason = Some("the controller that began it is no longer active".to_owned());
        proposal.push(version_0_record(AbortTransactionRecord { reason, ..Default::default() }))?;
    }

    let config = controller.config();
    config.validate().map_err(|error| proposal.abandon(error))?;
    controller.warn_if_min_isr_is_overridden(proposal.state());

    if proposal.state().features().has_metadata_version() {
        let supported = features::check_finalized_levels(config, proposal.state(), true);
        return supported.map_err(|error| proposal.abandon(error));
    }

    let defaults = features::bootstrap_records(MetadataVersion::DEFAULT);
    let bootstrap = config.bootstrap_records.as_ref().unwrap_or(&defaults);
    let level = |feature| features::bootstrap_feature_level(bootstrap, feature);
    let version = level(MetadataVersion::FEATURE).and_then(MetadataVersion::from_level);

    // A log with only some of these records would count as bootstrapped, so they are one
    // transaction or one batch.
    let in_transaction = version.unwrap_or(MetadataVersion::DEFAULT).has_transactions();
    if in_transaction {
        proposal.allow_split();
        let name = Some(BOOTSTRAP_TRANSACTION_NAME.to_owned());
        proposal.push(version_0_record(BeginTransactionRecord { name, ..Default::default() }))?;
    }

    if version.is_none() {
        let level = MetadataVersion::DEFAULT.level();
        proposal.push(feature_level_record(MetadataVersion::FEATURE, level))?;
    }
    for record in bootstrap {
        proposal.push(record.clone())?;
    }

    if config.bootstrap_records.is_none() && config.supports_tables() {
        features::push_first_level(config, proposal, Features::TABLES)?;
        features::push_first_level(config, proposal, Features::VERSION)?;
    }
    if level(Features::ELR).is_some_and(|level| level > 0) {
        features::unify_min_insync_replicas(controller, proposal)?;
    }

    if in_transaction {
        proposal.push(version_0_record(EndTransactionRecord::default()))?;
    }
    Ok(())
}
