//! A quorum of controllers and their brokers in one process: real sockets, real files, Kafka's
//! protocol. The brokers are those of `examples/broker`, which store records.
//!
//! ```text
//! cargo run --example cluster              # runs until Ctrl-C
//! cargo run --example cluster -- --tour    # demonstrates failovers and checks the results
//! cargo run --example cluster -- --explain # follows three operations through the nodes
//! cargo run --example cluster -- --help
//! ```
#![allow(clippy::disallowed_methods)] // This program waits and measures time.

mod admin;
mod args;
mod cluster;
mod cluster_state;
mod event_printer;
mod explain;
mod layout;
mod nodes;
mod output;
mod records;
mod step_recorder;
mod tour;

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use clap::Parser;
use quorate::loggers::{BROKERS, CONNECTIONS, EVENTS, QUORUM, REQUESTS};
use tokio::signal::unix::{SignalKind, signal};
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

use crate::args::Args;
use crate::cluster::{Cluster, TRY_TOPIC};
use crate::output::Output;
use crate::step_recorder::StepRecorder;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The default log levels. They silence the loggers that would repeat the printed events.
fn default_levels() -> Targets {
    let of_events = [BROKERS, CONNECTIONS, EVENTS, QUORUM].map(|logger| (logger, Level::ERROR));
    Targets::new().with_default(Level::WARN).with_targets(of_events)
}

fn main() -> ExitCode {
    let started = Instant::now();
    let args = Args::parse();

    let levels = std::env::var("RUST_LOG")
        .ok()
        .and_then(|levels| levels.parse::<Targets>().ok())
        .unwrap_or_else(default_levels);
    let steps = StepRecorder::default();
    let step_levels = Targets::new().with_target(REQUESTS, Level::DEBUG);
    tracing_subscriber::registry()
        .with(tracing_subscriber::fmt::layer().with_writer(std::io::stderr).with_filter(levels))
        .with(args.explain.then(|| steps.clone().with_filter(step_levels)))
        .init();

    match run(&args, started, steps) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("cluster: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the cluster. Returns whether all checks of the tour have passed.
fn run(args: &Args, started: Instant, steps: StepRecorder) -> anyhow::Result<bool> {
    // The temporary directory is removed when this function returns.
    let temporary;
    let data_dir = match &args.data_dir {
        Some(dir) => dir.as_path(),
        None => {
            temporary = tempfile::tempdir()?;
            temporary.path()
        }
    };

    let stop = Arc::new(AtomicBool::new(false));
    let mut cluster = Cluster::start(args, data_dir, started, stop.clone())?;
    stop_on_signals(&cluster, &stop)?;
    let wants_crash = flag_on_sigusr1(&cluster)?;
    cluster.wait_until_ready()?;

    if args.tour {
        return tour::run(cluster);
    }
    if args.explain {
        explain::run(cluster, &steps)?;
        return Ok(true);
    }

    cluster.print_introduction(args.data_dir.is_none());
    while !stop.load(Ordering::Relaxed) {
        cluster.process_events(std::time::Duration::from_millis(100));
        cluster.nodes.check()?;
        if wants_crash.swap(false, Ordering::Relaxed) {
            cluster.crash_leader_of(TRY_TOPIC)?;
        }
    }

    Output::new(args.json).print_text("stopping");
    cluster.shutdown()?;
    Ok(true)
}

/// A flag that each SIGUSR1 sets.
fn flag_on_sigusr1(cluster: &Cluster) -> anyhow::Result<Arc<AtomicBool>> {
    let _entered = cluster.runtime().enter();
    let mut signals = signal(SignalKind::user_defined1())?;
    let flag = Arc::new(AtomicBool::new(false));
    let shared = flag.clone();
    cluster.runtime().spawn(async move {
        while signals.recv().await.is_some() {
            shared.store(true, Ordering::Relaxed);
        }
    });
    Ok(flag)
}

/// Stops the cluster after Ctrl-C or SIGTERM. A second signal ends the program at once.
fn stop_on_signals(cluster: &Cluster, stop: &Arc<AtomicBool>) -> anyhow::Result<()> {
    let _entered = cluster.runtime().enter();
    for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
        let mut signals = signal(kind)?;
        let stop = stop.clone();
        cluster.runtime().spawn(async move {
            while signals.recv().await.is_some() {
                if stop.swap(true, Ordering::Relaxed) {
                    std::process::exit(130);
                }
            }
        });
    }
    Ok(())
}
