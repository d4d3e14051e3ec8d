//! The audit lines of a controller's process, and protected topics.

use std::fs;

use quorate::client::ConnectionConfig;
use quorate::client::blocking::Connection;
use quorate::protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate::protocol::messages::{IncrementalAlterConfigsRequest, UnregisterBrokerRequest};
use serde_json::Value;

use crate::cluster::start_broker;
use crate::process::{TIMEOUT, run_quorate, wait_until};
use crate::process_cluster::ProcessCluster;

pub fn add_settings(cluster: &ProcessCluster, settings: &str) {
    for id in 1..=3 {
        let file = cluster.path().join(format!("c{id}.properties"));
        fs::write(&file, fs::read_to_string(&file).unwrap() + settings).unwrap();
    }
}

/// The complete lines of all controllers with this `event`.
fn events(cluster: &ProcessCluster, event: &str) -> Vec<Value> {
    let logs = cluster.logs();
    let lines = logs.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.filter(|line| line["event"] == event).collect()
}

fn connect(cluster: &ProcessCluster, id: usize) -> Connection {
    let address = format!("localhost:{}", cluster.ports[id - 1]);
    let config = ConnectionConfig::with_timeout(TIMEOUT);
    let mut connection = None;
    let is_open = wait_until(|| {
        connection = Connection::open(&address, &config).ok();
        connection.is_some()
    });
    assert!(is_open, "{}", cluster.logs());
    connection.unwrap()
}

#[test]
fn deletions_through_a_broker_are_logged_and_protected_topics_stay() {
    let mut cluster = ProcessCluster::new(false);
    add_settings(
        &cluster,
        "quorate.protected.topics=orders|prod-.*\ndefault.replication.factor=1\n",
    );
    (1..=3).for_each(|id| cluster.start(id));
    assert!(cluster.process(1).wait_for_log("expression orders|prod-.* cannot be deleted"));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let broker = start_broker(&cluster, 5, &runtime);
    let address = broker.address().to_string();
    let topics = |command: &str, topic: &str| {
        run_quorate(cluster.path(), &["topics", command, topic, "--bootstrap-server", &address])
    };

    // The pattern must match the whole name.
    for (topic, result) in [("orders", "denied"), ("orders-old", "succeeded")] {
        assert!(wait_until(|| topics("create", topic).status.success()), "{}", cluster.logs());
        assert!(wait_until(|| topics("describe", topic).status.success()), "{}", cluster.logs());
        let deletion = topics("delete", topic);
        let errors = String::from_utf8(deletion.stderr).unwrap();
        assert_eq!(deletion.status.success(), result == "succeeded", "{errors}");
        assert_eq!(errors.contains("is protected by"), result == "denied", "{errors}");

        let is_expected = |line: &Value| {
            line["request"] == "DeleteTopics"
                && line["resource"] == format!("Topic:{topic}")
                && line["result"] == result
                && line["principal"] == "User:ANONYMOUS"
                && line["broker_host"].is_string()
        };
        let is_logged = wait_until(|| events(&cluster, "audit").iter().any(is_expected));
        assert!(is_logged, "{}", cluster.logs());
    }
}

#[test]
fn an_invalid_pattern_of_protected_topics_fails_the_start() {
    let cluster = ProcessCluster::new(false);
    for (pattern, expected) in [
        ("prod-(", "is invalid"),
        ("a)|(b", "is invalid"),
        ("a,b", "separate names with |"),
        (r#""orders|payments""#, "remove the quotes"),
        ("orders;payments", "no topic has ';' in its name"),
        ("payments*", "write payments.*"),
        (r"a\d*|b.*|prod-*|c", r"write a\d*|b.*|prod-.*|c"),
    ] {
        let setting = format!("quorate.protected.topics={pattern}");
        let output =
            run_quorate(cluster.path(), &["start", "c1.properties", "--override", &setting]);
        let errors = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1), "{errors}");
        assert!(errors.contains(&setting) && errors.contains(expected), "{errors}");
    }
}

#[test]
fn every_denial_of_a_flood_is_logged_or_counted() {
    let mut cluster = ProcessCluster::new(false);
    let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    add_settings(&cluster, &format!("authorizer.class.name={authorizer}\n"));
    cluster.start(1);
    let connection = connect(&cluster, 1);
    for _ in 0..500 {
        connection.send(&UnregisterBrokerRequest::default()).unwrap();
    }

    // No further request is needed for the count.
    let lines = |event| {
        events(&cluster, event).into_iter().filter(|line| line["request"] == "UnregisterBroker")
    };
    let counts = || {
        let suppressed = lines("audit_suppressed").map(|line| line["count"].as_u64().unwrap());
        (lines("audit").count() as u64, suppressed.sum::<u64>())
    };
    assert!(wait_until(|| matches!(counts(), (a, b) if a + b == 500)), "{:?}", counts());
    assert!(counts().1 > 0);
}

fn set_level(logger: &str, level: &str) -> IncrementalAlterConfigsRequest {
    let level =
        AlterableConfig { name: logger.into(), value: Some(level.into()), ..Default::default() };
    let loggers = AlterConfigsResource {
        resource_type: 8,
        resource_name: "1".into(),
        configs: vec![level],
        ..Default::default()
    };
    IncrementalAlterConfigsRequest { resources: vec![loggers], ..Default::default() }
}

#[test]
fn disabling_the_audit_logger_is_logged_and_hides_only_later_requests() {
    let mut cluster = ProcessCluster::new(false);
    cluster.start(1);
    let connection = connect(&cluster, 1);

    // A controller without a quorum changes nothing but levels, so these requests fail.
    for _ in 0..10 {
        connection.send(&set_level("quorate.audit", "INFO")).unwrap();
        connection.send(&set_level("earlier", "INFO")).unwrap();
        connection.send(&set_level("quorate.audit", "FATAL")).unwrap();
        connection.send(&set_level("later", "INFO")).unwrap();
    }

    cluster.stop(1);
    let lines = events(&cluster, "audit");
    let details: Vec<_> = lines.iter().map(|line| line["details"].as_str().unwrap()).collect();
    assert_eq!(details, ["set quorate.audit", "set earlier", "set quorate.audit"].repeat(10));
}
