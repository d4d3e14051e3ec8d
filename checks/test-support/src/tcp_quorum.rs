//! A cluster of controllers on loopback sockets, with files on the real disk or in memory.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant};

use quorate::client::blocking::Connection;
use quorate::client::{ClientError, ConnectionConfig};
use quorate::protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate::protocol::messages::{IncrementalAlterConfigsRequest, Request, Response};
use quorate::storage::vfs::{MemVfs, Vfs};
use quorate::types::{DirectoryId, Endpoint, ErrorCode, NodeId, VersionRange, Voter, VoterSet};
use quorate::{BrokerSpec, ControllerSpec, FormatOptions, RunningController};
use quorate_kafka_node::events::KafkaEvent;
use quorate_node::events::NodeEvent;
use quorate_runtime::{Clock, Limits, NodeError, StartError, os_seeded_rng};
use tokio::runtime::Runtime;

use crate::{DatalessBroker, bind_free_port};

/// The cluster id of every [`TcpQuorum`].
pub const CLUSTER_ID: &str = "a-cluster";
/// How long anything may take.
pub const TIMEOUT: Duration = Duration::from_secs(15);

/// The identity and address of a controller.
#[derive(Clone)]
pub struct Member {
    /// The node id.
    pub id: NodeId,
    /// The address of its listener.
    pub address: SocketAddr,
    /// The id of its log directory.
    pub directory: DirectoryId,
}

impl Member {
    fn endpoint(&self) -> Endpoint {
        Endpoint {
            name: "CONTROLLER".into(),
            host: self.address.ip().to_string(),
            port: self.address.port(),
        }
    }
}

/// The controllers of a quorum, and what they share.
pub struct TcpQuorum {
    /// The runtime of all nodes. It has one thread.
    pub runtime: Runtime,
    clock: Clock,
    /// The limits of the nodes that are started from now on.
    pub limits: Limits,
    /// The controllers by id, from 1 on.
    pub members: BTreeMap<i32, Member>,
    /// The listeners of the controllers that have not been started yet.
    listeners: BTreeMap<i32, TcpListener>,
    event_sender: Sender<(NodeId, NodeEvent)>,
    events: Receiver<(NodeId, NodeEvent)>,
}

impl TcpQuorum {
    /// A quorum of this size. No controller is started yet.
    pub fn new(members: i32) -> TcpQuorum {
        let (event_sender, events) = mpsc::channel();
        let listeners: BTreeMap<i32, TcpListener> =
            (1..=members).map(|id| (id, bind_free_port())).collect();
        let mut rng = os_seeded_rng();
        let members = listeners.iter().map(|(id, listener)| {
            let member = Member {
                id: NodeId(*id),
                address: listener.local_addr().unwrap(),
                directory: DirectoryId(rng.uuid()),
            };
            (*id, member)
        });
        TcpQuorum {
            runtime: tokio::runtime::Builder::new_multi_thread()
                .worker_threads(1)
                .enable_all()
                .build()
                .unwrap(),
            clock: Clock::new(),
            limits: Limits::default(),
            members: members.collect(),
            listeners,
            event_sender,
            events,
        }
    }

    /// All members as voters.
    pub fn voters(&self) -> VoterSet {
        let voter = |member: &Member| {
            let voter = Voter {
                directory: Some(member.directory),
                endpoints: vec![member.endpoint()],
                kraft_versions: VersionRange { min: 0, max: 1 },
            };
            (member.id, voter)
        };
        self.members.values().map(voter).collect()
    }

    fn take_listener(&mut self, id: i32) -> TcpListener {
        let bound = self.listeners.remove(&id);
        bound.unwrap_or_else(|| TcpListener::bind(self.members[&id].address).unwrap())
    }

    /// Gives a member that is not started yet a listener with very small send buffers.
    pub fn shrink_send_buffer(&mut self, id: i32) {
        drop(self.listeners.remove(&id));
        let _entered = self.runtime.enter();
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.set_send_buffer_size(4096).unwrap();
        socket.bind(self.members[&id].address).unwrap();
        let listener = socket.listen(128).unwrap().into_std().unwrap();
        self.listeners.insert(id, listener);
    }

    /// Blocks the only thread of the runtime for this time.
    pub fn block_runtime(&self, time: Duration) {
        let (started, is_started) = mpsc::channel();
        self.runtime.spawn(async move {
            started.send(()).unwrap();
            thread::sleep(time);
        });
        is_started.recv().unwrap();
    }

    fn start_controller(
        &self,
        spec: ControllerSpec,
        listener: TcpListener,
    ) -> Result<RunningController, StartError> {
        let node = spec.id();
        let sender = self.event_sender.clone();
        let mut spec = spec.with_socket(listener).with_event_handler(move |event| {
            if let KafkaEvent::Node(event) = event {
                drop(sender.send((node, event.clone())));
            }
        });
        spec.limits = self.limits.clone();
        self.runtime.block_on(spec.start())
    }

    /// Stops a node cleanly.
    pub fn shutdown(&self, node: RunningController) -> Result<(), NodeError> {
        self.runtime.block_on(node.shutdown())
    }

    /// Starts a member with files in a directory below `parent`, which is formatted if necessary.
    pub fn start(&mut self, id: i32, parent: &Path) -> RunningController {
        self.try_start(id, parent).unwrap()
    }

    /// Starts a member, or returns why that fails.
    pub fn try_start(&mut self, id: i32, parent: &Path) -> Result<RunningController, StartError> {
        self.try_start_with(id, log_dir(parent, id), |spec| spec)
    }

    /// Starts a member with a changed configuration.
    pub fn start_with(
        &mut self,
        id: i32,
        parent: &Path,
        configure: impl FnOnce(ControllerSpec) -> ControllerSpec,
    ) -> RunningController {
        self.try_start_with(id, log_dir(parent, id), configure).unwrap()
    }

    /// Starts a member with its files in memory.
    pub fn start_in_memory(&mut self, id: i32, disk: &MemVfs) -> RunningController {
        self.start_on_disk(id, Arc::new(disk.clone()), |spec| spec)
    }

    /// Starts a member with its files on this disk and a changed configuration.
    pub fn start_on_disk(
        &mut self,
        id: i32,
        disk: Arc<dyn Vfs>,
        configure: impl FnOnce(ControllerSpec) -> ControllerSpec,
    ) -> RunningController {
        let configure = |mut spec: ControllerSpec| {
            spec.vfs = disk;
            configure(spec)
        };
        self.try_start_with(id, PathBuf::from("/data"), configure).unwrap()
    }

    fn try_start_with(
        &mut self,
        id: i32,
        path: PathBuf,
        configure: impl FnOnce(ControllerSpec) -> ControllerSpec,
    ) -> Result<RunningController, StartError> {
        let listener = self.take_listener(id);
        let member = &self.members[&id];
        let mut options = FormatOptions::new(path.clone(), CLUSTER_ID, member.id);
        options.initial_voters = Some(self.voters());
        options.directory = member.directory;
        let spec =
            configure(ControllerSpec::formatted(member.id, CLUSTER_ID, path, member.endpoint()));
        options.format_on(&*spec.vfs, self.clock.now().wall)?;
        self.start_controller(spec, listener)
    }

    /// Starts the first member with an unformatted directory, and returns why that fails.
    pub fn start_unformatted(&self, path: &Path) -> StartError {
        let member = &self.members[&1];
        let path = path.to_owned();
        let spec = ControllerSpec::formatted(member.id, CLUSTER_ID, path, member.endpoint());
        let result = self.start_controller(spec, bind_free_port());
        result.err().expect("the directory is not formatted")
    }

    /// Waits for the next controller that becomes active.
    pub fn wait_for_active_controller(&self) -> NodeId {
        self.wait_for_event(|event| matches!(event, NodeEvent::Active { .. })).0
    }

    /// Sets the test configuration at the active controller, and returns which one that is.
    pub fn set_config(&self, value: &str) -> NodeId {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            for member in self.members.values() {
                let client = connect(&member.address.to_string());
                let error = client.and_then(|client| set_config(&client, value));
                if error.is_ok_and(|error| error == ErrorCode::None) {
                    return member.id;
                }
            }
            assert!(Instant::now() < deadline, "no controller is active");
            thread::sleep(Duration::from_millis(10));
        }
    }

    /// Waits for an event of any member.
    pub fn wait_for_event(&self, matches: impl Fn(&NodeEvent) -> bool) -> (NodeId, NodeEvent) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let event = self.events.recv_timeout(left).expect("the event occurs");
            if matches(&event.1) {
                return event;
            }
        }
    }

    /// An event that has occurred already, if there is one.
    pub fn find_event(&self, matches: impl Fn(&NodeEvent) -> bool) -> Option<(NodeId, NodeEvent)> {
        self.events.try_iter().find(|(_, event)| matches(event))
    }

    /// Starts a broker, whose files are in a directory below `parent`.
    pub fn start_broker(&self, id: i32, parent: &Path) -> DatalessBroker {
        let listener = bind_free_port();
        let address = listener.local_addr().unwrap();
        let node = NodeId(id);
        let options = FormatOptions::new(parent.join(format!("broker-{id}")), CLUSTER_ID, node);
        options.format(self.clock.now().wall).unwrap();
        let endpoint = Endpoint {
            name: "PLAINTEXT".into(),
            host: address.ip().to_string(),
            port: address.port(),
        };
        let controllers = self.members.values();
        let bootstrap =
            controllers.map(|member| member.address.to_string().parse().unwrap()).collect();
        let mut spec = BrokerSpec::formatted(node, CLUSTER_ID, options.path, bootstrap)
            .with_listener(endpoint, listener);
        spec.limits = self.limits.clone();
        self.runtime.block_on(DatalessBroker::start(spec)).unwrap()
    }

    /// Connects a client to a member.
    pub fn client(&self, id: NodeId) -> Connection {
        connect(&self.address(id)).unwrap()
    }

    /// The `host:port` of a member.
    pub fn address(&self, id: NodeId) -> String {
        self.members[&id.0].address.to_string()
    }
}

/// Connects to a server without TLS and authentication.
pub fn connect(address: &str) -> Result<Connection, ClientError> {
    Connection::open(address, &ConnectionConfig::with_timeout(TIMEOUT))
}

/// The log directory of a controller below `parent`.
pub fn log_dir(parent: &Path, id: i32) -> PathBuf {
    parent.join(format!("controller-{id}"))
}

/// A request that changes the metadata and needs no broker: it sets a default of all brokers.
pub fn set_config_request(value: &str) -> Request {
    set_broker_default_request("log.retention.ms", value)
}

/// A request that sets a default of all brokers.
pub fn set_broker_default_request(key: &str, value: &str) -> Request {
    Request::from(IncrementalAlterConfigsRequest {
        resources: vec![AlterConfigsResource {
            resource_type: 4,
            resource_name: String::new(),
            configs: vec![AlterableConfig {
                name: key.into(),
                config_operation: 0,
                value: Some(value.to_owned()),
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    })
}

/// Sets the test configuration, and returns the error code of the response.
pub fn set_config(client: &Connection, value: &str) -> Result<ErrorCode, ClientError> {
    match client.send(&set_config_request(value))? {
        Response::IncrementalAlterConfigs(response) => Ok(response.responses[0].error_code),
        other => panic!("unexpected response {other:?}"),
    }
}
