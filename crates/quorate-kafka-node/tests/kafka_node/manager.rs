//! A user's manager in whole controllers, and a user's storage on their brokers.

use std::collections::BTreeSet;
use std::io;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use quorate_broker::replicas::{
    AssignedReplica, RemovalReason, ReplicaDirectory, ReplicaRole, ReplicaStorage,
};
use quorate_controller::manager::*;
use quorate_controller::{ApiError, ConfigKey, ConfigType, ControllerConfig, Plugins};
use quorate_kafka_node::events::KafkaEvent;
use quorate_metadata::{PartitionId, Table};
use quorate_node::events::NodeEvent;
use quorate_placement::LabelPlacer;
use quorate_protocol::messages::{ApiKey, ApiVersionsRequest, CallManagerRequest, Response};
use quorate_sim::__private::recover_with_plan;
use quorate_sim::kafka::SourceDisk;
use quorate_types::{ErrorCode, NodeId, Offset, catch_panic};

use crate::fixtures::*;

const SCHEMAS: Table<String, String> = Table::new("schemas");
const NOTE: ConfigKey =
    ConfigKey::new("index.note", ConfigType::String).with_max_value_bytes(30_000);
const SESSION_TIMEOUT: Duration = Duration::from_secs(3);

/// A request is a verb and a name. The response is the number of load reports of this leadership.
struct Search;

impl Manager for Search {
    type Request = (String, String);
    type Response = usize;

    fn handle(&self, tx: &mut Tx<'_>, (verb, name): Self::Request) -> Result<usize, ApiError> {
        match verb.as_str() {
            "report" => *tx.leader_state::<usize>() += 1,
            "create" if tx.get(SCHEMAS, &name)?.is_some() => {}
            "create" => {
                let topic = tx.create_topic(&TopicSpec::new(&name, 1, 3))?;
                tx.put_for_topic(SCHEMAS, topic, &name, &"schema".to_owned())?;
            }
            "create on SSDs" => {
                let topic = TopicSpec::new(&name, 6, 1);
                tx.create_topic(&topic.with_config(LabelPlacer::POOL_CONFIG, "disk=ssd"))?;
            }
            // Only the log knows that these exceed the size of a batch.
            "exceed" => {
                for number in 0..300 {
                    let topic = TopicSpec::new(format!("{name}-{number}"), 1, 1);
                    tx.create_topic(&topic.with_config(NOTE.name, "x".repeat(30_000)))?;
                }
            }
            "note" => tx.put(SCHEMAS, &name, &"note".to_owned())?,
            "break ticks" => *tx.leader_state::<bool>() = true,
            _ => panic!("a bug in the manager"),
        }
        Ok(*tx.leader_state())
    }

    fn tick(&self, tx: &mut Tx<'_>) -> Result<(), ApiError> {
        if *tx.leader_state::<bool>() {
            return Err(ApiError::new(ErrorCode::InvalidRecord, "the tick is broken"));
        }
        Ok(())
    }
}

fn formatted_cluster() -> TestCluster {
    let mut cluster = TestCluster::formatted(3, 3);
    let mut config =
        ControllerConfig::new(Plugins::default().with_manager(Search).with_topic_config(NOTE));
    config.broker_session_timeout = SESSION_TIMEOUT;
    config.broker_heartbeat_interval = SESSION_TIMEOUT / 6;
    cluster.set_controller_config(config);
    cluster
}

fn running_cluster() -> (TestCluster, NodeId) {
    let mut cluster = formatted_cluster();
    let active = cluster.start_until_ready();
    (cluster, active)
}

fn call(cluster: &mut TestCluster, verb: &str, name: &str) -> Result<usize, ApiError> {
    cluster.call_manager::<Search>(&(verb.to_owned(), name.to_owned()))
}

fn offers_manager(cluster: &mut TestCluster, node: NodeId) -> bool {
    match cluster.call(node, &ApiVersionsRequest::from_quorate().into()) {
        Some(Response::ApiVersions(response)) => {
            response.api_keys.iter().any(|api| api.api_key == ApiKey::CallManager.code())
        }
        other => panic!("{other:?} lists no APIs"),
    }
}

#[test]
fn only_controllers_with_a_manager_offer_its_api() {
    let request = frame(0, 1, &CallManagerRequest::default().into());

    let (mut cluster, active) = TestCluster::running(1, 0);
    assert!(!offers_manager(&mut cluster, active));
    assert!(cluster.frame_closes_connection(active, request.clone()));

    let (mut cluster, active) = running_cluster();
    assert!(offers_manager(&mut cluster, active));
    assert!(!offers_manager(&mut cluster, broker(1)));
    assert!(cluster.frame_closes_connection(broker(1), request));
}

#[test]
fn entries_reach_all_nodes_with_their_topic_and_outlive_leaders() {
    let (mut cluster, first) = running_cluster();
    call(&mut cluster, "create", "a").unwrap();
    assert_eq!(call(&mut cluster, "report", ""), Ok(1));

    cluster.cut_off(first);
    assert_eq!(call(&mut cluster, "create", "b"), Ok(0), "a new leader has no reports");
    cluster.heal_network();
    cluster.run_for(SESSION_TIMEOUT);

    let second = cluster.wait_until_ready();
    cluster.lose_power(second);
    call(&mut cluster, "create", "c").unwrap();
    cluster.start_all();

    let has_all = cluster.run_until(TIMEOUT, |cluster| {
        let images = cluster.ids().into_iter().filter_map(|id| cluster.image(id));
        let complete = images.filter(|image| {
            assert_eq!(image.topics().iter().count(), SCHEMAS.iter(image).count());
            SCHEMAS.iter(image).count() == 3
        });
        complete.count() == 6
    });
    assert!(has_all);
}

#[test]
fn load_reports_append_nothing_and_need_no_commit() {
    let mut cluster = formatted_cluster();
    cluster.ids().into_iter().for_each(|id| cluster.config(id).controller.max_idle_interval = None);
    let active = cluster.start_until_ready();
    call(&mut cluster, "create", "a").unwrap();
    cluster.run_for(SESSION_TIMEOUT);

    let report = ("report".to_owned(), String::new());
    let report = encode_request::<Search>(&report, TIMEOUT).unwrap().into();
    let end = cluster.published(active).unwrap().end;
    let start = cluster.now();
    let connections: Vec<_> = (0..300).map(|_| cluster.connect(active)).collect();
    for conn in &connections {
        cluster.send_request(*conn, 0, &report);
    }
    assert!(connections.iter().all(|conn| cluster.receive(*conn).is_some()));

    // They share the rounds in which a majority confirms the leader.
    assert!(cluster.now().since(start) < 20 * FRAME_DELAY, "{:?}", cluster.now().since(start));
    assert_eq!(call(&mut cluster, "report", ""), Ok(301));
    assert_eq!(cluster.published(active).unwrap().end, end);
}

#[test]
fn mistakes_of_a_manager_neither_end_the_leadership_nor_stop_fencing() {
    let (mut cluster, active) = running_cluster();
    cluster.allow_faults();
    cluster.take_events(active);
    assert_eq!(call(&mut cluster, "report", ""), Ok(1));

    assert_eq!(call(&mut cluster, "panic", "").unwrap_err().code, ErrorCode::UnknownServerError);
    assert_eq!(call(&mut cluster, "exceed", "a").unwrap_err().code, ErrorCode::PolicyViolation);
    call(&mut cluster, "break ticks", "").unwrap();
    cluster.kill(broker(1));
    cluster.run_for(2 * SESSION_TIMEOUT);

    assert_eq!(call(&mut cluster, "report", ""), Ok(2), "it is the same leadership");
    let image = cluster.image(active).unwrap();
    assert!(image.broker(broker(1)).unwrap().fenced);
    assert_eq!(image.topics().iter().count(), 0);

    let logged = cluster.events(active).iter().filter_map(|event| match event {
        KafkaEvent::Node(NodeEvent::Fault(text)) if text.contains("CallManager") => Some("request"),
        KafkaEvent::Node(NodeEvent::Warning(text)) if text.contains("is broken") => Some("tick"),
        _ => None,
    });
    assert_eq!(logged.collect::<Vec<_>>(), ["request", "tick", "tick", "tick"]);
}

#[test]
fn a_second_recovery_keeps_the_table_entries_of_both_logs() {
    let (mut cluster, _) = running_cluster();
    let recover_from = |cluster: &mut TestCluster, ids: &[NodeId]| {
        (1..=3).for_each(|id| cluster.kill(controller(id)));
        cluster.run_for(Duration::from_secs(1));
        let sources = ids.iter().map(|id| SourceDisk::Directory(cluster.disk(*id).copy()));
        recover_with_plan(cluster, controller(1), &Vec::from_iter(sources))
    };
    call(&mut cluster, "create", "first").unwrap();
    cluster.kill(broker(1));
    call(&mut cluster, "create", "missed").unwrap();
    cluster.run_for(Duration::from_secs(1));

    recover_from(&mut cluster, &[broker(1)]);
    cluster.start(broker(1));
    call(&mut cluster, "create", "between").unwrap();
    call(&mut cluster, "note", "unbound").unwrap();
    assert!(recover_from(&mut cluster, &[controller(1), broker(2), broker(3)]).replaces_recovery());

    call(&mut cluster, "create", "last").unwrap();
    let entries = SCHEMAS.iter(cluster.image(controller(1)).unwrap());
    let names = Vec::from_iter(entries.map(|entry| entry.unwrap().0));
    assert_eq!(names, ["between", "first", "last", "missed", "unbound"]);
}

#[test]
fn brokers_register_their_labels_and_racks_for_the_placer() {
    let mut cluster = formatted_cluster();
    cluster.config(broker(2)).rack = Some("east".into());
    cluster.config(broker(2)).labels.insert("disk".into(), "ssd".into());
    let active = cluster.start_until_ready();
    call(&mut cluster, "create on SSDs", "a").unwrap();

    let image = cluster.image(active).unwrap();
    assert_eq!(image.topics().broker_counts(broker(2)).replicas, 6);
    assert_eq!(image.broker(broker(2)).unwrap().rack.as_deref(), Some("east"));
}

#[test]
fn a_rolling_restart_waits_for_no_session_and_no_heartbeat_interval() {
    let mut cluster = TestCluster::formatted(3, 3);
    cluster.set_controller_config(ControllerConfig::new(Plugins::default().with_manager(Search)));
    cluster.start_until_ready();
    call(&mut cluster, "create", "a").unwrap();

    for id in (1..=3).map(broker) {
        cluster.run_for(Duration::from_millis(300));
        let start = cluster.now();
        cluster.measure_shutdown(id);
        cluster.start(id);
        cluster.wait_until_ready();

        let took = cluster.now().since(start);
        assert!(took < Duration::from_millis(300), "broker {id} took {took:?}");
    }
}

/// Reports when it leads and when it is closed.
struct ReportingStorage(NodeId, Sender<(NodeId, &'static str)>);

impl ReplicaStorage for ReportingStorage {
    fn recover(
        &mut self,
        _: &ReplicaDirectory,
        _: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>> {
        Ok(Vec::new())
    }

    fn assign(&mut self, replica: &AssignedReplica) -> io::Result<()> {
        if let ReplicaRole::Leader(isr) = &replica.role {
            isr.start(Offset::ZERO, Offset::ZERO);
            self.1.send((self.0, "leads")).unwrap();
        }
        Ok(())
    }

    fn remove(&mut self, _: PartitionId, _: &ReplicaDirectory, _: RemovalReason) -> io::Result<()> {
        Ok(())
    }

    fn close(&mut self, _: &ReplicaDirectory) -> io::Result<()> {
        self.1.send((self.0, "closed")).unwrap();
        Ok(())
    }
}

#[test]
fn storages_follow_elections_after_a_partition_and_a_shutdown() {
    let (sender, reports) = channel();
    let mut cluster = formatted_cluster();
    cluster.set_storage(move |id, _| Box::new(ReportingStorage(id, sender.clone())));
    cluster.start_until_ready();
    let run = |cluster: &mut TestCluster| {
        cluster.run_for(SESSION_TIMEOUT + Duration::from_secs(1));
        reports.try_iter().collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>()
    };

    call(&mut cluster, "create", "a").unwrap();
    let [(first, "leads")] = run(&mut cluster)[..] else { panic!("one broker leads") };

    cluster.cut_off(first);
    let [(second, "leads")] = run(&mut cluster)[..] else { panic!("its successor leads") };
    assert_ne!(second, first);

    cluster.stop(second);
    let reports = run(&mut cluster);
    assert!(!cluster.is_running(second) && reports.contains(&(second, "closed")), "{reports:?}");
    assert!(reports.iter().any(|(id, _)| ![first, second].contains(id)), "{reports:?}");
}

struct UnreadableStorage;

impl ReplicaStorage for UnreadableStorage {
    fn recover(
        &mut self,
        _: &ReplicaDirectory,
        _: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>> {
        Err(io::Error::other("the index is damaged"))
    }

    fn assign(&mut self, _: &AssignedReplica) -> io::Result<()> {
        Ok(())
    }

    fn remove(&mut self, _: PartitionId, _: &ReplicaDirectory, _: RemovalReason) -> io::Result<()> {
        Ok(())
    }

    fn close(&mut self, _: &ReplicaDirectory) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_broker_that_stops_on_its_own_fails_the_test_with_the_reason() {
    let (mut cluster, _) = running_cluster();
    cluster.set_storage(|_, _| Box::new(UnreadableStorage));
    cluster.start(broker(1));

    let panic = catch_panic(|| cluster.wait_until_ready()).unwrap_err();
    assert!(panic.to_string().contains("the index is damaged"), "{panic}");
    assert!(cluster.failure(broker(1)).unwrap().to_string().contains("the index is damaged"));

    cluster.kill(broker(1));
    cluster.wait_until_ready();
}
