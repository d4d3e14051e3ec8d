//! Faults of machines and of the network, and their end.

use std::path::Path;
use std::time::Duration;

use quorate_node::io::NodeInput;
use quorate_storage::file_names::METADATA_PARTITION_DIR;
use quorate_storage::vfs::{MemVfs, Vfs};
use quorate_types::NodeId;

use crate::cluster::SimulatedCluster;
use crate::disk::{DiskHealth, SimDisk};
use crate::machine::{DIRECTORY, MachineRole, PowerState};
use crate::net::ConnectionSide;
use crate::queue::QueuedEvent;
use crate::simulation::Simulation;
use crate::violation::{CheckResult, InvariantViolation};

/// How a process crashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashKind {
    /// Like `kill -9`: the files stay, and the kernel closes the connections.
    Killed,
    /// A power failure: unsynced data is lost, and peers are not notified.
    PowerLoss,
}

impl<C: SimulatedCluster> Simulation<C> {
    /// The machines with a replica of the log.
    pub fn replicas(&self) -> Vec<NodeId> {
        let replicas = self.machines.values().filter(|machine| machine.role != MachineRole::Client);
        replicas.map(|machine| machine.id).collect()
    }

    /// Starts a node that is not running. A failed disk is repaired first.
    pub fn start_if_stopped(&mut self, id: NodeId) -> CheckResult {
        let Some(machine) = self.machines.get_mut(&id) else {
            return Ok(());
        };
        if machine.process.is_some() {
            return Ok(());
        }
        if machine.disk.has_write_fault() {
            machine.disk.power_off(&mut self.rng);
        }
        self.start(id)
    }

    /// Ends a machine's process, if it has one.
    pub fn crash(&mut self, id: NodeId, kind: CrashKind) {
        let Some(machine) = self.machines.get_mut(&id) else {
            return;
        };
        if machine.process.take().is_none() && kind == CrashKind::Killed {
            return;
        }
        let pid = machine.pid;
        match kind {
            CrashKind::Killed => machine.disk.kill(&mut self.rng),
            CrashKind::PowerLoss => {
                machine.power = PowerState::Off;
                machine.disk.power_off(&mut self.rng);
            }
        }
        self.close_connections(id, pid, kind == CrashKind::Killed);
        self.counts.crashes += 1;
        self.note(Some(id), || match kind {
            CrashKind::Killed => "killed",
            CrashKind::PowerLoss => "loses power",
        });
    }

    /// Kills the process of a machine and gives it a disk with other files.
    pub fn replace_disk(&mut self, id: NodeId, files: MemVfs) {
        self.crash(id, CrashKind::Killed);
        self.invariants.on_disk_replaced(id);
        if let Some(machine) = self.machines.get_mut(&id) {
            machine.disk = SimDisk::with_files(files);
        }
    }

    /// Kills the process of a machine and deletes the files of its log. Its other files stay.
    ///
    /// # Errors
    /// If the disk has a fault.
    pub fn remove_metadata_log(&mut self, id: NodeId) -> CheckResult {
        self.crash(id, CrashKind::Killed);
        let files = self.machines[&id].disk.vfs().copy();
        let dir = Path::new(DIRECTORY).join(METADATA_PARTITION_DIR);

        let removed = files.list(&dir).and_then(|entries| {
            entries.iter().try_for_each(|entry| files.remove(&dir.join(&entry.name)))?;
            files.sync_dir(&dir)
        });
        self.replace_disk(id, files);
        removed.map_err(|error| InvariantViolation::new("a log can be deleted", error.to_string()))
    }

    /// Moves the wall clocks of some machines.
    pub fn jump_clocks(&mut self, ids: &[NodeId], by_ms: i64) {
        for id in ids {
            if let Some(machine) = self.machines.get_mut(id) {
                machine.clock_offset_ms += by_ms;
            }
        }
        self.counts.clock_jumps += 1;
        self.note(None, || format!("wall clocks jump by {by_ms} ms"));
    }

    /// Freezes a process, like SIGSTOP. Its clock goes on, and its kernel accepts connections and
    /// frames.
    pub fn pause(&mut self, id: NodeId, time: Duration) {
        let Some(machine) = self.machines.get_mut(&id) else {
            return;
        };
        machine.busy_until = machine.busy_until.max(self.now + time);
        self.note(Some(id), || format!("is paused for {time:?}"));
    }

    /// Requests a process to stop.
    pub fn shut_down(&mut self, id: NodeId) -> CheckResult {
        let pid = self.machines[&id].pid;
        self.send_input(id, pid, NodeInput::Shutdown)
    }

    /// Blocks the network from one machine to another, and usually also back.
    pub fn block_packets(&mut self, one: NodeId, other: NodeId) {
        if one == other {
            return;
        }
        self.net.block(one, other);
        let both = !self.rng.one_in(4);
        if both {
            self.net.block(other, one);
        }
        self.counts.network_partitions += 1;
        let way = if both { "and" } else { "to" };
        self.note(None, || format!("no packets from {one} {way} {other}"));
    }

    /// Blocks the network between a machine and all others.
    pub fn isolate(&mut self, id: NodeId) {
        let others: Vec<NodeId> = self.machines.keys().copied().filter(|one| *one != id).collect();
        for other in others {
            self.net.block(id, other);
            self.net.block(other, id);
        }
        self.counts.network_partitions += 1;
        self.note(Some(id), || "is isolated");
    }

    /// Delays all frames to and from a machine.
    pub fn slow_down_link(&mut self, id: NodeId, delay: Duration) {
        self.net.set_link_delay(id, delay);
        self.note(Some(id), || format!("its link delays frames by {delay:?}"));
    }

    /// Ends all faults of the network, except its latency.
    pub fn heal_network(&mut self) {
        if self.net.has_blocked_directions() {
            self.net.heal(self.now, &mut self.rng, &mut self.queue);
            self.note(None, || "the network is healed");
        }
    }

    /// Lets the host names of two machines lead to each other. Corrects an earlier swap.
    pub fn swap_addresses(&mut self, one: NodeId, other: NodeId) {
        self.note(None, || format!("{one} and {other} get each other's address"));
        self.set_swapped_hosts(Some((one, other)));
    }

    /// Lets every host name lead to its own machine again.
    pub fn correct_addresses(&mut self) {
        if self.swapped_hosts.is_some() {
            self.note(None, || "the addresses are corrected");
            self.set_swapped_hosts(None);
        }
    }

    /// A machine that changes its address loses its connections.
    fn set_swapped_hosts(&mut self, swapped: Option<(NodeId, NodeId)>) {
        let before = std::mem::replace(&mut self.swapped_hosts, swapped);
        let moved: Vec<NodeId> =
            before.into_iter().chain(swapped).flat_map(<[_; 2]>::from).collect();

        for connection in self.net.connections() {
            let acceptor = self.net.machine(connection, ConnectionSide::Acceptor);
            if acceptor.is_some_and(|id| moved.contains(&id)) {
                self.net.reset(self.now, &mut self.rng, &mut self.queue, connection);
            }
        }
    }

    /// Resets a third of the connections.
    pub fn reset_random_connections(&mut self) {
        for connection in self.net.connections() {
            if self.rng.one_in(3) {
                self.net.reset(self.now, &mut self.rng, &mut self.queue, connection);
                self.counts.connection_resets += 1;
            }
        }
        self.note(None, || "connections are reset");
    }

    /// Resets all connections of a machine.
    pub fn reset_connections_of(&mut self, id: NodeId) {
        for connection in self.net.connections() {
            let sides = [ConnectionSide::Initiator, ConnectionSide::Acceptor];
            if sides.iter().any(|side| self.net.machine(connection, *side) == Some(id)) {
                self.net.reset(self.now, &mut self.rng, &mut self.queue, connection);
                self.counts.connection_resets += 1;
            }
        }
    }

    /// Makes a machine look as if its process had crashed, as a proxy beside it does when it
    /// restarts: its connections are reset, and new ones are refused for some time.
    pub fn refuse_connections(&mut self, id: NodeId, time: Duration) {
        self.refusing_until.insert(id, self.now + time);
        self.reset_connections_of(id);
        self.note(Some(id), || format!("its connections are reset, and refused for {time:?}"));
    }

    /// Makes a disk slow or lets it hang, or ends that.
    pub fn set_random_disk_health(&mut self, id: NodeId) {
        let health = match self.rng.below(3) {
            0 => DiskHealth::Hanging,
            1 => DiskHealth::Slow(5 + self.rng.below(200) as u32),
            _ => DiskHealth::Good,
        };
        self.counts.slow_disks += u64::from(health != DiskHealth::Good);
        self.note(Some(id), || format!("its disk: {health:?}"));
        self.set_disk_health(id, health);
    }

    /// Changes the condition of a disk.
    pub fn set_disk_health(&mut self, id: NodeId, health: DiskHealth) {
        let Some(machine) = self.machines.get_mut(&id) else {
            return;
        };
        for thread in machine.disk.set_health(health) {
            let event = QueuedEvent::DiskRoundEnd { machine: id, pid: machine.pid, thread };
            self.queue.schedule_at(self.now + Duration::from_micros(1), event);
        }
    }

    /// Lets a disk fail or become full soon.
    pub fn fail_disk(&mut self, id: NodeId) {
        let good = self.rng.below(4);
        let full = self.rng.one_in(2).then(|| self.rng.below(400));
        let Some(machine) = self.machines.get_mut(&id) else {
            return;
        };
        match full {
            Some(bytes) => machine.disk.fill_after(bytes),
            None => machine.disk.fail_syncs_after(good),
        }
        self.note(Some(id), || match full {
            Some(bytes) => format!("its disk has {bytes} bytes left"),
            None => format!("its disk fails after {good} syncs"),
        });
    }

    /// Repairs a disk that has not failed a write yet. After a failed write the node stops, and the
    /// restart repairs the disk.
    pub fn repair_disk(&mut self, id: NodeId) {
        self.set_disk_health(id, DiskHealth::Good);
        if let Some(machine) = self.machines.get_mut(&id)
            && machine.process.is_some()
            && !machine.write_failed
        {
            machine.disk.heal_all();
        }
    }
}
