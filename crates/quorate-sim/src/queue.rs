//! The future events, in the order of their time.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_node::io::{Address, ConnId, NodeInput};
use quorate_types::{MonoTime, NodeId};

use crate::disk::DiskThread;
use crate::net::{ConnectionId, ConnectionSide};

/// A future event. It has no effect if its process has ended.
#[derive(Debug)]
pub enum QueuedEvent {
    /// A connection request arrives at the other machine.
    Connect {
        /// The machine that connects.
        from: NodeId,
        /// Its process id.
        pid: u64,
        /// The id of the connection in that process.
        conn: ConnId,
        /// The destination.
        to: Address,
    },
    /// A probe arrives at the other machine.
    Probe {
        /// The machine that probes.
        from: NodeId,
        /// Its process id.
        pid: u64,
        /// The id of the probe in that process.
        probe: u64,
        /// The destination.
        to: Address,
    },
    /// An event of a connection arrives.
    Arrive {
        /// The connection.
        connection: ConnectionId,
        /// The side at which it arrives.
        side: ConnectionSide,
        /// The event.
        event: NetworkEvent,
    },
    /// A process gets a result from its own kernel: of a connection attempt, a close, a probe or a
    /// lookup.
    Input {
        /// The machine.
        machine: NodeId,
        /// Its process id.
        pid: u64,
        /// The result.
        input: NodeInput,
    },
    /// A link with a limited bandwidth is free for its next segment.
    Transmit {
        /// The machine that sends.
        machine: NodeId,
    },
    /// An interruption ends.
    EndInterruption {
        /// The machine.
        machine: NodeId,
    },
    /// A round of disk jobs ends.
    DiskRoundEnd {
        /// The machine.
        machine: NodeId,
        /// Its process id.
        pid: u64,
        /// The disk thread.
        thread: DiskThread,
    },
}

/// An event of a connection.
#[derive(Debug, Clone)]
pub enum NetworkEvent {
    /// The connection was accepted.
    Connected,
    /// So many bytes of a frame that is not complete yet.
    Segment(usize),
    /// A frame.
    Frame(Bytes),
    /// The other side has closed the connection.
    Closed,
}

/// The queue of future events.
#[derive(Debug, Default)]
pub struct EventQueue {
    /// By their time and number.
    events: BTreeMap<(MonoTime, u64), QueuedEvent>,
    number: u64,
}

impl EventQueue {
    /// Adds an event. Events of the same time happen in the order in which they were added.
    pub fn schedule_at(&mut self, at: MonoTime, event: QueuedEvent) {
        self.number += 1;
        self.events.insert((at, self.number), event);
    }

    /// When the last pending frame arrives or the last round of disk jobs ends.
    pub fn last_io_time(&self) -> Option<MonoTime> {
        self.events.iter().rev().find_map(|((at, _), event)| {
            matches!(event, QueuedEvent::Arrive { .. } | QueuedEvent::DiskRoundEnd { .. })
                .then_some(*at)
        })
    }

    /// The next event, if it is not later than `until`.
    pub fn pop(&mut self, until: MonoTime) -> Option<(MonoTime, QueuedEvent)> {
        let first = self.events.first_entry()?;
        let (at, _) = *first.key();
        (at <= until).then(|| (at, first.remove()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_happen_in_the_order_of_their_time_and_then_of_their_addition() {
        let mut queue = EventQueue::default();
        for (at, pid) in [(5, 1), (3, 2), (5, 3), (3, 4), (9, 5)] {
            let machine = NodeId(1);
            queue.schedule_at(
                MonoTime(at),
                QueuedEvent::DiskRoundEnd { machine, pid, thread: DiskThread::Log },
            );
        }
        let mut order = Vec::new();
        while let Some((at, QueuedEvent::DiskRoundEnd { pid, .. })) = queue.pop(MonoTime(8)) {
            order.push((at.0, pid));
        }
        assert_eq!(order, [(3, 2), (3, 4), (5, 1), (5, 3)]);
    }
}
