//! The `quorate` binary with a placer and a policy of your own.
//!
//! ```text
//! cargo build --release --example custom_controller
//! custom_controller format --config controller.properties --cluster-id ID --standalone
//! custom_controller start controller.properties
//! ```
//!
//! The properties file, the other commands, the logs and the metrics are those of `quorate`.

use std::process::ExitCode;

use quorate::controller::{ApiError, CreateTopicPolicy, NewTopic, NewTopicReplicas, Plugins};
use quorate::placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, TopicDescriber, UsableBroker,
};
use quorate::types::{ErrorCode, NodeId, Rng};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let plugins = Plugins::default()
        .with_placer(FewestReplicasPlacer)
        .with_create_topic_policy(MinReplicasPolicy);
    quorate_cli::run(plugins)
}

/// Rejects topics that are unavailable while one broker restarts.
struct MinReplicasPolicy;

impl CreateTopicPolicy for MinReplicasPolicy {
    fn check(&self, topic: &NewTopic<'_>) -> Result<(), ApiError> {
        let replicas = match &topic.replicas {
            NewTopicReplicas::Automatic { replication_factor, .. } => *replication_factor,
            NewTopicReplicas::Manual(partitions) => {
                partitions.iter().map(Vec::len).min().unwrap_or(0)
            }
        };

        if replicas < 2 {
            let message = format!("{} needs at least two replicas.", topic.name);
            return Err(ApiError::new(ErrorCode::PolicyViolation, message));
        }
        Ok(())
    }
}

/// Places each replica on the broker with the fewest replicas of the topic, and breaks ties by the
/// total replica count. That fills new brokers, whereas Kafka's placer ignores existing replicas.
struct FewestReplicasPlacer;

/// A broker with the replicas and leaders that are already placed.
struct Load<'a> {
    broker: &'a UsableBroker,
    topic_replicas: usize,
    replicas: usize,
    leaders: usize,
}

impl ReplicaPlacer for FewestReplicasPlacer {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        let factor = spec.validate(brokers)?;

        // A topic that gets more partitions has replicas already.
        let existing: Vec<NodeId> = (0..spec.start_partition)
            .filter_map(|partition| topic.replicas(partition))
            .flatten()
            .collect();
        let mut loads: Vec<Load<'_>> = brokers
            .iter()
            .map(|broker| Load {
                broker,
                topic_replicas: existing.iter().filter(|id| **id == broker.id).count(),
                replicas: broker.replica_count,
                leaders: broker.leader_count,
            })
            .collect();
        // The result must not depend on the order of `brokers`.
        loads.sort_by_key(|load| load.broker.id);

        Ok((0..spec.partitions).map(|_| place_partition(rng, &mut loads, factor)).collect())
    }
}

/// Chooses the replicas of one partition, in as many racks as possible.
fn place_partition(rng: &mut Rng, loads: &mut [Load<'_>], factor: usize) -> Vec<NodeId> {
    // Break ties randomly. Otherwise the same brokers would always share their partitions, and one
    // broker would take all the load when another fails.
    rng.shuffle(loads);

    let mut chosen: Vec<usize> = Vec::new();
    while chosen.len() < factor {
        // The costs are compared in this order.
        let cost = |index: &usize| {
            let Load { broker, topic_replicas, replicas, .. } = loads[*index];
            let chosen_in_rack =
                chosen.iter().filter(|other| loads[**other].broker.rack == broker.rack).count();
            (chosen_in_rack, broker.fenced, topic_replicas, replicas)
        };
        let free = (0..loads.len()).filter(|index| !chosen.contains(index));
        let Some(next) = free.min_by_key(cost) else { break };

        loads[next].topic_replicas += 1;
        loads[next].replicas += 1;
        chosen.push(next);
    }

    // The first replica is the preferred leader, which must not be fenced.
    chosen.sort_by_key(|index| (loads[*index].broker.fenced, loads[*index].leaders));
    loads[chosen[0]].leaders += 1;

    // The first follower takes over when the leader fails, so that role must vary too.
    rng.shuffle(&mut chosen[1..]);
    chosen.into_iter().map(|index| loads[index].broker.id).collect()
}

#[cfg(test)]
mod conformance {
    quorate::placement::placer_tests!(super::FewestReplicasPlacer);

    #[test]
    #[ignore = "takes minutes, so only the checks before a release run it"]
    fn it_conforms_with_100_seeds() {
        let suite = quorate::placement::conformance::PlacerSuite::new().seeds(100);
        suite.check(&super::FewestReplicasPlacer).unwrap();
    }
}
