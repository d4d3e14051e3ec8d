//! The replicas of new partitions, which the request lists or the placer chooses.

use std::collections::BTreeMap;

use quorate_config::{Scope, config_key};
use quorate_metadata::{BrokerRegistration, MetadataImage, Topic};
use quorate_placement::{PlacementSpec, TopicDescriber, UsableBroker};
use quorate_types::{DirectoryId, ErrorCode, NodeId};

use crate::cluster::ActiveBrokers;
use crate::controller::{KafkaController, Proposal};
use crate::error::ApiError;
use crate::partitions::{
    default_directory, directory_ids_to_wire, node_ids_from_wire, node_ids_to_wire,
};
use crate::record_builders::NewPartition;

/// Checks the replicas that a request lists: at least one, all registered, no new one on a cordoned
/// broker, no duplicates, and as many as `factor`. `current` are the replicas that the partition has.
pub(crate) fn check_replica_assignment(
    image: &MetadataImage,
    replicas: &[NodeId],
    current: &[NodeId],
    factor: Option<usize>,
) -> Result<(), ApiError> {
    let reject = |message: String| Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
    if replicas.is_empty() {
        return reject(
            "The manual partition assignment includes an empty replica list.".to_string(),
        );
    }
    let mut sorted = replicas.to_vec();
    sorted.sort_unstable();
    for (at, node) in sorted.iter().enumerate() {
        let Some(broker) = image.broker(*node) else {
            return reject(format!(
                "The manual partition assignment includes broker {node}, but no such broker is \
                 registered."
            ));
        };
        // The broker has no directory for a new replica (KAFKA-20832). It may keep one that it has:
        // otherwise no other replica of that partition could be moved on its own.
        if !broker.is_placeable() && !current.contains(node) {
            return reject(format!(
                "The manual partition assignment includes broker {node}, but all its log \
                 directories are cordoned."
            ));
        }
        if at > 0 && sorted[at - 1] == *node {
            return reject(format!(
                "The manual partition assignment includes the broker {node} more than once."
            ));
        }
    }
    match factor {
        Some(factor) if factor != replicas.len() => reject(format!(
            "The manual partition assignment includes a partition with {} replica(s), but this is not \
             consistent with previous partitions, which have {factor} replica(s).",
            replicas.len()
        )),
        _ => Ok(()),
    }
}

/// Places new partitions of a topic. `new_configs` are the configurations of a new topic; those of an existing one
/// are in the image.
///
/// # Errors
/// `INVALID_REPLICATION_FACTOR` if there are not enough brokers, or none that could lead;
/// `UNKNOWN_SERVER_ERROR` if the placer returns an invalid assignment.
pub(crate) fn place_partitions(
    controller: &KafkaController,
    proposal: &mut Proposal<'_>,
    topic: &str,
    new_configs: &BTreeMap<String, String>,
    spec: PlacementSpec,
) -> Result<Vec<NewPartition>, ApiError> {
    let stays = |broker: &&BrokerRegistration| broker.fenced || !broker.in_controlled_shutdown;
    let (usable, cordoned): (Vec<_>, Vec<_>) =
        proposal.state().brokers().filter(stays).partition(|broker| broker.is_placeable());
    let usable = usable.into_iter().map(|broker| {
        let counts = proposal.state().topics().broker_counts(broker.id);
        UsableBroker {
            id: broker.id,
            rack: broker.rack.clone(),
            fenced: broker.fenced || proposal.soft_state().isr_removals.is_leaving_isrs(broker.id),
            directories: broker.uncordoned_directories().collect(),
            replica_count: counts.replicas,
            leader_count: counts.leaders,
        }
    });
    let brokers: Vec<UsableBroker> = usable.collect();
    let cordoned = match cordoned.len() {
        0 => String::new(),
        count => format!(" {count} broker(s) have all their log directories cordoned."),
    };
    let reject = |why: String| {
        let factor = spec.replication_factor;
        let message = format!("Unable to replicate the partition {factor} time(s): {why}");
        ApiError::new(ErrorCode::InvalidReplicationFactor, message)
    };
    let (rng, image) = proposal.rng_and_state();
    let described = TopicToPlace {
        controller,
        image,
        name: topic,
        new_configs,
        existing_topic: image.topics().by_name(topic),
    };
    let plugins = &controller.config().plugins;
    let placed = plugins.placer.place(rng, &described, spec, &brokers);
    let placed = placed.map_err(|error| reject(format!("{error}{cordoned}")))?;
    spec.check_placement(&brokers, &placed).map_err(|error| {
        let message = format!(
            "The replica placer returned an invalid assignment for topic '{topic}': {error}."
        );
        ApiError::new(ErrorCode::UnknownServerError, message)
    })?;
    let mut states = InitialReplicaStates::new(proposal);
    let state = |replicas: &Vec<NodeId>| {
        let why = "All brokers are currently fenced or in controlled shutdown.";
        states.new_partition(replicas).ok_or_else(|| reject(why.to_owned()))
    };
    placed.iter().map(state).collect()
}

/// A topic as the placer sees it.
struct TopicToPlace<'a> {
    controller: &'a KafkaController,
    image: &'a MetadataImage,
    name: &'a str,
    new_configs: &'a BTreeMap<String, String>,
    existing_topic: Option<Topic<'a>>,
}

impl TopicDescriber for TopicToPlace<'_> {
    fn name(&self) -> &str {
        self.name
    }

    fn config(&self, name: &str) -> Option<String> {
        let key = config_key(Scope::Topic, name)?;
        let new = self.new_configs.get(name).map(String::as_str);
        let own = new.or_else(|| self.image.configs().topic_config(self.name, name));
        let resolver = self.controller.topic_config_resolver(self.image);
        resolver.effective_config_with_own_value(key, own).value
    }

    fn replicas(&self, partition: i32) -> Option<Vec<NodeId>> {
        let partition = self.existing_topic?.partition(partition)?;
        let stays = |node: &&NodeId| !partition.removing.contains(node);
        Some(partition.replicas.iter().filter(stays).copied().collect())
    }
}

/// The initial states of replicas. Each broker is looked up only once.
pub(crate) struct InitialReplicaStates<'a> {
    image: &'a MetadataImage,
    active: ActiveBrokers<'a>,
    replica_states: BTreeMap<NodeId, InitialReplicaState>,
}

#[derive(Clone, Copy)]
struct InitialReplicaState {
    is_active: bool,
    directory: DirectoryId,
}

impl<'a> InitialReplicaStates<'a> {
    pub(crate) fn new(proposal: &'a Proposal<'_>) -> InitialReplicaStates<'a> {
        InitialReplicaStates {
            image: proposal.state(),
            active: ActiveBrokers::from_proposal(proposal),
            replica_states: BTreeMap::new(),
        }
    }

    /// A new partition with these replicas. The active ones are in sync, and the first of them
    /// leads. `None` if none is active.
    pub(crate) fn new_partition(&mut self, replicas: &[NodeId]) -> Option<NewPartition> {
        let states: Vec<InitialReplicaState> =
            replicas.iter().map(|node| self.initial_replica_state(*node)).collect();
        let pairs = replicas.iter().zip(&states);
        let isr: Vec<NodeId> =
            pairs.filter_map(|(node, state)| state.is_active.then_some(*node)).collect();
        let leader = *isr.first()?;
        let directories: Vec<_> = states.iter().map(|state| state.directory).collect();
        Some(NewPartition {
            replicas: node_ids_to_wire(replicas),
            directories: directory_ids_to_wire(&directories),
            isr: node_ids_to_wire(&isr),
            leader: leader.0,
        })
    }

    /// A new partition with the replicas that a request lists, as many as `factor`.
    pub(crate) fn manually_assigned_partition(
        &mut self,
        index: i32,
        replicas: &[i32],
        factor: Option<usize>,
    ) -> Result<NewPartition, ApiError> {
        let replicas = node_ids_from_wire(replicas);
        check_replica_assignment(self.image, &replicas, &[], factor)?;
        self.new_partition(&replicas).ok_or_else(|| {
            let message = format!(
                "All brokers specified in the manual partition assignment for partition {index} \
                 are fenced or in controlled shutdown."
            );
            ApiError::new(ErrorCode::InvalidReplicaAssignment, message)
        })
    }

    fn initial_replica_state(&mut self, node: NodeId) -> InitialReplicaState {
        *self.replica_states.entry(node).or_insert_with(|| InitialReplicaState {
            is_active: self.active.get(node).is_some(),
            directory: default_directory(self.image, node),
        })
    }
}
