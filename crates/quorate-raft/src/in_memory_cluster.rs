//! A quorum in memory, for the tests and examples of state machines on Raft.
//!
//! This module is also an example of a driver. Disks are fast and reliable, time jumps to the next
//! deadline, and nodes can crash and restart. Messages arrive at once and in order, unless a test
//! changes a link.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use quorate_types::{
    Epoch, KRaftVersion, MonoTime, NodeId, Offset, OffsetAndEpoch, ReplicaKey, Rng, VoterSet,
};

use crate::rpc::{self, Response};
use crate::{
    Config, Destination, DiskOp, ElectionState, LogSummary, OutboundId, PersistentState,
    PersistentStateError, Raft, RaftAppendError, RaftBatch, RaftInput, RaftOutput, RequestId, Role,
    RpcError,
};

#[derive(Debug)]
struct InMemoryNode<R> {
    /// `None` while the node is down.
    raft: Option<Raft<Vec<R>>>,
    /// The content of the disk: the vote, the latest snapshot, and the log after that snapshot.
    election: Option<ElectionState>,
    snapshot: Option<OffsetAndEpoch>,
    log: Vec<RaftBatch<Vec<R>>>,
    events: VecDeque<RaftOutput<Vec<R>>>,
}

/// A request without a response.
#[derive(Debug)]
struct PendingRequest {
    caller: NodeId,
    call: OutboundId,
    to: NodeId,
}

#[derive(Debug)]
struct Message<R> {
    arrives_at: MonoTime,
    to: NodeId,
    input: RaftInput<Vec<R>>,
}

/// A static quorum of voters in memory, each with a log of records `R`. The payload of a batch is
/// its records. Needs the feature `test-util`.
///
/// ```
/// use quorate_raft::InMemoryCluster;
///
/// let mut quorum = InMemoryCluster::new([1, 2, 3], 7)?;
/// let leader = loop {
///     quorum.step(None);
///     if let Some(leader) = quorum.leader() {
///         break leader;
///     }
/// };
/// let raft = quorum.raft(leader).unwrap();
/// let epoch = raft.epoch();
/// let base = raft.log_end();
/// quorum.append(leader, epoch, base, &[vec!["a", "b"]])?;
/// while !quorum.running_nodes().all(|id| quorum.high_watermark(id) >= base + 2) {
///     quorum.step(None);
/// }
///
/// quorum.crash(leader);
/// let survivor = quorum.running_nodes().next().unwrap();
/// let read = quorum.committed_batches(survivor, base);
/// assert_eq!(read[0].payload, ["a", "b"]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct InMemoryCluster<R> {
    now: MonoTime,
    rng: Rng,
    voters: VoterSet,
    nodes: BTreeMap<NodeId, InMemoryNode<R>>,
    /// Snapshots with one id hold the same state, so the nodes share their bytes. A chunk on the
    /// network has a length, but no payload.
    snapshots: BTreeMap<OffsetAndEpoch, Vec<u8>>,
    /// In the order of their arrival.
    messages: VecDeque<Message<R>>,
    links: BTreeMap<(NodeId, NodeId), Vec<Duration>>,
    pending_requests: BTreeMap<RequestId, PendingRequest>,
    last_request: u64,
}

impl<R: Clone> InMemoryCluster<R> {
    /// Starts one voter for each id, with an empty disk. The same `seed` gives the same run. Call
    /// [`step`](Self::step) repeatedly to let the voters elect a leader.
    ///
    /// # Errors
    /// The errors of [`Raft::new`], which do not occur with empty disks.
    pub fn new(
        ids: impl IntoIterator<Item = i32>,
        seed: u64,
    ) -> Result<InMemoryCluster<R>, PersistentStateError> {
        let ids: Vec<i32> = ids.into_iter().collect();
        let mut quorum = InMemoryCluster {
            now: MonoTime::ZERO,
            rng: Rng::new(seed),
            voters: VoterSet::of_ids(ids.iter().copied()),
            nodes: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            messages: VecDeque::new(),
            links: BTreeMap::new(),
            pending_requests: BTreeMap::new(),
            last_request: 0,
        };

        for id in ids {
            let node = InMemoryNode {
                raft: None,
                election: None,
                snapshot: None,
                log: Vec::new(),
                events: VecDeque::new(),
            };
            quorum.nodes.insert(NodeId(id), node);
            quorum.restart(NodeId(id))?;
        }
        Ok(quorum)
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

        let running = self.nodes.values().filter_map(|node| node.raft.as_ref());
        let due = running.filter_map(Raft::deadline).chain(next_arrival).chain(until).min();
        self.now = due.unwrap_or(self.now).max(self.now);

        for id in ids {
            self.deliver_input(id, RaftInput::Tick);
        }
    }

    /// Takes the next output of a node that concerns its state machine, such as a new leader or
    /// high watermark. The cluster executes the outputs for the disk and the network itself.
    pub fn poll(&mut self, id: NodeId) -> Option<RaftOutput<Vec<R>>> {
        self.nodes.get_mut(&id)?.events.pop_front()
    }

    /// Appends each item of `batches` as one batch to the log of the leader.
    ///
    /// # Errors
    /// As [`Raft::append`]; [`RaftAppendError::NotLeader`] for a node that is down.
    pub fn append(
        &mut self,
        id: NodeId,
        epoch: Epoch,
        base: Offset,
        batches: &[Vec<R>],
    ) -> Result<(), RaftAppendError> {
        let now = self.now;
        let Some(raft) = self.raft_mut(id) else {
            return Err(RaftAppendError::NotLeader);
        };

        let mut numbered = Vec::new();
        let mut end = base;
        for records in batches {
            let batch = RaftBatch::data(end, records.len() as i64, epoch, records.clone());
            end = batch.end;
            numbered.push(batch);
        }

        raft.append(now, epoch, base, numbered)?;
        self.process_outputs(id);
        Ok(())
    }

    /// Stores a snapshot on a running node, and deletes the records that it replaces. `bytes` is
    /// your encoding of the state at `snapshot`, which is the end and the epoch of a committed
    /// batch. A node that needs deleted records, or restarts, then outputs
    /// [`RaftOutput::LoadSnapshot`].
    ///
    /// Does nothing if the node already has this snapshot or a later one.
    ///
    /// # Panics
    /// If `bytes` is empty, or `snapshot` is not a [valid id](Raft::is_valid_snapshot_id).
    pub fn compact(&mut self, id: NodeId, snapshot: OffsetAndEpoch, bytes: Vec<u8>) {
        self.process_outputs(id);
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let Some(raft) = node.raft.as_ref().filter(|_| node.snapshot < Some(snapshot)) else {
            return;
        };
        assert!(!bytes.is_empty(), "Raft cannot transfer an empty snapshot");
        assert!(raft.is_valid_snapshot_id(snapshot), "{snapshot} is not committed on node {id}");

        let log_start = snapshot.offset;
        node.snapshot = Some(snapshot);
        node.log.retain(|batch| batch.base >= log_start);

        let size = self.snapshots.entry(snapshot).or_insert(bytes).len() as u64;
        self.deliver_input(id, RaftInput::SnapshotAdded { id: snapshot, size });
        self.deliver_input(id, RaftInput::LogStartMoved { log_start, earliest: snapshot });
    }

    /// The bytes of a snapshot that any node has [written](Self::compact). The cluster keeps every
    /// snapshot until it is dropped.
    pub fn snapshot(&self, id: OffsetAndEpoch) -> Option<&[u8]> {
        self.snapshots.get(&id).map(Vec::as_slice)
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

    /// Crashes a node. Its disk is kept.
    pub fn crash(&mut self, id: NodeId) {
        let Some(node) = self.nodes.get_mut(&id) else {
            return;
        };
        node.raft = None;
        node.events.clear();
        self.messages.retain(|message| message.to != id);

        // The connections of the node close.
        self.pending_requests.retain(|_, pending| pending.caller != id);
        for (request, pending) in std::mem::take(&mut self.pending_requests) {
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

    /// Restarts a crashed node from its disk. Does nothing if the node is running.
    ///
    /// # Errors
    /// The errors of [`Raft::new`], which do not occur because these disks never lose data.
    pub fn restart(&mut self, id: NodeId) -> Result<(), PersistentStateError> {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.raft.is_none()) else {
            return Ok(());
        };

        let log = match node.snapshot {
            Some(snapshot) => {
                let size = self.snapshots[&snapshot].len() as u64;
                LogSummary::after_snapshot(snapshot, size, None, KRaftVersion::STATIC, &node.log)?
            }
            None => LogSummary::of_batches(&node.log)?,
        };
        let config = Config { fetch_window: 16, ..Config::new(ReplicaKey::new(id, None)) };
        let state = PersistentState {
            election: node.election,
            log,
            static_voters: Some(self.voters.clone()),
        };
        node.raft = Some(Raft::new(config, state, self.rng.fork(), self.now)?);
        self.process_outputs(id);
        Ok(())
    }

    /// The current time of all nodes.
    pub fn now(&self) -> MonoTime {
        self.now
    }

    /// The running nodes.
    pub fn running_nodes(&self) -> impl Iterator<Item = NodeId> + use<'_, R> {
        self.nodes.iter().filter(|(_, node)| node.raft.is_some()).map(|(id, _)| *id)
    }

    /// The Raft state machine of a running node.
    pub fn raft(&self, id: NodeId) -> Option<&Raft<Vec<R>>> {
        self.nodes.get(&id)?.raft.as_ref()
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

    /// The committed batches from `from` on, except those that the node has compacted.
    pub fn committed_batches(&self, id: NodeId, from: Offset) -> Vec<RaftBatch<Vec<R>>> {
        let end = self.high_watermark(id);
        let within = |batch: &&RaftBatch<Vec<R>>| batch.base >= from && batch.end <= end;
        let log = self.nodes.get(&id).map_or(&[][..], |node| &node.log);
        log.iter().filter(within).cloned().collect()
    }

    /// The Raft state machine of a running node, for appends and other inputs. The next
    /// [`step`](Self::step) executes the resulting outputs.
    pub fn raft_mut(&mut self, id: NodeId) -> Option<&mut Raft<Vec<R>>> {
        self.nodes.get_mut(&id)?.raft.as_mut()
    }

    fn deliver_input(&mut self, id: NodeId, input: RaftInput<Vec<R>>) {
        let now = self.now;
        if let Some(raft) = self.raft_mut(id) {
            raft.handle(now, input);
            self.process_outputs(id);
        }
    }

    /// Executes all outputs of a node in order, and returns whether there were any.
    fn process_outputs(&mut self, id: NodeId) -> bool {
        let mut has_outputs = false;
        while let Some(output) = self.raft_mut(id).and_then(Raft::poll) {
            has_outputs = true;
            match output {
                RaftOutput::Disk { seq, op } => {
                    if let DiskOp::InstallSnapshot { id: snapshot } = op {
                        let version = KRaftVersion::STATIC;
                        let input =
                            RaftInput::SnapshotInstalled { id: snapshot, voters: None, version };
                        self.queue_input(id, Duration::ZERO, input);
                    }
                    if let Some(node) = self.nodes.get_mut(&id) {
                        node.write_to_disk(op);
                    }
                    self.queue_input(id, Duration::ZERO, RaftInput::Durable { upto: seq });
                }

                RaftOutput::SendRequest { call, to, body, .. } => {
                    self.send_request(id, call, &to, body)
                }
                RaftOutput::SendResponse { to, body } => self.send_response(id, to, body),

                for_state_machine => {
                    if let Some(node) = self.nodes.get_mut(&id) {
                        node.events.push_back(for_state_machine);
                    }
                }
            }
        }
        has_outputs
    }

    fn queue_input(&mut self, to: NodeId, delay: Duration, input: RaftInput<Vec<R>>) {
        let arrives_at = self.now + delay;
        let index = self.messages.partition_point(|message| message.arrives_at <= arrives_at);
        self.messages.insert(index, Message { arrives_at, to, input });
    }

    fn delays(&self, from: NodeId, to: NodeId) -> Vec<Duration> {
        self.links.get(&(from, to)).cloned().unwrap_or_else(|| vec![Duration::ZERO])
    }

    fn send(&mut self, from: NodeId, to: NodeId, input: RaftInput<Vec<R>>) {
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

    fn send_response(&mut self, id: NodeId, to: RequestId, response: Response) {
        let Some(PendingRequest { caller, call, .. }) = self.pending_requests.remove(&to) else {
            return;
        };

        // Raft names a range of the log, and the driver adds its batches.
        let log = self.nodes.get(&id).map_or(&[][..], |node| &node.log);
        let read_log = |range: Range<Offset>| {
            // Messages in memory have no size limit.
            let first = log.partition_point(|batch| batch.base < range.start);
            log[first..].iter().map(|batch| (0, batch.clone()))
        };
        let read_snapshot = |chunk: &rpc::FetchSnapshotResponse| {
            let size = self.snapshot(chunk.id).map_or(0, <[u8]>::len) as u64;
            (size.saturating_sub(chunk.position).min(chunk.max_bytes.into()), Vec::new())
        };

        let result = response.into_peer_response(read_log, read_snapshot);
        if let Some(end) = result.as_ref().and_then(rpc::PeerResponse::records_end) {
            self.queue_input(id, Duration::ZERO, RaftInput::RecordsSent { to, end });
        }

        let result = result.ok_or(RpcError::Unsupported);
        self.send(id, caller, RaftInput::Response { call, result });
    }
}

impl<R> InMemoryNode<R> {
    fn write_to_disk(&mut self, op: DiskOp<Vec<R>>) {
        match op {
            DiskOp::SaveElection(state) => self.election = Some(state),
            DiskOp::Append(batches) => self.log.extend(batches),
            DiskOp::AppendControl { base, epoch, records } => {
                self.log.push(RaftBatch::control(base, epoch, records, Vec::new()))
            }
            DiskOp::Truncate { end } => self.log.retain(|batch| batch.end <= end),
            DiskOp::InstallSnapshot { id } => {
                self.snapshot = Some(id);
                self.log.clear();
            }
            DiskOp::SnapshotChunk { .. } | DiskOp::DropSnapshot { .. } => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run_until_committed(quorum: &mut InMemoryCluster<u32>, upto: Offset) -> NodeId {
        for _ in 0..10_000 {
            let leader = quorum.leader();
            let known = |id: NodeId| quorum.high_watermark(id) >= upto;
            if let Some(leader) = leader.filter(|_| quorum.running_nodes().all(known)) {
                return leader;
            }
            quorum.step(None);
        }
        panic!("nobody leads, or {upto} is not committed");
    }

    #[test]
    fn a_restarted_node_keeps_its_log_and_fetches_missing_records() {
        let mut quorum = InMemoryCluster::new([1, 2, 3], 1).unwrap();
        let first = run_until_committed(&mut quorum, Offset(1));
        let epoch = quorum.raft(first).unwrap().epoch();
        quorum.append(first, epoch, Offset(1), &[vec![10], vec![20, 30]]).unwrap();
        run_until_committed(&mut quorum, Offset(4));

        quorum.crash(first);
        assert_eq!(quorum.running_nodes().count(), 2);
        let refused = quorum.append(first, epoch, Offset(4), &[vec![40]]);
        assert_eq!(refused, Err(RaftAppendError::NotLeader));
        let second = run_until_committed(&mut quorum, Offset(5));
        let epoch = quorum.raft(second).unwrap().epoch();
        quorum.append(second, epoch, Offset(5), &[vec![40]]).unwrap();

        quorum.restart(first).unwrap();
        assert_eq!(quorum.raft(first).unwrap().log_end(), Offset(4));
        run_until_committed(&mut quorum, Offset(6));
        let records = quorum.committed_batches(first, Offset::ZERO).into_iter();
        let records: Vec<u32> = records.flat_map(|batch| batch.payload).collect();
        assert_eq!(records, [10, 20, 30, 40]);
    }

    #[test]
    fn the_crash_of_a_follower_does_not_disturb_the_fetch_of_another() {
        let mut quorum = InMemoryCluster::new([1, 2, 3], 7).unwrap();
        let idle = MonoTime::ZERO + Duration::from_secs(10);
        while quorum.now() < idle {
            quorum.step(Some(idle));
        }

        let leader = quorum.leader().unwrap();
        let follower = quorum.running_nodes().find(|id| *id != leader).unwrap();
        quorum.crash(follower);

        // A failed fetch would delay the commit by a backoff.
        let raft = quorum.raft(leader).unwrap();
        let base = raft.log_end();
        quorum.append(leader, raft.epoch(), base, &[vec!["a"]]).unwrap();
        while quorum.high_watermark(leader) <= base {
            quorum.step(None);
            assert_eq!(quorum.now(), idle);
        }
    }
}
