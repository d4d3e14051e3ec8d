//! The network, with the behaviour of TCP connections.
//!
//! - The frames of a connection arrive in order, each with its own latency.
//! - Either direction between two machines can be blocked. Frames in that direction wait, because
//!   TCP retransmits them. After the fault they arrive late, or the connection is reset and they
//!   are lost.
//! - When a process ends, its connections are closed after the frames that it has sent. A machine
//!   that loses power sends nothing. After its restart it responds to old connections with a reset.
//! - Connecting to a machine without a listener is refused at once. Connecting to an unreachable
//!   machine times out.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quorate_node::io::ConnId;
use quorate_types::{MonoTime, NodeId, Rng};

use crate::queue::{EventQueue, NetworkEvent, QueuedEvent};

/// Identifies a connection in the whole network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

/// The side of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectionSide {
    /// The process that opened the connection.
    Initiator,
    /// The process that accepted it.
    Acceptor,
}

impl ConnectionSide {
    /// The opposite side.
    pub fn other(self) -> ConnectionSide {
        match self {
            ConnectionSide::Initiator => ConnectionSide::Acceptor,
            ConnectionSide::Acceptor => ConnectionSide::Initiator,
        }
    }
}

/// A process's end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Socket {
    /// The machine.
    pub machine: NodeId,
    /// The process id.
    pub pid: u64,
    /// The id of the connection in that process.
    pub conn: ConnId,
}

/// The result of a delivery.
#[derive(Debug)]
pub enum Delivery {
    /// An event for a process.
    At(Socket, NetworkEvent),
    /// The machine no longer has that connection.
    ClosedSocket(NodeId, NetworkEvent),
    /// The event was lost, or waits until the direction is no longer blocked.
    NotDelivered,
}

/// The events in one direction of a connection.
#[derive(Debug, Default)]
struct ConnectionDirection {
    /// When the last event arrives.
    last_arrival: MonoTime,
    /// The events that wait until the direction is no longer blocked, in order.
    stalled: VecDeque<NetworkEvent>,
    /// How many of these were already in flight when it was blocked.
    stalled_in_flight_count: usize,
}

#[derive(Debug)]
struct Connection {
    initiator: Socket,
    acceptor: Socket,
    to_initiator: ConnectionDirection,
    to_acceptor: ConnectionDirection,
}

impl Connection {
    fn socket(&self, side: ConnectionSide) -> Socket {
        match side {
            ConnectionSide::Initiator => self.initiator,
            ConnectionSide::Acceptor => self.acceptor,
        }
    }

    fn towards(&mut self, side: ConnectionSide) -> &mut ConnectionDirection {
        match side {
            ConnectionSide::Initiator => &mut self.to_initiator,
            ConnectionSide::Acceptor => &mut self.to_acceptor,
        }
    }
}

/// All connections, and the faults between machines.
#[derive(Debug)]
pub struct SimNetwork {
    connections: BTreeMap<ConnectionId, Connection>,
    sockets: BTreeMap<Socket, (ConnectionId, ConnectionSide)>,
    blocked: BTreeSet<(NodeId, NodeId)>,
    latency: (Duration, Duration),
    latency_factor: u32,
    /// The machines with a slow link, and what it adds to the latency in each direction.
    link_delays: BTreeMap<NodeId, Duration>,
    last_accepted_id: u64,
    last_connection: u64,
}

impl SimNetwork {
    /// A network without connections. Latencies are random within these limits.
    pub fn new(latency: (Duration, Duration)) -> SimNetwork {
        SimNetwork {
            connections: BTreeMap::new(),
            sockets: BTreeMap::new(),
            blocked: BTreeSet::new(),
            latency,
            latency_factor: 1,
            link_delays: BTreeMap::new(),
            last_accepted_id: 0,
            last_connection: 0,
        }
    }

    /// A random latency.
    pub fn latency(&self, rng: &mut Rng) -> Duration {
        rng.duration(self.latency.0, self.latency.1) * self.latency_factor
    }

    /// Gives all frames this latency.
    pub fn set_latency(&mut self, latency: Duration) {
        self.latency = (latency, latency);
    }

    /// Multiplies all latencies.
    pub fn set_latency_factor(&mut self, times: u32) {
        self.latency_factor = times;
    }

    /// Delays all frames to and from a machine.
    pub fn set_link_delay(&mut self, machine: NodeId, delay: Duration) {
        self.link_delays.insert(machine, delay);
    }

    /// Gives all frames their normal latency again.
    pub fn reset_latencies(&mut self) {
        self.latency_factor = 1;
        self.link_delays.clear();
    }

    /// Blocks one direction between two machines.
    pub fn block(&mut self, from: NodeId, to: NodeId) {
        self.blocked.insert((from, to));
    }

    /// Whether a direction is blocked.
    pub fn is_blocked(&self, from: NodeId, to: NodeId) -> bool {
        self.blocked.contains(&(from, to))
    }

    /// Whether any direction is blocked.
    pub fn has_blocked_directions(&self) -> bool {
        !self.blocked.is_empty()
    }

    /// Opens a connection; returns its id, and its id in the accepting process.
    pub fn connect(
        &mut self,
        initiator: Socket,
        acceptor: NodeId,
        pid: u64,
    ) -> (ConnectionId, ConnId) {
        self.last_accepted_id += 1;
        self.last_connection += 1;
        let id = ConnectionId(self.last_connection);
        let conn = ConnId::Accepted(self.last_accepted_id);
        let acceptor = Socket { machine: acceptor, pid, conn };
        self.sockets.insert(initiator, (id, ConnectionSide::Initiator));
        self.sockets.insert(acceptor, (id, ConnectionSide::Acceptor));
        let connection = Connection {
            initiator,
            acceptor,
            to_initiator: ConnectionDirection::default(),
            to_acceptor: ConnectionDirection::default(),
        };
        self.connections.insert(id, connection);
        (id, conn)
    }

    /// The connection of a process's socket, and its side.
    pub fn connection_of(&self, socket: Socket) -> Option<(ConnectionId, ConnectionSide)> {
        self.sockets.get(&socket).copied()
    }

    /// The socket at a side, if it is still open.
    pub fn socket(&self, connection: ConnectionId, side: ConnectionSide) -> Option<Socket> {
        let socket = self.connections.get(&connection)?.socket(side);
        self.sockets.contains_key(&socket).then_some(socket)
    }

    /// The machine at a side, also if its socket is closed.
    pub fn machine(&self, connection: ConnectionId, side: ConnectionSide) -> Option<NodeId> {
        self.connections.get(&connection).map(|connection| connection.socket(side).machine)
    }

    /// Sends an event to a side of a connection.
    pub fn send(
        &mut self,
        now: MonoTime,
        rng: &mut Rng,
        queue: &mut EventQueue,
        connection: ConnectionId,
        to: ConnectionSide,
        event: NetworkEvent,
    ) {
        let latency = self.latency(rng);
        let Some(found) = self.connections.get_mut(&connection) else {
            return;
        };

        let from_machine = found.socket(to.other()).machine;
        let to_machine = found.socket(to).machine;
        let is_blocked = self.blocked.contains(&(from_machine, to_machine));
        let delays = [from_machine, to_machine].map(|machine| self.link_delays.get(&machine));
        let latency = latency + delays.into_iter().flatten().sum();
        let direction = found.towards(to);
        if is_blocked || !direction.stalled.is_empty() {
            direction.stalled.push_back(event);
            return;
        }

        // Events of one direction arrive in the order in which they were sent, as with TCP.
        let at = (now + latency).max(direction.last_arrival + Duration::from_micros(1));
        direction.last_arrival = at;
        queue.schedule_at(at, QueuedEvent::Arrive { connection, side: to, event });
    }

    /// An event arrives, unless its direction has been blocked meanwhile.
    pub fn deliver(
        &mut self,
        connection: ConnectionId,
        side: ConnectionSide,
        event: NetworkEvent,
    ) -> Delivery {
        let Some(found) = self.connections.get_mut(&connection) else {
            return Delivery::NotDelivered;
        };
        let from = found.socket(side.other()).machine;
        let to = found.socket(side).machine;
        if self.blocked.contains(&(from, to)) {
            let direction = found.towards(side);
            direction.stalled.insert(direction.stalled_in_flight_count, event);
            direction.stalled_in_flight_count += 1;
            return Delivery::NotDelivered;
        }
        let socket = found.socket(side);
        if self.sockets.contains_key(&socket) {
            Delivery::At(socket, event)
        } else {
            Delivery::ClosedSocket(to, event)
        }
    }

    /// Closes a socket. The connection is removed when both sides are closed.
    pub fn close(&mut self, socket: Socket) {
        let Some((id, side)) = self.sockets.remove(&socket) else {
            return;
        };
        let Some(connection) = self.connections.get(&id) else {
            return;
        };
        if !self.sockets.contains_key(&connection.socket(side.other())) {
            self.connections.remove(&id);
        }
    }

    /// Loses all frames on the connections of a machine from now on. Neither side is notified.
    pub fn forget_connections(&mut self, machine: NodeId) {
        self.connections.retain(|_, connection| {
            connection.initiator.machine != machine && connection.acceptor.machine != machine
        });
    }

    /// The open sockets of a process.
    pub fn sockets_of(&self, machine: NodeId, pid: u64) -> Vec<Socket> {
        self.sockets
            .keys()
            .filter(|socket| socket.machine == machine && socket.pid == pid)
            .copied()
            .collect()
    }

    /// All connections.
    pub fn connections(&self) -> Vec<ConnectionId> {
        self.connections.keys().copied().collect()
    }

    /// Resets a connection. Events in flight are lost, and both sides are notified.
    pub fn reset(
        &mut self,
        now: MonoTime,
        rng: &mut Rng,
        queue: &mut EventQueue,
        id: ConnectionId,
    ) {
        let Some(connection) = self.connections.remove(&id) else {
            return;
        };

        // The notification uses a new connection, so that earlier events cannot arrive any more.
        self.last_connection += 1;
        let notification = ConnectionId(self.last_connection);
        for (side, socket) in [
            (ConnectionSide::Initiator, connection.initiator),
            (ConnectionSide::Acceptor, connection.acceptor),
        ] {
            if let Some(known) = self.sockets.get_mut(&socket) {
                *known = (notification, side);
            }
        }

        let connection = Connection {
            to_initiator: ConnectionDirection::default(),
            to_acceptor: ConnectionDirection::default(),
            ..connection
        };
        self.connections.insert(notification, connection);

        for side in [ConnectionSide::Initiator, ConnectionSide::Acceptor] {
            self.send(now, rng, queue, notification, side, NetworkEvent::Closed);
        }
    }

    /// Unblocks all directions. Waiting events arrive late, or their connection is reset.
    pub fn heal(&mut self, now: MonoTime, rng: &mut Rng, queue: &mut EventQueue) {
        self.blocked.clear();
        for id in self.connections() {
            let Some(connection) = self.connections.get_mut(&id) else {
                continue;
            };
            if connection.to_initiator.stalled.is_empty()
                && connection.to_acceptor.stalled.is_empty()
            {
                continue;
            }

            if rng.one_in(2) {
                self.reset(now, rng, queue, id);
                continue;
            }
            for side in [ConnectionSide::Initiator, ConnectionSide::Acceptor] {
                let Some(connection) = self.connections.get_mut(&id) else {
                    continue;
                };
                connection.towards(side).stalled_in_flight_count = 0;
                for event in std::mem::take(&mut connection.towards(side).stalled) {
                    self.send(now, rng, queue, id, side, event);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    struct TestNetwork {
        net: SimNetwork,
        queue: EventQueue,
        rng: Rng,
        now: MonoTime,
        connection: ConnectionId,
    }

    const ONE: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    impl TestNetwork {
        fn new(seed: u64) -> TestNetwork {
            let mut net = SimNetwork::new((Duration::from_micros(100), Duration::from_millis(5)));
            let conn = ConnId::Outbound(1);
            let initiator = Socket { machine: ONE, pid: 1, conn };
            let (connection, _) = net.connect(initiator, OTHER, 1);
            let queue = EventQueue::default();
            let rng = Rng::new(seed);
            TestNetwork { net, queue, rng, now: MonoTime::ZERO, connection }
        }

        fn send(&mut self, text: &'static str) {
            let event = NetworkEvent::Frame(Bytes::from_static(text.as_bytes()));
            let TestNetwork { net, queue, rng, now, connection } = self;
            net.send(*now, rng, queue, *connection, ConnectionSide::Acceptor, event);
        }

        /// The frames that arrive within some time, in order.
        fn receive_within(&mut self, within: Duration) -> Vec<String> {
            let until = self.now + within;
            let mut arrived = Vec::new();
            while let Some((at, event)) = self.queue.pop(until) {
                self.now = at;
                let QueuedEvent::Arrive { connection, side, event } = event else {
                    continue;
                };
                match self.net.deliver(connection, side, event) {
                    Delivery::At(_, NetworkEvent::Frame(frame)) => {
                        arrived.push(String::from_utf8_lossy(&frame).into_owned());
                    }
                    Delivery::At(socket, NetworkEvent::Closed) => {
                        arrived.push(format!("closed {}", socket.machine))
                    }
                    _ => {}
                }
            }
            self.now = until;
            arrived
        }

        fn heal(&mut self) {
            self.net.heal(self.now, &mut self.rng, &mut self.queue);
        }
    }

    #[test]
    fn frames_of_a_connection_arrive_in_order() {
        let mut rig = TestNetwork::new(1);
        for text in ["a", "b", "c", "d"] {
            rig.send(text);
        }
        assert_eq!(rig.receive_within(Duration::from_secs(1)), ["a", "b", "c", "d"]);
    }

    #[test]
    fn blocked_frames_arrive_late_and_in_order_or_the_connection_is_reset() {
        let mut late = 0;
        let mut lost = 0;
        for seed in 0..20 {
            let mut rig = TestNetwork::new(seed);
            rig.send("a");
            rig.send("b");
            rig.net.block(ONE, OTHER);
            rig.send("c");
            assert!(rig.receive_within(Duration::from_secs(1)).is_empty());
            rig.heal();
            let arrived = rig.receive_within(Duration::from_secs(1));
            match arrived.len() {
                3 => {
                    assert_eq!(arrived, ["a", "b", "c"]);
                    late += 1;
                }
                _ => {
                    assert!(arrived.iter().all(|text| text.starts_with("closed")), "{arrived:?}");
                    lost += 1;
                }
            }
        }
        assert!(late > 0 && lost > 0, "{late} {lost}");
    }

    #[test]
    fn a_reset_drops_frames_in_flight_and_notifies_both_sides() {
        let mut rig = TestNetwork::new(1);
        rig.send("a");
        let TestNetwork { net, queue, rng, now, connection } = &mut rig;
        net.reset(*now, rng, queue, *connection);
        let mut arrived = rig.receive_within(Duration::from_secs(1));
        arrived.sort();
        assert_eq!(arrived, ["closed 1", "closed 2"]);
    }

    #[test]
    fn a_connection_is_removed_when_both_sides_have_closed_it() {
        let mut rig = TestNetwork::new(1);
        let sockets = [rig.net.sockets_of(ONE, 1), rig.net.sockets_of(OTHER, 1)].concat();
        assert_eq!(sockets.len(), 2);
        rig.net.close(sockets[0]);
        rig.send("a");
        assert!(rig.receive_within(Duration::from_secs(1)).len() < 2);
        rig.net.close(sockets[1]);
        assert!(rig.net.connections().is_empty());
    }
}
