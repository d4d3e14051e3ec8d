//! The messages between a follower and its leader.

use quorate_metadata::PartitionId;
use quorate_types::{BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, Offset};

use super::{EpochEnd, LogEntry, LogPosition, SharedIsr};

/// A follower's request for the entries after its log. The request also acknowledges that log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct ReplicaFetchRequest {
    /// The partition.
    pub partition: PartitionId,
    /// The follower's broker.
    pub follower: NodeId,
    /// The epoch of that broker's registration (KIP-903).
    pub follower_epoch: BrokerEpoch,
    /// The leader epoch in the follower's metadata.
    pub leader_epoch: LeaderEpoch,
    /// The end of the follower's log.
    pub offset: Offset,
    /// The epoch of the follower's last entry, even if that entry is trimmed, or `None` at offset
    /// 0. As in Kafka, the leader does not compare the logs then, so never omit this value.
    pub last_epoch: Option<LeaderEpoch>,
}

/// The leader's response to a [`ReplicaFetchRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct ReplicaFetchResponse {
    /// The request. The follower recognizes a late response by this copy, so your transport may
    /// lose, duplicate and reorder responses.
    pub request: ReplicaFetchRequest,
    /// What the leader has found, or why it has refused the request.
    pub result: Result<FetchedData, ErrorCode>,
}

impl ReplicaFetchResponse {
    /// Whether the follower has nothing to append, truncate or install.
    pub fn is_empty(&self) -> bool {
        match &self.result {
            Ok(FetchedData::Entries { entries, .. }) => entries.is_empty(),
            Ok(FetchedData::Diverged { .. } | FetchedData::Trimmed { .. }) => false,
            Err(_) => true,
        }
    }
}

/// The result of a fetch that the leader has accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum FetchedData {
    /// The follower's log is a prefix of the leader's log.
    Entries {
        /// The next entries, if there are any.
        entries: Vec<LogEntry>,
        /// The leader's high watermark.
        high_watermark: Offset,
    },
    /// The follower has entries that the leader does not have.
    Diverged {
        /// The logs agree at most up to the end of this epoch in the leader's log.
        epoch_end: EpochEnd,
        /// The leader's checkpoint or start, for a follower that cannot truncate that far.
        snapshot: LogPosition,
    },
    /// The follower's log ends or diverges before the start of the leader's log.
    Trimmed {
        /// The leader's checkpoint, or its start if it has no checkpoints.
        snapshot: LogPosition,
    },
}

/// A fetch that the leader has [begun](super::PartitionReplica::begin_fetch), and that may wait for
/// new entries.
#[derive(Debug)]
#[must_use = "`PartitionReplica::complete_fetch` builds the response"]
pub struct PendingReplicaFetch {
    pub(super) request: ReplicaFetchRequest,
    /// The ISR and the high watermark that the follower knows, or `None` if the response is due.
    pub(super) wait: Result<Option<(SharedIsr, Offset)>, ErrorCode>,
}

impl PendingReplicaFetch {
    /// Waits until the response would tell the follower something new: entries, a higher high
    /// watermark, or an error. Only events of this partition wake the future, which has no timeout
    /// and can be dropped at any time. Release your lock on the replica first.
    pub async fn ready(&self) {
        if let Ok(Some((isr, high_watermark))) = &self.wait {
            isr.advanced(self.request.offset, *high_watermark).await;
        }
    }
}

/// Tells a follower that it cannot continue until you call
/// [`install_snapshot`](super::PartitionReplica::install_snapshot).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NeededSnapshot {
    pub(super) request: ReplicaFetchRequest,
    pub(super) position: LogPosition,
}

impl NeededSnapshot {
    /// The leader's checkpoint, or its start if it has no checkpoints.
    pub fn position(&self) -> LogPosition {
        self.position
    }
}
