//! Settings, ACLs and users, without Kafka's tools.

use crate::audit::add_settings;
use crate::cluster::start_broker;
use crate::process::wait_until;
use crate::process_cluster::ProcessCluster;

#[test]
fn the_steps_of_the_guides_work_at_the_controllers() {
    let mut cluster = ProcessCluster::new(true);
    add_settings(
        &cluster,
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
         super.users=User:ANONYMOUS\n",
    );
    (1..=3).for_each(|id| cluster.start(id));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _broker = start_broker(&cluster, 5, &runtime);

    let run = |command: &str| {
        let (code, out, errors) = cluster.run(&Vec::from_iter(command.split(' ')));
        (code.unwrap(), Vec::from_iter((out + &errors).split_whitespace()).join(" "))
    };
    for command in ["topics create t", "features finalize 1 --feature kraft.version"] {
        assert!(wait_until(|| run(command).0 == 0), "{:?}", run(command));
    }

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
        ("users set SCRAM-SHA-256=[name=ann,password=secret]", 0, "ann set"),
        ("users delete ann --mechanism SCRAM-SHA-512", 1, "RESOURCE_NOT_FOUND"),
        ("users delete ann --mechanism SCRAM-SHA-256", 0, "ann deleted"),
        ("topics elect --execute", 0, "No selected partition is offline"),
    ] {
        let (code, text) = run(command);
        assert!(code == expected_code && text.contains(expected_text), "{command}: {code} {text}");
    }
}
