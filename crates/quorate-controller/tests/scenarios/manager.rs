//! A user's manager: its requests, its ticks, its configurations of topics, and what its mistakes
//! cost.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_controller::__private::{DescribeConfigsContext, describe_configs};
use quorate_controller::manager::*;
use quorate_controller::{
    AlterConfigPolicy, ApiError, ConfigKey, ConfigType, ControllerConfig, CreateTopicPolicy,
    NewTopic, Plugins, QuorumController, TopicConfigKeys, Validator,
};
use quorate_metadata::authorizer::ClientAuthorizer;
use quorate_metadata::{ConfigResource, Table};
use quorate_placement::{
    LabelPlacer, PlacementError, PlacementSpec, ReplicaPlacer, StripedPlacer, TopicDescriber,
    UsableBroker,
};
use quorate_protocol::messages::create_topics::CreatableTopic;
use quorate_protocol::messages::describe_configs::DescribeConfigsResource;
use quorate_protocol::messages::{CallManagerRequest, CallManagerResponse, DescribeConfigsRequest};
use quorate_types::{ErrorCode, NodeId, Rng, TopicId};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::cluster::{CLUSTER_ID, *};

const NOTES: Table<String, String> = Table::new("notes");
const NUMBERS: Table<usize, usize> = Table::new("numbers");

const HOME: ConfigKey = ConfigKey::new("index.home", ConfigType::Int)
    .with_default("2")
    .with_validator(Validator::AtLeast(1));
const LANGUAGES: ConfigKey = ConfigKey::new("index.languages", ConfigType::List);

const SECOND: Duration = Duration::from_secs(1);

type Body = Box<dyn Fn(&mut Tx<'_>, &str) -> Result<String, ApiError> + Send + Sync>;

/// Runs a closure for each request. A tick is the request "tick".
struct Script {
    body: Body,
    tick_interval: Duration,
}

impl Manager for Script {
    type Request = String;
    type Response = String;

    fn handle(&self, tx: &mut Tx<'_>, request: String) -> Result<String, ApiError> {
        (self.body)(tx, &request)
    }

    fn tick(&self, tx: &mut Tx<'_>) -> Result<(), ApiError> {
        (self.body)(tx, "tick").map(drop)
    }

    fn tick_interval(&self) -> Duration {
        self.tick_interval
    }
}

fn script(
    body: impl Fn(&mut Tx<'_>, &str) -> Result<String, ApiError> + Send + Sync + 'static,
) -> Script {
    Script { body: Box::new(body), tick_interval: SECOND / 10 }
}

fn harness(
    body: impl Fn(&mut Tx<'_>, &str) -> Result<String, ApiError> + Send + Sync + 'static,
) -> ManagerHarness<Script> {
    let plugins = Plugins::default()
        .with_placer(PlacerByName)
        .with_manager(script(body))
        .with_topic_config(HOME);
    ManagerHarness::with_config(ControllerConfig::new(plugins), 3)
}

fn call(cluster: &mut ManagerHarness<Script>, request: &str) -> Result<String, ApiError> {
    cluster.call(&request.to_owned())
}

/// Creates a topic with a note.
fn create(tx: &mut Tx<'_>, name: &str) -> Result<String, ApiError> {
    let topic = tx.create_topic(&TopicSpec::new(name, 2, 3))?;
    tx.put_for_topic(NOTES, topic, name, &"new".to_owned())?;
    Ok(String::new())
}

fn replicas(cluster: &ManagerHarness<Script>, topic: &str) -> Vec<Vec<i32>> {
    let partitions = cluster.image().topics().by_name(topic).unwrap().partitions();
    partitions.map(|(_, it)| it.replicas.iter().map(|id| id.0).collect()).collect()
}

/// Puts each partition on the broker that a closure chooses. Makes the mistake that the name of a
/// topic asks for, and places the topics `default`, `own` and `t` on their home.
struct PlacerByName;

impl ReplicaPlacer for PlacerByName {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        let broker = match topic.name() {
            "panics" => panic!("a bug in the placer"),
            "misplaced" => 9,
            "default" | "own" | "t" => home(topic),
            _ => return StripedPlacer.place(rng, topic, spec, brokers),
        };
        Ok(vec![vec![NodeId(broker)]; spec.partitions as usize])
    }
}

fn home(topic: &dyn TopicDescriber) -> i32 {
    topic.config(HOME.name).unwrap().parse().unwrap()
}

#[test]
fn a_request_sees_its_own_changes_and_entries_go_with_their_topic() {
    let mut cluster = harness(|tx, request| {
        if request == "delete" {
            tx.delete_topic(tx.image().topics().by_name("books").unwrap().id())?;
        } else {
            create(tx, "books")?;
            tx.put(NOTES, "other", &"stays".to_owned())?;
        }
        let has_topic = tx.image().topics().by_name("books").is_some();
        Ok(format!("{has_topic} {:?}", tx.get(NOTES, "books")?))
    });

    assert_eq!(call(&mut cluster, "create").unwrap(), r#"true Some("new")"#);
    assert_eq!(NOTES.iter(cluster.image()).count(), 2);
    assert_eq!(call(&mut cluster, "delete").unwrap(), "false None");
    let left: Vec<_> = NOTES.iter(cluster.image()).map(|entry| entry.unwrap().0).collect();
    assert_eq!(left, ["other"]);
}

#[test]
fn every_mistake_costs_one_request_and_changes_nothing() {
    let mut cluster = harness(|tx, request| {
        create(tx, request)?;
        let text = "x".repeat(MAX_PAYLOAD_BYTES - 2);
        match request {
            "error" => return Err(ErrorCode::InvalidRecord.into()),
            "no-code" => return Err(ErrorCode::None.into()),
            "panic" => panic!("a bug in the manager"),
            "placer" => drop(tx.create_topic(&TopicSpec::new("panics", 1, 1))),
            "placement" => drop(tx.create_topic(&TopicSpec::new("misplaced", 1, 1))?),
            "owner" => tx.put_for_topic(NOTES, TopicId(fixed_uuid(1, 1)), "a", &String::new())?,
            "entry" => tx.put(NOTES, "a", &text.repeat(2))?,
            "response" => return Ok(text + "x"),
            // The manager ignores these errors.
            "records" => (0..=tx.remaining_records()).for_each(|n| drop(tx.put(NUMBERS, &n, &n))),
            "bytes" => (0..4).for_each(|n| drop(tx.put(NOTES, &n.to_string(), &text))),
            _ => {}
        }
        Ok(String::new())
    });

    for (request, code, logged_count) in [
        ("error", ErrorCode::InvalidRecord, 0),
        ("no-code", ErrorCode::PolicyViolation, 0),
        ("placement", ErrorCode::UnknownServerError, 0),
        ("owner", ErrorCode::UnknownTopicId, 0),
        ("entry", ErrorCode::InvalidRequest, 0),
        ("response", ErrorCode::MessageTooLarge, 0),
        ("records", ErrorCode::PolicyViolation, 0),
        ("bytes", ErrorCode::PolicyViolation, 0),
        ("__cluster_metadata", ErrorCode::InvalidRequest, 0),
        ("panic", ErrorCode::UnknownServerError, 1),
        ("placer", ErrorCode::UnknownServerError, 2),
    ] {
        let image = cluster.image().clone();
        let end = cluster.log_end();
        assert_eq!(call(&mut cluster, request).unwrap_err().code, code, "{request}");
        assert_eq!((cluster.image(), cluster.log_end()), (&image, end), "{request}");
        assert_eq!(cluster.errors().len(), logged_count, "{request}");

        // The next request sees nothing of it either.
        call(&mut cluster, &format!("after-{request}")).unwrap();
        assert_eq!(cluster.image().topics().iter().count(), image.topics().iter().count() + 1);
        assert_eq!(cluster.image().tables().len(), image.tables().len() + 1);
    }
}

#[test]
fn a_request_can_fill_a_batch_of_10_000_records() {
    let mut cluster = harness(|tx, _| {
        (0..tx.remaining_records()).try_for_each(|n| tx.put(NUMBERS, &n, &n))?;
        Ok(String::new())
    });
    let end = cluster.log_end();
    call(&mut cluster, "fill").unwrap();
    assert_eq!(cluster.log_end(), end + 10_000);
}

/// A number whose serde code panics: for 1 when it is decoded, and for 2 when it is encoded.
#[derive(Debug)]
struct Fragile(u8);

impl Serialize for Fragile {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        assert_ne!(self.0, 2, "a bug in the encoder");
        serializer.serialize_u8(self.0)
    }
}

impl<'de> Deserialize<'de> for Fragile {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Fragile, D::Error> {
        let number = u8::deserialize(deserializer)?;
        assert_ne!(number, 1, "a bug in the decoder");
        Ok(Fragile(number))
    }
}

/// Stores a number, and responds with the one before it.
struct Predecessor;

impl Manager for Predecessor {
    type Request = Fragile;
    type Response = Fragile;

    fn handle(&self, tx: &mut Tx<'_>, request: Fragile) -> Result<Fragile, ApiError> {
        tx.put(NUMBERS, &request.0.into(), &0)?;
        Ok(Fragile(request.0 - 1))
    }
}

#[test]
fn a_panic_in_serde_costs_one_request() {
    let mut cluster = ManagerHarness::new(Predecessor, 0);
    for number in [1, 3] {
        assert_eq!(cluster.call(&Fragile(number)).unwrap_err().code, ErrorCode::UnknownServerError);
        assert!(cluster.image().tables().is_empty());
    }
    assert_eq!(cluster.call(&Fragile(5)).unwrap().0, 4);
}

/// A cluster whose second voter has not registered yet.
fn cluster_without_tables(plugins: Plugins) -> TestController {
    let mut cluster = TestController::new();
    cluster.node.log_mut().other_voters = Some(vec![NodeId(101)]);
    cluster.node.fail_over_to(QuorumController::new(CLUSTER_ID, ControllerConfig::new(plugins)));
    cluster
}

fn call_raw(cluster: &mut TestController, payload: impl Into<Bytes>) -> CallManagerResponse {
    cluster.send_request(CallManagerRequest { payload: payload.into(), ..Default::default() })
}

#[test]
fn invalid_requests_do_not_reach_the_manager() {
    let mut cluster = TestController::with_plugins(Plugins::default().with_manager(Predecessor));
    for payload in ["", "\"text\"", &"[".repeat(100_000)] {
        assert_eq!(
            call_raw(&mut cluster, payload.to_owned()).error_code,
            ErrorCode::InvalidRequest
        );
    }
    let large = vec![b' '; MAX_PAYLOAD_BYTES + 1];
    assert_eq!(call_raw(&mut cluster, large).error_code, ErrorCode::MessageTooLarge);
    assert_eq!(call_raw(&mut TestController::new(), "5").error_code, ErrorCode::UnsupportedVersion);
}

#[test]
fn clients_retry_a_request_until_tables_are_enabled() {
    let mut cluster = cluster_without_tables(Plugins::default().with_manager(Predecessor));
    let response = call_raw(&mut cluster, "5");
    assert!(is_transient(response.error_code), "{response:?}");
    assert!(response.error_message.unwrap().contains("not finalized yet"));
}

struct Reverse;

impl RawManager for Reverse {
    fn handle_raw(&self, _: &mut Tx<'_>, request: &Bytes) -> Result<Bytes, ApiError> {
        Ok(request.iter().rev().copied().collect())
    }
}

#[test]
fn a_raw_manager_gets_the_bytes() {
    let mut cluster = TestController::with_plugins(Plugins::default().with_manager(Reverse));
    assert_eq!(call_raw(&mut cluster, vec![0xff, 0]).payload, vec![0, 0xff]);
}

#[derive(Default)]
struct Loads(BTreeMap<String, usize>);

/// A leadership ends although this panics.
#[derive(Default)]
struct PanicsWhenDropped;

impl Drop for PanicsWhenDropped {
    fn drop(&mut self) {
        panic!("a bug in a destructor");
    }
}

#[test]
fn leader_state_writes_nothing_and_ends_with_the_leadership() {
    let mut cluster = harness(|tx, worker| {
        tx.leader_state::<PanicsWhenDropped>();
        let loads = &mut tx.leader_state::<Loads>().0;
        loads.insert(worker.to_owned(), 1);
        Ok(format!("{} after {:?}", loads.len(), tx.now().since(tx.active_since())))
    });

    let end = cluster.log_end();
    for worker in 1..=300 {
        assert_eq!(call(&mut cluster, &worker.to_string()).unwrap(), format!("{worker} after 0ns"));
    }
    cluster.advance_time(SECOND);
    assert_eq!(call(&mut cluster, "1").unwrap(), "301 after 1s", "ticks share the state");
    assert_eq!(cluster.log_end(), end);

    cluster.fail_over();
    assert_eq!(call(&mut cluster, "1").unwrap(), "1 after 0ns");
}

#[test]
fn the_manager_knows_the_principal_and_the_time() {
    let mut cluster = harness(|tx, request| {
        assert_eq!(tx.principal().is_none(), request == "tick");
        Ok(format!("{} {}", tx.principal().map_or("", |it| &it.name), tx.wall_time().0))
    });
    cluster.set_principal("User:alice".parse().unwrap());
    cluster.advance_time(SECOND);
    assert_eq!(call(&mut cluster, "who").unwrap(), "alice 1700000001000");
    assert_eq!(cluster.errors(), []);
}

#[test]
fn the_placer_sees_the_users_configurations() {
    let mut cluster = harness(|tx, _| {
        tx.create_topic(&TopicSpec::new("default", 1, 1))?;
        tx.create_topic(&TopicSpec::new("own", 1, 1).with_config(HOME.name, "3"))?;
        tx.set_topic_config("own", HOME.name, Some("1"))?;
        tx.add_partitions("own", 2)?;
        tx.set_topic_config("own", HOME.name, Some("2"))?;
        tx.add_partitions("own", 3)?;
        tx.reassign("default", 0, &[NodeId(1)])?;

        let invalid = TopicSpec::new("invalid", 1, 1).with_config(HOME.name, "0");
        for refused in [
            tx.create_topic(&invalid).map(drop),
            tx.set_topic_config("own", HOME.name, Some("0")),
            tx.set_topic_config("own", "index.unknown", Some("1")),
        ] {
            assert_eq!(refused.unwrap_err().code, ErrorCode::InvalidConfig);
        }
        Ok(String::new())
    });

    call(&mut cluster, "create").unwrap();
    assert_eq!(replicas(&cluster, "own"), [[3], [1], [2]]);
    assert_eq!(replicas(&cluster, "default"), [[1, 2]], "it moves from 2 to 1");
    assert!(cluster.image().topics().by_name("invalid").is_none());
}

struct NoTopics;

impl CreateTopicPolicy for NoTopics {
    fn check(&self, _: &NewTopic<'_>) -> Result<(), ApiError> {
        Err(ErrorCode::PolicyViolation.into())
    }
}

#[test]
fn the_operators_rules_apply_to_a_manager() {
    let manager = script(|tx, request| match request {
        "delete" => tx.delete_topic(Default::default()).map(|()| String::new()),
        _ => create(tx, request),
    });
    let mut cluster = TestController::with_config(|config| {
        config.delete_topic_enable = false;
        config.plugins =
            Plugins::default().with_manager(manager).with_create_topic_policy(NoTopics);
    });
    cluster.start_brokers(3);
    assert_eq!(call_raw(&mut cluster, r#""a""#).error_code, ErrorCode::PolicyViolation);
    assert_eq!(call_raw(&mut cluster, r#""delete""#).error_code, ErrorCode::TopicDeletionDisabled);
}

struct NoConfigChanges;

impl AlterConfigPolicy for NoConfigChanges {
    fn check(
        &self,
        _: &ConfigResource,
        changes: &BTreeMap<&str, Option<&str>>,
    ) -> Result<(), ApiError> {
        if changes.is_empty() { Ok(()) } else { Err(ErrorCode::PolicyViolation.into()) }
    }
}

#[test]
fn the_policy_for_configurations_and_the_gate_for_shards_apply_to_a_manager() {
    let manager = script(|tx, request| {
        match request {
            "topic" => tx.set_topic_config("orders", "retention.ms", Some("1"))?,
            "broker" => tx.drain_broker(NodeId(1))?,
            _ => _ = tx.create_topic(&TopicSpec::single_owner("shards", 1))?,
        }
        Ok(String::new())
    });
    let plugins =
        Plugins::default().with_manager(manager).with_alter_config_policy(NoConfigChanges);
    let mut cluster = cluster_without_tables(plugins);
    cluster.start_brokers(1);
    cluster.create_assigned_topic("orders", &[&[1]]);

    for request in [r#""topic""#, r#""broker""#] {
        assert_eq!(call_raw(&mut cluster, request).error_code, ErrorCode::PolicyViolation);
    }
    let refusal = call_raw(&mut cluster, r#""shards""#);
    assert!(is_transient(refusal.error_code), "{refusal:?}");
}

#[test]
fn a_manager_cannot_delete_a_protected_topic() {
    let manager = script(|tx, topic| {
        tx.delete_topic(tx.image().topics().by_name(topic).unwrap().id()).map(|()| String::new())
    });
    let protected = quorate_controller::ProtectedTopics::new("orders", |name| name == "orders");
    let mut cluster = TestController::with_config(|config| {
        config.protected_topics = Some(protected);
        config.plugins = Plugins::default().with_manager(manager);
    });
    cluster.start_brokers(1);

    cluster.create_assigned_topic("orders", &[&[1]]);
    cluster.create_assigned_topic("scratch", &[&[1]]);

    assert_eq!(call_raw(&mut cluster, r#""orders""#).error_code, ErrorCode::PolicyViolation);
    assert_eq!(call_raw(&mut cluster, r#""scratch""#).error_code, ErrorCode::None);
    let topics = cluster.image().topics();
    assert!(topics.by_name("orders").is_some() && topics.by_name("scratch").is_none());
}

#[test]
fn a_tick_that_reconciles_writes_each_change_once() {
    let mut cluster = harness(|tx, request| {
        if request != "tick" {
            return create(tx, request);
        }
        tx.add_partitions("books", 5)?;
        tx.set_topic_config("books", "min.insync.replicas", Some("2"))?;
        tx.put(NOTES, "books", &"grown".to_owned())?;
        tx.remove(NOTES, "missing")?;
        Ok(String::new())
    });
    call(&mut cluster, "books").unwrap();

    // Three partitions, the configuration, the ELR, and the entry.
    let end = cluster.log_end();
    cluster.advance_time(10 * SECOND);
    assert_eq!(cluster.log_end(), end + 6);
    assert_eq!(cluster.errors(), []);
}

#[test]
fn a_failing_tick_writes_nothing_backs_off_and_does_not_stop_fencing() {
    for mistake in ["error", "panic", "excess"] {
        let failures_left = Arc::new(AtomicUsize::new(6));
        let runs = Arc::new(AtomicUsize::new(0));
        let left = failures_left.clone();
        let counted = runs.clone();
        let manager = script(move |tx, _| {
            counted.fetch_add(1, Ordering::Relaxed);
            if left.load(Ordering::Relaxed) == 0 {
                return Ok(String::new());
            }

            left.fetch_sub(1, Ordering::Relaxed);
            tx.create_topic(&TopicSpec::new("a", 1, 1))?;
            match mistake {
                "error" => Err(ErrorCode::InvalidRecord.into()),
                "panic" => panic!("a bug in the tick"),
                _ => tx.add_partitions("a", 21).map(|()| String::new()),
            }
        });
        let mut limits = quorate_engine::EngineConfig::default();
        limits.max_batch_records = 20;
        let mut cluster = TestController::with_engine_limits(limits, |config| {
            config.plugins = Plugins::default().with_manager(manager);
        });
        cluster.start_brokers(1);

        // The ticks are at 0.1, 1.1, 3.1, 7.1, 15.1, 31.1 and 61.1 s.
        cluster.node.advance_time(61 * SECOND);
        assert_eq!(
            (runs.load(Ordering::Relaxed), cluster.node.errors().len()),
            (6, 6),
            "{mistake}"
        );
        assert!(cluster.image().topics().by_name("a").is_none(), "{mistake}");
        assert!(cluster.is_fenced(1) && cluster.node.log().is_leader(), "{mistake}");

        // A success restores the interval and the first delay.
        cluster.node.advance_time(SECOND);
        assert_eq!(runs.load(Ordering::Relaxed), 16, "{mistake}");
        failures_left.store(1, Ordering::Relaxed);
        cluster.node.advance_time(2 * SECOND);
        assert_eq!(runs.load(Ordering::Relaxed), 27, "{mistake}");
    }
}

#[test]
fn an_updated_entry_is_still_deleted_with_its_topic() {
    let mut cluster = harness(|tx, request| {
        match request {
            "create" => return create(tx, "a"),
            "update" => tx.put(NOTES, "a", &"updated".to_owned())?,
            "delete" => tx.delete_topic(tx.image().topics().by_name("a").unwrap().id())?,
            _ => {}
        }
        Ok(String::new())
    });

    for (request, note) in [("create", Some("new")), ("update", Some("updated")), ("delete", None)]
    {
        call(&mut cluster, request).unwrap();
        assert_eq!(NOTES.get(cluster.image(), "a").unwrap().as_deref(), note);
    }
}

#[test]
fn a_tick_without_a_pause_leaves_time_for_requests() {
    let count_ticks = script(|tx, request| {
        let ticks = tx.leader_state::<usize>();
        *ticks += usize::from(request == "tick");
        Ok(ticks.to_string())
    });
    let mut cluster =
        ManagerHarness::new(Script { tick_interval: Duration::ZERO, ..count_ticks }, 0);
    cluster.advance_time(SECOND);
    assert_eq!(call(&mut cluster, "count").unwrap(), "100");
}

#[test]
#[should_panic(expected = "the retry of a request has written")]
fn the_harness_finds_a_request_that_is_not_idempotent() {
    let mut cluster = harness(|tx, request| {
        let count = tx.get(NUMBERS, &0)?.unwrap_or(0);
        tx.put(NUMBERS, &0, &if request == "set" { 1 } else { count + 1 })?;
        Ok(String::new())
    });
    assert!(cluster.call_with_retry(&"set".to_owned()).is_ok());
    let _ = cluster.call_with_retry(&"add".to_owned());
}

/// The value, the source and the type of a configuration of topic `t`; `None` if it is not listed.
fn describe(
    cluster: &TestController,
    keys: &TopicConfigKeys,
    name: &str,
) -> Option<(String, i8, i8)> {
    let resource = DescribeConfigsResource {
        resource_type: 2,
        resource_name: "t".into(),
        ..Default::default()
    };
    let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
    let context = DescribeConfigsContext {
        is_broker: false,
        image: cluster.image(),
        node_id: NodeId(1),
        static_configs: &BTreeMap::new(),
        described_settings: &[],
        topic_config_keys: keys,
        loggers: None,
        authorizer: ClientAuthorizer::allow_all(),
    };
    let configs = describe_configs(&context, &request).results.remove(0).configs;
    let config = configs.into_iter().find(|config| config.name == name)?;
    Some((config.value.unwrap_or_default(), config.config_source, config.config_type))
}

#[test]
fn kafkas_requests_handle_the_users_configurations() {
    let plugins = Plugins::default().with_topic_config(HOME).with_topic_config(LANGUAGES);
    let keys = plugins.topic_config_keys().clone();
    let mut cluster = TestController::with_plugins(plugins.with_placer(PlacerByName));
    cluster.start_brokers(3);

    let configs = vec![topic_config(LANGUAGES.name, Some("en"))];
    let created = cluster.create_topic(CreatableTopic { configs, ..placed_topic("t", 1, 1) });
    let listed = created.configs.unwrap().into_iter().find(|it| it.name == HOME.name);
    assert_eq!(listed.unwrap().value.as_deref(), Some("2"));
    assert_eq!(cluster.partition("t", 0).leader, Some(NodeId(2)));
    assert_eq!(describe(&cluster, &keys, HOME.name), Some(("2".to_owned(), 5, 3)));

    let set = 0;
    let append = 2;
    let mut alter = |change| cluster.alter_configs((2, "t"), &[change]);
    assert_eq!(alter((set, HOME.name, Some("0"))), ErrorCode::InvalidConfig);
    assert_eq!(alter((set, HOME.name, Some(" 3"))), ErrorCode::None);
    assert_eq!(alter((append, LANGUAGES.name, Some("fr"))), ErrorCode::None);
    assert_eq!(describe(&cluster, &keys, HOME.name), Some(("3".to_owned(), 1, 3)));
    assert_eq!(describe(&cluster, &keys, LANGUAGES.name), Some(("en,fr".to_owned(), 1, 7)));

    // A node without the key omits it, as Kafka 4.4 does.
    let hidden = describe(&cluster, &TopicConfigKeys::default(), HOME.name);
    assert_eq!(hidden, None);
}

#[test]
fn invalid_keys_are_refused_when_they_are_added() {
    for key in [
        HOME,
        ConfigKey::new("retention.ms", ConfigType::Long),
        ConfigKey::new("index.password", ConfigType::Password),
        ConfigKey::new("index.size", ConfigType::Int).with_default("large"),
    ] {
        let add = || Plugins::default().with_topic_config(HOME).with_topic_config(key);
        assert!(quorate_types::catch_panic(add).is_err(), "{}", key.name);
    }
}

#[test]
fn the_placer_sees_the_labels_and_racks_of_the_brokers_in_a_harness() {
    struct FastTopics;

    impl Manager for FastTopics {
        type Request = String;
        type Response = ();

        fn handle(&self, tx: &mut Tx<'_>, name: String) -> Result<(), ApiError> {
            let topic =
                TopicSpec::new(name, 6, 2).with_config(LabelPlacer::POOL_CONFIG, "disk=ssd");
            tx.create_topic(&topic).map(drop)
        }
    }

    let mut harness = ManagerHarness::new(FastTopics, 0);
    for (id, rack, disk) in [(1, "a", "ssd"), (2, "a", "ssd"), (3, "b", "ssd"), (4, "b", "hdd")] {
        harness.add_broker(NodeId(id), Some(rack), &[("disk", disk)]);
    }
    harness.call(&"books".to_owned()).unwrap();

    let replicas = |id| harness.image().topics().broker_counts(NodeId(id)).replicas;
    assert_eq!([3, 4].map(replicas), [6, 0]);
}

#[test]
fn invalid_changes_are_refused_with_their_documented_errors() {
    let mut cluster = harness(|tx, _| {
        create(tx, "books")?;
        let reserved = Table::<usize, usize>::new(quorate_metadata::shards::RESERVED_TABLE_PREFIX);
        for (result, code) in [
            (tx.put(reserved, &1, &1), ErrorCode::InvalidRequest),
            (tx.move_shard("books", 0, NodeId(1)), ErrorCode::InvalidRequest),
            (tx.label_broker(NodeId(1), "a=b,c", Some("d")), ErrorCode::InvalidConfig),
            (tx.label_broker(NodeId(1), "a", Some("b,c=d")), ErrorCode::InvalidConfig),
            (tx.restore_broker(NodeId(9)), ErrorCode::BrokerIdNotRegistered),
        ] {
            assert_eq!(result.map_err(|error| error.code), Err(code));
        }
        Ok(String::new())
    });
    call(&mut cluster, "").unwrap();
}
