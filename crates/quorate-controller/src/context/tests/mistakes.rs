//! For each property, a controller with one mistake that violates that property and no earlier
//! property.

use super::sandbox::{ManagerSandbox, SandboxController, VIOLATED, to_command};
use super::{ContextProperty, ContextSuite, Violation};

fn check(
    cluster_id: &str,
    violated: Option<ContextProperty>,
) -> Result<(), Violation<ContextProperty>> {
    VIOLATED.set(violated);
    ContextSuite::new(cluster_id, || SandboxController, to_command).check()
}

#[test]
fn the_controller_conforms_without_its_mistakes() {
    check(ManagerSandbox::CLUSTER_ID, None).unwrap();
}

#[test]
fn each_mistake_is_reported_as_its_property() {
    for property in ContextProperty::ALL {
        let violation = check(ManagerSandbox::CLUSTER_ID, Some(property)).err();
        assert_eq!(
            violation.as_ref().map(|violation| violation.property),
            Some(property),
            "{violation:?}"
        );
    }
}

#[test]
fn a_rejected_broker_is_reported_with_its_cluster_id() {
    let violation = check("another", None).unwrap_err();
    assert_eq!(
        violation.details,
        r#"broker 1 is rejected with INCONSISTENT_CLUSTER_ID: this is cluster "sandbox", not "another""#
    );
}

#[test]
fn a_controller_that_refuses_every_request_does_not_pass() {
    let no_commands =
        ContextSuite::new(ManagerSandbox::CLUSTER_ID, || SandboxController, |_, _| None);
    assert!(no_commands.check().unwrap_err().details.contains("has no command"));
}
