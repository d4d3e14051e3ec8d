//! Starts, crashes, restarts and stops nodes.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use quorate::types::Address;
use quorate::{
    BrokerSpec, Clock, ControllerSpec, HttpServer, KafkaEvent, PublishedMetadata, RunningBroker,
    RunningController,
};
use quorate_types::NodeId;
use tokio::runtime::{Handle, Runtime};
use tokio::task::{JoinHandle, JoinSet};

use crate::args::Args;
use crate::layout::{BROKER_LISTENER, CONTROLLER_LISTENER, HOST, Layout, NodeConfig};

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

/// A broker of `examples/broker`, and the task that serves it.
type RecordBroker = (RunningBroker, JoinHandle<()>);

/// The nodes of the cluster, in one process.
pub struct Nodes {
    /// The ids, ports and directories of the nodes.
    pub layout: Layout,
    controllers: BTreeMap<NodeId, RunningController>,
    /// Each server outlives a crash of its controller, so that the status page keeps its address.
    http_servers: BTreeMap<NodeId, HttpServer>,
    brokers: BTreeMap<NodeId, RecordBroker>,
    /// The tasks that start brokers. Each task ends when its broker is unfenced.
    starting_brokers: JoinSet<anyhow::Result<RecordBroker>>,
    start_error: Option<anyhow::Error>,
    event_sender: mpsc::Sender<ReportedEvent>,
    session_timeout: Duration,
    runtime: Runtime,
}

impl Nodes {
    /// Binds all ports, formats new directories, and starts the controllers and brokers. The
    /// receiver returns their events.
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

        let mut http_servers = BTreeMap::new();
        for node in &layout.controllers {
            http_servers.insert(node.id, HttpServer::bind(&Address::new(HOST, 0))?);
        }

        if layout.is_new() {
            // The ids are saved before the directories are formatted with them, so that an
            // interrupted first start can be repeated.
            layout.save()?;
        }
        layout.format_directories(Clock::new().now().wall)?;

        let runtime = Runtime::new().context("cannot start the threads of the sockets")?;
        let (event_sender, events) = mpsc::channel();
        let mut nodes = Nodes {
            layout,
            controllers: BTreeMap::new(),
            http_servers,
            brokers: BTreeMap::new(),
            starting_brokers: JoinSet::new(),
            start_error: None,
            event_sender,
            session_timeout: Duration::from_millis(args.session_timeout_ms),
            runtime,
        };
        for (id, listener) in listeners {
            nodes.start_node(id, listener)?;
        }
        Ok((nodes, events))
    }

    /// Restarts a node on the same port.
    pub fn restart(&mut self, id: NodeId) -> anyhow::Result<()> {
        let mut node = self.node_config(id)?.clone();
        let listener = node.bind()?;
        self.start_node(id, listener)
    }

    /// Moves the brokers that have finished starting to `brokers`, and records any failed start.
    pub fn collect_started_brokers(&mut self) {
        while let Some(ended) = self.starting_brokers.try_join_next() {
            match ended.map_err(anyhow::Error::from).and_then(|started| started) {
                Ok((broker, task)) => drop(self.brokers.insert(broker.id(), (broker, task))),
                Err(error) => self.start_error = Some(error),
            }
        }
    }

    /// Returns an error if a broker could not start, or a node has stopped by itself.
    pub fn check(&self) -> anyhow::Result<()> {
        if let Some(error) = &self.start_error {
            bail!("{error:#}");
        }

        let controllers = self.controllers.iter().map(|(id, node)| (id, node.has_stopped()));
        let brokers = self.brokers.iter().map(|(id, (_, task))| (id, task.is_finished()));
        match controllers.chain(brokers).find(|(_, has_stopped)| *has_stopped) {
            Some((id, _)) => bail!("node {id} has stopped by itself; see the messages above"),
            None => Ok(()),
        }
    }

    /// Stops a node as in a crash.
    pub fn kill(&mut self, id: NodeId) {
        if let Some(controller) = self.controllers.remove(&id) {
            controller.crash();
        }
        if let Some((broker, task)) = self.brokers.remove(&id) {
            broker.crash();
            // Wait for the old broker's task, so that it cannot write to the files after a restart.
            let _ = self.runtime.block_on(task);
        }
    }

    /// Shuts a broker down.
    pub fn stop_broker(&mut self, id: NodeId) -> anyhow::Result<()> {
        match self.brokers.remove(&id) {
            Some(broker) => self.runtime.block_on(shut_down(broker)),
            None => Ok(()),
        }
    }

    /// Shuts all nodes down. Brokers come first, since they need a controller for that.
    pub fn stop_all(self) -> anyhow::Result<()> {
        drop(self.starting_brokers);
        let stopping: Vec<_> = self
            .brokers
            .into_values()
            .map(|broker| self.runtime.spawn(shut_down(broker)))
            .collect();
        for broker in stopping {
            self.runtime.block_on(broker)??;
        }

        let controllers = self.controllers.into_iter();
        let stopping: Vec<_> =
            controllers.map(|(id, node)| (id, self.runtime.spawn(node.shutdown()))).collect();
        for (id, controller) in stopping {
            self.runtime.block_on(controller)?.with_context(|| format!("node {id}"))?;
        }
        self.runtime.shutdown_timeout(Duration::from_millis(200));
        Ok(())
    }

    /// The tokio runtime.
    pub fn runtime(&self) -> &Handle {
        self.runtime.handle()
    }

    /// Whether a node is running. A broker counts as running once it has been unfenced.
    pub fn is_running(&self, id: NodeId) -> bool {
        self.controllers.contains_key(&id) || self.brokers.contains_key(&id)
    }

    /// The metadata of all running nodes; `None` if one of them has none yet.
    pub fn metadata(&self) -> Option<Vec<PublishedMetadata>> {
        let controllers = self.controllers.values().map(|node| node.metadata());
        let brokers = self.brokers.values().map(|(broker, _)| Some(broker.metadata()));
        controllers.chain(brokers).collect()
    }

    /// The addresses of the running brokers, for clients.
    pub fn bootstrap_servers(&self) -> String {
        let running = self.layout.brokers.iter().filter(|node| self.is_running(node.id));
        NodeConfig::join_addresses(running)
    }

    /// The addresses of the controllers' status pages.
    pub fn status_pages(&self) -> Vec<String> {
        self.http_servers.values().map(|server| format!("http://{}/", server.address())).collect()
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
        let sender = self.event_sender.clone();
        let on_event = move |event: &KafkaEvent| {
            let event = event.clone();
            // The receiver is gone while the cluster stops.
            let _ = sender.send(ReportedEvent { at: Instant::now(), node: id, event });
        };
        let cannot_start = move || format!("node {id} cannot start");
        let cluster_id = &self.layout.cluster_id;
        let path = node.log_dir.clone();

        let Some(index) = self.layout.brokers.iter().position(|broker| broker.id == id) else {
            let mut spec =
                ControllerSpec::formatted(id, cluster_id, path, node.endpoint(CONTROLLER_LISTENER))
                    .with_socket(listener)
                    .with_event_handler(on_event);
            spec.config.broker_session_timeout = self.session_timeout;
            spec.config.broker_heartbeat_interval = self.session_timeout / 5;
            spec.config.fence_crashed_brokers = true;

            if let Some(server) = self.http_servers.get(&id) {
                spec = spec.with_http_server(server.clone());
            }

            let started = self.runtime.block_on(spec.start());
            self.controllers.insert(id, started.with_context(cannot_start)?);
            return Ok(());
        };

        let mut spec = BrokerSpec::formatted(id, cluster_id, path, self.controller_addresses())
            .with_listener(node.endpoint(BROKER_LISTENER), listener)
            .with_heartbeat_interval(self.session_timeout / 5)
            .with_shutdown_timeout(Duration::from_secs(5))
            .with_event_handler(on_event);
        spec.rack = Some(RACKS[index % RACKS.len()].to_owned());
        // A topic that a producer creates by writing to it then survives the crash of a broker.
        let replicas = self.layout.brokers.len().min(3);
        spec.topic_defaults.insert("default.replication.factor".to_owned(), replicas.to_string());

        // The brokers share a disk, so each reports a share of it.
        let start = quorate_examples::broker::start_with_capacity(spec, Some(10 << 30));
        let start = async move { start.await.with_context(cannot_start) };
        self.starting_brokers.spawn_on(start, self.runtime.handle());
        Ok(())
    }

    fn controller_addresses(&self) -> Vec<Address> {
        let address = |node: &NodeConfig| Address::from(&node.endpoint(CONTROLLER_LISTENER));
        self.layout.controllers.iter().map(address).collect()
    }
}

async fn shut_down((broker, task): RecordBroker) -> anyhow::Result<()> {
    let id = broker.id();
    broker.shutdown().await.with_context(|| format!("node {id}"))?;
    Ok(task.await?)
}
