//! The calls and the lease of a worker, with a metadata log that the tests write.

mod concurrency;
mod leave;
mod runner;

use std::cell::Cell;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quorate_metadata::__private::{deleted_topic_record, shard_failure_record};
use quorate_metadata::shards::{ShardFailure, ShardPhase};
use quorate_metadata::{Delta, Features, MetadataImage, MetadataVersion};
use quorate_protocol::extensions::{Extension, LeaseRenewal, ShardReport, ShardReports};
use quorate_protocol::messages::{BrokerHeartbeatRequest, BrokerHeartbeatResponse};
use quorate_types::{BrokerEpoch, ErrorCode, MonoTime, NodeId};

use super::call::Method;
use super::{
    CloseReason, ConfirmError, Grant, LocalShards, NotOwner, ShardCall, ShardCallResult,
    WorkerConfig,
};
use crate::RequestNumber;
use crate::testing::{TestMetadataLog, WakeCounter, partition_id, topic_id};

const ME: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(2);
const SESSION_MS: u64 = 10_000;
const CALL_TIMEOUT_MS: u64 = 30_000;

// The phases in which `ME` has to make a call.
const PREPARING: ShardPhase = ShardPhase::Preparing { owner: OTHER, target: ME };
const OPENING: ShardPhase = ShardPhase::Opening { owner: ME };
const CLOSING: ShardPhase = ShardPhase::Closing { owner: ME, target: Some(OTHER) };

/// The worker `ME`, and a topic with three shards that `OTHER` owns.
struct Worker {
    shards: LocalShards,
    log: TestMetadataLog,
    published: MetadataImage,
    clock_ms: Arc<AtomicU64>,
}

impl Worker {
    fn new(calls_max: usize) -> Worker {
        let mut log = TestMetadataLog::new();
        log.set_feature_level(Features::TABLES, 1).add_single_owner_topic(1, "t");
        log.add_worker(ME.0, SESSION_MS);
        for index in 0..3 {
            log.add_partition(1, index, &[OTHER.0], &[OTHER.0]);
        }

        let clock_ms = Arc::new(AtomicU64::new(0));
        let clock = clock_ms.clone();
        let clock = Arc::new(move || MonoTime(clock.load(Ordering::Relaxed).saturating_mul(1000)));
        let config = WorkerConfig { max_concurrent_calls: calls_max, ..WorkerConfig::default() };
        let mut shards = LocalShards::new(ME, config, clock);
        shards.on_registered(BrokerEpoch(log.broker_epoch(ME.0)));

        let mut worker = Worker { shards, log, published: MetadataImage::default(), clock_ms };
        worker.publish();
        worker.heartbeat(0);
        worker
    }

    fn now(&self) -> MonoTime {
        MonoTime(self.clock_ms.load(Ordering::Relaxed).saturating_mul(1000))
    }

    fn pass_ms(&mut self, ms: u64) {
        self.clock_ms.fetch_add(ms, Ordering::Relaxed);
        self.shards.tick(self.now());
    }

    fn write_phase(&mut self, index: i32, phase: ShardPhase) {
        self.log
            .push_record(phase.to_record(partition_id(1, index), MetadataVersion::LATEST).into());
    }

    fn publish(&mut self) {
        let before = std::mem::replace(&mut self.published, self.log.image.clone());
        self.shards.apply_delta(&Delta::new(before, self.published.clone()), self.log.end);
    }

    fn set_phase(&mut self, index: i32, phase: ShardPhase) {
        self.write_phase(index, phase);
        self.publish();
    }

    /// Creates the shards that do not exist yet.
    fn set_phases(&mut self, indexes: Range<i32>, phase: ShardPhase) {
        for index in indexes {
            if self.log.image.topics().partition(partition_id(1, index)).is_none() {
                self.log.add_partition(1, index, &[OTHER.0], &[OTHER.0]);
            }
            self.write_phase(index, phase);
        }
        self.publish();
    }

    /// Sends a heartbeat whose response takes that long. Returns the kinds of its reports.
    fn heartbeat(&mut self, delay_ms: u64) -> Vec<i8> {
        let mut request = BrokerHeartbeatRequest::default();
        self.shards.add_to_heartbeat(RequestNumber(0), &mut request);
        self.pass_ms(delay_ms);

        let mut response = BrokerHeartbeatResponse::default();
        LeaseRenewal { log_end: self.log.end.0, ..Default::default() }
            .add_to(&mut response.unknown_tags);
        self.shards.on_response(RequestNumber(0), &response.into());
        ShardReports::find_in(&request.unknown_tags)
            .unwrap()
            .reports
            .iter()
            .map(|report| report.kind)
            .collect()
    }

    fn write_failure(&mut self, index: i32, crash_history: &[u8]) {
        let mut failure = ShardFailure::default();
        failure.crash_history = crash_history.to_vec().into();
        self.log.push_record(shard_failure_record(partition_id(1, index), Some(&failure)).into());
    }

    fn next_call(&mut self) -> Option<ShardCall> {
        self.shards.poll_call(self.now())
    }

    fn finish(&mut self, call: &ShardCall) {
        self.shards.on_call_done(ShardCallResult { shard: call.shard.id, result: Ok(()) });
    }

    fn fail(&mut self, call: &ShardCall) {
        let result = Err("bad sector".into());
        self.shards.on_call_done(ShardCallResult { shard: call.shard.id, result });
    }

    fn start_calls(&mut self) -> Vec<ShardCall> {
        std::iter::from_fn(|| self.next_call()).collect()
    }

    /// Lets the running calls time out, and returns the kinds of the reports.
    fn time_out(&mut self) -> Vec<i8> {
        self.pass_ms(CALL_TIMEOUT_MS);
        self.heartbeat(0)
    }

    /// Completes the next call, and returns its method.
    fn complete_call(&mut self) -> Method {
        let call = self.next_call().expect("a call is due");
        self.finish(&call);
        call.method
    }

    fn open(&mut self, index: i32) -> Grant {
        self.set_phase(index, ShardPhase::Opening { owner: ME });
        let Method::Open(grant) = self.complete_call() else { panic!("it is not opened") };
        assert_eq!(self.heartbeat(0), [ShardReport::OPENED]);
        self.set_phase(index, ShardPhase::Open { owner: ME });
        grant
    }
}

#[test]
fn the_lease_counts_from_the_sending_and_is_a_tenth_shorter_than_the_session() {
    let mut worker = Worker::new(8);
    let grant = worker.open(0);
    worker.heartbeat(4000);

    worker.pass_ms(4999);
    assert_eq!(grant.check(), Ok(()));
    worker.pass_ms(1);
    assert_eq!(grant.check(), Err(NotOwner::LeaseExpired));

    // The shard has stayed open.
    worker.heartbeat(0);
    assert_eq!(grant.check(), Ok(()));
    assert!(worker.next_call().is_none());
}

#[test]
fn an_open_shard_follows_the_number_of_shards_and_the_deletion_of_its_topic() {
    let mut worker = Worker::new(8);
    let grant = worker.open(0);
    assert_eq!(grant.shard_count(), 3);

    worker.log.add_single_owner_topic(0, "other").add_partition(0, 0, &[OTHER.0], &[OTHER.0]);
    worker.publish();
    assert_eq!(grant.shard_count(), 3);

    worker.log.add_partition(1, 3, &[OTHER.0], &[OTHER.0]);
    worker.publish();
    assert_eq!(grant.shard_count(), 4);

    worker.log.push_record(deleted_topic_record(topic_id(1)).into());
    worker.publish();
    assert_eq!(grant.shard_count(), 0);
}

#[test]
fn a_heartbeat_that_was_sent_while_the_clock_could_not_be_read_renews_nothing() {
    let mut worker = Worker::new(8);
    let grant = worker.open(0);
    worker.clock_ms.store(u64::MAX, Ordering::Relaxed);
    worker.heartbeat(0);

    worker.clock_ms.store(SESSION_MS, Ordering::Relaxed);
    assert_eq!(grant.check(), Err(NotOwner::LeaseExpired));
}

#[test]
fn a_renewal_does_not_revive_a_grant_that_was_taken_in_records_not_yet_applied() {
    let mut worker = Worker::new(8);
    let lost = worker.open(0);
    let kept = worker.open(1);
    worker.pass_ms(SESSION_MS);
    worker.write_phase(0, ShardPhase::Opening { owner: OTHER });

    worker.heartbeat(0);
    assert_eq!([lost.check(), kept.check()], [Err(NotOwner::LeaseExpired); 2]);
    worker.publish();
    assert_eq!([lost.check(), kept.check()], [Err(NotOwner::NotOpen), Ok(())]);
}

#[test]
fn a_shard_that_has_been_elsewhere_in_between_is_closed_as_lost_and_opened_again() {
    let mut worker = Worker::new(8);
    let old = worker.open(0);
    worker.write_phase(0, ShardPhase::Opening { owner: OTHER });
    worker.set_phase(0, ShardPhase::Opening { owner: ME });
    assert_eq!(old.check(), Err(NotOwner::NotOpen));

    let close = worker.next_call().unwrap();
    assert!(matches!(close.method, Method::Close(CloseReason::Lost)));
    assert!(worker.next_call().is_none(), "calls for one shard are in order");
    worker.finish(&close);
    assert!(matches!(worker.complete_call(), Method::Open(new) if new.epoch() > old.epoch()));
    assert_eq!(worker.heartbeat(0), [ShardReport::OPENED]);
}

#[test]
fn only_the_mark_in_the_log_closes_a_shard_as_deleted() {
    let mut worker = Worker::new(8);
    let _grants = (worker.open(0), worker.open(1));
    worker.log.push_record(deleted_topic_record(topic_id(1)).into());
    worker.set_phase(0, ShardPhase::Closing { owner: ME, target: None });
    assert!(matches!(worker.complete_call(), Method::Close(CloseReason::Deleted)));

    worker.log.remove_topic(1);
    worker.publish();
    assert!(matches!(worker.complete_call(), Method::Close(CloseReason::Lost)));
}

#[test]
fn a_report_is_sent_until_a_response_acknowledges_it() {
    let mut worker = Worker::new(8);
    worker.set_phase(0, ShardPhase::Preparing { owner: OTHER, target: ME });
    worker.complete_call();

    worker.shards.add_to_heartbeat(RequestNumber(7), &mut BrokerHeartbeatRequest::default());
    assert_eq!(worker.heartbeat(0), [ShardReport::PREPARED]);
    assert!(worker.heartbeat(0).is_empty());
}

#[test]
fn a_cancelled_move_is_discarded() {
    let mut worker = Worker::new(8);
    worker.set_phase(0, ShardPhase::Preparing { owner: OTHER, target: ME });
    let prepare = worker.next_call().unwrap();
    worker.set_phase(0, ShardPhase::Open { owner: OTHER });

    assert!(prepare.cancellation.poll(Waker::noop()));
    worker.finish(&prepare);
    assert!(matches!(worker.complete_call(), Method::Discard));
    assert!(worker.shards.is_closed() && worker.heartbeat(0).is_empty());
}

#[test]
fn an_open_does_not_wait_for_warm_ups_but_for_other_opens() {
    let mut worker = Worker::new(1);
    worker.set_phase(0, ShardPhase::Preparing { owner: OTHER, target: ME });
    let _prepare = worker.next_call().unwrap();
    worker.set_phase(1, ShardPhase::Opening { owner: ME });
    worker.set_phase(2, ShardPhase::Opening { owner: ME });

    let first = worker.next_call().unwrap();
    assert!(worker.next_call().is_none());
    worker.finish(&first);
    assert!(matches!(worker.complete_call(), Method::Open(_)));
}

#[test]
fn a_call_that_never_returns_ends_its_grant_frees_its_place_and_fails_later_duties() {
    let mut worker = Worker::new(1);
    let grant = worker.open(0);
    worker.set_phase(0, ShardPhase::Closing { owner: ME, target: Some(OTHER) });
    let _blocked = worker.next_call().unwrap();

    let timeout = WorkerConfig::default().call_timeout;
    assert_eq!(worker.shards.deadline(), Some(worker.now() + timeout));
    worker.pass_ms(timeout.as_millis() as u64);
    assert_eq!(worker.heartbeat(0), [ShardReport::FAILED]);
    assert_eq!(grant.check(), Err(NotOwner::NotOpen));
    worker.open(1);

    worker.set_phase(0, ShardPhase::Opening { owner: ME });
    assert!(worker.next_call().is_none());
    worker.pass_ms((timeout + Duration::from_millis(1)).as_millis() as u64);
    assert_eq!(worker.heartbeat(0), [ShardReport::FAILED]);
}

#[test]
fn a_new_registration_ends_all_grants_and_opens_nothing_of_the_old_one() {
    let mut worker = Worker::new(8);
    let grant = worker.open(0);
    worker.shards.on_registered(BrokerEpoch(1000));

    assert_eq!(grant.check(), Err(NotOwner::NotOpen));
    assert!(matches!(worker.complete_call(), Method::Close(CloseReason::Lost)));
    worker.heartbeat(0);
    assert!(worker.next_call().is_none());
}

#[test]
fn a_release_is_reported_before_the_close_has_returned() {
    let mut worker = Worker::new(8);
    worker.open(0).release("the disk hangs");
    worker.pass_ms(0);

    let close = worker.next_call().unwrap();
    assert_eq!(worker.heartbeat(0), [ShardReport::FAILED]);
    worker.finish(&close);
    assert!(worker.heartbeat(0).is_empty());
}

#[test]
fn a_shard_with_earlier_deaths_opens_only_after_the_controller_knows() {
    let mut worker = Worker::new(8);
    worker.write_failure(0, &[1]);
    worker.set_phase(0, ShardPhase::Opening { owner: ME });

    assert!(worker.next_call().is_none());
    assert_eq!(worker.heartbeat(0), [ShardReport::OPENING]);
    assert!(matches!(worker.complete_call(), Method::Open(_)));
}

#[test]
fn opens_that_share_a_slow_disk_all_finish_although_they_first_time_out_together() {
    const SHARDS: i32 = 200;
    const DISK_MS_PER_OPEN: f64 = 170.0;
    const STEP_MS: u64 = 500;

    let mut worker = Worker::new(256);
    for index in 0..SHARDS {
        if index >= 3 {
            worker.log.add_partition(1, index, &[OTHER.0], &[OTHER.0]);
        }
        worker.write_phase(index, ShardPhase::Opening { owner: ME });
    }
    worker.publish();

    // Each running call with the disk time that it still needs.
    let mut running: Vec<(ShardCall, f64)> = Vec::new();
    let mut open_count = 0;
    while open_count < SHARDS {
        assert!(worker.now() < MonoTime::ZERO + Duration::from_secs(80), "{open_count} are open");
        running
            .extend(std::iter::from_fn(|| worker.next_call()).map(|call| (call, DISK_MS_PER_OPEN)));
        let share = STEP_MS as f64 / running.len() as f64;
        worker.heartbeat(STEP_MS);

        for (call, left) in std::mem::take(&mut running) {
            let shard = call.shard.id;
            if call.cancellation.poll(Waker::noop()) {
                worker
                    .shards
                    .on_call_done(ShardCallResult { shard, result: Err("dropped".into()) });
                worker.write_failure(shard.index, &[]);
                worker.set_phase(shard.index, ShardPhase::Opening { owner: ME });
            } else if left <= share {
                worker.finish(&call);
                open_count += 1;
            } else {
                running.push((call, left - share));
            }
        }
    }
}

#[test]
fn shards_that_wait_behind_hanging_opens_are_given_back_at_the_first_timeout() {
    let mut worker = Worker::new(1);
    for index in 0..3 {
        worker.set_phase(index, ShardPhase::Opening { owner: ME });
    }
    let _hanging = worker.next_call().unwrap();

    worker.pass_ms(WorkerConfig::default().call_timeout.as_millis() as u64);
    assert_eq!(worker.heartbeat(0), [ShardReport::FAILED; 3]);
    assert!(worker.next_call().is_none());
}

/// A request that confirms its grant. Its check of the storage returns what `storage` holds, as
/// soon as that is set.
fn confirm<'a>(
    grant: &'a Grant,
    check_count: &'a Cell<u32>,
    storage: &'a Cell<Option<Result<bool, &'static str>>>,
) -> Pin<Box<impl Future<Output = Result<(), ConfirmError>>>> {
    Box::pin(grant.confirm(move || {
        check_count.set(check_count.get() + 1);
        poll_fn(move |_| storage.take().map_or(Poll::Pending, Poll::Ready))
    }))
}

fn poll<F: Future>(future: &mut Pin<Box<F>>) -> Poll<F::Output> {
    future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
}

/// Polls a future that must be pending, and returns its waker.
fn poll_pending(future: &mut Pin<Box<impl Future>>) -> Arc<WakeCounter> {
    let wakes = Arc::new(WakeCounter::default());
    assert!(future.as_mut().poll(&mut Context::from_waker(&wakes.clone().into())).is_pending());
    wakes
}

#[test]
fn requests_share_only_a_check_of_the_storage_that_began_after_them() {
    let mut worker = Worker::new(8);
    let grant = worker.open(0);
    let checks = Cell::new(0);
    let storage = Cell::new(None);
    let request = || confirm(&grant, &checks, &storage);
    assert_eq!((poll(&mut request()), checks.get()), (Poll::Ready(Ok(())), 0));

    worker.pass_ms(SESSION_MS);
    let mut requests = [request(), request(), request()];
    assert!(requests.iter_mut().all(|request| poll(request).is_pending()));
    storage.set(Some(Ok(true)));
    assert_eq!(requests.each_mut().map(poll), [Poll::Ready(Ok(())), Poll::Pending, Poll::Pending]);

    let [_, mut second, mut third] = requests;
    storage.set(Some(Ok(false)));
    let refusal = Poll::Ready(Err(NotOwner::NotOpen.into()));
    assert_eq!([poll(&mut second), poll(&mut third)], [refusal.clone(), refusal]);
    assert_eq!((checks.get(), grant.is_closing()), (2, true));
}

#[test]
fn a_check_that_fails_or_is_dropped_confirms_nothing_and_keeps_the_grant() {
    let mut worker = Worker::new(8);
    let grant = worker.open(0);
    worker.pass_ms(SESSION_MS);
    let checks = Cell::new(0);
    let storage = Cell::new(None);
    let request = || confirm(&grant, &checks, &storage);

    let mut dropped = request();
    let mut waiting = request();
    assert!(poll(&mut dropped).is_pending() && poll(&mut waiting).is_pending());
    drop(dropped);
    storage.set(Some(Err("timed out")));
    assert_eq!(poll(&mut waiting), Poll::Ready(Err(ConfirmError::Storage("timed out".into()))));

    storage.set(Some(Ok(true)));
    assert_eq!(poll(&mut request()), Poll::Ready(Ok(())));
}

#[test]
fn requests_learn_that_their_shard_closes_or_is_lost() {
    let mut worker = Worker::new(8);
    let grants = [worker.open(0), worker.open(1), worker.open(2)];
    let mut requests = grants.each_ref().map(|grant| Box::pin(grant.closing()));
    worker.set_phase(0, ShardPhase::Preparing { owner: ME, target: OTHER });
    assert_eq!(requests.each_mut().map(poll), [Poll::Pending; 3]);

    worker.set_phase(0, ShardPhase::Closing { owner: ME, target: Some(OTHER) });
    worker.next_call().unwrap();
    worker.set_phase(1, ShardPhase::Opening { owner: OTHER });
    grants[2].release("the disk is full");
    assert_eq!(requests.each_mut().map(poll), [Poll::Ready(()); 3]);
    assert_eq!(grants[0].check(), Ok(()));
}

#[test]
fn a_worker_that_leaves_skips_trials_after_a_quarter_of_its_timeout_and_closes_after_half() {
    let skips_trials = |worker: &mut Worker| {
        let mut request = BrokerHeartbeatRequest::default();
        worker.shards.add_to_heartbeat(RequestNumber(0), &mut request);
        ShardReports::find_in(&request.unknown_tags).unwrap().skips_trials
    };
    let quarter_ms = WorkerConfig::default().leave_timeout.as_millis() as u64 / 4;

    let mut worker = Worker::new(8);
    let grant = worker.open(0);
    worker.set_phase(0, ShardPhase::Preparing { owner: ME, target: OTHER });
    worker.shards.begin_leaving(worker.now());

    worker.pass_ms(quarter_ms - 1);
    assert!(!skips_trials(&mut worker));
    assert!(worker.shards.take_warnings()[0].ends_with("t-0 (worker 2 prepares it)"));
    worker.pass_ms(1);
    assert!(skips_trials(&mut worker));

    worker.pass_ms(quarter_ms - 1);
    assert!(worker.next_call().is_none() && !grant.is_closing());
    worker.pass_ms(1);
    assert!(matches!(worker.complete_call(), Method::Close(CloseReason::WorkerStops)));
    assert_eq!(worker.heartbeat(0), [ShardReport::CLOSED]);

    // The controller has assigned this shard before it knew that the worker leaves.
    worker.set_phase(1, ShardPhase::Opening { owner: ME });
    assert!(worker.next_call().is_none());
    assert_eq!(worker.heartbeat(0), [ShardReport::CLOSED]);
}

#[test]
fn a_lease_that_expires_before_each_response_is_reported_as_missing() {
    let mut worker = Worker::new(8);
    let grant = worker.open(0);

    // The lease lasts for 9 s, and must cover two round trips.
    for (round_trip_ms, is_missing) in [(4000, false), (5000, true), (1000, false)] {
        worker.heartbeat(round_trip_ms);
        worker.heartbeat(round_trip_ms);
        assert_eq!(grant.check(), Ok(()));

        let mut request = BrokerHeartbeatRequest::default();
        worker.shards.add_to_heartbeat(RequestNumber(0), &mut request);
        let reports = ShardReports::find_in(&request.unknown_tags).unwrap();
        assert_eq!(reports.lacks_lease, is_missing, "{round_trip_ms} ms");
    }
}

#[test]
fn waiting_requests_are_woken_unless_they_were_dropped() {
    let mut worker = Worker::new(8);
    let grant = worker.open(0);
    worker.pass_ms(SESSION_MS);

    let (checks, storage) = Default::default();
    let [mut checking, mut waiting] = [(); 2].map(|()| confirm(&grant, &checks, &storage));
    poll_pending(&mut checking);
    let wakes = poll_pending(&mut waiting);
    drop(checking);
    assert_eq!(wakes.count(), 1);

    let mut requests = [(); 3].map(|()| Box::pin(grant.closing()));
    let wakes = requests.each_mut().map(poll_pending);
    let [dropped, ..] = requests;
    drop(dropped);
    grant.release("the disk is full");
    assert_eq!(wakes.map(|wakes| wakes.count()), [0, 1, 1]);
}

#[test]
fn a_failed_call_is_reported_and_repeated_only_for_a_new_assignment() {
    for (phase, report, methods) in [
        (PREPARING, ShardReport::PREPARE_FAILED, &["discard", "prepare"][..]),
        (OPENING, ShardReport::FAILED, &["open"]),
    ] {
        let mut worker = Worker::new(8);
        worker.set_phase(0, phase);
        let call = worker.next_call().unwrap();
        worker.fail(&call);
        assert_eq!(worker.heartbeat(0), [report]);
        assert_eq!(worker.shards.take_warnings().len(), 1);
        assert!(worker.next_call().is_none() && worker.shards.deadline().is_none());

        worker.set_phase(0, phase);
        for method in methods {
            let call = worker.next_call().unwrap();
            assert_eq!(call.method_name(), *method);
            worker.finish(&call);
        }
        assert!(worker.shards.take_warnings().is_empty());
    }
}

#[test]
fn a_call_for_an_earlier_assignment_reports_nothing() {
    for phase in [PREPARING, OPENING] {
        for end_call in [Worker::finish, Worker::fail] {
            let mut worker = Worker::new(8);
            worker.set_phase(0, phase);
            let call = worker.next_call().unwrap();
            worker.set_phase(0, phase);

            end_call(&mut worker, &call);
            assert!(worker.heartbeat(0).is_empty(), "{phase:?}");
        }
    }
}

#[test]
fn a_prepared_shard_is_kept_until_its_owner_has_closed_it() {
    let mut worker = Worker::new(8);
    worker.set_phase(0, PREPARING);
    worker.complete_call();
    worker.set_phase(0, ShardPhase::Closing { owner: OTHER, target: Some(ME) });
    assert!(worker.next_call().is_none() && !worker.shards.is_closed());

    worker.set_phase(0, OPENING);
    assert!(matches!(worker.complete_call(), Method::Open(_)));
}

#[test]
fn a_close_names_its_reason_and_ends_the_grant_before_the_report() {
    for (shutting_down, target, expected) in [
        (0, None, CloseReason::Moved),
        (1, Some(OTHER), CloseReason::Moved),
        (1, None, CloseReason::WorkerStops),
    ] {
        let mut worker = Worker::new(8);
        let grant = worker.open(0);
        worker.log.change_registration(ME.0, 0, shutting_down);
        worker.set_phase(0, ShardPhase::Closing { owner: ME, target });

        assert!(matches!(worker.complete_call(), Method::Close(reason) if reason == expected));
        assert_eq!(grant.check(), Err(NotOwner::NotOpen));
        assert_eq!(worker.heartbeat(0), [ShardReport::CLOSED]);
    }
}

#[test]
fn a_release_during_a_flush_lets_the_successor_wait_for_the_flush() {
    let mut worker = Worker::new(8);
    let grant = worker.open(0);
    worker.set_phase(0, CLOSING);
    let close = worker.next_call().unwrap();

    grant.release("a write has failed");
    worker.pass_ms(0);
    assert!(worker.heartbeat(0).is_empty());
    worker.finish(&close);
    assert_eq!(worker.heartbeat(0), [ShardReport::CLOSED]);
}

#[test]
fn a_release_fails_its_own_grant_once_and_no_later_grant() {
    for (phase, report) in [(CLOSING, ShardReport::FAILED), (OPENING, ShardReport::OPENED)] {
        let mut worker = Worker::new(8);
        worker.open(0).release("a write has failed");
        if phase == CLOSING {
            worker.pass_ms(0);
        }
        worker.set_phase(0, phase);

        assert!(matches!(worker.complete_call(), Method::Close(CloseReason::Lost)));
        worker.start_calls().iter().for_each(|call| worker.finish(call));
        assert_eq!(worker.heartbeat(0), [report]);
    }
}

#[test]
fn an_error_or_a_late_response_neither_acknowledges_reports_nor_renews_the_lease() {
    for (number, error_code) in [(7, ErrorCode::NotController), (6, ErrorCode::None)] {
        let mut worker = Worker::new(8);
        worker.set_phases(0..2, OPENING);
        worker.complete_call();
        worker.pass_ms(9000);

        worker.shards.add_to_heartbeat(RequestNumber(7), &mut Default::default());
        let mut response = BrokerHeartbeatResponse { error_code, ..Default::default() };
        LeaseRenewal::default().add_to(&mut response.unknown_tags);
        worker.shards.on_response(RequestNumber(number), &response.into());
        assert!(worker.next_call().is_none(), "an open waits for the lease");
        assert_eq!(worker.shards.deadline(), None);

        assert_eq!(worker.heartbeat(0), [ShardReport::OPENED]);
        assert!(worker.next_call().is_some());
    }
}

#[test]
fn reports_that_exceed_one_heartbeat_follow_at_once() {
    let mut worker = Worker::new(1000);
    worker.set_phases(0..ShardReports::MAX_REPORTS as i32 + 1, OPENING);
    worker.start_calls().iter().for_each(|call| worker.finish(call));

    for count in [ShardReports::MAX_REPORTS, 1] {
        assert_eq!(worker.shards.deadline(), Some(MonoTime::ZERO));
        assert_eq!(worker.heartbeat(0).len(), count);
    }
    assert_eq!(worker.shards.deadline(), None);
}

#[test]
fn only_a_new_broker_epoch_ends_the_lease_and_its_pending_renewals() {
    let mut worker = Worker::new(8);
    let grant = worker.open(0);
    worker.shards.on_registered(BrokerEpoch(worker.log.broker_epoch(ME.0)));
    assert_eq!(grant.check(), Ok(()));

    worker.log.add_worker(ME.0, SESSION_MS);
    worker.heartbeat(0);
    worker.shards.on_registered(BrokerEpoch(worker.log.broker_epoch(ME.0)));
    worker.publish();
    assert_eq!(worker.shards.lease_expires_at(), Some(MonoTime::ZERO));
}

#[test]
fn a_worker_that_is_dropped_or_replaced_ends_its_grants() {
    let grant = Worker::new(8).open(0);
    assert_eq!(grant.check(), Err(NotOwner::NotOpen));

    let mut worker = Worker::new(8);
    let grant = worker.open(0);
    worker.log.add_worker(ME.0, SESSION_MS);
    worker.publish();
    assert_eq!(grant.check(), Err(NotOwner::NotOpen));

    worker.complete_call();
    worker.set_phase(1, OPENING);
    assert!(worker.next_call().is_none(), "the shard belongs to the other process");
}
