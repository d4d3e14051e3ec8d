//! Who would take a shard over, for those who only have an image: `quorate health --without`, `brokers drain` and `demote`.

use std::collections::BTreeMap;

use quorate_controller::replication::ShardToPlace;
pub use quorate_controller::replication::{ChosenOwner, NoOwner, OwnerCandidates, WorkerRank};
use quorate_metadata::{MetadataImage, Topic};
use quorate_placement::TopicDescriber;
use quorate_types::{NodeId, Rng};

use crate::config::ControllerConfig;
use crate::configs::{TopicConfigKeys, TopicConfigResolver};
use crate::plugins::Plugins;

/// Asks the [`OwnerCandidates`] of an image as the controller does.
#[derive(Debug)]
pub struct SuccessorSearch {
    candidates: OwnerCandidates,
    plugins: Plugins,
    node: NodeId,
    static_configs: BTreeMap<String, String>,
}

impl SuccessorSearch {
    /// A search with the placer of these plugins. Topics have no defaults from a controller's properties file.
    pub fn new(candidates: OwnerCandidates, plugins: Plugins) -> SuccessorSearch {
        SuccessorSearch { candidates, plugins, node: NodeId(-1), static_configs: BTreeMap::new() }
    }

    /// A search with the placer and the defaults of a controller.
    pub fn in_controller(
        candidates: OwnerCandidates,
        config: &ControllerConfig,
    ) -> SuccessorSearch {
        SuccessorSearch {
            node: config.node_id,
            static_configs: config.static_configs.clone(),
            ..SuccessorSearch::new(candidates, config.plugins.clone())
        }
    }

    /// One of the best workers for a shard of `topic` in `image`, other than its owner.
    ///
    /// # Errors
    /// If no other worker may own the shard.
    pub fn find(
        &mut self,
        image: &MetadataImage,
        topic: Topic<'_>,
        index: i32,
    ) -> Result<ChosenOwner, NoOwner> {
        let resolver = TopicConfigResolver::new(image, self.node, &self.static_configs);
        let keys = self.plugins.topic_config_keys();
        let described = DescribedTopic { image, topic, keys, resolver: &resolver };
        let shard = ShardToPlace {
            placer: self.plugins.placer(),
            topic: &described,
            index,
            failed_on: &[],
        };

        let owner = topic.partition(index).and_then(|shard| shard.leader);
        self.candidates.choose_successor(&mut Rng::new(0), shard, owner)
    }
}

/// A topic as the placer's rules see it.
pub(crate) struct DescribedTopic<'a> {
    pub(crate) image: &'a MetadataImage,
    pub(crate) topic: Topic<'a>,
    pub(crate) keys: &'a TopicConfigKeys,
    pub(crate) resolver: &'a TopicConfigResolver<'a>,
}

impl TopicDescriber for DescribedTopic<'_> {
    fn name(&self) -> &str {
        self.topic.name()
    }

    fn config(&self, name: &str) -> Option<String> {
        let own = self.image.configs().topic_config(self.topic.name(), name);
        self.resolver.effective_config_with_own_value(self.keys.get(name)?, own).value
    }

    fn replicas(&self, partition: i32) -> Option<Vec<NodeId>> {
        let partition = self.topic.partition(partition)?;
        let stays = |node: &&NodeId| !partition.removing.contains(node);
        Some(partition.replicas.iter().filter(stays).copied().collect())
    }
}
