//! A node of the simulated cluster: the Raft state machine, its disk, and the state of its driver.

use std::collections::BTreeMap;
use std::ops::Range;

use quorate_raft::{Config, FatalError, OutboundId, Role, rpc};
use quorate_types::{
    DirectoryId, Endpoint, Epoch, NodeId, Offset, OffsetAndEpoch, ReplicaKey, Uuid, VersionRange,
    Voter, VoterSet,
};

use crate::disk::{Disk, Files, Snapshot};

pub type Raft = quorate_raft::Raft<Payload>;
pub type Batch = quorate_raft::RaftBatch<Payload>;
pub type Input = quorate_raft::RaftInput<Payload>;
pub type Output = quorate_raft::RaftOutput<Payload>;
pub type DiskOp = quorate_raft::DiskOp<Payload>;

/// The size of each batch in a message.
pub const BATCH_BYTES: u64 = 1000;

/// The payload of batches and snapshot chunks.
#[derive(Debug, Clone, PartialEq, Default)]
pub enum Payload {
    #[default]
    Nothing,
    /// A different number for each batch.
    Tag(u64),
    /// The whole snapshot, in each of its chunks.
    Snapshot(Snapshot),
}

/// Data records without a payload.
pub fn batch(base: i64, count: i64, epoch: i32) -> Batch {
    Batch::data(Offset(base), count, Epoch(epoch), Payload::Nothing)
}

/// A node, which may be stopped.
pub struct Node {
    pub config: Config,
    pub static_voters: Option<VoterSet>,
    pub raft: Option<Raft>,
    pub disk: Disk,
    /// The number of starts. Messages to an earlier one are dropped.
    pub incarnation: u32,
    /// The requests without a response.
    pub pending_requests: BTreeMap<OutboundId, ()>,
    /// The responses that the next process will receive.
    pub kept_responses: Vec<Input>,
    /// The partial snapshot.
    pub partial_snapshot: Option<(OffsetAndEpoch, Snapshot)>,
    /// The last reported high watermark.
    pub high_watermark: Option<Offset>,
    pub fatal: Option<FatalError>,
    pub stopped: bool,
}

impl Node {
    pub fn new(config: Config, static_voters: Option<VoterSet>, files: Files) -> Node {
        Node {
            config,
            static_voters,
            raft: None,
            disk: Disk::new(files),
            incarnation: 0,
            pending_requests: BTreeMap::new(),
            kept_responses: Vec::new(),
            partial_snapshot: None,
            high_watermark: None,
            fatal: None,
            stopped: false,
        }
    }

    pub fn id(&self) -> NodeId {
        self.config.local.id
    }

    pub fn raft(&self) -> &Raft {
        self.raft.as_ref().expect("the node is running")
    }

    pub fn has_role(&self, role: Role) -> bool {
        self.raft.as_ref().is_some_and(|raft| raft.role() == role)
    }

    /// Removes the state that a crash loses.
    pub fn clear_memory(&mut self) {
        self.raft = None;
        self.pending_requests.clear();
        self.partial_snapshot = None;
        self.high_watermark = None;
        self.stopped = false;
    }

    /// The response as the requesting node receives it.
    pub fn to_peer_response(
        &self,
        response: rpc::Response,
        max_batches: usize,
    ) -> rpc::PeerResponse<Payload> {
        let files = &self.disk.current;
        let read_log = |range: Range<Offset>| {
            files
                .read(range.start, range.end, max_batches)
                .into_iter()
                .map(|batch| (BATCH_BYTES, batch))
        };
        let read_snapshot = |reply: &rpc::FetchSnapshotResponse| {
            let snapshot = files.snapshots.get(&reply.id).cloned();
            // Small chunks, so that a snapshot has several.
            let rest = (reply.size - reply.position).min(25);
            let len = rest.min(u64::from(reply.max_bytes));
            snapshot.map_or((0, Payload::Nothing), |snapshot| (len, Payload::Snapshot(snapshot)))
        };
        response
            .into_peer_response(read_log, read_snapshot)
            .expect("no node requests DescribeQuorum")
    }
}

/// The endpoint of a node.
pub fn endpoint(id: i32) -> Endpoint {
    Endpoint { name: "CONTROLLER".into(), host: format!("n{id}"), port: 9093 }
}

/// The n-th directory of a node.
pub fn directory(id: i32, n: u8) -> DirectoryId {
    let mut bytes = [0x40; 16];
    bytes[0] = n;
    bytes[12..].copy_from_slice(&id.to_be_bytes());
    DirectoryId(Uuid::from_bytes(bytes))
}

pub fn replica_key(id: i32) -> ReplicaKey {
    ReplicaKey::new(NodeId(id), Some(directory(id, 1)))
}

/// A voter set of those ids, with directories (kraft.version 1) or without.
pub fn voters(ids: &[i32], dynamic: bool) -> VoterSet {
    ids.iter()
        .map(|id| {
            let voter = Voter {
                directory: dynamic.then(|| directory(*id, 1)),
                endpoints: vec![endpoint(*id)],
                kraft_versions: VersionRange { min: 0, max: 1 },
            };
            (NodeId(*id), voter)
        })
        .collect()
}
