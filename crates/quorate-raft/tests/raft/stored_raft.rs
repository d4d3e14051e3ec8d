//! `StoredRaft` on a storage that loses its power at any call, and then keeps any of its parts.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use quorate_raft::conformance::{RaftStorageProperty, RaftStorageSuite, Violation};
use quorate_raft::rpc::{self, FetchResult, Request, Response};
use quorate_raft::{
    CommittedData, Config, Destination, MemoryRaftStorage, OutboundId, RaftBatch, RaftInput,
    RaftOutput, RaftStorage, RaftStorageError, RequestId, StorageIdentity, StoredRaft,
};
use quorate_types::{
    Endpoint, Epoch, ErrorCode, MonoTime, NodeId, Offset, OffsetAndEpoch, ReplicaKey, Rng, Voter,
};

use crate::storage_identity::with_next_format_version;

pub const CLUSTER_ID: &str = "test";

pub const ELECTION: usize = 0;
pub const SNAPSHOT: usize = 1;
pub const LOG: usize = 2;

#[derive(Default)]
pub struct DiskState {
    pub written: [MemoryRaftStorage; 3],
    pub durable: [MemoryRaftStorage; 3],
    pub writes_until_failure: Option<u64>,
    fails_reads: bool,
    sync_count: usize,
}

#[derive(Clone, Default)]
pub struct Disk(pub Rc<RefCell<DiskState>>);

type DiskResult<T = ()> = Result<T, &'static str>;

pub fn identity(id: usize) -> StorageIdentity {
    let directory_id = Rng::new(id as u64).uuid().into();
    StorageIdentity { cluster_id: CLUSTER_ID.into(), node_id: NodeId(id as i32), directory_id }
}

pub fn config(id: usize) -> Config {
    let mut config = Config::new(ReplicaKey::new(NodeId(id as i32), None));
    config.endpoints = vec![Endpoint { name: "RAFT".into(), host: format!("node-{id}"), port: 1 }];
    config.max_snapshot_fetch_bytes = 100;
    config.max_fetch_bytes = 500;
    config.fetch_window = [1, 4, 4][id];
    config
}

impl Disk {
    /// The new disk of one of the first voters.
    pub fn formatted(id: usize, voter_count: usize) -> Disk {
        let voter = |id| {
            let Config { local, endpoints, kraft_versions, .. } = config(id);
            let directory = Some(identity(id).directory_id);
            (local.id, Voter { directory, endpoints, kraft_versions })
        };
        let voters = (0..voter_count).map(voter).collect();

        let mut disk = Disk::default();
        StoredRaft::create_with_voters(&mut disk, &identity(id), &voters).unwrap();
        disk
    }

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

    fn read_election(&mut self) -> DiskResult<Option<Vec<u8>>> {
        self.read(ELECTION, |part| part.read_election())
    }

    fn save_election(&mut self, election: &[u8]) -> DiskResult {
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

fn open(id: usize, disk: &Disk, now: MonoTime) -> Result<StoredRaft<Disk>, RaftStorageError> {
    StoredRaft::open(disk.clone(), CLUSTER_ID, config(id), Rng::new(now.0 + id as u64), now)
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
    let disks = Vec::from_iter((0..count).map(|id| Disk::formatted(id, count)));
    let start = |id: usize, now| Node::new(open(id, &disks[id], now).unwrap());
    let mut nodes = Vec::from_iter((0..count).map(|id| start(id, now)));
    let mut network = Network::default();
    let mut committed = BTreeMap::new();
    let mut isolated = None;

    for step in 0..700 {
        now = now + Duration::from_millis(100);
        let has_faults = step < 500;
        if rng.one_in(30) || !has_faults {
            isolated = has_faults.then_some(rng.index(3));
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
            node.stored.raft_mut().as_mut().handle(now, input);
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
    let mut nodes =
        [0, 1, SLOW].map(|id| Node::new(open(id, &Disk::formatted(id, 3), now).unwrap()));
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
                nodes[id].stored.raft_mut().as_mut().handle(now, input);
                nodes[id].run(id, now, &mut network).unwrap();
            }
        }
        assert!(step != 600 || nodes[SLOW].state.len() > 500, "the follower does not catch up");
    }

    // Afterwards the leader deletes its old records again.
    assert!(nodes.iter().all(|node| node.applied.offset - node.stored.raft().log_start() < 30));
}

/// A single voter with the committed batches 0..3, 3..5, 5..7 and 7..9.
pub fn single_voter(disk: &Disk) -> StoredRaft<Disk> {
    let mut node = open(0, disk, MonoTime::ZERO).unwrap();
    while node.poll(MonoTime::ZERO).unwrap().is_some() {}

    disk.0.borrow_mut().sync_count = 0;
    (0..3).for_each(|value| append(&mut node, MonoTime::ZERO, value));
    while node.poll(MonoTime::ZERO).unwrap().is_some() {}
    node
}

#[test]
fn one_sync_covers_a_group_of_appends() {
    let disk = Disk::formatted(0, 1);
    assert_eq!(single_voter(&disk).raft().high_watermark(), Some(Offset(9)));
    assert_eq!(disk.0.borrow().sync_count, 1);
}

#[test]
fn a_failed_read_stops_the_node_for_good() {
    let disk = Disk::formatted(0, 1);
    let mut node = single_voter(&disk);
    disk.0.borrow_mut().fails_reads = true;
    node.read_committed(Offset(3)).unwrap_err();

    disk.0.borrow_mut().fails_reads = false;
    let error = node.poll(MonoTime::ZERO).unwrap_err().to_string();
    assert!(error.contains("read_batch has failed: a bad sector"), "{error}");
}

#[test]
fn a_refused_snapshot_changes_nothing() {
    let disk = Disk::formatted(0, 1);
    single_voter(&disk);
    let mut node = single_voter(&disk);
    let before = disk.0.borrow().written.clone();

    for (end, epoch) in [(4, 1), (5, 2), (99, 1)] {
        node.save_snapshot(OffsetAndEpoch::new(end, epoch), b"state").unwrap_err();
    }
    assert_eq!(disk.0.borrow().written, before);
    node.save_snapshot(OffsetAndEpoch::new(5, 1), b"state").unwrap();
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
    RaftStorageSuite::new().check(open).unwrap();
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

        let violation = RaftStorageSuite::new().check(open).unwrap_err();
        assert_eq!(violation.property, property);
        assert!(violation.case.lines().count() <= 12, "{violation}");
    }
}

/// Checks a storage whose file is the payload of its last batch. `on_damage` gets the storage
/// without that batch, and the batch with the damaged payload.
fn check_damage(
    on_damage: fn(&mut Disk, RaftBatch<Vec<u8>>),
) -> Result<(), Violation<RaftStorageProperty>> {
    let disks = RefCell::new(BTreeMap::<String, Disk>::new());
    let disk = |name: &str| disks.borrow_mut().entry(name.to_owned()).or_default().clone();
    let last_batch = |name: &str| {
        let read = |from| disk(name).read_batch(from).unwrap();
        std::iter::successors(read(Offset::ZERO), |batch| read(batch.end)).last().unwrap()
    };

    RaftStorageSuite::new().check_damage(
        |name| DiskResult::Ok(disk(name)),
        |name| Ok(last_batch(name).payload),
        |name, bytes| {
            let damaged = RaftBatch { payload: bytes.to_vec(), ..last_batch(name) };
            disk(name).truncate(damaged.base).unwrap();
            on_damage(&mut disk(name), damaged);
            Ok(())
        },
    )
}

#[test]
fn the_suite_accepts_an_error_after_damage_but_no_altered_or_dropped_batch() {
    check_damage(|disk, _| disk.0.borrow_mut().fails_reads = true).unwrap();

    let altered = check_damage(|disk, batch| disk.append(&[batch]).unwrap()).unwrap_err();
    let dropped = check_damage(|_, _| {}).unwrap_err();
    for (violation, text) in [(altered, "another content"), (dropped, "returns nothing")] {
        assert_eq!(violation.property, RaftStorageProperty::DamageIsReported);
        assert!(violation.details.contains(text), "{violation}");
    }
}

#[test]
fn a_snapshot_that_is_not_newer_than_the_last_is_ignored() {
    let disk = Disk::formatted(0, 1);
    let mut node = single_voter(&disk);
    node.save_snapshot(OffsetAndEpoch::new(7, 1), b"state").unwrap();
    let before = disk.0.borrow().written.clone();

    for end in [5, 7] {
        node.save_snapshot(OffsetAndEpoch::new(end, 1), b"late").unwrap();
    }
    assert_eq!(disk.0.borrow().written, before);
}

#[test]
fn a_stored_batch_of_another_epoch_or_without_records_is_not_applied() {
    for (count, epoch) in [(2, 2), (0, 1)] {
        let mut disk = Disk::formatted(0, 1);
        let mut node = single_voter(&disk);
        disk.truncate(Offset(7)).unwrap();
        disk.append(&[RaftBatch::data(Offset(7), count, Epoch(epoch), Vec::new())]).unwrap();

        let result = node.read_committed(Offset(7));
        assert!(matches!(result, Err(RaftStorageError::MissingBatch(Offset(7)))));
    }
}

#[test]
fn a_log_with_a_gap_or_a_batch_without_records_does_not_open() {
    for (base, count) in [(8, 1), (7, 0)] {
        let mut disk = single_voter(&Disk::formatted(0, 1)).into_storage();
        disk.truncate(Offset(7)).unwrap();
        disk.append(&[RaftBatch::data(Offset(base), count, Epoch(1), Vec::new())]).unwrap();

        let result = open(0, &disk, MonoTime::ZERO);
        assert!(matches!(result, Err(RaftStorageError::MissingBatch(Offset(7)))), "{result:?}");
    }
}

/// Polls the node until it is idle.
fn drain(node: &mut StoredRaft<Disk>) -> Result<(), RaftStorageError> {
    while node.poll(MonoTime::ZERO)?.is_some() {}
    Ok(())
}

/// A response of node 1 as the leader of `epoch`, before its records are read.
fn fetch_response(epoch: i32, body: FetchResult<Range<Offset>>) -> Response {
    Response::Fetch(rpc::FetchResponse {
        error: ErrorCode::None,
        leadership: leadership(epoch),
        high_watermark: None,
        log_start: Offset::ZERO,
        max_bytes: 10_000,
        body,
        max_window: 1,
    })
}

fn leadership(epoch: i32) -> rpc::LeaderAndEpoch {
    rpc::LeaderAndEpoch { epoch: Epoch(epoch), leader: Some(NodeId(1)), endpoints: Vec::new() }
}

/// Completes a response with the records `from..9`. Returns the end of the records that it reads.
fn serve(
    node: &mut StoredRaft<Disk>,
    epoch: i32,
    from: i64,
) -> Result<Option<Offset>, RaftStorageError> {
    let body = fetch_response(epoch, FetchResult::Records(Offset(from)..Offset(9)));
    Ok(node.peer_response(RequestId(0), body)?.unwrap().records_end())
}

#[test]
fn a_response_from_an_earlier_epoch_or_for_deleted_records_is_sent_without_records() {
    // The restarted leader resigns into epoch 2, and wins epoch 3.
    let disk = single_voter(&Disk::formatted(0, 1)).into_storage();
    let mut node = single_voter(&disk);
    for end in [5, 7] {
        node.save_snapshot(OffsetAndEpoch::new(end, 1), b"state").unwrap();
    }

    // The storage is not read for such a response, so a bad sector goes unnoticed.
    for (epoch, from, end) in [(3, 5, Some(Offset(9))), (1, 5, None), (3, 3, None)] {
        disk.0.borrow_mut().fails_reads = end.is_none();
        assert_eq!(serve(&mut node, epoch, from).unwrap(), end, "{from} in epoch {epoch}");
    }
}

#[test]
fn a_fetch_of_a_lost_batch_stops_the_leader_but_a_fetch_within_a_batch_does_not() {
    let mut disk = Disk::formatted(0, 1);
    let mut node = single_voter(&disk);
    assert_eq!(serve(&mut node, 1, 8).unwrap(), None);

    disk.truncate(Offset(7)).unwrap();
    assert!(matches!(serve(&mut node, 1, 3), Err(RaftStorageError::MissingBatch(Offset(7)))));
}

#[test]
fn a_transfer_keeps_its_records_until_it_is_idle_for_30_seconds_or_ten_minutes_old() {
    for (used_at, saved_at, log_start) in [(0, 29, 3), (0, 30, 5), (590, 599, 3), (590, 600, 5)] {
        let time = |seconds| MonoTime::ZERO + Duration::from_secs(seconds);
        let mut node = single_voter(&Disk::formatted(0, 1));
        let offered = OffsetAndEpoch::new(3, 1);
        node.save_snapshot(offered, b"state").unwrap();
        node.peer_response(RequestId(0), fetch_response(1, FetchResult::Snapshot(offered)))
            .unwrap();
        node.save_snapshot(OffsetAndEpoch::new(5, 1), b"state").unwrap();

        node.handle(time(used_at), RaftInput::Tick);
        serve(&mut node, 1, 3).unwrap();

        node.handle(time(saved_at), RaftInput::Tick);
        node.save_snapshot(OffsetAndEpoch::new(7, 1), b"state").unwrap();
        while node.poll(time(saved_at)).unwrap().is_some() {}
        assert_eq!(node.raft().log_start(), Offset(log_start), "after {saved_at} s");
    }
}

/// A leader that has offered a snapshot of its whole log, which ends at 9.
fn leader_with_transfer() -> StoredRaft<Disk> {
    let mut node = single_voter(&Disk::formatted(0, 1));
    let offered = OffsetAndEpoch::new(9, 1);
    node.save_snapshot(offered, b"state").unwrap();
    node.peer_response(RequestId(0), fetch_response(1, FetchResult::Snapshot(offered))).unwrap();
    node
}

/// Commits two batches of two records.
fn grow_log(node: &mut StoredRaft<Disk>, seconds: u64) {
    let now = MonoTime::ZERO + Duration::from_secs(seconds);
    (0..2).for_each(|value| append(node, now, value));
    while node.poll(now).unwrap().is_some() {}
}

fn save_whole_log(node: &mut StoredRaft<Disk>) {
    node.save_snapshot(OffsetAndEpoch::new(node.raft().log_end().0, 1), b"state").unwrap();
    drain(node).unwrap();
}

/// Responds to a fetch from `from`, and returns the offset of the follower's next fetch.
fn fetch(node: &mut StoredRaft<Disk>, from: Offset, max_bytes: u32) -> Offset {
    let mut body = fetch_response(1, FetchResult::Records(from..node.raft().log_end()));
    if let Response::Fetch(fetch) = &mut body {
        fetch.max_bytes = max_bytes;
    }
    let response = node.peer_response(RequestId(0), body).unwrap().unwrap();
    response.records_end().unwrap_or_else(|| panic!("the records from {from} are deleted"))
}

#[test]
fn a_follower_that_has_caught_up_does_not_prolong_its_transfer() {
    let mut node = leader_with_transfer();
    let mut offset = Offset(9);

    // The follower gets all records twice between two snapshots, but fetches from before each.
    for round in 1..=12 {
        grow_log(&mut node, 5 * round);
        offset = fetch(&mut node, offset, 10_000);
        grow_log(&mut node, 5 * round);
        save_whole_log(&mut node);
        offset = fetch(&mut node, offset, 10_000);
    }

    let previous_snapshot = Offset(offset.0 - 8);
    assert_eq!(node.raft().log_start(), previous_snapshot);
}

#[test]
fn a_follower_that_has_not_caught_up_keeps_its_records() {
    // Its first fetches come before the next snapshot, or only after it.
    for early_fetches in 0..3 {
        let mut node = leader_with_transfer();
        let mut offset = Offset(9);
        for _ in 0..early_fetches {
            grow_log(&mut node, 0);
            offset = fetch(&mut node, offset, 1);
        }

        // For a minute, it gets one batch while the log grows by two.
        for round in 1..=12 {
            grow_log(&mut node, 5 * round);
            save_whole_log(&mut node);
            offset = fetch(&mut node, offset, 1);
        }
    }
}

#[test]
fn a_follower_whose_round_trip_outlasts_two_snapshots_keeps_its_records() {
    let mut node = leader_with_transfer();
    let mut offset = Offset(9);
    for round in 1..=12 {
        for _ in 0..2 {
            grow_log(&mut node, 5 * round);
            save_whole_log(&mut node);
        }
        offset = fetch(&mut node, offset, 10_000);
    }
}

#[test]
fn a_follower_does_not_prolong_the_older_transfer_of_a_silent_follower() {
    let mut node = leader_with_transfer();

    // The first follower's last fetch leaves it behind the snapshot for the second follower.
    grow_log(&mut node, 0);
    save_whole_log(&mut node);
    fetch(&mut node, Offset(9), 1);
    let offered = OffsetAndEpoch::new(13, 1);
    node.peer_response(RequestId(0), fetch_response(1, FetchResult::Snapshot(offered))).unwrap();

    let mut offset = offered.offset;
    for round in 1..=12 {
        grow_log(&mut node, 5 * round);
        save_whole_log(&mut node);
        offset = fetch(&mut node, offset, 1);
    }
    assert_eq!(node.raft().log_start(), offered.offset);
}

/// Raft still knows the previous snapshot, whose bytes are gone. Without an error, the follower
/// would ask for the same chunk until the next snapshot.
#[test]
fn a_follower_that_resumes_an_expired_transfer_learns_that_the_snapshot_is_gone() {
    for (silent_seconds, expected) in [(29, ErrorCode::None), (30, ErrorCode::SnapshotNotFound)] {
        let mut node = leader_with_transfer();
        grow_log(&mut node, silent_seconds);
        save_whole_log(&mut node);

        let now = MonoTime::ZERO + Duration::from_secs(silent_seconds);
        let body = Request::FetchSnapshot(rpc::FetchSnapshotRequest {
            replica: None,
            epoch: Epoch(1),
            id: OffsetAndEpoch::new(9, 1),
            position: 1,
            max_bytes: 1,
        });
        node.raft_mut().as_mut().handle(now, RaftInput::Request { from: RequestId(1), body });

        let Some(RaftOutput::SendResponse { to, body }) = node.poll(now).unwrap() else {
            panic!("the leader does not respond");
        };
        let Some(rpc::PeerResponse::FetchSnapshot(chunk)) = node.peer_response(to, body).unwrap()
        else {
            panic!("the response is not for FetchSnapshot");
        };
        assert_eq!(chunk.error, expected, "after {silent_seconds} s");
    }
}

/// A node with the records 0..13 of epoch 1, which has just learned that node 1 leads epoch 3.
fn new_follower(disk: &Disk) -> StoredRaft<Disk> {
    drain(&mut follow(disk, 1)).unwrap();

    let bounds = [0, 3, 5, 7, 9, 11, 13];
    for pair in bounds.windows(2) {
        let batch = RaftBatch::data(Offset(pair[0]), pair[1] - pair[0], Epoch(1), Vec::new());
        disk.clone().append(&[batch]).unwrap();
    }
    follow(disk, 3)
}

/// Starts node 0, and tells it that node 1 leads `epoch`.
fn follow(disk: &Disk, epoch: i32) -> StoredRaft<Disk> {
    let mut node = open(0, disk, MonoTime::ZERO).unwrap();
    drain(&mut node).unwrap();
    let body = Request::BeginQuorumEpoch(rpc::BeginQuorumEpochRequest {
        voter: None,
        leader: NodeId(1),
        epoch: Epoch(epoch),
        endpoints: Vec::new(),
    });
    node.raft_mut()
        .as_mut()
        .handle(MonoTime::ZERO, RaftInput::Request { from: RequestId(0), body });
    node
}

/// Responds to the node's next request as soon as it is sent.
fn respond(
    node: &mut StoredRaft<Disk>,
    response: Response,
    chunk: &[u8],
) -> Result<(), RaftStorageError> {
    let response = response.into_peer_response(|_| [], |_| (chunk.len() as u64, chunk.to_vec()));
    loop {
        let output = node.poll(MonoTime::ZERO)?.expect("a request");
        if let RaftOutput::SendRequest { call, .. } = output {
            let result = Ok(response.unwrap());
            node.raft_mut().as_mut().handle(MonoTime::ZERO, RaftInput::Response { call, result });
            return Ok(());
        }
    }
}

/// The bytes of a snapshot that ends at 10.
fn leader_snapshot() -> Vec<u8> {
    let mut disk = single_voter(&Disk::formatted(0, 1)).into_storage();
    single_voter(&disk).save_snapshot(OffsetAndEpoch::new(10, 3), b"state").unwrap();
    disk.read_snapshot().unwrap().unwrap()
}

/// The leader offers a snapshot that ends at `offered_end`, and sends `bytes`.
fn transfer_snapshot(
    node: &mut StoredRaft<Disk>,
    offered_end: i64,
    bytes: &[u8],
) -> Result<(), RaftStorageError> {
    let id = OffsetAndEpoch::new(offered_end, 3);
    let chunk = rpc::FetchSnapshotResponse {
        error: ErrorCode::None,
        leadership: leadership(3),
        id,
        size: bytes.len() as u64,
        position: 0,
        max_bytes: 100,
    };
    respond(node, fetch_response(3, FetchResult::Snapshot(id)), &[])?;
    respond(node, Response::FetchSnapshot(chunk), bytes)?;
    drain(node)
}

#[test]
fn a_snapshot_with_another_id_than_offered_leaves_the_log_unchanged() {
    let disk = Disk::formatted(0, 3);
    let result = transfer_snapshot(&mut new_follower(&disk), 11, &leader_snapshot());

    assert!(matches!(result, Err(RaftStorageError::DamagedTransfer)));
    assert_eq!(open(0, &disk, MonoTime::ZERO).unwrap().raft().log_end(), Offset(13));
}

#[test]
fn a_snapshot_of_a_newer_leader_is_not_reported_as_damaged() {
    let disk = Disk::formatted(0, 3);
    let newer = with_next_format_version(&leader_snapshot());
    let result = transfer_snapshot(&mut new_follower(&disk), 10, &newer);

    assert!(matches!(result, Err(RaftStorageError::NewerFormat { version: 2, .. })));
    assert_eq!(open(0, &disk, MonoTime::ZERO).unwrap().raft().log_end(), Offset(13));
}

/// Cuts the power at each write of `action`, with the loss of each unsynced part. The node must
/// restart with one of the `log_ends`.
fn check_restarts(
    voter_count: usize,
    start: fn(&Disk) -> StoredRaft<Disk>,
    action: fn(&mut StoredRaft<Disk>) -> Result<(), RaftStorageError>,
    log_ends: &[i64],
) {
    for lost in [ELECTION, SNAPSHOT, LOG] {
        for writes in 0..10 {
            let disk = Disk::formatted(0, voter_count);
            let mut node = start(&disk);
            disk.0.borrow_mut().writes_until_failure = Some(writes);
            assert!(action(&mut node).is_ok() || writes < 9, "the last run is complete");

            let DiskState { mut written, durable, .. } = disk.0.take();
            written[lost] = durable[lost].clone();
            disk.0.borrow_mut().written = written;
            let end = open(0, &disk, MonoTime::ZERO).unwrap().raft().log_end();
            assert!(log_ends.contains(&end.0), "{end} after {writes} writes");
        }
    }
}

#[test]
fn an_interrupted_installation_leaves_the_old_log_its_truncation_or_the_snapshot() {
    check_restarts(
        3,
        new_follower,
        |node| transfer_snapshot(node, 10, &leader_snapshot()),
        &[13, 11, 10],
    );
}

#[test]
fn a_single_voter_syncs_its_epoch_before_it_writes_its_first_record() {
    // The restarted node elects itself, which adds one record, or three to an empty log.
    check_restarts(1, |disk| open(0, disk, MonoTime::ZERO).unwrap(), drain, &[3, 4]);
}

#[test]
fn a_restart_syncs_what_it_finds_and_deletes_the_batches_before_the_snapshot() {
    let mut disk = Disk::formatted(0, 1);
    single_voter(&disk).save_snapshot(OffsetAndEpoch::new(7, 1), b"state").unwrap();
    disk.append(&[RaftBatch::data(Offset(9), 1, Epoch(1), Vec::new())]).unwrap();

    let node = open(0, &disk, MonoTime::ZERO).unwrap();
    assert!(disk.0.borrow_mut().durable[LOG].read_batch(Offset(9)).unwrap().is_some());
    assert_eq!(disk.read_batch(Offset::ZERO).unwrap().unwrap().base, Offset(7));

    // The restarted node has elected itself in epoch 3.
    let epochs = [6, 7, 10, 11, 12].map(|end| node.raft().epoch_before(Offset(end)));
    assert_eq!(epochs, [None, Some(Epoch(1)), Some(Epoch(1)), Some(Epoch(3)), None]);
}
