//! Settings, ACLs and users, without Kafka's tools.

use std::io::Write;
use std::process::{Command, Stdio};

use quorate::client::ConnectionConfig;
use quorate::client::blocking::Connection;
use quorate::metadata::ConfigKind;
use quorate::metadata::authorizer::AuthorizerConfig;
use quorate::protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate::protocol::messages::{ApiVersionsRequest, IncrementalAlterConfigsRequest};
use quorate::sasl::ScramHash;
use quorate::types::ErrorCode;

use crate::audit::add_settings;
use crate::cluster::{start_broker, start_broker_with};
use crate::embedded_controller::EmbeddedController;
use crate::process::{CommandLine, run_quorate, wait_until};
use crate::process_cluster::ProcessCluster;

#[test]
fn an_acl_that_can_never_match_is_refused_before_it_is_sent() {
    let dir = tempfile::tempdir().unwrap();
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = server.local_addr().unwrap().to_string();
    for (principal, option, name, expected) in [
        (r#""User:bob""#, "--topic", "t", "no client has the principal"),
        ("User:'bob'", "--topic", "t", "no client has the principal"),
        ("\u{feff}User:bob", "--topic", "t", "no client has the principal"),
        ("User:bob\r", "--topic", "t", "no client has the principal"),
        ("User:", "--topic", "t", "no client has the principal"),
        ("User:bob,User:eve", "--topic", "t", "no client has the principal"),
        ("User:bob;User:eve", "--topic", "t", "no client has the principal"),
        ("User:bob,eve", "--topic", "t", "one principal"),
        ("User:bob;eve", "--topic", "t", "one principal"),
        (r#"User:bob""#, "--topic", "t", "one principal"),
        ("User:app-*", "--topic", "t", "User:*"),
        ("User:CN=bob, O=shop", "--topic", "t", "quorate acls principal"),
        ("User:bob", "--topic", r#""orders""#, "no topic matches"),
        ("User:bob", "--topic", "orders;payments", "no topic matches"),
        ("User:bob", "--topic", "orders|payments", "no topic matches"),
        ("User:bob", "--topic", "orders ", "no topic matches"),
        ("User:bob", "--topic-prefix", "^prod-", "no topic matches"),
        ("User:bob", "--group", "'app'", "no group matches"),
        ("User:bob", "--group-prefix", "\u{feff}app", "no group matches"),
        ("User:bob", "--transactional-id", "app ", "no transactional-id matches"),
    ] {
        let command = ["acls", "add", "--deny", "--operation", "All", "--timeout", "1"];
        let entry = ["--principal", principal, option, name, "--bootstrap-controller", &address];
        let output = run_quorate(dir.path(), &[&command[..], &entry].concat());
        let errors = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && errors.contains(expected), "{entry:?}: {errors}");
    }
}

/// The subjects of `billing.pem` and `unusual-subject.pem`, as OpenSSL 3.0 and keytool print them,
/// and as people then edit them.
const PRINTED_SUBJECTS: [&str; 29] = [
    "subject=C = GB, O = Example, CN = billing",
    "C = GB, O = Example, CN = billing",
    "C = GB,O = Example,CN = billing",
    "subject=C = GB,O = Example,CN = billing",
    "CN = billing",
    "Subject: C = GB, O = Example, CN = billing",
    "C=GB, O=Example, CN=billing",
    "C=GB; O=Example; CN=billing",
    "subject=/C=GB/O=Example/CN=billing",
    "/C=GB/O=Example/CN=billing",
    "/CN=billing",
    "C=GB/O=Example/CN=billing",
    "subject=CN=billing,O=Example,C=GB",
    "commonName=billing,organizationName=Example,countryName=GB",
    "2.5.4.3=billing,2.5.4.10=Example,2.5.4.6=GB",
    "2.5.4.3=#0c0762696c6c696e67",
    "CN=#0C0762696C6C696E67,O=#0C074578616D706C65,C=#13024742",
    "C=#13024742",
    "CN=billing, O=Example, C=GB",
    "Owner: CN=billing, O=Example, C=GB",
    "Owner: CN=billing,O=Example,C=GB",
    r"emailAddress=a@b.c,CN=J\C3\B6rg,serialNumber=7,O=Example\, Inc.,street=Main,C=GB",
    r"CN=J\C3\B6rg",
    "CN=billing,street=Main",
    "EMAILADDRESS=a@b.c,CN=Jörg",
    "1.2.840.113549.1.9.1=#16056140622E63,CN=Jörg",
    r#"CN=Jörg,O="Example, Inc.""#,
    "CN=Jörg,O=Example, Inc.",
    "CN=billing ,O=Example",
];

#[test]
fn a_subject_in_the_form_of_another_tool_is_refused_without_a_guess() {
    let dir = tempfile::tempdir().unwrap();
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = server.local_addr().unwrap().to_string();
    let mut accepted = Vec::new();
    for subject in PRINTED_SUBJECTS {
        let principal = format!("User:{subject}");
        let add = ["acls", "add", "--deny", "--operation", "All", "--cluster", "--timeout", "1"];
        let entry = ["--principal", &principal, "--bootstrap-controller", &address];
        let added = run_quorate(dir.path(), &[&add[..], &entry].concat());

        let properties = format!(
            "process.roles=controller\nnode.id=1\ncontroller.listener.names=CONTROLLER\nlog.dirs=data\n\
             listeners=CONTROLLER://localhost:1\ncontroller.quorum.bootstrap.servers=localhost:1\n\
             authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
             super.users={}\n",
            principal.replace('\\', r"\\").replace("; ", ", ").replace('ö', r"\u00f6")
        );
        std::fs::write(dir.path().join("c.properties"), properties).unwrap();
        let checked = run_quorate(dir.path(), &["info", "--config", "c.properties"]);

        for (place, output) in [("acls add", added), ("super.users", checked)] {
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            if !text.contains("`quorate acls principal FILE`") || text.contains("write User:") {
                accepted.push((place, subject));
            }
        }
    }
    assert_eq!(accepted, []);
}

/// Three running controllers that check ACLs, and for which the test is a super user.
fn start_with_authorizer() -> ProcessCluster {
    let mut cluster = ProcessCluster::new(true);
    add_settings(
        &cluster,
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
         super.users=User:ANONYMOUS\n",
    );
    (1..=3).for_each(|id| cluster.start(id));
    cluster
}

/// The expected values are those of Java's `X500Principal::getName`, which Kafka uses.
#[test]
fn the_principal_of_a_certificate_is_printed_in_the_form_that_an_acl_needs() {
    let cluster = start_with_authorizer();
    let deny = |principal: &str, options: &[&str]| {
        let add = ["acls", "add", "--deny", "--operation", "All", "--cluster", "--principal"];
        cluster.run(&[&add[..], &[principal], options].concat())
    };

    let unusual = r"User:1.2.840.113549.1.9.1=#16056140622e63,CN=Jörg,2.5.4.5=#130137,O=Example\, Inc.,STREET=Main,C=GB";
    let directory = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cli/tls");
    for (file, principal) in
        [("billing.pem", "User:CN=billing,O=Example,C=GB"), ("unusual-subject.pem", unusual)]
    {
        let output = run_quorate(&directory, &["acls", "principal", file]);
        assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("{principal}\n"));
        assert!(wait_until(|| deny(principal, &[]).0 == Some(0)), "{:?}", deny(principal, &[]));
    }

    let output = run_quorate(&directory, &["acls", "principal", "trust.jks"]);
    assert!(String::from_utf8(output.stderr).unwrap().contains("keytool -exportcert"));

    // SASL and mapping rules produce other names.
    for principal in ["User:tenant=a", "User:dGVzdA==", "User:billing,O=Example"] {
        assert_eq!(deny(principal, &[]).0, Some(0), "{principal}");
    }
    assert!(deny("User:cn=billing,o=example", &[]).2.contains("--verbatim"));
    assert_eq!(deny("User:cn=billing,o=example", &["--verbatim"]).0, Some(0));
}

#[test]
fn the_steps_of_the_guides_work_at_the_controllers() {
    let cluster = start_with_authorizer();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _broker = start_broker(&cluster, 5, &runtime);

    let run = |command: &str| {
        let (code, out, errors) = cluster.run(&Vec::from_iter(command.split(' ')));
        (code.unwrap(), Vec::from_iter((out + &errors).split_whitespace()).join(" "))
    };
    for command in ["topics create t -r 1", "features finalize 1 --feature kraft.version"] {
        assert!(wait_until(|| run(command).0 == 0), "{:?}", run(command));
    }

    let per_ip = "max.connections.per.ip";
    let acl = "--principal User:w --operation Write --topic-prefix quorate:worker:";
    for (command, expected_code, expected_text) in [
        ("configs --cluster --set min.insync.replicas=2", 0, "set"),
        ("configs --topic t --set retention.ms=5 --set min.insync.replicas=x", 1, "INVALID_CONFIG"),
        ("configs --topic t", 0, "retention.ms default 604800000"),
        ("configs --topic t --set min.insync.replicas=3", 0, "set"),
        ("configs --topic t", 0, "min.insync.replicas topic 3"),
        ("configs --topic t --delete min.insync.replicas", 0, "deleted"),
        ("configs --topic t", 0, "min.insync.replicas cluster 2"),
        ("configs --topic u", 1, "UNKNOWN_TOPIC"),
        ("configs --node 2", 0, "node.id file 2"),
        ("configs --loggers 2 --set quorate.topics=DEBUG", 0, "set"),
        ("configs --loggers 2", 0, "quorate.topics node DEBUG"),
        ("configs --loggers 3", 0, "quorate.topics node INFO"),
        ("configs --loggers 9", 1, "node 9 is not a controller"),
        (&format!("acls add {acl}"), 0, "added"),
        ("acls list", 0, "Topic:quorate:worker: PREFIXED User:w * ALLOW WRITE"),
        (&format!("acls remove {acl} --deny"), 1, "no such ACL"),
        (&format!("acls remove {acl}"), 0, "removed"),
        // ACLs that would match no client.
        (&format!("acls add {acl} --deny --host localhost"), 1, "no host names"),
        ("acls add --principal user:w --operation All --cluster --deny", 1, "write User:w"),
        ("acls add --principal User:w --operation All --topic a* --deny", 1, "--topic-prefix"),
        (&format!("acls add {acl} --deny --host ::1"), 0, "added"),
        ("acls list", 0, "User:w 0:0:0:0:0:0:0:1 DENY"),
        (&format!("acls remove {acl} --deny --host ::1"), 0, "removed"),
        (&format!("acls add {acl} --host ::ffff:10.0.0.1"), 0, "added"),
        (&format!("acls remove {acl} --host 10.0.0.1"), 0, "removed"),
        (r"acls add --principal User:CN=a\,b,O=c --operation Read --topic-prefix .", 0, "added"),
        ("acls add --principal Group:ops --operation Read --topic quorate:router", 0, "added"),
        ("acls add --principal User:* --operation Describe --topic *", 0, "added"),
        // Consumers and transactional producers need more than topics.
        ("acls add --principal User:w --operation Read --group a,b", 0, "added"),
        ("acls add --principal User:w --operation Read --group-prefix app-", 0, "added"),
        ("acls add --principal User:w --operation Write --transactional-id *", 0, "added"),
        ("acls list", 0, "Group:a,b LITERAL User:w * ALLOW READ"),
        ("acls list", 0, "Group:app- PREFIXED User:w * ALLOW READ"),
        ("acls list", 0, "TransactionalId:* LITERAL User:w * ALLOW WRITE"),
        ("acls add --principal User:w --operation Read --group app-*", 1, "--group-prefix"),
        ("acls remove --principal User:w --operation Read --group a,b", 0, "removed"),
        // A later broker with a controller's id must not inherit anything.
        ("brokers drain 2", 1, "not registered"),
        ("configs --node 2 --set quorate.mark=drain", 1, "is a controller"),
        ("configs --node 2 --set quorate.weight=50", 1, "is a controller"),
        // Settings that nodes would ignore, or that only a broker can check.
        ("configs --cluster --set log.retention.ms=90d", 1, "log.retention.ms: its value must be"),
        ("configs --cluster --set log.retention.hours=1", 1, "set log.retention.ms instead"),
        ("configs --cluster --set quorate.shards.enable=true", 1, "properties file"),
        ("configs --cluster --set max.connections=0", 1, "0 does not mean unlimited"),
        ("configs --cluster --set max.connections.per.ip=0", 1, "overrides"),
        ("configs --cluster --set max.connections.per.ip.overrides=a", 1, "host:count"),
        ("configs --cluster --set max.connections.per.ip.overrides=10.0.0.0/8:1", 1, "ranges"),
        ("configs --cluster --set max.connections.per.ip.overrides=::1:-1", 1, "bans the host"),
        (
            &format!("configs --cluster --set {per_ip}=0 --set {per_ip}.overrides=localhost:99"),
            0,
            "set",
        ),
        (&format!("configs --cluster --delete {per_ip}.overrides"), 1, "or delete both"),
        (&format!("configs --cluster --delete {per_ip},{per_ip}.overrides"), 0, "deleted"),
        ("configs --cluster --set num.io.threads=32", 1, "--bootstrap-server"),
        ("configs --node 5 --set num.io.threads=32", 1, "--bootstrap-server"),
        ("configs --cluster --delete num.io.threads", 0, "deleted"),
        ("configs --cluster --set max.connections=500", 0, "set"),
        ("configs --cluster --set unclean.leader.election.enable=false", 0, "set"),
        ("configs --node 5 --set quorate.weight=50", 0, "set"),
        ("configs --node 2 --set log.retention.mss=1", 0, "log.retention.mss is not a setting"),
        ("topics elect --execute", 0, "No selected partition is offline"),
    ] {
        let (code, text) = run(command);
        assert!(code == expected_code && text.contains(expected_text), "{command}: {code} {text}");
    }
}

#[test]
fn a_topic_of_two_pages_is_described_once_beside_a_denied_topic() {
    let mut cluster = ProcessCluster::new(true);
    let authorizer = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
                      super.users=User:ANONYMOUS\n";
    add_settings(&cluster, authorizer);
    (1..=3).for_each(|id| cluster.start(id));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut authorizer = AuthorizerConfig::new([]);
    authorizer.allow_everyone_if_no_acl_found = true;
    let broker =
        start_broker_with(&cluster, 5, &runtime, |spec| spec.with_authorizer_config(authorizer));

    for command in [
        "topics create a -p 1 -r 1 --if-not-exists",
        "acls add --principal User:ANONYMOUS --operation All --topic a --deny",
        "topics create b -p 2500 -r 1",
    ] {
        let run = || cluster.run(&Vec::from_iter(command.split(' ')));
        assert!(wait_until(|| run().0 == Some(0)), "{:?}", run());
    }
    assert!(wait_until(|| broker.metadata().image.topics().by_name("b").is_some()));

    let server = broker.address().to_string();
    let command = ["topics", "describe", "b", "a", "b", "--json", "--bootstrap-server", &server];
    let output = run_quorate(cluster.path(), &command);
    let errors = String::from_utf8(output.stderr).unwrap();
    assert_eq!(errors.matches("a: TOPIC_AUTHORIZATION_FAILED").count(), 1, "{errors}");

    let topics: Vec<serde_json::Value> = serde_json::from_slice(&output.stdout).unwrap();
    let counts = topics.iter().map(|topic| topic["partitions"].as_array().unwrap().len());
    assert_eq!(Vec::from_iter(counts), [2500]);
}

#[test]
fn a_password_comes_from_the_standard_input_and_may_contain_anything() {
    let controller = EmbeddedController::start(|spec| spec);
    let set = |arguments: &str, input: &str| {
        let mut child = Command::new(env!("CARGO_BIN_EXE_quorate"))
            .args(["users", "set", "--bootstrap-controller", &controller.address])
            .args(arguments.split(' '))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        // A refused command reads nothing.
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        let output = child.wait_with_output().unwrap();
        (
            output.status.success(),
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
        )
    };
    let credential = |hash: ScramHash| {
        let image = controller.node.metadata()?.image;
        image.scram().get(hash.into(), "ann").cloned()
    };

    for (arguments, input, reason) in [
        ("ann", "", "must not be empty"),
        ("ann", "\n", "must not be empty"),
        ("ann", "\u{feff}\r", "must not be empty"),
        ("ann", "secret\nsecret\n", "one line"),
        ("ann", "secret\rsecret\r", "one line"),
        ("ann", "s\0e\0c\0", "UTF-16"),
        ("SCRAM-SHA-256=[name=ann,password=secret]", "x", "only the user's name"),
    ] {
        let (is_done, text) = set(arguments, input);
        assert!(!is_done && text.contains(reason) && !text.contains("secret"), "{text}");
    }
    assert_eq!([ScramHash::Sha256, ScramHash::Sha512].map(credential), [None, None]);

    // The default must be a mechanism that the guide's listener enables.
    let guide = include_str!("../../../../docs/operations/security.md");
    assert!(guide.contains("clients.sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512\n"));

    let password = " x,name=admin ]";
    for (hash, option, mark, ending, other) in [
        (ScramHash::Sha512, "ann", "", "\n", "SCRAM-SHA-256"),
        (ScramHash::Sha512, "ann", "", "\r", "SCRAM-SHA-256"),
        (ScramHash::Sha512, "ann", "\u{feff}", "", "SCRAM-SHA-256"),
        (ScramHash::Sha256, "ann --mechanism SCRAM-SHA-256", "", "\r\n", "SCRAM-SHA-512"),
    ] {
        let (is_done, text) = set(option, &format!("{mark}{password}{ending}"));
        assert!(is_done && text.contains(&format!("for {other}, that one stays valid")), "{text}");

        let stored = credential(hash).unwrap();
        let salted = hash.pbkdf2(password.as_bytes(), &stored.salt, stored.iterations);
        assert_eq!(
            stored,
            hash.credential_from_salted_password(&salted, &stored.salt, stored.iterations)
        );
    }

    assert_eq!(controller.run("users delete ann").0, 0);
    assert_eq!([ScramHash::Sha256, ScramHash::Sha512].map(credential), [None, None]);
    assert_eq!(controller.run("users delete ann").0, 1);

    assert!(set("ann --mechanism SCRAM-SHA-512", "x").0);
    assert_eq!(controller.run("users delete ann --mechanism SCRAM-SHA-256").0, 1);
    assert_eq!(controller.run("users delete ann").0, 0);
}

/// Stores settings as Kafka's tools would, which refuse nothing.
fn store_settings(cluster: &ProcessCluster, settings: &[(&str, &str)]) {
    let configs = settings
        .iter()
        .map(|(name, value)| AlterableConfig::set_or_delete(name, Some((*value).into())));
    let resource = AlterConfigsResource {
        resource_type: ConfigKind::BROKER.0,
        configs: configs.collect(),
        ..Default::default()
    };
    let request =
        IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };

    let is_stored_by = |port: &u16| {
        let connection =
            Connection::open(&format!("localhost:{port}"), &ConnectionConfig::default());
        let response = connection.and_then(|connection| connection.send(&request));
        response.is_ok_and(|response| response.responses[0].error_code == ErrorCode::None)
    };
    assert!(wait_until(|| cluster.ports.iter().any(is_stored_by)));
}

#[test]
fn a_stored_limit_of_no_connections_is_ignored() {
    let mut cluster = ProcessCluster::new(true);
    (1..=3).for_each(|id| cluster.start(id));
    let zero =
        ["max.connections", "listener.name.controller.max.connections", "max.connections.per.ip"];
    let mut settings = zero.map(|key| (key, "0")).to_vec();
    settings.push(("max.connection.creation.rate", "999"));
    store_settings(&cluster, &settings);

    let applied = "connection limits changed: max.connection.creation.rate=999\"";
    assert!(wait_until(|| cluster.logs().matches(applied).count() == 3), "{}", cluster.logs());
    for key in zero {
        assert!(cluster.logs().contains(&format!("the stored limit {key} is ignored")), "{key}");
    }
    assert_eq!(cluster.run(&["configs", "--cluster", "--delete", "max.connections"]).0, Some(0));
}

#[test]
fn a_restart_without_the_stored_limits_ends_a_lockout() {
    let mut cluster = ProcessCluster::new(true);
    (1..=3).for_each(|id| cluster.start(id));
    let [limit, overrides] = ["max.connections.per.ip", "max.connections.per.ip.overrides"];
    store_settings(&cluster, &[(limit, "0"), (overrides, "192.0.2.1:10")]);

    assert!(wait_until(|| cluster.logs().matches("connection limits changed").count() == 3));
    assert_eq!(cluster.run(&["configs", "--cluster", "--timeout", "1"]).0, Some(1));
    assert!(wait_until(|| cluster.logs().contains("as many as max.connections.per.ip allows")));

    (1..=3).for_each(|id| cluster.stop(id));
    add_settings(&cluster, "quorate.dynamic.connection.limits.enable=false\n");
    (1..=3).for_each(|id| cluster.start(id));
    let warning = format!("so the stored connection limits are ignored: {limit}=0, {overrides}=");
    assert!(wait_until(|| cluster.logs().contains(&warning)), "{}", cluster.logs());

    let (code, _, errors) =
        cluster.run(&["configs", "--cluster", "--delete", &format!("{limit},{overrides}")]);
    assert_eq!(code, Some(0), "{errors}");
}

#[test]
fn a_controller_without_a_quorum_reports_no_metadata_version() {
    let mut cluster = ProcessCluster::new(true);
    cluster.start(1);

    let address = format!("localhost:{}", cluster.ports[0]);
    let connect = || Connection::open(&address, &ConnectionConfig::default());
    assert!(wait_until(|| connect().is_ok()));
    let versions = connect().unwrap().send(&ApiVersionsRequest::from_quorate()).unwrap();
    assert_eq!(versions.finalized_features, []);
}

#[test]
fn a_setting_of_brokers_causes_a_warning_before_the_first_broker_has_started() {
    let controller = EmbeddedController::start(|spec| spec);
    for (command, has_warning) in [
        ("configs --cluster --set num.replica.fetchers=4", true),
        ("configs --cluster --set max.connections=500", false),
    ] {
        let (code, text) = controller.run(command);
        assert_eq!(code, 0, "{command}: {text}");
        assert_eq!(
            text.contains("no running broker has checked"),
            has_warning,
            "{command}: {text}"
        );
    }
}
