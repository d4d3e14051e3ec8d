//! Decides which brokers are dead, and which replicas have to leave.
//!
//! 1. **A broker's clock runs while the broker is fenced or unregistered.** When the clock reaches
//!    the delay, the broker is dead. Unfencing revives the broker. But its clock is reset only when
//!    all its replicas are in sync, or it has run for the delay. Otherwise a broker that keeps
//!    restarting would never die.
//! 2. **In an outage all clocks stand still.** If more than one and more than a quarter of the
//!    brokers with replicas are fenced, the cause is probably the network, and copying would make
//!    it worse. The clocks are not reset, or a flapping broker would keep a dead one from being
//!    replaced.
//! 3. **Dead, draining and unregistered brokers do not count towards an outage.** Otherwise two
//!    deaths in a row would stop the repair for good. A drain is thus the operator's override.
//! 4. **A death is stored as the broker's `quorate.dead`,** which no client can change. Otherwise a
//!    new active controller would stop the repair for the whole delay, and could take old deaths
//!    for an outage.
//! 5. **A running broker loses its offline replicas once it has had replicas out of sync for the
//!    delay.** A replica that only lags stays: it may be filling a new disk, and a move would add
//!    to an overload.
//!
//! The key `quorate.dead` is removed when the broker returns. Brokers are also declared dead while
//! the balancer is paused, but their replicas are replaced only after the pause.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_metadata::balancing::{BalancerSettings, BrokerMark};
use quorate_metadata::{MetadataImage, Partition};
use quorate_types::{MonoTime, NodeId};

use crate::planner::IDLE_INTERVAL;
use crate::shards::is_single_owner;

/// The clocks of the brokers that are down, or have replicas out of sync.
#[derive(Debug, Default)]
pub(super) struct DownClocks {
    clocks: BTreeMap<NodeId, BrokerClocks>,
    /// Since when this controller has seen each running broker unfenced.
    running_since: BTreeMap<NodeId, MonoTime>,
    last_update: MonoTime,
}

#[derive(Debug, Clone, Copy, Default)]
struct BrokerClocks {
    down: Duration,
    /// How long the broker has run with replicas out of sync, since it was last unfenced.
    out_of_sync: Duration,
}

/// What the clocks and the metadata say about the brokers.
#[derive(Debug, Clone, Default)]
pub(super) struct DownBrokers {
    /// The dead brokers, with or without replicas.
    pub dead: BTreeSet<NodeId>,
    /// The dead and the draining brokers that have replicas.
    pub leaving: BTreeSet<NodeId>,
    /// The running brokers that have had replicas out of sync for the delay.
    pub lagging: BTreeSet<NodeId>,
    /// The brokers that have run for the delay.
    pub long_running: BTreeSet<NodeId>,
    /// The other running brokers without replicas, with the time until the rebalancing fills them.
    pub fill_countdowns: BTreeMap<NodeId, Duration>,
    /// The brokers that make up an outage, if there is one.
    pub outage: Vec<NodeId>,
    /// The other brokers that are down and have replicas, with the time until each is dead.
    pub countdowns: BTreeMap<NodeId, Duration>,
}

impl DownBrokers {
    /// Whether the replica on `node` has to leave, with its broker or by rule 5.
    pub(super) fn is_leaving(
        &self,
        image: &MetadataImage,
        state: &Partition,
        node: NodeId,
    ) -> bool {
        // A placeholder stands for a new disk, which is online.
        let is_offline = || {
            let known = image.broker(node).zip(state.directory(node));
            known.is_some_and(|(broker, dir)| !dir.is_placeholder() && !broker.has_online_dir(dir))
        };
        self.leaving.contains(&node) || (self.lagging.contains(&node) && is_offline())
    }
}

impl DownClocks {
    pub(super) fn on_unfenced(&mut self, id: NodeId) {
        self.running_since.remove(&id);
        self.clocks.entry(id).and_modify(|clocks| clocks.out_of_sync = Duration::ZERO);
    }

    /// Advances the clocks. The caller stores the new deaths.
    pub(super) fn update(
        &mut self,
        image: &MetadataImage,
        settings: &BalancerSettings,
        now: MonoTime,
    ) -> DownBrokers {
        let delay = settings.replace_after.unwrap_or(Duration::MAX);
        let holders = image.topics().replica_holders().filter(|id| has_replicas(image, *id));
        let holders: BTreeSet<NodeId> = holders.collect();
        let is_draining = |id| image.broker_mark(id) == Some(BrokerMark::Drain);

        // Rules 2 and 3.
        let fenced = image.data_brokers().filter(|broker| broker.fenced);
        let fenced: Vec<NodeId> = fenced.map(|broker| broker.id).collect();
        let counts = |id: &NodeId| holders.contains(id) && !image.is_dead(*id) && !is_draining(*id);
        let counted: Vec<NodeId> = fenced.iter().copied().filter(counts).collect();
        let has_outage = counted.len() > 1 && counted.len() * 4 > holders.len();

        // A controller that was stalled could not have unfenced a broker meanwhile.
        let elapsed = now.since(std::mem::replace(&mut self.last_update, now));
        let elapsed = if has_outage { Duration::ZERO } else { elapsed.min(2 * IDLE_INTERVAL) };
        let earlier = std::mem::take(&mut self.clocks);
        let outage = if has_outage { counted } else { Vec::new() };
        let mut brokers = DownBrokers { outage, ..DownBrokers::default() };

        // Rule 1.
        let unregistered = holders.iter().copied().filter(|id| image.broker(*id).is_none());
        for id in fenced.into_iter().chain(unregistered) {
            let down = earlier.get(&id).map_or(Duration::ZERO, |clocks| clocks.down + elapsed);

            // A stored death shows that the clock had expired under an earlier controller.
            let down = if image.is_dead(id) { down.max(delay) } else { down };
            self.clocks.insert(id, BrokerClocks { down, out_of_sync: Duration::ZERO });

            // The clock may have expired before the broker's last return, and so before the outage.
            if down >= delay && (image.is_dead(id) || !brokers.outage.contains(&id)) {
                brokers.dead.insert(id);
            } else if counts(&id) && !has_outage {
                brokers.countdowns.insert(id, delay - down);
            }
        }

        // Rules 1 and 5.
        for &id in &holders {
            let counts = image.topics().broker_counts(id);
            if self.clocks.contains_key(&id) || counts.isr_members == counts.replicas {
                continue;
            }

            let advance = |clocks: &BrokerClocks| BrokerClocks {
                out_of_sync: clocks.out_of_sync + elapsed,
                ..*clocks
            };
            let mut clocks = earlier.get(&id).map(advance).unwrap_or_default();
            if clocks.out_of_sync >= delay {
                clocks.down = Duration::ZERO;
                brokers.lagging.insert(id);
            }
            self.clocks.insert(id, clocks);
        }

        let running = image.data_brokers().filter(|broker| broker.is_active());
        let since = |id| self.running_since.get(&id).copied().unwrap_or(now);
        self.running_since = running.map(|broker| (broker.id, since(broker.id))).collect();
        for (&id, &since) in &self.running_since {
            if now.since(since) >= delay {
                brokers.long_running.insert(id);
            } else if !holders.contains(&id) && settings.is_rebalancing() {
                brokers.fill_countdowns.insert(id, delay - now.since(since));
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
        Some(broker) => broker.holds_replicas() && image.topics().broker_counts(id).replicas > 0,
        None => image.topics().replicas_on(id).any(|(key, _)| !is_single_owner(image, key.topic)),
    }
}
