//! What the sessions do with the evidence of a crash, also if it is wrong.

use quorate_controller::heartbeat::FenceReason;
use quorate_controller::{ControllerCommand, RequestContext};
use quorate_protocol::messages::BrokerRegistrationResponse;
use quorate_types::{ErrorCode, MonoTime, NodeId};

use crate::cluster::{TestController, broker_registration, fixed_uuid};

/// The periodic task runs within this time.
const CHECK_INTERVAL_MS: u64 = 1130;

/// Broker 1 leads `orders`. All brokers have just sent a heartbeat.
fn cluster_with_topic() -> TestController {
    let mut cluster = TestController::with_brokers(3);
    cluster.create_assigned_topic("orders", &[&[1, 2, 3]]);
    cluster
}

pub fn report_crash(cluster: &mut TestController, id: i32) {
    let broker = cluster.broker(id).clone();
    let now = cluster.node.now();
    cluster.node.soft_state_mut().managers.sessions.on_broker_crashed(&broker, now);
}

fn send_heartbeat_received_at(cluster: &mut TestController, id: i32, received_at: MonoTime) {
    let request = cluster.heartbeat_request(id).into();
    let context = RequestContext::anonymous(1, received_at);
    cluster.node.execute(ControllerCommand { context, request }).unwrap();
}

fn can_register_new_process(cluster: &mut TestController, id: i32) -> bool {
    let request = broker_registration(id, fixed_uuid(0x77, 1));
    let response: BrokerRegistrationResponse = cluster.send_request(request);
    assert!(matches!(
        response.error_code,
        ErrorCode::None | ErrorCode::DuplicateBrokerRegistration
    ));
    response.error_code.is_none()
}

fn fence_reason(cluster: &TestController, id: i32) -> Option<FenceReason> {
    cluster.node.soft_state().managers.sessions.get(NodeId(id))?.fence_reason
}

#[test]
fn a_crash_writes_the_same_records_as_an_expired_session() {
    let mut crashed = cluster_with_topic();
    let mut expired = cluster_with_topic();
    report_crash(&mut crashed, 1);
    crashed.advance_time(CHECK_INTERVAL_MS);

    for _ in 0..5 {
        expired.advance_time(2000);
        for id in [2, 3] {
            expired.send_heartbeat(expired.heartbeat_request(id));
        }
    }

    assert!(crashed.is_fenced(1) && expired.is_fenced(1));
    assert_eq!(crashed.partition("orders", 0), expired.partition("orders", 0));
    assert_eq!(fence_reason(&crashed, 1), Some(FenceReason::Crashed));
    assert_eq!(fence_reason(&expired, 1), Some(FenceReason::SessionExpired));

    crashed.fence_broker(2);
    assert_eq!(fence_reason(&crashed, 2), Some(FenceReason::Requested));
}

#[test]
fn a_queued_heartbeat_neither_prevents_nor_undoes_the_fencing() {
    let mut cluster = cluster_with_topic();
    let received_at = cluster.node.now();
    cluster.advance_time(1);
    report_crash(&mut cluster, 1);

    send_heartbeat_received_at(&mut cluster, 1, received_at);
    cluster.advance_time(CHECK_INTERVAL_MS);
    assert!(cluster.is_fenced(1));

    send_heartbeat_received_at(&mut cluster, 1, received_at);
    assert!(cluster.is_fenced(1));
}

#[test]
fn a_later_heartbeat_prevents_or_undoes_the_fencing_and_starts_a_whole_session() {
    for delay_ms in [0, CHECK_INTERVAL_MS] {
        let mut cluster = cluster_with_topic();
        report_crash(&mut cluster, 1);
        cluster.advance_time(delay_ms);
        assert_eq!(cluster.is_fenced(1), delay_ms > 0);

        cluster.send_heartbeat(cluster.heartbeat_request(1));
        (0..7).for_each(|_| cluster.advance_time(1000));
        assert!(!cluster.is_fenced(1));
        assert!(!can_register_new_process(&mut cluster, 1));
    }
}

#[test]
fn a_new_process_registers_when_the_next_heartbeat_is_overdue() {
    // The broker's interval, the time from its last heartbeat to the evidence, and from there to
    // the registration.
    for (interval_ms, crash_ms, wait_ms) in
        [(2000, 1500, 2000), (2000, 0, 2500), (4000, 1000, 4000)]
    {
        let mut cluster = TestController::with_brokers(1);
        let advance = |cluster: &mut TestController, ms| {
            (0..ms / 500).for_each(|_| cluster.advance_time(500))
        };
        advance(&mut cluster, interval_ms);
        cluster.send_heartbeat(cluster.heartbeat_request(1));
        advance(&mut cluster, crash_ms);

        report_crash(&mut cluster, 1);
        advance(&mut cluster, wait_ms);
        assert!(cluster.is_fenced(1));
        assert!(!can_register_new_process(&mut cluster, 1), "{interval_ms} {crash_ms}");

        cluster.advance_time(1);
        assert!(can_register_new_process(&mut cluster, 1), "{interval_ms} {crash_ms}");
    }
}

#[test]
fn an_earlier_pause_of_the_broker_does_not_delay_its_next_process() {
    let mut cluster = TestController::with_brokers(1);
    for seconds in [8, 2, 2, 2, 2, 2] {
        (0..seconds).for_each(|_| cluster.advance_time(1000));
        cluster.send_heartbeat(cluster.heartbeat_request(1));
    }

    report_crash(&mut cluster, 1);
    (0..3).for_each(|_| cluster.advance_time(1000));
    assert!(can_register_new_process(&mut cluster, 1));
}

#[test]
fn evidence_about_an_earlier_process_is_ignored() {
    let mut cluster = cluster_with_topic();
    let mut earlier = cluster.broker(1).clone();
    earlier.epoch.0 -= 1;

    let now = cluster.node.now();
    cluster.node.soft_state_mut().managers.sessions.on_broker_crashed(&earlier, now);
    cluster.advance_time(CHECK_INTERVAL_MS);
    assert!(!cluster.is_fenced(1));
}
