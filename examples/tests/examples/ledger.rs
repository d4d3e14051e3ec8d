//! The ledger in real processes with mutual TLS, while its clients never pause.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate::routing::Routes;
use quorate::store::{Freshness, StoreError};
use quorate::{ClientSecurity, NodeId, ObserverSpec};
use quorate_test_support::PortRange;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use self::example::accounts::Transfer;
use self::example::client::Client;
use self::example::server::{Request, Response, call_node};
use crate::blob_store::linearizability::{Operation, judge};
use crate::blob_store::wait_until;
use crate::common::{ChildGuard, TIMEOUT, program, signal};

#[allow(dead_code, reason = "only its tests and its client run here")]
#[path = "../../ledger/main.rs"]
mod example;

const BOOKS: i32 = 3;
const ACCOUNTS: [&str; 2] = ["ann", "bob"];

const CREATE_CERTIFICATES: &str = r#"mkdir tls && cd tls
new_key="-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1"
openssl req -x509 $new_key -subj /CN=authority -keyout ca.key -out ca.pem
openssl req -x509 $new_key -subj /CN=ledger -CA ca.pem -CAkey ca.key -keyout ledger.pem \
  -out ledger.crt -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1
cat ledger.crt >> ledger.pem
printf 'security.protocol=SSL\nssl.keystore.type=PEM\nssl.keystore.location=tls/ledger.pem
ssl.truststore.type=PEM\nssl.truststore.location=tls/ca.pem\n' > ../client.properties"#;

/// The controllers 1 to 3, and data nodes from 11 on.
struct Site {
    running: BTreeMap<i32, ChildGuard>,
    directory: tempfile::TempDir,
    controllers: String,
    node_ports: PortRange,
    capacity: u64,
}

impl Site {
    async fn start(capacity: u64) -> (Site, Routes) {
        let ports = PortRange::reserve(3);
        let mut site = Site {
            running: BTreeMap::new(),
            directory: tempfile::tempdir().unwrap(),
            controllers: [0, 1, 2].map(|index| ports.address(index)).join(","),
            node_ports: PortRange::reserve(5),
            capacity,
        };
        let path = site.directory.path().to_owned();
        let openssl =
            Command::new("sh").args(["-ec", CREATE_CERTIFICATES]).current_dir(&path).output();
        assert!(openssl.unwrap().status.success());
        [1, 2, 3, 11, 12, 13].into_iter().for_each(|id| site.start_node(id));

        let [authority, key] =
            ["tls/ca.pem", "tls/ledger.pem"].map(|name| fs::read(path.join(name)).unwrap());
        let security = ClientSecurity::from_pem(&authority, Some(&key)).unwrap();
        let observer = ObserverSpec::new(&site.controllers).unwrap().with_client_security(security);
        let routes = timeout(TIMEOUT, Routes::start(observer)).await.unwrap().unwrap();
        wait_until("the nodes run", || (11..=13).all(|id| is_active(&routes, id))).await;

        site.admin(&format!("topics create ledger -p {BOOKS}"));
        wait_until("the topic exists", || routes.all().len() == BOOKS as usize).await;
        (site, routes)
    }

    fn command(&self) -> Command {
        let mut command = Command::new(program("ledger"));
        command.current_dir(self.directory.path());
        command
    }

    fn address(&self, id: i32) -> String {
        self.node_ports.address(id as u16 - 11)
    }

    fn start_node(&mut self, id: i32) {
        let mut command = self.command();
        command.args(["--controllers", &self.controllers, "--key", "tls/ledger.pem"]);
        command.args([
            if id <= 3 { "controller" } else { "node" },
            &id.to_string(),
            &id.to_string(),
        ]);
        if id > 3 {
            command.args([&self.address(id), "--capacity", &self.capacity.to_string()]);
        }
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.directory.path().join(format!("{id}.log")));
        self.running.insert(id, ChildGuard(command.stderr(log.unwrap()).spawn().unwrap()));
    }

    fn log(&self, id: i32) -> String {
        fs::read_to_string(self.directory.path().join(format!("{id}.log"))).unwrap()
    }

    fn stop_node(&mut self, id: i32) {
        signal(self.running[&id].0.id(), "TERM");
        assert!(self.running.remove(&id).unwrap().0.wait().unwrap().success());
    }

    fn admin_command(&self, arguments: &str) -> Command {
        let mut command = self.command();
        command.args(arguments.split(' ')).args(["--bootstrap-controller", &self.controllers]);
        command.args(["--command-config", "client.properties"]);
        command
    }

    fn admin(&self, arguments: &str) {
        let output = self.admin_command(arguments).output().unwrap();
        assert!(output.status.success(), "{arguments}: {output:?}");
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.directory.disable_cleanup(true);
            eprintln!("the logs of the processes are in {}", self.directory.path().display());
        }
    }
}

fn is_active(routes: &Routes, node: i32) -> bool {
    routes.image().broker(NodeId(node)).is_some_and(|broker| broker.is_active())
}

/// Each account has one writer, which deposits 1 again and again. So it is a register, and each
/// reply shows whether a command was lost or applied twice.
struct Load {
    routes: Routes,
    began: Instant,
    is_stopping: AtomicBool,
    history: Mutex<Vec<Operation>>,
    balances: Mutex<BTreeMap<(i32, &'static str), u64>>,
}

impl Load {
    fn start(routes: &Routes, memo_bytes: usize) -> (Arc<Load>, JoinSet<()>) {
        let (is_stopping, history, balances) = Default::default();
        let load = Arc::new(Load {
            routes: routes.clone(),
            began: Instant::now(),
            is_stopping,
            history,
            balances,
        });
        let mut tasks = JoinSet::new();
        for (book, account) in (0..BOOKS).flat_map(|book| ACCOUNTS.map(|account| (book, account))) {
            load.balances.lock().insert((book, account), 0);
            tasks.spawn(load.clone().keep_paying(book, account, memo_bytes));
        }
        (load, tasks)
    }

    fn record(&self, verb: &'static str, key: (i32, &str), balance: u64, start: Duration) {
        self.history.lock().push(Operation {
            verb,
            key: format!("{key:?}"),
            value: if balance == 0 { String::new() } else { balance.to_string() },
            outcome: "ok",
            worker: String::new(),
            start_ns: start.as_nanos(),
            end_ns: self.began.elapsed().as_nanos(),
        });
    }

    async fn keep_paying(self: Arc<Self>, book: i32, account: &'static str, memo_bytes: usize) {
        let mut client = Client::new(self.routes.clone(), book).await.unwrap();
        let deposit =
            Transfer { from: None, to: account.into(), amount: 1, memo: ".".repeat(memo_bytes) };
        for balance in (1..).take_while(|_| !self.is_stopping.load(Ordering::Relaxed)) {
            let start = self.began.elapsed();
            assert_eq!(client.transfer(deposit.clone()).await.unwrap(), Ok(balance));
            self.record("PUT", (book, account), balance, start);
            self.balances.lock().insert((book, account), balance);
        }
    }

    /// Reads at one node, whether it leads or not.
    async fn keep_reading(self: Arc<Self>, book: i32, address: String) {
        let partition = self.routes.owner("ledger", book).await.unwrap().partition();
        let request = Request::Balance(Freshness::Latest, ACCOUNTS[0].into());
        while !self.is_stopping.load(Ordering::Relaxed) {
            let start = self.began.elapsed();
            match call_node(&address, partition, &request).await {
                Ok(Ok(Response::Balance(_, balance))) => {
                    self.record("GET", (book, ACCOUNTS[0]), balance, start)
                }
                Ok(Err(error)) => assert!(error.is_retriable(), "{error}"),
                _ => {}
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    async fn wait_for_deposits(&self, count: u64) {
        let before = self.balances.lock().clone();
        let has_grown =
            || self.balances.lock().iter().all(|(key, now)| *now >= before[key] + count);
        wait_until("each account has grown", has_grown).await;
    }

    async fn wait_until_in_sync(&self) {
        wait_until("the ISRs are full", || self.routes.image().topics().are_all_in_sync()).await;
        self.wait_for_deposits(5).await;
    }

    /// Each replica must have the final balances.
    async fn finish(&self, tasks: JoinSet<()>) {
        self.is_stopping.store(true, Ordering::Relaxed);
        timeout(TIMEOUT, tasks.join_all()).await.unwrap();
        let balances = self.balances.lock().clone();
        for ((book, account), expected) in balances {
            let client = Client::new(self.routes.clone(), book).await.unwrap();
            let token = client.balance(account).await.unwrap().0.unwrap();
            let image = self.routes.image();
            for node in image.topics().partition(token.partition).unwrap().isr {
                let request = Request::Balance(Freshness::After(token), account.into());
                let response =
                    call_node(image.advertised_address(node).unwrap(), token.partition, &request);
                let Ok(Ok(Response::Balance(_, balance))) = response.await else {
                    panic!("{node}")
                };
                assert_eq!(balance, expected, "{account} in book {book} on {node}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Go and two minutes; `.ci/run long` runs it"]
async fn long_no_command_is_lost_or_applied_twice_and_latest_reads_are_linearizable() {
    let (mut site, routes) = Site::start(1 << 30).await;
    let (load, mut tasks) = Load::start(&routes, 20_000);
    for (book, node) in (0..BOOKS).flat_map(|book| (11..=15).map(move |node| (book, node))) {
        tasks.spawn(load.clone().keep_reading(book, site.address(node)));
    }
    load.wait_for_deposits(100).await;

    for (book, name) in [(0, "KILL"), (1, "STOP"), (2, "KILL"), (0, "STOP")] {
        let leader = routes.owner("ledger", book).await.unwrap().node.0;
        signal(site.running[&leader].0.id(), name);
        wait_until("the leader is fenced", || !is_active(&routes, leader)).await;
        load.wait_for_deposits(20).await;
        if name == "STOP" {
            signal(site.running[&leader].0.id(), "CONT")
        } else {
            site.start_node(leader)
        }
        load.wait_until_in_sync().await;
    }

    // A new node replaces a dead one, and another takes over from a drained one.
    site.running.remove(&11);
    site.start_node(14);
    wait_until("the dead node is empty", || {
        routes.image().topics().replicas_on(NodeId(11)).count() == 0
    })
    .await;
    site.start_node(15);
    wait_until("the new node runs", || is_active(&routes, 15)).await;
    site.admin("brokers drain 12");
    site.stop_node(12);
    load.wait_until_in_sync().await;
    assert!([14, 15].iter().all(|id| site.log(*id).contains("has copied a checkpoint")));

    for node in [13, 14, 15] {
        site.stop_node(node);
        site.start_node(node);
        load.wait_until_in_sync().await;
    }
    let all = Vec::from_iter(std::mem::take(&mut site.running).into_keys());
    all.into_iter().for_each(|id| site.start_node(id));
    load.wait_for_deposits(20).await;
    load.wait_until_in_sync().await;

    load.finish(tasks).await;
    let verdict = judge("ledger", &load.history.lock());
    assert!(verdict.starts_with("Ok "), "{verdict}; open target/linearizability/ledger.html");
    println!("{verdict}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits for several checkpoints; `.ci/run long` runs it"]
async fn long_a_cluster_that_its_clients_fill_trims_and_returns_by_itself() {
    let capacity = 24 << 20;
    let (site, routes) = Site::start(capacity).await;
    let (load, tasks) = Load::start(&routes, 200_000);

    // Each round writes more than a node can hold.
    for _ in 0..3 {
        load.wait_for_deposits(25).await;
    }
    assert!((11..=13).any(|id| site.log(id).contains("out of space")));
    load.finish(tasks).await;

    let client = Client::new(routes, 0).await.unwrap();
    let from_start = client.next(None).await.unwrap_err();
    assert!(matches!(from_start.downcast_ref(), Some(StoreError::Expired { .. })), "{from_start}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, so CI runs it"]
async fn slow_a_deleted_ledger_returns_from_its_backup_although_nodes_are_killed_halfway() {
    let (mut site, routes) = Site::start(1 << 30).await;
    let (load, tasks) = Load::start(&routes, 100_000);
    for _ in 0..6 {
        load.wait_for_deposits(5).await;
    }
    let acknowledged = load.balances.lock().clone();

    // The pipe holds the backup up until its leader is dead.
    let mut backup = ChildGuard(
        site.admin_command("topics backup ledger -").stdout(Stdio::piped()).spawn().unwrap(),
    );
    let (mut file, mut pipe) = (vec![0; 1000], backup.0.stdout.take().unwrap());
    pipe.read_exact(&mut file).unwrap();
    let leader = routes.owner("ledger", 0).await.unwrap().node.0;
    site.running.remove(&leader);
    pipe.read_to_end(&mut file).unwrap();
    assert!(backup.0.wait().unwrap().success());
    site.start_node(leader);
    load.wait_until_in_sync().await;
    load.finish(tasks).await;

    fs::write(site.directory.path().join("backup"), &file).unwrap();
    let verify =
        site.command().args(["topics", "backup", "--verify", "backup", "--json"]).output().unwrap();
    let contents: serde_json::Value = serde_json::from_slice(&verify.stdout).unwrap();
    site.admin("topics delete ledger");

    let mut restore =
        ChildGuard(site.admin_command("topics restore -").stdin(Stdio::piped()).spawn().unwrap());
    restore.0.stdin.take().unwrap().write_all(&file[..file.len() - 1]).unwrap();
    assert!(!restore.0.wait().unwrap().success());
    site.running.remove(&leader);
    site.start_node(leader);
    site.admin("topics restore backup");

    for book in 0..BOOKS {
        let (client, mut deposits) = (Client::new(routes.clone(), book).await.unwrap(), 0);
        for account in ACCOUNTS {
            let balance = client.balance(account).await.unwrap().1;
            assert!(balance >= acknowledged[&(book, account)]);
            deposits += balance;
        }

        // A change of the leader can skip an offset.
        let end = contents["partitions"][book as usize]["end"].as_u64().unwrap();
        assert!((deposits..deposits + 5).contains(&end), "{deposits} deposits before offset {end}");
    }
}
