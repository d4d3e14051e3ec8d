//! A request that blocks a leader is named in its log. If the request blocks one leader after
//! another, it is given up after the third.

use std::fs::{self, File};
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use quorate::admin::AdminClient;
use quorate::client::{Client, RetryBudget, RetryPolicy};
use quorate::controller::manager::{Manager, Tx};
use quorate::controller::{ApiError, CreateTopicPolicy, NewTopic, Plugins};
use quorate::metadata::authorizer::{AuthorizerConfig, Principal};
use quorate::metadata::{AclOperation, ResourceType, Table};
use quorate::protocol::messages::CallManagerRequest;
use quorate::sasl::{Credentials, Mechanism, MechanismConfig, SaslConfig};
use quorate::storage::vfs::MemVfs;
use quorate::types::{Endpoint, ErrorCode, NodeId, Secret};
use quorate::{ClientSecurity, ListenerSecurity, ListenerSpec, ManagerClient, RunningController};
use quorate_node::events::NodeEvent;

use crate::common::*;

/// Long enough for the client's probe to fail, so the client leaves before the leader responds.
const LONG_BLOCK: Duration = Duration::from_secs(3);

/// The deposed leader wakes up before a probe fails, and responds with `NOT_CONTROLLER`.
const SHORT_BLOCK: Duration = Duration::from_millis(1500);

const CALLS: Table<(), usize> = Table::new("calls");

/// What the test shares with the plugins of all controllers.
#[derive(Default)]
struct Shared {
    run_count: AtomicUsize,
    active_id: AtomicI32,
}

/// A manager and policy that costs its controller the leadership.
#[derive(Clone)]
struct BlockingPlugin {
    node_id: i32,
    min_duration: Duration,
    shared: Arc<Shared>,
}

impl BlockingPlugin {
    fn block(&self) -> usize {
        let run = self.shared.run_count.fetch_add(1, Ordering::SeqCst);
        thread::sleep(self.min_duration);

        // On a busy machine the election can take longer than any fixed time.
        eventually(|| self.shared.active_id.load(Ordering::SeqCst) != self.node_id);
        run
    }
}

impl Manager for BlockingPlugin {
    /// Whether the call blocks.
    type Request = bool;
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, should_block: bool) -> Result<(), ApiError> {
        let value = if should_block { self.block() } else { usize::MAX };
        tx.put(CALLS, &(), &value)
    }
}

impl CreateTopicPolicy for BlockingPlugin {
    fn check(&self, _: &NewTopic<'_>) -> Result<(), ApiError> {
        self.block();
        Ok(())
    }
}

/// Three controllers with a [`BlockingPlugin`].
struct Cluster {
    nodes: Vec<RunningController>,
    quorum: TcpQuorum,
    shared: Arc<Shared>,
    /// The listeners for the user `caller`, who may call the manager and nothing else.
    restricted_servers: Vec<String>,
}

impl Cluster {
    fn start(min_duration: Duration) -> Cluster {
        let users = [("caller".to_owned(), Secret::new("secret"))];
        let sasl = SaslConfig::new([(Mechanism::Plain, MechanismConfig::new(users))]);
        let shared = Arc::new(Shared::default());
        let mut quorum = TcpQuorum::new(3);
        let start = |node_id| {
            let plugin = BlockingPlugin { node_id, min_duration, shared: shared.clone() };
            let plugins =
                Plugins::default().with_create_topic_policy(plugin.clone()).with_manager(plugin);
            let port = bind_free_port().local_addr().unwrap().port();
            let node = quorum.start_on_disk(node_id, Arc::new(MemVfs::new()), |mut spec| {
                let endpoint = Endpoint { name: "USERS".into(), host: "127.0.0.1".into(), port };
                let security = ListenerSecurity::default().with_sasl(sasl.clone());
                spec.listeners.push(ListenerSpec::new(endpoint, security));
                spec.raft.fetch_timeout = min_duration * 2 / 3;
                spec.config.authorizer = Some(AuthorizerConfig::new([Principal::anonymous()]));
                spec.config.plugins = plugins.with_manager_acl_topic("api");
                spec.config.shards_enable = true;
                spec
            });
            (node, format!("127.0.0.1:{port}"))
        };
        let (nodes, restricted_servers) = (1..=3).map(start).unzip();
        Cluster { nodes, quorum, shared, restricted_servers }
    }

    fn servers(&self) -> String {
        [1, 2, 3].map(|id| self.quorum.address(NodeId(id))).join(",")
    }

    fn manager_client(&self) -> ManagerClient<BlockingPlugin> {
        ManagerClient::new(&self.servers()).unwrap().with_timeout(4 * TIMEOUT)
    }

    fn restricted_manager_client(&self) -> ManagerClient<BlockingPlugin> {
        let acl = allow_request("User:caller", AclOperation::WRITE, (ResourceType::TOPIC, "api"));
        assert!(eventually(|| {
            let active = self.quorum.client(self.quorum.set_config("1"));
            active.send(&acl).unwrap().results[0].error_code == ErrorCode::None
        }));
        for node in &self.nodes {
            assert!(eventually(|| node
                .metadata()
                .is_some_and(|view| !view.image.acls().is_empty())));
        }

        let credentials = Credentials::new(Mechanism::Plain, "caller", "secret");
        ManagerClient::new(&self.restricted_servers.join(","))
            .unwrap()
            .with_client_security(ClientSecurity::default().with_credentials(credentials))
            .with_timeout(4 * TIMEOUT)
    }

    /// Runs a call, and meanwhile tells the plugins which controller is active.
    fn run<T: Send>(&self, call: impl Future<Output = T> + Send) -> T {
        let runtime = &self.quorum.runtime;
        let is_activation = |event: &NodeEvent| matches!(event, NodeEvent::Active { .. });
        thread::scope(|scope| {
            let caller = scope.spawn(|| runtime.block_on(call));
            while !caller.is_finished() {
                if let Some((id, _)) = self.quorum.find_event(is_activation) {
                    self.shared.active_id.store(id.0, Ordering::SeqCst);
                }
                thread::sleep(Duration::from_millis(5));
            }

            // Releases the last plugin.
            self.shared.active_id.store(0, Ordering::SeqCst);
            caller.join().unwrap()
        })
    }

    fn assert_given_up(&self, error: impl std::error::Error) {
        assert_eq!(self.shared.run_count.load(Ordering::SeqCst), 3, "{error}");
        assert!(error.to_string().starts_with("outcome unknown: 3 leaders"), "{error}");
    }
}

#[test]
fn a_call_that_blocks_three_leaders_is_given_up() {
    let cluster = Cluster::start(LONG_BLOCK);
    let client = cluster.manager_client();
    cluster.assert_given_up(cluster.run(client.call(&true)).unwrap_err());

    // The limit applies to one call, so the client remains usable.
    cluster.run(client.call(&false)).unwrap();

    let has_measured_block = |node: &RunningController| {
        let metrics = cluster.quorum.runtime.block_on(node.metrics().read());
        let times = metrics.and_then(|metrics| metrics.controller).unwrap().plugin_times;
        times.get("manager").is_some_and(|time| time.max >= LONG_BLOCK)
    };
    assert!(eventually(|| cluster.nodes.iter().any(has_measured_block)));
}

#[test]
fn a_client_without_cluster_permissions_counts_late_refusals() {
    let cluster = Cluster::start(SHORT_BLOCK);
    let client = cluster.restricted_manager_client();
    cluster.assert_given_up(cluster.run(client.call(&true)).unwrap_err());
}

#[test]
fn a_topic_whose_policy_blocks_three_leaders_is_given_up() {
    let cluster = Cluster::start(LONG_BLOCK);
    let admin = AdminClient::new(&cluster.servers()).unwrap().with_timeout(4 * TIMEOUT);
    cluster.assert_given_up(cluster.run(admin.create_single_owner_topic("a", 1)).unwrap_err());
}

/// The commands of the CLI retry in this way.
#[test]
fn the_attempts_of_an_outer_retry_loop_share_a_budget() {
    let cluster = Cluster::start(LONG_BLOCK);
    let client = Client::connect_lazily(&cluster.servers(), Default::default()).unwrap();
    let request =
        CallManagerRequest { payload: "true".into(), timeout_ms: 60_000, ..Default::default() };

    let budget = RetryBudget::default();
    let attempts = RetryPolicy::new(4 * TIMEOUT, Duration::from_millis(100)).run(
        || client.send_with_budget(&request, &budget),
        |result| !result.as_ref().is_err_and(|error| error.is_permanent()),
    );
    cluster.assert_given_up(cluster.run(attempts).unwrap_err());
}

#[test]
fn a_slow_round_names_its_request_and_its_client() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("warnings");
    let subscriber = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN);
    subscriber.with_ansi(false).with_writer(File::create(&path).unwrap()).init();

    let cluster = Cluster::start(SHORT_BLOCK);
    let client = cluster.manager_client();
    cluster.run(client.call(&true)).unwrap_err();

    let is_named = |line: &str| {
        line.contains("slow_round") && line.contains("the request CallManager of User:")
    };
    let read = || fs::read_to_string(&path).unwrap();
    assert!(eventually(|| read().lines().any(is_named)), "{}", read());
}
