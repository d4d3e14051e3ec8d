//! The engine on three nodes of `quorate-raft`, all with the same seed.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use quorate_engine::*;
use quorate_raft::{
    CommittedData, DiskOp, DiskSeq, InMemoryCluster, RaftBatch, RaftOutput, ReadId,
};
use quorate_types::{Epoch, MonoTime, NodeId, Offset, OffsetAndEpoch, Rng, WallTime};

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

    /// Sixteen responses reach the limit for unconfirmed ones.
    /// Only the reads before the first draw are large.
    fn response_size(id: &u64) -> usize {
        if *id == 0 { 1 << 20 } else { 0 }
    }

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
    quorum: InMemoryCluster,
    engines: BTreeMap<NodeId, RaftEngine<Ids>>,
    last_command: u64,
    results: Vec<Result<u64, CommandError>>,
}

impl Cluster {
    fn new() -> Cluster {
        let quorum = InMemoryCluster::new([1, 2, 3], 1);
        let engines = quorum.running_nodes().map(|id| (id, new_engine())).collect();
        let mut cluster = Cluster { quorum, engines, last_command: 0, results: Vec::new() };
        cluster.run();
        cluster
    }

    /// Lets the leader handle a command, while disks and networks stand still.
    fn submit(&mut self, command: Command) {
        let leader = self.quorum.leader().unwrap();
        self.last_command += 1;
        let id = CommandId(self.last_command);
        self.engines.get_mut(&leader).unwrap().submit(id, Priority::Admin, command, None);
        self.drive_engines();
    }

    fn leader_engine(&mut self) -> &mut RaftEngine<Ids> {
        self.engines.get_mut(&self.quorum.leader().unwrap()).unwrap()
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
            while let Some(output) = self.quorum.poll(*id).unwrap() {
                engine.on_raft_output(&output);
            }

            let stored = self.quorum.stored_mut(*id).unwrap();
            while let Some(offsets) = engine.unapplied_offsets()
                && let Some(CommittedData::Batch(batch)) =
                    stored.read_committed(offsets.start).unwrap()
            {
                let (records, _) = batch.payload.as_chunks();
                let records = records.iter().copied().map(u64::from_be_bytes).collect();
                engine.apply_committed(vec![batch.with_payload(records)]);
            }

            engine.process(now, WallTime(0), stored.raft_mut(), |records| {
                Some(records.iter().flat_map(|record| record.to_be_bytes()).collect())
            });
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
        cluster.quorum.restart(leader);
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

#[test]
fn a_new_leader_appends_no_data_before_its_first_record_is_committed() {
    let mut cluster = Cluster::new();
    let old = cluster.quorum.leader().unwrap();
    let start = cluster.quorum.high_watermark(old);
    cluster.quorum.crash(old);
    cluster.engines.remove(&old);

    while cluster.engines.values().all(|it| it.engine().active_epoch().is_none()) {
        cluster.quorum.step(None);
        cluster.drive_engines();
    }
    assert!(cluster.quorum.high_watermark(cluster.quorum.leader().unwrap()) > start);
}

#[test]
fn the_commits_of_a_successor_do_not_confirm_a_response() {
    let deposed = RaftOutput::<()>::Leader { epoch: Epoch(99), leader: None, epoch_start: None };
    for end_of_leadership in [deposed, RaftOutput::Stopped] {
        let mut cluster = Cluster::new();
        cluster.submit(Command::Read);

        let engine = cluster.leader_engine();
        engine.on_raft_output(&end_of_leadership);
        engine.on_raft_output::<()>(&RaftOutput::HighWatermark(Offset(99)));
        cluster.drive_engines();
        assert_eq!(cluster.results, [Err(CommandError::NotActive)]);
    }
}

#[test]
fn unconfirmed_responses_are_limited_in_size_and_in_time() {
    let mut cluster = Cluster::new();
    for _ in 0..20 {
        cluster.submit(Command::Read);
    }

    let leader = cluster.quorum.leader().unwrap();
    let later = cluster.quorum.now() + Duration::from_secs(5);
    let engine = cluster.engines.get_mut(&leader).unwrap();
    engine.process(later, WallTime(0), cluster.quorum.raft_mut(leader).unwrap(), |_| None);

    // The other four commands are still queued.
    cluster.drive_engines();
    assert_eq!(cluster.results, [Err(CommandError::NotActive); 16]);
}

#[test]
fn the_driver_does_not_sleep_while_raft_has_outputs() {
    for command in [Command::Draw, Command::Read] {
        let mut cluster = Cluster::new();
        assert_eq!(cluster.leader_engine().deadline(), None);
        cluster.submit(command);
        assert_eq!(cluster.leader_engine().deadline(), Some(MonoTime::ZERO));
    }
}

#[test]
fn reading_continues_after_a_snapshot() {
    let mut engine = new_engine();
    engine.install_snapshot(10, OffsetAndEpoch { offset: Offset(5), epoch: Epoch(1) });
    engine.on_raft_output::<()>(&RaftOutput::HighWatermark(Offset(6)));
    assert_eq!(*engine.engine().state(), 10);
    assert_eq!(engine.unapplied_offsets(), Some(Offset(5)..Offset(6)));
}

#[test]
fn a_driver_that_passes_no_committed_batches_gets_an_error() {
    let mut quorum = InMemoryCluster::<Vec<u8>>::new([1], 1);
    let raft = quorum.raft_mut(NodeId(1)).unwrap();
    let mut engine = new_engine();
    engine.on_raft_output::<()>(&RaftOutput::HighWatermark(Offset(1)));

    let reports = [0, 4, 5, 6, 10].map(|seconds| {
        engine.process(MonoTime::ZERO + Duration::from_secs(seconds), WallTime(0), raft, |_| None);
        let output = engine.poll();
        matches!(output, Some(EngineOutput::Error(EngineError::Unapplied { offset: Offset(0) })))
    });
    assert_eq!(reports, [false, false, true, false, true]);
}

fn errors(engine: &mut RaftEngine<Ids>) -> String {
    let texts = std::iter::from_fn(|| engine.poll()).map(|output| match output {
        EngineOutput::Error(error) => error.to_string(),
        EngineOutput::Inactive { .. } => String::new(),
        other => panic!("the input had an effect: {other:?}"),
    });
    texts.collect()
}

#[test]
fn late_and_repeated_leader_reports_are_ignored() {
    let mut cluster = Cluster::new();
    cluster.submit(Command::Read);

    let engine = cluster.leader_engine();
    let current = engine.engine().active_epoch().unwrap();
    for (epoch, epoch_start) in [(Epoch(0), None), (current, Some(Offset(0)))] {
        engine.on_raft_output::<()>(&RaftOutput::Leader { epoch, leader: None, epoch_start });
    }
    cluster.run();
    assert_eq!(cluster.results, [Ok(0)]);
}

#[test]
fn a_late_high_watermark_is_ignored() {
    let mut engine = new_engine();
    engine.on_raft_output::<()>(&RaftOutput::HighWatermark(Offset(5)));
    engine.on_raft_output::<()>(&RaftOutput::HighWatermark(Offset(2)));
    assert_eq!(engine.unapplied_offsets(), Some(Offset(0)..Offset(5)));
}

#[test]
fn a_read_that_the_engine_has_not_started_confirms_nothing() {
    let mut cluster = Cluster::new();
    cluster.submit(Command::Read);

    let engine = cluster.leader_engine();
    engine.on_raft_output::<()>(&RaftOutput::ReadConfirmed { upto: ReadId(9), end: Offset(1) });
    assert!(errors(engine).contains("read 9"));
}

#[test]
fn a_repeated_command_id_does_not_bypass_the_confirmation() {
    let mut cluster = Cluster::new();
    let leader = cluster.quorum.leader().unwrap();
    for priority in [Priority::Admin, Priority::Admin, Priority::Heartbeat] {
        let engine = cluster.engines.get_mut(&leader).unwrap();
        engine.submit(CommandId(1), priority, Command::Read, None);
    }
    cluster.drive_engines();
    assert_eq!(cluster.results, [Err(CommandError::DuplicateId); 2]);

    cluster.run();
    cluster.submit(Command::Read);
    cluster.run();
    assert_eq!(cluster.results[2..], [Ok(0); 2], "the id is free after its response");
}

#[test]
fn a_data_batch_without_its_payload_is_rejected() {
    let mut engine = new_engine();
    engine.on_raft_output::<()>(&RaftOutput::HighWatermark(Offset(2)));
    engine.apply_committed(vec![RaftBatch::data(Offset(0), 2, Epoch(1), Vec::new())]);
    assert!(errors(&mut engine).contains("0..2 has 0 records"));
}

#[test]
fn records_that_bypass_the_engine_are_rejected() {
    let mut cluster = Cluster::new();
    let engine = cluster.leader_engine();
    let epoch = engine.engine().active_epoch().unwrap();
    let op = DiskOp::Append(vec![RaftBatch::data(engine.engine().stable_end(), 1, epoch, ())]);
    engine.on_raft_output(&RaftOutput::Disk { seq: DiskSeq(9), op });
    assert!(errors(engine).contains("has not appended"));
}

#[test]
fn an_engine_outlives_its_raft_even_if_it_misses_the_restart() {
    let mut cluster = Cluster::new();
    let leader = cluster.quorum.leader().unwrap();
    cluster.submit(Command::Draw);
    cluster.quorum.crash(leader);
    cluster.quorum.restart(leader);
    while cluster.quorum.poll(leader).unwrap().is_some() {}
    cluster.drive_engines();
    assert_eq!(cluster.results, [Err(CommandError::OutcomeUnknown)]);

    cluster.run();
    cluster.submit(Command::Draw);
    cluster.run();
    assert_eq!(Ok(*cluster.engines[&leader].engine().state()), cluster.results[1]);
}

#[test]
fn a_driver_that_omits_outputs_of_raft_gets_an_error() {
    let mut cluster = Cluster::new();
    let leader = cluster.quorum.leader().unwrap();
    let now = cluster.quorum.now();
    for node in (1..=3).map(NodeId) {
        let raft = cluster.quorum.raft_mut(node).unwrap();
        let mut engine = new_engine();
        engine.process(now, WallTime(0), raft, |_| None);
        assert_eq!(errors(&mut engine), "");

        engine.process(now + Duration::from_secs(5), WallTime(0), raft, |_| None);
        let missing = if node == leader { "leads epoch" } else { "high watermark" };
        assert!(errors(&mut engine).contains(missing));
    }
    assert_eq!(cluster.quorum.leader(), None);
}

#[test]
fn batches_wait_for_a_snapshot_that_is_still_being_read() {
    let snapshot = quorate_types::OffsetAndEpoch::new(10, 1);
    let batches = vec![quorate_raft::RaftBatch::data(Offset(10), 1, snapshot.epoch, vec![7])];
    let mut engine = new_engine();
    engine.on_raft_output::<()>(&RaftOutput::LoadSnapshot { snapshot });
    engine.on_raft_output::<()>(&RaftOutput::HighWatermark(Offset(11)));
    engine.apply_committed(batches.clone());

    engine.install_snapshot(3, snapshot);
    engine.apply_committed(batches);
    assert_eq!(engine.engine().next_apply_offset(), Some(Offset(11)));
}
