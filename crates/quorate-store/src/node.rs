//! Schedules the replicas of a node.
//!
//! A replica runs a [round](Round) on the driver's thread when it has inputs or its timer is due.
//! Such a round touches no file. Whatever may wait for the disk is a job: a sync or a client's read
//! runs beside the replica, and any other job runs the replica's round itself, while its inputs
//! wait. So a slow disk operation delays only its own partition. The flushes of the watermarks and
//! the steps of the scrub are jobs too.
//!
//! The controller compares the disks of the nodes. So a node without syncs probes its disks, or it
//! could not show that they are quick, or have recovered.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quorate_broker::__private::store::{AgreedClock, StoreLink, StoreWork, WatchedWork};
use quorate_metadata::PartitionId;
use quorate_types::{DirectoryId, MonoTime, NodeId, WallTime};

use crate::callers::{Callers, StoreCaller};
use crate::copies::CopyQueue;
use crate::follower::SMALL_RESPONSE_BYTES;
use crate::hosted::HostedReplicas;
use crate::io_errors::is_refusal;
use crate::jobs::{
    Job, JobQueue, JobResult, MAX_FLUSHES_PER_TOPIC, MAX_JOBS_PER_TOPIC, MAX_READS_PER_TOPIC,
    StoreJob, StoreJobResult,
};
use crate::log::LogSync;
use crate::messages::{Body, Peer, PeerMessage, PeerProtocolError};
use crate::pacer::Pacer;
use crate::probes::PeerProbes;
use crate::replica::Input;
use crate::requests::{StoreError, StoreRequest, StoreResponse};
use crate::round::{POLL_INTERVAL, Round};
use crate::scrub::Scrub;
use crate::syncs::Syncs;
use crate::turns::Turns;
use crate::watermarks::FLUSH_INTERVAL;

/// How often a node checks its peers, reads its clock, and shows the broker that its thread runs.
const PULSE_INTERVAL: Duration = Duration::from_millis(500);

/// The time without a finished sync after which the disks are probed.
const PROBE_INTERVAL: Duration = Duration::from_millis(900);

const SLOW_FLUSH_TIME: Duration = Duration::from_millis(700);

/// The small corrections of a clock are no jumps.
const MAX_CLOCK_STEP_MS: i64 = 1000;

/// The memory of the messages that wait for their replicas. Peers send only what was requested, so
/// the limit is reached only by a faulty peer or a disk that hangs.
const MAX_QUEUED_BYTES: usize = 256 << 20;

/// What the driver has to do.
#[derive(Debug)]
pub enum StoreOutput {
    /// Complete a request.
    Respond {
        /// The number of its [`StoreCaller`].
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
    /// Connect to this node as to a leader, unless a connection is open or being opened.
    Connect(NodeId),
    /// Run the job on another thread, and pass its result to [`StoreNode::on_job_done`].
    Run(StoreJob),
}

/// The state of a replica that is not at rest.
#[derive(Debug, Default)]
struct Slot {
    inputs: Vec<Input>,
    is_ready: bool,
    is_in_job: bool,
    needs_job: bool,
    is_restoring: bool,
    timer: Option<MonoTime>,
}

/// The core of a store's node. Pass it the inputs, [`drive`](Self::drive) it, and execute what
/// [`poll`](Self::poll) returns.
#[derive(Debug)]
pub struct StoreNode {
    replicas: HostedReplicas,
    slots: BTreeMap<PartitionId, Slot>,
    ready: VecDeque<PartitionId>,
    jobs: JobQueue,
    /// States that hang must leave the threads of the logs alone.
    state_jobs: JobQueue,
    read_jobs: JobQueue,
    flush_jobs: JobQueue,
    pacer: Pacer,
    syncs: Syncs,
    turns: Turns,
    /// How long the last sync has taken.
    sync_time: Duration,
    /// `None` while a probe of the disks runs.
    next_probe: Option<MonoTime>,
    peers: PeerProbes,
    callers: Callers,
    timers: BTreeSet<(MonoTime, PartitionId)>,
    queued_bytes: usize,
    copies: BTreeMap<NodeId, CopyQueue>,
    /// The replicas that keep their turn at a leader until they have synced its large response.
    storing: BTreeMap<PartitionId, NodeId>,
    /// The directories whose watermarks are being flushed, and since when.
    flushing: BTreeMap<DirectoryId, MonoTime>,
    /// The end of the pause after the last flush.
    next_flush: Option<MonoTime>,
    scrub: Scrub,
    /// What the broker watches for hangs, and the node's clock, once the storage has a directory.
    link: Option<(StoreWork, AgreedClock)>,
    /// When the thread is to show again that it runs, and the work that ends only then.
    pulse: Option<(MonoTime, WatchedWork)>,
    /// The time of the last drive, and since when the wall clock has not jumped back.
    now: MonoTime,
    wall: WallTime,
    own_wall: WallTime,
    steady_since: WallTime,
    confirmed: Option<WallTime>,
    outputs: VecDeque<StoreOutput>,
}

impl StoreNode {
    /// Creates the node for the replicas of a [`StoreStorage`](crate::storage::StoreStorage).
    pub fn new(replicas: HostedReplicas) -> StoreNode {
        let turns = replicas.lock().turns.clone();
        StoreNode {
            replicas,
            state_jobs: JobQueue::new(MAX_JOBS_PER_TOPIC),
            read_jobs: JobQueue::new(MAX_READS_PER_TOPIC),
            flush_jobs: JobQueue::new(MAX_FLUSHES_PER_TOPIC),
            pacer: Pacer::new(),
            syncs: Syncs::default(),
            turns,
            slots: BTreeMap::new(),
            ready: VecDeque::new(),
            jobs: JobQueue::new(MAX_JOBS_PER_TOPIC),
            sync_time: Duration::ZERO,
            next_probe: Some(MonoTime::ZERO),
            peers: PeerProbes::default(),
            callers: Callers::default(),
            timers: BTreeSet::new(),
            queued_bytes: 0,
            copies: BTreeMap::new(),
            storing: BTreeMap::new(),
            flushing: BTreeMap::new(),
            next_flush: None,
            scrub: Scrub::default(),
            link: None,
            pulse: None,
            now: MonoTime::ZERO,
            wall: WallTime(0),
            own_wall: WallTime(0),
            steady_since: WallTime(0),
            confirmed: None,
            outputs: VecDeque::new(),
        }
    }

    /// Queues a request. It receives exactly one response, within ten seconds.
    pub fn request(
        &mut self,
        now: MonoTime,
        caller: StoreCaller,
        partition: PartitionId,
        request: StoreRequest,
    ) {
        self.callers.add(now, partition, caller.clone());
        self.schedule(partition).inputs.push(Input::Request(caller, request));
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

        // The replica may be in a long job, and the leader's reads must not wait for that.
        if let Body::Confirm(epoch, number) = body {
            if self.replicas.follows(partition, sender, epoch) {
                self.send(
                    from,
                    PeerMessage { partition, body: Body::Confirmed(epoch, number) },
                    false,
                );
            }
            return Ok(());
        }

        match (&body, self.copies.get_mut(&sender)) {
            (Body::Fetched(..), Some(_)) if body.memory_bytes() >= SMALL_RESPONSE_BYTES => {
                self.end_turn(partition);
                self.storing.insert(partition, sender);
            }
            (Body::Fetched(..) | Body::Supplied(..), Some(copies)) => {
                copies.on_response(partition, &body)
            }
            _ => {}
        }
        self.queued_bytes += body.memory_bytes();
        self.schedule(partition).inputs.push(Input::Message(sender, body));
        Ok(())
    }

    /// Reports a new connection to a leader, which may have lost any earlier fetch.
    pub fn on_connected(&mut self, leader: NodeId) {
        self.peers.on_connected(leader);
        self.copies.remove(&leader);
        for partition in self.replicas.followers_of(leader) {
            self.schedule(partition).inputs.push(Input::Connected);
        }
    }

    /// Reports that the connection to a leader has ended. The fetches on it get no response.
    pub fn on_disconnected(&mut self, leader: NodeId) {
        self.peers.on_disconnected(leader);
        self.copies.remove(&leader);
    }

    /// Takes the result of a job.
    pub fn on_job_done(&mut self, now: MonoTime, result: StoreJobResult) {
        let duration = now.since(result.began);
        let run_time = result.run_time.unwrap_or(duration);
        let partition = match result.result {
            JobResult::Sync(partition, result) => {
                self.on_synced(now, duration);
                self.syncs.on_finished();
                self.slots.entry(partition).or_default().inputs.push(Input::Synced(result));
                partition
            }
            JobResult::SharedSync(directory, appended) => {
                self.on_synced(now, duration);
                self.syncs.on_appended(directory);
                for (partition, sync) in appended.finished {
                    self.syncs.on_finished();
                    self.schedule(partition).inputs.push(Input::Synced(Ok(sync)));
                }
                return appended
                    .refused
                    .into_iter()
                    .for_each(|(id, sync)| self.sync_alone(id, sync));
            }
            JobResult::SegmentFlush(flush, result) => {
                self.flush_jobs.on_done(flush.partition.topic);
                match result {
                    Ok(()) => {}
                    Err(error) if is_refusal(&error) => self.syncs.retry(now, flush),
                    Err(error) => self.schedule(flush.partition).inputs.push(Input::Failed(error)),
                }
                return;
            }
            JobResult::Round(round) => {
                let partition = round.partition;
                let slot = self.slots.entry(partition).or_default();
                assert!(slot.is_in_job, "{partition} has run in two jobs at once");
                slot.is_in_job = false;
                if round.has_exported {
                    self.pacer.charge(run_time, true);
                }
                self.finish_round(*round);
                partition
            }
            JobResult::Read(partition) => {
                self.schedule(partition);
                if !result.is_paced {
                    return self.read_jobs.on_done(partition.topic);
                }
                return self.pacer.on_done(partition.topic, run_time, true);
            }
            JobResult::Flush(directory) => {
                self.flushing.remove(&directory);
                return;
            }
            JobResult::Probe => {
                self.next_probe = Some(now);
                return self.on_synced(now, duration);
            }
            JobResult::State(partition) => {
                self.schedule(partition);
                return self.state_jobs.on_done(partition.topic);
            }
            JobResult::Scrub(step) => {
                // The replica mends what the step has found.
                self.schedule(step.position.partition);
                return self.scrub.on_finished(step, &self.replicas);
            }
        };

        if result.is_paced {
            self.pacer.on_done(partition.topic, run_time, false);
        } else {
            self.jobs.on_done(partition.topic);
        }

        // A replica that has become ready during its job has lost its place in the queue.
        if let Some(slot) = self.slots.get_mut(&partition)
            && (slot.is_ready || !slot.inputs.is_empty())
        {
            slot.is_ready = true;
            self.ready.push_back(partition);
        }
    }

    fn on_synced(&mut self, now: MonoTime, duration: Duration) {
        self.sync_time = duration;
        self.link.iter().for_each(|(work, _)| work.set_sync_time(duration));
        self.next_probe = self.next_probe.map(|_| now + PROBE_INTERVAL);
    }

    /// Runs the replicas that have work. `now` comes from the broker's clock.
    pub fn drive(&mut self, now: MonoTime, wall: WallTime) {
        self.set_time(now, wall);
        self.pulse();
        self.expire_requests();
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

        loop {
            self.turns.take_granted().into_iter().for_each(|id| _ = self.schedule(id));
            if self.ready.is_empty() {
                break;
            }
            while let Some(partition) = self.ready.pop_front() {
                self.run_replica(partition);
            }
        }
        self.start_jobs();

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

    fn start_jobs(&mut self) {
        for shared in self.syncs.take_appends(self.now) {
            self.start_job(Job::SharedSync(shared));
        }
        while let Some(flush) = self.syncs.take_flush(self.now) {
            self.flush_jobs.push(flush.partition.topic, Job::SegmentFlush(flush), 0);
        }
        while let Some(job) = self
            .jobs
            .pop()
            .or_else(|| self.state_jobs.pop())
            .or_else(|| self.read_jobs.pop())
            .or_else(|| self.flush_jobs.pop())
        {
            self.start_job(job);
        }
        while let Some(job) = self.pacer.pop(self.now) {
            let job = StoreJob { is_paced: true, ..self.watch(job) };
            self.outputs.push_back(StoreOutput::Run(job));
        }
    }

    fn sync_alone(&mut self, partition: PartitionId, sync: LogSync) {
        let bytes = sync.unwritten_bytes();
        self.jobs.push(partition.topic, Job::Sync(partition, sync), bytes);
    }

    fn set_time(&mut self, now: MonoTime, mut wall: WallTime) {
        let directory = self.link.is_none().then(|| self.replicas.any_directory()).flatten();
        if let Some(link) = directory.as_ref().map(StoreLink) {
            self.link = Some((link.work(), link.clock()));
        }

        self.own_wall = wall;
        if let Some((_, clock)) = &self.link {
            wall = clock.correct(now, wall);
            self.confirmed = clock.confirmed(now);
        }

        if wall.0 < self.wall.0.saturating_sub(MAX_CLOCK_STEP_MS) {
            self.steady_since = wall;
        }
        (self.now, self.wall) = (now, wall);
    }

    fn pulse(&mut self) {
        let is_due = self.pulse.as_ref().is_none_or(|(due, _)| *due <= self.now);
        let Some((work, _)) = self.link.as_ref().filter(|_| is_due) else {
            return;
        };
        let next = self.now + PULSE_INTERVAL;
        self.pulse = Some((next, work.begin(next, None, false)));

        let mut directories = Vec::from_iter(self.replicas.lock().watermarks.values().cloned());
        directories.retain(|file| !file.directory.has_failed());
        if let Some(first) = directories.first() {
            let missing = self.peers.check(self.now, StoreLink(&first.directory));
            self.outputs.extend(missing.into_iter().map(StoreOutput::Connect));
        }
        if self.next_probe.take_if(|at| *at <= self.now).is_some() {
            self.start_job(Job::Probe(directories));
        }
    }

    fn expire_requests(&mut self) {
        let (numbers, partitions) = self.callers.expire(self.now);
        for request in numbers {
            let result = Err(StoreError::TimedOut);
            self.outputs.push_back(StoreOutput::Respond { request, result });
        }

        // The driver admits further requests now, which would pile up behind a job that hangs.
        for partition in partitions {
            self.schedule(partition).inputs.retain(
                |input| !matches!(input, Input::Request(caller, _) if caller.has_given_up()),
            );
        }
    }

    fn flush_watermarks(&mut self, now: MonoTime) {
        if self.next_flush.is_some_and(|at| now < at) {
            return;
        }

        let registry = self.replicas.lock();
        let changed = registry.watermarks.values().filter(|file| file.needs_flush());
        let due = changed.filter(|file| !self.flushing.contains_key(&file.directory.id()));
        let due = Vec::from_iter(due.cloned());
        drop(registry);
        self.flushing.extend(due.iter().map(|file| (file.directory.id(), now)));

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
        let pulse = self.pulse.as_ref().map(|(due, _)| *due);
        let of_node = [self.callers.deadline(), self.next_flush, self.scrub.deadline(), pulse];
        let of_jobs = [self.syncs.deadline(), self.pacer.deadline(self.now)];
        of_node.into_iter().chain(of_jobs).flatten().chain(of_replicas).min()
    }

    fn schedule(&mut self, partition: PartitionId) -> &mut Slot {
        let slot = self.slots.entry(partition).or_default();
        if !std::mem::replace(&mut slot.is_ready, true) {
            self.ready.push_back(partition);
        }
        slot
    }

    fn new_round(&self, partition: PartitionId) -> Round {
        let mut round = Round::new(partition, self.now, self.wall);
        round.own_wall = self.own_wall;
        round.steady_since = self.steady_since;
        round.confirmed = self.confirmed;
        round.is_backlogged = self.jobs.is_backlogged(partition.topic);
        round.paced_jobs = self.pacer.waiting();

        // When all disks become slow at once, this node's sync of a batch may have been the last
        // quick one. The flush after the previous commit then shows that the follower is no worse.
        let flush_times = self.flushing.values().map(|since| self.now.since(*since));
        let slow_flushes = flush_times.filter(|time| *time >= SLOW_FLUSH_TIME);
        round.sync_time = slow_flushes.fold(self.sync_time, Duration::max);
        round
    }

    fn run_replica(&mut self, partition: PartitionId) {
        let mut round = self.new_round(partition);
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
        let job = Job::Round(replica.clone(), inputs, round.in_job().into());
        if slot.is_restoring {
            self.pacer.push(partition.topic, job);
        } else {
            self.jobs.push(partition.topic, job, 0);
        }
    }

    fn finish_round(&mut self, round: Round) {
        let Round { partition, needs_job, is_restoring, deadline, exact_deadline, .. } = round;
        let has_inputs = self.slots.get(&partition).is_some_and(|slot| !slot.inputs.is_empty());
        if !needs_job && !round.has_unsynced && !has_inputs {
            self.end_turn(partition);
        }
        self.emit(round);
        if needs_job {
            self.schedule(partition);
        }

        // Timers that are due together share one wakeup.
        let step = POLL_INTERVAL.as_micros() as u64;
        let timer = deadline.map(|at| MonoTime(at.0.next_multiple_of(step)));
        let timer = timer.into_iter().chain(exact_deadline).min();
        let slot = self.slots.entry(partition).or_default();
        slot.needs_job = needs_job;
        slot.is_restoring = is_restoring;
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

    fn end_turn(&mut self, partition: PartitionId) {
        let leader = self.storing.remove(&partition);
        if let Some(copies) = leader.and_then(|leader| self.copies.get_mut(&leader)) {
            copies.on_stored(partition);
        }
    }

    fn start_job(&mut self, job: Job) {
        self.outputs.push_back(StoreOutput::Run(self.watch(job)));
    }

    fn watch(&self, job: Job) -> StoreJob {
        let topic = job.partition().map(|partition| partition.topic);
        let link = self.link.as_ref().filter(|_| !matches!(job, Job::State(..)));
        let may_read = matches!(job, Job::Round(..) | Job::Read(..) | Job::Scrub(_));
        let watched = link.map(|(work, _)| work.begin(self.now, topic, may_read));
        StoreJob { job, began: self.now, is_paced: false, watched }
    }

    fn emit(&mut self, round: Round) {
        for (to, message, is_copy) in round.messages {
            self.send(to, message, is_copy);
        }
        if let Some(sync) = round.sync.as_ref().filter(|_| !round.is_restoring) {
            self.pacer.on_write(self.now, sync.unwritten_bytes());
        }
        if let Some(sync) =
            round.sync.and_then(|sync| self.syncs.add(self.now, round.partition, sync))
        {
            self.sync_alone(round.partition, sync);
        }
        for work in round.work {
            self.state_jobs.push(round.partition.topic, Job::State(round.partition, work), 0);
        }
        for (work, bytes, is_paced) in round.reads {
            let job = Job::Read(round.partition, work, bytes);
            if is_paced {
                self.pacer.push(round.partition.topic, job);
            } else {
                self.read_jobs.push(round.partition.topic, job, 0);
            }
        }
        debug_assert!(round.queries.is_empty(), "no state has taken a query");
        for (request, result) in round.responses {
            if self.callers.remove(request) {
                self.outputs.push_back(StoreOutput::Respond { request, result });
            }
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
