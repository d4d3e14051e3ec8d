//! Elects the leader of a partition among its replicas.
//!
//! A replica is *acceptable* if its broker is active and its directory online. It is *valid* if it
//! also has all acknowledged records: it is in the ISR or, if the ISR is empty, in the ELR
//! (KIP-966).
//!
//! | Mode | Tries in order |
//! |---|---|
//! | [`Election::Online`], [`Election::Unclean`], [`Election::Requested`] | the current leader, the first valid replica |
//! | [`Election::Preferred`] | the first replica, the current leader, the first valid one of the others |
//! | [`Election::Named`] | the named replica |
//!
//! These are Kafka's rules. If no replica is valid, the [unclean recovery](super::unclean_recovery)
//! decides.
//!
//! A replica on a marked broker never counts as preferred. Among the valid replicas, it is chosen
//! only if all of them are marked.

use quorate_types::NodeId;

use super::unclean_recovery::RecoveryMode;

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

impl Election {
    /// The kind of unclean recovery, if no replica is valid.
    pub(super) fn recovery_mode(self) -> RecoveryMode {
        match self {
            Election::Online | Election::Preferred => RecoveryMode::Automatic,
            Election::Unclean => RecoveryMode::Forced,
            Election::Requested => RecoveryMode::Requested,
            Election::Named(node) => RecoveryMode::Named(node),
        }
    }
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
}

/// Elects a valid replica among `candidates`. `acceptable` says which replicas could lead.
pub(super) fn elect_leader(
    mode: Election,
    candidates: LeaderCandidates<'_>,
    acceptable: impl Fn(NodeId) -> bool,
    is_marked: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let valid = |node: NodeId| candidates.has_all_acknowledged_records(node) && acceptable(node);

    if let Election::Named(node) = mode {
        return Some(node).filter(|node| valid(*node));
    }

    // A valid leader is kept, because every change of the leader interrupts its clients.
    let current = candidates.current_leader.filter(|node| valid(*node));
    let preferred = match mode {
        Election::Preferred => {
            candidates.replicas.first().copied().filter(|node| valid(*node) && !is_marked(*node))
        }
        Election::Online | Election::Unclean | Election::Requested | Election::Named(_) => None,
    };
    preferred.or(current).or_else(|| first_unmarked(candidates.replicas, valid, &is_marked))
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

    /// Leader, replicas, ISR, ELR and available nodes.
    type ElectionCase = [&'static str; 5];

    fn run_election(case: &ElectionCase, mode: Election) -> String {
        let [leader, replicas, isr, elr, up] = case;
        let up = parse_nodes(up);
        let elected = elect_leader(
            mode,
            LeaderCandidates {
                current_leader: parse_nodes(leader).first().copied(),
                replicas: &parse_nodes(replicas),
                isr: &parse_nodes(isr),
                elr: &parse_nodes(elr),
            },
            |node| up.contains(&node),
            |_| false,
        );
        elected.map_or("-".to_string(), |node| node.to_string())
    }

    #[test]
    fn every_election_tries_its_candidates_in_order() {
        // The expected leaders: online, unclean, preferred.
        let table = [
            (["2", "123", "123", "", "123"], ["2", "2", "1"]),
            (["1", "123", "123", "", "23"], ["2", "2", "2"]),
            (["3", "123", "23", "", "123"], ["3", "3", "3"]),
            (["1", "123", "1", "", "23"], ["-", "-", "-"]),
            (["", "123", "", "23", "13"], ["3", "3", "3"]),
            (["", "123", "", "23", "1"], ["-", "-", "-"]),
            (["", "123", "", "", "123"], ["-", "-", "-"]),
            (["", "123", "3", "12", "12"], ["-", "-", "-"]),
            (["", "123", "123", "", ""], ["-", "-", "-"]),
        ];
        for (case, expected) in &table {
            let modes = [Election::Online, Election::Unclean, Election::Preferred];
            let leaders = modes.map(|mode| run_election(case, mode));
            assert_eq!(leaders, *expected, "{case:?}");
        }
    }
}
