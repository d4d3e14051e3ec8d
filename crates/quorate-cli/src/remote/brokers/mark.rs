//! `quorate brokers drain` and `demote`: sets a mark, and follows the metadata until the broker has
//! given up its work.
//!
//! The command only watches. The controller moves leaders and shards. It moves replicas too if its
//! repair is on, and otherwise `quorate rebalance` does.
//!
//! If the repair moves the replicas, `drain` fails with the text of the problem `blockedRepair` as
//! soon as the controller has found a replica that cannot move. During a pause of the balancer, the
//! command keeps waiting instead.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;
use quorate::controller::Plugins;
use quorate::health::{HealthCheck, Problem, ProblemKind};
use quorate::metadata::MetadataImage;
use quorate::metadata::balancing::BrokerMark;
use quorate::metadata::shards::ShardPhase;
use quorate::types::NodeId;
use quorate_controller::__private::{OwnerCandidates, SuccessorSearch, WorkerRank};

use super::super::controller_args::ControllerArgs;
use super::super::rebalance::{
    drain_obstacles, has_kafka_brokers, name_partitions, single_replica_note,
};
use crate::output::{self, ErrorLines};

/// How long a drain shows no progress before the command asks the controller why. The controller
/// plans within a second.
const IDLE_DRAIN_TIME: Duration = Duration::from_secs(3);

/// The arguments of a drain or a demotion.
#[derive(Debug, Args)]
pub struct Mark {
    /// The id of the broker or worker.
    #[arg(value_parser = clap::value_parser!(i32).range(0..))]
    id: i32,
    /// Mark the node and check that the move is possible, but do not wait for the move to finish.
    /// If the controller moves the replicas, `quorate health` says whether they can move.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    controllers: ControllerArgs,
}

impl Mark {
    pub fn run(&self, mark: BrokerMark, plugins: &Plugins) -> anyhow::Result<bool> {
        // Kafka's controllers would store the mark for a controller's id too.
        let id = NodeId(self.id);
        if self.controllers.read_metadata()?.broker(id).is_none() {
            bail!(
                "cannot {mark} broker {id}: it is not registered; `quorate brokers list` shows all"
            );
        }

        self.controllers
            .administer(async |admin| match mark {
                BrokerMark::Drain => admin.drain(id).await,
                BrokerMark::Demote => admin.demote(id).await,
            })
            .with_context(|| format!("cannot {mark} broker {id}"))?;

        let health = self.controllers.health_check()?;
        let mut last_line = String::new();
        let mut idle_since = Instant::now();
        self.controllers.follow_metadata(async |image| {
            if image.broker(id).is_none() {
                bail!("broker {id} is not registered");
            }
            if image.broker_mark(id) != Some(mark) {
                bail!("the mark of broker {id} was changed meanwhile");
            }
            if last_line.is_empty() {
                announce_mark(image, plugins, id, mark)?;
            }

            let (line, is_done) = progress_line(image, plugins, id, mark);
            if line != last_line {
                output::print_progress(&line);
                last_line = line;
                idle_since = Instant::now();
            }

            if !is_done
                && idle_since.elapsed() >= IDLE_DRAIN_TIME
                && is_moved_by_repair(image, id, mark)
            {
                check_repair(&health, id).await?;
                idle_since = Instant::now();
            }
            Ok(is_done || self.no_wait)
        })?;
        Ok(true)
    }
}

/// Whether the controller's repair should be moving replicas off the broker.
fn is_moved_by_repair(image: &MetadataImage, id: NodeId, mark: BrokerMark) -> bool {
    let settings = image.balancer_settings();
    mark == BrokerMark::Drain
        && settings.replace_after.is_some()
        && !settings.is_paused
        && !image.is_worker(id)
}

/// Fails if the active controller says that the drain cannot go on without an operator.
async fn check_repair(health: &HealthCheck, id: NodeId) -> anyhow::Result<()> {
    let is_obstacle =
        |problem: &Problem| problem.kind == ProblemKind::BlockedRepair && problem.node == Some(id);
    let problems = health.cluster().await.problems.into_iter().filter(is_obstacle);
    fail_on_obstacles(id, BrokerMark::Drain, problems.map(|problem| problem.to_string()).collect())
}

fn fail_on_obstacles(id: NodeId, mark: BrokerMark, obstacles: Vec<String>) -> anyhow::Result<()> {
    if obstacles.is_empty() {
        return Ok(());
    }
    let first = format!(
        "cannot {mark} broker {id} completely. It stays marked until `quorate brokers restore {id}`."
    );
    bail!(ErrorLines([vec![first], obstacles].concat()))
}

/// Says what else must happen, and fails if the broker cannot give up its work.
fn announce_mark(
    image: &MetadataImage,
    plugins: &Plugins,
    id: NodeId,
    mark: BrokerMark,
) -> anyhow::Result<()> {
    let is_worker = image.is_worker(id);
    let moves_replicas =
        !is_worker && mark == BrokerMark::Drain && image.drain_progress(id).replicas > 0;
    if moves_replicas {
        let topics = image.topics();
        let single = topics.replicas_on(id).filter(|(_, partition)| partition.replicas.len() == 1);
        let single =
            single.filter_map(|(key, _)| Some((&**topics.by_id(key.topic)?.name(), key.index)));
        single_replica_note(Some(image), single).into_iter().for_each(output::print_progress);
    }

    // The planner of `rebalance` has other rules than the controller. For example, it refuses to
    // move anything in an outage, in which a drain is the operator's override.
    if moves_replicas && image.balancer_settings().replace_after.is_some() {
        output::print_progress(
            "the controller moves the replicas; whether all of them can move is not known yet",
        );
        return Ok(());
    }

    let obstacles = if is_worker {
        shard_obstacles(image, plugins, id)
    } else if moves_replicas {
        drain_obstacles(image, plugins, id.0)
    } else {
        leader_obstacles(image, id)
    };

    fail_on_obstacles(id, mark, obstacles)?;
    if moves_replicas && !has_kafka_brokers(image) {
        output::print_progress(format_args!(
            "the replicas move only while `quorate rebalance --bootstrap-controller` runs with \
             --continuous, or with --remove-brokers {id} --execute; free space was not checked"
        ));
    } else if moves_replicas {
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

/// Names the shards that no other worker may take, for each reason.
fn shard_obstacles(image: &MetadataImage, plugins: &Plugins, id: NodeId) -> Vec<String> {
    let mut successors = successor_search(image, plugins);
    let mut by_reason = BTreeMap::<String, Vec<String>>::new();
    for (key, _) in image.topics().leaders_on(id) {
        if let Some(topic) = image.topics().by_id(key.topic)
            && !image.is_being_deleted(key.topic)
            && let Err(reason) = successors.find(image, topic, key.index)
        {
            by_reason.entry(reason.to_string()).or_default().push(format!(
                "{}-{}",
                topic.name(),
                key.index
            ));
        }
    }
    by_reason.iter().flat_map(|(reason, names)| obstacle(names, reason)).collect()
}

/// Only the active controller knows which workers are proven.
fn successor_search(image: &MetadataImage, plugins: &Plugins) -> SuccessorSearch {
    SuccessorSearch::new(
        OwnerCandidates::new(image, |_| Some(WorkerRank::Trusted)),
        plugins.clone(),
    )
}

/// What a broker or worker that still has work waits for, unless that is plain from the numbers.
fn awaited_work(
    image: &MetadataImage,
    plugins: &Plugins,
    id: NodeId,
    mark: BrokerMark,
) -> Option<String> {
    if image.is_worker(id) {
        return awaited_step(image, plugins, id);
    }

    let progress = image.drain_progress(id);
    if mark == BrokerMark::Drain && image.balancer_settings().replace_after.is_some() {
        return (progress.moving == 0)
            .then(|| "the controller; `quorate health` says why".to_owned());
    }
    if mark == BrokerMark::Drain && progress.leaders == 0 && progress.moving == 0 {
        return Some("`quorate rebalance` to move them".to_owned());
    }

    // Only a replica in the ISR can take over.
    let can_lead = |replica: &NodeId| image.broker_mark(*replica).is_none();
    let (key, _) =
        image.topics().leaders_on(id).find(|(_, partition)| !partition.isr.iter().any(can_lead))?;
    let topic = image.topics().by_id(key.topic)?;
    Some(format!("another replica of {}-{} to join the ISR", topic.name(), key.index))
}

/// What the drain of a worker waits for: the first shard that is under way, or else the first one.
fn awaited_step(image: &MetadataImage, plugins: &Plugins, id: NodeId) -> Option<String> {
    let shards = || image.topics().replicas_on(id);
    let under_way =
        shards().find(|(_, shard)| ShardPhase::of(shard) != ShardPhase::Open { owner: id });
    let (key, shard) = under_way.or_else(|| shards().next())?;
    let topic = image.topics().by_id(key.topic)?;
    let name = format!("{}-{}", topic.name(), key.index);

    Some(match ShardPhase::of(&shard) {
        ShardPhase::Preparing { target, .. } => format!("worker {target} to prepare {name}"),
        ShardPhase::Closing { owner, .. } => format!("worker {owner} to close {name}"),
        ShardPhase::Opening { owner } => format!("worker {owner} to open {name}"),
        _ => match successor_search(image, plugins).find(image, topic, key.index) {
            Err(reason) => format!("a worker that may own {name}: {reason}"),
            Ok(successor) if successor.rank == WorkerRank::Ejected => {
                format!(
                    "the ejection of worker {} to end; `quorate health` has its cause",
                    successor.worker
                )
            }
            Ok(_) => format!(
                "another worker to pass its trial, or to recover from a failure with {name}"
            ),
        },
    })
}

fn obstacle(partitions: &[String], reason: &str) -> Vec<String> {
    let line = format!("It keeps {}: {reason}.", name_partitions(partitions));
    Vec::from_iter((!partitions.is_empty()).then_some(line))
}

/// What the broker still has, and whether it has given up all that the mark asks for.
fn progress_line(
    image: &MetadataImage,
    plugins: &Plugins,
    id: NodeId,
    mark: BrokerMark,
) -> (String, bool) {
    let progress = image.drain_progress(id);
    let replicas = progress.replicas;
    let leaders = progress.leaders;
    let moving = progress.moving;
    let is_done = progress.is_done(mark);
    let mut line = match (image.is_worker(id), mark, is_done) {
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
    } else if !is_done && let Some(step) = awaited_work(image, plugins, id, mark) {
        line += &format!("; waiting for {step}");
    }
    (line, is_done)
}
