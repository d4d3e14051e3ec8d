//! Random histories of a lease service on three nodes: commands, rounds, commits, elections that
//! lose uncommitted records, control batches, snapshots.
//!
//! After each step, the stable state of every node equals the state that a second, simple reader of
//! the log finds. Each granted lease stays in the log, no rejected one is ever there, and no
//! response depends on a record that is not stable.

use std::collections::BTreeMap;
use std::time::Duration;

use proptest::prelude::*;
use quorate_engine::{
    CommandError, CommandId, DecodedBatch, Engine, EngineConfig, EngineError, EngineOutput,
    MemoryLog, Priority, StateSnapshot,
};
use quorate_types::{Epoch, MonoTime, Offset, Rng, WallTime};

use crate::lease::{Command, LeaseService, Leases, Record, Response};

const NODES: usize = 3;

#[derive(Debug, Clone)]
enum Step {
    Submit {
        node: usize,
        name: u8,
        kind: u8,
    },
    Process(usize),
    AdvanceTime(u64),
    /// Commits up to a batch end, at this share of the uncommitted batches.
    Commit(u8),
    /// Reports the high watermark to a node.
    ReportCommit(usize),
    /// Elects a node whose log keeps this share of the uncommitted records.
    Elect {
        node: usize,
        keep: u8,
    },
    /// Reports to a node that it does not lead, if that is true.
    LoseLeadership(usize),
    Control,
    /// Takes a snapshot on one node and installs it on another.
    Snapshot {
        from: usize,
        to: usize,
    },
}

/// Stands for the current leader in a step.
const CURRENT_LEADER: usize = NODES;

fn any_step() -> impl Strategy<Value = Step> {
    let node = prop_oneof![3 => Just(CURRENT_LEADER), 1 => 0..NODES];
    prop_oneof![
        8 => (node.clone(), 0..4u8, any::<u8>())
            .prop_map(|(node, name, kind)| Step::Submit { node, name, kind }),
        8 => node.clone().prop_map(Step::Process),
        2 => (1..4000u64).prop_map(Step::AdvanceTime),
        5 => any::<u8>().prop_map(Step::Commit),
        6 => node.clone().prop_map(Step::ReportCommit),
        2 => (node.clone(), any::<u8>()).prop_map(|(node, keep)| Step::Elect { node, keep }),
        1 => node.clone().prop_map(Step::LoseLeadership),
        2 => Just(Step::Control),
        1 => (node.clone(), node).prop_map(|(from, to)| Step::Snapshot { from, to }),
    ]
}

struct Node {
    engine: Engine<LeaseService>,
    stable_end: Offset,
    is_leader: bool,
}

struct EnginesOnOneLog {
    nodes: Vec<Node>,
    log: MemoryLog<Record>,
    leader: usize,
    epoch_start: Offset,
    high_watermark: Offset,
    now: MonoTime,
    /// The command of each id.
    commands: Vec<Command>,
    responses: BTreeMap<CommandId, Result<Response, CommandError>>,
    /// The responses of the current step.
    new_responses: Vec<CommandId>,
}

impl EnginesOnOneLog {
    fn new() -> EnginesOnOneLog {
        let mut config = EngineConfig::default();
        config.max_batch_records = 4;
        config.max_step_records = 2;
        config.max_round_commands = 5;
        config.max_queued_commands = 8;
        let node = |seed| Node {
            engine: Engine::new(LeaseService, Rng::new(seed), config.clone()),
            stable_end: Offset::ZERO,
            is_leader: false,
        };
        let mut cluster = EnginesOnOneLog {
            nodes: (0..NODES as u64).map(node).collect(),
            log: MemoryLog::new(),
            leader: 0,
            epoch_start: Offset::ZERO,
            high_watermark: Offset::ZERO,
            now: MonoTime(1),
            commands: Vec::new(),
            responses: BTreeMap::new(),
            new_responses: Vec::new(),
        };
        cluster.log.max_batch_records = 3; // smaller than the engine's limit
        cluster.elect(0, 0);
        cluster
    }

    fn step(&mut self, step: &Step) {
        let leader = self.leader;
        let resolve = |node| if node == CURRENT_LEADER { leader } else { node };
        match *step {
            Step::Submit { node, name, kind } => self.submit(resolve(node), name, kind),
            Step::Process(node) => self.process(resolve(node)),
            Step::AdvanceTime(millis) => self.now = self.now + Duration::from_millis(millis),
            Step::Commit(share) => self.commit(share),
            Step::ReportCommit(node) => self.report_commit(resolve(node)),
            Step::Elect { node, keep } => self.elect(resolve(node), keep),
            Step::LoseLeadership(node) => self.step_down(resolve(node)),
            Step::Control if self.log.is_leader() => self.log.append_control_batch(),
            Step::Control => {}
            Step::Snapshot { from, to } => self.snapshot(resolve(from), resolve(to)),
        }
        for node in 0..NODES {
            self.process_outputs(node);
        }
        self.check_stable();
        for id in std::mem::take(&mut self.new_responses) {
            self.check_response(id, &self.responses[&id]);
        }
    }

    fn submit(&mut self, node: usize, name: u8, kind: u8) {
        let owner = self.commands.len() as u32;
        let name = format!("lease-{name}");
        let names = |count: u32| (0..count).map(|n| format!("own-{owner}-{n}")).collect();
        let command = match kind % 17 {
            0..=5 => Command::Acquire { name, owner },
            6..=7 => Command::Probe { name, owner },
            8 => Command::Renew { name },
            9..=10 => Command::Look { name },
            11 => Command::AcquireAll { names: names(9), owner, atomic: false },
            12 => Command::AcquireAll { names: names(u32::from(kind) % 7), owner, atomic: true },
            16 => Command::AcquireInSteps { names: names(u32::from(kind) % 11), owner },
            13 => Command::Begin,
            14 => Command::Close { abort: kind > 128 },
            _ if kind > 200 => {
                Command::Bug { owner, from: self.log.end() + i64::from(kind / 16 % 2) }
            }
            _ => Command::Acquire { name, owner },
        };
        let priority = Priority::ALL[usize::from(kind) % 3];
        let expires = (kind.is_multiple_of(5)).then_some(self.now + Duration::from_secs(1));
        let id = CommandId(self.commands.len() as u64);
        self.commands.push(command.clone());
        self.nodes[node].engine.submit(id, priority, command, expires);
    }

    fn process(&mut self, node: usize) {
        let engine = &mut self.nodes[node].engine;
        engine.process(self.now, WallTime(self.now.0 as i64), &mut self.log);
    }

    fn commit(&mut self, share: u8) {
        let ends = self.log.batches().iter().map(|batch| batch.end);
        // A leader commits only records of its own epoch directly.
        let ends: Vec<Offset> =
            ends.filter(|end| *end > self.high_watermark.max(self.epoch_start)).collect();
        if let Some(end) = ends.get(usize::from(share) * ends.len() / 256) {
            self.high_watermark = *end;
        }
    }

    fn report_commit(&mut self, node: usize) {
        // A node learns of a new leader before it learns what that leader has committed.
        self.step_down(node);
        let engine = &mut self.nodes[node].engine;
        if let Some(from) = engine.next_apply_offset() {
            engine.apply_committed(&self.log.read(from, self.high_watermark));
        }
        engine.update_high_watermark(self.high_watermark);
    }

    fn elect(&mut self, node: usize, keep: u8) {
        let end = self.log.end();
        let kept = (end - self.high_watermark) * i64::from(keep) / 255;
        self.log.truncate(self.high_watermark + kept);
        let (epoch, start) = self.log.become_leader();
        self.leader = node;
        self.epoch_start = start;
        // The other nodes may learn of it late, unless their logs are truncated.
        for other in 0..NODES {
            let lost = self.log.end() < end + 1;
            if other != node && (lost || keep.is_multiple_of(2)) {
                self.step_down(other);
            }
        }
        let node = &mut self.nodes[node];
        if !node.is_leader || kept < end - self.high_watermark {
            node.engine.step_down();
        }
        node.is_leader = true;
        node.engine.become_leader(epoch, start);
    }

    fn step_down(&mut self, node: usize) {
        if node != self.leader {
            self.nodes[node].engine.step_down();
            self.nodes[node].is_leader = false;
        }
    }

    fn snapshot(&mut self, from: usize, to: usize) {
        let snapshot = self.nodes[from].engine.snapshot();
        let Some(StateSnapshot { state, end, last_append_time: at }) = snapshot else {
            return;
        };
        let state = state.clone();
        let target = &mut self.nodes[to];
        if target.engine.next_apply_offset().is_some_and(|from| from < end.offset)
            && to != self.leader
        {
            target.engine.install_snapshot(state, end, at);
        }
    }

    /// Processes the outputs of a node. What a response reports must be stable there.
    fn process_outputs(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        while let Some(output) = node.engine.poll() {
            match output {
                EngineOutput::Job(job) => job.run(),
                EngineOutput::Stable { end } => {
                    assert!(end > node.stable_end, "stable went from {} to {end}", node.stable_end);
                    assert!(end <= self.high_watermark, "{end} is not committed");
                    node.stable_end = end;
                }
                EngineOutput::Response { id, result } => {
                    if let Ok(Response::Granted { token } | Response::Held { token, .. }) = result
                        && !matches!(self.commands[id.0 as usize], Command::Probe { .. })
                    {
                        assert!(
                            token < node.stable_end,
                            "{token} was reported before it was stable"
                        );
                    }
                    self.new_responses.push(id);
                    let before = self.responses.insert(id, result);
                    assert_eq!(before, None, "{id:?} has two responses");
                }
                EngineOutput::Error(error) => {
                    let EngineError::Command { id, .. } = error else {
                        panic!("{error}");
                    };
                    let command = &self.commands[id.0 as usize];
                    assert!(matches!(command, Command::Bug { .. }), "{error}");
                }
                EngineOutput::Active { .. } => {}
                EngineOutput::Inactive { .. } => node.is_leader = false,
            }
        }
    }

    /// The stable state of each node must equal the log.
    fn check_stable(&self) {
        for (index, node) in self.nodes.iter().enumerate() {
            let end = node.engine.stable_end();
            assert!(end <= self.high_watermark.max(node.stable_end));
            let (expected, visible) = expected_stable_state(self.log.batches(), end);
            assert_eq!(*node.engine.state(), expected, "node {index} at {end}");
            assert_eq!(visible, end, "node {index} shows an open transaction");
        }
    }

    /// A response must agree with the log.
    fn check_response(&self, id: CommandId, result: &Result<Response, CommandError>) {
        let command = &self.commands[id.0 as usize];
        let written = self.offsets_written_by(id.0 as u32);
        match (command, result) {
            (_, Err(CommandError::OutcomeUnknown)) => {}
            (Command::Acquire { .. }, Ok(Response::Granted { token })) => {
                assert_eq!(written, [*token], "{command:?} was granted");
                assert!(*token < self.high_watermark);
            }
            (
                Command::AcquireAll { .. } | Command::AcquireInSteps { .. },
                Ok(Response::Acquired(count)),
            ) => {
                assert_eq!(written.len(), *count, "{command:?}");
                assert!(written.iter().all(|at| *at < self.high_watermark));
            }
            _ => assert_eq!(written, [], "{command:?} got {result:?}"),
        }
    }

    fn offsets_written_by(&self, id: u32) -> Vec<Offset> {
        let mut written = Vec::new();
        for (at, record) in records(self.log.batches()) {
            if matches!(record, Record::Granted { owner, .. } if *owner == id) {
                written.push(at);
            }
        }
        written
    }

    /// Elects a node, lets it finish all commands, and checks that each has a response.
    fn finish(&mut self, node: usize) {
        self.step(&Step::Elect { node, keep: 255 });
        for _ in 0..20 {
            self.step(&Step::Commit(255));
            for node in 0..NODES {
                self.step(&Step::ReportCommit(node));
                self.step(&Step::LoseLeadership(node));
                self.step(&Step::Process(node));
            }
            if !self.log.is_leader() {
                self.step(&Step::Elect { node, keep: 255 });
            }
        }
        let close = Command::Close { abort: false };
        let id = CommandId(self.commands.len() as u64);
        self.commands.push(close.clone());
        self.nodes[node].engine.submit(id, Priority::Admin, close, None);
        for _ in 0..3 {
            self.step(&Step::Process(node));
            self.step(&Step::Commit(255));
            (0..NODES).for_each(|node| self.step(&Step::ReportCommit(node)));
        }
        assert_eq!(self.responses[&id], Ok(Response::Done));
        for (id, result) in &self.responses {
            self.check_response(*id, result);
        }
        assert_eq!(self.responses.len(), self.commands.len(), "some commands have no response");
        let states: Vec<&Leases> = self.nodes.iter().map(|node| node.engine.state()).collect();
        assert!(states.iter().all(|state| *state == states[0]), "the nodes differ");
        assert_eq!(self.nodes[node].engine.stable_end(), self.log.end());
    }
}

fn records(batches: &[DecodedBatch<Record>]) -> impl Iterator<Item = (Offset, &Record)> {
    let at = |batch: &'_ DecodedBatch<Record>| (batch.base.0..).map(Offset);
    batches.iter().flat_map(move |batch| at(batch).zip(&batch.records))
}

/// The state that the log up to `end` makes visible, and where that ends, without any of the
/// engine's code: transactions are looked up ahead instead of being held back.
pub fn expected_stable_state(batches: &[DecodedBatch<Record>], end: Offset) -> (Leases, Offset) {
    let log: Vec<(Offset, &Record)> = records(batches).filter(|(at, _)| *at < end).collect();
    let mut state = Leases::default();
    let mut rest = &log[..];
    while let Some(((at, record), tail)) = rest.split_first() {
        rest = tail;
        match record {
            Record::Begin => {
                let closes =
                    |(_, record): &(Offset, &Record)| matches!(record, Record::End | Record::Abort);
                match tail.iter().position(closes) {
                    None => return (state, *at),
                    Some(close) if *tail[close].1 == Record::Abort => rest = &tail[close..],
                    Some(_) => {}
                }
            }
            Record::End | Record::Abort => {}
            Record::Bootstrapped => state.is_bootstrapped = true,
            Record::Granted { name, owner } => {
                state.held.insert(name.clone(), (*owner, *at));
            }
            Record::Released { name } => {
                state.held.remove(name);
            }
        }
    }
    (state, end)
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(128) })]

    #[test]
    fn every_history_keeps_the_invariants(
        steps in prop::collection::vec(any_step(), 1..150),
        last in 0..NODES,
    ) {
        let mut cluster = EnginesOnOneLog::new();
        for step in &steps {
            cluster.step(step);
        }
        cluster.finish(last);
    }
}

#[test]
fn the_histories_cover_every_outcome() {
    let mut rng = Rng::new(11);
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    for _ in 0..60 {
        let mut cluster = EnginesOnOneLog::new();
        for _ in 0..150 {
            let node = rng.index(NODES);
            let leader = cluster.leader;
            let step = match rng.below(8) {
                0..=1 => Step::Submit {
                    node: leader,
                    name: rng.below(4) as u8,
                    kind: rng.below(256) as u8,
                },
                2..=3 => Step::Process(leader),
                4 => Step::Commit(rng.below(256) as u8),
                5 => Step::ReportCommit(node),
                6 if rng.one_in(4) => Step::Elect { node, keep: rng.below(256) as u8 },
                6 => Step::ReportCommit(leader),
                _ => Step::Control,
            };
            cluster.step(&step);
        }
        cluster.finish(0);
        for response in cluster.responses.values() {
            let kind = match response {
                Ok(Response::Granted { .. }) => "granted".to_string(),
                Ok(Response::Held { .. }) => "held".to_string(),
                Ok(Response::Acquired(_)) => "acquired".to_string(),
                Ok(_) => "other".to_string(),
                Err(error) => format!("{error:?}"),
            };
            *seen.entry(kind).or_default() += 1;
        }
        let epochs = cluster.log.batches().iter().map(|batch| batch.epoch);
        *seen.entry("epochs".to_string()).or_default() +=
            epochs.max().unwrap_or(Epoch(0)).0 as usize;
    }
    for kind in ["granted", "held", "acquired", "NotActive", "OutcomeUnknown", "TooLarge", "Failed"]
    {
        assert!(seen.get(kind).is_some_and(|count| *count > 5), "{kind}: {seen:?}");
    }
}
