//! The faults of brokers with records.

use std::time::Duration;

use quorate_kafka_node::startup::take_previous_broker_epoch;
use quorate_metadata::Partition;
use quorate_protocol::messages::ElectLeadersRequest;
use quorate_protocol::messages::elect_leaders::TopicPartitions;
use quorate_types::{DirectoryId, NodeId, Rng};

use super::brokers::{Measuring, broker_node};
use super::run::TOPIC;
use super::simulation::DataSimulation;
use super::{Disaster, Replication};
use crate::kafka::driver::Workload;
use crate::kafka::faults::{BrokerFault, cut_power};
use crate::machine::DIRECTORY;
use crate::violation::{CheckResult, InvariantViolation};

/// The faults that are in effect, and those that the run may still have.
#[derive(Default)]
pub(super) struct FaultState {
    /// Whether the run is in a phase with faults.
    pub(super) are_active: bool,
    /// The faults are ended after one in this many; never if it is zero.
    pub(super) repair_one_in: u64,
    /// A replica trims after applying its entries in one of this many cases; never if it is zero.
    pub(super) trim_one_in: u64,
    /// Whether the next leader whose ISR grows is cut off before it learns of that.
    pub(super) is_expansion_hidden: bool,
    /// Each fetch of this broker carries about so many bytes, and is followed by a pause.
    pub(super) slow_follower: Option<(NodeId, usize)>,
    pub(super) lost_disks: u32,
    pub(super) disaster: Option<Disaster>,
}

impl FaultState {
    pub(super) fn new(rng: &mut Rng) -> FaultState {
        let repair_one_in = [2, 3, 0][rng.index(3)];
        let trim_one_in = [1, 4, 16, 0][rng.index(4)];
        FaultState { repair_one_in, trim_one_in, ..FaultState::default() }
    }
}

impl<R: Replication> DataSimulation<R> {
    pub(super) fn inject(&mut self, fault: BrokerFault, broker: NodeId) -> CheckResult {
        match fault {
            BrokerFault::HealExceptBetweenBrokers => self.heal_network_except_between_brokers(),
            BrokerFault::SlowStorage => self.slow_down_storage(broker),
            BrokerFault::FailStorage => self.fail_storage(broker),
            BrokerFault::HideIsrExpansion => {
                self.nodes.heal_network();
                self.faults.is_expansion_hidden = true;
                self.nodes.start_all()?;
            }
            BrokerFault::LoseDisk => self.lose_disk(broker)?,
            BrokerFault::PowerLossOfAll => self.cut_all_power()?,
            BrokerFault::StopAllInTurn => self.stop_all_in_turn()?,
            BrokerFault::DivergeLogs => self.diverge_logs()?,
        }
        Ok(())
    }

    /// Sometimes requests an unclean election of all partitions, if the settings of the run allow
    /// it.
    pub(super) fn force_election_at_random(&mut self) -> CheckResult {
        if !self.invariants.settings.has_forced_elections || !self.nodes.rng.one_in(3) {
            return Ok(());
        }
        self.force_election()
    }

    /// Forces the election of a replica that lacks entries which the two other replicas have
    /// applied. Those replicas keep running, so their states contradict the new leader's log.
    pub(super) fn lose_applied_entries(&mut self) -> CheckResult {
        let brokers = self.shuffled_brokers();
        let (stale, others) = brokers.split_at(1);
        self.producers.iter_mut().for_each(|producer| producer.is_paused = false);

        for isolated in [stale, others] {
            self.isolate_until_fenced(isolated)?;
            self.check_all_states()?;
        }

        self.force_election()?;
        self.run_until_partition(|partition| partition.leader == Some(stale[0]))?;
        self.heal()
    }

    pub(super) fn isolate_until_fenced(&mut self, isolated: &[NodeId]) -> CheckResult {
        self.nodes.note(None, || format!("only {isolated:?} are cut off"));
        self.nodes.heal_network();
        for &broker in isolated {
            for node in self.nodes.replicas() {
                self.nodes.net.block(broker, node);
                self.nodes.net.block(node, broker);
            }
        }
        self.run_for(self.nodes.cluster.spec.session_timeout * 2)
    }

    pub(super) fn force_election(&mut self) -> CheckResult {
        self.nodes.note(None, || "an operator requests unclean elections");
        self.invariants.on_election_forced(&self.partitions);
        self.nodes.send_to_controller(ElectLeadersRequest {
            election_type: 1,
            topic_partitions: None,
            ..Default::default()
        })
    }

    /// Other partitions must get their leaders without an operator.
    pub(super) fn settle_undecided_partitions(&mut self) -> CheckResult {
        let undecided = self.invariants.undecided_partitions();
        if undecided.is_empty() {
            return Ok(());
        }

        self.nodes.note(None, || "an operator chooses between logs, or gives up a disk");
        self.invariants.on_election_forced(&undecided);
        let topic = TopicPartitions {
            topic: TOPIC.to_owned(),
            partitions: undecided.iter().map(|id| id.index).collect(),
            ..Default::default()
        };
        self.nodes.send_to_controller(ElectLeadersRequest {
            election_type: 1,
            topic_partitions: Some(vec![topic]),
            ..Default::default()
        })
    }

    fn lose_disk(&mut self, id: NodeId) -> CheckResult {
        if self.faults.lost_disks == self.invariants.settings.max_lost_disks {
            return Ok(());
        }
        self.faults.lost_disks += 1;
        self.nodes.kill(id);
        self.react_to_nodes()?;

        let is_replaced = self.nodes.rng.one_in(2);
        let config =
            self.nodes.cluster.spec.storages.get_mut(&id).expect("each broker has a storage");
        self.brokers.entry(id).and_modify(|broker| broker.erase_files(config, is_replaced));
        if is_replaced {
            for (directory, _) in &mut config.directories {
                *directory = DirectoryId(self.nodes.rng.uuid());
            }

            // The simulator keeps the clean-shutdown file beside the metadata log.
            self.nodes.repair_disk(id);
            take_previous_broker_epoch(self.nodes.machines[&id].disk.vfs(), DIRECTORY.as_ref())
                .expect("a repaired disk has no faults");
        }

        self.invariants.on_disk_lost(id, is_replaced);
        self.nodes.note(Some(id), || {
            if is_replaced { "gets a new disk" } else { "loses its replica files" }
        });
        Ok(())
    }

    fn cut_all_power(&mut self) -> CheckResult {
        for id in self.nodes.replicas() {
            cut_power(self, id);
        }
        for id in self.nodes.controllers() {
            self.nodes.start_if_stopped(id)?;
        }
        self.start_all_in_turn()
    }

    fn stop_all_in_turn(&mut self) -> CheckResult {
        self.heal()?;
        self.react_to_nodes()?;

        let session_timeout = self.nodes.cluster.spec.session_timeout;
        let is_clean = self.nodes.rng.one_in(2);
        let order = self.shuffled_brokers();

        for &id in &order {
            if is_clean {
                self.nodes.shut_down(id)?;
            } else {
                self.nodes.kill(id);
            }
            self.run_for(session_timeout * 5 / 4)?;
        }

        self.lose_disk(order[order.len() - 1])?;
        self.start_all_in_turn()
    }

    fn start_all_in_turn(&mut self) -> CheckResult {
        for id in self.shuffled_brokers() {
            self.nodes.start_if_stopped(id)?;
            let time = self.fault_time();
            self.run_for(time)?;
            self.force_election_at_random()?;
        }
        Ok(())
    }

    /// Only the first partition is steered. An earlier fault can make a step miss its aim.
    fn diverge_logs(&mut self) -> CheckResult {
        self.heal()?;
        let partition = self.run_until_partition(|partition| partition.isr.len() == 3)?;
        let Some(first) = partition.leader else {
            return Ok(());
        };
        let followers: Vec<_> =
            partition.replicas.iter().copied().filter(|id| *id != first).collect();
        let [second, third, ..] = followers[..] else {
            return Ok(());
        };

        // The second leader misses the last entries of the first, and shares none of its own.
        self.nodes.note(Some(second), || "is cut off from the other brokers");
        self.nodes.net.block(second, first);
        self.nodes.net.block(second, third);
        for leader in [first, second] {
            self.run_for(self.pause_max * 2)?;
            self.nodes.shut_down(leader)?;
            self.run_until_partition(|partition| partition.leader != Some(leader))?;
        }

        // Below the minimum ISR, the third leader appends nothing. It commits the old entries when
        // the first leader is back.
        self.producers.iter_mut().for_each(|producer| producer.is_paused = true);
        self.run_for(self.nodes.cluster.spec.session_timeout)?;
        self.nodes.start_if_stopped(first)?;
        self.run_until_partition(|partition| partition.is_in_isr(first))?;
        self.run_for(self.pause_max * 4)?;

        self.producers.iter_mut().for_each(|producer| producer.is_paused = false);
        self.nodes.heal_network();
        self.cut_all_power()
    }

    /// Runs until the first partition reaches a state, but for at most two sessions.
    fn run_until_partition(
        &mut self,
        is_reached: impl Fn(&Partition) -> bool,
    ) -> Result<Partition, InvariantViolation> {
        let until = self.nodes.now + self.nodes.cluster.spec.session_timeout * 2;
        loop {
            let partition = self.image().topics().partition(self.partitions[0]).unwrap_or_default();
            if is_reached(&partition) || self.nodes.now >= until {
                return Ok(partition);
            }
            self.run_for(Duration::from_millis(10))?;
        }
    }

    pub(super) fn shuffled_brokers(&mut self) -> Vec<NodeId> {
        let mut brokers = self.brokers();
        self.nodes.rng.shuffle(&mut brokers);
        brokers
    }

    /// Ends these faults. A broker with a failed directory or replica is restarted, as its log
    /// demands.
    pub(super) fn repair_storage(&mut self) -> CheckResult {
        self.faults.are_active = false;
        self.faults.is_expansion_hidden = false;
        for broker in self.brokers.values_mut() {
            broker.job_slowdown = 1;
            broker.make_room();
            broker.measuring = Measuring::Works;
        }
        self.if_store(DataSimulation::end_store_faults)?;

        for (id, broker) in &self.brokers {
            // A process whose first measurement was absent makes no other one.
            let was_absent =
                broker.process.as_ref().is_some_and(|process| process.lacks_measurement);
            if let Some((node, _)) = broker_node(&mut self.nodes, *id)
                && (was_absent
                    || node
                        .broker()
                        .replicas()
                        .directories()
                        .any(|directory| !directory.is_intact()))
            {
                self.nodes.kill(*id);
            }
        }
        self.nodes.start_all()
    }

    /// The controller has accepted a new member. The leader learns nothing of it, and the member
    /// gets no more records.
    pub(super) fn hide_expansion(&mut self, leader: NodeId, member: NodeId) {
        self.faults.is_expansion_hidden = false;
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
            broker.crash_files(self.store.page_bytes, &mut self.nodes.rng);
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
            if let Some(this) = self.as_store() {
                return this.damage_replica(id, partition);
            }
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
