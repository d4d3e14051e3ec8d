//! `quorate brokers` and `quorate table` with a controller that has a manager, and no broker with a
//! listener.

use quorate::ManagerClient;
use quorate::controller::manager::{Manager, Tx};
use quorate::controller::{ApiError, Plugins};
use quorate::metadata::Table;
use quorate::shards::WorkerSpec;
use quorate::types::NodeId;
use serde_json::json;

use crate::embedded_controller::EmbeddedController;
use crate::process::{CommandLine, free_port, run_quorate, wait_until};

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

fn start_controller() -> EmbeddedController {
    EmbeddedController::start(|mut spec| {
        spec.config.plugins = Plugins::default().with_manager(Router);
        spec
    })
}

#[test]
fn a_worker_is_unregistered_and_a_refusal_has_the_controllers_message() {
    let controller = start_controller();
    let spec = WorkerSpec::new(&controller.address).unwrap().with_id(NodeId(7));

    // Dropping a worker is a crash.
    drop(controller.runtime.block_on(spec.start(())).unwrap());
    let is_registered = || controller.node.metadata().unwrap().image.broker(NodeId(7)).is_some();
    assert!(is_registered());

    let unregister = "brokers unregister 7";
    assert_eq!(controller.run(unregister), (0, "broker 7 unregistered\n".to_owned()));
    assert!(wait_until(|| !is_registered()));

    let message = "Broker ID 7 is not currently registered";
    let (code, text) = controller.run(unregister);
    assert!(code == 1 && text.contains(message), "{text}");
    let (code, json) = controller.run_json(unregister);
    assert!(code == 1 && json["error"].as_str().unwrap().contains(message), "{json}");
}

#[test]
fn a_standalone_controller_is_healthy_after_it_has_bootstrapped_its_directory() {
    let controller = start_controller();

    #[allow(clippy::disallowed_methods, reason = "it checks its files once a second")]
    std::thread::sleep(std::time::Duration::from_millis(2500));
    assert_eq!(controller.run_json("health").1["problems"], json!([]));
}

#[test]
fn tables_are_listed_and_printed_with_their_control_characters_escaped() {
    let controller = start_controller();
    assert_eq!(controller.run_json("table"), (0, json!([])));

    let client = ManagerClient::<Router>::new(&controller.address).unwrap();
    let long = "x".repeat(200);
    for (key, value) in [("a", "\u{9b}2J"), ("b", &long)] {
        controller.runtime.block_on(client.call(&(key.to_owned(), value.to_owned()))).unwrap();
    }

    let list = "Table          Entries  Bytes\nlengths        1        5\nquorate:calls  1        64\nroutes         2        214\n";
    assert_eq!(controller.run("table"), (0, list.to_owned()));
    assert_eq!(
        controller.run_json("table").1[2],
        json!({"name": "routes", "entries": 2, "bytes": 214})
    );

    let (_, text) = controller.run("table routes");
    assert!(text.starts_with("Key  Topic  Value\n\"a\"  –      \"\\u009B2J\"\n"), "{text}");
    assert!(text.ends_with("x… (202 bytes)\n"), "{text}");

    let entry =
        |key, value| json!({"table": "routes", "topicId": null, "key": key, "value": value});
    let entries = json!([entry("a", "\u{9b}2J"), entry("b", &long)]);
    assert_eq!(controller.run_json("table routes"), (0, entries));
    assert!(!controller.run("table routes --json").1.contains('\u{9b}'));

    assert_eq!(controller.run("table other"), (0, "table other has no entries\n".to_owned()));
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
