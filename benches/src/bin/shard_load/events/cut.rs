//! All workers lose the controllers, but the routers do not. The workers are those of the example
//! store, which confirm with their storage, and Porcupine checks the history of their clients.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use quorate::routing::{Route, Routes};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout, timeout_at};

use super::goals::{Figure, Figures, SECOND};
use super::traffic::{index_of, send_line, topic_name};
use super::watched_cluster::WatchedCluster;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(100);

/// One reader and one writer for each shard.
struct Clients {
    routes: Mutex<Routes>,
    start: Instant,
    /// The input of `checks/interop/linearizability/checker`.
    history: Mutex<String>,
    next_value: AtomicUsize,
    unknown_writes: AtomicUsize,
    /// The requests that no worker has served in time.
    timeouts: AtomicUsize,
    is_stopped: AtomicBool,
}

#[derive(Clone, Copy, serde::Serialize)]
#[serde(rename_all = "lowercase")]
enum Outcome {
    Ok,
    Refused,
    Unknown,
}

pub async fn cut_off_all_workers(cluster: &mut WatchedCluster, span: Duration) -> Figures {
    let proxies = cluster.proxies.clone().context("the controllers have no proxies")?;
    let (clients, tasks) = Clients::start(cluster);
    cluster.watch(2 * SECOND).await?;

    // The router restarts later than an absent worker is normally unregistered.
    proxies.set_workers_cut_off(true);
    cluster.watch(span * 3 / 4).await?;
    let restarted = Routes::follow(&cluster.layout.setup.controllers()).await?;
    *clients.routes.lock().unwrap() = restarted;
    cluster.watch(span * 3 / 4).await?;
    ensure!(cluster.shards.iter().all(|it| it.owner.is_none()), "a session has outlasted the cut");
    let failed = clients.timeouts.swap(0, Relaxed) + clients.unknown_writes.swap(0, Relaxed);

    proxies.set_workers_cut_off(false);
    cluster.watch(30 * SECOND).await?;
    clients.is_stopped.store(true, Relaxed);
    tasks.join_all().await;

    let unowned = cluster.shards.iter().filter(|it| it.owner.is_none()).count();
    let unknown = clients.unknown_writes.load(Relaxed);
    Ok(vec![
        Figure::count("failed requests during the cut", failed, 0),
        Figure::count("writes in flight that fail afterwards", unknown, cluster.shards.len()),
        Figure::count("other failed requests afterwards", clients.timeouts.load(Relaxed), 0),
        Figure::count("shards without an owner at the end", unowned, 0),
        Figure::count("ejected workers", cluster.ejected.len(), 0),
        clients.check_history(&cluster.cluster.directory())?,
    ])
}

impl Clients {
    fn start(cluster: &WatchedCluster) -> (Arc<Clients>, JoinSet<()>) {
        let clients = Arc::new(Clients {
            routes: Mutex::new(cluster.cluster.routes.clone()),
            start: Instant::now(),
            history: Mutex::default(),
            next_value: 0.into(),
            unknown_writes: 0.into(),
            timeouts: 0.into(),
            is_stopped: false.into(),
        });

        let mut tasks = JoinSet::new();
        for shard in 0..cluster.shards.len() {
            for verb in ["GET", "PUT"] {
                let clients = clients.clone();
                tasks.spawn(async move {
                    while !clients.is_stopped.load(Relaxed) {
                        clients.send(verb, index_of(shard)).await;
                        sleep(PAUSE).await;
                    }
                });
            }
        }
        (clients, tasks)
    }

    /// Retries a request while that is safe, as a router does.
    async fn send(&self, verb: &str, index: i32) {
        let routes = self.routes.lock().unwrap().clone();
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        while Instant::now() < deadline
            && let Ok(Ok(route)) =
                timeout_at(deadline.into(), routes.owner(&topic_name(0), index)).await
        {
            match self.send_once(verb, &route).await {
                Outcome::Ok => return,
                Outcome::Unknown if verb == "PUT" => {
                    self.unknown_writes.fetch_add(1, Relaxed);
                    return;
                }
                _ => routes.wait_before_retry(&route).await,
            }
        }
        self.timeouts.fetch_add(1, Relaxed);
    }

    async fn send_once(&self, verb: &str, route: &Route) -> Outcome {
        let key = route.index.to_string();
        let written = match verb {
            "PUT" => self.next_value.fetch_add(1, Relaxed).to_string(),
            _ => String::new(),
        };
        let request = format!("{verb} {} {} {key} {written}\n", route.topic, route.shard());

        let start_ns = self.start.elapsed().as_nanos();
        let response = timeout(REQUEST_TIMEOUT, send_line(&route.address, &request)).await;
        let end_ns = self.start.elapsed().as_nanos();

        let response = response.ok().and_then(Result::ok).unwrap_or_default();
        let (status, value) = response.split_once(' ').unwrap_or((&response, &written));
        let outcome = match status {
            "OK" | "VALUE" | "NONE" => Outcome::Ok,
            "NOT_OWNER" => Outcome::Refused,
            _ => Outcome::Unknown,
        };
        let attempt = json!({
            "verb": verb, "key": key, "value": value, "outcome": outcome,
            "worker": route.address, "start_ns": start_ns, "end_ns": end_ns,
        });
        self.history.lock().unwrap().push_str(&format!("{attempt}\n"));
        outcome
    }

    fn check_history(&self, directory: &Path) -> anyhow::Result<Figure> {
        let history = directory.join("history.jsonl");
        fs::write(&history, &*self.history.lock().unwrap())?;

        let source =
            concat!(env!("CARGO_MANIFEST_DIR"), "/../checks/interop/linearizability/checker");
        let mut checker = Command::new("go");
        checker.current_dir(source).args(["run", "-buildvcs=false", "."]);
        checker.arg(history).arg(directory.join("history.html"));
        let output = checker.output().context("Go is needed to build Porcupine")?;

        let text = if output.stdout.is_empty() { output.stderr } else { output.stdout };
        Ok(Figure {
            name: "Porcupine",
            result: String::from_utf8_lossy(&text).trim().to_owned(),
            goal: "Ok".to_owned(),
            is_met: output.status.success(),
        })
    }
}
