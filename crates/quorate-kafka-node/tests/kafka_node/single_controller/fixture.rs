//! A single controller with a listener without authentication and one with SASL.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_controller::{ControllerConfig, DelegationTokenConfig, QuorumController};
use quorate_engine::EngineConfig;
use quorate_kafka_node::controller::{
    ControllerNode, ControllerNodeConfig, ControllerRegistrationConfig, ListenerConfig,
    SecurityConfig,
};
use quorate_node::disk::{DiskJob, DiskWorker};
use quorate_node::io::{AcceptedPeer, Address, ConnId, Node, NodeInput, NodeOutput, Now};
use quorate_node::quorum::{QuorumConfig, default_raft_config};
use quorate_node::startup::initial_raft_state;
use quorate_protocol::messages::controller_registration::Listener;
use quorate_protocol::messages::{
    ApiKey, ApiRequest, ApiVersionsRequest, Request, RequestHeader, Response,
    SaslAuthenticateRequest, SaslHandshakeRequest,
};
use quorate_sasl::{Mechanism, MechanismConfig, SaslConfig, ScramHash, Secret};
use quorate_storage::vfs::MemVfs;
use quorate_storage::{LogConfig, MetadataLog};
use quorate_types::{
    Endpoint, IncarnationId, MonoTime, NodeId, ReplicaKey, Rng, Uuid, VoterSet, WallTime,
};

const CLUSTER: &str = "a cluster";

/// The delay of error responses to failed logins.
pub const FAILURE_DELAY: Duration = Duration::from_millis(100);

/// The names of the listeners by index.
pub const LISTENER_NAMES: [&str; 2] = ["PLAINTEXT", "SASL"];

/// The index of the listener without authentication.
pub const PLAINTEXT: usize = 0;

/// The index of the listener with SASL.
pub const SASL: usize = 1;

/// The SASL configuration of the second listener.
pub fn sasl_config(session: Option<Duration>) -> SaslConfig {
    let mut plain = MechanismConfig::new([
        ("alice".to_owned(), Secret::new("alice-secret")),
        ("bob".to_owned(), Secret::new("bob-secret")),
    ]);
    plain.session_lifetime = session;
    let mut scram = MechanismConfig::default();
    scram.session_lifetime = session;
    let mut sasl =
        SaslConfig::new([(Mechanism::Plain, plain), (Mechanism::Scram(ScramHash::Sha256), scram)]);
    sasl.failure_delay = FAILURE_DELAY;
    sasl
}

/// The configuration of a controller that registers with both listeners.
pub fn node_config(session: Option<Duration>) -> ControllerNodeConfig {
    let config_of = |name: &str, sasl| ListenerConfig { name: name.into(), sasl };
    let listener = |(name, port): (&&str, u16)| Listener {
        name: (*name).into(),
        host: "here".into(),
        port,
        ..Default::default()
    };

    let mut settings = ControllerConfig::default();
    settings.delegation_tokens = Some(DelegationTokenConfig::new("a key"));

    let mut raft = default_raft_config(ReplicaKey::new(NodeId(1), None));
    // Raft knows only the first listener.
    raft.endpoints =
        vec![Endpoint { name: LISTENER_NAMES[PLAINTEXT].into(), host: "here".into(), port: 9093 }];

    ControllerNodeConfig {
        quorum: QuorumConfig {
            raft,
            cluster_id: CLUSTER.into(),
            listener: LISTENER_NAMES[PLAINTEXT].into(),
            bootstrap_servers: Vec::new(),
            batch_cache_bytes: 1 << 20,
            snapshots: Default::default(),
        },
        controller: QuorumController::new(CLUSTER, settings),
        engine: EngineConfig::default(),
        registration: ControllerRegistrationConfig {
            incarnation: IncarnationId(Uuid::from_bytes([1; 16])),
            listeners: LISTENER_NAMES.iter().zip(9093..).map(listener).collect(),
        },
        security: SecurityConfig {
            listeners: vec![
                config_of(LISTENER_NAMES[PLAINTEXT], None),
                config_of(LISTENER_NAMES[SASL], Some(sasl_config(session))),
            ],
            outbound_credentials: None,
            nonce_key: [7; 32],
        },
    }
}

/// A controller and its disk, without a network.
pub struct SingleController {
    pub node: ControllerNode,
    pub now: MonoTime,
    worker: DiskWorker,
    /// The disk jobs that have not run.
    pub jobs: Vec<DiskJob>,
    last_conn_id: u64,
    /// The sent frames that the test has not received, in order.
    pub sent: Vec<(ConnId, Bytes)>,
    /// The connections that the controller has asked to open.
    pub connecting: Vec<(ConnId, Address)>,
    closed: Vec<ConnId>,
    /// The lookups of host names that the controller has asked for.
    pub lookups: Vec<u64>,
    /// The connections that were reported as authenticated.
    pub authenticated_conns: Vec<ConnId>,
    /// The reported events as text.
    pub events: Vec<String>,
}

impl SingleController {
    pub fn active(session: Option<Duration>) -> SingleController {
        SingleController::with_config(node_config(session))
    }

    pub fn with_config(config: ControllerNodeConfig) -> SingleController {
        let mut controller = SingleController::start(config, VoterSet::of_ids([1]));
        for _ in 0..100 {
            controller.advance(Duration::from_millis(100));
        }
        assert!(controller.node.is_active());
        controller
    }

    pub fn start(config: ControllerNodeConfig, voters: VoterSet) -> SingleController {
        let disk = Arc::new(MemVfs::new());
        let opened = MetadataLog::open(disk, Path::new("/d"), LogConfig::default());
        let (log, recovered) = opened.expect("cannot open an empty log");
        let state = initial_raft_state(&recovered, Some(voters), true)
            .expect("cannot start from an empty log");

        let now = MonoTime::ZERO;
        let rng = Rng::new(config.quorum.raft.local.id.0 as u64);
        let node = ControllerNode::new(config, state, rng, now_at(now));
        SingleController {
            node: node.expect("cannot create the node"),
            now,
            worker: DiskWorker::new(log),
            jobs: Vec::new(),
            last_conn_id: 0,
            sent: Vec::new(),
            connecting: Vec::new(),
            closed: Vec::new(),
            lookups: Vec::new(),
            authenticated_conns: Vec::new(),
            events: Vec::new(),
        }
    }

    pub fn connect(&mut self, listener: usize) -> ConnId {
        self.connect_as(listener, None)
    }

    pub fn connect_as(&mut self, listener: usize, subject: Option<&str>) -> ConnId {
        self.last_conn_id += 1;
        let conn = ConnId::Accepted(self.last_conn_id);
        let peer = AcceptedPeer {
            address: vec![127, 0, 0, 1],
            listener_index: listener,
            certificate_subject: subject.map(str::to_owned),
        };
        self.input(NodeInput::Accepted { conn, peer });
        conn
    }

    pub fn send(&mut self, conn: ConnId, frame: Bytes) {
        self.input(NodeInput::Frame { conn, frame });
        self.run_until_idle();
    }

    /// Passes a request to the controller without running it.
    pub fn input_request(&mut self, conn: ConnId, version: i16, request: impl Into<Request>) {
        self.input(NodeInput::Frame { conn, frame: frame(version, &request.into()) });
    }

    /// Sends a request and returns the response, if there is one already.
    pub fn send_request(
        &mut self,
        conn: ConnId,
        version: i16,
        request: impl Into<Request>,
    ) -> Option<Response> {
        let request = request.into();
        self.send(conn, frame(version, &request));
        self.receive(conn, request.key(), version)
    }

    pub fn receive(&mut self, conn: ConnId, api: ApiKey, version: i16) -> Option<Response> {
        let frame = self.receive_frame(conn)?;
        Some(Response::from_frame(api, version, 0, &frame).expect("cannot decode the response"))
    }

    pub fn receive_frame(&mut self, conn: ConnId) -> Option<Bytes> {
        let at = self.sent.iter().position(|(to, _)| *to == conn)?;
        Some(self.sent.remove(at).1)
    }

    pub fn is_closed(&self, conn: ConnId) -> bool {
        self.closed.contains(&conn)
    }

    pub fn advance(&mut self, time: Duration) {
        self.now = self.now + time;
        self.run_until_idle();
    }

    pub fn api_versions(&mut self, conn: ConnId) -> Option<Response> {
        let request = ApiVersionsRequest {
            client_software_name: "test".into(),
            client_software_version: "1".into(),
            ..Default::default()
        };
        self.send_request(conn, 3, request)
    }

    pub fn handshake(&mut self, conn: ConnId, version: i16, name: &str) -> Option<Response> {
        let mechanism = name.to_owned();
        self.send_request(conn, version, SaslHandshakeRequest { mechanism })
    }

    pub fn send_sasl_message(&mut self, conn: ConnId, message: &[u8]) -> Option<Response> {
        self.send_request(conn, 2, sasl_authenticate_request(message))
    }

    pub fn input(&mut self, input: NodeInput) {
        self.node.handle(now_at(self.now), input);
    }

    /// Runs one round without the disk.
    pub fn run_round(&mut self) {
        self.node.drive(now_at(self.now));
        while let Some(event) = self.node.poll_event() {
            self.events.push(event.to_string());
        }
        while let Some(output) = self.node.poll() {
            match output {
                NodeOutput::Disk(job) => self.jobs.push(job),
                NodeOutput::Send { conn, frame } => self.sent.push((conn, frame)),
                NodeOutput::Connect { conn, to } => self.connecting.push((conn, to)),
                NodeOutput::Resolve { lookup, .. } => self.lookups.push(lookup),
                NodeOutput::Close { conn } => self.closed.push(conn),
                NodeOutput::Authenticated { conn } => self.authenticated_conns.push(conn),
                NodeOutput::Stopped { fault } => panic!("the node stopped: {fault:?}"),
                _ => {}
            }
        }
    }

    /// Runs rounds until the disk is idle.
    pub fn run_until_idle(&mut self) {
        self.run_round();
        while !self.jobs.is_empty() {
            for done in self.worker.execute_jobs(std::mem::take(&mut self.jobs)) {
                self.input(NodeInput::Disk(done));
            }
            self.run_round();
        }
    }
}

/// Encodes a request with correlation id 0.
pub fn frame(version: i16, request: &Request) -> Bytes {
    let header =
        RequestHeader { api_key: request.key().code(), api_version: version, ..Default::default() };
    request.to_frame(&header).expect("cannot encode the request")
}

pub fn sasl_authenticate_request(message: &[u8]) -> SaslAuthenticateRequest {
    SaslAuthenticateRequest { auth_bytes: Bytes::copy_from_slice(message), ..Default::default() }
}

pub fn now_at(mono: MonoTime) -> Now {
    let since_start = mono.since(MonoTime::ZERO).as_millis() as i64;
    Now { mono, wall: WallTime(1_700_000_000_000 + since_start) }
}
