//! Which [checkpoint](super::checkpoint) a log has, and when that one counts.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use quorate_broker::replicas::{LogPosition, ReplicaLog};
use quorate_types::Offset;

use super::checkpoint::STORED_BLOCK_BYTES;
use super::{
    Checkpoint, CheckpointFile, CheckpointFiles, Draft, LogFile, LogFiles, LogSizes, Proof,
    SegmentLog,
};
use crate::epochs::Epochs;
use crate::io_errors::{catch_damage, classify};
use crate::receipt::Receipt;

/// The checkpoint of one log, whether or not it fits that log.
#[derive(Debug)]
pub(crate) struct CheckpointSlot {
    pub files: CheckpointFiles,
    /// `None` also if the file is known to be damaged.
    stored: Option<Checkpoint>,
    /// Whether this process has restored a state from the file.
    pub is_verified: bool,
    /// The checkpoint that the scrub reads, and the position of its next piece.
    scrub: Option<(Checkpoint, u64)>,
}

impl CheckpointSlot {
    pub(super) fn new(of_log: &LogFiles, sizes: Arc<LogSizes>) -> CheckpointSlot {
        let files = LogFiles::new(of_log.vfs.clone(), &of_log.directory, of_log.partition);
        CheckpointSlot {
            files: CheckpointFiles { files, sizes },
            stored: None,
            is_verified: false,
            scrub: None,
        }
    }

    pub(crate) fn get(&self) -> Option<Checkpoint> {
        self.stored
    }

    /// Takes the length of a new file, and its position unless that is unknown.
    fn set(&mut self, position: Option<LogPosition>, bytes: u64) {
        self.files.sizes.checkpoint.store(bytes, Ordering::Relaxed);
        self.is_verified = false;
        self.stored = position.map(|position| Checkpoint { position, bytes });
    }

    /// The file stays until another checkpoint replaces it.
    pub(crate) fn on_damaged(&mut self, damage: &io::Error) {
        tracing::warn!("{damage}; the checkpoint is written or copied again");
        self.stored = None;
    }

    /// The stored blocks from a position on. They are empty unless a block begins there, and if
    /// they are damaged.
    pub(crate) fn read_piece(&mut self, position: u64) -> io::Result<Bytes> {
        let length = self.stored.map_or(0, |checkpoint| checkpoint.bytes);
        if position >= length || !position.is_multiple_of(STORED_BLOCK_BYTES) {
            return Ok(Bytes::new());
        }
        Ok(self.read(|file| file.read_piece(position))?.unwrap_or_default())
    }

    /// Reads from the file. Returns `None` if it is damaged.
    pub(crate) fn read<T>(
        &mut self,
        read: impl FnOnce(&CheckpointFile) -> io::Result<T>,
    ) -> io::Result<Option<T>> {
        let result = catch_damage(self.files.open().and_then(|file| read(&file)))?;
        Ok(result.inspect_err(|damage| self.on_damaged(damage)).ok())
    }

    /// Reads the next piece from the device, and returns its bytes, or 0 after the last one.
    pub(crate) fn scrub(&mut self) -> io::Result<usize> {
        let Some(current) = self.stored else {
            return Ok(0);
        };
        self.files.files.drop_cache(LogFile::Checkpoint);

        // A new checkpoint has just been read back, and the scrub would otherwise never end.
        let (scrubbed, position) = self.scrub.take().unwrap_or((current, 0));
        let bytes = if scrubbed == current { self.read_piece(position)?.len() } else { 0 };
        self.scrub = (bytes > 0).then_some((current, position + bytes as u64));
        Ok(bytes)
    }
}

impl SegmentLog {
    /// The checkpoint, if the log has all entries after it.
    pub(crate) fn usable_checkpoint(&self) -> Option<Checkpoint> {
        self.checkpoint.get().filter(|checkpoint| self.continues(checkpoint.position))
    }

    /// Whether the log has all entries after a position.
    pub(crate) fn continues(&self, position: LogPosition) -> bool {
        position.offset >= self.start().offset && self.history().epochs.contains(position)
    }

    /// The stored receipt, if the log contains its position.
    pub(crate) fn receipt(&self) -> Option<Receipt> {
        self.watermark.get().receipt.filter(|it| self.history().epochs.contains(it.position))
    }

    /// Stores a later receipt. The present leader can also correct the last one, after an operator
    /// has accepted other replies.
    pub(crate) fn store_receipt(&mut self, receipt: Receipt, is_of_leader: bool) {
        let (end, known) = (Some(receipt.position.offset), self.receipt());
        let known = known.map(|known| known.position.offset);
        let is_news = end > known || (end == known && is_of_leader);
        if is_news && end <= self.synced_end() && self.history().epochs.contains(receipt.position) {
            self.watermark.update(|watermark| watermark.receipt = Some(receipt));
        }
    }

    /// Whether a state can be built from the files of this replica.
    pub(crate) fn is_complete(&self) -> bool {
        self.start().offset == Offset::ZERO || self.usable_checkpoint().is_some()
    }

    /// Reads the position of the checkpoint, if there is a file. Its name must be durable.
    pub(crate) fn load_checkpoint(&mut self) -> io::Result<()> {
        if !self.files.existing.contains(&LogFile::Checkpoint) {
            return Ok(());
        }
        let file = self.checkpoint.files.open();
        let position = catch_damage(file.and_then(|file| file.read_position()))?;
        let position = position.inspect_err(|damage| self.checkpoint.on_damaged(damage));
        self.checkpoint.set(position.ok(), self.files.size(LogFile::Checkpoint)?);
        self.quarantine_checkpoint_if(|log, position| position.offset < log.start().offset)
    }

    /// Call this once the log has all commits. A log from offset 0 on would ignore a checkpoint
    /// that it lacks.
    pub(crate) fn quarantine_ignored_checkpoint(&mut self) -> io::Result<()> {
        self.quarantine_checkpoint_if(|log, position| log.is_complete() && !log.continues(position))
    }

    /// A checkpoint that no state of this process has used may come from an operator's backup.
    fn quarantine_checkpoint_if(
        &mut self,
        is_unusable: impl FnOnce(&SegmentLog, LogPosition) -> bool,
    ) -> io::Result<()> {
        let found = self.checkpoint.get().filter(|_| !self.checkpoint.is_verified);
        if let Some(found) = found.filter(|found| is_unusable(self, found.position)) {
            let (end, start) = (found.position.offset, self.start().offset);
            let cause =
                format!("ends at offset {end}, which a log from {start} on does not continue");
            self.files.quarantine(LogFile::Checkpoint, &cause)?;
            self.checkpoint.set(None, 0);
        }
        Ok(())
    }

    /// Makes a synced and verified draft the checkpoint. Returns the replaced file, whose blocks
    /// are freed when it is dropped.
    pub(crate) fn install_checkpoint(
        &mut self,
        draft: &Draft,
        epochs: &Epochs,
    ) -> io::Result<Option<CheckpointFile>> {
        // A crash must not leave the log shorter than its checkpoint.
        self.sync()?;
        if self.checkpoint.get().is_some_and(|old| !epochs.contains(old.position)) {
            self.remove_checkpoint(epochs)?;
        }

        let replaced = self.checkpoint.files.open().ok();
        let renamed =
            self.files.vfs.rename(&draft.file.path, &self.files.path(LogFile::Checkpoint));
        renamed.map_err(|error| classify(&draft.file.path, error))?;
        self.files.existing.insert(LogFile::Checkpoint);

        // No trim may rely on the new file before its name is durable.
        let synced = self.files.sync_directory();
        self.checkpoint.set(synced.is_ok().then(|| epochs.end()), draft.bytes());
        self.checkpoint.is_verified = true;
        synced.map(|()| replaced)
    }

    /// Deletes the checkpoint if `epochs` contain it. One with entries that are lost is
    /// [kept](super::kept) like those entries.
    pub(crate) fn remove_checkpoint(&mut self, epochs: &Epochs) -> io::Result<()> {
        let proof = self.checkpoint.get().and_then(|old| Proof::contained(epochs, old.position));
        if proof.is_none() {
            self.note_kept_files(LogPosition::default());
        }
        self.files.delete_or_keep(LogFile::Checkpoint, proof)?;
        self.checkpoint.set(None, 0);
        self.files.sync_directory()?;
        self.measure_other_files()
    }

    /// Continues the log at its checkpoint, if that has a later epoch, or more of the same epoch.
    pub(crate) fn skip_to_checkpoint(&mut self) -> io::Result<()> {
        let file = self.checkpoint.files.open();
        let Ok(history) = catch_damage(file.and_then(|file| Ok(file.read(&|| Ok(()))?.0)))? else {
            return Ok(());
        };
        let position = history.end();
        let end = self.history().end();
        if (position.last_epoch, position.offset) > (end.last_epoch, end.offset) {
            self.set_next_history(history);
            self.reset(position)?;
        }
        Ok(())
    }
}
