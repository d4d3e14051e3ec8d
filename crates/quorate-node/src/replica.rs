//! One replica of a state machine: its part in the quorum, and the engine that runs its controller.
//!
//! A node calls [`Replica::begin_round`] once per round, then [`Replica::continue_round`] until it
//! returns `false`, and handles the [`ReplicaEvent`]s after each step. A step does the following:
//! 1. Process the events of the quorum: leadership, high watermark, responses to peers.
//! 2. On a standby, apply a snapshot or committed batches, as many as take a few milliseconds. This
//!    step waits for the next round if the current round has records to write or a fetch to send.
//! 3. Run one round of the engine, which handles queued commands and appends their records. It
//!    handles none while 16 MiB of records and responses wait for the disk or for a majority.
//!
//! The state is published before the responses that depend on it.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_engine::__private::AppendBacklog;
use quorate_engine::{
    BackgroundJob, CommandError, CommandHandler, CommandId, DecodedBatch, Engine, EngineConfig,
    EngineError, EngineOutput, ErrorCause, ReplicatedState,
};
use quorate_protocol::batch::BatchView;
use quorate_protocol::codec::Sink;
use quorate_protocol::messages::Response;
use quorate_protocol::snapshot::SnapshotHeader;
use quorate_raft::{PersistentState, PersistentStateError, ReadId};
use quorate_types::{Epoch, MonoTime, NodeId, Offset, OffsetAndEpoch, Rng, WallTime, catch_panic};

use crate::batch_cache::EncodedBatch;
pub use crate::codec_error::CodecError;
use crate::connection_pool::ConnIdAllocator;
use crate::events::NodeEvent;
use crate::io::{NodeFailure, NodeInput, Now};
use crate::metrics::{EventLoopMetrics, NodeMetrics};
use crate::quorum::{CommittedRead, Quorum, QuorumConfig, QuorumEvent};
use crate::quorum_log::QuorumLog;
use crate::snapshots::SnapshotContent;
use crate::storage_monitor::StorageMonitor;

/// Bytes of committed batches that are applied per round: some thousand records.
const APPLY_BYTES: usize = 128 * 1024;

/// Stores the records and snapshots of a state machine.
pub trait Codec {
    /// The state machine and the logic that changes it.
    type Handler: CommandHandler;
    /// The progress of loading a snapshot.
    type SnapshotLoader;

    /// The batches of one round are joined up to about this size, because each batch costs work on
    /// every replica. With 0 each command has its own batch.
    const MAX_JOINED_BATCH_BYTES: usize = 0;

    /// Appends the encoded record, which has at least one byte, to `sink`.
    ///
    /// # Errors
    /// If the record cannot be encoded. Its command is rejected as too large.
    fn encode_record(record: &RecordOf<Self>, sink: &mut impl Sink) -> Result<(), CodecError>;

    /// The attributes byte that the record gets in its batch. Readers that do not ask for that byte
    /// ignore it, so it can say something new about a record in a format that they still read.
    fn record_attributes(_record: &RecordOf<Self>) -> u8 {
        0
    }

    /// Decodes a committed batch. A control batch has no records.
    ///
    /// # Errors
    /// If a record cannot be decoded. The node stops, because it cannot apply anything after it.
    fn decode_batch(batch: &BatchView) -> Result<DecodedBatch<RecordOf<Self>>, CodecError>;

    /// The content of a snapshot of `state`, whose end is `id`.
    ///
    /// # Errors
    /// If the state cannot be written. The snapshot is dropped.
    fn snapshot_content(
        state: StateOf<Self>,
        header: &SnapshotHeader,
        id: OffsetAndEpoch,
        now: WallTime,
    ) -> Result<Box<dyn SnapshotContent>, CodecError>;

    /// Reads the next chunk of a snapshot file. Returns the state after the last chunk, which is
    /// empty.
    ///
    /// # Errors
    /// If the file is damaged or a record is invalid. The node stops.
    fn load_snapshot_chunk(
        loading: &mut Option<Self::SnapshotLoader>,
        id: OffsetAndEpoch,
        chunk: Bytes,
    ) -> Result<Option<LoadedState<StateOf<Self>>>, CodecError>;
}

/// The state that a codec stores.
pub type StateOf<C> = <<C as Codec>::Handler as ReplicatedState>::State;

/// The records that a codec stores.
pub type RecordOf<C> = <<C as Codec>::Handler as ReplicatedState>::Record;

/// The state in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadedState<S> {
    /// The state.
    pub state: S,
    /// When the last batch before the snapshot was appended.
    pub last_append_time: WallTime,
    /// A problem that an operator should know of.
    pub warning: Option<String>,
}

/// An event of a replica for its node.
pub enum ReplicaEvent<C: CommandHandler> {
    /// The response to a request of a peer; see [`QuorumEvent::Response`].
    PeerResponse {
        /// The token of the request.
        token: u64,
        /// The response.
        response: Box<Response>,
    },
    /// The response to a command; see [`EngineOutput::Response`].
    CommandResponse {
        /// The command.
        id: CommandId,
        /// The controller's response, or why there is none.
        result: Result<C::Response, CommandError>,
    },
    /// The next event tells this command that its outcome is unknown; see
    /// [`Engine::take_dropped_response`].
    ResponseDropped {
        /// The command.
        id: CommandId,
        /// The response that the command would have received if its records had been committed.
        response: C::Response,
    },
    /// The stable state has changed.
    Published {
        /// The new state.
        state: C::State,
        /// The offset after its last record.
        end: Offset,
    },
    /// All records before that offset are committed.
    HighWatermark(Offset),
    /// The epoch or its leader has changed. Pending reads have failed.
    Leader {
        /// The epoch.
        epoch: Epoch,
        /// Its leader, if known.
        leader: Option<NodeId>,
    },
    /// This replica handles commands from now on.
    Active {
        /// The epoch that it leads.
        epoch: Epoch,
    },
    /// This replica handles no commands any more.
    Inactive,
    /// Reads are confirmed; see [`Quorum::begin_linearizable_read`].
    ReadConfirmed {
        /// All reads up to this id are confirmed.
        upto: ReadId,
        /// The state must contain all records before this offset.
        end: Offset,
    },
    /// A snapshot has replaced the state. It is published next.
    SnapshotLoaded(OffsetAndEpoch),
    /// This node wrote a snapshot.
    SnapshotWritten(OffsetAndEpoch),
    /// A voter is lost or back; see [`QuorumEvent::Peer`].
    Peer(NodeEvent),
    /// A problem that an operator should look at. The node continues.
    Warning(String),
    /// The controller has work for another thread.
    Job(BackgroundJob),
    /// The engine has reported an error.
    EngineError(EngineError<C::Error, C::Task>),
    /// An error that stops the node.
    Fatal(NodeFailure),
    /// The shutdown is complete.
    Stopped,
}

/// One replica of a state machine. It does no I/O itself; see the [module](self).
pub struct Replica<C: Codec> {
    /// The replica's part in the quorum.
    pub quorum: Quorum,
    /// The engine, which runs the controller.
    pub engine: Engine<C::Handler>,
    storage_monitor: StorageMonitor,
    append_backlog: AppendBacklog,
    snapshot_loader: Option<C::SnapshotLoader>,
    published_end: Offset,
    /// Whether everything is published that was committed when this node started.
    is_loaded: bool,
    /// Whether the engine has run in this round.
    engine_has_run: bool,
    /// Whether more committed batches may wait for the next round.
    has_more_committed: bool,
    /// Whether the last round has left committed batches to the next round, which must apply them.
    is_apply_postponed: bool,
    /// Whether the engine has a state that this node does not support. Nothing may act on it.
    is_state_unsupported: bool,
    events: VecDeque<ReplicaEvent<C::Handler>>,
}

impl<C: Codec> Replica<C> {
    /// Creates a replica from its recovered state.
    ///
    /// # Errors
    /// If the recovered state does not allow this node to take part safely.
    pub fn new(
        quorum: QuorumConfig,
        controller: C::Handler,
        engine: EngineConfig,
        recovered: PersistentState,
        conn_ids: ConnIdAllocator,
        rng: &mut Rng,
        now: Now,
    ) -> Result<Replica<C>, PersistentStateError> {
        Ok(Replica {
            quorum: Quorum::new(quorum, recovered, rng.fork(), now, conn_ids)?,
            engine: Engine::new(controller, rng.fork(), engine),
            storage_monitor: StorageMonitor::new(now.mono),
            append_backlog: AppendBacklog::default(),
            snapshot_loader: None,
            published_end: Offset::ZERO,
            is_loaded: false,
            engine_has_run: false,
            has_more_committed: false,
            is_apply_postponed: false,
            is_state_unsupported: false,
            events: VecDeque::new(),
        })
    }

    /// Handles the result of a disk job, or an input of a connection to a peer. Others are ignored.
    pub fn handle(&mut self, now: Now, input: NodeInput) {
        self.storage_monitor.handle(now, input, &mut self.quorum);
    }

    /// The current metrics of the node, except those of its requests.
    pub fn metrics(&self, now: Now, event_loop: EventLoopMetrics) -> NodeMetrics {
        let mut metrics = self.quorum.metrics(now, event_loop);
        self.storage_monitor.add_to_metrics(&mut metrics, &self.quorum);
        metrics
    }

    /// Begins a round: handles expired timers.
    pub fn begin_round(&mut self, now: Now) {
        self.storage_monitor.tick(now, &mut self.quorum);
        self.quorum.tick(now);
        if self.quorum.is_snapshot_retry_due(now) && !self.is_state_unsupported {
            self.start_due_snapshot(now);
        }
        self.engine_has_run = false;
        self.has_more_committed = false;
    }

    /// Continues the round. Returns whether to handle the events and call it again.
    pub fn continue_round(&mut self, now: Now) -> bool {
        if self.is_state_unsupported {
            return false;
        }
        let mut has_progressed = self.process_quorum_events(now);

        // The engine runs only once in a round, so that Raft is not delayed.
        if !self.engine_has_run {
            self.engine_has_run = true;
            self.is_apply_postponed = !self.is_apply_postponed && self.has_outputs_before_apply();
            self.has_more_committed = self.is_apply_postponed || self.apply_committed();
            has_progressed |= self.has_more_committed;

            self.run_engine(now);
        }
        has_progressed |= self.process_engine_outputs(now);

        // Followers get the appended batches at once, before this node has synced them.
        has_progressed || !self.quorum.has_no_events()
    }

    /// The next event.
    pub fn poll(&mut self) -> Option<ReplicaEvent<C::Handler>> {
        self.events.pop_front()
    }

    /// When the next round is due.
    pub fn deadline(&self) -> Option<MonoTime> {
        if self.has_more_committed {
            return Some(MonoTime::ZERO);
        }
        let storage = Some(self.storage_monitor.deadline(&self.quorum));
        [self.quorum.deadline(), self.engine.deadline(), storage].into_iter().flatten().min()
    }

    /// Whether everything is published that was committed when this node started.
    pub fn is_loaded(&self) -> bool {
        self.is_loaded
    }

    /// Whether this replica handles commands.
    pub fn is_active(&self) -> bool {
        self.engine.active_epoch().is_some()
    }

    /// Runs a round of the engine, in which it handles commands unless the backlog is full.
    fn run_engine(&mut self, now: Now) {
        let raft = self.quorum.raft();
        let committed = raft.high_watermark().unwrap_or_default();
        self.append_backlog.remove_before(committed.min(raft.durable_end()));

        let mut log = QuorumLog::<C>::new(&mut self.quorum, now);
        log.backlog_bytes = self.append_backlog.bytes();
        self.engine.process(now.mono, now.wall, &mut log);

        let appended_bytes = log.appended_bytes;
        self.append_backlog.add(self.quorum.raft().log_end(), appended_bytes);
    }

    /// Processes the events of the quorum. Returns whether there were any.
    fn process_quorum_events(&mut self, now: Now) -> bool {
        let mut any = false;
        while let Some(event) = self.quorum.poll() {
            any = true;
            let event = match event {
                QuorumEvent::Response { token, response } => {
                    ReplicaEvent::PeerResponse { token, response }
                }
                QuorumEvent::HighWatermark(offset) => {
                    self.engine.update_high_watermark(offset);
                    // Clients get their responses before the followers learn of the commit.
                    self.process_engine_outputs(now);
                    ReplicaEvent::HighWatermark(offset)
                }
                QuorumEvent::Leader { epoch, leader, epoch_start } => {
                    self.engine.on_leader_changed(epoch, epoch_start);

                    // Another leader may replace these records, and their offsets may never be
                    // committed.
                    self.append_backlog = AppendBacklog::default();
                    ReplicaEvent::Leader { epoch, leader }
                }
                // `apply_committed` continues reading.
                QuorumEvent::ReadReady => continue,
                QuorumEvent::ReadConfirmed { upto, end } => {
                    self.engine.on_read_confirmed(upto.0);
                    self.process_engine_outputs(now);
                    ReplicaEvent::ReadConfirmed { upto, end }
                }
                QuorumEvent::SnapshotWritten(id) => ReplicaEvent::SnapshotWritten(id),
                QuorumEvent::Peer(event) => ReplicaEvent::Peer(event),
                QuorumEvent::Warning(text) => ReplicaEvent::Warning(text),
                QuorumEvent::Fatal(reason) => ReplicaEvent::Fatal(reason),
                QuorumEvent::Stopped => ReplicaEvent::Stopped,
            };
            self.events.push_back(event);
        }
        any
    }

    /// Whether a standby has committed batches, and something to write or send first.
    ///
    /// Outputs leave at the end of a round. The next commit waits for the outputs but not for the
    /// state of a standby, which can apply the batches while its disk works.
    fn has_outputs_before_apply(&self) -> bool {
        let committed = self.quorum.raft().high_watermark();
        let is_behind = self.engine.next_apply_offset().is_some_and(|next| Some(next) < committed);
        is_behind && self.quorum.has_outputs()
    }

    /// Applies the next committed batches on a standby. Returns whether there were any.
    fn apply_committed(&mut self) -> bool {
        let Some(from) = self.engine.next_apply_offset() else {
            return false;
        };

        let applied = match self.quorum.read_committed(from, APPLY_BYTES) {
            CommittedRead::Pending => return false,
            CommittedRead::Batches(batches) if batches.is_empty() => return false,
            CommittedRead::Batches(batches) => {
                decode_batches::<C>(batches).map(|batches| self.engine.apply_committed(&batches))
            }
            CommittedRead::Snapshot { id, chunk } => self.load_snapshot_chunk(id, chunk),
        };

        if let Err(error) = applied {
            self.events.push_back(ReplicaEvent::Fatal(NodeFailure::CannotApply(error.to_string())));
        }
        true
    }

    fn load_snapshot_chunk(&mut self, id: OffsetAndEpoch, chunk: Bytes) -> Result<(), CodecError> {
        let loaded = catch_panic(|| C::load_snapshot_chunk(&mut self.snapshot_loader, id, chunk))
            .unwrap_or_else(|panic| Err(CodecError::in_snapshot(id, panic)))?;
        let Some(loaded) = loaded else {
            return Ok(());
        };

        if let Some(warning) = loaded.warning {
            self.events.push_back(ReplicaEvent::Warning(warning));
        }
        self.engine.install_snapshot(loaded.state, id, loaded.last_append_time);
        self.events.push_back(ReplicaEvent::SnapshotLoaded(id));
        Ok(())
    }

    /// Processes the outputs of the engine. Returns whether there were any.
    fn process_engine_outputs(&mut self, now: Now) -> bool {
        let mut any = false;
        while let Some(output) = self.engine.poll() {
            any = true;

            let event = match output {
                EngineOutput::Stable { .. } => {
                    self.publish_state(now);
                    continue;
                }
                EngineOutput::Response { id, result } => {
                    if let Some(response) = self.engine.take_dropped_response(id) {
                        self.events.push_back(ReplicaEvent::ResponseDropped { id, response });
                    }
                    ReplicaEvent::CommandResponse { id, result }
                }
                EngineOutput::Job(job) => ReplicaEvent::Job(job),
                EngineOutput::Active { epoch } => ReplicaEvent::Active { epoch },
                EngineOutput::Inactive { .. } => ReplicaEvent::Inactive,
                EngineOutput::Error(EngineError::Committed {
                    cause: ErrorCause::Unsupported(reason),
                }) => {
                    self.is_state_unsupported = true;
                    ReplicaEvent::Fatal(NodeFailure::CannotApply(reason))
                }
                EngineOutput::Error(error) => ReplicaEvent::EngineError(error),
            };

            self.events.push_back(event);
        }
        any
    }

    /// Publishes the stable state. It may be newer than the engine's output; the next outputs then
    /// publish nothing.
    fn publish_state(&mut self, now: Now) {
        let end = self.engine.stable_end();
        if end == self.published_end {
            return;
        }

        self.published_end = end;
        let state = self.engine.state().clone();
        self.events.push_back(ReplicaEvent::Published { state, end });

        let committed = self.quorum.raft().high_watermark();
        self.is_loaded |= committed.is_some_and(|committed| end >= committed);
        self.start_due_snapshot(now);
    }

    fn start_due_snapshot(&mut self, now: Now) {
        // A snapshot while the log is still being loaded would slow the loading down, and soon be
        // followed by another.
        let snapshot = if self.is_loaded { self.engine.snapshot() } else { None };
        self.quorum.on_state_published(now, self.published_end, snapshot, |state, header, id| {
            C::snapshot_content(state.clone(), header, id, now.wall)
        });
    }
}

/// Decodes committed batches.
///
/// # Errors
/// If a record cannot be decoded, or the codec panics.
pub fn decode_batches<C: Codec>(
    batches: Vec<EncodedBatch>,
) -> Result<Vec<DecodedBatch<RecordOf<C>>>, CodecError> {
    let decode = |batch: EncodedBatch| {
        let view = BatchView::new(batch.bytes).map_err(CodecError::new)?;
        C::decode_batch(&view)
    };

    catch_panic(|| batches.into_iter().map(decode).collect())
        .unwrap_or_else(|panic| Err(CodecError::DecoderPanicked(panic)))
}
