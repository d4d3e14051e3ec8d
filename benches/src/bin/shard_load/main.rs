//! Runs `examples/sharded_store/main.rs` as processes under load and faults, and checks each read
//! for linearizability.
//!
//! ```sh
//! # All scenarios, about three minutes:
//! cargo run --release -p quorate-benches --bin shard_load
//! # Those whose name contains the word:
//! cargo run --release -p quorate-benches --bin shard_load -- kill
//! # The events with broken workers, about twenty minutes:
//! cargo run --release -p quorate-benches --bin shard_load -- events --jobs 6
//! ```
//!
//! Partitions need root, `unshare` and `ip`. The exit code is 1 if a goal is missed.
#![allow(clippy::disallowed_methods)] // It measures time.

mod clients;
mod events;
mod processes;
mod scenarios;
mod storage;

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use quorate::shards::WorkerSpec;
use quorate::{ControllerSpec, NodeId};
use quorate_examples::sharded_store::{Directory, StoreOptions, run_controller, run_worker};
use tokio::runtime::Runtime;

use crate::storage::{ColdReads, Memory};

#[derive(Parser)]
#[command(about = "Moves shards under load and faults, and checks each read")]
struct Args {
    /// Runs only the scenarios whose name contains this
    #[arg(default_value = "")]
    filter: String,
    /// It runs in a network of its own
    #[arg(long, hide = true)]
    isolated: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Measures how many shards are unserved beside broken workers
    Events(events::Options),
    #[command(flatten)]
    Role(Role),
}

/// The processes that the scenarios start.
#[derive(Subcommand)]
enum Role {
    #[command(hide = true)]
    Controller {
        id: i32,
        directory: PathBuf,
        controllers: String,
        session_ms: u64,
        #[arg(long)]
        bind: Option<SocketAddr>,
    },
    #[command(hide = true)]
    FaultyWorker { settings: PathBuf },
    #[command(hide = true)]
    Worker {
        address: String,
        controllers: String,
        warm_up_ms: u64,
        /// Without it, files are in the worker's memory
        #[arg(long)]
        shared_directory: Option<PathBuf>,
        #[arg(long)]
        without_lease: bool,
    },
}

async fn run_role(role: Role) -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    match role {
        Role::Controller { id, directory, controllers, session_ms, bind } => {
            let mut spec = ControllerSpec::new(NodeId(id), directory, &controllers)?
                .with_start_mode(quorate::StartMode::BootstrapOrJoin)
                .with_open_access();
            if let Some(address) = bind {
                spec = spec.with_socket(TcpListener::bind(address)?);
            }
            spec.config.broker_session_timeout = Duration::from_millis(session_ms);
            run_controller(spec).await
        }
        Role::FaultyWorker { settings } => events::worker::run(settings).await,
        Role::Worker { address, controllers, warm_up_ms, shared_directory, without_lease } => {
            let mut spec = WorkerSpec::new(&controllers)?;
            if without_lease {
                spec = spec.without_lease();
            }

            let options =
                StoreOptions { without_confirmation: without_lease, ..Default::default() };
            let delay = Duration::from_millis(warm_up_ms);
            match shared_directory {
                Some(path) => {
                    run_worker(spec, &address, ColdReads { inner: Directory(path), delay }, options)
                        .await
                }
                None => {
                    run_worker(
                        spec,
                        &address,
                        ColdReads { inner: Memory::default(), delay },
                        options,
                    )
                    .await
                }
            }
        }
    }
}

fn main() -> anyhow::Result<ExitCode> {
    let args = Args::parse();
    let has_met_goals = match args.command {
        Some(Command::Role(role)) => Runtime::new()?.block_on(run_role(role)).map(|()| true)?,
        Some(Command::Events(options)) => events::run(&options)?,
        None => {
            if args.isolated {
                processes::set_up_network()?;
            } else if let Some(code) = processes::run_isolated(&args.filter)? {
                return Ok(code);
            }
            Runtime::new()?.block_on(scenarios::run(&args.filter, args.isolated))?
        }
    };
    Ok(if has_met_goals { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
