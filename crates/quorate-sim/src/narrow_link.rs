//! A link with a limited bandwidth: from one machine, or to a group of machines.
//!
//! Its connections take turns with one segment each, which is about what TCP achieves. So a large
//! frame arrives gradually, and more slowly the more connections are busy.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_types::NodeId;

use crate::cluster::SimulatedCluster;
use crate::net::{ConnectionId, ConnectionSide};
use crate::queue::{NetworkEvent, QueuedEvent};
use crate::simulation::Simulation;

const SEGMENT_BYTES: usize = 8 << 10;

/// A connection, and the side that receives.
type Flow = (ConnectionId, ConnectionSide);

#[derive(Debug)]
struct SendBuffer {
    flow: Flow,
    events: VecDeque<NetworkEvent>,
    /// Of the first event.
    sent_bytes: usize,
}

#[derive(Debug, Default)]
pub(crate) struct NarrowLink {
    pub(crate) bytes_per_second: u32,
    pub(crate) total_bytes: usize,
    /// In the order of their turns.
    buffers: VecDeque<SendBuffer>,
    is_busy: bool,
}

impl NarrowLink {
    /// Queues an event. Returns whether the link was idle, so that a transmission must be
    /// scheduled.
    fn push(&mut self, flow: Flow, event: NetworkEvent) -> bool {
        match self.buffers.iter_mut().find(|buffer| buffer.flow == flow) {
            Some(buffer) => buffer.events.push_back(event),
            None => {
                self.buffers.push_back(SendBuffer { flow, events: [event].into(), sent_bytes: 0 })
            }
        }
        !std::mem::replace(&mut self.is_busy, true)
    }

    /// Drops the unsent bytes of a connection, as the receiver's reset does.
    fn discard(&mut self, flow: Flow) {
        self.buffers.retain(|buffer| buffer.flow != flow);
    }

    /// The next segment, and for how long it occupies the link. The last segment of a frame is the
    /// frame.
    fn transmit(&mut self) -> Option<(Flow, NetworkEvent, Duration)> {
        self.is_busy = !self.buffers.is_empty();
        let mut buffer = self.buffers.pop_front()?;
        let remaining = match buffer.events.front()? {
            NetworkEvent::Frame(frame) => frame.len() - buffer.sent_bytes,
            _ => 0,
        };

        let bytes = remaining.min(SEGMENT_BYTES);
        self.total_bytes += bytes;
        let event = if bytes < remaining {
            buffer.sent_bytes += bytes;
            NetworkEvent::Segment(bytes)
        } else {
            buffer.sent_bytes = 0;
            buffer.events.pop_front()?
        };

        let flow = buffer.flow;
        if !buffer.events.is_empty() {
            self.buffers.push_back(buffer);
        }
        Some((flow, event, Duration::from_secs(bytes as u64) / self.bytes_per_second))
    }
}

impl<C: SimulatedCluster> Simulation<C> {
    /// Sends an event to a side of a connection, over a narrow link if either side has one.
    pub(crate) fn send(
        &mut self,
        connection: ConnectionId,
        to: ConnectionSide,
        event: NetworkEvent,
    ) {
        let at = self.now.max(self.sends_at);
        let receiver = self.net.machine(connection, to);
        let incoming = receiver.and_then(|receiver| self.incoming_links.get(&receiver).copied());
        if let Some(machine) = incoming.or(self.net.machine(connection, to.other()))
            && let Some(link) = self.narrow_links.get_mut(&machine)
        {
            if link.push((connection, to), event) {
                self.queue.schedule_at(at, QueuedEvent::Transmit { machine });
            }
            return;
        }
        self.net.send(at, &mut self.rng, &mut self.queue, connection, to, event);
    }

    pub(crate) fn transmit_segment(&mut self, machine: NodeId) {
        let Some(link) = self.narrow_links.get_mut(&machine) else {
            return;
        };
        let Some(((connection, to), event, time)) = link.transmit() else {
            return;
        };
        if self.net.socket(connection, to).is_none() {
            link.discard((connection, to));
        }

        let sent_at = self.now + time;
        self.net.send(sent_at, &mut self.rng, &mut self.queue, connection, to, event);
        self.queue.schedule_at(sent_at, QueuedEvent::Transmit { machine });
    }
}
