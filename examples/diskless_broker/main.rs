//! A Kafka broker on shared storage, without replicas. The `README.md` beside this file explains
//! it.

mod requests;
mod shared_log;

use std::net::TcpListener;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand};
use parking_lot::Mutex;
use quorate::ControllerSpec;
use quorate::protocol::messages::ApiKey;
use quorate::shards::{CloseReason, Grant, ShardError, ShardInfo, ShardOwner, WorkerSpec};
use quorate::types::Endpoint;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::spawn_blocking;

use self::shared_log::SharedLog;

/// The directory that all brokers reach.
struct Bucket(PathBuf);

impl ShardOwner for Bucket {
    type Shard = Mutex<SharedLog>;

    async fn open(&self, shard: &ShardInfo, grant: Grant) -> Result<Self::Shard, ShardError> {
        // A topic that is created again has the same name, but another id.
        let directory = self.0.join(format!("{}-{}", shard.topic_id(), shard.index()));
        let log = spawn_blocking(move || SharedLog::open(directory, grant.epoch())).await??;
        Ok(Mutex::new(log))
    }

    async fn close(&self, log: Self::Shard, reason: CloseReason) -> Result<(), ShardError> {
        // Every acknowledged batch is in the bucket already, so there is nothing to flush.
        if reason == CloseReason::Deleted {
            spawn_blocking(move || log.into_inner().delete()).await??;
        }
        Ok(())
    }
}

async fn run_broker(controllers: &str, port: u16, bucket: PathBuf) -> anyhow::Result<()> {
    let socket = TcpListener::bind(("127.0.0.1", port))?;
    let endpoint = Endpoint { name: "PLAINTEXT".into(), host: "127.0.0.1".into(), port };
    let spec = WorkerSpec::new(controllers)?.with_broker(|broker| {
        broker
            .with_listener(endpoint, socket)
            .with_served_api(ApiKey::Produce, 3..=12)
            .with_served_api(ApiKey::Fetch, 4..=11)
            .with_served_api(ApiKey::ListOffsets, 1..=3)
    });
    let worker = spec.start(Bucket(bucket)).await?;

    // The broker keeps serving while it leaves.
    let handle = worker.handle();
    tokio::spawn(async move {
        while let Some(connection) = handle.broker().accept().await {
            tokio::spawn(requests::serve(handle.clone(), connection));
        }
    });

    let mut terminate = signal(SignalKind::terminate())?;
    println!("broker {} is ready", worker.id());
    tokio::select! {
        _ = terminate.recv() => {}
        () = worker.stopped() => {}
    }
    Ok(worker.leave().await?)
}

async fn run_controller(address: &str, directory: PathBuf) -> anyhow::Result<()> {
    let mut spec = ControllerSpec::standalone(directory, address)?;
    spec.config.shards_enable = true;
    spec.config.broker_session_timeout = Duration::from_secs(3);
    spec.config.broker_heartbeat_interval = Duration::from_millis(500);
    let controller = spec.start().await?;
    controller.stopped().await;
    Ok(controller.shutdown().await?)
}

#[derive(Parser)]
struct Args {
    /// The address of the controller
    #[arg(long, default_value = "127.0.0.1:7400")]
    controller: String,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs the controller
    Controller { directory: PathBuf },
    /// Runs a broker
    Broker { port: u16, bucket: PathBuf },
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let args = Args::parse();
    match args.command {
        Command::Controller { directory } => run_controller(&args.controller, directory).await,
        Command::Broker { port, bucket } => run_broker(&args.controller, port, bucket).await,
    }
}
