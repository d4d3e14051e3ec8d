//! The places where Kafka's controller adds to a [`QuorumController`].
//!
//! A proposal belongs to one controller type, so Kafka's controller cannot pass its proposals to
//! the `QuorumController` inside it. The code that both share is generic over this trait instead.

use std::collections::BTreeMap;

use quorate_engine::Proposal;
use quorate_metadata::authorizer::Principal;
use quorate_metadata::{ConfigResource, MetadataImage};
use quorate_protocol::messages::Request;
use quorate_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfigs};
use quorate_protocol::records::VersionedRecord;
use quorate_types::{KRaftVersion, MonoTime};

use super::QuorumController;
use crate::manager::leader_state::UserLeaderState;
use crate::replication::TopicPlan;
use crate::{ApiError, ControllerContext};

/// The parts of a command that the managers need.
#[derive(Debug, Clone, Copy)]
pub struct RequestView<'a> {
    /// The request.
    pub body: &'a Request,
    /// The version of the request.
    pub api_version: i16,
    /// When this node received the request.
    pub received_at: MonoTime,
    /// The client.
    pub principal: &'a Principal,
    /// The finalized `kraft.version`, which brokers must support.
    pub kraft_version: KRaftVersion,
}

/// A [`QuorumController`], or a controller that contains one. No method has a default, so that
/// neither controller can forget a check.
pub trait ControllerExtension:
    ControllerContext<State = MetadataImage, Record = VersionedRecord>
{
    /// The limit on the partitions that one request creates or deletes.
    type Quota: MutationQuota<Self>;

    /// The settings, the placer and the user's manager.
    fn base(&self) -> &QuorumController;

    /// The request in a command.
    fn request(command: &Self::Command) -> RequestView<'_>;

    /// The state of the user's manager in the soft state.
    fn user_state(soft: &mut Self::SoftState) -> &mut UserLeaderState;

    /// Checks that entries of tables may be written.
    fn check_tables_enabled(&self, image: &MetadataImage) -> Result<(), ApiError>;

    /// Checks that single-owner topics may be created.
    fn check_shards_enabled(&self, image: &MetadataImage) -> Result<(), ApiError>;

    /// Validates new values of configurations. A key without a value is deleted.
    fn check_configs(
        &self,
        image: &MetadataImage,
        resource: &ConfigResource,
        changes: &[(&str, Option<&str>)],
    ) -> Result<(), ApiError>;

    /// Applies the operator's policy to a valid topic whose replicas are chosen.
    fn check_new_topic(
        &self,
        topic: &CreatableTopic,
        configs: &BTreeMap<String, String>,
        plan: &TopicPlan,
    ) -> Result<(), ApiError>;

    /// The configurations that the response lists for a topic that was created with `configs`.
    fn describe_new_topic(
        &self,
        image: &MetadataImage,
        configs: &BTreeMap<String, String>,
    ) -> Vec<CreatableTopicConfigs>;

    /// Whether any topic may be deleted.
    fn is_topic_deletion_enabled(&self) -> bool;

    /// Checks that this topic may be deleted.
    fn check_topic_deletion(&self, topic: &str) -> Result<(), ApiError>;
}

/// The mutation quota of one request (KIP-599).
pub trait MutationQuota<C: ControllerContext> {
    /// The quota of a request, which is strict from API version `strict_since` on.
    fn for_request(proposal: &Proposal<'_, C>, command: &C::Command, strict_since: i16) -> Self;

    /// Takes a token for each partition.
    fn take_quota_tokens(
        &mut self,
        proposal: &mut Proposal<'_, C>,
        partitions: usize,
    ) -> Result<(), ApiError>;

    /// The throttle time of the response, in milliseconds.
    fn throttle_time_ms(&self) -> i32;
}

/// No limit.
impl<C: ControllerContext> MutationQuota<C> for () {
    fn for_request(_: &Proposal<'_, C>, _: &C::Command, _: i16) {}

    fn take_quota_tokens(&mut self, _: &mut Proposal<'_, C>, _: usize) -> Result<(), ApiError> {
        Ok(())
    }

    fn throttle_time_ms(&self) -> i32 {
        0
    }
}
