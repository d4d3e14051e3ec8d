//! The controller's side of `quorate health --without` and `quorate quorum transfer-leader`.

use std::time::Duration;

use quorate_kafka_node::health::{
    HealthReport, HealthRequest, Problem, ProblemKind, add_controller_problems, quorum_problems,
};
use quorate_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use quorate_protocol::messages::{
    ApiKey, ApiVersionsRequest, CreateTopicsRequest, DescribeQuorumRequest, Request, Response,
    TransferLeaderRequest,
};
use quorate_types::{ErrorCode, NodeId};

use crate::fixtures::*;

/// Three controllers, three brokers, and a topic on all of them with a minimum ISR of 2.
fn cluster_with_topic(num_partitions: i32) -> (TestCluster, NodeId) {
    let (mut cluster, active) = TestCluster::running(3, 3);
    let min_isr = CreatableTopicConfig {
        name: "min.insync.replicas".into(),
        value: Some("2".into()),
        ..Default::default()
    };
    let topic = CreatableTopic {
        name: "orders".into(),
        num_partitions,
        replication_factor: 3,
        configs: vec![min_isr],
        ..Default::default()
    };
    let request =
        CreateTopicsRequest { topics: vec![topic], timeout_ms: 30_000, ..Default::default() };
    assert_eq!(first_topic_error(&cluster.call(active, &request.into()).unwrap()), ErrorCode::None);
    (cluster, active)
}

fn request_without(node: NodeId) -> Request {
    let mut request = DescribeQuorumRequest::default();
    let health = HealthRequest {
        checks_metadata: true,
        without_id: node.0,
        max_wait_ms: 2_500,
        ..Default::default()
    };
    health.add_to_request(&mut request);
    request.into()
}

fn to_report(response: Response) -> HealthReport {
    let Response::DescribeQuorum(response) = response else {
        panic!("{response:?}");
    };
    HealthReport::from_response(&response).unwrap()
}

pub fn check_without(cluster: &mut TestCluster, asked: NodeId, node: NodeId) -> HealthReport {
    to_report(cluster.call(asked, &request_without(node)).unwrap())
}

/// What `quorate health` says about the quorum, if it reaches the controllers among `ids` that run.
pub fn quorum_health(cluster: &mut TestCluster, ids: &[NodeId]) -> Vec<Problem> {
    let mut request = DescribeQuorumRequest::default();
    HealthRequest::default().add_to_request(&mut request);
    let request = Request::from(request);

    let running: Vec<NodeId> = ids.iter().copied().filter(|id| cluster.is_running(*id)).collect();
    let responses = running.into_iter().filter_map(|id| cluster.call(id, &request));
    let reports: Vec<HealthReport> = responses.map(to_report).collect();

    let leaders = reports.iter().filter(|it| it.has_leader && it.leader_id == it.node_id);
    let mut problems = match leaders.max_by_key(|it| it.epoch) {
        Some(leader) => leader.quorum_problems.iter().map(Problem::from).collect(),
        None => quorum_problems(false, &[]),
    };
    add_controller_problems(&mut problems, &Vec::from_iter(&reports));
    problems
}

/// The warnings of a node that contain a text.
pub fn warnings(cluster: &TestCluster, id: NodeId, text: &str) -> Vec<String> {
    let events = cluster.events(id).iter().map(ToString::to_string);
    events.filter(|event| event.contains(text)).collect()
}

pub fn problems(report: &HealthReport) -> Vec<Problem> {
    report.metadata.problems.iter().map(Problem::from).collect()
}

#[test]
fn a_broker_that_was_just_killed_does_not_count_although_it_is_not_fenced() {
    let (mut cluster, active) = cluster_with_topic(4_500);
    let report = check_without(&mut cluster, active, broker(1));
    assert!(report.metadata.is_current && report.metadata.is_broker);
    assert_eq!(problems(&report), []);

    cluster.kill(broker(2));
    let report = check_without(&mut cluster, active, broker(1));
    assert!(cluster.image(active).unwrap().broker(broker(2)).unwrap().is_active());
    let [problem] = &problems(&report)[..] else {
        panic!("{report:?}");
    };
    assert_eq!(
        (problem.kind, problem.partitions.count),
        (ProblemKind::PartitionsBelowMinIsr, 4_500)
    );

    // The dead one itself may be stopped.
    let report = check_without(&mut cluster, active, broker(2));
    assert!(report.metadata.is_current);
    assert_eq!(problems(&report), []);
}

#[test]
fn a_broker_that_begins_its_shutdown_during_the_check_does_not_count() {
    let (mut cluster, active) = cluster_with_topic(3);
    let request = request_without(broker(1));
    let (conn, correlation) = cluster.start_request(active, &request);
    cluster.stop(broker(2));

    let frame = cluster.receive(conn).unwrap();
    let report = to_report(decode(request.key(), newest_version(&request), correlation, &frame));
    assert_eq!(problems(&report)[0].partitions.count, 3, "{report:?}");
}

#[test]
fn the_check_of_a_standby_or_of_a_leader_without_a_majority_is_not_current() {
    let (mut cluster, active) = cluster_with_topic(3);
    let standbys: Vec<NodeId> = (1..=3).map(controller).filter(|id| *id != active).collect();
    assert!(!check_without(&mut cluster, standbys[0], broker(1)).metadata.is_current);

    standbys.iter().for_each(|id| cluster.cut_off(*id));
    assert_eq!(cluster.active_controller(), Some(active));
    assert!(!check_without(&mut cluster, active, broker(1)).metadata.is_current);
}

#[test]
fn a_single_voter_confirms_its_own_check() {
    let (mut cluster, active) = TestCluster::running(1, 0);
    let began = cluster.now();
    assert!(check_without(&mut cluster, active, NodeId(77)).metadata.is_current);
    assert!(cluster.now().since(began) < Duration::from_millis(50));
}

#[test]
fn a_transfer_leaves_the_outcome_of_no_command_unknown() {
    let (mut cluster, active) = TestCluster::running(3, 1);
    let target = (1..=3).map(controller).find(|id| *id != active).unwrap();
    let transfer = TransferLeaderRequest { target_id: target.0, ..Default::default() };

    let mut creations = Vec::new();
    for n in 0..40 {
        if n == 10 {
            cluster.start_request(active, &transfer.clone().into());
        }
        let name = format!("topic-{n}");
        let request = create_topics_request(&[&name]);
        creations.push((name, newest_version(&request), cluster.start_request(active, &request)));
    }
    assert_eq!(cluster.wait_until_ready(), target);

    let mut errors = Vec::new();
    for (name, version, (conn, correlation)) in creations {
        let frame = cluster.receive(conn).unwrap();
        let error = first_topic_error(&decode(ApiKey::CreateTopics, version, correlation, &frame));
        assert_eq!(cluster.has_topic(target, &name), error == ErrorCode::None, "{name}: {error}");
        errors.push(error);
    }
    errors.dedup();
    assert_eq!(errors, [ErrorCode::None, ErrorCode::NotController]);
}

#[test]
fn only_quorate_is_offered_the_transfer() {
    let (mut cluster, active) = TestCluster::running(1, 0);
    for (software, is_offered) in [("quorate", true), ("apache-kafka-java", false)] {
        let client_software_name = software.to_owned();
        let request =
            ApiVersionsRequest { client_software_name, ..ApiVersionsRequest::from_quorate() };
        let Some(Response::ApiVersions(response)) = cluster.call(active, &request.into()) else {
            panic!("{software} gets no versions");
        };
        let mut keys = response.api_keys.iter().map(|api| api.api_key);
        assert_eq!(keys.any(|key| key == ApiKey::TransferLeader.code()), is_offered);
    }
}
