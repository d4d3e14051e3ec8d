//! Log levels of the controller's process.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use quorate_controller::{LogLevel, Loggers};
use quorate_types::ErrorCode;

use crate::cluster::TestController;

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
