//! A program recovers its own controllers, without the binary and without a properties file.

use quorate::admin::AdminClient;
use quorate::recovery::{
    OldController, RecoveryOptions, RecoveryPlan, RecoveryPlanError, RecoverySource,
};
use quorate::{ControllerSpec, NodeId};
use quorate_test_support::{PortRange, TIMEOUT};
use tokio::time::timeout;

use crate::common::start_and_join;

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
