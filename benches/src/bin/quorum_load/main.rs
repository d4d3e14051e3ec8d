//! Puts load on a quorum of controllers and prints the measurements as one line of JSON.
//!
//! It creates topics one after the other and with many clients, creates large topics, sends
//! heartbeats, follows the log, and measures the failover after a crash of the active controller.
//! It works with any implementation: `benches/compare` runs it with quorate and with Kafka's
//! controllers.
//!
//! There are no real brokers. The program registers some ids and sends their heartbeats.

#![allow(clippy::disallowed_methods)] // This program waits and measures time.

mod floor;
mod followers;
mod loads;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use quorate_benches::quorum::Quorum;
use quorate_runtime::{Clock, StreamMemory};
use serde::Serialize;

use crate::followers::FollowedQuorum;
use crate::loads::Measurements;

/// The controllers and the loads. A load with the number 0 is skipped.
#[derive(Parser)]
struct Options {
    /// The controllers' addresses (host:port), separated by commas.
    #[arg(long, value_delimiter = ',', required_unless_present = "floor")]
    controllers: Vec<String>,
    /// The cluster id.
    #[arg(long, required_unless_present = "floor")]
    cluster_id: Option<String>,
    /// The number of brokers to register. Their ids start at 100.
    #[arg(long, default_value_t = 6)]
    brokers: i32,
    /// The number of topics with 1 partition to create one after the other.
    #[arg(long, default_value_t = 0)]
    serial: u32,
    /// The number of topics with 10 partitions to create with `--clients` concurrent clients.
    #[arg(long, default_value_t = 0)]
    concurrent: u32,
    /// The number of concurrent clients.
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// The number of topics with 1000 partitions to create with 4 concurrent clients.
    #[arg(long, default_value_t = 0)]
    bulk: u32,
    /// The number of connections that send heartbeats without a pause.
    #[arg(long, default_value_t = 0)]
    heartbeats: usize,
    /// The duration of the heartbeat load.
    #[arg(long, default_value_t = 4)]
    heartbeat_seconds: u64,
    /// Create topics while so many brokers follow the log. Several numbers are separated by commas.
    #[arg(long, value_delimiter = ',')]
    followers: Vec<usize>,
    /// The number of topics with 9,999 partitions to create while they follow. The load fails if a
    /// follower is disconnected.
    #[arg(long, default_value_t = 0, requires = "followers")]
    followed_large: usize,
    /// Run only the load of `--followers`, against a server that does nothing but the syncs and the
    /// round trips. Its files are in this directory.
    #[arg(long, requires = "followers", conflicts_with = "controllers", value_name = "DIRECTORY")]
    floor: Option<PathBuf>,
    /// The controllers' process ids, in the order of the addresses, to measure their memory.
    #[arg(long, value_delimiter = ',')]
    pids: Vec<u32>,
    /// Fence the first broker, and measure the heartbeats of another one meanwhile.
    #[arg(long)]
    fence: bool,
    /// Finally kill the active controller, and measure the time to the next acknowledged create.
    #[arg(long, requires = "pids")]
    kill: bool,
}

/// What the program prints.
#[derive(Default, Serialize)]
struct Results {
    #[serde(flatten)]
    measurements: Measurements,
    /// One item for each number in `--followers`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    followers: Vec<Measurements>,
}

fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    if let Some(directory) = &options.floor {
        return measure_floor(directory, &options.followers);
    }

    let mut quorum = Quorum::new(options.controllers, options.cluster_id.unwrap_or_default());
    quorum.register_brokers(options.brokers)?;
    let heartbeats = quorum.start_heartbeats();

    let mut measurements = Measurements::default();
    if options.serial > 0 {
        loads::measure_serial_creates(&mut quorum, options.serial, &mut measurements)?;
    }
    if options.concurrent > 0 {
        let clients = options.clients.max(1);
        let count = options.concurrent;
        let took = loads::create_concurrently(&mut quorum, "concurrent", clients, count, 10)?;
        measurements.add_rate("concurrent_topics_per_s", count.into(), took);
    }
    if options.bulk > 0 {
        let took = loads::create_concurrently(&mut quorum, "bulk", 4, options.bulk, 1000)?;
        measurements.add_rate("bulk_partitions_per_s", u64::from(options.bulk) * 1000, took);
    }
    if options.heartbeats > 0 {
        let span = Duration::from_secs(options.heartbeat_seconds);
        let (count, took) = loads::send_heartbeats(&mut quorum, options.heartbeats, span)?;
        measurements.add_rate("heartbeats_per_s", count, took);
    }

    let mut followers = Vec::new();
    for count in options.followers {
        let mut followed = FollowedQuorum::connect(&quorum, count)?;
        let mut row = Measurements::default();
        followed.measure_single_creates(&mut row)?;
        followed.measure_busy_creates(&mut row)?;
        if options.followed_large > 0 {
            followed.measure_large_creates(options.followed_large, &mut row)?;
        }
        followers.push(row);
    }

    if !options.pids.is_empty() {
        loads::measure_memory(&options.pids, &mut measurements)?;
    }
    if options.fence {
        heartbeats.skip_first_broker();
        loads::measure_fencing(&mut quorum, &mut measurements)?;
    }
    if options.kill {
        loads::measure_failover(&mut quorum, &options.pids, &mut measurements)?;
    }

    println!("{}", serde_json::to_string(&Results { measurements, followers })?);
    Ok(())
}

fn measure_floor(directory: &Path, follower_counts: &[usize]) -> anyhow::Result<()> {
    let quorum = Quorum::new(vec![floor::start(directory)?], String::new());
    let mut followers = Vec::new();
    for count in follower_counts {
        let mut row = Measurements::default();
        FollowedQuorum::connect(&quorum, *count)?.measure_single_creates(&mut row)?;
        followers.push(row);
    }

    println!("{}", serde_json::to_string(&Results { followers, ..Results::default() })?);
    Ok(())
}

/// The memory of one stream, which the load must never wait for.
fn unlimited_memory() -> Arc<StreamMemory> {
    Arc::new(StreamMemory::new(Clock::new(), usize::MAX))
}
