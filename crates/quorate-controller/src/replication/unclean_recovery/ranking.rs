//! Finds the best log, and what its election could erase. Nothing here depends on who asks.
//!
//! Each replica begins with every [risk](RiskKind) that its log and its disk leave open. Only a
//! proof removes a risk, and the proofs depend on the kind of evidence.
//!
//! # With watermarks
//!
//! A store's replica syncs what it acknowledges, and knows whether it has lost any of that. So a
//! crash does not remove it from the ELR. Its log is *trusted* if it is on its last disk, and its
//! watermark shows no loss. A trusted member of the ELR is a *witness* of all committed entries.
//!
//! 1. **The highest last epoch and end is best.** These leaders commit an entry only with one of
//!    their own epoch, so that log has all that a lower log has committed (Raft, section 5.4.1).
//! 2. **A log is complete if it reaches a witness, or all replicas and each is trusted.**
//! 3. **Even then, a replica that may have more is awaited.** The timeout ends that wait beside a
//!    second trusted log, which covers a fault that the witness has not noticed. With a minimum ISR
//!    of 1, or with two replicas, there may be no second copy to wait for.
//!
//! # Without watermarks
//!
//! 4. **The best log is behind no other, and contains the last leader's.** The highest epoch proves
//!    nothing: A and B hold x from epoch 1, C appends y in epoch 2, and B commits x in epoch 3. C
//!    has the highest epoch, but lacks x (Raft, figure 8).
//! 5. **A log is complete if it covers a member of the ISR or the ELR.**
//! 6. **The last leader had all committed records.** So a tail of an earlier epoch than the end of
//!    its log is abandoned. If that log syncs, all that contradicts it is abandoned.
//! 7. **If that log is also intact, the other disks do not matter,** and the timeout ends the wait
//!    for replicas that are down. An empty log is not intact, because deleted files look the same.
//!
//! In both cases, a replica that is presumed empty proves nothing, and an only replica has no risk.

use quorate_metadata::__private::watermarks::LogTrust;

use super::{Evidence, LogAccess, ReplicaEvidence, ReplicaPresence};

/// The replica that should lead, and what speaks against its election now.
#[derive(Debug, Clone)]
pub struct Ranking<'a> {
    /// `None` if no replica can lead.
    pub best: Option<&'a ReplicaEvidence<'a>>,
    /// In the order of the replicas.
    pub risks: Vec<Risk<'a>>,
    /// Whether the best log is known to have all committed records.
    pub is_proven: bool,
}

/// A replica that may have acknowledged records which the best log lacks.
#[derive(Debug, Clone, Copy)]
pub struct Risk<'a> {
    /// The replica.
    pub replica: &'a ReplicaEvidence<'a>,
    /// Why it may have such records.
    pub kind: RiskKind,
    /// Whether the timeout ends the wait for the replica.
    pub has_timeout: bool,
}

/// Why a replica may have records that the best log lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RiskKind {
    /// Its log is unknown.
    Unknown,
    /// Its log is higher, but the replica cannot lead yet.
    Ahead,
    /// It has reported only the entries before a damaged one, and the others may still mend that.
    Mending,
    /// It can lead in a moment, and may then be preferred or win a clean election.
    Unfencing,
    /// The best log does not cover its log.
    Diverged,
    /// Its old disk may have more.
    NewDisk,
    /// It has lost entries or may have, and their bytes may still exist.
    Suspect,
}

impl RiskKind {
    /// Whether the risk can go away without an operator.
    pub fn is_wait(self) -> bool {
        matches!(self, Self::Unknown | Self::Ahead | Self::Mending | Self::Unfencing)
    }
}

impl<'a> Ranking<'a> {
    /// Ranks the replicas.
    pub fn new(evidence: &'a Evidence<'a>) -> Ranking<'a> {
        // Among equal logs the preferred replica wins, unless it is doubtful or marked.
        let candidates = evidence.candidates().rev();
        let tie = |replica: &ReplicaEvidence| {
            (!replica.is_suspect(), !replica.is_copy(), !replica.is_marked)
        };
        let best = if evidence.has_watermarks {
            candidates.max_by_key(|replica| (replica.last_entry(), tie(replica)))
        } else {
            candidates.max_by_key(|replica| (rank_by_last_leader(evidence, replica), tie(replica)))
        };
        Ranking::with_winner(evidence, best)
    }

    /// The risks of electing `best`, whether or not its log is the best.
    pub fn with_winner(
        evidence: &'a Evidence<'a>,
        best: Option<&'a ReplicaEvidence<'a>>,
    ) -> Ranking<'a> {
        let risks = evidence.replicas.iter().flat_map(|replica| open_risks(best, replica));
        let mut ranking = Ranking { best, risks: risks.collect(), is_proven: false };
        match best {
            Some(best) if evidence.has_watermarks => ranking.prove_by_watermarks(evidence, best),
            Some(best) if !best.is_presumed_empty => ranking.prove_by_logs(evidence, best),
            _ => {}
        }
        if best.is_some() && evidence.replicas.len() == 1 {
            ranking.risks.clear();
        }
        ranking
    }

    /// Rules 2 and 3.
    fn prove_by_watermarks(&mut self, evidence: &Evidence, best: &ReplicaEvidence) {
        let is_kept = |other: &ReplicaEvidence| {
            other.is_trusted()
                && best.log.is_some()
                && best.last_entry() >= other.last_entry()
                && !best.lacks_start_of(other)
        };

        // The metadata does not record that an only replica has changed its disk.
        self.is_proven = evidence.has(|other| other.is_eligible && is_kept(other))
            || (evidence.replicas.len() > 1 && evidence.replicas.iter().all(is_kept));
        if !self.is_proven {
            return;
        }

        let older = evidence.replicas.iter().filter(|other| !other.is_copy());
        let needs_second_log = evidence.commits_need_follower && older.clone().count() > 2;
        let has_timeout = !needs_second_log || older.filter(|other| is_kept(other)).count() > 1;
        self.risks.retain(|risk| risk.kind.is_wait());
        self.risks.iter_mut().for_each(|risk| risk.has_timeout |= has_timeout);
    }

    /// Rules 5 to 7.
    fn prove_by_logs(&mut self, evidence: &Evidence, best: &ReplicaEvidence) {
        if evidence.has(|other| other.is_complete() && best.covers(other)) {
            self.is_proven = true;
            return self.risks.retain(|risk| risk.kind == RiskKind::Unfencing);
        }

        let leader = evidence.last_leader();
        let leader = leader.filter(|leader| !leader.is_suspect() && best.covers(leader));
        let of_leader = leader.and_then(ReplicaEvidence::last_entry);
        let is_synced = of_leader.is_some() && leader.is_some_and(ReplicaEvidence::is_durable);
        let is_intact = is_synced && !evidence.is_last_leader_behind;

        let is_earlier = |other: &ReplicaEvidence| {
            other.last_entry().zip(of_leader).is_some_and(|(own, last)| own.0 < last.0)
        };
        self.risks.retain(|risk| risk.kind != RiskKind::Diverged || !is_earlier(risk.replica));

        // The alarm stays unless the other logs confirm the leader's. If each commit has reached
        // two logs, unnoticed damage of one log loses nothing.
        self.is_proven = evidence.replicas.iter().all(ReplicaEvidence::is_durable)
            && self.risks.iter().all(|risk| risk.kind == RiskKind::Unfencing)
            && (is_intact || evidence.commits_need_follower || evidence.has_unknown_isr);
        self.risks.retain(|risk| match risk.kind {
            RiskKind::Diverged => !is_synced,
            kind => kind.is_wait() || !is_intact,
        });

        // A running replica is about to report, unless a placeholder hides that it is offline.
        let may_skip = is_intact
            && leader.is_some_and(ReplicaEvidence::is_available)
            && !evidence.has(ReplicaEvidence::is_complete);
        for Risk { replica, has_timeout, .. } in &mut self.risks {
            *has_timeout |= may_skip && (!replica.is_running() || replica.is_presumed_empty);
        }
    }
}

/// Rule 4. The last entries alone would prefer a log that has lost its start, and say nothing about
/// a log that has expired or is unknown.
fn rank_by_last_leader(evidence: &Evidence, replica: &ReplicaEvidence) -> impl Ord + use<> {
    let is_behind = evidence.candidates().any(|other| other.is_ahead_of(replica));

    let leader = evidence.last_leader().filter(|leader| !leader.is_presumed_empty);
    let of_leader = leader.and_then(ReplicaEvidence::epochs);
    let are_all_known = evidence.candidates().all(|other| other.log.is_some());
    let by_log = replica.epochs().filter(|_| are_all_known).map(|log| {
        (
            of_leader.is_none_or(|last| log.contains(last) != Some(false)),
            log.last_entry(),
            log.end(),
        )
    });

    // Beside stock brokers the last leader wins in doubt, as in Kafka. If all disks are new, the
    // operator may have copied the files.
    let is_kafkas_choice =
        replica.is_last_leader && evidence.has(|other| other.source != LogAccess::Report);
    let has_data = !replica.is_presumed_empty;
    (!is_behind, is_kafkas_choice && has_data, by_log, has_data, is_kafkas_choice)
}

/// What the log and the disk of `replica` leave open, before any proof.
fn open_risks<'a>(
    best: Option<&ReplicaEvidence>,
    replica: &'a ReplicaEvidence<'a>,
) -> impl Iterator<Item = Risk<'a>> + use<'a> {
    let is_higher = best.is_none_or(|best| replica.last_entry() > best.last_entry());
    let of_log = match replica.log {
        None => Some(RiskKind::Unknown),
        Some(_) if best.is_some_and(|best| best.covers(replica)) => None,
        Some(_) if is_higher && !replica.is_available() => Some(RiskKind::Ahead),
        Some(_) => Some(RiskKind::Diverged),
    };
    let of_damage = match replica.trust() {
        Some(LogTrust::Mending) => Some(RiskKind::Mending),
        _ => (replica.is_suspect() && !replica.has_new_disk).then_some(RiskKind::Suspect),
    };
    let of_disk = replica.has_new_disk.then_some(RiskKind::NewDisk);
    let of_status = (replica.status == ReplicaPresence::Unfencing).then_some(RiskKind::Unfencing);

    let kinds = [of_log, of_damage, of_disk, of_status].into_iter().flatten();
    kinds.map(move |kind| Risk { replica, kind, has_timeout: kind == RiskKind::Unfencing })
}
