//! Queued commands: one bounded queue per priority.
//!
//! Heartbeats go before cluster traffic, and cluster traffic goes before admin requests. No queue
//! starves: each queue has a quantum of commands, and the quantums are refilled when every
//! non-empty queue has used up its quantum.
//!
//! While a command is paused, its [ordering key](crate::CommandHandler::ordering_key) is blocked.
//! The commands with that key are deferred, and return to the front of their queue afterwards.

use std::collections::{BTreeMap, VecDeque};
use std::mem;

use quorate_types::MonoTime;

use crate::output::CommandId;

/// The priority of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Priority {
    /// Heartbeats, which nothing may delay.
    Heartbeat,
    /// Requests that the nodes of the cluster need to make progress.
    Cluster,
    /// Requests of administrators and their tools.
    Admin,
}

impl Priority {
    /// All priorities, the highest first.
    pub const ALL: [Priority; 3] = [Priority::Heartbeat, Priority::Cluster, Priority::Admin];

    pub(crate) fn index(self) -> usize {
        self as usize
    }

    /// How many commands of this priority are taken before others get their turn.
    fn quantum(self) -> u32 {
        match self {
            Priority::Heartbeat => 16,
            Priority::Cluster => 8,
            Priority::Admin => 4,
        }
    }
}

#[derive(Debug)]
pub(crate) struct QueuedCommand<C> {
    pub id: CommandId,
    pub priority: Priority,
    pub ordering_key: Option<u64>,
    pub size: usize,
    pub received_at: Option<MonoTime>,
    pub command: C,
    pub expires_at: Option<MonoTime>,
}

impl<C> QueuedCommand<C> {
    pub fn is_expired(&self, now: MonoTime) -> bool {
        self.expires_at.is_some_and(|expiry| expiry <= now)
    }
}

#[derive(Debug)]
pub(crate) struct CommandQueue<C> {
    queues: [VecDeque<QueuedCommand<C>>; 3],
    /// The blocked keys, each with the commands that have reached the front of their queue.
    deferred: BTreeMap<u64, VecDeque<QueuedCommand<C>>>,
    /// What is left of each queue's quantum.
    remaining_quantums: [u32; 3],
    max_queued_commands: usize,
}

impl<C> CommandQueue<C> {
    /// A queue of up to `queue_max` commands of each priority.
    pub fn new(queue_max: usize) -> CommandQueue<C> {
        CommandQueue {
            queues: Priority::ALL.map(|_| VecDeque::new()),
            deferred: BTreeMap::new(),
            remaining_quantums: Priority::ALL.map(Priority::quantum),
            max_queued_commands: queue_max,
        }
    }

    /// Appends a command, or returns it if the queue of its priority is full.
    pub fn push(&mut self, command: QueuedCommand<C>) -> Result<(), QueuedCommand<C>> {
        let deferred_count: usize = (self.deferred.values())
            .filter(|commands| {
                commands.front().is_some_and(|first| first.priority == command.priority)
            })
            .map(VecDeque::len)
            .sum();

        let queue = &mut self.queues[command.priority.index()];
        if queue.len() + deferred_count >= self.max_queued_commands {
            return Err(command);
        }
        queue.push_back(command);
        Ok(())
    }

    /// Removes the next command whose key is not blocked.
    pub fn pop(&mut self) -> Option<QueuedCommand<C>> {
        loop {
            let command = self.pop_any()?;
            match command.ordering_key.and_then(|key| self.deferred.get_mut(&key)) {
                Some(deferred) => deferred.push_back(command),
                None => return Some(command),
            }
        }
    }

    /// Defers the commands with this key, until [`unblock`](Self::unblock).
    pub fn block(&mut self, key: u64) {
        self.deferred.entry(key).or_default();
    }

    pub fn unblock(&mut self, key: u64) {
        for command in self.deferred.remove(&key).into_iter().flatten().rev() {
            self.queues[command.priority.index()].push_front(command);
        }
    }

    fn pop_any(&mut self) -> Option<QueuedCommand<C>> {
        if self.is_empty() {
            return None;
        }

        // Some queue has a command, so the pass after the refill finds one.
        loop {
            for queue in Priority::ALL.map(Priority::index) {
                if self.remaining_quantums[queue] > 0
                    && let Some(command) = self.queues[queue].pop_front()
                {
                    self.remaining_quantums[queue] -= 1;
                    return Some(command);
                }
            }
            self.remaining_quantums = Priority::ALL.map(Priority::quantum);
        }
    }

    /// Removes every command that matches.
    pub fn take_if(
        &mut self,
        matches: impl Fn(&QueuedCommand<C>) -> bool,
    ) -> Vec<QueuedCommand<C>> {
        let mut all_taken = Vec::new();
        for queue in self.deferred.values_mut().chain(&mut self.queues) {
            let (taken, rest) = queue.drain(..).partition(&matches);
            all_taken.extend::<VecDeque<_>>(taken);
            *queue = rest;
        }
        all_taken
    }

    /// Removes every command, and unblocks all keys.
    pub fn drain(&mut self) -> impl Iterator<Item = QueuedCommand<C>> + '_ {
        let deferred = mem::take(&mut self.deferred).into_values().flatten();
        deferred.chain(self.queues.iter_mut().flat_map(|queue| queue.drain(..)))
    }

    /// When the next command expires.
    pub fn next_expiry(&self) -> Option<MonoTime> {
        let commands = self.deferred.values().chain(&self.queues).flatten();
        commands.filter_map(|command| command.expires_at).min()
    }

    /// Whether no command is queued, apart from deferred commands.
    pub fn is_empty(&self) -> bool {
        self.queues.iter().all(VecDeque::is_empty)
    }

    /// Whether no command of that priority is queued.
    pub fn is_priority_empty(&self, priority: Priority) -> bool {
        self.queues[priority.index()].is_empty()
    }
}
