//! Workers under faults. `quorate-sim run --shards` runs more seeds.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_broker::shards::{CloseReason, Grant, ShardError, ShardInfo, ShardOwner};
use quorate_controller::manager::{Manager, Tx};
use quorate_controller::{ApiError, ControllerConfig, Plugins};
use quorate_sim::__private::Counters;
use quorate_sim::RunOptions;
use quorate_sim::kafka::shards::{ShardWorkload, SimulatedWorker, WorkerContext, run};
use quorate_types::NodeId;

fn few_faults() -> RunOptions {
    let mut options = RunOptions::default();
    options.steps = 3;
    options
}

fn check_workers_under_faults(mut options: RunOptions, first_seed: u64) {
    options.reuses_topic_names = true;

    let mut planned_closes = 0;
    let mut requests = 0;
    for seed in first_seed..=3 {
        options.has_operator_errors = seed == 3;
        let report = run(seed, options, Counters::default());
        assert!(report.violation.is_none(), "{report}");
        planned_closes += report.stats.planned_closes;
        requests += report.stats.requests;
    }

    // Runs without any activity would prove nothing.
    assert!(planned_closes > 10 && requests > 100, "{planned_closes} {requests}");
}

#[test]
fn workers_under_faults_violate_no_invariant() {
    check_workers_under_faults(few_faults(), 3);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_workers_under_faults_violate_no_invariant_with_more_seeds() {
    check_workers_under_faults(RunOptions::default(), 1);
}

#[test]
fn shards_open_after_a_disaster_recovery() {
    let mut options = RunOptions::default();
    options.steps = 1;
    options.has_disaster = true;
    let report = run(1, options, Counters::default());
    assert!(report.violation.is_none(), "{report}");
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_worker_without_a_lease_is_caught() {
    let mut options = RunOptions::default();
    options.has_lease = false;

    let mut reports = (1..20).map(|seed| run(seed, options, Counters::default()));
    let report = reports.find(|report| report.violation.is_some()).unwrap();
    let invariant = report.violation.as_ref().unwrap().invariant;
    assert_eq!(invariant, "two grants for one shard are never valid at once", "{report}");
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

fn only_liveness_phase() -> RunOptions {
    let mut options = RunOptions::default();
    options.steps = 0;
    options.has_liveness_phase = true;
    options
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_shards_are_served_while_workers_stay_broken() {
    let reports = (1..=10).map(|seed| run(seed, only_liveness_phase(), Counters::default()));

    // In some plans the healthy workers may own almost no shard. Those runs must pass too, but they
    // check little, and any change of timing moves them to other seeds.
    let meaningful = reports.filter(|report| {
        assert!(report.violation.is_none(), "{report}");
        report.stats.availability.unwrap().total_time > Duration::from_secs(60)
    });
    assert_eq!(meaningful.take(3).count(), 3);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_an_outage_does_not_outlast_its_common_cause() {
    let mut options = RunOptions::default();
    options.steps = 0;
    options.has_common_cause_phase = true;

    for seed in 1..=3 {
        let report = run(seed, options, Counters::default());
        assert!(report.violation.is_none(), "{report}");
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_work_completes_over_narrow_links_and_beside_slow_disks() {
    let mut options = RunOptions::default();
    options.steps = 0;
    options.has_slowness_phase = true;

    // One seed for each fault.
    for seed in 0..17 {
        let report = run(seed, options, Counters::default());
        assert!(report.violation.is_none(), "{report}");
    }
}

/// After some requests in the liveness phase, the first shard of each topic breaks on all workers.
#[derive(Clone, Default)]
struct BreakingShards(Arc<AtomicU64>);

impl BreakingShards {
    fn is_broken(&self, index: i32) -> bool {
        index == 0 && self.0.load(Ordering::Relaxed) > 300
    }
}

impl ShardOwner for BreakingShards {
    type Shard = ();

    async fn open(&self, shard: &ShardInfo, _: Grant) -> Result<(), ShardError> {
        if self.is_broken(shard.index()) { Err("its index is corrupt".into()) } else { Ok(()) }
    }

    async fn close(&self, (): (), _: CloseReason) -> Result<(), ShardError> {
        Ok(())
    }
}

impl ShardWorkload for BreakingShards {
    type Owner = BreakingShards;

    fn new_owner(&self, _: WorkerContext) -> BreakingShards {
        self.clone()
    }

    async fn request(
        &self,
        worker: &SimulatedWorker<BreakingShards>,
        topic: &str,
        index: i32,
    ) -> Result<(), ShardError> {
        self.0.fetch_add(u64::from(worker.context().is_liveness_phase()), Ordering::Relaxed);
        if self.is_broken(index) {
            worker.shard(topic, index)?.grant().release("its index is corrupt");
        }
        Ok(())
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_the_liveness_phase_catches_an_owner_that_cannot_serve_a_shard() {
    // In some plans no healthy worker may own the broken shard.
    let mut reports =
        (3..=6).map(|seed| run(seed, only_liveness_phase(), BreakingShards::default()));
    let report = reports.find(|report| report.violation.is_some()).unwrap();
    let violation = report.violation.unwrap();
    assert_eq!(violation.invariant, "a shard that a healthy worker may own is served");
    assert!(report.stats.availability.unwrap().longest_gap > Duration::from_secs(30));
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

    fn controller_config(&self) -> ControllerConfig {
        ControllerConfig::new(Plugins::default().with_manager(Claims))
    }
}

#[test]
fn the_tasks_of_workers_call_the_manager() {
    let response_count = Arc::new(AtomicU64::new(0));
    let report = run(2, few_faults(), ClaimingWorkers(response_count.clone()));
    assert!(report.violation.is_none(), "{report}");
    assert!(response_count.load(Ordering::Relaxed) > 2);
}
