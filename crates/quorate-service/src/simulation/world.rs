//! Three nodes and three clients in virtual time.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use quorate_node::io::ConnId;
use quorate_runtime::empty_cluster_id;
use quorate_sim::__private::{
    CpuCosts, CrashKind, DIRECTORY, DiskHealth, MachineRole, Process, RunHistory, Simulation,
    Timing, host_name,
};
use quorate_sim::InvariantViolation;
use quorate_storage::vfs::MemVfs;
use quorate_storage::{FormatSpec, format};
use quorate_types::{DirectoryId, MonoTime, NodeId, ReplicaKey, Rng, WallTime};

use super::clients::{ClientEvent, Operation, PendingAttempt};
use super::cluster::ServiceCluster;
use super::{Fault, FaultKind, NewRequest, NewService, Summary};
use crate::peers::Peers;
use crate::state_machine::StateMachine;

const NODE_IDS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const CLIENT_COUNT: usize = 3;
/// The number of requests and reads of each client.
pub(super) const OPERATIONS_PER_CLIENT: usize = 12;
const TIMING: Timing = Timing {
    network_latency: (Duration::from_micros(50), Duration::from_millis(3)),
    disk_latency: (Duration::from_micros(100), Duration::from_millis(2)),
    connect_timeout: Duration::from_secs(2),
    input_wait_max: Duration::ZERO,
    costs: CpuCosts { per_frame: Duration::ZERO, per_record: Duration::ZERO },
};
/// The longest pause of a client between two operations, and between two faults.
pub(super) const MAX_PAUSE: Duration = Duration::from_millis(800);
/// About how long the bootstrap takes.
const BOOTSTRAP_TIME: Duration = Duration::from_millis(150);
/// After the faults all operations must end within this time.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The state of a run.
pub(super) struct World<'a, S: StateMachine> {
    pub(super) new_request: &'a NewRequest<S>,
    pub(super) simulation: Simulation<ServiceCluster<'a, S>>,
    pub(super) client_events: BTreeMap<(MonoTime, u64), ClientEvent>,
    pub(super) operations: Vec<Operation<S::State>>,
    /// The attempts that wait for a response on a connection.
    pub(super) pending_attempts: BTreeMap<ConnId, PendingAttempt>,
    pub(super) last_id: u64,
    has_emptied_disk: bool,
}

impl<'a, S: StateMachine> World<'a, S> {
    pub(super) fn new(
        new_service: &'a NewService<S>,
        new_request: &'a NewRequest<S>,
        seed: u64,
        is_traced: bool,
    ) -> World<'a, S> {
        let entries = NODE_IDS.map(|id| format!("{id}@{}:7101", host_name(id)));
        let peers: Peers = entries.join(",").parse().expect("valid peers");
        let nodes = ServiceCluster::new(new_service, peers, is_traced);
        let history = RunHistory::new(false);
        World {
            new_request,
            simulation: Simulation::new(nodes, TIMING, Rng::new(seed), history),
            client_events: BTreeMap::new(),
            operations: Vec::new(),
            pending_attempts: BTreeMap::new(),
            last_id: 0,
            has_emptied_disk: false,
        }
    }

    pub(super) fn summary(&self) -> Summary {
        Summary {
            runs: 1,
            responses: self.operations.len(),
            leaders: self.simulation.invariants.led_epoch_count(),
        }
    }

    /// Starts everything and injects the faults, then waits until all operations have ended.
    pub(super) fn run(&mut self, faults: &[Fault]) -> Result<(), String> {
        self.start().map_err(|violation| violation.to_string())?;
        for (index, fault) in faults.iter().enumerate() {
            let hits_bootstrap = index == 0 && self.simulation.rng.one_in(2);
            let pause_max = if hits_bootstrap { BOOTSTRAP_TIME } else { MAX_PAUSE };
            let pause = self.simulation.rng.duration(Duration::ZERO, pause_max);
            self.run_for(pause)?;
            self.inject_fault(*fault).map_err(|violation| violation.to_string())?;
            self.run_for(fault.duration)?;
            let ended = self.end_fault(*fault);
            ended.map_err(|violation| violation.to_string())?;
        }
        let end = self.simulation.now + RECOVERY_TIMEOUT;
        while self.simulation.now < end && !(self.is_done() && self.are_all_voters()) {
            self.run_for(MAX_PAUSE)?;
        }
        if self.is_done() && !self.are_all_voters() {
            return Err("a node has not become a voter after the faults".to_owned());
        }
        // The followers learn of the last commits.
        self.run_for(Duration::from_secs(5))
    }

    pub(super) fn start(&mut self) -> Result<(), InvariantViolation> {
        for id in NODE_IDS {
            let spec = self.new_empty_directory(id);
            self.simulation.add_replica(MachineRole::Controller, &spec)?;
        }
        for client in 0..CLIENT_COUNT {
            self.schedule(MAX_PAUSE, ClientEvent::Begin { client });
        }
        Ok(())
    }

    fn new_empty_directory(&mut self, id: NodeId) -> FormatSpec {
        let now = self.simulation.clock(id).wall;
        let spec = empty_format::<S>(id, &mut self.simulation.rng, now);
        self.simulation.cluster.directory_ids.insert(id, spec.directory);
        spec
    }

    /// Whether every node knows a committed voter set with the current directories of all.
    fn are_all_voters(&self) -> bool {
        let directories = &self.simulation.cluster.directory_ids;
        self.simulation.machines.values().all(|machine| {
            let Some(quorum) = machine.process.as_ref().and_then(Process::quorum) else {
                return false;
            };
            let raft = quorum.raft();
            let (_, voters) =
                raft.version_and_voters_before(raft.high_watermark().unwrap_or_default());
            directories
                .iter()
                .all(|(id, directory)| voters.contains(ReplicaKey::new(*id, Some(*directory))))
        })
    }

    fn empty_disk(&mut self, id: NodeId) -> Result<(), InvariantViolation> {
        // Three nodes survive the loss of one disk at a time.
        if self.has_emptied_disk && !self.are_all_voters() {
            self.note(|| "it is only killed: another lost disk is not replaced yet".to_owned());
            self.simulation.crash(id, CrashKind::Killed);
            return Ok(());
        }
        self.has_emptied_disk = true;
        let spec = self.new_empty_directory(id);
        self.simulation.replace_disk(id, MemVfs::new());
        format(self.simulation.machines[&id].disk.vfs(), Path::new(DIRECTORY), &spec).map_err(
            |error| InvariantViolation::new("a directory can be formatted", error.to_string()),
        )
    }

    fn is_done(&self) -> bool {
        self.operations.len() == CLIENT_COUNT * OPERATIONS_PER_CLIENT
            && self.operations.iter().all(|operation| operation.outcome.is_some())
    }

    pub(super) fn note(&mut self, text: impl FnOnce() -> String) {
        self.simulation.cluster.note(self.simulation.now, text);
    }

    fn inject_fault(&mut self, fault: Fault) -> Result<(), InvariantViolation> {
        let id = NodeId(fault.node);
        self.note(|| format!("fault: {:?} at node {id}", fault.kind));
        let simulation = &mut self.simulation;
        match fault.kind {
            FaultKind::Kill => simulation.crash(id, CrashKind::Killed),
            FaultKind::PowerFailure => simulation.crash(id, CrashKind::PowerLoss),
            FaultKind::Isolate => simulation.isolate(id),
            FaultKind::BlockSending => {
                let others = NODE_IDS.into_iter().filter(|other| *other != id);
                others.for_each(|other| simulation.net.block(id, other));
            }
            FaultKind::SlowNetwork => simulation.net.set_latency_factor(10),
            FaultKind::HangingDisk => simulation.set_disk_health(id, DiskHealth::Hanging),
            FaultKind::EmptiedDisk => self.empty_disk(id)?,
            FaultKind::ClockJump => {
                let jump = simulation.rng.below(120_000) as i64 - 60_000;
                simulation.jump_clocks(&[id], jump);
            }
        }
        Ok(())
    }

    fn end_fault(&mut self, fault: Fault) -> Result<(), InvariantViolation> {
        self.note(|| format!("the fault ends: {:?}", fault.kind));
        let id = NodeId(fault.node);
        let simulation = &mut self.simulation;
        match fault.kind {
            FaultKind::Kill | FaultKind::PowerFailure | FaultKind::EmptiedDisk => {
                simulation.start_if_stopped(id)?
            }
            FaultKind::Isolate | FaultKind::BlockSending => simulation.heal_network(),
            FaultKind::SlowNetwork => simulation.net.set_latency_factor(1),
            FaultKind::HangingDisk => simulation.set_disk_health(id, DiskHealth::Good),
            FaultKind::ClockJump => {}
        }
        Ok(())
    }

    pub(super) fn run_for(&mut self, time: Duration) -> Result<(), String> {
        let end = self.simulation.now + time;
        loop {
            let next = self.client_events.keys().next().map(|(at, _)| *at);
            let until = next.map_or(end, |next| next.min(end));
            let has_stepped = self.simulation.step(until);
            if !has_stepped.map_err(|violation| violation.to_string())? {
                self.simulation.now = until;
                let Some(event) = self.client_events.first_entry() else {
                    return Ok(());
                };
                if event.key().0 > end {
                    return Ok(());
                }
                let event = event.remove();
                self.handle_client_event(event).map_err(|violation| violation.to_string())?;
            }
            self.handle_responses()?;
        }
    }
}

/// How an empty directory is formatted.
fn empty_format<S: StateMachine>(id: NodeId, rng: &mut Rng, at: WallTime) -> FormatSpec {
    FormatSpec::new(empty_cluster_id(S::name()), id, DirectoryId(rng.uuid()), at)
}
