//! Indexes of the partitions.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use im::OrdSet;
use quorate_types::NodeId;
use smallvec::SmallVec;

use super::bitmap::Bitmap;
use super::radix_tree::RadixTree;
use super::{BrokerCounts, PackedPartition, Partition};

/// Indexes of partitions and names. All partitions are added and removed through
/// [`TopicIndexes::update_partition`] and [`TopicIndexes::remove_range`].
///
/// There are no indexes for ISRs, ELRs and directories, because they change often. Their members
/// are found among the replicas of a broker.
#[derive(Clone, Default)]
pub(super) struct TopicIndexes {
    /// By [`broker_key`].
    brokers: RadixTree<BrokerIndexes>,
    leaderless: Bitmap,
    not_preferred: Bitmap,
    reassigning: Bitmap,
    /// The names that contain `.` or `_`, by their normalized form.
    normalized_names: OrdSet<(Arc<str>, Arc<str>)>,
}

/// The index entries of a broker. Empty entries are removed.
#[derive(Clone, Default, PartialEq, Eq)]
struct BrokerIndexes {
    /// The partitions with a replica on the broker.
    replicas: Bitmap,
    /// The number of partitions that the broker leads.
    leader_count: usize,
    /// The number of ISRs that the broker belongs to.
    isr_member_count: usize,
}

impl BrokerIndexes {
    fn is_empty(&self) -> bool {
        self.replicas.len() == 0 && self.leader_count == 0 && self.isr_member_count == 0
    }
}

impl TopicIndexes {
    /// Updates the indexes after a partition was added or changed.
    pub(super) fn update_partition(
        &mut self,
        ordinal: u32,
        before: Option<IndexedFields>,
        after: IndexedFields,
    ) {
        let before = before.unwrap_or_default();
        for (broker, role) in &after.roles {
            self.change_role(*broker, ordinal, [before.role(*broker), *role]);
        }
        for (broker, role) in &before.roles {
            if after.role(*broker) == ReplicaRole::default() {
                self.change_role(*broker, ordinal, [*role, ReplicaRole::default()]);
            }
        }
        for (set, is) in [
            (&mut self.leaderless, [before.leaderless, after.leaderless]),
            (&mut self.not_preferred, [before.not_preferred, after.not_preferred]),
            (&mut self.reassigning, [before.reassigning, after.reassigning]),
        ] {
            update_bitmap(set, ordinal, is);
        }
    }

    /// Updates the indexes for a packed partition whose replicas have not changed.
    pub(super) fn update_leader_and_isr(
        &mut self,
        ordinal: u32,
        before: &PackedPartition,
        after: &PackedPartition,
    ) {
        for (broker, roles) in before.role_changes(after) {
            self.change_role(broker, ordinal, roles);
        }

        let both = [before, after];
        update_bitmap(
            &mut self.leaderless,
            ordinal,
            both.map(|partition| partition.is_leaderless()),
        );
        update_bitmap(
            &mut self.not_preferred,
            ordinal,
            both.map(|partition| !partition.has_preferred_leader()),
        );
    }

    /// Removes the partitions in a range of ordinals, which have these fields.
    pub(super) fn remove_range(
        &mut self,
        range: &Range<u32>,
        fields: impl Iterator<Item = IndexedFields>,
    ) {
        let mut removed: BTreeMap<NodeId, (usize, usize)> = BTreeMap::new();
        for (broker, role) in fields.flat_map(|fields| fields.roles) {
            let (leads, in_isr) = removed.entry(broker).or_default();
            *leads += usize::from(role.leads);
            *in_isr += usize::from(role.in_isr);
        }
        for (broker, (leads, in_isr)) in removed {
            let shares = self.brokers.get_or_insert_with(broker_key(broker), Default::default);
            shares.replicas.remove_range(range.clone());
            shares.leader_count -= leads;
            shares.isr_member_count -= in_isr;
            if shares.is_empty() {
                self.brokers.set(broker_key(broker), None);
            }
        }
        for set in [&mut self.leaderless, &mut self.not_preferred, &mut self.reassigning] {
            set.remove_range(range.clone());
        }
    }

    fn change_role(&mut self, broker: NodeId, ordinal: u32, [before, after]: [ReplicaRole; 2]) {
        if before == after {
            return;
        }
        let shares = self.brokers.get_or_insert_with(broker_key(broker), Default::default);
        update_bitmap(&mut shares.replicas, ordinal, [before.has_replica, after.has_replica]);
        shares.leader_count =
            shares.leader_count + usize::from(after.leads) - usize::from(before.leads);
        shares.isr_member_count =
            shares.isr_member_count + usize::from(after.in_isr) - usize::from(before.in_isr);
        if shares.is_empty() {
            self.brokers.set(broker_key(broker), None);
        }
    }

    /// Adds the name of a topic.
    pub(super) fn add_name(&mut self, name: &Arc<str>) {
        if let Some(normalized_name) = normalized_name(name) {
            self.normalized_names.insert((normalized_name, name.clone()));
        }
    }

    /// Removes the name of a topic.
    pub(super) fn remove_name(&mut self, name: &Arc<str>) {
        if let Some(normalized_name) = normalized_name(name) {
            self.normalized_names.remove(&(normalized_name, name.clone()));
        }
    }

    /// A topic name with the same normalized form; `None` if the name has neither `.` nor `_`.
    pub(super) fn find_collision(&self, name: &str) -> Option<&Arc<str>> {
        let normalized_name = normalized_name(&Arc::from(name))?;
        let (key, found) = self.normalized_names.get_next(&(normalized_name.clone(), "".into()))?;
        (*key == normalized_name).then_some(found)
    }

    pub(super) fn replicas_of(&self, broker: NodeId) -> Option<&Bitmap> {
        self.brokers.get(broker_key(broker)).map(|shares| &shares.replicas)
    }

    pub(super) fn broker_counts(&self, broker: NodeId) -> BrokerCounts {
        let counts = |shares: &BrokerIndexes| BrokerCounts {
            replicas: shares.replicas.len(),
            leaders: shares.leader_count,
            isr_members: shares.isr_member_count,
        };
        self.brokers.get(broker_key(broker)).map(counts).unwrap_or_default()
    }

    pub(super) fn replica_holders(&self) -> impl Iterator<Item = NodeId> {
        let holders = self.brokers.iter_from(0).filter(|(_, shares)| shares.replicas.len() > 0);
        holders.map(|(key, _)| NodeId(key.cast_signed()))
    }

    pub(super) fn are_all_in_sync(&self) -> bool {
        self.brokers
            .iter_from(0)
            .map(|(_, broker)| broker)
            .all(|shares| shares.isr_member_count == shares.replicas.len())
    }

    pub(super) fn leaderless(&self) -> &Bitmap {
        &self.leaderless
    }

    pub(super) fn not_preferred(&self) -> &Bitmap {
        &self.not_preferred
    }

    pub(super) fn reassigning(&self) -> &Bitmap {
        &self.reassigning
    }

    /// The name of an index that differs from `other`.
    pub(super) fn first_difference(&self, other: &TopicIndexes) -> Option<&'static str> {
        let TopicIndexes {
            brokers,
            leaderless,
            not_preferred,
            reassigning,
            normalized_names: colliding_names,
        } = self;
        let same = [
            ("brokers", brokers.diff(&other.brokers).next().is_none()),
            ("leaderless", *leaderless == other.leaderless),
            ("not preferred", *not_preferred == other.not_preferred),
            ("reassigning", *reassigning == other.reassigning),
            ("similar names", *colliding_names == other.normalized_names),
        ];
        same.into_iter().find(|(_, same)| !same).map(|(name, _)| name)
    }
}

/// The indexed data of a partition.
#[derive(Default)]
pub(super) struct IndexedFields {
    /// The brokers with a role, each once.
    pub(super) roles: SmallVec<(NodeId, ReplicaRole), 4>,
    pub(super) leaderless: bool,
    pub(super) not_preferred: bool,
    pub(super) reassigning: bool,
}

/// The role of a broker for a partition.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ReplicaRole {
    pub(super) has_replica: bool,
    pub(super) leads: bool,
    pub(super) in_isr: bool,
}

impl IndexedFields {
    fn role(&self, broker: NodeId) -> ReplicaRole {
        let role = self.roles.iter().find(|(other, _)| *other == broker);
        role.map(|(_, role)| *role).unwrap_or_default()
    }
}

impl From<&Partition> for IndexedFields {
    fn from(partition: &Partition) -> IndexedFields {
        let named = partition.replicas.iter().chain(&partition.isr);
        let mut fields = IndexedFields {
            roles: SmallVec::new(),
            leaderless: partition.leader.is_none(),
            not_preferred: !partition.has_preferred_leader(),
            reassigning: partition.is_reassigning(),
        };
        for broker in named.copied().chain(partition.leader) {
            // A record may contain a broker twice.
            if fields.role(broker) == ReplicaRole::default() {
                let role = ReplicaRole {
                    has_replica: partition.has_replica(broker),
                    leads: partition.leader == Some(broker),
                    in_isr: partition.is_in_isr(broker),
                };
                fields.roles.push((broker, role));
            }
        }
        fields
    }
}

/// The index of a broker in a [`RadixTree`]. Records may have negative ids.
pub(super) fn broker_key(broker: NodeId) -> u32 {
    broker.0.cast_unsigned()
}

/// The name with `_` instead of `.`; `None` if it contains neither.
fn normalized_name(name: &Arc<str>) -> Option<Arc<str>> {
    if name.contains('.') {
        return Some(name.replace('.', "_").into());
    }
    name.contains('_').then(|| name.clone())
}

fn update_bitmap(set: &mut Bitmap, ordinal: u32, [before, after]: [bool; 2]) {
    match (before, after) {
        (false, true) => set.insert(ordinal),
        (true, false) => set.remove(ordinal),
        _ => {}
    }
}
