//! Finds out whether the brokers of `--remove-brokers` can be switched off.
//!
//! Metadata does not show that: it omits the topics that an ACL hides from the caller. A broker
//! lists all replicas in its log directories, so both must show nothing.

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::bail;
use quorate::controller::Plugins;
use quorate::metadata::MetadataImage;

use super::cluster::{ClusterLayout, METADATA_PROPAGATION_TIME, Partition};
use super::plan::{PlanOptions, RebalancePlan};
use super::source::ClusterSource;
use crate::output::{ErrorLines, error_with_causes};

/// Why a replica is on a removed broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    Hidden,
    /// The broker cannot list all its replicas, and other brokers have hidden ones.
    PossiblyHidden,
    NotSelected,
    NoLeader,
    Reassigning,
    NotMoved,
    /// The metadata no longer has the replica, but the broker does.
    NotDeleted,
}

/// The names of the partitions that are on removed brokers, by broker and reason.
#[derive(Debug, Default)]
pub struct RemainingReplicas(pub BTreeMap<(i32, Obstacle), Vec<String>>);

impl RemainingReplicas {
    /// The replicas that are on the removed brokers now.
    pub fn now(cluster: &ClusterLayout, options: &PlanOptions<'_>) -> RemainingReplicas {
        let mut remaining = RemainingReplicas::hidden(cluster, options);
        for (at, partition) in cluster.partitions.iter().enumerate() {
            for id in options.removed {
                let obstacle = if partition.current_replicas().any(|holder| holder == *id) {
                    obstacle(cluster, options, partition)
                } else if partition.location(*id).is_some() {
                    Obstacle::NotDeleted
                } else {
                    continue;
                };
                remaining.add(*id, obstacle, cluster.partition_name(at));
            }
        }
        remaining
    }

    /// The replicas that are on the removed brokers when all partitions have their `planned`
    /// replicas.
    pub fn after_plan(
        cluster: &ClusterLayout,
        options: &PlanOptions<'_>,
        planned: &[Vec<i32>],
    ) -> RemainingReplicas {
        let mut remaining = RemainingReplicas::hidden(cluster, options);
        for (at, replicas) in planned.iter().enumerate() {
            for id in replicas.iter().filter(|id| options.removed.contains(id)) {
                let obstacle = obstacle(cluster, options, &cluster.partitions[at]);
                remaining.add(*id, obstacle, cluster.partition_name(at));
            }
        }
        remaining
    }

    fn hidden(cluster: &ClusterLayout, options: &PlanOptions<'_>) -> RemainingReplicas {
        let mut remaining = RemainingReplicas::default();
        for id in options.removed {
            let broker = cluster.brokers.get(id);
            for name in broker.iter().flat_map(|broker| &broker.hidden_replicas) {
                remaining.add(*id, Obstacle::Hidden, name.clone());
            }
            if broker.is_none_or(|broker| broker.has_failed_directory || broker.is_without_sizes) {
                for name in cluster.hidden_partitions() {
                    remaining.add(*id, Obstacle::PossiblyHidden, name.to_owned());
                }
            }
        }
        remaining
    }

    fn add(&mut self, broker: i32, obstacle: Obstacle, partition: String) {
        self.0.entry((broker, obstacle)).or_default().push(partition);
    }

    /// A line for each broker and reason, which says what to do.
    pub fn lines(&self) -> Vec<String> {
        let line = |((id, obstacle), names): (&(i32, Obstacle), &Vec<String>)| {
            let reason = match obstacle {
                Obstacle::Hidden => {
                    "this user cannot see the topic. Run the command as a user who may describe all topics"
                }
                Obstacle::PossiblyHidden => {
                    "the broker cannot list its replicas, and this user cannot see the topic. Run the command as a \
                     user who may describe all topics"
                }
                Obstacle::NotSelected => {
                    "the topic is not selected. Run the command without --topics"
                }
                Obstacle::NoLeader => {
                    "there is no leader to copy from. Start a broker that has the data; an unregistered broker with \
                     its disk can simply be started again. If all copies are gone, `quorate topics elect` shows how \
                     the partition alone comes back empty"
                }
                Obstacle::Reassigning => {
                    "a reassignment is in progress. Run the command again, which waits for it"
                }
                Obstacle::NotMoved => "the replica is not moved. Run the command again",
                Obstacle::NotDeleted => {
                    "the broker has not deleted the replica yet. Run the command again"
                }
            };

            let verb = if *obstacle == Obstacle::PossiblyHidden { "may keep" } else { "keeps" };
            format!("Broker {id} {verb} {}: {reason}.", super::report::name_partitions(names))
        };
        self.0.iter().map(line).collect()
    }

    /// Whether brokers may only be late with the last changes.
    fn may_be_outdated(&self) -> bool {
        let mut obstacles = self.0.keys().map(|(_, obstacle)| obstacle);
        obstacles.any(|obstacle| matches!(obstacle, Obstacle::NotMoved | Obstacle::NotDeleted))
    }
}

fn obstacle(cluster: &ClusterLayout, options: &PlanOptions<'_>, partition: &Partition) -> Obstacle {
    if !options.is_selected(&cluster.topics[partition.topic]) {
        Obstacle::NotSelected
    } else if partition.leader < 0 {
        Obstacle::NoLeader
    } else if partition.is_moving {
        Obstacle::Reassigning
    } else {
        Obstacle::NotMoved
    }
}

/// Why the replicas of a broker cannot all be moved now, in sentences. Empty if a plan exists. Free
/// space is not checked.
pub fn drain_obstacles(image: &MetadataImage, plugins: &Plugins, id: i32) -> Vec<String> {
    let mut cluster = ClusterLayout::from_image(image);
    let removed = [id];
    let options = PlanOptions { removed: &removed, plugins: Some(plugins), ..Default::default() };
    match RebalancePlan::new(&mut cluster, &options) {
        Ok(plan) => RemainingReplicas::after_plan(&cluster, &options, &plan.replicas).lines(),
        Err(error) => error_with_causes(&error).lines().map(str::to_owned).collect(),
    }
}

/// Checks that the removed brokers have no replicas.
pub fn check_removed_brokers(
    source: &ClusterSource,
    options: &PlanOptions<'_>,
) -> anyhow::Result<()> {
    if options.removed.is_empty() {
        return Ok(());
    }
    let until = Instant::now() + source.client.timeout();
    loop {
        let remaining = RemainingReplicas::now(&ClusterLayout::read_cluster(source)?, options);
        if remaining.0.is_empty() {
            return Ok(());
        }
        if !remaining.may_be_outdated() || Instant::now() > until {
            let mut lines = vec!["do not switch the removed brokers off yet.".to_owned()];
            lines.extend(remaining.lines());
            bail!(ErrorLines(lines));
        }
        std::thread::sleep(METADATA_PROPAGATION_TIME);
    }
}
