//! A replicated service without Kafka: feature flags on three nodes.
//!
//! `FlagService` defines the records and the commands. The engine runs commands on the leader,
//! applies committed records on every node, and responds when a command is committed. Raft
//! replicates the log, here in memory, and `RaftEngine` connects the two.
//!
//! `cargo run --example flag_service`, `cargo test --example flag_service`

use std::collections::BTreeMap;

use quorate_engine::{
    CommandError, CommandHandler, CommandId, EarlyReturn, EngineConfig, EngineOutput, Priority,
    Proposal, RaftEngine, ReplicatedState,
};
use quorate_raft::{CommittedData, InMemoryCluster};
use quorate_types::{MonoTime, NodeId, Offset, Rng, WallTime};

/// The command and the record: a flag is turned on or off.
#[derive(Clone)]
struct SetFlag {
    name: String,
    is_on: bool,
}

/// Encodes the records of a batch as its payload.
fn encode(records: &[SetFlag]) -> Option<Vec<u8>> {
    let pairs: Vec<_> = records.iter().map(|record| (&record.name, record.is_on)).collect();
    serde_json::to_vec(&pairs).ok()
}

fn decode(payload: &[u8]) -> anyhow::Result<Vec<SetFlag>> {
    // Raft's own batches have an empty payload.
    if payload.is_empty() {
        return Ok(Vec::new());
    }
    let pairs: Vec<(String, bool)> = serde_json::from_slice(payload)?;
    Ok(pairs.into_iter().map(|(name, is_on)| SetFlag { name, is_on }).collect())
}

/// A flag in the state.
#[derive(Clone, Copy)]
struct Flag {
    is_on: bool,
    /// The offset of the record that set the value.
    set_at: Offset,
}

struct FlagService;

impl ReplicatedState for FlagService {
    type State = BTreeMap<String, Flag>;
    type Record = SetFlag;
    type Error = std::convert::Infallible;

    fn apply(flags: &mut Self::State, record: &SetFlag, offset: Offset) -> Result<(), Self::Error> {
        flags.insert(record.name.clone(), Flag { is_on: record.is_on, set_at: offset });
        Ok(())
    }
}

impl CommandHandler for FlagService {
    type Command = SetFlag;
    type Response = Offset; // the offset of the record that set the value
    type SoftState = ();
    type Task = ();

    fn new_soft_state(&self, _: &Self::State, _: MonoTime) {}

    fn handle(
        &self,
        proposal: &mut Proposal<'_, Self>,
        command: &SetFlag,
    ) -> Result<Offset, EarlyReturn> {
        // A client retries a command whose outcome is unknown. The retry needs no record.
        if let Some(flag) = proposal.state().get(&command.name)
            && flag.is_on == command.is_on
        {
            return Ok(flag.set_at);
        }

        let offset = proposal.next_offset();
        proposal.push(command.clone())?;
        Ok(offset)
    }
}

struct Cluster {
    quorum: InMemoryCluster,
    engines: BTreeMap<NodeId, RaftEngine<FlagService>>,
}

impl Cluster {
    fn start() -> Cluster {
        let quorum = InMemoryCluster::new([1, 2, 3], 7);
        let engine = || RaftEngine::new(FlagService, Rng::new(7), EngineConfig::default());
        let engines = quorum.running_nodes().map(|id| (id, engine())).collect();
        Cluster { quorum, engines }
    }

    /// Sets a flag. The command goes to all nodes until the leader accepts it.
    fn set_flag(&mut self, name: &str, is_on: bool) -> anyhow::Result<Offset> {
        let command = SetFlag { name: name.to_owned(), is_on };
        loop {
            for engine in self.engines.values_mut() {
                engine.submit(CommandId(0), Priority::Admin, command.clone(), None);
            }

            // Every engine responds exactly once, a standby with an error.
            let mut responses = Vec::new();
            while responses.len() < self.engines.len() {
                responses.extend(self.step()?);
            }

            if let Some(offset) = responses.into_iter().find_map(Result::ok) {
                return Ok(offset);
            }

            // Rejections take no simulated time, so advance the cluster to let the election
            // proceed.
            self.step()?;
        }
    }

    /// Delivers a message or advances the time, and runs all engines. Returns their responses.
    fn step(&mut self) -> anyhow::Result<Vec<Result<Offset, CommandError>>> {
        let due = self.engines.values().filter_map(RaftEngine::deadline).min();
        self.quorum.step(due);

        let now = self.quorum.now();
        let mut responses = Vec::new();
        for (id, engine) in &mut self.engines {
            // 1. The engine learns who leads, and what is committed.
            while let Some(output) = self.quorum.poll(*id)? {
                engine.on_raft_output(&output);
            }

            // 2. A standby applies the committed batches. A leader has its records already. This
            // service saves no snapshots, so it never reads one.
            let node = self.quorum.stored_mut(*id).expect("only running nodes have an engine");
            while let Some(offsets) = engine.unapplied_offsets()
                && let Some(CommittedData::Batch(batch)) = node.read_committed(offsets.start)?
            {
                engine.apply_committed(vec![batch.with_payload(decode(&batch.payload)?)]);
            }

            // 3. A leader handles the queued commands, and appends their records.
            engine.process(now, WallTime(0), node.raft_mut(), encode);

            // 4. The responses are collected. A successful one comes only after the commit.
            while let Some(output) = engine.poll() {
                if let EngineOutput::Response { result, .. } = output {
                    responses.push(result);
                }
            }
        }
        Ok(responses)
    }
}

/// Turns a flag on, crashes the leader, and turns the flag on again and off.
fn failover() -> anyhow::Result<[Offset; 3]> {
    let mut cluster = Cluster::start();
    let on = cluster.set_flag("dark-mode", true)?;

    let leader = cluster.quorum.leader().expect("a leader has responded");
    cluster.quorum.crash(leader);
    cluster.engines.remove(&leader);

    let unchanged = cluster.set_flag("dark-mode", true)?;
    let off = cluster.set_flag("dark-mode", false)?;
    Ok([on, unchanged, off])
}

fn main() -> anyhow::Result<()> {
    let [on, unchanged, off] = failover()?;
    println!(
        "turned on by record {on}, unchanged after a crash ({unchanged}), turned off by record {off}"
    );
    Ok(())
}

#[test]
fn flags_survive_a_crash_of_the_leader() {
    let [on, unchanged, off] = failover().expect("a valid cluster");
    assert_eq!(unchanged, on);
    assert!(off > on);
}
