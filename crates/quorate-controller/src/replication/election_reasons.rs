//! Tells an operator why a partition has no leader, and why an election was unclean.

use std::time::Duration;

use quorate_engine::Proposal;
use quorate_metadata::{LeaderRecovery, MetadataImage, Partition, PartitionId};
use quorate_protocol::records::PartitionChangeRecord;
use quorate_types::{MonoTime, NodeId};

use super::ReplicationControlManager;
use super::unclean_recovery::{FORCED_ELECTION_TIMEOUT, RecoveryDecision, UncleanRecovery};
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
    let active = ActiveBrokers::new(image, managers, now);
    let recovery = UncleanRecovery::new(active, id, partition, timeout);
    // Without ELR, the last leader stays in the ISR even after an operator has unregistered it.
    let is_registered = |node: &NodeId| image.broker(*node).is_some();
    let complete: Vec<NodeId> = recovery.complete_replicas().filter(is_registered).collect();
    let are_all_empty = recovery.replicas().all(|node| partition.is_presumed_empty(node));
    let has_new_disk = recovery.replicas().any(|node| partition.is_presumed_empty(node));

    let unreadable = recovery.replicas().filter_map(|node| {
        let error = &recovery.read_failure(node)?.error;
        Some(format!("the controller cannot read the log of broker {node}: {error}"))
    });
    let unreadable: Vec<String> = unreadable.collect();
    let mut down: Vec<NodeId> = Vec::new();

    let wait = |what: String| (format!("waits for {what}"), false);
    let refer = |why: &str| (format!("needs an operator, because {why}"), true);
    let (reason, needs_operator) = match (recovery.decide(false), recovery.last_leader()) {
        (RecoveryDecision::Elect(_), _) => return None,
        (RecoveryDecision::WaitForCompleteReplica | RecoveryDecision::CannotCompare, _)
            if !complete.is_empty() =>
        {
            if !complete.iter().any(|node| recovery.is_running(*node)) {
                let is_down = |node: &NodeId| !recovery.is_running(*node);
                down.extend(recovery.replicas().filter(is_down));
            }
            wait(format!("a complete log on {}", name_brokers(&complete, "or")))
        }
        (_, Some(leader)) if image.broker(leader).is_none() => refer(&format!(
            "its last leader, broker {leader}, is unregistered; if that broker still has its \
                 disk, start it again"
        )),
        (RecoveryDecision::WaitFor(nodes), _) if nodes.is_empty() => wait("any replica".to_owned()),
        (RecoveryDecision::WaitFor(_), _) if !unreadable.is_empty() => {
            refer(&unreadable.join("; "))
        }
        (RecoveryDecision::WaitFor(nodes), _) => {
            let is_endless = recovery.has_stock_logs() || !recovery.is_last_leader_intact();
            down.extend(nodes.iter().filter(|node| is_endless && !recovery.is_running(**node)));
            let limit = if is_endless { ", without a timeout" } else { "" };
            wait(format!("{}, to compare the logs{limit}", name_brokers(&nodes, "and")))
        }
        (RecoveryDecision::Diverged, _) if recovery.has_stock_logs() && has_new_disk => {
            refer("the logs have diverged, or the longest is on a new disk")
        }
        (RecoveryDecision::Diverged, _) => refer("the logs have diverged"),
        (_, None) => refer("its last leader is unknown"),
        (_, Some(leader)) if partition.is_presumed_empty(leader) && !are_all_empty => {
            refer(&format!("its last leader, broker {leader}, has a new disk or has lost files"))
        }
        (_, Some(leader)) => wait(format!("its last leader, broker {leader}")),
    };

    let mut reason = format!("{reason} ({})", describe_replicas(recovery));
    if !down.is_empty() && recovery.replicas().any(|node| recovery.is_available(node)) {
        let ids: Vec<String> = down.iter().map(NodeId::to_string).collect();
        reason += &format!(
            "; if you cannot bring that log back, run `quorate topics elect --give-up {}`",
            ids.join(",")
        );
    }
    let is_skipped =
        |node: &NodeId| recovery.is_unfinished_copy(*node) && recovery.is_available(*node);
    if let Some(copy) = recovery.replicas().find(is_skipped) {
        reason += &format!(
            "; replica {copy} is an unfinished copy, so only an operator can elect it, with \
             `quorate topics elect`"
        );
    }
    Some(MissingLeader { reason, needs_operator })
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
pub(super) fn explain_forced_wait(recovery: UncleanRecovery<'_>) -> Option<String> {
    let has_candidate = recovery.replicas().any(|node| recovery.is_available(node));
    let nodes = match recovery.compare_logs(true) {
        RecoveryDecision::WaitFor(nodes) => nodes,
        RecoveryDecision::CannotCompare if has_candidate => {
            recovery.replicas().filter(|node| recovery.may_return_with_data(*node)).collect()
        }
        _ => return None,
    };
    if nodes.is_empty() {
        return None;
    }

    Some(format!(
        "The election waits for {}, whose log may be the best. Try again in {} seconds.",
        name_brokers(&nodes, "and"),
        FORCED_ELECTION_TIMEOUT.as_secs()
    ))
}

fn name_brokers(nodes: &[NodeId], conjunction: &str) -> String {
    let names: Vec<_> = nodes.iter().map(|node| format!("broker {node}")).collect();
    names.join(&format!(" {conjunction} "))
}

fn describe_replicas(recovery: UncleanRecovery<'_>) -> String {
    let describe = |node| match recovery.candidate_log(node) {
        Some(log) => format!("{node} {log}"),
        None if recovery.active.get(node).is_none() => describe_inactive_replica(recovery, node),
        None if recovery.partition.is_presumed_empty(node) => format!("{node} is presumed empty"),
        None if recovery.is_available(node) => format!("{node} may have data"),
        None => format!("{node} is in an offline directory"),
    };
    format!("replica {}", recovery.replicas().map(describe).collect::<Vec<_>>().join(", "))
}

fn describe_inactive_replica(recovery: UncleanRecovery<'_>, node: NodeId) -> String {
    if !recovery.is_running(node) || recovery.active.image.broker(node).is_none() {
        return format!("{node} is not active");
    }

    // A broker that starts and a broker that is sick both ask to stay fenced.
    match recovery.reported_log(node) {
        Some(log) => format!("{node} is starting or sick and {log}"),
        None => format!("{node} is starting or sick and has not reported its log"),
    }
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
    /// Logs a warning if `record` elects a leader of `partition` uncleanly. Call this method before
    /// pushing the record.
    #[inline]
    pub(super) fn log_if_unclean(
        &self,
        proposal: &mut Proposal<'_, C>,
        partition: &Partition,
        record: &PartitionChangeRecord,
    ) {
        let leader = NodeId(record.leader);
        let is_unclean = record.leader_recovery_state == LeaderRecovery::Recovering.to_wire()
            || (partition.leader_recovery == LeaderRecovery::Recovering
                && !partition.is_in_isr(leader)
                && !partition.is_in_elr(leader));
        if record.leader >= 0 && is_unclean {
            let id = PartitionId::new(record.topic_id.into(), record.partition_id);
            self.log_unclean_election(proposal, id, partition, leader);
        }
    }

    #[cold]
    fn log_unclean_election(
        &self,
        proposal: &mut Proposal<'_, C>,
        id: PartitionId,
        partition: &Partition,
        leader: NodeId,
    ) {
        let now = proposal.now();
        if is_single_owner(proposal.image(), id.topic)
            || !proposal.managers_mut().unclean_elections.admit_line(now)
        {
            return;
        }

        let recovery = self.unclean_recovery(proposal, id, partition);
        let reason = match recovery.decide(false) {
            RecoveryDecision::Elect(best) if best == leader => {
                "it has the most complete of the reported logs"
            }
            _ if recovery.replicas().all(|node| partition.is_presumed_empty(node)) => {
                "all replicas are presumed empty"
            }
            RecoveryDecision::CannotCompare
                if recovery.last_leader() == Some(leader)
                    && !partition.is_presumed_empty(leader) =>
            {
                "it was the last leader"
            }
            _ => "an operator or unclean.leader.election.enable has forced an election",
        };

        let of_last_leader = recovery.last_leader().and_then(|last| recovery.candidate_log(last));
        let logs = recovery.candidate_log(leader).zip(of_last_leader);
        let has_all = logs.is_some_and(|(log, last)| log.contains(last) == Some(true));
        let consequence = if has_all && recovery.is_last_leader_intact() {
            "it has all that the last leader has synced, so a crash alone has lost nothing"
        } else {
            "acknowledged records that it lacks are lost"
        };

        let topic = proposal.image().topics().by_id(id.topic).map_or("", |topic| topic.name());
        tracing::warn!(
            target: "quorate.brokers",
            event = "unclean_election",
            broker = leader.0,
            "unclean election of {topic}-{}: broker {leader} leads, because {reason} ({}); \
             {consequence}",
            id.index,
            describe_replicas(recovery)
        );
    }
}
