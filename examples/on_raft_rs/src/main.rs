//! A `QuorumController` on raft-rs, without `quorate-raft`. The placer, the manager and the brokers
//! are those of `examples/composed`. Disks and network are in memory.
//!
//! Run it with `cargo run` in this directory.

#[path = "../../composed/broker.rs"]
mod broker;
#[expect(dead_code, reason = "this example adds no broker")]
#[path = "../../composed/cluster.rs"]
mod cluster;
mod controllers;
mod log;
mod node;
#[path = "../../composed/search.rs"]
mod search;

use anyhow::{Context, ensure};
use quorate_controller::manager::encode_request;
use quorate_controller::records::feature_level_record;
use quorate_engine::conformance::log::{LogUnderTest, check};
use quorate_engine::{DecodedBatch, Log};
use quorate_metadata::{ConfigKind, MetadataVersion};
use quorate_protocol::records::VersionedRecord;
use quorate_types::{Epoch, ErrorCode, Offset};

use crate::cluster::{error_code, set_config_request, upgrade_request};
use crate::node::{Disk, Node};

/// All nodes have the same seed, also after a restart.
const SEED: u64 = 7;

fn main() -> anyhow::Result<()> {
    check(|| Node::start(1, Disk::new(&[1]), SEED).unwrap())?;

    let mut cluster = cluster::Cluster::start(SEED)?;
    cluster.run_for(15)?;
    cluster.create_index("books", "title, author")?;

    println!("The leader writes a snapshot and crashes.");
    let first = cluster.controllers.leader().context("no leader")?;
    let mut crashed = cluster.controllers.nodes.remove(&first).context("no such node")?;
    crashed.write_snapshot()?;
    let at_snapshot = crashed.engine.state().clone();
    cluster.create_index("films", "title, year")?;
    cluster.check_isrs(&[11, 12, 13])?;

    println!("It restarts from the snapshot, catches up, and leads again.");
    let restarted = Node::start(first, crashed.disk, SEED)?;
    ensure!(*restarted.engine.state() == at_snapshot);
    cluster.controllers.nodes.insert(first, restarted);
    cluster.run_for(2)?;
    for node in cluster.controllers.nodes.values_mut() {
        node.log.node.transfer_leader(first);
    }
    cluster.run_for(2)?;
    ensure!(cluster.controllers.leader() == Some(first));

    println!("It raises metadata.version, and moves the leaderships of a demoted broker.");
    let level = MetadataVersion::DEFAULT.level() + 1;
    cluster.execute(upgrade_request(level))?;
    ensure!(cluster.image.features().metadata_version().level() == level);
    ensure!(cluster.leader_count(13) > 0);
    cluster.execute(set_config_request(ConfigKind::BROKER, "13", "quorate.mark", "demote"))?;
    cluster.run_for(5)?;
    ensure!(cluster.leader_count(13) == 0);

    println!("It recognizes a retry, creates an index, and fences a dead broker.");
    cluster.create_index("books", "title, author")?;
    cluster.create_index("songs", "title, artist")?;
    cluster.brokers.remove(&11);
    cluster.run_for(12)?;
    cluster.check_isrs(&[12, 13])?;
    ensure!(search::SCHEMAS.iter(&cluster.image).count() == 3);
    ensure!(cluster.controllers.nodes.values().all(|node| *node.engine.state() == cluster.image));

    println!("Without a majority, it does not respond from its own state.");
    cluster.controllers.nodes.retain(|id, _| *id == first);
    let retry = ("books".to_owned(), "title, author".to_owned());
    let request = encode_request::<search::Search>(&retry, std::time::Duration::MAX)?;
    let call = cluster.controllers.send(request.into());
    cluster.run_for(2)?;
    let response = cluster.controllers.responses.remove(&call).context("no response")?;
    ensure!(error_code(&response) == ErrorCode::NotController);
    Ok(())
}

/// The conformance suite runs on a single voter.
impl LogUnderTest for Node {
    type Record = VersionedRecord;

    fn log(&mut self) -> impl Log<VersionedRecord> {
        &mut self.log
    }

    fn record(&self, number: u64) -> VersionedRecord {
        feature_level_record(&format!("feature-{number}"), 1)
    }

    fn become_leader(&mut self) -> (Epoch, Offset) {
        if let Some(epoch) = self.log.leader_epoch() {
            self.log.resign(epoch);
        }
        self.log.node.campaign().unwrap();
        self.commit();
        (self.log.leader_epoch().unwrap(), self.log.end())
    }

    fn commit(&mut self) -> Vec<DecodedBatch<VersionedRecord>> {
        while self.log.node.has_ready() {
            self.run_raft().unwrap();
        }
        self.committed.clone()
    }
}
