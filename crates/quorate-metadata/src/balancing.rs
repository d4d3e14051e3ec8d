//! The labels, weights and marks of brokers, and the settings of the balancer.
//!
//! All these values are dynamic configurations of brokers, so they are in the log and work with
//! Kafka's own brokers too. Set them with IncrementalAlterConfigs. Kafka's brokers describe unknown
//! keys as sensitive, so read the values from an image.
//!
//! The values that a broker or worker registers for itself are stored under separate keys, so that
//! they never replace an operator's values.
//!
//! A controller refuses invalid values. The readers here skip an invalid value that another
//! controller has accepted.
//!
//! Only IncrementalAlterConfigs deletes these values. The older AlterConfigs keeps them, or a tool
//! that writes back what it has read would end a drain.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use quorate_protocol::extensions::BrokerLabels;
use quorate_types::{Address, DirectoryId, DiskSpace, NodeId};

use crate::shards::WorkerInfo;
use crate::{ConfigKind, ConfigResource, MetadataImage, Partition};

/// The labels that an operator gives one broker, such as `zone=a,disk=ssd`.
pub const LABELS_CONFIG: &str = "quorate.labels";
/// The share of one broker, relative to the others.
pub const WEIGHT_CONFIG: &str = "quorate.weight";
/// The [`BrokerMark`] of one broker: `drain` or `demote`.
pub const MARK_CONFIG: &str = "quorate.mark";
/// The keys that operators set for one broker. These keys outlive the broker's registration, unless
/// an operator unregisters the broker.
pub(crate) const OPERATOR_CONFIGS: [&str; 3] = [LABELS_CONFIG, WEIGHT_CONFIG, MARK_CONFIG];

/// The labels in the last registration of a broker. The controller sets this key.
pub const REGISTERED_LABELS_CONFIG: &str = "quorate.registered.labels";
/// The weight in the last registration of a broker. The controller sets this key.
pub const REGISTERED_WEIGHT_CONFIG: &str = "quorate.registered.weight";
/// The [address](MetadataImage::advertised_address) in the last registration of a broker. The
/// controller sets this key.
pub const REGISTERED_ADDRESS_CONFIG: &str = "quorate.registered.address";
/// The time at which a worker with a random id was unregistered, in milliseconds since 1970. The
/// controller sets this key, and removes all keys of the worker a day later.
pub const UNREGISTERED_SINCE_CONFIG: &str = "quorate.unregistered.since.ms";

/// Marks a broker that the repair has [declared dead](MetadataImage::is_dead). The controller sets
/// this key. It outlives the registration for as long as the broker has replicas.
pub const DEAD_CONFIG: &str = "quorate.dead";

/// The ids of a broker's directories that are [out of space](MetadataImage::is_out_of_space),
/// separated by commas. The controller sets this key as the broker's heartbeats say.
pub const OUT_OF_SPACE_CONFIG: &str = "quorate.out.of.space";

/// The keys of one broker that are removed when an operator unregisters the broker.
pub const BROKER_CONFIGS: [&str; 7] = [
    LABELS_CONFIG,
    WEIGHT_CONFIG,
    MARK_CONFIG,
    REGISTERED_LABELS_CONFIG,
    REGISTERED_WEIGHT_CONFIG,
    REGISTERED_ADDRESS_CONFIG,
    UNREGISTERED_SINCE_CONFIG,
];

/// The keys of the [`BalancerSettings`] begin with this prefix. These keys are set for all brokers.
pub const BALANCER_CONFIG_PREFIX: &str = "quorate.balancer.";
/// The key of [`BalancerSettings::is_paused`].
pub const PAUSED_CONFIG: &str = "quorate.balancer.paused";
/// The key of [`BalancerSettings::replace_after`].
pub const REPLACE_AFTER_CONFIG: &str = "quorate.balancer.replace.after.ms";
/// The key of [`BalancerSettings::is_rebalancing`].
pub const REBALANCE_CONFIG: &str = "quorate.balancer.rebalance.enable";
/// The key of [`BalancerSettings::disk_reserve_percent`].
pub const DISK_RESERVE_CONFIG: &str = "quorate.balancer.disk.reserve.percent";

/// The valid values of [`BalancerSettings::replace_after`] and [`BalancerSettings::copy_timeout`].
pub const REPAIR_TIMES: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(86_400);

const MIN_DEFAULT_COPY_TIMEOUT: Duration = Duration::from_secs(300);

/// The weight of a broker without a configured weight.
pub const DEFAULT_WEIGHT: u32 = 100;

const WEIGHTS: RangeInclusive<u32> = 1..=1_000_000;

/// Every node keeps the labels of all nodes, and a placer compares them in each call.
const MAX_LABELS_BYTES: usize = 4096;
const MAX_LABELS: usize = 64;

/// The address must fit into the registration together with the labels.
const MAX_ADDRESS_BYTES: usize = 1024;

/// The reason why a label, weight, mark or balancer setting is invalid. The message does not
/// include the configuration key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidBalancingConfig(String);

/// An operator's request to keep work away from a broker or worker. A demoted node receives new
/// replicas or shards only if no other node can, and a draining node receives none. Both are
/// elected only if no other replica can lead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum BrokerMark {
    /// A broker gives up its leaderships, and keeps its replicas. A worker gives up its shards.
    Demote,
    /// A broker gives up its replicas as well as its leaderships.
    Drain,
}

impl BrokerMark {
    /// The value of [`MARK_CONFIG`].
    pub fn name(self) -> &'static str {
        match self {
            BrokerMark::Demote => "demote",
            BrokerMark::Drain => "drain",
        }
    }

    /// The mark with that [name](Self::name).
    pub(crate) fn from_name(name: &str) -> Option<BrokerMark> {
        [BrokerMark::Demote, BrokerMark::Drain].into_iter().find(|mark| mark.name() == name.trim())
    }
}

impl fmt::Display for BrokerMark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The labels, the weight and the mark of a broker or worker.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BrokerSettings {
    /// The labels from the node's registration, overridden by the labels in [`LABELS_CONFIG`].
    pub labels: Arc<BTreeMap<String, String>>,
    /// The weight, from 1 to 1,000,000. [`WEIGHT_CONFIG`] takes precedence over the node's
    /// registration. The default is [`DEFAULT_WEIGHT`].
    pub weight: u32,
    /// The node's mark.
    pub mark: Option<BrokerMark>,
    out_of_space: Vec<DirectoryId>,
}

impl Default for BrokerSettings {
    fn default() -> BrokerSettings {
        BrokerSettings {
            labels: Arc::default(),
            weight: DEFAULT_WEIGHT,
            mark: None,
            out_of_space: Vec::new(),
        }
    }
}

/// The work that remains on a broker or worker, which shows how far a drain has progressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct DrainProgress {
    /// The number of replicas on a broker, or of shards that a worker owns or prepares.
    pub replicas: usize,
    /// The number of partitions that a broker leads, or of shards that a worker owns.
    pub leaders: usize,
    /// The number of replicas or shards that are moving away from the node.
    pub moving: usize,
}

impl DrainProgress {
    /// Whether all work that `mark` moves away has left the broker. After a completed drain, you
    /// can remove the broker permanently.
    pub fn is_done(self, mark: BrokerMark) -> bool {
        match mark {
            BrokerMark::Demote => self.leaders == 0,
            BrokerMark::Drain => self.replicas == 0,
        }
    }
}

/// The settings of the controller's balancer. Each key begins with [`BALANCER_CONFIG_PREFIX`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BalancerSettings {
    /// `paused`: if set, the balancer starts no moves, and the repair replaces no replicas. By
    /// default false.
    pub is_paused: bool,
    /// `interval.ms`: the time between two plans while nothing moves, and between two rounds of
    /// leader moves. By default one second.
    pub interval: Duration,
    /// `fill.delay.ms`: how long a worker must have been active before it takes load from other
    /// workers. A worker that is being replaced can stop meanwhile, and its shards then move only
    /// once. By default three seconds.
    pub fill_delay: Duration,
    /// `moves.max`: the maximum number of shards that move at a time. By default 1,024.
    pub max_moves: usize,
    /// `worker.moves.max`: the maximum number of shards that move to or from one worker at a time.
    /// By default 512. A plan starts at most this many moves per worker, and the cost of a plan
    /// grows with the cluster, so this setting limits how fast a new worker of a large cluster is
    /// filled.
    pub max_worker_moves: usize,
    /// `leader.moves.max`: the maximum number of leaders of replicated partitions that move in one
    /// interval. By default 100.
    pub max_leader_moves: usize,
    /// `leader.return.enable`: whether the balancer returns leaders to their preferred replicas
    /// gradually, in place of Kafka's periodic election. By default false.
    pub returns_leaders: bool,
    /// `leader.return.delay.ms`: how long a broker must have been in sync before leaders return to
    /// it. By default one minute.
    pub leader_return_delay: Duration,
    /// `replace.after.ms`: how long a broker must be down before it counts as dead. With a value,
    /// the controller moves the replicas off dead and draining brokers. By default, and with 0, it
    /// does not.
    pub replace_after: Option<Duration>,
    /// `receiver.copies.max`: the maximum number of such replicas that one broker copies at a time.
    /// A replica below 16 MiB counts as a fraction. By default 2.
    pub max_receiver_copies: usize,
    /// `disk.reserve.percent`: how much of each directory no copy may take, from 0 to 50. It also
    /// applies while the repair is off. By default 10; with 0 nothing guards the disks.
    pub disk_reserve_percent: u32,
    copy_timeout: Option<Duration>,
    is_rebalance_enabled: bool,
}

impl Default for BalancerSettings {
    fn default() -> BalancerSettings {
        BalancerSettings {
            is_paused: false,
            interval: Duration::from_secs(1),
            fill_delay: Duration::from_secs(3),
            max_moves: 1024,
            max_worker_moves: 512,
            max_leader_moves: 100,
            returns_leaders: false,
            leader_return_delay: Duration::from_secs(60),
            replace_after: None,
            max_receiver_copies: 2,
            disk_reserve_percent: 10,
            copy_timeout: None,
            is_rebalance_enabled: false,
        }
    }
}

impl BalancerSettings {
    /// `copy.timeout.ms`: how long a copy may show no progress before the controller
    /// tries another broker. By default the larger of [`replace_after`](Self::replace_after) and
    /// five minutes, because the progress may be invisible.
    pub fn copy_timeout(&self) -> Duration {
        let default = self.replace_after.unwrap_or_default().max(MIN_DEFAULT_COPY_TIMEOUT);
        self.copy_timeout.unwrap_or(default)
    }

    /// The [timeout](Self::copy_timeout) of a copy whose receiver reports its size. By default five
    /// minutes.
    pub fn measured_copy_timeout(&self) -> Duration {
        self.copy_timeout.unwrap_or(MIN_DEFAULT_COPY_TIMEOUT)
    }

    /// `rebalance.enable`: whether the controller also moves replicas to relieve full brokers, to
    /// restore racks and to fill new brokers. That needs the [repair](Self::replace_after), so the
    /// result is false without it. By default false.
    pub fn is_rebalancing(&self) -> bool {
        self.is_rebalance_enabled && self.replace_after.is_some()
    }

    /// The bytes of a directory that no copy may take.
    pub fn disk_reserve(&self, space: DiskSpace) -> u64 {
        (u128::from(space.total_bytes) * u128::from(self.disk_reserve_percent) / 100) as u64
    }

    /// Whether a directory has less than its [reserve](Self::disk_reserve) free.
    pub fn is_full(&self, space: DiskSpace) -> bool {
        space.available_bytes < self.disk_reserve(space)
    }

    /// Sets the value of a key without its prefix.
    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let count = || parse_number(value, 1..=10_000).map(|count| count as usize);
        let duration =
            |min| parse_number(value, min..=86_400_000).map(|ms| Duration::from_millis(ms.into()));
        let repair_time = || duration(REPAIR_TIMES.start().as_millis() as u32).map(Some);

        match name {
            "paused" => self.is_paused = parse_boolean(value)?,
            "interval.ms" => self.interval = duration(10)?,
            "fill.delay.ms" => self.fill_delay = duration(0)?,
            "moves.max" => self.max_moves = count()?,
            "worker.moves.max" => self.max_worker_moves = count()?,
            "leader.moves.max" => self.max_leader_moves = count()?,
            "leader.return.enable" => self.returns_leaders = parse_boolean(value)?,
            "leader.return.delay.ms" => self.leader_return_delay = duration(0)?,
            "replace.after.ms" if value.trim() == "0" => self.replace_after = None,
            "replace.after.ms" => {
                self.replace_after = repair_time().map_err(|error| error + ", or 0 for off")?
            }
            "receiver.copies.max" => self.max_receiver_copies = count()?,
            "copy.timeout.ms" => self.copy_timeout = repair_time()?,
            "rebalance.enable" => self.is_rebalance_enabled = parse_boolean(value)?,
            "disk.reserve.percent" => self.disk_reserve_percent = parse_number(value, 0..=50)?,
            _ => {
                return Err("the balancer has only the settings paused, interval.ms, fill.delay.ms, moves.max, \
                            worker.moves.max, leader.moves.max, leader.return.enable, leader.return.delay.ms, \
                            replace.after.ms, receiver.copies.max, copy.timeout.ms, disk.reserve.percent and \
                            rebalance.enable"
                    .to_owned());
            }
        }
        Ok(())
    }
}

/// Labels, weights, marks and the balancer.
impl MetadataImage {
    /// The labels, the weight and the mark of a broker or worker, which need not be registered.
    pub fn broker_settings(&self, id: NodeId) -> BrokerSettings {
        self.broker_settings.get(&id).cloned().unwrap_or_default()
    }

    /// Derives the settings of a node again, after its registration or configuration has changed.
    pub(crate) fn update_broker_settings(&mut self, id: NodeId) {
        let resource = broker_resource(id);
        let config = |key| self.configs().get(&resource, key);

        // The values of an operator come last, so they win.
        let mut labels = self.worker(id).map(|worker| worker.labels.clone()).unwrap_or_default();
        let mut weight = DEFAULT_WEIGHT;
        for (labels_key, weight_key) in
            [(REGISTERED_LABELS_CONFIG, REGISTERED_WEIGHT_CONFIG), (LABELS_CONFIG, WEIGHT_CONFIG)]
        {
            if let Some(more) = config(labels_key).and_then(|text| parse_labels(text).ok()) {
                Arc::make_mut(&mut labels).extend(more);
            }
            weight = config(weight_key)
                .and_then(|text| parse_number(text, WEIGHTS).ok())
                .unwrap_or(weight);
        }

        let mark = config(MARK_CONFIG).and_then(BrokerMark::from_name);
        let directories = config(OUT_OF_SPACE_CONFIG).into_iter().flat_map(|ids| ids.split(','));
        let out_of_space = directories.filter_map(|id| id.parse().ok().map(DirectoryId)).collect();
        let settings = BrokerSettings { labels, weight, mark, out_of_space };
        if settings == BrokerSettings::default() {
            self.broker_settings.remove(&id);
        } else {
            self.broker_settings.insert(id, settings);
        }
    }

    /// Where a broker or worker serves a protocol of your own. Kafka's listeners are in its
    /// [registration](Self::broker) instead.
    pub fn advertised_address(&self, id: NodeId) -> Option<&str> {
        match self.worker(id) {
            Some(worker) => Some(&worker.address),
            None => self.configs().get(&broker_resource(id), REGISTERED_ADDRESS_CONFIG),
        }
    }

    /// The address by which an operator recognizes a registered broker or worker: its
    /// [advertised address](Self::advertised_address), or else that of its first listener.
    pub fn display_address(&self, id: NodeId) -> Option<String> {
        let broker = self.broker(id)?;
        if let Some(address) = self.advertised_address(id).filter(|address| !address.is_empty()) {
            return Some(address.to_owned());
        }

        let listener = broker.endpoints.first()?;
        Some(Address::new(listener.host.clone(), listener.port).to_string())
    }

    /// Whether an operator has set labels, a weight or a mark for this id, which need not be
    /// registered.
    pub fn has_operator_settings(&self, id: NodeId) -> bool {
        let resource = broker_resource(id);
        OPERATOR_CONFIGS.iter().any(|key| self.configs().get(&resource, key).is_some())
    }

    /// The mark of a broker or worker.
    pub fn broker_mark(&self, id: NodeId) -> Option<BrokerMark> {
        self.broker_settings.get(&id)?.mark
    }

    /// Whether the repair and the rebalancing may give replicas to this broker, now or after its
    /// restart, if it has the room. It is registered, and is not marked, cordoned or dead.
    pub fn may_receive_replicas(&self, id: NodeId) -> bool {
        self.broker(id).is_some_and(|broker| broker.holds_replicas() && broker.is_placeable())
            && self.broker_mark(id).is_none()
            && !self.is_dead(id)
    }

    /// Whether the broker stores no entries in one of its directories, because that directory is
    /// [out of space](DiskSpace::is_out_of_space).
    pub fn is_out_of_space(&self, id: NodeId) -> bool {
        self.broker_settings.get(&id).is_some_and(|settings| !settings.out_of_space.is_empty())
    }

    /// Whether the broker's replica of the partition is in such a directory. Before
    /// metadata.version 3.7-IV2, a broker has only one directory.
    pub fn is_replica_out_of_space(&self, partition: &Partition, id: NodeId) -> bool {
        self.broker_settings.get(&id).is_some_and(|settings| {
            let own = partition.directory(id).unwrap_or(DirectoryId::MIGRATING);
            settings.out_of_space.iter().any(|full| own == *full || own == DirectoryId::MIGRATING)
        })
    }

    /// The registered brokers that are [out of space](Self::is_out_of_space), in an unspecified
    /// order.
    pub fn brokers_out_of_space(&self) -> impl Iterator<Item = NodeId> {
        let ids = self.broker_settings.keys().copied();
        ids.filter(|id| self.is_out_of_space(*id) && self.broker(*id).is_some())
    }

    /// Whether the repair has declared the broker dead, because it was down for
    /// [too long](BalancerSettings::replace_after). Unfencing revives the broker.
    pub fn is_dead(&self, id: NodeId) -> bool {
        self.broker(id).is_none_or(|broker| broker.fenced)
            && self.configs().get(&broker_resource(id), DEAD_CONFIG).is_some()
    }

    /// The ids that have a [`DEAD_CONFIG`], in an unspecified order. Another controller may have
    /// unfenced such a broker, which is then no longer [dead](Self::is_dead).
    pub fn stored_deaths(&self) -> impl Iterator<Item = NodeId> {
        self.configs().resources_of(ConfigKind::BROKER).filter_map(|resource| {
            self.configs().get(resource, DEAD_CONFIG)?;
            let id = NodeId(resource.name.parse().ok()?);
            (*resource == broker_resource(id)).then_some(id)
        })
    }

    /// The registered brokers and workers that have a mark, in an unspecified order.
    pub fn marked_brokers(&self) -> impl Iterator<Item = (NodeId, BrokerMark)> {
        let settings = self.broker_settings.iter();
        let marks = settings.filter_map(|(id, settings)| Some((*id, settings.mark?)));
        marks.filter(|(id, _)| self.broker(*id).is_some())
    }

    /// Counts the work that remains on a broker or worker. The cost grows with the number of
    /// pending reassignments.
    pub fn drain_progress(&self, id: NodeId) -> DrainProgress {
        let counts = self.topics().broker_counts(id);
        let moving =
            self.topics().reassigning().filter(|(_, partition)| partition.removing.contains(&id));
        DrainProgress { replicas: counts.replicas, leaders: counts.leaders, moving: moving.count() }
    }

    /// The settings of the balancer.
    pub fn balancer_settings(&self) -> BalancerSettings {
        let mut settings = BalancerSettings::default();
        for (key, value) in self.configs().entries(&ConfigResource::cluster()) {
            if let Some(name) = key.strip_prefix(BALANCER_CONFIG_PREFIX) {
                // An invalid value leaves the default.
                let _ = settings.set(name, value);
            }
        }
        settings
    }
}

/// The resource with the configurations of one broker.
pub fn broker_resource(id: NodeId) -> ConfigResource {
    ConfigResource::new(ConfigKind::BROKER, id.to_string())
}

/// The labels, weight and address that a node sets for itself, as configurations. `None` stands
/// for a key that is not set.
pub fn registered_configs(own: BrokerLabels) -> [(&'static str, Option<String>); 3] {
    let weight = (own.weight != 0).then(|| own.weight.to_string());
    let address = Some(own.address).filter(|address| !address.is_empty());
    [
        (REGISTERED_LABELS_CONFIG, own.labels),
        (REGISTERED_WEIGHT_CONFIG, weight),
        (REGISTERED_ADDRESS_CONFIG, address),
    ]
}

/// Whether `key` is one of the broker configuration keys that this module defines.
pub fn is_balancing_config(key: &str) -> bool {
    BROKER_CONFIGS.contains(&key)
        || [DEAD_CONFIG, OUT_OF_SPACE_CONFIG, crate::watermarks::GENERATIONS_CONFIG].contains(&key)
        || key.starts_with(BALANCER_CONFIG_PREFIX)
}

/// Validates a configuration value for one broker, or for the whole cluster if `broker` is `None`.
/// Keys that this module does not define are accepted.
///
/// # Errors
/// If the value is invalid, or the balancer has no such setting. Also if a key for single brokers
/// is set for the cluster, or the other way round.
pub fn check_config(
    broker: Option<NodeId>,
    key: &str,
    value: &str,
) -> Result<(), InvalidBalancingConfig> {
    check_value(broker, key, value).map_err(InvalidBalancingConfig)
}

fn check_value(broker: Option<NodeId>, key: &str, value: &str) -> Result<(), String> {
    if let Some(name) = key.strip_prefix(BALANCER_CONFIG_PREFIX) {
        if broker.is_some() {
            return Err("set it for all brokers, not for one".to_owned());
        }
        return BalancerSettings::default().set(name, value);
    }

    match key {
        _ if broker.is_none() && BROKER_CONFIGS.contains(&key) => {
            Err("set it for one broker, not for all".to_owned())
        }
        LABELS_CONFIG | REGISTERED_LABELS_CONFIG => check_label_sizes(&parse_label_list(value)?),
        WEIGHT_CONFIG | REGISTERED_WEIGHT_CONFIG => parse_number(value, WEIGHTS).map(|_| ()),
        REGISTERED_ADDRESS_CONFIG if value.is_empty() || value.len() > MAX_ADDRESS_BYTES => {
            Err(format!("expected 1 to {MAX_ADDRESS_BYTES} bytes"))
        }
        REGISTERED_ADDRESS_CONFIG if Address::is_wildcard(value) => Err(format!(
            "{value} is a wildcard; use the host and the port at which others reach this node"
        )),
        MARK_CONFIG if BrokerMark::from_name(value).is_none() => {
            Err("expected drain or demote; delete the key to restore the broker".to_owned())
        }
        _ => Ok(()),
    }
}

/// Validates the sizes in a worker's registration. `own` is what the same registration sets
/// besides, and `rack` is its rack.
///
/// # Errors
/// If the worker has more than 64 labels or 4,096 bytes of labels, or if its address or its rack
/// has more than 1,024 bytes.
pub fn check_worker_sizes(
    worker: &WorkerInfo,
    own: &BrokerLabels,
    rack: Option<&str>,
) -> Result<(), InvalidBalancingConfig> {
    for (what, text) in [("address", worker.address.as_str()), ("rack", rack.unwrap_or_default())] {
        if text.len() > MAX_ADDRESS_BYTES {
            let reason = format!("the {what} has more than {MAX_ADDRESS_BYTES} bytes");
            return Err(InvalidBalancingConfig(reason));
        }
    }

    let mut labels = parse_labels(own.labels.as_deref().unwrap_or_default())?;
    labels.extend(worker.labels.iter().map(|(name, value)| (name.clone(), value.clone())));
    check_label_sizes(&labels).map_err(InvalidBalancingConfig)
}

/// The parser does not check this, so that a node keeps the labels that are already stored.
fn check_label_sizes(labels: &BTreeMap<String, String>) -> Result<(), String> {
    if labels.len() > MAX_LABELS {
        return Err(format!("{} labels exceed the limit of {MAX_LABELS}", labels.len()));
    }
    if format_labels(labels).len() > MAX_LABELS_BYTES {
        return Err(format!("the labels have more than {MAX_LABELS_BYTES} bytes"));
    }
    Ok(())
}

/// Parses a value of [`LABELS_CONFIG`]. Spaces around names and values are dropped.
///
/// # Errors
/// If an item is not `name=value`, a name occurs twice, or the text has more than 4,096 bytes.
pub fn parse_labels(text: &str) -> Result<BTreeMap<String, String>, InvalidBalancingConfig> {
    parse_label_list(text).map_err(InvalidBalancingConfig)
}

fn parse_label_list(text: &str) -> Result<BTreeMap<String, String>, String> {
    if text.len() > MAX_LABELS_BYTES {
        return Err(format!("the labels have more than {MAX_LABELS_BYTES} bytes"));
    }

    let is_word =
        |text: &str| !text.is_empty() && !text.contains(|c: char| c == '=' || c.is_control());
    let mut labels = BTreeMap::new();
    for item in text.split(',').filter(|item| !item.trim().is_empty()) {
        let pair = item.split_once('=').map(|(name, value)| (name.trim(), value.trim()));
        let Some((name, value)) = pair.filter(|(name, value)| is_word(name) && is_word(value))
        else {
            return Err(format!("{item:?} is not a label; expected a list like zone=a,disk=ssd"));
        };
        if labels.insert(name.to_owned(), value.to_owned()).is_some() {
            return Err(format!("the label {name:?} occurs twice"));
        }
    }
    Ok(labels)
}

/// The value of [`LABELS_CONFIG`] for these labels.
pub fn format_labels(labels: &BTreeMap<String, String>) -> String {
    let items: Vec<_> = labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
    items.join(",")
}

fn parse_number(text: &str, range: RangeInclusive<u32>) -> Result<u32, String> {
    let number = text.trim().parse().ok().filter(|number| range.contains(number));
    number.ok_or_else(|| format!("expected a number from {} to {}", range.start(), range.end()))
}

fn parse_boolean(text: &str) -> Result<bool, String> {
    text.trim().to_ascii_lowercase().parse().map_err(|_| "expected true or false".to_owned())
}
