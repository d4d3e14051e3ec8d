//! Batches that wait for the writers of the last batch.

use super::*;

const STEP: Duration = Duration::from_micros(100);
const SYNC_TIME: Duration = Duration::from_millis(4);

/// Lets each writer begin a write so long after its last one has ended, for half a second. Returns
/// the time of each write in the second half.
fn latencies(pauses: impl IntoIterator<Item = Duration>) -> Vec<Duration> {
    let mut cluster = Cluster::new(&[A]);
    let began = cluster.now;
    let mut writers = Vec::from_iter(pauses.into_iter().map(|pause| (pause, began + pause, None)));
    let (mut latencies, mut running) = (Vec::new(), Vec::new());
    for step in 1..5000 {
        cluster.now = cluster.now + STEP;
        let now = cluster.now;
        let ended = running.extract_if(.., |job: &mut StoreJob| job.began + SYNC_TIME <= now);
        cluster.run_jobs(A, ended);

        for (number, (pause, at, request)) in (1..).zip(&mut writers) {
            if let Some(written) = request.take_if(|request| !cluster.is_waiting(*request)) {
                cluster.token(written);
                latencies.extend((step > 2500).then(|| now.since(*at)));
                *at = now + *pause;
            }
            if request.is_none() && *at <= now {
                *request = Some(cluster.send(A, StoreRequest::Write(id(number, step), "w".into())));
            }
        }
        running.extend(cluster.take_jobs(A));
    }
    latencies
}

#[test]
fn busy_writers_share_one_sync_instead_of_waiting_for_two() {
    let longest = latencies((1..=7).map(|number| STEP * number)).into_iter().max().unwrap();
    assert!(longest < SYNC_TIME * 3 / 2, "{longest:?}");
}

#[test]
fn nobody_waits_for_writers_that_pause() {
    let alone = latencies([STEP]).into_iter().max().unwrap();
    assert!(alone <= SYNC_TIME + STEP, "{alone:?}");

    // A write waits at most for the running sync and its own.
    let pausing = (0..20).map(|number| SYNC_TIME + STEP * 7 * number);
    let longest = latencies(pausing).into_iter().max().unwrap();
    assert!(longest <= 2 * SYNC_TIME + STEP, "{longest:?}");
}
