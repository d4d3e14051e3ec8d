//! `quorate health` and `quorate quorum transfer-leader`, while controllers and brokers die.

use std::fs;

use serde_json::Value;

use crate::cluster::start_broker;
use crate::process::{run_quorate, wait_until};
use crate::process_cluster::ProcessCluster;

/// Runs a command until it ends with that code and prints all the phrases, for at most 30 s.
/// Returns its output.
#[track_caller]
fn wait_for(cluster: &ProcessCluster, command: &str, code: i32, phrases: &[&str]) -> String {
    let arguments: Vec<&str> = command.split(' ').chain(["--timeout", "8"]).collect();
    let mut last = (None, String::new());
    let has_printed = wait_until(|| {
        let (found, printed, errors) = cluster.run(&arguments);
        last = (found, printed + &errors);
        found == Some(code) && phrases.iter().all(|phrase| last.1.contains(phrase))
    });
    assert!(has_printed, "`{command}` does not print {phrases:?}: {last:?}\n{}", cluster.logs());
    last.1
}

/// Runs `health --without` once, which must refuse. Returns its output.
#[track_caller]
fn assert_must_not_stop(cluster: &ProcessCluster, id: usize, options: &[&str]) -> String {
    let id = id.to_string();
    let arguments = [&["health", "--without", &id, "--timeout", "10"], options].concat();
    let (code, printed, errors) = cluster.run(&arguments);
    assert_eq!(code, Some(1), "{printed}{errors}");
    printed
}

/// A healthy cluster, its leader, and its followers.
fn healthy_cluster(has_static_voters: bool) -> (ProcessCluster, usize, Vec<usize>) {
    let mut cluster = ProcessCluster::new(has_static_voters);
    (1..=3).for_each(|id| cluster.start(id));
    let health: Value = serde_json::from_str(&wait_for(&cluster, "health --json", 0, &[])).unwrap();
    assert_eq!((&health["ok"], &health["problems"]), (&true.into(), &Value::Array(Vec::new())));

    let leader = usize::try_from(health["leaderId"].as_u64().unwrap()).unwrap();
    (cluster, leader, (1..=3).filter(|id| *id != leader).collect())
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_one_dead_controller_is_named_then_two_then_all() {
    let (mut cluster, leader, followers) = healthy_cluster(false);
    let first = followers[0];
    let second = followers[1];
    for id in 1..=3 {
        wait_for(&cluster, &format!("health --without {id}"), 0, &["may be stopped"]);
    }
    wait_for(&cluster, "health --without 9", 1, &["no controller or broker with the id 9"]);

    // Nothing has timed out yet.
    cluster.process_mut(first).kill();
    assert_must_not_stop(&cluster, second, &[]);
    wait_for(&cluster, &format!("health --without {leader}"), 1, &["1 of 3 voters would be live"]);
    wait_for(&cluster, &format!("health --without {first}"), 0, &[]);

    let first_silent = format!("Voter {first} has been silent for ");
    let unreachable = format!(", and cannot be reached: localhost:{}", cluster.ports[first - 1]);
    wait_for(&cluster, "health", 1, &["1 problem:", &first_silent, &unreachable]);
    wait_for(&cluster, "quorum status", 1, &["SILENT", &first_silent]);
    wait_for(&cluster, "quorum replication", 0, &["Follower (silent)"]);

    // A frozen process accepts connections. The voters that are not named are found through the
    // survivor.
    cluster.process(leader).signal("STOP");
    let leader_silent = format!("Voter {leader} has been silent for ");
    wait_for(&cluster, "health", 1, &["The quorum has no leader", &first_silent, &leader_silent]);
    let survivor = format!("localhost:{}", cluster.ports[second - 1]);
    let output = run_quorate(cluster.path(), &["health", "--bootstrap-controller", &survivor]);
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(
        printed.contains(&unreachable) && printed.contains("no response within 3 s"),
        "{printed}"
    );

    cluster.process_mut(leader).kill();
    assert_must_not_stop(&cluster, first, &[]);
    wait_for(&cluster, "health", 1, &["3 problems:", &first_silent, &leader_silent]);
    let (_, _, errors) = cluster.run(&["quorum", "status", "--timeout", "2"]);
    assert!(errors.contains("no leader was found; `quorate health` says why"), "{errors}");

    cluster.process_mut(second).kill();
    wait_for(&cluster, "health --json", 1, &["No controller responds", r#""critical": true"#]);
    assert_must_not_stop(&cluster, first, &[]);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_fenced_brokers_and_their_partitions_are_named() {
    let (cluster, ..) = healthy_cluster(true);
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let [_stays, second, third] = [4, 5, 6].map(|id| start_broker(&cluster, id, &runtime));
    wait_for(&cluster, "topics create orders -p 30 -r 3 -c min.insync.replicas=2", 0, &[]);
    wait_for(&cluster, "health", 0, &["No problem", "brokers: 3, partitions: 30"]);
    wait_for(&cluster, "health --without 4", 0, &[]);

    wait_for(&cluster, "topics create single -p 3 -r 1", 0, &[]);
    let offline = ["1 partition would be offline", "    single-", "--ignore-non-redundant"];
    wait_for(&cluster, "health --without 4", 1, &offline);
    wait_for(&cluster, "health --without 4 --ignore-non-redundant", 0, &["That is ignored"]);

    // It stays in all ISRs until its session expires.
    third.crash();
    let printed = assert_must_not_stop(&cluster, 4, &["--ignore-non-redundant"]);
    assert!(printed.contains("30 partitions would be below the minimum ISR"), "{printed}");
    assert!(printed.contains("orders-19: ") && printed.contains("and 10 more"), "{printed}");

    second.crash();
    let phrases = [
        "Broker 5 is fenced",
        "Broker 6 is fenced",
        "2 partitions are offline",
        "30 partitions are below the minimum ISR",
    ];
    let health: Value =
        serde_json::from_str(&wait_for(&cluster, "health --json", 1, &phrases)).unwrap();
    let mut problems = health["problems"].as_array().unwrap().iter();
    let below = problems.find(|problem| problem["kind"] == "partitionsBelowMinIsr").unwrap();
    let partition = &below["partitions"][0];
    assert_eq!((&partition["topic"], &partition["minIsr"]), (&"orders".into(), &2.into()));
    assert_eq!(partition["isr"], serde_json::json!([4]));
}

#[test]
fn a_voter_that_has_lost_its_directory_is_a_problem_and_an_observer_is_a_note() {
    let (mut cluster, leader, followers) = healthy_cluster(false);
    cluster.start_observer("");
    let note = "Controller 4 is only an observer; `quorate quorum add` makes it a voter.";
    let printed = wait_for(&cluster, "health", 0, &[note]);
    assert!(printed.lines().any(|line| line.trim() == note), "{printed}");

    let id = followers[0];
    cluster.replace_disk(id);
    let lost = format!("Voter {id} has lost its directory");
    wait_for(&cluster, "health --json", 1, &[&lost, "\"notVoting\""]);
    assert_must_not_stop(&cluster, leader, &[]);
}

/// Kills the controllers, and recovers each from its own directory.
fn recover_every_controller(cluster: &mut ProcessCluster) {
    (1..=3).for_each(|id| cluster.process_mut(id).kill());
    for id in 1..=3 {
        let config = format!("c{id}.properties");
        let old = format!("old-{id}");
        fs::rename(cluster.path().join(format!("data-{id}")), cluster.path().join(&old)).unwrap();
        let arguments = ["recover", "--config", &config, "--from", &old, "--execute"];
        let output = run_quorate(cluster.path(), &arguments);
        assert!(output.status.success(), "{output:?}");
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_recovery_on_every_controller_is_a_split_brain() {
    let (mut cluster, ..) = healthy_cluster(false);
    recover_every_controller(&mut cluster);

    // The earliest recovery finds the later ones.
    for id in [3, 2, 1] {
        cluster.start(id);
        assert!(cluster.process(id).wait_for_log(" loaded"), "{}", cluster.logs());
    }

    let printed = wait_for(&cluster, "health", 1, &["Split brain: there are 3 leaders"]);
    assert!(!printed.contains("observer"), "{printed}");
    assert!(assert_must_not_stop(&cluster, 1, &[]).contains("Split brain"));

    // The others are found through the bootstrap servers of the first.
    let first = format!("localhost:{}", cluster.ports[0]);
    let health = |cluster: &ProcessCluster| {
        run_quorate(cluster.path(), &["health", "--bootstrap-controller", &first]).status.code()
    };
    assert_eq!(health(&cluster), Some(1));
    assert!(cluster.process(1).wait_for_log("Split brain"), "{}", cluster.logs());

    (2..=3).for_each(|id| cluster.stop(id));
    assert!(wait_until(|| health(&cluster) == Some(0)), "{}", cluster.logs());

    // An address that is only known is a note, and one that is named is a problem.
    let third = format!("localhost:{}", cluster.ports[2]);
    let output = run_quorate(cluster.path(), &["health", "--bootstrap-controller", &first]);
    assert!(String::from_utf8_lossy(&output.stdout).contains(&third), "{output:?}");
    wait_for(&cluster, "health", 1, &["2 problems:", "cannot be reached", &third]);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_split_brain_is_noticed_with_tls_sasl_and_an_authorizer() {
    const TLS_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/tls");
    let security = format!(
        "listener.security.protocol.map=CONTROLLER:SASL_SSL\n\
         ssl.truststore.type=PEM\nssl.truststore.location={TLS_DIR}/ca.pem\n\
         ssl.keystore.type=PEM\nssl.keystore.location={TLS_DIR}/server.pem\n\
         sasl.enabled.mechanisms=PLAIN\nsasl.mechanism.controller.protocol=PLAIN\n\
         listener.name.controller.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule \
         required username=\"node\" password=\"secret\" user_node=\"secret\";\n\
         authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nsuper.users=User:node\n"
    );

    let (mut cluster, ..) = healthy_cluster(false);
    recover_every_controller(&mut cluster);
    for id in [2, 1] {
        let config = cluster.path().join(format!("c{id}.properties"));
        fs::write(&config, fs::read_to_string(&config).unwrap() + &security).unwrap();
        cluster.start(id);
    }
    for id in [1, 2] {
        assert!(cluster.process(id).wait_for_log("Split brain"), "{}", cluster.logs());
    }
}

#[test]
fn a_directory_that_is_moved_under_its_controller_is_named_until_it_is_back() {
    let (cluster, leader, followers) = healthy_cluster(false);
    let directory = cluster.path().join(format!("data-{leader}"));
    let moved = cluster.path().join("moved");

    fs::rename(&directory, &moved).unwrap();
    let damaged = format!("The storage of controller {leader} is damaged");
    wait_for(&cluster, "health", 1, &["1 problem:", &damaged, "deleted, moved or unmounted"]);
    assert!(cluster.process(leader).wait_for_log("the storage of this node is damaged"));
    assert_must_not_stop(&cluster, followers[0], &[]);

    fs::rename(&moved, &directory).unwrap();
    wait_for(&cluster, "health", 0, &[]);
}

/// The options of a transfer, and what it must do.
struct Transfer {
    options: String,
    code: i32,
    phrase: String,
    next_leader: usize,
}

impl Transfer {
    fn succeeds(target: usize, verb: &str) -> Transfer {
        let options = format!("--to {target}");
        let phrase = format!("voter {target} {verb} in epoch");
        Transfer { options, code: 0, phrase, next_leader: target }
    }

    fn is_rejected(target: usize, leader: usize, reason: &str) -> Transfer {
        let options = format!("--to {target}");
        let phrase = format!("not transferred: {reason}");
        Transfer { options, code: 1, phrase, next_leader: leader }
    }
}

/// Runs the transfer that `plan` gives for the present leader, and compares its output and its
/// effect.
///
/// On a loaded machine any election can begin or end unexpectedly. So a mismatch is added to
/// `mismatches`, and a new transfer is planned. The third mismatch fails the test.
#[track_caller]
fn check_transfer(
    cluster: &ProcessCluster,
    mismatches: &mut Vec<String>,
    plan: impl Fn(usize) -> Transfer,
) {
    let leadership = || {
        let status = cluster.status();
        let number = |key: &str| usize::try_from(status[key].as_u64().unwrap()).unwrap();
        (number("leaderId"), number("leaderEpoch"))
    };

    loop {
        let (leader, epoch) = leadership();
        let Transfer { options, code, phrase, next_leader } = plan(leader);
        let command = format!("quorum transfer-leader {options}");
        let (found, printed, errors) = cluster.run(&Vec::from_iter(command.split(' ')));
        let output = Vec::from_iter((printed + &errors).split_whitespace()).join(" ");

        let after = leadership();
        let has_effect = after.0 == next_leader && (after.1 > epoch) == (next_leader != leader);
        if found == Some(code) && output.contains(&phrase) && has_effect {
            return;
        }

        mismatches
            .push(format!("`{command}`: {found:?}, {output}; {:?} to {after:?}", (leader, epoch)));
        assert!(mismatches.len() < 3, "{mismatches:#?}\n{}", cluster.logs());
    }
}

#[test]
fn the_leadership_moves_to_a_live_voter_and_not_to_a_dead_one() {
    let (mut cluster, ..) = healthy_cluster(false);
    let mismatches = &mut Vec::new();

    // From each voter to both others.
    for step in [1, 1, 1, 2, 2, 2] {
        check_transfer(&cluster, mismatches, |leader| {
            Transfer::succeeds((leader - 1 + step) % 3 + 1, "leads")
        });
    }
    check_transfer(&cluster, mismatches, |leader| Transfer::succeeds(leader, "already leads"));
    check_transfer(&cluster, mismatches, |leader| {
        Transfer::is_rejected(9, leader, "node 9 is not a voter")
    });

    let dead = if cluster.status()["leaderId"] == 1 { 2 } else { 1 };
    cluster.process_mut(dead).kill();
    check_transfer(&cluster, mismatches, |leader| {
        Transfer::is_rejected(dead, leader, &format!("voter {dead} is down or lags"))
    });

    check_transfer(&cluster, mismatches, |leader| {
        let live = (1..=3).find(|id| ![dead, leader].contains(id)).unwrap();
        let phrase = format!(
            r#""leaderId": {live}, "outcome": "transferred", "previousLeaderId": {leader}"#
        );
        Transfer { options: "--json".into(), code: 0, phrase, next_leader: live }
    });
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_roll_that_loses_the_static_voters_stops_and_can_be_undone() {
    let (mut cluster, leader, followers) = healthy_cluster(true);
    let voters = "controller.quorum.voters=";
    let port = cluster.ports[leader - 1];
    let bootstrap_servers = format!("controller.quorum.bootstrap.servers=localhost:{port}\n#");
    let restart = |cluster: &mut ProcessCluster, id: usize, old: &str, new: &str| {
        let path = cluster.path().join(format!("c{id}.properties"));
        fs::write(&path, fs::read_to_string(&path).unwrap().replace(old, new)).unwrap();
        cluster.stop(id);
        cluster.start(id);
    };

    // The operator ignores the first refusal.
    for (id, next) in [(followers[0], followers[1]), (followers[1], leader)] {
        restart(&mut cluster, id, voters, &bootstrap_servers);
        assert_must_not_stop(&cluster, next, &[]);
        let problem = format!("Controller {id} does not know the voters");
        let command = format!("health --without {next}");
        wait_for(&cluster, &command, 1, &[&problem, "controller.quorum.voters"]);
    }

    for id in followers {
        wait_for(&cluster, &format!("health --without {id}"), 0, &["may be stopped"]);
        restart(&mut cluster, id, &bootstrap_servers, voters);
        wait_for(&cluster, "quorum status", 0, &[]);
    }
    wait_for(&cluster, "health", 0, &[]);
}
