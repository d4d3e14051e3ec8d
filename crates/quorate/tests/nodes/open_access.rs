//! Without the operator's consent, no cluster has nodes that are open to the network.

use std::net::{IpAddr, TcpListener};

use bytes::Bytes;
use quorate::client::{Client, ConnectionConfig};
use quorate::metadata::authorizer::{AuthorizerConfig, Principal};
use quorate::metadata::directory::OsVfs;
use quorate::metadata::{ConfigKind, ConfigResource, Features};
use quorate::protocol::DefaultPrincipalData;
use quorate::protocol::codec::{Message, Sink, Writer};
use quorate::protocol::messages::alter_user_scram_credentials::ScramCredentialUpsertion;
use quorate::protocol::messages::delete_topics::DeleteTopicState;
use quorate::protocol::messages::{
    AlterUserScramCredentialsRequest, ApiRequest, BrokerRegistrationRequest,
    BrokerRegistrationResponse, DeleteTopicsRequest, DescribeQuorumRequest, DescribeQuorumResponse,
    EnvelopeRequest, RequestHeader, UnregisterBrokerRequest, UnregisterBrokerResponse,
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
const NEW: Option<&str> = Some("3");
const OF_0_2: Option<&str> = Some("1");
const OF_KAFKA: Option<&str> = None;
const MARKERS: [Option<&str>; 3] = [NEW, OF_0_2, OF_KAFKA];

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
        let is_not_leader =
            |response: &BrokerRegistrationResponse| response.error_code == ErrorCode::NotController;
        self.quorum_client().send_with_retries(&request, is_not_leader).await.unwrap().error_code
    }

    async fn unregister(&self) {
        let request = UnregisterBrokerRequest { broker_id: 4, ..Default::default() };
        let is_not_leader =
            |response: &UnregisterBrokerResponse| response.error_code == ErrorCode::NotController;
        let response = self.quorum_client().send_with_retries(&request, is_not_leader).await;
        assert_eq!(response.unwrap().error_code, ErrorCode::None);
    }

    /// Starts three controllers on loopback that have the consent.
    async fn start_open_quorum(&self) -> [RunningController; 3] {
        let [first, second, third] =
            [1, 2, 3].map(|id| start_and_join(self.member(id).with_open_access()));
        tokio::try_join!(first, second, third).unwrap().into()
    }

    fn quorum_client(&self) -> Client {
        Client::connect_lazily(&self.addresses(), ConnectionConfig::default()).unwrap()
    }

    fn client(&self) -> Client {
        Client::connect_lazily(&self.ports.address(0), ConnectionConfig::default()).unwrap()
    }

    /// Only the leader lists the voters, and any of the three controllers may win an election.
    async fn voter_directories(&self) -> Vec<Uuid> {
        let client = self.quorum_client();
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

async fn assert_stops_for_broker(controller: RunningController) {
    timeout(TIMEOUT, controller.stopped()).await.expect("the controller stops");
    let error = controller.shutdown().await.unwrap_err().to_string();
    assert_names_both_ways(&error);
    assert!(error.contains("broker 4 at 192.0.2.4"), "{error}");
}

async fn refusal_of_start(spec: ControllerSpec) -> String {
    spec.start().await.err().expect("the controller is refused").to_string()
}

/// Waits until broker 4 is registered, or is not, in the metadata of a running controller.
async fn wait_for_registration(controller: &RunningController, is_registered: bool) {
    let mut watch = controller.watch();
    let reached = async {
        loop {
            let image = watch.next().await.expect("the controller runs").image;
            if image.broker(NodeId(4)).is_some() == is_registered {
                break;
            }
        }
    };
    timeout(TIMEOUT, reached).await.unwrap();
}

fn assert_names_both_ways(error: &str) {
    assert!(
        error.contains("authorizer.class.name") && error.contains("quorate.open.access"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_controller_starts_only_with_an_authorizer_or_the_consent() {
    let ways: [fn(ControllerSpec) -> ControllerSpec; 2] =
        [ControllerSpec::with_open_access, |spec| {
            with_authorizer(spec, AuthorizerConfig::new([Principal::user("admin")]))
        }];
    for marker in MARKERS {
        let site = Site::new();

        // The first refusal is that of an empty log, and the second that of an existing cluster.
        for way in ways {
            assert_names_both_ways(&refusal_of_start(site.open(site.controller(marker))).await);

            let controller = start_and_join(way(site.open(site.controller(marker)))).await.unwrap();
            let image = controller.metadata().unwrap().image;
            assert_eq!(image.has_safe_defaults(), marker.is_some());
            controller.shutdown().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_controller_on_a_new_disk_is_refused_before_it_changes_the_voters() {
    let site = Site::new();
    let [first, _second, third] = site.start_open_quorum().await;
    assert_eq!(site.register(&first, "192.0.2.4").await, ErrorCode::None);
    let voters = site.voter_directories().await;

    third.shutdown().await.unwrap();
    std::fs::remove_dir_all(site.data.path().join("3")).unwrap();
    assert_stops_for_broker(site.member(3).start().await.unwrap()).await;
    assert_names_both_ways(&refusal_of_start(site.open(site.member(3))).await);
    assert_eq!(site.voter_directories().await, voters);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_current_registrations_decide_and_not_those_on_a_stale_disk() {
    let site = Site::new();
    let [first, _second, third] = site.start_open_quorum().await;

    // The disk lacks the open broker.
    third.shutdown().await.unwrap();
    assert_eq!(site.register(&first, "192.0.2.4").await, ErrorCode::None);
    wait_for_registration(&first, true).await;
    assert_stops_for_broker(site.member(3).start().await.unwrap()).await;

    // Now the disk has a broker that is gone.
    site.unregister().await;
    wait_for_registration(&first, false).await;
    let end = first.metadata().unwrap().end;
    let third = site.member(3).start().await.unwrap();
    let mut watch = third.watch();
    while watch.next().await.expect("the controller runs").end <= end {}

    // Whoever reaches a leader with the consent must not be able to stop a running controller.
    assert_eq!(site.register(&first, "192.0.2.4").await, ErrorCode::None);
    wait_for_registration(&third, true).await;
    third.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_whole_quorum_that_restarts_without_the_consent_gives_the_reason_and_returns_with_it() {
    let site = Site::new();
    let controllers = site.start_open_quorum().await;
    assert_eq!(site.register(&controllers[0], "192.0.2.4").await, ErrorCode::None);
    for controller in controllers {
        controller.shutdown().await.unwrap();
    }

    let [first, second, third] = [1, 2, 3].map(|id| site.member(id).start());
    let (first, second, third) = tokio::try_join!(first, second, third).unwrap();
    let any_stopped = async {
        tokio::select! {
            () = first.stopped() => {}
            () = second.stopped() => {}
            () = third.stopped() => {}
        }
    };
    timeout(TIMEOUT, any_stopped).await.expect("a controller stops");
    for controller in [first, second, third] {
        if let Err(error) = controller.shutdown().await {
            assert_names_both_ways(&error.to_string());
        }
    }

    let [first, _second, _third] = site.start_open_quorum().await;
    wait_for_registration(&first, true).await;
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
async fn a_forwarded_request_from_another_machine_is_refused_without_the_consent() {
    for marker in MARKERS {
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
}

#[tokio::test(flavor = "multi_thread")]
async fn an_authorizer_that_admits_anonymous_clients_needs_the_consent() {
    for (config, setting, marker) in [
        (anonymous_super_user(), "super.users", NEW),
        (anonymous_super_user(), "super.users", OF_0_2),
        (everyone_allowed(), "allow.everyone.if.no.acl.found", NEW),
        (everyone_allowed(), "allow.everyone.if.no.acl.found", OF_KAFKA),
    ] {
        let names_both_ways =
            |error: &str| error.contains(setting) && error.contains("quorate.open.access");
        let site = Site::new();
        let spec = || with_authorizer(site.controller(marker), config.clone());
        assert!(names_both_ways(&refusal_of_start(site.open(spec())).await));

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
        let error = site.register_with(&controller, "192.0.2.4", SecurityProtocol::SASL_SSL).await;
        assert_eq!(error, ErrorCode::None);
        controller.shutdown().await.unwrap();

        // What a controller has accepted does not prevent its next start.
        start_and_join(spec()).await.unwrap().shutdown().await.unwrap();
        assert!(names_both_ways(&refusal_of_start(site.open(spec())).await));
        start_and_join(site.open(spec().with_open_access())).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_is_registered_beyond_loopback_only_with_the_consent() {
    for marker in MARKERS {
        let site = Site::new();
        let controller = start_and_join(site.controller(marker)).await.unwrap();
        for host in ["192.0.2.4", "broker.example.com", "", "::"] {
            assert_eq!(
                site.register(&controller, host).await,
                ErrorCode::PolicyViolation,
                "{host}"
            );
        }
        assert_eq!(site.register(&controller, "localhost").await, ErrorCode::None);
        assert_eq!(site.register(&controller, "192.0.2.4").await, ErrorCode::PolicyViolation);
        controller.shutdown().await.unwrap();

        // The refused registrations do not prevent the next start.
        start_and_join(site.controller(marker)).await.unwrap().shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_controller_that_would_refuse_a_registered_broker_does_not_start() {
    for marker in MARKERS {
        let site = Site::new();
        let controller = start_and_join(site.controller(marker).with_open_access()).await.unwrap();
        assert_eq!(site.register(&controller, "192.0.2.4").await, ErrorCode::None);
        controller.shutdown().await.unwrap();

        let error = refusal_of_start(site.controller(marker)).await;
        assert_names_both_ways(&error);
        assert!(error.contains("broker 4 at 192.0.2.4"), "{error}");

        let anonymous = with_authorizer(site.controller(marker), anonymous_super_user());
        assert!(refusal_of_start(anonymous).await.contains("super.users"));

        let secured = with_authorizer(site.controller(marker), AuthorizerConfig::default());
        start_and_join(secured).await.unwrap().shutdown().await.unwrap();

        // The error gives these steps for a broker that is gone.
        let controller = start_and_join(site.controller(marker).with_open_access()).await.unwrap();
        site.unregister().await;
        controller.shutdown().await.unwrap();
        start_and_join(site.controller(marker)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_is_open_to_the_network_does_not_start() {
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
async fn an_open_broker_of_an_older_cluster_needs_the_consent_too() {
    for marker in [OF_0_2, OF_KAFKA] {
        let site = Site::new();
        let _controller = start_and_join(site.controller(marker).with_open_access()).await.unwrap();
        let broker = || site.broker("192.0.2.4", bind_wildcard_on_loopback(0));
        assert_names_both_ways(&start_broker(broker()).await.err().expect("the broker is refused"));
        start_broker(broker().with_open_access()).await.unwrap().shutdown().await.unwrap();
    }
}

/// Version 0.3 keeps strangers out only at this value, so a rollback depends on it.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_has_the_marker_2_under_the_key_of_0_2() {
    let site = Site::new();
    let controller = start_and_join(site.standalone()).await.unwrap();
    let resource = ConfigResource::new(ConfigKind::BROKER, "-1");
    assert_eq!(controller.metadata().unwrap().image.configs().get(&resource, MARKER), NEW);
}
