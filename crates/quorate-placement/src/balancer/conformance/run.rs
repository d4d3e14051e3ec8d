//! Runs a balancer on one case, and checks the properties.

use quorate_types::catch_panic;

use super::case::{Case, Event, Worker};
use super::cluster::{Cluster, DELAY, ModelShard};
use super::{BalancerProperty as Property, BalancerSuite, Violation};
use crate::balancer::{
    Balancer, BrokerAvailability, BrokerView, InvalidMove, Move, MoveChecker, MoveLimits,
};

type Outcome<T = ()> = Result<T, Violation<Property>>;

/// Returns the number of moves that the balancer has started.
pub(super) fn run_case(
    suite: &BalancerSuite,
    balancer: &dyn Balancer,
    case: &Case,
) -> Outcome<usize> {
    let mut run = Run {
        suite,
        balancer,
        limits: case.limits,
        cluster: Cluster::new(case),
        balancer_moves: 0,
    };
    run.settle_and_check()?;
    for (number, event) in case.events.iter().enumerate() {
        run.apply(*event).and_then(|()| run.settle_and_check()).map_err(|violation| Violation {
            details: format!("{} (at event {number}, {event:?})", violation.details),
            ..violation
        })?;
    }
    Ok(run.balancer_moves)
}

struct Run<'a> {
    suite: &'a BalancerSuite,
    balancer: &'a dyn Balancer,
    limits: MoveLimits,
    cluster: Cluster,
    balancer_moves: usize,
}

impl Run<'_> {
    fn report(&self, property: Property, details: impl std::fmt::Display) -> Outcome {
        if self.suite.is_checked(property) {
            Err(Violation::new(property, details))
        } else {
            Ok(())
        }
    }

    fn apply(&mut self, event: Event) -> Outcome {
        let cluster = &mut self.cluster;
        match event {
            Event::AddWorker(worker) => cluster.add_worker(worker),
            Event::SetWorker(number, state) => cluster.set_worker(number, state),
            Event::AddAndDrainWorker(worker, number) => {
                cluster.add_worker(worker);
                cluster.let_delays_pass();
                self.run_round()?;
                self.cluster.set_worker(number, BrokerAvailability::Draining);
            }
            Event::SetBroker(number, state) => cluster.set_broker(number, state),
            Event::RestartBroker(number) => {
                cluster.set_broker(number, BrokerAvailability::Fenced);
                cluster.set_broker(number, BrokerAvailability::Active);
            }
            Event::TripleLoadOfWorker(number) => {
                let id = cluster.workers[number % cluster.workers.len()].broker.id;
                for shard in cluster.shards.iter_mut().filter(|shard| shard.view.owner == id) {
                    shard.view.load = shard.view.load.map(|load| 3 * load);
                }
            }
            Event::HangNextMove => cluster.hangs_next_move = true,
            Event::Noise => self.add_noise()?,
            Event::Failover => self.fail_over()?,
            Event::ReplaceAllWorkers => self.replace_all_workers()?,
        }
        Ok(())
    }

    fn add_noise(&mut self) -> Outcome {
        let Cluster { shards, rng, .. } = &mut self.cluster;
        for shard in shards {
            shard.view.load = shard.view.load.map(|load| load * (95 + rng.below(11)) / 100);
        }

        let levels = self.cluster.active_workers().map(|worker| self.cluster.level(worker));
        let is_even = levels.clone().fold(0.0, f64::max) <= 1.09 * levels.fold(f64::MAX, f64::min);
        match self.run_round()?.first() {
            Some(first) if is_even => {
                self.report(Property::IgnoresNoise, format_args!("noise causes {first:?}"))
            }
            _ => Ok(()),
        }
    }

    fn fail_over(&mut self) -> Outcome {
        self.cluster.is_balancing = false;
        for (is_awaiting_loads, when) in [(true, "before"), (false, "after")] {
            self.cluster.is_awaiting_loads = is_awaiting_loads;
            if let Some(first) = self.run_round()?.first() {
                let details = format!("a new controller starts {first:?} {when} it has the loads");
                self.report(Property::Failover, details)?;
            }
        }
        Ok(())
    }

    fn replace_all_workers(&mut self) -> Outcome {
        let old: Vec<BrokerView> = self.cluster.active_workers().cloned().collect();
        let before = self.cluster.move_count;
        for BrokerView { broker, .. } in &old {
            let has_ssd = broker.label("disk") == Some("ssd");
            self.cluster.add_worker(Worker { weight: broker.weight, has_ssd });
            self.settle()?;
            self.cluster.set_worker(broker.id.0 as usize, BrokerAvailability::Draining);
            self.settle_and_check()?;
        }

        // Among a few shards, one move more for each worker means nothing.
        let moves = self.cluster.move_count - before;
        let shards = self.cluster.shards.len();
        if moves > shards * 3 / 2 + old.len() {
            let details = format!("{shards} shards need {moves} moves");
            self.report(Property::RollingReplacement, details)?;
        }
        Ok(())
    }

    /// Asks for a plan, and starts its allowed moves. Returns all proposed moves.
    fn run_round(&mut self) -> Outcome<Vec<Move>> {
        self.cluster.drain_workers();
        let view = self.cluster.view();
        let ask = || catch_panic(|| self.balancer.next_moves(&view, &self.limits));
        let plan = match ask() {
            Ok(plan) => plan,
            Err(panic) => {
                self.report(Property::NoPanic, format_args!("the balancer {panic}"))?;
                return Ok(Vec::new());
            }
        };
        if !plan.moves.is_empty() && ask().ok().as_ref() != Some(&plan) {
            self.report(
                Property::Deterministic,
                "two calls with the same view give different plans",
            )?;
        }

        let mut checker = MoveChecker::new(&view, &self.limits);
        let mut allowed = Vec::new();
        for next in &plan.moves {
            let Err(invalid) = checker.admit(next) else {
                self.check_delays(next)?;
                allowed.push(*next);
                continue;
            };
            let property = match invalid {
                InvalidMove::WrongTarget => Property::ActiveTargets,
                InvalidMove::ViolatesRule { .. } => Property::Rules,
                InvalidMove::OverLimit | InvalidMove::TargetFull => Property::Limits,
                InvalidMove::WrongSource | InvalidMove::NotMovable | InvalidMove::NotInSync => {
                    Property::ValidMoves
                }
            };
            self.report(property, format_args!("{next:?}: {invalid}"))?;
        }

        self.balancer_moves += allowed.len();
        allowed.iter().for_each(|next| self.cluster.start_move(next));
        self.cluster.is_balancing = plan.is_balancing;
        Ok(plan.moves)
    }

    fn check_delays(&self, next: &Move) -> Outcome {
        let from = self.cluster.node(next.from);
        let is_misplaced =
            self.cluster.moved_shard(next).is_some_and(|shard| !shard.is_allowed_on(from));
        if self.cluster.node(next.to).in_sync_for < DELAY
            && !from.state.is_leaving()
            && !is_misplaced
        {
            self.report(Property::Delays, format_args!("{next:?} does not wait for the delay"))?;
        }
        Ok(())
    }

    /// Runs rounds until the cluster is at rest.
    fn settle(&mut self) -> Outcome {
        // Enough for a balancer that moves one shard at a time, and each of them twice.
        let rounds_max = 20 + 6 * self.cluster.shards.len() + 2 * self.cluster.partitions.len();
        let mut last = None;
        for _ in 0..rounds_max {
            let moves = self.run_round()?;
            if !self.cluster.end_some_moves() && moves.is_empty() {
                return Ok(());
            }
            last = moves.first().copied().or(last);
        }
        self.report(
            Property::Converges,
            format_args!("after {rounds_max} rounds it still proposes {last:?}"),
        )
    }

    fn settle_and_check(&mut self) -> Outcome {
        self.settle()?;
        if self.cluster.let_delays_pass() {
            self.settle()?;
        }
        self.check_owners()?;
        self.check_leaders()?;
        self.check_balance()
    }

    fn resting_shards(&self) -> impl Iterator<Item = (&ModelShard, &BrokerView)> {
        let resting = self.cluster.shards.iter().filter(|shard| shard.view.target.is_none());
        resting.map(|shard| (shard, self.cluster.node(shard.view.owner)))
    }

    fn check_owners(&self) -> Outcome {
        for (shard, owner) in self.resting_shards() {
            let Some(other) =
                self.cluster.active_workers().find(|worker| shard.is_allowed_on(worker))
            else {
                continue;
            };
            if owner.state != BrokerAvailability::Active || shard.is_allowed_on(owner) {
                continue;
            }
            let index = shard.view.index;
            let owner = owner.broker.id;
            let other = other.broker.id;
            self.report(
                Property::RepairsRules,
                format_args!("shard {index} stays on worker {owner}, but {other} could take it"),
            )?;
        }
        Ok(())
    }

    fn check_leaders(&self) -> Outcome {
        for partition in &self.cluster.partitions {
            let can_lead = |id| {
                partition.is_in_sync(id)
                    && self.cluster.node(id).state == BrokerAvailability::Active
            };
            let index = partition.index;
            let leader = partition.leader;
            let preferred = partition.replicas[0];
            if self.cluster.node(leader).state.is_leaving()
                && partition.replicas.iter().copied().any(can_lead)
            {
                self.report(
                    Property::Drains,
                    format_args!("broker {leader} still leads replicated-{index}"),
                )?;
            }
            if leader != preferred && can_lead(preferred) {
                self.report(
                    Property::ReturnsLeaders,
                    format_args!("broker {preferred} does not get replicated-{index} back"),
                )?;
            }
        }
        Ok(())
    }

    fn check_balance(&self) -> Outcome {
        let cluster = &self.cluster;
        let weight = |worker: &BrokerView| f64::from(worker.broker.weight);
        let levels: Vec<f64> = cluster.workers.iter().map(|worker| cluster.level(worker)).collect();
        let level = |worker: &BrokerView| levels[worker.broker.id.0 as usize];
        let total = cluster.shards.iter().map(ModelShard::load).sum::<u64>() as f64;
        let mean_level = total / cluster.active_workers().map(weight).sum::<f64>();

        for (shard, from) in
            self.resting_shards().filter(|(_, owner)| owner.state == BrokerAvailability::Active)
        {
            // The shard is not negligible, and the receiver does not end above the giver.
            let load = shard.load() as f64;
            let helps = |to: &&BrokerView| {
                shard.is_allowed_on(to)
                    && level(from) - level(to) > 0.25 * level(to).max(mean_level)
                    && load >= 0.1 * total / cluster.shards.len() as f64
                    && level(to) + load / weight(to) <= level(from) - load / weight(from)
            };
            if let Some(to) = cluster.active_workers().find(helps) {
                let details = format!(
                    "worker {} has the load {:.0} and worker {} has {:.0}, but shard {} with {load} stays",
                    from.broker.id,
                    level(from) * weight(from),
                    to.broker.id,
                    level(to) * weight(to),
                    shard.view.index
                );
                return self.report(Property::Balance, details);
            }
        }
        Ok(())
    }
}
