//! Reports of a run as text and as JSON.

use std::fmt;

use serde::Serialize;

use super::run::{RunOptions, RunReport};

/// A [`RunReport`] in JSON.
#[derive(Serialize)]
struct RunJson {
    acknowledged: usize,
    clock_jumps: u64,
    committed: i64,
    crashes: u64,
    disk_failures: u64,
    epochs: usize,
    events: u64,
    fetched_snapshots: u64,
    forged: u64,
    history: String,
    diverged_logs: u64,
    invariant: Option<&'static str>,
    metadata_responses: u64,
    operator_errors: u64,
    network_partitions: u64,
    ok: bool,
    raft_exceeded: bool,
    recovered_ms: Option<u64>,
    replay: Option<String>,
    resets: u64,
    seed: u64,
    shutdowns: u64,
    slow_disks: u64,
    snapshots: u64,
    unknown_outcomes: u64,
    violation: Option<String>,
    virtual_ms: u64,
    voter_changes: u64,
}

impl RunReport {
    /// The command that repeats this run and prints its trace.
    pub fn replay_command(&self, options: RunOptions) -> String {
        let brokers = options.broker_count.map(|brokers| format!(" --brokers {brokers}"));
        let interruption = options.interruption.map(|one| format!(" --interrupt {one}"));
        let operator_errors = if options.has_operator_errors { " --operator-errors" } else { "" };
        let (seed, steps) = (self.seed, options.steps);
        format!(
            "cargo run -p quorate-sim -F cli -- run --seed {seed} --steps {steps}{operator_errors}{}{} --trace",
            brokers.unwrap_or_default(),
            interruption.unwrap_or_default()
        )
    }

    /// The report as a JSON object.
    pub fn json(&self, options: RunOptions) -> String {
        let counts = self.counts;
        let violation = self.violation.as_ref();
        let report = RunJson {
            seed: self.seed,
            ok: violation.is_none(),
            invariant: violation.map(|violation| violation.invariant),
            violation: violation.map(|violation| violation.detail.clone()),
            replay: violation.map(|_| self.replay_command(options)),
            history: format!("{:016x}", self.history_hash),
            virtual_ms: self.time.as_millis() as u64,
            recovered_ms: self.recovered_after.map(|time| time.as_millis() as u64),
            committed: self.committed_end.0,
            epochs: self.epochs,
            acknowledged: self.acknowledged,
            voter_changes: self.requests.voter_changes,
            metadata_responses: self.requests.metadata_responses,
            unknown_outcomes: self.requests.unknown_outcomes,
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
            forged: self.requests.forged,
            operator_errors: self.operator_errors,
            raft_exceeded: self.is_raft_exceeded,
            diverged_logs: counts.diverged_logs,
        };

        serde_json::to_string(&report).expect("it contains only numbers and text")
    }
}

impl fmt::Display for RunReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = self.counts;
        write!(f, "seed {}: ", self.seed)?;
        match &self.violation {
            None => f.write_str("ok")?,
            Some(violation) => write!(f, "FAILED {violation}")?,
        }

        write!(
            f,
            "; {:.1} s, {} records, {} epochs, {} acknowledged, {} unknown, {} crashes, {} network partitions, \
             {} failed disks, {} snapshots, {} fetched",
            self.time.as_secs_f64(),
            self.committed_end,
            self.epochs,
            self.acknowledged,
            self.requests.unknown_outcomes,
            counts.crashes,
            counts.network_partitions,
            counts.disk_failures,
            counts.snapshots,
            counts.fetched_snapshots,
        )?;

        match self.recovered_after {
            Some(time) => write!(f, ", recovered after {:.1} s", time.as_secs_f64()),
            None => Ok(()),
        }
    }
}
