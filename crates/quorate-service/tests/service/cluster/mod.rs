//! Three nodes in one process, on real sockets and files.

mod leadership;
mod notes;
mod pauses;
mod state;

use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use quorate_service::ServiceRequestId;
use quorate_service::prelude::*;
use tempfile::TempDir;

use crate::common::{Response, Words, peers, read_words, start_node};

/// The id of the leader, from the metrics of a node.
async fn wait_for_leader(node: &RunningService<Words>) -> i32 {
    for _ in 0..500 {
        let metrics = node.metrics().await.unwrap();
        let line = metrics
            .lines()
            .find(|line| line.starts_with("kafka_server_raftmetrics_current_leader "));
        let leader = line.and_then(|line| line.split(' ').nth(1)?.parse().ok());
        match leader {
            Some(id) if id >= 0 => return id,
            _ => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
    panic!("no leader within 10 s");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_accepts_requests_and_reads_what_was_acknowledged() {
    let directory = TempDir::new().unwrap();
    let peers = peers(1..=3);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(start_node(&directory, id, &peers).await);
    }
    let mut expected = Vec::new();
    for round in 0..5 {
        for writer in &nodes {
            let word = format!("word {}", expected.len());
            let response = writer.submit(word.clone()).await.unwrap();
            expected.push(word);
            let count = expected.len();
            assert_eq!(response, Response::Added { count });
            let reader = &nodes[(round + count) % 3];
            assert_eq!(read_words(reader).await, expected);
        }
    }
    assert_eq!(nodes[0].submit(String::new()).await, Ok(Response::Rejected));
    let failed = nodes[1].submit("panic".into()).await;
    assert_eq!(failed, Err(RequestError::Failed));
    assert_eq!(read_words(&nodes[2]).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retried_request_takes_effect_once_also_at_the_next_leader() {
    let directory = TempDir::new().unwrap();
    let peers = peers(1..=3);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(start_node(&directory, id, &peers).await);
    }
    let id = ServiceRequestId::random();
    let first = nodes[0].submit_with_id(id, "once".into()).await;
    assert_eq!(first, Ok(Response::Added { count: 1 }));
    nodes[0].submit("then".into()).await.unwrap();

    let leader = wait_for_leader(&nodes[0]).await;
    drop(nodes.remove(leader as usize - 1));
    for node in &nodes {
        assert_eq!(node.submit_with_id(id, "once".into()).await, first);
        assert_eq!(read_words(node).await, ["once", "then"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_state_survives_a_crash_of_all_nodes() {
    let directory = TempDir::new().unwrap();
    let peers = peers(1..=3);
    for round in 0..3 {
        let mut nodes = Vec::new();
        for id in 1..=3 {
            nodes.push(start_node(&directory, id, &peers).await);
        }
        let before: Vec<String> = (0..round).map(|round| format!("round {round}")).collect();
        assert_eq!(read_words(&nodes[round]).await, before);
        nodes[round].submit(format!("round {round}")).await.unwrap();
        // Dropping a node writes nothing.
        drop(nodes);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_node_shows_no_state_until_a_majority_runs() {
    let directory = TempDir::new().unwrap();
    let peers = peers(1..=3);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(start_node(&directory, id, &peers).await);
    }
    nodes[0].submit("kept".into()).await.unwrap();
    let words = nodes[0].read().await.unwrap().state;
    assert_eq!(nodes[0].local_state().unwrap().state, words);
    drop(nodes);

    let alone = start_node(&directory, 1, &peers).await;
    let mut watch = alone.watch();
    tokio::time::timeout(Duration::from_secs(1), watch.next()).await.unwrap_err();
    assert_eq!(alone.local_state(), None);

    let _second = start_node(&directory, 2, &peers).await;
    let first_state = tokio::time::timeout(Duration::from_secs(30), watch.next()).await;
    assert_eq!(first_state.unwrap().unwrap().state, words);
    assert_eq!(alone.local_state().unwrap().state, words);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_finds_the_service_through_its_own_listener() {
    let directory = TempDir::new().unwrap();
    let peers = peers(1..=1);
    let node = start_node(&directory, 1, &peers).await;
    let socket = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    drop(socket);
    node.listen(&address).unwrap();
    let mut watch = node.watch();
    // The first address refuses connections.
    let client = Client::<Words>::new(&format!("127.0.0.1:1,{address}"));
    assert_eq!(client.submit("hello".into()).await, Ok(Response::Added { count: 1 }));
    let seen = async { while watch.next().await.unwrap().state.is_empty() {} };
    tokio::time::timeout(Duration::from_secs(10), seen).await.unwrap();
    node.shutdown().await.unwrap();
    let client = client.with_timeout(Duration::from_millis(300));
    let failed = client.submit("too late".into()).await;
    assert!(matches!(failed, Err(RequestError::Unavailable { .. } | RequestError::OutcomeUnknown)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_joins_and_replaces_one_that_is_gone() {
    let directory = TempDir::new().unwrap();
    let all = peers(1..=4);
    let three: Vec<String> = all.to_string().split(',').take(3).map(str::to_owned).collect();
    let three: Peers = three.join(",").parse().unwrap();
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(start_node(&directory, id, &three).await);
    }
    nodes[0].submit("before".into()).await.unwrap();
    let files = directory.path().join("4");
    let spec = ServiceSpec::new(Words, NodeId(4), files, &all);
    let fourth = spec.with_start_mode(StartMode::JoinOnly).start().await.unwrap();
    let voters = |metrics: &str| {
        let name = "kafka_server_raftmetrics_number_of_voters ";
        let line = metrics.lines().find(|line| line.starts_with(name));
        line.map(|line| line[name.len()..].to_owned())
    };
    let wait_for_voters = async |expected: &str| {
        let joined = async {
            while voters(&fourth.metrics().await.unwrap()).as_deref() != Some(expected) {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), joined).await.expect(expected);
    };
    wait_for_voters("4").await;
    nodes.remove(0).shutdown().await.unwrap();
    fourth.remove_voter(NodeId(1)).await.unwrap();
    wait_for_voters("3").await;
    nodes.remove(0).shutdown().await.unwrap();
    // Nodes 3 and 4 are a majority of 2, 3 and 4.
    fourth.submit("after".into()).await.unwrap();
    assert_eq!(read_words(&fourth).await, ["before", "after"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_that_would_cost_the_quorum_is_rejected() {
    let directory = TempDir::new().unwrap();
    let peers = peers(1..=3);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(start_node(&directory, id, &peers).await);
    }
    nodes[0].submit("before".into()).await.unwrap();
    for node in &nodes {
        assert_eq!(read_words(node).await, ["before"]);
    }

    // Each remaining node tries to remove the other, so one request is forwarded.
    drop(nodes.pop());
    for (node, other) in nodes.iter().zip([2, 1]) {
        let result = node.remove_voter(NodeId(other)).await;
        let Err(RequestError::Rejected(reason)) = result else { panic!("{result:?}") };
        assert!(reason.contains("voter 3 (directory "), "{reason}");
    }
    nodes[0].submit("after".into()).await.unwrap();

    nodes[0].remove_voter(NodeId(3)).await.unwrap();
    let not_a_voter = RequestError::Rejected("node 3 is not a voter".into());
    assert_eq!(nodes[0].remove_voter(NodeId(3)).await, Err(not_a_voter));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_voter_is_not_removed() {
    let directory = TempDir::new().unwrap();
    let node = start_node(&directory, 1, &peers(1..=1)).await;
    node.submit("before".into()).await.unwrap();
    let result = node.remove_voter(NodeId(1)).await;
    assert!(matches!(result, Err(RequestError::Rejected(_))), "{result:?}");
}

#[tokio::test]
async fn a_node_that_is_not_listed_does_not_start() {
    let peers = peers(1..=3);
    let started = ServiceSpec::new(Words, NodeId(4), Path::new("/nowhere"), &peers).start().await;
    let error = started.err().unwrap().to_string();
    assert!(error.contains("does not contain node 4"), "{error}");
}
