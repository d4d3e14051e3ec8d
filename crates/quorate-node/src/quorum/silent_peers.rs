//! Names the addresses that do not respond while this node hears from no leader.
//!
//! Voters reach each other at the addresses in their logs, and only a leader can change those. So a quorum whose
//! addresses have all changed stays without a leader, and only an operator can help.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::{MonoTime, NodeId};

use crate::io::Address;

/// Elections and restarts take less time than this.
const WARNING_DELAY: Duration = Duration::from_secs(10);

/// The addresses that have not responded since the last contact with a leader.
#[derive(Debug, Default)]
pub(super) struct SilentPeers {
    /// The time of the first failure; `None` after the warning.
    silent_since: BTreeMap<Address, Option<MonoTime>>,
}

impl SilentPeers {
    /// A request to `peer` got no response. Returns a warning, once. `voter` is its id, if that is known.
    pub(super) fn record_failure(
        &mut self,
        now: MonoTime,
        peer: &Address,
        voter: Option<NodeId>,
    ) -> Option<String> {
        let silent_since = self.silent_since.entry(peer.clone()).or_insert(Some(now));
        silent_since.take_if(|since| now.since(*since) >= WARNING_DELAY)?;

        let who = voter.map_or_else(
            || "nothing responds".to_owned(),
            |id| format!("voter {id} does not respond"),
        );
        Some(format!(
            "this node reaches no leader, and {who} at {peer}. If a majority of the voters is lost or has \
             new addresses, recover the quorum from the directories that are left: with `quorate recover`, or \
             for a service with backup_from_directory and restore"
        ))
    }

    /// The peer has responded, or is not needed.
    pub(super) fn forget(&mut self, peer: &Address) {
        self.silent_since.remove(peer);
    }

    /// This node leads or follows, so the quorum does without the silent peers.
    pub(super) fn clear(&mut self) {
        self.silent_since.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_named_once_after_it_has_been_silent_for_a_while() {
        let (peer, voter) = (Address::new("old", 9093), Some(NodeId(2)));
        let at = |seconds| MonoTime::ZERO + Duration::from_secs(seconds);
        let mut peers = SilentPeers::default();
        assert_eq!(peers.record_failure(at(0), &peer, voter), None);
        peers.forget(&peer);
        assert_eq!(peers.record_failure(at(10), &peer, voter), None);
        peers.clear();
        assert_eq!(peers.record_failure(at(20), &peer, voter), None);

        let warning = peers.record_failure(at(30), &peer, voter).unwrap();
        assert!(warning.contains("voter 2 does not respond at old:9093"), "{warning}");
        assert_eq!(peers.record_failure(at(60), &peer, voter), None);
    }
}
