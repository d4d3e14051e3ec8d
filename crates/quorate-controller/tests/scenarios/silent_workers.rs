//! Many workers fall silent at once. The work must not be the product of shards and workers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_controller::Plugins;
use quorate_engine::EngineConfig;
use quorate_placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, RuleViolations, StripedPlacer, TopicDescriber,
    UsableBroker,
};
use quorate_types::{ErrorCode, NodeId, Rng};

use crate::shards::{SESSION, STEP, Shards};

const WORKERS: i32 = 200;
const TOPICS: usize = 5;
const SHARDS: usize = TOPICS * WORKERS as usize;

/// Counts the checks of its rules.
struct CountingPlacer(Arc<AtomicUsize>);

impl ReplicaPlacer for CountingPlacer {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        StripedPlacer.place(rng, topic, spec, brokers)
    }

    fn check_rules(&self, _: &dyn TopicDescriber, _: &[&UsableBroker]) -> Option<RuleViolations> {
        self.0.fetch_add(1, Ordering::Relaxed);
        None
    }
}

/// A cluster in which each worker has one shard of each topic, and the counter of its placer.
fn start() -> (Shards, Arc<AtomicUsize>) {
    let checks = Arc::new(AtomicUsize::new(0));
    let plugins = Plugins::default().with_placer(CountingPlacer(checks.clone()));
    let mut cluster = Shards::with_plugins(1, WORKERS, plugins);
    for index in 0..TOPICS {
        assert_eq!(cluster.create(&format!("t-{index}"), WORKERS, 1), ErrorCode::None);
    }
    (1..=WORKERS).for_each(|id| cluster.open_all(id));

    checks.store(0, Ordering::Relaxed);
    (cluster, checks)
}

#[test]
fn fencing_all_workers_asks_the_placer_nothing_and_takes_several_steps() {
    let (mut cluster, checks) = start();
    let end = cluster.0.node.end();
    cluster.0.node.advance_time(2 * SESSION);

    assert_eq!(cluster.0.image().topics().leaderless_count(), SHARDS + 1);
    assert_eq!(checks.load(Ordering::Relaxed), 0);

    // Each worker lists all others, so a step ends long before its records fill it.
    let batches = cluster.0.node.log().batches().iter().filter(|batch| batch.base >= end);
    let largest = batches.map(|batch| batch.records.len()).max().unwrap();
    assert!(largest < EngineConfig::default().max_step_records / 2, "a step has {largest} records");
}

#[test]
fn a_shard_that_finds_no_room_asks_the_placer_about_few_silent_workers() {
    let (mut cluster, checks) = start();
    let survivor = WORKERS + 1;
    assert_eq!(cluster.register_worker_at(survivor, "", 1), ErrorCode::None);
    cluster.heartbeat(survivor, Vec::new(), |_| {});

    while !cluster.0.is_fenced(WORKERS) {
        cluster.run(STEP, &[survivor]);
    }
    assert!(cluster.0.image().topics().leaderless_count() >= SHARDS);
    let checks = checks.load(Ordering::Relaxed);
    assert!(checks < 20 * SHARDS, "{checks} checks");
}
