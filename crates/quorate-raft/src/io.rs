//! The inputs and outputs of the state machine.
//!
//! The crate's documentation lists the duties of the driver.

use std::time::Duration;

use quorate_types::{
    ControlRecord, Endpoint, Epoch, ErrorCode, KRaftVersion, NodeId, Offset, OffsetAndEpoch,
    VoterSet,
};

use crate::responses::is_valid_offset;
use crate::{ElectionState, rpc};

/// The id of a received request, which the driver chooses. If the driver uses the id of a request
/// that has no response yet, that request is [cancelled](RaftInput::RequestCancelled).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// The id of a request that this node sends. An id is never used twice, also not after a
/// restart; see [`ElectionState::incarnation`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct OutboundId(pub u64);

/// The id of a linearizable read. The driver numbers its reads in ascending order. An id that
/// does not ascend is safe, but the confirmation of all pending reads starts again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ReadId(pub u64);

/// The number of a disk operation. The numbers ascend from 1, with a gap at each restart; see
/// [`ElectionState::incarnation`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct DiskSeq(pub u64);

/// A batch of the log. Raft reads its bounds and its control records. The payload is passed on to
/// the disk.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct RaftBatch<P> {
    /// The offset of the first record.
    pub base: Offset,
    /// The offset after the last record.
    pub end: Offset,
    /// The epoch of the leader that has written the batch.
    pub epoch: Epoch,
    /// The control records, if it is a control batch. The n-th has the offset `base + n`.
    pub control_records: Vec<ControlRecord>,
    /// The encoded batch, or any other data of the driver.
    pub payload: P,
}

impl<P> RaftBatch<P> {
    /// Creates the batch to store for a [`DiskOp::AppendControl`]. The payload can be empty if you
    /// store and send the whole `RaftBatch`.
    pub fn control(
        base: Offset,
        epoch: Epoch,
        control: Vec<ControlRecord>,
        payload: P,
    ) -> RaftBatch<P> {
        RaftBatch {
            base,
            end: base + control.len() as i64,
            epoch,
            control_records: control,
            payload,
        }
    }

    /// Creates a batch of your own records. `payload` holds `count` records, which occupy the
    /// offsets from `base` on.
    pub fn data(base: Offset, count: i64, epoch: Epoch, payload: P) -> RaftBatch<P> {
        RaftBatch { base, end: base + count, epoch, control_records: Vec::new(), payload }
    }

    /// The same batch with another payload, such as its decoded records.
    pub fn with_payload<Q>(&self, payload: Q) -> RaftBatch<Q> {
        let RaftBatch { base, end, epoch, .. } = *self;
        RaftBatch { base, end, epoch, control_records: self.control_records.clone(), payload }
    }

    /// Whether the batch has at least one offset, and one for each control record.
    pub(crate) fn has_valid_bounds(&self) -> bool {
        is_valid_offset(self.base)
            && is_valid_offset(self.end)
            && self.end - self.base >= self.control_records.len().max(1) as i64
    }
}

/// The events that the driver reports.
#[derive(Debug, Clone, PartialEq)]
pub enum RaftInput<P> {
    /// Time has passed. Due at [`Raft::deadline`](crate::Raft::deadline); earlier ticks have no
    /// effect.
    Tick,
    /// A peer has sent a request. The driver has checked cluster id, topic and partition.
    Request {
        /// The id for the [`RaftOutput::SendResponse`], which may follow much later.
        from: RequestId,
        /// The request.
        body: rpc::Request,
    },
    /// The driver has sent the records of a fetch response, perhaps cut to size. The leader can now
    /// send the following records to the same voter, within the
    /// [window](crate::Config::fetch_window). Without this input, those records wait until the
    /// voter has acknowledged the response.
    RecordsSent {
        /// The request.
        to: RequestId,
        /// The end of the last batch; see [`rpc::PeerResponse::records_end`].
        end: Offset,
    },
    /// The connection of a request has closed. It needs no response any more.
    RequestCancelled {
        /// The request.
        from: RequestId,
    },
    /// A request of this node has ended. Raft ignores the result if the request has ended before,
    /// or was sent before a restart.
    Response {
        /// The id of the request.
        call: OutboundId,
        /// The response.
        result: Result<rpc::PeerResponse<P>, RpcError>,
    },
    /// A part of a peer's response has arrived. This input is optional: report it at intervals if a
    /// response can take longer than the fetch timeout. It restarts the request's timeout.
    Receiving {
        /// The peer.
        node: NodeId,
    },
    /// This node's disk stays slow, so the timeouts must leave time for some syncs. This input is
    /// optional. Do not report a single stall, or a disk that hangs.
    SlowDisk {
        /// How long one sync takes; zero when the disk is no longer slow.
        sync_time: Duration,
    },
    /// The process of a peer is gone: its connection was closed *and* a new one was refused.
    PeerDown {
        /// The peer.
        node: NodeId,
    },
    /// All disk operations up to `upto` are executed and synced. A report for an operation that the
    /// driver has not received is a [`FatalError`].
    Durable {
        /// The last operation.
        upto: DiskSeq,
    },
    /// A disk operation has failed. The node stops for good, whichever operation it was.
    DiskFailed {
        /// The operation.
        seq: DiskSeq,
    },
    /// [`DiskOp::InstallSnapshot`] has been executed: the file is synced and renamed, the directory
    /// is synced, and the log is empty.
    SnapshotInstalled {
        /// The snapshot.
        id: OffsetAndEpoch,
        /// The voter set in the snapshot. Only a static quorum may have none.
        voters: Option<VoterSet>,
        /// The `kraft.version` in the snapshot.
        version: KRaftVersion,
    },
    /// This node has written and synced a snapshot of its state. A snapshot before the start
    /// of the log is ignored. Any other [invalid id](crate::Raft::is_valid_snapshot_id) is a
    /// [`FatalError`].
    SnapshotAdded {
        /// The snapshot. Its end is not above the high watermark.
        id: OffsetAndEpoch,
        /// Its size in bytes.
        size: u64,
    },
    /// Old records or snapshots have been deleted. It is a [`FatalError`] unless the
    /// [latest snapshot](crate::Raft::latest_snapshot) remains, and covers the deleted records.
    LogStartMoved {
        /// The new start of the log.
        log_start: Offset,
        /// The earliest remaining snapshot. Raft does not use snapshots that end before the log.
        earliest: OffsetAndEpoch,
    },
    /// Asks the leader to confirm that it still leads, for a linearizable read. Success is reported
    /// as [`RaftOutput::ReadConfirmed`]. There is no output for a failure: treat the read as failed
    /// if this node is not the leader, or if a [`RaftOutput::Leader`] arrives first.
    Read {
        /// The read.
        id: ReadId,
    },
    /// The state machine resigns as the leader. Ignored if the epoch has ended.
    Resign {
        /// The epoch.
        epoch: Epoch,
    },
    /// Stop the node. A leader resigns first. Ends with [`RaftOutput::Stopped`].
    Shutdown {
        /// The timeout for the resignation.
        within: Duration,
    },
}

/// The actions that the driver executes.
#[derive(Debug, Clone, PartialEq)]
pub enum RaftOutput<P> {
    /// Execute a disk operation after all earlier ones. One [`RaftInput::Durable`] may report many.
    Disk {
        /// The number of the operation.
        seq: DiskSeq,
        /// The operation.
        op: DiskOp<P>,
    },
    /// Send a response now. Raft has already waited for the disk writes and commits that the
    /// response depends on.
    SendResponse {
        /// The request.
        to: RequestId,
        /// The response.
        body: rpc::Response,
    },
    /// Send a request now, and report its outcome with [`RaftInput::Response`]. Raft has
    /// already waited for the disk writes that the request depends on.
    SendRequest {
        /// The id for the response.
        call: OutboundId,
        /// The peer.
        to: Destination,
        /// The request.
        body: rpc::Request,
        /// After this time the driver can forget the request; see
        /// [`Config::times_out_requests`](crate::Config::times_out_requests) and
        /// [`Config::fetch_window`](crate::Config::fetch_window).
        timeout: Duration,
    },
    /// All records before this offset are committed, and durable on this node. It never decreases.
    HighWatermark(Offset),
    /// This node still led after these reads had begun.
    ReadConfirmed {
        /// All reads up to this id are confirmed.
        upto: ReadId,
        /// A state with all records before this offset contains every change that was acknowledged
        /// before the reads.
        end: Offset,
    },
    /// The epoch or its leader has changed. The epoch never decreases.
    Leader {
        /// The epoch.
        epoch: Epoch,
        /// The leader; `None` if it is unknown or if this node has resigned.
        leader: Option<NodeId>,
        /// The offset at which the epoch begins, if this node leads it. The state machine must
        /// apply all records before this offset before it acts as the leader.
        epoch_start: Option<Offset>,
    },
    /// The state machine must replace its state by this snapshot.
    LoadSnapshot {
        /// The snapshot.
        snapshot: OffsetAndEpoch,
    },
    /// The voter set or the `kraft.version` in force has changed, committed or not.
    VotersChanged {
        /// The version.
        version: KRaftVersion,
        /// The voter set.
        voters: VoterSet,
    },
    /// The leader has demanded the truncation of committed records, and this node has refused.
    ///
    /// Either the response is forged, or voters have lost their disks and elected a leader without
    /// these records. In the second case this output repeats with each fetch, and this log may be
    /// the last copy of the records. Stop the node to preserve it, as quorate's own nodes do.
    TruncationRefused {
        /// The demanded end of the log.
        to: Offset,
        /// The high watermark of this node.
        committed: Offset,
    },
    /// The node has failed and stopped for good.
    Fatal {
        /// The reason.
        reason: FatalError,
    },
    /// The shutdown is complete.
    Stopped,
}

/// A disk operation.
#[derive(Debug, Clone, PartialEq)]
pub enum DiskOp<P> {
    /// Replace the stored election state atomically. For a file: write a temporary file, sync it,
    /// rename it, and sync the directory.
    SaveElection(ElectionState),
    /// Append these batches, at least one. The first starts at the end of the log.
    Append(Vec<RaftBatch<P>>),
    /// Encode and append a batch of control records.
    AppendControl {
        /// The offset of the first record.
        base: Offset,
        /// The epoch.
        epoch: Epoch,
        /// The records.
        records: Vec<ControlRecord>,
    },
    /// Truncate the log. Durable once later segments are deleted and the directory is synced.
    Truncate {
        /// The new end of the log.
        end: Offset,
    },
    /// Write a chunk into the partial file of a snapshot. A chunk at position 0 starts a new file.
    SnapshotChunk {
        /// The snapshot.
        id: OffsetAndEpoch,
        /// The position of the chunk.
        position: u64,
        /// The bytes of the chunk, from
        /// [`PeerFetchSnapshotResponse`](rpc::PeerFetchSnapshotResponse).
        payload: P,
    },
    /// Check the partial file, rename it to a snapshot, and reset the log to the end of the
    /// snapshot. Report [`RaftInput::SnapshotInstalled`], then [`RaftInput::Durable`].
    InstallSnapshot {
        /// The snapshot.
        id: OffsetAndEpoch,
    },
    /// Delete the partial file of a snapshot.
    DropSnapshot {
        /// The snapshot.
        id: OffsetAndEpoch,
    },
}

/// The peer that a request is sent to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    /// A node with a known id.
    Node {
        /// Its id.
        id: NodeId,
        /// Its known endpoints. The driver selects the endpoint with the name of its own listener,
        /// or else the first endpoint.
        endpoints: Vec<Endpoint>,
    },
    /// The bootstrap server with that index.
    Bootstrap(usize),
}

/// The reason why a request has no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RpcError {
    /// The request has timed out.
    #[error("no response in time")]
    TimedOut,
    /// The connection failed or was refused.
    #[error("disconnected")]
    Disconnected,
    /// The peer does not support a version of the API that the request needs.
    #[error("unsupported by the peer")]
    Unsupported,
    /// The response could not be decoded.
    #[error("malformed answer")]
    Malformed,
    /// The peer has refused the whole request with this error.
    #[error("refused: {}", .0.name())]
    Refused(ErrorCode),
}

/// The reason why records were not appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RaftAppendError {
    /// This node does not lead that epoch.
    #[error("not the leader of that epoch")]
    NotLeader,
    /// The batches do not start at the end of the log.
    #[error("the batches do not start at the end of the log")]
    UnexpectedBaseOffset,
    /// Too many appends wait for the disk. Try again after the next [`RaftInput::Durable`].
    /// A transfer of the leadership also pauses appends, for at most the election timeout.
    #[error("too many appends wait for the disk, or the leadership is being transferred")]
    Full,
    /// The batches are empty, not contiguous, or not of the leader's epoch.
    #[error("the batches are not contiguous records of the leader's epoch")]
    Invalid,
}

/// The reason why a node has stopped for good: its disk has failed, or the driver has reported
/// something about the disk that cannot be true. Raft has not acted on that report.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FatalError {
    /// A disk operation failed.
    #[error("disk operation {} failed; what it wrote may be lost", .seq.0)]
    Disk {
        /// The operation.
        seq: DiskSeq,
    },
    /// [`RaftInput::Durable`] names an operation that the driver has not received.
    #[error(
        "disk operation {} is reported as durable, but the last issued operation is {}",
        .reported.0, .issued.0
    )]
    UnissuedOperation {
        /// The reported operation.
        reported: DiskSeq,
        /// The last operation that the driver has received.
        issued: DiskSeq,
    },
    /// [`RaftInput::Durable`] covers an installation that has not been reported.
    #[error("the installation of snapshot {id} is reported as durable before SnapshotInstalled")]
    UnreportedInstallation {
        /// The snapshot.
        id: OffsetAndEpoch,
    },
    /// [`RaftInput::SnapshotInstalled`] names a snapshot that Raft has not asked to install.
    #[error(
        "snapshot {id} is reported as installed, but Raft has not requested that; report this \
         node's own snapshots with SnapshotAdded"
    )]
    UnrequestedInstallation {
        /// The snapshot.
        id: OffsetAndEpoch,
    },
    /// An installed snapshot of a dynamic quorum lacks the voter set or the `kraft.version`.
    #[error(
        "the voters of this quorum can change, but the installed snapshot {id} lacks the voter set \
         or the kraft.version; each snapshot must contain both"
    )]
    SnapshotWithoutVoters {
        /// The snapshot.
        id: OffsetAndEpoch,
    },
    /// A snapshot contains records that are not known to be committed.
    #[error("snapshot {id} ends beyond the high watermark {committed}")]
    UncommittedSnapshot {
        /// The snapshot.
        id: OffsetAndEpoch,
        /// The high watermark of this node.
        committed: Offset,
    },
    /// The log has another epoch at the end of a snapshot.
    #[error(
        "snapshot {id} does not match the log; its id must be the end and the epoch of its last \
         batch"
    )]
    SnapshotOfOtherLog {
        /// The snapshot.
        id: OffsetAndEpoch,
    },
    /// A snapshot ends within a batch. Raft notices this only for recent batches.
    #[error("a snapshot ends at {at}, within a batch; it must contain whole batches")]
    SplitBatch {
        /// The end of the snapshot.
        at: Offset,
    },
    /// [`RaftInput::LogStartMoved`] names records that no snapshot covers.
    #[error(
        "the log is reported to start at {log_start}, but snapshots cover only the records before \
         {covered}; report a snapshot with SnapshotAdded before deleting its records"
    )]
    UncoveredDeletion {
        /// The reported start of the log.
        log_start: Offset,
        /// The end of the latest snapshot, or zero.
        covered: Offset,
    },
    /// [`RaftInput::LogStartMoved`] names an earliest snapshot that is after the latest snapshot.
    #[error("the earliest remaining snapshot {id} has not been reported with SnapshotAdded")]
    UnknownSnapshot {
        /// The snapshot.
        id: OffsetAndEpoch,
    },
}
