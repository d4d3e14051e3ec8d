//! Invariant: data that a node's disk reported as durable survives every crash.
//!
//! Keeps the log of each node as described by its disk jobs, and its durable end.

use std::collections::{BTreeMap, VecDeque};

use quorate_node::disk::{DiskDone, DiskJob, DiskWrite};
use quorate_raft::DiskSeq;
use quorate_types::{NodeId, Offset};

use super::committed_log::CommittedLog;
use crate::machine::StateOnDisk;
use crate::reference_log::ReferenceLog;
use crate::violation::{CheckResult, InvariantViolation};

/// One node's log.
#[derive(Debug, Default)]
pub(super) struct NodeLog {
    /// The log after all disk jobs.
    pub(super) log: ReferenceLog,
    /// The end of the part that the disk has reported, at least.
    pub(super) durable_end: Offset,
    /// The end of the log after each write that is not reported yet.
    pending: VecDeque<(DiskSeq, Offset)>,
}

/// The logs of all nodes that ever ran.
#[derive(Debug, Default)]
pub(super) struct NodeLogs {
    controllers: Vec<NodeId>,
    nodes: BTreeMap<NodeId, NodeLog>,
    /// The logs on replaced disks. A leader may still count what they have acknowledged.
    replaced: BTreeMap<NodeId, NodeLog>,
}

impl NodeLogs {
    /// A node that syncs before it reports records as durable. Others do not.
    pub(super) fn add_controller(&mut self, id: NodeId) {
        self.controllers.push(id);
    }

    /// The same controllers, and no logs.
    pub(super) fn without_logs(&self) -> NodeLogs {
        NodeLogs { controllers: self.controllers.clone(), ..NodeLogs::default() }
    }

    /// A running node is checked from now on.
    pub(super) fn add_empty_log(&mut self, id: NodeId) {
        self.nodes.insert(id, NodeLog::default());
    }

    /// A node has got another disk.
    pub(super) fn on_disk_replaced(&mut self, id: NodeId) {
        self.replaced.extend(self.nodes.remove_entry(&id));
    }

    /// A node started, and found this log on its disk.
    pub(super) fn on_start(
        &mut self,
        id: NodeId,
        found: &StateOnDisk,
        committed: &CommittedLog,
    ) -> CheckResult {
        let lost = |detail| Err(InvariantViolation::new("synced data survives crashes", detail));
        let start = found.recovered.log_start;
        let Some(before) = committed.prefix_hash_at(start) else {
            return lost(format!(
                "the log of {id} starts at {start}, which is no committed offset"
            ));
        };

        let mut log = ReferenceLog::starting_at(start, before);
        for batch in &found.batches {
            log.push(batch).map_err(|problem| {
                InvariantViolation::new("logs are contiguous", format!("{id}: {problem}"))
            })?;
        }

        let node = self.nodes.entry(id).or_default();
        let durable = node.durable_end;
        let covered = log.start() > durable
            || node.log.prefix_hash_at(durable) == log.prefix_hash_at(durable);
        if !covered || log.end() != found.recovered.end {
            let difference = node.log.describe_first_difference(&log);
            return lost(format!("{id} had synced all records up to {durable}: {difference}"));
        }

        *node = NodeLog { durable_end: log.end(), log, pending: VecDeque::new() };
        Ok(())
    }

    /// A node submitted a disk job. `check_truncation` checks a truncation before it is applied.
    pub(super) fn on_job(
        &mut self,
        id: NodeId,
        job: &DiskJob,
        check_truncation: impl FnOnce(&ReferenceLog, Offset) -> CheckResult,
    ) -> CheckResult {
        let DiskJob::Write { seq, op } = job else {
            return Ok(());
        };
        let Some(node) = self.nodes.get_mut(&id) else {
            return Ok(());
        };

        match op {
            DiskWrite::Append { batches } => {
                for batch in batches {
                    node.log.push(batch).map_err(|problem| {
                        InvariantViolation::new("logs are contiguous", format!("{id}: {problem}"))
                    })?;
                }
                node.pending.push_back((*seq, node.log.end()));
            }
            DiskWrite::Truncate { end } => {
                check_truncation(&node.log, *end)?;
                node.log.truncate(*end);
                let end = node.log.end();
                node.durable_end = node.durable_end.min(end);
                node.pending.iter_mut().for_each(|(_, pending)| *pending = end.min(*pending));
            }
            _ => {}
        }
        Ok(())
    }

    /// A node's disk reported the end of a job.
    pub(super) fn on_disk_done(&mut self, id: NodeId, done: &DiskDone, committed: &CommittedLog) {
        let is_controller = self.controllers.contains(&id);
        let Some(node) = self.nodes.get_mut(&id) else {
            return;
        };
        match done {
            DiskDone::Durable { upto } if is_controller => {
                while let Some((seq, end)) = node.pending.front() {
                    if seq > upto {
                        break;
                    }
                    node.durable_end = node.durable_end.max(*end);
                    node.pending.pop_front();
                }
            }
            DiskDone::Installed { id, .. } => {
                node.log = committed.log_before(id.offset);
                node.durable_end = id.offset;
                node.pending.clear();
            }
            _ => {}
        }
    }

    /// The log of a node.
    pub(super) fn get(&self, id: NodeId) -> Option<&ReferenceLog> {
        self.nodes.get(&id).map(|node| &node.log)
    }

    /// How many of these nodes have the log up to `end` on their disks.
    pub(super) fn holder_count(&self, ids: &[NodeId], end: Offset, prefix_hash: u64) -> usize {
        let holds = |id: &&NodeId| {
            self.nodes.get(id).into_iter().chain(self.replaced.get(id)).any(|node| {
                let same = node.log.prefix_hash_at(end) == Some(prefix_hash);
                node.log.start() > end || (node.durable_end >= end && same)
            })
        };
        ids.iter().filter(holds).count()
    }
}
