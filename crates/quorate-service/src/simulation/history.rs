//! The history of a failed run, in which the failing step is marked.

use quorate_types::MonoTime;

use super::world::World;
use crate::state_machine::StateMachine;

/// The beginning of the line of the failing step.
pub(super) const FAILING_STEP_MARK: &str = "-->";

/// The step of a run at which a property did not hold.
#[derive(Debug)]
pub(super) struct FailedStep {
    pub(super) at: MonoTime,
    /// What happened in the step.
    pub(super) description: String,
    /// The property that did not hold.
    pub(super) violation: String,
}

impl<S: StateMachine> World<'_, S> {
    /// A failure at the current time, which belongs to no request or tick.
    pub(super) fn failure_at_end(&self, violation: String) -> FailedStep {
        FailedStep { at: self.simulation.now, description: "the run ends".to_owned(), violation }
    }

    /// The events of the run in their order. Most ticks do nothing, so only those with records are
    /// shown.
    pub(super) fn into_history(self, failed: &FailedStep) -> Vec<String> {
        let calls = self.simulation.cluster.handler_calls();
        let mut lines = Vec::new();
        for call in calls.iter().filter(|call| call.request_id.is_none() && call.has_records()) {
            let text =
                format!("a tick pushes records at the offsets {}..{}", call.offset, call.end);
            lines.push((call.at, "", text));
        }
        for (at, text) in self.simulation.cluster.into_history() {
            lines.push((at, "", text));
        }
        let FailedStep { at, description, violation } = failed;
        lines.push((*at, FAILING_STEP_MARK, format!("{description}: {violation}")));

        lines.sort_by_key(|(at, ..)| *at);
        let format_line = |(at, mark, text): (MonoTime, &str, String)| {
            let seconds = at.0 / 1_000_000;
            let micros = at.0 % 1_000_000;
            format!("{mark:3}{seconds:4}.{micros:06}  {text}")
        };
        lines.into_iter().map(format_line).collect()
    }
}
