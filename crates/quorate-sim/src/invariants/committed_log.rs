//! Invariants: committed records are never lost or changed; they are on the disks of a majority;
//! every leader has all of them; and a leader commits them with a batch of its own epoch.
//!
//! Records are committed when the first high watermark passes them.

use std::collections::BTreeMap;
use std::ops::Range;

use quorate_types::{Epoch, NodeId, Offset};

use super::node_logs::NodeLogs;
use crate::reference_log::ReferenceLog;
use crate::violation::{CheckResult, InvariantViolation};

/// The committed log.
#[derive(Debug, Default)]
pub(super) struct CommittedLog {
    log: ReferenceLog,
    /// The end of this log after the last commit of each epoch.
    ends: BTreeMap<Epoch, Offset>,
}

impl CommittedLog {
    /// A log that begins with a snapshot.
    pub(super) fn starting_at(start: Offset) -> CommittedLog {
        CommittedLog { log: ReferenceLog::starting_at(start, 0), ends: BTreeMap::new() }
    }

    /// The offset after the last committed record.
    pub(super) fn end(&self) -> Offset {
        self.log.end()
    }

    /// The committed batches.
    pub(super) fn log(&self) -> &ReferenceLog {
        &self.log
    }

    /// The committed log up to an offset.
    pub(super) fn log_before(&self, end: Offset) -> ReferenceLog {
        let mut log = self.log.clone();
        log.truncate(end);
        log
    }

    /// The hash of the committed bytes up to an offset, if a batch ends there.
    pub(super) fn prefix_hash_at(&self, end: Offset) -> Option<u64> {
        self.log.prefix_hash_at(end)
    }

    /// A new leader must have all records that leaders of earlier epochs have committed. A
    /// candidate that receives its votes late may become the leader of an epoch that is already
    /// over.
    pub(super) fn check_new_leader(
        &self,
        id: NodeId,
        epoch: Epoch,
        log: &ReferenceLog,
    ) -> CheckResult {
        let committed =
            self.ends.range(..epoch).next_back().map_or(self.log.start(), |last| *last.1);
        if log.prefix_hash_at(committed) == self.log.prefix_hash_at(committed) {
            return Ok(());
        }
        let difference = self.log.describe_first_difference(log);
        let detail =
            format!("{id} leads epoch {epoch} without all committed records: {difference}");
        Err(InvariantViolation::new("every leader has all committed records", detail))
    }

    /// The high watermark of a node is `high`. One of these voter sets was in force when it was
    /// committed.
    pub(super) fn check_high_watermark(
        &mut self,
        id: NodeId,
        high: Offset,
        voters: [&[NodeId]; 2],
        logs: &NodeLogs,
    ) -> CheckResult {
        let Some(log) = logs.get(id) else {
            return Ok(());
        };

        let known = self.end();
        if high <= known {
            return self.check_equal(id, high, log);
        }
        self.check_equal(id, known, log)?;
        let Some(prefix_hash) = log.prefix_hash_at(high) else {
            let detail = format!("the high watermark of {id} is {high}, where no batch ends");
            return Err(InvariantViolation::new(
                "high watermarks are at the end of a batch",
                detail,
            ));
        };

        let has_majority =
            |voters: &&[NodeId]| logs.holder_count(voters, high, prefix_hash) > voters.len() / 2;
        if !voters.iter().any(has_majority) {
            let holders = logs.holder_count(voters[0], high, prefix_hash);
            let detail = format!(
                "the high watermark of {id} is {high}, but {holders} voters have these records on disk"
            );
            return Err(InvariantViolation::new(
                "committed records are on the disks of a majority",
                detail,
            ));
        }

        for entry in log.batches_between(known, high) {
            self.log.push_reference_batch(entry.clone());
        }
        // The last batch is of the epoch whose leader has committed all of them.
        if let Some(last) = self.log.batch_ending_at(high) {
            self.ends.insert(last.epoch, high);
        }
        Ok(())
    }

    fn check_equal(&self, id: NodeId, end: Offset, log: &ReferenceLog) -> CheckResult {
        if log.prefix_hash_at(end) == self.log.prefix_hash_at(end) {
            return Ok(());
        }
        let difference = self.log.describe_first_difference(log);
        let detail = format!("the log of {id} up to {end} differs: {difference}");
        Err(InvariantViolation::new("committed records are never lost or changed", detail))
    }
}

/// A leader has increased its high watermark. The last batch before it must be of its own epoch,
/// because only then every later leader has it.
pub(super) fn check_own_epoch(
    id: NodeId,
    leads: Option<Epoch>,
    log: &ReferenceLog,
    high: Offset,
) -> CheckResult {
    let Some(epoch) = leads else {
        return Ok(());
    };
    let last = log.batch_ending_at(high).map(|entry| entry.epoch);
    if last == Some(epoch) {
        return Ok(());
    }
    let last = last.map_or_else(|| "no batch".to_owned(), |last| format!("epoch {last}"));
    let detail = format!("{id} leads epoch {epoch} and commits up to {high}, where {last} ends");
    Err(InvariantViolation::new("leaders commit with a batch of their own epoch", detail))
}

/// A node truncates its log. `truncated` is the part below the highest high watermark that any of
/// its processes knew. It must not contain committed batches. After it, a leader of an older epoch
/// can truncate records that a later leader has committed without this node.
pub(super) fn check_truncation(
    committed: &CommittedLog,
    id: NodeId,
    log: &ReferenceLog,
    truncated: Range<Offset>,
) -> CheckResult {
    let lost = committed.log.batches_between(truncated.start, truncated.end);
    let shared = lost.iter().find(|entry| log.prefix_hash_at(entry.end) == Some(entry.prefix_hash));
    match shared {
        None => Ok(()),
        Some(entry) => {
            let base = entry.base;
            let end = entry.end;
            let detail =
                format!("{id} truncates its log to {} and loses {base} to {end}", truncated.start);
            Err(InvariantViolation::new("committed batches are not truncated", detail))
        }
    }
}
