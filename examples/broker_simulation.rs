//! Runs the example broker's replication in the simulator with data: crashes, power failures, failed
//! directories and a network that breaks, while producers write with `acks=all`.
//!
//! ```text
//! cargo run --release -p quorate-sim --example broker_simulation -- --seeds 1000
//! ```
//!
//! To test your own replication, implement [`Replication`] for it as below.

use std::process::ExitCode;
use std::sync::Arc;

use bytes::Bytes;
use clap::Parser;
use quorate::broker::replicas::ReplicaStorage;
use quorate::metadata::PartitionId;
use quorate::protocol::batch::UserBatch;
use quorate::protocol::messages::{FetchRequest, FetchResponse};
use quorate::storage::vfs::Vfs;
use quorate::types::{ErrorCode, MonoTime, NodeId, Offset, TopicId};
use quorate_examples::broker::{AppendedBatch, Replicas};
use quorate_sim::kafka::data::{self, DataRunOptions, Disaster, Replication};

/// Optimized for many small allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The same [`Replicas`] that the broker's tasks use.
struct SimulatedReplicas(Replicas);

impl Replication for SimulatedReplicas {
    type PendingProduce = AppendedBatch;

    fn new(_: NodeId, files: Arc<dyn Vfs>) -> Self {
        // The simulator asks for fetches on its own, so nothing has to wake it.
        SimulatedReplicas(Replicas::new(files, || {}))
    }

    fn storage(&mut self) -> &mut dyn ReplicaStorage {
        &mut self.0
    }

    fn produce(&mut self, id: PartitionId, batch: Bytes) -> Result<AppendedBatch, ErrorCode> {
        // Batches travel without a connection here, so each one may overtake an earlier one.
        let batch = UserBatch::from_producer(&batch).map_err(|_| ErrorCode::InvalidRecord)?;
        self.0.get(id)?.lock().produce(&batch, true, true)
    }

    fn poll_produce(&mut self, batch: &AppendedBatch) -> Option<Result<Offset, ErrorCode>> {
        match batch.isr.is_committed(batch.header.end_offset()) {
            Ok(true) => Some(Ok(batch.header.base_offset)),
            Ok(false) => None,
            Err(error) => Some(Err(error)),
        }
    }

    fn fetch_request(&mut self, leader: NodeId) -> Option<FetchRequest> {
        self.0.fetch_request(leader)
    }

    fn handle_fetch(&mut self, now: MonoTime, request: &FetchRequest) -> FetchResponse {
        self.0.handle_fetch(Some(now), request, |topic, index| {
            Ok(PartitionId::new(TopicId(topic.topic_id), index))
        })
    }

    fn handle_fetch_response(
        &mut self,
        leader: NodeId,
        request: &FetchRequest,
        response: FetchResponse,
    ) {
        self.0.handle_fetch_response(leader, request, &response);
    }

    fn read_log(&mut self, id: PartitionId) -> Option<(Bytes, Offset)> {
        self.0.get(id).ok()?.lock().read_all().ok()
    }
}

/// Runs random histories on one core, and prints those that fail. The exit code is 1 if there are any.
#[derive(Parser)]
struct Args {
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The number of seeds.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// The number of faults in each history.
    #[arg(long, default_value_t = DataRunOptions::default().steps)]
    steps: u32,
    /// Also lose the quorum and recover it. The seed chooses the disaster.
    #[arg(long)]
    disasters: bool,
    /// Print the trace of each seed.
    #[arg(long)]
    trace: bool,
    /// Print a JSON object for each seed, and a summary.
    #[arg(long)]
    json: bool,
}

fn run_with_disaster(seed: u64, options: DataRunOptions) -> data::DataRunReport {
    let disaster = Disaster::ALL[seed as usize % Disaster::ALL.len()];
    data::run_with_disaster::<SimulatedReplicas>(seed, options, disaster)
}

fn main() -> ExitCode {
    let args = Args::parse();
    let options = DataRunOptions { steps: args.steps, trace: args.trace };

    let (mut histories, mut violations, mut unclean, mut acknowledged) = (0, 0, 0, 0);
    for seed in args.seed..args.seed.saturating_add(args.seeds) {
        let report = if args.disasters {
            run_with_disaster(seed, options)
        } else {
            data::run::<SimulatedReplicas>(seed, options)
        };
        histories += 1;
        violations += u64::from(report.violation.is_some());
        unclean += u64::from(report.unclean_elections > 0);
        acknowledged += report.acknowledged;

        for line in &report.lines {
            println!("{line}");
        }
        if args.json {
            println!("{}", report.json());
        } else if report.violation.is_some() {
            let disasters = if args.disasters { " --disasters" } else { "" };
            println!("{report}\n  replay: --seed {seed} --steps {}{disasters} --trace", args.steps);
        }
        if histories % 2000 == 0 {
            eprintln!("{histories} histories, {violations} violations");
        }
    }

    if args.json {
        let summary = serde_json::json!({
            "histories": histories,
            "violations": violations,
            "with_unclean_election": unclean,
            "acknowledged": acknowledged,
        });
        println!("{summary}");
    } else {
        println!(
            "{histories} histories, {violations} violations, {unclean} with an unclean election, \
             {acknowledged} acknowledged batches"
        );
    }
    ExitCode::from(u8::from(violations > 0))
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use quorate::broker::replicas::conformance::check_replica_storage;
    use quorate::manager::{ApiError, Manager, Plugins, Table, TopicSpec, Tx};
    use quorate::metadata::MetadataImage;
    use quorate::placement::StripedPlacer;
    use quorate::storage::vfs::{Crash, MemVfs, replace_file};
    use quorate::types::Rng;
    use quorate_sim::kafka::SourceDisk;
    use quorate_sim::kafka::test_cluster::{STORAGE_DIRECTORY, TestCluster, broker};
    use quorate_sim::violation::{CheckResult, InvariantViolation};

    use super::*;

    fn run(seed: u64) -> data::DataRunReport {
        data::run::<SimulatedReplicas>(seed, DataRunOptions::default())
    }

    #[test]
    fn histories_with_data_violate_no_invariant() {
        let (mut acknowledged, mut consumed, mut leader_changes) = (0, 0, 0);
        for seed in 1..=16 {
            let report = run(seed);
            assert!(report.violation.is_none(), "{report}");
            acknowledged += report.acknowledged;
            consumed += report.consumed;
            leader_changes += report.leader_changes;
        }

        // Runs without any activity would prove nothing.
        assert!(acknowledged > 500 && consumed > 500 && leader_changes > 16);
    }

    #[test]
    fn no_record_is_lost_in_a_disaster() {
        for seed in 1..=Disaster::ALL.len() as u64 {
            let report = run_with_disaster(seed, DataRunOptions { steps: 2, trace: false });
            assert!(report.violation.is_none(), "{report}");
        }
    }

    #[test]
    fn a_seed_repeats_its_history() {
        assert_eq!(run(1).history_hash, run(1).history_hash);
    }

    const SCHEMAS: Table<String, String> = Table::new("schemas");

    /// Creates a topic with a schema, or deletes it if it exists.
    struct Toggle;

    impl Manager for Toggle {
        type Request = String;
        type Response = ();

        fn handle(&self, tx: &mut Tx<'_>, name: String) -> Result<(), ApiError> {
            if tx.get(SCHEMAS, &name)?.is_some() {
                return tx.delete_topic(&name);
            }
            let topic = tx.create_topic(&TopicSpec::new(&name, 1, 2), &StripedPlacer)?;
            tx.put_for_topic(SCHEMAS, topic, &name, &"schema".to_owned())
        }
    }

    struct Toggling {
        schemas_max: usize,
    }

    impl data::ManagerWorkload for Toggling {
        type Manager = Toggle;

        fn plugins(&self) -> Plugins {
            Plugins::default().with_manager(Toggle)
        }

        fn next_request(&mut self, rng: &mut Rng, _: &MetadataImage) -> String {
            format!("collection-{}", rng.index(3))
        }

        fn check(&mut self, image: &MetadataImage) -> CheckResult {
            let topics = image.topics().iter().filter(|it| it.name().starts_with("collection"));
            let (topics, schemas) = (topics.count(), SCHEMAS.iter(image).count());
            if topics != schemas || schemas > self.schemas_max {
                let detail = format!("{topics} topics and {schemas} schemas");
                return Err(InvariantViolation::new("the schemas are as expected", detail));
            }
            Ok(())
        }
    }

    #[test]
    fn a_manager_runs_beside_the_records() {
        let run = |seed, schemas_max| {
            let options = DataRunOptions::default();
            data::run_with_manager::<SimulatedReplicas>(seed, options, Toggling { schemas_max })
        };
        for seed in 1..=3 {
            let report = run(seed, 3);
            assert!(report.violation.is_none(), "{report}");
        }

        // The requests take effect, and the workload's invariant is checked.
        assert_eq!(run(1, 0).violation.unwrap().detail, "1 topics and 1 schemas");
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
}
