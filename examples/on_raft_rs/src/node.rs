//! One controller: a node of raft-rs, and the engine that it drives.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::mem;

use anyhow::{Context, bail, ensure};
use quorate_controller::{ControllerCommand, QuorumController, failure_response};
use quorate_engine::{CommandId, DecodedBatch, Engine, EngineConfig, EngineOutput};
use quorate_metadata::{decode_snapshot, encode_snapshot};
use quorate_protocol::messages::{Request, Response};
use quorate_protocol::records::VersionedRecord;
use quorate_types::{Epoch, IncarnationId, MonoTime, Offset, OffsetAndEpoch, Rng, WallTime};
use raft::prelude::{Config, Entry, Message, RawNode};
use raft::storage::MemStorage;

use crate::log::{self, RaftRsLog};
use crate::search;

/// Everything that survives a crash.
#[derive(Clone)]
pub struct Disk {
    log: MemStorage,
    snapshot: Option<Snapshot>,
}

#[derive(Clone)]
struct Snapshot {
    /// The last entry in the snapshot, by the numbering of raft-rs.
    index: u64,
    id: OffsetAndEpoch,
    /// The image, in the format of Kafka's snapshot files.
    bytes: Vec<u8>,
}

impl Disk {
    pub fn new(voters: &[u64]) -> Disk {
        Disk { log: MemStorage::new_with_conf_state((voters.to_vec(), vec![])), snapshot: None }
    }
}

pub struct Node {
    pub disk: Disk,
    pub log: RaftRsLog,
    pub engine: Engine<QuorumController>,
    /// The batches that were committed since the start of this process, for brokers to fetch.
    pub committed: Vec<DecodedBatch<VersionedRecord>>,
    pub high_watermark: Offset,
    leader_epoch: Option<Epoch>,
    incarnation: IncarnationId,
    /// The requests that wait in the engine, for the response to a command that fails.
    submitted: BTreeMap<CommandId, Request>,
    pub responses: Vec<(CommandId, Response)>,
}

impl Node {
    pub fn start(id: u64, disk: Disk, seed: u64) -> anyhow::Result<Node> {
        let mut engine = Engine::new(
            QuorumController::new(search::CLUSTER_ID, search::config()),
            Rng::new(seed),
            EngineConfig::default(),
        );
        let mut config = Config { check_quorum: true, pre_vote: true, ..Config::new(id) };

        if let Some(snapshot) = &disk.snapshot {
            engine.install_snapshot(
                decode_snapshot(snapshot.id, &snapshot.bytes)?.image,
                snapshot.id,
                WallTime(0),
            );
            config.applied = snapshot.index;
        }

        let logger = slog::Logger::root(slog::Discard, slog::o!());
        Ok(Node {
            log: RaftRsLog::new(RawNode::new(&config, disk.log.clone(), &logger)?),
            disk,
            committed: Vec::new(),
            high_watermark: engine.stable_end(),
            engine,
            leader_epoch: None,
            incarnation: IncarnationId(Rng::new(RandomState::new().hash_one(id)).uuid()),
            submitted: BTreeMap::new(),
            responses: Vec::new(),
        })
    }

    /// Writes a snapshot, and deletes the entries before it.
    pub fn write_snapshot(&mut self) -> anyhow::Result<()> {
        let state = self.engine.snapshot().context("a transaction is open")?;
        let id = state.end;
        let bytes = encode_snapshot(&state)?;

        let index = self.log.node.raft.raft_log.applied;
        self.disk.snapshot = Some(Snapshot { index, id, bytes });
        Ok(self.disk.log.wl().compact(index)?)
    }

    /// The registration of this process, unless the metadata already contains it.
    pub fn missing_registration(&self) -> Option<Request> {
        let id = log::node_id(self.log.node.raft.id);
        let registered = self.engine.state().controller(id);
        if registered.is_some_and(|registered| registered.incarnation == self.incarnation) {
            return None;
        }
        Some(self.engine.controller().registration(id, self.incarnation).into())
    }

    pub fn submit(&mut self, id: CommandId, command: ControllerCommand) {
        self.submitted.insert(id, command.request.clone());
        let expires_at = command.expires_at();
        self.engine.submit(id, command.priority(), command, expires_at);
    }

    /// Does the work of raft-rs, and returns the messages to send.
    pub fn run_raft(&mut self) -> anyhow::Result<Vec<Message>> {
        // The engine must step down before it sees the commits of another leader.
        if mem::replace(&mut self.leader_epoch, self.log.leader_epoch()) != self.leader_epoch {
            self.engine.step_down();
        }

        let mut ready = self.log.node.ready();
        ensure!(ready.snapshot().is_empty(), "the MemStorage of raft-rs cannot send an image");
        self.disk.log.wl().append(ready.entries())?;
        if let Some(state) = ready.hs() {
            self.disk.log.wl().set_hardstate(state.clone());
        }
        for read in ready.take_read_states() {
            self.engine.on_read_confirmed(u64::from_be_bytes(read.request_ctx[..].try_into()?));
        }
        let mut messages = [ready.take_messages(), ready.take_persisted_messages()].concat();
        self.apply(ready.take_committed_entries())?;

        let mut rest = self.log.node.advance(ready);
        if let Some(commit) = rest.commit_index() {
            self.disk.log.wl().mut_hard_state().commit = commit;
        }
        messages.extend(rest.take_messages());
        self.apply(rest.take_committed_entries())?;
        self.log.node.advance_apply();
        Ok(messages)
    }

    pub fn run_engine(&mut self, now: MonoTime) -> anyhow::Result<()> {
        self.engine.process(now, WallTime(0), &mut self.log);

        while let Some(output) = self.engine.poll() {
            match output {
                EngineOutput::Response { id, result } => {
                    let request = self.submitted.remove(&id).context("no request")?;
                    let response = match result {
                        Ok(response) => response,
                        Err(error) => failure_response(&request, error, None)
                            .context("not a request for a controller")?,
                    };
                    self.responses.push((id, response));
                }
                // In real time, give each job a thread of its own.
                EngineOutput::Job(job) => job.run(),
                EngineOutput::Active { .. } => {
                    println!("  controller {} is active", self.log.node.raft.id)
                }
                EngineOutput::Error(error) => bail!(error),
                EngineOutput::Inactive { .. } | EngineOutput::Stable { .. } => {}
            }
        }
        Ok(())
    }

    fn apply(&mut self, entries: Vec<Entry>) -> anyhow::Result<()> {
        for entry in entries {
            let epoch = log::epoch_of(entry.term);
            if !entry.data.is_empty() {
                let batch = log::decode(&entry)?;
                self.high_watermark = batch.end;
                self.engine.update_high_watermark(batch.end);
                self.engine.apply_committed(std::slice::from_ref(&batch));
                self.committed.push(batch);
            } else if self.leader_epoch == Some(epoch) {
                // This is the first entry of this node's own term. All entries of earlier leaders
                // are applied now, so the next offset is known.
                self.log.proposed_end = self.high_watermark;
                self.engine.become_leader(epoch, self.high_watermark);
            }
        }
        Ok(())
    }
}
