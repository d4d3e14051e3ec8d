//! The settings of a worker.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_protocol::extensions::{WorkerLabel, WorkerRegistration};

/// The settings of a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkerConfig {
    /// The address at which clients reach the worker, in any format, or empty if there is no
    /// address. Routers receive this text.
    pub address: String,
    /// The worker's labels, which managers can read.
    pub labels: BTreeMap<String, String>,
    /// Whether the worker's grants require a valid lease. On by default.
    pub has_lease: bool,
    /// Whether the worker's id was drawn at random. The controller unregisters such a worker when
    /// the worker is gone.
    pub is_ephemeral: bool,
    /// The maximum number of shards that the controller lets the worker own and prepare at a time.
    /// No limit by default.
    pub max_shards: Option<usize>,
    /// How long `open`, `close` and `discard` may take; 30 seconds by default.
    pub call_timeout: Duration,
    /// How long `prepare` may take; two minutes by default.
    pub prepare_timeout: Duration,
    /// How long the worker may take to leave; 25 seconds by default. After half of this time, the
    /// worker closes its remaining shards without a handover.
    pub leave_timeout: Duration,
    /// The maximum number of concurrent `prepare` calls, and of concurrent other calls; 256 by
    /// default. The two groups have separate limits, so that a shard that nobody serves never waits
    /// for a warm-up. A worker lowers a limit while calls time out, and raises it again when calls
    /// succeed.
    pub max_concurrent_calls: usize,
}

impl Default for WorkerConfig {
    fn default() -> WorkerConfig {
        WorkerConfig {
            address: String::new(),
            labels: BTreeMap::new(),
            has_lease: true,
            is_ephemeral: false,
            max_shards: None,
            call_timeout: Duration::from_secs(30),
            prepare_timeout: Duration::from_secs(120),
            leave_timeout: Duration::from_secs(25),
            max_concurrent_calls: 256,
        }
    }
}

impl From<&WorkerConfig> for WorkerRegistration {
    fn from(config: &WorkerConfig) -> WorkerRegistration {
        let labels = config.labels.iter().map(|(name, value)| WorkerLabel {
            name: name.clone(),
            value: value.clone(),
            ..Default::default()
        });
        WorkerRegistration {
            has_lease: config.has_lease,
            is_ephemeral: config.is_ephemeral,
            address: config.address.clone(),
            labels: labels.collect(),
            max_shards: config.max_shards.map_or(-1, |max| max.try_into().unwrap_or(i32::MAX)),
            ..Default::default()
        }
    }
}
