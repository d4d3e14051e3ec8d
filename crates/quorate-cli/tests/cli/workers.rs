//! `quorate brokers` and `quorate table` with a controller that has a manager, and no broker with a listener.

use quorate::manager::{ApiError, Manager, ManagerClient, Plugins, Table, Tx};
use quorate::shards::WorkerSpec;
use quorate::types::NodeId;
use quorate::{ControllerSpec, RunningNode};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::process::{free_port, run_quorate, wait_until};

const ROUTES: Table<String, String> = Table::new("routes");
const LENGTHS: Table<usize, ()> = Table::new("lengths");

/// Stores a route, and the length of its key.
struct Router;

impl Manager for Router {
    type Request = (String, String);
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, (key, value): Self::Request) -> Result<(), ApiError> {
        tx.put(LENGTHS, &key.len(), &())?;
        tx.put(ROUTES, &key, &value)
    }
}

struct Cluster {
    controller: RunningNode,
    runtime: Runtime,
    directory: TempDir,
    address: String,
}

impl Cluster {
    fn start() -> Cluster {
        let (runtime, directory) = (Runtime::new().unwrap(), TempDir::new().unwrap());
        let address = format!("localhost:{}", free_port());
        let spec = ControllerSpec::standalone(directory.path().join("controller"), &address)
            .unwrap()
            .with_plugins(Plugins::default().with_manager(Router));
        let controller = runtime.block_on(spec.start()).unwrap();
        Cluster { controller, runtime, directory, address }
    }

    /// The exit code, and the standard output followed by the errors.
    fn quorate(&self, arguments: &[&str]) -> (i32, String) {
        let arguments = [arguments, &["--bootstrap-controller", &self.address]].concat();
        let output = run_quorate(self.directory.path(), &arguments);
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.code().unwrap(), text)
    }

    fn json(&self, arguments: &[&str]) -> (i32, Value) {
        let (code, text) = self.quorate(&[arguments, &["--json"]].concat());
        (code, serde_json::from_str(&text).expect(&text))
    }
}

#[test]
fn a_worker_is_unregistered_and_a_refusal_has_the_controllers_message() {
    let cluster = Cluster::start();
    let spec = WorkerSpec::new(&cluster.address).unwrap().with_id(NodeId(7));

    // Dropping a worker is a crash.
    drop(cluster.runtime.block_on(spec.start(())).unwrap());
    let is_registered = || cluster.controller.metadata().unwrap().image.broker(NodeId(7)).is_some();
    assert!(is_registered());

    let unregister = ["brokers", "unregister", "7"];
    assert_eq!(cluster.quorate(&unregister), (0, "broker 7 unregistered\n".to_owned()));
    assert!(wait_until(|| !is_registered()));

    let message = "Broker ID 7 is not currently registered";
    let (code, text) = cluster.quorate(&unregister);
    assert!(code == 1 && text.contains(message), "{text}");
    let (code, json) = cluster.json(&unregister);
    assert!(code == 1 && json["error"].as_str().unwrap().contains(message), "{json}");
}

#[test]
fn a_standalone_controller_is_healthy_after_it_has_bootstrapped_its_directory() {
    let cluster = Cluster::start();

    #[allow(clippy::disallowed_methods, reason = "it checks its files once a second")]
    std::thread::sleep(std::time::Duration::from_millis(2500));
    assert_eq!(cluster.json(&["health"]).1["problems"], json!([]));
}

#[test]
fn tables_are_listed_and_printed_with_their_control_characters_escaped() {
    let cluster = Cluster::start();
    assert_eq!(cluster.json(&["table"]), (0, json!([])));

    let client = ManagerClient::<Router>::new(&cluster.address).unwrap();
    let long = "x".repeat(200);
    for (key, value) in [("a", "\u{9b}2J"), ("b", &long)] {
        cluster.runtime.block_on(client.call(&(key.to_owned(), value.to_owned()))).unwrap();
    }

    let list = "Table    Entries  Bytes\nlengths  1        5\nroutes   2        214\n";
    assert_eq!(cluster.quorate(&["table"]), (0, list.to_owned()));
    assert_eq!(
        cluster.json(&["table"]).1[1],
        json!({"name": "routes", "entries": 2, "bytes": 214})
    );

    let (_, text) = cluster.quorate(&["table", "routes"]);
    assert!(text.starts_with("Key  Topic  Value\n\"a\"  –      \"\\u009B2J\"\n"), "{text}");
    assert!(text.ends_with("x… (202 bytes)\n"), "{text}");

    let entry =
        |key, value| json!({"table": "routes", "topicId": null, "key": key, "value": value});
    let entries = json!([entry("a", "\u{9b}2J"), entry("b", &long)]);
    assert_eq!(cluster.json(&["table", "routes"]), (0, entries));
    assert!(!cluster.quorate(&["table", "routes", "--json"]).1.contains('\u{9b}'));

    assert_eq!(
        cluster.quorate(&["table", "other"]),
        (0, "table other has no entries\n".to_owned())
    );
}

#[test]
fn printing_a_table_gives_up_if_no_controller_runs() {
    let address = format!("localhost:{}", free_port());
    let arguments = ["table", "--timeout", "1", "--bootstrap-controller", &address];
    let output = run_quorate(&crate::crate_directory(), &arguments);
    let error = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(error.contains(&format!("no metadata from {address} within 1 s")), "{error}");
}
