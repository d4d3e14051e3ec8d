//! The trait through which the simulator runs the storage and the logs of a broker.

use std::sync::Arc;

use bytes::Bytes;
use quorate_broker::replicas::{
    AppendedEntry, LogPosition, NeededSnapshot, PartitionReplica, ReplicaLog, ReplicaStorage,
};
use quorate_metadata::PartitionId;
use quorate_storage::vfs::Vfs;
use quorate_types::{ErrorCode, Offset};

/// Identifies one write of a simulated client. A retry has the same values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientWrite {
    /// The client, from 0. Each client writes to one partition.
    pub client: i64,
    /// The number of the write among those of its client, from 0.
    pub sequence: i32,
}

/// Connects your storage to the simulator, which takes the place of your sockets, tasks and clocks.
///
/// The simulator carries the fetches between your replicas. By default it appends entries with a
/// few bytes of text. If your log interprets its data, also implement [`append`](Self::append) and
/// [`decode`](Self::decode).
///
/// The defaults of the other methods suit a log whose old entries just expire. If you apply the
/// entries to a state, implement [`apply`](Self::apply), [`trim`](Self::trim),
/// [`read_snapshot`](Self::read_snapshot) and [`install_snapshot`](Self::install_snapshot).
///
/// The same seed gives the same history if your code reads no clock, draws no random numbers and
/// iterates over no hash map.
pub trait Replication {
    /// The storage of one broker process.
    type Storage: ReplicaStorage;
    /// The log of one replica.
    type Log: ReplicaLog;

    /// Whether [`append`](Self::append) detects retries and gaps. The simulator then also checks
    /// that a log has each client's writes once, and in order.
    const IS_IDEMPOTENT: bool = false;

    /// Whether [`ReplicaLog::append`] makes its entries durable. The simulator then also checks
    /// that no power failure shortens a log. Set this if [`ReplicaLog::syncs_appends`] is true.
    const SYNCS_APPENDS: bool = false;

    /// Whether the storage can quarantine records on the simulated disk, which renames no
    /// directories. If it cannot, let it delete them there, and test its quarantine on real files.
    const CAN_QUARANTINE: bool = true;

    /// Creates the storage of a process that has just started. `files` has the log directories. A
    /// power failure loses a random part of what is not synced there.
    fn new_storage(files: Arc<dyn Vfs>) -> Self::Storage;

    /// Runs `action` on the replica of a partition, or returns `None` if that replica is not open.
    fn with_replica<T>(
        storage: &mut Self::Storage,
        partition: PartitionId,
        action: impl FnOnce(&mut PartitionReplica<Self::Log>) -> T,
    ) -> Option<T>;

    /// Appends one entry for a write, which may be a retry or arrive out of order.
    ///
    /// # Errors
    /// The error for the client, which retries.
    fn append(
        storage: &mut Self::Storage,
        partition: PartitionId,
        write: ClientWrite,
    ) -> Result<AppendedEntry, ErrorCode> {
        let data = format!("{} {}", write.client, write.sequence);
        Self::with_replica(storage, partition, |replica| replica.append(data.into()))
            .unwrap_or(Err(ErrorCode::NotLeaderOrFollower))
    }

    /// The write for which an entry with this data was appended, or `None` if the data is damaged.
    fn decode(data: &Bytes) -> Option<ClientWrite> {
        let (client, sequence) = str::from_utf8(data).ok()?.split_once(' ')?;
        Some(ClientWrite { client: client.parse().ok()?, sequence: sequence.parse().ok()? })
    }

    /// Applies all committed entries. Returns the position of the state, and a text that is equal
    /// for equal states. `None` means that there is no state, or that the replica has failed.
    ///
    /// With a state, each run ends with a forced election that loses applied entries. The report
    /// counts them as [forced](super::LostWrites::forced).
    fn apply(storage: &mut Self::Storage, partition: PartitionId) -> Option<(LogPosition, String)> {
        let _ = (storage, partition);
        None
    }

    /// Saves a checkpoint if your store has a state, and trims the log up to about `offset`.
    fn trim(storage: &mut Self::Storage, partition: PartitionId, offset: Offset) {
        Self::with_replica(storage, partition, |replica| replica.trim(offset));
    }

    /// The position and the bytes of a replica's checkpoint, or `None` if they are unavailable.
    fn read_snapshot(
        storage: &mut Self::Storage,
        partition: PartitionId,
    ) -> Option<(LogPosition, Bytes)> {
        Self::with_replica(storage, partition, |replica| (replica.log().start(), Bytes::new()))
    }

    /// Passes the result of [`read_snapshot`](Self::read_snapshot) to
    /// [`PartitionReplica::install_snapshot`].
    ///
    /// # Errors
    /// The error of that method.
    fn install_snapshot(
        storage: &mut Self::Storage,
        partition: PartitionId,
        needed: NeededSnapshot,
        position: LogPosition,
        bytes: Bytes,
    ) -> Result<(), ErrorCode> {
        let _ = bytes;
        Self::with_replica(storage, partition, |replica| {
            replica.install_snapshot(needed, position, |_| Ok(()))
        })
        .unwrap_or(Err(ErrorCode::NotLeaderOrFollower))
    }
}
