//! An extension whose commands are functions, with the managers around it.

use std::num::NonZeroU16;
use std::time::Duration;

use quorate_engine::{CommandError, CommandHandler, EngineConfig, ReplicatedState, SingleNode};
use quorate_metadata::{Features, Partition};
use quorate_placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, RuleViolations, TopicDescriber, UsableBroker,
};
use quorate_protocol::messages::*;
use quorate_types::{ErrorCode, MonoTime, NodeId, Offset, Rng};

use super::*;
use crate::context::tests::driver::Driver;
use crate::context::tests::{ContextSuite, ManagerRequest};
use crate::heartbeat::BrokerSessionConfig;
use crate::manager::TopicSpec;
use crate::records::feature_level_record;

const CLUSTER_ID: &str = "test";
const SECOND: Duration = Duration::from_secs(1);

type Body = Box<dyn Fn(&mut ExtensionTx<'_, Notes>) -> Result<(), ItemError>>;
type Cluster = Driver<ExtendedController<Notes>>;

/// Its state is the list of its records.
#[derive(Default)]
struct Notes {
    tick: Option<Body>,
    tick_interval: Duration,
}

impl ControllerExtension for Notes {
    type State = Vec<&'static str>;
    type Record = &'static str;
    type Command = Body;
    type Response = ();

    fn apply(notes: &mut Vec<&'static str>, note: &&'static str) {
        notes.push(note);
        assert_ne!(*note, "panic");
    }

    fn handle(&self, tx: &mut ExtensionTx<'_, Self>, body: &Body) -> Result<(), ItemError> {
        body(tx)
    }

    fn tick(&self, tx: &mut ExtensionTx<'_, Self>) -> Result<(), ItemError> {
        self.tick.as_ref().map_or(Ok(()), |tick| tick(tx))
    }

    fn tick_interval(&self) -> Duration {
        if self.tick.is_some() { self.tick_interval } else { SECOND }
    }
}

fn to_command(request: ManagerRequest, at: MonoTime) -> Option<ExtendedCommand<Body>> {
    let request: Request = match request {
        ManagerRequest::RegisterBroker(request) => request.into(),
        ManagerRequest::Heartbeat(request) => request.into(),
        ManagerRequest::AlterPartition(request) => request.into(),
        ManagerRequest::AssignReplicasToDirs(request) => request.into(),
        ManagerRequest::CreateTopic(topic) => {
            let topic = TopicSpec(topic);
            return Some(ExtendedCommand::Own(Box::new(move |tx| {
                tx.create_topic(&topic).map(drop)
            })));
        }
        ManagerRequest::SetMinIsr { topic, min_isr } => {
            return Some(ExtendedCommand::Own(Box::new(move |tx| {
                tx.set_topic_config(&topic, "min.insync.replicas", Some(&min_isr.to_string()))
            })));
        }
    };
    Some(ExtendedCommand::Kafka(ControllerCommand::new(request, at)))
}

fn controller() -> ExtendedController<Notes> {
    ExtendedController::new(CLUSTER_ID, Notes::default())
}

fn start(controller: ExtendedController<Notes>) -> Cluster {
    let mut cluster = Driver::new(controller, EngineConfig::default(), CLUSTER_ID, to_command);
    cluster.start_brokers(3).unwrap();
    cluster
}

/// Runs a command of the extension, and returns the code of its error.
fn run(
    cluster: &mut Cluster,
    body: impl Fn(&mut ExtensionTx<'_, Notes>) -> Result<(), ItemError> + 'static,
) -> Result<ErrorCode, CommandError> {
    match cluster.node.execute(ExtendedCommand::Own(Box::new(body)))? {
        ExtendedResponse::Own(result) => {
            Ok(result.err().map_or(ErrorCode::None, |error| error.code))
        }
        ExtendedResponse::Kafka(response) => panic!("{response:?}"),
    }
}

fn create_with_note(tx: &mut ExtensionTx<'_, Notes>) -> Result<(), ItemError> {
    tx.create_topic(&TopicSpec::new("books", 3, 2))?;
    tx.push("note")
}

fn first_partition(cluster: &Cluster) -> Partition {
    cluster.image().topics().by_name("books").unwrap().partition(0).unwrap()
}

fn error_codes(cluster: &mut Cluster, request: impl Into<Request>) -> Vec<ErrorCode> {
    let command = ControllerCommand::new(request, cluster.node.now());
    let Ok(ExtendedResponse::Kafka(response)) =
        cluster.node.execute(ExtendedCommand::Kafka(command))
    else {
        panic!("{:?}", cluster.node.errors());
    };
    let mut codes = Vec::new();
    response.for_each_error_code(|code| codes.push(code));
    codes
}

#[test]
fn the_controller_gives_the_managers_all_that_they_need() {
    ContextSuite::new(CLUSTER_ID, controller, to_command).check().unwrap();

    let sessions = BrokerSessionConfig::new(60 * SECOND, 10 * SECOND);
    let controller = move || controller().with_sessions(sessions);
    assert_eq!(start(controller()).managers().sessions.config(), sessions);
    ContextSuite::new(CLUSTER_ID, controller, to_command).check().unwrap();
}

#[test]
fn a_topic_and_an_own_record_are_one_batch_or_nothing() {
    let mut cluster = start(controller());
    let before = cluster.node.state().clone();

    // The topic and its three partitions would fit into a batch, but the note does not.
    cluster.node.log_mut().max_batch_records = 4;
    assert_eq!(run(&mut cluster, create_with_note), Err(CommandError::TooLarge));
    assert_eq!(*cluster.node.state(), before);

    cluster.node.log_mut().max_batch_records = 5;
    assert_eq!(run(&mut cluster, create_with_note), Ok(ErrorCode::None));
    let batch = cluster.node.log().batches().last().unwrap();
    assert!(matches!(
        batch.records[..],
        [ExtendedRecord::Kafka(_), _, _, _, ExtendedRecord::Own("note")]
    ));

    let state = cluster.node.state().clone();
    cluster.node.fail_over_to(controller());
    assert_eq!(*cluster.node.state(), state);
}

#[test]
fn a_command_that_fails_in_any_way_changes_nothing() {
    let mut cluster = start(controller());
    let before = (cluster.node.state().clone(), cluster.node.end());

    let endings: [(Body, _); 6] = [
        (Box::new(|_| Err(ErrorCode::InvalidRequest.into())), Ok(ErrorCode::InvalidRequest)),
        // A client would take an error without a code for a success.
        (Box::new(|_| Err(ErrorCode::None.into())), Ok(ErrorCode::PolicyViolation)),
        (Box::new(create_with_note), Ok(ErrorCode::TopicAlreadyExists)),
        (Box::new(|_| panic!("in handle")), Err(CommandError::Failed)),
        (Box::new(|tx| tx.push("panic")), Err(CommandError::Failed)),
        // This extension ignores that its batch is full.
        (
            Box::new(|tx| {
                while tx.push("more").is_ok() {}
                Ok(())
            }),
            Err(CommandError::TooLarge),
        ),
    ];
    for (ending, expected) in endings {
        let result = run(&mut cluster, move |tx| create_with_note(tx).and_then(|()| ending(tx)));
        assert_eq!(result, expected);
        assert_eq!((cluster.node.state().clone(), cluster.node.end()), before);
    }
    assert_eq!(run(&mut cluster, create_with_note), Ok(ErrorCode::None));
}

#[test]
fn invalid_configurations_and_shards_are_refused_but_own_keys_are_stored() {
    let mut cluster = start(controller());
    run(&mut cluster, create_with_note).unwrap();

    let long: &str = "€".repeat(11_000).leak();
    for (key, value, expected) in [
        ("", "german", ErrorCode::InvalidConfig),
        (long, "german", ErrorCode::InvalidConfig),
        ("search.analyzer", long, ErrorCode::InvalidConfig),
        ("min.insync.replicas", "0", ErrorCode::InvalidConfig),
        ("quorate.placement.pool", "=", ErrorCode::InvalidConfig),
        (quorate_metadata::shards::SINGLE_OWNER_CONFIG, "true", ErrorCode::InvalidConfig),
        ("search.analyzer", "german", ErrorCode::None),
    ] {
        let set = run(&mut cluster, move |tx| tx.set_topic_config("books", key, Some(value)));
        let topic = TopicSpec::new("films", 1, 1).with_config(key, value);
        let created = run(&mut cluster, move |tx| tx.create_topic(&topic).map(drop));
        assert_eq!([set, created], [Ok(expected), Ok(expected)], "{key}");
    }
}

/// Puts every partition on brokers 1 and 2, and forbids broker 3.
struct FirstTwo;

impl ReplicaPlacer for FirstTwo {
    fn place(
        &self,
        _: &mut Rng,
        _: &dyn TopicDescriber,
        spec: PlacementSpec,
        _: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        Ok(vec![vec![NodeId(1), NodeId(2)]; spec.partitions as usize])
    }

    fn check_rules(
        &self,
        _: &dyn TopicDescriber,
        replicas: &[&UsableBroker],
    ) -> Option<RuleViolations> {
        let mut violations = RuleViolations::default();
        replicas.iter().filter(|broker| broker.id.0 == 3).for_each(|_| violations.add("forbidden"));
        Some(violations)
    }
}

#[test]
fn an_extension_grows_moves_and_deletes_topics_with_its_placer() {
    let mut cluster = start(controller().with_placer(FirstTwo));
    run(&mut cluster, create_with_note).unwrap();
    for _attempt in 0..2 {
        assert_eq!(run(&mut cluster, |tx| tx.add_partitions("books", 5)), Ok(ErrorCode::None));
        assert_eq!(cluster.image().topics().broker_counts(NodeId(1)).leaders, 5);
    }

    let refused = run(&mut cluster, |tx| tx.reassign("books", 0, &[NodeId(3)]));
    assert_eq!(refused, Ok(ErrorCode::InvalidReplicaAssignment));
    assert_eq!(run(&mut cluster, |tx| tx.reassign("books", 0, &[NodeId(2)])), Ok(ErrorCode::None));
    assert_eq!(first_partition(&cluster).replicas[..], [NodeId(2)]);

    let id = cluster.image().topics().by_name("books").unwrap().id();
    for _attempt in 0..2 {
        assert_eq!(run(&mut cluster, move |tx| tx.delete_topic(id)), Ok(ErrorCode::None));
        assert_eq!(cluster.image().topics().len(), 0);
    }
}

/// Refuses every topic, and names its `cleanup.policy` and its `search.analyzer`.
struct NamesConfigs;

impl ReplicaPlacer for NamesConfigs {
    fn place(
        &self,
        _: &mut Rng,
        topic: &dyn TopicDescriber,
        _: PlacementSpec,
        _: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        let values = ["cleanup.policy", "search.analyzer"].map(|key| topic.config(key));
        Err(PlacementError::refused(format!("{values:?}")))
    }
}

#[test]
fn the_placer_sees_own_keys_and_the_defaults_of_kafkas_keys() {
    let mut cluster = start(controller().with_placer(NamesConfigs));
    let checked = run(&mut cluster, |tx| {
        let topic = TopicSpec::new("books", 1, 1).with_config("search.analyzer", "german");
        let refusal = tx.create_topic(&topic).unwrap_err().to_string();
        assert!(refusal.contains(r#"[Some("delete"), Some("german")]"#), "{refusal}");
        Ok(())
    });
    assert_eq!(checked, Ok(ErrorCode::None), "{:?}", cluster.node.errors());
}

#[test]
fn a_new_cluster_stores_the_minimum_isr_so_that_it_overrides_each_brokers_own() {
    let stored = |cluster: &Cluster| {
        cluster.image().configs().cluster_config("min.insync.replicas").map(str::to_owned)
    };
    assert_eq!(stored(&start(controller())).as_deref(), Some("1"));

    let two = NonZeroU16::new(2).unwrap();
    let mut cluster = start(controller().with_min_insync_replicas(two));
    cluster.node.fail_over_to(controller());
    assert_eq!(stored(&cluster).as_deref(), Some("2"));
}

#[test]
fn a_log_with_shards_or_with_a_level_of_a_newer_version_is_refused() {
    assert!(controller().check_state(start(controller()).node.state(), true).is_ok());

    for (feature, level) in [(Features::TABLES, 1), (Features::ELR, 99)] {
        let mut state = start(controller()).node.state().clone();
        let record = ExtendedRecord::Kafka(feature_level_record(feature, level));
        ExtendedController::<Notes>::apply(&mut state, &record, Offset(1_000)).unwrap();
        assert!(controller().check_state(&state, true).is_err(), "{feature}");
    }
}

#[test]
fn an_extension_can_fill_its_batch_exactly() {
    let mut cluster = start(controller());
    let filled = run(&mut cluster, |tx| {
        while tx.remaining_records() > 0 {
            tx.push("note")?;
        }
        Ok(())
    });
    assert_eq!(filled, Ok(ErrorCode::None));
    assert_eq!(cluster.node.state().own.len(), EngineConfig::default().max_batch_records);
}

#[test]
fn the_leadership_returns_to_the_first_replica_after_five_minutes() {
    let sessions = BrokerSessionConfig::new(3_600 * SECOND, SECOND);
    let mut cluster = start(controller().with_placer(FirstTwo).with_sessions(sessions));
    run(&mut cluster, create_with_note).unwrap();
    run(&mut cluster, |tx| tx.elect_leader("books", 0, NodeId(2))).unwrap();

    for (seconds, leader) in [(290, 2), (20, 1)] {
        cluster.node.advance_time(seconds * SECOND);
        assert_eq!(first_partition(&cluster).leader, Some(NodeId(leader)));
    }
}

#[test]
fn the_requests_of_operators_reach_the_managers_but_topics_stay_with_the_extension() {
    let mut cluster = start(controller());
    let is_unsupported = |codes: Vec<ErrorCode>| codes.contains(&ErrorCode::UnsupportedVersion);

    let requests: [Request; 7] = [
        UnregisterBrokerRequest { broker_id: 3, ..Default::default() }.into(),
        ElectLeadersRequest::default().into(),
        ElectReplicasRequest::default().into(),
        DescribeOfflinePartitionsRequest::default().into(),
        AlterPartitionReassignmentsRequest::default().into(),
        ListPartitionReassignmentsRequest::default().into(),
        ControllerRegistrationRequest { controller_id: 9, ..Default::default() }.into(),
    ];
    for request in requests {
        assert!(!is_unsupported(error_codes(&mut cluster, request.clone())), "{request:?}");
    }
    assert!(cluster.image().broker(NodeId(3)).is_none());
    assert!(cluster.image().controller(NodeId(9)).is_some());

    let controller_id = cluster.node.log().node_id.0;
    let itself = UnregisterControllerRequest { controller_id, ..Default::default() };
    assert_eq!(error_codes(&mut cluster, itself), [ErrorCode::InvalidRequest]);

    let topics = vec![TopicSpec::new("books", 1, 1).0];
    assert!(is_unsupported(error_codes(
        &mut cluster,
        CreateTopicsRequest { topics, ..Default::default() }
    )));

    let produce = ControllerCommand::new(ProduceRequest::default(), cluster.node.now());
    assert_eq!(cluster.node.execute(ExtendedCommand::Kafka(produce)), Err(CommandError::Failed));
}

#[test]
fn a_tick_runs_at_its_interval_and_a_failed_tick_changes_nothing() {
    let ticking = |tick_interval, tick: Body| {
        let notes = Notes { tick: Some(tick), tick_interval };
        let mut node = SingleNode::new(ExtendedController::new(CLUSTER_ID, notes), 1);
        node.advance_time(Duration::from_millis(2_505));
        (node.state().own.len(), node.errors().len())
    };

    assert_eq!(ticking(SECOND, Box::new(|tx| tx.push("tick"))), (2, 0));
    assert_eq!(ticking(Duration::ZERO, Box::new(|tx| tx.push("tick"))), (250, 0));

    let failing: Body = Box::new(|tx| tx.push("tick").and(Err(ErrorCode::InvalidRequest.into())));
    assert_eq!(ticking(Duration::ZERO, failing), (0, 3));
}

#[test]
fn a_driver_reports_a_crash_reads_a_rejection_and_lets_heartbeats_expire() {
    let mut cluster = start(controller());
    let second_process = cluster.registration(NodeId(1));
    assert_eq!(error_codes(&mut cluster, second_process), [ErrorCode::DuplicateBrokerRegistration]);
    assert!(cluster.managers().rejections.latest(ApiKey::BrokerRegistration, NodeId(1)).is_some());

    let now = cluster.node.now();
    let broker = cluster.image().broker(NodeId(2)).unwrap().clone();
    cluster.node.soft_state_mut().sessions.on_broker_crashed(&broker, now);
    cluster.node.advance_time(2 * SECOND);
    assert_eq!([1, 2].map(|id| cluster.is_fenced(NodeId(id))), [false, true]);

    let heartbeat =
        to_command(ManagerRequest::Heartbeat(cluster.heartbeat(NodeId(1))), now).unwrap();
    assert_eq!(heartbeat.priority(), Priority::Heartbeat);
    assert_eq!(controller().expires_at(&heartbeat), Some(now + SECOND));
}
