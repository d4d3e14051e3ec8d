//! What the plans of the balancer depend on.

use quorate_protocol::extensions::{Extension, ShardLoad, ShardLoads};
use quorate_protocol::messages::BrokerHeartbeatRequest;

use super::*;
use crate::context::ManagerProposal;
use crate::shards::ReportedLoads;
use crate::shards::tests::Fact::{self, *};
use crate::shards::tests::{Cluster, SECOND, check, open, opening, preparing, shard};

#[test]
fn a_shard_is_held_during_its_move_its_cooldown_and_its_backoff() {
    let in_flight_and_held_seconds = |cluster: &mut Cluster<'_>| {
        let mut moves = RecentMoves::default();
        moves.add(shard(0), NodeId(2));
        let held_seconds = (0..20).find(|second| {
            let now = cluster.now() + *second * SECOND;
            moves.update(cluster.image(), now);
            moves.held_shards(now).is_empty() && moves.obstacles(now).is_none()
        });
        (moves.in_flight_count(), held_seconds)
    };

    let table: &[(&[Fact], _)] = &[
        (&[Shard(0, preparing(1, 2))], (1, None)),
        (&[Shard(0, opening(2))], (1, None)),
        (&[Shard(0, open(2))], (0, Some(5))),
        (&[Fenced(2)], (0, Some(10))),
        (&[Leaving(2)], (0, Some(0))),
        (&[TopicDeleted], (0, Some(0))),
    ];
    check(&[Trusted(1), Trusted(2), Shard(0, open(1))], in_flight_and_held_seconds, table);
}

#[test]
fn a_plan_needs_an_owned_shard_and_knows_which_workers_can_be_filled() {
    let excluded_and_settled = |cluster: &mut Cluster<'_>| {
        let image = cluster.image();
        let now = cluster.now();
        let mut state = BalancerState::default();
        state.update_in_sync_times(image, now - 3 * SECOND);
        let input = state.plan_input(image, cluster.managers(), image.balancer_settings(), now)?;
        assert!(!input.conditions.has_partitions);
        Some((input.conditions.excluded_workers.len(), input.conditions.settled_count))
    };

    let table: &[(&[Fact], _)] = &[
        (&[Shard(0, preparing(1, 2)), Marked(1, "drain")], Some((0, 2))),
        (&[BalancerSetting("leader.return.enable", "true")], Some((0, 2))),
        (&[Silent(2, 9), Fenced(2)], Some((1, 1))),
        (&[BalancerSetting("paused", "true")], None),
        (&[Expired(2), Expired(1)], None),
    ];
    check(&[Trusted(1), Trusted(2), Shard(0, open(1))], excluded_and_settled, table);
}

#[test]
fn the_balancer_sees_the_loads_that_owners_report_while_their_sum_is_steady() {
    let loads = |cluster: &mut Cluster<'_>| {
        let mut reported = ReportedLoads::default();
        let mut steady = SteadyLoads::default();
        [(0, 50), (1, 100), (2, 105), (3, 110), (5, 122), (7, 123)].map(|(second, load)| {
            let topic_id = shard(0).topic.0;
            let load = ShardLoad { topic_id, load, measurement_count: 1, ..Default::default() };
            let mut request = BrokerHeartbeatRequest { broker_id: 1, ..Default::default() };

            // The first round of reports takes two heartbeats.
            ShardLoads { shard_count: 2, loads: vec![load], ..Default::default() }
                .add_to(&mut request.unknown_tags);
            reported.on_heartbeat(cluster.image(), &request);
            let now = cluster.now() + second * SECOND;
            steady.update(&reported, !reported.has_all_of(NodeId(1)), now);
            steady.loads.get(shard(0))
        })
    };

    let table: &[(&[Fact], _)] = &[
        // The sum is checked every 2 s, and may change by 10 %.
        (&[Shard(0, open(1))], [50, 100, 100, 110, 110, 123].map(Some)),
        (&[Shard(0, open(2))], [None; 6]),
    ];
    check(&[Trusted(1), Trusted(2)], loads, table);
}
