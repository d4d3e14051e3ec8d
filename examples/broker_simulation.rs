//! Runs the example broker's replication in the simulator with data: crashes, power failures,
//! failed directories and a network that breaks, while producers write with `acks=all`.
//!
//! ```text
//! cargo run --profile simulation --example broker_simulation -- --seeds 1000
//! ```
//!
//! With `--store`, the brokers run the core of `quorate::store` instead.
//!
//! To test your own replication, implement [`Replication`] for it as below.

use std::process::ExitCode;
use std::sync::Arc;

use bytes::Bytes;
use clap::Parser;
use quorate::broker::replicas::{AppendedEntry, PartitionReplica};
use quorate::metadata::PartitionId;
use quorate::protocol::batch::{ProducerSequence, UserBatch};
use quorate::storage::vfs::Vfs;
use quorate::types::{ErrorCode, WallTime};
use quorate_examples::broker::{AppendedBatch, PartitionLog, Replicas};
use quorate_sim::data::{self, ClientWrite, DataStats, Disaster, Replication};
use quorate_sim::{RunOptions, RunReport};

/// Optimized for many small allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The default number of faults in each simulated run.
const STEPS: u32 = 10;

/// Runs the same [`Replicas`] that the broker's tasks use, with idempotent producers.
struct SimulatedReplicas;

impl Replication for SimulatedReplicas {
    type Storage = Replicas;
    type Log = PartitionLog;

    const IS_IDEMPOTENT: bool = true;

    fn new_storage(files: Arc<dyn Vfs>) -> Replicas {
        // The simulator asks for fetches on its own, so nothing has to wake it.
        let mut replicas = Replicas::new(files, || {});

        // Logs that lose their ends make the elections hardest.
        replicas.syncs_appends = false;
        replicas
    }

    fn with_replica<T>(
        replicas: &mut Replicas,
        id: PartitionId,
        action: impl FnOnce(&mut PartitionReplica<PartitionLog>) -> T,
    ) -> Option<T> {
        Some(action(&mut replicas.get(id).ok()?.lock().replica))
    }

    fn append(
        replicas: &mut Replicas,
        id: PartitionId,
        write: ClientWrite,
    ) -> Result<AppendedEntry, ErrorCode> {
        // The batches cycle through 1, 2 and 3 records, so three batches use six sequence numbers.
        let turn = write.sequence % 3;
        let base_sequence = write.sequence / 3 * 6 + [0, 1, 3][turn as usize];
        let producer =
            ProducerSequence { producer_id: write.client, producer_epoch: 0, base_sequence };
        let values = vec![Bytes::from("value"); 1 + turn as usize];
        let batch = UserBatch::encode(Some(producer), WallTime(0), &values);
        let batch = batch.map_err(|_| ErrorCode::InvalidRecord)?;

        // Batches travel without a connection here, so each one may overtake an earlier one.
        let AppendedBatch { header, isr } = replicas.get(id)?.lock().produce(&batch, true, true)?;
        Ok(AppendedEntry { offset: header.base_offset, end: header.end_offset(), isr })
    }

    fn decode(data: &Bytes) -> Option<ClientWrite> {
        let header = *UserBatch::first(data).ok()??.header();
        let producer = header.producer?;
        let sequence = producer.base_sequence / 6 * 3 + header.record_count - 1;
        Some(ClientWrite { client: producer.producer_id, sequence })
    }
}

/// Runs random histories on one core, and prints those that fail. The exit code is 1 if there are
/// any.
#[derive(Parser)]
struct Args {
    /// Run the core of `quorate::store` in place of the example broker.
    #[arg(long)]
    store: bool,
    /// Give each replica of the store a state.
    #[arg(long, requires = "store")]
    states: bool,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The number of seeds.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// The number of faults in each history.
    #[arg(long, default_value_t = STEPS)]
    steps: u32,
    /// Also lose the quorum and recover it. The seed chooses the disaster.
    #[arg(long)]
    disasters: bool,
    /// Let every third fault be an operator error.
    #[arg(long)]
    operator_errors: bool,
    /// Let the seed choose settings that can lose writes, such as a minimum ISR of 1.
    #[arg(long)]
    unsafe_settings: bool,
    /// Let brokers die for good and be drained, while the controller moves their replicas.
    #[arg(long, conflicts_with = "disasters")]
    repair: bool,
    /// Print the trace of each seed.
    #[arg(long)]
    trace: bool,
    /// Print a JSON object for each seed, and a summary.
    #[arg(long)]
    json: bool,
}

fn disaster_of(seed: u64) -> Disaster {
    Disaster::ALL[seed as usize % Disaster::ALL.len()]
}

fn run_with_disaster(seed: u64, options: RunOptions) -> RunReport<DataStats> {
    data::run_with_disaster::<SimulatedReplicas>(seed, options, disaster_of(seed))
}

fn main() -> ExitCode {
    let args = Args::parse();
    let mut options = RunOptions::default();
    options.steps = args.steps;
    options.trace = args.trace;
    options.has_operator_errors = args.operator_errors;
    options.has_unsafe_settings = args.unsafe_settings;
    options.has_repair = args.repair;
    options.has_states = args.states;

    let mut histories = 0;
    let mut violations = 0;
    let mut unclean = 0;
    let mut acknowledged = 0;
    let mut replaced = 0;
    let mut lost = data::LostWrites::default();
    for seed in args.seed..args.seed.saturating_add(args.seeds) {
        let report = match (args.store, args.disasters) {
            (false, false) => data::run::<SimulatedReplicas>(seed, options),
            (false, true) => run_with_disaster(seed, options),
            (true, false) => data::run_store(seed, options),
            (true, true) => data::run_store_with_disaster(seed, options, disaster_of(seed)),
        };
        histories += 1;
        violations += u64::from(report.violation.is_some());
        unclean += u64::from(report.stats.unclean_elections > 0);
        acknowledged += report.stats.acknowledged;
        replaced += report.stats.replaced_replicas;
        lost = lost + report.stats.lost;

        for line in &report.lines {
            println!("{line}");
        }
        if args.json {
            println!("{}", report.json());
        } else if report.violation.is_some() {
            let disasters = if args.disasters { " --disasters" } else { "" };
            let store = if args.store { " --store" } else { "" };
            println!("{report}\n  replay: {}{disasters}{store}", report.replay_arguments());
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
            "replaced_replicas": replaced,
            "lost": lost,
        });
        println!("{summary}");
    } else {
        println!(
            "{histories} histories, {violations} violations, {unclean} with an unclean election, \
             {acknowledged} acknowledged batches, {replaced} replaced replicas, {lost}"
        );
    }
    ExitCode::from(u8::from(violations > 0))
}

#[cfg(test)]
#[path = "tests/unit/broker_simulation.rs"]
mod tests;
