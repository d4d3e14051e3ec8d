//! Tells an operator why a partition has no leader, and why an election was unclean.

use std::time::Duration;

use quorate_engine::Proposal;
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_types::{MonoTime, NodeId};

use super::ReplicationControlManager;
use super::change_builder::PartitionChangeBuilder;
use super::unclean_recovery::{
    Evidence, FORCED_ELECTION_TIMEOUT, NoWinner, RecoveryMode, ReplicaEvidence, ReplicaPresence,
    Winner, collect_evidence, decide, name_brokers,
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
    let wait = decide(&evidence, RecoveryMode::Automatic).err()?;
    let mut reason = format!("{} ({})", wait.as_predicate(), describe_replicas(&evidence));

    if evidence.has_unknown_isr {
        reason += "; its ISR is unknown, as after a recovery of the controllers";
    }
    let lost = replicas_to_give_up(&evidence, &wait);
    if !lost.is_empty() && evidence.replicas.iter().any(ReplicaEvidence::is_available) {
        let ids: Vec<String> = lost.iter().map(NodeId::to_string).collect();
        reason += &format!(
            "; if you cannot bring that log back, run `quorate topics elect --give-up {}`",
            ids.join(",")
        );
    }
    let is_skipped =
        |replica: &&ReplicaEvidence| replica.is_unfinished_copy && replica.is_available();
    if let Some(copy) = evidence.replicas.iter().find(is_skipped) {
        reason += &format!(
            "; replica {} is an unfinished copy, so only an operator can elect it, with \
             `quorate topics elect`",
            copy.id
        );
    }
    Some(MissingLeader { reason, needs_operator: wait.needs_operator() })
}

/// The replicas that may never return, and that no timeout skips.
fn replicas_to_give_up(evidence: &Evidence<'_>, wait: &NoWinner) -> Vec<NodeId> {
    let down = evidence.ids(|replica| !replica.is_running());
    match wait {
        NoWinner::CompleteLog(complete) if complete.iter().all(|id| down.contains(id)) => down,
        NoWinner::Logs { replicas, has_timeout: false } => {
            down.into_iter().filter(|id| replicas.contains(id)).collect()
        }
        NoWinner::NewDisk(replicas) => replicas.clone(),
        _ => Vec::new(),
    }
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
    let Err(NoWinner::Logs { replicas, .. }) = decide(evidence, RecoveryMode::Requested) else {
        return None;
    };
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
        if let Some(winner) =
            change.unclean_winner().filter(|winner| winner.proof.may_lose_records())
        {
            self.log_unclean_election(proposal, change, winner);
        }
    }

    #[cold]
    fn log_unclean_election(
        &self,
        proposal: &mut Proposal<'_, C>,
        change: &PartitionChangeBuilder<'_>,
        Winner { id: leader, reason, proof }: Winner,
    ) {
        let now = proposal.now();
        if !proposal.managers_mut().unclean_elections.admit_line(now) {
            return;
        }

        let id = change.id();
        let topic = proposal.image().topics().by_id(id.topic).map_or("", |topic| topic.name());
        tracing::warn!(
            target: "quorate.brokers",
            event = "unclean_election",
            broker = leader.0,
            "unclean election of {topic}-{}: broker {leader} leads, because {reason} ({}); {proof}",
            id.index,
            describe_replicas(&self.evidence(proposal, id, change.partition()))
        );
    }
}
