//! One of the addresses of the controllers belongs to another cluster.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate::admin::AdminClient;
use quorate::client::{Client, ConnectionConfig};
use quorate::health::HealthCheck;
use quorate::metadata::shards::SINGLE_OWNER_CONFIG;
use quorate::protocol::messages::CreateTopicsRequest;
use quorate::protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use quorate::routing::Routes;
use quorate::shards::WorkerSpec;
use quorate::types::{Endpoint, NodeId};
use quorate::{BrokerSpec, ObserverSpec};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::common::{StandaloneController, TIMEOUT, bind_free_port};

async fn start_cluster(id: &str) -> StandaloneController {
    StandaloneController::start(|spec| spec.with_cluster_id(id)).await
}

/// Two clusters, and a list in which the foreign controller comes first.
async fn start_both() -> (StandaloneController, StandaloneController, String) {
    let (ours, theirs) = tokio::join!(start_cluster("ours"), start_cluster("theirs"));
    let both = format!("{},{}", theirs.address, ours.address);
    (ours, theirs, both)
}

/// An address that can pass to another server, as after the restart of a container.
struct MovingAddress {
    address: String,
    target: Arc<Mutex<(SocketAddr, JoinSet<()>)>>,
}

impl MovingAddress {
    async fn start(server: SocketAddr) -> MovingAddress {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let target = Arc::new(Mutex::new((server, JoinSet::new())));

        let shared = target.clone();
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let (server, connections) = &mut *shared.lock();
                let connecting = TcpStream::connect(*server);
                connections.spawn(async move {
                    if let Ok(mut server) = connecting.await {
                        let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
                    }
                });
            }
        });
        MovingAddress { address, target }
    }

    /// Closes the connections, and passes the next ones to this server.
    async fn move_to(&self, server: SocketAddr) {
        let (_, mut old) = std::mem::replace(&mut *self.target.lock(), (server, JoinSet::new()));
        old.shutdown().await;
    }
}

/// The error of something that must fail.
async fn error_of<T, E: ToString>(work: impl Future<Output = Result<T, E>>) -> String {
    match timeout(TIMEOUT, work).await {
        Ok(Ok(_)) => "it has succeeded".to_owned(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "it still waits".to_owned(),
    }
}

/// Creates the single-owner topic `t` with one shard.
fn create_request() -> CreateTopicsRequest {
    let single_owner = CreatableTopicConfig {
        name: SINGLE_OWNER_CONFIG.to_owned(),
        value: Some("true".to_owned()),
        ..Default::default()
    };
    let topic = CreatableTopic {
        name: "t".to_owned(),
        num_partitions: 1,
        replication_factor: 1,
        configs: vec![single_owner],
        ..Default::default()
    };
    CreateTopicsRequest { topics: vec![topic], timeout_ms: 30_000, ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn addresses_of_two_clusters_are_refused_with_an_error_that_names_both() {
    let (ours, theirs, both) = start_both().await;
    let directory = ours.directory.path();
    let admin = AdminClient::new(&both).unwrap();
    let lazy = Client::connect_lazily(&both, ConnectionConfig::default()).unwrap();
    let broker = BrokerSpec::new(NodeId(7), directory.join("broker"), &both).unwrap();
    let health = HealthCheck::new(&both).cluster().await;
    let without = HealthCheck::new(&both).without_node(NodeId(1)).await;

    let errors = [
        ("worker", error_of(WorkerSpec::new(&both).unwrap().start(())).await),
        ("routes", error_of(Routes::follow(&both)).await),
        ("observer", error_of(ObserverSpec::new(&both).unwrap().start()).await),
        ("client", error_of(Client::connect(&both)).await),
        ("lazy client", error_of(lazy.send_to_controller(&create_request())).await),
        ("backup", error_of(admin.backup(directory.join("backup"))).await),
        ("admin client", error_of(admin.pause_balancer()).await),
        ("new topic", error_of(admin.create_single_owner_topic("t", 1)).await),
        ("broker", error_of(broker.start()).await),
        ("health", format!("{:?} {:?}", health.problems, health.cluster_id.map(|_| ()))),
        ("health without a node", format!("{:?}", without.problems)),
    ];
    let names = ["ours", "theirs", &ours.address, &theirs.address];
    let wrong = errors.iter().filter(|(_, error)| !names.iter().all(|it| error.contains(it)));
    let wrong = Vec::from_iter(wrong);
    assert!(wrong.is_empty(), "{wrong:?}");
    assert!(!ours.has_topic("t") && !theirs.has_topic("t") && !directory.join("broker").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn with_the_cluster_id_a_foreign_controller_is_ignored() {
    let (ours, theirs, both) = start_both().await;
    let mut config = ConnectionConfig::default();
    config.cluster_id = Some("ours".to_owned());

    let worker = WorkerSpec::new(&both).unwrap().with_cluster_id("ours").start(()).await.unwrap();
    let client = Client::connect_with(&both, config).await.unwrap();
    client.send_to_controller(&create_request()).await.unwrap();
    assert!(ours.has_topic("t") && !theirs.has_topic("t"));

    let observer = ObserverSpec::new(&both).unwrap().with_cluster_id("ours");
    let routes = Routes::start(observer).await.unwrap();
    assert_eq!(routes.owner("t", 0).await.unwrap().node, worker.id());

    let admin = AdminClient::new(&both).unwrap().with_cluster_id("ours");
    let backup = admin.backup(ours.directory.path().join("backup")).await;
    assert_eq!(backup.unwrap().cluster_id, "ours");
    let health = HealthCheck::new(&both).with_cluster_id("ours").cluster().await;
    assert_eq!(health.cluster_id.as_deref(), Some("ours"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_id_that_no_controller_has_is_an_error() {
    let (_ours, _theirs, both) = start_both().await;
    let mut config = ConnectionConfig::default();
    config.cluster_id = Some("neither".to_owned());
    for error in [
        error_of(WorkerSpec::new(&both).unwrap().with_cluster_id("neither").start(())).await,
        error_of(ObserverSpec::new(&both).unwrap().with_cluster_id("neither").start()).await,
        error_of(Client::connect_with(&both, config)).await,
    ] {
        assert!(error.contains("neither"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn addresses_that_are_down_or_frozen_hardly_delay_the_start() {
    let ours = start_cluster("ours").await;
    let frozen = bind_free_port();
    let down = bind_free_port().local_addr().unwrap();
    let servers = format!("{},{down},{}", ours.address, frozen.local_addr().unwrap());

    // The limit is far below the timeouts of a connection. A busy machine gets further attempts.
    let attempt = || timeout(Duration::from_secs(1), Client::connect(&servers));
    timeout(TIMEOUT, async { while !matches!(attempt().await, Ok(Ok(_))) {} }).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_stays_with_its_cluster_when_an_address_passes_to_another() {
    let (ours, theirs, _) = start_both().await;
    let moving = MovingAddress::start(ours.node.address()).await;
    let config = ConnectionConfig::with_timeout(Duration::from_secs(3));
    let client = Client::connect_with(&moving.address, config).await.unwrap();

    moving.move_to(theirs.node.address()).await;
    let error = error_of(client.send_to_controller(&create_request())).await;
    assert!(error.contains("theirs") && !theirs.has_topic("t"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_observer_with_a_directory_stays_with_its_cluster() {
    let (ours, _theirs, both) = start_both().await;
    let spec = |servers| {
        ObserverSpec::new(servers).unwrap().with_log_dir(ours.directory.path().join("observer"))
    };
    spec(&ours.address).start().await.unwrap().shutdown().await.unwrap();

    let mut observer = spec(&both).start().await.unwrap();
    timeout(TIMEOUT, observer.next()).await.unwrap().unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_with_a_cluster_id_waits_for_its_own_controllers() {
    let theirs = start_cluster("theirs").await;
    let down = bind_free_port().local_addr().unwrap();
    let moving = MovingAddress::start(down).await;

    let spec = WorkerSpec::new(&format!("{},{}", theirs.address, moving.address)).unwrap();
    let start = tokio::spawn(spec.with_cluster_id("ours").start(()));
    sleep(Duration::from_millis(300)).await;
    let ours = start_cluster("ours").await;
    moving.move_to(ours.node.address()).await;

    let worker = timeout(TIMEOUT, start).await.unwrap().unwrap().unwrap();
    assert!(ours.node.metadata().unwrap().image.worker(worker.id()).is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_with_a_wildcard_address_does_not_start() {
    let ours = start_cluster("ours").await;
    let spec = || WorkerSpec::new(&ours.address).unwrap();
    for address in ["0.0.0.0:7000", "[::]:7000", ":7000", "host:0", "http://0:7000/"] {
        let error = error_of(spec().with_address(address).start(())).await;
        assert!(error.contains(address) && error.contains("wildcard"), "{address}: {error}");
    }

    let endpoint = Endpoint { name: "CLIENTS".into(), host: "0.0.0.0".into(), port: 0 };
    let spec = spec().with_broker(|it| it.with_listener(endpoint, bind_free_port()));
    let error = error_of(spec.start(())).await;
    assert!(error.contains("wildcard"), "{error}");
}
