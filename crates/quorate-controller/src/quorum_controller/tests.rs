//! The ready-made controller on a single node.

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_engine::{CommandError, EngineConfig, Priority};
use quorate_metadata::authorizer::AuthorizerConfig;
use quorate_metadata::{MetadataVersion, Partition, Table};
use quorate_placement::{
    PlacementError, PlacementSpec, RuleViolations, TopicDescriber, UsableBroker,
};
use quorate_protocol::messages::alter_partition_reassignments::{
    ReassignablePartition, ReassignableTopic,
};
use quorate_protocol::messages::create_topics::{CreatableReplicaAssignment, CreatableTopic};
use quorate_protocol::messages::*;
use quorate_types::{ErrorCode, MonoTime, NodeId, Rng};

use super::*;
use crate::context::tests::driver::Driver;
use crate::context::tests::{ContextSuite, ManagerRequest};
use crate::manager::{Manager, TopicSpec, Tx, decode_response, encode_request};
use crate::{ApiError, ConfigKey, ConfigType, ControllerCommand, Plugins, feature_upgrade};

const CLUSTER_ID: &str = "test";
const TICKS: Table<String, u32> = Table::new("ticks");

type Cluster = Driver<QuorumController>;

/// Runs requests such as "create a home 2", and counts its ticks.
struct Script;

impl Manager for Script {
    type Request = String;
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, request: String) -> Result<(), ApiError> {
        match request.split(' ').collect::<Vec<_>>()[..] {
            ["create", topic, key, value] => {
                tx.create_topic(&TopicSpec::new(topic, 1, 1).with_config(key, value)).map(drop)
            }
            ["create-shards"] => tx.create_topic(&TopicSpec::single_owner("s", 1)).map(drop),
            ["set", topic, key, value] => tx.set_topic_config(topic, key, Some(value)),
            ["move", topic, to] => tx.reassign(topic, 0, &[NodeId(to.parse().unwrap())]),
            ["grow", topic] => tx.add_partitions(topic, 2),
            ["delete", topic] => tx.delete_topic(tx.image().topics().by_name(topic).unwrap().id()),
            ["weigh", weight] => tx.set_broker_weight(NodeId(1), weight.parse().unwrap()),
            ["demote"] => tx.demote_broker(NodeId(1)),
            _ => panic!("an unknown request"),
        }
    }

    fn tick(&self, tx: &mut Tx<'_>) -> Result<(), ApiError> {
        let count = tx.get(TICKS, "count")?.unwrap_or(0);
        tx.put(TICKS, "count", &(count + 1))
    }
}

/// Puts every partition on the broker in the topic's configuration `home`, and forbids broker 3.
struct HomePlacer;

impl ReplicaPlacer for HomePlacer {
    fn place(
        &self,
        _: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        _: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        let home = NodeId(topic.config("home").unwrap().parse().unwrap());
        Ok(vec![vec![home]; spec.partitions as usize])
    }

    fn check_rules(
        &self,
        _: &dyn TopicDescriber,
        replicas: &[&UsableBroker],
    ) -> Option<RuleViolations> {
        let mut violations = RuleViolations::default();
        if replicas.iter().any(|broker| broker.id == NodeId(3)) {
            violations.add(format_args!("Broker 3 is forbidden."));
        }
        Some(violations)
    }
}

fn script_request(text: &str) -> CallManagerRequest {
    encode_request::<Script>(&text.to_owned(), Duration::MAX).unwrap()
}

fn create_request(topic: CreatableTopic) -> CreateTopicsRequest {
    CreateTopicsRequest { topics: vec![topic], ..Default::default() }
}

fn assigned_topic(name: &str, replicas: &[i32]) -> CreateTopicsRequest {
    let assignment =
        CreatableReplicaAssignment { broker_ids: replicas.to_vec(), ..Default::default() };
    create_request(CreatableTopic {
        name: name.to_owned(),
        num_partitions: -1,
        replication_factor: -1,
        assignments: vec![assignment],
        ..Default::default()
    })
}

fn reassignment(topic: &str, replicas: &[i32]) -> AlterPartitionReassignmentsRequest {
    let target = ReassignablePartition { replicas: Some(replicas.to_vec()), ..Default::default() };
    let topic =
        ReassignableTopic { name: topic.into(), partitions: vec![target], ..Default::default() };
    AlterPartitionReassignmentsRequest { topics: vec![topic], ..Default::default() }
}

fn to_command(request: ManagerRequest, received_at: MonoTime) -> Option<ControllerCommand> {
    let request: Request = match request {
        ManagerRequest::RegisterBroker(request) => request.into(),
        ManagerRequest::Heartbeat(request) => request.into(),
        ManagerRequest::AlterPartition(request) => request.into(),
        ManagerRequest::AssignReplicasToDirs(request) => request.into(),
        ManagerRequest::CreateTopic(topic) => create_request(topic).into(),
        ManagerRequest::SetMinIsr { topic, min_isr } => {
            script_request(&format!("set {topic} min.insync.replicas {min_isr}")).into()
        }
    };
    Some(ControllerCommand::new(request, received_at))
}

fn to_kafka_command(request: ManagerRequest, received_at: MonoTime) -> Option<ControllerCommand> {
    let ManagerRequest::SetMinIsr { topic, min_isr } = request else {
        return to_command(request, received_at);
    };

    let change = incremental_alter_configs::AlterableConfig {
        name: "min.insync.replicas".into(),
        value: Some(min_isr.to_string()),
        ..Default::default()
    };
    let resources = vec![incremental_alter_configs::AlterConfigsResource {
        resource_type: quorate_metadata::ConfigKind::TOPIC.0,
        resource_name: topic,
        configs: vec![change],
        ..Default::default()
    }];
    let request = IncrementalAlterConfigsRequest { resources, ..Default::default() };
    Some(ControllerCommand::new(request, received_at))
}

fn composed() -> QuorumController {
    let home = ConfigKey::new("home", ConfigType::String);
    let plugins =
        Plugins::default().with_topic_config(home).with_placer(HomePlacer).with_manager(Script);
    QuorumController::new(CLUSTER_ID, ControllerConfig::new(plugins))
}

fn start(controller: QuorumController) -> Cluster {
    let mut cluster = Driver::new(controller, EngineConfig::default(), CLUSTER_ID, to_command);
    cluster.start_brokers(3).unwrap();
    cluster
}

fn execute(cluster: &mut Cluster, request: impl Into<Request>) -> Result<Response, CommandError> {
    cluster.node.execute(ControllerCommand::new(request, cluster.node.now()))
}

/// The error code of a request with one item.
fn error_code(cluster: &mut Cluster, request: impl Into<Request>) -> ErrorCode {
    let mut found = None;
    execute(cluster, request).unwrap().for_each_error_code(|code| found = Some(code));
    found.unwrap()
}

fn call(cluster: &mut Cluster, text: &str) -> Result<(), ApiError> {
    decode_response::<Script>(execute(cluster, script_request(text)).unwrap().try_into().unwrap())
}

fn partition(cluster: &Cluster, topic: &str, index: i32) -> Partition {
    cluster.image().topics().by_name(topic).unwrap().partition(index).unwrap()
}

#[test]
fn the_controller_gives_the_managers_all_that_they_need() {
    // A static minimum ISR must reach the brokers through the log.
    for min_isr in ["1", "2"] {
        let mut config = ControllerConfig::new(Plugins::default().with_manager(Script));
        config.static_configs.insert("min.insync.replicas".into(), min_isr.into());

        let controller = move || QuorumController::new(CLUSTER_ID, config.clone());
        ContextSuite::new(CLUSTER_ID, controller, to_command).check().unwrap();

        // Without a manager, the minimum changes through Kafka's request.
        let mut config = ControllerConfig::default();
        config.static_configs.insert("min.insync.replicas".into(), min_isr.into());
        let controller = move || QuorumController::new(CLUSTER_ID, config.clone());
        ContextSuite::new(CLUSTER_ID, controller, to_kafka_command).check().unwrap();
    }
}

#[test]
fn one_placer_decides_new_partitions_and_checks_all_assignments() {
    let mut cluster = start(composed());
    call(&mut cluster, "create a home 2").unwrap();
    call(&mut cluster, "grow a").unwrap();
    for index in [0, 1] {
        assert_eq!(partition(&cluster, "a", index).replicas[..], [NodeId(2)]);
    }

    let before = cluster.image().clone();
    let refusal = call(&mut cluster, "move a 3").unwrap_err();
    assert!(refusal.to_string().contains("Broker 3 is forbidden."), "{refusal}");
    assert_eq!(error_code(&mut cluster, reassignment("a", &[3])), refusal.code);
    assert_eq!(error_code(&mut cluster, assigned_topic("b", &[3])), refusal.code);
    assert_eq!(*cluster.image(), before);

    call(&mut cluster, "move a 1").unwrap();
}

#[test]
fn invalid_values_and_faulty_plugins_change_nothing() {
    let mut cluster = start(composed());
    call(&mut cluster, "create a home 1").unwrap();
    let before = cluster.image().clone();

    for (request, code) in [
        ("create b home 9", ErrorCode::UnknownServerError),
        ("create b min.insync.replicas 0", ErrorCode::InvalidConfig),
        ("set a min.insync.replicas two", ErrorCode::InvalidConfig),
        (&format!("set a home {}", "x".repeat(32_768)), ErrorCode::InvalidConfig),
        ("set a min.insync.replica 2", ErrorCode::InvalidConfig),
        ("weigh 0", ErrorCode::InvalidConfig),
    ] {
        assert_eq!(call(&mut cluster, request).unwrap_err().code, code, "{request:.40}");
    }
    for (request, text) in [("create b home nowhere", "InvalidDigit"), ("?", "an unknown request")]
    {
        let error = call(&mut cluster, request).unwrap_err();
        assert_eq!(error.code, ErrorCode::UnknownServerError);
        assert!(error.to_string().contains(text), "{error}");
        assert!(cluster.node.errors().last().unwrap().to_string().contains(text));
    }

    assert_eq!(*cluster.image(), before);
    call(&mut cluster, "delete a").unwrap();
}

#[test]
fn an_unsupported_api_is_named() {
    let mut cluster = start(composed());
    assert_eq!(execute(&mut cluster, VoteRequest::default()), Err(CommandError::Failed));
    assert!(cluster.node.errors()[0].to_string().contains("does not handle Vote"));
}

#[test]
fn leadership_returns_to_the_preferred_replica() {
    let interval = Duration::from_secs(5);
    let mut config = composed().config;
    config.leader_imbalance_check_interval = Some(interval);
    let mut cluster = start(QuorumController::new(CLUSTER_ID, config));
    assert_eq!(error_code(&mut cluster, assigned_topic("a", &[1, 2])), ErrorCode::None);
    assert_eq!(error_code(&mut cluster, reassignment("a", &[2, 1])), ErrorCode::None);
    assert_eq!(partition(&cluster, "a", 0).leader, Some(NodeId(1)));

    cluster.node.advance_time(interval);
    assert_eq!(partition(&cluster, "a", 0).leader, Some(NodeId(2)));
}

#[test]
fn heartbeats_go_first_and_clients_last() {
    let priority = |request: Request| ControllerCommand::new(request, MonoTime::ZERO).priority();
    assert_eq!(priority(BrokerHeartbeatRequest::default().into()), Priority::Heartbeat);
    assert_eq!(priority(AlterPartitionRequest::default().into()), Priority::Cluster);
    assert_eq!(priority(script_request("any").into()), Priority::Admin);
}

#[test]
fn a_command_expires_with_a_positive_timeout_of_its_request() {
    let received_at = MonoTime::ZERO + Duration::from_secs(5);
    let expiry = |timeout_ms| {
        let request = DeleteTopicsRequest { timeout_ms, ..Default::default() };
        ControllerCommand::new(request, received_at).expires_at()
    };
    assert_eq!(expiry(2_000), Some(MonoTime::ZERO + Duration::from_secs(7)));
    assert_eq!([expiry(0), expiry(-1)], [None, None]);
}

fn cluster_with_demoted_leader() -> Cluster {
    let mut cluster = start(composed());
    assert_eq!(error_code(&mut cluster, assigned_topic("a", &[1, 2])), ErrorCode::None);
    call(&mut cluster, "demote").unwrap();
    cluster
}

#[test]
fn a_demoted_broker_gives_up_its_leaderships() {
    let mut cluster = cluster_with_demoted_leader();
    cluster.node.advance_time(Duration::from_secs(3));
    assert_eq!(partition(&cluster, "a", 0).leader, Some(NodeId(2)));
}

#[test]
fn a_driver_that_drops_a_job_is_told_so_and_can_recover() {
    let mut cluster = cluster_with_demoted_leader();
    for _ in 0..4 {
        cluster.node.hold_jobs().clear();
        cluster.node.advance_time(Duration::from_secs(1));
    }
    let [error] = cluster.node.errors() else { panic!("{:?}", cluster.node.errors()) };
    assert!(error.to_string().contains("must run each EngineOutput::Job"), "{error}");

    for _ in 0..4 {
        cluster.node.hold_jobs().drain(..).for_each(|job| job.run());
        cluster.node.advance_time(Duration::from_secs(1));
    }
    assert_eq!(partition(&cluster, "a", 0).leader, Some(NodeId(2)));
}

#[test]
fn an_upgrade_needs_the_voters_and_their_registrations() {
    let mut cluster = Driver::new(composed(), EngineConfig::default(), CLUSTER_ID, to_command);
    let level = MetadataVersion::DEFAULT.level() + 1;
    let feature_updates = vec![feature_upgrade(MetadataVersion::FEATURE, level)];
    let request = UpdateFeaturesRequest { feature_updates, ..Default::default() };

    for (voters, reason) in
        [(None, "other_voters"), (Some(vec![NodeId(7)]), "7 has not registered")]
    {
        cluster.node.log_mut().other_voters = voters;
        let response = format!("{:?}", execute(&mut cluster, request.clone()));
        assert!(response.contains(reason), "{response}");
        assert_eq!(cluster.image().features().metadata_version(), MetadataVersion::DEFAULT);
    }

    register_voter(&mut cluster, 7);
    let response = execute(&mut cluster, request);
    assert_eq!(cluster.image().features().metadata_version().level(), level, "{response:?}");
}

fn register_voter(cluster: &mut Cluster, id: i32) {
    let request = composed().registration(NodeId(id), IncarnationId(Rng::new(1).uuid()));
    assert_eq!(error_code(cluster, request), ErrorCode::None);
}

#[test]
fn an_existing_cluster_gets_tables_when_all_voters_have_the_manager() {
    let controller = QuorumController::new(CLUSTER_ID, Default::default());
    let mut cluster = Driver::new(controller, EngineConfig::default(), CLUSTER_ID, to_command);
    cluster.node.log_mut().other_voters = Some(vec![NodeId(7)]);
    cluster.node.fail_over_to(composed());
    cluster.node.advance_time(Duration::from_secs(3));
    assert!(!cluster.image().features().has_tables());

    register_voter(&mut cluster, 7);
    cluster.node.advance_time(Duration::from_secs(10));
    assert!(TICKS.get(cluster.image(), "count").unwrap().is_some());
}

#[test]
fn an_authorizer_also_guards_the_apis_that_name_no_resource() {
    let mut cluster = start(composed());
    let mut config = composed().config;
    config.authorizer = Some(AuthorizerConfig::default());
    cluster.node.fail_over_to(QuorumController::new(CLUSTER_ID, config));

    let requests: [Request; 3] = [
        script_request("demote").into(),
        UnregisterBrokerRequest { broker_id: 1, ..Default::default() }.into(),
        cluster.registration(NodeId(4)).into(),
    ];
    for request in requests {
        assert_eq!(error_code(&mut cluster, request), ErrorCode::ClusterAuthorizationFailed);
    }
}

#[test]
fn the_time_of_a_placer_does_not_count_for_the_manager_that_calls_it() {
    // The clock advances by one second at each reading.
    let seconds = AtomicU64::new(0);
    let clock = move || Duration::from_secs(seconds.fetch_add(1, Ordering::Relaxed));
    let controller = composed().with_clock(clock);
    let timer = controller.timer.clone();
    let mut cluster = start(controller);

    // The manager runs before and after its placer, which panics.
    for _ in 0..3 {
        call(&mut cluster, "create a home nowhere").unwrap_err();
    }
    let times = timer.totals().into_iter();
    let seconds = times.map(|(name, time)| (name, time.total.as_secs(), time.max.as_secs()));
    assert_eq!(Vec::from_iter(seconds), [("manager", 6, 2), ("placer", 3, 1)]);
}

#[test]
fn a_controller_does_not_lead_at_a_level_that_it_does_not_support() {
    let mut older = composed().config;
    older.supported_features.remove(Features::ELR);
    let newer = Plugins::default().with_manager(Script).with_program_levels(2..=3);

    for (successor, reason) in [
        (QuorumController::new(CLUSTER_ID, Default::default()), "has no manager"),
        (QuorumController::new(CLUSTER_ID, older), Features::ELR),
        (QuorumController::new(CLUSTER_ID, ControllerConfig::new(newer)), "level"),
    ] {
        let mut cluster = start(composed());
        cluster.node.fail_over_to(successor);
        assert!(!cluster.node.log().is_leader(), "{reason}");
        assert!(cluster.node.errors()[0].to_string().contains(reason), "{reason}");
    }
}

#[test]
fn a_standby_fails_instead_of_showing_a_level_that_it_does_not_support() {
    use quorate_engine::{Engine, EngineOutput};
    use quorate_types::{Offset, OffsetAndEpoch, WallTime};

    let newer = Plugins::default().with_manager(Script).with_program_levels(2..=2);
    let node = start(QuorumController::new(CLUSTER_ID, ControllerConfig::new(newer))).node;

    for is_snapshot in [false, true] {
        let mut standby = Engine::new(composed(), Rng::new(1), Default::default());
        if is_snapshot {
            standby.install_snapshot(
                node.state().clone(),
                OffsetAndEpoch::new(node.end().0, 1),
                WallTime(0),
            );
        } else {
            standby.apply_committed(&node.log().read(Offset::ZERO, node.end()));
        }

        let Some(EngineOutput::Error(error)) = standby.poll() else { panic!("it runs on") };
        assert!(error.is_fatal() && error.to_string().contains("finalized level 2"), "{error}");
        assert_eq!(standby.state().program_level(), 1);
    }
}

#[test]
fn a_controller_knows_its_id_from_the_log() {
    use quorate_protocol::messages::UnregisterControllerRequest;

    let mut cluster = start(composed());
    for (active, other) in [(7, 8), (8, 7)] {
        cluster.node.log_mut().node_id = NodeId(active);
        cluster.node.fail_over();

        for id in [active, other] {
            register_voter(&mut cluster, id);
            let request = UnregisterControllerRequest { controller_id: id, ..Default::default() };
            let response = format!("{:?}", execute(&mut cluster, request));
            assert_eq!(response.contains("itself"), id == active, "{response}");
        }
    }
}
