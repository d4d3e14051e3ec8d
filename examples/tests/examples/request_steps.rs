//! The steps that the nodes log for a request, and the timelines of `cluster --explain`.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use quorate_client::ConnectionConfig;
use quorate_client::blocking::Connection;
use quorate_protocol::messages::alter_user_scram_credentials::ScramCredentialUpsertion;
use quorate_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate_protocol::messages::{
    AlterUserScramCredentialsRequest, IncrementalAlterConfigsRequest, RenewDelegationTokenRequest,
};
use serde_json::Value;

use crate::common::{ChildGuard, TIMEOUT, program, signal};

/// Finds steps in this order. Each is given as the kind of node, the step, and a part of the
/// message.
#[track_caller]
fn find_in_order<'a, const N: usize>(
    lines: &'a [Value],
    timeline: &str,
    expected: [(&str, &str, &str); N],
) -> [&'a Value; N] {
    let contains = |field: &Value, part| field.as_str().unwrap().contains(part);
    let mut remaining = lines.iter().filter(|line| line["timeline"] == timeline);
    expected.map(|(node, step, text)| {
        let found = remaining.find(|line| {
            contains(&line["node"], node)
                && line["step"] == step
                && contains(&line["message"], text)
        });
        found.unwrap_or_else(|| panic!("{timeline}: no \"{node} {step} {text}\" in {lines:#?}"))
    })
}

#[test]
fn the_timelines_show_each_step_in_order() {
    let output = Command::new(program("cluster")).args(["--explain", "--json"]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = output.stdout.lines().map(|line| serde_json::from_str(&line.unwrap()).unwrap());
    let lines: Vec<Value> = lines.collect();

    let start = [
        ("controller", "received", "BrokerRegistration"),
        ("controller", "decided", "broker 6 is registered"),
        ("broker-6", "published", ""),
        ("controller", "decided", "from Fenced to Unfenced"),
        ("broker-6", "entered", "Running"),
    ];
    find_in_order(&lines, "A broker starts", start);

    let creation = [
        ("broker-6", "forwarded", "CreateTopics"),
        ("controller", "received", "CreateTopics"),
        ("controller", "queued", ""),
        ("controller", "placed", "orders"),
        ("controller", "appended", ""),
        ("controller", "fetched", ""),
        ("controller", "committed", ""),
        ("controller", "applied", ""),
        ("controller", "published", ""),
        ("controller", "answered", "CreateTopics"),
        ("broker-6", "answered", "CreateTopics"),
    ];
    let [_, received, queued, _, appended, fetched, committed, applied, published, answered, _] =
        find_in_order(&lines, "A client creates a topic", creation);
    let on_broker = ["fetched", "committed", "applied", "published"].map(|it| ("broker-6", it, ""));
    let on_broker = find_in_order(&lines, "A client creates a topic", on_broker);

    // The command id and the offsets link the steps.
    assert_ne!(fetched["node"], appended["node"]);
    for step in [queued, appended, answered] {
        assert_eq!(step["command"].as_u64().unwrap(), received["command"]);
    }
    for step in [fetched, committed, applied, published].into_iter().chain(on_broker) {
        assert!(step["end"].as_i64().unwrap() >= appended["end"].as_i64().unwrap(), "{step}");
    }

    let shutdown = [
        ("broker-6", "entered", "PendingControlledShutdown"),
        ("controller", "decided", "from Unfenced to ControlledShutdown"),
        ("controller", "decided", "from ControlledShutdown to ShutdownNow"),
        ("broker-6", "entered", "ShuttingDown"),
    ];
    find_in_order(&lines, "A broker shuts down", shutdown);
}

/// It has the length of a salted password of SCRAM-SHA-256.
const SECRET: &str = "swordfish-swordfish-swordfish-32";

/// Sends the secret as a credential, a password, an invalid configuration value and a token.
fn send_secrets(broker: &Connection, controller: &Connection) {
    let upsertions = vec![ScramCredentialUpsertion {
        name: "alice".into(),
        mechanism: 1,
        iterations: 4096,
        salt: SECRET.into(),
        salted_password: SECRET.into(),
        ..Default::default()
    }];
    let request = AlterUserScramCredentialsRequest { upsertions, ..Default::default() };
    assert!(broker.send(&request).unwrap().results[0].error_code.is_none());

    for name in ["listener.name.external.ssl.key.password", "log.retention.ms"] {
        let value = Some(SECRET.into());
        let resources = vec![AlterConfigsResource {
            resource_type: 4,
            resource_name: "2".into(),
            configs: vec![AlterableConfig { name: name.into(), value, ..Default::default() }],
            ..Default::default()
        }];
        broker.send(&IncrementalAlterConfigsRequest { resources, ..Default::default() }).unwrap();
    }

    // A broker does not forward this request for an anonymous client.
    controller
        .send(&RenewDelegationTokenRequest { hmac: SECRET.into(), ..Default::default() })
        .unwrap();
}

#[test]
fn no_secret_is_logged_at_any_level() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("stderr");
    let mut command = Command::new(program("cluster"));
    command.args(["--json", "--controllers", "1", "--brokers", "1", "--data-dir"]);
    command.arg(directory.path().join("data")).env("RUST_LOG", "trace").env("NO_COLOR", "1");
    command.stdout(Stdio::piped()).stderr(File::create(&path).unwrap());
    let mut cluster = ChildGuard(command.spawn().unwrap());

    let lines = BufReader::new(cluster.0.stdout.take().unwrap()).lines();
    let mut events = lines.map(|line| serde_json::from_str::<Value>(&line.unwrap()).unwrap());
    let ready = events.find(|event| event["event"] == "ready").expect("the cluster starts");
    let config = ConnectionConfig::with_timeout(TIMEOUT);
    let connect = |address: &Value| Connection::open(address.as_str().unwrap(), &config).unwrap();
    send_secrets(&connect(&ready["bootstrap"]), &connect(&ready["controllers"][0]));

    // Audit lines are written in the background, so a kill could lose them.
    signal(cluster.0.id(), "TERM");
    cluster.0.wait().unwrap();

    let log = fs::read_to_string(path).unwrap();
    assert!(log.contains("AlterUserScramCredentials to the active controller"), "{log}");
    for api in ["AlterUserScramCredentials", "IncrementalAlterConfigs", "RenewDelegationToken"] {
        assert!(log.contains(&format!("request={api} resource=")), "{api}: {log}");
        assert!(log.contains(&format!("{api} (command")), "{api}: {log}");
    }

    // As text, as a list of bytes, in hexadecimal and in base64.
    for form in ["swordfish", "115, 119, 111, 114", "73776f7264", "c3dvcmRmaXNo"] {
        assert_eq!(log.lines().find(|line| line.contains(form)), None);
    }
}
