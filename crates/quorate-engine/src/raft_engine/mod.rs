//! Connects the engine to `quorate-raft`.

mod raft_log;

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use quorate_raft::{DiskOp, Raft, RaftBatch, RaftInput, RaftOutput, RaftPayload, ReadId, Role};
use quorate_types::{Epoch, MonoTime, Offset, OffsetAndEpoch, Rng, WallTime};

use self::raft_log::RaftLog;
use crate::append_backlog::AppendBacklog;
use crate::{
    ApplyError, CommandError, CommandHandler, CommandId, DecodedBatch, Engine, EngineConfig,
    EngineError, EngineOutput, ErrorCause, Log, Priority,
};

/// An [`Omission`] that lasts this long is reported, at this interval.
const OMISSION_REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// An [`Engine`] whose log is a [`Raft`]. Needs the feature `raft`.
///
/// Use it for a state machine of your own. For `QuorumController`, the crate `quorate-controller`
/// has `RaftController`, which contains this type and the loop below.
///
/// You keep the `Raft`, and run its network and disk. This type takes care of the rest:
///
/// - **Leadership and commits** reach the engine in the order in which they happened.
/// - **Backpressure.** While Raft waits for a slow disk, or 16 MiB of payloads are uncommitted,
///   commands stay in the queue, and the node remains the leader. Raft itself resigns only if the
///   disk hangs for several seconds.
/// - **Linearizable responses.** If a command of [`Priority::Admin`] writes no records, its
///   response waits until a majority has confirmed that this node still leads. This uses Raft's
///   [reads](RaftInput::Read), so do not start any yourself: submit a command that writes nothing.
///
/// # The event loop
///
/// [Submit](Self::submit) commands at any time. Run these steps after inputs of Raft, and when the
/// [`deadline`](Self::deadline) is reached. If several inputs are waiting, repeat step 1 for each
/// of them before you continue, because step 3 can cause a sync.
///
/// ```
/// use std::error::Error;
///
/// use quorate_engine::{CommandHandler, EngineOutput, RaftEngine};
/// use quorate_raft::{CommittedData, RaftStorage, StoredRaft};
/// use quorate_types::{MonoTime, WallTime};
///
/// /// In this state machine, a record is one byte and the state is a string.
/// fn drive<C: CommandHandler<Record = u8, State = String>>(
///     engine: &mut RaftEngine<C>,
///     node: &mut StoredRaft<impl RaftStorage<Payload = Vec<u8>>>,
///     now: MonoTime,
///     wall_time: WallTime,
/// ) -> Result<(), Box<dyn Error>> {
///     // 1. Pass on the outputs of Raft. Your driver also sends Raft's messages here.
///     while let Some(output) = node.poll(now)? {
///         engine.on_raft_output(&output);
///     }
///
///     // 2. Read and decode the committed data that the engine lacks.
///     while let Some(offsets) = engine.unapplied_offsets()
///         && let Some(committed) = node.read_committed(offsets.start)?
///     {
///         match committed {
///             CommittedData::Batch(batch) => engine.apply_committed(vec![batch]),
///             CommittedData::Snapshot { id, data } => {
///                 engine.install_snapshot(String::from_utf8(data.to_vec())?, id)
///             }
///         }
///     }
///
///     // 3. Handle commands, and encode their records.
///     engine.process(now, wall_time, node.raft_mut(), |records| Some(records.to_vec()));
///
///     // 4. Send the responses, run the jobs, and log the errors.
///     while let Some(output) = engine.poll() {
///         match output {
///             EngineOutput::Response { id, result } => println!("{id:?}: {}", result.is_ok()),
///             EngineOutput::Job(job) => drop(std::thread::spawn(|| job.run())),
///             EngineOutput::Error(error) if error.is_fatal() => panic!("{error}"),
///             EngineOutput::Error(error) => eprintln!("{error}"),
///             _ => {}
///         }
///     }
///     Ok(())
/// }
/// ```
pub struct RaftEngine<C: CommandHandler> {
    engine: Engine<C>,
    /// The time of the latest round.
    now: MonoTime,
    high_watermark: Offset,
    /// The end of the latest snapshot that Raft has asked to load.
    snapshot_end: Offset,
    /// The latest epoch that Raft has reported.
    epoch: Epoch,
    append_backlog: AppendBacklog,
    /// What the driver has yet to pass on, and when that omission began or was last reported.
    omission: Option<(Omission, MonoTime)>,
    /// The commands to which the engine has not responded yet.
    pending_commands: BTreeSet<CommandId>,
    /// The latest read for which a response waits, and the latest read that Raft has received.
    last_read: u64,
    started_read: u64,
    /// Whether the latest round has called Raft, whose outputs the driver has yet to take.
    has_called_raft: bool,
    outputs: VecDeque<EngineOutput<C::Response, C::Error, C::Task>>,
}

/// Something that the driver has not passed on to the engine. For a moment that is normal.
#[derive(Clone, Copy, PartialEq)]
enum Omission {
    Leadership(Epoch),
    BatchesFrom(Offset),
    HighWatermarkAfter(Offset),
}

impl<C: CommandHandler> RaftEngine<C> {
    /// Creates a standby with an empty state; see [`Engine::new`]. Create it together with the
    /// node's `Raft`, because it must see all outputs of that `Raft`.
    pub fn new(controller: C, rng: Rng, config: EngineConfig) -> RaftEngine<C> {
        RaftEngine {
            engine: Engine::new(controller, rng, config),
            now: MonoTime::ZERO,
            high_watermark: Offset::ZERO,
            snapshot_end: Offset::ZERO,
            epoch: Epoch(0),
            append_backlog: AppendBacklog::default(),
            omission: None,
            pending_commands: BTreeSet::new(),
            last_read: 0,
            started_read: 0,
            has_called_raft: false,
            outputs: VecDeque::new(),
        }
    }

    /// Queues a command. Exactly one [`EngineOutput::Response`] with this id follows, so the id
    /// must differ from those of all pending commands ([`CommandError::DuplicateId`]).
    ///
    /// The command fails with [`CommandError::NotActive`] if this node does not lead, or if no
    /// majority confirms a response without records within 5 s. It fails with
    /// [`CommandError::Expired`] if it is still in the queue at `expires_at`.
    pub fn submit(
        &mut self,
        id: CommandId,
        priority: Priority,
        command: C::Command,
        expires_at: Option<MonoTime>,
    ) {
        if !self.pending_commands.insert(id) {
            let result = Err(CommandError::DuplicateId);
            self.outputs.push_back(EngineOutput::Response { id, result });
            return;
        }

        self.engine.submit(id, priority, command, expires_at);
        self.collect_outputs();
    }

    /// Reports an output of Raft. Pass all outputs, in their order.
    ///
    /// You still execute the outputs that need I/O. For [`RaftOutput::LoadSnapshot`], read the
    /// snapshot and call [`install_snapshot`](Self::install_snapshot).
    ///
    /// Repeated outputs and outputs of earlier epochs are ignored. Omitted outputs lead to
    /// [`EngineError::UnreportedLeadership`] or [`EngineError::UnreportedCommit`]. If you use the
    /// `Raft` yourself, a read leads to [`EngineError::UnknownRead`], and an append to
    /// [`ErrorCause::ForeignBatch`].
    pub fn on_raft_output<P>(&mut self, output: &RaftOutput<P>) {
        match *output {
            // These offsets tell `apply_committed` which batches it may apply.
            RaftOutput::HighWatermark(end) => {
                self.high_watermark = self.high_watermark.max(end);
                self.engine.update_high_watermark(end);
            }
            RaftOutput::LoadSnapshot { snapshot } => {
                self.snapshot_end = self.snapshot_end.max(snapshot.offset);
            }

            // A late output of an earlier epoch must not end the current leadership.
            RaftOutput::Leader { epoch, .. } if epoch < self.epoch => return,
            RaftOutput::Leader { epoch, epoch_start, .. } => {
                // Another leader may replace these records, and never commit their offsets.
                if epoch > self.epoch {
                    self.append_backlog = AppendBacklog::default();
                }
                self.epoch = epoch;
                self.engine.on_leader_changed(epoch, epoch_start);
            }

            // Raft has failed or stopped. Failures are passed on for the operator to see.
            RaftOutput::Fatal { ref reason } => {
                let reason = reason.to_string();
                self.outputs.push_back(EngineOutput::Error(EngineError::Raft { reason }));
                self.engine.step_down();
            }
            RaftOutput::TruncationRefused { to, committed } => {
                let reason = format!("the leader lacks the committed records {to}..{committed}");
                self.outputs.push_back(EngineOutput::Error(EngineError::Raft { reason }));
            }
            RaftOutput::Stopped => self.engine.step_down(),

            // A batch that has bypassed the engine would be missing from the leader's state.
            RaftOutput::Disk { op: DiskOp::Append(ref batches), .. } => {
                for batch in batches.iter().filter(|batch| batch.epoch >= self.epoch) {
                    let is_control = !batch.control_records.is_empty();
                    self.engine.validate_leadership(batch.base..batch.end, batch.epoch, is_control);
                }
            }

            // A read that the engine has not started may be older than the waiting commands, so it
            // must not confirm their responses.
            RaftOutput::ReadConfirmed { upto: ReadId(read), .. } if read > self.started_read => {
                self.outputs.push_back(EngineOutput::Error(EngineError::UnknownRead { read }));
            }
            RaftOutput::ReadConfirmed { upto, .. } => self.engine.on_read_confirmed(upto.0),

            _ => return,
        }

        self.collect_outputs();
    }

    /// The committed offsets that you have to read from the log and pass to
    /// [`apply_committed`](Self::apply_committed), if there are any. A leader has none, because it
    /// applies its records when it creates them.
    ///
    /// A node that is elected does not become active until these offsets are applied. If they stay
    /// unapplied, the engine outputs [`EngineError::Unapplied`].
    pub fn unapplied_offsets(&self) -> Option<Range<Offset>> {
        let start = self.engine.next_apply_offset()?;
        (start < self.high_watermark).then_some(start..self.high_watermark)
    }

    /// Applies the batches at the start of [`unapplied_offsets`](Self::unapplied_offsets), with
    /// their payloads decoded. Include the control batches, with empty payloads. Batches that are
    /// already applied or not yet committed are ignored, and so are batches that follow a snapshot
    /// which you have not installed yet.
    ///
    /// The errors are those of [`Engine::apply_committed`]. Keep the `control_records` of each
    /// batch: without them, an empty payload is an [`ApplyError::RecordCountMismatch`].
    pub fn apply_committed(&mut self, mut batches: Vec<RaftBatch<Vec<C::Record>>>) {
        // The driver is still reading the snapshot that these batches follow.
        if let (Some(next), Some(first)) = (self.engine.next_apply_offset(), batches.first())
            && next < first.base.min(self.snapshot_end)
        {
            return;
        }
        batches.retain(|batch| batch.end <= self.high_watermark);

        // The engine would mistake a data batch without its payload for a control batch, and skip
        // it.
        for &RaftBatch { base, end, ref control_records, ref payload, .. } in &batches {
            if control_records.is_empty() == payload.is_empty() {
                let error = ApplyError::RecordCountMismatch { base, end, records: payload.len() };
                self.engine.fail_permanently(ErrorCause::ApplyFailed(error));
            }
        }

        let decoded: Vec<_> = batches.into_iter().map(DecodedBatch::from).collect();
        self.engine.apply_committed(&decoded);
        self.collect_outputs();
    }

    /// Replaces the state by that of the snapshot with the id `end`. See
    /// [`Engine::install_snapshot`] for a snapshot that is late or contradicts the state.
    pub fn install_snapshot(&mut self, state: C::State, end: OffsetAndEpoch) {
        self.engine.install_snapshot(state, end, WallTime(0));
        self.collect_outputs();
    }

    /// Handles queued commands and due tasks, and appends their records to `raft`. If that leaves
    /// outputs in `raft`, the [`deadline`](Self::deadline) is due at once.
    ///
    /// `encode` turns the records of one batch into its payload. If the batch is too large for your
    /// storage or transport, return `None`. The engine then splits the batch if the command allows
    /// that, and otherwise fails the command with [`CommandError::TooLarge`].
    pub fn process<P: RaftPayload>(
        &mut self,
        now: MonoTime,
        wall_time: WallTime,
        raft: &mut impl AsMut<Raft<P>>,
        encode: impl FnMut(&[C::Record]) -> Option<P>,
    ) {
        let raft = raft.as_mut();
        self.now = self.now.max(now);

        // The driver may not have reported the end of the leadership, or may have restarted Raft.
        let led_epoch = (raft.role() == Role::Leader).then(|| raft.epoch());
        if self.engine.leader_epoch().is_some_and(|epoch| Some(epoch) != led_epoch) {
            self.engine.step_down();
        }
        let omission = self.report_omission(led_epoch, raft.high_watermark());

        self.append_backlog.remove_before(raft.high_watermark().unwrap_or_default());
        let mut log = RaftLog::new(raft, now, encode);
        log.backlog_bytes = self.append_backlog.bytes();
        log.next_read = self.last_read + 1;
        self.engine.process(now, wall_time, &mut log);
        self.append_backlog.add(log.end(), log.appended_bytes);
        if log.is_read_due {
            self.last_read = log.next_read;
        }

        // A leader that handles no command blocks the whole cluster.
        if let Some(Omission::Leadership(epoch)) = omission
            && !log.has_called_raft
        {
            log.resign(epoch);
        }
        self.has_called_raft = log.has_called_raft;
        self.collect_outputs();

        // The latest read confirms the responses of all earlier rounds too. Its start waits
        // for a round without an append, because Raft's outputs must be taken between two calls. If
        // every round appends, the commits confirm the responses instead.
        if self.started_read < self.last_read && !self.has_called_raft {
            self.has_called_raft = true;
            self.started_read = self.last_read;
            raft.handle(now, RaftInput::Read { id: ReadId(self.last_read) });
        }
    }

    /// Takes the next output.
    pub fn poll(&mut self) -> Option<EngineOutput<C::Response, C::Error, C::Task>> {
        self.outputs.pop_front()
    }

    /// The latest time for the next run of the event loop. A time in the past means at once.
    pub fn deadline(&self) -> Option<MonoTime> {
        if self.started_read < self.last_read || self.has_called_raft || !self.outputs.is_empty() {
            return Some(MonoTime::ZERO);
        }
        self.engine.deadline()
    }

    /// The engine, for its [state](Engine::state), [soft state](Engine::soft_state) and
    /// [snapshots](Engine::snapshot).
    pub fn engine(&self) -> &Engine<C> {
        &self.engine
    }

    /// See [`Engine::soft_state_mut`].
    pub fn soft_state_mut(&mut self) -> Option<&mut C::SoftState> {
        self.engine.soft_state_mut()
    }

    /// See [`Engine::make_task_due`].
    pub fn make_task_due(&mut self, task: C::Task) {
        self.engine.make_task_due(task);
    }

    /// Reports and returns an omission that has lasted too long. The driver would otherwise fail
    /// silently, and perhaps only at a failover. The arguments are the current state of Raft.
    fn report_omission(
        &mut self,
        led_epoch: Option<Epoch>,
        high_watermark: Option<Offset>,
    ) -> Option<Omission> {
        let current = if let Some(offsets) = self.unapplied_offsets() {
            Some(Omission::BatchesFrom(offsets.start))
        } else if led_epoch != self.engine.leader_epoch() {
            led_epoch.map(Omission::Leadership)
        } else if high_watermark > Some(self.high_watermark) {
            Some(Omission::HighWatermarkAfter(self.high_watermark))
        } else {
            None
        };
        if current != self.omission.map(|(omission, _)| omission) {
            self.omission = current.map(|omission| (omission, self.now));
        }

        let (omission, since) = self.omission?;
        if self.now.since(since) < OMISSION_REPORT_INTERVAL {
            return None;
        }

        self.omission = Some((omission, self.now));
        self.outputs.push_back(EngineOutput::Error(match omission {
            Omission::Leadership(epoch) => EngineError::UnreportedLeadership { epoch },
            Omission::BatchesFrom(offset) => EngineError::Unapplied { offset },
            Omission::HighWatermarkAfter(offset) => EngineError::UnreportedCommit { offset },
        }));
        Some(omission)
    }

    fn collect_outputs(&mut self) {
        while let Some(output) = self.engine.poll() {
            if let EngineOutput::Response { id, .. } = &output {
                self.pending_commands.remove(id);
            }
            self.outputs.push_back(output);
        }
    }
}

impl<C: CommandHandler> fmt::Debug for RaftEngine<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftEngine").field("engine", &self.engine).finish_non_exhaustive()
    }
}

/// Converts a batch whose payload is decoded. Raft keeps no time of the append, so that time is
/// zero.
impl<R> From<RaftBatch<Vec<R>>> for DecodedBatch<R> {
    fn from(batch: RaftBatch<Vec<R>>) -> DecodedBatch<R> {
        let RaftBatch { base, end, epoch, payload, .. } = batch;
        DecodedBatch { base, end, epoch, appended_at: WallTime(0), records: payload }
    }
}
