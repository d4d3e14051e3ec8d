//! What a placer can look up about the topic that gets partitions.

use std::collections::BTreeMap;

use quorate_types::NodeId;

/// The topic that gets new partitions. A lookup costs the same in a small and in a large cluster,
/// and nothing is copied for placers that look nothing up.
pub trait TopicDescriber {
    /// The topic's name.
    fn name(&self) -> &str;

    /// The effective value of a topic configuration, such as `cleanup.policy`: the topic's own
    /// value or the default of the cluster. `None` if there is no such configuration.
    ///
    /// The value is the text that was set. As in Kafka, a boolean can have any case, and a boolean
    /// or a number can have spaces around it.
    fn config(&self, name: &str) -> Option<String>;

    /// The replicas of an existing partition, beginning with the preferred leader. During a
    /// reassignment, these are the new replicas. They may be on brokers that get no new replicas
    /// now. `None` if the partition does not exist.
    fn replicas(&self, partition: i32) -> Option<Vec<NodeId>>;
}

/// A topic in memory, for tests.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TopicDescription {
    /// The topic's name.
    pub name: String,
    /// The effective configurations by name.
    pub configs: BTreeMap<String, String>,
    /// The replicas of each existing partition.
    pub partitions: Vec<Vec<NodeId>>,
}

impl TopicDescription {
    /// A new topic without partitions and configurations.
    pub fn new(name: &str) -> TopicDescription {
        TopicDescription { name: name.to_owned(), ..TopicDescription::default() }
    }

    /// Sets a configuration.
    #[must_use]
    pub fn with_config(mut self, name: &str, value: &str) -> TopicDescription {
        self.configs.insert(name.to_owned(), value.to_owned());
        self
    }
}

impl TopicDescriber for TopicDescription {
    fn name(&self) -> &str {
        &self.name
    }

    fn config(&self, name: &str) -> Option<String> {
        self.configs.get(name).cloned()
    }

    fn replicas(&self, partition: i32) -> Option<Vec<NodeId>> {
        let index = usize::try_from(partition).ok()?;
        self.partitions.get(index).cloned()
    }
}
