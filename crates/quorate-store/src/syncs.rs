//! Decides which syncs share the [journal](crate::log::Journal), and when its files are flushed.
//!
//! 1. **A sync goes to the journal only while several are under way,** and only if it is small. For
//!    a few partitions, a shared sync would be one to wait for, and large bytes would be doubled.
//! 2. **One append to a journal runs at a time.** The syncs that arrive meanwhile share the next
//!    one.
//! 3. **A file is flushed when it is full, or after two seconds,** so that deleted entries leave
//!    it.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate_metadata::PartitionId;
use quorate_types::{DirectoryId, MonoTime};

use crate::io_errors::fails_directory;
use crate::log::{Journal, JournalFile, LogSync};

const MAX_SHARED_BYTES: usize = 64 << 10;
const MAX_FILE_AGE: Duration = Duration::from_secs(2);
const FLUSH_RETRY_DELAY: Duration = Duration::from_millis(500);

/// A follower gets its entries in bursts, and the first one of each burst must not count as alone.
const BUSY_TIME: Duration = Duration::from_millis(100);

/// Syncs that share one append to a journal's file.
#[derive(Debug)]
pub(crate) struct SharedSync {
    pub journal: Arc<Journal>,
    pub file: Arc<JournalFile>,
    pub syncs: Vec<(PartitionId, LogSync)>,
}

/// The flush of one log that a journal's file has bytes of.
#[derive(Debug, Clone)]
pub(crate) struct SegmentFlush {
    journal: Arc<Journal>,
    file: Arc<JournalFile>,
    pub partition: PartitionId,
}

impl SegmentFlush {
    /// Returns only the errors that do not concern the whole directory.
    pub(crate) fn run(&self) -> io::Result<()> {
        match self.journal.flush(&self.file, self.partition) {
            Err(error) if fails_directory(&error) => {
                self.journal.directory.fail(error);
                Ok(())
            }
            result => result,
        }
    }
}

/// The syncs of one node.
#[derive(Debug, Default)]
pub(crate) struct Syncs {
    under_way: usize,
    busy_until: MonoTime,
    directories: BTreeMap<DirectoryId, Appends>,
    /// Each flush, and when it is due.
    flushes: VecDeque<(MonoTime, SegmentFlush)>,
}

#[derive(Debug)]
struct Appends {
    journal: Arc<Journal>,
    /// The file that is being filled, and when it is due.
    current: Option<(Arc<JournalFile>, MonoTime)>,
    waiting: Vec<(PartitionId, LogSync)>,
    is_running: bool,
    /// The file whose last append is running.
    closing: Option<Arc<JournalFile>>,
}

impl Syncs {
    /// Takes a sync for the journal, or returns it if it must sync its own file.
    pub(crate) fn add(
        &mut self,
        now: MonoTime,
        partition: PartitionId,
        sync: LogSync,
    ) -> Option<LogSync> {
        self.under_way += 1;
        let Some(journal) = sync.journal() else {
            return Some(sync);
        };
        if self.under_way >= journal.min_syncs {
            self.busy_until = now + BUSY_TIME;
        }
        if self.busy_until <= now || sync.unwritten_bytes() > MAX_SHARED_BYTES {
            return Some(sync);
        }

        let appends = self.directories.entry(journal.directory.id()).or_insert_with(|| {
            let (current, waiting, is_running, closing) = Default::default();
            Appends { journal: journal.clone(), current, waiting, is_running, closing }
        });
        if appends.current.is_none() {
            appends.current = journal.begin_file().map(|file| (file, now + MAX_FILE_AGE));
        }
        if !appends.current.as_ref().is_some_and(|(file, _)| journal.admit(file, partition, &sync))
        {
            return Some(sync);
        }
        appends.waiting.push((partition, sync));
        None
    }

    /// A sync has ended, in either way.
    pub(crate) fn on_finished(&mut self) {
        self.under_way -= 1;
    }

    pub(crate) fn on_appended(&mut self, directory: DirectoryId) {
        if let Some(appends) = self.directories.get_mut(&directory) {
            appends.is_running = false;
        }
    }

    pub(crate) fn retry(&mut self, now: MonoTime, flush: SegmentFlush) {
        self.flushes.push_back((now + FLUSH_RETRY_DELAY, flush));
    }

    /// The appends to start now.
    pub(crate) fn take_appends(&mut self, now: MonoTime) -> Vec<SharedSync> {
        let mut started = Vec::new();
        for appends in self.directories.values_mut().filter(|appends| !appends.is_running) {
            let journal = &appends.journal;
            let mut flush = |file: Arc<JournalFile>| {
                for partition in file.partitions() {
                    let (journal, file) = (journal.clone(), file.clone());
                    self.flushes.push_front((now, SegmentFlush { journal, file, partition }));
                }
            };
            appends.closing.take().into_iter().for_each(&mut flush);

            let Some((file, due)) = appends.current.clone() else {
                continue;
            };
            appends.is_running = !appends.waiting.is_empty();
            if due <= now || file.is_full() {
                appends.current = None;
                if appends.is_running {
                    appends.closing = Some(file.clone())
                } else {
                    flush(file.clone())
                }
            }
            if appends.is_running {
                let (journal, syncs) = (journal.clone(), std::mem::take(&mut appends.waiting));
                started.push(SharedSync { journal, file, syncs });
            }
        }
        started
    }

    /// The next flush that is due.
    pub(crate) fn take_flush(&mut self, now: MonoTime) -> Option<SegmentFlush> {
        self.flushes.pop_front_if(|(at, _)| *at <= now).map(|(_, flush)| flush)
    }

    pub(crate) fn deadline(&self) -> Option<MonoTime> {
        let idle = self.directories.values().filter(|appends| !appends.is_running);
        let files = idle.filter_map(|appends| Some(appends.current.as_ref()?.1));
        files.chain(self.flushes.front().map(|(at, _)| *at)).min()
    }
}
