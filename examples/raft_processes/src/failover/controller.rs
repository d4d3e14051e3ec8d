//! The process of a controller: a `RaftEngine` runs `QuorumController` on a voting Raft.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;
use quorate_controller::{ControllerCommand, ControllerConfig, QuorumController, failure_response};
use quorate_engine::{CommandId, EngineOutput, RaftEngine};
use quorate_metadata::{decode_snapshot, encode_snapshot};
use quorate_protocol::messages::Request;
use quorate_protocol::records::VersionedRecord;
use quorate_raft::CommittedData;
use quorate_types::{IncarnationId, WallTime};
use tokio::time::Instant;

use crate::raft_node::{RECORDS_PER_SNAPSHOT, RaftNode, RunArgs, new_rng};
use crate::transport::{MAX_MESSAGE_BYTES, Responder};

const REGISTRATION_INTERVAL: Duration = Duration::from_millis(500);

struct Controller {
    node: RaftNode,
    engine: RaftEngine<QuorumController>,
    last_command: CommandId,
    pending: BTreeMap<CommandId, (Request, Responder)>,
}

/// Runs until the process is killed, or the node must stop.
pub async fn run(args: &RunArgs, config: ControllerConfig) -> Result<()> {
    let started_at = Instant::now();
    let handler =
        QuorumController::new(&args.cluster_id, config).with_clock(move || started_at.elapsed());
    let mut controller = Controller {
        node: RaftNode::start(args, true).await?,
        engine: RaftEngine::new(handler, new_rng()?, Default::default()),
        last_command: CommandId(0),
        pending: BTreeMap::new(),
    };

    let incarnation = IncarnationId(new_rng()?.uuid());
    let mut registrations = tokio::time::interval(REGISTRATION_INTERVAL);
    loop {
        controller.follow_log()?;
        controller.run_engine()?;

        tokio::select! {
            _ = registrations.tick() => controller.register(incarnation)?,
            request = controller.node.wait(controller.engine.deadline()) => {
                if let Some((bytes, responder)) = request? {
                    controller.submit(&bytes, responder);
                }
            }
        }
    }
}

impl Controller {
    /// A standby applies what is committed, so that it can take over at once.
    fn follow_log(&mut self) -> Result<()> {
        let Controller { node, engine, .. } = self;
        node.run_outputs(|output| engine.on_raft_output(output))?;

        while let Some(offsets) = engine.unapplied_offsets()
            && let Some(committed) = node.stored.read_committed(offsets.start)?
        {
            match committed {
                CommittedData::Snapshot { id, data } => {
                    engine.install_snapshot(decode_snapshot(id, data)?.image, id)
                }
                CommittedData::Batch(batch) => {
                    let records = VersionedRecord::decode_all(&batch.payload)?;
                    engine.apply_committed(vec![batch.with_payload(records)]);
                }
            }
        }

        if let Some(snapshot) = engine.engine().snapshot()
            && snapshot.end.offset - node.stored.snapshot_end() >= RECORDS_PER_SNAPSHOT
        {
            node.stored.save_snapshot(snapshot.end, &encode_snapshot(&snapshot)?)?;
        }
        Ok(())
    }

    /// The active controller turns commands into records, and responds after their commit.
    fn run_engine(&mut self) -> Result<()> {
        let Controller { node, engine, pending, .. } = self;
        let wall_time = WallTime(UNIX_EPOCH.elapsed()?.as_millis().try_into()?);
        engine.process(node.now(), wall_time, node.stored.raft_mut(), |records| {
            let bytes = VersionedRecord::encode_all(records)
                .inspect_err(|error| tracing::error!("{error}"));
            bytes.ok().filter(|bytes| bytes.len() <= MAX_MESSAGE_BYTES / 2)
        });
        node.run_outputs(|output| engine.on_raft_output(output))?;

        while let Some(output) = engine.poll() {
            match output {
                EngineOutput::Response { id, result } => {
                    let Some((request, responder)) = pending.remove(&id) else { continue };
                    let leader = node.stored.raft().leader();
                    let response =
                        result.map_or_else(|error| failure_response(&request, error, leader), Some);
                    match response.map(|response| response.encode_with_key()) {
                        Some(Ok(bytes)) => responder.send(bytes),
                        other => tracing::warn!("no response to {}: {other:?}", request.key()),
                    }
                }
                EngineOutput::Job(job) => drop(tokio::task::spawn_blocking(|| job.run())),
                EngineOutput::Error(error) if error.is_fatal() => return Err(error.into()),
                EngineOutput::Error(error) => tracing::error!("{error}"),
                EngineOutput::Active { epoch } => tracing::info!("active in epoch {epoch}"),
                EngineOutput::Inactive { .. } | EngineOutput::Stable { .. } => {}
            }
        }
        Ok(())
    }

    fn submit(&mut self, bytes: &[u8], responder: Responder) {
        let request = match Request::decode_with_key(bytes) {
            Ok(request) => request,
            Err(error) => return tracing::info!("a malformed request: {error}"),
        };
        let mut command = ControllerCommand::new(request.clone(), self.node.now());
        command.context.kraft_version = self.node.stored.raft().kraft_version();
        let expires_at = command.expires_at();

        self.last_command.0 += 1;
        self.pending.insert(self.last_command, (request, responder));
        self.engine.submit(self.last_command, command.priority(), command, expires_at);
    }

    /// Announces the supported levels, until the metadata shows that the leader has received them.
    fn register(&self, incarnation: IncarnationId) -> Result<()> {
        let id = self.node.stored.raft().id();
        let engine = self.engine.engine();
        if engine.state().controller(id).is_none_or(|known| known.incarnation != incarnation) {
            let request = Request::from(engine.controller().registration(id, incarnation));
            tokio::spawn(self.node.call_leader(request.encode_with_key()?, REGISTRATION_INTERVAL));
        }
        Ok(())
    }
}
