//! Connects Raft to the storage, the transport and the clock.
//!
//! A sync blocks the node's loop. So that loop runs on the main thread, and the transport's tasks
//! run on tokio's other threads.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use quorate_raft::{
    Config, Destination, RaftInput, RaftOutput, RequestId, RpcError, StorageIdentity, StoredRaft,
};
use quorate_types::{Endpoint, MonoTime, NodeId, ReplicaKey, Rng, Voter, VoterSet};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::encoding::{decode, encode};
use crate::storage::RedbStorage;
use crate::transport::{Message, Responder, Transport};

const STORAGE_FILE: &str = "raft.redb";

/// This is tiny, so that a short run has snapshots. Kafka writes one after 20 MB of records.
pub const RECORDS_PER_SNAPSHOT: i64 = 30;

/// The options that say which node this is.
#[derive(clap::Args)]
pub struct NodeArgs {
    /// The node id, which is unique in the cluster.
    #[arg(long, value_parser = clap::value_parser!(i32).range(0..))]
    pub id: i32,
    /// An existing directory, for this node alone.
    #[arg(long)]
    pub directory: PathBuf,
    /// Where this node listens, and the others reach it.
    #[arg(long)]
    pub address: SocketAddr,
}

/// The options of formatting.
#[derive(clap::Args)]
pub struct FormatArgs {
    /// The node.
    #[command(flatten)]
    pub node: NodeArgs,
    /// The cluster that this node joins, also after its disk was replaced. Without this option, a
    /// new cluster is created, whose first voter is this node.
    #[arg(long)]
    pub cluster_id: Option<String>,
}

/// The options of a running node.
#[derive(clap::Args)]
pub struct RunArgs {
    /// The node.
    #[command(flatten)]
    pub node: NodeArgs,
    /// The id that formatting the first node has printed.
    #[arg(long)]
    pub cluster_id: String,
    /// The addresses of the voters, at which this node looks for the leader.
    #[arg(long, value_delimiter = ',', required = true)]
    pub bootstrap: Vec<String>,
}

/// Formats the storage of a node, and returns the id of its cluster.
///
/// This is a step of its own. If a start did it, the first voter would create a second cluster
/// after its disk was replaced.
pub fn format(args: &FormatArgs) -> Result<String> {
    // A new cluster gets a random id, so that the nodes of an earlier cluster cannot join it.
    let mut rng = new_rng()?;
    let identity = StorageIdentity {
        cluster_id: args.cluster_id.clone().unwrap_or_else(|| rng.uuid().to_string()),
        node_id: NodeId(args.node.id),
        directory_id: rng.uuid().into(),
    };

    let Config { endpoints, kraft_versions, .. } = raft_config(&args.node);
    let voter = Voter { directory: Some(identity.directory_id), endpoints, kraft_versions };
    let only_this_node = VoterSet::default().with_voter(identity.node_id, voter);
    let initial_voters = args.cluster_id.is_none().then_some(&only_this_node);

    let file = args.node.directory.join(STORAGE_FILE);
    StoredRaft::format(&mut RedbStorage::open(&file)?, &identity, initial_voters)
        .with_context(|| format!("cannot format {}", file.display()))?;
    Ok(identity.cluster_id)
}

fn raft_config(args: &NodeArgs) -> Config {
    let host = args.address.ip().to_string();
    let mut config = Config::new(ReplicaKey::new(NodeId(args.id), None));
    config.endpoints = vec![Endpoint { name: "RAFT".into(), host, port: args.address.port() }];
    config.leader_search_interval = Some(Duration::from_millis(500));
    config.auto_join = true;
    config
}

/// Seeds a generator from the operating system.
pub fn new_rng() -> Result<Rng> {
    Ok(Rng::new(getrandom::u64()?))
}

/// Joins Raft to its disk, the network and the clock.
pub struct RaftNode {
    /// Raft with its storage.
    pub stored: StoredRaft<RedbStorage>,
    /// The connections to other nodes, which the application may also use.
    pub transport: Transport,
    started_at: Instant,
    bootstrap: Vec<String>,

    calls: JoinSet<RaftInput<Bytes>>,
    requests: mpsc::Receiver<(Message, Responder)>,
    responders: BTreeMap<RequestId, Responder>,
    last_request: RequestId,
}

impl RaftNode {
    /// Starts or restarts a node. Only a controller becomes a voter.
    pub async fn start(args: &RunArgs, is_controller: bool) -> Result<RaftNode> {
        let mut config = raft_config(&args.node);
        config.bootstrap_server_count = args.bootstrap.len();
        config.is_controller = is_controller;

        let file = args.node.directory.join(STORAGE_FILE);
        let storage = RedbStorage::open(&file)?;
        let stored =
            StoredRaft::open(storage, &args.cluster_id, config, None, new_rng()?, MonoTime::ZERO)
                .with_context(|| format!("cannot start from {}", file.display()))?;

        let address = args.node.address;
        let listener = TcpListener::bind(address).await;
        let listener = listener.with_context(|| format!("cannot listen at {address}"))?;
        let transport = Transport::new(&args.cluster_id);
        let (sender, requests) = mpsc::channel(64);
        tokio::spawn(transport.clone().listen(listener, sender));

        Ok(RaftNode {
            stored,
            transport,
            started_at: Instant::now(),
            bootstrap: args.bootstrap.clone(),
            calls: JoinSet::new(),
            requests,
            responders: BTreeMap::new(),
            last_request: RequestId(0),
        })
    }

    /// The time since this node has started.
    pub fn now(&self) -> MonoTime {
        MonoTime::ZERO + self.started_at.elapsed()
    }

    /// Executes all outputs of Raft, and shows each of them to `observe`.
    pub fn run_outputs(&mut self, mut observe: impl FnMut(&RaftOutput<Bytes>)) -> Result<()> {
        while let Some(output) = self.stored.poll(self.now())? {
            observe(&output);
            match output {
                RaftOutput::SendRequest { call, to, body, timeout } => {
                    let address = match to {
                        Destination::Node { endpoints, .. } => address_of(&endpoints),
                        Destination::Bootstrap(index) => self.bootstrap[index].clone(),
                    };
                    let response =
                        self.transport.clone().call(address, Message::Raft(body), timeout);
                    self.calls.spawn(async move {
                        let result = match response.await {
                            Ok(bytes) => decode(&bytes).or(Err(RpcError::Malformed)),
                            Err(_) => Err(RpcError::Disconnected),
                        };
                        RaftInput::Response { call, result }
                    });
                }
                RaftOutput::SendResponse { to, body } => {
                    if let Some(responder) = self.responders.remove(&to)
                        && let Some(response) = self.stored.peer_response(to, body)?
                    {
                        responder.send(encode(&response)?);
                    }
                }

                RaftOutput::LoadSnapshot { snapshot } => {
                    tracing::info!("loading snapshot {snapshot}")
                }
                RaftOutput::VotersChanged { voters, .. } => {
                    let is_voter = voters.contains(self.stored.identity().replica_key());
                    let including = if is_voter { "including" } else { "without" };
                    tracing::info!("{} voters, {including} this node", voters.len())
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Waits for one event, at most until `deadline`. Returns the event if it is a request for the
    /// application, and otherwise passes it to Raft.
    pub async fn wait(&mut self, deadline: Option<MonoTime>) -> Result<Option<(Bytes, Responder)>> {
        let deadline = deadline.into_iter().chain(self.stored.raft().deadline()).min();
        let timeout = deadline.map_or(Duration::MAX, |deadline| deadline.since(self.now()));

        let input = tokio::select! {
            // A timer would wait for its next millisecond.
            () = async {}, if timeout.is_zero() => RaftInput::Tick,
            () = tokio::time::sleep(timeout) => RaftInput::Tick,
            Some(response) = self.calls.join_next() => response?,
            Some((message, responder)) = self.requests.recv() => match message {
                Message::Application(bytes) => return Ok(Some((bytes, responder))),
                Message::Raft(body) => {
                    self.last_request.0 += 1;
                    self.responders.insert(self.last_request, responder);
                    RaftInput::Request { from: self.last_request, body }
                }
            },
        };

        let now = self.now();
        self.stored.raft_mut().handle(now, input);
        Ok(None)
    }

    /// Sends a request to the application on the leader. It fails if no leader is known.
    pub fn call_leader(
        &self,
        request: Bytes,
        timeout: Duration,
    ) -> impl Future<Output = Result<Bytes>> + use<> {
        let address = address_of(&self.stored.raft().leader_endpoints());
        self.transport.clone().call(address, Message::Application(request), timeout)
    }
}

fn address_of(endpoints: &[Endpoint]) -> String {
    endpoints
        .first()
        .map(|Endpoint { host, port, .. }| format!("{host}:{port}"))
        .unwrap_or_default()
}
