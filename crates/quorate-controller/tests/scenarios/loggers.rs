//! Log levels of the controller's process.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use quorate_controller::__private::{
    DescribeConfigsContext, alter_broker_loggers, describe_configs,
};
use quorate_controller::{ControllerConfig, LogLevel, Loggers, QuorumController};
use quorate_engine::CommandHandler;
use quorate_metadata::authorizer::ClientAuthorizer;
use quorate_protocol::messages::describe_configs::DescribeConfigsResource;
use quorate_protocol::messages::{DescribeConfigsRequest, IncrementalAlterConfigsResponse};
use quorate_types::{ErrorCode, NodeId};

use crate::cluster::TestController;
use crate::configs::{TOPIC, validation_request};

/// A program with two loggers.
#[derive(Debug, Default)]
struct TestLoggers(Mutex<BTreeMap<String, LogLevel>>);

impl Loggers for TestLoggers {
    fn logger_levels(&self) -> BTreeMap<String, LogLevel> {
        let own = self.0.lock().unwrap();
        let root = own.get("root").copied().unwrap_or(LogLevel::Info);
        let level = |name: &str| (name.to_owned(), own.get(name).copied().unwrap_or(root));
        ["a.b", "root"].map(level).into()
    }

    fn set_logger_level(&self, logger: &str, level: Option<LogLevel>) {
        let mut own = self.0.lock().unwrap();
        match level {
            Some(level) => own.insert(logger.to_owned(), level),
            None => own.remove(logger),
        };
    }
}

/// The error codes are those of a stock controller.
#[test]
fn log_levels_are_changed_without_records() {
    let program = Arc::new(TestLoggers::default());
    let loggers = program.clone();
    let mut cluster = TestController::with_config(|config| config.loggers = Some(loggers));
    let node = (8, "3000");
    let end = cluster.node.end();
    let shown = || program.logger_levels().into_values().collect::<Vec<_>>();
    for (changes, expected) in [
        (vec![(0, "a.b", Some("DEBUG"))], ErrorCode::None),
        (vec![(0, "a.b", Some("debug"))], ErrorCode::InvalidConfig),
        (vec![(0, "a.b", Some("OFF"))], ErrorCode::InvalidConfig),
        (vec![(0, "no.such", Some("INFO"))], ErrorCode::InvalidConfig),
        (vec![(0, "a.b", None)], ErrorCode::InvalidRequest),
        (vec![(1, "root", None)], ErrorCode::InvalidRequest),
        (vec![(2, "a.b", Some("INFO"))], ErrorCode::InvalidRequest),
        // All or nothing.
        (vec![(0, "root", Some("WARN")), (0, "no.such", Some("INFO"))], ErrorCode::InvalidConfig),
    ] {
        assert_eq!(cluster.alter_configs(node, &changes), expected, "{changes:?}");
        assert_eq!(shown(), [LogLevel::Debug, LogLevel::Info], "{changes:?}");
    }
    let changes = [(0, "root", Some("WARN")), (1, "a.b", None)];
    assert_eq!(cluster.alter_configs((8, "1"), &changes), ErrorCode::InvalidRequest);
    assert_eq!(cluster.alter_configs(node, &changes), ErrorCode::None);
    assert_eq!(shown(), [LogLevel::Warn, LogLevel::Warn]);
    assert_eq!(cluster.node.end(), end, "nothing is written");
}

#[test]
fn a_standby_changes_log_levels_and_validate_only_changes_none() {
    let program = Arc::new(TestLoggers::default());
    let mut config = ControllerConfig::default();
    config.loggers = Some(program.clone());
    let mut active = TestController::with_config(|own| *own = config.clone());
    let mut standby = QuorumController::new("test", config);
    standby.set_node_id(NodeId(3000));
    let alter =
        |request: &_| alter_broker_loggers(&standby, request, &ClientAuthorizer::allow_all());

    let mut request = validation_request((8, "3000"), "root", "WARN");
    let response: IncrementalAlterConfigsResponse = active.send_request(request.clone());
    assert_eq!(response.responses[0].error_code, ErrorCode::None);
    assert_eq!(alter(&request), Some(response));
    assert_eq!(program.logger_levels()["root"], LogLevel::Info);

    request.validate_only = false;
    alter(&request);
    assert_eq!(program.logger_levels()["root"], LogLevel::Warn);

    // Only the active controller handles other resources.
    request.resources.extend(validation_request((TOPIC, "t"), "retention.ms", "1").resources);
    assert_eq!(alter(&request), None);
    assert_eq!(alter(&Default::default()), None);
}

#[test]
fn a_node_describes_only_its_own_loggers() {
    let context = DescribeConfigsContext {
        is_broker: false,
        image: &Default::default(),
        node_id: NodeId(1),
        static_configs: &BTreeMap::new(),
        described_settings: &[],
        topic_config_keys: &Default::default(),
        loggers: Some(&TestLoggers::default()),
        authorizer: ClientAuthorizer::allow_all(),
    };
    let resources = ["1", "2", ""].map(|name| DescribeConfigsResource {
        resource_type: 8,
        resource_name: name.into(),
        ..Default::default()
    });
    let request = DescribeConfigsRequest { resources: resources.into(), ..Default::default() };

    let results = describe_configs(&context, &request).results;
    assert_eq!(results[0].configs[0].value.as_deref(), Some("INFO"));
    assert!(results[1].error_message.as_ref().unwrap().starts_with("Unexpected broker id"));
    assert_eq!(results[2].error_message.as_deref(), Some("Broker id must not be empty"));
}
