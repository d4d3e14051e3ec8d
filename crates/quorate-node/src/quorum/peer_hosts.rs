//! The host names that this node may have to connect to, and the problems of their DNS lookups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_types::MonoTime;

use super::Quorum;
use crate::io::{Address, LookupProblem, NodeOutput};

/// How often the hosts are compared with the voter set. Comparing them in every round would slow
/// down commits.
const UPDATE_INTERVAL: Duration = Duration::from_millis(250);

/// The hosts that the driver monitors, and its last report.
#[derive(Debug, Default)]
pub(super) struct PeerHosts {
    monitored: BTreeSet<String>,
    next_update_at: MonoTime,
    pub(super) problems: BTreeMap<String, LookupProblem>,
}

impl PeerHosts {
    /// Whether the name servers are slow or down for this address. Its silence then says nothing
    /// about the peer.
    pub(super) fn has_name_server_problem(&self, address: &Address) -> bool {
        self.problems.get(&address.host).is_some_and(|it| *it != LookupProblem::UnknownHost)
    }
}

impl Quorum {
    /// Reports the hosts of the other voters and of the bootstrap servers to the driver, if they
    /// have changed.
    pub(super) fn update_peer_hosts(&mut self, now: MonoTime) {
        if now < self.peer_hosts.next_update_at {
            return;
        }
        self.peer_hosts.next_update_at = now + UPDATE_INTERVAL;

        let mut hosts = self.other_voter_hosts();
        hosts.extend(self.config.bootstrap_servers.iter().map(|server| server.host.clone()));
        if hosts != self.peer_hosts.monitored {
            self.peer_hosts.monitored.clone_from(&hosts);
            self.outputs.push(NodeOutput::MonitorHosts { hosts });
        }
    }

    /// The hosts of other voters whose lookups are slow or fail.
    pub fn lookup_problems(&self) -> BTreeMap<String, LookupProblem> {
        // A bootstrap server may have been removed long ago.
        let hosts = self.other_voter_hosts();
        let mut problems = self.peer_hosts.problems.clone();
        problems.retain(|host, _| hosts.contains(host));
        problems
    }

    fn other_voter_hosts(&self) -> BTreeSet<String> {
        let others = self.raft.voters().ids().filter(|id| *id != self.config.raft.local.id);
        others.filter_map(|id| Some(self.voter_address(id)?.host)).collect()
    }
}
