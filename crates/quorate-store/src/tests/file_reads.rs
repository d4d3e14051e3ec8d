//! Reads from the files, which run beside their replica and yield to the commits.

use super::*;

const ENTRY_BYTES: usize = 10_000;
const JOB_TIME: Duration = Duration::from_millis(2);

/// One node with 2 MB of entries.
fn with_old_entries() -> Cluster {
    let mut cluster = Cluster::new(&[A]);
    (1..=200).for_each(|n| _ = cluster.commit(A, id(1, n), vec![n as u8; ENTRY_BYTES]));
    cluster.advance(300);
    cluster
}

/// Lets consumers read from the beginning again and again for five seconds, beside a write every
/// so many milliseconds. Returns the share of the time that their jobs have taken, and the longest
/// wait for a response.
fn consume(consumers: usize, write_interval_ms: u64) -> (f64, Duration) {
    let mut cluster = with_old_entries();
    let began = cluster.now;
    let mut requests = vec![(cluster.send(A, StoreRequest::Next(None)), began)];
    requests.resize_with(consumers, || (cluster.send(A, StoreRequest::Next(None)), began));

    let (mut used, mut longest, mut running) = (Duration::ZERO, Duration::ZERO, Vec::new());
    for millis in 1..=5000 {
        cluster.now = began + Duration::from_millis(millis);
        let now = cluster.now;
        let ended = running.extract_if(.., |job: &mut StoreJob| job.began + JOB_TIME <= now);
        cluster.run_jobs(A, ended);
        let write = (millis % write_interval_ms == 0)
            .then(|| cluster.send(A, StoreRequest::Write(id(2, millis), "w".into())));

        while let jobs = cluster.take_jobs(A)
            && !jobs.is_empty()
        {
            let (paced, others): (Vec<_>, _) = jobs.into_iter().partition(|job| job.is_paced);
            used += JOB_TIME * paced.len() as u32;
            running.extend(paced);
            cluster.run_jobs(A, others);
        }
        write.inspect(|write| _ = cluster.token(*write));

        for (request, since) in &mut requests {
            longest = longest.max(now.since(*since));
            if !cluster.is_waiting(*request) {
                assert_eq!(cluster.data(*request)[0], vec![1; ENTRY_BYTES]);
                cluster.responses.remove(request);
                (*request, *since) = (cluster.send(A, StoreRequest::Next(None)), now);
            }
        }
    }
    (used.as_secs_f64() / 5.0, longest)
}

#[test]
fn consumers_that_catch_up_leave_most_of_the_time_to_writers_and_all_make_progress() {
    let (share, longest) = consume(1000, 1);
    assert!((0.05..0.2).contains(&share), "{share}");
    assert!(longest < Duration::from_secs(1), "{longest:?}");
}

#[test]
fn a_rare_write_hardly_slows_a_consumer() {
    let (alone, beside) = (consume(1, u64::MAX).0, consume(1, 500).0);
    assert!(alone > 0.5 && beside > 0.9 * alone, "{alone} {beside}");
}

#[test]
fn consumers_that_catch_up_delay_neither_one_that_keeps_up_nor_the_read_of_one_entry() {
    let mut cluster = with_old_entries();
    let old = cluster.send(A, StoreRequest::Next(None));
    let _hung = cluster.take_jobs(A);

    let recent = cluster.read(A, Freshness::Any, 198);
    let read = StoreRequest::Read { freshness: Freshness::Any, from: Offset(3), max_bytes: 1 };
    let single = cluster.send(A, read);
    cluster.settle();
    assert_eq!(cluster.data(recent), [vec![199; ENTRY_BYTES], vec![200; ENTRY_BYTES]]);
    assert_eq!(cluster.data(single), [vec![4; ENTRY_BYTES]]);
    assert!(cluster.is_waiting(old));
}

#[test]
fn a_read_beside_a_forced_election_returns_neither_lost_nor_uncommitted_entries() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.commit(A, id(1, 1), "kept");
    cluster.advance(100);
    cluster.elect(&[A]);
    cluster.commit(A, id(1, 2), "lost");

    let lost = cluster.log(A, |log| log.plan_read(Offset(1)..Offset(2), 100).unwrap().run());
    assert!(lost.len() == 1 && cluster.log(A, |log| log.has_all(&lost)));
    let read = StoreRequest::Read { freshness: Freshness::Any, from: Offset(1), max_bytes: 100 };
    let read = cluster.send(A, read);
    let late = cluster.take_jobs(A);

    // The place of the lost entry gets one of the same size, which C does not acknowledge.
    cluster.elect(&[B, C, A]);
    cluster.node(C).is_disk_slow = true;
    cluster.write(B, id(2, 1), "next");
    assert_eq!(cluster.end(A), 2);
    assert!(!cluster.log(A, |log| log.has_all(&lost)));

    cluster.run_jobs(A, late);
    cluster.settle();
    assert_eq!(cluster.data(read), [""; 0]);
}

#[test]
fn a_consumer_overtakes_writers_that_are_faster_than_its_share() {
    let mut cluster = with_old_entries();
    let (mut request, mut token) = (cluster.send(A, StoreRequest::Next(None)), None);
    let mut running = Vec::new();
    for step in 1..=200 {
        cluster.now = cluster.now + JOB_TIME;
        cluster.run_jobs(A, std::mem::take(&mut running));
        cluster.send(A, StoreRequest::Write(id(2, step), vec![0; 100_000].into()));
        while let jobs = cluster.take_jobs(A)
            && !jobs.is_empty()
        {
            let (paced, others): (Vec<_>, _) = jobs.into_iter().partition(|job| job.is_paced);
            running.extend(paced);
            cluster.run_jobs(A, others);
        }

        if let Some(Ok(StoreResponse::Entries(entries))) = cluster.responses.remove(&request) {
            token = entries.last().map(|entry| entry.token);
            request = cluster.send(A, StoreRequest::Next(token));
        }
    }
    assert!(token.unwrap().offset.0 > cluster.end(A) - 10, "{token:?}");
}
