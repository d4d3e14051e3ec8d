//! The simulated cluster: it delivers messages, completes disk jobs, advances the time, and checks
//! the invariants after every step.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_raft::{Config, OutboundId, RaftAppendError, ReadId, RequestId, Role, RpcError, rpc};
use quorate_types::{Epoch, KRaftVersion, MonoTime, NodeId, Offset, Rng};

use crate::disk::{CompletedJobs, Disk, DiskHealth, Files};
use crate::driver_choices::DriverChoices;
use crate::node::{Batch, Input, Node, Payload, Raft, endpoint, replica_key, voters};
use crate::trace;

/// The latencies and faults of the network and the disks.
#[derive(Debug, Clone)]
pub struct NetworkConditions {
    pub latency: (Duration, Duration),
    pub disk_latency: (Duration, Duration),
    /// One in so many messages is lost or duplicated; 0 for none.
    pub lost_one_in: u64,
    pub duplicated_one_in: u64,
    /// Whether peers notice that a process has crashed.
    pub reports_crashes: bool,
    /// The maximum number of batches in a fetch response.
    pub max_batches: usize,
}

impl NetworkConditions {
    /// Everything takes a millisecond, and nothing is lost.
    pub fn reliable() -> NetworkConditions {
        let ms = Duration::from_millis(1);
        NetworkConditions {
            latency: (ms, ms),
            disk_latency: (ms, ms),
            lost_one_in: 0,
            duplicated_one_in: 0,
            reports_crashes: false,
            max_batches: 100,
        }
    }
}

pub enum Message {
    Request { from: Caller, to: NodeId, body: rpc::Request },
    Response { to: Caller, result: Result<rpc::PeerResponse<Payload>, RpcError> },
    PeerDown { to: NodeId, node: NodeId },
    Input { to: NodeId, input: Input },
}

/// A request of a node, and the start of the node that sent it.
#[derive(Debug, Clone, Copy)]
pub struct Caller {
    pub node: NodeId,
    pub incarnation: u32,
    pub call: OutboundId,
}

pub struct SimulatedQuorum {
    pub now: MonoTime,
    pub rng: Rng,
    pub nodes: BTreeMap<NodeId, Node>,
    pub network: NetworkConditions,
    pub driver: DriverChoices,
    /// Whether the current input is a false report, which has to stop its node.
    pub is_reporting_falsely: bool,
    /// Pairs of nodes that cannot reach each other.
    pub partitioned_pairs: BTreeSet<(NodeId, NodeId)>,
    /// The bootstrap servers of every node.
    pub bootstrap_servers: Vec<NodeId>,
    /// The events so far, if they are recorded.
    pub trace: Option<Vec<String>>,
    /// Committed batches from offset 0 on.
    pub committed: Vec<Batch>,
    /// Pending reads, with the end of the committed records when they began.
    pub pending_reads: BTreeMap<(NodeId, ReadId), Offset>,
    /// The number of confirmed reads.
    pub reads_confirmed: usize,
    /// The responses to requests of the test.
    pub responses: BTreeMap<RequestId, rpc::Response>,
    pub messages: BTreeMap<(MonoTime, u64), Message>,
    pub pending_requests: BTreeMap<RequestId, Caller>,
    pub leaders: BTreeMap<Epoch, NodeId>,
    /// The largest epoch that elections or forged requests have caused.
    pub highest_epoch: Epoch,
    counter: u64,
}

impl SimulatedQuorum {
    /// Nodes 1 to `voters` in a static quorum. None is started.
    pub fn new(seed: u64, voters: i32, network: NetworkConditions) -> SimulatedQuorum {
        let ids: Vec<i32> = (1..=voters).collect();
        let mut cluster = SimulatedQuorum::empty(seed, &ids, network);
        for id in &ids {
            cluster.add(*id, true);
        }
        cluster
    }

    /// Nodes whose voter set is in the `0-0` checkpoint of a formatted disk.
    pub fn dynamic(seed: u64, count: i32, network: NetworkConditions) -> SimulatedQuorum {
        let ids: Vec<i32> = (1..=count).collect();
        let mut cluster = SimulatedQuorum::new(seed, count, network);
        for node in cluster.nodes.values_mut() {
            node.static_voters = None;
            node.disk =
                Disk::new(Files { formatted_voters: Some(voters(&ids, true)), ..Files::default() });
        }
        cluster
    }

    fn empty(seed: u64, voters: &[i32], network: NetworkConditions) -> SimulatedQuorum {
        SimulatedQuorum {
            now: MonoTime(0),
            rng: Rng::new(seed),
            nodes: BTreeMap::new(),
            network,
            driver: DriverChoices::default(),
            is_reporting_falsely: false,
            partitioned_pairs: BTreeSet::new(),
            bootstrap_servers: voters.iter().map(|id| NodeId(*id)).collect(),
            trace: None,
            committed: Vec::new(),
            pending_reads: BTreeMap::new(),
            reads_confirmed: 0,
            responses: BTreeMap::new(),
            messages: BTreeMap::new(),
            pending_requests: BTreeMap::new(),
            leaders: BTreeMap::new(),
            highest_epoch: Epoch(0),
            counter: 0,
        }
    }

    /// Adds a node with an empty disk, and does not start it.
    pub fn add(&mut self, id: i32, controller: bool) {
        let ids: Vec<i32> = self.bootstrap_servers.iter().map(|id| id.0).collect();
        let mut config = Config::new(replica_key(id));
        config.is_controller = controller;
        config.endpoints = if controller { vec![endpoint(id)] } else { vec![] };
        config.bootstrap_server_count = ids.len();
        let dynamic = self.nodes.values().any(|node| node.static_voters.is_none());
        let fallback = (!dynamic).then(|| voters(&ids, false));
        self.nodes.insert(NodeId(id), Node::new(config, fallback, Files::default()));
    }

    pub fn start_all(&mut self) {
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        for id in ids {
            self.start(id);
        }
    }

    pub fn start(&mut self, id: NodeId) {
        let rng = if self.driver.reuses_seed { Rng::new(id.0 as u64) } else { self.rng.fork() };
        let node = self.nodes.get_mut(&id).expect("a known node");
        assert!(node.raft.is_none(), "node {id} is running");
        let state = node.disk.durable.recover(node.static_voters.clone());
        let raft = Raft::new(node.config.clone(), state, rng, self.now).expect("a valid disk");
        node.incarnation += 1;
        node.raft = Some(raft);
        node.fatal = None;
        self.highest_epoch = self.highest_epoch.max(node.raft().epoch());
        self.trace_event(format!("{id} starts"));
        self.deliver_kept_responses(id);
        self.process_outputs(id);
    }

    /// Crashes a node. Unsynced data is lost; with `keeps_some` a random part of it stays.
    pub fn crash(&mut self, id: NodeId, keeps_some: bool) {
        let mut rng = self.rng.fork();
        let node = self.nodes.get_mut(&id).expect("a known node");
        node.clear_memory();
        node.disk.crash(keeps_some.then_some(&mut rng));
        self.trace_event(format!("{id} crashes"));
        if !self.driver.passes_old_responses {
            self.pending_requests.retain(|_, caller| caller.node != id);
        }
        if self.network.reports_crashes {
            let others: Vec<NodeId> = self.nodes.keys().copied().filter(|to| *to != id).collect();
            for to in others {
                if !self.is_partitioned(id, to) {
                    self.send(Message::PeerDown { to, node: id });
                }
            }
        }
    }

    pub fn is_partitioned(&self, a: NodeId, b: NodeId) -> bool {
        self.partitioned_pairs.contains(&(a, b)) || self.partitioned_pairs.contains(&(b, a))
    }

    /// Disconnects a node from all others.
    pub fn isolate(&mut self, id: NodeId) {
        let others: Vec<NodeId> = self.nodes.keys().copied().filter(|to| *to != id).collect();
        self.partitioned_pairs.extend(others.into_iter().map(|to| (id, to)));
    }

    pub fn raft(&self, id: NodeId) -> &Raft {
        self.nodes[&id].raft()
    }

    pub fn files(&self, id: NodeId) -> &Files {
        &self.nodes[&id].disk.current
    }

    /// The leader of the highest epoch.
    pub fn leader(&self) -> Option<NodeId> {
        let leading = self.nodes.values().filter(|node| node.has_role(Role::Leader));
        leading.max_by_key(|node| node.raft().epoch()).map(Node::id)
    }

    /// The leader, if all running nodes follow it and its whole log is committed.
    pub fn stable_leader(&self) -> Option<NodeId> {
        let leader = self.leader()?;
        let epoch = self.raft(leader).epoch();
        let mut running = self.nodes.values().filter(|node| node.raft.is_some());
        let follows =
            |node: &Node| node.raft().epoch() == epoch && node.raft().leader() == Some(leader);
        let committed = self.nodes[&leader].high_watermark == Some(self.raft(leader).log_end());
        (running.all(follows) && committed).then_some(leader)
    }

    /// Runs until there is a [`stable_leader`](SimulatedQuorum::stable_leader).
    pub fn wait_for_leader(&mut self) -> NodeId {
        self.run_until(Duration::from_secs(60), |cluster| cluster.stable_leader().is_some());
        self.stable_leader().expect("a stable leader within a minute")
    }

    /// Runs until the voter set in force at a node has that size.
    pub fn wait_for_voter_count(&mut self, at: NodeId, count: usize) {
        let has_count = |cluster: &SimulatedQuorum| cluster.raft(at).voters().len() == count;
        assert!(self.run_until(Duration::from_secs(10), has_count), "{:?}", self.raft(at).voters());
    }

    /// Runs for this time.
    pub fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.next_event().is_some_and(|at| at <= end) {
            self.step();
        }
        self.now = end;
    }

    /// Runs until the condition is true, for at most this time. Returns whether it is true.
    pub fn run_until(
        &mut self,
        time: Duration,
        condition: impl Fn(&SimulatedQuorum) -> bool,
    ) -> bool {
        let end = self.now + time;
        while !condition(self) {
            match self.next_event() {
                Some(at) if at <= end => self.step(),
                _ => {
                    self.now = end;
                    return condition(self);
                }
            }
        }
        true
    }

    /// Appends `count` records to the log of a leader, as its state machine does.
    pub fn append(&mut self, id: NodeId, count: i64) -> Result<Offset, RaftAppendError> {
        let tag = self.next_id();
        let node = self.nodes.get_mut(&id).expect("a known node");
        let Some(raft) = node.raft.as_mut() else {
            return Err(RaftAppendError::NotLeader);
        };
        let epoch = raft.epoch();
        let base = raft.log_end();
        let batch = Batch::data(base, count, epoch, Payload::Tag(tag));
        raft.append(self.now, epoch, base, vec![batch])?;
        self.process_outputs(id);
        Ok(base + count)
    }

    /// Begins a linearizable read at a node.
    pub fn read(&mut self, id: NodeId) {
        let read = ReadId(self.next_id());
        let committed = self.committed.last().map_or(Offset::ZERO, |last| last.end);
        self.pending_reads.insert((id, read), committed);
        self.handle_input(id, Input::Read { id: read });
    }

    /// Moves the voter set move the voter set into the log.
    pub fn upgrade_kraft_version(&mut self, at: NodeId) -> Result<(), quorate_raft::UpgradeError> {
        let node = self.nodes.get_mut(&at).expect("a known node");
        let raft = node.raft.as_mut().ok_or(quorate_raft::UpgradeError::NotLeader)?;
        let epoch = raft.epoch();
        let result = raft.upgrade_kraft_version(self.now, epoch, KRaftVersion::DYNAMIC, false);
        self.process_outputs(at);
        result
    }

    /// Handles an input and executes the outputs.
    pub fn handle_input(&mut self, id: NodeId, input: Input) {
        let node = self.nodes.get_mut(&id).expect("a known node");
        if let Some(raft) = node.raft.as_mut() {
            raft.handle(self.now, input);
            self.process_outputs(id);
        }
    }

    /// Sends a request of the test. Its response is added to `responses`.
    pub fn send_request(&mut self, id: NodeId, body: rpc::Request) -> RequestId {
        let from = RequestId(self.next_id());
        self.handle_input(id, Input::Request { from, body });
        from
    }

    /// Sends a request whose response must be available at once.
    pub fn send_and_expect_response(&mut self, id: NodeId, body: rpc::Request) -> rpc::Response {
        let from = self.send_request(id, body);
        self.responses.remove(&from).expect("an immediate response")
    }

    pub fn next_id(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    pub fn trace_event(&mut self, line: String) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{} {line}", trace::format_time(self.now)));
        }
    }

    fn next_event(&self) -> Option<MonoTime> {
        let network = self.messages.keys().next().map(|(at, _)| *at);
        let nodes = self.nodes.values().filter(|node| node.raft.is_some());
        let own = nodes.flat_map(|node| [node.disk.next_completion(), node.raft().deadline()]);
        own.flatten().chain(network).min()
    }

    /// Processes the next event: a message, a completed disk job, or a deadline.
    fn step(&mut self) {
        let Some(at) = self.next_event() else { return };
        self.now = self.now.max(at);
        if let Some(entry) = self.messages.first_entry()
            && entry.key().0 <= self.now
        {
            let message = entry.remove();
            return self.deliver(message);
        }
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        for id in ids {
            let now = self.now;
            let node = self.nodes.get_mut(&id).expect("a known node");
            if node.raft.is_none() {
                continue;
            }
            if node.disk.next_completion().is_some_and(|at| at <= now) {
                let completed = node.disk.complete_jobs(now, self.driver.reports_each_operation);
                return self.report_completed_jobs(id, completed);
            }
            if node.raft().deadline().is_some_and(|at| at <= now) {
                return self.handle_input(id, Input::Tick);
            }
        }
    }

    fn report_completed_jobs(&mut self, id: NodeId, completed: CompletedJobs) {
        if let Some((at, snapshot)) = completed.installed {
            let installed = Input::SnapshotInstalled {
                id: at,
                voters: snapshot.voters.clone(),
                version: snapshot.version,
            };
            self.report(id, installed);
        }
        if let Some(upto) = completed.upto {
            self.report(id, Input::Durable { upto });
        }
        if let Some(seq) = completed.failed {
            self.handle_input(id, Input::DiskFailed { seq });
        }
    }

    fn deliver(&mut self, message: Message) {
        match message {
            Message::Input { to, input } => self.handle_input(to, input),
            Message::PeerDown { to, node } => {
                if self.nodes[&node].raft.is_none() {
                    self.trace_event(format!("{to} sees {node} gone"));
                    self.handle_input(to, Input::PeerDown { node });
                }
            }
            Message::Request { from, to, body } => {
                if self.nodes.get(&to).is_none_or(|node| node.raft.is_none()) {
                    let result = Err(RpcError::Disconnected);
                    return self.send(Message::Response { to: from, result });
                }
                if self.is_partitioned(from.node, to) {
                    return;
                }
                self.trace_event(format!("{}→{to} {}", from.node, trace::describe_request(&body)));
                let request = RequestId(self.next_id());
                self.pending_requests.insert(request, from);
                self.handle_input(to, Input::Request { from: request, body });
            }
            Message::Response { to, result } => {
                let node = self.nodes.get_mut(&to.node).expect("a known node");
                let is_running = node.raft.is_some() && node.incarnation == to.incarnation;
                let is_awaited = is_running && node.pending_requests.remove(&to.call).is_some();
                if !is_awaited && !self.driver.passes_old_responses {
                    return;
                }
                let call = to.call;
                if let Ok(response) = &result
                    && let Some(line) = trace::describe_peer_response(response)
                {
                    self.trace_event(format!("{}← {line}", to.node));
                }
                let response = Input::Response { call, result };
                if is_awaited {
                    self.keep_response(to.node, &response);
                }
                self.handle_input(to.node, response);
            }
        }
    }

    pub fn send(&mut self, message: Message) {
        if self.rng.one_in(self.network.lost_one_in) && !matches!(message, Message::PeerDown { .. })
        {
            return;
        }
        let delay = self.random_duration(self.network.latency);
        let key = (self.now + delay, self.next_id());
        if let Message::Request { from, to, body } = &message
            && self.rng.one_in(self.network.duplicated_one_in)
        {
            let delay = self.random_duration(self.network.latency) * 3;
            let from = *from;
            let to = *to;
            let body = body.clone();
            let duplicate_key = (self.now + delay, self.next_id());
            self.messages.insert(duplicate_key, Message::Request { from, to, body });
        }
        self.messages.insert(key, message);
    }

    pub fn random_duration(&mut self, (from, to): (Duration, Duration)) -> Duration {
        if from == to { from } else { self.rng.duration(from, to) }
    }

    /// Changes how the disk of a node behaves.
    pub fn set_disk_health(&mut self, id: NodeId, health: DiskHealth) {
        self.nodes.get_mut(&id).expect("a known node").disk.health = health;
    }
}
