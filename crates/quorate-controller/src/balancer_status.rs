//! What operators learn about the balancer and the mover.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use quorate_metadata::balancing::{BalancerSettings, DISK_RESERVE_CONFIG};
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_placement::balancer::{Move, MoveReason};
use quorate_protocol::extensions::{LostEntries, StateProblem};
use quorate_types::{DiskSpace, MonoTime, NodeId, Offset, TopicId};

use crate::heartbeat::{ReportedDisk, ReportedDisks, Sickness};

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
    /// The brokers that report their disks, as of the last second.
    pub disks: BTreeMap<NodeId, DiskStatus>,
    /// The running brokers that cannot measure their disks. They receive replicas only if the
    /// reserve is 0.
    pub silent_brokers: Vec<NodeId>,
    /// The brokers whose storage has not returned from a call for half a minute.
    pub hung_brokers: Vec<NodeId>,
    /// The entries that a running node of a store cannot read, and that no replica can supply.
    pub damaged_entries: BTreeMap<(PartitionId, Offset), Vec<NodeId>>,
    /// The committed entries that running nodes of a store have cut, and have not got back.
    pub lost_entries: Vec<(NodeId, LostEntries)>,
    /// The existing topics of which running nodes of a store have quarantined a replica.
    pub quarantined_topics: Vec<(NodeId, TopicId)>,
    /// The running nodes of a store that are sick. A node appears once for each reason.
    pub sick_nodes: Vec<(NodeId, Sickness)>,
    /// The replicas on running nodes whose states have a problem, at most 64 for each node.
    pub state_problems: Vec<(NodeId, PartitionId, StateProblem)>,
}

impl BalancerStatus {
    pub(crate) fn update_disks(
        &mut self,
        image: &MetadataImage,
        reports: &ReportedDisks,
        now: MonoTime,
    ) {
        let running =
            image.data_brokers().filter(|broker| broker.is_active()).map(|broker| broker.id);
        let running = Vec::from_iter(running);
        self.silent_brokers =
            running.iter().copied().filter(|id| reports.is_silent(*id, now)).collect();

        self.damaged_entries.clear();
        self.state_problems.clear();
        self.lost_entries.clear();
        self.quarantined_topics.clear();
        for (id, store) in running.into_iter().filter_map(|id| Some((id, reports.stores.get(id)?)))
        {
            self.state_problems
                .extend(store.states.iter().map(|&(partition, problem)| (id, partition, problem)));
            self.lost_entries.extend(store.lost.iter().map(|entries| (id, entries.clone())));
            self.quarantined_topics.extend(store.quarantined.iter().map(|topic| (id, *topic)));
            for (partition, offset) in &store.damaged {
                self.damaged_entries.entry((*partition, *offset)).or_default().push(id);
            }
        }
        self.sick_nodes = reports.stores.sick_nodes(image);

        let all = image.data_brokers().map(|broker| broker.id);
        self.hung_brokers = all.filter(|id| reports.is_hung(*id, now)).collect();

        let settings = image.balancer_settings();
        self.disks =
            reports.iter(now).map(|(id, disk)| (id, DiskStatus::new(disk, &settings))).collect();
    }
}

/// What a broker has last reported about its disks.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskStatus {
    /// The directory that has the fewest free bytes beyond its reserve.
    pub space: DiskSpace,
    /// Whether that directory has less than its reserve free.
    pub is_full: bool,
    /// The replicas whose copies the broker has paused, because their directory is full. A report
    /// names at most a few hundred.
    pub paused_copies: Vec<PartitionId>,
    /// The bytes of the replicas that the broker has quarantined, because nothing explains them.
    pub quarantined_bytes: u64,
}

impl DiskStatus {
    fn new(disk: &ReportedDisk, settings: &BalancerSettings) -> DiskStatus {
        let paused = disk.copies.iter().filter(|(_, copy)| copy.is_paused);
        DiskStatus {
            space: disk.space,
            is_full: settings.is_full(disk.space),
            paused_copies: paused.map(|(id, _)| *id).collect(),
            quarantined_bytes: disk.quarantined_bytes,
        }
    }
}

/// How far the replicas of dead and draining brokers have moved. All fields are empty while the
/// [repair is off](quorate_metadata::balancing::BalancerSettings::replace_after).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RepairStatus {
    /// The dead and the draining brokers that still have replicas.
    pub leaving_brokers: Vec<NodeId>,
    /// The number of replicas on those brokers, plus the `offline_replicas`.
    pub remaining_replicas: usize,
    /// The number of replicas that are replaced because they are offline on a running broker.
    pub offline_replicas: usize,
    /// The bytes that are left to copy for the remaining replicas, as far as brokers have reported
    /// their sizes.
    pub remaining_bytes: u64,
    /// The fenced brokers that make up an outage, in which no broker is declared dead. Empty if
    /// there is no outage.
    pub outage: Vec<NodeId>,
    /// The number of replicas on those brokers.
    pub outage_replicas: usize,
    /// The brokers that are down but not dead yet, with the time until their repair begins. Empty
    /// during an outage.
    pub countdowns: BTreeMap<NodeId, Duration>,
    /// The brokers without replicas that have not run for the repair's delay, with the time until
    /// the rebalancing may fill each. Empty without the rebalancing.
    pub fill_countdowns: BTreeMap<NodeId, Duration>,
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
    /// The moves of replicas that need no repair.
    pub rebalancing: RebalanceStatus,
}

/// What the controller moves because it [rebalances](BalancerSettings::is_rebalancing).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RebalanceStatus {
    /// The moves in progress that this active controller has begun, by their reason.
    pub moves: BTreeMap<MoveReason, usize>,
    /// The number of copies that have not grown for the repair's timeout, and that no timeout ends.
    /// They include the moves of operators and of earlier controllers.
    pub stalled_count: usize,
    /// The first few of them, each with the name of its partition and its receiver.
    pub stalled_examples: Vec<(String, NodeId)>,
    /// A topic for which the placer has panicked in the last plan, and the message of the panic.
    pub placer_failure: Option<String>,
}

impl RebalanceStatus {
    fn describe(&self, shows_names: bool) -> Vec<String> {
        let mut notes = Vec::new();
        for (reason, count) in &self.moves {
            let aim = match reason {
                MoveReason::FullDisk => "relieve a full broker",
                MoveReason::Rule => "restore racks or the placer's rules",
                _ => "balance the brokers",
            };
            notes.push(format!("{count} replica(s) are moving to {aim}."));
        }

        if let Some((name, receiver)) = self.stalled_examples.first() {
            let name = if shows_names { name } else { "one" };
            notes.push(format!(
                "{} move(s) have not grown for the repair's timeout, such as {name} to broker {receiver}. If \
                 that broker does not work, `quorate brokers drain {receiver}` ends its moves.",
                self.stalled_count
            ));
        }
        if let Some(failure) = &self.placer_failure {
            let details = if shows_names { format!(" ({failure})") } else { String::new() };
            notes.push(format!(
                "The rebalancing skips a topic, because the placer has a bug{details}."
            ));
        }
        notes
    }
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
    /// Each broker that could receive the replica lacks the room for it.
    NoRoom,
    /// The placer has panicked.
    PlacerFailed,
    /// The best receiver is down, but not dead.
    ReceiverDown,
    /// The best receiver makes as many copies as it may.
    ReceiverBusy,
    /// The leader has not reported the partition's size yet, or the best receiver its space.
    NoReport,
    /// The plan has begun as many copies as one plan may.
    PlanFull,
    /// A copy has exceeded its timeout, and goes on because no other broker can take it.
    SlowCopy,
    /// The balancer is paused.
    Paused,
    /// No broker that could receive the replica reports its disk.
    NoMeasurement,
}

impl WaitReason {
    /// Whether the wait lasts until an operator acts. A partition without a leader is a problem of
    /// its own, which often ends when a broker returns.
    pub fn needs_operator(self) -> bool {
        use WaitReason::*;
        matches!(self, NoReceiver | NoRoom | NoMeasurement | PlacerFailed | Paused)
    }

    /// Whether such waits are part of every large repair, and so are not logged.
    pub(crate) fn is_routine(self) -> bool {
        matches!(self, WaitReason::ReceiverBusy | WaitReason::NoReport | WaitReason::PlanFull)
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

    /// Whether something holds up the repair that did not do so in the `earlier` status.
    pub(crate) fn has_new_obstacle(&self, earlier: &RepairStatus) -> bool {
        let is_new =
            |reason: &WaitReason| !reason.is_routine() && !earlier.waiting.contains_key(reason);
        self.waiting.keys().any(is_new) || (earlier.outage.is_empty() && !self.outage.is_empty())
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
        if !self.leaving_brokers.is_empty() {
            let brokers = join_ids(&self.leaving_brokers);
            let count = self.remaining_replicas.saturating_sub(self.offline_replicas);
            notes.push(format!(
                "{count} replica(s) remain on the dead or draining broker(s) {brokers}."
            ));
        }
        if self.offline_replicas > 0 {
            let count = self.offline_replicas;
            notes.push(format!(
                "{count} replica(s) remain in offline directories of running brokers."
            ));
        }
        if self.remaining_bytes > 0 {
            let mebibytes = self.remaining_bytes.div_ceil(1 << 20);
            notes.push(format!("About {mebibytes} MiB are left to copy."));
        }
        if let Some(age) = self.oldest_copy_age {
            let count = self.copy_count;
            notes.push(format!(
                "{count} replica(s) are being copied, the oldest for {} s.",
                age.as_secs()
            ));
        }

        notes.extend(self.describe_waits(false, shows_names));
        notes.extend(self.rebalancing.describe(shows_names));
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
            WaitReason::NoRoom => {
                return write!(f, "room; add a broker, free some space, or lower {DISK_RESERVE_CONFIG}");
            }
            WaitReason::NoMeasurement => {
                return write!(
                    f,
                    "a broker that reports its disk; to copy without that guard, set {DISK_RESERVE_CONFIG} to 0"
                );
            }
            WaitReason::NoReport => "the report of a size or of a disk",
            WaitReason::PlanFull => "the next plan",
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
    /// Copies have filled the disks of their receivers, and were taken back.
    CopiesTakenBack {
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
        matches!(
            self,
            PlanFailed { .. } | CopiesStalled { .. } | CopiesTakenBack { .. } | BrokersDead { .. }
        )
    }

    pub(crate) fn for_stalls(
        image: &MetadataImage,
        copies: &[(PartitionId, NodeId)],
    ) -> Option<BalancerEvent> {
        let (count, examples) = (copies.len(), name_copies(image, copies));
        (count > 0).then_some(BalancerEvent::CopiesStalled { count, examples })
    }

    pub(crate) fn for_take_backs(
        image: &MetadataImage,
        copies: &[(PartitionId, NodeId)],
    ) -> Option<BalancerEvent> {
        let (count, examples) = (copies.len(), name_copies(image, copies));
        (count > 0).then_some(BalancerEvent::CopiesTakenBack { count, examples })
    }

    pub(crate) fn for_moves(image: &MetadataImage, moves: &[Move]) -> Option<BalancerEvent> {
        let named = |planned: &Move| {
            Some((image.topics().by_id(planned.topic)?.name().to_string(), *planned))
        };
        let examples = moves.iter().filter_map(named).take(MAX_EXAMPLES).collect();
        (!moves.is_empty()).then_some(BalancerEvent::MovesStarted { count: moves.len(), examples })
    }
}

pub(crate) fn name_copies(
    image: &MetadataImage,
    copies: &[(PartitionId, NodeId)],
) -> Vec<(String, NodeId)> {
    let named = |(id, receiver): &(PartitionId, NodeId)| {
        Some((format!("{}-{}", image.topics().by_id(id.topic)?.name(), id.index), *receiver))
    };
    copies.iter().filter_map(named).take(MAX_EXAMPLES).collect()
}

fn join_copies(copies: &[(String, NodeId)]) -> String {
    let named = copies.iter().map(|(name, receiver)| format!("{name} to broker {receiver}"));
    named.collect::<Vec<_>>().join(", ")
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

            BalancerEvent::CopiesStalled { count, examples } => write!(
                f,
                "the copies of {count} replica(s) have exceeded their timeout, such as {}; check the \
                 receivers, or raise quorate.balancer.copy.timeout.ms",
                join_copies(examples)
            ),
            BalancerEvent::CopiesTakenBack { count, examples } => write!(
                f,
                "the copies of {count} replica(s) were taken back, because the disks of their receivers \
                 are full, such as {}",
                join_copies(examples)
            ),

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
