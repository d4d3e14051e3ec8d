//! A user's own log on the lower API, which keeps its entries in files and syncs each append.
//!
//! No example has such a log, so only these tests check what `Replication::SYNCS_APPENDS` promises.

mod log;
mod storage;

use std::sync::Arc;
use std::time::Duration;

use quorate::broker::replicas::PartitionReplica;
use quorate::broker::replicas::conformance::{self, ReplicaLogSuite};
use quorate::metadata::PartitionId;
use quorate::protocol::messages::CreateTopicsRequest;
use quorate::protocol::messages::create_topics::CreatableTopic;
use quorate::storage::vfs::{Crash, MemVfs, OsVfs, Vfs};
use quorate_sim::RunOptions;
use quorate_sim::data::{self, Replication};
use quorate_sim::kafka::test_cluster::{TestCluster, broker};

use self::log::Log;
use self::storage::Storage;

#[test]
fn the_log_conforms_under_power_failures() {
    let files = MemVfs::new();
    let dir = conformance::directory("/data", false);
    files.create_dir_all(dir.path()).unwrap();
    let open = |name: &str| {
        files.crash(Crash::LoseUnsynced);
        Log::open(Arc::new(files.clone()), &dir, dir.path().join(name))
    };
    ReplicaLogSuite::new().check(open).unwrap();
}

#[test]
fn the_log_conforms_on_real_files() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = conformance::directory(temporary.path(), false);
    let open = |name: &str| Log::open(Arc::new(OsVfs), &dir, dir.path().join(name));
    ReplicaLogSuite::new().check(open).unwrap();
}

struct Simulated;

impl Replication for Simulated {
    type Storage = Storage;
    type Log = Log;

    const SYNCS_APPENDS: bool = true;

    fn new_storage(files: Arc<dyn Vfs>) -> Storage {
        Storage { files, replicas: Default::default() }
    }

    fn with_replica<T>(
        storage: &mut Storage,
        partition: PartitionId,
        action: impl FnOnce(&mut PartitionReplica<Log>) -> T,
    ) -> Option<T> {
        storage.replicas.get_mut(&partition).map(action)
    }
}

fn check_histories(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        let report = data::run::<Simulated>(seed, RunOptions::default());
        assert!(report.violation.is_none(), "{report}");
        assert_eq!(report.stats.lost.total(), 0, "{report}");
    }
}

#[test]
fn no_fault_loses_an_acknowledged_write() {
    check_histories(1..3);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_no_fault_loses_an_acknowledged_write_with_more_seeds() {
    check_histories(3..14);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_no_repair_loses_an_acknowledged_write() {
    let mut options = RunOptions::default();
    options.has_repair = true;
    for seed in 1..=2 {
        let report = data::run::<Simulated>(seed, options);
        assert!(report.violation.is_none(), "{report}");

        // In some of these runs an operator forces elections, which give up writes on purpose.
        let lost = report.stats.lost;
        let given_up = if report.stats.forced_elections > 0 { lost.forced } else { 0 };
        assert!(report.stats.replaced_replicas > 0 && lost.total() == given_up, "{report}");
    }
}

#[test]
#[ignore = "takes minutes, even with --profile simulation"]
fn only_an_operator_gives_up_writes_in_2000_histories() {
    let mut lost = data::LostWrites::default();
    let mut elections = 0;
    let mut snapshots = 0;
    for seed in 1..=2000 {
        let report = data::run::<Simulated>(seed, RunOptions::default());
        assert!(report.violation.is_none(), "{report}");

        lost = lost + report.stats.lost;
        elections += report.stats.unclean_elections;
        snapshots += report.stats.snapshots;
        if seed % 100 == 0 {
            println!(
                "{seed} histories, {elections} unclean elections, {snapshots} snapshots, {lost}"
            );
        }
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_5000_partitions_have_leaders_soon_after_a_power_failure() {
    let mut cluster = TestCluster::formatted(1, 3);
    cluster.set_storage(|_, files| Box::new(Simulated::new_storage(files)));
    let active = cluster.start_until_ready();
    let topic = CreatableTopic {
        name: "t".to_owned(),
        num_partitions: 5000,
        replication_factor: 3,
        ..Default::default()
    };
    cluster
        .call(active, &CreateTopicsRequest { topics: vec![topic], ..Default::default() }.into())
        .unwrap();

    (1..=3).for_each(|number| cluster.lose_power(broker(number)));
    cluster.run_for(Duration::from_secs(15));
    let offline =
        |cluster: &TestCluster| cluster.image(active).unwrap().topics().leaderless_count();
    assert_eq!(offline(&cluster), 5000);

    // The reports fill several heartbeats, which must not wait for the interval of two seconds.
    cluster.start_all();
    assert!(cluster.run_until(Duration::from_secs(2), |cluster| offline(cluster) == 0));
}
