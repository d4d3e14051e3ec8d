//! TLS, SASL and ACLs between clients, brokers and controllers.

use quorate::client::{ClientError, ConnectionConfig};
use quorate::controller::{DelegationTokenConfig, Plugins};
use quorate::metadata::authorizer::{
    Action, AuthorizationResult, Authorizer, AuthorizerConfig, Principal, StandardAuthorizer,
};
use quorate::metadata::{AclOperation, MetadataImage, ResourceType};
use quorate::protocol::messages::alter_user_scram_credentials::ScramCredentialUpsertion;
use quorate::protocol::messages::create_delegation_token::CreatableRenewers;
use quorate::protocol::messages::describe_configs::DescribeConfigsResource;
use quorate::protocol::messages::describe_delegation_token::DescribeDelegationTokenOwner;
use quorate::protocol::messages::describe_topic_partitions::TopicRequest;
use quorate::protocol::messages::{
    AlterUserScramCredentialsRequest, CreateDelegationTokenRequest, DescribeAclsRequest,
    DescribeClientQuotasRequest, DescribeConfigsRequest, DescribeDelegationTokenRequest,
    DescribeTopicPartitionsRequest, DescribeUserScramCredentialsRequest,
};
use quorate::sasl::{Credentials, Mechanism, MechanismConfig, SaslConfig, ScramHash};
use quorate::types::Secret;
use quorate::{ListenerSecurity, ListenerSpec};
use quorate_kafka_node::events::KafkaEvent;
use quorate_node::events::NodeEvent;
use quorate_runtime::ClientSecurity;
use quorate_runtime::tls::{ClientAuth, ClientTls, ServerTls, TlsOptions};

use super::*;
use crate::tls::{CA, SERVER, credentials, key_store, trust_store, use_tls_and_sasl};

/// Only the user of brokers and controllers is a super user.
fn authorizer() -> AuthorizerConfig {
    let super_users = [Principal::user("quorum")];
    AuthorizerConfig::new(super_users)
}

fn client_tls() -> ClientTls {
    let key = key_store(SERVER);
    let trust = trust_store(CA);
    ClientTls::new(Some(&key), Some(&trust), true, &TlsOptions::default()).unwrap()
}

fn server_tls(client_auth: ClientAuth) -> ServerTls {
    let key = key_store(SERVER);
    let trust = trust_store(CA);
    ServerTls::new(&key, Some(&trust), client_auth, &TlsOptions::default()).unwrap()
}

pub(super) fn start_secure_controller() -> (TcpQuorum, RunningController) {
    let mut cluster = TcpQuorum::new(1);
    let controller = cluster.start_on_disk(1, Arc::new(MemVfs::new()), |spec| {
        let mut spec = use_tls_and_sasl(spec);
        spec.config.authorizer = Some(authorizer());
        spec
    });
    (cluster, controller)
}

/// Logins with PLAIN and SCRAM.
fn broker_sasl() -> SaslConfig {
    let users = [("quorum", "quorum-secret"), ("alice", "alice-secret")];
    let users = users.map(|(name, password)| (name.to_owned(), Secret::new(password)));
    let mechanisms = [
        (Mechanism::Plain, MechanismConfig::new(users)),
        (Mechanism::Scram(ScramHash::Sha256), MechanismConfig::default()),
    ];
    let mut sasl = SaslConfig::new(mechanisms);
    sasl.failure_delay = Duration::from_millis(10);
    sasl
}

/// A broker without a storage whose first listener has TLS, PLAIN and SCRAM.
fn secure_spec(cluster: &TcpQuorum, parent: &Path) -> BrokerSpec {
    let security =
        ListenerSecurity::default().with_tls(server_tls(ClientAuth::None)).with_sasl(broker_sasl());
    let listener = ListenerSpec::new(endpoint("SASL_SSL"), security);
    let own = ClientSecurity::default()
        .with_tls(client_tls())
        .with_credentials(credentials("quorum-secret"));

    worker_spec(cluster, 4, parent)
        .with_secure_listener(listener, bind_free_port())
        .with_client_security(own.clone())
        .with_inter_broker_security(own)
        .with_authorizer_config(authorizer())
}

pub(super) fn log_in(
    address: impl ToString,
    credentials: Option<Credentials>,
) -> Result<Connection, ClientError> {
    let tls = Some(client_tls().client_config());
    let mut config = ConnectionConfig::with_timeout(TIMEOUT);
    config.tls = tls;
    config.credentials = credentials;
    Connection::open(&address.to_string(), &config)
}

pub(super) fn plain(user: &str) -> Option<Credentials> {
    Some(Credentials::new(Mechanism::Plain, user, &format!("{user}-secret")))
}

fn start_secure_broker(cluster: &TcpQuorum, spec: BrokerSpec) -> RunningBroker {
    start(
        cluster,
        spec.with_storage(TestStorage::default()).with_served_api(ApiKey::Produce, 3..=12),
    )
}

#[test]
fn acls_apply_to_served_answered_and_forwarded_requests() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, _controller) = start_secure_controller();
    let broker = start_secure_broker(&cluster, secure_spec(&cluster, data.path()));
    let [admin, alice] =
        ["quorum", "alice"].map(|user| log_in(broker.address().unwrap(), plain(user)).unwrap());

    let denied = ErrorCode::TopicAuthorizationFailed;
    let describe = |topic| alice.send(&metadata_request(topic)).unwrap().topics[0].error_code;
    assert_eq!(produce(&alice, "orders"), (denied, "User:alice".into()));
    assert_eq!(describe("orders"), denied);
    assert_eq!(create_topic(&alice, "orders", &[4]), denied);
    let any = DescribeAclsRequest {
        resource_type_filter: 1,
        resource_name_filter: None,
        pattern_type_filter: 1,
        principal_filter: None,
        host_filter: None,
        operation: 1,
        permission_type: 1,
        ..Default::default()
    };
    assert_eq!(alice.send(&any).unwrap().error_code, ErrorCode::ClusterAuthorizationFailed);

    let allow = |operation| {
        let acl = allow_request("User:alice", operation, (ResourceType::TOPIC, "orders"));
        assert_eq!(admin.send(&acl).unwrap().results[0].error_code, ErrorCode::None);
    };
    allow(AclOperation::WRITE);
    assert!(eventually(|| produce(&alice, "orders").0 == ErrorCode::None));
    assert_eq!(produce(&alice, "payments").0, denied);
    assert_eq!(admin.send(&any).unwrap().resources.len(), 1);

    // The topic is created in the name of the client.
    assert_eq!(describe("orders"), denied);
    allow(AclOperation::CREATE);
    assert!(eventually(|| describe("orders") == ErrorCode::None));
}

/// Gives alice the topics that begin with her name, and leaves the others to the ACLs.
struct OwnerAuthorizer;

impl Authorizer for OwnerAuthorizer {
    fn authorize(&self, action: &Action<'_>, metadata: &MetadataImage) -> AuthorizationResult {
        assert_ne!(action.resource_name, "bug", "the policy is broken");
        if action.principal == "User:alice" && action.resource_name.starts_with("alice.") {
            return AuthorizationResult::Allowed;
        }
        StandardAuthorizer.authorize(action, metadata)
    }
}

#[test]
fn an_own_authorizer_decides_served_answered_and_forwarded_requests() {
    let data = tempfile::tempdir().unwrap();
    let mut cluster = TcpQuorum::new(1);
    let _controller = cluster.start_on_disk(1, Arc::new(MemVfs::new()), |spec| {
        let mut spec = use_tls_and_sasl(spec);
        spec.config.authorizer = Some(authorizer());
        spec.config.plugins = Plugins::default().with_authorizer(OwnerAuthorizer);
        spec
    });

    let faults = Arc::new(Mutex::new(Vec::new()));
    let collected = faults.clone();
    let spec = secure_spec(&cluster, data.path()).with_authorizer(OwnerAuthorizer);
    let spec = spec.with_event_handler(move |event| {
        if let KafkaEvent::Node(NodeEvent::Fault(text)) = event {
            collected.lock().push(text.clone());
        }
    });
    let broker = start_secure_broker(&cluster, spec);
    let [admin, alice] =
        ["quorum", "alice"].map(|user| log_in(broker.address().unwrap(), plain(user)).unwrap());

    let denied = ErrorCode::TopicAuthorizationFailed;
    let describe = |topic| alice.send(&metadata_request(topic)).unwrap().topics[0].error_code;
    assert_eq!(create_topic(&alice, "alice.orders", &[4]), ErrorCode::None);
    assert!(eventually(|| describe("alice.orders") == ErrorCode::None));
    assert_eq!(produce(&alice, "alice.orders").0, ErrorCode::None);

    // A panic denies one action. The connection and both nodes go on.
    for topic in ["bob.orders", "bug"] {
        assert_eq!(create_topic(&alice, topic, &[4]), denied);
        assert_eq!(describe(topic), denied);
        assert_eq!(produce(&alice, topic).0, denied);
    }
    assert!(eventually(|| faults.lock().iter().any(|it| it.contains("the policy is broken"))));

    let acl = allow_request("User:alice", AclOperation::WRITE, (ResourceType::TOPIC, "bob.orders"));
    assert_eq!(admin.send(&acl).unwrap().results[0].error_code, ErrorCode::None);
    assert!(eventually(|| produce(&alice, "bob.orders").0 == ErrorCode::None));
}

/// Starts a secure broker that collects the lines of its denials, and those with the numbers of
/// suppressed ones.
fn start_audited_broker(
    cluster: &TcpQuorum,
    parent: &Path,
) -> (RunningBroker, Arc<Mutex<Vec<String>>>) {
    let lines = Arc::new(Mutex::new(Vec::new()));
    let collected = lines.clone();
    let spec = secure_spec(cluster, parent).with_event_handler(move |event| match event {
        KafkaEvent::Audit(denial) => {
            collected.lock().extend(denial.entries().iter().map(ToString::to_string));
        }
        KafkaEvent::AuditSuppressed(lines) => collected.lock().push(lines.to_string()),
        _ => {}
    });
    (start_secure_broker(cluster, spec), lines)
}

#[test]
fn a_broker_reports_its_own_denials_but_not_the_topics_that_a_listing_hides() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, _controller) = start_secure_controller();
    let (broker, lines) = start_audited_broker(&cluster, data.path());
    let [admin, alice] =
        ["quorum", "alice"].map(|user| log_in(broker.address().unwrap(), plain(user)).unwrap());

    let acl = allow_request("User:alice", AclOperation::DESCRIBE, (ResourceType::TOPIC, "missing"));
    assert_eq!(admin.send(&acl).unwrap().results[0].error_code, ErrorCode::None);
    assert_eq!(create_topic(&admin, "orders", &[4]), ErrorCode::None);
    let find_id = || broker.metadata().image.topics().by_name("orders").map(|topic| topic.id());
    assert!(eventually(|| find_id().is_some()));

    // An allowed request, listings, and a denial by the controller have no line.
    assert_eq!(produce(&admin, "orders").0, ErrorCode::None);
    let all = MetadataRequest { topics: None, ..Default::default() };
    assert!(alice.send(&all).unwrap().topics.is_empty());
    assert!(alice.send(&DescribeTopicPartitionsRequest::default()).unwrap().topics.is_empty());
    assert_eq!(create_topic(&alice, "payments", &[4]), ErrorCode::TopicAuthorizationFailed);

    produce(&alice, "orders");
    produce(&alice, "a\nresult=succeeded");
    produce(&alice, &"x".repeat(10_000));

    let topic_id = find_id().unwrap().0;
    let by_id = MetadataRequestTopic { name: None, topic_id, ..Default::default() };
    alice.send(&MetadataRequest { topics: Some(vec![by_id]), ..Default::default() }).unwrap();
    alice.send(&metadata_request("hidden")).unwrap();
    alice.send(&metadata_request("missing")).unwrap();

    let topics = vec![TopicRequest { name: "orders".into(), ..Default::default() }];
    alice.send(&DescribeTopicPartitionsRequest { topics, ..Default::default() }).unwrap();
    let resources = [(2, "orders"), (32, "readers"), (4, "4")].map(|(resource_type, name)| {
        DescribeConfigsResource { resource_type, resource_name: name.into(), ..Default::default() }
    });
    alice
        .send(&DescribeConfigsRequest { resources: resources.into(), ..Default::default() })
        .unwrap();
    alice.send(&DescribeClientQuotasRequest::default()).unwrap();
    alice.send(&DescribeUserScramCredentialsRequest::default()).unwrap();

    let cut_name = format!("Topic:{}...", "x".repeat(512));
    let expected = [
        ("TOPIC", "Produce", "Topic:orders", "WRITE"),
        ("TOPIC", "Produce", r#""Topic:a\nresult=succeeded""#, "WRITE"),
        ("TOPIC", "Produce", &cut_name, "WRITE"),
        ("TOPIC", "Metadata", "Topic:orders", "DESCRIBE"),
        ("TOPIC", "Metadata", "Topic:hidden", "DESCRIBE"),
        ("TOPIC", "Metadata", "Topic:missing", "CREATE"),
        ("TOPIC", "DescribeTopicPartitions", "Topic:orders", "DESCRIBE"),
        ("TOPIC", "DescribeConfigs", "Topic:orders", "DESCRIBE_CONFIGS"),
        ("GROUP", "DescribeConfigs", "Group:readers", "DESCRIBE_CONFIGS"),
        ("CLUSTER", "DescribeConfigs", "Cluster", "DESCRIBE_CONFIGS"),
        ("CLUSTER", "DescribeClientQuotas", "Cluster", "DESCRIBE_CONFIGS"),
        ("CLUSTER", "DescribeUserScramCredentials", "Cluster", "DESCRIBE"),
    ];
    assert!(eventually(|| lines.lock().len() >= expected.len()), "{:#?}", lines.lock());
    let lines = lines.lock().clone();
    assert_eq!(lines.len(), expected.len(), "{lines:#?}");
    for (line, (kind, api, resource, operation)) in lines.iter().zip(expected) {
        let start = format!(
            "result=denied error={kind}_AUTHORIZATION_FAILED request={api} resource={resource} \
             principal=User:alice host=127.0.0.1 client_id="
        );
        assert!(line.starts_with(&start), "{line}");
        assert!(line.contains(&format!(" reason=\"it requires {operation} on the ")), "{line}");
    }
}

#[test]
fn denials_beyond_the_limit_are_counted_at_the_end_of_the_interval_and_at_a_shutdown() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, _controller) = start_secure_controller();
    let (broker, lines) = start_audited_broker(&cluster, data.path());
    let alice = log_in(broker.address().unwrap(), plain("alice")).unwrap();

    let topics = (0..1000).map(|index| MetadataRequestTopic {
        name: Some(format!("topic-{index}")),
        ..Default::default()
    });
    let flood = MetadataRequest { topics: Some(topics.collect()), ..Default::default() };
    let summary = r#"995 more denials for Metadata of "User:alice" within 10 s"#;

    // The flood does not hide the denial of another API.
    alice.send(&flood).unwrap();
    produce(&alice, "orders");
    assert!(eventually(|| lines.lock().len() >= 7), "{:#?}", lines.lock());
    let first = std::mem::take(&mut *lines.lock());
    assert!(first[5].contains("request=Produce"), "{first:#?}");
    assert_eq!(first[6..], [summary]);

    alice.send(&flood).unwrap();
    cluster.runtime.block_on(broker.shutdown()).unwrap();
    assert_eq!(lines.lock()[5..], [summary]);
}

#[test]
fn clients_and_brokers_authenticate_with_passwords_or_certificates() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, _controller) = start_secure_controller();
    let security = ListenerSecurity::default().with_tls(server_tls(ClientAuth::Required));
    let socket = bind_free_port();
    let with_certificates = socket.local_addr().unwrap();
    let listener = ListenerSpec::new(endpoint("SSL"), security);
    let spec = secure_spec(&cluster, data.path()).with_secure_listener(listener, socket);
    let broker = start_secure_broker(&cluster, spec);
    let address = broker.address().unwrap();

    assert!(connect(&address.to_string()).is_err());
    assert!(log_in(address, None).unwrap().send(&produce_request("orders", 1)).is_err());
    let wrong = log_in(address, Some(credentials("guessed")));
    assert!(matches!(wrong, Err(ClientError::Authentication { .. })));
    let (_, principal) = produce(&log_in(with_certificates, None).unwrap(), "orders");
    assert!(principal.starts_with("User:") && principal.contains("CN="), "{principal}");

    // Users of SCRAM come from the metadata.
    let hash = ScramHash::Sha256;
    let salt = b"some salt";
    let upsertion = ScramCredentialUpsertion {
        name: "bob".into(),
        mechanism: 1,
        iterations: 4096,
        salt: salt.to_vec().into(),
        salted_password: hash.pbkdf2(b"bob-secret", salt, 4096).into(),
        ..Default::default()
    };
    let admin = log_in(address, plain("quorum")).unwrap();
    admin
        .send(&AlterUserScramCredentialsRequest {
            upsertions: vec![upsertion],
            ..Default::default()
        })
        .unwrap();
    let users = || admin.send(&DescribeUserScramCredentialsRequest::default()).unwrap().results;
    assert!(eventually(|| users().len() == 1));
    assert_eq!((&*users()[0].user, users()[0].credential_infos[0].iterations), ("bob", 4096));
    let bob = log_in(address, Some(Credentials::new(Mechanism::Scram(hash), "bob", "bob-secret")))
        .unwrap();
    assert_eq!(produce(&bob, "orders").1, "User:bob");
    let refused = bob.send(&DescribeUserScramCredentialsRequest::default()).unwrap();
    assert_eq!(
        (refused.error_code, refused.results.len()),
        (ErrorCode::ClusterAuthorizationFailed, 0)
    );

    cluster.runtime.block_on(async {
        let follower = broker.connect_to_broker(NodeId(4)).await.unwrap();
        let response = follower.send(&produce_request("orders", 1)).await.unwrap();
        let principal = response.responses[0].partition_responses[0].error_message.as_deref();
        assert_eq!(principal, Some("User:quorum"));
        let unknown = broker.connect_to_broker(NodeId(9)).await;
        assert!(matches!(unknown, Err(ClientError::UnknownBroker(NodeId(9)))));
    });
}

#[test]
fn a_client_that_never_logs_in_is_disconnected() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, _controller) = start_secure_controller();
    let mut spec = secure_spec(&cluster, data.path());
    spec.listeners_mut()[0].spec.security = ListenerSecurity::default().with_sasl(broker_sasl());
    spec.limits.login_timeout = Duration::from_millis(100);
    let broker = start_secure_broker(&cluster, spec);

    let mut stream = std::net::TcpStream::connect(broker.address().unwrap()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    assert_eq!(read_correlation_id(&mut stream).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
}

#[test]
fn a_token_is_described_to_its_owner_and_to_those_with_permission() {
    let data = tempfile::tempdir().unwrap();
    let mut cluster = TcpQuorum::new(1);
    let _controller = cluster.start_on_disk(1, Arc::new(MemVfs::new()), |spec| {
        let mut spec = use_tls_and_sasl(spec);
        spec.config.authorizer = Some(authorizer());
        spec.config.delegation_tokens = Some(DelegationTokenConfig::new("key"));
        spec
    });
    let spec = secure_spec(&cluster, data.path()).with_delegation_token_key(Secret::new("key"));
    let broker = start_secure_broker(&cluster, spec);
    let [admin, alice] =
        ["quorum", "alice"].map(|user| log_in(broker.address().unwrap(), plain(user)).unwrap());

    admin.send(&CreateDelegationTokenRequest::default()).unwrap();
    let own = alice.send(&CreateDelegationTokenRequest::default()).unwrap();
    assert_eq!(own.error_code, ErrorCode::None);
    let all = DescribeDelegationTokenRequest { owners: None, ..Default::default() };
    assert!(eventually(|| admin.send(&all).unwrap().tokens.len() == 2));
    let tokens = alice.send(&all).unwrap().tokens;
    assert_eq!(
        (tokens.len(), &tokens[0].hmac, &*tokens[0].principal_name),
        (1, &own.hmac, "alice")
    );
    assert!(admin.send(&DescribeDelegationTokenRequest::default()).unwrap().tokens.is_empty());

    // More renewers than a response covers hide no token from its owner, and no short list.
    let renewer = |name: &str| CreatableRenewers {
        principal_type: "User".to_owned(),
        principal_name: name.to_owned(),
        ..Default::default()
    };
    let create = |renewers| CreateDelegationTokenRequest { renewers, ..Default::default() };
    for _ in 0..250 {
        assert!(alice.send(&create(vec![renewer("x"); 2_500])).unwrap().error_code.is_none());
    }
    admin.send(&create(vec![renewer("bob")])).unwrap();
    admin.send(&create(vec![renewer("y"); 2_500])).unwrap();

    let tokens_of = |name: &str| {
        let owner = DescribeDelegationTokenOwner {
            principal_type: "User".to_owned(),
            principal_name: name.to_owned(),
            ..Default::default()
        };
        let owners = Some(vec![owner]);
        let request = DescribeDelegationTokenRequest { owners, ..Default::default() };
        admin.send(&request).unwrap().tokens
    };
    assert!(eventually(|| tokens_of("quorum").len() == 3));
    assert!(tokens_of("quorum").iter().any(|token| token.renewers.len() == 2_500));
    assert_eq!((tokens_of("bob").len(), tokens_of("alice").len()), (1, 251));
    assert!((1..250).contains(&tokens_of("x").len()));
}
