//! The data of the status page, as JSON. Its size does not depend on the number of partitions, and
//! is limited for any number of brokers.

use quorate_controller::BalancerStatus;
use quorate_kafka_node::health::{
    CERTIFICATE_WARNING_PERIOD, PartitionExample, PartitionHealth, PartitionList, Problem,
    ProblemKind, UNAUTHORIZED_HINT, attribute_to_slow_controllers, balancer_notes,
    balancer_problems, broker_problems, certificate_problems, quorum_problems,
    slow_controller_problems, storage_problems, version_notes,
};
use quorate_metadata::{BrokerRegistration, MetadataImage};
use quorate_node::certificates::CertificateStatus;
use quorate_node::metrics::{QuorumMetrics, Readiness, StorageMetrics, VoterMetrics};
use quorate_types::{DiskSpace, NodeId, WallTime};
use serde_json::{Value, json};

use super::changes::LoggedChange;
use super::leader_view::LeaderView;

/// The number of brokers that are listed. Those that are not active come first.
const MAX_BROKERS: usize = 1_000;

/// The number of labels of a broker that are listed.
const MAX_LABELS: usize = 16;

/// The length of a name in characters. Names of topics fit, but a rack can have 32 KB.
const MAX_NAME_CHARS: usize = 270;

/// Everything that the page shows.
pub(super) struct Status<'a> {
    pub(super) node: NodeId,
    pub(super) cluster_id: &'a str,
    pub(super) shows_names: bool,
    pub(super) now: WallTime,
    pub(super) quorum: &'a QuorumMetrics,
    pub(super) storage: &'a StorageMetrics,
    /// `None` on the leader itself.
    pub(super) leader_view: Option<LeaderView>,
    /// Whether the leader has denied the request for its view.
    pub(super) is_view_denied: bool,
    pub(super) certificates: CertificateStatus,
    pub(super) image: &'a MetadataImage,
    pub(super) partitions: &'a PartitionHealth,
    /// `None` on a standby.
    pub(super) balancer: Option<&'a BalancerStatus>,
    pub(super) changes: Vec<LoggedChange>,
}

impl Status<'_> {
    pub(super) fn to_json(&self) -> Value {
        let problems = self.problems();
        let voters: Vec<NodeId> = self.quorum.voters.iter().map(|voter| voter.id).collect();
        let change = |change: &LoggedChange| json!({ "time": change.time.0, "text": change.text(), "isWarning": change.is_warning });

        json!({
            "node": self.node.0,
            "version": env!("CARGO_PKG_VERSION"),
            // Requests of Raft are accepted only with it.
            "clusterId": self.name(self.cluster_id),
            "time": self.now.0,
            "hasNames": self.shows_names,
            "problems": Value::from_iter(problems.iter().map(|problem| self.problem_json(problem))),
            "quorum": self.quorum_json(&problems),
            "brokers": self.brokers_json(),
            "partitions": {
                "count": self.image.topics().partition_count(),
                "topicCount": self.image.topics().len(),
                "offline": self.partitions_json(&self.partitions.offline),
                "belowMinIsr": self.partitions_json(&self.partitions.below_min_isr),
                "underReplicated": self.partitions_json(&self.partitions.under_replicated),
            },
            "shards": self.shards_json(),
            "balancer": self.balancer_notes(),
            "versions": version_notes(self.image, &voters),
            "changes": Value::from_iter(self.changes.iter().map(change)),
        })
    }

    /// Only a leader of quorate knows the balancer's state.
    fn balancer_notes(&self) -> Vec<String> {
        match &self.leader_view {
            Some(view) if !view.balancer_notes.is_empty() => view.balancer_notes.clone(),
            _ => balancer_notes(self.image, self.balancer, self.shows_names),
        }
    }

    /// A name, if the page may show it.
    fn name(&self, name: &str) -> Option<String> {
        self.shows_names.then(|| shorten(name))
    }

    /// The problems that `quorate health` reports too, the critical ones first.
    fn problems(&self) -> Vec<Problem> {
        let mut problems = match &self.leader_view {
            Some(view) => view.problems.clone(),
            None => quorum_problems(true, &self.quorum.voters),
        };

        problems.extend(storage_problems(self.node, self.storage));
        problems.extend(slow_controller_problems(self.node, self.quorum, self.storage));
        if self.quorum.readiness == Readiness::SplitBrain {
            let summary = "Split brain: another quorum with this cluster id has a leader too; `quorate health` names it";
            problems.push(Problem::new(ProblemKind::SplitBrain, Some(self.node), summary));
        }

        // The others may have a leader. Only `quorate health` asks them.
        if self.quorum.leader.is_none() {
            let mut summary = "This controller reaches no leader".to_owned();
            if self.quorum.is_unauthorized {
                summary += &format!(": {UNAUTHORIZED_HINT}");
            }
            problems.push(Problem::new(ProblemKind::NoLeader, Some(self.node), summary));
        }

        problems.extend(broker_problems(self.image));
        problems.extend(self.partitions.problems());
        problems.extend(
            self.balancer
                .into_iter()
                .flat_map(|status| balancer_problems(self.image, status, self.shows_names)),
        );

        let period = CERTIFICATE_WARNING_PERIOD;
        problems.extend(certificate_problems(self.node, &self.certificates, self.now, period));

        let voters = self.quorum.voters.iter().map(|voter| voter.id).collect();
        attribute_to_slow_controllers(&mut problems, self.quorum.leader, &voters);
        problems.sort_by_key(|problem| !problem.kind.is_critical());
        problems
    }

    fn problem_json(&self, problem: &Problem) -> Value {
        let detail = problem.detail.as_deref().and_then(|detail| self.name(detail));
        let text = Problem { detail, ..problem.clone() }.to_string();
        json!({ "kind": problem.kind.name(), "isCritical": problem.kind.is_critical(), "text": text })
    }

    fn quorum_json(&self, problems: &[Problem]) -> Value {
        let voter_json = |voter: &VoterMetrics| {
            let lag = match &self.leader_view {
                Some(view) => view.lags.get(&voter.id).copied(),
                None => voter.lag,
            };
            let has = |kind| {
                problems
                    .iter()
                    .any(|problem| problem.kind == kind && problem.node == Some(voter.id))
            };
            json!({
                "id": voter.id.0,
                "address": voter.address.as_ref().and_then(|address| self.name(&address.to_string())),
                "lag": lag,
                "isSilent": has(ProblemKind::SilentVoter),
                "isLagging": has(ProblemKind::LaggingController),
            })
        };

        let leader = self.quorum.leader;
        json!({
            "leader": leader.map(|leader| leader.0),
            "epoch": self.quorum.epoch.0,
            "highWatermark": self.quorum.high_watermark.map(|offset| offset.0),
            "isReady": self.quorum.readiness.is_ready(),
            "isJoining": self.quorum.readiness == Readiness::Joining,
            "isCatchingUp": self.quorum.readiness == Readiness::CatchingUp,
            "hasLeaderView": leader == Some(self.node) || self.leader_view.is_some(),
            "isViewDenied": self.is_view_denied,
            "voters": Value::from_iter(self.quorum.voters.iter().map(voter_json)),
        })
    }

    fn brokers_json(&self) -> Value {
        let mut brokers: Vec<&BrokerRegistration> = self.image.brokers().collect();
        let is_well = |broker: &BrokerRegistration| {
            broker.is_active() && self.image.worker_ejection(broker.id).is_none()
        };
        brokers.sort_by_key(|broker| (is_well(broker), broker.id));

        let counts = || brokers.iter().map(|broker| self.image.topics().broker_counts(broker.id));
        let scale = |counts: Vec<usize>| json!({ "total": counts.iter().sum::<usize>(), "max": counts.iter().max().unwrap_or(&0) });
        json!({
            "count": brokers.len(),
            "activeCount": brokers.iter().filter(|broker| broker.is_active()).count(),
            "replicas": scale(counts().map(|counts| counts.replicas).collect()),
            "leaders": scale(counts().map(|counts| counts.leaders).collect()),
            "listed": Value::from_iter(brokers.iter().take(MAX_BROKERS).map(|broker| self.broker_json(broker))),
        })
    }

    fn broker_json(&self, broker: &BrokerRegistration) -> Value {
        let state = match (broker.fenced, broker.in_controlled_shutdown) {
            (true, _) => "fenced",
            (false, true) => "shuttingDown",
            (false, false) if self.image.worker_ejection(broker.id).is_some() => "ejected",
            (false, false) => "active",
        };
        let worker = broker.worker.as_deref();
        let address = self.image.display_address(broker.id);

        let labels = self.image.broker_settings(broker.id).labels;
        let labels = (!labels.is_empty()).then(|| {
            let labels = labels.iter().take(MAX_LABELS);
            labels.map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
        });
        let counts = self.image.topics().broker_counts(broker.id);
        let space = match &self.leader_view {
            Some(view) => view.disks.get(&broker.id).copied(),
            None => self.balancer.and_then(|status| Some(status.disks.get(&broker.id)?.space)),
        };
        json!({
            "id": broker.id.0,
            "state": state,
            "diskPercent": space.map(DiskSpace::used_percent),
            "address": address.and_then(|address| self.name(&address)),
            "isWorker": worker.is_some(),
            "labels": labels.and_then(|labels| self.name(&labels)),
            "rack": broker.rack.as_deref().and_then(|rack| self.name(rack)),
            "replicas": counts.replicas,
            "leaders": counts.leaders,
        })
    }

    /// The shards that need attention; `null` in a cluster that cannot have any.
    fn shards_json(&self) -> Option<Value> {
        let shards = &self.partitions.shards;
        self.image.features().has_tables().then(|| {
            json!({
                "unowned": self.partitions_json(&shards.unowned),
                "failing": self.partitions_json(&shards.failing),
                "quarantined": self.partitions_json(&shards.quarantined),
                "unserved": self.partitions_json(&shards.unserved),
                "stuck": self.partitions_json(&shards.stuck),
                "undeleted": self.partitions_json(&shards.undeleted),
            })
        })
    }

    fn partitions_json(&self, list: &PartitionList) -> Value {
        let ids = |nodes: &[NodeId]| Value::from_iter(nodes.iter().map(|node| node.0));
        let example_json = |partition: &PartitionExample| {
            Some(json!({
                "topic": self.name(&partition.topic)?,
                "index": partition.index,
                "leader": partition.leader.map(|leader| leader.0),
                "replicas": ids(&partition.replicas),
                "isr": ids(&partition.isr),
                "minIsr": partition.min_isr,
                "shardState": partition.shard_state.as_deref().map(shorten),
            }))
        };
        let examples = Value::from_iter(list.examples.iter().filter_map(example_json));
        json!({ "count": list.count, "examples": examples })
    }
}

/// A name from a client, with a limited length, and without characters that hide or reorder the
/// text around it.
pub(super) fn shorten(name: &str) -> String {
    let is_invisible = |letter: char| {
        letter.is_control() || matches!(letter, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    let mut chars = name
        .chars()
        .map(|letter| if is_invisible(letter) { char::REPLACEMENT_CHARACTER } else { letter });

    let mut short: String = chars.by_ref().take(MAX_NAME_CHARS).collect();
    short.extend(chars.next().map(|_| '…'));
    short
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_cut_and_cannot_reorder_a_sentence() {
        let longest_partition = format!("{}-2147483647", "t".repeat(249));
        assert_eq!(shorten(&longest_partition), longest_partition);
        assert_eq!(shorten(&"ä".repeat(30_000)), "ä".repeat(MAX_NAME_CHARS) + "…");
        assert_eq!(shorten("a\n\u{202e}b"), "a\u{fffd}\u{fffd}b");
    }
}
