//! Detects two running processes that claim the same identity. The process in the voter set stays,
//! and the other process waits.
//!
//! The voter set may have the id of this controller with another directory or another address. Then
//! this process either replaces a process that is gone, or was started by mistake beside a running
//! process:
//!
//! | The entry has | If its process is gone | If its process runs |
//! |---|---|---|
//! | another directory | This is a new disk. Auto-join removes the entry. | Each would remove the other's entry, again and again. |
//! | another address | The voter has moved or is misconfigured; see `new_addresses.rs`. | This is a copy. One voter would vote twice in an epoch, and acknowledge records that only one of its disks has. |
//!
//! The leader cannot tell these cases apart, because a fetch has no address, and an operator may
//! remove a voter that runs. So this node probes the address in the entry until the entry is its
//! own. The probe is a pre-vote (KIP-996), for which its receiver casts no vote. The probe names
//! the id and the directory of the entry, and any other replica responds with `INVALID_VOTER_KEY`
//! (KIP-853). Kafka's controllers do that too, and the leader takes no part.
//!
//! If nothing responds as the voter, this process continues at once. Otherwise it waits until the
//! voter has been silent for five fetch timeouts:
//!
//! - With another directory, this process is an observer meanwhile, and neither joins the voters
//!   nor registers. Afterwards it registers, and with auto-join it replaces the voter.
//! - With a copy of the directory, this process does not fetch, vote, campaign or register.
//!   Afterwards it follows the leader and updates the voter's address. It does not vote or campaign
//!   before that update, because it may lack acknowledged records.
//!
//! A process with another directory may also advertise the address of the voter. The leader checks
//! only that something responds there, so it would add that process, and the process at the address
//! would request its removal, again and again. So a node that wants to join also probes its own
//! address for its own directory. The node does not join while another replica responds there.
//! Silence is no obstacle, because a translated address may not be reachable from behind.
//!
//! A process that is frozen or cannot be reached from here counts as gone. If that process returns
//! and finds its entry replaced, it waits in turn. A copy that advertises the address of its
//! original is not noticed, nor is a second process in a static quorum.
//!
//! Observers and static voters with the same id detect each other through their registrations
//! instead. They log `another process registers as controller`, followed by the id.

use std::fmt;
use std::time::Duration;

use quorate_types::{
    DirectoryId, Endpoint, Epoch, ErrorCode, MonoTime, NodeId, Offset, OffsetAndEpoch, ReplicaKey,
    Voter,
};

use crate::explain::explain;
use crate::request_manager::{Peer, RequestKind};
use crate::rpc::{PeerResponse, Request, VoteRequest};
use crate::{Raft, RequestId, RpcError};

/// A process that has responded once counts as gone after this many fetch timeouts of silence, so
/// that it keeps its place during a restart.
const RESTART_FETCH_TIMEOUTS: u32 = 5;

/// Another running process uses the node id of this node. This node waits until the conflict ends.
/// The error message tells the operator what to do.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum IdentityConflict {
    /// A voter with the same id and another directory runs. This node stays an observer.
    SameId {
        /// The node id of both processes.
        id: NodeId,
        /// The directory of the voter.
        directory: DirectoryId,
        /// The endpoints of the voter.
        endpoints: Vec<Endpoint>,
    },
    /// A voter with the same id and directory runs at another address. This node does not fetch,
    /// vote or campaign.
    SameDirectory {
        /// The node id of both processes.
        id: NodeId,
        /// The directory id of both processes.
        directory: DirectoryId,
        /// The endpoints of the voter.
        endpoints: Vec<Endpoint>,
    },
    /// The leader has the same id, and so rejects the fetches of this node.
    SameIdAsLeader {
        /// The node id of both processes.
        id: NodeId,
        /// The endpoints of the leader.
        endpoints: Vec<Endpoint>,
    },
    /// Another replica responds at the address that this node advertises. This node stays an
    /// observer.
    SameAddress {
        /// The endpoints of this node.
        endpoints: Vec<Endpoint>,
    },
}

impl fmt::Display for IdentityConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |endpoints: &[Endpoint]| {
            endpoints.iter().map(Endpoint::to_string).collect::<Vec<_>>().join(",")
        };

        match self {
            IdentityConflict::SameId { id, directory, endpoints } => write!(
                f,
                "another process is voter {id}: it runs at {} with directory {directory}. This one \
                 stays an observer; give it an id of its own, or stop the other to replace it",
                list(endpoints)
            ),
            IdentityConflict::SameDirectory { id, directory, endpoints } => write!(
                f,
                "another process is voter {id}: it runs at {} with the same directory id \
                 {directory}, so one directory is a copy. This one takes no part in the quorum while \
                 the other runs; stop it, and start it with an empty directory and an id of its own",
                list(endpoints)
            ),
            IdentityConflict::SameIdAsLeader { id, endpoints } => write!(
                f,
                "another process is voter {id}: it runs at {} and is the leader. This one cannot \
                 fetch; give it an id of its own, or stop the other to replace it",
                list(endpoints)
            ),
            IdentityConflict::SameAddress { endpoints } => write!(
                f,
                "another process responds at {}, the address that this one advertises. This one \
                 stays an observer; give it an id and an address of its own, or stop it",
                list(endpoints)
            ),
        }
    }
}

/// The knowledge of this node about other processes with its id.
#[derive(Debug, Clone, Default)]
pub(crate) struct IdentityState {
    /// The entry with the id of this node, if it may belong to another process.
    foreign_entry: Option<ForeignEntry>,
    /// The epoch and the endpoints of a leader with the id of this node.
    leader_with_same_id: Option<(Epoch, Vec<Endpoint>)>,
    /// Whether another process has the address of this node, while this node wants to join.
    own_address: Option<Probe>,
    /// Whether this node itself has responded to the last probe of its address.
    pub(crate) is_reachable: bool,
}

/// An entry of the voter set with the id of this node, and another directory or address.
#[derive(Debug, Clone)]
struct ForeignEntry {
    voter: Voter,
    directory: DirectoryId,
    /// The revision of the voter set history when the entry appeared. The revision identifies the
    /// probes for this entry.
    revision: u64,
    /// A random number in the probes for the directory of this node. The address in the entry may
    /// still lead to this node, which must tell its own probes from those of a copy.
    nonce: Option<Offset>,
    probe: Probe,
}

/// What the probes of one address have found.
#[derive(Debug, Clone)]
struct Probe {
    process: ProcessStatus,
    /// When another process last responded. An entry inherits this time from an earlier entry of
    /// the same replica.
    last_seen: Option<MonoTime>,
    next_at: MonoTime,
}

impl Probe {
    fn new(now: MonoTime, last_seen: Option<MonoTime>) -> Probe {
        Probe { process: ProcessStatus::Unknown, last_seen, next_at: now }
    }

    /// Records whether another process has responded.
    fn record_result(&mut self, now: MonoTime, fetch_timeout: Duration, has_responded: bool) {
        self.next_at = now + fetch_timeout / 2;

        let restart_time = fetch_timeout * RESTART_FETCH_TIMEOUTS;
        if has_responded {
            self.process = ProcessStatus::Running;
            self.last_seen = Some(now);
        } else if self.last_seen.is_none_or(|at| now.since(at) >= restart_time) {
            self.process = ProcessStatus::Gone;
        }
    }
}

/// Whether another process runs at an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProcessStatus {
    Unknown,
    Running,
    Gone,
}

impl<P> Raft<P> {
    /// The conflict that this node is waiting for, if it has found another running process with its
    /// node id.
    pub fn identity_conflict(&self) -> Option<IdentityConflict> {
        let id = self.config.local.id;
        if let Some(entry) = &self.identity.foreign_entry
            && entry.probe.process == ProcessStatus::Running
        {
            let directory = entry.directory;
            let endpoints = entry.voter.endpoints.clone();
            if self.entry_of_same_directory().is_some() {
                return Some(IdentityConflict::SameDirectory { id, directory, endpoints });
            }
            return Some(IdentityConflict::SameId { id, directory, endpoints });
        }

        if self.own_address_status() == Some(ProcessStatus::Running) {
            let endpoints = self.config.endpoints.clone();
            return Some(IdentityConflict::SameAddress { endpoints });
        }

        match &self.identity.leader_with_same_id {
            Some((epoch, endpoints)) if *epoch == self.election.epoch => {
                Some(IdentityConflict::SameIdAsLeader { id, endpoints: endpoints.clone() })
            }
            _ => None,
        }
    }

    /// Whether another process with the same node id may still be running as a voter. While this is
    /// true, do not overwrite anything that the cluster stores for that id, such as its
    /// registration.
    pub fn is_identity_contested(&self) -> bool {
        let entry = self.identity.foreign_entry.as_ref();
        entry.is_some_and(|entry| entry.probe.process != ProcessStatus::Gone)
            || self.own_address_status() == Some(ProcessStatus::Running)
    }

    /// Whether a probe has found no other process at the address of this node, which wants to join.
    pub(crate) fn has_address_to_itself(&self) -> bool {
        self.own_address_status() == Some(ProcessStatus::Gone)
    }

    fn own_address_status(&self) -> Option<ProcessStatus> {
        self.identity.own_address.as_ref().map(|probe| probe.process)
    }

    /// Whether this node may be a copy of a running voter. Its requests would count as those of the
    /// original, so it sends only probes, and the timeout of its role does not pass.
    pub(crate) fn is_suspended(&self) -> bool {
        self.entry_of_same_directory().is_some() && self.is_identity_contested()
    }

    /// Whether the original of this directory has run since the copy was made. The copy may lack
    /// records that the voter has acknowledged, and elections rely on a voter keeping those records
    /// (Raft, section 5.4.1). So the copy does not campaign before it has fetched the voter set
    /// with its own address.
    pub(crate) fn is_outdated_copy(&self) -> bool {
        self.entry_of_same_directory().is_some_and(|entry| entry.probe.last_seen.is_some())
    }

    /// Whether this node must not respond to a vote request as the voter that it names.
    pub(crate) fn is_vote_for_other_process(&self, vote: &VoteRequest) -> bool {
        // A probe never gets a vote, so an outdated copy may respond to it.
        let is_probe = vote.candidate == self.config.local;
        self.is_own_identity_probe(vote) || (self.is_outdated_copy() && !is_probe)
    }

    pub(crate) fn refuse_vote_for_other_process(&mut self, from: RequestId, vote: VoteRequest) {
        if self.is_own_identity_probe(&vote) {
            self.new_addresses.on_reached_at_old_address();
        }
        explain!(self, "refused a vote request: it is for another process with this id");
        self.respond_with_error(from, &Request::Vote(vote), ErrorCode::InvalidVoterKey);
    }

    fn is_own_identity_probe(&self, vote: &VoteRequest) -> bool {
        let nonce = self.entry_of_same_directory().and_then(|entry| entry.nonce);
        vote.candidate == self.config.local && nonce == Some(vote.last.offset)
    }

    fn entry_of_same_directory(&self) -> Option<&ForeignEntry> {
        let entry = self.identity.foreign_entry.as_ref();
        entry.filter(|entry| Some(entry.directory) == self.config.local.directory)
    }

    /// Compares this node with its entry in the voter set in force.
    pub(crate) fn update_foreign_entry(&mut self) {
        let Some((voter, directory)) = self.find_foreign_entry() else {
            self.identity.foreign_entry = None;
            return;
        };
        let known = self.identity.foreign_entry.as_ref();
        if known.is_some_and(|known| known.voter == *voter) {
            return;
        }

        explain!(
            self,
            "the voter with the id of this node has another directory or address; probing it"
        );
        let same_replica = known.filter(|known| known.directory == directory);
        let voter = voter.clone();

        // A probe for the previous entry may still be on its way, so the nonce stays the same.
        let mut nonce = same_replica.and_then(|known| known.nonce);
        if nonce.is_none() && Some(directory) == self.config.local.directory {
            nonce = Some(Offset(1 + self.rng.below(1 << 31) as i64));
        }

        self.identity.foreign_entry = Some(ForeignEntry {
            voter,
            nonce,
            directory,
            revision: self.voter_set_history.revision(),
            probe: Probe::new(self.now, same_replica.and_then(|known| known.probe.last_seen)),
        });
    }

    fn find_foreign_entry(&self) -> Option<(&Voter, DirectoryId)> {
        let own_endpoint = self.config.endpoints.first().filter(|_| self.config.is_controller)?;
        let own_directory = self.config.local.directory?;
        let voter = self.voters().get(self.config.local.id)?;

        // A static voter has no directory, and its address is only this node's own configuration.
        let directory = voter.directory?;
        let endpoint = voter.endpoint(&own_endpoint.name).or(voter.endpoints.first())?;

        let has_own_address =
            endpoint.host == own_endpoint.host && endpoint.port == own_endpoint.port;
        if directory == own_directory && has_own_address {
            return None;
        }
        Some((voter, directory))
    }

    /// Probes the address of the foreign entry if that is due.
    pub(crate) fn send_identity_probe(&mut self) {
        let Some(entry) = &self.identity.foreign_entry else {
            return;
        };
        if self.now < entry.probe.next_at {
            return self.schedule_tick(entry.probe.next_at);
        }

        let voter = ReplicaKey::new(self.config.local.id, Some(entry.directory));
        let kind = RequestKind::IdentityProbe { revision: entry.revision };
        let probe = self.probe_request(voter, entry.nonce);
        self.send_probe(probe, entry.voter.endpoints.clone(), kind);
    }

    /// Probes the address of this node if it wants to join and that is due.
    pub(crate) fn send_address_probe(&mut self) {
        // A voter that is removed later must not rely on an old result.
        if !self.wants_to_join() {
            self.identity.own_address = None;
            return;
        }

        let next_at = self.identity.own_address.get_or_insert(Probe::new(self.now, None)).next_at;
        if self.now < next_at {
            return self.schedule_tick(next_at);
        }
        let probe = self.probe_request(self.config.local, None);
        self.send_probe(probe, self.config.endpoints.clone(), RequestKind::AddressProbe);
    }

    /// A request to which only `voter` responds without an error.
    pub(crate) fn probe_request(&self, voter: ReplicaKey, nonce: Option<Offset>) -> Request {
        // The probe claims a log from before the first epoch, because it does not want the vote.
        Request::Vote(VoteRequest {
            voter: Some(voter),
            candidate: self.config.local,
            epoch: self.election.epoch,
            last: OffsetAndEpoch { offset: nonce.unwrap_or(Offset::ZERO), epoch: Epoch(0) },
            pre_vote: true,
        })
    }

    fn send_probe(&mut self, probe: Request, endpoints: Vec<Endpoint>, kind: RequestKind) {
        let peer = Peer::Node(self.config.local.id);
        if self.is_peer_ready(peer) {
            self.send_request_to(peer, endpoints, kind, probe);
        }
    }

    /// Handles the result of a probe for the entry of that revision.
    pub(crate) fn on_identity_probe_result(
        &mut self,
        revision: u64,
        result: Result<PeerResponse<P>, RpcError>,
    ) {
        let now = self.now;
        let fetch_timeout = self.config.fetch_timeout;
        let entry = self.identity.foreign_entry.as_mut();
        let Some(ForeignEntry { probe, .. }) = entry.filter(|foreign| foreign.revision == revision)
        else {
            return;
        };

        let was_gone = probe.process == ProcessStatus::Gone;
        match result {
            // The receiver checks the epoch before the directory, so this error does not identify
            // the receiver.
            Ok(PeerResponse::Vote(response)) if response.error == ErrorCode::FencedLeaderEpoch => {
                probe.next_at = now + self.config.retry_backoff;
                let peer = Peer::Node(self.config.local.id);
                self.update_leadership(&response.leadership, peer);
                return;
            }
            Ok(PeerResponse::Vote(response)) => {
                probe.record_result(now, fetch_timeout, response.error == ErrorCode::None);
            }
            _ => probe.record_result(now, fetch_timeout, false),
        }

        if !was_gone && probe.process == ProcessStatus::Gone {
            explain!(self, "no other process responds as the voter with the id of this node");
        }
    }

    /// Handles the result of a probe for the address of this node.
    pub(crate) fn on_address_probe_result(&mut self, result: Result<PeerResponse<P>, RpcError>) {
        let Some(probe) = &mut self.identity.own_address else {
            return;
        };
        let error = match result {
            Ok(PeerResponse::Vote(response)) => Some(response.error),
            _ => None,
        };

        // This error does not identify the receiver. The next fetch brings the newer epoch.
        if error == Some(ErrorCode::FencedLeaderEpoch) {
            probe.next_at = self.now + self.config.fetch_timeout / 2;
            return;
        }
        let is_other_replica = error == Some(ErrorCode::InvalidVoterKey);
        probe.record_result(self.now, self.config.fetch_timeout, is_other_replica);
        self.identity.is_reachable = error == Some(ErrorCode::None);
    }

    /// Notices a leader with the id of this node. An empty node cannot fetch the voter set from
    /// such a leader, so the rejected fetch is its only evidence. Kafka's leaders reject such a
    /// fetch with the same error.
    pub(crate) fn detect_leader_with_same_id(&mut self, response: &PeerResponse<P>) {
        if let PeerResponse::Fetch(fetch) = response
            && fetch.error == ErrorCode::UnknownServerError
            && fetch.leadership.leader == Some(self.config.local.id)
        {
            let leader = (fetch.leadership.epoch, fetch.leadership.endpoints.clone());
            self.identity.leader_with_same_id = Some(leader);
        }
    }
}
