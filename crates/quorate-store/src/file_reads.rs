//! Loads the entries of clients' reads from the files, while the replica goes on.
//!
//! The reads that catch up have their own queue, and their tasks [yield](crate::pacer) to the
//! commits. So they delay neither a writer, nor a consumer that keeps up, nor the read of a single
//! entry.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_broker::replicas::{LogEntry, PartitionReplica};

use crate::log::SegmentLog;
use crate::reads::{MAX_READ_BYTES, PendingRead, ReadKind};
use crate::requests::StoreError;
use crate::round::Round;
use crate::tasks::Task;

const READS_PER_TASK: usize = 32;

/// A read catches up if it wants at least this much, and begins this far before the end.
const MIN_CATCH_UP_BYTES: usize = 16 << 10;
const MIN_CATCH_UP_LAG: u64 = 256 << 10;

/// The more reads wait, the less each one gets, so that none runs into its time limit.
const MIN_SHARE_BYTES: usize = 64 << 10;

#[derive(Debug, Default)]
pub(crate) struct FileReads {
    /// The second one has the reads that catch up.
    queues: [Queue; 2],
}

#[derive(Debug, Default)]
struct Queue {
    waiting: VecDeque<PendingRead>,
    running: Vec<PendingRead>,
    task: Option<Task<Vec<Vec<LogEntry>>>>,
}

impl FileReads {
    pub(crate) fn add(&mut self, log: &SegmentLog, read: PendingRead) {
        let catches_up = matches!(read.kind, ReadKind::Export { .. })
            || (read.max_bytes >= MIN_CATCH_UP_BYTES
                && log.segments.bytes_from(read.from) >= MIN_CATCH_UP_LAG);
        self.queues[usize::from(catches_up)].waiting.push_back(read);
    }

    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = PendingRead> + use<> {
        let queues = std::mem::take(&mut self.queues).into_iter();
        queues.flat_map(|queue| queue.running.into_iter().chain(queue.waiting))
    }

    /// Returns the reads whose task has ended, and begins the next tasks.
    pub(crate) fn poll(
        &mut self,
        replica: &PartitionReplica<SegmentLog>,
        round: &mut Round,
    ) -> Vec<PendingRead> {
        let mut finished = Vec::new();
        for (queue, is_paced) in self.queues.iter_mut().zip([false, true]) {
            if let Some(results) = queue.task.as_mut().and_then(Task::take_result) {
                queue.task = None;
                let reads = queue.running.drain(..).zip(results);
                finished.extend(reads.map(|(read, loaded)| PendingRead { loaded, ..read }));
            }

            // Behind a task that hangs, the reads would pile up.
            while let Some(read) = queue.waiting.pop_front_if(|read| read.caller.has_given_up()) {
                round.fail(&read.caller, StoreError::TimedOut);
            }
            if queue.task.is_none() && !queue.waiting.is_empty() {
                queue.begin_task(replica, is_paced, round);
            }
        }
        finished
    }
}

impl Queue {
    fn begin_task(
        &mut self,
        replica: &PartitionReplica<SegmentLog>,
        is_paced: bool,
        round: &mut Round,
    ) {
        let count = self.waiting.len();
        let competing = if is_paced { count + round.paced_jobs } else { count };
        let share = (MAX_READ_BYTES / competing).max(MIN_SHARE_BYTES);
        self.running = self.waiting.drain(..count.min(READS_PER_TASK)).collect();

        let plans = Vec::from_iter(self.running.iter().map(|read| {
            let offsets = read.from..replica.high_watermark();
            let plan = replica.log().plan_read(offsets, read.max_bytes.min(share));
            (plan, read.caller.clone(), matches!(read.kind, ReadKind::Export { .. }))
        }));
        let (task, work) = Task::new(round.now, move |_| {
            Vec::from_iter(plans.into_iter().map(|(plan, caller, is_export)| {
                let plan = plan.filter(|_| !caller.has_given_up());
                let mut entries = plan.map(|plan| plan.run()).unwrap_or_default();

                // The copy keeps a client's small entry from holding the whole buffer of the read.
                for entry in entries.iter_mut().filter(|_| !is_export) {
                    entry.data = Bytes::copy_from_slice(&entry.data);
                }
                entries
            }))
        });
        self.task = Some(task);
        let bytes = self.running.iter().map(|read| read.max_bytes.min(share)).sum();
        round.reads.push((work, bytes, is_paced));
    }
}
