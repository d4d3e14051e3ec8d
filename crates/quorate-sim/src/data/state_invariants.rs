//! Compares the states that replicas build from their entries.

use std::collections::BTreeMap;

use quorate_broker::replicas::LogPosition;
use quorate_metadata::PartitionId;
use quorate_types::{LeaderEpoch, NodeId, Offset};

use super::invariants::violation;
use crate::violation::CheckResult;

const EQUAL_STATES: &str = "replicas that have applied the same entries have the same state";
const ALL_APPLIED: &str = "a state has applied exactly the committed entries of its log";

#[derive(Default)]
pub(super) struct StateInvariants {
    /// The first state that was seen at each position, and its broker.
    states: BTreeMap<(PartitionId, Offset, Option<LeaderEpoch>), (NodeId, String)>,
}

impl StateInvariants {
    pub(super) fn has_seen_states(&self) -> bool {
        !self.states.is_empty()
    }

    pub(super) fn check(
        &mut self,
        (broker, id): (NodeId, PartitionId),
        high_watermark: Offset,
        applied: LogPosition,
        state: String,
    ) -> CheckResult {
        if applied.offset != high_watermark {
            let detail =
                format!("{broker} is at {applied}, and has committed up to {high_watermark}");
            return Err(violation(ALL_APPLIED, id, detail));
        }

        let key = (id, applied.offset, applied.last_epoch);
        let (first, expected) = self.states.entry(key).or_insert_with(|| (broker, state.clone()));
        if state != *expected {
            let detail = format!("at {applied}, {first} had {expected}, and {broker} has {state}");
            return Err(violation(EQUAL_STATES, id, detail));
        }
        Ok(())
    }
}
