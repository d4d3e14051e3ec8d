//! The first records of a log.

use std::time::Duration;

use quorate_controller::__private::bootstrap_records;
use quorate_controller::records::feature_level_record;
use quorate_controller::{ControllerConfig, QuorumController};
use quorate_engine::{Engine, EngineConfig, Log, MemoryLog, SingleNode};
use quorate_metadata::{Features, MetadataVersion};
use quorate_protocol::records::{
    BeginTransactionRecord, FeatureLevelRecord, MetadataRecord, TopicRecord, VersionedRecord,
};
use quorate_types::{MonoTime, Offset, Rng, WallTime};

use crate::cluster::TestController;

#[test]
fn an_empty_log_gets_features_and_min_insync_replicas_in_one_transaction() {
    let cluster = TestController::new();
    let names: Vec<_> = cluster.all_records().iter().map(MetadataRecord::name).collect();
    assert_eq!(names[0], "BeginTransactionRecord");
    assert_eq!(names[1..7], ["FeatureLevelRecord"; 6]);
    assert_eq!(names[7..], ["ConfigRecord", "EndTransactionRecord"]);
    let MetadataRecord::FeatureLevel(first) = &cluster.all_records()[1] else { panic!("no level") };
    assert_eq!((first.name.as_str(), first.feature_level), ("metadata.version", 29));
    assert_eq!(cluster.image().configs().cluster_config("min.insync.replicas"), Some("1"));
    // One batch has all of them, after the control batch of the epoch.
    let batches = cluster.node.log().batches();
    assert_eq!(batches.len(), 2);
    assert_eq!((batches[1].base, batches[1].end), (Offset(1), Offset(10)));
}

#[test]
fn the_static_min_insync_replicas_becomes_the_cluster_default() {
    let cluster = TestController::with_config(|config| {
        config.static_configs.insert("min.insync.replicas".into(), "2".into());
    });
    assert_eq!(cluster.image().configs().cluster_config("min.insync.replicas"), Some("2"));
}

#[test]
fn without_transactions_the_bootstrap_records_are_one_batch() {
    let cluster = TestController::at_metadata_version(12);
    let names: Vec<_> = cluster.all_records().iter().map(MetadataRecord::name).collect();
    assert_eq!(names, ["FeatureLevelRecord"]);
    assert_eq!(cluster.image().features().metadata_version(), MetadataVersion(12));
}

#[test]
fn without_bootstrap_records_only_the_default_version_is_written() {
    let cluster =
        TestController::with_config(|config| config.bootstrap_records.as_mut().unwrap().clear());
    let names: Vec<_> = cluster.all_records().iter().map(MetadataRecord::name).collect();
    assert_eq!(names, ["BeginTransactionRecord", "FeatureLevelRecord", "EndTransactionRecord"]);
    assert_eq!(cluster.image().features().metadata_version(), MetadataVersion::DEFAULT);
    assert!(!cluster.image().features().is_elr_enabled());
}

#[test]
fn a_new_leader_writes_no_bootstrap_records_to_an_existing_log() {
    let mut cluster = TestController::new();
    let names = cluster.record_names_written_by(|cluster| cluster.node.fail_over());
    assert_eq!(names, [""; 0]);
}

#[test]
fn feature_levels_follow_from_the_metadata_version() {
    let levels = |version| bootstrap_records(MetadataVersion(version)).len();
    assert_eq!((levels(7), levels(22), levels(24), levels(26), levels(29)), (1, 2, 3, 4, 6));
}

/// The records that the next leader writes after `records`, and the remaining topics.
fn records_written_by_next_leader(records: &[MetadataRecord]) -> (Vec<&'static str>, Vec<String>) {
    let mut log: MemoryLog<VersionedRecord> = MemoryLog::new();
    let (epoch, _) = log.become_leader();
    let plain = |data: &MetadataRecord| VersionedRecord { data: data.clone(), version: 0 };
    let batch: Vec<VersionedRecord> = records.iter().map(plain).collect();
    let base = log.end();
    assert!(log.append(epoch, base, &[&batch]).is_ok());
    let before = log.end();
    let config = ControllerConfig::default();
    let controller = QuorumController::new("stories", config);
    let mut engine = Engine::new(controller, Rng::new(1), EngineConfig::default());
    engine.apply_committed(&log.read(Offset(0), before));
    let (epoch, start) = log.become_leader();
    engine.become_leader(epoch, start);
    engine.process(MonoTime(1), WallTime(1), &mut log);
    engine.update_high_watermark(log.end());
    engine.process(MonoTime(2), WallTime(2), &mut log);
    assert_eq!(engine.active_epoch(), Some(epoch));
    let written = log.read(before, log.end()).into_iter();
    let written = written.flat_map(|batch| batch.records);
    let topics = engine.state().topics().iter();
    (
        written.map(|record| record.data.name()).collect(),
        topics.map(|topic| topic.name().to_string()).collect(),
    )
}

#[test]
fn the_next_leader_aborts_an_open_transaction() {
    let begin = || MetadataRecord::from(BeginTransactionRecord::default());
    let level = || {
        MetadataRecord::from(FeatureLevelRecord {
            name: "metadata.version".into(),
            feature_level: 29,
            ..Default::default()
        })
    };
    let topic = MetadataRecord::from(TopicRecord {
        name: "half-done".into(),
        topic_id: quorate_types::Uuid::from_bytes([7; 16]),
        ..Default::default()
    });
    // The log has a metadata.version: only the transaction is aborted.
    let (written, topics) = records_written_by_next_leader(&[level(), begin(), topic]);
    assert_eq!(written, ["AbortTransactionRecord"]);
    assert_eq!(topics, [""; 0]);
    // The metadata.version was in the transaction: the bootstrap records are written again.
    let (written, _) = records_written_by_next_leader(&[begin(), level()]);
    assert_eq!(written[0], "AbortTransactionRecord");
    assert_eq!(written[1], "BeginTransactionRecord");
    assert_eq!(written[2..8], ["FeatureLevelRecord"; 6]);
    assert_eq!(written[8..], ["ConfigRecord", "EndTransactionRecord"]);
}

#[test]
fn a_zero_interval_prevents_the_bootstrap_unless_it_means_never() {
    let mut config = ControllerConfig::default();
    config.max_idle_interval = Some(Duration::ZERO);
    assert_eq!(config.validate(), Ok(()));

    config.mutation_quota_window = Duration::ZERO;
    let node = SingleNode::new(QuorumController::new("test", config), 1);
    assert!(!node.errors().is_empty() && node.records_from(Offset::ZERO).is_empty());
}

#[test]
fn given_bootstrap_records_replace_the_defaults_for_tables_and_elr() {
    for given in [None, Some(vec![feature_level_record(Features::ELR, 0)])] {
        let cluster = TestController::with_config(|config| {
            config.shards_enable = true;
            config.bootstrap_records = given.clone();
        });

        let records = cluster.all_records().into_iter();
        let has_tables = records
            .take_while(|record| !matches!(record, MetadataRecord::EndTransaction(_)))
            .any(|record| record == feature_level_record(Features::TABLES, 1).data);
        let has_minimum = cluster.image().configs().cluster_config("min.insync.replicas").is_some();
        assert_eq!([has_tables, has_minimum], [given.is_none(); 2]);
    }
}
