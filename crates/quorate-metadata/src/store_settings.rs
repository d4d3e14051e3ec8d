//! Which of Kafka's settings a store obeys.
//!
//! The nodes, the controller and `health` must agree on that, so all ask here. A setting that would
//! reach only stores is either obeyed or refused.
//!
//! Version 0.2 accepted `retention.ms` and `max.message.bytes`, and ignored them. An upgrade must
//! neither delete nor refuse entries, so each of the two counts only with a *confirmation*: a
//! second key with the same value, which the controller writes when somebody sets the first key.

use std::fmt;
use std::time::Duration;

use quorate_config::{
    MIN_INSYNC_REPLICAS, Scope, UNCLEAN_LEADER_ELECTION, config_key, config_keys, java,
};
use quorate_types::{NodeId, Offset, Uuid};

use crate::watermarks::has_watermarks;
use crate::{ConfigKind, ConfigResource, ConfigValues, MetadataImage};

/// The label under which a node of a store advertises its address for the other nodes.
pub const PEERS_LABEL: &str = "quorate.store.peers";

/// The size of the largest write: 4 MiB.
pub const MAX_ENTRY_BYTES: usize = 4 << 20;

const CLEANUP_POLICY: &str = "cleanup.policy";
const MAX_MESSAGE_BYTES: &str = "max.message.bytes";

/// The key of a topic's retention by size.
pub const RETENTION_BYTES: &str = "retention.bytes";

/// The key of a topic's retention by time.
pub const RETENTION_MS: &str = "retention.ms";

/// While the cluster has this key with any value but `false`, no store trims its logs.
pub const TRIMMING_PAUSED_CONFIG: &str = "quorate.store.trimming.paused";

/// The differences between replies that an operator accepts for a topic, each as `INDEX@OFFSET`,
/// with slashes between them. A difference that arises later has another offset, and stops again.
pub const ACCEPTED_DIFFERENCES_CONFIG: &str = "quorate.store.accepted.differences";

/// The [`RestoreMark`] of a topic, as `loading:BACKUP` or `copying:BACKUP`.
pub const RESTORE_CONFIG: &str = "quorate.store.restore";

/// The replicas that the partitions of a marked topic get back, and its old retention, such as
/// `11,12,13/12,13,11;retention.ms=60000`.
pub const RESTORED_REPLICAS_CONFIG: &str = "quorate.store.restore.replicas";

/// The limit of [`RESTORED_REPLICAS_CONFIG`].
pub const MAX_RESTORED_REPLICAS_BYTES: usize = 30_000;

/// The keys that hold wherever they are set. A store syncs each entry, which meets any `flush.*`.
const OBEYED_EVERYWHERE: [&str; 3] = [MIN_INSYNC_REPLICAS, "flush.messages", "flush.ms"];

/// What the nodes take from the configuration of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreSettings {
    /// The bytes that each replica keeps at least. `None` keeps everything.
    pub retention_bytes: Option<u64>,
    /// The age at which an entry expires. `None` keeps everything.
    pub retention_time: Option<Duration>,
    /// Whether the topic asks in Kafka's words that no entry expires by its age. A state then keeps
    /// the commands before its checkpoint too.
    pub keeps_old_entries: bool,
    /// The size of the largest write.
    pub max_entry_bytes: usize,
}

impl StoreSettings {
    /// Reads a topic's own values. A store inherits none of these settings.
    pub fn of_topic(configs: &ConfigValues) -> StoreSettings {
        let number = |key| {
            let value = configs.get(key).filter(|_| !lacks_confirmation(configs, key))?;
            u64::try_from(java::parse_long(value)?).ok()
        };
        let policy = configs.get(CLEANUP_POLICY);
        let deletes = policy.is_none_or(|policy| java::split_list(policy).contains(&"delete"));

        let max_entry_bytes = number(MAX_MESSAGE_BYTES).unwrap_or(u64::MAX);
        StoreSettings {
            retention_bytes: number(RETENTION_BYTES).filter(|_| deletes),
            retention_time: number(RETENTION_MS).filter(|_| deletes).map(Duration::from_millis),
            keeps_old_entries: !deletes
                || configs.get(RETENTION_MS).and_then(java::parse_long).is_some_and(|ms| ms < 0),
            max_entry_bytes: max_entry_bytes.min(MAX_ENTRY_BYTES as u64) as usize,
        }
    }
}

/// Says that a restore is filling a topic, which has no clients meanwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestoreMark {
    /// The id of the backup.
    pub backup: Uuid,
    /// Whether the nodes accept the backup's data. Afterwards they copy it to the other replicas.
    pub is_loading: bool,
}

impl RestoreMark {
    /// A value that no restore has written still keeps the clients out.
    pub fn of_topic(configs: &ConfigValues) -> Option<RestoreMark> {
        let (phase, backup) = configs.get(RESTORE_CONFIG)?.split_once(':').unwrap_or_default();
        Some(RestoreMark {
            backup: backup.parse().unwrap_or_default(),
            is_loading: phase == "loading",
        })
    }
}

impl fmt::Display for RestoreMark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", if self.is_loading { "loading" } else { "copying" }, self.backup)
    }
}

/// Whether the topic with this name has a [`RestoreMark`].
pub fn is_being_restored(image: &MetadataImage, topic: &str) -> bool {
    image.configs().topic_config(topic, RESTORE_CONFIG).is_some()
}

/// The settings of a topic that have an effect, and would mean the same for another topic.
pub fn portable_settings(configs: &ConfigValues) -> impl Iterator<Item = (&str, &str)> {
    configs.iter().filter(|(name, value)| {
        // An unconfirmed value would be confirmed in the other topic. A throttle names nodes.
        let is_ignored = lacks_confirmation(configs, name) && !value.trim().starts_with('-');
        let is_local = name.starts_with("quorate.store.") || name.ends_with(".throttled.replicas");
        !is_ignored && !is_local && is_obeyed(&ConfigResource::topic(""), name, value)
    })
}

/// The offsets that [`ACCEPTED_DIFFERENCES_CONFIG`] has for the partition with this index.
pub fn accepted_differences(configs: &ConfigValues, index: i32) -> Vec<Offset> {
    let prefix = format!("{index}@");
    let items = configs.get(ACCEPTED_DIFFERENCES_CONFIG).into_iter().flat_map(|all| all.split('/'));
    items
        .filter_map(|item| Some(Offset(item.trim().strip_prefix(&prefix)?.parse().ok()?)))
        .collect()
}

/// Whether the stores must keep all entries, because a retention may be outdated.
pub fn is_trimming_paused(image: &MetadataImage) -> bool {
    let value = image.configs().cluster_config(TRIMMING_PAUSED_CONFIG);
    value.is_some_and(|value| !java::trim(value).eq_ignore_ascii_case("false"))
}

/// The key of the confirmation, if `key` needs one.
pub fn confirmation_key(key: &str) -> Option<&'static str> {
    match key {
        RETENTION_MS => Some("quorate.store.retention.ms"),
        MAX_MESSAGE_BYTES => Some("quorate.store.max.message.bytes"),
        _ => None,
    }
}

/// Whether a topic's value has no effect until it is set again.
pub fn lacks_confirmation(configs: &ConfigValues, key: &str) -> bool {
    confirmation_key(key).is_some_and(|confirmation| configs.get(confirmation) != configs.get(key))
}

/// Whether a store keeps the promise of this setting of a topic or a node. A key that Kafka lacks,
/// such as a placer's, promises nothing about the data, and neither does a throttle.
pub fn is_obeyed(resource: &ConfigResource, name: &str, value: &str) -> bool {
    let kind = resource.kind;
    let key = match kind {
        ConfigKind::TOPIC => config_key(Scope::Topic, name),
        _ => config_keys(Scope::Topic)
            .iter()
            .find(|key| key.synonyms.iter().any(|synonym| synonym.name == name)),
    };
    let Some(key) = key else {
        return true;
    };

    let is_default = own_default(key.name).or(key.default) == Some(java::trim(value));
    match key.name {
        // The controller elects, and does not read the value of a node.
        UNCLEAN_LEADER_ELECTION => kind == ConfigKind::TOPIC || resource.name.is_empty(),
        // Without a topic's own value, a state keeps fewer commands than any default promises.
        RETENTION_MS => kind == ConfigKind::TOPIC,
        name if is_default || OBEYED_EVERYWHERE.contains(&name) => true,
        _ if kind != ConfigKind::TOPIC => false,
        RETENTION_BYTES => true,
        CLEANUP_POLICY => !java::split_list(value).contains(&"compact"),
        MAX_MESSAGE_BYTES => java::parse_long(value) <= Some(MAX_ENTRY_BYTES as i64),
        name => name.ends_with(".throttled.replicas"),
    }
}

/// Explains the refusal of a setting that is not [obeyed](is_obeyed).
pub fn describe_refusal(name: &str) -> String {
    format!(
        "A store would ignore {name}. It obeys {MIN_INSYNC_REPLICAS}, the {UNCLEAN_LEADER_ELECTION} \
         of a topic or the cluster, and a topic's own {RETENTION_MS}, {RETENTION_BYTES} and \
         {MAX_MESSAGE_BYTES} up to {MAX_ENTRY_BYTES}. It compacts nothing."
    )
}

/// The value for a store's topic that does not set the key, unless that value is inherited.
pub fn own_default(key: &str) -> Option<&'static str> {
    match key {
        RETENTION_BYTES => Some("-1"),
        MAX_MESSAGE_BYTES => Some("4194304"),
        CLEANUP_POLICY => Some("delete"),
        _ => None,
    }
}

/// Whether a store's topic that does not set the key uses the value of its node or its cluster.
pub fn is_inherited(key: &str) -> bool {
    [MIN_INSYNC_REPLICAS, UNCLEAN_LEADER_ELECTION].contains(&key)
        || config_key(Scope::Topic, key).is_none()
}

/// Whether the registered nodes among these are all nodes of a store, and there is one.
pub fn are_stores(image: &MetadataImage, nodes: impl IntoIterator<Item = NodeId>) -> bool {
    let is_store = |id| {
        has_watermarks(image, id) || image.broker_settings(id).labels.contains_key(PEERS_LABEL)
    };
    let mut registered = nodes.into_iter().filter(|id| image.broker(*id).is_some()).peekable();
    registered.peek().is_some() && registered.all(is_store)
}

/// Whether only stores receive the configuration of this topic or node, or of the cluster. The
/// first partition stands for its topic.
pub fn reaches_only_stores(image: &MetadataImage, resource: &ConfigResource) -> bool {
    match resource.kind {
        ConfigKind::TOPIC => {
            let first = image.topics().by_name(&resource.name).and_then(|topic| topic.partition(0));
            first.is_some_and(|first| are_stores(image, first.replicas.iter().copied()))
        }
        ConfigKind::BROKER if resource.name.is_empty() => {
            are_stores(image, image.data_brokers().map(|broker| broker.id))
        }
        ConfigKind::BROKER => are_stores(image, resource.name.parse().map(NodeId)),
        _ => false,
    }
}
