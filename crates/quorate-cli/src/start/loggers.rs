//! The loggers of this program, and their levels while it runs.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate::loggers::{
    AUDIT, AUTHORIZER, BROKERS, CHANGES, CONNECTIONS, MANAGER, METADATA, QUORUM, REJECTIONS,
    REQUESTS, TOPICS,
};
use quorate_controller::__private::ROOT_LOGGER;
use quorate_controller::{LogLevel, Loggers};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::reload::{Handle, Layer};

const LOGGER_NAMES: [&str; 9] =
    [AUDIT, AUTHORIZER, BROKERS, CONNECTIONS, MANAGER, METADATA, QUORUM, REQUESTS, TOPICS];

/// Whether the lines of a target belong to the audit trail of changes.
pub fn is_audit_target(target: &str) -> bool {
    target == CHANGES
}

/// The levels of the loggers. A change applies from the next message on.
#[derive(Debug)]
pub struct LogLevels<S> {
    /// The levels that are set, including that of the root logger.
    levels: Mutex<BTreeMap<String, LogLevel>>,
    filter: Handle<Targets, S>,
}

impl<S> LogLevels<S> {
    /// Parses `RUST_LOG`, such as `info,quorate.topics=debug`. The returned layer applies the
    /// levels to a subscriber.
    pub fn new(rust_log: &str) -> (LogLevels<S>, Layer<Targets, S>) {
        // An empty value would mean the level ERROR.
        let rust_log = Some(rust_log).filter(|text| !text.is_empty());
        let configured: Targets = rust_log.and_then(|text| text.parse().ok()).unwrap_or_default();
        let mut levels: BTreeMap<String, LogLevel> = configured
            .iter()
            .map(|(target, level)| (target.to_owned(), log_level_from_filter(level)))
            .collect();
        let root = configured.default_level().map_or(LogLevel::Info, log_level_from_filter);
        levels.insert(ROOT_LOGGER.to_owned(), root);
        let (layer, filter) = Layer::new(targets_from_levels(&levels));
        let levels = Mutex::new(levels);
        (LogLevels { levels, filter }, layer)
    }
}

impl<S> Loggers for LogLevels<S>
where
    S: std::fmt::Debug,
{
    fn logger_levels(&self) -> BTreeMap<String, LogLevel> {
        let levels = self.levels.lock();
        let root = levels.get(ROOT_LOGGER).copied().unwrap_or(LogLevel::Info);
        let mut all: BTreeMap<_, _> = LOGGER_NAMES.map(|name| (name.to_owned(), root)).into();
        all.extend(levels.clone());
        all
    }

    fn set_logger_level(&self, logger: &str, level: Option<LogLevel>) {
        let mut levels = self.levels.lock();
        match level {
            Some(level) => levels.insert(logger.to_owned(), level),
            None => levels.remove(logger),
        };
        // This fails only if the subscriber was dropped.
        let _ = self.filter.reload(targets_from_levels(&levels));
    }
}

fn targets_from_levels(levels: &BTreeMap<String, LogLevel>) -> Targets {
    let (root, named): (Vec<_>, Vec<_>) = levels.iter().partition(|(name, _)| *name == ROOT_LOGGER);
    let default =
        root.first().map_or(LevelFilter::INFO, |(_, level)| level_filter_from_log_level(**level));
    let named =
        named.into_iter().map(|(name, level)| (name.as_str(), level_filter_from_log_level(*level)));
    Targets::new()
        .with_default(default)
        .with_targets(named)
        .with_target(CHANGES, LevelFilter::INFO)
        .with_target(REJECTIONS, LevelFilter::INFO)
}

/// FATAL disables a logger, since there are no messages of that level.
fn level_filter_from_log_level(level: LogLevel) -> LevelFilter {
    match level {
        LogLevel::Fatal => LevelFilter::OFF,
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    }
}

fn log_level_from_filter(filter: LevelFilter) -> LogLevel {
    match filter.into_level() {
        None => LogLevel::Fatal,
        Some(tracing::Level::ERROR) => LogLevel::Error,
        Some(tracing::Level::WARN) => LogLevel::Warn,
        Some(tracing::Level::INFO) => LogLevel::Info,
        Some(tracing::Level::DEBUG) => LogLevel::Debug,
        Some(_) => LogLevel::Trace,
    }
}

#[cfg(test)]
mod tests {
    use tracing::{Level, enabled};
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn the_default_level_is_info() {
        for rust_log in ["", "no such level,=", "quorate.topics=debug"] {
            let (levels, _) = LogLevels::<tracing_subscriber::Registry>::new(rust_log);
            assert_eq!(levels.logger_levels()[QUORUM], LogLevel::Info, "{rust_log:?}");
        }
    }

    #[test]
    fn a_changed_level_applies_to_the_next_message() {
        let (levels, filter) = LogLevels::new("warn,quorate.topics=debug");
        let subscriber = tracing_subscriber::registry().with(filter);
        tracing::subscriber::with_default(subscriber, || {
            let are_enabled =
                || (enabled!(target: TOPICS, Level::DEBUG), enabled!(target: QUORUM, Level::INFO));
            assert_eq!(are_enabled(), (true, false));
            levels.set_logger_level(QUORUM, Some(LogLevel::Info));
            levels.set_logger_level(TOPICS, None);
            assert_eq!(are_enabled(), (false, true));
            levels.set_logger_level(ROOT_LOGGER, Some(LogLevel::Debug));
            assert_eq!(are_enabled(), (true, true));
            assert_eq!(levels.logger_levels()[TOPICS], LogLevel::Debug);
            assert_eq!(levels.logger_levels()[QUORUM], LogLevel::Info);
        });
    }
}
