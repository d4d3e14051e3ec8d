//! The result of an election with its reason, in the words that the log, `quorate health` and
//! `quorate topics elect` print.

use std::fmt;

use quorate_types::NodeId;

/// The replica that an election has chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Winner {
    /// The replica's broker.
    pub id: NodeId,
    /// Why this replica wins.
    pub reason: ElectionReason,
    /// What the election is known to keep.
    pub proof: Proof,
}

/// Why a replica wins. The text continues "it leads, because".
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ElectionReason {
    /// The logs were compared.
    MostCompleteLog,
    /// The logs were compared, and their watermarks prove the winner complete.
    NewestLog,
    /// The logs cannot be compared, and Kafka elects the last leader.
    LastLeader,
    /// No replica has its old disk and its files.
    AllPresumedEmpty,
    /// Somebody has put availability first.
    Forced,
}

/// What an election is known to keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Proof {
    /// The winner contains the log of a member of the ISR or the ELR, or the durable logs of all
    /// replicas.
    CompleteLog,
    /// The winner contains the durable log of the last leader, which may have unnoticed damage.
    LastLeadersLog,
    /// Acknowledged records may be lost.
    None,
}

/// Why a partition stays without a leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NoWinner {
    /// One of these replicas has all committed records, and is expected to return.
    CompleteLog(Vec<NodeId>),
    /// These replicas must be able to lead first, with known logs. If there are none, any replica.
    Logs {
        /// The awaited replicas.
        replicas: Vec<NodeId>,
        /// Whether those that are down are skipped after a time.
        has_timeout: bool,
    },
    /// The logs cannot be compared, and this last leader cannot lead yet.
    LastLeader(NodeId),
    /// The logs of these running stock brokers cannot be read, each for this reason.
    Unreadable(Vec<(NodeId, String)>),
    /// These replicas have new disks, and only their old disks may have some records.
    NewDisk(Vec<NodeId>),
    /// These replicas have lost entries or may have, and no other log is known to be complete.
    Suspect(Vec<NodeId>),
    /// No log is proven to be the right one.
    Diverged {
        /// Whether the cause may also be that the longest log is on a new disk.
        may_be_new_disk: bool,
    },
    /// The logs cannot be compared, and nothing says which replica has led last.
    UnknownLastLeader,
    /// The last leader's broker is unregistered.
    UnregisteredLastLeader(NodeId),
    /// The logs cannot be compared, and the last leader is presumed empty.
    EmptyLastLeader(NodeId),
    /// The last leader is presumed empty, and another log contradicts what it has.
    OutdatedLastLeader {
        /// The last leader.
        leader: NodeId,
        /// The replica with the later log.
        later: NodeId,
    },
    /// No winner is proposed while the log of this running replica is unknown.
    UnreadLog(NodeId),
    /// No replica can lead with a known log.
    NoCandidate,
    /// The replica that an operator has chosen cannot lead.
    CannotLead(NodeId),
}

impl Proof {
    /// Whether the election should raise an alarm.
    pub fn may_lose_records(self) -> bool {
        self != Proof::CompleteLog
    }
}

impl NoWinner {
    /// Whether the partition stays offline even if all its brokers run.
    pub fn needs_operator(&self) -> bool {
        !matches!(self, Self::CompleteLog(_) | Self::Logs { .. } | Self::LastLeader(_))
    }

    /// The reason as a sentence without its subject, the partition.
    pub fn as_predicate(&self) -> String {
        let verb = if self.needs_operator() { "needs an operator, because" } else { "waits for" };
        format!("{verb} {self}")
    }
}

impl fmt::Display for ElectionReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::MostCompleteLog => "it has the most complete of the reported logs",
            Self::NewestLog => "it has the newest of the reported logs",
            Self::LastLeader => "it was the last leader",
            Self::AllPresumedEmpty => "all replicas are presumed empty",
            Self::Forced => "an operator or unclean.leader.election.enable has forced an election",
        })
    }
}

impl fmt::Display for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::CompleteLog => "it has all committed records",
            Self::LastLeadersLog => {
                "it has all that the last leader has synced, so a crash alone has lost nothing"
            }
            Self::None => "acknowledged records that it lacks are lost",
        })
    }
}

/// What the partition waits for, or a sentence if it [needs an operator](Self::needs_operator).
impl fmt::Display for NoWinner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CompleteLog(replicas) => {
                write!(f, "a complete log on {}", name_brokers(replicas, "or"))
            }
            Self::Logs { replicas, .. } if replicas.is_empty() => f.write_str("any replica"),
            Self::Logs { replicas, has_timeout } => {
                let limit = if *has_timeout { "" } else { ", without a timeout" };
                write!(f, "{}, to compare the logs{limit}", name_brokers(replicas, "and"))
            }
            Self::LastLeader(id) => write!(f, "its last leader, broker {id}"),

            Self::Unreadable(errors) => {
                let sentences = errors.iter().map(|(id, error)| {
                    format!("the controller cannot read the log of broker {id}: {error}")
                });
                f.write_str(&Vec::from_iter(sentences).join("; "))
            }
            Self::NewDisk(replicas) => write!(
                f,
                "{} has a new disk, and the old one may have the best log",
                name_brokers(replicas, "and")
            ),
            Self::Suspect(replicas) => write!(
                f,
                "{} may have lost entries by damage or a restore, and no other log is known to be \
                 complete",
                name_brokers(replicas, "and")
            ),
            Self::Diverged { may_be_new_disk: false } => f.write_str("the logs have diverged"),
            Self::Diverged { may_be_new_disk: true } => {
                f.write_str("the logs have diverged, or the longest is on a new disk")
            }
            Self::UnknownLastLeader => f.write_str("its last leader is unknown"),
            Self::UnregisteredLastLeader(id) => write!(
                f,
                "its last leader, broker {id}, is unregistered; if that broker still has its disk, \
                 start it again"
            ),
            Self::EmptyLastLeader(id) => {
                write!(f, "its last leader, broker {id}, has a new disk or has lost files")
            }
            Self::OutdatedLastLeader { leader, later } => write!(
                f,
                "the last leader's files may be outdated: broker {later} has later records, but may \
                 lack some of broker {leader}"
            ),
            Self::UnreadLog(id) => write!(f, "broker {id} may run, but its log is not available"),
            Self::NoCandidate => f.write_str("no replica can lead now"),
            Self::CannotLead(id) => write!(f, "broker {id} has no replica that can lead now"),
        }
    }
}

pub(in crate::replication) fn name_brokers(nodes: &[NodeId], conjunction: &str) -> String {
    let names: Vec<_> = nodes.iter().map(|node| format!("broker {node}")).collect();
    names.join(&format!(" {conjunction} "))
}
