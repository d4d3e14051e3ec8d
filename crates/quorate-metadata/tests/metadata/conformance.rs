//! Kafka's metadata conforms to the engine's suite for state machines.

use crate::common::{histories, reload_from_snapshot};
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use quorate_engine::conformance::state_machine::StateSuite;
use quorate_metadata::MetadataStateMachine;
use quorate_protocol::records::VersionedRecord;
use quorate_types::Rng;

/// A random history, in which some records are repeated, so that they may be invalid.
fn random_records(rng: &mut Rng) -> Vec<VersionedRecord> {
    let seed: Vec<u8> = (0..4).flat_map(|_| rng.next_u64().to_be_bytes()).collect();
    let seeded = TestRng::from_seed(RngAlgorithm::ChaCha, &seed);
    let mut runner = TestRunner::new_with_rng(Config::default(), seeded);
    let history = histories(60).new_tree(&mut runner).unwrap().current();
    let mut records = history.records;
    for _ in 0..rng.index(10) {
        let repeated = records[rng.index(records.len())].clone();
        records.insert(1 + rng.index(records.len()), repeated);
    }
    records
}

quorate_engine::state_machine_tests!(
    StateSuite::<MetadataStateMachine>::new(random_records)
        .with_snapshots(reload_from_snapshot)
        .errors_keep_state()
        .histories(50)
);
