//! The choices that the documentation leaves to a driver. By default the simulated driver behaves
//! like `quorate-node`.

use std::time::Duration;

use quorate_raft::DiskSeq;
use quorate_types::{KRaftVersion, NodeId, Offset, OffsetAndEpoch, Rng};

use crate::cluster::{Message, SimulatedQuorum};
use crate::node::{Input, Raft};

/// The transport keeps the first responses to each process. If request ids were to start again
/// after a restart, these ids would be the first to return.
const KEPT_RESPONSES: usize = 8;

#[derive(Debug, Clone, Copy, Default)]
pub struct DriverChoices {
    /// Whether each process of a node gets the same random generator.
    pub reuses_seed: bool,
    /// Whether responses arrive twice, after their timeout, and after the caller has restarted.
    pub passes_old_responses: bool,
    /// Whether the disk's reports arrive again later, also after a restart.
    pub repeats_reports: bool,
    /// Whether the disk reports each operation by itself, instead of all that have completed.
    pub reports_each_operation: bool,
    /// Whether a lost request or response is never reported.
    pub omits_timeouts: bool,
    /// Whether the driver has bugs, and sometimes contradicts its disk.
    pub makes_false_reports: bool,
}

impl DriverChoices {
    pub fn random(rng: &mut Rng) -> DriverChoices {
        DriverChoices {
            reuses_seed: rng.one_in(2),
            passes_old_responses: rng.one_in(2),
            repeats_reports: rng.one_in(2),
            reports_each_operation: rng.one_in(2),
            omits_timeouts: rng.one_in(2),
            makes_false_reports: rng.one_in(4),
        }
    }
}

impl SimulatedQuorum {
    /// Writes a snapshot at the end of any committed batch in the log.
    pub fn write_random_snapshot(&mut self, id: NodeId) {
        let committed = self.nodes[&id].high_watermark.unwrap_or_default();
        let end = self.random_batch_end(id, committed);
        self.write_snapshot(id, end);
    }

    /// Deletes any records that the latest snapshot covers, and any other snapshots. Raft may learn
    /// of the deletion much later.
    pub fn delete_random_prefix(&mut self, id: NodeId) {
        let mut kept: Vec<_> = self.files(id).snapshots.keys().copied().collect();
        let Some(&latest) = kept.last() else {
            return;
        };
        kept.retain(|snapshot| *snapshot == latest || !self.rng.one_in(4));
        let start = self.random_batch_end(id, latest.offset);

        let report = self.delete_prefix(id, start, &kept);
        if self.rng.one_in(3) {
            self.deliver_within(Duration::from_secs(2), id, report);
        } else {
            self.report(id, report);
        }
    }

    /// The start of the log, or the end of a batch up to `max`.
    fn random_batch_end(&mut self, id: NodeId, max: Offset) -> Offset {
        let files = self.files(id);
        let ends = files.log.iter().map(|batch| batch.end).filter(|end| *end <= max);
        let ends: Vec<Offset> = ends.chain([files.start]).collect();
        ends[self.rng.index(ends.len())]
    }

    /// Passes a report of the disk to Raft.
    pub fn report(&mut self, id: NodeId, input: Input) {
        if self.driver.repeats_reports && self.rng.one_in(2) {
            self.deliver_within(Duration::from_secs(2), id, input.clone());
        }
        self.handle_input(id, input);
    }

    /// Passes a report that contradicts the disk. The node must stop without acting on it.
    pub fn report_falsely(&mut self, id: NodeId) {
        let excess = [1, 2, 1 << 41][self.rng.index(3)];
        let choice = self.rng.below(6);

        let node = &self.nodes[&id];
        let files = &node.disk.current;
        let latest = files.snapshots.keys().last().copied().unwrap_or_default();
        let committed = node.high_watermark.unwrap_or_default();
        let uncommitted = OffsetAndEpoch { offset: committed + excess, epoch: node.raft().epoch() };
        let foreign = OffsetAndEpoch { offset: committed, epoch: node.raft().epoch().next() };
        let report = match choice {
            0 => Input::Durable { upto: DiskSeq(node.raft().last_disk_seq().0 + excess as u64) },
            1 => Input::SnapshotAdded { id: uncommitted, size: 1 },
            2 => Input::SnapshotAdded { id: foreign, size: 1 },
            3 => Input::LogStartMoved { log_start: latest.offset + excess, earliest: latest },
            4 => Input::LogStartMoved { log_start: files.start, earliest: uncommitted },
            _ => Input::SnapshotInstalled {
                id: foreign,
                voters: None,
                version: KRaftVersion::STATIC,
            },
        };

        let log_state = |raft: &Raft| {
            (raft.log_start(), raft.durable_end(), raft.high_watermark(), raft.latest_snapshot())
        };
        let before = log_state(node.raft());
        self.is_reporting_falsely = true;
        self.handle_input(id, report.clone());
        self.is_reporting_falsely = false;

        assert!(self.nodes[&id].fatal.is_some(), "{id} has accepted {report:?}");
        assert_eq!(log_state(self.raft(id)), before, "{id} has acted on {report:?}");
    }

    /// Keeps a copy of a response for the next process of the node.
    pub fn keep_response(&mut self, id: NodeId, response: &Input) {
        let kept = &mut self.nodes.get_mut(&id).expect("a known node").kept_responses;
        if self.driver.passes_old_responses && kept.len() < KEPT_RESPONSES {
            kept.push(response.clone());
        }
    }

    /// Delivers the responses to the previous process, while the first requests are in flight.
    pub fn deliver_kept_responses(&mut self, id: NodeId) {
        let node = self.nodes.get_mut(&id).expect("a known node");
        for response in std::mem::take(&mut node.kept_responses) {
            for millis in [10, 100, 1000] {
                self.deliver_within(Duration::from_millis(millis), id, response.clone());
            }
        }
    }

    fn deliver_within(&mut self, time: Duration, to: NodeId, input: Input) {
        let key = (self.now + self.random_duration((Duration::ZERO, time)), self.next_id());
        self.messages.insert(key, Message::Input { to, input });
    }
}
