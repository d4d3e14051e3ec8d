//! Your manager in Kafka's controller: own requests, own tables, and a periodic task.
//!
//! A worker of your system is a broker, a collection is a topic, and a shard is a partition. The controller
//! registers and fences workers and elects leaders. A [`Manager`] adds the rest. It gets a [`Tx`] with which
//! it reads and changes the metadata. The last lines of this example test it, which needs the feature `test-util`.
//!
//! ```
//! use quorate_kafka::manager::{ApiError, Manager, ManagerHarness, Table, TopicSpec, Tx};
//!
//! const SCHEMAS: Table<String, String> = Table::new("schemas");
//!
//! struct Search;
//!
//! impl Manager for Search {
//!     /// The name and the schema of a new collection.
//!     type Request = (String, String);
//!     type Response = ();
//!
//!     fn handle(&self, tx: &mut Tx<'_>, (name, schema): Self::Request) -> Result<(), ApiError> {
//!         // The request has been retried.
//!         if tx.get(SCHEMAS, &name)?.as_ref() == Some(&schema) {
//!             return Ok(());
//!         }
//!
//!         // The topic and its schema are committed together, and deleted together.
//!         let topic = tx.create_topic(&TopicSpec::new(&name, 8, 3))?;
//!         tx.put_for_topic(SCHEMAS, topic, &name, &schema)
//!     }
//! }
//!
//! let mut cluster = ManagerHarness::new(Search, 3);
//! cluster.call(&("books".to_owned(), "title, author".to_owned()))?;
//! assert_eq!(SCHEMAS.get(cluster.image(), "books")?.unwrap(), "title, author");
//! assert_eq!(cluster.image().topics().by_name("books").unwrap().partition_count(), 8);
//! # Ok::<(), ApiError>(())
//! ```
//!
//! # Rules
//!
//! - **A request is one batch.** Its changes are committed together, before the response is sent. A request
//!   without changes writes nothing. For a larger change, record the intention, and carry it out in
//!   [`tick`](Manager::tick).
//! - **Requests must be idempotent,** because a client cannot know what a controller did before it failed. So the
//!   second run of a request must do no harm, and should respond like the first.
//! - **A manager must not block.** It runs on the thread that handles heartbeats and Raft. For outside work,
//!   follow the published metadata, and remove the entry when the work is done.
//! - **There are no hooks in the controller's own commands,** since a panic in one would stop fencing. `tick`
//!   sees their results.
//! - **Clients need ALTER on the cluster** if there is an authorizer. That permission also lets them change
//!   ACLs and passwords. So admit clients that are no administrators with [`Plugins::with_manager_acl_topic`]. Finer
//!   rules for those are up to the manager, which knows the [principal](Tx::principal).
//!
//! # Errors of a manager
//!
//! In each case one request is refused, and the metadata does not change.
//!
//! | Cause | Error |
//! |---|---|
//! | the manager returns an error | that error |
//! | the manager, its placer or its serde code panics | `UNKNOWN_SERVER_ERROR`; the controller logs the panic |
//! | more than 10,000 records, or entries of more than [`TX_ENTRY_BYTES_MAX`] | `POLICY_VIOLATION` |
//! | a request or a response of more than [`PAYLOAD_BYTES_MAX`] | `MESSAGE_TOO_LARGE` |
//! | the request cannot be decoded | `INVALID_REQUEST` |

mod dispatch;
#[cfg(feature = "test-util")]
mod harness;
mod leader_state;
mod manager_view;
mod messages;
mod tx;

use std::time::Duration;

use bytes::Bytes;
pub use quorate_config::{ConfigKey, ConfigType, Validator};
pub use quorate_controller::ApiError;
pub use quorate_metadata::Table;
pub use quorate_types::ErrorCode;
use serde_core::Serialize;
use serde_core::de::DeserializeOwned;

pub(crate) use self::dispatch::{InstalledManager, handle_call, run_tick};
#[cfg(feature = "test-util")]
pub use self::harness::ManagerHarness;
pub(crate) use self::leader_state::UserLeaderState;
pub use self::messages::{PAYLOAD_BYTES_MAX, decode_response, encode_request, is_transient};
pub use self::tx::{TX_ENTRY_BYTES_MAX, TopicSpec, Tx};
pub use crate::plugins::Plugins;

const DEFAULT_TICK_INTERVAL: Duration = Duration::from_secs(1);

/// The part of a control plane that is particular to your system; see the [module](self). Pass it to
/// [`Plugins::with_manager`].
///
/// Any controller can become active, so the value holds only settings. State belongs in [tables](Tx::put) or in
/// the [leader state](Tx::leader_state).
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
    /// An error drops all changes of `tx`, and is logged. After an error, a panic or too many changes, the next
    /// tick is delayed by 1 s, then by twice as long, up to 30 s. So skip an item that cannot proceed yet, instead
    /// of returning its error.
    fn tick(&self, tx: &mut Tx<'_>) -> Result<(), ApiError> {
        let _ = tx;
        Ok(())
    }

    /// The time between two ticks: 1 s by default, and at least 10 ms. It is read once.
    fn tick_interval(&self) -> Duration {
        DEFAULT_TICK_INTERVAL
    }
}

/// A [`Manager`] whose requests and responses are bytes. Every `Manager` is one. Implement it to use another
/// encoding than JSON; clients then send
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
