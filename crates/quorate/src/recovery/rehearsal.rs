//! Recovers a controller in memory, to test the sources.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_controller::manager::{Manager, Tx};
use quorate_controller::{ApiError, Plugins};
use quorate_kafka_node::events::KafkaEvent;
use quorate_kafka_node::recovery::recovered_snapshot;
use quorate_metadata::MetadataImage;
use quorate_node::quorum::KRAFT_VERSIONS;
use quorate_node::recovery::{LogContinuation, write_directory};
use quorate_runtime::{Clock, Sockets, StartError, os_seeded_rng};
use quorate_storage::MetaProperties;
use quorate_storage::vfs::MemVfs;
use quorate_types::{DirectoryId, Endpoint, NodeId, Voter, VoterSet};

use crate::ControllerSpec;

/// How long the controller of a rehearsal may take to load the metadata and to commit.
const REHEARSAL_TIMEOUT: Duration = Duration::from_secs(300);

/// Recovers a controller in memory, and runs it until it has committed. Returns its metadata.
/// `image` and `replaced` are those of the sources that the plan names.
///
/// The controller opens no file and no socket, so it cannot disturb a running cluster. The call
/// blocks.
///
/// # Errors
/// If the recovery cannot be written, or the controller does not become active.
pub(super) fn rehearse(
    plan: &LogContinuation,
    image: &MetadataImage,
    replaced: Option<&MetadataImage>,
) -> Result<MetadataImage, StartError> {
    let spec = recover_in_memory(plan, image, replaced)?;

    // The controller has no sockets, so nothing has to drive this runtime.
    let tokio = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (sender, committed) = crossbeam_channel::bounded(1);
    let start = plan.point.start.offset;
    let spec = spec.with_event_handler(move |event| {
        if let KafkaEvent::Published(metadata) = event
            && metadata.end > start
        {
            let _ = sender.try_send(metadata.image.clone());
        }
    });
    let sockets = Sockets { listeners: Vec::new(), outbound_tls: None };
    let (controller, _) = spec.start_on_sockets(sockets, tokio.handle(), Clock::new())?;

    let image = committed.recv_timeout(REHEARSAL_TIMEOUT);
    let stopped = controller.shutdown_blocking();
    tokio.shutdown_background();
    stopped?;
    image.map_err(|_| StartError::other("the recovered controller has committed nothing"))
}

fn recover_in_memory(
    plan: &LogContinuation,
    image: &MetadataImage,
    replaced: Option<&MetadataImage>,
) -> Result<ControllerSpec, StartError> {
    let node = NodeId(1);
    let path = Path::new("/rehearsal");
    let directory = Some(DirectoryId(os_seeded_rng().uuid()));
    let endpoint =
        Endpoint { name: "CONTROLLER".into(), host: "rehearsal.invalid".into(), port: 1 };
    let mut spec = ControllerSpec::formatted(node, "rehearsal", path, endpoint.clone());
    spec.vfs = Arc::new(MemVfs::new());
    let level = image.program_level().max(replaced.map_or(1, MetadataImage::program_level));
    spec.config.plugins = Plugins::default().with_program_levels(1..=level);

    // Nobody can reach this controller, so the listeners of the registered brokers do not matter.
    spec.has_open_access = true;
    if image.has_manager() || replaced.is_some_and(MetadataImage::has_manager) {
        spec.config.plugins = spec.config.plugins.with_manager(IdleManager);
    }

    let voter = Voter { directory, endpoints: vec![endpoint], kraft_versions: KRAFT_VERSIONS };
    let voters = VoterSet::default().with_voter(node, voter);
    let mut content =
        recovered_snapshot(plan, image, replaced, Some(voters)).map_err(StartError::other)?;
    let meta =
        MetaProperties { cluster_id: Some(spec.cluster_id.clone()), node: Some(node), directory };
    write_directory(&*spec.vfs, path, &meta, plan.point.start, &mut *content, plan.time, &mut drop)
        .map_err(StartError::other)?;
    Ok(spec)
}

/// A controller does not start with tables unless it has a manager or allows shards. A manager
/// serves for both, and no request reaches this one.
struct IdleManager;

impl Manager for IdleManager {
    type Request = ();
    type Response = ();

    fn handle(&self, _: &mut Tx<'_>, (): ()) -> Result<(), ApiError> {
        Ok(())
    }
}
