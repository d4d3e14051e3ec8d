//! The last phase of a run with the repair: the disks become finite, and only copies fill them. A
//! directory that runs out of space or fails is a violation.
//!
//! Each of the three guards gets a case that the others cannot catch:
//!
//! 1. A broker is drained, and each other broker has room for one replica. These copies end long
//!    before the next measurement, so only the controller's own count protects the disks.
//! 2. An operator moves a partition to a broker that lacks the room. This copy is slow, and only
//!    the broker's pause protects the disk.
//! 3. A broker is drained, and the other brokers lack the room but cannot measure. Only the
//!    controller's refusal of such receivers protects their disks.

use std::time::Duration;

use quorate_broker::replicas::{ReplicaDirectory, ReplicaStorage};
use quorate_metadata::PartitionId;
use quorate_metadata::balancing::{BrokerMark, PAUSED_CONFIG};
use quorate_types::{DiskSpace, NodeId};

use super::Replication;
use super::brokers::{LARGE_DISK, Measuring, broker_node};
use super::removals::reassignment_request;
use super::repair::has_moves_with_leader;
use super::simulation::DataSimulation;
use super::storage_duties::smallest_log_bytes;
use crate::kafka::driver::Workload;
use crate::kafka::marks::cluster_config_request;
use crate::violation::{CheckResult, InvariantViolation};

/// The time in which each broker measures twice, and reports that.
const REPORT_TIME: Duration = Duration::from_secs(3);

/// A slow copy fetches this many times, with this pause.
const SLOW_FETCH_COUNT: u32 = 100;
pub(super) const SLOW_FETCH_PAUSE: Duration = Duration::from_millis(100);

/// In a smaller log, a single entry is too large a part.
const MIN_LOG_BYTES: u64 = 4000;

/// The same for a log that grows in blocks: the reserve must hold several of them.
const MIN_LOG_STEPS: u64 = 20;

impl<R: Replication> DataSimulation<R> {
    /// Does nothing if the storage measures nothing. The producers must be paused.
    pub(super) fn fill_disks_with_copies(&mut self) -> CheckResult {
        self.faults.trim_one_in = 0;
        let running = self.running_brokers();
        for &broker in &running {
            self.set_mark(broker, None)?;
        }

        let sizes = self
            .partitions
            .clone()
            .into_iter()
            .filter_map(|id| Some((self.size_on_leader(id)?, id)));
        let min_bytes = MIN_LOG_BYTES.max(MIN_LOG_STEPS * smallest_log_bytes::<R>());
        let Some((bytes, largest)) = sizes.max().filter(|(bytes, _)| *bytes >= min_bytes) else {
            return Ok(());
        };
        let Some(leader) = self.image().topics().partition(largest).and_then(|state| state.leader)
        else {
            return Ok(());
        };

        // The reserve is a tenth of the capacity, so a quarter of the largest replica.
        let reserve = bytes / 4;
        self.nodes.note(None, || format!("each disk has room for one replica of {bytes} bytes"));
        self.shrink_disks(bytes + reserve * 8 / 5, reserve * 10)?;
        self.drain_for_a_while(leader)?;

        let mut target = self.image().topics().partition(largest).unwrap_or_default().replicas;
        if let Some(&receiver) = running.iter().find(|broker| !target.contains(broker)) {
            self.nodes.note(None, || {
                format!("the operator moves a replica to {receiver}, which lacks the room")
            });
            self.shrink_disks(reserve * 2, reserve * 10)?;
            let max_bytes = (bytes / u64::from(SLOW_FETCH_COUNT)) as usize;
            self.faults.slow_follower = Some((receiver, max_bytes));

            target[0] = receiver;
            self.nodes.send_to_controller(reassignment_request(&[largest], &target))?;
            self.run_with_room(SLOW_FETCH_PAUSE * SLOW_FETCH_COUNT)?;
            self.faults.slow_follower = None;
        }
        self.finish_paused_copies()?;

        if self.nodes.rng.one_in(4) {
            let holders = self.image().topics().partition(largest).unwrap_or_default().replicas;
            self.restart_without_measurements(&running, &holders)?;
            self.shrink_disks(reserve * 2, reserve * 10)?;
            self.drain_for_a_while(holders[0])?;
            self.finish_paused_copies()?;
        }
        Ok(())
    }

    fn drain_for_a_while(&mut self, broker: NodeId) -> CheckResult {
        self.set_mark(broker, Some(BrokerMark::Drain))?;
        self.run_with_room(REPORT_TIME * 2)?;
        self.set_mark(broker, None)?;
        self.run_with_room(REPORT_TIME)
    }

    /// Runs, and checks that no directory runs out of space.
    fn run_with_room(&mut self, time: Duration) -> CheckResult {
        let end = self.nodes.now + time;
        while self.nodes.now < end {
            self.run_for(SLOW_FETCH_PAUSE)?;
            for id in self.running_brokers() {
                if let Some((node, _)) = broker_node(&mut self.nodes, id)
                    && node.broker().replicas().directories().any(ReplicaDirectory::is_out_of_space)
                {
                    let detail = format!("a directory of {id} is out of space");
                    return Err(InvariantViolation::new("no copy fills a disk", detail));
                }
            }
        }
        Ok(())
    }

    fn restart_without_measurements(&mut self, running: &[NodeId], kept: &[NodeId]) -> CheckResult {
        for &id in running.iter().filter(|id| !kept.contains(id)) {
            self.nodes.note(Some(id), || "restarts, and cannot measure any more");
            self.brokers.entry(id).and_modify(|broker| broker.measuring = Measuring::Absent);
            self.nodes.shut_down(id)?;
        }
        self.run_for(REPORT_TIME)?;
        self.nodes.start_all()?;
        self.run_for(REPORT_TIME * 2)
    }

    fn finish_paused_copies(&mut self) -> CheckResult {
        self.set_free_space(LARGE_DISK.available_bytes, LARGE_DISK.total_bytes)?;
        self.wait_until("a paused copy ends when there is room", |this| {
            Ok(!has_moves_with_leader(this.image()))
        })
    }

    fn running_brokers(&self) -> Vec<NodeId> {
        self.brokers().into_iter().filter(|id| !self.nodes.dead_machines.contains(id)).collect()
    }

    /// Pauses the balancer meanwhile, because no guard could stop a quick copy that begins just as
    /// its disk shrinks.
    fn shrink_disks(&mut self, available_bytes: u64, total_bytes: u64) -> CheckResult {
        self.wait_until("the copies end", |this| {
            this.nodes.send_to_controller(cluster_config_request(PAUSED_CONFIG, "true"))?;
            Ok(this.image().balancer_settings().is_paused && !has_moves_with_leader(this.image()))
        })?;
        self.set_free_space(available_bytes, total_bytes)?;
        self.nodes.send_to_controller(cluster_config_request(PAUSED_CONFIG, "false"))
    }

    fn set_free_space(&mut self, available_bytes: u64, total_bytes: u64) -> CheckResult {
        for broker in self.brokers.values() {
            broker.files.set_space(Some(DiskSpace { available_bytes, total_bytes }));
        }
        self.run_for(REPORT_TIME)
    }

    fn size_on_leader(&mut self, id: PartitionId) -> Option<u64> {
        let leader = self.image().topics().partition(id)?.leader?;
        let storage = &mut self.process(leader)?.storage;
        let directory = R::with_replica(storage, id, |replica| replica.directory().clone())?;
        storage.measure(&directory, &[id]).ok()??.replica_bytes.pop()
    }
}
