//! Three controllers: `quorate-controller` decides, and `quorate-raft` replicates.

use std::collections::BTreeMap;

use anyhow::Context;
use quorate_controller::{ControllerCommand, QuorumController};
use quorate_engine::{
    CommandError, CommandId, DecodedBatch, EngineConfig, EngineOutput, RaftEngine,
};
use quorate_protocol::messages::{Request, Response};
use quorate_protocol::records::VersionedRecord;
use quorate_raft::InMemoryCluster;
use quorate_types::{MonoTime, NodeId, Offset, Rng, WallTime};

use crate::search;

pub struct Controllers {
    /// The Raft nodes, with a network and disks in memory.
    quorum: InMemoryCluster<VersionedRecord>,
    engines: BTreeMap<NodeId, RaftEngine<QuorumController>>,
    last_command: CommandId,
    pub responses: BTreeMap<CommandId, Result<Response, CommandError>>,
}

impl Controllers {
    pub fn start(seed: u64) -> anyhow::Result<Controllers> {
        let quorum = InMemoryCluster::new([1, 2, 3], seed)?;
        let engine =
            || RaftEngine::new(search::controller(), Rng::new(seed), EngineConfig::default());
        let engines = quorum.running_nodes().map(|id| (id, engine())).collect();
        Ok(Controllers { quorum, engines, last_command: CommandId(0), responses: BTreeMap::new() })
    }

    /// Sends a request to the leader. Without a leader it is lost, and its sender has to retry.
    pub fn send(&mut self, request: Request) -> Option<CommandId> {
        let leader = self.quorum.leader()?;
        let engine = self.engines.get_mut(&leader)?;

        self.last_command.0 += 1;
        let command = ControllerCommand::new(request, self.quorum.now());
        let expires_at = command.expires_at();
        engine.submit(self.last_command, command.priority(), command, expires_at);
        Some(self.last_command)
    }

    /// Returns the leader's committed batches from an offset on, and its high watermark.
    pub fn fetch(&self, from: Offset) -> Option<(Vec<DecodedBatch<VersionedRecord>>, Offset)> {
        let leader = self.quorum.leader()?;
        let batches = self.quorum.committed_batches(leader, from).into_iter().map(Into::into);
        Some((batches.collect(), self.quorum.high_watermark(leader)))
    }

    pub fn crash_leader(&mut self) -> anyhow::Result<()> {
        let leader = self.quorum.leader().context("there is no leader")?;
        self.quorum.crash(leader);
        self.engines.remove(&leader);
        Ok(())
    }

    pub fn run_until(&mut self, end: MonoTime) {
        while self.quorum.now() < end {
            let deadlines = self.engines.values().filter_map(RaftEngine::deadline);
            self.quorum.step(deadlines.chain([end]).min());
            self.run_engines();
        }
    }

    fn run_engines(&mut self) {
        let now = self.quorum.now();
        let wall_time = WallTime(now.since(MonoTime::ZERO).as_millis() as i64);

        for (&node, engine) in &mut self.engines {
            // 1. The engine learns who leads, and what is committed.
            while let Some(output) = self.quorum.poll(node) {
                engine.on_raft_output(&output);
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
                        self.responses.insert(id, result);
                    }
                    // In real time, give each job a thread of its own.
                    EngineOutput::Job(job) => job.run(),
                    EngineOutput::Active { .. } => println!("  controller {node} is active"),
                    EngineOutput::Error(error) => eprintln!("  controller {node}: {error}"),
                    EngineOutput::Inactive { .. } | EngineOutput::Stable { .. } => {}
                }
            }
        }
    }
}
