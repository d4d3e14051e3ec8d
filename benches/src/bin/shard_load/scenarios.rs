//! The scenarios and their goals. Each has a new cluster: three controllers, five workers and 1,000
//! shards.
//!
//! A shard takes 200 ms to warm up, and the session timeout is 3 s. In a rolling replacement, the
//! time that a worker needs to leave includes waiting for the trial of its replacement. While a
//! worker with 50,000 shards leaves, the processes keep two cores busy, so the latency of a
//! heartbeat can include waiting for a core.

use std::fs::File;
use std::io::Write;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use quorate::metadata::Features;
use quorate::protocol::extensions::{Extension, ShardReports, WorkerRegistration};
use quorate::protocol::messages::{BrokerHeartbeatRequest, BrokerRegistrationRequest};
use quorate::protocol::records::Feature;
use quorate::routing::Route;
use quorate::types::Rng;
use quorate_benches::duration_stats::{DurationStats, Millis};
use quorate_examples::sharded_store::Request;
use tokio::time::sleep;

use crate::clients::{Counts, Load, Router, SHARDS, STORE, get_request};
use crate::processes::{Cluster, Setup, wait_until};

const WORKERS: usize = 5;
const SECOND: Duration = Duration::from_secs(1);

/// Whether the goal is met, and the figures.
type Outcome = anyhow::Result<(bool, String)>;

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    Signal,
    Partition,
}

/// Runs the scenarios whose name contains `filter`. Returns whether all have met their goals.
pub async fn run(filter: &str, is_isolated: bool) -> anyhow::Result<bool> {
    let usual = Setup {
        network: 0,
        is_isolated,
        has_proxies: false,
        session: 3 * SECOND,
        warm_up: Duration::from_millis(200),
        has_lease: true,
        has_shared_directory: true,
    };
    let without_lease = Setup { has_lease: false, ..usual };
    let long_session = Setup { session: 9 * SECOND, ..usual };
    let in_memory = Setup { has_shared_directory: false, ..usual };

    let mut has_met_goals = true;
    let mut check =
        async |name: &str, scenario: std::pin::Pin<Box<dyn Future<Output = Outcome>>>| {
            if !name.contains(filter) {
                return anyhow::Ok(());
            }
            print!("{name:<42}");
            std::io::stdout().flush()?;
            if name.contains("cut off") && !is_isolated {
                println!("skipped: it needs root");
                return Ok(());
            }

            let (is_met, figures) = scenario.await.with_context(|| name.to_owned())?;
            println!("{:<7} {figures}", if is_met { "ok" } else { "MISSED" });
            has_met_goals &= is_met;
            Ok(())
        };

    check("rolling replacements", Box::pin(replace_all_workers(usual))).await?;
    check("a fifth worker joins", Box::pin(join_worker(usual))).await?;
    check("pause of a move", Box::pin(measure_pause(in_memory))).await?;
    check("worker frozen", Box::pin(isolate_worker(usual, Fault::Signal))).await?;
    check("worker cut off", Box::pin(isolate_worker(usual, Fault::Partition))).await?;
    check("worker without a lease frozen", Box::pin(isolate_worker(without_lease, Fault::Signal)))
        .await?;
    check(
        "worker without a lease cut off",
        Box::pin(isolate_worker(without_lease, Fault::Partition)),
    )
    .await?;
    check("worker killed", Box::pin(kill_workers(usual))).await?;
    for (setup, session) in [(usual, "3 s"), (long_session, "9 s")] {
        check(
            &format!("controller killed, session of {session}"),
            Box::pin(lose_controller(setup, Fault::Signal)),
        )
        .await?;
        check(
            &format!("controller cut off, session of {session}"),
            Box::pin(lose_controller(setup, Fault::Partition)),
        )
        .await?;
    }
    check(
        "worker with 50,000 shards leaves",
        Box::pin(drain_large_worker(Setup { warm_up: Duration::ZERO, ..in_memory })),
    )
    .await?;
    Ok(has_met_goals)
}

async fn start_under_load(setup: Setup) -> anyhow::Result<(Cluster, Load)> {
    let mut cluster = Cluster::start(setup).await?;
    cluster.add_workers(WORKERS).await?;
    cluster.create_store(STORE, SHARDS).await?;

    let load = Load::start(&cluster.routes);
    sleep(SECOND).await;
    Ok((cluster, load))
}

fn is_correct(counts: &Counts) -> bool {
    counts.stale_reads.load(SeqCst) == 0 && counts.failed_requests.load(SeqCst) == 0
}

/// Goal: nothing is lost, no read is stale, and no request fails. A replacement of all workers
/// moves each shard at most 1.1 times.
async fn replace_all_workers(setup: Setup) -> Outcome {
    let (mut cluster, load) = start_under_load(setup).await?;
    let mut times = Vec::new();
    let grants_before = grant_count(&cluster);
    for _ in 0..3 * WORKERS {
        cluster.add_workers(1).await?;
        let start = Instant::now();
        cluster.workers.remove(0).terminate().await?;
        times.push(start.elapsed());
    }

    let counts = load.finish().await;
    let median = Millis(DurationStats::of(times).median());
    let moves = (grant_count(&cluster) - grants_before) as f64 / f64::from(3 * SHARDS);
    Ok((
        is_correct(&counts) && moves <= 1.1,
        format!("{counts}; a worker leaves in {median}; {moves:.2} moves for each shard"),
    ))
}

/// The sum of the shards' epochs. Each move raises it by one.
fn grant_count(cluster: &Cluster) -> i64 {
    let image = cluster.routes.image();
    let shards = image.topics().iter().flat_map(|topic| topic.partitions());
    shards.map(|(_, shard)| i64::from(shard.leader_epoch.0)).sum()
}

/// Goal: every worker is within 10 % of the mean after 10 s, with at most 1.2 times the fewest
/// moves.
async fn join_worker(setup: Setup) -> Outcome {
    let mut cluster = Cluster::start(setup).await?;
    cluster.add_workers(WORKERS - 1).await?;
    cluster.create_store(STORE, SHARDS).await?;
    let load = Load::start(&cluster.routes);

    let start = Instant::now();
    let grants_before = grant_count(&cluster);
    let share = SHARDS as usize / WORKERS;
    cluster.add_workers(1).await?;
    wait_until("the workers are even", || {
        let routes = cluster.routes.all();
        let count = |address: &str| routes.iter().filter(|route| route.address == address).count();
        cluster.workers.iter().all(|worker| count(&worker.address).abs_diff(share) <= share / 10)
    })
    .await?;
    let time = start.elapsed();

    sleep(3 * SECOND).await;
    let counts = load.finish().await;
    let moves = grant_count(&cluster) - grants_before;
    let is_met = is_correct(&counts) && time <= 10 * SECOND && moves as usize <= share * 12 / 10;
    Ok((is_met, format!("{counts}; even after {:.1} s; {moves} moves", time.as_secs_f64())))
}

/// Goal: a median of at most 10 ms or 15 syncs. The pause is the longest time between two responses
/// to a client that reads without a break.
async fn measure_pause(setup: Setup) -> Outcome {
    let (cluster, _load) = start_under_load(setup).await?;
    cluster.set_balancer_paused(true).await?;
    let mut router = Router::new(&cluster.routes);

    let mut pauses = Vec::new();
    for shard in 0..50 {
        let before = cluster.routes.owner(STORE, shard).await?;
        let target =
            cluster.workers.iter().find(|it| it.address != before.address).context("no worker")?;
        let request =
            Request::Move { name: STORE.to_owned(), shard, address: target.address.clone() };
        cluster.catalog.call(&request).await?;

        // The client starts shortly before the warm-up ends, because it takes a whole core.
        sleep(setup.warm_up * 9 / 10).await;
        let mut longest = Duration::ZERO;
        let mut has_moved = false;
        while !has_moved {
            has_moved = Route::find(&cluster.routes.image(), STORE, shard)
                .is_some_and(|it| it.epoch > before.epoch);
            let start = Instant::now();
            router.send(shard, get_request).await.context("a read has failed")?;
            longest = longest.max(start.elapsed());
        }
        pauses.push(longest);
    }

    let pauses = DurationStats::of(pauses);
    let sync = measure_sync(&cluster)?;
    let goal = Duration::from_millis(10).max(15 * sync);
    Ok((pauses.median() <= goal, format!("{pauses}; a sync takes {}", Millis(sync))))
}

fn measure_sync(cluster: &Cluster) -> anyhow::Result<Duration> {
    let mut file = File::create(cluster.directory().join("probe"))?;
    let mut times = Vec::new();
    for _ in 0..200 {
        let start = Instant::now();
        file.write_all(&[7; 100])?;
        file.sync_data()?;
        times.push(start.elapsed());
    }
    Ok(DurationStats::of(times).median())
}

/// Goal: no stale read with a lease. Without one there must be some, or the check proves nothing.
async fn isolate_worker(setup: Setup, fault: Fault) -> Outcome {
    let (cluster, mut load) = start_under_load(setup).await?;
    cluster.set_balancer_paused(true).await?;
    let worker = &cluster.workers[0];
    let clients = load.connect_to(&worker.address).await?;

    let partition = match fault {
        Fault::Signal => worker.signal("STOP").map(|()| None)?,
        Fault::Partition => Some(worker.cut_off_from_controllers()?),
    };
    load.read_with_old_routes(clients, 2 * setup.session).await;
    worker.signal("CONT")?;
    drop(partition);
    sleep(SECOND).await;

    let counts = load.finish().await;
    let is_met =
        if setup.has_lease { is_correct(&counts) } else { counts.stale_reads.load(SeqCst) > 0 };
    Ok((is_met, counts.to_string()))
}

/// Goal: all shards are open within the session and half a second.
async fn kill_workers(setup: Setup) -> Outcome {
    let (mut cluster, load) = start_under_load(setup).await?;
    cluster.set_balancer_paused(true).await?;
    let mut times = Vec::new();
    for round in 0..4 {
        // The kills fall on different moments between two heartbeats.
        cluster.add_workers(1).await?;
        sleep(round * Duration::from_millis(130)).await;

        let worker = cluster.workers.remove(0);
        let start = Instant::now();
        let address = worker.address.clone();
        drop(worker);
        let open_elsewhere =
            || cluster.routes.all().iter().filter(|route| route.address != address).count();
        wait_until("its shards are open", || open_elsewhere() == SHARDS as usize).await?;
        times.push(start.elapsed());
    }

    let counts = load.finish().await;
    let times = DurationStats::of(times);
    let is_met = is_correct(&counts) && times.quantile(1.0) <= setup.session + SECOND / 2;
    Ok((is_met, format!("{counts}; open again after: {times}")))
}

/// Goal: no shard moves. With the default session no read fails, not even once.
async fn lose_controller(setup: Setup, fault: Fault) -> Outcome {
    let (cluster, load) = start_under_load(setup).await?;
    let before = cluster.routes.all();

    let active = &cluster.controllers[cluster.describe_controllers().await?.1];
    let _partition = match fault {
        Fault::Signal => active.signal("KILL").map(|()| None)?,
        Fault::Partition => Some(active.cut_off()?),
    };
    sleep(setup.session + 6 * SECOND).await;

    let counts = load.finish().await;
    let moved = before.iter().filter(|route| {
        Route::find(&cluster.routes.image(), STORE, route.index).as_ref() != Some(route)
    });
    let moved = moved.count();
    let has_no_retry = setup.session < 9 * SECOND || counts.failed_attempts.load(SeqCst) == 0;
    Ok((
        is_correct(&counts) && moved == 0 && has_no_retry,
        format!("{counts}; {moved} shards have moved"),
    ))
}

/// Goal: at most 10 s, and no other worker's heartbeat takes over 25 ms.
async fn drain_large_worker(setup: Setup) -> Outcome {
    let mut cluster = Cluster::start(setup).await?;
    cluster.set_balancer_paused(true).await?;
    cluster.add_workers(1).await?;
    for store in 0..10 {
        cluster.create_store(&format!("store-{store}"), 5000).await?;
    }
    cluster.add_workers(WORKERS - 1).await?;
    let heartbeat = register_probe(&cluster).await?;

    let start = Instant::now();
    let worker = cluster.workers.remove(0);
    let mut heartbeats = Vec::new();
    let probe = async {
        loop {
            let start = Instant::now();
            let response = cluster.client.send_to_controller(&heartbeat).await?;
            ensure!(
                response.error_code.is_none(),
                "a heartbeat has failed: {}",
                response.error_code
            );
            heartbeats.push(start.elapsed());
            sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        result = worker.terminate() => result?,
        result = probe => result?,
    }
    wait_until("all shards are open", || cluster.routes.all().len() == 50_000).await?;

    let time = start.elapsed();
    let heartbeats = DurationStats::of(heartbeats);
    let is_met = time <= 10 * SECOND && heartbeats.quantile(1.0) <= Duration::from_millis(25);
    Ok((is_met, format!("{:.2} s; heartbeats: {heartbeats}", time.as_secs_f64())))
}

/// Registers a worker that stays fenced, and returns its heartbeat. That takes the same path as
/// those of the others.
async fn register_probe(cluster: &Cluster) -> anyhow::Result<BrokerHeartbeatRequest> {
    let mut features = Features::supported();
    features.insert(Features::TABLES.to_owned(), Features::TABLES_LEVELS);

    let mut request = BrokerRegistrationRequest {
        cluster_id: cluster.describe_controllers().await?.0,
        incarnation_id: Rng::new(1).uuid(),
        features: features.iter().map(|(name, levels)| Feature::new(name, *levels)).collect(),
        ..Default::default()
    };
    WorkerRegistration::default().add_to(&mut request.unknown_tags);
    let response = cluster.client.send_to_controller(&request).await?;

    let mut heartbeat = BrokerHeartbeatRequest {
        broker_epoch: response.broker_epoch,
        want_fence: true,
        ..Default::default()
    };
    ShardReports::default().add_to(&mut heartbeat.unknown_tags);
    Ok(heartbeat)
}
