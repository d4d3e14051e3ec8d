//! Messages from other threads and tasks to a running node.

use std::any::Any;
use std::marker::PhantomData;
use std::sync::Arc;
use std::task::{Wake, Waker};

use crossbeam_channel::Receiver;
use quorate_node::io::{MessageHandler, Now};

use crate::inbox::{EventLoopMessage, Inbox};

/// A channel to a node that
/// [`NodeHandle::start_with_messages`](crate::NodeHandle::start_with_messages) is going to start.
/// The channel is unbounded: a sender that can produce many messages must wait for their results.
pub fn message_channel<T>() -> (MessageSender<T>, MessageReceiver<T>) {
    let (inbox, messages) = Inbox::new();
    let sender = MessageSender { inbox: inbox.clone(), message: PhantomData };
    (sender, MessageReceiver { inbox, messages, message: PhantomData })
}

/// Sends messages to a node's [`MessageHandler::handle_message`], in order. Sending never blocks.
pub struct MessageSender<T> {
    inbox: Inbox,
    message: PhantomData<fn(T)>,
}

impl<T: Send + 'static> MessageSender<T> {
    /// Sends a message. The message is dropped if the node has stopped, or stops before handling
    /// the message.
    pub fn send(&self, message: T) {
        self.inbox.send_message(EventLoopMessage::Message(Box::new(message)));
    }

    /// A waker that makes the node run a round without a message, for state that it shares with
    /// other threads.
    pub fn waker(&self) -> Waker {
        Waker::from(Arc::new(self.inbox.clone()))
    }
}

impl<T> Clone for MessageSender<T> {
    fn clone(&self) -> MessageSender<T> {
        MessageSender { inbox: self.inbox.clone(), message: PhantomData }
    }
}

impl Wake for Inbox {
    fn wake(self: Arc<Self>) {
        self.send_message(EventLoopMessage::Wake);
    }
}

/// The node's end of a [`message_channel`].
pub struct MessageReceiver<T> {
    pub(crate) inbox: Inbox,
    pub(crate) messages: Receiver<EventLoopMessage>,
    message: PhantomData<fn() -> T>,
}

/// Passes a message to a node.
pub(crate) type DeliverMessage<N> = fn(&mut N, Now, Box<dyn Any + Send>);

/// The [`DeliverMessage`] of a node that takes messages. The types of the channel ensure that the
/// message fits.
pub(crate) fn deliver_message<N>(node: &mut N, now: Now, message: Box<dyn Any + Send>)
where
    N: MessageHandler<Message: 'static>,
{
    if let Ok(message) = message.downcast() {
        node.handle_message(now, *message);
    }
}
