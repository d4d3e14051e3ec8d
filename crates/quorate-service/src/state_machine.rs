//! The trait that a service implements, and its adapter to the engine.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use quorate_engine::{self as engine, CommandHandler, EarlyReturn, Proposal};
use quorate_node::replica::CodecError;
use quorate_types::{Epoch, ErrorCode, MonoTime, Offset, catch_panic};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::client_request::{self, MAX_RESPONSE_BYTES, RESPONSE_LOST};
use crate::completed_requests::{CompletedRequests, Completion, ServiceClock, ServiceRequestId};
use crate::encoding::apply_change;
use crate::event_log::log_if_slow;
use crate::state_dropper::StateDropper;
use crate::state_versions::{SpeculativeState, StateVersion};
use crate::unknown_fields::{decode_leniently, decode_strictly};

/// A larger response to a request without records is not written to the log. A retry computes it
/// again.
const MAX_STORED_READ_RESPONSE_BYTES: usize = 1024 * 1024;

/// About the memory that a waiting response takes besides its bytes.
const RESPONSE_OVERHEAD_BYTES: usize = 128;

pub(crate) const MIN_TICK_INTERVAL: Duration = Duration::from_millis(1);

/// The reason why a value cannot be encoded or decoded.
pub type EncodingError = Box<dyn std::error::Error + Send + Sync>;

/// A replicated service: its state, the records that change it, and the requests that lead to
/// records.
///
/// Only the leader handles requests. Every node applies the records in the same order. The value
/// itself holds configuration only; it is not replicated.
///
/// # Rolling upgrades
///
/// During a rolling upgrade, the nodes run different versions of your program, and the log still
/// contains records that earlier versions wrote. These rules keep the versions compatible:
///
/// - **Write a new field or variant only when all nodes can read it.** A node that finds an unknown
///   one stops, because its next snapshot would lose it. So that takes two releases. The first
///   applies it, and keeps it in snapshots once it has seen it. Only the second pushes it. Make a
///   new field an `Option` with `#[serde(default, skip_serializing_if = "Option::is_none")]`.
/// - **Keep a retired field or variant declared** until no log, snapshot or backup has it. Make a
///   field such an `Option` in one release, and stop setting it in the next.
/// - **Keep the meaning of old records.** `apply` must treat an old record exactly as the earlier
///   version did.
/// - **Upgrade the clients last.** An old leader rejects an unknown kind of request with
///   `RequestError::Incompatible`.
pub trait StateMachine: Sized + Send + 'static {
    /// The replicated state. It is cloned for every read and for every snapshot, so clones must
    /// be cheap, like those of [`OrdMap`](crate::OrdMap).
    type State: Clone + Default + Send + Sync + 'static;
    /// One change of the state. Records stay in the log, so later versions of the service must be
    /// able to read them; see [the rules](StateMachine#rolling-upgrades).
    type Record: Serialize + DeserializeOwned + Clone + Send + Sync + 'static;
    /// A request of a client.
    type Request: Serialize + DeserializeOwned + Send + 'static;
    /// The response to a request, including the errors of the service.
    type Response: Serialize + DeserializeOwned + Send + 'static;

    /// The size limit of an encoded request. The default of 8 MiB is also the maximum. A larger
    /// request is not decoded, and fails with
    /// [`RequestError::TooLarge`](crate::RequestError::TooLarge).
    ///
    /// The leader decodes one request at a time. Decoding can use ten times the request's size in
    /// memory, and a hundred times with types like `serde_json::Value`. If you do not trust all
    /// clients, lower the limit to what your requests need.
    const MAX_REQUEST_BYTES: usize = client_request::MAX_REQUEST_BYTES;

    /// Applies a record. The result may depend on nothing but the state and the record.
    ///
    /// This function must have no side effects, because it runs several times for a record: on
    /// every node, on several copies of the state, and again after a restart. The function also
    /// runs for records that are never committed.
    fn apply(state: &mut Self::State, record: &Self::Record);

    /// The records that lead from the empty state to `state`. Unlike the records of a request, they
    /// may have any size.
    ///
    /// This function runs on a background thread, which also reads the log for lagging nodes. So
    /// create the records lazily if the state is large. If a record cannot be decoded again, the
    /// snapshot or backup fails, and the node keeps its log.
    fn snapshot(state: Self::State) -> impl Iterator<Item = Self::Record> + Send + 'static;

    /// Handles a request: pushes records, which are applied at once, and returns the response. The
    /// response is sent when a majority of the nodes has the records on disk. All records of a
    /// request are committed together.
    ///
    /// A panic fails this request only, and its records are dropped.
    ///
    /// Raft waits for this call, so a call of two seconds causes an election. A call of 200 ms is
    /// logged, and a client gives a request up after three leaders.
    ///
    /// # Errors
    /// Return what [`Changes::push`] returned.
    fn handle(
        &self,
        changes: &mut Changes<'_, Self>,
        request: &Self::Request,
    ) -> Result<Self::Response, EarlyReturn>;

    /// The interval of [`tick`](Self::tick), at least 1 ms. By default `tick` is never called.
    fn tick_interval(&self) -> Option<Duration> {
        None
    }

    /// Called on the leader at regular intervals, for example to remove what has expired. Its
    /// records may be committed in several steps.
    ///
    /// # Errors
    /// Return what [`Changes::push`] returned.
    fn tick(&self, changes: &mut Changes<'_, Self>) -> Result<(), EarlyReturn> {
        let _ = changes;
        Ok(())
    }

    /// Encodes requests, responses and records; as JSON by default.
    ///
    /// Clients and nodes need the same encoding. The log contains records in the encoding of
    /// earlier versions, so do not change the encoding of records
    /// ([`encode_record`](Self::encode_record)).
    ///
    /// ```
    /// use quorate_service::prelude::*;
    /// use quorate_service::{EncodingError, Simulation};
    /// use serde::de::DeserializeOwned;
    ///
    /// /// A counter that uses CBOR.
    /// struct Counter;
    ///
    /// impl StateMachine for Counter {
    ///     fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, EncodingError> {
    ///         let mut bytes = Vec::new();
    ///         ciborium::into_writer(value, &mut bytes)?;
    ///         Ok(bytes)
    ///     }
    ///
    ///     fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, EncodingError> {
    ///         Ok(ciborium::from_reader(bytes)?)
    ///     }
    ///     // The rest is as always.
    /// #     type State = i64;
    /// #     type Record = i64;
    /// #     type Request = i64;
    /// #     type Response = i64;
    /// #
    /// #     fn apply(count: &mut i64, change: &i64) {
    /// #         *count += change;
    /// #     }
    /// #
    /// #     fn snapshot(count: i64) -> impl Iterator<Item = i64> + Send + 'static {
    /// #         std::iter::once(count)
    /// #     }
    /// #
    /// #     fn handle(
    /// #         &self,
    /// #         changes: &mut Changes<'_, Self>,
    /// #         change: &i64,
    /// #     ) -> Result<i64, EarlyReturn> {
    /// #         changes.push(*change)?;
    /// #         Ok(*changes.state())
    /// #     }
    /// }
    /// # let simulation = Simulation::of(|| Counter).requests(|rng| rng.below(9) as i64);
    /// # simulation.seeds(0..3).run().unwrap();
    /// ```
    ///
    /// # Errors
    /// If the value cannot be encoded. The request fails.
    fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, EncodingError> {
        // Most values fit, and are not moved while they grow.
        let mut bytes = Vec::with_capacity(512);
        serde_json::to_writer(&mut bytes, value)?;
        Ok(bytes)
    }

    /// Decodes what [`encode`](Self::encode) has encoded.
    ///
    /// # Errors
    /// If the value cannot be decoded, for example because another version of the service has
    /// encoded it.
    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, EncodingError> {
        Ok(serde_json::from_slice(bytes)?)
    }

    /// Encodes a record for the log and for snapshots; with [`encode`](Self::encode) by default.
    ///
    /// # Errors
    /// If the record cannot be encoded. The request fails.
    fn encode_record(record: &Self::Record) -> Result<Vec<u8>, EncodingError> {
        Self::encode(record)
    }

    /// Decodes a record that this version or an earlier one has encoded.
    ///
    /// The default calls [`decode`](Self::decode), and refuses a field that the type ignores,
    /// unless the field is null. A node still accepts such a field if quorate 0.3 or earlier has
    /// stored the record, or if the type that has written the field does not read it either.
    ///
    /// # Errors
    /// If the record cannot be decoded. The node stops.
    fn decode_record(bytes: &[u8]) -> Result<Self::Record, EncodingError> {
        decode_strictly::<Self>(bytes)
    }

    /// The name of the service, which is written to its files. Nodes of another service are
    /// rejected. By default the name is the name of the type, so return the old name if you rename
    /// the type.
    fn name() -> &'static str {
        let full_name = std::any::type_name::<Self>();
        let path = full_name.split('<').next().unwrap_or(full_name);
        path.rsplit("::").next().unwrap_or(path)
    }
}

/// The records of one request, and the state that they are based on.
pub struct Changes<'a, S: StateMachine> {
    pub(crate) proposal: &'a mut dyn Propose<S>,
}

impl<S: StateMachine> Changes<'_, S> {
    /// The state with all records pushed so far.
    pub fn state(&self) -> &S::State {
        self.proposal.state()
    }

    /// Adds a record and applies it to [`state`](Self::state).
    ///
    /// # Errors
    /// If there are more records than one batch may have. The request fails whatever is returned
    /// then.
    pub fn push(&mut self, record: S::Record) -> Result<(), EarlyReturn> {
        self.proposal.push(record)
    }

    /// The time of the leader's clock, in milliseconds since 1970. Clocks may jump and differ.
    pub fn now_ms(&self) -> i64 {
        self.proposal.now_ms()
    }

    /// The offset of the next record in the log: a number that is larger than all earlier offsets,
    /// which can serve as a fencing token.
    pub fn next_offset(&self) -> Offset {
        self.proposal.next_offset()
    }

    /// The epoch of this leader. A request that only the leader may make can carry the epoch of its
    /// sender ([`Leadership`](crate::Leadership)), and be rejected if the two epochs differ.
    pub fn epoch(&self) -> Epoch {
        self.proposal.epoch()
    }
}

/// Hides the engine's types from the service.
pub(crate) trait Propose<S: StateMachine> {
    fn state(&self) -> &S::State;
    fn push(&mut self, record: S::Record) -> Result<(), EarlyReturn>;
    fn now_ms(&self) -> i64;
    fn next_offset(&self) -> Offset;
    fn epoch(&self) -> Epoch;
}

impl<S: StateMachine> Propose<S> for Proposal<'_, ServiceController<S>> {
    fn state(&self) -> &S::State {
        self.soft_state().speculative.state()
    }

    fn push(&mut self, record: S::Record) -> Result<(), EarlyReturn> {
        // The other nodes apply what they read from the log, so the leader does the same.
        let (Change { bytes, is_strict }, record) = reload_record::<S>(record);
        let bytes = self.soft_state_mut().speculative.store(bytes);
        Proposal::push(self, LogRecord::Change(Change { bytes, is_strict }))?;
        self.soft_state_mut().speculative.apply(&record);
        Ok(())
    }

    fn now_ms(&self) -> i64 {
        self.wall_time().0
    }

    fn next_offset(&self) -> Offset {
        Proposal::next_offset(self)
    }

    fn epoch(&self) -> Epoch {
        Proposal::epoch(self)
    }
}

/// The bytes of a record in the log, and the record that is read from them.
///
/// # Panics
/// If it cannot be read again. That fails the request.
pub(crate) fn reload_record<S: StateMachine>(record: S::Record) -> (Change<Vec<u8>>, S::Record) {
    let reloaded = S::encode_record(&record).and_then(|bytes| {
        drop(record);
        let (record, is_strict) = decode_leniently::<S>(&bytes)?;
        Ok((Change { bytes, is_strict }, record))
    });
    reloaded.unwrap_or_else(|error| panic!("a record cannot be encoded and decoded: {error}"))
}

/// An encoded record of the service.
#[derive(Debug, Clone)]
pub(crate) struct Change<B = Bytes> {
    pub(crate) bytes: B,
    /// Whether the writer has checked that its own type reads every field. Only then does an
    /// ignored field show that the reader is another version, which would lose the field.
    pub(crate) is_strict: bool,
}

/// A record of the log.
#[derive(Debug, Clone)]
pub(crate) enum LogRecord {
    Change(Change),
    /// A request that led to the records before it, its time on the [`ServiceClock`], and its
    /// response.
    Completed {
        request: ServiceRequestId,
        at_ms: i64,
        completion: Completion,
    },
}

/// The replicated state of a service and the requests that it has completed.
pub(crate) struct FullState<S: StateMachine> {
    pub(crate) state: S::State,
    pub(crate) completed_requests: CompletedRequests,
}

impl<S: StateMachine> FullState<S> {
    /// Fails if the record cannot be decoded.
    pub(crate) fn apply(&mut self, record: &LogRecord) -> Result<(), CodecError> {
        match record {
            LogRecord::Change(record) => apply_change::<S>(&mut self.state, record)?,
            LogRecord::Completed { request, completion, at_ms } => {
                self.completed_requests.add(*request, completion, *at_ms)
            }
        }
        Ok(())
    }
}

impl<S: StateMachine> Default for FullState<S> {
    fn default() -> Self {
        FullState { state: S::State::default(), completed_requests: CompletedRequests::default() }
    }
}

/// A version of the [`FullState`], as the engine keeps it.
pub(crate) struct FullVersion<S: StateMachine> {
    pub(crate) state: StateVersion<S>,
    completed_requests: CompletedRequests,
}

impl<S: StateMachine> FullVersion<S> {
    /// # Panics
    /// See [`StateVersion::to_state`].
    pub(crate) fn to_full_state(&self) -> FullState<S> {
        let completed_requests = self.completed_requests.clone();
        FullState { state: self.state.to_state(), completed_requests }
    }
}

impl<S: StateMachine> From<FullState<S>> for FullVersion<S> {
    fn from(FullState { state, completed_requests }: FullState<S>) -> Self {
        FullVersion { state: StateVersion::new(state), completed_requests }
    }
}

impl<S: StateMachine> Clone for FullVersion<S> {
    fn clone(&self) -> Self {
        let completed_requests = self.completed_requests.clone();
        FullVersion { state: self.state.clone(), completed_requests }
    }
}

impl<S: StateMachine> Default for FullVersion<S> {
    fn default() -> Self {
        FullState::default().into()
    }
}

/// A request with the id that recognizes its retries.
pub(crate) struct Command {
    pub(crate) id: ServiceRequestId,
    /// The encoded request. It is decoded only when it is handled, so that a queue takes little
    /// memory.
    pub(crate) request: Bytes,
    pub(crate) is_retry: bool,
    pub(crate) max_epoch: Epoch,
}

/// What only the leader has.
pub(crate) struct LeaderState<S: StateMachine> {
    speculative: SpeculativeState<S>,
    clock: ServiceClock,
}

/// Runs a service on the engine.
pub(crate) struct ServiceController<S> {
    pub(crate) service: S,
    pub(crate) dropper: StateDropper,
    /// For the simulator.
    pub(crate) on_handled: Option<OnHandled>,
}

/// Called after each request and each tick of the leader.
pub(crate) type OnHandled = Box<dyn Fn(HandlerCall) + Send>;

/// A call of [`StateMachine::handle`] or [`StateMachine::tick`] on a leader. Its records may be
/// lost later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HandlerCall {
    /// `None` for a tick.
    pub(crate) request_id: Option<ServiceRequestId>,
    pub(crate) epoch: Epoch,
    /// The offset of the first record.
    pub(crate) offset: i64,
    /// The offset after the last record of the service.
    pub(crate) end: i64,
    pub(crate) now_ms: i64,
    pub(crate) at: MonoTime,
}

#[cfg(feature = "simulation")]
impl HandlerCall {
    pub(crate) fn has_records(&self) -> bool {
        self.end > self.offset
    }
}

impl<S: StateMachine> ServiceController<S> {
    /// The changes of a request or a tick, on a state without the records that the engine has
    /// dropped.
    fn begin_changes<'a>(&self, proposal: &'a mut Proposal<'_, Self>) -> Changes<'a, S> {
        let version = &Proposal::state(proposal).state;
        if !proposal.soft_state().speculative.is_state_of(version) {
            proposal.soft_state_mut().speculative = SpeculativeState::new(version, &self.dropper);
        }
        Changes { proposal }
    }

    fn report_call(&self, proposal: &Proposal<'_, Self>, request_id: Option<ServiceRequestId>) {
        let Some(on_handled) = &self.on_handled else {
            return;
        };
        let end = Proposal::next_offset(proposal).0;
        on_handled(HandlerCall {
            request_id,
            epoch: proposal.epoch(),
            offset: end - proposal.records().len() as i64,
            end,
            now_ms: proposal.wall_time().0,
            at: proposal.now(),
        });
    }
}

impl<S: StateMachine> engine::ReplicatedState for ServiceController<S> {
    type State = FullVersion<S>;
    type Record = LogRecord;
    type Error = Infallible;

    fn apply(full: &mut FullVersion<S>, record: &LogRecord, _: Offset) -> Result<(), Infallible> {
        match record {
            LogRecord::Change(record) => full.state.push(record.clone()),
            LogRecord::Completed { request, completion, at_ms } => {
                full.completed_requests.add(*request, completion, *at_ms)
            }
        }
        Ok(())
    }
}

impl<S: StateMachine> CommandHandler for ServiceController<S> {
    type Command = Command;
    type Response = Result<Bytes, ErrorCode>;
    type SoftState = LeaderState<S>;
    type Task = ();

    fn new_soft_state(&self, full: &FullVersion<S>, now: MonoTime) -> LeaderState<S> {
        LeaderState {
            speculative: SpeculativeState::new(&full.state, &self.dropper),
            clock: ServiceClock::start(&full.completed_requests, now),
        }
    }

    fn handle(
        &self,
        proposal: &mut Proposal<'_, Self>,
        command: &Command,
    ) -> Result<Result<Bytes, ErrorCode>, EarlyReturn> {
        let is_completed = match proposal.state().completed_requests.get(command.id) {
            Some(Completion::Response(response)) => return Ok(Ok(response)),
            Some(Completion::ResponseDropped) => return Ok(Err(RESPONSE_LOST)),
            Some(Completion::NoEffect) => true,
            None => false,
        };

        // This request may be what has made the earlier leaders fail, so its client counts them.
        if proposal.epoch() > command.max_epoch {
            return Ok(Err(ErrorCode::FencedLeaderEpoch));
        }

        if command.request.len() > S::MAX_REQUEST_BYTES {
            return Ok(Err(ErrorCode::MessageTooLarge));
        }
        let Ok(Ok(request)) = catch_panic(|| S::decode(&command.request)) else {
            return Ok(Err(ErrorCode::InvalidRequest));
        };

        let response = log_if_slow::<S, _>(
            format_args!(
                "handle for the request {:x} of {} bytes",
                command.id.0,
                command.request.len()
            ),
            || self.service.handle(&mut self.begin_changes(proposal), &request),
        )?;
        let has_effect = !proposal.records().is_empty();
        if is_completed && has_effect {
            // The client may have the earlier response, which says that nothing has changed.
            proposal.set_dry_run();
            return Ok(Err(RESPONSE_LOST));
        }
        let response = S::encode(&response)
            .unwrap_or_else(|error| panic!("the response cannot be encoded: {error}"));
        let response = proposal.soft_state_mut().speculative.store(response);
        self.report_call(proposal, Some(command.id));

        // A request without an effect need not be remembered, unless another attempt may still
        // arrive: that must not take effect after this response.
        if has_effect || (command.is_retry && !is_completed) {
            let is_stored = has_effect || response.len() <= MAX_STORED_READ_RESPONSE_BYTES;
            let completion = if is_stored {
                Completion::Response(response.clone())
            } else {
                Completion::NoEffect
            };
            let at_ms = proposal.soft_state().clock.now_ms(proposal.now());
            proposal.push(LogRecord::Completed { request: command.id, at_ms, completion })?;
        }

        // With records such a response does not fit their batch, so the engine drops them.
        if response.len() > MAX_RESPONSE_BYTES {
            return Ok(Err(ErrorCode::MessageTooLarge));
        }
        Ok(Ok(response))
    }

    fn command_size(command: &Command) -> usize {
        command.request.len()
    }

    fn record_size(record: &LogRecord) -> usize {
        match record {
            LogRecord::Change(change) => 1 + change.bytes.len(),
            // It shares the bytes of the response.
            LogRecord::Completed { .. } => 0,
        }
    }

    fn response_size(response: &Result<Bytes, ErrorCode>) -> usize {
        RESPONSE_OVERHEAD_BYTES + response.as_ref().map_or(0, Bytes::len)
    }

    fn tasks(&self) -> Vec<((), Duration)> {
        let interval = self.service.tick_interval();
        interval.map(|interval| ((), interval)).into_iter().collect()
    }

    fn run_task(
        &self,
        proposal: &mut Proposal<'_, Self>,
        (): (),
    ) -> Result<Option<Duration>, EarlyReturn> {
        proposal.allow_split();
        log_if_slow::<S, _>("tick", || self.service.tick(&mut self.begin_changes(proposal)))?;
        self.report_call(proposal, None);
        Ok(self.service.tick_interval().map(|interval| interval.max(MIN_TICK_INTERVAL)))
    }
}
