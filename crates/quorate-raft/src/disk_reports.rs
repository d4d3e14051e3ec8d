//! Validates what the driver reports about its disk.
//!
//! Raft cannot see the disk, and a false report could commit a record that a crash then loses. So
//! each report is compared with what Raft has requested and knows, before it has any effect:
//!
//! - A report that is late or repeated is ignored. Background threads produce such reports.
//! - A report that cannot be true stops the node with a [`FatalError`], because Raft no longer
//!   knows what the disk contains.

use quorate_types::{KRaftVersion, Offset, OffsetAndEpoch, VoterSet};

use crate::{DiskSeq, FatalError, Raft, RaftOutput};

impl<P> Raft<P> {
    pub(crate) fn on_durable(&mut self, upto: DiskSeq) {
        if let Err(contradiction) = self.validate_durable(upto) {
            return self.fail_permanently(contradiction);
        }

        for (to, body) in self.disk.mark_durable(upto) {
            self.push_output(RaftOutput::SendResponse { to, body });
        }
        self.log.mark_durable(upto);
        self.advance_high_watermark();
    }

    fn validate_durable(&self, upto: DiskSeq) -> Result<(), FatalError> {
        let issued = self.disk.last_polled();
        if upto > issued {
            return Err(FatalError::UnissuedOperation { reported: upto, issued });
        }

        // Without the snapshot's voters the node could never fetch or campaign again.
        match self.installing {
            Some(snapshot) if snapshot.last_seq <= upto => {
                Err(FatalError::UnreportedInstallation { id: snapshot.id })
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn on_snapshot_installed(
        &mut self,
        id: OffsetAndEpoch,
        voters: Option<VoterSet>,
        version: KRaftVersion,
    ) {
        let issued = self.disk.last_polled();
        let requested =
            self.installing.filter(|snapshot| snapshot.id == id && snapshot.last_seq <= issued);
        let Some(snapshot) = requested else {
            if !self.log.is_compacted(id) {
                self.fail_permanently(FatalError::UnrequestedInstallation { id });
            }
            return;
        };

        // Without the snapshot's voters, the node would fall back to its configured voters. A
        // majority of the configured voters need not overlap with a majority of the real voters.
        let voters = voters.filter(|voters| !voters.is_empty());
        let (committed, _) =
            self.version_and_voters_before(self.high_watermark.unwrap_or_default());
        let lacks_voters =
            version < committed || (version > KRaftVersion::STATIC && voters.is_none());
        if lacks_voters && self.config.is_controller {
            return self.fail_permanently(FatalError::SnapshotWithoutVoters { id });
        }

        self.reset_to_snapshot(id, snapshot.size, voters, version);
    }

    pub(crate) fn on_snapshot_added(&mut self, id: OffsetAndEpoch, size: u64) {
        // For example, the leader's snapshot has replaced the log while this snapshot was written.
        if self.log.is_compacted(id) && self.log.snapshot_size(id).is_none() {
            return;
        }

        match self.validate_snapshot_id(id) {
            Err(contradiction) if self.log.snapshot_size(id).is_none() => {
                self.fail_permanently(contradiction);
            }
            _ => self.log.add_snapshot(id, size),
        }
    }

    /// Whether a new snapshot can have this id; see
    /// [`SnapshotAdded`](crate::RaftInput::SnapshotAdded). A committed batch in the log must end at
    /// `id.offset`, and must have the epoch `id.epoch`. Raft knows the bounds only of the recent
    /// batches since its start, so it accepts any offset within an older batch.
    pub fn is_valid_snapshot_id(&self, id: OffsetAndEpoch) -> bool {
        self.validate_snapshot_id(id).is_ok()
    }

    pub(crate) fn validate_snapshot_id(&self, id: OffsetAndEpoch) -> Result<(), FatalError> {
        // A snapshot counts as committed on every node that loads it (Raft, 7).
        let committed = self.high_watermark.unwrap_or_default();
        if id.offset > committed {
            return Err(FatalError::UncommittedSnapshot { id, committed });
        }

        // Once the records are deleted, votes and fetches compare logs by the snapshot's epoch.
        if self.log.epoch_before(id.offset) != Some(id.epoch) {
            return Err(FatalError::SnapshotOfOtherLog { id });
        }

        // No batch would continue the log of a follower that has loaded the snapshot.
        if self.log.splits_batch(id.offset) {
            return Err(FatalError::SplitBatch { at: id.offset });
        }
        Ok(())
    }

    pub(crate) fn on_log_start_moved(&mut self, log_start: Offset, earliest: OffsetAndEpoch) {
        // Without a covering snapshot, a follower that needs the deleted records could never catch
        // up.
        let latest = self.log.latest_snapshot().unwrap_or_default();
        if log_start > latest.offset {
            let covered = latest.offset;
            return self.fail_permanently(FatalError::UncoveredDeletion { log_start, covered });
        }
        if earliest > latest || earliest.offset > latest.offset {
            return self.fail_permanently(FatalError::UnknownSnapshot { id: earliest });
        }

        self.log.advance_start(log_start, earliest);
    }
}
