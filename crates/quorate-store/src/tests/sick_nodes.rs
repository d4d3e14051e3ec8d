//! What the core does while a disk hangs, callers give up, or a copy chases the writers.

use super::*;

fn read_any() -> StoreRequest {
    StoreRequest::Read { freshness: Freshness::Any, from: Offset(0), max_bytes: 1 }
}

impl Cluster {
    pub(super) fn run_jobs(&mut self, id: i32, jobs: impl IntoIterator<Item = StoreJob>) {
        let now = self.now;
        jobs.into_iter().for_each(|job| self.node(id).core.on_job_done(now, job.run()));
    }

    /// Drives a node once, and returns the jobs that it begins, without running them.
    pub(super) fn take_jobs(&mut self, id: i32) -> Vec<StoreJob> {
        let now = self.now;
        self.node(id).core.drive(now, WallTime(0));
        let mut jobs = Vec::new();
        while let Some(output) = self.node(id).core.poll() {
            match output {
                StoreOutput::Respond { request, result } => {
                    assert_eq!(self.responses.insert(request, result), None);
                }
                StoreOutput::Run(job) => jobs.push(job),
                StoreOutput::Send { .. } | StoreOutput::Connect(_) => {}
            }
        }
        jobs
    }
}

#[test]
fn the_thread_of_the_node_touches_no_file_to_replicate_a_write() {
    let mut cluster = Cluster::new(&[A, B]);
    let before = [A, B].map(|node| cluster.node(node).files.files());
    cluster.nodes.values_mut().for_each(|node| node.is_disk_slow = true);
    cluster.write(A, id(1, 1), "x");
    assert_eq!(cluster.end(B), 1);
    assert!([A, B].map(|node| cluster.node(node).files.files()) == before);
}

#[test]
fn requests_time_out_while_their_replica_is_in_a_job_that_hangs() {
    let mut cluster = Cluster::new(&[A]);
    cluster.commit(A, id(1, 1), "x");
    let read = cluster.send(A, read_any());

    // A round that finds the replica locked becomes a job.
    let replica = cluster.node(A).storage.replicas().get(partition()).unwrap();
    let hung = replica.try_lock().map(|_locked| cluster.take_jobs(A)).unwrap();
    let write = cluster.write(A, id(1, 2), "y");

    cluster.advance(9900);
    assert!(cluster.is_waiting(read) && cluster.is_waiting(write));
    cluster.advance(100);
    assert_eq!(
        [read, write].map(|it| cluster.error(it)),
        [const { Some(StoreError::TimedOut) }; 2]
    );

    cluster.run_jobs(A, hung);
    cluster.advance(100);
    assert_eq!(cluster.end(A), 1, "the expired write has been stored");
}

#[test]
fn dropped_requests_cost_no_job_and_waiting_reads_let_a_write_pass() {
    let mut cluster = Cluster::new(&[A]);
    cluster.commit(A, id(1, 1), "x");
    cluster.advance(300);
    (0..1000).for_each(|_| _ = cluster.send(A, read_any()));
    cluster.send(A, StoreRequest::Write(id(1, 2), "y".into()));
    cluster.callers.values().for_each(StoreCaller::give_up);
    assert!(cluster.take_jobs(A).is_empty());

    let reads = Vec::from_iter((0..1000).map(|_| cluster.send(A, read_any())));
    let hung = cluster.take_jobs(A);
    cluster.commit(A, id(1, 3), "z");
    assert!(reads.iter().all(|read| cluster.is_waiting(*read)));

    cluster.run_jobs(A, hung);
    cluster.settle();
    assert!(reads.iter().all(|read| cluster.data(*read)[0] == "x"));
}

#[test]
fn a_topic_whose_syncs_hang_leaves_jobs_to_the_other_topics() {
    let mut cluster = Cluster::new(&[A]);
    let node = cluster.node(A);
    for index in 0..2 * MAX_JOBS as i32 {
        let hung = partition_id(2, index);
        let isr = [NodeId(A)];
        let assigned = conformance::assignment(hung, &node.directory, isr[0], &isr, LeaderEpoch(0));
        node.storage.assign(&assigned).unwrap();
        let caller = StoreCaller::new(1000 + index as u64);
        node.core.request(MonoTime::ZERO, caller, hung, StoreRequest::Write(id(1, 1), "x".into()));
    }
    assert!(cluster.take_jobs(A).iter().any(StoreJob::is_sync));
    cluster.commit(A, id(1, 1), "of another topic");
}

#[test]
fn a_copy_outruns_writers_that_fill_each_batch() {
    let mut cluster = Cluster::new(&[A, B]);
    cluster.node(B).is_disk_slow = true;
    let entry = Bytes::from(vec![7; MAX_ENTRY_BYTES]);

    // The follower misses some batches. Afterwards, it syncs only once for each batch.
    cluster.epoch += 1;
    cluster.assign(A, &[A]);
    (0..3).for_each(|sequence| _ = cluster.commit(A, id(1, sequence), entry.clone()));
    cluster.elect(&[A, B]);
    let mut lags = Vec::new();
    for sequence in 3..7 {
        let appended = encode_write(id(1, sequence), WallTime(0), &entry);
        let replicas = cluster.node(A).storage.replicas().clone();
        replicas.with_replica(partition(), |it| drop(it.append(appended).unwrap()));
        let syncs = std::mem::take(&mut cluster.node(B).jobs);
        cluster.run_jobs(B, syncs);
        cluster.settle();
        lags.push(cluster.end(A) - cluster.end(B));
    }
    assert!(lags.last() <= Some(&1), "{lags:?}");
}

#[test]
fn a_follower_whose_job_hangs_takes_its_next_role_later_and_still_confirms_reads() {
    let mut cluster = Cluster::new(&[A, B]);
    cluster.commit(A, id(1, 1), "x");
    let replica = cluster.node(B).storage.replicas().get(partition()).unwrap();
    let locked = replica.lock();
    cluster.epoch += 1;
    [A, B].into_iter().for_each(|node| cluster.assign(node, &[A, B]));

    let read = cluster.send(
        A,
        StoreRequest::Read { freshness: Freshness::Latest, from: Offset(1), max_bytes: 1 },
    );
    cluster.drive(A);
    cluster.deliver();
    while let Some(StoreOutput::Send { to, message, .. }) = cluster.node(B).core.poll() {
        cluster.messages.push((B, to, message));
    }
    cluster.deliver();
    cluster.drive(A);
    assert!(cluster.data(read).is_empty());

    drop(locked);
    cluster.commit(A, id(1, 2), "y");
}

#[test]
fn a_follower_drops_a_batch_that_finds_no_room_and_fetches_it_again() {
    let mut cluster = Cluster::new(&[A, B]);
    cluster.commit(A, id(1, 1), "x");
    cluster.node(B).files.set_space_left(Some(10));
    let write = cluster.write(A, id(1, 2), "y");
    cluster.advance(1000);
    assert!(cluster.is_waiting(write));

    cluster.node(B).files.set_space_left(None);
    cluster.advance(1000);
    cluster.token(write);

    // The stop is clean although the last batch has found no room.
    cluster.node(B).files.set_space_left(Some(10));
    cluster.write(A, id(1, 3), "z");
    let TestNode { storage, directory, .. } = cluster.node(B);
    storage.close(directory).unwrap();
    assert!(directory.is_intact());
    assert_eq!(cluster.end(B), 2);
}

#[test]
fn after_a_suspend_of_all_machines_a_write_is_retriable_until_the_clocks_agree() {
    const HOUR_MS: i64 = 3_600_000;
    let mut cluster = Cluster::new(&[A, B, C]);

    // The monotonic clocks do not count a suspend.
    cluster.nodes.values_mut().for_each(|node| node.clock_error_ms = HOUR_MS);
    let current = WriteId { time: WallTime(HOUR_MS), ..id(1, 1) };
    let ahead = WriteId { time: WallTime(2 * HOUR_MS), ..id(2, 1) };

    // The first heartbeat is compared with what the other nodes have reported before the suspend.
    for ahead_ms in [HOUR_MS, 0] {
        let write = cluster.write(A, current, "a");
        assert_eq!(cluster.error(write), Some(StoreError::Unavailable));
        let write = cluster.write(A, ahead, "b");
        assert_eq!(cluster.error(write), Some(StoreError::IdInFuture));
        cluster.judge_clock(A, ahead_ms, 0);
    }
    assert_eq!(cluster.commit(A, current, "a").offset, Offset(0));
}
