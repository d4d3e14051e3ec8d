//! The trait for the storage of a broker's replicas.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, OnceLock};

use quorate_metadata::{ConfigValues, PartitionId};
use quorate_types::{BrokerEpoch, DiskSpace, LeaderEpoch, NodeId};

use super::log_reporter::LogDescription;
use super::{ReplicaDirectory, SharedIsr};
use crate::clean_shutdown::ClosedReplica;

/// Stores a broker's replicas, and starts and stops their fetchers.
///
/// The methods are called one at a time and may block. An error or a panic in `assign` takes that
/// replica offline, and one in `measure` or `quarantined` takes nothing offline. In any other
/// method, an error or a panic takes the whole directory offline. To test your implementation, use
/// the simulator (`quorate_sim::data`), which checks each duty below. The module `conformance`,
/// which needs the Cargo feature of that name, checks only a few of them.
#[doc(alias = "LogManager")]
pub trait ReplicaStorage: Send {
    /// Returns the replicas that exist in a directory. The broker calls this method once for each
    /// directory, before all other methods.
    ///
    /// `assigned` lists the replicas that the metadata expects on this broker. Return other
    /// replicas too, but do not open or delete them: the broker will call [`remove`](Self::remove)
    /// for each. You may omit replicas that have no records. The directory can also contain the
    /// metadata log, which is not a replica.
    ///
    /// Remove damaged records only if the directory was not [closed
    /// cleanly](ReplicaDirectory::was_closed_cleanly). Otherwise return the damaged replica, and
    /// either [fail it](ReplicaDirectory::fail_replica) here or return an error from `assign`.
    ///
    /// If a replica exists in several directories, return it for each of them.
    /// [`assign`](Self::assign) will name the copy to use.
    ///
    /// # Errors
    /// If the directory cannot be used.
    fn recover(
        &mut self,
        directory: &ReplicaDirectory,
        assigned: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>>;

    /// Opens or creates a replica in `replica.directory`, and gives it its role.
    ///
    /// Called again when anything in `replica` changes, so the role and the leader epoch can be the
    /// same as before. The leader epoch never decreases.
    ///
    /// # Errors
    /// If the replica cannot be used. The replica stays [offline](ReplicaDirectory::fail_replica)
    /// until the broker restarts, and is assigned no role except [`Idle`](ReplicaRole::Idle)
    /// meanwhile. If the cause is the whole directory, [fail](ReplicaDirectory::fail) the directory
    /// as well.
    fn assign(&mut self, replica: &AssignedReplica) -> io::Result<()>;

    /// Stops a replica, and either deletes or quarantines its records, depending on `reason`. The
    /// broker can call this method for a replica that has failed or was never assigned. Afterwards,
    /// [`recover`](Self::recover) must not return the replica.
    ///
    /// A [deletion](RemovalReason::Deleted) also deletes the partition's
    /// [quarantined](Self::quarantined) records, and may find nothing else.
    ///
    /// Make the removal durable before you create the partition's next log, for example by syncing
    /// the directory. Otherwise a power failure can bring the old log back in place of the new one,
    /// and its outdated entries can win an election.
    ///
    /// # Errors
    /// If the directory cannot be used.
    fn remove(
        &mut self,
        partition: PartitionId,
        directory: &ReplicaDirectory,
        reason: RemovalReason,
    ) -> io::Result<()>;

    /// Stops writing to a directory and syncs all its replicas. Called last, once for each
    /// directory.
    ///
    /// After a clean stop the controller may elect this broker without any other replica, so every
    /// record must be durable by then.
    ///
    /// # Errors
    /// If the directory cannot be used. The stop is not marked as clean then.
    fn close(&mut self, directory: &ReplicaDirectory) -> io::Result<()>;

    /// Measures the space of a directory, and the sizes of `replicas`, which are assigned to it.
    ///
    /// With these numbers, the controller's repair fills no disk and sees the progress of its
    /// copies, the broker pauses copies into a full directory, and it stores no entries in one that
    /// is [out of space](ReplicaDirectory::is_out_of_space).
    ///
    /// The default returns `None`. A broker that `BrokerSpec` runs on Linux then measures the disk
    /// itself, and reports no sizes. Any other broker receives the repair's copies only if the
    /// reserve is 0.
    ///
    /// The broker calls this method before the first `assign`, and then about once a second, with
    /// up to a few hundred replicas. Assignments wait meanwhile, so do not walk through large trees
    /// of files, and take no lock that is held during a sync. After a slow call, the broker asks
    /// about fewer replicas.
    ///
    /// `Vfs::space_within` of `quorate-storage` measures the space. Call it after you have read the
    /// sizes, so that the space includes all their bytes. Brokers that share a disk must each
    /// report only [their own share](DiskSpace::of_share), or all would count on the same free
    /// bytes.
    ///
    /// # Errors
    /// If the measurement has failed. Nothing goes offline, but until the next good measurement the
    /// broker pauses its copies, and receives no new ones.
    fn measure(
        &mut self,
        directory: &ReplicaDirectory,
        replicas: &[PartitionId],
    ) -> io::Result<Option<DirectoryUsage>> {
        let _ = (directory, replicas);
        Ok(None)
    }

    /// Lists the partitions of which a directory has quarantined records, with their bytes. A
    /// partition may appear several times.
    ///
    /// `quorate health` names those bytes, and the broker [removes](Self::remove) them when their
    /// topic is deleted. It calls this method before a measurement: at the start, after removals,
    /// and every few seconds while the list is not empty. With the default, only an operator
    /// deletes quarantined records.
    ///
    /// # Errors
    /// If the directory cannot be read. The broker asks again later.
    fn quarantined(&mut self, directory: &ReplicaDirectory) -> io::Result<Vec<(PartitionId, u64)>> {
        let _ = directory;
        Ok(Vec::new())
    }
}

/// The result of [`ReplicaStorage::measure`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirectoryUsage {
    /// The capacity and the free bytes of the directory.
    pub space: DiskSpace,
    /// The bytes of each requested replica, in the order of the request. They include its
    /// checkpoint, and the part of a snapshot that it has received so far.
    pub replica_bytes: Vec<u64>,
}

/// Why a replica leaves this broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RemovalReason {
    /// The topic was deleted, possibly while the broker was down. Delete the records.
    Deleted,
    /// The partition was reassigned to other brokers, which have its records. Delete this copy.
    Moved,
    /// The metadata does not explain the replica, so this may be the last copy of its records.
    /// **Quarantine the records,** under a name that no replica has and that overwrites nothing.
    /// Kafka's brokers rename the directory to `…-stray`.
    ///
    /// The controllers may have been recovered or restored from an older source.
    Unknown,
}

/// A replica of this broker, and what it has to do.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct AssignedReplica {
    /// The partition.
    pub partition: PartitionId,
    /// The name of the partition's topic.
    pub topic_name: Arc<str>,
    /// The directory of the replica. It never changes.
    pub directory: ReplicaDirectory,
    /// The leader epoch of the partition.
    pub leader_epoch: LeaderEpoch,
    /// Whether the replica leads or follows.
    pub role: ReplicaRole,
    /// Whether a reassignment is adding this replica, and waits for it. The old replica is deleted
    /// as soon as this one is in the ISR. So sync the log before each fetch that could add it to
    /// the ISR, and when it gets another role. [`PartitionReplica`](super::PartitionReplica) does
    /// that.
    pub is_unfinished_copy: bool,
    /// The configurations that are set for the topic, without defaults. All replicas of the topic
    /// share them. Keep a clone rather than a copy of the texts, which can have 64 KB.
    pub configs: ConfigValues,
    /// What the last clean stop has left, until the broker has compared the log with it.
    pub(super) closed: Option<ClosedReplica>,
    /// If the broker needs a description of the log, a `PartitionReplica` stores it here.
    pub(super) description: Option<Arc<OnceLock<LogDescription>>>,
}

/// What a replica does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaRole {
    /// The replica accepts appends and fetches. Stop fetching, then call [`SharedIsr::start`]. Each
    /// leader epoch has its own [`SharedIsr`].
    Leader(SharedIsr),
    /// The replica copies the leader's log. In a new leader epoch, the replica first truncates the
    /// records that the leader does not have.
    Follower(FollowedLeader),
    /// The replica neither leads nor follows: the partition has no leader, the broker is shutting
    /// down or has lost its registration, or the replica or its directory has failed. A replica
    /// that is being added is also idle while its directory is full, or cannot be measured.
    Idle,
}

/// The leader of a follower, and the values that the follower sends to it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FollowedLeader {
    /// The leader.
    pub id: NodeId,
    /// The [address](crate::lifecycle::LifecycleConfig::address) that the leader advertises for
    /// your own protocol, or else `host:port` of its Kafka listener for other brokers.
    pub address: Option<String>,
    /// This broker.
    pub follower: NodeId,
    /// The epoch of this broker. The leader needs the epoch to distinguish this process from an
    /// earlier process (KIP-903).
    pub follower_epoch: BrokerEpoch,
    /// Whether this broker is in the ISR. A follower outside the ISR must keep reporting to the
    /// leader, also when there is nothing to copy.
    pub is_in_isr: bool,
}
