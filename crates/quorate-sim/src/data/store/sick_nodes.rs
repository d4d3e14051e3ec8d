//! Outages in which one node is sick, and the check that the partitions go on without it.
//!
//! A sick node still sends its heartbeats, so no session ends the fault.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_metadata::PartitionId;
use quorate_store::Freshness;
use quorate_types::{MonoTime, NodeId};

use super::Store;
use crate::data::invariants::violation;
use crate::data::simulation::DataSimulation;
use crate::kafka::driver::Workload;
use crate::violation::CheckResult;

const LIVE: &str =
    "while one node is sick, each partition serves writes and `Latest` reads in time";
const NO_FENCING: &str = "a fault that all nodes share fences none of them";
const RECOVERS: &str = "a node that has recovered is in sync again";

/// The longest pauses if the sick node follows, and if it leads.
const MAX_FOLLOWER_PAUSE: Duration = Duration::from_secs(2);
const MAX_LEADER_PAUSE: Duration = Duration::from_secs(45);

/// A follower that has stalled its leader may have to stay away for a minute.
const MAX_RECOVERY_TIME: Duration = Duration::from_secs(70);

pub(super) const SLOW_JOB_TIME: Duration = Duration::from_secs(12);
const STEP: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sickness {
    /// Each job takes [`SLOW_JOB_TIME`].
    SlowDisk(NodeId),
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

    pub(super) fn cuts_connection(self, follower: NodeId, leader: NodeId) -> bool {
        self == Sickness::Deaf(leader) || self == Sickness::CutOff(follower)
    }

    fn max_pause(self, leader: Option<NodeId>) -> Duration {
        match self {
            Sickness::SlowDisk(node) | Sickness::HungDisk(node) | Sickness::Deaf(node)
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
            Sickness::SlowDisk(_) | Sickness::Deaf(_) => 25,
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
        if self.nodes.rng.one_in(2) {
            self.restart_with_default_lag_time()?;
        }
        self.run_for(Duration::from_secs(2))?;

        let sickness = self.choose_sickness();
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
        self.check_all_logs()
    }

    /// With the short lag time of the other phases, Kafka's rule would remove a follower first.
    fn restart_with_default_lag_time(&mut self) -> CheckResult {
        for config in self.nodes.cluster.spec.storages.values_mut() {
            config.max_replica_lag_time = Duration::from_secs(30);
        }
        self.stop_in_any_way(&self.brokers())?;
        self.nodes.start_all()?;
        self.expect_within(RECOVERS, MAX_RECOVERY_TIME, Self::is_in_sync)
    }

    fn choose_sickness(&mut self) -> Sickness {
        // A node that leads has all the faults of one that only follows.
        let id = self.partitions[self.nodes.rng.index(self.partitions.len())];
        let brokers = self.shuffled_brokers();
        let leader = self.leader_of(id).filter(|_| self.nodes.rng.one_in(2));
        let node = leader.unwrap_or(brokers[0]);
        let other = if brokers[0] == node { brokers[1] } else { brokers[0] };
        let choices = [
            Sickness::SlowDisk(node),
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
        max_pauses.retain(|id, _| sickness != Sickness::HungPartition(*id));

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

            let fenced = self.image().data_brokers().find(|broker| broker.fenced);
            if let (Sickness::HungPartition(id), Some(broker)) = (sickness, fenced) {
                return Err(violation(NO_FENCING, id, format!("broker {} is fenced", broker.id)));
            }
        }
        Ok(())
    }
}
