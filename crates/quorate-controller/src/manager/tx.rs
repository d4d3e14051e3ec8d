//! The reads and changes of one request or tick of a user's manager.

use std::borrow::Borrow;
use std::fmt;

use quorate_metadata::authorizer::Principal;
use quorate_metadata::balancing::{
    BrokerMark, LABELS_CONFIG, MARK_CONFIG, PAUSED_CONFIG, WEIGHT_CONFIG, broker_resource,
    format_labels, parse_labels,
};
use quorate_metadata::shards::{RESERVED_TABLE_PREFIX, SINGLE_OWNER_CONFIG};
use quorate_metadata::{AclOperation, ConfigResource, MetadataImage, Table, Topic};
use quorate_protocol::messages::alter_partition_reassignments::ReassignablePartition;
use quorate_protocol::messages::create_partitions::CreatePartitionsTopic;
use quorate_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use quorate_protocol::records::TableEntryRecord;
use quorate_types::{ErrorCode, MonoTime, NodeId, Rng, TopicId, WallTime};
use serde_core::Serialize;
use serde_core::de::DeserializeOwned;

use super::manager_view::ManagerView;
use crate::acls::required_operations::acl_operation_name;
use crate::configuration::check_configs;
use crate::features::check_tables_enabled;
use crate::quorum_controller::Proposal;
use crate::quorum_controller::topics::plan_topic;
use crate::records::{config_record, version_0_record};
use crate::replication::check_new_topic_name;
use crate::{ApiError, ItemError, QuorumController, RequestContext};

/// The maximum size of the entries that one [`Tx`] writes, with their keys and the names of their
/// tables. The limit leaves half of a batch to other records.
pub const MAX_TX_ENTRY_BYTES: usize = 4 << 20;

/// A topic to create.
#[derive(Debug, Clone, PartialEq)]
pub struct TopicSpec(pub(crate) CreatableTopic);

impl TopicSpec {
    /// A topic with that many partitions, and that many replicas of each. -1 selects the default.
    pub fn new(name: impl Into<String>, partitions: i32, replication_factor: i16) -> TopicSpec {
        TopicSpec(CreatableTopic {
            name: name.into(),
            num_partitions: partitions,
            replication_factor,
            ..Default::default()
        })
    }

    /// A topic with that many shards, each of which one worker owns at a time.
    ///
    /// The topic can be created while no worker runs. The controller's placer chooses all owners.
    pub fn single_owner(name: impl Into<String>, shards: i32) -> TopicSpec {
        TopicSpec::new(name, shards, 1).with_config(SINGLE_OWNER_CONFIG, "true")
    }

    /// Sets one of Kafka's configurations, or a key that you have declared with
    /// [`Plugins::with_topic_config`](crate::Plugins::with_topic_config).
    #[must_use]
    pub fn with_config(mut self, key: impl Into<String>, value: impl Into<String>) -> TopicSpec {
        let name = key.into();
        let value = Some(value.into());
        self.0.configs.push(CreatableTopicConfig { name, value, ..Default::default() });
        self
    }
}

impl From<TopicSpec> for CreatableTopic {
    fn from(spec: TopicSpec) -> CreatableTopic {
        spec.0
    }
}

/// The transaction of one request or tick of a [`Manager`](super::Manager). The manager sees its
/// own changes immediately. Other readers see all of the changes or none.
///
/// A method that returns an error has changed nothing, so the manager can go on. But once the
/// changes exceed a limit, all of them are dropped, whatever the manager returns.
pub struct Tx<'a> {
    controller: &'a QuorumController,
    view: ManagerView<'a>,
    /// `None` in a tick.
    client: Option<&'a RequestContext>,
    active_since: MonoTime,
    /// The size of the entries so far, including an entry that was refused for exceeding the limit.
    entry_bytes: usize,
}

/// The metadata, the client and the time.
impl<'a> Tx<'a> {
    pub(super) fn new(
        controller: &'a QuorumController,
        proposal: Proposal<'a>,
        client: Option<&'a RequestContext>,
    ) -> Tx<'a> {
        let active_since = proposal.soft_state().user_state.active_since;
        Tx { controller, view: ManagerView::new(proposal), client, active_since, entry_bytes: 0 }
    }

    /// The metadata, with the changes so far. A clone is cheap, and lets you iterate while you
    /// change.
    ///
    /// A deleted topic is absent at once, with its configuration and its entries, also while
    /// workers still delete its shards. So whatever a request finds here is not about to vanish.
    pub fn image(&self) -> &MetadataImage {
        self.view.image()
    }

    /// The metadata as workers and observers see it: with the single-owner topics that [are being
    /// deleted](MetadataImage::is_being_deleted). Use this image to report the progress of a
    /// deletion, and not to recognize a retry.
    pub fn image_with_deleted_topics(&self) -> &MetadataImage {
        self.view.proposal().state()
    }

    /// The finalized [level of your program](quorate_metadata::ProgramLevels). Write a new form of
    /// a value only from its level on, because until then a controller of the old version can
    /// become active.
    ///
    /// The level is 1 until the controllers of a new cluster have registered. No entry can be
    /// written before that.
    pub fn program_level(&self) -> i16 {
        self.image().program_level()
    }

    /// The client that has sent the request; `None` in a tick.
    pub fn principal(&self) -> Option<&Principal> {
        self.client.map(|client| &client.principal)
    }

    /// Checks that the controller's authorizer allows the client `operation` on `topic`, which need
    /// not exist. The other methods check no ACLs, so call this one for whatever a request names.
    /// A tick may do everything, and so may every client of a controller without an authorizer.
    ///
    /// # Errors
    /// `TOPIC_AUTHORIZATION_FAILED`, with the missing permission.
    pub fn authorize_topic(&self, operation: AclOperation, topic: &str) -> Result<(), ApiError> {
        let Some(client) = self.client else {
            return Ok(());
        };
        if self.controller.authorizer_for(self.image(), client).allows_topic(operation, topic) {
            return Ok(());
        }

        let principal = &client.principal;
        let operation = acl_operation_name(operation);
        let message = format!("{principal} needs an ACL for {operation} on the topic {topic}");
        Err(ApiError::new(ErrorCode::TopicAuthorizationFailed, message))
    }

    /// The monotonic time. The value is meaningless on another controller, so keep it only in the
    /// leader state.
    pub fn now(&self) -> MonoTime {
        self.view.proposal().now()
    }

    /// The time of this controller's clock, which can jump.
    pub fn wall_time(&self) -> WallTime {
        self.view.proposal().wall_time()
    }

    /// When this controller became active. The leader state knows nothing of the time before.
    pub fn active_since(&self) -> MonoTime {
        self.active_since
    }

    /// A random generator, which a simulation can replay. It is not for secrets.
    pub fn rng(&mut self) -> &mut Rng {
        self.view.proposal_without_records().rng()
    }

    /// A value in the memory of the active controller, such as the loads that workers report. There
    /// is one value of each type. The value starts as the default in every leadership, and never
    /// reaches the log.
    ///
    /// Changes to the value are kept even if the request fails or panics, so make them after
    /// everything that can fail.
    pub fn leader_state<T: Default + Send + 'static>(&mut self) -> &mut T {
        self.view.proposal_without_records().soft_state_mut().user_state.value()
    }

    /// How many more records fit in the batch. An entry, a topic, a configuration and a partition
    /// take one each, and `min.insync.replicas` takes two.
    pub fn remaining_records(&self) -> usize {
        self.view.proposal().remaining_batch_records()
    }
}

/// Tables. To list a table, pass the [image](Tx::image) to [`Table::iter`].
impl Tx<'_> {
    /// The value of a key.
    ///
    /// # Errors
    /// If the key cannot be encoded, or the stored value cannot be decoded.
    pub fn get<K, V, Q>(&self, table: Table<K, V>, key: &Q) -> Result<Option<V>, ApiError>
    where
        K: Serialize + DeserializeOwned + Ord + Borrow<Q>,
        V: Serialize + DeserializeOwned,
        Q: Serialize + ?Sized,
    {
        Ok(table.get(self.image(), key)?)
    }

    /// Sets the value of a key. An entry that [belongs to a topic](Self::put_for_topic) stays
    /// attached to that topic; to detach the entry, remove it first. No record is written if
    /// nothing changes.
    ///
    /// # Errors
    /// If the entry cannot be encoded or is too large, or the cluster has not enabled tables.
    ///
    /// Also if `V` cannot decode the stored value, or would drop one of its fields that is not
    /// null, because a newer version of your program may have written it. That includes a field
    /// that `V` knows only as an alias. To drop the field, first [`remove`](Self::remove) the key.
    pub fn put<K, V, Q>(&mut self, table: Table<K, V>, key: &Q, value: &V) -> Result<(), ApiError>
    where
        K: Serialize + DeserializeOwned + Ord + Borrow<Q>,
        V: Serialize + DeserializeOwned,
        Q: Serialize + ?Sized,
    {
        let mut record = table.update_record(self.image(), None, key, value)?;

        // A detached entry would outlive its topic, and make the next create look like a retry.
        let current = self.image().tables().get(&record.table, &record.key);
        if let Some(topic) = current.and_then(|entry| entry.topic) {
            record.topic_id = topic.0;
        }
        self.write_entry(record)
    }

    /// Like [`put`](Self::put), for an entry that is deleted together with `topic`.
    ///
    /// # Errors
    /// As for `put`, and if the topic does not exist.
    pub fn put_for_topic<K, V, Q>(
        &mut self,
        table: Table<K, V>,
        topic: TopicId,
        key: &Q,
        value: &V,
    ) -> Result<(), ApiError>
    where
        K: Serialize + DeserializeOwned + Ord + Borrow<Q>,
        V: Serialize + DeserializeOwned,
        Q: Serialize + ?Sized,
    {
        if self.image().topics().by_id(topic).is_none() {
            let message = format!("There is no topic with the id {topic}.");
            return Err(ApiError::new(ErrorCode::UnknownTopicId, message));
        }
        self.write_entry(table.update_record(self.image(), Some(topic), key, value)?)
    }

    /// Removes a key. No record is written if the key does not exist.
    ///
    /// # Errors
    /// If the key cannot be encoded.
    pub fn remove<K, V, Q>(&mut self, table: Table<K, V>, key: &Q) -> Result<(), ApiError>
    where
        K: Serialize + DeserializeOwned + Ord + Borrow<Q>,
        V: Serialize + DeserializeOwned,
        Q: Serialize + ?Sized,
    {
        self.write_entry(table.remove_record(key)?)
    }

    fn write_entry(&mut self, record: TableEntryRecord) -> Result<(), ApiError> {
        // A tick that reconciles would otherwise fill the log with the same entries.
        let current = self.image().tables().get(&record.table, &record.key);
        let topic = record.topic_id.non_zero().map(TopicId);
        if current.map(|entry| (entry.topic, &entry.bytes))
            == record.value.as_ref().map(|value| (topic, value))
        {
            return Ok(());
        }

        if record.table.starts_with(RESERVED_TABLE_PREFIX) {
            let message = format!(
                "the table {} has a name that begins with {RESERVED_TABLE_PREFIX}; choose another",
                record.table
            );
            return Err(ApiError::new(ErrorCode::InvalidRequest, message));
        }
        check_tables_enabled(self.controller, self.view.proposal())?;

        // Check the size now: the log would refuse the batch only after all entries had been
        // allocated.
        let value_bytes = record.value.as_ref().map_or(0, |value| value.len());
        self.entry_bytes += record.table.len() + record.key.len() + value_bytes;
        self.check_entry_bytes()?;

        self.change(|_, proposal| Ok(proposal.push(version_0_record(record))?))
    }

    fn change<T>(
        &mut self,
        push_records: impl FnOnce(&QuorumController, &mut Proposal<'_>) -> Result<T, ItemError>,
    ) -> Result<T, ApiError> {
        self.view.change(|proposal| push_records(self.controller, proposal)).map_err(to_api_error)
    }

    /// Fails once any entry has exceeded the size limit of the transaction.
    pub(super) fn check_entry_bytes(&self) -> Result<(), ApiError> {
        if self.entry_bytes > MAX_TX_ENTRY_BYTES {
            let message = format!(
                "the entries of one request or tick exceed {MAX_TX_ENTRY_BYTES} bytes; write them in \
                 several"
            );
            return Err(ApiError::new(ErrorCode::PolicyViolation, message));
        }
        Ok(())
    }
}

/// Topics. Configurations are validated, and policies apply, as for Kafka's requests. The client's
/// ACLs on topics and its mutation quota do not apply.
impl Tx<'_> {
    /// Creates a topic whose replicas or owners the controller's placer chooses, and returns its
    /// id.
    ///
    /// # Errors
    /// `TOPIC_ALREADY_EXISTS` if the name is taken, and `INVALID_REPLICATION_FACTOR` if there are
    /// too few brokers. `REASSIGNMENT_IN_PROGRESS` while workers still delete an earlier topic of
    /// that name. Also if the name, a number, a configuration or the placer's result is invalid, or
    /// a policy rejects the topic.
    pub fn create_topic(&mut self, topic: &TopicSpec) -> Result<TopicId, ApiError> {
        check_new_topic_name(self.image_with_deleted_topics(), &topic.0.name)?;

        self.change(|controller, proposal| {
            let plan = plan_topic(controller, proposal, &mut Default::default(), &topic.0)?;
            Ok(controller.replication().write_topic(proposal, plan)?)
        })
    }

    /// Adds partitions until the topic has `total` partitions. Does nothing if the topic already
    /// has that many.
    ///
    /// # Errors
    /// If the topic does not exist or has more partitions, there are too few brokers, or the
    /// placer's result is invalid.
    pub fn add_partitions(&mut self, topic: &str, total: i32) -> Result<(), ApiError> {
        if usize::try_from(total) == Ok(self.topic(topic)?.partition_count()) {
            return Ok(());
        }

        let request = CreatePartitionsTopic {
            name: topic.to_owned(),
            count: total,
            assignments: None,
            ..Default::default()
        };
        self.change(|controller, proposal| {
            controller.replication().create_partitions(proposal, &request)
        })
    }

    /// Sets a configuration of a topic, or deletes it if there is no value. No record is written if
    /// the topic already has that value.
    ///
    /// # Errors
    /// If the topic does not exist, the key or the value is invalid, or a policy rejects the
    /// change.
    pub fn set_topic_config(
        &mut self,
        topic: &str,
        key: &str,
        value: Option<&str>,
    ) -> Result<(), ApiError> {
        self.topic(topic)?;
        self.change(|controller, proposal| {
            let resource = ConfigResource::topic(topic);
            check_configs(controller, proposal.state(), &resource, &[(key, value)])?;
            controller.replication().set_topic_config(proposal, topic, key, value)
        })
    }

    /// Starts to move a partition to `replicas`. The other replicas are removed when the new
    /// replicas are in sync.
    ///
    /// # Errors
    /// If the partition does not exist, or the replicas are not distinct, registered brokers. Also
    /// if an added broker is draining, or the replicas violate more rules of the controller's
    /// placer than the current replicas do.
    pub fn reassign(
        &mut self,
        topic: &str,
        partition: i32,
        replicas: &[NodeId],
    ) -> Result<(), ApiError> {
        let target = ReassignablePartition {
            partition_index: partition,
            replicas: Some(replicas.iter().map(|id| id.0).collect()),
            ..Default::default()
        };
        self.change(|controller, proposal| {
            controller.replication().reassign_partition(proposal, topic, &target)
        })
    }

    /// Makes an in-sync replica the leader of its partition at once, unless it leads already.
    ///
    /// The controller periodically gives the leadership back to the first replica. For a lasting
    /// change, also [`reassign`](Self::reassign) the partition, with `leader` first.
    ///
    /// # Errors
    /// If the partition does not exist, or `leader` is not in its ISR, is fenced or is shutting
    /// down. Also for a shard, which needs [`move_shard`](Self::move_shard).
    pub fn elect_leader(
        &mut self,
        topic: &str,
        partition: i32,
        leader: NodeId,
    ) -> Result<(), ApiError> {
        let id = quorate_metadata::PartitionId::new(self.topic(topic)?.id(), partition);
        self.change(|controller, proposal| {
            controller.replication().elect_in_sync_replica(proposal, id, leader)
        })
    }

    /// Starts to move a shard of a single-owner topic: `worker` prepares, the owner closes, and
    /// `worker` opens. Does nothing if the shard is already on `worker` or is moving there. The
    /// move is cancelled if `worker` fails to prepare.
    ///
    /// An unowned shard opens at once, even if it is quarantined.
    ///
    /// The balancer may move the shard again if the workers are uneven. To keep a shard on certain
    /// workers, give the placer a rule; to decide all moves yourself,
    /// [pause](Self::set_balancer_paused) the balancer.
    ///
    /// # Errors
    /// If there is no such shard, or `worker` is not an active worker, has a mark, or violates more
    /// rules of the placer than the owner. `REASSIGNMENT_IN_PROGRESS` while the shard closes or
    /// opens for another worker.
    pub fn move_shard(&mut self, topic: &str, shard: i32, worker: NodeId) -> Result<(), ApiError> {
        if !self.topic(topic)?.is_single_owner() {
            let message = format!("The topic '{topic}' is replicated; use Tx::reassign.");
            return Err(ApiError::new(ErrorCode::InvalidRequest, message));
        }
        self.reassign(topic, shard, &[worker])
    }

    /// Deletes a topic with its partitions, its configuration and its
    /// [entries](Self::put_for_topic).
    ///
    /// The call does nothing if the topic is already deleted, so a retry is harmless. **Take the id
    /// from the request.** If the manager looked up a name instead, a late retry would delete the
    /// next topic of that name. The client should look up the id once, before its first attempt.
    ///
    /// The manager no longer sees the topic. But a single-owner topic keeps its name, and
    /// [stays](Self::image_with_deleted_topics) for its workers, until they have deleted its
    /// shards.
    ///
    /// # Errors
    /// If `quorate.protected.topics` matches the topic, or `delete.topic.enable` is off.
    pub fn delete_topic(&mut self, topic: TopicId) -> Result<(), ApiError> {
        if self.image_with_deleted_topics().is_being_deleted(topic) {
            return Ok(());
        }
        self.force_delete_topic(topic)
    }

    /// Like [`delete_topic`](Self::delete_topic), but if the topic is already being deleted, the
    /// controller abandons the shards that are quarantined or have failed five times. Their data
    /// stays in your storage. With more than 10,000 failing shards, that may need several calls.
    ///
    /// # Errors
    /// As for `delete_topic`.
    pub fn force_delete_topic(&mut self, topic: TopicId) -> Result<(), ApiError> {
        let config = self.controller.config();
        if !config.delete_topic_enable {
            return Err(ApiError::with_default_message(ErrorCode::TopicDeletionDisabled));
        }

        let Some(found) = self.image_with_deleted_topics().topics().by_id(topic) else {
            return Ok(());
        };
        config.check_topic_deletion(found.name())?;
        self.change(|controller, proposal| controller.replication().delete_topic(proposal, topic))
    }

    fn topic(&self, name: &str) -> Result<Topic<'_>, ApiError> {
        self.image().topics().by_name(name).ok_or_else(|| {
            let message = format!("The topic '{name}' does not exist.");
            ApiError::new(ErrorCode::UnknownTopicOrPartition, message)
        })
    }
}

/// Brokers and workers. To list them, use [`brokers`](MetadataImage::brokers),
/// [`broker_settings`](MetadataImage::broker_settings) and
/// [`drain_progress`](MetadataImage::drain_progress) of the [image](Tx::image). Policies apply as
/// for IncrementalAlterConfigs, and a call that changes nothing writes nothing. A worker that has
/// left counts as registered as long as it has a label, a weight or a mark of an operator.
impl Tx<'_> {
    /// Sets a label, or removes it if there is no value. A label from a registration can only be
    /// overridden.
    ///
    /// # Errors
    /// If the broker is not registered, or the name or the value is empty or contains `,` or `=`.
    pub fn label_broker(
        &mut self,
        id: NodeId,
        name: &str,
        value: Option<&str>,
    ) -> Result<(), ApiError> {
        if name.contains(',') || value.is_some_and(|value| value.contains(',')) {
            return Err(ApiError::new(ErrorCode::InvalidConfig, "A label cannot contain a comma."));
        }

        let current = self.image().configs().get(&broker_resource(id), LABELS_CONFIG);
        let mut labels = parse_labels(current.unwrap_or_default()).unwrap_or_default();
        match value {
            Some(value) => labels.insert(name.to_owned(), value.to_owned()),
            None => labels.remove(name),
        };
        let text = Some(format_labels(&labels)).filter(|text| !text.is_empty());
        self.set_broker_config(id, LABELS_CONFIG, text.as_deref())
    }

    /// Sets the share of a broker, relative to the default of 100.
    ///
    /// # Errors
    /// If the broker is not registered, or the weight is not from 1 to 1,000,000.
    pub fn set_broker_weight(&mut self, id: NodeId, weight: u32) -> Result<(), ApiError> {
        self.set_broker_config(id, WEIGHT_CONFIG, Some(&weight.to_string()))
    }

    /// Marks a broker as draining. The balancer moves its shards and leaderships away. Its replicas
    /// move too if the [repair](crate::ControllerConfig::replace_after) is on. Otherwise move them
    /// with [`reassign`](Self::reassign) or `quorate rebalance`.
    ///
    /// # Errors
    /// If the broker is not registered.
    pub fn drain_broker(&mut self, id: NodeId) -> Result<(), ApiError> {
        self.set_broker_config(id, MARK_CONFIG, Some(BrokerMark::Drain.name()))
    }

    /// Marks a broker as demoted. The balancer moves its shards and leaderships away, and the
    /// broker keeps its replicas.
    ///
    /// # Errors
    /// If the broker is not registered, or is draining.
    pub fn demote_broker(&mut self, id: NodeId) -> Result<(), ApiError> {
        if self.image().broker_mark(id) == Some(BrokerMark::Drain) {
            let message = format!(
                "Broker {id} is draining, and a demotion would end that. Call restore_broker first."
            );
            return Err(ApiError::new(ErrorCode::InvalidRequest, message));
        }
        self.set_broker_config(id, MARK_CONFIG, Some(BrokerMark::Demote.name()))
    }

    /// Removes the mark of a broker.
    ///
    /// # Errors
    /// If the broker is not registered.
    pub fn restore_broker(&mut self, id: NodeId) -> Result<(), ApiError> {
        self.set_broker_config(id, MARK_CONFIG, None)
    }

    /// Removes the registration of a broker, with its labels, its weight and its mark. Stop its
    /// process first. If the broker is not registered, only its remaining settings are removed.
    ///
    /// # Errors
    /// If the broker still has replicas or shards.
    pub fn unregister_broker(&mut self, id: NodeId) -> Result<(), ApiError> {
        self.change(|controller, proposal| {
            controller.cluster().unregister_drained_broker(proposal, id)
        })
    }

    /// Pauses or resumes the balancer. Moves in flight complete.
    ///
    /// **A pause also stops the [repair](crate::ControllerConfig::replace_after),** so the replicas
    /// of dead and draining brokers are not replaced meanwhile.
    ///
    /// # Errors
    /// If a policy rejects the change.
    pub fn set_balancer_paused(&mut self, is_paused: bool) -> Result<(), ApiError> {
        self.set_config(&ConfigResource::cluster(), PAUSED_CONFIG, is_paused.then_some("true"))
    }

    fn set_broker_config(
        &mut self,
        id: NodeId,
        key: &str,
        value: Option<&str>,
    ) -> Result<(), ApiError> {
        if self.image().broker(id).is_none() && !self.image().has_operator_settings(id) {
            let message = format!("Broker {id} is not registered.");
            return Err(ApiError::new(ErrorCode::BrokerIdNotRegistered, message));
        }
        self.set_config(&broker_resource(id), key, value)
    }

    fn set_config(
        &mut self,
        resource: &ConfigResource,
        key: &str,
        value: Option<&str>,
    ) -> Result<(), ApiError> {
        if self.image().configs().get(resource, key) == value {
            return Ok(());
        }

        self.change(|controller, proposal| {
            check_configs(controller, proposal.state(), resource, &[(key, value)])?;
            Ok(proposal.push(config_record(resource, key, value))?)
        })
    }
}

impl fmt::Debug for Tx<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tx").field("principal", &self.principal()).finish_non_exhaustive()
    }
}

/// The error for the manager. A proposal that has failed remembers why, and the engine reports that
/// reason.
fn to_api_error(error: ItemError) -> ApiError {
    match error {
        ItemError::Api(error) => error,
        ItemError::Aborted(_) => {
            ApiError::new(ErrorCode::PolicyViolation, "the batch accepts no more records")
        }
    }
}
