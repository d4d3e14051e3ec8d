//! The loss of the quorum while producers write, and its recovery.
//!
//! All invariants hold across a disaster. Each strikes when the sources have all committed changes
//! of partitions and brokers, because no recovery can know the others.

use std::time::Duration;

use quorate_storage::vfs::MemVfs;
use quorate_types::NodeId;

use super::Replication;
use super::brokers::broker_node;
use super::run::create_topic_request;
use super::simulation::DataSimulation;
use crate::cluster::Process;
use crate::kafka::driver::Workload;
use crate::kafka::recovered_disk::SourceDisk;
use crate::machine::{Machine, MachineRole};
use crate::violation::{CheckResult, InvariantViolation};

/// The controllers at new addresses have ids that are larger by this.
const NEW_ID_DISTANCE: i32 = 50;

/// The way in which a quorum is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Disaster {
    /// All controllers but one are lost. The brokers keep running.
    Majority,
    /// All controllers are lost. The brokers keep running.
    AllControllers,
    /// Like `AllControllers`, but the first recovery misses the broker with the newest log. The
    /// other brokers follow the first recovery for a while, until a second recovery replaces it.
    MissedBroker,
    /// All controllers get new addresses. The brokers are restarted to learn them.
    NewAddresses,
    /// All controllers and the metadata logs of all brokers are lost. A backup is left.
    AllMetadata,
}

impl Disaster {
    /// All disasters.
    pub const ALL: &[Disaster] = &[
        Disaster::Majority,
        Disaster::AllControllers,
        Disaster::MissedBroker,
        Disaster::NewAddresses,
        Disaster::AllMetadata,
    ];
}

impl<R: Replication> DataSimulation<R> {
    /// Loses the quorum of a healthy cluster, and recovers it.
    pub(super) fn run_disaster(&mut self, disaster: Disaster) -> CheckResult {
        let brokers: Vec<NodeId> = self.brokers.keys().copied().collect();
        let controllers = self.nodes.controllers();
        self.wait_until_metadata_is_settled()?;
        self.nodes.note(None, || format!("disaster: {disaster:?}"));

        let pids =
            |this: &Self| brokers.iter().map(|id| this.nodes.machines[id].pid).collect::<Vec<_>>();
        let pids_before = pids(self);
        match disaster {
            Disaster::Majority => {
                let survivor = controllers[self.nodes.rng.index(controllers.len())];
                self.lose_controllers()?;
                self.nodes.recover(self.disks_of(&[&brokers[..], &[survivor]].concat()))?;
            }
            Disaster::AllControllers => {
                self.lose_controllers()?;
                self.nodes.recover(self.disks_of(&brokers))?;
            }
            Disaster::MissedBroker => self.recover_twice(&brokers)?,
            Disaster::NewAddresses => self.move_controllers(&brokers)?,
            Disaster::AllMetadata => {
                let backup = self.back_up_metadata()?;
                self.recover_from(backup)?;
            }
        }

        self.request_topic_until("after-the-recovery", &brokers)?;
        self.wait_until("all controllers join the recovered quorum", |this| {
            let voters = this.nodes.cluster.invariants.committed_voters();
            Ok(voters.map_or(1, |voters| voters.len()) == controllers.len())
        })?;

        let needs_restart = matches!(disaster, Disaster::NewAddresses | Disaster::AllMetadata);
        if !needs_restart && pids(self) != pids_before {
            let detail = format!("the processes {pids_before:?} are now {:?}", pids(self));
            return Err(InvariantViolation::new("brokers go on after a recovery", detail));
        }
        Ok(())
    }

    /// Only the first broker gets the last committed topic, and the first recovery misses it.
    fn recover_twice(&mut self, brokers: &[NodeId]) -> CheckResult {
        let newest = brokers[0];
        let others = &brokers[1..];
        for controller in self.nodes.controllers() {
            others.iter().for_each(|broker| self.nodes.net.block(controller, *broker));
        }
        self.nodes.send_to_controller(create_topic_request("missed", 1))?;
        for _ in 0..100 {
            if self.has_topic(newest, "missed") {
                break;
            }
            self.run_for(self.nodes.cluster.spec.heartbeat_interval / 100)?;
        }
        let has_missed_topic = self.has_topic(newest, "missed");

        // The blocked responses must not arrive. A connection that only fell silent would outlast
        // all faults: an idle one is given up 30 s after its next request.
        self.lose_controllers()?;
        others.iter().for_each(|broker| self.nodes.reset_connections_of(*broker));
        self.nodes.heal_network();

        self.nodes.recover(self.disks_of(others))?;
        self.request_topic_until("between-the-recoveries", others)?;
        self.run_for(self.nodes.cluster.spec.session_timeout * 2)?;

        let controllers = self.nodes.controllers();
        self.lose_controllers()?;
        self.nodes.recover(self.disks_of(&[brokers, &controllers].concat()))?;

        let topics = self.image().topics();
        if topics.by_name("between-the-recoveries").is_none()
            || (has_missed_topic && topics.by_name("missed").is_none())
        {
            let detail =
                format!("{:?}", topics.iter().map(|topic| topic.name()).collect::<Vec<_>>());
            return Err(InvariantViolation::new("a second recovery keeps all topics", detail));
        }
        Ok(())
    }

    fn move_controllers(&mut self, brokers: &[NodeId]) -> CheckResult {
        let old = self.nodes.controllers();
        self.lose_controllers()?;
        let sources = self.disks_of(&[&old[..], brokers].concat());
        self.stop_brokers(brokers)?;

        // The address of a machine depends on its id.
        for (id, _) in &mut self.nodes.cluster.spec.controllers {
            self.nodes.machines.remove(id);
            id.0 += NEW_ID_DISTANCE;
            self.nodes.machines.insert(*id, Machine::new(*id, MachineRole::Controller));
        }
        self.nodes.recover(sources)?;
        self.nodes.start_all()
    }

    pub(super) fn back_up_metadata(&mut self) -> Result<Vec<SourceDisk>, InvariantViolation> {
        // Records are safe only if no ISR has changed since the backup.
        let mut backup = Vec::new();
        self.wait_until("the partitions do not change for a while", |this| {
            this.wait_until_metadata_is_settled()?;
            let image = this.image().clone();
            let active = this.nodes.active_controller();
            backup = Vec::from_iter(active.map(|id| SourceDisk::Backup(this.copy_disk(id))));

            this.run_for(this.nodes.cluster.spec.session_timeout)?;
            Ok(!backup.is_empty() && this.image().topics() == image.topics())
        })?;
        Ok(backup)
    }

    /// Loses all metadata logs, and recovers the quorum from a backup.
    pub(super) fn recover_from(&mut self, backup: Vec<SourceDisk>) -> CheckResult {
        let brokers = self.brokers();
        self.lose_controllers()?;
        self.stop_brokers(&brokers)?;
        for id in brokers {
            self.nodes.remove_metadata_log(id)?;
        }
        self.nodes.recover(backup)?;
        self.nodes.start_all()
    }

    /// Waits until all replicas are in the ISR, and all brokers have the committed log.
    fn wait_until_metadata_is_settled(&mut self) -> CheckResult {
        self.wait_until("all brokers are in sync before a disaster", |this| {
            let end = this.nodes.invariants.committed_log().end();
            let has_log = |id| {
                let process = this.nodes.machines[id].process.as_ref();
                process
                    .and_then(Process::quorum)
                    .is_some_and(|quorum| quorum.raft().log_end() >= end)
            };
            let has_full_isr = |id: &_| {
                this.image()
                    .topics()
                    .partition(*id)
                    .is_some_and(|partition| partition.isr.len() == 3)
            };
            Ok(this.brokers.keys().all(has_log) && this.partitions.iter().all(has_full_isr))
        })
    }

    /// Kills all controllers. The brokers serve their clients without them for a while.
    fn lose_controllers(&mut self) -> CheckResult {
        self.nodes.controllers().into_iter().for_each(|id| self.nodes.kill(id));
        let session_timeout = self.nodes.cluster.spec.session_timeout;
        let outage = self.nodes.rng.duration(session_timeout / 2, session_timeout * 2);
        self.run_for(outage)
    }

    fn stop_brokers(&mut self, brokers: &[NodeId]) -> CheckResult {
        brokers.iter().try_for_each(|id| self.nodes.shut_down(*id))?;

        // A broker waits for a controller, and stops without one at its deadline.
        for _ in 0..100 {
            if brokers.iter().all(|id| self.nodes.machines[id].process.is_none()) {
                return Ok(());
            }
            self.run_for(Duration::from_millis(200))?;
        }
        Err(InvariantViolation::new(
            "brokers stop without a controller",
            "one still runs".to_owned(),
        ))
    }

    fn disks_of(&self, ids: &[NodeId]) -> Vec<SourceDisk> {
        ids.iter().map(|id| SourceDisk::Directory(self.copy_disk(*id))).collect()
    }

    fn copy_disk(&self, id: NodeId) -> MemVfs {
        self.nodes.machines[&id].disk.vfs().copy()
    }

    /// Requests a topic until these brokers have it.
    fn request_topic_until(&mut self, name: &str, brokers: &[NodeId]) -> CheckResult {
        self.wait_until("topics can be created after a recovery", |this| {
            this.nodes.send_to_controller(create_topic_request(name, 1))?;
            Ok(brokers.iter().all(|id| this.has_topic(*id, name)))
        })
    }

    fn has_topic(&mut self, broker: NodeId, name: &str) -> bool {
        broker_node(&mut self.nodes, broker).is_some_and(|(node, _)| {
            node.broker().metadata_cache().image().topics().by_name(name).is_some()
        })
    }
}
