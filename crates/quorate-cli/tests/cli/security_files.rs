//! A quorum and its tools with the files of a Kafka site: JKS stores, principal mapping rules and a
//! JAAS file.

use std::fs;
use std::net::TcpStream;
use std::process::Command;

use crate::environment::Containers;
use crate::process::{Process, run_quorate, wait_until};
use crate::process_cluster::ProcessCluster;

const TLS_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../quorate-runtime/tests/data/tls");

fn stores(key: &str) -> String {
    format!(
        "ssl.keystore.type=PEM\nssl.keystore.location={TLS_DIR}/{key}\nssl.truststore.location={TLS_DIR}/trust.jks\n"
    )
}

fn append_settings(cluster: &ProcessCluster, id: usize, settings: &str) {
    let file = cluster.path().join(format!("c{id}.properties"));
    fs::write(&file, fs::read_to_string(&file).unwrap() + settings).unwrap();
}

#[test]
fn mapping_rules_decide_who_is_a_super_user() {
    let mut cluster = ProcessCluster::new(false);
    let settings = "listener.security.protocol.map=CONTROLLER:SSL\nssl.client.auth=required\n\
        ssl.principal.mapping.rules=RULE:^CN=(.*),O=quorate$/$1/U\nsuper.users=User:LOCALHOST\n\
        authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n";
    for id in 1..=3 {
        append_settings(&cluster, id, &(stores("server.pem") + settings));
        cluster.start(id);
    }
    let status = |key: &str| {
        fs::write(cluster.path().join("client"), stores(key) + "security.protocol=SSL").unwrap();
        cluster.run(&["quorum", "status", "--command-config", "client", "--timeout", "1"])
    };

    assert!(wait_until(|| status("server.pem").0 == Some(0)), "{}", cluster.logs());
    assert!(wait_until(|| status("elsewhere.pem").2.contains("CLUSTER_AUTHORIZATION_FAILED")));
    assert_eq!(status("alice.pem").0, Some(1));
    assert!(wait_until(|| cluster.logs().contains("no rule of ssl.principal.mapping.rules")));
}

#[test]
fn controllers_and_tools_log_in_with_the_jaas_file_in_kafka_opts() {
    const MODULE: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
    let directory = tempfile::tempdir().unwrap();
    let sections = format!(
        "KafkaServer {{ {MODULE} username=node password=one user_node=one user_admin=two; }};\n\
         KafkaClient {{ {MODULE} username=admin password=two; }};\n"
    );
    fs::write(directory.path().join("jaas.conf"), sections).unwrap();
    fs::write(
        directory.path().join("client"),
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN",
    )
    .unwrap();

    let containers = Containers::new(&directory);
    let command = |id, arguments: &[&str]| -> Command {
        let mut command = containers.command(id, arguments);
        command
            .current_dir(&directory)
            .env("KAFKA_OPTS", "-Djava.security.auth.login.config=jaas.conf")
            .env("KAFKA_LISTENER_SECURITY_PROTOCOL_MAP", "CONTROLLER:SASL_PLAINTEXT")
            .env("KAFKA_SASL_ENABLED_MECHANISMS", "PLAIN")
            .env("KAFKA_SASL_MECHANISM_CONTROLLER_PROTOCOL", "PLAIN");
        command
    };
    let log = directory.path().join("log");
    let processes =
        [1, 2, 3].map(|id| Process::spawn_with_log(&mut command(id, &["start"]), log.clone()));

    let address = format!("localhost:{}", containers.ports[0]);
    let mut status = command(1, &["quorum", "status", "--command-config", "client"]);
    status.args(["--bootstrap-controller", &address]);
    assert!(wait_until(|| status.output().unwrap().status.success()), "{}", processes[0].log());
}

#[test]
fn info_fails_if_the_controller_cannot_connect_to_itself() {
    let cluster = ProcessCluster::new(false);
    append_settings(
        &cluster,
        1,
        "listener.security.protocol.map=CONTROLLER:SSL\nssl.client.auth=required\n",
    );
    for (key, code, expected) in [
        ("server.pem", 0, "Found metadata"),
        ("server-only.pem", 1, "lacks the extended key usage clientAuth"),
        ("elsewhere.pem", 1, "not valid for the host"),
    ] {
        append_settings(&cluster, 1, &stores(key));
        let output = run_quorate(cluster.path(), &["info", "--config", "c1.properties"]);
        let printed = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.code() == Some(code) && printed.contains(expected), "{printed}");
    }
}

#[test]
fn stores_are_reloaded_after_the_jaas_file_is_removed() {
    let cluster = ProcessCluster::new(false);
    let jaas = cluster.path().join("jaas.conf");
    let section = "KafkaServer { org.apache.kafka.common.security.plain.PlainLoginModule required \
        username=node password=one user_node=one; };";
    fs::write(&jaas, section).unwrap();
    let key = fs::read_to_string(format!("{TLS_DIR}/server.pem")).unwrap();
    fs::write(cluster.path().join("key.pem"), &key).unwrap();
    let settings = "listener.security.protocol.map=CONTROLLER:SASL_SSL\nssl.keystore.location=key.pem\n\
        sasl.enabled.mechanisms=PLAIN\nsasl.mechanism.controller.protocol=PLAIN\n";
    append_settings(&cluster, 1, &(stores("server.pem") + settings));

    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(["start", "c1.properties"]).current_dir(cluster.path());
    command.env("KAFKA_OPTS", "-Djava.security.auth.login.config=jaas.conf");
    let process = Process::spawn_with_log(&mut command, cluster.path().join("log"));
    assert!(wait_until(|| TcpStream::connect(("localhost", cluster.ports[0])).is_ok()));

    fs::remove_file(jaas).unwrap();
    fs::write(cluster.path().join("key.pem"), key + "\n").unwrap();
    assert!(process.wait_for_log("new connections use"), "{}", process.log());
}
