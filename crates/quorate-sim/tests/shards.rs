//! Workers under faults. `quorate-sim run --shards` runs more seeds.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_broker::shards::ShardError;
use quorate_kafka::manager::{Manager, Tx};
use quorate_kafka::{ApiError, Plugins};
use quorate_sim::kafka::RunOptions;
use quorate_sim::kafka::shards::{Counters, ShardWorkload, SimulatedWorker, WorkerContext, run};
use quorate_types::NodeId;

fn few_faults() -> RunOptions {
    let mut options = RunOptions::default();
    options.steps = 3;
    options
}

#[test]
fn workers_under_faults_violate_no_invariant() {
    let mut options = RunOptions::default();
    options.reuses_topic_names = true;

    let (mut planned_closes, mut requests) = (0, 0);
    for seed in 1..=3 {
        let report = run(seed, options, Counters::default());
        assert!(report.violation.is_none(), "{report}");
        planned_closes += report.stats.planned_closes;
        requests += report.stats.requests;
    }

    // Runs without any activity would prove nothing.
    assert!(planned_closes > 10 && requests > 100, "{planned_closes} {requests}");
}

#[test]
fn shards_open_after_a_disaster_recovery() {
    let mut options = RunOptions::default();
    (options.steps, options.has_disaster) = (1, true);
    let report = run(1, options, Counters::default());
    assert!(report.violation.is_none(), "{report}");
}

#[test]
fn a_worker_without_a_lease_is_caught() {
    let mut options = RunOptions::default();
    options.has_lease = false;

    let violation = (1..20).find_map(|seed| run(seed, options, Counters::default()).violation);
    assert_eq!(violation.unwrap().invariant, "two grants for one shard are never valid at once");
}

#[test]
fn a_seed_repeats_its_run() {
    let mut options = few_faults();
    options.trace = true;

    let [first, second] = [(); 2].map(|()| run(5, options, Counters::default()));
    assert_eq!(
        (first.history_hash, first.stats.requests),
        (second.history_hash, second.stats.requests)
    );
    assert_eq!(first.lines, second.lines);
}

/// Its requests fail, or else panic.
struct BrokenRequests {
    panics: bool,
}

impl ShardWorkload for BrokenRequests {
    type Owner = ();

    fn new_owner(&self, _: WorkerContext) {}

    async fn request(&self, _: &SimulatedWorker<()>, _: &str, _: i32) -> Result<(), ShardError> {
        assert!(!self.panics, "a wrong value");
        Err("a wrong value".into())
    }
}

#[test]
fn a_request_that_fails_or_panics_fails_the_run() {
    for panics in [false, true] {
        let violation = run(1, few_faults(), BrokenRequests { panics }).violation.unwrap();
        assert_eq!(violation.invariant, "requests succeed");
        assert!(violation.detail.contains("a wrong value"), "{violation}");
    }
}

/// Gives the first shard to the worker that asks for it.
struct Claims;

impl Manager for Claims {
    type Request = i32;
    type Response = i32;

    fn handle(&self, tx: &mut Tx<'_>, worker: i32) -> Result<i32, ApiError> {
        tx.move_shard("shards", 0, NodeId(worker))?;
        Ok(worker)
    }
}

/// Its workers call the manager from a task of their own, and count the responses.
struct ClaimingWorkers(Arc<AtomicU64>);

impl ShardWorkload for ClaimingWorkers {
    type Owner = ();

    fn new_owner(&self, context: WorkerContext) {
        let response_count = self.0.clone();
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(Duration::from_millis(500)).await;
                let id = context.id().0;
                if context.call_manager::<Claims>(&id).await == Ok(id) {
                    response_count.fetch_add(1, Ordering::Relaxed);
                }
            }
        });
    }

    async fn request(&self, _: &SimulatedWorker<()>, _: &str, _: i32) -> Result<(), ShardError> {
        Ok(())
    }

    fn plugins(&self) -> Plugins {
        Plugins::default().with_manager(Claims)
    }
}

#[test]
fn the_tasks_of_workers_call_the_manager() {
    let response_count = Arc::new(AtomicU64::new(0));
    let report = run(2, few_faults(), ClaimingWorkers(response_count.clone()));
    assert!(report.violation.is_none(), "{report}");
    assert!(response_count.load(Ordering::Relaxed) > 2);
}
