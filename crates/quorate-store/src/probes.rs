//! Finds the peers that this node cannot reach, by which the controller judges them.
//!
//! A node keeps a connection to each running node with which it shares a partition, whether or not
//! it fetches from that node. So the evidence is current also for a node that leads nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_broker::__private::store::StoreLink;
use quorate_types::{MonoTime, NodeId};

/// Longer than a new connection takes, with TLS and between continents.
const MAX_DISCONNECTED_TIME: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct PeerProbes {
    connected: BTreeSet<NodeId>,
    /// The peers without a connection, and since when that is known.
    missing: BTreeMap<NodeId, MonoTime>,
}

impl PeerProbes {
    pub(crate) fn on_connected(&mut self, peer: NodeId) {
        self.connected.insert(peer);
        self.missing.remove(&peer);
    }

    pub(crate) fn on_disconnected(&mut self, peer: NodeId) {
        self.connected.remove(&peer);
    }

    /// Reports the unreachable peers, and returns all peers to which the node must connect.
    pub(crate) fn check(&mut self, now: MonoTime, link: StoreLink<'_>) -> Vec<NodeId> {
        let peers = link.peers().into_iter().filter(|peer| !self.connected.contains(peer));
        let since = |peer| self.missing.get(&peer).copied().unwrap_or(now);
        self.missing = peers.map(|peer| (peer, since(peer))).collect();

        let lasting =
            self.missing.iter().filter(|(_, at)| now.since(**at) >= MAX_DISCONNECTED_TIME);
        link.report_unreachable(lasting.map(|(peer, _)| *peer).collect());
        self.missing.keys().copied().collect()
    }
}
