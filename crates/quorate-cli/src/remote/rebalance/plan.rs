//! Computes the new replicas.

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use quorate::placement::UsableBroker;
use quorate::placement::rebalance::{AssignedPartition, Measure, RebalanceError, rebalance};
use quorate::types::NodeId;
use serde_json::{Value, json};

use super::cluster::{ClusterLayout, Partition};

/// The place of a replica that its broker does not have yet. It is none of the directories, so the planner chooses one.
const NO_DIRECTORY: NodeId = NodeId(-1);

/// The replicas of a balanced cluster.
pub struct RebalancePlan {
    /// The brokers of each partition, in the order of the cluster's partitions.
    pub replicas: Vec<Vec<i32>>,
    /// The directories that replicas should be in, by partition and broker. Others keep theirs.
    pub target_directories: BTreeMap<(usize, i32), usize>,
    /// The partitions that change.
    pub changed_partitions: Vec<usize>,
    /// Other partitions that are not led by their preferred leader.
    pub without_preferred_leader: Vec<usize>,
}

impl RebalancePlan {
    /// Balances the cluster without the brokers in `removed`. If `added` is not empty, replicas are moved to
    /// these brokers only.
    pub fn new(
        cluster: &ClusterLayout,
        measure: Measure,
        added: &[i32],
        removed: &[i32],
        is_selected: impl Fn(&str) -> bool,
    ) -> anyhow::Result<RebalancePlan> {
        let stopped = cluster.stopped_brokers();
        if let Some(id) = added.iter().find(|id| !cluster.brokers.contains_key(id)) {
            bail!("broker {id} is not running");
        }
        if let Some(id) = added.iter().find(|id| removed.contains(id)) {
            bail!("broker {id} cannot be added and removed");
        }
        let is_known = |id: &i32| cluster.brokers.contains_key(id) || stopped.contains(id);
        if let Some(id) = removed.iter().find(|id| !is_known(id)) {
            bail!("there is no broker {id}");
        }
        if let Some(id) = stopped.iter().find(|id| !removed.contains(id)) {
            bail!(
                "broker {id} is not running. Start it, or move its replicas with --remove-brokers {id}"
            );
        }
        let used = cluster.brokers.iter().filter(|(id, _)| !removed.contains(id));
        let (with_rack, without_rack): (Vec<_>, Vec<_>) =
            used.clone().partition(|(_, broker)| broker.rack.is_some());
        if let (Some(_), Some((id, _))) = (with_rack.first(), without_rack.first()) {
            bail!(
                "broker {id} has no broker.rack, but others have one. Set it on all brokers, or on none"
            );
        }
        let brokers: Vec<UsableBroker> = used
            .clone()
            .map(|(id, broker)| UsableBroker::new(*id, broker.rack.as_deref()))
            .collect();
        let selected: Vec<bool> = cluster.topics.iter().map(|topic| is_selected(topic)).collect();
        // Without a leader, new replicas cannot be filled.
        let is_movable = |partition: &Partition| {
            selected[partition.topic] && !partition.is_moving && partition.leader >= 0
        };
        let assigned = cluster.partitions.iter().map(|partition| AssignedPartition {
            topic_number: partition.topic,
            replicas: partition.replicas.iter().map(|id| NodeId(*id)).collect(),
            replica_bytes: partition.bytes,
            is_movable: is_movable(partition),
        });
        let assigned: Vec<AssignedPartition> = assigned.collect();
        let receivers: Vec<NodeId> = used
            .filter(|(id, broker)| match added.is_empty() {
                true => !broker.is_cordoned(),
                false => added.contains(id),
            })
            .map(|(id, _)| NodeId(*id))
            .collect();
        let balanced = rebalance(&brokers, &assigned, measure, Some(&receivers));
        let balanced = balanced.map_err(|error| {
            let partition = match error {
                RebalanceError::TooFewBrokers { partition, .. } => {
                    cluster.partition_name(partition)
                }
                _ => "the cluster".into(),
            };
            anyhow::Error::from(error).context(format!("cannot balance {partition}"))
        })?;
        let replicas = balanced.into_iter().map(|ids| ids.into_iter().map(|id| id.0).collect());
        let mut plan = RebalancePlan {
            replicas: replicas.collect(),
            target_directories: BTreeMap::new(),
            changed_partitions: Vec::new(),
            without_preferred_leader: Vec::new(),
        };
        plan.balance_directories(cluster, measure, is_movable)?;
        let moved = plan.target_directories.keys().map(|(partition, _)| *partition);
        let mut changed: Vec<usize> = (0..cluster.partitions.len())
            .filter(|at| cluster.partitions[*at].replicas != plan.replicas[*at])
            .chain(moved)
            .collect();
        changed.sort_unstable();
        changed.dedup();
        let others = (0..cluster.partitions.len()).filter(|at| changed.binary_search(at).is_err());
        let to_elect = others.filter(|at| {
            let partition = &cluster.partitions[*at];
            selected[partition.topic]
                && partition.leader >= 0
                && partition.replicas.first().is_some_and(|preferred| {
                    *preferred != partition.leader && !partition.is_offline(*preferred)
                })
        });
        plan.without_preferred_leader = to_elect.collect();
        plan.changed_partitions = changed;
        Ok(plan)
    }

    /// Distributes the replicas of each broker among its directories.
    ///
    /// The planner only knows brokers. So it gets each directory as a broker, whose id is the index of the directory.
    fn balance_directories(
        &mut self,
        cluster: &ClusterLayout,
        measure: Measure,
        is_movable: impl Fn(&Partition) -> bool,
    ) -> anyhow::Result<()> {
        let mut on_broker: BTreeMap<i32, Vec<usize>> = BTreeMap::new();
        for (at, replicas) in self.replicas.iter().enumerate() {
            for id in replicas {
                on_broker.entry(*id).or_default().push(at);
            }
        }
        for (id, broker) in
            cluster.brokers.iter().filter(|(_, broker)| broker.directories.len() > 1)
        {
            let held = on_broker.remove(id).unwrap_or_default();
            let directory = |at: &usize| {
                let mut directories = cluster.partitions[*at].directories.iter();
                let known = directories.find(|(holder, _)| holder == id);
                known.map_or(NO_DIRECTORY, |(_, directory)| NodeId(*directory as i32))
            };
            let replicas = held.iter().map(|at| AssignedPartition {
                topic_number: cluster.partitions[*at].topic,
                replicas: vec![directory(at)],
                replica_bytes: cluster.partitions[*at].bytes,
                is_movable: is_movable(&cluster.partitions[*at])
                    && !cluster.partitions[*at].is_offline(*id),
            });
            let replicas: Vec<AssignedPartition> = replicas.collect();
            let as_brokers: Vec<UsableBroker> = (0..broker.directories.len() as i32)
                .map(|index| UsableBroker::new(index, None))
                .collect();
            let receivers = as_brokers.iter().zip(&broker.directories);
            let receivers = receivers.filter(|(_, directory)| !directory.is_cordoned);
            let receivers: Vec<NodeId> = receivers.map(|(as_broker, _)| as_broker.id).collect();
            let balanced = rebalance(&as_brokers, &replicas, measure, Some(&receivers))
                .with_context(|| format!("cannot balance the directories of broker {id}"))?;
            for ((at, old), new) in held.into_iter().zip(&replicas).zip(balanced) {
                if new != old.replicas
                    && let Some(directory) = new.first()
                {
                    self.target_directories.insert((at, *id), directory.0 as usize);
                }
            }
        }
        Ok(())
    }

    /// The brokers that get a replica of a partition, by this plan or by a reassignment in progress.
    pub fn receiving_brokers(
        &self,
        cluster: &ClusterLayout,
        partition: usize,
    ) -> impl Iterator<Item = i32> {
        let old = &cluster.partitions[partition];
        self.replicas[partition]
            .iter()
            .copied()
            .filter(|id| !old.replicas.contains(id) || old.adding_replicas.contains(id))
    }

    /// The directories of a broker that have a replica before and after.
    pub fn old_and_new_directory(
        &self,
        cluster: &ClusterLayout,
        partition: usize,
        broker: i32,
    ) -> [Option<usize>; 2] {
        let mut directories = cluster.partitions[partition].directories.iter();
        let old = directories.find(|(id, _)| *id == broker);
        let old = old.map(|(_, directory)| *directory);
        let new = self.replicas[partition].contains(&broker).then(|| {
            let planned = self.target_directories.get(&(partition, broker)).copied();
            planned.or(old).unwrap_or(0)
        });
        [old, new]
    }

    /// The changes in the format of `kafka-reassign-partitions`.
    pub fn to_json(&self, cluster: &ClusterLayout) -> Value {
        let partitions = self.changed_partitions.iter().map(|at| {
            let partition = &cluster.partitions[*at];
            let directories = self.replicas[*at].iter().map(|id| {
                let directory = self.target_directories.get(&(*at, *id));
                directory
                    .map_or("any", |directory| &cluster.brokers[id].directories[*directory].path)
            });
            json!({
                "topic": cluster.topics[partition.topic],
                "partition": partition.index,
                "replicas": self.replicas[*at],
                "log_dirs": Value::from_iter(directories),
            })
        });
        json!({ "version": 1, "partitions": Value::from_iter(partitions) })
    }
}

#[cfg(test)]
mod tests {
    use super::super::cluster::{Broker, LogDirectory};
    use super::*;

    /// Brokers with two directories each, and partitions of the topics `a` and `b` on brokers 1 and 2.
    fn cluster(brokers: &[i32]) -> ClusterLayout {
        let directory =
            |path: &str| LogDirectory { path: path.into(), free_bytes: None, is_cordoned: false };
        let broker = || Broker {
            rack: None,
            directories: ["/data/1", "/data/2"].map(directory).into(),
            throttle_rates: [None; 3],
        };
        let partitions = (0..12).map(|at| Partition {
            topic: at / 6,
            index: at as i32 % 6,
            replicas: if at % 2 == 0 { vec![1, 2] } else { vec![2, 1] },
            leader: 1,
            is_moving: false,
            adding_replicas: Vec::new(),
            bytes: 1000,
            directories: vec![(1, at % 2), (2, at % 2)],
        });
        ClusterLayout {
            brokers: brokers.iter().map(|id| (*id, broker())).collect(),
            topics: vec!["a".into(), "b".into()],
            partitions: partitions.collect(),
        }
    }

    fn plan(
        cluster: &ClusterLayout,
        removed: &[i32],
        topic: &str,
    ) -> anyhow::Result<RebalancePlan> {
        let is_selected = |name: &str| topic.is_empty() || name == topic;
        RebalancePlan::new(cluster, Measure::Replicas, &[], removed, is_selected)
    }

    #[test]
    fn a_balanced_cluster_does_not_change() -> anyhow::Result<()> {
        let cluster = cluster(&[1, 2]);
        let plan = plan(&cluster, &[], "")?;
        assert!(plan.changed_partitions.is_empty());
        assert_eq!(plan.without_preferred_leader, [1, 3, 5, 7, 9, 11]);
        let expected = json!({ "version": 1, "partitions": [] });
        assert_eq!(plan.to_json(&cluster), expected);
        Ok(())
    }

    #[test]
    fn new_replicas_are_distributed_among_directories() -> anyhow::Result<()> {
        let cluster = cluster(&[1, 2, 3]);
        let plan = plan(&cluster, &[], "")?;
        let on_new = plan.target_directories.iter().filter(|((_, broker), _)| *broker == 3);
        let directories: Vec<usize> = on_new.map(|(_, directory)| *directory).collect();
        assert_eq!(directories.len(), 8);
        assert_eq!(directories.iter().sum::<usize>(), 4);
        let json = plan.to_json(&cluster);
        let entries = json["partitions"].as_array().into_iter().flatten();
        for entry in entries {
            let replicas = entry["replicas"].as_array().into_iter().flatten();
            let paths = entry["log_dirs"].as_array().into_iter().flatten();
            for (replica, path) in replicas.zip(paths).filter(|(replica, _)| **replica == 3) {
                assert_ne!(path, "any", "replica on {replica}");
            }
        }
        Ok(())
    }

    #[test]
    fn only_selected_topics_change() -> anyhow::Result<()> {
        let mut cluster = cluster(&[1, 2, 3]);
        cluster.partitions[6].is_moving = true;
        let plan = plan(&cluster, &[], "b")?;
        assert!(!plan.changed_partitions.is_empty());
        assert!(plan.changed_partitions.iter().all(|at| *at > 6), "{:?}", plan.changed_partitions);
        Ok(())
    }

    #[test]
    fn a_stopped_broker_must_be_removed_explicitly() -> anyhow::Result<()> {
        let cluster = cluster(&[1, 3, 4]);
        let error = plan(&cluster, &[], "").err().map(|error| error.to_string());
        assert!(error.is_some_and(|error| error.starts_with("broker 2 is not running")));
        let plan = plan(&cluster, &[2], "")?;
        assert!(plan.replicas.iter().all(|replicas| !replicas.contains(&2)));
        Ok(())
    }

    #[test]
    fn racks_are_set_on_all_brokers_or_on_none() {
        let mut cluster = cluster(&[1, 2, 3]);
        if let Some(broker) = cluster.brokers.get_mut(&3) {
            broker.rack = Some("a".into());
        }
        let error = plan(&cluster, &[], "").err().map(|error| error.to_string());
        assert!(error.is_some_and(|error| error.starts_with("broker 1 has no broker.rack")));
    }

    #[test]
    fn replicas_in_failed_directories_stay() -> anyhow::Result<()> {
        let mut cluster = cluster(&[1, 2]);
        for partition in &mut cluster.partitions {
            partition.directories.retain(|held| *held != (2, 1));
        }
        let plan = plan(&cluster, &[], "")?;
        assert!(
            plan.changed_partitions.iter().all(|at| at % 2 == 0),
            "{:?}",
            plan.changed_partitions
        );
        assert!(plan.without_preferred_leader.is_empty(), "{:?}", plan.without_preferred_leader);
        Ok(())
    }

    #[test]
    fn cordoned_directories_get_no_replicas() -> anyhow::Result<()> {
        let mut cluster = cluster(&[1, 2, 3]);
        for broker in cluster.brokers.values_mut() {
            broker.directories[1].is_cordoned = true;
        }
        let plan = plan(&cluster, &[], "")?;
        assert!(!plan.changed_partitions.is_empty());
        let mut directories = plan.target_directories.values();
        assert!(directories.all(|directory| *directory == 0));
        Ok(())
    }

    #[test]
    fn cordoned_brokers_get_no_replicas_and_leaderless_partitions_stay() -> anyhow::Result<()> {
        let mut cluster = cluster(&[1, 2, 3, 4]);
        if let Some(broker) = cluster.brokers.get_mut(&3) {
            let directories = broker.directories.iter_mut();
            directories.for_each(|directory| directory.is_cordoned = true);
        }
        cluster.partitions[5].leader = -1;
        let plan = plan(&cluster, &[], "")?;
        assert!(plan.replicas.iter().all(|replicas| !replicas.contains(&3)));
        assert!(plan.replicas.iter().any(|replicas| replicas.contains(&4)));
        assert!(
            !plan.changed_partitions.contains(&5) && !plan.without_preferred_leader.contains(&5)
        );
        Ok(())
    }
}
