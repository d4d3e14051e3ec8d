//! A simulated disk that loses unsynced data in a crash.

use std::collections::{BTreeMap, VecDeque};

use quorate_raft::{DiskSeq, ElectionState, LogSummary, PersistentState};
use quorate_types::{
    ControlRecord, Epoch, KRaftVersion, MonoTime, Offset, OffsetAndEpoch, Rng, VoterSet,
};

use crate::node::Batch;

/// A snapshot. It contains the batches that it replaces, so that the invariants can be checked.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Snapshot {
    pub batches: Vec<Batch>,
    pub voters: Option<VoterSet>,
    pub version: KRaftVersion,
}

impl Snapshot {
    /// Ten bytes for each batch.
    pub fn size(&self) -> u64 {
        10 * self.batches.len().max(1) as u64
    }
}

/// The content of a disk.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Files {
    pub election: Option<ElectionState>,
    pub start: Offset,
    /// Batches from `start` on.
    pub log: Vec<Batch>,
    pub snapshots: BTreeMap<OffsetAndEpoch, Snapshot>,
    /// The voter set of a `0-0` checkpoint.
    pub formatted_voters: Option<VoterSet>,
}

/// A change to the files.
#[derive(Debug, Clone)]
pub enum DiskJob {
    Election(ElectionState),
    Append(Vec<Batch>),
    Truncate(Offset),
    Install(OffsetAndEpoch, Snapshot),
    Nothing,
}

impl Files {
    pub fn end(&self) -> Offset {
        self.log.last().map_or(self.start, |batch| batch.end)
    }

    pub fn apply(&mut self, job: &DiskJob) {
        match job {
            DiskJob::Election(state) => self.election = Some(*state),
            DiskJob::Append(batches) => {
                for batch in batches {
                    assert_eq!(batch.base, self.end(), "appends are contiguous");
                    self.log.push(batch.clone());
                }
            }
            DiskJob::Truncate(end) => {
                self.log.retain(|batch| batch.base < *end);
                assert_eq!(self.end(), *end, "truncation at a batch boundary");
            }
            DiskJob::Install(id, snapshot) => {
                self.log.clear();
                self.start = id.offset;
                self.snapshots = BTreeMap::from([(*id, snapshot.clone())]);
            }
            DiskJob::Nothing => {}
        }
    }

    /// Whole batches between two offsets.
    pub fn read(&self, from: Offset, upto: Offset, max: usize) -> Vec<Batch> {
        let wanted = |batch: &&Batch| batch.end > from && batch.end <= upto;
        self.log.iter().filter(wanted).take(max).cloned().collect()
    }

    /// All batches since offset 0, including those that the snapshot at the log's start replaces.
    pub fn all_batches(&self) -> Vec<Batch> {
        let covering = self.snapshots.iter().rev().find(|(id, _)| id.offset >= self.start);
        let mut all = match covering {
            Some((_, snapshot)) => snapshot.batches.clone(),
            None => Vec::new(),
        };
        let end = all.last().map_or(self.start, |batch| batch.end);
        all.extend(self.log.iter().filter(|batch| batch.base >= end).cloned());
        all
    }

    /// The persistent state after a restart.
    pub fn recover(&self, static_voters: Option<VoterSet>) -> PersistentState {
        let mut epochs: Vec<(Epoch, Offset)> = Vec::new();
        let mut control = Vec::new();
        if let Some(voters) = &self.formatted_voters {
            control.push((Offset(-1), ControlRecord::KRaftVersion(KRaftVersion::DYNAMIC)));
            control.push((Offset(-1), ControlRecord::Voters(voters.clone())));
        }
        if let Some((id, snapshot)) =
            self.snapshots.iter().rev().find(|(id, _)| id.offset >= self.start)
        {
            let at = id.offset - 1;
            control.push((at, ControlRecord::KRaftVersion(snapshot.version)));
            if let Some(voters) = &snapshot.voters {
                control.push((at, ControlRecord::Voters(voters.clone())));
            }
        }
        for batch in &self.log {
            if epochs.last().is_none_or(|(epoch, _)| batch.epoch > *epoch) {
                epochs.push((batch.epoch, batch.base));
            }
            for (at, record) in (0..).zip(&batch.control_records) {
                control.push((batch.base + at, record.clone()));
            }
        }
        control.sort_by_key(|(at, _)| *at);
        let sizes = self.snapshots.iter().map(|(id, file)| (*id, file.size()));
        PersistentState {
            election: self.election,
            log: LogSummary {
                start: self.start,
                end: self.end(),
                epochs,
                control_records: control,
                snapshots: sizes.collect(),
                ..LogSummary::default()
            },
            static_voters,
        }
    }
}

/// How a disk behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskHealth {
    Good,
    /// Accepts jobs but completes none.
    Hanging,
    /// The next job fails.
    Failing,
}

/// The reports to the Raft state machine.
#[derive(Debug, Default)]
pub struct CompletedJobs {
    pub upto: Option<DiskSeq>,
    pub installed: Option<(OffsetAndEpoch, Snapshot)>,
    pub failed: Option<DiskSeq>,
}

/// A disk with a queue of jobs.
#[derive(Debug, Clone)]
pub struct Disk {
    /// The content after a crash.
    pub durable: Files,
    /// The content that the process reads.
    pub current: Files,
    pub health: DiskHealth,
    queue: VecDeque<(DiskSeq, MonoTime, DiskJob)>,
}

impl Disk {
    pub fn new(files: Files) -> Disk {
        Disk {
            durable: files.clone(),
            current: files,
            health: DiskHealth::Good,
            queue: VecDeque::new(),
        }
    }

    /// Queues a job. The process sees its effect at once, except that of an installed snapshot.
    pub fn submit(&mut self, seq: DiskSeq, completes_at: MonoTime, job: DiskJob) {
        if !matches!(job, DiskJob::Install(..)) {
            self.current.apply(&job);
        }
        self.queue.push_back((seq, completes_at, job));
    }

    /// Whether the election state is being written.
    pub fn has_pending_vote(&self) -> bool {
        self.queue.iter().any(|(_, _, job)| matches!(job, DiskJob::Election(_)))
    }

    /// When the next job completes, unless the disk hangs.
    pub fn next_completion(&self) -> Option<MonoTime> {
        let (_, at, _) = self.queue.front()?;
        (self.health != DiskHealth::Hanging).then_some(*at)
    }

    /// Completes the jobs that are due, or only the first of them.
    pub fn complete_jobs(&mut self, now: MonoTime, only_first: bool) -> CompletedJobs {
        let mut completed = CompletedJobs::default();
        while let Some((seq, at, job)) = self.queue.front()
            && *at <= now
        {
            if self.health == DiskHealth::Failing {
                completed.failed = Some(*seq);
                self.queue.clear();
                break;
            }
            self.durable.apply(job);
            if let DiskJob::Install(id, snapshot) = job {
                self.current.apply(job);
                completed.installed = Some((*id, snapshot.clone()));
            }
            completed.upto = Some(*seq);
            self.queue.pop_front();
            if only_first {
                break;
            }
        }
        completed
    }

    /// Loses the unsynced data. With `keep`, a random number of the first jobs stay.
    pub fn crash(&mut self, keep: Option<&mut Rng>) {
        let survivors = keep.map_or(0, |rng| rng.index(self.queue.len() + 1));
        for (_, _, job) in self.queue.drain(..).take(survivors) {
            self.durable.apply(&job);
        }
        self.current = self.durable.clone();
        self.health = DiskHealth::Good;
    }
}
