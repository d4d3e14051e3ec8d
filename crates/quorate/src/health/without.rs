//! Whether a node may be stopped.
//!
//! Only facts that are newer than the command count. A voter is live if it responds at its address,
//! and the leader has seen it caught up since the command began. A broker is live if it has sent a
//! heartbeat since; the active controller checks that. So a node that was killed a moment ago does
//! not count, although nothing has timed out yet.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_kafka_node::health::{HealthReport, HealthRequest, Problem, ProblemKind};
use quorate_types::NodeId;
use tokio::time::{Instant, sleep};

use super::ClusterHealth;
use super::probe::describe;
use super::survey::{Survey, SurveyError, SurveyedController};

/// The pause between two requests for the state of the voters.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The leader sees a busy voter catch up within a few round trips, each of which may take a second.
const FETCH_WAIT: Duration = Duration::from_secs(5);

pub(super) async fn check(survey: &Survey, request: &HealthRequest, node: NodeId) -> ClusterHealth {
    let mut health = ClusterHealth::default();
    let Some(leader) = survey.leader() else {
        health.check_quorum(survey);
        health.check_addresses(survey);
        health.check_own_problems(survey);
        return health;
    };

    // One of several quorums cannot tell what the brokers of the others need.
    health.check_own_problems(survey);

    // A controller without voters ends a rolling restart, which would spread its mistake, and so
    // does a voter that has lost its log. Only those controllers may be restarted, because that is
    // how their settings are corrected.
    let lacks_voters = |problem: &Problem| problem.kind == ProblemKind::NotVoting;
    let is_repair =
        health.problems.iter().any(|problem| lacks_voters(problem) && problem.node == Some(node));
    health.problems.retain(|problem| {
        problem.kind == ProblemKind::SplitBrain || (lacks_voters(problem) && !is_repair)
    });
    if !health.problems.is_empty() {
        return health;
    }

    health.check_majority(survey, leader, node, is_repair).await;
    health.check_restart(survey, node);
    let Some(report) = health.check_metadata(survey, request).await else {
        return health;
    };

    let metadata = &report.metadata;
    let is_replica = leader.quorum.replicas().any(|(replica, _)| replica.replica_id == node.0);
    if !is_replica && !metadata.is_broker && !metadata.is_controller {
        let summary = format!("The cluster has no controller or broker with the id {node}");
        let problems = vec![Problem::new(ProblemKind::Unknown, Some(node), summary)];
        return ClusterHealth { problems, ..ClusterHealth::default() };
    }

    // Under a leader of Kafka's, a follower's metadata is all there is. That suffices only for a
    // node without replicas.
    let reason = if leader.report.is_some() {
        let reason =
            "the leader has changed, is starting, or is busy with a large change; try again";
        (!metadata.is_current).then_some(reason)
    } else if report.metadata_end < leader.quorum.partition.high_watermark {
        Some("no controller of quorate has caught up with the leader; try again")
    } else {
        metadata.is_broker.then_some(
            "the leader is one of Kafka's controllers, which does not tell which brokers send heartbeats",
        )
    };
    if let Some(reason) = reason {
        let summary = "The state of the partitions may be out of date".to_owned();
        health.add(ProblemKind::Unknown, None, summary, reason);
    }

    if leader.id() == Some(node) && health.problems.is_empty() {
        health
            .notes
            .push("It is the leader. SIGTERM makes it hand over the leadership first.".into());
    }
    health
}

impl ClusterHealth {
    /// Adds a problem if `node` works only as long as it keeps the certificates that it has in
    /// memory.
    fn check_restart(&mut self, survey: &Survey, node: NodeId) {
        // A controller may have responded at several addresses.
        let mut reports = survey.controllers().filter_map(|controller| controller.report.as_ref());
        let report = reports.find(|report| report.node_id == node.0);

        let problems =
            report.into_iter().flat_map(|report| &report.certificate_problems).map(Problem::from);
        self.problems
            .extend(problems.filter(|problem| problem.kind == ProblemKind::RejectedCertificates));
    }

    /// Adds a problem unless a majority of the voters is live without `node`.
    async fn check_majority(
        &mut self,
        survey: &Survey,
        leader: &SurveyedController,
        node: NodeId,
        is_repair: bool,
    ) {
        let voters = &leader.voters;
        let majority = voters.len() / 2 + 1;

        let mut obstacles = Vec::new();
        let mut candidates = BTreeSet::new();
        for (&id, address) in voters.iter().filter(|(id, _)| **id != node) {
            match survey.voter(id, address.as_ref()) {
                Ok(voter) if voter.report.as_ref().is_some_and(|report| report.is_joining) => {
                    obstacles.push(format!("the addition of voter {id} is not committed"));
                }
                Ok(voter) if voter.report.as_ref().is_some_and(has_failed_storage) => {
                    obstacles.push(format!("the storage of voter {id} does not work"));
                }
                Ok(voter)
                    if voter.report.as_ref().is_some_and(|report| report.voters.is_empty()) =>
                {
                    // It elects nobody, but its fetches keep the present leader working.
                    if is_repair {
                        candidates.insert(id);
                        continue;
                    }
                    obstacles.push(format!(
                        "voter {id} knows no voters, and may lack controller.quorum.voters"
                    ));
                }
                Ok(voter) if voter.report.as_ref().is_some_and(|report| !report.is_ready) => {
                    obstacles.push(format!("voter {id} has not caught up"));
                }
                Ok(_) => drop(candidates.insert(id)),
                Err(SurveyError::OtherDirectory { .. }) => {
                    obstacles.push(format!("voter {id} has lost its directory"));
                }
                Err(error) => obstacles.push(format!("voter {id} cannot be reached ({error})")),
            }
        }

        let live = caught_up_voters(leader, &candidates, majority.min(candidates.len())).await;
        if live.len() >= majority {
            return;
        }
        let lagging = candidates.difference(&live);
        obstacles.extend(lagging.map(|id| format!("the leader has not seen voter {id} catch up")));

        let summary = format!(
            "Without node {node}, {} of {} voters would be live, and a majority needs {majority}",
            live.len(),
            voters.len()
        );
        let detail = (!obstacles.is_empty()).then(|| obstacles.join("; "));
        self.problems
            .push(Problem { detail, ..Problem::new(ProblemKind::NoMajority, None, summary) });
    }
}

fn has_failed_storage(report: &HealthReport) -> bool {
    report
        .own_problems
        .iter()
        .any(|problem| Problem::from(problem).kind == ProblemKind::FailedStorage)
}

/// The candidates that have had the leader's whole log after the survey. Waits a moment for
/// `wanted` of them.
async fn caught_up_voters(
    leader: &SurveyedController,
    candidates: &BTreeSet<NodeId>,
    wanted: usize,
) -> BTreeSet<NodeId> {
    // Both times are from the leader's clock.
    let Some(began_at) = leader.quorum.leader_timestamp() else {
        return BTreeSet::new();
    };

    let deadline = Instant::now() + FETCH_WAIT;
    loop {
        sleep(RETRY_INTERVAL).await;
        let Ok((quorum, _)) = describe(&leader.connection, &HealthRequest::default()).await else {
            return BTreeSet::new();
        };

        // A controller that no longer leads lists no voters.
        let voters = quorum.partition.current_voters.iter();
        let caught_up = voters.filter(|voter| voter.last_caught_up_timestamp > began_at);
        let ids = caught_up.map(|voter| NodeId(voter.replica_id));
        let live: BTreeSet<_> = ids.filter(|id| candidates.contains(id)).collect();
        if live.len() >= wanted || Instant::now() >= deadline {
            return live;
        }
    }
}
