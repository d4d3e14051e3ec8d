//! The registration of a controller with itself.

use std::time::Duration;

use quorate_node::io::Node;

use super::fixture::*;

/// The number of commands and tasks that the engine has started.
fn operation_count(controller: &SingleController) -> u64 {
    let metrics = controller.node.metrics(now_at(controller.now), Default::default());
    let metrics = metrics.and_then(|metrics| metrics.controller);
    metrics.expect("a controller has metrics").engine.operations_started
}

#[test]
fn a_rejected_registration_is_retried_with_a_backoff() {
    let mut config = node_config(None);
    config.registration.listeners[0].port = 0;
    let mut controller = SingleController::with_config(config);
    controller.advance(Duration::from_secs(1000));
    let before = operation_count(&controller);
    for _ in 0..100 {
        controller.run_until_idle();
    }
    let started = operation_count(&controller) - before;
    assert!(started < 10, "{started} operations at the same time");
    let next = controller.node.deadline().expect("a controller has timers");
    assert!(next > controller.now, "the next attempt is later");
}
