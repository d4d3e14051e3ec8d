//! Three controllers in separate processes, from formatting to SIGTERM.
#![allow(clippy::disallowed_methods)] // It waits for processes.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::time::{Duration, Instant};

use quorate::types::{Endpoint, NodeId};
use quorate::{BrokerSpec, FormatOptions};
use quorate_node::io::Address;
use quorate_runtime::Clock;
use quorate_test_support::DatalessBroker;
use serde_json::Value;

use crate::process::{run_quorate, wait_until};
use crate::process_cluster::{CLUSTER_ID, ProcessCluster};

#[test]
fn three_controllers_elect_a_leader_and_survive_its_loss() {
    let mut cluster = ProcessCluster::new(false);
    (1..=3).for_each(|id| cluster.start(id));
    let status = cluster.status();
    let leader = usize::try_from(status["leaderId"].as_u64().unwrap()).unwrap();
    assert!((1..=3).contains(&leader), "{status}");
    assert_eq!(status["clusterId"], CLUSTER_ID);
    assert_eq!(status["voters"].as_array().unwrap().len(), 3);
    assert_eq!(status["voters"][0]["directoryId"], "MvDxzVmcRsaTz33bUuRU6A");

    let (code, printed, _) = cluster.run(&["quorum", "replication"]);
    assert_eq!(code, Some(0));
    assert_eq!(printed.lines().count(), 4, "{printed}");
    assert_eq!(printed.matches("Leader").count(), 1, "{printed}");
    assert!(wait_until(|| cluster.run(&["quorum", "status"]).0 == Some(0)), "{}", cluster.logs());
    let (_, printed, _) = cluster.run(&["quorum", "status"]);
    assert!(printed.contains(&format!("LeaderId:              {leader}\n")), "{printed}");

    // Without brokers, no topic can be created.
    let (code, _, errors) = cluster.run(&["topics", "create", "orders"]);
    assert_eq!(code, Some(1));
    assert!(errors.contains("orders: ") && errors.contains("REPLICATION_FACTOR"), "{errors}");
    let (code, printed, _) = cluster.run(&["topics", "delete", "orders", "--json"]);
    assert_eq!(code, Some(1));
    let outcomes: Value = serde_json::from_str(&printed).unwrap();
    assert!(outcomes[0]["error"].as_str().unwrap().contains("UNKNOWN_TOPIC"), "{printed}");
    let (code, _, _) = cluster.run(&["topics", "delete", "orders", "--if-exists"]);
    assert_eq!(code, Some(0));
    let (code, printed, errors) = cluster.run(&["topics", "list"]);
    assert_eq!((code, &*printed), (Some(0), ""), "{errors}");

    // The address of a controller instead of a broker is reported at once.
    let address = format!("localhost:{}", cluster.ports[0]);
    for command in [["quorum", "status"], ["topics", "list"]] {
        let arguments = [&command[..], &["--bootstrap-server", &address]].concat();
        let output = run_quorate(cluster.path(), &arguments);
        let errors = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1));
        assert!(errors.contains("is a controller; use --bootstrap-controller"), "{errors}");
    }

    // After SIGTERM to the leader another controller takes over.
    let shutdown = Instant::now();
    cluster.stop(leader);
    let took = shutdown.elapsed();
    assert!(took < Duration::from_secs(3), "{took:?}");
    let next = cluster.status();
    assert_ne!(next["leaderId"], status["leaderId"]);
    assert!(next["leaderEpoch"].as_i64() > status["leaderEpoch"].as_i64());
    cluster.start(leader);

    // The same after SIGKILL.
    let next = usize::try_from(next["leaderId"].as_u64().unwrap()).unwrap();
    cluster.process_mut(next).kill();
    let last = cluster.status();
    assert_ne!(last["leaderId"].as_u64(), u64::try_from(next).ok());
    for id in (1..=3).filter(|id| *id != next) {
        cluster.stop(id);
    }
    let log = fs::read_to_string(cluster.log_file(leader)).unwrap();
    let lines = log.lines().map(serde_json::from_str::<Value>);
    let events: Vec<Value> = lines.map(|line| line.expect("every line is JSON")).collect();
    assert!(events.iter().any(|line| line["event"] == "active"), "{log}");
    assert_eq!(events.last().unwrap()["message"], "stopped", "{log}");
}

#[test]
fn a_controller_is_added_to_the_voters_and_removed() {
    let mut cluster = ProcessCluster::new(false);
    (1..=3).for_each(|id| cluster.start(id));
    cluster.start_observer("");

    // It can become a voter once it has caught up.
    let add = ["quorum", "add", "--config", "c4.properties"];
    let until = Instant::now() + Duration::from_secs(20);
    let (mut code, mut printed, mut errors) = cluster.run(&add);
    while code != Some(0) && Instant::now() < until {
        (code, printed, errors) = cluster.run(&add);
    }
    assert_eq!(code, Some(0), "{errors}{}", cluster.logs());
    assert_eq!(printed, "voter 4 added\n");
    let voters = cluster.status()["voters"].as_array().unwrap().clone();
    assert_eq!(voters.len(), 4);
    let directory = voters[3]["directoryId"].as_str().unwrap();
    let remove = ["quorum", "remove", "--id", "4", "--directory-id", directory];
    let as_json = [&remove[..], &["--json"]].concat();
    let (code, printed, errors) = cluster.run(&as_json);
    assert_eq!(code, Some(0), "{errors}");
    let removed: Value = serde_json::from_str(&printed).unwrap();
    assert_eq!(
        (&removed["directoryId"], &removed["outcome"]),
        (&voters[3]["directoryId"], &"removed".into())
    );
    assert_eq!(cluster.status()["voters"].as_array().unwrap().len(), 3);
    let (code, _, errors) = cluster.run(&remove);
    assert_eq!(code, Some(1));
    assert!(errors.contains("VOTER_NOT_FOUND"), "{errors}");
    let (code, printed, _) = cluster.run(&as_json);
    assert_eq!(code, Some(1));
    assert!(printed.contains("VOTER_NOT_FOUND"), "{printed}");
    for id in 1..=4 {
        cluster.stop(id);
    }
}

#[test]
fn a_removal_that_would_cost_the_quorum_is_rejected() {
    let mut cluster = ProcessCluster::new(false);
    (1..=3).for_each(|id| cluster.start(id));
    let until = Instant::now() + Duration::from_secs(20);
    let mut status = cluster.status();
    while status["maxFollowerLag"] != 0 && Instant::now() < until {
        status = cluster.status();
    }
    let followers: Vec<usize> = (1..=3).filter(|id| status["leaderId"] != *id).collect();
    let healthy = followers[0];
    let dead = followers[1];
    cluster.process_mut(dead).kill();
    let remove = |id: usize| {
        let directory = status["voters"][id - 1]["directoryId"].as_str().unwrap();
        cluster.run(&["quorum", "remove", "--id", &id.to_string(), "--directory-id", directory])
    };

    let (code, _, errors) = remove(healthy);
    assert_eq!(code, Some(1));
    assert!(errors.contains(&format!("voter {healthy} was not removed: ")), "{errors}");
    assert!(errors.contains(&format!("no fetch came from voter {dead} ")), "{errors}");
    assert_eq!(cluster.status()["voters"].as_array().unwrap().len(), 3);

    let (code, _, errors) = remove(dead);
    assert_eq!(code, Some(0), "{errors}");
}

#[test]
fn topics_are_managed_through_a_broker() {
    let mut cluster = ProcessCluster::new(false);
    (1..=3).for_each(|id| cluster.start(id));
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let broker = start_broker(&cluster, 5, &runtime);
    let server = broker.address().to_string();
    let topics = |arguments: &[&str]| {
        let mut all = vec!["topics"];
        all.extend(arguments);
        all.extend(["--bootstrap-server", &server]);
        let output = run_quorate(cluster.path(), &all);
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (output.status.code(), text(output.stdout), text(output.stderr))
    };
    // Rejected until the broker is unfenced.
    let create = ["create", "orders", "audit", "-p", "3", "-r", "1", "-c", "retention.ms=1000"];
    let until = Instant::now() + Duration::from_secs(20);
    let mut created = topics(&create);
    while created.0 != Some(0) && Instant::now() < until {
        created = topics(&create);
    }
    assert_eq!(created.0, Some(0), "{created:?}\n{}", cluster.logs());
    assert_eq!(
        created.1,
        "orders created, replication factor 1\naudit created, replication factor 1\n"
    );
    assert!(topics(&create).2.contains("TOPIC_ALREADY_EXISTS"));
    assert_eq!(topics(&["create", "orders", "-r", "1", "--if-not-exists"]).0, Some(0));
    // The default number of partitions is an override on the command line.
    let (code, printed, _) =
        topics(&["create", "by-default", "-r", "1", "--validate-only", "--json"]);
    assert_eq!(code, Some(0));
    assert_eq!(serde_json::from_str::<Value>(&printed).unwrap()[0]["replicationFactor"], 1);

    let wait_for_topics = |names: &[&str]| {
        let until = Instant::now() + Duration::from_secs(20);
        loop {
            // The broker applies a change a little later than the controllers.
            let (_, printed, _) = topics(&["list"]);
            if printed.lines().eq(names.iter().copied()) {
                return;
            }
            assert!(Instant::now() < until, "{names:?}\n{printed}");
        }
    };
    wait_for_topics(&["audit", "orders"]);
    let (code, printed, _) = topics(&["describe", "orders", "--json"]);
    assert_eq!(code, Some(0));
    let described: Value = serde_json::from_str(&printed).unwrap();
    assert_eq!(described[0]["partitions"].as_array().unwrap().len(), 3);
    assert_eq!(described[0]["partitions"][2]["isr"], serde_json::json!([5]));
    let (code, printed, errors) = topics(&["describe", "audit", "missing"]);
    assert_eq!(code, Some(1));
    assert!(printed.starts_with("audit  id ") && errors.contains("missing: UNKNOWN_TOPIC"));
    let status = ["quorum", "status", "--bootstrap-controller", &server];
    let output = run_quorate(cluster.path(), &status);
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(errors.contains("is a broker; use --bootstrap-server"), "{errors}");
    assert_eq!(topics(&["delete", "orders"]).1, "orders deleted\n");
    wait_for_topics(&["audit"]);
    broker.crash();
}

/// Starts a broker in this process.
pub fn start_broker(
    cluster: &ProcessCluster,
    id: i32,
    runtime: &tokio::runtime::Runtime,
) -> DatalessBroker {
    start_broker_with(cluster, id, runtime, |spec| spec)
}

pub fn start_broker_with(
    cluster: &ProcessCluster,
    id: i32,
    runtime: &tokio::runtime::Runtime,
    configure: impl FnOnce(BrokerSpec) -> BrokerSpec,
) -> DatalessBroker {
    let clock = Clock::new();
    let path = cluster.path().join(format!("broker-{id}"));
    let node = NodeId(id);
    let directory = FormatOptions::new(path.clone(), CLUSTER_ID, node);
    directory.format(clock.now().wall).unwrap();
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let endpoint = Endpoint {
        name: "PLAINTEXT".into(),
        host: "127.0.0.1".into(),
        port: listener.local_addr().unwrap().port(),
    };
    let ports = cluster.ports.iter();
    let bootstrap = ports.map(|port| Address::new("localhost", *port)).collect();
    let spec =
        BrokerSpec::formatted(node, CLUSTER_ID, path, bootstrap).with_listener(endpoint, listener);
    runtime.block_on(DatalessBroker::start(configure(spec))).unwrap()
}

#[test]
fn a_controller_joins_automatically_if_it_is_enabled() {
    let mut cluster = ProcessCluster::new(false);
    (1..=3).for_each(|id| cluster.start(id));
    cluster.start_observer("controller.quorum.auto.join.enable=true\n");
    let voters = |cluster: &ProcessCluster| cluster.status()["voters"].as_array().unwrap().len();
    let until = Instant::now() + Duration::from_secs(30);
    while voters(&cluster) < 4 && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(200));
    }
    assert_eq!(voters(&cluster), 4, "{}", cluster.logs());
}

#[test]
fn a_command_with_a_short_timeout_passes_a_frozen_controller() {
    let mut cluster = ProcessCluster::new(false);
    (1..=3).for_each(|id| cluster.start(id));
    let status = || cluster.run(&["quorum", "status", "--json", "--timeout", "1"]);
    assert!(wait_until(|| status().0 == Some(0)), "{}", cluster.logs());

    // It is the first in the list.
    cluster.process(1).signal("STOP");
    let names_other_leader = || {
        let status: Value = serde_json::from_str(&status().1).unwrap_or_default();
        status["leaderId"] == 2 || status["leaderId"] == 3
    };
    assert!(wait_until(names_other_leader), "{:?}", status());
}

#[test]
fn a_static_quorum_starts() {
    let mut cluster = ProcessCluster::new(true);
    (1..=3).for_each(|id| cluster.start(id));
    let status = cluster.status();
    assert_eq!(status["voters"].as_array().unwrap().len(), 3);

    // Kafka's tools do not get the directories of static voters. Ours do, once the voters have
    // reported them.
    let has_directory = |(id, voter): (i32, &Value)| {
        let meta = fs::read_to_string(cluster.path().join(format!("data-{id}/meta.properties")));
        voter["directoryId"].as_str().is_some_and(|directory| meta.unwrap().contains(directory))
    };
    let has_all = || (1..).zip(cluster.status()["voters"].as_array().unwrap()).all(has_directory);
    assert!(wait_until(has_all), "{}", cluster.status());

    let segment = cluster.path().join("data-1/__cluster_metadata-0/00000000000000000000.log");
    for id in 1..=3 {
        cluster.stop(id);
    }
    let dump = run_quorate(cluster.path(), &["dump", segment.to_str().unwrap()]);
    assert!(dump.status.success());
    assert!(String::from_utf8(dump.stdout).unwrap().contains("FEATURE_LEVEL_RECORD"));
}

#[test]
fn tools_authenticate_over_tls_and_certificates_are_reloaded() {
    const TLS_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/tls");
    const MODULE: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
    let trust = format!("ssl.truststore.type=PEM\nssl.truststore.location={TLS_DIR}/ca.pem\n");
    let mut cluster = ProcessCluster::new(false);
    fs::copy(format!("{TLS_DIR}/server.pem"), cluster.path().join("server.pem")).unwrap();
    for id in 1..=3 {
        let file = cluster.path().join(format!("c{id}.properties"));
        let text = fs::read_to_string(&file).unwrap();
        let security = format!(
            "listener.security.protocol.map=CONTROLLER:SASL_SSL\n{trust}\
             ssl.keystore.type=PEM\nssl.keystore.location=server.pem\n\
             sasl.enabled.mechanisms=PLAIN\nsasl.mechanism.controller.protocol=PLAIN\n\
             listener.name.controller.plain.sasl.jaas.config={MODULE} username=\"quorum\" \
             password=\"quorum-secret\" user_quorum=\"quorum-secret\" user_admin=\"admin-secret\";\n"
        );
        fs::write(file, text + &security).unwrap();
        cluster.start(id);
    }
    let status = |password: &str| {
        let text = format!(
            "security.protocol=SASL_SSL\n{trust}sasl.mechanism=PLAIN\n\
             sasl.jaas.config={MODULE} username=\"admin\" password=\"{password}\";\n"
        );
        fs::write(cluster.path().join("admin.properties"), text).unwrap();
        let config = ["--command-config", "admin.properties"];
        cluster.run(&[&["quorum", "status", "--json"], &config[..]].concat())
    };
    assert!(wait_until(|| status("admin-secret").0 == Some(0)), "{}", cluster.logs());
    let (code, printed, errors) = status("admin-secret");
    assert_eq!(code, Some(0), "{errors}{}", cluster.logs());
    let status_json: Value = serde_json::from_str(&printed).unwrap();
    assert_eq!(status_json["voters"].as_array().unwrap().len(), 3);

    // The certificate is valid for a hundred years.
    let health = |days| {
        cluster.run(&["health", "--command-config", "admin.properties", "--certificate-days", days])
    };
    assert!(wait_until(|| health("14").0 == Some(0)), "{:?}", health("14"));
    let (code, printed, _) = health("40000");
    assert_eq!((code, printed.matches(" expires in ").count()), (Some(1), 3), "{printed}");

    let (code, _, errors) = status("wrong");
    assert_eq!(code, Some(1));
    assert!(errors.contains("SASL_AUTHENTICATION_FAILED"), "{errors}");
    let (code, _, errors) = cluster.run(&["quorum", "status", "--timeout", "1"]);
    assert_eq!(code, Some(1), "authentication is required: {errors}");

    // SIGHUP reloads the certificates. Invalid ones are reported, and the old ones stay in use.
    for (certificate, expected) in [
        ("ca.pem", "the certificates are unchanged: c1.properties:"),
        ("server.pem", "reloaded the certificates of 1 listeners"),
    ] {
        let from = Path::new(TLS_DIR).join(certificate);
        fs::copy(from, cluster.path().join("server.pem")).unwrap();
        cluster.process(1).signal("HUP");
        let is_logged = cluster.process(1).wait_for_log(expected);
        assert!(is_logged, "{expected}\n{}", cluster.logs());
        assert_eq!(status("admin-secret").0, Some(0), "{}", cluster.logs());
    }

    // A changed file needs no signal. This certificate is not valid for the host name.
    let elsewhere = format!("{TLS_DIR}/../../../../quorate-runtime/tests/data/tls/elsewhere.pem");
    fs::copy(elsewhere, cluster.path().join("server.pem")).unwrap();
    let rejections = || health("14").1.matches("which needs ssl.allow.dn.changes=true").count();
    assert!(wait_until(|| rejections() == 3), "{:?}\n{}", health("14"), cluster.logs());
    let without_first =
        || cluster.run(&["health", "--command-config", "admin.properties", "--without", "1"]);
    let (code, printed, _) = without_first();
    assert_eq!((code, printed.matches(" rejects its ").count()), (Some(1), 1), "{printed}");

    // The previous file ends the problem.
    let rejected = fs::read(cluster.path().join("server.pem")).unwrap();
    fs::copy(Path::new(TLS_DIR).join("server.pem"), cluster.path().join("server.pem")).unwrap();
    assert!(wait_until(|| without_first().0 == Some(0)), "{:?}", without_first());

    // The settings that allow other names need no restart. The host name may go only if peers do
    // not verify it.
    fs::write(cluster.path().join("server.pem"), rejected).unwrap();
    for id in 1..=3 {
        let file = cluster.path().join(format!("c{id}.properties"));
        let text = fs::read_to_string(&file).unwrap();
        let any_names = "ssl.allow.dn.changes=true\nssl.allow.san.changes=true\n\
            ssl.endpoint.identification.algorithm=\n";
        fs::write(file, text + any_names).unwrap();

        let reloads = || cluster.process(id).log().matches("SIGHUP: reloaded").count();
        let before = reloads();
        cluster.process(id).signal("HUP");
        assert!(wait_until(|| reloads() > before), "{}", cluster.logs());
    }
    let config = ["--command-config", "admin.properties", "--timeout", "1"];
    let (code, _, errors) = cluster.run(&[&["quorum", "status"], &config[..]].concat());
    assert_eq!(code, Some(1), "the new certificate is presented: {errors}");
}

#[test]
fn a_failed_start_reports_the_reason() {
    let cluster = ProcessCluster::new(false);
    let start = |arguments: &[&str]| {
        let mut all = vec!["start", "c1.properties"];
        all.extend(arguments);
        let output = run_quorate(cluster.path(), &all);
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    for (setting, expected) in [
        ("process.roles=broker", "quorate can only be a controller"),
        ("num.partitions=0", "--override: num.partitions=0: must be a whole number from 1"),
        ("log.dirs=elsewhere", "elsewhere"),
        ("node.id=2", "node.id"),
    ] {
        let (code, text) = start(&["--override", setting]);
        assert_eq!(code, Some(1), "{setting}: {text}");
        assert!(text.contains(expected), "{setting}: {text}");
    }
    let port_in_use = TcpListener::bind(("localhost", cluster.ports[0])).unwrap();
    let (code, text) = start(&[]);
    assert_eq!(code, Some(1), "{text}");
    assert!(text.contains("cannot listen on localhost"), "{text}");
    drop(port_in_use);
}

#[test]
fn unreachable_controllers_are_reported_after_the_timeout() {
    let cluster = ProcessCluster::new(false);
    let server = format!("localhost:{}", cluster.ports[0]);
    let output = run_quorate(
        cluster.path(),
        &["quorum", "status", "--bootstrap-controller", &server, "--timeout", "1"],
    );
    assert_eq!(output.status.code(), Some(1));
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(errors.contains("no response within 1 s"), "{errors}");
    let output = run_quorate(cluster.path(), &["quorum", "status"]);
    assert_eq!(output.status.code(), Some(2));
}
