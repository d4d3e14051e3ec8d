//! The brokers that can lead partitions and join ISRs.

use std::cell::Cell;

use quorate_engine::Proposal;
use quorate_metadata::{BrokerRegistration, MetadataImage, Partition};
use quorate_types::{DirectoryId, MonoTime, NodeId};

use crate::ManagerState;
use crate::context::{ControllerContext, ManagerProposal};

/// The brokers that are active: registered, unfenced, not shutting down and not leaving
/// the ISRs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ActiveBrokers<'a> {
    pub image: &'a MetadataImage,
    pub managers: &'a ManagerState,
    pub now: MonoTime,
    cache: Option<&'a BrokerCache>,
}

/// The results of the last lookups. The cache is valid while only partitions change.
///
/// A step elects thousands of leaders among the same brokers, and looking up a broker is a tenth of
/// the work for a partition.
#[derive(Debug, Default)]
pub(crate) struct BrokerCache {
    /// Whether the directory that was checked last on each broker is online.
    directories: [Cell<Option<(NodeId, DirectoryId, bool)>>; 32],
    /// Whether each broker has a mark.
    marks: [Cell<Option<(NodeId, bool)>>; 32],
}

impl<'a> ActiveBrokers<'a> {
    pub fn new(
        image: &'a MetadataImage,
        managers: &'a ManagerState,
        now: MonoTime,
    ) -> ActiveBrokers<'a> {
        ActiveBrokers { image, managers, now, cache: None }
    }

    /// The active brokers in the state of the proposal.
    pub fn from_proposal<C: ControllerContext>(proposal: &'a Proposal<'_, C>) -> ActiveBrokers<'a> {
        ActiveBrokers::new(proposal.image(), proposal.managers(), proposal.now())
    }

    /// The same brokers, with fewer lookups.
    pub fn with_cache(self, cache: &'a BrokerCache) -> ActiveBrokers<'a> {
        ActiveBrokers { cache: Some(cache), ..self }
    }

    /// The broker's registration, if the broker is active.
    pub fn get(self, broker: NodeId) -> Option<&'a BrokerRegistration> {
        let registered = self.image.broker(broker)?;
        (registered.is_active() && !self.managers.isr_removals.is_leaving_isrs(broker))
            .then_some(registered)
    }

    /// Whether the replica on `broker` can lead: the broker is active, the directory is online, and
    /// the replica is not [passed over](Self::is_passed_over).
    pub fn can_lead(self, partition: &Partition, broker: NodeId) -> bool {
        self.has_online_replica(partition, broker) && !self.is_passed_over(partition, broker)
    }

    /// Whether no follower could join this node as a leader, and a healthy member of the ELR runs.
    /// That member is a witness of all committed entries, so an election can do without the node.
    #[inline]
    pub fn is_passed_over(self, partition: &Partition, broker: NodeId) -> bool {
        let has_other_member = || partition.isr.iter().any(|member| *member != broker);
        if partition.elr.is_empty()
            || has_other_member()
            || self.managers.disks.stores.get(broker).is_none()
        {
            return false;
        }

        // Followers can join a leader that is only slow, and then take over from it.
        let disks = &self.managers.disks;
        let is_cut_off = |node| disks.stores.is_cut_off(self.image, partition, node);
        let is_witness = |node| {
            self.has_online_replica(partition, node)
                && !disks.stores.is_sick(node)
                && !is_cut_off(node)
        };
        let is_useless = disks.stores.is_sick_beyond_its_disk(broker)
            || (disks.stores.is_sick(broker) && disks.is_hung(broker, self.now))
            || is_cut_off(broker);
        is_useless && partition.elr.iter().copied().any(is_witness)
    }

    fn has_online_replica(self, partition: &Partition, broker: NodeId) -> bool {
        let Some(directory) = partition.directory(broker) else {
            return false;
        };
        let Some(BrokerCache { directories: entries, .. }) = self.cache else {
            return self.is_online(broker, directory);
        };

        let entry = &entries[broker.0.unsigned_abs() as usize % entries.len()];
        match entry.get() {
            Some((known, known_directory, is_online))
                if (known, known_directory) == (broker, directory) =>
            {
                is_online
            }
            _ => {
                let is_online = self.is_online(broker, directory);
                entry.set(Some((broker, directory, is_online)));
                is_online
            }
        }
    }

    /// Whether the broker should lead only if no other replica can: it is draining or demoted, its
    /// storage is out of space or hangs, or it is a sick node of a store.
    pub fn is_marked(self, broker: NodeId) -> bool {
        let look_up = || {
            self.image.broker_mark(broker).is_some()
                || self.image.is_out_of_space(broker)
                || self.managers.disks.is_hung(broker, self.now)
                || self.managers.disks.stores.is_sick(broker)
        };
        let Some(BrokerCache { marks, .. }) = self.cache else {
            return look_up();
        };

        let entry = &marks[broker.0.unsigned_abs() as usize % marks.len()];
        let known = entry.get().filter(|(known, _)| *known == broker);
        let is_marked = known.map_or_else(look_up, |(_, is_marked)| is_marked);
        entry.set(Some((broker, is_marked)));
        is_marked
    }

    fn is_online(self, broker: NodeId, directory: DirectoryId) -> bool {
        self.get(broker).is_some_and(|registered| registered.has_online_dir(directory))
            && !self.managers.isr_removals.has_failed_directory(directory)
    }
}

/// The directory that is recorded for a new replica on `node`, before the broker assigns one.
pub(crate) fn default_directory(image: &MetadataImage, node: NodeId) -> DirectoryId {
    if !image.features().metadata_version().has_directories() {
        return DirectoryId::MIGRATING;
    }

    match image.broker(node).map(|broker| broker.directories.as_slice()) {
        None => DirectoryId::UNASSIGNED,
        // The broker registered before the cluster knew directories.
        Some([]) => DirectoryId::MIGRATING,
        Some([only]) => *only,
        Some(_) => DirectoryId::UNASSIGNED,
    }
}
