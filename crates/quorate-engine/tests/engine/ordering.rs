//! Commands with the same ordering key do not overtake a paused command.

use std::convert::Infallible;
use std::time::Duration;

use quorate_engine::{
    CommandError, CommandHandler, CommandId, EarlyReturn, Engine, EngineConfig, EngineOutput,
    MemoryLog, Priority, Proposal, ReplicatedState,
};
use quorate_types::{MonoTime, Offset, Rng, WallTime};

/// Appends a letter to a string in each step. The letter `!` panics.
struct Letters;

struct Command {
    key: Option<u64>,
    letters: &'static str,
}

impl ReplicatedState for Letters {
    type State = String;
    type Record = char;
    type Error = Infallible;

    fn apply(text: &mut String, letter: &char, _: Offset) -> Result<(), Infallible> {
        text.push(*letter);
        Ok(())
    }
}

impl CommandHandler for Letters {
    type Command = Command;
    type Response = ();
    type SoftState = ();
    type Task = ();

    fn new_soft_state(&self, _: &String, _: MonoTime) {}

    fn ordering_key(command: &Command) -> Option<u64> {
        command.key
    }

    fn handle(
        &self,
        proposal: &mut Proposal<'_, Self>,
        command: &Command,
    ) -> Result<(), EarlyReturn> {
        let step = proposal.progress::<usize>().copied().unwrap_or(0);
        let letter = char::from(command.letters.as_bytes()[step]);
        assert_ne!(letter, '!');

        proposal.push(letter)?;
        if step + 1 < command.letters.len() { Err(proposal.pause(step + 1)) } else { Ok(()) }
    }
}

struct Node {
    engine: Engine<Letters>,
    log: MemoryLog<char>,
    now: MonoTime,
    last_id: u64,
}

impl Node {
    fn new(config: EngineConfig) -> Node {
        let engine = Engine::new(Letters, Rng::new(1), config);
        let mut node = Node { engine, log: MemoryLog::default(), now: MonoTime(1), last_id: 0 };
        node.become_leader();
        node
    }

    /// A node whose commands pause after two steps, until those are committed.
    fn with_two_uncommitted_steps(mut config: EngineConfig) -> Node {
        config.max_uncommitted_steps = 2;
        Node::new(config)
    }

    fn become_leader(&mut self) {
        let (epoch, start) = self.log.become_leader();
        self.engine.become_leader(epoch, start);
        self.run();
    }

    fn submit(&mut self, key: Option<u64>, letters: &'static str) {
        self.last_id += 1;
        let expires_at = Some(self.now + Duration::from_secs(1));
        let command = Command { key, letters };
        self.engine.submit(CommandId(self.last_id), Priority::Admin, command, expires_at);
    }

    /// Runs all rounds that are possible without a commit.
    fn run(&mut self) {
        for _ in 0..100 {
            if self.engine.deadline().is_none_or(|deadline| deadline > self.now) {
                return;
            }
            self.engine.process(self.now, WallTime(0), &mut self.log);
        }
        panic!("the engine spins");
    }

    fn commit(&mut self) -> &str {
        self.engine.update_high_watermark(self.log.end());
        self.engine.state()
    }

    fn errors(&mut self) -> Vec<(u64, CommandError)> {
        let mut errors = Vec::new();
        while let Some(output) = self.engine.poll() {
            if let EngineOutput::Response { id, result: Err(error) } = output {
                errors.push((id.0, error));
            }
        }
        errors
    }
}

#[test]
fn a_command_waits_for_the_last_step_of_its_predecessor_but_not_for_the_commit() {
    let mut node = Node::new(EngineConfig::default());
    for (key, letters) in
        [(Some(1), "aaa"), (Some(1), "bb"), (Some(2), "x"), (None, "y"), (Some(1), "c")]
    {
        node.submit(key, letters);
    }
    node.run();
    assert_eq!(node.commit(), "axyaabbc");
    assert_eq!(node.errors(), []);
}

#[test]
fn two_keys_wait_independently() {
    let mut node = Node::new(EngineConfig::default());
    for (key, letters) in [(1, "aaaaa"), (2, "xx"), (1, "b"), (2, "y")] {
        node.submit(Some(key), letters);
    }
    node.run();
    assert_eq!(node.commit(), "axaxyaaab");
}

#[test]
fn a_failed_step_releases_the_commands_behind_it() {
    let mut node = Node::new(EngineConfig::default());
    node.submit(Some(1), "aa!");
    node.submit(Some(1), "b");
    node.run();
    assert_eq!(node.commit(), "aab");
    assert_eq!(node.errors(), [(1, CommandError::Failed)]);
}

#[test]
fn waiting_commands_fill_the_queue_and_can_be_cancelled_or_expire() {
    let mut config = EngineConfig::default();
    config.max_queued_commands = 2;
    let mut node = Node::with_two_uncommitted_steps(config);
    for letters in ["aaa", "b", "c", "d"] {
        node.submit(Some(1), letters);
        node.run();
    }
    node.engine.cancel(|id| id == CommandId(2));

    node.now = node.now + Duration::from_secs(1);
    node.commit();
    node.run();
    assert_eq!(node.commit(), "aaa");
    let errors =
        [(4, CommandError::QueueFull), (2, CommandError::Expired), (3, CommandError::Expired)];
    assert_eq!(node.errors(), errors);
}

#[test]
fn the_end_of_the_leadership_fails_waiting_commands_and_unblocks_their_key() {
    let mut node = Node::with_two_uncommitted_steps(EngineConfig::default());
    node.submit(Some(1), "aaa");
    node.submit(Some(1), "b");
    node.run();
    node.commit();

    node.engine.step_down();
    assert_eq!(node.errors(), [(1, CommandError::OutcomeUnknown), (2, CommandError::NotActive)]);

    node.become_leader();
    node.submit(Some(1), "c");
    node.run();
    assert_eq!(node.commit(), "aac");
}
