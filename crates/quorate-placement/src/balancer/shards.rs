//! The default balancer's moves of shards.
//!
//! The planner gets each shard as a partition with one replica, whose size is its load. A shard in
//! flight counts for its target. The planner ignores the limits, so that a busy worker is waited
//! for and not replaced by a worse one. Of its moves, those start that the limits allow. The next
//! round plans again.

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::NodeId;

use super::{
    BalancerPlan, BrokerAvailability, BrokerView, ClusterView, InvalidMove, Move, MoveChecker,
    MoveLimits, MoveReason,
};
use crate::placer::UsableBroker;
use crate::rebalance::{
    AssignedPartition, BalanceLoads, Measure, PlacementRules, Planner, RebalanceOptions,
    ReplicaBalancer, ReplicaMove, Tolerance, Weighted,
};

/// Balancing starts only if a move is possible at this tolerance. The size is smaller than that of
/// [`STOP`], so that noise does not move a large shard that was just too large to help.
const START: Tolerance = Tolerance { difference_percent: 10, size_percent: 60 };

/// Balancing goes on until no move is possible at this tolerance.
const STOP: Tolerance = Tolerance { difference_percent: 4, size_percent: 75 };

/// How many moves are planned beyond the limit of the cluster, to find some between workers that
/// are not busy.
const SPARE_MOVES: usize = 2048;

/// Larger loads count as this one, so that thousands of false ones do not saturate the sum of a
/// worker.
const MAX_LOAD: u64 = 1 << 50;

/// An idle shard still costs memory, and has to be opened if its worker dies. So no shard counts
/// less than a typical one divided by this.
const IDLE_LOAD_DIVISOR: u64 = 10;

pub(super) fn plan_moves(view: &ClusterView<'_>, limits: &MoveLimits) -> BalancerPlan {
    let mut plan = BalancerPlan::default();
    let shards = Shards::new(view);
    if shards.active.is_empty() {
        return plan;
    }

    let pools = shards.pools();
    let is_uneven = pools.iter().any(|pool| shards.is_uneven(pool));
    let should_balance = (is_uneven || view.is_balancing) && !view.is_awaiting_loads;
    if is_uneven && view.is_awaiting_loads {
        plan.obstacles.push("The controller waits for the loads of the workers.".to_owned());
    }
    for worker in shards.active.iter().filter(|worker| shards.is_new(worker)) {
        if !shards.partitions.is_empty() {
            let id = worker.broker.id;
            plan.obstacles.push(format!("Worker {id} is new, and is filled after the delay."));
        }
    }

    // Most rounds end here.
    let has_violations = shards.report_violations(&mut plan.obstacles);
    if !has_violations && !should_balance {
        return plan;
    }

    let (moves, necessary) = shards.run_planner(should_balance, limits, &mut plan);
    if should_balance
        && is_uneven
        && moves.is_empty()
        && view.shards().all(|(_, shard)| shard.target.is_none())
    {
        plan.obstacles.push(
            "The load is uneven, but no move would help: the shards are too few or too large, or rules or limits keep them."
                .to_owned(),
        );
    }
    shards.start_moves(&moves, necessary, limits, &mut plan);
    plan
}

/// The shards of active workers. The others take no part: the controller drains workers itself.
struct Shards<'a> {
    view: &'a ClusterView<'a>,
    /// The active workers, sorted by id as in the planner.
    active: Vec<&'a BrokerView>,
    /// The load of each active worker.
    loads: Vec<Weighted>,
    /// The shards for the planner. Their topic numbers are positions in the view.
    partitions: Vec<AssignedPartition>,
    /// The index of each of them in its topic.
    indices: Vec<i32>,
}

impl<'a> Shards<'a> {
    fn new(view: &'a ClusterView<'a>) -> Shards<'a> {
        let is_active =
            |worker: &&BrokerView| worker.is_worker && worker.state == BrokerAvailability::Active;
        let mut active: Vec<_> = view.brokers.iter().filter(is_active).collect();
        active.sort_by_key(|worker| worker.broker.id);
        let mut this = Shards {
            view,
            loads: active
                .iter()
                .map(|worker| Weighted::new(0, worker.broker.weight.into()))
                .collect(),
            active,
            partitions: Vec::new(),
            indices: Vec::new(),
        };

        let typical_loads = this.typical_loads();
        for (topic_number, topic) in view.topics.iter().enumerate() {
            let typical = typical_loads[topic_number];
            let idle = (typical / IDLE_LOAD_DIVISOR).max(1);
            for shard in &topic.shards {
                let load = shard.load.unwrap_or(typical).clamp(idle, MAX_LOAD);
                let worker = shard.target.unwrap_or(shard.owner);
                let is_movable = shard.is_movable && shard.target.is_none();
                let Some(at) = this.position(worker) else { continue };
                this.loads[at].amount = this.loads[at].amount.saturating_add(load);

                let replicas = vec![worker];
                this.partitions.push(AssignedPartition {
                    topic_number,
                    replicas,
                    replica_bytes: load,
                    is_movable,
                });
                this.indices.push(shard.index);
            }
        }
        this
    }

    /// For each topic, the typical load of the shards that have the same rules. Another pool may be
    /// far busier.
    fn typical_loads(&self) -> Vec<u64> {
        let mut pools: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for (number, counts) in self.violations() {
            pools.entry(counts).or_default().push(number);
        }

        let typical_of = |numbers: &[usize]| {
            let shards = numbers.iter().flat_map(|number| &self.view.topics[*number].shards);
            winsorized_mean(shards.filter_map(|shard| shard.load).collect(), self.active.len())
        };
        let overall = typical_of(&Vec::from_iter(0..self.view.topics.len())).unwrap_or(0);

        let mut typical_loads = vec![overall; self.view.topics.len()];
        for numbers in pools.values() {
            let typical = typical_of(numbers).unwrap_or(overall);
            numbers.iter().for_each(|number| typical_loads[*number] = typical);
        }
        typical_loads
    }

    fn position(&self, id: NodeId) -> Option<usize> {
        self.active.binary_search_by_key(&id, |worker| worker.broker.id).ok()
    }

    fn is_new(&self, worker: &BrokerView) -> bool {
        worker.in_sync_for < self.view.fill_delay
    }

    /// The violations of a shard on each active worker, for each topic with shards; `None` without
    /// rules.
    fn violations(&self) -> impl Iterator<Item = (usize, Option<Vec<u32>>)> {
        let topics =
            self.view.topics.iter().enumerate().filter(|(_, topic)| !topic.shards.is_empty());
        topics.map(|(number, topic)| {
            let check = |worker: &&BrokerView| {
                self.view.placer.check_rules(topic.describer, &[&worker.broker])
            };
            (number, self.active.iter().map(|worker| Some(check(worker)?.count)).collect())
        })
    }

    /// The distinct sets of workers that may own a topic, without new workers.
    fn pools(&self) -> BTreeSet<Vec<usize>> {
        let settled = || (0..self.active.len()).filter(|at| !self.is_new(self.active[*at]));
        let distinct: BTreeSet<_> = self.violations().map(|(_, counts)| counts).collect();
        let pools = distinct.iter().map(|counts| {
            let is_best = |at: &usize| {
                counts.as_ref().is_none_or(|counts| counts.iter().min() == Some(&counts[*at]))
            };
            settled().filter(is_best).collect()
        });
        pools.collect()
    }

    fn is_uneven(&self, pool: &[usize]) -> bool {
        let loads = || pool.iter().map(|at| self.loads[*at]);
        let total = loads().map(|load| load.amount).fold(0, u64::saturating_add);
        let mean = Weighted::new(total, loads().map(|load| load.weight).sum()).level();
        loads().any(|load| {
            load.level().abs_diff(mean) * 100 > mean * u128::from(START.difference_percent)
        })
    }

    /// Reports the topics that violate a rule on every worker. Returns whether a shard has a better
    /// worker.
    fn report_violations(&self, obstacles: &mut Vec<String>) -> bool {
        let mut is_misplaced: BTreeMap<usize, Vec<bool>> = BTreeMap::new();
        for (number, counts) in self.violations() {
            let Some(counts) = counts else { continue };
            let fewest = counts.iter().copied().min().unwrap_or(0);
            is_misplaced.insert(number, counts.iter().map(|count| *count > fewest).collect());

            let topic = self.view.topics[number].describer;
            if fewest > 0
                && let Some(check) = self.view.placer.check_rules(topic, &[&self.active[0].broker])
            {
                obstacles.push(format!(
                    "No active worker meets the rules of {}. {}",
                    topic.name(),
                    check.reason
                ));
            }
        }

        self.partitions.iter().any(|shard| {
            let on_workers = is_misplaced.get(&shard.topic_number);
            on_workers.is_some_and(|on| self.position(shard.replicas[0]).is_some_and(|at| on[at]))
        })
    }

    /// Returns the planner's moves, and how many of the first ones are necessary whatever the load.
    fn run_planner(
        &self,
        should_balance: bool,
        limits: &MoveLimits,
        plan: &mut BalancerPlan,
    ) -> (Vec<ReplicaMove>, usize) {
        let workers: Vec<UsableBroker> =
            self.active.iter().map(|worker| worker.broker.clone()).collect();
        let topics: Vec<_> = self.view.topics.iter().map(|topic| topic.describer).collect();
        let rules = PlacementRules { placer: self.view.placer, topics: &topics, removed: &[] };
        let options =
            RebalanceOptions { measure: Measure::Bytes, rules: Some(rules), ..Default::default() };
        let planner = Planner::new(&workers, options);

        let max_moves = limits.max_moves.saturating_add(SPARE_MOVES);
        let mut replicas = ReplicaBalancer::new(&planner, &self.partitions);
        replicas.ignore_means();
        replicas.limit_moves(max_moves);

        // A worker that fills up during this plan is left out of the next one.
        let full = self.view.shard_room().into_iter().filter(|(_, room)| *room == 0);
        for at in full.filter_map(|(id, _)| self.position(id)) {
            replicas.stop_receiving(at);
        }

        // Only a drain can fail, and all these shards are on active workers.
        let _ = replicas.move_where_necessary();
        let necessary = replicas.moves().len();

        if should_balance {
            for at in (0..self.active.len()).filter(|at| self.is_new(self.active[*at])) {
                replicas.stop_receiving(at);
            }
            if !self.view.is_balancing {
                replicas.set_tolerance(START);
                replicas.limit_moves(max_moves.min(necessary + 1));
                replicas.balance_loads();
            }
            if self.view.is_balancing || replicas.moves().len() > necessary {
                replicas.set_tolerance(STOP);
                replicas.limit_moves(max_moves);
                replicas.balance_loads();
            }
            plan.is_balancing = replicas.moves().len() > necessary;
        }
        (replicas.moves().to_vec(), necessary)
    }

    /// Adds the moves that the limits allow.
    fn start_moves(
        &self,
        moves: &[ReplicaMove],
        necessary: usize,
        limits: &MoveLimits,
        plan: &mut BalancerPlan,
    ) {
        let mut checker = MoveChecker::new(self.view, limits);
        let mut loads = self.loads.clone();
        let mut is_limited = false;
        for (number, &ReplicaMove { partition, from, to }) in moves.iter().enumerate() {
            let shard = &self.partitions[partition];
            let load = shard.replica_bytes;
            let Some(from) = from else { continue };

            // The move may rely on an earlier one that has to wait. Alone it could make things
            // worse.
            if number >= necessary && load >= loads[from].gap_to(loads[to]) {
                continue;
            }

            let next = Move {
                topic: self.view.topics[shard.topic_number].id,
                partition: self.indices[partition],
                from: self.active[from].broker.id,
                to: self.active[to].broker.id,
                reason: if number < necessary { MoveReason::Rule } else { MoveReason::Load },
            };
            if let Err(invalid) = checker.admit(&next) {
                is_limited |= invalid == InvalidMove::OverLimit;
                continue;
            }

            loads[from].amount = loads[from].amount.saturating_sub(load);
            loads[to].amount = loads[to].amount.saturating_add(load);
            plan.moves.push(next);
        }

        if is_limited && plan.moves.is_empty() {
            plan.obstacles.push("More shards move when the moves in flight have ended.".to_owned());
        }
    }
}

/// The mean if the largest loads count as the next smaller one. They may be huge or false, and can
/// have all workers but one to themselves.
fn winsorized_mean(mut loads: Vec<u64>, worker_count: usize) -> Option<u64> {
    let outlier_count = worker_count.saturating_sub(1).min(loads.len() / 2);
    let position = loads.len().checked_sub(outlier_count + 1)?;
    let limit = MAX_LOAD.min(*loads.select_nth_unstable(position).1);

    let total = loads.iter().map(|load| limit.min(*load)).fold(0, u64::saturating_add);
    Some(total.div_ceil(loads.len() as u64))
}
