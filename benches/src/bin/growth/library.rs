//! The scenarios of the libraries.

use anyhow::{Context, ensure};
use bytes::Bytes;
use quorate_controller::manager::{Manager, ManagerHarness, TopicSpec, Tx};
use quorate_controller::{ApiError, ControllerConfig, Plugins};
use quorate_engine::ReplicatedState;
use quorate_metadata::__private::{deleted_topic_record, shard_failure_record};
use quorate_metadata::shards::ShardFailure;
use quorate_metadata::{MetadataImage, MetadataStateMachine, PartitionId, SnapshotRecords, Table};
use quorate_placement::rebalance::{
    AssignedPartition, Goal, Measure, PlacementRules, RebalanceOptions, rebalance,
};
use quorate_placement::{
    LabelPlacer, PlacementSpec, ReplicaPlacer, TopicDescriber, TopicDescription, UsableBroker,
};
use quorate_protocol::records::VersionedRecord;
use quorate_raft::{Config, RaftBatch, StoredRaft};
use quorate_types::{Endpoint, MonoTime, NodeId, Offset, ReplicaKey, Rng};
use raft_processes::storage::RedbStorage;

use crate::{Args, Costs, median_ms, timed};

const NUMBERS: Table<String, u64> = Table::new("numbers");

/// Plans for 30 brokers in three zones and six new ones. The topics have 1 to 200 partitions.
pub fn plans(_: &Args, count: usize) -> anyhow::Result<Costs> {
    let brokers = Vec::from_iter((0..36).map(|id| {
        let zone = format!("z{}", id % 3);
        UsableBroker::new(id, Some(&zone)).with_label("zone", &zone).with_label("disk", "ssd")
    }));
    let topic = TopicDescription::new("t")
        .with_config(LabelPlacer::POOL_CONFIG, "disk=ssd")
        .with_config(LabelPlacer::SPREAD_CONFIG, "zone");

    let mut rng = Rng::new(1);
    let mut partitions = Vec::new();
    let mut topics: Vec<&dyn TopicDescriber> = Vec::new();
    while partitions.len() < count {
        let size = [1, 1, 3, 3, 6, 12, 12, 50, 200][rng.index(9)];
        let spec = PlacementSpec { start_partition: 0, partitions: size, replication_factor: 3 };
        for replicas in LabelPlacer.place(&mut rng, &topic, spec, &brokers[..30])? {
            let topic_number = topics.len();
            let replica_bytes = 1 << rng.index(30);
            partitions.push(AssignedPartition {
                topic_number,
                replicas,
                replica_bytes,
                is_movable: true,
            });
        }
        topics.push(&topic);
    }

    let time = |goal, measure, rules| {
        let mut options = RebalanceOptions::default();
        options.goal = goal;
        options.measure = measure;
        options.rules = rules;
        median_ms(|| Ok(rebalance(&brokers, &partitions, options)?))
    };
    let rules = PlacementRules { placer: &LabelPlacer, topics: &topics, removed: &[] };
    Ok(vec![
        ("a plan, ms", time(Goal::Totals, Measure::Replicas, None)?),
        ("with placement rules, ms", time(Goal::Totals, Measure::Replicas, Some(rules))?),
        ("for each topic, ms", time(Goal::EachTopic, Measure::Replicas, None)?),
        ("by bytes, ms", time(Goal::Totals, Measure::Bytes, None)?),
    ])
}

/// A request adds shards to the topic `t`, or reads a table if it has no number.
struct Shards;

impl Manager for Shards {
    type Request = Option<i32>;
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, total: Option<i32>) -> Result<(), ApiError> {
        match total {
            Some(1) => tx.create_topic(&TopicSpec::single_owner("t", 1)).map(drop),
            Some(total) => tx.add_partitions("t", total),
            None => tx.get(NUMBERS, "a").map(drop),
        }
    }
}

/// A manager's call while a topic is being deleted whose shards have all failed.
pub fn deletion(_: &Args, shards: usize) -> anyhow::Result<Costs> {
    let mut harness = ManagerHarness::new(Shards, 0);
    for total in (1..=shards as i32).step_by(9_000) {
        harness.call(&Some(total))?;
    }

    let image = harness.image().clone();
    let topic = image.topics().by_name("t").context("no topic")?;
    let mut failure = ShardFailure::default();
    failure.failure_count = 1;
    let failures = topic.partitions().map(|(index, _)| {
        shard_failure_record(PartitionId::new(topic.id(), index), Some(&failure))
    });
    let entries = failures.chain([deleted_topic_record(topic.id())]);

    let mut config = ControllerConfig::new(Plugins::default().with_manager(Shards));
    let records = SnapshotRecords::new(image.clone())?.flatten();
    config.bootstrap_records =
        Some(records.chain(entries.map(|entry| VersionedRecord::new(0, entry))).collect());
    let mut harness = ManagerHarness::<Shards>::with_config(config, 0);

    let ms = median_ms(|| Ok(harness.call(&None)?))?;
    ensure!(harness.image().is_being_deleted(topic.id()), "the deletion has ended too early");
    Ok(vec![("a manager's call, ms", ms)])
}

/// The reads of a tick that finds ten entries due.
pub fn tables(_: &Args, entries: usize) -> anyhow::Result<Costs> {
    let mut image: MetadataImage = ManagerHarness::new(Shards, 0).image().clone();
    let key = |number: usize| format!("{number:020}");
    for number in 0..entries {
        let record = VersionedRecord::new(0, NUMBERS.put_record(None, &key(number), &0)?);
        MetadataStateMachine::apply(&mut image, &record, Offset::ZERO)?;
    }

    let range = || {
        ensure!(NUMBERS.range(&image, ..key(10).as_str()).count() == 10);
        Ok(())
    };
    Ok(vec![
        ("`Table::range`, ms", median_ms(range)?),
        ("`Table::iter`, ms", median_ms(|| Ok(NUMBERS.iter(&image).count()))?),
    ])
}

/// A single voter on the files of `examples/raft_processes`, with batches of 100 bytes.
pub fn stored_raft(_: &Args, batches: usize) -> anyhow::Result<Costs> {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("raft");
    let mut config = Config::new(ReplicaKey::new(NodeId(1), None));
    config.endpoints = vec![Endpoint { name: "RAFT".into(), host: "node-1".into(), port: 9093 }];
    let identity = StoredRaft::create(&mut RedbStorage::open(&file)?, &config, &mut Rng::new(1))?;

    let now = MonoTime::ZERO;
    let open = || {
        let storage = RedbStorage::open(&file)?;
        let mut node =
            StoredRaft::open(storage, &identity.cluster_id, config.clone(), Rng::new(1), now)?;
        while node.poll(now)?.is_some() {}
        Ok(node)
    };

    let mut node = open()?;
    let (append_ms, ()) = timed(|| {
        for _ in 0..batches / 100 {
            for _ in 0..100 {
                let (epoch, base) = (node.raft().epoch(), node.raft().log_end());
                let batch = RaftBatch::data(base, 1, epoch, Bytes::from_static(&[0; 100]));
                node.raft_mut().append(now, epoch, base, vec![batch])?;
            }
            while node.poll(now)?.is_some() {}
        }
        Ok(())
    })?;
    drop(node);
    Ok(vec![("appending them, 100 in a sync, ms", append_ms), ("a restart, ms", median_ms(open)?)])
}
