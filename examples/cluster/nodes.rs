//! Starts, crashes, restarts and stops nodes.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context;
use quorate::{BrokerSpec, ControllerSpec, RunningNode};
use quorate_kafka_node::events::KafkaEvent;
use quorate_node::io::Address;
use quorate_runtime::{Clock, Limits, RuntimeConfig, os_seeded_rng};
use quorate_types::NodeId;
use tokio::runtime::{Handle, Runtime};

use crate::args::Args;
use crate::layout::{BROKER_LISTENER, CONTROLLER_LISTENER, Layout, NodeConfig};

/// The racks that brokers are assigned to in turn.
const RACKS: [&str; 3] = ["a", "b", "c"];

/// An event of a node.
#[derive(Debug)]
pub struct ReportedEvent {
    /// When it was reported.
    pub at: Instant,
    /// The node.
    pub node: NodeId,
    /// The event.
    pub event: KafkaEvent,
}

/// The nodes of the cluster, in one process.
pub struct Nodes {
    /// The ids, ports and directories of the nodes.
    pub layout: Layout,
    runtime: Runtime,
    clock: Clock,
    running: BTreeMap<NodeId, RunningNode>,
    event_sender: mpsc::Sender<ReportedEvent>,
}

impl Nodes {
    /// Binds all ports, formats new directories, and starts the controllers and brokers. The receiver returns
    /// their events.
    pub fn start(
        args: &Args,
        data_dir: &Path,
    ) -> anyhow::Result<(Nodes, mpsc::Receiver<ReportedEvent>)> {
        let mut layout = Layout::open(args, data_dir)?;

        // The first node needs the ports of all others.
        let mut listeners = Vec::new();
        for node in layout.controllers.iter_mut().chain(&mut layout.brokers) {
            listeners.push((node.id, node.bind()?));
        }

        let clock = Clock::new();
        if layout.is_new() {
            // The ids are saved before the directories are formatted with them, so that an
            // interrupted first start can be repeated.
            layout.save()?;
        }
        layout.format_directories(clock.now().wall)?;

        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .context("cannot start the threads of the sockets")?;

        let (event_sender, events) = mpsc::channel();
        let mut nodes = Nodes { layout, runtime, clock, running: BTreeMap::new(), event_sender };
        for (id, listener) in listeners {
            nodes.start_node(id, listener)?;
        }

        // Changed ports are saved only now that the nodes have locked their directories. A second
        // process on the same data fails before it gets here.
        nodes.layout.save()?;
        Ok((nodes, events))
    }

    /// Restarts a node on the same port.
    pub fn restart(&mut self, id: NodeId) -> anyhow::Result<()> {
        let mut node = self.node_config(id)?.clone();
        let listener = node.bind()?;
        self.start_node(id, listener)
    }

    /// Stops a node as in a crash.
    pub fn kill(&mut self, id: NodeId) {
        if let Some(node) = self.running.remove(&id) {
            node.crash();
        }
    }

    /// Shuts a node down.
    pub fn stop(&mut self, id: NodeId) -> anyhow::Result<()> {
        match self.running.remove(&id) {
            Some(node) => node.shutdown().with_context(|| format!("node {id}")),
            None => Ok(()),
        }
    }

    /// Shuts all nodes down. Brokers come first, since they need a controller for that.
    pub fn stop_all(mut self) -> anyhow::Result<()> {
        let is_broker = |id: &NodeId| self.layout.brokers.iter().any(|node| node.id == *id);
        let (brokers, controllers): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.running).into_iter().partition(|(id, _)| is_broker(id));

        stop_together(brokers)?;
        stop_together(controllers)?;
        self.runtime.shutdown_timeout(Duration::from_millis(200));
        Ok(())
    }

    /// The tokio runtime.
    pub fn runtime(&self) -> &Handle {
        self.runtime.handle()
    }

    /// The running nodes.
    pub fn running(&self) -> impl Iterator<Item = (NodeId, &RunningNode)> {
        self.running.iter().map(|(id, node)| (*id, node))
    }

    /// The addresses of the running brokers, for clients.
    pub fn bootstrap_servers(&self) -> String {
        let running = self.layout.brokers.iter().filter(|node| self.running.contains_key(&node.id));
        NodeConfig::join_addresses(running)
    }

    fn node_config(&self, id: NodeId) -> anyhow::Result<&NodeConfig> {
        self.layout
            .controllers
            .iter()
            .chain(&self.layout.brokers)
            .find(|node| node.id == id)
            .with_context(|| format!("there is no node {id}"))
    }

    fn start_node(&mut self, id: NodeId, listener: TcpListener) -> anyhow::Result<()> {
        let node = self.node_config(id)?.clone();
        let runtime_config = RuntimeConfig {
            tokio: self.runtime.handle(),
            clock: self.clock,
            limits: Limits::default(),
        };

        let sender = self.event_sender.clone();
        let on_event = Box::new(move |event| {
            #[allow(clippy::disallowed_methods)]
            let at = Instant::now();
            // The receiver is gone while the cluster stops.
            let _ = sender.send(ReportedEvent { at, node: id, event });
        });

        let seed = os_seeded_rng().next_u64();
        let cluster_id = &self.layout.cluster_id;
        let path = node.log_dir.clone();
        let started = match self.layout.brokers.iter().position(|broker| broker.id == id) {
            None => {
                let endpoint = node.endpoint(CONTROLLER_LISTENER);
                let spec = ControllerSpec::new(id, cluster_id, path, endpoint);
                spec.start(listener, &runtime_config, seed, on_event)
            }
            Some(index) => {
                let endpoint = node.endpoint(BROKER_LISTENER);
                let bootstrap = self.controller_addresses();
                let mut spec =
                    BrokerSpec::new(id, cluster_id, path, bootstrap).listener(endpoint, listener);
                spec.rack = Some(RACKS[index % RACKS.len()].to_owned());
                spec.shutdown_timeout = Duration::from_secs(5);
                spec.start_dataless(&runtime_config, seed, on_event)
            }
        };

        let node = started.with_context(|| format!("node {id} cannot start"))?;
        self.running.insert(id, node);
        Ok(())
    }

    fn controller_addresses(&self) -> Vec<Address> {
        let address = |node: &NodeConfig| Address::from(&node.endpoint(CONTROLLER_LISTENER));
        self.layout.controllers.iter().map(address).collect()
    }
}

/// Shuts several nodes down at the same time.
fn stop_together(nodes: Vec<(NodeId, RunningNode)>) -> anyhow::Result<()> {
    thread::scope(|scope| {
        let stopping: Vec<_> = nodes
            .into_iter()
            .map(|(id, node)| (id, scope.spawn(move || node.shutdown())))
            .collect();

        for (id, stopping) in stopping {
            match stopping.join() {
                Ok(stopped) => stopped.with_context(|| format!("node {id}"))?,
                Err(_) => anyhow::bail!("stopping node {id} panicked"),
            }
        }
        Ok(())
    })
}
