//! The warnings of a replica, on the public API.
//!
//! This is a program of its own, because it installs a global subscriber.

use std::{fs, io};

use quorate_broker::replicas::*;
use quorate_metadata::PartitionId;
use quorate_types::{LeaderEpoch, NodeId, Offset, TopicId, Uuid};

/// Only the bounds of a log. Nothing here reads or writes an entry.
struct Bounds {
    start: LogPosition,
    checkpoint: LogPosition,
    end: Offset,
}

impl ReplicaLog for Bounds {
    fn start(&self) -> LogPosition {
        self.start
    }

    fn checkpoint(&self) -> Option<LogPosition> {
        Some(self.checkpoint)
    }

    fn end(&self) -> Offset {
        self.end
    }

    fn epoch_at(&self, _: Offset) -> Option<LeaderEpoch> {
        Some(LeaderEpoch(0))
    }

    fn read(&self, _: Offset, _: usize) -> io::Result<Vec<LogEntry>> {
        unreachable!()
    }

    fn append(&mut self, _: &[LogEntry]) -> io::Result<()> {
        unreachable!()
    }

    fn truncate(&mut self, _: Offset) -> io::Result<()> {
        unreachable!()
    }

    fn reset(&mut self, start: LogPosition) -> io::Result<()> {
        self.start = start;
        self.end = start.offset;
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn at(offset: i64) -> LogPosition {
    LogPosition { offset: Offset(offset), last_epoch: Some(LeaderEpoch(0)) }
}

fn receive(follower: &mut PartitionReplica<Bounds>, data: FetchedData) {
    let (_, request) = follower.fetch_request().unwrap();
    let response = ReplicaFetchResponse { request, result: Ok(data) };
    if let Some(needed) = follower.handle_fetch_response(response).unwrap() {
        let store = |log: &mut Bounds| {
            log.checkpoint = needed.position();
            Ok(())
        };
        follower.install_snapshot(needed, needed.position(), store).unwrap();
    }
}

#[test]
fn dropped_entries_and_repeated_snapshots_are_warnings() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN);
    subscriber.with_writer(file.reopen().unwrap()).init();
    let count = |text| fs::read_to_string(&file).unwrap().matches(text).count();

    let id = PartitionId::new(TopicId(Uuid::ZERO), 0);
    let directory = conformance::directory("data", false);
    let log = Bounds { start: at(2), checkpoint: at(10), end: Offset(9) };
    let mut follower = PartitionReplica::new(id, &directory, log);
    follower.assign(&conformance::assignment(
        id,
        &directory,
        NodeId(2),
        &[NodeId(1)],
        LeaderEpoch(0),
    ));
    assert_eq!(count("dropping the entries from 2 to 9"), 1);

    // The follower catches up between these two snapshots.
    receive(&mut follower, FetchedData::Trimmed { snapshot: at(20) });
    receive(
        &mut follower,
        FetchedData::Entries { entries: Vec::new(), high_watermark: Offset(20) },
    );
    receive(&mut follower, FetchedData::Trimmed { snapshot: at(30) });
    assert_eq!(count("needs another snapshot"), 0);

    receive(&mut follower, FetchedData::Trimmed { snapshot: at(40) });
    assert_eq!(count("needs another snapshot"), 1);
}
