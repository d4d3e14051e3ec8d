//! The simulation: machines, network and virtual time, and the event loop.
//!
//! It does for nodes what the runtime does: it delivers frames, executes disk jobs and lets time
//! pass. The invariants check all outputs. What runs on the machines is a [`SimulatedCluster`].

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::events::NodeEvent;
use quorate_node::io::{Node, NodeFailure, NodeInput, NodeOutput, Now};
use quorate_storage::{FormatSpec, format};
use quorate_types::{MonoTime, NodeId, Rng, WallTime};

use crate::cluster::{Process, SimulatedCluster};
use crate::cpu_costs::CpuCosts;
use crate::event_counts::EventCounts;
use crate::history::{RunHistory, hash_bytes};
use crate::interruption::{Interruption, StepNeeds};
use crate::invariants::Invariants;
use crate::machine::{DIRECTORY, Machine, MachineRole, PowerState};
use crate::narrow_link::NarrowLink;
use crate::net::{ConnectionId, ConnectionSide, Delivery, SimNetwork, Socket};
use crate::queue::{EventQueue, NetworkEvent, QueuedEvent};
use crate::trace;
use crate::violation::{CheckResult, InvariantViolation};

/// The wall clock at the start.
pub(crate) const FIRST_WALL_MS: i64 = 1_700_000_000_000;

/// After how long TCP sends again what was not acknowledged.
const RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(200);

/// How often a node may have a deadline that has already passed, at the same time.
const MAX_ITERATIONS_WITHOUT_PROGRESS: u32 = 2_000;

/// How long things take.
#[derive(Debug, Clone, Copy)]
pub struct Timing {
    /// The latency of a frame.
    pub network_latency: (Duration, Duration),
    /// The latency of a round of disk jobs.
    pub disk_latency: (Duration, Duration),
    /// How long a connection attempt to an unreachable machine takes.
    pub connect_timeout: Duration,
    /// The longest time for which inputs are collected before a process handles them. Zero means
    /// that it handles each one at once.
    pub input_wait_max: Duration,
    /// The CPU time of each kind of work.
    pub costs: CpuCosts,
}

/// The state of a simulation.
pub struct Simulation<C: SimulatedCluster> {
    /// What runs on the machines.
    pub cluster: C,
    /// How long things take.
    pub timing: Timing,
    /// The virtual time.
    pub now: MonoTime,
    /// The generator of all random decisions.
    pub rng: Rng,
    /// All machines.
    pub machines: BTreeMap<NodeId, Machine<C::Process>>,
    /// The network.
    pub net: SimNetwork,
    /// The invariants.
    pub invariants: Invariants,
    /// The history of events.
    pub history: RunHistory,
    /// One more fault, at a chosen event.
    pub interruption: Option<Interruption>,
    /// Statistics of the events.
    pub counts: EventCounts,
    pub(crate) queue: EventQueue,
    /// The machines that never start again.
    pub(crate) dead_machines: BTreeSet<NodeId>,
    /// The machines whose bandwidth is limited.
    pub(crate) narrow_links: BTreeMap<NodeId, NarrowLink>,
    /// The machines that receive through one of those links, which several can share.
    pub(crate) incoming_links: BTreeMap<NodeId, NodeId>,
    /// Two machines that are reached by each other's host name.
    pub(crate) swapped_hosts: Option<(NodeId, NodeId)>,
    /// Until when connections to and from each machine are refused. Entries stay after that time.
    pub(crate) refusing_until: BTreeMap<NodeId, MonoTime>,
    /// When the outputs of the node that is being driven are sent: after its work.
    pub(crate) sends_at: MonoTime,
    output_buffer: Vec<NodeOutput>,
}

impl<C: SimulatedCluster> Simulation<C> {
    /// A simulation without machines.
    pub fn new(cluster: C, timing: Timing, rng: Rng, history: RunHistory) -> Simulation<C> {
        Simulation {
            now: MonoTime::ZERO,
            rng,
            machines: BTreeMap::new(),
            net: SimNetwork::new(timing.network_latency),
            invariants: Invariants::new(cluster.fetch_timeout()),
            history,
            interruption: None,
            dead_machines: BTreeSet::new(),
            counts: EventCounts::default(),
            queue: EventQueue::default(),
            narrow_links: BTreeMap::new(),
            incoming_links: BTreeMap::new(),
            swapped_hosts: None,
            refusing_until: BTreeMap::new(),
            sends_at: MonoTime::ZERO,
            output_buffer: Vec::new(),
            cluster,
            timing,
        }
    }

    /// Adds a machine with a replica of the log, and starts its process.
    ///
    /// # Errors
    /// If the directory cannot be formatted, or an invariant is violated.
    pub fn add_replica(&mut self, role: MachineRole, directory: &FormatSpec) -> CheckResult {
        let id = directory.node;
        let machine = Machine::new(id, role);
        format(machine.disk.vfs(), Path::new(DIRECTORY), directory).map_err(|error| {
            InvariantViolation::new("a directory can be formatted", error.to_string())
        })?;
        self.machines.insert(id, machine);
        if role == MachineRole::Controller {
            self.invariants.add_controller(id);
        }
        self.start(id)
    }

    /// Adds a machine with a client, and starts it.
    ///
    /// # Errors
    /// If an invariant is violated.
    pub fn add_client(&mut self, id: NodeId) -> CheckResult {
        let machine = Machine::new(id, MachineRole::Client);
        self.machines.insert(id, machine);
        self.start(id)
    }

    /// The virtual time, and the wall clock of a machine.
    pub fn clock(&self, id: NodeId) -> Now {
        let offset = self.machines.get(&id).map_or(0, |machine| machine.clock_offset_ms);
        let since_start = i64::try_from(self.now.0 / 1000).unwrap_or(i64::MAX);
        Now { mono: self.now, wall: WallTime(FIRST_WALL_MS + offset + since_start) }
    }

    /// Runs until a time.
    ///
    /// # Errors
    /// If an invariant is violated.
    pub fn run_until(&mut self, until: MonoTime) -> CheckResult {
        while self.step(until)? {}
        self.now = until;
        Ok(())
    }

    /// Processes the next event if it is not later than `until`; returns whether there was one.
    ///
    /// # Errors
    /// If an invariant is violated.
    pub fn step(&mut self, until: MonoTime) -> Result<bool, InvariantViolation> {
        let wake = self.next_wake().filter(|(at, _)| *at <= until);
        let before = wake.map_or(until, |(at, _)| at);
        let interruption = self.interruption.filter(|one| one.event == self.counts.events);
        if let Some((at, event)) = self.queue.pop(before) {
            self.now = at;
            if let Some(Interruption { kind, .. }) = interruption
                && let Some(needs) = self.needs_of(&event)
            {
                self.interrupt(kind, &needs);
            }
            self.process_event(event)?;
        } else if let Some((at, id)) = wake {
            self.now = at;
            if let Some(Interruption { kind, .. }) = interruption {
                self.interrupt(kind, &StepNeeds::Process(id));
            }
            self.wake(id)?;
        } else {
            return Ok(false);
        }
        self.counts.events += 1;
        Ok(true)
    }

    /// What an event needs to be processed.
    fn needs_of(&self, event: &QueuedEvent) -> Option<StepNeeds> {
        Some(match *event {
            QueuedEvent::Arrive { connection, side, .. } => StepNeeds::Link(
                self.net.machine(connection, side.other())?,
                self.net.machine(connection, side)?,
            ),
            QueuedEvent::DiskRoundEnd { machine, .. } => StepNeeds::Disk(machine),
            QueuedEvent::Connect { from: machine, .. }
            | QueuedEvent::Probe { from: machine, .. }
            | QueuedEvent::Input { machine, .. }
            | QueuedEvent::Transmit { machine }
            | QueuedEvent::EndInterruption { machine } => StepNeeds::Process(machine),
        })
    }

    /// The process that is driven next, and when.
    fn next_wake(&self) -> Option<(MonoTime, NodeId)> {
        self.machines.values().filter_map(|machine| Some((machine.wake_at?, machine.id))).min()
    }

    fn wake(&mut self, id: NodeId) -> CheckResult {
        if let Some(machine) = self.machines.get_mut(&id) {
            machine.wake_at = None;
        }
        self.drive(id)
    }

    /// Runs for some time.
    pub fn run_for(&mut self, time: Duration) -> CheckResult {
        self.run_until(self.now + time)
    }

    /// Starts a machine's process. Its disk must be recoverable.
    ///
    /// # Errors
    /// If the process does not start, or an invariant is violated.
    pub fn start(&mut self, id: NodeId) -> CheckResult {
        if self.dead_machines.contains(&id) {
            return Ok(());
        }

        let now = self.clock(id);
        let Some(machine) = self.machines.get_mut(&id) else {
            return Ok(());
        };
        let failed = |error: Box<dyn Error>| {
            InvariantViolation::new("nodes restart after any crash", format!("{id}: {error}"))
        };
        machine.boot();
        machine.clock_rate = self.cluster.clock_rate(id);
        let now = machine.local_time(now);
        let opened =
            machine.open_log(self.cluster.log_config(id)).map_err(|error| failed(error.into()))?;
        let disk = opened.as_ref().map(|(_, found)| (machine.disk.vfs(), &found.recovered));
        let process = self.cluster.new_process(id, disk, &mut self.rng, now);
        machine.process = Some(process.map_err(failed)?);
        if let Some((worker, found)) = opened {
            machine.disk.attach(worker);
            let end = found.recovered.end;
            let notes = found.recovered.notes.len();
            self.note(Some(id), || format!("starts with a log up to {end}, {notes} notes"));
            self.invariants.on_start(id, &found)?;
        }
        self.history.add_to_hash(id.0 as u64);
        self.drive(id)
    }

    /// Adds a line to the trace.
    pub fn note<T: std::fmt::Display>(&mut self, id: Option<NodeId>, text: impl FnOnce() -> T) {
        self.history.note(self.now, id, text);
    }

    fn process_event(&mut self, event: QueuedEvent) -> CheckResult {
        match event {
            QueuedEvent::Connect { from, pid, conn, to } => {
                self.on_connect_request(Socket { machine: from, pid, conn }, &to)
            }
            QueuedEvent::Probe { from, pid, probe, to } => {
                self.on_probe(from, pid, probe, to);
                Ok(())
            }
            QueuedEvent::Arrive { connection, side, event } => {
                self.deliver_event(connection, side, event)
            }
            QueuedEvent::Input { machine, pid, input } => self.send_input(machine, pid, input),
            QueuedEvent::DiskRoundEnd { machine, pid, thread } => {
                self.on_disk_round_end(machine, pid, thread)
            }
            QueuedEvent::Transmit { machine } => {
                self.transmit_segment(machine);
                Ok(())
            }
            QueuedEvent::EndInterruption { machine } => self.end_interruption(machine),
        }
    }

    fn deliver_event(
        &mut self,
        connection: ConnectionId,
        side: ConnectionSide,
        event: NetworkEvent,
    ) -> CheckResult {
        match self.net.deliver(connection, side, event) {
            Delivery::At(Socket { machine, pid, conn }, event) => match event {
                NetworkEvent::Connected => {
                    self.send_input(machine, pid, NodeInput::Connected { conn })
                }
                NetworkEvent::Segment(_) if side == ConnectionSide::Acceptor => Ok(()),
                NetworkEvent::Segment(bytes) => {
                    self.send_input(machine, pid, NodeInput::Receiving { conn, bytes })
                }
                NetworkEvent::Frame(frame) => {
                    if let Some(from) = self.net.machine(connection, side.other()) {
                        // A process that is busy or paused reads the frame when it continues.
                        let busy_until = self.machines.get(&machine).map(|state| state.busy_until);
                        let read_at = self.now.max(busy_until.unwrap_or_default());
                        self.invariants.on_frame_received(machine, from, read_at);
                        if !self.machines.contains_key(&machine) {
                            self.cluster.on_frame_to_cluster(from, conn, frame.clone());
                        }
                    }

                    let hash = hash_bytes(machine.0 as u64, &frame);
                    self.history.add_to_hash(hash ^ self.now.0);
                    self.send_input(machine, pid, NodeInput::Frame { conn, frame })
                }
                NetworkEvent::Closed => {
                    self.net.close(Socket { machine, pid, conn });
                    self.send_input(machine, pid, NodeInput::Closed { conn, by_peer: true })
                }
            },

            Delivery::ClosedSocket(machine, event) => {
                // A machine without that connection resets it. While it is off, TCP sends again.
                if self.machines.get(&machine).is_some_and(|m| m.power == PowerState::On) {
                    self.send(connection, side.other(), NetworkEvent::Closed);
                } else {
                    let event = QueuedEvent::Arrive { connection, side, event };
                    self.queue.schedule_at(self.now + RETRANSMISSION_TIMEOUT, event);
                }
                Ok(())
            }
            Delivery::NotDelivered => Ok(()),
        }
    }

    pub(crate) fn schedule_input(
        &mut self,
        after: Duration,
        machine: NodeId,
        pid: u64,
        input: NodeInput,
    ) {
        self.queue.schedule_at(self.now + after, QueuedEvent::Input { machine, pid, input });
    }

    /// Passes an input to a process, if it is still running.
    ///
    /// # Errors
    /// If an invariant is violated.
    pub fn send_input(&mut self, id: NodeId, pid: u64, input: NodeInput) -> CheckResult {
        let now = self.clock(id);
        if self.history.is_traced()
            && let Some(line) = trace::describe_input(&input)
        {
            self.history.note(self.now, Some(id), || line);
        }
        let Some(machine) = self.machines.get_mut(&id).filter(|m| m.pid == pid) else {
            return Ok(());
        };
        if machine.process.is_none() {
            return Ok(());
        }
        machine.deliver(now, self.timing.costs, input);
        if self.timing.input_wait_max.is_zero() {
            return self.drive(id);
        }
        machine.wake_by(self.now + self.rng.duration(Duration::ZERO, self.timing.input_wait_max));
        Ok(())
    }

    /// Lets a process handle its inputs and timers, and executes its outputs.
    pub(crate) fn drive(&mut self, id: NodeId) -> CheckResult {
        let now = self.clock(id);
        let Some(machine) = self.machines.get_mut(&id) else {
            return Ok(());
        };

        let pid = machine.pid;
        if machine.process.is_some() && machine.busy_until > self.now {
            machine.wake_by(machine.busy_until);
            return Ok(());
        }

        machine.handle_pending_inputs(now, self.timing.costs);
        let busy = machine.drive(now, self.timing.costs);
        let Some(process) = &mut machine.process else {
            return Ok(());
        };

        let mut reported = Vec::new();
        while let Some(event) = process.poll_event() {
            reported.push(event);
        }
        let mut outputs = std::mem::take(&mut self.output_buffer);
        while let Some(output) = process.poll() {
            let last = matches!(output, NodeOutput::Stopped { .. });
            outputs.push(output);
            if last {
                break;
            }
        }

        for output in &outputs {
            if let NodeOutput::Disk(job) = output {
                self.invariants.on_disk_job(id, job)?;
            }
        }
        if let Some(quorum) = process.quorum() {
            let committed = self.invariants.on_inputs_handled(id, quorum, self.now)?;
            if !committed.is_empty() {
                self.cluster.on_commit(committed)?;
            }
        }

        let failed = machine.write_failed && machine.pending_inputs.is_empty();
        let mut stopped = false;
        for event in reported {
            C::on_event(self, id, event)?;
        }

        self.sends_at = self.now + busy;
        for output in outputs.drain(..) {
            if let Some(output) = C::intercept_output(self, id, output) {
                stopped |= self.execute_output(id, pid, output)?;
            }
        }
        self.output_buffer = outputs;
        self.sends_at = self.now;

        if failed && !stopped {
            let detail = format!("{id} continues after a failed write");
            return Err(InvariantViolation::new("a node stops after a failed write", detail));
        }

        C::on_outputs_executed(self, id)?;
        self.schedule_drive(id, pid)
    }

    /// Schedules the next time at which a process is driven.
    fn schedule_drive(&mut self, id: NodeId, pid: u64) -> CheckResult {
        let Some(machine) = self.machines.get_mut(&id).filter(|m| m.pid == pid) else {
            return Ok(());
        };

        let process = machine.process.as_ref();
        let deadline = if machine.pending_inputs.is_empty() {
            let local = process.and_then(|process| process.deadline());
            local.map(|deadline| machine.clock_rate.to_virtual(deadline))
        } else {
            Some(machine.busy_until)
        };
        machine.wake_at = None;
        let Some(deadline) = deadline.map(|deadline| deadline.max(machine.busy_until)) else {
            return Ok(());
        };

        if deadline > self.now {
            machine.iterations_without_progress = 0;
        } else {
            machine.iterations_without_progress += 1;
            if machine.iterations_without_progress > MAX_ITERATIONS_WITHOUT_PROGRESS {
                let detail =
                    format!("{id} has a deadline in the past again and again at {}", self.now.0);
                return Err(InvariantViolation::new("no node loops without progress", detail));
            }
        }

        // Each round takes some time, so an expired deadline is due a moment later.
        machine.wake_by(deadline.max(self.now + Duration::from_micros(5)));
        Ok(())
    }

    /// Executes an output; returns whether the process has stopped.
    fn execute_output(
        &mut self,
        id: NodeId,
        pid: u64,
        output: NodeOutput,
    ) -> Result<bool, InvariantViolation> {
        match output {
            NodeOutput::Connect { conn, to } => {
                let after = self.net.latency(&mut self.rng);
                let event = QueuedEvent::Connect { from: id, pid, conn, to };
                self.queue.schedule_at(self.sends_at + after, event);
            }
            NodeOutput::Probe { probe, to } => {
                let after = self.net.latency(&mut self.rng);
                let event = QueuedEvent::Probe { from: id, pid, probe, to };
                self.queue.schedule_at(self.sends_at + after, event);
            }

            // Simulated connections need no lookup.
            NodeOutput::MonitorHosts { .. } => {}
            // Host names in `.invalid` never have an address (RFC 2606), nor do those with a space.
            // All others have one here.
            NodeOutput::Resolve { lookup, mut hosts } => {
                hosts.retain(|host| !host.ends_with(".invalid") && !host.contains(' '));
                let after = self.net.latency(&mut self.rng);
                self.schedule_input(after, id, pid, NodeInput::Resolved { lookup, hosts });
            }

            NodeOutput::Send { conn, frame } => {
                let from = Socket { machine: id, pid, conn };
                self.send_frame(from, frame)?;
            }
            // The simulated network has no limits for frames.
            NodeOutput::Authenticated { .. }
            | NodeOutput::AllowPipelining { .. }
            | NodeOutput::Throttle { .. } => {}
            NodeOutput::Close { conn } => self.close(Socket { machine: id, pid, conn }),

            // The node sees the result at its next timer, so other inputs can come between.
            NodeOutput::Compute(job) => job.run(),

            NodeOutput::Disk(job) => {
                if self.history.is_traced()
                    && let Some(line) = trace::describe_disk_job(&job)
                {
                    self.note(Some(id), || line);
                }
                if let Some(machine) = self.machines.get_mut(&id)
                    && let Some(thread) = machine.disk.submit(job)
                {
                    self.schedule_disk_round_end(id, thread);
                }
            }

            NodeOutput::Stopped { fault } => {
                self.on_stopped(id, fault)?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Checks an event that all kinds of nodes report.
    ///
    /// # Errors
    /// If it violates an invariant.
    pub fn check_node_event(&mut self, id: NodeId, event: &NodeEvent) -> CheckResult {
        match event {
            NodeEvent::Active { epoch } => {
                self.history.add_to_hash(epoch.0 as u64);
                self.invariants.on_active_controller(id, *epoch)
            }
            NodeEvent::Fault(text) => Err(InvariantViolation::new(
                "no request fails because of a bug",
                format!("{id}: {text}"),
            )),
            NodeEvent::SnapshotWritten { .. } => {
                self.counts.snapshots += 1;
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn send_frame(&mut self, from: Socket, frame: Bytes) -> CheckResult {
        let Some((connection, side)) = self.net.connection_of(from) else {
            self.cluster.on_frame_to_cluster(from.machine, from.conn, frame);
            return Ok(());
        };
        let is_request = side == ConnectionSide::Initiator;
        if self.history.is_traced() {
            let to = self.net.socket(connection, side.other()).map(|socket| socket.machine);
            let line = trace::describe_frame(&frame, is_request, to);
            self.note(Some(from.machine), || line);
        }
        self.invariants.on_frame_sent(from.machine, connection, is_request, &frame)?;
        self.send(connection, side.other(), NetworkEvent::Frame(frame));
        Ok(())
    }

    pub(crate) fn close(&mut self, from: Socket) {
        if let Some((connection, side)) = self.net.connection_of(from) {
            self.send(connection, side.other(), NetworkEvent::Closed);
            self.net.close(from);
        }
    }

    /// Closes the connections of a process that has ended. With `notify_peers`, its kernel closes
    /// them; otherwise the machine has lost power.
    pub(crate) fn close_connections(&mut self, id: NodeId, pid: u64, notify_peers: bool) {
        for socket in self.net.sockets_of(id, pid) {
            if notify_peers {
                self.close(socket);
            } else {
                self.net.close(socket);
            }
        }
    }

    /// A node reported that it has stopped.
    fn on_stopped(&mut self, id: NodeId, fault: Option<NodeFailure>) -> CheckResult {
        let Some(machine) = self.machines.get_mut(&id) else {
            return Ok(());
        };

        machine.process = None;
        let pid = machine.pid;
        let has_fault = machine.disk.has_write_fault();
        machine.disk.close();
        if fault.is_none() && !machine.disk.has_write_fault() {
            machine.shut_down_pid = Some(pid);
        }
        self.close_connections(id, pid, true);

        match fault {
            None => {
                self.counts.shutdowns += 1;
                self.note(Some(id), || "stops");
                Ok(())
            }
            Some(fault) if has_fault => {
                self.note(Some(id), || format!("stops: {fault}"));
                Ok(())
            }
            Some(fault @ NodeFailure::DivergedLog { .. }) if self.invariants.is_raft_exceeded() => {
                self.counts.diverged_logs += 1;
                self.note(Some(id), || format!("stops: {fault}"));
                Ok(())
            }
            Some(fault) => {
                let detail = format!("{id} stops without a disk failure: {fault}");
                Err(InvariantViolation::new("a node stops only after a disk failure", detail))
            }
        }
    }
}
