//! The replicas of new partitions, which the request lists or the placer chooses.

use std::borrow::Cow;
use std::collections::BTreeMap;

use quorate_engine::Proposal;
use quorate_metadata::balancing::BrokerMark;
use quorate_metadata::shards::SINGLE_OWNER_CONFIG;
use quorate_metadata::{LeaderRecovery, MetadataImage};
use quorate_placement::{PlacementSpec, UsableBroker};
use quorate_types::{DirectoryId, ErrorCode, NodeId};

use super::change_builder::{directory_ids_to_wire, node_ids_from_wire, node_ids_to_wire};
use super::{MAX_NEW_PARTITIONS, ReplicationControlManager};
use crate::context::ControllerContext;
use crate::error::ApiError;
use crate::partitions::active_brokers::{ActiveBrokers, default_directory};
use crate::partitions::placement_rules::{check_placer_result, describe_broker};
use crate::partitions::topic_to_place::TopicToPlace;
use crate::records::NewPartition;

/// The most replicas that the placer chooses for one topic in one request. A topic is placed and
/// written in one step, and a replication factor can be as large as the cluster.
const MAX_PLACED_REPLICAS: usize = 100_000;

/// The limit of common file systems.
const MAX_FILE_NAME_BYTES: usize = 255;

/// A record with this many replicas takes about as long as one more record.
const REPLICAS_PER_BUDGET_UNIT: usize = 8;

/// The brokers that a controller offers to its placer for a replicated topic, with their racks,
/// labels, weights and loads. Pass them to `PlacerSuite::cluster` to test a placer on your cluster.
///
/// The list omits workers, and brokers that are shutting down, cordoned, draining, demoted or dead.
/// Only the active controller knows which brokers are full.
pub fn usable_brokers(image: &MetadataImage) -> Vec<UsableBroker> {
    OfferedBrokers::new(image, |_| false, |_| false).brokers
}

/// Rejects more partitions than one batch can have, before a placer allocates memory for them.
pub(super) fn check_partition_count(count: i32) -> Result<(), ApiError> {
    if count > MAX_NEW_PARTITIONS {
        let message = format!("{count} partitions are too many for one request");
        return Err(ApiError::new(ErrorCode::PolicyViolation, message));
    }
    Ok(())
}

/// Checks that a topic can have `count` partitions. Brokers name the directory of a partition
/// `TOPIC-INDEX`, and Kafka's broker takes its whole log directory offline if it cannot create one.
pub(super) fn check_directory_names(topic: &str, count: usize) -> Result<(), ApiError> {
    let digits = MAX_FILE_NAME_BYTES.saturating_sub(topic.len() + 1);
    let max_count = 10_usize.saturating_pow(digits as u32);
    if count > max_count {
        let message = format!(
            "A topic with a name of {} characters can have at most {max_count} partitions, because \
             the name of a partition's directory is limited to {MAX_FILE_NAME_BYTES} bytes.",
            topic.len()
        );
        return Err(ApiError::new(ErrorCode::InvalidPartitions, message));
    }
    Ok(())
}

fn check_replica_count(count: usize) -> Result<(), ApiError> {
    if count > MAX_PLACED_REPLICAS {
        let message = format!(
            "{count} new replicas exceed the limit of {MAX_PLACED_REPLICAS} for one topic in one \
             request. Add the partitions in several requests."
        );
        return Err(ApiError::new(ErrorCode::PolicyViolation, message));
    }
    Ok(())
}

/// Checks the replicas that a request lists: at least one, all registered, no new replica on a
/// cordoned or draining broker, no duplicates, and as many as `factor`. `current` are the replicas
/// that the partition has.
pub(super) fn check_replica_assignment(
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

        if broker.is_worker() {
            return reject(format!(
                "The manual partition assignment includes broker {node}, but that is a worker, which owns \
                 only shards."
            ));
        }

        // The broker has no directory for a new replica (KAFKA-20832). It may keep an existing
        // replica: otherwise no other replica of that partition could be moved on its own.
        if !broker.is_placeable() && !current.contains(node) {
            return reject(format!(
                "The manual partition assignment includes broker {node}, but all its log \
                 directories are cordoned."
            ));
        }

        if !current.contains(node) && image.broker_mark(*node) == Some(BrokerMark::Drain) {
            return reject(format!(
                "The manual partition assignment includes broker {node}, but it is being drained; \
                 restore it first."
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

impl<C: ControllerContext> ReplicationControlManager<'_, C> {
    /// Places new partitions of a topic. `new_configs` are the configurations of a new topic; the
    /// configurations of an existing topic are in the image.
    ///
    /// # Errors
    /// `INVALID_REPLICATION_FACTOR` if there are not enough brokers, or none that could lead;
    /// `UNKNOWN_SERVER_ERROR` if the placer returns an invalid assignment.
    pub(super) fn place_partitions(
        &self,
        proposal: &mut Proposal<'_, C>,
        cache: &mut PlacementCache,
        topic: &str,
        new_configs: &BTreeMap<String, String>,
        spec: PlacementSpec,
    ) -> Result<Vec<NewPartition>, ApiError> {
        let reject = |why: String| {
            let factor = spec.replication_factor;
            let message = format!("Unable to replicate the partition {factor} time(s): {why}");
            ApiError::new(ErrorCode::InvalidReplicationFactor, message)
        };
        let placer = self.controller.placer();
        let offered = cache.offered_brokers(ActiveBrokers::from_proposal(proposal));
        let OfferedBrokers { ref avoided, cordoned, draining, .. } = *offered;
        let mut brokers = Cow::Borrowed(&offered.brokers[..]);

        // The placer rejects a larger factor at once, with Kafka's error.
        let factor = usize::try_from(spec.replication_factor).unwrap_or(0);
        if factor <= brokers.len() + avoided.len() {
            let partitions = usize::try_from(spec.partitions).unwrap_or(0);
            check_replica_count(partitions * factor)?;
            proposal.spend_budget(partitions * (factor / REPLICAS_PER_BUDGET_UNIT));
        }

        let (rng, state) = proposal.rng_and_state();
        let described = TopicToPlace::new(self.controller, state, topic, new_configs);
        let is_worth_trying = avoided.is_empty() || brokers.len() >= factor;
        let first = is_worth_trying.then(|| placer.place(rng, &described, spec, &brokers));

        // Fall back to the avoided brokers. Otherwise a cluster of three brokers could not create
        // topics while one broker is demoted or full.
        let placed =
            first.filter(|placed| placed.is_ok() || avoided.is_empty()).unwrap_or_else(|| {
                // Offer these brokers as fenced, so that they do not lead, unless no other broker
                // can lead.
                let has_leader = brokers.iter().any(|broker| !broker.fenced);
                brokers.to_mut().extend(
                    avoided.iter().cloned().map(|broker| UsableBroker {
                        fenced: broker.fenced || has_leader,
                        ..broker
                    }),
                );
                placer.place(rng, &described, spec, &brokers)
            });

        let placed = placed.map_err(|error| {
            let mut why = error.to_string();
            if C::image(state).workers().next().is_some() {
                why += &format!(
                    " Workers get only topics that are created with {SINGLE_OWNER_CONFIG}=true."
                );
            } else if cordoned > 0 {
                why += &format!(" {cordoned} broker(s) have all their log directories cordoned.");
            }
            if draining > 0 {
                why += &format!(" {draining} broker(s) are being drained.");
            }
            reject(why)
        })?;

        check_placer_result(topic, spec, &brokers, &placed)?;

        let mut states = InitialReplicaStates::new(ActiveBrokers::from_proposal(proposal));
        let new_partition = |replicas: &Vec<NodeId>| {
            let why = "All brokers are currently fenced or in controlled shutdown.";
            states.new_partition(replicas).ok_or_else(|| reject(why.to_owned()))
        };
        placed.iter().map(new_partition).collect()
    }
}

/// What consecutive placements have in common. The cache is valid while only topics change.
#[derive(Default)]
pub(crate) struct PlacementCache(Option<OfferedBrokers>);

impl PlacementCache {
    fn offered_brokers(&mut self, active: ActiveBrokers<'_>) -> &OfferedBrokers {
        // The previous topic has changed the loads.
        if let Some(OfferedBrokers { brokers, avoided, .. }) = &mut self.0 {
            for broker in brokers.iter_mut().chain(avoided) {
                let counts = active.image.topics().broker_counts(broker.id);
                broker.replica_count = counts.replicas;
                broker.leader_count = counts.leaders;
            }
        }

        self.0.get_or_insert_with(|| {
            let ActiveBrokers { image, managers, now, .. } = active;
            let settings = image.balancer_settings();
            let is_leaving = |id| managers.isr_removals.is_leaving_isrs(id);
            let is_full = |id| {
                image.is_out_of_space(id)
                    || managers.disks.get(id, now).is_some_and(|disk| settings.is_full(disk.space))
            };
            OfferedBrokers::new(image, is_leaving, is_full)
        })
    }
}

/// The brokers that a placer may choose, and counts of the excluded brokers.
#[derive(Default)]
struct OfferedBrokers {
    brokers: Vec<UsableBroker>,
    /// The demoted, dead and full brokers, which are offered only if the placement fails without
    /// them.
    avoided: Vec<UsableBroker>,
    cordoned: usize,
    draining: usize,
}

impl OfferedBrokers {
    fn new(
        image: &MetadataImage,
        is_leaving: impl Fn(NodeId) -> bool,
        is_full: impl Fn(NodeId) -> bool,
    ) -> OfferedBrokers {
        let mut offered = OfferedBrokers::default();
        for broker in image.data_brokers() {
            // A fenced broker can get replicas, so that topics can be created while it restarts.
            if broker.in_controlled_shutdown && !broker.fenced {
                continue;
            }
            if !broker.is_placeable() {
                offered.cordoned += 1;
                continue;
            }

            let (mut usable, mark) = describe_broker(image, broker.id);
            usable.fenced |= is_leaving(broker.id);
            match mark {
                None if !image.is_dead(broker.id) && !is_full(broker.id) => {
                    offered.brokers.push(usable)
                }
                None | Some(BrokerMark::Demote) => offered.avoided.push(usable),
                Some(BrokerMark::Drain) => offered.draining += 1,
            }
        }
        offered
    }
}

/// The initial states of replicas. Each broker is looked up only once.
pub(super) struct InitialReplicaStates<'a> {
    active: ActiveBrokers<'a>,
    replica_states: BTreeMap<NodeId, InitialReplicaState>,
}

#[derive(Clone, Copy)]
struct InitialReplicaState {
    is_active: bool,
    directory: DirectoryId,
}

impl<'a> InitialReplicaStates<'a> {
    pub fn new(active: ActiveBrokers<'a>) -> InitialReplicaStates<'a> {
        InitialReplicaStates { active, replica_states: BTreeMap::new() }
    }

    /// A new partition with these replicas. The active replicas are in sync, and the first of them
    /// leads. `None` if none is active.
    pub fn new_partition(&mut self, replicas: &[NodeId]) -> Option<NewPartition> {
        let mut isr = Vec::with_capacity(replicas.len());
        let mut directories = Vec::with_capacity(replicas.len());
        for node in replicas {
            let state = self.initial_replica_state(*node);
            directories.push(state.directory);
            if state.is_active {
                isr.push(node.0);
            }
        }

        Some(NewPartition {
            leader: *isr.first()?,
            replicas: node_ids_to_wire(replicas),
            directories: directory_ids_to_wire(&directories),
            isr,
            leader_recovery: LeaderRecovery::Recovered,
        })
    }

    /// A new partition with the replicas that a request lists, as many as `factor`.
    pub fn manually_assigned_partition(
        &mut self,
        index: i32,
        broker_ids: &[i32],
        factor: Option<usize>,
    ) -> Result<NewPartition, ApiError> {
        let replicas = node_ids_from_wire(broker_ids);
        check_replica_assignment(self.active.image, &replicas, &[], factor)?;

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
            directory: default_directory(self.active.image, node),
        })
    }
}
