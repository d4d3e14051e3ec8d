//! The blob store in real processes, while clients write.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate::metadata::{Partition, PartitionId};
use quorate::routing::{Retry, RouteError, Routes};
use quorate::storage::vfs::{OsVfs, Vfs};
use quorate::store::{Entry, Freshness, StoreError, WriteIds};
use quorate::types::{NodeId, Offset};
use quorate_test_support::PortRange;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use self::store::client::Client;
use self::store::protocol::{MAX_BLOB_BYTES, Request, Response};
use crate::common::{ChildGuard, TIMEOUT, program, signal};

#[allow(dead_code, reason = "only its tests and its client run here")]
#[path = "../../blob_store/main.rs"]
pub(crate) mod store;

mod backups;
mod damage;
mod full_disks;
pub(crate) mod linearizability;
mod outages;
mod retention;

/// The only data node without an SSD, unless the nodes have racks.
const HDD: i32 = 15;

/// A node with an SSD that joins the nodes 11 to 14.
const FIFTH: i32 = 16;

/// The data nodes have the ids 11 to 17.
const NODE_COUNT: u16 = 7;

type Acknowledged = Arc<Mutex<Vec<(PartitionId, Offset, Bytes)>>>;

/// The controllers 1 to 3, and data nodes from 11 on.
struct Processes {
    directory: tempfile::TempDir,
    controllers: String,
    node_ports: PortRange,
    running: BTreeMap<i32, ChildGuard>,
    /// Whether each sync of a data node takes 5 ms, and is listed in a file.
    has_slow_syncs: bool,
    /// The limit of open files of each data node.
    max_open_files: Option<u32>,
    /// The bytes that each data node may use, or `u64::MAX` for its whole disk.
    capacity: u64,
    /// The process in whose namespaces each data node runs, if it has a file system of its own.
    mounts: BTreeMap<i32, ChildGuard>,
    /// The nodes among those whose measurements take about four seconds.
    slowly_measured: Vec<i32>,
    racks: BTreeMap<i32, &'static str>,
    /// Further options for the next data nodes that start.
    node_options: Vec<String>,
    /// The program of the next processes that start.
    program: PathBuf,
}

impl Processes {
    fn new() -> Processes {
        let controller_ports = PortRange::reserve(3);
        Processes {
            directory: tempfile::tempdir().unwrap(),
            controllers: [0, 1, 2].map(|index| controller_ports.address(index)).join(","),
            node_ports: PortRange::reserve(NODE_COUNT),
            running: BTreeMap::new(),
            has_slow_syncs: false,
            max_open_files: None,
            capacity: 1 << 30,
            mounts: BTreeMap::new(),
            slowly_measured: Vec::new(),
            racks: BTreeMap::new(),
            node_options: Vec::new(),
            program: program("blob_store"),
        }
    }

    fn path(&self, id: i32) -> PathBuf {
        self.directory.path().join(id.to_string())
    }

    /// The address at which a data node serves clients.
    fn address(&self, id: i32) -> String {
        self.node_ports.address(id as u16 - 11)
    }

    fn output(&self, id: i32) -> String {
        fs::read_to_string(self.path(id).with_extension("log")).unwrap()
    }

    fn start(&mut self, id: i32) {
        let role = if id <= 3 { "controller" } else { "node" };
        let mut command = Command::new(&self.program);
        if self.has_slow_syncs && role == "node" {
            command = Command::new("strace");
            command.args(["-Dfy", "--seccomp-bpf", "--trace=fsync,fdatasync"]);
            command.args(["--inject=fsync,fdatasync:delay_exit=5000", "-o"]);
            command.arg(self.path(id).with_extension("syncs")).arg(program("blob_store"));
        }
        if let Some(limit) = self.max_open_files.filter(|_| role == "node") {
            command = Command::new("sh");
            command.args(["-c", &format!("ulimit -n {limit} && exec \"$@\""), "sh"]);
            command.arg(program("blob_store"));
        }
        if let Some(mount) = self.mounts.get(&id) {
            command = Command::new("nsenter");
            command.args(["--user", "--mount", "--preserve-credentials", "--target"]);
            command.arg(mount.0.id().to_string());
            if self.slowly_measured.contains(&id) {
                command.args([
                    "strace",
                    "-Df",
                    "--seccomp-bpf",
                    "--trace=statfs",
                    "--output=/dev/null",
                ]);
                command.arg("--inject=statfs:delay_exit=1s");
            }
            command.arg(program("blob_store"));
        }
        command
            .args(["--controllers", &self.controllers, role, &id.to_string()])
            .arg(self.path(id));
        if role == "node" {
            command.arg(self.address(id));
            command.arg(if id == HDD && self.racks.is_empty() { "hdd" } else { "ssd" });
            command.args(self.racks.get(&id).into_iter().flat_map(|rack| ["--rack", rack]));
            command.args(&self.node_options);
            if self.capacity < u64::MAX {
                command.args(["--capacity", &self.capacity.to_string()]);
            }
        }

        let log =
            File::options().create(true).append(true).open(self.path(id).with_extension("log"));
        self.running.insert(id, ChildGuard(command.stderr(log.unwrap()).spawn().unwrap()));
    }

    fn signal(&self, id: i32, name: &str) {
        signal(self.running[&id].0.id(), name);
    }

    fn stop(&mut self, id: i32) {
        self.signal(id, "TERM");
        assert!(self.running.remove(&id).unwrap().0.wait().unwrap().success());
    }

    /// Runs a command, in which `@` stands for the controllers, and returns what it prints.
    fn run(&self, arguments: &str) -> String {
        self.run_with_exit_code(arguments, 0)
    }

    fn run_with_exit_code(&self, arguments: &str, code: i32) -> String {
        let arguments = arguments.replace('@', &self.controllers);
        let mut command = Command::new(program("blob_store"));
        let output = command.args(arguments.split_whitespace()).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{arguments}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn used_percent(&self, id: i32) -> u32 {
        OsVfs.space_within(&self.path(id), Some(self.capacity)).unwrap().unwrap().used_percent()
    }

    fn assert_all_run(&mut self) {
        for (id, child) in &mut self.running {
            assert_eq!(child.0.try_wait().unwrap(), None, "node {id} has stopped");
        }
    }

    /// The files of a replica whose names end with `suffix`, in the order of their numbers.
    fn files(&self, node: i32, id: PartitionId, suffix: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.path(node)).unwrap();
        let mut names: Vec<_> = entries
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .filter(|name| name.starts_with(&format!("{id}.")) && name.ends_with(suffix))
            .collect();
        names.sort_by_key(|name| (name.len(), name.clone()));
        names.iter().map(|name| self.path(node).join(name)).collect()
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.directory.disable_cleanup(true);
            eprintln!("the logs of the processes are in {}", self.directory.path().display());
        }
    }
}

struct Clients {
    routes: Routes,
    acknowledged: Acknowledged,
    writers: JoinSet<()>,
    /// The pause of each writer after a put.
    pause: Duration,
}

impl Clients {
    async fn new(processes: &Processes) -> Clients {
        let routes =
            timeout(TIMEOUT, Routes::follow(&processes.controllers)).await.unwrap().unwrap();
        let pause = Duration::ZERO;
        Clients { routes, acknowledged: Arc::default(), writers: JoinSet::new(), pause }
    }

    fn client(&self) -> Client {
        Client::new(self.routes.clone())
    }

    /// Stores a blob in the first partition of the topic `t`.
    async fn put(&self, blob: impl Into<Bytes>) -> Offset {
        self.put_in(0, blob).await
    }

    async fn put_in(&self, partition: u64, blob: impl Into<Bytes>) -> Offset {
        let mut client = self.client();
        let put = client.put("t", partition, blob.into());
        timeout(TIMEOUT, put).await.expect("a put has timed out").unwrap().offset
    }

    async fn get(&self, bucket: &str, partition: u64, offset: Offset) -> anyhow::Result<Bytes> {
        let client = self.client();
        timeout(TIMEOUT, client.get(bucket, partition, offset)).await.expect("a get has timed out")
    }

    /// All blobs that one node serves with this freshness, from an offset on.
    async fn read(
        &self,
        address: &str,
        partition: PartitionId,
        freshness: Freshness,
        mut from: Offset,
    ) -> anyhow::Result<Vec<Entry>> {
        let client = self.client();
        let mut all = Vec::new();
        loop {
            let request = Request::Read { partition, freshness, from, max_bytes: usize::MAX };
            let entries = match timeout(TIMEOUT, client.call_node(address, &request)).await?? {
                Response::Blobs(entries) => entries,
                Response::Refused(error) => return Err(error.into()),
                other => panic!("the response is {other:?}"),
            };
            let Some(last) = entries.last() else { return Ok(all) };
            from = last.offset + 1;
            all.extend(entries);
        }
    }

    /// All blobs of a partition, from whichever node leads it.
    async fn read_latest(&self, id: PartitionId) -> Vec<Entry> {
        let image = self.routes.image();
        let topic = image.topics().by_id(id.topic).unwrap();
        let read = self.routes.call(topic.name(), id.index as u64, |route| async move {
            self.read(&route.address, id, Freshness::Latest, Offset::ZERO)
                .await
                .map_err(Retry::because)
        });
        timeout(TIMEOUT, read).await.expect("no leader serves the partition").unwrap()
    }

    /// Waits until a node's own replica has exactly these blobs.
    async fn wait_for_replica(&self, address: &str, id: PartitionId, expected: &[Entry]) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let read = self.read(address, id, Freshness::Any, Offset::ZERO).await;
            if read.as_ref().is_ok_and(|entries| entries == expected) {
                return;
            }
            let count = read.map(|entries| entries.len());
            let expected = expected.len();
            assert!(Instant::now() < deadline, "{address} has {count:?} of {expected} in {id}");
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Starts a writer whose blobs all differ, and begin with `writer`.
    fn start_writer(&mut self, bucket: &'static str, partition: u64) {
        let mut client = self.client();
        let acknowledged = self.acknowledged.clone();
        let pause = self.pause;
        let writer = self.writers.len();
        self.writers.spawn(async move {
            for number in 0.. {
                let blob = Bytes::from(format!("writer {writer} {number}"));
                match client.put(bucket, partition, blob.clone()).await {
                    Ok(token) => acknowledged.lock().push((token.partition, token.offset, blob)),
                    // A test may delete the bucket, and create it again.
                    Err(error) => assert!(error.is::<RouteError>(), "{error:#}"),
                }
                if !pause.is_zero() {
                    sleep(pause).await;
                }
            }
        });
    }

    async fn stop_writers(&mut self) {
        self.writers.abort_all();
        while let Some(result) = self.writers.join_next().await {
            assert!(result.unwrap_err().is_cancelled(), "a writer has failed");
        }
    }

    fn partitions(&self) -> BTreeMap<PartitionId, Partition> {
        let image = self.routes.image();
        let of_topics = image.topics().iter().flat_map(|topic| {
            topic
                .partitions()
                .map(move |(index, state)| (PartitionId::new(topic.id(), index), state))
        });
        of_topics.collect()
    }

    fn replica_count(&self, node: i32) -> usize {
        self.routes.image().topics().replicas_on(NodeId(node)).count()
    }

    fn is_active(&self, node: i32) -> bool {
        self.routes.image().broker(NodeId(node)).is_some_and(|broker| broker.is_active())
    }

    async fn wait_for_writes(&self) {
        let before = self.acknowledged.lock().len();
        let is_written = |id: &PartitionId| {
            self.acknowledged.lock()[before..].iter().any(|write| write.0 == *id)
        };
        wait_until("each partition has a new blob", || self.partitions().keys().all(is_written))
            .await;
    }

    async fn wait_for_full_isrs(&self) {
        let is_full = |state: &Partition| state.isr.len() == 3 && state.replicas.len() == 3;
        wait_until("all ISRs are full", || self.partitions().values().all(is_full)).await;
        self.wait_for_writes().await;
    }
}

pub(crate) async fn wait_until(what: &str, is_reached: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_reached() {
        assert!(Instant::now() < deadline, "not within {TIMEOUT:?}: {what}");
        sleep(Duration::from_millis(10)).await;
    }
}

async fn start_nodes(mut processes: Processes, nodes: &[i32]) -> (Processes, Clients) {
    [1, 2, 3].iter().chain(nodes).for_each(|id| processes.start(*id));
    let clients = Clients::new(&processes).await;
    wait_until("the nodes run", || nodes.iter().all(|id| clients.is_active(*id))).await;
    (processes, clients)
}

async fn start_store(nodes: &[i32]) -> (Processes, Clients) {
    let (processes, mut clients) = start_nodes(Processes::new(), nodes).await;
    for bucket in ["photos", "drafts"] {
        processes.run(&format!("--controllers @ create {bucket}"));
        (0..4).for_each(|partition| clients.start_writer(bucket, partition));
    }
    wait_until("the buckets exist", || clients.partitions().len() == 8).await;
    clients.wait_for_writes().await;
    (processes, clients)
}

/// Each controller is hit once, so a fault also hits the active controller.
async fn kill_and_freeze(processes: &mut Processes, clients: &Clients) {
    for (controller, node, name) in [(1, 11, "KILL"), (2, 12, "STOP"), (3, 13, "KILL")] {
        processes.signal(controller, name);
        processes.signal(node, name);
        wait_until("the node is fenced", || !clients.is_active(node)).await;
        clients.wait_for_writes().await;

        // This node misses the deletion, and returns with the logs of the first bucket.
        if node == 11 {
            processes.run("--controllers @ delete drafts");
            processes.run("--controllers @ create drafts");
        }

        for id in [controller, node] {
            if name == "STOP" { processes.signal(id, "CONT") } else { processes.start(id) }
        }
        clients.wait_for_full_isrs().await;
    }
}

async fn restart_each_node(processes: &mut Processes, clients: &Clients) {
    for node in [11, 12, 13] {
        let epoch = || clients.routes.image().broker(NodeId(node)).unwrap().epoch;
        let before = epoch();
        let began = Instant::now();

        processes.stop(node);
        processes.start(node);
        wait_until("the node has registered", || epoch() > before).await;
        clients.wait_for_full_isrs().await;
        println!("the restart of node {node} took {:?}", began.elapsed());
    }
}

async fn replace_a_node(processes: &mut Processes, clients: &Clients) {
    processes.start(14);
    wait_until("the new node runs", || clients.is_active(14)).await;

    // The controller would undo the removal, so the command refuses until it no longer rebalances.
    let remove = "rebalance --remove-brokers 11 --execute --bootstrap-controller @";
    assert_eq!(processes.run_with_exit_code(remove, 1), "");
    processes.run(
        "configs --cluster --set quorate.balancer.rebalance.enable=false --bootstrap-controller @",
    );

    processes.run("rebalance --execute --bootstrap-controller @");
    wait_until("the new node has its share", || clients.replica_count(14) == 6).await;
    processes.run(remove);
    wait_until("the drained node is empty", || clients.replica_count(11) == 0).await;
    processes.stop(11);

    clients.wait_for_full_isrs().await;
    assert_eq!(clients.replica_count(HDD), 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, so CI runs it"]
async fn slow_no_blob_is_lost_or_stored_twice_in_faults_and_maintenance() {
    let (mut processes, mut clients) = start_store(&[11, 12, 13, HDD]).await;
    let position = processes.run("--controllers @ put photos hello");
    for (size, is_accepted) in [(MAX_BLOB_BYTES, true), (MAX_BLOB_BYTES + 1, false)] {
        let mut client = clients.client();
        let put = client.put("photos", 0, vec![255; size].into());
        assert_eq!(timeout(TIMEOUT, put).await.unwrap().is_ok(), is_accepted);
    }

    kill_and_freeze(&mut processes, &clients).await;
    restart_each_node(&mut processes, &clients).await;
    replace_a_node(&mut processes, &clients).await;
    clients.stop_writers().await;

    assert_eq!(processes.run(&format!("--controllers @ get photos {position}")), "hello\n");
    check_acknowledged_blobs(&processes, &clients).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, so CI runs it"]
async fn slow_the_controller_restores_the_blobs_of_a_lost_node_and_drains_another() {
    let (mut processes, mut clients) = start_store(&[11, 12, 13, 14]).await;
    assert!(clients.replica_count(11) > 0);
    processes.running.remove(&11);
    fs::remove_dir_all(processes.path(11)).unwrap();
    wait_until("the lost node has no replicas", || clients.replica_count(11) == 0).await;
    clients.wait_for_full_isrs().await;

    // The drain waits until the fifth node can take the replicas.
    processes.run("brokers drain 12 --no-wait --bootstrap-controller @");
    let health = || processes.run_with_exit_code("health --bootstrap-controller @", 1);
    wait_until("health explains the wait", || {
        health().contains(
            "8 replicas cannot leave broker 12, because the repair waits for another broker",
        )
    })
    .await;
    assert!(!health().contains("rebalance") && !health().contains("is drained"));

    processes.start(FIFTH);
    assert!(processes.run("brokers drain 12 --bootstrap-controller @").contains("may stop"));
    processes.stop(12);
    clients.wait_for_full_isrs().await;
    clients.stop_writers().await;

    assert_eq!([13, 14, FIFTH].map(|node| clients.replica_count(node)), [8; 3]);
    check_acknowledged_blobs(&processes, &clients).await;

    let logs = [1, 2, 3].map(|id| processes.output(id)).concat();
    for line in ["broker(s) 11 declared dead", "left broker(s) 11", "left broker(s) 12"] {
        assert!(logs.contains(line), "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, so CI runs it"]
async fn slow_nearly_full_nodes_survive_a_death_and_the_repair_ends_when_a_node_joins() {
    let mut processes = Processes::new();
    processes.capacity = 16_000_000;
    [1, 2, 3, 11, 12, 13, 14].into_iter().for_each(|id| processes.start(id));
    let mut clients = Clients::new(&processes).await;
    wait_until("the nodes run", || (11..=14).all(|id| clients.is_active(id))).await;

    // Writers that never pause would fill the disks.
    clients.pause = Duration::from_millis(50);

    // Each node has 12 replicas of about a megabyte.
    processes
        .run("topics create t -p 16 -r 3 --config min.insync.replicas=2 --bootstrap-controller @");
    let blob = Bytes::from(vec![7; 1_020_000]);
    let mut stored = Vec::new();
    for partition in 0..16 {
        stored.push(clients.put_in(partition, blob.clone()).await);
        clients.start_writer("t", partition);
    }
    assert!((11..=14).all(|id| processes.used_percent(id) >= 77));

    processes.running.remove(&11);
    let health = || processes.run_with_exit_code("health --bootstrap-controller @", 1);
    wait_until("the node is fenced", || !clients.is_active(11)).await;
    wait_until("the repair waits for room", || health().contains("waits for room")).await;
    clients.wait_for_writes().await;
    for (partition, offset) in (0..).zip(stored) {
        assert_eq!(clients.get("t", partition, offset).await.unwrap(), blob);
    }
    assert!(processes.run("brokers list --bootstrap-controller @ --json").contains("usedPercent"));

    processes.start(FIFTH);
    wait_until("the dead node has no replicas", || clients.replica_count(11) == 0).await;
    clients.wait_for_full_isrs().await;
    clients.stop_writers().await;

    assert!([12, 13, 14, FIFTH].into_iter().all(|id| processes.used_percent(id) < 90));
    check_acknowledged_blobs(&processes, &clients).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, so CI runs it"]
async fn slow_the_store_stays_balanced_over_its_racks_while_it_grows_and_shrinks() {
    let mut processes = Processes::new();
    processes.racks = (11..).zip(["a", "b", "c", "a", "b", "c", "a"]).collect();
    [1, 2, 3, 11, 12, 13].into_iter().for_each(|id| processes.start(id));
    let mut clients = Clients::new(&processes).await;
    wait_until("the nodes run", || (11..=13).all(|id| clients.is_active(id))).await;

    processes
        .run("topics create t -p 12 -r 3 --config min.insync.replicas=2 --bootstrap-controller @");
    (0..12).for_each(|partition| clients.start_writer("t", partition));

    (14..=16).for_each(|id| processes.start(id));
    wait_until_at_rest(&processes, &clients, [6, 6, 6, 6, 6, 6, 0]).await;

    processes.running.remove(&11);
    wait_until_at_rest(&processes, &clients, [0, 6, 6, 12, 6, 6, 0]).await;

    processes.start(17);
    wait_until_at_rest(&processes, &clients, [0, 6, 6, 6, 6, 6, 6]).await;

    for id in [12, 13] {
        processes.run(&format!("brokers drain {id} --bootstrap-controller @"));
        processes.stop(id);
    }
    wait_until_at_rest(&processes, &clients, [0, 0, 0, 6, 12, 12, 6]).await;

    clients.stop_writers().await;
    check_acknowledged_blobs(&processes, &clients).await;
}

/// Waits until the nodes from 11 on have these numbers of replicas, and each partition has one in
/// each rack. No further replica may move then.
async fn wait_until_at_rest(processes: &Processes, clients: &Clients, counts: [usize; 7]) {
    let has_counts = || (11..).zip(counts).all(|(id, count)| clients.replica_count(id) == count);
    wait_until(&format!("the nodes have {counts:?} replicas"), has_counts).await;
    clients.wait_for_full_isrs().await;

    let layout = || Vec::from_iter(clients.partitions().into_values().map(|state| state.replicas));
    let before = layout();
    for replicas in &before {
        let racks = BTreeSet::from_iter(replicas.iter().map(|node| processes.racks[&node.0]));
        assert_eq!(racks.len(), 3, "{replicas:?}");
    }

    // The controller plans once a second.
    sleep(Duration::from_secs(3)).await;
    assert_eq!(layout(), before);
}

/// Reads each partition completely from each of its replicas. All must have each acknowledged blob
/// at its offset, and no blob of a writer twice.
async fn check_acknowledged_blobs(processes: &Processes, clients: &Clients) {
    for (id, _) in clients.partitions() {
        // The last put of a stopped writer may still be in flight. This blob is committed after it.
        let image = clients.routes.image();
        let bucket = image.topics().by_id(id.topic).unwrap();
        let mut client = clients.client();
        let put = client.put(bucket.name(), id.index as u64, "the end".into());
        timeout(TIMEOUT, put).await.unwrap().unwrap();

        let entries = clients.read_latest(id).await;

        // The balancer may still move a replica, and then its receiver must have the blobs.
        let replicas = || clients.routes.image().topics().partition(id).unwrap().replicas.clone();
        let mut checked = Vec::new();
        while let Some(node) = replicas().iter().copied().find(|node| !checked.contains(node)) {
            let address = processes.address(node.0);
            let has_moved = async {
                while replicas().contains(&node) {
                    sleep(Duration::from_millis(50)).await;
                }
            };
            tokio::select! {
                () = clients.wait_for_replica(&address, id, &entries) => checked.push(node),
                () = has_moved => {}
            }
        }

        let mut offsets = BTreeMap::new();
        for entry in entries.iter().filter(|entry| entry.data.starts_with(b"writer")) {
            let earlier = offsets.insert(&entry.data, entry.offset);
            assert_eq!(earlier, None, "{entry:?} is stored twice in {id}");
        }
        for (_, offset, blob) in clients.acknowledged.lock().iter().filter(|write| write.0 == id) {
            assert_eq!(offsets.get(blob), Some(offset), "{blob:?} in {id}");
        }
    }
    println!("{} blobs were acknowledged", clients.acknowledged.lock().len());
}

/// Three data nodes with the topic `t`, whose first partition has 20 blobs.
async fn start_with_blobs(partitions: usize, min_isr: usize) -> (Processes, Clients) {
    add_nodes_and_blobs(Processes::new(), partitions, min_isr).await
}

async fn add_nodes_and_blobs(
    processes: Processes,
    partitions: usize,
    min_isr: usize,
) -> (Processes, Clients) {
    let (processes, clients) = start_nodes(processes, &[11, 12, 13]).await;
    processes.run(&format!(
        "topics create t --partitions {partitions} --replication-factor 3 \
         --config min.insync.replicas={min_isr} --config retention.bytes=1500000 \
         --bootstrap-controller @"
    ));
    wait_until("the topic exists", || !clients.partitions().is_empty()).await;
    for _ in 0..20 {
        clients.put("blob").await;
    }
    (processes, clients)
}

/// Node 13 stops last, so it is the last leader.
async fn stop_in_turn(processes: &mut Processes, clients: &Clients, signal: &str) {
    wait_until("the ISR is full", || clients.routes.image().topics().are_all_in_sync()).await;
    for node in 11..=13 {
        processes.signal(node, signal);
        processes.running.remove(&node).unwrap().0.wait().unwrap();
        wait_until("the node is fenced", || !clients.is_active(node)).await;
    }
}

async fn check_loss_of_the_last_leaders_files(
    min_isr: usize,
    signal: &str,
    has_new_disk: bool,
    order: [i32; 3],
) {
    let (mut processes, clients) = start_with_blobs(1, min_isr).await;
    let (id, _) = clients.partitions().pop_first().unwrap();
    let blobs = clients.read_latest(id).await;
    assert_eq!(blobs.len(), 20);
    stop_in_turn(&mut processes, &clients, signal).await;

    if has_new_disk {
        fs::remove_dir_all(processes.path(13)).unwrap();
    } else {
        let files = processes.files(13, id, "");
        assert!(!files.is_empty());
        files.iter().for_each(|file| fs::remove_file(file).unwrap());
    }
    for node in order {
        processes.start(node);
        wait_until("the node runs", || clients.is_active(node)).await;
    }

    // The last leader may have committed entries alone, which only its old disk has.
    if min_isr == 1 && has_new_disk {
        let health = || processes.run_with_exit_code("health --bootstrap-controller @", 1);
        wait_until("health names the disk", || health().contains("--give-up 13")).await;
        processes.run("topics elect --give-up 13 --execute --bootstrap-controller @");
    }

    wait_until("the ISR is full", || clients.partitions()[&id].isr.len() == 3).await;
    for node in order {
        clients.wait_for_replica(&processes.address(node), id, &blobs).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leader_that_returns_first_with_a_new_disk_erases_nothing() {
    check_loss_of_the_last_leaders_files(2, "KILL", true, [13, 11, 12]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, so CI runs it"]
async fn slow_a_killed_leader_that_returns_last_with_a_new_disk_erases_nothing() {
    check_loss_of_the_last_leaders_files(2, "KILL", true, [11, 12, 13]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_disk_erases_nothing_with_a_minimum_isr_of_one() {
    check_loss_of_the_last_leaders_files(1, "TERM", true, [13, 11, 12]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn files_that_are_deleted_after_a_clean_stop_are_copied_again() {
    for min_isr in [2, 1] {
        check_loss_of_the_last_leaders_files(min_isr, "TERM", false, [13, 11, 12]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_gives_up_a_last_leader_that_never_returns() {
    let (mut processes, clients) = start_with_blobs(30, 2).await;
    stop_in_turn(&mut processes, &clients, "KILL").await;
    processes.start(11);
    processes.start(12);
    wait_until("the nodes run", || clients.is_active(11) && clients.is_active(12)).await;

    let health = processes.run_with_exit_code("health --bootstrap-controller @", 1);
    let (_, advice) = health.split_once("run: quorate ").expect(&health);
    let elect = advice.trim().replace('\'', "");
    for options in ["--execute", "--give-up 13", "t --execute --winner 13"] {
        let report = processes.run_with_exit_code(&format!("{elect} {options}"), 1);
        assert!(report.contains("Elected: 0, still offline: 30."), "{report}");
    }
    for unknown in ["u", "t --partition 30"] {
        processes.run_with_exit_code(&format!("{elect} {unknown}"), 1);
    }

    processes.run(&format!("{elect} t --partition 0 --give-up 13 --execute"));
    assert_eq!(processes.run("--controllers @ get t 0 19"), "blob\n");

    // The other two logs prove what is committed, so no timeout is needed for a node that is gone.
    processes.run("brokers unregister 13 --bootstrap-controller @");
    let is_back = |partition: &Partition| partition.isr.len() == 2;
    wait_until("the partitions return", || clients.partitions().values().all(is_back)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_serves_committed_blobs_after_a_clean_restart_below_the_minimum_isr() {
    let (mut processes, clients) = start_with_blobs(1, 2).await;
    stop_in_turn(&mut processes, &clients, "TERM").await;

    processes.start(13);
    assert_eq!(processes.run("--controllers @ get t 0 10"), "blob\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_returning_follower_and_a_new_node_begin_at_the_start_of_a_trimmed_log() {
    let (mut processes, clients) = start_with_blobs(1, 2).await;
    let (id, _) = clients.partitions().pop_first().unwrap();
    processes.stop(13);
    let missed = clients.put("missed").await;

    let mut blobs = Vec::new();
    for number in 0..4 {
        let blob = Bytes::from(vec![number; MAX_BLOB_BYTES]);
        blobs.push((clients.put(blob.clone()).await, blob));
    }
    let is_trimmed = |node| processes.files(node, id, ".0.segment").is_empty();
    wait_until("the running nodes have trimmed", || is_trimmed(11) && is_trimmed(12)).await;

    processes.start(13);
    processes.start(14);
    wait_until("the ISR is full", || clients.partitions()[&id].isr.len() == 3).await;
    wait_until("the new node runs", || clients.is_active(14)).await;
    processes.run("brokers drain 11 --bootstrap-controller @");
    processes.stop(12);

    // Each of the two nodes leads in turn, or one of them leads twice.
    let (offset, blob) = blobs.pop().unwrap();
    for node in [13, 14] {
        let address = processes.address(node);
        let own = clients.read(&address, id, Freshness::Any, offset).await.unwrap();
        assert!(own[0].data == blob);
        let error = clients.read(&address, id, Freshness::Any, missed).await.unwrap_err();
        assert!(matches!(error.downcast_ref(), Some(StoreError::Expired { .. })), "{error}");

        assert!(clients.get("t", 0, offset).await.unwrap() == blob);
        let error = clients.get("t", 0, missed).await.unwrap_err();
        assert_eq!(error.to_string(), "the blob has expired");
        processes.stop(node);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_refuses_bad_requests_and_reports_the_lag_of_its_followers() {
    let (mut processes, clients) = start_with_blobs(1, 2).await;
    let (partition, state) = clients.partitions().pop_first().unwrap();
    let address = processes.address(state.leader.unwrap().0);

    let error = clients.get("t", 0, Offset(1000)).await.unwrap_err();
    assert_eq!(error.to_string(), "there is no blob at offset 1000");
    assert!(clients.get("t", 1, Offset(0)).await.unwrap_err().is::<RouteError>());

    let blob = vec![0; MAX_BLOB_BYTES + 1].into();
    let put = Request::Put { partition, id: WriteIds::new().next_id(), blob };
    let response = clients.client().call_node(&address, &put).await.unwrap();
    assert!(matches!(response, Response::TooLarge), "{response:?}");

    // The node closes the connection instead of waiting for so many bytes.
    assert_eq!(exchange(&address, &u32::MAX.to_be_bytes()).await, "");

    let ports = PortRange::reserve(2);
    let [peers, http] = [0, 1].map(|index| ports.address(index));
    processes.node_options = ["--peers", &peers, "--http", &http].map(String::from).into();
    processes.start(14);
    wait_until("the new node runs", || clients.is_active(14)).await;

    // Each node leads one of these partitions, and a commit needs all four nodes.
    processes
        .run("topics create u -p 4 -r 4 --config min.insync.replicas=4 --bootstrap-controller @");
    for partition in 0..4 {
        let mut client = clients.client();
        timeout(TIMEOUT, client.put("u", partition, "blob".into())).await.unwrap().unwrap();
    }

    let get = |path| format!("GET {path} HTTP/1.1\r\nHost: {http}\r\nConnection: close\r\n\r\n");
    assert!(exchange(&http, get("/readyz").as_bytes()).await.starts_with("HTTP/1.1 200"));
    let metrics = exchange(&http, get("/metrics").as_bytes()).await;
    assert_eq!(metrics.matches("quorate_store_replica_lag{").count(), 3, "{metrics}");
}

/// Sends bytes, and returns all that arrives until the other side closes the connection.
async fn exchange(address: &str, request: &[u8]) -> String {
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(request).await.unwrap();
    let mut response = String::new();
    timeout(TIMEOUT / 2, socket.read_to_string(&mut response)).await.unwrap().unwrap();
    response
}

/// Stores a blob in each partition of two topics, and reads all of them after a crash of all nodes.
async fn check_limit_of_open_files(limit: u32, partitions: u64, writers: u64) -> Processes {
    let mut processes = Processes::new();
    processes.max_open_files = Some(limit);
    let (mut processes, clients) = start_nodes(processes, &[11, 12, 13]).await;

    // One request cannot create 10,000 partitions.
    for topic in ["t", "u"] {
        processes.run(&format!("topics create {topic} -p {partitions} --bootstrap-controller @"));
    }

    let began = Instant::now();
    let mut tasks = JoinSet::new();
    for first in 0..writers {
        let mut client = clients.client();
        tasks.spawn(async move {
            let mut stored = Vec::new();
            for index in (first..partitions).step_by(writers as usize) {
                for topic in ["t", "u"] {
                    let put = client.put(topic, index, format!("{topic} {index}").into());
                    let token = timeout(TIMEOUT, put).await.unwrap().unwrap();
                    stored.push((topic, index, token.offset));
                }
            }
            stored
        });
    }
    let stored = tasks.join_all().await.concat();
    println!("{:.0?}: each partition has a blob", began.elapsed());

    processes.assert_all_run();
    (11..=13).for_each(|node| drop(processes.running.remove(&node)));
    wait_until("the nodes are fenced", || !(11..=13).any(|node| clients.is_active(node))).await;
    (11..=13).for_each(|node| processes.start(node));

    let client = clients.client();
    for (topic, index, offset) in stored {
        let blob = timeout(TIMEOUT, client.get(topic, index, offset)).await.unwrap().unwrap();
        assert_eq!(blob, format!("{topic} {index}"));
    }
    println!("{:.0?}: all blobs are read after the crash", began.elapsed());

    wait_until("the ISRs are full", || clients.routes.image().topics().are_all_in_sync()).await;
    (11..=13).for_each(|node| processes.stop(node));
    processes
}

/// The syncs after the crash exhaust the descriptors, and must end nevertheless.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, so CI runs it"]
async fn slow_a_node_has_more_replicas_than_it_may_open_files() {
    check_limit_of_open_files(100, 75, 4).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a long check"]
async fn long_10000_replicas_on_each_node_work_with_1024_open_files() {
    let processes = check_limit_of_open_files(1024, 5000, 64).await;
    for node in 11..=13 {
        assert!(!processes.output(node).contains("Too many open files"), "node {node}");
    }
}

/// Two stores run side by side and take turns, so that noise affects both alike.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark, which needs --release"]
async fn idle_partitions_need_no_connections_and_delay_no_put() {
    use quorate::store::PEERS_LABEL;
    use quorate::types::Address;

    const IDLE_TIME: Duration = Duration::from_secs(40);
    let (_processes, few) = start_with_blobs(8, 2).await;
    let (processes, many) = start_with_blobs(5000, 2).await;
    println!("waiting for {:?} while the stores are idle", IDLE_TIME * 2);
    sleep(IDLE_TIME).await;

    // The user and the system time, in hundredths of a second.
    let cpu_time = || -> u64 {
        let of_node = |node| {
            let pid = processes.running[&node].0.id();
            let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
            stat.split(' ').skip(13).take(2).map(|field| field.parse::<u64>().unwrap()).sum::<u64>()
        };
        (11..=13).map(of_node).sum()
    };
    let before = cpu_time();
    sleep(IDLE_TIME).await;
    let percent = (cpu_time() - before) as f64 / IDLE_TIME.as_secs_f64();

    // The remote port, followed by the state "established".
    let sockets = fs::read_to_string("/proc/net/tcp").unwrap();
    let image = many.routes.image();
    let to_node = |node| {
        let peers = &image.broker_settings(NodeId(node)).labels[PEERS_LABEL];
        format!(":{:04X} 01 ", peers.parse::<Address>().unwrap().port)
    };
    let connections: usize = (11..=13).map(|node| sockets.matches(&to_node(node)).count()).sum();
    println!("5,000 idle partitions: {connections} connections, {percent:.1} % of a core");

    let mut times = [Vec::new(), Vec::new()];
    let mut clients = [few.client(), many.client()];
    for _ in 0..5000 {
        for (client, times) in clients.iter_mut().zip(&mut times) {
            let began = Instant::now();
            client.put("t", 0, "blob".into()).await.unwrap();
            times.push(began.elapsed());
        }
    }
    for (count, times) in [8, 5000].into_iter().zip(&mut times) {
        times.sort();
        println!(
            "a put among {count} partitions: median {:.2?}, p99 {:.2?}",
            times[2500], times[4950]
        );
    }

    assert!(many.routes.image().topics().are_all_in_sync());
    assert!((6..=12).contains(&connections));
    assert!(times[1][2500] <= times[0][2500] * 2);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark, which needs --release"]
async fn empty_replicas_are_restored_quickly() {
    let (mut processes, clients) = start_with_blobs(5000, 2).await;
    processes.start(14);
    wait_until("the new node runs", || clients.is_active(14)).await;
    processes.running.remove(&13);

    wait_until("the repair begins", || clients.replica_count(14) > 0).await;
    let began = Instant::now();
    while clients.replica_count(13) > 0 {
        sleep(Duration::from_secs(1)).await;
        println!("{:.0?}: {} replicas remain", began.elapsed(), clients.replica_count(13));
        assert!(began.elapsed() < Duration::from_secs(600));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark, which needs strace"]
async fn a_large_copy_takes_few_syncs_and_delays_no_other_partition() {
    let mut processes = Processes::new();
    processes.has_slow_syncs = true;
    let (mut processes, clients) = add_nodes_and_blobs(processes, 9, 2).await;
    let (id, _) = clients.partitions().pop_first().unwrap();
    processes.stop(13);
    let mut writers = JoinSet::new();
    for _ in 0..20 {
        let mut client = clients.client();
        writers.spawn(async move {
            for _ in 0..600 {
                client.put("t", 0, "blob".into()).await.unwrap();
            }
        });
    }
    writers.join_all().await;

    // Node 12 stops as soon as node 13 has opened the log into which it copies.
    let path = processes.path(13).with_extension("syncs");
    let count_syncs =
        |part: &str| fs::read_to_string(&path).unwrap_or_default().matches(part).count();
    let file = format!("{id}.");
    fs::remove_file(&path).unwrap();
    processes.start(13);
    wait_until("the copy begins", || count_syncs(&file) > 0).await;
    processes.signal(12, "TERM");

    let mut writers = JoinSet::new();
    for partition in 1..9 {
        let mut client = clients.client();
        writers.spawn(async move {
            let mut longest = Duration::ZERO;
            for _ in 0..20 {
                let began = Instant::now();
                client.put("t", partition, "blob".into()).await.unwrap();
                longest = longest.max(began.elapsed());
                sleep(Duration::from_millis(200)).await;
            }
            longest
        });
    }
    let waits = writers.join_all().await;
    wait_until("the copy ends", || clients.partitions()[&id].is_in_isr(NodeId(13))).await;

    println!("syncs: {} of the copy, {} of its node", count_syncs(&file), count_syncs("sync("));
    println!("the longest put of each other partition: {waits:.2?}");
    let blobs = clients.read_latest(id).await;
    assert_eq!(blobs.len(), 12_020);
    clients.wait_for_replica(&processes.address(13), id, &blobs).await;
    assert!(count_syncs(&file) <= 300 && waits.iter().all(|wait| wait.as_secs() < 3));
}
