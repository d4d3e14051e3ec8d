//! Health checks: finds the problems of a cluster, and checks whether a node can be stopped safely.
//!
//! Use these checks in monitoring, or before each step of a rolling restart. The command
//! `quorate health` runs the same checks.
//!
//! ```no_run
//! # async fn run() {
//! use quorate::NodeId;
//! use quorate::health::HealthCheck;
//!
//! let check = HealthCheck::new("a:9093,b:9093,c:9093");
//! for problem in check.cluster().await.problems {
//!     println!("{problem}");
//! }
//! if check.without_node(NodeId(2)).await.is_ok() {
//!     println!("node 2 may be stopped");
//! }
//! # }
//! ```

mod cluster;
pub(crate) mod probe;
pub(crate) mod survey;
mod without;

use std::time::Duration;

pub use quorate_kafka_node::health::{
    CERTIFICATE_WARNING_PERIOD, PartitionExample, PartitionList, Problem, ProblemKind,
};
use quorate_kafka_node::health::{HealthReport, HealthRequest};
use quorate_runtime::ClientSecurity;
use quorate_types::NodeId;

use self::probe::{describe, probe_controllers};
use self::survey::{Survey, SurveyedController};
use crate::client_options::ClientOptions;

/// Checks the health of a cluster. The check queries every controller, so it also works without a
/// leader. If the controllers have an authorizer, the check needs Describe on the cluster.
#[derive(Debug, Clone)]
#[must_use]
pub struct HealthCheck {
    controllers: Vec<String>,
    options: ClientOptions,
    certificate_warning_period: Duration,
    ignores_non_redundant: bool,
}

impl HealthCheck {
    /// A check of the cluster of these controllers: `host:port`, separated by commas. The other
    /// voters are found through them. An address that does not respond is reported as a problem in
    /// the result.
    pub fn new(controllers: &str) -> HealthCheck {
        HealthCheck {
            controllers: controllers.split(',').map(|address| address.trim().to_owned()).collect(),
            options: ClientOptions::default(),
            certificate_warning_period: CERTIFICATE_WARNING_PERIOD,
            ignores_non_redundant: false,
        }
    }

    /// Sets how connections to the controllers are encrypted and authenticated.
    pub fn with_client_security(mut self, security: ClientSecurity) -> HealthCheck {
        self.options.client_security = security;
        self
    }

    /// Checks only the cluster with this id. A controller of another cluster counts as unreachable.
    pub fn with_cluster_id(mut self, cluster_id: &str) -> HealthCheck {
        self.options.cluster_id = Some(cluster_id.to_owned());
        self
    }

    /// Sets how long the active controller may take for its report; 30 seconds by default. A
    /// controller that shows no sign of life within 3 seconds counts as unreachable in any case.
    pub fn with_timeout(mut self, timeout: Duration) -> HealthCheck {
        self.options.timeout = Some(timeout);
        self
    }

    /// Reports a certificate this long before it expires.
    pub fn with_certificate_warning_period(self, period: Duration) -> HealthCheck {
        HealthCheck { certificate_warning_period: period, ..self }
    }

    /// Whether [`without_node`](Self::without_node) ignores partitions that need all their
    /// replicas, such as partitions with a single replica. Writes to these partitions fail while
    /// the node is stopped.
    pub fn with_non_redundant_ignored(self, is_ignored: bool) -> HealthCheck {
        HealthCheck { ignores_non_redundant: is_ignored, ..self }
    }

    /// Finds the current problems of the quorum, the disks, the certificates, the brokers and the
    /// partitions.
    pub async fn cluster(&self) -> ClusterHealth {
        self.run(None).await
    }

    /// Finds the reasons why this controller or broker must not be stopped now. Without the node, a
    /// majority of live voters must remain, and every partition must keep a leader and its minimum
    /// ISR. Each shard needs another live worker that may own it, and that is not ejected.
    pub async fn without_node(&self, node: NodeId) -> ClusterHealth {
        self.run(Some(node)).await
    }

    async fn run(&self, without: Option<NodeId>) -> ClusterHealth {
        let config = self.options.connection_config();
        let request = HealthRequest {
            certificate_warning_ms: to_millis(self.certificate_warning_period),
            without_id: NodeId::to_wire(without),
            ignores_non_redundant: self.ignores_non_redundant,
            // The other half is for the check of the partitions.
            max_wait_ms: to_millis(config.request_timeout / 2).try_into().unwrap_or(i32::MAX),
            ..Default::default()
        };

        let survey = match probe_controllers(self.controllers.clone(), &config, &request).await {
            Ok(survey) => survey,
            Err(error) => {
                let mut health = ClusterHealth::default();
                health.add(ProblemKind::SeveralClusters, None, "Nothing was checked".into(), error);
                return health;
            }
        };
        let mut health = match without {
            Some(node) => without::check(&survey, &request, node).await,
            None => cluster::check(&survey, &request).await,
        };

        let lookups = Vec::from_iter(survey.lookup_problems());
        if !lookups.is_empty() {
            health.notes.push(format!("On the machine of this check, {}.", lookups.join("; ")));
        }

        health.problems.sort_by_key(|problem| !problem.kind.is_critical());
        health.cluster_id = survey.cluster_id().map(str::to_owned);
        health.leader = survey.leader().and_then(SurveyedController::id);
        health
    }
}

/// The result of a [`HealthCheck`].
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct ClusterHealth {
    /// The problems, the critical ones first. A part that could not be checked also counts as a
    /// problem.
    pub problems: Vec<Problem>,
    /// Sentences about what was checked or assumed.
    pub notes: Vec<String>,
    /// The cluster that was checked.
    pub cluster_id: Option<String>,
    /// The leader of the quorum, if it has responded.
    pub leader: Option<NodeId>,
}

impl ClusterHealth {
    /// Whether there is no problem.
    pub fn is_ok(&self) -> bool {
        self.problems.is_empty()
    }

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

    /// Lets a controller check brokers and partitions, and adds what it finds. `None` if that has
    /// failed, which is a problem too.
    async fn check_metadata(
        &mut self,
        survey: &Survey,
        request: &HealthRequest,
    ) -> Option<HealthReport> {
        let request = HealthRequest { checks_metadata: true, ..request.clone() };
        let reason = match metadata_source(survey) {
            None if survey.controllers().all(|controller| controller.report.is_some()) => {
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
fn metadata_source(survey: &Survey) -> Option<&SurveyedController> {
    let end = |controller: &&SurveyedController| {
        controller.report.as_ref().map_or(0, |report| report.metadata_end)
    };
    let leader = survey.leader().filter(|leader| leader.report.is_some());
    leader.or_else(|| survey.controllers().filter(|controller| end(controller) > 0).max_by_key(end))
}

fn to_millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}
