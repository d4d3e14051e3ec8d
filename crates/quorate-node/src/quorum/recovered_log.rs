//! Keeps a [recovered](crate::recovery) quorum apart from the logs and controllers of the lost
//! quorum.
//!
//! A log from before the recovery can only be replaced by a snapshot. That is refused in these
//! cases:
//!
//! | The fetcher | Reason |
//! |---|---|
//! | is an old voter | Its directory must not be used again. |
//! | has a newer log than the source | The records may be acknowledged, and this may be their last copy. |
//! | has not restarted since a recovery from a backup | A running broker deletes the topics that vanish. |
//! | is in a larger epoch | It may have followed old voters, and the leader would take their epoch. |
//!
//! A broker that fetches without an id names its directory, and only the second row applies to it.
//! A fetcher without a directory is always served, because its log cannot be a source.
//!
//! The fetches of a broker with a newer log fail with `BROKER_NOT_AVAILABLE`, and the controller
//! logs what to do once a minute. The heartbeats and ISR changes of a broker that has not restarted
//! fail with `STALE_BROKER_EPOCH`.
//!
//! Old voters are far behind in their epoch, and no response tells them the new epoch. They can
//! still learn it, from a broker or from a request that reaches their address, and then elect a
//! leader of a larger epoch. So a recovered node believes an epoch only from a peer that is shown
//! to have the recovered log:
//!
//! - Vote and Fetch name the end of the sender's log.
//! - BeginQuorumEpoch names the directory of the receiver, which is new. Static voters have no such
//!   proof.
//! - EndQuorumEpoch only saves time, so it is refused unless it comes from the known leader.
//! - A Fetch response names the start of the sender's log. Any other response that reports a new
//!   epoch or leader waits for a Fetch response.
//!
//! Errors carry the start of the recovered log in a tagged field, on which an old controller stops.
//! Only a response has that effect, so the field is as hard to forge as the evidence of a
//! divergence check. Nothing here applies to a log that was never recovered, except for that field.
//!
//! A recovered controller stops only if the other recovery has continued its log. Recoveries that
//! know nothing of each other are a split brain, and the later recovery is not necessarily right.
//! So their controllers ignore each other.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::codec::UnknownTags;
use quorate_protocol::extensions::{Extension, LastRecoveryData};
use quorate_protocol::messages::{
    BeginQuorumEpochResponse, EndQuorumEpochResponse, FetchResponse, FetchSnapshotResponse,
    Request, Response, UpdateRaftVoterResponse, VoteResponse,
};
use quorate_raft::rpc::{self, PeerResponse};
use quorate_raft::{OutboundId, RaftInput, Role, RpcError};
use quorate_types::{
    DirectoryId, Epoch, ErrorCode, KRaftVersion, MonoTime, NodeId, Offset, OffsetAndEpoch,
    RecoveryPoint, ReplicaKey,
};

use super::QuorumEvent;
use super::local_replica::LocalReplica;
use super::outbound_requests::{PeerClient, PeerRequest};
use super::outbox::Outbox;
use crate::io::{Address, NodeFailure, Now};
use crate::recovery::is_replaceable;

/// Kafka's nodes retry a request after this error, with a backoff and without a log line. It is the
/// error of the whole response, which then names no epoch.
pub(super) const REFUSAL: ErrorCode = ErrorCode::BrokerNotAvailable;

/// The time between two warnings about one node.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The number of nodes that are warned about in that time. Their ids come from the network.
const MAX_WARNED_NODES: usize = 100;

/// A refused broker retries within a second, so after this time it has stopped.
const REFUSAL_RETENTION: Duration = Duration::from_secs(10);

type PeerResult = Result<PeerResponse<Bytes>, RpcError>;

/// The state of the checks in this module.
#[derive(Debug, Default)]
pub(super) struct RecoveryChecks {
    /// When the next warning about a node is due.
    next_warnings: BTreeMap<NodeId, MonoTime>,
    /// The responses that wait for a probe of their sender, by the id of the probe.
    unconfirmed: BTreeMap<OutboundId, (OutboundId, PeerResult)>,
    /// The offsets at which the current processes of replicas have registered.
    registrations: BTreeMap<NodeId, Offset>,
    /// The brokers whose last fetch was refused, each with the time of that fetch and the warning.
    refused_brokers: BTreeMap<ReplicaKey, (MonoTime, String)>,
}

/// What a response shows about the log of its sender.
#[derive(Debug, Default)]
pub(super) struct PeerLog {
    start: Option<Offset>,
    last_recovery: Option<LastRecovery>,
}

/// The last recovery of a peer's log.
#[derive(Debug, Clone, Copy)]
struct LastRecovery {
    start: OffsetAndEpoch,
    /// The end of the newest log whose records it has taken.
    newest_source: OffsetAndEpoch,
}

impl PeerLog {
    pub(super) fn of_response(response: &mut Response) -> PeerLog {
        let start = match response {
            Response::Fetch(fetch) => {
                let partition = fetch.responses.first().and_then(|topic| topic.partitions.first());
                partition.and_then(|partition| Offset::from_wire(partition.log_start_offset))
            }
            _ => None,
        };

        let decode = |tags: &mut UnknownTags| {
            let data = LastRecoveryData::find_in(tags)?;
            Some(LastRecovery {
                start: data.start.into(),
                newest_source: data.newest_source.into(),
            })
        };
        PeerLog { start, last_recovery: tags_of_error(response).and_then(decode) }
    }
}

/// The directory that a fetch names. Raft's request has it only together with a replica id.
pub(super) fn fetcher_directory(request: &Request) -> Option<DirectoryId> {
    let directory = match request {
        Request::Fetch(fetch) => fetch.topics.first()?.partitions.first()?.replica_directory_id,
        Request::FetchSnapshot(fetch) => {
            fetch.topics.first()?.partitions.first()?.replica_directory_id
        }
        _ => return None,
    };
    directory.non_zero().map(DirectoryId)
}

impl RecoveryChecks {
    pub(super) fn set_registration_offset(&mut self, replica: NodeId, offset: Offset) {
        self.registrations.insert(replica, offset);
    }

    pub(super) fn refused_brokers(
        &self,
        now: MonoTime,
    ) -> impl Iterator<Item = (ReplicaKey, &str)> {
        let all = self.refused_brokers.iter();
        all.filter(move |(_, (at, _))| now.since(*at) < REFUSAL_RETENTION)
            .map(|(broker, (_, warning))| (*broker, warning.as_str()))
    }

    fn record_refusal(&mut self, now: MonoTime, broker: ReplicaKey, warning: &str) {
        let refused = &mut self.refused_brokers;
        refused.retain(|other, (at, _)| *other != broker && now.since(*at) < REFUSAL_RETENTION);
        if refused.len() < MAX_WARNED_NODES {
            refused.insert(broker, (now, warning.to_owned()));
        }
    }
}

/// The checks, together with the parts of the quorum that they use.
pub(super) struct RecoveryChecker<'a> {
    pub(super) checks: &'a mut RecoveryChecks,
    pub(super) local: &'a LocalReplica,
    pub(super) peers: &'a mut PeerClient,
    pub(super) outbox: &'a mut Outbox,
}

/// Requests of peers.
impl RecoveryChecker<'_> {
    /// The response that refuses a request from before a recovery; `None` if Raft may handle it.
    pub(super) fn refuse_old_request(
        &mut self,
        now: Now,
        request: &rpc::Request,
    ) -> Option<Response> {
        macro_rules! refusal {
            ($response:ident) => {
                Some(Response::from($response { error_code: REFUSAL, ..Default::default() }))
            };
        }
        let first_epoch = self.local.recoveries().last()?.start.epoch;

        match request {
            rpc::Request::Fetch(fetch) => {
                let id = fetch.replica?.id;
                self.checks.refused_brokers.remove(&ReplicaKey::new(id, None));
                let warning = self.reason_to_refuse_fetch(now, id, fetch)?;
                self.warn_about(now, id, warning);
                refusal!(FetchResponse)
            }
            rpc::Request::FetchSnapshot(fetch) => {
                let id = fetch.replica?.id;
                let point = self.first_recovery_after(fetch.id)?;
                point.old_voters.contains(&id).then_some(())?;
                refusal!(FetchSnapshotResponse)
            }
            rpc::Request::Vote(vote) => {
                let id = vote.candidate.id;
                let point = self.first_recovery_after(vote.last)?;
                self.warn_about(now, id, old_controller_warning(now, id, vote.last, point));
                refusal!(VoteResponse)
            }
            rpc::Request::BeginQuorumEpoch(begin)
                if begin.epoch < first_epoch || !self.is_for_this_directory(begin) =>
            {
                refusal!(BeginQuorumEpochResponse)
            }
            rpc::Request::EndQuorumEpoch(end)
                if end.epoch < first_epoch || self.is_news(end.epoch, Some(end.leader)) =>
            {
                refusal!(EndQuorumEpochResponse)
            }
            rpc::Request::UpdateVoter(update) if update.epoch < first_epoch => {
                refusal!(UpdateRaftVoterResponse)
            }
            _ => None,
        }
    }

    /// The response that refuses a broker without an id whose log is newer than the source of a
    /// recovery.
    pub(super) fn refuse_newer_directory(
        &mut self,
        now: Now,
        request: &rpc::Request,
        directory: Option<DirectoryId>,
    ) -> Option<Response> {
        let (rpc::Request::Fetch(fetch), Some(directory)) = (request, directory) else {
            return None;
        };
        let key = ReplicaKey::new(NodeId(-1), Some(directory));
        self.checks.refused_brokers.remove(&key);

        let end = OffsetAndEpoch { offset: fetch.offset, epoch: fetch.last_epoch };
        let point = self.first_recovery_after(end)?;

        // As for a broker with an id, Raft rejects a fetch of another epoch, and names the leader.
        let is_served =
            self.local.raft.role() == Role::Leader && fetch.epoch >= self.local.raft.epoch();
        let is_newer = !point.is_from_backup && point.lacks_records_of(end);
        if fetch.replica.is_some() || !is_served || !is_newer {
            return None;
        }

        let broker = format!("the broker with the directory id {directory}");
        let warning = refused_broker_warning(now, &broker, &newer_log_reason(point), end, point);
        self.checks.record_refusal(now.mono, key, &warning);
        self.warn_about(now, key.id, warning);
        Some(FetchResponse { error_code: REFUSAL, ..Default::default() }.into())
    }

    /// The warning about a fetch that is refused; see the table of the [module](self).
    fn reason_to_refuse_fetch(
        &mut self,
        now: Now,
        id: NodeId,
        fetch: &rpc::FetchRequest,
    ) -> Option<String> {
        let end = OffsetAndEpoch { offset: fetch.offset, epoch: fetch.last_epoch };
        let point = self.first_recovery_after(end)?;
        if point.old_voters.contains(&id) {
            return Some(old_controller_warning(now, id, end, point));
        }

        // Raft rejects these fetches, and names the leader. A broker needs that to register. The
        // broker also saves the epoch, so that a recovery from its directory gets a larger epoch.
        if self.local.raft.role() != Role::Leader || fetch.epoch < self.local.raft.epoch() {
            return None;
        }

        let registration = self.checks.registrations.get(&id);
        let has_restarted = registration.is_some_and(|offset| *offset >= point.start.offset);
        let is_newer = point.lacks_records_of(end);
        let source = point.source;

        let reason = if point.is_from_backup && !has_restarted {
            format!(
                "has not been restarted since the recovery from a backup that ends at {source}, and would \
                 delete the topics that the backup lacks"
            )
        } else if !point.is_from_backup && is_newer {
            newer_log_reason(point)
        } else if fetch.epoch > self.local.raft.epoch() {
            format!("is in epoch {}, which it may have from old controllers", fetch.epoch)
        } else {
            return None;
        };

        let warning = refused_broker_warning(now, &format!("broker {id}"), &reason, end, point);
        self.checks.record_refusal(now.mono, ReplicaKey::new(id, None), &warning);
        Some(warning)
    }

    /// The recovery that a log with that end would have to follow first.
    fn first_recovery_after(&self, end: OffsetAndEpoch) -> Option<&RecoveryPoint> {
        self.local.recoveries().iter().find(|point| point.is_after(end))
    }

    /// Whether the leader knows the directory of this node, which no old voter set contains.
    fn is_for_this_directory(&self, begin: &rpc::BeginQuorumEpochRequest) -> bool {
        let directory = begin.voter.and_then(|voter| voter.directory);
        self.local.raft.kraft_version() == KRaftVersion::STATIC
            || directory == self.local.config.raft.local.directory
    }

    /// Whether Raft would take a larger epoch or another leader from this report.
    fn is_news(&self, epoch: Epoch, leader: Option<NodeId>) -> bool {
        let is_other_leader = leader.is_some() && leader != self.local.raft.leader();
        epoch > self.local.raft.epoch() || (epoch == self.local.raft.epoch() && is_other_leader)
    }

    fn warn_about(&mut self, now: Now, id: NodeId, warning: String) {
        let next_warnings = &mut self.checks.next_warnings;
        next_warnings.retain(|_, due| *due > now.mono);
        if next_warnings.contains_key(&id) || next_warnings.len() >= MAX_WARNED_NODES {
            return;
        }

        next_warnings.insert(id, now.mono + WARNING_INTERVAL);
        self.outbox.warn(warning);
    }
}

/// Adds the last recovery to a response that may be the first that an old controller receives.
pub(super) fn add_recovery_tag(local: &LocalReplica, response: &mut Response) {
    let Some(point) = local.recoveries().last() else {
        return;
    };
    if let Some(tags) = tags_of_error(response) {
        let replaced_ends = point.replaced_logs.iter().map(|log| *log.end());
        let newest_source = replaced_ends.fold(point.source, Ord::max);

        let start = point.start.into();
        let newest_source = newest_source.into();
        LastRecoveryData { start, newest_source, ..Default::default() }.add_to(tags);
    }
}

/// Responses of peers.
impl RecoveryChecker<'_> {
    /// Returns the result of a request as this node may use it, or `None` if it has been taken care
    /// of.
    pub(super) fn check_response_origin(
        &mut self,
        now: Now,
        request: OutboundId,
        peer: &Address,
        peer_log: &PeerLog,
        result: PeerResult,
    ) -> Option<PeerResult> {
        let is_other_quorum =
            peer_log.last_recovery.is_some_and(|theirs| self.check_other_quorum(now, peer, theirs));
        if let Some(theirs) = peer_log.last_recovery
            && !is_other_quorum
            && self.on_peer_recovered(now, peer, theirs, &result)
        {
            return Some(Err(RpcError::Refused(REFUSAL)));
        }
        let Some(first_offset) = self.local.recoveries().last().map(|point| point.start.offset)
        else {
            return Some(result);
        };
        let has_recovered_log = !is_other_quorum && peer_log.start >= Some(first_offset);
        let filter = |result| if has_recovered_log { result } else { Err(RpcError::Disconnected) };

        if let Some((call, held)) = self.checks.unconfirmed.remove(&request) {
            self.outbox.send_to_raft(RaftInput::Response { call, result: filter(held) });
            return None;
        }

        let leadership = result.as_ref().ok().and_then(PeerResponse::leadership);
        let has_news =
            leadership.is_some_and(|reported| self.is_news(reported.epoch, reported.leader));
        match &result {
            Ok(PeerResponse::Fetch(_)) => Some(filter(result)),
            // The next fetch reports the same epoch and leader, and also shows which log the sender
            // has.
            Ok(PeerResponse::FetchSnapshot(_)) if has_news => Some(Err(RpcError::Disconnected)),
            _ if has_news => {
                let probe = self.send_log_probe(now, peer);
                self.checks.unconfirmed.insert(probe, (request, result));
                None
            }
            _ => Some(result),
        }
    }

    /// Whether this is a recovered controller, and the peer may belong to a recovery that has not
    /// continued its log.
    fn check_other_quorum(&mut self, now: Now, peer: &Address, theirs: LastRecovery) -> bool {
        let Some(own) =
            self.local.recoveries().last().filter(|_| self.local.config.raft.is_controller)
        else {
            return false;
        };

        // Recoveries within one second have the same start. The only voter needs no response of a
        // peer, and would stop if it compared their logs.
        let local = self.local.config.raft.local;
        if theirs.start == own.start {
            return self.local.raft.voters().len() == 1 && self.local.raft.voters().contains(local);
        }
        if !own.is_after(theirs.newest_source) {
            return false;
        }

        let warning = format!(
            "the log at {peer} comes from another recovery of this cluster, and is ignored; it continues at {}, \
             and this one at {}; both quorums accept changes, so keep one and stop the controllers of the other",
            theirs.start, own.start
        );
        self.warn_about(now, local.id, warning);
        true
    }

    /// The peer's log was recovered. Returns whether this node stops because of that.
    fn on_peer_recovered(
        &mut self,
        now: Now,
        peer: &Address,
        LastRecovery { start, newest_source }: LastRecovery,
        result: &PeerResult,
    ) -> bool {
        let end = self.local.raft.end_offset_and_epoch();
        if !(RecoveryPoint { start, ..RecoveryPoint::default() }).is_after(end) {
            return false;
        }

        if self.local.config.raft.is_controller {
            let failure =
                NodeFailure::QuorumRecovered { peer: peer.clone(), start, newest_source, end };
            self.outbox.report(QuorumEvent::Fatal(failure));
            return true;
        }
        if matches!(result, Err(RpcError::Refused(REFUSAL))) {
            let warning = format!(
                "the quorum at {peer} was recovered after the loss of its controllers, and does not \
                 replace the log of this node, which ends at {end}; its own log says what to do"
            );
            self.warn_about(now, self.local.config.raft.local.id, warning);
        }
        false
    }

    /// Sends a fetch that the peer rejects at once, with the start of its log.
    fn send_log_probe(&mut self, now: Now, peer: &Address) -> OutboundId {
        let id = self.peers.next_check_id();
        let body = rpc::Request::Fetch(rpc::FetchRequest {
            replica: None,
            epoch: Epoch(0),
            offset: Offset::ZERO,
            last_epoch: Epoch(0),
            max_wait_ms: 0,
            high_watermark: Offset(-1),
            window: 1,
        });
        let timeout = self.local.config.raft.request_timeout;
        self.peers.send_to_peer(
            self.local,
            now,
            PeerRequest { id, to: peer.clone(), body, timeout },
        );
        id
    }
}

fn newer_log_reason(point: &RecoveryPoint) -> String {
    format!("has a newer log than the source of the recovery, which ends at {}", point.source)
}

fn refused_broker_warning(
    now: Now,
    broker: &str,
    reason: &str,
    end: OffsetAndEpoch,
    point: &RecoveryPoint,
) -> String {
    let give_up = "stop that broker, move its __cluster_metadata-0 away, and start it";
    let advice = if can_recover_again(now, end, point) {
        format!(
            "stop the controllers, and recover again with that broker's directory as a source, \
             together with those of all controllers and all other brokers; or, to give up its newer records, {give_up}"
        )
    } else {
        give_up.to_owned()
    };
    format!("{broker} {reason}; it gets no metadata, and its log ends at {end}; {advice}")
}

fn old_controller_warning(
    now: Now,
    id: NodeId,
    end: OffsetAndEpoch,
    point: &RecoveryPoint,
) -> String {
    let source = point.source;
    let advice = if can_recover_again(now, end, point) {
        "its newer records may have been acknowledged; to keep them, stop the controllers, and \
         recover again with that directory as a source, together with those of all controllers \
         and all brokers"
    } else {
        "it can join with a new one"
    };
    format!(
        "controller {id} runs with a directory from before the recovery, and is refused; its log ends \
         at {end}, and the source of the recovery at {source}; stop it, and never start that directory \
         again; {advice}"
    )
}

/// Whether a second recovery would take records from a log with that end.
fn can_recover_again(now: Now, end: OffsetAndEpoch, point: &RecoveryPoint) -> bool {
    point.lacks_records_of(end) && is_replaceable(point.start.epoch, now.wall)
}

/// The tagged fields of a response with an error, if an old controller can get it first.
fn tags_of_error(response: &mut Response) -> Option<&mut UnknownTags> {
    let (has_error, tags) = match response {
        Response::Fetch(body) => {
            let mut partitions = body.responses.iter().flat_map(|topic| &topic.partitions);
            let has_error = partitions.any(|partition| !partition.error_code.is_none());
            (has_error || body.error_code == REFUSAL, &mut body.unknown_tags)
        }
        Response::Vote(body) => (body.error_code == REFUSAL, &mut body.unknown_tags),
        Response::BeginQuorumEpoch(body) => (body.error_code == REFUSAL, &mut body.unknown_tags),
        Response::EndQuorumEpoch(body) => (body.error_code == REFUSAL, &mut body.unknown_tags),
        _ => return None,
    };
    has_error.then_some(tags)
}
