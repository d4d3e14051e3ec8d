//! Tests a service in a simulated cluster with faults.
//!
//! A run has three nodes, three clients, and random faults: crashes, power failures that lose
//! unsynced data, blocked and slow networks, hanging and emptied disks, and clocks that jump. The
//! nodes begin with empty directories and run the same code as in production, in virtual time, so a
//! run takes milliseconds and a seed always leads to the same run.
//!
//! The service is its own specification. After a run these properties hold:
//! - There is one order of the requests that explains every response (linearizability): each
//!   response is the one that [`StateMachine::handle`] returns for the state at its place in the
//!   log, and a request comes after all requests that were acknowledged before it was sent.
//! - A request that was retried took effect once.
//! - Every [`read`](crate::RunningService::read) returned the state at its place in the log, with
//!   all changes that were acknowledged before.
//! - After the faults all requests get a response, and all nodes are voters and have the same
//!   state.
//! - The service did not panic, and the [`invariant`](Simulation::invariant) held for every change
//!   and every tick.
//! - The [`snapshot`](StateMachine::snapshot) of the state after every change leads to an equal
//!   state.
//! - What must hold [`eventually`](Simulation::eventually) did so in time.
//!
//! States are compared and printed, so they need `PartialEq` and `Debug`.
//!
//! A failing run is repeated with fewer faults as long as it still fails. The [`Failure`] shows its
//! history, in which `-->` marks the failing step.

mod clients;
mod cluster;
mod history;
mod linearizability;
mod model;
mod state_checks;
#[cfg(test)]
mod tests;
mod world;

use std::error::Error;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

pub use quorate_types::Rng;

use self::history::{FAILING_STEP_MARK, FailedStep};
use self::model::Model;
use self::world::World;
use crate::state_machine::StateMachine;

/// The number of faults in a run.
const FAULTS_PER_RUN: usize = 8;

type NewService<S> = Box<dyn Fn() -> S>;
type NewRequest<S> =
    Box<dyn Fn(&mut Rng, &<S as StateMachine>::State) -> <S as StateMachine>::Request>;
type Invariant<S> = Box<dyn Fn(&Step<'_, S>) -> Result<(), Box<dyn Error>>>;
type Condition<S> = Box<dyn Fn(&<S as StateMachine>::State) -> Result<(), Box<dyn Error>>>;

/// A condition that must hold some time after the last request and fault.
struct Eventually<S: StateMachine> {
    within: Duration,
    condition: Condition<S>,
}

/// A simulation of a service; see the [module](self).
pub struct Simulation<S: StateMachine> {
    new_service: NewService<S>,
    new_request: NewRequest<S>,
    invariants: Vec<Invariant<S>>,
    conditions: Vec<Eventually<S>>,
    seeds: Range<u64>,
}

/// A committed request that has pushed records, or a [`tick`](StateMachine::tick) with or without
/// records.
#[non_exhaustive]
pub struct Step<'a, S: StateMachine> {
    /// The state before the step.
    pub before: &'a S::State,
    /// The state after the step.
    pub after: &'a S::State,
    /// The request, or `None` for a tick.
    pub request: Option<&'a S::Request>,
    /// The leader's clock, as [`Changes::now_ms`](crate::Changes::now_ms) returned it.
    pub now_ms: i64,
}

/// What the runs without a failure have covered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Summary {
    /// The number of runs.
    pub runs: usize,
    /// The number of requests and reads with a response.
    pub responses: usize,
    /// The number of epochs that had a leader.
    pub leaders: usize,
}

/// A run in which a property did not hold. The output of `Debug` is made for people, because
/// `unwrap` prints it.
#[non_exhaustive]
pub struct Failure {
    /// The seed of the run.
    pub seed: u64,
    /// The property that did not hold.
    pub violation: String,
    /// What happened in the run. The line of the failing step begins with `-->`.
    pub history: Vec<String>,
}

impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}: {}", self.seed, self.violation)?;
        if !self.history.is_empty() {
            writeln!(f, "the history, in which {FAILING_STEP_MARK} marks the failing step:")?;
        }
        self.history.iter().try_for_each(|line| writeln!(f, "{line}"))
    }
}

impl std::error::Error for Failure {}

/// A fault, and how long it lasts.
#[derive(Debug, Clone, Copy)]
struct Fault {
    kind: FaultKind,
    /// The node, from 1 to 3.
    node: i32,
    duration: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FaultKind {
    /// The process is killed.
    Kill,
    /// The machine loses power, and its disk what was not synced.
    PowerFailure,
    /// The network delivers nothing to and from the node.
    Isolate,
    /// The network delivers nothing from the node.
    BlockSending,
    /// The network is ten times as slow.
    SlowNetwork,
    /// No write of the node ends.
    HangingDisk,
    /// The node is killed, and starts again with an empty directory.
    EmptiedDisk,
    /// The clock of the node jumps by up to a minute. It stays there.
    ClockJump,
}

impl Fault {
    fn random(rng: &mut Rng) -> Fault {
        let kinds = [
            FaultKind::Kill,
            FaultKind::PowerFailure,
            FaultKind::Isolate,
            FaultKind::BlockSending,
            FaultKind::SlowNetwork,
            FaultKind::HangingDisk,
            FaultKind::EmptiedDisk,
            FaultKind::ClockJump,
        ];
        Fault {
            kind: kinds[rng.index(kinds.len())],
            node: 1 + rng.index(3) as i32,
            duration: rng.duration(Duration::from_millis(10), Duration::from_secs(5)),
        }
    }
}

/// A simulation that has no requests yet.
pub struct SimulationBuilder<S: StateMachine>(NewService<S>);

impl<S: StateMachine> SimulationBuilder<S> {
    /// Creates the requests of the clients. By default there are 100 runs without an
    /// [`invariant`](Simulation::invariant).
    pub fn requests(self, new_request: impl Fn(&mut Rng) -> S::Request + 'static) -> Simulation<S> {
        self.requests_from_state(move |rng, _| new_request(rng))
    }

    /// Like [`requests`](Self::requests), for requests that refer to the state, such as to ids that
    /// the service has assigned. The generator receives the committed state. Other requests may
    /// change the state before the generated request is handled.
    pub fn requests_from_state(
        self,
        new_request: impl Fn(&mut Rng, &S::State) -> S::Request + 'static,
    ) -> Simulation<S> {
        Simulation {
            new_service: self.0,
            new_request: Box::new(new_request),
            invariants: Vec::new(),
            conditions: Vec::new(),
            seeds: 0..100,
        }
    }
}

impl<S: StateMachine<State: PartialEq + fmt::Debug>> Simulation<S> {
    /// A simulation of the service that `new_service` creates for each node.
    pub fn of(new_service: impl Fn() -> S + 'static) -> SimulationBuilder<S> {
        SimulationBuilder(Box::new(new_service))
    }

    /// Adds a check of every [`Step`]: of the requests that have pushed records, and of all ticks.
    /// Return an error or panic to fail the run.
    #[must_use]
    pub fn invariant(
        mut self,
        invariant: impl Fn(&Step<'_, S>) -> Result<(), Box<dyn Error>> + 'static,
    ) -> Self {
        self.invariants.push(Box::new(invariant));
        self
    }

    /// Adds a condition that the committed state must reach without further requests, for example
    /// that all leases have expired. The run fails unless the condition returns `Ok` at least once
    /// `within` this virtual time.
    ///
    /// The time begins when all requests and faults have ended and the nodes have recovered. All
    /// clocks are then set to the clock that was furthest ahead, so `within` need not allow for
    /// clocks that have jumped.
    #[must_use]
    pub fn eventually(
        mut self,
        within: Duration,
        condition: impl Fn(&S::State) -> Result<(), Box<dyn Error>> + 'static,
    ) -> Self {
        self.conditions.push(Eventually { within, condition: Box::new(condition) });
        self
    }

    /// The seeds, one for each run.
    #[must_use]
    pub fn seeds(self, seeds: Range<u64>) -> Self {
        Simulation { seeds, ..self }
    }

    /// Runs the simulation until a run fails.
    ///
    /// # Errors
    /// The failed run, with as few faults as possible.
    pub fn run(&self) -> Result<Summary, Box<Failure>> {
        let mut summary = Summary::default();
        for seed in self.seeds.clone() {
            let mut rng = Rng::new(seed);
            let faults: Vec<Fault> = (0..FAULTS_PER_RUN).map(|_| Fault::random(&mut rng)).collect();
            match self.run_seed(seed, &faults, false) {
                Ok(run) => {
                    summary.runs += 1;
                    summary.responses += run.responses;
                    summary.leaders += run.leaders;
                }
                Err(_) => return Err(self.shrink(seed, faults)),
            }
        }
        Ok(summary)
    }

    /// Removes faults as long as the run fails.
    fn shrink(&self, seed: u64, mut faults: Vec<Fault>) -> Box<Failure> {
        let mut index = 0;
        while index < faults.len() {
            let removed = faults.remove(index);
            if self.run_seed(seed, &faults, false).is_ok() {
                faults.insert(index, removed);
                index += 1;
            }
        }
        match self.run_seed(seed, &faults, true) {
            Err(failure) => failure,
            Ok(_) => Box::new(Failure {
                seed,
                violation: "the run failed, but not when it was repeated: the service depends on \
                            something other than its state, requests and time"
                    .to_owned(),
                history: Vec::new(),
            }),
        }
    }

    fn run_seed(
        &self,
        seed: u64,
        faults: &[Fault],
        is_traced: bool,
    ) -> Result<Summary, Box<Failure>> {
        let mut world = World::new(&self.new_service, &self.new_request, seed, is_traced);
        let completed =
            world.run(faults).and_then(|()| world.run_until_conditions_hold(&self.conditions));
        match self.check_run(&world, completed) {
            Ok(()) => Ok(world.summary()),
            Err(failed) => {
                let history = world.into_history(&failed);
                Err(Box::new(Failure { seed, violation: failed.violation, history }))
            }
        }
    }

    /// Checks a run, which may have ended early. A wrong step is reported first, because it may
    /// have caused the rest.
    fn check_run(
        &self,
        world: &World<'_, S>,
        completed: Result<(), String>,
    ) -> Result<(), FailedStep> {
        let at_end = |violation| world.failure_at_end(violation);
        let model = Model::replay(world).map_err(at_end)?;
        state_checks::check_steps(world, &model, &self.invariants)?;
        completed.map_err(at_end)?;
        linearizability::check_operations(world, &model)?;
        state_checks::check_nodes(world, &model).map_err(at_end)
    }
}
