//! Prints how far a plan has got, and what holds it up.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::cluster::ClusterLayout;
use super::plan::{RebalancePlan, join_ids};
use super::report::{cancellation_text, format_bytes, name_partitions};
use super::stall::PendingCopies;
use crate::output;

/// The time between two lines about the progress.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// After this time without progress, a line says so.
pub const STALL_TIME: Duration = Duration::from_secs(20);

/// How much has been copied.
pub struct CopyProgress {
    started_at: Instant,
    last_printed_at: Instant,
    /// The partitions and bytes of complete batches.
    pub completed_partitions: usize,
    completed_bytes: u64,
    total_partitions: usize,
    total_bytes: u64,
    /// The number of copied bytes in the last line, and the time of the last line with a larger
    /// number than before.
    last_copied_bytes: u64,
    last_progress_at: Instant,
    /// Whether the replication is limited.
    is_throttled: bool,
}

/// What the receivers of partitions have.
#[derive(Default)]
pub struct CopyState {
    /// The size of the new replicas.
    pub copied_bytes: u64,
    /// The brokers that moves are waiting for, also moves between their directories.
    pub pending: BTreeMap<i32, PendingCopies>,
    /// A receiver with a failed log directory, which may be the one that a replica was copied to.
    pub broker_with_failed_disk: Option<i32>,
}

impl CopyProgress {
    pub fn new(total_partitions: usize, total_bytes: u64, is_throttled: bool) -> CopyProgress {
        let now = Instant::now();
        CopyProgress {
            started_at: now,
            last_printed_at: now,
            completed_partitions: 0,
            completed_bytes: 0,
            total_partitions,
            total_bytes,
            last_copied_bytes: 0,
            last_progress_at: now,
            is_throttled,
        }
    }

    pub fn complete_batch(&mut self, partitions: usize, bytes: u64) {
        self.completed_partitions += partitions;
        self.completed_bytes = self.completed_bytes.saturating_add(bytes);
    }

    /// Whether it is time for the next line.
    pub fn is_due(&self) -> bool {
        self.last_printed_at.elapsed() >= PROGRESS_INTERVAL
    }

    pub fn print_done(&self) {
        let took = self.started_at.elapsed().as_secs();
        output::print_progress(format_args!(
            "done: {} partitions in {took} s",
            self.total_partitions
        ));
    }

    pub fn print_copy_progress(&mut self, state: &CopyState, complete: usize) {
        self.last_printed_at = Instant::now();
        let copied = self.completed_bytes.saturating_add(state.copied_bytes).min(self.total_bytes);
        let mut line = format!("{complete} of {} partitions", self.total_partitions);
        if self.total_bytes > 0 {
            let [copied, total] = [copied, self.total_bytes].map(format_bytes);
            line += &format!(", {copied} of {total}");
        }

        if copied > self.last_copied_bytes {
            self.last_copied_bytes = copied;
            self.last_progress_at = self.last_printed_at;
        }

        let unchanged = self.last_progress_at.elapsed();
        let brokers = if state.pending.is_empty() {
            String::new()
        } else {
            format!(" on broker {}", join_ids(state.pending.keys()))
        };
        if copied == self.total_bytes {
            line += &format!(", waiting until the replicas{brokers} are in sync");
        } else if unchanged >= STALL_TIME {
            line += &format!(", nothing copied{brokers} for {} s", unchanged.as_secs());
            if let Some(id) = state.broker_with_failed_disk {
                line += &format!(
                    ". Broker {id} has a failed log directory: replace the disk, or {}",
                    advice_to_remove(id)
                );
            } else if self.is_throttled && state.copied_bytes > 0 {
                line += ". The limit may be lower than what producers write to these partitions: stop, and run the \
                         command again with a larger --throttle";
            }
        } else if copied > 0 {
            let remaining = (self.total_bytes - copied) as f64 / copied as f64;
            let seconds = (self.started_at.elapsed().as_secs_f64() * remaining).ceil() as u64;
            line += &match seconds {
                0..120 => format!(", {seconds} s left"),
                _ => format!(", {} min left", seconds.div_ceil(60)),
            };
        }

        output::print_progress(line);
    }
}

/// What to do about a broker that cannot complete its new replicas.
fn advice_to_remove(id: i32) -> String {
    format!(
        "stop this command, and run it again with {id} among --remove-brokers and not among --add-brokers"
    )
}

/// The partitions that have a problem, by its description. There may be thousands, so only one of
/// them is printed.
#[derive(Default)]
pub struct PartitionProblems(BTreeMap<String, Vec<String>>);

impl PartitionProblems {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn add_problem(&mut self, problem: impl Into<String>, partition: String) {
        self.0.entry(problem.into()).or_default().push(partition);
    }

    pub fn print_problems(self) {
        for (problem, partitions) in self.0 {
            output::print_error(format_args!("{}: {problem}", name_partitions(&partitions)));
        }
    }
}

pub fn print_cancellation(cluster: &ClusterLayout, plan: &RebalancePlan, partition: usize) {
    output::print_progress(format_args!(
        "cancelled {}",
        cancellation_text(cluster, plan, partition)
    ));
}

pub fn print_throttle(rate: u64) {
    output::print_progress(format_args!(
        "each broker copies at most {} per second; if this run is interrupted, run the command again to \
         remove the limit",
        format_bytes(rate)
    ));
}

pub fn print_wait_for_earlier_moves() {
    output::print_progress("waiting for reassignments in progress");
}

pub fn print_deleted_topic(name: &str) {
    output::print_error(format_args!("{name} no longer exists"));
}

/// `removable` is a broker that the operator could take out of the plan to end the wait.
pub fn print_failed_poll(error: &anyhow::Error, removable: Option<i32>) {
    let advice = removable.map(|id| format!(". Start the broker, or {}", advice_to_remove(id)));
    let error = output::error_with_causes(error);
    output::print_error(format_args!("still waiting: {error}{}", advice.unwrap_or_default()));
}

pub fn print_idle_broker(id: i32, idle_time: Duration, limit: Duration) {
    output::print_progress(format_args!(
        "broker {id} has copied nothing for {} s; the moves to it are cancelled after {} s",
        idle_time.as_secs(),
        limit.as_secs()
    ));
}
