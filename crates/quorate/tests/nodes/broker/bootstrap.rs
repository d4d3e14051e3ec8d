//! Controllers and brokers that start with empty directories.

use quorate::client::blocking::Connection;
use quorate::client::{ClientError, ConnectionConfig};
use quorate::metadata::MetadataImage;
use quorate::metadata::authorizer::{AuthorizerConfig, Principal};
use quorate::sasl::{Credentials, Mechanism, MechanismConfig, SaslConfig, ScramHash, Secret};
use quorate::storage::MetaProperties;
use quorate::storage::vfs::OsVfs;
use quorate::{ClientSecurity, ControllerSpec, DirectoryError, ListenerSecurity, StartMode};
use quorate_node::bootstrap::{Answer, StatusRequest};
use quorate_runtime::StartError;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use super::*;

fn free_addresses() -> String {
    [(); 3].map(|()| bind_free_port().local_addr().unwrap().to_string()).join(",")
}

fn start(
    runtime: &Runtime,
    addresses: &str,
    id: i32,
    parent: &Path,
) -> JoinHandle<Result<RunningController, StartError>> {
    let spec = ControllerSpec::new(NodeId(id), log_dir(parent, id), addresses).unwrap();
    runtime.spawn(start_and_join(spec))
}

fn wait_for_start<T>(
    runtime: &Runtime,
    starting: JoinHandle<Result<T, StartError>>,
) -> Result<T, StartError> {
    assert!(eventually(|| starting.is_finished()), "the start does not end");
    runtime.block_on(starting).unwrap()
}

fn start_worker(
    runtime: &Runtime,
    addresses: &str,
    id: i32,
    directory: &Path,
) -> JoinHandle<Result<RunningBroker, StartError>> {
    let spec = BrokerSpec::new(NodeId(id), directory, addresses)
        .unwrap()
        .with_heartbeat_interval(Duration::from_millis(50));
    runtime.spawn(spec.with_storage(TestStorage::default()).start())
}

fn cluster_id(directory: &Path) -> String {
    MetaProperties::read(&OsVfs, directory).unwrap().cluster_id.unwrap()
}

#[test]
fn empty_controllers_bootstrap_one_cluster_which_brokers_and_emptied_controllers_join() {
    let runtime = Runtime::new().unwrap();
    let addresses = free_addresses();
    let data = tempfile::tempdir().unwrap();
    let parent = data.path();
    let worker_dir = data.path().join("worker");

    // The broker comes first, and has the id of a controller.
    let worker = start_worker(&runtime, &addresses, 1, &worker_dir);
    let starting = [1, 2, 3].map(|id| start(&runtime, &addresses, id, parent));
    let [first, _second, _third] = starting.map(|it| wait_for_start(&runtime, it).unwrap());
    let _worker = wait_for_start(&runtime, worker).unwrap();
    let bootstrapped = cluster_id(&worker_dir);
    assert!([1, 2, 3].iter().all(|id| cluster_id(&log_dir(parent, *id)) == bootstrapped));

    // The controller that has bootstrapped the cluster loses its disk.
    first.crash();
    std::fs::remove_dir_all(log_dir(parent, 1)).unwrap();
    let first = wait_for_start(&runtime, start(&runtime, &addresses, 1, parent)).unwrap();
    assert_eq!(cluster_id(&log_dir(parent, 1)), bootstrapped);
    let knows_worker = |node: &RunningController| {
        node.metadata().is_some_and(|it| it.image.broker(NodeId(1)).is_some())
    };
    assert!(eventually(|| knows_worker(&first)));

    // A broker must not use its directory, but the controller itself starts again.
    first.crash();
    let refused =
        wait_for_start(&runtime, start_worker(&runtime, &addresses, 1, &log_dir(parent, 1)));
    assert!(refused.err().unwrap().to_string().contains("is the directory of a controller"));
    let first = wait_for_start(&runtime, start(&runtime, &addresses, 1, parent)).unwrap();
    assert!(eventually(|| knows_worker(&first)));
}

#[test]
fn a_controller_refuses_wrong_addresses_and_a_directory_that_was_formatted_in_another_way() {
    let error = |id, addresses| {
        ControllerSpec::new(NodeId(id), "unused", addresses).unwrap_err().to_string()
    };
    assert!(error(3, "a:1,b:1").contains("those of controllers 1 to 2"));
    assert!(error(1, "a:1,a:1").contains("the same address"));

    let runtime = Runtime::new().unwrap();
    let addresses = free_addresses();
    let data = tempfile::tempdir().unwrap();
    let alone = addresses.split(',').next().unwrap();
    let refused = wait_for_start(&runtime, start(&runtime, alone, 1, data.path()));
    assert!(matches!(refused, Err(StartError::Directory(DirectoryError::EmptyAndAlone { .. }))));
    assert!(!log_dir(data.path(), 1).exists());

    format_directory(log_dir(data.path(), 2), 2);
    let refused = wait_for_start(&runtime, start(&runtime, &addresses, 2, data.path()));
    assert!(refused.err().unwrap().to_string().contains("use another, empty directory"));
}

#[test]
fn a_new_worker_with_a_cluster_id_starts_only_in_that_cluster() {
    let runtime = Runtime::new().unwrap();
    let addresses = free_addresses();
    let data = tempfile::tempdir().unwrap();
    let starting = [1, 2, 3].map(|id| start(&runtime, &addresses, id, data.path()));
    let _controllers = starting.map(|it| wait_for_start(&runtime, it).unwrap());

    let directory = data.path().join("worker");
    let start_worker = |cluster_id: &str| {
        let spec = BrokerSpec::new(NodeId(1), &directory, &addresses)
            .unwrap()
            .with_cluster_id(cluster_id)
            .with_heartbeat_interval(Duration::from_millis(50));
        wait_for_start(&runtime, runtime.spawn(spec.with_storage(TestStorage::default()).start()))
    };

    // A typing error must not format the directory.
    let real = cluster_id(&log_dir(data.path(), 1));
    let error = start_worker("mistyped").err().unwrap().to_string();
    assert!(error.contains("mistyped") && error.contains(&real), "{error}");
    assert!(!directory.exists());

    start_worker(&real).unwrap();
    assert_eq!(cluster_id(&directory), real);
}

#[tokio::test]
async fn a_standalone_controller_keeps_its_cluster_and_its_worker_sees_changes() {
    let data = tempfile::tempdir().unwrap();
    let start =
        || ControllerSpec::standalone(data.path().join("1"), "127.0.0.1:0").unwrap().start();
    let first = start().await.unwrap();
    let id = first.cluster_id().unwrap().to_owned();
    let address = first.address().to_string();

    let spec = BrokerSpec::new(NodeId(1), data.path().join("worker"), &address).unwrap();
    let spec = spec.with_heartbeat_interval(Duration::from_millis(50));
    let worker = spec.with_storage(TestStorage::default()).start().await.unwrap();
    let mut changes = worker.watch();
    assert!(changes.next().await.unwrap().image.broker(NodeId(1)).is_some());

    let client = quorate::client::Client::connect(&address).await.unwrap();
    client.send_to_controller(&set_config_request("1")).await.unwrap();
    let has_config =
        |image: &MetadataImage| image.configs().cluster_config("log.retention.ms").is_some();
    while !has_config(&changes.next().await.unwrap().image) {}

    worker.shutdown().await.unwrap();
    while changes.next().await.is_some() {}
    first.shutdown().await.unwrap();

    let second = start().await.unwrap();
    assert_eq!(second.cluster_id(), Some(&*id));
    let mut changes = second.watch();
    while !has_config(&changes.next().await.unwrap().image) {}
    second.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_controller_that_only_joins_bootstraps_nothing_and_a_standalone_one_is_not_joined() {
    let data = tempfile::tempdir().unwrap();
    let addresses = free_addresses();
    let spec = |id, addresses: &str, mode| {
        let spec = ControllerSpec::new(NodeId(id), log_dir(data.path(), id), addresses);
        spec.unwrap().with_start_mode(mode)
    };

    // The lowest id would bootstrap.
    let first = spec(1, &addresses, StartMode::JoinOnly).start().await.unwrap();
    let second = spec(2, &addresses, StartMode::default()).start().await.unwrap();
    let third = spec(3, &addresses, StartMode::default()).start().await.unwrap();
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!([&first, &second, &third].iter().all(|it| it.cluster_id().is_none()));
    first.shutdown().await.unwrap();

    let alone = addresses.split(',').next().unwrap();
    let first = spec(1, alone, StartMode::Standalone).start().await.unwrap();
    first.watch().next().await.unwrap();
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!((second.cluster_id(), third.cluster_id()), (None, None));
    first.shutdown().await.unwrap();

    // In the default mode the cluster grows.
    let first = spec(1, &addresses, StartMode::default()).start().await.unwrap();
    for other in [second, third] {
        other.watch().next().await.unwrap();
        assert_eq!(other.cluster_id(), first.cluster_id());
        other.shutdown().await.unwrap();
    }
    first.shutdown().await.unwrap();
}

/// A controller whose listener requires a login. The user `controller` is a super user, and `guest`
/// has no permission.
fn sasl_controller(addresses: &str, id: i32, parent: &Path) -> ControllerSpec {
    let users = ["controller", "guest"].map(|user| (user.to_owned(), Secret::new("secret")));
    let plain = MechanismConfig::new(users);
    let scram = MechanismConfig::default();
    let mechanisms = [(Mechanism::Plain, plain), (Mechanism::Scram(ScramHash::Sha256), scram)];

    let mut spec = ControllerSpec::new(NodeId(id), log_dir(parent, id), addresses).unwrap();
    let mut sasl = SaslConfig::new(mechanisms);
    sasl.failure_delay = Duration::ZERO;
    spec.listeners[0].security = ListenerSecurity::default().with_sasl(sasl);
    let credentials = Credentials::new(Mechanism::Plain, "controller", "secret");
    let super_users = [Principal::user("controller")];
    let mut spec =
        spec.with_client_security(ClientSecurity::default().with_credentials(credentials));
    spec.config.authorizer = Some(AuthorizerConfig::new(super_users));
    spec
}

/// Whether the node at that address tells its status to a client with these credentials.
fn tells_status(address: &str, credentials: Option<Credentials>) -> Result<bool, ClientError> {
    let mut config = ConnectionConfig::with_timeout(TIMEOUT);
    config.credentials = credentials;
    let request = StatusRequest { is_confirmation: false }.to_request();
    let response = Connection::open(address, &config)?.send(&request)?;
    Ok(matches!(Answer::from_response(&response), Answer::Status(_)))
}

#[test]
fn a_cluster_starts_under_sasl_and_tells_its_status_only_after_the_login() {
    let runtime = Runtime::new().unwrap();
    let addresses = free_addresses();
    let data = tempfile::tempdir().unwrap();
    let start = |id| runtime.spawn(start_and_join(sasl_controller(&addresses, id, data.path())));
    let address = addresses.split(',').next().unwrap();
    let log_in = |mechanism, user, password| {
        tells_status(address, Some(Credentials::new(mechanism, user, password)))
    };

    // The first controller waits for the others.
    let first = start(1);
    assert!(eventually(|| tells_status(address, None).is_ok()));
    assert!(!tells_status(address, None).unwrap());
    assert!(log_in(Mechanism::Plain, "controller", "secret").unwrap());
    let wrong = log_in(Mechanism::Plain, "controller", "wrong");
    assert!(matches!(wrong, Err(ClientError::Authentication { .. })), "{wrong:?}");

    // It cannot know the users of SCRAM yet, so their clients have to retry.
    let early = log_in(Mechanism::Scram(ScramHash::Sha256), "worker", "secret");
    assert!(early.as_ref().is_err_and(ClientError::is_retriable), "{early:?}");

    let [first, _second, third] =
        [first, start(2), start(3)].map(|it| wait_for_start(&runtime, it).unwrap());
    assert!(eventually(|| first.metadata().is_some()));
    assert!(!tells_status(address, None).unwrap());
    assert!(!log_in(Mechanism::Plain, "guest", "secret").unwrap());
    assert!(log_in(Mechanism::Plain, "controller", "secret").unwrap());

    // A controller that has lost its disk logs in to find the cluster.
    third.crash();
    std::fs::remove_dir_all(log_dir(data.path(), 3)).unwrap();
    let _third = wait_for_start(&runtime, start(3)).unwrap();
    assert_eq!(cluster_id(&log_dir(data.path(), 3)), cluster_id(&log_dir(data.path(), 1)));
}

#[tokio::test]
async fn controllers_beyond_loopback_begin_a_cluster_only_with_the_permission() {
    // A connection to the unspecified address reaches the sockets on loopback.
    let data = tempfile::tempdir().unwrap();
    let loopback = free_addresses();
    let start = async |id: i32, mode| {
        let addresses = loopback.replace("127.0.0.1", "0.0.0.0");
        let own = loopback.split(',').nth(id as usize - 1).unwrap();
        let spec = ControllerSpec::new(NodeId(id), log_dir(data.path(), id), &addresses).unwrap();
        let spec = spec.with_socket(std::net::TcpListener::bind(own).unwrap());
        spec.with_start_mode(mode).start().await.unwrap()
    };

    let first = start(1, StartMode::default()).await;
    let others = [start(2, StartMode::default()).await, start(3, StartMode::default()).await];
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(others.iter().chain([&first]).all(|it| it.cluster_id().is_none()));
    first.shutdown().await.unwrap();

    let first = start(1, StartMode::BootstrapOrJoin).await;
    for other in others {
        other.watch().next().await.unwrap();
        assert_eq!(other.cluster_id(), first.cluster_id());
    }
}
