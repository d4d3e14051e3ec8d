//! A running cluster, its state, and the output.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::bail;
use quorate_types::NodeId;
use serde_json::json;
use tokio::runtime::Handle;

use crate::args::Args;
use crate::cluster_state::ClusterState;
use crate::event_printer::{EventPrinter, millis, pluralize};
use crate::layout::NodeConfig;
use crate::nodes::{Nodes, ReportedEvent};
use crate::output::Output;

/// How long the start may take.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The topic in the example commands that are printed at the start.
pub const TRY_TOPIC: &str = "greetings";

/// A running cluster.
pub struct Cluster {
    /// The nodes.
    pub nodes: Nodes,
    /// The state of the cluster, from the nodes' events.
    pub state: ClusterState,
    /// Prints what happens.
    pub printer: EventPrinter,
    /// Whether changes of the cluster are printed.
    prints_changes: bool,
    events: Receiver<ReportedEvent>,
    stop: Arc<AtomicBool>,
}

impl Cluster {
    /// Starts the cluster.
    pub fn start(
        args: &Args,
        data_dir: &Path,
        started: Instant,
        stop: Arc<AtomicBool>,
    ) -> anyhow::Result<Cluster> {
        let printer = EventPrinter { output: Output::new(args.json), started_at: started };
        printer.output.print_text(&format!(
            "starting {} controllers and {} brokers, data in {}",
            args.controllers,
            args.brokers,
            data_dir.display()
        ));

        let (nodes, events) = Nodes::start(args, data_dir)?;
        Ok(Cluster {
            nodes,
            state: ClusterState::new(started),
            printer,
            prints_changes: !args.explain,
            events,
            stop,
        })
    }

    /// The tokio runtime.
    pub fn runtime(&self) -> &Handle {
        self.nodes.runtime()
    }

    /// Waits until a controller is active, in this process or in another one of the same quorum,
    /// and all brokers are unfenced.
    pub fn wait_until_ready(&mut self) -> anyhow::Result<()> {
        let brokers: Vec<NodeId> = self.nodes.layout.brokers.iter().map(|node| node.id).collect();
        let ready = self.wait(START_TIMEOUT, |cluster| {
            let is_ready =
                cluster.has_controller() && brokers.iter().all(|id| cluster.is_serving(*id));
            is_ready || cluster.nodes.check().is_err()
        });
        self.nodes.check()?;
        if !ready && !self.is_stopping() {
            bail!("the cluster was not ready within {} s", START_TIMEOUT.as_secs());
        }

        let elapsed_ms = millis(self.printer.started_at.elapsed());
        let controllers: Vec<String> =
            self.nodes.layout.controllers.iter().map(NodeConfig::address).collect();
        self.printer.print_event(
            "ready",
            json!({
                "bootstrap": self.nodes.bootstrap_servers(),
                "controllers": controllers,
                "status_pages": self.nodes.status_pages(),
                "cluster_id": self.nodes.layout.cluster_id,
                "elapsed_ms": elapsed_ms,
            }),
            &format!("ready, {elapsed_ms} ms after the start"),
        );
        Ok(())
    }

    /// Whether a broker is running and unfenced.
    pub fn is_serving(&self, broker: NodeId) -> bool {
        self.nodes.is_running(broker) && self.state.is_unfenced(broker)
    }

    /// Whether a controller is active, in this process or in another one.
    fn has_controller(&self) -> bool {
        let controllers = &self.nodes.layout.controllers;
        let is_elsewhere = |leader| controllers.iter().all(|node| node.id != leader);
        self.state.active_controller().is_some()
            || self.state.quorum_leader().is_some_and(is_elsewhere)
    }

    /// Prints the addresses of the cluster and example commands.
    pub fn print_introduction(&self, temporary: bool) {
        let output = self.printer.output;
        let layout = &self.nodes.layout;
        let list = NodeConfig::join_addresses;

        self.print_status_pages();
        output.print_text(&format!("  cluster id   {}", layout.cluster_id));
        output.print_text(&format!("  controllers  {}", list(&layout.controllers)));

        if layout.brokers.is_empty() {
            output.print_text("  brokers      none: start your own with\n");
            output.print_text("    process.roles=broker");
            output.print_text(&format!(
                "    controller.quorum.bootstrap.servers={}",
                list(&layout.controllers)
            ));
            output.print_text("    controller.listener.names=CONTROLLER\n");
            output.print_text("  after formatting their directories with");
            output.print_text(&format!(
                "    kafka-storage.sh format --cluster-id {} --no-initial-controllers -c FILE",
                layout.cluster_id
            ));
        } else {
            output.print_text(&format!("  brokers      {}", list(&layout.brokers)));
            self.print_commands();
        }

        let hint =
            if temporary { "Ctrl-C stops it and removes its data" } else { "Ctrl-C stops it" };
        output.print_text(&format!("\n{hint}.\n"));
    }

    /// Prints the addresses of the controllers' status pages.
    pub fn print_status_pages(&self) {
        let pages = self.nodes.status_pages().join("  ");
        self.printer.output.print_text(&format!("\n  status page  {pages}"));
    }

    fn print_commands(&self) {
        let layout = &self.nodes.layout;
        let broker = layout.brokers[0].address();
        let controller = layout.controllers[0].address();
        let brokers = self.nodes.bootstrap_servers();
        let process = std::process::id();

        self.printer.output.print_text(&format!(
            "
Try
  seq 5 | kcat -P -b {brokers} -t {TRY_TOPIC}
  kill -USR1 {process}   # crashes the leader of {TRY_TOPIC}; it is replaced at once, and restarts
  kcat -C -b {brokers} -t {TRY_TOPIC} -e

or Kafka's tools
  kafka-console-producer.sh --bootstrap-server {broker} --topic {TRY_TOPIC}
  kafka-console-consumer.sh --bootstrap-server {broker} --topic {TRY_TOPIC} --partition 0 --from-beginning
  kafka-metadata-quorum.sh --bootstrap-controller {controller} describe --status

These brokers have no consumer groups. Without --partition, the console consumer fails with
\"The version of API is not supported\"."
        ));
    }

    /// Stops a broker as in a crash.
    pub fn crash_broker(&mut self, id: NodeId) {
        let led = pluralize(self.state.image().topics().leaders_on(id).count(), "partition");
        self.nodes.kill(id);
        self.state.on_node_killed(Instant::now(), id);
        let text = format!("broker {id} crashes; it was the leader of {led}");
        self.printer.print_event("broker_killed", json!({ "id": id.0 }), &text);
    }

    /// Crashes the leader of a topic's first partition, and restarts it once it is replaced.
    pub fn crash_leader_of(&mut self, topic: &str) -> anyhow::Result<()> {
        let partition =
            self.state.image().topics().by_name(topic).and_then(|topic| topic.partition(0));
        let leader = partition.and_then(|partition| partition.leader);
        let Some(leader) = leader.filter(|leader| self.nodes.is_running(*leader)) else {
            self.printer
                .output
                .print_text(&format!("no broker here leads {topic}; write to it first"));
            return Ok(());
        };

        self.crash_broker(leader);
        self.wait(START_TIMEOUT, |cluster| !cluster.state.is_unfenced(leader));
        if self.is_stopping() { Ok(()) } else { self.nodes.restart(leader) }
    }

    /// Processes events until `time` has elapsed.
    pub fn process_events(&mut self, time: Duration) {
        let deadline = Instant::now() + time;
        self.wait_until(deadline, |_| false);
    }

    /// Processes events until a condition is true. Returns `false` after a timeout.
    pub fn wait(&mut self, timeout: Duration, condition: impl Fn(&Cluster) -> bool) -> bool {
        let deadline = Instant::now() + timeout;
        self.wait_until(deadline, condition)
    }

    /// Shuts all nodes down.
    pub fn shutdown(self) -> anyhow::Result<()> {
        self.nodes.stop_all()
    }

    /// Whether the program was asked to stop.
    pub fn is_stopping(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    fn process_event(&mut self, event: ReportedEvent) {
        let changes = self.state.on_event(event);
        if self.prints_changes {
            self.printer.print_changes(&changes);
        }
    }

    /// Processes the events that are queued or about to arrive.
    fn process_queued_events(&mut self) {
        let deadline = Instant::now() + Duration::from_millis(20);
        while let Ok(event) = self.events.recv_timeout(Duration::from_millis(2)) {
            self.process_event(event);
            if Instant::now() > deadline {
                break;
            }
        }
    }

    fn wait_until(&mut self, deadline: Instant, condition: impl Fn(&Cluster) -> bool) -> bool {
        loop {
            self.nodes.collect_started_brokers();
            if condition(self) {
                self.process_queued_events();
                return true;
            }

            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() || self.is_stopping() {
                return false;
            }

            match self.events.recv_timeout(left.min(Duration::from_millis(20))) {
                Ok(event) => self.process_event(event),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return false,
            }
        }
    }
}
