//! A key-value service for many tenants. This package's `README.md` takes it to production.
//!
//! ```text
//! client ── HTTP ──► router ── HTTP ──► worker ──► one SlateDB per shard, in an object store
//!                       └── controllers ──┘
//! ```

mod admin;
mod admission;
mod cluster;
mod compaction;
mod controller;
mod database;
mod integrity;
mod router;
mod storage;
mod tenants;
mod watchdog;
mod worker;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use axum::http::StatusCode;
use clap::Parser;
use quorate::ControllerSpec;
use quorate::controller::Plugins;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use crate::admin::Admin;
use crate::cluster::Cluster;
use crate::tenants::{Settings, Tenants};

/// The levels without `RUST_LOG`. SlateDB reports the errors of the storage only as it retries
/// them.
const DEFAULT_LOG_LEVELS: &str = "info,slatedb=warn,slatedb::retrying_object_store=info";

#[derive(Parser)]
#[command(about)]
enum Command {
    /// Runs a controller, a worker and a router in one process, with the tenant "demo"
    Local {
        /// The directory for all data
        #[arg(long, default_value = "data")]
        directory: PathBuf,
        /// Keeps the tenants' data there instead, such as s3://BUCKET/PREFIX
        #[arg(long)]
        storage: Option<String>,
        /// The address for clients
        #[arg(long, default_value = "127.0.0.1:8080")]
        listen: SocketAddr,
        /// The address of the controller
        #[arg(long, default_value = "127.0.0.1:9093")]
        controller: String,
    },
    /// Runs a controller
    Controller(controller::Options),
    /// Runs a worker
    Worker(worker::Options),
    /// Runs a router
    Router(router::Options),
    /// Creates a tenant
    Create {
        name: String,
        #[command(flatten)]
        settings: Settings,
        #[command(flatten)]
        options: admin::Options,
    },
    /// Deletes a tenant with its data
    Delete {
        name: String,
        /// Ends a deletion that is stuck, by giving up on the shards that keep failing
        #[arg(long)]
        force: bool,
        /// Deletes a stored tenant that the controllers do not know
        #[arg(long, conflicts_with = "force")]
        data_id: Option<uuid::Uuid>,
        #[command(flatten)]
        options: admin::Options,
    },
    /// Closes the databases of a tenant, so that you can restore their objects
    BeginRestore {
        name: String,
        #[command(flatten)]
        options: admin::Options,
    },
    /// Lets workers open the databases of a tenant again, after you have restored all their objects
    FinishRestore {
        name: String,
        #[command(flatten)]
        options: admin::Options,
    },
    /// After a restore of the controllers, adopts the stored tenants that the backup lacks, and
    /// repeats later deletions
    Adopt {
        /// Also accepts the storage of other controllers. If their cluster still runs, this breaks
        /// it
        #[arg(long)]
        take_over: bool,
        #[command(flatten)]
        options: admin::Options,
    },
    /// Creates the ACLs for the certificates CN=worker and CN=router
    CreateAcls(Cluster),
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let levels = std::env::var("RUST_LOG").unwrap_or_else(|_| DEFAULT_LOG_LEVELS.to_owned());
    let levels: Targets = levels.parse().context("RUST_LOG must look like info,slatedb=debug")?;
    let output = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
    tracing_subscriber::registry().with(output).with(levels).init();

    // The HTTP clients of the router and the object store use this for TLS.
    #[allow(deprecated, reason = "ring has no post-quantum key exchange, but is easy to build")]
    let _ = rustls::crypto::ring::default_provider().install_default();

    match Command::parse() {
        Command::Local { directory, storage, listen, controller } => {
            run_local(&directory, storage, listen, &controller).await
        }
        Command::Controller(options) => controller::run(options, Shutdown::on_signal()?).await,
        Command::Worker(options) => worker::run(options, Shutdown::on_signal()?).await,
        Command::Router(options) => router::run(options, Shutdown::on_signal()?).await,
        Command::Create { name, settings, options } => {
            Admin::connect(&options).await?.create(&name, settings).await
        }
        Command::Delete { name, data_id: Some(data_id), options, .. } => {
            Admin::connect(&options).await?.delete_stored(&name, data_id).await
        }
        Command::Delete { name, force, data_id: None, options } => {
            Admin::connect(&options).await?.delete(&name, force).await
        }
        Command::BeginRestore { name, options } => {
            Admin::connect(&options).await?.begin_restore(&name).await
        }
        Command::FinishRestore { name, options } => {
            Admin::connect(&options).await?.finish_restore(&name).await
        }
        Command::Adopt { take_over, options } => {
            if take_over {
                Admin::take_over(&options).await?;
            }
            Admin::connect(&options).await?.adopt().await
        }
        Command::CreateAcls(cluster) => cluster.create_acls().await,
    }
}

async fn run_local(
    directory: &Path,
    storage: Option<String>,
    listen: SocketAddr,
    address: &str,
) -> anyhow::Result<()> {
    let shutdown = Shutdown::on_signal()?;
    let mut spec = ControllerSpec::standalone(directory.join("controller"), address)?;
    spec.config.plugins = Plugins::default().with_manager(Tenants);
    let controller = spec.start().await?;

    let controllers = controller.address().to_string();
    let cluster = Cluster { controllers, cluster_id: None, tls: None };
    let storage = storage.unwrap_or_else(|| directory.join("shards").display().to_string());
    let options = admin::Options { cluster: cluster.clone(), storage: storage.clone() };
    Admin::connect(&options).await?.create("demo", Settings::DEFAULT).await?;

    let worker = worker::Options {
        cluster: cluster.clone(),
        storage,
        listen: SocketAddr::from(([127, 0, 0, 1], 0)),
        advertised_ip: None,
        max_shards: worker::MAX_SHARDS,
        write_buffer_mib: worker::WRITE_BUFFER_MIB,
        leave_seconds: worker::LEAVE_SECONDS,
    };
    let router = router::Options { cluster, listen };
    tokio::try_join!(worker::run(worker, shutdown.clone()), router::run(router, shutdown))?;

    // The controller stops last, because the worker needs it for a graceful shutdown.
    Ok(controller.shutdown().await?)
}

/// Tells the parts of the process that it has received SIGTERM or SIGINT.
#[derive(Clone)]
struct Shutdown(watch::Receiver<bool>);

impl Shutdown {
    fn on_signal() -> anyhow::Result<Shutdown> {
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;

        let (sender, receiver) = watch::channel(false);
        tokio::spawn(async move {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            sender.send_replace(true);
        });
        Ok(Shutdown(receiver))
    }

    async fn requested(&self) {
        let _ = self.0.clone().wait_for(|is_requested| *is_requested).await;
    }

    /// Runs a future, or returns `None` if a shutdown is requested first. Starting a node needs
    /// this, because the start waits for the controllers without a timeout.
    async fn interrupt<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            output = future => Some(output),
            () = self.requested() => None,
        }
    }
}

/// Serves until `stop` completes, and then gives the running requests some time to finish.
async fn serve<T>(
    listener: TcpListener,
    app: axum::Router,
    stop: impl Future<Output = T>,
    drain_timeout: Duration,
) -> T {
    let (drain, draining) = tokio::sync::oneshot::channel::<()>();
    let server = axum::serve(listener, app).with_graceful_shutdown(async {
        let _ = draining.await;
    });
    let server = tokio::spawn(server.into_future());

    let output = stop.await;
    drop(drain);
    if tokio::time::timeout(drain_timeout, server).await.is_err() {
        tracing::warn!("some requests have not finished within {drain_timeout:?}");
    }
    output
}

/// The response to a probe.
fn probe(is_ok: bool) -> StatusCode {
    if is_ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}
