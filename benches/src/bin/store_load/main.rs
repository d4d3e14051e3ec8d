//! The processes of the benchmark of `quorate::store`: a controller, a node, a load generator, and
//! the admin requests that prepare a load. The script `benches/store` starts them.
#![allow(clippy::disallowed_methods)] // It measures time.

mod admin;
mod connection;
mod load;
mod node;
mod protocol;
mod state;

use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::{Parser, Subcommand};
use quorate::ControllerSpec;
use quorate::admin::AdminClient;
use tokio::signal::unix::{SignalKind, signal};

#[derive(Parser)]
#[command(about = "The processes of the benchmark of the store; run them with benches/store")]
struct Args {
    /// The address of the controller
    #[arg(long)]
    controller: String,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs the only controller until SIGTERM
    Controller { directory: PathBuf },
    /// Runs a node of the store until SIGTERM
    Node(node::Options),
    /// Writes or reads, and prints the results as JSON
    Load(load::Options),
    /// Creates a topic with a minimum ISR of 2, whose leaders rotate through the replicas
    Create {
        topic: String,
        partitions: i32,
        #[arg(required = true)]
        replicas: Vec<i32>,
        /// Only so many of the replicas lead
        #[arg(long)]
        leaders: Option<NonZeroUsize>,
    },
    /// Gives the first partition of a topic other replicas, and waits until they are in sync
    Reassign {
        topic: String,
        #[arg(required = true)]
        replicas: Vec<i32>,
    },
    /// Waits until every partition has a leader and an ISR of this size
    WaitForIsr { size: usize },
    /// Backs a topic up
    Backup { topic: String, file: PathBuf },
    /// Restores a backup into a new topic
    Restore { topic: String, file: PathBuf },
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    // As in the `quorate` binary. Huge pages would hide how much memory a node uses.
    #[cfg(target_os = "linux")]
    nix::sys::prctl::set_thp_disable(true)?;
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();

    let Args { controller, command } = Args::parse();
    match command {
        Command::Controller { directory } => run_controller(directory, &controller).await,
        Command::Node(options) => node::run(&controller, options).await,
        Command::Load(options) => load::run(&controller, options).await,
        Command::Create { topic, partitions, replicas, leaders } => {
            let leaders = leaders.map_or(usize::MAX, NonZeroUsize::get).min(replicas.len());
            admin::create(&controller, &topic, partitions, &replicas, leaders).await
        }
        Command::Reassign { topic, replicas } => {
            admin::reassign(&controller, &topic, &replicas).await
        }
        Command::WaitForIsr { size } => admin::wait_for_isr(&controller, size).await,
        Command::Backup { topic, file } => {
            AdminClient::new(&controller)?.backup_topic(&topic, file, drop).await?;
            Ok(())
        }
        Command::Restore { topic, file } => {
            AdminClient::new(&controller)?.restore_topic(file, Some(&topic), drop).await?;
            Ok(())
        }
    }
}

async fn run_controller(directory: PathBuf, address: &str) -> anyhow::Result<()> {
    let controller = ControllerSpec::standalone(directory, address)?.start().await?;
    let mut terminate = signal(SignalKind::terminate())?;
    println!("READY");

    terminate.recv().await;
    Ok(controller.shutdown().await?)
}
