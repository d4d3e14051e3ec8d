//! Finalizes the level of a user's program, `quorate.program.version`. [`ProgramLevels`] has the
//! rules.

use quorate_metadata::{Features, MetadataImage, NodeFeatures, ProgramLevels};
use quorate_types::NodeId;

use super::FeatureSupportError;
use crate::{ControllerConfig, QuorumController};

/// The largest number of nodes that a refusal names.
const MAX_NAMED_NODES: usize = 20;

/// The registered nodes without the `retired` controllers.
pub fn nodes_in_service<'a>(
    image: &'a MetadataImage,
    retired: &[NodeId],
) -> impl Iterator<Item = NodeFeatures<'a>> {
    image.node_features().filter(|node| node.role != "controller" || !retired.contains(&node.id))
}

/// The first level of a new cluster: the highest that all its nodes support.
pub(super) fn first_program_level(
    config: &ControllerConfig,
    image: &MetadataImage,
    retired: &[NodeId],
) -> i16 {
    let maxima = nodes_in_service(image, retired).map(|node| node.range(Features::PROGRAM).max);
    maxima.fold(config.program_levels().range().max, i16::min).max(1)
}

/// Checks that all registered nodes support the level, and that each of the `voters` has
/// registered.
///
/// Fenced workers count too, because a fenced worker may still run and write. The `retired`
/// controllers do not count: they write nothing, and stop at the new level if they return.
pub(super) fn check_program_support(
    controller: &QuorumController,
    image: &MetadataImage,
    voters: &[NodeId],
    retired: &[NodeId],
    level: i16,
) -> Result<(), FeatureSupportError> {
    // The registration of this controller may stem from its previous process.
    let own = controller.config().program_levels();
    let mut nodes = Vec::new();
    if !own.range().contains(level) {
        nodes.push(format!("controller {} supports {own}", controller.node_id));
    }

    let mut others = nodes_in_service(image, retired)
        .filter(|node| (node.role, node.id) != ("controller", controller.node_id))
        .filter(|node| !node.range(Features::PROGRAM).contains(level));
    for node in others.by_ref().take(MAX_NAMED_NODES) {
        nodes.push(format!("{node} supports {}", ProgramLevels::of(node.ranges)));
    }
    match others.count() {
        0 => {}
        count => nodes.push(format!("and there are {count} more")),
    }
    if !nodes.is_empty() {
        return Err(FeatureSupportError::UnsupportedProgramLevel { level, nodes });
    }

    let is_unregistered =
        |id: &&NodeId| **id != controller.node_id && image.controller(**id).is_none();
    match voters.iter().find(is_unregistered) {
        Some(id) => Err(FeatureSupportError::UnregisteredVoter(*id)),
        None => Ok(()),
    }
}
