//! The engine's log on raft-rs.
//!
//! raft-rs numbers entries, and the engine numbers records. So each entry carries its batches with
//! the offset of their first record. The epoch is the entry's term. Entries of raft-rs itself, such
//! as the empty one of a new leader, have no offsets.

use std::mem;

use quorate_engine::{Confirmation, DecodedBatch, Log, LogAppendError};
use quorate_protocol::records::VersionedRecord;
use quorate_types::{Epoch, NodeId, Offset, WallTime};
use raft::prelude::Entry;
use raft::storage::MemStorage;
use raft::{INVALID_ID, RawNode, StateRole};

const MAX_UNCOMMITTED_ENTRIES: u64 = 64;

pub struct RaftRsLog {
    pub node: RawNode<MemStorage>,
    /// The offset after the last proposed record. A new leader sets it.
    pub proposed_end: Offset,
    /// The encoded records of this round. They become one entry, so they are committed together.
    buffered: Vec<Vec<u8>>,
    last_read: u64,
}

impl RaftRsLog {
    pub fn new(node: RawNode<MemStorage>) -> RaftRsLog {
        RaftRsLog { node, proposed_end: Offset::ZERO, buffered: Vec::new(), last_read: 0 }
    }

    /// The epoch that this node leads, if it is the leader.
    pub fn leader_epoch(&self) -> Option<Epoch> {
        (self.node.raft.state == StateRole::Leader).then(|| epoch_of(self.node.raft.term))
    }
}

impl Log<VersionedRecord> for RaftRsLog {
    fn node_id(&self) -> NodeId {
        node_id(self.node.raft.id)
    }

    fn end(&self) -> Offset {
        self.proposed_end + self.buffered.len() as i64
    }

    /// raft-rs drops proposals during a transfer of the leadership, so commands wait for its end.
    fn is_full(&self) -> bool {
        let raft = &self.node.raft;
        let uncommitted = raft.raft_log.last_index() - raft.raft_log.committed;
        uncommitted >= MAX_UNCOMMITTED_ENTRIES || raft.lead_transferee.is_some()
    }

    fn other_voters(&self) -> Option<Vec<NodeId>> {
        let raft = &self.node.raft;
        let voters = raft.prs().conf().voters().ids();
        Some(voters.iter().filter(|id| *id != raft.id).map(node_id).collect())
    }

    /// A follower of raft-rs would forward the read, and another leader would confirm it.
    fn confirm_leadership(&mut self) -> Confirmation {
        self.last_read += 1;
        if self.leader_epoch().is_some() {
            self.node.read_index(self.last_read.to_be_bytes().into());
        }
        Confirmation::AfterRead(self.last_read)
    }

    fn append(
        &mut self,
        epoch: Epoch,
        base: Offset,
        batches: &[&[VersionedRecord]],
    ) -> Result<(), LogAppendError> {
        // A follower of raft-rs would forward the proposal, and another leader would append records
        // that were decided on a stale state.
        if self.leader_epoch() != Some(epoch) || base != self.end() {
            return Err(LogAppendError::NotLeader);
        }

        let records = batches.iter().copied().flatten();
        let frames: Result<Vec<_>, _> =
            records.map(|record| record.encode_frame().map(Vec::from)).collect();
        self.buffered.extend(frames.map_err(|_| LogAppendError::TooLarge)?);
        Ok(())
    }

    fn flush(&mut self, _: Epoch) -> Result<(), LogAppendError> {
        let end = self.end();
        let mut data = Vec::new();
        ciborium::into_writer(&(self.proposed_end.0, mem::take(&mut self.buffered)), &mut data)
            .expect("a vector accepts all bytes");

        self.node.propose(Vec::new(), data).map_err(|_| LogAppendError::NotLeader)?;
        self.proposed_end = end;
        Ok(())
    }

    fn resign(&mut self, epoch: Epoch) {
        if self.leader_epoch() == Some(epoch) {
            let term = self.node.raft.term;
            self.node.raft.become_follower(term, INVALID_ID);
        }
    }
}

pub fn node_id(id: u64) -> NodeId {
    NodeId(id.try_into().expect("the ids are below 2^31"))
}

pub fn epoch_of(term: u64) -> Epoch {
    Epoch(term.try_into().expect("there are fewer than 2^31 elections"))
}

pub fn decode(entry: &Entry) -> anyhow::Result<DecodedBatch<VersionedRecord>> {
    let (base, frames): (i64, Vec<Vec<u8>>) = ciborium::from_reader(&entry.data[..])?;
    let records: Result<_, _> =
        frames.iter().map(|frame| VersionedRecord::decode_frame(frame)).collect();
    Ok(DecodedBatch::data(Offset(base), epoch_of(entry.term), WallTime(0), records?))
}
