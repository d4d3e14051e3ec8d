//! The metadata of a client, and when it requests an update.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_protocol::messages::metadata::{MetadataRequestTopic, MetadataResponseTopic};
use quorate_protocol::messages::{MetadataRequest, MetadataResponse};
use quorate_types::{ErrorCode, LeaderEpoch, MonoTime, NodeId, Rng, TopicId};

use crate::backoff::RefreshBackoff;
use crate::cluster_snapshot::{BrokerEndpoint, ClusterSnapshot, PartitionInfo, TopicInfo};
use crate::leader_epochs::{EpochOrder, LeaderEpochs};
use crate::metadata_errors::invalidates_metadata;
use crate::tracked_topics::TrackedTopics;
use crate::{Address, ClientMetadataConfig};

/// Increases with each update of the metadata, and when the client uses the bootstrap servers
/// again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct UpdateVersion(pub u64);

/// A request to send.
#[derive(Debug, Clone, PartialEq)]
pub struct OutboundMetadataRequest {
    /// The request, for one of [`servers`](ClientMetadata::servers).
    pub request: MetadataRequest,
    /// The id to pass to [`on_response`](ClientMetadata::on_response) or
    /// [`on_failure`](ClientMetadata::on_failure).
    pub id: MetadataRequestId,
}

/// Identifies a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MetadataRequestId {
    number: u64,
    /// [`ClientMetadata::request_version`] when the request was created.
    request_version: u64,
    is_partial: bool,
}

/// The current leader of a partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KnownLeader {
    /// The leader; `None` if it is unknown in the current epoch.
    pub node: Option<BrokerEndpoint>,
    /// The highest epoch that was seen.
    pub epoch: Option<LeaderEpoch>,
}

/// The current leader in a Produce or Fetch response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderIdAndEpoch {
    /// The leader's id.
    pub leader: NodeId,
    /// The leader epoch.
    pub epoch: LeaderEpoch,
}

/// The metadata of a client. See the [crate's documentation](crate).
#[derive(Debug)]
#[doc(alias = "Metadata")]
pub struct ClientMetadata {
    config: ClientMetadataConfig,
    rng: Rng,
    snapshot: Arc<ClusterSnapshot>,
    epochs: LeaderEpochs,
    topics: TrackedTopics,
    backoff: RefreshBackoff,
    version: UpdateVersion,
    /// Increases with each new topic. Responses to older requests do not contain it.
    request_version: u64,
    needs_full_update: bool,
    needs_partial_update: bool,
    last_full_update_at: Option<MonoTime>,
    /// When the first request without a response was sent; `None` if the last request got one.
    no_response_since: Option<MonoTime>,
    in_flight: Option<(u64, MonoTime)>,
    next_request_id: u64,
}

impl ClientMetadata {
    /// The metadata of a new client, which requests an update at once.
    pub fn new(config: ClientMetadataConfig, rng: Rng) -> ClientMetadata {
        ClientMetadata {
            topics: TrackedTopics::new(config.topic_idle_timeout),
            backoff: RefreshBackoff::new(config.backoff, config.max_backoff),
            config,
            rng,
            snapshot: Arc::default(),
            epochs: LeaderEpochs::default(),
            version: UpdateVersion(1),
            request_version: 0,
            needs_full_update: true,
            needs_partial_update: false,
            last_full_update_at: None,
            no_response_since: None,
            in_flight: None,
            next_request_id: 0,
        }
    }

    /// Records the use of a topic. The metadata of a new topic is requested at once. Returns the
    /// current version.
    pub fn add_topic(&mut self, now: MonoTime, topic: &str) -> UpdateVersion {
        if self.topics.add(now, topic) {
            self.request_version += 1;
            self.needs_partial_update = true;
            self.backoff.reset_unless_failing();
        }
        self.version
    }

    /// Requests the metadata of all topics, as administrative clients and pattern subscriptions
    /// need, or only the metadata of the topics in use.
    pub fn track_all_topics(&mut self, all: bool) {
        if all != self.topics.tracks_all() {
            self.topics.set_track_all(all);
            self.request_version += 1;
            self.needs_full_update = true;
        }
    }

    /// Requests a full update. Returns the current version, which the update will increase.
    pub fn request_update(&mut self) -> UpdateVersion {
        self.needs_full_update = true;
        self.version
    }

    /// Handles an error of any request. Some errors cause an update.
    pub fn request_update_on_error(&mut self, error: ErrorCode) {
        if invalidates_metadata(error) {
            self.needs_full_update = true;
        }
    }

    /// The next request, if one is due and none is in flight.
    pub fn next_request(&mut self, now: MonoTime) -> Option<OutboundMetadataRequest> {
        if self.in_flight.is_some_and(|(_, deadline)| deadline <= now) {
            self.in_flight = None;
            self.back_off(now);
        }
        self.rebootstrap_if_overdue(now);

        if self.in_flight.is_some() || self.next_update_at() > now {
            return None;
        }

        self.topics.drop_idle(now);
        let partial =
            !self.needs_full_update && self.needs_partial_update && !self.is_full_update_due(now);
        let id = MetadataRequestId {
            number: self.next_request_id,
            request_version: self.request_version,
            is_partial: partial,
        };

        self.next_request_id += 1;
        self.in_flight = Some((id.number, now + self.config.request_timeout));
        self.no_response_since.get_or_insert(now);
        Some(OutboundMetadataRequest { request: self.metadata_request(partial), id })
    }

    /// When to call [`next_request`](ClientMetadata::next_request) again at the latest.
    pub fn deadline(&self) -> MonoTime {
        let next_request = match self.in_flight {
            Some((_, deadline)) => deadline,
            None => self.next_update_at(),
        };
        self.rebootstrap_at().map_or(next_request, |at| next_request.min(at))
    }

    /// Handles a response in this version of the API. Responses after the request timeout are
    /// ignored.
    pub fn on_response(
        &mut self,
        now: MonoTime,
        id: MetadataRequestId,
        version: i16,
        response: &MetadataResponse,
    ) {
        if !self.take_if_in_flight(id) {
            return;
        }
        if response.error_code == ErrorCode::RebootstrapRequired {
            return self.rebootstrap(now);
        }
        // A broker that has just started can know no brokers yet. Such a response would leave the
        // client without a node to ask, so Kafka's client ignores it too.
        if !response.error_code.is_none() || response.brokers.is_empty() {
            return self.back_off(now);
        }

        self.no_response_since = None;
        self.version.0 += 1;
        self.needs_partial_update = id.request_version < self.request_version;
        if !id.is_partial {
            self.needs_full_update = false;
            self.last_full_update_at = Some(now);
        }

        let has_changes = self.apply_response(response, version, id.is_partial);
        self.backoff.on_response(now, has_changes, &mut self.rng);
    }

    /// Handles a failed request: there was no connection or no valid response.
    pub fn on_failure(&mut self, now: MonoTime, id: MetadataRequestId) {
        if self.take_if_in_flight(id) {
            self.back_off(now);
        }
    }

    /// Uses the bootstrap servers again, since none of the known brokers can be reached.
    pub fn on_no_usable_node(&mut self, now: MonoTime) {
        if self.config.rebootstrap_after.is_some() && !self.snapshot.nodes.is_empty() {
            self.rebootstrap(now);
        }
    }

    /// Handles a leader epoch from another source, for example the metadata of an offset. If the
    /// epoch is higher than the last seen epoch, an update is requested, and the leader is unknown
    /// until the update arrives. Returns whether the epoch is higher.
    pub fn on_leader_epoch(&mut self, topic: &str, partition: i32, epoch: LeaderEpoch) -> bool {
        let is_newer = self.epochs.raise_epoch(topic, partition, epoch);
        self.needs_full_update |= is_newer;
        is_newer
    }

    /// Handles the current leader in a Produce or Fetch response, and the nodes in the same
    /// response. The leader is accepted if the epoch is newer, and the leader and the partition are
    /// known. Returns whether the leader was accepted.
    pub fn on_current_leader(
        &mut self,
        topic: &str,
        partition: i32,
        current: LeaderIdAndEpoch,
        nodes: &[BrokerEndpoint],
    ) -> bool {
        let is_newer =
            self.epochs.last_seen_epoch(topic, partition).is_none_or(|seen| current.epoch > seen);
        let is_node = self.snapshot.nodes.contains_key(&current.leader)
            || nodes.iter().any(|node| node.id == current.leader);
        if !is_newer || !is_node || self.snapshot.partition(topic, partition).is_none() {
            return false;
        }

        let snapshot = Arc::make_mut(&mut self.snapshot);
        for node in nodes {
            snapshot.nodes.insert(node.id, node.clone());
        }

        let topic_info = snapshot.topics.get_key_value(topic);
        let Some(name) = topic_info.map(|(name, _)| name.clone()) else {
            return false;
        };
        if let Some(info) =
            snapshot.topics.get_mut(&name).and_then(|topic| topic.partitions.get_mut(&partition))
        {
            info.leader = Some(current.leader);
            info.leader_epoch = Some(current.epoch);
        }
        self.epochs.compare_and_update(&name, partition, Some(current.epoch), false);
        true
    }

    /// The version of the metadata.
    pub fn version(&self) -> UpdateVersion {
        self.version
    }

    /// The current metadata.
    pub fn snapshot(&self) -> &Arc<ClusterSnapshot> {
        &self.snapshot
    }

    /// Whether an update was requested or is due. If so, a consumer waits for a newer version
    /// before it assigns partitions.
    pub fn needs_update(&self, now: MonoTime) -> bool {
        self.needs_full_update || self.needs_partial_update || self.is_full_update_due(now)
    }

    /// The current leader of a partition.
    pub fn leader(&self, topic: &str, partition: i32) -> KnownLeader {
        let seen = self.epochs.last_seen_epoch(topic, partition);
        let node = self
            .snapshot
            .partition(topic, partition)
            .filter(|info| seen.is_none() || info.leader_epoch == seen)
            .and_then(|info| info.leader)
            .and_then(|leader| self.snapshot.nodes.get(&leader));
        KnownLeader { node: node.cloned(), epoch: seen }
    }

    /// Where to send requests: the known brokers, or the bootstrap servers if there are none.
    pub fn servers(&self) -> Vec<Address> {
        if self.snapshot.nodes.is_empty() {
            return self.config.bootstrap_servers.clone();
        }
        self.snapshot.nodes.values().map(|node| node.address.clone()).collect()
    }

    /// The servers that the user has named. A response need not list them.
    #[cfg(feature = "transport")]
    pub(crate) fn bootstrap_servers(&self) -> &[Address] {
        &self.config.bootstrap_servers
    }

    fn next_update_at(&self) -> MonoTime {
        let is_requested = self.needs_full_update || self.needs_partial_update;
        let by_age = self.last_full_update_at.map(|last| last + self.config.max_age);
        match by_age {
            Some(expires) if !is_requested => expires.max(self.backoff.next_request_at()),
            _ => self.backoff.next_request_at(),
        }
    }

    fn is_full_update_due(&self, now: MonoTime) -> bool {
        self.last_full_update_at.is_none_or(|last| last + self.config.max_age <= now)
    }

    fn metadata_request(&self, partial: bool) -> MetadataRequest {
        let topic = |name: &Arc<str>| MetadataRequestTopic {
            name: Some(name.to_string()),
            ..Default::default()
        };
        let topics = match (self.topics.tracks_all(), partial) {
            (true, _) => None,
            (false, true) => Some(self.topics.new_topic_names().map(topic).collect()),
            (false, false) => Some(self.topics.topic_names().map(topic).collect()),
        };
        MetadataRequest {
            topics,
            allow_auto_topic_creation: self.config.auto_create_topics,
            ..Default::default()
        }
    }

    fn take_if_in_flight(&mut self, id: MetadataRequestId) -> bool {
        self.in_flight.take_if(|(number, _)| *number == id.number).is_some()
    }

    fn back_off(&mut self, now: MonoTime) {
        self.backoff.on_failure(now, &mut self.rng);
    }

    fn rebootstrap_at(&self) -> Option<MonoTime> {
        Some(self.no_response_since? + self.config.rebootstrap_after?)
    }

    fn rebootstrap_if_overdue(&mut self, now: MonoTime) {
        if self.rebootstrap_at().is_some_and(|at| at <= now) {
            self.rebootstrap(now);
        }
    }

    /// Uses the bootstrap servers again. Removes all metadata except the leader epochs, which never
    /// decrease in a cluster.
    fn rebootstrap(&mut self, now: MonoTime) {
        self.version.0 += 1;
        self.needs_full_update = true;
        self.in_flight = None;
        self.no_response_since = None;
        self.snapshot = Arc::default();
        self.backoff.on_failure(now, &mut self.rng);
    }

    /// Updates the snapshot from a response. Returns whether a leader epoch has changed.
    fn apply_response(&mut self, response: &MetadataResponse, version: i16, partial: bool) -> bool {
        let mut next = ClusterSnapshot {
            cluster_id: response.cluster_id.clone(),
            nodes: nodes_from_response(response),
            controller: NodeId::from_wire(response.controller_id),
            ..Default::default()
        };
        if partial {
            self.keep_other_topics(response, &mut next);
        }

        let mut has_changes = false;
        for topic in &response.topics {
            let Some(name) = topic.name.as_deref().map(Arc::from) else {
                continue;
            };
            self.topics.mark_known(&name);
            if self.topics.contains(&name) {
                has_changes |= self.apply_topic(&name, topic, version, &mut next);
            }
        }

        let tracked = &self.topics;
        self.epochs.retain_topics(|topic| tracked.contains(topic));
        self.snapshot = Arc::new(next);
        has_changes
    }

    /// Keeps the topics that a partial response does not contain.
    fn keep_other_topics(&self, response: &MetadataResponse, next: &mut ClusterSnapshot) {
        let in_response: BTreeSet<&str> =
            response.topics.iter().filter_map(|topic| topic.name.as_deref()).collect();
        let keep = |name: &Arc<str>| self.topics.contains(name) && !in_response.contains(&**name);

        next.topics = self
            .snapshot
            .topics
            .iter()
            .filter(|(name, _)| keep(name))
            .map(|(name, topic)| (name.clone(), topic.clone()))
            .collect();

        let names =
            |set: &BTreeSet<Arc<str>>| set.iter().filter(|name| keep(name)).cloned().collect();
        next.unauthorized_topics = names(&self.snapshot.unauthorized_topics);
        next.invalid_topics = names(&self.snapshot.invalid_topics);
    }

    fn apply_topic(
        &mut self,
        name: &Arc<str>,
        topic: &MetadataResponseTopic,
        version: i16,
        next: &mut ClusterSnapshot,
    ) -> bool {
        match topic.error_code {
            ErrorCode::None => {}
            ErrorCode::TopicAuthorizationFailed => {
                next.unauthorized_topics.insert(name.clone());
                return false;
            }
            ErrorCode::InvalidTopicException => {
                next.invalid_topics.insert(name.clone());
                return false;
            }
            error => {
                self.request_update_on_error(error);
                return false;
            }
        }

        let known = self.snapshot.topics.get(name);
        let id = topic.topic_id.non_zero().map(TopicId);
        let known_id = known.and_then(|known| known.id);
        let other_id = id.is_some() && id != known_id;
        let mut info =
            TopicInfo { id, is_internal: topic.is_internal, partitions: BTreeMap::new() };
        let mut has_changes = false;

        for partition in &topic.partitions {
            let index = partition.partition_index;
            // Before version 9, brokers can report stale leader epochs during a reassignment, so
            // Kafka's client does not use them.
            let is_reliable = version >= 9 && partition.leader_epoch >= 0;
            let epoch = is_reliable.then_some(LeaderEpoch(partition.leader_epoch));
            let order = self.epochs.compare_and_update(name, index, epoch, other_id);
            has_changes |= order == EpochOrder::Newer;
            let before = self.snapshot.partition(name, index).cloned();
            let accepted = match order {
                EpochOrder::Stale => before,
                _ => Some(partition_info(partition, epoch)),
            };
            info.partitions.extend(accepted.map(|accepted| (index, accepted)));
            self.request_update_on_error(partition.error_code);
        }

        next.topics.insert(name.clone(), info);
        has_changes
    }
}

fn nodes_from_response(response: &MetadataResponse) -> BTreeMap<NodeId, BrokerEndpoint> {
    let node = |broker: &quorate_protocol::messages::metadata::MetadataResponseBroker| {
        let id = NodeId(broker.node_id);
        let node = BrokerEndpoint {
            id,
            address: Address { host: broker.host.clone(), port: u16::try_from(broker.port).ok()? },
            rack: broker.rack.clone(),
        };
        Some((id, node))
    };
    response.brokers.iter().filter_map(node).collect()
}

fn partition_info(
    partition: &quorate_protocol::messages::metadata::MetadataResponsePartition,
    epoch: Option<LeaderEpoch>,
) -> PartitionInfo {
    let ids = |ids: &[i32]| ids.iter().copied().map(NodeId).collect();
    PartitionInfo {
        error: partition.error_code,
        leader: NodeId::from_wire(partition.leader_id),
        leader_epoch: epoch,
        replicas: ids(&partition.replica_nodes),
        isr: ids(&partition.isr_nodes),
        offline_replicas: ids(&partition.offline_replicas),
    }
}
