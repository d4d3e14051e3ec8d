//! Features that share code or files, run together.
//!
//! Every cluster here has a manager, a placer of its own, brokers on the library, and TLS with
//! SASL.

use std::path::PathBuf;
use std::time::Duration;

use quorate::client::{Client, ConnectionConfig};
use quorate::controller::manager::*;
use quorate::controller::{ApiError, Plugins};
use quorate::metadata::Table;
use quorate::placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, TopicDescriber, UsableBroker,
};
use quorate::protocol::messages::create_topics::CreatableTopic;
use quorate::protocol::messages::{CreateTopicsRequest, TransferLeaderRequest};
use quorate::sasl::{Credentials, Mechanism, MechanismConfig, SaslConfig, Secret};
use quorate::types::{DirectoryId, NodeId, Rng, Voter, VoterSet, WallTime};
use quorate::{
    BrokerSpec, ControllerSpec, FormatOptions, ListenerSecurity, ManagerClient, RunningBroker,
    RunningController, StartMode,
};
use quorate_runtime::tls::{ClientAuth, ClientTls, ServerTls, TlsOptions};
use quorate_runtime::{ClientSecurity, os_seeded_rng};
use tempfile::TempDir;
use tokio::task::JoinHandle;

use crate::broker::TestStorage;
use crate::common::*;
use crate::tls::{CA, SERVER, key_store, trust_store};

/// The principal that has created each topic.
const CREATORS: Table<String, String> = Table::new("creators");

/// Places a partition on the brokers with the highest ids.
struct HighestIds;

impl ReplicaPlacer for HighestIds {
    fn place(
        &self,
        _: &mut Rng,
        _: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        let factor = spec.validate(brokers)?;
        let mut ids: Vec<NodeId> = brokers.iter().map(|broker| broker.id).collect();
        ids.sort();
        Ok(vec![ids.into_iter().rev().take(factor).collect(); spec.partitions as usize])
    }
}

/// Creates a topic and its entry.
struct Creator;

impl Manager for Creator {
    type Request = String;
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, name: String) -> Result<(), ApiError> {
        if tx.get(CREATORS, &name)?.is_some() {
            return Ok(());
        }
        let topic = tx.create_topic(&TopicSpec::new(&name, 1, 1))?;
        let creator = tx.principal().unwrap().name.clone();
        tx.put_for_topic(CREATORS, topic, &name, &creator)
    }
}

fn client_security() -> ClientSecurity {
    let tls = ClientTls::new(None, Some(&trust_store(CA)), true, &TlsOptions::default());
    let credentials = Credentials::new(Mechanism::Plain, "node", "secret");
    ClientSecurity::default().with_tls(tls.unwrap()).with_credentials(credentials)
}

fn listener_security() -> ListenerSecurity {
    let users = [("node".to_owned(), Secret::new("secret"))];
    let mechanisms = [(Mechanism::Plain, MechanismConfig::new(users))];
    let tls = ServerTls::new(&key_store(SERVER), None, ClientAuth::None, &TlsOptions::default());
    let mut sasl = SaslConfig::new(mechanisms);
    sasl.failure_delay = Duration::ZERO;
    ListenerSecurity::default().with_tls(tls.unwrap()).with_sasl(sasl)
}

/// The addresses and directories of three controllers, and a client of them.
struct Scenario {
    cluster: TcpQuorum,
    voters: VoterSet,
    addresses: String,
    config: ConnectionConfig,
    data: TempDir,
}

/// Adds what every controller here has.
fn with_features(mut spec: ControllerSpec) -> ControllerSpec {
    spec.listeners[0].security = listener_security();
    let mut spec = spec.with_client_security(client_security());
    spec.config.plugins = Plugins::default().with_manager(Creator).with_placer(HighestIds);
    spec.config.broker_session_timeout = Duration::from_secs(3);
    spec
}

impl Scenario {
    fn new() -> Scenario {
        // The nodes bind the ports themselves.
        let members = TcpQuorum::new(3);
        let addresses = [1, 2, 3].map(|id| members.address(NodeId(id))).join(",");
        let config = client_security().connection_config();
        Scenario {
            cluster: TcpQuorum::new(0),
            voters: members.voters(),
            addresses,
            config,
            data: tempfile::tempdir().unwrap(),
        }
    }

    fn directory(&self, id: i32) -> PathBuf {
        log_dir(self.data.path(), id)
    }

    fn static_voters(&self) -> VoterSet {
        let voters = self.voters.iter();
        voters.map(|(id, voter)| (id, Voter { directory: None, ..voter.clone() })).collect()
    }

    fn controller_spec(&self, id: i32) -> ControllerSpec {
        let spec = ControllerSpec::new(NodeId(id), self.directory(id), &self.addresses);
        with_features(spec.unwrap())
    }

    fn broker_spec(&self, id: i32, directory: PathBuf) -> BrokerSpec {
        BrokerSpec::new(NodeId(id), directory, &self.addresses)
            .unwrap()
            .with_client_security(client_security())
            .with_heartbeat_interval(Duration::from_millis(200))
            .with_storage(TestStorage::default())
    }

    /// Formats the directory of a combined node.
    fn format(&self, id: i32, initial_voters: Option<VoterSet>) {
        let initial = initial_voters.as_ref().and_then(|voters| voters.get(NodeId(id))?.directory);
        let mut options = FormatOptions::new(self.directory(id), CLUSTER_ID, NodeId(id));
        options.directory = initial.unwrap_or(DirectoryId(os_seeded_rng().uuid()));
        options.initial_voters = initial_voters;
        options.format(WallTime(0)).unwrap();
    }

    fn start_combined(
        &self,
        id: i32,
        static_voters: Option<VoterSet>,
    ) -> JoinHandle<RunningBroker> {
        let mut controller = self.controller_spec(id).with_cluster_id(CLUSTER_ID);
        controller.static_voters = static_voters;
        let spec = self.broker_spec(id, self.directory(id)).with_controller(controller);
        self.cluster.runtime.spawn(async { spec.start().await.unwrap() })
    }

    fn wait_for<T>(&self, start: JoinHandle<T>) -> T {
        let started = async { tokio::time::timeout(4 * TIMEOUT, start).await };
        self.cluster.runtime.block_on(started).expect("the node starts in time").unwrap()
    }

    /// Makes a controller the leader. Only a voter that has caught up can become that.
    fn transfer_leadership(&self, id: i32, controller: &RunningController) {
        let client = Client::connect_lazily(&self.addresses, self.config.clone()).unwrap();
        let request = TransferLeaderRequest { target_id: id, ..Default::default() };
        let leads = || {
            self.cluster.runtime.block_on(async {
                let _ = client.send_to_controller(&request).await;
                tokio::time::sleep(Duration::from_millis(100)).await;
                controller.metrics().read().await.unwrap().node.quorum.leader == Some(NodeId(id))
            })
        };
        assert!((0..3).any(|_| eventually(leads)), "controller {id} does not lead");
    }

    /// Creates a topic through the manager and one with CreateTopics. Both must reach the broker
    /// with the highest id.
    fn assert_serves(&self, name: &str, broker: &RunningBroker, entry_count: usize) {
        let runtime = &self.cluster.runtime;
        let manager = ManagerClient::<Creator>::new(&self.addresses)
            .map(|it| it.with_client_security(client_security()));
        let manager = manager.unwrap();
        let name = name.to_owned();

        // A slow machine may have fenced the broker for a moment.
        assert!(eventually(|| runtime.block_on(manager.call(&name)).is_ok()));
        let client = Client::connect_lazily(&self.addresses, self.config.clone()).unwrap();
        let plain = format!("{name}-plain");
        let topic = CreatableTopic {
            name: plain.clone(),
            num_partitions: 1,
            replication_factor: 1,
            ..Default::default()
        };
        let request =
            CreateTopicsRequest { topics: vec![topic], timeout_ms: 10_000, ..Default::default() };
        assert!(eventually(|| {
            let _ = runtime.block_on(client.send_to_controller(&request));
            broker.metadata().image.topics().by_name(&plain).is_some()
        }));

        let image = broker.metadata().image;
        for topic in [&name, &plain] {
            let (_, partition) =
                image.topics().by_name(topic).unwrap().partitions().next().unwrap();
            assert_eq!(partition.replicas[..], [broker.id()], "{topic}");
        }
        assert_eq!(CREATORS.get(&image, &name).unwrap().as_deref(), Some("node"));
        assert_eq!(CREATORS.iter(&image).count(), entry_count);
    }
}

#[test]
fn combined_nodes_with_static_voters_transfer_the_leadership_and_restart() {
    let scenario = Scenario::new();
    let start = |id| scenario.start_combined(id, Some(scenario.static_voters()));
    (1..=3).for_each(|id| scenario.format(id, None));
    let [_first, _second, third] = [1, 2, 3].map(start).map(|it| scenario.wait_for(it));
    scenario.transfer_leadership(3, third.controller().unwrap());
    scenario.assert_serves("before", &third, 1);

    // The broker signs off at its own controller, which then resigns.
    scenario.cluster.runtime.block_on(third.shutdown()).unwrap();
    let third = scenario.wait_for(start(3));
    scenario.transfer_leadership(3, third.controller().unwrap());
    scenario.assert_serves("after", &third, 2);
}

#[test]
fn a_combined_node_replaces_its_disk_and_then_leads() {
    let scenario = Scenario::new();
    let start = |id| scenario.start_combined(id, None);
    (1..=3).for_each(|id| scenario.format(id, Some(scenario.voters.clone())));
    let [_first, _second, third] = [1, 2, 3].map(start).map(|it| scenario.wait_for(it));
    scenario.assert_serves("before", &third, 1);

    third.crash();
    std::fs::remove_dir_all(scenario.directory(3)).unwrap();
    scenario.format(3, None);
    let third = scenario.wait_for(start(3));
    scenario.transfer_leadership(3, third.controller().unwrap());
    scenario.assert_serves("after", &third, 2);
}

/// Starts empty controllers and a worker, and replaces the disk of the leader.
fn replace_disk_of_leader(scenario: &Scenario, spec: impl Fn(i32) -> ControllerSpec) {
    let runtime = &scenario.cluster.runtime;
    let start = |id| runtime.spawn(start_and_join(spec(id)));
    let [first, _second, _third] = [1, 2, 3].map(start).map(|it| scenario.wait_for(it).unwrap());
    let worker = scenario.broker_spec(1, scenario.data.path().join("worker"));
    let worker = scenario.wait_for(runtime.spawn(worker.start())).unwrap();
    scenario.transfer_leadership(1, &first);
    scenario.assert_serves("before", &worker, 1);

    first.crash();
    std::fs::remove_dir_all(scenario.directory(1)).unwrap();
    let first = scenario.wait_for(start(1)).unwrap();
    scenario.transfer_leadership(1, &first);
    scenario.assert_serves("after", &worker, 2);
}

#[test]
fn a_controller_from_addresses_replaces_its_disk_and_then_leads() {
    let scenario = Scenario::new();
    replace_disk_of_leader(&scenario, |id| scenario.controller_spec(id));
}

/// Variables name the cluster and list the initial voters as static ones. They do not enable
/// auto-join.
#[test]
fn a_controller_with_the_settings_of_variables_replaces_its_disk_and_then_leads() {
    let scenario = Scenario::new();
    replace_disk_of_leader(&scenario, |id| {
        let endpoint = scenario.controller_spec(id).listeners.remove(0).endpoint;
        let spec =
            ControllerSpec::formatted(NodeId(id), CLUSTER_ID, scenario.directory(id), endpoint);
        let mut spec = with_features(spec).with_start_mode(StartMode::BootstrapOrJoin);
        spec.bootstrap_servers = scenario.controller_spec(id).bootstrap_servers;
        spec.static_voters = Some(scenario.static_voters());
        spec.raft.auto_join = false;
        spec
    });
}

#[test]
fn a_combined_node_with_empty_directories_is_refused_with_the_remedy() {
    let scenario = Scenario::new();
    let spec = scenario.broker_spec(1, scenario.directory(1));
    let spec = spec.with_controller(scenario.controller_spec(1));

    let start = scenario.cluster.runtime.spawn(spec.start());
    assert!(eventually(|| start.is_finished()), "the broker waits for its own controller");
    let error = scenario.wait_for(start).err().unwrap().to_string();
    assert!(error.contains("ControllerSpec::start"), "{error}");
    assert!(!scenario.directory(1).exists());
}
