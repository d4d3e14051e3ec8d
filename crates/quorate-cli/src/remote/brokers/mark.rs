//! `quorate brokers drain` and `demote`: sets a mark, and follows the metadata until the broker has given up its work.
//!
//! The command only watches. The controller moves leaders and shards, and `quorate rebalance` moves replicas.

use anyhow::{Context, bail};
use clap::Args;
use quorate::kafka::Plugins;
use quorate::metadata::balancing::{BrokerMark, MARK_CONFIG, broker_resource};
use quorate::metadata::{MetadataImage, Topic};
use quorate::protocol::messages::{ApiKey, ApiVersionsRequest};
use quorate::types::{ErrorCode, NodeId};

use super::super::controller_args::ControllerArgs;
use super::super::rebalance::{ImageTopic, drain_obstacles, name_partitions, usable_broker};
use super::settings::alter_configs;
use crate::output::{self, ErrorLines};

/// The arguments of a drain or a demotion.
#[derive(Debug, Args)]
pub struct Mark {
    /// The id of the broker or worker.
    #[arg(value_parser = clap::value_parser!(i32).range(0..))]
    id: i32,
    /// Set the mark and check that it can be fulfilled, but do not wait for that.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    controllers: ControllerArgs,
}

impl Mark {
    pub fn run(&self, mark: BrokerMark, plugins: &Plugins) -> anyhow::Result<bool> {
        let id = NodeId(self.id);
        if mark == BrokerMark::Demote && !self.has_balancer()? {
            bail!("the active controller is Kafka's, which cannot demote a broker");
        }
        let value = Some(mark.name().to_owned());
        alter_configs(&self.controllers, broker_resource(id), vec![(MARK_CONFIG, value)])
            .with_context(|| format!("cannot {mark} broker {id}"))?;

        let mut last_line = String::new();
        self.controllers.follow_metadata(|image| {
            if image.broker(id).is_none() {
                bail!("broker {id} is not registered");
            }
            if image.broker_mark(id) != Some(mark) {
                bail!("the mark of broker {id} was changed meanwhile");
            }
            if last_line.is_empty() {
                announce_mark(image, plugins, id, mark)?;
            }

            let (line, is_done) = progress_line(image, id, mark);
            if line != last_line {
                output::print_progress(&line);
                last_line = line;
            }
            Ok(is_done || self.no_wait)
        })?;
        Ok(true)
    }

    /// Whether the active controller is one of quorate. Only those list TransferLeader.
    fn has_balancer(&self) -> anyhow::Result<bool> {
        let request = ApiVersionsRequest::from_quorate();
        let versions =
            self.controllers.to_client().send_with_retries(&request, |_| ErrorCode::None)?;
        Ok(versions.api_keys.iter().any(|api| api.api_key == ApiKey::TransferLeader.code()))
    }
}

/// Says what else must happen, and fails if the broker cannot give up its work.
fn announce_mark(
    image: &MetadataImage,
    plugins: &Plugins,
    id: NodeId,
    mark: BrokerMark,
) -> anyhow::Result<()> {
    let is_worker = image.worker(id).is_some();
    let moves_replicas =
        !is_worker && mark == BrokerMark::Drain && image.drain_progress(id).replicas > 0;
    let obstacles = if is_worker {
        shard_obstacles(image, plugins, id)
    } else if moves_replicas {
        drain_obstacles(image, plugins, id.0)
    } else {
        leader_obstacles(image, id)
    };

    if !obstacles.is_empty() {
        let first = format!(
            "cannot {mark} broker {id} completely. It stays marked until `quorate brokers restore {id}`."
        );
        bail!(ErrorLines([vec![first], obstacles].concat()));
    }
    if moves_replicas {
        output::print_progress(format_args!(
            "the replicas move only while `quorate rebalance` runs with --continuous and --controllers, or with \
             --remove-brokers {id} --execute"
        ));
    }
    Ok(())
}

/// Names the partitions that only this broker can lead.
fn leader_obstacles(image: &MetadataImage, id: NodeId) -> Vec<String> {
    let mut names = Vec::new();
    for (key, partition) in image.topics().leaders_on(id) {
        if partition.replicas.iter().all(|replica| image.broker_mark(*replica).is_some())
            && let Some(topic) = image.topics().by_id(key.topic)
        {
            names.push(format!("{}-{}", topic.name(), key.index));
        }
    }
    obstacle(&names, "no replica is on a broker without a mark")
}

/// Names the shards that no other worker may take.
fn shard_obstacles(image: &MetadataImage, plugins: &Plugins, id: NodeId) -> Vec<String> {
    let is_available = |id: NodeId| image.worker(id).is_some() && image.broker_mark(id).is_none();
    let active = image.brokers().filter(|it| !it.fenced && !it.in_controlled_shutdown);
    let others = active.filter(|it| is_available(it.id)).map(|it| usable_broker(image, it.id));
    let (owner, others) = (usable_broker(image, id), Vec::from_iter(others));

    let has_successor = |topic: &Topic<'_>| {
        let topic = ImageTopic { image, plugins, name: topic.name() };
        let violations =
            |worker| plugins.placer().check_rules(&topic, &[worker]).map_or(0, |it| it.count);
        others.iter().any(|other| violations(other) <= violations(&owner))
    };
    let mut names = Vec::new();
    for (key, _) in image.topics().leaders_on(id) {
        if let Some(topic) = image.topics().by_id(key.topic).filter(|it| !has_successor(it)) {
            names.push(format!("{}-{}", topic.name(), key.index));
        }
    }
    obstacle(
        &names,
        "no other worker is active, without a mark, and allowed by the placement rules",
    )
}

fn obstacle(partitions: &[String], reason: &str) -> Vec<String> {
    let line = format!("It keeps {}: {reason}.", name_partitions(partitions));
    Vec::from_iter((!partitions.is_empty()).then_some(line))
}

/// What the broker still has, and whether it has given up all that the mark asks for.
fn progress_line(image: &MetadataImage, id: NodeId, mark: BrokerMark) -> (String, bool) {
    let progress = image.drain_progress(id);
    let (replicas, leaders, moving) = (progress.replicas, progress.leaders, progress.moving);
    let is_done = progress.is_done(mark);
    let mut line = match (image.worker(id).is_some(), mark, is_done) {
        (true, _, true) => format!("worker {id} has no shards, and may stop"),
        (true, _, false) => format!("worker {id} has {replicas} shards; {moving} are moving"),
        (false, BrokerMark::Demote, true) => format!("broker {id} leads no partition"),
        (false, BrokerMark::Demote, false) => format!("broker {id} leads {leaders} partitions"),
        (false, BrokerMark::Drain, true) => format!("broker {id} has no replicas, and may stop"),
        (false, BrokerMark::Drain, false) => {
            format!("broker {id} has {replicas} replicas and leads {leaders}; {moving} are moving")
        }
    };
    if !is_done && image.balancer_settings().is_paused {
        line += "; the balancer is paused until `quorate brokers resume`";
    }
    (line, is_done)
}
