//! Fills a replica with the records of a backup.
//!
//! 1. **Only a partition's only replica imports, and only while the topic's mark names the
//!    backup.** So nobody sees a log that skips entries or lacks its checkpoint. The other replicas
//!    later copy the whole partition in an ordinary move.
//! 2. **An import only continues a log, and only one that has the backup's own writes.** Its table
//!    of writers shows that. So no client's write is replaced, whatever the metadata says.
//! 3. **Each import begins with the first part,** and passes over what the log already has. So
//!    nothing about an import is stored.

use std::io::{self, Write};

use bytes::Bytes;
use quorate_broker::__private::store::{ReplicaAccess, StoreLink};
use quorate_broker::replicas::{LogEntry, PartitionReplica, ReplicaLog};
use quorate_metadata::__private::store_settings::{RESTORE_CONFIG, RestoreMark};
use quorate_types::Offset;

use super::records::{PartitionBackup, RESTORED_EPOCH, Record, restored_position};
use crate::backup_messages::{BackupRefusal, BackupResponse, ImportedPart, NextStep};
use crate::callers::StoreCaller;
use crate::history::LogHistory;
use crate::log::{BlockWriter, SegmentLog};
use crate::receipt::Receipt;
use crate::requests::{StoreError, StoreResponse};
use crate::round::Round;
use crate::writers::Writers;

/// No state runs during an import, so no other draft exists.
const DRAFT_NUMBER: u64 = 0;

type Replica = PartitionReplica<SegmentLog>;
type OnProgress = fn() -> io::Result<()>;

/// The imports of one replica.
#[derive(Debug, Default)]
pub(crate) struct Imports {
    pub parts: Vec<(StoreCaller, ImportedPart)>,
    current: Option<Box<Import>>,
}

impl Imports {
    /// Drops the current import with its draft.
    pub(crate) fn stop(&mut self, round: &mut Round) {
        self.current = None;
        self.parts.drain(..).for_each(|(caller, _)| round.fail(&caller, StoreError::NotLeader));
    }

    pub(crate) fn advance(
        &mut self,
        replica: &mut Replica,
        mark: Option<RestoreMark>,
        has_state: bool,
        round: &mut Round,
    ) {
        if !self.parts.is_empty() && !round.is_in_job() {
            return round.request_job();
        }
        for (caller, part) in std::mem::take(&mut self.parts) {
            let has_others =
                !StoreLink(replica.directory()).replica(round.partition).others.is_empty();
            let result = match () {
                () if mark != Some(RestoreMark { backup: part.backup, is_loading: true }) => {
                    Err(NextStep::Retry.because("the topic is not marked for this backup"))
                }
                () if has_others => Err(NextStep::Retry.because("it still has other replicas")),
                () if replica.leader_isr(None).is_err() => Err(StoreError::NotLeader.into()),
                () if !StoreLink(replica.directory()).admit_import(part.records.len()) => Err(NextStep::Retry.because(
                    "its node has only its reserve of space left; make room, or delete the topic",
                )),
                () => self.import(replica, part, has_state),
            };
            let response =
                result.map_or_else(BackupResponse::Refused, |()| BackupResponse::Imported);
            round.respond(&caller, Ok(StoreResponse::Backup(response)));
        }
    }

    fn import(
        &mut self,
        replica: &mut Replica,
        part: ImportedPart,
        has_state: bool,
    ) -> Result<(), BackupRefusal> {
        let ImportedPart { number, mut records, .. } = part;
        if number == 0 {
            self.current =
                Some(Box::new(Import { writers: Some(Writers::default()), ..Import::default() }));
        } else if self.current.as_ref().is_some_and(|import| import.last_part == number) {
            return Ok(());
        }

        let import =
            self.current.take().filter(|import| import.last_part == number.saturating_sub(1));
        let mut import =
            import.ok_or_else(|| NextStep::BeginAgain.because("its node has restarted"))?;
        while !records.is_empty() {
            import.apply(replica, Record::decode(&mut records)?, has_state)?;
        }
        import.last_part = number;
        self.current = Some(import);
        Ok(())
    }
}

#[derive(Debug, Default)]
struct Import {
    last_part: u32,
    backup: PartitionBackup,
    /// The writers of the backup so far, until they have been compared with those of the log.
    writers: Option<Writers>,
    checkpoint: Option<BlockWriter<OnProgress>>,
}

impl Import {
    fn apply(
        &mut self,
        replica: &mut Replica,
        record: Record,
        has_state: bool,
    ) -> Result<(), BackupRefusal> {
        let from = self.backup.end;
        self.backup.add(&record, has_state)?;
        match record {
            Record::Checkpoint(history, replies, checksum) => {
                // The earlier draft has the same name.
                self.checkpoint = None;
                let draft =
                    replica.log().checkpoint.files.create_draft(DRAFT_NUMBER).map_err(failed)?;
                let writer = draft.begin::<OnProgress>((&history, &replies, checksum), || Ok(()));
                self.checkpoint = Some(writer.map_err(failed)?);
                Ok(())
            }
            Record::State { bytes, .. } => self
                .checkpoint
                .as_mut()
                .map_or(Ok(()), |writer| writer.write_all(&bytes))
                .map_err(failed),
            Record::Start(history) => self.skip(replica, from, history),
            Record::Entries(data) => self.append(replica, from, data),
            Record::End(_, receipt) => self.finish(replica, receipt),
        }
    }

    /// Rule 2. The log has reached the end of the backup so far, if `is_at_end`.
    fn check_writers(&mut self, log: &SegmentLog, is_at_end: bool) -> Result<(), BackupRefusal> {
        if is_at_end && self.writers.take().is_none_or(|writers| writers == log.history().writers) {
            return Ok(());
        }
        Err(NextStep::GiveUp.because(format!(
            "it has writes that are not in the backup, and keeps them; restore the backup under another \
             name, and if this topic is whole, delete its setting {RESTORE_CONFIG} and check its replicas"
        )))
    }

    fn skip(
        &mut self,
        replica: &mut Replica,
        from: Offset,
        history: LogHistory,
    ) -> Result<(), BackupRefusal> {
        let start = history.end();
        if start.offset <= replica.log().end() {
            self.writers = Some(history.writers);
            return Ok(());
        }

        self.check_writers(
            replica.log(),
            replica.log().history().end() == restored_position(from),
        )?;
        replica.skip_entries(|log| {
            log.set_next_history(history);
            log.reset(start)
        });
        replica.append_restored(&[]).map_err(failed)
    }

    fn append(
        &mut self,
        replica: &mut Replica,
        from: Offset,
        data: Vec<Bytes>,
    ) -> Result<(), BackupRefusal> {
        let entries =
            Vec::from_iter(data.into_iter().zip(from.0..).map(|(data, offset)| LogEntry {
                offset: Offset(offset),
                end: Offset(offset + 1),
                epoch: RESTORED_EPOCH,
                data,
            }));
        let (known, mut new) =
            entries.split_at(entries.partition_point(|entry| entry.end <= replica.log().end()));
        if let Some(writers) = &mut self.writers {
            known.iter().for_each(|entry| writers.apply(entry.offset, &entry.data));
        }

        while let Some(first) = new.first() {
            let log = replica.log();
            self.check_writers(log, log.history().end() == restored_position(first.offset))?;
            let (batch, rest) = new.split_at(log.count_in_one_window(new));
            replica.append_restored(batch).map_err(failed)?;
            new = rest;
        }
        Ok(())
    }

    fn finish(
        &mut self,
        replica: &mut Replica,
        receipt: Option<Receipt>,
    ) -> Result<(), BackupRefusal> {
        self.check_writers(replica.log(), replica.log().end() >= self.backup.end)?;
        replica.call_log(SegmentLog::sync).map_err(failed)?;

        let needed =
            self.backup.checkpoint_end.filter(|_| replica.log().usable_checkpoint().is_none());
        if let Some((writer, end)) = self.checkpoint.take().zip(needed) {
            let draft =
                writer.finish().and_then(|draft| draft.sync().map(|()| draft)).map_err(failed)?;
            let epochs = LogHistory::before(restored_position(end)).epochs;
            replica.call_log(|log| log.install_checkpoint(&draft, &epochs)).map_err(failed)?;

            // No trim may rely on the file before a state has read it.
            replica.log_mut().checkpoint.is_verified = false;
        }

        // A state without its receipt would serve whatever it computes.
        let stored = replica.call_log(|log| {
            let Some(receipt) = receipt else { return Ok(()) };
            log.store_receipt(receipt, false);
            log.watermark.update_durably(|_| {})
        });
        stored.map_err(failed)
    }
}

fn failed(cause: impl std::fmt::Display) -> BackupRefusal {
    NextStep::BeginAgain.because(format!(
        "its node cannot store it ({cause}); check that node's log and free space"
    ))
}
