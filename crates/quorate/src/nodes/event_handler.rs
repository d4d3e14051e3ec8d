//! Passes the events of a node to the user's handler, and logs those of a broker.

use std::fmt;

use quorate_kafka_node::events::KafkaEvent;
use quorate_node::events::NodeEvent;

use crate::loggers::{AUTHORIZER, EVENTS};

/// Called on the node's event loop with each event; it must not block.
pub(super) type OnEvent = quorate_runtime::OnEvent<KafkaEvent>;

type EventFunction = Box<dyn FnMut(&KafkaEvent) + Send>;

/// The user's function for the events of a node, if there is one.
#[derive(Default)]
pub(crate) struct EventHandler(Option<EventFunction>);

impl EventHandler {
    pub(super) fn new(handler: impl FnMut(&KafkaEvent) + Send + 'static) -> EventHandler {
        EventHandler(Some(Box::new(handler)))
    }

    /// A function that calls this handler, and then `next`.
    pub(super) fn before(self, mut next: OnEvent) -> OnEvent {
        let Some(mut handler) = self.0 else {
            return next;
        };
        Box::new(move |event| {
            handler(&event);
            next(event);
        })
    }
}

impl fmt::Debug for EventHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventHandler").field("is_set", &self.0.is_some()).finish()
    }
}

/// Logs the events of a broker with `tracing`; its denials in the format of controllers, under
/// Kafka's name for their logger.
pub(super) fn log_broker_events(name: String) -> OnEvent {
    Box::new(move |event| match event {
        KafkaEvent::Audit(denial) => {
            for entry in denial.entries() {
                tracing::info!(target: AUTHORIZER, "{name}: audit: {entry}");
            }
        }
        KafkaEvent::AuditSuppressed(lines) => {
            tracing::info!(target: AUTHORIZER, "{name}: audit: {lines}");
        }

        KafkaEvent::Published(_) => {}
        // These can be as frequent as the requests of clients.
        KafkaEvent::Node(NodeEvent::Connection { .. })
        | KafkaEvent::TopicCreated { .. }
        | KafkaEvent::TopicDeleted { .. }
        | KafkaEvent::LeaderChanged { .. } => {
            tracing::debug!(target: EVENTS, "{name}: {event}")
        }
        KafkaEvent::Node(event) => event.log(format_args!("{name}: {event}")),
        _ => tracing::info!(target: EVENTS, "{name}: {event}"),
    })
}
