//! What operators learn about the balancer.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use quorate_metadata::{MetadataImage, PartitionId};
use quorate_placement::balancer::Move;
use quorate_types::NodeId;

/// The maximum number of moves that an event lists. Further moves are only counted.
const MAX_EXAMPLES: usize = 8;

/// The state of the balancer on the active controller. The counters start at zero when the
/// controller becomes active.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BalancerStatus {
    /// The number of shards that the balancer is moving.
    pub moves_in_flight: usize,
    /// The number of started moves, by the [name of their
    /// reason](quorate_placement::balancer::MoveReason::name).
    pub started_moves: BTreeMap<&'static str, u64>,
    /// The started moves whose shard has not reached its target, or has not stayed there.
    pub failed_move_count: u64,
    /// The planned moves that were invalid, or had become invalid before they could start.
    pub dropped_move_count: u64,
    /// The plans that have ended.
    pub plan_count: u64,
    /// The plans that have failed, for example with a panic or a timeout.
    pub failed_plan_count: u64,
    /// How long the last plan has taken, in steps of about 10 ms.
    pub last_plan_time: Duration,
    /// What was wrong with the last plan. The message can contain text from a user's balancer.
    pub failure: Option<String>,
    /// Explanations of what the last plan has left undone, and why. They can contain topic names.
    pub obstacles: Vec<String>,
    /// The repair of replicas.
    pub repair: RepairStatus,
}

/// How far the replicas of dead and draining brokers have moved. All fields are empty while the
/// [repair is off](quorate_metadata::balancing::BalancerSettings::replace_after).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RepairStatus {
    /// The dead and the draining brokers that still have replicas.
    pub leaving_brokers: Vec<NodeId>,
    /// The number of replicas on those brokers.
    pub remaining_replicas: usize,
    /// The fenced brokers that make up an outage, in which no broker is declared dead. Empty if
    /// there is no outage.
    pub outage: Vec<NodeId>,
    /// The number of replicas on those brokers.
    pub outage_replicas: usize,
    /// The brokers that are down but not dead yet, with the time until their repair begins. Empty
    /// during an outage.
    pub countdowns: BTreeMap<NodeId, Duration>,
    /// The number of new replicas that are catching up.
    pub copy_count: usize,
    /// How long this active controller has waited for the oldest of them.
    pub oldest_copy_age: Option<Duration>,
    /// The partitions whose next replacement cannot begin, by the reason.
    pub waiting: BTreeMap<WaitReason, WaitingPartitions>,
    /// The dead and the draining brokers with replicas that stay until an operator acts. Their
    /// partitions are also among those that are `waiting`.
    pub blocked: BTreeMap<NodeId, BlockedReplicas>,
    /// Why the repair has no current plan, for example because the placer hangs.
    pub failure: Option<String>,
}

/// Why the repair of a partition waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum WaitReason {
    /// The partition has no leader to copy from.
    NoLeader,
    /// Each broker has a replica of the partition, is marked, cordoned or dead, or would add a
    /// violation of the placer's rules.
    NoReceiver,
    /// The placer has panicked.
    PlacerFailed,
    /// The best receiver is down, but not dead.
    ReceiverDown,
    /// The best receiver makes as many copies as it may.
    ReceiverBusy,
    /// A copy has exceeded its timeout, and goes on because no other broker can take it.
    SlowCopy,
    /// The balancer is paused.
    Paused,
}

impl WaitReason {
    /// Whether the wait lasts until an operator acts. A partition without a leader is a problem of
    /// its own, which often ends when a broker returns.
    pub fn needs_operator(self) -> bool {
        matches!(self, WaitReason::NoReceiver | WaitReason::PlacerFailed | WaitReason::Paused)
    }
}

/// The replicas of one broker that stay until an operator acts.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BlockedReplicas {
    /// The number of replicas.
    pub count: usize,
    /// What the most urgent of them waits for.
    pub reason: WaitReason,
    /// The name of its partition, followed by details. The text can come from a user's placer.
    pub example: String,
}

/// The partitions that wait for one reason.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WaitingPartitions {
    /// The number of partitions.
    pub count: usize,
    /// The name of one partition, followed by details. The text can come from a user's placer.
    pub example: String,
}

impl RepairStatus {
    /// The number of replicas that stay on dead or draining brokers, or on the brokers of an
    /// outage, until an operator acts.
    pub fn blocked_replicas(&self) -> usize {
        self.outage_replicas + self.blocked.values().map(|blocked| blocked.count).sum::<usize>()
    }

    /// Sentences for an operator. They name topics only with `shows_names`.
    pub fn describe(&self, shows_names: bool) -> Vec<String> {
        let mut notes = Vec::from_iter(self.describe_outage().map(|outage| outage + "."));
        notes.extend(self.describe_progress(shows_names));
        notes.extend(self.describe_waits(true, shows_names));
        notes
    }

    /// The outage and what to do about it, without the last full stop.
    pub fn describe_outage(&self) -> Option<String> {
        (!self.outage.is_empty()).then(|| {
            format!(
                "Brokers {} are down together, which looks like an outage, so none is declared dead. If a \
                 broker is gone for good, run `quorate brokers drain ID` to replace its replicas",
                join_ids(&self.outage)
            )
        })
    }

    /// The part of [`describe`](Self::describe) that needs no operator.
    pub fn describe_progress(&self, shows_names: bool) -> Vec<String> {
        let mut notes = Vec::new();
        if self.remaining_replicas > 0 {
            let brokers = join_ids(&self.leaving_brokers);
            let count = self.remaining_replicas;
            notes.push(format!(
                "{count} replica(s) remain on the dead or draining broker(s) {brokers}."
            ));
        }
        if let Some(age) = self.oldest_copy_age {
            let count = self.copy_count;
            notes.push(format!(
                "{count} replica(s) are being copied, the oldest for {} s.",
                age.as_secs()
            ));
        }

        notes.extend(self.describe_waits(false, shows_names));
        notes
    }

    fn describe_waits(
        &self,
        needs_operator: bool,
        shows_names: bool,
    ) -> impl Iterator<Item = String> {
        let waits = self.waiting.iter();
        let selected = waits.filter(move |(reason, _)| reason.needs_operator() == needs_operator);
        selected.map(move |(reason, WaitingPartitions { count, example })| {
            let example = example.trim_end_matches([' ', '.']);
            let example =
                if shows_names { format!(" For example, {example}.") } else { String::new() };
            format!("The repair of {count} partition(s) waits for {reason}.{example}")
        })
    }
}

/// What the partition waits for.
impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            WaitReason::NoLeader => "a leader",
            WaitReason::NoReceiver => "another broker that has no mark and that the placer allows",
            WaitReason::PlacerFailed => "a placer that does not panic",
            WaitReason::ReceiverDown => "a receiver that is down",
            WaitReason::ReceiverBusy => "a receiver that is busy",
            WaitReason::SlowCopy => {
                "a slow copy that no other broker can take; check the receiver, and look for replication \
                 throttles that an earlier reassignment has left"
            }
            WaitReason::Paused => "`quorate brokers resume`",
        })
    }
}

fn join_ids(ids: &[NodeId]) -> String {
    ids.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
}

/// What the balancer has done, or cannot do.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum BalancerEvent {
    /// The balancer has started the moves of a plan.
    MovesStarted {
        /// The number of started moves.
        count: usize,
        /// The first few moves, each with the name of its topic.
        examples: Vec<(String, Move)>,
    },
    /// The balancer reports more obstacles than before.
    Blocked {
        /// Explanations of what the balancer leaves undone, and why.
        obstacles: Vec<String>,
    },
    /// A plan has failed, and the previous plan did not fail for the same reason.
    PlanFailed {
        /// The reason.
        reason: String,
    },
    /// Copies have exceeded their timeout. Each goes to another receiver if there is one.
    CopiesStalled {
        /// The number of copies.
        count: usize,
        /// The first few copies, each with the name of its partition and its receiver.
        examples: Vec<(String, NodeId)>,
    },
    /// Brokers have been down for so long that their replicas are replaced.
    BrokersDead {
        /// The brokers.
        brokers: Vec<NodeId>,
    },
    /// The last replicas have left dead or draining brokers.
    BrokersEmptied {
        /// The brokers.
        brokers: Vec<NodeId>,
    },
}

impl BalancerEvent {
    /// Whether the event should be logged as a warning.
    pub fn is_warning(&self) -> bool {
        use BalancerEvent::*;
        matches!(self, PlanFailed { .. } | CopiesStalled { .. } | BrokersDead { .. })
    }

    pub(super) fn for_stalls(
        image: &MetadataImage,
        stalls: &[(PartitionId, NodeId)],
    ) -> Option<BalancerEvent> {
        let named = |(id, receiver): &(PartitionId, NodeId)| {
            Some((format!("{}-{}", image.topics().by_id(id.topic)?.name(), id.index), *receiver))
        };
        let examples = stalls.iter().filter_map(named).take(MAX_EXAMPLES).collect();
        (!stalls.is_empty())
            .then_some(BalancerEvent::CopiesStalled { count: stalls.len(), examples })
    }

    pub(super) fn for_moves(image: &MetadataImage, moves: &[Move]) -> Option<BalancerEvent> {
        let named = |planned: &Move| {
            Some((image.topics().by_id(planned.topic)?.name().to_string(), *planned))
        };
        let examples = moves.iter().filter_map(named).take(MAX_EXAMPLES).collect();
        (!moves.is_empty()).then_some(BalancerEvent::MovesStarted { count: moves.len(), examples })
    }
}

impl fmt::Display for BalancerEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BalancerEvent::MovesStarted { count, examples } => {
                write!(f, "the balancer has started {count} move(s)")?;
                for (at, (topic, Move { partition, from, to, reason, .. })) in
                    examples.iter().enumerate()
                {
                    let separator = if at == 0 { ':' } else { ',' };
                    write!(
                        f,
                        "{separator} {topic}-{partition} from {from} to {to} ({})",
                        reason.name()
                    )?;
                }
                if *count > examples.len() {
                    write!(f, " and {} more", count - examples.len())?;
                }
                Ok(())
            }
            BalancerEvent::Blocked { obstacles } => {
                write!(f, "the balancer leaves something undone: {}", obstacles.join(" "))
            }
            BalancerEvent::PlanFailed { reason } => write!(f, "the balancer has failed: {reason}"),
            BalancerEvent::CopiesStalled { count, examples } => {
                let named = examples.iter().map(|(name, to)| format!("{name} to broker {to}"));
                write!(
                    f,
                    "the copies of {count} replica(s) have exceeded their timeout, such as {}; check the \
                     receivers, or raise quorate.balancer.copy.timeout.ms",
                    named.collect::<Vec<_>>().join(", ")
                )
            }
            BalancerEvent::BrokersDead { brokers } => {
                write!(
                    f,
                    "broker(s) {} declared dead; their replicas are replaced",
                    join_ids(brokers)
                )
            }
            BalancerEvent::BrokersEmptied { brokers } => {
                write!(f, "all replicas have left broker(s) {}", join_ids(brokers))
            }
        }
    }
}
