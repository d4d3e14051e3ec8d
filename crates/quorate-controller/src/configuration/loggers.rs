//! The loggers of the controller's process and their levels (KIP-412). Clients change them at the
//! node itself. Levels are not replicated, and a restart resets them.

use std::collections::BTreeMap;
use std::fmt;

use quorate_metadata::authorizer::ClientAuthorizer;
use quorate_metadata::{AclOperation, ConfigKind};
use quorate_protocol::messages::describe_configs::DescribeConfigsResourceResult;
use quorate_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
};
use quorate_types::{ErrorCode, NodeId};

use super::config_change::null_value_error;
use super::effective_config::ConfigSource;
use crate::acls::required_operations::authorization_error;
use crate::quorum_controller::error_responses::config_resource_response;
use crate::{ApiError, QuorumController};

/// The logger whose level applies to all loggers without their own.
pub const ROOT_LOGGER: &str = "root";

/// The level of a logger, which writes messages of this and of more severe levels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// Errors that end the process.
    Fatal,
    /// Errors.
    Error,
    /// Conditions that an operator should look at.
    Warn,
    /// Normal events.
    Info,
    /// Details that help to find a problem.
    Debug,
    /// Everything.
    Trace,
}

impl LogLevel {
    const LEVEL_NAMES: [(&'static str, LogLevel); 6] = [
        ("DEBUG", LogLevel::Debug),
        ("ERROR", LogLevel::Error),
        ("FATAL", LogLevel::Fatal),
        ("INFO", LogLevel::Info),
        ("TRACE", LogLevel::Trace),
        ("WARN", LogLevel::Warn),
    ];

    /// Parses the name of a level, in upper case.
    pub(crate) fn from_name(name: &str) -> Option<LogLevel> {
        let found = LogLevel::LEVEL_NAMES.iter().find(|(known, _)| *known == name);
        found.map(|(_, level)| *level)
    }
}

impl fmt::Display for LogLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let found = LogLevel::LEVEL_NAMES.iter().find(|(_, level)| level == self);
        f.write_str(found.map_or("", |(name, _)| *name))
    }
}

/// The loggers of a program. The engine's thread calls these methods, so they must not block.
pub trait Loggers: fmt::Debug + Send + Sync {
    /// Every logger, including `root`, with its effective level.
    fn logger_levels(&self) -> BTreeMap<String, LogLevel>;

    /// Sets the level of a logger from [`logger_levels`](Loggers::logger_levels). `None` resets it
    /// to the root logger's level; the root logger itself always has a level.
    fn set_logger_level(&self, logger: &str, level: Option<LogLevel>);
}

/// Handles a request that names only loggers. Any controller can do so, even if it is not active.
/// Returns `None` for other requests.
pub fn alter_broker_loggers(
    controller: &QuorumController,
    request: &IncrementalAlterConfigsRequest,
    authorizer: &ClientAuthorizer<'_>,
) -> Option<IncrementalAlterConfigsResponse> {
    let resources = &request.resources;
    let is_logger = |resource: &AlterConfigsResource| {
        ConfigKind(resource.resource_type) == ConfigKind::BROKER_LOGGER
    };
    if resources.is_empty() || !resources.iter().all(is_logger) {
        return None;
    }

    let responses = resources.iter().map(|resource| {
        let result = alter_log_levels(controller, resource, authorizer, request.validate_only);
        let error = result.err().unwrap_or(ErrorCode::None.into());
        config_resource_response(resource.resource_type, &resource.resource_name, &error)
    });
    Some(IncrementalAlterConfigsResponse { responses: responses.collect(), ..Default::default() })
}

/// Changes the levels of this node's loggers, all of them or none.
pub(super) fn alter_log_levels(
    controller: &QuorumController,
    resource: &AlterConfigsResource,
    authorizer: &ClientAuthorizer<'_>,
    validate_only: bool,
) -> Result<(), ApiError> {
    if !authorizer.allows_cluster(AclOperation::CLUSTER_ACTION) {
        return Err(authorization_error(ErrorCode::ClusterAuthorizationFailed));
    }

    let node = controller.node_id;
    let name = &resource.resource_name;
    match name.parse::<i32>() {
        Ok(id) if id == node.0 => {}
        Ok(id) => {
            let message = format!("Unexpected node id. Expected {node}, but received {id}");
            return Err(invalid_request(message));
        }
        Err(_) => {
            let message = format!("Node id must be an integer, but it is: {name}");
            return Err(invalid_request(message));
        }
    }

    // All changes are parsed before the first is made, so a rejected request changes nothing.
    let loggers = controller.config().loggers.as_deref();
    let levels = loggers.map(Loggers::logger_levels).unwrap_or_default();
    let changes = resource
        .configs
        .iter()
        .map(|change| parse_log_level_change(&levels, change))
        .collect::<Result<Vec<_>, _>>()?;

    if let Some(loggers) = loggers.filter(|_| !validate_only) {
        for (logger, level) in changes {
            loggers.set_logger_level(logger, level);
        }
    }
    Ok(())
}

/// The logger and its new level.
fn parse_log_level_change<'a>(
    levels: &BTreeMap<String, LogLevel>,
    change: &'a AlterableConfig,
) -> Result<(&'a str, Option<LogLevel>), ApiError> {
    let name = change.name.as_str();
    let operation = change.config_operation;
    let reject = |message: String| Err(ApiError::new(ErrorCode::InvalidConfig, message));
    let is_not_allowed = |what: &str| {
        let message = format!("{what} operation is not allowed for the BROKER_LOGGER resource");
        Err(invalid_request(message))
    };

    match operation {
        0 | 2 | 3 if change.value.is_none() => Err(null_value_error(name)),
        0 | 1 if !levels.contains_key(name) => reject(format!("Logger {name} does not exist!")),
        0 => {
            let value = change.value.as_deref().unwrap_or_default();
            let Some(level) = LogLevel::from_name(value) else {
                return reject(format!(
                    "Cannot set the log level of {name} to {value} as it is not a supported log \
                     level. Valid log levels are DEBUG, ERROR, FATAL, INFO, TRACE, WARN"
                ));
            };
            Ok((name, Some(level)))
        }
        1 if name == ROOT_LOGGER => {
            let message = "Removing the log level of the root logger is not allowed";
            Err(invalid_request(message.to_owned()))
        }
        1 => Ok((name, None)),
        2 => is_not_allowed("APPEND"),
        3 => is_not_allowed("SUBTRACT"),
        other => Err(invalid_request(format!(
            "Unknown operation type {other} is not allowed for the BROKER_LOGGER resource"
        ))),
    }
}

fn invalid_request(message: String) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message)
}

/// Describes the loggers of this node.
pub(super) fn describe_log_levels(
    loggers: Option<&dyn Loggers>,
    node: NodeId,
    name: &str,
) -> Result<Vec<DescribeConfigsResourceResult>, ApiError> {
    match name.parse::<i32>() {
        Ok(id) if id == node.0 => {}
        _ if name.is_empty() => {
            return Err(invalid_request("Broker id must not be empty".to_owned()));
        }
        Ok(id) => {
            let message = format!("Unexpected broker id, expected {node} but received {id}");
            return Err(invalid_request(message));
        }
        Err(_) => {
            let message = format!("Broker id must be an integer, but it is: {name}");
            return Err(invalid_request(message));
        }
    }

    let levels = loggers.map(Loggers::logger_levels).unwrap_or_default();
    let described = levels.into_iter().map(|(name, level)| DescribeConfigsResourceResult {
        name,
        value: Some(level.to_string()),
        config_source: ConfigSource::Logger.to_wire(),
        documentation: Some(String::new()),
        ..Default::default()
    });
    Ok(described.collect())
}
