//! Replicas in a directory that is out of space.

use bytes::Bytes;
use quorate_types::{DiskSpace, ErrorCode};

use super::replication::{EPOCH, fetch, following, leading, log, pair, replica};
use super::*;
use crate::replicas::write_budget::{Append, Written};
use crate::testing::partition_id;

const OUT_OF_SPACE: DiskSpace = DiskSpace { available_bytes: 19_000, total_bytes: 1_000_000 };

fn fill(replica: &PartitionReplica<impl ReplicaLog>) {
    replica.directory().budget().on_measured(Written::default(), Some(OUT_OF_SPACE));
}

#[test]
fn a_leader_refuses_appends_but_reads_on() {
    let (mut leader, follower) = pair(&[0], &[0]);
    fetch(&mut leader, &follower);
    fill(&leader);
    assert_eq!(leader.append(Bytes::new()).unwrap_err(), ErrorCode::KafkaStorageError);
    assert_eq!(leader.read_committed(Offset::ZERO, 100), Ok(log(&[0])));
    assert!(leader.directory().is_intact());
}

#[test]
fn a_follower_stores_only_the_tail_of_earlier_epochs_and_learns_the_high_watermark() {
    let (mut leader, mut follower) = pair(&[0, 1, EPOCH], &[0]);
    fill(&follower);
    let results = [(); 2].map(|()| follower.handle_fetch_response(fetch(&mut leader, &follower)));
    assert_eq!(results, [Ok(None), Err(ErrorCode::KafkaStorageError)]);
    assert_eq!((follower.log(), follower.high_watermark()), (&log(&[0, 1]), Offset(2)));
    assert!(follower.fetch_request().is_some());
}

#[test]
fn a_follower_that_the_isr_does_not_need_stores_no_tail() {
    let mut leader = replica(log(&[0, 1, 1]), leading(EPOCH));
    fetch(&mut leader, &replica(log(&[0, 1]), following()));

    let mut follower = replica(log(&[0]), following());
    fill(&follower);
    let response = fetch(&mut leader, &follower);
    assert_eq!(follower.handle_fetch_response(response), Err(ErrorCode::KafkaStorageError));
    assert_eq!(follower.log(), &log(&[0]));
}

#[test]
fn the_first_role_of_a_restarted_broker_already_refuses_appends() {
    let mut test = TestReplicas::with_directories(&[1]);
    test.log.add_topic(1, "t").add_partition(1, 0, &[1], &[1]);
    test.apply_metadata();
    while test.storage.replicas.is_empty() {
        let job = test.replicas.poll_job().expect("a job");
        let result = job.run_with_disk(&mut test.storage, |_, _| Ok(Some(OUT_OF_SPACE)));
        test.replicas.on_job_done(MonoTime::ZERO, result);
    }
    let refusal = test.isr_of(partition_id(1, 0)).check_append(false);
    assert_eq!(refusal, Err(ErrorCode::KafkaStorageError));
}

#[test]
fn two_directories_on_one_disk_do_not_both_take_its_free_space() {
    let test = TestReplicas::with_directories(&[1, 2]);
    let directories = Vec::from_iter(test.replicas.directories());
    let space = DiskSpace { available_bytes: 100_000, total_bytes: 1_000_000 };
    let entry = LogEntry { data: vec![0; 60_000].into(), ..log(&[0]).remove(0) };
    let admit = |directory: &&ReplicaDirectory| {
        directory.admit(Append::Entries, std::slice::from_ref(&entry))
    };
    let measure = |directory: &ReplicaDirectory| {
        let mut budget = directory.budget();
        let start = budget.written();
        budget.on_measured(start, Some(space));
    };

    directories.iter().copied().for_each(measure);
    assert_eq!(Vec::from_iter(directories.iter().map(admit)), [true, false]);

    // The second directory has its own disk after all.
    measure(directories[1]);
    assert!(admit(&directories[1]));
}
