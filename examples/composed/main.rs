//! The four crates together, as the control plane of a search engine: three controllers and four
//! brokers in one thread. Read `search.rs` first; `docs/driver.md` explains the rest.
//!
//! `cargo run --example composed`, `cargo test --example composed`

mod broker;
mod cluster;
mod controllers;
mod search;
#[cfg(test)]
mod tests;

use anyhow::{Context, ensure};
use quorate_broker::BrokerInput;
use quorate_broker::lifecycle::BrokerState;
use quorate_metadata::{ConfigKind, MetadataVersion};

use crate::cluster::{Cluster, set_config_request, upgrade_request};

fn main() -> anyhow::Result<()> {
    // The controllers log why they reject a request of a broker.
    tracing_subscriber::fmt::init();
    run(7)
}

fn run(seed: u64) -> anyhow::Result<()> {
    println!("Four brokers register. Broker 14 has no SSD.");
    let mut cluster = Cluster::start(seed)?;
    cluster.run_for(15)?;

    println!("The manager creates an index, and the placer chooses its replicas.");
    cluster.create_index("books", "title, author")?;
    cluster.check_isrs(&[11, 12, 13])?;

    println!("The active controller crashes. Its successor creates another index.");
    let leader = cluster.controllers.quorum.leader().context("there is no leader")?;
    cluster.controllers.crash(leader);
    cluster.create_index("films", "title, year")?;
    cluster.check_isrs(&[11, 12, 13])?;
    for node in cluster.brokers.values() {
        let schemas = search::SCHEMAS.iter(node.broker.metadata_cache().image());
        ensure!(schemas.count() == 2, "a broker lacks a schema");
    }

    println!("The crashed controller restarts, and an administrator raises metadata.version.");
    cluster.controllers.start_node(leader);
    cluster.run_for(2)?;
    let level = MetadataVersion::DEFAULT.level() + 1;
    cluster.execute(upgrade_request(level))?;
    ensure!(cluster.image.features().metadata_version().level() == level);

    println!("The administrator changes the configuration of a topic.");
    cluster.execute(set_config_request(ConfigKind::TOPIC, "books", "min.insync.replicas", "2"))?;
    ensure!(cluster.image.configs().topic_config("books", "min.insync.replicas") == Some("2"));

    println!("Broker 11 freezes, and its session expires.");
    let frozen = cluster.brokers.remove(&11).context("no such broker")?;
    cluster.run_for(12)?;
    cluster.check_isrs(&[12, 13])?;

    println!("Broker 11 continues, and the leaders add it to their ISRs again.");
    cluster.brokers.insert(11, frozen);
    cluster.run_for(5)?;
    cluster.check_isrs(&[11, 12, 13])?;

    println!("Broker 13 is demoted, and the balancer moves its leaderships.");
    ensure!(cluster.leader_count(13) > 0);
    cluster.execute(set_config_request(ConfigKind::BROKER, "13", "quorate.mark", "demote"))?;
    cluster.run_for(5)?;
    ensure!(cluster.leader_count(13) == 0);

    println!("Broker 12 hands over its leaderships, and shuts down.");
    let leaving = cluster.brokers.get_mut(&12).context("no such broker")?;
    leaving.broker.handle(cluster.now, BrokerInput::BeginControlledShutdown);
    cluster.run_for(5)?;
    ensure!(cluster.brokers[&12].broker.lifecycle().state() == BrokerState::ShuttingDown);
    cluster.check_isrs(&[11, 13])?;

    println!("Broker 12 never returns. The controller restores its replicas on the new broker 15.");
    cluster.brokers.remove(&12);
    cluster.add_broker(15, "ssd");
    cluster.run_for(35)?;
    cluster.check_isrs(&[11, 13, 15])
}
