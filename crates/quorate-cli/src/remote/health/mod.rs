//! `quorate health`: says what is wrong with a cluster, or what would be without one of its nodes.

mod cluster;
mod without;

use std::time::Duration;

use clap::Args;
use quorate::kafka_node::health::{
    CERTIFICATE_WARNING_PERIOD, HealthReport, HealthRequest, PartitionExample, Problem, ProblemKind,
};
use quorate::types::NodeId;
use serde::Serialize;

use super::survey::{Controller, ControllerArgs, Survey, describe};
use crate::output;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Say what is wrong with the cluster, or whether a node may be stopped.
///
/// It asks every controller, so it also works without a leader. It reports several leaders, voters that are silent or have
/// lost their directory, disks that hang or are nearly full, lost files, addresses that cannot be reached,
/// fenced brokers, partitions that are offline or below their minimum ISR,
/// and certificates that expire or are rejected. The exit code is 0 only if there is no problem. It needs Describe on
/// the cluster.
#[derive(Debug, Args)]
pub struct Health {
    #[command(flatten)]
    controllers: ControllerArgs,
    /// Check only whether this controller or broker may be stopped: without it, a majority of live voters must
    /// remain, and every partition must keep a leader and its minimum ISR.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(i32).range(0..))]
    without: Option<i32>,
    /// With --without: ignore partitions that need all their replicas, such as those with only one. Writes to them
    /// fail while the node is stopped.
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

/// The result of a check.
#[derive(Default)]
struct Findings {
    problems: Vec<Problem>,
    /// Sentences about what was checked or assumed. They do not affect the exit code.
    notes: Vec<String>,
}

impl Health {
    /// Checks the cluster and prints the result. Returns whether there is no problem.
    pub fn run(&self) -> anyhow::Result<bool> {
        let request = HealthRequest {
            certificate_warning_ms: to_millis(DAY * self.certificate_days.into()),
            without_id: self.without.unwrap_or(-1),
            ignores_non_redundant: self.ignore_non_redundant,
            // The other half is for the check of the partitions.
            max_wait_ms: to_millis(self.controllers.timeout() / 2).try_into().unwrap_or(i32::MAX),
            ..Default::default()
        };

        self.controllers.run(async |config| {
            let survey = self.controllers.survey(config, &request).await;
            let mut findings = match self.without {
                Some(id) => without::check(&survey, &request, NodeId(id)).await,
                None => cluster::check(&survey, &request).await,
            };
            findings.problems.sort_by_key(|problem| !problem.kind.is_critical());

            if self.json {
                output::print_verdict_json(&self.to_json(&survey, &findings));
            } else {
                output::print_report(self.to_text(&findings));
            }
            findings.problems.is_empty()
        })
    }

    fn to_text(&self, findings: &Findings) -> String {
        let mut lines = vec![match (self.without, findings.problems.len()) {
            (Some(id), 0) => format!("Node {id} may be stopped."),
            (Some(id), _) => format!("Node {id} must not be stopped now:"),
            (None, 0) => "No problem was found.".to_owned(),
            (None, 1) => "1 problem:".to_owned(),
            (None, count) => format!("{count} problems:"),
        }];

        for problem in &findings.problems {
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
        lines.extend(findings.notes.iter().cloned());

        let lines: Vec<_> = lines.iter().map(|line| output::escape_invisible(line)).collect();
        lines.join("\n")
    }

    fn to_json<'a>(&self, survey: &'a Survey, findings: &'a Findings) -> HealthJson<'a> {
        HealthJson {
            cluster_id: survey.cluster_id(),
            leader_id: survey.leader().and_then(Controller::id).map(|id| id.0),
            notes: &findings.notes,
            ok: findings.problems.is_empty(),
            problems: findings.problems.iter().map(ProblemJson::from).collect(),
            without: self.without,
        }
    }
}

impl Findings {
    fn add(
        &mut self,
        kind: ProblemKind,
        node: Option<NodeId>,
        summary: String,
        detail: impl ToString,
    ) {
        let detail = Some(detail.to_string());
        self.problems.push(Problem { detail, ..Problem::new(kind, node, summary) });
    }

    /// Lets a controller check brokers and partitions, and adds what it finds. `None` if that has failed, which is a
    /// problem too.
    async fn check_metadata(
        &mut self,
        survey: &Survey,
        request: &HealthRequest,
    ) -> Option<HealthReport> {
        let request = HealthRequest { checks_metadata: true, ..request.clone() };
        let reason = match metadata_source(survey) {
            None if survey.controllers().all(|it| it.report.is_some()) => {
                "no controller that responds has loaded the metadata".to_owned()
            }
            None => "no controller of quorate that has loaded the metadata responds, and Kafka's controllers do \
                     not report them"
                .to_owned(),
            Some(source) => match describe(&source.connection, &request).await {
                Ok((_, Some(report))) if report.metadata_end > 0 => {
                    self.problems.extend(report.metadata.problems.iter().map(Problem::from));
                    self.notes.extend(report.metadata.notes.iter().cloned());
                    return Some(report);
                }
                Ok(_) => format!("{} has not loaded the metadata", source.connection.server()),
                Err(error) => format!("{}: {error}", source.connection.server()),
            },
        };

        self.add(
            ProblemKind::Unknown,
            None,
            "Brokers and partitions were not checked".into(),
            reason,
        );
        None
    }
}

/// The leader, or else the controller of quorate with the newest metadata.
fn metadata_source(survey: &Survey) -> Option<&Controller> {
    let end = |controller: &&Controller| controller.report.as_ref().map_or(0, |it| it.metadata_end);
    let leader = survey.leader().filter(|leader| leader.report.is_some());
    leader.or_else(|| survey.controllers().filter(|it| end(it) > 0).max_by_key(end))
}

fn to_millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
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
    topic: &'a str,
}

impl<'a> From<&'a Problem> for ProblemJson<'a> {
    fn from(problem: &'a Problem) -> ProblemJson<'a> {
        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
        let partition = |it: &'a PartitionExample| PartitionJson {
            isr: ids(&it.isr),
            leader: it.leader.map(|id| id.0),
            min_isr: it.min_isr,
            partition: it.index,
            replicas: ids(&it.replicas),
            topic: &it.topic,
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
