//! Runs the example broker's replication in the simulator with data: crashes, power failures,
//! failed directories and a network that breaks, while producers write with `acks=all`.
//!
//! ```text
//! cargo run --profile simulation --example broker_simulation -- --seeds 1000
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
use quorate_sim::kafka::data::{self, DataStats, Disaster, Replication};
use quorate_sim::kafka::{RunOptions, RunReport};

/// Optimized for many small allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The faults in each history, unless `--steps` names another number.
const STEPS: u32 = 10;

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

/// Runs random histories on one core, and prints those that fail. The exit code is 1 if there are
/// any.
#[derive(Parser)]
struct Args {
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
    /// Print the trace of each seed.
    #[arg(long)]
    trace: bool,
    /// Print a JSON object for each seed, and a summary.
    #[arg(long)]
    json: bool,
}

fn run_with_disaster(seed: u64, options: RunOptions) -> RunReport<DataStats> {
    let disaster = Disaster::ALL[seed as usize % Disaster::ALL.len()];
    data::run_with_disaster::<SimulatedReplicas>(seed, options, disaster)
}

fn main() -> ExitCode {
    let args = Args::parse();
    let mut options = RunOptions::default();
    options.steps = args.steps;
    options.trace = args.trace;
    options.has_operator_errors = args.operator_errors;

    let mut histories = 0;
    let mut violations = 0;
    let mut unclean = 0;
    let mut acknowledged = 0;
    for seed in args.seed..args.seed.saturating_add(args.seeds) {
        let report = if args.disasters {
            run_with_disaster(seed, options)
        } else {
            data::run::<SimulatedReplicas>(seed, options)
        };
        histories += 1;
        violations += u64::from(report.violation.is_some());
        unclean += u64::from(report.stats.unclean_elections > 0);
        acknowledged += report.stats.acknowledged;

        for line in &report.lines {
            println!("{line}");
        }
        if args.json {
            println!("{}", report.json());
        } else if report.violation.is_some() {
            let disasters = if args.disasters { " --disasters" } else { "" };
            println!("{report}\n  replay: {}{disasters}", report.replay_arguments());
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
#[path = "tests/unit/broker_simulation.rs"]
mod tests;
