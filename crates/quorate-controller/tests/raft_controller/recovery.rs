//! What `recover_cluster` refuses and reports, and how it protects the data of brokers.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use quorate_broker::lifecycle::LifecycleConfig;
use quorate_broker::replicas::{
    AssignedReplica, RemovalReason, ReplicaDirectory, ReplicaStorage, ReplicaStorageConfig,
};
use quorate_broker::{Broker, BrokerInput, BrokerOutput};
use quorate_controller::{RecoveryError, recover_cluster};
use quorate_metadata::shards::SINGLE_OWNER_CONFIG;
use quorate_metadata::{
    Delta, LeaderRecovery, Loader, MetadataImage, Partition, PartitionId, decode_snapshot,
};
use quorate_protocol::extensions::{Extension, ShardReports, WorkerRegistration};
use quorate_protocol::messages::alter_partition::{
    BrokerState, RequestPartitionData, RequestTopicData,
};
use quorate_protocol::messages::alter_partition_reassignments::{
    ReassignablePartition, ReassignableTopic,
};
use quorate_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use quorate_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionRequest, CreateTopicsRequest,
};
use quorate_protocol::records::VersionedRecord;
use quorate_raft::{CommittedData, RaftStorage, RaftStorageError, StoredRaft, SurvivorsError};
use quorate_types::{IncarnationId, NodeId, Offset, Rng, WallTime};

use crate::cluster::{Cluster, VALUES, put_request, raft_config};
use crate::disk::Disk;
use crate::{
    add_broker, call, create_topic, error_codes, heartbeat, put, registration, run_for, standby,
    start,
};

fn disk(cluster: &Cluster, id: NodeId) -> Disk {
    cluster.disks[&id].1.clone()
}

fn image(cluster: &Cluster) -> &MetadataImage {
    cluster.nodes[&cluster.active().unwrap()].controller.image()
}

#[test]
fn a_later_epoch_wins_over_a_longer_log_and_uncommitted_records_count() {
    let mut cluster = Cluster::format(1);
    let deposed = start(&mut cluster);

    // Each leader in turn is cut off, and appends records that it cannot commit.
    cluster.isolated.insert(deposed);
    (100..200).for_each(|key| cluster.submit(deposed, key, put_request(key, "lost")));
    run_for(&mut cluster, 8).unwrap();
    let successor = cluster.active().unwrap();
    cluster.isolated.insert(successor);
    cluster.submit(successor, 1, put_request(1, "uncommitted"));
    run_for(&mut cluster, 1).unwrap();
    let log_end = |id| cluster.nodes[&id].raft.raft().log_end();
    assert!(log_end(deposed) > log_end(successor));

    let mut sources = [disk(&cluster, successor), disk(&cluster, deposed)];
    let before = sources.each_ref().map(Disk::content);
    assert_eq!(cluster.recover(&mut sources).unwrap().source.identity.node_id, successor);
    assert_eq!(sources.each_ref().map(Disk::content), before);

    start(&mut cluster);
    let values: Vec<_> = VALUES.iter(image(&cluster)).map(Result::unwrap).collect();
    assert_eq!(values, [(1, "uncommitted".to_owned())]);
}

#[test]
fn the_report_names_missing_brokers_and_the_repair_stays_off() {
    let mut cluster = Cluster::format(1);
    cluster.config.replace_after = Some(Duration::from_secs(30));
    let active = start(&mut cluster);
    (11..=13).for_each(|id| add_broker(&mut cluster, active, id));

    // Broker 11 has a record, the storage of broker 12 is lost, and that of broker 13 is new.
    let mut sources = [Disk::default(), Disk::default(), disk(&cluster, active)];
    for (id, source) in [11, 13].into_iter().zip(&mut sources) {
        StoredRaft::join(source, &cluster.id, NodeId(id), &mut cluster.rng).unwrap();
    }
    let first = sources[2].read_batch(Offset::ZERO).unwrap().unwrap();
    sources[0].append(&[first]).unwrap();

    let report = cluster.recover(&mut sources).unwrap();
    assert_eq!(report.missing_brokers, [NodeId(12), NodeId(13)]);

    let text = report.to_string();
    for part in [
        &format!("the metadata of node {active}/"),
        "The storage of broker 12 is missing",
        "set quorate.balancer.replace.after.ms to 30000 again",
        &cluster.id,
    ] {
        assert!(text.contains(part), "{text}");
    }

    start(&mut cluster);
    assert_eq!(image(&cluster).balancer_settings().replace_after, None);
}

#[test]
fn a_recovery_forgets_the_deaths_of_brokers() {
    let mut cluster = Cluster::format(1);
    cluster.config.replace_after = Some(Duration::from_secs(1));
    let active = start(&mut cluster);
    add_broker(&mut cluster, active, 11);
    let deadline = cluster.now + Duration::from_secs(30);
    while !image(&cluster).is_dead(NodeId(11)) {
        assert!(cluster.now < deadline);
        cluster.step().unwrap();
    }

    cluster.recover(&mut [disk(&cluster, active)]).unwrap();
    start(&mut cluster);
    assert!(!image(&cluster).is_dead(NodeId(11)));
}

/// Three brokers with one partition, of which all are in sync when the cluster is recovered.
/// The sources are the storages of these nodes. Returns the new active controller.
fn recover_with_three_replicas(cluster: &mut Cluster, min_isr: usize, sources: &[i32]) -> NodeId {
    let active = start(cluster);
    (11..=13).for_each(|id| add_broker(cluster, active, id));
    let name = "min.insync.replicas".into();
    let topic = CreatableTopic {
        name: "topic".into(),
        num_partitions: 1,
        replication_factor: 3,
        configs: vec![CreatableTopicConfig {
            name,
            value: Some(min_isr.to_string()),
            ..Default::default()
        }],
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
    assert_eq!(error_codes(call(cluster, active, request)), []);
    run_for(cluster, 1).unwrap();

    let first = disk(cluster, active).read_batch(Offset::ZERO).unwrap().unwrap();
    let source = |&id: &i32| {
        if id < 11 {
            return disk(cluster, NodeId(id));
        }
        let mut disk = Disk::default();
        StoredRaft::join(&mut disk, &cluster.id, NodeId(id), &mut Rng::new(1)).unwrap();
        disk.append(std::slice::from_ref(&first)).unwrap();
        disk
    };
    let mut sources: Vec<Disk> = sources.iter().map(source).collect();
    cluster.recover(&mut sources).unwrap();
    start(cluster)
}

fn only_partition(cluster: &Cluster) -> Partition {
    image(cluster).topics().by_name("topic").unwrap().partition(0).unwrap()
}

/// Starts a new process of a broker with its old disk.
fn restart_broker(cluster: &mut Cluster, active: NodeId, id: i32, has_stopped_cleanly: bool) {
    let old = image(cluster).broker(NodeId(id)).unwrap().clone();
    let mut request = registration(cluster, id);
    request.incarnation_id = cluster.rng.uuid();
    request.log_dirs = old.directories.iter().map(|directory| directory.0).collect();
    request.previous_broker_epoch = if has_stopped_cleanly { old.epoch.0 } else { -1 };

    // The session of the old process may have to end first.
    while !error_codes(call(cluster, active, request.clone())).is_empty() {
        run_for(cluster, 1).unwrap();
    }
    let request = heartbeat(cluster, active, id);
    assert_eq!(error_codes(call(cluster, active, request)), []);
}

#[test]
fn an_isr_counts_only_with_a_majority_of_the_voters_among_the_sources() {
    for (sources, leader) in [
        (&[1][..], None),
        (&[1, 1], None),
        (&[1, 12, 13], None),
        (&[1, 11, 12, 13], None),
        (&[1, 2], Some(NodeId(13))),
    ] {
        let mut cluster = Cluster::format(1);
        let active = recover_with_three_replicas(&mut cluster, 2, sources);
        restart_broker(&mut cluster, active, 13, true);
        assert_eq!(only_partition(&cluster).leader, leader, "{sources:?}");
    }
}

#[test]
fn a_broker_that_has_stopped_cleanly_leads_whichever_other_broker_is_lost_or_has_crashed() {
    for min_isr in 1..=3 {
        for (clean, other) in [(11, 13), (12, 13), (13, 11), (12, 11)] {
            for has_crashed in [false, true] {
                let mut cluster = Cluster::format(1);
                let active = recover_with_three_replicas(&mut cluster, min_isr, &[1, 2]);
                let case = format!("minimum ISR {min_isr}, broker {other} crashed: {has_crashed}");

                run_for(&mut cluster, 20).unwrap();
                if has_crashed {
                    restart_broker(&mut cluster, active, other, false);
                    assert_eq!(only_partition(&cluster).leader, None, "{case}");
                }
                restart_broker(&mut cluster, active, clean, true);

                let partition = only_partition(&cluster);
                assert_eq!(partition.leader, Some(NodeId(clean)), "{case}");
                assert_eq!(partition.leader_recovery, LeaderRecovery::Recovered, "{case}");
            }
        }
    }
}

#[test]
fn no_broker_leads_without_the_entries_that_the_first_one_to_return_has_committed() {
    for min_isr in 1..=2 {
        let mut cluster = Cluster::format(1);
        let active = recover_with_three_replicas(&mut cluster, min_isr, &[1, 2]);
        let mut committed = vec!["before the recovery"];
        let mut logs = BTreeMap::from([11, 12, 13].map(|id| (NodeId(id), committed.clone())));

        // The leader appends an entry, which is committed if the ISR is large enough. Then it dies.
        restart_broker(&mut cluster, active, 11, true);
        let partition = only_partition(&cluster);
        assert_eq!(partition.isr[..], [NodeId(11)]);
        logs.get_mut(&NodeId(11)).unwrap().push("after the recovery");
        if partition.isr.len() >= min_isr {
            committed = logs[&NodeId(11)].clone();
        }
        run_for(&mut cluster, 20).unwrap();

        for id in [12, 11] {
            restart_broker(&mut cluster, active, id, true);
            match only_partition(&cluster).leader {
                Some(leader) => assert!(logs[&leader].starts_with(&committed), "{leader} leads"),
                None => assert!(!logs[&NodeId(id)].starts_with(&committed), "{id} does not lead"),
            }
        }
    }
}

#[test]
fn a_shard_loses_its_owner_and_gets_no_other_until_the_old_lease_has_ended() {
    let mut cluster = Cluster::format(1);
    let active = start(&mut cluster);
    add_worker(&mut cluster, active, 21);
    create_shard(&mut cluster, active);
    let owner = |cluster: &Cluster| image(cluster).shard_phase("shards", 0).unwrap().owner();
    keep_alive(&mut cluster, active, 21, 3);
    assert_eq!(owner(&cluster), Some(NodeId(21)));

    let recovered_at = cluster.now;
    cluster.recover(&mut [disk(&cluster, active)]).unwrap();
    let active = start(&mut cluster);
    assert_eq!(owner(&cluster), None);
    assert!(image(&cluster).broker(NodeId(21)).is_none());

    // The old worker may serve the shard for a whole session.
    let lease_end = recovered_at + cluster.config.broker_session_timeout;
    add_worker(&mut cluster, active, 22);
    while cluster.now < lease_end {
        assert_eq!(owner(&cluster), None);
        keep_alive(&mut cluster, active, 22, 1);
    }
    keep_alive(&mut cluster, active, 22, 10);
    assert_eq!(owner(&cluster), Some(NodeId(22)));
}

fn add_worker(cluster: &mut Cluster, active: NodeId, id: i32) {
    let mut request = registration(cluster, id);
    request.log_dirs.clear();
    WorkerRegistration { has_lease: true, ..Default::default() }.add_to(&mut request.unknown_tags);
    assert_eq!(error_codes(call(cluster, active, request)), []);
}

/// Creates the topic `shards`, with one shard.
fn create_shard(cluster: &mut Cluster, active: NodeId) {
    let (name, value) = (SINGLE_OWNER_CONFIG.into(), Some("true".into()));
    let topic = CreatableTopic {
        name: "shards".into(),
        num_partitions: 1,
        replication_factor: 1,
        configs: vec![CreatableTopicConfig { name, value, ..Default::default() }],
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
    assert_eq!(error_codes(call(cluster, active, request)), []);
}

/// Sends a heartbeat of worker `id` in each second.
fn keep_alive(cluster: &mut Cluster, active: NodeId, id: i32, seconds: u64) {
    for _ in 0..seconds {
        let mut request = heartbeat(cluster, active, id);
        ShardReports::default().add_to(&mut request.unknown_tags);
        assert_eq!(error_codes(call(cluster, active, request)), []);
        run_for(cluster, 1).unwrap();
    }
}

#[test]
fn a_refused_recovery_says_why_and_writes_nothing() {
    let mut cluster = Cluster::format(1);
    let active = start(&mut cluster);
    let good = disk(&cluster, active);
    let joined = |cluster_id: &str| {
        let mut disk = Disk::default();
        StoredRaft::join(&mut disk, cluster_id, NodeId(9), &mut Rng::new(1)).unwrap();
        disk
    };

    // This log ends after the records of the first election.
    let mut early = disk(&cluster, standby(&cluster));
    early.truncate(Offset(3)).unwrap();

    for (mut sources, now, reason) in [
        (vec![], 0, "no source contains any records"),
        (vec![joined(&cluster.id)], 0, "no source contains any records"),
        (vec![good.clone(), joined("other")], 0, "different clusters"),
        (vec![good.clone(), Disk::default()], 0, "source number 2 cannot be read"),
        (vec![early], 0, "ends before the cluster's first metadata"),
        (vec![good.clone()], i64::MAX, "check the clock"),
    ] {
        let mut target = Disk::default();
        let config = raft_config(NodeId(1));
        let result =
            recover_cluster(&mut sources, &mut target, &config, WallTime(now), &mut cluster.rng);

        let error = result.unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
        assert_eq!(target.content(), Disk::default().content());
    }

    // A source is no target.
    let before = good.content();
    let config = raft_config(active);
    let result = recover_cluster(
        &mut [good.clone()],
        &mut good.clone(),
        &config,
        WallTime(0),
        &mut cluster.rng,
    );
    assert!(matches!(result, Err(RecoveryError::Target(RaftStorageError::AlreadyFormatted(_)))));
    assert_eq!(good.content(), before);
}

#[test]
fn a_recovered_cluster_can_be_recovered_again_but_not_together_with_the_old_one() {
    let mut cluster = Cluster::format(1);
    let active = start(&mut cluster);
    let old = disk(&cluster, active);
    cluster.recover(&mut [old.clone()]).unwrap();
    let active = start(&mut cluster);
    put(&mut cluster, active, 1, "after the first recovery").unwrap();
    let first = image(&cluster).last_recovery().unwrap().clone();

    let new = disk(&cluster, active);
    let result = cluster.recover(&mut [old, new.clone()]);
    assert!(matches!(result, Err(RecoveryError::Sources(SurvivorsError::DifferentClusters(_)))));

    cluster.recover(&mut [new]).unwrap();
    start(&mut cluster);
    let second = image(&cluster).last_recovery().unwrap();
    assert!(second.start.epoch > first.start.epoch && second.start.offset > first.start.offset);
    assert_eq!(VALUES.iter(image(&cluster)).count(), 1);
}

#[test]
fn a_replica_of_a_lost_reassignment_is_not_removed_as_moved() {
    let mut cluster = Cluster::format(1);
    cluster.limits.max_snapshot_interval = Duration::from_secs(20);
    let active = start(&mut cluster);
    (11..=12).for_each(|id| add_broker(&mut cluster, active, id));
    create_topic(&mut cluster, active, "topic", vec![11]);
    run_for(&mut cluster, 1).unwrap();

    let source = standby(&cluster);
    cluster.isolated.insert(source);
    let partition = move_from_11_to_12(&mut cluster, active);
    cluster.recover(&mut [disk(&cluster, source)]).unwrap();

    // The broker starts from the recovered snapshot, and then from a later one, which restarted
    // controllers have loaded.
    for is_later in [false, true] {
        cluster.nodes.clear();
        let active = start(&mut cluster);
        let start = image(&cluster).last_recovery().unwrap().start.offset;
        assert_eq!(cluster.nodes[&active].raft.snapshot_end() > start, is_later);
        assert_eq!(
            image(&cluster).topics().partition(partition).unwrap().replicas[..],
            [NodeId(11)]
        );

        let reasons = removals_at_start(&mut cluster, active, partition);
        assert_eq!(reasons, [RemovalReason::Unknown]);
        run_for(&mut cluster, 30).unwrap();
    }
}

/// Reassigns the only partition, and completes the reassignment as its leader would.
fn move_from_11_to_12(cluster: &mut Cluster, active: NodeId) -> PartitionId {
    let partitions = vec![ReassignablePartition { replicas: Some(vec![12]), ..Default::default() }];
    let topics = vec![ReassignableTopic { name: "topic".into(), partitions, ..Default::default() }];
    let request = AlterPartitionReassignmentsRequest { topics, ..Default::default() };
    assert_eq!(error_codes(call(cluster, active, request)), []);

    let id = PartitionId::new(image(cluster).topics().by_name("topic").unwrap().id(), 0);
    let partition = image(cluster).topics().partition(id).unwrap();
    let epoch = |broker_id| heartbeat(cluster, active, broker_id).broker_epoch;
    let member =
        |broker_id| BrokerState { broker_id, broker_epoch: epoch(broker_id), ..Default::default() };
    let partitions = vec![RequestPartitionData {
        leader_epoch: partition.leader_epoch.0,
        partition_epoch: partition.partition_epoch.0,
        new_isr_with_epochs: vec![member(11), member(12)],
        ..Default::default()
    }];
    let topics = vec![RequestTopicData { topic_id: id.topic.0, partitions, ..Default::default() }];
    let request = AlterPartitionRequest {
        broker_id: 11,
        broker_epoch: epoch(11),
        topics,
        ..Default::default()
    };
    call(cluster, active, request);

    assert_eq!(image(cluster).topics().partition(id).unwrap().replicas[..], [NodeId(12)]);
    id
}

/// Starts broker 12 with this replica on its disk, in the way that the guide shows.
fn removals_at_start(
    cluster: &mut Cluster,
    active: NodeId,
    partition: PartitionId,
) -> Vec<RemovalReason> {
    let config = LifecycleConfig::new(
        NodeId(12),
        &cluster.id,
        IncarnationId(cluster.rng.uuid()),
        vec![quorate_types::DirectoryId(cluster.rng.uuid())],
    );
    let directories = ReplicaStorageConfig::new(vec![(config.directories[0], "memory".into())]);
    let mut broker = Broker::new(config, Default::default(), directories);
    let mut loader = Loader::new(Default::default());
    let mut storage = OneReplica { partition, removals: Vec::new() };
    broker.handle(cluster.now, BrokerInput::Start);

    let deadline = cluster.now + Duration::from_secs(10);
    while storage.removals.is_empty() && cluster.now < deadline {
        cluster.step().unwrap();
        let stored = &mut cluster.nodes.get_mut(&active).unwrap().raft;
        while let Some(committed) = stored.read_committed(loader.end()).unwrap() {
            match committed {
                CommittedData::Snapshot { id, data } => {
                    loader.load_snapshot(decode_snapshot(id, data).unwrap()).unwrap()
                }
                CommittedData::Batch(batch) => {
                    let records = VersionedRecord::decode_all(&batch.payload).unwrap();
                    loader.apply_committed(&[batch.with_payload(records).into()]).unwrap();
                }
            }
        }
        loader.update_leader_high_watermark(stored.raft().leader_high_watermark());
        let mut publish = |_: &Delta, image: &MetadataImage, end| {
            broker.publish_image(cluster.now, image.clone(), end)
        };
        loader.publish(&mut publish).unwrap();

        broker.handle(cluster.now, BrokerInput::Tick);
        while let Some(job) = broker.poll_storage_job() {
            broker.on_storage_job_done(cluster.now, job.run(&mut storage));
        }
        while let Some(output) = broker.poll() {
            if let BrokerOutput::Send { id, request } = output {
                let response = call(cluster, active, request);
                broker.handle(cluster.now, BrokerInput::Response { id, response });
            }
        }
    }
    storage.removals
}

struct OneReplica {
    partition: PartitionId,
    removals: Vec<RemovalReason>,
}

impl ReplicaStorage for OneReplica {
    fn recover(
        &mut self,
        _: &ReplicaDirectory,
        _: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>> {
        Ok(vec![self.partition])
    }

    fn assign(&mut self, _: &AssignedReplica) -> io::Result<()> {
        Ok(())
    }

    fn remove(
        &mut self,
        _: PartitionId,
        _: &ReplicaDirectory,
        reason: RemovalReason,
    ) -> io::Result<()> {
        self.removals.push(reason);
        Ok(())
    }

    fn close(&mut self, _: &ReplicaDirectory) -> io::Result<()> {
        Ok(())
    }
}
