//! `quorate rebalance` and `quorate brokers` with brokers that run on the library, and so have no
//! DescribeLogDirs.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate::client::blocking::Client;
use quorate::controller::Plugins;
use quorate::metadata::MetadataImage;
use quorate::placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, RuleViolations, StripedPlacer, TopicDescriber,
    UsableBroker,
};
use quorate::protocol::messages::AlterPartitionReassignmentsRequest;
use quorate::protocol::messages::alter_partition_reassignments::{
    ReassignablePartition, ReassignableTopic,
};
use quorate::types::{Endpoint, NodeId, Rng, WallTime};
use quorate::{BrokerSpec, FormatOptions};
use quorate_test_support::DatalessBroker;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::embedded_controller::EmbeddedController;
use crate::process::{CommandLine, Process, free_port, wait_until};
use crate::process_cluster::CLUSTER_ID;

/// A user's placer that the binary does not have. The brokers up to 4 have SSDs.
struct SsdPlacer;

fn has_ssd(broker: &UsableBroker) -> bool {
    broker.id.0 <= 4
}

impl ReplicaPlacer for SsdPlacer {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        let pool = Vec::from_iter(brokers.iter().filter(|it| has_ssd(it)).cloned());
        StripedPlacer.place(rng, topic, spec, &pool)
    }

    fn check_rules(
        &self,
        _: &dyn TopicDescriber,
        replicas: &[&UsableBroker],
    ) -> Option<RuleViolations> {
        let mut violations = RuleViolations::default();
        for broker in replicas.iter().filter(|it| !has_ssd(it)) {
            violations.add(format_args!("Broker {} has no SSD.", broker.id));
        }
        Some(violations)
    }
}

/// One controller and its brokers. The commands connect to broker 2.
struct EmbeddedBrokers {
    brokers: BTreeMap<i32, DatalessBroker>,
    controller: EmbeddedController,
    broker_address: String,
}

impl CommandLine for EmbeddedBrokers {
    fn directory(&self) -> &Path {
        self.controller.directory()
    }

    fn controller_address(&self) -> String {
        self.controller.controller_address()
    }
}

impl EmbeddedBrokers {
    fn start(plugins: Plugins, brokers: &[i32]) -> EmbeddedBrokers {
        let controller = EmbeddedController::start(|spec| {
            let mut spec = spec.with_cluster_id(CLUSTER_ID);
            spec.config.broker_session_timeout = Duration::from_secs(6);
            spec.config.plugins = plugins;
            spec
        });
        let mut cluster =
            EmbeddedBrokers { brokers: BTreeMap::new(), controller, broker_address: String::new() };
        brokers.iter().for_each(|id| cluster.start_broker(*id));

        // Otherwise the repair would depend on how full this machine's disk is.
        cluster.succeed("configs --cluster --set quorate.balancer.disk.reserve.percent=0");
        cluster
    }

    fn start_broker(&mut self, id: i32) {
        let directory = self.directory().join(format!("broker-{id}"));
        if !directory.exists() {
            FormatOptions::new(directory.clone(), CLUSTER_ID, NodeId(id))
                .format(WallTime(0))
                .unwrap();
        }
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = socket.local_addr().unwrap().port();
        if id == 2 {
            self.broker_address = format!("127.0.0.1:{port}");
        }

        let endpoint = Endpoint { name: "PLAINTEXT".into(), host: "127.0.0.1".into(), port };
        let controllers = vec![self.controller.address.parse().unwrap()];
        let spec = BrokerSpec::formatted(NodeId(id), CLUSTER_ID, directory, controllers)
            .with_listener(endpoint, socket);
        self.brokers
            .insert(id, self.controller.runtime.block_on(DatalessBroker::start(spec)).unwrap());
        assert!(wait_until(|| self.image().broker(NodeId(id)).is_some_and(|it| !it.fenced)));
    }

    fn start_broker_without_listener(&mut self, id: i32) {
        let directory = self.directory().join(format!("broker-{id}"));
        let spec = BrokerSpec::new(NodeId(id), directory, &self.controller_address()).unwrap();
        let broker = self.controller.runtime.block_on(DatalessBroker::start(spec)).unwrap();
        self.brokers.insert(id, broker);
    }

    fn crash_broker(&mut self, id: i32) {
        self.brokers.remove(&id).unwrap().crash();
    }

    fn image(&self) -> MetadataImage {
        self.controller.node.metadata().map(|it| it.image.clone()).unwrap_or_default()
    }

    /// The replicas of each partition of a topic.
    fn replicas(&self, topic: &str) -> Vec<Vec<NodeId>> {
        let image = self.image();
        image
            .topics()
            .by_name(topic)
            .unwrap()
            .partitions()
            .map(|(_, it)| it.replicas.to_vec())
            .collect()
    }

    /// Starts to move the first partition of a topic, and waits for this ISR.
    #[track_caller]
    fn reassign(&self, topic: &str, replicas: &[i32], isr: &[i32]) {
        let partition =
            ReassignablePartition { replicas: Some(replicas.to_vec()), ..Default::default() };
        let moved = ReassignableTopic {
            name: topic.into(),
            partitions: vec![partition],
            ..Default::default()
        };
        let request =
            AlterPartitionReassignmentsRequest { topics: vec![moved], ..Default::default() };
        Client::connect(&self.controller.address).unwrap().send(&request).unwrap();
        self.wait_for_isr(topic, isr);
    }

    #[track_caller]
    fn wait_for_isr(&self, topic: &str, expected: &[i32]) {
        let isr = || {
            let partition = self.image().topics().by_name(topic).unwrap().partition(0).unwrap();
            let mut ids: Vec<i32> = partition.isr.iter().map(|id| id.0).collect();
            ids.sort_unstable();
            ids
        };
        assert!(wait_until(|| isr() == expected), "{:?}", isr());
    }

    /// Waits until these brokers have these numbers of replicas, which are all in sync.
    #[track_caller]
    fn wait_for_counts<const N: usize>(&self, expected: [(i32, usize); N]) {
        let counts =
            || expected.map(|(id, _)| (id, self.image().drain_progress(NodeId(id)).replicas));
        wait_until(|| counts() == expected && self.image().topics().are_all_in_sync());
        assert_eq!(counts(), expected, "{}", self.continuous_output());
        assert!(self.image().topics().are_all_in_sync());
    }

    #[track_caller]
    fn succeed(&self, command: &str) -> String {
        let (code, text) = self.run(command);
        assert_eq!(code, 0, "{command}: {text}");
        text
    }

    fn rebalance_command(&self, options: &str) -> String {
        let controllers = format!("--controllers {}", self.controller.address);
        let options = options.replace("--controllers", &controllers);
        format!("rebalance --bootstrap-server {} {options}", self.broker_address)
    }

    fn rebalance(&self, options: &str) -> (i32, String) {
        self.run_locally(&self.rebalance_command(options))
    }

    fn start_continuous(&self, options: &str) -> Process {
        let words = self.rebalance_command(&format!("--continuous --interval 1 {options}"));
        let log = self.directory().join("continuous.log");
        File::create(&log).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        command
            .args(words.split_whitespace())
            .stdout(File::options().append(true).open(&log).unwrap());
        Process::spawn_with_log(&mut command, log)
    }

    fn continuous_output(&self) -> String {
        fs::read_to_string(self.directory().join("continuous.log")).unwrap_or_default()
    }

    #[track_caller]
    fn wait_for_output(&self, text: &str) {
        assert!(
            wait_until(|| self.continuous_output().contains(text)),
            "{}",
            self.continuous_output()
        );
    }
}

#[test]
fn a_binary_without_the_placer_stops_at_its_first_refusal() {
    let cluster =
        EmbeddedBrokers::start(Plugins::default().with_placer(SsdPlacer), &[2, 3, 4, 5, 6]);
    cluster.succeed("topics create fast -p 12 -r 2");

    let (code, text) = cluster.rebalance("--execute --batch-size 2");
    assert!(code == 1 && text.contains("the controller refuses to reassign fast-"), "{text}");
    assert!(text.contains("has no SSD."), "{text}");
    cluster.wait_for_counts([(2, 8), (3, 8), (4, 8), (5, 0), (6, 0)]);
}

#[test]
fn a_plan_follows_labels_and_weights() {
    let cluster = EmbeddedBrokers::start(Plugins::default(), &[2, 3, 4, 5]);
    cluster.succeed("brokers label 2 disk=ssd");
    cluster.succeed("brokers label 3 disk=ssd zone=a");
    cluster.succeed("topics create fast -p 12 -r 1 -c quorate.placement.pool=disk=ssd");

    let (code, text) = cluster.rebalance("--execute");
    assert!(code == 1 && text.contains("without --controllers"), "{text}");
    let (code, text) = cluster.rebalance("--execute --controllers");
    assert_eq!(code, 0, "{text}");
    cluster.wait_for_counts([(2, 6), (3, 6), (4, 0), (5, 0)]);

    cluster.succeed("brokers label 3 --remove disk");
    cluster.succeed("brokers label 4 disk=ssd --weight 200");
    let listed: Value = serde_json::from_str(&cluster.succeed("brokers list --json")).unwrap();
    assert_eq!((&listed[1]["labels"], &listed[2]["weight"]), (&json!({"zone": "a"}), &json!(200)));
    let (code, text) = cluster.rebalance("--execute --controllers");
    assert_eq!(code, 0, "{text}");
    cluster.wait_for_counts([(2, 4), (3, 0), (4, 8), (5, 0)]);

    // The pool has no third broker.
    cluster.succeed("topics create wide -p 1 -r 2 -c quorate.placement.pool=disk=ssd");
    let (code, text) = cluster.run("brokers drain 4");
    assert!(code == 1 && text.contains("wide-0"), "{text}");
    let (code, text) = cluster.rebalance("--by bytes");
    assert!(code == 1 && text.contains("does not report the sizes"), "{text}");
    assert_eq!(cluster.run("brokers label 2 --weight 0").0, 1);
}

#[test]
fn a_continuous_run_fills_and_drains_unless_it_is_paused() {
    let mut cluster = EmbeddedBrokers::start(Plugins::default(), &[2, 3]);
    cluster.succeed("topics create orders -p 6 -r 2");
    let mut run = cluster.start_continuous("--controllers");
    cluster.wait_for_output("The cluster is balanced.");
    cluster.start_broker(4);
    cluster.wait_for_counts([(2, 4), (3, 4), (4, 4)]);

    cluster.succeed("brokers pause");
    cluster.wait_for_output("paused");
    let text = cluster.succeed("brokers drain 3 --no-wait");
    assert!(text.contains("--continuous") && text.contains("the balancer is paused"), "{text}");
    cluster.start_broker(5);
    cluster.wait_for_counts([(2, 4), (3, 4), (4, 4), (5, 0)]);

    cluster.succeed("brokers resume");
    cluster.wait_for_counts([(2, 4), (3, 0), (4, 4), (5, 4)]);
    assert_eq!(cluster.succeed("brokers drain 3"), "broker 3 has no replicas, and may stop\n");
    cluster.succeed("brokers restore 3");
    cluster.wait_for_counts([(2, 3), (3, 3), (4, 3), (5, 3)]);
    assert!(run.terminate().success());
}

#[test]
fn a_continuous_run_replaces_one_dead_broker_but_not_two() {
    let mut cluster = EmbeddedBrokers::start(Plugins::default(), &[2, 3, 4, 5]);
    cluster.succeed("topics create orders -p 4 -r 3");
    let before = cluster.replicas("orders");
    cluster.crash_broker(4);
    cluster.crash_broker(5);
    let is_fenced = |id| cluster.image().broker(NodeId(id)).unwrap().fenced;
    assert!(wait_until(|| is_fenced(4) && is_fenced(5)));

    let _run = cluster.start_continuous("--replace-after 2");
    cluster.wait_for_output("without --controllers");
    cluster.wait_for_output("brokers 4,5 are down");
    assert_eq!(cluster.replicas("orders"), before);

    cluster.start_broker(4);
    cluster.wait_for_counts([(2, 4), (3, 4), (4, 4), (5, 0)]);
}

#[test]
fn a_continuous_run_retries_with_a_growing_pause_until_a_signal() {
    let directory = TempDir::new().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(["rebalance", "--continuous", "--interval", "1", "--timeout", "1"]);
    command.args(["--bootstrap-server", &format!("localhost:{}", free_port())]);
    command.stdout(std::process::Stdio::null());
    let mut run = Process::spawn_with_log(&mut command, directory.path().join("log"));
    assert!(run.wait_for_log("trying again in 2 s"), "{}", run.log());
    assert!(run.terminate().success());
}

#[test]
fn brokers_without_a_kafka_listener_are_filled_and_drained_through_the_controllers() {
    let mut cluster = EmbeddedBrokers::start(Plugins::default(), &[]);
    cluster.start_broker_without_listener(2);
    cluster.start_broker_without_listener(3);
    cluster.succeed("topics create orders -p 6 -r 2");
    cluster.start_broker_without_listener(4);
    cluster.succeed("health");

    let text = cluster.succeed("rebalance --execute");
    assert!(text.contains("free space was not checked"), "{text}");
    cluster.wait_for_counts([(2, 4), (3, 4), (4, 4)]);
    assert_eq!(cluster.run("rebalance --by bytes").0, 1);
    assert_eq!(cluster.run("rebalance --execute --throttle 1MB").0, 1);

    let text = cluster.succeed("brokers drain 3 --no-wait");
    assert!(text.contains("rebalance --bootstrap-controller"), "{text}");
    cluster.succeed("rebalance --remove-brokers 3 --execute");
    cluster.wait_for_counts([(2, 6), (3, 0), (4, 6)]);

    cluster.start_broker(5);
    let (code, text) = cluster.run("rebalance");
    assert!(code == 1 && text.contains("use --bootstrap-server"), "{text}");
}

/// The partition moves from the dead brokers 3 and 4 to 5 and 6. Broker 5 leads alone, because
/// broker 6 has died too. The brokers 2 and 7 are empty.
fn start_half_finished_move(has_kafka_listeners: bool) -> EmbeddedBrokers {
    let start = match has_kafka_listeners {
        true => EmbeddedBrokers::start_broker,
        false => EmbeddedBrokers::start_broker_without_listener,
    };
    let mut cluster = EmbeddedBrokers::start(Plugins::default(), &[]);
    [3, 4].into_iter().for_each(|id| start(&mut cluster, id));
    cluster.succeed("topics create t -p 1 -r 2");
    cluster.succeed("configs --topic t --set unclean.leader.election.enable=true");
    [2, 5, 6, 7].into_iter().for_each(|id| start(&mut cluster, id));

    cluster.crash_broker(6);
    cluster.reassign("t", &[5, 6], &[3, 4, 5]);
    [3, 4].into_iter().for_each(|id| cluster.crash_broker(id));
    cluster.wait_for_isr("t", &[5]);

    let is_fenced = |id| cluster.brokers[&2].metadata().image.broker(NodeId(id)).unwrap().fenced;
    assert!(wait_until(|| [3, 4, 6].into_iter().all(is_fenced)));
    cluster
}

#[test]
fn a_repeated_drain_keeps_the_only_copy() {
    for has_kafka_listeners in [true, false] {
        let cluster = start_half_finished_move(has_kafka_listeners);
        let options = "--remove-brokers 3,4,6 --execute";
        let (code, text) = match has_kafka_listeners {
            true => cluster.rebalance(options),
            false => cluster.run(&format!("rebalance {options}")),
        };
        assert!(code == 0 && !text.contains("cancel"), "{text}");
        cluster.wait_for_counts([(3, 0), (4, 0), (5, 1), (6, 0)]);
    }
}

#[test]
fn the_continuous_mode_completes_a_half_finished_move() {
    let cluster = start_half_finished_move(true);
    let _command = cluster.start_continuous("--replace-after 1 --max-down-brokers 3");
    cluster.wait_for_counts([(3, 0), (4, 0), (5, 1), (6, 0)]);
    assert!(!cluster.continuous_output().contains("cancel"), "{}", cluster.continuous_output());
}

#[test]
fn a_drain_names_a_moving_partition_without_a_leader_and_leaves_it_alone() {
    let mut cluster = start_half_finished_move(false);
    cluster.crash_broker(5);
    assert!(wait_until(|| cluster.image().topics().leaderless_count() == 1));
    let before = cluster.replicas("t");

    let (code, text) = cluster.run("rebalance --remove-brokers 3,4,5,6 --execute");
    assert!(code == 1 && text.contains("keeps t-0: there is no leader"), "{text}");
    assert_eq!(cluster.replicas("t"), before);
}

/// The topic `t` has one partition on broker 3 and one on broker 2. Broker 3 has crashed, and is
/// unregistered.
fn start_with_unregistered_partition() -> (EmbeddedBrokers, usize) {
    let mut cluster = EmbeddedBrokers::start(Plugins::default(), &[2, 3]);
    cluster.succeed("topics create t -p 2 -r 1");
    let lost = cluster.replicas("t").iter().position(|replicas| replicas[0] == NodeId(3)).unwrap();

    cluster.crash_broker(3);
    assert!(wait_until(|| cluster.image().topics().leaderless_count() == 1));
    let (code, text) = cluster.run(&format!("topics elect t --partition {lost} --empty-on 2"));
    assert!(code == 1 && text.contains("the registered broker 3, which may have"), "{text}");

    let (_, text) = cluster.run("topics elect");
    let advice = ["First start broker 3", "quorate brokers unregister 3", "--empty-on"];
    assert!(advice.map(|words| text.find(words).expect(&text)).is_sorted(), "{text}");

    cluster.succeed("brokers unregister 3");
    (cluster, lost)
}

#[test]
fn a_partition_without_registered_brokers_returns_with_one_of_them() {
    let (mut cluster, _) = start_with_unregistered_partition();
    let results =
        [cluster.run("topics elect --execute"), cluster.rebalance("--remove-brokers 3 --execute")];
    for (code, text) in results {
        let start = text.find("unregistered broker").expect(&text);
        assert!(code == 1 && text[start..].contains("comes back empty"), "{text}");
        assert!(!text.contains("delete the topic"), "{text}");
    }

    cluster.start_broker(3);
    assert!(wait_until(|| cluster.image().topics().leaderless_count() == 0));
}

#[test]
fn one_option_brings_a_partition_back_empty_and_leaves_the_other_alone() {
    let (cluster, lost) = start_with_unregistered_partition();
    let other = || cluster.image().topics().by_name("t").unwrap().partition(1 - lost as i32);
    let before = (cluster.replicas("t"), other());

    let command = format!("topics elect t --partition {lost} --empty-on");
    for (options, expected) in [
        ("2", "If it returns later, it deletes its copy"),
        ("9 --execute", "9 is not an active broker"),
        ("2,2 --execute", "named twice"),
    ] {
        let (code, text) = cluster.run(&format!("{command} {options}"));
        assert!(code == 1 && text.contains(expected), "{text}");
        assert_eq!((cluster.replicas("t"), other()), before);
    }

    for _ in 0..2 {
        cluster.succeed(&format!("{command} 2 --execute"));
    }
    assert!(wait_until(|| cluster.replicas("t") == [[NodeId(2)], [NodeId(2)]]));
    assert_eq!(other(), before.1);
}

#[test]
fn execute_alone_does_not_elect_an_empty_replica_that_was_added_to_an_offline_partition() {
    let mut cluster = EmbeddedBrokers::start(Plugins::default(), &[3]);
    cluster.succeed("topics create t -p 1 -r 1");
    cluster.start_broker(2);
    cluster.crash_broker(3);
    assert!(wait_until(|| cluster.image().topics().leaderless_count() == 1));
    cluster.succeed("brokers unregister 3");
    cluster.reassign("t", &[2], &[]);

    let (code, text) = cluster.run("topics elect --execute");
    assert!(code == 1 && text.contains("start the unregistered broker 3"), "{text}");
    assert_eq!(cluster.image().topics().leaderless_count(), 1);

    cluster.succeed("topics elect t --partition 0 --empty-on 2 --execute");
}

#[test]
fn the_printed_commands_run_in_a_shell_for_a_topic_that_looks_like_an_option() {
    let mut cluster = EmbeddedBrokers::start(Plugins::default(), &[3]);
    let connection = format!("--bootstrap-controller {}", cluster.controller_address());
    assert_eq!(
        cluster.run_locally(&format!("topics create -p 1 -r 1 {connection} -- -events")).0,
        0
    );
    cluster.start_broker(2);
    cluster.crash_broker(3);
    assert!(wait_until(|| cluster.image().topics().leaderless_count() == 1));

    let (_, text) = cluster.run("topics elect");
    let commands =
        Vec::from_iter(text.lines().filter_map(|line| line.strip_prefix("    quorate ")));
    assert_eq!(commands.len(), 2, "{text}");
    for command in commands {
        let script = format!("\"$0\" {}", command.replace("ID,…", "2 --execute"));
        let shell = ["-c", &script, env!("CARGO_BIN_EXE_quorate")];
        let output = std::process::Command::new("sh").args(shell).output().unwrap();
        assert!(output.status.success(), "{command}: {output:?}");
    }
    assert!(wait_until(|| cluster.replicas("-events") == [[NodeId(2)]]));
}

#[test]
fn an_emptied_partition_may_have_fewer_replicas_than_the_others() {
    let mut cluster = EmbeddedBrokers::start(Plugins::default(), &[3, 4]);
    cluster.succeed("topics create t -p 2 -r 2");
    cluster.succeed("configs --topic t --set min.insync.replicas=2");
    [2, 5].into_iter().for_each(|id| cluster.start_broker(id));
    [3, 4].into_iter().for_each(|id| cluster.crash_broker(id));
    assert!(wait_until(|| cluster.image().topics().leaderless_count() == 2));
    cluster.succeed("brokers unregister 3");
    cluster.succeed("brokers unregister 4");

    cluster.succeed("topics elect t --partition 0 --empty-on 2 --execute");
    cluster.succeed("topics elect t --partition 1 --empty-on 2,5 --execute");
    assert!(wait_until(|| cluster.replicas("t").iter().map(|nodes| nodes.len()).eq([1, 2])));
}

#[test]
fn a_continuous_run_waits_for_the_controllers_repair_and_a_drain_overrides_an_outage() {
    let mut cluster = EmbeddedBrokers::start(Plugins::default(), &[2, 3, 4]);
    cluster.succeed("topics create orders -p 6 -r 3");
    cluster.succeed("configs --cluster --set quorate.balancer.replace.after.ms=3600000");
    cluster.crash_broker(3);
    cluster.crash_broker(4);
    let health = |cluster: &EmbeddedBrokers| cluster.run("health").1;
    assert!(wait_until(|| health(&cluster).contains("Brokers 3, 4 are down together")));

    cluster.start_broker(5);
    cluster.start_broker(6);
    let _run = cluster.start_continuous("--controllers --replace-after 1 --max-down-brokers 2");
    cluster.wait_for_output("waiting for the controller");

    for id in [3, 4] {
        assert_eq!(cluster.image().drain_progress(NodeId(id)).replicas, 6);
        cluster.succeed(&format!("brokers drain {id}"));
    }
    cluster.wait_for_counts([(2, 6), (3, 0), (4, 0), (5, 6), (6, 6)]);
}

#[test]
fn a_continuous_run_fills_new_brokers_beside_a_partition_that_the_repair_cannot_move() {
    let mut cluster = EmbeddedBrokers::start(Plugins::default(), &[3]);
    cluster.succeed("topics create stranded -p 1 -r 1");
    cluster.crash_broker(3);
    cluster.start_broker(2);
    assert!(wait_until(|| cluster.image().broker(NodeId(3)).unwrap().fenced));
    cluster.succeed("topics create orders -p 6 -r 1");
    cluster.succeed("configs --cluster --set quorate.balancer.replace.after.ms=1000");

    cluster.start_broker(4);
    cluster.start_broker(5);
    let _run = cluster.start_continuous("--controllers --replace-after 1");
    let counts = || [2, 3, 4, 5].map(|id| cluster.image().drain_progress(NodeId(id)).replicas);
    assert!(wait_until(|| counts() == [2, 1, 2, 2]), "{}", cluster.continuous_output());
}

#[test]
fn health_says_what_will_happen_to_the_replicas_of_a_broker_that_is_down() {
    let mut cluster = EmbeddedBrokers::start(Plugins::default(), &[2, 3]);
    cluster.succeed("topics create orders -p 2 -r 2");
    cluster.crash_broker(3);
    let expect = |text: &str| {
        assert!(
            wait_until(|| cluster.run("health").1.contains(text)),
            "{:?}",
            cluster.run("health")
        );
    };
    expect("Broker 3 is down, and has 2 replicas. The repair is off");

    cluster.succeed("configs --cluster --set quorate.balancer.replace.after.ms=1499000");
    expect("Their repair begins in 24 minutes, and `quorate brokers drain 3` begins it now.");

    cluster.succeed("configs --cluster --set quorate.balancer.replace.after.ms=1000");
    expect("- 2 replicas cannot leave broker 3, because the repair waits for another broker");
}

#[test]
fn a_drain_without_a_receiver_is_a_problem_and_no_demotion_ends_it() {
    let mut cluster = EmbeddedBrokers::start(Plugins::default(), &[2, 3]);
    cluster.succeed("topics create orders -p 2 -r 2");
    cluster.succeed("configs --cluster --set quorate.balancer.replace.after.ms=3600000");

    for command in ["brokers drain 3", "health"] {
        let (code, text) = cluster.run(command);
        assert!(code == 1 && text.contains("2 replicas cannot leave broker 3"), "{text}");
    }
    let (code, text) = cluster.run("brokers demote 3");
    assert!(code == 1 && text.contains("quorate brokers restore 3"), "{text}");

    cluster.start_broker(4);
    cluster.succeed("brokers drain 3");
    cluster.wait_for_counts([(2, 2), (3, 0), (4, 2)]);
    assert!(wait_until(|| cluster.run("health").0 == 0));
}

#[test]
fn health_names_an_empty_broker_and_a_continuous_run_leaves_the_rebalancing_to_the_controller() {
    let mut cluster = EmbeddedBrokers::start(Plugins::default(), &[2]);
    cluster.succeed("topics create orders -p 4 -r 1");
    cluster.start_broker(3);
    let text = cluster.succeed("health");
    let note = "Broker(s) 3 have no replicas. To fill them, run `quorate rebalance`, or set quorate.balancer.rebalance.enable";
    assert!(text.contains(note), "{text}");

    cluster.succeed("configs --cluster --set quorate.balancer.replace.after.ms=3600000");
    cluster.succeed("configs --cluster --set quorate.balancer.rebalance.enable=true");
    let _run = cluster.start_continuous("--controllers");
    cluster.wait_for_output("waiting for the controller");

    let has_countdown =
        || cluster.succeed("health").contains("Broker 3 has no replicas. It is filled in ");
    assert!(wait_until(has_countdown), "{}", cluster.succeed("health"));
    assert_eq!(cluster.image().drain_progress(NodeId(3)).replicas, 0);
}
