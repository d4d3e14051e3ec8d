//! The calls to a shard owner, and the open shards as requests find them.

use parking_lot::Mutex;

use super::*;
use crate::shards::runner::ShardRunner;
use crate::shards::{ShardError, ShardInfo, ShardOwner, ShardRef};

/// A shard is its index, which is also its load. Warm-ups fail, panic or hang, by their index.
#[derive(Default)]
struct Owner {
    closed: Mutex<Vec<(i32, CloseReason)>>,
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct WithCause(&'static str, #[source] ShardError);

impl ShardOwner for Owner {
    type Shard = i32;

    async fn prepare(&self, shard: &ShardInfo) -> Result<(), ShardError> {
        match shard.index() {
            0 => Err(WithCause("no index", WithCause("read: EIO", "EIO".into()).into()).into()),
            1 => panic!("a bug"),
            _ => std::future::pending().await,
        }
    }

    async fn open(&self, shard: &ShardInfo, _: Grant) -> Result<i32, ShardError> {
        Ok(shard.index())
    }

    async fn close(&self, index: i32, reason: CloseReason) -> Result<(), ShardError> {
        self.closed.lock().push((index, reason));
        Ok(())
    }

    fn load(&self, index: &i32) -> Option<u64> {
        Some(*index as u64)
    }
}

fn run(worker: &mut Worker, runner: &Arc<ShardRunner<Owner>>, calls: Vec<ShardCall>) {
    for call in calls {
        let Poll::Ready(result) = poll(&mut Box::pin(runner.clone().run(call))) else {
            panic!("the call hangs");
        };
        assert!(!result.has_failed());
        worker.shards.on_call_done(result);
    }
}

fn with_two_open_shards() -> (Worker, Arc<ShardRunner<Owner>>) {
    let mut worker = Worker::new(8);
    let runner = ShardRunner::new(Owner::default());
    worker.set_phases(0..2, OPENING);
    let opens = worker.start_calls();
    run(&mut worker, &runner, opens);
    (worker, runner)
}

fn route(topic: u8, index: i32, shard_count: i32) -> ShardRef {
    ShardRef { topic_id: topic_id(topic), index, shard_count }
}

#[test]
fn a_request_needs_the_current_route_a_lease_and_a_topic_that_is_not_being_deleted() {
    let (mut worker, runner) = with_two_open_shards();
    let find = |route| runner.shard("t", route).map(|shard| *shard);
    assert_eq!(find(route(1, 1, 3)), Ok(1));
    assert_eq!(find(route(1, 2, 3)), Err(NotOwner::NotOpen));
    assert_eq!(find(route(1, 1, 2)), Err(NotOwner::RouteMismatch));
    assert_eq!(find(route(2, 1, 3)), Err(NotOwner::RouteMismatch));

    worker.pass_ms(SESSION_MS);
    assert_eq!(find(route(1, 1, 3)), Err(NotOwner::LeaseExpired));
    assert_eq!(runner.shard_without_route_check("t", 1).err(), Some(NotOwner::LeaseExpired));
    assert!(runner.unconfirmed_shard("t", route(1, 1, 3)).is_ok());

    worker.log.push_record(deleted_topic_record(topic_id(1)).into());
    worker.publish();
    assert_eq!(find(route(1, 1, 3)), Err(NotOwner::NotOpen));
}

#[test]
fn a_close_refuses_new_requests_and_waits_for_the_running_request() {
    let (mut worker, runner) = with_two_open_shards();
    let request = runner.shard("t", route(1, 0, 3)).unwrap();
    let grant = request.grant().clone();
    worker.set_phase(0, CLOSING);
    let mut close = Box::pin(runner.clone().run(worker.next_call().unwrap()));
    assert_eq!(runner.shard("t", route(1, 0, 3)).err(), Some(NotOwner::NotOpen));

    let wakes = poll_pending(&mut close);
    drop(request);
    assert_eq!(wakes.count(), 1);
    assert!(poll(&mut close).is_ready() && grant.is_drained());
    assert_eq!(*runner.owner().closed.lock(), [(0, CloseReason::Moved)]);
    assert_eq!(runner.open_shards(), [("t".into(), 1)]);
}

#[test]
fn a_lost_shard_does_not_hide_the_shard_of_a_new_topic_with_the_same_name() {
    let (mut worker, runner) = with_two_open_shards();
    worker.log.remove_topic(1);
    worker.publish();
    let closes = worker.start_calls();
    worker.log.add_single_owner_topic(2, "t").add_partition(2, 0, &[ME.0], &[ME.0]);
    worker.publish();

    for calls in [worker.start_calls(), closes] {
        run(&mut worker, &runner, calls);
        assert!(runner.shard("t", route(2, 0, 1)).is_ok());
        assert_eq!(runner.open_shards(), [("t".into(), 0)]);
        assert_eq!(runner.measure_loads(), [(partition_id(2, 0), 0)].into());
    }
}

#[test]
fn an_error_a_panic_and_a_cancellation_each_fail_their_call_with_a_reason() {
    let mut worker = Worker::new(8);
    let runner = ShardRunner::new(Owner::default());
    worker.set_phases(0..3, PREPARING);
    let mut calls = [(); 3].map(|()| Box::pin(runner.clone().run(worker.next_call().unwrap())));

    let wakes = poll_pending(&mut calls[2]);
    worker.set_phase(2, ShardPhase::Open { owner: OTHER });
    assert_eq!(wakes.count(), 1);

    let reasons = ["no index: read: EIO", "it panicked: a bug", "it was cancelled"];
    for (call, reason) in calls.iter_mut().zip(reasons) {
        let result = poll(call).map(|done| (done.has_failed(), done.result));
        assert_eq!(result, Poll::Ready((true, Err(reason.into()))));
    }
}
