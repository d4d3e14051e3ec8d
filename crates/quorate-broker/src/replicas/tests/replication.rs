//! A leader and a follower that exchange fetches. The expected logs follow from one invariant: the
//! follower ends with the leader's log, and never removes an entry that both logs have.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};

use bytes::Bytes;
use proptest::prelude::*;
use quorate_metadata::{MetadataImage, Partition, PartitionId};
use quorate_types::{
    BrokerEpoch, DirectoryId, ErrorCode, LeaderEpoch, MonoTime, NodeId, Offset, TopicId, Uuid,
};

use crate::replicas::*;
use crate::testing::WakeCounter;

const ID: PartitionId = PartitionId { topic: TopicId(Uuid::ZERO), index: 0 };
pub(super) const EPOCH: i32 = 100;

type InMemory = PartitionReplica<Vec<LogEntry>>;

pub(super) fn log(epochs: &[i32]) -> Vec<LogEntry> {
    let entry = |(offset, epoch): (i64, &i32)| LogEntry {
        offset: Offset(offset),
        end: Offset(offset + 1),
        epoch: LeaderEpoch(*epoch),
        data: Bytes::new(),
    };
    (0..).zip(epochs).map(entry).collect()
}

pub(super) fn leading(epoch: i32) -> ReplicaRole {
    let partition = Partition {
        replicas: [1, 2].map(NodeId).into_iter().collect(),
        isr: [1, 2].map(NodeId).into_iter().collect(),
        leader_epoch: LeaderEpoch(epoch),
        ..Partition::default()
    };
    let isr = PartitionIsr::new(NodeId(1), &partition, &MetadataImage::default(), 2);
    ReplicaRole::Leader(isr.into())
}

pub(super) fn following() -> ReplicaRole {
    ReplicaRole::Follower(FollowedLeader {
        id: NodeId(1),
        address: None,
        follower: NodeId(2),
        follower_epoch: BrokerEpoch(7),
        is_in_isr: true,
    })
}

pub(super) fn assign(
    replica: &mut PartitionReplica<impl ReplicaLog>,
    epoch: i32,
    role: ReplicaRole,
) {
    assign_copy(replica, epoch, role, false);
}

pub(super) fn assign_copy(
    replica: &mut PartitionReplica<impl ReplicaLog>,
    epoch: i32,
    role: ReplicaRole,
    is_unfinished_copy: bool,
) {
    replica.assign(&AssignedReplica {
        is_unfinished_copy,
        closed: None,
        description: None,
        partition: ID,
        topic_name: "blobs".into(),
        directory: replica.directory().clone(),
        leader_epoch: LeaderEpoch(epoch),
        role,
        configs: Default::default(),
    });
}

pub(super) fn replica<L: ReplicaLog>(log: L, role: ReplicaRole) -> PartitionReplica<L> {
    let directory = ReplicaDirectory::new(
        DirectoryId::LOST,
        "/".into(),
        true,
        Default::default(),
        Default::default(),
    );
    let mut replica = PartitionReplica::new(ID, &directory, log);
    assign(&mut replica, EPOCH, role);
    replica
}

pub(super) fn pair(leader: &[i32], follower: &[i32]) -> (InMemory, InMemory) {
    (replica(log(leader), leading(EPOCH)), replica(log(follower), following()))
}

pub(super) fn fetch(
    leader: &mut PartitionReplica<impl ReplicaLog>,
    follower: &PartitionReplica<impl ReplicaLog>,
) -> ReplicaFetchResponse {
    leader.handle_fetch(MonoTime::ZERO, follower.fetch_request().unwrap().1, 1)
}

proptest! {
    /// After the common prefix, the two replicas have led in turns without fetching (KIP-279).
    #[test]
    fn a_follower_ends_with_the_log_of_the_leader(
        common in 0..4usize,
        turns in prop::collection::vec((0..2usize, 0..3usize), 0..8),
    ) {
        let mut epochs = [vec![0; common], vec![0; common]];
        for (epoch, (writer, count)) in (0..).zip(turns) {
            epochs[writer].extend(vec![epoch; count]);
        }
        let (mut leader, mut follower) = pair(&epochs[0], &epochs[1]);

        let mut responses = Vec::new();
        for _ in 0..30 {
            // All earlier responses arrive again.
            responses.insert(0, fetch(&mut leader, &follower));
            for response in responses.clone() {
                follower.handle_fetch_response(response).unwrap();
            }

            let pairs = leader.log().iter().zip(follower.log());
            let equal = pairs.take_while(|(entry, other)| entry == other).count();
            prop_assert!(equal >= common);
            prop_assert!(leader.high_watermark().max(follower.high_watermark()).0 <= equal as i64);
        }
        prop_assert_eq!(follower.log(), leader.log());
        prop_assert_eq!(follower.high_watermark(), leader.log().end());
    }
}

#[test]
fn the_end_of_an_epoch_is_the_start_of_the_next_epoch() {
    let (leader, _) = pair(&[2, 2, 5], &[]);
    for (requested, epoch, end) in [(1, 1, 0), (2, 2, 2), (4, 2, 2), (5, 5, 3), (9, 5, 3)] {
        let expected = EpochEnd { epoch: LeaderEpoch(epoch), end: Offset(end) };
        assert_eq!(leader.end_of_epoch(LeaderEpoch(requested)), expected);
    }
}

#[test]
fn a_response_from_an_earlier_role_or_epoch_is_ignored() {
    for leader_log in [&[0][..], &[0, 0, 0]] {
        for role in [following(), leading(EPOCH + 1), ReplicaRole::Idle] {
            let (mut leader, mut follower) = pair(leader_log, &[0, 0]);
            let response = fetch(&mut leader, &follower);
            assert!(!response.is_empty());

            assign(&mut follower, EPOCH + 1, role);
            follower.handle_fetch_response(response).unwrap();
            assert_eq!(*follower.log(), log(&[0, 0]));
        }
    }
}

#[test]
fn a_client_reads_an_entry_only_after_the_follower_has_acknowledged_it() {
    let (mut leader, mut follower) = pair(&[], &[]);
    let appended = leader.append("blob".into()).unwrap();
    for is_committed in [false, true] {
        follower.handle_fetch_response(fetch(&mut leader, &follower)).unwrap();
        assert_eq!(appended.isr.is_committed(appended.end), Ok(is_committed));
        assert_eq!(leader.read_committed(Offset(0), 0).unwrap().len(), usize::from(is_committed));
    }
    assert_eq!(leader.read_committed(Offset(-1), 1), Err(ErrorCode::OffsetOutOfRange));
}

#[test]
fn a_response_that_does_not_fit_the_log_changes_nothing() {
    let entry = |offset, end, epoch| {
        let entry =
            LogEntry { offset: Offset(offset), end: Offset(end), ..log(&[epoch]).remove(0) };
        FetchedData::Entries { entries: vec![entry], high_watermark: Offset(i64::MAX) }
    };
    let diverged = |end| FetchedData::Diverged {
        epoch_end: EpochEnd { epoch: LeaderEpoch(5), end: Offset(end) },
        snapshot: LogPosition::default(),
    };
    let trimmed = |offset, epoch: Option<i32>| FetchedData::Trimmed {
        snapshot: LogPosition { offset: Offset(offset), last_epoch: epoch.map(LeaderEpoch) },
    };
    let snapshots =
        [trimmed(-1, Some(5)), trimmed(0, None), trimmed(9, None), trimmed(9, Some(EPOCH + 1))];

    let entries =
        [entry(0, 2, 5), entry(1, 1, 5), entry(1, 2, 4), entry(2, 3, 5), entry(1, 2, EPOCH + 1)];
    for data in entries.into_iter().chain([diverged(-1), diverged(1)]).chain(snapshots) {
        let (_, mut follower) = pair(&[], &[5]);
        let (_, request) = follower.fetch_request().unwrap();
        let response = ReplicaFetchResponse { request, result: Ok(data) };
        assert_eq!(follower.handle_fetch_response(response), Err(ErrorCode::CorruptMessage));
        assert_eq!((follower.log(), follower.high_watermark()), (&log(&[5]), Offset(0)));
        assert!(follower.directory().is_intact());
    }
}

#[test]
fn a_request_with_impossible_values_commits_nothing() {
    let (mut leader, follower) = pair(&[5], &[5]);
    let (_, valid) = follower.fetch_request().unwrap();
    for request in [
        ReplicaFetchRequest { offset: Offset(i64::MIN), ..valid },
        ReplicaFetchRequest { offset: Offset(i64::MAX), ..valid },
        ReplicaFetchRequest { offset: Offset(2), last_epoch: None, ..valid },
        ReplicaFetchRequest { partition: PartitionId { index: 1, ..ID }, ..valid },
    ] {
        let response = leader.handle_fetch(MonoTime::ZERO, request, 1);
        assert!(!matches!(response.result, Ok(FetchedData::Entries { .. })), "{response:?}");
        assert_eq!(leader.high_watermark(), Offset(0));
    }
}

/// A log with one entry of epoch 0. Each change runs the function, and has no effect.
struct BrokenLog(fn() -> io::Result<()>);

impl ReplicaLog for BrokenLog {
    fn end(&self) -> Offset {
        Offset(1)
    }

    fn epoch_at(&self, _: Offset) -> Option<LeaderEpoch> {
        Some(LeaderEpoch(0))
    }

    fn read(&self, _: Offset, _: usize) -> io::Result<Vec<LogEntry>> {
        Ok(log(&[0]))
    }

    fn append(&mut self, _: &[LogEntry]) -> io::Result<()> {
        self.0()
    }

    fn truncate(&mut self, _: Offset) -> io::Result<()> {
        self.0()
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_broken_log_takes_its_replica_or_its_directory_offline() {
    for leader_log in [&[][..], &[0, 0]] {
        for (log, is_offline, fails_directory) in [
            (BrokenLog(|| Err(io::ErrorKind::ResourceBusy.into())), false, false),
            (BrokenLog(|| Err(io::ErrorKind::InvalidData.into())), true, false),
            (BrokenLog(|| panic!("a bug")), true, false),
            (BrokenLog(|| Ok(())), true, false),
            (BrokenLog(|| Err(io::ErrorKind::StorageFull.into())), true, true),
        ] {
            let (mut leader, _) = pair(leader_log, &[]);
            let mut follower = replica(log, following());
            let result = follower.handle_fetch_response(fetch(&mut leader, &follower));

            assert_eq!(result, Err(ErrorCode::KafkaStorageError));
            assert_eq!(follower.fetch_request().is_none(), is_offline);
            assert_eq!(follower.directory().is_intact(), !is_offline);
            assert_eq!(follower.directory().has_failed(), fails_directory);
        }
    }
}

#[test]
fn a_waiting_fetch_is_woken_by_an_append_or_a_resignation_and_returns_what_is_new() {
    for resigns in [false, true] {
        let (mut leader, mut follower) = pair(&[0], &[0]);
        let (_, request) = follower.fetch_request().unwrap();
        let wakes = Arc::new(WakeCounter::default());
        let waker = Waker::from(wakes.clone());
        let context = &mut Context::from_waker(&waker);

        // The first fetch commits the entry, which the follower must learn.
        let first = leader.begin_fetch(MonoTime::ZERO, request);
        assert!(pin!(first.ready()).poll(context).is_ready());
        follower.handle_fetch_response(leader.complete_fetch(first, 1)).unwrap();

        let second = leader.begin_fetch(MonoTime::ZERO, request);
        let mut ready = Box::pin(second.ready());
        assert!(ready.as_mut().poll(context).is_pending());
        if resigns {
            leader.leader_isr(None).unwrap().update(PartitionIsr::resign);
        } else {
            drop(leader.append("new".into()).unwrap());
        }
        assert_eq!(wakes.count(), 1);
        assert!(ready.as_mut().poll(context).is_ready());

        drop(ready);
        let result = follower.handle_fetch_response(leader.complete_fetch(second, 1));
        assert_eq!(result.is_err(), resigns);
        assert_eq!(follower.log(), leader.log());
    }
}

#[test]
fn a_high_watermark_survives_a_lagging_leader_and_an_epoch_that_never_starts() {
    let (_, mut follower) = pair(&[], &[0, 0]);
    let (_, request) = follower.fetch_request().unwrap();
    for high_watermark in [Offset(2), Offset(1)] {
        let result = Ok(FetchedData::Entries { entries: Vec::new(), high_watermark });
        follower.handle_fetch_response(ReplicaFetchResponse { request, result }).unwrap();
        assert_eq!(follower.high_watermark(), Offset(2));
    }

    let ReplicaRole::Leader(isr) = leading(EPOCH + 1) else { unreachable!() };
    isr.update(PartitionIsr::resign);
    assign(&mut follower, EPOCH + 1, ReplicaRole::Leader(isr));
    assert_eq!(follower.high_watermark(), Offset(2));
}

#[test]
fn only_a_leader_serves_reads_and_only_up_to_the_high_watermark() {
    let (mut leader, follower) = pair(&[0, 0, 0], &[0, 0]);
    fetch(&mut leader, &follower);
    assert_eq!(leader.read_committed(Offset(0), 1 << 20), Ok(log(&[0, 0])));
    assert_eq!(leader.read_committed(Offset(0), 1), Ok(log(&[0])));
    assert_eq!(leader.read_committed(Offset(3), 1), Ok(Vec::new()));
    assert_eq!(leader.read_committed(Offset(4), 1), Err(ErrorCode::OffsetOutOfRange));

    assign(&mut leader, EPOCH + 1, following());
    assert_eq!(leader.read_committed(Offset(0), 1), Err(ErrorCode::NotLeaderOrFollower));
    assert_eq!(leader.high_watermark(), Offset(2));

    leader.directory().fail("no space");
    assert_eq!(leader.read_unapplied(LogPosition::default(), 1), Err(ErrorCode::KafkaStorageError));
}

#[test]
fn an_empty_batch_is_refused_and_a_fetch_without_room_reads_nothing() {
    let (mut leader, follower) = pair(&[0], &[]);
    let appended = leader.append_batch(0, true, |_, _| Bytes::new());
    assert_eq!(appended.err(), Some(ErrorCode::InvalidRecord));
    assert!(leader.handle_fetch(MonoTime::ZERO, follower.fetch_request().unwrap().1, 0).is_empty());
}
