//! Single requests to a controller and the errors of stock controllers of Kafka 4.2.0.
//!
//! A file in `data` has a block for each request:
//!
//! ```text
//! API: a description of the request
//!   request FRAME
//!   active ERRORS          (or another state of the controller)
//!   # the reason why quorate differs
//!   ours active ERRORS
//! ```
//!
//! FRAME is in hex, with placeholders for random ids. ERRORS are the error codes of the response
//! with their messages, `-` for a response without an error, or `closed` if the connection is
//! closed. A line `ours` contains an intended difference of quorate. `{leader}` is the id of the
//! active controller.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_controller::ControllerConfig;
use quorate_types::NodeId;

use super::error_text;
use super::setup::{address, disk, spec, voters};
use super::translation::DecodedResponse;
use crate::fixtures::{TIMEOUT, TestCluster};

/// The controllers (id and directory id).
pub const CONTROLLERS: [(i32, &str); 3] =
    [(1, "MvDxzVmcRsaTz33bUuRU6A"), (2, "07R5amHmR32VDA6jHkGbTA"), (3, "zayyNKkzRSmbJhXeNMXVPg")];

/// A request with the expected errors in each state.
#[derive(Debug, Default)]
pub struct Case {
    pub name: &'static str,
    pub request: &'static str,
    pub stock: BTreeMap<&'static str, &'static str>,
    pub ours: BTreeMap<&'static str, &'static str>,
}

impl Case {
    pub fn expected(&self, state: &str, leader: NodeId) -> String {
        let stock = self.stock[state];
        let expected = self.ours.get(state).copied().unwrap_or(stock);

        // Kafka names the last leader although it is dead.
        if state == "leaderless" {
            let named = "The active controller appears to be node {leader}.";
            return expected.replace(named, "No controller appears to be active.");
        }
        expected.replace("{leader}", &leader.to_string())
    }
}

/// Parses a file.
pub fn parse(text: &'static str) -> Vec<Case> {
    let mut cases: Vec<Case> = Vec::new();
    for line in text.lines() {
        let Some(field) = line.strip_prefix("  ") else {
            cases.push(Case { name: line, ..Case::default() });
            continue;
        };
        let case = cases.last_mut().unwrap();
        let (key, rest) = field.split_once(' ').unwrap();
        match key {
            "#" => {}
            "request" => case.request = rest,
            "ours" => {
                let (state, errors) = rest.split_once(' ').unwrap();
                case.ours.insert(state, errors);
            }
            state => {
                case.stock.insert(state, rest);
            }
        }
    }
    cases
}

/// Starts a dynamic quorum with these feature levels and a changed configuration.
pub fn start_cluster(
    ids: &[(i32, &str)],
    levels: &[(String, i16)],
    configure: fn(&mut ControllerConfig),
) -> TestCluster {
    let mut cluster = TestCluster::empty();
    for (id, dir) in ids {
        let mut spec = spec(*id, dir);
        spec.features = levels.to_vec();
        spec.initial_voters = Some(voters(ids, true));
        let id = spec.node;
        cluster.add_machine(id, disk(&spec), true);
        cluster.set_address(id, address(id.0));
        let config = cluster.config(id);
        config.bootstrap_servers = ids.iter().map(|(id, _)| address(*id)).collect();

        configure(&mut config.controller);
        cluster.start(id);
    }
    cluster.wait_until_ready();
    cluster.run_for(Duration::from_secs(1));
    cluster
}

/// Sends a request and returns the errors as text, and the response.
pub fn send(
    cluster: &mut TestCluster,
    node: NodeId,
    request: Bytes,
) -> (String, Option<DecodedResponse>) {
    let conn = cluster.connect(node);
    cluster.send(conn, request.clone());
    cluster
        .run_until(TIMEOUT, |cluster| cluster.received_count(conn) > 0 || !cluster.is_open(conn));
    let response = (cluster.received_count(conn) > 0).then(|| cluster.receive(conn).unwrap());
    let open = cluster.is_open(conn);
    cluster.close(conn);
    match response {
        Some(frame) => {
            let response = DecodedResponse::decode(&request, &frame);
            (error_text::of(&response), Some(response))
        }
        None if open => ("no response".to_owned(), None),
        None => ("closed".to_owned(), None),
    }
}

/// Asserts that all results are as expected. A result is a name, the expected and the actual
/// errors.
pub fn assert_all(state: &str, results: impl IntoIterator<Item = (&'static str, String, String)>) {
    let differ = results.into_iter().filter(|(_, expected, actual)| expected != actual);
    let differences: Vec<String> = differ
        .map(|(name, expected, actual)| {
            format!("{name}\n  expected {expected}\n  actual   {actual}")
        })
        .collect();
    assert!(differences.is_empty(), "{state}\n{}", differences.join("\n"));
}
