//! Versions of a user's program side by side: the first level, upgrades, rollbacks, and nodes that
//! must stop.

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use quorate_controller::manager::{Manager, Tx};
use quorate_controller::{ApiError, ControllerConfig, Plugins, feature_upgrade};
use quorate_kafka_node::health::version_notes;
use quorate_metadata::{Features, Table};
use quorate_protocol::messages::{
    ControllerRegistrationRequest, Request, Response, UpdateFeaturesRequest,
};
use quorate_protocol::records::Feature;
use quorate_storage::LogFiles;
use quorate_types::{ErrorCode, NodeId};

use crate::fixtures::*;

const SETTLE: Duration = Duration::from_secs(15);

/// The levels at which a version, named by its highest level, has run a tick.
const TICKS: Table<(i16, i16), ()> = Table::new("ticks");

struct Version(i16);

impl Manager for Version {
    type Request = ();
    type Response = i16;

    fn handle(&self, tx: &mut Tx<'_>, (): ()) -> Result<i16, ApiError> {
        self.tick(tx)?;
        Ok(tx.program_level())
    }

    fn tick(&self, tx: &mut Tx<'_>) -> Result<(), ApiError> {
        tx.put(TICKS, &(self.0, tx.program_level()), &())
    }
}

fn plugins(levels: RangeInclusive<i16>) -> Plugins {
    Plugins::default().with_manager(Version(*levels.end())).with_program_levels(levels)
}

/// Controllers with these levels, and brokers with those of the first controller.
fn new_cluster(controllers: &[RangeInclusive<i16>], broker_count: i32) -> TestCluster {
    let mut cluster = TestCluster::formatted(controllers.len() as i32, broker_count);
    cluster.allow_faults();
    cluster.set_controller_config(ControllerConfig::new(plugins(controllers[0].clone())));
    for (n, levels) in (1..).zip(controllers) {
        cluster.config(controller(n)).controller.plugins = plugins(levels.clone());
    }
    cluster.start_all();
    cluster.run_for(SETTLE);
    cluster
}

fn deploy(cluster: &mut TestCluster, id: NodeId, levels: RangeInclusive<i16>) {
    if cluster.is_running(id) {
        cluster.kill(id);
    }
    cluster.config(id).controller.plugins = plugins(levels);
    cluster.start(id);
    cluster.run_for(SETTLE);
}

fn level(cluster: &mut TestCluster) -> i16 {
    cluster.call_manager::<Version>(&()).unwrap()
}

fn update(cluster: &mut TestCluster, level: i16, upgrade_type: i8) -> Result<(), String> {
    let mut update = feature_upgrade(Features::PROGRAM, level);
    update.upgrade_type = upgrade_type;
    let request = UpdateFeaturesRequest { feature_updates: vec![update], ..Default::default() };

    match cluster.call(cluster.active_controller().unwrap(), &request.into()) {
        Some(Response::UpdateFeatures(it)) if it.error_code.is_none() => Ok(()),
        Some(Response::UpdateFeatures(it)) => Err(it.error_message.unwrap()),
        other => panic!("{other:?}"),
    }
}

fn finalize(cluster: &mut TestCluster, level: i16) -> Result<(), String> {
    update(cluster, level, 1)
}

fn notes(cluster: &TestCluster) -> String {
    let voters = [1, 2, 3].map(controller);
    version_notes(cluster.image(cluster.active_controller().unwrap()).unwrap(), &voters).concat()
}

#[track_caller]
fn assert_stopped(cluster: &TestCluster, id: NodeId, words: &str) {
    assert!(!cluster.is_running(id), "{id} runs");
    let message = cluster.failure(id).unwrap().to_string();
    assert!(message.contains(words), "{message}");
}

#[test]
fn a_new_cluster_starts_at_the_highest_level_of_all_its_controllers() {
    for (controllers, expected) in
        [([1..=1, 1..=2, 1..=3], 1), ([1..=3, 2..=2, 1..=4], 2), ([3..=3, 3..=4, 2..=5], 3)]
    {
        let mut cluster = new_cluster(&controllers, 1);
        assert_eq!(level(&mut cluster), expected);
        assert!(cluster.ids().iter().all(|id| cluster.is_running(*id)));
        assert!(!cluster.image(broker(1)).unwrap().broker(broker(1)).unwrap().fenced);
    }
}

#[test]
fn a_new_cluster_without_a_common_level_says_so() {
    let mut cluster = new_cluster(&[1..=1, 2..=2, 2..=2], 0);
    let image = cluster.image(controller(1)).unwrap();
    assert!(!image.features().has_tables() && image.tables().is_empty());

    let error = cluster.call_manager::<Version>(&()).unwrap_err().to_string();
    assert!(error.contains("controller 2 supports level 2"), "{error}");
}

#[test]
fn level_1_and_a_cluster_without_a_manager_never_mention_the_feature() {
    let mut plain = TestCluster::formatted(1, 1);
    plain.set_controller_config(ControllerConfig::new(
        Plugins::default().with_program_levels(1..=2),
    ));
    plain.start_all();
    plain.run_for(SETTLE);
    assert!(finalize(&mut plain, 2).unwrap_err().contains("with a manager or with shards"));

    for cluster in [plain, new_cluster(&[1..=1, 1..=1, 1..=1], 1)] {
        let image = cluster.image(controller(1)).unwrap();
        assert!(!format!("{image:?}").contains(Features::PROGRAM));
        assert_eq!(notes(&cluster), "");
    }
}

#[test]
fn a_level_is_finalized_only_when_no_old_node_is_registered_and_is_never_lowered() {
    let mut cluster = new_cluster(&[1..=1, 1..=1, 1..=1], 1);
    for levels in [1..=2, 1..=1, 1..=2] {
        (1..=2).for_each(|n| deploy(&mut cluster, controller(n), levels.clone()));
        assert_eq!(level(&mut cluster), 1);
    }
    cluster.kill(broker(1));
    cluster.run_for(SETTLE);

    let fenced = format!("fenced broker {}", broker(1));
    let refusal = finalize(&mut cluster, 2).unwrap_err();
    assert!(refusal.contains("controller 3 supports level 1") && refusal.contains(&fenced));
    assert!(notes(&cluster).contains(&format!("levels 1-1 on controller 3, {fenced}")));

    deploy(&mut cluster, controller(3), 1..=2);
    assert!(finalize(&mut cluster, 2).unwrap_err().contains(&fenced));
    deploy(&mut cluster, broker(1), 1..=2);
    assert!(notes(&cluster).contains("quorate features finalize 2"));
    assert!(finalize(&mut cluster, 3).is_err());

    finalize(&mut cluster, 2).unwrap();
    finalize(&mut cluster, 2).unwrap();
    for (lower, upgrade_type) in [(1, 1), (1, 2), (1, 3), (0, 3)] {
        assert!(update(&mut cluster, lower, upgrade_type).unwrap_err().contains("be lowered"));
    }
    assert_eq!((level(&mut cluster), notes(&cluster)), (2, String::new()));
}

#[test]
fn a_controller_counts_only_while_it_is_a_voter_and_an_old_observer_stops() {
    let mut cluster = new_cluster(&[1..=2, 1..=2, 1..=1], 0);
    let old = controller(3);

    // A silent voter.
    cluster.kill(old);
    cluster.run_for(SETTLE);
    assert!(finalize(&mut cluster, 2).unwrap_err().contains("controller 3 supports level 1"));

    // An observer that fetches.
    remove_from_voters(&mut cluster, old);
    deploy(&mut cluster, old, 1..=1);
    let notes = version_notes(cluster.image(old).unwrap(), &[controller(1), controller(2)]);
    assert!(notes.concat().contains("quorate features finalize 2"), "{notes:?}");

    finalize(&mut cluster, 2).unwrap();
    cluster.run_for(SETTLE);
    assert_stopped(&cluster, old, "start a version that supports level 2");
}

#[test]
fn a_retired_controller_still_blocks_the_features_of_kafka() {
    let (mut cluster, active) = TestCluster::running(1, 0);
    let registration = ControllerRegistrationRequest { controller_id: 9, ..Default::default() };
    cluster.call(active, &registration.into()).unwrap();
    cluster.run_for(SETTLE);

    let feature_updates = vec![feature_upgrade("group.version", 1)];
    let request = UpdateFeaturesRequest { feature_updates, ..Default::default() };
    let Some(Response::UpdateFeatures(response)) = cluster.call(active, &request.into()) else {
        panic!("no response");
    };
    assert!(response.error_message.unwrap().contains("Controller 9 does not support"));
}

#[test]
fn an_old_version_stops_and_writes_nothing_also_as_the_only_voter() {
    for count in [1, 3] {
        let mut cluster = new_cluster(&vec![1..=2; count], 1);
        let snapshots = |cluster: &TestCluster, id| {
            let files = LogFiles::list(cluster.disk(id), Path::new(METADATA_LOG_DIR));
            files.unwrap().snapshots().to_vec()
        };

        for id in [broker(1), controller(1)] {
            let before = snapshots(&cluster, id);
            cluster.config(id).snapshot_config.max_bytes_between_snapshots = 1;
            deploy(&mut cluster, id, 1..=1);
            assert_stopped(&cluster, id, "start a version that supports level 2");
            assert_eq!(snapshots(&cluster, id), before);
        }

        // The new version writes snapshots, and the level in a snapshot stops the old one too.
        deploy(&mut cluster, controller(1), 1..=2);
        deploy(&mut cluster, controller(1), 1..=1);
        assert_stopped(&cluster, controller(1), "start a version that supports level 2");

        deploy(&mut cluster, controller(1), 1..=2);
        let image = cluster.image(controller(1)).unwrap();
        assert_eq!((TICKS.get(image, &(1, 2)).unwrap(), image.tables().iter().count()), (None, 1));
    }
}

#[test]
fn a_running_controller_that_could_not_register_its_rollback_stops_at_the_level() {
    let mut cluster = new_cluster(&[1..=1, 1..=1, 1..=1], 0);
    (1..=3).for_each(|n| deploy(&mut cluster, controller(n), 1..=2));
    let active = cluster.active_controller().unwrap();
    let standby = (1..=3).map(controller).find(|id| *id != active).unwrap();

    cluster.drop_requests(Some(quorate_protocol::messages::ApiKey::ControllerRegistration));
    deploy(&mut cluster, standby, 1..=1);
    finalize(&mut cluster, 2).unwrap();
    cluster.run_for(SETTLE);

    assert_stopped(&cluster, standby, "supports only level 1");
    assert!(cluster.image(standby).is_none_or(|image| image.program_level() == 1));
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_the_minimum_is_checked_only_after_catching_up() {
    let mut cluster = new_cluster(&[1..=1, 1..=1, 1..=1], 1);
    for id in [broker(1), controller(3)] {
        deploy(&mut cluster, id, 2..=2);
        assert_stopped(&cluster, id, "first deploy a version that supports level 1 too");
    }

    // Their logs end at level 1, and need more than one fetch and one round to reach level 2.
    cluster.ids().into_iter().for_each(|id| deploy(&mut cluster, id, 1..=2));
    cluster.kill(controller(3));
    cluster.run_for(SETTLE);
    for round in 0..6 {
        let names = Vec::from_iter((0..1_000).map(|n| format!("{round}-{n:0200}")));
        let request = create_topics_request(&Vec::from_iter(names.iter().map(String::as_str)));
        let response = cluster.call(cluster.active_controller().unwrap(), &request).unwrap();
        assert_eq!(first_topic_error(&response), ErrorCode::None);
    }
    finalize(&mut cluster, 2).unwrap();

    for id in [controller(3), broker(1)] {
        deploy(&mut cluster, id, 2..=2);
        assert!(cluster.is_running(id), "{:?}", cluster.failure(id));
        assert_eq!(cluster.image(id).unwrap().program_level(), 2);
    }
}

#[test]
fn a_version_that_is_too_new_does_not_become_active() {
    let mut cluster = new_cluster(&[RangeInclusive::new(1, 1)], 0);
    deploy(&mut cluster, controller(1), 2..=2);
    assert_stopped(&cluster, controller(1), "supports only level 2");

    deploy(&mut cluster, controller(1), 1..=1);
    assert_eq!(TICKS.get(cluster.image(controller(1)).unwrap(), &(2, 1)).unwrap(), None);
}

#[test]
fn a_controller_without_the_level_cannot_register() {
    let mut cluster = new_cluster(&[RangeInclusive::new(1, 2)], 0);
    let tables = Feature::new(Features::TABLES, Features::TABLES_LEVELS);
    let request = Request::from(ControllerRegistrationRequest {
        controller_id: 9,
        features: vec![tables],
        ..Default::default()
    });

    let Some(Response::ControllerRegistration(response)) = cluster.call(controller(1), &request)
    else {
        panic!("no response");
    };
    assert_eq!(response.error_code, ErrorCode::UnsupportedVersion);
}
