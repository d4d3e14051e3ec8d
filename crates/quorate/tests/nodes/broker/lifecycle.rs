//! The start and the stop of a broker, its heartbeats and its directories.

use std::net::TcpListener;

use quorate::ControllerSpec;
use quorate::broker::clean_shutdown::FILE_NAME;
use quorate::protocol::messages::Response;
use quorate::storage::vfs::{OsVfs, Vfs};
use quorate::types::{VersionRange, Voter};
use quorate_kafka_node::events::KafkaEvent;

use super::*;

#[test]
fn a_broker_waits_for_controllers_that_are_down() {
    let data = tempfile::tempdir().unwrap();
    let mut cluster = TcpQuorum::new(1);
    let stopped = cluster.start(1, data.path());
    cluster.shutdown(stopped).unwrap();
    let mut starting = Box::pin(broker_spec(&cluster, 4, data.path()).start());
    cluster.runtime.block_on(async {
        assert!(tokio::time::timeout(Duration::from_millis(300), &mut starting).await.is_err());
    });

    let controller = cluster.start(1, data.path());
    let broker = cluster.runtime.block_on(starting).unwrap();
    for image in [controller.metadata().unwrap().image, broker.metadata().image] {
        let registration = image.broker(NodeId(4)).unwrap();
        assert_eq!((registration.fenced, Some(registration.epoch)), (false, broker.epoch()));
        assert_eq!(registration.directories.len(), 2);
    }
}

#[test]
fn a_blocked_storage_delays_neither_heartbeats_nor_metadata() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, controller) = start_controller();
    let storage = TestStorage::default();
    let broker =
        start(&cluster, broker_spec(&cluster, 4, data.path()).with_storage(storage.clone()));
    let client = client_of(&broker);
    let heartbeats = || -> u64 {
        let metrics = cluster.runtime.block_on(controller.metrics().read()).unwrap();
        let requests = metrics.node.requests.into_iter();
        requests.filter(|it| it.api == ApiKey::BrokerHeartbeat).map(|it| it.count).sum()
    };

    let gate = storage.gate.lock();
    for topic in ["first", "second"] {
        assert_eq!(create_topic(&client, topic, &[4]), ErrorCode::None);
        assert!(eventually(|| broker.metadata().image.topics().by_name(topic).is_some()));
    }
    let before = heartbeats();
    assert!(eventually(|| heartbeats() > before + 5));
    assert!(storage.replica("first").is_none());

    drop(gate);
    assert!(eventually(|| storage.is_leader("first") && storage.is_leader("second")));
}

#[test]
fn a_panic_in_assign_costs_its_replica_and_the_last_directory_stops_the_broker() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, controller) = start_controller();
    let storage = TestStorage::default();
    let events = Arc::new(Mutex::new(Vec::new()));
    let seen = events.clone();
    let spec = broker_spec(&cluster, 4, data.path())
        .with_storage(storage.clone())
        .with_event_handler(move |event: &KafkaEvent| seen.lock().push(event.to_string()));
    let directories = spec.log_dirs.clone();
    let broker = start(&cluster, spec);
    let client = client_of(&broker);

    // The second replica goes to the other, emptier directory.
    assert_eq!(create_topic(&client, "orders", &[4]), ErrorCode::None);
    assert!(eventually(|| storage.is_leader("orders")));
    assert_eq!(create_topic(&client, "panics", &[4]), ErrorCode::None);
    let online = || {
        let image = controller.metadata().unwrap().image;
        image.broker(NodeId(4)).unwrap().directories.to_vec()
    };
    let healthy = storage.replica("orders").unwrap().directory;
    assert!(eventually(|| partition(&controller, "panics").leader.is_none()));
    assert_eq!(partition(&controller, "orders").leader, Some(NodeId(4)));
    assert_eq!(online().len(), 2);

    let failed = directories.iter().find(|path| *path != healthy.path()).unwrap();
    let parts = [failed.to_str().unwrap(), "panics-0", "a bug in the storage"];
    let events = events.lock().clone();
    assert!(events.iter().any(|line| parts.iter().all(|it| line.contains(it))), "{events:?}");

    assert!(eventually(|| storage.replica("panics").is_some()), "it is told to stop");
    storage.replica("panics").unwrap().directory.fail("the disk is full");
    assert!(eventually(|| online() == [healthy.id()]));
    assert_eq!(partition(&controller, "orders").leader, Some(NodeId(4)));

    healthy.fail("the disk is gone");
    cluster
        .runtime
        .block_on(async { tokio::time::timeout(TIMEOUT, broker.stopped()).await })
        .unwrap();
    assert!(client.send(&metadata_request("orders")).is_err());
    let error = cluster.runtime.block_on(broker.shutdown()).unwrap_err();
    assert!(error.to_string().contains("AllDirectoriesFailed"), "{error}");
    assert!(directories.iter().all(|path| !path.join(FILE_NAME).exists()));
}

#[test]
fn workers_without_listeners_hand_over_leaderships_and_stay_eligible_after_a_clean_stop() {
    let data = tempfile::tempdir().unwrap();
    let mut cluster = TcpQuorum::new(1);
    // After a crash, a broker can register again only when its last session has expired.
    let controller = cluster.start_on_disk(1, Arc::new(MemVfs::new()), |mut spec| {
        spec.config.broker_session_timeout = Duration::from_secs(4);
        spec
    });
    let start_worker = |id, storage: &TestStorage| {
        start(&cluster, worker_spec(&cluster, id, data.path()).with_storage(storage.clone()))
    };
    let [first, second] = [(); 2].map(|()| TestStorage::default());
    let worker = start_worker(4, &first);
    let other = start_worker(5, &second);
    let admin = cluster.client(NodeId(1));
    let Request::IncrementalAlterConfigs(mut min_isr) = set_config_request("2") else {
        unreachable!()
    };
    min_isr.resources[0].configs[0].name = "min.insync.replicas".into();
    let Response::IncrementalAlterConfigs(set) = admin.send(&Request::from(min_isr)).unwrap()
    else {
        unreachable!()
    };
    assert_eq!(set.responses[0].error_code, ErrorCode::None);
    assert_eq!(create_topic(&admin, "shards", &[4, 5]), ErrorCode::None);
    assert!(eventually(|| first.is_leader("shards")));

    let files =
        worker_spec(&cluster, 4, data.path()).log_dirs.into_iter().map(|it| it.join(FILE_NAME));
    let files: Vec<PathBuf> = files.collect();
    cluster.runtime.block_on(worker.shutdown()).unwrap();
    assert_eq!(partition(&controller, "shards").leader, Some(NodeId(5)));
    assert_eq!(first.closed.lock().len(), 2);
    assert!(files.iter().all(|file| file.exists()));

    let is_eligible = || partition(&controller, "shards").elr.contains(&NodeId(4));
    let worker = start_worker(4, &TestStorage::default());
    assert!(is_eligible() && files.iter().all(|file| !file.exists()));

    // The stop is clean only if every directory says so.
    cluster.runtime.block_on(worker.shutdown()).unwrap();
    std::fs::remove_file(&files[1]).unwrap();
    let storage = TestStorage::default();
    let worker = start_worker(4, &storage);
    assert!(!is_eligible());

    // Without Fetch, the leader reports the follower as caught up.
    assert!(eventually(|| second.is_leader("shards")));
    let ReplicaRole::Leader(isr) = second.replica("shards").unwrap().role else { unreachable!() };
    assert!(eventually(|| {
        let epoch = worker.epoch().unwrap();
        let leader_epoch = isr.leader_epoch();
        let end = isr.epoch_start();
        let _ = isr.on_follower_caught_up(other.now(), NodeId(4), epoch, leader_epoch, end);
        partition(&controller, "shards").isr.len() == 2
    }));

    worker.crash();
    assert!(storage.closed.lock().is_empty() && files.iter().all(|file| !file.exists()));
}

#[test]
fn a_refused_start_changes_nothing() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, _controller) = start_controller();
    let spec = || broker_spec(&cluster, 4, data.path());
    let refusal =
        |spec: BrokerSpec| cluster.runtime.block_on(spec.start()).err().unwrap().to_string();
    let broker = start(&cluster, spec());

    // Only the directory without the metadata log is shared.
    let mut second = spec();
    second.metadata_log_dir = format_directory(data.path().join("other"), 4);
    second.log_dirs.remove(0);
    assert!(refusal(second).contains("another process uses this directory"));
    assert!(refusal(spec()).contains("another process uses this directory"));
    let address = broker.address().unwrap();
    cluster.runtime.block_on(broker.shutdown()).unwrap();
    TcpListener::bind(address).unwrap();

    let mut foreign = spec();
    foreign.log_dirs.push(format_directory(data.path().join("foreign"), 5));
    assert!(refusal(foreign).contains("node.id"));
    let mut missing = spec();
    missing.log_dirs.push(data.path().join("not-mounted"));
    assert!(refusal(missing).contains("not-mounted"));
    assert!(refusal(worker_spec(&cluster, 4, data.path())).contains("needs a storage"));
    assert!(spec().log_dirs.iter().all(|path| path.join(FILE_NAME).exists()));
}

#[test]
fn a_start_that_gives_up_on_the_controllers_keeps_the_last_stop_clean() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, controller) = start_controller();
    let spec = || broker_spec(&cluster, 4, data.path());
    cluster.runtime.block_on(start(&cluster, spec()).shutdown()).unwrap();
    controller.crash();

    let starting = async { tokio::time::timeout(Duration::from_millis(300), spec().start()).await };
    assert!(cluster.runtime.block_on(starting).is_err());
    assert!(spec().log_dirs.iter().all(|path| path.join(FILE_NAME).exists()));
}

#[test]
fn a_directory_that_cannot_be_read_stays_offline() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, _controller) = start_controller();
    let mut spec = broker_spec(&cluster, 4, data.path());
    let broken = data.path().join("broken");
    std::fs::create_dir_all(broken.join("meta.properties")).unwrap();
    spec.log_dirs.push(broken);
    let broker = start(&cluster, spec);
    assert_eq!(broker.metadata().image.broker(NodeId(4)).unwrap().directories.len(), 2);
}

#[test]
fn a_broker_shares_its_id_and_its_directory_with_a_controller() {
    let data = tempfile::tempdir().unwrap();
    let cluster = TcpQuorum::new(0);
    let path = format_directory(data.path().join("combined"), 1);
    let mut port = None;
    for topic in ["before", "after"] {
        let socket = port
            .map_or_else(bind_free_port, |port| TcpListener::bind(("127.0.0.1", port)).unwrap());
        let own = Endpoint {
            port: *port.insert(socket.local_addr().unwrap().port()),
            ..endpoint("CONTROLLER")
        };
        let mut controller =
            ControllerSpec::formatted(NodeId(1), CLUSTER_ID, path.clone(), own.clone());
        let kraft_versions = VersionRange { min: 0, max: 1 };
        let voter = Voter { directory: None, endpoints: vec![own], kraft_versions };
        controller.static_voters = Some([(NodeId(1), voter)].into_iter().collect());

        let storage = TestStorage::default();
        let spec = BrokerSpec::formatted(NodeId(1), CLUSTER_ID, path.clone(), Vec::new())
            .with_listener(endpoint("PLAINTEXT"), bind_free_port())
            .with_storage(storage.clone())
            .with_controller(controller.with_socket(socket))
            .with_heartbeat_interval(Duration::from_millis(50));
        let broker = start(&cluster, spec);
        assert_eq!(create_topic(&client_of(&broker), topic, &[1]), ErrorCode::None);
        assert!(eventually(|| storage.is_leader("before") && storage.is_leader(topic)));
        cluster.runtime.block_on(broker.shutdown()).unwrap();
        assert!(path.join(FILE_NAME).exists());
    }
}

#[test]
fn heartbeats_do_not_need_the_runtime_of_the_caller() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, controller) = start_controller();
    let heartbeats = || -> u64 {
        let metrics = cluster.runtime.block_on(controller.metrics().read()).unwrap();
        let requests = metrics.node.requests.into_iter();
        requests.filter(|it| it.api == ApiKey::BrokerHeartbeat).map(|it| it.count).sum()
    };

    // Outside of `block_on` it runs no task, as if a handler had blocked it.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let _broker = runtime.block_on(broker_spec(&cluster, 4, data.path()).start()).unwrap();
    let before = heartbeats();
    assert!(eventually(|| heartbeats() > before + 5));
}

#[test]
fn a_cancelled_shutdown_ends_the_node_and_a_blocked_storage_keeps_its_only_directory() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, _controller) = start_controller();
    let spec = || {
        let mut spec = broker_spec(&cluster, 4, data.path());
        spec.log_dirs.truncate(1);
        spec
    };
    let storage = TestStorage::default();
    let broker = start(&cluster, spec().with_storage(storage.clone()));
    let metrics = broker.metrics().clone();
    let gate = storage.gate.lock();
    assert_eq!(create_topic(&client_of(&broker), "orders", &[4]), ErrorCode::None);
    assert!(eventually(|| storage.is_assigning.load(Ordering::Acquire)));

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let stopping =
        async { tokio::time::timeout(Duration::from_millis(100), broker.shutdown()).await };
    assert!(runtime.block_on(stopping).is_err());
    drop(runtime);
    assert!(eventually(|| cluster.runtime.block_on(metrics.read()).is_none()));

    let retry = async { tokio::time::timeout(TIMEOUT, spec().start()).await };
    let refusal = cluster.runtime.block_on(retry).unwrap().err().unwrap().to_string();
    assert!(refusal.contains("another process uses this directory"), "{refusal}");

    drop(gate);
    let directory = spec().metadata_log_dir;
    assert!(eventually(|| OsVfs.lock(&directory.join(".lock")).is_ok()));
    assert!(storage.closed.lock().is_empty() && !directory.join(FILE_NAME).exists());
}

#[test]
fn a_directory_that_cannot_be_locked_stays_offline() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, _controller) = start_controller();
    let spec = broker_spec(&cluster, 4, data.path());
    let lock = spec.log_dirs[1].join(".lock");
    let _ = std::fs::remove_file(&lock);
    std::fs::create_dir(lock).unwrap();
    let broker = start(&cluster, spec);
    assert_eq!(broker.metadata().image.broker(NodeId(4)).unwrap().directories.len(), 1);
}
