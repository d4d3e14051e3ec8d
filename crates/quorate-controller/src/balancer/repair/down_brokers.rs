//! Decides which brokers are dead.
//!
//! 1. **A broker's clock runs while the broker is fenced or unregistered.** When the clock reaches
//!    the delay, the broker is dead. Unfencing revives the broker, and resets its clock.
//! 2. **In an outage all clocks stand still.** If more than one and more than a quarter of the
//!    brokers with replicas are fenced, the cause is probably the network, and copying would make
//!    it worse. The clocks are not reset, or a flapping broker would keep a dead one from being
//!    replaced.
//! 3. **Dead, draining and unregistered brokers do not count towards an outage.** Otherwise two
//!    deaths in a row would stop the repair for good. A drain is thus the operator's override.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_metadata::MetadataImage;
use quorate_metadata::balancing::BrokerMark;
use quorate_types::{MonoTime, NodeId};

use crate::balancer::{BalancerEvent, IDLE_INTERVAL, RepairStatus};
use crate::shards::is_single_owner;

#[derive(Debug, Clone, Default)]
pub(super) struct DownBrokers {
    clocks: BTreeMap<NodeId, Duration>,
    last_update: MonoTime,
    /// The dead brokers, with or without replicas.
    pub dead: BTreeSet<NodeId>,
    /// The dead and the draining brokers that have replicas.
    pub leaving: BTreeSet<NodeId>,
}

impl DownBrokers {
    pub(super) fn on_unfenced(&mut self, id: NodeId) {
        self.clocks.remove(&id);
        self.dead.remove(&id);
    }

    /// Advances the clocks, and describes the brokers in `status`. Returns the events to log.
    pub(super) fn update(
        &mut self,
        image: &MetadataImage,
        now: MonoTime,
        delay: Duration,
        status: &mut RepairStatus,
    ) -> Vec<BalancerEvent> {
        let holders = brokers_with_replicas(image);
        let is_draining = |id| image.broker_mark(id) == Some(BrokerMark::Drain);

        // Rules 2 and 3.
        let fenced = image.brokers().filter(|broker| broker.fenced && broker.worker.is_none());
        let fenced: Vec<NodeId> = fenced.map(|broker| broker.id).collect();
        let counts =
            |id: &NodeId| holders.contains(id) && !self.dead.contains(id) && !is_draining(*id);
        let counted: Vec<NodeId> = fenced.iter().copied().filter(counts).collect();
        let has_outage = counted.len() > 1 && counted.len() * 4 > holders.len();

        // Rule 1. A controller that was stalled could not have unfenced a broker meanwhile.
        let elapsed = now.since(std::mem::replace(&mut self.last_update, now));
        let elapsed = if has_outage { Duration::ZERO } else { elapsed.min(2 * IDLE_INTERVAL) };
        let unregistered = holders.iter().copied().filter(|id| image.broker(*id).is_none());
        let clock = |id| self.clocks.get(&id).map_or(Duration::ZERO, |clock| *clock + elapsed);
        self.clocks = fenced.into_iter().chain(unregistered).map(|id| (id, clock(id))).collect();

        let expired = self.clocks.iter().filter(|(_, clock)| **clock >= delay);
        let dead: BTreeSet<NodeId> = expired.map(|(id, _)| *id).collect();
        let is_leaving = |id: &NodeId| dead.contains(id) || is_draining(*id);
        let leaving: BTreeSet<NodeId> = holders.iter().copied().filter(is_leaving).collect();

        let replicas = leaving.iter().map(|id| image.topics().broker_counts(*id).replicas);
        let is_new_outage = has_outage && status.outage.is_empty();
        status.remaining_replicas = replicas.sum();
        status.leaving_brokers = leaving.iter().copied().collect();
        status.outage = if has_outage { counted } else { Vec::new() };

        let died: Vec<NodeId> = (&dead & &holders).difference(&self.dead).copied().collect();
        let emptied: Vec<NodeId> = self.leaving.difference(&holders).copied().collect();
        let events = [
            (!died.is_empty()).then_some(BalancerEvent::BrokersDead { brokers: died }),
            (!emptied.is_empty()).then_some(BalancerEvent::BrokersEmptied { brokers: emptied }),
            is_new_outage.then(|| BalancerEvent::Blocked { obstacles: status.describe(true) }),
        ];

        self.dead = dead;
        self.leaving = leaving;
        events.into_iter().flatten().collect()
    }
}

/// The brokers with replicas, including unregistered brokers. A worker has only shards.
fn brokers_with_replicas(image: &MetadataImage) -> BTreeSet<NodeId> {
    let has_replicas = |id: &NodeId| match image.broker(*id) {
        Some(broker) => broker.worker.is_none(),
        None => image.topics().replicas_on(*id).any(|(key, _)| !is_single_owner(image, key.topic)),
    };
    image.topics().replica_holders().filter(has_replicas).collect()
}
