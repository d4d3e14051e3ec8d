//! The connections from followers to their leaders.
//!
//! Frames arrive in order, except that a frame may overtake those of copies. A blocked link stalls
//! its connections. A connection then either resumes, or its follower gives up and connects again.
//! The leader may not notice that, and still receives the old frames until the next connection
//! replaces the old connection.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use quorate_store::{Peer, PeerMessage};
use quorate_types::{MonoTime, NodeId};

use super::{Store, StoreEvent};
use crate::data::full_disks::SLOW_FETCH_PAUSE;
use crate::data::simulation::DataSimulation;
use crate::violation::{CheckResult, InvariantViolation};

const RECONNECT_DELAY: Duration = Duration::from_millis(200);
const RETRANSMISSION_DELAY: Duration = Duration::from_millis(100);
const PING_INTERVAL: Duration = Duration::from_millis(100);

/// How long a connection may be silent. Production allows three seconds, which few faults last.
const SILENCE_LIMITS_MS: [u64; 4] = [100, 300, 1000, 3000];

/// The longest time that a frame of a copy waits for its turn.
const MAX_COPY_DELAY: Duration = Duration::from_millis(10);

/// A slow follower receives about one entry in each pause, or more.
const MIN_SLOW_BYTES: usize = 64;

#[derive(Debug, Clone, Copy)]
pub(in crate::data) enum Direction {
    ToLeader,
    ToFollower,
}

pub(super) struct Connection {
    follower: NodeId,
    leader: NodeId,
    /// The frames in flight in each [`Direction`]. One event is scheduled for each frame.
    frames: [VecDeque<Frame>; 2],
    last_ping: MonoTime,
    max_silence: Duration,
}

struct Frame {
    bytes: Bytes,
    is_copy: bool,
    sent_at: MonoTime,
}

impl DataSimulation<Store> {
    /// Without a connection the frame is dropped, and a follower begins to connect.
    pub(super) fn send_frame(&mut self, from: NodeId, to: Peer, bytes: Bytes, is_copy: bool) {
        let Some(number) = self.connection_of(from, to) else {
            if let Peer::Leader(leader) = to {
                self.begin_to_connect(from, leader, Duration::ZERO);
            }
            return;
        };
        let direction = match to {
            Peer::Leader(_) => Direction::ToLeader,
            Peer::Follower(_) => Direction::ToFollower,
        };

        let mut delay = self.latency();
        let Some(connection) = self.store.connections.get_mut(&number) else {
            return;
        };
        let frames = &mut connection.frames[direction as usize];
        let mut position = frames.len();
        if is_copy {
            delay += self.nodes.rng.duration(Duration::ZERO, MAX_COPY_DELAY);
        } else {
            let copies = frames.iter().rev().take_while(|frame| frame.is_copy).count();
            position -= self.nodes.rng.index(copies + 1);
        }

        frames.insert(position, Frame { bytes, is_copy, sent_at: self.nodes.now });
        let arrival = StoreEvent::FrameArrives { connection: number, direction };
        self.schedule_store_event(delay, arrival);
    }

    pub(super) fn deliver_frame(&mut self, number: u64, direction: Direction) -> CheckResult {
        let Some(connection) = self.store.connections.get_mut(&number) else {
            return Ok(());
        };
        let Connection { follower, leader, .. } = *connection;
        let (from, to, sender) = match direction {
            Direction::ToLeader => (follower, leader, Peer::Follower(follower)),
            Direction::ToFollower => (leader, follower, Peer::Leader(leader)),
        };

        let frames = &mut connection.frames[direction as usize];
        let is_in_transit = |frame: &Frame| {
            self.faults.slow_follower.is_some_and(|(slow, bytes)| {
                let pauses = frame.bytes.len().div_ceil(bytes.max(MIN_SLOW_BYTES));
                let arrives_at = frame.sent_at + SLOW_FETCH_PAUSE * pauses as u32;
                slow == to && to == follower && self.nodes.now < arrives_at
            })
        };
        let is_cut = self.store.sickness.is_some_and(|it| it.cuts_connection(follower, leader));
        if is_cut
            || self.nodes.net.is_blocked(from, to)
            || frames.front().is_some_and(is_in_transit)
        {
            let arrival = StoreEvent::FrameArrives { connection: number, direction };
            self.schedule_store_event(RETRANSMISSION_DELAY, arrival);
            return Ok(());
        }

        let frame = frames.pop_front().expect("each event has a frame");
        let receiver = self.store.processes.get_mut(&to);
        let Some(receiver) = receiver.filter(|to| to.connections.get(&sender) == Some(&number))
        else {
            return Ok(());
        };
        let message = PeerMessage::decode(frame.bytes, follower);
        if let Err(error) = message.and_then(|message| receiver.node.on_message(sender, message)) {
            let detail = format!("{to} refuses a frame of {from}: {error}");
            return Err(InvariantViolation::new("a node accepts the frames of its peers", detail));
        }
        self.wake_store(to);
        Ok(())
    }

    fn connection_of(&self, broker: NodeId, peer: Peer) -> Option<u64> {
        self.store.processes.get(&broker)?.connections.get(&peer).copied()
    }

    fn can_reach(&self, follower: NodeId, leader: NodeId) -> bool {
        let net = &self.nodes.net;
        let is_blocked = net.is_blocked(follower, leader) || net.is_blocked(leader, follower);
        let is_cut = self.store.sickness.is_some_and(|it| it.cuts_connection(follower, leader));
        !is_blocked && !is_cut && self.store.processes.contains_key(&leader)
    }

    pub(super) fn begin_to_connect(&mut self, follower: NodeId, leader: NodeId, delay: Duration) {
        let attempt = self.store.next_number();
        if let Some(process) = self.store.processes.get_mut(&follower)
            && *process.attempts.entry(leader).or_insert(attempt) == attempt
        {
            let delay = delay + self.latency();
            self.schedule_store_event(delay, StoreEvent::Connect { follower, leader, attempt });
        }
    }

    /// A connection has ended or has failed to open. Only a leader that is needed is tried again.
    fn reconnect(&mut self, follower: NodeId, leader: NodeId) {
        let process = self.store.processes.get(&follower);
        if process.is_some_and(|process| !process.replicas.followers_of(leader).is_empty()) {
            self.begin_to_connect(follower, leader, RECONNECT_DELAY);
        }
    }

    pub(super) fn connect(&mut self, follower: NodeId, leader: NodeId, number: u64) {
        let can_reach = self.can_reach(follower, leader);
        let process = self.store.processes.get_mut(&follower);
        let Some(process) = process.filter(|own| own.attempts.get(&leader) == Some(&number)) else {
            return;
        };
        process.attempts.remove(&leader);
        if !can_reach {
            process.node.on_disconnected(leader);
            return self.reconnect(follower, leader);
        }

        process.connections.insert(Peer::Leader(leader), number);
        process.node.on_connected(leader);
        if let Some(process) = self.store.processes.get_mut(&leader) {
            process.connections.insert(Peer::Follower(follower), number);
        }

        let max_silence = SILENCE_LIMITS_MS[self.nodes.rng.index(SILENCE_LIMITS_MS.len())];
        let connection = Connection {
            follower,
            leader,
            frames: Default::default(),
            last_ping: self.nodes.now,
            max_silence: Duration::from_millis(max_silence),
        };
        self.store.connections.insert(number, connection);
        self.nodes.note(Some(follower), || format!("connects to the store of {leader}"));
        self.schedule_store_event(PING_INTERVAL, StoreEvent::Ping { connection: number });
        self.wake_store(follower);
    }

    /// Closes a connection that is silent, that the leader does not know, or that a fault resets.
    pub(super) fn ping(&mut self, number: u64) {
        let Connection { follower, leader, last_ping, max_silence, .. } =
            self.store.connections[&number];
        let is_at_follower = self.connection_of(follower, Peer::Leader(leader)) == Some(number);
        let is_at_leader = self.connection_of(leader, Peer::Follower(follower)) == Some(number);

        let now = self.nodes.now;
        let can_reach = self.can_reach(follower, leader);
        let is_reset = self.faults.are_active && self.nodes.rng.one_in(200);
        let is_broken = if can_reach { !is_at_leader } else { now.since(last_ping) > max_silence };
        if is_at_follower && (is_broken || is_reset) {
            self.close(follower, Peer::Leader(leader));
            if is_at_leader && self.nodes.rng.one_in(2) {
                self.close(leader, Peer::Follower(follower));
            }
            self.reconnect(follower, leader);
        }

        let connection = self.store.connections.get_mut(&number).expect("only a ping removes it");
        if can_reach {
            connection.last_ping = now;
        }
        let has_late_frames = !connection.frames[Direction::ToLeader as usize].is_empty();
        if is_at_follower || (is_at_leader && has_late_frames) {
            self.schedule_store_event(PING_INTERVAL, StoreEvent::Ping { connection: number });
        } else {
            self.store.connections.remove(&number);
        }
    }

    fn close(&mut self, broker: NodeId, peer: Peer) {
        self.nodes.note(Some(broker), || format!("closes its connection to {peer:?}"));
        if let Some(process) = self.store.processes.get_mut(&broker) {
            process.connections.remove(&peer);
            if let Peer::Leader(leader) = peer {
                process.node.on_disconnected(leader);
            }
        }
    }
}
