//! When the heartbeat of a worker extends its session and renews its lease.

use quorate_protocol::extensions::{LeaseRenewal, ShardReports};
use quorate_protocol::messages::BrokerHeartbeatRequest;

use super::*;
use crate::cluster::ClusterControlManager;

/// The effects of a heartbeat of worker 1. Each letter is a property of the heartbeat: b behind
/// its last renewal, r behind its registration, c catching up, l lacks a lease, f wants a fence.
fn heartbeat(cluster: &mut Cluster<'_>, letters: &str) -> String {
    let id = NodeId(1);
    let now = cluster.now();
    let end = cluster.next_offset();
    cluster.managers_mut().sessions.record_renewal(id, end, now);

    let lag = if letters.contains('r') { end.0 } else { letters.contains('b').into() };
    let mut request = BrokerHeartbeatRequest {
        broker_id: 1,
        broker_epoch: cluster.image().broker(id).unwrap().epoch.0,
        current_metadata_offset: end.0 - 1 - lag,
        want_fence: letters.contains('f'),
        ..Default::default()
    };
    let is_catching_up = letters.contains('c');
    ShardReports { is_catching_up, lacks_lease: letters.contains('l'), ..Default::default() }
        .add_to(&mut request.unknown_tags);
    let manager = ClusterControlManager::new(&SandboxController, ManagerSandbox::CLUSTER_ID);
    let response = manager.handle_heartbeat(cluster, &request, now).unwrap();

    let effects = [
        cluster.managers().sessions.has_heartbeat_after(id, now - SECOND).then_some("session"),
        LeaseRenewal::find_in(&response.unknown_tags).map(|_| "lease"),
        cluster.managers().isr_removals.is_leaving_isrs(id).then_some("fencing"),
        (cluster.next_offset() > end).then_some("record"),
    ];
    Vec::from_iter(effects.into_iter().flatten()).join(" ")
}

#[test]
fn a_lease_is_renewed_only_for_an_unfenced_worker_that_follows_the_log() {
    let table: &[(&[Fact], _, _)] = &[
        (&[], "bc", "session lease"),
        (&[], "bcl", ""),
        (&[], "rc", ""),
        (&[Fencing(1)], "", "session lease"),
        (&[Fencing(1)], "bc", "fencing"),
        (&[Fenced(1)], "", "session lease record"),
        (&[Fenced(1)], "b", "session"),
        (&[Fenced(1)], "f", "session"),
    ];
    for &(facts, letters, expected) in table {
        let common = [Trusted(1), Trusted(2), Shard(0, open(2)), Silent(1, 2)];
        check(&common, move |cluster| heartbeat(cluster, letters), &[(facts, expected.into())]);
    }
}

#[test]
fn a_renewal_waits_for_the_records_that_have_taken_shards_from_the_worker() {
    let waits = |cluster: &mut Cluster<'_>| {
        let now = cluster.now();
        let end = cluster.next_offset();
        cluster.managers_mut().sessions.record_renewal(NodeId(1), end, now);
        given(cluster, &[Expired(1)]);
        cluster.managers_mut().sessions.record_renewal(NodeId(1), end + 9, now) == end + 9
    };

    let table: &[(&[Fact], _)] = &[(&[Shard(0, open(1))], true)];
    check(&[Trusted(1)], waits, table);
}
