//! Chooses the replication factor of a new topic whose request names none.
//!
//! The first row that applies counts:
//!
//! | Situation | Replicas |
//! |---|---|
//! | `default.replication.factor` is set | that number |
//! | safe defaults, several voters | three, or the topic is refused |
//! | safe defaults, a single voter | as many of three as can be placed |
//! | the full node, and three brokers are registered | as many of three as can be placed and accept writes |
//! | otherwise | one |

use quorate_engine::Proposal;
use quorate_metadata::__private::Durability;
use quorate_metadata::MetadataImage;
use quorate_types::ErrorCode;

use super::ReplicationControlManager;
use crate::context::{ControllerContext, ManagerProposal};
use crate::error::ApiError;
use crate::records::NewPartition;

pub(crate) const DEFAULT_REPLICATION_FACTOR: &str = "default.replication.factor";

/// With a minimum ISR of 2, three replicas accept writes while one broker restarts.
const SAFE_FACTOR: usize = 3;

/// The factor that new topics should get if nobody has configured one.
pub(crate) fn built_in_factor(image: &MetadataImage, is_full_node: bool) -> usize {
    let has_enough_brokers = || image.data_brokers().nth(SAFE_FACTOR - 1).is_some();
    if image.has_safe_defaults() || (is_full_node && has_enough_brokers()) {
        SAFE_FACTOR
    } else {
        1
    }
}

impl<C: ControllerContext> ReplicationControlManager<'_, C> {
    /// Places a topic with the default factor. `place` tries one factor, and pushes no records.
    pub(super) fn place_with_default_factor(
        &self,
        proposal: &mut Proposal<'_, C>,
        own_min_isr: Option<usize>,
        mut place: impl FnMut(&mut Proposal<'_, C>, i16) -> Result<Vec<NewPartition>, ApiError>,
    ) -> Result<Vec<NewPartition>, ApiError> {
        if self.default_replication_factor != -1 {
            return place(proposal, self.default_replication_factor);
        }
        let image = proposal.image();
        let count = image.data_brokers().take(built_in_factor(image, self.is_full_node)).count();

        // A single voter is a laptop or a test. Elsewhere the missing brokers are probably still
        // starting, and the topic would keep too few replicas for ever.
        let is_new_cluster = image.has_safe_defaults();
        if is_new_cluster && proposal.other_voters().is_none_or(|others| !others.is_empty()) {
            if count < SAFE_FACTOR {
                let message = format!(
                    "A topic without a replication factor gets {SAFE_FACTOR} replicas, but the \
                     number of registered brokers is {count}. Start more brokers, name a factor, \
                     or set {DEFAULT_REPLICATION_FACTOR} on the controllers."
                );
                return Err(ApiError::new(ErrorCode::InvalidReplicationFactor, message));
            }
            return place(proposal, SAFE_FACTOR as i16);
        }

        // An older cluster must still get each topic that works with one replica, although Kafka
        // keeps the registrations of brokers that are gone for good. If the metadata has no minimum
        // ISR, the files of the brokers may have the usual 2.
        let min_isr = own_min_isr.or(Durability::new(image).min_isr(None)).unwrap_or(2);
        let min_isr = if is_new_cluster { 1 } else { min_isr };

        // Only the placer knows how many brokers the marks and the rules of the topic leave.
        for factor in (2..=count).rev() {
            let accepts_writes = |new: &NewPartition| new.isr.len() >= min_isr.min(factor);
            match place(proposal, factor as i16) {
                Ok(partitions) if partitions.iter().all(accepts_writes) => return Ok(partitions),
                Err(error) if error.code != ErrorCode::InvalidReplicationFactor => {
                    return Err(error);
                }
                _ => {}
            }
        }
        place(proposal, 1)
    }
}
