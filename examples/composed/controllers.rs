//! Three controllers: `quorate-controller` decides, and `quorate-raft` replicates.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_controller::{
    ControllerCommand, QuorumController, RaftController, RaftControllerConfig, RaftControllerOutput,
};
use quorate_metadata::{Loader, decode_snapshot};
use quorate_protocol::messages::{Request, Response};
use quorate_protocol::records::VersionedRecord;
use quorate_raft::{CommittedData, InMemoryCluster};
use quorate_types::{MonoTime, NodeId, Rng, WallTime};

use crate::cluster::CallId;
use crate::search;

/// This is tiny, so that a short run has snapshots. A real program keeps the default.
const MAX_SNAPSHOT_INTERVAL: Duration = Duration::from_secs(5);

pub struct Controllers {
    /// The Raft nodes, with a network and disks in memory.
    pub quorum: InMemoryCluster,
    pub nodes: BTreeMap<NodeId, RaftController<CallId>>,
    rng: Rng,
    last_call: CallId,
    /// The requests on their way to the leader, and the responses on their way back.
    pub requests: Vec<(CallId, Request)>,
    pub responses: BTreeMap<CallId, Response>,
}

impl Controllers {
    pub fn start(seed: u64) -> anyhow::Result<Controllers> {
        let voters = [1, 2, 3];
        let mut controllers = Controllers {
            quorum: InMemoryCluster::new(voters, seed),
            nodes: BTreeMap::new(),
            rng: Rng::new(seed),
            last_call: 0,
            requests: Vec::new(),
            responses: BTreeMap::new(),
        };
        for id in voters {
            controllers.start_node(NodeId(id));
        }
        Ok(controllers)
    }

    /// Starts a controller, for the first time or after a crash.
    pub fn start_node(&mut self, node: NodeId) {
        self.quorum.restart(node);

        let mut limits = RaftControllerConfig::default();
        limits.max_snapshot_interval = MAX_SNAPSHOT_INTERVAL;
        let controller = QuorumController::new(search::CLUSTER_ID, search::config());
        self.nodes.insert(node, RaftController::new(controller, limits, self.rng.fork()));
    }

    pub fn crash(&mut self, node: NodeId) {
        self.quorum.crash(node);
        self.nodes.remove(&node);
    }

    /// Sends a request to the leader. Without a leader it is lost, and its sender has to retry.
    pub fn send(&mut self, request: Request) -> CallId {
        self.last_call += 1;
        self.requests.push((self.last_call, request));
        self.last_call
    }

    /// Handles a request that has arrived at a controller.
    pub fn submit(&mut self, node: NodeId, call: CallId, request: Request) {
        if let Some(controller) = self.nodes.get_mut(&node) {
            controller.submit(ControllerCommand::new(request, self.quorum.now()), call);
        }
    }

    /// Passes the committed metadata to the loader of a broker. A real broker has a `StoredRaft` of
    /// its own, which observes the log. Here it reads that of the leader.
    pub fn fetch(&mut self, loader: &mut Loader) -> anyhow::Result<()> {
        let Some(stored) = self.quorum.leader().and_then(|id| self.quorum.stored_mut(id)) else {
            return Ok(());
        };

        while let Some(committed) = stored.read_committed(loader.end())? {
            match committed {
                CommittedData::Snapshot { id, data } => {
                    loader.load_snapshot(decode_snapshot(id, data)?)?
                }
                CommittedData::Batch(batch) => {
                    let records = VersionedRecord::decode_all(&batch.payload)?;
                    loader.apply_committed(&[batch.with_payload(records).into()])?;
                }
            }
        }
        loader.update_leader_high_watermark(stored.raft().leader_high_watermark());
        Ok(())
    }

    pub fn run_until(&mut self, end: MonoTime) -> anyhow::Result<()> {
        for (call, request) in mem::take(&mut self.requests) {
            if let Some(leader) = self.quorum.leader() {
                self.submit(leader, call, request);
            }
        }

        while self.quorum.now() < end {
            let deadlines = self.nodes.values().filter_map(RaftController::deadline);
            self.quorum.step(deadlines.chain([end]).min());
            self.run_nodes()?;
        }
        Ok(())
    }

    fn run_nodes(&mut self) -> anyhow::Result<()> {
        let now = self.quorum.now();
        let wall_time = WallTime(now.since(MonoTime::ZERO).as_millis() as i64);

        for (&node, controller) in &mut self.nodes {
            // 1. The controller learns who leads, and what is committed.
            while let Some(output) = self.quorum.poll(node)? {
                controller.on_raft_output(&output);
            }

            // 2. It applies committed records, handles requests, and writes snapshots.
            let stored = self.quorum.stored_mut(node).context("the node is down")?;
            controller.process(now, wall_time, stored)?;

            // 3. Its outputs are executed.
            while let Some(output) = controller.poll() {
                match output {
                    RaftControllerOutput::Response { reply_to, response } => {
                        let response = response.context("not a request for a controller")?;
                        self.responses.insert(reply_to, response);
                    }
                    RaftControllerOutput::SendToLeader { request, .. } => {
                        self.last_call += 1;
                        self.requests.push((self.last_call, request));
                    }
                    // In real time, give each job a thread of its own.
                    RaftControllerOutput::Job(job) => job.run(),
                    RaftControllerOutput::Active { .. } => {
                        println!("  controller {node} is active")
                    }
                    RaftControllerOutput::Inactive { .. } => {}
                    // A server logs this error, and continues.
                    RaftControllerOutput::Error(error) => bail!("controller {node}: {error}"),
                }
            }
        }
        Ok(())
    }
}
