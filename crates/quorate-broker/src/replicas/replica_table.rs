//! Gives each replica of this broker its directory and its role, as the metadata says, and queues
//! the resulting work for the storage.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_metadata::__private::watermarks::{LogTrust, changes_only_generations};
use quorate_metadata::balancing::OUT_OF_SPACE_CONFIG;
use quorate_metadata::{ConfigKind, ConfigResource, Delta, ImageSection, Partition, PartitionId};
use quorate_types::{BrokerEpoch, DirectoryId, LeaderEpoch, NodeId, Offset, TopicId};

use super::disk_reporter::PausedCopies;
use super::found_replicas::choose_directories;
use super::isr_shrink_log::IsrShrinkLog;
use super::local_metadata::LocalMetadata;
use super::log_reporter::LogReporter;
use super::lost_entries::LostEntries;
use super::notifications::Notifications;
use super::pending_changes::PendingChanges;
use super::rebuilds::{RebuildStep, Rebuilds};
use super::removals::RemovalContext;
use super::replica_directory::ReplicaDirectories;
use super::storage_jobs::{Job, Quarantined, Removal};
use super::store_link::StoreLink;
use super::{
    AssignedReplica, FollowedLeader, PartitionIsr, RemovalReason, ReplicaDirectory, ReplicaRole,
    ReplicasOutput, SharedIsr,
};

#[derive(Debug)]
struct Replica {
    /// [`DirectoryId::LOST`] if the replica may be in any directory that has failed.
    directory: DirectoryId,
    /// The replica's directory according to the latest image. Kept so that a mismatch is reported
    /// only once.
    directory_in_metadata: Option<DirectoryId>,
    leader_epoch: LeaderEpoch,
    role: ReplicaRole,
    /// Whether the storage has recovered this replica, or has received it in an Assign job.
    is_in_storage: bool,
    /// Whether the storage has received this replica in an Assign job.
    is_open: bool,
    is_leaderless: bool,
}

impl Replica {
    fn isr(&self) -> Option<&SharedIsr> {
        match &self.role {
            ReplicaRole::Leader(isr) => Some(isr),
            ReplicaRole::Follower(_) | ReplicaRole::Idle => None,
        }
    }
}

#[derive(Debug)]
pub(super) struct ReplicaTable {
    metadata: LocalMetadata,
    /// Whether the replicas follow the metadata, which they do from their recovery until the close.
    is_running: bool,
    pub is_shutting_down: bool,
    directories: ReplicaDirectories,
    paused: PausedCopies,
    replicas: BTreeMap<PartitionId, Replica>,
    /// The partitions led here whose ISR lacks a replica. They are updated when brokers change.
    under_replicated: BTreeSet<PartitionId>,
    /// The existing topics of which this broker has quarantined a replica.
    pub(super) quarantined_topics: BTreeSet<TopicId>,
    /// The replicas that are [lost](DirectoryId::LOST) according to either this broker or the
    /// metadata, but not both.
    misreported: BTreeSet<PartitionId>,
    pub lost: LostEntries,
    pub log_reporter: LogReporter,
    pub removals: RemovalContext,
    rebuilds: Rebuilds,
    pending: PendingChanges,
    pub notifications: Notifications,
    pub outputs: VecDeque<ReplicasOutput>,
}

impl ReplicaTable {
    pub(super) fn new(metadata: LocalMetadata, was_closed_cleanly: bool) -> ReplicaTable {
        let notifications = Notifications::default();
        ReplicaTable {
            directories: ReplicaDirectories::new(
                &metadata.config.directories,
                was_closed_cleanly,
                &notifications,
            ),
            metadata,
            is_running: false,
            is_shutting_down: false,
            paused: PausedCopies::default(),
            replicas: BTreeMap::new(),
            under_replicated: BTreeSet::new(),
            quarantined_topics: BTreeSet::new(),
            misreported: BTreeSet::new(),
            lost: LostEntries::default(),
            log_reporter: LogReporter::default(),
            removals: RemovalContext::default(),
            rebuilds: Rebuilds::default(),
            pending: PendingChanges::default(),
            notifications,
            outputs: VecDeque::new(),
        }
    }

    pub(super) fn metadata(&self) -> &LocalMetadata {
        &self.metadata
    }

    pub(super) fn directories(&self) -> &ReplicaDirectories {
        &self.directories
    }

    pub(super) fn pending(&self) -> &PendingChanges {
        &self.pending
    }

    pub(super) fn replica_count(&self) -> usize {
        self.replicas.len()
    }

    pub(super) fn directory_of(&self, id: PartitionId) -> Option<DirectoryId> {
        Some(self.replicas.get(&id)?.directory)
    }

    /// The directory of a replica that the storage has open.
    pub(super) fn open_directory(&self, id: PartitionId) -> Option<DirectoryId> {
        let replica = self.replicas.get(&id).filter(|replica| replica.is_open)?;
        self.directories.is_replica_online(id, replica.directory).then_some(replica.directory)
    }

    /// The ISR of a partition that this broker leads.
    pub(super) fn isr(&self, id: PartitionId) -> Option<&SharedIsr> {
        self.replicas.get(&id)?.isr()
    }

    pub(super) fn isrs(&self) -> impl Iterator<Item = &SharedIsr> {
        self.replicas.values().filter_map(Replica::isr)
    }

    /// Whether the controller knows of every replica that is lost or incomplete. It elects leaders
    /// when it unfences the broker, and not when a lost replica returns.
    pub(super) fn are_losses_reported(&self) -> bool {
        self.misreported.is_empty() && !self.lost.has_incomplete()
    }

    /// Returns whether the epoch is new.
    pub(super) fn set_epoch(&mut self, epoch: BrokerEpoch) -> bool {
        self.metadata.epoch.replace(epoch) != Some(epoch)
    }

    /// The replicas stay as they are until they are updated.
    pub(super) fn set_image(&mut self, delta: &Delta, end: Offset) {
        self.metadata.image = delta.after().clone();
        for directory in self.directories.iter().filter(|_| self.metadata.config.hosts_store) {
            StoreLink(directory).set_image(self.metadata.broker, &self.metadata.image);
        }

        // A recovery may have lost the topics that this process has known.
        let is_continued = self.removals.on_image(std::mem::replace(&mut self.metadata.end, end));
        if !is_continued && self.is_running {
            self.removals.known.retain(|topic| delta.after().topics().by_id(topic).is_some());
        }
    }

    /// Queues the deletion of the quarantined records of deleted topics. Returns the bytes of the
    /// other records.
    pub(super) fn on_quarantine_listed(&mut self, quarantined: Vec<Quarantined>) -> u64 {
        let image = &self.metadata.image;
        let mut bytes = 0u64;
        let mut deleted = BTreeSet::new();
        self.quarantined_topics.clear();
        for (id, directory, size) in quarantined {
            if !self.removals.is_deleted(image, id) {
                bytes = bytes.saturating_add(size);
            } else if deleted.insert((id, directory.id())) {
                self.pending.remove((id, directory, RemovalReason::Deleted));
            }
            if image.topics().by_id(id.topic).is_some() {
                self.removals.known.insert(id.topic);
                self.quarantined_topics.extend((size > 0).then_some(id.topic));
            }
        }

        // The evidence stays for as long as any directory may have files of the topic.
        if !self.pending.has_removals() && !self.has_offline_directory() {
            self.removals.known.retain(|topic| image.topics().by_id(topic).is_some());
        }
        bytes
    }

    fn has_offline_directory(&self) -> bool {
        self.metadata.config.has_offline_directory
            || self.directories.iter().any(ReplicaDirectory::has_failed)
    }

    /// Pauses the copies into directories that have become full, and resumes the others.
    pub(super) fn set_paused_copies(&mut self, paused: &PausedCopies) {
        if std::mem::replace(&mut self.paused, paused.clone()) != *paused && self.is_running {
            for id in Vec::from_iter(self.metadata.unfinished_copies()) {
                self.update_replica(id);
            }
        }
    }

    /// Ends all leaderships, and stops following the metadata.
    pub(super) fn close(&mut self) {
        self.is_running = false;
        self.isrs().for_each(|isr| isr.update(PartitionIsr::resign));
    }

    /// Returns whether the metadata log continues the one in which the node has had these replicas.
    pub(super) fn on_recovered(&mut self, found: Vec<(PartitionId, DirectoryId)>) -> bool {
        let is_continued = self.removals.known.on_recovered() || found.is_empty();
        let found = BTreeSet::from_iter(self.remove_unassigned(found));
        let chosen = choose_directories(
            self.metadata.broker,
            &self.metadata.image,
            &found,
            &self.directories,
            self.has_offline_directory(),
        );

        for &(partition, directory) in
            found.iter().filter(|(id, directory)| chosen[id] != *directory)
        {
            let path = self.directories.path(directory);
            let used = chosen[&partition];
            self.outputs.push_back(match used {
                DirectoryId::LOST => ReplicasOutput::ReplicaOffline(format!(
                    "the replica of {} stays offline, because another directory may have a newer copy than {}; \
                     repair or remove all offline directories, keep only the newest copy, and restart the broker",
                    self.metadata.partition_name(partition),
                    path.display()
                )),
                _ => ReplicasOutput::CopyIgnored { partition, path, used },
            });
        }

        // The storage may not open these logs before they lead, which would be too late.
        let assigned = self.metadata.assigned();
        self.lost.closed.0.retain(|id, _| assigned.contains(id));
        for id in assigned.into_iter().filter(|id| !chosen.contains_key(id)) {
            self.compare_with_clean_stop(id, Some(Offset::ZERO));

            // A disk is often replaced after its replicas have failed. The metadata has lost their
            // old directory by then, so only this broker can tell that they start empty.
            let named = self
                .metadata
                .image
                .topics()
                .partition(id)
                .and_then(|partition| partition.directory(self.metadata.broker));
            if named == Some(DirectoryId::LOST) {
                self.lost.mark_incomplete(id);
            }
        }

        for (id, directory) in chosen {
            self.add_replica(id, directory, found.contains(&(id, directory)));
        }

        self.is_running = true;
        self.update_all_replicas();
        is_continued
    }

    pub(super) fn update_changed_replicas(&mut self, delta: &Delta, shrinks: &mut IsrShrinkLog) {
        let changes = delta.local_changes(self.metadata.broker);
        for leader in &changes.leaders {
            shrinks.record(delta, leader);
        }

        let mut changed: BTreeSet<PartitionId> = BTreeSet::new();
        changed.extend(changes.deletes.iter().map(|replica| replica.id));
        changed.extend(changes.leaders.iter().chain(&changes.followers).map(|replica| replica.id));
        changed.extend(changes.directory_ids.iter().map(|(id, _)| *id));
        if delta.has_changed(ImageSection::Cluster) {
            changed.extend(&self.under_replicated);
        }

        // The metadata version decides whether directories are reported, and this broker's
        // configuration sets the default of `min.insync.replicas`.
        let mut affects_all = delta.metadata_version().is_some();
        let mut moved_nodes = BTreeSet::new();
        for change in delta.configs().filter(|change| !changes_only_generations(change)) {
            let resource = change.resource();
            if resource.kind == ConfigKind::BROKER {
                // Any node can change its own settings with each heartbeat. Only its address
                // matters to its followers, and only its space to its leaders.
                match resource
                    .name
                    .parse()
                    .ok()
                    .map(NodeId)
                    .filter(|id| *id != self.metadata.broker)
                {
                    Some(other) => {
                        let address = delta.after().advertised_address(other);
                        if address != delta.before().advertised_address(other) {
                            moved_nodes.insert(other);
                        }

                        let space = delta.after().configs().get(resource, OUT_OF_SPACE_CONFIG);
                        if space != delta.before().configs().get(resource, OUT_OF_SPACE_CONFIG) {
                            let replicas = delta.after().topics().replicas_on(other);
                            let led = replicas
                                .filter(|(_, state)| state.leader == Some(self.metadata.broker));
                            changed.extend(led.map(|(id, _)| id));
                        }
                    }
                    None => affects_all = true,
                }
            } else if resource.kind == ConfigKind::TOPIC
                && let Some(topic) = delta.after().topics().by_name(&resource.name)
            {
                let of_topic =
                    PartitionId::new(topic.id(), 0)..=PartitionId::new(topic.id(), i32::MAX);
                for (id, replica) in self.replicas.range(of_topic) {
                    changed.insert(*id);
                    self.removals.known.on_replica_changed(id.topic);
                    if self.directories.is_replica_online(*id, replica.directory) {
                        self.pending.assign(*id, replica.is_open);
                    }
                }
            }
        }

        if affects_all {
            return self.update_all_replicas();
        }
        if !moved_nodes.is_empty() {
            let followers = self.replicas.iter().filter(|(_, replica)| {
                matches!(&replica.role, ReplicaRole::Follower(leader) if moved_nodes.contains(&leader.id))
            });
            changed.extend(followers.map(|(id, _)| *id));
        }
        for id in changed {
            self.update_replica(id);
        }
    }

    pub(super) fn update_all_replicas(&mut self) {
        if !self.is_running {
            return;
        }
        let mut all = self.metadata.assigned();
        all.extend(self.replicas.keys());
        for id in all {
            self.update_replica(id);
        }
    }

    pub(super) fn on_replica_failed(
        &mut self,
        id: PartitionId,
        directory: DirectoryId,
        reason: &str,
    ) {
        let name = self.metadata.partition_name(id);
        if !self.metadata.has_directories() {
            // This metadata version cannot report a single replica, so the controller would keep
            // the failed replica as the leader. Fail the whole directory instead.
            if let Some(directory) = self.directories.get(directory) {
                directory.fail(format_args!("the replica of {name} has failed: {reason}"));
            }
            return;
        }
        if !self.directories.on_replica_failed(id, directory) {
            return;
        }

        let advice = if self.metadata.config.hosts_store {
            "it is opened again and repaired when another replica leads"
        } else {
            "remove the cause and restart the broker; if the partition has no leader, copy its \
             files first, because that start may remove damaged records"
        };
        self.outputs.push_back(ReplicasOutput::ReplicaOffline(format!(
            "the replica of {name} in {} is offline: {reason}; {advice}",
            self.directories.path(directory).display()
        )));

        if self.is_running
            && self.replicas.get(&id).is_some_and(|replica| replica.directory == directory)
        {
            // This report also replaces any queued report of the replica's real directory.
            self.outputs.push_back(ReplicasOutput::ReportDirectory(id, DirectoryId::LOST));
            self.update_replica(id);
        }
    }

    /// Reports the log of a leaderless partition, and compares a log with the last clean stop.
    pub(super) fn on_log_described(&mut self, assigned: &AssignedReplica) {
        let id = assigned.partition;
        let Some(replica) = self.replicas.get(&id) else {
            return;
        };
        if !self.directories.is_replica_online(id, replica.directory) {
            return;
        }

        // The storage may still be appending in an older epoch, so only this epoch's job counts.
        let log = assigned.description.as_ref().and_then(|description| description.get());
        let is_needed = replica.is_leaderless && replica.leader_epoch == assigned.leader_epoch;
        if assigned.closed.is_some() {
            let end = log.map(|log| log.last_epochs.first().map_or(Offset::ZERO, |last| last.end));
            self.compare_with_clean_stop(id, end);
        }

        if log.and_then(|log| log.trust).is_some_and(LogTrust::is_suspect) {
            self.report_suspect(id);
        }

        // While the controller trusts a replica that has lost entries, it would take any log that
        // contains this log for complete, and would not wait for the other replicas.
        if is_needed && !self.lost.is_incomplete(id) {
            self.log_reporter.insert(id, assigned.leader_epoch, log);
        }
    }

    /// Takes a replica out of the ISR and the ELR, from which a controller of Kafka would elect it
    /// without a look at its log.
    fn report_suspect(&mut self, id: PartitionId) {
        let Some(partition) = self.metadata.image.topics().partition(id) else {
            return;
        };

        // The report of a new directory has that effect too, and lets the old one return.
        let named = partition.directory(self.metadata.broker);
        let is_replaced = named
            .is_some_and(|named| !named.is_reserved() && self.directories.get(named).is_none());
        if self.metadata.is_trusted(&partition) && !is_replaced && !self.lost.is_incomplete(id) {
            self.lost.mark_incomplete(id);
            self.report_incomplete(id);
        }
    }

    fn report_incomplete(&mut self, id: PartitionId) {
        if self.is_running {
            self.replicas.entry(id).and_modify(|replica| replica.directory_in_metadata = None);
            self.update_replica(id);
        }
    }

    /// Lets the storage describe the log once more, if an election is waiting for it.
    pub(super) fn describe_again(&mut self, id: PartitionId) {
        let is_leaderless = self.replicas.get(&id).is_some_and(|replica| replica.is_leaderless);
        if self.is_running && is_leaderless && self.open_directory(id).is_some() {
            self.pending.assign(id, true);
        }
    }

    /// Begins the rebuilds that have waited because they followed too many others.
    pub(super) fn resume_rebuilds(&mut self) {
        for id in self.rebuilds.resume() {
            self.update_replica(id);
        }
    }

    /// Builds the next Assign job.
    pub(super) fn take_changes(&mut self) -> Job {
        let roles = self.pending.take_roles();
        let removed = self.take_removals();
        let opened = self.pending.take_opens(removed.len());
        Job::Assign { roles: self.assign_all(roles), removed, opened: self.assign_all(opened) }
    }

    pub(super) fn take_removals(&mut self) -> Vec<Removal> {
        let unknown = self.pending.take_unknown();
        if !unknown.is_empty() {
            self.outputs.push_back(ReplicasOutput::UnknownReplicas(unknown));
        }
        self.pending.take_removals()
    }

    fn compare_with_clean_stop(&mut self, id: PartitionId, end: Option<Offset>) {
        let Some((end, closed_at)) = self.lost.compare(id, end) else {
            return;
        };
        self.outputs.push_back(ReplicasOutput::EntriesLost(format!(
            "the replica of {} ends at offset {end}, but ended at {closed_at} when the broker stopped; it \
             copies the lost entries if another replica has them; find out what has removed or damaged its files",
            self.metadata.partition_name(id)
        )));
        self.report_incomplete(id);
    }

    /// Queues the removal of found replicas that are not assigned to this broker, and returns the
    /// remaining replicas.
    fn remove_unassigned(
        &mut self,
        mut found: Vec<(PartitionId, DirectoryId)>,
    ) -> Vec<(PartitionId, DirectoryId)> {
        let assigned = self.metadata.assigned();
        let unassigned =
            BTreeSet::from_iter(found.extract_if(.., |(id, _)| !assigned.contains(id)));
        for (id, directory) in unassigned {
            let reason = self.removals.reason_at_start(&self.metadata.image, id);
            if let Some(directory) = self.directories.get(directory) {
                self.pending.remove((id, directory.clone(), reason));
            }
        }
        found
    }

    /// Updates a replica from the image, and queues the resulting work for the storage.
    fn update_replica(&mut self, id: PartitionId) {
        let partition = self.metadata.image.topics().partition(id);
        let Some(partition) =
            partition.filter(|partition| partition.has_replica(self.metadata.broker))
        else {
            self.rebuilds.on_replica_removed(id);
            return self.remove_replica(id);
        };
        let named = partition.directory(self.metadata.broker);
        let rebuild = self.rebuild_if_failed(id, &partition);
        if !self.replicas.contains_key(&id) {
            let full = &self.paused.full_directories;
            let directory = self.directories.choose(
                named,
                self.metadata.image.broker(self.metadata.broker),
                full,
            );
            self.add_replica(id, directory, false);
        }

        let is_online = self.directories.is_replica_online(id, self.replicas[&id].directory);
        let role = if is_online { self.next_role(id, &partition) } else { ReplicaRole::Idle };
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };

        // The storage learns the role later. The old epoch ends now, however slow the storage is.
        let has_new_role = role != replica.role;
        if has_new_role && let Some(isr) = replica.isr() {
            isr.update(PartitionIsr::resign);
            self.outputs.push_back(ReplicasOutput::WithdrawIsr(id));
        }

        // After a failure the storage is only told to stop.
        let is_new = !replica.is_in_storage || replica.leader_epoch != partition.leader_epoch;
        if !is_online && !replica.is_in_storage {
            self.pending.cancel_assignment(id);
        } else if has_new_role || (is_online && is_new) {
            self.pending.assign(id, replica.is_open);
        }
        if replica.leader_epoch != partition.leader_epoch {
            self.log_reporter.remove(id);
        }
        replica.role = role;
        replica.is_leaderless = partition.leader.is_none();
        replica.leader_epoch = partition.leader_epoch;

        if replica.isr().is_some() && partition.isr.len() < partition.replicas.len() {
            self.under_replicated.insert(id);
        } else {
            self.under_replicated.remove(&id);
        }

        if self.lost.is_incomplete(id) && !self.metadata.is_trusted(&partition) {
            self.lost.forget(id);

            // The log may be reported now, so the storage must describe it again.
            if is_online && partition.leader.is_none() {
                self.pending.assign(id, self.replicas[&id].is_open);
            }
        }
        self.report_directory(id, named);
        if rebuild == RebuildStep::ReportIncomplete {
            self.outputs.push_back(ReplicasOutput::ReportDirectory(id, DirectoryId::INCOMPLETE));
        }
    }

    /// Closes a failed replica of a store once it may be opened again with a shorter log.
    fn rebuild_if_failed(&mut self, id: PartitionId, partition: &Partition) -> RebuildStep {
        let Some(replica) = self.replicas.get_mut(&id).filter(|replica| {
            self.metadata.config.hosts_store
                && self.directories.has_failed_alone(id, replica.directory)
        }) else {
            return RebuildStep::Wait;
        };

        let step = self.rebuilds.take_step(self.metadata.broker, id, partition);
        if step == RebuildStep::Reopen
            && let Some(directory) = self.directories.get(replica.directory).cloned()
        {
            replica.is_in_storage = false;
            self.remove_replica(id);
            self.add_replica(id, directory.id(), true);
            directory.on_replica_rebuilt(id);
            self.pending.close(id, directory);
        }
        step
    }

    /// Reports the replica's directory if the metadata has `named` another one. The controller
    /// needs the directory to know which replicas a failure affects.
    fn report_directory(&mut self, id: PartitionId, named: Option<DirectoryId>) {
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        if !self.metadata.has_directories() || replica.directory == DirectoryId::UNASSIGNED {
            return;
        }

        let actual = if self.lost.is_incomplete(id) {
            DirectoryId::INCOMPLETE
        } else if replica.directory.is_placeholder() {
            // The replica was not opened, because it may be in an offline directory.
            DirectoryId::LOST
        } else {
            self.directories.reported(id, replica.directory)
        };
        if std::mem::replace(&mut replica.directory_in_metadata, named) != named
            && named != Some(actual)
        {
            self.outputs.push_back(ReplicasOutput::ReportDirectory(id, actual));
        }

        // The controller keeps a placeholder until the partition has a leader.
        if (named == Some(DirectoryId::LOST)) == (actual == DirectoryId::LOST)
            || named.is_some_and(DirectoryId::is_placeholder)
        {
            self.misreported.remove(&id);
        } else {
            self.misreported.insert(id);
        }
    }

    /// The role of a replica that is online. If the replica remains the leader, its ISR is updated
    /// from the new metadata.
    fn next_role(&mut self, id: PartitionId, partition: &Partition) -> ReplicaRole {
        // If the image contains a different registration of this broker, its roles belong to
        // another process.
        let (Some(leader), Some(epoch), true) =
            (partition.leader, self.metadata.epoch, self.metadata.is_registered())
        else {
            return ReplicaRole::Idle;
        };
        if leader == self.metadata.broker {
            return ReplicaRole::Leader(self.update_leader(id, partition));
        }

        // A broker that is shutting down cannot join an ISR, so its fetches would be of no use.
        let is_in_isr = partition.is_in_isr(self.metadata.broker);
        if self.is_shutting_down && !is_in_isr {
            return ReplicaRole::Idle;
        }

        // A copy must not fill the disk that the other replicas need. The broker decides this
        // itself, because the controller may be unreachable, or may not have begun the copy.
        if partition.is_unfinished_copy(self.metadata.broker)
            && self.paused.contains(self.replicas[&id].directory)
        {
            return ReplicaRole::Idle;
        }

        ReplicaRole::Follower(FollowedLeader {
            id: leader,
            address: self.metadata.address_of(leader),
            follower: self.metadata.broker,
            follower_epoch: epoch,
            is_in_isr,
        })
    }

    /// The ISR of the partition's leader epoch, with the new metadata.
    fn update_leader(&mut self, id: PartitionId, partition: &Partition) -> SharedIsr {
        let min_isr =
            self.metadata.config.min_isr(&self.metadata.image, self.metadata.broker, id.topic);
        let replica = &self.replicas[&id];
        let current = replica.isr().filter(|_| replica.leader_epoch == partition.leader_epoch);
        let Some(shared) = current else {
            let isr =
                PartitionIsr::new(self.metadata.broker, partition, &self.metadata.image, min_isr);
            let directory = self.directories.get(replica.directory).cloned();
            return SharedIsr::new(isr, Some((id, self.notifications.clone())), directory);
        };

        let has_ended_proposal = shared.update(|isr| {
            let had_proposal = isr.has_taken_proposal();
            isr.apply_metadata(partition, &self.metadata.image, min_isr);
            had_proposal && !isr.has_taken_proposal()
        });
        if has_ended_proposal {
            self.outputs.push_back(ReplicasOutput::WithdrawIsr(id));
        }
        shared.clone()
    }

    fn add_replica(&mut self, id: PartitionId, directory: DirectoryId, is_in_storage: bool) {
        self.directories.on_replica_added(directory);
        self.removals.known.on_replica_changed(id.topic);
        let replica = Replica {
            directory,
            directory_in_metadata: None,
            // No partition has this epoch, so the replica gets its first Assign.
            leader_epoch: LeaderEpoch(i32::MIN),
            role: ReplicaRole::Idle,
            is_in_storage,
            is_open: false,
            is_leaderless: false,
        };
        self.replicas.insert(id, replica);
    }

    fn remove_replica(&mut self, id: PartitionId) {
        let Some(replica) = self.replicas.remove(&id) else {
            return;
        };
        self.under_replicated.remove(&id);
        self.misreported.remove(&id);
        self.pending.cancel_assignment(id);
        self.lost.forget(id);
        self.log_reporter.remove(id);

        if let Some(isr) = replica.isr() {
            isr.update(PartitionIsr::resign);
            self.outputs.push_back(ReplicasOutput::WithdrawIsr(id));
        }

        self.directories.on_replica_removed(id, replica.directory);
        if replica.is_in_storage
            && let Some(directory) = self.directories.get(replica.directory)
        {
            let reason = self.removals.reason_for_change(&self.metadata.image, id);
            self.pending.remove((id, directory.clone(), reason));
        }
    }

    fn assign_all(&mut self, ids: impl IntoIterator<Item = PartitionId>) -> Vec<AssignedReplica> {
        let mut assigned: Vec<_> = ids.into_iter().filter_map(|id| self.assign(id)).collect();

        // Clients wait for the leaders, so leaders are assigned first.
        assigned.sort_by_key(|replica| !matches!(replica.role, ReplicaRole::Leader(_)));
        assigned
    }

    fn assign(&mut self, id: PartitionId) -> Option<AssignedReplica> {
        let replica = self.replicas.get_mut(&id)?;
        let directory = self.directories.get(replica.directory)?.clone();
        let topic_name = self.metadata.image.topics().by_id(id.topic)?.name().clone();
        let configs =
            self.metadata.image.configs().values(&ConfigResource::topic(topic_name.clone()));

        // A store finds out whether a replica is suspect when it opens the log.
        let is_opening = !std::mem::replace(&mut replica.is_open, true);
        let may_be_suspect = is_opening && self.metadata.config.hosts_store;
        replica.is_in_storage = true;
        let partition = self.metadata.image.topics().partition(id);
        let closed = self.lost.to_compare(id);
        Some(AssignedReplica {
            partition: id,
            topic_name,
            directory,
            leader_epoch: replica.leader_epoch,
            role: replica.role.clone(),
            is_unfinished_copy: partition
                .is_some_and(|state| state.is_unfinished_copy(self.metadata.broker)),
            closed,
            description: (replica.is_leaderless || closed.is_some() || may_be_suspect)
                .then(Default::default),
            configs,
        })
    }
}

/// The storage and its tasks can outlive a broker that has crashed or failed. Resigning keeps those
/// tasks from accepting appends and from waiting for commits.
impl Drop for ReplicaTable {
    fn drop(&mut self) {
        self.close();
    }
}
