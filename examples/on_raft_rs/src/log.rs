//! The engine's log on raft-rs.
//!
//! An adapter for any Raft library has to bridge these differences. `node.rs` has the part that
//! drives the engine.
//!
//! - **One entry of the library's log holds several records.** The library gives each entry an
//!   index, but the engine needs an offset for each record. Store the offset of the first record in
//!   each entry, and use the entry's term as its epoch. Entries that the library writes itself,
//!   such as voter changes, need no offsets.
//! - **A new leader does not know the next offset yet.** Wait until the first entry of its own term
//!   is applied, and then call `Engine::become_leader` with the end of the applied records.
//! - **The library may append a proposal under another leader.** raft-rs forwards the proposals of
//!   followers, so the adapter refuses an append unless this node leads that epoch. If your library
//!   proposes asynchronously, also store the epoch in which the engine proposed the entry. Such a
//!   library can append the entry in a later term. If the entry's term differs from the stored
//!   epoch, skip the entry, because its records were decided on a stale state.
//! - **An administrative request that writes nothing needs proof that this node still leads.** Raft
//!   libraries call that proof a *read index*. Request it in `Log::confirm_leadership`, and pass
//!   the library's confirmation to `Engine::on_read_confirmed`. The engine holds the response back
//!   until then.
//! - **Only the library knows the voters.** Return them from `Log::other_voters`, or the controller
//!   refuses upgrades of features.
//! - **A snapshot has two positions.** Store the library's index together with the engine's offset
//!   and epoch.
//!
//! This program does not send snapshots to lagging followers, because the in-memory storage of
//! raft-rs has no place for their content.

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
