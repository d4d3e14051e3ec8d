//! Faulty placers and policies cost one request, and the controller continues.

use std::collections::BTreeMap;

use quorate_controller::{
    AlterConfigPolicy, ApiError, CreateTopicPolicy, NewTopic, NewTopicReplicas, Plugins,
};
use quorate_engine::CommandError;
use quorate_metadata::authorizer::{Action, AuthorizationResult, Authorizer};
use quorate_metadata::{ConfigResource, MetadataImage};
use quorate_placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, StripedPlacer, TopicDescriber, UsableBroker,
};
use quorate_protocol::messages::create_partitions::CreatePartitionsTopic;
use quorate_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    IncrementalAlterConfigsRequest, Request,
};
use quorate_types::{ErrorCode, NodeId, Rng};

use crate::cluster::{TestController, forwarded_context, node_list, placed_topic};
use crate::mutation_quota::set_mutation_rate;

/// The number of partitions for which the placer panics.
const PANIC_PARTITIONS: i32 = 13;

/// Places replicas in stripes, but panics for [`PANIC_PARTITIONS`] partitions.
struct PanickingPlacer;

impl ReplicaPlacer for PanickingPlacer {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        assert_ne!(spec.partitions, PANIC_PARTITIONS);
        StripedPlacer.place(rng, topic, spec, brokers)
    }
}

/// Panics when a topic `panic` is created, and when the configuration of `a` changes.
struct PanickingPolicy;

impl CreateTopicPolicy for PanickingPolicy {
    fn check(&self, topic: &NewTopic<'_>) -> Result<(), ApiError> {
        assert_ne!(topic.name, "panic");
        Ok(())
    }
}

impl AlterConfigPolicy for PanickingPolicy {
    fn check(
        &self,
        resource: &ConfigResource,
        changes: &BTreeMap<&str, Option<&str>>,
    ) -> Result<(), ApiError> {
        assert!(&*resource.name != "a" || changes.is_empty());
        Ok(())
    }
}

fn create_topics_request(topics: &[(&str, i32)]) -> Request {
    let topics = topics.iter().map(|(name, count)| placed_topic(name, *count, 1));
    CreateTopicsRequest { topics: topics.collect(), ..Default::default() }.into()
}

fn create_partitions_request(name: &str, count: i32) -> Request {
    let topic =
        CreatePartitionsTopic { name: name.into(), count, assignments: None, ..Default::default() };
    CreatePartitionsRequest { topics: vec![topic], ..Default::default() }.into()
}

fn alter_configs_request(topics: &[&str]) -> Request {
    let change = AlterableConfig {
        name: "retention.ms".into(),
        value: Some("1000".into()),
        ..Default::default()
    };
    let resources = topics.iter().map(|name| AlterConfigsResource {
        resource_type: 2,
        resource_name: (*name).into(),
        configs: vec![change.clone()],
        ..Default::default()
    });
    IncrementalAlterConfigsRequest { resources: resources.collect(), ..Default::default() }.into()
}

#[test]
fn a_panicking_plugin_costs_one_request_and_changes_nothing() {
    let plugins = Plugins::default()
        .with_placer(PanickingPlacer)
        .with_create_topic_policy(PanickingPolicy)
        .with_alter_config_policy(PanickingPolicy);
    let mut cluster = TestController::with_plugins(plugins);
    cluster.start_brokers(3);
    set_mutation_rate(&mut cluster, &[("user", Some("alice"))], Some(1000.0));
    cluster.request_context = forwarded_context("alice", None);
    cluster.create_topic(placed_topic("a", 2, 1));
    let requests = [
        ("placer, create", create_topics_request(&[("b", 1), ("c", PANIC_PARTITIONS)])),
        ("placer, grow", create_partitions_request("a", 2 + PANIC_PARTITIONS)),
        ("create policy", create_topics_request(&[("b", 1), ("panic", 1)])),
        ("alter policy", alter_configs_request(&["next-1", "a"])),
    ];
    let soft_state = |cluster: &TestController| format!("{:?}", cluster.node.soft_state());
    for (count, (case, request)) in (1..).zip(requests) {
        let image = cluster.image().clone();
        let soft = soft_state(&cluster);
        let end = cluster.node.end();
        let refused = cluster.try_send_request::<CreateTopicsResponse>(request);
        assert_eq!(refused.unwrap_err(), CommandError::Failed, "{case}");
        assert_eq!(cluster.node.errors().len(), count, "{case}");
        assert_eq!(cluster.node.end(), end, "{case}");
        assert_eq!(*cluster.image(), image, "{case}");
        assert_eq!(soft_state(&cluster), soft, "sessions and quotas after {case}");
        let next = cluster.create_topic(placed_topic(&format!("next-{count}"), 1, 1));
        assert!(next.error_code.is_none(), "after {case}: {next:?}");
    }
}

/// Places every partition on these brokers.
struct FixedPlacer(&'static [i32]);

impl ReplicaPlacer for FixedPlacer {
    fn place(
        &self,
        _: &mut Rng,
        _: &dyn TopicDescriber,
        spec: PlacementSpec,
        _: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        Ok(vec![node_list(self.0).to_vec(); spec.partitions as usize])
    }
}

#[test]
fn invalid_results_of_a_placer_are_rejected_with_the_reason() {
    let cases: [(&[i32], &str); 5] = [
        (&[1, 1], "partition 1 is on broker 1 more than once"),
        (&[1, 9], "partition 1 is on broker 9, which cannot have replicas"),
        (&[3, 1], "partition 1 is led by broker 3, which is fenced"),
        (&[1], "partition 1 has 1 replica(s) instead of 2"),
        (&[1, 2, 3], "partition 1 has 3 replica(s) instead of 2"),
    ];
    for (response, error) in cases {
        let placer = FixedPlacer(response);
        let mut cluster = TestController::with_plugins(Plugins::default().with_placer(placer));
        cluster.start_brokers(3);
        cluster.fence_broker(3);
        cluster.create_assigned_topic("t", &[&[1, 2]]);
        let end = cluster.node.end();
        let created = cluster.create_topic(placed_topic("u", 1, 2));
        let grown: CreatePartitionsResponse =
            cluster.send_request(create_partitions_request("t", 2));
        let grown = &grown.results[0];
        for (code, message, topic, error) in [
            (
                created.error_code,
                created.error_message,
                "u",
                error.replacen("partition 1", "partition 0", 1),
            ),
            (grown.error_code, grown.error_message.clone(), "t", error.to_owned()),
        ] {
            let expected = format!(
                "The replica placer returned an invalid assignment for topic '{topic}': {error}."
            );
            assert_eq!(message, Some(expected));
            assert_eq!(code, ErrorCode::UnknownServerError);
        }
        assert_eq!(cluster.node.end(), end, "{response:?} was written");
    }
}

/// Rejects topics without an error code.
struct PolicyWithoutErrorCode;

impl CreateTopicPolicy for PolicyWithoutErrorCode {
    fn check(&self, topic: &NewTopic<'_>) -> Result<(), ApiError> {
        Err(ApiError::new(ErrorCode::None, topic.name))
    }
}

#[test]
fn a_policy_error_without_a_code_is_a_policy_violation() {
    let plugins = Plugins::default().with_create_topic_policy(PolicyWithoutErrorCode);
    let mut cluster = TestController::with_plugins(plugins);
    cluster.start_brokers(1);
    let refused = cluster.create_topic(placed_topic("t", 1, 1));
    assert_eq!(refused.error_code, ErrorCode::PolicyViolation);
    assert_eq!(refused.error_message.as_deref(), Some("t"));
}

struct DenyAll;

impl Authorizer for DenyAll {
    fn authorize(&self, _: &Action<'_>, _: &MetadataImage) -> AuthorizationResult {
        AuthorizationResult::Denied
    }
}

#[test]
fn an_authorizer_plugin_applies_without_any_settings() {
    let mut cluster = TestController::with_plugins(Plugins::default().with_authorizer(DenyAll));
    assert_eq!(cluster.unregister_broker(1), ErrorCode::ClusterAuthorizationFailed);

    // The metadata topic has one error, whoever requests it.
    let result = cluster.create_topic(placed_topic("__cluster_metadata", 1, 1));
    assert_eq!(result.error_code, ErrorCode::InvalidRequest);
}

struct OnlyManualAssignments;

impl CreateTopicPolicy for OnlyManualAssignments {
    fn check(&self, topic: &NewTopic<'_>) -> Result<(), ApiError> {
        let is_manual = matches!(topic.replicas, NewTopicReplicas::Manual(_));
        if is_manual { Ok(()) } else { Err(ErrorCode::PolicyViolation.into()) }
    }
}

#[test]
fn a_policy_sees_whether_the_client_has_chosen_the_replicas() {
    let plugins = Plugins::default().with_create_topic_policy(OnlyManualAssignments);
    let mut cluster = TestController::with_plugins(plugins);
    cluster.start_brokers(1);

    cluster.create_assigned_topic("manual", &[&[1]]);
    let placed = cluster.create_topic(placed_topic("placed", 1, 1));
    assert_eq!(placed.error_code, ErrorCode::PolicyViolation);
}
