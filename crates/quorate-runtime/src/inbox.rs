//! The queue of messages to a node's event loop.

use std::sync::mpsc;

use quorate_node::events::NodeEvent;
use quorate_node::io::{ConnId, Input};

use crate::connection::FrameSender;

pub(crate) enum EventLoopMessage {
    Input(Input),
    /// A connection was opened.
    Opened {
        conn: ConnId,
        sender: FrameSender,
        /// The input that reports it to the node.
        input: Input,
    },
    /// An event for the operator that does not concern the node.
    Event(NodeEvent),
    /// A [`MetricsReader`](crate::MetricsReader) has queued a request for the node's metrics.
    MetricsRequested,
    /// Stop as in a crash: write nothing more, and do not notify other nodes.
    Crash,
}

/// The sending half of an event loop's queue of messages; clones share it.
#[derive(Clone)]
pub(crate) struct Inbox(mpsc::Sender<EventLoopMessage>);

impl Inbox {
    pub(crate) fn new() -> (Inbox, mpsc::Receiver<EventLoopMessage>) {
        let (sender, receiver) = mpsc::channel();
        (Inbox(sender), receiver)
    }

    /// Sends a message; it is dropped if the node has stopped.
    pub(crate) fn send_message(&self, message: EventLoopMessage) {
        let _ = self.0.send(message);
    }

    pub(crate) fn send_input(&self, input: Input) {
        self.send_message(EventLoopMessage::Input(input));
    }
}
