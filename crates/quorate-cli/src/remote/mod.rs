//! Commands that send requests to a running cluster.
//!
//! A request can be sent to any broker, or to the active controller, which every controller knows.
//! If there is none or it changes, the request is retried until the timeout. Permanent errors, such
//! as the address of a controller instead of a broker, are reported at once.
#![allow(clippy::disallowed_methods)] // It waits and reads the clock.

pub mod acls;
pub mod backup;
pub mod brokers;
pub mod configs;
mod controller_args;
mod elect;
mod expected_cluster;
pub mod features;
pub mod health;
pub mod quorum;
pub mod rebalance;
pub mod shards;
pub mod table;
mod topic_backups;
mod topic_image;
pub mod topics;
mod transfer_leader;
pub mod users;
mod voters;

use std::cell::OnceCell;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use clap::Args;
use quorate::ClientSecurity;
use quorate::admin::{AdminClient, AdminError};
use quorate::client::blocking::Client;
use quorate::client::{ClientError, ConnectionConfig, RetryBudget, RetryPolicy};
use quorate::metadata::{MetadataImage, decode_snapshot};
use quorate::protocol::extensions::{ConfirmedRead, Extension};
use quorate::protocol::messages::{ApiRequest, DescribeClusterRequest, DescribeClusterResponse};
use quorate::settings::{self, SettingsError};
use quorate::types::{ErrorCode, NodeId, OffsetAndEpoch};
use quorate_kafka_node::error_text;

use self::expected_cluster::ExpectedCluster;
use crate::output::escape_invisible;
use crate::shell::{shell_path, shell_quote};

/// The time between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The error of a command that needs the leader.
const NO_LEADER: &str = "no leader was found; `quorate health` says why";

/// The error if the controllers have only ever refused a request as standbys.
const ONLY_STANDBYS: &str = "no active controller was reached; if there is one, list all \
    controllers in --bootstrap-controller, because a standby names the active controller only from \
    metadata.version 3.7-IV0 on, and only to administrators and observers";

const NO_RESULT: &str = "the response lacks a result";

/// The servers to connect to, and how.
#[derive(Debug, Args)]
pub struct ClientArgs {
    /// Brokers to connect to, as host:port separated by commas.
    #[arg(
        long,
        value_name = "HOST:PORT,…",
        value_delimiter = ',',
        value_parser = parse_server,
        required_unless_present = "bootstrap_controller",
        conflicts_with = "bootstrap_controller"
    )]
    bootstrap_server: Vec<String>,
    /// Controllers to connect to, as host:port separated by commas.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', value_parser = parse_server)]
    bootstrap_controller: Vec<String>,
    #[command(flatten)]
    cluster: ExpectedCluster,
    /// A properties file with TLS and authentication settings, using the same keys as Kafka's tools
    /// (security.protocol, sasl.mechanism, sasl.jaas.config, ssl.truststore.location, …).
    #[arg(long, value_name = "FILE")]
    command_config: Option<PathBuf>,
    /// The timeout in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    timeout: u64,
    /// The client of all requests, once it has connected.
    #[arg(skip)]
    connected: OnceCell<Client>,
    /// The settings of `--command-config`, once they are read. A command that runs for days must
    /// not depend on the file.
    #[arg(skip)]
    security: OnceCell<ClientSecurity>,
}

/// Why a request has failed.
pub enum RemoteError {
    /// Another attempt may succeed.
    Retriable(anyhow::Error),
    Permanent(anyhow::Error),
}

impl From<ClientError> for RemoteError {
    fn from(error: ClientError) -> RemoteError {
        if error.is_permanent() {
            return RemoteError::Permanent(error.into());
        }
        RemoteError::Retriable(error.into())
    }
}

impl ClientArgs {
    /// Whether requests are sent to controllers instead of brokers.
    pub fn uses_controllers(&self) -> bool {
        !self.bootstrap_controller.is_empty()
    }

    /// The arguments with which another command connects to the same servers, for a shell.
    pub fn shell_arguments(&self) -> String {
        let kind = if self.uses_controllers() { "controller" } else { "server" };
        let mut arguments = format!("--bootstrap-{kind} {}", shell_quote(&self.servers()));
        if let Some(file) = &self.command_config {
            arguments += &format!(" --command-config {}", shell_path(file));
        }
        arguments
    }

    /// The timeout of a request.
    pub fn timeout(&self) -> Duration {
        // The option takes any number, and a deadline must not overflow.
        Duration::from_secs(self.timeout.clamp(1, u32::MAX.into()))
    }

    /// The timeout in milliseconds, for requests that contain it.
    pub fn timeout_ms(&self) -> i32 {
        i32::try_from(self.timeout().as_millis()).unwrap_or(i32::MAX)
    }

    /// Sends a request until there is a response without a retriable error. `error` is the error
    /// code of a response.
    pub fn send_with_retries<R: ApiRequest>(
        &self,
        request: &R,
        error: impl Fn(&R::Response) -> ErrorCode,
    ) -> anyhow::Result<R::Response> {
        let budget = RetryBudget::default();
        self.retry_until_success(|client| {
            // A broker forwards the requests that only the active controller can handle.
            let response = client.send_with_budget(request, &budget)?;
            reject_retriable_error(error(&response))?;
            Ok(response)
        })
    }

    /// Sends a request to a certain broker until there is a response.
    pub fn send_to_broker<R: ApiRequest>(
        &self,
        id: i32,
        request: &R,
    ) -> anyhow::Result<R::Response> {
        self.retry_until_success(|client| Ok(client.send_to(NodeId(id), request)?))
    }

    /// Retries an attempt until it succeeds, fails permanently, or the timeout is over.
    pub fn retry_until_success<T>(
        &self,
        attempt: impl Fn(&Client) -> Result<T, RemoteError>,
    ) -> anyhow::Result<T> {
        let result = RetryPolicy::new(self.timeout(), RETRY_INTERVAL).run_blocking(
            || self.client().and_then(&attempt),
            |result| matches!(result, Err(RemoteError::Retriable(_))),
        );
        let error = match result {
            Ok(response) => return Ok(response),
            Err(RemoteError::Permanent(error)) => return Err(error),
            Err(RemoteError::Retriable(error)) => error,
        };

        // A controller has responded, so the address that happened to fail last is not the cause.
        let has_no_leader = self.uses_controllers()
            && self.connected.get().is_some()
            && error.downcast_ref().is_some_and(ClientError::is_retriable);
        let error = if has_no_leader { anyhow!(NO_LEADER) } else { error };
        let error = if error.is::<RetriableCode>() { self.explain_standbys(error) } else { error };
        Err(error.context(format!("no response within {} s", self.timeout)))
    }

    /// Adds the likely cause to the error with which the servers have said that they do not lead.
    fn explain_standbys(&self, error: anyhow::Error) -> anyhow::Error {
        if self.uses_controllers() { error.context(ONLY_STANDBYS) } else { error }
    }

    /// Describes the cluster and its controllers or brokers.
    pub fn describe_cluster(&self) -> anyhow::Result<DescribeClusterResponse> {
        let mut request = DescribeClusterRequest::default();
        if self.uses_controllers() {
            request.endpoint_type = DescribeClusterRequest::CONTROLLERS;
        }
        self.send_with_retries(&request, |_| ErrorCode::None)
    }

    /// The library's client of the same servers.
    pub fn admin_client(&self) -> anyhow::Result<AdminClient> {
        let security = match self.security.get() {
            Some(security) => security,
            None => {
                let security = client_security(self.command_config.as_deref())?;
                self.security.get_or_init(|| security)
            }
        };

        let admin = AdminClient::new(&self.servers())?
            .with_client_security(security.clone())
            .with_timeout(self.timeout());
        Ok(match self.cluster.id() {
            Some(id) => admin.with_cluster_id(&id),
            None => admin,
        })
    }

    /// Makes calls of the library. The outer error means that there was no response, the inner one
    /// that a call has failed.
    pub fn administer<T>(
        &self,
        calls: impl AsyncFnOnce(&AdminClient) -> Result<T, AdminError>,
    ) -> anyhow::Result<Result<T, AdminError>> {
        // The first connection checks that the addresses fit their option, and fixes the cluster of
        // the whole command.
        self.retry_until_success(|_| Ok(()))?;

        let timed_out = format!("no response within {} s; `quorate health` says why", self.timeout);
        match block_on(calls(&self.admin_client()?))? {
            Err(AdminError::Client(error)) if error.is_permanent() => Err(error.into()),
            Err(error @ (AdminError::Client(_) | AdminError::MetadataTimedOut { .. })) => {
                Err(anyhow!(error).context(timed_out))
            }
            Err(AdminError::Refused(error)) if is_retriable(error.code) => {
                Err(self.explain_standbys(anyhow!(error)).context(timed_out))
            }
            result => Ok(result),
        }
    }

    /// Reads the metadata from the controllers as an observer.
    pub fn read_metadata(&self) -> anyhow::Result<MetadataImage> {
        self.read_metadata_of(&self.servers(), None)
    }

    /// Like [`read_metadata`](Self::read_metadata), but the image may lack all other topics and all
    /// configurations.
    pub fn read_topics(&self, names: &[String]) -> anyhow::Result<MetadataImage> {
        let started_at = Instant::now();
        if let Some(excerpt) = self.request_excerpt(names) {
            return Ok(excerpt);
        }

        // An observer works with all controllers and all topics, and explains a failure.
        let rest =
            self.timeout().saturating_sub(Duration::from_secs(started_at.elapsed().as_secs()));
        let timeout = rest.max(Duration::from_secs(1));
        let config = self.command_config.as_deref();
        controller_args::read_metadata(&self.servers(), &self.cluster, config, timeout)
    }

    fn request_excerpt(&self, names: &[String]) -> Option<MetadataImage> {
        let endpoint_type = DescribeClusterRequest::CONTROLLERS;
        let mut request = DescribeClusterRequest { endpoint_type, ..Default::default() };
        ConfirmedRead { topics: names.to_vec(), ..Default::default() }
            .add_to(&mut request.unknown_tags);

        let response = self.client().ok()?.send_to_controller(&request).ok()?;
        let snapshot = ConfirmedRead::find_in(&response.unknown_tags)?.snapshot;
        Some(decode_snapshot(OffsetAndEpoch::default(), &snapshot).ok()?.image)
    }

    /// Reads the metadata of other servers, which are controllers. `config` replaces the file of
    /// `--command-config`.
    pub fn read_metadata_of(
        &self,
        servers: &str,
        config: Option<&Path>,
    ) -> anyhow::Result<MetadataImage> {
        let config = config.or(self.command_config.as_deref());
        controller_args::read_metadata(servers, &self.cluster, config, self.timeout())
    }

    fn servers(&self) -> String {
        if self.uses_controllers() {
            self.bootstrap_controller.join(",")
        } else {
            self.bootstrap_server.join(",")
        }
    }

    fn connection_config(&self) -> Result<ConnectionConfig, SettingsError> {
        connection_config(&self.cluster, self.command_config.as_deref(), self.timeout())
    }

    /// The client, which is connected by the first call.
    fn client(&self) -> Result<&Client, RemoteError> {
        if let Some(client) = self.connected.get() {
            return Ok(client);
        }

        let config =
            self.connection_config().map_err(|error| RemoteError::Permanent(error.into()))?;
        let servers = self.servers();
        let client = Client::connect_with(&servers, config)?;
        match (self.uses_controllers(), client.uses_controllers()?) {
            (true, false) => {
                return Err(RemoteError::Permanent(anyhow!(
                    "{servers} is a broker; use --bootstrap-server"
                )));
            }
            (false, true) => {
                return Err(RemoteError::Permanent(anyhow!(
                    "{servers} is a controller; use --bootstrap-controller, or the address of a broker"
                )));
            }
            _ => {}
        }

        if let Some(cluster_id) = client.cluster_id() {
            self.cluster.on_found(cluster_id);
        }
        Ok(self.connected.get_or_init(|| client))
    }
}

/// The security in the file of `--command-config`, if there is one.
fn client_security(file: Option<&Path>) -> Result<ClientSecurity, SettingsError> {
    Ok(file.map(settings::load_client_security).transpose()?.unwrap_or_default())
}

/// The configuration in the file of `--command-config`, if there is one, with this cluster and
/// timeout.
fn connection_config(
    cluster: &ExpectedCluster,
    file: Option<&Path>,
    timeout: Duration,
) -> Result<ConnectionConfig, SettingsError> {
    let mut config = client_security(file)?.connection_config();
    config.cluster_id = cluster.id();
    config.connect_timeout = timeout;
    config.request_timeout = timeout;
    Ok(config)
}

/// Runs a future on a runtime of its own.
fn block_on<T>(future: impl Future<Output = T>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("cannot start the client")?;
    let result = runtime.block_on(future);
    // A lookup of a host name cannot be cancelled.
    runtime.shutdown_background();
    Ok(result)
}

/// Reads `host:port`.
fn parse_server(text: &str) -> Result<String, settings::AddressError> {
    settings::parse_address(text).map(|_| text.trim().to_owned())
}

/// Reads `NAME=VALUE`.
fn parse_setting(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.trim().to_owned(), value.to_owned()))
}

/// Turns the error code of a response into a result.
fn check_error(code: ErrorCode, message: &Option<String>) -> anyhow::Result<()> {
    if code.is_none() { Ok(()) } else { Err(anyhow!(error_text(code, message))) }
}

/// The first error code that requires another attempt.
fn first_retriable_error(mut codes: impl Iterator<Item = ErrorCode>) -> ErrorCode {
    codes.find(|code| is_retriable(*code)).unwrap_or(ErrorCode::None)
}

/// An error code that [is retriable](is_retriable).
#[derive(Debug, thiserror::Error)]
#[error("the server returned {0}")]
struct RetriableCode(ErrorCode);

/// Returns an error if the request has to be retried.
fn reject_retriable_error(code: ErrorCode) -> Result<(), RemoteError> {
    if is_retriable(code) {
        return Err(RemoteError::Retriable(RetriableCode(code).into()));
    }
    Ok(())
}

/// Whether the request has to be retried, possibly at another controller.
fn is_retriable(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NotController | ErrorCode::NotLeaderOrFollower | ErrorCode::LeaderNotAvailable
    )
}

/// Formats rows, of which the first one is the header, in aligned columns.
pub fn format_table(rows: &[Vec<String>]) -> String {
    let rows: Vec<Vec<_>> =
        rows.iter().map(|row| row.iter().map(|cell| escape_invisible(cell)).collect()).collect();
    let columns = rows.first().map_or(0, Vec::len);
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..columns).map(width).collect();
    let mut text = String::new();
    for row in &rows {
        // The padding of `format!` panics beyond 65,535 characters.
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&widths) {
            line.push_str(cell);
            line.push_str(&" ".repeat(width - cell.chars().count() + 2));
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let row = |cells: [&str; 2]| cells.map(str::to_owned).to_vec();
        let text = format_table(&[row(["ID", "NAME"]), row(["1000", "a\nb"])]);
        assert_eq!(text, "ID    NAME\n1000  a\\nb\n");

        let wide = "x".repeat(70_000);
        assert_eq!(format_table(&[row(["1", &wide])]), format!("1  {wide}\n"));
    }
}
