//! What observers, workers and data nodes may do with their own permissions, and what they may not.
//!
//! The test and the simulated brokers are `User:ANONYMOUS`, which is no super user here.

use std::time::Duration;

use quorate_controller::ControllerConfig;
use quorate_kafka_node::startup::default_bootstrap_records;
use quorate_metadata::authorizer::AuthorizerConfig;
use quorate_metadata::{AclOperation, AclPermission, Features, PatternType, ResourceType};
use quorate_protocol::codec::RawTaggedField;
use quorate_protocol::extensions::{
    AcceptsRedaction, DiskReport, Extension, LogReports, WorkerRegistration,
};
use quorate_protocol::messages::create_acls::AclCreation;
use quorate_protocol::messages::*;
use quorate_types::{ErrorCode, NodeId, SecurityProtocol, Uuid};

use crate::authorization::{
    acl, cluster_requests, create_acls, envelope, error_codes, set_authorizer,
};
use crate::fixtures::*;
use crate::quorate_version::update;
use crate::request_limits::alter_partitions;
use crate::safe_defaults::notes;

const DENIED: ErrorCode = ErrorCode::ClusterAuthorizationFailed;
const ANONYMOUS: &str = "User:ANONYMOUS";

/// What `kafka-acls --add --allow-principal User:ANONYMOUS --operation OPERATION --topic NAME`
/// creates.
fn allow(operation: AclOperation, name: &str) -> AclCreation {
    AclCreation {
        resource_type: ResourceType::TOPIC.0,
        resource_name: name.into(),
        ..acl(ANONYMOUS, "*", operation.0, AclPermission::ALLOW.0)
    }
}

fn prefixed(acl: AclCreation) -> AclCreation {
    AclCreation { resource_pattern_type: PatternType::PREFIXED.0, ..acl }
}

fn observer_acl() -> AclCreation {
    allow(AclOperation::READ, "quorate:observer")
}

fn broker_acl(id: NodeId) -> AclCreation {
    allow(AclOperation::WRITE, &format!("quorate:broker:{id}"))
}

fn worker_acl(id: NodeId) -> AclCreation {
    allow(AclOperation::WRITE, &format!("quorate:worker:{id}"))
}

/// One controller with these ACLs, and two brokers that are not started.
fn cluster_with(acls: Vec<AclCreation>) -> (TestCluster, NodeId) {
    let mut cluster = TestCluster::formatted(1, 2);
    let id = controller(1);
    restart_with_super_user(&mut cluster, ANONYMOUS);
    create_acls(&mut cluster, id, acls);
    restart_with_super_user(&mut cluster, "User:admin");
    (cluster, id)
}

/// The same, but the first broker runs, and has registered its listener as a super user.
fn cluster_with_data_node(acls: Vec<AclCreation>) -> TestCluster {
    let (mut cluster, id) = cluster_with(acls);
    restart_with_super_user(&mut cluster, ANONYMOUS);
    cluster.start(broker(1));
    assert!(cluster.run_until(TIMEOUT, |cluster| {
        cluster.image(id).is_some_and(|image| image.broker(broker(1)).is_some())
    }));

    restart_with_super_user(&mut cluster, "User:admin");
    cluster.kill(broker(1));
    cluster.start(broker(1));
    cluster.run_for(Duration::from_secs(10));
    cluster
}

fn restart_with_super_user(cluster: &mut TestCluster, user: &str) {
    set_authorizer(cluster, controller(1), &[user]);
    restart_controller(cluster);
}

fn restart_controller(cluster: &mut TestCluster) {
    if cluster.is_running(controller(1)) {
        cluster.kill(controller(1));
    }
    cluster.start(controller(1));
    assert!(cluster.run_until(TIMEOUT, |cluster| cluster.active_controller().is_some()));
    cluster.run_for(Duration::from_secs(1));
}

fn epoch(cluster: &TestCluster) -> i32 {
    cluster.raft(controller(1)).unwrap().epoch().0
}

/// A fetch from the start of the log in the newest version.
fn fetch(replica: i32, epoch: i32) -> FetchRequest {
    let partition = fetch::FetchPartition { current_leader_epoch: epoch, ..Default::default() };
    let topic = fetch::FetchTopic {
        topic_id: Uuid::METADATA_TOPIC,
        partitions: vec![fetch::FetchPartition { last_fetched_epoch: 0, ..partition }],
        ..Default::default()
    };
    let mut request = FetchRequest { topics: vec![topic], ..Default::default() };
    request.replica_state.replica_id = replica;
    AcceptsRedaction::default().add_to(&mut request.unknown_tags);
    request
}

/// The requests in which a node names itself, each with its version.
fn requests_of(id: NodeId, epoch: i32) -> Vec<(i16, Request)> {
    let broker_id = id.0;
    let mut snapshot = FetchSnapshotRequest { replica_id: broker_id, ..Default::default() };
    AcceptsRedaction::default().add_to(&mut snapshot.unknown_tags);
    let requests: [Request; 7] = [
        fetch(broker_id, epoch).into(),
        snapshot.into(),
        BrokerRegistrationRequest { broker_id, ..Default::default() }.into(),
        BrokerHeartbeatRequest { broker_id, want_fence: true, ..Default::default() }.into(),
        AlterPartitionRequest { broker_id, ..Default::default() }.into(),
        AssignReplicasToDirsRequest { broker_id, ..Default::default() }.into(),
        AllocateProducerIdsRequest { broker_id, ..Default::default() }.into(),
    ];
    let old_fetch = FetchRequest { replica_id: broker_id, ..fetch(-1, epoch) };
    let newest = requests.into_iter().map(|request| (newest_version(&request), request));
    newest.chain([(14, old_fetch.into())]).collect()
}

fn is_denied(cluster: &mut TestCluster, version: i16, request: &Request) -> bool {
    let response = cluster.call_version(controller(1), version, request).unwrap();
    error_codes(&response).iter().all(|error| *error == DENIED)
}

fn can_read_log(cluster: &mut TestCluster) -> bool {
    let request = fetch(-1, epoch(cluster)).into();
    !is_denied(cluster, newest_version(&request), &request)
}

/// Whether all requests in the name of that node are allowed. Fails if only some are.
fn can_speak_for(cluster: &mut TestCluster, id: NodeId) -> bool {
    let requests = requests_of(id, epoch(cluster));
    let denied: Vec<bool> =
        requests.iter().map(|(version, request)| is_denied(cluster, *version, request)).collect();
    assert!(denied.iter().all(|it| *it == denied[0]), "{id}: {denied:?}");
    !denied[0]
}

/// The APIs that need a permission on the cluster, and that are allowed. The requests name no node
/// or node 0.
fn allowed_apis(cluster: &mut TestCluster) -> Vec<ApiKey> {
    let requests = cluster_requests().into_iter().map(|(_, request)| request);
    let allowed = requests.filter(|request| !is_denied(cluster, newest_version(request), request));
    allowed.map(|request| request.key()).collect()
}

#[test]
fn an_observer_reads_the_log_and_the_cluster_id_and_nothing_else() {
    let (mut cluster, id) = cluster_with(vec![observer_acl()]);
    let expected = [ApiKey::Fetch, ApiKey::FetchSnapshot, ApiKey::DescribeCluster];
    assert_eq!(allowed_apis(&mut cluster), expected);
    assert!(!can_speak_for(&mut cluster, id));
    assert!(!can_speak_for(&mut cluster, broker(1)));

    let request = fetch(-1, epoch(&cluster)).into();
    let Some(Response::Fetch(response)) = cluster.call(id, &request) else { panic!() };
    assert!(response.responses[0].partitions[0].records.as_ref().is_some_and(|it| !it.is_empty()));
}

#[test]
fn a_data_node_runs_with_its_permission_and_speaks_only_for_itself() {
    let own = broker(1);
    let other = broker(2);
    let id = controller(1);
    let mut cluster = cluster_with_data_node(vec![broker_acl(own)]);
    cluster.start(other);
    let is_active = |cluster: &TestCluster| {
        cluster.image(own).and_then(|image| image.broker(own)).is_some_and(|it| it.is_active())
    };
    assert!(cluster.run_until(TIMEOUT, is_active));
    assert!(cluster.image(id).unwrap().broker(other).is_none());
    assert!(cluster.image(other).is_none());

    let expected = [ApiKey::Fetch, ApiKey::FetchSnapshot, ApiKey::DescribeCluster];
    assert_eq!(allowed_apis(&mut cluster), expected);
    assert!(can_speak_for(&mut cluster, own));
    for stranger in [other, id, NodeId(own.0 * 10)] {
        assert!(!can_speak_for(&mut cluster, stranger), "{stranger}");
    }
}

#[test]
fn a_data_node_runs_with_the_permissions_of_both_roles() {
    let own = broker(1);
    let mut cluster = cluster_with_data_node(vec![worker_acl(own), broker_acl(own)]);
    let is_active = |cluster: &TestCluster| {
        cluster.image(own).and_then(|image| image.broker(own)).is_some_and(|it| it.is_active())
    };
    assert!(cluster.run_until(TIMEOUT, is_active));
    assert!(can_speak_for(&mut cluster, own));
}

/// A registration that passes the checks of a controller with shards.
fn registration(cluster: &TestCluster, id: NodeId, is_worker: bool) -> BrokerRegistrationRequest {
    let image = cluster.image(controller(1)).unwrap();
    let ranges = &image.controller(controller(1)).unwrap().features;
    let features =
        ranges.iter().map(|(name, range)| broker_registration::Feature::new(name, *range));

    let mut request = BrokerRegistrationRequest {
        broker_id: id.0,
        cluster_id: CLUSTER.into(),
        features: features.collect(),
        ..Default::default()
    };
    if is_worker {
        WorkerRegistration::default().add_to(&mut request.unknown_tags);
    } else {
        request.log_dirs = vec![Uuid::from_bytes([7; 16])];
    }
    request
}

/// A controller that allows workers. The test is allowed only `acls`, unless it forwards a request.
fn cluster_with_shards(acls: Vec<AclCreation>) -> TestCluster {
    let (mut cluster, id) = cluster_with(acls);
    cluster.config(id).controller.shards_enable = true;
    restart_controller(&mut cluster);
    assert!(cluster.image(id).unwrap().features().has_tables());
    cluster
}

#[test]
fn a_worker_that_cannot_ask_for_a_redaction_is_served_until_the_level_is_finalized() {
    let mut config = ControllerConfig::default();
    config.shards_enable = true;
    config.bootstrap_records = Some(default_bootstrap_records());
    let mut cluster = TestCluster::formatted(1, 0);
    cluster.set_controller_config(config);
    restart_with_super_user(&mut cluster, ANONYMOUS);
    let may_finalize = acl(ANONYMOUS, "*", AclOperation::ALTER.0, AclPermission::ALLOW.0);
    create_acls(&mut cluster, controller(1), vec![worker_acl(NodeId(7)), may_finalize]);
    restart_with_super_user(&mut cluster, "User:admin");

    let whole = FetchRequest { unknown_tags: Default::default(), ..fetch(-1, epoch(&cluster)) };
    let requests: [Request; 2] = [whole.into(), FetchSnapshotRequest::default().into()];
    let are_denied = |cluster: &mut TestCluster| {
        requests.each_ref().map(|request| is_denied(cluster, newest_version(request), request))
    };
    assert_eq!(are_denied(&mut cluster), [false, false]);

    assert_eq!(update(&mut cluster, Features::VERSION, 1, 1), None);
    assert_eq!(are_denied(&mut cluster), [true, true]);
    assert!(can_read_log(&mut cluster));
}

fn register(cluster: &mut TestCluster, request: BrokerRegistrationRequest) -> Vec<ErrorCode> {
    error_codes(&cluster.call(controller(1), &request.into()).unwrap())
}

#[test]
fn the_permission_of_a_worker_registers_neither_a_broker_nor_a_listener() {
    let id = NodeId(7);
    let mut cluster = cluster_with_shards(vec![worker_acl(id)]);
    let as_broker = registration(&cluster, id, false);
    let as_worker = registration(&cluster, id, true);
    let listener = controller_registration::Listener {
        name: "CLIENTS".into(),
        host: "elsewhere".into(),
        port: 9092,
        ..Default::default()
    };
    let listening = BrokerRegistrationRequest { listeners: vec![listener], ..as_worker.clone() };

    // The same holds before and after the id is registered.
    for _ in 0..2 {
        assert_eq!(register(&mut cluster, as_broker.clone()), [DENIED]);
        assert_eq!(register(&mut cluster, listening.clone()), [DENIED]);
        assert_eq!(register(&mut cluster, as_worker.clone()), [ErrorCode::None]);
    }
}

fn with_listener(
    cluster: &TestCluster,
    id: NodeId,
    protocol: SecurityProtocol,
) -> BrokerRegistrationRequest {
    let listener = controller_registration::Listener {
        name: "CLIENTS".into(),
        host: "elsewhere".into(),
        port: 9092,
        security_protocol: protocol.0,
        ..Default::default()
    };
    let log_dirs = vec![Uuid::from_bytes([id.0 as u8; 16])];
    BrokerRegistrationRequest {
        listeners: vec![listener],
        log_dirs,
        ..registration(cluster, id, false)
    }
}

#[test]
fn a_data_node_registers_no_new_listener_even_as_the_first_broker() {
    let id = NodeId(7);
    let mut cluster = cluster_with_shards(vec![broker_acl(id)]);
    let protocols = [
        SecurityProtocol::SASL_PLAINTEXT,
        SecurityProtocol::SASL_SSL,
        SecurityProtocol::SSL,
        SecurityProtocol::PLAINTEXT,
    ];

    // The same holds before and after the id is registered.
    for _ in 0..2 {
        for protocol in protocols {
            let listening = with_listener(&cluster, id, protocol);
            assert_eq!(register(&mut cluster, listening), [DENIED], "{protocol:?}");
        }
        let silent = registration(&cluster, id, false);
        assert_eq!(register(&mut cluster, silent), [ErrorCode::None]);
    }
}

#[test]
fn a_data_node_keeps_an_earlier_listener_on_its_host() {
    let id = NodeId(7);
    let mut cluster = cluster_with_shards(vec![broker_acl(id)]);
    let earlier = with_listener(&cluster, id, SecurityProtocol::PLAINTEXT);
    restart_with_super_user(&mut cluster, ANONYMOUS);
    assert_eq!(register(&mut cluster, earlier.clone()), [ErrorCode::None]);
    restart_with_super_user(&mut cluster, "User:admin");

    type Change = fn(&mut controller_registration::Listener);
    let changes: [(Change, ErrorCode); 5] = [
        (|_| {}, ErrorCode::None),
        (|listener| listener.port += 1, ErrorCode::None),
        (|listener| listener.name = "USERS".into(), DENIED),
        (|listener| listener.host = "another".into(), DENIED),
        (|listener| listener.security_protocol = SecurityProtocol::SASL_SSL.0, DENIED),
    ];
    for (change, expected) in changes {
        let mut request = earlier.clone();
        change(&mut request.listeners[0]);
        assert_eq!(register(&mut cluster, request.clone()), [expected], "{:?}", request.listeners);
    }
}

#[test]
fn health_names_a_node_that_has_a_listener_without_cluster_action() {
    let (own, id) = (broker(1), controller(1));
    let describe = acl(ANONYMOUS, "*", AclOperation::DESCRIBE.0, AclPermission::ALLOW.0);
    let mut cluster = cluster_with_data_node(vec![broker_acl(own), describe]);
    let is_active = |cluster: &TestCluster| {
        cluster.image(id).and_then(|image| image.broker(own)).is_some_and(|it| it.is_active())
    };
    let mut notes_with_super_user = |user| {
        restart_with_super_user(&mut cluster, user);
        cluster.run_for(Duration::from_secs(10));
        assert!(is_active(&cluster));
        notes(&mut cluster, id)
    };

    let note = format!("Node {own} has a Kafka listener, but not ClusterAction");
    assert!(notes_with_super_user("User:admin").contains(&note));
    assert!(!notes_with_super_user(ANONYMOUS).contains(&note));
}

#[test]
fn the_permission_of_one_role_does_not_speak_for_a_node_in_the_other_role() {
    let id = NodeId(7);
    for (is_worker, other_acl) in [(false, worker_acl(id)), (true, broker_acl(id))] {
        let mut cluster = cluster_with_shards(vec![other_acl]);
        restart_with_super_user(&mut cluster, ANONYMOUS);
        let rightful = registration(&cluster, id, is_worker);
        assert_eq!(register(&mut cluster, rightful), [ErrorCode::None]);
        restart_with_super_user(&mut cluster, "User:admin");

        assert!(!can_speak_for(&mut cluster, id));
        let takeover = registration(&cluster, id, !is_worker);
        assert_eq!(register(&mut cluster, takeover), [DENIED]);
    }
}

#[test]
fn the_heartbeat_of_a_data_node_has_room_for_its_largest_reports() {
    let (mut cluster, id) = cluster_with(vec![broker_acl(NodeId(0))]);
    let mut heartbeat = BrokerHeartbeatRequest::default();
    for (tag, size) in
        [(LogReports::TAG, LogReports::MAX_BYTES), (DiskReport::TAG, DiskReport::MAX_BYTES)]
    {
        heartbeat.unknown_tags.insert(RawTaggedField { tag, data: vec![0; size].into() });
    }

    let response = cluster.call(id, &heartbeat.into()).expect("the connection was closed");
    assert_eq!(error_codes(&response), [ErrorCode::StaleBrokerEpoch]);
}

#[test]
fn neither_sends_an_envelope_in_the_name_of_a_super_user() {
    let (mut cluster, id) = cluster_with(vec![observer_acl(), broker_acl(broker(1))]);
    let creations = vec![acl(ANONYMOUS, "*", AclOperation::ALL.0, AclPermission::ALLOW.0)];
    let inner = CreateAclsRequest { creations, ..Default::default() }.into();
    let response = cluster.call(id, &envelope("admin", [10, 0, 0, 1], &inner).into()).unwrap();
    assert_eq!(error_codes(&response), [DENIED]);
    assert_eq!(cluster.image(id).unwrap().acls().len(), 2);
}

#[test]
fn a_data_node_with_the_id_of_a_voter_registers_but_does_not_fetch_as_that_voter() {
    let (mut cluster, id) = cluster_with(vec![broker_acl(controller(1))]);
    for (version, request) in requests_of(id, epoch(&cluster)) {
        let is_fetch = matches!(request.key(), ApiKey::Fetch | ApiKey::FetchSnapshot);
        assert_eq!(is_denied(&mut cluster, version, &request), is_fetch, "{:?}", request.key());
    }
}

#[test]
fn a_data_node_cannot_catch_up_in_the_name_of_a_future_voter() {
    let (mut cluster, id) = cluster_with(vec![
        broker_acl(controller(2)),
        acl(ANONYMOUS, "*", AclOperation::DESCRIBE.0, AclPermission::ALLOW.0),
    ]);
    let mut request = fetch(controller(2).0, epoch(&cluster));
    request.topics[0].partitions[0].replica_directory_id = Uuid::METADATA_TOPIC;
    cluster.call(id, &request.into()).unwrap();

    let topic = describe_quorum::RequestTopicData {
        topic_name: "__cluster_metadata".into(),
        partitions: vec![Default::default()],
        ..Default::default()
    };
    let request = DescribeQuorumRequest { topics: vec![topic], ..Default::default() };
    let Some(Response::DescribeQuorum(response)) = cluster.call(id, &request.into()) else {
        panic!()
    };
    let observers = &response.topics[0].partitions[0].observers;
    let keys: Vec<_> =
        observers.iter().map(|it| (it.replica_id, it.replica_directory_id)).collect();
    assert_eq!(keys, [(controller(2).0, Uuid::ZERO)]);
}

#[test]
fn only_cluster_action_deposes_the_leader_with_a_larger_epoch() {
    let cluster_action = acl(ANONYMOUS, "*", AclOperation::CLUSTER_ACTION.0, 3);
    let cases = [
        (observer_acl(), -1, false),
        (broker_acl(NodeId(7)), 7, false),
        (worker_acl(NodeId(7)), 7, false),
        (cluster_action, -1, true),
    ];
    for (acl, replica, is_deposed) in cases {
        let (mut cluster, id) = cluster_with(vec![acl]);
        assert!(can_read_log(&mut cluster));

        // The simulator expects that only elections increase the epoch.
        cluster.disable_invariants();
        let before = epoch(&cluster);
        for _ in 0..30 {
            cluster.call(id, &fetch(replica, before + 5).into());
            cluster.run_for(Duration::from_millis(200));
        }
        assert_eq!(epoch(&cluster) > before, is_deposed, "{replica}");
    }
}

#[test]
fn acls_for_topics_and_other_operations_grant_nothing() {
    let all = AclOperation::ALL;
    let (mut cluster, _) = cluster_with(vec![
        allow(all, "*"),
        AclCreation { principal: "User:*".into(), ..allow(all, "*") },
        allow(all, "__cluster_metadata"),
        prefixed(allow(all, "q")),
        prefixed(allow(all, "quorate")),
        allow(AclOperation::DESCRIBE, "quorate:observer"),
        allow(AclOperation::WRITE, "quorate:observer"),
        allow(AclOperation::READ, "quorate:broker:11"),
        allow(AclOperation::WRITE, "quorate:broker:"),
        allow(AclOperation::WRITE, "quorate:broker:011"),
        AclCreation { host: "10.9.9.9".into(), ..observer_acl() },
        AclCreation { principal: "User:other".into(), ..broker_acl(broker(1)) },
        AclCreation { resource_type: ResourceType::GROUP.0, ..observer_acl() },
        acl(ANONYMOUS, "*", AclOperation::DESCRIBE.0, AclPermission::ALLOW.0),
    ]);
    assert!(!can_read_log(&mut cluster));
    assert!(!can_speak_for(&mut cluster, broker(1)));
}

#[test]
fn allowing_everyone_without_an_acl_grants_nothing() {
    let (mut cluster, id) = cluster_with(vec![acl("User:other", "*", AclOperation::ALL.0, 3)]);
    let settings = &mut cluster.config(id).controller;
    let mut config = AuthorizerConfig::default();
    config.allow_everyone_if_no_acl_found = true;
    settings.authorizer = Some(config);
    restart_controller(&mut cluster);
    assert!(!can_read_log(&mut cluster));
    assert!(!can_speak_for(&mut cluster, broker(1)));
}

#[test]
fn a_prefix_admits_many_nodes_and_a_denial_wins() {
    let deny = |acl| AclCreation { permission_type: AclPermission::DENY.0, ..acl };
    let nodes = prefixed(allow(AclOperation::WRITE, "quorate:broker:"));
    let (mut cluster, _) = cluster_with(vec![nodes, deny(broker_acl(broker(2)))]);
    assert!(can_read_log(&mut cluster));
    assert!(can_speak_for(&mut cluster, broker(1)));
    assert!(!can_speak_for(&mut cluster, broker(2)));

    let ban = deny(allow(AclOperation::ALL, "*"));
    let (mut cluster, _) = cluster_with(vec![observer_acl(), broker_acl(broker(1)), ban]);
    assert!(!can_read_log(&mut cluster));
    assert!(!can_speak_for(&mut cluster, broker(1)));
}

#[test]
fn a_revoked_permission_ends_on_an_open_connection() {
    let alter = acl(ANONYMOUS, "*", AclOperation::ALTER.0, AclPermission::ALLOW.0);
    let (mut cluster, id) = cluster_with(vec![observer_acl(), broker_acl(broker(1)), alter]);
    let conn = cluster.connect(id);
    let heartbeat = BrokerHeartbeatRequest { broker_id: broker(1).0, ..Default::default() };
    let requests: [Request; 2] = [fetch(-1, epoch(&cluster)).into(), heartbeat.into()];
    let are_denied = |cluster: &mut TestCluster| {
        requests.each_ref().map(|request| {
            let version = newest_version(request);
            let correlation = cluster.send_request(conn, version, request);
            let frame = cluster.receive(conn).unwrap();
            error_codes(&decode(request.key(), version, correlation, &frame)) == [DENIED]
        })
    };
    assert_eq!(are_denied(&mut cluster), [false, false]);

    let filter = delete_acls::DeleteAclsFilter {
        resource_type_filter: ResourceType::TOPIC.0,
        resource_name_filter: None,
        pattern_type_filter: PatternType::ANY.0,
        principal_filter: None,
        host_filter: None,
        operation: AclOperation::ANY.0,
        permission_type: AclPermission::ANY.0,
        ..Default::default()
    };
    cluster.call(id, &DeleteAclsRequest { filters: vec![filter], ..Default::default() }.into());
    assert_eq!(are_denied(&mut cluster), [true, true]);
}

#[test]
fn large_requests_in_the_name_of_another_node_use_up_the_quota_of_rejections() {
    let (mut cluster, id) = cluster_with(vec![broker_acl(broker(1))]);
    let rack = Some("x".repeat(15_000));
    let forged = BrokerRegistrationRequest { broker_id: broker(2).0, rack, ..Default::default() };
    let forged = Request::from(forged);

    // The quota may begin again once meanwhile.
    assert!(cluster.call(id, &forged).is_some());
    assert!((0..400).any(|_| cluster.call(id, &forged).is_none()));
    assert!(can_speak_for(&mut cluster, broker(1)));
}

#[test]
fn a_data_node_cannot_send_requests_of_any_size_in_its_own_name() {
    let (mut cluster, id) = cluster_with(vec![broker_acl(NodeId(0))]);
    assert!(cluster.call(id, &alter_partitions(1000)).is_some());

    // The controller would compare each failed directory with each registered one.
    let directories = vec![Uuid::METADATA_TOPIC; 100_000];
    let requests: [Request; 3] = [
        alter_partitions(410_000),
        BrokerRegistrationRequest { log_dirs: directories.clone(), ..Default::default() }.into(),
        BrokerHeartbeatRequest { offline_log_dirs: directories, ..Default::default() }.into(),
    ];
    let answered = requests.iter().filter(|request| cluster.call(id, request).is_some());
    assert_eq!(answered.map(Request::key).collect::<Vec<_>>(), []);
}

#[test]
fn only_a_permitted_fetch_in_its_name_shows_that_a_broker_is_starting() {
    const SESSION: Duration = Duration::from_secs(10);
    let (mut cluster, id) = TestCluster::running(1, 1);
    cluster.call(id, &create_topics_request(&["t"])).unwrap();
    cluster.kill(broker(1));
    cluster.run_for(SESSION);

    let is_starting_after_fetch = |cluster: &mut TestCluster, replica: i32| {
        cluster.run_for(SESSION);
        cluster.call(id, &fetch(replica, epoch(cluster)).into()).unwrap();
        match cluster.call(id, &DescribeOfflinePartitionsRequest::default().into()) {
            Some(Response::DescribeOfflinePartitions(page)) => {
                page.partitions[0].replicas[0].is_starting
            }
            other => panic!("{other:?}"),
        }
    };

    // This controller has seen the session expire. The next one knows only the metadata.
    assert!(!is_starting_after_fetch(&mut cluster, broker(1).0));
    restart_with_super_user(&mut cluster, ANONYMOUS);
    assert!(is_starting_after_fetch(&mut cluster, broker(1).0));
    assert!(!is_starting_after_fetch(&mut cluster, -1));

    let alter = acl(ANONYMOUS, "*", AclOperation::ALTER.0, AclPermission::ALLOW.0);
    create_acls(&mut cluster, id, vec![alter, observer_acl()]);
    restart_with_super_user(&mut cluster, "User:admin");
    assert!(!is_starting_after_fetch(&mut cluster, broker(1).0));
}
