//! A full node reads the logs of stock brokers, and compares them before it elects a crashed
//! leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_controller::__private::{
    LogEpochs, LogRead, bootstrap_records, explain_missing_leader, unreadable_brokers,
    with_log_reader,
};
use quorate_controller::QuorumController;
use quorate_metadata::__private::safe_defaults_record;
use quorate_metadata::authorizer::{AuthorizerConfig, Principal};
use quorate_metadata::{
    AclOperation, AclPermission, MetadataVersion, PartitionId, PatternType, ResourceType,
};
use quorate_protocol::extensions::{BrokerSession, Extension};
use quorate_protocol::messages::create_acls::AclCreation;
use quorate_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, DescribeOfflinePartitionsRequest,
    DescribeOfflinePartitionsResponse,
};
use quorate_types::{ErrorCode, LeaderEpoch, Offset, TopicId, Uuid};

use crate::alter_partition::assign_directory;
use crate::cluster::*;

/// The epochs and their ends, newest first.
type Log = &'static [(i32, i64)];

const SHORT: Log = &[(0, 10)];
const LONG: Log = &[(0, 20)];
const BRANCH: Log = &[(1, 12), (0, 10)];

#[derive(Default)]
struct Disks {
    /// A broker without an entry cannot be read.
    logs: BTreeMap<i32, Log>,
    starts: BTreeMap<i32, i64>,
    read_count: usize,
}

/// Partitions on the brokers 1, 2 and 3, which have all crashed. Broker 1 has led last.
struct Outage {
    cluster: TestController,
    topic: TopicId,
    disks: Arc<Mutex<Disks>>,
    running: BTreeSet<i32>,
}

impl Outage {
    fn new() -> Outage {
        Outage::with(true, "2", 1)
    }

    fn with(is_new_cluster: bool, min_isr: &str, partitions: usize) -> Outage {
        Outage::at(MetadataVersion::DEFAULT, is_new_cluster, min_isr, partitions)
    }

    fn at(
        version: MetadataVersion,
        is_new_cluster: bool,
        min_isr: &str,
        partitions: usize,
    ) -> Outage {
        let mut config = None;
        let mut cluster = TestController::with_config(|own| {
            own.bootstrap_records = Some(bootstrap_records(version));
            let marker = is_new_cluster.then(safe_defaults_record);
            own.bootstrap_records.as_mut().unwrap().extend(marker);
            config = Some(own.clone());
        });
        cluster.start_brokers(3);
        let replicas = vec![&[2, 3, 1][..]; partitions];
        let topic =
            cluster.create_topic_with_configs("t", &replicas, &[("min.insync.replicas", min_isr)]);
        [3, 2, 1].into_iter().for_each(|broker| cluster.fence_broker(broker));

        let disks = Arc::new(Mutex::new(Disks::default()));
        let of_reader = disks.clone();
        let reader = move |read: LogRead| {
            let mut disks = of_reader.lock().unwrap();
            disks.read_count += 1;
            let log = disks.logs.get(&read.broker.0).map(|log| LogEpochs {
                start: Offset(disks.starts.get(&read.broker.0).copied().unwrap_or(0)),
                ends: log.iter().map(|&(epoch, end)| (LeaderEpoch(epoch), Offset(end))).collect(),
            });
            let logs = log.map(|log| vec![Ok(log); read.logs.len()]);
            read.result.set(logs.ok_or("connection refused".to_owned().into())).unwrap();
        };
        let controller = QuorumController::new(CLUSTER_ID, config.unwrap());
        cluster.node.fail_over_to(with_log_reader(controller, Arc::new(reader)));
        cluster.advance_time(10_000);
        Outage { cluster, topic, disks, running: BTreeSet::new() }
    }

    fn start(&mut self, broker: i32, log: Option<Log>) {
        self.disks.lock().unwrap().logs.extend(log.map(|log| (broker, log)));
        self.cluster.register_broker(broker);
        self.running.insert(broker);
        self.run(2);
    }

    /// Starts the broker with another disk than before.
    fn start_in(&mut self, broker: i32, log: Log, directory: Uuid) {
        self.running.remove(&broker);
        self.run(20);

        let mut registration = self.cluster.registration_request(broker);
        registration.log_dirs = vec![directory];
        self.cluster.send_registration(&registration);
        self.disks.lock().unwrap().logs.insert(broker, log);
        self.running.insert(broker);
        self.run(2);
        assign_directory(&mut self.cluster, broker, directory, self.topic, 0);
        self.run(2);
    }

    fn run(&mut self, seconds: u32) {
        for _ in 0..seconds {
            for &broker in &self.running {
                let heartbeat = self.cluster.heartbeat_request(broker);
                assert_eq!(self.cluster.send_heartbeat(heartbeat).error_code, ErrorCode::None);
            }
            self.cluster.advance_time(1000);
        }
    }

    fn leader(&self) -> Option<i32> {
        self.cluster.partition("t", 0).leader.map(|leader| leader.0)
    }

    fn reason(&self) -> String {
        let node = &self.cluster.node;
        let (managers, id) = (&node.soft_state().managers, PartitionId::new(self.topic, 0));
        let timeout = Duration::from_secs(60);
        explain_missing_leader(node.state(), managers, node.now(), timeout, id).unwrap().reason
    }

    fn unreadable(&self) -> Vec<i32> {
        let node = &self.cluster.node;
        unreadable_brokers(node.state(), &node.soft_state().managers).map(|(id, _)| id.0).collect()
    }
}

#[test]
fn only_a_log_that_contains_all_others_wins_in_whatever_order_the_brokers_return() {
    let table: [([Log; 3], Option<i32>); 7] = [
        ([SHORT, LONG, SHORT], Some(2)),
        ([&[], SHORT, LONG], Some(3)),
        ([LONG, LONG, LONG], Some(1)),
        // The last leader has replaced the tail of an earlier leader.
        ([BRANCH, LONG, SHORT], Some(1)),
        ([BRANCH, LONG, &[(1, 15), (0, 10)]], Some(3)),
        // Either branch may have been acknowledged.
        ([SHORT, LONG, BRANCH], None),
        ([LONG, SHORT, BRANCH], None),
    ];
    for (logs, leader) in table {
        for (order, min_isr) in
            [([1, 2, 3], "2"), ([3, 2, 1], "2"), ([1, 3, 2], "2"), ([1, 2, 3], "1")]
        {
            let mut outage = Outage::with(true, min_isr, 1);
            for broker in order {
                assert_eq!(outage.leader(), None, "{logs:?} {order:?}");
                outage.start(broker, Some(logs[broker as usize - 1]));
            }
            assert_eq!(outage.leader(), leader, "{logs:?} {order:?}");
        }
    }
}

/// The leader after the brokers 1 to 3 have returned with these starts and logs.
fn leader_with(logs: [(i64, Log); 3]) -> Option<i32> {
    let mut outage = Outage::with(true, "1", 1);
    for (broker, (start, log)) in (1..).zip(logs) {
        outage.disks.lock().unwrap().starts.insert(broker, start);
        outage.start(broker, Some(log));
    }
    outage.leader()
}

#[test]
fn the_longest_log_wins_whatever_retention_has_left_of_the_others() {
    const WHOLE: (i64, Log) = (0, &[(1, 20), (0, 10)]);
    const LONGER: (i64, Log) = (0, &[(1, 30), (0, 10)]);
    let shapes: [(&str, (i64, Log)); 5] = [
        ("trimmed", (15, &[(1, 20)])),
        ("compacted", (10, &[(1, 20)])),
        ("purged", (20, &[(1, 20)])),
        ("expired", (20, &[])),
        ("empty", (0, &[])),
    ];
    for (name, shape) in shapes {
        for at in 0..3 {
            let mut logs = [WHOLE; 3];
            logs[at] = shape;
            let expected = if (name, at) == ("empty", 0) { 2 } else { 1 };
            assert_eq!(leader_with(logs), Some(expected), "{name} on broker {}", at + 1);

            let next = (at + 1) % 3;
            logs[next] = LONGER;
            assert_eq!(leader_with(logs), Some(next as i32 + 1), "{name} on broker {}", at + 1);
        }
        assert_eq!(leader_with([shape; 3]), Some(1), "{name} on all brokers");
    }
}

#[test]
fn the_last_leader_covers_the_logs_that_end_before_its_start() {
    assert_eq!(leader_with([(20, &[]), (0, SHORT), (0, LONG)]), Some(1));
    assert_eq!(leader_with([(15, &[]), (0, SHORT), (0, LONG)]), Some(3));
}

#[test]
fn only_the_last_leader_wins_with_a_log_without_epochs() {
    assert_eq!(leader_with([(10, &[]), (20, &[]), (10, &[])]), None);
    assert_eq!(leader_with([(0, &[]), (20, &[]), (0, &[])]), None);
    assert_eq!(leader_with([(0, SHORT), (20, &[]), (0, LONG)]), Some(3));
}

#[test]
fn after_a_recovery_all_logs_are_read_and_the_longest_wins_also_without_elr() {
    for version in [MetadataVersion::DEFAULT, MetadataVersion(25)] {
        let mut outage = Outage::at(version, false, "2", 1);
        outage.cluster.forget_isrs();
        outage.cluster.node.fail_over();
        outage.cluster.advance_time(10_000);

        outage.start(1, Some(LONG));
        outage.start(2, Some(SHORT));
        outage.start(3, None);
        outage.run(70);
        assert!(outage.reason().contains("cannot read the log of broker 3"), "{version}");

        outage.disks.lock().unwrap().logs.insert(3, &[(1, 22), (0, 20)]);
        outage.run(11);
        assert_eq!(outage.leader(), Some(3), "{version}");
    }
}

#[test]
fn nobody_is_given_up_and_the_reason_names_the_command() {
    for is_new_cluster in [true, false] {
        let mut outage = Outage::with(is_new_cluster, "2", 1);
        outage.start(1, Some(SHORT));
        outage.start(2, Some(SHORT));
        outage.run(200);
        assert_eq!(outage.cluster.unregister_broker(3), ErrorCode::None);
        outage.run(5);
        assert!(
            outage.reason().contains("`quorate topics elect --give-up 3`"),
            "{}",
            outage.reason()
        );

        outage.start(3, Some(LONG));
        assert_eq!(outage.leader(), Some(3));
    }
}

#[test]
fn unregistering_a_known_broker_does_not_end_the_comparison() {
    let mut outage = Outage::new();
    outage.start(3, Some(LONG));
    outage.running.clear();
    outage.run(20);

    assert_eq!(outage.cluster.unregister_broker(3), ErrorCode::None);
    outage.start(2, Some(LONG));
    outage.start(1, Some(SHORT));
    outage.run(200);
    assert_eq!(outage.leader(), None);
}

#[test]
fn the_wait_for_an_eligible_replica_names_the_command() {
    let mut outage = Outage::new();
    outage.start(1, Some(SHORT));
    outage.start(3, Some(SHORT));
    let reason = outage.reason();
    assert!(
        reason.contains("complete log on broker 2") && reason.contains("--give-up 2`"),
        "{reason}"
    );
}

#[test]
fn a_last_leader_without_its_volume_is_left_to_an_operator() {
    let mut outage = Outage::with(true, "1", 1);
    outage.start(2, Some(SHORT));
    outage.start(3, Some(SHORT));

    outage.start_in(1, &[], fixed_uuid(0x77, 1));
    outage.run(200);
    assert!(outage.reason().contains("has a new disk"), "{}", outage.reason());
}

#[test]
fn a_follower_without_its_volume_is_awaited_until_the_volume_returns() {
    let mut outage = Outage::new();
    outage.start(1, Some(SHORT));
    outage.start(3, Some(SHORT));
    outage.start_in(2, &[], fixed_uuid(0x77, 2));
    outage.run(200);
    assert_eq!(outage.leader(), None);
    assert!(outage.reason().contains("--give-up 2`"), "{}", outage.reason());

    outage.start_in(2, LONG, broker_directory(2));
    assert_eq!(outage.leader(), Some(2));
}

#[test]
fn an_unreadable_broker_is_named_and_retried_with_backoff() {
    let mut outage = Outage::new();
    outage.start(3, None);
    assert_eq!(outage.unreadable(), [0; 0], "the port may not be open yet");
    outage.run(8);
    assert_eq!(outage.unreadable(), [3]);

    outage.start(1, Some(SHORT));
    outage.start(2, Some(SHORT));
    outage.run(200);
    assert!(outage.reason().contains("cannot read the log of broker 3: connection refused"));
    assert!(outage.disks.lock().unwrap().read_count < 50);

    outage.disks.lock().unwrap().logs.insert(3, LONG);
    outage.run(12);
    assert_eq!((outage.leader(), outage.unreadable()), (Some(3), vec![]));
}

#[test]
fn no_cluster_elects_blindly_because_a_read_has_failed() {
    for logs in [[None; 3], [Some(SHORT), Some(LONG), None]] {
        let mut outage = Outage::with(false, "2", 1);
        (1..).zip(logs).for_each(|(broker, log)| outage.start(broker, log));
        outage.run(200);
        assert_eq!(outage.leader(), None);
        assert!(outage.reason().contains("cannot read the log of broker 3"));
    }
}

#[test]
fn the_last_leader_wins_among_brokers_of_an_own_driver_that_report_no_logs() {
    let mut outage = Outage::new();
    for broker in [2, 3, 1, 2, 3, 1] {
        if outage.running.insert(broker) {
            outage.cluster.register_broker(broker);
        }
        let mut heartbeat = outage.cluster.heartbeat_request(broker);
        BrokerSession::default().add_to(&mut heartbeat.unknown_tags);
        outage.cluster.send_heartbeat(heartbeat);
    }
    outage.cluster.advance_time(2000);
    assert_eq!((outage.leader(), outage.disks.lock().unwrap().read_count), (Some(1), 0));
}

#[test]
fn a_requested_election_takes_the_last_leader_at_once() {
    let mut outage = Outage::with(true, "1", 1);
    outage.start(1, Some(SHORT));
    assert_eq!(outage.cluster.elect_leaders(1, Some(("t", 0)))[0].2, ErrorCode::None);
    assert_eq!(outage.leader(), Some(1));
}

#[test]
fn thousands_of_logs_take_few_reads() {
    let mut outage = Outage::with(true, "2", 2_500);
    for (broker, log) in [(1, SHORT), (2, LONG), (3, SHORT)] {
        outage.start(broker, Some(log));
    }
    assert_eq!(outage.cluster.image().topics().leaderless_count(), 0);
    assert!(outage.disks.lock().unwrap().read_count <= 3 * 6);
}

#[test]
fn tools_learn_only_the_listeners_of_brokers_with_cluster_action() {
    let authorizer = AuthorizerConfig::new([Principal::user("ANONYMOUS")]);
    let mut cluster = TestController::with_config(|config| config.authorizer = Some(authorizer));
    let acl = AclCreation {
        principal: "User:data".into(),
        host: "*".into(),
        permission_type: AclPermission::ALLOW.0,
        operation: AclOperation::WRITE.0,
        resource_type: ResourceType::TOPIC.0,
        resource_pattern_type: PatternType::LITERAL.0,
        resource_name: "quorate:broker:3".into(),
        ..Default::default()
    };
    let _: CreateAclsResponse =
        cluster.send_request(CreateAclsRequest { creations: vec![acl], ..Default::default() });
    cluster.start_brokers(3);
    cluster.create_topic_with_configs("t", &[&[1, 2, 3]], &[("min.insync.replicas", "1")]);
    [3, 2, 1].into_iter().for_each(|broker| cluster.fence_broker(broker));

    cluster.unfence_broker(2);
    cluster.as_user("data", |cluster| {
        // The server checks the permission of a data node.
        cluster.request_context.is_api_authorized = true;
        cluster.unfence_broker(3);
        cluster.request_context.is_api_authorized = false;
    });
    let response: DescribeOfflinePartitionsResponse =
        cluster.send_request(DescribeOfflinePartitionsRequest::default());
    let brokers = response.brokers.iter().map(|broker| (broker.broker_id, broker.listeners.len()));
    assert_eq!(Vec::from_iter(brokers), [(2, 1), (3, 0)]);
}
