//! Chooses the broker that takes the place of a replica.
//!
//! A receiver is not marked, cordoned or dead, and adds no violation of the placer's rules. The
//! best receiver is chosen even if it is busy or restarting, and the replica then waits for it.
//! Taking any free broker instead would cost many partitions a rack.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorate_metadata::{BrokerRegistration, MetadataImage, NodeList, Partition};
use quorate_placement::{RuleViolations, TopicDescriber};
use quorate_types::NodeId;

use super::copies::Copies;
use super::down_brokers::DownBrokers;
use super::plan::RepairInput;
use crate::balancer::WaitReason;
use crate::partitions::placement_rules::Rules;

/// The brokers that may receive replicas, including what the current plan has given them.
pub(super) struct Receivers<'a> {
    input: &'a RepairInput,
    rules: Rules<'a>,
    brokers: BTreeMap<NodeId, Receiver<'a>>,
}

struct Receiver<'a> {
    registration: &'a BrokerRegistration,
    stall_count: u32,
    weight: u32,
    replica_count: usize,
    /// How many more copies the broker may make at the same time.
    free_copies: usize,
}

/// The smallest rank is the best. The fields are compared in their order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    stall_count: u32,
    violations: u32,
    failure_domains: Reverse<Vec<usize>>,
    staying_in_rack: usize,
    is_down: bool,
    replicas_per_weight: u64,
    id: NodeId,
}

impl<'a> Receivers<'a> {
    pub(super) fn new(input: &'a RepairInput, copies: &Copies, rules: Rules<'a>) -> Receivers<'a> {
        let RepairInput { image, settings, brokers, .. } = input;
        let receiver = |registration: &'a BrokerRegistration| {
            let id = registration.id;
            let active_count = copies.active_counts.get(&id).copied().unwrap_or(0);
            let receiver = Receiver {
                registration,
                stall_count: copies.stall_counts.get(&id).copied().unwrap_or(0),
                weight: image.broker_settings(id).weight,
                replica_count: image.topics().broker_counts(id).replicas,
                free_copies: settings.max_receiver_copies.saturating_sub(active_count),
            };
            (id, receiver)
        };
        let allowed = image.brokers().filter(|broker| may_receive(image, brokers, broker));
        Receivers { input, rules, brokers: allowed.map(receiver).collect() }
    }

    pub(super) fn is_leaving(&self, broker: NodeId) -> bool {
        self.input.brokers.leaving.contains(&broker)
    }

    /// The best broker for the replica on `from`.
    ///
    /// # Errors
    /// If there is none: a violation that has excluded a broker, or an empty text.
    pub(super) fn choose(
        &mut self,
        topic: &dyn TopicDescriber,
        partition: &Partition,
        from: NodeId,
    ) -> Result<NodeId, String> {
        let RepairInput { image, brokers: DownBrokers { leaving, .. }, .. } = self.input;
        let current = partition.target_replicas();
        let has_rules = self.rules.has_rules(topic);
        let max_violations = max_violations(&mut self.rules, topic, &current);
        let mut violations_with = |to| match has_rules {
            true => best_target(&mut self.rules, topic, &current, from, to).1,
            false => RuleViolations::default(),
        };

        // An in-sync replica that the reassignment was removing needs no copy.
        let removed = partition.removing.iter().copied();
        let in_sync = removed.filter(|node| partition.is_in_isr(*node) && !leaving.contains(node));
        if let Some(best) = in_sync.min_by_key(|node| violations_with(*node).count) {
            return Ok(best);
        }

        let staying = current.iter().filter(|node| **node != from && !leaving.contains(node));
        let racks: Vec<_> = staying.filter_map(|node| image.broker(*node)?.rack.as_ref()).collect();

        let mut refusal = String::new();
        let candidates = self.brokers.iter().filter(|(id, _)| !partition.has_replica(**id));
        let ranks = candidates.filter_map(|(&to, receiver)| {
            let violations = violations_with(to);
            if violations.count > max_violations {
                refusal = violations.reason;
                return None;
            }

            let rack = receiver.registration.rack.as_ref().filter(|_| violations.keeps_rack_spread);
            Some(Rank {
                stall_count: receiver.stall_count,
                violations: violations.count,
                failure_domains: Reverse(violations.domain_counts),
                staying_in_rack: racks.iter().filter(|other| Some(**other) == rack).count(),
                is_down: !receiver.registration.is_active(),
                replicas_per_weight: ((receiver.replica_count as u64) << 32)
                    / u64::from(receiver.weight),
                id: to,
            })
        });
        ranks.min().map(|best| best.id).ok_or(refusal)
    }

    /// Plans a new replica on a chosen broker. A replica that must wait counts too, so that the
    /// next replicas go to other brokers instead of queueing behind it.
    ///
    /// # Errors
    /// If the copy cannot begin now.
    pub(super) fn reserve(&mut self, id: NodeId) -> Result<(), WaitReason> {
        let receiver = self.brokers.get_mut(&id).ok_or(WaitReason::NoReceiver)?;
        receiver.replica_count += 1;
        if !receiver.registration.is_active() {
            return Err(WaitReason::ReceiverDown);
        }
        receiver.free_copies =
            receiver.free_copies.checked_sub(1).ok_or(WaitReason::ReceiverBusy)?;
        Ok(())
    }
}

/// Whether the broker may receive replicas, now or after its restart.
pub(super) fn may_receive(
    image: &MetadataImage,
    down: &DownBrokers,
    broker: &BrokerRegistration,
) -> bool {
    broker.worker.is_none()
        && broker.is_placeable()
        && image.broker_mark(broker.id).is_none()
        && !down.dead.contains(&broker.id)
}

/// The number of violations that a replacement among `replicas` must not exceed.
pub(super) fn max_violations(
    rules: &mut Rules<'_>,
    topic: &dyn TopicDescriber,
    replicas: &[NodeId],
) -> u32 {
    match replicas.first() {
        // The placer would take the second replica for the preferred leader, and might count that.
        Some(&first) if !rules.is_registered(first) => {
            best_target(rules, topic, replicas, first, first).1.count
        }
        _ => rules.check_registered(topic, replicas).count,
    }
}

/// The replicas after `to` has taken the position of `from`, and their violations. Another replica
/// becomes the preferred leader if that has fewer violations.
pub(super) fn best_target(
    rules: &mut Rules<'_>,
    topic: &dyn TopicDescriber,
    replicas: &[NodeId],
    from: NodeId,
    to: NodeId,
) -> (NodeList, RuleViolations) {
    let mut order: NodeList =
        replicas.iter().map(|&node| if node == from { to } else { node }).collect();
    let mut best = (order.clone(), rules.check_registered(topic, &order));
    for next in 1..order.len() {
        if best.1.count == 0 {
            break;
        }

        // Each swap brings the next replica to the front, and leaves the others in their order.
        order.swap(0, next);
        let violations = rules.check_registered(topic, &order);
        if violations.count < best.1.count {
            best = (order.clone(), violations);
        }
    }
    best
}
