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
/// The steps of each request, at the level `debug`. The span `node` has the name of the node, such
/// as `controller-1`.
///
/// The field `step` names the step. A forwarded request is `forwarded`, `received`, `queued`,
/// `appended`, `fetched`, `committed`, `applied`, `completed`, `published` and `answered`. A
/// command that writes no records, such as a routine heartbeat, goes from `queued` directly to
/// `completed`. There are four other steps:
///
/// - `placed`: the replicas of a new topic are chosen. In a dry run, no `appended` follows.
/// - `decided`: a registration or a heartbeat changes the state of a broker.
/// - `entered`: the broker's lifecycle has reached its next state.
/// - `failed`: the request has ended without a result, for example because it expired in the queue.
///
/// To follow one request, match these fields:
///
/// 1. `correlation_id` leads from the broker to the controller. The client chooses this number, so
///    two clients can use the same number.
/// 2. `command` leads through the active controller, up to the step `appended`.
/// 3. `base` and `end` are the offsets of the command's records, where `end` is exclusive. On every
///    node, the first step with at least that `end` includes the records.
///
/// The steps contain ids, offsets, addresses and topic names. They never contain the body of a
/// request or of a record, so passwords, tokens and configuration values stay out of the log. While
/// the level is off, nothing is formatted.
///
/// An own driver gets all steps except those of the full node: `forwarded`, `received`, `answered`,
/// a controller's `published` and a broker's `failed`. The engine and the loader do not know their
/// node, so enter a span of your own while you drive a node. They log steps only with the Cargo
/// feature `tracing`, which `quorate-controller` enables for the engine, and `quorate-broker` for
/// the loader.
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
