//! The four crates together, as the control plane of a search engine: three controllers and four
//! brokers in one thread. Read `search.rs` first; `docs/controller.md` explains the rest.
//!
//! `cargo run --example composed`, `cargo test --example composed`

mod broker;
mod cluster;
mod controllers;
mod search;

use anyhow::{Context, ensure};
use quorate_broker::{BrokerInput, BrokerState};

fn main() -> anyhow::Result<()> {
    // The controllers log why they reject a request of a broker.
    tracing_subscriber::fmt::init();
    run(7)
}

fn run(seed: u64) -> anyhow::Result<()> {
    println!("Four brokers register. Broker 14 has no SSD.");
    let mut cluster = cluster::Cluster::start(seed)?;
    cluster.run_for(15)?;

    println!("The manager creates an index, and the placer chooses its replicas.");
    cluster.create_index("books", "title, author")?;
    cluster.check_isrs(&[11, 12, 13])?;

    println!("The active controller crashes. Its successor creates another index.");
    cluster.controllers.crash_leader()?;
    cluster.create_index("films", "title, year")?;
    cluster.check_isrs(&[11, 12, 13])?;
    for node in cluster.brokers.values() {
        let schemas = search::SCHEMAS.iter(node.broker.metadata_cache().image());
        ensure!(schemas.count() == 2, "a broker lacks a schema");
    }

    println!("Broker 11 freezes, and its session expires.");
    let frozen = cluster.brokers.remove(&11).context("no such broker")?;
    cluster.run_for(12)?;
    cluster.check_isrs(&[12, 13])?;

    println!("Broker 11 continues, and the leaders add it to their ISRs again.");
    cluster.brokers.insert(11, frozen);
    cluster.run_for(5)?;
    cluster.check_isrs(&[11, 12, 13])?;

    println!("Broker 12 hands over its leaderships, and shuts down.");
    let leaving = cluster.brokers.get_mut(&12).context("no such broker")?;
    leaving.broker.handle(cluster.now, BrokerInput::BeginControlledShutdown);
    cluster.run_for(5)?;
    ensure!(cluster.brokers[&12].broker.lifecycle().state() == BrokerState::ShuttingDown);
    cluster.check_isrs(&[11, 13])
}

#[test]
fn every_partition_has_the_expected_leader_and_isr_after_each_step() -> anyhow::Result<()> {
    (1..=5).try_for_each(run)
}
