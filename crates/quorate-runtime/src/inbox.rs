//! The queue of messages to a node's event loop.

use std::any::Any;

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender};
use quorate_node::events::NodeEvent;
use quorate_node::io::{ConnId, NodeInput};

use crate::connection::FrameSender;

pub(crate) enum EventLoopMessage {
    Input(NodeInput),
    /// Frames that were received together. One by one, the first would begin a round and a sync of
    /// the log without the others.
    Frames {
        conn: ConnId,
        frames: Vec<Bytes>,
    },
    /// A connection was opened.
    Opened {
        conn: ConnId,
        sender: FrameSender,
        /// The input that reports it to the node.
        input: NodeInput,
    },
    /// An event for the operator that does not concern the node.
    Event(NodeEvent),
    /// A [`MetricsReader`](crate::MetricsReader) has queued a request for the node's metrics.
    MetricsRequested,
    /// A message from a [`MessageSender`](crate::MessageSender).
    Message(Box<dyn Any + Send>),
    /// Run a round.
    Wake,
    /// Stop as in a crash: write nothing more, and do not notify other nodes.
    Crash,
}

/// The sending half of an event loop's queue of messages; clones share it.
#[derive(Clone)]
pub(crate) struct Inbox(Sender<EventLoopMessage>);

impl Inbox {
    pub(crate) fn new() -> (Inbox, Receiver<EventLoopMessage>) {
        let (sender, receiver) = crossbeam_channel::unbounded();
        (Inbox(sender), receiver)
    }

    /// Sends a message; it is dropped if the node has stopped.
    pub(crate) fn send_message(&self, message: EventLoopMessage) {
        let _ = self.0.send(message);
    }

    pub(crate) fn send_input(&self, input: NodeInput) {
        self.send_message(EventLoopMessage::Input(input));
    }
}
