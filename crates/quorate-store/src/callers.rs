//! The requests that wait on a node, and their time limit.
//!
//! The limit is kept apart from the replicas, so it holds while a replica's job hangs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_metadata::PartitionId;
use quorate_types::MonoTime;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Who waits for the response to a request. Clones stand for the same caller.
#[derive(Debug, Clone)]
pub struct StoreCaller(Arc<(u64, AtomicBool)>);

impl StoreCaller {
    /// The number identifies the response, and is higher than those of earlier requests.
    pub fn new(number: u64) -> StoreCaller {
        StoreCaller(Arc::new((number, AtomicBool::new(false))))
    }

    /// The number of the request.
    pub fn number(&self) -> u64 {
        self.0.0
    }

    /// Says that nobody needs the response any more. The request then causes no further I/O.
    pub fn give_up(&self) {
        self.0.1.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_given_up(&self) -> bool {
        self.0.1.load(Ordering::Relaxed)
    }
}

/// The callers that have no response yet, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Callers(BTreeMap<u64, (MonoTime, PartitionId, StoreCaller)>);

impl Callers {
    pub(crate) fn add(&mut self, now: MonoTime, partition: PartitionId, caller: StoreCaller) {
        self.0.insert(caller.number(), (now + REQUEST_TIMEOUT, partition, caller));
    }

    /// Returns whether the caller was still waiting.
    pub(crate) fn remove(&mut self, number: u64) -> bool {
        self.0.remove(&number).is_some()
    }

    pub(crate) fn deadline(&self) -> Option<MonoTime> {
        self.0.first_key_value().map(|(_, (deadline, ..))| *deadline)
    }

    /// Ends the requests whose time is up. Returns their numbers and their partitions.
    pub(crate) fn expire(&mut self, now: MonoTime) -> (Vec<u64>, BTreeSet<PartitionId>) {
        let mut expired = (Vec::new(), BTreeSet::new());
        while let Some(first) = self.0.first_entry().filter(|first| first.get().0 <= now) {
            let (_, partition, caller) = first.remove();
            caller.give_up();
            expired.extend([(caller.number(), partition)]);
        }
        expired
    }
}
