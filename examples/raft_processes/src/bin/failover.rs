//! The command line of the failover controller, and its demonstration.

use std::{env, fs, io};

use anyhow::Result;
use clap::{Parser, Subcommand};
use quorate_types::NodeId;
use raft_processes::failover::cluster::Cluster;
use raft_processes::failover::databases::{self, DatabaseRequest};
use raft_processes::failover::elect::{self, ElectArgs};
use raft_processes::failover::{broker, controller};
use raft_processes::raft_node::{self, FormatArgs, RecoverArgs, RunArgs};

/// A failover controller for databases. Without a command, starts six processes and shows
/// failovers.
#[derive(Parser)]
struct Args {
    /// The highest program level that this node supports. A real program has a constant instead.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(i16).range(1..))]
    max_level: i16,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Prepare the empty directory of a node, and print the id of its cluster.
    Format(FormatArgs),
    /// Start a new cluster from the survivors of one that has lost its majority, and print its id.
    Recover(RecoverArgs),
    /// Choose the primary of databases that have none, as after a recovery.
    Elect(ElectArgs),
    /// Run a controller, which becomes a voter by itself.
    Controller(RunArgs),
    /// Run the agent of a database server.
    Broker {
        #[command(flatten)]
        node: RunArgs,
        /// Servers with lower numbers become the primary first.
        #[arg(long)]
        priority: u32,
    },
}

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().with_writer(io::stderr).with_ansi(false).init();

    let Args { max_level, command } = Args::parse();
    match command {
        Some(Command::Format(args)) => {
            println!("{}", raft_node::format(&args)?);
            Ok(())
        }
        Some(Command::Recover(args)) => {
            let report = controller::recover(&args)?;
            eprintln!("{report}");
            println!("{}", report.identity.cluster_id);
            Ok(())
        }
        Some(Command::Elect(args)) => elect::run(&args).await,
        Some(Command::Controller(node)) => {
            controller::run(&node, databases::config(max_level)).await
        }
        Some(Command::Broker { node, priority }) => broker::run(&node, max_level, priority).await,
        None => demonstrate().await,
    }
}

async fn demonstrate() -> Result<()> {
    println!(
        "Starting controllers 1 to 3 and brokers 11 to 13, and creating the database `orders`."
    );
    let mut cluster = Cluster::start(&env::current_exe()?).await?;
    cluster.create("orders").await?;
    show_primary(&cluster, 11, 3).await?;

    let active = cluster.controllers[0];
    println!("Killing the primary, together with the active controller {active}.");
    cluster.processes.kill(11);
    cluster.processes.kill(active);
    show_primary(&cluster, 12, 2).await?;

    println!("Restarting both.");
    cluster.start_nodes([11, active])?;
    show_primary(&cluster, 12, 3).await?;

    println!("Asking the manager for a switchover.");
    cluster
        .call(&DatabaseRequest::SwitchOver { name: "orders".into(), primary: NodeId(13) })
        .await?;
    show_primary(&cluster, 13, 3).await?;

    println!("The primary's health check fails, so its broker asks to be fenced.");
    let sick = cluster.processes.directory(13).join("sick");
    fs::write(&sick, "")?;
    show_primary(&cluster, 11, 2).await?;

    println!("The health check passes again.");
    fs::remove_file(sick)?;
    show_primary(&cluster, 11, 3).await
}

async fn show_primary(cluster: &Cluster, primary: i32, in_sync: usize) -> Result<()> {
    let began = tokio::time::Instant::now();
    cluster.wait_for_primary("orders", primary, in_sync).await?;

    let seconds = began.elapsed().as_secs_f64();
    println!(
        "  after {seconds:.1} s: broker {primary} is the primary, with {in_sync} replicas in sync"
    );
    Ok(())
}
