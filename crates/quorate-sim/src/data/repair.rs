//! Runs in which the controller restores replicas: brokers die for good, and an operator drains
//! brokers, adds partitions and begins moves of their own, between the usual faults. In half of the
//! runs the controller also rebalances.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_metadata::balancing::{BrokerMark, PAUSED_CONFIG};
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_protocol::messages::create_partitions::CreatePartitionsTopic;
use quorate_protocol::messages::{CreatePartitionsRequest, UnregisterBrokerRequest};
use quorate_types::{DiskSpace, NodeId};

use super::Replication;
use super::brokers::Measuring;
use super::invariants::violation;
use super::removals::reassignment_request;
use super::run::TOPIC;
use super::simulation::DataSimulation;
use crate::kafka::driver::Workload;
use crate::kafka::marks::{cluster_config_request, mark_request};
use crate::violation::{CheckResult, InvariantViolation};

/// Three brokers remain after two deaths and a drain.
pub(super) const BROKER_COUNT: usize = 6;
const MAX_DEATHS: usize = 2;
const MAX_PARTITIONS: usize = 4;
pub(super) const REPLACE_AFTER: Duration = Duration::from_secs(1);

/// How long an operator leaves an undecided partition to the controller.
const OPERATOR_DELAY: Duration = Duration::from_secs(5);

const RESTORED: &str = "each partition with a leader gets all its replicas in sync";
const AT_REST: &str = "the moves of replicas end after the faults";
const COMPLETED: &str = "a repair that waits for no replica is completed";

impl<R: Replication> DataSimulation<R> {
    /// Adds one of the events that only these runs have, and sometimes lets the repair act on it.
    pub(super) fn inject_repair_event(&mut self) -> CheckResult {
        let id = self.partitions[self.nodes.rng.index(self.partitions.len())];
        let partition = self.image().topics().partition(id).unwrap_or_default();
        let holder = partition.replicas[self.nodes.rng.index(partition.replicas.len())];
        let timeout = ["1000", "3000"][self.nodes.rng.index(2)];
        self.nodes.send_to_controller(cluster_config_request(
            "quorate.balancer.copy.timeout.ms",
            timeout,
        ))?;

        match self.nodes.rng.index(11) {
            0 | 1 => self.kill_for_good(holder),
            2 => self.set_mark(holder, Some(BrokerMark::Drain))?,
            3 => {
                let broker = self.random_broker();
                self.set_mark(broker, None)?;
            }
            4 => self.move_two_replicas(id, holder).map(drop)?,
            5 => self.lose_added_replica(id)?,
            6 => self.unregister_dead_broker()?,
            7 => self.add_partition()?,
            8 => self.stop_replicas_during_copy(id, holder)?,
            9 => self.shrink_disk(holder),
            _ => self.break_measurements(),
        }

        if self.nodes.rng.one_in(2) {
            let time = self.nodes.rng.duration(Duration::ZERO, REPLACE_AFTER * 4);
            self.run_for(time)?;
        }
        Ok(())
    }

    fn kill_for_good(&mut self, broker: NodeId) {
        if self.nodes.dead_machines.len() < MAX_DEATHS {
            self.nodes.note(Some(broker), || "dies for good");
            self.nodes.dead_machines.insert(broker);
            self.nodes.kill(broker);
        }
    }

    /// No election waits for an unregistered broker, so its disk counts among those that the run
    /// loses.
    fn unregister_dead_broker(&mut self) -> CheckResult {
        let may_lose_disk = self.faults.lost_disks < self.invariants.settings.max_lost_disks;
        let Some(&broker) = self.nodes.dead_machines.first().filter(|_| may_lose_disk) else {
            return Ok(());
        };

        self.faults.lost_disks += 1;
        self.nodes.note(None, || format!("the operator unregisters {broker}"));
        self.nodes.send_to_controller(UnregisterBrokerRequest {
            broker_id: broker.0,
            ..Default::default()
        })
    }

    pub(super) fn set_mark(&mut self, broker: NodeId, mark: Option<BrokerMark>) -> CheckResult {
        self.nodes.note(None, || format!("the operator marks {broker} with {mark:?}"));
        self.nodes.send_to_controller(mark_request(broker, mark))
    }

    /// Makes the broker's disk so small that it is full or soon will be, until the broker restarts.
    /// The growing partitions may then fill the disk, which counts as a fault.
    fn shrink_disk(&mut self, broker: NodeId) {
        let Some(process) = self.process(broker) else {
            return;
        };
        process.has_storage_fault = true;

        let files = &self.brokers[&broker].files;
        let used: u64 = files.files().iter().map(|(_, bytes)| bytes.len() as u64).sum();
        let total = 1 + used * [105, 120, 200, 400][self.nodes.rng.index(4)] / 100;
        files.set_space(Some(DiskSpace::of_share(total, used)));
        self.nodes
            .note(Some(broker), || format!("uses {used} bytes, and its disk shrinks to {total}"));
    }

    fn break_measurements(&mut self) {
        let id = self.random_broker();
        let fault =
            [Measuring::StallsOnce, Measuring::Fails, Measuring::Absent][self.nodes.rng.index(3)];
        if let Some(broker) =
            self.brokers.get_mut(&id).filter(|broker| broker.measuring == Measuring::Works)
        {
            broker.measuring = fault;
            self.nodes.note(Some(id), || format!("its measuring changes to {fault:?}"));
        }
    }

    fn add_partition(&mut self) -> CheckResult {
        let count = MAX_PARTITIONS.min(self.partitions.len() + 1) as i32;
        self.nodes.note(None, || format!("the operator asks for {count} partitions"));

        let name = TOPIC.to_owned();
        let topic = CreatePartitionsTopic { name, count, assignments: None, ..Default::default() };
        self.nodes.send_to_controller(CreatePartitionsRequest {
            topics: vec![topic],
            timeout_ms: 1000,
            ..Default::default()
        })
    }

    /// Drains `holder`, and stops all older replicas before the receiver has copied anything. An
    /// operator may then elect the receiver. An earlier fault can spoil a step.
    fn stop_replicas_during_copy(&mut self, id: PartitionId, holder: NodeId) -> CheckResult {
        self.heal()?;
        let session_timeout = self.nodes.cluster.spec.session_timeout;
        self.run_for(session_timeout)?;

        let older = self.image().topics().partition(id).unwrap_or_default().replicas;
        for receiver in self.brokers().into_iter().filter(|broker| !older.contains(broker)) {
            older.iter().for_each(|replica| self.nodes.net.block(receiver, *replica));
        }
        self.set_mark(holder, Some(BrokerMark::Drain))?;
        self.run_for(REPLACE_AFTER * 2)?;

        for &broker in &older {
            self.nodes.shut_down(broker)?;
        }
        self.run_for(session_timeout * 2)?;
        if self.invariants.settings.has_forced_elections {
            self.force_election()?;
            self.run_for(session_timeout)?;
            self.check_completion(id, holder)?;
        }
        Ok(())
    }

    /// The leader's ISR cannot grow, so only the repair can complete the reassignment.
    fn check_completion(&mut self, id: PartitionId, drained: NodeId) -> CheckResult {
        let is_stuck = |image: &MetadataImage| {
            let partition = image.topics().partition(id).unwrap_or_default();
            image.broker_mark(drained) == Some(BrokerMark::Drain)
                && *partition.removing == [drained]
                && partition.leader.is_some_and(|leader| *partition.adding == [leader])
        };
        for _ in 0..10 {
            if !is_stuck(self.image()) {
                return Ok(());
            }
            self.run_for(REPLACE_AFTER)?;
        }
        Err(violation(COMPLETED, id, format!("{:?}", self.image().topics().partition(id))))
    }

    /// Moves two replicas at once. Of three replicas, the one on `kept` stays. Returns the
    /// receivers.
    fn move_two_replicas(
        &mut self,
        id: PartitionId,
        kept: NodeId,
    ) -> Result<Vec<NodeId>, InvariantViolation> {
        let partition = self.image().topics().partition(id).unwrap_or_default();
        let mut receivers = self.shuffled_brokers();
        receivers.retain(|broker| !partition.has_replica(*broker));
        let factor = self.invariants.settings.replication_factor;
        receivers.truncate(if factor > 1 { 2 } else { 0 });

        if let [first, second] = receivers[..] {
            let target = &[kept, first, second][3 - factor..];
            self.nodes
                .note(None, || format!("the operator moves partition {} to {target:?}", id.index));
            self.nodes.send_to_controller(reassignment_request(&[id], target))?;
        }
        Ok(receivers)
    }

    /// One receiver of a move catches up, and fails as the leader's last follower. So it enters the
    /// ELR while the move still waits for the other receiver. An earlier fault can spoil a step.
    fn lose_added_replica(&mut self, id: PartitionId) -> CheckResult {
        self.heal()?;
        let session_timeout = self.nodes.cluster.spec.session_timeout;
        self.run_for(session_timeout)?;
        let partition = self.image().topics().partition(id).unwrap_or_default();
        let Some(leader) = partition.leader else {
            return Ok(());
        };
        let [complete, blocked] = self.move_two_replicas(id, leader)?[..] else {
            return Ok(());
        };
        self.nodes.net.block(blocked, leader);
        self.run_for(session_timeout)?;

        // With fewer replicas than the minimum ISR, the others could go on committing without it.
        let is_capped = partition.replicas.len() < self.invariants.settings.min_isr;
        let followers =
            partition.replicas.iter().copied().filter(|node| *node != leader && !is_capped);
        for broker in followers.chain([complete]) {
            self.nodes.shut_down(broker)?;
            self.run_for(session_timeout)?;
        }
        self.set_mark(complete, Some(BrokerMark::Drain))?;
        self.run_for(REPLACE_AFTER * 2)
    }

    /// After the faults, the operator only drains one broker, and those that an outage names.
    pub(super) fn finish_repair(&mut self) -> CheckResult {
        self.repair_storage()?;
        let drained = self.random_broker();
        let mut leaving = self.nodes.dead_machines.clone();
        leaving.insert(drained);

        let mut marks: BTreeMap<_, _> = self.brokers.keys().map(|id| (*id, None)).collect();
        marks.insert(drained, Some(BrokerMark::Drain));
        let mut started_at = None;
        let mut operator_at = self.nodes.now + OPERATOR_DELAY;
        self.wait_until(RESTORED, |this| {
            // The other brokers may still be starting.
            let named =
                this.nodes.repair_status().outage.into_iter().filter(|id| leaving.contains(id));
            marks.extend(named.map(|id| (id, Some(BrokerMark::Drain))));
            for (broker, mark) in &marks {
                if this.image().broker_mark(*broker) != *mark {
                    this.set_mark(*broker, *mark)?;
                }
            }
            if this.image().balancer_settings().is_paused {
                this.nodes.send_to_controller(cluster_config_request(PAUSED_CONFIG, "false"))?;
            }
            if this.nodes.now >= operator_at {
                operator_at = this.nodes.now + OPERATOR_DELAY;
                this.settle_undecided_partitions()?;
            }

            let is_restored = |id: &PartitionId| {
                let partition = this.image().topics().partition(*id).unwrap_or_default();
                let stays = |node: &NodeId| partition.is_in_isr(*node) && !leaving.contains(node);
                let factor = this.invariants.settings.replication_factor;
                (partition.replicas.len() == factor && partition.replicas.iter().all(stays))
                    || this.waits_for_dead_broker(*id)
            };

            // A broker that has not started yet may be the next leader.
            let is_active = |id| this.image().broker(id).is_some_and(|broker| broker.is_active());
            let have_started =
                marks.keys().all(|id| is_active(*id) != this.nodes.dead_machines.contains(id));
            let has_waited =
                this.nodes.now.since(*started_at.get_or_insert(this.nodes.now)) > REPLACE_AFTER * 2;
            if !have_started {
                started_at = None;
            }
            Ok(have_started && has_waited && this.partitions.iter().all(is_restored))
        })?;

        // A broker receives a replica for a better balance only when it has run for the delay.
        let mut last_move = (self.repair_invariants.replaced_replicas(), self.nodes.now);
        self.wait_until(AT_REST, |this| {
            if this.repair_invariants.replaced_replicas() != last_move.0
                || has_moves_with_leader(this.image())
            {
                last_move = (this.repair_invariants.replaced_replicas(), this.nodes.now);
            }
            Ok(this.nodes.now.since(last_move.1) > REPLACE_AFTER * 4)
        })
    }

    /// Whether the partition has no leader, and a dead broker may hold its best copy.
    pub(super) fn waits_for_dead_broker(&self, id: PartitionId) -> bool {
        let is_dead = |node: &NodeId| self.nodes.dead_machines.contains(node);
        self.image().topics().partition(id).is_some_and(|partition| {
            let mut complete = partition
                .isr
                .iter()
                .chain(&partition.elr)
                .filter(|node| !partition.is_presumed_empty(**node));

            // A witness that has crashed needs a second log that is not suspect, as a copy is.
            let is_trusted = |node: &&NodeId| {
                !is_dead(node)
                    && !partition.is_presumed_empty(**node)
                    && !partition.is_unfinished_copy(**node)
                    && !self.invariants.is_rebuilding(id, **node)
            };
            let lacks_second_log = self.invariants.has_watermarks
                && self.invariants.settings.min_isr > 1
                && partition.replicas.len() > 2
                && partition.replicas.iter().filter(is_trusted).count() < 2;
            partition.leader.is_none()
                && partition.replicas.iter().any(is_dead)
                && (complete.all(is_dead) || lacks_second_log)
        })
    }
}

pub(super) fn has_moves_with_leader(image: &MetadataImage) -> bool {
    image.topics().reassigning().any(|(_, partition)| partition.leader.is_some())
}
