//! The repair of replicas on dead and draining brokers. Unless a test says otherwise, the topic `t`
//! has one partition on the brokers 1, 2 and 3, and a broker is dead after a minute.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorate_controller::__private::bootstrap_records;
use quorate_controller::manager::{Manager, ManagerHarness, TopicSpec, Tx};
use quorate_controller::{
    ApiError, BalancerEvent, ControllerConfig, Plugins, RepairStatus, WaitReason,
};
use quorate_metadata::balancing::{
    BrokerMark, DEAD_CONFIG, DISK_RESERVE_CONFIG, LABELS_CONFIG, MARK_CONFIG, REPLACE_AFTER_CONFIG,
    WEIGHT_CONFIG, broker_resource,
};
use quorate_metadata::{MetadataVersion, Partition, PartitionId};
use quorate_placement::balancer::{Balancer, BalancerPlan, ClusterView, MoveLimits};
use quorate_placement::{
    LabelPlacer, PlacementError, PlacementSpec, ReplicaPlacer, RuleViolations, StripedPlacer,
    TopicDescriber, UsableBroker,
};
use quorate_protocol::messages::alter_partition::{BrokerState, RequestPartitionData};
use quorate_types::{ErrorCode, NodeId, Rng, Uuid};

use crate::alter_partition::{send_isr_proposal, set_isr};
use crate::cluster::{TestController, broker_directory, placed_topic, topic_config};
use crate::marks::set_broker_config;
use crate::reassignment::reassign_partition;
use crate::store::describe_replicas;

/// The delay, and the time that the controller needs to notice it and to start a move.
const UNTIL_DEAD: u64 = 63;

/// The same for the default timeout of a copy.
const UNTIL_STALLED: u64 = 303;

struct Site {
    cluster: TestController,
    events: Vec<BalancerEvent>,
}

impl Site {
    fn new(brokers: usize) -> Site {
        let mut site = Site::empty(Plugins::default(), &vec![""; brokers]);
        site.cluster.create_topic_with_configs("t", &[&[1, 2, 3]], &[("min.insync.replicas", "2")]);
        site
    }

    /// Brokers in these racks, which need no heartbeats.
    fn empty(plugins: Plugins, racks: &[&str]) -> Site {
        let mut cluster = TestController::with_config(|config| {
            config.plugins = plugins;
            config.bootstrap_records = Some(bootstrap_records(MetadataVersion::LATEST));
            config.broker_session_timeout = Duration::from_secs(1_000_000);
            config.replace_after = Some(Duration::from_secs(60));
        });

        // These brokers report no disks.
        set_broker_config(&mut cluster, "", DISK_RESERVE_CONFIG, Some("0"));
        for (id, rack) in (1..).zip(racks) {
            let mut request = cluster.registration_request(id);
            request.rack = Some((*rack).to_owned()).filter(|rack| !rack.is_empty());
            cluster.send_registration(&request);
            cluster.unfence_broker(id);
        }

        let mut site = Site { cluster, events: Vec::new() };
        site.run(2);
        site
    }

    /// Brokers with these labels, and `t` with this configuration.
    fn with_labels(labels: &[&str], config: (&str, &str)) -> Site {
        let mut site = Site::empty(Plugins::default(), &vec![""; labels.len()]);
        for (id, labels) in (1..).zip(labels) {
            site.configure_broker(id, LABELS_CONFIG, Some(labels));
        }
        site.cluster.create_topic_with_configs("t", &[&[1, 2, 3]], &[config]);
        site
    }

    /// Lets time pass, in which no replica catches up.
    fn run(&mut self, seconds: u64) {
        (0..seconds * 10).for_each(|_| self.step());
    }

    fn step(&mut self) {
        self.cluster.advance_time(100);
        for job in std::mem::take(self.cluster.node.hold_jobs()) {
            job.run();
        }
        let balancer = &mut self.cluster.node.soft_state_mut().balancer;
        self.events.extend(std::iter::from_fn(|| balancer.take_event()));
    }

    /// Lets time pass, in which every running replica of a reassignment catches up at once.
    fn run_and_copy(&mut self, seconds: u64) {
        for _ in 0..seconds * 10 {
            self.step();
            self.finish_copies();
        }
    }

    fn finish_copies(&mut self) {
        let image = self.cluster.image().clone();
        for (id, partition) in image.topics().reassigning() {
            let is_running =
                |node: &NodeId| image.broker(*node).is_some_and(|broker| broker.is_active());
            let isr: Vec<NodeId> = partition.replicas.iter().copied().filter(is_running).collect();
            self.propose_isr(id, &partition, &isr);
        }
    }

    fn propose_isr(&mut self, id: PartitionId, partition: &Partition, isr: &[NodeId]) {
        let Some(leader) = partition.leader else { return };
        let member = |node: &NodeId| BrokerState {
            broker_id: node.0,
            broker_epoch: self.cluster.broker_epoch(node.0),
            ..Default::default()
        };
        let proposal = RequestPartitionData {
            partition_index: id.index,
            leader_epoch: partition.leader_epoch.0,
            partition_epoch: partition.partition_epoch.0,
            new_isr_with_epochs: isr.iter().map(member).collect(),
            ..Default::default()
        };
        send_isr_proposal(&mut self.cluster, leader.0, id.topic, proposal);
    }

    /// Adds a replica of the topic's first partition to the ISR.
    fn catch_up(&mut self, topic: &str, broker: i32) {
        let mut isr: Vec<i32> =
            self.cluster.partition(topic, 0).isr.iter().map(|node| node.0).collect();
        isr.push(broker);
        let error = set_isr(&mut self.cluster, topic, &isr);
        assert!(matches!(error, ErrorCode::None | ErrorCode::NewLeaderElected), "{error}");
    }

    /// Fences a broker, and waits until it is dead.
    fn kill(&mut self, broker: i32) {
        self.cluster.fence_broker(broker);
        self.run(UNTIL_DEAD);
    }

    fn mark(&mut self, broker: i32, mark: Option<&str>) {
        self.configure_broker(broker, MARK_CONFIG, mark);
    }

    fn configure_broker(&mut self, broker: i32, key: &str, value: Option<&str>) {
        assert_eq!(
            set_broker_config(&mut self.cluster, &broker.to_string(), key, value),
            ErrorCode::None
        );
    }

    fn set(&mut self, name: &str, value: &str) {
        let key = format!("quorate.balancer.{name}");
        assert_eq!(set_broker_config(&mut self.cluster, "", &key, Some(value)), ErrorCode::None);
    }

    fn reassign(&mut self, replicas: &[i32]) {
        assert_eq!(reassign_partition(&mut self.cluster, "t", Some(replicas)), ErrorCode::None);
    }

    /// The replicas of the topic's first partition, such as `+4 2 3 -1` while 4 replaces 1.
    fn replicas(&self, topic: &str) -> String {
        describe_replicas(&self.cluster.partition(topic, 0))
    }

    #[track_caller]
    fn expect(&self, replicas: &str) {
        assert_eq!(self.replicas("t"), replicas, "{:?}", self.status());
    }

    fn replica_count(&self, broker: i32) -> usize {
        self.cluster.image().topics().broker_counts(NodeId(broker)).replicas
    }

    fn is_dead(&self, broker: i32) -> bool {
        let resource = broker_resource(NodeId(broker));
        self.cluster.image().configs().get(&resource, DEAD_CONFIG).is_some()
    }

    fn status(&self) -> &RepairStatus {
        &self.cluster.node.soft_state().balancer.status().repair
    }

    #[track_caller]
    fn expect_wait(&self, reason: WaitReason, count: usize, example: &str) {
        let waiting = self.status().waiting.get(&reason);
        let is_expected = waiting
            .is_some_and(|waiting| waiting.count == count && waiting.example.contains(example));
        assert!(is_expected, "{:?}", self.status());
    }
}

#[test]
fn a_dead_broker_is_replaced_in_its_position_once_the_new_replica_is_in_sync() {
    let mut site = Site::new(4);
    site.cluster.fence_broker(2);
    site.run(59);
    site.expect("1 2 3");

    site.run(4);
    site.expect("1 +4 3 -2");
    site.run(100);
    let status = site.status();
    assert_eq!((status.remaining_replicas, status.copy_count), (1, 1));
    assert!((100..=103).contains(&status.oldest_copy_age.unwrap().as_secs()), "{status:?}");

    site.catch_up("t", 4);
    site.expect("1 4 3");
    site.run(1);
    assert_eq!(*site.status(), RepairStatus::default());

    let lines: Vec<String> = site.events.iter().map(BalancerEvent::to_string).collect();
    let expected = [
        "broker(s) 2 declared dead; their replicas are replaced",
        "the balancer has started 1 move(s): t-0 from 2 to 4 (repair)",
        "all replicas have left broker(s) 2",
    ];
    assert_eq!(lines, expected);
}

#[test]
fn the_configured_delay_is_stored_while_the_key_is_absent_and_zero_switches_the_repair_off() {
    let stored = |site: &Site| {
        site.cluster.image().configs().cluster_config(REPLACE_AFTER_CONFIG).map(str::to_owned)
    };
    let mut site = Site::new(4);
    assert_eq!(stored(&site).unwrap(), "60000");

    site.set("replace.after.ms", "0");
    site.mark(2, Some("drain"));
    site.kill(1);
    site.cluster.node.fail_over();
    site.run(UNTIL_DEAD);
    site.expect("1 2 3");
    assert_eq!(*site.status(), RepairStatus::default());

    site.cluster.alter_configs((4, ""), &[(1, REPLACE_AFTER_CONFIG, None)]);
    site.run(3);
    assert_eq!(stored(&site).unwrap(), "60000");
    site.expect("1 +4 3 -2");
}

#[test]
fn without_a_delay_nothing_is_stored_and_no_replica_moves() {
    let mut cluster = TestController::with_brokers(4);
    cluster.create_assigned_topic("t", &[&[1, 2, 3]]);
    assert_eq!(cluster.image().balancer_settings().replace_after, None);
    cluster.advance_time(5000);
    assert_eq!(cluster.image().configs().cluster_config(REPLACE_AFTER_CONFIG), None);
}

#[test]
fn a_delay_outside_its_range_is_refused() {
    for (ms, is_valid) in
        [(0, true), (999, false), (1000, true), (86_400_000, true), (86_400_001, false)]
    {
        let mut config = ControllerConfig::default();
        config.replace_after = Some(Duration::from_millis(ms));
        assert_eq!(config.validate().is_ok(), is_valid, "{ms}");

        let mut cluster = TestController::new();
        let error =
            set_broker_config(&mut cluster, "", REPLACE_AFTER_CONFIG, Some(&ms.to_string()));
        assert_eq!(error.is_none(), is_valid, "{ms}");
    }
}

#[test]
fn a_drain_moves_replicas_at_once_and_a_demotion_moves_none() {
    let mut site = Site::new(4);
    site.mark(1, Some("demote"));
    site.run(UNTIL_DEAD);
    site.expect("1 2 3");

    site.mark(1, Some("drain"));
    site.run(2);
    site.expect("+4 2 3 -1");
}

#[test]
fn a_return_to_the_isr_and_a_failover_restart_the_clock() {
    let restarts: [fn(&mut Site); 2] = [
        |site| {
            site.cluster.unfence_broker(1);
            site.catch_up("t", 1);
            site.run(1);
            site.cluster.fence_broker(1);
        },
        |site| site.cluster.node.fail_over(),
    ];
    for restart in restarts {
        let mut site = Site::new(4);
        site.cluster.fence_broker(1);
        site.run(50);
        restart(&mut site);
        site.run(59);
        site.expect("1 2 3");
        site.run(5);
        site.expect("+4 2 3 -1");
    }
}

#[test]
fn the_time_in_which_the_controller_was_stalled_does_not_count() {
    let mut site = Site::new(4);
    site.cluster.fence_broker(1);
    site.run(5);
    site.cluster.node.stall(Duration::from_secs(600));
    site.run(5);
    site.expect("1 2 3");
}

#[test]
fn a_pause_stops_new_moves_but_no_clock() {
    let mut site = Site::new(5);
    site.set("paused", "true");
    site.kill(1);
    site.expect("1 2 3");
    site.expect_wait(WaitReason::Paused, 1, "t-0");

    site.set("paused", "false");
    site.run(1);
    site.set("paused", "true");
    site.run(UNTIL_STALLED);
    site.expect("+4 2 3 -1");

    site.set("paused", "false");
    site.run(1);
    site.expect("+5 2 3 -1");
}

#[test]
fn in_an_outage_nobody_dies_until_the_operator_drains_a_broker() {
    let mut site = Site::new(6);
    site.cluster.create_assigned_topic("u", &[&[4, 5, 6]]);
    site.cluster.fence_broker(1);
    site.kill(4);
    site.run(600);
    assert_eq!([site.replicas("t"), site.replicas("u")], ["1 2 3", "4 5 6"]);

    let notes = site.status().describe(false).join(" ");
    assert!(notes.contains("Brokers 1, 4 are down") && notes.contains("brokers drain"), "{notes}");
    assert_eq!(site.events.len(), 1, "{:?}", site.events);
    assert_eq!(site.status().blocked_replicas(), 2);

    site.mark(1, Some("drain"));
    site.run_and_copy(2);
    assert_eq!([1, 4].map(|broker| site.replica_count(broker)), [0, 1]);
    site.run_and_copy(UNTIL_DEAD);
    assert_eq!(site.replica_count(4), 0);
}

#[test]
fn a_broker_that_has_just_returned_from_the_dead_does_not_die_in_an_outage() {
    let mut site = Site::new(3);
    site.kill(1);
    site.cluster.unfence_broker(1);
    site.run(5);
    [1, 2].into_iter().for_each(|broker| site.cluster.fence_broker(broker));
    site.run(UNTIL_DEAD);
    assert!(!site.is_dead(1) && !site.is_dead(2));
}

#[test]
fn a_quarter_of_the_brokers_with_replicas_is_not_an_outage() {
    for (holders, is_outage) in [(8, false), (7, true)] {
        let mut site = Site::new(12);
        site.cluster.create_assigned_topic("u", &[&Vec::from_iter(4..=holders)]);
        [1, 4, 12].into_iter().for_each(|broker| site.cluster.fence_broker(broker));
        site.run_and_copy(UNTIL_DEAD);
        assert_eq!(site.replica_count(1), usize::from(is_outage), "{holders} brokers");
    }
}

#[test]
fn a_second_death_during_a_repair_is_not_an_outage() {
    let mut site = Site::new(6);
    site.kill(1);
    site.kill(2);
    site.expect("+4 2 3 -1");
    site.run_and_copy(2);
    site.expect("4 5 3");
}

#[test]
fn a_dead_broker_that_keeps_a_partition_without_a_leader_does_not_stop_later_repairs() {
    let mut site = Site::new(6);
    site.cluster.create_assigned_topic("single", &[&[1]]);
    site.kill(1);
    site.run_and_copy(2);
    site.kill(2);
    site.run_and_copy(2);

    site.expect("4 5 3");
    assert_eq!(site.replicas("single"), "1");
    site.expect_wait(WaitReason::NoLeader, 1, "single-0");
    let emptied = BalancerEvent::BrokersEmptied { brokers: vec![NodeId(1)] };
    assert!(!site.events.contains(&emptied));
}

#[test]
fn a_flapping_broker_delays_the_replacement_of_a_dead_one_but_does_not_prevent_it() {
    let mut site = Site::new(4);
    site.cluster.fence_broker(1);
    for _ in 0..4 {
        site.cluster.fence_broker(2);
        site.run(5);
        site.cluster.unfence_broker(2);
        site.run(20);
    }
    site.expect("+4 2 3 -1");
}

#[test]
fn a_replica_that_is_out_of_sync_is_replaced_first_and_only_one_at_a_time() {
    let mut site = Site::new(5);
    site.cluster.fence_broker(3);
    [1, 3].into_iter().for_each(|broker| site.mark(broker, Some("drain")));
    site.run(5);
    site.expect("1 2 +4 -3");

    site.catch_up("t", 4);
    site.run(1);
    site.expect("+5 2 4 -1");
}

#[test]
fn the_partitions_with_the_fewest_replicas_in_sync_come_first_and_two_at_a_time() {
    let mut site = Site::new(4);
    let topics = ["a", "b", "c", "d", "e"];
    for topic in topics {
        site.cluster.create_assigned_topic(topic, &[&[2, 1, 3]]);
    }
    for topic in ["b", "d"] {
        set_isr(&mut site.cluster, topic, &[2]);
    }
    site.kill(1);

    let moving =
        |site: &Site| topics.map(|topic| site.cluster.partition(topic, 0).is_reassigning());
    assert_eq!(moving(&site), [false, true, false, true, false]);
    site.expect_wait(WaitReason::ReceiverBusy, 4, "the receiver is broker 4");
    assert_eq!(site.status().blocked_replicas(), 0);

    site.set("receiver.copies.max", "6");
    site.run(1);
    assert_eq!(moving(&site), [true; 5]);
}

#[test]
fn a_recovering_leader_is_enough() {
    let mut site = Site::new(4);
    site.cluster.set_topic_config("t", "min.insync.replicas", "1");
    site.cluster.set_topic_config("t", "unclean.leader.election.enable", "true");
    set_isr(&mut site.cluster, "t", &[1]);
    site.kill(1);
    assert_eq!(site.cluster.partition_state("t"), "2! [2]");
    site.expect("+4 2 3 -1");
}

#[test]
fn a_dead_receiver_is_dropped_in_the_record_that_adds_the_next_one() {
    let mut site = Site::new(6);
    site.kill(1);
    site.kill(4);
    site.expect("+5 2 3 -1");
    site.mark(5, Some("drain"));
    site.run(1);
    site.expect("+6 2 3 -1");
}

#[test]
fn a_drain_whose_only_receiver_dies_is_blocked() {
    let mut site = Site::new(4);
    site.mark(1, Some("drain"));
    site.run(2);
    site.kill(4);
    site.expect("+4 2 3 -1");
    assert_eq!(site.status().blocked[&NodeId(1)].reason, WaitReason::NoReceiver);
}

#[test]
fn two_unregistered_brokers_are_replaced_one_after_the_other() {
    let mut site = Site::new(5);
    site.cluster.unregister_broker(1);
    site.cluster.unregister_broker(2);
    site.run_and_copy(59);
    site.expect("1 2 3");
    site.run_and_copy(5);
    site.expect("4 5 3");
}

#[test]
fn two_dead_followers_in_the_elr_are_replaced_together() {
    let mut site = Site::new(5);
    site.cluster.set_topic_config("t", "min.insync.replicas", "3");
    for follower in [2, 3] {
        site.cluster.fence_broker(follower);
        site.mark(follower, Some("drain"));
    }
    assert_eq!(site.cluster.partition_state("t"), "1 [1] elr [2,3]");

    site.run_and_copy(10);
    site.expect("1 4 5");
}

#[test]
fn each_partition_keeps_its_racks_although_the_right_receiver_is_busy_or_restarts() {
    let racks = ["a", "b", "c", "a", "b", "c"];
    let mut site = Site::empty(Plugins::default(), &racks);
    site.cluster.create_topic(placed_topic("t", 24, 3));
    site.kill(1);
    site.cluster.fence_broker(4);
    site.set("receiver.copies.max", "3");
    site.run_and_copy(30);
    site.expect_wait(WaitReason::ReceiverDown, 10, "the receiver is broker 4");

    site.cluster.unfence_broker(4);
    site.run_and_copy(5);
    assert_eq!([1, 4].map(|broker| site.replica_count(broker)), [0, 24]);
}

#[test]
fn a_receiver_that_stays_down_is_awaited_only_until_it_is_dead() {
    let mut site = Site::empty(Plugins::default(), &["a", "b", "c", "a", "b"]);
    site.cluster.create_assigned_topic("t", &[&[1, 2, 3]]);
    site.cluster.fence_broker(4);
    site.mark(1, Some("drain"));
    site.run(50);
    site.expect("1 2 3");
    site.run(13);
    site.expect("+5 2 3 -1");
}

#[test]
fn the_replicas_are_spread_over_the_receivers_by_their_weights() {
    let mut site = Site::empty(Plugins::default(), &[""; 5]);
    site.cluster.create_assigned_topic("t", &[&[1, 2, 3][..]; 40]);
    site.configure_broker(5, WEIGHT_CONFIG, Some("300"));
    site.mark(1, Some("drain"));
    site.run_and_copy(10);
    assert_eq!([1, 4, 5].map(|broker| site.replica_count(broker)), [0, 10, 30]);
}

#[test]
fn a_marked_or_cordoned_broker_receives_nothing() {
    let mut site = Site::new(6);
    site.mark(4, Some("demote"));
    site.mark(5, Some("drain"));
    let mut heartbeat = site.cluster.heartbeat_request(6);
    heartbeat.cordoned_log_dirs = Some(vec![broker_directory(6)]);
    site.cluster.send_heartbeat(heartbeat);
    site.kill(1);
    site.expect("1 2 3");
    site.expect_wait(WaitReason::NoReceiver, 1, "t-0: the replica on broker 1 cannot move");

    site.mark(4, None);
    site.run(1);
    site.expect("+4 2 3 -1");
}

#[test]
fn the_replica_of_an_unregistered_broker_stays_in_the_pool_and_blocks_no_other_topic() {
    let labels = ["region=eu", "region=eu", "region=eu", "region=us", "region=us"];
    let mut site = Site::with_labels(&labels, (LabelPlacer::POOL_CONFIG, "region=eu"));
    site.cluster.create_assigned_topic("u", &[&[1, 2, 3]]);
    site.cluster.unregister_broker(1);
    site.run_and_copy(UNTIL_DEAD);
    site.expect("1 2 3");
    site.expect_wait(WaitReason::NoReceiver, 1, "does not match region=eu");
    assert_eq!(site.replicas("u"), "4 2 3");
    assert!(!site.status().describe(false).join(" ").contains("t-0"));

    site.configure_broker(5, LABELS_CONFIG, Some("region=eu"));
    site.run_and_copy(1);
    site.expect("5 2 3");
}

#[test]
fn another_replica_becomes_the_preferred_leader_if_the_placer_needs_that() {
    for is_registered in [true, false] {
        let labels = ["zone=a", "zone=b", "zone=a", "zone=b"];
        let mut site = Site::with_labels(&labels, (LabelPlacer::LEADERS_CONFIG, "zone=a"));
        site.cluster.fence_broker(1);
        if !is_registered {
            site.cluster.unregister_broker(1);
        }
        site.run_and_copy(UNTIL_DEAD);
        site.expect("3 4 2");
    }
}

#[test]
fn the_receiver_with_the_most_failure_domains_wins() {
    let labels = ["zone=a", "zone=b", "zone=c", "zone=b", "zone=d"];
    let mut site = Site::with_labels(&labels, (LabelPlacer::SPREAD_CONFIG, "zone:2"));
    site.cluster.create_assigned_topic("u", &[&[5], &[5]]);
    site.kill(1);
    site.expect("+5 2 3 -1");
}

#[test]
fn the_timeout_doubles_so_that_a_long_copy_ends() {
    let mut site = Site::new(5);
    site.kill(1);
    site.run(290);
    site.expect("+4 2 3 -1");
    site.run(13);
    site.expect("+5 2 3 -1");
    site.run(590);
    site.expect("+5 2 3 -1");
    site.run(13);
    site.expect("+4 2 3 -1");
}

#[test]
fn two_receivers_that_never_catch_up_do_not_take_turns() {
    let mut site = Site::new(6);
    site.cluster.create_assigned_topic("u", &[&[6], &[6]]);
    site.set("copy.timeout.ms", "10000");
    site.kill(1);
    site.run(35);
    site.expect("+6 2 3 -1");
}

#[test]
fn a_finished_copy_clears_the_stalls_of_its_broker() {
    let mut site = Site::new(5);
    site.cluster.create_assigned_topic("load", &[&[5], &[5], &[5]]);
    site.set("copy.timeout.ms", "10000");
    site.mark(5, Some("demote"));
    site.kill(1);
    site.run(20);
    site.expect("+4 2 3 -1");
    site.expect_wait(WaitReason::SlowCopy, 1, "the receiver is broker 4");
    assert_eq!(site.status().blocked_replicas(), 0);
    let mut warnings = site.events.iter().filter(|event| event.is_warning()).skip(1);
    assert!(warnings.next().unwrap().to_string().contains("t-0 to broker 4"));
    assert_eq!(warnings.next(), None);
    site.catch_up("t", 4);

    site.mark(5, None);
    site.cluster.create_assigned_topic("u", &[&[2, 3]]);
    site.mark(2, Some("drain"));
    site.run(2);
    assert_eq!(site.replicas("u"), "+4 3 -2");
}

#[test]
fn a_copy_that_finishes_before_the_next_plan_clears_the_stalls_too() {
    let mut site = Site::new(5);
    site.cluster.create_assigned_topic("load", &[&[5], &[5], &[5]]);
    site.set("copy.timeout.ms", "10000");
    site.kill(1);
    site.run(11);
    site.expect("+5 2 3 -1");
    site.catch_up("t", 5);

    // Only broker 4 can take this replica.
    site.mark(2, Some("drain"));
    site.run_and_copy(2);
    site.expect("5 4 3");

    site.cluster.create_assigned_topic("u", &[&[3]]);
    site.mark(3, Some("drain"));
    site.run(2);
    assert_eq!(site.replicas("u"), "+4 -3");
}

#[test]
fn copies_that_have_stalled_or_have_no_leader_do_not_keep_their_receiver_busy() {
    let mut site = Site::empty(Plugins::default(), &[""; 4]);
    site.set("receiver.copies.max", "1");
    site.cluster.create_assigned_topic("single", &[&[1]]);
    [2, 3].into_iter().for_each(|broker| site.mark(broker, Some("demote")));
    site.mark(1, Some("drain"));
    site.run(2);
    assert_eq!(site.replicas("single"), "+4 -1");

    site.mark(1, None);
    site.cluster.create_assigned_topic("t", &[&[1, 2, 3], &[1, 2, 3]]);
    site.mark(1, Some("drain"));
    site.run(2);
    assert_eq!(site.replica_count(4), 1);
    site.cluster.fence_broker(1);
    site.run(2);
    assert_eq!(site.replica_count(4), 2);
    site.run(UNTIL_STALLED);
    assert_eq!(site.replica_count(4), 3);
}

#[test]
fn the_timeout_restarts_after_a_time_without_a_leader() {
    let mut site = Site::new(5);
    site.kill(1);
    site.run(250);
    [2, 3].into_iter().for_each(|broker| site.cluster.fence_broker(broker));
    site.run(400);
    site.expect("+4 2 3 -1");

    [2, 3].into_iter().for_each(|broker| site.cluster.unfence_broker(broker));
    site.run(295);
    site.expect("+4 2 3 -1");
    site.run(8);
    site.expect("+5 2 3 -1");
}

#[test]
fn a_broker_that_returns_takes_the_place_of_its_dead_or_stalled_receiver() {
    for does_receiver_die in [true, false] {
        let mut site = Site::new(4);
        site.kill(1);
        if does_receiver_die {
            site.kill(4);
        }
        site.cluster.unfence_broker(1);
        site.run(UNTIL_STALLED);
        site.expect("+4 2 3 -1");

        site.catch_up("t", 1);
        site.run(1);
        site.expect("1 2 3");
    }
}

#[test]
fn an_added_replica_in_the_elr_stays_until_the_completion() {
    let mut site = Site::new(6);
    site.reassign(&[1, 4, 5]);
    set_isr(&mut site.cluster, "t", &[1, 4]);
    site.kill(4);
    assert_eq!(site.cluster.partition_state("t"), "1 [1] elr [4]");
    site.expect("1 +6 +5 -2 -3 -4");

    site.run_and_copy(1);
    site.expect("1 6 5");
}

#[test]
fn a_return_to_an_old_replica_does_not_shrink_the_isr_below_the_replicas() {
    let mut site = Site::new(5);
    site.reassign(&[4, 5, 3]);
    set_isr(&mut site.cluster, "t", &[1, 2, 5]);
    site.kill(4);
    site.expect("1 5 3 -2");
    assert_eq!(site.cluster.partition_state("t"), "1 [1,2,5]");

    site.kill(3);
    site.expect("1 5 2");
}

#[test]
fn a_dead_replica_that_stays_does_not_hold_up_a_shrinking_reassignment() {
    let mut site = Site::new(3);
    site.cluster.fence_broker(2);
    site.reassign(&[1, 2]);
    site.run(UNTIL_DEAD);
    site.expect("1 3");
}

#[test]
fn other_reassignments_are_left_alone_and_keep_no_receiver_busy() {
    let mut site = Site::new(6);
    site.set("receiver.copies.max", "1");
    site.kill(1);

    // The operator's move follows the repair at once.
    site.catch_up("t", 4);
    site.reassign(&[5, 2, 3]);
    site.run(2 * UNTIL_STALLED);
    site.expect("+5 2 3 -4");

    site.cluster.create_assigned_topic("u", &[&[2, 3, 4, 6]]);
    site.mark(6, Some("drain"));
    site.run(2);
    assert_eq!(site.replicas("u"), "2 3 4 +5 -6");
}

#[test]
fn a_new_controller_covers_the_repair_of_its_predecessor() {
    let mut site = Site::new(5);
    site.kill(1);
    site.cluster.node.fail_over();
    site.run(UNTIL_DEAD + UNTIL_STALLED);
    site.expect("+5 2 3 -1");
}

#[test]
fn a_repair_whose_receiver_an_operator_has_elected_is_completed_and_goes_on() {
    for is_paused in ["false", "true"] {
        let mut site = Site::new(6);
        site.kill(1);
        site.set("paused", is_paused);
        [2, 3].into_iter().for_each(|broker| site.cluster.fence_broker(broker));
        assert_eq!(site.cluster.elect_leaders(1, Some(("t", 0)))[0].2, ErrorCode::None);
        site.run(2);
        site.expect("4 2 3");

        site.set("paused", "false");
        site.mark(2, Some("drain"));
        site.run(2);
        site.expect("4 +5 3 -2");
    }
}

#[test]
fn partitions_that_are_added_during_a_repair_get_the_factor_of_its_target() {
    for brokers in [4, 5] {
        let mut site = Site::new(brokers);
        site.mark(1, Some("drain"));
        site.run(2);
        site.expect("+4 2 3 -1");

        let placed = site.cluster.create_partitions("t", 2, None);
        let listed = site.cluster.create_partitions("t", 3, Some(&[&[2, 3, 4]]));
        assert!([placed, listed].iter().all(|response| response.results[0].error_code.is_none()));
        assert_eq!(site.cluster.partition("t", 1).replicas.len(), 3);
    }
}

#[test]
fn an_operators_new_target_drops_the_unfinished_copy_of_a_repair() {
    let mut site = Site::new(5);
    site.kill(1);
    site.reassign(&[5, 2, 3]);
    site.expect("+5 2 3 -1");
}

#[test]
fn a_death_outlasts_a_failover() {
    for is_registered in [true, false] {
        let mut site = Site::new(4);
        site.set("paused", "true");
        site.kill(1);
        if !is_registered {
            site.cluster.unregister_broker(1);
        }
        site.cluster.node.fail_over();
        (2..=4).for_each(|broker| site.cluster.unfence_broker(broker));

        site.set("paused", "false");
        site.run(3);
        site.expect("+4 2 3 -1");
        assert_eq!(site.status().remaining_replicas, 1);
    }
}

#[test]
fn old_deaths_are_no_outage_for_a_new_controller() {
    let mut site = Site::new(6);
    site.cluster.create_assigned_topic("stranded", &[&[5], &[6]]);
    site.kill(5);
    site.kill(6);
    site.cluster.node.fail_over();
    site.kill(1);
    site.expect("+4 2 3 -1");
}

#[test]
fn a_stored_death_ends_with_the_unfencing_also_while_the_repair_is_off() {
    for delay in ["60000", "0"] {
        let mut site = Site::new(3);
        site.kill(1);
        site.set("replace.after.ms", delay);
        site.run(2);
        assert!(site.is_dead(1));

        site.cluster.unfence_broker(1);
        assert!(!site.is_dead(1));
    }
}

#[test]
fn the_death_of_an_unregistered_broker_ends_with_its_last_replica() {
    for delay in ["60000", "0"] {
        let mut site = Site::new(4);
        site.kill(1);
        site.cluster.unregister_broker(1);
        site.set("replace.after.ms", delay);
        site.run(2);
        assert!(site.is_dead(1));

        site.run_and_copy(3);
        assert!(!site.is_dead(1));
    }
}

#[test]
fn no_client_changes_a_death() {
    let mut site = Site::new(3);
    site.kill(1);
    for (broker, value) in
        [("1", None), ("1", Some("false")), ("2", Some("true")), ("", Some("true"))]
    {
        let error = set_broker_config(&mut site.cluster, broker, DEAD_CONFIG, value);
        assert_eq!(error, ErrorCode::InvalidConfig, "{broker} {value:?}");
    }
    assert!(site.is_dead(1) && !site.is_dead(2));
}

#[test]
fn a_planned_move_is_dropped_if_anything_that_it_relies_on_has_changed() {
    let changes: [fn(&mut Site); 8] = [
        |site| site.mark(1, None),
        |site| site.mark(4, Some("demote")),
        |site| site.cluster.fence_broker(4),
        |site| site.configure_broker(4, LABELS_CONFIG, Some("disk=hdd")),
        |site| site.set("paused", "true"),
        |site| site.set("replace.after.ms", "0"),
        |site| assert!(set_isr(&mut site.cluster, "t", &[2]).is_none()),
        |site| drop(site.cluster.delete_topics(&[(Some("t"), Uuid::ZERO)])),
    ];
    for (index, change) in changes.into_iter().map(Some).chain([None]).enumerate() {
        let mut site = Site::with_labels(&["disk=ssd"; 4], (LabelPlacer::POOL_CONFIG, "disk=ssd"));
        site.mark(1, Some("demote"));
        site.run(3);
        site.mark(1, Some("drain"));
        while site.cluster.node.hold_jobs().is_empty() {
            site.cluster.advance_time(10);
        }

        change.inspect(|change| change(&mut site));
        site.cluster.node.hold_jobs().drain(..).for_each(|job| job.run());
        site.cluster.advance_time(1000);
        assert_eq!(site.replica_count(4), usize::from(change.is_none()), "change {index}");
    }
}

#[test]
fn a_repair_that_cannot_proceed_is_not_planned_again_until_something_changes() {
    let mut site = Site::new(3);
    site.kill(1);
    site.cluster.advance_time(60_000);
    assert!(site.cluster.node.hold_jobs().is_empty());
}

#[test]
fn a_dropped_job_is_reported_and_repeated() {
    let mut site = Site::new(4);
    site.cluster.fence_broker(2);
    site.mark(2, Some("drain"));
    site.cluster.advance_time(1500);
    site.cluster.node.hold_jobs().clear();

    site.cluster.node.advance_time(Duration::from_secs(2));
    assert!(site.cluster.node.errors()[0].to_string().contains("has dropped its job"));
    assert_eq!(site.cluster.node.hold_jobs().len(), 1);
}

#[test]
fn a_slow_plan_is_reported_once_and_still_used() {
    let mut site = Site::new(4);
    site.cluster.fence_broker(2);
    site.mark(2, Some("drain"));
    site.cluster.node.advance_time(Duration::from_secs(100));
    assert_eq!(site.cluster.node.errors().len(), 1);
    assert!(site.status().failure.as_ref().unwrap().contains("still runs"));

    site.cluster.node.hold_jobs().drain(..).for_each(|job| job.run());
    site.cluster.node.advance_time(Duration::from_secs(1));
    site.expect("1 +4 3 -2");
    assert_eq!(site.status().failure, None);
}

/// A placer with these rules.
pub struct WithRules(pub fn(&dyn TopicDescriber, &[&UsableBroker]) -> Option<bool>);

impl ReplicaPlacer for WithRules {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        StripedPlacer.place(rng, topic, spec, brokers)
    }

    fn check_rules(
        &self,
        topic: &dyn TopicDescriber,
        replicas: &[&UsableBroker],
    ) -> Option<RuleViolations> {
        let mut violations = RuleViolations::default();
        if !self.0(topic, replicas)? {
            violations.add("The rule is violated.");
        }
        Some(violations)
    }
}

fn has_fourth(replicas: &[&UsableBroker]) -> bool {
    replicas.iter().any(|broker| broker.id == NodeId(4))
}

#[test]
fn a_placer_that_panics_for_one_topic_blocks_no_other_topic() {
    let placer = WithRules(|topic, replicas| {
        assert!(topic.name() != "broken" || !has_fourth(replicas), "a bug");
        Some(true)
    });
    let mut site = Site::empty(Plugins::default().with_placer(placer), &[""; 4]);
    for topic in ["broken", "t"] {
        site.cluster.create_assigned_topic(topic, &[&[1, 2, 3]]);
    }
    site.kill(1);
    site.expect("+4 2 3 -1");
    site.expect_wait(WaitReason::PlacerFailed, 1, "a bug");
}

#[test]
fn a_placer_that_denies_its_rules_for_an_empty_list_has_none_as_in_other_reassignments() {
    let placer = WithRules(|_, replicas| replicas.first().map(|_| !has_fourth(replicas)));
    let mut site = Site::empty(Plugins::default().with_placer(placer), &[""; 4]);
    site.cluster.create_assigned_topic("t", &[&[1, 2, 3]]);
    site.kill(1);
    site.expect("+4 2 3 -1");
}

#[test]
fn an_unregistered_broker_does_not_excuse_the_loss_of_the_second_region() {
    let placer = WithRules(|_, replicas| {
        let regions: BTreeSet<_> = replicas.iter().map(|broker| broker.label("region")).collect();
        Some(regions.len() != 1)
    });
    let mut site = Site::empty(Plugins::default().with_placer(placer), &[""; 4]);
    for (id, labels) in (1..).zip(["region=eu", "region=us", "region=us", "region=us"]) {
        site.configure_broker(id, LABELS_CONFIG, Some(labels));
    }
    site.cluster.create_assigned_topic("t", &[&[1, 2, 3]]);
    site.cluster.unregister_broker(1);
    site.run(UNTIL_DEAD);
    site.expect("1 2 3");

    site.configure_broker(4, LABELS_CONFIG, Some("region=eu"));
    site.run(1);
    site.expect("+4 2 3 -1");
}

#[test]
fn an_existing_violation_does_not_block_the_replacement_of_an_unregistered_broker() {
    let labels = ["region=eu", "region=eu", "region=eu", "region=us", "region=eu"];
    let mut site = Site::with_labels(&labels, (LabelPlacer::POOL_CONFIG, "region=eu"));
    site.configure_broker(2, LABELS_CONFIG, Some("region=us"));
    site.cluster.unregister_broker(1);
    site.run(UNTIL_DEAD);
    site.expect("+5 2 3 -1");
}

struct PanickingBalancer;

impl Balancer for PanickingBalancer {
    fn next_moves(&self, view: &ClusterView<'_>, _: &MoveLimits) -> BalancerPlan {
        let replicas: Vec<_> = view.brokers.iter().map(|view| view.broker.replica_count).collect();
        panic!("a bug with {replicas:?}")
    }
}

/// Creates a topic with 20 partitions, or with 20 shards.
struct Topics;

impl Manager for Topics {
    type Request = (String, bool);
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, (name, has_shards): Self::Request) -> Result<(), ApiError> {
        let spec = if has_shards {
            TopicSpec::single_owner(name, 20)
        } else {
            TopicSpec::new(name, 20, 3)
        };
        tx.create_topic(&spec).map(drop)
    }
}

fn harness(plugins: Plugins, brokers: i32) -> ManagerHarness<Topics> {
    let mut config = ControllerConfig::new(plugins.with_manager(Topics));
    config.replace_after = Some(Duration::from_secs(10));
    let mut harness = ManagerHarness::with_config(config, brokers);
    harness.call(&("t".to_owned(), false)).unwrap();
    harness
}

#[test]
fn a_harness_goes_through_a_death_and_a_drain_although_the_balancer_panics() {
    let mut harness = harness(Plugins::default().with_balancer(PanickingBalancer), 5);
    harness.fence_broker(NodeId(1));
    harness.mark_broker(NodeId(2), Some(BrokerMark::Drain));
    assert_eq!(harness.run_balancer(Duration::from_secs(30)), 24);
    assert!(harness.balancer_status().failed_plan_count > 0);

    for (_, partition) in harness.image().topics().by_name("t").unwrap().partitions() {
        let expected = BTreeSet::from([3, 4, 5].map(NodeId));
        assert_eq!(BTreeSet::from_iter(partition.replicas), expected);
        assert_eq!(BTreeSet::from_iter(partition.isr), expected);
    }
}

/// Demotes a broker.
struct Demotions;

impl Manager for Demotions {
    type Request = i32;
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, broker: i32) -> Result<(), ApiError> {
        tx.demote_broker(NodeId(broker))
    }
}

#[test]
fn a_demotion_does_not_end_a_drain() {
    let config = ControllerConfig::new(Plugins::default().with_manager(Demotions));
    let mut harness = ManagerHarness::<Demotions>::with_config(config, 1);
    harness.mark_broker(NodeId(1), Some(BrokerMark::Drain));

    let error = harness.call(&1).unwrap_err();
    assert!(error.to_string().contains("restore_broker"), "{error}");
    assert_eq!(harness.image().broker_mark(NodeId(1)), Some(BrokerMark::Drain));
}

#[test]
fn workers_neither_receive_replicas_nor_count_towards_an_outage() {
    let mut harness = harness(Plugins::default(), 3);
    (11..=14).for_each(|id| harness.add_worker(NodeId(id), &[]));
    harness.call(&("shards".to_owned(), true)).unwrap();
    harness.run_workers();

    [1, 11, 12].into_iter().for_each(|id| harness.fence_broker(NodeId(id)));
    harness.mark_broker(NodeId(13), Some(BrokerMark::Drain));
    harness.run_balancer(Duration::from_secs(15));
    let status = &harness.balancer_status().repair;
    assert_eq!((&status.leaving_brokers[..], status.remaining_replicas), (&[NodeId(1)][..], 20));
    assert_eq!(status.waiting[&WaitReason::NoReceiver].count, 20);

    harness.add_broker(NodeId(4), None, &[]);
    harness.run_balancer(Duration::from_secs(5));
    let counts = [1, 4, 14].map(|id| harness.image().topics().broker_counts(NodeId(id)).replicas);
    assert_eq!(counts, [0, 20, 20]);
}

/// `cargo test --release -p quorate-controller --test scenarios -- --ignored --nocapture million`
#[test]
#[ignore = "it measures time, in a release build"]
#[allow(clippy::disallowed_methods)] // It measures time.
fn a_repair_among_a_million_partitions_has_only_short_steps() {
    // In the last two clusters, the dead broker has about 10,000 replicas and few receivers.
    let sizes = [(300, 200, ""), (300, 200, "rack"), (999, 200, "rack"), (12, 8, ""), (6, 4, "")];
    for (brokers, topics, spread) in sizes {
        let racks: Vec<_> = (0..brokers).map(|index| ["a", "b", "c"][index % 3]).collect();
        let mut site = Site::empty(Plugins::default(), &racks);
        for index in 0..topics {
            let mut topic = placed_topic(&format!("t{index}"), 5000, 3);
            topic.configs = vec![topic_config(LabelPlacer::SPREAD_CONFIG, Some(spread))];
            assert_eq!(site.cluster.create_topic(topic).error_code, ErrorCode::None);
        }
        let replicas = site.replica_count(1);
        site.cluster.fence_broker(1);
        site.run(59);

        // The time of a plan passes in the controller too, although the plan runs on this thread.
        let began = site.cluster.node.now();
        let mut longest_step = Duration::ZERO;
        let mut longest_plan = Duration::ZERO;
        let mut plan_end = began;
        while site.replica_count(1) > 0 {
            let step = Instant::now();
            site.cluster.advance_time(10);
            longest_step = longest_step.max(step.elapsed());

            for job in std::mem::take(site.cluster.node.hold_jobs()) {
                let plan = Instant::now();
                job.run();
                longest_plan = longest_plan.max(plan.elapsed());
                site.cluster.node.stall(plan.elapsed());
                plan_end = site.cluster.node.now();
            }
            site.finish_copies();
        }

        println!(
            "{brokers} brokers, spread {spread:?}: {replicas} replicas in {:?}; the longest step took \
             {longest_step:?}, and the longest plan {longest_plan:?}",
            plan_end.since(began)
        );
        assert!(longest_step <= Duration::from_millis(250));
    }
}
