//! What operators learn about the balancer.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use quorate_metadata::MetadataImage;
use quorate_placement::balancer::Move;

/// The maximum number of moves that an event lists. Further moves are only counted.
const MAX_EXAMPLES: usize = 8;

/// The state of the balancer on the active controller. The counters start at zero when the
/// controller becomes active.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BalancerStatus {
    /// The number of shards that the balancer is moving.
    pub moves_in_flight: usize,
    /// The number of started moves, by the [name of their
    /// reason](quorate_placement::balancer::MoveReason::name).
    pub started_moves: BTreeMap<&'static str, u64>,
    /// The started moves whose shard has not reached its target, or has not stayed there.
    pub failed_move_count: u64,
    /// The planned moves that were invalid, or had become invalid before they could start.
    pub dropped_move_count: u64,
    /// The plans that have ended.
    pub plan_count: u64,
    /// The plans that have failed, for example with a panic or a timeout.
    pub failed_plan_count: u64,
    /// How long the last plan has taken, in steps of about 10 ms.
    pub last_plan_time: Duration,
    /// What was wrong with the last plan. The message can contain text from a user's balancer.
    pub failure: Option<String>,
    /// Explanations of what the last plan has left undone, and why. They can contain topic names.
    pub obstacles: Vec<String>,
}

/// What the balancer has done, or cannot do.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum BalancerEvent {
    /// The balancer has started the moves of a plan.
    MovesStarted {
        /// The number of started moves.
        count: usize,
        /// The first few moves, each with the name of its topic.
        examples: Vec<(String, Move)>,
    },
    /// The balancer reports more obstacles than before.
    Blocked {
        /// Explanations of what the balancer leaves undone, and why.
        obstacles: Vec<String>,
    },
    /// A plan has failed, and the previous plan did not fail for the same reason.
    PlanFailed {
        /// The reason.
        reason: String,
    },
}

impl BalancerEvent {
    pub(super) fn for_moves(image: &MetadataImage, moves: &[Move]) -> Option<BalancerEvent> {
        let named = |planned: &Move| {
            Some((image.topics().by_id(planned.topic)?.name().to_string(), *planned))
        };
        let examples = moves.iter().filter_map(named).take(MAX_EXAMPLES).collect();
        (!moves.is_empty()).then_some(BalancerEvent::MovesStarted { count: moves.len(), examples })
    }
}

impl fmt::Display for BalancerEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BalancerEvent::MovesStarted { count, examples } => {
                write!(f, "the balancer has started {count} move(s)")?;
                for (at, (topic, Move { partition, from, to, reason, .. })) in
                    examples.iter().enumerate()
                {
                    let separator = if at == 0 { ':' } else { ',' };
                    write!(
                        f,
                        "{separator} {topic}-{partition} from {from} to {to} ({})",
                        reason.name()
                    )?;
                }
                if *count > examples.len() {
                    write!(f, " and {} more", count - examples.len())?;
                }
                Ok(())
            }
            BalancerEvent::Blocked { obstacles } => {
                write!(f, "the balancer leaves something undone: {}", obstacles.join(" "))
            }
            BalancerEvent::PlanFailed { reason } => write!(f, "the balancer has failed: {reason}"),
        }
    }
}
