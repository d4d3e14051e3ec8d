//! A quorum in memory, for the tests and examples of state machines on Raft.
//!
//! Each node is a [`StoredRaft`], as in production, and this module plays the network and the
//! clock. Time jumps to the next deadline, and nodes can crash and restart. Messages arrive at once
//! and in order, unless a test changes a link.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::time::Duration;

use quorate_types::{Endpoint, Epoch, MonoTime, NodeId, Offset, ReplicaKey, Rng, VoterSet};

use crate::rpc::{self, PeerResponse};
use crate::{
    Config, Destination, MemoryRaftStorage, OutboundId, Raft, RaftInput, RaftOutput, RaftPayload,
    RaftStorageError, RequestId, Role, RpcError, StorageIdentity, StoredRaft,
};

const CLUSTER_ID: &str = "in-memory";

#[derive(Debug)]
struct InMemoryNode<P: RaftPayload + Clone> {
    /// `None` while the node is down.
    stored: Option<StoredRaft<MemoryRaftStorage<P>>>,
    /// The storage, while the node is down.
    storage: MemoryRaftStorage<P>,
    outputs: VecDeque<Result<RaftOutput<P>, RaftStorageError>>,
}

/// A request without a response.
#[derive(Debug)]
struct PendingRequest {
    caller: NodeId,
    call: OutboundId,
    to: NodeId,
}

#[derive(Debug)]
struct Message<P> {
    arrives_at: MonoTime,
    to: NodeId,
    input: RaftInput<P>,
}

/// A quorum of [`StoredRaft`]s with a network and a clock in memory. Needs the feature
/// `test-util`.
///
/// Your state machine uses each node as it would in production. Only the outputs come from this
/// type's [`poll`](Self::poll), because the cluster has already sent their messages. `P` is the
/// payload of a batch. Syncs take no time, so a crash never loses data.
///
/// ```
/// use quorate_raft::{CommittedData, InMemoryCluster, RaftBatch};
///
/// let mut quorum = InMemoryCluster::new([1, 2, 3], 7);
/// let leader = loop {
///     quorum.step(None);
///     if let Some(leader) = quorum.leader() {
///         break leader;
///     }
/// };
///
/// let now = quorum.now();
/// let raft = quorum.raft_mut(leader).unwrap();
/// let batch = RaftBatch::data(raft.log_end(), 1, raft.epoch(), b"record".to_vec());
/// raft.append(now, batch.epoch, batch.base, vec![batch.clone()])?;
/// while !quorum.running_nodes().all(|id| quorum.high_watermark(id) >= batch.end) {
///     quorum.step(None);
/// }
///
/// quorum.crash(leader);
/// let survivor = quorum.running_nodes().next().unwrap();
/// let read = quorum.stored_mut(survivor).unwrap().read_committed(batch.base)?;
/// assert_eq!(read, Some(CommittedData::Batch(batch)));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// This type formats the storages and sends Raft's messages itself. To test your own code for those
/// two tasks, make that code generic over `RaftStorage`, and run it on a `MemoryRaftStorage`. To
/// simulate a crash, take the storage out with `StoredRaft::into_storage`, and open it again.
#[derive(Debug)]
pub struct InMemoryCluster<P: RaftPayload + Clone = Vec<u8>> {
    now: MonoTime,
    rng: Rng,
    nodes: BTreeMap<NodeId, InMemoryNode<P>>,
    /// In the order of their arrival.
    messages: VecDeque<Message<P>>,
    links: BTreeMap<(NodeId, NodeId), Vec<Duration>>,
    pending_requests: BTreeMap<RequestId, PendingRequest>,
    last_request: u64,
}

impl<P: RaftPayload + Clone> InMemoryCluster<P> {
    /// Starts one voter for each id, on a newly formatted storage. The same `seed` gives the same
    /// run. Call [`step`](Self::step) repeatedly to let the voters elect a leader.
    pub fn new(ids: impl IntoIterator<Item = i32>, seed: u64) -> InMemoryCluster<P> {
        let mut quorum = InMemoryCluster {
            now: MonoTime::ZERO,
            rng: Rng::new(seed),
            nodes: BTreeMap::new(),
            messages: VecDeque::new(),
            links: BTreeMap::new(),
            pending_requests: BTreeMap::new(),
            last_request: 0,
        };

        let draw = |id| StorageIdentity::draw(CLUSTER_ID.into(), id, &mut quorum.rng);
        let identities: Vec<_> = VoterSet::of_ids(ids).ids().map(draw).collect();
        let to_voter = |identity: &StorageIdentity| identity.to_voter(&config(identity.node_id));
        let voters = identities.iter().map(to_voter).collect();

        for identity in identities {
            let mut storage = MemoryRaftStorage::default();
            StoredRaft::create_with_voters(&mut storage, &identity, &voters)
                .expect("the storage is empty");

            let node = InMemoryNode { stored: None, storage, outputs: VecDeque::new() };
            quorum.nodes.insert(identity.node_id, node);
            quorum.restart(identity.node_id);
        }
        quorum
    }

    /// Delivers one message. If no message is due, advances the time to the next deadline of
    /// any node. Pass your own next deadline as `until`, so that the time does not skip it.
    pub fn step(&mut self, until: Option<MonoTime>) {
        let ids: Vec<NodeId> = self.running_nodes().collect();
        let mut has_outputs = false;
        for id in &ids {
            has_outputs |= self.process_outputs(*id);
        }

        let next_arrival = self.messages.front().map(|message| message.arrives_at);
        if next_arrival.is_some_and(|at| at <= self.now)
            && let Some(message) = self.messages.pop_front()
        {
            return self.deliver_input(message.to, message.input);
        }

        // No time passes before the state machines have seen the results of their own calls.
        if has_outputs {
            return;
        }

        let running = ids.iter().filter_map(|id| self.raft(*id));
        let due = running.filter_map(Raft::deadline).chain(next_arrival).chain(until).min();
        self.now = due.unwrap_or(self.now).max(self.now);

        for id in ids {
            self.deliver_input(id, RaftInput::Tick);
        }
    }

    /// Takes the next output of a node, in place of [`StoredRaft::poll`]. Requests and responses do
    /// not appear, because the cluster has sent them.
    ///
    /// # Errors
    /// The reason why the node has stopped, once. The node is down then, as after a crash.
    pub fn poll(&mut self, id: NodeId) -> Result<Option<RaftOutput<P>>, RaftStorageError> {
        self.nodes.get_mut(&id).and_then(|node| node.outputs.pop_front()).transpose()
    }

    /// Makes a leader resign.
    pub fn resign(&mut self, id: NodeId, epoch: Epoch) {
        self.deliver_input(id, RaftInput::Resign { epoch });
    }

    /// Sets how the network treats future messages in one direction: one copy arrives after each of
    /// the `delays`. An empty list cuts the link, two delays duplicate messages, and a shorter
    /// delay than before reorders them. The default is `[Duration::ZERO]`.
    pub fn set_link(&mut self, from: NodeId, to: NodeId, delays: Vec<Duration>) {
        self.links.insert((from, to), delays);
    }

    /// Crashes a node. Its storage is kept.
    pub fn crash(&mut self, id: NodeId) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let Some(stored) = node.stored.take() else { return };
        node.storage = stored.into_storage();
        node.outputs.clear();
        self.messages.retain(|message| message.to != id);

        // The connections of the node close.
        self.pending_requests.retain(|_, pending| pending.caller != id);
        for (request, pending) in mem::take(&mut self.pending_requests) {
            if pending.to == id {
                let result = Err(RpcError::Disconnected);
                self.send(id, pending.caller, RaftInput::Response { call: pending.call, result });
            } else {
                self.pending_requests.insert(request, pending);
            }
        }

        for peer in self.running_nodes().collect::<Vec<_>>() {
            self.send(id, peer, RaftInput::PeerDown { node: id });
        }
    }

    /// Restarts a crashed node from its storage. Does nothing if the node is running. Create a new
    /// state machine for the node, as a new process would.
    pub fn restart(&mut self, id: NodeId) {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.stored.is_none()) else {
            return;
        };

        node.outputs.clear();
        let storage = mem::take(&mut node.storage);
        match StoredRaft::open(storage, CLUSTER_ID, config(id), self.rng.fork(), self.now) {
            Ok(stored) => node.stored = Some(stored),
            Err(error) => node.outputs.push_back(Err(error)),
        }
        self.process_outputs(id);
    }

    /// The current time of all nodes.
    pub fn now(&self) -> MonoTime {
        self.now
    }

    /// The running nodes.
    pub fn running_nodes(&self) -> impl Iterator<Item = NodeId> + use<'_, P> {
        self.nodes.iter().filter(|(_, node)| node.stored.is_some()).map(|(id, _)| *id)
    }

    /// The Raft state machine of a running node.
    pub fn raft(&self, id: NodeId) -> Option<&Raft<P>> {
        self.nodes.get(&id)?.stored.as_ref().map(StoredRaft::raft)
    }

    /// The leader of the latest epoch, if there is one.
    pub fn leader(&self) -> Option<NodeId> {
        let leads = |id: &NodeId| self.raft(*id).is_some_and(|raft| raft.role() == Role::Leader);
        self.running_nodes().filter(leads).max_by_key(|id| self.raft(*id).map(Raft::epoch))
    }

    /// The high watermark of a node; zero while it is down.
    pub fn high_watermark(&self, id: NodeId) -> Offset {
        self.raft(id).and_then(Raft::high_watermark).unwrap_or(Offset::ZERO)
    }

    /// A running node, from which your state machine reads committed data, and to which it saves
    /// snapshots. Do not call its `poll`, or the cluster would miss those messages.
    pub fn stored_mut(&mut self, id: NodeId) -> Option<&mut StoredRaft<MemoryRaftStorage<P>>> {
        self.nodes.get_mut(&id)?.stored.as_mut()
    }

    /// The Raft state machine of a running node, for appends and other inputs. The next
    /// [`step`](Self::step) executes the resulting outputs.
    pub fn raft_mut(&mut self, id: NodeId) -> Option<&mut Raft<P>> {
        self.stored_mut(id).map(|stored| stored.raft_mut().as_mut())
    }

    fn deliver_input(&mut self, id: NodeId, input: RaftInput<P>) {
        let now = self.now;
        if let Some(raft) = self.raft_mut(id) {
            raft.handle(now, input);
            self.process_outputs(id);
        }
    }

    /// Executes all outputs of a node in order, and returns whether there were any.
    fn process_outputs(&mut self, id: NodeId) -> bool {
        let mut has_outputs = false;
        loop {
            match self.process_output(id) {
                Ok(true) => has_outputs = true,
                Ok(false) => return has_outputs,
                Err(error) => {
                    self.crash(id);
                    self.queue_output(id, Err(error));
                    return true;
                }
            }
        }
    }

    /// Executes the next output of a node, and returns whether there was one.
    fn process_output(&mut self, id: NodeId) -> Result<bool, RaftStorageError> {
        let now = self.now;
        let Some(stored) = self.stored_mut(id) else { return Ok(false) };

        match stored.poll(now)? {
            Some(RaftOutput::SendRequest { call, to, body, .. }) => {
                self.send_request(id, call, &to, body)
            }
            Some(RaftOutput::SendResponse { to, body }) => {
                let response = stored.peer_response(to, body)?;
                self.send_response(id, to, response);
            }
            Some(other) => self.queue_output(id, Ok(other)),
            None => return Ok(false),
        }
        Ok(true)
    }

    fn queue_output(&mut self, id: NodeId, output: Result<RaftOutput<P>, RaftStorageError>) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.outputs.push_back(output);
        }
    }

    fn queue_input(&mut self, to: NodeId, delay: Duration, input: RaftInput<P>) {
        let arrives_at = self.now + delay;
        let index = self.messages.partition_point(|message| message.arrives_at <= arrives_at);
        self.messages.insert(index, Message { arrives_at, to, input });
    }

    fn delays(&self, from: NodeId, to: NodeId) -> Vec<Duration> {
        self.links.get(&(from, to)).cloned().unwrap_or_else(|| vec![Duration::ZERO])
    }

    fn send(&mut self, from: NodeId, to: NodeId, input: RaftInput<P>) {
        for delay in self.delays(from, to) {
            self.queue_input(to, delay, input.clone());
        }
    }

    fn send_request(
        &mut self,
        caller: NodeId,
        call: OutboundId,
        to: &Destination,
        body: rpc::Request,
    ) {
        let to = match *to {
            Destination::Node { id, .. } if self.raft(id).is_some() => id,
            _ => {
                let refusal = RaftInput::Response { call, result: Err(RpcError::Disconnected) };
                return self.queue_input(caller, Duration::ZERO, refusal);
            }
        };

        for delay in self.delays(caller, to) {
            self.last_request += 1;
            let from = RequestId(self.last_request);
            self.pending_requests.insert(from, PendingRequest { caller, call, to });
            self.queue_input(to, delay, RaftInput::Request { from, body: body.clone() });
        }
    }

    fn send_response(&mut self, id: NodeId, to: RequestId, response: Option<PeerResponse<P>>) {
        if let Some(PendingRequest { caller, call, .. }) = self.pending_requests.remove(&to) {
            let result = response.ok_or(RpcError::Unsupported);
            self.send(id, caller, RaftInput::Response { call, result });
        }
    }
}

fn config(id: NodeId) -> Config {
    let endpoints = vec![Endpoint { name: "RAFT".into(), host: format!("node-{id}"), port: 9093 }];
    Config { endpoints, fetch_window: 16, ..Config::new(ReplicaKey::new(id, None)) }
}

#[cfg(test)]
mod tests {
    use quorate_types::OffsetAndEpoch;

    use super::*;
    use crate::{CommittedData, DiskSeq, RaftBatch};

    /// Runs until there is a leader, and all running nodes have committed its log.
    fn run_until_committed(quorum: &mut InMemoryCluster) -> NodeId {
        for _ in 0..10_000 {
            if let Some(leader) = quorum.leader() {
                let end = quorum.raft(leader).unwrap().log_end();
                if quorum.running_nodes().all(|id| quorum.high_watermark(id) == end) {
                    return leader;
                }
            }
            quorum.step(None);
        }
        panic!("nobody leads, or the log is not committed");
    }

    fn append(quorum: &mut InMemoryCluster, leader: NodeId, record: u8) -> OffsetAndEpoch {
        let now = quorum.now();
        let raft = quorum.raft_mut(leader).unwrap();
        let batch = RaftBatch::data(raft.log_end(), 1, raft.epoch(), vec![record]);
        raft.append(now, batch.epoch, batch.base, vec![batch]).unwrap();
        raft.end_offset_and_epoch()
    }

    /// The bytes of the snapshot, if the node needs it, and then those of the committed batches.
    fn read_all(quorum: &mut InMemoryCluster, id: NodeId) -> Vec<u8> {
        let stored = quorum.stored_mut(id).unwrap();
        let mut bytes = Vec::new();
        let mut next = Offset::ZERO;
        while let Some(committed) = stored.read_committed(next).unwrap() {
            let (end, data) = match &committed {
                CommittedData::Snapshot { id, data } => (id.offset, *data),
                CommittedData::Batch(batch) => (batch.end, &batch.payload[..]),
            };
            bytes.extend_from_slice(data);
            next = end;
        }
        bytes
    }

    #[test]
    fn a_restarted_node_keeps_its_log_and_fetches_missing_records() {
        let mut quorum = InMemoryCluster::new([1, 2, 3], 1);
        let first = run_until_committed(&mut quorum);
        let end = append(&mut quorum, first, 10);
        run_until_committed(&mut quorum);

        quorum.crash(first);
        quorum.crash(first);
        assert_eq!(quorum.running_nodes().count(), 2);
        let second = run_until_committed(&mut quorum);
        append(&mut quorum, second, 20);

        quorum.restart(first);
        assert_eq!(quorum.raft(first).unwrap().end_offset_and_epoch(), end);
        run_until_committed(&mut quorum);
        assert_eq!(read_all(&mut quorum, first), [10, 20]);
    }

    #[test]
    fn a_node_that_lacks_deleted_records_receives_the_bytes_of_a_snapshot() {
        let mut quorum = InMemoryCluster::new([1, 2, 3], 1);
        let leader = run_until_committed(&mut quorum);
        let follower = quorum.running_nodes().find(|id| *id != leader).unwrap();
        quorum.crash(follower);

        for record in [10, 20] {
            let id = append(&mut quorum, leader, record);
            run_until_committed(&mut quorum);
            quorum.stored_mut(leader).unwrap().save_snapshot(id, &[record + 1]).unwrap();
        }

        quorum.restart(follower);
        append(&mut quorum, leader, 30);
        run_until_committed(&mut quorum);
        assert_eq!(read_all(&mut quorum, follower), [21, 30]);
    }

    #[test]
    fn a_node_that_fails_is_down_and_reports_the_reason() {
        let mut quorum = InMemoryCluster::new([1, 2, 3], 1);
        let leader = run_until_committed(&mut quorum);
        let now = quorum.now();
        quorum.raft_mut(leader).unwrap().handle(now, RaftInput::DiskFailed { seq: DiskSeq(1) });

        assert_ne!(run_until_committed(&mut quorum), leader);
        assert!(quorum.raft(leader).is_none());
        assert!(matches!(quorum.poll(leader), Err(RaftStorageError::Fatal(_))));
    }

    #[test]
    fn the_crash_of_a_follower_does_not_disturb_the_fetch_of_another() {
        let mut quorum = InMemoryCluster::new([1, 2, 3], 7);
        let idle = MonoTime::ZERO + Duration::from_secs(10);
        while quorum.now() < idle {
            quorum.step(Some(idle));
        }

        let leader = quorum.leader().unwrap();
        let follower = quorum.running_nodes().find(|id| *id != leader).unwrap();
        quorum.crash(follower);

        // A failed fetch would delay the commit by a backoff.
        let end = append(&mut quorum, leader, 10).offset;
        while quorum.high_watermark(leader) < end {
            quorum.step(None);
            assert_eq!(quorum.now(), idle);
        }
    }
}
