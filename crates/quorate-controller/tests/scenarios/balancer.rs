//! The balancer with shards: its goals, a manager's calls, and balancers that are wrong.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_controller::BalancerEvent::{Blocked, PlanFailed};
use quorate_controller::manager::{Manager, ManagerHarness, TopicSpec, Tx};
use quorate_controller::{ApiError, BalancerStatus, ControllerConfig, Plugins};
use quorate_metadata::balancing::BrokerMark;
use quorate_placement::LabelPlacer;
use quorate_placement::balancer::{
    Balancer, BalancerPlan, ClusterView, Move, MoveLimits, MoveReason,
};
use quorate_protocol::extensions::ShardReport;
use quorate_types::{NodeId, Rng};
use serde::{Deserialize, Serialize};

use crate::marks::set_broker_config;
use crate::shards::{STEP, Shards};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Serialize, Deserialize)]
enum Request {
    Create(String, i32),
    SetPool(String),
    Move(i32, i32),
    Label(i32, String),
    Weight(i32, u32),
    Drain(i32),
    Restore(i32),
    Unregister(i32),
    Pause(bool),
}

struct Operator;

impl Manager for Operator {
    type Request = Request;
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, request: Request) -> Result<(), ApiError> {
        match request {
            Request::Create(name, shards) => {
                tx.create_topic(&TopicSpec::single_owner(name, shards)).map(|_| ())
            }
            Request::SetPool(pool) => {
                tx.set_topic_config("t", LabelPlacer::POOL_CONFIG, Some(&pool))
            }
            Request::Move(shard, worker) => tx.move_shard("t", shard, NodeId(worker)),
            Request::Label(id, disk) => tx.label_broker(NodeId(id), "disk", Some(&disk)),
            Request::Weight(id, weight) => tx.set_broker_weight(NodeId(id), weight),
            Request::Drain(id) => tx.drain_broker(NodeId(id)),
            Request::Restore(id) => tx.restore_broker(NodeId(id)),
            Request::Unregister(id) => tx.unregister_broker(NodeId(id)),
            Request::Pause(is_paused) => tx.set_balancer_paused(is_paused),
        }
    }
}

type Harness = ManagerHarness<Operator>;

/// Workers 1 to `workers`, with the open shards of the topic `t`.
fn start(plugins: Plugins, workers: i32, shards: i32) -> Harness {
    let mut cluster =
        Harness::with_config(ControllerConfig::new(plugins.with_manager(Operator)), 0);
    (1..=workers).for_each(|id| cluster.add_worker(NodeId(id), &[]));
    cluster.call(&Request::Create("t".into(), shards)).unwrap();
    cluster.run_workers();
    cluster
}

fn shards(cluster: &Harness, worker: i32) -> usize {
    cluster.image().topics().broker_counts(NodeId(worker)).leaders
}

#[test]
fn a_worker_that_joins_is_filled_within_ten_seconds_with_few_moves() {
    let mut cluster = start(Plugins::default(), 4, 1000);
    assert_eq!(cluster.run_balancer(5 * SECOND), 0);

    cluster.add_worker(NodeId(5), &[]);
    let moves = cluster.run_balancer(10 * SECOND);
    assert!((1..=5).all(|id| (180..=220).contains(&shards(&cluster, id))));
    assert!(moves <= 240, "{moves}");

    // An idle cluster neither writes nor plans.
    cluster.run_balancer(10 * SECOND);
    let before = (cluster.log_end(), cluster.balancer_status().plan_count);
    cluster.run_balancer(10 * SECOND);
    assert_eq!((cluster.log_end(), cluster.balancer_status().plan_count), before);
}

/// A plan for 200,000 shards and the pause after it take a quarter of a second. So 40,000 moves in
/// half a minute need more than 300 in each plan.
#[test]
#[ignore = "slow, so CI runs it"]
fn slow_one_plan_starts_hundreds_of_moves_to_a_new_worker() {
    let mut cluster = start(Plugins::default(), 4, 2000);
    assert_eq!(cluster.run_balancer(5 * SECOND), 0);
    cluster.add_worker(NodeId(5), &[]);

    let mut steps = (0..1000).map(|_| cluster.run_balancer(SECOND / 100));
    assert_eq!(steps.find(|moves| *moves > 0), Some(1), "its trial");
    let first_moves = steps.find(|moves| *moves > 0);
    assert!(first_moves > Some(300), "{first_moves:?}");
}

#[test]
fn traffic_that_begins_on_all_workers_moves_nothing_although_they_report_in_turn() {
    let mut cluster = start(Plugins::default(), 4, 100);
    (0..100).for_each(|shard| cluster.set_shard_load("t", shard, 0));
    cluster.run_balancer(5 * SECOND);

    for second in 1..=25 {
        for worker in 1..=4 {
            let owned = cluster.image().topics().leaders_on(NodeId(worker));
            for shard in Vec::from_iter(owned.map(|(id, _)| id.index)) {
                cluster.set_shard_load("t", shard, 100 * second);
            }
            assert_eq!(cluster.run_balancer(SECOND / 4), 0, "in second {second}");
        }
    }
}

#[test]
fn a_replacement_of_all_workers_by_drains_moves_each_shard_about_once() {
    let mut cluster = start(Plugins::default(), 4, 200);
    let mut moves = 0;
    for old in 1..=4 {
        cluster.add_worker(NodeId(old + 4), &[]);
        cluster.call_with_retry(&Request::Drain(old)).unwrap();
        assert!(cluster.call(&Request::Unregister(old)).is_err());

        moves += cluster.run_balancer(10 * SECOND);
        assert!(cluster.image().drain_progress(NodeId(old)).is_done(BrokerMark::Drain));
        cluster.call_with_retry(&Request::Unregister(old)).unwrap();
        assert_eq!(cluster.image().broker_mark(NodeId(old)), None);
    }
    assert!(moves <= 300, "{moves}");
}

/// Skewed loads, of which none is above a third of a worker's share, get even and then stay.
fn check_skewed_loads(workers: i32, shard_count: i32) {
    let mut cluster = start(Plugins::default(), workers, shard_count / 2);
    cluster.call(&Request::Create("u".into(), shard_count / 2)).unwrap();

    let mut rng = Rng::new(7);
    let all = ["t", "u"]
        .into_iter()
        .flat_map(|topic| (0..shard_count / 2).map(move |index| (topic, index)));
    let mut loads =
        BTreeMap::from_iter(all.map(|shard| (shard, 1_000_000 / (1 + rng.below(1000)))));
    let load_max = loads.values().sum::<u64>() / workers as u64 / 5;
    for ((topic, index), load) in &mut loads {
        *load = load_max.min(*load);
        cluster.set_shard_load(topic, *index, *load);
    }
    let moves = cluster.run_balancer(20 * SECOND);
    assert!(moves > 0);

    let mut sums = BTreeMap::<NodeId, u64>::new();
    for ((topic, index), load) in &loads {
        let owner = cluster.image().shard_phase(topic, *index).unwrap().owner().unwrap();
        *sums.entry(owner).or_default() += load;
    }
    let mean = loads.values().sum::<u64>() / workers as u64;
    let worst = sums.values().map(|sum| sum.abs_diff(mean)).max().unwrap();
    println!("{moves} moves; the largest deviation is {} %", worst * 100 / mean);
    assert!(sums.len() == workers as usize && worst <= mean / 10, "{sums:?}");

    // A new controller must not balance by count meanwhile.
    cluster.fail_over();
    for _ in 0..5 {
        for ((topic, index), load) in &loads {
            cluster.set_shard_load(topic, *index, load * (95 + rng.below(11)) / 100);
        }
        assert_eq!(cluster.run_balancer(2 * SECOND), 0);
    }
}

#[test]
fn skewed_loads_get_even_and_stay_through_noise_and_a_failover() {
    check_skewed_loads(6, 400);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_ten_thousand_skewed_loads_get_even_on_sixty_workers() {
    check_skewed_loads(60, 10_000);
}

#[test]
fn shards_follow_labels_and_weights_and_no_request_moves_one_against_a_rule() {
    let mut cluster = start(Plugins::default(), 3, 90);
    for request in [
        Request::Label(1, "ssd".into()),
        Request::Label(2, "ssd".into()),
        Request::Weight(2, 200),
        Request::SetPool("disk=ssd".into()),
    ] {
        cluster.call_with_retry(&request).unwrap();
    }
    cluster.run_balancer(20 * SECOND);
    assert!((27..=33).contains(&shards(&cluster, 1)) && shards(&cluster, 3) == 0);

    let refused = cluster.call(&Request::Move(0, 3)).unwrap_err();
    assert!(refused.to_string().contains("disk=ssd"), "{refused}");
}

#[test]
fn a_draining_worker_gets_nothing_and_a_pause_outlasts_a_failover() {
    let mut cluster = start(Plugins::default(), 3, 30);
    cluster.call(&Request::Pause(true)).unwrap();
    cluster.call(&Request::Drain(1)).unwrap();
    cluster.fail_over();
    assert_eq!(cluster.run_balancer(10 * SECOND), 0);

    cluster.fence_broker(NodeId(2));
    cluster.run_workers();
    assert_eq!([1, 3].map(|id| shards(&cluster, id)), [10, 20]);
    assert!((0..30).any(|shard| cluster.call(&Request::Move(shard, 1)).is_err()));

    cluster.call(&Request::Pause(false)).unwrap();
    cluster.run_balancer(10 * SECOND);
    assert_eq!([1, 3].map(|id| shards(&cluster, id)), [0, 30]);
    cluster.call(&Request::Restore(1)).unwrap();
    cluster.run_balancer(10 * SECOND);
    assert_eq!(shards(&cluster, 1), 15);
}

struct Panics;

impl Balancer for Panics {
    fn next_moves(&self, _: &ClusterView<'_>, _: &MoveLimits) -> BalancerPlan {
        panic!("a bug")
    }
}

/// Moves each shard to a worker that does not exist, to its owner, and under an index that does not
/// exist.
struct Nonsense;

impl Balancer for Nonsense {
    fn next_moves(&self, view: &ClusterView<'_>, _: &MoveLimits) -> BalancerPlan {
        let moves = view.shards().flat_map(|(topic, shard)| {
            [(shard.index, NodeId(99)), (shard.index, shard.owner), (-1, NodeId(2))].map(
                |(partition, to)| Move {
                    topic: topic.id,
                    partition,
                    from: shard.owner,
                    to,
                    reason: MoveReason::Load,
                },
            )
        });
        Vec::from_iter(moves).into()
    }
}

#[test]
fn a_balancer_that_panics_or_proposes_nonsense_costs_only_its_plan() {
    let plugins = Plugins::default;
    for (plugins, reason) in [
        (plugins().with_balancer(Panics), "a bug"),
        (plugins().with_balancer(Nonsense), "not allowed"),
    ] {
        let mut cluster = start(plugins, 2, 4);
        let end = cluster.log_end();
        assert_eq!(cluster.run_balancer(3 * SECOND), 0);
        assert!(cluster.balancer_status().failure.as_ref().unwrap().contains(reason));
        assert_eq!(cluster.log_end(), end);

        // The panic is reported to the driver once.
        assert_eq!(cluster.errors().len(), usize::from(reason == "a bug"));

        cluster.fence_broker(NodeId(1));
        assert_eq!(shards(&cluster, 2), 4);
    }
}

/// Moves every movable shard of worker 1 to worker 2, and describes its view as an obstacle.
struct ToSecondWorker;

impl Balancer for ToSecondWorker {
    fn next_moves(&self, view: &ClusterView<'_>, _: &MoveLimits) -> BalancerPlan {
        let [from, to] = [1, 2].map(NodeId);
        let movable = view.shards().filter(|(_, shard)| shard.is_movable && shard.owner == from);
        let moves = movable.map(|(topic, shard)| {
            let partition = shard.index;
            Move { topic: topic.id, partition, from, to, reason: MoveReason::Load }
        });

        let mut plan = BalancerPlan::from(Vec::from_iter(moves));
        let state = view.brokers[1].state;
        plan.obstacles.push(format!("{state:?}\n{} {}", plan.moves.len(), view.is_balancing));
        plan.is_balancing = true;
        plan
    }
}

/// Computes the next plan. Returns the tenths of a second until it began, and the status after it.
fn next_plan(cluster: &mut Shards) -> Option<(u32, BalancerStatus)> {
    let (delay, job) = (1..20).find_map(|delay| {
        cluster.0.node.advance_time(STEP);
        Some((delay, cluster.0.node.hold_jobs().pop()?))
    })?;
    job.run();
    cluster.0.node.advance_time(STEP / 10);
    Some((delay, cluster.0.node.soft_state().balancer.status().clone()))
}

#[test]
fn the_status_and_the_events_follow_a_move_from_its_plan_to_its_failure() {
    let mut cluster = Shards::with_plugins(3, 2, Plugins::default().with_balancer(ToSecondWorker));
    let configure = |cluster: &mut Shards, broker, key, value| {
        assert!(set_broker_config(&mut cluster.0, broker, key, Some(value)).is_none());
    };
    configure(&mut cluster, "", "quorate.balancer.moves.max", "2");

    // The third move exceeds the limit, and a new worker accepts only the first.
    let (_, status) = next_plan(&mut cluster).unwrap();
    assert_eq!((status.plan_count, status.last_plan_time, status.failure), (1, STEP / 10, None));
    assert_eq!((status.moves_in_flight, status.dropped_move_count), (1, 2));
    assert_eq!(status.started_moves["load"], 1);

    // Plans follow each other quickly while a shard moves.
    let (delay, status) = next_plan(&mut cluster).unwrap();
    assert_eq!((delay, status.obstacles), (1, vec!["Cordoned 2 true".to_owned()]));

    // The shard of a failed move is held back.
    cluster.report(2, 0, ShardReport::PREPARE_FAILED);
    let (delay, status) = next_plan(&mut cluster).unwrap();
    assert_eq!((delay, status.moves_in_flight, status.failed_move_count), (1, 0, 1));
    assert_eq!(status.obstacles[0], "Cordoned 2 true");

    // The controller drains a marked worker itself. An unchanged cluster needs no further plan.
    configure(&mut cluster, "1", "quorate.mark", "drain");
    cluster.heartbeat(2, Vec::new(), |request| request.want_fence = true);
    let (delay, status) = next_plan(&mut cluster).unwrap();
    assert_eq!((delay, status.obstacles[0].as_str()), (10, "Fenced 0 true"));
    assert_eq!(next_plan(&mut cluster), None);

    let balancer = &mut cluster.0.node.soft_state_mut().balancer;
    let events = Vec::from_iter(std::iter::from_fn(|| balancer.take_event()));
    let [Blocked { .. }, started, PlanFailed { .. }, Blocked { .. }] = &events[..] else {
        panic!("each change is reported once: {events:?}");
    };
    assert_eq!(started.to_string(), "the balancer has started 1 move(s): t-0 from 1 to 2 (load)");
}
