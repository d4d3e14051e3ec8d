//! The simulator passes the key-value store, and finds the usual mistakes in variants of it.

use quorate_sim::InvariantViolation;

use super::*;

const KEEPS_ITS_START: u8 = 1;
const NEVER_REBUILDS: u8 = 3;
const INSTALLS_NO_VALUES: u8 = 4;
const SKIPS_SYNC_OF_CHECKPOINT: u8 = 5;

struct Faulty<const MISTAKE: u8>;

impl<const MISTAKE: u8> Replication for Faulty<MISTAKE> {
    type Storage = Store;
    type Log = Log;

    fn new_storage(files: Arc<dyn Vfs>) -> Self::Storage {
        Store::new_storage(files)
    }

    fn with_replica<T>(
        store: &mut Self::Storage,
        id: PartitionId,
        action: impl FnOnce(&mut PartitionReplica<Log>) -> T,
    ) -> Option<T> {
        Store::with_replica(store, id, action)
    }

    fn append(
        store: &mut Self::Storage,
        id: PartitionId,
        write: ClientWrite,
    ) -> Result<AppendedEntry, ErrorCode> {
        Store::append(store, id, write)
    }

    fn decode(data: &Bytes) -> Option<ClientWrite> {
        Store::decode(data)
    }

    fn apply(store: &mut Self::Storage, id: PartitionId) -> Option<(LogPosition, String)> {
        // This store remembers only an offset, and so does not notice a truncation.
        if MISTAKE == NEVER_REBUILDS {
            let Partition { replica, state } = store.partitions.get_mut(&id)?;
            state.applied.offset = state.applied.offset.min(replica.high_watermark());
            state.applied.last_epoch = replica.log().epoch_at(Offset(state.applied.offset.0 - 1));
        }
        Store::apply(store, id)
    }

    fn trim(store: &mut Self::Storage, id: PartitionId, offset: Offset) {
        let Partition { replica, state } = store.partitions.get_mut(&id).unwrap();
        let _ = match MISTAKE {
            KEEPS_ITS_START => replica.save_checkpoint(state.applied, |log| {
                log.entries.retain(|entry| entry.end >= state.applied.offset);
                log.store_checkpoint(state)
            }),
            NEVER_REBUILDS => Ok(()),
            SKIPS_SYNC_OF_CHECKPOINT => {
                let keep_in_memory = |log: &mut Log| {
                    log.checkpoint = state.clone();
                    Ok(())
                };
                replica
                    .save_checkpoint(state.applied, keep_in_memory)
                    .and_then(|()| replica.trim(offset))
            }
            _ => return Store::trim(store, id, offset),
        };
    }

    fn read_snapshot(store: &mut Self::Storage, id: PartitionId) -> Option<(LogPosition, Bytes)> {
        Store::read_snapshot(store, id)
    }

    fn install_snapshot(
        store: &mut Self::Storage,
        id: PartitionId,
        needed: NeededSnapshot,
        applied: LogPosition,
        mut bytes: Bytes,
    ) -> Result<(), ErrorCode> {
        if MISTAKE == INSTALLS_NO_VALUES {
            bytes = serde_json::to_vec(&State { applied, ..State::default() }).unwrap().into();
        }
        Store::install_snapshot(store, id, needed, applied, bytes)
    }
}

/// The first violation of a store with this mistake. The correct store must pass the same seed.
fn first_violation<const MISTAKE: u8>() -> InvariantViolation {
    for seed in 1..=20 {
        let report = data::run::<Faulty<MISTAKE>>(seed, RunOptions::default());
        if let Some(violation) = report.violation {
            println!("seed {seed}: {violation}");
            assert_eq!(data::run::<Store>(seed, RunOptions::default()).violation, None);
            return violation;
        }
    }
    panic!("no history has found the mistake");
}

fn check_histories(seeds: std::ops::Range<u64>) {
    let mut snapshots = 0;
    for seed in seeds {
        let mut options = RunOptions::default();
        options.has_unsafe_settings = seed % 2 == 0;
        let report = data::run::<Store>(seed, options);
        assert!(report.violation.is_none(), "{report}");
        snapshots += report.stats.snapshots;
    }
    assert!(snapshots > 0);
}

#[test]
fn the_replicas_have_equal_states_under_faults() {
    check_histories(1..2);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_the_replicas_have_equal_states_under_faults_with_more_seeds() {
    check_histories(2..10);
}

#[test]
fn a_store_that_removes_entries_without_moving_its_start_is_found() {
    let violation = first_violation::<KEEPS_ITS_START>().to_string();
    assert!(
        violation.contains("without gaps") || violation.contains("lacks the offsets"),
        "{violation}"
    );
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_store_that_never_rebuilds_its_state_is_found() {
    let violation = first_violation::<NEVER_REBUILDS>();
    assert!(violation.invariant.contains("the same state"), "{violation}");
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_store_that_loses_the_values_of_a_snapshot_is_found() {
    let violation = first_violation::<INSTALLS_NO_VALUES>();
    assert!(violation.invariant.contains("the same state"), "{violation}");
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_store_that_trims_before_its_checkpoint_is_durable_is_found() {
    let violation = first_violation::<SKIPS_SYNC_OF_CHECKPOINT>();
    assert!(violation.detail.contains("does not contain its checkpoint"), "{violation}");
}

#[test]
fn the_log_conforms_on_real_files() {
    let directory = tempfile::tempdir().unwrap();
    conformance::ReplicaLogSuite::<Log>::new()
        .cases(3)
        .checkpoints(|log, applied| log.store_checkpoint(&State { applied, ..State::default() }))
        .check(|name| {
            Log::open(Arc::new(quorate::storage::vfs::OsVfs), directory.path().join(name))
        })
        .unwrap();
}

#[test]
fn a_deposed_leader_serves_no_stale_value() {
    use quorate::storage::vfs::MemVfs;
    use quorate::types::{MonoTime, NodeId, Uuid};

    let id = PartitionId::new(TopicId(Uuid::ZERO), 0);
    let directory = conformance::directory("/data", false);
    let [a, b] = [NodeId(1), NodeId(2)];
    let assignment = |node, isr: &[NodeId], epoch| {
        conformance::assignment(id, &directory, node, isr, LeaderEpoch(epoch))
    };
    let [mut leader, mut follower] = [a, b].map(|node| {
        let files = MemVfs::new();
        files.create_dir_all(directory.path()).unwrap();
        let mut store = Store::new_storage(Arc::new(files));
        store.assign(&assignment(node, &[a, b], 0)).unwrap();
        store.partitions.remove(&id).unwrap()
    });

    let early = leader.replica.begin_read().unwrap();
    let (_, echo) = leader.replica.take_leadership_checks(MonoTime::ZERO)[0];
    assert!(follower.replica.confirms(echo));

    // The echo is still on its way when the follower takes over, and acknowledges a write.
    follower.replica.assign(&assignment(b, &[b], 1));
    drop(follower.replica.append("put key new".into()).unwrap());
    let late = leader.replica.begin_read().unwrap();
    let (_, check) = leader.replica.take_leadership_checks(MonoTime::ZERO)[0];
    assert!(!follower.replica.confirms(check));

    leader.replica.on_leadership_confirmed(b, echo);
    assert!(leader.latest_state(early).unwrap().is_some());
    assert!(leader.latest_state(late).unwrap().is_none());

    leader.replica.assign(&assignment(a, &[a], 2));
    assert_eq!(leader.latest_state(late).err(), Some(ErrorCode::NotLeaderOrFollower));

    let read = follower.replica.begin_read().unwrap();
    assert_eq!(follower.latest_state(read).unwrap().unwrap().values["key"], "new");
}
