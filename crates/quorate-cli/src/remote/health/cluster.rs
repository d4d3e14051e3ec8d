//! What is wrong now.

use std::collections::{BTreeMap, BTreeSet};

use quorate::kafka_node::health::{HealthRequest, Problem, ProblemKind, quorum_problems};
use quorate::types::NodeId;

use super::Findings;
use crate::remote::survey::{Controller, Survey, SurveyError};

pub(super) async fn check(survey: &Survey, request: &HealthRequest) -> Findings {
    let mut findings = Findings::default();
    findings.check_quorum(survey);
    findings.check_addresses(survey);
    if survey.controllers().next().is_none() {
        return findings;
    }
    findings.check_controllers(survey);
    findings.check_observers(survey);

    let Some(report) = findings.check_metadata(survey, request).await else {
        return findings;
    };
    let (id, metadata) = (report.node_id, &report.metadata);
    let counts =
        format!("brokers: {}, partitions: {}", metadata.broker_count, metadata.partition_count);
    findings.notes.push(match survey.leader().and_then(Controller::id) {
        Some(leader) => format!("Leader: {leader}, voters: {}, {counts}.", survey.voters().len()),
        None => format!(
            "Brokers and partitions are as controller {id} last knew them; they may have changed ({counts})."
        ),
    });
    findings
}

impl Findings {
    /// Adds the leader's view of the quorum, or else what the other controllers see.
    pub(super) fn check_quorum(&mut self, survey: &Survey) {
        if let Some(leader) = survey.leader() {
            return self.problems.extend(match &leader.report {
                Some(report) => report.quorum_problems.iter().map(Problem::from).collect(),
                None => quorum_problems(true, &leader.quorum.voter_metrics()),
            });
        }
        if survey.controllers().next().is_none() {
            let summary = "No controller responds";
            return self.problems.push(Problem::new(ProblemKind::Unknown, None, summary));
        }

        // This machine may be cut off from a leader that works.
        let has_leader = |it: &&Controller| it.report.as_ref().is_some_and(|it| it.has_leader);
        let follower =
            survey.controllers().filter(has_leader).find(|it| !it.quorum.is_from_leader());
        if let Some(leader) = follower.and_then(|it| it.quorum.leader_id()) {
            let summary =
                format!("The voters were not checked, because leader {leader} was not reached");
            return self.problems.push(Problem::new(ProblemKind::Unknown, Some(leader), summary));
        }

        let reports = survey.controllers().filter_map(|it| it.report.as_ref());
        let seen = reports.flat_map(|report| &report.quorum_problems).map(Problem::from);
        let mut known = BTreeSet::new();
        let all = quorum_problems(false, &[]).into_iter().chain(seen);
        self.problems.extend(all.filter(|problem| known.insert((problem.kind, problem.node))));
    }

    /// Adds the voters and the named addresses at which the expected controller does not respond.
    pub(super) fn check_addresses(&mut self, survey: &Survey) {
        let kind = ProblemKind::UnreachableAddress;
        let voters = survey.voters();
        for (id, address) in &voters {
            if let Err(error) = survey.voter(*id, address.as_ref()) {
                let detail =
                    address.as_ref().map_or(error.to_string(), |at| format!("{at}: {error}"));
                if matches!(error, SurveyError::OtherDirectory { .. }) {
                    let summary = format!(
                        "Voter {id} has lost its directory, and the controller at its address is only an observer"
                    );
                    self.add(ProblemKind::NotVoting, Some(*id), summary, detail);
                } else {
                    self.add(kind, Some(*id), format!("Voter {id} cannot be reached"), detail);
                }
            }
        }

        for (address, error) in survey.named_failures() {
            if !voters.values().flatten().any(|known| known == address) {
                self.add(
                    kind,
                    None,
                    "An address cannot be reached".into(),
                    format!("{address}: {error}"),
                );
            }
        }
    }

    /// Adds what each controller says about itself.
    fn check_controllers(&mut self, survey: &Survey) {
        let reports = survey.controllers().filter_map(|it| it.report.as_ref());
        let reports: BTreeMap<_, _> = reports.map(|it| (NodeId(it.node_id), it)).collect();
        let leader = survey.leader().and_then(Controller::id);

        for (&id, report) in &reports {
            self.problems.extend(report.certificate_problems.iter().map(Problem::from));

            if report.is_joining {
                let summary =
                    format!("Controller {id} is joining the voters and does not vote yet");
                self.problems.push(Problem::new(ProblemKind::NotVoting, Some(id), summary));
                continue;
            }

            // Without a leader no controller is ready, and that is reported already.
            if leader.is_none() || report.is_ready {
                continue;
            }
            let summary = if leader == Some(id) {
                format!("Leader {id} has not loaded the committed metadata yet")
            } else if report.has_leader {
                format!("Controller {id} has not caught up with the leader")
            } else {
                format!("Controller {id} does not hear from the leader")
            };
            self.problems.push(Problem::new(ProblemKind::LaggingController, Some(id), summary));
        }

        for (id, address) in survey.voters() {
            if survey.voter(id, address.as_ref()).is_ok_and(|it| it.report.is_none()) {
                self.notes.push(format!(
                    "Voter {id} is one of Kafka's controllers, so its certificates were not checked."
                ));
            }
        }
    }

    /// Notes the controllers that stay observers. That may be intended, but they do not make the quorum safer.
    fn check_observers(&mut self, survey: &Survey) {
        let reports = survey.controllers().filter_map(|it| it.report.as_ref());
        let observers = reports.filter(|report| !report.is_joining && survey.is_observer(report));
        let ids: BTreeSet<_> = observers.map(|report| NodeId(report.node_id)).collect();

        // One with the id of a voter may only be too new to know that it replaces that voter.
        let voters = survey.voters();
        self.notes.extend(ids.iter().map(|id| match voters.contains_key(id) {
            true => format!(
                "Unless controller {id} replaces the voter with its id by itself, use `quorate quorum remove` and \
                 `quorate quorum add`."
            ),
            false => format!("Controller {id} is only an observer; `quorate quorum add` makes it a voter."),
        }));
    }
}
