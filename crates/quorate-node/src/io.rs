//! The inputs and outputs of a node.
//!
//! A driver (the runtime, the simulator or a test) moves frames, file contents and time. It keeps
//! two orders: the frames of a connection are sent in the order of the outputs, and disk jobs are
//! executed in that order, except for jobs that [can wait](DiskJob::can_wait) and jobs in the
//! [background](DiskJob::is_background), which have an order of their own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
pub use quorate_client::LookupProblem;
use quorate_protocol::messages::ApiKey;
pub use quorate_types::{Address, InvalidAddress, OffsetAndEpoch};
use quorate_types::{Epoch, MonoTime, WallTime};

use crate::disk::{DiskDone, DiskJob};
use crate::events::NodeEvent;
use crate::metrics::EventLoopMetrics;
use crate::quorum::Divergence;

/// Identifies a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ConnId {
    /// Accepted by the driver, which chose the number.
    Accepted(u64),
    /// Requested by the node, which chose the number.
    Outbound(u64),
}

/// The client side of an accepted connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AcceptedPeer {
    /// Its IP address, as 4 or 16 bytes.
    pub address: Vec<u8>,
    /// The index of the listener that accepted the connection.
    pub listener_index: usize,
    /// The subject of its trusted TLS certificate after the listener's principal mapping, if there
    /// is one.
    pub certificate_subject: Option<String>,
}

impl AcceptedPeer {
    /// A client with that address, on the first listener.
    pub fn with_address(address: Vec<u8>) -> AcceptedPeer {
        AcceptedPeer { address, ..AcceptedPeer::default() }
    }
}

/// What a [probe](NodeOutput::Probe) has found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeResult {
    /// A listener has accepted the connection. The address has its IP address in place of a host
    /// name.
    Accepted(Address),
    /// Every IP address of the host has refused the connection.
    Refused,
    /// The host is unknown, unreachable or silent.
    Failed,
}

/// An input of a node.
#[derive(Debug)]
pub enum NodeInput {
    /// A listener accepted a connection.
    Accepted {
        /// The new connection.
        conn: ConnId,
        /// The client.
        peer: AcceptedPeer,
    },
    /// A requested connection is established.
    Connected {
        /// The connection.
        conn: ConnId,
    },
    /// A requested connection could not be established.
    ConnectFailed {
        /// The connection.
        conn: ConnId,
        /// Whether the connection was refused: nobody listens there.
        refused: bool,
    },
    /// A frame was received.
    ///
    /// A request counts towards the driver's memory limit until its frame and all slices of it are
    /// dropped, also after its connection has closed. So keep the frame while the request is
    /// queued, and copy whatever outlives the response.
    Frame {
        /// Its connection.
        conn: ConnId,
        /// The content without the length prefix.
        frame: Bytes,
    },
    /// A part of a frame has arrived on an outbound connection. A driver reports that several times
    /// a second, so that the node can tell a slow response from a missing response.
    Receiving {
        /// The connection.
        conn: ConnId,
        /// The bytes since the last report or frame.
        bytes: usize,
    },
    /// A connection was closed.
    Closed {
        /// The connection.
        conn: ConnId,
        /// Whether the peer has closed or reset it, and not this side because of a limit, a timeout
        /// or invalid bytes.
        by_peer: bool,
    },
    /// A probe has finished.
    Probed {
        /// The id of the probe.
        probe: u64,
        /// What it has found.
        result: ProbeResult,
    },
    /// A lookup of host names has finished.
    Resolved {
        /// The id of the lookup.
        lookup: u64,
        /// The names that have an address.
        hosts: BTreeSet<String>,
    },
    /// The problems of the [monitored hosts](NodeOutput::MonitorHosts) have changed.
    LookupProblems {
        /// All host names whose lookups are slow or fail.
        problems: BTreeMap<String, LookupProblem>,
    },
    /// A disk job has finished.
    Disk(DiskDone),
    /// Shut down: transfer the leadership, respond to pending requests if possible, then return
    /// [`NodeOutput::Stopped`].
    Shutdown,
}

impl NodeInput {
    /// The connection of the input, if it has one.
    pub fn conn(&self) -> Option<ConnId> {
        match self {
            NodeInput::Accepted { conn, .. }
            | NodeInput::Connected { conn }
            | NodeInput::ConnectFailed { conn, .. }
            | NodeInput::Frame { conn, .. }
            | NodeInput::Receiving { conn, .. }
            | NodeInput::Closed { conn, .. } => Some(*conn),
            NodeInput::Probed { .. }
            | NodeInput::Resolved { .. }
            | NodeInput::LookupProblems { .. }
            | NodeInput::Disk(_)
            | NodeInput::Shutdown => None,
        }
    }
}

/// The API of a request frame, which starts with its key. `None` if the frame is too short.
pub fn api_of_request(frame: &[u8]) -> Option<ApiKey> {
    frame.first_chunk().map(|key| ApiKey::from_code(i16::from_be_bytes(*key)))
}

/// Whether elections, replication or the sessions of brokers depend on a request. A driver passes
/// such requests on first, because without them the quorum looks for another leader, and brokers
/// are fenced.
pub fn is_urgent_request(frame: &[u8]) -> bool {
    // Any client can send these keys. Real requests are this small, and a larger request would cost
    // much time.
    const MAX_URGENT_BYTES: usize = 2048;

    frame.len() <= MAX_URGENT_BYTES
        && matches!(
            api_of_request(frame),
            Some(
                ApiKey::Fetch
                    | ApiKey::Vote
                    | ApiKey::BeginQuorumEpoch
                    | ApiKey::EndQuorumEpoch
                    // A follower sends its next Fetch only after the response.
                    | ApiKey::UpdateRaftVoter
                    | ApiKey::BrokerHeartbeat
            )
        )
}

/// An output of a node: something for the driver to do.
#[derive(Debug)]
pub enum NodeOutput {
    /// Connect, then report [`NodeInput::Connected`] or [`NodeInput::ConnectFailed`].
    Connect {
        /// The id of the new connection.
        conn: ConnId,
        /// The receiver.
        to: Address,
    },
    /// Open a TCP connection and close it without sending a byte, then report
    /// [`NodeInput::Probed`].
    Probe {
        /// The id of the probe.
        probe: u64,
        /// The listener.
        to: Address,
    },
    /// Look up host names, then report [`NodeInput::Resolved`]. A name without a timely result has
    /// no address.
    Resolve {
        /// The id of the lookup.
        lookup: u64,
        /// The host names.
        hosts: BTreeSet<String>,
    },
    /// Look up these hosts at intervals, so that a later connection need not wait for a name
    /// server, and report [`NodeInput::LookupProblems`]. A driver without name servers ignores this
    /// output.
    MonitorHosts {
        /// The host names, which replace those of earlier outputs.
        hosts: BTreeSet<String>,
    },
    /// Send a frame. The driver adds the length prefix.
    Send {
        /// The receiver.
        conn: ConnId,
        /// The content without the length prefix.
        frame: Bytes,
    },
    /// The client of a connection has authenticated, so the full size limit now applies to its
    /// frames.
    Authenticated {
        /// The connection.
        conn: ConnId,
    },
    /// The peer is a voter that keeps several fetches pending. Pass its fetches on without waiting
    /// for earlier responses.
    AllowPipelining {
        /// The connection.
        conn: ConnId,
        /// How many requests may be in flight in this way.
        requests: usize,
    },
    /// Stop reading a connection for a while (KIP-219). The client learns the throttle time from
    /// the next response.
    Throttle {
        /// The connection.
        conn: ConnId,
        /// The throttle time.
        duration: Duration,
    },
    /// Close the connection once all frames are written. [`NodeInput::Closed`] follows.
    Close {
        /// The connection.
        conn: ConnId,
    },
    /// Run a computation on a thread of its own. Nothing is reported.
    Compute(quorate_engine::BackgroundJob),
    /// Execute a disk job.
    Disk(DiskJob),
    /// The node has stopped. No more outputs follow.
    Stopped {
        /// The error that stopped it, if there was one.
        fault: Option<NodeFailure>,
    },
}

/// An error that stops a node. Its text is for the operator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NodeFailure {
    /// The log of the leader and that of this node have diverged. A restart does not help.
    #[error(
        "the log of the leader at {leader} (epoch {leader_epoch}) has diverged from the log \
         of this node: {conflict}; a majority of the voters was formatted again, emptied or started \
         from old copies, or this directory is from before that; this node stops and has not \
         changed its log; if it has a directory, copy that to a safe place, because it may have the \
         only copy of acknowledged changes; to give them up and follow that leader, start this node \
         with a new directory; a worker or a router has no directory and follows that leader after \
         a restart, so restore the controllers from a backup first"
    )]
    DivergedLog {
        /// The address of the leader.
        leader: Address,
        /// Its epoch.
        leader_epoch: Epoch,
        /// The evidence.
        conflict: Divergence,
    },
    /// A peer belongs to a quorum that has replaced this controller's quorum. A restart does not
    /// help.
    #[error(
        "the quorum was recovered without this controller: the log at {peer} continues at {start}, and \
         this directory, whose log ends at {end}, is from before that; this controller stops and has not \
         changed its log; never start this directory again, because old controllers that reach only \
         each other elect a second leader; {}to join, format a new directory without voters",
        if .end > .newest_source {
            "this log is newer than the sources of the recovery, so keep the directory: within a \
             day, a second recovery can take its records (docs/recovery.md#old-controllers); "
        } else {
            ""
        }
    )]
    QuorumRecovered {
        /// The address of the peer.
        peer: Address,
        /// The start of the recovered log.
        start: OffsetAndEpoch,
        /// The end of the newest log whose records the recovery has taken.
        newest_source: OffsetAndEpoch,
        /// The end of the log of this controller.
        end: OffsetAndEpoch,
    },
    /// A file cannot be written, synced or read. Free or replace the disk, and start the node
    /// again.
    #[error("{0}")]
    Disk(String),
    /// A committed record or a snapshot cannot be applied. Start a version of the program that can
    /// apply it, or change the setting that the text names.
    #[error("{0}")]
    CannotApply(String),
    /// The configuration of the node does not fit its cluster or its directory. The text says what
    /// to correct.
    #[error("{0}")]
    InvalidConfig(String),
    /// Any other error.
    #[error("{0}")]
    Other(String),
}

/// The current time on both clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// The monotonic clock, for timeouts and durations.
    pub mono: MonoTime,
    /// The wall clock, for timestamps.
    pub wall: WallTime,
}

/// A node without I/O.
///
/// A driver calls it in rounds: any number of [`handle`](Node::handle), one [`drive`](Node::drive),
/// then [`poll_event`](Node::poll_event) and [`poll`](Node::poll), each until it returns `None`.
/// The next round is due when there is an input or at the [`deadline`](Node::deadline).
pub trait Node {
    /// What the node reports to its user, beyond the events of all nodes.
    type Event: From<NodeEvent>;
    /// Its metrics.
    type Metrics;

    /// Accepts an input. Read `now` after you have taken the input: sessions start at that time,
    /// and leases rely on that time being later than the sending of the request.
    fn handle(&mut self, now: Now, input: NodeInput);

    /// Processes all inputs and expired timers. Read `now` after the last input.
    fn drive(&mut self, now: Now);

    /// The next event. Events of a round come before its outputs: when a response is sent, the
    /// change that it reports is known.
    fn poll_event(&mut self) -> Option<Self::Event> {
        None
    }

    /// The next output.
    fn poll(&mut self) -> Option<NodeOutput>;

    /// When to call [`drive`](Node::drive) without an input.
    fn deadline(&self) -> Option<MonoTime>;

    /// The slowest request or task that [`drive`](Node::drive) has handled since the last call,
    /// with its time, if the node measures them. The driver names it if the round was slow.
    fn take_slowest_operation(&mut self) -> Option<(String, Duration)> {
        None
    }

    /// Names the request in the last frame that the node has handled, with its sender, if the node
    /// knows more than the frame's header says. The driver asks if that frame has taken long.
    fn describe_last_request(&self) -> Option<String> {
        None
    }

    /// The current metrics, if the node has any. The metrics of the event loop come from the
    /// driver.
    fn metrics(&self, now: Now, event_loop: EventLoopMetrics) -> Option<Self::Metrics> {
        let _ = (now, event_loop);
        None
    }
}

/// A node that also takes messages from other threads and tasks of its process.
pub trait MessageHandler: Node {
    /// The type of the messages.
    type Message;

    /// Accepts a message, as [`handle`](Node::handle) accepts an input. A [`drive`](Node::drive)
    /// follows.
    fn handle_message(&mut self, now: Now, message: Self::Message);
}
