//! The durable state of a node: its vote, its snapshot, and the log after the snapshot.
//!
//! Each change replaces one file, so a crash leaves either the old state or the new one. That is
//! affordable here because snapshots keep the log short. A real log appends to segment files.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::ops::Range;
use std::path::Path;

use quorate_raft::rpc::FetchSnapshotResponse;
use quorate_raft::{ElectionState, LogSummary, PersistentStateError, RaftBatch};
use quorate_types::{KRaftVersion, Offset, OffsetAndEpoch};
use serde::{Deserialize, Serialize};

/// The bytes of a record, or of a chunk of a snapshot.
pub type Payload = Vec<u8>;

#[derive(Default, Serialize, Deserialize)]
pub struct Disk {
    pub election: Option<ElectionState>,
    pub snapshot: Option<Snapshot>,
    pub log: Vec<RaftBatch<Payload>>,
}

#[derive(Serialize, Deserialize)]
pub struct Snapshot {
    pub id: OffsetAndEpoch,
    pub bytes: Vec<u8>,
}

impl Disk {
    pub fn load(directory: &Path) -> anyhow::Result<Disk> {
        let disk = match fs::read(directory.join("state.json")) {
            Ok(bytes) => serde_json::from_slice(&bytes)?,
            Err(error) if error.kind() == ErrorKind::NotFound => Disk::default(),
            Err(error) => return Err(error.into()),
        };

        // Raft treats the loaded state as durable, but the previous process may have died between
        // renaming the file and syncing the directory.
        File::open(directory)?.sync_all()?;
        Ok(disk)
    }

    /// Returns when the state would survive a power failure.
    pub fn save(&self, directory: &Path) -> anyhow::Result<()> {
        let temporary = directory.join("state.tmp");
        let mut file = File::create(&temporary)?;
        file.write_all(&serde_json::to_vec(self)?)?;
        file.sync_all()?;

        fs::rename(temporary, directory.join("state.json"))?;
        Ok(File::open(directory)?.sync_all()?)
    }

    pub fn summary(&self) -> Result<LogSummary, PersistentStateError> {
        match &self.snapshot {
            Some(Snapshot { id, bytes }) => LogSummary::after_snapshot(
                *id,
                bytes.len() as u64,
                None,
                KRaftVersion::STATIC,
                &self.log,
            ),
            None => LogSummary::of_batches(&self.log),
        }
    }

    pub fn read_log(&self, range: Range<Offset>) -> impl Iterator<Item = &RaftBatch<Payload>> {
        self.log.iter().filter(move |batch| range.contains(&batch.base))
    }

    /// The length and the bytes of the chunk that Raft wants to send.
    pub fn read_chunk(&self, response: &FetchSnapshotResponse) -> (u64, Payload) {
        let snapshot = self.snapshot.as_ref().filter(|snapshot| snapshot.id == response.id);
        let rest = snapshot.and_then(|it| it.bytes.get(response.position as usize..));
        let rest = rest.unwrap_or_default();

        let chunk = &rest[..rest.len().min(response.max_bytes as usize)];
        (chunk.len() as u64, chunk.to_vec())
    }
}
