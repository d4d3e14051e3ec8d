//! A node that passes the requests of the load generator to its store.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate::metadata::PartitionId;
use quorate::metadata::authorizer::{AuthorizerConfig, Principal};
use quorate::store::{
    Entry, Freshness, States, Store, StoreConfig, StoreError, Token, WriteId, WriteIds,
};
use quorate::{BrokerSpec, ClientSecurity, NodeId};
use quorate_benches::duration_stats::DurationStats;
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::protocol::{InsideLoad, Operation, Request, Response, receive_frames, send_frames};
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
    /// Where the node listens for them, if a proxy has that address
    #[arg(long)]
    listen: Option<String>,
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
    let mut config = StoreConfig::new(&options.peers)?;
    if let Some(address) = &options.listen {
        config = config.with_listen_address(address)?;
    }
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

impl Node {
    async fn write(
        &self,
        partition: PartitionId,
        id: WriteId,
        data: Bytes,
    ) -> Result<Token, StoreError> {
        match self {
            Node::Plain(store) => store.write(partition, id, data).await,
            Node::WithStates(states) => {
                states.submit(partition, id, data).await.map(|(token, _)| token)
            }
        }
    }

    /// The node must lead all partitions of the topic.
    async fn write_inside(
        &self,
        first: PartitionId,
        load: InsideLoad,
        data: Bytes,
    ) -> Result<Response, StoreError> {
        let began = Instant::now();
        let end = began + Duration::from_millis(load.millis.into());
        let interval = Duration::from_micros(load.interval_micros.into());
        let count = Arc::new(AtomicU32::new(0));
        let tasks = (0..load.writers).map(|number| {
            let (node, count, data) = (self.clone(), count.clone(), data.clone());
            async move {
                let (mut ids, mut latencies) = (WriteIds::new(), Vec::new());
                let (mut now, mut due) = (began, began + interval * number / load.writers);
                while now < end {
                    if now < due {
                        tokio::time::sleep_until(due.into()).await;
                    }
                    let sent = Instant::now();
                    let index = count.fetch_add(1, Ordering::Relaxed) % load.partitions;
                    let partition = PartitionId::new(first.topic, index as i32);
                    node.write(partition, ids.next_id(), data.clone()).await?;
                    (now, due) = (Instant::now(), due + interval);
                    latencies.push(now - sent);
                }
                Ok(latencies)
            }
        });

        let results = JoinSet::from_iter(tasks).join_all().await;
        let latencies = results.into_iter().collect::<Result<Vec<_>, StoreError>>()?;
        let stats = DurationStats::of(latencies.concat());
        let p99_micros = stats.quantile(0.99).as_micros() as u64;
        Ok(Response::Measured { writes: stats.count() as u64, p99_micros })
    }
}

async fn handle(node: &Node, Request { partition, operation }: Request) -> Response {
    let written = |token: Token| Response::Written(token.offset, token.epoch);
    let last = |mut entries: Vec<Entry>| {
        Response::Entry(entries.pop().map(|entry| entry.data).unwrap_or_default())
    };
    let all = |entries: Vec<Entry>| match entries.last().map(|entry| entry.token) {
        Some(Token { offset, epoch, .. }) => {
            Response::Entries(offset, epoch, entries.into_iter().map(|entry| entry.data).collect())
        }
        None => Response::Entry(Bytes::new()),
    };
    let result: Result<_, StoreError> = match (node, operation) {
        (_, Operation::Write(id, data)) => node.write(partition, id, data).await.map(written),
        (_, Operation::WriteInside(load, data)) => node.write_inside(partition, load, data).await,

        (Node::Plain(store), Operation::Read(offset)) => {
            store.entries(partition, Freshness::Latest, offset, 1).await.map(last)
        }
        (Node::Plain(store), Operation::Next(token)) => store.next(partition, token).await.map(all),

        (Node::WithStates(states), Operation::Read(_)) => {
            let read = states.read(partition, Freshness::Latest, LastCommands::last);
            read.await.map(|(_, command)| Response::Entry(command))
        }
        (Node::WithStates(states), Operation::Next(token)) => {
            states.next(partition, token).await.map(all)
        }
    };
    result.unwrap_or_else(|error| Response::Failed {
        is_retriable: error.is_retriable(),
        reason: error.to_string(),
    })
}
