//! Outages in which the disks of several nodes are damaged or restored, or a machine stays dead.

use std::path::Path;

use quorate_test_support::copy_directory;

use super::*;

const NODES: [i32; 3] = [11, 12, 13];

/// Longer than the blind spot of the watermarks.
const REST: Duration = Duration::from_secs(1);

/// Longer than an election waits for a replica that it may skip.
const BEYOND_TIMEOUT: Duration = Duration::from_secs(75);

struct Outage {
    processes: Processes,
    clients: Clients,
    id: PartitionId,
    count: usize,
}

fn blob(number: usize, bytes: usize) -> Vec<u8> {
    let mut blob = format!("blob {number:04}").into_bytes();
    blob.resize(bytes, b'.');
    blob
}

impl Outage {
    /// Three nodes with so many blobs in the first partition.
    async fn new(processes: Processes, partitions: usize, count: usize, bytes: usize) -> Outage {
        let (processes, clients) = start_nodes(processes, &NODES).await;
        processes.run(&format!("topics create t -p {partitions} --bootstrap-controller @"));
        wait_until("the topic exists", || clients.partitions().len() == partitions).await;

        let (id, _) = clients.partitions().pop_first().unwrap();
        let mut outage = Outage { processes, clients, id, count: 0 };
        outage.write(count, bytes).await;
        outage
    }

    async fn write(&mut self, count: usize, bytes: usize) {
        let mut client = self.clients.client();
        for number in self.count..self.count + count {
            timeout(TIMEOUT, client.put("t", 0, blob(number, bytes).into()))
                .await
                .unwrap()
                .unwrap();
        }
        self.count += count;
        sleep(REST).await;
    }

    async fn kill(&mut self, nodes: &[i32]) {
        nodes.iter().for_each(|node| drop(self.processes.running.remove(node)));
        let is_fenced = |node: &i32| !self.clients.is_active(*node);
        wait_until("the nodes are fenced", || nodes.iter().all(is_fenced)).await;
    }

    async fn start(&mut self, nodes: &[i32]) {
        nodes.iter().for_each(|node| self.processes.start(*node));
        wait_until("the nodes run", || nodes.iter().all(|id| self.clients.is_active(*id))).await;
    }

    fn flip(&self, node: i32, number: usize) {
        let text = blob(number, 9);
        let found = self.processes.files(node, self.id, ".segment").into_iter().find_map(|path| {
            let position = fs::read(&path).unwrap().windows(9).position(|bytes| bytes == text)?;
            Some((path, position as u64))
        });
        let (path, position) = found.unwrap();
        let file = File::options().write(true).open(path).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, b"c", position).unwrap();
    }

    fn last_leader(&self) -> i32 {
        self.clients.partitions()[&self.id].last_known_elr[0].0
    }

    /// Each replica has all blobs and is in sync, and no election has raised an alarm.
    async fn check(&mut self) {
        let entries = self.clients.read_latest(self.id).await;
        let numbered = entries.iter().filter(|entry| entry.data.starts_with(b"blob"));
        let texts = Vec::from_iter(numbered.map(|entry| &entry.data[..9]));
        assert_eq!(texts.len(), self.count);
        assert!((0..self.count).all(|number| texts[number] == blob(number, 9)));

        for node in NODES {
            self.clients.wait_for_replica(&self.processes.address(node), self.id, &entries).await;
        }
        let is_in_sync = || self.clients.routes.image().topics().are_all_in_sync();
        wait_until("all replicas are in sync", is_in_sync).await;
        self.processes.assert_all_run();
        assert!(!(1..=3).any(|id| self.processes.output(id).contains("unclean election of")));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_replicas_with_different_flipped_bits_mend_each_other() {
    let mut outage = Outage::new(Processes::new(), 1, 50, 100).await;
    outage.kill(&NODES).await;
    for (node, number) in NODES.into_iter().zip([9, 20, 40]) {
        outage.flip(node, number);
    }
    outage.start(&NODES).await;
    outage.check().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, so CI runs it"]
async fn slow_old_segments_are_mended_and_health_names_an_entry_without_a_good_copy() {
    // The partition takes 60 % of each node, so no second copy of it would fit.
    let mut processes = Processes::new();
    processes.capacity = 17_000_000;
    let mut outage = Outage::new(processes, 1, 100, 100_000).await;
    for round in 0..4 {
        for (node, number) in NODES.into_iter().zip([2, 25, 50]) {
            outage.flip(node, number + round);
        }
        outage.check().await;
    }

    outage.kill(&NODES).await;
    fs::remove_file(outage.processes.files(11, outage.id, ".segment").pop().unwrap()).unwrap();
    outage.start(&NODES).await;
    outage.check().await;

    NODES.into_iter().for_each(|node| outage.flip(node, 7));
    let (address, offset) = (outage.processes.address(11), Offset(7));
    outage.clients.read(&address, outage.id, Freshness::Any, offset).await.unwrap_err();
    let health = outage.processes.run_with_exit_code("health --bootstrap-controller @", 1);
    assert!(health.contains(&format!("offset 7 of the partition {}", outage.id)), "{health}");
    outage.write(1, 100).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, so CI runs it"]
async fn slow_the_restore_of_an_only_replica_raises_an_alarm() {
    let (mut processes, clients) = start_nodes(Processes::new(), &[11]).await;
    processes.run("topics create t -p 1 --replication-factor 1 --bootstrap-controller @");
    let (path, snapshot) = (processes.path(11), processes.path(99));
    let mut client = clients.client();
    client.put("t", 0, "kept".into()).await.unwrap();
    copy_directory(&path, &snapshot);
    client.put("t", 0, "lost".into()).await.unwrap();
    sleep(Duration::from_secs(4)).await;

    processes.stop(11);
    fs::remove_dir_all(&path).unwrap();
    fs::rename(snapshot, path).unwrap();
    processes.start(11);
    timeout(TIMEOUT, client.put("t", 0, "later".into())).await.unwrap().unwrap();
    assert!((1..=3).any(|id| processes.output(id).contains("unclean election of t-0")));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a long check"]
async fn long_a_damaged_last_leader_does_not_lead_while_the_intact_replicas_are_away() {
    let mut outage = Outage::new(Processes::new(), 1, 500, 100).await;
    outage.kill(&NODES).await;
    let leader = outage.last_leader();
    let others = Vec::from_iter(NODES.into_iter().filter(|node| *node != leader));
    outage.flip(leader, 9);

    outage.start(&others).await;
    outage.kill(&others).await;
    outage.start(&[leader]).await;
    sleep(BEYOND_TIMEOUT).await;
    outage.start(&others).await;
    outage.check().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a long check"]
async fn long_two_restored_nodes_wait_for_the_intact_one() {
    let mut outage = Outage::new(Processes::new(), 1, 5, 100).await;
    let leader = outage.clients.partitions()[&outage.id].leader.unwrap().0;
    let intact = NODES.into_iter().find(|node| *node != leader).unwrap();
    let restored = Vec::from_iter(NODES.into_iter().filter(|node| *node != intact));
    let snapshot = |path: &Path| path.with_extension("snapshot");
    for path in restored.iter().map(|node| outage.processes.path(*node)) {
        copy_directory(&path, &snapshot(&path));
    }

    outage.write(15, 100).await;
    sleep(Duration::from_secs(4)).await;

    // The first node that stops leaves an ISR that still commits, so its log would prove nothing.
    let third = NODES.into_iter().find(|node| ![leader, intact].contains(node)).unwrap();
    for node in [third, intact, leader] {
        outage.kill(&[node]).await;
    }
    for path in restored.iter().map(|node| outage.processes.path(*node)) {
        fs::remove_dir_all(&path).unwrap();
        fs::rename(snapshot(&path), &path).unwrap();
    }

    outage.start(&restored).await;
    sleep(BEYOND_TIMEOUT).await;
    outage.start(&[intact]).await;
    outage.check().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a long check"]
async fn long_all_partitions_return_after_a_power_failure_whichever_machine_stays_dead() {
    let story = async |dead: i32| {
        let mut outage = Outage::new(Processes::new(), 12, 20, 100).await;
        outage.clients.pause = Duration::from_millis(20);
        (0..12).for_each(|partition| outage.clients.start_writer("t", partition));
        outage.clients.wait_for_writes().await;
        outage.processes.running.clear();

        let began = Instant::now();
        for id in [1, 2, 3].into_iter().chain(NODES).filter(|id| id % 10 != dead) {
            outage.processes.start(id);
        }
        for partition in 0..12 {
            let mut client = outage.clients.client();
            let put = client.put("t", partition, "again".into());
            timeout(Duration::from_secs(120), put).await.expect("a partition is down").unwrap();
        }
        println!("without machine {dead}, all partitions are back in {:.0?}", began.elapsed());

        outage.processes.start(dead);
        outage.start(&[10 + dead]).await;
        outage.clients.stop_writers().await;
        check_acknowledged_blobs(&outage.processes, &outage.clients).await;
        outage.check().await;
    };
    tokio::join!(story(1), story(2), story(3));
}

/// `QUORATE_PREVIOUS_BLOB_STORE` names a build of the example of the previous release.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "it needs the previous release"]
async fn a_rolling_upgrade_and_a_rollback_under_load_lose_nothing() {
    let previous = PathBuf::from(std::env::var_os("QUORATE_PREVIOUS_BLOB_STORE").unwrap());
    let mut processes = Processes::new();
    let current = std::mem::replace(&mut processes.program, previous.clone());
    let mut outage = Outage::new(processes, 4, 20, 100).await;
    (0..4).for_each(|partition| outage.clients.start_writer("t", partition));

    for program in [&current, &previous, &current] {
        outage.processes.program.clone_from(program);
        for id in [11, 1, 2, 3, 12, 13] {
            // Each version also continues what the other one has left in a crash.
            if id == 12 {
                drop(outage.processes.running.remove(&id));
            } else {
                outage.processes.stop(id);
            }

            wait_until("the node is fenced", || !outage.clients.is_active(id)).await;
            outage.processes.start(id);
            outage.clients.wait_for_full_isrs().await;
        }
    }

    outage.clients.stop_writers().await;
    check_acknowledged_blobs(&outage.processes, &outage.clients).await;
    outage.check().await;
}
