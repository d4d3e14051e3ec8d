//! The plain binary as the controller of workers that run on the library, and the commands for
//! their shards.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate::shards::{
    CloseReason, Grant, RunningWorker, ShardError, ShardInfo, ShardOwner, WorkerSpec,
};
use quorate::types::{Endpoint, NodeId, WallTime};
use quorate::{BrokerSpec, FormatOptions};
use quorate_test_support::DatalessBroker;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::sync::RwLock;

use crate::deletion_proxy::DeletionProxy;
use crate::metrics::{metric_value, request};
use crate::process::{CommandLine, Process, free_port, run_quorate, wait_until};
use crate::process_cluster::{CLUSTER_ID, controller_properties};

/// The code of all workers.
#[derive(Clone, Default)]
struct Store {
    is_broken: Arc<AtomicBool>,
    /// `prepare` and `open` wait while a test holds this.
    gate: Arc<RwLock<()>>,
}

impl ShardOwner for Store {
    type Shard = ();

    async fn prepare(&self, _: &ShardInfo) -> Result<(), ShardError> {
        drop(self.gate.read().await);
        Ok(())
    }

    async fn open(&self, _: &ShardInfo, _: Grant) -> Result<(), ShardError> {
        drop(self.gate.read().await);
        if self.is_broken.load(Ordering::Relaxed) {
            return Err("no bucket\u{1b}[2J".into());
        }
        Ok(())
    }

    async fn close(&self, (): (), _: CloseReason) -> Result<(), ShardError> {
        Ok(())
    }
}

struct ShardControllerProcess {
    controller: Process,
    runtime: Runtime,
    directory: TempDir,
    address: String,
    http_port: u16,
    store: Store,
}

impl CommandLine for ShardControllerProcess {
    fn directory(&self) -> &Path {
        self.directory.path()
    }

    fn controller_address(&self) -> String {
        self.address.clone()
    }
}

impl ShardControllerProcess {
    fn start() -> ShardControllerProcess {
        ShardControllerProcess::start_with("")
    }

    fn start_with(settings: &str) -> ShardControllerProcess {
        let directory = TempDir::new().unwrap();
        let port = free_port();
        let http_port = free_port();
        let address = format!("localhost:{port}");
        let properties = format!(
            "{}controller.quorum.bootstrap.servers={address}\nquorate.shards.enable=true\nmin.insync.replicas=2\n\
             broker.session.timeout.ms=3000\nbroker.heartbeat.interval.ms=500\n\
             quorate.metrics.listener=localhost:{http_port}\n{settings}",
            controller_properties(1, port)
        );
        fs::write(directory.path().join("c.properties"), properties).unwrap();
        let format = ["format", "-c", "c.properties", "--cluster-id", CLUSTER_ID, "--standalone"];
        assert!(run_quorate(directory.path(), &format).status.success());

        let controller = Process::start(directory.path(), "c.properties", &[]);
        let runtime = Runtime::new().unwrap();
        let store = Store::default();
        ShardControllerProcess { controller, runtime, directory, address, http_port, store }
    }

    fn spec(&self, id: i32) -> WorkerSpec {
        let spec = WorkerSpec::new(&self.address).unwrap().with_id(NodeId(id));
        spec.with_address(format!("host-{id}:7000")).with_label("zone", "a")
    }

    fn start_worker(&self, id: i32) -> RunningWorker<Store> {
        self.runtime.block_on(self.spec(id).start(self.store.clone())).unwrap()
    }

    fn json(&self, command: &str) -> Value {
        self.run_json(command).1
    }

    /// Repeats a command until its output has the text, and returns that output.
    #[track_caller]
    fn wait_for(&self, command: &str, text: &str) -> String {
        let mut output = String::new();
        let has_text = wait_until(|| {
            output = self.run(command).1;
            output.contains(text)
        });
        assert!(has_text, "{output}");
        output
    }

    #[track_caller]
    fn wait_for_shard(&self, phase: &str, owner: i32) -> Value {
        let mut shard = Value::Null;
        let fits = wait_until(|| {
            shard = self.json("topics describe users")[0]["shards"][0].clone();
            shard["phase"] == phase && shard["owner"] == owner
        });
        assert!(fits, "{shard}");
        shard
    }

    fn status_page(&self) -> Value {
        let response = request(self.http_port, "GET", "/status.json");
        serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
    }

    fn metric(&self, name: &str) -> Option<f64> {
        metric_value(&request(self.http_port, "GET", "/metrics"), name)
    }
}

#[test]
fn a_shard_is_created_listed_and_moved_without_a_problem() {
    let cluster = ShardControllerProcess::start();

    // Workers that start in an empty cluster need no trial, so only the command moves the shard.
    let workers = [4, 5].map(|id| cluster.start_worker(id));
    assert!(wait_until(|| workers
        .iter()
        .all(|it| cluster.runtime.block_on(it.status()).is_ready())));
    for event in ["worker 4 registered", "worker 4 unfenced"] {
        assert!(cluster.controller.wait_for_log(event), "{}", cluster.controller.log());
    }

    assert_eq!(cluster.run("brokers drain 5").0, 0);
    assert_eq!(cluster.run("topics create users -p 1 --single-owner").0, 0);
    let shard = cluster.wait_for_shard("open", 4);
    assert_eq!(shard["address"], "host-4:7000");
    assert_eq!(cluster.run("topics list"), (0, "users\n".to_owned()));
    assert_eq!(cluster.run("topics describe other").0, 1);

    // The last worker must not stop.
    let (code, text) = cluster.run("health --without 4");
    assert!(code == 1 && text.contains("1 shard would have no worker"), "{text}");
    let (code, text) = cluster.run("shards move users 0 --to 6");
    assert!(code == 1 && text.contains("6 is not an active worker"), "{text}");

    assert_eq!(cluster.run("brokers restore 5").0, 0);
    let (code, text) = cluster.run("health --without 4");
    assert!(code == 0 && !text.contains("replicas"), "{text}");
    let (_, text) = cluster.run("brokers list");
    let row = "\n4   worker  active  –     100     1         1      host-4:7000  zone=a\n";
    assert!(text.contains(row), "{text}");
    assert_eq!(cluster.json("brokers list")[1]["labels"], json!({"zone": "a"}));

    let gate = cluster.store.gate.blocking_write();
    assert_eq!(cluster.json("shards move users 0 --to 5")["outcome"], "moves to worker 5");
    assert_eq!(cluster.wait_for_shard("preparing", 4)["target"], 5);
    assert_eq!(cluster.json("health")["problems"], json!([]));

    let page = cluster.status_page();
    assert_eq!(page["problems"], json!([]));
    assert_eq!(page["partitions"]["underReplicated"]["count"], 0);
    let worker = &page["brokers"]["listed"][1];
    assert_eq!((&worker["address"], &worker["labels"]), (&json!("host-5:7000"), &json!("zone=a")));

    drop(gate);
    let moved = cluster.wait_for_shard("open", 5);
    assert!(moved["epoch"].as_i64() > shard["epoch"].as_i64());
    assert!(cluster.run("topics describe").1.contains("open   5      host-5:7000"));
    assert_eq!(
        cluster.metric("kafka_controller_controllerstats_uncleanleaderelections_total"),
        Some(0.0)
    );
}

#[test]
fn a_shard_that_cannot_open_is_shown_with_its_escaped_reason() {
    let cluster = ShardControllerProcess::start();
    let worker = cluster.start_worker(4);
    cluster.store.is_broken.store(true, Ordering::Relaxed);
    assert_eq!(cluster.run("topics create users -p 1 --single-owner").0, 0);

    let reason = "failed on worker 4: ";
    for command in ["health", "health --json", "topics describe", "table quorate:shard-failures"] {
        let text = cluster.wait_for(command, reason);
        assert!(text.contains("no bucket") && !text.contains('\u{1b}'), "{text}");
    }
    assert_eq!(cluster.json("health")["problems"][0]["kind"], "failingShards");
    assert!(wait_until(|| cluster.metric("quorate_shards_unserved") == Some(1.0)));
    let page = cluster.status_page();
    let state = page["shards"]["failing"]["examples"][0]["shardState"].as_str().unwrap();
    assert!(state.contains(reason) && !state.contains('\u{1b}'), "{state}");

    cluster.store.is_broken.store(false, Ordering::Relaxed);
    cluster.wait_for("health", "No problem");
    cluster.runtime.block_on(worker.leave()).unwrap();
    cluster.wait_for("health", "1 problem:\n- 1 shard is not served, for lack of a worker");
}

#[test]
fn a_quarantined_shard_opens_after_a_retry_of_its_topic() {
    quarantine_and_retry("users", "users");
}

#[test]
fn a_quarantined_shard_opens_after_a_retry_of_all_topics() {
    quarantine_and_retry("--all", "the cluster");
}

fn quarantine_and_retry(argument: &str, subject: &str) {
    let cluster = ShardControllerProcess::start();
    let status = |worker: &RunningWorker<Store>| cluster.runtime.block_on(worker.status());

    // A crash counts against a shard only if the worker has survived other shards.
    cluster.wait_for("topics create control -p 6 --single-owner", "control created");
    let mut workers = Vec::from([4, 5, 6].map(|id| cluster.start_worker(id)));
    assert!(wait_until(|| workers.iter().all(|worker| status(worker).is_ready())));
    assert_eq!(cluster.run("topics delete control").0, 0);
    assert!(wait_until(|| workers[0].metadata().image.topics().by_name("control").is_none()));

    // Dropping a worker is a crash.
    let gate = cluster.store.gate.blocking_write();
    assert_eq!(cluster.run("topics create users -p 1 --single-owner").0, 0);
    for survivor_count in [2, 1] {
        assert!(wait_until(|| {
            workers.retain(|worker| status(worker).calls["open"].running == 0);
            workers.len() == survivor_count
        }));
    }
    drop(gate);

    let text = cluster.wait_for("health", "1 shard is not served, and quarantined");
    assert!(text.contains("quorate shards retry") && text.contains("brokers unregister"), "{text}");
    assert_eq!(cluster.metric("quorate_shards_quarantined"), Some(1.0));
    assert_eq!(
        cluster.run(&format!("shards retry {argument}")),
        (0, format!("{subject} has 1 shard whose quarantine has ended\n"))
    );
    cluster.wait_for_shard("open", workers[0].id().0);
    assert_eq!(cluster.json("shards retry users 0")["outcome"], "needs no retry");
}

#[test]
fn an_open_that_hangs_is_reported_as_unserved() {
    let cluster = ShardControllerProcess::start();
    let _worker = cluster.start_worker(4);
    let _gate = cluster.store.gate.blocking_write();
    assert_eq!(cluster.run("topics create users -p 1 --single-owner").0, 0);

    #[allow(clippy::disallowed_methods, reason = "the limit is one of real time")]
    std::thread::sleep(std::time::Duration::from_secs(8));
    cluster.wait_for("health", "users-0: opening on worker 4; not served for ");
    assert!(wait_until(|| cluster.metric("quorate_shards_unserved") == Some(1.0)));
}

#[test]
fn the_commands_for_replicas_and_for_shards_refuse_each_others_topics() {
    let cluster = ShardControllerProcess::start();
    let directory = cluster.directory.path().join("broker");
    FormatOptions::new(directory.clone(), CLUSTER_ID, NodeId(7)).format(WallTime(0)).unwrap();
    let controllers = vec![cluster.address.parse().unwrap()];
    let spec = BrokerSpec::formatted(NodeId(7), CLUSTER_ID, directory, controllers);
    let _broker = cluster.runtime.block_on(DatalessBroker::start(spec)).unwrap();
    cluster.wait_for("topics create orders -p 1 -r 1", "orders created");
    assert_eq!(cluster.json("topics describe orders")[0]["partitions"][0]["replicas"], json!([7]));
    for command in ["shards retry orders 0", "shards move orders 0 --to 7"] {
        let (code, text) = cluster.run(command);
        assert!(code == 1 && text.contains("not a shard of a single-owner topic"), "{text}");
    }

    let socket = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap();
    let endpoint = Endpoint { name: "PLAINTEXT".into(), host: "127.0.0.1".into(), port: 0 };
    let spec = cluster.spec(4).with_broker(|broker| broker.with_listener(endpoint, socket));
    let worker = cluster.runtime.block_on(spec.start(())).unwrap();
    let broker = worker.broker().clone();
    cluster.runtime.spawn(async move {
        while let Some(mut connection) = broker.accept().await {
            tokio::spawn(async move { connection.next_request().await.is_some() });
        }
    });

    assert_eq!(cluster.run("topics create users -p 1 --single-owner").0, 0);
    cluster.wait_for_shard("open", 4);
    let (code, text) = cluster.run_locally(&format!("rebalance --bootstrap-server {address}"));
    assert!(code == 1 && text.contains("users is a single-owner topic"), "{text}");

    // With the controllers, the plan has neither the worker nor its shard.
    let servers = format!("--bootstrap-server {address} --controllers {}", cluster.address);
    let (_, text) = cluster.run_locally(&format!("rebalance {servers} --remove-brokers 7 --json"));
    let plan: Value = serde_json::from_str(&text).expect(&text);
    assert_eq!((plan["brokers"].as_array().unwrap().len(), &plan["replicas"]), (1, &json!(1)));
}

#[test]
fn a_worker_is_drained_once_another_one_can_take_its_shards() {
    let cluster = ShardControllerProcess::start();
    let _first = cluster.start_worker(4);
    assert_eq!(cluster.run("topics create users -p 1 --single-owner").0, 0);
    cluster.wait_for_shard("open", 4);
    let (code, text) = cluster.run("brokers drain 4");
    assert!(code == 1 && text.contains("It keeps users-0: no worker is available"), "{text}");

    let _second = cluster.start_worker(5);
    cluster.wait_for("brokers drain 4 --no-wait", "worker 4 has no shards, and may stop");
    cluster.wait_for_shard("open", 5);
}

#[test]
fn the_binary_backs_up_and_recovers_a_cluster_with_shards() {
    let mut cluster = ShardControllerProcess::start();
    let worker = cluster.start_worker(4);
    assert_eq!(cluster.run("topics create users -p 1 --single-owner").0, 0);
    cluster.wait_for_shard("open", 4);
    assert_eq!(cluster.run("backup -o backup").0, 0);
    drop(worker);
    assert!(cluster.controller.terminate().success());

    let (_, text) = cluster.run_locally("snapshot show data-1");
    assert!(text.contains("worker host-4:7000") && text.contains("one owner"), "{text}");
    for command in [
        "dump data-1/__cluster_metadata-0/00000000000000000000.log",
        "info --config c.properties",
        "recover --rehearse --from backup",
    ] {
        let (code, text) = cluster.run_locally(command);
        assert_eq!(code, 0, "{command}: {text}");
    }

    fs::remove_dir_all(cluster.directory.path().join("data-1")).unwrap();
    let (code, text) = cluster.run_locally("recover --config c.properties --from backup --execute");
    assert!(code == 0 && text.contains("1. quorate start c.properties"), "{text}");

    cluster.controller = Process::start(cluster.directory.path(), "c.properties", &[]);
    let _worker = cluster.start_worker(5);
    cluster.wait_for_shard("open", 5);
}

#[test]
fn a_deletion_whose_response_is_lost_spares_the_next_topic_of_that_name() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let cluster =
        ShardControllerProcess::start_with(&format!("advertised.listeners=CONTROLLER://{address}"));
    let proxy = DeletionProxy::start(listener, cluster.address.clone());
    let _worker = cluster.start_worker(4);
    let create = || cluster.run("topics create users -p 1 --single-owner").0 == 0;
    assert!(create());

    let directory = cluster.directory().to_owned();
    let deletion = cluster.runtime.spawn_blocking(move || {
        run_quorate(&directory, &["topics", "delete", "users", "--bootstrap-controller", &address])
    });
    assert!(wait_until(|| proxy.attempts.load(Ordering::SeqCst) > 1));
    assert!(wait_until(create));
    cluster.wait_for_shard("open", 4);
    let before = cluster.json("topics describe users");

    proxy.allows_retries.store(true, Ordering::SeqCst);
    let output = cluster.runtime.block_on(deletion).unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(cluster.json("topics describe users"), before);
}
