//! The `tracing` targets that the nodes log to, for use in log filters.
//! `docs/operations/monitoring.md` lists the log lines.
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
/// Like [`AUDIT`], but for requests to a user's manager, which can be frequent.
pub const MANAGER: &str = "quorate.manager";
/// Denied requests. Kafka uses the same logger name.
pub const AUTHORIZER: &str = "kafka.authorizer.logger";

/// All other events, such as warnings. In the binary, this target inherits the level of the root
/// logger.
pub const EVENTS: &str = "quorate.events";

/// The target of the audit lines of changes. Keep this target enabled. Whether a request is logged
/// depends on the level of [`AUDIT`] or [`MANAGER`] when the request ends, so a later change of
/// that level cannot suppress the line.
pub const CHANGES: &str = "quorate.audit.changes";

/// Like [`CHANGES`], but for the audit lines of denials and failures. The level of [`AUTHORIZER`]
/// decides whether a denial is logged. Any client can cause these lines, so do not let them
/// displace the lines of changes.
pub const REJECTIONS: &str = "quorate.audit.rejections";
