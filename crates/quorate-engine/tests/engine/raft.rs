//! The engine on three nodes of `quorate-raft`, all with the same seed.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use quorate_engine::*;
use quorate_raft::{InMemoryCluster, RaftBatch, RaftOutput};
use quorate_types::{Epoch, MonoTime, NodeId, Offset, Rng, WallTime};

/// Draws random ids, and remembers the last one.
struct Ids;

#[derive(Clone, Copy)]
enum Command {
    Draw,
    Read,
}

impl ReplicatedState for Ids {
    type State = u64;
    type Record = u64;
    type Error = Infallible;

    fn apply(last: &mut u64, id: &u64, _: Offset) -> Result<(), Infallible> {
        *last = *id;
        Ok(())
    }
}

impl CommandHandler for Ids {
    type Command = Command;
    type Response = u64;
    type SoftState = ();
    type Task = ();

    fn new_soft_state(&self, _: &u64, _: MonoTime) {}

    fn handle(
        &self,
        proposal: &mut Proposal<'_, Self>,
        command: &Command,
    ) -> Result<u64, EarlyReturn> {
        if let Command::Draw = command {
            let id = proposal.rng().next_u64();
            proposal.push(id)?;
        }
        Ok(*proposal.state())
    }
}

fn new_engine() -> RaftEngine<Ids> {
    RaftEngine::new(Ids, Rng::new(7), EngineConfig::default())
}

struct Cluster {
    quorum: InMemoryCluster<u64>,
    engines: BTreeMap<NodeId, RaftEngine<Ids>>,
    last_command: u64,
    results: Vec<Result<u64, CommandError>>,
}

impl Cluster {
    fn new() -> Cluster {
        let quorum = InMemoryCluster::new([1, 2, 3], 1).unwrap();
        let engines = quorum.running_nodes().map(|id| (id, new_engine())).collect();
        let mut cluster = Cluster { quorum, engines, last_command: 0, results: Vec::new() };
        cluster.run();
        cluster
    }

    /// Lets the leader handle a command, while disks and networks stand still.
    fn submit(&mut self, command: Command) {
        let leader = self.quorum.leader().unwrap();
        let raft = self.quorum.raft(leader).unwrap();
        self.last_command += 1;
        let id = CommandId(self.last_command);
        self.engines.get_mut(&leader).unwrap().submit(raft, id, Priority::Admin, command, None);
        self.drive_engines();
    }

    fn run(&mut self) {
        let end = self.quorum.now() + Duration::from_secs(10);
        while self.quorum.now() < end {
            self.quorum.step(self.engines.values().filter_map(RaftEngine::deadline).min());
            self.drive_engines();
        }
    }

    fn drive_engines(&mut self) {
        let now = self.quorum.now();
        for (id, engine) in &mut self.engines {
            std::iter::from_fn(|| self.quorum.poll(*id)).for_each(|it| engine.on_raft_output(&it));
            if let Some(offsets) = engine.unapplied_offsets() {
                engine.apply_committed(self.quorum.committed_batches(*id, offsets.start));
            }

            let raft = self.quorum.raft_mut(*id).unwrap();
            engine.process(now, WallTime(0), raft, |records| Some(records.to_vec()));
            while let Some(output) = engine.poll() {
                match output {
                    EngineOutput::Response { result, .. } => self.results.push(result),
                    EngineOutput::Error(error) => panic!("{error}"),
                    _ => {}
                }
            }
        }
    }
}

#[test]
fn leaders_with_the_same_seed_draw_different_ids() {
    let mut cluster = Cluster::new();
    for _ in 0..6 {
        cluster.submit(Command::Draw);
        cluster.run();

        let leader = cluster.quorum.leader().unwrap();
        cluster.quorum.crash(leader);
        cluster.quorum.restart(leader).unwrap();
        cluster.engines.insert(leader, new_engine());
        cluster.run();
    }

    let ids: BTreeSet<u64> = cluster.results.iter().map(|id| id.unwrap()).collect();
    assert_eq!(ids.len(), 6);
}

#[test]
fn a_stalled_disk_delays_commands_and_keeps_the_leader() {
    let mut cluster = Cluster::new();
    let leader = cluster.quorum.leader().unwrap();
    let epoch = cluster.quorum.raft(leader).unwrap().epoch();

    for _ in 0..1_500 {
        cluster.submit(Command::Draw);
    }
    assert!(cluster.quorum.raft(leader).unwrap().is_full());
    assert_eq!(cluster.results, []);

    cluster.run();
    assert_eq!(cluster.results.iter().flatten().count(), 1_500);
    assert_eq!(cluster.engines[&leader].engine().active_epoch(), Some(epoch));
}

#[test]
fn a_response_without_records_waits_for_a_majority() {
    let mut cluster = Cluster::new();
    for count in 1..=2 {
        cluster.submit(Command::Read);
        assert_eq!(cluster.results.len(), count - 1);

        cluster.run();
        assert_eq!(cluster.results, vec![Ok(0); count]);
    }
}

#[test]
fn a_leader_without_a_majority_does_not_respond_from_its_state() {
    let mut cluster = Cluster::new();
    let leader = cluster.quorum.leader().unwrap();
    for follower in (1..=3).map(NodeId).filter(|id| *id != leader) {
        cluster.quorum.crash(follower);
        cluster.engines.remove(&follower);
    }

    cluster.submit(Command::Read);
    cluster.run();
    assert_eq!(cluster.results, [Err(CommandError::NotActive)]);
}

#[test]
fn batches_beyond_the_high_watermark_are_not_applied() {
    let batch = |base, id| RaftBatch::data(Offset(base), 1, Epoch(1), vec![id]);
    let mut engine = new_engine();
    engine.on_raft_output::<()>(&RaftOutput::HighWatermark(Offset(1)));
    engine.apply_committed(vec![batch(0, 10), batch(1, 20)]);
    assert_eq!((*engine.engine().state(), engine.unapplied_offsets()), (10, None));
}
