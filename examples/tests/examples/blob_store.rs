//! The blob store in real processes, while clients write.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate::broker::replicas::LogEntry;
use quorate::metadata::{Partition, PartitionId};
use quorate::routing::Routes;
use quorate::storage::vfs::{OsVfs, Vfs};
use quorate::types::{NodeId, Offset};
use quorate_test_support::PortRange;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use self::store::log::{Record, decode};
use self::store::protocol::{MAX_BLOB_BYTES, Peers};
use self::store::router::Router;
use crate::common::{ChildGuard, TIMEOUT, program, signal};

#[allow(dead_code, reason = "only its tests and its router run here")]
#[path = "../../blob_store/main.rs"]
mod store;

mod full_disks;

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
    /// The soft limit of open files with which each data node starts.
    max_open_files: Option<u32>,
    /// The bytes that each data node may use, or `u64::MAX` for its whole disk.
    capacity: u64,
    /// The process in whose namespaces each data node runs, if it has a file system of its own.
    mounts: BTreeMap<i32, ChildGuard>,
    /// The nodes among those whose measurements take about four seconds.
    slowly_measured: Vec<i32>,
    racks: BTreeMap<i32, &'static str>,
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
        }
    }

    fn path(&self, id: i32) -> PathBuf {
        self.directory.path().join(id.to_string())
    }

    fn start(&mut self, id: i32) {
        let role = if id <= 3 { "controller" } else { "node" };
        let mut command = Command::new(program("blob_store"));
        if self.has_slow_syncs && role == "node" {
            command = Command::new("strace");
            command.args(["-Dfy", "--seccomp-bpf", "--trace=fsync,fdatasync"]);
            command.args(["--inject=fsync,fdatasync:delay_exit=5000", "-o"]);
            command.arg(self.path(id).with_extension("syncs")).arg(program("blob_store"));
        }
        if let Some(limit) = self.max_open_files.filter(|_| role == "node") {
            command = Command::new("sh");
            command.args(["-c", &format!("ulimit -Sn {limit} && exec \"$@\""), "sh"]);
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
            command.arg(self.node_ports.address(id as u16 - 11));
            command.arg(if id == HDD && self.racks.is_empty() { "hdd" } else { "ssd" });
            command.args(self.racks.get(&id).into_iter().flat_map(|rack| ["--rack", rack]));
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

    fn read_log(&self, node: NodeId, id: PartitionId) -> Vec<LogEntry> {
        let bytes = fs::read(self.path(node.0).join(format!("{id}.blobs"))).unwrap();
        let mut rest = &bytes[..];
        let entries = std::iter::from_fn(|| decode(&mut rest)).filter_map(|record| match record {
            Record::Entry(entry) => Some(entry),
            Record::Start(_) => None,
        });
        entries.collect()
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
    router: Router,
    acknowledged: Acknowledged,
    writers: JoinSet<()>,
}

impl Clients {
    async fn new(processes: &Processes) -> Clients {
        let routes =
            timeout(TIMEOUT, Routes::follow(&processes.controllers)).await.unwrap().unwrap();
        let router = Router { routes: routes.clone(), peers: Peers::default() };
        Clients { routes, router, acknowledged: Arc::default(), writers: JoinSet::new() }
    }

    /// Stores a blob in the first partition of the topic `t`.
    async fn put(&self, blob: impl Into<Bytes>) -> Offset {
        timeout(TIMEOUT, self.router.put("t", 0, blob.into())).await.unwrap().unwrap().1
    }

    fn start_writer(&mut self, bucket: &'static str, partition: u64) {
        let router = self.router.clone();
        let acknowledged = self.acknowledged.clone();
        self.writers.spawn(async move {
            for number in 0.. {
                let blob = Bytes::from(format!("{bucket} {partition} {number}"));
                if let Ok((id, offset)) = router.put(bucket, partition, blob.clone()).await {
                    acknowledged.lock().push((id, offset, blob));
                }
                sleep(Duration::from_millis(50)).await;
            }
        });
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

async fn wait_until(what: &str, is_reached: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_reached() {
        assert!(Instant::now() < deadline, "not within {TIMEOUT:?}: {what}");
        sleep(Duration::from_millis(10)).await;
    }
}

async fn start_store(nodes: &[i32]) -> (Processes, Clients) {
    let mut processes = Processes::new();
    for id in [1, 2, 3].iter().chain(nodes) {
        processes.start(*id);
    }
    let mut clients = Clients::new(&processes).await;
    wait_until("the nodes run", || nodes.iter().all(|id| clients.is_active(*id))).await;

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
async fn slow_no_acknowledged_blob_is_lost_in_faults_and_maintenance() {
    let (mut processes, mut clients) = start_store(&[11, 12, 13, HDD]).await;
    let position = processes.run("--controllers @ put photos hello");
    for (size, is_accepted) in [(MAX_BLOB_BYTES, true), (MAX_BLOB_BYTES + 1, false)] {
        let put = clients.router.put("photos", 0, vec![255; size].into());
        assert_eq!(timeout(TIMEOUT, put).await.unwrap().is_ok(), is_accepted);
    }

    kill_and_freeze(&mut processes, &clients).await;
    restart_each_node(&mut processes, &clients).await;
    replace_a_node(&mut processes, &clients).await;
    clients.writers.shutdown().await;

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
    clients.writers.shutdown().await;

    assert_eq!([13, 14, FIFTH].map(|node| clients.replica_count(node)), [8; 3]);
    check_acknowledged_blobs(&processes, &clients).await;

    let read_log = |id| fs::read_to_string(processes.path(id).with_extension("log")).unwrap();
    let logs = [1, 2, 3].map(read_log).concat();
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

    // Each node has 12 replicas of about a megabyte.
    processes
        .run("topics create t -p 16 -r 3 --config min.insync.replicas=2 --bootstrap-controller @");
    let blob = Bytes::from(vec![7; 1_020_000]);
    let mut stored = Vec::new();
    for partition in 0..16 {
        stored.push(clients.router.put("t", partition, blob.clone()).await.unwrap().1);
        clients.start_writer("t", partition);
    }
    assert!((11..=14).all(|id| processes.used_percent(id) >= 77));

    processes.running.remove(&11);
    let health = || processes.run_with_exit_code("health --bootstrap-controller @", 1);
    wait_until("the node is fenced", || !clients.is_active(11)).await;
    wait_until("the repair waits for room", || health().contains("waits for room")).await;
    clients.wait_for_writes().await;
    for (partition, offset) in (0..).zip(stored) {
        assert_eq!(clients.router.get("t", partition, offset).await.unwrap(), blob);
    }
    assert!(processes.run("brokers list --bootstrap-controller @ --json").contains("usedPercent"));

    processes.start(FIFTH);
    wait_until("the dead node has no replicas", || clients.replica_count(11) == 0).await;
    clients.wait_for_full_isrs().await;
    clients.writers.shutdown().await;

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

    clients.writers.shutdown().await;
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

/// Compares the files of each partition's three replicas with the blobs that were acknowledged.
async fn check_acknowledged_blobs(processes: &Processes, clients: &Clients) {
    for (id, partition) in clients.partitions() {
        let log = |index: usize| processes.read_log(partition.replicas[index], id);
        wait_until("the replicas are equal", || log(0) == log(1) && log(1) == log(2)).await;

        let entries = log(0);
        for (_, offset, blob) in clients.acknowledged.lock().iter().filter(|write| write.0 == id) {
            assert_eq!(entries[offset.0 as usize].data, blob, "at offset {offset} of {id}");
        }
    }
    println!("{} blobs were acknowledged", clients.acknowledged.lock().len());
}

/// Three data nodes with the topic `t`, whose first partition has 20 blobs.
async fn start_with_blobs(partitions: usize, min_isr: usize) -> (Processes, Clients) {
    add_nodes_and_blobs(Processes::new(), partitions, min_isr).await
}

async fn add_nodes_and_blobs(
    mut processes: Processes,
    partitions: usize,
    min_isr: usize,
) -> (Processes, Clients) {
    [1, 2, 3, 11, 12, 13].into_iter().for_each(|id| processes.start(id));
    let clients = Clients::new(&processes).await;
    wait_until("the nodes run", || (11..=13).all(|id| clients.is_active(id))).await;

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
    stop_in_turn(&mut processes, &clients, signal).await;
    let (id, _) = clients.partitions().pop_first().unwrap();
    let blobs = processes.read_log(NodeId(13), id);
    assert!(blobs.len() >= 20);

    if has_new_disk {
        fs::remove_dir_all(processes.path(13)).unwrap();
    } else {
        fs::remove_file(processes.path(13).join(format!("{id}.blobs"))).unwrap();
    }
    for node in order {
        processes.start(node);
        wait_until("the node runs", || clients.is_active(node)).await;
    }

    wait_until("the ISR is full", || clients.partitions()[&id].isr.len() == 3).await;
    for node in order {
        assert_eq!(processes.read_log(NodeId(node), id), blobs, "on node {node}");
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

    processes.run("brokers unregister 13 --bootstrap-controller @");
    let health = processes.run_with_exit_code("health --bootstrap-controller @", 1);
    assert!(health.contains("29 offline partitions need an operator"), "{health}");
    let report = processes.run_with_exit_code(&format!("{elect} --execute"), 1);
    assert!(report.contains("Elected: 0, still offline: 29."), "{report}");
    assert!(processes.run(&format!("{elect} --give-up 13 --execute")).contains("Elected: 29"));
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
    let is_trimmed = |node| processes.read_log(NodeId(node), id)[0].offset > missed;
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
        assert!(processes.read_log(NodeId(node), id).last().unwrap().data == blob);
        let get = |offset| timeout(TIMEOUT, clients.router.get("t", 0, offset));
        assert!(get(offset).await.unwrap().unwrap() == blob);
        assert_eq!(get(missed).await.unwrap().unwrap_err().to_string(), "the blob has expired");
        processes.stop(node);
    }
}

/// Two stores run side by side and take turns, so that noise affects both alike.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, so CI runs it"]
async fn slow_a_node_raises_its_limit_of_open_files() {
    let mut processes = Processes::new();
    processes.max_open_files = Some(100);
    let (_processes, clients) = add_nodes_and_blobs(processes, 150, 3).await;
    for partition in 0..150 {
        timeout(TIMEOUT, clients.router.put("t", partition, "blob".into())).await.unwrap().unwrap();
    }
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark, which needs --release and more than 5,000 open files"]
async fn idle_partitions_need_no_connections_and_delay_no_put() {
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
    let to_node = |index| format!(":{:04X} 01 ", processes.node_ports.port(index));
    let connections: usize = (0..3).map(|index| sockets.matches(&to_node(index)).count()).sum();
    println!("5,000 idle partitions: {connections} connections, {percent:.1} % of a core");

    let mut times = [Vec::new(), Vec::new()];
    for _ in 0..5000 {
        for (clients, times) in [&few, &many].into_iter().zip(&mut times) {
            let began = Instant::now();
            clients.put("blob").await;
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
#[ignore = "a benchmark, which needs --release and more than 5,000 open files"]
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
    for round in 1..=600 {
        futures_util::future::join_all((0..20).map(|_| clients.put("blob"))).await;
        if round % 100 == 0 {
            println!("{} of 12,000 blobs are stored", round * 20);
        }
    }

    // Node 12 stops as soon as node 13 has opened the log into which it copies.
    let path = processes.path(13).with_extension("syncs");
    let count_syncs =
        |part: &str| fs::read_to_string(&path).unwrap_or_default().matches(part).count();
    let file = format!("{id}.blobs");
    fs::remove_file(&path).unwrap();
    processes.start(13);
    wait_until("the copy begins", || count_syncs(&file) > 0).await;
    processes.signal(12, "TERM");

    let longest_put = async |partition| {
        let mut longest = Duration::ZERO;
        for _ in 0..20 {
            let began = Instant::now();
            while clients.router.put("t", partition, "blob".into()).await.is_err() {}
            longest = longest.max(began.elapsed());
            sleep(Duration::from_millis(200)).await;
        }
        longest
    };
    let waits = futures_util::future::join_all((1..9).map(longest_put)).await;
    wait_until("the copy ends", || clients.partitions()[&id].is_in_isr(NodeId(13))).await;

    println!("syncs: {} of the copy, {} of its node", count_syncs(&file), count_syncs("sync("));
    println!("the longest put of each other partition: {waits:.2?}");
    assert!(processes.read_log(NodeId(13), id).len() > 12_000);
    assert!(count_syncs(&file) <= 300 && waits.iter().all(|wait| wait.as_secs() < 3));
}
