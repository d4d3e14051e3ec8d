//! Kills and restarts the example cluster. It must not lose acknowledged topics.
#![allow(clippy::disallowed_methods)] // The tests wait and measure time.

use std::fs;
use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use crate::common::{
    ClusterProcess, TIMEOUT, TopicIds, connect, create_topic, free_base_port, run_to_end,
};
use quorate_types::Rng;

const ROUNDS: usize = 20;

/// The approximate duration of a start.
const START_DURATION: Duration = Duration::from_millis(200);

/// The whole cluster is one process, so all voters lose their memory at once and restart from their
/// files.
#[test]
#[ignore = "slow, so CI runs it"]
fn slow_acknowledged_topics_survive_twenty_kills() {
    let data = tempfile::tempdir().unwrap();
    let port = free_base_port();
    let mut rng = Rng::new(1);
    let mut acknowledged = TopicIds::new();
    let mut busy_rounds = 0;

    for round in 0..ROUNDS {
        if rng.one_in(2) {
            let after = rng.duration(Duration::ZERO, START_DURATION);
            ClusterProcess::start_and_kill(data.path(), port, after).unwrap();
        }

        let started = Instant::now();
        let cluster = ClusterProcess::start(data.path(), port).unwrap();
        cluster.wait_for_topics(round % 3, &acknowledged).unwrap();
        let checked = started.elapsed();

        let (on_created, created) = mpsc::channel();
        let creators: Vec<_> = cluster
            .brokers()
            .iter()
            .enumerate()
            .map(|(index, broker)| {
                create_until_killed(
                    broker.clone(),
                    format!("r{round}-b{index}"),
                    on_created.clone(),
                )
            })
            .collect();
        // The kill comes during later creates, or in every fourth round perhaps before the first
        // one.
        if round % 4 != 0 {
            created.recv_timeout(TIMEOUT).unwrap();
        }
        thread::sleep(rng.duration(Duration::ZERO, Duration::from_millis(100)));
        cluster.kill();

        let before = acknowledged.len();
        for creator in creators {
            acknowledged.extend(creator.join().unwrap());
        }
        let new = acknowledged.len() - before;
        busy_rounds += usize::from(new > 0);
        println!("round {round}: checked {before} topics after {checked:?}, {new} more");
    }

    let cluster = ClusterProcess::start(data.path(), port).unwrap();
    for broker in 0..3 {
        cluster.wait_for_topics(broker, &acknowledged).unwrap();
    }
    assert!(
        busy_rounds >= ROUNDS / 2,
        "too few kills while topics were created: {busy_rounds} of {ROUNDS}"
    );
}

fn interrupt_first_starts(rounds: usize) {
    let mut rng = Rng::new(1);
    for round in 0..rounds {
        let data = tempfile::tempdir().unwrap();
        let port = free_base_port();
        for _ in 0..3 {
            let after = rng.duration(Duration::ZERO, START_DURATION);
            ClusterProcess::start_and_kill(data.path(), port, after).unwrap();
        }

        let cluster = ClusterProcess::start(data.path(), port).unwrap();
        let client = connect(&cluster.brokers()[0]).unwrap();
        let id = create_topic(&client, "orders").unwrap();
        let topics = TopicIds::from([("orders".to_owned(), id)]);
        cluster.wait_for_topics(round % 3, &topics).unwrap();
    }
}

#[test]
fn the_cluster_starts_after_an_interrupted_first_start() {
    interrupt_first_starts(1);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_the_cluster_starts_after_an_interrupted_first_start_in_more_rounds() {
    interrupt_first_starts(6);
}

/// Creates topics at a broker until a request fails. Returns the acknowledged ones.
fn create_until_killed(
    broker: String,
    prefix: String,
    on_created: mpsc::Sender<()>,
) -> thread::JoinHandle<TopicIds> {
    thread::spawn(move || {
        let mut created = TopicIds::new();
        let Ok(client) = connect(&broker) else {
            return created;
        };
        for number in 0.. {
            let name = format!("{prefix}-{number}");
            match create_topic(&client, &name) {
                Ok(id) => created.insert(name, id),
                Err(_) => break,
            };
            let _ = on_created.send(());
        }
        created
    })
}

#[test]
fn a_second_process_with_the_same_data_fails_and_changes_nothing() {
    let data = tempfile::tempdir().unwrap();
    let port = free_base_port();
    let cluster = ClusterProcess::start(data.path(), port).unwrap();
    let client = connect(&cluster.brokers()[0]).unwrap();
    let mut topics =
        TopicIds::from([("before".to_owned(), create_topic(&client, "before").unwrap())]);
    let layout = fs::read_to_string(data.path().join("cluster.json")).unwrap();

    let run_second = |args: &[&str]| {
        let second = run_to_end(data.path(), args);
        assert_eq!(second.status.code(), Some(1), "{second:?}");
        String::from_utf8_lossy(&second.stderr).into_owned()
    };
    let other_port = free_base_port().to_string();
    let on_other_ports = run_second(&["--base-port", &other_port]);
    assert!(on_other_ports.contains("without --base-port"), "{on_other_ports}");
    assert!(on_other_ports.contains(&*data.path().to_string_lossy()), "{on_other_ports}");
    let on_same_ports = run_second(&[]);
    assert!(on_same_ports.contains(&format!("127.0.0.1:{port}")), "{on_same_ports}");

    assert_eq!(layout, fs::read_to_string(data.path().join("cluster.json")).unwrap());
    topics.insert("after".to_owned(), create_topic(&client, "after").unwrap());
    cluster.kill();

    // The ports cannot change while the cluster is stopped either.
    run_second(&["--base-port", &other_port]);
    let cluster = ClusterProcess::start(data.path(), port).unwrap();
    cluster.wait_for_topics(0, &topics).unwrap();
}

#[test]
fn a_base_port_without_usable_successors_is_refused() {
    let data = tempfile::tempdir().unwrap();
    for port in ["0", "65535"] {
        let output = run_to_end(data.path(), &["--base-port", port]);
        assert!(String::from_utf8_lossy(&output.stderr).contains("--base-port"), "{output:?}");
        assert!(!output.status.success() && !data.path().join("cluster.json").exists());
    }
}

#[test]
fn sigterm_shuts_the_cluster_down() {
    let data = tempfile::tempdir().unwrap();
    let port = free_base_port();
    let cluster = ClusterProcess::start(data.path(), port).unwrap();
    let client = connect(&cluster.brokers()[0]).unwrap();
    let topics = TopicIds::from([("kept".to_owned(), create_topic(&client, "kept").unwrap())]);
    assert!(cluster.terminate().unwrap().success());
    for id in 1..=3 {
        let log = data.path().join(format!("controller-{id}/__cluster_metadata-0"));
        assert!(has_indexes(&log), "controller {id} did not close its log");
    }
    let cluster = ClusterProcess::start(data.path(), port).unwrap();
    cluster.wait_for_topics(2, &topics).unwrap();
}

/// Whether the log was closed. Indexes are written only then.
fn has_indexes(log: &Path) -> bool {
    fs::read_dir(log)
        .unwrap()
        .any(|file| file.unwrap().path().extension().is_some_and(|kind| kind == "index"))
}
