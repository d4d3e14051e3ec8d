//! Commands whose first address belongs to another cluster.

use quorate::{ControllerSpec, RunningController};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::process::run_quorate;

/// A command of each way in which the binary reaches the controllers.
const COMMANDS: [&str; 7] = [
    "topics create t --single-owner --partitions 1",
    "topics list",
    "quorum status",
    "quorum transfer-leader --to 1",
    "brokers list",
    "brokers pause",
    "backup --output backup",
];

fn start_controller(runtime: &Runtime, directory: &TempDir, cluster_id: &str) -> RunningController {
    let spec =
        ControllerSpec::standalone(directory.path().join(cluster_id), "127.0.0.1:0").unwrap();
    runtime.block_on(async {
        let mut spec = spec.with_cluster_id(cluster_id);
        spec.config.shards_enable = true;
        let controller = spec.start().await.unwrap();
        controller.watch().next().await.expect("the controller runs");
        controller
    })
}

#[test]
fn commands_refuse_two_clusters_unless_they_are_told_the_right_one() {
    let runtime = Runtime::new().unwrap();
    let directory = TempDir::new().unwrap();
    let [ours, theirs] = ["ours", "theirs"].map(|id| start_controller(&runtime, &directory, id));
    let run = |command: &str| {
        let first = theirs.address();
        let second = ours.address();
        let line = format!("{command} --bootstrap-controller {first},{second}");
        let output = run_quorate(directory.path(), &Vec::from_iter(line.split(' ')));
        (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };

    for command in COMMANDS.into_iter().chain(["health", "health --without 1"]) {
        for options in ["", " --cluster-id neither"] {
            let (code, text) = run(&format!("{command}{options}"));
            let names_both = text.contains("ours") && text.contains("theirs");
            let is_explained = names_both || (!options.is_empty() && text.contains("neither"));
            assert!(code == Some(1) && is_explained, "{command}{options}: {text}");
        }
    }

    for command in COMMANDS {
        let (code, text) = run(&format!("{command} --cluster-id ours"));
        assert_eq!(code, Some(0), "{command}: {text}");
    }
    let (_, health) = run("health --json --cluster-id ours");
    assert!(health.contains(r#""clusterId": "ours""#), "{health}");

    let is_changed = |controller: &RunningController| {
        let image = controller.metadata().unwrap().image;
        (image.topics().by_name("t").is_some(), image.balancer_settings().is_paused)
    };
    assert_eq!((is_changed(&ours), is_changed(&theirs)), ((true, true), (false, false)));
}
