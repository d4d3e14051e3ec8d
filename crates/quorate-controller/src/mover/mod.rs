//! Moves replicas between brokers: off dead and draining brokers and failed directories (the
//! *repair*), and on request also off full brokers and into a better layout (the *rebalancing*).
//!
//! Without a repair, the partitions of a broker that is gone for good stay one replica short. The
//! mover is off unless `quorate.balancer.replace.after.ms` is set. It ignores workers and shards.
//!
//! [`Mover`] takes the image, the reports of the disks and the time, and returns [actions](Action)
//! and a status. Only the [task] writes records. Each decision has one place:
//!
//! | Question | Module |
//! |---|---|
//! | Which brokers are dead, and which replicas must leave? | [`down_brokers`] |
//! | Which reassignments does the mover manage, and with which timeouts? | [`moves`] |
//! | Has a copy stalled? | [`copy`] |
//! | How much room will a broker have? | [`disks`] |
//! | Which replica is replaced next, and which copy is taken back? | [`plan`] |
//! | Which broker receives a replica that must move? | [`receivers`] |
//! | Which replicas leave a full broker? | [`full_brokers`] |
//! | Which other moves improve the layout, and to where? | [`layout`] |
//! | Is a planned change still right when its plan has ended? | [`Mover::update`] |
//!
//! # Rules
//!
//! - **A partition replaces one replica at a time, and only while it has a leader.** The old
//!   replica goes when the new one is in sync, so a replacement never shrinks the ISR.
//! - **A managed copy on a full disk is taken back at once,** even during a pause or without
//!   another receiver. The broker has paused the copy, but writes to its other replicas go on, and
//!   need the space. A copy that replaces no replica stays paused until it has stalled.
//! - **Only the deaths and the reassignments are replicated.** A new active controller restarts the
//!   clocks: the timeouts of copies, and the delay of a broker that is not dead yet.
//!
//! A library broker syncs a new replica before that replica joins the ISR, even if its log does not
//! sync its appends. A stock Kafka broker does not do that.

mod copy;
mod disks;
mod down_brokers;
mod full_brokers;
mod layout;
mod moves;
mod plan;
mod receivers;
mod sample;
mod task;

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_metadata::balancing::BalancerSettings;
use quorate_metadata::{MetadataImage, NodeList, Partition, PartitionId};
use quorate_placement::balancer::{Move, MoveReason};
use quorate_protocol::records::MetadataRecord;
use quorate_types::{MonoTime, NodeId, Offset, TopicId};

use self::disks::{Disks, RecentChanges};
use self::down_brokers::{DownBrokers, DownClocks, has_replicas};
use self::plan::{Change, MoverInput, MoverPlan, PlanMemory, PlannedChange};
use self::receivers::{best_target, max_violations};
pub(crate) use self::task::{MoverState, run_task};
use crate::partitions::active_brokers::ActiveBrokers;
use crate::partitions::placement_rules::Rules;
use crate::partitions::topic_to_place::TopicToPlace;
use crate::{BalancerEvent, ControllerContext, ManagerState, QuorumController, RepairStatus};

/// What the mover sees in one run of its task. Of the controller, it uses only the placer and the
/// defaults of topics.
struct Cluster<'a> {
    controller: &'a QuorumController,
    image: &'a MetadataImage,
    managers: &'a ManagerState,
    settings: &'a BalancerSettings,
    now: MonoTime,
}

/// A change of the metadata.
enum Action {
    DeclareDead(NodeId),
    /// Reassigns the partition to a list in which another replica has the place of this broker's.
    Reassign(PartitionId, NodeId, NodeList),
    /// Completes a reassignment that waits for no replica.
    Complete(PartitionId),
}

#[derive(Default)]
struct Decisions {
    actions: Vec<Action>,
    events: Vec<BalancerEvent>,
    started: Vec<Move>,
    /// The planned moves that are no longer right.
    dropped_count: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Mover {
    clocks: DownClocks,
    brokers: DownBrokers,
    recent: RecentChanges,
    memory: Arc<PlanMemory>,
    /// The moves whose reassignments have ended since the last plan began.
    ended: BTreeSet<PartitionId>,
    /// The part of the status that the last plan has found.
    planned: RepairStatus,
}

impl Mover {
    /// Notes the changes that a plan could miss, because a later record can hide them.
    pub(crate) fn on_record_appended(
        &mut self,
        image: &MetadataImage,
        record: &MetadataRecord,
        offset: Offset,
        now: MonoTime,
    ) {
        match record {
            MetadataRecord::BrokerRegistrationChange(change) if change.fenced < 0 => {
                self.clocks.on_unfenced(NodeId(change.broker_id));
            }
            MetadataRecord::PartitionChange(change) => {
                let id = PartitionId::new(TopicId(change.topic_id), change.partition_id);
                if self.memory.moves.contains(id)
                    && image.topics().partition(id).is_none_or(|after| !after.is_reassigning())
                {
                    self.ended.insert(id);
                }
                self.recent.on_partition_changed(id, change, offset, now);
            }
            MetadataRecord::RemoveTopic(topic) => self.recent.forget_topic(TopicId(topic.topic_id)),
            _ => {}
        }
    }

    /// Advances the clocks, and checks the changes of a plan that has just ended.
    fn update(&mut self, cluster: &Cluster<'_>, plan: Option<MoverPlan>) -> Decisions {
        let mut decisions = self.update_brokers(cluster);
        let Some(plan) = plan else {
            return decisions;
        };
        self.memory = Arc::new(plan.memory);
        self.planned = plan.status;
        decisions.events.extend(BalancerEvent::for_stalls(cluster.image, &plan.new_stalls));

        let mut taken_back = Vec::new();
        for PlannedChange { id, partition_epoch, change } in plan.changes {
            let partition = cluster.image.topics().partition(id);
            let unchanged = partition.filter(|state| state.partition_epoch == partition_epoch);
            match (change, unchanged) {
                (Change::Replace { from, to, reason }, unchanged) => {
                    let planned = Move { topic: id.topic, partition: id.index, from, to, reason };
                    match unchanged.and_then(|state| self.start_move(cluster, &state, planned)) {
                        Some(target) => {
                            decisions.started.push(planned);
                            decisions.actions.push(Action::Reassign(id, from, target));
                        }
                        None => decisions.dropped_count += 1,
                    }
                }
                (Change::TakeBack { receiver, bytes }, Some(state)) => {
                    self.recent.on_taken_back(id, bytes, cluster.now);
                    taken_back.push((id, receiver));
                    decisions.actions.push(Action::Reassign(
                        id,
                        receiver,
                        take_back(&state, receiver),
                    ));
                }
                (Change::Complete, Some(_)) => decisions.actions.push(Action::Complete(id)),
                (_, None) => {}
            }
        }
        decisions.events.extend(BalancerEvent::for_take_backs(cluster.image, &taken_back));
        decisions
    }

    fn update_brokers(&mut self, cluster: &Cluster<'_>) -> Decisions {
        let Cluster { image, settings, now, .. } = *cluster;
        let earlier =
            std::mem::replace(&mut self.brokers, self.clocks.update(image, settings, now));
        let died = self.brokers.dead.iter().copied().filter(|id| !image.is_dead(*id));
        let actions = died.clone().map(Action::DeclareDead).collect();

        let mut events = Vec::new();
        let brokers = Vec::from_iter(died.filter(|id| has_replicas(image, *id)));
        if !brokers.is_empty() {
            events.push(BalancerEvent::BrokersDead { brokers });
        }
        let brokers =
            Vec::from_iter(earlier.leaving.into_iter().filter(|id| !has_replicas(image, *id)));
        if !brokers.is_empty() {
            events.push(BalancerEvent::BrokersEmptied { brokers });
        }
        Decisions { actions, events, ..Decisions::default() }
    }

    /// Returns the partition's new replicas, unless the settings, the reason or the receiver of the
    /// move have changed while the plan was computed.
    fn start_move(
        &mut self,
        cluster: &Cluster<'_>,
        partition: &Partition,
        planned: Move,
    ) -> Option<NodeList> {
        let Cluster { controller, image, settings, now, .. } = *cluster;
        let Move { from, to, reason, .. } = planned;
        let id = PartitionId::new(planned.topic, planned.partition);
        let has_reason = match reason {
            MoveReason::Repair => {
                self.brokers.is_leaving(image, partition, from)
                    || self.memory.moves.is_stalled(id, from)
            }
            _ => settings.is_rebalancing(),
        };
        if settings.is_paused || !has_reason {
            return None;
        }

        let topic = TopicToPlace::existing(controller, image, id.topic);
        let mut rules = Rules::new(image, controller.placer());
        let current = partition.target_replicas();
        let (target, violations) = best_target(&mut rules, &topic, &current, from, to);
        let active = ActiveBrokers::new(image, cluster.managers, now);
        let has_receiver = if partition.has_replica(to) {
            !self.brokers.is_leaving(image, partition, to)
        } else {
            active.get(to).is_some()
                && image.may_receive_replicas(to)
                && (!rules.has_rules(&topic)
                    || violations.count <= max_violations(&mut rules, &topic, &current))
        };
        if !has_receiver {
            return None;
        }

        // The copy on a running receiver is given up only because it has stalled, or must leave.
        let doubles_timeout = partition.is_reassigning() && active.get(from).is_some();
        Arc::make_mut(&mut self.memory).moves.on_started(planned, doubles_timeout, now);
        Some(target)
    }

    fn has_work(&self) -> bool {
        !self.brokers.leaving.is_empty()
            || !self.memory.moves.is_empty()
            || self.planned.offline_replicas > 0
    }

    /// Whether a plan could find anything to move.
    fn is_idle(&self, settings: &BalancerSettings) -> bool {
        !self.has_work() && self.brokers.lagging.is_empty() && !settings.is_rebalancing()
    }

    fn plan_input(&mut self, cluster: &Cluster<'_>) -> MoverInput {
        let Cluster { image, settings, managers, now, .. } = *cluster;
        let (reported, recent) = (managers.disks.clone(), self.recent.clone());
        MoverInput {
            disks: Disks { image: image.clone(), reported, recent, now },
            image: image.clone(),
            now,
            settings: settings.clone(),
            brokers: self.brokers.clone(),
            memory: self.memory.clone(),
            ended: std::mem::take(&mut self.ended),
        }
    }

    fn status(&self, image: &MetadataImage) -> RepairStatus {
        let DownBrokers { leaving, outage, countdowns, fill_countdowns, .. } = &self.brokers;
        let replicas_on = |id: &NodeId| image.topics().broker_counts(*id).replicas;
        RepairStatus {
            leaving_brokers: leaving.iter().copied().collect(),
            remaining_replicas: self.planned.offline_replicas
                + leaving.iter().map(replicas_on).sum::<usize>(),
            outage: outage.clone(),
            outage_replicas: outage.iter().map(replicas_on).sum(),
            countdowns: countdowns.clone(),
            fill_countdowns: fill_countdowns.clone(),
            ..self.planned.clone()
        }
    }
}

/// The partition's replicas without the copy on `receiver`. A replica that the reassignment is
/// removing takes its place again, even a dead one, so that the replication factor stays.
fn take_back(partition: &Partition, receiver: NodeId) -> NodeList {
    assert!(
        !partition.is_in_isr(receiver) && !partition.is_in_elr(receiver),
        "a member of the ISR or the ELR has all committed records, and is never taken back"
    );
    let returning =
        partition.removing.iter().copied().min_by_key(|node| !partition.is_in_isr(*node));
    let current = partition.target_replicas().into_iter();
    current.filter_map(|node| if node == receiver { returning } else { Some(node) }).collect()
}
