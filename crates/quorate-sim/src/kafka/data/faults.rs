//! The faults of brokers with records.

use quorate_storage::vfs::Crash;
use quorate_types::NodeId;

use super::Replication;
use super::brokers::broker_node;
use super::simulation::DataSimulation;
use crate::kafka::faults::BrokerFault;
use crate::violation::CheckResult;

impl<R: Replication> DataSimulation<R> {
    pub(super) fn inject(&mut self, fault: BrokerFault, broker: NodeId) -> CheckResult {
        match fault {
            BrokerFault::HealExceptBetweenBrokers => self.heal_network_except_between_brokers(),
            BrokerFault::SlowStorage => self.slow_down_storage(broker),
            BrokerFault::FailStorage => self.fail_storage(broker),
            BrokerFault::HideIsrExpansion => {
                self.nodes.heal_network();
                self.is_expansion_hidden = true;
                self.nodes.start_all()?;
            }
        }
        Ok(())
    }

    /// Ends these faults. A broker with a failed directory or replica is restarted, as its log
    /// demands.
    pub(super) fn repair_storage(&mut self) -> CheckResult {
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
        self.nodes.start_all()
    }

    /// The controller has accepted a new member. The leader learns nothing of it, and the member
    /// gets no more records.
    pub(super) fn hide_expansion(&mut self, leader: NodeId, member: NodeId) {
        self.is_expansion_hidden = false;
        for controller in self.nodes.controllers() {
            self.nodes.net.block(controller, leader);
        }
        self.nodes.net.block(member, leader);
        self.nodes.note(Some(leader), || format!("gets no packets from controllers and {member}"));
    }

    /// A machine has lost power. Also a broker that has stopped loses what it has not synced.
    pub(super) fn lose_unsynced_records(&mut self, id: NodeId) {
        self.update_processes();
        if let Some(broker) = self.brokers.get(&id) {
            broker.files.crash(Crash::Torn(&mut self.nodes.rng));
        }
    }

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
