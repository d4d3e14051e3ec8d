//! Controllers and brokers that start with empty directories.

use quorate::ControllerSpec;
use quorate::runtime::StartError;
use quorate::storage::MetaProperties;
use quorate::storage::vfs::OsVfs;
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
) -> JoinHandle<Result<RunningNode, StartError>> {
    let spec = ControllerSpec::from_addresses(NodeId(id), log_dir(parent, id), addresses).unwrap();
    runtime.spawn(spec.found_or_join())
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
    let mut spec = BrokerSpec::from_addresses(NodeId(id), directory, addresses).unwrap();
    spec.heartbeat_interval = Duration::from_millis(50);
    runtime.spawn(spec.storage(TestStorage::default()).start())
}

fn cluster_id(directory: &Path) -> String {
    MetaProperties::read(&OsVfs, directory).unwrap().cluster_id.unwrap()
}

#[test]
fn empty_controllers_found_one_cluster_which_brokers_and_emptied_controllers_join() {
    let (runtime, addresses) = (Runtime::new().unwrap(), free_addresses());
    let data = tempfile::tempdir().unwrap();
    let (parent, worker_dir) = (data.path(), data.path().join("worker"));

    // The broker comes first, and has the id of a controller.
    let worker = start_worker(&runtime, &addresses, 1, &worker_dir);
    let starting = [1, 2, 3].map(|id| start(&runtime, &addresses, id, parent));
    let [first, _second, _third] = starting.map(|it| wait_for_start(&runtime, it).unwrap());
    let _worker = wait_for_start(&runtime, worker).unwrap();
    let founded = cluster_id(&worker_dir);
    assert!([1, 2, 3].iter().all(|id| cluster_id(&log_dir(parent, *id)) == founded));

    // The controller that has founded the cluster loses its disk.
    first.crash();
    std::fs::remove_dir_all(log_dir(parent, 1)).unwrap();
    let first = wait_for_start(&runtime, start(&runtime, &addresses, 1, parent)).unwrap();
    assert_eq!(cluster_id(&log_dir(parent, 1)), founded);
    let knows_worker = |node: &RunningNode| {
        node.published().get().is_some_and(|it| it.image.broker(NodeId(1)).is_some())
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
        ControllerSpec::from_addresses(NodeId(id), "unused", addresses).unwrap_err().to_string()
    };
    assert!(error(3, "a:1,b:1").contains("those of controllers 1 to 2"));
    assert!(error(1, "a:1,a:1").contains("the same address"));

    let (runtime, addresses) = (Runtime::new().unwrap(), free_addresses());
    let data = tempfile::tempdir().unwrap();
    let alone = addresses.split(',').next().unwrap();
    let refused = wait_for_start(&runtime, start(&runtime, alone, 1, data.path()));
    assert!(refused.err().unwrap().to_string().contains("two or more controllers"));
    assert!(!log_dir(data.path(), 1).exists());

    format_directory(log_dir(data.path(), 2), 2);
    let refused = wait_for_start(&runtime, start(&runtime, &addresses, 2, data.path()));
    assert!(refused.err().unwrap().to_string().contains("Use an empty directory"));
}
