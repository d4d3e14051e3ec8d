//! The trait through which the simulator drives the replication of a broker.

use std::sync::Arc;

use bytes::Bytes;
use quorate_broker::replicas::ReplicaStorage;
use quorate_metadata::PartitionId;
use quorate_protocol::messages::{FetchRequest, FetchResponse};
use quorate_storage::vfs::Vfs;
use quorate_types::{ErrorCode, MonoTime, NodeId, Offset};

/// The records of one broker process: appends, fetches, truncation and the detection of duplicates.
///
/// The simulator takes the place of the sockets, tasks and clocks. No method waits. The same seed
/// gives the same history if the type reads no clock, draws no random numbers and iterates over no
/// hash map.
pub trait Replication {
    /// An append that waits for the high watermark.
    type PendingProduce;

    /// The state of a process that has just started. `files` has the log directories. A power
    /// failure loses a random part of what is not synced there.
    fn new(broker: NodeId, files: Arc<dyn Vfs>) -> Self;

    /// The storage that the broker's jobs run on.
    fn storage(&mut self) -> &mut dyn ReplicaStorage;

    /// Appends one batch of an idempotent producer with `acks=all`. The batch may be a duplicate.
    ///
    /// # Errors
    /// The error for the producer, which retries.
    fn produce(
        &mut self,
        partition: PartitionId,
        batch: Bytes,
    ) -> Result<Self::PendingProduce, ErrorCode>;

    /// The response to an append: the offset of its first record, or an error. `None` while it
    /// waits.
    fn poll_produce(&mut self, pending: &Self::PendingProduce)
    -> Option<Result<Offset, ErrorCode>>;

    /// The next Fetch of this follower to a leader; `None` if it follows none of its partitions.
    fn fetch_request(&mut self, leader: NodeId) -> Option<FetchRequest>;

    /// Responds to the Fetch of a follower or a consumer. Topics are named by their ids.
    fn handle_fetch(&mut self, now: MonoTime, request: &FetchRequest) -> FetchResponse;

    /// Handles the response to a [`fetch_request`](Replication::fetch_request). Roles and leader
    /// epochs may have changed since the request.
    fn handle_fetch_response(
        &mut self,
        leader: NodeId,
        request: &FetchRequest,
        response: FetchResponse,
    );

    /// All batches of a replica and its high watermark, for the invariants. `None` if the replica
    /// is not open or cannot be read.
    fn read_log(&mut self, partition: PartitionId) -> Option<(Bytes, Offset)>;
}
