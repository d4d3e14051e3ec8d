//! The calls for shards. A move is a reassignment in Kafka's protocol, and a retry is an unclean
//! election.

use quorate_controller::ApiError;
use quorate_metadata::shards::{SINGLE_OWNER_CONFIG, ShardPhase};
use quorate_metadata::{ConfigKind, MetadataImage, PartitionId, Topic};
use quorate_protocol::messages::alter_partition_reassignments::{
    ReassignablePartition, ReassignableTopic,
};
use quorate_protocol::messages::describe_configs::DescribeConfigsResource;
use quorate_protocol::messages::elect_leaders::TopicPartitions;
use quorate_protocol::messages::{
    AlterPartitionReassignmentsRequest, ApiKey, DescribeConfigsRequest, ElectLeadersRequest,
};
use quorate_types::{ErrorCode, NodeId};

use super::{AdminClient, AdminError, TopicSpec, check_error};

/// The type of election with which the controller gives an unowned shard to a worker.
const UNCLEAN_ELECTION: i8 = 1;

/// A server describes the configurations of about 2,700 topics at a time.
const TOPICS_PER_REQUEST: usize = 1_000;

/// Shards. Moves and retries need Alter on the cluster, and DescribeConfigs on the topic.
impl AdminClient {
    /// Creates a single-owner topic with up to about 10,000 shards. The call needs Create on the
    /// topic or on the cluster. A manager uses
    /// [`TopicSpec::single_owner`] instead.
    ///
    /// # Errors
    /// [`AdminError::Refused`] with `TOPIC_ALREADY_EXISTS` can also follow an attempt whose
    /// response was lost. `REASSIGNMENT_IN_PROGRESS` means that a topic of that name is still being
    /// deleted, so retry later.
    pub async fn create_single_owner_topic(
        &self,
        name: &str,
        shard_count: i32,
    ) -> Result<(), AdminError> {
        self.create_topic(TopicSpec::single_owner(name, shard_count)).await
    }

    /// Starts to move a shard: the target worker prepares, the current owner closes the shard, and
    /// the target opens it. The call returns when the move has begun.
    ///
    /// # Errors
    /// [`AdminError::Refused`] if the shard does not exist, or the target may not own it.
    pub async fn move_shard(
        &self,
        topic: &str,
        index: i32,
        target: NodeId,
    ) -> Result<(), AdminError> {
        self.check_single_owner(topic).await?;

        let shard = ReassignablePartition {
            partition_index: index,
            replicas: Some(vec![target.0]),
            ..Default::default()
        };
        let topic = ReassignableTopic {
            name: topic.to_owned(),
            partitions: vec![shard],
            ..Default::default()
        };
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: self.timeout_ms(),
            topics: vec![topic],
            ..Default::default()
        };

        let response = self.send(&request, |response| response.error_code).await?;
        check_error(response.error_code, &response.error_message)?;
        let Some(result) = response.responses.iter().flat_map(|topic| &topic.partitions).next()
        else {
            let api = ApiKey::AlterPartitionReassignments;
            return Err(AdminError::IncompleteResponse { api });
        };
        Ok(check_error(result.error_code, &result.error_message)?)
    }

    /// Ends the quarantine or the backoff of a shard, so that the controller assigns the shard to a
    /// worker again. Returns `false` if the shard needs no retry.
    ///
    /// Fix the cause first. Otherwise the shard crashes one more worker, and is quarantined for
    /// twice as long.
    ///
    /// # Errors
    /// See [`AdminError`].
    pub async fn retry_shard(&self, topic: &str, index: i32) -> Result<bool, AdminError> {
        self.check_single_owner(topic).await?;
        Ok(self.retry_shards(topic, vec![index]).await? > 0)
    }

    /// Ends the quarantine of all shards of a topic, as [`retry_shard`](Self::retry_shard) does for
    /// one shard. Returns how many shards were released. The call needs controllers, and also Read
    /// on the topic `quorate:observer`.
    ///
    /// # Errors
    /// The first refusal. The other shards may have been released.
    pub async fn retry_quarantined_shards(&self, topic: &str) -> Result<usize, AdminError> {
        self.check_single_owner(topic).await?;

        let image = self.read_metadata().await?;
        let Some(found) = image.topics().by_name(topic) else {
            let message = "the topic was deleted meanwhile";
            return Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, message).into());
        };
        self.retry_shards(topic, quarantined_shards(&image, found)).await
    }

    /// Ends every quarantine in the cluster, for example after the rollback of a bad release.
    /// Returns how many shards were released. The call needs controllers, Alter on the cluster,
    /// and Read on the topic `quorate:observer`.
    ///
    /// # Errors
    /// The first refusal, after all topics were tried. The call is idempotent.
    pub async fn retry_all_quarantined_shards(&self) -> Result<usize, AdminError> {
        let image = self.read_metadata().await?;

        let mut released_count = 0;
        let mut first_refusal = None;
        for topic in image.topics().iter().filter(|topic| topic.is_single_owner()) {
            let quarantined = quarantined_shards(&image, topic);
            if quarantined.is_empty() {
                continue;
            }

            // For example, a topic whose pool has no worker must not keep the others waiting.
            match self.retry_shards(topic.name(), quarantined).await {
                Ok(count) => released_count += count,
                Err(error @ AdminError::Refused { .. }) => {
                    first_refusal.get_or_insert(error);
                }
                Err(error) => return Err(error),
            }
        }
        first_refusal.map_or(Ok(released_count), Err)
    }

    /// Tells for each topic whether it is a single-owner topic, or why the server does not describe
    /// it. The call needs DescribeConfigs on the topics.
    ///
    /// # Errors
    /// If no server responds in time.
    pub async fn are_single_owner(
        &self,
        topics: &[&str],
    ) -> Result<Vec<Result<bool, ApiError>>, AdminError> {
        let mut results = Vec::new();
        for names in topics.chunks(TOPICS_PER_REQUEST) {
            let resources: Vec<_> = names
                .iter()
                .map(|name| DescribeConfigsResource {
                    resource_type: ConfigKind::TOPIC.0,
                    resource_name: (*name).to_owned(),
                    configuration_keys: Some(vec![SINGLE_OWNER_CONFIG.to_owned()]),
                    ..Default::default()
                })
                .collect();
            let request = DescribeConfigsRequest { resources, ..Default::default() };

            let response = self.send(&request, |_| ErrorCode::None).await?;
            if response.results.len() != names.len() {
                return Err(AdminError::IncompleteResponse { api: ApiKey::DescribeConfigs });
            }
            for topic in response.results {
                let is_single_owner =
                    topic.configs.iter().any(|config| config.name == SINGLE_OWNER_CONFIG);
                let described = check_error(topic.error_code, &topic.error_message);
                results.push(described.map(|()| is_single_owner));
            }
        }
        Ok(results)
    }

    /// For a topic with replicas, the requests for shards would drop copies or elect a leader that
    /// lacks records.
    async fn check_single_owner(&self, topic: &str) -> Result<(), AdminError> {
        match self.are_single_owner(&[topic]).await?.pop().transpose()? {
            Some(true) => Ok(()),
            _ => Err(AdminError::NotSingleOwner { topic: topic.to_owned() }),
        }
    }

    /// Returns how many of the shards had no owner.
    async fn retry_shards(&self, topic: &str, indexes: Vec<i32>) -> Result<usize, AdminError> {
        let shard_count = indexes.len();
        let topic =
            TopicPartitions { topic: topic.to_owned(), partitions: indexes, ..Default::default() };
        let request = ElectLeadersRequest {
            election_type: UNCLEAN_ELECTION,
            topic_partitions: Some(vec![topic]),
            timeout_ms: self.timeout_ms(),
            ..Default::default()
        };

        let response = self.send(&request, |response| response.error_code).await?;
        check_error(response.error_code, &None)?;
        let results =
            response.replica_election_results.iter().flat_map(|topic| &topic.partition_result);
        if results.clone().count() != shard_count {
            return Err(AdminError::IncompleteResponse { api: ApiKey::ElectLeaders });
        }

        let mut retried_count = 0;
        for result in results.filter(|result| result.error_code != ErrorCode::ElectionNotNeeded) {
            check_error(result.error_code, &result.error_message)?;
            retried_count += 1;
        }
        Ok(retried_count)
    }
}

fn quarantined_shards(image: &MetadataImage, topic: Topic<'_>) -> Vec<i32> {
    let mut quarantined = Vec::new();
    for (index, shard) in topic.partitions() {
        let failure = image.shard_failure(PartitionId::new(topic.id(), index));
        if ShardPhase::of(&shard) == ShardPhase::Unowned
            && failure.is_some_and(|failure| failure.is_quarantined())
        {
            quarantined.push(index);
        }
    }
    quarantined
}
