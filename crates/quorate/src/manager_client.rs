//! Sends requests to the [manager](quorate_controller::manager) in the active controller.

use std::fmt;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::{Client, ClientError};
use quorate_controller::ApiError;
use quorate_controller::manager::{
    MAX_CALL_TIME, Manager, decode_response, encode_request, is_transient,
};
use quorate_protocol::extensions::{Extension, ManagerCallId, ManagerCallStatus};
use quorate_protocol::messages::{CallManagerRequest, CallManagerResponse};
use quorate_runtime::{ClientSecurity, os_seeded_rng};
use quorate_types::ErrorCode;

use crate::box_future::BoxFuture;
use crate::client_options::ConfiguredClient;
use crate::sequence::next_sequence;

/// A client of the manager `M` in a cluster's controllers. Clones share their connections.
///
/// ```no_run
/// # use quorate::ManagerClient;
/// # use quorate::controller::ApiError;
/// # use quorate::controller::manager::{Manager, Tx};
/// # struct Search;
/// # impl Manager for Search {
/// #     type Request = String;
/// #     type Response = bool;
/// #     fn handle(&self, _: &mut Tx<'_>, _: String) -> Result<bool, ApiError> { Ok(true) }
/// # }
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let client = ManagerClient::<Search>::new("10.0.0.1:9093,10.0.0.2:9093,10.0.0.3:9093")?;
/// let response = client.call(&"books".to_owned()).await?;
/// # Ok(())
/// # }
/// ```
pub struct ManagerClient<M> {
    inner: ConfiguredClient,
    manager: PhantomData<fn(M)>,
}

impl<M: Manager> ManagerClient<M> {
    /// A client of the controllers at `servers`: `host:port`, separated by commas. It connects at
    /// its first call.
    ///
    /// # Errors
    /// If an address is invalid.
    pub fn new(servers: &str) -> Result<ManagerClient<M>, ClientError> {
        Ok(ManagerClient { inner: ConfiguredClient::new(servers)?, manager: PhantomData })
    }

    /// Sets how connections to the controllers are encrypted and authenticated.
    #[must_use]
    pub fn with_client_security(mut self, security: ClientSecurity) -> ManagerClient<M> {
        self.inner = self.inner.reconfigure(|config| config.client_security = security);
        self
    }

    /// Calls only the cluster with this id, and ignores the controllers of other clusters. Without
    /// an id, the client refuses addresses of different clusters.
    #[must_use]
    pub fn with_cluster_id(mut self, cluster_id: &str) -> ManagerClient<M> {
        self.inner =
            self.inner.reconfigure(|config| config.cluster_id = Some(cluster_id.to_owned()));
        self
    }

    /// Sets how long a call may take with all its retries; 30 seconds by default. The timeout is at
    /// most [`MAX_CALL_TIME`], because the controllers forget old calls.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> ManagerClient<M> {
        let timeout = timeout.min(MAX_CALL_TIME);
        self.inner = self.inner.reconfigure(|config| config.timeout = Some(timeout));
        self
    }

    /// Sends a request to the active controller, and returns the response once the changes are
    /// committed.
    ///
    /// The request is retried while controllers are down or elect a leader, for 30 s by default.
    /// The manager can therefore receive the request more than once, but it takes effect once. When
    /// three leaders have each received the request and never responded, for example because the
    /// manager blocks, the call ends early with [`ClientError::OutcomeUnknown`]. Failures to
    /// connect and refusals by standby controllers do not count.
    ///
    /// The client gives up because a manager that blocks for seconds causes an election, and each
    /// retry would cause another. The error names the three leaders.
    ///
    /// # Errors
    /// See [`ManagerCallError`].
    pub fn call(
        &self,
        request: &M::Request,
    ) -> impl Future<Output = Result<M::Response, ManagerCallError>> + Send + use<'_, M> {
        // The future does not hold the request, which need not be `Sync`.
        let message = encode_request::<M>(request, self.inner.timeout);
        async move { self.send(message.map_err(ManagerCallError::Refused)?).await }
    }

    async fn send(&self, message: CallManagerRequest) -> Result<M::Response, ManagerCallError> {
        let response = send_once(&self.inner.client, message).await?;
        let code = response.error_code;
        decode_response::<M>(response).map_err(|error| match code {
            ErrorCode::None => ManagerCallError::InvalidResponse(error),
            _ if is_transient(code) => {
                ManagerCallError::Unavailable { timeout: self.inner.timeout, error }
            }
            _ => ManagerCallError::Refused(error),
        })
    }
}

/// Sends a request so that it takes effect once. Returns a refusal only if it covers all attempts.
fn send_once(
    client: &Client,
    message: CallManagerRequest,
) -> BoxFuture<'_, Result<CallManagerResponse, ManagerCallError>> {
    Box::pin(async move {
        let mut call = CallInFlight::begin();
        let has_unanswered = AtomicBool::new(false);
        let attempt = |unanswered: u32| {
            has_unanswered.store(unanswered > 0, Ordering::Relaxed);
            let id = ManagerCallId { unanswered_attempts: unanswered as i32, ..call.id.clone() };
            let mut message = message.clone();
            id.add_to(&mut message.unknown_tags);
            message
        };
        let should_retry = |response: &CallManagerResponse| is_transient(response.error_code);
        let response = client.send_attempts::<CallManagerRequest, _>(attempt, should_retry).await?;
        if ManagerCallId::find_in(&response.unknown_tags).is_some() {
            return Err(ManagerCallError::AlreadyApplied);
        }

        let status = ManagerCallStatus::find_in(&response.unknown_tags).unwrap_or_default();
        if status.is_id_reused {
            call.id = new_id();
        }
        let code = response.error_code;
        let is_refusal = !code.is_none() && !is_transient(code);
        let may_yet_apply = has_unanswered.into_inner() && !status.is_cancelled;
        if status.is_id_reused || (is_refusal && may_yet_apply) {
            let error = ApiError { code, message: response.error_message };
            return Err(ManagerCallError::OutcomeUnknown(error));
        }
        Ok(response)
    })
}

/// The ids without a call in flight, each with the process that drew it. All clients of a process
/// share them, so that a program that creates a client for each call does not push other programs'
/// ids out of the controllers' table.
static IDLE_IDS: Mutex<Vec<(u32, ManagerCallId)>> = Mutex::new(Vec::new());

/// Reserves an id for one call. If concurrent calls shared an id, a call that another one has
/// overtaken would be refused.
struct CallInFlight {
    process: u32,
    id: ManagerCallId,
}

impl CallInFlight {
    fn begin() -> CallInFlight {
        // A forked process has copies of the ids that its parent goes on using.
        let process = std::process::id();
        let idle = IDLE_IDS.lock().pop().filter(|(owner, _)| *owner == process);
        let mut id = idle.map_or_else(new_id, |(_, id)| id);

        id.sequence = next_sequence(id.sequence);
        CallInFlight { process, id }
    }
}

impl Drop for CallInFlight {
    fn drop(&mut self) {
        IDLE_IDS.lock().push((self.process, self.id.clone()));
    }
}

fn new_id() -> ManagerCallId {
    ManagerCallId { client_id: os_seeded_rng().uuid(), ..Default::default() }
}

// Deriving these would require them of the manager.
impl<M> Clone for ManagerClient<M> {
    fn clone(&self) -> ManagerClient<M> {
        ManagerClient { inner: self.inner.clone(), manager: PhantomData }
    }
}

impl<M> fmt::Debug for ManagerClient<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ManagerClient")
            .field("timeout", &self.inner.timeout)
            .finish_non_exhaustive()
    }
}

/// The reason why a call of a manager has no response.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ManagerCallError {
    /// The manager or its controller has refused the request, or the request could not be encoded.
    /// The call has changed nothing, and none of its attempts will. Only a denied permission says
    /// nothing about an attempt that a former leader has accepted.
    #[error("{0}")]
    Refused(ApiError),
    /// The request has taken effect, but its response was lost, and the manager has not given the
    /// same response to the retry. Read the result instead of repeating the call.
    #[error("the request was already applied, but its response was lost; do not repeat it")]
    AlreadyApplied,
    /// The last attempt was refused, but an earlier attempt may have taken effect, or may still do
    /// so. The controller could not cancel that attempt.
    #[error("the request may have taken effect, although its last attempt was refused: {0}")]
    OutcomeUnknown(ApiError),
    /// Controllers responded, but none could handle the request in time. The request may have taken
    /// effect.
    #[error(
        "no controller has handled the request within {timeout:?}, but it may have taken effect; the last \
         response was {error}"
    )]
    Unavailable {
        /// How long the request was retried.
        timeout: Duration,
        /// The last response.
        error: ApiError,
    },
    /// The request has taken effect, but its response does not fit the manager's type.
    #[error("{0}")]
    InvalidResponse(ApiError),
    /// The login failed, the server has no manager, no active controller responded in time, or the
    /// request was [given up](ClientError::OutcomeUnknown). An earlier attempt may have taken
    /// effect.
    #[error(transparent)]
    Client(#[from] ClientError),
}
