//! Chooses a leader when no replica is known to have all committed records (unclean recovery, the
//! second part of KIP-966).
//!
//! Followers truncate whatever their leader lacks. Kafka elects the last leader in this situation,
//! even if that replica has lost its log, and so erases the intact copies. Our brokers instead
//! report the log of each replica whose partition has no leader, and a full node
//! [reads](super::log_reads) the logs of stock brokers. [`decide`] is a pure function of that
//! [`Evidence`]. The controller and `quorate topics elect` both call it.
//!
//! | Mode | Waits for | Leaves the choice to an operator if |
//! |---|---|---|
//! | `Automatic` | complete replicas, and then all others (rules 2 and 3) | the logs have diverged, and the last leader cannot settle that (rule 4) |
//! | `Automatic`, with watermarks | see [`witnesses`], which replaces rules 1 to 4, 7 and 8 | no log is proven complete |
//! | `Automatic`, with stock brokers | the same, without a timeout | no log covers all others (rule 10) |
//! | `Automatic` or `Forced`, with an unknown ISR | every replica, without a timeout | a log cannot be ranked (rule 11) |
//! | `Forced`, `Requested` | running replicas, briefly (rule 5) | never |
//! | `Proposal` | running replicas whose logs are unknown, unless they are given up | a later log contradicts a last leader with a new disk |
//! | `Named` | nobody | never |
//!
//! # Rules
//!
//! 1. **Only logs that contain the last leader's last entry can win.** Among these logs, the
//!    highest last epoch wins, and then the highest end. The highest of all logs can be wrong: A
//!    and B hold x from epoch 1, C appends y in epoch 2, and B commits x in epoch 3. C has the
//!    highest epoch, but lacks x (Raft, figure 8).
//! 2. **The controller waits for the last leader and for all registered replicas,** because any of
//!    them may hold the only copy of a committed record. Unless the last leader's log is durable, a
//!    replica on a new disk counts as down, until its old disk returns or an operator gives it up.
//!    Only the disk of a last leader that syncs and commits nothing alone is not awaited.
//! 3. **After a timeout, replicas that are down are skipped,** if the last leader has reported a
//!    durable log and nothing suggests that it has lost entries. An unregistered replica is skipped
//!    under the same condition, but at once.
//! 4. **An operator chooses between diverged logs if rule 1 has no reliable basis:** the last
//!    leader is unknown, or its log may have been restored from an outdated copy. Or it may have
//!    lost entries, and two diverged logs both contain what it still has.
//! 5. **A forced election waits only briefly, and only for running replicas.** An operator or the
//!    topic has put availability first. But a replica that is presumed empty waits for as long as
//!    another replica is starting.
//! 6. **If nobody can learn the log of a replica, no logs are compared.** The election then follows
//!    Kafka's rules, except for replicas that are presumed empty.
//! 7. **No rule waits for a replica whose reported log the winner contains.** For example, a broker
//!    that has asked to be fenced can report for hours without being able to lead. A winner that is
//!    presumed empty proves nothing, because it may hold only the end of its old log.
//! 8. **An unfinished copy causes no election.** A replica that a reassignment is adding may hold
//!    almost nothing. So the rules above must choose a winner among the older replicas first, and
//!    the copy takes its place only with a better log. Otherwise only an operator can elect the
//!    copy. A copy that is down is awaited like any replica, because it may have been in sync.
//!    Kafka lacks this rule, so it holds only in clusters that have the repair's key.
//! 9. **A report counts only once the metadata knows its disk.** Otherwise a backup on a new disk
//!    would pass for the log that the replica had.
//! 10. **Beside stock brokers, which do not sync, every log must be known, and the winner must
//!     cover all others.** A tail does not count if the last leader's log has a later epoch, which
//!     has replaced that tail. Only the last leader wins with a log that has expired and has no
//!     epoch. This rule needs ELR, and replaces rules 3, 4, 7 and 8.
//! 11. **After an incomplete recovery of the controllers, every replica is awaited on its old disk,
//!     and the highest epoch and end wins.** Any replica may have led alone in the lost records.
//!     This rule replaces all others unless an operator elects, also if the topic allows unclean
//!     elections, because the recovery has taken the partition's leader away.
//! 12. **A log that is being mended is awaited until the timeout.** It has reported only its
//!     readable prefix, and an election would cut the rest.
//!
//! The logs of stock brokers can diverge if a new leader dies within a heartbeat interval of its
//! election. Such a partition waits for an operator.

mod collect;
mod decision;
mod evidence;
#[cfg(test)]
mod tests;
mod witnesses;

use std::cmp::Reverse;
use std::time::Duration;

use quorate_metadata::__private::watermarks::LogTrust;
use quorate_types::NodeId;

pub(super) use self::collect::{can_lead_from_elr, collect_evidence, has_repair_key, is_returning};
pub(super) use self::decision::name_brokers;
pub use self::decision::{ElectionReason, NoWinner, Proof, Winner};
pub use self::evidence::{Evidence, KnownLog, LogAccess, ReplicaEvidence, ReplicaPresence};
use super::log_epochs::LogEpochs;

/// The default timeout of rule 3.
pub(crate) const DEFAULT_RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a forced election waits for the report of a running replica.
pub(super) const FORCED_ELECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// Who wants an election, and which risk they accept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecoveryMode<'a> {
    /// The controller elects by itself.
    Automatic,
    /// The topic has `unclean.leader.election.enable`.
    Forced,
    /// An operator has requested an unclean election. Its last resort is an unfinished copy.
    Requested,
    /// An operator has chosen this replica.
    Named(NodeId),
    /// `quorate topics elect` proposes a winner, which an operator may have to accept.
    Proposal {
        /// The brokers whose logs the operator does not wait for.
        given_up: &'a [NodeId],
    },
}

/// A replica and why it is chosen, or why none is.
type Choice = Result<(NodeId, ElectionReason), NoWinner>;

/// Decides an election in which no replica of the ISR or the ELR can lead.
///
/// # Errors
/// Why the partition stays without a leader.
pub fn decide(evidence: &Evidence<'_>, mode: RecoveryMode<'_>) -> Result<Winner, NoWinner> {
    let (id, reason) = match choose(evidence, mode) {
        Ok(chosen) => chosen,
        Err(reason) if mode == RecoveryMode::Automatic => {
            return Err(name_obstacle(evidence, reason));
        }
        Err(reason) => return Err(reason),
    };

    let winner = evidence.replica(id).expect("the winner is one of the replicas");
    debug_assert!(winner.is_available(), "the unavailable replica {id} is elected");
    if mode == RecoveryMode::Automatic {
        assert_needs_no_consent(evidence, winner, reason);
    }
    Ok(Winner { id, reason, proof: prove(evidence, winner) })
}

/// Checks what every election guarantees that nobody has forced.
fn assert_needs_no_consent(evidence: &Evidence, winner: &ReplicaEvidence, reason: ElectionReason) {
    let is_safe = match reason {
        ElectionReason::MostCompleteLog => {
            let of_leader = evidence.last_leader().and_then(ReplicaEvidence::epochs);
            contains_complete_logs(evidence, winner)
                && winner.epochs().zip(of_leader).is_none_or(|(own, last)| own.extends(last))
        }
        ElectionReason::NewestLog => witnesses::is_proven_complete(evidence, winner),
        ElectionReason::LastLeader => winner.is_last_leader && !winner.is_presumed_empty,
        ElectionReason::AllPresumedEmpty => evidence.are_all_presumed_empty(),
        ElectionReason::Forced => false,
    };
    debug_assert!(is_safe, "replica {} is elected because {reason}: {evidence:?}", winner.id);
}

fn choose(evidence: &Evidence, mode: RecoveryMode) -> Choice {
    match mode {
        RecoveryMode::Named(id) => {
            let is_available = evidence.replica(id).is_some_and(ReplicaEvidence::is_available);
            return is_available
                .then_some((id, ElectionReason::Forced))
                .ok_or(NoWinner::CannotLead(id));
        }
        RecoveryMode::Proposal { .. } => {}
        _ if evidence.replicas.len() == 1 => return choose_without_logs(evidence, mode, true),
        RecoveryMode::Automatic if witnesses::apply_to(evidence) => {
            return witnesses::choose(evidence);
        }
        _ if let replicas @ [_, ..] = &awaited_for_mending(evidence, mode)[..] => {
            return Err(NoWinner::Logs { replicas: replicas.to_vec(), has_timeout: true });
        }
        RecoveryMode::Automatic | RecoveryMode::Forced if evidence.has_unknown_isr => {
            return choose_after_recovery(evidence);
        }
        _ => {}
    }

    let of_all = compare_logs(evidence, mode);
    let has_copy = evidence.replicas.iter().any(|replica| replica.is_unfinished_copy);
    if !has_copy || is_strict(evidence, mode) {
        return of_all.unwrap_or_else(|| choose_without_logs(evidence, mode, false));
    }

    // Rule 8.
    let mut older = evidence.clone();
    older.replicas.retain(|replica| !replica.is_unfinished_copy);
    let last_entry = |id| evidence.replica(id)?.epochs()?.last_entry();
    let compared = match (of_all.clone(), compare_logs(&older, mode)) {
        (Some(Ok(best)), Some(Ok(older))) => {
            Some(Ok(if last_entry(best.0) == last_entry(older.0) { older } else { best }))
        }
        // A copy that cannot report must not keep the older logs from being compared.
        (Some(Ok(_)) | None, of_older) => of_older,
        // A copy is still awaited, because it may hold records that the older replicas have lost.
        (wait, _) => wait,
    };

    match compared.unwrap_or_else(|| choose_without_logs(evidence, mode, false)) {
        Err(_) if mode == RecoveryMode::Requested => {
            of_all.unwrap_or_else(|| choose_without_logs(evidence, mode, true))
        }
        choice => choice,
    }
}

/// Rule 12.
fn awaited_for_mending(evidence: &Evidence, mode: RecoveryMode) -> Vec<NodeId> {
    let timeout =
        if mode == RecoveryMode::Automatic { evidence.timeout } else { FORCED_ELECTION_TIMEOUT };
    let has_time = evidence.log_ages().any(|age| age < timeout);
    evidence.ids(|replica| has_time && replica.trust == Some(LogTrust::Mending))
}

/// Rule 11.
fn choose_after_recovery(evidence: &Evidence) -> Choice {
    if evidence.replicas.iter().any(|replica| replica.source == LogAccess::Unknown) {
        return Err(NoWinner::UnknownLastLeader);
    }

    let best = most_complete_log(evidence, RecoveryMode::Automatic);
    let awaited = evidence.ids(|replica| {
        replica.candidate_log().is_none()
            && !best.is_some_and(|best| is_contained_in(replica, best))
    });
    let Some(best) = best.filter(|_| awaited.is_empty()) else {
        return Err(NoWinner::Logs { replicas: awaited, has_timeout: false });
    };

    let missing = evidence.ids(|replica| evidence.is_disk_missing(replica));
    if !missing.is_empty() {
        return Err(NoWinner::NewDisk(missing));
    }

    // A longer log without epochs may be the newest.
    if !evidence.replicas.iter().all(|other| best.supersedes(other)) {
        return Err(NoWinner::Diverged { may_be_new_disk: false });
    }
    Ok((best.id, ElectionReason::MostCompleteLog))
}

/// Whether rule 10 applies.
fn is_strict(evidence: &Evidence, mode: RecoveryMode) -> bool {
    mode == RecoveryMode::Automatic && evidence.has_stock_logs()
}

/// Returns `None` if the logs cannot be compared (rule 6).
fn compare_logs(evidence: &Evidence, mode: RecoveryMode) -> Option<Choice> {
    let is_strict = is_strict(evidence, mode);
    let can_all_report =
        evidence.replicas.iter().all(|replica| replica.source == LogAccess::Report);
    if !can_all_report && !is_strict {
        return None;
    }

    // Rule 7.
    let best = most_complete_log(evidence, mode);
    let may_have_more = |replica: &ReplicaEvidence| {
        is_strict || !best.is_some_and(|best| is_contained_in(replica, best))
    };
    let is_complete = |replica: &ReplicaEvidence| replica.is_complete() && may_have_more(replica);
    if mode == RecoveryMode::Automatic && evidence.replicas.iter().any(is_complete) {
        return Some(Err(NoWinner::CompleteLog(registered_complete_replicas(evidence))));
    }
    if is_strict && evidence.may_have_lost_leaders_disk() {
        return None;
    }

    let awaited = evidence.ids(|replica| {
        replica.candidate_log().is_none()
            && may_have_more(replica)
            && is_awaited(evidence, mode, replica)
    });
    Some(match (best, mode) {
        (Some(best), _) if awaited.is_empty() => find_conflict(evidence, mode, best)
            .map_or(Ok((best.id, ElectionReason::MostCompleteLog)), Err),
        (_, RecoveryMode::Proposal { .. }) => {
            Err(awaited.first().copied().map_or(NoWinner::NoCandidate, NoWinner::UnreadLog))
        }
        _ => {
            let has_timeout = !is_strict && evidence.is_last_leader_intact();
            Err(NoWinner::Logs { replicas: awaited, has_timeout })
        }
    })
}

/// Rule 1.
fn most_complete_log<'e, 'a>(
    evidence: &'e Evidence<'a>,
    mode: RecoveryMode,
) -> Option<&'e ReplicaEvidence<'a>> {
    let of_leader = evidence.last_leader().and_then(ReplicaEvidence::epochs);
    let is_strict = is_strict(evidence, mode);
    let is_proposal = matches!(mode, RecoveryMode::Proposal { .. });

    let rank = |(replica, log): &(&ReplicaEvidence, &LogEpochs)| {
        // The last entries alone would prefer a log that has lost its start, and say nothing about
        // a log that has expired.
        let is_behind = evidence.candidates().any(|(other, _)| other.is_ahead_of(replica));
        let extends_leader = of_leader.is_none_or(|last| log.extends(last));

        // Among equal logs of stock brokers the last leader wins, as in Kafka. An operator gets the
        // log that starts first. Otherwise the preferred replica wins, unless it is marked.
        let is_kafkas_choice = is_strict && replica.is_last_leader;
        (
            (!is_behind, is_kafkas_choice, extends_leader, log.last_entry()),
            is_strict.then_some((!replica.is_presumed_empty, !replica.is_unfinished_copy)),
            is_proposal.then_some((log.end(), Reverse(log.start))),
            !replica.is_marked,
        )
    };
    evidence.candidates().rev().max_by_key(rank).map(|(replica, _)| replica)
}

/// Rule 7, for a replica that cannot lead now.
fn is_contained_in(replica: &ReplicaEvidence, winner: &ReplicaEvidence) -> bool {
    // The heartbeat that brings a report often unfences its broker too. That replica may then win
    // a clean election, or be the preferred one.
    if matches!(replica.status, ReplicaPresence::Available | ReplicaPresence::Unfencing) {
        return false;
    }

    let logs = winner.candidate_log().zip(replica.epochs());
    !winner.is_presumed_empty && logs.is_some_and(|(own, log)| own.contains(log) == Some(true))
}

/// Whether the election waits for a replica that cannot lead yet, or whose log is unknown.
fn is_awaited(evidence: &Evidence, mode: RecoveryMode, replica: &ReplicaEvidence) -> bool {
    match mode {
        RecoveryMode::Automatic => evidence.has_stock_logs() || !can_skip(evidence, replica),
        RecoveryMode::Forced | RecoveryMode::Requested => delays_forced_election(evidence, replica),
        // The log of a running broker is likely to arrive, so no other log is even proposed.
        RecoveryMode::Proposal { given_up } => {
            replica.is_running() && replica.log.is_none() && !given_up.contains(&replica.id)
        }
        RecoveryMode::Named(_) => false,
    }
}

/// Rules 2 and 3.
fn can_skip(evidence: &Evidence, replica: &ReplicaEvidence) -> bool {
    evidence.is_last_leader_intact() && has_timed_out(evidence, replica)
}

/// Whether the election has waited long enough for a replica.
fn has_timed_out(evidence: &Evidence, replica: &ReplicaEvidence) -> bool {
    // A running broker registers again if an operator has unregistered it by mistake.
    if !replica.is_registered {
        return !replica.is_running();
    }

    // A placeholder hides that a replica is offline, and will therefore never report.
    let will_report = replica.is_running() && !replica.is_presumed_empty && replica.trust.is_none();
    if will_report {
        return false;
    }

    // The timeout restarts with each replica that returns, because the others may be following it.
    let silent_for = replica.silent_for.filter(|_| replica.trust.is_none());
    let quiet_for = evidence.log_ages().chain(silent_for).min();
    quiet_for.is_some_and(|quiet_for| quiet_for >= evidence.timeout)
}

/// Rule 5.
fn delays_forced_election(evidence: &Evidence, replica: &ReplicaEvidence) -> bool {
    let are_all_empty = evidence.candidates().all(|(other, _)| other.is_presumed_empty);
    if are_all_empty && evidence.candidates().next().is_some() && replica.may_return_with_data() {
        return true;
    }

    let waited = evidence.log_ages().max().map(|oldest| oldest.min(replica.running_for));
    replica.is_running() && waited.is_none_or(|waited| waited < FORCED_ELECTION_TIMEOUT)
}

/// Why only an operator can elect the best log, although nobody is awaited.
fn find_conflict(
    evidence: &Evidence,
    mode: RecoveryMode,
    best: &ReplicaEvidence,
) -> Option<NoWinner> {
    let missing = evidence.ids(|replica| evidence.is_disk_missing(replica));
    match mode {
        RecoveryMode::Automatic if !missing.is_empty() && !has_complete_log(evidence, best) => {
            Some(NoWinner::NewDisk(missing))
        }
        RecoveryMode::Automatic if evidence.has_stock_logs() => {
            let has_new_disk = evidence.replicas.iter().any(|replica| replica.is_presumed_empty);
            let is_proven = !best.is_presumed_empty && covers_known_logs(evidence, best);
            (!is_proven).then_some(NoWinner::Diverged { may_be_new_disk: has_new_disk })
        }
        RecoveryMode::Automatic => {
            let is_in_doubt =
                !has_complete_log(evidence, best) && is_basis_unreliable(evidence, best);
            is_in_doubt.then_some(NoWinner::Diverged { may_be_new_disk: false })
        }

        // The new disk may hold an outdated copy, and then the later log is right. Or it holds the
        // rescued log, and the later log is an abandoned branch.
        RecoveryMode::Proposal { given_up } => {
            let leader = evidence.last_leader().filter(|leader| leader.is_presumed_empty)?;
            let last = leader.epochs()?;
            let contradicts =
                |log: &LogEpochs| log.last_entry() > last.last_entry() && !log.extends(last);
            let mut kept = evidence.replicas.iter().filter(|other| !given_up.contains(&other.id));
            let later = kept.find(|other| other.epochs().is_some_and(contradicts))?;
            Some(NoWinner::OutdatedLastLeader { leader: leader.id, later: later.id })
        }
        RecoveryMode::Forced | RecoveryMode::Requested | RecoveryMode::Named(_) => None,
    }
}

/// Rule 10.
fn covers_known_logs(evidence: &Evidence, winner: &ReplicaEvidence) -> bool {
    let last_epoch = |replica: &ReplicaEvidence| Some(replica.epochs()?.last_entry()?.0);
    let of_leader = evidence.last_leader().and_then(last_epoch);
    let is_replaced =
        |other| last_epoch(other).zip(of_leader).is_some_and(|(own, later)| own < later);

    let mut known = evidence.replicas.iter().filter(|other| other.log.is_some());
    known.all(|other| winner.covers(other) || is_replaced(other))
}

/// Rule 4.
fn is_basis_unreliable(evidence: &Evidence, winner: &ReplicaEvidence) -> bool {
    // After a crash, deleted files look like a log that has always been empty.
    let leader = evidence.last_leader();
    if leader.is_some_and(|leader| leader.is_durable() && leader.has_entries()) {
        return false;
    }

    let Some(best) = winner.epochs() else { return true };
    let of_leader = leader.and_then(ReplicaEvidence::epochs);
    let may_be_outdated = leader.is_some_and(|leader| leader.is_presumed_empty);
    evidence.candidates().any(|(_, log)| {
        let may_be_right = of_leader.is_none_or(|last| log.extends(last));
        (may_be_right && !best.extends(log))
            || (may_be_outdated && log.last_entry() > best.last_entry())
    })
}

/// Rule 6.
fn choose_without_logs(evidence: &Evidence, mode: RecoveryMode, may_copy_win: bool) -> Choice {
    let is_forced = mode != RecoveryMode::Automatic;
    let leader = evidence.last_leader();
    let mut able = evidence
        .replicas
        .iter()
        .filter(|replica| replica.is_available() && (may_copy_win || !replica.is_unfinished_copy));

    // These are Kafka's rules, for the replicas that are not presumed empty.
    let with_data = able.clone().filter(|replica| !replica.is_presumed_empty);
    if let Some(leader) = with_data.clone().find(|replica| replica.is_last_leader)
        && evidence.is_last_leader_next
    {
        return Ok((leader.id, ElectionReason::LastLeader));
    }
    if is_forced && let Some(first) = with_data.min_by_key(|replica| replica.is_marked) {
        return Ok((first.id, ElectionReason::Forced));
    }

    // The other replicas would truncate their logs to nothing. Brokers often start together, and a
    // broker without logs to recover is unfenced first.
    let are_all_empty = evidence.are_all_presumed_empty();
    let returning = evidence.ids(ReplicaEvidence::may_return_with_data);
    if (is_forced || are_all_empty) && returning.is_empty() {
        // The operator may have copied the files to the new disks, so the last leader is still the
        // best choice.
        let best = leader.filter(|leader| leader.is_available());
        if let Some(winner) = best.or_else(|| able.next().filter(|_| is_forced)) {
            let reason = if are_all_empty {
                ElectionReason::AllPresumedEmpty
            } else {
                ElectionReason::Forced
            };
            return Ok((winner.id, reason));
        }
    }

    let complete = registered_complete_replicas(evidence);
    Err(match leader {
        _ if is_forced && evidence.replicas.iter().any(ReplicaEvidence::is_available) => {
            NoWinner::Logs { replicas: returning, has_timeout: true }
        }
        _ if !complete.is_empty() => NoWinner::CompleteLog(complete),
        None => NoWinner::UnknownLastLeader,
        Some(leader) if leader.is_presumed_empty && !are_all_empty => {
            NoWinner::EmptyLastLeader(leader.id)
        }
        Some(leader) => NoWinner::LastLeader(leader.id),
    })
}

/// Without ELR, the last leader stays in the ISR even after an operator has unregistered it.
fn registered_complete_replicas(evidence: &Evidence) -> Vec<NodeId> {
    evidence.ids(|replica| replica.is_complete() && replica.is_registered)
}

/// Replaces the reason of a wait by what keeps that wait from ever ending, if anything does.
fn name_obstacle(evidence: &Evidence, reason: NoWinner) -> NoWinner {
    let unreadable = evidence
        .replicas
        .iter()
        .filter_map(|replica| Some((replica.id, replica.read_error?.to_owned())));
    let unreadable: Vec<_> = unreadable.collect();

    match (reason, evidence.last_leader()) {
        (NoWinner::CompleteLog(replicas), _) if !replicas.is_empty() => {
            NoWinner::CompleteLog(replicas)
        }
        (_, Some(leader)) if !leader.is_registered => NoWinner::UnregisteredLastLeader(leader.id),
        (NoWinner::CompleteLog(_), _) => NoWinner::UnknownLastLeader,
        (NoWinner::Logs { .. }, _) if !unreadable.is_empty() => NoWinner::Unreadable(unreadable),
        (reason, _) => reason,
    }
}

/// What the election of `winner` is known to keep.
fn prove(evidence: &Evidence, winner: &ReplicaEvidence) -> Proof {
    if witnesses::apply_to(evidence) && evidence.replicas.len() > 1 {
        let is_complete = witnesses::is_proven_complete(evidence, winner);
        return if is_complete { Proof::CompleteLog } else { Proof::None };
    }

    // An unknown ISR has consisted of some of the replicas. If each commit has reached two logs,
    // unnoticed damage of one log loses nothing.
    let is_kept = |replica: &ReplicaEvidence| replica.is_durable() && winner.covers(replica);
    let has_all_logs = (evidence.has_unknown_isr || evidence.commits_need_follower)
        && evidence.replicas.iter().all(is_kept);
    if has_all_logs || has_complete_log(evidence, winner) {
        return Proof::CompleteLog;
    }

    let of_leader = evidence.last_leader().and_then(ReplicaEvidence::epochs);
    let logs = winner.epochs().zip(of_leader);
    let has_all = logs.is_some_and(|(own, last)| own.contains(last) == Some(true));
    if !has_all || !evidence.is_leaders_log_intact() {
        return Proof::None;
    }

    // The other logs confirm the leader's. If it could commit alone, its empty log may still be
    // what a deletion of its files has left.
    let is_confirmed = evidence.replicas.iter().all(ReplicaEvidence::is_durable)
        && covers_known_logs(evidence, winner)
        && (winner.has_entries() || evidence.commits_need_follower);
    if is_confirmed { Proof::CompleteLog } else { Proof::LastLeadersLog }
}

/// Whether `winner` has all committed records, although it is in neither the ISR nor the ELR.
fn has_complete_log(evidence: &Evidence, winner: &ReplicaEvidence) -> bool {
    // Without ELR, the last leader stays in the ISR even if a crash has cut its log. A durable log
    // survives a crash, but an empty log may be what a deletion of its files has left.
    let is_reliable = |replica: &ReplicaEvidence| {
        replica.is_complete()
            && (evidence.has_elr || (replica.is_durable() && replica.has_entries()))
    };
    evidence.replicas.iter().any(is_reliable) && contains_complete_logs(evidence, winner)
}

/// Whether `winner` contains the log of each complete replica. That also holds if there is none.
fn contains_complete_logs(evidence: &Evidence, winner: &ReplicaEvidence) -> bool {
    let mut complete = evidence.replicas.iter().filter(|replica| replica.is_complete());
    complete.all(|replica| is_contained_in(replica, winner))
}
