//! Entries that expire or are deleted, and the room that this frees.

use std::path::Path;

use super::full_disks::{DISK_BYTES, NODES, restart_all};
use super::*;

fn contains(path: &Path, text: &str) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| contains(&entry.path(), text)),
        Err(_) if path.ends_with(".ballast") => false,
        Err(_) => String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).contains(text),
    }
}

impl Processes {
    fn directory_of(&self, id: i32) -> PathBuf {
        if self.mounts.contains_key(&id) { self.mounted_file(id, "") } else { self.path(id) }
    }

    fn disks_with(&self, text: &str) -> usize {
        NODES.iter().filter(|id| contains(&self.directory_of(**id), text)).count()
    }

    fn configure(&self, options: &str, code: i32) {
        self.run_with_exit_code(&format!("configs {options} --bootstrap-controller @"), code);
    }

    /// Leaves so many bytes free on a node's file system.
    fn fill_disk(&self, id: i32, free_bytes: u64) {
        let other = self.mounted_file(id, ".other");
        fs::write(&other, vec![0; DISK_BYTES as usize]).unwrap_err();
        let file = File::options().write(true).open(other).unwrap();
        file.set_len(file.metadata().unwrap().len() - free_bytes).unwrap();
    }
}

async fn start_on_small_disks(partitions: usize) -> (Processes, Clients) {
    let mut processes = Processes::new();
    processes.capacity = u64::MAX;
    NODES.into_iter().for_each(|id| processes.mount(id));
    let (processes, clients) = start_nodes(processes, &NODES).await;
    processes.run(&format!("topics create t -p {partitions} --bootstrap-controller @"));
    (processes, clients)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, so CI runs it"]
async fn slow_expired_and_deleted_entries_leave_a_node_that_was_down() {
    let (mut processes, clients) = start_nodes(Processes::new(), &NODES).await;
    processes.run("topics create t -p 1 --bootstrap-controller @");
    processes.run("--controllers @ create u");
    clients.put("is expiring").await;
    processes.run("--controllers @ put u is-deleted");
    assert_eq!(["is expiring", "is-deleted"].map(|text| processes.disks_with(text)), [3, 3]);

    processes.running.remove(&13);
    processes.configure("--topic t --set cleanup.policy=compact", 1);
    processes.configure("--cluster --set log.retention.bytes=1", 1);
    processes.configure("--topic t --set retention.ms=1000 --set max.message.bytes=10", 0);
    processes.run("--controllers @ delete u");
    wait_until("the entry expires", || processes.disks_with("is expiring") == 1).await;
    let refusal = clients.client().put("t", 0, "eleven bytes".into()).await.unwrap_err();
    assert!(refusal.to_string().contains("max.message.bytes"), "{refusal}");

    processes.start(13);
    for text in ["is expiring", "is-deleted"] {
        wait_until("the entry has left", || processes.disks_with(text) == 0).await;
    }

    // Nothing proves the deletion of a topic that this cluster has never had.
    processes.stop(13);
    fs::write(processes.path(13).join("AQEBAQEBAQEBAQEBAQEBAQ-0.0.segment"), "last copy").unwrap();
    processes.start(13);
    wait_until("it is named", || processes.health().contains("Broker 13 keeps 9 bytes")).await;
    assert_eq!(processes.disks_with("last copy"), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a long check"]
async fn long_full_nodes_follow_a_growing_metadata_log_and_store_it_later() {
    let (mut processes, clients) = start_on_small_disks(1).await;
    processes.run("topics create u -p 1 --bootstrap-controller @");
    for _ in 0..10 {
        clients.put(vec![b'#'; 1_000_000]).await;
    }
    NODES.into_iter().for_each(|id| processes.fill_disk(id, 0));

    // The log grows by more than the reserve and the ballast.
    for number in 0..60 {
        let replicas = format!("{number}:11,").repeat(4000);
        let key = "leader.replication.throttled.replicas";
        processes.configure(&format!("--topic u --set {key}={replicas}0:11"), 0);
    }
    let marker = |id| processes.mounted_file(id, "__cluster_metadata-0/incomplete");
    let markers = NODES.map(marker);
    wait_until("the logs are in memory", || markers.iter().all(|it| it.exists())).await;

    restart_all(&mut processes, &clients, "KILL", |_, _| {}).await;
    assert_eq!(clients.get("t", 0, Offset(9)).await.unwrap().len(), 1_000_000);
    processes.run("topics delete t --bootstrap-controller @");
    wait_until("the logs are stored", || !markers.iter().any(|it| it.exists())).await;
    assert_eq!(["59:11,", "#####"].map(|text| processes.disks_with(text)), [3, 0]);

    restart_all(&mut processes, &clients, "TERM", |_, _| {}).await;
    processes.run("--controllers @ put u again");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a long check"]
async fn long_full_followers_receive_nothing_and_small_partitions_free_their_room() {
    let (mut processes, clients) = start_on_small_disks(40).await;
    let write_round = async || {
        for partition in 0..40 {
            clients.put_in(partition, vec![7; 50_000]).await;
        }
    };
    for _ in 0..5 {
        write_round().await;
    }

    processes.fill_disk(13, 400_000);
    wait_until("the node is full", || processes.health().contains("13 is out of space")).await;
    write_round().await;
    let read_bytes = || {
        let counts = [11, 12].map(|id| {
            let io = fs::read_to_string(format!("/proc/{}/io", processes.running[&id].0.id()));
            io.unwrap().split_whitespace().nth(1).unwrap().parse::<u64>().unwrap()
        });
        counts[0] + counts[1]
    };
    let before = read_bytes();
    sleep(Duration::from_secs(5)).await;
    assert!(read_bytes() - before < 2_000_000, "the leaders read more than their scrubs");

    // With two full followers, no partition has its minimum ISR after a crash.
    processes.fill_disk(12, 400_000);
    wait_until("the node is full", || processes.health().contains("12 is out of space")).await;
    for partition in 0..40 {
        let _ = timeout(Duration::from_millis(100), clients.put_in(partition, "refused")).await;
    }
    restart_all(&mut processes, &clients, "KILL", |_, _| {}).await;
    for id in clients.partitions().into_keys() {
        let read = clients.read(&processes.address(11), id, Freshness::Any, Offset::ZERO).await;
        assert!(read.unwrap().len() >= 6, "{id}");
    }

    processes.configure("--topic t --set retention.bytes=30000", 0);
    wait_until("there is room", || !processes.health().contains("out of space")).await;
    write_round().await;
    processes.assert_all_run();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a long check"]
async fn long_a_leader_without_a_free_descriptor_names_the_limit() {
    let (processes, clients) = start_nodes(Processes::new(), &NODES).await;
    processes.run("topics create t -p 1 --bootstrap-controller @");
    clients.put("first").await;
    let (partition, state) = clients.partitions().pop_first().unwrap();
    let leader = state.leader.unwrap().0;
    let pid = processes.running[&leader].0.id();

    // The client's connection takes the last descriptor.
    sleep(Duration::from_secs(1)).await;
    let is_free = |number: &u32| fs::read_link(format!("/proc/{pid}/fd/{number}")).is_err();
    let limit = (0..).find(is_free).unwrap() + 1;
    let options = [format!("--pid={pid}"), format!("--nofile={limit}:")];
    assert!(Command::new("prlimit").args(options).status().unwrap().success());

    let put = Request::Put { partition, id: WriteIds::new().next_id(), blob: "second".into() };
    let response = clients.client().call_node(&processes.address(leader), &put).await.unwrap();
    assert!(matches!(response, Response::Refused(StoreError::TooManyOpenFiles)), "{response:?}");
}
