//! A client without permissions sends every API to every kind of node.
//!
//! The nodes are anonymous super users, and the client logs in on a second listener.

use quorate::client::{ClientError, ConnectionConfig};
use quorate::controller::manager::{Manager, Tx};
use quorate::controller::{ApiError, DelegationTokenConfig, Plugins};
use quorate::metadata::authorizer::{AuthorizerConfig, Principal};
use quorate::protocol::messages::*;
use quorate::sasl::{Mechanism, MechanismConfig, SaslConfig};
use quorate::shards::WorkerSpec;
use quorate::types::{Secret, VersionRange, Voter};
use quorate::{ControllerSpec, ListenerSecurity, ListenerSpec};

use super::properties::read;
use super::security::plain;
use super::*;

const SECURITY: &str = "\
    controller.listener.names=CONTROLLER,ADMIN\n\
    listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,ADMIN:SASL_PLAINTEXT,CLIENT:SASL_PLAINTEXT\n\
    sasl.enabled.mechanisms=PLAIN\n\
    plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_alice=\"alice-secret\";\n\
    authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
    super.users=User:ANONYMOUS\ndelegation.token.secret.key=key\n";

/// Builds a struct from some of its fields.
macro_rules! new {
    ($type:path { $($field:ident: $value:expr),* }) => {{
        type Fields = $type;
        Fields { $($field: $value.into(),)* ..Default::default() }
    }};
}

/// The requests whose permissions depend on the resources that they name.
fn requests_with_resources() -> Vec<Request> {
    let topic = || Some("t".to_owned());
    vec![
        metadata_request("t").into(),
        produce_request("t", 1).into(),
        new!(CreateTopicsRequest { topics: [new!(CreatableTopic { name: "t" })] }).into(),
        new!(DeleteTopicsRequest {
            timeout_ms: 30_000,
            topics: [new!(delete_topics::DeleteTopicState { name: topic() })]
        })
        .into(),
        new!(CreatePartitionsRequest { timeout_ms: 30_000, topics: [Default::default()] }).into(),
        new!(DescribeTopicPartitionsRequest {
            topics: [new!(describe_topic_partitions::TopicRequest { name: "t" })]
        })
        .into(),
        new!(DescribeConfigsRequest { resources: [Default::default()] }).into(),
        new!(AlterConfigsRequest {
            resources: [new!(alter_configs::AlterConfigsResource { resource_type: 4_i8 })]
        })
        .into(),
        new!(IncrementalAlterConfigsRequest {
            resources: [new!(incremental_alter_configs::AlterConfigsResource {
                resource_type: 4_i8
            })]
        })
        .into(),
        new!(CreateAclsRequest { creations: [Default::default()] }).into(),
        new!(DeleteAclsRequest { filters: [Default::default()] }).into(),
        new!(AlterClientQuotasRequest { entries: [Default::default()] }).into(),
        new!(AlterUserScramCredentialsRequest { deletions: [Default::default()] }).into(),
        new!(DescribeClusterRequest { endpoint_type: DescribeClusterRequest::CONTROLLERS }).into(),
        new!(CreateDelegationTokenRequest {
            owner_principal_type: "User".to_owned(),
            owner_principal_name: "bob".to_owned()
        })
        .into(),
    ]
}

fn all_requests() -> Vec<Request> {
    macro_rules! defaults {
        ($($api:ident)*) => { [$(Request::$api(Default::default())),*] };
    }

    let mut requests = requests_with_resources();
    requests.extend(defaults! {
        Fetch ListOffsets FindCoordinator SaslHandshake ApiVersions InitProducerId
        OffsetForLeaderEpoch DescribeAcls AlterReplicaLogDirs DescribeLogDirs SaslAuthenticate
        RenewDelegationToken ExpireDelegationToken DescribeDelegationToken ElectLeaders
        AlterPartitionReassignments ListPartitionReassignments DescribeClientQuotas
        DescribeUserScramCredentials Vote BeginQuorumEpoch EndQuorumEpoch DescribeQuorum
        AlterPartition UpdateFeatures Envelope FetchSnapshot BrokerRegistration BrokerHeartbeat
        UnregisterBroker AllocateProducerIds ControllerRegistration AssignReplicasToDirs
        ListConfigResources AddRaftVoter RemoveRaftVoter UpdateRaftVoter UnregisterController
        CallManager TransferLeader DescribeOfflinePartitions ElectReplicas
    });

    requests.sort_by_key(Request::key);
    assert_eq!(Vec::from_iter(requests.iter().map(Request::key)), ApiKey::ALL);
    requests
}

/// What the response contains if the API needs no ACL.
fn harmless_response(api: ApiKey) -> Option<&'static str> {
    Some(match api {
        ApiKey::ApiVersions => "api_keys",
        ApiKey::SaslHandshake | ApiKey::SaslAuthenticate => "ILLEGAL_SASL_STATE",
        ApiKey::FindCoordinator => "coordinators: []",
        ApiKey::DescribeCluster => "MISMATCHED_ENDPOINT_TYPE",
        ApiKey::DescribeDelegationToken => "tokens: []",
        ApiKey::RenewDelegationToken | ApiKey::ExpireDelegationToken => {
            "DELEGATION_TOKEN_NOT_FOUND"
        }
        _ => return None,
    })
}

fn assert_all_are_denied(port: u16) {
    let mut config = ConnectionConfig::with_timeout(TIMEOUT);
    config.credentials = plain("alice");

    let mut denials = 0;
    for request in all_requests() {
        let connection = Connection::open(&format!("127.0.0.1:{port}"), &config).unwrap();
        let response = match connection.send(&request) {
            Err(ClientError::Unsupported { .. }) => continue,
            response => format!("{response:?}"),
        };

        let is_denied = response.contains("AUTHORIZATION_FAILED");
        // Like Kafka's, a controller advertises these two APIs without implementing them.
        let is_unimplemented = response.contains("UNKNOWN_SERVER_ERROR")
            && matches!(
                request.key(),
                ApiKey::DescribeDelegationToken | ApiKey::DescribeUserScramCredentials
            );
        let is_harmless =
            harmless_response(request.key()).is_some_and(|text| response.contains(text));
        assert!(is_denied || is_unimplemented || is_harmless, "{}: {response}", request.key());
        denials += usize::from(is_denied);
    }
    assert!(denials > 20, "the node offers hardly any API");
}

/// Checks the controller 1, and the broker or worker `id`.
fn check_nodes(controller: &RunningController, id: i32) {
    let image = || controller.metadata().unwrap().image;
    assert!(eventually(|| image().controller(NodeId(1)).is_some()));

    let image = image();
    let listeners = &image.controller(NodeId(1)).unwrap().endpoints;
    assert_all_are_denied(listeners.iter().find(|listener| listener.name == "ADMIN").unwrap().port);
    assert_all_are_denied(image.broker(NodeId(id)).unwrap().endpoint("CLIENT").unwrap().port);
}

fn authorizer() -> AuthorizerConfig {
    AuthorizerConfig::new([Principal::anonymous()])
}

fn listener_with_login(name: &str) -> ListenerSpec {
    let users = MechanismConfig::new([("alice".to_owned(), Secret::new("alice-secret"))]);
    let security =
        ListenerSecurity::default().with_sasl(SaslConfig::new([(Mechanism::Plain, users)]));
    ListenerSpec::new(endpoint(name), security)
}

fn with_client_listener(spec: BrokerSpec) -> BrokerSpec {
    spec.with_secure_listener(listener_with_login("CLIENT"), bind_free_port())
        .with_heartbeat_interval(Duration::from_millis(50))
}

fn controller_in_code(directory: PathBuf) -> ControllerSpec {
    let socket = bind_free_port();
    let own = Endpoint { port: socket.local_addr().unwrap().port(), ..endpoint("CONTROLLER") };
    let mut spec = ControllerSpec::formatted(
        NodeId(1),
        CLUSTER_ID,
        format_directory(directory, 1),
        own.clone(),
    );

    let kraft_versions = VersionRange { min: 0, max: 1 };
    let voter = Voter { directory: None, endpoints: vec![own], kraft_versions };
    spec.static_voters = Some([(NodeId(1), voter)].into_iter().collect());
    spec.listeners.push(listener_with_login("ADMIN"));
    spec.config.delegation_tokens = Some(DelegationTokenConfig::new("key"));
    spec.with_socket(socket)
}

struct OpenManager;

impl Manager for OpenManager {
    type Request = ();
    type Response = ();

    fn handle(&self, _: &mut Tx<'_>, (): ()) -> Result<(), ApiError> {
        Ok(())
    }
}

#[test]
fn separate_nodes_in_code_deny_every_api() {
    let data = tempfile::tempdir().unwrap();
    let cluster = TcpQuorum::new(0);
    let mut spec = controller_in_code(data.path().join("1"));
    spec.config.authorizer = Some(authorizer());
    spec.config.plugins = Plugins::default().with_manager(OpenManager);
    let controller = cluster.runtime.block_on(spec.start()).unwrap();

    let address = controller.address().to_string();
    let secure = |spec| with_client_listener(spec).with_authorizer_config(authorizer());
    let spec = BrokerSpec::new(NodeId(4), data.path().join("4"), &address).unwrap();
    let _broker = start(&cluster, secure(spec).with_storage(TestStorage::default()));
    check_nodes(&controller, 4);

    let spec = WorkerSpec::new(&address).unwrap().with_id(NodeId(5)).with_broker(secure);
    let worker = cluster.runtime.block_on(spec.start(())).unwrap();
    cluster.runtime.spawn(serve(worker.broker().clone()));
    check_nodes(&controller, 5);
}

#[test]
fn a_combined_node_in_code_denies_every_api_if_either_role_has_an_authorizer() {
    for is_set_on_broker in [true, false] {
        let data = tempfile::tempdir().unwrap();
        let cluster = TcpQuorum::new(0);
        let mut controller = controller_in_code(data.path().join("1"));
        let mut spec =
            BrokerSpec::formatted(NodeId(1), CLUSTER_ID, data.path().join("1"), Vec::new());
        if is_set_on_broker {
            spec = spec.with_authorizer_config(authorizer());
        } else {
            controller.config.authorizer = Some(authorizer());
        }

        let spec = with_client_listener(spec).with_storage(TestStorage::default());
        let broker = start(&cluster, spec.with_controller(controller));
        check_nodes(broker.controller().unwrap(), 1);
    }
}

#[test]
fn nodes_from_files_deny_every_api() {
    let cluster = TcpQuorum::new(0);
    for is_combined in [true, false] {
        let data = tempfile::tempdir().unwrap();
        let address = bind_free_port().local_addr().unwrap();
        let common = format!("{SECURITY}controller.quorum.voters=1@{address}\n");
        let of_controller = format!("CONTROLLER://{address},ADMIN://127.0.0.1:0");
        let of_broker = "PLAINTEXT://127.0.0.1:0,CLIENT://127.0.0.1:0";

        if is_combined {
            let settings = format!(
                "{common}process.roles=broker,controller\nlisteners={of_controller},{of_broker}"
            );
            let mut spec = read(data.path(), 1, &settings).unwrap();
            spec.controller_mut().unwrap().config.plugins =
                Plugins::default().with_manager(OpenManager);
            check_nodes(start(&cluster, spec).controller().unwrap(), 1);
            continue;
        }

        let file = data.path().join("controller.properties");
        let directory = format_directory(data.path().join("1"), 1);
        let own = format!("node.id=1\nlog.dirs={}\nlisteners={of_controller}", directory.display());
        std::fs::write(&file, format!("{common}process.roles=controller\n{own}")).unwrap();
        let spec = ControllerSpec::from_properties(file).unwrap();
        let controller = cluster.runtime.block_on(spec.start()).unwrap();

        let settings = format!("{common}process.roles=broker\nlisteners={of_broker}");
        let _broker = start(&cluster, read(data.path(), 4, &settings).unwrap());
        check_nodes(&controller, 4);
    }
}
