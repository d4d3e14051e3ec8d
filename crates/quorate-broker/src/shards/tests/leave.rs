//! A worker that stops, or runs out of its leave timeout of 25 seconds.

use super::*;

#[test]
fn a_stop_cancels_opens_and_warm_ups_but_no_flush() {
    let mut worker = Worker::new(8);
    worker.open(0);
    for (index, phase) in (0..).zip([CLOSING, OPENING, PREPARING]) {
        worker.set_phase(index, phase);
    }
    let calls = worker.start_calls();

    worker.shards.stop();
    let cancelled = calls.iter().map(|call| call.cancellation.poll(Waker::noop()));
    assert!(cancelled.eq([false, true, true]));

    calls.iter().for_each(|call| worker.fail(call));
    assert_eq!(worker.heartbeat(0), [ShardReport::FAILED, ShardReport::CLOSED]);
    assert!(matches!(worker.complete_call(), Method::Discard));
    assert!(worker.shards.is_closed());
}

#[test]
fn a_leave_lifts_the_limit_after_three_quarters_and_ends_by_naming_the_unflushed_shards() {
    let mut worker = Worker::new(1);
    let grants = [0, 1, 2].map(|index| worker.open(index));
    worker.shards.begin_leaving(worker.now());
    worker.pass_ms(6250);
    assert!(worker.shards.take_new_reports(), "the controller learns at once to skip trials");

    worker.pass_ms(12_499);
    assert!(grants.iter().all(Grant::is_closing));
    let [hanging] = &worker.start_calls()[..] else { panic!("one call at a time") };
    worker.pass_ms(1);
    let [failing, flushing] = &worker.start_calls()[..] else { panic!("all other calls") };
    worker.fail(failing);
    worker.finish(flushing);

    worker.pass_ms(6250);
    assert_eq!(grants[0].check(), Err(NotOwner::NotOpen));
    worker.fail(hanging);
    let unclosed = ["t-1 (close has failed: bad sector)", "t-0 (a request still uses it)"];
    assert_eq!(worker.shards.unclosed_shards(), unclosed);
}

#[test]
fn only_a_shard_that_has_served_requests_counts_as_unflushed() {
    let mut worker = Worker::new(8);
    worker.open(0);
    worker.set_phases(1..3, OPENING);
    let opens = worker.start_calls();
    worker.shards.begin_leaving(worker.now());
    worker.fail(&opens[0]);

    worker.pass_ms(25_000);
    assert_eq!(worker.shards.unclosed_shards(), ["t-0 (its next call is queued)"]);
    assert!(worker.next_call().is_none(), "the time for calls is over");
}

#[test]
fn a_close_that_times_out_delays_no_stop_and_counts_as_unflushed() {
    let mut worker = Worker::new(8);
    worker.open(0);
    worker.set_phase(0, CLOSING);
    let close = worker.next_call().unwrap();
    worker.pass_ms(CALL_TIMEOUT_MS - 1);
    worker.shards.begin_leaving(worker.now());

    worker.pass_ms(1);
    assert!(worker.shards.is_closed() && close.cancellation.poll(Waker::noop()));
    worker.fail(&close);
    assert_eq!(worker.shards.unclosed_shards(), ["t-0 (close has timed out)"]);
}
