//! Predicts which worker would take a shard over, for callers that only have an image: `quorate
//! health --without`, `brokers drain` and `demote`.

use std::collections::BTreeMap;

use quorate_metadata::shards::ShardPhase;
use quorate_metadata::{MetadataImage, Topic};
use quorate_placement::TopicDescriber;
use quorate_types::{NodeId, Rng};

use crate::configuration::TopicConfigResolver;
use crate::partitions::topic_to_place::TopicToPlace;
use crate::shards::{ChosenOwner, NoOwner, OwnerCandidates, ShardToPlace};
use crate::{Plugins, QuorumController};

/// Asks the [`OwnerCandidates`] of an image as the controller does.
#[derive(Debug)]
pub struct SuccessorSearch {
    candidates: OwnerCandidates,
    plugins: Plugins,
    node: NodeId,
    static_configs: BTreeMap<String, String>,
}

impl SuccessorSearch {
    /// A search with the placer of these plugins. Topics have no defaults from a controller's
    /// properties file.
    pub fn new(candidates: OwnerCandidates, plugins: Plugins) -> SuccessorSearch {
        SuccessorSearch { candidates, plugins, node: NodeId(-1), static_configs: BTreeMap::new() }
    }

    /// A search with the placer and the defaults of a controller.
    pub fn in_controller(
        candidates: OwnerCandidates,
        controller: &QuorumController,
    ) -> SuccessorSearch {
        SuccessorSearch {
            node: controller.node_id,
            static_configs: controller.config().static_configs.clone(),
            ..SuccessorSearch::new(candidates, controller.config().plugins.clone())
        }
    }

    /// One of the best workers for a shard of `topic` in `image`, other than its owner. The shard
    /// counts against that worker's limit in later calls, so ask once for each shard.
    ///
    /// # Errors
    /// If no other worker may own the shard.
    pub fn find(
        &mut self,
        image: &MetadataImage,
        topic: Topic<'_>,
        index: i32,
    ) -> Result<ChosenOwner, NoOwner> {
        let described =
            describe_topic(image, topic.name(), &self.plugins, self.node, &self.static_configs);
        let shard = ShardToPlace {
            placer: self.plugins.placer(),
            topic: &described,
            index,
            failed_on: &[],
        };

        // The target of a move has reserved room for this very shard.
        let phase = topic.partition(index).as_ref().map(ShardPhase::of);
        if let Some(target) = phase.and_then(ShardPhase::target) {
            self.candidates.remove_shard(target);
        }

        let owner = phase.and_then(ShardPhase::owner);
        let successor = self.candidates.choose_successor(&mut Rng::new(0), shard, owner)?;
        self.candidates.add_shard(successor.worker);
        Ok(successor)
    }
}

/// A topic as the placer of `plugins` sees it on the controller `node`, whose properties file has
/// `static_configs`.
pub fn describe_topic<'a>(
    image: &'a MetadataImage,
    name: &'a str,
    plugins: &'a Plugins,
    node: NodeId,
    static_configs: &'a BTreeMap<String, String>,
) -> impl TopicDescriber + Copy {
    TopicToPlace::in_image(image, name, move |key, own| {
        let key = plugins.topic_config_keys().get(key)?;
        let resolver = TopicConfigResolver::new(image, node, static_configs);
        resolver.effective_config_with_own_value(key, own).value
    })
}
