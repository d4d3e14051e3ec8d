//! Outages in which one node is sick, and the check that the partitions go on without it.
//!
//! A sick node still sends its heartbeats, so no session ends the fault. A silent node has the
//! default session, which is far longer than the pause that it may cause.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_metadata::PartitionId;
use quorate_store::Freshness;
use quorate_types::{MonoTime, NodeId};

use super::Store;
use crate::data::invariants::violation;
use crate::data::simulation::DataSimulation;
use crate::kafka::driver::Workload;
use crate::violation::{CheckResult, InvariantViolation};

const LIVE: &str =
    "while one node is sick, each partition serves writes and `Latest` reads in time";
const NO_MOVES: &str = "a fault that all nodes share fences no node and moves no leadership";
const NO_BLAME: &str = "health names no healthy node as sick";
const RECOVERS: &str = "a node that has recovered is in sync again";

/// The longest pauses if the sick node follows, if it leads, and if it is silent.
const MAX_FOLLOWER_PAUSE: Duration = Duration::from_secs(2);
const MAX_LEADER_PAUSE: Duration = Duration::from_secs(7);
const MAX_SILENT_PAUSE: Duration = Duration::from_millis(2500);

/// A follower that has stalled its leader may have to stay away for a minute.
const MAX_RECOVERY_TIME: Duration = Duration::from_secs(70);

const STEP: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sickness {
    /// Each job takes so many seconds.
    SlowDisk(NodeId, u64),
    /// Each job takes two seconds on every node.
    SlowDisks,
    /// The node and all other machines lose each other's packets.
    Silent(NodeId),
    /// No job ends.
    HungDisk(NodeId),
    /// No job of this partition ends, on any node.
    HungPartition(PartitionId),
    /// No follower reaches the node.
    Deaf(NodeId),
    /// The node reaches no leader.
    CutOff(NodeId),
    /// The first node's packets do not reach the second one.
    OneWayLink(NodeId, NodeId),
    /// The node's clock jumps by so many milliseconds.
    WrongClock(NodeId, i64),
}

impl Sickness {
    pub(super) fn holds_job(self, broker: NodeId, partition: Option<PartitionId>) -> bool {
        self == Sickness::HungDisk(broker) || partition.map(Sickness::HungPartition) == Some(self)
    }

    pub(super) fn job_delay(self, broker: NodeId) -> Duration {
        match self {
            Sickness::SlowDisk(node, seconds) if node == broker => Duration::from_secs(seconds),
            Sickness::SlowDisks => Duration::from_secs(2),
            _ => Duration::ZERO,
        }
    }

    /// Whether the node, or a link of it, is at fault.
    fn is_of(self, broker: NodeId) -> bool {
        use Sickness::*;
        match self {
            SlowDisk(node, _) | HungDisk(node) | Deaf(node) | CutOff(node) | Silent(node) => {
                node == broker
            }
            WrongClock(node, _) => node == broker,
            OneWayLink(from, to) => [from, to].contains(&broker),
            HungPartition(_) | SlowDisks => false,
        }
    }

    pub(super) fn cuts_connection(self, follower: NodeId, leader: NodeId) -> bool {
        self == Sickness::Deaf(leader) || self == Sickness::CutOff(follower)
    }

    fn max_pause(self, leader: Option<NodeId>) -> Duration {
        match self {
            Sickness::Silent(_) => MAX_SILENT_PAUSE,
            Sickness::SlowDisk(node, _) | Sickness::HungDisk(node) | Sickness::Deaf(node)
                if leader == Some(node) =>
            {
                MAX_LEADER_PAUSE
            }
            _ => MAX_FOLLOWER_PAUSE,
        }
    }

    /// Long enough for everything that the fault sets off.
    fn duration(self) -> Duration {
        Duration::from_secs(match self {
            Sickness::HungDisk(_) | Sickness::HungPartition(_) => 45,
            Sickness::SlowDisk(..) | Sickness::SlowDisks | Sickness::Deaf(_) => 25,
            Sickness::Silent(_) => 5,
            Sickness::CutOff(_) | Sickness::OneWayLink(..) | Sickness::WrongClock(..) => 8,
        })
    }
}

/// When a partition has last acknowledged a write, and served a `Latest` read.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LastService {
    pub write: MonoTime,
    pub read: MonoTime,
}

impl DataSimulation<Store> {
    /// Runs one story, between two states in which all replicas are in sync.
    pub(in crate::data) fn run_sick_node(&mut self) -> CheckResult {
        self.pause_max = STEP;
        self.nodes.machines.values_mut().for_each(|machine| machine.clock_offset_ms = 0);
        let has_defaults = self.nodes.rng.one_in(2);
        let spec = &self.nodes.cluster.spec;
        let (session_timeout, heartbeat_interval) = (spec.session_timeout, spec.heartbeat_interval);
        if has_defaults {
            self.restart_with_timing(Duration::from_secs(9), Duration::from_secs(2))?;
        }
        self.run_for(Duration::from_secs(2))?;

        let sickness = self.choose_sickness(has_defaults);
        let has_writes = !self.nodes.rng.one_in(4);
        self.nodes.note(None, || format!("{sickness:?} begins; writes: {has_writes}"));
        self.set_producers_paused(!has_writes);
        self.begin_sickness(sickness);
        self.check_service(sickness, has_writes)?;

        self.nodes.note(None, || format!("{sickness:?} ends"));
        self.store.sickness = None;
        self.nodes.heal_network();
        self.set_producers_paused(true);
        self.expect_within(RECOVERS, MAX_RECOVERY_TIME, Self::is_in_sync)?;
        if has_defaults {
            self.restart_with_timing(session_timeout, heartbeat_interval)?;
        }
        self.check_all_logs()
    }

    /// With the short lag time of the other phases, Kafka's rule would remove a follower first.
    fn restart_with_timing(&mut self, session: Duration, interval: Duration) -> CheckResult {
        let spec = &mut self.nodes.cluster.spec;
        (spec.session_timeout, spec.heartbeat_interval) = (session, interval);
        for config in self.nodes.cluster.spec.storages.values_mut() {
            config.max_replica_lag_time = Duration::from_secs(30);
        }
        self.stop_in_any_way(&self.brokers())?;
        for (controller, _) in self.nodes.cluster.spec.controllers.clone() {
            self.nodes.kill(controller);
        }
        self.nodes.start_all()?;
        self.run_for(session * 2)?;
        self.expect_within(RECOVERS, MAX_RECOVERY_TIME, Self::is_in_sync)
    }

    fn choose_sickness(&mut self, has_default_session: bool) -> Sickness {
        // A node that leads has all the faults of one that only follows.
        let id = self.partitions[self.nodes.rng.index(self.partitions.len())];
        let brokers = self.shuffled_brokers();
        let leader = self.leader_of(id).filter(|_| self.nodes.rng.one_in(2));
        let node = leader.unwrap_or(brokers[0]);
        let other = if brokers[0] == node { brokers[1] } else { brokers[0] };
        if has_default_session && self.nodes.rng.one_in(4) {
            return Sickness::Silent(node);
        }
        let choices = [
            Sickness::SlowDisk(node, [4, 12][self.nodes.rng.index(2)]),
            Sickness::SlowDisks,
            Sickness::HungDisk(node),
            Sickness::HungPartition(id),
            Sickness::Deaf(node),
            Sickness::CutOff(node),
            Sickness::OneWayLink(node, other),
            Sickness::WrongClock(node, [-120_000, 86_400_000][self.nodes.rng.index(2)]),
        ];
        choices[self.nodes.rng.index(choices.len())]
    }

    fn begin_sickness(&mut self, sickness: Sickness) {
        self.store.sickness = Some(sickness);
        match sickness {
            Sickness::OneWayLink(from, to) => self.nodes.net.block(from, to),
            Sickness::Silent(node) => {
                for other in Vec::from_iter(self.nodes.machines.keys().copied()) {
                    self.nodes.net.block(node, other);
                    self.nodes.net.block(other, node);
                }
            }
            Sickness::WrongClock(node, ms) => {
                self.store.id_time = self.clock(node).wall;
                self.nodes.machines.entry(node).and_modify(|machine| machine.clock_offset_ms = ms);
            }
            _ => {}
        }
    }

    fn leader_of(&self, id: PartitionId) -> Option<NodeId> {
        self.image().topics().partition(id)?.leader
    }

    fn check_service(&mut self, sickness: Sickness, has_writes: bool) -> CheckResult {
        let began = self.nodes.now;
        let mut max_pauses = BTreeMap::from_iter(
            self.partitions.iter().map(|id| (*id, sickness.max_pause(self.leader_of(*id)))),
        );
        max_pauses.retain(|id, _| {
            ![Sickness::HungPartition(*id), Sickness::SlowDisks].contains(&sickness)
        });
        let leaders =
            |this: &Self| Vec::from_iter(this.partitions.iter().map(|id| this.leader_of(*id)));
        let first_leaders = leaders(self);

        let mut is_serving = false;
        while !is_serving || self.nodes.now.since(began) < sickness.duration() {
            for &id in max_pauses.keys() {
                self.leader_of(id).inspect(|leader| self.send_read(*leader, id, Freshness::Latest));
            }
            self.run_for(STEP)?;

            is_serving = true;
            for (&id, &max_pause) in &max_pauses {
                let last = self.store.last_services.get(&id).copied().unwrap_or_default();
                let served_at = if has_writes { last.write.min(last.read) } else { last.read };
                let pause = self.nodes.now.since(served_at.max(began));
                if pause > max_pause {
                    let state = self.image().topics().partition(id);
                    let detail = format!("{sickness:?} stops it for {pause:?}: {state:?}");
                    return Err(violation(LIVE, id, detail));
                }
                is_serving &= pause <= MAX_FOLLOWER_PAUSE;
            }

            let has_moved = self.image().data_brokers().any(|broker| broker.fenced)
                || leaders(self) != first_leaders;
            if has_moved && matches!(sickness, Sickness::HungPartition(_) | Sickness::SlowDisks) {
                let detail = format!("{sickness:?}: {first_leaders:?} became {:?}", leaders(self));
                return Err(InvariantViolation::new(NO_MOVES, detail));
            }
        }

        let mut sick = self.nodes.balancer_status().sick_nodes;
        sick.retain(|(node, _)| !sickness.is_of(*node));
        if !sick.is_empty() {
            return Err(InvariantViolation::new(NO_BLAME, format!("{sickness:?}: {sick:?}")));
        }
        Ok(())
    }
}
