//! A single-node cluster for tests of a controller: every append is committed at once.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::{MonoTime, Offset, Rng, WallTime};

use crate::BackgroundJob;
use crate::command_queue::Priority;
use crate::config::EngineConfig;
use crate::controller::CommandHandler;
use crate::engine::Engine;
use crate::memory_log::MemoryLog;
use crate::output::{CommandError, CommandId, EngineError, EngineOutput};

/// An active [`Engine`] over a [`MemoryLog`] whose appends are committed at once. It also runs
/// each [`BackgroundJob`] at once. Needs the feature `test-util`.
///
/// ```
/// # use quorate_engine::{CommandHandler, EarlyReturn, Proposal, SingleNode, ReplicatedState};
/// # use quorate_types::{MonoTime, Offset};
/// # use std::convert::Infallible;
/// # use std::time::Duration;
/// # struct Ticker;
/// # impl ReplicatedState for Ticker {
/// #     type State = u64;
/// #     type Record = u64;
/// #     type Error = Infallible;
/// #     fn apply(sum: &mut u64, more: &u64, _: Offset) -> Result<(), Infallible> {
/// #         *sum += more;
/// #         Ok(())
/// #     }
/// # }
/// # impl CommandHandler for Ticker {
/// #     type Command = u64;
/// #     type Response = u64;
/// #     type SoftState = MonoTime;
/// #     type Task = ();
/// #     fn new_soft_state(&self, _: &u64, now: MonoTime) -> MonoTime { now }
/// #     fn handle(
/// #         &self,
/// #         proposal: &mut Proposal<'_, Self>,
/// #         more: &u64,
/// #     ) -> Result<u64, EarlyReturn> {
/// #         proposal.push(*more)?;
/// #         Ok(*proposal.state())
/// #     }
/// #     fn tasks(&self) -> Vec<((), Duration)> { vec![((), Duration::from_secs(1))] }
/// #     fn run_task(
/// #         &self,
/// #         proposal: &mut Proposal<'_, Self>,
/// #         _: (),
/// #     ) -> Result<Option<Duration>, EarlyReturn> {
/// #         proposal.push(1)?;
/// #         Ok(Some(Duration::from_secs(1)))
/// #     }
/// # }
/// // `Ticker` adds up its commands, and one more each second.
/// let mut node = SingleNode::new(Ticker, 7);
/// assert_eq!(node.execute(10), Ok(10));
/// node.advance_time(Duration::from_secs(3));
/// assert_eq!(*node.state(), 13);
/// assert_eq!(node.records_from(Offset(3)), [(Offset(3), 1), (Offset(4), 1)]);
///
/// node.fail_over(); // the state stays, the soft state is new
/// assert_eq!((*node.state(), *node.soft_state()), (13, node.now()));
/// ```
pub struct SingleNode<C: CommandHandler> {
    engine: Engine<C>,
    config: EngineConfig,
    /// The source of the seeds of later engines.
    rng: Rng,
    log: MemoryLog<C::Record>,
    now: MonoTime,
    wall_time: WallTime,
    last_id: u64,
    /// Responses that were not taken yet.
    responses: BTreeMap<CommandId, Result<C::Response, CommandError>>,
    errors: Vec<EngineError<C::Error, C::Task>>,
    /// `None` while jobs run at once.
    held_jobs: Option<Vec<BackgroundJob>>,
}

impl<C: CommandHandler> SingleNode<C> {
    /// Starts a leader on an empty log, and runs the controller's bootstrap.
    ///
    /// The monotonic time starts at one hour, so that tests can subtract from it.
    pub fn new(controller: C, seed: u64) -> SingleNode<C> {
        SingleNode::with_config(controller, seed, EngineConfig::default())
    }

    /// Like [`new`](Self::new), with other limits for the engine.
    pub fn with_config(controller: C, seed: u64, config: EngineConfig) -> SingleNode<C> {
        let mut node = SingleNode {
            engine: Engine::new(controller, Rng::new(seed), config.clone()),
            config,
            rng: Rng::new(!seed),
            log: MemoryLog::new(),
            now: MonoTime::ZERO + Duration::from_secs(3600),
            wall_time: WallTime(1_700_000_000_000),
            last_id: 0,
            responses: BTreeMap::new(),
            errors: Vec::new(),
            held_jobs: None,
        };
        node.become_leader();
        node
    }

    /// Executes a command and returns its response.
    ///
    /// # Errors
    /// When the engine rejected it.
    pub fn execute(&mut self, command: C::Command) -> Result<C::Response, CommandError> {
        self.execute_with_round_limit(command, usize::MAX)
            .unwrap_or(Err(CommandError::OutcomeUnknown))
    }

    /// Executes a command in at most `rounds_max` rounds. Returns `None` if there are more.
    pub(crate) fn execute_with_round_limit(
        &mut self,
        command: C::Command,
        rounds_max: usize,
    ) -> Option<Result<C::Response, CommandError>> {
        let id = self.submit(command, None);
        for _ in 0..rounds_max {
            if self.responses.contains_key(&id) || !self.is_busy() {
                // There is no response yet if the command left a transaction open.
                let response = self.take_response(id);
                return Some(response.unwrap_or(Err(CommandError::OutcomeUnknown)));
            }
            self.process();
        }
        None
    }

    /// Executes a command while the log refuses all batches as too large. Due tasks run before.
    #[cfg(feature = "conformance")]
    pub(crate) fn execute_as_too_large(
        &mut self,
        command: C::Command,
        rounds_max: usize,
    ) -> Option<Result<C::Response, CommandError>> {
        self.advance_time_with_round_limit(Duration::ZERO, rounds_max);

        // No batch fits a limit of zero records.
        let max_batch_records = std::mem::take(&mut self.log.max_batch_records);
        let response = self.execute_with_round_limit(command, rounds_max);
        self.log.max_batch_records = max_batch_records;
        response
    }

    /// Lets a command expire in the queue.
    #[cfg(feature = "conformance")]
    pub(crate) fn expire_command(&mut self, command: C::Command) {
        let id = self.submit(command, Some(self.now));
        self.process();
        self.take_response(id);
    }

    /// Starts a command and runs one round. A command with more steps continues with every
    /// following call of [`advance_time`](Self::advance_time),
    /// [`start_command`](Self::start_command) and [`execute`](Self::execute).
    pub fn start_command(&mut self, command: C::Command) -> CommandId {
        let id = self.submit(command, None);
        self.process();
        id
    }

    /// Removes the response to a started command, if there is one.
    pub fn take_response(&mut self, id: CommandId) -> Option<Result<C::Response, CommandError>> {
        self.responses.remove(&id)
    }

    fn submit(&mut self, command: C::Command, expires_at: Option<MonoTime>) -> CommandId {
        self.last_id += 1;
        let id = CommandId(self.last_id);
        self.engine.submit(id, Priority::Admin, command, expires_at);
        id
    }

    /// Advances both clocks and runs the tasks that become due, each at its time.
    pub fn advance_time(&mut self, time: Duration) {
        self.advance_time_with_round_limit(time, usize::MAX);
    }

    /// Advances the time in at most `rounds_max` rounds. Returns whether those rounds were enough.
    pub(crate) fn advance_time_with_round_limit(
        &mut self,
        time: Duration,
        rounds_max: usize,
    ) -> bool {
        let until = self.now + time;
        for _ in 0..rounds_max {
            let Some(due) = self.engine.deadline().filter(|due| *due <= until) else {
                self.set_time(until);
                return true;
            };

            self.set_time(due.max(self.now));
            self.process();
        }
        false
    }

    /// Advances both clocks without running anything, like a process that gets no CPU time.
    pub fn stall(&mut self, time: Duration) {
        self.set_time(self.now + time);
    }

    /// Elects the same node again with new soft state, as if another node had led in between.
    pub fn fail_over(&mut self) {
        self.engine.step_down();
        self.log.become_follower();
        self.become_leader();
    }

    /// Elects another controller, which first applies the whole log.
    pub fn fail_over_to(&mut self, controller: C) {
        self.engine = Engine::new(controller, self.rng.fork(), self.config.clone());
        self.log.become_follower();
        self.become_leader();
    }

    /// The records from `from` on, each with its offset.
    pub fn records_from(&self, from: Offset) -> Vec<(Offset, C::Record)> {
        let mut records = Vec::new();
        for batch in self.log.read(Offset::ZERO, self.log.end()) {
            let offsets = (batch.base.0..).map(Offset);
            records.extend(offsets.zip(batch.records));
        }

        records.retain(|(offset, _)| *offset >= from);
        records
    }

    /// The offset after the last record.
    pub fn end(&self) -> Offset {
        self.log.end()
    }

    /// The state after every command so far.
    pub fn state(&self) -> &C::State {
        self.engine.state()
    }

    /// The leader's soft state.
    ///
    /// # Panics
    /// When the leader has resigned after an error.
    pub fn soft_state(&self) -> &C::SoftState {
        self.engine.soft_state().expect("the node leads")
    }

    /// Mutable access to the leader's soft state.
    ///
    /// # Panics
    /// When the leader has resigned after an error.
    pub fn soft_state_mut(&mut self) -> &mut C::SoftState {
        self.engine.soft_state_mut().expect("the node leads")
    }

    /// The monotonic time.
    pub fn now(&self) -> MonoTime {
        self.now
    }

    /// The wall-clock time.
    pub fn wall_time(&self) -> WallTime {
        self.wall_time
    }

    /// The errors so far.
    pub fn errors(&self) -> &[EngineError<C::Error, C::Task>] {
        &self.errors
    }

    /// The log.
    pub fn log(&self) -> &MemoryLog<C::Record> {
        &self.log
    }

    /// The log, to change its limit or its voters.
    pub fn log_mut(&mut self) -> &mut MemoryLog<C::Record> {
        &mut self.log
    }

    /// From the first call on, jobs are added to the returned list instead of being run. A test can
    /// then delay or drop them.
    pub fn hold_jobs(&mut self) -> &mut Vec<BackgroundJob> {
        self.held_jobs.get_or_insert_default()
    }

    fn become_leader(&mut self) {
        let (epoch, start) = self.log.become_leader();
        let from = self.engine.next_apply_offset().unwrap_or(self.log.end());
        self.engine.apply_committed(&self.log.read(from, self.log.end()));

        self.engine.become_leader(epoch, start);
        self.process();
    }

    /// Whether the engine has something to do at once.
    fn is_busy(&self) -> bool {
        self.engine.deadline() == Some(MonoTime::ZERO)
    }

    /// Runs one round and commits what it appended.
    fn process(&mut self) {
        self.log.wall_time = self.wall_time;
        self.engine.process(self.now, self.wall_time, &mut self.log);
        self.engine.update_high_watermark(self.log.end());

        while let Some(output) = self.engine.poll() {
            match output {
                EngineOutput::Response { id, result } => {
                    self.responses.insert(id, result);
                }
                EngineOutput::Error(error) => self.errors.push(error),
                EngineOutput::Job(job) => match &mut self.held_jobs {
                    Some(held) => held.push(job),
                    None => job.run(),
                },
                _ => {}
            }
        }
    }

    fn set_time(&mut self, now: MonoTime) {
        let passed = now.since(self.now).as_millis();
        self.wall_time.0 += i64::try_from(passed).unwrap_or(0);
        self.now = now;
    }
}
