//! Reads the two settings that decide whether acknowledged records are safe.
//!
//! Controllers, brokers, `health` and the commands must agree on them, so all read them here. The
//! first valid value counts: the topic's, the node's, the cluster's, the node's static setting.

use std::collections::BTreeMap;

use quorate_config::{MIN_INSYNC_REPLICAS, UNCLEAN_LEADER_ELECTION, java};
use quorate_types::NodeId;

use crate::{ConfigKind, ConfigResource, Configs, MetadataImage};

/// The durability settings as one node sees them, or as they are stored.
#[derive(Debug, Clone, Copy)]
pub struct Durability<'a> {
    configs: &'a Configs,
    node: Option<NodeId>,
    static_configs: Option<&'a BTreeMap<String, String>>,
}

impl<'a> Durability<'a> {
    /// Reads only the values of topics and of the cluster.
    pub fn new(image: &'a MetadataImage) -> Durability<'a> {
        Durability { configs: image.configs(), node: None, static_configs: None }
    }

    /// Also reads the values that the metadata has for this node.
    pub fn of_node(self, node: NodeId) -> Durability<'a> {
        Durability { node: Some(node), ..self }
    }

    /// Also reads a node's properties file.
    pub fn with_static_configs(self, configs: &'a BTreeMap<String, String>) -> Durability<'a> {
        Durability { static_configs: Some(configs), ..self }
    }

    /// `min.insync.replicas` of a topic, or without one that of the topics that set none. `None` if
    /// nothing sets it; Kafka's default is 1.
    pub fn min_isr(self, topic: Option<&str>) -> Option<usize> {
        self.values(topic, MIN_INSYNC_REPLICAS).find_map(parse_min_isr)
    }

    /// `min.insync.replicas`, if the topic itself sets it.
    pub fn own_min_isr(self, topic: &str) -> Option<usize> {
        self.configs.topic_config(topic, MIN_INSYNC_REPLICAS).and_then(parse_min_isr)
    }

    /// `unclean.leader.election.enable`: whether a replica that may lack acknowledged records can
    /// become leader.
    pub fn allows_unclean_election(self, topic: &str) -> bool {
        let mut values = self.values(Some(topic), UNCLEAN_LEADER_ELECTION);
        let first = values.find(|value| java::parse_boolean(value).is_some());

        // Kafka accepts blanks beside `true`, but its controller then reads the value as false.
        first.is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    fn values(self, topic: Option<&str>, key: &'static str) -> impl Iterator<Item = &'a str> {
        let of_topic = topic.and_then(|topic| self.configs.topic_config(topic, key));
        let of_node = self.node.into_iter().filter_map(move |node| {
            self.configs.get(&ConfigResource::new(ConfigKind::BROKER, node.to_string()), key)
        });
        let of_file = self.static_configs.and_then(|configs| configs.get(key)).map(String::as_str);
        of_topic.into_iter().chain(of_node).chain(self.configs.cluster_config(key)).chain(of_file)
    }
}

/// A value of `min.insync.replicas`, unless Kafka's validator would refuse it.
pub fn parse_min_isr(value: &str) -> Option<usize> {
    java::parse_int(value)?.try_into().ok().filter(|count| *count >= 1)
}
