//! Controllers with changing voters, on disks and a network that a test can disturb.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::time::Duration;

use quorate_controller::manager::{Manager, Tx, decode_response, encode_request};
use quorate_controller::{
    ApiError, ControllerCommand, ControllerConfig, Plugins, QuorumController, RaftController,
    RaftControllerConfig, RaftControllerError, RaftControllerOutput, RecoveryError, RecoveryReport,
    recover_cluster,
};
use quorate_metadata::Table;
use quorate_protocol::messages::{Request, Response};
use quorate_raft::rpc::{self, FetchResult, PeerResponse};
use quorate_raft::{
    Config, Destination, DiskOp, OutboundId, RaftInput, RaftOutput, RequestId, StorageIdentity,
    StoredRaft,
};
use quorate_types::{Endpoint, Epoch, MonoTime, NodeId, ReplicaKey, Rng, Voter, WallTime};

use crate::disk::{Disk, NO_POWER, SYNC_FAILED};
use crate::invariants::{Checks, Disks, Invariants};

/// The ids that a node can have. Each of them is a bootstrap server.
pub const NODES: [NodeId; 5] = [NodeId(1), NodeId(2), NodeId(3), NodeId(4), NodeId(5)];

const STEP: Duration = Duration::from_millis(20);

pub const VALUES: Table<u64, String> = Table::new("values");

/// Stores a value under a key.
pub struct Store;

impl Manager for Store {
    type Request = (u64, String);
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, (key, value): Self::Request) -> Result<(), ApiError> {
        tx.put(VALUES, &key, &value)
    }
}

pub fn put_request(key: u64, value: &str) -> Request {
    encode_request::<Store>(&(key, value.to_owned()), Duration::from_secs(5)).unwrap().into()
}

/// A failed check, or the error with which a node has stopped.
pub type Checked<T = ()> = Result<T, String>;

pub struct Node {
    pub raft: StoredRaft<Disk>,
    /// A response goes to the number of its call, or to nobody.
    pub controller: RaftController<Option<u64>>,
    /// The calls that have no response yet.
    pub pending_calls: BTreeSet<u64>,
    pub checks: Checks,
}

enum Message {
    Raft(RaftInput<Vec<u8>>),
    Registration(Request),
}

/// A message reaches only the disk that it was sent to, as a connection does not outlive a machine.
type Address = ReplicaKey;

pub struct Cluster {
    pub id: String,
    pub rng: Rng,
    pub now: MonoTime,
    pub config: ControllerConfig,
    pub limits: RaftControllerConfig,
    pub disks: Disks,
    pub nodes: BTreeMap<NodeId, Node>,

    /// Whether messages are lost, duplicated and reordered.
    pub is_lossy: bool,
    pub isolated: BTreeSet<NodeId>,
    /// How fast records reach each follower, and until when its link is busy.
    pub bytes_per_second: Option<u64>,
    busy_until: BTreeMap<NodeId, MonoTime>,
    /// By the time of their arrival, and the order of sending.
    messages: BTreeMap<(MonoTime, u64), (Address, Message)>,
    sent_count: u64,
    callers: Vec<(Address, OutboundId)>,
    /// The places in `callers` of the requests for a binding vote.
    vote_requests: BTreeSet<u64>,

    pub responses: BTreeMap<u64, Option<Response>>,
    pub installed_snapshots: usize,
    pub failed_syncs: usize,
    /// `None` in the tests that damage a node on purpose.
    pub invariants: Option<Invariants>,
}

impl Cluster {
    /// Formats three initial voters.
    pub fn format(seed: u64) -> Cluster {
        let mut cluster = Cluster {
            id: "test".into(),
            rng: Rng::new(seed),
            now: MonoTime::ZERO,
            config: ControllerConfig::new(Plugins::default().with_manager(Store)),
            limits: RaftControllerConfig::default(),
            disks: BTreeMap::new(),
            nodes: BTreeMap::new(),
            is_lossy: false,
            isolated: BTreeSet::new(),
            bytes_per_second: None,
            busy_until: BTreeMap::new(),
            messages: BTreeMap::new(),
            sent_count: 0,
            callers: Vec::new(),
            vote_requests: BTreeSet::new(),
            responses: BTreeMap::new(),
            installed_snapshots: 0,
            failed_syncs: 0,
            invariants: None,
        };

        let identities = [1, 2, 3].map(|id| cluster.new_identity(NodeId(id)));
        let voter = |identity: &StorageIdentity| {
            let Config { endpoints, kraft_versions, .. } = raft_config(identity.node_id);
            let directory = Some(identity.directory_id);
            (identity.node_id, Voter { directory, endpoints, kraft_versions })
        };
        let voters = identities.iter().map(voter).collect();
        for identity in &identities {
            let mut disk = Disk::default();
            StoredRaft::create_with_voters(&mut disk, identity, &voters).unwrap();
            cluster.install_disk(identity, disk);
        }
        cluster
    }

    /// Gives a node a new disk, with which it joins the cluster.
    pub fn format_node(&mut self, id: NodeId) {
        let mut disk = Disk::default();
        let identity = StoredRaft::join(&mut disk, &self.id, id, &mut self.rng).unwrap();
        self.install_disk(&identity, disk);
    }

    /// Replaces all nodes by a new cluster of three, with the metadata of these sources.
    pub fn recover(&mut self, sources: &mut [Disk]) -> Result<RecoveryReport, RecoveryError> {
        let mut disk = Disk::default();
        let wall_time =
            WallTime(1_800_000_000_000 + self.now.since(MonoTime::ZERO).as_millis() as i64);
        let config = raft_config(NodeId(1));
        let report = recover_cluster(sources, &mut disk, &config, wall_time, &mut self.rng)?;

        self.nodes.clear();
        self.disks.clear();
        self.isolated.clear();
        self.invariants.iter_mut().for_each(|old| *old = Invariants::default());
        self.id = report.identity.cluster_id.clone();
        self.install_disk(&report.identity, disk);
        self.format_node(NodeId(2));
        self.format_node(NodeId(3));
        Ok(report)
    }

    fn new_identity(&mut self, node_id: NodeId) -> StorageIdentity {
        let directory_id = self.rng.uuid().into();
        StorageIdentity { cluster_id: self.id.clone(), node_id, directory_id }
    }

    fn install_disk(&mut self, identity: &StorageIdentity, disk: Disk) {
        self.nodes.remove(&identity.node_id);
        self.disks.insert(identity.node_id, (identity.replica_key(), disk));
    }

    /// Starts each node that has a disk and does not run.
    pub fn start_nodes(&mut self) -> Checked {
        let mut started = Vec::new();
        for (&id, (_, disk)) in &self.disks {
            if self.nodes.contains_key(&id) {
                continue;
            }

            disk.restore_power(&mut self.rng);
            let rng = self.rng.fork();
            let raft = StoredRaft::open(disk.clone(), &self.id, raft_config(id), rng, self.now)
                .map_err(|error| format!("node {id} does not start: {error}"))?;

            let controller = QuorumController::new(&self.id, self.config.clone());
            let controller = RaftController::new(controller, self.limits.clone(), self.rng.fork());
            let (pending_calls, checks) = Default::default();
            self.nodes.insert(id, Node { raft, controller, pending_calls, checks });
            started.push(id);
        }

        // A new `StoredRaft` has outputs, but may have no deadline.
        started.into_iter().try_for_each(|id| self.handle(id, RaftInput::Tick))
    }

    /// The active controller of the latest epoch.
    pub fn active(&self) -> Option<NodeId> {
        let epoch = |node: &Node| node.controller.engine().active_epoch();
        let active = self.nodes.iter().filter_map(|(id, node)| Some((epoch(node)?, *id)));
        active.max().map(|(_, id)| id)
    }

    pub fn submit(&mut self, id: NodeId, call: u64, request: Request) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.controller.submit(ControllerCommand::new(request, self.now), Some(call));
            node.pending_calls.insert(call);
        }
    }

    /// Advances the time, and delivers the messages that are due.
    pub fn step(&mut self) -> Checked {
        self.now = self.now + STEP;

        // A node runs only for a message or at a deadline, so a missing deadline stalls the test.
        for id in NODES {
            let mut rounds = 0;
            while let Some(node) = self.nodes.get(&id)
                && [node.raft.raft().deadline(), node.controller.deadline()]
                    .into_iter()
                    .flatten()
                    .any(|deadline| deadline <= self.now)
            {
                rounds += 1;
                if rounds > 100 {
                    return Err(format!("the deadline of node {id} stays in the past"));
                }
                self.deliver(id, Message::Raft(RaftInput::Tick))?;
            }
        }

        while let Some(entry) = self.messages.first_entry()
            && entry.key().0 <= self.now
        {
            let (to, message) = entry.remove();
            if self.address(to.id) == Some(to) {
                self.deliver(to.id, message)?;
            }
        }
        Ok(())
    }

    /// Passes an input to the Raft of a node.
    pub fn handle(&mut self, id: NodeId, input: RaftInput<Vec<u8>>) -> Checked {
        self.deliver(id, Message::Raft(input))
    }

    fn deliver(&mut self, id: NodeId, message: Message) -> Checked {
        let Some(mut node) = self.nodes.remove(&id) else { return Ok(()) };
        match message {
            Message::Raft(input) => node.raft.raft_mut().as_mut().handle(self.now, input),
            Message::Registration(request) => {
                node.controller.submit(ControllerCommand::new(request, self.now), None)
            }
        }

        match self.run_node(&mut node) {
            Ok(()) => drop(self.nodes.insert(id, node)),
            Err(error) if error.to_string().ends_with(NO_POWER) => {}
            Err(error) if error.to_string().ends_with(SYNC_FAILED) => {
                self.failed_syncs += 1;
                if node.raft.poll(self.now).is_ok() {
                    return Err(format!("node {id} goes on after a failed sync"));
                }
            }
            Err(error) => return Err(format!("node {id} has stopped: {error}")),
        }
        Ok(())
    }

    fn run_node(&mut self, node: &mut Node) -> Result<(), Box<dyn Error>> {
        let from = node.raft.identity().replica_key();
        while let Some(output) = node.raft.poll(self.now)? {
            node.controller.on_raft_output(&output);
            if let Some((epoch, candidate)) = self.vote_in(&output)
                && let Some(invariants) = &mut self.invariants
            {
                invariants.on_vote(node, &self.disks, epoch, candidate)?;
            }

            match output {
                RaftOutput::SendRequest { call, to, body, .. } => {
                    let to = self.address(match to {
                        Destination::Node { id, .. } => id,
                        Destination::Bootstrap(index) => NODES[index],
                    });
                    for delay in self.delays(from, to) {
                        let request = RequestId(self.callers.len() as u64);
                        self.callers.push((from, call));
                        if matches!(&body, rpc::Request::Vote(vote) if !vote.pre_vote) {
                            self.vote_requests.insert(request.0);
                        }
                        let input = RaftInput::Request { from: request, body: body.clone() };
                        self.send(to, delay, Message::Raft(input));
                    }
                }
                RaftOutput::SendResponse { to, body } => {
                    // The test's own voter changes have no caller.
                    let Some(&(caller, call)) = self.callers.get(to.0 as usize) else { continue };
                    let response = node.raft.peer_response(to, body)?.unwrap();
                    let transfer_time = self.transfer_time(caller.id, &response);
                    for delay in self.delays(from, Some(caller)) {
                        let input = RaftInput::Response { call, result: Ok(response.clone()) };
                        self.send(Some(caller), delay + transfer_time, Message::Raft(input));
                    }
                }
                RaftOutput::Disk { op: DiskOp::InstallSnapshot { .. }, .. } => {
                    self.installed_snapshots += 1
                }
                _ => {}
            }
        }

        self.invariants.iter_mut().try_for_each(|all| all.check_log(node, &self.disks))?;
        node.controller.process(self.now, WallTime(0), &mut node.raft)?;
        self.invariants.iter_mut().try_for_each(|all| all.check_image(node))?;

        while let Some(output) = node.controller.poll() {
            match output {
                RaftControllerOutput::Response { reply_to: Some(call), response } => {
                    assert!(node.pending_calls.remove(&call), "a second response");
                    if let Some(Response::CallManager(result)) = &response
                        && self.invariants.is_some()
                        && decode_response::<Store>(result.clone()).is_ok()
                    {
                        Invariants::on_acknowledged(node, call)?;
                    }
                    self.responses.insert(call, response);
                }
                RaftControllerOutput::SendToLeader { leader, request } => {
                    let to = self.address(leader);
                    for delay in self.delays(from, to) {
                        self.send(to, delay, Message::Registration(request.clone()));
                    }
                }
                RaftControllerOutput::Job(job) => job.run(),
                RaftControllerOutput::Error(error) => {
                    return Err(RaftControllerError::Engine(Box::new(error)).into());
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The epoch and the candidate, if the output sends a binding vote.
    fn vote_in(&self, output: &RaftOutput<Vec<u8>>) -> Option<(Epoch, NodeId)> {
        match output {
            RaftOutput::SendRequest { body: rpc::Request::Vote(vote), .. } if !vote.pre_vote => {
                Some((vote.epoch, vote.candidate.id))
            }
            RaftOutput::SendResponse { to, body: rpc::Response::Vote(vote) }
                if vote.granted && self.vote_requests.contains(&to.0) =>
            {
                Some((vote.leadership.epoch, self.callers[to.0 as usize].0.id))
            }
            _ => None,
        }
    }

    fn address(&self, id: NodeId) -> Option<Address> {
        self.disks.get(&id).map(|(address, _)| *address)
    }

    /// The time until the link has carried a response, behind the earlier ones.
    fn transfer_time(&mut self, to: NodeId, response: &PeerResponse<Vec<u8>>) -> Duration {
        let Some(rate) = self.bytes_per_second else { return Duration::ZERO };
        let mut bytes = 0;
        if let PeerResponse::Fetch(fetch) = response
            && let FetchResult::Records(batches) = &fetch.body
        {
            bytes = batches.iter().map(|batch| batch.payload.len() as u64).sum();
        }

        let until = self.busy_until.entry(to).or_default();
        *until = self.now.max(*until) + Duration::from_micros(bytes * 1_000_000 / rate);
        until.since(self.now)
    }

    /// The delay of each copy of a message.
    fn delays(&mut self, from: Address, to: Option<Address>) -> Vec<Duration> {
        let is_isolated = |address: Address| self.isolated.contains(&address.id);
        if is_isolated(from) || to.is_none_or(is_isolated) {
            return Vec::new();
        }
        if !self.is_lossy {
            return vec![STEP];
        }

        let usual = self.rng.duration(Duration::ZERO, 2 * STEP);
        let late = self.rng.duration(STEP, Duration::from_secs(3));
        match self.rng.below(100) {
            0 => Vec::new(),
            1 => vec![late],
            2..10 => vec![usual, late],
            _ => vec![usual],
        }
    }

    fn send(&mut self, to: Option<Address>, delay: Duration, message: Message) {
        self.sent_count += 1;
        self.messages.extend(to.map(|to| ((self.now + delay, self.sent_count), (to, message))));
    }
}

pub fn raft_config(id: NodeId) -> Config {
    let mut config = Config::new(ReplicaKey::new(id, None));
    config.endpoints = vec![Endpoint { name: "RAFT".into(), host: format!("node-{id}"), port: 1 }];
    config.bootstrap_server_count = NODES.len();
    config.auto_join = true;

    // Snapshots take several chunks, and the nodes differ in their windows.
    config.max_snapshot_fetch_bytes = 4_000;
    config.fetch_window = if id.0 % 2 == 0 { 1 } else { 16 };
    config
}
