//! A sample of each type and variant that has a serde form.

use std::time::Duration;

use bytes::Bytes;
use quorate::broker::replicas::{
    EpochEnd, FetchedData, LeadershipCheck, LogEntry, LogPosition, ReplicaFetchRequest,
    ReplicaFetchResponse,
};
use quorate::metadata::PartitionId;
use quorate::raft::rpc::*;
use quorate::raft::{DiskReplacement, ElectionState, OutboundId, RaftBatch};
use quorate::types::{
    BrokerEpoch, ControlRecord, DirectoryId, Endpoint, Epoch, EpochStart, ErrorCode, KRaftVersion,
    LeaderEpoch, NodeId, Offset, OffsetAndEpoch, RecoveryPoint, ReplicaKey, TopicId, Uuid,
    VersionRange, Voter, VoterSet, WallTime,
};

use crate::Forms;

const EPOCH: Epoch = Epoch(3);
const END: OffsetAndEpoch = OffsetAndEpoch { offset: Offset(40), epoch: Epoch(2) };
const VERSIONS: VersionRange = VersionRange { min: 0, max: 1 };

fn replica(id: u8) -> ReplicaKey {
    ReplicaKey::new(NodeId(id.into()), Some(DirectoryId(Uuid::from_bytes([id; 16]))))
}

fn endpoints() -> Vec<Endpoint> {
    vec![Endpoint { name: "RAFT".into(), host: "a".into(), port: 9093 }]
}

fn voter() -> Voter {
    Voter { directory: replica(1).directory, endpoints: endpoints(), kraft_versions: VERSIONS }
}

fn leadership() -> LeaderAndEpoch {
    LeaderAndEpoch { epoch: EPOCH, leader: Some(NodeId(1)), endpoints: endpoints() }
}

fn data_batch() -> RaftBatch<Bytes> {
    RaftBatch::data(Offset(40), 2, EPOCH, Bytes::from_static(b"xy"))
}

pub(crate) fn raft_requests(forms: &mut Forms) {
    let vote = VoteRequest {
        voter: Some(replica(1)),
        candidate: replica(2),
        epoch: EPOCH,
        last: END,
        pre_vote: true,
    };
    let begin = BeginQuorumEpochRequest {
        voter: Some(replica(2)),
        leader: NodeId(1),
        epoch: EPOCH,
        endpoints: endpoints(),
    };
    let end = EndQuorumEpochRequest {
        leader: NodeId(1),
        epoch: EPOCH,
        successors: vec![replica(2)],
        endpoints: endpoints(),
    };
    forms.check("Request::Vote", Request::Vote(vote));
    forms.check("Request::BeginQuorumEpoch", Request::BeginQuorumEpoch(begin));
    forms.check("Request::EndQuorumEpoch", Request::EndQuorumEpoch(end));

    let fetch = FetchRequest {
        replica: Some(replica(2)),
        epoch: EPOCH,
        offset: END.offset,
        last_epoch: END.epoch,
        max_wait_ms: 500,
        high_watermark: Offset(39),
        window: 16,
    };
    let chunk = FetchSnapshotRequest {
        replica: Some(replica(2)),
        epoch: EPOCH,
        id: END,
        position: 100,
        max_bytes: 200,
    };
    forms.check("Request::Fetch", Request::Fetch(fetch));
    forms.check("Request::FetchSnapshot", Request::FetchSnapshot(chunk));

    let add =
        AddVoterRequest { voter: replica(2), endpoints: endpoints(), ack_when_committed: true };
    let remove = RemoveVoterRequest { voter: replica(2), replacement: Some(voter()) };
    let update = UpdateVoterRequest {
        epoch: EPOCH,
        voter: replica(2),
        endpoints: endpoints(),
        kraft_versions: VERSIONS,
    };
    forms.check("Request::AddVoter", Request::AddVoter(add));
    forms.check("Request::RemoveVoter", Request::RemoveVoter(remove));
    forms.check("Request::UpdateVoter", Request::UpdateVoter(update));

    forms.check("Request::DescribeQuorum", Request::DescribeQuorum);
    forms.check("Request::TransferLeader", Request::TransferLeader(Some(NodeId(2))));
    forms.check("Request::ApiVersions", Request::ApiVersions);
    forms.check("OutboundId", OutboundId(7));
}

pub(crate) fn raft_responses(forms: &mut Forms) {
    let error = ErrorCode::FencedLeaderEpoch;
    let epoch = QuorumEpochResponse { error, leadership: leadership() };
    let change = VoterChangeResponse::new(ErrorCode::DuplicateVoter, "why");
    let fetch = |body| {
        Response::Fetch(FetchResponse {
            error: ErrorCode::None,
            leadership: leadership(),
            high_watermark: Some(Offset(41)),
            log_start: Offset(5),
            max_bytes: 200,
            body,
            max_window: 16,
        })
    };
    let chunk = FetchSnapshotResponse {
        error: ErrorCode::None,
        leadership: leadership(),
        id: END,
        size: 300,
        position: 100,
        max_bytes: 200,
    };
    let status = ReplicaStatus {
        replica: replica(2),
        log_end: Some(Offset(41)),
        time_since_last_fetch: Some(Duration::from_millis(1500)),
        time_since_last_caught_up: None,
    };
    let quorum = DescribeQuorumResponse {
        error: ErrorCode::None,
        leadership: leadership(),
        high_watermark: Some(Offset(41)),
        voters: vec![status.clone()],
        observers: vec![status],
        nodes: vec![(NodeId(1), endpoints())],
    };
    let transfer = TransferLeaderResponse { error, message: None, successor: Some(NodeId(2)) };

    for (name, response) in [
        ("Vote", Response::Vote(VoteResponse { error, leadership: leadership(), granted: true })),
        ("BeginQuorumEpoch", Response::BeginQuorumEpoch(epoch.clone())),
        ("EndQuorumEpoch", Response::EndQuorumEpoch(epoch.clone())),
        ("Fetch, Nothing", fetch(FetchResult::Nothing)),
        ("Fetch, Records", fetch(FetchResult::Records(Offset(40)..Offset(42)))),
        ("Fetch, Diverging", fetch(FetchResult::Diverging(END))),
        ("Fetch, Snapshot", fetch(FetchResult::Snapshot(END))),
        ("FetchSnapshot", Response::FetchSnapshot(chunk)),
        ("DescribeQuorum", Response::DescribeQuorum(quorum)),
        ("AddVoter", Response::AddVoter(change.clone())),
        ("RemoveVoter", Response::RemoveVoter(change)),
        ("UpdateVoter", Response::UpdateVoter(epoch)),
        ("TransferLeader", Response::TransferLeader(transfer)),
        (
            "ApiVersions",
            Response::ApiVersions(ApiVersionsResponse { error, kraft_versions: Some(VERSIONS) }),
        ),
    ] {
        forms.check(&format!("Response::{name}"), response.clone());

        let read_log = |_| [(2, data_batch())];
        if let Some(response) = response.into_peer_response(read_log, |_| (2, data_batch().payload))
        {
            forms.check(&format!("PeerResponse::{name}"), response);
        }
    }
}

pub(crate) fn raft_storage(forms: &mut Forms) {
    let recovery = RecoveryPoint {
        start: OffsetAndEpoch::new(1000, 100),
        source: END,
        is_from_backup: true,
        old_voters: vec![NodeId(1)],
        replaced_logs: vec![END..=END],
    };
    let records = vec![
        ControlRecord::LeaderChange {
            leader: NodeId(1),
            voters: vec![NodeId(1), NodeId(2)],
            granting: vec![NodeId(1)],
        },
        ControlRecord::KRaftVersion(KRaftVersion::DYNAMIC),
        ControlRecord::Voters(VoterSet::default().with_voter(NodeId(1), voter())),
        ControlRecord::SnapshotHeader {
            last_contained_log_timestamp: WallTime(1_700_000_000_000),
            epochs: vec![EpochStart { epoch: EPOCH, offset: Offset(40), checksum: 9 }],
            recoveries: vec![recovery],
        },
        ControlRecord::SnapshotFooter,
    ];
    forms.check("RaftBatch, data", data_batch());
    forms.check("RaftBatch, control", RaftBatch::control(Offset(40), EPOCH, records, Bytes::new()));

    let election = ElectionState {
        epoch: EPOCH,
        leader: Some(NodeId(1)),
        voted: Some(replica(2)),
        incarnation: 7,
    };
    forms.check("ElectionState", election);
    forms.check(
        "DiskReplacement",
        [DiskReplacement::Disabled, DiskReplacement::Enabled, DiskReplacement::InProgress],
    );
}

pub(crate) fn replicas(forms: &mut Forms) {
    let epoch = LeaderEpoch(3);
    let request = ReplicaFetchRequest {
        partition: PartitionId::new(TopicId(Uuid::from_bytes([9; 16])), 4),
        follower: NodeId(2),
        follower_epoch: BrokerEpoch(77),
        leader_epoch: epoch,
        offset: Offset(40),
        last_epoch: Some(LeaderEpoch(2)),
    };
    let entry = LogEntry { offset: Offset(40), end: Offset(42), epoch, data: data_batch().payload };
    let snapshot = LogPosition { offset: Offset(30), last_epoch: Some(epoch) };
    let epoch_end = EpochEnd { epoch, end: Offset(35) };

    for (name, result) in [
        ("Entries", Ok(FetchedData::Entries { entries: vec![entry], high_watermark: Offset(41) })),
        ("Diverged", Ok(FetchedData::Diverged { epoch_end, snapshot })),
        ("Trimmed", Ok(FetchedData::Trimmed { snapshot })),
        ("an error", Err(ErrorCode::NotLeaderOrFollower)),
    ] {
        forms.check(
            &format!("ReplicaFetchResponse, {name}"),
            ReplicaFetchResponse { request, result },
        );
    }

    let check = LeadershipCheck { partition: request.partition, leader_epoch: epoch, number: 5 };
    forms.check("LeadershipCheck", check);
}

pub(crate) fn store(forms: &mut Forms) {
    use quorate::store::{Entry, Freshness, StoreError, Token, WriteId};

    let writer = Uuid::from_bytes([7; 16]);
    let time = quorate::types::WallTime(1_700_000_000_000);
    forms.check("WriteId", WriteId { writer, sequence: 3, time });

    let partition = PartitionId::new(TopicId(Uuid::from_bytes([9; 16])), 4);
    let token = Token { partition, offset: Offset(40), epoch: LeaderEpoch(3) };
    forms.check("Freshness", [Freshness::Latest, Freshness::After(token), Freshness::Any]);

    // The later fields have their defaults here.
    let entry = serde_json::json!({ "offset": 40, "token": token, "data": [1, 2, 3] });
    forms.check("Entry", serde_json::from_value::<Entry>(entry).unwrap());

    let id = WriteId { writer, sequence: 3, time };
    forms.check("Entry, with an id", Entry::new(token, id, time, vec![1, 2, 3].into()));

    use StoreError::*;
    let retriable = [
        NotLeader,
        LeaderChanged,
        NotEnoughReplicas,
        TimedOut,
        Overloaded,
        OutOfSpace,
        Unavailable,
    ];
    forms.check("StoreError, retriable", retriable);
    let expired = Expired { start: Offset(40) };
    let last = [TooLarge { bytes: 5 }, IdSuperseded, IdTooOld, IdInFuture, expired, UnknownToken];
    forms.check("StoreError, final", last);
    forms.check(
        "StoreError, of states",
        [TooManyOpenFiles, StateUnavailable, AlreadyApplied { token }],
    );
}
