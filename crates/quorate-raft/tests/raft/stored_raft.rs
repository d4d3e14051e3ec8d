//! `StoredRaft` on a storage that loses its power at any call, and then keeps any of its parts.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use quorate_raft::{
    CommittedData, Config, Destination, ElectionState, MemoryRaftStorage, OutboundId, RaftBatch,
    RaftInput, RaftOutput, RaftStorage, RaftStorageError, RequestId, StoredRaft,
};
use quorate_types::{Epoch, MonoTime, NodeId, Offset, OffsetAndEpoch, ReplicaKey, Rng, VoterSet};

const ELECTION: usize = 0;
const SNAPSHOT: usize = 1;
const LOG: usize = 2;

#[derive(Default)]
struct DiskState {
    written: [MemoryRaftStorage; 3],
    durable: [MemoryRaftStorage; 3],
    writes_until_failure: Option<u64>,
    fails_reads: bool,
    sync_count: usize,
}

#[derive(Clone, Default)]
struct Disk(Rc<RefCell<DiskState>>);

type DiskResult<T = ()> = Result<T, &'static str>;

impl Disk {
    fn read<T>(
        &self,
        part: usize,
        call: impl FnOnce(&mut MemoryRaftStorage) -> Result<T, Infallible>,
    ) -> DiskResult<T> {
        let mut state = self.0.borrow_mut();
        if state.fails_reads {
            Err("a bad sector")
        } else {
            Ok(call(&mut state.written[part]).unwrap())
        }
    }

    fn write(
        &self,
        part: usize,
        call: impl FnOnce(&mut MemoryRaftStorage) -> Result<(), Infallible>,
    ) -> DiskResult {
        if let Some(left) = &mut self.0.borrow_mut().writes_until_failure {
            *left = left.checked_sub(1).ok_or("no power")?;
        }
        self.read(part, call)
    }

    fn restore_power(&self, rng: &mut Rng) {
        let mut state = self.0.borrow_mut();
        state.writes_until_failure = None;
        for part in [ELECTION, SNAPSHOT, LOG].into_iter().filter(|_| rng.one_in(2)) {
            state.written[part] = state.durable[part].clone();
        }
    }
}

impl RaftStorage for Disk {
    type Payload = Vec<u8>;
    type Error = &'static str;

    fn read_election(&mut self) -> DiskResult<Option<ElectionState>> {
        self.read(ELECTION, |part| part.read_election())
    }

    fn save_election(&mut self, election: ElectionState) -> DiskResult {
        self.write(ELECTION, |part| part.save_election(election))
    }

    fn read_snapshot(&mut self) -> DiskResult<Option<Vec<u8>>> {
        self.read(SNAPSHOT, |part| part.read_snapshot())
    }

    fn save_snapshot(&mut self, snapshot: &[u8]) -> DiskResult {
        self.write(SNAPSHOT, |part| part.save_snapshot(snapshot))
    }

    fn read_batch(&mut self, from: Offset) -> DiskResult<Option<RaftBatch<Vec<u8>>>> {
        self.read(LOG, |part| part.read_batch(from))
    }

    fn append(&mut self, batches: &[RaftBatch<Vec<u8>>]) -> DiskResult {
        self.write(LOG, |part| part.append(batches))
    }

    fn truncate(&mut self, end: Offset) -> DiskResult {
        self.write(LOG, |part| part.truncate(end))
    }

    fn delete_before(&mut self, start: Offset) -> DiskResult {
        self.write(LOG, |part| part.delete_before(start))
    }

    fn sync(&mut self) -> DiskResult {
        self.write(LOG, |part| part.sync())?;
        let mut state = self.0.borrow_mut();
        state.durable = state.written.clone();
        state.sync_count += 1;
        Ok(())
    }
}

fn open(
    id: usize,
    voter_count: usize,
    disk: &Disk,
    now: MonoTime,
) -> Result<StoredRaft<Disk>, RaftStorageError> {
    let mut config = Config::new(ReplicaKey::new(NodeId(id as i32), None));
    config.max_snapshot_fetch_bytes = 100;
    config.max_fetch_bytes = 500;
    config.fetch_window = [1, 4, 4][id];
    let voters = Some(VoterSet::of_ids(0..voter_count as i32));
    StoredRaft::open(config, disk.clone(), voters, Rng::new(now.0 + id as u64), now)
}

/// Appends two records, if the node leads.
fn append(node: &mut StoredRaft<Disk>, now: MonoTime, value: u8) {
    let raft = node.raft_mut();
    let batch = RaftBatch::data(raft.log_end(), 2, raft.epoch(), vec![value]);
    let _ = raft.append(now, batch.epoch, batch.base, vec![batch]);
}

/// Its state is the concatenation of all payloads.
struct Node {
    stored: StoredRaft<Disk>,
    applied: OffsetAndEpoch,
    state: Vec<u8>,
}

#[derive(Default)]
struct Network {
    messages: VecDeque<(usize, usize, RaftInput<Vec<u8>>)>,
    callers: Vec<(usize, OutboundId)>,
}

impl Node {
    fn new(stored: StoredRaft<Disk>) -> Node {
        Node { stored, applied: OffsetAndEpoch::default(), state: Vec::new() }
    }

    fn run(
        &mut self,
        id: usize,
        now: MonoTime,
        network: &mut Network,
    ) -> Result<(), RaftStorageError> {
        while let Some(output) = self.stored.poll(now)? {
            match output {
                RaftOutput::SendRequest {
                    call,
                    to: Destination::Node { id: to, .. },
                    body,
                    ..
                } => {
                    let from = RequestId(network.callers.len() as u64);
                    network.callers.push((id, call));
                    network.messages.push_back((
                        id,
                        to.0 as usize,
                        RaftInput::Request { from, body },
                    ));
                }
                RaftOutput::SendResponse { to, body } => {
                    let (caller, call) = network.callers[to.0 as usize];
                    let result = Ok(self.stored.peer_response(to, body)?.unwrap());
                    network.messages.push_back((id, caller, RaftInput::Response { call, result }));
                }
                _ => {}
            }
        }

        while let Some(committed) = self.stored.read_committed(self.applied.offset)? {
            match committed {
                CommittedData::Snapshot { id, data } => {
                    (self.applied, self.state) = (id, data.to_vec())
                }
                CommittedData::Batch(batch) => {
                    self.applied = OffsetAndEpoch { offset: batch.end, epoch: batch.epoch };
                    self.state.extend(batch.payload);
                }
            }
        }
        if self.applied.offset - self.stored.snapshot_end() > 8 {
            self.stored.save_snapshot(self.applied, &self.state)?;
        }
        Ok(())
    }
}

fn run_with_power_failures(seed: u64, count: usize) {
    let mut rng = Rng::new(seed);
    let mut now = MonoTime(seed);
    let disks = Vec::from_iter((0..count).map(|_| Disk::default()));
    let start = |id: usize, now| Node::new(open(id, count, &disks[id], now).unwrap());
    let mut nodes = Vec::from_iter((0..count).map(|id| start(id, now)));
    let mut network = Network::default();
    let mut committed = BTreeMap::new();
    let mut isolated = None;

    for step in 0..700 {
        now = now + Duration::from_millis(100);
        let has_faults = step < 500;
        if rng.one_in(30) || !has_faults {
            isolated = Some(rng.index(3)).filter(|_| has_faults);
        }
        for (id, node) in nodes.iter_mut().enumerate() {
            if has_faults && rng.one_in(25) {
                disks[id].0.borrow_mut().writes_until_failure = Some(rng.below(8));
            }
            if step < 600 {
                append(&mut node.stored, now, rng.next_u64() as u8);
            }
            network.messages.push_back((id, id, RaftInput::Tick));
        }

        while let Some((from, id, input)) = network.messages.pop_front() {
            if from != id && [Some(from), Some(id)].contains(&isolated) {
                continue;
            }
            let node = &mut nodes[id];
            node.stored.raft_mut().handle(now, input);
            let result = node.run(id, now, &mut network);
            let state = committed.entry(node.applied.offset).or_insert(node.state.clone());
            assert_eq!(*state, node.state, "seed {seed}");

            if let Err(error) = result {
                assert!(error.to_string().contains("no power"), "seed {seed}: {error}");
                disks[id].restore_power(&mut rng);
                *node = start(id, now);
                disks[id].0.borrow_mut().writes_until_failure =
                    (has_faults && rng.one_in(3)).then(|| rng.below(8));
            }
        }
    }

    for node in nodes {
        assert!(node.state.len() > 30, "seed {seed}");
        assert!(committed.values().all(|state| node.state.starts_with(state)), "seed {seed}");
    }
}

#[test]
fn a_power_failure_at_any_call_loses_no_committed_record() {
    (0..40).for_each(|seed| run_with_power_failures(seed, if seed < 4 { 1 } else { 3 }));
}

#[test]
fn a_follower_catches_up_although_a_transfer_outlasts_several_snapshots() {
    const SLOW: usize = 2;
    let mut now = MonoTime::ZERO;
    let mut nodes = [0, 1, SLOW].map(|id| Node::new(open(id, 3, &Disk::default(), now).unwrap()));
    let mut network = Network::default();
    let mut delayed = Vec::new();

    // The node is cut off at first. Then a chunk takes three steps, and a snapshot is due after
    // five.
    for step in 0..1200 {
        now = now + Duration::from_millis(100);
        for (id, node) in nodes.iter_mut().enumerate() {
            append(&mut node.stored, now, 0);
            network.messages.push_back((id, id, RaftInput::Tick));
        }
        if step % 3 == 0 || step > 600 {
            network.messages.extend(delayed.drain(..).filter(|_| step > 400));
        }

        while let Some((from, id, input)) = network.messages.pop_front() {
            if id == SLOW && from != SLOW {
                delayed.push((id, id, input));
            } else {
                nodes[id].stored.raft_mut().handle(now, input);
                nodes[id].run(id, now, &mut network).unwrap();
            }
        }
        assert!(step != 600 || nodes[SLOW].state.len() > 500, "the follower does not catch up");
    }

    // Afterwards the leader deletes its old records again.
    assert!(nodes.iter().all(|node| node.applied.offset - node.stored.raft().log_start() < 30));
}

/// A single voter with the committed batches 0..1, 1..3, 3..5 and 5..7.
fn single_voter(disk: &Disk) -> StoredRaft<Disk> {
    let mut node = open(0, 1, disk, MonoTime::ZERO).unwrap();
    while node.poll(MonoTime::ZERO).unwrap().is_some() {}

    disk.0.borrow_mut().sync_count = 0;
    (0..3).for_each(|value| append(&mut node, MonoTime::ZERO, value));
    while node.poll(MonoTime::ZERO).unwrap().is_some() {}
    node
}

#[test]
fn one_sync_covers_a_group_of_appends() {
    let disk = Disk::default();
    assert_eq!(single_voter(&disk).raft().high_watermark(), Some(Offset(7)));
    assert_eq!(disk.0.borrow().sync_count, 1);
}

#[test]
fn a_failed_read_stops_the_node_for_good() {
    let disk = Disk::default();
    let mut node = single_voter(&disk);
    disk.0.borrow_mut().fails_reads = true;
    node.read_committed(Offset(1)).unwrap_err();

    disk.0.borrow_mut().fails_reads = false;
    let error = node.poll(MonoTime::ZERO).unwrap_err().to_string();
    assert!(error.contains("read_batch has failed: a bad sector"), "{error}");
}

#[test]
fn a_refused_snapshot_or_format_changes_nothing() {
    let mut disk = Disk::default();
    single_voter(&disk);
    let mut node = single_voter(&disk);
    let before = disk.0.borrow().written.clone();

    for (end, epoch) in [(2, 1), (3, 2), (99, 1)] {
        node.save_snapshot(OffsetAndEpoch::new(end, epoch), b"state").unwrap_err();
    }
    StoredRaft::format(&mut disk, &VoterSet::of_ids([0])).unwrap_err();
    assert_eq!(disk.0.borrow().written, before);
    node.save_snapshot(OffsetAndEpoch::new(3, 1), b"state").unwrap();
}

#[test]
fn a_storage_that_has_lost_a_part_does_not_start() {
    for (part, reason) in [(ELECTION, "no longer knows its vote"), (SNAPSHOT, "batch at offset 0")]
    {
        let disk = Disk::default();
        let mut node = single_voter(&disk);
        for end in [3, 5] {
            node.save_snapshot(OffsetAndEpoch::new(end, 1), b"state").unwrap();
        }

        disk.0.borrow_mut().written[part] = MemoryRaftStorage::default();
        let error = open(0, 1, &disk, MonoTime::ZERO).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn the_suite_accepts_a_storage_that_loses_only_unsynced_changes() {
    let mut disks = BTreeMap::<String, Disk>::new();
    let mut rng = Rng::new(1);
    let open = |name: &str| {
        let disk = disks.entry(name.to_owned()).or_default();
        disk.restore_power(&mut rng);
        DiskResult::Ok(disk.clone())
    };
    quorate_raft::conformance::RaftStorageSuite::new().check(open).unwrap();
}

#[test]
fn the_suite_names_the_lost_part_in_a_short_sequence() {
    use quorate_raft::conformance::RaftStorageProperty::{Election, Log, Snapshot};

    for (part, property) in [(ELECTION, Election), (SNAPSHOT, Snapshot), (LOG, Log)] {
        let mut disks = BTreeMap::<String, Disk>::new();
        let open = |name: &str| {
            let disk = disks.entry(name.to_owned()).or_default();
            disk.0.borrow_mut().written[part] = MemoryRaftStorage::default();
            DiskResult::Ok(disk.clone())
        };

        let violation = quorate_raft::conformance::RaftStorageSuite::new().check(open).unwrap_err();
        assert_eq!(violation.property, property);
        assert!(violation.case.lines().count() <= 12, "{violation}");
    }
}

#[test]
fn only_a_storage_without_a_vote_a_snapshot_and_records_is_formatted() {
    let voters = VoterSet::of_ids([0]);
    let mut used = Disk::default();
    StoredRaft::format(&mut used, &voters).unwrap();
    single_voter(&used);

    for part in [ELECTION, SNAPSHOT, LOG] {
        let mut disk = Disk::default();
        disk.0.borrow_mut().written[part] = used.0.borrow().written[part].clone();
        assert!(matches!(StoredRaft::format(&mut disk, &voters), Err(RaftStorageError::NotEmpty)));
    }
}

#[test]
fn a_snapshot_that_is_not_newer_than_the_last_is_ignored() {
    let disk = Disk::default();
    let mut node = single_voter(&disk);
    node.save_snapshot(OffsetAndEpoch::new(5, 1), b"state").unwrap();
    let before = disk.0.borrow().written.clone();

    for end in [3, 5] {
        node.save_snapshot(OffsetAndEpoch::new(end, 1), b"late").unwrap();
    }
    assert_eq!(disk.0.borrow().written, before);
}

#[test]
fn a_stored_batch_of_another_epoch_or_without_records_is_not_applied() {
    for (count, epoch) in [(2, 2), (0, 1)] {
        let mut disk = Disk::default();
        let mut node = single_voter(&disk);
        disk.truncate(Offset(5)).unwrap();
        disk.append(&[RaftBatch::data(Offset(5), count, Epoch(epoch), Vec::new())]).unwrap();

        let result = node.read_committed(Offset(5));
        assert!(matches!(result, Err(RaftStorageError::MissingBatch(Offset(5)))));
    }
}
