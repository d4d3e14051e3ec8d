//! The faults of a run with data. Most of them hit brokers.

use quorate_protocol::messages::ElectLeadersRequest;
use quorate_storage::vfs::Crash;
use quorate_types::NodeId;

use super::Replication;
use super::brokers::broker_node;
use super::simulation::DataSimulation;
use crate::faults::CrashKind;
use crate::violation::CheckResult;

impl<R: Replication> DataSimulation<R> {
    pub(super) fn inject_random_fault(&mut self) -> CheckResult {
        let (broker, other) = (self.random_broker(), self.random_broker());
        let controllers = self.controllers();
        let controller = controllers[self.nodes.rng.index(controllers.len())];
        match self.nodes.rng.below(28) {
            0 | 1 => self.nodes.kill(broker),
            2..=4 => self.cut_power(broker),
            5 => [broker, other].into_iter().for_each(|id| self.cut_power(id)),
            6 | 7 => self.nodes.shut_down(broker)?,
            8 | 9 => self.nodes.isolate(broker),
            10 | 11 => self.nodes.block_packets(broker, other),
            12 => controllers.iter().for_each(|id| self.nodes.block_packets(*id, broker)),
            13 | 14 => self.nodes.heal_network(),
            15 | 16 => self.heal_network_except_between_brokers(),
            17 | 18 => self.start_all()?,
            19 => self.nodes.reset_random_connections(),
            // The broker's metadata is late.
            20 => self.nodes.set_random_disk_health(broker),
            21 => self.slow_down_storage(broker),
            22 => self.fail_storage(broker),
            23 => self.nodes.crash(controller, CrashKind::PowerLoss),
            24 => self.nodes.send_to_controller(ElectLeadersRequest {
                topic_partitions: None,
                ..Default::default()
            })?,
            _ => {
                self.nodes.heal_network();
                self.is_expansion_hidden = true;
                self.start_all()?;
            }
        }
        self.react_to_nodes()?;

        // A quick restart comes before the controller has noticed the stop.
        if self.nodes.rng.one_in(2) {
            self.nodes.start_if_stopped(broker)?;
            self.nodes.start_if_stopped(controller)?;
        }
        self.react_to_nodes()
    }

    /// Ends all faults. A broker with a failed directory or replica is restarted, as its log demands.
    pub(super) fn heal_all(&mut self) -> CheckResult {
        self.is_expansion_hidden = false;
        for (id, broker) in &mut self.brokers {
            broker.job_slowdown = 1;
            broker.files.set_space_left(None);
            if let Some((node, _)) = broker_node(&mut self.nodes, *id)
                && node.broker().replicas().directories().any(|it| !it.is_intact())
            {
                self.nodes.kill(*id);
            }
        }
        self.nodes.heal_all()
    }

    pub(super) fn start_all(&mut self) -> CheckResult {
        self.nodes.replicas().into_iter().try_for_each(|id| self.nodes.start_if_stopped(id))
    }

    /// The controller has accepted a new member. The leader learns nothing of it, and the member gets no
    /// more records.
    pub(super) fn hide_expansion(&mut self, leader: NodeId, member: NodeId) {
        self.is_expansion_hidden = false;
        for controller in self.controllers() {
            self.nodes.net.block(controller, leader);
        }
        self.nodes.net.block(member, leader);
        self.nodes.note(Some(leader), || format!("gets no packets from controllers and {member}"));
    }

    pub(super) fn controllers(&self) -> Vec<NodeId> {
        self.nodes.cluster.spec.controllers.iter().map(|(id, _)| *id).collect()
    }

    /// Also a broker that has stopped loses what it has not synced.
    fn cut_power(&mut self, id: NodeId) {
        self.nodes.crash(id, CrashKind::PowerLoss);
        self.update_processes();
        self.brokers[&id].files.crash(Crash::Torn(&mut self.nodes.rng));
    }

    /// A broker that was isolated is unfenced, but cannot fetch.
    fn heal_network_except_between_brokers(&mut self) {
        let ids = || self.brokers.keys().copied();
        let pairs = ids().flat_map(|from| ids().map(move |to| (from, to)));
        let blocked: Vec<_> =
            pairs.filter(|(from, to)| self.nodes.net.is_blocked(*from, *to)).collect();

        self.nodes.heal_network();
        for (from, to) in blocked {
            self.nodes.net.block(from, to);
            self.nodes.note(None, || format!("still no packets from {from} to {to}"));
        }
    }

    fn slow_down_storage(&mut self, id: NodeId) {
        let slowdown = 1 + self.nodes.rng.below(300) as u32;
        self.brokers.entry(id).and_modify(|broker| broker.job_slowdown = slowdown);
        self.nodes.note(Some(id), || format!("its storage is {slowdown} times as slow"));
    }

    /// Fails one directory or one replica, or lets the disk of both directories become full.
    fn fail_storage(&mut self, id: NodeId) {
        self.update_processes();
        if let Some(process) = self.process(id) {
            process.has_storage_fault = true;
        }

        if self.nodes.rng.one_in(3) {
            let bytes = self.nodes.rng.below(1000);
            self.brokers[&id].files.set_space_left(Some(bytes));
            return self.nodes.note(Some(id), || format!("its storage has {bytes} bytes left"));
        }

        if self.nodes.rng.one_in(2) {
            let partition = self.partitions[self.nodes.rng.index(self.partitions.len())];
            if let Some((node, _)) = broker_node(&mut self.nodes, id) {
                // Only the broker knows which directory has the replica.
                for directory in node.broker().replicas().directories() {
                    directory.fail_replica(partition, "a simulated fault");
                }
            }
            return;
        }

        let index = self.nodes.rng.index(2);
        if let Some((node, _)) = broker_node(&mut self.nodes, id)
            && let Some(directory) = node.broker().replicas().directories().nth(index)
        {
            directory.fail("a simulated fault");
        }
    }
}
