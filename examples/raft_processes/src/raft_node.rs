//! Connects Raft to the storage, the transport and the clock.
//!
//! A sync blocks the node's loop. So that loop runs on the main thread, and the transport's tasks
//! run on tokio's other threads.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use quorate_raft::{
    Config, Destination, OutboundId, RaftInput, RaftOutput, RaftStorageError, RequestId, RpcError,
    StoredRaft, rpc,
};
use quorate_types::{Endpoint, MonoTime, NodeId, ReplicaKey, Rng};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::encoding::{decode, encode};
use crate::storage::RedbStorage;
use crate::transport::{Message, Queues, Responder, Transport};
use crate::warnings::Warnings;

const STORAGE_FILE: &str = "raft.redb";

/// So many requests can wait for the loop, which then takes them all at once.
const QUEUE_CAPACITY: usize = 256;

/// This is tiny, so that a short run has snapshots. Kafka writes one after 20 MB of records.
pub const RECORDS_PER_SNAPSHOT: i64 = 30;

/// The options that say which node this is.
#[derive(clap::Args)]
pub struct NodeArgs {
    /// The node id, which is unique in the cluster.
    #[arg(long, value_parser = clap::value_parser!(i32).range(0..))]
    pub id: i32,
    /// A directory for this node alone.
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
/// This is a step of its own. If a start did it, a disk that is not mounted would look like a new
/// disk.
pub fn format(args: &FormatArgs) -> Result<String> {
    let file = args.node.directory.join(STORAGE_FILE);
    fs::create_dir_all(&args.node.directory)
        .with_context(|| format!("cannot create {}", args.node.directory.display()))?;
    let storage = &mut RedbStorage::open(&file)?;

    let rng = &mut new_rng()?;
    let identity = match &args.cluster_id {
        None => StoredRaft::create(storage, &raft_config(&args.node), rng),
        Some(cluster_id) => StoredRaft::join(storage, cluster_id, NodeId(args.node.id), rng),
    };
    Ok(identity.with_context(|| format!("cannot format {}", file.display()))?.cluster_id)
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
    /// The warnings, whose rate limit the application may also use.
    pub warnings: Warnings,
    started_at: Instant,
    bootstrap: Vec<String>,
    is_controller: bool,

    calls: JoinSet<EndedCall>,
    raft_requests: mpsc::Receiver<(rpc::Request, Responder)>,
    application_requests: mpsc::Receiver<(Bytes, Responder)>,
    responders: BTreeMap<RequestId, Responder>,
    last_request: RequestId,
}

/// A request of Raft, with its response or the reason for its failure.
struct EndedCall {
    call: OutboundId,
    address: String,
    result: Result<rpc::PeerResponse<Bytes>>,
}

impl RaftNode {
    /// Starts or restarts a node. Only a controller becomes a voter.
    pub async fn start(args: &RunArgs, is_controller: bool) -> Result<RaftNode> {
        let mut config = raft_config(&args.node);
        config.bootstrap_server_count = args.bootstrap.len();
        config.is_controller = is_controller;

        let file = args.node.directory.join(STORAGE_FILE);
        let cannot_start = || format!("cannot start from {}", file.display());

        // Opening would create the file, for example in the mount point of a missing disk.
        if !file.try_exists().with_context(cannot_start)? {
            return Err(RaftStorageError::NotFormatted).with_context(cannot_start);
        }
        let storage = RedbStorage::open(&file)?;
        let stored =
            StoredRaft::open(storage, &args.cluster_id, config, new_rng()?, MonoTime::ZERO)
                .with_context(cannot_start)?;

        let address = args.node.address;
        let listener = TcpListener::bind(address).await;
        let listener = listener.with_context(|| format!("cannot listen at {address}"))?;
        let transport = Transport::new(&args.cluster_id);
        let (raft, raft_requests) = mpsc::channel(QUEUE_CAPACITY);
        let (application, application_requests) = mpsc::channel(QUEUE_CAPACITY);
        tokio::spawn(transport.clone().listen(listener, Queues { raft, application }));

        Ok(RaftNode {
            stored,
            transport,
            warnings: Warnings::default(),
            started_at: Instant::now(),
            bootstrap: args.bootstrap.clone(),
            is_controller,
            calls: JoinSet::new(),
            raft_requests,
            application_requests,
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
                    self.send_request(call, address, body, timeout);
                }
                RaftOutput::SendResponse { to, body } => self.send_response(to, body)?,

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

        self.warnings.check(self.now(), self.stored.raft(), self.is_controller);
        Ok(())
    }

    fn send_request(
        &mut self,
        call: OutboundId,
        address: String,
        body: rpc::Request,
        timeout: Duration,
    ) {
        let response = self.transport.clone().call(address.clone(), Message::Raft(body), timeout);
        self.calls.spawn(async move {
            let result = response.await.and_then(|bytes| decode(&bytes));
            EndedCall { call, address, result }
        });
    }

    fn send_response(&mut self, to: RequestId, body: rpc::Response) -> Result<()> {
        let Some(responder) = self.responders.remove(&to) else { return Ok(()) };
        match body {
            // An operator has sent these requests, and receives the response as it is.
            rpc::Response::DescribeQuorum(_) | rpc::Response::TransferLeader(_) => {
                responder.send(encode(&body)?)
            }
            _ => {
                if let Some(response) = self.stored.peer_response(to, body)? {
                    responder.send(encode(&response)?);
                }
            }
        }
        Ok(())
    }

    /// Waits for one event, at most until `deadline`, and passes it to Raft. If requests for the
    /// application are waiting instead, returns them all. Handle them before you run Raft's
    /// outputs, so that their records share one sync.
    pub async fn wait(&mut self, deadline: Option<MonoTime>) -> Result<Vec<(Bytes, Responder)>> {
        let deadline = deadline.into_iter().chain(self.stored.raft().deadline()).min();
        let timeout = deadline.map_or(Duration::MAX, |deadline| deadline.since(self.now()));

        let mut requests = Vec::new();
        let input = tokio::select! {
            // A timer would wait for its next millisecond.
            () = async {}, if timeout.is_zero() => RaftInput::Tick,
            () = tokio::time::sleep(timeout) => RaftInput::Tick,
            Some(ended) = self.calls.join_next() => {
                let EndedCall { call, address, result } = ended?;
                self.warnings.on_call_ended(address, result.as_ref().err());
                RaftInput::Response { call, result: result.or(Err(RpcError::Disconnected)) }
            }
            Some((body, responder)) = self.raft_requests.recv() => {
                self.last_request.0 += 1;
                self.responders.insert(self.last_request, responder);
                RaftInput::Request { from: self.last_request, body }
            }
            _ = self.application_requests.recv_many(&mut requests, QUEUE_CAPACITY) => {
                return Ok(requests);
            }
        };

        let now = self.now();
        self.stored.raft_mut().handle(now, input);
        Ok(Vec::new())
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
