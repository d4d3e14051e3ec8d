//! The host names that this node may have to connect to, and the problems of their DNS lookups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_types::MonoTime;

use super::local_replica::LocalReplica;
use super::outbox::Outbox;
use crate::io::{Address, LookupProblem, NodeOutput};

/// How often the hosts are compared with the voter set. Comparing them in every round would slow
/// down commits.
const UPDATE_INTERVAL: Duration = Duration::from_millis(250);

/// The hosts that the driver monitors, and its last report.
#[derive(Debug, Default)]
pub(super) struct PeerHosts {
    monitored: BTreeSet<String>,
    next_update_at: MonoTime,
    problems: BTreeMap<String, LookupProblem>,
}

impl PeerHosts {
    /// Whether the name servers are slow or down for this address. Its silence then says nothing
    /// about the peer.
    pub(super) fn has_name_server_problem(&self, address: &Address) -> bool {
        self.problems
            .get(&address.host)
            .is_some_and(|problem| *problem != LookupProblem::UnknownHost)
    }

    pub(super) fn problems(&self) -> &BTreeMap<String, LookupProblem> {
        &self.problems
    }

    pub(super) fn set_problems(&mut self, problems: BTreeMap<String, LookupProblem>) {
        self.problems = problems;
    }

    /// Reports the hosts of the other voters and of the bootstrap servers to the driver, if they
    /// have changed.
    pub(super) fn update(&mut self, local: &LocalReplica, outbox: &mut Outbox, now: MonoTime) {
        if now < self.next_update_at {
            return;
        }
        self.next_update_at = now + UPDATE_INTERVAL;

        let mut hosts = other_voter_hosts(local);
        hosts.extend(local.config.bootstrap_servers.iter().map(|server| server.host.clone()));
        if hosts != self.monitored {
            self.monitored.clone_from(&hosts);
            outbox.outputs.push(NodeOutput::MonitorHosts { hosts });
        }
    }

    /// The hosts of other voters whose lookups are slow or fail.
    pub(super) fn lookup_problems(&self, local: &LocalReplica) -> BTreeMap<String, LookupProblem> {
        // A bootstrap server may have been removed long ago.
        let hosts = other_voter_hosts(local);
        let mut problems = self.problems.clone();
        problems.retain(|host, _| hosts.contains(host));
        problems
    }
}

fn other_voter_hosts(local: &LocalReplica) -> BTreeSet<String> {
    let others = local.raft.voters().ids().filter(|id| *id != local.config.raft.local.id);
    others.filter_map(|id| Some(local.voter_address(id)?.host)).collect()
}
