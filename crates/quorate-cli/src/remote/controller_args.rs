//! The arguments of commands that ask all controllers.

use std::cell::OnceCell;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow};
use clap::Args;
use quorate::ObserverSpec;
use quorate::admin::{AdminClient, AdminError};
use quorate::health::HealthCheck;
use quorate::metadata::MetadataImage;
use tokio::time::{Instant, timeout_at};

use super::{ClientArgs, ExpectedCluster, block_on, client_security, parse_server};

/// The time between two looks at the metadata that a command follows.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);

/// The controllers to connect to, and how.
#[derive(Debug, Args)]
pub struct ControllerArgs {
    /// Controllers to connect to, as host:port separated by commas. The other voters are found
    /// through them.
    #[arg(
        long,
        value_name = "HOST:PORT,…",
        value_delimiter = ',',
        value_parser = parse_server,
        required = true
    )]
    bootstrap_controller: Vec<String>,
    #[command(flatten)]
    cluster: ExpectedCluster,
    /// A properties file with TLS and authentication settings, using the same keys as Kafka's tools
    /// (security.protocol, sasl.mechanism, sasl.jaas.config, ssl.truststore.location, …).
    #[arg(long, value_name = "FILE")]
    command_config: Option<PathBuf>,
    /// The timeout in seconds. A controller that does not respond within 3 s counts as unreachable.
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    timeout: u32,
}

impl ControllerArgs {
    /// The timeout of a request.
    pub fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout.into())
    }

    /// A client that has not connected yet.
    pub fn admin_client(&self) -> anyhow::Result<AdminClient> {
        self.to_client().admin_client()
    }

    /// Makes calls of the library at the active controller.
    pub fn administer<T>(
        &self,
        calls: impl AsyncFnOnce(&AdminClient) -> Result<T, AdminError>,
    ) -> anyhow::Result<T> {
        Ok(self.to_client().administer(calls)??)
    }

    /// A health check of these controllers.
    pub fn health_check(&self) -> anyhow::Result<HealthCheck> {
        let check = HealthCheck::new(&self.bootstrap_controller.join(","))
            .with_client_security(client_security(self.command_config.as_deref())?)
            .with_timeout(self.timeout());
        Ok(match self.cluster.id() {
            Some(id) => check.with_cluster_id(&id),
            None => check,
        })
    }

    /// Reads the metadata as an observer. It has every change that was acknowledged before.
    pub fn read_metadata(&self) -> anyhow::Result<MetadataImage> {
        let servers = self.bootstrap_controller.join(",");
        read_metadata(&servers, &self.cluster, self.command_config.as_deref(), self.timeout())
    }

    /// Calls `is_done` with the newest metadata, at once and then twice a second, until it returns
    /// true or fails.
    pub fn follow_metadata(
        &self,
        is_done: impl AsyncFnMut(&MetadataImage) -> anyhow::Result<bool>,
    ) -> anyhow::Result<()> {
        let servers = self.bootstrap_controller.join(",");
        let file = self.command_config.as_deref();
        follow_metadata(&servers, &self.cluster, file, self.timeout(), is_done).map(drop)
    }

    /// The same servers, for requests to the active controller.
    pub fn to_client(&self) -> ClientArgs {
        ClientArgs {
            bootstrap_server: Vec::new(),
            bootstrap_controller: self.bootstrap_controller.clone(),
            cluster: self.cluster.clone(),
            command_config: self.command_config.clone(),
            timeout: self.timeout.into(),
            connected: OnceCell::new(),
            security: OnceCell::new(),
        }
    }
}

/// Reads the metadata of these controllers as an observer.
pub fn read_metadata(
    servers: &str,
    cluster: &ExpectedCluster,
    command_config: Option<&Path>,
    timeout: Duration,
) -> anyhow::Result<MetadataImage> {
    follow_metadata(servers, cluster, command_config, timeout, async |_| Ok(true))
}

/// Returns the first metadata for which `is_done` returns true. The timeout limits only the wait
/// for the first one.
fn follow_metadata(
    servers: &str,
    cluster: &ExpectedCluster,
    command_config: Option<&Path>,
    timeout: Duration,
    mut is_done: impl AsyncFnMut(&MetadataImage) -> anyhow::Result<bool>,
) -> anyhow::Result<MetadataImage> {
    let mut spec =
        ObserverSpec::new(servers)?.with_client_security(client_security(command_config)?);
    if let Some(id) = cluster.id() {
        spec = spec.with_cluster_id(&id);
    }

    // No command depends on the form of the program's data.
    let spec = spec.with_program_levels(1..=i16::MAX);

    // An observer waits without a limit for controllers that are down or have no leader.
    let seconds = timeout.as_secs();
    let timed_out =
        |_| anyhow!("no metadata from {servers} within {seconds} s; `quorate health` says why");
    block_on(async {
        let started_at = Instant::now();
        let mut observer =
            timeout_at(started_at + timeout, spec.start()).await.map_err(timed_out)??;
        cluster.on_found(observer.cluster_id());

        let result = async {
            let first = observer.progress().timeout(started_at, timeout, observer.next()).await;
            let first = first.map_err(timed_out)?;
            let mut image = first.context("the observer has stopped")??.image().clone();
            while !is_done(&image).await? {
                let next = Instant::now() + FOLLOW_INTERVAL;
                while let Ok(update) = timeout_at(next, observer.next()).await {
                    image = update.context("the observer has stopped")??.image().clone();
                }
            }
            anyhow::Ok(image)
        };
        let result = result.await;
        observer.shutdown().await?;
        result
    })?
}
