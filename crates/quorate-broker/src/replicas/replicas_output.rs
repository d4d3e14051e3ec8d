//! The outputs of a broker's replicas.

use std::path::PathBuf;

use quorate_metadata::PartitionId;
use quorate_types::{BrokerEpoch, DirectoryId, Offset};

use crate::isr::IsrChange;

/// What the other parts of the broker have to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ReplicasOutput {
    RecoveryStarted,
    /// The storage has done the jobs of the metadata before `end`.
    Applied {
        end: Offset,
        registered_epoch: Option<BrokerEpoch>,
        /// Whether the broker may be unfenced.
        is_recovered: bool,
    },
    ProposeIsr(PartitionId, IsrChange),
    WithdrawIsr(PartitionId),
    /// The replica is in another directory than the metadata says.
    ReportDirectory(PartitionId, DirectoryId),
    /// The directory at `path` has a second copy of a replica.
    CopyIgnored {
        partition: PartitionId,
        path: PathBuf,
        used: DirectoryId,
    },
    /// The storage is told to set these replicas aside.
    UnknownReplicas(Vec<(PartitionId, PathBuf)>),
    DirectoryFailed {
        directory: DirectoryId,
        path: PathBuf,
        reason: String,
    },
    /// Log why a replica is offline.
    ReplicaOffline(String),
}
