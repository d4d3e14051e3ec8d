//! The one place that deletes, shortens or replaces a log's files with entries.
//!
//! A repair or a deletion that guesses wrong can destroy the last copy of an entry. So each removal
//! demands a [`Proof`]. Without one, the bytes are [kept](super::kept) or quarantined.
//!
//! | The entries may go, because | But | Proof |
//! |---|---|---|
//! | they are due, or a checkpoint covers them and no retention keeps them | the settings are current, and this process has read the checkpoint from the device | [`due`](Proof::due) |
//! | their topic is deleted, or their replica has moved | the broker has the evidence for that, and a move deletes no quarantined bytes | [`unassigned`](Proof::unassigned) |
//! | a log or a checkpoint that begins after them has them in its history | | [`contained`](Proof::contained) |
//! | this node has never synced them | | [`NEVER_SYNCED`](Proof::NEVER_SYNCED) |
//! | they lie above the watermark, and the leader lacks them | the replica has been intact since it was last in sync | [`uncommitted`](Proof::uncommitted) |
//! | they were cut, and the log has synced them again, a week has passed, or their room is needed | the ISR has its minimum for the latter | [`needless`](Proof::needless) |
//! | they are in a bad page of a journal, and all logs are in sync without a loss | | [`whole`](Proof::whole) |
//! | a copy is kept, or the disk has no room for one | the log must be cut to go on | [`keep_bytes`](LogFiles::keep_bytes) |
//!
//! A failed write or sync takes back only its own bytes, and the [journal](super::journal) deletes
//! a file only after the segments have its bytes.

use std::io;
use std::sync::atomic::Ordering;

use quorate_broker::__private::store::StoreLink;
use quorate_broker::replicas::{
    LogPosition, PartitionReplica, RemovalReason, ReplicaDirectory, ReplicaLog,
};
use quorate_metadata::__private::watermarks::LogTrust;
use quorate_storage::vfs::OpenMode;
use quorate_types::{ErrorCode, MonoTime, Offset};

use super::scan::Scan;
use super::{LogFile, LogFiles, LogSizes, SegmentLog};
use crate::epochs::Epochs;
use crate::io_errors::{Refusal, catch_damage, classify, is_damage, lacks_room};
use crate::unreadable::{MAX_BYTES, Readable, quarantine, read_readable};

/// Why entries may be destroyed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Proof(&'static str);

impl Proof {
    pub(super) const NEVER_SYNCED: Proof = Proof("it was never synced");

    /// `ReplicaLog::trim` has no parameter for a proof, so only [`trim`](Self::trim) may call it.
    pub(super) const TRIMMED: Proof = Proof("it is trimmed");

    /// For the entries that the topic's settings release.
    pub(crate) fn due(directory: &ReplicaDirectory, now: MonoTime) -> Option<Proof> {
        StoreLink(directory).may_trim(now).then_some(Proof("it is due"))
    }

    pub(crate) fn unassigned(reason: RemovalReason) -> Option<Proof> {
        let is_known = matches!(reason, RemovalReason::Deleted | RemovalReason::Moved);
        is_known.then_some(Proof("its topic is deleted, or its replica has moved"))
    }

    /// For the entries before `end`, if a log or a checkpoint with this history takes their place.
    pub(crate) fn contained(history: &Epochs, end: LogPosition) -> Option<Proof> {
        history.contains(end).then_some(Proof("its successor contains it"))
    }

    /// For the entries of a log that the leader's history lacks.
    pub(super) fn uncommitted(log: &SegmentLog, history: &Epochs) -> Option<Proof> {
        // After a crash, the watermark may not show all that is committed. Neither does it after
        // an attempt at this very cut, which has noted a loss.
        let ends = log.files.losses().map(|loss| loss.end_position());
        let mut ends = ends.filter(|end| log.history().epochs.contains(*end));
        let has_commits =
            history.contains(log.watermark.end()) && ends.all(|end| history.contains(end));
        (has_commits && log.trust() == LogTrust::Intact).then_some(Proof("it is not committed"))
    }

    /// For the kept files of a log.
    pub(crate) fn needless(log: &SegmentLog, is_old: bool) -> Option<Proof> {
        let until = log.watermark.get().kept_until;
        let is_replaced = until != LogPosition::default()
            && log.trust() == LogTrust::Intact
            && log.history().epochs.contains(until)
            && until.offset <= log.synced_end
            && !log.is_damaged();
        match () {
            () if log.files.kept().is_empty() => None,
            () if is_replaced => Some(Proof("the log has its entries again")),
            () if is_old => Some(Proof("it was cut a week ago")),
            () => {
                log.sizes.must_free_room.load(Ordering::Relaxed).then_some(Proof("it takes room"))
            }
        }
    }

    /// For the bad pages of a journal. Takes each log of its directory, or `None` unless it is
    /// open.
    pub(crate) fn whole<'a>(mut logs: impl Iterator<Item = Option<&'a LogSizes>>) -> Option<Proof> {
        let are_whole = logs.all(|log| log.is_some_and(|log| log.is_whole.load(Ordering::Relaxed)));
        are_whole.then_some(Proof("the logs are whole without it"))
    }

    /// For the segments up to `last` that a crash has left outside the range, without their proof.
    pub(super) fn left_over(log: &mut SegmentLog, last: u64) -> io::Result<Option<Proof>> {
        let Ok(mut scan) = catch_damage(Scan::new(&log.files, last))? else {
            return Ok(None);
        };
        let is_whole = scan.read_until(&mut log.files, None)?.is_none();
        Ok(Proof::contained(&log.history().epochs, scan.end()).filter(|_| is_whole))
    }

    /// Deletes the segments before `start`.
    pub(crate) fn trim(
        self,
        replica: &mut PartitionReplica<SegmentLog>,
        start: Offset,
    ) -> Result<(), ErrorCode> {
        let before = replica.log().start().offset;
        tracing::debug!("a log is trimmed from offset {before} to {start}, because {}", self.0);
        replica.trim(start)
    }
}

impl LogFiles {
    /// Deletes a file that has no entries.
    pub(super) fn remove(&mut self, file: LogFile) -> io::Result<()> {
        assert!(!file.has_entries(), "{file:?} would be deleted without a proof");
        self.delete(file, Proof("it has no entries"))
    }

    pub(super) fn delete(&mut self, file: LogFile, Proof(reason): Proof) -> io::Result<()> {
        tracing::debug!("{} is deleted, because {reason}", self.path(file).display());
        match self.vfs.remove(&self.path(file)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.error(file, error)),
            _ => {
                self.existing.remove(&file);
                Ok(())
            }
        }
    }

    /// Durably shortens a segment.
    pub(super) fn truncate(&self, number: u64, bytes: u64, _: Proof) -> io::Result<()> {
        let opened = self.open(LogFile::Segment(number), OpenMode::Write)?;
        let result = opened.truncate(bytes).and_then(|()| opened.sync());
        result.map_err(|error| self.failure(LogFile::Segment(number), error))
    }

    /// Durably replaces a file by a copy that has `bytes` at `position`.
    pub(super) fn move_to_new_blocks(
        &mut self,
        name: LogFile,
        position: u64,
        bytes: &[u8],
    ) -> io::Result<()> {
        let (vfs, path) = (self.vfs.clone(), self.path(name));
        let mut before = read_readable(&*vfs, &path, 0..position)?;
        let after = read_readable(&*vfs, &path, position + bytes.len() as u64..u64::MAX)?;
        before.bytes.resize(position as usize, 0);

        let copy = path.with_added_extension("tmp");
        let file = vfs.open(&copy, OpenMode::Truncate).map_err(|error| classify(&copy, error))?;
        let written = file.write_at(0, &[&before.bytes, bytes, &after.bytes].concat());
        if let Err(error) = written.and_then(|()| file.sync()) {
            let _ = vfs.remove(&copy);
            return Err(classify(&copy, error));
        }

        if before.has_lost_blocks || after.has_lost_blocks {
            self.quarantine(name, "has unreadable blocks")?;
        }
        vfs.rename(&copy, &path).map_err(|error| self.failure(name, error))?;
        self.existing.insert(name);
        self.sync_directory()
    }

    fn unused_kept_file(&self, number: u64) -> LogFile {
        let mut names = (1..).map(|count| LogFile::Kept(number, count));
        names.find(|name| !self.existing.contains(name)).expect("a set is finite")
    }

    /// Takes a whole segment or the checkpoint out of the log.
    pub(super) fn delete_or_keep(&mut self, name: LogFile, proof: Option<Proof>) -> io::Result<()> {
        let number = if let LogFile::Segment(number) = name { number } else { 0 };
        match proof {
            Some(proof) => self.delete(name, proof),
            None if !self.vfs.exists(&self.path(name)) => self.delete(name, Proof("it is missing")),
            None => self.rename(name, self.unused_kept_file(number)),
        }
    }

    /// Durably copies the bytes of a segment from a position on, if the disk has room for them.
    pub(super) fn keep_bytes(&mut self, number: u64, position: u64) -> io::Result<Proof> {
        let (name, kept) = (LogFile::Segment(number), self.unused_kept_file(number));
        let path = self.path(name);
        let read = catch_damage(read_readable(&*self.vfs, &path, position..position + MAX_BYTES))?;

        let result = read.and_then(|Readable { bytes, has_lost_blocks }| {
            if has_lost_blocks {
                return self.move_to_new_blocks(name, position, &[]);
            }
            if bytes.iter().all(|byte| *byte == 0) {
                return Ok(());
            }

            let space = self.vfs.space(&self.directory)?;
            let needed = bytes.len() as u64;
            if space.is_some_and(|it| it.available_bytes < needed + it.min_available_bytes()) {
                return Err(Refusal::NoRoom("the disk is nearly full".into()).into());
            }
            self.create(kept, &bytes)?.sync().map_err(|error| self.error(kept, error))?;
            tracing::warn!(
                "{needed} bytes that are cut from a log are in {}",
                self.path(kept).display()
            );
            self.sync_directory()
        });
        match result {
            Err(error) if is_damage(&error) || lacks_room(&error) => {
                tracing::warn!(
                    "the bytes that are cut from {} are not kept: {error}",
                    path.display()
                );
            }
            result => result?,
        }
        Ok(Proof("it is kept if possible"))
    }

    pub(super) fn quarantine(&mut self, file: LogFile, cause: &str) -> io::Result<()> {
        if self.vfs.exists(&self.path(file)) {
            self.strays.insert(quarantine(&*self.vfs, &self.path(file), cause)?);
            self.has_new_stray = true;
        }
        self.existing.remove(&file);
        Ok(())
    }

    pub(crate) fn quarantine_kept(&mut self) -> io::Result<()> {
        self.kept().into_iter().try_for_each(|file| self.quarantine(file, "may be a last copy"))
    }

    pub(crate) fn delete_kept(&mut self, proof: Proof) -> io::Result<()> {
        self.kept().into_iter().try_for_each(|file| self.delete(file, proof))
    }

    /// Durably deletes the quarantined files whose names end with `suffix`.
    pub(crate) fn delete_strays(&mut self, suffix: &str, _: Proof) -> io::Result<()> {
        let count = self.strays.len();
        for name in self.strays.clone().into_iter().filter(|name| name.ends_with(suffix)) {
            let path = self.directory.join(&name);
            if self.vfs.exists(&path) {
                self.vfs.remove(&path).map_err(|error| classify(&path, error))?;
            }
            self.strays.remove(&name);
        }
        if self.strays.len() < count { self.sync_directory() } else { Ok(()) }
    }

    /// Durably deletes or quarantines all files. The range goes after the segments, so what a crash
    /// leaves of a long log is damaged, and never a log that passes for complete.
    pub(crate) fn remove_all(&mut self, proof: Option<Proof>) -> io::Result<()> {
        if self.existing.is_empty() {
            return Ok(());
        }
        for file in self.existing.clone() {
            match proof {
                Some(proof) => self.delete(file, proof)?,
                None if file.has_entries() || matches!(file, LogFile::Range(..)) => {
                    self.quarantine(file, "belongs to an unknown replica")?;
                }
                None => self.remove(file)?,
            }
        }
        self.sync_directory()
    }
}
