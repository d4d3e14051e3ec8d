//! Lets the replicas of a node take turns at work that needs much memory, disk or network.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_metadata::PartitionId;
use quorate_types::DirectoryId;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Activity {
    Restore,
    Transfer,
    /// The directory reserves room for only one checkpoint.
    Checkpoint(DirectoryId),
}

impl Activity {
    fn limit(self) -> usize {
        match self {
            Activity::Restore | Activity::Transfer => 2,
            Activity::Checkpoint(_) => 1,
        }
    }
}

/// Clones share the queues.
#[derive(Debug, Clone, Default)]
pub(crate) struct Turns(Arc<Mutex<Queues>>);

#[derive(Debug, Default)]
struct Queues {
    count: u64,
    queues: BTreeMap<Activity, Queue>,
    /// The replicas whose turn has come, and that do not know yet.
    granted: Vec<PartitionId>,
}

#[derive(Debug, Default)]
struct Queue {
    running: BTreeSet<u64>,
    /// By whether they can wait, and then by their numbers.
    waiting: BTreeMap<(bool, u64), PartitionId>,
}

/// A place in a queue. Dropping it gives the place up.
#[derive(Debug)]
pub(crate) struct Turn {
    turns: Turns,
    activity: Activity,
    pub is_urgent: bool,
    /// No other turn of this node has it.
    pub number: u64,
}

impl Turns {
    pub(crate) fn request(&self, activity: Activity, id: PartitionId, is_urgent: bool) -> Turn {
        let mut queues = self.0.lock();
        queues.count += 1;
        let number = queues.count;
        queues.change(activity, |queue| _ = queue.waiting.insert((!is_urgent, number), id));
        Turn { turns: self.clone(), activity, is_urgent, number }
    }

    pub(crate) fn take_granted(&self) -> Vec<PartitionId> {
        std::mem::take(&mut self.0.lock().granted)
    }
}

impl Queues {
    fn change(&mut self, activity: Activity, change: impl FnOnce(&mut Queue)) {
        let queue = self.queues.entry(activity).or_default();
        change(queue);
        while queue.running.len() < activity.limit()
            && let Some(((_, number), id)) = queue.waiting.pop_first()
        {
            queue.running.insert(number);
            self.granted.push(id);
        }
    }
}

impl Turn {
    pub(crate) fn is_granted(&self) -> bool {
        self.turns.0.lock().queues[&self.activity].running.contains(&self.number)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.turns.0.lock().change(self.activity, |queue| {
            queue.running.remove(&self.number);
            queue.waiting.remove(&(!self.is_urgent, self.number));
        });
    }
}
