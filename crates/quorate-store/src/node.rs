//! Schedules the replicas of a node.
//!
//! A replica runs a [round](Round) on the driver's thread when it has inputs or its timer is due.
//! Such a round only touches the page cache. Whatever may wait for the disk is a job: a sync runs
//! beside the replica, and any other job runs the replica's round itself, while its inputs wait. So
//! a slow disk operation delays only its own partition. The flushes of the watermarks and the
//! steps of the scrub are jobs too.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_metadata::PartitionId;
use quorate_types::{DirectoryId, MonoTime, NodeId, WallTime};

use crate::copies::CopyQueue;
use crate::hosted::HostedReplicas;
use crate::log::{FinishedSync, LogSync};
use crate::messages::{Body, Peer, PeerMessage, PeerProtocolError};
use crate::replica::{Input, StoreReplica};
use crate::requests::{StoreError, StoreRequest, StoreResponse};
use crate::round::{POLL_INTERVAL, Round};
use crate::scrub::{FinishedStep, Scrub, ScrubStep};
use crate::watermarks::{FLUSH_INTERVAL, Watermarks};

/// Each job keeps a file open. At this number, further replicas wait.
const MAX_JOBS: usize = 256;

/// The memory of the messages that wait for their replicas. Peers send only what was requested, so
/// the limit is reached only by a faulty peer or a disk that hangs.
const MAX_QUEUED_BYTES: usize = 256 << 20;

/// What the driver has to do.
#[derive(Debug)]
pub enum StoreOutput {
    /// Complete a request.
    Respond {
        /// The number that was passed to [`StoreNode::request`].
        request: u64,
        /// Its result.
        result: Result<StoreResponse, StoreError>,
    },
    /// Send a message. Drop it if there is no connection, but then connect to a leader.
    Send {
        /// The connection.
        to: Peer,
        /// The message.
        message: PeerMessage,
        /// Whether later messages may overtake this one.
        is_copy: bool,
    },
    /// Run the job on another thread, and pass its result to [`StoreNode::on_job_done`].
    Run(StoreJob),
}

/// Work that may wait for the disk.
#[derive(Debug)]
pub struct StoreJob(Job);

#[derive(Debug)]
enum Job {
    Sync(PartitionId, LogSync),
    Round(Arc<Mutex<StoreReplica>>, Vec<Input>, Round),
    Flush(Arc<Watermarks>),
    Scrub(ScrubStep),
}

/// The result of a [`StoreJob`].
#[derive(Debug)]
pub struct StoreJobResult(JobResult);

#[derive(Debug)]
enum JobResult {
    Sync(PartitionId, io::Result<FinishedSync>),
    Round(Round),
    Flush(DirectoryId),
    Scrub(FinishedStep),
}

impl StoreJob {
    /// Whether the job only syncs a log.
    pub fn is_sync(&self) -> bool {
        matches!(self.0, Job::Sync(..))
    }

    /// Blocks until the work is done.
    pub fn run(self) -> StoreJobResult {
        StoreJobResult(match self.0 {
            Job::Sync(partition, sync) => JobResult::Sync(partition, sync.run()),
            Job::Round(replica, inputs, mut round) => {
                replica.lock().run(inputs, &mut round);
                JobResult::Round(round)
            }
            Job::Flush(file) => {
                file.flush_if_possible();
                JobResult::Flush(file.directory.id())
            }
            Job::Scrub(step) => JobResult::Scrub(step.run()),
        })
    }
}

/// The state of a replica that is not at rest.
#[derive(Debug, Default)]
struct Slot {
    inputs: Vec<Input>,
    is_ready: bool,
    is_in_job: bool,
    needs_job: bool,
    timer: Option<MonoTime>,
}

/// The core of a store's node. Pass it the inputs, [`drive`](Self::drive) it, and execute what
/// [`poll`](Self::poll) returns.
#[derive(Debug)]
pub struct StoreNode {
    replicas: HostedReplicas,
    slots: BTreeMap<PartitionId, Slot>,
    ready: VecDeque<PartitionId>,
    timers: BTreeSet<(MonoTime, PartitionId)>,
    job_count: usize,
    queued_bytes: usize,
    copies: BTreeMap<NodeId, CopyQueue>,
    /// The directories whose watermarks are being flushed.
    flushing: BTreeSet<DirectoryId>,
    /// The end of the pause after the last flush.
    next_flush: Option<MonoTime>,
    scrub: Scrub,
    outputs: VecDeque<StoreOutput>,
}

impl StoreNode {
    /// Creates the node for the replicas of a [`StoreStorage`](crate::storage::StoreStorage).
    pub fn new(replicas: HostedReplicas) -> StoreNode {
        StoreNode {
            replicas,
            slots: BTreeMap::new(),
            ready: VecDeque::new(),
            timers: BTreeSet::new(),
            job_count: 0,
            queued_bytes: 0,
            copies: BTreeMap::new(),
            flushing: BTreeSet::new(),
            next_flush: None,
            scrub: Scrub::default(),
            outputs: VecDeque::new(),
        }
    }

    /// Queues a request. It receives exactly one response, with this number.
    pub fn request(&mut self, number: u64, partition: PartitionId, request: StoreRequest) {
        self.schedule(partition).inputs.push(Input::Request(number, request));
    }

    /// Queues a message.
    ///
    /// # Errors
    /// If the connection must be closed.
    pub fn on_message(
        &mut self,
        from: Peer,
        message: PeerMessage,
    ) -> Result<(), PeerProtocolError> {
        let PeerMessage { partition, body } = message;
        let (Peer::Leader(sender) | Peer::Follower(sender)) = from;
        if body.is_for_leader() != matches!(from, Peer::Follower(_)) {
            return Err(PeerProtocolError::Malformed);
        }
        if self.queued_bytes > MAX_QUEUED_BYTES {
            return Err(PeerProtocolError::Overloaded);
        }

        if let (Body::Fetched(..) | Body::Supplied(..), Some(copies)) =
            (&body, self.copies.get_mut(&sender))
        {
            copies.on_response(partition, &body);
        }
        self.queued_bytes += body.memory_bytes();
        self.schedule(partition).inputs.push(Input::Message(sender, body));
        Ok(())
    }

    /// Reports a new connection to a leader, which may have lost any earlier fetch.
    pub fn on_connected(&mut self, leader: NodeId) {
        self.copies.remove(&leader);
        for partition in self.replicas.followers_of(leader) {
            self.schedule(partition).inputs.push(Input::Connected);
        }
    }

    /// Reports that the connection to a leader has ended. The fetches on it get no response.
    pub fn on_disconnected(&mut self, leader: NodeId) {
        self.copies.remove(&leader);
    }

    /// Takes the result of a job.
    pub fn on_job_done(&mut self, result: StoreJobResult) {
        self.job_count -= 1;
        let partition = match result.0 {
            JobResult::Sync(partition, result) => {
                self.slots.entry(partition).or_default().inputs.push(Input::Synced(result));
                partition
            }
            JobResult::Round(round) => {
                let partition = round.partition;
                let slot = self.slots.entry(partition).or_default();
                assert!(slot.is_in_job, "{partition} has run in two jobs at once");
                slot.is_in_job = false;
                self.finish_round(round);
                partition
            }
            JobResult::Flush(directory) => {
                self.flushing.remove(&directory);
                return;
            }
            JobResult::Scrub(step) => {
                // The replica mends what the step has found.
                self.schedule(step.position.partition);
                return self.scrub.on_finished(step, &self.replicas);
            }
        };

        // After a sync the replica may close its file, so it must not wait behind other replicas.
        if let Some(slot) = self.slots.get_mut(&partition)
            && (slot.is_ready || !slot.inputs.is_empty())
        {
            slot.is_ready = true;
            self.ready.push_front(partition);
        }
    }

    /// Runs the replicas that have work. `now` comes from the broker's clock.
    pub fn drive(&mut self, now: MonoTime, wall: WallTime) {
        for round in self.replicas.take_changes() {
            self.schedule(round.partition);
            self.emit(round);
        }
        while let Some(&(at, partition)) = self.timers.first()
            && at <= now
        {
            self.timers.pop_first();
            self.schedule(partition).timer = None;
        }

        while self.job_count < MAX_JOBS
            && let Some(partition) = self.ready.pop_front()
        {
            self.run_replica(Round::new(partition, now, wall));
        }

        for (&leader, copies) in &mut self.copies {
            while let Some(message) = copies.pop() {
                let to = Peer::Leader(leader);
                self.outputs.push_back(StoreOutput::Send { to, message, is_copy: false });
            }
        }

        if let Some(step) = self.scrub.poll(now, &self.replicas) {
            self.start_job(Job::Scrub(step));
        }
        self.flush_watermarks(now);
    }

    fn flush_watermarks(&mut self, now: MonoTime) {
        if self.next_flush.is_some_and(|at| now < at) {
            return;
        }

        let registry = self.replicas.lock();
        let changed = registry.watermarks.values().filter(|file| file.needs_flush());
        let due = changed.filter(|file| self.flushing.insert(file.directory.id()));
        let due = Vec::from_iter(due.cloned());
        drop(registry);

        self.next_flush = (!due.is_empty()).then(|| now + FLUSH_INTERVAL);
        due.into_iter().for_each(|file| self.start_job(Job::Flush(file)));
    }

    /// The next output.
    pub fn poll(&mut self) -> Option<StoreOutput> {
        self.outputs.pop_front()
    }

    /// The latest time for the next [`drive`](Self::drive).
    pub fn deadline(&self) -> Option<MonoTime> {
        let of_replicas = self.timers.first().map(|(at, _)| *at);
        [of_replicas, self.next_flush, self.scrub.deadline()].into_iter().flatten().min()
    }

    fn schedule(&mut self, partition: PartitionId) -> &mut Slot {
        let slot = self.slots.entry(partition).or_default();
        if !std::mem::replace(&mut slot.is_ready, true) {
            self.ready.push_back(partition);
        }
        slot
    }

    fn run_replica(&mut self, mut round: Round) {
        let partition = round.partition;
        let slot = self.slots.get_mut(&partition).filter(|slot| slot.is_ready && !slot.is_in_job);
        let Some(slot) = slot else {
            return;
        };
        slot.is_ready = false;
        let inputs = std::mem::take(&mut slot.inputs);
        for input in &inputs {
            if let Input::Message(_, body) = input {
                self.queued_bytes -= body.memory_bytes();
            }
        }

        let Some(replica) = self.replicas.get(partition) else {
            inputs.into_iter().for_each(|input| input.refuse(&mut round));
            return self.finish_round(round);
        };

        // The storage's thread may hold the lock during a sync.
        let locked = if slot.needs_job { None } else { replica.try_lock() };
        if let Some(mut locked) = locked {
            locked.run(inputs, &mut round);
            return self.finish_round(round);
        }
        slot.is_in_job = true;
        self.start_job(Job::Round(replica.clone(), inputs, round.in_job()));
    }

    fn finish_round(&mut self, round: Round) {
        let Round { partition, needs_job, deadline, .. } = round;
        self.emit(round);
        if needs_job {
            self.schedule(partition);
        }

        // Timers that are due together share one wakeup.
        let step = POLL_INTERVAL.as_micros() as u64;
        let timer = deadline.map(|at| MonoTime(at.0.next_multiple_of(step)));
        let slot = self.slots.entry(partition).or_default();
        slot.needs_job = needs_job;
        let earlier = std::mem::replace(&mut slot.timer, timer);
        if earlier != timer {
            if let Some(at) = earlier {
                self.timers.remove(&(at, partition));
            }
            self.timers.extend(timer.map(|at| (at, partition)));
        }

        if timer.is_none() && !slot.is_ready && slot.inputs.is_empty() {
            self.slots.remove(&partition);
        }
    }

    fn start_job(&mut self, job: Job) {
        self.job_count += 1;
        self.outputs.push_back(StoreOutput::Run(StoreJob(job)));
    }

    fn emit(&mut self, round: Round) {
        for (to, message, is_copy) in round.messages {
            self.send(to, message, is_copy);
        }
        if let Some(sync) = round.sync {
            self.start_job(Job::Sync(round.partition, sync));
        }
        for (request, result) in round.responses {
            self.outputs.push_back(StoreOutput::Respond { request, result });
        }
    }

    fn send(&mut self, to: Peer, message: PeerMessage, is_copy: bool) {
        if let Peer::Leader(leader) = to {
            if is_copy {
                return self.copies.entry(leader).or_default().push(message);
            }
            if let (Body::Fetch(_), Some(copies)) = (&message.body, self.copies.get_mut(&leader)) {
                copies.cancel(message.partition);
            }
        }
        self.outputs.push_back(StoreOutput::Send { to, message, is_copy });
    }
}
