//! `quorate health`: says what is wrong with a cluster, or what would be without one of its nodes.

use std::time::Duration;

use clap::Args;
use quorate::health::{
    CERTIFICATE_WARNING_PERIOD, ClusterHealth, PartitionExample, Problem, ProblemKind,
};
use quorate::types::{NodeId, Uuid};
use serde::Serialize;

use super::block_on;
use super::controller_args::ControllerArgs;
use crate::output;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Report the cluster's problems, or check whether a node can be stopped safely.
///
/// Queries every controller, and so also works without a leader. Reports split brain, voters that
/// are silent or have lost their directory, disks that hang or are nearly full, slow disks and
/// links, lost files, unreachable addresses, fenced brokers, partitions that are offline or below
/// their minimum ISR, shards that are not served, ejected workers, and certificates that expire or
/// are rejected. The exit code is 0 only if there is no problem. With ACLs, the principal needs
/// Describe on the cluster.
#[derive(Debug, Args)]
pub struct Health {
    #[command(flatten)]
    controllers: ControllerArgs,
    /// Only check whether this controller, broker or worker can be stopped. Without the node, a
    /// majority of the voters must be live, every partition must keep a leader and its minimum ISR,
    /// and another worker must be able to take over each of the node's shards.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(i32).range(0..))]
    without: Option<i32>,
    /// With --without: ignore partitions that need all their replicas, such as partitions with one
    /// replica, and all shards. Writes to these partitions, and to shards that no other worker can
    /// take over, fail while the node is stopped.
    #[arg(long, requires = "without")]
    ignore_non_redundant: bool,
    /// Report a certificate this many days before it expires.
    #[arg(
        long,
        value_name = "DAYS",
        default_value_t = CERTIFICATE_WARNING_PERIOD.div_duration_f64(DAY) as u16,
        conflicts_with = "without"
    )]
    certificate_days: u16,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

impl Health {
    /// Checks the cluster and prints the result. Returns whether there is no problem.
    pub fn run(&self) -> anyhow::Result<bool> {
        let check = self
            .controllers
            .health_check()?
            .with_certificate_warning_period(DAY * self.certificate_days.into())
            .with_non_redundant_ignored(self.ignore_non_redundant);
        let mut health = block_on(async {
            match self.without {
                Some(id) => check.without_node(NodeId(id)).await,
                None => check.cluster().await,
            }
        })?;

        let is_offline = |problem: &Problem| problem.kind == ProblemKind::OfflinePartitions;
        if self.without.is_none() && health.problems.iter().any(is_offline) {
            let mut command =
                format!("quorate topics elect {}", self.controllers.to_client().shell_arguments());
            if let Some(id) = health.cluster_id.as_ref().and_then(|id| id.parse::<Uuid>().ok()) {
                command += &format!(" --cluster-id={id}");
            }
            health.notes.push(format!(
                "To compare the logs of offline partitions and elect the best copies, run: {command}"
            ));
        }

        if self.json {
            output::print_verdict_json(&self.to_json(&health));
        } else {
            output::print_report(self.to_text(&health));
        }
        Ok(health.is_ok())
    }

    fn to_text(&self, health: &ClusterHealth) -> String {
        let mut lines = vec![match (self.without, health.problems.len()) {
            (Some(id), 0) => format!("Node {id} may be stopped."),
            (Some(id), _) => format!("Node {id} must not be stopped now:"),
            (None, 0) => "No problem was found.".to_owned(),
            (None, 1) => "1 problem:".to_owned(),
            (None, count) => format!("{count} problems:"),
        }];

        for problem in &health.problems {
            lines.push(format!("- {problem}"));
            let examples = &problem.partitions.examples;
            lines.extend(examples.iter().map(|partition| format!("    {partition}")));
            match problem.partitions.count.saturating_sub(examples.len()) {
                0 => {}
                _ if examples.is_empty() => {
                    lines.push("    (names need Describe on the topics)".into())
                }
                others => lines.push(format!("    and {others} more")),
            }
        }
        lines.extend(health.notes.iter().cloned());

        let lines: Vec<_> = lines.iter().map(|line| output::escape_invisible(line)).collect();
        lines.join("\n")
    }

    fn to_json<'a>(&self, health: &'a ClusterHealth) -> HealthJson<'a> {
        HealthJson {
            cluster_id: health.cluster_id.as_deref(),
            leader_id: health.leader.map(|id| id.0),
            notes: &health.notes,
            ok: health.is_ok(),
            problems: health.problems.iter().map(ProblemJson::from).collect(),
            without: self.without,
        }
    }
}

/// The output of `health --json`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct HealthJson<'a> {
    cluster_id: Option<&'a str>,
    leader_id: Option<i32>,
    notes: &'a [String],
    ok: bool,
    problems: Vec<ProblemJson<'a>>,
    without: Option<i32>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ProblemJson<'a> {
    critical: bool,
    kind: &'static str,
    message: String,
    node_id: Option<i32>,
    partition_count: usize,
    partitions: Vec<PartitionJson<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PartitionJson<'a> {
    isr: Vec<i32>,
    leader: Option<i32>,
    min_isr: usize,
    partition: i32,
    replicas: Vec<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    shard_state: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    offline_reason: Option<&'a str>,
    topic: &'a str,
}

impl<'a> From<&'a Problem> for ProblemJson<'a> {
    fn from(problem: &'a Problem) -> ProblemJson<'a> {
        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
        let partition = |example: &'a PartitionExample| PartitionJson {
            isr: ids(&example.isr),
            leader: example.leader.map(|id| id.0),
            min_isr: example.min_isr,
            partition: example.index,
            replicas: ids(&example.replicas),
            shard_state: example.shard_state.as_deref(),
            offline_reason: example.offline_reason.as_deref(),
            topic: &example.topic,
        };
        ProblemJson {
            critical: problem.kind.is_critical(),
            kind: problem.kind.name(),
            message: problem.to_string(),
            node_id: problem.node.map(|id| id.0),
            partition_count: problem.partitions.count,
            partitions: problem.partitions.examples.iter().map(partition).collect(),
        }
    }
}
