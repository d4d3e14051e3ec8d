//! Finalizes the level of a user's program, `quorate.program.version`. [`ProgramLevels`] has the
//! rules.

use quorate_metadata::{Features, MetadataImage, NodeFeatures, ProgramLevels};
use quorate_types::NodeId;

use super::FeatureSupportError;
use crate::{ControllerConfig, QuorumController};

/// The largest number of nodes that a refusal names.
const MAX_NAMED_NODES: usize = 20;

/// The registered nodes that must support a new level of quorate's own features: all brokers and
/// workers, and the controllers among the `voters`.
///
/// The registration of a removed controller stays in the metadata, and would block every later
/// upgrade. Leaving it out is safe, because the quorum does not depend on an observer, and an
/// observer stops at a level that it does not support. An observer that is about to become a voter
/// stops too, as does any controller that joins later with an old version.
pub fn nodes_in_service<'a>(
    image: &'a MetadataImage,
    voters: &[NodeId],
) -> impl Iterator<Item = NodeFeatures<'a>> {
    image.node_features().filter(|node| node.role != "controller" || voters.contains(&node.id))
}

/// The first level of a new cluster: the highest that all its nodes support.
///
/// The topics of a store do not wait for that level. If there is one, its program may still need a
/// rollback, so the first level is the lowest that all nodes support.
pub(super) fn first_program_level(
    config: &ControllerConfig,
    image: &MetadataImage,
    voters: &[NodeId],
) -> i16 {
    let own = config.program_levels().range();
    let ranges = nodes_in_service(image, voters).map(|node| node.range(Features::PROGRAM));
    if config.supports_tables() || image.topics().is_empty() {
        ranges.map(|range| range.max).fold(own.max, i16::min).max(1)
    } else {
        ranges.map(|range| range.min).fold(own.min, i16::max)
    }
}

/// Checks that all [nodes in service](nodes_in_service) support the level, and that each of the
/// `voters` has registered.
///
/// Fenced workers count too, because a fenced worker may still run and write.
pub(super) fn check_program_support(
    controller: &QuorumController,
    image: &MetadataImage,
    voters: &[NodeId],
    level: i16,
) -> Result<(), FeatureSupportError> {
    // The registration of this controller may stem from its previous process.
    let own = controller.config().program_levels();
    let mut nodes = Vec::new();
    if !own.range().contains(level) {
        nodes.push(format!("controller {} supports {own}", controller.node_id));
    }

    let mut others = nodes_in_service(image, voters)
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
