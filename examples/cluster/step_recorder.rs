//! A `tracing` layer that collects the steps which the nodes log for each request.

use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id};
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::LookupSpan;

/// An event of the target `quorate.requests`.
#[derive(Debug, Clone, Default)]
pub struct Step {
    /// The node that has logged the step, such as `controller-1`.
    pub node: String,
    /// What has happened, such as `appended`.
    pub name: String,
    /// The details.
    pub message: String,
    /// The id of the command on the active controller, if the step belongs to a command.
    pub command: Option<u64>,
    /// The offset after the records, if the step is about records.
    pub end: Option<i64>,
}

/// Collects the steps of all nodes of this process. Clones share the steps.
#[derive(Clone, Default)]
pub struct StepRecorder(Arc<Mutex<Vec<(Instant, Step)>>>);

impl StepRecorder {
    /// Whether `node` has logged a step with this message since the last [`take`](Self::take).
    pub fn contains(&self, node: &str, message: &str) -> bool {
        self.0.lock().iter().any(|(_, step)| step.node == node && step.message == message)
    }

    /// Removes the steps so far, and returns them in the order of their times.
    pub fn take(&self) -> Vec<(Instant, Step)> {
        std::mem::take(&mut self.0.lock())
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for StepRecorder {
    /// Each node runs inside a span with its name. The node's steps inherit that field.
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let mut inherited = Step::default();
        attributes.record(&mut inherited);
        if let Some(span) = context.span(id) {
            span.extensions_mut().insert(inherited);
        }
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let span = context.event_span(event);
        if let Some(mut step) = span.and_then(|span| span.extensions().get::<Step>().cloned()) {
            event.record(&mut step);
            self.0.lock().push((Instant::now(), step));
        }
    }
}

impl Visit for Step {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let text = format!("{value:?}");
        match field.name() {
            "name" => self.node = text,
            "step" => self.name = text,
            "message" => self.message = text,
            "command" => self.command = text.parse().ok(),
            "end" => self.end = text.parse().ok(),
            _ => {}
        }
    }
}
