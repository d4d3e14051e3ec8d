//! Brokers as a placer sees them, and the placer's rules in requests that name replicas.
//!
//! A new partition must obey all rules. A move must not violate more rules than the partition does
//! already, so that the partition can be repaired one replica at a time. A cancellation is never
//! checked: it only restores what was there.

use std::collections::BTreeMap;

use quorate_engine::Proposal;
use quorate_metadata::balancing::BrokerMark;
use quorate_metadata::{MetadataImage, NodeList, PartitionId};
use quorate_placement::{
    PlacementSpec, ReplicaPlacer, RuleViolations, TopicDescriber, UsableBroker,
};
use quorate_types::{ErrorCode, NodeId};

use super::topic_to_place::{MeteredTopic, TopicToPlace};
use crate::context::{ControllerContext, ManagerProposal};
use crate::error::ApiError;
use crate::records::NewPartition;

/// The budget of one call of the user's placer. By default a step then makes at most 250 calls.
pub(crate) const PLACER_CALL_BUDGET: usize = 8;

/// The most listed replicas of one topic, times the bytes of its rules. That allows 100,000
/// replicas with rules of 40 bytes.
const MAX_CHECKED_RULE_BYTES: usize = 4_000_000;

/// Describes a broker or worker as the input of a placer or balancer, together with its drain or
/// demotion mark. An unregistered broker is described as fenced.
pub(crate) fn describe_broker(
    image: &MetadataImage,
    id: NodeId,
) -> (UsableBroker, Option<BrokerMark>) {
    let registered = image.broker(id);
    let settings = image.broker_settings(id);
    let counts = image.topics().broker_counts(id);

    let broker = UsableBroker {
        id,
        rack: registered.and_then(|broker| broker.rack.clone()),
        fenced: registered.is_none_or(|broker| broker.fenced),
        directories: registered.iter().flat_map(|broker| broker.uncordoned_directories()).collect(),
        replica_count: counts.replicas,
        leader_count: counts.leaders,
        labels: settings.labels,
        weight: settings.weight,
    };
    (broker, settings.mark)
}

/// Checks what a placer has returned. The placer may be a user's code, and its mistakes would stay
/// in the log.
pub(crate) fn check_placer_result(
    topic: &str,
    spec: PlacementSpec,
    offered: &[UsableBroker],
    placed: &[Vec<NodeId>],
) -> Result<(), ApiError> {
    spec.check_placement(offered, placed).map_err(|error| {
        let message = format!(
            "The replica placer returned an invalid assignment for topic '{topic}': {error}."
        );
        ApiError::new(ErrorCode::UnknownServerError, message)
    })
}

/// Checks the replicas that a request lists for the new partitions from `start` on.
pub(crate) fn check_rules_of_new_partitions<C: ControllerContext>(
    controller: &C,
    proposal: &mut Proposal<'_, C>,
    placer: &dyn ReplicaPlacer,
    (topic, new_configs): (&str, &BTreeMap<String, String>),
    start: i32,
    partitions: &[NewPartition],
) -> Result<(), ApiError> {
    let described = TopicToPlace::new(controller, proposal.state(), topic, new_configs);
    let described = MeteredTopic::new(described);
    let mut rules = Rules::new(proposal.image(), placer);
    if !rules.has_rules(&described) {
        return Ok(());
    }

    // The placer applies the whole text of the rules to each replica, and all in this step.
    let replica_count: usize = partitions.iter().map(|partition| partition.replicas.len()).sum();
    let max_replicas = MAX_CHECKED_RULE_BYTES / described.read_bytes().max(1);
    if replica_count > max_replicas {
        let message = format!(
            "The manual partition assignment lists {replica_count} replicas, but with placement rules \
             of this length the limit is {max_replicas}. Add the partitions in several requests."
        );
        return Err(ApiError::new(ErrorCode::PolicyViolation, message));
    }

    let first_violation = (start..).zip(partitions).find_map(|(index, partition)| {
        let replicas: NodeList = partition.replicas.iter().copied().map(NodeId).collect();
        let violations = rules.check(&described, &replicas);
        (violations.count > 0).then_some((index, violations.reason))
    });

    // The work counts also if the last partition is rejected.
    let rule_budget = described.into_budget();
    proposal.spend_budget(partitions.len() * PLACER_CALL_BUDGET + rule_budget);

    if let Some((index, reason)) = first_violation {
        let message = format!(
            "The manual partition assignment for partition {index} violates a placement rule: {reason}"
        );
        return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
    }
    Ok(())
}

/// Checks a move of a partition or a shard from `current` to `target`.
pub(crate) fn check_rules_of_move<C: ControllerContext>(
    controller: &C,
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
    current: &[NodeId],
    target: &[NodeId],
) -> Result<(), ApiError> {
    let described = TopicToPlace::existing(controller, proposal.state(), id.topic);
    let mut rules = Rules::new(proposal.image(), controller.placer());
    if !rules.has_rules(&described) {
        return Ok(());
    }

    let after = rules.check(&described, target);
    let is_worse = after.count > 0 && after.count > rules.check(&described, current).count;
    proposal.spend_budget(2 * PLACER_CALL_BUDGET);

    if is_worse {
        let message = format!("The move violates a placement rule: {}", after.reason);
        return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
    }
    Ok(())
}

/// The rules of a placer. Each broker is looked up only once.
pub(crate) struct Rules<'a> {
    image: &'a MetadataImage,
    placer: &'a dyn ReplicaPlacer,
    brokers: BTreeMap<NodeId, UsableBroker>,
}

impl<'a> Rules<'a> {
    pub(crate) fn new(image: &'a MetadataImage, placer: &'a dyn ReplicaPlacer) -> Rules<'a> {
        Rules { image, placer, brokers: BTreeMap::new() }
    }

    pub(crate) fn has_rules(&self, topic: &dyn TopicDescriber) -> bool {
        self.placer.check_rules(topic, &[]).is_some()
    }

    pub(crate) fn is_registered(&self, id: NodeId) -> bool {
        self.image.broker(id).is_some()
    }

    /// Counts no violation for an unregistered broker. Its labels are gone, so it would seem to
    /// violate rules, and a replacement that really violates those rules would look no worse.
    pub(crate) fn check_registered(
        &mut self,
        topic: &dyn TopicDescriber,
        replicas: &[NodeId],
    ) -> RuleViolations {
        let registered: NodeList =
            replicas.iter().copied().filter(|id| self.is_registered(*id)).collect();
        let mut violations = self.check(topic, &registered);
        if violations.count == 0 || registered.len() == replicas.len() {
            return violations;
        }

        // Leaving the broker out can violate a rule too, such as "at least two regions". So the
        // broker is also tried in failure domains of its own.
        let known = registered.iter().filter_map(|id| self.brokers.get(id));
        let names: Vec<String> = known.flat_map(|broker| broker.labels.keys().cloned()).collect();
        for id in replicas.iter().filter(|id| !registered.contains(id)) {
            let own = format!("unregistered-{id}");
            let stand_in = UsableBroker::new(id.0, Some(&own));
            self.brokers.insert(
                *id,
                names.iter().fold(stand_in, |broker, name| broker.with_label(name, &own)),
            );
        }
        violations.count = violations.count.min(self.check(topic, replicas).count);
        violations
    }

    fn check(&mut self, topic: &dyn TopicDescriber, replicas: &[NodeId]) -> RuleViolations {
        for id in replicas {
            self.brokers.entry(*id).or_insert_with(|| describe_broker(self.image, *id).0);
        }
        let brokers: Vec<_> = replicas.iter().filter_map(|id| self.brokers.get(id)).collect();
        self.placer.check_rules(topic, &brokers).unwrap_or_default()
    }
}
