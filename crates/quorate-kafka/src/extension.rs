//! The checks that Kafka's controller adds to those of its [`QuorumController`]. They apply to
//! Kafka's requests and to the changes of a user's manager alike.

use std::collections::BTreeMap;

use quorate_config::ConfigKey;
use quorate_controller::__private::{
    ControllerExtension, RequestView, UserLeaderState, policy_error,
};
use quorate_controller::replication::TopicPlan;
use quorate_controller::{ApiError, QuorumController};
use quorate_metadata::shards::SINGLE_OWNER_CONFIG;
use quorate_metadata::{ConfigResource, MetadataImage};
use quorate_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfigs};
use quorate_types::ErrorCode;

use crate::configs::{ConfigChange, ResourceExistence, check_config_changes};
use crate::security::ControllerMutationQuota;
use crate::{Command, KafkaController, NewTopic, NewTopicReplicas, SoftState, features};

impl ControllerExtension for KafkaController {
    type Quota = ControllerMutationQuota;

    fn base(&self) -> &QuorumController {
        &self.base
    }

    fn request(Command { context, request }: &Command) -> RequestView<'_> {
        RequestView {
            body: request.body(),
            api_version: context.api_version,
            received_at: context.received_at,
            principal: &context.principal,
            kraft_version: context.kraft_version,
        }
    }

    fn user_state(soft: &mut SoftState) -> &mut UserLeaderState {
        &mut soft.user_state
    }

    fn check_tables_enabled(&self, image: &MetadataImage) -> Result<(), ApiError> {
        Ok(features::check_tables_enabled(self.config(), image)?)
    }

    fn check_shards_enabled(&self, image: &MetadataImage) -> Result<(), ApiError> {
        if !self.config().supports_tables() {
            let message = format!(
                "{SINGLE_OWNER_CONFIG} needs quorate.shards.enable=true on all controllers."
            );
            return Err(ApiError::new(ErrorCode::InvalidConfig, message));
        }
        self.check_tables_enabled(image)
    }

    fn check_configs(
        &self,
        image: &MetadataImage,
        resource: &ConfigResource,
        changes: &[(&str, Option<&str>)],
    ) -> Result<(), ApiError> {
        let changes = changes.iter().map(|&(name, value)| {
            let change = value.map_or(ConfigChange::Delete, |it| ConfigChange::Set(it.to_owned()));
            (name.to_owned(), change)
        });
        let existence = ResourceExistence::NotChecked;
        check_config_changes(self, image, resource, &changes.collect(), existence)?;
        Ok(())
    }

    fn check_new_topic(
        &self,
        topic: &CreatableTopic,
        configs: &BTreeMap<String, String>,
        plan: &TopicPlan,
    ) -> Result<(), ApiError> {
        let Some(policy) = &self.config().plugins.create_topic_policy else {
            return Ok(());
        };

        let replicas = if topic.assignments.is_empty() {
            NewTopicReplicas::Automatic {
                partitions: plan.partition_count(),
                replication_factor: plan.replication_factor(),
            }
        } else {
            NewTopicReplicas::Manual(plan.replicas())
        };
        policy.check(&NewTopic { name: &topic.name, replicas, configs }).map_err(policy_error)
    }

    fn describe_new_topic(
        &self,
        image: &MetadataImage,
        configs: &BTreeMap<String, String>,
    ) -> Vec<CreatableTopicConfigs> {
        let resolver = self.topic_config_resolver(image);
        let is_shown = |key: &&ConfigKey| !key.is_internal || configs.contains_key(key.name);

        let keys = self.config().plugins.topic_config_keys();
        keys.iter()
            .filter(is_shown)
            .map(|key| {
                let own = configs.get(key.name).map(String::as_str);
                let layer = resolver.effective_config_with_own_value(key, own);
                CreatableTopicConfigs {
                    name: key.name.to_string(),
                    value: layer.value,
                    read_only: false,
                    config_source: layer.source.to_wire(),
                    is_sensitive: false,
                    ..Default::default()
                }
            })
            .collect()
    }

    fn is_topic_deletion_enabled(&self) -> bool {
        self.config().delete_topic_enable
    }

    fn check_topic_deletion(&self, topic: &str) -> Result<(), ApiError> {
        let protected = self.config().protected_topics.as_ref();
        protected.map_or(Ok(()), |protected| protected.check_deletion(topic))
    }
}
