//! The work that may wait for the disk, and how much of it runs at once.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_broker::__private::store::WatchedWork;
use quorate_metadata::PartitionId;
use quorate_types::{DirectoryId, MonoTime, TopicId};

use crate::log::{Appended, FinishedSync, LogSync};
use crate::replica::{Input, StoreReplica};
use crate::round::{Round, Work};
use crate::scrub::{FinishedStep, ScrubStep};
use crate::syncs::{SegmentFlush, SharedSync};
use crate::watermarks::Watermarks;

/// The most jobs that run at once in each queue: for the logs, the states, the reads, the flushes
/// of a journal, and the paced work. Each needs a thread, and may keep a file open.
pub const MAX_JOBS: usize = 256;

/// A topic whose files hang must leave threads to the other topics.
pub(crate) const MAX_JOBS_PER_TOPIC: usize = 64;

/// Clients' reads must leave the processors to the commits.
pub(crate) const MAX_READS_PER_TOPIC: usize = 16;

/// No commit waits for a flush, which must leave the disk to the commits.
pub(crate) const MAX_FLUSHES_PER_TOPIC: usize = 4;

/// The entries of a topic's waiting syncs are in memory, also after their requests have timed out.
const MAX_WAITING_BYTES: usize = 64 << 20;

/// Work that may wait for the disk.
#[derive(Debug)]
pub struct StoreJob {
    pub(crate) job: Job,
    pub(crate) began: MonoTime,
    pub(crate) is_paced: bool,
    /// The work of a state may rightly take long, so its replica watches it instead of the broker.
    pub(crate) watched: Option<WatchedWork>,
}

#[derive(Debug)]
pub(crate) enum Job {
    Sync(PartitionId, LogSync),
    SharedSync(SharedSync),
    SegmentFlush(SegmentFlush),
    Round(Arc<Mutex<StoreReplica>>, Vec<Input>, Box<Round>),
    Flush(Arc<Watermarks>),
    Probe(Vec<Arc<Watermarks>>),
    Scrub(ScrubStep),
    State(PartitionId, Work),
    /// With the most bytes that it is to read.
    Read(PartitionId, Work, usize),
}

/// The result of a [`StoreJob`].
#[derive(Debug)]
pub struct StoreJobResult {
    pub(crate) result: JobResult,
    pub(crate) began: MonoTime,
    pub(crate) is_paced: bool,
    /// How long the job has run on its thread, if the driver has measured that.
    pub run_time: Option<Duration>,
}

#[derive(Debug)]
pub(crate) enum JobResult {
    Sync(PartitionId, io::Result<FinishedSync>),
    SharedSync(DirectoryId, Appended),
    SegmentFlush(SegmentFlush, io::Result<()>),
    Round(Box<Round>),
    Flush(DirectoryId),
    Probe,
    Scrub(FinishedStep),
    State(PartitionId),
    Read(PartitionId),
}

impl Job {
    pub(crate) fn partition(&self) -> Option<PartitionId> {
        match self {
            Job::Sync(partition, _) | Job::State(partition, _) | Job::Read(partition, ..) => {
                Some(*partition)
            }
            Job::Round(_, _, round) => Some(round.partition),
            Job::Scrub(step) => Some(step.position.partition),
            Job::SegmentFlush(flush) => Some(flush.partition),
            Job::Flush(_) | Job::Probe(_) | Job::SharedSync(_) => None,
        }
    }
}

impl StoreJob {
    /// Whether the job only writes and syncs new entries.
    pub fn is_sync(&self) -> bool {
        matches!(self.job, Job::Sync(..) | Job::SharedSync(_) | Job::SegmentFlush(_))
    }

    /// Whether the job works for a replica's state, and holds no lock.
    pub fn is_of_state(&self) -> bool {
        matches!(self.job, Job::State(..))
    }

    /// The partition whose files the job uses, unless it uses those of the whole directory.
    pub fn partition(&self) -> Option<PartitionId> {
        self.job.partition()
    }

    /// Blocks until the work is done.
    pub fn run(self) -> StoreJobResult {
        let _watched = self.watched;
        let result = match self.job {
            Job::Sync(partition, sync) => JobResult::Sync(partition, sync.run()),
            Job::SharedSync(SharedSync { journal, file, syncs }) => {
                JobResult::SharedSync(journal.directory.id(), journal.append(&file, syncs))
            }
            Job::SegmentFlush(flush) => {
                let result = flush.run();
                JobResult::SegmentFlush(flush, result)
            }
            Job::Round(replica, inputs, mut round) => {
                replica.lock().run(inputs, &mut round);

                // The sync is most of the cost, so it belongs to the paced job.
                if let Some(sync) = round.sync.take_if(|_| self.is_paced) {
                    let synced = Input::Synced(sync.run());
                    replica.lock().run(vec![synced], &mut round);
                }
                JobResult::Round(round)
            }
            Job::Flush(file) => {
                file.flush_if_possible();
                JobResult::Flush(file.directory.id())
            }
            Job::Probe(directories) => {
                // Only the time counts. The other jobs find the errors.
                directories.iter().for_each(|directory| drop(directory.probe_disk()));
                JobResult::Probe
            }
            Job::Scrub(step) => JobResult::Scrub(step.run()),
            Job::State(partition, Work(work)) => {
                work();
                JobResult::State(partition)
            }
            Job::Read(partition, Work(work), _) => {
                work();
                JobResult::Read(partition)
            }
        };
        StoreJobResult { result, began: self.began, is_paced: self.is_paced, run_time: None }
    }
}

/// The jobs of the replicas that wait for their turn, and the number of those that run.
#[derive(Debug)]
pub(crate) struct JobQueue {
    max_per_topic: usize,
    topics: BTreeMap<TopicId, TopicJobs>,
    last_topic: Option<TopicId>,
    running: usize,
}

#[derive(Debug, Default)]
struct TopicJobs {
    /// Each job, with the bytes that it is to write.
    waiting: VecDeque<(Job, usize)>,
    waiting_bytes: usize,
    running: usize,
}

impl JobQueue {
    pub(crate) fn new(max_per_topic: usize) -> JobQueue {
        JobQueue { max_per_topic, topics: BTreeMap::new(), last_topic: None, running: 0 }
    }

    pub(crate) fn push(&mut self, topic: TopicId, job: Job, bytes: usize) {
        let jobs = self.topics.entry(topic).or_default();
        jobs.waiting.push_back((job, bytes));
        jobs.waiting_bytes += bytes;
    }

    /// Whether the topic's leaders must append nothing for now.
    pub(crate) fn is_backlogged(&self, topic: TopicId) -> bool {
        self.topics.get(&topic).is_some_and(|jobs| jobs.waiting_bytes > MAX_WAITING_BYTES)
    }

    /// The next job that may start. The topics take turns.
    pub(crate) fn pop(&mut self) -> Option<Job> {
        if self.running >= MAX_JOBS {
            return None;
        }

        // Only busy topics have an entry, so the search skips at most one for each running job.
        let later = self.last_topic.into_iter().flat_map(|last| self.topics.range(last..));
        let later = later.filter(|(topic, _)| Some(**topic) != self.last_topic);
        let (&topic, _) = later
            .chain(&self.topics)
            .find(|(_, jobs)| !jobs.waiting.is_empty() && jobs.running < self.max_per_topic)?;
        self.last_topic = Some(topic);

        let jobs = self.topics.get_mut(&topic)?;
        let (job, bytes) = jobs.waiting.pop_front()?;
        jobs.waiting_bytes -= bytes;
        jobs.running += 1;
        self.running += 1;
        Some(job)
    }

    pub(crate) fn on_done(&mut self, topic: TopicId) {
        let jobs = self.topics.get_mut(&topic).expect("a topic stays while it has a job");
        jobs.running -= 1;
        self.running -= 1;
        if jobs.running == 0 && jobs.waiting.is_empty() {
            self.topics.remove(&topic);
        }
    }
}
