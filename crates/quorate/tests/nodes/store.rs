//! The nodes of a store: what they refuse at the start, who may fetch, and what they serve.

use std::io::{Read, Write};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate::client::Client;
use quorate::controller::{Plugins, feature_upgrade};
use quorate::metadata::authorizer::{AuthorizerConfig, Principal};
use quorate::metadata::{AclOperation, Features, PartitionId, ResourceType};
use quorate::protocol::messages::create_partitions::CreatePartitionsTopic;
use quorate::protocol::messages::create_topics::{CreatableReplicaAssignment, CreatableTopic};
use quorate::protocol::messages::delete_acls::DeleteAclsFilter;
use quorate::protocol::messages::delete_topics::DeleteTopicState;
use quorate::protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate::protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DeleteAclsRequest, DeleteTopicsRequest,
    IncrementalAlterConfigsRequest, UpdateFeaturesRequest,
};
use quorate::routing::{Retry, RouteError, Routes};
use quorate::store::{
    Freshness, MAX_ENTRY_BYTES, PEERS_LABEL, Store, StoreConfig, StoreError, WriteIds,
};
use quorate::types::{Address, ErrorCode, NodeId, Offset};
use quorate::{BrokerSpec, ClientSecurity, DirectoryError, HttpServer, RunningBroker, StartError};
use quorate_runtime::PeerStream;
use quorate_store::Hello;
use quorate_test_support::TIMEOUT;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::common::{StandaloneController, allow_request, eventually};
use crate::tls::{CA, SERVER};

/// Its names do not include the address at which it listens.
pub const ELSEWHERE: &[u8] =
    include_bytes!("../../../quorate-runtime/tests/data/tls/elsewhere.pem");
const ALICE: &[u8] = include_bytes!("../../../quorate-runtime/tests/data/tls/alice.pem");
const UNTRUSTED: &[u8] = include_bytes!("../../../quorate-runtime/tests/data/tls/stranger.pem");

pub struct Site {
    pub controller: StandaloneController,
    pub client: Client,
    pub data: TempDir,
}

impl Site {
    pub async fn start() -> Site {
        let controller = StandaloneController::start(|mut spec| {
            spec.config.authorizer = Some(AuthorizerConfig::new([Principal::user("ANONYMOUS")]));
            spec.config.create_partitions_enable = true;
            spec
        })
        .await;
        let client = Client::connect(&controller.address).await.unwrap();
        Site { controller, client, data: TempDir::new().unwrap() }
    }

    pub fn spec(&self, id: i32) -> BrokerSpec {
        let directory = self.data.path().join(id.to_string());
        let spec = BrokerSpec::new(NodeId(id), directory, &self.controller.address).unwrap();
        spec.with_address(format!("node-{id}"))
    }

    pub async fn start_node(&self, id: i32, key: Option<&[u8]>) -> (Store, RunningBroker) {
        let security = key.map(security).unwrap_or_default();
        Store::start(self.spec(id).with_inter_broker_security(security), loopback()).await.unwrap()
    }

    /// Creates the topic `t`, whose only partition the first of the nodes leads.
    pub async fn create_topic(&self, nodes: &[i32]) -> (Routes, PartitionId) {
        let assignment =
            CreatableReplicaAssignment { broker_ids: nodes.to_vec(), ..Default::default() };
        let topic = CreatableTopic {
            name: "t".into(),
            num_partitions: -1,
            replication_factor: -1,
            assignments: vec![assignment],
            ..Default::default()
        };
        let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
        self.client.send_to_controller(&request).await.unwrap();

        let routes = Routes::follow(&self.controller.address).await.unwrap();
        let partition = routes.owner("t", 0).await.unwrap().partition();
        (routes, partition)
    }

    /// Sets a config of the topic `t`.
    pub async fn set_topic_config(&self, key: &str, value: &str) {
        let resource = AlterConfigsResource {
            resource_type: 2,
            resource_name: "t".into(),
            configs: vec![AlterableConfig::set_or_delete(key, Some(value.into()))],
            ..Default::default()
        };
        let request =
            IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
        let response = self.client.send_to_controller(&request).await.unwrap();
        assert_eq!(response.responses[0].error_code, ErrorCode::None, "{response:?}");
    }

    async fn allow(&self, subject: &str, node: i32) {
        let resource = (ResourceType::TOPIC, &*format!("quorate:broker:{node}"));
        let request = allow_request(&format!("User:{subject}"), AclOperation::WRITE, resource);

        // A new controller is not among the controllers until it has registered.
        self.client.send_with_retries(&request, |_| false).await.unwrap();
    }

    pub fn hello(&self, follower: i32, leader: i32) -> Hello {
        let cluster_id = self.client.cluster_id().unwrap().to_owned().into();
        Hello { follower: NodeId(follower), leader: NodeId(leader), cluster_id, has_states: false }
    }
}

pub fn loopback() -> StoreConfig {
    StoreConfig::new("127.0.0.1:0").unwrap()
}

pub fn http_get(address: std::net::SocketAddr, path: &str) -> String {
    let mut socket = std::net::TcpStream::connect(address).unwrap();
    write!(socket, "GET {path} HTTP/1.1\r\n\r\n").unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    response
}

fn security(key: &[u8]) -> ClientSecurity {
    ClientSecurity::from_pem(CA, Some(key)).unwrap()
}

fn peers_address(broker: &RunningBroker) -> Address {
    broker.metadata().image.broker_settings(broker.id()).labels[PEERS_LABEL].parse().unwrap()
}

async fn write(routes: &Routes, store: &Store, data: &'static str) -> Offset {
    let id = WriteIds::new().next_id();
    let write = routes.call("t", 0, async |route| {
        Retry::if_retriable(store.write(route.partition(), id, data).await)
    });
    timeout(TIMEOUT, write).await.unwrap().unwrap().unwrap().offset
}

/// Sends the first frame. The error is the refusal, or why the connection has failed.
pub async fn greet(
    to: &RunningBroker,
    key: Option<&[u8]>,
    frame: &[u8],
) -> Result<PeerStream, String> {
    let security = key.map(security).unwrap_or_default();
    let exchange = async {
        let mut stream = PeerStream::connect(&peers_address(to), security.tls()).await?;
        stream.writer.write(frame).await?;
        stream.writer.flush().await?;
        Ok::<_, std::io::Error>((stream.reader.read(1024, TIMEOUT).await?, stream))
    };
    match exchange.await.map_err(|error| error.to_string())? {
        (refusal, stream) if refusal.is_empty() => Ok(stream),
        (refusal, _) => Err(String::from_utf8(refusal.into()).unwrap()),
    }
}

async fn wait_until_closed(mut stream: PeerStream, sends_pings: bool) {
    let closed = async {
        while stream.reader.read(1024, TIMEOUT).await.is_ok() {
            if sends_pings {
                let _ = stream.writer.write(&[]).await.and(stream.writer.flush().await);
            }
        }
    };
    timeout(TIMEOUT, closed).await.unwrap();
}

fn file_names(directory: &Path) -> Vec<std::ffi::OsString> {
    std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_with_foreign_files_is_refused_before_anything_changes() {
    let site = Site::start().await;
    let directory = site.data.path().join("11");
    std::fs::create_dir(&directory).unwrap();
    std::fs::write(directory.join("photos-0.blobs"), "data").unwrap();

    let error = Store::start(site.spec(11), loopback()).await.err().unwrap();
    assert!(matches!(error, StartError::Directory(DirectoryError::UnknownFile { .. })), "{error}");
    assert_eq!(file_names(&directory), ["photos-0.blobs"]);
    assert_eq!(site.controller.node.metadata().unwrap().image.brokers().count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_refusal_of_a_later_releases_file_advises_to_keep_it() {
    let site = Site::start().await;
    site.start_node(11, None).await.1.shutdown().await.unwrap();
    std::fs::write(site.data.path().join("11/ledger-1"), "acknowledged writes").unwrap();

    let error = Store::start(site.spec(11), loopback()).await.err().unwrap().to_string();
    assert!(error.contains("later release") && error.contains("Keep the file"), "{error}");
    assert!(!error.contains("move") && !error.contains("empty"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_default_that_a_store_ignores_is_refused_also_by_a_node_that_has_run_before() {
    let site = Site::start().await;
    site.start_node(11, None).await.1.shutdown().await.unwrap();

    for id in [11, 12] {
        let mut spec = site.spec(id);
        spec.topic_defaults.insert("log.retention.bytes".into(), "1000".into());
        let error = Store::start(spec, loopback()).await.err().unwrap().to_string();
        assert!(error.contains("the node's default log.retention.bytes"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listener_beyond_loopback_needs_a_certificate_or_open_access() {
    let site = Site::start().await;
    assert!(StoreConfig::new("0.0.0.0:7000").is_err());
    let open = || loopback().with_listen_address("0.0.0.0:0").unwrap();

    // TLS without a key would authenticate nobody.
    let without_key = ClientSecurity::from_pem(CA, None).unwrap();
    for spec in [site.spec(11), site.spec(11).with_inter_broker_security(without_key)] {
        let error = Store::start(spec, open()).await.err().unwrap().to_string();
        assert!(error.contains("with_open_access"), "{error}");
    }
    assert!(file_names(site.data.path()).is_empty());

    Store::start(site.spec(11), open().with_open_access()).await.unwrap();
    Store::start(site.spec(12).with_inter_broker_security(security(SERVER)), open()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn with_tls_only_the_holder_of_the_acl_of_a_node_can_fetch_in_its_name() {
    let site = Site::start().await;
    site.allow("CN=localhost,O=quorate", 12).await;
    site.allow("CN=elsewhere,O=quorate", 11).await;

    // The nodes have no authorizer, and the leader's certificate names another host.
    let (leader, broker) = site.start_node(11, Some(ELSEWHERE)).await;
    let follower = site.start_node(12, Some(SERVER)).await;
    let (routes, _) = site.create_topic(&[11, 12]).await;
    assert_eq!(write(&routes, &leader, "x").await, Offset(0));

    let hello = site.hello(12, 11).encode();
    for key in [ALICE, ELSEWHERE] {
        let refusal = greet(&broker, Some(key), &hello).await.err().unwrap();
        assert!(refusal.contains("Write on the topic quorate:broker:12"), "{refusal}");
    }
    for key in [Some(UNTRUSTED), None] {
        assert!(greet(&broker, key, &hello).await.is_err());
    }
    assert_eq!(write(&routes, &leader, "y").await, Offset(1));

    follower.1.shutdown().await.unwrap();
    let stream = greet(&broker, Some(SERVER), &hello).await.unwrap();
    let all = DeleteAclsFilter {
        resource_type_filter: 1,
        pattern_type_filter: 1,
        operation: 1,
        permission_type: 1,
        ..Default::default()
    };
    let request = DeleteAclsRequest { filters: vec![all], ..Default::default() };
    site.client.send_to_controller(&request).await.unwrap();
    wait_until_closed(stream, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_does_not_fetch_from_a_leader_that_lacks_its_acl() {
    let site = Site::start().await;
    site.allow("CN=localhost,O=quorate", 12).await;
    let (leader, _broker) = site.start_node(11, Some(ELSEWHERE)).await;
    let (follower, _other) = site.start_node(12, Some(SERVER)).await;
    let (routes, _) = site.create_topic(&[11, 12]).await;

    let mut written = std::pin::pin!(write(&routes, &leader, "x"));
    assert!(timeout(Duration::from_secs(1), &mut written).await.is_err());
    assert!(follower.progress().iter().all(|replica| replica.end == Offset(0)));

    site.allow("CN=elsewhere,O=quorate", 11).await;
    assert_eq!(written.await, Offset(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_frames_and_silence_end_only_their_own_connection() {
    let site = Site::start().await;
    let (store, broker) = site.start_node(11, None).await;
    let _idle = site.start_node(12, None).await;
    let (routes, _) = site.create_topic(&[11]).await;
    assert!(eventually(|| broker.metadata().image.broker(NodeId(12)).is_some()));

    let mut later_version = site.hello(12, 11).encode().to_vec();
    later_version[14] = 2;
    let other_cluster = Hello { cluster_id: "other".into(), ..site.hello(12, 11) };
    for (frame, reason) in [
        (b"put hello".to_vec(), "serves only the other nodes of a store"),
        (vec![0; 2000], "the limit is 1024"),
        (later_version, "version 2"),
        (other_cluster.encode().into(), "another node or cluster"),
        (site.hello(12, 13).encode().into(), "another node or cluster"),
        (site.hello(13, 11).encode().into(), "broker 13 is not registered"),
    ] {
        let refusal = greet(&broker, None, &frame).await.err().unwrap();
        assert!(refusal.contains(reason), "{refusal}");
    }

    // The second message is one that only a leader sends.
    let hello = site.hello(12, 11).encode();
    for frame in [vec![9; 40], [&[3][..], &[0; 32]].concat()] {
        let mut stream = greet(&broker, None, &hello).await.unwrap();
        stream.writer.write(&frame).await.unwrap();
        wait_until_closed(stream, true).await;
    }
    wait_until_closed(greet(&broker, None, &hello).await.unwrap(), false).await;
    assert_eq!(write(&routes, &store, "x").await, Offset(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_serves_probes_and_the_lag_of_each_follower_and_frees_its_ports() {
    let site = Site::start().await;
    let server = HttpServer::bind(&Address::new("127.0.0.1", 0)).unwrap();
    let address = server.address();
    let get = |path| http_get(address, path);
    assert!(get("/readyz").starts_with("HTTP/1.1 503"));

    let config = loopback().with_http_server(server);
    let (store, broker) = Store::start(site.spec(11), config).await.unwrap();
    let _second = site.start_node(12, None).await;
    let (_, third) = site.start_node(13, None).await;
    let (routes, partition) = site.create_topic(&[11, 12, 13]).await;
    write(&routes, &store, "x").await;
    third.shutdown().await.unwrap();
    write(&routes, &store, "y").await;

    assert!(eventually(|| get("/readyz").starts_with("HTTP/1.1 200")));
    let metrics = get("/metrics");
    for (follower, lag) in [(12, 0), (13, 1)] {
        let labels = format!("partition=\"{partition}\",follower=\"{follower}\"");
        assert!(
            metrics.contains(&format!("quorate_store_replica_lag{{{labels}}} {lag}\n")),
            "{metrics}"
        );
    }

    let peers = peers_address(&broker).to_string();
    broker.shutdown().await.unwrap();
    assert!(std::net::TcpStream::connect(peers).is_err());
    let read = store.entries(partition, Freshness::Any, Offset(0), 1).await;
    assert_eq!(read, Err(StoreError::Unavailable));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_entry_is_replicated_and_a_larger_one_is_refused() {
    let site = Site::start().await;
    let (leader, _broker) = site.start_node(11, None).await;
    let (follower, _other) = site.start_node(12, None).await;
    let (routes, partition) = site.create_topic(&[11, 12]).await;
    write(&routes, &leader, "x").await;

    let put = |bytes| leader.write(partition, WriteIds::new().next_id(), vec![7; bytes]);
    let bytes = MAX_ENTRY_BYTES + 1;
    assert_eq!(put(bytes).await, Err(StoreError::TooLarge { bytes }));
    let (_, _, token) =
        tokio::try_join!(put(1), put(MAX_ENTRY_BYTES - 1), put(MAX_ENTRY_BYTES)).unwrap();

    let entries =
        follower.entries(partition, Freshness::After(token), token.offset, 0).await.unwrap();
    assert_eq!((entries[0].token, entries[0].data.len()), (token, MAX_ENTRY_BYTES));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_leaves_a_frozen_leader_and_keeps_its_partition_when_the_topic_grows() {
    let site = Site::start().await;
    let (_, first) = site.start_node(11, None).await;
    let _second = site.start_node(12, None).await;
    let (routes, partition) = site.create_topic(&[11, 12]).await;

    let frozen_attempts = AtomicUsize::new(0);
    let call = routes.call("t", 1, async |route| {
        if route.node == NodeId(11) {
            frozen_attempts.fetch_add(1, Ordering::SeqCst);
            std::future::pending::<()>().await;
        }
        Ok(route)
    });
    let changes = async {
        while frozen_attempts.load(Ordering::SeqCst) == 0 {
            sleep(Duration::from_millis(10)).await;
        }
        let topic = CreatePartitionsTopic {
            name: "t".into(),
            count: 2,
            assignments: None,
            ..Default::default()
        };
        let topics = vec![topic];
        let request = CreatePartitionsRequest { topics, timeout_ms: 30_000, ..Default::default() };
        let response = site.client.send_to_controller(&request).await.unwrap();
        assert_eq!(response.results[0].error_message, None);
        first.shutdown().await.unwrap();
    };

    let route = tokio::join!(call, changes).0.unwrap();
    assert_eq!((route.node, route.partition(), route.partition_count), (NodeId(12), partition, 2));
    assert_eq!(frozen_attempts.into_inner(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_does_not_continue_in_a_new_topic_of_the_same_name() {
    let site = Site::start().await;
    let _node = site.start_node(11, None).await;
    let (routes, old) = site.create_topic(&[11]).await;
    let find = |partition| routes.call_partition(partition, async |route| Ok(route.partition()));
    assert_eq!(find(old).await, Ok(old));
    let beyond = find(PartitionId::new(old.topic, 1)).await;
    assert_eq!(beyond, Err(RouteError::UnknownPartition { topic: "t".into(), index: 1 }));

    let topic = DeleteTopicState { name: Some("t".into()), ..Default::default() };
    let request =
        DeleteTopicsRequest { topics: vec![topic], timeout_ms: 30_000, ..Default::default() };
    site.client.send_to_controller(&request).await.unwrap();
    let (_, new) = site.create_topic(&[11]).await;

    assert_eq!(find(new).await, Ok(new));
    assert_eq!(find(old).await, Err(RouteError::DeletedTopic { id: old.topic }));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_without_a_manager_has_program_levels() {
    let controller = StandaloneController::start(|mut spec| {
        spec.config.shards_enable = false;
        spec.config.plugins = Plugins::default().with_program_levels(1..=2);
        spec
    })
    .await;
    let client = Client::connect(&controller.address).await.unwrap();
    let site = Site { controller, client, data: TempDir::new().unwrap() };
    let start =
        async |max| Store::start(site.spec(11).with_program_levels(1..=max), loopback()).await;
    let finalize = async || {
        let feature_updates = vec![feature_upgrade(Features::PROGRAM, 2)];
        let request = UpdateFeaturesRequest { feature_updates, ..Default::default() };
        site.client.send_to_controller(&request).await.unwrap().error_message
    };

    // The first version of the program runs, and keeps the cluster at its level.
    let (_, broker) = start(1).await.unwrap();
    assert!(eventually(|| broker.metadata().image.features().level(Features::VERSION) == 1));
    let refusal = finalize().await.unwrap();
    assert!(refusal.contains("broker 11 supports level 1"), "{refusal}");
    broker.shutdown().await.unwrap();

    let (store, broker) = start(2).await.unwrap();
    assert_eq!(store.program_level(), 1);
    assert_eq!(finalize().await, None);
    assert!(eventually(|| store.program_level() == 2));
    assert!(!broker.metadata().image.has_manager());
    broker.shutdown().await.unwrap();

    let error = timeout(TIMEOUT, start(1)).await.unwrap().err().unwrap().to_string();
    assert!(error.contains("start a version that supports level 2"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_with_default_timeouts_take_effect() {
    let site = Site::start().await;
    let _node = site.start_node(11, None).await;
    site.create_topic(&[11]).await;

    let topic = CreatePartitionsTopic {
        name: "t".into(),
        count: 2,
        assignments: None,
        ..Default::default()
    };
    let request = CreatePartitionsRequest { topics: vec![topic], ..Default::default() };
    let response = site.client.send_to_controller(&request).await.unwrap();
    assert_eq!(response.results[0].error_code, ErrorCode::None);

    let topic = DeleteTopicState { name: Some("t".into()), ..Default::default() };
    let request = DeleteTopicsRequest { topics: vec![topic], ..Default::default() };
    let response = site.client.send_to_controller(&request).await.unwrap();
    assert_eq!(response.responses[0].error_code, ErrorCode::None);
}
