//! Carries the evidence from the controller to `quorate topics elect`.
//!
//! A controller of an earlier release omits the tagged fields. Their defaults prove nothing.

use quorate_metadata::__private::watermarks::LogTrust;
use quorate_metadata::MetadataImage;
use quorate_protocol::messages::describe_offline_partitions::{OfflinePartition, OfflineReplica};
use quorate_types::{NodeId, Offset};

use super::{Evidence, KnownLog, LogAccess, ReplicaEvidence, ReplicaPresence};
use crate::replication::log_epochs::LogEpochs;

impl<'a> Evidence<'a> {
    pub(in crate::replication) fn to_wire(&self, image: &MetadataImage) -> OfflinePartition {
        // A new field does not compile until it is sent, or found to concern only the modes.
        let Evidence {
            ref replicas,
            has_watermarks,
            has_unknown_isr,
            commits_need_follower,
            is_last_leader_behind,
            has_repair_key: _,
            has_timed_out: _,
        } = *self;
        OfflinePartition {
            last_leader_id: NodeId::to_wire(self.last_leader().map(|leader| leader.id)),
            replicas: replicas.iter().map(|replica| replica.to_wire(image)).collect(),
            has_unknown_isr,
            has_watermarks,
            commits_need_follower,
            is_last_leader_behind,
            ..Default::default()
        }
    }

    /// The evidence that a controller has described.
    pub fn from_wire(wire: &OfflinePartition, replicas: Vec<ReplicaEvidence<'a>>) -> Evidence<'a> {
        Evidence {
            replicas,
            has_watermarks: wire.has_watermarks,
            has_unknown_isr: wire.has_unknown_isr,
            commits_need_follower: wire.commits_need_follower,
            is_last_leader_behind: wire.is_last_leader_behind,
            ..Default::default()
        }
    }
}

impl<'a> ReplicaEvidence<'a> {
    fn to_wire(self, image: &MetadataImage) -> OfflineReplica {
        OfflineReplica {
            broker_id: self.id.0,
            broker_epoch: image.broker(self.id).map_or(-1, |broker| broker.epoch.0),
            can_lead: self.is_available(),
            is_starting: !self.is_available() && self.may_return_with_data(),
            is_marked: self.is_marked,
            is_presumed_empty: self.is_presumed_empty,
            is_report_due: self.is_available()
                && self.log.is_none()
                && self.source == LogAccess::Report,
            start: self.log.map_or(0, |log| log.start.0),
            epochs: self.epochs().map(LogEpochs::epochs_to_wire),
            is_being_added: self.is_being_added,
            is_disk_missing: self.has_new_disk,
            has_lost_files: self.is_presumed_empty && !self.has_new_disk,
            is_eligible: self.is_eligible,
            can_report: self.source == LogAccess::Report,
            is_durable: self.log.is_some_and(|log| log.syncs),
            trust: self.trust().map_or(0, |trust| trust as i8),
            committed_end: self.log.map_or(0, |log| log.committed_end.0),
            ..Default::default()
        }
    }

    /// A described replica. `epochs` are those of the description, or of a read.
    pub fn from_wire(
        wire: &OfflineReplica,
        is_last_leader: bool,
        epochs: Option<&'a LogEpochs>,
    ) -> ReplicaEvidence<'a> {
        let status = match wire {
            OfflineReplica { can_lead: true, .. } => ReplicaPresence::Available,
            OfflineReplica { is_starting: true, .. } => ReplicaPresence::Starting,
            _ => ReplicaPresence::Down,
        };
        let has_trust = wire.epochs.is_some() && wire.trust != 0;
        let log = epochs.map(|epochs| KnownLog {
            epochs,
            start: Offset(wire.start),
            syncs: wire.is_durable,
            trust: has_trust.then(|| LogTrust::from_wire(wire.trust)),
            committed_end: Offset(wire.committed_end),
        });
        ReplicaEvidence {
            id: NodeId(wire.broker_id),
            status,
            is_registered: wire.broker_epoch >= 0,
            is_marked: wire.is_marked,
            is_last_leader,
            is_eligible: wire.is_eligible,
            is_being_added: wire.is_being_added,
            is_presumed_empty: wire.is_presumed_empty,
            has_new_disk: wire.is_presumed_empty && !wire.has_lost_files,
            source: if wire.can_report { LogAccess::Report } else { LogAccess::Read },
            log,
            read_error: None,
            is_expected: false,
        }
    }
}
