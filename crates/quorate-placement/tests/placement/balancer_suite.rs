//! The suite for balancers accepts the default one, and catches wrong ones. Most of those are
//! modelled on a public bug report of another system: they are the default balancer with that one
//! mistake.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_placement::StripedPlacer;
use quorate_placement::balancer::conformance::{self, BalancerProperty as Property, BalancerSuite};
use quorate_placement::balancer::{
    Balancer, BalancerPlan, BrokerAvailability, ClusterView, DefaultBalancer, Move, MoveLimits,
    MoveReason,
};

struct Wrong<F>(F);

impl<F: Fn(ClusterView<'_>, MoveLimits) -> BalancerPlan + Send + Sync> Balancer for Wrong<F> {
    fn next_moves(&self, view: &ClusterView<'_>, limits: &MoveLimits) -> BalancerPlan {
        self.0(view.clone(), *limits)
    }
}

/// Asserts that the suite finds a violation of this property, and returns the shrunk case.
#[track_caller]
fn assert_caught(
    property: Property,
    wrong: impl Fn(ClusterView<'_>, MoveLimits) -> BalancerPlan + Send + Sync,
) -> String {
    let suite = BalancerSuite::new().required_only().with(property);
    let violation = suite.check(&Wrong(wrong)).unwrap_err();
    assert_eq!(violation.property, property, "{violation}");
    violation.case
}

/// The default balancer, which sees a changed view.
fn misreading(
    change: impl Fn(&mut ClusterView<'_>) + Send + Sync,
) -> impl Fn(ClusterView<'_>, MoveLimits) -> BalancerPlan + Send + Sync {
    move |mut view, limits| {
        change(&mut view);
        DefaultBalancer.next_moves(&view, &limits)
    }
}

fn replace_state(view: &mut ClusterView<'_>, old: BrokerAvailability, new: BrokerAvailability) {
    view.brokers.iter_mut().filter(|it| it.state == old).for_each(|it| it.state = new);
}

#[test]
fn the_default_balancer_has_all_properties() {
    conformance::check(&DefaultBalancer).unwrap();
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_the_default_balancer_has_all_properties_on_many_clusters() {
    BalancerSuite::new().seed(2).cases(5000).check(&DefaultBalancer).unwrap();
}

/// apache/druid#3354: segments move back and forth, because a difference is "repaired" by a move
/// that reverses it.
#[test]
fn moving_for_a_difference_of_one_never_ends() {
    let case = assert_caught(Property::Converges, |view, _| {
        let count = |id: &_| view.shards().filter(|(_, it)| it.owner == *id).count();
        let workers =
            view.brokers.iter().filter(|it| it.is_worker && it.state == BrokerAvailability::Active);
        let Some(to) = workers.map(|it| it.broker.id).min_by_key(count) else {
            return BalancerPlan::default();
        };
        let is_idle = view.shards().all(|(_, it)| it.target.is_none());
        let mut shards = view
            .shards()
            .filter(|(topic, it)| is_idle && it.is_movable && topic.describer.name() == "shards");
        let next = shards.find(|(_, it)| count(&it.owner) > count(&to)).map(|(topic, it)| Move {
            topic: topic.id,
            partition: it.index,
            from: it.owner,
            to,
            reason: MoveReason::Load,
        });
        Vec::from_iter(next).into()
    });
    assert!(case.lines().count() <= 6 && case.len() < 400, "the case is not shrunk: {case}");
}

/// The same report suspects a threshold that is too sensitive.
#[test]
fn one_threshold_for_start_and_stop_follows_the_noise() {
    assert_caught(Property::IgnoresNoise, misreading(|view| view.is_balancing = true));
}

/// redpanda-data/redpanda#5894: the balancer schedules moves to nodes that are being
/// decommissioned.
#[test]
fn a_draining_worker_looks_like_free_capacity() {
    let wrong = misreading(|view| {
        replace_state(view, BrokerAvailability::Draining, BrokerAvailability::Active)
    });
    assert_caught(Property::ActiveTargets, wrong);
}

/// The same change repairs a balancer that acts on missing reports after a change of the
/// controller.
#[test]
fn a_new_controller_acts_before_it_has_the_loads() {
    assert_caught(Property::Failover, misreading(|view| view.is_awaiting_loads = false));
}

/// redpanda-data/redpanda#2092: the balancer of leaders sees a node that is down as spare capacity.
#[test]
fn leaders_go_to_a_broker_that_is_down() {
    let wrong = misreading(|view| {
        for broker in view.brokers.iter_mut().filter(|it| !it.is_worker && it.broker.fenced) {
            broker.state = BrokerAvailability::Active;
            let partitions = view.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
            partitions.for_each(|it| it.out_of_sync.retain(|id| *id != broker.broker.id));
        }
    });
    assert_caught(Property::ActiveTargets, wrong);
}

/// redpanda-data/redpanda#7355: a node stays in `draining`, and the planned reallocations are
/// empty.
#[test]
fn a_drain_only_stops_new_work() {
    let wrong = misreading(|view| {
        replace_state(view, BrokerAvailability::Draining, BrokerAvailability::Cordoned)
    });
    assert_caught(Property::Drains, wrong);
}

/// elastic/elasticsearch#14259: with a limit of one move, 80 shards leave an excluded node at once.
#[test]
fn a_drain_ignores_the_limits() {
    assert_caught(Property::Limits, |view, mut limits| {
        if view.brokers.iter().any(|it| it.state.is_leaving()) {
            limits.max_leader_moves = 1000;
        }
        DefaultBalancer.next_moves(&view, &limits)
    });
}

/// apache/helix#2441: the path for urgent moves bypasses the hard constraints.
#[test]
fn a_drain_ignores_the_rules() {
    let wrong = misreading(|view| {
        if view.brokers.iter().any(|it| it.state.is_leaving()) {
            view.placer = &StripedPlacer;
        }
    });
    assert_caught(Property::Rules, wrong);
}

/// ganeti/ganeti#750: no move is considered while the cluster violates a policy, since it still
/// would afterwards.
#[test]
fn a_cluster_with_two_violations_is_never_repaired() {
    assert_caught(Property::RepairsRules, |view, limits| {
        let violating = view.shards().filter(|(topic, shard)| {
            let owner = view.brokers.iter().find(|it| it.broker.id == shard.owner).unwrap();
            view.placer
                .check_rules(topic.describer, &[&owner.broker])
                .is_some_and(|it| it.count > 0)
        });
        if violating.count() > 1 {
            BalancerPlan::default()
        } else {
            DefaultBalancer.next_moves(&view, &limits)
        }
    });
}

/// oxia-db/oxia#900: one shard whose move does not end blocks all others.
#[test]
fn one_hanging_move_blocks_the_others() {
    assert_caught(Property::Balance, |view, limits| {
        let mut plan = DefaultBalancer.next_moves(&view, &limits);
        if view.shards().any(|(_, shard)| shard.target.is_some()) {
            plan.moves.clear();
        }
        plan
    });
}

/// arangodb/arangodb#20730: a server that leads nothing is missing from the score, and so never
/// gets anything.
#[test]
fn an_empty_worker_is_overlooked() {
    let wrong = misreading(|view| {
        let owners: Vec<_> = view.shards().map(|(_, shard)| shard.owner).collect();
        view.brokers.retain(|it| !it.is_worker || owners.contains(&it.broker.id));
    });
    assert_caught(Property::Balance, wrong);
}

/// apache/ozone#10490 handles a balancer's choice of a container that is being moved already.
#[test]
fn moves_in_flight_are_planned_again() {
    let wrong = misreading(|view| {
        view.topics.iter_mut().flat_map(|topic| &mut topic.shards).for_each(|it| it.target = None);
    });
    assert_caught(Property::ValidMoves, wrong);
}

#[test]
fn filling_a_replacement_at_once_moves_shards_twice() {
    assert_caught(Property::Delays, misreading(|view| view.fill_delay = Duration::ZERO));
    assert_caught(
        Property::RollingReplacement,
        misreading(|view| view.fill_delay = Duration::ZERO),
    );
}

#[test]
fn leaders_return_too_early_or_never() {
    assert_caught(
        Property::Delays,
        misreading(|view| view.leader_return_delay = Some(Duration::ZERO)),
    );
    assert_caught(Property::ReturnsLeaders, misreading(|view| view.leader_return_delay = None));
}

#[test]
fn a_panic_and_hidden_state_are_caught() {
    assert_caught(Property::NoPanic, misreading(|view| assert!(view.shards().count() > 0)));

    let calls = AtomicUsize::new(0);
    assert_caught(Property::Deterministic, |view, limits| {
        let mut plan = DefaultBalancer.next_moves(&view, &limits);
        plan.moves.truncate(1 + calls.fetch_add(1, Ordering::Relaxed) % 2);
        plan
    });
}

#[test]
fn a_suite_that_has_seen_no_move_fails() {
    let idle = Wrong(|_: ClusterView<'_>, _| BalancerPlan::default());
    let suite = BalancerSuite::new().required_only();

    assert!(suite.check(&idle).unwrap_err().is_unchecked);
    assert!(suite.cases(0).check(&DefaultBalancer).unwrap_err().is_unchecked);
}

#[test]
fn only_an_optional_property_says_how_to_switch_it_off() {
    let suite = BalancerSuite::new().required_only().with(Property::Drains);
    let idle = Wrong(|_: ClusterView<'_>, _| BalancerPlan::default());
    let details = suite.check(&idle).unwrap_err().details;
    assert!(details.contains(".without(BalancerProperty::Drains)"), "{details}");

    let panicking = Wrong(|_: ClusterView<'_>, _| panic!("a bug"));
    assert!(!suite.check(&panicking).unwrap_err().details.contains("optional"));
}
