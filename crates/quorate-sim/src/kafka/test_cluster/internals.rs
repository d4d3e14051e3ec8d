//! Access to a [`TestCluster`] in terms of internal crates, for quorate's own tests.

use std::time::Duration;

use quorate_node::quorum::Quorum;
use quorate_node::recovery::LogContinuation;
use quorate_types::NodeId;

use super::{CLIENT_ID, TestCluster};
use crate::kafka::SourceDisk;

/// The quorum member of a running node.
pub fn quorum_of(cluster: &TestCluster, id: NodeId) -> Option<&Quorum> {
    cluster.quorum(id)
}

/// Recovers a controller as [`TestCluster::recover`] does, and returns the plan of the recovery.
pub fn recover_with_plan(
    cluster: &mut TestCluster,
    id: NodeId,
    sources: &[SourceDisk],
) -> LogContinuation {
    cluster.recover_and_return_plan(id, sources)
}

/// Puts all machines and the test this far apart.
pub fn set_round_trip(cluster: &mut TestCluster, round_trip: Duration) {
    cluster.simulation.net.set_latency(round_trip / 2);
}

/// Lets all responses to the test share one link.
pub fn set_client_bandwidth(cluster: &mut TestCluster, bytes_per_second: u32) {
    let link = NodeId(-1);
    cluster.simulation.incoming_links.insert(CLIENT_ID, link);
    cluster.simulation.narrow_links.entry(link).or_default().bytes_per_second = bytes_per_second;
}
