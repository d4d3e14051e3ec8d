//! The state is changed in place, and yet nobody sees the records of a failed request, or half of a
//! request.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_service::prelude::*;
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::notes::{INVALID, Notes, Request, add, start_notes, start_three};
use crate::common::peers;

#[tokio::test(flavor = "multi_thread")]
async fn requests_do_not_clone_the_state() {
    let directory = TempDir::new().unwrap();
    let nodes = start_three(&directory, &peers(1..=3)).await;
    for count in 1..=100 {
        assert_eq!(nodes[0].submit(add("note")).await, Ok(Some(count)));
    }

    for node in &nodes {
        let list = node.read().await.unwrap().state;
        // This read clones it, and so does each election.
        let clone_count = list.clone_count.load(Ordering::Relaxed);
        assert!(clone_count < 10, "{clone_count}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_requests_between_uncommitted_ones_leave_no_trace() {
    let directory = TempDir::new().unwrap();
    let nodes = Arc::new(start_three(&directory, &peers(1..=3)).await);

    let mut tasks = JoinSet::new();
    for number in 0..300 {
        let nodes = Arc::clone(&nodes);
        tasks.spawn(async move {
            let (request, error) = match number {
                150 => (Request::Add(vec![String::new(); 10_001]), RequestError::TooLarge),
                _ if number % 20 == 3 => {
                    (Request::AddAndPanic("lost".into()), RequestError::Failed)
                }
                _ if number % 20 == 9 => (add(INVALID), RequestError::Failed),
                _ => {
                    let pair = vec![number.to_string(); 2];
                    let count = nodes[0].submit(Request::Add(pair.clone())).await.unwrap();
                    let lengths = nodes.iter().filter_map(RunningService::local_state);
                    assert!(lengths.map(|it| it.state.notes.len()).all(|len| len % 2 == 0));
                    return Some((count.unwrap(), pair));
                }
            };
            assert_eq!(nodes[0].submit(request).await, Err(error));
            None
        });
    }

    // The responses are from the leader's speculative state, and reads from the committed one.
    let mut added: Vec<_> = tasks.join_all().await.into_iter().flatten().collect();
    added.sort();
    assert!(added.iter().map(|(count, _)| *count).eq((1..=added.len()).map(|pairs| 2 * pairs)));
    let expected: Vec<String> = added.into_iter().flat_map(|(_, pair)| pair).collect();
    for node in nodes.iter() {
        assert_eq!(node.read().await.unwrap().state.notes, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_cannot_apply_a_committed_record_stops_and_shows_no_state() {
    let directory = TempDir::new().unwrap();
    let peers = peers(1..=1);
    let files = directory.path().join("1");
    let lenient = ServiceSpec::new(Notes::<false>, NodeId(1), &files, &peers)
        .with_start_mode(StartMode::Standalone)
        .start()
        .await
        .unwrap();
    lenient.submit(Request::Add(vec!["half".into(), INVALID.into()])).await.unwrap();
    lenient.shutdown().await.unwrap();

    let strict = start_notes(&directory, 1, &peers).await;
    assert_eq!(strict.leadership().acquired().await, None);
    assert!(strict.watch().next().await.is_none());
    assert!(strict.local_state().is_none());
    let error = strict.shutdown().await.unwrap_err().to_string();
    assert!(error.contains("cannot apply a committed batch"), "{error}");
    assert!(error.contains("as requested"), "{error}");
}
