//! The transitions of a shard. This one function decides all changes of single-owner topics.
//!
//! | From | Event | To |
//! |---|---|---|
//! | unowned | a worker is chosen | opening |
//! | opening | the owner has opened it | open |
//! | open, preparing | a move is requested | preparing |
//! | preparing | the target has prepared | closing |
//! | preparing | the target is dropped | open |
//! | open, preparing | it has to close without a target | closing |
//! | closing | the target is dropped | closing, without a target |
//! | any with an owner | the owner's grant has ended | opening at the successor, or unowned |
//! | closing | the owner has deleted it | deleted |
//! | unowned | its deletion is given up | deleted |
//!
//! No event leads from closing back to open, because the owner may have closed the shard already.
//! The owner can serve the shard again only under a new grant.

use quorate_metadata::shards::ShardPhase;
use quorate_types::NodeId;

/// What happens to a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ShardEvent {
    WorkerChosen(NodeId),
    Opened,
    MoveRequested(NodeId),
    Prepared,
    /// The move is cancelled, or its target has failed or leaves.
    TargetDropped,
    CloseRequested,
    /// The owner has reported the end of its grant, or the owner's session has ended.
    GrantEnded {
        successor: Option<NodeId>,
    },
    Deleted,
    Abandoned,
}

/// The phase after an event; `None` if the event changes nothing.
pub(super) fn next_phase(phase: ShardPhase, event: ShardEvent) -> Option<ShardPhase> {
    use ShardPhase::{Closing, Deleted, Open, Opening, Preparing, Unowned};

    let next = match (phase, event) {
        (Unowned, ShardEvent::WorkerChosen(owner)) => Opening { owner },
        (Opening { owner }, ShardEvent::Opened) => Open { owner },

        (Open { owner } | Preparing { owner, .. }, ShardEvent::MoveRequested(target)) => {
            if target == owner { Open { owner } } else { Preparing { owner, target } }
        }
        (Preparing { owner, target }, ShardEvent::Prepared) => {
            Closing { owner, target: Some(target) }
        }
        (Preparing { owner, .. }, ShardEvent::TargetDropped) => Open { owner },

        (Open { owner } | Preparing { owner, .. }, ShardEvent::CloseRequested)
        | (Closing { owner, .. }, ShardEvent::TargetDropped) => Closing { owner, target: None },

        // The successor can be the same worker in the same phase. It still gets a new grant.
        (_, ShardEvent::GrantEnded { successor }) if phase.owner().is_some() => {
            return Some(successor.map_or(Unowned, |owner| Opening { owner }));
        }
        (Closing { .. }, ShardEvent::Deleted) | (Unowned, ShardEvent::Abandoned) => Deleted,

        _ => return None,
    };

    debug_assert!(
        phase == Unowned || next == Deleted || next.owner() == phase.owner(),
        "{event:?} takes a shard from an owner whose grant has not ended"
    );
    debug_assert!(
        !matches!(phase, Closing { .. }) || next.serving_owner().is_none(),
        "{event:?} reopens a closing shard without a new grant"
    );
    (next != phase).then_some(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const C: NodeId = NodeId(3);

    const PHASES: [ShardPhase; 7] = [
        ShardPhase::Unowned,
        ShardPhase::Opening { owner: A },
        ShardPhase::Open { owner: A },
        ShardPhase::Preparing { owner: A, target: B },
        ShardPhase::Closing { owner: A, target: Some(B) },
        ShardPhase::Closing { owner: A, target: None },
        ShardPhase::Deleted,
    ];

    /// All events but those that end a grant.
    const EVENTS: [ShardEvent; 9] = [
        ShardEvent::WorkerChosen(C),
        ShardEvent::Opened,
        ShardEvent::MoveRequested(A),
        ShardEvent::MoveRequested(B),
        ShardEvent::MoveRequested(C),
        ShardEvent::Prepared,
        ShardEvent::TargetDropped,
        ShardEvent::CloseRequested,
        ShardEvent::Abandoned,
    ];

    #[test]
    fn only_the_end_of_a_grant_takes_a_shard_from_its_owner() {
        for phase in PHASES.into_iter().filter(|phase| phase.owner().is_some()) {
            for next in EVENTS.into_iter().filter_map(|event| next_phase(phase, event)) {
                assert_eq!(next.owner(), Some(A), "{phase:?} to {next:?}");
            }
        }
    }

    #[test]
    fn a_closing_shard_is_never_served_again_under_the_same_grant() {
        for phase in PHASES.into_iter().filter(|phase| matches!(phase, ShardPhase::Closing { .. }))
        {
            for next in EVENTS.into_iter().filter_map(|event| next_phase(phase, event)) {
                assert_eq!(next.serving_owner(), None, "{phase:?} to {next:?}");
            }
        }
    }

    #[test]
    fn a_deleted_shard_stays_deleted() {
        let ended = ShardEvent::GrantEnded { successor: Some(B) };
        for event in EVENTS.into_iter().chain([ended, ShardEvent::Deleted]) {
            assert_eq!(next_phase(ShardPhase::Deleted, event), None);
        }
    }
}
