//! Administration of a running cluster: create or move shards, drain or label a worker, end a
//! quarantine, take a backup, or transfer the leadership of the controllers.
//!
//! Use [`AdminClient`] to automate what an operator does with the commands `quorate brokers`,
//! `quorate shards` and `quorate backup`, which make the same calls. Inside a manager, use the
//! methods of [`Tx`](quorate_controller::manager::Tx) instead.
//!
//! A call returns when the controllers have committed the change. Shards move afterwards, so follow
//! the metadata to see the result. This example drains a worker, and waits until the worker can be
//! stopped:
//!
//! ```no_run
//! use quorate::admin::AdminClient;
//! use quorate::metadata::balancing::BrokerMark;
//! use quorate::{NodeId, ObserverSpec};
//!
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let controllers = "a:9093,b:9093,c:9093";
//! let worker = NodeId(4);
//! AdminClient::new(controllers)?.drain(worker).await?;
//!
//! let mut observer = ObserverSpec::new(controllers)?.start().await?;
//! while let Some(update) = observer.next().await {
//!     if update?.image().drain_progress(worker).is_done(BrokerMark::Drain) {
//!         break;
//!     }
//! }
//! observer.shutdown().await?;
//! # Ok(()) }
//! ```

mod brokers;
mod leader_transfer;
mod shards;
mod topics;

use std::path::Path;
use std::time::Duration;

use quorate_client::ClientError;
use quorate_controller::ApiError;
pub use quorate_controller::manager::TopicSpec;
use quorate_kafka_node::error_text;
use quorate_metadata::MetadataImage;
use quorate_protocol::messages::{ApiKey, ApiRequest, ApiVersionsRequest, ApiVersionsResponse};
use quorate_runtime::{ClientSecurity, StartError};
use quorate_types::{ErrorCode, NodeId};

pub use self::leader_transfer::{LeaderTransfer, QuorumLeader, TransferOutcome};
use crate::backup::{TakeBackupError, TakenBackup, take_backup};
use crate::client_options::ConfiguredClient;
use crate::{ObserverError, ObserverSpec};

/// A client for the administration of a cluster. The [module](self) has an example. Clones share
/// their connections.
///
/// Each request is retried while the controllers are down or elect a leader. Every method names the
/// permission that it needs if the controllers have an authorizer.
#[derive(Debug, Clone)]
pub struct AdminClient {
    pub(crate) inner: ConfiguredClient,
}

impl AdminClient {
    /// A client of the controllers at these addresses: `host:port`, separated by commas. It
    /// connects at its first call.
    ///
    /// Most calls also work with the addresses of brokers, which forward the requests. The other
    /// calls say that they need controllers.
    ///
    /// # Errors
    /// If an address is invalid.
    pub fn new(controllers: &str) -> Result<AdminClient, ClientError> {
        Ok(AdminClient { inner: ConfiguredClient::new(controllers)? })
    }

    /// Sets how connections to the controllers are encrypted and authenticated.
    #[must_use]
    pub fn with_client_security(self, security: ClientSecurity) -> AdminClient {
        AdminClient { inner: self.inner.reconfigure(|config| config.client_security = security) }
    }

    /// Uses only the cluster with this id, and ignores the controllers of other clusters. Without
    /// an id, the client refuses addresses of different clusters.
    #[must_use]
    pub fn with_cluster_id(self, cluster_id: &str) -> AdminClient {
        let inner =
            self.inner.reconfigure(|config| config.cluster_id = Some(cluster_id.to_owned()));
        AdminClient { inner }
    }

    /// Sets how long a request may take with all its retries; 30 seconds by default. A call sends
    /// up to three requests. A large transfer may take longer while it
    /// [makes progress](quorate_client::TransferProgress).
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> AdminClient {
        AdminClient { inner: self.inner.reconfigure(|config| config.timeout = Some(timeout)) }
    }

    /// Copies the metadata into one file, with every change that was acknowledged before the call.
    /// `quorate recover` restores the file. The controllers may be Kafka's.
    ///
    /// The file contains the cluster's credentials, so only its owner can read it. An earlier
    /// backup at `path` is replaced when the new backup is complete, and only if the cluster's log
    /// continues the earlier backup. `-`, a named pipe or a device receives the backup as a stream.
    ///
    /// The call needs controllers, and Read on the topic `quorate:observer`.
    ///
    /// # Errors
    /// See [`TakeBackupError`]. An earlier backup is unchanged then.
    pub async fn backup(&self, path: impl AsRef<Path>) -> Result<TakenBackup, TakeBackupError> {
        let mut config = self.inner.options.connection_config();
        config.cluster_id = self.inner.client.cluster_id().map(str::to_owned);
        take_backup(&self.inner.servers, config, path).await
    }

    /// Sends a request to the active controller. `error_of` finds the error code that shows a
    /// change of the leader.
    async fn send<R: ApiRequest>(
        &self,
        request: &R,
        error_of: impl Fn(&R::Response) -> ErrorCode,
    ) -> Result<R::Response, ClientError> {
        let should_retry = |response: &R::Response| {
            matches!(
                error_of(response),
                ErrorCode::NotController
                    | ErrorCode::NotLeaderOrFollower
                    | ErrorCode::LeaderNotAvailable
            )
        };
        self.inner.client.send_with_retries(request, should_retry).await
    }

    /// The timeout for requests that contain one.
    fn timeout_ms(&self) -> i32 {
        i32::try_from(self.inner.timeout.as_millis()).unwrap_or(i32::MAX)
    }

    /// The APIs of the active controller. A broker would respond with its own, so it is refused.
    async fn controller_versions(&self) -> Result<ApiVersionsResponse, AdminError> {
        let versions = self.send(&ApiVersionsRequest::from_quorate(), |_| ErrorCode::None).await?;
        if !self.inner.client.uses_controllers().await? {
            return Err(AdminError::NeedsControllers);
        }
        Ok(versions)
    }

    /// Fetches the metadata as an observer, with every change that was acknowledged before.
    async fn read_metadata(&self) -> Result<MetadataImage, AdminError> {
        first_image(self.observer_spec().await?, self.inner.timeout).await
    }

    pub(crate) async fn observer_spec(&self) -> Result<ObserverSpec, AdminError> {
        // The client finds its cluster first, so that a call cannot read one cluster and change
        // another.
        self.controller_versions().await?;

        // No call depends on the form of the program's data.
        let mut spec = ObserverSpec::new(&self.inner.servers)?
            .with_client_security(self.inner.options.client_security.clone())
            .with_program_levels(1..=i16::MAX);
        if let Some(cluster_id) = self.inner.client.cluster_id() {
            spec = spec.with_cluster_id(cluster_id);
        }
        Ok(spec)
    }
}

async fn first_image(spec: ObserverSpec, timeout: Duration) -> Result<MetadataImage, AdminError> {
    let timed_out = |_| AdminError::MetadataTimedOut { timeout };
    let failed = |error| ObserverError::from(StartError::from(error));

    // An observer waits without a limit for controllers that are down or have no leader.
    let started_at = tokio::time::Instant::now();
    let mut observer = tokio::time::timeout(timeout, spec.start()).await.map_err(timed_out)??;
    let first = observer.progress().timeout(started_at, timeout, observer.next()).await;
    let first = first.map_err(timed_out)?.transpose().map_err(failed)?;
    observer.shutdown().await.map_err(failed)?;

    let stopped = || ObserverError::from(StartError::other("the observer has stopped"));
    Ok(first.ok_or_else(stopped)?.image().clone())
}

/// Turns the error code of a response into a result.
fn check_error(code: ErrorCode, message: &Option<String>) -> Result<(), ApiError> {
    match code {
        ErrorCode::None => Ok(()),
        code => Err(ApiError { code, message: message.clone() }),
    }
}

/// The reason why a call of an [`AdminClient`] has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The controller has refused the request. An earlier attempt whose response was lost may have
    /// taken effect.
    #[error("{}", error_text(.0.code, &.0.message))]
    Refused(ApiError),
    /// A label or a weight is invalid. Nothing has changed.
    #[error("{key}: {reason}")]
    InvalidSetting {
        /// The dynamic configuration that stores the setting.
        key: &'static str,
        /// What is wrong with the value.
        reason: String,
    },
    /// The topic has replicas instead of shards. Nothing has changed.
    #[error("{topic} is not a single-owner topic")]
    NotSingleOwner {
        /// The topic.
        topic: String,
    },
    /// The controllers are Kafka's, which ignore a demotion. Nothing has changed.
    #[error("the active controller is Kafka's, which cannot demote a broker")]
    DemotionUnsupported,
    /// The node is draining, and a demotion would end the drain. Nothing has changed.
    #[error(
        "broker {id} is draining, and a demotion would end that; run `quorate brokers restore {id}` first"
    )]
    Draining {
        /// The broker or worker.
        id: NodeId,
    },
    /// The client has the addresses of brokers, but the call needs controllers. Nothing has
    /// changed.
    #[error("the servers are brokers, but this call needs the addresses of controllers")]
    NeedsControllers,
    /// The metadata cannot be fetched. Nothing has changed.
    #[error(transparent)]
    Metadata(#[from] ObserverError),
    /// The metadata has not arrived in time. Nothing has changed.
    #[error("the controllers have sent no metadata within {timeout:?}")]
    MetadataTimedOut {
        /// How long the call has waited.
        timeout: Duration,
    },
    /// The server's response lacks a result. The request may have taken effect.
    #[error("the response to {api} lacks a result")]
    IncompleteResponse {
        /// The API of the request.
        api: ApiKey,
    },
    /// The login failed, no active controller responded in time, or the request was
    /// [given up](ClientError::OutcomeUnknown). In the last two cases the request may have taken
    /// effect.
    #[error(transparent)]
    Client(#[from] ClientError),
}

impl From<ApiError> for AdminError {
    fn from(error: ApiError) -> AdminError {
        AdminError::Refused(error)
    }
}
