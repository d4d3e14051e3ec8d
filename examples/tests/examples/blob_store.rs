//! The blob store in real processes, while clients write.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate::broker::replicas::LogEntry;
use quorate::metadata::{Partition, PartitionId};
use quorate::shards::Routes;
use quorate::types::{NodeId, Offset};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use self::store::protocol::{MAX_BLOB_BYTES, Request};
use self::store::router;
use crate::common::{ChildGuard, TIMEOUT, free_base_port, program, signal};

#[allow(dead_code, reason = "only its tests and its router run here")]
#[path = "../../blob_store/main.rs"]
mod store;

/// The only data node without an SSD.
const HDD: i32 = 15;

type Acknowledged = Arc<Mutex<Vec<(PartitionId, Offset, Bytes)>>>;

/// The controllers 1 to 3, and data nodes from 11 on.
struct Processes {
    directory: tempfile::TempDir,
    controllers: String,
    first_node_port: u16,
    running: BTreeMap<i32, ChildGuard>,
}

impl Processes {
    fn new() -> Processes {
        let port = free_base_port();
        Processes {
            directory: tempfile::tempdir().unwrap(),
            controllers: [0, 1, 2].map(|index| format!("127.0.0.1:{}", port + index)).join(","),
            first_node_port: free_base_port(),
            running: BTreeMap::new(),
        }
    }

    fn path(&self, id: i32) -> PathBuf {
        self.directory.path().join(id.to_string())
    }

    fn start(&mut self, id: i32) {
        let role = if id <= 3 { "controller" } else { "node" };
        let mut command = Command::new(program("blob_store"));
        command
            .args(["--controllers", &self.controllers, role, &id.to_string()])
            .arg(self.path(id));
        if role == "node" {
            command.arg(format!("127.0.0.1:{}", self.first_node_port + id as u16 - 11));
            command.arg(if id == HDD { "hdd" } else { "ssd" });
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
        let arguments = arguments.replace('@', &self.controllers);
        let mut command = Command::new(program("blob_store"));
        let output = command.args(arguments.split_whitespace()).output().unwrap();
        assert!(output.status.success(), "{arguments}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn read_log(&self, node: NodeId, id: PartitionId) -> String {
        fs::read_to_string(self.path(node.0).join(format!("{id}.blobs"))).unwrap()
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
}

impl Clients {
    fn start_writer(&mut self, bucket: &'static str, partition: u64) {
        let routes = self.routes.clone();
        let acknowledged = self.acknowledged.clone();
        self.writers.spawn(async move {
            for number in 0.. {
                let blob = Bytes::from(format!("{bucket} {partition} {number}"));
                let request = Request::Put(blob.clone());
                if let Ok((id, offset)) = router::send(&routes, bucket, partition, request).await {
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

async fn start_store() -> (Processes, Clients) {
    let mut processes = Processes::new();
    for id in [1, 2, 3, 11, 12, 13, HDD] {
        processes.start(id);
    }
    let routes = timeout(TIMEOUT, Routes::follow(&processes.controllers)).await.unwrap().unwrap();
    let mut clients = Clients { routes, acknowledged: Arc::default(), writers: JoinSet::new() };
    wait_until("the nodes run", || [11, 12, 13, HDD].iter().all(|id| clients.is_active(*id))).await;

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
    processes.run("rebalance --execute --bootstrap-controller @");
    wait_until("the new node has its share", || clients.replica_count(14) == 6).await;

    processes.run("brokers drain 11 --no-wait --bootstrap-controller @");
    processes.run("rebalance --remove-brokers 11 --execute --bootstrap-controller @");
    wait_until("the drained node is empty", || clients.replica_count(11) == 0).await;
    processes.stop(11);

    clients.wait_for_full_isrs().await;
    assert_eq!(clients.replica_count(HDD), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_acknowledged_blob_is_lost_in_faults_and_maintenance() {
    let (mut processes, mut clients) = start_store().await;
    let position = processes.run("--controllers @ put photos hello");
    for (size, is_accepted) in [(MAX_BLOB_BYTES, true), (MAX_BLOB_BYTES + 1, false)] {
        let request = Request::Put(vec![255; size].into());
        let put = router::send::<Offset>(&clients.routes, "photos", 0, request);
        assert_eq!(timeout(TIMEOUT, put).await.unwrap().is_ok(), is_accepted);
    }

    kill_and_freeze(&mut processes, &clients).await;
    restart_each_node(&mut processes, &clients).await;
    replace_a_node(&mut processes, &clients).await;
    clients.writers.shutdown().await;

    assert_eq!(processes.run(&format!("--controllers @ get photos {position}")), "hello\n");
    for (id, partition) in clients.partitions() {
        let log = |index: usize| processes.read_log(partition.replicas[index], id);
        wait_until("the replicas are equal", || log(0) == log(1) && log(1) == log(2)).await;

        let entries: Vec<LogEntry> =
            log(0).lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        for (_, offset, blob) in clients.acknowledged.lock().iter().filter(|write| write.0 == id) {
            assert_eq!(entries[offset.0 as usize].data, blob, "at offset {offset} of {id}");
        }
    }
    println!("{} blobs were acknowledged", clients.acknowledged.lock().len());
}

/// Three data nodes with the topic `t`, whose first partition has 20 blobs.
async fn start_with_blobs(partitions: usize, min_isr: usize) -> (Processes, Clients) {
    let mut processes = Processes::new();
    [1, 2, 3, 11, 12, 13].into_iter().for_each(|id| processes.start(id));
    let routes = timeout(TIMEOUT, Routes::follow(&processes.controllers)).await.unwrap().unwrap();
    let clients = Clients { routes, acknowledged: Arc::default(), writers: JoinSet::new() };
    wait_until("the nodes run", || (11..=13).all(|id| clients.is_active(id))).await;

    processes.run(&format!(
        "topics create t --partitions {partitions} --replication-factor 3 \
         --config min.insync.replicas={min_isr} --bootstrap-controller @"
    ));
    wait_until("the topic exists", || !clients.partitions().is_empty()).await;
    for _ in 0..20 {
        let put = router::send::<Offset>(&clients.routes, "t", 0, Request::Put("blob".into()));
        timeout(TIMEOUT, put).await.unwrap().unwrap();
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
    assert!(blobs.lines().count() >= 20);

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
async fn a_killed_leader_that_returns_last_with_a_new_disk_erases_nothing() {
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
async fn a_leader_serves_committed_blobs_after_a_clean_restart_below_the_minimum_isr() {
    let (mut processes, clients) = start_with_blobs(1, 2).await;
    stop_in_turn(&mut processes, &clients, "TERM").await;

    processes.start(13);
    assert_eq!(processes.run("--controllers @ get t 0 10"), "blob\n");
}
