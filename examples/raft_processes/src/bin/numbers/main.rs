//! `quorate-raft` alone: three processes replicate a set of numbers.

mod node;

use std::collections::BTreeSet;
use std::ops::Range;
use std::{env, io};

use anyhow::{Result, ensure};
use clap::{Parser, Subcommand};
use raft_processes::encoding::{decode, encode};
use raft_processes::processes::{Processes, VOTERS, retry};
use raft_processes::raft_node::{self, FormatArgs, RecoverArgs, RunArgs};

use crate::node::Request;

/// A replicated set of numbers. Without a command, starts three processes and kills them.
#[derive(Parser)]
struct Args {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Prepare the empty directory of a node, and print the id of its cluster.
    Format(FormatArgs),
    /// Start a new cluster from the survivors of one that has lost its majority, and print its id.
    Recover(RecoverArgs),
    /// Run a node, which becomes a voter by itself.
    Run(RunArgs),
}

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().with_writer(io::stderr).with_ansi(false).init();

    match Args::parse().command {
        Some(Command::Format(args)) => {
            println!("{}", raft_node::format(&args)?);
            Ok(())
        }
        Some(Command::Recover(args)) => {
            println!("{}", node::recover(&args)?);
            Ok(())
        }
        Some(Command::Run(node)) => node::run(&node).await,
        None => demonstrate().await,
    }
}

async fn demonstrate() -> Result<()> {
    let mut processes = Processes::create(env::current_exe()?)?;
    VOTERS.into_iter().skip(1).try_for_each(|id| processes.format(id))?;
    VOTERS.into_iter().try_for_each(|id| processes.start(id, "run"))?;
    for id in VOTERS {
        processes.wait_for_line(id, "3 voters").await?;
    }

    let first = insert_all(&processes, 0..10).await?;
    processes.kill(first);
    println!("node {first} has committed 10 numbers, and is killed");

    // Meanwhile the other two nodes delete the records that the killed node needs next.
    let second = insert_all(&processes, 10..110).await?;
    println!("node {second} has taken over, and committed 100 more");

    processes.start(first, "run")?;
    processes.wait_for_line(first, "loading snapshot").await?;
    wait_for_numbers(&processes, first, 0..110).await?;
    println!("node {first} has restarted, and caught up from a snapshot");

    // Now every commit needs the node that has installed the snapshot.
    processes.kill(second);
    insert_all(&processes, 110..115).await?;
    println!("node {second} is killed, and the other two have committed 5 more");

    processes.running.clear();
    VOTERS.into_iter().try_for_each(|id| processes.start(id, "run"))?;
    for id in VOTERS {
        wait_for_numbers(&processes, id, 0..115).await?;
    }
    println!("all nodes are killed and restarted, and each has all 115 numbers");

    processes.running.clear();
    processes.recover(&[second])?;
    VOTERS.into_iter().skip(1).try_for_each(|id| processes.format(id))?;
    VOTERS.into_iter().try_for_each(|id| processes.start(id, "run"))?;
    insert_all(&processes, 115..120).await?;
    for id in VOTERS {
        wait_for_numbers(&processes, id, 0..120).await?;
    }
    println!("only the disk of node {second} is left, and a new cluster has continued from it");
    Ok(())
}

/// Returns the node that has acknowledged the last number, which is the leader.
async fn insert_all(processes: &Processes, numbers: Range<u64>) -> Result<i32> {
    let mut nodes = VOTERS;
    for number in numbers {
        let request = encode(&Request::Insert(number))?;
        retry(async || {
            processes.call(nodes[0], request.clone()).await.inspect_err(|_| nodes.rotate_left(1))
        })
        .await?;
    }
    Ok(nodes[0])
}

async fn wait_for_numbers(processes: &Processes, id: i32, expected: Range<u64>) -> Result<()> {
    retry(async || {
        let response = processes.call(id, encode(&Request::List)?).await?;
        let numbers: BTreeSet<u64> = decode(&response)?;
        ensure!(numbers == expected.clone().collect(), "node {id} has the numbers {numbers:?}");
        Ok(())
    })
    .await
}
