//! The brokers that can lead partitions and join ISRs.

use quorate_engine::Proposal;
use quorate_metadata::{BrokerRegistration, MetadataImage, Partition};
use quorate_types::{DirectoryId, NodeId};

use super::isr_removals::IsrRemovals;
use crate::context::{ControllerContext, ManagerProposal};

/// The brokers that are active: registered, unfenced, not shutting down and not leaving
/// the ISRs.
#[derive(Debug, Clone, Copy)]
pub(super) struct ActiveBrokers<'a> {
    pub image: &'a MetadataImage,
    pub isr_removals: &'a IsrRemovals,
}

impl<'a> ActiveBrokers<'a> {
    /// The active brokers in the state of the proposal.
    pub fn from_proposal<C: ControllerContext>(proposal: &'a Proposal<'_, C>) -> ActiveBrokers<'a> {
        ActiveBrokers { image: proposal.image(), isr_removals: &proposal.managers().isr_removals }
    }

    /// The broker's registration, if the broker is active.
    pub fn get(self, broker: NodeId) -> Option<&'a BrokerRegistration> {
        let registered = self.image.broker(broker)?;
        (registered.is_active() && !self.isr_removals.is_leaving_isrs(broker)).then_some(registered)
    }

    /// Whether the replica on `broker` can lead: the broker is active and the directory is online.
    pub fn can_lead(self, partition: &Partition, broker: NodeId) -> bool {
        let is_online = |directory| {
            self.get(broker).is_some_and(|registered| registered.has_online_dir(directory))
                && !self.isr_removals.has_failed_directory(directory)
        };
        partition.directory(broker).is_some_and(is_online)
    }
}

/// The directory that is recorded for a new replica on `node`, before the broker assigns one.
pub(super) fn default_directory(image: &MetadataImage, node: NodeId) -> DirectoryId {
    if !image.features().metadata_version().has_directories() {
        return DirectoryId::MIGRATING;
    }

    match image.broker(node).map(|broker| broker.directories.as_slice()) {
        None => DirectoryId::UNASSIGNED,
        // The broker registered before the cluster knew directories.
        Some([]) => DirectoryId::MIGRATING,
        Some([only]) => *only,
        Some(_) => DirectoryId::UNASSIGNED,
    }
}
