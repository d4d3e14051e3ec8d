//! What a driver sends and stores survives serde, and is enough for a restart.

use std::fmt::Debug;

use quorate_raft::rpc::{
    FetchResult, LeaderAndEpoch, PeerFetchResponse, PeerResponse, Request, VoteRequest,
};
use quorate_raft::{
    Config, ElectionState, LogSummary, PersistentState, PersistentStateError, Raft, RaftBatch,
    RaftOutput,
};
use quorate_types::{
    ControlRecord, Epoch, ErrorCode, MonoTime, Offset, OffsetAndEpoch, Rng, Uuid, VoterSet,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::node::replica_key;

#[track_caller]
fn assert_round_trips<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: T) {
    let text = serde_json::to_string(&value).unwrap();
    assert_eq!(serde_json::from_str::<T>(&text).unwrap(), value);

    let mut bytes = Vec::new();
    ciborium::into_writer(&value, &mut bytes).unwrap();
    assert_eq!(ciborium::from_reader::<T, _>(&bytes[..]).unwrap(), value);
}

#[test]
fn messages_and_votes_round_trip_as_text_and_as_bytes() {
    let epoch = Epoch(3);
    let candidate = replica_key(2);
    let last = OffsetAndEpoch::new(i64::MAX, 2);
    assert_round_trips(ElectionState {
        epoch,
        leader: None,
        voted: Some(candidate),
        incarnation: 7,
    });
    assert_round_trips(Request::Vote(VoteRequest {
        voter: None,
        candidate,
        epoch,
        last,
        pre_vote: true,
    }));

    let voters = vec![ControlRecord::Voters(VoterSet::of_ids([1, 2, 3]))];
    let batches = vec![
        RaftBatch::control(Offset(0), epoch, voters, Vec::new()),
        RaftBatch::data(Offset(1), 2, epoch, vec![7u8, 8]),
    ];
    assert_round_trips(PeerResponse::Fetch(PeerFetchResponse {
        error: ErrorCode::Other(12_345),
        leadership: LeaderAndEpoch::default(),
        high_watermark: Some(Offset(1)),
        body: FetchResult::Records(batches),
        has_damaged_batch: false,
        max_window: 1,
    }));
}

/// The index of a variant would change whenever Kafka adds an error code.
#[test]
fn error_codes_and_uuids_have_kafkas_forms() {
    let text = serde_json::to_string(&(ErrorCode::FencedLeaderEpoch, Uuid::METADATA_TOPIC));
    assert_eq!(text.unwrap(), r#"[74,"AAAAAAAAAAAAAAAAAAAAAQ"]"#);
    assert!(serde_json::from_str::<Uuid>(r#""AAAA""#).is_err());
}

#[test]
fn a_node_restarts_from_a_snapshot_and_the_batches_after_it() {
    let snapshot = OffsetAndEpoch::new(10, 2);
    let start = |batches: &[RaftBatch<()>]| {
        let state = PersistentState {
            election: Some(ElectionState { epoch: Epoch(3), ..ElectionState::default() }),
            log: LogSummary::after_snapshot(
                snapshot,
                100,
                None,
                quorate_types::KRaftVersion::STATIC,
                batches,
            )?,
            static_voters: Some(VoterSet::of_ids([1, 2, 3])),
        };
        Raft::<()>::new(Config::new(replica_key(1)), state, Rng::new(1), MonoTime::ZERO)
    };

    assert_eq!(start(&[]).unwrap().end_offset_and_epoch(), snapshot);

    let mut raft = start(&[RaftBatch::data(Offset(10), 5, Epoch(3), ())]).unwrap();
    assert_eq!(raft.poll(), Some(RaftOutput::LoadSnapshot { snapshot }));
    assert_eq!(raft.end_offset_and_epoch(), OffsetAndEpoch::new(15, 3));

    let with_gap = start(&[RaftBatch::data(Offset(11), 5, Epoch(3), ())]);
    assert_eq!(with_gap.err(), Some(PersistentStateError::Uncovered { start: Offset(11) }));
}
