//! One more fault at a chosen event of a history.
//!
//! A history is the same until that event, so repeating it with an interruption at each of its
//! events covers every moment at which a process can end, and every event that can be late.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use quorate_types::NodeId;

use crate::cluster::SimulatedCluster;
use crate::disk::DiskHealth;
use crate::faults::CrashKind;
use crate::machine::MachineRole;
use crate::queue::QueuedEvent;
use crate::simulation::Simulation;
use crate::violation::CheckResult;

/// A fault at a chosen event. As text it is `EVENT:KIND`, such as `1200:late`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Interruption {
    /// The number of events before the fault.
    pub event: u64,
    /// The fault.
    pub kind: InterruptionKind,
}

/// The fault of an [`Interruption`]. It ends after a random time of up to two fetch timeouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InterruptionKind {
    /// The process that would handle the event is killed.
    Kill,
    /// The machine that would handle the event loses power.
    PowerLoss,
    /// The event is late, and so is everything that waits behind it: on the same link, the same
    /// disk or in the same process.
    Late,
}

impl InterruptionKind {
    /// All kinds.
    pub const ALL: [InterruptionKind; 3] =
        [InterruptionKind::Kill, InterruptionKind::PowerLoss, InterruptionKind::Late];

    fn name(self) -> &'static str {
        match self {
            InterruptionKind::Kill => "kill",
            InterruptionKind::PowerLoss => "power-loss",
            InterruptionKind::Late => "late",
        }
    }
}

impl fmt::Display for Interruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.event, self.kind.name())
    }
}

/// A text that is not an [`Interruption`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not the number of an event with `:kill`, `:power-loss` or `:late`")]
pub struct ParseInterruptionError(String);

impl FromStr for Interruption {
    type Err = ParseInterruptionError;

    fn from_str(text: &str) -> Result<Interruption, ParseInterruptionError> {
        let parsed = text.split_once(':').and_then(|(event, name)| {
            let kind = InterruptionKind::ALL.into_iter().find(|kind| kind.name() == name)?;
            Some(Interruption { event: event.parse().ok()?, kind })
        });
        parsed.ok_or_else(|| ParseInterruptionError(text.to_owned()))
    }
}

/// What the next step of a simulation needs. If it is late, the step is too.
pub(crate) enum StepNeeds {
    /// A link, from one machine to another.
    Link(NodeId, NodeId),
    /// The disk of a machine.
    Disk(NodeId),
    /// The process of a machine.
    Process(NodeId),
}

impl<C: SimulatedCluster> Simulation<C> {
    /// Interrupts the next step.
    pub(crate) fn interrupt(&mut self, kind: InterruptionKind, needs: &StepNeeds) {
        let (StepNeeds::Link(_, id) | StepNeeds::Disk(id) | StepNeeds::Process(id)) = *needs;
        let Some(machine) = self.machines.get_mut(&id) else {
            return;
        };
        if machine.role == MachineRole::Client {
            return;
        }
        let longest = self.cluster.fetch_timeout() * 2;
        let ends_at = self.now + self.rng.duration(Duration::from_millis(1), longest);
        match (kind, needs) {
            (InterruptionKind::Kill, _) => self.crash(id, CrashKind::Killed),
            (InterruptionKind::PowerLoss, _) => self.crash(id, CrashKind::PowerLoss),
            (InterruptionKind::Late, StepNeeds::Link(from, to)) => self.net.block(*from, *to),
            (InterruptionKind::Late, StepNeeds::Disk(_)) => {
                self.set_disk_health(id, DiskHealth::Hanging);
            }
            (InterruptionKind::Late, StepNeeds::Process(_)) => machine.busy_until = ends_at,
        }
        self.note(Some(id), || format!("is interrupted: {}", kind.name()));
        self.queue.schedule_at(ends_at, QueuedEvent::EndInterruption { machine: id });
    }

    pub(crate) fn end_interruption(&mut self, id: NodeId) -> CheckResult {
        if self.interruption.is_none() {
            return Ok(()); // All faults have been healed meanwhile.
        }
        self.heal_network();
        self.set_disk_health(id, DiskHealth::Good);
        self.start_if_stopped(id)
    }
}
