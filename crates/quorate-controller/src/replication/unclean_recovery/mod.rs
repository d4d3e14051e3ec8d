//! Chooses a leader when no replica of the ISR or the ELR can lead (unclean recovery, the second
//! part of KIP-966).
//!
//! Followers truncate whatever their leader lacks. Kafka elects the last leader in this situation,
//! even if that replica has lost its log, and so erases the intact copies. Our brokers instead
//! report the log of each replica whose partition has no leader, and a full node
//! [reads](super::log_reads) the logs of stock brokers.
//!
//! Every election, also that of `quorate topics elect`, begins with the same [ranking] of this
//! [`Evidence`]. The ranking names the best log and the [risks](Risk) of its election. A mode never
//! changes the best log. It only says which risks it accepts:
//!
//! | Mode | Accepts | Because |
//! |---|---|---|
//! | all | a wait whose timeout has passed, or whose broker is unregistered and stopped | the ranking allows a timeout only beside a log that is known to be complete |
//! | all | every risk, if a log can never become known and the last leader is kept | Kafka's rule is all that is left |
//! | `Forced`, `Requested` | every risk, after a few seconds for the replicas that run | the topic or an operator has put availability first |
//! | `Named` | every risk of the replica that an operator has chosen instead | the command has printed those risks |
//!
//! `Forced` accepts nothing more after a recovery of the controllers, which has taken the leader
//! away without any failure of the brokers. Neither does it if only unfinished copies can lead,
//! because the repair must cause no loss. Kafka lacks that rule, so it holds only in clusters that
//! have the repair's key.

mod collect;
mod evidence;
mod ranking;
#[cfg(test)]
mod tests;
mod wire;

use std::time::Duration;

use quorate_types::NodeId;

pub(super) use self::collect::{can_lead_from_elr, collect_evidence, has_repair_key, is_returning};
pub use self::evidence::{Evidence, KnownLog, LogAccess, ReplicaEvidence, ReplicaPresence};
pub use self::ranking::{Ranking, Risk, RiskKind};

/// How long an election waits by default for a replica that it may skip.
pub(crate) const DEFAULT_RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a forced election waits for a running replica.
pub(super) const FORCED_ELECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// Who wants an election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RecoveryMode {
    /// The controller elects by itself.
    Automatic,
    /// The topic has `unclean.leader.election.enable`.
    Forced,
    /// An operator has requested an unclean election.
    Requested,
    /// An operator has chosen this replica.
    Named(NodeId),
}

/// The replica that an election has chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Winner {
    pub id: NodeId,
    /// Whether the winner is known to have all committed records.
    pub is_proven: bool,
    /// Whether an automatic election would have waited.
    pub is_forced: bool,
}

/// Decides an election.
///
/// # Errors
/// The ranking, with the risks that keep the partition without a leader.
pub(super) fn decide<'a>(
    evidence: &'a Evidence<'a>,
    mode: RecoveryMode,
) -> Result<Winner, Ranking<'a>> {
    let mut ranking = match mode {
        RecoveryMode::Named(id) => Ranking::with_winner(evidence, evidence.available(id)),
        _ => Ranking::new(evidence),
    };
    let Some(best) = ranking.best else { return Err(ranking) };

    ranking.risks.retain(|risk| !is_always_accepted(evidence, best, risk));
    let is_forced = !ranking.risks.is_empty() || matches!(mode, RecoveryMode::Named(_));
    ranking.risks.retain(|risk| !mode.accepts(evidence, risk));
    if !ranking.risks.is_empty() {
        return Err(ranking);
    }

    // A fault of the rules must cost availability, and no records.
    if !is_forced && !needs_no_consent(evidence, best) {
        debug_assert!(false, "the election of replica {} is not safe: {evidence:?}", best.id);
        return Err(ranking);
    }
    Ok(Winner { id: best.id, is_proven: ranking.is_proven, is_forced })
}

fn is_always_accepted(evidence: &Evidence, best: &ReplicaEvidence, risk: &Risk) -> bool {
    // A running broker registers again if an operator has unregistered it by mistake.
    let is_gone = !risk.replica.is_registered && !risk.replica.is_running();
    if risk.has_timeout && (evidence.has_timed_out || is_gone) {
        return true;
    }

    let is_kept = |leader: &ReplicaEvidence| {
        leader.is_available() && !leader.is_presumed_empty && best.covers(leader)
    };
    evidence.has(|replica| replica.source == LogAccess::Unknown)
        && !evidence.has(ReplicaEvidence::is_complete)
        && evidence.last_leader().is_some_and(is_kept)
}

impl RecoveryMode {
    fn accepts(self, evidence: &Evidence, risk: &Risk) -> bool {
        match self {
            Self::Automatic => false,
            Self::Forced if evidence.has_unknown_isr => false,
            Self::Forced if evidence.has_repair_key && evidence.has_only_copies() => false,
            Self::Forced | Self::Requested => !is_worth_a_delay(evidence, risk),
            Self::Named(_) => true,
        }
    }
}

/// Whether even a forced election waits for the replica.
fn is_worth_a_delay(evidence: &Evidence, risk: &Risk) -> bool {
    // Brokers often start together, and a broker without logs to recover is unfenced first.
    let may_be_empty = |other: &ReplicaEvidence| other.is_presumed_empty || other.is_copy();
    let has_only_empty_logs = evidence.candidates().all(may_be_empty);
    let is_returning = risk.replica.may_return_with_data() && !evidence.can_win(risk.replica);
    risk.kind.is_wait() && (risk.replica.is_expected || (has_only_empty_logs && is_returning))
}

/// Checks what every election guarantees that nobody has forced: no running replica is ahead, and
/// the winner keeps a log that has had all committed records, or else every log.
fn needs_no_consent(evidence: &Evidence, winner: &ReplicaEvidence) -> bool {
    let is_kept = |other: &ReplicaEvidence| match evidence.has_watermarks {
        true => other.is_trusted() && winner.last_entry() >= other.last_entry(),
        false => !other.is_presumed_empty && winner.covers(other),
    };
    let has_had_all = |other: &ReplicaEvidence| {
        other.is_eligible || (other.is_last_leader && !evidence.has_watermarks)
    };
    winner.is_available()
        && !evidence.has(|other| other.is_available() && other.is_ahead_of(winner))
        && (evidence.replicas.len() == 1
            || evidence.has(|other| has_had_all(other) && is_kept(other))
            || evidence.replicas.iter().all(is_kept))
}
