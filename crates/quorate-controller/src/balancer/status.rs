//! What operators learn about the balancer.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use quorate_metadata::MetadataImage;
use quorate_placement::balancer::Move;

/// The moves of a plan that an event names. The others are counted.
const MAX_EXAMPLES: usize = 8;

/// The state of the balancer on the active controller. The counts begin with its leadership.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BalancerStatus {
    /// The shards that it is moving.
    pub moves_in_flight: usize,
    /// The moves that it has started, by the
    /// [name of their reason](quorate_placement::balancer::MoveReason::name).
    pub started_moves: BTreeMap<&'static str, u64>,
    /// The started moves whose shard has not reached its target, or has not stayed there.
    pub failed_move_count: u64,
    /// The planned moves that were not allowed, or no longer.
    pub dropped_move_count: u64,
    /// The plans that have ended.
    pub plan_count: u64,
    /// Those that have panicked or taken too long.
    pub failed_plan_count: u64,
    /// How long the last plan has taken, in steps of about 10 ms.
    pub last_plan_time: Duration,
    /// What was wrong with the last plan. It can contain a user's text.
    pub failure: Option<String>,
    /// Sentences about what the last plan has left undone, and why. They can name topics.
    pub obstacles: Vec<String>,
}

/// What the balancer has done, or cannot do.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum BalancerEvent {
    /// It has started the moves of a plan.
    MovesStarted {
        /// Their number.
        count: usize,
        /// The first ones, each with the name of its topic.
        examples: Vec<(String, Move)>,
    },
    /// It leaves more undone than before.
    Blocked {
        /// Sentences about what, and why.
        obstacles: Vec<String>,
    },
    /// A plan has failed in another way than the one before.
    PlanFailed {
        /// The reason.
        reason: String,
    },
}

impl BalancerEvent {
    pub(super) fn for_moves(image: &MetadataImage, moves: &[Move]) -> Option<BalancerEvent> {
        let named = |it: &Move| Some((image.topics().by_id(it.topic)?.name().to_string(), *it));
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
