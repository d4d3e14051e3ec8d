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

/// Whether an owner that version 2 has acknowledged is gone after a rollback and another upgrade.
fn rollback_loses_owner(ignores_level: bool) -> bool {
    let mut cluster = ManagerHarness::with_config(ControllerConfig::new(plugins(1, false)), 0);
    cluster.deploy_controller(ControllerConfig::new(plugins(2, ignores_level))).unwrap();
    let acknowledged = set_owner(&mut cluster, Some("ada"));

    cluster.deploy_controller(ControllerConfig::new(plugins(1, false))).unwrap();
    cluster.call(&v1::Settings { quota: Some(5) }).unwrap();

    cluster.deploy_controller(ControllerConfig::new(plugins(2, ignores_level))).unwrap();
    set_owner(&mut cluster, None) != acknowledged
}

#[test]
fn a_rollback_loses_no_field_even_if_it_is_written_before_its_level() {
    assert!(!rollback_loses_owner(false));
    assert!(!rollback_loses_owner(true));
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
