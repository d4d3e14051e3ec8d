//! A minimal driver of Raft, which `docs/raft.md` explains.
//!
//! The replicas run as threads. The network is one channel per replica, which drops messages above
//! 1 MiB, and the storage is in memory. The first replica creates the cluster, two more join it,
//! and they commit 3 MB of records. A fourth replica then catches up and becomes a voter too. The
//! program prints nothing unless it fails.
#![allow(clippy::disallowed_methods)] // A driver owns the threads and reads the clock.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use quorate_raft::{
    CommittedData, Config, Destination, MemoryRaftStorage, OutboundId, RaftBatch, RaftInput,
    RaftOutput, RaftStorageError, RequestId, Role, StoredRaft, rpc,
};
use quorate_types::{Endpoint, MonoTime, NodeId, Offset, ReplicaKey, Rng};

const BOOTSTRAP_SERVERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const MAX_MESSAGE_BYTES: u32 = 1024 * 1024;
const RECORD_BYTES: usize = 100_000;

/// What travels between the replicas. Raft's messages do not name their cluster.
struct Envelope {
    cluster_id: String,
    message: Message,
}

enum Message {
    Request { from: NodeId, call: OutboundId, body: rpc::Request },
    Response { call: OutboundId, body: rpc::PeerResponse<Vec<u8>> },
}

/// The size of a batch in a message, with room for its header and its control records.
fn batch_bytes(batch: &RaftBatch<Vec<u8>>) -> u64 {
    batch.payload.len() as u64 + 1000
}

fn config(id: NodeId) -> Config {
    // The storage supplies the directory id.
    let mut config = Config::new(ReplicaKey::new(id, None));
    config.endpoints =
        vec![Endpoint { name: "RAFT".into(), host: format!("replica-{id}"), port: 9093 }];
    config.max_fetch_bytes = MAX_MESSAGE_BYTES / 2;
    config.max_snapshot_fetch_bytes = MAX_MESSAGE_BYTES / 2;
    config.fetch_window = 16;
    config.bootstrap_server_count = BOOTSTRAP_SERVERS.len();
    config.auto_join = true;
    config
}

struct Replica {
    id: NodeId,
    stored: StoredRaft<MemoryRaftStorage>,
    peers: BTreeMap<NodeId, Sender<Envelope>>,
    /// The received requests without a response.
    callers: BTreeMap<RequestId, (NodeId, OutboundId)>,
    /// The state machine counts the bytes of the records before `applied_end`.
    applied_end: Offset,
    applied_bytes: usize,
    /// Reports the id, the applied bytes and the number of committed voters.
    progress: Sender<(NodeId, usize, usize)>,
}

impl Replica {
    fn run(mut self, inbox: Receiver<Envelope>) -> Result<(), RaftStorageError> {
        let clock = Instant::now();
        let now = || MonoTime::ZERO + clock.elapsed();
        let mut request_count = 0;

        loop {
            while let Some(output) = self.stored.poll(now())? {
                self.execute(output)?;
            }

            // The leader appends only if no message is waiting, and at most ten records are
            // uncommitted.
            let raft = self.stored.raft_mut();
            let waiting = inbox.try_recv();
            let has_room = raft.high_watermark().is_some_and(|end| raft.log_end() - end < 10);
            if waiting.is_err()
                && has_room
                && raft.role() == Role::Leader
                && raft.log_end() < Offset(40)
            {
                let batch = RaftBatch::data(raft.log_end(), 1, raft.epoch(), vec![0; RECORD_BYTES]);
                raft.append(now(), batch.epoch, batch.base, vec![batch])
                    .expect("the leader has space");
                continue;
            }

            let timeout = raft.deadline().map_or(Duration::MAX, |deadline| deadline.since(now()));
            let Ok(Envelope { cluster_id, message }) =
                waiting.or_else(|_| inbox.recv_timeout(timeout))
            else {
                self.stored.handle(now(), RaftInput::Tick);
                continue;
            };

            request_count += 1;
            let input = match message {
                Message::Request { from, call, body } => {
                    self.callers.insert(RequestId(request_count), (from, call));
                    RaftInput::Request { from: RequestId(request_count), body }
                }
                Message::Response { call, body } => RaftInput::Response { call, result: Ok(body) },
            };
            if let Err(error) = self.stored.receive(now(), &cluster_id, input) {
                self.callers.remove(&RequestId(request_count));
                eprintln!("{error}");
            }
        }
    }

    fn execute(&mut self, output: RaftOutput<Vec<u8>>) -> Result<(), RaftStorageError> {
        match output {
            RaftOutput::SendRequest { call, to, body, .. } => {
                let to = match to {
                    Destination::Node { id, .. } => id,
                    Destination::Bootstrap(index) => BOOTSTRAP_SERVERS[index],
                };
                self.send(to, Message::Request { from: self.id, call, body });
            }
            RaftOutput::SendResponse { to, body } => {
                let (caller, call) = self.callers.remove(&to).expect("the request is pending");
                if let Some(body) = self.stored.peer_response(to, body)? {
                    self.send(caller, Message::Response { call, body });
                }
            }
            RaftOutput::HighWatermark(end) => {
                while let Some(CommittedData::Batch(batch)) =
                    self.stored.read_committed(self.applied_end)?
                {
                    self.applied_bytes += batch.payload.len();
                    self.applied_end = batch.end;
                }

                let (_, voters) = self.stored.raft().version_and_voters_before(end);
                let _ = self.progress.send((self.id, self.applied_bytes, voters.len()));
            }
            _ => {}
        }
        Ok(())
    }

    /// A message may be lost. Raft then retries the request after its timeout.
    fn send(&self, to: NodeId, message: Message) {
        if let Message::Response { body: rpc::PeerResponse::Fetch(fetch), .. } = &message
            && let rpc::FetchResult::Records(batches) = &fetch.body
            && batches.iter().map(batch_bytes).sum::<u64>() > u64::from(MAX_MESSAGE_BYTES)
        {
            return;
        }
        if let Some(peer) = self.peers.get(&to) {
            let cluster_id = self.stored.identity().cluster_id.clone();
            let _ = peer.send(Envelope { cluster_id, message });
        }
    }
}

fn main() -> Result<(), RaftStorageError> {
    // A real program seeds its generator from the operating system, so that these ids never repeat.
    let mut rng = Rng::new(7);
    let ids = [1, 2, 3, 4].map(NodeId);

    // Each storage is formatted once, and not at each start.
    let mut storages = ids.map(|_| MemoryRaftStorage::default());
    let cluster_id = StoredRaft::create(&mut storages[0], &config(ids[0]), &mut rng)?.cluster_id;
    for (id, storage) in ids.into_iter().zip(&mut storages).skip(1) {
        StoredRaft::join(storage, &cluster_id, id, &mut rng)?;
    }

    let (senders, inboxes): (Vec<_>, Vec<_>) = ids.iter().map(|_| channel()).unzip();
    let peers: BTreeMap<NodeId, Sender<Envelope>> = ids.into_iter().zip(senders).collect();

    let (progress, reports) = channel();
    let wait_for = |expected_id, expected_voters| loop {
        let (id, bytes, voters) =
            reports.recv_timeout(Duration::from_secs(30)).expect("the replicas make progress");
        if id == expected_id && bytes >= 3_000_000 && voters == expected_voters {
            break;
        }
    };

    for ((id, inbox), storage) in ids.into_iter().zip(inboxes).zip(storages) {
        if id == NodeId(4) {
            wait_for(NodeId(1), 3);
        }

        let replica = Replica {
            id,
            stored: StoredRaft::open(storage, &cluster_id, config(id), rng.fork(), MonoTime::ZERO)?,
            peers: peers.clone(),
            callers: BTreeMap::new(),
            applied_end: Offset::ZERO,
            applied_bytes: 0,
            progress: progress.clone(),
        };
        thread::spawn(move || replica.run(inbox).unwrap());
    }
    wait_for(NodeId(4), 4);
    Ok(())
}

#[test]
fn a_late_replica_catches_up_and_becomes_a_voter() {
    main().unwrap();
}
