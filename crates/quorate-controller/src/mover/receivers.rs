//! Chooses the broker that takes the place of a replica.
//!
//! A receiver is not marked, cordoned or dead, and adds no violation of the placer's rules. Among
//! those brokers, the best [`Rank`] wins.
//!
//! 1. **The best receiver is chosen even if it is busy or restarting,** and the replica then waits
//!    for it. Taking any free broker instead would cost many partitions a rack.
//! 2. **A partition with one replica in sync waits only for a better rack,** and not for a broker
//!    that merely has fewer replicas.
//! 3. **A receiver must end with one and a half reserves free.** The half leaves room for writes,
//!    so that the receiver is not full a moment later. For a partition with one replica in sync,
//!    which may be refusing writes, one reserve is enough.
//!    A move for a better layout must leave three reserves free, or a partition whose size swings
//!    would keep moving between a broker that is being filled and one that is being emptied.
//! 4. **What is not known counts as no room,** unless the reserve is 0. Only a broker that is
//!    restarting, or about to report, is awaited as in rule 1.
//! 5. **A broker that is catching up keeps room for its own replicas.** It may have a new disk, and
//!    nothing pauses these replicas. After a mere restart it needs almost nothing, so it counts as
//!    busy at first, and as lacking room only after the repair's delay.
//!
//! The rank prefers brokers whose copies have not stalled, then fewer violations, more failure
//! domains and other racks, then running brokers, and then fewer replicas for the weight.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorate_metadata::{BrokerRegistration, NodeList, PartitionId};
use quorate_placement::{RuleViolations, TopicDescriber};
use quorate_types::NodeId;

use super::copy::{PARTS_PER_SLOT, slot_parts};
use super::disks::DiskState;
use super::moves::Moves;
use super::plan::{Candidate, MoverInput, Wait};
use crate::WaitReason;
use crate::partitions::placement_rules::Rules;

/// The brokers that may receive replicas, including what the current plan has given them.
pub(super) struct Receivers<'a> {
    input: &'a MoverInput,
    pub rules: Rules<'a>,
    brokers: BTreeMap<NodeId, Receiver<'a>>,
}

struct Receiver<'a> {
    registration: &'a BrokerRegistration,
    stall_count: u32,
    weight: u32,
    replica_count: usize,
    /// The parts of its slots that no copy takes.
    free_parts: usize,
    /// `Measured` if the reserve is 0, because no measurement is needed then.
    disk_state: DiskState,
    is_out_of_space: bool,
    /// `None` if the reserve is 0, or the broker has no measurement.
    room: Option<Room>,
}

#[derive(Clone, Copy)]
struct Room {
    /// The bytes that will be free when all copies have ended.
    free: u64,
    reserve: u64,
    /// The most that the broker needs for its own replicas that are catching up.
    catch_up: u64,
    /// Whether it has been catching up for the repair's delay.
    is_lagging: bool,
}

/// What the copy of one replica needs of its receiver.
#[derive(Clone, Copy)]
pub(super) struct Demand {
    bytes: u64,
    slot_parts: usize,
    purpose: Purpose,
}

/// Why a replica is copied. The less urgent the reason, the more it asks of the receiver.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The repair of a partition that has one replica in sync.
    LastReplica,
    /// Any other repair, or a move off a full broker.
    Repair,
    /// A better layout.
    Balance,
}

/// The smallest rank is the best. The fields are compared in their order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    stall_count: u32,
    violations: u32,
    failure_domains: Reverse<Vec<usize>>,
    staying_in_rack: usize,
    is_down: bool,
    /// Rule 2.
    delays_last_replica: bool,
    replicas_per_weight: u64,
    id: NodeId,
}

impl Demand {
    /// The least that a move for a better layout needs.
    pub(super) const SMALLEST: Demand =
        Demand { bytes: 0, slot_parts: 1, purpose: Purpose::Balance };

    pub(super) fn new(input: &MoverInput, id: PartitionId, purpose: Purpose) -> Demand {
        let slot_parts = slot_parts(input.disks.reported_size(id));
        Demand { bytes: input.disks.needed_bytes(id), slot_parts, purpose }
    }
}

impl Receiver<'_> {
    /// Rules 3 to 5.
    fn has_room(&self, demand: Demand) -> bool {
        self.fits(demand, self.room.is_some_and(|room| room.is_lagging))
    }

    /// Rule 4.
    fn is_silent(&self) -> bool {
        self.disk_state == DiskState::Silent && self.registration.is_active()
    }

    fn fits(&self, demand: Demand, counts_catch_up: bool) -> bool {
        let half_reserves = match demand.purpose {
            Purpose::LastReplica => 2,
            Purpose::Repair => 3,
            Purpose::Balance => 6,
        };
        if self.is_silent() || self.is_out_of_space {
            return false;
        }

        self.room.is_none_or(|Room { free, reserve, catch_up, .. }| {
            let free = if counts_catch_up { free.saturating_sub(catch_up) } else { free };
            free >= demand.bytes.saturating_add(reserve.saturating_mul(half_reserves) / 2)
        })
    }

    /// Why the copy cannot begin now, if it cannot.
    fn obstacle(&self, demand: Demand) -> Option<WaitReason> {
        if !self.registration.is_active() {
            Some(WaitReason::ReceiverDown)
        } else if self.disk_state == DiskState::Awaited {
            Some(WaitReason::NoReport)
        } else {
            let is_busy = self.free_parts < demand.slot_parts || !self.fits(demand, true);
            is_busy.then_some(WaitReason::ReceiverBusy)
        }
    }
}

impl<'a> Receivers<'a> {
    pub(super) fn new(input: &'a MoverInput, moves: &Moves, rules: Rules<'a>) -> Receivers<'a> {
        let MoverInput { image, settings, brokers, disks, .. } = input;
        let unmeasured = disks.unmeasured_bytes();
        let catch_up = disks.catch_up_bytes();

        let has_guard = settings.disk_reserve_percent > 0;
        let receiver = |registration: &'a BrokerRegistration| {
            let id = registration.id;
            let guarded = disks.measurement(id).filter(|_| has_guard);
            let room = guarded.map(|disk| Room {
                free: disk.space.available_bytes.saturating_sub(*unmeasured.get(&id).unwrap_or(&0)),
                reserve: settings.disk_reserve(disk.space),
                catch_up: catch_up.get(&id).copied().unwrap_or(0),
                is_lagging: brokers.lagging.contains(&id),
            });

            let receiver = Receiver {
                registration,
                stall_count: moves.stall_count(id),
                weight: image.broker_settings(id).weight,
                replica_count: image.topics().broker_counts(id).replicas,
                free_parts: settings.max_receiver_copies * PARTS_PER_SLOT,
                disk_state: if has_guard { disks.state(id) } else { DiskState::Measured },
                is_out_of_space: image.is_out_of_space(id),
                room,
            };
            (id, receiver)
        };
        let allowed = image.brokers().filter(|broker| image.may_receive_replicas(broker.id));
        let mut receivers = Receivers { input, rules, brokers: allowed.map(receiver).collect() };

        for (id, receiver, copy) in moves.running_copies(image.topics()) {
            let size = disks.reported_size(id).map(|size| size.max(copy.largest_bytes()));
            receivers.occupy(receiver, size);
        }
        receivers
    }

    /// A replica that the partition's reassignment is removing, and that can take the place of
    /// `from` without a copy, because it is in sync.
    pub(super) fn choose_removed(
        &mut self,
        candidate: &Candidate<'_>,
        from: NodeId,
        may_be_full: bool,
    ) -> Option<NodeId> {
        let Candidate { topic, state: partition, .. } = *candidate;
        let input = self.input;
        let current = partition.target_replicas();
        let removed = partition.removing.iter().copied();
        let in_sync = removed.filter(|node| {
            partition.is_in_isr(*node)
                && !input.is_leaving(partition, *node)
                && (may_be_full || !input.must_free_space(*node))
        });
        in_sync
            .min_by_key(|node| best_target(&mut self.rules, topic, &current, from, *node).1.count)
    }

    /// The best broker for a copy of the replica on `from`.
    ///
    /// # Errors
    /// If there is none.
    pub(super) fn choose(
        &mut self,
        candidate: &Candidate<'_>,
        from: NodeId,
        demand: Demand,
    ) -> Result<NodeId, Wait> {
        let Candidate { topic, state: partition, has_rules, .. } = *candidate;
        let input = self.input;
        let current = partition.target_replicas();
        let max_violations = max_violations(&mut self.rules, topic, &current);
        let staying =
            current.iter().filter(|node| **node != from && !input.is_leaving(partition, **node));
        let racks: Vec<_> =
            staying.filter_map(|node| input.image.broker(*node)?.rack.as_ref()).collect();

        let mut refusal = String::new();
        let mut lacks_room = false;
        let mut silent = None;
        let candidates = self.brokers.iter().filter(|(id, _)| !partition.has_replica(**id));
        let ranks = candidates.filter_map(|(&to, receiver)| {
            let violations = match has_rules {
                true => best_target(&mut self.rules, topic, &current, from, to).1,
                false => RuleViolations::default(),
            };
            if violations.count > max_violations {
                refusal = violations.reason;
                return None;
            }
            if receiver.is_silent() {
                silent.get_or_insert(to);
                return None;
            }
            if !receiver.has_room(demand) {
                lacks_room = true;
                return None;
            }

            let rack = receiver.registration.rack.as_ref().filter(|_| violations.keeps_rack_spread);
            Some(Rank {
                stall_count: receiver.stall_count,
                violations: violations.count,
                failure_domains: Reverse(violations.domain_counts),
                staying_in_rack: racks.iter().filter(|other| Some(**other) == rack).count(),
                is_down: !receiver.registration.is_active(),
                delays_last_replica: demand.purpose == Purpose::LastReplica
                    && receiver.obstacle(demand).is_some(),
                replicas_per_weight: ((receiver.replica_count as u64) << 32)
                    / u64::from(receiver.weight),
                id: to,
            })
        });

        let wait = |reason, details| Err(Wait { reason, details });
        match (ranks.min(), silent) {
            (Some(best), _) => Ok(best.id),
            (None, _) if lacks_room => {
                let bytes = demand.bytes;
                wait(
                    WaitReason::NoRoom,
                    format!("the replica on broker {from} needs {bytes} bytes"),
                )
            }
            (None, Some(id)) => {
                let details = format!("broker {id} could receive it, but reports no free space");
                wait(WaitReason::NoMeasurement, details)
            }
            (None, None) => {
                let details = format!("the replica on broker {from} cannot move. {refusal}");
                wait(WaitReason::NoReceiver, details)
            }
        }
    }

    /// Whether any broker has the room to take so many bytes from a full broker.
    pub(super) fn has_room_for(&self, bytes: u64) -> bool {
        let demand = Demand { bytes, slot_parts: 0, purpose: Purpose::Repair };
        self.brokers.values().any(|receiver| receiver.has_room(demand))
    }

    /// Lets a copy in progress take its part of a slot.
    pub(super) fn occupy(&mut self, id: NodeId, bytes: Option<u64>) {
        if let Some(receiver) = self.brokers.get_mut(&id) {
            receiver.free_parts = receiver.free_parts.saturating_sub(slot_parts(bytes));
        }
    }

    /// Whether the broker can begin a copy now.
    pub(super) fn accepts(&self, id: NodeId, demand: Demand) -> bool {
        self.brokers.get(&id).is_some_and(|receiver| receiver.obstacle(demand).is_none())
    }

    /// Plans a new replica on a chosen broker. A replica that must wait counts too, so that the
    /// next replicas go to other brokers instead of queueing behind it.
    ///
    /// # Errors
    /// If the copy cannot begin now.
    pub(super) fn reserve(&mut self, id: NodeId, demand: Demand) -> Result<(), Wait> {
        let receiver = self.brokers.get_mut(&id).ok_or(WaitReason::NoReceiver)?;
        receiver.replica_count += 1;

        if let Some(reason) = receiver.obstacle(demand) {
            // The later partitions are less urgent. Their small copies must not keep taking the
            // parts of the slot that this one waits for.
            receiver.free_parts = 0;
            return Err(Wait { reason, details: format!("the receiver is broker {id}") });
        }

        receiver.free_parts -= demand.slot_parts;
        if let Some(room) = &mut receiver.room {
            room.free = room.free.saturating_sub(demand.bytes);
        }
        Ok(())
    }
}

/// The number of violations that a replacement among `replicas` must not exceed.
pub(super) fn max_violations(
    rules: &mut Rules<'_>,
    topic: &dyn TopicDescriber,
    replicas: &[NodeId],
) -> u32 {
    match replicas.first() {
        // The placer would take the second replica for the preferred leader, and might count that.
        Some(&first) if !rules.is_registered(first) => {
            best_target(rules, topic, replicas, first, first).1.count
        }
        _ => rules.check_registered(topic, replicas).count,
    }
}

/// The replicas after `to` has taken the position of `from`, and their violations. Another replica
/// becomes the preferred leader if that has fewer violations.
pub(super) fn best_target(
    rules: &mut Rules<'_>,
    topic: &dyn TopicDescriber,
    replicas: &[NodeId],
    from: NodeId,
    to: NodeId,
) -> (NodeList, RuleViolations) {
    let mut order: NodeList =
        replicas.iter().map(|&node| if node == from { to } else { node }).collect();
    let mut best = (order.clone(), rules.check_registered(topic, &order));
    for next in 1..order.len() {
        if best.1.count == 0 {
            break;
        }

        // Each swap brings the next replica to the front, and leaves the others in their order.
        order.swap(0, next);
        let violations = rules.check_registered(topic, &order);
        if violations.count < best.1.count {
            best = (order.clone(), violations);
        }
    }
    best
}
