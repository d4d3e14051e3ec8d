//! The states in which the controller keeps a broker, and their transitions at a heartbeat.
//! The table is in the documentation of [`heartbeat`](super).

use quorate_metadata::BrokerRegistration;
use quorate_protocol::messages::BrokerHeartbeatRequest;
use quorate_types::Offset;

/// The state of a broker as the controller sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BrokerControlState {
    /// The broker cannot lead partitions or join ISRs.
    Fenced,
    /// The broker can lead partitions and join ISRs.
    Unfenced,
    /// The broker's leaderships move away before it may stop.
    ControlledShutdown,
    /// The broker may stop.
    ShutdownNow,
}

impl BrokerControlState {
    /// Whether a broker in this state is fenced.
    pub(crate) fn is_fenced(self) -> bool {
        matches!(self, BrokerControlState::Fenced | BrokerControlState::ShutdownNow)
    }
}

/// The requests of a heartbeat, and the state of its sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct HeartbeatRequestState {
    /// The broker requests to be fenced, or to stay fenced.
    pub want_fence: bool,
    /// The broker requests to shut down.
    pub want_shut_down: bool,
    /// The broker has applied its own registration.
    pub is_caught_up: bool,
    /// The broker leads a partition.
    pub leads_partitions: bool,
    /// Every active broker has applied the leader changes of the shutdown.
    pub other_brokers_caught_up: bool,
}

/// Whether the heartbeat reports that the broker has applied its own registration.
pub(crate) fn has_applied_registration(
    broker: &BrokerRegistration,
    request: &BrokerHeartbeatRequest,
) -> bool {
    let applied = Offset::from_wire(request.current_metadata_offset);
    applied.is_some_and(|applied| applied >= broker.registration_offset)
}

/// The next state.
pub(super) fn next_broker_state(
    current: BrokerControlState,
    request: HeartbeatRequestState,
) -> BrokerControlState {
    use BrokerControlState::{ControlledShutdown, Fenced, ShutdownNow, Unfenced};
    match current {
        Fenced if request.want_shut_down => ShutdownNow,
        Fenced if !request.want_fence && request.is_caught_up => Unfenced,
        Unfenced if request.want_fence && request.want_shut_down => ShutdownNow,
        Unfenced if request.want_fence => Fenced,
        Unfenced if request.want_shut_down && request.leads_partitions => ControlledShutdown,
        Unfenced if request.want_shut_down => ShutdownNow,
        ControlledShutdown if !request.leads_partitions && request.other_brokers_caught_up => {
            ShutdownNow
        }
        same => same,
    }
}

#[cfg(test)]
mod tests {
    use super::BrokerControlState::{ControlledShutdown, Fenced, ShutdownNow, Unfenced};
    use super::*;

    /// Each letter sets a field: f fence, s shutdown, c caught up, l leads, o others caught up.
    fn parse_heartbeat_state(letters: &str) -> HeartbeatRequestState {
        HeartbeatRequestState {
            want_fence: letters.contains('f'),
            want_shut_down: letters.contains('s'),
            is_caught_up: letters.contains('c'),
            leads_partitions: letters.contains('l'),
            other_brokers_caught_up: letters.contains('o'),
        }
    }

    #[test]
    fn broker_state_transitions_follow_the_table() {
        let table = [
            (Fenced, "fs", ShutdownNow),
            (Fenced, "s", ShutdownNow),
            (Fenced, "sc", ShutdownNow),
            (Fenced, "c", Unfenced),
            (Fenced, "", Fenced),
            (Fenced, "fc", Fenced),
            (Unfenced, "f", Fenced),
            (Unfenced, "fl", Fenced),
            (Unfenced, "fs", ShutdownNow),
            (Unfenced, "fsl", ShutdownNow),
            (Unfenced, "sl", ControlledShutdown),
            (Unfenced, "slo", ControlledShutdown),
            (Unfenced, "s", ShutdownNow),
            (Unfenced, "c", Unfenced),
            (Unfenced, "", Unfenced),
            (ControlledShutdown, "slo", ControlledShutdown),
            (ControlledShutdown, "s", ControlledShutdown),
            (ControlledShutdown, "so", ShutdownNow),
            (ControlledShutdown, "f", ControlledShutdown),
            (ControlledShutdown, "o", ShutdownNow),
            (ShutdownNow, "c", ShutdownNow),
        ];
        for (from, letters, to) in table {
            assert_eq!(
                next_broker_state(from, parse_heartbeat_state(letters)),
                to,
                "{from:?} {letters}"
            );
        }
    }
}
