//! Refuses AssignReplicasToDirs requests that may come from a process that is not registered yet.
//!
//! A stock broker takes the epoch for this request from the metadata, so a new process uses its
//! predecessor's epoch until its own registration succeeds. The controller would judge the
//! assignments by the predecessor's directories, and miss that a disk [was
//! replaced](super::log_directories). All other requests of a broker take the epoch from the
//! response to its registration.
//!
//! 1. **After another process has tried to register, all changes are refused** until the next
//!    accepted heartbeat or registration.
//! 2. **A replica moves to another disk only if its broker is known to run:** this controller has
//!    accepted a heartbeat or a registration, and has not fenced the broker since. An assignment
//!    can overtake the registration, and a new active controller has seen neither.
//! 3. **That disk must be registered, or named as failed in the last heartbeat.** Any other disk
//!    belongs to another process.
//!
//! The whole request fails with STALE_BROKER_EPOCH, which brokers retry.

use std::collections::{BTreeMap, BTreeSet};

use quorate_metadata::{BrokerRegistration, MetadataImage, PartitionId};
use quorate_protocol::messages::BrokerHeartbeatRequest;
use quorate_protocol::records::MetadataRecord;
use quorate_types::{DirectoryId, ErrorCode, NodeId};

use crate::ApiError;

/// Which process has spoken last for each registered broker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AssignmentSenders(BTreeMap<NodeId, LastSender>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum LastSender {
    Registered { failed_directories: BTreeSet<DirectoryId> },
    Unregistered,
}

impl AssignmentSenders {
    pub(crate) fn on_heartbeat(&mut self, request: &BrokerHeartbeatRequest) {
        let failed_directories =
            request.offline_log_dirs.iter().copied().map(DirectoryId).collect();
        self.0.insert(NodeId(request.broker_id), LastSender::Registered { failed_directories });
    }

    /// Notes that a new process tries to replace the registration of `broker`.
    pub(crate) fn on_new_process(&mut self, broker: NodeId) {
        self.0.insert(broker, LastSender::Unregistered);
    }

    pub(crate) fn on_record_appended(&mut self, record: &MetadataRecord) {
        match record {
            MetadataRecord::RegisterBroker(record) => {
                let sender = LastSender::Registered { failed_directories: BTreeSet::new() };
                self.0.insert(NodeId(record.broker_id), sender);
            }
            MetadataRecord::BrokerRegistrationChange(record) if record.fenced > 0 => {
                let broker = NodeId(record.broker_id);
                if self.0.get(&broker) != Some(&LastSender::Unregistered) {
                    self.0.remove(&broker);
                }
            }
            MetadataRecord::UnregisterBroker(record) => {
                self.0.remove(&NodeId(record.broker_id));
            }
            _ => {}
        }
    }

    /// Applies the rules to the `assignments` of a request with the epoch of `broker`.
    pub(super) fn check(
        &self,
        image: &MetadataImage,
        broker: &BrokerRegistration,
        assignments: impl Iterator<Item = (DirectoryId, PartitionId)>,
    ) -> Result<(), ApiError> {
        let sender = self.0.get(&broker.id);
        for (target, id) in assignments {
            if let Some(LastSender::Registered { failed_directories }) = sender
                && (broker.has_online_dir(target) || failed_directories.contains(&target))
            {
                continue;
            }

            let partition = image.topics().partition(id);
            let previous = partition.and_then(|partition| partition.directory(broker.id));
            let Some(previous) = previous.filter(|previous| *previous != target) else {
                continue;
            };

            let changes_disk =
                !previous.is_reserved() && !target.is_reserved() && !target.is_placeholder();
            if changes_disk || sender == Some(&LastSender::Unregistered) {
                let message =
                    format!("the move to directory {target} may come from an unregistered process");
                return Err(ApiError::new(ErrorCode::StaleBrokerEpoch, message));
            }
        }
        Ok(())
    }
}
