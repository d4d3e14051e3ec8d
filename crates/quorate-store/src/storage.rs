//! The broker's side of a store: finds, opens, measures and removes the replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_broker::__private::store::{ReplicaAccess, StoreLink, host_store, needs_description};
use quorate_broker::replicas::{
    AssignedReplica, DirectoryUsage, PartitionReplica, RemovalReason, ReplicaDirectory,
    ReplicaRole, ReplicaStorage, ReplicaStorageConfig,
};
use quorate_metadata::__private::watermarks::LogTrust;
use quorate_metadata::PartitionId;
use quorate_storage::vfs::{DirEntry, OpenMode, Vfs};
use quorate_types::{DirectoryId, DiskSpace};

use crate::hosted::{HostedReplica, HostedReplicas};
use crate::io_errors::{catch_damage, fails_directory};
use crate::log::{
    Journal, LogFile, LogFiles, NO_PARTITION, Proof, SegmentLog, parse_journal_name, parse_stray,
};
use crate::replica::StoreReplica;
use crate::round::Round;
use crate::state::ReplicaState;
use crate::user_state::StateConfig;
use crate::watermarks::{WatermarkSlot, Watermarks};

/// Kept files give way if less than one part in so many of a directory is free. That is before the
/// broker pauses its copies.
const RESERVE_DIVISOR: u64 = 8;

/// Listing a large directory at each measurement would be most of the work of an idle node.
const MEASUREMENTS_PER_LISTING: u32 = 30;

/// A round outside a job takes far less.
const MAX_LOCK_WAIT: Duration = Duration::from_millis(10);

/// An empty file with this name says that the logs of its directory have states.
pub const STATES_MARKER: &str = "has-states";

/// The [`ReplicaStorage`] of a store.
#[derive(Debug)]
pub struct StoreStorage {
    /// The bytes that each directory may use, if it shares its disk.
    pub capacity: Option<u64>,
    /// A lower limit than the usual one on the size of segments.
    pub max_segment_bytes: u64,
    /// From so many concurrent syncs on, the logs of a directory share their syncs.
    pub min_shared_syncs: usize,
    /// Set this before the first call, and always or never for a directory.
    pub states: Option<StateConfig>,
    vfs: Arc<dyn Vfs>,
    replicas: HostedReplicas,
    journals: BTreeMap<DirectoryId, Arc<Journal>>,
    /// The files of the partitions whose logs are not open.
    found: BTreeMap<(DirectoryId, PartitionId), LogFiles>,
    /// For each directory: the bytes outside the open logs, and how often they may be used again.
    other_bytes: BTreeMap<DirectoryId, (u64, u32)>,
}

impl StoreStorage {
    /// A storage that has not looked at its directories yet.
    pub fn new(vfs: Arc<dyn Vfs>) -> StoreStorage {
        StoreStorage {
            capacity: None,
            max_segment_bytes: u64::MAX,
            min_shared_syncs: 4,
            journals: BTreeMap::new(),
            states: None,
            vfs,
            replicas: HostedReplicas::default(),
            found: BTreeMap::new(),
            other_bytes: BTreeMap::new(),
        }
    }

    /// Tells a broker that its storage is a store's.
    pub fn configure(config: &mut ReplicaStorageConfig, has_states: bool) {
        host_store(config, has_states);
    }

    /// The open replicas.
    pub fn replicas(&self) -> &HostedReplicas {
        &self.replicas
    }

    fn take_files(&mut self, partition: PartitionId, directory: &ReplicaDirectory) -> LogFiles {
        self.other_bytes.remove(&directory.id());
        let found = self.found.remove(&(directory.id(), partition));
        found.unwrap_or_else(|| LogFiles::new(self.vfs.clone(), directory.path(), partition))
    }

    fn put_files(&mut self, directory: &ReplicaDirectory, files: LogFiles) {
        if !files.existing.is_empty() || !files.strays.is_empty() {
            self.found.insert((directory.id(), files.partition), files);
        }
    }

    /// Notes the files of all logs.
    fn find_logs(&mut self, directory: &ReplicaDirectory) -> io::Result<()> {
        for DirEntry { name, .. } in self.vfs.list(directory.path())? {
            let parsed = LogFile::parse(&name);
            if is_temporary(&name) {
                // An interrupted mend or checkpoint has left a copy of data that would never
                // expire.
                self.vfs.remove(&directory.path().join(name))?;
            } else if let Some(partition) =
                parsed.map(|(partition, _)| partition).or(parse_stray(&name))
            {
                let mut files = self.take_files(partition, directory);
                match parsed {
                    Some((_, file)) => files.existing.insert(file),
                    None => files.strays.insert(name),
                };
                self.put_files(directory, files);
            }
        }
        Ok(())
    }

    fn found_in(&self, directory: &ReplicaDirectory) -> impl Iterator<Item = &LogFiles> {
        let id = directory.id();
        self.found.iter().filter(move |((of_log, _), _)| *of_log == id).map(|(_, files)| files)
    }

    /// The watermark of a replica that is being opened.
    fn take_watermark(
        &self,
        partition: PartitionId,
        directory: &ReplicaDirectory,
    ) -> io::Result<WatermarkSlot> {
        let mut others = self.replicas.lock().watermarks.clone();
        let file = others.remove(&directory.id());
        let file = file.ok_or_else(|| io::Error::other("its directory was not recovered"))?;

        // A replica without a watermark has acknowledged nothing, unless it has had an earlier log.
        let metadata = StoreLink(directory).replica(partition);
        let has_moved = metadata.was_elsewhere || others.values().any(|it| it.contains(partition));
        let is_new = metadata.may_be_new && !has_moved;
        others.values().for_each(|other| other.remove(partition));
        Ok(WatermarkSlot::new(
            file,
            partition,
            if is_new { LogTrust::Crashed } else { LogTrust::Suspect },
        ))
    }

    fn open(
        &mut self,
        partition: PartitionId,
        directory: &ReplicaDirectory,
    ) -> io::Result<HostedReplica> {
        let mut watermark = self.take_watermark(partition, directory)?;
        let mut files = self.take_files(partition, directory);
        let closed_end = StoreLink(directory).take_end_at_clean_stop(partition).unwrap_or_default();
        let mut closed_end = directory.was_closed_cleanly().then_some(closed_end);
        if files.has_failed {
            closed_end = None;
            watermark.set_trust(LogTrust::Suspect);
        }

        let log = SegmentLog::open(&mut files, watermark, closed_end);
        let log = log.and_then(|mut log| {
            log.use_journal(self.journals[&directory.id()].clone())?;
            check_only_replica(log, &files, directory)
        });
        let log = log.inspect_err(|error| {
            self.put_files(directory, files);
            if fails_directory(error) {
                directory.fail(error);
            }
        })?;

        let (sizes, turns) = (log.sizes().clone(), self.replicas.lock().turns.clone());
        let replica = PartitionReplica::new(partition, directory, log);
        let state =
            self.states.as_ref().map(|it| ReplicaState::new(partition, &replica, it, turns));
        let replica = StoreReplica::new(replica, state);
        let next_role = replica.next_role.clone();
        let replica = Arc::new(Mutex::new(replica));
        Ok(HostedReplica { replica, directory: directory.id(), sizes, followed: None, next_role })
    }

    fn delete_kept_journals(&mut self, directory: &ReplicaDirectory) -> io::Result<()> {
        let Some(files) = self.found.get_mut(&(directory.id(), NO_PARTITION)) else {
            return Ok(());
        };

        // Each assigned log has a watermark, also before it is open.
        let registry = self.replicas.lock();
        let logs = registry.watermarks[&directory.id()].partitions().into_iter();
        let proof = Proof::whole(logs.map(|id| Some(&*registry.replicas.get(&id)?.sizes)));
        drop(registry);
        proof.map_or(Ok(()), |proof| files.delete_strays(".cut.stray", proof))
    }

    /// Lets the replicas delete their kept files, where enough other copies are in sync.
    fn free_room(&self, directory: &ReplicaDirectory) {
        let mut keeping = self.replicas.all();
        keeping.retain(|_, hosted| hosted.directory == directory.id() && hosted.other_bytes() > 0);
        for (partition, hosted) in keeping {
            if StoreLink(directory).replica(partition).has_min_isr {
                hosted.sizes.must_free_room.store(true, Relaxed);
                self.replicas.wake(Round::without_time(partition));
            }
        }
    }

    /// Takes the room for the largest next checkpoint from a directory's space. If nothing is left
    /// then, the replicas write their checkpoints and trim.
    fn reserve_for_checkpoint(&self, directory: &ReplicaDirectory, space: &mut DiskSpace) {
        let registry = self.replicas.lock();
        let here =
            registry.replicas.iter().filter(|(_, hosted)| hosted.directory == directory.id());

        let reserve = here.clone().map(|(_, hosted)| hosted.reserved_bytes()).max().unwrap_or(0);
        let drafts: u64 = here.clone().map(|(_, hosted)| hosted.sizes.drafts.load(Relaxed)).sum();

        // A state can double between two checkpoints, so the warning comes at a third of the
        // size at which trimming frees nothing more.
        let states = here.clone().map(|(id, hosted)| (hosted.state_bytes(), *id));
        let (all, largest) = (states.clone().map(|(bytes, _)| bytes).sum::<u64>(), states.max());
        let logs: u64 = here.clone().map(|(_, hosted)| hosted.sizes.segments.load(Relaxed)).sum();
        let room = space.available_bytes.saturating_add(all + logs + drafts);
        let large = largest.filter(|(bytes, _)| all + bytes > room / 3);
        StoreLink(directory).report_large_state(large.map(|(_, id)| id));

        space.available_bytes =
            space.available_bytes.saturating_sub(reserve.saturating_sub(drafts));

        let woken = Vec::from_iter(here.take_while(|_| space.is_out_of_space()).map(|(id, _)| *id));
        drop(registry);
        woken.into_iter().for_each(|id| self.replicas.wake(Round::without_time(id)));
    }

    fn used_bytes(&mut self, directory: &ReplicaDirectory) -> io::Result<u64> {
        let other_bytes = match self.other_bytes.remove(&directory.id()) {
            Some((bytes, uses @ 1..)) => (bytes, uses - 1),
            _ => {
                let mut bytes = 0;
                for entry in self.vfs.list(directory.path())?.iter().filter(|entry| !entry.is_dir) {
                    let is_open = LogFile::parse(&entry.name)
                        .is_some_and(|(id, _)| !self.found.contains_key(&(directory.id(), id)));
                    if !is_open
                        && !is_temporary(&entry.name)
                        && parse_journal_name(&entry.name).is_none()
                    {
                        bytes += self.vfs.file_size(&directory.path().join(&entry.name))?;
                    }
                }
                (bytes, MEASUREMENTS_PER_LISTING)
            }
        };
        self.other_bytes.insert(directory.id(), other_bytes);

        let registry = self.replicas.lock();
        let here = registry.replicas.values().filter(|hosted| hosted.directory == directory.id());
        let bytes = here.map(|hosted| {
            let of_state = hosted.sizes.drafts.load(Relaxed) + hosted.sizes.scratch.load(Relaxed);
            hosted.log_bytes() + hosted.other_bytes() + of_state
        });
        Ok(other_bytes.0 + bytes.sum::<u64>())
    }
}

fn is_temporary(name: &str) -> bool {
    name.strip_suffix(".tmp")
        .is_some_and(|rest| LogFile::parse(rest).or(LogFile::parse(name)).is_some())
}

/// The only replica of a partition would lead at once, and so cut a damaged log without consent.
fn check_only_replica(
    log: SegmentLog,
    files: &LogFiles,
    directory: &ReplicaDirectory,
) -> io::Result<SegmentLog> {
    let Some(cause) = log.cause_of_rest() else {
        return Ok(log);
    };
    if !StoreLink(directory).replica(files.partition).others.is_empty() {
        tracing::warn!("{cause}; the rest of the log must come from the other replicas");
        return Ok(log);
    }

    let text = format!(
        "{cause}; there is no other replica, so restore the file, or else create the empty file {} \
         and restart the node, which then gives up all entries from the damage on, or only the \
         earlier ones if a state's checkpoint covers the damage",
        files.path(LogFile::Salvage).display()
    );
    Err(io::Error::new(io::ErrorKind::InvalidData, text))
}

impl ReplicaStorage for StoreStorage {
    fn recover(
        &mut self,
        directory: &ReplicaDirectory,
        assigned: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>> {
        if let Some(states) = &self.states {
            self.vfs.open(&directory.path().join(STATES_MARKER), OpenMode::Write)?;
            states.factory.clear_scratch(directory.path())?;
        }

        // A killed process may have left a removal or a rename that only the page cache knows.
        self.vfs.sync_dir(directory.path())?;

        let watermarks = Watermarks::open(self.vfs.clone(), directory, assigned)?;
        let journal = Journal::open(self.vfs.clone(), &watermarks, self.min_shared_syncs)?;
        self.journals.insert(directory.id(), Arc::new(journal));
        self.replicas.set_scrub_position(watermarks.scrub_position());
        self.replicas.lock().watermarks.insert(directory.id(), Arc::new(watermarks));

        self.find_logs(directory)?;
        let logs = self.found_in(directory).filter(|files| !files.existing.is_empty());
        Ok(logs.map(|files| files.partition).collect())
    }

    fn assign(&mut self, assigned: &AssignedReplica) -> io::Result<()> {
        let partition = assigned.partition;
        let known = self.replicas.lock().replicas.get(&partition).cloned();
        let mut hosted = known.map_or_else(|| self.open(partition, &assigned.directory), Ok)?;
        hosted.followed = match &assigned.role {
            ReplicaRole::Follower(leader) => Some((leader.id, assigned.leader_epoch)),
            ReplicaRole::Leader(_) | ReplicaRole::Idle => None,
        };

        self.replicas.lock().replicas.insert(partition, hosted.clone());

        // A job that hangs must not keep the other replicas from their roles. The broker needs
        // nothing back from a follower, so that role can wait for the replica's next job.
        let can_wait = hosted.followed.is_some() && !needs_description(assigned);
        if can_wait && hosted.replica.try_lock_for(MAX_LOCK_WAIT).is_none() {
            *hosted.next_role.lock() = Some((assigned.clone(), self.max_segment_bytes));
            self.replicas.wake(Round::without_time(partition));
            return Ok(());
        }

        self.replicas.change(partition, &hosted.replica, |replica, round| {
            *replica.next_role.lock() = None;
            replica.assign(assigned, self.max_segment_bytes, round);
        });
        Ok(())
    }

    fn remove(
        &mut self,
        partition: PartitionId,
        directory: &ReplicaDirectory,
        reason: RemovalReason,
    ) -> io::Result<()> {
        // The broker also removes a failed replica, which it then assigns again.
        let is_repair = reason == RemovalReason::Unknown
            && !StoreLink(directory).replica(partition).others.is_empty();

        let mut files = self.take_files(partition, directory);
        let mut registry = self.replicas.lock();
        let is_here = |hosted: &HostedReplica| hosted.directory == directory.id();
        let is_open = registry.replicas.get(&partition).is_some_and(is_here);
        let hosted = is_open.then(|| registry.replicas.remove(&partition)).flatten();
        drop(registry);

        if let Some(hosted) = hosted {
            self.replicas.change(partition, &hosted.replica, StoreReplica::stop);
            let replica = &mut hosted.replica.lock().replica;
            StoreLink(directory).report_loss(partition, None);

            // The files may be kept, and be the last copy.
            if reason == RemovalReason::Unknown {
                let _ = catch_damage(replica.log().sync_journaled())?;
            }

            if is_repair {
                replica.log_mut().cut_hopeless_hole()?;
            }
            files = replica.log().abandon_files();
        }
        if is_repair {
            files.on_log_failed()?;
            self.put_files(directory, files);
            return Ok(());
        }

        // The kept bytes of a loss may be the last copy of its entries.
        if reason == RemovalReason::Moved && files.has_losses() {
            files.quarantine_kept()?;
        }
        let proof = Proof::unassigned(reason);
        files.remove_all(proof)?;
        if let Some(proof) = proof.filter(|_| reason == RemovalReason::Deleted) {
            files.delete_strays(".stray", proof)?;
        }
        self.put_files(directory, files);

        let watermarks = self.replicas.lock().watermarks.get(&directory.id()).cloned();
        watermarks.inspect(|file| file.remove(partition));
        Ok(())
    }

    fn close(&mut self, directory: &ReplicaDirectory) -> io::Result<()> {
        let mut result = Ok(());
        for (partition, hosted) in self.replicas.all() {
            if hosted.directory != directory.id() {
                continue;
            }
            let closed = self.replicas.change(partition, &hosted.replica, |replica, round| {
                replica.stop(round);

                // The failure of a replica makes the stop unclean anyway.
                replica.sync_or_drop();
                let _ = replica.replica.call_log(SegmentLog::write_summary);
                if replica.replica.is_offline() { Ok(()) } else { replica.replica.close() }
            });
            result = result.and(closed);
        }

        let result = result.and(self.journals.get(&directory.id()).map_or(Ok(()), |it| it.empty()));

        self.replicas.save_scrub_position();
        let watermarks = self.replicas.lock().watermarks.get(&directory.id()).cloned();
        watermarks.inspect(|watermarks| watermarks.flush_both());
        result.and(self.vfs.sync_dir(directory.path()))
    }

    fn measure(
        &mut self,
        directory: &ReplicaDirectory,
        replicas: &[PartitionId],
    ) -> io::Result<Option<DirectoryUsage>> {
        let registry = self.replicas.lock();
        let bytes = |id| registry.replicas.get(id).map_or(0, HostedReplica::needed_bytes);
        let replica_bytes = replicas.iter().map(bytes).collect();
        drop(registry);

        self.delete_kept_journals(directory)?;
        let mut space = self.vfs.space_within(directory.path(), None)?;
        if let Some(capacity) = self.capacity {
            let mut share = DiskSpace::of_share(capacity, self.used_bytes(directory)?);
            share.available_bytes =
                space.map_or(u64::MAX, |disk| disk.available_bytes).min(share.available_bytes);
            if share.is_out_of_space() {
                // An operator who removes other files must see the effect at once.
                self.other_bytes.remove(&directory.id());
            }
            space = Some(share);
        }
        if let Some(space) = space.as_mut().filter(|_| self.states.is_some()) {
            self.reserve_for_checkpoint(directory, space);
        }

        // The journal's bytes take room twice until their flush, and the space has only one of
        // them.
        if let Some(journal) = self.journals.get(&directory.id()) {
            let bytes = journal.bytes();
            space
                .iter_mut()
                .for_each(|it| it.available_bytes = it.available_bytes.saturating_sub(bytes));
            journal.on_measured(space);
        }
        if space.is_some_and(|space| space.available_bytes < space.total_bytes / RESERVE_DIVISOR) {
            self.free_room(directory);
        }
        Ok(space.map(|space| DirectoryUsage { space, replica_bytes }))
    }

    /// The quarantined files of an open log expire and are deleted with that log.
    fn quarantined(&mut self, directory: &ReplicaDirectory) -> io::Result<Vec<(PartitionId, u64)>> {
        let quarantining = self.found_in(directory).filter(|files| !files.strays.is_empty());
        quarantining.map(|files| Ok((files.partition, files.stray_bytes()?))).collect()
    }
}

/// The broker unlocks its directories next, so no job may write to them any more.
impl Drop for StoreStorage {
    fn drop(&mut self) {
        // A flush would take the logs that are abandoned below for removed ones.
        self.journals.values().for_each(|journal| journal.close());

        // The next process may lead, so this one confirms no further reads.
        self.replicas.lock().replicas.values_mut().for_each(|hosted| hosted.followed = None);
        for (partition, hosted) in self.replicas.all() {
            self.replicas.change(partition, &hosted.replica, StoreReplica::stop);
            hosted.replica.lock().replica.log().abandon_files();
        }
        let watermarks = std::mem::take(&mut self.replicas.lock().watermarks);
        watermarks.values().for_each(|file| file.close());
    }
}
