//! The faults of all runs, in one table with their weights. The seed chooses among them.
//!
//! The [driver](super::driver) adds what does not depend on the table: clocks that drift, forged
//! requests, false evidence of crashes, marks, and operator errors.

use std::time::Duration;

use quorate_protocol::messages::ElectLeadersRequest;
use quorate_types::NodeId;

use super::KafkaCluster;
use super::driver::Workload;
use super::process::KafkaProcess;
use crate::faults::CrashKind;
use crate::machine::{Machine, MachineRole};
use crate::simulation::Simulation;
use crate::violation::CheckResult;

/// A column of [`FAULTS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultMix {
    /// The metadata workload, with only the faults that Raft's own rules are about.
    Consensus,
    Metadata,
    Data,
    #[cfg_attr(not(feature = "shards"), expect(dead_code))]
    Shards,
}

/// Each fault, whom it hits, and its weight in each [`FaultMix`].
///
/// A weight is zero only where the fault means nothing: workers have no disk and do not talk to
/// each other, and the main targets of the metadata workload include the controllers.
#[rustfmt::skip]
const FAULTS: &[(Fault, Target, [u64; 4])] = {
    use {BrokerFault::*, Fault::*, Target::*, WorkerFault::*};
    &[
        (Kill,                             Main,       [ 4,  8,  4,  8]),
        (PowerLoss,                        Main,       [ 2,  4,  6,  8]),
        (CrashActive,                      Main,       [ 1,  2,  1,  1]),
        (CrashAllControllers,              Main,       [ 1,  2,  1,  1]),
        (StartAll,                         Main,       [ 3,  6,  4,  3]),
        (ShutDown,                         Main,       [ 1,  2,  4,  8]),
        (BlockPackets,                     Main,       [ 2,  4,  4,  0]),
        (Isolate,                          Main,       [ 1,  2,  4,  8]),
        (HealNetwork,                      Main,       [ 2,  4,  4,  2]),
        (ResetConnections,                 Main,       [ 1,  2,  2,  1]),
        (SlowDisk,                         Main,       [ 1,  2,  2,  0]),
        (FailDisk,                         Main,       [ 1,  2,  1,  0]),
        (JumpClocks,                       Main,       [ 1,  2,  1,  1]),
        (SlowNetwork,                      Main,       [ 1,  2,  1,  1]),
        (IsolateActive,                    Main,       [ 1,  2,  1,  1]),
        (Nothing,                          Main,       [ 1,  0,  0,  1]),
        (Pause,                            Main,       [ 0,  1,  1, 16]),
        (SlowLink,                         Main,       [ 0,  1,  1,  4]),
        (PowerLossOfTwo,                   Main,       [ 0,  1,  2,  1]),
        (BlockActive,                      Main,       [ 0,  1,  1,  8]),
        (BlockControllers,                 Main,       [ 0,  1,  2,  1]),
        (IsolateWithActive,                Main,       [ 0,  1,  1,  4]),
        (FailOverWhileIsolated,            Main,       [ 0,  1,  1,  8]),
        (ElectPreferredLeaders,            Main,       [ 0,  1,  2,  1]),
        (Pause,                            Active,     [ 0,  1,  1,  8]),
        (Kill,                             Controller, [ 0,  0,  1,  4]),
        (PowerLoss,                        Controller, [ 0,  0,  2,  2]),
        (ShutDown,                         Controller, [ 0,  0,  1,  1]),
        (BlockPackets,                     Controller, [ 0,  0,  1,  2]),
        (Isolate,                          Controller, [ 0,  0,  1,  1]),
        (SlowDisk,                         Controller, [ 0,  0,  1,  1]),
        (FailDisk,                         Controller, [ 0,  0,  1,  1]),
        (SlowLink,                         Controller, [ 0,  0,  1,  1]),
        (Broker(HealExceptBetweenBrokers), Main,       [ 0,  0,  4,  0]),
        (Broker(SlowStorage),              Main,       [ 0,  0,  2,  0]),
        (Broker(FailStorage),              Main,       [ 0,  0,  2,  0]),
        (Broker(HideIsrExpansion),         Main,       [ 0,  0,  7,  0]),
        (Broker(LoseDisk),                 Main,       [ 0,  0,  1,  0]),
        (Broker(PowerLossOfAll),           Main,       [ 0,  0,  3,  0]),
        (Broker(StopAllInTurn),            Main,       [ 0,  0,  5,  0]),
        (Broker(DivergeLogs),              Main,       [ 0,  0,  3,  0]),
        (Worker(BreakStorage),             Main,       [ 0,  0,  0, 10]),
        (Worker(CrashLoop),                Main,       [ 0,  0,  0,  2]),
        (Worker(BlockCode),                Main,       [ 0,  0,  0,  8]),
        (Worker(DelayHeartbeats),          Main,       [ 0,  0,  0, 16]),
        (Worker(DelayLog),                 Main,       [ 0,  0,  0,  8]),
        (Worker(ReplaceAll),               Main,       [ 0,  0,  0,  8]),
        (Worker(StartTwice),               Main,       [ 0,  0,  0,  8]),
        (Worker(DeposeController),         Main,       [ 0,  0,  0, 16]),
        (Worker(FenceUnnoticed),           Main,       [ 0,  0,  0,  8]),
        (Worker(FenceAllUnnoticed),        Main,       [ 0,  0,  0,  8]),
        (Worker(DeliverOldHeartbeats),     Main,       [ 0,  0,  0, 16]),
        (Worker(RecreateTopic),            Main,       [ 0,  0,  0,  8]),
    ]
};

/// The machines among which a fault chooses.
#[derive(Debug, Clone, Copy)]
enum Target {
    /// Those of [`Workload::fault_targets`].
    Main,
    Controller,
    /// The active controller.
    Active,
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    Kill,
    PowerLoss,
    PowerLossOfTwo,
    CrashActive,
    /// Also half of the brokers crash.
    CrashAllControllers,
    ShutDown,
    StartAll,
    Pause,

    /// Between two of the targets.
    BlockPackets,
    /// Between the target and the active controller.
    BlockActive,
    /// Between the target and all controllers.
    BlockControllers,
    Isolate,
    /// Only from the other controllers.
    IsolateActive,
    IsolateWithActive,
    /// The next active controller starts the session of a broker that it never hears from.
    FailOverWhileIsolated,
    ResetConnections,
    SlowNetwork,
    SlowLink,
    HealNetwork,

    /// The disk with the metadata log is slow or hangs.
    SlowDisk,
    FailDisk,
    JumpClocks,
    ElectPreferredLeaders,
    /// The earlier faults last longer.
    Nothing,

    Broker(BrokerFault),
    Worker(WorkerFault),
}

/// A fault of a broker with records.
#[derive(Debug, Clone, Copy)]
pub(crate) enum BrokerFault {
    /// A broker that was isolated is unfenced, but cannot fetch.
    HealExceptBetweenBrokers,
    SlowStorage,
    FailStorage,
    /// The next leader whose ISR grows is cut off before it learns of that.
    HideIsrExpansion,
    /// The broker is killed. Then its disk is replaced, or its replica files are deleted.
    LoseDisk,
    /// Of all brokers and controllers.
    PowerLossOfAll,
    /// All brokers stop or are killed, the last one may lose its disk, and they return in any
    /// order.
    StopAllInTurn,
    /// Two successive leaders append different entries, and the older entries are committed. Then
    /// the power fails (Raft, figure 8).
    DivergeLogs,
}

/// A fault of a worker. Some are sequences, because a lease fails only if several things go wrong
/// in order.
#[derive(Debug, Clone, Copy)]
pub(crate) enum WorkerFault {
    /// Its calls fail, hang or are slow, or its storage is read-only.
    BreakStorage,
    CrashLoop,
    /// Its code does not run, while its heartbeats go on.
    BlockCode,
    DelayHeartbeats,
    DelayLog,
    ReplaceAll,
    /// A second process gets its id.
    StartTwice,
    /// It still reaches a controller that the others have replaced.
    DeposeController,
    FenceUnnoticed,
    FenceAllUnnoticed,
    DeliverOldHeartbeats,
    /// It is cut off, while a topic is deleted and created again.
    RecreateTopic,
}

/// Injects one of the workload's faults.
pub(crate) fn inject_random_fault(workload: &mut impl Workload) -> CheckResult {
    let main = workload.fault_targets();
    let mix = workload.fault_mix();
    let nodes = workload.nodes();
    let mut pair = [(); 2].map(|()| main[nodes.rng.index(main.len())]);

    let (fault, target) = choose_fault(nodes, mix);
    match target {
        Target::Main => {}
        Target::Controller => {
            let controllers = nodes.controllers();
            pair = [(); 2].map(|()| controllers[nodes.rng.index(controllers.len())]);
        }
        Target::Active => pair[0] = nodes.active_or_first_controller(),
    }

    inject(workload, fault, pair)?;
    if matches!(fault, Fault::StartAll) { Ok(()) } else { workload.after_fault(pair[0]) }
}

fn choose_fault(nodes: &mut Simulation<KafkaCluster>, mix: FaultMix) -> (Fault, Target) {
    let total = FAULTS.iter().map(|(_, _, weights)| weights[mix as usize]).sum();
    let mut position = nodes.rng.below(total);
    for (fault, target, weights) in FAULTS {
        match position.checked_sub(weights[mix as usize]) {
            Some(rest) => position = rest,
            None => return (*fault, *target),
        }
    }
    unreachable!("the position is below the sum of the weights")
}

fn inject(workload: &mut impl Workload, fault: Fault, [id, other]: [NodeId; 2]) -> CheckResult {
    let nodes = workload.nodes();
    let active = nodes.active_or_first_controller();
    match fault {
        Fault::Kill => nodes.kill(id),
        Fault::PowerLoss => cut_power(workload, id),
        Fault::PowerLossOfTwo => [id, other].into_iter().for_each(|node| cut_power(workload, node)),
        Fault::CrashActive => nodes.crash_leader(),
        Fault::CrashAllControllers => nodes.crash_all_controllers(),
        Fault::ShutDown => nodes.shut_down(id)?,
        Fault::StartAll => nodes.start_all()?,
        Fault::Pause => {
            let time = workload.fault_time();
            workload.on_pause(id);
            workload.nodes().pause(id, time);
        }

        Fault::BlockPackets => nodes.block_packets(id, other),
        Fault::BlockActive => nodes.block_packets(id, active),
        Fault::BlockControllers => {
            nodes
                .controllers()
                .into_iter()
                .for_each(|controller| nodes.block_packets(controller, id));
        }
        Fault::Isolate => nodes.isolate(id),
        Fault::IsolateActive => nodes.isolate_leader(),
        Fault::IsolateWithActive => nodes.isolate_with_active_controller(&[id]),
        Fault::FailOverWhileIsolated => {
            nodes.isolate(id);
            nodes.kill(active);
            nodes.start_if_stopped(active)?;
        }
        Fault::ResetConnections => nodes.reset_random_connections(),
        Fault::SlowNetwork => {
            let slower = 1 + nodes.rng.below(2) as u32 * nodes.rng.below(20) as u32;
            nodes.net.set_latency_factor(slower);
            nodes.note(None, || format!("the network is {slower} times as slow"));
        }
        Fault::SlowLink => {
            let delay = nodes.rng.duration(Duration::ZERO, nodes.cluster.spec.session_timeout / 2);
            nodes.slow_down_link(id, delay);
        }
        Fault::HealNetwork => nodes.heal_network(),

        Fault::SlowDisk => nodes.set_random_disk_health(id),
        Fault::FailDisk => nodes.fail_disk(id),
        Fault::JumpClocks => {
            let by = nodes.rng.below(20_000) as i64 - 10_000;
            nodes.jump_clocks(&nodes.machines.keys().copied().collect::<Vec<_>>(), by);
        }
        Fault::ElectPreferredLeaders => {
            let request = ElectLeadersRequest { topic_partitions: None, ..Default::default() };
            nodes.send_to_controller(request)?;
        }
        Fault::Nothing => {}

        Fault::Broker(fault) => workload.inject_broker_fault(fault, id)?,
        Fault::Worker(fault) => workload.inject_worker_fault(fault, id)?,
    }
    Ok(())
}

pub(crate) fn cut_power(workload: &mut impl Workload, id: NodeId) {
    workload.nodes().crash(id, CrashKind::PowerLoss);
    workload.on_power_loss(id);
}

impl Simulation<KafkaCluster> {
    /// Ends all faults and starts everything.
    pub fn heal_all(&mut self) -> CheckResult {
        self.note(None, || "all faults are healed");
        self.net.reset_latencies();
        self.heal_network();
        self.correct_addresses();
        for id in self.replicas() {
            self.repair_disk(id);
        }
        self.start_all()?;
        self.end_faults_for_clients()
    }

    /// Lets each client create a topic, which shows that the cluster works.
    pub(crate) fn end_faults_for_clients(&mut self) -> CheckResult {
        for id in self.cluster.spec.clients.clone() {
            if let Some(machine) = self.machines.get_mut(&id)
                && let Some(KafkaProcess::Client(client)) = &mut machine.process
            {
                client.on_faults_ended(self.now);
                self.drive(id)?;
            }
        }
        Ok(())
    }

    /// Starts the controllers and brokers that are not running.
    pub(crate) fn start_all(&mut self) -> CheckResult {
        for id in self.replicas() {
            self.start_if_stopped(id)?;
        }
        Ok(())
    }

    /// Starts one of them.
    pub(crate) fn restart_random(&mut self) -> CheckResult {
        let replicas = self.replicas().into_iter();
        let down: Vec<NodeId> = replicas.filter(|id| self.machines[id].process.is_none()).collect();
        if down.is_empty() {
            return Ok(());
        }
        let index = self.rng.index(down.len());
        self.start_if_stopped(down[index])
    }

    /// Kills a machine's process, like `kill -9`.
    pub fn kill(&mut self, id: NodeId) {
        self.crash(id, CrashKind::Killed);
    }

    fn crash_leader(&mut self) {
        if let Some(id) = self.active_controller() {
            let kind = if self.rng.one_in(2) { CrashKind::Killed } else { CrashKind::PowerLoss };
            self.crash(id, kind);
        }
    }

    /// Isolates the active controller from the other controllers only. It still receives requests
    /// of clients and brokers, but can commit nothing.
    fn isolate_leader(&mut self) {
        let Some(id) = self.active_controller() else {
            return;
        };
        for (other, _) in &self.cluster.spec.controllers {
            if *other != id {
                self.net.block(*other, id);
                self.net.block(id, *other);
            }
        }
        self.counts.network_partitions += 1;
        self.note(Some(id), || "is isolated from the other controllers");
    }

    /// The first machine whose process considers itself the active controller.
    pub(crate) fn active_controller(&self) -> Option<NodeId> {
        let active = |machine: &&Machine<KafkaProcess>| {
            let process = machine.process.as_ref();
            process.is_some_and(|process| process.is_active())
        };
        self.machines.values().find(active).map(|machine| machine.id)
    }

    pub(crate) fn active_or_first_controller(&self) -> NodeId {
        self.active_controller().unwrap_or(self.cluster.spec.controllers[0].0)
    }

    pub(crate) fn controllers(&self) -> Vec<NodeId> {
        self.cluster.spec.controllers.iter().map(|(id, _)| *id).collect()
    }

    /// The others elect a new controller, while these machines still reach the old one.
    pub(crate) fn isolate_with_active_controller(&mut self, machines: &[NodeId]) {
        let controller = self.active_or_first_controller();
        let minority = [machines, &[controller]].concat();
        for other in self.machines.keys().copied().collect::<Vec<_>>() {
            for &id in minority.iter().filter(|_| !minority.contains(&other)) {
                self.net.block(id, other);
                self.net.block(other, id);
            }
        }
        self.counts.network_partitions += 1;
        self.note(Some(controller), || format!("is isolated with {machines:?}"));
    }

    fn crash_all_controllers(&mut self) {
        let kind = if self.rng.one_in(2) { CrashKind::Killed } else { CrashKind::PowerLoss };
        for id in self.replicas() {
            if matches!(self.machines[&id].role, MachineRole::Controller) || self.rng.one_in(2) {
                self.crash(id, kind);
            }
        }
    }
}
