//! Runs the commands of `docs/operations/security.md`, and tries what its principals may not do.
#![allow(clippy::disallowed_methods)] // The test waits.

use std::fs::{self, File};
use std::process::{Child, Command, Output};
use std::time::{Duration, Instant};

use quorate_test_support::PortRange;

use crate::common::program;

const GUIDE: &str = include_str!("../../../docs/operations/security.md");
const TIMEOUT: Duration = Duration::from_secs(60);

/// The first code block of the guide in that language that contains a text.
fn code_block(language: &str, text: &str) -> &'static str {
    let fence = format!("```{language}\n");
    let mut blocks = GUIDE.split(&fence).skip(1).filter_map(|rest| rest.split("```").next());
    blocks.find(|block| block.contains(text)).unwrap()
}

/// The processes of the example, which are killed when this is dropped.
struct Deployment {
    children: Vec<Child>,
    controllers: String,
    directory: tempfile::TempDir,
}

impl Deployment {
    fn new() -> Deployment {
        let ports = PortRange::reserve(3);
        let controllers = [0, 1, 2].map(|index| ports.address(index)).join(",");
        Deployment { children: Vec::new(), controllers, directory: tempfile::tempdir().unwrap() }
    }

    /// A shell in which `secure_manager` and `$ROUTER` are the example.
    fn shell(&self, script: &str) -> Command {
        let script = script.replace("secure_manager --as", "\"$ROUTER\" --as");
        let script = script.replace("deploy/", concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/"));
        let mut shell = Command::new("sh");
        shell.args(["-ec", &script]).current_dir(self.directory.path());
        shell.env("CONTROLLERS", &self.controllers).env("ROUTER", program("secure_manager"));
        // That example has all subcommands of the `quorate` binary, which is in another package.
        shell.env("STORE", program("blob_store"));
        shell.env("QUORATE", program("custom_controller"));
        shell
    }

    fn run(&self, script: &str) -> Output {
        self.shell(script).output().unwrap()
    }

    /// Retries, because a standby learns a new ACL later than the active controller.
    fn assert_succeeds(&self, script: &str) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let output = self.run(script);
            if output.status.success() {
                return;
            }
            assert!(Instant::now() < deadline, "{script}: {output:?}\n{}", self.output());
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    fn assert_fails(&self, script: &str, message: &str) {
        let output = self.run(script);
        let has_message = String::from_utf8_lossy(&output.stderr).contains(message);
        assert!(!output.status.success() && has_message, "{script}: {output:?}");
    }

    /// Starts a command whose output is appended to the file `output`.
    fn start(&mut self, command: &str) {
        let path = self.directory.path().join("output");
        let file = File::options().create(true).append(true).open(path).unwrap();
        let mut shell = self.shell(&format!("exec {command}"));
        self.children.push(shell.stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap());
    }

    fn output(&self) -> String {
        fs::read_to_string(self.directory.path().join("output")).unwrap()
    }

    fn wait_for_output(&self, text: &str) {
        let deadline = Instant::now() + TIMEOUT;
        while !self.output().contains(text) {
            assert!(Instant::now() < deadline, "no {text:?} in {}", self.output());
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        for child in &mut self.children {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

#[test]
fn the_guide_has_the_code_of_its_example() {
    let unindent = |code: &str| Vec::from_iter(code.lines().map(str::trim)).join("\n");
    let example = unindent(include_str!("../../secure_manager.rs"));
    for text in ["ControllerSpec", "let security"] {
        let excerpt = unindent(code_block("rust,ignore", text));
        assert!(example.contains(&excerpt), "change both in the same way:\n{excerpt}");
    }

    let excerpt = unindent(code_block("rust,ignore", "BrokerSpec"));
    assert!(unindent(include_str!("../../blob_store/main.rs")).contains(&excerpt), "{excerpt}");
    for text in ["TlsStream", "ClientAuthorizer"] {
        let excerpt = unindent(code_block("rust,ignore", text));
        assert!(unindent(include_str!("../../blob_store/node.rs")).contains(&excerpt), "{excerpt}");
    }
}

#[test]
fn each_principal_can_do_its_work_and_nothing_else() {
    let mut deployment = Deployment::new();
    let certificates = deployment.run(code_block("sh", "create-certificates"));
    assert!(certificates.status.success(), "{certificates:?}");
    for line in code_block("sh", "cargo build").lines().skip(1).filter(|line| !line.is_empty()) {
        match line.strip_suffix(" &") {
            Some(command) => deployment.start(command),
            None => deployment.assert_succeeds(line),
        }
    }
    deployment.wait_for_output("worker 1 is active");
    deployment.wait_for_output(r#""search" is at Some("10.0.0.7:80")"#);

    let denied = "CLUSTER_AUTHORIZATION_FAILED";
    deployment.assert_fails("$ROUTER --as observer set search elsewhere", denied);
    deployment.assert_fails("$ROUTER --as worker-1 set search elsewhere", denied);
    deployment.assert_fails("$ROUTER --as client set billing elsewhere", "topic billing");
    deployment.assert_fails("$ROUTER --as worker-1 allow worker-1 Write quorate:worker:2", denied);
    deployment.assert_fails("$ROUTER --as client watch", "Read on the topic quorate:observer");
    deployment.assert_fails("$ROUTER --as client worker 3", "Write on the topic quorate:worker:3");

    // A worker learns the cluster's id, but cannot register under another id.
    deployment.start("$ROUTER --as worker-1 worker 2");
    deployment.wait_for_output(r#"BrokerRegistration of "User:CN=worker-1""#);
    assert!(!deployment.output().contains("worker 2 is active"));

    let backup = |name: &str| {
        let properties = code_block("properties", "ssl.").replace("admin", name);
        fs::write(deployment.directory.path().join("tool.properties"), properties).unwrap();
        "$QUORATE backup --bootstrap-controller $CONTROLLERS --command-config tool.properties -o backup"
    };
    deployment.assert_fails(backup("client"), "Read on the topic quorate:observer");
    deployment.assert_succeeds(backup("observer"));
}

#[cfg(feature = "blob-store")]
#[test]
fn a_data_node_runs_with_the_permission_of_its_own_id() {
    let mut deployment = Deployment::new();
    let properties = deployment.directory.path().join("admin.properties");
    fs::write(properties, code_block("properties", "ssl.")).unwrap();

    // The guide's commands run on free ports.
    let first_controller = deployment.controllers.split(',').next().unwrap().to_owned();
    let node_ports = PortRange::reserve(4);
    let adapt = |line: &str| {
        line.replace("blob_store --key", "$STORE --controllers $CONTROLLERS --key")
            .replace("blob_store acls", "$STORE acls")
            .replace("127.0.0.1:7301", &first_controller)
    };
    let with_id = |command: &str, id: u16| {
        let command = command.replace("$id", &id.to_string());
        match id.checked_sub(11) {
            Some(index) => {
                command.replace(&format!("127.0.0.1:73{id}"), &node_ports.address(index))
            }
            None => command,
        }
    };

    let mut variables = String::new();
    let lines = code_block("sh", "--example blob_store").lines().skip(1);
    for line in lines.filter(|line| !line.is_empty()).map(adapt) {
        let started = line.strip_prefix("for id in ").and_then(|rest| rest.strip_suffix(" & done"));
        match started.and_then(|rest| rest.split_once("; do ")) {
            Some((ids, command)) => {
                for id in ids.split(' ') {
                    deployment.start(&with_id(command, id.parse().unwrap()));
                }
            }
            None if line.starts_with("allow=") => variables = line,
            None => deployment.assert_succeeds(&format!("{variables}\n{line}")),
        }
    }
    for id in [11, 12, 13] {
        deployment.wait_for_output(&format!("broker {id} unfenced"));
    }
    for line in code_block("sh", "put photos").lines() {
        deployment.assert_succeeds(&adapt(line));
    }
    tokio::runtime::Runtime::new().unwrap().block_on(only_permitted_clients_read(&deployment));

    // Bob has the same permissions as the guide's client, but for his own bucket.
    deployment.assert_succeeds("deploy/create-certificates tls bob");
    let grants = code_block("sh", "--example blob_store").lines();
    for line in grants.filter(|line| line.contains("CN=client")) {
        let line = line.replace("CN=client", "CN=bob").replace("photos", "bobs");
        deployment.assert_succeeds(&format!("{variables}\n{line}"));
    }
    let as_bob = |command: &str| adapt(&format!("blob_store --key tls/bob/key.pem {command}"));
    deployment.assert_succeeds(&as_bob("create bobs"));
    // A time of expiry in the past would delete the bucket too.
    for command in ["delete photos", "create photos 0", "create another"] {
        deployment.assert_fails(&as_bob(command), "TOPIC_AUTHORIZATION_FAILED");
    }
    deployment.assert_succeeds(&as_bob("delete bobs"));
    deployment.assert_succeeds(&adapt("blob_store --key tls/client/key.pem put photos again"));

    let denied = "CLUSTER_AUTHORIZATION_FAILED";
    deployment.assert_fails(&adapt("blob_store --key tls/node-11/key.pem create stolen"), denied);
    let node = "blob_store --key tls/node-11/key.pem node $id data/$id 127.0.0.1:73$id ssd";
    deployment.start(&with_id(&adapt(node), 14));
    deployment.wait_for_output("Write on the topic quorate:broker:ID");
    assert!(!deployment.output().contains("broker 14 registered"));
}

/// Reads the guide's blob from its leader, as a client that has learned where the blob is.
#[cfg(feature = "blob-store")]
async fn only_permitted_clients_read(deployment: &Deployment) {
    use std::assert_matches;

    use quorate::ObserverSpec;
    use quorate::routing::Routes;
    use quorate::store::{Freshness, WriteIds};
    use quorate::types::Offset;

    use crate::blob_store::store::client::Client;
    use crate::blob_store::store::protocol::{Request, Response};

    let security = |name: Option<&str>| {
        let file = |name| deployment.directory.path().join(format!("tls/{name}"));
        let key_file = name.map(|name| file(name).join("key.pem"));
        quorate::tls::watch_pem_files(file("ca.pem"), key_file.as_deref()).unwrap()
    };
    let observer = ObserverSpec::new(&deployment.controllers).unwrap();
    let routes = Routes::start(observer.with_client_security(security(Some("client"))));
    let routes = routes.await.unwrap();
    let route = routes.owner("photos", 0).await.unwrap();
    let partition = route.partition();
    let read =
        Request::Read { partition, freshness: Freshness::Any, from: Offset(0), max_bytes: 1 };

    let response = Client::new(routes.clone()).call_node(&route.address, &read).await;
    assert!(response.is_err(), "{response:?}");

    let call = async |name, request| {
        let client = Client::new(routes.clone()).with_client_security(security(name));
        client.call_node(&route.address, request).await
    };
    assert!(call(None, &read).await.is_err());
    assert_matches!(call(Some("client"), &read).await, Ok(Response::Blobs(_)));

    // The authority has signed this certificate too, but it has no ACL for the bucket.
    let put = Request::Put { partition, id: WriteIds::new().next_id(), blob: "forged".into() };
    for request in [&read, &put] {
        assert_matches!(call(Some("node-12"), request).await, Ok(Response::Denied));
    }
}

#[cfg(feature = "blob-store")]
#[test]
fn a_data_node_without_a_certificate_serves_clients_beyond_loopback_only_with_open_access() {
    let mut deployment = Deployment::new();
    let ports = PortRange::reserve(1);
    let address = format!("0.0.0.0:{}", ports.port(0));
    let node =
        format!("$STORE --controllers $CONTROLLERS node 11 data {address} ssd --peers 127.0.0.1:0");
    deployment.start(&node);
    deployment.wait_for_output("--open-access");
    assert!(!deployment.children[0].wait().unwrap().success());
    assert!(!deployment.directory.path().join("data").exists());

    // This node gets as far as its directory, and then waits for the controllers.
    deployment.start(&format!("{node} --open-access"));
    deployment.wait_for_output("controller");
}
