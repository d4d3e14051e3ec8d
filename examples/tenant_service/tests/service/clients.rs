//! Clients that send requests straight to workers, and a check of their history with Porcupine.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate::routing::Routes;
use quorate::shards::ShardRef;
use reqwest::{Client, Method, StatusCode};
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::{Process, Site, http_client, wait_until};

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(200);

/// A line of the history, as `checks/interop/linearizability/checker` reads it.
#[derive(Clone, Serialize)]
struct Attempt {
    verb: String,
    key: String,
    value: String,
    outcome: &'static str,
    worker: String,
    start_ns: u128,
    end_ns: u128,
}

struct History {
    start: Instant,
    attempts: Mutex<Vec<Attempt>>,
}

/// Each shard of the tenant `demo` has one key, which is its index.
pub struct Clients {
    shards: Vec<ShardRef>,
    history: Arc<History>,
    tasks: JoinSet<()>,
}

impl Clients {
    /// Waits until the first shard is open.
    pub async fn new(site: &Site) -> Clients {
        let routes = Routes::follow(&site.controller).await.unwrap();
        let first = routes.owner("demo", 0).await.unwrap().shard();
        Clients {
            shards: (0..first.shard_count).map(|index| ShardRef { index, ..first }).collect(),
            history: Arc::new(History { start: Instant::now(), attempts: Mutex::default() }),
            tasks: JoinSet::new(),
        }
    }

    /// From now on, reads and writes every shard at this worker, whether it is the owner or not.
    pub fn send_to(&mut self, worker: &Process) {
        for &shard in &self.shards {
            for method in [Method::GET, Method::PUT] {
                let history = self.history.clone();
                let address = worker.address.clone();
                let client = http_client(ATTEMPT_TIMEOUT);
                self.tasks.spawn(async move {
                    loop {
                        history.send(&client, &address, &method, shard).await;
                        sleep(PAUSE).await;
                    }
                });
            }
        }
    }

    /// Waits until the worker has served a new read and a new write of each shard. Returns how
    /// long that took.
    pub async fn wait_for_service(&self, worker: &Process) -> Duration {
        let start = self.history.start.elapsed();
        let is_served = |shard: &ShardRef, verb: &str| {
            let attempts = self.history.attempts.lock().unwrap();
            let new = attempts.iter().filter(|it| it.start_ns > start.as_nanos());
            let mut served = new.filter(|it| it.outcome == "ok" && it.worker == worker.address);
            served.any(|it| it.verb == verb && it.key == shard.index.to_string())
        };

        let are_served =
            async || self.shards.iter().all(|it| is_served(it, "GET") && is_served(it, "PUT"));
        wait_until("a read and a write of each shard", are_served).await;
        self.history.start.elapsed() - start
    }

    pub async fn assert_linearizable(mut self) {
        self.tasks.shutdown().await;
        let attempts = self.history.attempts.lock().unwrap();
        let lines = attempts.iter().map(|it| serde_json::to_string(it).unwrap() + "\n");
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("history.jsonl");
        fs::write(&path, String::from_iter(lines)).unwrap();

        let output = Command::new("go")
            .args(["run", "-buildvcs=false", "."])
            .args([&path, &path.with_extension("html")])
            .current_dir(
                Path::new(env!("CARGO_MANIFEST_DIR"))
                    .join("../../checks/interop/linearizability/checker"),
            )
            .output()
            .expect("Go is installed");
        assert!(output.status.success(), "{output:?}; see {}", directory.keep().display());
        print!("Porcupine: {}", String::from_utf8_lossy(&output.stdout));
    }
}

impl History {
    async fn send(&self, client: &Client, worker: &str, method: &Method, shard: ShardRef) {
        // The attempt is recorded first, because a write can take effect after the test stops it.
        let number = {
            let mut attempts = self.attempts.lock().unwrap();
            let number = attempts.len();
            let start_ns = self.start.elapsed().as_nanos();
            attempts.push(Attempt {
                verb: method.to_string(),
                key: shard.index.to_string(),
                value: number.to_string(),
                outcome: "unknown",
                worker: worker.to_owned(),
                start_ns,
                end_ns: start_ns,
            });
            number
        };

        let url = format!("http://{worker}/shards/demo/{}?shard={shard}", shard.index);
        let request = client.request(method.clone(), url).body(number.to_string());
        let Ok(response) = request.send().await else { return };
        let status = response.status();
        let Ok(body) = response.text().await else { return };

        let attempt = &mut self.attempts.lock().unwrap()[number];
        attempt.end_ns = self.start.elapsed().as_nanos();
        attempt.outcome = match status {
            StatusCode::OK | StatusCode::NO_CONTENT => "ok",
            StatusCode::MISDIRECTED_REQUEST => "refused",
            _ => "unknown",
        };
        if method == Method::GET {
            attempt.value = body;
        }
    }
}
