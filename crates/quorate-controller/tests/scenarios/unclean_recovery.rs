//! Elections when no replica is known to be complete: replaced disks, and the comparison of logs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_controller::__private::explain_missing_leader;
use quorate_controller::heartbeat::FenceReason;
use quorate_metadata::balancing::REPLACE_AFTER_CONFIG;
use quorate_metadata::shards::SINGLE_OWNER_CONFIG;
use quorate_metadata::{Features, LeaderRecovery, PartitionId};
use quorate_protocol::extensions::{EpochEndData, Extension, LogReport, LogReports};
use quorate_protocol::messages::elect_replicas::ReplicaElection;
use quorate_protocol::messages::update_features::FeatureUpdateKey;
use quorate_protocol::messages::{
    BrokerHeartbeatRequest, DescribeOfflinePartitionsRequest, DescribeOfflinePartitionsResponse,
    ElectLeadersRequest, ElectLeadersResponse, ElectReplicasRequest, ElectReplicasResponse,
    UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use quorate_types::{DirectoryId, ErrorCode, NodeId, TopicId, Uuid};

use self::Process::{Recovering, Reports, Stock, Trimmed, WithoutLog};
use crate::alter_partition::assign_directory;
use crate::cluster::{TestController, broker_directory, fixed_uuid};
use crate::marks::set_broker_config;
use crate::reassignment::reassign_partition;

const ORDERS: [[i32; 3]; 6] = [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]];

const EMPTY: Process = Reports(&[]);
const SHORT: Process = Reports(&[(0, 10)]);
const LONG: Process = Reports(&[(0, 20)]);

/// What the heartbeats of a broker say about its log.
#[derive(Debug, Clone, Copy)]
enum Process {
    Stock,
    /// It has not reported yet.
    Recovering,
    /// Its storage does not use `PartitionReplica`.
    WithoutLog,
    /// The epochs and their ends, newest first.
    Reports(&'static [(i32, i64)]),
    /// The start of the log, and its epochs.
    Trimmed(i64, &'static [(i32, i64)]),
}

/// A partition on the brokers 1, 2 and 3, which have all crashed. Broker 1 has led last.
struct Outage {
    cluster: TestController,
    topic: TopicId,
    running: BTreeMap<i32, Process>,
    /// Whether the reported logs sync their appends.
    is_durable: bool,
    max_unsynced_entries: i32,
}

fn new_directory(broker: i32) -> Uuid {
    fixed_uuid(0x77, broker as u64)
}

impl Outage {
    fn new() -> Outage {
        Outage::with(true, "1")
    }

    fn with(has_elr: bool, min_isr: &str) -> Outage {
        let mut cluster =
            if has_elr { TestController::with_brokers(4) } else { TestController::without_elr(4) };
        let topic = cluster.create_topic_with_configs(
            "t",
            &[&[1, 2, 3]],
            &[("min.insync.replicas", min_isr)],
        );
        [4, 3, 2, 1].into_iter().for_each(|broker| cluster.fence_broker(broker));

        // The next controller has seen no heartbeat, so each test decides which brokers report.
        cluster.node.fail_over();
        cluster.advance_time(10_000);
        Outage {
            cluster,
            topic,
            running: BTreeMap::new(),
            is_durable: true,
            max_unsynced_entries: 0,
        }
    }

    /// The controllers were recovered without the brokers' directories.
    fn after_recovery(has_elr: bool) -> Outage {
        let mut outage = Outage::with(has_elr, "2");
        outage.cluster.forget_isrs();
        outage.cluster.node.fail_over();
        outage.cluster.advance_time(10_000);
        outage
    }

    /// Broker 4 was to replace broker 2 of `[2, 1]` when the partition went offline. The topic
    /// allows unclean elections, and `repair` is the value of the repair's key.
    fn during_copy(has_elr: bool, repair: Option<&str>) -> Outage {
        let mut cluster =
            if has_elr { TestController::with_brokers(4) } else { TestController::without_elr(4) };
        let topic = cluster.create_assigned_topic("t", &[&[2, 1]]);
        cluster.fence_broker(2);
        assert_eq!(reassign_partition(&mut cluster, "t", Some(&[4, 1])), ErrorCode::None);
        [4, 3, 1].into_iter().for_each(|broker| cluster.fence_broker(broker));

        cluster.set_topic_config("t", "unclean.leader.election.enable", "true");
        set_broker_config(&mut cluster, "", REPLACE_AFTER_CONFIG, repair);
        cluster.node.fail_over();
        cluster.advance_time(10_000);
        Outage {
            cluster,
            topic,
            running: BTreeMap::new(),
            is_durable: true,
            max_unsynced_entries: 0,
        }
    }

    fn start(&mut self, broker: i32, process: Process) {
        self.start_in(broker, process, broker_directory(broker));
    }

    fn start_with_new_disk(&mut self, broker: i32, process: Process) {
        self.start_in(broker, process, new_directory(broker));
    }

    fn start_in(&mut self, broker: i32, process: Process, directory: Uuid) {
        assert_eq!(self.register(broker, &[directory]), ErrorCode::None);
        self.running.insert(broker, process);
        self.run(1);

        // A broker repeats its assignment when the metadata names yet another directory.
        for _ in 0..2 {
            self.assign(broker, directory);
        }
    }

    fn assign(&mut self, broker: i32, directory: Uuid) {
        assert_eq!(self.try_assign(broker, directory), ErrorCode::None);
    }

    /// Uses the registered epoch, as a stock broker does even before its own registration.
    fn try_assign(&mut self, broker: i32, directory: Uuid) -> ErrorCode {
        assign_directory(&mut self.cluster, broker, directory, self.topic, 0)
    }

    #[track_caller]
    fn assert_assignment_is_refused(&mut self, broker: i32, directory: Uuid) {
        let before = self.cluster.partition("t", 0);
        assert_eq!(self.try_assign(broker, directory), ErrorCode::StaleBrokerEpoch);
        assert_eq!(self.cluster.partition("t", 0), before);
    }

    fn register(&mut self, broker: i32, directories: &[Uuid]) -> ErrorCode {
        let mut registration = self.cluster.registration_request(broker);
        registration.log_dirs = directories.to_vec();
        self.cluster.send_registration(&registration).error_code
    }

    /// The stock broker is registered, but still recovers its logs.
    fn run_while_starting(&mut self, broker: i32, seconds: u32) {
        for _ in 0..seconds {
            self.run(1);
            let mut request = self.cluster.heartbeat_request(broker);
            request.want_fence = true;
            self.cluster.send_heartbeat(request);
        }
    }

    /// The broker wants the fence, but still reports its log.
    fn run_while_sick(&mut self, broker: i32, process: Process, seconds: u32) {
        for _ in 0..seconds {
            let mut request = self.heartbeat_request(broker, process);
            request.want_fence = true;
            self.cluster.send_heartbeat(request);
            self.run(1);
        }
    }

    /// The broker fetches the metadata, but sends no heartbeats.
    fn run_while_loading(&mut self, broker: i32, seconds: u32) {
        for _ in 0..seconds {
            let node = &mut self.cluster.node;
            let image = node.state().clone();
            let now = node.now();
            node.soft_state_mut().managers.on_metadata_fetch(&image, NodeId(broker), now);
            self.run(1);
        }
    }

    fn kill(&mut self, broker: i32) {
        self.running.remove(&broker);
        self.run(11);
    }

    /// The running brokers report in their first heartbeats.
    fn run(&mut self, seconds: u32) {
        for second in 0..seconds {
            for (broker, process) in self.running.clone() {
                let has_reported = second > 0 && !matches!(process, Stock);
                self.send_heartbeat(broker, if has_reported { Recovering } else { process });
            }
            self.cluster.advance_time(1000);
        }
    }

    fn send_heartbeat(&mut self, broker: i32, process: Process) {
        let request = self.heartbeat_request(broker, process);
        assert_eq!(self.cluster.send_heartbeat(request).error_code, ErrorCode::None);
    }

    fn heartbeat_request(&mut self, broker: i32, process: Process) -> BrokerHeartbeatRequest {
        let leader_epoch = self.cluster.partition("t", 0).leader_epoch.0;
        let report = |epochs| LogReport {
            topic_id: self.topic.0,
            leader_epoch,
            start: if let Trimmed(start, _) = process { start } else { 0 },
            epochs,
            is_durable: self.is_durable,
            max_unsynced_entries: self.max_unsynced_entries,
            ..Default::default()
        };
        let to_wire =
            |&(epoch, end): &(i32, i64)| EpochEndData { epoch, end, ..Default::default() };
        let reports = match process {
            Stock => None,
            Recovering => Some(vec![]),
            WithoutLog => Some(vec![report(None)]),
            Reports(epochs) | Trimmed(_, epochs) => {
                Some(vec![report(Some(epochs.iter().map(to_wire).collect()))])
            }
        };

        let mut request = self.cluster.heartbeat_request(broker);
        if let Some(reports) = reports {
            LogReports { reports, ..Default::default() }.add_to(&mut request.unknown_tags);
        }
        request
    }

    fn force(&mut self) -> Option<i32> {
        let error = self.cluster.elect_leaders(1, Some(("t", 0)))[0].2;
        assert_eq!(error.is_none(), self.leader().is_some(), "{error}");
        self.leader()
    }

    fn election_of(&self, broker_id: i32) -> ReplicaElection {
        ReplicaElection {
            topic_id: self.topic.0,
            leader_epoch: self.cluster.partition("t", 0).leader_epoch.0,
            broker_id,
            broker_epoch: self.cluster.broker_epoch(broker_id),
            ..Default::default()
        }
    }

    fn elect(&mut self, election: &ReplicaElection) -> ErrorCode {
        let request =
            ElectReplicasRequest { elections: vec![election.clone()], ..Default::default() };
        let response: ElectReplicasResponse = self.cluster.send_request(request);
        response.results[0].error_code
    }

    fn leader(&self) -> Option<i32> {
        self.cluster.partition("t", 0).leader.map(|leader| leader.0)
    }

    #[track_caller]
    fn assert_offline(&self, reason: &str) {
        let node = &self.cluster.node;
        let managers = &node.soft_state().managers;
        let id = PartitionId::new(self.topic, 0);
        let missing =
            explain_missing_leader(node.state(), managers, node.now(), Duration::from_secs(60), id);

        assert_eq!(self.leader(), None);
        assert!(missing.as_ref().unwrap().reason.contains(reason), "{missing:?}");
    }
}

#[test]
fn a_stock_leader_with_a_new_disk_does_not_lead_again() {
    for (has_elr, min_isr) in [(true, "1"), (true, "2"), (false, "2")] {
        for order in ORDERS {
            let mut outage = Outage::with(has_elr, min_isr);
            for broker in order {
                outage.start_in(
                    broker,
                    Stock,
                    if broker == 1 { new_directory(1) } else { broker_directory(broker) },
                );
            }
            outage.assert_offline(
                "needs an operator, because its last leader, broker 1, has a new disk",
            );

            outage.cluster.set_topic_config("t", "min.insync.replicas", "3");
            outage.cluster.node.fail_over();
            outage.run(3);
            outage.assert_offline("replica 1 is presumed empty, 2 may have data, 3 may have data");

            assert_eq!(outage.force(), Some(2));
            assert_eq!(outage.cluster.partition("t", 0).directories[0].0, new_directory(1));
        }
    }
}

#[test]
fn a_partition_whose_disks_are_all_new_waits_for_the_old_ones() {
    for (has_elr, process) in [(true, Stock), (false, Stock), (true, EMPTY), (false, EMPTY)] {
        for order in ORDERS {
            let mut outage = Outage::with(has_elr, "2");
            for broker in order {
                outage.cluster.node.fail_over();
                outage.start_with_new_disk(broker, process);
            }
            outage.run(70);
            outage.assert_offline("`quorate topics elect --give-up 1,2,3`");

            for broker in order {
                outage.kill(broker);
                outage.start(broker, if matches!(process, Stock) { Stock } else { LONG });
            }
            assert_eq!(outage.leader(), Some(1), "{process:?} in the order {order:?}");
        }
    }
}

#[test]
fn the_only_replica_resumes_with_a_new_disk() {
    let mut outage = Outage::new();
    outage.start(1, Stock);
    reassign_partition(&mut outage.cluster, "t", Some(&[1]));
    outage.kill(1);

    outage.start_with_new_disk(1, Stock);
    assert_eq!(outage.leader(), Some(1));
}

#[test]
fn only_the_old_disk_ends_the_presumption() {
    let mut outage = Outage::new();
    outage.start_with_new_disk(1, Stock);
    outage.assign(1, DirectoryId::LOST.0);
    outage.kill(1);
    outage.start_in(1, Stock, new_directory(9));
    outage.assert_offline("1 is presumed empty");

    outage.kill(1);
    outage.start(1, Stock);
    assert_eq!(outage.leader(), Some(1));
}

#[test]
fn a_replica_that_was_lost_is_not_presumed_empty() {
    let mut outage = Outage::new();
    outage.assign(1, DirectoryId::LOST.0);
    outage.start(1, Stock);
    assert_eq!(outage.leader(), Some(1));
}

#[test]
fn a_reassignment_keeps_the_copies_and_lets_an_operator_choose() {
    for has_elr in [true, false] {
        let mut outage = Outage::with(has_elr, "1");
        outage.start_with_new_disk(1, Stock);
        outage.start(2, Stock);
        outage.start(3, Stock);

        for target in [&[1][..], &[1, 4], &[3, 2, 1]] {
            reassign_partition(&mut outage.cluster, "t", Some(target));
            outage.assert_offline("2 may have data");
        }
        assert_eq!(outage.force(), Some(3));
    }
}

#[test]
fn the_most_complete_log_that_extends_the_last_leaders_log_wins() {
    let table = [
        ([SHORT, SHORT, SHORT], 1),
        ([SHORT, SHORT, LONG], 3),
        ([EMPTY, LONG, SHORT], 2),
        ([SHORT, LONG, Reports(&[(1, 11), (0, 10)])], 3),
        // Figure 8 of the Raft paper.
        ([LONG, LONG, Reports(&[(1, 30), (0, 10)])], 1),
        ([SHORT, LONG, Reports(&[(1, 30)])], 2),
        // A log that has trimmed the last leader's last entry, or even all its entries.
        ([SHORT, LONG, Trimmed(25, &[(1, 30)])], 3),
        ([EMPTY, SHORT, Trimmed(20, &[(0, 20)])], 3),
        ([LONG, LONG, Trimmed(15, &[(1, 30)])], 1),
    ];
    for (logs, winner) in table {
        for order in ORDERS {
            let mut outage = Outage::new();
            for broker in order {
                assert_eq!(outage.leader(), None);
                outage.start(broker, logs[broker as usize - 1]);
            }
            assert_eq!(outage.leader(), Some(winner), "{logs:?} in the order {order:?}");
        }
    }
}

#[test]
fn files_that_were_copied_to_a_new_disk_prove_nothing() {
    for (other, forced) in [(SHORT, 1), (Reports(&[(1, 99), (0, 10)]), 2)] {
        let mut outage = Outage::with(true, "2");
        outage.start_with_new_disk(1, LONG);
        outage.start(2, other);
        outage.start(3, other);
        outage.assert_offline("`quorate topics elect --give-up 1`");
        assert_eq!(outage.force(), Some(forced));
    }
}

#[test]
fn without_a_last_leader_only_a_log_that_contains_all_others_wins() {
    for (third, winner) in [(EMPTY, Some(2)), (Reports(&[(1, 11), (0, 10)]), None)] {
        let mut outage = Outage::new();
        outage.cluster.set_topic_config("t", "min.insync.replicas", "2");
        outage.start(1, SHORT);
        outage.start(2, LONG);
        outage.start(3, third);
        assert_eq!(outage.leader(), winner);
    }
}

#[test]
fn a_broker_that_is_down_is_skipped_after_a_minute() {
    let mut outage = Outage::new();
    outage.start(1, LONG);
    outage.start(2, SHORT);
    outage.run(58);
    outage.assert_offline("waits for broker 3, to compare the logs");

    outage.run(63);
    assert_eq!(outage.leader(), Some(1));
}

#[test]
fn the_timeout_needs_an_intact_last_leader_and_skips_no_running_broker() {
    let cases: [fn(&mut Outage); 7] = [
        |outage| {
            outage.start(1, EMPTY);
            reassign_partition(&mut outage.cluster, "t", Some(&[1, 2, 3, 4]));
            outage.start(4, EMPTY);
        },
        |outage| {
            outage.start(1, EMPTY);
            outage.start_with_new_disk(2, EMPTY);
        },
        |outage| outage.start(1, EMPTY),
        |outage| outage.start_with_new_disk(1, SHORT),
        |outage| {
            outage.assign(1, DirectoryId::INCOMPLETE.0);
            outage.start(1, SHORT);
        },
        |outage| {
            outage.start(1, SHORT);
            outage.start(3, Recovering);
        },
        |outage| {
            outage.start(1, LONG);
            outage.kill(1);
            outage.start(2, SHORT);
        },
    ];
    for prepare in cases {
        let mut outage = Outage::new();
        prepare(&mut outage);
        outage.run(130);
        assert_eq!(outage.leader(), None);
    }
}

#[test]
fn an_unregistered_broker_is_skipped_only_beside_an_intact_last_leader() {
    for has_new_disk in [false, true] {
        let mut outage = Outage::new();
        if has_new_disk {
            outage.start_with_new_disk(1, EMPTY);
        } else {
            outage.start(1, LONG);
        }
        outage.start(2, SHORT);
        outage.cluster.unregister_broker(3);
        outage.cluster.advance_time(2000);
        assert_eq!(outage.leader(), (!has_new_disk).then_some(1));
    }
}

#[test]
fn an_empty_last_leader_leaves_diverged_logs_to_an_operator() {
    let mut outage = Outage::new();
    for (broker, log) in [(1, EMPTY), (2, LONG), (3, Reports(&[(1, 11), (0, 10)]))] {
        outage.start(broker, log);
    }
    outage.assert_offline("the logs have diverged");
}

#[test]
fn only_a_forced_election_gives_up_an_unregistered_last_leader() {
    for does_return in [true, false] {
        let mut outage = Outage::new();
        outage.start(2, SHORT);
        outage.start(3, SHORT);
        outage.cluster.unregister_broker(1);
        outage.run(130);
        outage.assert_offline("operator, because its last leader, broker 1, is unregistered");

        if does_return {
            outage.start(1, LONG);
            assert_eq!(outage.leader(), Some(1));
        } else {
            assert_eq!(outage.force(), Some(2));
        }
    }
}

#[test]
fn an_offline_replica_is_awaited_for_a_minute() {
    let mut outage = Outage::new();
    outage.start(2, SHORT);
    outage.start(1, LONG);
    outage.start_with_new_disk(3, Recovering);
    outage.run(50);
    assert_eq!(outage.leader(), None);

    outage.run(63);
    assert_eq!(outage.leader(), Some(1));
}

#[test]
fn a_cancellation_does_not_remove_what_may_be_the_last_copy() {
    let mut outage = Outage::with(false, "1");
    reassign_partition(&mut outage.cluster, "t", Some(&[1, 2, 3, 4]));
    outage.start_with_new_disk(1, Stock);

    reassign_partition(&mut outage.cluster, "t", None);
    assert_eq!(outage.cluster.partition("t", 0).replicas.len(), 4);
}

#[test]
fn the_report_of_an_earlier_process_does_not_count() {
    let mut outage = Outage::new();
    outage.start(2, LONG);
    outage.kill(2);
    outage.start(2, Recovering);
    outage.start(1, EMPTY);
    outage.start(3, SHORT);
    outage.assert_offline("waits for broker 2,");
}

#[test]
fn a_forced_election_waits_a_few_seconds_for_running_replicas() {
    for (third, winner) in [(LONG, 3), (Recovering, 2)] {
        let mut outage = Outage::new();
        outage.start(2, SHORT);
        outage.start(3, Recovering);
        assert_eq!(outage.force(), None);

        outage.running.insert(3, third);
        outage.run(5);
        outage.assert_offline("waits for a complete log on broker 1");
        assert_eq!(outage.force(), Some(winner));
    }
}

#[test]
fn a_replica_that_cannot_report_leaves_the_choice_to_kafkas_rule() {
    for other in [Stock, WithoutLog] {
        let mut outage = Outage::new();
        outage.start(1, SHORT);
        outage.start(2, other);
        assert_eq!(outage.leader(), Some(1));
    }
}

#[test]
fn an_election_without_elr_leaves_no_outdated_last_leader_behind() {
    let mut outage = Outage::with(true, "2");
    let downgrade = FeatureUpdateKey {
        feature: Features::ELR.to_owned(),
        upgrade_type: 2,
        ..Default::default()
    };
    let request = UpdateFeaturesRequest { feature_updates: vec![downgrade], ..Default::default() };
    let response: UpdateFeaturesResponse = outage.cluster.send_request(request);
    assert_eq!(response.error_code, ErrorCode::None);

    outage.cluster.unfence_broker(2);
    assert_eq!(outage.cluster.partition_state("t"), "2 [2]");
}

#[test]
fn a_new_process_cannot_assign_replicas_with_the_epoch_of_its_predecessor() {
    let [second, replacement] = [new_directory(8), new_directory(9)];

    // The new process has lost the first of two disks, and creates the log in another directory.
    for target in [replacement, second] {
        for has_failover in [false, true] {
            let mut outage = Outage::new();
            outage.register(1, &[broker_directory(1), second]);
            outage.send_heartbeat(1, Stock);
            assert_eq!(outage.leader(), Some(1));

            assert_eq!(outage.register(1, &[target]), ErrorCode::DuplicateBrokerRegistration);
            if has_failover {
                outage.cluster.node.fail_over();
            }
            for _ in 0..11 {
                outage.assert_assignment_is_refused(1, target);
                outage.run(1);
            }

            outage.start_in(1, Stock, target);
            outage.start(2, Stock);
            outage.assert_offline("1 is presumed empty");
        }
    }
}

#[test]
fn an_assignment_that_overtakes_the_registration_is_refused() {
    let mut outage = Outage::new();
    outage.register(1, &[broker_directory(1), new_directory(8)]);
    outage.send_heartbeat(1, Stock);
    outage.assert_assignment_is_refused(1, new_directory(1));

    outage.kill(1);
    outage.assert_assignment_is_refused(1, new_directory(8));
}

#[test]
fn an_old_disk_that_returns_within_the_session_ends_the_presumption() {
    let mut outage = Outage::new();
    outage.start_with_new_disk(1, Stock);

    // A broker does not repeat an assignment that has succeeded.
    outage.assert_assignment_is_refused(1, broker_directory(1));
    outage.kill(1);
    outage.start(1, Stock);
    assert_eq!(outage.leader(), Some(1));
}

#[test]
fn a_running_broker_assigns_again_after_its_next_heartbeat() {
    let failed = new_directory(8);
    let mut outage = Outage::new();
    outage.start(1, Stock);
    assert_eq!(outage.register(1, &[new_directory(1)]), ErrorCode::DuplicateBrokerRegistration);
    outage.assert_assignment_is_refused(1, DirectoryId::LOST.0);

    let mut request = outage.cluster.heartbeat_request(1);
    request.offline_log_dirs = vec![failed];
    outage.cluster.send_heartbeat(request);
    outage.assign(1, failed);
    assert_eq!(outage.leader(), None);
}

#[test]
fn a_forced_election_takes_a_new_disk_only_when_no_other_replica_is_starting() {
    assert_new_disk_waits_during(Outage::run_while_starting);
}

/// `start` lets a broker show for some seconds that it is starting.
fn assert_new_disk_waits_during(start: fn(&mut Outage, i32, u32)) {
    for (does_start, has_failover) in [(true, false), (true, true), (false, false), (false, true)] {
        let mut outage = Outage::new();
        outage.cluster.set_topic_config("t", "unclean.leader.election.enable", "true");
        outage.register(2, &[broker_directory(2)]);
        outage.start_with_new_disk(1, Stock);
        if has_failover {
            outage.cluster.node.fail_over();
            outage.run(2);
        }
        start(&mut outage, 2, 30);
        assert_eq!(outage.force(), None);

        if does_start {
            outage.send_heartbeat(2, Stock);
            assert_eq!(outage.leader(), Some(2));
        } else {
            outage.run(12);
            assert_eq!(outage.leader(), Some(1));
        }
    }
}

#[test]
fn a_forced_election_also_waits_if_the_only_report_is_of_a_new_disk() {
    let mut outage = Outage::new();
    outage.cluster.set_topic_config("t", "unclean.leader.election.enable", "true");
    outage.start(2, Recovering);
    outage.start_with_new_disk(1, EMPTY);
    outage.run(30);
    assert_eq!(outage.leader(), None);

    outage.send_heartbeat(2, LONG);
    assert_eq!(outage.leader(), Some(2));
}

#[test]
fn the_timeout_skips_nobody_if_the_last_leader_has_lost_entries() {
    for (of_leader, does_witness_stop) in [(EMPTY, false), (Reports(&[(0, 5)]), true)] {
        let mut outage = Outage::new();
        outage.start(1, of_leader);
        outage.start(3, SHORT);
        if does_witness_stop {
            outage.kill(3);
        }
        outage.run(130);
        outage.assert_offline("without a timeout");

        if does_witness_stop {
            outage.start(3, SHORT);
        }
        outage.start(2, LONG);
        assert_eq!(outage.leader(), Some(2));
    }
}

#[test]
fn a_named_winner_overrides_every_wait_and_keeps_the_order_of_the_replicas() {
    for (has_elr, winner) in [(true, 2), (true, 3), (false, 2), (false, 3)] {
        let mut outage = Outage::with(has_elr, "1");
        outage.start(2, Recovering);
        outage.start_with_new_disk(3, EMPTY);
        let before = outage.cluster.partition("t", 0);

        let election = outage.election_of(winner);
        assert_eq!(outage.elect(&election), ErrorCode::None);
        assert_eq!(outage.elect(&election), ErrorCode::ElectionNotNeeded);

        let after = outage.cluster.partition("t", 0);
        assert_eq!(outage.leader(), Some(winner));
        assert_eq!(after.isr.as_slice(), after.leader.as_slice());
        assert_eq!(after.leader_recovery, quorate_metadata::LeaderRecovery::Recovering);
        assert_eq!(after.partition_epoch.0, before.partition_epoch.0 + 1);
        assert_eq!(after.replicas, before.replicas);
        assert_eq!(after.directories[2].0, new_directory(3));
    }
}

#[test]
fn an_outdated_or_unavailable_winner_is_refused() {
    let mut outage = Outage::new();
    outage.cluster.unfence_broker(4);
    for broker in [2, 4] {
        assert_eq!(
            outage.elect(&outage.election_of(broker)),
            ErrorCode::EligibleLeadersNotAvailable
        );
    }

    let before_restart = outage.election_of(2);
    outage.start(2, Stock);
    assert_eq!(outage.elect(&before_restart), ErrorCode::StaleBrokerEpoch);

    let before_other_leader = outage.election_of(2);
    outage.start(1, Stock);
    assert_eq!(outage.elect(&outage.election_of(2)), ErrorCode::FencedLeaderEpoch);
    outage.kill(1);
    assert_eq!(outage.elect(&before_other_leader), ErrorCode::FencedLeaderEpoch);
    assert_eq!(outage.leader(), None);
}

#[test]
fn the_pages_of_offline_partitions_are_complete_across_a_failover() {
    let mut cluster = TestController::with_brokers(2);
    cluster.create_topic_with_configs("online", &[&[2]], &[]);
    cluster.create_topic_with_configs("offline", &[&[1][..]; 1200], &[]);
    cluster.fence_broker(1);

    let mut request = DescribeOfflinePartitionsRequest::default();
    let mut found = BTreeSet::new();
    for number in 0..10 {
        let page: DescribeOfflinePartitionsResponse = cluster.send_request(request.clone());
        assert!(page.partitions.len() < 1200);
        found.extend(
            page.partitions.into_iter().map(|partition| (partition.topic, partition.index)),
        );

        request.cursor = page.next_cursor;
        if request.cursor == -1 {
            break;
        }
        if number == 0 {
            cluster.node.fail_over();
        }
    }
    assert_eq!((found.len(), request.cursor), (1200, -1));
}

#[test]
fn offline_partitions_are_selected_by_topic_and_index() {
    let mut cluster = crate::operator_settings::cluster_with_shards();
    cluster.start_brokers(1);
    cluster.create_assigned_topic("a", &[&[1], &[1]]);
    cluster.create_assigned_topic("b", &[&[1]]);
    cluster.create_topic_with_configs("shards", &[], &[(SINGLE_OWNER_CONFIG, "true")]);
    cluster.fence_broker(1);

    for (name, index, expected) in [
        (None, -1, (ErrorCode::None, 3)),
        (Some("a"), -1, (ErrorCode::None, 2)),
        (Some("a"), 1, (ErrorCode::None, 1)),
        (Some("a"), 2, (ErrorCode::UnknownTopicOrPartition, 0)),
        (Some("c"), -1, (ErrorCode::UnknownTopicOrPartition, 0)),
        (Some("shards"), -1, (ErrorCode::InvalidRequest, 0)),
    ] {
        let topic = name.map(Into::into);
        let request = DescribeOfflinePartitionsRequest { topic, index, ..Default::default() };
        let page: DescribeOfflinePartitionsResponse = cluster.send_request(request);
        assert_eq!((page.error_code, page.partitions.len()), expected, "{name:?} {index}");
        assert_eq!(page.error_message.is_none(), page.error_code.is_none());
    }
}

#[test]
fn an_offline_partition_is_described_with_the_state_of_each_replica() {
    for (process, is_report_due, end) in
        [(SHORT, false, Some(10)), (Recovering, true, None), (Stock, false, None)]
    {
        let mut outage = Outage::new();
        outage.start(2, process);
        outage.register(3, &[broker_directory(3)]);

        let request = DescribeOfflinePartitionsRequest::default();
        let page: DescribeOfflinePartitionsResponse = outage.cluster.send_request(request);
        assert_eq!(Vec::from_iter(page.brokers.iter().map(|broker| broker.broker_id)), [2]);

        let [down, running, starting] = &page.partitions[0].replicas[..] else { panic!() };
        assert!(!down.can_lead && !down.is_starting && !down.is_report_due);
        assert!(!starting.can_lead && starting.is_starting);
        assert!(running.can_lead && !running.is_starting);
        assert_eq!(running.is_report_due, is_report_due);
        assert_eq!(running.epochs.as_ref().map(|epochs| epochs[0].end), end);
    }
}

#[test]
fn the_timeout_elects_an_intact_last_leader_unless_a_complete_replica_is_down() {
    for (min_isr, of_leader, of_third, winner) in [
        // The leader may have lost its files, beside a follower that has never copied anything.
        ("1", EMPTY, Some(EMPTY), None),
        ("1", LONG, None, Some(1)),
        // A longer log of an abandoned branch does not show that the leader has lost entries.
        ("1", LONG, Some(Reports(&[(1, 30), (0, 10)])), Some(1)),
        // Broker 2 is in the ELR.
        ("2", LONG, None, None),
    ] {
        let mut outage = Outage::with(true, min_isr);
        outage.start(1, of_leader);
        if let Some(process) = of_third {
            outage.start(3, process);
        }
        outage.run(62);
        assert_eq!(outage.leader(), winner, "{of_leader:?} and {of_third:?}");
    }
}

#[test]
fn a_new_disk_is_elected_soon_after_the_other_replica_aborts_its_start() {
    let mut outage = Outage::new();
    outage.cluster.set_topic_config("t", "unclean.leader.election.enable", "true");
    outage.register(2, &[broker_directory(2)]);
    outage.start_with_new_disk(1, Stock);

    let request =
        ElectLeadersRequest { election_type: 1, topic_partitions: None, ..Default::default() };
    let response: ElectLeadersResponse = outage.cluster.send_request(request);
    let message = &response.replica_election_results[0].partition_result[0].error_message;
    assert!(message.as_ref().unwrap().contains("waits for broker 2,"), "{message:?}");

    outage.cluster.shut_down_broker(2);
    outage.run(2);
    assert_eq!(outage.leader(), Some(1));
}

#[test]
fn a_forced_election_waits_for_no_replica_that_is_down_fenced_or_unregistered() {
    let mut outage = Outage::new();
    outage.start_with_new_disk(1, EMPTY);
    assert_eq!(outage.force(), Some(1));

    let mut outage = Outage::new();
    outage.start(2, Stock);
    outage.start_with_new_disk(1, Stock);
    outage.cluster.node.fail_over();
    outage.cluster.fence_broker(2);
    outage.cluster.unregister_broker(3);
    assert_eq!(outage.force(), Some(1));
}

#[test]
fn a_forced_election_chooses_between_diverged_logs_by_their_latest_reports() {
    let mut outage = Outage::new();
    outage.cluster.set_topic_config("t", "min.insync.replicas", "2");
    outage.start(1, LONG);
    outage.start(2, Reports(&[(1, 11), (0, 10)]));
    outage.start(3, SHORT);
    outage.assert_offline("the logs have diverged");

    outage.send_heartbeat(3, Reports(&[(1, 12), (0, 10)]));
    assert_eq!(outage.force(), Some(3));
}

#[test]
fn a_running_broker_that_was_unregistered_by_mistake_is_still_awaited() {
    let mut outage = Outage::new();
    outage.start(1, SHORT);
    outage.start(2, SHORT);
    outage.start(3, Recovering);

    outage.cluster.unregister_broker(3);
    outage.cluster.advance_time(2000);
    outage.assert_offline("waits for broker 3, to compare the logs (");
    outage.assert_offline("3 is not active");
}

#[test]
fn a_new_process_is_awaited_until_a_heartbeat_shows_that_it_cannot_report() {
    let mut outage = Outage::new();
    outage.start(2, Stock);
    outage.kill(2);
    outage.register(2, &[broker_directory(2)]);
    outage.start(1, Recovering);
    assert_eq!(outage.leader(), None);

    outage.send_heartbeat(1, Stock);
    outage.cluster.advance_time(2000);
    assert_eq!(outage.leader(), Some(1));
}

#[test]
fn a_replica_that_moves_between_online_disks_or_goes_offline_is_not_presumed_empty() {
    let [old, new] = [broker_directory(1), new_directory(1)];
    for (disks, target) in [(&[old, new][..], new), (&[new], DirectoryId::LOST.0)] {
        let mut outage = Outage::new();
        outage.start(2, Stock);
        outage.register(1, disks);
        outage.assign(1, target);

        assert_eq!(outage.cluster.partition("t", 0).directories[0].0, target);
        outage.assert_offline("waits for its last leader, broker 1");
    }
}

#[test]
fn a_replica_leaves_the_elr_if_it_has_lost_files_but_not_if_it_is_only_offline() {
    for (target, is_eligible) in [(DirectoryId::LOST, true), (DirectoryId::INCOMPLETE, false)] {
        let mut outage = Outage::new();
        outage.assign(1, target.0);
        assert_eq!(!outage.cluster.partition("t", 0).elr.is_empty(), is_eligible);
    }
}

#[test]
fn fencing_does_not_end_the_refusal_of_changes_that_may_come_from_a_new_process() {
    let mut outage = Outage::new();
    outage.start(1, Stock);
    outage.register(1, &[new_directory(1)]);
    outage.kill(1);

    outage.assert_assignment_is_refused(1, DirectoryId::LOST.0);
    outage.assign(1, broker_directory(1));
}

#[test]
fn neither_a_retried_registration_nor_another_cluster_blocks_assignments() {
    for is_retry in [true, false] {
        let mut outage = Outage::new();
        let mut request = outage.cluster.registration_request(1);
        request.log_dirs.clear();
        if is_retry {
            request.incarnation_id = outage.cluster.broker(1).incarnation.0;
        } else {
            request.cluster_id = "other".into();
        }
        assert_ne!(outage.cluster.send_registration(&request).error_code, ErrorCode::None);

        outage.assign(1, DirectoryId::LOST.0);
        outage.assign(1, broker_directory(1));
    }
}

#[test]
fn a_replica_in_an_offline_directory_neither_wins_nor_delays_a_forced_election() {
    let mut outage = Outage::new();
    outage.start(2, LONG);
    outage.assign(2, DirectoryId::LOST.0);
    outage.start(3, SHORT);
    outage.assert_offline("2 is in an offline directory");
    assert_eq!(outage.force(), Some(3));

    // With a leader to copy from, a new disk needs no placeholder.
    outage.register(1, &[new_directory(1)]);
    outage.assign(1, new_directory(1));
    assert_eq!(outage.cluster.partition("t", 0).directories[0].0, new_directory(1));
}

#[test]
fn the_reports_of_an_earlier_outage_do_not_prevent_the_timeout() {
    let mut outage = Outage::new();
    outage.start(2, LONG);
    outage.start(1, SHORT);
    assert_eq!(outage.elect(&outage.election_of(1)), ErrorCode::None);
    outage.kill(2);
    outage.kill(1);

    outage.start(1, SHORT);
    outage.run(62);
    assert_eq!(outage.leader(), Some(1));
}

#[test]
fn a_broker_that_loads_its_logs_is_awaited_until_its_fetches_end() {
    assert_new_disk_waits_during(Outage::run_while_loading);
}

/// A stock broker sends heartbeats until it has caught up with the metadata, and none while it
/// loads its logs. So the session that those heartbeats have begun expires.
#[test]
fn a_broker_that_loads_its_logs_is_still_awaited_after_its_session_has_expired() {
    for has_failover in [false, true] {
        for winner in [Some(2), Some(1), None] {
            let mut outage = Outage::new();
            outage.cluster.set_topic_config("t", "unclean.leader.election.enable", "true");
            outage.register(2, &[broker_directory(2)]);
            outage.run_while_starting(2, 2);
            outage.start_with_new_disk(1, Stock);

            outage.run_while_loading(2, 30);
            let session = outage.cluster.node.soft_state().managers.sessions.get(NodeId(2));
            assert_eq!(session.unwrap().fence_reason, Some(FenceReason::SessionExpired));
            if has_failover {
                outage.cluster.node.fail_over();
                outage.run_while_loading(2, 30);
            }
            assert_eq!(outage.force(), None);

            match winner {
                Some(2) => outage.send_heartbeat(2, Stock),
                // The operator gives up broker 2.
                Some(_) => assert_eq!(outage.elect(&outage.election_of(1)), ErrorCode::None),
                // Broker 2 freezes, and is awaited for one session.
                None => {
                    outage.run(7);
                    assert_eq!(outage.leader(), None);
                    outage.run(4);
                }
            }
            assert_eq!(outage.leader(), winner.or(Some(1)));
        }
    }
}

#[test]
fn the_fetches_of_a_broker_that_has_stopped_delay_no_election() {
    let cases: [fn(&mut Outage); 4] = [
        |outage| {
            outage.cluster.shut_down_broker(2);
        },
        |outage| {
            outage.cluster.unregister_broker(2);
        },
        // The process hangs, but a thread still fetches.
        |outage| outage.run_while_loading(2, 11),
        |outage| {
            outage.cluster.node.fail_over();
            outage.run_while_loading(2, 11);
        },
    ];
    for (index, stop) in cases.into_iter().enumerate() {
        let mut outage = Outage::new();
        outage.start(2, Stock);
        outage.running.remove(&2);
        stop(&mut outage);

        outage.cluster.set_topic_config("t", "unclean.leader.election.enable", "true");
        outage.start_with_new_disk(1, Stock);
        outage.run_while_loading(2, 12);
        assert_eq!(outage.leader(), Some(1), "case {index}");
    }
}

#[test]
fn a_sick_broker_is_awaited_only_if_its_log_may_have_more() {
    // With a minimum ISR of 2, the sick broker is in the ELR.
    for min_isr in ["1", "2"] {
        for (of_sick, winner) in
            [(LONG, Some(1)), (SHORT, Some(1)), (Reports(&[(0, 30)]), None), (Recovering, None)]
        {
            let mut outage = Outage::with(true, min_isr);
            outage.cluster.unregister_broker(3);
            outage.run_while_sick(2, of_sick, 1);
            outage.start(1, LONG);
            outage.run_while_sick(2, of_sick, 3);
            assert_eq!(outage.leader(), winner, "{of_sick:?} with a minimum ISR of {min_isr}");
        }
    }
}

#[test]
fn a_new_disk_does_not_end_the_wait_for_a_sick_broker() {
    let mut outage = Outage::new();
    outage.cluster.unregister_broker(3);
    outage.run_while_sick(2, LONG, 1);
    outage.start_with_new_disk(1, Trimmed(15, &[(0, 20)]));
    outage.run_while_sick(2, LONG, 130);
    outage.assert_offline("broker 1, has a new disk");
}

#[test]
fn a_sick_broker_that_cannot_report_is_named() {
    let mut outage = Outage::new();
    outage.start(1, LONG);
    outage.run_while_sick(2, Recovering, 3);
    outage.assert_offline("2 is starting or sick and has not reported its log, 3 is not active");
}

#[test]
fn without_elr_an_unregistered_last_leader_needs_an_operator() {
    let mut outage = Outage::with(false, "1");
    outage.start(2, Stock);
    outage.cluster.unregister_broker(1);
    outage.assert_offline("needs an operator, because its last leader, broker 1, is unregistered");
}

#[test]
fn a_follower_wins_if_it_contains_the_log_of_a_sick_member_of_the_elr() {
    let mut outage = Outage::with(true, "2");
    outage.run_while_sick(2, LONG, 1);
    outage.start_with_new_disk(1, EMPTY);
    outage.start(3, LONG);
    outage.run_while_sick(2, LONG, 3);
    assert_eq!(outage.leader(), Some(3));
}

#[test]
fn with_the_repairs_key_an_unfinished_copy_waits_for_the_last_leader() {
    for has_elr in [true, false] {
        for (copy, complete) in [(SHORT, LONG), (Stock, Stock), (WithoutLog, WithoutLog)] {
            for repair in ["0", "86400000"] {
                let mut outage = Outage::during_copy(has_elr, Some(repair));
                outage.start(4, copy);
                outage.run(400);
                assert_eq!(outage.leader(), None, "{copy:?}");

                outage.start(1, complete);
                assert_eq!(outage.leader(), Some(1), "{copy:?}");
            }
        }
    }
}

#[test]
fn without_the_repairs_key_an_unfinished_copy_is_elected_as_in_kafka() {
    for copy in [SHORT, Stock] {
        let mut outage = Outage::during_copy(true, None);
        outage.start(4, copy);
        outage.run(10);
        assert_eq!(outage.leader(), Some(4));
    }
}

#[test]
fn an_unfinished_copy_wins_only_with_a_better_log_than_an_older_replica() {
    // The copy, the older replica, and the winner.
    let table = [
        (LONG, SHORT, 4),
        (SHORT, LONG, 2),
        (SHORT, SHORT, 2),
        (Stock, Stock, 2),
        (LONG, Stock, 2),
        (Stock, SHORT, 2),
    ];
    for (copy, older, winner) in table {
        let mut outage = Outage::during_copy(true, Some("0"));
        outage.start(4, copy);
        outage.start(2, older);
        outage.run(10);
        assert_eq!(outage.leader(), Some(winner), "{copy:?} beside {older:?}");
    }
}

#[test]
fn an_unfinished_copy_does_not_end_the_wait_of_a_new_disk_for_a_starting_replica() {
    let mut outage = Outage::during_copy(true, Some("0"));
    assert_eq!(outage.register(1, &[broker_directory(1)]), ErrorCode::None);
    outage.start(4, SHORT);
    outage.start_with_new_disk(2, EMPTY);
    outage.run_while_starting(1, 30);
    assert_eq!(outage.leader(), None);
}

#[test]
fn an_operator_can_elect_an_unfinished_copy_and_is_told_how() {
    for (copy, is_named) in [(SHORT, true), (SHORT, false), (Stock, true), (Stock, false)] {
        let mut outage = Outage::during_copy(true, Some("0"));
        outage.start(4, copy);
        outage.run(10);
        outage.assert_offline("4 is an unfinished copy");
        outage.assert_offline("only an operator can elect it, with `quorate topics elect`");

        if is_named {
            assert_eq!(outage.elect(&outage.election_of(4)), ErrorCode::None);
        } else {
            outage.force();
        }
        assert_eq!(outage.leader(), Some(4));
    }
}

#[test]
fn an_operators_election_without_reports_prefers_an_older_replica_to_an_unfinished_copy() {
    let mut outage = Outage::during_copy(true, Some("0"));
    outage.cluster.set_topic_config("t", "unclean.leader.election.enable", "false");
    outage.start(4, Stock);
    outage.start(2, Stock);
    assert_eq!(outage.force(), Some(2));
}

#[test]
fn a_new_target_neither_elects_nor_deletes_an_unfinished_copy_without_a_leader() {
    let mut outage = Outage::during_copy(true, Some("0"));
    outage.start(4, SHORT);
    for target in [&[2, 1], &[3, 1]] {
        let error = reassign_partition(&mut outage.cluster, "t", Some(target));
        assert_eq!(error, ErrorCode::InvalidReplicaAssignment);
    }
    assert_eq!(reassign_partition(&mut outage.cluster, "t", Some(&[4, 3])), ErrorCode::None);
    outage.run(10);
    assert_eq!(outage.leader(), None);
}

#[test]
fn a_receiver_that_stays_down_is_awaited_like_any_replica() {
    for (logs, leader) in [([LONG, SHORT], Some(1)), ([SHORT, LONG], None)] {
        let mut outage = Outage::during_copy(true, Some("0"));
        outage.cluster.set_topic_config("t", "unclean.leader.election.enable", "false");
        outage.start(1, logs[0]);
        outage.start(2, logs[1]);
        outage.run(50);
        assert_eq!(outage.leader(), None);

        outage.run(65);
        assert_eq!(outage.leader(), leader);
    }
}

#[test]
fn no_replica_is_skipped_if_the_last_leaders_log_does_not_sync() {
    for unregisters in [false, true] {
        let mut outage = Outage::new();
        outage.is_durable = false;
        outage.start(1, SHORT);
        outage.start(2, SHORT);
        if unregisters {
            assert_eq!(outage.cluster.unregister_broker(3), ErrorCode::None);
        }
        outage.run(75);
        outage.assert_offline("`quorate topics elect --give-up 3`");

        outage.start(3, LONG);
        assert_eq!(outage.leader(), Some(3));
    }
}

#[test]
fn a_backup_on_a_new_disk_does_not_pass_for_the_last_leaders_log() {
    // Broker 2 has the log that broker 1 has lost. The backup and broker 3 have an older branch.
    let mut outage = Outage::with(true, "2");
    outage.start(2, Reports(&[(1, 30), (0, 10)]));
    outage.start(3, LONG);

    assert_eq!(outage.register(1, &[new_directory(1)]), ErrorCode::None);
    outage.running.insert(1, LONG);
    outage.run(3);
    outage.assert_offline("broker 1");

    outage.assign(1, new_directory(1));
    outage.run(3);
    outage.assert_offline("broker 1, has a new disk");
    assert_eq!(outage.force(), Some(2));
}

#[test]
fn two_continuations_of_a_log_that_may_have_lost_entries_need_an_operator() {
    for (is_durable, of_leader, leader) in
        [(false, SHORT, None), (true, EMPTY, None), (true, SHORT, Some(3))]
    {
        let mut outage = Outage::new();
        outage.is_durable = is_durable;
        outage.start(1, of_leader);
        outage.start(2, LONG);
        outage.start(3, Reports(&[(1, 11), (0, 10)]));
        assert_eq!(outage.leader(), leader, "{is_durable} {of_leader:?}");
    }
}

#[test]
fn an_election_raises_no_alarm_if_it_contains_a_complete_log() {
    use quorate_metadata::LeaderRecovery;

    // Broker 1 stays in the ELR, because it does not restart.
    let mut outage = Outage::new();
    outage.run_while_sick(1, LONG, 2);
    outage.start(2, LONG);
    outage.start(3, SHORT);
    outage.run_while_sick(1, LONG, 2);
    let partition = outage.cluster.partition("t", 0);
    assert_eq!((outage.leader(), partition.leader_recovery), (Some(2), LeaderRecovery::Recovered));
    assert!(*partition.isr == [NodeId(2)] && partition.elr.is_empty());

    let mut outage = Outage::new();
    outage.is_durable = false;
    [1, 2, 3].into_iter().for_each(|broker| outage.start(broker, LONG));
    assert_eq!(outage.cluster.partition("t", 0).leader_recovery, LeaderRecovery::Recovering);
}

#[test]
fn a_restart_of_all_replicas_raises_no_alarm_if_their_logs_sync() {
    for (log, order) in [LONG, EMPTY].into_iter().flat_map(|log| ORDERS.map(|order| (log, order))) {
        let mut outage = Outage::with(true, "2");
        order.into_iter().for_each(|broker| outage.start(broker, log));
        assert_eq!(outage.cluster.partition_state("t"), "1 [1]", "{log:?} {order:?}");
    }

    // The last leader has reported its log, but is not unfenced yet.
    let mut outage = Outage::new();
    outage.register(1, &[broker_directory(1)]);
    outage.run_while_sick(1, LONG, 1);
    [2, 3].into_iter().for_each(|broker| outage.start(broker, LONG));
    assert_eq!(outage.cluster.partition_state("t"), "2 [2]");
}

#[test]
fn a_follower_may_be_ahead_of_an_intact_leader_by_what_that_has_sent_before_its_sync() {
    for (max_unsynced_entries, leader) in [(4, None), (5, Some(2))] {
        let mut outage = Outage::new();
        outage.max_unsynced_entries = max_unsynced_entries;
        outage.start(1, Reports(&[(0, 10)]));
        outage.start(2, Reports(&[(0, 15)]));
        outage.run(75);
        assert_eq!(outage.leader(), leader);
    }
}

#[test]
fn a_follower_that_has_lost_its_entries_ends_the_leader_epoch() {
    let mut outage = Outage::new();
    [1, 2, 3].into_iter().for_each(|broker| outage.start(broker, SHORT));
    let before = outage.cluster.partition("t", 0);
    assert_eq!(before.leader, Some(NodeId(1)));

    outage.assign(2, DirectoryId::LOST.0);
    assert_eq!(outage.cluster.partition("t", 0).leader_epoch, before.leader_epoch);
    outage.assign(2, DirectoryId::INCOMPLETE.0);
    let after = outage.cluster.partition("t", 0);
    assert_eq!((after.leader, after.leader_epoch.0), (before.leader, before.leader_epoch.0 + 1));
}

#[test]
fn a_new_disk_counts_as_down_unless_the_last_leaders_log_is_durable() {
    for (is_durable, leader) in [(true, Some(1)), (false, None)] {
        let mut outage = Outage::new();
        outage.is_durable = is_durable;
        outage.start_with_new_disk(2, EMPTY);
        outage.start(1, SHORT);
        outage.start(3, SHORT);
        outage.run(75);
        assert_eq!(outage.leader(), leader);

        if !is_durable {
            outage.assert_offline("`quorate topics elect --give-up 2`");
            outage.kill(2);
            outage.start(2, LONG);
            assert_eq!(outage.leader(), Some(2));
        }
    }
}

#[test]
fn after_a_recovery_every_replica_is_awaited_and_the_winner_covers_all_logs() {
    // Broker 1 has led last in the recovered metadata.
    let newer = Reports(&[(1, 15), (0, 10)]);
    for (logs, winner) in [
        ([SHORT, SHORT, LONG], Some(3)),
        ([SHORT, newer, EMPTY], Some(2)),
        // A later leader may have committed the tail of broker 1.
        ([LONG, SHORT, newer], None),
    ] {
        for (order, has_elr) in ORDERS.into_iter().zip([true, false].into_iter().cycle()) {
            let mut outage = Outage::after_recovery(has_elr);
            for broker in order {
                outage.run(70);
                assert_eq!(outage.leader(), None, "{logs:?} {order:?}");
                outage.start(broker, logs[broker as usize - 1]);
            }

            let partition = outage.cluster.partition("t", 0);
            let has_alarm = partition.leader_recovery == LeaderRecovery::Recovering;
            assert_eq!((outage.leader(), has_alarm), (winner, winner.is_none()), "{logs:?}");
        }
    }
}

#[test]
fn after_a_recovery_only_an_operator_ends_the_wait_for_a_replica() {
    let mut outage = Outage::after_recovery(true);
    outage.start(1, SHORT);
    outage.start(2, LONG);
    outage.cluster.set_topic_config("t", "min.insync.replicas", "1");
    outage.cluster.node.fail_over();
    outage.run(70);
    outage.assert_offline("--give-up 3");

    assert_eq!(outage.cluster.unregister_broker(3), ErrorCode::None);
    outage.run(70);
    outage.assert_offline("--give-up 3");

    outage.start_with_new_disk(3, EMPTY);
    outage.run(70);
    outage.assert_offline("--give-up 3");

    assert_eq!(outage.elect(&outage.election_of(2)), ErrorCode::None);
    assert_eq!(outage.cluster.partition("t", 0).leader_recovery, LeaderRecovery::Recovering);
}

#[test]
fn after_a_recovery_logs_that_nobody_can_learn_need_an_operator() {
    for (process, has_elr) in [(Stock, true), (Stock, false), (WithoutLog, true)] {
        let mut outage = Outage::after_recovery(has_elr);
        (1..=3).for_each(|broker| outage.start(broker, process));
        outage.run(70);
        outage.assert_offline("needs an operator");
        assert_eq!(outage.force(), Some(1));
    }
}

#[test]
fn after_a_recovery_a_cancellation_removes_no_replica_that_may_have_led() {
    for has_elr in [true, false] {
        let mut outage = Outage::during_copy(has_elr, None);
        outage.cluster.forget_isrs();
        outage.cluster.node.fail_over();
        outage.cluster.advance_time(10_000);
        outage.start(1, SHORT);
        outage.start(2, SHORT);

        let result = reassign_partition(&mut outage.cluster, "t", None);
        assert_eq!(result, ErrorCode::InvalidReplicaAssignment);
        outage.start(4, LONG);
        assert_eq!(outage.leader(), Some(4));
    }
}

#[test]
fn a_new_minimum_after_an_unclean_election_is_not_taken_for_a_recovery() {
    let abandoned = Reports(&[(1, 30), (0, 10)]);
    let mut outage = Outage::new();
    for (broker, log) in [(1, LONG), (2, LONG), (3, abandoned)] {
        outage.start(broker, log);
    }
    assert_eq!(outage.cluster.partition_state("t"), "1! [1]");

    outage.kill(1);
    outage.cluster.set_topic_config("t", "min.insync.replicas", "2");
    outage.start(1, LONG);
    outage.assert_offline("the logs have diverged");
}
