//! Tells an operator why a partition has no leader, and why an election was unclean.

use std::time::Duration;

use quorate_engine::Proposal;
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_types::{MonoTime, NodeId};

use super::ReplicationControlManager;
use super::change_builder::PartitionChangeBuilder;
use super::unclean_recovery::{
    Evidence, FORCED_ELECTION_TIMEOUT, LogAccess, Ranking, RecoveryMode, ReplicaEvidence,
    ReplicaPresence, Risk, RiskKind, Winner, collect_evidence, decide,
};
use crate::ManagerState;
use crate::context::{ControllerContext, ManagerProposal};
use crate::partitions::active_brokers::ActiveBrokers;
use crate::shards::is_single_owner;

/// A power failure can cause an unclean election in every partition, so at most this many elections
/// are logged in each [`LOG_INTERVAL`].
const MAX_LINES: u64 = 20;
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Why a partition has no leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingLeader {
    /// What the partition waits for, and the state of each replica.
    pub reason: String,
    /// Whether the partition stays offline even if all its brokers run.
    pub needs_operator: bool,
}

/// Explains what a partition waits for. Returns `None` if the partition is a shard, has a leader,
/// or is about to get one. `timeout` is the [timeout of a
/// recovery](crate::ControllerConfig::unclean_recovery_timeout).
pub fn explain_missing_leader(
    image: &MetadataImage,
    managers: &ManagerState,
    now: MonoTime,
    timeout: Duration,
    id: PartitionId,
) -> Option<MissingLeader> {
    if is_single_owner(image, id.topic) {
        return None;
    }

    let partition = &image.topics().partition(id).filter(|partition| partition.leader.is_none())?;
    let evidence =
        collect_evidence(ActiveBrokers::new(image, managers, now), id, partition, timeout);
    let ranking = decide(&evidence, RecoveryMode::Automatic).err()?;
    let MissingLeader { mut reason, needs_operator } = explain(&evidence, &ranking);
    reason += &format!(" ({})", describe_replicas(&evidence));

    if evidence.has_unknown_isr {
        reason += "; its ISR is unknown, as after a recovery of the controllers";
    }
    let lost = brokers(&ranking, |risk| {
        let is_away = risk.kind.is_wait() && !risk.replica.is_running() && !risk.has_timeout;
        is_away || risk.kind == RiskKind::NewDisk
    });
    if !lost.is_empty() && evidence.has(ReplicaEvidence::is_available) {
        let ids: Vec<String> = lost.iter().map(NodeId::to_string).collect();
        reason += &format!(
            "; if you cannot bring that log back, run `quorate topics elect --give-up {}`",
            ids.join(",")
        );
    }
    if let Some(copy) =
        ranking.best.filter(|_| evidence.has_repair_key && evidence.has_only_copies())
    {
        reason += &format!(
            "; replica {} is an unfinished copy, so only an operator can elect it, with \
             `quorate topics elect`",
            copy.id
        );
    }
    Some(MissingLeader { reason, needs_operator })
}

/// Why the controller elects nobody by itself, as a sentence without its subject, the partition.
pub(super) fn explain_wait(evidence: &Evidence<'_>) -> Option<MissingLeader> {
    decide(evidence, RecoveryMode::Automatic).err().map(|ranking| explain(evidence, &ranking))
}

/// Names a proof that may still come, or else what keeps the wait from ever ending.
fn explain(evidence: &Evidence<'_>, ranking: &Ranking<'_>) -> MissingLeader {
    let wait = |what| MissingLeader { reason: format!("waits for {what}"), needs_operator: false };
    let ask = |why| MissingLeader {
        reason: format!("needs an operator, because {why}"),
        needs_operator: true,
    };
    let with = |kind| brokers(ranking, |risk| risk.kind == kind);

    let may_prove = |replica: &&ReplicaEvidence| {
        replica.is_complete() && replica.is_registered && !ranking.is_proven
    };
    let complete = Vec::from_iter(evidence.replicas.iter().filter(may_prove).map(|it| it.id));
    if !complete.is_empty() {
        return wait(format!("a complete log on {}", name_brokers(&complete, "or")));
    }

    let has_no_logs = evidence.has(|replica| replica.source == LogAccess::Unknown);
    match evidence.last_leader() {
        Some(ReplicaEvidence { id, is_registered: false, .. }) => {
            return ask(format!(
                "its last leader, broker {id}, is unregistered; if that broker still has its disk, \
                 start it again"
            ));
        }
        Some(ReplicaEvidence { id, is_presumed_empty: true, .. })
            if has_no_logs || with(RiskKind::NewDisk).contains(id) =>
        {
            return ask(format!("its last leader, broker {id}, has a new disk or has lost files"));
        }
        Some(leader) if has_no_logs => {
            return wait(format!("its last leader, broker {}", leader.id));
        }
        None if has_no_logs => return ask("its last leader is unknown".to_owned()),
        _ => {}
    }

    let unreadable = evidence.replicas.iter().filter_map(|replica| {
        let (id, error) = (replica.id, replica.read_error?);
        Some(format!("the controller cannot read the log of broker {id}: {error}"))
    });
    let unreadable: Vec<String> = unreadable.collect();
    if !unreadable.is_empty() {
        return ask(unreadable.join("; "));
    }

    // No other replica may have a good copy, so only a timeout is certain to end the mending.
    let is_damaged = |risk: &Risk| risk.kind == RiskKind::Mending && !risk.has_timeout;
    let awaited = brokers(ranking, |risk| risk.kind.is_wait() && !is_damaged(risk));
    let suspects = brokers(ranking, |risk| risk.kind == RiskKind::Suspect || is_damaged(risk));
    if !awaited.is_empty() {
        let has_timeout = ranking.risks.iter().any(|risk| risk.has_timeout);
        let limit = if has_timeout { "" } else { ", without a timeout" };
        wait(format!("{}, to compare the logs{limit}", name_brokers(&awaited, "and")))
    } else if let replaced @ [_, ..] = &with(RiskKind::NewDisk)[..] {
        let names = name_brokers(replaced, "and");
        ask(format!("{names} has a new disk, and the old one may have the best log"))
    } else if !suspects.is_empty() {
        ask(format!(
            "{} may have lost entries by damage or a restore, and no other log is known to be \
             complete",
            name_brokers(&suspects, "and")
        ))
    } else if !ranking.risks.is_empty() {
        ask("the logs have diverged".to_owned())
    } else {
        ask("the best log has failed the controller's check of safety, which is a bug".to_owned())
    }
}

/// The brokers that have such a risk.
fn brokers(ranking: &Ranking<'_>, condition: impl Fn(&Risk<'_>) -> bool) -> Vec<NodeId> {
    let risks = ranking.risks.iter().filter(|risk| condition(risk));
    let mut ids: Vec<NodeId> = risks.map(|risk| risk.replica.id).collect();
    ids.dedup();
    ids
}

fn name_brokers(nodes: &[NodeId], conjunction: &str) -> String {
    let names: Vec<_> = nodes.iter().map(|node| format!("broker {node}")).collect();
    names.join(&format!(" {conjunction} "))
}

/// The active stock brokers whose logs the controller cannot read, each with the reason.
pub fn unreadable_brokers<'a>(
    image: &'a MetadataImage,
    managers: &'a ManagerState,
) -> impl Iterator<Item = (NodeId, &'a str)> {
    let logs = &managers.reported_logs;
    let is_active = |id: &NodeId| image.broker(*id).is_some_and(|broker| broker.is_active());
    let brokers = logs.read_failures.keys().copied().filter(is_active);
    brokers.filter_map(|id| Some((id, logs.read_failure(id)?.error.as_str())))
}

/// Explains why a forced election has no winner yet, if that is about to change.
pub(super) fn explain_forced_wait(evidence: &Evidence<'_>) -> Option<String> {
    let ranking = decide(evidence, RecoveryMode::Requested).err()?;
    let replicas = brokers(&ranking, |risk| {
        risk.kind.is_wait() && (risk.replica.is_running() || risk.replica.may_return_with_data())
    });
    (!replicas.is_empty()).then(|| {
        format!(
            "The election waits for {}, whose log may be the best. Try again in {} seconds.",
            name_brokers(&replicas, "and"),
            FORCED_ELECTION_TIMEOUT.as_secs()
        )
    })
}

fn describe_replicas(evidence: &Evidence<'_>) -> String {
    let describe = |replica: &ReplicaEvidence| {
        let state = match (replica.status, replica.epochs()) {
            (ReplicaPresence::Available, Some(log)) => log.to_string(),
            (ReplicaPresence::Available, None) if replica.is_presumed_empty => {
                "is presumed empty".to_owned()
            }
            (ReplicaPresence::Available, None) => "may have data".to_owned(),
            (ReplicaPresence::Offline, _) => "is in an offline directory".to_owned(),
            _ if !replica.is_running() || !replica.is_registered => "is not active".to_owned(),
            // A broker that starts and a broker that is sick both ask to stay fenced.
            (_, Some(log)) => format!("is starting or sick and {log}"),
            (_, None) => "is starting or sick and has not reported its log".to_owned(),
        };
        format!("{} {state}", replica.id)
    };
    format!("replica {}", Vec::from_iter(evidence.replicas.iter().map(describe)).join(", "))
}

/// Limits the rate of the warnings about unclean elections.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct UncleanElectionLog {
    /// The start of the current interval, and its number of elections.
    interval: Option<(MonoTime, u64)>,
}

impl UncleanElectionLog {
    /// Ends an interval that has passed, and reports the elections that were not logged in it.
    pub(super) fn tick(&mut self, now: MonoTime) {
        if let Some((_, count)) =
            self.interval.take_if(|(start, _)| now.since(*start) >= LOG_INTERVAL)
            && count > MAX_LINES
        {
            let omitted = count - MAX_LINES;
            tracing::warn!(target: "quorate.brokers", "{omitted} more unclean elections were not logged");
        }
    }

    fn admit_line(&mut self, now: MonoTime) -> bool {
        let (_, count) = self.interval.get_or_insert((now, 0));
        *count += 1;
        *count <= MAX_LINES
    }
}

impl<C: ControllerContext> ReplicationControlManager<'_, C> {
    /// Logs a warning if the built `change` elects a leader that may lack acknowledged records.
    /// Call this method before pushing the record.
    #[inline]
    pub(super) fn log_if_unclean(
        &self,
        proposal: &mut Proposal<'_, C>,
        change: &PartitionChangeBuilder<'_>,
    ) {
        if let Some(winner) = change.unclean_winner() {
            self.log_unclean_election(proposal, change, winner);
        }
    }

    #[cold]
    fn log_unclean_election(
        &self,
        proposal: &mut Proposal<'_, C>,
        change: &PartitionChangeBuilder<'_>,
        Winner { id: leader, is_forced, .. }: Winner,
    ) {
        let now = proposal.now();
        if !proposal.managers_mut().unclean_elections.admit_line(now) {
            return;
        }

        let reason = if is_forced {
            "an operator or unclean.leader.election.enable has forced an election"
        } else {
            "no other replica is known to have more"
        };
        let id = change.id();
        let topic = proposal.image().topics().by_id(id.topic).map_or("", |topic| topic.name());
        tracing::warn!(
            target: "quorate.brokers",
            event = "unclean_election",
            broker = leader.0,
            "unclean election of {topic}-{}: broker {leader} leads, because {reason} ({}); \
             acknowledged records that it lacks are lost",
            id.index,
            describe_replicas(&self.evidence(proposal, id, change.partition()))
        );
    }
}
