//! A controller with your own records, on top of the [cluster](crate::cluster),
//! [heartbeat](crate::heartbeat) and [replication](crate::replication) managers.
//!
//! You implement [`ControllerExtension`]: a state, the records that change it, and the commands
//! that produce those records. [`ExtendedController`] adds the three managers, which register and
//! fence brokers, elect leaders and keep the ISRs. It runs on any engine of `quorate-engine`.
//!
//! Prefer a [`Manager`](crate::manager::Manager) if your state fits into tables. It runs in the
//! full node, and gets authorization, quotas, upgrades, shards, the repair of replicas, snapshots
//! and the brokers' `Loader`. An extension has none of these. `docs/controller.md` compares the
//! two.
//!
//! ```
//! use quorate_controller::ItemError;
//! use quorate_controller::extension::{
//!     ControllerExtension, ExtendedCommand, ExtendedController, ExtendedResponse, ExtensionTx,
//! };
//! use quorate_engine::SingleNode;
//! use quorate_types::ErrorCode;
//!
//! /// Hands out at most 100 licences.
//! struct Licences;
//!
//! impl ControllerExtension for Licences {
//!     type State = u64;
//!     type Record = u32;
//!     type Command = u32;
//!     type Response = u64;
//!
//!     fn apply(total: &mut u64, count: &u32) {
//!         *total += u64::from(*count);
//!     }
//!
//!     fn handle(&self, tx: &mut ExtensionTx<'_, Self>, count: &u32) -> Result<u64, ItemError> {
//!         tx.push(*count)?;
//!         if *tx.state() > 100 {
//!             return Err(ErrorCode::PolicyViolation.into());
//!         }
//!         Ok(*tx.state())
//!     }
//! }
//!
//! let mut node = SingleNode::new(ExtendedController::new("cluster", Licences), 1);
//! assert_eq!(node.execute(ExtendedCommand::Own(60))?, ExtendedResponse::Own(Ok(60)));
//!
//! // A command that returns an error changes nothing.
//! assert!(matches!(node.execute(ExtendedCommand::Own(60))?, ExtendedResponse::Own(Err(_))));
//! assert_eq!(node.state().own, 60);
//! # Ok::<(), quorate_engine::CommandError>(())
//! ```
//!
//! # The duties of your driver
//!
//! The example `own_records` drives an `Engine` on a log in memory. For a replicated log, put the
//! controller into a `RaftEngine`, as the example `flag_service` does with its state machine, or
//! use another Raft.
//!
//! 1. **Encode each `ExtendedRecord`.** For Kafka's records, use `VersionedRecord::encode_frame`
//!    and `VersionedRecord::decode_frame`.
//! 2. **Submit** your commands as `ExtendedCommand::Own`, and the requests of brokers and operators
//!    as `ExtendedCommand::Kafka`. Pass `ExtendedCommand::priority` and
//!    `ExtendedController::expires_at`, which keep a busy controller from fencing live brokers.
//! 3. **Respond to the engine's errors,** such as an expired heartbeat or the loss of the
//!    leadership. `failure_response` turns such an error into Kafka's response, which makes the
//!    broker retry.
//! 4. **Give each `Broker` the committed image,** and the offset at which that image ends, with
//!    `Broker::publish_image`. Across a network, let each broker apply your log with an
//!    `AppliedState`. `docs/driver.md` describes the rest of a broker's loop.
//! 5. **Store both the image and your own state in a snapshot.** Write no snapshot before the first
//!    controller has become active, because the image has no `metadata.version` until then.
//!
//! `Engine::soft_state_mut` returns the `ManagerState` of the active controller:
//!
//! - If you know that a broker has crashed, call `on_broker_crashed` on the field `sessions`. Then
//!   pass `ControllerTask::FenceStaleBrokers` to `Engine::make_task_due`, and the controller fences
//!   the broker without waiting for its session to expire.
//! - To find out why a broker's request was rejected, read the field `rejections`.
//! - If stock brokers fetch your log, report their fetches to `ManagerState::on_metadata_fetch`,
//!   because they send no heartbeats while they start.

mod controller;
#[cfg(test)]
mod tests;
mod tx;

use std::time::Duration;

use quorate_engine::Priority;
use quorate_metadata::MetadataImage;
use quorate_protocol::messages::Response;
use quorate_protocol::records::VersionedRecord;

pub use self::controller::ExtendedController;
pub use self::tx::ExtensionTx;
use crate::manager::DEFAULT_TICK_INTERVAL;
use crate::{ApiError, ControllerCommand, ItemError};

/// Your part of an [`ExtendedController`]. Its methods run on the thread that drives the engine, so
/// they must not block.
pub trait ControllerExtension: Sized {
    /// Your replicated state, beside the [`MetadataImage`]. The engine clones it in every round, so
    /// a large state needs persistent collections, such as those of the crate imbl. A clone
    /// must not share mutable data, as an `Arc<Mutex<_>>` would, or a failed command is not undone.
    type State: Clone + Default;
    /// A change of your state, which the log stores beside Kafka's records.
    type Record: Clone;
    /// A request of your own.
    type Command;
    /// The response to a command that has succeeded.
    type Response;

    /// Applies a record. Every node does this, so the result must depend on nothing else. A
    /// panic on a committed record stops the engine, so validate in [`handle`](Self::handle).
    fn apply(state: &mut Self::State, record: &Self::Record);

    /// Handles a command on the active controller. All its changes are one batch of the log, and
    /// the response is sent when that batch is committed. If this method panics, or the batch is
    /// too large, the command fails in the engine, and changes nothing.
    ///
    /// # Errors
    /// An error drops all changes of `tx`. Pass on the errors of `tx` with `?`, and convert an
    /// [`ApiError`] or an error code to reject the command yourself.
    fn handle(
        &self,
        tx: &mut ExtensionTx<'_, Self>,
        command: &Self::Command,
    ) -> Result<Self::Response, ItemError>;

    /// Runs periodically on the active controller. By default it does nothing.
    ///
    /// # Errors
    /// An error drops all changes of `tx`, and the engine reports it. The next tick then waits for
    /// at least a second.
    fn tick(&self, tx: &mut ExtensionTx<'_, Self>) -> Result<(), ItemError> {
        let _ = tx;
        Ok(())
    }

    /// The time between two ticks: 1 s by default, and at least 10 ms. The controller calls this
    /// method only once.
    fn tick_interval(&self) -> Duration {
        DEFAULT_TICK_INTERVAL
    }
}

/// The replicated state of an [`ExtendedController`]. A snapshot must contain both parts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExtendedState<S> {
    /// Kafka's metadata, which brokers need.
    pub image: MetadataImage,
    /// The state of your extension.
    pub own: S,
}

/// A record in the log of an [`ExtendedController`].
#[derive(Debug, Clone, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "most records are Kafka's")]
pub enum ExtendedRecord<R> {
    /// A change of the image.
    Kafka(VersionedRecord),
    /// A record of your extension.
    Own(R),
}

/// A command for an [`ExtendedController`].
#[derive(Debug, Clone, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "most commands are heartbeats")]
pub enum ExtendedCommand<C> {
    /// A request of a broker or an operator.
    Kafka(ControllerCommand),
    /// A command of your extension.
    Own(C),
}

impl<C> ExtendedCommand<C> {
    /// The priority with which to submit this command to the engine.
    pub fn priority(&self) -> Priority {
        match self {
            ExtendedCommand::Kafka(command) => command.priority(),
            ExtendedCommand::Own(_) => Priority::Admin,
        }
    }
}

/// The response to the same variant of an [`ExtendedCommand`].
#[derive(Debug, Clone, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "most responses are Kafka's")]
pub enum ExtendedResponse<R> {
    /// Kafka's response, which contains any error codes.
    Kafka(Response),
    /// The result of [`ControllerExtension::handle`].
    Own(Result<R, ApiError>),
}
