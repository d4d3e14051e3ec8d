//! The state machine: a set of numbers, directly on Raft's log.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use bytes::Bytes;
use quorate_raft::{CommittedData, RaftBatch, Role, StoredRaft, Survivors};
use quorate_types::OffsetAndEpoch;
use raft_processes::encoding::{decode, encode};
use raft_processes::raft_node::{
    RECORDS_PER_SNAPSHOT, RaftNode, RecoverArgs, RunArgs, create_storage, new_rng, raft_config,
    wall_time,
};
use raft_processes::transport::Responder;
use serde::{Deserialize, Serialize};

/// Raft accepts appends faster than the followers can copy them, and every later commit waits for
/// that backlog. All records here have the same size. If yours differ, limit their bytes instead.
const MAX_UNCOMMITTED_RECORDS: i64 = 10_000;

#[derive(Serialize, Deserialize)]
pub enum Request {
    /// A retry does no harm.
    Insert(u64),
    /// Returns the numbers that this node has applied, which may be old.
    List,
}

#[derive(Default)]
struct Numbers {
    numbers: BTreeSet<u64>,
    applied: OffsetAndEpoch,
    /// Clients that wait for a commit, by the end and the epoch of their batch. The offset alone is
    /// not enough, because another leader can commit another batch there.
    pending: BTreeMap<OffsetAndEpoch, Responder>,
}

/// Runs until SIGTERM, or until the node must stop.
pub async fn run(args: &RunArgs) -> Result<()> {
    let mut node = RaftNode::start(args, true).await?;
    let mut state = Numbers::default();
    loop {
        node.run_raft(|_| {})?;
        state.apply_committed(&mut node)?;
        if node.has_stopped {
            return Ok(());
        }

        // The outcome of pending inserts is unknown now, so their clients must retry.
        if node.stored.raft().role() != Role::Leader {
            state.pending.clear();
        }

        let mut inserts = Vec::new();
        for (bytes, responder) in node.take_requests() {
            match decode(&bytes) {
                Ok(Request::Insert(number)) => inserts.push((number, responder)),
                Ok(Request::List) => responder.send(encode(&state.numbers)?),
                Err(error) => responder.refuse(error),
            }
        }

        // After an append, Raft has outputs that must not wait.
        let mut deadline = None;
        if !inserts.is_empty() {
            state.insert(&mut node, inserts);
            deadline = Some(node.now());
        }
        node.wait(deadline).await?;
    }
}

/// Formats the first voter of a new cluster with the numbers of the newest survivor, and returns
/// the id of that cluster.
pub fn recover(args: &RecoverArgs) -> Result<String> {
    let mut sources = args.open_sources()?;
    let mut survivors = Survivors::read(&mut sources, wall_time()?)?;
    let mut state = Numbers::default();
    while let Some(data) = survivors.read_newest(state.applied.offset)? {
        state.apply(data)?;
    }

    let storage = &mut create_storage(&args.node)?;
    let config = raft_config(&args.node);
    let snapshot = encode(&state.numbers)?;
    let identity = StoredRaft::recover(storage, &config, &survivors, &snapshot, &mut new_rng()?)?;
    eprintln!("Recovered {} numbers from {}.", state.numbers.len(), survivors.newest().identity);
    Ok(identity.cluster_id)
}

impl Numbers {
    /// Appends one batch for each number. They share one sync.
    fn insert(&mut self, node: &mut RaftNode, inserts: Vec<(u64, Responder)>) {
        let now = node.now();
        let raft = node.stored.raft_mut();
        let epoch = raft.epoch();
        let base = raft.log_end();

        if raft.high_watermark().is_some_and(|end| base - end >= MAX_UNCOMMITTED_RECORDS) {
            for (_, responder) in inserts {
                responder.refuse("too many numbers wait for their commit; try again later");
            }
            return;
        }

        let mut batches = Vec::new();
        let mut responders = Vec::new();
        for (index, (number, responder)) in (0..).zip(inserts) {
            let payload = Bytes::copy_from_slice(&number.to_be_bytes());
            let batch = RaftBatch::data(base + index, 1, epoch, payload);
            responders.push((OffsetAndEpoch { offset: batch.end, epoch }, responder));
            batches.push(batch);
        }

        // Any node but the leader drops the responders, which makes the clients try the next node.
        if raft.append(now, epoch, base, batches).is_ok() {
            self.pending.extend(responders);
        }
    }

    fn apply_committed(&mut self, node: &mut RaftNode) -> Result<()> {
        while let Some(committed) = node.stored.read_committed(self.applied.offset)? {
            self.apply(committed)?;
            if let Some(responder) = self.pending.remove(&self.applied) {
                responder.send(Bytes::new());
            }
        }

        if self.applied.offset - node.stored.snapshot_end() >= RECORDS_PER_SNAPSHOT {
            node.stored.save_snapshot(self.applied, &encode(&self.numbers)?)?;
        }
        Ok(())
    }

    fn apply(&mut self, committed: CommittedData<'_, Bytes>) -> Result<()> {
        match committed {
            CommittedData::Snapshot { id, data } => {
                self.numbers = decode(data)?;
                self.applied = id;
            }
            CommittedData::Batch(batch) => {
                if batch.control_records.is_empty() {
                    self.numbers.insert(u64::from_be_bytes(batch.payload[..].try_into()?));
                }
                self.applied = OffsetAndEpoch { offset: batch.end, epoch: batch.epoch };
            }
        }
        Ok(())
    }
}
