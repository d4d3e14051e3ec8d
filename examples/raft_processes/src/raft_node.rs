//! Connects Raft to the storage, the transport and the clock.
//!
//! A sync blocks the node's loop. So that loop runs on the main thread, and the transport's tasks
//! run on tokio's other threads.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io, iter};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use quorate_raft::{
    Config, Destination, OutboundId, RaftInput, RaftOutput, RaftStorageError, RequestId, RpcError,
    StoredRaft, rpc,
};
use quorate_types::{Endpoint, MonoTime, NodeId, ReplicaKey, Rng, WallTime};
use tokio::net::TcpListener;
#[cfg(unix)]
use tokio::signal::unix::{Signal, SignalKind, signal};
#[cfg(windows)]
use tokio::signal::windows::{CtrlC as Signal, ctrl_c};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::encoding::{decode, encode};
use crate::storage::RedbStorage;
use crate::transport::{Message, Queues, Responder, Transport};
use crate::warnings::Warnings;

/// The name of Raft's storage in the directory of a node.
pub const STORAGE_FILE: &str = "raft.redb";

/// How long a node waits for the others when it stops. They may be down too.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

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

/// The options of a recovery.
#[derive(clap::Args)]
pub struct RecoverArgs {
    /// The first voter of the new cluster.
    #[command(flatten)]
    pub node: NodeArgs,
    /// The storage files of all surviving nodes, which must be stopped.
    #[arg(long, num_args = 1.., required = true)]
    pub from: Vec<PathBuf>,
}

impl RecoverArgs {
    /// Opens the sources, without changing their files.
    pub fn open_sources(&self) -> Result<Vec<RedbStorage>> {
        self.from.iter().map(|file| RedbStorage::open_copy(file)).collect()
    }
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
    /// Lets anybody who reaches this node control the cluster, also beyond loopback.
    #[arg(long)]
    pub open_access: bool,
}

/// Formats the storage of a node, and returns the id of its cluster.
///
/// This is a step of its own. If a start did it, a disk that is not mounted would look like a new
/// disk.
pub fn format(args: &FormatArgs) -> Result<String> {
    let storage = &mut create_storage(&args.node)?;
    let rng = &mut new_rng()?;
    let identity = match &args.cluster_id {
        None => StoredRaft::create(storage, &raft_config(&args.node), rng),
        Some(cluster_id) => StoredRaft::join(storage, cluster_id, NodeId(args.node.id), rng),
    };

    let file = args.node.directory.join(STORAGE_FILE);
    Ok(identity.with_context(|| format!("cannot format {}", file.display()))?.cluster_id)
}

/// Opens the storage of a node for formatting, and creates its file if necessary.
pub fn create_storage(args: &NodeArgs) -> Result<RedbStorage> {
    fs::create_dir_all(&args.directory)
        .with_context(|| format!("cannot create {}", args.directory.display()))?;
    RedbStorage::open(&args.directory.join(STORAGE_FILE))
}

/// The settings of Raft.
pub fn raft_config(args: &NodeArgs) -> Config {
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

/// The system's time.
pub fn wall_time() -> Result<WallTime> {
    Ok(WallTime(UNIX_EPOCH.elapsed()?.as_millis().try_into()?))
}

/// The request to stop gracefully, which is SIGTERM on Unix.
fn stop_signal() -> io::Result<Signal> {
    #[cfg(unix)]
    return signal(SignalKind::terminate());
    #[cfg(windows)]
    return ctrl_c();
}

/// Joins Raft to its disk, the network and the clock.
pub struct RaftNode {
    /// Raft with its storage.
    pub stored: StoredRaft<RedbStorage>,
    /// The connections to other nodes, which the application may also use.
    pub transport: Transport,
    /// The warnings, whose rate limit the application may also use.
    pub warnings: Warnings,
    /// Whether SIGTERM has arrived. A controller then stops its Raft.
    pub is_stop_requested: bool,
    /// Whether Raft has stopped, after it has handed over its leadership.
    pub has_stopped: bool,
    stop_signal: Signal,
    started_at: Instant,
    bootstrap: Vec<String>,
    is_controller: bool,

    calls: JoinSet<EndedCall>,
    raft_requests: mpsc::Receiver<(rpc::Request, Responder)>,
    application_requests: mpsc::Receiver<(Bytes, Responder)>,
    /// The input for Raft, or the request for the application, that has ended a wait.
    first_input: Option<RaftInput<Bytes>>,
    first_request: Option<(Bytes, Responder)>,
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
        ensure!(
            args.open_access || args.node.address.ip().to_canonical().is_loopback(),
            "this transport has no authentication, so anybody who reaches {} could control the \
             cluster; if only trusted machines reach the port, pass --open-access",
            args.node.address
        );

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
            is_stop_requested: false,
            has_stopped: false,
            stop_signal: stop_signal()?,
            started_at: Instant::now(),
            bootstrap: args.bootstrap.clone(),
            is_controller,
            calls: JoinSet::new(),
            raft_requests,
            application_requests,
            first_input: None,
            first_request: None,
            responders: BTreeMap::new(),
            last_request: RequestId(0),
        })
    }

    /// The time since this node has started.
    pub fn now(&self) -> MonoTime {
        MonoTime::ZERO + self.started_at.elapsed()
    }

    /// Passes all waiting inputs to Raft, executes its outputs, and shows each output to `observe`.
    pub fn run_raft(&mut self, mut observe: impl FnMut(&RaftOutput<Bytes>)) -> Result<()> {
        self.run_outputs(&mut observe)?;

        // Messages pile up during a sync. If each round took only one of them and synced again, a
        // slow disk would keep the others waiting until their senders give up. They are all taken
        // beforehand, so that later messages starve neither them nor the application.
        let waiting = 1 + self.calls.len() + self.raft_requests.len();
        let inputs = iter::from_fn(|| self.next_input().transpose()).take(waiting);
        for input in inputs.collect::<Result<Vec<_>>>()? {
            let now = self.now();
            match input {
                // Both ends of a connection have the cluster id that the transport has checked.
                RaftInput::Request { .. } | RaftInput::Response { .. } => {
                    self.stored.receive(now, self.transport.cluster_id(), input)?
                }
                _ => self.stored.handle(now, input),
            }
            self.run_outputs(&mut observe)?;
        }

        self.warnings.check(self.now(), self.stored.raft(), self.is_controller);
        Ok(())
    }

    /// Takes all waiting requests for the application. Handle them together, so that their records
    /// share one sync.
    pub fn take_requests(&mut self) -> Vec<(Bytes, Responder)> {
        let waiting = iter::from_fn(|| self.application_requests.try_recv().ok());
        self.first_request.take().into_iter().chain(waiting).take(QUEUE_CAPACITY).collect()
    }

    fn next_input(&mut self) -> Result<Option<RaftInput<Bytes>>> {
        if let Some(input) = self.first_input.take() {
            return Ok(Some(input));
        }
        if let Some(ended) = self.calls.try_join_next() {
            return Ok(Some(self.on_call_ended(ended?)));
        }
        Ok(self.raft_requests.try_recv().ok().map(|request| self.on_request(request)))
    }

    fn run_outputs(&mut self, observe: &mut impl FnMut(&RaftOutput<Bytes>)) -> Result<()> {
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
                RaftOutput::Stopped => self.has_stopped = true,
                _ => {}
            }
        }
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

    /// Waits until there is something to do, at most until `deadline`. Then call
    /// [`run_raft`](Self::run_raft) and [`take_requests`](Self::take_requests).
    pub async fn wait(&mut self, deadline: Option<MonoTime>) -> Result<()> {
        let deadline = deadline.into_iter().chain(self.stored.raft().deadline()).min();
        let timeout = deadline.map_or(Duration::MAX, |deadline| deadline.since(self.now()));

        self.first_input = Some(tokio::select! {
            // A timer would wait for its next millisecond.
            () = async {}, if timeout.is_zero() => RaftInput::Tick,
            () = tokio::time::sleep(timeout) => RaftInput::Tick,
            Some(ended) = self.calls.join_next() => self.on_call_ended(ended?),
            Some(request) = self.raft_requests.recv() => self.on_request(request),
            Some(request) = self.application_requests.recv() => {
                self.first_request = Some(request);
                RaftInput::Tick
            }
            _ = self.stop_signal.recv(), if !self.is_stop_requested => self.on_stop_signal(),
        });
        Ok(())
    }

    fn on_call_ended(
        &mut self,
        EndedCall { call, address, result }: EndedCall,
    ) -> RaftInput<Bytes> {
        self.warnings.on_call_ended(address, result.as_ref().err());
        RaftInput::Response { call, result: result.or(Err(RpcError::Disconnected)) }
    }

    fn on_request(&mut self, (body, responder): (rpc::Request, Responder)) -> RaftInput<Bytes> {
        self.last_request.0 += 1;
        self.responders.insert(self.last_request, responder);
        RaftInput::Request { from: self.last_request, body }
    }

    fn on_stop_signal(&mut self) -> RaftInput<Bytes> {
        tracing::info!("stopping");
        self.is_stop_requested = true;

        // A leader names its successors, which then need not wait for a timeout. A broker must keep
        // following the log until its own shutdown is complete.
        if self.is_controller {
            RaftInput::Shutdown { within: SHUTDOWN_TIMEOUT }
        } else {
            RaftInput::Tick
        }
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
