//! What a driver sends and stores is enough for a restart. The crate `quorate` has the golden files
//! of the serde forms.

use quorate_raft::{
    Config, ElectionState, LogSummary, PersistentState, PersistentStateError, Raft, RaftBatch,
    RaftOutput,
};
use quorate_types::{Epoch, ErrorCode, MonoTime, Offset, OffsetAndEpoch, Rng, Uuid, VoterSet};

use crate::node::replica_key;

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
