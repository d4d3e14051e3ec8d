//! The metadata as a manager sees it: without the topics that are being deleted.
//!
//! A single-owner topic and its entries stay in the metadata until its workers have deleted its
//! shards. A manager that saw them would mistake a new request to create that name for a retry, and
//! acknowledge a topic that is about to vanish.

use std::sync::OnceLock;

use quorate_engine::ReplicatedState;
use quorate_metadata::{MetadataImage, MetadataStateMachine};

use crate::quorum_controller::Proposal;

/// A proposal, and a copy of its state without the topics that are being deleted.
pub(super) struct ManagerView<'a> {
    proposal: Proposal<'a>,
    /// Created lazily, at the first read while a topic is being deleted, because hiding a topic
    /// takes time for each of its shards. From then on, the proposal's records are applied to the
    /// copy too.
    copy: OnceLock<MetadataImage>,
}

impl<'a> ManagerView<'a> {
    pub(super) fn new(proposal: Proposal<'a>) -> ManagerView<'a> {
        ManagerView { proposal, copy: OnceLock::new() }
    }

    /// The metadata without the topics that are being deleted.
    pub(super) fn image(&self) -> &MetadataImage {
        let state = self.proposal.state();
        if state.topics_being_deleted().next().is_none() {
            return state;
        }

        self.copy.get_or_init(|| {
            let mut copy = state.clone();
            copy.remove_topics_being_deleted();
            copy
        })
    }

    pub(super) fn proposal(&self) -> &Proposal<'a> {
        &self.proposal
    }

    /// Gives access to the random generator and the soft state. Records are pushed in
    /// [`change`](Self::change).
    pub(super) fn proposal_without_records(&mut self) -> &mut Proposal<'a> {
        &mut self.proposal
    }

    /// Lets `push_records` change the proposal, and applies its records to the copy.
    pub(super) fn change<T>(&mut self, push_records: impl FnOnce(&mut Proposal<'_>) -> T) -> T {
        let start = self.proposal.records().len();
        let mut offset = self.proposal.next_offset();
        let result = push_records(&mut self.proposal);

        if let Some(copy) = self.copy.get_mut() {
            for record in &self.proposal.records()[start..] {
                // The proposal has accepted the record, so applying fails here only if the record
                // concerns a hidden topic.
                let _ = MetadataStateMachine::apply(copy, record, offset);
                offset += 1;
            }
            copy.remove_topics_being_deleted();
        }
        result
    }
}
