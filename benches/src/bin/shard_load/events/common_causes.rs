//! Events in which one cause hits many workers: releases, restarts, and a lack of memory.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

use super::goals::{Figure, Figures, SECOND, describe};
use super::watched_cluster::{Restart, WatchedCluster};
use super::worker::{DEATHS_FILE, Fault};

/// How long a rollout waits for a new worker. It outlasts the timeout of a hanging `open`.
const READINESS_TIMEOUT: Duration = Duration::from_secs(75);

pub async fn roll_back_bad_release(
    cluster: &mut WatchedCluster,
    fault: &Fault,
    restart: Restart,
    span: Duration,
) -> Figures {
    cluster.restart = restart;
    cluster.replace_all_processes(fault)?;
    cluster.watch(span).await?;
    ensure!(death_count(cluster) > 0, "the bad release has crashed no worker");

    cluster.replace_all_processes(&Fault::None)?;
    let time = cluster.watch_until(90 * SECOND, |it| it.unserved_count() == 0).await?;
    Ok(vec![Figure::time("from the rollback until all shards are served", time, 20 * SECOND)])
}

pub async fn kill_once(cluster: &mut WatchedCluster) -> Figures {
    let id = cluster.active_id(0).context("it has no session")?;
    cluster.restart = Restart::After(Duration::ZERO);
    cluster.signal(0, "KILL")?;

    let share = cluster.shards.len() / cluster.layout.worker_count;
    let has_share = |it: &WatchedCluster| {
        !it.has_session(id) && it.unserved_count() == 0 && it.shards_of(0).len() * 10 >= share * 9
    };
    let time = cluster.watch_until(90 * SECOND, has_share).await?;
    Ok(vec![
        Figure::time("from the kill until it has its share", time, 20 * SECOND),
        Figure::count("ejected workers", cluster.ejected.len(), 0),
    ])
}

/// Kills some of the workers, all of which die above a number of shards.
pub async fn crash_near_capacity(
    cluster: &mut WatchedCluster,
    count: usize,
    restart: Restart,
    span: Duration,
) -> Figures {
    cluster.restart = restart;
    (0..count).try_for_each(|worker| cluster.signal(worker, "KILL"))?;
    cluster.watch(span / 3).await?;

    let mut figures = vec![Figure::count("further deaths", death_count(cluster), 0)];
    let mut surplus = 0;
    if let (Restart::Never, Some(limit)) = (restart, cluster.layout.max_shards) {
        surplus =
            cluster.shards.len().saturating_sub((cluster.layout.worker_count - count) * limit);

        let problems = Vec::from_iter(cluster.health().await.problems.iter().map(describe));
        let report = problems.iter().find(|text| text.contains("capacity is missing"));
        figures.push(Figure {
            name: "health",
            is_met: report.is_some_and(|text| text.contains(&format!("{surplus} shards"))),
            result: report.cloned().unwrap_or_else(|| problems.join(" | ")),
            goal: format!("says that capacity is missing for {surplus} shards"),
        });
    }
    figures.push(Figure::count("unserved shards at the end", cluster.unserved_count(), surplus));
    Ok(figures)
}

pub async fn roll_out_bad_release(
    cluster: &mut WatchedCluster,
    fault: &Fault,
    is_paused: bool,
) -> Figures {
    cluster.cluster.set_balancer_paused(is_paused).await?;
    let replaced_count = roll_out(cluster, fault).await?;
    Ok(vec![Figure::count("good workers that were replaced", replaced_count, 0)])
}

/// The old and the new workers have the same `fault`, which is that of a shard.
pub async fn roll_out_good_release(
    cluster: &mut WatchedCluster,
    fault: &Fault,
    is_paused: bool,
) -> Figures {
    cluster.cluster.set_balancer_paused(is_paused).await?;
    cluster.set_fault_of_all(fault)?;
    let corrupt_count = usize::from(*fault != Fault::None);
    let is_steady = |it: &WatchedCluster| it.unserved_count() == corrupt_count;
    cluster.watch_until(60 * SECOND, is_steady).await?.context("the shard does not fail")?;

    let start = Instant::now();
    let remaining = cluster.layout.worker_count - roll_out(cluster, fault).await?;
    let result = format!("{remaining}, after {:.0} s", start.elapsed().as_secs_f64());
    cluster.watch_until(10 * SECOND, is_steady).await?;
    Ok(vec![
        Figure { result, ..Figure::count("old workers that remain", remaining, 0) },
        Figure::count("unserved shards at the end", cluster.unserved_count(), corrupt_count),
    ])
}

/// Acts like a Deployment with `maxSurge: 1` and `maxUnavailable: 0`, which starts the next worker
/// while the previous one still leaves. Returns how many workers it has replaced.
async fn roll_out(cluster: &mut WatchedCluster, fault: &Fault) -> anyhow::Result<usize> {
    for old in 0..cluster.layout.worker_count {
        let new = cluster.add_workers(1, fault)?[0];
        let deadline = Instant::now() + READINESS_TIMEOUT;
        while !cluster.is_ready(new).await {
            if Instant::now() >= deadline {
                ensure!(cluster.active_id(new).is_some(), "the new worker has no session");
                return Ok(old);
            }
            cluster.watch(SECOND / 10).await?;
        }
        cluster.signal(old, "TERM")?;
    }
    Ok(cluster.layout.worker_count)
}

/// The workers that have ended by themselves.
fn death_count(cluster: &WatchedCluster) -> usize {
    let deaths = fs::read_to_string(cluster.cluster.directory().join(DEATHS_FILE));
    deaths.map_or(0, |text| text.lines().count())
}
