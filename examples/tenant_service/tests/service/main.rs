//! The service as processes. Its data is in a temporary directory, or below the URL in
//! `TEST_STORAGE`.

mod clients;
mod mistakes;
mod storage_faults;
mod storage_proxy;

use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{env, fs};

use quorate::routing::Routes;
use reqwest::{Method, StatusCode};
use tempfile::TempDir;
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};

const PATIENCE: Duration = Duration::from_secs(120);

/// A process that is killed when it is dropped.
struct Process {
    child: Child,
    address: String,
}

impl Process {
    fn spawn(command: &mut Command) -> Process {
        Process { child: command.stdout(Stdio::piped()).spawn().unwrap(), address: String::new() }
    }

    /// Waits until the process prints the address of its worker or router.
    fn started(mut self, role: &str) -> Process {
        let output = self.child.stdout.take().unwrap();
        let prefix = format!("{role} at ");
        let (sender, addresses) = mpsc::channel();
        tokio::task::spawn_blocking(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                let _ = line.strip_prefix(&prefix).map(|address| sender.send(address.to_owned()));
            }
        });
        self.address = addresses.recv_timeout(PATIENCE).expect("the process starts");
        self
    }

    fn signal(&self, name: &str) {
        let kill = format!("kill -{name} {}", self.child.id());
        assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
    }

    async fn terminate(mut self) {
        self.signal("TERM");
        wait_until("exit", async || self.child.try_wait().unwrap().is_some()).await;
        assert!(self.child.wait().unwrap().success());
    }

    async fn send(&self, method: Method, path: &str, body: &str) -> (StatusCode, String) {
        let request =
            http_client(PATIENCE).request(method, format!("http://{}{path}", self.address));
        let response = request.body(body.to_owned()).send().await.unwrap();
        (response.status(), response.text().await.unwrap())
    }

    async fn put(&self, key: &str, value: &str) {
        let (status, text) =
            self.send(Method::PUT, &format!("/tenants/demo/keys/{key}"), value).await;
        assert_eq!(status, StatusCode::NO_CONTENT, "{text}");
    }

    async fn get(&self, key: &str) -> Option<String> {
        match self.send(Method::GET, &format!("/tenants/demo/keys/{key}"), "").await {
            (StatusCode::OK, value) => Some(value),
            (StatusCode::NOT_FOUND, _) => None,
            other => panic!("{other:?}"),
        }
    }

    async fn wait_until_ready(&self) {
        let is_ready = async || self.send(Method::GET, "/readyz", "").await.0 == StatusCode::OK;
        wait_until("readiness", is_ready).await;
    }

    async fn wait_for_metric(&self, line: &str) {
        let has_line =
            async || self.send(Method::GET, "/metrics", "").await.1.lines().any(|it| it == line);
        wait_until(line, has_line).await;
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn http_client(timeout: Duration) -> reqwest::Client {
    #[allow(deprecated, reason = "ring has no post-quantum key exchange, but is easy to build")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    reqwest::Client::builder().tls_certs_only([]).no_proxy().timeout(timeout).build().unwrap()
}

async fn wait_until(what: &str, mut is_done: impl AsyncFnMut() -> bool) {
    let polling = async {
        while !is_done().await {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(PATIENCE, polling).await.unwrap_or_else(|_| panic!("waited in vain for: {what}"));
}

/// Returns a port that no other test gets. It is below the ephemeral range, because the kernel can
/// hand out an ephemeral port again before the controller starts, or while it restarts.
fn free_port() -> u16 {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let first = std::process::id() % 100 * 100;
    loop {
        let port = (10_000 + (first + COUNT.fetch_add(1, Ordering::Relaxed)) % 10_000) as u16;
        if TcpStream::connect(("127.0.0.1", port)).is_err() {
            return port;
        }
    }
}

/// The settings that the processes of one test share.
struct Site {
    directory: TempDir,
    controller: String,
    storage: String,
    has_tls: bool,
}

impl Site {
    fn new() -> Site {
        let directory = TempDir::new().unwrap();
        let storage = match env::var("TEST_STORAGE") {
            Ok(url) => format!("{url}/test{}", directory.path().file_name().unwrap().display()),
            Err(_) => directory.path().join("shards").display().to_string(),
        };
        let controller = format!("127.0.0.1:{}", free_port());
        Site { directory, controller, storage, has_tls: false }
    }

    fn with_tls(mut self) -> Site {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("create-certificates");
        let mut command = Command::new(script);
        assert!(command.arg(self.tls()).arg("IP:127.0.0.1").status().unwrap().success());
        self.has_tls = true;
        self
    }

    fn tls(&self) -> PathBuf {
        self.directory.path().join("tls")
    }

    /// The program with the certificate of `principal`.
    fn command(&self, principal: &str, arguments: &str) -> Command {
        // Cargo's variable for this path has a hyphen, so a shell script around the compiler drops
        // it.
        let test = env::current_exe().unwrap();
        let mut places = test.ancestors().map(|directory| directory.join("tenant-service"));
        let mut command = Command::new(places.find(|place| place.is_file()).unwrap());
        command.args(arguments.split(' ')).current_dir(&self.directory);
        command.env("CONTROLLERS", &self.controller).env("STORAGE", &self.storage);
        command.env("CLUSTER_ID", "Hn4xW0bUSdeY7pKf3sGv9A");
        if self.has_tls {
            command.env("TLS_DIRECTORY", self.tls().join(principal));
        }
        command
    }

    fn run(&self, principal: &str, arguments: &str) -> bool {
        self.command(principal, arguments).status().unwrap().success()
    }

    fn controller(&self) -> Process {
        Process::spawn(
            &mut self
                .command("controller", "controller --id 1 --standalone --directory controller"),
        )
    }

    fn worker(&self) -> Process {
        Process::spawn(&mut self.command("worker", "worker")).started("worker")
    }

    fn router(&self) -> Process {
        Process::spawn(&mut self.command("router", "router --listen 127.0.0.1:0")).started("router")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_runs_everything_and_keeps_the_data() {
    let site = Site::new();
    let storage = &site.storage;
    let controller = &site.controller;
    let arguments =
        format!("local --listen 127.0.0.1:0 --storage {storage} --controller {controller}");
    let start = || Process::spawn(&mut site.command("", &arguments)).started("router");

    let service = start();
    service.put("kept", "1").await;
    service.put("removed", "2").await;
    for (method, path, body, expected) in [
        (Method::DELETE, "demo/keys/removed", "", StatusCode::NO_CONTENT),
        (Method::GET, "nobody/keys/kept", "", StatusCode::NOT_FOUND),
        (Method::GET, "demo/keys/a%2Fb", "", StatusCode::BAD_REQUEST),
        (Method::PUT, "demo/keys/large", &"x".repeat(65_537), StatusCode::PAYLOAD_TOO_LARGE),
    ] {
        assert_eq!(service.send(method, &format!("/tenants/{path}"), body).await.0, expected);
    }
    service.terminate().await;

    let service = start();
    assert_eq!(service.get("kept").await.as_deref(), Some("1"));
    assert_eq!(service.get("removed").await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_deploy_with_tls_and_acls_fails_no_request() {
    let site = Site::new().with_tls();
    let _controller = site.controller();
    assert!(site.run("admin", "create-acls") && site.run("admin", "create demo"));
    assert!(!site.run("router", "delete demo") && !site.run("worker", "delete demo"));
    let mut worker = site.worker();
    let router = site.router();
    worker.wait_for_metric("quorate_worker_shards{phase=\"open\"} 4").await;

    let is_deployed = Arc::new(AtomicBool::new(false));
    let client = tokio::spawn({
        let is_deployed = is_deployed.clone();
        async move {
            let mut count = 0;
            while count < 8 || !is_deployed.load(Ordering::Relaxed) {
                router.put(&format!("key-{count}"), &count.to_string()).await;
                count += 1;
            }
            (router, count)
        }
    });
    for _ in 0..2 {
        let successor = block_in_place(|| site.worker());
        successor.wait_until_ready().await;
        std::mem::replace(&mut worker, successor).terminate().await;
    }
    is_deployed.store(true, Ordering::Relaxed);

    let (router, count) = client.await.unwrap();
    for index in 0..count {
        assert_eq!(router.get(&format!("key-{index}")).await, Some(index.to_string()));
    }
    router.wait_for_metric("tenant_service_failures_total 0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_that_is_created_again_is_empty() {
    let site = Site::new();
    let _controller = site.controller();
    assert!(site.run("admin", "create demo --shards 1"));
    let _worker = site.worker();
    let router = site.router();
    router.put("key", "old").await;

    assert!(site.run("admin", "delete demo"));
    wait_until("creation", async || site.run("admin", "create demo --shards 1")).await;
    router.put("other", "new").await;
    assert_eq!(router.get("key").await, None);

    if let Ok(tombstones) = fs::read_dir(Path::new(&site.storage).join("tombstones")) {
        assert_eq!(tombstones.count(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_succeed_and_pods_stay_ready_while_the_controllers_are_down() {
    let site = Site::new();
    let controller = site.controller();
    assert!(site.run("admin", "create demo --shards 1"));
    let worker = site.worker();
    let router = site.router();
    router.put("key", "before").await;
    worker.wait_until_ready().await;

    drop(controller);
    worker.wait_for_metric("quorate_worker_lease_remaining_seconds 0").await;
    assert_eq!(router.get("key").await.as_deref(), Some("before"));
    router.put("key", "during").await;
    assert_eq!(router.get("key").await.as_deref(), Some("during"));
    for process in [&worker, &router] {
        assert_eq!(process.send(Method::GET, "/readyz", "").await.0, StatusCode::OK);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_worker_that_reaches_no_controller_serves_nothing() {
    let site = Site::new();
    let controller = site.controller();
    assert!(site.run("admin", "create demo --shards 1"));
    let frozen = site.worker();
    let router = site.router();
    router.put("key", "old").await;

    let routes = Routes::follow(&site.controller).await.unwrap();
    let shard = routes.owner("demo", 0).await.unwrap().shard();
    frozen.signal("STOP");
    let successor = site.worker();
    successor.wait_for_metric("quorate_worker_shards{phase=\"open\"} 1").await;
    assert_eq!(router.get("key").await.as_deref(), Some("old"));
    router.put("key", "new").await;

    // Only the storage can tell the old owner now.
    drop(controller);
    frozen.signal("CONT");
    for method in [Method::GET, Method::PUT] {
        let (status, text) =
            frozen.send(method, &format!("/shards/demo/key?shard={shard}"), "stale").await;
        assert!(!status.is_success(), "{status}: {text}");
    }
    assert_eq!(router.get("key").await.as_deref(), Some("new"));
}
