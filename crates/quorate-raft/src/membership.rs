//! Voter changes (KIP-853). Each appends a voter set, which is in force as soon as it is appended.
//!
//! Safety rests on one fact: if two voter sets differ in one voter, each majority of the first
//! shares a voter with each majority of the second (Ongaro's thesis, 4.1). So the two sets cannot
//! elect two leaders or commit two logs. [`Raft::check_voter_change`] allows a change only after
//! the previous change is committed. So a node that is two changes behind lacks a committed record,
//! and cannot win. A change also waits until a record of the leader's epoch is committed, so that
//! no uncommitted change of an earlier leader can return.
//!
//! A change has these steps:
//!
//! 1. The leader checks the request.
//! 2. Only for an addition: the leader requests the versions of the new voter, and checks its
//!    progress.
//! 3. The leader waits until a majority of the new voter set has fetched. Kafka has no such step.
//! 4. The leader appends the voter set.
//! 5. The leader responds when the set is committed. A leader that is no longer a voter resigns. An
//!    addition without `ack_when_committed` gets its response after step 4, and can still be lost.
//!
//! An error before step 4 is a refusal, and nothing has changed. After step 4 the outcome of a
//! failed request is unknown; see [`VoterChangeResponse::is_refusal`].

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_types::{
    ControlRecord, Endpoint, ErrorCode, KRaftVersion, MonoTime, NodeId, Offset, ReplicaKey,
    VersionRange, Voter, VoterSet,
};

use crate::explain::{explain, format_voters};
use crate::request_manager::{Peer, RequestKind};
use crate::role::RoleState;
use crate::rpc::{
    AddVoterRequest, QuorumEpochResponse, RemoveVoterRequest, Request, Response,
    UpdateVoterRequest, VoterChangeResponse,
};
use crate::voter_change_errors::{
    VoterChangeKind, change_pending_error, duplicate_voter_error, lagging_voter_error,
    missing_endpoint_error, no_majority_error, outcome_unknown_error, uncommitted_voters_error,
    unknown_high_watermark_error, unreachable_voter_error, unremovable_voter_error,
    unsupported_version_error,
};
use crate::{Raft, RequestId};

/// A replica must have fetched within this time to become a voter, as in Kafka.
const MAX_FETCH_AGE: Duration = Duration::from_secs(3600);

#[derive(Debug, Clone)]
pub(crate) struct VoterChange {
    /// The request without a response.
    pending_request: Option<(RequestId, VoterChangeKind)>,
    /// When the request times out.
    expires: MonoTime,
    stage: VoterChangeStage,
    /// The voter to add once this removal is committed (`disk_replacement.rs`).
    replacement: Option<(NodeId, Voter)>,
}

#[derive(Debug, Clone)]
enum VoterChangeStage {
    /// The leader requests the versions of the new voter.
    Probing { request: AddVoterRequest, is_request_sent: bool },
    /// The leader waits for fetches of the new voter set.
    Confirming(ProposedVoters),
    /// The voter set is appended. `end` is the offset after its record.
    Appended { end: Offset },
}

/// A voter set that is appended if a majority of it fetches in time.
#[derive(Debug, Clone)]
struct ProposedVoters {
    voters: VoterSet,
    /// The proposed voters that are known to be running.
    confirmed: BTreeSet<NodeId>,
    /// When the change is refused.
    deadline: MonoTime,
    /// Whether to respond after the commit instead of after the append.
    ack_when_committed: bool,
}

impl ProposedVoters {
    fn has_majority(&self) -> bool {
        self.confirmed.len() >= self.voters.majority()
    }

    /// Counts a replica if it is one of the voters. Another directory with the same id does not
    /// count, because its acknowledgements would not count either.
    fn confirm(&mut self, replica: ReplicaKey) {
        if self.voters.contains(replica) {
            self.confirmed.insert(replica.id);
        }
    }
}

/// The reason why `kraft.version` cannot be raised.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UpgradeError {
    /// This node does not lead that epoch.
    #[error("not the leader of that epoch")]
    NotLeader,
    /// The version is older than the current one or unknown.
    #[error("kraft.version cannot go from {from} to {to}", from = .from.0, to = .to.0)]
    Unreachable {
        /// The version in force.
        from: KRaftVersion,
        /// The requested version.
        to: KRaftVersion,
    },
    /// A voter has not reported its directory and versions, or does not support the version.
    #[error("voter {voter} has not reported support for it")]
    Unsupported {
        /// The voter.
        voter: NodeId,
    },
}

/// Adding and removing voters.
impl<P> Raft<P> {
    /// Handles AddRaftVoter. [`Raft::on_api_versions_response`] continues.
    pub(crate) fn on_add_voter(&mut self, from: RequestId, add: AddVoterRequest) {
        if let Err(error_response) = self.check_add_voter(&add) {
            return self
                .respond_to_voter_change(Some((from, VoterChangeKind::Add)), error_response);
        }

        explain!(self, "requesting the versions of {}, which is to become a voter", add.voter);
        let stage = VoterChangeStage::Probing { request: add, is_request_sent: false };
        self.start_voter_change(Some((from, VoterChangeKind::Add)), stage, None);
    }

    /// The checks have the order of Kafka's `AddVoterHandler`, so a request gets the same error.
    fn check_add_voter(&self, add: &AddVoterRequest) -> Result<(), VoterChangeResponse> {
        self.check_is_leader(None).map_err(VoterChangeResponse::from_error)?;
        if !has_id_and_directory(add.voter) {
            return Err(VoterChangeKind::Add.invalid_voter_error());
        }
        if !self.has_default_endpoint(&add.endpoints) {
            let default = self.config.endpoints.first();
            return Err(missing_endpoint_error(&add.endpoints, default));
        }

        self.check_voter_change(Some(VoterChangeKind::Add))?;

        // To replace the directory of a voter would remove one voter and add another. The
        // majorities before and after need not share a replica, so that takes two changes (Ongaro's
        // thesis, 4.1).
        if self.voters().contains_id(add.voter.id) {
            return Err(duplicate_voter_error(add.voter, self.voters()));
        }
        Ok(())
    }

    /// Handles RemoveRaftVoter. [`Raft::advance_voter_change`] continues.
    pub(crate) fn on_remove_voter(&mut self, from: RequestId, remove: &RemoveVoterRequest) {
        if let Err(error_response) = self.check_remove_voter(remove.voter) {
            return self
                .respond_to_voter_change(Some((from, VoterChangeKind::Remove)), error_response);
        }

        let proposed = self.propose_voters(self.voters().without_voter(remove.voter.id));
        self.request_fetches(&proposed);
        let stage = VoterChangeStage::Confirming(proposed);
        let replacement = self.valid_replacement(remove);
        self.start_voter_change(Some((from, VoterChangeKind::Remove)), stage, replacement);
    }

    fn check_remove_voter(&self, voter: ReplicaKey) -> Result<(), VoterChangeResponse> {
        self.check_is_leader(None).map_err(VoterChangeResponse::from_error)?;
        if !has_id_and_directory(voter) {
            return Err(VoterChangeKind::Remove.invalid_voter_error());
        }

        self.check_voter_change(Some(VoterChangeKind::Remove))?;

        // The directory must match, so that a late request does not remove the voter's new disk
        // (KIP-853). An empty voter set could never commit or elect again.
        if !self.voters().contains(voter) || self.voters().len() == 1 {
            return Err(unremovable_voter_error(voter, self.voters()));
        }
        Ok(())
    }

    /// The conditions for adding, removing or updating a voter. `kind` is `None` for an update.
    ///
    /// The first records of an epoch and the upgrade of `kraft.version` write voter sets without
    /// these conditions. Those sets keep the ids of the voters, so no majority changes.
    pub(crate) fn check_voter_change(
        &self,
        kind: Option<VoterChangeKind>,
    ) -> Result<(), VoterChangeResponse> {
        let RoleState::Leader(leader_state) = &self.role else {
            return Err(VoterChangeResponse::from_error(ErrorCode::NotLeaderOrFollower));
        };

        // The pending change was derived from the voter set in force, which must stay as it is.
        if leader_state.voter_change.is_some() {
            return Err(change_pending_error());
        }

        // An earlier leader may have appended a voter set that this log lacks. That set and a new
        // set could differ in two voters, and each could elect a leader. Once a record of this
        // epoch is committed, a log with that set cannot win an election (Ongaro, "bug in
        // single-server membership changes", raft-dev, 2015; KIP-853).
        let Some(committed) = leader_state.high_watermark else {
            return Err(unknown_high_watermark_error());
        };

        // Static voters come from the configuration of each node, which no record can change.
        if let Some(kind) = kind
            && self.kraft_version() == KRaftVersion::STATIC
        {
            return Err(kind.static_quorum_error());
        }

        // Until the last set is committed, a majority may still use the previous set, which would
        // be two changes away from the new set (Ongaro's thesis, 4.1).
        match self.voter_set_history.last_voters_offset() {
            Some(at) if at >= committed => Err(uncommitted_voters_error(at, committed)),
            _ => Ok(()),
        }
    }

    /// Whether the other voters can connect to a voter: they use the default listener.
    pub(crate) fn has_default_endpoint(&self, endpoints: &[Endpoint]) -> bool {
        let default = self.config.endpoints.first();
        default.is_none_or(|default| endpoints.iter().any(|known| known.name == default.name))
            && !endpoints.is_empty()
    }

    fn start_voter_change(
        &mut self,
        pending_request: Option<(RequestId, VoterChangeKind)>,
        stage: VoterChangeStage,
        replacement: Option<(NodeId, Voter)>,
    ) {
        let expires = self.now + self.config.request_timeout;
        if let RoleState::Leader(leader_state) = &mut self.role {
            assert!(leader_state.voter_change.is_none(), "two voter changes at a time");
            leader_state.voter_change =
                Some(VoterChange { pending_request, expires, stage, replacement });
        }
    }

    fn pending_voter_change(&mut self) -> Option<&mut VoterChange> {
        match &mut self.role {
            RoleState::Leader(leader_state) => leader_state.voter_change.as_mut(),
            _ => None,
        }
    }

    /// Requests the versions of the new voter, once.
    pub(crate) fn send_api_versions_request(&mut self) {
        let Some(VoterChange {
            stage: VoterChangeStage::Probing { request, is_request_sent }, ..
        }) = self.pending_voter_change()
        else {
            return;
        };
        if *is_request_sent {
            return;
        }
        *is_request_sent = true;

        let voter = request.voter;
        let endpoints = request.endpoints.clone();
        let kind = RequestKind::ApiVersions { voter };
        self.send_request_to(Peer::Node(voter.id), endpoints, kind, Request::ApiVersions);
    }

    /// Handles the versions of the new voter. `None` means that the request has failed.
    pub(crate) fn on_api_versions_response(
        &mut self,
        voter: ReplicaKey,
        response: Option<Option<VersionRange>>,
    ) {
        let request = match self.pending_voter_change() {
            Some(VoterChange { stage: VoterChangeStage::Probing { request, .. }, .. })
                if request.voter == voter =>
            {
                request.clone()
            }
            _ => return,
        };
        let kraft_versions = match self.check_new_voter(voter, response) {
            Ok(range) => range,
            Err(error_response) => return self.finish_voter_change(error_response),
        };

        let entry =
            Voter { directory: voter.directory, endpoints: request.endpoints, kraft_versions };
        let mut proposed = self.propose_voters(self.voters().with_voter(voter.id, entry));
        proposed.ack_when_committed = request.ack_when_committed;

        // An exception to `propose_voters`: a controller that joins by itself does not fetch until
        // it has this response. Its request and a recent fetch count as proof that it runs.
        if !request.ack_when_committed && self.has_fetched_within(voter, self.config.fetch_timeout)
        {
            proposed.confirm(voter);
        }

        self.request_fetches(&proposed);
        if let Some(change) = self.pending_voter_change() {
            change.stage = VoterChangeStage::Confirming(proposed);
        }
    }

    fn check_new_voter(
        &self,
        voter: ReplicaKey,
        response: Option<Option<VersionRange>>,
    ) -> Result<VersionRange, VoterChangeResponse> {
        let RoleState::Leader(leader_state) = &self.role else {
            return Err(VoterChangeResponse::from_error(ErrorCode::NotLeaderOrFollower));
        };

        // A voter must be able to read the control records of the log (KIP-853).
        let finalized = self.kraft_version().0;
        let offered = response.ok_or_else(unreachable_voter_error)?;
        let range = offered
            .filter(|range| range.contains(finalized))
            .ok_or_else(|| unsupported_version_error(voter, offered, finalized))?;

        // Commits could have to wait for the new voter to copy the whole log (Ongaro's thesis,
        // 4.2.1). As in Kafka, it is enough that the voter has caught up once under this leader.
        let has_caught_up = leader_state.progress_of(voter).last_caught_up.is_some();
        if !has_caught_up || !self.has_fetched_within(voter, MAX_FETCH_AGE) {
            return Err(lagging_voter_error(voter));
        }
        Ok(range)
    }

    fn has_fetched_within(&self, replica: ReplicaKey, time: Duration) -> bool {
        let RoleState::Leader(leader_state) = &self.role else {
            return false;
        };
        let last_fetch = leader_state.progress_of(replica).last_fetch;
        last_fetch.is_some_and(|at| self.now.since(at) <= time)
    }

    /// Begins to confirm a voter set. The leader counts itself if it stays a voter.
    ///
    /// The new set must commit its own record. If no majority of it runs, there is no leader until
    /// the missing voters return, and so no way to undo the change. Earlier fetches prove nothing,
    /// because a voter may have stopped a moment ago. etcd's `strict-reconfig-check` has the same
    /// purpose.
    fn propose_voters(&self, voters: VoterSet) -> ProposedVoters {
        explain!(self, "waiting for fetches from a majority of {}", format_voters(&voters));
        let mut proposed = ProposedVoters {
            voters,
            confirmed: BTreeSet::new(),
            deadline: self.now + self.config.voter_confirmation_timeout(),
            ack_when_committed: true,
        };
        proposed.confirm(self.config.local);
        proposed
    }

    /// Responds to the pending fetches of the proposed voters, so that the running voters fetch
    /// again at once. A pending fetch does not count: it arrived before the request.
    fn request_fetches(&mut self, proposed: &ProposedVoters) {
        if !proposed.has_majority() {
            self.complete_fetches_of(&proposed.voters);
        }
    }

    /// Counts a fetch for the proposed voter set. The log of the replica is a prefix of this log.
    pub(crate) fn confirm_proposed_voter(&mut self, replica: ReplicaKey) {
        let now = self.now;
        if let Some(VoterChange { stage: VoterChangeStage::Confirming(proposed), .. }) =
            self.pending_voter_change()
            && now < proposed.deadline
        {
            proposed.confirm(replica);
        }
    }

    /// Appends a confirmed voter set, and handles the timeouts of the pending change.
    pub(crate) fn advance_voter_change(&mut self) {
        let now = self.now;
        if let Some(VoterChange {
            stage: VoterChangeStage::Confirming(proposed), expires, ..
        }) = self.pending_voter_change()
        {
            let deadline = proposed.deadline.min(*expires);
            if proposed.has_majority() {
                let voters = proposed.voters.clone();
                let ack_when_committed = proposed.ack_when_committed;
                self.append_voters(voters, ack_when_committed);
            } else if now < deadline {
                return self.schedule_tick(deadline);
            } else {
                let refusal = no_majority_error(&proposed.voters, &proposed.confirmed);
                return self.finish_voter_change(refusal);
            }
        }

        self.expire_voter_change();
    }

    fn append_voters(&mut self, voters: VoterSet, ack_when_committed: bool) {
        let old: BTreeSet<NodeId> = self.voters().ids().collect();
        let new: BTreeSet<NodeId> = voters.ids().collect();
        let changed = old.symmetric_difference(&new).count();
        assert_eq!(changed, 1, "{old:?} and {new:?} must differ in one voter");
        debug_assert!(!new.is_empty(), "the last voter is removed");
        debug_assert!(
            self.leader_high_watermark().is_some(),
            "the voters change before a record of this epoch is committed"
        );

        let end = self.log.end() + 1;
        let mut acknowledged = None;
        if let Some(change) = self.pending_voter_change() {
            change.stage = VoterChangeStage::Appended { end };
            if !ack_when_committed {
                acknowledged = change.pending_request.take();
            }
        }

        self.append_control_records(vec![ControlRecord::Voters(voters)]);
        let success = VoterChangeResponse::from_error(ErrorCode::None);
        self.respond_to_voter_change(acknowledged, success);

        // A majority of the new set may have records that a majority of the old set lacked.
        self.advance_high_watermark();
    }

    fn expire_voter_change(&mut self) {
        let now = self.now;
        let Some(change) = self.pending_voter_change() else {
            return;
        };
        if change.pending_request.is_none()
            && matches!(change.stage, VoterChangeStage::Appended { .. })
        {
            return;
        }
        let expires = change.expires;
        if now < expires {
            return self.schedule_tick(expires);
        }

        if let VoterChangeStage::Appended { .. } = change.stage {
            // The record is in force and may still be committed, so the change stays pending.
            let request = change.pending_request.take();
            self.respond_to_voter_change(request, outcome_unknown_error());
        } else {
            self.finish_voter_change(unreachable_voter_error());
        }
    }

    /// All records before `end` are committed, possibly including a voter change or the removal of
    /// this leader.
    pub(crate) fn on_committed(&mut self, end: Offset) {
        if let Some(change) = self.pending_voter_change()
            && matches!(change.stage, VoterChangeStage::Appended { end: appended } if appended <= end)
        {
            let replacement = change.replacement.take();
            explain!(self, "the voters {} are committed", format_voters(self.voters()));
            self.finish_voter_change(VoterChangeResponse::from_error(ErrorCode::None));

            // The removal is committed in this epoch, so the conditions of `check_voter_change`
            // hold.
            if let Some((id, voter)) = replacement {
                let proposed = self.propose_voters(self.voters().with_voter(id, voter));
                self.request_fetches(&proposed);
                self.start_voter_change(None, VoterChangeStage::Confirming(proposed), None);
            }
        }

        // A removed leader continues until its removal is committed. Before that, the new voters
        // may be unable to elect a leader without it (Ongaro's thesis, 4.2.2).
        let is_committed = self.voter_set_history.last_voters_offset().is_none_or(|at| at < end);
        if is_committed && !self.is_voter() {
            self.become_resigned("its removal from the voters is committed");
        }
    }

    fn finish_voter_change(&mut self, response: VoterChangeResponse) {
        if let RoleState::Leader(leader_state) = &mut self.role
            && let Some(change) = leader_state.voter_change.take()
        {
            self.respond_to_voter_change(change.pending_request, response);
        }
    }

    /// The change continues, but that request gets no response.
    pub(crate) fn cancel_voter_change_response(&mut self, cancelled: RequestId) {
        if let Some(change) = self.pending_voter_change() {
            change.pending_request.take_if(|(request, _)| *request == cancelled);
        }
    }

    /// This node no longer leads.
    pub(crate) fn fail_voter_change(&mut self, change: Option<VoterChange>) {
        let Some(change) = change else {
            return;
        };

        // The log of the next leader determines whether an appended change survives. Kafka responds
        // with NOT_LEADER_OR_FOLLOWER also then. Brokers and clients retry the request after that
        // error, and would report a refusal of the retry as the outcome.
        let response = match change.stage {
            VoterChangeStage::Appended { .. } => outcome_unknown_error(),
            _ => VoterChangeResponse::from_error(ErrorCode::NotLeaderOrFollower),
        };
        self.respond_to_voter_change(change.pending_request, response);
    }

    fn respond_to_voter_change(
        &mut self,
        request: Option<(RequestId, VoterChangeKind)>,
        response: VoterChangeResponse,
    ) {
        if let Some((to, kind)) = request {
            if response.error != ErrorCode::None {
                let reason = response.message.as_deref().unwrap_or_default();
                explain!(self, "a voter change fails with {}. {reason}", response.error);
            }

            let response = match kind {
                VoterChangeKind::Add => Response::AddVoter(response),
                VoterChangeKind::Remove => Response::RemoveVoter(response),
            };
            self.respond(to, response);
        }
    }
}

/// Updating voters, and moving them from the configuration into the log.
impl<P> Raft<P> {
    /// Stores the endpoints and versions that a voter has sent: in the voter set of a dynamic
    /// quorum, or in memory for as long as this node leads.
    pub(crate) fn on_update_voter(&mut self, from: RequestId, update: UpdateVoterRequest) {
        let voter = update.voter;
        let error = match self.check_update_voter(&update) {
            Ok(()) => {
                explain!(self, "voter {voter} has reported its endpoints and versions");

                // The voter has sent this request in place of a fetch.
                self.discard_window(voter);
                self.record_contact(Some(voter));
                self.apply_voter_update(update);
                ErrorCode::None
            }
            Err(VoterChangeResponse { error, message }) => {
                let reason = message.as_deref().unwrap_or_default();
                explain!(self, "the update of voter {voter} fails with {error}. {reason}");
                error
            }
        };

        let leadership = self.leadership();
        self.respond(from, Response::UpdateVoter(QuorumEpochResponse { error, leadership }));
    }

    /// The message of a refusal is only logged, because the response has no field for it.
    fn check_update_voter(&self, update: &UpdateVoterRequest) -> Result<(), VoterChangeResponse> {
        let refuse = |error, reason: &str| Err(VoterChangeResponse::new(error, reason));
        self.check_is_leader(Some(update.epoch)).map_err(VoterChangeResponse::from_error)?;

        let range = update.kraft_versions;
        if !has_id_and_directory(update.voter) {
            return refuse(ErrorCode::InvalidRequest, "It has no id or no directory");
        }
        if !self.has_default_endpoint(&update.endpoints) {
            return refuse(ErrorCode::InvalidRequest, "It has no endpoint of the default listener");
        }
        if range.min < 0 || range.max < range.min {
            return refuse(ErrorCode::InvalidRequest, "Its range of versions is invalid");
        }

        // The leader writes its own entry. The sender is another process.
        if update.voter.id == self.config.local.id {
            return refuse(ErrorCode::UnknownServerError, "It has the id of the leader");
        }

        self.check_voter_change(None)?;
        if !range.contains(self.kraft_version().0) {
            return refuse(ErrorCode::InvalidRequest, "It does not support the kraft.version");
        }

        // An update never changes who votes: a new disk has lost the votes and records of the old
        // disk (KIP-853).
        if !self.voters().contains(update.voter) {
            return refuse(ErrorCode::VoterNotFound, "It is not in the voter set");
        }
        Ok(())
    }

    /// Replaces the entry of a voter. [`Raft::check_voter_change`] must have passed.
    pub(crate) fn store_voter(&mut self, id: NodeId, voter: Voter) {
        // A replica that supports only `kraft.version` 0 cannot read a voter set (KIP-853). So the
        // reports stay in memory until the upgrade.
        if self.kraft_version() == KRaftVersion::STATIC {
            if let RoleState::Leader(leader_state) = &mut self.role {
                leader_state.reported_voters.insert(id, voter);
            }
            return;
        }

        let voters = self.voters().with_voter(id, voter);
        if voters != *self.voters() {
            self.append_control_records(vec![ControlRecord::Voters(voters)]);
        }
    }

    /// Turns a quorum with fixed voters into one whose voters can change, by raising
    /// `kraft.version` from 0 to 1. The leader appends the new version and the current voter set.
    /// With `validate_only`, it only checks that the upgrade is possible.
    ///
    /// `Ok` means that the records are appended. The upgrade is complete when the high watermark
    /// passes them.
    ///
    /// # Errors
    /// Nothing was appended; see [`UpgradeError`].
    pub fn upgrade_kraft_version(
        &mut self,
        now: MonoTime,
        epoch: quorate_types::Epoch,
        to: KRaftVersion,
        validate_only: bool,
    ) -> Result<(), UpgradeError> {
        self.advance_time(now);
        let RoleState::Leader(leader_state) = &self.role else {
            return Err(UpgradeError::NotLeader);
        };
        if epoch != self.election.epoch || self.is_failed() {
            return Err(UpgradeError::NotLeader);
        }

        // There is no way back: the configured voters may differ from those in the log (KIP-853).
        let from = self.kraft_version();
        if to == from {
            return Ok(());
        }
        if to < from || to > KRaftVersion::LATEST {
            return Err(UpgradeError::Unreachable { from, to });
        }

        // The first voter set has the same voters, so majorities do not change. Each needs its
        // directory, and must be able to read the new records.
        let local = self.own_voter();
        let mut voters = VoterSet::default();
        for id in self.voters().ids() {
            let reported = if id == self.config.local.id {
                Some(&local)
            } else {
                leader_state.reported_voters.get(&id)
            };
            let supports_version =
                |voter: &&Voter| voter.kraft_versions.contains(to.0) && voter.directory.is_some();
            let Some(voter) = reported.filter(supports_version) else {
                return Err(UpgradeError::Unsupported { voter: id });
            };
            voters = voters.with_voter(id, voter.clone());
        }

        if !validate_only {
            explain!(self, "raising kraft.version to {}: all voters support it", to.0);
            self.append_control_records(vec![
                ControlRecord::KRaftVersion(to),
                ControlRecord::Voters(voters),
            ]);
            self.run_due_actions();
        }
        Ok(())
    }
}

fn has_id_and_directory(key: ReplicaKey) -> bool {
    key.id.0 >= 0 && key.directory.is_some()
}
