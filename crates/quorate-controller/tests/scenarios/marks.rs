//! Demoted and draining brokers, and the balancer's moves of leaders.

use std::time::{Duration, Instant};

use quorate_controller::Plugins;
use quorate_metadata::balancing::{MARK_CONFIG, PAUSED_CONFIG};
use quorate_placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, TopicDescriber, UsableBroker,
};
use quorate_types::ErrorCode::{InvalidReplicaAssignment, None as NoError};
use quorate_types::{ErrorCode, NodeId, Rng};

use crate::cluster::{TestController, placed_topic};
use crate::reassignment::reassign_partition;

/// Sets or deletes a configuration of one broker, or of all if `broker` is empty.
pub fn set_broker_config(
    cluster: &mut TestController,
    broker: &str,
    key: &str,
    value: Option<&str>,
) -> ErrorCode {
    let operation = if value.is_some() { 0 } else { 1 };
    cluster.alter_configs((4, broker), &[(operation, key, value)])
}

fn set_mark(cluster: &mut TestController, broker: i32, mark: Option<&str>) {
    assert_eq!(set_broker_config(cluster, &broker.to_string(), MARK_CONFIG, mark), NoError);
}

fn set_setting(cluster: &mut TestController, name: &str, value: &str) {
    assert_eq!(
        set_broker_config(cluster, "", &format!("quorate.balancer.{name}"), Some(value)),
        NoError
    );
}

/// Three brokers that need no heartbeats. Broker 1 leads all partitions of `t`.
fn cluster_with_leaders(partitions: usize) -> TestController {
    let mut cluster = TestController::with_config(|config| {
        config.broker_session_timeout = Duration::from_secs(86_400);
        config.leader_imbalance_check_interval = Some(Duration::from_secs(5));
    });
    cluster.start_brokers(3);
    cluster.create_assigned_topic("t", &vec![[1, 2, 3].as_slice(); partitions]);
    cluster
}

/// Lets time pass, and computes the plans. Returns their number.
fn run_balancer(cluster: &mut TestController, ms: u64) -> usize {
    let mut plans = 0;
    for _ in 0..ms / 50 {
        cluster.advance_time(50);
        if let Some(job) = cluster.node.hold_jobs().pop() {
            job.run();
            plans += 1;
        }
    }
    plans
}

fn leaders(cluster: &TestController, broker: i32) -> usize {
    cluster.image().topics().broker_counts(NodeId(broker)).leaders
}

#[test]
fn a_cluster_without_shards_marks_and_settings_computes_no_plans() {
    let mut cluster = cluster_with_leaders(4);
    cluster.fence_broker(1);
    assert_eq!(run_balancer(&mut cluster, 20_000), 0);
}

#[test]
fn a_demoted_broker_stays_without_leaders_through_a_failover_and_preferred_elections() {
    let mut cluster = cluster_with_leaders(6);
    set_mark(&mut cluster, 1, Some("demote"));
    cluster.node.fail_over();
    run_balancer(&mut cluster, 2000);
    assert_eq!([1, 2, 3].map(|id| leaders(&cluster, id)), [0, 3, 3]);

    cluster.elect_leaders(0, None);
    assert_eq!(run_balancer(&mut cluster, 12_000), 0);
    assert_eq!(leaders(&cluster, 1), 0);

    set_mark(&mut cluster, 1, None);
    cluster.advance_time(5000);
    assert_eq!(leaders(&cluster, 1), 6);
}

#[test]
fn a_demoted_broker_is_elected_only_as_the_last_resort() {
    let mut cluster = cluster_with_leaders(1);
    set_mark(&mut cluster, 2, Some("demote"));
    cluster.fence_broker(1);
    assert_eq!(leaders(&cluster, 3), 1);
    cluster.fence_broker(3);
    assert_eq!(leaders(&cluster, 2), 1);
}

#[test]
fn a_planned_move_is_dropped_if_its_target_has_left_the_isr_or_the_balancer_is_paused() {
    let changes: [fn(&mut TestController); 2] = [
        |cluster| [2, 3].into_iter().for_each(|id| cluster.fence_broker(id)),
        |cluster| assert_eq!(set_broker_config(cluster, "", PAUSED_CONFIG, Some("true")), NoError),
    ];
    for change in changes {
        let mut cluster = cluster_with_leaders(2);
        set_mark(&mut cluster, 1, Some("demote"));
        cluster.advance_time(1100);
        cluster.node.hold_jobs().pop().unwrap().run();

        change(&mut cluster);
        run_balancer(&mut cluster, 3000);
        assert_eq!(leaders(&cluster, 1), 2);
    }
}

#[test]
fn leaders_return_after_the_delay_and_a_few_in_each_interval() {
    let mut cluster = cluster_with_leaders(10);
    set_mark(&mut cluster, 1, Some("demote"));
    run_balancer(&mut cluster, 2000);

    set_setting(&mut cluster, "leader.return.enable", "true");
    set_setting(&mut cluster, "leader.return.delay.ms", "10000");
    set_setting(&mut cluster, "leader.moves.max", "2");
    set_mark(&mut cluster, 1, None);
    run_balancer(&mut cluster, 9000);
    assert_eq!(leaders(&cluster, 1), 0);

    for _ in 0..15 {
        let before = leaders(&cluster, 1);
        run_balancer(&mut cluster, 950);
        assert!(leaders(&cluster, 1) <= before + 2);
    }
    assert_eq!(leaders(&cluster, 1), 10);
}

#[test]
fn a_marked_broker_gets_no_replicas_unless_it_is_demoted_and_needed() {
    let mut cluster = cluster_with_leaders(1);
    let replicas =
        |cluster: &TestController| cluster.image().topics().broker_counts(NodeId(3)).replicas;

    set_mark(&mut cluster, 3, Some("demote"));
    assert_eq!(cluster.create_topic(placed_topic("two", 6, 2)).error_code, NoError);
    assert_eq!(replicas(&cluster), 1);
    assert_eq!(cluster.create_topic(placed_topic("three", 6, 3)).error_code, NoError);
    assert_eq!((replicas(&cluster), leaders(&cluster, 3)), (7, 0));

    set_mark(&mut cluster, 3, Some("drain"));
    let refused = cluster.create_topic(placed_topic("more", 6, 3)).error_message.unwrap();
    assert!(refused.contains("1 broker(s) are being drained"), "{refused}");
    assert_eq!(reassign_partition(&mut cluster, "two", Some(&[1, 3])), InvalidReplicaAssignment);
    assert_eq!(reassign_partition(&mut cluster, "t", Some(&[2, 1, 3])), NoError);
}

#[test]
#[ignore = "it measures time, in a release build"]
#[allow(clippy::disallowed_methods)] // It measures time.
fn a_plan_for_a_million_partitions_delays_no_heartbeat() {
    let mut cluster = TestController::with_config(|config| {
        config.broker_session_timeout = Duration::from_secs(86_400)
    });
    for id in 1..=1000 {
        let mut request = cluster.registration_request(id);
        request.rack = Some(format!("rack-{}", id % 3));
        cluster.send_registration(&request);
        cluster.unfence_broker(id);
    }
    for topic in 0..200 {
        assert_eq!(
            cluster.create_topic(placed_topic(&format!("t{topic}"), 5000, 3)).error_code,
            NoError
        );
    }
    set_setting(&mut cluster, "leader.moves.max", "1000");
    (1..=3).for_each(|id| set_mark(&mut cluster, id, Some("demote")));

    // A round is a heartbeat, and the tasks of 10 ms before it.
    let start = Instant::now();
    let mut longest_round = Duration::ZERO;
    let moved = |cluster: &TestController| {
        cluster.node.soft_state().balancer.status().started_moves.values().sum::<u64>()
    };
    let mut has_planned = false;
    while moved(&cluster) < 1000 {
        let round = Instant::now();
        cluster.advance_time(10);
        cluster.unfence_broker(500);
        if let Some(job) = cluster.node.hold_jobs().pop() {
            std::thread::spawn(|| job.run());
            has_planned = true;
        }
        longest_round = longest_round.max(round.elapsed());

        if has_planned {
            std::thread::sleep(Duration::from_millis(10));
        }
        assert!(start.elapsed() < Duration::from_secs(60));
    }

    let time = start.elapsed();
    println!("1,000 moves after {time:?}; the longest round took {longest_round:?}");
    assert!(time <= Duration::from_secs(2) && longest_round <= Duration::from_millis(25));
}

#[test]
fn a_placer_is_not_offered_too_few_brokers_while_there_are_avoided_ones() {
    struct FirstBroker;

    impl ReplicaPlacer for FirstBroker {
        fn place(
            &self,
            _: &mut Rng,
            _: &dyn TopicDescriber,
            _: PlacementSpec,
            brokers: &[UsableBroker],
        ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
            Ok(vec![vec![brokers[0].id]])
        }
    }

    let mut cluster = TestController::with_plugins(Plugins::default().with_placer(FirstBroker));
    cluster.start_brokers(1);
    set_mark(&mut cluster, 1, Some("demote"));
    assert_eq!(cluster.create_topic(placed_topic("t", 1, 1)).error_code, NoError);
}
