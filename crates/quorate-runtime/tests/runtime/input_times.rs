//! The time that the event loop gives to a node is never earlier than the input, also if the loop
//! was paused.
//!
//! A controller starts a session at that time. If it were earlier than the sending of the
//! heartbeat, the worker's lease could outlast the session.

#![allow(clippy::disallowed_methods)] // It pauses a real event loop.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::sleep;
use std::time::Duration;

use quorate_node::disk::DiskWorker;
use quorate_node::events::NodeEvent;
use quorate_node::io::{MessageHandler, Node, NodeInput, NodeOutput, Now};
use quorate_node::metrics::NodeMetrics;
use quorate_runtime::{
    Clock, Limits, ListenerSocket, MessageSender, NodeHandle, RuntimeConfig, message_channel,
};
use quorate_storage::vfs::MemVfs;
use quorate_storage::{LogConfig, MetadataLog};
use quorate_types::MonoTime;

const PATIENCE: Duration = Duration::from_secs(60);

enum Message {
    /// Stops the event loop in the middle of a round, until the sender of this channel is dropped.
    Pause(Receiver<()>),
    Plain,
}

/// Reports the time that it gets with each message and frame.
struct Recorder {
    times: Sender<MonoTime>,
    responses: Vec<NodeOutput>,
}

impl Node for Recorder {
    type Event = NodeEvent;
    type Metrics = NodeMetrics;

    fn handle(&mut self, now: Now, input: NodeInput) {
        if let NodeInput::Frame { conn, frame } = input {
            self.times.send(now.mono).unwrap();
            self.responses.push(NodeOutput::Send { conn, frame });
        }
    }

    fn drive(&mut self, _: Now) {}

    fn poll(&mut self) -> Option<NodeOutput> {
        self.responses.pop()
    }

    fn deadline(&self) -> Option<MonoTime> {
        None
    }
}

impl MessageHandler for Recorder {
    type Message = Message;

    fn handle_message(&mut self, now: Now, message: Message) {
        self.times.send(now.mono).unwrap();
        if let Message::Pause(end) = message {
            let _ = end.recv_timeout(PATIENCE);
        }
    }
}

fn send_frame(socket: &mut TcpStream) {
    socket.write_all(b"\0\0\0\x09heartbeat").unwrap();
}

/// Lets `send` send one input while the event loop is paused, and checks the time that the node
/// gets with it.
fn check_input_during_pause(send: impl FnOnce(&MessageSender<Message>, &mut TcpStream)) {
    let tokio = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let tokio = tokio.unwrap();
    let clock = Clock::new();
    let runtime = RuntimeConfig { tokio: tokio.handle(), clock, limits: Limits::default() };
    let (log, _) =
        MetadataLog::open(Arc::new(MemVfs::new()), Path::new("/"), LogConfig::default()).unwrap();

    let (time_sender, times) = channel();
    let (messages, receiver) = message_channel();
    let node = NodeHandle::start_with_messages(
        "recorder",
        Recorder { times: time_sender, responses: Vec::new() },
        DiskWorker::new(log),
        ListenerSocket::plaintext("TEST", TcpListener::bind("127.0.0.1:0").unwrap()),
        &runtime,
        Box::new(drop),
        receiver,
    );
    let node = node.unwrap();
    let mut socket = TcpStream::connect(node.address()).unwrap();

    // The opening of the connection is an input too, which must not come between the pause and the
    // frame.
    send_frame(&mut socket);
    socket.read_exact(&mut [0; 13]).unwrap();
    times.recv_timeout(PATIENCE).unwrap();

    let (pause, end) = channel();
    messages.send(Message::Pause(end));
    times.recv_timeout(PATIENCE).unwrap();

    sleep(Duration::from_millis(10));
    let sent_at = clock.mono();
    send(&messages, &mut socket);

    // The input has time to reach the inbox, so that the paused round takes it.
    sleep(Duration::from_millis(300));
    drop(pause);

    let received_at = times.recv_timeout(PATIENCE).unwrap();
    assert!(received_at >= sent_at, "sent at {sent_at}, but received at {received_at}");
}

#[test]
fn a_frame_that_arrives_during_a_pause_is_not_dated_before_it_was_sent() {
    check_input_during_pause(|_, socket| send_frame(socket));
}

#[test]
fn a_message_that_arrives_during_a_pause_is_not_dated_before_it_was_sent() {
    check_input_during_pause(|messages, _| messages.send(Message::Plain));
}
