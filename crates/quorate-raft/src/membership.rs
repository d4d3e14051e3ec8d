//! Voter changes (KIP-853). Only one is pending at a time. Each appends a voter set, which is in
//! force as soon as it is appended.
//!
//! A change is refused until the high watermark of the epoch is known and the previous set is
//! committed, so that two voter sets in force always have overlapping majorities. An appended
//! change stays pending until it is committed, even if its request times out.

use quorate_types::{
    ControlRecord, Endpoint, ErrorCode, KRaftVersion, MonoTime, Offset, ReplicaKey, VersionRange,
    Voter, VoterSet,
};
use std::time::Duration;

use crate::request_manager::{Peer, RequestKind};
use crate::role::RoleState;
use crate::rpc::{
    AddVoterRequest, QuorumEpochResponse, RemoveVoterRequest, Request, Response,
    UpdateVoterRequest, VoterChangeResponse,
};
use crate::voter_change_errors::{
    VoterChangeKind, change_pending_error, duplicate_voter_error, lagging_voter_error,
    missing_endpoint_error, uncommitted_voters_error, unknown_high_watermark_error,
    unreachable_voter_error, unremovable_voter_error, unsupported_version_error,
};
use crate::{Raft, RequestId};

/// A replica must have fetched within this time to become a voter.
const MAX_FETCH_AGE: Duration = Duration::from_secs(3600);

/// The pending voter change.
#[derive(Debug, Clone)]
pub(crate) struct VoterChange {
    /// The request without a response.
    pending_request: Option<(RequestId, VoterChangeKind)>,
    expires: MonoTime,
    stage: VoterChangeStage,
}

#[derive(Debug, Clone)]
enum VoterChangeStage {
    /// The leader requests the versions of the new voter.
    Probing { request: AddVoterRequest, is_request_sent: bool },
    /// The voter set is appended. The log ended here.
    Appended { end: Offset },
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
        voter: quorate_types::NodeId,
    },
}

impl<P> Raft<P> {
    /// Adds a voter. In order: (1)–(4) [`Raft::check_voter_change`]; (5) the id must be new; (6)
    /// the versions of the new voter are requested; (7) they must include the finalized version;
    /// (8) the voter must have caught up; (9) the voter set is appended; (10) and committed.
    pub(crate) fn on_add_voter(&mut self, from: RequestId, add: AddVoterRequest) {
        if let Err(error_response) = self.check_add_voter(&add) {
            return self.respond(from, Response::AddVoter(error_response));
        }
        let stage = VoterChangeStage::Probing { request: add, is_request_sent: false };
        self.start_voter_change(from, VoterChangeKind::Add, stage);
    }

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
        if self.voters().contains_id(add.voter.id) {
            return Err(duplicate_voter_error(add.voter, self.voters()));
        }
        Ok(())
    }

    /// Removes a voter. In order: (1)–(4) [`Raft::check_voter_change`]; (5) the voter set must
    /// contain exactly that voter and another one; (6) the voter set is appended; (7) after the
    /// commit a leader that has been removed resigns.
    pub(crate) fn on_remove_voter(&mut self, from: RequestId, remove: &RemoveVoterRequest) {
        if let Err(error_response) = self.check_remove_voter(remove.voter) {
            return self.respond(from, Response::RemoveVoter(error_response));
        }
        let voters = self.voters().without_voter(remove.voter.id);
        let end = self.log.end() + 1;
        let stage = VoterChangeStage::Appended { end };
        self.start_voter_change(from, VoterChangeKind::Remove, stage);
        self.append_control_records(vec![ControlRecord::Voters(voters)]);
        self.advance_high_watermark();
    }

    fn check_remove_voter(&self, voter: ReplicaKey) -> Result<(), VoterChangeResponse> {
        self.check_is_leader(None).map_err(VoterChangeResponse::from_error)?;
        if !has_id_and_directory(voter) {
            return Err(VoterChangeKind::Remove.invalid_voter_error());
        }
        self.check_voter_change(Some(VoterChangeKind::Remove))?;
        if !self.voters().contains(voter) || self.voters().len() == 1 {
            return Err(unremovable_voter_error(voter, self.voters()));
        }
        Ok(())
    }

    /// Stores the endpoints and versions that a voter has sent: in the voter set of a dynamic
    /// quorum, or in memory for as long as this node leads.
    pub(crate) fn on_update_voter(&mut self, from: RequestId, update: UpdateVoterRequest) {
        let checked = self.check_update_voter(&update);
        if checked.is_ok() {
            self.record_contact(Some(update.voter));
            self.apply_voter_update(update);
        }
        let error = checked.err().unwrap_or(ErrorCode::None);
        let leadership = self.leadership();
        self.respond(from, Response::UpdateVoter(QuorumEpochResponse { error, leadership }));
    }

    fn check_update_voter(&self, update: &UpdateVoterRequest) -> Result<(), ErrorCode> {
        self.check_is_leader(Some(update.epoch))?;
        let range = update.kraft_versions;
        let sane = range.min >= 0 && range.max >= range.min;
        if !has_id_and_directory(update.voter)
            || !self.has_default_endpoint(&update.endpoints)
            || !sane
        {
            return Err(ErrorCode::InvalidRequest);
        }
        if update.voter.id == self.config.local.id {
            return Err(ErrorCode::UnknownServerError);
        }
        self.check_voter_change(None).map_err(|error_response| error_response.error)?;
        if !range.contains(self.kraft_version().0) {
            return Err(ErrorCode::InvalidRequest);
        }
        if !self.voters().contains(update.voter) {
            return Err(ErrorCode::VoterNotFound);
        }
        Ok(())
    }

    fn apply_voter_update(&mut self, update: UpdateVoterRequest) {
        let voter = Voter {
            directory: update.voter.directory,
            endpoints: update.endpoints,
            kraft_versions: update.kraft_versions,
        };
        if self.kraft_version() == KRaftVersion::STATIC {
            if let RoleState::Leader(leader_state) = &mut self.role {
                leader_state.reported_voters.insert(update.voter.id, voter);
            }
            return;
        }
        let voters = self.voters().with_voter(update.voter.id, voter);
        if voters != *self.voters() {
            self.append_control_records(vec![ControlRecord::Voters(voters)]);
        }
    }

    /// The conditions of a voter change: (1) no other change is pending; (2) the high watermark of
    /// this epoch is known; (3) the quorum is dynamic; (4) the last voter set is committed.
    fn check_voter_change(
        &self,
        asked: Option<VoterChangeKind>,
    ) -> Result<(), VoterChangeResponse> {
        let RoleState::Leader(leader_state) = &self.role else {
            return Err(VoterChangeResponse::from_error(ErrorCode::NotLeaderOrFollower));
        };
        if leader_state.voter_change.is_some() {
            return Err(change_pending_error());
        }
        let committed = leader_state.high_watermark.ok_or_else(unknown_high_watermark_error)?;
        if let Some(asked) = asked
            && self.kraft_version() == KRaftVersion::STATIC
        {
            return Err(asked.static_quorum_error());
        }
        match self.voter_set_history.last_voters_offset() {
            Some(at) if at >= committed => Err(uncommitted_voters_error(at, committed)),
            _ => Ok(()),
        }
    }

    fn has_default_endpoint(&self, endpoints: &[Endpoint]) -> bool {
        let default = self.config.endpoints.first();
        default.is_none_or(|default| endpoints.iter().any(|known| known.name == default.name))
            && !endpoints.is_empty()
    }

    fn start_voter_change(
        &mut self,
        from: RequestId,
        kind: VoterChangeKind,
        stage: VoterChangeStage,
    ) {
        let expires = self.now + self.config.request_timeout;
        if let RoleState::Leader(leader_state) = &mut self.role {
            leader_state.voter_change =
                Some(VoterChange { pending_request: Some((from, kind)), expires, stage });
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
            stage: VoterChangeStage::Probing { request, is_request_sent: asked },
            ..
        }) = self.pending_voter_change()
        else {
            return;
        };
        if std::mem::replace(asked, true) {
            return;
        }
        let (voter, endpoints) = (request.voter, request.endpoints.clone());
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
        match self.check_new_voter(voter, response) {
            Ok(range) => self.append_new_voter(&request, range),
            Err(error_response) => self.finish_voter_change(error_response),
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
        let finalized = self.kraft_version().0;
        let offered = response.ok_or_else(unreachable_voter_error)?;
        let range = offered
            .filter(|range| range.contains(finalized))
            .ok_or_else(|| unsupported_version_error(voter, offered, finalized))?;
        let progress = leader_state.progress_of(voter);
        let since = self.now - MAX_FETCH_AGE;
        let fresh = progress.last_fetch.is_some_and(|at| at >= since);
        if !fresh || progress.last_caught_up.is_none() {
            return Err(lagging_voter_error(voter));
        }
        Ok(range)
    }

    fn append_new_voter(&mut self, request: &AddVoterRequest, kraft_versions: VersionRange) {
        let voter = Voter {
            directory: request.voter.directory,
            endpoints: request.endpoints.clone(),
            kraft_versions,
        };
        let voters = self.voters().with_voter(request.voter.id, voter);
        let end = self.log.end() + 1;
        let mut answered = None;
        if let Some(change) = self.pending_voter_change() {
            change.stage = VoterChangeStage::Appended { end };
            if !request.ack_when_committed {
                answered = change.pending_request.take();
            }
        }
        self.append_control_records(vec![ControlRecord::Voters(voters)]);
        self.respond_to_voter_change(answered, VoterChangeResponse::from_error(ErrorCode::None));
        self.advance_high_watermark();
    }

    /// Handles the timeout of the request for a voter change. An appended change stays pending.
    pub(crate) fn expire_voter_change(&mut self) {
        let now = self.now;
        let Some(change) = self.pending_voter_change() else {
            return;
        };
        if change.pending_request.is_none() {
            return;
        }
        let expires = change.expires;
        if expires > now {
            return self.schedule_tick(expires);
        }
        match change.stage {
            VoterChangeStage::Probing { .. } => {
                self.finish_voter_change(VoterChangeResponse::from_error(
                    ErrorCode::RequestTimedOut,
                ));
            }
            VoterChangeStage::Appended { .. } => {
                let requested_by = change.pending_request.take();
                self.respond_to_voter_change(
                    requested_by,
                    VoterChangeResponse::from_error(ErrorCode::RequestTimedOut),
                );
            }
        }
    }

    /// All records before `end` are committed, possibly including a voter change or the removal of
    /// this leader.
    pub(crate) fn on_committed(&mut self, end: Offset) {
        if let Some(VoterChange { stage: VoterChangeStage::Appended { end: appended }, .. }) =
            self.pending_voter_change()
            && *appended <= end
        {
            self.finish_voter_change(VoterChangeResponse::from_error(ErrorCode::None));
        }
        let settled = self.voter_set_history.last_voters_offset().is_none_or(|at| at < end);
        if settled && !self.is_voter() {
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

    /// This node no longer leads. The log of the next leader determines whether the change
    /// survives.
    pub(crate) fn fail_voter_change(&mut self, change: Option<VoterChange>) {
        if let Some(change) = change {
            let response = VoterChangeResponse::from_error(ErrorCode::NotLeaderOrFollower);
            self.respond_to_voter_change(change.pending_request, response);
        }
    }

    fn respond_to_voter_change(
        &mut self,
        requested_by: Option<(RequestId, VoterChangeKind)>,
        response: VoterChangeResponse,
    ) {
        if let Some((to, kind)) = requested_by {
            let response = match kind {
                VoterChangeKind::Add => Response::AddVoter(response),
                VoterChangeKind::Remove => Response::RemoveVoter(response),
            };
            self.respond(to, response);
        }
    }

    /// Requests to become a voter. If the voter set has an entry for a previous disk of this node,
    /// its removal is requested first.
    pub(crate) fn send_join_request(&mut self, leader: Peer) {
        let local = self.config.local;
        match self.voters().get(local.id) {
            Some(old) => {
                let voter = ReplicaKey::new(local.id, old.directory);
                let remove = RemoveVoterRequest { voter };
                self.send_request(leader, RequestKind::RemoveVoter, Request::RemoveVoter(remove));
            }
            None => {
                let add = AddVoterRequest {
                    voter: local,
                    endpoints: self.config.endpoints.clone(),
                    ack_when_committed: false,
                };
                self.send_request(leader, RequestKind::AddVoter, Request::AddVoter(add));
            }
        }
    }

    /// Raises `kraft.version` from 0 to 1: appends the version and the voter set that the voters
    /// have reported. `validate_only` appends nothing. The caller appends a record after it and
    /// waits for its commit.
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
        self.now = self.now.max(now);
        let RoleState::Leader(leader_state) = &self.role else {
            return Err(UpgradeError::NotLeader);
        };
        if epoch != self.election.epoch || self.is_failed() {
            return Err(UpgradeError::NotLeader);
        }
        let from = self.kraft_version();
        if to == from {
            return Ok(());
        }
        if to < from || to > KRaftVersion::LATEST {
            return Err(UpgradeError::Unreachable { from, to });
        }
        let local = Voter {
            directory: self.config.local.directory,
            endpoints: self.config.endpoints.clone(),
            kraft_versions: self.config.kraft_versions,
        };
        let mut voters = VoterSet::default();
        for id in self.voters().ids() {
            let reported = match id == self.config.local.id {
                true => Some(&local),
                false => leader_state.reported_voters.get(&id),
            };
            let supports_version =
                |voter: &&Voter| voter.kraft_versions.contains(to.0) && voter.directory.is_some();
            let Some(voter) = reported.filter(supports_version) else {
                return Err(UpgradeError::Unsupported { voter: id });
            };
            voters = voters.with_voter(id, voter.clone());
        }
        if !validate_only {
            self.append_control_records(vec![
                ControlRecord::KRaftVersion(to),
                ControlRecord::Voters(voters),
            ]);
            self.run_due_actions();
        }
        Ok(())
    }
}

/// Whether the key has an id and a directory.
fn has_id_and_directory(key: ReplicaKey) -> bool {
    key.id.0 >= 0 && key.directory.is_some()
}
