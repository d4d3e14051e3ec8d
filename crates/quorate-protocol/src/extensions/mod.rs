//! What quorate adds to Kafka's messages. `docs/protocol.md` in the repository describes the bytes.
//!
//! An [`Extension`] is a message in a tagged field of one of Kafka's messages. Kafka skips a tag
//! that it does not know (KIP-482), and numbers its own tags from 0.
//!
//! | Tag | In | Extension |
//! |---|---|---|
//! | 10000 | ApiVersions | [`BootstrapStatusRequest`], [`BootstrapStatusResponse`] |
//! | 10001 | the header of a snapshot | [`SnapshotEpochs`] |
//! | 10002 | the header of a snapshot | [`SnapshotRecoveries`] |
//! | 10003 | DescribeQuorum | [`HealthRequest`], [`HealthReport`] |
//! | 10004 | the request RemoveRaftVoter | [`VoterReplacement`] |
//! | 10005 | the responses of Raft with an error | [`LastRecoveryData`] |
//! | 10006 | the request Envelope of a service | [`AttemptTimeout`] |
//! | 10007 | the response to that Envelope | [`ForwardedResponse`] |
//! | 10008 | the request BrokerRegistration, and its record | [`WorkerRegistration`] |
//! | 10009 | the record of a topic | [`SingleOwnerTopic`] |
//! | 10010 | BrokerHeartbeat | [`ShardReports`], [`LeaseRenewal`] |
//! | 10011 | the request BrokerHeartbeat | [`ShardLoads`] |
//! | 10012 | the requests BrokerRegistration and BrokerHeartbeat | [`BrokerLabels`] |
//! | 10013 | ApiVersions | [`ClusterIdentity`] |
//! | 10014 | the request Fetch | [`SearchingWorkers`] |
//! | 10015 | BrokerHeartbeat | [`BrokerSession`] |
//! | 10016 | Fetch between voters | [`FetchWindow`] |
//! | 10017 | BrokerHeartbeat | [`LogReports`], [`LogReportsResponse`] |
//! | 10018 | the requests Fetch and FetchSnapshot | [`ObserverIdentity`] |
//! | 10019 | the request BrokerHeartbeat | [`DiskReport`] |
//! | 10020 | CallManager | [`ManagerCallId`] |
//! | 10021 | the requests Fetch and FetchSnapshot | [`AcceptsRedaction`] |
//! | 10022 | Fetch, DescribeCluster | [`ConfirmedRead`] |
//! | 10023 | the response to CallManager | [`ManagerCallStatus`] |
//! | 10024 | DescribeCluster | [`RegisteredControllers`] |
//! | 10025 | BrokerHeartbeat | [`StoreReport`], [`ClockError`] |
//!
//! The Envelope of a service contains a [`ServiceRequestData`]. Our own APIs and records are beside
//! Kafka's, because the same code dispatches them: [CallManager](crate::messages::call_manager),
//! [TransferLeader](crate::messages::transfer_leader),
//! [DescribeOfflinePartitions](crate::messages::describe_offline_partitions),
//! [ElectReplicas](crate::messages::elect_replicas) and
//! [`TableEntryRecord`](crate::records::TableEntryRecord).
//!
//! ```
//! use quorate_protocol::extensions::{AttemptTimeout, Extension};
//! use quorate_protocol::messages::EnvelopeRequest;
//!
//! let mut request = EnvelopeRequest::default();
//! let timeout = AttemptTimeout { timeout_ms: 3000, ..Default::default() };
//! timeout.add_to(&mut request.unknown_tags);
//! assert_eq!(AttemptTimeout::find_in(&request.unknown_tags), Some(timeout));
//! ```

mod balancing;
mod broker_session;
mod cluster_identity;
mod disk_report;
mod health;
mod log_reports;
mod manager_call;
mod quorum;
mod service;
mod shards;
mod snapshot;
mod store_report;

pub use balancing::{BrokerLabels, ShardLoad, ShardLoads};
pub use broker_session::BrokerSession;
pub use cluster_identity::ClusterIdentity;
pub use disk_report::{DiskReport, ReplicaSize, TopicSizes};
pub use health::{
    BrokerDiskData, HealthReport, HealthRequest, MetadataReport, PartitionExampleData, ProblemData,
    VoterAddress,
};
pub use log_reports::{EpochEndData, LogReport, LogReports, LogReportsResponse};
pub use manager_call::{ManagerCallId, ManagerCallStatus};
pub use quorum::{
    AcceptsRedaction, BootstrapPeer, BootstrapStatusRequest, BootstrapStatusResponse,
    ConfirmedRead, FetchWindow, LastRecoveryData, ObserverIdentity, RegisteredControllers,
    VoterReplacement,
};
pub use service::{AttemptTimeout, ForwardedResponse, ServiceReadResponse, ServiceRequestData};
pub use shards::{
    LastOwnerData, LeaseRenewal, SearchingWorkers, ShardFailureData, ShardReport, ShardReports,
    SingleOwnerTopic, WorkerEjectionData, WorkerLabel, WorkerRegistration,
};
pub use snapshot::{
    EpochStartData, OffsetAndEpochData, RecoveryPointData, ReplacedLogData, SnapshotEpochs,
    SnapshotRecoveries,
};
pub use store_report::{
    ClockError, DamagedEntry, DirectoryGeneration, HandOver, LostEntries, StateProblem,
    StateReport, StoreReport,
};

use crate::codec::{Message, RawTaggedField, Reader, UnknownTags};

/// An extension grows by tagged fields of its own, so it has one version.
const VERSION: i16 = 0;

/// A message in a tagged field of one of Kafka's messages.
pub trait Extension: Message {
    /// The tag of the field.
    const TAG: u32;

    /// A larger field is ignored.
    const MAX_BYTES: usize = usize::MAX;

    /// Adds the field. A message with a string that is too long for Kafka's format is left out.
    fn add_to(&self, tags: &mut UnknownTags) {
        if let Ok(data) = self.to_bytes(VERSION) {
            tags.insert(RawTaggedField { tag: Self::TAG, data });
        }
    }

    /// Finds and decodes this extension. A field that has this tag but cannot be decoded may belong
    /// to other software, and is ignored.
    fn find_in(tags: &UnknownTags) -> Option<Self> {
        let field = tags.as_slice().iter().find(|field| field.tag == Self::TAG)?;
        if field.data.len() > Self::MAX_BYTES {
            return None;
        }

        let mut reader = Reader::new(&field.data);
        let message = Self::decode(VERSION, &mut reader).ok()?;
        reader.finish().is_ok().then_some(message)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn tags_with(tag: u32, data: impl Into<Bytes>) -> UnknownTags {
        UnknownTags::from_iter([RawTaggedField { tag, data: data.into() }])
    }

    #[test]
    fn a_field_has_the_documented_bytes() {
        let mut tags = UnknownTags::default();
        AttemptTimeout { timeout_ms: 3000, ..Default::default() }.add_to(&mut tags);
        assert_eq!(tags, tags_with(10_006, vec![0, 0, 0x0b, 0xb8, 0]));
    }

    #[test]
    fn a_request_to_a_service_has_the_documented_bytes() {
        let request = ServiceRequestData { payload: "{}".into(), ..Default::default() };
        let expected = [&[0; 18][..], &[0xff; 4], b"\x03{}\x00"].concat();
        assert_eq!(request.to_bytes(VERSION).unwrap(), expected);
    }

    #[test]
    fn a_field_of_another_form_is_ignored() {
        for data in [vec![], vec![0; 4], vec![0; 6]] {
            assert_eq!(AttemptTimeout::find_in(&tags_with(AttemptTimeout::TAG, data)), None);
        }
    }

    #[test]
    fn a_field_beyond_its_limit_is_ignored() {
        for (length, is_found) in [(100, true), (BootstrapStatusResponse::MAX_BYTES, false)] {
            let mut tags = UnknownTags::default();
            let name = "x".repeat(length);
            BootstrapStatusResponse { name, ..Default::default() }.add_to(&mut tags);
            assert_eq!(BootstrapStatusResponse::find_in(&tags).is_some(), is_found);
        }
    }
}
