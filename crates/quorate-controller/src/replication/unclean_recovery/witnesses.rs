//! The unforced election among replicas that store watermarks, as those of `quorate::store` do.
//!
//! Such a replica syncs what it acknowledges, and knows whether it has lost any of that: it then
//! reports its log as *suspect*. So a crash does not remove it from the ELR. A member of the ELR
//! that is not suspect is a *witness*: its log has every committed entry.
//!
//! # Rules
//!
//! 1. **Only a witness that has not crashed wins without a comparison.** Its report says so.
//! 2. **Otherwise the highest last epoch and end wins.** These leaders commit an entry only with
//!    one of their own epoch, so that log has all that a lower log has committed (Raft, section
//!    5.4.1).
//! 3. **The winner must be proven complete:** by a witness, or by the logs of all replicas if none
//!    is suspect. Such an election raises no alarm. Without a proof, an operator decides.
//! 4. **A replica that may have more is awaited.** It is skipped after the timeout, if a second log
//!    beside the witness is not suspect. That log covers a fault that the witness has not noticed.
//!    With a minimum ISR of 1, or with two replicas, there may be no second copy to wait for.

use quorate_types::NodeId;

use super::{
    Choice, ElectionReason, Evidence, LogTrust, NoWinner, ReplicaEvidence, ReplicaPresence,
    has_timed_out,
};

/// Whether these rules replace the others.
pub(super) fn apply_to(evidence: &Evidence) -> bool {
    let replicas = || evidence.replicas.iter();
    evidence.has_elr
        && !evidence.has_unknown_isr
        && replicas().any(|replica| replica.has_watermarks)
        && replicas().all(|replica| replica.has_watermarks || !replica.is_registered)
        && !replicas().all(|replica| replica.has_new_disk)
}

pub(super) fn choose(evidence: &Evidence) -> Choice {
    // Rule 2. Among equal logs the preferred replica wins, unless it is suspect or marked.
    let candidates = evidence.candidates().rev();
    let best = candidates
        .max_by_key(|(replica, log)| (log.last_entry(), replica.is_trusted(), !replica.is_marked))
        .map(|(replica, _)| replica);

    // A replica that is being unfenced may be the preferred one in a moment.
    let may_have_more = |replica: &ReplicaEvidence| {
        replica.trust == Some(LogTrust::Mending)
            || replica.status == ReplicaPresence::Unfencing
            || !best.is_some_and(|best| reaches(best, replica))
    };
    let Some(best) = best.filter(|best| is_proven_complete(evidence, best)) else {
        return Err(explain_missing_proof(evidence, evidence.ids(may_have_more)));
    };

    // Rule 4.
    let trusted_count =
        evidence.ids(|replica| replica.is_trusted() && reaches(best, replica)).len();
    let has_timeout = trusted_count > usize::from(evidence.has_spare_copy);
    let awaited = evidence.ids(|replica| {
        may_have_more(replica) && !(has_timeout && has_timed_out(evidence, replica))
    });
    if !awaited.is_empty() {
        return Err(NoWinner::Logs { replicas: awaited, has_timeout });
    }
    Ok((best.id, ElectionReason::NewestLog))
}

/// Rule 3.
pub(super) fn is_proven_complete(evidence: &Evidence, winner: &ReplicaEvidence) -> bool {
    let is_kept = |replica: &ReplicaEvidence| replica.is_trusted() && reaches(winner, replica);
    evidence.replicas.iter().any(|replica| replica.is_in_elr && is_kept(replica))
        || evidence.replicas.iter().all(is_kept)
}

/// Whether both logs are known, and `other` does not rank higher.
fn reaches(replica: &ReplicaEvidence, other: &ReplicaEvidence) -> bool {
    let logs = replica.epochs().zip(other.epochs());
    logs.is_some_and(|(own, theirs)| own.last_entry() >= theirs.last_entry())
}

fn explain_missing_proof(evidence: &Evidence, mut awaited: Vec<NodeId>) -> NoWinner {
    let is_suspect = |replica: &ReplicaEvidence| replica.trust.is_some_and(LogTrust::is_suspect);
    let suspects = evidence.ids(is_suspect);
    let witnesses = evidence.ids(|replica| replica.is_in_elr && !is_suspect(replica));
    if !witnesses.is_empty() {
        return NoWinner::CompleteLog(witnesses);
    }

    awaited.retain(|id| !suspects.contains(id));
    if !awaited.is_empty() {
        return NoWinner::Logs { replicas: awaited, has_timeout: false };
    }

    let new_disks = evidence.ids(|replica| replica.has_new_disk);
    if new_disks.is_empty() { NoWinner::Suspect(suspects) } else { NoWinner::NewDisk(new_disks) }
}
