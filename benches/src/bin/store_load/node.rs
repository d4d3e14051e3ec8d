//! A node that passes the requests of the load generator to its store.

use std::fs;
use std::path::PathBuf;

use quorate::metadata::authorizer::{AuthorizerConfig, Principal};
use quorate::store::{Entry, Freshness, States, Store, StoreConfig, StoreError, Token};
use quorate::{BrokerSpec, ClientSecurity, NodeId};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use crate::protocol::{Operation, Request, Response, receive_frames, send_frames};
use crate::state::{self, LastCommands};

/// The subject of the certificate that all nodes share.
const NODE_SUBJECT: &str = "CN=node";

#[derive(clap::Args)]
pub struct Options {
    id: i32,
    directory: PathBuf,
    /// The address for the load generator
    address: String,
    /// The address for the other nodes
    peers: String,
    /// For mutual TLS between the nodes: a PEM file with a key and a certificate for CN=node
    #[arg(long, requires = "authority")]
    key: Option<PathBuf>,
    /// A PEM file with the authority of that certificate
    #[arg(long, requires = "key")]
    authority: Option<PathBuf>,
    /// Gives each replica a state, which keeps so many bytes of its last commands
    #[arg(long)]
    state_bytes: Option<usize>,
}

#[derive(Clone)]
enum Node {
    Plain(Store),
    WithStates(States<LastCommands>),
}

pub async fn run(controller: &str, options: Options) -> anyhow::Result<()> {
    let mut spec = BrokerSpec::new(NodeId(options.id), options.directory, controller)?
        .with_address(&options.address);
    if let (Some(key), Some(authority)) = (options.key, options.authority) {
        let security = ClientSecurity::from_pem(&fs::read(authority)?, Some(&fs::read(key)?))?;
        spec = spec
            .with_inter_broker_security(security)
            .with_authorizer_config(AuthorizerConfig::new([Principal::user(NODE_SUBJECT)]));
    }

    let listener = TcpListener::bind(&options.address).await?;
    let config = StoreConfig::new(&options.peers)?;
    let (store, broker) = if let Some(bytes) = options.state_bytes {
        state::MAX_BYTES.get_or_init(|| bytes);
        States::start(spec, config)
            .await
            .map(|(states, broker)| (Node::WithStates(states), broker))?
    } else {
        Store::start(spec, config).await.map(|(store, broker)| (Node::Plain(store), broker))?
    };
    let mut terminate = signal(SignalKind::terminate())?;
    println!("READY");

    let handle = broker.handle();
    loop {
        tokio::select! {
            accepted = listener.accept() => drop(tokio::spawn(serve(store.clone(), accepted?.0))),
            _ = terminate.recv() => break,
            () = handle.stopped() => break,
        }
    }
    Ok(broker.shutdown().await?)
}

async fn serve(store: Node, socket: TcpStream) -> std::io::Result<()> {
    socket.set_nodelay(true)?;
    let (reader, writer) = socket.into_split();
    let (responses, queue) = mpsc::unbounded_channel();
    tokio::spawn(send_frames(writer, queue));

    receive_frames(reader, |correlation_id, request| {
        let store = store.clone();
        let responses = responses.clone();
        tokio::spawn(async move {
            let _ = responses.send((correlation_id, handle(&store, request).await));
        });
    })
    .await
}

async fn handle(node: &Node, Request { partition, operation }: Request) -> Response {
    let written = |token: Token| Response::Written(token.offset, token.epoch);
    let last = |mut entries: Vec<Entry>| {
        Response::Entry(entries.pop().map(|entry| entry.data).unwrap_or_default())
    };
    let result: Result<_, StoreError> = match (node, operation) {
        (Node::Plain(store), Operation::Write(id, data)) => {
            store.write(partition, id, data).await.map(written)
        }
        (Node::Plain(store), Operation::Read(offset)) => {
            store.entries(partition, Freshness::Latest, offset, 1).await.map(last)
        }
        (Node::Plain(store), Operation::Next(token)) => {
            store.next(partition, Some(token)).await.map(last)
        }

        (Node::WithStates(states), Operation::Write(id, data)) => {
            states.submit(partition, id, data).await.map(|(token, _)| written(token))
        }
        (Node::WithStates(states), Operation::Read(_)) => {
            let read = states.read(partition, Freshness::Latest, LastCommands::last);
            read.await.map(|(_, command)| Response::Entry(command))
        }
        (Node::WithStates(states), Operation::Next(token)) => {
            states.next(partition, Some(token)).await.map(last)
        }
    };
    result.unwrap_or_else(|error| Response::Failed {
        is_retriable: error.is_retriable(),
        reason: error.to_string(),
    })
}
