//! A service for tests, on real sockets and files.
#![allow(dead_code, reason = "each test uses a part of it")]

use std::net::TcpListener;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

use quorate_service::EncodingError;
use quorate_service::prelude::*;
use tempfile::TempDir;

/// A list of words.
pub struct Words;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Response {
    Added { count: usize },
    Rejected,
}

impl StateMachine for Words {
    type State = OrdMap<usize, String>;
    type Record = String;
    type Request = String;
    type Response = Response;

    fn apply(words: &mut Self::State, word: &String) {
        words.insert(words.len(), word.clone());
    }

    fn snapshot(words: Self::State) -> impl Iterator<Item = String> + Send + 'static {
        words.into_iter().map(|(_, word)| word)
    }

    /// Words are stored as they are.
    fn encode_record(word: &String) -> Result<Vec<u8>, EncodingError> {
        Ok(word.clone().into_bytes())
    }

    fn decode_record(bytes: &[u8]) -> Result<String, EncodingError> {
        Ok(String::from_utf8(bytes.to_vec())?)
    }

    fn handle(
        &self,
        changes: &mut Changes<'_, Self>,
        word: &String,
    ) -> Result<Response, EarlyReturn> {
        assert_ne!(word, "panic", "as requested");
        if word.is_empty() {
            return Ok(Response::Rejected);
        }
        changes.push(word.clone())?;
        let count = changes.state().len();
        Ok(Response::Added { count })
    }
}

/// A port that is free, and stays so while its node is stopped: the system uses higher ones for
/// connections.
pub fn free_port() -> u16 {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let first = std::process::id() % 100 * 100;
    let next = || (10_000 + (first + COUNT.fetch_add(1, Ordering::Relaxed)) % 10_000) as u16;
    std::iter::repeat_with(next)
        .find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok())
        .unwrap()
}

/// Peers on free ports.
pub fn peers(ids: impl IntoIterator<Item = i32>) -> Peers {
    let peers = ids.into_iter().map(|id| format!("{id}@127.0.0.1:{}", free_port()));
    let peers: Vec<String> = peers.collect();
    peers.join(",").parse().unwrap()
}

/// Starts a node. A single one without a directory bootstraps the service.
pub async fn start_node(directory: &TempDir, id: i32, peers: &Peers) -> RunningService<Words> {
    let directory = directory.path().join(id.to_string());
    let is_standalone = !directory.exists() && !peers.to_string().contains(',');
    let mode = if is_standalone { StartMode::Standalone } else { StartMode::BootstrapOrJoin };
    let spec = ServiceSpec::new(Words, NodeId(id), directory, peers);
    spec.with_start_mode(mode).start().await.unwrap()
}

/// Bootstraps a service whose only node has the id 1, and stops it.
pub async fn bootstrap_alone<S: StateMachine>(state_machine: S, peers: &Peers, directory: &Path) {
    let spec = ServiceSpec::new(state_machine, NodeId(1), directory, peers);
    let node = spec.with_start_mode(StartMode::Standalone).start().await.unwrap();
    node.shutdown().await.unwrap();
}

pub async fn read_words(node: &RunningService<Words>) -> Vec<String> {
    let words = node.read().await.unwrap().state;
    words.values().cloned().collect()
}

/// Runs a client whose timeout is the subject of a test, on a clock of its own.
///
/// That clock runs at a fifth of the real speed at most, and stands still while the process gets no
/// CPU time. The nodes run in real time, so they respond in time also on a busy machine.
#[allow(clippy::disallowed_methods, reason = "it waits in real time")]
pub fn on_slow_clock<T>(work: impl Future<Output = T>) -> T {
    const TICK: Duration = Duration::from_millis(5);
    let tick = async {
        loop {
            // A paused clock jumps to the next timer, unless a blocking task is running.
            tokio::task::spawn_blocking(|| std::thread::sleep(5 * TICK)).await.unwrap();
            tokio::time::advance(TICK).await;
        }
    };

    tokio::task::block_in_place(|| {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().start_paused(true).build().unwrap().block_on(async {
            tokio::select! {
                result = work => result,
                never = tick => never,
            }
        })
    })
}
