//! The state machine: a set of numbers, directly on Raft's log.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use bytes::Bytes;
use quorate_raft::{CommittedData, RaftBatch, Role};
use quorate_types::OffsetAndEpoch;
use raft_processes::encoding::{decode, encode};
use raft_processes::raft_node::{RECORDS_PER_SNAPSHOT, RaftNode, RunArgs};
use raft_processes::transport::Responder;
use serde::{Deserialize, Serialize};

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

/// Runs until the process is killed, or the node must stop.
pub async fn run(args: &RunArgs) -> Result<()> {
    let mut node = RaftNode::start(args, true).await?;
    let mut state = Numbers::default();
    loop {
        node.run_outputs(|_| {})?;
        state.apply_committed(&mut node)?;

        // The outcome of pending inserts is unknown now, so their clients must retry.
        if node.stored.raft().role() != Role::Leader {
            state.pending.clear();
        }

        let mut inserts = Vec::new();
        for (bytes, responder) in node.wait(None).await? {
            match decode(&bytes) {
                Ok(Request::Insert(number)) => inserts.push((number, responder)),
                Ok(Request::List) => responder.send(encode(&state.numbers)?),
                Err(error) => responder.refuse(error),
            }
        }
        state.insert(&mut node, inserts);
    }
}

impl Numbers {
    /// Appends one batch for each number. They share one sync.
    fn insert(&mut self, node: &mut RaftNode, inserts: Vec<(u64, Responder)>) {
        if inserts.is_empty() {
            return;
        }

        let now = node.now();
        let raft = node.stored.raft_mut();
        let epoch = raft.epoch();
        let base = raft.log_end();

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

            if let Some(responder) = self.pending.remove(&self.applied) {
                responder.send(Bytes::new());
            }
        }

        if self.applied.offset - node.stored.snapshot_end() >= RECORDS_PER_SNAPSHOT {
            node.stored.save_snapshot(self.applied, &encode(&self.numbers)?)?;
        }
        Ok(())
    }
}
