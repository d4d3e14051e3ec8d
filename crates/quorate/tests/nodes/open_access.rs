//! A new cluster refuses nodes that are open to the network, and an older one does not.

use std::net::{IpAddr, TcpListener};
use std::path::Path;

use bytes::Bytes;
use quorate::client::{Client, ConnectionConfig};
use quorate::metadata::authorizer::{AuthorizerConfig, Principal};
use quorate::metadata::directory::{OsVfs, StoredMetadata};
use quorate::metadata::{ConfigKind, ConfigResource, Features};
use quorate::protocol::DefaultPrincipalData;
use quorate::protocol::codec::{Message, Sink, Writer};
use quorate::protocol::messages::alter_user_scram_credentials::ScramCredentialUpsertion;
use quorate::protocol::messages::delete_topics::DeleteTopicState;
use quorate::protocol::messages::{
    AlterUserScramCredentialsRequest, ApiRequest, BrokerRegistrationRequest, DeleteTopicsRequest,
    DescribeQuorumRequest, DescribeQuorumResponse, EnvelopeRequest, RequestHeader,
    broker_registration, decode_response, encode_request,
};
use quorate::protocol::records::{ConfigRecord, VersionedRecord};
use quorate::settings::voter_at;
use quorate::storage::{FormatSpec, format};
use quorate::types::{DirectoryId, Endpoint, ErrorCode, NodeId, SecurityProtocol, Uuid, WallTime};
use quorate::{BrokerSpec, ControllerSpec, RunningBroker, RunningController};
use quorate_test_support::{PortRange, TIMEOUT, bind_wildcard_on_loopback};
use tokio::time::timeout;

use crate::broker::TestStorage;
use crate::common::{bind_free_port, start_and_join};

const CLUSTER_ID: &str = "q7Rk2mVxTQOa5nJc8LwZ1g";

const MARKER: &str = "quorate.safe.defaults";

/// The markers of a new cluster, of one that 0.2.0 has created, and of one that Kafka has created.
const NEW: Option<&str> = Some("2");
const OF_0_2: Option<&str> = Some("1");
const OF_KAFKA: Option<&str> = None;

struct Site {
    ports: PortRange,
    data: tempfile::TempDir,
}

impl Site {
    fn new() -> Site {
        Site { ports: PortRange::reserve(3), data: tempfile::tempdir().unwrap() }
    }

    fn standalone(&self) -> ControllerSpec {
        ControllerSpec::standalone(self.data.path().join("1"), &self.ports.address(0)).unwrap()
    }

    fn addresses(&self) -> String {
        [0, 1, 2].map(|index| self.ports.address(index)).join(",")
    }

    fn member(&self, id: i32) -> ControllerSpec {
        let directory = self.data.path().join(id.to_string());
        ControllerSpec::new(NodeId(id), directory, &self.addresses()).unwrap()
    }

    fn open(&self, spec: ControllerSpec) -> ControllerSpec {
        let port = self.ports.port(spec.id().0 as u16 - 1);
        spec.with_socket(bind_wildcard_on_loopback(port))
    }

    /// Formats controllers for a cluster that an older release has created. `marker` is the value
    /// of that release's marker of safe defaults.
    fn create_as_older_cluster(&self, voters: i32, marker: Option<&str>) {
        let directory = |id: i32| DirectoryId(Uuid::from_bytes([id as u8; 16]));
        let voter = |id: i32| {
            let address = self.ports.address(id as u16 - 1).parse().unwrap();
            (NodeId(id), voter_at(address, "CONTROLLER", Some(directory(id))))
        };

        // A cluster gets no new marker if its first records contain a configuration.
        let (resource, name) =
            if marker.is_some() { ("-1", MARKER) } else { ("", "min.insync.replicas") };
        let config = ConfigRecord {
            resource_type: ConfigKind::BROKER.0,
            resource_name: resource.to_owned(),
            name: name.to_owned(),
            value: Some(marker.unwrap_or("1").to_owned()),
            ..Default::default()
        };
        for id in 1..=voters {
            let mut spec = FormatSpec::new(CLUSTER_ID, NodeId(id), directory(id), WallTime(0));
            spec.features =
                vec![("metadata.version".to_owned(), 25), ("kraft.version".to_owned(), 1)];
            spec.records = vec![VersionedRecord::new(0, config.clone())];
            spec.initial_voters = Some((1..=voters).map(voter).collect());
            format(&OsVfs, &self.data.path().join(id.to_string()), &spec).unwrap();
        }
    }

    /// The only controller of a cluster with this marker, on loopback.
    fn controller(&self, marker: Option<&str>) -> ControllerSpec {
        if marker == NEW {
            return self.standalone();
        }
        let directory = self.data.path().join("1");
        if !directory.exists() {
            self.create_as_older_cluster(1, marker);
        }
        let (name, host) = ("CONTROLLER".into(), "127.0.0.1".into());
        let endpoint = Endpoint { name, host, port: self.ports.port(0) };
        ControllerSpec::formatted(NodeId(1), CLUSTER_ID, directory, endpoint)
    }

    /// Broker 4, which advertises `host`.
    fn broker(&self, host: &str, socket: TcpListener) -> BrokerSpec {
        let port = socket.local_addr().unwrap().port();
        let endpoint = Endpoint { name: "PLAINTEXT".into(), host: host.into(), port };
        BrokerSpec::new(NodeId(4), self.data.path().join("4"), &self.ports.address(0))
            .unwrap()
            .with_listener(endpoint, socket)
            .with_storage(TestStorage::default())
    }

    /// Sends a request as a broker does for a user at the address `from`.
    async fn forward<R: Message + ApiRequest<Response: Message>>(
        &self,
        user: &str,
        from: &str,
        version: i16,
        request: &R,
    ) -> R::Response {
        let principal = DefaultPrincipalData {
            principal_type: "User".into(),
            name: user.into(),
            ..Default::default()
        };
        let mut writer = Writer::default();
        writer.put_i16(0);
        principal.encode(0, &mut writer).unwrap();

        let api_key = <R as Message>::KEY.unwrap();
        let header = RequestHeader { api_key, api_version: version, ..Default::default() };
        let envelope = EnvelopeRequest {
            request_data: encode_request(&header, request).unwrap(),
            request_principal: Some(writer.freeze()),
            client_host_address: match from.parse().unwrap() {
                IpAddr::V4(address) => Bytes::copy_from_slice(&address.octets()),
                IpAddr::V6(address) => Bytes::copy_from_slice(&address.octets()),
            },
            ..Default::default()
        };
        let frame = self.client().send(&envelope).await.unwrap().response_data.unwrap();
        decode_response(version, &frame).unwrap().1
    }

    /// Returns the refusal of a forwarded DeleteTopics, or `None` if the request was handled.
    async fn refusal_of_deletion(&self, user: &str, from: &str) -> Option<String> {
        let topic = DeleteTopicState { name: Some("orders".into()), ..Default::default() };
        let request =
            DeleteTopicsRequest { topics: vec![topic], timeout_ms: 30_000, ..Default::default() };
        let result = self.forward(user, from, 6, &request).await.responses.remove(0);
        if result.error_code == ErrorCode::UnknownTopicOrPartition {
            return None;
        }
        assert_eq!(result.error_code, ErrorCode::ClusterAuthorizationFailed);
        Some(result.error_message.unwrap())
    }

    /// Registers broker 4 as a stock broker does that advertises `host`.
    async fn register(&self, controller: &RunningController, host: &str) -> ErrorCode {
        self.register_with(controller, host, SecurityProtocol::PLAINTEXT).await
    }

    async fn register_with(
        &self,
        controller: &RunningController,
        host: &str,
        protocol: SecurityProtocol,
    ) -> ErrorCode {
        let listener = broker_registration::Listener {
            name: "CLIENTS".into(),
            security_protocol: protocol.0,
            host: host.into(),
            port: 9092,
            ..Default::default()
        };
        let features = Features::supported().into_iter();
        let request = BrokerRegistrationRequest {
            broker_id: 4,
            cluster_id: controller.cluster_id().unwrap().to_owned(),
            listeners: vec![listener],
            features: features
                .map(|(name, range)| broker_registration::Feature::new(&name, range))
                .collect(),
            log_dirs: vec![Uuid::from_bytes([4; 16])],
            ..Default::default()
        };
        self.client().send(&request).await.unwrap().error_code
    }

    fn client(&self) -> Client {
        Client::connect_lazily(&self.ports.address(0), ConnectionConfig::default()).unwrap()
    }

    /// Only the leader lists the voters, and any of the three controllers may win an election.
    async fn voter_directories(&self) -> Vec<Uuid> {
        let client =
            Client::connect_lazily(&self.addresses(), ConnectionConfig::default()).unwrap();
        let is_not_leader = |response: &DescribeQuorumResponse| {
            response.topics[0].partitions[0].error_code == ErrorCode::NotLeaderOrFollower
        };
        let request = DescribeQuorumRequest::for_metadata_log();
        let response = client.send_with_retries(&request, is_not_leader).await.unwrap();

        let quorum = &response.topics[0].partitions[0];
        assert_eq!(quorum.error_code, ErrorCode::None);
        quorum.current_voters.iter().map(|voter| voter.replica_directory_id).collect()
    }
}

async fn assert_stops(controller: RunningController) {
    timeout(TIMEOUT, controller.stopped()).await.unwrap();
    assert_names_both_ways(&controller.shutdown().await.unwrap_err().to_string());
}

fn assert_names_both_ways(error: &str) {
    assert!(
        error.contains("authorizer.class.name") && error.contains("quorate.open.access"),
        "{error}"
    );
}

fn has_metadata(directory: &Path) -> bool {
    StoredMetadata::read(&OsVfs, directory).unwrap().image.features().has_metadata_version()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_controller_creates_no_cluster_without_an_authorizer_or_the_consent() {
    let ways: [fn(ControllerSpec) -> ControllerSpec; 2] =
        [ControllerSpec::with_open_access, |mut spec| {
            spec.config.authorizer = Some(AuthorizerConfig::new([Principal::user("admin")]));
            spec
        }];
    for way in ways {
        let site = Site::new();
        assert_stops(site.open(site.standalone()).start().await.unwrap()).await;
        assert!(!has_metadata(&site.data.path().join("1")));

        let controller = start_and_join(way(site.open(site.standalone()))).await.unwrap();
        assert!(controller.metadata().unwrap().image.has_safe_defaults());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_began_on_loopback_is_refused_before_it_serves_anybody() {
    let site = Site::new();
    start_and_join(site.standalone()).await.unwrap().shutdown().await.unwrap();

    let refused = site.open(site.standalone()).start().await;
    assert_names_both_ways(&refused.err().unwrap().to_string());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_controller_on_a_new_disk_stops_before_it_changes_the_voters() {
    let site = Site::new();
    let [first, second, third] = [1, 2, 3].map(|id| start_and_join(site.member(id)));
    let (_first, _second, third) = tokio::try_join!(first, second, third).unwrap();
    let voters = site.voter_directories().await;

    third.shutdown().await.unwrap();
    std::fs::remove_dir_all(site.data.path().join("3")).unwrap();
    assert_stops(site.open(site.member(3)).start().await.unwrap()).await;
    assert_eq!(site.voter_directories().await, voters);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_cluster_replaces_a_disk_and_has_a_note() {
    let site = Site::new();
    site.create_as_older_cluster(3, None);
    let [first, second, third] =
        [1, 2, 3].map(|id| start_and_join(site.open(site.member(id).with_cluster_id(CLUSTER_ID))));
    let (first, _second, third) = tokio::try_join!(first, second, third).unwrap();
    let voters = site.voter_directories().await;

    third.shutdown().await.unwrap();
    std::fs::remove_dir_all(site.data.path().join("3")).unwrap();
    let _third =
        start_and_join(site.open(site.member(3).with_cluster_id(CLUSTER_ID))).await.unwrap();
    let replaced = async {
        loop {
            let now = site.voter_directories().await;
            if now.len() == 3 && now != voters {
                break;
            }
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    timeout(TIMEOUT, replaced).await.unwrap();

    let notes = first.health_check().cluster().await.notes;
    assert!(notes.iter().any(|note| note.contains("quorate.open.access=true")), "{notes:?}");
}

fn with_authorizer(mut spec: ControllerSpec, config: AuthorizerConfig) -> ControllerSpec {
    spec.config.authorizer = Some(config);
    spec
}

fn anonymous_super_user() -> AuthorizerConfig {
    AuthorizerConfig::new([Principal::anonymous(), Principal::user("admin")])
}

fn everyone_allowed() -> AuthorizerConfig {
    let mut config = AuthorizerConfig::default();
    config.allow_everyone_if_no_acl_found = true;
    config
}

async fn start_broker(spec: BrokerSpec) -> Result<RunningBroker, String> {
    timeout(TIMEOUT, spec.start()).await.unwrap().map_err(|error| error.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forwarded_request_from_another_machine_is_refused_in_a_cluster_with_a_marker() {
    for marker in [NEW, OF_0_2] {
        let site = Site::new();
        let spec = site.controller(marker);
        let controller = start_and_join(spec).await.unwrap();
        for (user, from) in
            [("ANONYMOUS", "192.0.2.7"), ("alice", "2001:db8::7"), ("alice", "::ffff:192.0.2.7")]
        {
            assert_names_both_ways(&site.refusal_of_deletion(user, from).await.unwrap());
        }
        for from in ["127.0.0.1", "127.0.5.1", "::1", "::ffff:127.0.0.1"] {
            assert_eq!(site.refusal_of_deletion("ANONYMOUS", from).await, None, "{from}");
        }

        let user = ScramCredentialUpsertion {
            name: "intruder".into(),
            mechanism: 1,
            iterations: 4096,
            salt: Bytes::from_static(b"salt"),
            salted_password: Bytes::from_static(&[7; 32]),
            ..Default::default()
        };
        let request =
            AlterUserScramCredentialsRequest { upsertions: vec![user], ..Default::default() };
        let response = site.forward("ANONYMOUS", "192.0.2.7", 0, &request).await;
        assert_eq!(response.results[0].error_code, ErrorCode::ClusterAuthorizationFailed);

        controller.shutdown().await.unwrap();
        let _controller = start_and_join(site.controller(marker).with_open_access()).await.unwrap();
        assert_eq!(site.refusal_of_deletion("ANONYMOUS", "192.0.2.7").await, None);
    }

    let site = Site::new();
    let spec = site.controller(OF_KAFKA);
    let _controller = start_and_join(spec).await.unwrap();
    assert_eq!(site.refusal_of_deletion("ANONYMOUS", "192.0.2.7").await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_authorizer_that_admits_anonymous_clients_needs_the_consent_in_a_new_cluster() {
    for (config, setting) in [
        (anonymous_super_user(), "super.users"),
        (everyone_allowed(), "allow.everyone.if.no.acl.found"),
    ] {
        let names_both_ways =
            |error: &str| error.contains(setting) && error.contains("quorate.open.access");
        let site = Site::new();
        let spec = || with_authorizer(site.standalone(), config.clone());

        let open = site.open(spec()).start().await.unwrap();
        timeout(TIMEOUT, open.stopped()).await.expect("the controller stops");
        assert!(names_both_ways(&open.shutdown().await.unwrap_err().to_string()));
        assert!(!has_metadata(&site.data.path().join("1")));

        // On loopback only a broker can bring strangers in.
        let controller = start_and_join(spec()).await.unwrap();
        assert!(names_both_ways(
            &site.refusal_of_deletion("ANONYMOUS", "192.0.2.7").await.unwrap()
        ));
        assert_eq!(site.refusal_of_deletion("admin", "192.0.2.7").await, None);
        for protocol in [SecurityProtocol::PLAINTEXT, SecurityProtocol::SSL] {
            let error = site.register_with(&controller, "192.0.2.4", protocol).await;
            assert_eq!(error, ErrorCode::PolicyViolation);
        }
        controller.shutdown().await.unwrap();

        assert!(names_both_ways(&site.open(spec()).start().await.err().unwrap().to_string()));
        start_and_join(site.open(spec().with_open_access())).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_of_0_2_keeps_its_anonymous_super_user_and_has_a_note() {
    let site = Site::new();
    let spec = site.controller(OF_0_2);
    let spec = site.open(with_authorizer(spec, anonymous_super_user()));
    let controller = start_and_join(spec).await.unwrap();
    assert_eq!(site.refusal_of_deletion("ANONYMOUS", "192.0.2.7").await, None);

    let notes = controller.health_check().cluster().await.notes;
    assert!(notes.iter().any(|note| note.contains("super.users")), "{notes:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_controller_does_not_restore_a_cluster_with_the_marker_of_0_2() {
    let site = Site::new();
    let spec = site.controller(OF_0_2);
    assert_stops(site.open(spec).start().await.unwrap()).await;
    assert!(!has_metadata(&site.data.path().join("1")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_registers_a_broker_beyond_loopback_only_with_the_consent() {
    let site = Site::new();
    let controller = start_and_join(site.standalone()).await.unwrap();
    for host in ["192.0.2.4", "broker.example.com", "", "::"] {
        assert_eq!(site.register(&controller, host).await, ErrorCode::PolicyViolation, "{host}");
    }
    assert_eq!(site.register(&controller, "localhost").await, ErrorCode::None);
    assert_eq!(site.register(&controller, "192.0.2.4").await, ErrorCode::PolicyViolation);
    controller.shutdown().await.unwrap();

    let controller = start_and_join(site.standalone().with_open_access()).await.unwrap();
    assert_eq!(site.register(&controller, "192.0.2.4").await, ErrorCode::None);
    controller.shutdown().await.unwrap();

    // A controller of 0.2.0 would have registered that broker too, which must not be cut off.
    let controller = start_and_join(site.standalone()).await.unwrap();
    assert_eq!(site.register(&controller, "192.0.2.4").await, ErrorCode::None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_is_open_to_the_network_does_not_join_a_new_cluster() {
    let site = Site::new();
    let controller = start_and_join(site.standalone().with_open_access()).await.unwrap();
    let on_all_interfaces = || site.broker("localhost", bind_wildcard_on_loopback(0));

    let advertised = site.broker("192.0.2.4", bind_free_port());
    let mut with_own_socket = on_all_interfaces();
    let _socket = with_own_socket.listeners_mut()[0].socket.take();
    for spec in [on_all_interfaces(), advertised, with_own_socket] {
        assert_names_both_ways(&start_broker(spec).await.err().expect("the broker is refused"));
    }

    let spec = on_all_interfaces().with_authorizer_config(anonymous_super_user());
    assert!(start_broker(spec).await.err().unwrap().contains("super.users"));
    assert!(controller.metadata().unwrap().image.broker(NodeId(4)).is_none());

    let secured = on_all_interfaces().with_authorizer_config(AuthorizerConfig::default());
    start_broker(secured).await.unwrap().shutdown().await.unwrap();
    start_broker(on_all_interfaces().with_open_access()).await.unwrap().shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_open_brokers_of_an_older_cluster_keep_running() {
    for marker in [OF_0_2, OF_KAFKA] {
        let site = Site::new();
        let spec = site.controller(marker);
        let _controller = start_and_join(spec).await.unwrap();
        let broker = site.broker("192.0.2.4", bind_wildcard_on_loopback(0));
        start_broker(broker).await.unwrap().shutdown().await.unwrap();
    }
}

/// Version 0.2.0 asks only whether this key has a value, so a rollback keeps the safe defaults.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_has_the_marker_2_under_the_key_of_0_2() {
    let site = Site::new();
    let controller = start_and_join(site.standalone()).await.unwrap();
    let resource = ConfigResource::new(ConfigKind::BROKER, "-1");
    assert_eq!(controller.metadata().unwrap().image.configs().get(&resource, MARKER), NEW);
}
