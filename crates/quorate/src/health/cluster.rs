//! What is wrong now.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use quorate_kafka_node::health::{
    HealthRequest, Problem, ProblemKind, UNAUTHORIZED_HINT, add_controller_problems,
    attribute_to_slow_controllers, quorum_problems,
};
use quorate_types::NodeId;

use super::ClusterHealth;
use super::survey::{Survey, SurveyError, SurveyedController};

pub(super) async fn check(survey: &Survey, request: &HealthRequest) -> ClusterHealth {
    let mut health = ClusterHealth::default();
    health.check_quorum(survey);
    health.check_addresses(survey);
    if survey.controllers().next().is_none() {
        return health;
    }
    health.check_controllers(survey);
    health.check_own_problems(survey);

    // Everything else would describe only one of the quorums.
    if health.problems.iter().any(|problem| problem.kind == ProblemKind::SplitBrain) {
        return health;
    }
    if survey.leader().is_some() {
        health.check_observers(survey);
    }

    // A removed controller stays registered, and a bootstrap server may be a name that only the
    // controllers resolve.
    let unchecked: Vec<&str> = survey.other_failures().map(String::as_str).collect();
    if !unchecked.is_empty() {
        health.notes.push(format!(
            "These known addresses do not belong to voters, and gave no report: {}. To treat that as a problem, \
             pass the address as a bootstrap controller.",
            unchecked.join(", ")
        ));
    }
    if survey.voters().len() == 2 {
        let note = "With two voters no failure is tolerated: a majority needs both.";
        health.notes.push(note.into());
    }

    let Some(report) = health.check_metadata(survey, request).await else {
        return health;
    };
    let leader = survey.leader().and_then(SurveyedController::id);
    let voters = survey.voters().into_keys().collect();
    attribute_to_slow_controllers(&mut health.problems, leader, &voters);

    let id = report.node_id;
    let metadata = &report.metadata;
    let counts =
        format!("brokers: {}, partitions: {}", metadata.broker_count, metadata.partition_count);
    health.notes.push(match leader {
        Some(leader) => format!("Leader: {leader}, voters: {}, {counts}.", voters.len()),
        None => format!(
            "Brokers and partitions are as controller {id} last knew them; they may have changed ({counts})."
        ),
    });
    health
}

impl ClusterHealth {
    /// Adds the leader's view of the quorum, or else what the other controllers see.
    pub(super) fn check_quorum(&mut self, survey: &Survey) {
        if let Some(leader) = survey.leader() {
            return self.problems.extend(match &leader.report {
                Some(report) => report.quorum_problems.iter().map(Problem::from).collect(),
                None => quorum_problems(true, &leader.quorum.voter_metrics()),
            });
        }
        if survey.controllers().next().is_none() {
            return self.problems.push(no_controller_problem(survey));
        }

        // This machine may be cut off from a leader that works.
        let has_leader = |controller: &&SurveyedController| {
            controller.report.as_ref().is_some_and(|report| report.has_leader)
        };
        let follower = survey
            .controllers()
            .filter(has_leader)
            .find(|controller| !controller.quorum.is_from_leader());
        if let Some(leader) = follower.and_then(|follower| follower.quorum.leader_id())
            && survey.controllers().all(|controller| controller.id() != Some(leader))
        {
            let summary =
                format!("The voters were not checked, because leader {leader} was not reached");
            return self.problems.push(Problem::new(ProblemKind::Unknown, Some(leader), summary));
        }

        let reports = survey.controllers().filter_map(|controller| controller.report.as_ref());
        let seen = reports.flat_map(|report| &report.quorum_problems).map(Problem::from);
        let mut known = BTreeSet::new();
        let no_leader = quorum_problems(false, &[]).into_iter();
        let all = no_leader
            .map(|problem| Problem { detail: recovery_advice(survey), ..problem })
            .chain(seen);
        self.problems.extend(all.filter(|problem| known.insert((problem.kind, problem.node))));
    }

    /// Adds the voters and the named addresses at which the expected controller does not respond.
    pub(super) fn check_addresses(&mut self, survey: &Survey) {
        let voters = survey.voters();
        for (&id, address) in &voters {
            let Err(error) = survey.voter(id, address.as_ref()) else {
                continue;
            };
            let detail = address.as_ref().map_or(error.to_string(), |at| format!("{at}: {error}"));

            if matches!(error, SurveyError::OtherDirectory { .. }) {
                // That explains its silence.
                self.problems.retain(|problem| {
                    (problem.kind, problem.node) != (ProblemKind::SilentVoter, Some(id))
                });
                let summary = format!("Voter {id} has lost its directory");
                self.add(ProblemKind::NotVoting, Some(id), summary, detail);
            } else {
                let (kind, fact) = describe_failure(&error);
                self.add_fact(kind, "Voter", id, fact, Some(detail));
            }
        }

        let has_response = survey.controllers().next().is_some();
        for (address, error) in survey.named_failures() {
            let is_reported = voters.values().flatten().any(|known| known == address)
                || (!has_response && matches!(error, SurveyError::Denied));
            if !is_reported {
                let (kind, fact) = describe_failure(error);
                let summary = format!("A controller {fact}");
                self.add(kind, None, summary, format!("{address}: {error}"));
            }
        }
    }

    /// Adds a fact about a controller, such as "cannot be reached". If its part in the quorum is a
    /// problem already, that problem gets the fact: one failure is one problem.
    fn add_fact(
        &mut self,
        kind: ProblemKind,
        role: &str,
        id: NodeId,
        fact: &str,
        detail: Option<String>,
    ) {
        use ProblemKind::{LaggingController, NotVoting, SilentVoter};
        let is_same = |known: &&mut Problem| {
            known.node == Some(id)
                && matches!(known.kind, SilentVoter | LaggingController | NotVoting)
        };

        match self.problems.iter_mut().find(is_same) {
            Some(problem) => {
                problem.summary += &format!(", and {fact}");
                problem.detail = detail.or(problem.detail.take());
            }
            None => {
                let problem = Problem::new(kind, Some(id), format!("{role} {id} {fact}"));
                self.problems.push(Problem { detail, ..problem });
            }
        }
    }

    /// Adds the problems of the controllers' storage and links, and their disagreements about the
    /// leader.
    pub(super) fn check_own_problems(&mut self, survey: &Survey) {
        let reports: Vec<_> =
            survey.controllers().filter_map(SurveyedController::leadership_report).collect();
        add_controller_problems(&mut self.problems, &Vec::from_iter(&reports));
    }

    /// Adds the controllers that are not ready, and the problems of their certificates.
    fn check_controllers(&mut self, survey: &Survey) {
        let reports = survey.controllers().filter_map(|controller| controller.report.as_ref());
        let reports: BTreeMap<_, _> = reports
            .map(|report| ((NodeId(report.node_id), report.incarnation_id), report))
            .collect();
        let leader = survey.leader().and_then(SurveyedController::id);

        for (&(id, _), report) in &reports {
            self.problems.extend(report.certificate_problems.iter().map(Problem::from));

            let mut own_problems = report.own_problems.iter().map(Problem::from);
            let (kind, fact) = if own_problems
                .any(|problem| problem.kind.is_critical() || problem.kind == ProblemKind::NotVoting)
            {
                // That is the reason why it is not ready.
                continue;
            } else if report.is_unauthorized {
                (ProblemKind::LaggingController, "reaches no leader")
            } else if report.is_joining && leader.is_some() {
                (ProblemKind::NotVoting, "is joining the voters and does not vote yet")
            } else if report.is_joining {
                (ProblemKind::NotVoting, "cannot join the voters without a leader")
            } else if leader.is_none() || report.is_ready {
                // Without a leader no controller is ready, and that is reported already.
                continue;
            } else if leader == Some(id) {
                (
                    ProblemKind::LaggingController,
                    "leads, but has not loaded the committed metadata yet",
                )
            } else if report.has_leader {
                (ProblemKind::LaggingController, "has not caught up with the leader")
            } else {
                (ProblemKind::LaggingController, "does not hear from the leader")
            };
            let detail = report.is_unauthorized.then(|| UNAUTHORIZED_HINT.to_owned());
            self.add_fact(kind, "Controller", id, fact, detail);
        }

        for (id, address) in survey.voters() {
            if survey
                .voter(id, address.as_ref())
                .is_ok_and(|controller| controller.report.is_none())
            {
                self.notes.push(format!(
                    "Voter {id} is one of Kafka's controllers, so its certificates were not checked."
                ));
            }
        }
    }

    /// Notes the controllers that stay observers. That may be intended, but they do not make the
    /// quorum safer.
    fn check_observers(&mut self, survey: &Survey) {
        let reports = survey.controllers().filter_map(|controller| controller.report.as_ref());
        let observers = reports.filter(|report| {
            !report.is_joining && !report.voters.is_empty() && survey.is_observer(report)
        });
        let ids: BTreeSet<_> = observers.map(|report| NodeId(report.node_id)).collect();

        // A recovery ends like this if its last step has failed. All controllers run, but one disk
        // decides everything.
        let voters = survey.voters();
        if voters.len() == 1 {
            for &id in ids.iter().filter(|id| !voters.contains_key(id)) {
                let summary =
                    format!("The quorum has only one voter, and controller {id} does not vote");
                self.problems.push(Problem::new(ProblemKind::NotVoting, Some(id), summary));
            }
        }

        // One with the id of a voter may only be too new to know that it replaces that voter.
        self.notes.extend(ids.iter().map(|id| match voters.contains_key(id) {
            true => format!(
                "Unless controller {id} replaces the voter with its id by itself, use `quorate quorum remove` and \
                 `quorate quorum add`."
            ),
            false => format!("Controller {id} is only an observer; `quorate quorum add` makes it a voter."),
        }));
    }
}

/// Why no controller has described the quorum.
fn no_controller_problem(survey: &Survey) -> Problem {
    let has_error =
        |fits: fn(&SurveyError) -> bool| survey.named_failures().any(|(_, error)| fits(error));
    let (kind, summary) = if has_error(|error| matches!(error, SurveyError::Denied)) {
        (
            ProblemKind::Unknown,
            "The request was denied: the principal needs Describe on the cluster",
        )
    } else if has_error(|error| matches!(error, SurveyError::Refused(_))) {
        (ProblemKind::Unknown, "No controller accepts the request")
    } else if has_error(|error| matches!(error, SurveyError::Bootstrapping)) {
        (
            ProblemKind::NoLeader,
            "No controller that responds has a cluster yet; if their disks were lost, restore a backup",
        )
    } else {
        (ProblemKind::NoLeader, "No controller responds")
    };
    Problem::new(kind, None, summary)
}

/// The kind of problem for an address without a report, and the predicate of its sentence.
fn describe_failure(error: &SurveyError) -> (ProblemKind, &'static str) {
    match error {
        SurveyError::Denied | SurveyError::Refused(_) => (ProblemKind::Unknown, "was not checked"),
        SurveyError::Bootstrapping => (ProblemKind::NotVoting, "has no cluster yet"),
        _ => (ProblemKind::UnreachableAddress, "cannot be reached"),
    }
}

/// What to do if the voters that still have their directories are no majority.
fn recovery_advice(survey: &Survey) -> Option<String> {
    let voters = survey.voters();
    let results = voters.iter().map(|(id, address)| survey.voter(*id, address.as_ref()));
    let lost =
        results.filter(|result| matches!(result, Err(SurveyError::OtherDirectory { .. }))).count();

    let share = match (lost * 2).cmp(&voters.len()) {
        Ordering::Greater => "a majority",
        Ordering::Equal if lost > 0 => "half",
        _ => return None,
    };
    Some(format!(
        "{share} of the voters has lost its directories, so waiting does not help; recover the quorum with \
         `quorate recover`"
    ))
}
