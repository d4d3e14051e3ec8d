//! The two versions of `rolling_upgrade` in `ManagerHarness`. The suite `upgrades` in
//! `checks/interop` runs them as processes.

#[allow(dead_code, reason = "only its managers run here")]
#[path = "../../rolling_upgrade.rs"]
mod example;

use example::{plugins, v1, v2};
use quorate::NodeId;
use quorate::controller::ControllerConfig;
use quorate::controller::manager::ManagerHarness;

/// Asks to store an owner, or only reads it; returns the stored one.
fn set_owner(cluster: &mut ManagerHarness<v1::Service>, owner: Option<&str>) -> Option<String> {
    let change = v2::Settings { quota: None, owner: owner.map(str::to_owned) };
    cluster.call_as::<v2::Service>(&change).unwrap().owner
}

/// A cluster in which version 2 was asked to store an owner, and was then rolled back.
fn rolled_back(ignores_level: bool) -> ManagerHarness<v1::Service> {
    let mut cluster = ManagerHarness::with_config(ControllerConfig::new(plugins(1, false)), 0);
    cluster.deploy_controller(ControllerConfig::new(plugins(2, ignores_level))).unwrap();
    assert_eq!(set_owner(&mut cluster, Some("ada")).is_some(), ignores_level);

    cluster.deploy_controller(ControllerConfig::new(plugins(1, false))).unwrap();
    cluster
}

#[test]
fn after_a_rollback_version_1_changes_what_version_2_has_stored() {
    let mut cluster = rolled_back(false);
    let stored = cluster.image().tables().get("settings", b"null").unwrap();
    assert_eq!(stored.bytes, r#"{"quota":null}"#);
    assert_eq!(cluster.call(&v1::Settings { quota: Some(5) }).unwrap().quota, Some(5));
}

#[test]
fn a_field_that_is_written_before_its_level_blocks_version_1_and_is_not_lost() {
    let mut cluster = rolled_back(true);
    let refusal = cluster.call(&v1::Settings { quota: Some(5) }).unwrap_err().to_string();
    assert!(refusal.contains("/owner"), "{refusal}");

    cluster.deploy_controller(ControllerConfig::new(plugins(2, false))).unwrap();
    assert_eq!(set_owner(&mut cluster, None).unwrap(), "ada");
}

#[test]
fn level_2_waits_for_the_last_old_worker_and_then_keeps_version_1_out() {
    let mut cluster = ManagerHarness::with_config(ControllerConfig::new(plugins(1, false)), 0);
    cluster.add_worker(NodeId(1), &[]);
    cluster.deploy_controller(ControllerConfig::new(plugins(2, false))).unwrap();
    cluster.add_worker(NodeId(2), &[]);

    cluster.fence_broker(NodeId(1));
    let refusal = cluster.finalize_program_level(2).unwrap_err().to_string();
    assert!(refusal.contains("fenced worker 1 supports level 1"), "{refusal}");

    cluster.remove_worker(NodeId(1));
    cluster.finalize_program_level(2).unwrap();
    assert_eq!(set_owner(&mut cluster, Some("ada")).unwrap(), "ada");

    assert!(cluster.deploy_controller(ControllerConfig::new(plugins(1, false))).is_err());
    cluster.call(&v1::Settings { quota: Some(5) }).unwrap();
    assert_eq!(set_owner(&mut cluster, None).unwrap(), "ada");
}
