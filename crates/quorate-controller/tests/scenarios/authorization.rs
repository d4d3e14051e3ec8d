//! Permissions on the resources that a request names.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_controller::__private::{
    DescribeClusterContext, DescribeConfigsContext, denied_cluster_operation, describe_cluster,
    describe_configs,
};
use quorate_controller::Plugins;
use quorate_metadata::authorizer::{
    Action, AuthorizationResult, Authorizer, AuthorizerConfig, ClientAuthorizer, Principal,
};
use quorate_metadata::{AclOperation, MetadataImage, ResourceType};
use quorate_protocol::messages::alter_configs::AlterConfigsResource as LegacyResource;
use quorate_protocol::messages::create_acls::AclCreation;
use quorate_protocol::messages::create_partitions::CreatePartitionsTopic;
use quorate_protocol::messages::create_topics::CreatableTopicResult;
use quorate_protocol::messages::delete_topics::DeletableTopicResult;
use quorate_protocol::messages::describe_configs::DescribeConfigsResource;
use quorate_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, ApiKey, CreatePartitionsRequest,
    CreatePartitionsResponse, DescribeClusterRequest, DescribeConfigsRequest,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use quorate_types::ErrorCode::None as NoError;
use quorate_types::{ErrorCode, NodeId, Uuid};

use crate::acls::{cluster_with_authorizer, create_acls};
use crate::cluster::{TestController, assigned_topic};

const TOPIC_RESOURCE: i8 = 2;
const GROUP_RESOURCE: i8 = 3;
const CLUSTER_RESOURCE: i8 = 4;

const CREATE: i8 = 5;
const DELETE: i8 = 6;
const ALTER: i8 = 7;
const DESCRIBE: i8 = 8;
const CLUSTER_ACTION: i8 = 9;
const DESCRIBE_CONFIGS: i8 = 10;
const ALTER_CONFIGS: i8 = 11;

/// A cluster with a broker, the topics `orders` and `secrets`, and ACLs for alice.
fn cluster_with_acls(operations: &[(i8, &str, i8)]) -> TestController {
    let mut cluster = cluster_with_authorizer();
    cluster.start_brokers(1);
    cluster.create_assigned_topic("orders", &[&[1]]);
    cluster.create_assigned_topic("secrets", &[&[1]]);
    allow_alice(&mut cluster, operations);
    cluster
}

fn allow_alice(cluster: &mut TestController, operations: &[(i8, &str, i8)]) {
    let creation = |(resource_type, name, operation): &(i8, &str, i8)| AclCreation {
        resource_type: *resource_type,
        resource_name: (*name).into(),
        resource_pattern_type: 3,
        principal: "User:alice".into(),
        host: "*".into(),
        operation: *operation,
        permission_type: 3,
        ..Default::default()
    };
    let results = create_acls(cluster, operations.iter().map(creation).collect());
    assert!(results.iter().all(|(error, _)| error.is_none()));
}

fn create_topics_as_alice(
    cluster: &mut TestController,
    names: &[&str],
) -> Vec<CreatableTopicResult> {
    let topics = names.iter().map(|name| assigned_topic(name, &[&[1]], &[])).collect();
    cluster.as_user("alice", |cluster| cluster.create_topics(topics)).topics
}

#[test]
fn creating_a_topic_needs_create_on_the_topic_or_the_cluster() {
    let mut cluster = cluster_with_acls(&[(TOPIC_RESOURCE, "mine", CREATE)]);
    let results = create_topics_as_alice(&mut cluster, &["theirs", "mine", "orders"]);
    let results: Vec<_> = results
        .iter()
        .map(|it| (it.name.as_str(), it.error_code, it.error_message.as_deref()))
        .collect();
    let denied = (ErrorCode::TopicAuthorizationFailed, Some("Authorization failed."));
    assert_eq!(
        results,
        [("mine", NoError, None), ("orders", denied.0, denied.1), ("theirs", denied.0, denied.1),]
    );
    assert!(cluster.image().topics().by_name("theirs").is_none());
    allow_alice(&mut cluster, &[(CLUSTER_RESOURCE, "kafka-cluster", CREATE)]);
    let results = create_topics_as_alice(&mut cluster, &["theirs"]);
    assert_eq!(results[0].error_code, NoError);
}

#[test]
fn seeing_the_configuration_of_a_new_topic_needs_describe_configs() {
    let mut cluster = cluster_with_acls(&[
        (CLUSTER_RESOURCE, "kafka-cluster", CREATE),
        (TOPIC_RESOURCE, "seen", DESCRIBE_CONFIGS),
    ]);
    let results = create_topics_as_alice(&mut cluster, &["hidden", "seen"]);
    let [hidden, seen] = &results[..] else {
        panic!("two results: {results:?}");
    };
    assert_eq!((hidden.error_code, seen.error_code), Default::default());
    assert_eq!(hidden.topic_config_error_code, ErrorCode::TopicAuthorizationFailed);
    assert_eq!((hidden.num_partitions, hidden.replication_factor), (-1, -1));
    assert_eq!(hidden.configs, Some(Vec::new()));
    assert_ne!(hidden.topic_id, Uuid::ZERO);
    assert_eq!(seen.topic_config_error_code, NoError);
    assert_eq!((seen.num_partitions, seen.replication_factor), (1, 1));
    assert!(seen.configs.as_ref().is_some_and(|configs| configs.len() > 20));
}

fn delete_topics_as_alice(
    cluster: &mut TestController,
    topics: &[(Option<&str>, Uuid)],
) -> Vec<DeletableTopicResult> {
    cluster.as_user("alice", |cluster| cluster.delete_topics(topics)).responses
}

fn topic_id(cluster: &TestController, topic: &str) -> Uuid {
    let topic = cluster.image().topics().by_name(topic);
    topic.expect("the topic exists").id().0
}

#[test]
fn deleting_a_topic_without_describe_does_not_reveal_whether_it_exists() {
    let mut cluster = cluster_with_acls(&[]);
    let secrets = topic_id(&cluster, "secrets");
    let denied = ErrorCode::TopicAuthorizationFailed;
    for (topic, response) in [
        ((Some("secrets"), Uuid::ZERO), (Some("secrets"), Uuid::ZERO)),
        ((Some("nothing"), Uuid::ZERO), (Some("nothing"), Uuid::ZERO)),
        ((None, secrets), (None, secrets)),
    ] {
        let results = delete_topics_as_alice(&mut cluster, &[topic]);
        let result = &results[0];
        assert_eq!((result.name.as_deref(), result.topic_id), response);
        assert_eq!(result.error_code, denied);
        assert_eq!(result.error_message.as_deref(), Some("Topic authorization failed."));
    }
    assert!(cluster.image().topics().by_name("secrets").is_some());
}

#[test]
fn deleting_a_topic_with_describe_only_fails_and_shows_its_name() {
    let mut cluster = cluster_with_acls(&[
        (TOPIC_RESOURCE, "orders", DESCRIBE),
        (TOPIC_RESOURCE, "lost", DESCRIBE),
    ]);
    let orders = topic_id(&cluster, "orders");
    let results = delete_topics_as_alice(&mut cluster, &[(None, orders)]);
    assert_eq!(results[0].name.as_deref(), Some("orders"));
    assert_eq!(results[0].error_code, ErrorCode::TopicAuthorizationFailed);
    let results = delete_topics_as_alice(&mut cluster, &[(Some("orders"), Uuid::ZERO)]);
    assert_eq!(results[0].error_code, ErrorCode::TopicAuthorizationFailed);
    let results = delete_topics_as_alice(&mut cluster, &[(Some("lost"), Uuid::ZERO)]);
    assert_eq!(results[0].error_code, ErrorCode::UnknownTopicOrPartition);
    assert!(cluster.image().topics().by_name("orders").is_some());
}

#[test]
fn deleting_a_topic_needs_delete_on_the_topic_or_the_cluster() {
    let mut cluster = cluster_with_acls(&[(TOPIC_RESOURCE, "orders", DELETE)]);
    let orders = topic_id(&cluster, "orders");
    let secrets = topic_id(&cluster, "secrets");
    let results = delete_topics_as_alice(&mut cluster, &[(None, orders)]);
    assert_eq!(results[0].error_code, NoError);
    assert_eq!(results[0].name.as_deref(), Some("orders"));
    allow_alice(&mut cluster, &[(CLUSTER_RESOURCE, "kafka-cluster", DELETE)]);
    let results = delete_topics_as_alice(&mut cluster, &[(None, secrets)]);
    assert_eq!(results[0].error_code, NoError);
}

#[test]
fn creating_partitions_needs_alter_on_the_topic() {
    let mut cluster = cluster_with_acls(&[(TOPIC_RESOURCE, "orders", ALTER)]);
    let topics = ["orders", "secrets", "nothing"].map(|name| CreatePartitionsTopic {
        name: name.into(),
        count: 2,
        assignments: None,
        ..Default::default()
    });
    let request = CreatePartitionsRequest { topics: topics.into(), ..Default::default() };
    let response: CreatePartitionsResponse =
        cluster.as_user("alice", |cluster| cluster.send_request(request));
    let results: Vec<_> =
        response.results.into_iter().map(|it| (it.name, it.error_code, it.error_message)).collect();
    let denied = |name: &str| (name.to_owned(), ErrorCode::TopicAuthorizationFailed, None);
    assert_eq!(
        results,
        [("orders".to_owned(), NoError, None), denied("secrets"), denied("nothing"),]
    );
}

/// Resources with configurations, and the resources of the ACLs that give permission.
const CONFIG_RESOURCES: [(i8, &str, i8, &str); 4] = [
    (2, "orders", TOPIC_RESOURCE, "orders"),
    (4, "1", CLUSTER_RESOURCE, "kafka-cluster"),
    (16, "metrics", CLUSTER_RESOURCE, "kafka-cluster"),
    (32, "group", GROUP_RESOURCE, "group"),
];

fn alter_config(
    cluster: &mut TestController,
    resource_type: i8,
    name: &str,
    configs: &[AlterableConfig],
) -> (ErrorCode, String) {
    let request = IncrementalAlterConfigsRequest {
        resources: vec![AlterConfigsResource {
            resource_type,
            resource_name: name.into(),
            configs: configs.to_vec(),
            ..Default::default()
        }],
        ..Default::default()
    };
    let response: IncrementalAlterConfigsResponse =
        cluster.as_user("alice", |cluster| cluster.send_request(request));
    let result = &response.responses[0];
    let message = result.error_message.clone().unwrap_or_default();
    (result.error_code, message)
}

fn alter_config_legacy(
    cluster: &mut TestController,
    resource_type: i8,
    name: &str,
) -> (ErrorCode, String) {
    let request = AlterConfigsRequest {
        resources: vec![LegacyResource {
            resource_type,
            resource_name: name.into(),
            ..Default::default()
        }],
        ..Default::default()
    };
    let response: AlterConfigsResponse =
        cluster.as_user("alice", |cluster| cluster.send_request(request));
    let result = &response.responses[0];
    let message = result.error_message.clone().unwrap_or_default();
    (result.error_code, message)
}

fn describe_configs_error(cluster: &TestController, resource_type: i8, name: &str) -> ErrorCode {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type,
            resource_name: name.into(),
            ..Default::default()
        }],
        ..Default::default()
    };
    let config = AuthorizerConfig::default();
    let alice = Principal::user("alice");
    let context = DescribeConfigsContext {
        is_broker: false,
        image: cluster.image(),
        node_id: NodeId(1),
        static_configs: &Default::default(),
        described_settings: &[],
        topic_config_keys: &Default::default(),
        loggers: None,
        authorizer: ClientAuthorizer::new(Some(&config), None, cluster.image(), &alice, "10.0.0.1"),
    };
    describe_configs(&context, &request).results[0].error_code
}

#[test]
fn configurations_need_permissions_on_their_resource() {
    for (kind, name, resource_type, resource) in CONFIG_RESOURCES {
        let mut cluster = cluster_with_acls(&[]);
        let (denied, message) = match resource_type {
            TOPIC_RESOURCE => (ErrorCode::TopicAuthorizationFailed, "Topic"),
            GROUP_RESOURCE => (ErrorCode::GroupAuthorizationFailed, "Group"),
            _ => (ErrorCode::ClusterAuthorizationFailed, "Cluster"),
        };
        let message = format!("{message} authorization failed.");
        let expected = (denied, message);
        assert_eq!(alter_config(&mut cluster, kind, name, &[]), expected);
        assert_eq!(alter_config_legacy(&mut cluster, kind, name), expected);
        assert_eq!(describe_configs_error(&cluster, kind, name), denied);
        allow_alice(&mut cluster, &[(resource_type, resource, DESCRIBE_CONFIGS)]);
        assert_eq!(alter_config(&mut cluster, kind, name, &[]).0, denied, "{name}");
        assert_eq!(describe_configs_error(&cluster, kind, name), NoError, "{name}");
        // ALTER_CONFIGS includes DESCRIBE_CONFIGS.
        let mut cluster = cluster_with_acls(&[(resource_type, resource, ALTER_CONFIGS)]);
        assert_eq!(alter_config(&mut cluster, kind, name, &[]).0, NoError);
        assert_eq!(alter_config_legacy(&mut cluster, kind, name).0, NoError);
        assert_eq!(describe_configs_error(&cluster, kind, name), NoError);
    }
}

#[test]
fn denied_resources_do_not_affect_the_others() {
    let mut cluster = cluster_with_acls(&[(TOPIC_RESOURCE, "orders", ALTER_CONFIGS)]);
    let resources = ["secrets", "orders"].map(|name| AlterConfigsResource {
        resource_type: 2,
        resource_name: name.into(),
        configs: vec![AlterableConfig {
            name: "retention.ms".into(),
            value: Some("5".into()),
            ..Default::default()
        }],
        ..Default::default()
    });
    let request =
        IncrementalAlterConfigsRequest { resources: resources.into(), ..Default::default() };
    let response: IncrementalAlterConfigsResponse =
        cluster.as_user("alice", |cluster| cluster.send_request(request));
    let errors: Vec<ErrorCode> = response.responses.iter().map(|it| it.error_code).collect();
    assert_eq!(errors, [ErrorCode::TopicAuthorizationFailed, NoError]);
    let configs = cluster.image().configs();
    assert_eq!(configs.topic_config("secrets", "retention.ms"), None);
    assert_eq!(configs.topic_config("orders", "retention.ms"), Some("5"));
}

#[test]
fn changing_log_levels_needs_cluster_action() {
    let mut cluster = cluster_with_acls(&[]);
    let loggers = |cluster: &mut TestController, node: &str, config_operation| {
        let change = AlterableConfig {
            name: "kafka".into(),
            config_operation,
            value: Some("DEBUG".into()),
            ..Default::default()
        };
        alter_config(cluster, 8, node, &[change])
    };
    assert_eq!(
        loggers(&mut cluster, "3000", 0),
        (ErrorCode::ClusterAuthorizationFailed, "Cluster authorization failed.".into())
    );
    allow_alice(&mut cluster, &[(CLUSTER_RESOURCE, "kafka-cluster", CLUSTER_ACTION)]);
    for (node, operation, code, message) in [
        ("x", 0, ErrorCode::InvalidRequest, "Node id must be an integer, but it is: x"),
        ("5", 0, ErrorCode::InvalidRequest, "Unexpected node id. Expected 3000, but received 5"),
        (
            "3000",
            2,
            ErrorCode::InvalidRequest,
            "APPEND operation is not allowed for the BROKER_LOGGER resource",
        ),
        ("3000", 0, ErrorCode::InvalidConfig, "Logger kafka does not exist!"),
    ] {
        assert_eq!(loggers(&mut cluster, node, operation), (code, message.to_owned()));
    }
    assert_eq!(
        alter_config_legacy(&mut cluster, 8, "3000"),
        (ErrorCode::InvalidRequest, "Unexpected resource type BROKER_LOGGER.".into())
    );
}

#[test]
fn describe_cluster_needs_alter_and_lists_allowed_operations() {
    let describe = |cluster: &TestController| {
        let config = AuthorizerConfig::default();
        let alice = Principal::user("alice");
        let context = DescribeClusterContext {
            image: cluster.image(),
            cluster_id: "stories",
            listener: "CONTROLLER",
            leader: None,
            authorizer: ClientAuthorizer::new(
                Some(&config),
                None,
                cluster.image(),
                &alice,
                "10.0.0.1",
            ),
        };
        let request = DescribeClusterRequest {
            endpoint_type: 2,
            include_cluster_authorized_operations: true,
            ..Default::default()
        };
        let response = describe_cluster(&context, &request, 1);
        (response.error_code, response.cluster_authorized_operations)
    };
    let mut cluster = cluster_with_acls(&[(CLUSTER_RESOURCE, "kafka-cluster", DESCRIBE)]);
    assert_eq!(describe(&cluster).0, ErrorCode::ClusterAuthorizationFailed);
    allow_alice(&mut cluster, &[(CLUSTER_RESOURCE, "kafka-cluster", ALTER)]);
    assert_eq!(describe(&cluster), (NoError, 1 << ALTER | 1 << DESCRIBE));
}

#[test]
fn denials_take_precedence_and_prefixes_and_hosts_match() {
    let mut cluster = cluster_with_acls(&[]);
    let rule = |name: &str, pattern, host: &str, permission_type| AclCreation {
        resource_type: TOPIC_RESOURCE,
        resource_name: name.into(),
        resource_pattern_type: pattern,
        principal: "User:*".into(),
        host: host.into(),
        operation: CREATE,
        permission_type,
        ..Default::default()
    };
    let prefixed = 4;
    let literal = 3;
    let allow = 3;
    let deny = 2;
    create_acls(
        &mut cluster,
        vec![
            rule("a-", prefixed, "*", allow),
            rule("a-b-", prefixed, "127.0.0.1", deny),
            rule("a-c-", prefixed, "10.0.0.1", deny),
            rule("*", literal, "10.0.0.1", allow),
        ],
    );
    for (name, error) in [
        ("a-1", NoError),
        ("a-b-1", ErrorCode::TopicAuthorizationFailed),
        ("a-c-1", NoError),
        ("b", ErrorCode::TopicAuthorizationFailed),
    ] {
        let results = create_topics_as_alice(&mut cluster, &[name]);
        assert_eq!(results[0].error_code, error, "{name}");
    }
}

#[test]
fn write_on_the_managers_topic_allows_only_calls_of_the_manager() {
    let cluster = cluster_with_acls(&[(TOPIC_RESOURCE, "orders", AclOperation::WRITE.0)]);
    let config = AuthorizerConfig::default();
    let alice = Principal::user("alice");
    let authorizer = ClientAuthorizer::new(Some(&config), None, cluster.image(), &alice, "");

    for (topic, api, is_allowed) in [
        ("orders", ApiKey::CallManager, true),
        ("orders", ApiKey::CreateAcls, false),
        ("secrets", ApiKey::CallManager, false),
    ] {
        let plugins = Plugins::default().with_manager_acl_topic(topic);
        assert_eq!(denied_cluster_operation(&plugins, &authorizer, api).is_none(), is_allowed);
    }
}

/// The server admits a heartbeat for an id that is not registered yet. That heartbeat can wait in
/// the queue while a broker registers with the id.
#[test]
fn an_admitted_request_is_denied_if_its_id_now_has_the_other_role() {
    for (topic, is_fenced) in [("quorate:worker:1", false), ("quorate:broker:1", true)] {
        let mut cluster = cluster_with_acls(&[(TOPIC_RESOURCE, topic, AclOperation::WRITE.0)]);
        cluster.request_context.is_api_authorized = true;

        let mut heartbeat = cluster.heartbeat_request(1);
        heartbeat.want_fence = true;
        cluster.as_user("alice", |cluster| cluster.send_heartbeat(heartbeat));
        assert_eq!(cluster.is_fenced(1), is_fenced, "{topic}");
    }
}

/// Allows everything on topics, and counts those decisions.
struct CountingAuthorizer(Arc<AtomicUsize>);

impl Authorizer for CountingAuthorizer {
    fn authorize(&self, action: &Action<'_>, _: &MetadataImage) -> AuthorizationResult {
        if action.resource_type != ResourceType::TOPIC {
            return AuthorizationResult::Denied;
        }
        self.0.fetch_add(1, Ordering::Relaxed);
        AuthorizationResult::Allowed
    }
}

#[test]
fn no_permission_is_checked_once_a_request_has_too_many_partitions() {
    let count = Arc::new(AtomicUsize::new(0));
    let mut cluster = TestController::with_config(|config| {
        config.plugins = Plugins::default().with_authorizer(CountingAuthorizer(count.clone()));
    });

    let names: Vec<_> = (0..99_000).map(|number| format!("t-{number}")).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    let results = create_topics_as_alice(&mut cluster, &names);
    assert_eq!(results.len(), names.len());
    assert!(results.iter().all(|result| result.error_code == ErrorCode::PolicyViolation));
    assert_eq!(count.load(Ordering::Relaxed), 10_001);
}
