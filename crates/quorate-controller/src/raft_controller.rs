//! The event loop of a controller on a [`StoredRaft`], without a transport or a runtime.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;

use quorate_engine::__private::SnapshotTrigger;
use quorate_engine::{
    BackgroundJob, CommandId, Engine, EngineConfig, EngineError, EngineOutput, RaftEngine,
};
use quorate_metadata::{
    InvalidRecord, MetadataImage, SnapshotLoadError, decode_snapshot, encode_snapshot,
};
use quorate_protocol::codec::DecodeError;
use quorate_protocol::messages::{Request, Response};
use quorate_protocol::records::VersionedRecord;
use quorate_raft::{
    CommittedData, Raft, RaftOutput, RaftPayload, RaftStorage, RaftStorageError, StoredRaft,
};
use quorate_types::{
    Backoff, Epoch, IncarnationId, KRaftVersion, MonoTime, NodeId, Offset, OffsetAndEpoch, Rng,
    WallTime,
};

use crate::{
    ControllerCommand, ControllerSoftState, ControllerTask, QuorumController, failure_response,
};

/// A registration that the metadata lacks is sent again, with a backoff between these delays.
const MIN_REGISTRATION_BACKOFF: Duration = Duration::from_secs(1);
const MAX_REGISTRATION_BACKOFF: Duration = Duration::from_secs(30);

/// A few registrations can be lost on their way. So many to one leader have another cause.
const REGISTRATIONS_BEFORE_WARNING: u32 = 4;

/// What a batch takes in the log besides its records, as in Kafka's format. Without this, the tiny
/// batches of an idle controller would hardly count towards a snapshot.
const BATCH_OVERHEAD_BYTES: u64 = 61;

/// The settings of a [`RaftController`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RaftControllerConfig {
    /// The node writes a snapshot when its log has grown by this many bytes since the last one, and
    /// by the size of that snapshot. Zero disables this limit. The default is 20 MiB, as for
    /// Kafka's `metadata.log.max.record.bytes.between.snapshots`.
    pub max_bytes_between_snapshots: u64,
    /// The node also writes a snapshot this long after the last one, if there are new records. Zero
    /// disables this limit. The default is one hour, as for Kafka's
    /// `metadata.log.max.snapshot.interval.ms`.
    pub max_snapshot_interval: Duration,
    /// The limit for the encoded records of one batch. A request that cannot be split into smaller
    /// batches fails with POLICY_VIOLATION. The default is 8 MiB, as in Kafka.
    ///
    /// Raft sends a batch in one message, even if the batch exceeds Raft's `max_fetch_bytes`. So
    /// keep this limit well below that of your transport, or one large batch stops the replication.
    pub max_batch_bytes: usize,
    /// The limits of the queue, and of the work in one call of
    /// [`process`](RaftController::process).
    pub engine: EngineConfig,
}

impl Default for RaftControllerConfig {
    fn default() -> RaftControllerConfig {
        RaftControllerConfig {
            max_bytes_between_snapshots: SnapshotTrigger::DEFAULT_MAX_BYTES,
            max_snapshot_interval: SnapshotTrigger::DEFAULT_MAX_INTERVAL,
            max_batch_bytes: 8 << 20,
            engine: EngineConfig::default(),
        }
    }
}

/// What a [`RaftController`] asks its driver to do.
#[derive(Debug)]
pub enum RaftControllerOutput<T> {
    /// Send the response to a [submitted](RaftController::submit) request. A failure, such as
    /// NOT_CONTROLLER from a standby, is a response with that error code.
    Response {
        /// The value that was submitted with the request.
        reply_to: T,
        /// `None` if a controller does not handle the request's API, such as Produce.
        response: Option<Response>,
    },
    /// Send this request, which registers this node, to the leader, and submit it there. With an
    /// authorizer, [its principal](ControllerCommand::with_principal) needs the permission
    /// ClusterAction. Ignore the response, because the request is repeated until it has taken
    /// effect.
    SendToLeader {
        /// The leader, whose address is in [`Raft::leader_endpoints`].
        leader: NodeId,
        /// A ControllerRegistration request.
        request: Request,
    },
    /// Run this job, such as a plan of the balancer. In real time, run it on another thread.
    Job(BackgroundJob),
    /// This node has become the active controller, which handles the requests.
    Active {
        /// The epoch that it leads.
        epoch: Epoch,
    },
    /// This node has become a standby again.
    Inactive {
        /// The epoch that it has led.
        epoch: Epoch,
    },
    /// Log this error, such as the panic of a plugin. The node can continue.
    Error(EngineError<InvalidRecord, ControllerTask>),
}

/// Why a [`RaftController`] cannot continue. Show the error, and stop the node with its Raft. A
/// node that kept its vote could win an election, but would never handle a request.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RaftControllerError {
    /// Raft or its storage has failed.
    #[error(transparent)]
    Storage(#[from] RaftStorageError),
    /// The records of a committed batch cannot be decoded.
    #[error("the batch at offset {base} is damaged, or needs a newer version: {error}")]
    InvalidBatch {
        /// The first offset of the batch.
        base: Offset,
        /// What is wrong with its bytes.
        error: DecodeError,
    },
    /// The metadata in a snapshot cannot be loaded.
    #[error("the snapshot {id} is damaged, or needs a newer version: {error}")]
    InvalidSnapshot {
        /// The snapshot.
        id: OffsetAndEpoch,
        /// What is wrong with its bytes.
        error: Box<SnapshotLoadError>,
    },
    /// The engine has failed, for example because this version of your program does not support a
    /// finalized feature level.
    #[error(transparent)]
    Engine(Box<EngineError<InvalidRecord, ControllerTask>>),
}

/// A [`QuorumController`] on a [`StoredRaft`]. Needs the feature `raft`.
///
/// It applies committed records, appends the records of requests, writes snapshots, turns failures
/// into Kafka's responses, and registers its node. You provide the transport and the clock. `T` is
/// whatever you need to send a response, such as the sender of a channel.
///
/// # The event loop
///
/// Run a round whenever inputs of Raft or requests are waiting, and at the earlier of this type's
/// [`deadline`](Self::deadline) and Raft's. Take **all** that is waiting before each round. Most
/// rounds cause a sync, so a loop that took one input for each round would fall behind on a slow
/// disk. From one second per sync, Raft also needs longer timeouts than its defaults.
///
/// ```
/// use quorate_controller::{
///     ControllerCommand, RaftController, RaftControllerError, RaftControllerOutput,
/// };
/// use quorate_raft::{RaftInput, RaftStorage, StoredRaft};
/// use quorate_types::{MonoTime, WallTime};
///
/// fn run_round<S: RaftStorage>(
///     controller: &mut RaftController<u64>,
///     raft: &mut StoredRaft<S>,
///     mut messages: impl Iterator<Item = (String, RaftInput<S::Payload>)>,
///     requests: Vec<(ControllerCommand, u64)>,
///     now: MonoTime,
///     wall_time: WallTime,
/// ) -> Result<(), RaftControllerError> {
///     // 1. Pass on the time, all waiting messages with their cluster ids, and all requests.
///     raft.handle(now, RaftInput::Tick);
///     loop {
///         // Your driver also sends Raft's messages here.
///         while let Some(output) = raft.poll(now)? {
///             controller.on_raft_output(&output);
///         }
///         let Some((cluster_id, message)) = messages.next() else { break };
///         if let Err(error) = raft.receive(now, &cluster_id, message) {
///             eprintln!("{error}");
///         }
///     }
///     for (command, reply_to) in requests {
///         controller.submit(command, reply_to);
///     }
///
///     // 2. Let the controller work.
///     controller.process(now, wall_time, raft)?;
///
///     // 3. Execute its outputs.
///     while let Some(output) = controller.poll() {
///         match output {
///             RaftControllerOutput::Response { reply_to, response } => { /* send it */ }
///             RaftControllerOutput::SendToLeader { leader, request } => { /* send it */ }
///             RaftControllerOutput::Job(job) => drop(std::thread::spawn(|| job.run())),
///             RaftControllerOutput::Error(error) => eprintln!("{error}"),
///             RaftControllerOutput::Active { .. } | RaftControllerOutput::Inactive { .. } => {}
///         }
///     }
///     Ok(())
/// }
/// ```
///
/// In a test, `InMemoryCluster` runs the `StoredRaft`s, and step 1 calls its `poll` instead.
pub struct RaftController<T> {
    engine: RaftEngine<QuorumController>,
    config: RaftControllerConfig,
    /// The value in Raft at the latest round.
    kraft_version: KRaftVersion,
    snapshot_trigger: SnapshotTrigger,
    /// The end of the log when a snapshot became due. It is written once this offset is committed.
    next_snapshot_end: Option<Offset>,

    incarnation: IncarnationId,
    /// Whether the metadata lacks this incarnation, and a leader could register it.
    is_registering: bool,
    /// The latest epoch in which a registration was needed, and the attempts in that epoch.
    registration_epoch: Epoch,
    registration_backoff: Backoff,

    last_command: CommandId,
    /// The requests are kept, because the response to a failure lists their items.
    pending: BTreeMap<CommandId, (Request, T)>,
    outputs: VecDeque<RaftControllerOutput<T>>,
}

impl<T> RaftController<T> {
    /// Creates a standby with empty metadata. Create it whenever you open the node's `StoredRaft`,
    /// because it must see all outputs of that Raft.
    ///
    /// `rng` draws the ids of topics, and the id of this start of the node. Outside of tests, seed
    /// it from the operating system.
    pub fn new(
        controller: QuorumController,
        config: RaftControllerConfig,
        mut rng: Rng,
    ) -> RaftController<T> {
        RaftController {
            incarnation: IncarnationId(rng.uuid()),
            engine: RaftEngine::new(controller, rng, config.engine.clone()),
            snapshot_trigger: SnapshotTrigger::new(
                config.max_bytes_between_snapshots,
                SnapshotTrigger::DEFAULT_EXPANSION_FACTOR,
                config.max_snapshot_interval,
                MonoTime::ZERO,
            ),
            config,
            kraft_version: KRaftVersion::STATIC,
            next_snapshot_end: None,
            is_registering: false,
            registration_epoch: Epoch(0),
            registration_backoff: Backoff::new(MIN_REGISTRATION_BACKOFF, MAX_REGISTRATION_BACKOFF),
            last_command: CommandId(0),
            pending: BTreeMap::new(),
            outputs: VecDeque::new(),
        }
    }

    /// Queues a request. Exactly one [`RaftControllerOutput::Response`] with `reply_to` follows,
    /// unless the node stops first. A successful response comes after the commit of its records.
    /// After NOT_CONTROLLER the request may still take effect, if this node has lost its leadership
    /// while the records were waiting for their commit.
    ///
    /// Heartbeats overtake the requests of clients, and a request that is still queued when its own
    /// timeout ends fails with REQUEST_TIMED_OUT. Requests wait in the queue while 16 MiB of
    /// records are uncommitted. A heartbeat then fails too, but keeps its broker alive.
    pub fn submit(&mut self, command: ControllerCommand, reply_to: T) {
        let request = command.request.clone();
        let id = self.queue(command);
        self.pending.insert(id, (request, reply_to));
    }

    /// Reports an output of Raft. Pass all outputs, in their order.
    pub fn on_raft_output<P>(&mut self, output: &RaftOutput<P>) {
        self.engine.on_raft_output(output);
    }

    /// Applies what is committed, and on the active controller handles queued requests and due
    /// tasks. `now` is the time of Raft's clock. `wall_time` is the system's time, which a manager
    /// reads as [`Tx::wall_time`](crate::manager::Tx::wall_time).
    ///
    /// A call that loads or writes a snapshot blocks for a time that grows with the metadata, and
    /// so does the replay of the log after a start. Raft cannot respond to its peers meanwhile. If
    /// that time approaches Raft's `fetch_timeout`, raise the timeout, or use the full node of the
    /// crate `quorate`, which writes its snapshots on another thread.
    ///
    /// # Errors
    /// If the node must stop.
    pub fn process<S: RaftStorage>(
        &mut self,
        now: MonoTime,
        wall_time: WallTime,
        raft: &mut StoredRaft<S>,
    ) -> Result<(), RaftControllerError> {
        self.kraft_version = raft.raft().kraft_version();
        self.apply_committed(now, raft)?;

        // A node whose engine has failed must neither save its state nor register.
        self.collect_outputs(raft.raft().leader())?;
        self.save_snapshot_if_due(now, raft)?;
        self.register_if_due(now, raft.raft());

        self.engine.process(now, wall_time, raft.raft_mut(), |records| {
            let bytes = encode_batch(records, self.config.max_batch_bytes)?;
            self.snapshot_trigger.add_applied_bytes(bytes.len() as u64 + BATCH_OVERHEAD_BYTES);
            Some(S::Payload::from_chunk(bytes))
        });
        while let Some(event) = self.soft_state_mut().and_then(|soft| soft.balancer.take_event()) {
            if event.is_warning() {
                tracing::warn!(target: "quorate.events", "{event}");
            } else {
                tracing::info!(target: "quorate.events", "{event}");
            }
        }
        self.collect_outputs(raft.raft().leader())
    }

    /// Takes the next output. After [`process`](Self::process), call this until it returns `None`.
    pub fn poll(&mut self) -> Option<RaftControllerOutput<T>> {
        self.outputs.pop_front()
    }

    /// The latest time for the next run of the event loop. A time in the past means at once. Raft
    /// has a [deadline](Raft::deadline) of its own.
    pub fn deadline(&self) -> Option<MonoTime> {
        let registration = self.is_registering.then(|| self.registration_backoff.retry_at());
        self.engine.deadline().into_iter().chain(registration).min()
    }

    /// The committed metadata that this node has applied. Other nodes may have applied more.
    pub fn image(&self) -> &MetadataImage {
        self.engine().state()
    }

    /// The id of this start of the node. The [image](MetadataImage::controller) has this id once
    /// the node is registered.
    pub fn incarnation(&self) -> IncarnationId {
        self.incarnation
    }

    /// The engine, for its [active epoch](Engine::active_epoch), its
    /// [soft state](Engine::soft_state) and its [counters](Engine::stats).
    pub fn engine(&self) -> &Engine<QuorumController> {
        self.engine.engine()
    }

    /// See [`Engine::soft_state_mut`].
    pub fn soft_state_mut(&mut self) -> Option<&mut ControllerSoftState> {
        self.engine.soft_state_mut()
    }

    /// See [`Engine::make_task_due`].
    pub fn make_task_due(&mut self, task: ControllerTask) {
        self.engine.make_task_due(task);
    }

    fn queue(&mut self, mut command: ControllerCommand) -> CommandId {
        command.context.kraft_version = self.kraft_version;
        let expires_at = command.queue_expiry(self.engine().controller().config());

        self.last_command.0 += 1;
        self.engine.submit(self.last_command, command.priority(), command, expires_at);
        self.last_command
    }

    /// A standby applies the committed records, so that it can take over at once. The active
    /// controller has applied its records when it created them.
    fn apply_committed<S: RaftStorage>(
        &mut self,
        now: MonoTime,
        raft: &mut StoredRaft<S>,
    ) -> Result<(), RaftControllerError> {
        while let Some(unapplied) = self.engine.unapplied_offsets()
            && let Some(committed) = raft.read_committed(unapplied.start)?
        {
            match committed {
                CommittedData::Snapshot { id, data } => {
                    let snapshot = decode_snapshot(id, data).map_err(|error| {
                        RaftControllerError::InvalidSnapshot { id, error: Box::new(error) }
                    })?;
                    self.engine.install_snapshot(snapshot.image, id);
                    self.snapshot_trigger.restart_snapshot_schedule(now, snapshot.size_bytes);
                    self.next_snapshot_end = None;
                }

                // A faulty leader can name a high watermark within a batch. The engine ignores that
                // batch, so the loop would read it forever.
                CommittedData::Batch(batch) if batch.end > unapplied.end => break,
                CommittedData::Batch(batch) => {
                    let bytes = batch.payload.as_chunk();
                    let records = VersionedRecord::decode_all(bytes).map_err(|error| {
                        RaftControllerError::InvalidBatch { base: batch.base, error }
                    })?;
                    self.engine.apply_committed(vec![batch.with_payload(records)]);
                    self.snapshot_trigger
                        .add_applied_bytes(bytes.len() as u64 + BATCH_OVERHEAD_BYTES);
                }
            }
        }
        Ok(())
    }

    fn save_snapshot_if_due<S: RaftStorage>(
        &mut self,
        now: MonoTime,
        raft: &mut StoredRaft<S>,
    ) -> Result<(), RaftStorageError> {
        // A leader counts its batches before their commit, and the snapshot must contain them.
        if self.next_snapshot_end.is_none() && self.snapshot_trigger.is_snapshot_due(now) {
            self.snapshot_trigger.on_snapshot_started(now);
            self.next_snapshot_end = Some(self.engine().last_applied().0);
        }

        // A deposed leader loses its uncommitted records, and its log may not reach their end again
        // for hours.
        let applied_end = self.engine().last_applied().0;
        self.next_snapshot_end = self.next_snapshot_end.map(|end| end.min(applied_end));
        let Some(due_end) = self.next_snapshot_end else { return Ok(()) };

        // The format of a snapshot depends on the metadata version, which a new cluster lacks.
        let Some(snapshot) = self.engine.engine().snapshot().filter(|snapshot| {
            snapshot.end.offset >= due_end && snapshot.state.features().has_metadata_version()
        }) else {
            return Ok(());
        };

        self.next_snapshot_end = None;
        match encode_snapshot(&snapshot) {
            Ok(bytes) => {
                raft.save_snapshot(snapshot.end, &bytes)?;
                self.snapshot_trigger.on_snapshot_written(bytes.len() as u64);
            }
            // All nodes have the same metadata, so stopping would end the whole cluster.
            Err(error) => tracing::error!(
                target: "quorate.events",
                "cannot write the snapshot {}, so the log continues to grow: {error}",
                snapshot.end
            ),
        }
        Ok(())
    }

    /// Announces the feature levels that this node supports (KIP-919). The controller refuses an
    /// upgrade until all voters have done that.
    fn register_if_due<P>(&mut self, now: MonoTime, raft: &Raft<P>) {
        // A second process with a voter's id must not replace that voter's registration.
        let leader = raft
            .leader()
            .filter(|_| !raft.is_identity_contested() && self.needs_registration(raft.id()));
        self.is_registering = leader.is_some();
        let Some(leader) = leader else { return };

        // A success does not reset the backoff. Two observers with one id would otherwise replace
        // each other's registration as fast as the log commits.
        if raft.epoch() > self.registration_epoch {
            self.registration_epoch = raft.epoch();
            self.registration_backoff.reset();
        }
        if now < self.registration_backoff.retry_at() {
            return;
        }
        self.registration_backoff.on_failure(now);

        if self.registration_backoff.failures() >= REGISTRATIONS_BEFORE_WARNING {
            tracing::warn!(
                target: "quorate.events",
                "controller {} is not registered after several attempts, so upgrades are refused; \
                 check that its requests reach the leader {leader}, that they have the permission \
                 ClusterAction, and that no other process has its id",
                raft.id()
            );
        }

        let controller = self.engine().controller();
        let request = Request::from(controller.registration(raft.id(), self.incarnation));
        if leader == raft.id() {
            let mut command = ControllerCommand::new(request, now);
            command.context.is_api_authorized = true;
            self.queue(command);
        } else {
            self.outputs.push_back(RaftControllerOutput::SendToLeader { leader, request });
        }
    }

    fn needs_registration(&self, id: NodeId) -> bool {
        let features = self.image().features();
        if !features.has_metadata_version()
            || !features.metadata_version().has_controller_registration()
        {
            return false;
        }

        let registered = self.image().controller(id);
        registered.is_none_or(|registered| registered.incarnation != self.incarnation)
    }

    fn collect_outputs(&mut self, leader: Option<NodeId>) -> Result<(), RaftControllerError> {
        while let Some(output) = self.engine.poll() {
            self.outputs.push_back(match output {
                EngineOutput::Response { id, result } => {
                    // This node's own registration has no caller.
                    let Some((request, reply_to)) = self.pending.remove(&id) else { continue };
                    let response = match result {
                        Ok(response) => Some(response),
                        Err(error) => failure_response(&request, error, leader),
                    };
                    RaftControllerOutput::Response { reply_to, response }
                }

                EngineOutput::Job(job) => RaftControllerOutput::Job(job),
                EngineOutput::Active { epoch } => RaftControllerOutput::Active { epoch },
                EngineOutput::Inactive { epoch } => RaftControllerOutput::Inactive { epoch },
                EngineOutput::Stable { .. } => continue,

                EngineOutput::Error(error) if error.is_fatal() => {
                    return Err(RaftControllerError::Engine(Box::new(error)));
                }
                EngineOutput::Error(error) => RaftControllerOutput::Error(error),
            });
        }
        Ok(())
    }
}

/// The payload of a batch. `None` makes the engine split the batch, or fail its command.
fn encode_batch(records: &[VersionedRecord], max_bytes: usize) -> Option<Vec<u8>> {
    match VersionedRecord::encode_all(records) {
        Ok(bytes) => (bytes.len() <= max_bytes).then_some(bytes),
        Err(error) => {
            tracing::error!(target: "quorate.events", "cannot encode a record: {error}");
            None
        }
    }
}

impl<T> fmt::Debug for RaftController<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftController")
            .field("engine", &self.engine)
            .field("pending", &self.pending.len())
            .finish_non_exhaustive()
    }
}
