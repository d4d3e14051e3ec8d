//! Keeps every entry that a leader has appended, so that the invariants can see whole logs although
//! the replicas trim them.

use std::collections::BTreeMap;

use quorate_broker::replicas::{LogEntry, LogPosition, ReplicaLog};
use quorate_store::Token;
use quorate_types::{LeaderEpoch, Offset};

/// The entries of one partition, including those that were truncated later.
#[derive(Default)]
pub(super) struct EntryArchive {
    /// The position at which each epoch begins, and its entries.
    epochs: BTreeMap<LeaderEpoch, (LogPosition, Vec<LogEntry>)>,
}

impl EntryArchive {
    /// Stores the entry that a leader has just appended at `offset`.
    pub(super) fn on_append(&mut self, log: &impl ReplicaLog, offset: Offset) {
        let mut previous = log.start();
        if offset < previous.offset || offset >= log.end() {
            return;
        }

        if offset > previous.offset {
            previous = LogPosition { offset, last_epoch: log.epoch_at(Offset(offset.0 - 1)) };
        }
        self.add(previous, &log.read(offset, 1).unwrap_or_default());
    }

    /// Stores and returns the entries at the end of `log` that are not known yet. Each entry must
    /// have one offset.
    pub(super) fn add_new_entries(&mut self, log: &impl ReplicaLog) -> Vec<LogEntry> {
        let is_known = |offset: Offset| {
            let known = log.epoch_at(offset).and_then(|epoch| self.epochs.get(&epoch));
            known.is_some_and(|(_, entries)| entries.end() > offset)
        };
        let mut first = log.end();
        while first > log.start().offset && !is_known(first - 1) {
            first = first - 1;
        }

        let offsets = (first.0..log.end().0).map(Offset);
        offsets.clone().for_each(|offset| self.on_append(log, offset));
        offsets.flat_map(|offset| log.read(offset, 1).unwrap_or_default()).collect()
    }

    /// The entry that the leader of `epoch` has appended at `offset`.
    pub(super) fn get(&self, epoch: LeaderEpoch, offset: Offset) -> Option<&LogEntry> {
        let (_, entries) = self.epochs.get(&epoch)?;
        entries.get(entries.binary_search_by_key(&offset, |entry| entry.offset).ok()?)
    }

    /// The position of a log before that entry.
    pub(super) fn position_before(
        &self,
        epoch: LeaderEpoch,
        offset: Offset,
    ) -> Option<LogPosition> {
        let (start, _) = self.epochs.get(&epoch)?;
        Some(if offset > start.offset {
            LogPosition { offset, last_epoch: Some(epoch) }
        } else {
            *start
        })
    }

    /// Whether a log with the entry of `last` also has that of `token`, and not after it.
    pub(super) fn precedes(&self, token: Token, last: Token) -> bool {
        let mut position = LogPosition { offset: last.offset + 1, last_epoch: Some(last.epoch) };
        while position.last_epoch > Some(token.epoch)
            && let Some((start, _)) = position.last_epoch.and_then(|epoch| self.epochs.get(&epoch))
        {
            position = *start;
        }
        position.last_epoch == Some(token.epoch) && token.offset < position.offset
    }

    /// The entries of `log`, together with those that it was allowed to remove.
    ///
    /// # Errors
    /// What is wrong with the log.
    pub(super) fn read_whole_log(
        &mut self,
        log: &impl ReplicaLog,
    ) -> Result<Vec<LogEntry>, String> {
        let start = log.start();
        let mut stored: Vec<LogEntry> = Vec::new();
        let mut from = start.offset;
        while from < log.end() {
            match log.read(from, 1 << 20) {
                Ok(read) if read.end() > from => stored.extend(read),
                other => return Err(format!("reads {other:?} at offset {from}")),
            }
            from = stored.end();
        }

        // An append that has failed can still be on the disk.
        if stored.last().is_some_and(|last| !self.contains(last)) {
            self.add(start, &stored);
        }

        let mut whole = Vec::new();
        self.fill(&mut whole, start)?;
        whole.extend(stored);
        Ok(whole)
    }

    fn contains(&self, entry: &LogEntry) -> bool {
        self.epochs.get(&entry.epoch).is_some_and(|(_, entries)| entries.end() >= entry.end)
    }

    fn add(&mut self, mut previous: LogPosition, entries: &[LogEntry]) {
        for entry in entries {
            if !self.contains(entry) {
                let (_, known) = self.epochs.entry(entry.epoch).or_insert((previous, Vec::new()));
                known.push(entry.clone());
            }
            previous = LogPosition::after(entry);
        }
    }

    /// Extends `log` by the entries that precede `position`.
    fn fill(&self, log: &mut Vec<LogEntry>, position: LogPosition) -> Result<(), String> {
        if position.offset <= log.end() {
            return Ok(());
        }

        let unknown = || format!("has removed entries up to {position}, where no entry has ended");
        let epoch = position.last_epoch.and_then(|epoch| self.epochs.get(&epoch));
        let (epoch_start, entries) = epoch.ok_or_else(unknown)?;
        let last = entries.binary_search_by_key(&position.offset, |entry| entry.end);
        let last = last.map_err(|_| unknown())?;

        self.fill(log, *epoch_start)?;
        let first = entries.partition_point(|entry| entry.end <= log.end());
        log.extend_from_slice(&entries[first..=last]);
        Ok(())
    }
}
