//! A machine: its disk, its clock, and its process if one is running.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::disk::DiskWorker;
use quorate_node::io::{NodeInput, Now};
use quorate_node::recovery::RecoveryMargins;
use quorate_protocol::batch::BatchView;
use quorate_storage::{LogConfig, MetadataLog, RecoveredState};
use quorate_types::{MonoTime, NodeId};

use crate::cluster::Process;
use crate::cpu_costs::CpuCosts;
use crate::disk::SimDisk;
use crate::reference_log::LogReadError;

/// The log directory of every machine.
pub const DIRECTORY: &str = "/data";

/// How long the runtime handles inputs before it drives a node.
const MAX_ROUND_TIME: Duration = Duration::from_millis(5);

/// What a machine runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MachineRole {
    /// A replica that can vote. It syncs its log before it reports records as durable.
    Controller,
    /// A replica that cannot vote. It syncs its log when it is idle.
    Observer,
    /// A client, which has no log.
    Client,
}

/// Whether a machine is on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PowerState {
    /// It responds on the network, at least with a reset.
    On,
    /// It does not respond.
    Off,
}

/// The speed of a monotonic clock, in thousandths of the speed of the virtual time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockRate(pub u64);

impl ClockRate {
    /// That of a clock that shows the virtual time.
    pub const EXACT: ClockRate = ClockRate(1000);

    /// What the clock shows at a virtual time.
    pub fn to_local(self, time: MonoTime) -> MonoTime {
        MonoTime(time.0.saturating_mul(self.0) / ClockRate::EXACT.0)
    }

    /// The first virtual time at which the clock shows at least `local`.
    pub fn to_virtual(self, local: MonoTime) -> MonoTime {
        let time = (u128::from(local.0) * u128::from(ClockRate::EXACT.0)).div_ceil(self.0.into());
        MonoTime(time.try_into().unwrap_or(u64::MAX))
    }
}

/// A machine.
pub struct Machine<P> {
    /// Its id, which is also that of its node.
    pub id: NodeId,
    /// What it runs.
    pub role: MachineRole,
    /// Whether it is on.
    pub power: PowerState,
    /// The id of the current or last process.
    pub pid: u64,
    /// The id of the last process that has shut down, with a working disk.
    pub shut_down_pid: Option<u64>,
    /// The running process.
    pub process: Option<P>,
    /// Until when the process is busy and handles no inputs.
    pub busy_until: MonoTime,
    /// The inputs that arrived meanwhile.
    pub pending_inputs: VecDeque<NodeInput>,
    /// The CPU time for the inputs since the process was last driven.
    pub input_cpu_time: Duration,
    /// When the process is driven next.
    pub wake_at: Option<MonoTime>,
    /// How often the process was driven at the current time.
    pub iterations_without_progress: u32,
    /// Whether a write of this process failed.
    pub write_failed: bool,
    /// How far its wall clock is ahead of the others, in milliseconds.
    pub clock_offset_ms: i64,
    /// The speed of the monotonic clock that its process sees. All times in this struct are
    /// virtual.
    pub clock_rate: ClockRate,
    /// Its disk.
    pub disk: SimDisk,
}

/// The state that a process found on its disk.
pub struct StateOnDisk {
    /// The recovered state of the log.
    pub recovered: RecoveredState,
    /// The batches of the log.
    pub batches: Vec<Bytes>,
}

/// The host name of a machine.
pub fn host_name(id: NodeId) -> String {
    format!("m{id}")
}

/// The machine with that host name.
pub fn machine_of_host(host: &str) -> Option<NodeId> {
    host.strip_prefix('m')?.parse().ok().map(NodeId)
}

impl<P: Process> Machine<P> {
    /// A machine with an empty disk and without a process.
    pub fn new(id: NodeId, role: MachineRole) -> Machine<P> {
        Machine {
            id,
            role,
            power: PowerState::On,
            pid: 0,
            shut_down_pid: None,
            process: None,
            busy_until: MonoTime::ZERO,
            pending_inputs: VecDeque::new(),
            input_cpu_time: Duration::ZERO,
            wake_at: None,
            iterations_without_progress: 0,
            write_failed: false,
            clock_offset_ms: 0,
            clock_rate: ClockRate::EXACT,
            disk: SimDisk::default(),
        }
    }

    /// Turns the machine on for a new process.
    pub fn boot(&mut self) {
        self.pid += 1;
        self.busy_until = MonoTime::ZERO;
        self.pending_inputs.clear();
        self.input_cpu_time = Duration::ZERO;
        self.wake_at = None;
        self.write_failed = false;
        self.power = PowerState::On;
    }

    /// Opens the log on the disk. Clients have none.
    ///
    /// # Errors
    /// If the disk cannot be recovered.
    pub fn open_log(
        &self,
        config: LogConfig,
    ) -> Result<Option<(DiskWorker, StateOnDisk)>, LogReadError> {
        if self.role == MachineRole::Client {
            return Ok(None);
        }

        let vfs = Arc::new(self.disk.vfs().clone());
        let (log, recovered) = MetadataLog::open(vfs, Path::new(DIRECTORY), config)?;

        let reader = log.reader();
        let mut batches: Vec<BatchView> = Vec::new();
        loop {
            let from = batches.last().map_or(reader.start(), BatchView::end_offset);
            if from >= reader.end() {
                break;
            }
            let more = reader.read(from, 1 << 20)?;
            if more.is_empty() {
                return Err(LogReadError::NoBatch(from));
            }
            batches.extend(more);
        }

        let batches = batches.into_iter().map(BatchView::into_bytes).collect();
        let worker = match self.role {
            MachineRole::Controller => DiskWorker::new(log),
            _ => DiskWorker::for_observer(log),
        };
        Ok(Some((worker, StateOnDisk { recovered, batches })))
    }

    /// The time that its process sees.
    pub fn local_time(&self, now: Now) -> Now {
        Now { mono: self.clock_rate.to_local(now.mono), ..now }
    }

    /// Drives the process at that time, unless it is driven earlier.
    pub fn wake_by(&mut self, at: MonoTime) {
        self.wake_at = Some(self.wake_at.map_or(at, |planned| planned.min(at)));
    }

    /// Passes an input to the process, or queues it if the process is busy.
    pub fn deliver(&mut self, now: Now, costs: CpuCosts, input: NodeInput) {
        self.pending_inputs.push_back(input);
        if self.busy_until <= now.mono {
            self.handle_pending_inputs(now, costs);
        }
    }

    /// Passes queued inputs to the process, as many as the runtime handles before it drives a node.
    pub fn handle_pending_inputs(&mut self, now: Now, costs: CpuCosts) {
        let now = self.local_time(now);
        let Some(process) = &mut self.process else {
            return;
        };
        while self.input_cpu_time < MAX_ROUND_TIME
            && let Some(input) = self.pending_inputs.pop_front()
        {
            if let NodeInput::Frame { .. } = input {
                self.input_cpu_time += costs.per_frame;
            }
            process.handle(now, input);
        }
    }

    /// Drives the process; returns how long it is busy.
    pub fn drive(&mut self, now: Now, costs: CpuCosts) -> Duration {
        let local_now = self.local_time(now);
        let Some(process) = &mut self.process else {
            return Duration::ZERO;
        };
        let before = process.handled_record_count();
        process.drive(local_now);

        // The count follows the offsets, and a recovery skips offsets that have no records.
        let count = process.handled_record_count() - before;
        let has_skipped = count >= RecoveryMargins::MIN.offsets;
        let records = if has_skipped { 0 } else { u32::try_from(count).unwrap_or(0) };
        let busy = std::mem::take(&mut self.input_cpu_time) + costs.per_record * records;
        self.busy_until = now.mono + busy;
        busy
    }
}
