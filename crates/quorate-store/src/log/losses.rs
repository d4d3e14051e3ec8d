//! Remembers the committed entries that a log has cut, so that no loss is silent.
//!
//! An empty file names the entries. It goes when the log has them again, with the
//! [kept](super::kept) bytes after a week, or when an operator deletes it.

use std::io;

use quorate_broker::__private::store::LostEntries;
use quorate_broker::replicas::LogPosition;
use quorate_metadata::__private::watermarks::LogTrust;
use quorate_types::{LeaderEpoch, Offset};

use super::{LogFile, LogFiles, SegmentLog};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Loss {
    pub from: Offset,
    pub end: Offset,
    pub last_epoch: LeaderEpoch,
}

impl Loss {
    pub(super) fn end_position(self) -> LogPosition {
        LogPosition { offset: self.end, last_epoch: Some(self.last_epoch) }
    }
}

impl LogFiles {
    pub(super) fn losses(&self) -> impl Iterator<Item = Loss> {
        let files = self.existing.iter().chain(&self.unstored_losses);
        files.filter_map(|file| if let LogFile::Lost(loss) = file { Some(*loss) } else { None })
    }

    /// A cut must go on without room for the file.
    fn store_losses(&mut self) {
        for file in self.unstored_losses.clone() {
            if self.create(file, &[]).and_then(|_| self.sync_directory()).is_ok() {
                self.unstored_losses.remove(&file);
            }
        }
    }

    /// Precedes the fall of a watermark, if the log gives up its entries from an offset on.
    pub(super) fn note_loss(&mut self, from: Offset, watermark: LogPosition) {
        let LogPosition { offset: end, last_epoch } = watermark;
        if let Some(last_epoch) = last_epoch.filter(|_| from < end) {
            self.unstored_losses.insert(LogFile::Lost(Loss { from, end, last_epoch }));
            self.store_losses();
        }
    }

    pub(crate) fn has_losses(&self) -> bool {
        self.losses().next().is_some()
    }
}

impl SegmentLog {
    fn has_regained(&self, loss: Loss) -> bool {
        self.history().epochs.contains(loss.end_position())
    }

    /// The first loss of a log that is no longer being repaired.
    pub(crate) fn lost_entries(&self) -> Option<LostEntries> {
        let loss = self.files.losses().find(|loss| !self.has_regained(*loss))?;
        (self.trust() == LogTrust::Intact).then(|| LostEntries {
            topic_id: self.files.partition.topic.0,
            index: self.files.partition.index,
            from: loss.from.0,
            end: loss.end.0,
            last_epoch: loss.last_epoch.0,
            ..Default::default()
        })
    }

    pub(crate) fn forget_settled_losses(&mut self, is_old: bool) -> io::Result<()> {
        let LogFiles { vfs, directory, strays, .. } = &mut self.files;
        strays.retain(|name| vfs.exists(&directory.join(name)));

        self.files.store_losses();
        for loss in Vec::from_iter(self.files.losses()) {
            let file = LogFile::Lost(loss);
            let is_dismissed = !self.files.unstored_losses.contains(&file)
                && !self.files.vfs.exists(&self.files.path(file));
            if is_old || is_dismissed || (self.has_regained(loss) && loss.end <= self.synced_end) {
                self.files.unstored_losses.remove(&file);
                self.files.remove(file)?;
            }
        }
        Ok(())
    }
}
