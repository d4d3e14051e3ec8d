//! Brokers whose configured heartbeat interval is too long for the controllers' session timeout.

use std::time::Duration;

use quorate_kafka_node::events::KafkaEvent;

use crate::fixtures::*;

const SHORT_SESSION: Duration = Duration::from_secs(1);

fn assert_no_broker_is_fenced(cluster: &mut TestCluster) {
    cluster.run_for(10 * SHORT_SESSION);
    for event in cluster.events(cluster.active_controller().unwrap()) {
        assert!(!matches!(event, KafkaEvent::BrokerFenced { .. }), "{event}");
    }
}

#[test]
fn a_broker_shortens_its_heartbeat_interval_from_the_start() {
    let mut cluster = TestCluster::formatted(1, 2);
    cluster.config(controller(1)).controller.broker_session_timeout = SHORT_SESSION;
    cluster.start_until_ready();
    assert_no_broker_is_fenced(&mut cluster);
}

#[test]
fn a_broker_adapts_to_a_new_active_controller_with_a_shorter_session() {
    let (mut cluster, active) = TestCluster::running(3, 2);
    for standby in (1..=3).map(controller).filter(|id| *id != active) {
        cluster.config(standby).controller.broker_session_timeout = SHORT_SESSION;
        cluster.start(standby);
    }

    // The brokers have just sent a heartbeat, so the next regular one would come too late.
    cluster.run_for(Duration::from_millis(2100));
    cluster.stop(active);
    assert_no_broker_is_fenced(&mut cluster);
}
