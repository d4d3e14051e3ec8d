//! This node's Raft and log. All parts of a [`Quorum`](super::Quorum) read this state, and only the
//! quorum itself changes it.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_raft::Raft;
use quorate_types::{Endpoint, Epoch, EpochHistory, KRaftVersion, NodeId, Offset, RecoveryPoint};

use super::QuorumConfig;
use super::conversions::pick_endpoint;
use crate::batch_cache::BatchCache;
use crate::io::Address;

#[derive(Debug)]
pub(super) struct LocalReplica {
    pub(super) config: QuorumConfig,
    pub(super) raft: Raft<Bytes>,
    pub(super) batch_cache: BatchCache,
    pub(super) epoch_history: EpochHistory,
    /// The endpoints that the controllers have registered in the replicated state.
    pub(super) registered_endpoints: BTreeMap<NodeId, Vec<Endpoint>>,
}

impl LocalReplica {
    /// Checks the invariants that hold once all outputs of Raft are executed.
    pub(super) fn debug_assert_invariants(&self) {
        let cache = &self.batch_cache;
        if self.raft.is_failed() {
            return;
        }
        debug_assert_eq!(cache.end_offset(), self.raft.log_end(), "the cache ends with the log");
        debug_assert!(
            cache.start_offset() <= self.raft.durable_end(),
            "the records before {} are neither cached nor written",
            cache.start_offset()
        );
    }

    /// Whether a leader could take this node's fetches for those of a voter, although the node
    /// never votes. A static voter is known by its id alone, and only the leader's own list counts.
    pub(super) fn may_be_mistaken_for_voter(&self) -> bool {
        let is_static = self.raft.kraft_version() == KRaftVersion::STATIC;
        !self.config.raft.is_controller
            && (is_static || self.raft.voters().contains(self.config.raft.local))
    }

    /// Whether this controller has records, but neither they nor its settings name any voters.
    /// That is normal only while a new controller fetches the log of a dynamic quorum.
    pub(super) fn lacks_voters(&self) -> bool {
        self.config.raft.is_controller
            && self.raft.voters().is_empty()
            && self.raft.log_end() > Offset::ZERO
    }

    /// Whether this log has all records that the leader has reported as committed.
    pub(super) fn has_committed_log(&self) -> bool {
        self.raft.leader_high_watermark().is_some_and(|end| self.raft.log_end() >= end)
    }

    pub(super) fn recoveries(&self) -> &[RecoveryPoint] {
        self.epoch_history.recoveries()
    }

    /// All records of this log before that offset are known to be committed.
    pub(super) fn known_committed_end(&self) -> Offset {
        let high_watermark = self.raft.high_watermark().unwrap_or_default();
        high_watermark.max(self.epoch_history.committed_end())
    }

    /// The epoch of the record before `end`, also if the record is deleted.
    pub(super) fn epoch_before(&self, end: Offset) -> Option<Epoch> {
        let remembered = || Some(self.epoch_history.start_of_epoch_at(end - 1)?.epoch);
        self.raft.epoch_before(end).or_else(remembered)
    }

    /// The endpoint of a controller on exactly that listener, as the log has it. A static voter set
    /// names only the first listener, so the registration counts too.
    pub(super) fn stored_endpoint(&self, id: NodeId, listener: &str) -> Option<&Endpoint> {
        let in_voter_set = self.raft.voters().get(id).map(|voter| &voter.endpoints);
        let mut endpoints =
            in_voter_set.into_iter().chain(self.registered_endpoints.get(&id)).flatten();
        endpoints.find(|endpoint| endpoint.name == listener)
    }

    /// The address of a voter on the controllers' listener, if known.
    pub(super) fn voter_address(&self, id: NodeId) -> Option<Address> {
        let listener = &self.config.listener;
        let voter = self.raft.voters().get(id);
        if let Some(endpoint) = voter.and_then(|voter| pick_endpoint(&voter.endpoints, listener)) {
            return Some(Address::from(endpoint));
        }

        // An observer may know the leader before it has fetched the voter set.
        if self.raft.leader() != Some(id) {
            return None;
        }
        pick_endpoint(&self.raft.leader_endpoints(), listener).map(Address::from)
    }
}
