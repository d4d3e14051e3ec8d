//! A node's disk: the files that survive a crash, and the operations that are not synced yet.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_raft::{DiskSeq, ElectionState, LogSummary, PersistentState};
use quorate_types::{ControlRecord, KRaftVersion, Offset, OffsetAndEpoch, VoterSet};

/// The size of each snapshot. It is fetched in chunks of one byte.
pub const SNAPSHOT_BYTES: u64 = 2;

/// The payload of batches, which is empty, and of snapshot chunks, which each contain the whole
/// snapshot.
#[derive(Debug, Clone, Default)]
pub struct Payload(pub Vec<ModelBatch>);

pub type ModelBatch = quorate_raft::RaftBatch<Payload>;

/// The files of one node.
#[derive(Debug, Clone, Default)]
pub struct NodeFiles {
    pub election: Option<ElectionState>,
    /// All batches since offset 0. Those before `start` are only in the snapshot.
    pub log: Vec<ModelBatch>,
    pub start: Offset,
    pub snapshots: BTreeSet<OffsetAndEpoch>,
    /// The voters of the `0-0` checkpoint of a dynamic quorum.
    pub formatted_voters: Option<VoterSet>,
}

/// A change of the files.
#[derive(Debug, Clone)]
pub enum FileChange {
    SaveElection(ElectionState),
    Append(Vec<ModelBatch>),
    Truncate(Offset),
    /// Replaces the log by a snapshot of these batches.
    Install(OffsetAndEpoch, Vec<ModelBatch>),
    /// Changes a partial snapshot file, which is ignored after a restart.
    Other,
}

impl NodeFiles {
    pub fn end(&self) -> Offset {
        self.log.last().map_or(Offset::ZERO, |batch| batch.end)
    }

    pub fn apply(&mut self, job: &FileChange) {
        match job {
            FileChange::SaveElection(state) => self.election = Some(*state),
            FileChange::Append(batches) => self.log.extend(batches.iter().cloned()),
            FileChange::Truncate(end) => self.log.retain(|batch| batch.end <= *end),
            FileChange::Install(id, batches) => {
                self.log = batches.clone();
                self.start = id.offset;
                self.snapshots = BTreeSet::from([*id]);
            }
            FileChange::Other => {}
        }
    }

    /// The voters and the `kraft.version` in the log before `end`.
    pub fn voters_and_version_before(&self, end: Offset) -> (Option<VoterSet>, KRaftVersion) {
        let mut voters = self.formatted_voters.clone();
        let mut version = match voters {
            Some(_) => KRaftVersion::DYNAMIC,
            None => KRaftVersion::STATIC,
        };
        for batch in self.log.iter().filter(|batch| batch.end <= end) {
            for record in &batch.control_records {
                match record {
                    ControlRecord::Voters(set) => voters = Some(set.clone()),
                    ControlRecord::KRaftVersion(known) => version = *known,
                    _ => {}
                }
            }
        }
        (voters, version)
    }

    /// The state from which a process restarts.
    pub fn persistent_state(&self, static_voters: Option<VoterSet>) -> PersistentState {
        let (voters, version) = self.voters_and_version_before(self.start);
        let at = self.start - 1;
        let mut control = vec![(at, ControlRecord::KRaftVersion(version))];
        control.extend(voters.map(|voters| (at, ControlRecord::Voters(voters))));
        let kept = self.log.iter().filter(|batch| batch.base >= self.start);
        let log = LogSummary::of_batches(&kept.cloned().collect::<Vec<ModelBatch>>())
            .expect("Raft writes a log without gaps");
        control.extend(log.control_records);
        let snapshots = self.snapshots.iter().map(|id| (*id, SNAPSHOT_BYTES));
        PersistentState {
            election: self.election,
            log: LogSummary {
                start: self.start,
                end: self.end(),
                epochs: log.epochs,
                control_records: control,
                snapshots: BTreeMap::from_iter(snapshots),
                ..LogSummary::default()
            },
            static_voters,
        }
    }
}

/// The synced files, and the operations that a crash would lose.
#[derive(Debug, Clone, Default)]
pub struct NodeDisk {
    pub synced: NodeFiles,
    pub queue: VecDeque<(DiskSeq, FileChange)>,
}

impl NodeDisk {
    /// The files as the running process sees them.
    pub fn current(&self) -> NodeFiles {
        let mut files = self.synced.clone();
        for (_, job) in &self.queue {
            if !matches!(job, FileChange::Install(..)) {
                files.apply(job);
            }
        }
        files
    }
}
