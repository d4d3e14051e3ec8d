//! A node stops at a finalized level that only a later version of quorate supports.

use std::time::Duration;

use quorate_controller::__private::bootstrap_records;
use quorate_metadata::{Features, MetadataVersion};
use quorate_protocol::records::{FeatureLevelRecord, VersionedRecord};
use quorate_types::NodeId;

use crate::fixtures::*;

/// A cluster whose first leader writes the level, as a later version would.
fn cluster_with_level(name: &'static str, feature_level: i16) -> TestCluster {
    let mut cluster = TestCluster::formatted(3, 1);
    cluster.allow_faults();
    for n in 1..=3 {
        let config = &mut cluster.config(controller(n)).controller;
        let record = FeatureLevelRecord { name: name.into(), feature_level, ..Default::default() };
        config.shards_enable = true;
        config
            .bootstrap_records
            .insert(bootstrap_records(MetadataVersion::DEFAULT))
            .push(VersionedRecord::new(0, record));
    }
    cluster.start_all();
    cluster.run_for(Duration::from_secs(5));
    cluster
}

fn assert_stopped(cluster: &TestCluster, id: NodeId, name: &str) {
    assert!(!cluster.is_running(id), "{id} runs with {name}");
    let message = cluster.failure(id).unwrap().to_string();
    assert!(message.contains(name) && message.contains("later version of quorate"), "{message}");
}

#[test]
fn controllers_and_brokers_stop_at_a_newer_level_of_quorate() {
    let newer_tables = (Features::TABLES, Features::TABLES_LEVELS.max + 1);
    for (name, level) in [newer_tables, ("quorate.unknown.version", 1)] {
        let cluster = cluster_with_level(name, level);

        let stopped = cluster.ids().into_iter().filter(|id| !cluster.is_running(*id));
        assert!(stopped.clone().count() >= 3, "only the writer may run with {name}");
        assert_stopped(&cluster, broker(1), name);
        stopped.for_each(|id| assert_stopped(&cluster, id, name));

        let publishers = cluster.ids().into_iter().filter(|id| cluster.image(*id).is_some());
        assert!(publishers.count() <= 1, "only the writer may publish {name}");
        assert!(cluster.image(broker(1)).is_none());
    }
}

#[test]
fn controllers_stop_at_a_newer_level_of_kafka() {
    for (name, level) in [("group.version", 9), ("unknown.version", 1)] {
        let cluster = cluster_with_level(name, level);

        let stopped = (1..=3).map(controller).filter(|id| !cluster.is_running(*id));
        assert!(stopped.clone().count() >= 2, "only the writer may run with {name}");
        stopped.for_each(|id| assert_stopped(&cluster, id, name));
    }
}
