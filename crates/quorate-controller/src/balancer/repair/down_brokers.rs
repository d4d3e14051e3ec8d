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
//! 4. **A death is stored in the metadata.** Otherwise a new active controller would stop the
//!    repair for the whole delay, and could take old deaths for an outage.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_metadata::MetadataImage;
use quorate_metadata::balancing::BrokerMark;
use quorate_types::{MonoTime, NodeId};

use crate::balancer::IDLE_INTERVAL;
use crate::shards::is_single_owner;

/// The clocks of the brokers that are down.
#[derive(Debug, Default)]
pub(super) struct DownClocks {
    clocks: BTreeMap<NodeId, Duration>,
    last_update: MonoTime,
}

/// What the clocks and the metadata say about the brokers.
#[derive(Debug, Clone, Default)]
pub(super) struct DownBrokers {
    /// The dead brokers, with or without replicas.
    pub dead: BTreeSet<NodeId>,
    /// The dead and the draining brokers that have replicas.
    pub leaving: BTreeSet<NodeId>,
    /// The brokers that make up an outage, if there is one.
    pub outage: Vec<NodeId>,
    /// The other brokers that are down and have replicas, with the time until each is dead.
    pub countdowns: BTreeMap<NodeId, Duration>,
}

impl DownClocks {
    pub(super) fn on_unfenced(&mut self, id: NodeId) {
        self.clocks.remove(&id);
    }

    /// Advances the clocks. The caller stores the new deaths.
    pub(super) fn update(
        &mut self,
        image: &MetadataImage,
        now: MonoTime,
        delay: Duration,
    ) -> DownBrokers {
        let holders = image.topics().replica_holders().filter(|id| has_replicas(image, *id));
        let holders: BTreeSet<NodeId> = holders.collect();
        let is_draining = |id| image.broker_mark(id) == Some(BrokerMark::Drain);

        // Rules 2 and 3.
        let fenced = image.brokers().filter(|broker| broker.fenced && broker.worker.is_none());
        let fenced: Vec<NodeId> = fenced.map(|broker| broker.id).collect();
        let counts = |id: &NodeId| holders.contains(id) && !image.is_dead(*id) && !is_draining(*id);
        let counted: Vec<NodeId> = fenced.iter().copied().filter(counts).collect();
        let has_outage = counted.len() > 1 && counted.len() * 4 > holders.len();

        // Rule 1. A controller that was stalled could not have unfenced a broker meanwhile.
        let elapsed = now.since(std::mem::replace(&mut self.last_update, now));
        let elapsed = if has_outage { Duration::ZERO } else { elapsed.min(2 * IDLE_INTERVAL) };
        let unregistered = holders.iter().copied().filter(|id| image.broker(*id).is_none());
        let clock = |id| self.clocks.get(&id).map_or(Duration::ZERO, |clock| *clock + elapsed);
        self.clocks = fenced.into_iter().chain(unregistered).map(|id| (id, clock(id))).collect();

        let outage = if has_outage { counted } else { Vec::new() };
        let mut brokers = DownBrokers { outage, ..DownBrokers::default() };
        for (&id, &clock) in &self.clocks {
            if clock >= delay || image.is_dead(id) {
                brokers.dead.insert(id);
            } else if counts(&id) && !has_outage {
                brokers.countdowns.insert(id, delay - clock);
            }
        }

        let is_leaving = |id: &NodeId| brokers.dead.contains(id) || is_draining(*id);
        brokers.leaving = holders.iter().copied().filter(is_leaving).collect();
        brokers
    }
}

/// Whether a stored death no longer describes a broker that is down. A controller without the
/// repair leaves the key when it unfences the broker.
pub(super) fn is_obsolete_death(image: &MetadataImage, id: NodeId) -> bool {
    match image.broker(id) {
        Some(broker) => !broker.fenced,
        None => !has_replicas(image, id),
    }
}

/// Whether a broker has replicas. It need not be registered. A worker has only shards.
pub(super) fn has_replicas(image: &MetadataImage, id: NodeId) -> bool {
    match image.broker(id) {
        Some(broker) => broker.worker.is_none() && image.topics().broker_counts(id).replicas > 0,
        None => image.topics().replicas_on(id).any(|(key, _)| !is_single_owner(image, key.topic)),
    }
}
