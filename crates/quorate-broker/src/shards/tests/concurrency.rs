//! How many calls run at a time, and what happens to the calls that wait.

use super::*;

#[test]
fn timeouts_quarter_the_limit_and_only_fast_successes_raise_it() {
    let mut worker = Worker::new(8);
    worker.set_phases(0..30, OPENING);
    let calls = worker.start_calls();
    worker.pass_ms(1);
    worker.finish(&calls[0]);
    assert_eq!(worker.heartbeat(0), [ShardReport::OPENED]);

    // One call has succeeded, so the storage works, and the waiting shards are not given back.
    assert_eq!(worker.time_out(), [ShardReport::FAILED; 7]);
    calls[1..].iter().for_each(|call| worker.fail(call));

    for (limit, duration_ms) in [(2, CALL_TIMEOUT_MS / 3), (2, 0), (4, 0), (8, 0)] {
        let calls = worker.start_calls();
        assert_eq!(calls.len(), limit);
        worker.pass_ms(duration_ms);
        calls.iter().for_each(|call| worker.finish(call));
        worker.heartbeat(0);
    }
}

#[test]
fn a_call_that_times_out_alone_keeps_the_limit() {
    let mut worker = Worker::new(4);
    worker.set_phase(0, OPENING);
    worker.start_calls();
    worker.time_out();

    worker.set_phases(1..9, OPENING);
    assert_eq!(worker.start_calls().len(), 4);
}

#[test]
fn retries_have_their_own_share_of_a_lowered_limit_but_not_of_the_maximum() {
    for (has_timed_out, started) in [(false, &[6, 7, 8, 4][..]), (true, &[6, 4])] {
        let mut worker = Worker::new(4);
        worker.set_phases(0..9, ShardPhase::Open { owner: OTHER });
        if has_timed_out {
            worker.set_phases(0..4, OPENING);
            worker.start_calls();
            worker.time_out();
        }

        worker.write_failure(4, &[]);
        worker.write_failure(5, &[]);
        worker.set_phases(4..9, OPENING);
        let calls = worker.start_calls();
        assert_eq!(Vec::from_iter(calls.iter().map(|call| call.shard().index())), started);
    }
}

#[test]
fn warm_ups_are_limited_and_pause_while_opens_are_queued() {
    let mut worker = Worker::new(1);
    worker.set_phases(0..3, PREPARING);
    let [prepare] = &worker.start_calls()[..] else { panic!("one call at a time") };
    assert!(worker.time_out().is_empty(), "a warm-up may take longer than other calls");

    worker.finish(prepare);
    worker.set_phases(0..2, OPENING);
    assert_eq!(worker.start_calls().len(), 1);
}

#[test]
fn a_waiting_close_is_given_up_only_after_two_rounds_of_timeouts() {
    let mut worker = Worker::new(1);
    let _grants = [0, 1, 2].map(|index| worker.open(index));
    worker.set_phases(0..3, CLOSING);

    for count in [1, 2] {
        worker.start_calls();
        assert_eq!(worker.time_out(), vec![ShardReport::FAILED; count]);
    }
}

#[test]
fn a_warm_up_that_times_out_is_reported_once_and_fails_no_waiting_open() {
    let mut worker = Worker::new(1);
    worker.set_phase(0, PREPARING);
    let prepare = worker.next_call().unwrap();
    worker.set_phase(1, OPENING);

    worker.pass_ms(WorkerConfig::default().prepare_timeout.as_millis() as u64);
    worker.fail(&prepare);
    assert_eq!(worker.heartbeat(0), [ShardReport::PREPARE_FAILED]);
}
