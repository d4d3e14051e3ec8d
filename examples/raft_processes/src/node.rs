//! The driver, which connects Raft to the network, the disk and a replicated set of numbers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use quorate_raft::{
    Config, Destination, DiskOp, PersistentState, Raft, RaftBatch, RaftInput, RaftOutput, RequestId,
};
use quorate_types::{
    KRaftVersion, MonoTime, NodeId, Offset, OffsetAndEpoch, ReplicaKey, Rng, VoterSet,
};

use crate::disk::{Disk, Payload, Snapshot};
use crate::network::{self, Event, Outbound, Request, Response, Status};

pub const VOTERS: [i32; 3] = [1, 2, 3];

/// These limits are tiny, so that a short run needs snapshots with several chunks.
const RECORDS_PER_SNAPSHOT: i64 = 20;
const CHUNK_BYTES: u32 = 64;

struct Node {
    raft: Raft<Payload>,
    started_at: Instant,
    /// Inputs wait here, because all outputs must be drained before the next input.
    inputs: VecDeque<RaftInput<Payload>>,

    directory: PathBuf,
    disk: Disk,
    /// The snapshot that is being fetched. After a crash, Raft fetches it again from its start.
    partial_snapshot: Vec<u8>,
    fetched_chunks: usize,

    peers: BTreeMap<NodeId, Sender<Outbound>>,
    last_request: RequestId,
    pending_requests: BTreeMap<RequestId, Sender<Response>>,
    /// Clients that wait for a commit, by the end and the epoch of their batch. The offset alone
    /// is not enough, because another leader can commit another batch there.
    pending_inserts: BTreeMap<OffsetAndEpoch, Sender<Response>>,

    numbers: BTreeSet<u64>,
    applied: OffsetAndEpoch,
}

pub fn directory_of(root: &Path, id: i32) -> PathBuf {
    root.join(format!("node-{id}"))
}

/// Runs a node until it is killed, or its disk fails.
pub fn run(root: &Path, id: i32) -> anyhow::Result<()> {
    let (sender, events) = channel();
    let mut node = Node::start(root, id, &sender)?;

    loop {
        while let Some(output) = node.raft.poll() {
            node.execute(output)?;
        }

        if let Some(input) = node.inputs.pop_front() {
            node.raft.handle(node.now(), input);
        } else if node.applied.offset - node.raft.log_start() >= RECORDS_PER_SNAPSHOT {
            node.write_snapshot()?;
        } else {
            let timeout = node.raft.deadline().map_or(Duration::MAX, |at| at.since(node.now()));
            match events.recv_timeout(timeout) {
                Ok(Event::Request(request, responder)) => node.handle_request(request, responder),
                Ok(Event::Raft(input)) => node.inputs.push_back(input),
                Err(_) => node.inputs.push_back(RaftInput::Tick),
            }
        }
    }
}

impl Node {
    fn start(root: &Path, id: i32, events: &Sender<Event>) -> anyhow::Result<Node> {
        let directory = directory_of(root, id);
        let disk = Disk::load(&directory)?;
        let state = PersistentState {
            election: disk.election,
            log: disk.summary()?,
            static_voters: Some(VoterSet::of_ids(VOTERS)),
        };

        let mut config = Config::new(ReplicaKey::new(NodeId(id), None));
        config.max_snapshot_fetch_bytes = CHUNK_BYTES;
        config.max_fetch_bytes = network::MAX_MESSAGE_BYTES / 2;

        // Nodes with equal seeds would have equal election timeouts, and split the votes.
        let rng = Rng::new(std::process::id().into());

        network::listen(&directory, events.clone())?;
        let connect = |peer| network::connect(directory_of(root, peer), events.clone());

        Ok(Node {
            raft: Raft::new(config, state, rng, MonoTime::ZERO)?,
            started_at: Instant::now(),
            inputs: VecDeque::new(),
            directory,
            disk,
            partial_snapshot: Vec::new(),
            fetched_chunks: 0,
            peers: VOTERS.map(|peer| (NodeId(peer), connect(peer))).into(),
            last_request: RequestId(0),
            pending_requests: BTreeMap::new(),
            pending_inserts: BTreeMap::new(),
            numbers: BTreeSet::new(),
            applied: OffsetAndEpoch::default(),
        })
    }

    fn now(&self) -> MonoTime {
        MonoTime::ZERO + self.started_at.elapsed()
    }

    fn handle_request(&mut self, request: Request, responder: Sender<Response>) {
        match request {
            Request::Raft(body) => {
                self.last_request.0 += 1;
                self.pending_requests.insert(self.last_request, responder);
                self.inputs.push_back(RaftInput::Request { from: self.last_request, body });
            }
            Request::Insert(number) => {
                let epoch = self.raft.epoch();
                let base = self.raft.log_end();
                let batch = RaftBatch::data(base, 1, epoch, number.to_be_bytes().to_vec());

                // Only the leader can append. Any other node drops the responder, which makes the
                // client try the next node.
                if self.raft.append(self.now(), epoch, base, vec![batch]).is_ok() {
                    self.pending_inserts.insert(self.raft.end_offset_and_epoch(), responder);
                }
            }
            Request::Status => {
                let numbers = self.numbers.clone();
                let status = Status { numbers, fetched_chunks: self.fetched_chunks };
                respond(&responder, Response::Status(status));
            }
        }
    }

    fn execute(&mut self, output: RaftOutput<Payload>) -> anyhow::Result<()> {
        match output {
            RaftOutput::SendRequest { call, to, body, timeout } => {
                let Destination::Node { id, .. } = to else {
                    bail!("no bootstrap servers are configured");
                };
                let peer = self.peers.get(&id).context("a request to an unknown node")?;
                peer.send(Outbound { call, body, deadline: Instant::now() + timeout })?;
            }
            RaftOutput::SendResponse { to, body } => {
                let responder = self.pending_requests.remove(&to).context("an unknown request")?;
                let response = body.into_peer_response(
                    |range| {
                        self.disk.read_log(range).map(|batch| (json_bytes(batch), batch.clone()))
                    },
                    |chunk| self.disk.read_chunk(chunk),
                );
                if let Some(response) = response {
                    respond(&responder, Response::Raft(response));
                }
            }

            RaftOutput::Disk { seq, op } => {
                self.write(op)?;
                self.inputs.push_back(RaftInput::Durable { upto: seq });
            }

            RaftOutput::HighWatermark(end) => self.apply_committed(end)?,
            RaftOutput::LoadSnapshot { snapshot: id } => {
                let snapshot = self.disk.snapshot.as_ref().context("the snapshot is missing")?;
                self.numbers = serde_json::from_slice(&snapshot.bytes)?;
                self.applied = id;
            }

            // The outcome of pending inserts is unknown now, so their clients must retry.
            RaftOutput::Leader { .. } => self.pending_inserts.clear(),
            RaftOutput::Fatal { reason } => bail!(reason),
            RaftOutput::TruncationRefused { to, .. } => {
                bail!("the leader lacks the committed record {to}")
            }
            RaftOutput::ReadConfirmed { .. }
            | RaftOutput::VotersChanged { .. }
            | RaftOutput::Stopped => {}
        }
        Ok(())
    }

    fn write(&mut self, op: DiskOp<Payload>) -> anyhow::Result<()> {
        match op {
            DiskOp::SaveElection(election) => self.disk.election = Some(election),
            DiskOp::Append(batches) => self.disk.log.extend(batches),
            DiskOp::AppendControl { base, epoch, records } => {
                self.disk.log.push(RaftBatch::control(base, epoch, records, Payload::new()));
            }
            DiskOp::Truncate { end } => self.disk.log.retain(|batch| batch.end <= end),

            DiskOp::SnapshotChunk { position, payload, .. } => {
                self.partial_snapshot.truncate(position as usize);
                self.partial_snapshot.extend(payload);
                self.fetched_chunks += 1;
            }
            DiskOp::DropSnapshot { .. } => self.partial_snapshot.clear(),
            DiskOp::InstallSnapshot { id } => {
                // A damaged snapshot must not replace the log.
                let bytes = std::mem::take(&mut self.partial_snapshot);
                serde_json::from_slice::<BTreeSet<u64>>(&bytes)?;

                self.disk.snapshot = Some(Snapshot { id, bytes });
                self.disk.log.clear();
                self.inputs.push_back(RaftInput::SnapshotInstalled {
                    id,
                    voters: None,
                    version: KRaftVersion::STATIC,
                });
            }
        }
        self.disk.save(&self.directory)
    }

    fn apply_committed(&mut self, end: Offset) -> anyhow::Result<()> {
        for batch in self.disk.read_log(self.applied.offset..end) {
            if batch.control_records.is_empty() {
                self.numbers.insert(u64::from_be_bytes(batch.payload[..].try_into()?));
            }

            self.applied = OffsetAndEpoch { offset: batch.end, epoch: batch.epoch };
            if let Some(responder) = self.pending_inserts.remove(&self.applied) {
                respond(&responder, Response::Inserted);
            }
        }
        Ok(())
    }

    /// Replaces the applied records with a snapshot.
    fn write_snapshot(&mut self) -> anyhow::Result<()> {
        let id = self.applied;
        let bytes = serde_json::to_vec(&self.numbers)?;
        let size = bytes.len() as u64;

        self.disk.snapshot = Some(Snapshot { id, bytes });
        self.disk.log.retain(|batch| batch.base >= id.offset);
        self.disk.save(&self.directory)?;

        self.inputs.push_back(RaftInput::SnapshotAdded { id, size });
        self.inputs.push_back(RaftInput::LogStartMoved { log_start: id.offset, earliest: id });
        Ok(())
    }
}

fn json_bytes(batch: &RaftBatch<Payload>) -> u64 {
    serde_json::to_vec(batch).expect("a batch can be encoded").len() as u64
}

fn respond(responder: &Sender<Response>, response: Response) {
    // A caller that is gone needs no response.
    let _ = responder.send(response);
}
