//! Invariants: the log of a node belongs to one history, and a node never leaves the history of the
//! records that it knows to be committed.
//!
//! They hold also after operator errors that exceed Raft, when acknowledged records are lost and
//! epochs are used twice. All batches that were ever written then form a tree, with a branch for
//! each leadership. A history is a path from the root of that tree.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_node::disk::{DiskDone, DiskJob, DiskWrite};
use quorate_protocol::batch::BatchView;
use quorate_types::{EpochStart, NodeId, Offset};

use crate::machine::StateOnDisk;
use crate::violation::{CheckResult, InvariantViolation};

/// The end of a path in the tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Position {
    /// The branch of the last record; `None` at the root.
    branch: Option<EpochStart>,
    end: Offset,
}

/// The batches of one leadership.
#[derive(Debug)]
struct Branch {
    leader: NodeId,
    /// The end of the leader's log when it was elected.
    parent: Position,
    batches: BTreeMap<Offset, Bytes>,
}

/// The log of a process.
#[derive(Debug, Clone, Copy, Default)]
struct NodePath {
    log_end: Position,
    /// The end of the records that the process can know to be committed.
    committed_end: Position,
}

/// The tree of all batches, and the path of each node.
#[derive(Debug, Default)]
pub(super) struct UnmixedLogs {
    branches: BTreeMap<EpochStart, Branch>,
    nodes: BTreeMap<NodeId, NodePath>,
}

impl UnmixedLogs {
    /// A process starts. It knows only of the commits that its files prove.
    pub(super) fn on_start(&mut self, id: NodeId, found: &StateOnDisk) -> CheckResult {
        let recovered = &found.recovered;
        let branch = recovered.history.start_of_epoch_at(recovered.log_start - 1);
        let log_end = Position { branch, end: recovered.log_start };
        self.nodes.insert(id, NodePath { log_end, ..NodePath::default() });

        for batch in &found.batches {
            self.append(id, batch)?;
        }
        self.on_commit_known(id, recovered.latest_snapshot().unwrap_or_default().offset);
        Ok(())
    }

    /// A node submitted a disk job.
    pub(super) fn on_disk_job(&mut self, id: NodeId, job: &DiskJob) -> CheckResult {
        match job {
            DiskJob::Write { op: DiskWrite::Append { batches }, .. } => {
                batches.iter().try_for_each(|batch| self.append(id, batch))
            }
            DiskJob::Write { op: DiskWrite::Truncate { end }, .. } => {
                let truncated = self.prefix(self.path(id).log_end, *end);
                self.replace_log(id, truncated, "truncates its log to")
            }
            _ => Ok(()),
        }
    }

    /// A node's disk reported the end of a job.
    pub(super) fn on_disk_done(&mut self, id: NodeId, done: &DiskDone) -> CheckResult {
        let DiskDone::Installed { id: snapshot, epochs, .. } = done else {
            return Ok(());
        };
        let log_end = Position { branch: epochs.last().copied(), end: snapshot.offset };
        self.replace_log(id, log_end, "installs a snapshot that ends at")
    }

    /// A process knows that the records of its log before `end` are committed.
    pub(super) fn on_commit_known(&mut self, id: NodeId, end: Offset) {
        let mut path = self.path(id);
        if end > path.committed_end.end {
            path.committed_end = self.prefix(path.log_end, end);
            self.nodes.insert(id, path);
        }
    }

    /// Whether the log of `leader` has all records that `follower` knows to be committed.
    pub(super) fn has_committed_records_of(&self, leader: NodeId, follower: NodeId) -> bool {
        self.contains(self.path(leader).log_end, self.path(follower).committed_end)
    }

    fn append(&mut self, id: NodeId, bytes: &Bytes) -> CheckResult {
        let spliced = |problem: String| {
            InvariantViolation::new("diverged logs are never mixed", format!("{id}: {problem}"))
        };
        let batch = BatchView::new(bytes.clone()).map_err(|error| spliced(error.to_string()))?;
        let base = batch.base_offset();
        let previous = self.path(id).log_end;

        // The first node that writes a batch is its leader, which thereby defines the tree.
        let Some(start) = batch.epoch_start().or(previous.branch) else {
            return Err(spliced(format!("the batch at {base} belongs to no leadership")));
        };
        let new_branch = || Branch { leader: id, parent: previous, batches: BTreeMap::new() };
        let branch = self.branches.entry(start).or_insert_with(new_branch);
        if branch.leader == id {
            branch.batches.entry(base).or_insert_with(|| bytes.clone());
        }

        let has_own_parent = start.offset != base || branch.parent == previous;
        let is_original = branch.batches.get(&base) == Some(bytes);
        if !has_own_parent || !is_original || batch.epoch() != start.epoch {
            let epoch = batch.epoch();
            let problem = format!("the batch at {base} (epoch {epoch}) continues another log");
            return Err(spliced(problem));
        }

        let log_end = Position { branch: Some(start), end: batch.end_offset() };
        self.nodes.entry(id).or_default().log_end = log_end;
        if !batch.is_control() {
            // Leaders write data only after the first record of their epoch is committed.
            self.on_commit_known(id, start.offset + 1);
        }
        Ok(())
    }

    fn replace_log(&mut self, id: NodeId, log_end: Position, action: &str) -> CheckResult {
        let committed_end = self.path(id).committed_end;
        if !self.contains(log_end, committed_end) {
            let end = log_end.end;
            let known = committed_end.end;
            let detail = format!("{id} {action} {end}, and loses committed records before {known}");
            return Err(InvariantViolation::new("a node with evidence of a loss stops", detail));
        }
        self.nodes.entry(id).or_default().log_end = log_end;
        Ok(())
    }

    fn path(&self, id: NodeId) -> NodePath {
        self.nodes.get(&id).copied().unwrap_or_default()
    }

    /// The part of a path before `end`.
    fn prefix(&self, path: Position, end: Offset) -> Position {
        let mut branch = path.branch;
        while let Some(start) = branch
            && start.offset >= end
        {
            branch = self.branches.get(&start).and_then(|known| known.parent.branch);
        }
        Position { branch, end: end.min(path.end) }
    }

    fn contains(&self, path: Position, part: Position) -> bool {
        self.prefix(path, part.end) == part
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::batch::{encode_control_batch, encode_data_batch};
    use quorate_raft::DiskSeq;
    use quorate_types::{ControlRecord, Epoch, WallTime};

    use super::*;

    fn leader_change(base: i64, epoch: i32, leader: i32) -> Bytes {
        let voters = Vec::new();
        let granting = Vec::new();
        let record = ControlRecord::LeaderChange { leader: NodeId(leader), voters, granting };
        encode_control_batch(Offset(base), Epoch(epoch), WallTime(1), &[record]).unwrap()
    }

    fn data(base: i64, epoch: i32, value: &'static str) -> Bytes {
        encode_data_batch(Offset(base), Epoch(epoch), WallTime(1), &[value]).unwrap()
    }

    fn write(invariant: &mut UnmixedLogs, node: i32, op: DiskWrite) -> CheckResult {
        invariant.on_disk_job(NodeId(node), &DiskJob::Write { seq: DiskSeq(1), op })
    }

    /// Nodes 1 and 2 have each led an epoch 1.
    fn diverged_logs() -> UnmixedLogs {
        let mut invariant = UnmixedLogs::default();
        for (node, value) in [(1, "alice"), (2, "bob")] {
            let batches = vec![leader_change(0, 1, node), data(1, 1, value)];
            write(&mut invariant, node, DiskWrite::Append { batches }).unwrap();
        }
        invariant
    }

    #[test]
    fn continuing_a_log_with_an_epoch_of_a_diverged_log_is_a_violation() {
        let mut invariant = diverged_logs();
        let append = || DiskWrite::Append { batches: vec![leader_change(2, 2, 2)] };
        assert!(write(&mut invariant, 2, append()).is_ok());
        assert!(write(&mut invariant, 1, append()).is_err());
    }

    #[test]
    fn continuing_a_log_within_an_epoch_of_a_diverged_log_is_a_violation() {
        let mut invariant = diverged_logs();
        let append = || DiskWrite::Append { batches: vec![data(2, 1, "more")] };
        assert!(write(&mut invariant, 2, append()).is_ok());

        let batches = vec![leader_change(0, 1, 1), data(1, 1, "alice")];
        assert!(write(&mut invariant, 3, DiskWrite::Append { batches }).is_ok());
        assert!(write(&mut invariant, 3, append()).is_err());
    }

    #[test]
    fn truncating_a_record_that_is_known_to_be_committed_is_a_violation() {
        let mut invariant = diverged_logs();
        assert!(write(&mut invariant, 1, DiskWrite::Truncate { end: Offset(1) }).is_ok());
        assert!(write(&mut invariant, 1, DiskWrite::Truncate { end: Offset(0) }).is_err());
    }
}
