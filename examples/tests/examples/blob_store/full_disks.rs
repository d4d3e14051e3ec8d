//! Data nodes whose disks fill up, or whose storage is slow or hangs.
//!
//! The tests that begin with `long_` mount small file systems in user namespaces, use strace, or
//! wait for half a minute. `.ci/run long` runs them.

use std::io::{self, BufRead, BufReader};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate::BrokerSpec;
use quorate::broker::replicas::{
    AssignedReplica, RemovalReason, ReplicaDirectory, ReplicaRole, ReplicaStorage,
};

use super::*;

pub(super) const NODES: [i32; 3] = [11, 12, 13];
pub(super) const DISK_BYTES: u64 = 32 << 20;

impl Processes {
    /// Gives a data node a file system of [`DISK_BYTES`] and a thousand inodes.
    pub(super) fn mount(&mut self, id: i32) {
        fs::create_dir(self.path(id)).unwrap();
        let script = format!(
            "mount -t tmpfs -o size={DISK_BYTES},nr_inodes=1000 none \"$0\" && echo && exec cat"
        );
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-c", &script]).arg(self.path(id));
        let mut child =
            ChildGuard(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());

        let is_mounted = BufReader::new(child.0.stdout.take().unwrap()).lines().next().is_some();
        assert!(is_mounted, "this test needs user namespaces");
        self.mounts.insert(id, child);
    }

    /// A file in the file system of a data node.
    pub(super) fn mounted_file(&self, id: i32, name: &str) -> PathBuf {
        format!("/proc/{}/root{}/{name}", self.mounts[&id].0.id(), self.path(id).display()).into()
    }

    pub(super) fn health(&self) -> String {
        let mut command = Command::new(program("blob_store"));
        command.args(["health", "--bootstrap-controller", &self.controllers]);
        String::from_utf8(command.output().unwrap().stdout).unwrap()
    }
}

/// Writes to four partitions at once until each refuses, and returns the acknowledged blobs.
async fn fill(
    processes: &Processes,
    clients: &Clients,
    topic: &'static str,
) -> Vec<(u64, Offset, Bytes)> {
    let write = async |partition: u64| {
        let mut client = clients.client();
        let mut stored = Vec::new();
        loop {
            let blob = Bytes::from(vec![stored.len() as u8; 100_000]);
            let put = client.put(topic, partition, blob.clone());
            match timeout(Duration::from_secs(3), put).await {
                Ok(result) => stored.push((partition, result.unwrap().offset, blob)),
                Err(_) if processes.health().contains("is out of space") => return stored,
                Err(_) => {}
            }
        }
    };
    let writers = async { tokio::join!(write(0), write(1), write(2), write(3)) };
    let stored = <[_; 4]>::from(timeout(4 * TIMEOUT, writers).await.unwrap()).concat();
    assert!(stored.len() > 200, "{} blobs", stored.len());
    stored
}

/// The leader of each partition refuses a put, instead of letting it time out.
async fn assert_puts_are_refused(clients: &Clients, topic: &str) {
    let client = &clients.client();
    for index in 0..4 {
        let id = WriteIds::new().next_id();
        let refusal = clients.routes.call(topic, index, |route| async move {
            let blob = vec![0; MAX_BLOB_BYTES].into();
            let put = Request::Put { partition: route.partition(), id, blob };
            match client.call_node(&route.address, &put).await.map_err(Retry::because)? {
                Response::Refused(StoreError::NotLeader) => {
                    Err(Retry::because("the leader has moved"))
                }
                response => Ok(response),
            }
        });

        // A leader that still has room has lost its full followers.
        let response = timeout(TIMEOUT, refusal).await.unwrap().unwrap();
        let Response::Refused(error) = response else { panic!("{response:?}") };
        assert!(matches!(error, StoreError::OutOfSpace | StoreError::NotEnoughReplicas), "{error}");
    }
}

async fn read_all(clients: &Clients, topic: &str, stored: &[(u64, Offset, Bytes)]) {
    for (partition, offset, blob) in stored {
        assert!(clients.get(topic, *partition, *offset).await.unwrap() == blob);
    }
}

pub(super) async fn restart_all(
    processes: &mut Processes,
    clients: &Clients,
    signal: &str,
    meanwhile: impl Fn(&Processes, i32),
) {
    processes.assert_all_run();
    if signal == "TERM" {
        NODES.into_iter().for_each(|id| processes.stop(id));
    }
    NODES.iter().for_each(|id| drop(processes.running.remove(id)));
    wait_until("the nodes are fenced", || !NODES.iter().any(|id| clients.is_active(*id))).await;
    for id in NODES {
        meanwhile(processes, id);
        processes.start(id);
    }
    wait_until("the nodes run", || NODES.iter().all(|id| clients.is_active(*id))).await;
}

async fn check_full_cluster(processes: Processes) {
    let (mut processes, clients) = start_nodes(processes, &NODES).await;
    processes.run("topics create t -p 4 --bootstrap-controller @");
    processes.run("--controllers @ create u");
    wait_until("the topics exist", || clients.partitions().len() == 8).await;

    // The cluster recovers by a trim.
    let stored = fill(&processes, &clients, "t").await;
    assert_puts_are_refused(&clients, "t").await;
    read_all(&clients, "t", &stored).await;
    for signal in ["KILL", "TERM"] {
        restart_all(&mut processes, &clients, signal, |_, _| {}).await;
        read_all(&clients, "t", &stored).await;
    }
    processes.run("configs --topic t --set retention.bytes=1 --bootstrap-controller @");
    wait_until("there is room", || !processes.health().contains("out of space")).await;
    clients.put("after the trim").await;

    // It recovers by the deletion of a bucket, also if other files have taken the last bytes.
    let stored = fill(&processes, &clients, "u").await;
    assert_puts_are_refused(&clients, "u").await;
    restart_all(&mut processes, &clients, "KILL", |_, _| {}).await;
    read_all(&clients, "u", &stored).await;
    processes.run("--controllers @ delete u");
    wait_until("there is room", || !processes.health().contains("out of space")).await;
    let is_freed = |id| {
        let is_mounted = processes.mounts.contains_key(&id);
        let path = if is_mounted { processes.mounted_file(id, "") } else { processes.path(id) };
        let space = OsVfs.space_within(&path, Some(DISK_BYTES));
        space.is_ok_and(|space| space.unwrap().used_percent() < 10)
    };
    wait_until("the space is free", || NODES.into_iter().all(is_freed)).await;
    let offset = clients.put("after the deletion").await;

    if !processes.mounts.is_empty() {
        let take_all = |processes: &Processes, id| {
            // A store refuses a directory with unknown files, unless they are hidden.
            let other = processes.mounted_file(id, ".other");
            fs::write(other, vec![0; DISK_BYTES as usize]).unwrap_err();
        };
        restart_all(&mut processes, &clients, "KILL", take_all).await;
        read_all(&clients, "t", &[(0, offset, "after the deletion".into())]).await;
        NODES.iter().for_each(|id| fs::remove_file(processes.mounted_file(*id, ".other")).unwrap());
        clients.put("after the other files").await;
    }
    processes.assert_all_run();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, so CI runs it"]
async fn slow_a_cluster_that_fills_its_capacity_serves_reads_and_recovers() {
    let mut processes = Processes::new();
    processes.capacity = DISK_BYTES;
    check_full_cluster(processes).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a long check"]
async fn long_a_cluster_that_fills_its_disks_serves_reads_and_recovers() {
    let mut processes = Processes::new();
    processes.capacity = u64::MAX;
    NODES.into_iter().for_each(|id| processes.mount(id));
    check_full_cluster(processes).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a long check"]
async fn long_a_node_whose_bytes_or_inodes_other_files_have_taken_receives_nothing() {
    for (file_count, file_bytes) in [(1, 29 << 20), (880, 0)] {
        let mut processes = Processes::new();
        processes.capacity = DISK_BYTES;
        processes.mount(14);
        let (mut processes, clients) = start_nodes(processes, &[14]).await;
        for number in 0..file_count {
            fs::create_dir_all(processes.mounted_file(14, "other")).unwrap();
            fs::write(processes.mounted_file(14, &format!("other/{number}")), vec![0; file_bytes])
                .unwrap();
        }
        wait_until("the node is full", || processes.health().contains("No broker can receive"))
            .await;

        NODES.into_iter().for_each(|id| processes.start(id));
        wait_until("the nodes run", || NODES.iter().all(|id| clients.is_active(*id))).await;
        processes.run("brokers demote 14 --bootstrap-controller @");
        processes.run("topics create t -p 4 --bootstrap-controller @");
        processes.run("brokers restore 14 --bootstrap-controller @");
        processes.run_with_exit_code("brokers drain 11 --bootstrap-controller @", 1);
        assert!(processes.health().contains("waits for room"));
        assert_eq!(clients.replica_count(14), 0);
        processes.assert_all_run();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a long check"]
async fn long_nearly_full_nodes_that_measure_slowly_survive_a_death() {
    let mut processes = Processes::new();
    processes.capacity = u64::MAX;
    processes.slowly_measured = vec![12, 13];
    (11..=14).for_each(|id| processes.mount(id));
    let (mut processes, clients) = start_nodes(processes, &[11, 12, 13, 14]).await;

    // Each node is at 76 %, and so has room for one more of the 12 replicas of a node.
    processes.run("topics create t -p 16 --bootstrap-controller @");
    for partition in (0..16).chain(0..16) {
        clients.put_in(partition, vec![7; 1_040_000]).await;
    }
    sleep(Duration::from_secs(20)).await;

    processes.running.remove(&11);
    wait_until("three replicas are repaired", || clients.replica_count(11) == 9).await;
    sleep(Duration::from_secs(20)).await;
    assert_eq!([11, 12, 13, 14].map(|id| clients.replica_count(id)), [9, 13, 13, 13]);
    processes.assert_all_run();
}

/// Has no `measure`, and hangs in `assign` while its flag is set.
struct HangingStorage(Arc<AtomicBool>);

impl ReplicaStorage for HangingStorage {
    fn recover(
        &mut self,
        _: &ReplicaDirectory,
        _: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>> {
        Ok(Vec::new())
    }

    fn assign(&mut self, replica: &AssignedReplica) -> io::Result<()> {
        while self.0.load(Ordering::Relaxed) {
            std::thread::park_timeout(Duration::from_millis(10));
        }
        if let ReplicaRole::Leader(isr) = &replica.role {
            isr.start(Offset::ZERO, Offset::ZERO);
        }
        Ok(())
    }

    fn remove(&mut self, _: PartitionId, _: &ReplicaDirectory, _: RemovalReason) -> io::Result<()> {
        Ok(())
    }

    fn close(&mut self, _: &ReplicaDirectory) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a long check"]
async fn long_a_storage_without_measure_is_guarded_and_one_that_hangs_is_fenced() {
    let (processes, clients) = start_nodes(Processes::new(), &[11, 12]).await;
    let is_hanging = Arc::new(AtomicBool::new(true));
    let spec = BrokerSpec::new(NodeId(13), processes.path(13), &processes.controllers).unwrap();
    let spec = spec.with_label("disk", "ssd");
    let broker = spec.with_storage(HangingStorage(is_hanging.clone())).start().await.unwrap();
    wait_until("all disks are reported", || {
        let brokers = processes.run("brokers list --bootstrap-controller @ --json");
        brokers.matches("usedPercent").count() == 3
    })
    .await;

    processes.run("topics create t -p 3 --bootstrap-controller @");
    sleep(Duration::from_secs(25)).await;
    wait_until("the node is fenced", || !clients.is_active(13)).await;
    wait_until("it is named", || processes.health().contains("The storage of broker 13 hangs"))
        .await;
    for partition in 0..3 {
        clients.put_in(partition, "blob").await;
    }

    is_hanging.store(false, Ordering::Relaxed);
    wait_until("the node runs", || clients.is_active(13)).await;
    broker.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark, which needs strace"]
async fn the_wait_of_a_new_leader_behind_2000_opens() {
    let mut processes = Processes::new();
    processes.has_slow_syncs = true;
    let (processes, clients) = add_nodes_and_blobs(processes, 1, 2).await;
    let (id, state) = clients.partitions().pop_first().unwrap();
    let leader = state.leader.unwrap();

    processes.run("topics create large -p 2000 --bootstrap-controller @");
    let began = Instant::now();
    processes.signal(leader.0, "TERM");
    let mut longest = Duration::ZERO;
    while began.elapsed() < Duration::from_secs(5) {
        let put = Instant::now();
        clients.put("blob").await;
        longest = longest.max(put.elapsed());
    }

    println!("the longest put has taken {longest:.2?}");
    assert_ne!(clients.partitions()[&id].leader, Some(leader));
}
