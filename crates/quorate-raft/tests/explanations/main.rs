//! The log lines that explain decisions.
//!
//! This is a program of its own, because `tracing` remembers for the whole process that a line is
//! disabled if a test without a subscriber reaches it first.

#![allow(dead_code, reason = "the fixtures are shared with the other tests")]

#[path = "../raft/disk.rs"]
mod disk;
#[path = "../raft/node.rs"]
mod node;
#[path = "../raft/test_node.rs"]
mod test_node;

use std::io::{self, Write};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_raft::{ElectionState, rpc};
use quorate_types::{Epoch, Offset, OffsetAndEpoch};
use tracing::Level;

use crate::test_node::{TestNode, config, disk_with_log};

#[derive(Clone, Default)]
struct LogBuffer(Arc<Mutex<Vec<u8>>>);

impl Write for LogBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The lines up to that level for a scenario of node 1, which starts in epoch 1 with ten records.
fn log_lines(level: Level, scenario: impl FnOnce(&mut TestNode)) -> Vec<String> {
    let buffer = LogBuffer::default();
    let writer = buffer.clone();
    let subscriber = tracing_subscriber::fmt()
        .with_writer(move || writer.clone())
        .with_max_level(level)
        .with_ansi(false)
        .with_level(false)
        .with_target(false)
        .without_time()
        .finish();

    tracing::subscriber::with_default(subscriber, || {
        let election = ElectionState { epoch: Epoch(1), ..ElectionState::default() };
        scenario(&mut TestNode::with_state(config(), disk_with_log(election, &[(1, 0)], 10)));
    });

    let text = String::from_utf8(buffer.0.lock().unwrap().clone()).unwrap();
    text.lines().map(str::to_owned).collect()
}

/// Checks the lines after that of the start.
#[track_caller]
fn assert_explains(scenario: impl FnOnce(&mut TestNode), expected: &[&str]) {
    assert_eq!(log_lines(Level::DEBUG, scenario)[1..], *expected);
}

#[test]
fn a_campaign_is_explained_from_the_timeout_to_the_resignation() {
    let scenario = |node: &mut TestNode| {
        node.become_leader();
        node.advance_time(Duration::from_secs(3));
    };
    assert_explains(
        scenario,
        &[
            "Unattached -> Prospective: the election timeout has passed node=1 epoch=1",
            "node 2 has granted the pre-vote: granted by [1, 2], denied by [], still open [3] \
             node=1 epoch=1",
            "Prospective -> Candidate: a majority has granted the pre-vote node=1 epoch=2",
            "node 2 has granted the vote: granted by [1, 2], denied by [], still open [3] \
             node=1 epoch=2",
            "Candidate -> Leader: a majority has granted the vote node=1 epoch=2",
            "Leader -> Resigned: no majority has fetched within the check-quorum timeout \
             node=1 epoch=2",
        ],
    );
}

#[test]
fn each_vote_is_logged_with_its_reason() {
    let scenario = |node: &mut TestNode| {
        node.request_vote(2, 2, OffsetAndEpoch::new(9, 1));
        node.request_vote(2, 3, OffsetAndEpoch::new(10, 1));
        node.request_vote(2, 2, OffsetAndEpoch::new(11, 1));
        node.request_pre_vote(1, 2, OffsetAndEpoch::new(11, 1));

        node.announce_leader(2, 3);
        let (call, _) = node.take_fetch();
        node.respond_to_fetch(call, rpc::FetchResult::Nothing, None);
        node.request_vote(3, 2, OffsetAndEpoch::new(11, 1));
    };
    let voted = node::replica_key(3);
    assert_explains(
        scenario,
        &[
            "Unattached -> Unattached: node 2 requests a vote in a larger epoch node=1 epoch=2",
            "denied the vote of epoch 2 to node 2: its log ends at 9@1, behind 10@1 here \
             node=1 epoch=2",
            "granted the vote of epoch 2 to node 3: its log ends at 10@1, not behind 10@1 here \
             node=1 epoch=2",
            &format!(
                "denied the vote of epoch 2 to node 2: this node has voted for {voted} \
                 node=1 epoch=2"
            ),
            "denied the pre-vote of epoch 1 to node 2: that epoch is over node=1 epoch=2",
            "Unattached -> Follower: BeginQuorumEpoch reports leader 3 node=1 epoch=2",
            "denied the vote of epoch 3 to node 2: the leader is alive node=1 epoch=2",
        ],
    );
}

#[test]
fn a_truncation_is_logged_with_both_ends() {
    let scenario = |node: &mut TestNode| {
        node.announce_leader(2, 3);
        let (call, _) = node.take_fetch();
        node.respond_to_fetch(call, rpc::FetchResult::Diverging(OffsetAndEpoch::new(7, 1)), None);
    };
    assert_explains(
        scenario,
        &[
            "Unattached -> Follower: BeginQuorumEpoch reports a larger epoch with leader 3 \
             node=1 epoch=2",
            "truncating 10@1 to 7: the leader's log matches at most up to 7@1 node=1 epoch=2",
        ],
    );
}

#[test]
fn a_refused_voter_update_is_logged_with_the_reason_that_its_response_lacks() {
    let voter = node::replica_key(2);
    let lines = log_lines(Level::DEBUG, |node| {
        node.become_leader();
        node.send_request(rpc::Request::UpdateVoter(rpc::UpdateVoterRequest {
            epoch: Epoch(2),
            voter,
            endpoints: Vec::new(),
            kraft_versions: config().kraft_versions,
        }));
    });

    let expected = format!(
        "the update of voter {voter} fails with INVALID_REQUEST. It has no endpoint of the default \
         listener node=1 epoch=2"
    );
    assert_eq!(lines.last(), Some(&expected));
}

#[test]
fn a_fetch_with_the_id_of_the_leader_is_logged_with_the_reason_that_its_response_lacks() {
    let lines = log_lines(Level::DEBUG, |node| {
        node.become_leader();
        node.send_request(rpc::Request::Fetch(rpc::FetchRequest {
            replica: Some(node::replica_key(1)),
            epoch: Epoch(2),
            offset: Offset(10),
            last_epoch: Epoch(1),
            max_wait_ms: 0,
            high_watermark: Offset::ZERO,
            window: 1,
        }));
    });

    let expected = "refused a fetch: another process has the id of this node node=1 epoch=2";
    assert_eq!(lines.last().unwrap(), expected);
}

#[test]
fn a_flood_of_requests_is_not_logged_at_the_default_level() {
    let lines = log_lines(Level::INFO, |node| {
        for epoch in 2..100 {
            node.request_vote(epoch, 2, OffsetAndEpoch::new(i64::from(epoch % 20), 1));
            node.announce_leader(epoch, 2);
            node.announce_leader(epoch - 1, 3);
        }
    });
    assert_eq!(lines, Vec::<String>::new());
}
