//! The replication and the storage of the example broker in the simulator.

use std::path::PathBuf;

use quorate::broker::replicas::conformance::check_replica_storage;
use quorate::controller::manager::{Manager, TopicSpec, Tx};
use quorate::controller::{ApiError, ControllerConfig, Plugins};
use quorate::metadata::{MetadataImage, Table};
use quorate::protocol::messages::create_topics::CreatableTopic;
use quorate::protocol::messages::delete_topics::DeleteTopicState;
use quorate::protocol::messages::{CreateTopicsRequest, DeleteTopicsRequest};
use quorate::storage::vfs::{Crash, MemVfs, replace_file};
use quorate::types::{NodeId, Rng};
use quorate_sim::kafka::SourceDisk;
use quorate_sim::kafka::test_cluster::{STORAGE_DIRECTORY, TestCluster, broker};
use quorate_sim::{CheckResult, InvariantViolation};

use super::*;

fn run(seed: u64) -> RunReport<DataStats> {
    let mut options = RunOptions::default();
    options.steps = STEPS;
    options.has_operator_errors = seed.is_multiple_of(5);
    options.has_unsafe_settings = seed % 4 >= 2;
    data::run::<SimulatedReplicas>(seed, options)
}

fn check_histories(last_seed: u64) {
    let mut acknowledged = 0;
    let mut consumed = 0;
    let mut leader_changes = 0;
    for seed in 1..=last_seed {
        let report = run(seed);
        assert!(report.violation.is_none(), "{report}");
        acknowledged += report.stats.acknowledged;
        consumed += report.stats.consumed;
        leader_changes += report.stats.leader_changes;
    }

    // Runs without any activity would prove nothing.
    assert!(
        acknowledged > 32 * last_seed && consumed > 32 * last_seed && leader_changes > last_seed
    );
}

#[test]
fn histories_with_data_violate_no_invariant() {
    check_histories(2);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_histories_with_data_violate_no_invariant_with_more_seeds() {
    check_histories(16);
}

fn check_repairs(seeds: std::ops::RangeInclusive<u64>) {
    let mut replaced = 0;
    for seed in seeds.clone() {
        let mut options = RunOptions::default();
        options.has_repair = true;
        options.has_unsafe_settings = seed.is_multiple_of(3);
        let report = data::run::<SimulatedReplicas>(seed, options);
        assert!(report.violation.is_none(), "{report}");
        replaced += report.stats.replaced_replicas;
    }
    assert!(replaced >= seeds.count() as u64);
}

#[test]
fn a_history_with_deaths_and_drains_violates_no_invariant() {
    check_repairs(1..=1);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_histories_with_deaths_and_drains_violate_no_invariant_with_more_seeds() {
    check_repairs(2..=4);
}

/// The seeds are among those whose controllers fence crashed brokers. They run until both live and
/// dead brokers were fenced.
fn check_crash_fencings(min_seeds: usize) {
    let mut fencings = 0;
    let mut wrong_fencings = 0;
    for (count, seed) in (19..).step_by(3).take(40).enumerate() {
        if count >= min_seeds && 0 < wrong_fencings && wrong_fencings < fencings {
            break;
        }

        let report = run(seed);
        assert!(report.violation.is_none(), "{report}");
        fencings += report.counts.crash_fencings;
        wrong_fencings += report.counts.wrong_crash_fencings;
    }
    assert!(0 < wrong_fencings && wrong_fencings < fencings, "{wrong_fencings} of {fencings}");
}

#[test]
fn no_record_is_lost_when_live_brokers_are_fenced_as_crashed() {
    check_crash_fencings(1);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_no_record_is_lost_when_live_brokers_are_fenced_as_crashed_with_more_seeds() {
    check_crash_fencings(6);
}

#[test]
fn no_record_is_lost_in_a_disaster() {
    check_disasters(1..=1);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_no_record_is_lost_in_a_disaster_with_more_seeds() {
    check_disasters(2..=Disaster::ALL.len() as u64);
}

/// The seed chooses the kind of the disaster.
fn check_disasters(seeds: std::ops::RangeInclusive<u64>) {
    for seed in seeds {
        let mut options = RunOptions::default();
        options.steps = 2;
        options.trace = false;
        let report = run_with_disaster(seed, options);
        assert!(report.violation.is_none(), "{report}");
    }
}

#[test]
fn a_seed_repeats_its_history() {
    let mut options = RunOptions::default();
    options.steps = 3;
    let hash = || data::run::<SimulatedReplicas>(1, options).history_hash;
    assert_eq!(hash(), hash());
}

const SCHEMAS: Table<String, String> = Table::new("schemas");

/// Creates a topic with a schema, or deletes it if it exists.
struct Toggle;

impl Manager for Toggle {
    type Request = String;
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, name: String) -> Result<(), ApiError> {
        if tx.get(SCHEMAS, &name)?.is_some() {
            return tx.delete_topic(tx.image().topics().by_name(&name).unwrap().id());
        }
        let topic = tx.create_topic(&TopicSpec::new(&name, 1, -1))?;
        assert_eq!(
            tx.image().topics().by_id(topic).unwrap().partition(0).unwrap().replicas.len(),
            2
        );
        tx.put_for_topic(SCHEMAS, topic, &name, &"schema".to_owned())
    }
}

struct Toggling {
    schemas_max: usize,
}

impl data::ManagerWorkload for Toggling {
    type Manager = Toggle;

    fn controller_config(&self) -> ControllerConfig {
        let mut config = ControllerConfig::new(Plugins::default().with_manager(Toggle));
        config.default_replication_factor = 2;
        config
    }

    fn next_request(&mut self, rng: &mut Rng, _: &MetadataImage) -> String {
        format!("collection-{}", rng.index(3))
    }

    fn check(&mut self, image: &MetadataImage) -> CheckResult {
        let topics = image.topics().iter().filter(|it| it.name().starts_with("collection"));
        let topics = topics.count();
        let schemas = SCHEMAS.iter(image).count();
        if topics != schemas || schemas > self.schemas_max {
            let detail = format!("{topics} topics and {schemas} schemas");
            return Err(InvariantViolation::new("the schemas are as expected", detail));
        }
        Ok(())
    }
}

fn check_manager(last_seed: u64) {
    let run = |seed, schemas_max| {
        let options = RunOptions::default();
        data::run_with_manager::<SimulatedReplicas>(seed, options, Toggling { schemas_max })
    };
    for seed in 1..=last_seed {
        let report = run(seed, 3);
        assert!(report.violation.is_none(), "{report}");
    }

    // The requests take effect, and the workload's invariant is checked.
    assert_eq!(run(1, 0).violation.unwrap().detail, "1 topics and 1 schemas");
}

#[test]
fn a_manager_runs_beside_the_records() {
    check_manager(1);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_manager_runs_beside_the_records_with_more_seeds() {
    check_manager(3);
}

#[test]
fn a_topic_that_a_backup_lacks_is_set_aside_and_logged() {
    let mut cluster = TestCluster::formatted(1, 1);
    let files = Arc::new(MemVfs::new());
    files.create_dir_all(STORAGE_DIRECTORY.as_ref()).unwrap();
    let of_broker = files.clone();
    cluster.set_storage(move |_, _| Box::new(Replicas::new(of_broker.clone(), || {})));
    cluster.start_all();
    let active = cluster.wait_until_ready();
    let backup = SourceDisk::Backup(cluster.disk(active).copy());

    // The broker has stored a topic of a later time.
    cluster.kill(broker(1));
    cluster.kill(active);
    let file = |ending| {
        PathBuf::from(format!("{STORAGE_DIRECTORY}/topic-{}-0.{ending}", Rng::new(1).uuid()))
    };
    replace_file(&*files, &file("1-stray"), b"earlier").unwrap();
    replace_file(&*files, &file("records"), b"records").unwrap();

    cluster.recover(active, &[backup]);
    cluster.start(broker(1));
    let is_set_aside = |_: &TestCluster| files.exists(&file("2-stray"));
    assert!(cluster.run_until(std::time::Duration::from_secs(60), is_set_aside));
    assert_eq!(files.read_all(&file("2-stray"), 99).unwrap(), b"records");
    assert!(format!("{:?}", cluster.events(broker(1))).contains("are set aside"));
}

const MINUTE: std::time::Duration = std::time::Duration::from_secs(60);

/// A broker with the two partitions of `orders`, its files, and the active controller.
fn cluster_with_orders() -> (TestCluster, Arc<MemVfs>, NodeId) {
    let mut cluster = TestCluster::formatted(1, 1);
    let files = Arc::new(MemVfs::new());
    files.create_dir_all(STORAGE_DIRECTORY.as_ref()).unwrap();
    let of_broker = files.clone();
    cluster.set_storage(move |_, _| Box::new(Replicas::new(of_broker.clone(), || {})));
    cluster.start_all();
    let active = cluster.wait_until_ready();
    let orders = CreatableTopic {
        name: "orders".to_owned(),
        num_partitions: 2,
        replication_factor: 1,
        ..Default::default()
    };
    let create = CreateTopicsRequest { topics: vec![orders], ..Default::default() };
    cluster.call(active, &create.into()).unwrap();
    cluster.run_for(MINUTE);
    (cluster, files, active)
}

/// Otherwise the old log could take the place of a newer one, and win an election with its outdated
/// entries.
#[test]
fn a_removed_replica_does_not_return_after_a_power_failure() {
    let (mut cluster, files, active) = cluster_with_orders();
    let topic = cluster.image(active).unwrap().topics().by_name("orders").unwrap().id();
    let file = PathBuf::from(format!("{STORAGE_DIRECTORY}/topic-{topic}-0.records"));
    replace_file(&*files, &file, b"").unwrap();

    let topics = vec![DeleteTopicState { name: None, topic_id: topic.0, ..Default::default() }];
    let request = DeleteTopicsRequest { topics, timeout_ms: 1000, ..Default::default() };
    cluster.call(active, &request.into()).unwrap();
    assert!(cluster.run_until(MINUTE, |_| !files.exists(&file)));
    files.crash(Crash::LoseUnsynced);
    assert!(!files.exists(&file));
}

#[test]
fn a_damaged_partition_is_offline_until_the_next_start_repairs_it() {
    let (mut cluster, files, active) = cluster_with_orders();
    let topic = cluster.image(active).unwrap().topics().by_name("orders").unwrap().id();
    let have_leaders = |cluster: &TestCluster| {
        let topics = cluster.image(active).unwrap().topics();
        [0, 1]
            .map(|index| topics.partition(PartitionId::new(topic, index)).unwrap().leader.is_some())
    };

    let file = PathBuf::from(format!("{STORAGE_DIRECTORY}/topic-{topic}-0.records"));
    for expected in [[false, true], [true, true]] {
        cluster.stop(broker(1));
        cluster.run_for(MINUTE);
        replace_file(&*files, &file, b"damage").unwrap();
        cluster.start(broker(1));
        cluster.run_for(MINUTE);
        assert_eq!(have_leaders(&cluster), expected);
    }
}

#[test]
fn the_storage_conforms() {
    let files = MemVfs::new();
    let directories = ["/first", "/second"].map(PathBuf::from);
    for directory in &directories {
        files.create_dir_all(directory).unwrap();
    }

    let start = || Replicas::new(Arc::new(files.clone()), || {});
    let restart = |stopped| {
        drop(stopped);
        files.crash(Crash::LoseUnsynced);
        start()
    };
    check_replica_storage(start(), restart, &directories, 1, 300).unwrap();
}
