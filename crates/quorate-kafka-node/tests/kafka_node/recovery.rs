//! A lost quorum is recovered from surviving disks. Brokers go on, and old controllers do no harm.

use std::path::Path;
use std::time::Duration;

use quorate_kafka_node::events::KafkaEvent;
use quorate_kafka_node::recovery::{find_conflicts, recovered_snapshot};
use quorate_metadata::{MetadataImage, Partition};
use quorate_node::events::NodeEvent;
use quorate_node::io::{Address, NodeFailure};
use quorate_node::recovery::{
    ContinuationError, LogContinuation, SourceSummary, check_target, write_directory,
};
use quorate_node::snapshots::SnapshotConfig;
use quorate_protocol::messages::delete_topics::DeleteTopicState;
use quorate_protocol::messages::vote::{RequestPartitionData, RequestTopicData};
use quorate_protocol::messages::{
    AllocateProducerIdsRequest, BeginQuorumEpochRequest, DeleteTopicsRequest, Request, Response,
    VoteRequest, begin_quorum_epoch,
};
use quorate_sim::__private::{quorum_of, recover_with_plan};
use quorate_sim::kafka::SourceDisk;
use quorate_storage::vfs::{Crash, MemVfs, Vfs};
use quorate_storage::{MetaProperties, MetadataLog, Retention, StorageError};
use quorate_types::{DirectoryId, Epoch, ErrorCode, NodeId, OffsetAndEpoch, Uuid, WallTime};

use crate::fixtures::*;
use crate::health::quorum_health;

const CONTROLLERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const BROKERS: [NodeId; 2] = [NodeId(11), NodeId(12)];
const WAIT: Duration = Duration::from_secs(30);

/// Three controllers and two brokers, which all have the topic `first`.
fn cluster_with_topic() -> TestCluster {
    let (mut cluster, _) = TestCluster::running(3, 2);
    create_topic(&mut cluster, "first", &BROKERS);
    cluster
}

/// Creates a topic, and waits until these nodes have it.
fn create_topic(cluster: &mut TestCluster, name: &str, nodes: &[NodeId]) {
    assert!(cluster.run_until(WAIT, |cluster| cluster.active_controller().is_some()));
    let active = cluster.active_controller().unwrap();
    let response = cluster.call(active, &create_topics_request(&[name]));
    assert_eq!(first_topic_error(&response.unwrap()), ErrorCode::None);

    let has_topic = |cluster: &TestCluster| nodes.iter().all(|id| cluster.has_topic(*id, name));
    assert!(cluster.run_until(WAIT, has_topic), "{name} does not reach all of {nodes:?}");
}

fn kill_controllers(cluster: &mut TestCluster) {
    CONTROLLERS.into_iter().for_each(|id| cluster.kill(id));
    cluster.run_for(Duration::from_secs(1));
}

fn directories(cluster: &TestCluster, ids: &[NodeId]) -> Vec<SourceDisk> {
    ids.iter().map(|id| SourceDisk::Directory(cluster.disk(*id).copy())).collect()
}

/// Recovers controller 1 from the directories of these nodes.
fn recover_from(cluster: &mut TestCluster, ids: &[NodeId]) -> LogContinuation {
    let sources = directories(cluster, ids);
    recover_with_plan(cluster, controller(1), &sources)
}

/// Gives a controller an empty disk, and waits until it has joined the voters.
fn join(cluster: &mut TestCluster, id: NodeId) {
    let disk = MemVfs::new();
    let directory = DirectoryId(Uuid::from_bytes([100 + id.0 as u8; 16]));
    format_disk(&disk, id, directory, None);
    cluster.replace_disk(id, disk);
    cluster.config(id).auto_join = true;
    cluster.start(id);
    assert!(cluster.run_until(WAIT, |cluster| cluster.raft(id).unwrap().is_voter()));
}

fn warning_count(cluster: &TestCluster, id: NodeId, part: &str) -> usize {
    let is_warning = |event: &&KafkaEvent| matches!(event, KafkaEvent::Node(NodeEvent::Warning(text)) if text.contains(part));
    cluster.events(id).iter().filter(is_warning).count()
}

fn log_end(cluster: &TestCluster, id: NodeId) -> OffsetAndEpoch {
    cluster.raft(id).unwrap().end_offset_and_epoch()
}

fn epoch(cluster: &TestCluster, id: NodeId) -> Epoch {
    cluster.raft(id).unwrap().epoch()
}

fn first_partition(cluster: &TestCluster, id: NodeId) -> Partition {
    cluster.image(id).unwrap().topics().by_name("first").unwrap().partition(0).unwrap()
}

/// Allocates a block of producer ids in the name of a broker, with the epoch that it knows.
fn allocate_producer_ids(cluster: &mut TestCluster, broker: NodeId) -> Result<i64, ErrorCode> {
    let broker_epoch = cluster.image(broker).unwrap().broker(broker).unwrap().epoch.0;
    let request =
        AllocateProducerIdsRequest { broker_id: broker.0, broker_epoch, ..Default::default() };
    let active = cluster.active_controller().unwrap();
    match cluster.call(active, &request.into()) {
        Some(Response::AllocateProducerIds(it)) if it.error_code.is_none() => {
            Ok(it.producer_id_start)
        }
        Some(Response::AllocateProducerIds(it)) => Err(it.error_code),
        other => panic!("{other:?}"),
    }
}

#[test]
fn running_brokers_go_on_and_controllers_join_with_their_old_ids() {
    let mut cluster = cluster_with_topic();
    let before = first_partition(&cluster, broker(1));
    let old_ids = allocate_producer_ids(&mut cluster, broker(1));
    kill_controllers(&mut cluster);

    let plan = recover_from(&mut cluster, &BROKERS);
    create_topic(&mut cluster, "second", &BROKERS);
    let after = first_partition(&cluster, broker(1));
    assert_eq!((after.leader, &after.isr), (before.leader, &before.isr));
    assert_eq!(after.leader_epoch.0, before.leader_epoch.0 + plan.margins.epochs);
    assert_eq!(after.partition_epoch.0, before.partition_epoch.0 + plan.margins.epochs);
    let new_ids = allocate_producer_ids(&mut cluster, broker(1));
    assert!(new_ids.unwrap() >= old_ids.unwrap() + plan.margins.producer_ids);

    join(&mut cluster, controller(2));
    join(&mut cluster, controller(3));
    cluster.run_for(Duration::from_secs(1));
    cluster.stop(controller(1));
    assert!(cluster.run_until(WAIT, |cluster| !cluster.is_running(controller(1))));
    create_topic(&mut cluster, "third", &BROKERS);
    assert!(BROKERS.iter().all(|id| cluster.failure(*id).is_none()));
}

#[test]
fn an_isr_stays_unknown_through_a_second_recovery_without_a_conflict() {
    let mut cluster = cluster_with_topic();
    let Request::CreateTopics(mut request) = create_topics_request(&["pair"]) else {
        unreachable!()
    };
    request.topics[0].replication_factor = 2;
    cluster.call(cluster.active_controller().unwrap(), &request.into()).unwrap();
    assert!(cluster.run_until(WAIT, |cluster| cluster.has_topic(broker(1), "pair")));
    cluster.kill(broker(1));
    create_topic(&mut cluster, "newer", &[broker(2)]);
    kill_controllers(&mut cluster);
    let has_unknown_isr = |cluster: &TestCluster, name| {
        let topic = cluster.image(controller(1)).unwrap().topics().by_name(name).unwrap();
        topic.partition(0).unwrap().has_unknown_isr()
    };

    recover_from(&mut cluster, &[broker(1)]);
    create_topic(&mut cluster, "between", &[controller(1)]);
    assert!(has_unknown_isr(&cluster, "pair"));
    assert!(!has_unknown_isr(&cluster, "first"), "an only replica waits for nobody");

    let [replaced, chosen] =
        [controller(1), broker(2)].map(|id| cluster.image(id).unwrap().clone());
    kill_controllers(&mut cluster);
    let plan = recover_from(&mut cluster, &[controller(1), broker(1), broker(2)]);
    assert_eq!(find_conflicts(&plan, &chosen, &replaced).partitions, [""; 0]);
    create_topic(&mut cluster, "last", &[controller(1)]);
    assert!(has_unknown_isr(&cluster, "pair"));
}

#[test]
fn the_directory_of_an_only_voter_may_be_an_old_copy() {
    let (mut cluster, _) = TestCluster::running(1, 2);
    let Request::CreateTopics(mut request) = create_topics_request(&["first"]) else {
        unreachable!()
    };
    request.topics[0].replication_factor = 2;
    cluster.call(controller(1), &request.into()).unwrap();
    BROKERS.into_iter().chain([controller(1)]).for_each(|id| cluster.kill(id));

    assert!(!recover_from(&mut cluster, &[controller(1)]).is_complete);
    assert!(cluster.run_until(WAIT, |cluster| cluster.has_topic(controller(1), "first")));
    assert!(first_partition(&cluster, controller(1)).has_unknown_isr());
}

#[test]
fn a_recovered_quorum_can_be_recovered_again() {
    let mut cluster = cluster_with_topic();
    for name in ["second", "third"] {
        kill_controllers(&mut cluster);
        let plan = recover_from(&mut cluster, &[broker(1), broker(2), controller(3)]);
        assert!(!plan.replaces_recovery());
        create_topic(&mut cluster, name, &BROKERS);
    }
    assert_eq!(quorum_of(&cluster, broker(1)).unwrap().recoveries().len(), 2);
    assert!(["first", "second"].iter().all(|name| cluster.has_topic(broker(2), name)));
}

/// Only broker 2 has the topic `newer`. Controller 1 is recovered from broker 1, which then gets
/// the topic `between`.
fn cluster_with_newer_broker() -> TestCluster {
    let mut cluster = cluster_with_topic();
    cluster.kill(broker(1));
    create_topic(&mut cluster, "newer", &[broker(2)]);
    kill_controllers(&mut cluster);

    recover_from(&mut cluster, &[broker(1)]);
    cluster.start(broker(1));
    create_topic(&mut cluster, "between", &[broker(1)]);
    cluster
}

#[test]
fn a_broker_with_a_newer_log_keeps_it_and_is_reported_once_a_minute() {
    let mut cluster = cluster_with_newer_broker();
    let end = log_end(&cluster, broker(2));
    cluster.run_for(Duration::from_secs(65));
    let advice = "recover again with that broker's directory as a source";
    assert_eq!(warning_count(&cluster, controller(1), advice), 2);

    // A restart does not give up the records.
    cluster.start(broker(2));
    cluster.run_for(Duration::from_secs(15));
    assert_eq!((log_end(&cluster, broker(2)), cluster.failure(broker(2))), (end, None));
}

#[test]
fn health_names_a_broker_with_a_newer_log_until_it_is_served_or_stopped() {
    let problems = |cluster: &mut TestCluster| {
        cluster.run_for(Duration::from_secs(15));
        let problems = quorum_health(cluster, &[controller(1)]);
        problems.iter().map(ToString::to_string).collect::<String>()
    };

    let mut cluster = cluster_with_newer_broker();
    let text = problems(&mut cluster);
    assert!(text.contains("no metadata to broker 12:") && text.contains("recovery.md#"), "{text}");

    cluster.kill(broker(2));
    assert_eq!(problems(&mut cluster), "");
    cluster.start(broker(2));
    assert_eq!(problems(&mut cluster), text);

    kill_controllers(&mut cluster);
    recover_from(&mut cluster, &[controller(1), broker(1), broker(2)]);
    assert_eq!(problems(&mut cluster), "");
}

#[test]
fn a_second_recovery_has_the_newer_records_and_the_topics_of_the_first() {
    let mut cluster = cluster_with_newer_broker();
    cluster.wait_until_ready();
    let before = first_partition(&cluster, broker(1));
    let old_ids = allocate_producer_ids(&mut cluster, broker(1));
    kill_controllers(&mut cluster);

    let plan = recover_from(&mut cluster, &[controller(1), broker(1), broker(2)]);
    assert_eq!((plan.chosen, plan.replaced), (2, Some(0)));
    create_topic(&mut cluster, "last", &BROKERS);
    for id in BROKERS {
        assert!(cluster.has_topic(id, "newer") && cluster.has_topic(id, "between"));
    }

    // Broker 1 has registered with the first recovery.
    assert!(allocate_producer_ids(&mut cluster, broker(1)).unwrap() > old_ids.unwrap() + 1000);
    let after = first_partition(&cluster, broker(1));
    assert!(after.leader_epoch > before.leader_epoch);
    assert!(after.partition_epoch > before.partition_epoch);
}

#[test]
fn a_broker_that_has_restarted_without_a_topic_does_not_lead_it_after_the_second_recovery() {
    let mut cluster = cluster_with_topic();
    cluster.kill(broker(1));
    let Request::CreateTopics(mut request) = create_topics_request(&["newer"]) else {
        unreachable!()
    };
    request.topics[0].num_partitions = 2;
    request.topics[0].replication_factor = 2;
    cluster.call(cluster.active_controller().unwrap(), &request.into()).unwrap();
    assert!(cluster.run_until(WAIT, |cluster| cluster.has_topic(broker(2), "newer")));
    kill_controllers(&mut cluster);
    let partitions = |cluster: &TestCluster| {
        let topic = cluster.image(broker(2)).unwrap().topics().by_name("newer").unwrap();
        Vec::from_iter(topic.partitions().map(|(_, it)| (it.leader, it.isr.to_vec())))
    };
    assert!(partitions(&cluster).iter().any(|(leader, _)| *leader == Some(broker(1))));

    let start = recover_from(&mut cluster, &[broker(1)]).point.start.offset;
    cluster.start(broker(1));
    create_topic(&mut cluster, "between", &[broker(1)]);
    let has_registered = |cluster: &TestCluster| {
        let registration = cluster.image(broker(1)).unwrap().broker(broker(1));
        registration.is_some_and(|it| it.epoch.0 >= start.0 && !it.fenced)
    };
    assert!(cluster.run_until(WAIT, has_registered));
    kill_controllers(&mut cluster);

    recover_from(&mut cluster, &[controller(1), broker(1), broker(2)]);
    assert!(cluster.run_until(WAIT, |cluster| cluster.has_topic(broker(2), "between")));
    assert_eq!(partitions(&cluster), vec![(None, vec![]); 2], "the election waits for both logs");
}

#[test]
fn a_follower_of_the_first_recovery_keeps_its_log_until_it_is_a_source_too() {
    let mut cluster = cluster_with_newer_broker();
    cluster.run_for(Duration::from_secs(3));
    kill_controllers(&mut cluster);
    let end = log_end(&cluster, broker(1));

    recover_from(&mut cluster, &[broker(2)]);
    create_topic(&mut cluster, "second", &[broker(2)]);
    cluster.run_for(Duration::from_secs(3));
    assert_eq!(log_end(&cluster, broker(1)), end);
    assert_eq!(warning_count(&cluster, controller(1), "broker 11 has a newer log"), 1);
    kill_controllers(&mut cluster);

    recover_from(&mut cluster, &BROKERS);
    create_topic(&mut cluster, "last", &BROKERS);
    for name in ["first", "newer", "between", "second"] {
        assert!(BROKERS.iter().all(|id| cluster.has_topic(*id, name)), "{name}");
    }
    cluster.wait_until_ready();
}

#[test]
fn a_second_recovery_keeps_deletions_and_names_topics_that_both_logs_have_created() {
    let mut cluster = cluster_with_topic();
    create_topic(&mut cluster, "deleted", &BROKERS);
    cluster.kill(broker(1));
    let topics = ["first", "deleted"]
        .map(|name| DeleteTopicState { name: Some(name.to_owned()), ..Default::default() });
    let delete =
        DeleteTopicsRequest { topics: topics.into(), timeout_ms: 5000, ..Default::default() };
    cluster.call(cluster.active_controller().unwrap(), &delete.into()).unwrap();
    ["first", "both"].into_iter().for_each(|name| create_topic(&mut cluster, name, &[broker(2)]));
    kill_controllers(&mut cluster);

    recover_from(&mut cluster, &[broker(1)]);
    cluster.start(broker(1));
    create_topic(&mut cluster, "both", &[broker(1)]);
    kill_controllers(&mut cluster);
    let [replaced, chosen] = BROKERS.map(|id| cluster.image(id).unwrap().clone());

    let plan = recover_from(&mut cluster, &[controller(1), broker(2)]);
    let conflicts = find_conflicts(&plan, &chosen, &replaced);
    assert_eq!(conflicts.topics, ["both"]);
    assert!(conflicts.dropped_topics.is_empty(), "{conflicts:?}");

    // A log of a later epoch may never have had the topics that it lacks.
    let mut diverged = plan.clone();
    diverged.point.source.epoch.0 += 1;
    let mut dropped = find_conflicts(&diverged, &chosen, &replaced).dropped_topics;
    dropped.sort();
    assert_eq!(dropped, ["deleted", "first"]);

    create_topic(&mut cluster, "last", &BROKERS);
    let id_of = |image: &MetadataImage, name| image.topics().by_name(name).map(|it| it.id());
    let image = cluster.image(broker(1)).unwrap();
    assert_eq!(id_of(image, "first"), id_of(&chosen, "first"));
    assert_eq!(id_of(image, "both"), id_of(&replaced, "both"));
    assert_eq!(id_of(image, "deleted"), None);
}

#[test]
fn after_a_backup_only_restarted_brokers_are_served_also_by_later_leaders() {
    let mut cluster = cluster_with_topic();
    let backup = SourceDisk::Backup(cluster.disk(cluster.active_controller().unwrap()).copy());
    create_topic(&mut cluster, "newer", &BROKERS);
    kill_controllers(&mut cluster);
    let end = log_end(&cluster, broker(1));

    // The first snapshot is deleted before the other controllers join.
    cluster.config(controller(1)).log_config.segment_bytes = 256;
    let mut snapshots = SnapshotConfig::default();
    snapshots.max_bytes_between_snapshots = 256;
    snapshots.clean_every = Duration::from_secs(1);
    snapshots.retention = Retention::new(Some(1), None);
    cluster.config(controller(1)).snapshot_config = snapshots;
    let plan = recover_with_plan(&mut cluster, controller(1), &[backup]);
    cluster.run_for(Duration::from_secs(12));
    assert!(cluster.raft(controller(1)).unwrap().log_start() > plan.point.start.offset);
    cluster.start(controller(1));
    join(&mut cluster, controller(2));
    join(&mut cluster, controller(3));
    cluster.run_for(Duration::from_secs(1));
    cluster.kill(controller(1));
    cluster.run_for(Duration::from_secs(10));

    let active = cluster.active_controller().unwrap();
    assert!(warning_count(&cluster, active, "broker 11 has not been restarted") > 0);
    assert_eq!(log_end(&cluster, broker(1)), end);
    assert!(cluster.image(active).unwrap().brokers().all(|broker| broker.fenced));
    assert_eq!(allocate_producer_ids(&mut cluster, broker(1)), Err(ErrorCode::StaleBrokerEpoch));

    // One broker keeps its metadata log.
    cluster.remove_metadata_log(broker(2));
    BROKERS.into_iter().for_each(|id| cluster.start(id));
    cluster.wait_until_ready();
    for id in BROKERS {
        assert!(cluster.has_topic(id, "first") && !cluster.has_topic(id, "newer"));
        assert!(
            cluster.image(id).unwrap().broker(id).unwrap().epoch.0 >= plan.point.start.offset.0
        );
    }
}

#[test]
fn an_old_controller_stops_without_learning_the_epoch() {
    let mut cluster = cluster_with_topic();
    kill_controllers(&mut cluster);
    let plan = recover_from(&mut cluster, &BROKERS);
    create_topic(&mut cluster, "second", &BROKERS);
    let new_epoch = epoch(&cluster, controller(1));

    [controller(2), controller(3)].into_iter().for_each(|id| cluster.start(id));
    cluster.run_for(Duration::from_secs(5));
    for id in [controller(2), controller(3)] {
        assert!(matches!(cluster.failure(id), Some(NodeFailure::QuorumRecovered { .. })));
        cluster.start(id);
        assert!(epoch(&cluster, id) < plan.point.start.epoch);
    }
    assert_eq!(epoch(&cluster, controller(1)), new_epoch);
}

#[test]
fn an_old_controller_with_a_newer_log_is_kept_for_a_second_recovery() {
    let mut cluster = cluster_with_topic();
    BROKERS.into_iter().for_each(|id| cluster.kill(id));
    create_topic(&mut cluster, "second", &CONTROLLERS);
    let end = log_end(&cluster, controller(3));
    kill_controllers(&mut cluster);
    recover_from(&mut cluster, &BROKERS);

    cluster.start(controller(2));
    cluster.run_for(Duration::from_secs(5));
    let failure = cluster.failure(controller(2)).unwrap().to_string();
    assert!(failure.contains("a second recovery can take its records"), "{failure}");

    // A controller of Kafka does not stop, and asks for votes.
    let partitions = vec![RequestPartitionData {
        replica_id: controller(3).0,
        replica_epoch: end.epoch.0 + 1,
        last_offset_epoch: end.epoch.0,
        last_offset: end.offset.0,
        ..Default::default()
    }];
    let topic = RequestTopicData {
        topic_name: "__cluster_metadata".into(),
        partitions,
        ..Default::default()
    };
    let vote = VoteRequest { voter_id: -1, topics: vec![topic], ..Default::default() };
    cluster.call(controller(1), &vote.into());
    assert_eq!(warning_count(&cluster, controller(1), "recover again with that directory"), 1);
}

/// Two old controllers that cannot reach the recovered one have elected a leader of a larger epoch.
fn cluster_with_old_leader() -> (TestCluster, NodeId) {
    let mut cluster = cluster_with_topic();
    kill_controllers(&mut cluster);
    BROKERS.into_iter().for_each(|id| cluster.kill(id));
    cluster.remove_address(&address(controller(1)));
    cluster.set_address(controller(1), Address::new("new", 9093));
    let plan = recover_from(&mut cluster, &BROKERS);
    cluster.kill(controller(1));

    let old = [controller(2), controller(3)];
    let leaked = begin_quorum_epoch(controller(1), Epoch(plan.point.start.epoch.0 + 50));
    for id in old {
        cluster.start(id);
    }
    cluster.run_for(Duration::from_secs(1));
    cluster.call(old[0], &leaked).unwrap();
    cluster.run_for(Duration::from_secs(10));
    let leader = cluster.active_controller().unwrap();
    assert!(epoch(&cluster, leader) > plan.point.start.epoch);
    (cluster, leader)
}

fn begin_quorum_epoch(leader: NodeId, epoch: Epoch) -> Request {
    let partition = begin_quorum_epoch::RequestPartitionData {
        leader_id: leader.0,
        leader_epoch: epoch.0,
        ..Default::default()
    };
    let topic = begin_quorum_epoch::RequestTopicData {
        topic_name: "__cluster_metadata".to_owned(),
        partitions: vec![partition],
        ..Default::default()
    };
    BeginQuorumEpochRequest { topics: vec![topic], ..Default::default() }.into()
}

#[test]
fn the_larger_epoch_of_an_old_leader_is_not_taken_from_its_requests() {
    let (mut cluster, old_leader) = cluster_with_old_leader();
    let old_epoch = epoch(&cluster, old_leader);
    cluster.start(controller(1));
    cluster.add_address(controller(1), address(controller(1)));
    cluster.run_for(Duration::from_secs(10));

    assert!(epoch(&cluster, controller(1)) < old_epoch);
    for id in [controller(2), controller(3)] {
        assert!(matches!(cluster.failure(id), Some(NodeFailure::QuorumRecovered { .. })));
    }
    assert_eq!(cluster.active_controller(), Some(controller(1)));
}

#[test]
fn the_larger_epoch_of_an_old_leader_is_not_taken_from_its_responses() {
    let (mut cluster, old_leader) = cluster_with_old_leader();
    let old_epoch = epoch(&cluster, old_leader);

    // A fourth controller joins, and then its address leads to an old one.
    let fourth = controller(4);
    cluster.start(controller(1));
    cluster.add_machine(fourth, MemVfs::new(), true);
    cluster.config(fourth).bootstrap_servers = vec![Address::new("new", 9093)];
    join(&mut cluster, fourth);
    cluster.run_for(Duration::from_secs(1));
    cluster.kill(fourth);
    cluster.add_address(old_leader, address(fourth));
    cluster.run_for(Duration::from_secs(15));

    assert!(epoch(&cluster, controller(1)) < old_epoch);
    assert_eq!(cluster.failure(controller(1)), None);
}

#[test]
fn a_quorum_that_was_never_recovered_writes_no_mark() {
    let mut cluster = TestCluster::new(1, 1);
    cluster.config(controller(1)).snapshot_config.max_bytes_between_snapshots = 256;
    cluster.start(controller(1));
    cluster.run_for(Duration::from_secs(5));

    let state =
        MetadataLog::verify(cluster.disk(controller(1)), Path::new(METADATA_LOG_DIR)).unwrap();
    assert!(state.latest_snapshot() > Some(OffsetAndEpoch::default()));
    assert_eq!(state.history.recoveries(), []);
}

/// Writes a recovered directory without any metadata.
fn write_empty_recovery(disk: &MemVfs, now: WallTime) -> Result<OffsetAndEpoch, ContinuationError> {
    let source = SourceSummary { end: OffsetAndEpoch::new(9, 1), ..SourceSummary::default() };
    let plan = LogContinuation::new(&[source], now)?;
    let mut content = recovered_snapshot(&plan, &MetadataImage::default(), None, None)?;
    let meta =
        MetaProperties { cluster_id: Some(CLUSTER.into()), node: Some(NodeId(1)), directory: None };
    let dir = Path::new(METADATA_LOG_DIR);
    write_directory(disk, dir, &meta, plan.point.start, &mut *content, now, &mut |_| {})?;
    Ok(plan.point.start)
}

#[test]
fn a_recovery_that_is_interrupted_at_any_sync_can_be_repeated() {
    let dir = Path::new(METADATA_LOG_DIR);
    for successful in 0.. {
        let disk = MemVfs::new();
        disk.fail_syncs(successful, u64::MAX);
        let first = write_empty_recovery(&disk, WallTime(1_800_000_000_000));
        disk.crash(Crash::LoseUnsynced);
        disk.fail_syncs(0, 0);
        assert_eq!(MetaProperties::read(&disk, dir).is_ok(), first.is_ok());

        let is_complete = first.is_ok();
        let start = first.or_else(|_| write_empty_recovery(&disk, WallTime(1_700_000_000_000)));
        let state = MetadataLog::verify(&disk, dir).unwrap();
        assert_eq!((state.snapshots.len(), state.latest_snapshot()), (1, start.ok()));
        assert_eq!(state.notes, []);
        if is_complete {
            return assert!(successful > 3);
        }
    }
}

#[test]
fn a_directory_with_data_or_in_use_is_not_written() {
    let (mut cluster, active) = TestCluster::running(1, 0);
    let disk = cluster.disk(active).clone();
    let dir = Path::new(METADATA_LOG_DIR);
    let locked = check_target(&disk, dir);
    assert!(matches!(locked, Err(ContinuationError::Storage(StorageError::Locked { .. }))));

    // Also one that has lost its `meta.properties`.
    cluster.kill(active);
    disk.remove(&dir.join("meta.properties")).unwrap();
    disk.remove(&dir.join("bootstrap.checkpoint")).unwrap();
    let before = disk.files();
    let written = write_empty_recovery(&disk, WallTime(0));
    assert!(matches!(written, Err(ContinuationError::NotEmpty { .. })), "{written:?}");
    assert_eq!(disk.files(), before);
}
