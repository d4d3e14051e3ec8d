//! The report of a run, as text and as JSON.

use std::fmt;
use std::time::Duration;

use quorate_types::Offset;
use serde::{Serialize, Serializer};

use super::RunOptions;
use crate::event_counts::EventCounts;
use crate::violation::InvariantViolation;

/// The result of a run. `S` has the statistics of its workload.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct RunReport<S> {
    /// The seed.
    pub seed: u64,
    /// The options.
    pub options: RunOptions,
    /// The violated invariant, if any.
    pub violation: Option<InvariantViolation>,
    /// The hash of the history.
    pub history_hash: u64,
    /// The virtual time that passed.
    pub time: Duration,
    /// The end of the committed log.
    pub committed_end: Offset,
    /// The number of epochs that had a leader.
    pub epochs: usize,
    /// What happened to the nodes, counted.
    pub counts: EventCounts,
    /// How often forged requests were sent.
    pub forged_requests: u64,
    /// The number of operator errors.
    pub operator_errors: u64,
    /// What the workload has done.
    pub stats: S,
    /// The trace, if it was kept.
    pub lines: Vec<String>,
}

/// A [`RunReport`] in JSON.
#[derive(Serialize)]
struct RunJson<'a, S> {
    seed: u64,
    ok: bool,
    invariant: Option<&'static str>,
    violation: Option<&'a str>,
    replay: Option<String>,
    history: String,
    virtual_ms: u64,
    committed: i64,
    epochs: usize,
    events: u64,
    crashes: u64,
    disk_failures: u64,
    shutdowns: u64,
    network_partitions: u64,
    resets: u64,
    snapshots: u64,
    fetched_snapshots: u64,
    slow_disks: u64,
    clock_jumps: u64,
    diverged_logs: u64,
    crash_fencings: u64,
    wrong_crash_fencings: u64,
    forged: u64,
    operator_errors: u64,
    #[serde(flatten)]
    stats: &'a S,
}

impl<S> RunReport<S> {
    /// The command line arguments that make the same program replay this run and print its trace.
    pub fn replay_arguments(&self) -> String {
        let options = &self.options;
        let arguments = [
            Some(format!("--seed {} --steps {}", self.seed, options.steps)),
            options.has_operator_errors.then(|| "--operator-errors".to_owned()),
            options.has_unsafe_settings.then(|| "--unsafe-settings".to_owned()),
            options.has_repair.then(|| "--repair".to_owned()),
            options.has_states.then(|| "--states".to_owned()),
            options.has_liveness_phase.then(|| "--liveness".to_owned()),
            options.has_common_cause_phase.then(|| "--common-cause".to_owned()),
            options.has_slowness_phase.then(|| "--slowness".to_owned()),
            options.broker_count.map(|count| format!("--brokers {count}")),
            options.interruption.map(|interruption| format!("--interrupt {interruption}")),
            Some("--trace".to_owned()),
        ];
        arguments.into_iter().flatten().collect::<Vec<_>>().join(" ")
    }
}

impl<S: Serialize> RunReport<S> {
    /// The report as a JSON object.
    pub fn json(&self) -> String {
        let counts = self.counts;
        let violation = self.violation.as_ref();
        let report = RunJson {
            seed: self.seed,
            ok: violation.is_none(),
            invariant: violation.map(|violation| violation.invariant),
            violation: violation.map(|violation| violation.detail.as_str()),
            replay: violation.map(|_| self.replay_arguments()),
            history: format!("{:016x}", self.history_hash),
            virtual_ms: self.time.as_millis() as u64,
            committed: self.committed_end.0,
            epochs: self.epochs,
            events: counts.events,
            crashes: counts.crashes,
            disk_failures: counts.disk_failures,
            shutdowns: counts.shutdowns,
            network_partitions: counts.network_partitions,
            resets: counts.connection_resets,
            snapshots: counts.snapshots,
            fetched_snapshots: counts.fetched_snapshots,
            slow_disks: counts.slow_disks,
            clock_jumps: counts.clock_jumps,
            diverged_logs: counts.diverged_logs,
            crash_fencings: counts.crash_fencings,
            wrong_crash_fencings: counts.wrong_crash_fencings,
            forged: self.forged_requests,
            operator_errors: self.operator_errors,
            stats: &self.stats,
        };
        serde_json::to_string(&report).expect("it contains only numbers and text")
    }
}

impl<S: fmt::Display> fmt::Display for RunReport<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.violation {
            None => write!(f, "seed {}: ok", self.seed)?,
            Some(violation) => write!(f, "seed {}: FAILED {violation}", self.seed)?,
        }

        let RunReport { committed_end, epochs, stats, .. } = self;
        let EventCounts { crashes, network_partitions, .. } = self.counts;
        write!(
            f,
            "; {:.1} s, {committed_end} records, {epochs} epochs, ",
            self.time.as_secs_f64()
        )?;
        write!(f, "{crashes} crashes, {network_partitions} network partitions, {stats}")
    }
}

/// Writes a duration as whole milliseconds.
pub(super) fn serialize_ms<S: Serializer>(
    time: &Option<Duration>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    time.map(|time| time.as_millis() as u64).serialize(serializer)
}
