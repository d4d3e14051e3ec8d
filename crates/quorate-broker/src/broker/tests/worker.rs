//! A worker with one shard and a session of nine seconds, from its registration to its stop.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use quorate_protocol::extensions::{
    Extension, LeaseRenewal, ShardLoads, ShardReport, ShardReports, WorkerRegistration,
};
use quorate_protocol::messages::BrokerHeartbeatRequest;
use quorate_types::ErrorCode;

use super::scripted::ScriptedBroker;
use crate::broker::*;
use crate::shards::runner::ShardRunner;
use crate::shards::{ConfirmError, Grant, NotOwner, WorkerConfig};
use crate::testing::{TestMetadataLog, WakeCounter, partition_id};

fn poll_once<F: Future>(future: F) -> Poll<F::Output> {
    pin!(future).poll(&mut Context::from_waker(Waker::noop()))
}

/// The reports in the only heartbeat.
fn reports(heartbeats: &[BrokerHeartbeatRequest]) -> ShardReports {
    let [heartbeat] = heartbeats else { panic!("{heartbeats:?}") };
    ShardReports::find_in(&heartbeat.unknown_tags).unwrap()
}

fn run_call(test: &mut ScriptedBroker, runner: &Arc<ShardRunner<()>>) {
    let call = test.broker.poll_shard_call(test.now()).expect("a call is due");
    let Poll::Ready(result) = poll_once(runner.clone().run(call)) else { panic!("it hangs") };
    test.broker.on_shard_call_done(result);
    assert_eq!(test.broker.deadline(), Some(MonoTime::ZERO));
}

fn started(has_lease: bool) -> ScriptedBroker {
    let mut log = TestMetadataLog::new();
    log.add_worker(1, 9000).add_topic(1, "t").add_partition(1, 0, &[1], &[1]);
    let mut test = ScriptedBroker::start(&log, |mut lifecycle, clock| {
        lifecycle.controlled_shutdown_timeout = Duration::from_secs(5);
        let config = WorkerConfig { has_lease, ..Default::default() };
        Broker::for_worker(lifecycle, Default::default(), config, clock)
    });

    let renewal = LeaseRenewal { has_passed_trial: true, ..Default::default() };
    renewal.add_to(&mut test.response.unknown_tags);
    test
}

fn serving(has_lease: bool) -> (ScriptedBroker, Arc<ShardRunner<()>>, Grant) {
    let mut test = started(has_lease);
    let runner = ShardRunner::new(());
    test.publish();
    run_call(&mut test, &runner);
    assert_eq!(reports(&test.pass_ms(0)).reports[0].kind, ShardReport::OPENED);

    let grant = runner.shard_without_route_check("t", 0).unwrap().grant().clone();
    (test, runner, grant)
}

#[test]
fn a_worker_requests_unfencing_and_adapts_its_heartbeats_when_it_sees_its_registration() {
    let mut test = started(true);
    test.broker.set_catching_up(true);
    let first = test.pass_ms(0);
    assert!(first[0].want_fence && reports(&first).is_catching_up && reports(&first).awaits_trial);
    assert_eq!(test.broker.lifecycle().heartbeat_interval(), Duration::from_millis(500));

    let registration = &test.registrations[0];
    assert!(WorkerRegistration::find_in(&registration.unknown_tags).unwrap().has_lease);
    assert!(registration.features.iter().any(|feature| feature.name == Features::TABLES));
    assert!(registration.log_dirs.is_empty());

    let second = test.publish();
    assert!(!second[0].want_fence && !reports(&second).awaits_trial);
    assert_eq!(second[0].current_metadata_offset, test.log.end.0 - 1);
    assert_eq!(test.broker.lifecycle().request_timeout(), Duration::from_secs(3));
    assert_eq!(test.publish(), []);
    assert_eq!(test.handle(BrokerInput::ControllerChanged), []);
    assert_eq!(test.broker.deadline(), Some(test.now() + Duration::from_secs(1)));
}

/// The controller tells a network fault from a crash by the unchanged registration.
#[test]
fn a_worker_that_was_cut_off_keeps_its_registration_and_its_shards() {
    let (mut test, _runner, grant) = serving(true);
    test.response.error_code = ErrorCode::RequestTimedOut;
    for _ in 0..100 {
        test.pass_ms(1000);
    }
    assert_eq!(grant.check(), Err(NotOwner::LeaseExpired));

    test.response.error_code = ErrorCode::None;
    for lacks_lease in [true, false] {
        assert_eq!(
            reports(&test.pass_ms(1000)),
            ShardReports { lacks_lease, ..Default::default() }
        );
        assert_eq!(grant.check(), Ok(()));
    }
    assert_eq!(test.registrations.len(), 1);
    assert!(test.broker.poll_shard_call(test.now()).is_none());
}

#[test]
fn a_worker_without_a_lease_keeps_serving_but_confirms_only_through_the_storage() {
    let (mut test, _runner, grant) = serving(false);
    test.response.error_code = ErrorCode::RequestTimedOut;
    test.pass_ms(60_000);
    assert_eq!((grant.check(), test.broker.lease_expires_at()), (Ok(()), None));

    let confirmed = poll_once(grant.confirm(async || Err("down")));
    assert_eq!(confirmed, Poll::Ready(Err(ConfirmError::Storage("down".into()))));
}

#[test]
fn a_release_wakes_the_worker_once_and_is_reported_at_once() {
    let (mut test, _runner, grant) = serving(true);
    let wakes = Arc::new(WakeCounter::default());
    test.broker.set_waker(wakes.clone().into());

    grant.release("the disk is full");
    grant.release("the disk is still full");
    assert_eq!((wakes.count(), test.broker.deadline()), (1, Some(MonoTime::ZERO)));
    assert_eq!(reports(&test.pass_ms(0)).reports[0].reason, "it was released: the disk is full");
    assert_eq!(test.warnings.len(), 1);
}

#[test]
fn each_measurement_of_the_loads_is_sent_once() {
    let (mut test, ..) = serving(true);
    let sent_count = |test: &mut ScriptedBroker| {
        ShardLoads::find_in(&test.pass_ms(1000)[0].unknown_tags).map(|sent| sent.loads.len())
    };
    assert_eq!(sent_count(&mut test), None);

    test.broker.on_shard_loads([(partition_id(1, 0), 5)].into());
    assert_eq!([sent_count(&mut test), sent_count(&mut test)], [Some(1), Some(0)]);
}

#[test]
fn a_worker_cannot_be_fenced_and_stops_only_after_closing_its_shards() {
    let (mut test, runner, _) = serving(true);
    assert_eq!((test.handle(BrokerInput::WantFence(true)), test.warnings.len()), (vec![], 1));

    let stopped = LifecycleOutput::Stopped(ShutdownReason::Requested);
    test.handle(BrokerInput::Stop);
    assert_eq!((test.events.contains(&stopped), test.broker.deadline()), (false, None));

    run_call(&mut test, &runner);
    test.pass_ms(0);
    assert_eq!((test.events.last(), test.warnings.len()), (Some(&stopped), 1));
}

#[test]
fn a_worker_whose_controller_responds_tries_to_leave_for_the_whole_leave_timeout() {
    let (mut test, ..) = serving(true);
    test.handle(BrokerInput::BeginControlledShutdown);
    test.pass_ms(1000);
    assert_eq!(test.broker.deadline(), Some(test.now() + Duration::from_secs(1)));
    for _ in 1..25 {
        assert_eq!(test.broker.lifecycle().state(), BrokerState::PendingControlledShutdown);
        test.pass_ms(1000);
    }

    let stopped = LifecycleOutput::Stopped(ShutdownReason::ControlledShutdownTimedOut);
    assert_eq!((test.events.last(), test.broker.unclosed_shards().len()), (Some(&stopped), 1));
    test.pass_ms(5000);
    assert_eq!(test.warnings.len(), 8 + 1, "every three seconds, and after half of the timeout");
    assert_eq!(test.broker.deadline(), None);
}
