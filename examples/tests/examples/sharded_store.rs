//! The sharded store: its manager in memory, its workers in the simulator, and its commands as
//! processes.
#![allow(clippy::disallowed_methods)] // The test waits.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate::NodeId;
use quorate::client::Client;
use quorate::controller::manager::ManagerHarness;
use quorate::controller::{ControllerConfig, Plugins};
use quorate::protocol::messages::DescribeQuorumRequest;
use quorate::protocol::messages::describe_quorum::RequestTopicData;
use quorate::shards::{ShardError, ShardPhase};
use quorate::types::TopicId;
use quorate_examples::sharded_store::{Catalog, Request, Storage, Store, StoreOptions};
use quorate_sim::RunOptions;
use quorate_sim::kafka::shards::{ShardWorkload, SimulatedWorker, WorkerContext, run};
use quorate_test_support::PortRange;
use tempfile::TempDir;
use tokio::time::sleep;

const TIMEOUT: Duration = Duration::from_secs(60);
const SESSION: Duration = Duration::from_secs(3);
const SHARDS: usize = 6;
const STORAGE_DELAY: Duration = Duration::from_millis(10);

#[test]
fn a_shard_moves_and_then_outlives_its_worker() {
    let mut cluster = ManagerHarness::new(Catalog, 0);
    cluster.add_worker(NodeId(1), &[]);
    cluster.call_with_retry(&Request::Create { name: "users".into(), shards: 4 }).unwrap();
    cluster.run_workers();

    cluster.add_worker(NodeId(2), &[]);
    let request = Request::Move { name: "users".into(), shard: 0, address: "worker-2".into() };
    cluster.call_with_retry(&request).unwrap();
    cluster.run_workers();
    assert_eq!(
        cluster.image().shard_phase("users", 0),
        Some(ShardPhase::Open { owner: NodeId(2) })
    );

    cluster.fence_broker(NodeId(2));
    cluster.run_workers();
    assert_eq!(
        cluster.image().shard_phase("users", 0),
        Some(ShardPhase::Open { owner: NodeId(1) })
    );
}

#[test]
fn a_store_is_removed_with_its_entry_after_its_workers_have_deleted_it() {
    let mut cluster = ManagerHarness::new(Catalog, 0);
    cluster.add_worker(NodeId(1), &[]);
    cluster.call(&Request::Create { name: "users".into(), shards: 4 }).unwrap();
    cluster.run_workers();

    let topic = cluster.image().topics().by_name("users").unwrap().id();
    cluster.call(&Request::Delete { topic, force: false }).unwrap();
    cluster.advance_time(Duration::from_secs(1));
    assert!(cluster.call(&Request::Create { name: "users".into(), shards: 4 }).is_err());

    cluster.run_workers();
    cluster.advance_time(Duration::from_secs(1));
    assert!(
        cluster.image().topics().is_empty()
            && cluster.image().tables().iter().all(|(key, _)| &*key.table == "quorate:calls")
    );

    // A late retry of the deletion spares the next store of that name.
    cluster.call(&Request::Create { name: "users".into(), shards: 4 }).unwrap();
    cluster.call(&Request::Delete { topic, force: false }).unwrap();
    assert_eq!(cluster.image().topics_being_deleted().count(), 0);
}

/// The shared files, and what the clients know.
#[derive(Default)]
struct Shared {
    files: Mutex<BTreeMap<String, Vec<u8>>>,
    /// The last key of each shard whose write was acknowledged. Each write has a new key.
    last_keys: Mutex<BTreeMap<(TopicId, i32), String>>,
}

/// A worker can be paused or killed before and after each operation takes effect.
impl Storage for Shared {
    async fn append(&self, file: &str, bytes: Vec<u8>) -> io::Result<()> {
        sleep(STORAGE_DELAY).await;
        self.files.lock().entry(file.to_owned()).or_default().extend(bytes);
        sleep(STORAGE_DELAY).await;
        Ok(())
    }

    async fn read(&self, file: &str, from: usize) -> io::Result<Vec<u8>> {
        let bytes = self.files.lock().get(file).map(|it| it.get(from..).unwrap_or(&[]).to_vec());
        sleep(STORAGE_DELAY).await;
        bytes.ok_or(io::ErrorKind::NotFound.into())
    }

    async fn exists(&self, file: &str) -> io::Result<bool> {
        let exists = self.files.lock().contains_key(file);
        sleep(STORAGE_DELAY).await;
        Ok(exists)
    }

    async fn remove(&self, file: &str) -> io::Result<()> {
        self.files.lock().remove(file);
        Ok(())
    }
}

#[derive(Default)]
struct Workload(Arc<Shared>);

impl ShardWorkload for Workload {
    type Owner = Store<Shared>;

    fn new_owner(&self, context: WorkerContext) -> Store<Shared> {
        tokio::spawn(async move {
            // It can fail, and the next worker tries again.
            let request = Request::Create { name: "users".into(), shards: 3 };
            let _ = context.call_manager::<Catalog>(&request).await;
        });
        Store::new(self.0.clone(), StoreOptions::default())
    }

    async fn request(
        &self,
        worker: &SimulatedWorker<Self::Owner>,
        topic: &str,
        index: i32,
    ) -> Result<(), ShardError> {
        let shard = worker.unconfirmed_shard(topic, index)?;
        let topic_id = worker.context().image().topics().by_name(topic).map(|it| it.id());
        let id = (topic_id.ok_or("an open shard has no topic")?, index);

        let last_key = self.0.last_keys.lock().get(&id).cloned();
        if let Some(key) = last_key {
            let response = worker.owner().get(&shard, &key).await;
            assert_ne!(response, "NONE", "an acknowledged write is missing");
        }

        let key = worker.context().rng().uuid().to_string();
        // After an error the outcome is unknown.
        if worker.owner().put(&shard, &key, "value").await.is_ok_and(|response| response == "OK") {
            self.0.last_keys.lock().insert(id, key);
        }
        Ok(())
    }

    fn controller_config(&self) -> ControllerConfig {
        ControllerConfig::new(Plugins::default().with_manager(Catalog))
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_every_read_sees_the_acknowledged_writes_under_faults() {
    for seed in 0..3 {
        let mut options = RunOptions::default();
        options.has_liveness_phase = seed == 0;
        options.reuses_topic_names = true;
        let report = run(seed, options, Workload::default());
        assert!(report.violation.is_none() && report.stats.requests > 0, "{report}");
    }
}

/// A process, which is killed when this is dropped.
struct Process {
    child: Child,
    stdout: PathBuf,
}

impl Process {
    fn signal(&self, name: &str) {
        let script = format!("kill -{name} {}", self.child.id());
        assert!(Command::new("sh").arg("-c").arg(script).status().unwrap().success());
    }

    fn count_lines(&self, start: &str) -> usize {
        fs::read_to_string(&self.stdout).unwrap().lines().filter(|it| it.starts_with(start)).count()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = fs::read_to_string(self.stdout.with_extension("log"));
            eprintln!("{}", log.unwrap_or_default());
        }
    }
}

struct StoreDeployment {
    directory: TempDir,
    ports: PortRange,
}

impl StoreDeployment {
    /// The first three are those of the controllers.
    fn address(&self, number: u16) -> String {
        self.ports.address(number)
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(crate::common::program("sharded_store"));
        command.current_dir(self.directory.path()).args(args);
        command.args(["--controllers", &[0, 1, 2].map(|it| self.address(it)).join(",")]);
        command
    }

    fn start(&self, args: &[&str]) -> Process {
        let stdout = self.directory.path().join(args[1].replace(['.', ':'], "-"));
        let log = File::create(stdout.with_extension("log")).unwrap();
        let child = self.command(args).stdout(File::create(&stdout).unwrap()).stderr(log).spawn();
        Process { child: child.unwrap(), stdout }
    }

    /// The names of their directories begin with `disks`.
    fn start_controllers(&self, disks: &str, options: &[&str]) -> [Process; 3] {
        let session = format!("--session-seconds={}", SESSION.as_secs());
        ["1", "2", "3"].map(|id| {
            let directory = format!("{disks}{id}");
            self.start(&[&["controller", id, &directory, &session], options].concat())
        })
    }

    fn run(&self, args: &[&str]) -> String {
        let output = self.command(args).output().unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{args:?}: {log}");
        assert!(!log.contains("no longer follow"), "{args:?} has reported its own end: {log}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Waits until `users` has that many open shards. Returns how a request names the first one.
    fn first_shard(&self, count: usize) -> String {
        let mut routes = String::new();
        wait_until("the shards are open", || {
            routes = self.run(&["routes"]);
            routes.lines().count() == count
        });
        routes.split(' ').nth(1).unwrap().to_owned()
    }

    fn wait_until_all_are_on(&self, address: &str) {
        wait_until("one worker has all shards", || {
            self.run(&["routes"]).lines().filter(|line| line.ends_with(address)).count() == SHARDS
        });
    }
}

fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "timed out before {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn send(socket: &mut TcpStream, line: &str) {
    socket.write_all(format!("{line}\n").as_bytes()).unwrap();
}

fn receive(socket: &TcpStream) -> String {
    BufReader::new(socket).lines().next().unwrap().unwrap()
}

#[test]
fn values_outlive_a_worker_that_leaves_and_a_frozen_one_serves_no_stale_value() {
    let site = StoreDeployment { directory: TempDir::new().unwrap(), ports: PortRange::reserve(6) };
    let _controllers = site.start_controllers("c", &["--bootstrap"]);
    let [a, b, c] = [3, 4, 5].map(|number| site.address(number));

    let mut first = site.start(&["worker", &a, "shared"]);
    site.run(&["create", "users", &SHARDS.to_string()]);
    let values = BTreeMap::from([("alice", "a value with spaces"), ("bob", "2")]);
    for (key, value) in &values {
        assert_eq!(site.run(&["put", "users", key, value]), "OK");
    }
    site.wait_until_all_are_on(&a);

    // A clean stop.
    let second = site.start(&["worker", &b, "shared"]);
    first.signal("TERM");
    wait_until("the worker has left", || first.child.try_wait().unwrap().is_some());
    assert!(first.child.wait().unwrap().success());
    assert_eq!(first.count_lines("closed users"), first.count_lines("opened users"));
    site.wait_until_all_are_on(&b);
    for (key, value) in &values {
        assert_eq!(site.run(&["get", "users", key]), format!("VALUE {value}"));
    }

    // A pause beyond the lease.
    let shard = site.first_shard(SHARDS);
    let mut reader = TcpStream::connect(&b).unwrap();
    let mut writer = TcpStream::connect(&b).unwrap();
    send(&mut writer, &format!("PUT users {shard} k old"));
    assert_eq!(receive(&writer), "OK");
    second.signal("STOP");
    let third = site.start(&["worker", &c, "shared"]);
    site.wait_until_all_are_on(&c);

    let mut owner = TcpStream::connect(&c).unwrap();
    send(&mut owner, &format!("PUT users {shard} k new"));
    assert_eq!(receive(&owner), "OK");
    send(&mut reader, &format!("GET users {shard} k"));
    send(&mut writer, &format!("PUT users {shard} k late"));
    second.signal("CONT");
    assert_eq!([receive(&reader), receive(&writer)], ["NOT_OWNER"; 2]);

    // It gets shards again.
    let count_on_b = || site.run(&["routes"]).lines().filter(|line| line.ends_with(&b)).count();
    wait_until("the balancer has filled it", || count_on_b() == SHARDS / 2);

    // The balancer would undo a move that leaves the workers uneven, unless the other one leaves.
    wait_until("the move is accepted", || {
        site.command(&["move", "users", "0", &b]).output().unwrap().status.success()
    });
    third.signal("TERM");
    site.wait_until_all_are_on(&b);
    send(&mut reader, &format!("GET users {shard} k"));
    assert_eq!(receive(&reader), "VALUE new");

    // A deletion leaves only tombstones.
    site.run(&["delete", "users"]);
    let shared = site.directory.path().join("shared");
    wait_until("the files are gone", || {
        files_in(&shared).iter().all(|file| file.to_string_lossy().ends_with(".deleted"))
    });
    assert_eq!(files_in(&shared).len(), SHARDS);
}

/// The files of the shards.
fn files_in(directory: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|file| !file.ends_with("storage-id")).collect()
}

#[test]
fn without_controllers_a_worker_serves_only_while_the_file_shows_its_fence() {
    let site = StoreDeployment { directory: TempDir::new().unwrap(), ports: PortRange::reserve(6) };
    let controllers = site.start_controllers("c", &["--bootstrap"]);
    let _worker = site.start(&["worker", &site.address(3), "shared"]);
    site.run(&["create", "users", "5"]);
    let first = site.first_shard(5);

    let mut socket = TcpStream::connect(site.address(3)).unwrap();
    let mut ask = |verb: &str, index: usize, rest: &str| {
        send(&mut socket, &format!("{verb} users {index}{} {rest}", &first[1..]));
        receive(&socket)
    };

    drop(controllers);
    std::thread::sleep(SESSION);
    for index in 0..5 {
        assert_eq!([ask("PUT", index, "k v"), ask("GET", index, "k")], ["OK", "VALUE v"]);
    }

    // A successor, a lost file, a shortened one, and a deleted one that late appends have filled
    // again.
    let mut files = files_in(&site.directory.path().join("shared"));
    files.retain(|file| file.extension().is_none());
    files.sort();
    let fence = "\n{\"epoch\":99,\"key_and_value\":null}\n";
    File::options().append(true).open(&files[0]).unwrap().write_all(fence.as_bytes()).unwrap();
    fs::remove_file(&files[1]).unwrap();
    fs::write(&files[2], "\n").unwrap();
    fs::write(format!("{}.deleted", files[3].display()), fence).unwrap();

    for index in 0..4 {
        let responses =
            [ask("GET", index, "other"), ask("PUT", index, "k w"), ask("GET", index, "k")];
        assert_eq!(responses, ["NOT_OWNER"; 3], "shard {index}");
    }
    assert!(!files[1].exists());
    assert_eq!(ask("GET", 4, "k"), "VALUE v");
}

#[test]
fn one_controller_is_bootstrapped_only_on_request_and_grows_to_three() {
    let site = StoreDeployment { directory: TempDir::new().unwrap(), ports: PortRange::reserve(6) };
    let alone = |args: &[&str]| {
        let mut command = Command::new(crate::common::program("sharded_store"));
        command.current_dir(site.directory.path()).args(args);
        command.args(["--controllers", &site.address(0)]);
        command
    };

    let refused = alone(&["controller", "1", "c1"]).output().unwrap();
    let message = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && message.contains("tandalone"), "{message}");

    for options in [&["--standalone"][..], &[]] {
        let stdout = site.directory.path().join("alone");
        let log = File::create(stdout.with_extension("log")).unwrap();
        let child = alone(&["controller", "1", "c1"]).args(options).stderr(log).spawn().unwrap();
        let _controller = Process { child, stdout };
        let name = if options.is_empty() { "orders" } else { "users" };
        let created = alone(&["create", name, "1"]).output().unwrap();
        assert!(created.status.success(), "{created:?}");
    }

    let _controllers = site.start_controllers("c", &[]);
    let _worker = site.start(&["worker", &site.address(3), "shared"]);
    site.first_shard(2);

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let addresses = [0, 1, 2].map(|it| site.address(it)).join(",");
    let client = Client::connect_lazily(&addresses, Default::default()).unwrap();
    let topic = RequestTopicData {
        topic_name: "__cluster_metadata".into(),
        partitions: vec![Default::default()],
        ..Default::default()
    };
    let request = DescribeQuorumRequest { topics: vec![topic], ..Default::default() };
    wait_until("there are three voters", || {
        let response = runtime.block_on(client.send_to_controller(&request));
        let mut partitions =
            response.iter().flat_map(|it| &it.topics).flat_map(|it| &it.partitions);
        partitions.any(|it| it.current_voters.len() == 3)
    });
}

#[test]
fn a_write_with_the_route_of_a_deleted_store_is_refused() {
    let site = StoreDeployment { directory: TempDir::new().unwrap(), ports: PortRange::reserve(6) };
    let _controllers = site.start_controllers("c", &["--bootstrap"]);
    let _worker = site.start(&["worker", &site.address(3), "shared"]);
    site.run(&["create", "users", "2"]);
    let old = site.first_shard(2);

    site.run(&["delete", "users"]);
    wait_until("the store is created again", || {
        site.command(&["create", "users", "3"]).output().unwrap().status.success()
    });
    let new = site.first_shard(3);

    let mut socket = TcpStream::connect(site.address(3)).unwrap();
    for (shard, response) in [(old, "NOT_OWNER"), (new, "OK")] {
        send(&mut socket, &format!("PUT users {shard} k v"));
        assert_eq!(receive(&socket), response);
    }
}

#[test]
fn a_mistyped_directory_or_a_lost_file_is_not_taken_for_a_new_shard() {
    let site = StoreDeployment { directory: TempDir::new().unwrap(), ports: PortRange::reserve(6) };
    let _controllers = site.start_controllers("c", &["--bootstrap"]);
    let first = site.start(&["worker", &site.address(3), "shared"]);
    site.run(&["create", "users", "1"]);
    site.run(&["put", "users", "alice", "42"]);
    drop(first);

    for file in files_in(&site.directory.path().join("shared")) {
        fs::remove_file(file).unwrap();
    }

    let mut copy = Command::new("cp");
    assert!(
        copy.args(["-R", "shared", "copy"])
            .current_dir(&site.directory)
            .status()
            .unwrap()
            .success()
    );

    for (directory, cause) in
        [("copy", "check the directory"), ("typo", "check the directory"), ("shared", "is missing")]
    {
        let worker = site.start(&["worker", &site.address(4), directory]);
        wait_until(cause, || {
            assert_eq!(worker.count_lines("opened"), 0, "{directory}");
            fs::read_to_string(worker.stdout.with_extension("log")).unwrap().contains(cause)
        });
    }
}

#[test]
fn a_worker_listens_beyond_loopback_only_with_open_access() {
    let site = StoreDeployment { directory: TempDir::new().unwrap(), ports: PortRange::reserve(6) };
    let _controllers = site.start_controllers("disks", &["--bootstrap"]);

    let worker = site.start(&["worker", "0.0.0.0:0", "shared"]);
    wait_until("the refusal", || {
        fs::read_to_string(worker.stdout.with_extension("log")).unwrap().contains("--open-access")
    });
}

#[test]
fn controllers_that_lack_a_store_adopt_it_above_its_fences_unless_it_was_deleted() {
    let site = StoreDeployment { directory: TempDir::new().unwrap(), ports: PortRange::reserve(6) };
    let start = |disks: &str| {
        let controllers = site.start_controllers(disks, &["--bootstrap"]);
        (controllers, site.start(&["worker", &site.address(3), "shared"]))
    };

    let lost = start("lost");
    for name in ["users", "gone"] {
        site.run(&["create", name, "1"]);
        site.run(&["put", name, "alice", "42"]);
    }
    drop(lost);

    // One store has had many owners, and the deletion of the other was interrupted.
    let files = files_in(&site.directory.path().join("shared"));
    for file in files.iter().filter(|file| file.extension().is_none()) {
        let fence = b"\n{\"epoch\":99,\"key_and_value\":null}\n";
        File::options().append(true).open(file).unwrap().write_all(fence).unwrap();
        if file.file_name().unwrap().to_string_lossy().starts_with("gone") {
            fs::write(file.with_extension("deleted"), "").unwrap();
        }
    }

    // Without the option, empty controllers do not create a cluster.
    let waiting = site.start_controllers("new", &[]);
    let log = waiting[0].stdout.with_extension("log");
    wait_until("the advice", || fs::read_to_string(&log).unwrap().contains("restore a backup"));
    drop(waiting);

    let _new = start("new");
    wait_until("the worker has started", || TcpStream::connect(site.address(3)).is_ok());
    for args in [&["create", "users", "1"][..], &["delete", "users"]] {
        assert!(!site.command(args).output().unwrap().status.success(), "{args:?}");
    }
    assert_eq!(site.run(&["adopt", "shared"]), "adopted users");
    assert_eq!(site.run(&["adopt", "shared"]), "");
    assert_eq!(site.run(&["get", "users", "alice"]), "VALUE 42");
    assert_eq!(site.run(&["put", "users", "alice", "43"]), "OK");
}

#[test]
fn a_full_shard_refuses_to_grow_also_on_its_next_worker_and_other_shards_are_served() {
    let site = StoreDeployment { directory: TempDir::new().unwrap(), ports: PortRange::reserve(6) };
    let _controllers = site.start_controllers("c", &["--bootstrap"]);
    site.run(&["create", "users", &SHARDS.to_string()]);

    // Two such values fit into a shard. With the overwritten ones, the file is read in several
    // parts.
    let value = "x".repeat(100_000);
    for (number, keys) in [(3, &["a", "a", "a", "b"][..]), (4, &[])] {
        let address = site.address(number);
        let _worker =
            site.start(&["worker", &address, "shared", "--max-shards=8", "--memory-mib=2"]);
        site.wait_until_all_are_on(&address);

        let first = site.first_shard(SHARDS);
        let mut socket = TcpStream::connect(address).unwrap();
        let mut request = |verb: &str, index: usize, key: &str, value: &str| {
            send(&mut socket, &format!("{verb} users {index}{} {key} {value}", &first[1..]));
            receive(&socket)
        };

        for key in keys {
            assert_eq!(request("PUT", 0, key, &value), "OK");
        }
        assert!(request("PUT", 0, "c", &value).starts_with("ERROR the shard is full"));
        assert!(request("GET", 0, "b", "").ends_with(&value));
        assert_eq!(request("PUT", 1, "c", &value), "OK");
    }
}
