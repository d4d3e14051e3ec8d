//! A replicated blob store on `quorate::store`. `docs/replicated-store.md` explains how to run it,
//! and `docs/manager.md` explains its manager.

pub(crate) mod client;
mod control;
mod node;
pub(crate) mod protocol;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::{Parser, Subcommand};
use quorate::metadata::authorizer::{AuthorizerConfig, Principal};
use quorate::routing::Routes;
use quorate::store::StoreConfig;
use quorate::tls::ClientTls;
use quorate::types::{Address, NodeId, Offset, WallTime};
use quorate::{
    BrokerSpec, ClientSecurity, ControllerSpec, HttpServer, ManagerClient, ObserverSpec, StartMode,
};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use self::client::Client;
use self::control::{BUCKETS, BucketRequest, Buckets, plugins};

const AUTHORITY_FILE: &str = "tls/ca.pem";

/// A replicated blob store. It also has the commands of `quorate`, such as `rebalance`.
#[derive(Parser)]
struct Args {
    /// The addresses of the controllers 1, 2 and 3
    #[arg(long, default_value = "127.0.0.1:7301,127.0.0.1:7302,127.0.0.1:7303")]
    controllers: String,
    /// A PEM file with the key and the certificate of this process, signed by tls/ca.pem. With it,
    /// the controllers and the data nodes require certificates from all who connect, and enforce
    /// ACLs
    #[arg(long)]
    key: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs controller 1, 2 or 3
    Controller {
        id: i32,
        directory: PathBuf,
        /// Permits a new cluster, unless the others have one. Addresses on loopback need no
        /// permission
        #[arg(long)]
        bootstrap: bool,
    },
    /// Runs a data node, whose disk is `ssd` or `hdd`
    Node {
        id: i32,
        directory: PathBuf,
        /// The address for clients
        address: String,
        disk: String,
        /// The node's rack. The replicas of a partition are spread over the racks
        #[arg(long)]
        rack: Option<String>,
        #[command(flatten)]
        options: StoreOptions,
    },
    /// Prints all buckets, and then their changes
    Watch,
    #[command(flatten)]
    Client(ClientCommand),
    #[command(external_subcommand)]
    Quorate(#[allow(dead_code, reason = "quorate parses the arguments again")] Vec<String>),
}

#[derive(clap::Args)]
struct StoreOptions {
    /// The bytes that the node may use, if it shares its disk with others
    #[arg(long)]
    capacity: Option<u64>,
    /// The address for the other data nodes. The default is a free port on the node's host
    #[arg(long)]
    peers: Option<String>,
    /// Permits addresses beyond loopback without --key. Anybody who reaches them can then read and
    /// write all blobs, and make the store lose blobs
    #[arg(long)]
    open_access: bool,
    /// The address for /livez, /readyz and /metrics
    #[arg(long)]
    http: Option<Address>,
}

#[derive(Subcommand)]
enum ClientCommand {
    /// Creates a bucket, which can expire at a time in milliseconds since 1970
    Create { bucket: String, expires_at: Option<i64> },
    /// Deletes a bucket with all its blobs
    Delete { bucket: String },
    /// Stores a blob, and prints its partition and its offset
    Put { bucket: String, blob: String },
    /// Prints a blob
    Get { bucket: String, partition: u64, offset: i64 },
}

fn main() -> anyhow::Result<ExitCode> {
    let Args { controllers, key, command } = Args::parse();
    let security = match &key {
        Some(key) => quorate::tls::watch_pem_files(AUTHORITY_FILE, Some(key))?,
        None => ClientSecurity::default(),
    };
    let observer = ObserverSpec::new(&controllers)?.with_client_security(security.clone());

    match command {
        // With the plugins, `rebalance` obeys the rules of our placer.
        Command::Quorate(_) => Ok(quorate_cli::run(plugins())),
        Command::Controller { id, directory, bootstrap } => {
            run(run_controller(NodeId(id), directory, &controllers, key, bootstrap))
        }
        Command::Node { id, directory, address, disk, rack, options } => {
            let tls = security.tls().cloned();
            let mut spec = BrokerSpec::new(NodeId(id), directory, &controllers)?
                .with_client_security(security);
            spec.rack = rack;
            run(run_node(spec.with_label("disk", disk), &address, tls, options))
        }
        Command::Watch => run(watch(observer)),
        Command::Client(command) => run(async {
            let manager = ManagerClient::new(&controllers)?.with_client_security(security.clone());
            let client = run_client(command, manager, observer, security);
            let result = timeout(Duration::from_secs(15), client).await;
            result.context("the command has not succeeded, but may still take effect")?
        }),
    }
}

fn run(task: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<ExitCode> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    tokio::runtime::Runtime::new()?.block_on(task)?;
    Ok(ExitCode::SUCCESS)
}

/// The super users, which the controllers and the data nodes share.
fn authorizer_config() -> AuthorizerConfig {
    AuthorizerConfig::new(["CN=controller", "CN=admin"].map(Principal::user))
}

async fn run_controller(
    id: NodeId,
    directory: PathBuf,
    controllers: &str,
    key: Option<PathBuf>,
    bootstrap: bool,
) -> anyhow::Result<()> {
    let mut spec = ControllerSpec::new(id, directory, controllers)?;
    if bootstrap {
        spec = spec.with_start_mode(StartMode::BootstrapOrJoin);
    }
    spec.config.plugins = plugins();
    spec.config.broker_session_timeout = Duration::from_secs(2);
    spec.config.broker_heartbeat_interval = Duration::from_millis(500);
    // A real store waits for longer than the restart of a machine takes.
    spec.config.replace_after = Some(Duration::from_secs(10));
    spec.config.rebalance = true;

    if let Some(key) = key {
        spec = spec.with_tls_files(key, AUTHORITY_FILE)?;
        spec.config.authorizer = Some(authorizer_config());
        spec.config.plugins = plugins().with_manager_acl_topic("quorate:manager");
    }

    let controller = spec.start().await?;

    wait_for_stop(controller.stopped()).await?;
    Ok(controller.shutdown().await?)
}

async fn run_node(
    spec: BrokerSpec,
    address: &str,
    tls: Option<ClientTls>,
    options: StoreOptions,
) -> anyhow::Result<()> {
    // The other nodes find this address in the metadata, so its port may change with each start.
    let host = address.parse::<Address>()?.host;
    let peers = options.peers.unwrap_or_else(|| Address::new(host, 0).to_string());

    let mut config = StoreConfig::new(&peers)?;
    if let Some(bytes) = options.capacity {
        config = config.with_capacity(bytes);
    }
    if options.open_access {
        config = config.with_open_access();
    }
    if let Some(http) = options.http {
        config = config.with_http_server(HttpServer::bind(&http)?);
    }

    let broker = node::start(spec, config, address, tls, options.open_access).await?;
    wait_for_stop(broker.stopped()).await?;
    Ok(broker.shutdown().await?)
}

/// Waits for a signal, or until the node has stopped on its own.
async fn wait_for_stop(stopped: impl Future<Output = ()>) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
        () = stopped => {}
    }
    Ok(())
}

async fn run_client(
    command: ClientCommand,
    manager: ManagerClient<Buckets>,
    observer: ObserverSpec,
    security: ClientSecurity,
) -> anyhow::Result<()> {
    let routes = Routes::start(observer).await?;
    let mut client = Client::new(routes.clone()).with_client_security(security);
    match command {
        ClientCommand::Create { bucket, expires_at } => {
            let expires_at = expires_at.map(WallTime);
            manager.call(&BucketRequest::Put { name: bucket, expires_at }).await?;
        }
        ClientCommand::Delete { bucket } => {
            let bucket = BUCKETS.get(&routes.image(), &bucket)?.context("no such bucket")?;
            manager.call(&BucketRequest::Delete { topic: bucket.topic }).await?;
        }
        ClientCommand::Put { bucket, blob } => {
            let hash = blob.bytes().map(u64::from).sum();
            let token = client.put(&bucket, hash, blob.into()).await?;
            println!("{} {}", token.partition.index, token.offset);
        }
        ClientCommand::Get { bucket, partition, offset } => {
            let blob = client.get(&bucket, partition, Offset(offset)).await?;
            println!("{}", String::from_utf8_lossy(&blob));
        }
    }
    Ok(())
}

async fn watch(spec: ObserverSpec) -> anyhow::Result<()> {
    let mut observer = spec.start().await?;
    while let Some(update) = observer.next().await {
        for change in update?.delta.table(BUCKETS) {
            match change {
                Ok(change) => println!("{} {:?}", change.key, change.after),
                Err(error) => eprintln!("{error}"),
            }
        }
    }
    Ok(())
}
