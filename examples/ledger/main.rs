//! A replicated ledger on `quorate::store::States`. Each partition of the topic `ledger` is one
//! book of accounts. `docs/replicated-store.md` explains how to run it.

pub(crate) mod accounts;
pub(crate) mod client;
pub(crate) mod server;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use clap::{Parser, Subcommand};
use quorate::controller::Plugins;
use quorate::metadata::authorizer::{AuthorizerConfig, Principal};
use quorate::routing::Routes;
use quorate::store::{States, StoreConfig};
use quorate::{BrokerSpec, ClientSecurity, ControllerSpec, NodeId, ObserverSpec};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use self::accounts::{Accounts, Transfer};
use self::client::Client;

const AUTHORITY_FILE: &str = "tls/ca.pem";
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

/// A replicated ledger on one machine. It also has the commands of `quorate`, such as `topics`.
#[derive(Parser)]
struct Args {
    /// The addresses of the controllers 1, 2 and 3
    #[arg(long, default_value = "127.0.0.1:7301,127.0.0.1:7302,127.0.0.1:7303")]
    controllers: String,
    /// A PEM file with a key and a certificate for CN=ledger, signed by tls/ca.pem. With it, the
    /// controllers and the data nodes use mutual TLS among themselves
    #[arg(long)]
    key: Option<PathBuf>,
    /// The book of a client's command
    #[arg(long, default_value_t = 0)]
    book: i32,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs controller 1, 2 or 3
    Controller { id: i32, directory: PathBuf },
    /// Runs a data node, which serves clients at an address on loopback
    Node {
        id: i32,
        directory: PathBuf,
        address: String,
        /// The bytes that the node may use of the machine's disk
        #[arg(long, default_value_t = 1_000_000_000)]
        capacity: u64,
    },
    /// Moves money to an account, and prints its new balance
    Pay {
        to: String,
        amount: u64,
        /// The paying account. Without one, the money is a deposit
        #[arg(long)]
        from: Option<String>,
        /// A note for those who watch
        #[arg(long, default_value = "")]
        memo: String,
    },
    /// Prints the balance of an account
    Balance { account: String },
    /// Prints each further transfer
    Watch,
    #[command(external_subcommand)]
    Quorate(#[allow(dead_code, reason = "quorate parses the arguments again")] Vec<String>),
}

fn main() -> anyhow::Result<ExitCode> {
    let args = Args::parse();
    if let Command::Quorate(_) = args.command {
        return Ok(quorate_cli::run(Plugins::default()));
    }
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    tokio::runtime::Runtime::new()?.block_on(run(args))?;
    Ok(ExitCode::SUCCESS)
}

async fn run(Args { controllers, key, book, command }: Args) -> anyhow::Result<()> {
    let security = match &key {
        Some(key) => quorate::tls::watch_pem_files(AUTHORITY_FILE, Some(key))?,
        None => ClientSecurity::default(),
    };
    let observer = ObserverSpec::new(&controllers)?.with_client_security(security.clone());
    let connect = async || Client::new(Routes::start(observer).await?, book).await;

    match command {
        Command::Controller { id, directory } => {
            run_controller(ControllerSpec::new(NodeId(id), directory, &controllers)?, key).await
        }
        Command::Node { id, directory, address, capacity } => {
            let spec = BrokerSpec::new(NodeId(id), directory, &controllers)?
                .with_client_security(security)
                .with_authorizer_config(authorizer_config());
            run_node(spec, &address, capacity).await
        }
        Command::Pay { to, amount, from, memo } => {
            let pay =
                async { connect().await?.transfer(Transfer { from, to, amount, memo }).await };
            let reply =
                timeout(CLIENT_TIMEOUT, pay).await.context("the money may still move")??;
            println!("{}", reply.map_err(|refusal| anyhow!(refusal))?);
            Ok(())
        }
        Command::Balance { account } => {
            let read = async { connect().await?.balance(&account).await };
            println!("{}", timeout(CLIENT_TIMEOUT, read).await.context("no leader responds")??.1);
            Ok(())
        }
        Command::Watch => watch(connect().await?).await,
        Command::Quorate(_) => unreachable!("main has run it"),
    }
}

fn authorizer_config() -> AuthorizerConfig {
    AuthorizerConfig::new([Principal::user("CN=ledger")])
}

async fn run_controller(mut spec: ControllerSpec, key: Option<PathBuf>) -> anyhow::Result<()> {
    spec.config.broker_session_timeout = Duration::from_secs(2);
    spec.config.broker_heartbeat_interval = Duration::from_millis(500);
    // A real ledger waits for longer than the restart of a machine takes.
    spec.config.replace_after = Some(Duration::from_secs(10));
    if let Some(key) = key {
        spec = spec.with_tls_files(key, AUTHORITY_FILE)?;
        spec.config.authorizer = Some(authorizer_config());
    }

    let controller = spec.start().await?;
    wait_for_stop(controller.stopped()).await?;
    Ok(controller.shutdown().await?)
}

async fn run_node(spec: BrokerSpec, address: &str, capacity: u64) -> anyhow::Result<()> {
    // The blob store shows how to authenticate clients on other machines.
    let listener = TcpListener::bind(address).await?;
    ensure!(listener.local_addr()?.ip().is_loopback(), "anybody at {address} could move money");

    let config = StoreConfig::new("127.0.0.1:0")?.with_capacity(capacity);
    let (states, broker) = States::<Accounts>::start(spec.with_address(address), config).await?;
    tokio::spawn(server::accept(listener, states));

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

async fn watch(client: Client) -> anyhow::Result<()> {
    let (mut token, _) = client.balance("").await?;
    loop {
        for entry in client.next(token).await? {
            println!("{}", String::from_utf8_lossy(&entry.data));
            token = Some(entry.token);
        }
    }
}
