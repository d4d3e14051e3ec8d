//! What the default balancer achieves in large clusters, and what it says when it does nothing.

use std::time::Duration;

use quorate_placement::balancer::{
    Balancer, BalancerPlan, BrokerAvailability, BrokerView, ClusterView, DefaultBalancer, Move,
    MoveChecker, MoveLimits, PartitionView, ShardView, TopicView,
};
use quorate_placement::rebalance::{AssignedPartition, RebalanceOptions, rebalance};
use quorate_placement::{LabelPlacer, TopicDescription, UsableBroker};
use quorate_types::{NodeId, Rng, TopicId, Uuid};

const FILL_DELAY: Duration = Duration::from_secs(5);

/// Workers with ids from 0, and one topic of shards. A move takes one round.
struct BalancedWorkers {
    workers: Vec<BrokerView>,
    topic: TopicDescription,
    shards: Vec<ShardView>,
    is_balancing: bool,
}

fn active(broker: UsableBroker, is_worker: bool) -> BrokerView {
    BrokerView {
        broker,
        is_worker,
        state: BrokerAvailability::Active,
        in_sync_for: FILL_DELAY,
        max_shards: None,
    }
}

fn topic_id(number: usize) -> TopicId {
    TopicId(Uuid::from_bytes((number as u128 + 1000).to_be_bytes()))
}

impl BalancedWorkers {
    /// The workers own the shards in turn.
    fn new(workers: i32, loads: impl IntoIterator<Item = Option<u64>>) -> BalancedWorkers {
        let shards = loads.into_iter().zip(0..).map(|(load, index)| ShardView {
            index,
            owner: NodeId(index % workers),
            target: None,
            load,
            is_movable: true,
        });
        BalancedWorkers {
            workers: (0..workers).map(|id| active(UsableBroker::new(id, None), true)).collect(),
            topic: TopicDescription::new("shards"),
            shards: shards.collect(),
            is_balancing: false,
        }
    }

    fn add_worker(&mut self) -> &mut BrokerView {
        self.workers.push(active(UsableBroker::new(self.workers.len() as i32, None), true));
        self.workers.last_mut().unwrap()
    }

    fn plan(&self) -> BalancerPlan {
        let topic = TopicView {
            id: topic_id(0),
            describer: &self.topic,
            shards: self.shards.clone(),
            partitions: Vec::new(),
        };
        let mut view = ClusterView::new(self.workers.clone(), vec![topic], &LabelPlacer);
        view.is_balancing = self.is_balancing;
        view.fill_delay = FILL_DELAY;

        let plan = DefaultBalancer.next_moves(&view, &MoveLimits::default());
        let mut checker = MoveChecker::new(&view, &MoveLimits::default());
        plan.moves.iter().for_each(|next| checker.admit(next).unwrap());
        plan
    }

    /// Runs rounds until nothing moves, and returns the number of moves.
    fn settle(&mut self) -> usize {
        let mut moves = 0;
        for _ in 0..1000 {
            let plan = self.plan();
            self.is_balancing = plan.is_balancing;
            if plan.moves.is_empty() {
                return moves;
            }
            moves += plan.moves.len();
            plan.moves.iter().for_each(|next| self.shards[next.partition as usize].owner = next.to);
        }
        panic!("the balancer does not come to rest");
    }

    fn loads(&self) -> Vec<u64> {
        let mut loads = vec![0; self.workers.len()];
        self.shards.iter().for_each(|it| loads[it.owner.0 as usize] += it.load.unwrap_or(1));
        loads
    }

    /// The largest deviation of an active worker from the mean, as a fraction of it.
    fn deviation(&self) -> f64 {
        let all = self.loads().into_iter().zip(&self.workers);
        let loads: Vec<f64> = all
            .filter(|(_, it)| it.state == BrokerAvailability::Active)
            .map(|(load, _)| load as f64)
            .collect();
        let mean = loads.iter().sum::<f64>() / loads.len() as f64;
        loads.iter().map(|load| (load / mean - 1.0).abs()).fold(0.0, f64::max)
    }
}

/// Loads by Zipf's law in a random order, of which none is above a third of a worker's share.
fn skewed_loads(shards: u64, workers: u64, rng: &mut Rng) -> Vec<Option<u64>> {
    let mut loads: Vec<u64> = (1..=shards).map(|rank| 100_000_000 / rank).collect();
    for _ in 0..30 {
        let max = loads.iter().sum::<u64>() / workers / 3;
        loads.iter_mut().for_each(|load| *load = max.min(*load));
    }
    rng.shuffle(&mut loads);
    loads.into_iter().map(Some).collect()
}

#[test]
fn a_worker_is_filled_only_to_its_limit_and_the_others_share_the_rest() {
    let mut cluster = BalancedWorkers::new(2, [None; 65]);
    cluster.add_worker().max_shards = Some(5);
    cluster.add_worker();

    cluster.settle();
    assert_eq!(cluster.loads(), [20, 20, 5, 20]);
}

#[test]
fn a_shard_in_flight_counts_against_the_limit_of_its_target() {
    let mut cluster = BalancedWorkers::new(1, [None; 20]);
    cluster.add_worker().max_shards = Some(2);
    cluster.shards[0].target = Some(NodeId(1));

    assert_eq!(cluster.plan().moves.len(), 1);
}

#[test]
fn skewed_loads_become_even_and_noise_then_moves_nothing() {
    let mut rng = Rng::new(1);
    let mut cluster = BalancedWorkers::new(60, skewed_loads(10_000, 60, &mut rng));
    let before = cluster.deviation();
    let moves = cluster.settle();
    println!("from {before:.3} to {:.3} with {moves} moves", cluster.deviation());
    assert!(before > 0.3 && cluster.deviation() <= 0.04);

    let settled = cluster.shards.clone();
    for round in 0..20 {
        for (shard, settled) in cluster.shards.iter_mut().zip(&settled) {
            // In the first round, all shards of a worker vary in the same direction.
            let percent =
                if round == 0 { 95 + 10 * (shard.owner.0 as u64 % 2) } else { 95 + rng.below(11) };
            shard.load = settled.load.map(|load| load * percent / 100);
        }
        assert_eq!(cluster.settle(), 0, "round {round}");
    }
}

#[test]
fn a_fifth_worker_is_filled_with_few_moves() {
    for load in [None, Some(0), Some(7)] {
        let mut cluster = BalancedWorkers::new(4, vec![load; 1000]);
        cluster.add_worker();
        let moves = cluster.settle();
        // 180 moves bring the new worker within 10 % of the mean of 200.
        assert!((192..=216).contains(&moves), "{moves} moves with loads of {load:?}");
        assert_eq!(cluster.shards.iter().filter(|it| it.owner == NodeId(4)).count(), moves);
    }
}

#[test]
fn idle_shards_are_spread_beside_busy_ones() {
    for busy_count in [1, 3] {
        let mut cluster = BalancedWorkers::new(3, vec![Some(1_000_000); busy_count]);
        let idle = ShardView { load: Some(0), ..cluster.shards[0] };
        cluster.shards.extend((busy_count as i32..2000).map(|index| ShardView { index, ..idle }));
        cluster.settle();

        let count = |id| cluster.shards.iter().filter(|it| it.owner == NodeId(id)).count();
        assert!((0..3).all(|id| count(id) <= 1050), "{busy_count}: {:?}", [0, 1, 2].map(count));
    }
}

#[test]
fn huge_loads_do_not_stop_the_balancing_of_the_other_workers() {
    for (huge_count, load) in [(1, Some(100)), (2, Some(100)), (1, Some(0)), (1, None)] {
        for huge in [10_000_000, u64::MAX] {
            let mut cluster = BalancedWorkers::new(4, vec![load; 400]);
            cluster.shards[..huge_count].iter_mut().for_each(|it| it.load = Some(huge));
            cluster.settle();
            cluster.add_worker();
            cluster.settle();

            let count = |id| cluster.shards.iter().filter(|it| it.owner == NodeId(id)).count();
            let others = Vec::from_iter((huge_count as i32..5).map(count));
            let fewest = others.iter().min().unwrap();
            let most = others.iter().max().unwrap();
            assert!(most * 100 <= fewest * 110, "{huge_count} of {huge}, {load:?}: {others:?}");
        }
    }
}

#[test]
fn a_pool_with_small_loads_is_balanced_by_them_beside_one_with_large_loads() {
    let disks = ["ssd", "ssd", "hdd", "hdd"];
    let workers =
        (0..).zip(disks).map(|(id, it)| UsableBroker::new(id, None).with_label("disk", it));
    let described = ["disk=ssd", "disk=hdd"]
        .map(|pool| TopicDescription::new(pool).with_config(LabelPlacer::POOL_CONFIG, pool));

    // Each worker has 20 shards.
    let loads = [[1_000_000, 1_000_000], [30, 10]];
    let topics = (0..2).map(|number| {
        let shards = (0..40).map(|index| ShardView {
            index,
            owner: NodeId(2 * number as i32 + index % 2),
            target: None,
            load: Some(loads[number][index as usize % 2]),
            is_movable: true,
        });
        let id = topic_id(number);
        let describer = &described[number];
        TopicView { id, describer, shards: shards.collect(), partitions: Vec::new() }
    });

    let workers = workers.map(|it| active(it, true)).collect();
    let view = ClusterView::new(workers, topics.collect(), &LabelPlacer);
    let moves = DefaultBalancer.next_moves(&view, &MoveLimits::default()).moves;
    let gain = |it: &Move| if it.to == NodeId(3) { 30 } else { -10 };
    assert!((180..=220).contains(&moves.iter().map(gain).sum::<i32>()), "{moves:?}");
}

#[test]
fn a_worker_with_twice_the_weight_gets_twice_the_shards() {
    let mut cluster = BalancedWorkers::new(2, vec![None; 40]);
    cluster.add_worker().broker.weight = 200;
    cluster.settle();
    assert_eq!(cluster.loads(), [10, 10, 20]);
}

#[test]
fn a_new_worker_gets_nothing_before_the_fill_delay() {
    let mut cluster = BalancedWorkers::new(10, vec![None; 1000]);
    cluster.add_worker().in_sync_for = Duration::ZERO;
    assert_eq!(cluster.settle(), 0);
}

#[test]
fn few_or_large_shards_stay_and_the_plan_says_why() {
    for loads in [vec![None; 4], [9000, 1000, 1000].map(Some).to_vec()] {
        let plan = BalancedWorkers::new(3, loads).plan();
        assert_eq!(plan.moves, []);
        assert!(plan.obstacles[0].contains("too few or too large"), "{plan:?}");
    }
    assert_eq!(BalancedWorkers::new(3, vec![None; 6]).plan(), BalancerPlan::default());
}

/// Prints the time of the next 1,000 moves for a million partitions on 1,000 brokers in three
/// racks, with the time to build the input:
/// `cargo test --release -p quorate-placement --test placement -- --ignored --nocapture balancer::`
#[test]
#[ignore = "measures time"]
#[allow(clippy::disallowed_methods)]
fn time_of_the_next_moves_for_a_million_partitions() {
    let time = |name: &str, count_moves: &dyn Fn() -> usize| {
        let start = std::time::Instant::now();
        let moves = count_moves();
        println!("{name}: {moves} moves in {:?}", start.elapsed());
    };
    let brokers: Vec<_> =
        (0..1000).map(|id| UsableBroker::new(id, Some(&format!("rack-{}", id % 3)))).collect();
    // The last 10 brokers are new.
    let replicas = |rng: &mut Rng| {
        let first = rng.below(3);
        Vec::from_iter((0..3).map(|next| NodeId((3 * rng.below(330) + (first + next) % 3) as i32)))
    };

    for (name, brokers) in
        [("replicas, 10 new brokers", &brokers[..]), ("replicas, 1 new broker", &brokers[..991])]
    {
        time(name, &|| {
            let mut rng = Rng::new(1);
            let partitions = Vec::from_iter((0..1_000_000).map(|index| AssignedPartition {
                topic_number: index / 100,
                replicas: replicas(&mut rng),
                replica_bytes: rng.below(1 << 30),
                is_movable: true,
            }));
            let mut options = RebalanceOptions::default();
            options.max_moves = Some(1000);
            let planned = rebalance(brokers, &partitions, options).unwrap();
            partitions.iter().zip(planned).filter(|(old, new)| old.replicas != *new).count()
        });
    }

    let described = TopicDescription::new("topic");
    for (name, is_worker) in
        [("leaders, 2 demoted brokers", false), ("shards, 10 new and 2 demoted workers", true)]
    {
        time(name, &|| {
            let mut rng = Rng::new(1);
            let topics = (0..10_000).map(|number| {
                let mut topic = TopicView {
                    id: topic_id(number),
                    describer: &described,
                    shards: Vec::new(),
                    partitions: Vec::new(),
                };
                for index in 0..100 {
                    let replicas = replicas(&mut rng);
                    let leader = replicas[0];
                    let load = Some(rng.below(1000));
                    if is_worker {
                        topic.shards.push(ShardView {
                            index,
                            owner: leader,
                            target: None,
                            load,
                            is_movable: true,
                        });
                    } else {
                        topic.partitions.push(PartitionView {
                            index,
                            leader,
                            replicas,
                            out_of_sync: Vec::new(),
                        });
                    }
                }
                topic
            });
            let mut nodes: Vec<_> =
                brokers.iter().map(|it| active(it.clone(), is_worker)).collect();
            nodes[..2].iter_mut().for_each(|it| it.state = BrokerAvailability::Demoted);
            let view = ClusterView::new(nodes, topics.collect(), &LabelPlacer);
            let limits =
                MoveLimits { max_moves: 1000, max_worker_moves: 1000, max_leader_moves: 1000 };
            DefaultBalancer.next_moves(&view, &limits).moves.len()
        });
    }
}
