//! The `tracing` targets that a controller logs to, for use in log filters.
//! `docs/operations/logging.md` lists the log lines.
//!
//! Events and audit entries are logged inside the span `controller`, which records the controller's
//! id. Log lines that any client can trigger are rate-limited. To receive the audit trail,
//! subscribe at the level `info`.

/// Elections and the active controller.
pub const QUORUM: &str = "quorate.quorum";
/// Registration, fencing and removal of brokers.
pub const BROKERS: &str = "quorate.brokers";
/// Topics and partition leaders.
pub const TOPICS: &str = "quorate.topics";
/// The metadata that this node has applied.
pub const METADATA: &str = "quorate.metadata";
/// The steps of each request, at the level `debug`. The span `node` has the name of the node.
pub const REQUESTS: &str = "quorate.requests";
/// Connections, authentication, certificates, and invalid requests.
pub const CONNECTIONS: &str = "quorate.connections";
/// Administrative requests, unless they are denied, and the moves of the balancer.
pub const AUDIT: &str = "quorate.audit";
/// The same for the requests to a user's manager, which can be frequent.
pub const MANAGER: &str = "quorate.manager";
/// Denied requests. Kafka's logger for them has this name.
pub const AUTHORIZER: &str = "kafka.authorizer.logger";

/// The other events of a controller, such as warnings, and the events of a broker. In the binary it
/// has the level of the root logger.
pub const EVENTS: &str = "quorate.events";

/// The target of the audit lines of changes. Keep it enabled: [`AUDIT`] or [`MANAGER`] decides when
/// the request ends whether it is logged, so a later change of a level erases no line.
pub const CHANGES: &str = "quorate.audit.changes";

/// The same for the lines of denials and failures; [`AUTHORIZER`] decides for denials. Any client
/// can cause them, so do not let them displace the changes.
pub const REJECTIONS: &str = "quorate.audit.rejections";
