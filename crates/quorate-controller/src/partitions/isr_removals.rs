//! Removing brokers and failed directories from the ISRs.
//!
//! Fencing a broker, or taking a failed directory out of service, takes several steps, and only the
//! last step changes the registration. Until then [`IsrRemovals`] excludes the broker or directory
//! from elections and new partitions.

use std::collections::BTreeMap;

use quorate_metadata::__private::SelectionPosition;
use quorate_types::{DirectoryId, NodeId};

/// The brokers and the failed directories whose replicas are being removed from the ISRs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct IsrRemovals {
    brokers: BTreeMap<NodeId, BrokerIsrRemoval>,
    failed_directories: BTreeMap<DirectoryId, NodeId>,
    last_removal_number: u64,
}

/// The removal of one broker from the ISRs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct BrokerIsrRemoval {
    removal_number: u64,
    /// Whether a heartbeat cancels the removal.
    is_cancellable: bool,
}

/// A position in the partitions of a broker that leaves the ISRs. The position becomes invalid if
/// the removal is cancelled, because the broker may become leader again. The default is the start.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct IsrRemovalPosition {
    removal_number: u64,
    position: SelectionPosition,
}

impl IsrRemovals {
    /// Starts a removal that a heartbeat can cancel.
    pub(crate) fn start_isr_removal(&mut self, broker: NodeId) {
        self.insert_isr_removal(broker, true);
    }

    /// Starts a removal that nothing cancels.
    pub(crate) fn start_permanent_isr_removal(&mut self, broker: NodeId) {
        self.insert_isr_removal(broker, false);
    }

    fn insert_isr_removal(&mut self, broker: NodeId, is_cancellable: bool) {
        // A removal that has begun keeps its number, so its saved positions stay valid.
        let number = self.last_removal_number + 1;
        let known = self
            .brokers
            .entry(broker)
            .or_insert(BrokerIsrRemoval { removal_number: number, is_cancellable });
        known.is_cancellable &= is_cancellable;
        self.last_removal_number = self.last_removal_number.max(known.removal_number);
    }

    /// Records that a directory of the broker has failed.
    pub(crate) fn add_failed_directory(&mut self, broker: NodeId, directory: DirectoryId) {
        self.failed_directories.insert(directory, broker);
    }

    /// Whether the directory has failed, so that its replicas leave the ISRs.
    pub(crate) fn has_failed_directory(&self, directory: DirectoryId) -> bool {
        self.failed_directories.contains_key(&directory)
    }

    /// Cancels the broker's removal after a heartbeat. Returns `false` if there is no removal, or
    /// if the removal cannot be cancelled.
    pub(crate) fn cancel_isr_removal(&mut self, broker: NodeId) -> bool {
        let is_cancellable =
            self.brokers.get(&broker).is_some_and(|removal| removal.is_cancellable);
        if is_cancellable {
            self.brokers.remove(&broker);
        }
        is_cancellable
    }

    /// Ends the removal, because the broker is now fenced in the metadata.
    pub(crate) fn on_broker_fenced(&mut self, broker: NodeId) {
        self.brokers.remove(&broker);
    }

    /// Removes the broker, because its registration was replaced or removed.
    pub(crate) fn on_registration_replaced(&mut self, broker: NodeId) {
        self.brokers.remove(&broker);
        self.failed_directories.retain(|_, owner| *owner != broker);
    }

    /// Whether the broker is being removed from the ISRs.
    pub(crate) fn is_leaving_isrs(&self, broker: NodeId) -> bool {
        self.brokers.contains_key(&broker)
    }

    /// Where the removal of the broker continues.
    pub(crate) fn resume_position(
        &self,
        broker: NodeId,
        position: IsrRemovalPosition,
    ) -> SelectionPosition {
        let number = self.brokers.get(&broker).map(|removal| removal.removal_number);
        if number == Some(position.removal_number) {
            position.position
        } else {
            SelectionPosition::default()
        }
    }

    /// The position `next` in the broker's current removal.
    pub(crate) fn position_in_current_removal(
        &self,
        broker: NodeId,
        next: SelectionPosition,
    ) -> IsrRemovalPosition {
        let number = self.brokers.get(&broker).map_or(0, |removal| removal.removal_number);
        IsrRemovalPosition { removal_number: number, position: next }
    }
}
