//! What happens in each event, and its goals.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use quorate::health::{ClusterHealth, Problem};
use serde::Serialize;

use super::common_causes::{
    crash_near_capacity, kill_once, roll_back_bad_release, roll_out_bad_release,
    roll_out_good_release,
};
use super::cut::cut_off_all_workers;
use super::traffic::{index_of, weight_of};
use super::watched_cluster::{Restart, WatchedCluster};
use super::worker::{DEATHS_FILE, Fault, Loads, READ_ONLY};

pub const SECOND: Duration = Duration::from_secs(1);

/// A result beside its goal.
#[derive(Serialize)]
pub struct Figure {
    pub name: &'static str,
    pub result: String,
    pub goal: String,
    pub is_met: bool,
}

impl Figure {
    pub fn count(name: &'static str, count: usize, max: usize) -> Figure {
        Figure { name, result: count.to_string(), goal: format!("≤ {max}"), is_met: count <= max }
    }

    /// `None` is a time that was longer than the wait.
    pub fn time(name: &'static str, time: Option<Duration>, max: Duration) -> Figure {
        let result = time.map_or("never".to_owned(), |it| format!("{:.2} s", it.as_secs_f64()));
        let is_met = time.is_some_and(|time| time <= max);
        Figure { name, result, goal: format!("≤ {} s", max.as_secs()), is_met }
    }

    fn unserved(cluster: &WatchedCluster, max: usize) -> Figure {
        let seconds = cluster.totals.unserved_shard_seconds.ceil() as usize;
        Figure::count("unserved shard-seconds", seconds, max)
    }
}

pub type Figures = anyhow::Result<Vec<Figure>>;

/// Why shards are not served, in an event about the health check.
#[derive(Clone, Copy, PartialEq)]
pub enum Outage {
    NoWorker,
    OpensFail,
    OpensHang,
    NoLease,
}

#[derive(Clone)]
pub enum Action {
    /// Four broken workers join, and are repaired later.
    BrokenWorkersJoin {
        fault: Fault,
        has_failover: bool,
    },
    /// Four broken workers join, and a good one gets a signal.
    GoodWorkerStops {
        fault: Fault,
        signal: &'static str,
    },
    WritesFail,
    CrashLoop {
        period: Duration,
    },
    DeadlyShards {
        count: usize,
    },
    SlowDisk,
    /// A fifth worker joins, and all are to be even within that time.
    WorkerJoins {
        time_max: Duration,
    },
    Outage(Outage),
    /// All workers get a release that crashes, which is rolled back later.
    BadRelease {
        fault: Fault,
        restart: Restart,
    },
    OneKill,
    CrashesNearCapacity {
        count: usize,
        restart: Restart,
    },
    WorkersCutOff,
    BadRollout {
        fault: Fault,
        is_paused: bool,
    },
    GoodRollout {
        fault: Fault,
        is_paused: bool,
    },
}

impl Action {
    /// `span` is how long a lasting fault is watched.
    pub async fn run(self, cluster: &mut WatchedCluster, span: Duration) -> Figures {
        match self {
            Action::BrokenWorkersJoin { fault, has_failover } => {
                join_broken_workers(cluster, &fault, has_failover, span).await
            }
            Action::GoodWorkerStops { fault, signal } => {
                stop_good_worker(cluster, &fault, signal).await
            }
            Action::WritesFail => fail_writes(cluster, span).await,
            Action::CrashLoop { period } => crash_in_a_loop(cluster, period, span).await,
            Action::DeadlyShards { count } => make_shards_deadly(cluster, count).await,
            Action::SlowDisk => open_on_slow_disk(cluster).await,
            Action::WorkerJoins { time_max } => join_worker(cluster, time_max, span).await,
            Action::Outage(outage) => check_health(cluster, outage).await,
            Action::BadRelease { fault, restart } => {
                roll_back_bad_release(cluster, &fault, restart, span).await
            }
            Action::OneKill => kill_once(cluster).await,
            Action::CrashesNearCapacity { count, restart } => {
                crash_near_capacity(cluster, count, restart, span).await
            }
            Action::WorkersCutOff => cut_off_all_workers(cluster, span).await,
            Action::BadRollout { fault, is_paused } => {
                roll_out_bad_release(cluster, &fault, is_paused).await
            }
            Action::GoodRollout { fault, is_paused } => {
                roll_out_good_release(cluster, &fault, is_paused).await
            }
        }
    }
}

async fn join_broken_workers(
    cluster: &mut WatchedCluster,
    fault: &Fault,
    has_failover: bool,
    span: Duration,
) -> Figures {
    let broken = cluster.add_workers(4, fault)?;
    cluster.watch(span / 3).await?;
    if has_failover {
        // The active controller has found the broken workers by now, and its successor has to do
        // that again.
        let (_, active) = cluster.cluster.describe_controllers().await?;
        cluster.cluster.controllers[active].signal("KILL")?;
    }
    cluster.watch(span * 2 / 3).await?;

    let interrupted = cluster.totals.interruptions.values().filter(|it| **it > SECOND).count();
    let interrupted_max = if has_failover { 20 } else { 10 };
    let mut figures = vec![
        Figure::unserved(cluster, 300),
        Figure::count("shards interrupted for over a second", interrupted, interrupted_max),
    ];

    cluster.set_fault_of_all(&Fault::None)?;
    let share = cluster.shards.len() / 8;
    let have_shares = |it: &WatchedCluster| {
        let has_share = |worker: &usize| it.shards_of(*worker).len() * 10 >= share * 9;
        it.unserved_count() == 0 && broken.iter().all(has_share)
    };
    let time = cluster.watch_until(150 * SECOND, have_shares).await?;
    figures.push(Figure::time("from the repair until they have their share", time, 120 * SECOND));
    Ok(figures)
}

async fn stop_good_worker(cluster: &mut WatchedCluster, fault: &Fault, signal: &str) -> Figures {
    cluster.add_workers(4, fault)?;
    cluster.watch(15 * SECOND).await?;

    let shards = cluster.shards_of(0);
    let id = cluster.active_id(0).context("it has no session")?;
    ensure!(!shards.is_empty(), "the good worker has lost its shards already");
    cluster.signal(0, signal)?;
    let name = if signal == "KILL" {
        let has_ended = |it: &WatchedCluster| !it.has_session(id);
        cluster.watch_until(30 * SECOND, has_ended).await?.context("its session does not end")?;
        "from the end of its session until its shards are open"
    } else {
        "from the start of its leave until its shards are open"
    };

    let time = cluster.watch_until(40 * SECOND, |it| have_left(it, &shards, 0)).await?;
    Ok(vec![Figure::time(name, time, 2 * SECOND)])
}

/// Whether other workers serve all these shards.
fn have_left(cluster: &WatchedCluster, shards: &[usize], worker: usize) -> bool {
    let mut shards = shards.iter().map(|at| &cluster.shards[*at]);
    shards.all(|shard| shard.owner != Some(worker) && shard.unserved_since.is_none())
}

async fn fail_writes(cluster: &mut WatchedCluster, span: Duration) -> Figures {
    cluster.set_fault(0, &Fault::FailingWrites)?;
    cluster.watch(span).await?;

    // The write that releases a shard is retried until it succeeds, so the interruption covers all
    // further releases.
    let longest = cluster.totals.interruptions.values().max().copied();
    let returned = cluster.totals.grants.get(&0).copied().unwrap_or(0);
    let trials_max = 1 + span.as_secs() as usize / 60;
    Ok(vec![
        Figure::time("longest time from a release until it is served", longest, 2 * SECOND),
        Figure::count("shards that go back to the worker", returned, trials_max),
    ])
}

async fn crash_in_a_loop(
    cluster: &mut WatchedCluster,
    period: Duration,
    span: Duration,
) -> Figures {
    cluster.restart = Restart::After(Duration::ZERO);
    let worker = cluster.add_workers(1, &Fault::None)?[0];

    let mut next_crash = Instant::now() + period;
    let mut end = None;
    while end.is_none_or(|end| Instant::now() < end) {
        cluster.watch(SECOND / 20).await?;
        if Instant::now() >= next_crash {
            cluster.signal(worker, "KILL")?;
            next_crash += period;
        }
        if end.is_none() && cluster.ended_session_count() >= 2 {
            cluster.reset_totals();
            end = Some(Instant::now() + span);
        }
    }
    Ok(vec![
        Figure::count("quarantined shards", cluster.quarantined.len(), 0),
        Figure::unserved(cluster, 600),
    ])
}

/// The shards become deadly while they are open. They open again, among hundreds of others, when
/// their owner crashes.
async fn make_shards_deadly(cluster: &mut WatchedCluster, count: usize) -> Figures {
    let owned = cluster.shards_of(0);
    ensure!(owned.len() > count, "the first worker has too few shards");
    let deadly =
        Vec::from_iter(owned.iter().copied().skip(1).step_by(owned.len() / count).take(count));
    cluster
        .set_fault_of_all(&Fault::DeadlyShards(deadly.iter().copied().map(index_of).collect()))?;
    cluster.restart = Restart::After(Duration::ZERO);
    cluster.watch(SECOND / 2).await?;
    cluster.signal(0, "KILL")?;

    let has_ended = |it: &WatchedCluster| {
        deadly.iter().all(|shard| it.quarantined.contains(shard)) && it.unserved_count() == count
    };
    cluster.watch_until(150 * SECOND, has_ended).await?;
    cluster.watch(10 * SECOND).await?;

    let deaths = fs::read_to_string(cluster.cluster.directory().join(DEATHS_FILE))?;
    let deaths_of = |shard: &usize| deaths.lines().filter(|it| *it == shard.to_string()).count();
    let health = cluster.health().await;
    let quarantines = health.problems.iter().filter(|it| describe(it).contains("quarantine"));
    let named = Vec::from_iter(quarantines.flat_map(named_shards));

    let missing =
        deadly.iter().filter(|it| !cluster.quarantined.contains(it) || !named.contains(it));
    let others = cluster.quarantined.iter().filter(|shard| !deadly.contains(shard));
    Ok(vec![
        Figure::count(
            "most deaths by one shard",
            deadly.iter().map(deaths_of).max().unwrap_or(0),
            5,
        ),
        Figure::count("deadly shards not quarantined and named", missing.count(), 0),
        Figure::count("other quarantined shards", others.count(), 0),
    ])
}

async fn open_on_slow_disk(cluster: &mut WatchedCluster) -> Figures {
    let shards = cluster.shards_of(0);
    let id = cluster.active_id(0).context("it has no session")?;
    cluster.set_fault(1, &Fault::SlowDisk)?;
    cluster.signal(0, "KILL")?;

    // The first `open` follows the end of the session.
    let has_ended = |it: &WatchedCluster| !it.has_session(id);
    cluster.watch_until(30 * SECOND, has_ended).await?.context("its session does not end")?;
    let time = cluster.watch_until(150 * SECOND, |it| have_left(it, &shards, 0)).await?;
    Ok(vec![Figure::time("from the first open until all are open", time, 80 * SECOND)])
}

/// The true load of a shard, of which its reports are noisy samples.
fn true_load(cluster: &WatchedCluster, shard: usize) -> u64 {
    if cluster.layout.loads == Loads::Zero { 1 } else { weight_of(index_of(shard)) }
}

/// The largest deviation of a worker from the mean, in percent.
fn deviation_percent(cluster: &WatchedCluster) -> f64 {
    let mut loads = vec![0; cluster.layout.worker_count + 1];
    for (at, shard) in cluster.shards.iter().enumerate() {
        if let Some(owner) = shard.owner {
            loads[owner] += true_load(cluster, at);
        }
    }

    let mean = loads.iter().sum::<u64>() as f64 / loads.len() as f64;
    loads.iter().map(|load| 100.0 * (*load as f64 / mean - 1.0).abs()).fold(0.0, f64::max)
}

/// A lower bound: the largest shards give a new worker 90 % of the mean.
fn fewest_moves(cluster: &WatchedCluster) -> usize {
    let mut loads = Vec::from_iter((0..cluster.shards.len()).map(|at| true_load(cluster, at)));
    loads.sort_unstable();

    let mut lacking = loads.iter().sum::<u64>() * 9 / 10 / (cluster.layout.worker_count as u64 + 1);
    let mut moves = 0;
    while lacking > 0 {
        lacking = lacking.saturating_sub(loads.pop().unwrap_or(lacking));
        moves += 1;
    }
    moves
}

async fn join_worker(cluster: &mut WatchedCluster, time_max: Duration, span: Duration) -> Figures {
    let epoch_sum =
        |it: &WatchedCluster| it.shards.iter().map(|it| it.epoch as usize).sum::<usize>();
    let before = epoch_sum(cluster);

    // The averages need some measurements. Moves meanwhile count too.
    if cluster.layout.loads != Loads::Zero {
        cluster.watch(span / 4).await?;
        cluster.begin_event();
    }
    cluster.add_workers(1, &Fault::None)?;
    let is_even = |it: &WatchedCluster| deviation_percent(it) <= 10.0 && it.unserved_count() == 0;
    let start = Instant::now();
    let time = cluster.watch_until(120 * SECOND, |it| deviation_percent(it) <= 10.0).await?;

    // Noise must not move shards afterwards either.
    cluster.watch((span / 2).saturating_sub(start.elapsed()).max(5 * SECOND)).await?;
    cluster.watch_until(5 * SECOND, is_even).await?;
    let moves = epoch_sum(cluster) - before;
    let fewest = fewest_moves(cluster);
    Ok(vec![
        Figure::time("until the workers are even", time, time_max),
        Figure::count("deviation at the end, %", deviation_percent(cluster).ceil() as usize, 10),
        Figure {
            result: format!("{moves}, {:.2} times the fewest", moves as f64 / fewest as f64),
            ..Figure::count("moves", moves, fewest * 13 / 10)
        },
    ])
}

/// The problem with the states of its shards.
pub fn describe(problem: &Problem) -> String {
    let state = problem.partitions.examples.first().and_then(|it| it.shard_state.as_ref());
    format!("{problem} {}", state.map_or("", |state| state))
}

fn named_shards(problem: &Problem) -> impl Iterator<Item = usize> {
    problem.partitions.examples.iter().map(|it| it.index as usize)
}

/// The first problem that names shards, all of which are unserved, and has these words in its
/// reason.
fn find_report(cluster: &WatchedCluster, health: &ClusterHealth, reason: &str) -> Option<String> {
    let is_unserved = |shard: usize| cluster.shards[shard].unserved_since.is_some();
    let is_true = |it: &&Problem| named_shards(it).count() > 0 && named_shards(it).all(is_unserved);
    health.problems.iter().filter(is_true).map(describe).find(|text| text.contains(reason))
}

async fn check_health(cluster: &mut WatchedCluster, outage: Outage) -> Figures {
    let reason = match outage {
        Outage::NoWorker => {
            (1..cluster.layout.worker_count)
                .try_for_each(|worker| cluster.signal(worker, "KILL"))?;
            "no worker"
        }
        Outage::OpensFail => cluster.set_fault_of_all(&Fault::ReadOnly).map(|()| READ_ONLY)?,
        Outage::OpensHang => cluster.set_fault_of_all(&Fault::HangingOpens).map(|()| "opening")?,
        // If another worker had a lease, the shards would move there.
        Outage::NoLease => "no lease",
    };
    match &cluster.proxies {
        Some(proxies) => proxies.drop_heartbeat_responses(),
        None => cluster.signal(0, "KILL")?,
    }

    let has_begun = |it: &WatchedCluster| it.unserved_count() > 0;
    cluster.watch_until(30 * SECOND, has_begun).await?.context("all shards are still served")?;
    let bound = cluster.layout.setup.session + 10 * SECOND;
    cluster.watch(bound).await?;

    let health = cluster.health().await;
    let report = find_report(cluster, &health, reason);
    let all_problems = || Vec::from_iter(health.problems.iter().map(describe)).join(" | ");
    Ok(vec![Figure {
        name: "health after the session and 10 s",
        is_met: report.is_some(),
        result: report.unwrap_or_else(all_problems),
        goal: format!("names unserved shards, and says \"{reason}\""),
    }])
}
