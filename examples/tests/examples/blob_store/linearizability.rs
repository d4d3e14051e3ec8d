//! Porcupine judges the `Latest` reads of a store whose leaders are killed and frozen.
//!
//! Each partition is a register, whose value is its last blob. The checker is the Go program in
//! `checks/interop/linearizability/checker`. The histories, and Porcupine's view of a violation,
//! stay in `target/linearizability`.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::Serialize;

use super::*;

const NODES: [i32; 3] = [11, 12, 13];
const WRITERS_PER_PARTITION: usize = 2;

/// Porcupine's memory grows with the square of a history's length, so the clients pause.
const PAUSE: Duration = Duration::from_millis(5);

/// One line of a history.
#[derive(Clone, Serialize)]
pub(crate) struct Operation {
    pub verb: &'static str,
    pub key: String,
    pub value: String,
    pub outcome: &'static str,
    pub worker: String,
    pub start_ns: u128,
    pub end_ns: u128,
}

struct Recorder {
    began: Instant,
    is_stopping: AtomicBool,
    history: Mutex<Vec<Operation>>,
    /// The highest acknowledged offset of each partition. A read begins there, so it is short.
    acknowledged: Mutex<BTreeMap<PartitionId, Offset>>,
}

impl Recorder {
    /// An operation that succeeds now.
    fn operation(
        &self,
        verb: &'static str,
        id: PartitionId,
        value: String,
        worker: &str,
        start: Duration,
    ) -> Operation {
        Operation {
            verb,
            key: id.index.to_string(),
            value,
            outcome: "ok",
            worker: worker.to_owned(),
            start_ns: start.as_nanos(),
            end_ns: self.began.elapsed().as_nanos(),
        }
    }

    fn last_offset(&self, id: PartitionId) -> Offset {
        self.acknowledged.lock().get(&id).copied().unwrap_or(Offset::ZERO)
    }

    /// A put with all its retries is one operation, so a retry must not store the blob again.
    async fn keep_writing(self: Arc<Self>, mut client: Client, id: PartitionId, writer: usize) {
        for number in (0..).take_while(|_| !self.is_stopping.load(Ordering::Relaxed)) {
            let value = format!("{writer}-{number}");
            let start = self.began.elapsed();
            let token = client.put("t", id.index as u64, value.clone().into()).await.unwrap();
            let operation = self.operation("PUT", id, value, "the leader", start);
            self.history.lock().push(operation);

            let offset = token.offset.max(self.last_offset(id));
            self.acknowledged.lock().insert(id, offset);
            sleep(PAUSE).await;
        }
    }

    /// Reads at one node, whether it leads or not.
    async fn keep_reading(self: Arc<Self>, client: Client, id: PartitionId, address: String) {
        while !self.is_stopping.load(Ordering::Relaxed) {
            match self.read(&client, id, &address, Freshness::Latest).await {
                Some(operation) => self.history.lock().push(operation),
                None => sleep(4 * PAUSE).await,
            }
            sleep(PAUSE).await;
        }
    }

    /// A node that lacks the last acknowledged blob returns none, which is the initial value.
    async fn read(
        &self,
        client: &Client,
        partition: PartitionId,
        address: &str,
        freshness: Freshness,
    ) -> Option<Operation> {
        let from = self.last_offset(partition);
        let request = Request::Read { partition, freshness, from, max_bytes: usize::MAX };
        let start = self.began.elapsed();
        let Ok(Response::Blobs(entries)) = client.call_node(address, &request).await else {
            return None;
        };

        let value = entries.last().map(|entry| String::from_utf8_lossy(&entry.data).into_owned());
        Some(self.operation("GET", partition, value.unwrap_or_default(), address, start))
    }

    /// Waits until each partition has acknowledged more puts, and has served more reads.
    async fn wait_for_progress(&self, partitions: &[PartitionId]) {
        let before = self.history.lock().len();
        let has_progress = |id: &PartitionId, verb| {
            let key = id.index.to_string();
            let history = self.history.lock();
            let new = history[before..].iter();
            new.filter(|operation| operation.verb == verb && operation.key == key).count() >= 20
        };
        let have_progress =
            || partitions.iter().all(|id| has_progress(id, "PUT") && has_progress(id, "GET"));
        wait_until("each partition is written and read", have_progress).await;
    }
}

/// Sends reads to a frozen node that has lost its leaderships, and thaws it. Returns the results of
/// the reads with `Freshness::Any`, which show what the node would serve without a confirmation.
async fn read_at_frozen_leader(
    processes: &Processes,
    clients: &Clients,
    recorder: &Arc<Recorder>,
    node: i32,
) -> Vec<Operation> {
    let mut reads = JoinSet::new();
    for id in clients.partitions().into_keys() {
        for freshness in [Freshness::Latest, Freshness::Any] {
            let (recorder, client) = (recorder.clone(), clients.client());
            let address = processes.address(node);
            reads.spawn(async move {
                (freshness, recorder.read(&client, id, &address, freshness).await)
            });
        }
    }

    // While the controllers are frozen, the old leader cannot learn that it has a successor.
    (1..=3).for_each(|controller| processes.signal(controller, "STOP"));
    processes.signal(node, "CONT");
    sleep(Duration::from_millis(500)).await;
    (1..=3).for_each(|controller| processes.signal(controller, "CONT"));

    let mut unconfirmed = Vec::new();
    for (freshness, operation) in timeout(TIMEOUT, reads.join_all()).await.unwrap() {
        match freshness {
            Freshness::Latest => recorder.history.lock().extend(operation),
            _ => unconfirmed.extend(operation),
        }
    }
    unconfirmed
}

/// Returns the checker's output, which begins with the verdict.
pub(crate) fn judge(name: &str, history: &[Operation]) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let results = root.join("target/linearizability");
    fs::create_dir_all(&results).unwrap();
    let path = results.join(format!("{name}.jsonl"));
    let lines = history.iter().map(|operation| serde_json::to_string(operation).unwrap() + "\n");
    fs::write(&path, lines.collect::<String>()).unwrap();

    let view = path.with_extension("html");
    let _ = fs::remove_file(&view);
    let mut command = Command::new("go");
    command.current_dir(root.join("checks/interop/linearizability/checker"));
    command.args(["run", "-buildvcs=false", "."]).args([&path, &view]);
    let output = command.output().expect("this test needs Go 1.27 or newer");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Go, and has a phase of its own in CI"]
async fn porcupine_finds_latest_reads_linearizable() {
    let (mut processes, clients) = start_nodes(Processes::new(), &NODES).await;
    processes.run("topics create t -p 3 --config min.insync.replicas=2 --bootstrap-controller @");
    wait_until("the topic exists", || clients.partitions().len() == 3).await;
    let partitions = Vec::from_iter(clients.partitions().into_keys());

    let recorder = Arc::new(Recorder {
        began: Instant::now(),
        is_stopping: AtomicBool::new(false),
        history: Mutex::default(),
        acknowledged: Mutex::default(),
    });
    let mut tasks = JoinSet::new();
    for &id in &partitions {
        for writer in 0..WRITERS_PER_PARTITION {
            tasks.spawn(recorder.clone().keep_writing(clients.client(), id, writer));
        }
        for node in NODES {
            let address = processes.address(node);
            tasks.spawn(recorder.clone().keep_reading(clients.client(), id, address));
        }
    }
    recorder.wait_for_progress(&partitions).await;

    let mut unconfirmed = Vec::new();
    for (id, signal) in partitions.iter().cycle().zip(["STOP", "KILL", "STOP", "KILL", "STOP"]) {
        let leader = clients.routes.owner("t", id.index).await.unwrap().node.0;
        processes.signal(leader, signal);
        wait_until("the leader is fenced", || !clients.is_active(leader)).await;
        recorder.wait_for_progress(&partitions).await;

        if signal == "STOP" {
            unconfirmed
                .extend(read_at_frozen_leader(&processes, &clients, &recorder, leader).await);
        } else {
            processes.start(leader);
        }
        wait_until("the ISRs are full", || clients.routes.image().topics().are_all_in_sync()).await;
        recorder.wait_for_progress(&partitions).await;
    }

    // Each put ends, so the history has no operation with an unknown outcome.
    recorder.is_stopping.store(true, Ordering::Relaxed);
    timeout(TIMEOUT, tasks.join_all()).await.unwrap();
    let history = recorder.history.lock().clone();
    let verdict = judge("blob-store", &history);
    assert!(verdict.starts_with("Ok "), "{verdict}; open target/linearizability/blob-store.html");
    println!("{verdict}");

    // The control shows that these faults cause stale reads, and that Porcupine notices them.
    let verdict = judge("blob-store-control", &[history, unconfirmed].concat());
    assert!(verdict.starts_with("Illegal "), "{verdict}");
}
