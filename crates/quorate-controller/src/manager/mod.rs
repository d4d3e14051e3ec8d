//! Your own requests, replicated tables and periodic task inside a controller.
//!
//! The built-in managers register brokers and elect leaders, but most systems have metadata of
//! their own, such as schemas or tenants. A [`Manager`] handles the requests that change such
//! metadata. It receives a [`Tx`], through which it reads the image and changes tables and topics
//! atomically. The tables are part of the image, so snapshots and brokers need no further code for
//! them.
//!
//! This example uses `SingleNode`, from the engine's feature `test-util`:
//!
//! ```
//! use std::time::Duration;
//!
//! use quorate_controller::manager::{Manager, Tx, decode_response, encode_request};
//! use quorate_controller::{
//!     ApiError, ControllerCommand, ControllerConfig, Plugins, QuorumController,
//! };
//! use quorate_engine::SingleNode;
//! use quorate_metadata::Table;
//!
//! const OWNERS: Table<String, String> = Table::new("owners");
//!
//! struct Names;
//!
//! impl Manager for Names {
//!     /// A name, and the team that wants it.
//!     type Request = (String, String);
//!     /// The team that has the name.
//!     type Response = String;
//!
//!     fn handle(&self, tx: &mut Tx<'_>, (name, team): Self::Request) -> Result<String, ApiError> {
//!         let owner = tx.get(OWNERS, &name)?.unwrap_or(team);
//!         tx.put(OWNERS, &name, &owner)?;
//!         Ok(owner)
//!     }
//! }
//!
//! let config = ControllerConfig::new(Plugins::default().with_manager(Names));
//! let mut node = SingleNode::new(QuorumController::new("cluster", config), 1);
//! for team in ["search", "billing"] {
//!     let request = encode_request::<Names>(&("books".into(), team.into()), Duration::MAX)?;
//!     let response = node.execute(ControllerCommand::new(request, node.now()))?;
//!     assert_eq!(decode_response::<Names>(response.try_into().unwrap())?, "search");
//! }
//! assert_eq!(OWNERS.get(node.state(), "books")?.unwrap(), "search");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Rules
//!
//! - **A request is one batch.** Its changes are committed together, before the response is sent. A
//!   request without changes writes nothing. For a larger change, record the intention, and carry
//!   it out in [`tick`](Manager::tick).
//! - **A request with a [`ManagerCallId`](quorate_protocol::extensions::ManagerCallId) takes effect
//!   once.** `ManagerClient` adds that id. A retry runs again, and its response is sent if it
//!   equals the first and nothing changes. Otherwise the retry is discarded, and fails with
//!   `DUPLICATE_SEQUENCE_NUMBER`. A client of your own adds the id too, or sends only idempotent
//!   requests. The controllers remember the last call of 100,000 concurrent callers for an hour,
//!   and a client retries for at most 15 minutes. That memory is a table, so a cluster that still
//!   has Kafka's own nodes recognizes no retries. A discarded retry keeps its changes of the leader
//!   state.
//! - **A manager must not block.** It runs on the thread that handles heartbeats and Raft. For
//!   outside work, follow the published metadata, and remove the entry when the work is done.
//! - **There are no hooks in the controller's own commands,** since a panic in a hook would stop
//!   fencing. `tick` sees the results of those commands.
//! - **The authorizer decides who may call the manager,** if an authorizer is configured. Clients
//!   need ALTER on the cluster, which also lets them change ACLs and passwords. So admit clients
//!   that are not administrators with
//!   [`with_manager_acl_topic`](crate::Plugins::with_manager_acl_topic). The manager must then
//!   check each request, with [`Tx::authorize_topic`] or by its [principal](Tx::principal).
//!
//! # Errors of a manager
//!
//! In each case one request is refused, and the metadata does not change.
//!
//! | Cause | Error |
//! |---|---|
//! | the manager returns an error | that error |
//! | the manager, its placer or its serde code panics | `UNKNOWN_SERVER_ERROR` with the text of the panic, which the controller also logs |
//! | more than 10,000 records, or entries of more than [`MAX_TX_ENTRY_BYTES`] | `POLICY_VIOLATION` |
//! | a request or a response of more than [`MAX_PAYLOAD_BYTES`] | `MESSAGE_TOO_LARGE` |
//! | the request cannot be decoded | `INVALID_REQUEST` |

pub(crate) mod applied_calls;
mod dispatch;
#[cfg(feature = "test-util")]
mod harness;
pub(crate) mod leader_state;
mod manager_view;
pub(crate) mod messages;
mod tx;

use std::time::Duration;

use bytes::Bytes;
use serde_core::Serialize;
use serde_core::de::DeserializeOwned;

pub use self::applied_calls::MAX_CALL_TIME;
pub(crate) use self::dispatch::{InstalledManager, MIN_TICK_INTERVAL, handle_call, run_tick};
#[cfg(feature = "test-util")]
pub use self::harness::ManagerHarness;
pub use self::messages::{MAX_PAYLOAD_BYTES, decode_response, encode_request, is_transient};
pub use self::tx::{MAX_TX_ENTRY_BYTES, TopicSpec, Tx};
use crate::ApiError;

pub(crate) const DEFAULT_TICK_INTERVAL: Duration = Duration::from_secs(1);

/// The part of a control plane that is particular to your system; see the [module](self). Pass it
/// to [`Plugins::with_manager`](crate::Plugins::with_manager).
///
/// Any controller can become active, so the value holds only settings. State belongs in
/// [tables](Tx::put) or in the [leader state](Tx::leader_state).
pub trait Manager: Send + Sync + 'static {
    /// A request of a client. It is sent as JSON.
    type Request: Serialize + DeserializeOwned;
    /// The response to a request. It is sent as JSON.
    type Response: Serialize + DeserializeOwned;

    /// Handles a request on the active controller.
    ///
    /// # Errors
    /// An error drops all changes of `tx`, and is sent to the client.
    fn handle(&self, tx: &mut Tx<'_>, request: Self::Request) -> Result<Self::Response, ApiError>;

    /// Runs periodically on the active controller, with the same limits as a request.
    ///
    /// # Errors
    /// An error drops all changes of `tx`, and is logged. After an error, a panic or too many
    /// changes, the next tick is delayed by 1 s, then by twice as long, up to 30 s. So skip an item
    /// that cannot proceed yet, instead of returning its error.
    fn tick(&self, tx: &mut Tx<'_>) -> Result<(), ApiError> {
        let _ = tx;
        Ok(())
    }

    /// The time between two ticks: 1 s by default, and at least 10 ms. The controller calls this
    /// method only once.
    fn tick_interval(&self) -> Duration {
        DEFAULT_TICK_INTERVAL
    }
}

/// A [`Manager`] whose requests and responses are bytes. Every `Manager` implements this trait.
/// Implement it directly to use another encoding than JSON; clients then send
/// [`CallManagerRequest`](quorate_protocol::messages::CallManagerRequest) themselves.
pub trait RawManager: Send + Sync + 'static {
    /// See [`Manager::handle`].
    ///
    /// # Errors
    /// An error drops all changes of `tx`, and is sent to the client.
    fn handle_raw(&self, tx: &mut Tx<'_>, request: &Bytes) -> Result<Bytes, ApiError>;

    /// See [`Manager::tick`].
    ///
    /// # Errors
    /// An error drops all changes of `tx`, and is logged.
    fn tick_raw(&self, tx: &mut Tx<'_>) -> Result<(), ApiError> {
        let _ = tx;
        Ok(())
    }

    /// See [`Manager::tick_interval`].
    fn tick_interval_raw(&self) -> Duration {
        DEFAULT_TICK_INTERVAL
    }
}

impl<M: Manager> RawManager for M {
    fn handle_raw(&self, tx: &mut Tx<'_>, request: &Bytes) -> Result<Bytes, ApiError> {
        let response = self.handle(tx, messages::decode_request::<M>(request)?)?;
        messages::encode_response::<M>(&response)
    }

    fn tick_raw(&self, tx: &mut Tx<'_>) -> Result<(), ApiError> {
        self.tick(tx)
    }

    fn tick_interval_raw(&self) -> Duration {
        self.tick_interval()
    }
}
