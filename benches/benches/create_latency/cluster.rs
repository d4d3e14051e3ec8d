//! Three controllers and three brokers in one process.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use quorate::RunningController;
use quorate_node::events::NodeEvent;
use quorate_test_support::{DatalessBroker, TcpQuorum};
use tokio::runtime::Runtime;

/// The running cluster.
pub struct Cluster {
    /// The controller that was active when all brokers were unfenced.
    active_controller: String,
    controllers: Vec<RunningController>,
    brokers: Vec<DatalessBroker>,
    /// Runs the sockets of the nodes.
    runtime: Runtime,
}

impl Cluster {
    /// Formats directories in `dir`, starts the nodes, and waits until all brokers are unfenced.
    pub fn start(dir: &Path, timeout: Duration) -> anyhow::Result<Cluster> {
        let mut cluster = TcpQuorum::new(3);
        let controllers = (1..=3).map(|id| cluster.start(id, dir)).collect();
        let brokers: Vec<_> = (4..=6).map(|id| cluster.start_broker(id, dir)).collect();
        wait("unfenced brokers", timeout, || {
            brokers.iter().all(|node| {
                let published = node.metadata();
                let unfenced = published.image.brokers().filter(|broker| !broker.fenced);
                unfenced.count() == brokers.len()
            })
        })?;
        let is_active = |event: &NodeEvent| matches!(event, NodeEvent::Active { .. });
        let elected = std::iter::from_fn(|| cluster.find_event(is_active));
        let (active, _) = elected.last().context("no controller is active")?;
        let active_controller = cluster.address(active);
        Ok(Cluster { active_controller, controllers, brokers, runtime: cluster.runtime })
    }

    /// The address of a broker.
    pub fn broker_address(&self) -> anyhow::Result<String> {
        let first = self.brokers.first().context("no broker is running")?;
        Ok(first.address().to_string())
    }

    /// The address of the active controller.
    pub fn active_controller_address(&self) -> &str {
        &self.active_controller
    }

    /// Waits until every node has published this many topics.
    pub fn wait_for_topics(&self, count: usize, timeout: Duration) -> anyhow::Result<()> {
        wait("all topics on every node", timeout, || {
            let of_controllers = self.controllers.iter().map(RunningController::metadata);
            let of_brokers = self.brokers.iter().map(|broker| Some(broker.metadata()));
            of_controllers.chain(of_brokers).all(|published| {
                published.is_some_and(|published| published.image.topics().len() >= count)
            })
        })
    }

    /// Stops all nodes. Brokers come first, because they need a controller for that.
    pub fn stop(self) -> anyhow::Result<()> {
        for broker in self.brokers {
            self.runtime.block_on(broker.shutdown())?;
        }
        for node in self.controllers {
            self.runtime.block_on(node.shutdown())?;
        }
        Ok(())
    }
}

fn wait(what: &str, timeout: Duration, condition: impl Fn() -> bool) -> anyhow::Result<()> {
    let start = Instant::now();
    while !condition() {
        ensure!(start.elapsed() < timeout, "timeout after {timeout:?}: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}
