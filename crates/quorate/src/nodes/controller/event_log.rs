//! Logs the events of a node. A separate thread formats the lines, since the node must not wait for
//! that. The rate of events that clients can cause is limited.

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError};
use parking_lot::Mutex;
use quorate_controller::BalancerEvent;
use quorate_kafka_node::events::KafkaEvent;
use quorate_node::log_rate_limit::{EventKind, EventRateLimiter, RATE_LIMIT_INTERVAL};
use quorate_runtime::Clock;
use quorate_types::NodeId;
use tracing::{Level, debug, enabled, error_span, info, warn};

use super::audit_log::AuditLog;
use crate::loggers::{AUDIT, BROKERS, CONNECTIONS, EVENTS, METADATA, TOPICS};
use crate::nodes::event_handler::OnEvent;

/// If more topics than this are created or deleted at once, they are logged in one line.
const MAX_TOPIC_LINES: usize = 4;

/// How often the numbers of suppressed events are logged.
const SUPPRESSED_EVENTS_INTERVAL: Duration = Duration::from_secs(1);

/// A thread that has logged events pauses for this time. Meanwhile the event loop need not wake it.
/// After a longer pause it would have so many lines that it takes the processor from a request.
pub(super) const COLLECT_TIME: Duration = Duration::from_millis(1);

/// Returns a function that logs events, and the thread that writes them. The thread ends when the
/// function is dropped and all events are written.
pub(super) fn start_event_log(node: NodeId, clock: Clock) -> io::Result<(OnEvent, JoinHandle<()>)> {
    let (sender, events) = crossbeam_channel::unbounded::<Vec<KafkaEvent>>();
    let limiter = Arc::new(Mutex::new(EventRateLimiter::new(event_kind)));
    let writer_limiter = limiter.clone();
    // It tells the controllers of a process apart. With this level it is enabled whenever a line
    // is.
    let span = error_span!("controller", id = node.0);
    let (audit_log, audit_writer) = AuditLog::start(span.clone(), clock)?;

    let writer = thread::Builder::new().name("events".into()).spawn(move || {
        let _entered = span.enter();
        loop {
            match events.recv_timeout(SUPPRESSED_EVENTS_INTERVAL) {
                Ok(first) => log_queued_events(first, &events),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            let mut limiter = writer_limiter.lock();
            let suppressed = limiter.take_suppressed_events(clock.mono());
            drop(limiter);
            for (last, count) in &suppressed {
                log_suppressed_events(last, *count);
            }
        }
        // A panic was logged already.
        let _ = audit_writer.join();
    })?;

    let mut together = Vec::new();
    let on_event = move |event: KafkaEvent| {
        if let KafkaEvent::Audit(event) = event {
            return audit_log.push_event(event);
        }

        let mut limiter = limiter.lock();
        let Some(event) = limiter.pass_or_suppress(clock.mono(), event) else {
            return;
        };
        drop(limiter);

        // Events of topics are logged together with the next other event, which is at the latest
        // that of their publication.
        let is_last = !is_topic_event(&event);
        if is_event_logged(&event) {
            together.push(event);
        }
        if is_last && !together.is_empty() {
            // The thread does not end before this is dropped.
            let _ = sender.send(std::mem::take(&mut together));
        }
    };
    Ok((Box::new(on_event), writer))
}

#[allow(clippy::disallowed_methods)] // It pauses to collect events.
fn log_queued_events(first: Vec<KafkaEvent>, queue: &Receiver<Vec<KafkaEvent>>) {
    // The number is fixed, so that suppressed events are also reported during a flood.
    for events in [first].into_iter().chain(queue.try_iter().take(queue.len())) {
        log_event_batch(events);
    }
    thread::sleep(COLLECT_TIME);
}

fn is_topic_event(event: &KafkaEvent) -> bool {
    matches!(event, KafkaEvent::TopicCreated { .. } | KafkaEvent::TopicDeleted { .. })
}

/// Whether the level of a frequent event is enabled.
fn is_event_logged(event: &KafkaEvent) -> bool {
    match event {
        KafkaEvent::Published { .. } => enabled!(target: METADATA, Level::DEBUG),
        KafkaEvent::LeaderChanged { .. } => enabled!(target: TOPICS, Level::DEBUG),
        _ => true,
    }
}

/// Logs how many events of a kind were suppressed.
fn log_suppressed_events(last: &KafkaEvent, count: u32) {
    info!(
        target: CONNECTIONS, event = "events_suppressed",
        count = count,
        "{count} more events of this kind within {} s, the last one: {last}",
        RATE_LIMIT_INTERVAL.as_secs()
    );
}

/// The kind of an event that any client can cause.
fn event_kind(event: &KafkaEvent) -> Option<EventKind> {
    match event {
        KafkaEvent::LoginFailed { .. } => Some(EventKind::LoginFailed),
        KafkaEvent::Node(event) => EventKind::of_node_event(event),
        _ => None,
    }
}

/// Logs events that were published together. If there are many topics, they are logged in one line.
fn log_event_batch(events: Vec<KafkaEvent>) {
    let (topic_events, others): (Vec<_>, Vec<_>) =
        events.iter().partition(|event| is_topic_event(event));
    if topic_events.len() <= MAX_TOPIC_LINES {
        return events.iter().for_each(log_event);
    }
    log_topics(&topic_events);
    others.into_iter().for_each(log_event);
}

/// Logs all created topics in one line, and all deleted ones in another.
fn log_topics(events: &[&KafkaEvent]) {
    let mut created = Vec::new();
    let mut deleted = Vec::new();
    let mut partitions = 0;
    for event in events {
        match event {
            KafkaEvent::TopicCreated { topic, partitions: count, .. } => {
                created.push(topic.as_str());
                partitions += count;
            }
            KafkaEvent::TopicDeleted { topic } => deleted.push(topic.as_str()),
            _ => {}
        }
    }

    if !created.is_empty() {
        info!(
            target: TOPICS, event = "topics_created",
            topics = created.len(),
            partitions = partitions,
            "{} created, {partitions} partitions",
            summarize_topics(&created)
        );
    }
    if !deleted.is_empty() {
        info!(
            target: TOPICS, event = "topics_deleted",
            topics = deleted.len(),
            "{} deleted",
            summarize_topics(&deleted)
        );
    }
}

/// The first names, and the number of further ones.
fn summarize_topics(names: &[&str]) -> String {
    let (shown, rest) = names.split_at(names.len().min(MAX_TOPIC_LINES));
    let shown = shown.join(", ");
    match rest.len() {
        0 => format!("topics {shown}"),
        more => format!("topics {shown} and {more} more"),
    }
}

fn log_event(event: &KafkaEvent) {
    let wire = NodeId::to_wire;
    match event {
        KafkaEvent::Node(event) => event.log(event),
        KafkaEvent::BrokerRegistered { broker, epoch, .. } => info!(
            target: BROKERS, event = "broker_registered",
            broker = broker.0,
            epoch = epoch.0,
            "{event}"
        ),
        KafkaEvent::BrokerUnfenced { broker, .. } => {
            info!(target: BROKERS, event = "broker_unfenced", broker = broker.0, "{event}");
        }
        KafkaEvent::BrokerFenced { broker, shutting_down: true, .. } => {
            info!(target: BROKERS, event = "broker_shut_down", broker = broker.0, "{event}")
        }
        KafkaEvent::BrokerFenced { broker, reason, .. } => warn!(
            target: BROKERS, event = "broker_fenced",
            broker = broker.0,
            reason = reason.map(|reason| reason.name()),
            "{event}"
        ),
        KafkaEvent::WorkerEjected { worker, cause } => {
            warn!(target: BROKERS, event = "worker_ejected", broker = worker.0, cause = cause.name(), "{event}");
        }
        KafkaEvent::ShardQuarantined { topic, shard } => {
            warn!(target: BROKERS, event = "shard_quarantined", topic = topic.as_str(), shard, "{event}");
        }
        KafkaEvent::WorkerReadmitted { worker } => {
            info!(target: BROKERS, event = "worker_readmitted", broker = worker.0, "{event}");
        }
        KafkaEvent::BrokerRemoved { broker, .. } => {
            info!(target: BROKERS, event = "broker_removed", broker = broker.0, "{event}");
        }

        KafkaEvent::TopicCreated { topic, id, partitions } => info!(
            target: TOPICS, event = "topic_created",
            topic = topic.as_str(),
            id = id.to_string().as_str(),
            partitions = partitions,
            "{event}"
        ),
        KafkaEvent::TopicDeleted { topic } => {
            info!(target: TOPICS, event = "topic_deleted", topic = topic.as_str(), "{event}");
        }
        KafkaEvent::LeaderChanged { topic, partition, from, to, epoch } => debug!(
            target: TOPICS, event = "leader_changed",
            topic = topic.as_str(),
            partition = partition,
            from = wire(*from),
            to = wire(*to),
            epoch = epoch.0,
            "{event}"
        ),
        KafkaEvent::LeadersChanged { partitions } => {
            info!(target: EVENTS, event = "leaders_changed", partitions = partitions, "{event}");
        }

        KafkaEvent::Balancer(BalancerEvent::MovesStarted { count, .. }) => {
            info!(target: AUDIT, event = "balancer_moves", moves = count, "{event}");
        }
        KafkaEvent::Balancer(BalancerEvent::PlanFailed { .. }) => {
            warn!(target: EVENTS, event = "balancer_failed", "{event}");
        }
        KafkaEvent::Balancer(BalancerEvent::CopiesStalled { .. }) => {
            warn!(target: BROKERS, event = "copies_stalled", "{event}");
        }
        KafkaEvent::Balancer(BalancerEvent::CopiesTakenBack { .. }) => {
            warn!(target: BROKERS, event = "copies_taken_back", "{event}");
        }
        KafkaEvent::Balancer(BalancerEvent::BrokersDead { .. }) => {
            warn!(target: BROKERS, event = "brokers_dead", "{event}");
        }
        KafkaEvent::Balancer(BalancerEvent::BrokersEmptied { .. }) => {
            info!(target: BROKERS, event = "brokers_emptied", "{event}");
        }
        KafkaEvent::Balancer(_) => info!(target: EVENTS, event = "balancer_blocked", "{event}"),

        KafkaEvent::LoginFailed { listener, from, .. } => info!(
            target: CONNECTIONS, event = "login_failed",
            listener = listener.as_str(),
            from = from.as_str(),
            "{event}"
        ),

        KafkaEvent::Published(new) => {
            debug!(target: METADATA, event = "published", end = new.end.0, "{event}")
        }
        other => info!(target: METADATA, "{other}"),
    }
}

#[cfg(test)]
mod tests {
    use super::summarize_topics;

    #[test]
    fn a_summary_contains_the_first_names_and_a_number() {
        assert_eq!(summarize_topics(&["a", "b"]), "topics a, b");
        assert_eq!(
            summarize_topics(&["a", "b", "c", "d", "e", "f"]),
            "topics a, b, c, d and 2 more"
        );
    }
}
