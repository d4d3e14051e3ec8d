//! Clients write ten times as fast as the followers can copy the log.

use std::ops::Range;
use std::time::Duration;

use quorate_controller::manager::{Manager, Tx, encode_request};
use quorate_controller::{ApiError, Plugins};
use quorate_raft::RaftStorage;
use quorate_types::NodeId;

use crate::cluster::{Cluster, VALUES};
use crate::{add_broker, error_codes, heartbeat, registration, start};

const VALUE_BYTES: usize = 200_000;
const BROKERS: Range<i32> = 11..61;

/// Stores a large value for a small request, so the size of the request says nothing.
struct Fill;

impl Manager for Fill {
    type Request = u64;
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, number: u64) -> Result<(), ApiError> {
        tx.put(VALUES, &0, &(number.to_string() + &"x".repeat(VALUE_BYTES)))
    }
}

fn uncommitted_bytes(cluster: &Cluster, leader: NodeId) -> usize {
    let mut disk = cluster.disks[&leader].1.clone();
    let mut next = cluster.nodes[&leader].raft.raft().high_watermark().unwrap();
    let mut bytes = 0;
    while let Some(batch) = disk.read_batch(next).unwrap() {
        bytes += batch.payload.len();
        next = batch.end;
    }
    bytes
}

#[test]
fn the_backlog_stays_near_16_mib_and_no_live_broker_is_fenced() {
    const REGISTRATION: u64 = u64::MAX;
    let mut cluster = Cluster::format(1);
    cluster.config.plugins = Plugins::default().with_manager(Fill);
    let active = start(&mut cluster);
    BROKERS.for_each(|id| add_broker(&mut cluster, active, id));
    cluster.bytes_per_second = Some(2_000_000);

    // A step takes 20 ms, and has two writes. It has as many heartbeats as 400 brokers send, which
    // is more than the rounds between two blockages can take.
    let mut calls = 1..;
    let mut brokers = BROKERS.cycle();
    for step in 0..1_500 {
        for call in calls.by_ref().take(2) {
            let request = encode_request::<Fill>(&call, Duration::MAX).unwrap();
            cluster.submit(active, call, request.into());
        }
        for (broker, call) in brokers.by_ref().take(4).zip(calls.by_ref()) {
            cluster.submit(active, call, heartbeat(&cluster, active, broker).into());
        }
        if step == 750 {
            let request = registration(&mut cluster, BROKERS.end);
            cluster.submit(active, REGISTRATION, request.into());
        }
        cluster.step().unwrap();

        // A round ends after 1 MiB, so the last one can exceed the limit by that and one value.
        if step % 25 == 0 {
            let bytes = uncommitted_bytes(&cluster, active);
            assert!(bytes <= (17 << 20) + VALUE_BYTES, "{bytes} bytes after {step} steps");
        }
        let image = cluster.nodes[&active].controller.image();
        let fenced = BROKERS.into_iter().find(|id| image.broker(NodeId(*id)).unwrap().fenced);
        assert_eq!(fenced, None, "after {step} steps");

        // The extension of all sessions after a stall could hide heartbeats that do not count.
        let soft = cluster.nodes[&active].controller.engine().soft_state().unwrap();
        let session = soft.managers.sessions.get(NodeId(BROKERS.start)).unwrap();
        let silence = cluster.now.since(session.last_heartbeat.unwrap());
        assert!(step < 100 || silence < Duration::from_secs(2), "{silence:?} after {step} steps");
    }

    assert!(uncommitted_bytes(&cluster, active) > 15 << 20, "the backlog is not full");
    let response = cluster.responses.remove(&REGISTRATION).expect("a registration within 15 s");
    assert_eq!(error_codes(response), []);
}
