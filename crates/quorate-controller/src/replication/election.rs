//! Elects the leader of a partition among its replicas.
//!
//! A replica is *acceptable* if its broker is active and its directory online. It is *valid* if it
//! also has all acknowledged records: it is in the ISR or, if the ISR is empty, in the ELR
//! (KIP-966).
//!
//! | Mode | Tries in order |
//! |---|---|
//! | [`Election::Online`] | the current leader, the first valid replica, the last known leader |
//! | [`Election::Unclean`], [`Election::Requested`] | the same, then the first acceptable replica |
//! | [`Election::Preferred`] | the first replica, the current leader, the first valid one of the others, the last known leader |
//! | [`Election::Named`] | the named replica, even if it is presumed empty |
//!
//! The last known leader is a candidate only if ISR and ELR are both empty. It may lack
//! acknowledged records, so its election counts as unclean.
//!
//! These are Kafka's rules. [`choose_unclean_leader`] replaces their unclean choices where the
//! controller knows more about the logs.
//!
//! A replica on a marked broker never counts as preferred. Among the valid or acceptable replicas,
//! it is chosen only if all of them are marked.

use quorate_types::NodeId;

use super::unclean_recovery::{RecoveryDecision, UncleanRecovery};

/// How a leader is elected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Election {
    /// Keeps the current leader if it is valid, else takes a valid replica.
    Online,
    /// Like [`Election::Online`], but takes any acceptable replica if none is valid.
    Unclean,
    /// An unclean election that an operator has requested. As a last resort, it also takes an
    /// unfinished copy.
    Requested,
    /// Moves the leadership to the first replica if that is valid.
    Preferred,
    /// Takes this replica, uncleanly if necessary, or none.
    Named(NodeId),
}

/// The state that an election depends on, including the pending changes of the partition.
#[derive(Debug, Clone, Copy)]
pub(super) struct LeaderCandidates<'a> {
    /// The current leader.
    pub current_leader: Option<NodeId>,
    /// The replicas, the preferred one first.
    pub replicas: &'a [NodeId],
    /// The in-sync replicas.
    pub isr: &'a [NodeId],
    /// The eligible leader replicas; empty if ELR is off.
    pub elr: &'a [NodeId],
    /// The last leader of a partition that lost all valid replicas; `None` if ELR is off.
    pub last_known_leader: Option<NodeId>,
}

/// The result of an election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ElectionResult {
    /// The leader, if there is a candidate.
    pub leader: Option<NodeId>,
    /// Whether the leader may lack acknowledged records.
    pub unclean: bool,
}

/// Elects a leader among `candidates`. `acceptable` says which replicas could lead.
pub(super) fn elect_leader(
    mode: Election,
    candidates: LeaderCandidates<'_>,
    acceptable: impl Fn(NodeId) -> bool,
    is_marked: impl Fn(NodeId) -> bool,
) -> ElectionResult {
    let valid = |node: NodeId| candidates.has_all_acknowledged_records(node) && acceptable(node);

    if let Election::Named(node) = mode {
        let leader = Some(node).filter(|node| valid(*node));
        return ElectionResult { leader, unclean: false };
    }

    // A valid leader is kept, because every change of the leader interrupts its clients.
    let current = candidates.current_leader.filter(|node| valid(*node));
    let preferred = match mode {
        Election::Preferred => {
            candidates.replicas.first().copied().filter(|node| valid(*node) && !is_marked(*node))
        }
        Election::Online | Election::Unclean | Election::Requested | Election::Named(_) => None,
    };
    let clean =
        preferred.or(current).or_else(|| first_unmarked(candidates.replicas, valid, &is_marked));
    if clean.is_some() {
        return ElectionResult { leader: clean, unclean: false };
    }

    // No replica is known to have all records. The last leader is the most likely to have them.
    let last_known = candidates
        .last_known_leader
        .filter(|node| candidates.isr.is_empty() && candidates.elr.is_empty() && acceptable(*node));
    let any = || match mode {
        Election::Unclean | Election::Requested => {
            first_unmarked(candidates.replicas, &acceptable, &is_marked)
        }
        Election::Online | Election::Preferred | Election::Named(_) => None,
    };
    let leader = last_known.or_else(any);
    ElectionResult { leader, unclean: leader.is_some() }
}

/// Chooses among the `candidates`, of which none is valid.
pub(super) fn choose_unclean_leader(
    mode: Election,
    candidates: LeaderCandidates<'_>,
    recovery: UncleanRecovery<'_>,
) -> Option<NodeId> {
    let is_replica = |node: &NodeId| candidates.replicas.contains(node);
    if let Election::Named(node) = mode {
        return Some(node).filter(|node| is_replica(node) && recovery.is_available(*node));
    }

    let is_forced = matches!(mode, Election::Unclean | Election::Requested);
    let choose = |decision, may_win: &dyn Fn(NodeId) -> bool| match decision {
        RecoveryDecision::Elect(winner) => Some(winner),
        RecoveryDecision::CannotCompare => {
            // Kafka's rules never accept a replica that is presumed empty.
            let active = recovery.active;
            let acceptable = |node| active.can_lead(recovery.partition, node) && may_win(node);
            let kafka = elect_leader(mode, candidates, acceptable, |node| active.is_marked(node));
            kafka.leader.or_else(|| choose_presumed_empty(is_forced, recovery, may_win))
        }
        RecoveryDecision::WaitForCompleteReplica
        | RecoveryDecision::WaitFor(_)
        | RecoveryDecision::Diverged => None,
    };

    let mut leader = choose(recovery.decide(is_forced), &|node| !recovery.is_unfinished_copy(node));
    if leader.is_none() && mode == Election::Requested {
        leader = choose(recovery.compare_logs(is_forced), &|_| true);
    }
    leader.filter(is_replica)
}

fn choose_presumed_empty(
    is_forced: bool,
    recovery: UncleanRecovery<'_>,
    may_win: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    // The other replicas would truncate their logs to nothing.
    if !is_forced && !recovery.replicas().all(|node| recovery.partition.is_presumed_empty(node)) {
        return None;
    }

    // Brokers often start together, and a broker without logs to recover is unfenced first.
    if recovery.replicas().any(|node| recovery.may_return_with_data(node)) {
        return None;
    }

    // The operator may have copied the files to the new disks, so the last leader is still the best
    // choice.
    match recovery.last_leader() {
        Some(leader) if recovery.is_available(leader) => Some(leader),
        _ if !is_forced => None,
        _ => recovery.replicas().find(|node| recovery.is_available(*node) && may_win(*node)),
    }
}

/// The first replica that can lead and has no mark, or else the first that can lead.
fn first_unmarked(
    replicas: &[NodeId],
    can_lead: impl Fn(NodeId) -> bool,
    is_marked: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let mut able = replicas.iter().copied().filter(|node| can_lead(*node));
    let first = able.next()?;
    if !is_marked(first) {
        return Some(first);
    }
    Some(able.find(|node| !is_marked(*node)).unwrap_or(first))
}

impl LeaderCandidates<'_> {
    /// Whether `node` has all acknowledged records.
    fn has_all_acknowledged_records(&self, node: NodeId) -> bool {
        self.isr.contains(&node) || (self.isr.is_empty() && self.elr.contains(&node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes by their digits: `"12"` is nodes 1 and 2.
    fn parse_nodes(digits: &str) -> Vec<NodeId> {
        digits.bytes().map(|digit| NodeId(i32::from(digit - b'0'))).collect()
    }

    /// Leader, replicas, ISR, ELR, last known leader and available nodes.
    type ElectionCase = [&'static str; 6];

    fn run_election(case: &ElectionCase, mode: Election) -> String {
        let [leader, replicas, isr, elr, last, up] = case;
        let up = parse_nodes(up);
        let elected = elect_leader(
            mode,
            LeaderCandidates {
                current_leader: parse_nodes(leader).first().copied(),
                replicas: &parse_nodes(replicas),
                isr: &parse_nodes(isr),
                elr: &parse_nodes(elr),
                last_known_leader: parse_nodes(last).first().copied(),
            },
            |node| up.contains(&node),
            |_| false,
        );
        let leader = elected.leader.map_or("-".to_string(), |node| node.to_string());
        if elected.unclean { format!("{leader}!") } else { leader }
    }

    #[test]
    fn every_election_tries_its_candidates_in_order() {
        // The expected leaders: online, unclean, preferred; "!" marks an unclean choice.
        let table = [
            (["2", "123", "123", "", "", "123"], ["2", "2", "1"]),
            (["1", "123", "123", "", "", "23"], ["2", "2", "2"]),
            (["3", "123", "23", "", "", "123"], ["3", "3", "3"]),
            (["1", "123", "1", "", "", "23"], ["-", "2!", "-"]),
            (["", "123", "", "23", "", "13"], ["3", "3", "3"]),
            (["", "123", "", "23", "2", "1"], ["-", "1!", "-"]),
            (["", "123", "", "", "3", "13"], ["3!", "3!", "3!"]),
            (["", "123", "", "", "3", "1"], ["-", "1!", "-"]),
            (["", "123", "", "", "", "123"], ["-", "1!", "-"]),
            (["", "123", "3", "12", "", "12"], ["-", "1!", "-"]),
            (["", "123", "123", "", "", ""], ["-", "-", "-"]),
        ];
        for (case, expected) in &table {
            let modes = [Election::Online, Election::Unclean, Election::Preferred];
            let leaders = modes.map(|mode| run_election(case, mode));
            assert_eq!(leaders, *expected, "{case:?}");
        }
    }
}
