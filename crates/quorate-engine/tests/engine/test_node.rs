//! An engine of the lease service over a log that can fail.

use quorate_engine::{
    CommandError, CommandId, Confirmation, Engine, EngineConfig, EngineOutput, Log, LogAppendError,
    MemoryLog, Priority,
};
use quorate_types::{Epoch, MonoTime, NodeId, Offset, Rng, WallTime};

use crate::lease::{Command, LeaseError, LeaseService, Record, Response, Task};

pub type TestOutput = EngineOutput<Response, LeaseError, Task>;

/// A log that counts flushes and can be full or lose the leadership.
#[derive(Default)]
pub struct TestLog {
    pub inner: MemoryLog<Record>,
    pub flushes: usize,
    pub is_full: bool,
    /// `None` confirms at once.
    pub confirmation: Option<Confirmation>,
    /// After this many appends the log loses the leadership.
    pub appends_before_leadership_loss: Option<usize>,
}

impl Log<Record> for TestLog {
    fn node_id(&self) -> NodeId {
        NodeId(1)
    }

    fn end(&self) -> Offset {
        self.inner.end()
    }

    fn confirm_leadership(&mut self) -> Confirmation {
        self.confirmation.unwrap_or(Confirmation::Immediate)
    }

    fn is_full(&self) -> bool {
        self.is_full
    }

    fn append(
        &mut self,
        epoch: Epoch,
        base: Offset,
        batches: &[&[Record]],
    ) -> Result<(), LogAppendError> {
        if self.appends_before_leadership_loss == Some(0) {
            self.inner.become_follower();
        }
        self.inner.append(epoch, base, batches)?;
        self.appends_before_leadership_loss =
            self.appends_before_leadership_loss.map(|appends| appends - 1);
        Ok(())
    }

    fn flush(&mut self, _epoch: Epoch) -> Result<(), LogAppendError> {
        self.flushes += 1;
        match self.inner.is_leader() {
            true => Ok(()),
            false => Err(LogAppendError::NotLeader),
        }
    }

    fn resign(&mut self, epoch: Epoch) {
        self.inner.resign(epoch);
    }
}

pub struct TestNode {
    pub engine: Engine<LeaseService>,
    pub log: TestLog,
    pub now: MonoTime,
    last_id: u64,
}

impl TestNode {
    /// An active leader of epoch 1 whose bootstrap records are committed.
    pub fn active() -> TestNode {
        TestNode::with_config(EngineConfig::default())
    }

    pub fn with_config(config: EngineConfig) -> TestNode {
        let mut node = TestNode {
            engine: Engine::new(LeaseService, Rng::new(1), config),
            log: TestLog::default(),
            now: MonoTime(1_000_000),
            last_id: 0,
        };
        node.become_leader();
        node.process();
        node.commit();
        node.outputs();
        node
    }

    pub fn become_leader(&mut self) {
        let (epoch, start) = self.log.inner.become_leader();
        self.engine.become_leader(epoch, start);
    }

    pub fn submit(&mut self, command: Command) -> CommandId {
        self.submit_with_priority(Priority::Admin, command)
    }

    pub fn submit_with_priority(&mut self, priority: Priority, command: Command) -> CommandId {
        self.last_id += 1;
        let id = CommandId(self.last_id);
        self.engine.submit(id, priority, command, None);
        id
    }

    pub fn process(&mut self) {
        let wall_time = WallTime(self.now.0 as i64);
        self.engine.process(self.now, wall_time, &mut self.log);
    }

    pub fn commit(&mut self) {
        self.engine.update_high_watermark(self.log.inner.end());
    }

    pub fn outputs(&mut self) -> Vec<TestOutput> {
        std::iter::from_fn(|| self.engine.poll()).collect()
    }

    /// The data batches since `from`.
    pub fn appended(&self, from: Offset) -> Vec<Vec<Record>> {
        let batches = self.log.inner.read(from, self.log.inner.end());
        let records = batches.into_iter().map(|batch| batch.records);
        records.filter(|records| !records.is_empty()).collect()
    }

    pub fn end(&self) -> Offset {
        self.log.inner.end()
    }
}

pub fn acquire(name: &str, owner: u32) -> Command {
    Command::Acquire { name: name.to_string(), owner }
}

pub fn acquire_all(count: u32, owner: u32, atomic: bool) -> Command {
    Command::AcquireAll {
        names: (0..count).map(|n| format!("{owner}-{n}")).collect(),
        owner,
        atomic,
    }
}

pub fn look(name: &str) -> Command {
    Command::Look { name: name.to_string() }
}

pub fn granted_record(name: &str, owner: u32) -> Record {
    Record::Granted { name: name.to_string(), owner }
}

pub fn ok(id: CommandId, response: Response) -> TestOutput {
    EngineOutput::Response { id, result: Ok(response) }
}

pub fn rejected(id: CommandId, error: CommandError) -> TestOutput {
    EngineOutput::Response { id, result: Err(error) }
}

pub fn stable(end: i64) -> TestOutput {
    EngineOutput::Stable { end: Offset(end) }
}
