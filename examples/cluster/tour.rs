//! The tour: crashes and restarts nodes, and checks the result of each step.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use quorate::PublishedMetadata;
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_types::NodeId;
use serde_json::json;

use crate::admin::Admin;
use crate::cluster::Cluster;
use crate::event_printer::{self, millis, pluralize};
use crate::layout::NodeConfig;
use crate::records::{NumberWriter, PartitionClient};

/// Shorter than the default session timeout, to check that a crashed broker is fenced early.
const FENCING_TIMEOUT: Duration = Duration::from_secs(6);
/// How long to wait before crashing a broker. A new active controller detects the crash only after
/// it has received a heartbeat and a fetch from that broker.
const WATCH_DELAY: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(30);

/// The cluster, and the results of the checks so far.
struct Tour {
    cluster: Cluster,
    passed: usize,
    failed: Vec<String>,
}

/// Runs the tour. Returns whether all checks have passed.
pub fn run(cluster: Cluster) -> anyhow::Result<bool> {
    if cluster.nodes.layout.controllers.len() < 3 || cluster.nodes.layout.brokers.len() < 3 {
        bail!("the tour needs three controllers and three brokers at least");
    }

    cluster.print_status_pages();
    let mut tour = Tour { cluster, passed: 0, failed: Vec::new() };
    let result = tour.run_steps();
    let Tour { cluster, passed, mut failed } = tour;
    if let Err(error) = &result {
        failed.push(format!("{error:#}"));
        cluster.printer.output.print_check(false, &format!("{error:#}"));
    }

    let printer = cluster.printer;
    printer.output.print_heading("The end");
    if let Err(error) = cluster.shutdown() {
        failed.push(format!("stopping: {error:#}"));
    }

    let ok = failed.is_empty();
    let checks = passed + failed.len();
    let text = if ok {
        format!("all {} passed", pluralize(passed, "check"))
    } else {
        format!("{} of {} failed", failed.len(), pluralize(checks, "check"))
    };
    let elapsed_ms = millis(printer.started_at.elapsed());
    let fields = json!({ "ok": ok, "checks": checks, "failed": failed, "elapsed_ms": elapsed_ms });
    printer.print_event("done", fields, &text);
    Ok(ok)
}

impl Tour {
    fn run_steps(&mut self) -> anyhow::Result<()> {
        self.create_topics()?;
        self.crash_the_controller()?;
        let (partition, count) = self.crash_a_broker()?;
        self.restart_killed_nodes()?;
        self.shut_down_a_broker()?;
        self.check_records(partition, count)?;
        self.delete_a_topic()?;
        self.compare_images();
        Ok(())
    }

    fn check(&mut self, holds: bool, text: &str) {
        self.cluster.printer.output.print_check(holds, text);
        if holds {
            self.passed += 1;
        } else {
            self.failed.push(text.to_owned());
        }
    }

    fn print_heading(&self, text: &str) {
        self.cluster.printer.output.print_heading(text);
    }

    fn broker(&self, index: usize) -> (NodeId, String) {
        let node = &self.cluster.nodes.layout.brokers[index];
        (node.id, node.address())
    }

    fn create_topics(&mut self) -> anyhow::Result<()> {
        self.print_heading("Create topics");
        let mut admin = Admin::connect(&self.broker(0).1)?;
        for (name, partitions) in [("orders", 6), ("payments", 3), ("audit", 1)] {
            admin.create_topic(name, partitions, 3)?;
        }

        let everywhere = self.wait_for_topics(&["orders", "payments", "audit"]);
        self.check(everywhere, "three topics are on every node");
        Ok(())
    }

    fn crash_the_controller(&mut self) -> anyhow::Result<()> {
        self.print_heading("Crash the active controller while topics are being created");
        let (id, epoch) =
            self.cluster.state.active_controller().context("no controller is active")?;
        let addresses = self.cluster.nodes.layout.brokers.iter().map(|node| node.address());
        let creator = TopicCreator::start(addresses.collect());
        self.cluster.wait(TIMEOUT, |_| creator.acknowledged_count() >= 20);

        let killed = Instant::now();
        self.cluster.nodes.kill(id);
        let stopped = Instant::now();
        self.cluster.state.on_node_killed(killed, id);
        let acknowledged = creator.acknowledged_count();
        self.cluster.printer.print_event(
            "controller_killed",
            json!({ "id": id.0 }),
            &format!(
                "controller {id} crashes after {}",
                pluralize(acknowledged, "acknowledged create")
            ),
        );

        let replaced = self.cluster.wait(TIMEOUT, |cluster| {
            cluster.state.active_controller().is_some_and(|(_, newer)| newer > epoch)
        });
        self.check(replaced, "another controller took over");

        self.cluster.wait(TIMEOUT, |_| creator.acknowledged_count() >= acknowledged + 20);
        let created = creator.stop()?;

        // Measure with a request sent after the crash, which the old controller cannot have
        // handled.
        let next = created.iter().find(|create| create.sent_at > stopped);
        match next.map(|create| create.acknowledged_at.duration_since(killed)) {
            Some(gap) => {
                let text =
                    format!("a new create was acknowledged {} ms after the crash", millis(gap));
                self.check(true, &text);
            }
            None => self.check(false, "topics can be created after the crash"),
        }

        let names: Vec<String> = created.into_iter().map(|create| create.name).collect();
        let wanted: Vec<&str> = names.iter().map(String::as_str).collect();
        let kept = self.wait_for_topics(&wanted);
        let text = format!("none of {} acknowledged is lost", pluralize(names.len(), "create"));
        self.check(kept && !names.is_empty(), &text);
        Ok(())
    }

    /// Crashes a leader during writes. Returns the partition, and the number of records written.
    fn crash_a_broker(&mut self) -> anyhow::Result<(PartitionId, i32)> {
        self.print_heading("Crash a broker while records are being written to it");
        let (id, _) = self.broker(1);
        let topics = self.cluster.state.image().topics();
        let orders = topics.by_name("orders").context("there is no topic orders")?;
        let led = orders.partitions().find(|(_, partition)| partition.leader == Some(id));
        let (index, _) = led.with_context(|| format!("broker {id} leads nothing of orders"))?;
        let partition = PartitionId::new(orders.id(), index);

        let writer = NumberWriter::start(self.connect(partition)?);
        let written = self.cluster.wait(TIMEOUT, |_| writer.acknowledged_count() >= 100);
        self.check(written, &format!("orders-{index} acknowledges records with acks=all"));
        self.cluster.process_events(WATCH_DELAY);
        self.cluster.crash_broker(id);
        let before = writer.acknowledged_count();

        let fenced = self.cluster.wait(FENCING_TIMEOUT, |cluster| !cluster.state.is_unfenced(id));
        self.check(fenced, "it is fenced without waiting for its session");
        let moved = self.cluster.wait(TIMEOUT, |cluster| {
            let topics = cluster.state.image().topics();
            topics.leaders_on(id).next().is_none() && topics.leaderless_count() == 0
        });
        self.check(moved, "its partitions have leaders on the other brokers");

        let resumed = self.cluster.wait(TIMEOUT, |_| writer.acknowledged_count() >= before + 100);
        self.check(resumed, "the new leader acknowledges records");
        let count = writer.stop()?;
        self.check_records(partition, count)?;
        Ok((partition, count))
    }

    fn connect(&self, partition: PartitionId) -> anyhow::Result<PartitionClient> {
        PartitionClient::connect(&self.cluster.nodes.bootstrap_servers(), "orders", partition)
    }

    fn check_records(&mut self, partition: PartitionId, count: i32) -> anyhow::Result<()> {
        let kept = self.connect(partition)?.has_numbers(count)?;
        self.check(kept, &format!("a consumer reads each of {count} records once, in order"));
        Ok(())
    }

    fn restart_killed_nodes(&mut self) -> anyhow::Result<()> {
        self.print_heading("Restart both");
        let stopped = |nodes: &[NodeConfig]| -> Vec<NodeId> {
            nodes
                .iter()
                .map(|node| node.id)
                .filter(|id| !self.cluster.nodes.is_running(*id))
                .collect()
        };
        let controllers = stopped(&self.cluster.nodes.layout.controllers);
        let brokers = stopped(&self.cluster.nodes.layout.brokers);

        for id in controllers {
            self.cluster.nodes.restart(id)?;
            self.cluster.printer.print_event(
                "controller_restarted",
                json!({ "id": id.0 }),
                &format!("controller {id} is restarted with its old data"),
            );
        }

        for id in brokers {
            self.cluster.nodes.restart(id)?;
            let back = self.cluster.wait(TIMEOUT, |cluster| cluster.is_serving(id));
            self.check(back, &format!("broker {id} is unfenced again"));
        }

        let in_sync = self.cluster.wait(TIMEOUT, |cluster| {
            cluster
                .state
                .image()
                .topics()
                .iter()
                .flat_map(|topic| topic.partitions())
                .all(|(_, partition)| partition.isr.len() == partition.replicas.len())
        });
        self.check(in_sync, "its replicas are in sync again");
        Ok(())
    }

    fn shut_down_a_broker(&mut self) -> anyhow::Result<()> {
        self.print_heading("Shut a broker down");
        let (id, _) = self.broker(2);
        let started = Instant::now();
        self.cluster.nodes.stop_broker(id)?;
        let took = started.elapsed();

        let fenced = self.cluster.wait(TIMEOUT, |cluster| !cluster.state.is_unfenced(id));
        self.check(fenced, &format!("broker {id} left within {} ms", millis(took)));
        let leaderless = self.cluster.state.image().topics().leaderless_count();
        self.check(leaderless == 0, "no partition is without a leader");
        Ok(())
    }

    fn delete_a_topic(&mut self) -> anyhow::Result<()> {
        self.print_heading("Delete a topic");
        Admin::connect(&self.broker(0).1)?.delete_topic("audit")?;

        let gone = self.cluster.wait(TIMEOUT, |cluster| {
            cluster.is_everywhere(|image| image.topics().by_name("audit").is_none())
        });
        self.check(gone, "the topic is gone from every node");
        Ok(())
    }

    /// All nodes must have the same metadata at the same offset.
    fn compare_images(&mut self) {
        self.print_heading("Compare all nodes");
        let equal = self.cluster.wait(TIMEOUT, |cluster| {
            let is_equal = |pair: &[PublishedMetadata]| {
                pair[0].end == pair[1].end && pair[0].image == pair[1].image
            };
            cluster.nodes.metadata().is_some_and(|all| all.windows(2).all(is_equal))
        });
        let nodes = self.cluster.nodes.metadata().map_or(0, |all| all.len());
        self.check(equal, &format!("all {nodes} nodes hold equal metadata at the same offset"));
    }

    fn wait_for_topics(&mut self, names: &[&str]) -> bool {
        self.cluster.wait(TIMEOUT, |cluster| {
            cluster.is_everywhere(|image| {
                names.iter().all(|name| image.topics().by_name(name).is_some())
            })
        })
    }
}

impl Cluster {
    /// Whether a condition holds for the metadata of all running nodes.
    pub fn is_everywhere(&self, condition: impl Fn(&MetadataImage) -> bool) -> bool {
        self.nodes.metadata().is_some_and(|all| all.iter().all(|node| condition(&node.image)))
    }
}

/// A topic whose creation was acknowledged.
struct CreatedTopic {
    name: String,
    sent_at: Instant,
    acknowledged_at: Instant,
}

/// A thread that creates topics.
struct TopicCreator {
    stop: Arc<AtomicBool>,
    acknowledged_count: Arc<AtomicUsize>,
    thread: JoinHandle<anyhow::Result<Vec<CreatedTopic>>>,
}

impl TopicCreator {
    fn start(brokers: Vec<String>) -> TopicCreator {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let acknowledged = Arc::new(AtomicUsize::new(0));
        let count = acknowledged.clone();

        let thread = thread::spawn(move || {
            let mut admin = Admin::connect(brokers.first().context("there is no broker")?)?;
            let mut created = Vec::new();
            for number in 0.. {
                if stopped.load(Ordering::Relaxed) {
                    break;
                }
                let name = format!("{}{number}", event_printer::BULK_TOPIC_PREFIX);
                let sent_at = Instant::now();
                admin.create_topic(&name, 1, 3)?;
                created.push(CreatedTopic { name, sent_at, acknowledged_at: Instant::now() });
                count.store(created.len(), Ordering::Relaxed);
                thread::sleep(Duration::from_millis(5));
            }
            Ok(created)
        });
        TopicCreator { stop, acknowledged_count: acknowledged, thread }
    }

    fn acknowledged_count(&self) -> usize {
        self.acknowledged_count.load(Ordering::Relaxed)
    }

    fn stop(self) -> anyhow::Result<Vec<CreatedTopic>> {
        self.stop.store(true, Ordering::Relaxed);
        match self.thread.join() {
            Ok(created) => created,
            Err(_) => bail!("the thread that creates topics panicked"),
        }
    }
}
