//! A program recovers its own controllers, without the binary and without a properties file.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use quorate::admin::AdminClient;
use quorate::client::Client;
use quorate::metadata::Partition;
use quorate::protocol::messages::CreateTopicsRequest;
use quorate::protocol::messages::create_topics::{CreatableReplicaAssignment, CreatableTopic};
use quorate::recovery::{
    OldController, RecoveryOptions, RecoveryPlan, RecoveryPlanError, RecoverySource,
};
use quorate::routing::{Retry, Routes};
use quorate::store::{Freshness, Store, StoreConfig, WriteIds};
use quorate::types::Offset;
use quorate::{BrokerSpec, ControllerSpec, NodeId, RunningBroker, RunningController, StartMode};
use quorate_test_support::{PortRange, TIMEOUT};
use tempfile::TempDir;
use tokio::time::timeout;

use crate::common::{eventually, start_and_join};

#[tokio::test(flavor = "multi_thread")]
async fn a_program_recovers_from_one_survivor_with_its_own_spec() {
    let data = tempfile::tempdir().unwrap();
    let ports = PortRange::reserve(3);
    let addresses = [0, 1, 2].map(|index| ports.address(index)).join(",");
    let spec = |id: i32, name: &str| {
        let directory = data.path().join(format!("{name}-{id}"));
        ControllerSpec::new(NodeId(id), directory, &addresses).unwrap()
    };
    let start_all = async |name| {
        let mut nodes = Vec::new();
        for start in [1, 2, 3].map(|id| tokio::spawn(start_and_join(spec(id, name)))) {
            nodes.push(timeout(TIMEOUT, start).await.unwrap().unwrap().unwrap());
        }
        nodes
    };

    let mut old = start_all("old").await;
    AdminClient::new(&addresses).unwrap().pause_balancer().await.unwrap();
    let survivor = old.pop().unwrap();
    let mut changes = survivor.watch();
    while !changes.next().await.unwrap().image.balancer_settings().is_paused {}
    survivor.shutdown().await.unwrap();

    let source = RecoverySource::read(data.path().join("old-3")).unwrap();
    let plan = RecoveryPlan::new(vec![source], RecoveryOptions::default()).unwrap();
    assert_eq!((plan.coverage().is_complete, plan.coverage().voter_count), (false, 1));
    assert!(plan.rehearse().unwrap().balancer_settings().is_paused);

    // A second quorum must not arise beside the old controllers.
    let Err(RecoveryPlanError::OldControllers(found)) = plan.execute(&spec(3, "new")) else {
        panic!("two old controllers run");
    };
    assert_eq!(found.iter().filter(|(_, state)| *state == OldController::Running).count(), 2);
    for node in old {
        node.shutdown().await.unwrap();
    }

    for (refused, reason) in [
        (spec(2, "old"), "holds data"),
        (spec(3, "new").with_cluster_id("other"), "is for cluster"),
    ] {
        let error = plan.execute(&refused).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
    assert!(!data.path().join("new-3").exists());

    plan.execute(&spec(3, "new")).unwrap();
    assert!(plan.execute(&spec(2, "new")).is_err(), "that would be a second quorum");
    for node in start_all("new").await {
        let metadata = node.metadata().unwrap();
        assert!(metadata.image.balancer_settings().is_paused);
        assert!(metadata.end >= plan.point().start.offset);
    }
}

#[test]
fn a_plan_needs_a_readable_source() {
    let error = RecoverySource::read("/nonexistent/backup").unwrap_err();
    assert!(matches!(error, RecoveryPlanError::InvalidSource { .. }), "{error}");

    let error = RecoveryPlan::new(Vec::new(), RecoveryOptions::default()).unwrap_err();
    assert!(error.to_string().contains("no source contains any records"), "{error}");
}

/// A store with one controller, and one partition on the nodes 11, 12 and 13. Node 11 leads first.
struct Site {
    data: TempDir,
    ports: PortRange,
    controller: Option<RunningController>,
    nodes: BTreeMap<i32, (Store, RunningBroker)>,
}

impl Site {
    /// Takes a backup after 10 writes. The node `outdated` then stops, and misses 40 more writes.
    async fn with_outdated_node(outdated: i32) -> Site {
        let (data, ports) = (TempDir::new().unwrap(), PortRange::reserve(1));
        let mut site = Site { data, ports, controller: None, nodes: BTreeMap::new() };
        let first = site.controller_spec("old").with_start_mode(StartMode::Standalone);
        site.controller = Some(start_and_join(first).await.unwrap());
        for id in 11..=13 {
            site.start_node(id).await;
        }

        let assignment =
            CreatableReplicaAssignment { broker_ids: vec![11, 12, 13], ..Default::default() };
        let topic = CreatableTopic {
            name: "t".into(),
            num_partitions: -1,
            replication_factor: -1,
            assignments: vec![assignment],
            ..Default::default()
        };
        let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
        let client = Client::connect(&site.ports.address(0)).await.unwrap();
        client.send_to_controller(&request).await.unwrap();

        site.write(10).await;
        site.controller().backup(site.data.path().join("backup")).await.unwrap();
        site.stop_node(outdated).await;
        site.write(40).await;
        site
    }

    fn controller_spec(&self, directory: &str) -> ControllerSpec {
        let directory = self.data.path().join(directory);
        let mut spec = ControllerSpec::new(NodeId(1), directory, &self.ports.address(0)).unwrap();
        spec.config.broker_session_timeout = Duration::from_secs(2);
        spec
    }

    fn controller(&self) -> &RunningController {
        self.controller.as_ref().unwrap()
    }

    fn partition(&self) -> Partition {
        let image = self.controller().metadata().unwrap().image;
        image.topics().by_name("t").unwrap().partition(0).unwrap()
    }

    async fn start_node(&mut self, id: i32) {
        let directory = self.data.path().join(id.to_string());
        let spec = BrokerSpec::new(NodeId(id), directory, &self.ports.address(0)).unwrap();
        let spec = spec
            .with_address(format!("node-{id}"))
            .with_heartbeat_interval(Duration::from_millis(100))
            .with_shutdown_timeout(Duration::from_millis(500));
        let start = Store::start(spec, StoreConfig::new("127.0.0.1:0").unwrap());
        self.nodes.insert(id, timeout(2 * TIMEOUT, start).await.unwrap().unwrap());
    }

    async fn stop_node(&mut self, id: i32) {
        self.nodes.remove(&id).unwrap().1.shutdown().await.unwrap();
    }

    async fn write(&self, count: usize) {
        let routes = Routes::follow(&self.ports.address(0)).await.unwrap();
        let mut ids = WriteIds::new();
        for _ in 0..count {
            let id = ids.next_id();
            let write = routes.call("t", 0, async |route| {
                let Some((store, _)) = self.nodes.get(&route.node.0) else {
                    return Err(Retry::because("the leader has stopped"));
                };
                Retry::if_retriable(store.write(route.partition(), id, "entry").await)
            });
            timeout(TIMEOUT, write).await.unwrap().unwrap().unwrap();
        }
    }

    async fn stop_controller(&mut self) {
        self.controller.take().unwrap().shutdown().await.unwrap();
    }

    /// Starts a controller that is recovered from these files.
    async fn recover(&mut self, sources: &[&str]) {
        let read = |name: &&str| RecoverySource::read(self.data.path().join(name)).unwrap();
        let plan =
            RecoveryPlan::new(sources.iter().map(read).collect(), RecoveryOptions::default());
        let spec = self.controller_spec("new");
        plan.unwrap().execute(&spec).unwrap();
        self.controller = Some(start_and_join(spec).await.unwrap());
    }

    /// Checks that the partition has no leader, and that the health check names the awaited node.
    async fn assert_waits_for(&self, id: i32) {
        let advice = format!("--give-up {id}");
        let is_reported = async {
            loop {
                let problems = self.controller().health_check().cluster().await.problems;
                assert_eq!(self.partition().leader, None);
                if format!("{problems:?}").contains(&advice) {
                    break;
                }
            }
        };
        timeout(TIMEOUT, is_reported).await.unwrap();
    }

    /// Waits for an ISR of that size, and counts the entries.
    async fn count_entries(&self, in_sync: usize) -> usize {
        assert!(eventually(|| self.partition().isr.len() == in_sync), "{:?}", self.partition());
        let routes = Routes::follow(&self.ports.address(0)).await.unwrap();
        let read = routes.call("t", 0, async |route| {
            let (store, _) = &self.nodes[&route.node.0];
            let entries = store.entries(route.partition(), Freshness::Latest, Offset(0), 1 << 20);
            Retry::if_retriable(entries.await)
        });
        timeout(TIMEOUT, read).await.unwrap().unwrap().unwrap().len()
    }
}

async fn check_recovery_from_backup_alone([outdated, second, last]: [i32; 3]) {
    let mut site = Site::with_outdated_node(outdated).await;
    site.stop_controller().await;
    for id in [second, last] {
        site.stop_node(id).await;
    }
    for id in 11..=13 {
        fs::remove_dir_all(site.data.path().join(format!("{id}/__cluster_metadata-0"))).unwrap();
    }
    site.recover(&["backup"]).await;

    site.start_node(outdated).await;
    site.start_node(second).await;
    site.assert_waits_for(last).await;
    site.start_node(last).await;
    assert_eq!(site.count_entries(3).await, 50);
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_backup_an_outdated_node_that_starts_first_erases_nothing() {
    check_recovery_from_backup_alone([13, 11, 12]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_backup_its_outdated_leader_erases_nothing() {
    check_recovery_from_backup_alone([11, 13, 12]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_kept_running_wait_for_a_node_that_was_no_source() {
    let mut site = Site::with_outdated_node(11).await;
    site.stop_controller().await;
    site.recover(&["backup", "12", "13"]).await;

    site.assert_waits_for(11).await;
    site.start_node(11).await;
    assert_eq!(site.count_entries(3).await, 50);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_waits_for_all_its_nodes_even_if_they_were_sources() {
    let mut site = Site::with_outdated_node(11).await;
    site.stop_controller().await;
    site.recover(&["backup", "11", "12", "13"]).await;
    site.assert_waits_for(11).await;

    site.start_node(11).await;
    assert_eq!(site.count_entries(3).await, 50);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_pauses_the_trimming() {
    let mut site = Site::with_outdated_node(11).await;
    site.stop_controller().await;
    site.recover(&["backup", "11", "12", "13"]).await;

    let problems = site.controller().health_check().cluster().await.problems;
    let advice = "--delete quorate.store.trimming.paused";
    assert!(format!("{problems:?}").contains(advice), "{problems:?}");
}
