//! Prints changes of the cluster as text or JSON.

use std::time::{Duration, Instant};

use quorate_types::NodeId;
use serde_json::{Value, json};

use crate::cluster_state::Change;
use crate::output::Output;

/// The prefix of topics that are created in large numbers. As text, their creation is not printed.
pub const BULK_TOPIC_PREFIX: &str = "one-of-many-";

/// More leader changes than this at once are summarized.
const MAX_LEADER_CHANGES: usize = 4;

/// Prints events with the time since the start.
#[derive(Debug, Clone, Copy)]
pub struct EventPrinter {
    /// The output.
    pub output: Output,
    /// When the program was started.
    pub started_at: Instant,
}

impl EventPrinter {
    /// Prints an event.
    pub fn print_event(&self, name: &str, fields: Value, text: &str) {
        self.output.print_event(self.started_at.elapsed(), name, fields, text);
    }

    /// Prints changes of the cluster.
    pub fn print_changes(&self, changes: &[Change]) {
        let leaders =
            changes.iter().filter(|change| matches!(change, Change::Leader { .. })).count();
        for change in changes {
            self.print_change(change, leaders > MAX_LEADER_CHANGES);
        }

        if leaders > MAX_LEADER_CHANGES && !self.output.is_json() {
            self.print_event("", Value::Null, &format!("{leaders} partitions have another leader"));
        }
    }

    fn print_change(&self, change: &Change, is_summarized: bool) {
        match change {
            Change::Active { id, epoch, took } => self.print_event(
                "controller_active",
                json!({ "id": id.0, "epoch": epoch.0, "took_ms": millis(*took) }),
                &format!("controller {id} is active in epoch {epoch}, after {} ms", millis(*took)),
            ),

            Change::Registered { broker } => {
                if !self.output.is_json() {
                    self.print_event("", Value::Null, &format!("broker {broker} registered"));
                }
            }
            Change::Unfenced { broker } => self.print_event(
                "broker_unfenced",
                json!({ "id": broker.0 }),
                &format!("broker {broker} is unfenced"),
            ),
            Change::Fenced { broker, took } => {
                let text = match took {
                    Some(took) => {
                        format!("broker {broker} is fenced, {} ms after its crash", millis(*took))
                    }
                    None => format!("broker {broker} is fenced"),
                };
                self.print_event(
                    "broker_fenced",
                    json!({ "id": broker.0, "took_ms": took.map(millis) }),
                    &text,
                );
            }
            Change::ShutDown { broker } => self.print_event(
                "broker_shut_down",
                json!({ "id": broker.0 }),
                &format!("broker {broker} was shut down"),
            ),

            Change::Created { topic, .. }
                if topic.starts_with(BULK_TOPIC_PREFIX) && !self.output.is_json() => {}
            Change::Created { topic, partitions } => self.print_event(
                "topic_created",
                json!({ "topic": topic, "partitions": partitions }),
                &format!("topic {topic} created, {}", pluralize(*partitions, "partition")),
            ),
            Change::Deleted { topic } => self.print_event(
                "topic_deleted",
                json!({ "topic": topic }),
                &format!("topic {topic} deleted"),
            ),
            Change::Leader { topic, partition, from, to } => {
                if self.output.is_json() || !is_summarized {
                    self.print_event(
                        "leader_changed",
                        json!({
                            "topic": topic,
                            "partition": partition,
                            "from": from.map(|id| id.0),
                            "to": to.map(|id| id.0),
                        }),
                        &format!(
                            "{topic}-{partition}: leader {} → {}",
                            format_node_id(*from),
                            format_node_id(*to)
                        ),
                    );
                }
            }

            Change::Warning { node, text } => self.print_event(
                "warning",
                json!({ "id": node.0, "text": text }),
                &format!("node {node} warns: {text}"),
            ),
        }
    }
}

/// The duration in milliseconds.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// A number with a noun in singular or plural.
pub fn pluralize(count: usize, thing: &str) -> String {
    if count == 1 { format!("1 {thing}") } else { format!("{count} {thing}s") }
}

fn format_node_id(id: Option<NodeId>) -> String {
    id.map_or_else(|| "none".to_owned(), |id| id.to_string())
}
