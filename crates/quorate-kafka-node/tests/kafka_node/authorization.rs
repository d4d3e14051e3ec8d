//! Authorization of requests to a controller, direct and forwarded by brokers.

use bytes::Bytes;
use quorate_controller::manager::{RawManager, Tx};
use quorate_controller::{ApiError, ControllerConfig, Plugins};
use quorate_kafka_node::events::KafkaEvent;
use quorate_metadata::MetadataImage;
use quorate_metadata::authorizer::{Action, AuthorizationResult, Authorizer, AuthorizerConfig};
use quorate_node::events::NodeEvent;
use quorate_protocol::DefaultPrincipalData;
use quorate_protocol::codec::{Message, Sink, Writer};
use quorate_protocol::messages::{self, *};
use quorate_types::{ErrorCode, NodeId};

use crate::fixtures::*;
use crate::health;

const WRITE: i8 = 4;
const CREATE: i8 = 5;
const ALTER: i8 = 7;
const DESCRIBE: i8 = 8;
const CLUSTER_ACTION: i8 = 9;
const DESCRIBE_CONFIGS: i8 = 10;
const ALTER_CONFIGS: i8 = 11;

/// Configures an authorizer for the next start of a controller.
pub fn set_authorizer(cluster: &mut TestCluster, id: NodeId, super_users: &[&str]) {
    let super_users = super_users.iter().map(|user| user.parse().unwrap());
    let config = AuthorizerConfig::new(super_users);
    let settings = &mut cluster.config(id).controller;
    settings.authorizer = Some(config);
}

/// Controllers with an authorizer whose super users are the controllers and the test.
pub fn cluster_with_authorizer(controllers: i32) -> (TestCluster, NodeId) {
    let mut cluster = TestCluster::new(controllers, 0);
    for id in (1..=controllers).map(controller) {
        cluster.kill(id);
        set_authorizer(&mut cluster, id, &["User:ANONYMOUS"]);
        cluster.start(id);
    }
    let active = cluster.wait_until_ready();
    (cluster, active)
}

/// An ACL on the cluster.
pub fn acl(
    principal: &str,
    host: &str,
    operation: i8,
    permission_type: i8,
) -> create_acls::AclCreation {
    create_acls::AclCreation {
        resource_type: 4,
        resource_name: "kafka-cluster".into(),
        resource_pattern_type: 3,
        principal: principal.into(),
        host: host.into(),
        operation,
        permission_type,
        ..Default::default()
    }
}

pub fn create_acls(
    cluster: &mut TestCluster,
    active: NodeId,
    creations: Vec<create_acls::AclCreation>,
) {
    let count = creations.len();
    let request = CreateAclsRequest { creations, ..Default::default() };
    let response = cluster.call(active, &request.into()).unwrap();
    assert_eq!(error_codes(&response), vec![ErrorCode::None; count]);
}

/// One controller that allows the test these operations on the cluster only.
pub fn cluster_that_allows(operation: Option<i8>) -> (TestCluster, NodeId) {
    let (mut cluster, active) = cluster_with_authorizer(1);
    let acls = operation.map(|operation| acl("User:ANONYMOUS", "*", operation, 3));
    create_acls(&mut cluster, active, acls.into_iter().collect());
    cluster.kill(active);
    set_authorizer(&mut cluster, active, &["User:admin"]);
    cluster.start(active);
    let active = cluster.wait_until_ready();
    (cluster, active)
}

/// All error codes in a response.
pub fn error_codes(response: &Response) -> Vec<ErrorCode> {
    macro_rules! error_codes {
        (top: $($top:ident)*; each: $($name:ident $items:ident)*) => {
            match response {
                $(Response::$top(response) => vec![response.error_code],)*
                $(Response::$name(response) => {
                    response.$items.iter().map(|item| item.error_code).collect()
                })*
                other => panic!("{other:?} is not expected"),
            }
        };
    }
    error_codes! {
        top: Fetch FetchSnapshot Vote BeginQuorumEpoch EndQuorumEpoch UpdateRaftVoter AddRaftVoter
            RemoveRaftVoter DescribeQuorum DescribeCluster BrokerRegistration BrokerHeartbeat
            ControllerRegistration AlterPartition AssignReplicasToDirs AllocateProducerIds
            UnregisterBroker UnregisterController UpdateFeatures ElectLeaders AlterPartitionReassignments
            ListPartitionReassignments DescribeAcls ApiVersions Envelope CallManager TransferLeader
            DescribeOfflinePartitions ElectReplicas;
        each: CreateAcls results DeleteAcls filter_results AlterUserScramCredentials results
            AlterClientQuotas entries CreateTopics topics DeleteTopics responses
            CreatePartitions results AlterConfigs responses IncrementalAlterConfigs responses
            DescribeConfigs results
    }
}

/// A request of each API that needs an operation on the cluster, and that operation.
pub fn cluster_requests() -> Vec<(i8, Request)> {
    let mut requests = forwarded_requests();
    requests.extend([
        (CLUSTER_ACTION, FetchRequest::default().into()),
        (CLUSTER_ACTION, FetchSnapshotRequest::default().into()),
        (CLUSTER_ACTION, VoteRequest::default().into()),
        (CLUSTER_ACTION, BeginQuorumEpochRequest::default().into()),
        (CLUSTER_ACTION, EndQuorumEpochRequest::default().into()),
        (CLUSTER_ACTION, UpdateRaftVoterRequest::default().into()),
        (CLUSTER_ACTION, EnvelopeRequest::default().into()),
        (CLUSTER_ACTION, BrokerRegistrationRequest::default().into()),
        (CLUSTER_ACTION, BrokerHeartbeatRequest::default().into()),
        (CLUSTER_ACTION, ControllerRegistrationRequest::default().into()),
        (CLUSTER_ACTION, AlterPartitionRequest::default().into()),
        (CLUSTER_ACTION, AssignReplicasToDirsRequest::default().into()),
        (CLUSTER_ACTION, AllocateProducerIdsRequest::default().into()),
        (
            DESCRIBE,
            DescribeAclsRequest {
                resource_type_filter: 1,
                pattern_type_filter: 1,
                operation: 1,
                permission_type: 1,
                ..Default::default()
            }
            .into(),
        ),
        (ALTER, TransferLeaderRequest::default().into()),
        (ALTER, DescribeOfflinePartitionsRequest::default().into()),
        (ALTER, ElectReplicasRequest::default().into()),
        (ALTER, DescribeClusterRequest { endpoint_type: 2, ..Default::default() }.into()),
    ]);
    requests
}

/// The requests that brokers forward.
fn forwarded_requests() -> Vec<(i8, Request)> {
    vec![
        (
            ALTER,
            CreateAclsRequest {
                creations: vec![acl("User:bob", "*", DESCRIBE, 3)],
                ..Default::default()
            }
            .into(),
        ),
        (
            ALTER,
            DeleteAclsRequest {
                filters: vec![delete_acls::DeleteAclsFilter {
                    resource_type_filter: 7,
                    operation: 1,
                    permission_type: 1,
                    ..Default::default()
                }],
                ..Default::default()
            }
            .into(),
        ),
        (ALTER, ElectLeadersRequest::default().into()),
        (ALTER, AlterPartitionReassignmentsRequest::default().into()),
        (
            ALTER,
            AlterUserScramCredentialsRequest {
                deletions: vec![alter_user_scram_credentials::ScramCredentialDeletion {
                    name: "bob".into(),
                    mechanism: 1,
                    ..Default::default()
                }],
                ..Default::default()
            }
            .into(),
        ),
        (ALTER, UpdateFeaturesRequest::default().into()),
        (ALTER, UnregisterBrokerRequest::default().into()),
        (ALTER, UnregisterControllerRequest::default().into()),
        (ALTER, AddRaftVoterRequest::default().into()),
        (ALTER, RemoveRaftVoterRequest::default().into()),
        (
            ALTER_CONFIGS,
            AlterClientQuotasRequest {
                entries: vec![alter_client_quotas::RequestEntryData::default()],
                ..Default::default()
            }
            .into(),
        ),
        (DESCRIBE, DescribeQuorumRequest::default().into()),
        (DESCRIBE, ListPartitionReassignmentsRequest::default().into()),
    ]
}

#[test]
fn a_health_check_names_only_topics_that_the_client_may_describe() {
    let (mut cluster, active) = TestCluster::running(1, 1);
    cluster.call(active, &create_topics_request(&["public", "secret"])).unwrap();
    let restart = |cluster: &mut TestCluster, super_user| {
        cluster.kill(active);
        set_authorizer(cluster, active, &[super_user]);
        cluster.start(active);
        cluster.wait_until_ready();
    };
    restart(&mut cluster, "User:ANONYMOUS");

    let on_cluster = |operation| acl("User:ANONYMOUS", "*", operation, 3);
    let on_topic = create_acls::AclCreation {
        resource_type: 2,
        resource_name: "public".into(),
        ..on_cluster(DESCRIBE)
    };
    create_acls(
        &mut cluster,
        active,
        vec![on_cluster(CLUSTER_ACTION), on_cluster(DESCRIBE), on_topic],
    );
    restart(&mut cluster, "User:admin");

    let report = health::check_without(&mut cluster, active, broker(1));
    let offline = &health::problems(&report)[0].partitions;
    let names: Vec<&str> = offline.examples.iter().map(|it| &*it.topic).collect();
    assert_eq!((offline.count, names), (2, vec!["public"]));
}

#[test]
fn each_api_requires_its_operation_on_the_cluster() {
    let denied = ErrorCode::ClusterAuthorizationFailed;
    for operation in [None, Some(CLUSTER_ACTION), Some(ALTER), Some(ALTER_CONFIGS), Some(DESCRIBE)]
    {
        let (mut cluster, active) = cluster_that_allows(operation);
        for (required, request) in cluster_requests() {
            let api = request.key();
            // Altering implies describing.
            let is_allowed =
                operation == Some(required) || required == DESCRIBE && operation == Some(ALTER);
            let response = cluster.call(active, &request).unwrap();
            let errors = error_codes(&response);
            assert!(!errors.is_empty(), "{api:?} has no error");
            let is_denied = errors.iter().all(|error| *error == denied);
            assert_eq!(is_denied, !is_allowed, "{api:?}, {operation:?}: {errors:?}");
        }
    }
}

#[test]
fn denied_requests_are_reported() {
    let (mut cluster, active) = cluster_that_allows(None);
    cluster.call(active, &BrokerHeartbeatRequest::default().into());
    let is_denial = |event: &KafkaEvent| {
        matches!(event, KafkaEvent::Audit(audit)
            if audit.to_string() == "BrokerHeartbeat of User:ANONYMOUS at 127.0.0.1: 1 denied")
    };
    assert!(cluster.events(active).iter().any(is_denial));
}

#[test]
fn api_versions_and_authentication_need_no_permission() {
    let (mut cluster, active) = cluster_that_allows(None);
    let request = ApiVersionsRequest {
        client_software_name: "test".into(),
        client_software_version: "1".into(),
        ..Default::default()
    };
    let response = cluster.call(active, &request.into()).unwrap();
    assert_eq!(error_codes(&response), [ErrorCode::None]);
}

/// Requests on topics and other resources, and the errors for a client without permissions.
fn resource_requests() -> Vec<(Request, ErrorCode)> {
    use messages::create_partitions::CreatePartitionsTopic;
    use messages::delete_topics::DeleteTopicState;

    let topic = ErrorCode::TopicAuthorizationFailed;
    let legacy = alter_configs::AlterConfigsResource {
        resource_type: 2,
        resource_name: "orders".into(),
        ..Default::default()
    };
    let group = incremental_alter_configs::AlterConfigsResource {
        resource_type: 32,
        resource_name: "group".into(),
        ..Default::default()
    };
    let loggers = incremental_alter_configs::AlterConfigsResource {
        resource_type: 8,
        resource_name: "1".into(),
        ..Default::default()
    };
    let alter_configs =
        |resources| IncrementalAlterConfigsRequest { resources, ..Default::default() };

    vec![
        (create_topics_request(&["orders"]), topic),
        (
            DeleteTopicsRequest {
                topics: vec![DeleteTopicState {
                    name: Some("orders".into()),
                    ..Default::default()
                }],
                timeout_ms: 30_000,
                ..Default::default()
            }
            .into(),
            topic,
        ),
        (
            CreatePartitionsRequest {
                topics: vec![CreatePartitionsTopic { name: "orders".into(), ..Default::default() }],
                timeout_ms: 30_000,
                ..Default::default()
            }
            .into(),
            topic,
        ),
        (AlterConfigsRequest { resources: vec![legacy], ..Default::default() }.into(), topic),
        (alter_configs(vec![group]).into(), ErrorCode::GroupAuthorizationFailed),
        (alter_configs(vec![loggers]).into(), ErrorCode::ClusterAuthorizationFailed),
    ]
}

#[test]
fn topics_and_other_resources_are_authorized_individually() {
    let (mut cluster, active) = cluster_that_allows(None);
    for (request, error) in resource_requests() {
        let response = cluster.call(active, &request).unwrap();
        assert_eq!(error_codes(&response), [error], "{:?}", request.key());
    }
    let kind = 4;
    let error = ErrorCode::ClusterAuthorizationFailed;
    let request = DescribeConfigsRequest {
        resources: vec![describe_configs::DescribeConfigsResource {
            resource_type: kind,
            resource_name: "1".into(),
            ..Default::default()
        }],
        ..Default::default()
    };
    let response = cluster.call(active, &request.clone().into()).unwrap();
    assert_eq!(error_codes(&response), [error]);
    let (mut cluster, active) = cluster_that_allows(Some(DESCRIBE_CONFIGS));
    let response = cluster.call(active, &request.into()).unwrap();
    assert_eq!(error_codes(&response), [ErrorCode::None]);
}

/// A request in the Envelope of a broker.
pub fn envelope(user: &str, host: [u8; 4], request: &Request) -> EnvelopeRequest {
    let principal = DefaultPrincipalData {
        principal_type: "User".into(),
        name: user.into(),
        ..Default::default()
    };
    let mut writer = Writer::with_capacity(32);
    writer.put_i16(0);
    principal.encode(0, &mut writer).unwrap();
    EnvelopeRequest {
        request_data: frame(newest_version(request), 5, request),
        request_principal: Some(writer.freeze()),
        client_host_address: Bytes::copy_from_slice(&host),
        ..Default::default()
    }
}

/// Forwards a request to a controller and returns the response in the Envelope.
pub fn forward(
    cluster: &mut TestCluster,
    to: NodeId,
    user: &str,
    host: [u8; 4],
    request: &Request,
) -> Response {
    let response = cluster.call(to, &envelope(user, host, request).into()).unwrap();
    let Response::Envelope(response) = response else {
        panic!("{response:?} is no Envelope response");
    };
    assert_eq!(response.error_code, ErrorCode::None);
    let inner = response.response_data.unwrap();
    decode(request.key(), newest_version(request), 5, &inner)
}

const HOST: [u8; 4] = [10, 0, 0, 1];

#[test]
fn a_forwarded_request_is_authorized_for_the_client_and_not_the_broker() {
    let (mut cluster, active) = cluster_with_authorizer(3);
    for (_, request) in forwarded_requests() {
        let response = forward(&mut cluster, active, "alice", HOST, &request);
        let errors = error_codes(&response);
        let denied = ErrorCode::ClusterAuthorizationFailed;
        assert!(!errors.is_empty() && errors.iter().all(|it| *it == denied), "{response:?}");
    }
    for (request, error) in resource_requests() {
        let response = forward(&mut cluster, active, "alice", HOST, &request);
        assert_eq!(error_codes(&response), [error], "{:?}", request.key());
    }
    assert!(cluster.image(active).unwrap().acls().is_empty());
    create_acls(&mut cluster, active, vec![acl("User:alice", "*", CREATE, 3)]);
    let response =
        forward(&mut cluster, active, "alice", HOST, &create_topics_request(&["orders"]));
    // The request is allowed, but there is no broker for a replica.
    assert_eq!(first_topic_error(&response), ErrorCode::InvalidReplicationFactor);
    let response = forward(&mut cluster, active, "bob", HOST, &create_topics_request(&["orders"]));
    assert_eq!(first_topic_error(&response), ErrorCode::TopicAuthorizationFailed);
}

#[test]
fn a_forwarded_request_is_authorized_for_the_clients_host() {
    let (mut cluster, active) = cluster_with_authorizer(1);
    let acls = vec![acl("User:alice", "*", ALTER, 3), acl("User:alice", "10.0.0.9", ALTER, 2)];
    create_acls(&mut cluster, active, acls);
    let request = Request::from(UnregisterBrokerRequest::default());
    let response = forward(&mut cluster, active, "alice", HOST, &request);
    assert_eq!(error_codes(&response), [ErrorCode::BrokerIdNotRegistered]);
    let response = forward(&mut cluster, active, "alice", [10, 0, 0, 9], &request);
    assert_eq!(error_codes(&response), [ErrorCode::ClusterAuthorizationFailed]);
}

#[test]
fn a_denial_for_a_shortened_ipv6_address_applies() {
    let (mut cluster, active) = cluster_with_authorizer(1);
    let acls = vec![acl("User:alice", "*", ALTER, 3), acl("User:alice", "::1", ALTER, 2)];
    create_acls(&mut cluster, active, acls);

    let request = Request::from(UnregisterBrokerRequest::default());
    let client_host_address = Bytes::copy_from_slice(&std::net::Ipv6Addr::LOCALHOST.octets());
    let sent = EnvelopeRequest { client_host_address, ..envelope("alice", HOST, &request) };
    let Some(Response::Envelope(response)) = cluster.call(active, &sent.into()) else { panic!() };
    let inner = response.response_data.unwrap();
    let response = decode(request.key(), newest_version(&request), 5, &inner);
    assert_eq!(error_codes(&response), [ErrorCode::ClusterAuthorizationFailed]);
}

#[test]
fn an_envelope_needs_permission_for_cluster_actions() {
    let (mut cluster, active) = cluster_that_allows(Some(ALTER));
    let request = envelope("admin", HOST, &create_topics_request(&["orders"]));
    let response = cluster.call(active, &request.into()).unwrap();
    let Response::Envelope(response) = response else {
        panic!("{response:?} is no Envelope response");
    };
    assert_eq!(response.error_code, ErrorCode::ClusterAuthorizationFailed);
    assert_eq!(response.response_data, None);
}

#[test]
fn every_controller_describes_acls_but_only_the_active_one_changes_them() {
    let (mut cluster, active) = cluster_with_authorizer(3);
    create_acls(&mut cluster, active, vec![acl("User:alice", "*", CREATE, 3)]);
    let standby = (1..=3).map(controller).find(|id| *id != active).unwrap();
    let seen = cluster.run_until(TIMEOUT, |cluster| {
        cluster.image(standby).is_some_and(|image| image.acls().len() == 1)
    });
    assert!(seen);
    let all = DescribeAclsRequest {
        resource_type_filter: 1,
        pattern_type_filter: 1,
        operation: 1,
        permission_type: 1,
        ..Default::default()
    };
    for id in [active, standby] {
        let Some(Response::DescribeAcls(response)) = cluster.call(id, &all.clone().into()) else {
            panic!("unexpected response");
        };
        assert_eq!(response.resources.len(), 1);
        assert_eq!(response.resources[0].acls[0].principal, "User:alice");
    }
    let request = CreateAclsRequest {
        creations: vec![acl("User:bob", "*", CREATE, 3)],
        ..Default::default()
    };
    let response = cluster.call(standby, &request.into()).unwrap();
    assert_eq!(error_codes(&response), [ErrorCode::NotController]);
}

#[test]
fn only_super_users_are_served_before_the_metadata_is_loaded() {
    let (mut cluster, _) = cluster_with_authorizer(3);
    for id in (1..=3).map(controller) {
        cluster.kill(id);
    }
    let first = controller(1);
    let second = controller(2);
    set_authorizer(&mut cluster, first, &["User:admin"]);
    let send_request = |cluster: &mut TestCluster, id: NodeId| {
        cluster.start(id);
        let response = cluster.call(id, &DescribeAclsRequest::default().into());
        error_codes(&response.unwrap())
    };
    assert_eq!(send_request(&mut cluster, first), [ErrorCode::UnknownServerError]);
    cluster.kill(first);
    assert_eq!(send_request(&mut cluster, second), [ErrorCode::None]);
}

#[test]
fn a_standby_also_reports_a_missing_authorizer() {
    let (mut cluster, active) = TestCluster::running(3, 0);
    let standby = (1..=3).map(controller).find(|id| *id != active).unwrap();
    for (_, request) in cluster_requests() {
        let is_acl_request =
            [ApiKey::DescribeAcls, ApiKey::CreateAcls, ApiKey::DeleteAcls].contains(&request.key());
        if is_acl_request {
            let response = cluster.call(standby, &request).unwrap();
            assert_eq!(error_codes(&response), [ErrorCode::SecurityDisabled]);
        }
    }
}

/// Requests of stock brokers to a stock controller when the super user `admin` ran `kafka-acls`,
/// and the responses.
const RECORDED_EXCHANGES: [(&str, &str); 3] = [
    (
        "003a0000000000000001340049001e000300000004000d61646d696e636c69656e742d31000302076f726465\
         72730309557365723a626f62022a08030002076f72646572730309557365723a626f62022a03030000100000\
         05557365720661646d696e0000057f00000100",
        "00000000001400000004000000000003000001000000010000000000",
    ),
    (
        "003a000000000002000134002e001e000300000004000d61646d696e636c69656e742d31000202036f720409\
         557365723a657665022a0202000010000005557365720661646d696e0000057f00000100",
        "000000020010000000040000000000020000010000000000",
    ),
    (
        "003a000000000003000134002e001f000300000003000d61646d696e636c69656e742d31000202036f720409\
         557365723a657665022a0202000010000005557365720661646d696e0000057f00000100",
        "000000030027000000030000000000020000000200000002036f720409557365723a657665022a0202000000\
         000000",
    ),
];

#[test]
fn stock_brokers_get_the_responses_of_a_stock_controller() {
    let bytes = |hex: &str| -> Bytes {
        let digit = |byte: &u8| (*byte as char).to_digit(16).map(|it| it as u8);
        let digits: Vec<u8> = hex.as_bytes().iter().filter_map(digit).collect();
        digits.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect()
    };
    let mut cluster = TestCluster::new(1, 0);
    cluster.kill(controller(1));
    set_authorizer(&mut cluster, controller(1), &["User:ANONYMOUS", "User:admin"]);
    cluster.start(controller(1));
    let active = cluster.wait_until_ready();
    let conn = cluster.connect(active);
    for (request, response) in RECORDED_EXCHANGES {
        cluster.send(conn, bytes(request));
        assert_eq!(cluster.receive(conn), Some(bytes(response)));
    }
}

struct Echo;

impl RawManager for Echo {
    fn handle_raw(&self, _: &mut Tx<'_>, request: &Bytes) -> Result<Bytes, ApiError> {
        Ok(request.clone())
    }
}

#[test]
fn writers_of_a_chosen_topic_may_call_the_manager_and_nothing_else() {
    let (mut cluster, id) = cluster_with_authorizer(1);
    let on_topic = create_acls::AclCreation {
        resource_type: 2,
        resource_name: "api".into(),
        ..acl("User:ANONYMOUS", "*", WRITE, 3)
    };
    create_acls(&mut cluster, id, vec![on_topic]);
    set_authorizer(&mut cluster, id, &["User:admin"]);

    let call = CallManagerRequest { timeout_ms: 5000, ..Default::default() }.into();
    let refused = ErrorCode::ClusterAuthorizationFailed;
    let plugins = Plugins::default().with_manager(Echo);
    for (plugins, expected) in [
        (plugins.clone(), refused),
        (plugins.clone().with_manager_acl_topic("other"), refused),
        (plugins.with_manager_acl_topic("api"), ErrorCode::None),
    ] {
        cluster.config(id).controller.plugins = plugins;
        cluster.start(id);
        cluster.wait_until_ready();
        assert_eq!(error_codes(&cluster.call(id, &call).unwrap()), [expected]);

        let unregister = UnregisterBrokerRequest::default().into();
        assert_eq!(error_codes(&cluster.call(id, &unregister).unwrap()), [refused]);
    }
}

struct PanickingAuthorizer;

impl Authorizer for PanickingAuthorizer {
    fn authorize(&self, _: &Action<'_>, _: &MetadataImage) -> AuthorizationResult {
        panic!("no policy is loaded")
    }
}

#[test]
fn an_authorizer_that_panics_denies_every_api_and_the_controller_stays_active() {
    let (mut cluster, id) = cluster_with_authorizer(1);
    cluster.allow_faults();
    cluster.kill(id);
    cluster.set_controller_config(ControllerConfig::new(
        Plugins::default().with_authorizer(PanickingAuthorizer),
    ));
    cluster.start(id);
    cluster.wait_until_ready();

    for (_, request) in cluster_requests() {
        let codes = error_codes(&cluster.call(id, &request).unwrap());
        assert_eq!(codes, [ErrorCode::ClusterAuthorizationFailed], "{request:?}");
    }

    let is_reported = |event: &KafkaEvent| match event {
        KafkaEvent::Node(NodeEvent::Fault(text)) => text.contains("no policy is loaded"),
        _ => false,
    };
    assert!(cluster.events(id).iter().any(is_reported));
    assert!(cluster.is_leader(id));
}
