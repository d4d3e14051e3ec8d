//! `--explain`: runs three operations, and prints the steps that the nodes log as timelines.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use quorate_metadata::MetadataImage;
use serde_json::json;

use crate::admin::Admin;
use crate::cluster::Cluster;
use crate::output::Output;
use crate::step_recorder::{Step, StepRecorder};

const TIMEOUT: Duration = Duration::from_secs(30);
const TOPIC: &str = "orders";

/// Starts the last broker again, creates a topic through it, and shuts it down.
pub fn run(mut cluster: Cluster, recorder: &StepRecorder) -> anyhow::Result<()> {
    let brokers = &cluster.nodes.layout.brokers;
    let broker_count = brokers.len() as i16;
    let broker = brokers.last().context("--explain needs a broker")?.clone();
    let id = broker.id;
    let name = format!("broker-{id}");
    let is_fenced = |image: &MetadataImage| image.broker(id).is_some_and(|broker| broker.fenced);

    let output = cluster.printer.output;
    let print =
        |title: &str| print_timeline(output, title, &relevant_steps(recorder.take(), &name));

    // All nodes have started together. A start is easier to follow in a quiet cluster.
    cluster.nodes.stop_broker(id)?;
    wait_for_all_nodes(&mut cluster, is_fenced)?;
    recorder.take();

    cluster.nodes.restart(id)?;
    let is_running =
        |cluster: &Cluster| cluster.is_serving(id) && recorder.contains(&name, "the state Running");
    ensure!(cluster.wait(TIMEOUT, is_running), "broker {id} has not started");
    wait_for_all_nodes(&mut cluster, |image| !is_fenced(image))?;
    print("A broker starts");

    Admin::connect(&broker.address())?.create_topic(
        TOPIC,
        broker_count.into(),
        broker_count.min(3),
    )?;
    wait_for_all_nodes(&mut cluster, |image| image.topics().by_name(TOPIC).is_some())?;
    print("A client creates a topic");

    cluster.nodes.stop_broker(id)?;
    wait_for_all_nodes(&mut cluster, is_fenced)?;
    print("A broker shuts down");

    cluster.shutdown()
}

fn wait_for_all_nodes(
    cluster: &mut Cluster,
    condition: impl Fn(&MetadataImage) -> bool,
) -> anyhow::Result<()> {
    let is_done = cluster.wait(TIMEOUT, |cluster| cluster.is_everywhere(&condition));
    ensure!(is_done, "a change has not reached all nodes within {} s", TIMEOUT.as_secs());
    Ok(())
}

/// Keeps the commands that have written records, and the progress of those records on the active
/// controller and on `broker`. That omits routine heartbeats and the records of an idle controller.
fn relevant_steps(mut steps: Vec<(Instant, Step)>, broker: &str) -> Vec<(Instant, Step)> {
    let mut nodes = BTreeSet::from([broker.to_owned()]);
    let mut commands = BTreeSet::new();
    let mut ends = BTreeSet::new();
    for (_, step) in &steps {
        if let (Some(command), Some(end)) = (step.command, step.end) {
            nodes.insert(step.node.clone());
            commands.insert(command);
            ends.insert(end);
        }
    }

    // The fetches of the other controllers matter too, because a commit waits for them.
    steps.retain(|(_, step)| {
        nodes.contains(&step.node)
            || (step.node.starts_with("controller") && step.name == "fetched")
    });

    let mut reached = BTreeMap::new();
    steps.retain(|(_, step)| match (step.command, step.end) {
        (Some(command), _) => commands.contains(&command),
        (None, Some(_)) if step.name == "appended" => false,
        // A step can cover many batches. For each node and kind of step, keep the first step that
        // covers the records of a command.
        (None, Some(end)) => {
            let previous = reached.insert((step.node.clone(), step.name.clone()), end);
            ends.iter().any(|wanted| previous < Some(*wanted) && *wanted <= end)
        }
        (None, None) => true,
    });
    steps
}

fn print_timeline(output: Output, title: &str, steps: &[(Instant, Step)]) {
    output.print_heading(title);
    for (at, Step { node, name, message, command, end }) in steps {
        let elapsed = at.duration_since(steps[0].0);
        let millis = elapsed.as_secs_f64() * 1000.0;

        if output.is_json() {
            let fields = json!({
                "timeline": title, "elapsed_ms": millis, "node": node, "step": name,
                "message": message, "command": command, "end": end,
            });
            output.print_event(elapsed, "step", fields, message);
        } else {
            output.print_text(&format!("{millis:>7.1} ms  {node:<13} {name:<10} {message}"));
        }
    }
}
