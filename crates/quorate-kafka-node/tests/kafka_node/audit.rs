//! The audit trail: one entry for each change and each denial, with its real result and without
//! secrets.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use quorate_controller::manager::{RawManager, Tx};
use quorate_controller::{ApiError, DelegationTokenConfig, Plugins, ProtectedTopics};
use quorate_kafka_node::audit::{AuditEntry, is_administrative};
use quorate_kafka_node::events::KafkaEvent;
use quorate_metadata::authorizer::{AuthorizerConfig, Principal};
use quorate_protocol::messages::*;
use quorate_protocol::records::EntityData;
use quorate_types::{ErrorCode, NodeId, Uuid};

use crate::authorization::{acl, cluster_that_allows, create_acls, forward};
use crate::fixtures::*;

const SECRET: &str = "hush";
pub const HOST: [u8; 4] = [10, 0, 0, 7];

/// A value of a struct whose other fields have their defaults.
macro_rules! new {
    ($($path:ident)::+ { $($field:ident $(: $value:expr)?),* $(,)? }) => {
        $($path)::+ { $($field $(: $value)?,)* ..Default::default() }
    };
}

struct EchoManager;

impl RawManager for EchoManager {
    fn handle_raw(&self, _: &mut Tx<'_>, request: &Bytes) -> Result<Bytes, ApiError> {
        Ok(request.clone())
    }
}

/// Three controllers with all features, and two brokers. The test and `admin` are super users.
pub fn audited_cluster() -> (TestCluster, NodeId) {
    let mut cluster = TestCluster::formatted(3, 2);
    for id in (1..=3).map(controller) {
        let settings = &mut cluster.config(id).controller;
        let super_users = [Principal::anonymous(), Principal::user("admin")];
        settings.authorizer = Some(AuthorizerConfig::new(super_users));
        settings.delegation_tokens = Some(DelegationTokenConfig::new(SECRET));
        settings.protected_topics = Some(ProtectedTopics::new("vault", |it| it == "vault"));
        settings.plugins = Plugins::default().with_manager(EchoManager);
    }
    let active = cluster.start_until_ready();
    cluster.run_for(Duration::from_secs(2));
    cluster.take_events(active);
    (cluster, active)
}

fn take_entries(
    cluster: &mut TestCluster,
    id: NodeId,
    format: impl Fn(&AuditEntry<'_>) -> String,
) -> Vec<String> {
    let mut lines = Vec::new();
    for event in cluster.take_events(id) {
        if let KafkaEvent::Audit(event) = event {
            for entry in event.entries() {
                assert!(!format!("{event} {entry} {entry:?}").contains(SECRET), "{entry:?}");
                lines.push(format(&entry));
            }
        }
    }
    lines
}

fn take_lines(cluster: &mut TestCluster, id: NodeId) -> Vec<String> {
    take_entries(cluster, id, |entry| entry.to_string())
}

/// The result, the resource and the details of each entry.
fn take_results(cluster: &mut TestCluster, id: NodeId) -> Vec<String> {
    take_entries(cluster, id, |it| {
        format!("{} {} {}", it.result.name(), it.resource, it.details).trim_end().to_owned()
    })
}

fn topic_id(cluster: &TestCluster, id: NodeId, name: &str) -> Uuid {
    cluster.image(id).unwrap().topics().by_name(name).unwrap().id().0
}

fn delete_by_id(id: Uuid) -> Request {
    let topics = vec![new!(delete_topics::DeleteTopicState { topic_id: id })];
    new!(DeleteTopicsRequest { topics, timeout_ms: 30_000 }).into()
}

pub fn set_config(kind: i8, name: &str, key: &str) -> IncrementalAlterConfigsRequest {
    use incremental_alter_configs::{AlterConfigsResource, AlterableConfig};
    let configs = vec![new!(AlterableConfig { name: key.into(), value: Some(SECRET.into()) })];
    let resource =
        new!(AlterConfigsResource { resource_type: kind, resource_name: name.into(), configs });
    new!(IncrementalAlterConfigsRequest { resources: vec![resource] })
}

fn quota_entry(rate: f64) -> alter_client_quotas::RequestEntryData {
    let user = new!(EntityData { entity_type: "user".into(), entity_name: Some("bob".into()) });
    let op = new!(alter_client_quotas::OpData { key: "producer_byte_rate".into(), value: rate });
    new!(alter_client_quotas::RequestEntryData { entity: vec![user], ops: vec![op] })
}

fn voter_directory(cluster: &TestCluster, leader: NodeId, voter: NodeId) -> Uuid {
    let voters = cluster.raft(leader).unwrap().voters();
    voters.get(voter).unwrap().directory.unwrap().0
}

fn remove_voter(voter: NodeId, directory: Uuid) -> Request {
    new!(RemoveRaftVoterRequest { voter_id: voter.0, voter_directory_id: directory }).into()
}

fn add_voter(voter: NodeId, directory: Uuid, ack_when_committed: bool) -> Request {
    let at = endpoint(voter, "CONTROLLER");
    let listener = new!(quorate_protocol::control::VoterEndpoint {
        name: at.name,
        host: at.host,
        port: at.port
    });
    Request::from(new!(AddRaftVoterRequest {
        timeout_ms: 10_000,
        voter_id: voter.0,
        voter_directory_id: directory,
        listeners: vec![listener],
        ack_when_committed,
    }))
}

/// Requests about the topic `orders`, which has one partition on the first broker, with their
/// entries.
fn topic_cases() -> Vec<(Request, &'static str)> {
    use alter_partition_reassignments::{ReassignablePartition, ReassignableTopic};
    let grown = new!(create_partitions::CreatePartitionsTopic {
        name: "orders".into(),
        count: 2,
        assignments: None
    });
    let moved = new!(ReassignablePartition { partition_index: 0, replicas: Some(vec![11, 12]) });
    let moved = new!(ReassignableTopic { name: "orders".into(), partitions: vec![moved] });
    let elected =
        new!(elect_leaders::TopicPartitions { topic: "orders".into(), partitions: vec![1] });

    vec![
        (
            new!(CreatePartitionsRequest { topics: vec![grown], timeout_ms: 30_000 }).into(),
            "succeeded Topic:orders grow to 2",
        ),
        (
            new!(ElectLeadersRequest { topic_partitions: Some(vec![elected]) }).into(),
            "failed Topic:orders preferred election of partitions 1",
        ),
        (
            new!(AlterPartitionReassignmentsRequest { topics: vec![moved] }).into(),
            "succeeded Partition:orders-0 to 11, 12",
        ),
        // The error message quotes the value.
        (set_config(2, "orders", "retention.ms").into(), "failed Topic:orders set retention.ms"),
    ]
}

/// Requests that need no other one before them, with their entries.
fn cluster_cases() -> Vec<(Request, &'static str)> {
    let config =
        new!(alter_configs::AlterableConfig { name: "my.key".into(), value: Some(SECRET.into()) });
    let replaced = new!(alter_configs::AlterConfigsResource {
        resource_type: 4,
        resource_name: "12".into(),
        configs: vec![config],
    });
    let credential = new!(alter_user_scram_credentials::ScramCredentialUpsertion {
        name: "bob".into(),
        mechanism: 1,
        iterations: 4096,
        salt: SECRET.into(),
        salted_password: SECRET.repeat(8).into(),
    });
    let filter = new!(delete_acls::DeleteAclsFilter {
        resource_type_filter: 1,
        resource_name_filter: None,
        pattern_type_filter: 1,
        principal_filter: None,
        host_filter: None,
        operation: 1,
        permission_type: 1,
    });
    let feature = new!(update_features::FeatureUpdateKey {
        feature: "group.version".into(),
        max_version_level: 0,
        upgrade_type: 2,
    });
    let rule = "succeeded Cluster:kafka-cluster DENY DESCRIBE to User:bob from *, pattern LITERAL";

    vec![
        (
            set_config(4, "11", "ssl.key.password").into(),
            "succeeded Broker:11 set ssl.key.password",
        ),
        (
            new!(AlterConfigsRequest { resources: vec![replaced] }).into(),
            "succeeded Broker:12 delete all, set my.key",
        ),
        (
            new!(AlterClientQuotasRequest { entries: vec![quota_entry(1024.0)] }).into(),
            "succeeded Quota:user:bob set producer_byte_rate to 1024.0",
        ),
        (
            new!(AlterUserScramCredentialsRequest { upsertions: vec![credential] }).into(),
            "succeeded User:bob set SCRAM-SHA-256",
        ),
        (new!(CreateAclsRequest { creations: vec![acl("User:bob", "*", 8, 2)] }).into(), rule),
        (new!(DeleteAclsRequest { filters: vec![filter] }).into(), rule),
        (
            new!(UpdateFeaturesRequest { feature_updates: vec![feature] }).into(),
            "succeeded Feature:group.version level 0",
        ),
        (
            new!(CallManagerRequest { timeout_ms: 30_000, payload: SECRET.into() }).into(),
            "succeeded Manager 4 bytes",
        ),
        (new!(UnregisterBrokerRequest { broker_id: 77 }).into(), "failed Broker:77"),
        (new!(UnregisterControllerRequest { controller_id: 77 }).into(), "failed Controller:77"),
    ]
}

#[test]
fn every_administrative_api_has_an_entry() {
    let (mut cluster, active) = audited_cluster();
    let mut covered = BTreeSet::new();
    let mut check = |cluster: &mut TestCluster, api: ApiKey, expected: &str| {
        assert_eq!(take_results(cluster, active), [expected], "{api}");
        covered.insert(api);
    };

    cluster.call(active, &create_topics_request(&["orders"])).unwrap();
    let id = topic_id(&cluster, active, "orders");
    let created = format!("succeeded Topic:orders id {id}, partitions 1, replication factor 1");
    check(&mut cluster, ApiKey::CreateTopics, &created);

    let deleted = format!("succeeded Topic:orders id {id}");
    let cases = topic_cases().into_iter().chain(cluster_cases());
    for (request, expected) in cases.chain([(delete_by_id(id), deleted.as_str())]) {
        cluster.call(active, &request).unwrap();
        check(&mut cluster, request.key(), expected);
    }

    // Renewals and expirations name a token by its secret.
    let create = new!(CreateDelegationTokenRequest { max_lifetime_ms: -1 }).into();
    let response = forward(&mut cluster, active, "alice", HOST, &create);
    let token = CreateDelegationTokenResponse::try_from(response).unwrap();
    let entry = |details| format!("succeeded DelegationToken:{} {details}", token.token_id);
    check(&mut cluster, create.key(), &entry("owner User:alice"));
    let renew =
        new!(RenewDelegationTokenRequest { hmac: token.hmac.clone(), renew_period_ms: 60_000 });
    let expire =
        new!(ExpireDelegationTokenRequest { hmac: token.hmac.clone(), expiry_time_period_ms: -1 });
    for (request, details) in [(renew.into(), "by 60000 ms"), (expire.into(), "in 0 ms")] {
        forward(&mut cluster, active, "alice", HOST, &request);
        check(&mut cluster, request.key(), &entry(details));
    }

    let voter = (1..=3).map(controller).find(|id| *id != active).unwrap();
    let directory = voter_directory(&cluster, active, voter);
    let removed = format!("succeeded Controller:{voter} directory {directory}");
    for (request, expected) in [
        (
            new!(ElectReplicasRequest { elections: vec![Default::default()] }).into(),
            "failed Topic: election of broker 0 in partitions 0".to_owned(),
        ),
        (remove_voter(voter, directory), removed.clone()),
        (add_voter(voter, directory, true), format!("{removed} at {}", address(voter))),
        (
            new!(TransferLeaderRequest { target_id: voter.0 }).into(),
            format!("succeeded Controller:{voter} resign in its favour"),
        ),
    ] {
        cluster.run_for(Duration::from_secs(1));
        cluster.call(active, &request).unwrap();
        check(&mut cluster, request.key(), &expected);
    }

    // A new API of controllers needs a case above, or is no administrative one. Keys from 10,000
    // are quorate's own.
    let versions = new!(ApiVersionsRequest {
        client_software_name: "a".into(),
        client_software_version: "1".into()
    });
    let response = cluster.call(active, &versions.into()).unwrap();
    let offered = ApiVersionsResponse::try_from(response).unwrap().api_keys;
    let offered = offered.iter().map(|api| ApiKey::from_code(api.api_key));
    let own = ApiKey::ALL.iter().copied().filter(|api| api.code() >= 10_000);
    assert_eq!(covered, offered.chain(own).filter(|api| is_administrative(*api)).collect());
}

#[test]
fn a_forwarded_request_names_the_client_and_the_broker() {
    let (mut cluster, active) = audited_cluster();
    let request = set_config(4, "", "my.key").into();
    forward(&mut cluster, active, "admin", HOST, &request);
    let expected = "result=succeeded request=IncrementalAlterConfigs resource=Broker:<default> \
        principal=User:admin host=10.0.0.7 client_id=test broker_principal=User:ANONYMOUS \
        broker_host=127.0.0.1 details=\"set my.key\"";
    assert_eq!(take_lines(&mut cluster, active), [expected]);
}

#[test]
fn denials_name_their_resource() {
    let (mut cluster, active) = audited_cluster();
    cluster.call(active, &create_topics_request(&["orders", "vault"])).unwrap();
    let [orders, vault] = ["orders", "vault"].map(|name| topic_id(&cluster, active, name));
    cluster.take_events(active);

    // The response does not reveal the name of the topic to this client.
    forward(&mut cluster, active, "eve", HOST, &delete_by_id(orders));
    forward(&mut cluster, active, "admin", HOST, &delete_by_id(vault));
    let creations = vec![acl("User:eve", "*", 2, 3)];
    forward(&mut cluster, active, "eve", HOST, &new!(CreateAclsRequest { creations }).into());
    let expected = [
        format!("denied Topic:orders id {orders}"),
        format!("denied Topic:vault id {vault}"),
        "denied Cluster:kafka-cluster ALLOW ALL to User:eve from *, pattern LITERAL".to_owned(),
    ];
    assert_eq!(take_results(&mut cluster, active), expected);
}

#[test]
fn reads_have_entries_only_if_they_are_denied() {
    let resource = new!(describe_configs::DescribeConfigsResource { resource_type: 4 });
    let reads: [Request; 2] = [
        new!(DescribeConfigsRequest { resources: vec![resource] }).into(),
        ListPartitionReassignmentsRequest::default().into(),
    ];
    let denied = "result=denied error=CLUSTER_AUTHORIZATION_FAILED";
    let client = "principal=User:ANONYMOUS host=127.0.0.1";

    let (mut cluster, active) = cluster_that_allows(None);
    cluster.take_events(active);
    let expected = [
        ("DescribeConfigs resource=Broker:<default>", ""),
        (
            "ListPartitionReassignments resource=Cluster",
            " reason=\"it requires DESCRIBE on the cluster\"",
        ),
    ];
    for (read, (request, reason)) in reads.iter().zip(expected) {
        cluster.call(active, read).unwrap();
        let lines = take_lines(&mut cluster, active);
        let start = format!("{denied} request={request} {client}");
        assert!(
            matches!(&lines[..], [it] if it.starts_with(&start) && it.ends_with(reason)),
            "{lines:?}"
        );
    }

    let (mut cluster, active) = audited_cluster();
    reads.iter().for_each(|read| drop(cluster.call(active, read)));
    assert_eq!(take_lines(&mut cluster, active), [""; 0]);
}

#[test]
fn validations_and_requests_to_a_standby_have_no_entries_unless_they_are_denied() {
    let (mut cluster, active) = audited_cluster();
    let standby = (1..=3).map(controller).find(|id| *id != active).unwrap();
    cluster.call(standby, &create_topics_request(&["orders"])).unwrap();
    cluster.call(standby, &remove_voter(standby, Uuid::from_bytes([1; 16]))).unwrap();
    assert_eq!(take_lines(&mut cluster, standby), [""; 0]);

    let validation =
        IncrementalAlterConfigsRequest { validate_only: true, ..set_config(4, "", "my.key") }
            .into();
    cluster.call(active, &validation).unwrap();
    assert_eq!(take_lines(&mut cluster, active), [""; 0]);

    forward(&mut cluster, active, "eve", HOST, &validation);
    let lines = take_lines(&mut cluster, active);
    assert!(matches!(&lines[..], [it] if it.ends_with("validate_only=true")), "{lines:?}");
}

#[test]
fn each_item_of_a_request_has_its_own_result() {
    let (mut cluster, active) = audited_cluster();
    let allowed = create_acls::AclCreation {
        resource_type: 2,
        resource_name: "mine".into(),
        ..acl("User:bob", "*", 5, 3)
    };
    create_acls(&mut cluster, active, vec![allowed]);
    cluster.take_events(active);

    let request = create_topics_request(&["mine", "yours", "twice", "twice"]);
    forward(&mut cluster, active, "bob", HOST, &request);
    let results =
        take_entries(&mut cluster, active, |it| format!("{} {}", it.result.name(), it.resource));
    assert_eq!(results, ["succeeded Topic:mine", "failed Topic:twice", "denied Topic:yours"]);
}

#[test]
fn a_quota_that_is_set_despite_an_error_is_not_reported_as_failed() {
    let (mut cluster, active) = audited_cluster();
    let entries = vec![quota_entry(1.0), quota_entry(2.0)];
    cluster.call(active, &new!(AlterClientQuotasRequest { entries }).into()).unwrap();
    let results = take_results(&mut cluster, active);
    assert!(
        results[0].starts_with("unknown Quota:user:bob set producer_byte_rate to 1.0"),
        "{results:?}"
    );
}

#[test]
fn a_client_can_forge_neither_a_field_nor_a_line() {
    let (mut cluster, active) = audited_cluster();
    let name = "a\" result=succeeded\n\u{202e}\u{1b}[2J";
    forward(&mut cluster, active, name, HOST, &create_topics_request(&[name, &"é".repeat(10_000)]));

    let lines = take_lines(&mut cluster, active);
    let escaped = r#"a\" result=succeeded\n\u{202e}\u{1b}[2J""#;
    let fields = format!("resource=\"Topic:{escaped} principal=\"User:{escaped} host=10.0.0.7");
    assert!(lines[0].contains(&fields), "{}", lines[0]);
    assert!(lines[1].len() < 1000, "{}", lines[1]);
}

#[test]
fn padding_hides_no_part_of_a_change() {
    let (mut cluster, active) = audited_cluster();
    let padding = (0..50).map(|index| format!("{index}{}", "a".repeat(4100)));
    let keys = padding.chain(["my.key".to_owned()]);
    let mut request = set_config(4, "", "first.key");
    let configs = keys.flat_map(|key| set_config(4, "", &key).resources.remove(0).configs);
    request.resources[0].configs.extend(configs);

    cluster.call(active, &request.clone().into()).unwrap();
    let lines = take_lines(&mut cluster, active);
    assert!(lines.iter().all(|it| it.starts_with("result=succeeded") && it.len() < 5000));
    assert_eq!(lines.concat().matches("set ").count(), 52);
    assert!(lines.concat().contains("set my.key"));

    forward(&mut cluster, active, "eve", HOST, &request.into());
    let lines = take_lines(&mut cluster, active);
    assert!(matches!(&lines[..], [it] if it.contains(", and 36 more")), "{lines:?}");

    let principal = format!("User:{}", "a".repeat(4100));
    create_acls(&mut cluster, active, vec![acl(&principal, "10.0.0.9", 8, 2)]);
    let lines = take_lines(&mut cluster, active);
    assert!(lines[0].contains("from 10.0.0.9, pattern LITERAL"), "{lines:?}");
}

#[test]
fn an_event_keeps_all_changes_and_only_the_first_rejections() {
    let (mut cluster, active) = audited_cluster();
    cluster.call(active, &create_topics_request(&["mine"])).unwrap();
    let allowed = create_acls::AclCreation {
        resource_type: 2,
        resource_name: "mine".into(),
        ..acl("User:bob", "*", 2, 3)
    };
    create_acls(&mut cluster, active, vec![allowed]);
    cluster.take_events(active);

    let names = (0..20_000).map(|index| format!("{index:020}")).chain(["mine".to_owned()]);
    let resources = names.map(|resource_name| {
        new!(incremental_alter_configs::AlterConfigsResource { resource_type: 2, resource_name })
    });
    let partly_denied = new!(IncrementalAlterConfigsRequest { resources: resources.collect() });
    let mut all_denied = partly_denied.clone();
    all_denied.resources.pop();

    for (request, changes) in [(partly_denied.into(), 1), (all_denied.into(), 0)] {
        forward(&mut cluster, active, "bob", HOST, &request);
        let event = cluster.take_events(active).into_iter().find_map(|event| match event {
            KafkaEvent::Audit(event) => Some(event),
            _ => None,
        });
        let mut event = event.unwrap();
        assert!(event.size_bytes() < 20_000, "{}", event.size_bytes());
        assert_eq!(event.entries().len(), 100 + changes);
        assert_eq!((event.omitted_denials(), event.omitted_failures()), (19_900, 0));

        if changes > 0 {
            let rejections = event.split_off_rejections().unwrap();
            assert!(matches!(&event.entries()[..], [it] if it.resource == "Topic:mine"));
            assert!(event.size_bytes() < 1000 && !event.has_denials() && !rejections.has_changes());
            assert_eq!((event.omitted_denials(), rejections.omitted_denials()), (0, 19_900));
        }
    }
}

#[test]
fn a_large_request_that_is_denied_as_a_whole_has_one_entry_for_the_cluster() {
    use alter_partition_reassignments::{ReassignablePartition, ReassignableTopic};
    let (mut cluster, active) = audited_cluster();
    let reassign = |count| {
        let partitions =
            (0..count).map(|partition_index| new!(ReassignablePartition { partition_index }));
        let topic =
            new!(ReassignableTopic { name: "orders".into(), partitions: partitions.collect() });
        Request::from(new!(AlterPartitionReassignmentsRequest { topics: vec![topic] }))
    };
    let acls = new!(CreateAclsRequest { creations: vec![acl("User:bob", "*", 2, 3); 20_000] });

    for (request, expected) in [
        (reassign(1), "denied Partition:orders-0 cancel"),
        (reassign(20_000), "denied Cluster"),
        (acls.into(), "denied Cluster"),
    ] {
        forward(&mut cluster, active, "bob", HOST, &request);
        assert_eq!(take_results(&mut cluster, active), [expected]);
    }
}

#[test]
fn the_entry_follows_the_commit_although_the_client_has_disconnected() {
    let (mut cluster, active) = audited_cluster();
    let others: Vec<NodeId> = (1..=3).map(controller).filter(|id| *id != active).collect();
    let removal = remove_voter(others[0], voter_directory(&cluster, active, others[0]));

    for request in [create_topics_request(&["orders"]), removal] {
        others.iter().for_each(|id| cluster.set_disk_hung(*id, true));
        let (conn, _) = cluster.start_request(active, &request);
        cluster.close(conn);
        cluster.run_for(Duration::from_millis(100));
        assert_eq!(take_results(&mut cluster, active), [""; 0]);

        others.iter().for_each(|id| cluster.set_disk_hung(*id, false));
        cluster.run_for(Duration::from_secs(1));
        let results = take_results(&mut cluster, active);
        assert!(matches!(&results[..], [it] if it.starts_with("succeeded")), "{results:?}");
    }
}

#[test]
fn the_result_is_unknown_if_the_leadership_ends_before_the_commit() {
    for is_stopped in [false, true] {
        let (mut cluster, active) = audited_cluster();
        cluster.call(active, &create_topics_request(&["orders"])).unwrap();
        let id = topic_id(&cluster, active, "orders");
        cluster.take_events(active);

        let others = (1..=3).map(controller).filter(|id| *id != active);
        others.for_each(|id| cluster.kill(id));
        cluster.start_request(active, &delete_by_id(id));
        if is_stopped {
            cluster.stop(active);
        }
        cluster.run_for(Duration::from_secs(10));
        assert_eq!(take_results(&mut cluster, active), [format!("unknown Topic:orders id {id}")]);
    }
}

#[test]
fn a_voter_that_is_acknowledged_early_is_reported_after_the_commit() {
    let (mut cluster, active) = audited_cluster();
    let voter = (1..=3).map(controller).find(|id| *id != active).unwrap();
    let directory = voter_directory(&cluster, active, voter);
    cluster.call(active, &remove_voter(voter, directory)).unwrap();
    cluster.run_for(Duration::from_secs(1));
    cluster.take_events(active);

    let response = cluster.call(active, &add_voter(voter, directory, false)).unwrap();
    assert_eq!(AddRaftVoterResponse::try_from(response).unwrap().error_code, ErrorCode::None);
    assert_eq!(take_results(&mut cluster, active), [""; 0]);
    cluster.run_for(Duration::from_secs(1));
    let results = take_results(&mut cluster, active);
    assert!(matches!(&results[..], [it] if it.starts_with("succeeded")), "{results:?}");
}

#[test]
fn our_brokers_refuse_changes_of_their_own_tls_and_sasl_settings() {
    let (mut cluster, _) = TestCluster::running(1, 2);
    let tls = "listener.name.clients.ssl.keystore.location";
    let sasl = "listener.name.clients.plain.sasl.jaas.config";
    for (name, key, expected) in [
        ("11", tls, ErrorCode::InvalidConfig),
        ("11", sasl, ErrorCode::InvalidConfig),
        ("12", tls, ErrorCode::None),
    ] {
        let response = cluster.call(broker(1), &set_config(4, name, key).into()).unwrap();
        let response = IncrementalAlterConfigsResponse::try_from(response).unwrap();
        assert_eq!(response.responses[0].error_code, expected, "broker {name}");
    }
}
