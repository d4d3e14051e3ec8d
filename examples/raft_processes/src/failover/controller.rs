//! The process of a controller: a `RaftController` on a voting Raft.

use std::time::Duration;

use anyhow::Result;
use quorate_controller::{
    ControllerCommand, ControllerConfig, QuorumController, RaftController, RaftControllerConfig,
    RaftControllerOutput, RecoveryReport, recover_cluster,
};
use quorate_protocol::messages::Request;
use tokio::time::Instant;

use crate::raft_node::{
    RaftNode, RecoverArgs, RunArgs, create_storage, new_rng, raft_config, wall_time,
};
use crate::transport::{MAX_MESSAGE_BYTES, Responder};

/// This is tiny, so that a short run has snapshots. A real program keeps the default.
const MAX_BYTES_BETWEEN_SNAPSHOTS: u64 = 2_000;

/// A batch must fit into one message, together with Raft's own fields.
pub const MAX_BATCH_BYTES: usize = MAX_MESSAGE_BYTES / 2;

const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(1);

/// Where a response goes. It has the version of its request, because the caller may run an older
/// release that does not know the newest version.
struct Caller {
    responder: Responder,
    version: i16,
}

/// Runs until SIGTERM, or until the node must stop.
pub async fn run(args: &RunArgs, config: ControllerConfig) -> Result<()> {
    let mut node = RaftNode::start(args, true).await?;
    let mut controller = new_controller(&args.cluster_id, config)?;

    loop {
        // 1. Raft takes all waiting inputs. The controller learns who leads, and what is committed.
        node.run_raft(|output| controller.on_raft_output(output))?;

        // All waiting requests are submitted too, so that they share one sync.
        for (bytes, responder) in node.take_requests() {
            match Request::decode_with_key(&bytes) {
                Ok((request, version)) => {
                    let command =
                        ControllerCommand::new(request, node.now()).with_api_version(version);
                    controller.submit(command, Caller { responder, version });
                }
                Err(error) => responder.refuse(error),
            }
        }

        // 2. It applies committed records, handles requests, and writes snapshots.
        controller.process(node.now(), wall_time()?, &mut node.stored)?;

        // 3. Its outputs are executed.
        while let Some(output) = controller.poll() {
            execute(&node, output)?;
        }

        if node.has_stopped {
            return Ok(());
        }
        node.wait(controller.deadline()).await?;
    }
}

/// Formats the first controller of a new cluster with the metadata of the newest survivor.
pub fn recover(args: &RecoverArgs) -> Result<RecoveryReport> {
    let sources = &mut args.open_sources()?;
    let target = &mut create_storage(&args.node)?;
    Ok(recover_cluster(sources, target, &raft_config(&args.node), wall_time()?, &mut new_rng()?)?)
}

fn new_controller(cluster_id: &str, config: ControllerConfig) -> Result<RaftController<Caller>> {
    // With a clock, the controller logs a placer or manager that blocks the event loop.
    let started_at = Instant::now();
    let controller =
        QuorumController::new(cluster_id, config).with_clock(move || started_at.elapsed());

    let mut limits = RaftControllerConfig::default();
    limits.max_bytes_between_snapshots = MAX_BYTES_BETWEEN_SNAPSHOTS;
    limits.max_batch_bytes = MAX_BATCH_BYTES;
    Ok(RaftController::new(controller, limits, new_rng()?))
}

fn execute(node: &RaftNode, output: RaftControllerOutput<Caller>) -> Result<()> {
    match output {
        RaftControllerOutput::Response { reply_to: Caller { responder, version }, response } => {
            match response.map(|response| response.encode_with_key(version)) {
                Some(Ok(bytes)) => responder.send(bytes.into()),
                Some(Err(error)) => responder.refuse(error),
                None => responder.refuse("a controller does not handle this API"),
            }
        }
        RaftControllerOutput::SendToLeader { request, .. } => {
            let bytes = request.encode_with_key(request.key().latest_version())?;
            tokio::spawn(node.call_leader(bytes.into(), REGISTRATION_TIMEOUT));
        }
        RaftControllerOutput::Job(job) => drop(tokio::task::spawn_blocking(|| job.run())),

        RaftControllerOutput::Active { epoch } => tracing::info!("active in epoch {epoch}"),
        RaftControllerOutput::Inactive { epoch } => tracing::info!("a standby after epoch {epoch}"),
        RaftControllerOutput::Error(error) => tracing::error!("{error}"),
    }
    Ok(())
}
