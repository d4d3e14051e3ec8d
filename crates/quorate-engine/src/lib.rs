//! A replicated state machine on top of a replicated log.
//!
//! A consensus algorithm gives several nodes the same log, but a log is not yet a service. The
//! service must also turn commands into records, apply the records in the same order on every node,
//! and respond to clients only when the result is final. [`Engine`] does this for any application.
//! Use this crate if you bring your own replicated log. For a complete service with Raft, storage
//! and networking, use `quorate-service`.
//!
//! The engine is independent of Kafka and Raft, and does no I/O. It appends through the [`Log`]
//! trait, receives the time and the random generator as arguments, and returns all of its outputs
//! from [`Engine::poll`] as plain data.
//!
//! | Trait to implement | Defines |
//! |---|---|
//! | [`ReplicatedState`] | the state, the records, and how a record changes the state |
//! | [`CommandHandler`] | which records a command produces, periodic tasks, and state that exists only on the leader |
//! | [`Log`] | how to append records |
//!
//! The module `conformance`, behind the feature of that name, provides a test suite for each of
//! these traits.
//!
//! Guarantees:
//! - **Only records change the state**, on the leader as on every other node. A command pushes
//!   records into a [`Proposal`], which applies each record immediately. Only that command sees the
//!   records until they are appended.
//! - **An invalid record is never appended, and a panic fails only one command.** The engine drops
//!   the whole proposal and reports the error ([`EngineError`]), and the leader keeps running.
//! - **Limits affect one command only.** A command with too many records is rejected, or split into
//!   several batches if the command handler allows that.
//! - **A change is acknowledged only after it is durable and visible.** A response waits until the
//!   records that it depends on are *stable*, which means committed and not part of an open
//!   transaction. (A transaction makes several batches take effect together.) The engine emits
//!   [`EngineOutput::Stable`] before the response.
//! - **Offsets are known in advance.** A command may use the offsets of its records, because
//!   nothing else is appended while the command runs.
//! - **A new leader keeps every acknowledged change.** The old leader discards the effects of its
//!   uncommitted records, but still sends the responses to committed commands. Its other commands
//!   fail with [`CommandError::OutcomeUnknown`].
//!
//! A node that only follows the log can use an [`AppliedState`] instead of an engine. To test a
//! command handler, enable the feature `test-util` and use `SingleNode`, a single-node cluster.
//!
//! # Example
//!
//! A counter that cannot go below zero:
//!
//! ```
//! use quorate_engine::*;
//! use quorate_types::{MonoTime, Offset, Rng, WallTime};
//!
//! struct Counter;
//!
//! #[derive(Debug, Clone, PartialEq, thiserror::Error)]
//! #[error("below zero")]
//! struct BelowZero;
//!
//! impl ReplicatedState for Counter {
//!     type State = u64;
//!     type Record = i64;
//!     type Error = BelowZero;
//!
//!     fn apply(count: &mut u64, change: &i64, _: Offset) -> Result<(), BelowZero> {
//!         *count = count.checked_add_signed(*change).ok_or(BelowZero)?;
//!         Ok(())
//!     }
//! }
//!
//! impl CommandHandler for Counter {
//!     type Command = i64;
//!     type Response = Result<u64, BelowZero>; // errors of the application are responses
//!     type SoftState = ();
//!     type Task = ();
//!
//!     fn new_soft_state(&self, _count: &u64, _now: MonoTime) {}
//!
//!     fn handle(
//!         &self,
//!         proposal: &mut Proposal<'_, Self>,
//!         change: &i64,
//!     ) -> Result<Self::Response, EarlyReturn> {
//!         if proposal.state().checked_add_signed(*change).is_none() {
//!             return Ok(Err(BelowZero));
//!         }
//!         proposal.push(*change)?;
//!         Ok(Ok(*proposal.state()))
//!     }
//! }
//!
//! let mut engine = Engine::new(Counter, Rng::new(1), EngineConfig::default());
//! let mut log = MemoryLog::new();
//! let now = MonoTime(0);
//! let wall_time = WallTime(0);
//!
//! // An elected engine becomes active in the next round. Then it accepts commands.
//! let (epoch, start) = log.become_leader();
//! engine.become_leader(epoch, start);
//! engine.process(now, wall_time, &mut log);
//! engine.submit(CommandId(1), Priority::Admin, 5, None);
//! engine.submit(CommandId(2), Priority::Admin, -7, None);
//! engine.process(now, wall_time, &mut log);
//! assert_eq!(engine.poll(), Some(EngineOutput::Active { epoch }));
//! assert_eq!(engine.poll(), None); // appended, but not committed
//!
//! engine.update_high_watermark(log.end());
//! assert_eq!(engine.poll(), Some(EngineOutput::Stable { end: log.end() }));
//! assert_eq!(*engine.state(), 5);
//! let response = EngineOutput::Response { id: CommandId(1), result: Ok(Ok(5)) };
//! assert_eq!(engine.poll(), Some(response));
//! let response = EngineOutput::Response { id: CommandId(2), result: Ok(Err(BelowZero)) };
//! assert_eq!(engine.poll(), Some(response));
//! ```
//!
//! # How to drive it
//!
//! On `quorate-raft`, enable the feature `raft`, and follow the event loop in the documentation of
//! `RaftEngine`. On another log:
//!
//! 1. Report the log's events in the order in which they happen: [`Engine::become_leader`],
//!    [`Engine::step_down`], [`Engine::update_high_watermark`]. While [`Engine::next_apply_offset`]
//!    returns an offset, read committed batches from that offset and pass them to
//!    [`Engine::apply_committed`].
//! 2. Pass commands to [`Engine::submit`].
//! 3. Call [`Engine::process`] when the [`Engine::deadline`] is reached.
//! 4. After each of these calls, call [`Engine::poll`] until it returns `None`. Execute each output
//!    before the next output.
//! 5. When a read from [`Log::confirm_leadership`] completes, call [`Engine::on_read_confirmed`].
//!
//! # Logging
//! With the feature `tracing`, the engine logs when a command is queued, appended, applied and
//! completed, at the level `debug` and with the target `quorate.requests`. The events contain
//! command ids and offsets, but never the content of a command, record or response.
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod append_backlog;
mod applied_state;
mod background_job;
mod command_queue;
mod config;
#[cfg(feature = "conformance")]
pub mod conformance;
mod controller;
mod engine;
mod leader_state;
mod log;
mod memory_log;
mod output;
mod pending_responses;
mod proposal;
#[cfg(feature = "raft")]
mod raft_engine;
mod round;
#[cfg(feature = "test-util")]
mod single_node;
mod snapshot_trigger;
mod state_machine;
mod stats;
#[cfg(feature = "tracing")]
mod trace;
mod unconfirmed_responses;

pub use applied_state::{AppliedState, StateSnapshot};
pub use background_job::BackgroundJob;
pub use command_queue::Priority;
pub use config::EngineConfig;
pub use controller::CommandHandler;
pub use engine::Engine;
pub use log::{Confirmation, Log, LogAppendError};
pub use memory_log::MemoryLog;
pub use output::{CommandError, CommandId, EngineError, EngineOutput, ErrorCause};
pub use proposal::{EarlyReturn, Proposal};
#[cfg(feature = "raft")]
pub use raft_engine::RaftEngine;
#[cfg(feature = "test-util")]
pub use single_node::SingleNode;
pub use state_machine::{ApplyError, DecodedBatch, ReplicatedState, TransactionMarker};
pub use stats::EngineStats;

/// The rules that quorate's own nodes share with `RaftController`. This module can change in any
/// release.
#[doc(hidden)]
pub mod __private {
    pub use crate::append_backlog::AppendBacklog;
    pub use crate::snapshot_trigger::SnapshotTrigger;
}

/// Runs the code in the README as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
