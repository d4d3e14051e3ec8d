//! A [`Log`] in memory.

use quorate_types::{Epoch, NodeId, Offset, WallTime};

use crate::log::{Confirmation, Log, LogAppendError};
use crate::state_machine::DecodedBatch;

/// A log of a single node in memory, for tests and examples.
///
/// Like Raft it starts each epoch with a control batch.
#[derive(Debug, Clone)]
pub struct MemoryLog<R> {
    batches: Vec<DecodedBatch<R>>,
    epoch: Epoch,
    is_leader: bool,
    /// The append time of the next batches.
    pub wall_time: WallTime,
    /// How many records one batch may have.
    pub max_batch_records: usize,
    /// The result of [`Log::node_id`]. The default, 3000, stays clear of the brokers in a test.
    pub node_id: NodeId,
    /// The result of [`Log::other_voters`]. By default this node is the only voter.
    pub other_voters: Option<Vec<NodeId>>,
}

impl<R: Clone> MemoryLog<R> {
    /// An empty log without a leader.
    pub fn new() -> MemoryLog<R> {
        MemoryLog {
            batches: Vec::new(),
            epoch: Epoch(0),
            is_leader: false,
            wall_time: WallTime(0),
            max_batch_records: usize::MAX,
            node_id: NodeId(3000),
            other_voters: Some(Vec::new()),
        }
    }

    /// Makes this node the leader of the next epoch; returns the epoch and its start offset.
    pub fn become_leader(&mut self) -> (Epoch, Offset) {
        let start = self.end();
        self.epoch = self.epoch.next();
        self.is_leader = true;
        self.append_control_batch();
        (self.epoch, start)
    }

    /// Takes the leadership from this node; the log stays as it is.
    pub fn become_follower(&mut self) {
        self.is_leader = false;
    }

    /// Appends a control batch, as Raft does on a change of voters.
    pub fn append_control_batch(&mut self) {
        let end = self.end();
        let batch = DecodedBatch::control(end, end + 1, self.epoch, self.wall_time);
        self.batches.push(batch);
    }

    /// Removes the batches that reach beyond `end`, as a new leader may require.
    pub fn truncate(&mut self, end: Offset) {
        self.batches.retain(|batch| batch.end <= end);
    }

    /// Whether this node leads.
    pub fn is_leader(&self) -> bool {
        self.is_leader
    }

    /// The epoch that this node led last.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The offset after the last batch.
    pub fn end(&self) -> Offset {
        self.batches.last().map_or(Offset::ZERO, |batch| batch.end)
    }

    /// All batches.
    pub fn batches(&self) -> &[DecodedBatch<R>] {
        &self.batches
    }

    /// The batches within `from..end`.
    pub fn read(&self, from: Offset, end: Offset) -> Vec<DecodedBatch<R>> {
        let is_within = |batch: &&DecodedBatch<R>| batch.base >= from && batch.end <= end;
        self.batches.iter().filter(is_within).cloned().collect()
    }
}

impl<R: Clone> Default for MemoryLog<R> {
    fn default() -> Self {
        MemoryLog::new()
    }
}

impl<R: Clone> Log<R> for MemoryLog<R> {
    fn node_id(&self) -> NodeId {
        self.node_id
    }

    fn end(&self) -> Offset {
        self.end()
    }

    fn append(
        &mut self,
        epoch: Epoch,
        base: Offset,
        batches: &[&[R]],
    ) -> Result<(), LogAppendError> {
        if !self.is_leader || epoch != self.epoch || base != self.end() {
            return Err(LogAppendError::NotLeader);
        }

        let is_too_large = |batch: &&[R]| batch.len() > self.max_batch_records;
        if batches.iter().any(is_too_large) {
            return Err(LogAppendError::TooLarge);
        }

        for records in batches {
            assert!(!records.is_empty(), "an empty batch");
            let batch = DecodedBatch::data(self.end(), epoch, self.wall_time, records.to_vec());
            self.batches.push(batch);
        }
        Ok(())
    }

    fn other_voters(&self) -> Option<Vec<NodeId>> {
        self.other_voters.clone()
    }

    fn confirm_leadership(&mut self) -> Confirmation {
        Confirmation::Immediate
    }

    fn resign(&mut self, epoch: Epoch) {
        if epoch == self.epoch {
            self.is_leader = false;
        }
    }
}
