//! Three controllers: `quorate-controller` decides, and `quorate-raft` replicates.

use std::collections::BTreeMap;
use std::mem;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use quorate_controller::{ControllerCommand, QuorumController, failure_response};
use quorate_engine::{CommandId, EngineConfig, EngineOutput, RaftEngine};
use quorate_metadata::{Loader, decode_snapshot, encode_snapshot};
use quorate_protocol::messages::{Request, Response};
use quorate_protocol::records::VersionedRecord;
use quorate_raft::{InMemoryCluster, RaftOutput};
use quorate_types::{IncarnationId, MonoTime, NodeId, Rng, WallTime};

use crate::search;

const REGISTRATION_INTERVAL: Duration = Duration::from_secs(1);

/// This is tiny, so that a short run has snapshots. Kafka writes a snapshot after 20 MB of records.
const RECORDS_PER_SNAPSHOT: i64 = 20;

pub struct Controllers {
    /// The Raft nodes, with a network and disks in memory.
    pub quorum: InMemoryCluster<VersionedRecord>,
    pub engines: BTreeMap<NodeId, RaftEngine<QuorumController>>,
    /// The id of each controller's current process.
    pub incarnations: BTreeMap<NodeId, IncarnationId>,
    next_registration: MonoTime,
    rng: Rng,
    last_command: CommandId,
    /// The requests that wait in an engine, for the response to a command that fails.
    submitted: BTreeMap<(NodeId, CommandId), Request>,
    /// The requests on their way to the leader, and the responses on their way back.
    pub requests: Vec<(CommandId, Request)>,
    pub responses: BTreeMap<CommandId, Response>,
}

impl Controllers {
    pub fn start(seed: u64) -> anyhow::Result<Controllers> {
        let voters = [1, 2, 3];
        let mut controllers = Controllers {
            quorum: InMemoryCluster::new(voters, seed)?,
            engines: BTreeMap::new(),
            incarnations: BTreeMap::new(),
            next_registration: MonoTime::ZERO,
            rng: Rng::new(seed),
            last_command: CommandId(0),
            submitted: BTreeMap::new(),
            requests: Vec::new(),
            responses: BTreeMap::new(),
        };
        for id in voters {
            controllers.start_node(NodeId(id))?;
        }
        Ok(controllers)
    }

    /// Starts a controller, for the first time or after a crash.
    #[allow(clippy::disallowed_methods, reason = "no decision depends on the real clock")]
    pub fn start_node(&mut self, node: NodeId) -> anyhow::Result<()> {
        self.quorum.restart(node)?;

        // With a clock, the controller logs a placer or manager that blocks the event loop.
        let started_at = Instant::now();
        let controller = QuorumController::new(search::CLUSTER_ID, search::config())
            .with_clock(move || started_at.elapsed());
        let engine = RaftEngine::new(controller, self.rng.fork(), EngineConfig::default());
        self.engines.insert(node, engine);
        self.incarnations.insert(node, IncarnationId(self.rng.uuid()));
        Ok(())
    }

    pub fn crash(&mut self, node: NodeId) {
        self.quorum.crash(node);
        self.engines.remove(&node);
        self.incarnations.remove(&node);
        self.submitted.retain(|(at, _), _| *at != node);
    }

    /// Sends a request to the leader. Without a leader it is lost, and its sender has to retry.
    pub fn send(&mut self, request: Request) -> CommandId {
        self.last_command.0 += 1;
        self.requests.push((self.last_command, request));
        self.last_command
    }

    /// Handles a request that has arrived at a controller.
    pub fn submit(&mut self, node: NodeId, id: CommandId, request: Request) {
        let Some(engine) = self.engines.get_mut(&node) else { return };
        self.submitted.insert((node, id), request.clone());

        let command = ControllerCommand::new(request, self.quorum.now());
        let expires_at = command.expires_at();
        engine.submit(id, command.priority(), command, expires_at);
    }

    /// Passes the leader's committed metadata to the loader of a broker.
    pub fn fetch(&self, loader: &mut Loader) -> anyhow::Result<()> {
        let Some(leader) = self.quorum.leader() else { return Ok(()) };

        // If the leader has deleted records that the loader lacks, its snapshot replaces them.
        if let Some(id) = self.quorum.raft(leader).and_then(|raft| raft.latest_snapshot())
            && loader.end() < id.offset
        {
            let bytes = self.quorum.snapshot(id).context("the snapshot is missing")?;
            loader.load_snapshot(decode_snapshot(id, bytes)?)?;
        }

        let batches = self.quorum.committed_batches(leader, loader.end());
        loader.apply_committed(&Vec::from_iter(batches.into_iter().map(Into::into)))?;
        loader.update_leader_high_watermark(self.quorum.high_watermark(leader));
        Ok(())
    }

    pub fn run_until(&mut self, end: MonoTime) -> anyhow::Result<()> {
        for (id, request) in mem::take(&mut self.requests) {
            if let Some(leader) = self.quorum.leader() {
                self.submit(leader, id, request);
            }
        }

        while self.quorum.now() < end {
            let deadlines = self.engines.values().filter_map(RaftEngine::deadline);
            self.quorum.step(deadlines.chain([end]).min());
            self.run_engines()?;
        }

        if end >= self.next_registration {
            self.next_registration = end + REGISTRATION_INTERVAL;
            self.send_registrations();
        }
        Ok(())
    }

    /// Each controller announces the feature levels that it supports, until it finds its
    /// registration in the metadata. An upgrade needs the registrations of all voters.
    fn send_registrations(&mut self) {
        for (node, incarnation) in self.incarnations.clone() {
            let engine = self.engines[&node].engine();
            let registered = engine.state().controller(node);
            if registered.is_none_or(|registered| registered.incarnation != incarnation) {
                let request = engine.controller().registration(node, incarnation);
                self.send(request.into());
            }
        }
    }

    fn run_engines(&mut self) -> anyhow::Result<()> {
        let now = self.quorum.now();
        let wall_time = WallTime(now.since(MonoTime::ZERO).as_millis() as i64);

        for (&node, engine) in &mut self.engines {
            // 1. The engine learns who leads, and what is committed.
            while let Some(output) = self.quorum.poll(node) {
                engine.on_raft_output(&output);
                if let RaftOutput::LoadSnapshot { snapshot: id } = output {
                    let bytes = self.quorum.snapshot(id).context("the snapshot is missing")?;
                    engine.install_snapshot(decode_snapshot(id, bytes)?.image, id);
                }
            }

            // 2. A standby applies the committed records, so that it can take over at once.
            if let Some(offsets) = engine.unapplied_offsets() {
                engine.apply_committed(self.quorum.committed_batches(node, offsets.start));
            }

            // 3. The active controller turns requests into records, and appends them.
            if let Some(raft) = self.quorum.raft_mut(node) {
                engine.process(now, wall_time, raft, |records| Some(records.to_vec()));
            }

            // 4. Responses appear after their records are committed.
            while let Some(output) = engine.poll() {
                match output {
                    EngineOutput::Response { id, result } => {
                        let request = self.submitted.remove(&(node, id)).context("no request")?;
                        let response = match result {
                            Ok(response) => response,
                            Err(error) => failure_response(&request, error, None)
                                .context("not a request for a controller")?,
                        };
                        self.responses.insert(id, response);
                    }
                    // In real time, give each job a thread of its own.
                    EngineOutput::Job(job) => job.run(),
                    EngineOutput::Active { .. } => println!("  controller {node} is active"),
                    // A server logs the error, and stops only if `is_fatal` says so.
                    EngineOutput::Error(error) => bail!("controller {node}: {error}"),
                    EngineOutput::Inactive { .. } | EngineOutput::Stable { .. } => {}
                }
            }

            // 5. A snapshot of the committed metadata replaces the old records.
            if let Some(snapshot) = engine.engine().snapshot()
                && let Some(raft) = self.quorum.raft(node)
                && snapshot.end.offset - raft.log_start() >= RECORDS_PER_SNAPSHOT
            {
                self.quorum.compact(node, snapshot.end, encode_snapshot(&snapshot)?);
            }
        }
        Ok(())
    }
}
