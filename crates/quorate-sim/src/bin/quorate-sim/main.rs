//! `quorate-sim`: runs random histories of clusters, or searches all states of a small quorum.

mod model_check;
mod run;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// Optimized for many small allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
#[command(version, about = "Simulates whole clusters and checks their invariants")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run random histories on all cores. The exit code is 1 if an invariant was violated.
    Run(run::RunArgs),
    /// Check every order of events in a small quorum. The exit code is 1 if an invariant was
    /// violated.
    ModelCheck(model_check::ModelCheckArgs),
}

fn main() -> ExitCode {
    let result = match Cli::parse().command {
        Command::Run(args) => Ok(run::run_seeds(&args)),
        Command::ModelCheck(args) => model_check::run_model_checker(&args),
    };
    result.unwrap_or_else(|error| {
        eprintln!("{error}");
        ExitCode::from(2)
    })
}
