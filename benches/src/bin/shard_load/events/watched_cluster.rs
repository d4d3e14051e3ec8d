//! A cluster under load, and the record of which shards it serves.
//!
//! A shard is *unserved* while it has no route, the process of its owner has ended, or a client
//! retries a request for it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use quorate::NodeId;
use quorate::health::{ClusterHealth, HealthCheck};
use quorate::metadata::{ConfigKind, MetadataImage, PartitionId};
use quorate::placement::LabelPlacer;
use quorate::shards::ShardPhase;
use tokio::time::{sleep, timeout};

use super::proxy::Proxies;
use super::traffic::{MAX_TOPIC_SHARDS, Traffic, send_line, topic_name};
use super::worker::{Fault, Loads, Settings};
use crate::processes::{Cluster, Process, Setup};

/// The chart has the largest number of unserved shards in each such interval.
pub const CHART_INTERVAL: Duration = Duration::from_millis(500);

const START_TIMEOUT: Duration = Duration::from_secs(180);

/// The cluster with which an event begins.
#[derive(Clone, Copy)]
pub struct Layout {
    pub setup: Setup,
    pub worker_count: usize,
    pub shard_count: usize,
    /// Whether the topics have a placement rule, which all workers meet.
    pub has_rule: bool,
    /// A worker dies when it has more open shards.
    pub capacity: Option<usize>,
    /// The limit that the workers declare.
    pub max_shards: Option<usize>,
    pub loads: Loads,
    pub requests_per_second: u32,
    pub sample_interval: Duration,
}

/// When a worker whose process ends is started again at its address.
#[derive(Clone, Copy)]
pub enum Restart {
    Never,
    After(Duration),
    /// After a second at first, and then after twice as long each time.
    WithBackoff,
}

struct Worker {
    settings: Settings,
    /// `None` after it has ended.
    process: Option<Process>,
    exit_count: u32,
    restart_at: Option<Instant>,
}

/// What is known about a shard. Workers are numbered in the order in which they were added.
#[derive(Clone, Default)]
pub struct Shard {
    /// The worker that owns it, also if that is still opening it.
    pub owner: Option<usize>,
    pub epoch: i32,
    pub unserved_since: Option<Instant>,
}

/// What has happened since [`WatchedCluster::reset_totals`].
#[derive(Default)]
pub struct Totals {
    pub unserved_shard_seconds: f64,
    /// The longest interruption of each shard that has had one.
    pub interruptions: BTreeMap<usize, Duration>,
    /// How many shards each worker was given.
    pub grants: BTreeMap<usize, usize>,
}

pub struct WatchedCluster {
    pub cluster: Cluster,
    pub layout: Layout,
    pub proxies: Option<Proxies>,
    pub shards: Vec<Shard>,
    pub totals: Totals,
    /// The shards that have ever been quarantined.
    pub quarantined: BTreeSet<usize>,
    /// The unserved shards in each [`CHART_INTERVAL`] since the event began.
    pub chart: Vec<usize>,
    /// The workers that have ever been ejected.
    pub ejected: BTreeSet<NodeId>,
    pub restart: Restart,
    workers: Vec<Worker>,
    /// The registrations of processes that have ended.
    dead_ids: BTreeSet<NodeId>,
    traffic: Option<Arc<Traffic>>,
    event_start: Instant,
    last_sample: Instant,
}

impl WatchedCluster {
    /// Returns when all shards are served, and the clients run.
    pub async fn start(layout: Layout) -> anyhow::Result<WatchedCluster> {
        let proxies = match layout.setup.has_proxies {
            true => Some(Proxies::start(&layout.setup.controllers()).await?),
            false => None,
        };
        let mut this = WatchedCluster {
            cluster: Cluster::start(layout.setup).await?,
            layout,
            proxies,
            shards: vec![Shard::default(); layout.shard_count],
            totals: Totals::default(),
            quarantined: BTreeSet::new(),
            chart: Vec::new(),
            ejected: BTreeSet::new(),
            restart: Restart::Never,
            workers: Vec::new(),
            dead_ids: BTreeSet::new(),
            traffic: None,
            event_start: Instant::now(),
            last_sample: Instant::now(),
        };

        let workers = this.add_workers(layout.worker_count, &Fault::None)?;
        let are_active = |it: &Self| workers.iter().all(|worker| it.active_id(*worker).is_some());
        this.watch_until(START_TIMEOUT, are_active).await?.context("the workers do not start")?;

        for (number, first) in (0..layout.shard_count).step_by(MAX_TOPIC_SHARDS).enumerate() {
            let name = topic_name(number);
            let size = MAX_TOPIC_SHARDS.min(layout.shard_count - first);
            this.cluster.admin.create_single_owner_topic(&name, size as i32).await?;
            if layout.has_rule {
                let key = LabelPlacer::POOL_CONFIG;
                this.cluster.set_config(ConfigKind::TOPIC, &name, key, "disk=ssd").await?;
            }
        }
        let are_served = |it: &Self| it.unserved_count() == 0;
        this.watch_until(START_TIMEOUT, are_served).await?.context("the shards do not open")?;

        let routes = &this.cluster.routes;
        this.traffic = Some(Traffic::start(routes, layout.shard_count, layout.requests_per_second));

        // The first workers are no longer new after this.
        this.watch(Duration::from_secs(5)).await?;
        this.watch_until(Duration::from_secs(5), are_served).await?.context("requests fail")?;
        this.begin_event();
        Ok(this)
    }

    /// Lets the chart and the totals begin now.
    pub fn begin_event(&mut self) {
        self.chart.clear();
        self.event_start = Instant::now();
        self.reset_totals();
    }

    pub fn reset_totals(&mut self) {
        self.totals = Totals::default();
    }

    /// Starts workers, and returns their numbers.
    pub fn add_workers(&mut self, count: usize, fault: &Fault) -> anyhow::Result<Vec<usize>> {
        let setup = self.layout.setup;
        let numbers = self.workers.len()..self.workers.len() + count;
        for number in numbers.clone() {
            let settings = Settings {
                controllers: setup.controllers(),
                address: setup.worker_address(number + 1),
                warm_up: setup.warm_up,
                loads: self.layout.loads,
                capacity: self.layout.capacity,
                max_shards: self.layout.max_shards,
                fault: Fault::None,
            };
            self.workers.push(Worker { settings, process: None, exit_count: 0, restart_at: None });
            self.set_fault(number, fault)?;
            self.start_process(number)?;
        }
        Ok(numbers.collect())
    }

    /// The worker notices it within a tenth of a second.
    pub fn set_fault(&mut self, worker: usize, fault: &Fault) -> anyhow::Result<()> {
        let settings = &mut self.workers[worker].settings;
        settings.fault = fault.clone();

        let path = self.cluster.directory().join(format!("worker-{worker}.json"));
        fs::write(path.with_extension("new"), serde_json::to_vec(settings)?)?;
        Ok(fs::rename(path.with_extension("new"), path)?)
    }

    pub fn set_fault_of_all(&mut self, fault: &Fault) -> anyhow::Result<()> {
        (0..self.workers.len()).try_for_each(|worker| self.set_fault(worker, fault))
    }

    /// Kills all workers, and starts them again with this fault.
    pub fn replace_all_processes(&mut self, fault: &Fault) -> anyhow::Result<()> {
        self.workers.iter_mut().for_each(|worker| worker.process = None);
        self.set_fault_of_all(fault)?;
        (0..self.workers.len()).try_for_each(|worker| self.start_process(worker))
    }

    /// The result of a readiness probe.
    pub async fn is_ready(&self, worker: usize) -> bool {
        let probe = send_line(&self.workers[worker].settings.address, "READY\n");
        matches!(timeout(Duration::from_secs(1), probe).await, Ok(Ok(response)) if response == "OK")
    }

    /// Sends a signal, such as `TERM`, to a worker.
    pub fn signal(&self, worker: usize, name: &str) -> anyhow::Result<()> {
        self.workers[worker].process.as_ref().context("the worker has ended")?.signal(name)
    }

    /// The id with which the running process of a worker is active.
    pub fn active_id(&self, worker: usize) -> Option<NodeId> {
        let image = self.cluster.routes.image();
        let mut ids = self.ids_of(&image, worker).into_iter();
        ids.find(|id| !self.dead_ids.contains(id) && self.has_session(*id))
    }

    pub fn has_session(&self, id: NodeId) -> bool {
        self.cluster.routes.image().broker(id).is_some_and(|it| !it.fenced)
    }

    /// How many sessions of processes that have ended have run out.
    pub fn ended_session_count(&self) -> usize {
        self.dead_ids.iter().filter(|id| !self.has_session(**id)).count()
    }

    pub fn shards_of(&self, worker: usize) -> Vec<usize> {
        (0..self.shards.len()).filter(|at| self.shards[*at].owner == Some(worker)).collect()
    }

    pub fn unserved_count(&self) -> usize {
        self.shards.iter().filter(|shard| shard.unserved_since.is_some()).count()
    }

    pub async fn health(&self) -> ClusterHealth {
        HealthCheck::new(&self.layout.setup.controllers()).cluster().await
    }

    pub async fn watch(&mut self, time: Duration) -> anyhow::Result<()> {
        self.watch_until(time, |_| false).await.map(|_| ())
    }

    /// Takes samples until the condition holds, and returns how long that took. `None` if the time
    /// is over first.
    pub async fn watch_until(
        &mut self,
        time_max: Duration,
        condition: impl Fn(&WatchedCluster) -> bool,
    ) -> anyhow::Result<Option<Duration>> {
        let start = Instant::now();
        loop {
            self.handle_ended_processes()?;
            self.sample();
            if condition(self) {
                return Ok(Some(start.elapsed()));
            }
            if start.elapsed() >= time_max {
                return Ok(None);
            }
            sleep(self.layout.sample_interval).await;
        }
    }

    fn start_process(&mut self, number: usize) -> anyhow::Result<()> {
        // A process that has crashed at once may have registered later than its end was noticed.
        self.dead_ids.extend(self.ids_of(&self.cluster.routes.image(), number));

        let worker = &mut self.workers[number];
        let Settings { address, controllers, warm_up, .. } = &worker.settings;
        let args = if self.layout.setup.has_shared_directory {
            format!(
                "worker {address} {controllers} {} --shared-directory shared",
                warm_up.as_millis()
            )
        } else {
            format!("faulty-worker worker-{number}.json")
        };
        worker.restart_at = None;
        worker.process = Some(self.cluster.start_process(&worker.settings.address, &args)?);
        Ok(())
    }

    /// The registrations at the address of a worker.
    fn ids_of(&self, image: &MetadataImage, worker: usize) -> Vec<NodeId> {
        let address = &self.workers[worker].settings.address;
        let is_there = |id: &NodeId| image.worker(*id).is_some_and(|it| it.address == *address);
        image.brokers().map(|it| it.id).filter(is_there).collect()
    }

    fn handle_ended_processes(&mut self) -> anyhow::Result<()> {
        for number in 0..self.workers.len() {
            if self.workers[number].process.take_if(Process::has_ended).is_some() {
                self.dead_ids.extend(self.ids_of(&self.cluster.routes.image(), number));

                let worker = &mut self.workers[number];
                let delay = match self.restart {
                    Restart::Never => None,
                    Restart::After(delay) => Some(delay),
                    Restart::WithBackoff => Some(Duration::from_secs(1 << worker.exit_count)),
                };
                worker.exit_count += 1;
                worker.restart_at = delay.map(|delay| Instant::now() + delay);
            }
            if self.workers[number].restart_at.is_some_and(|at| at <= Instant::now()) {
                self.start_process(number)?;
            }
        }
        Ok(())
    }

    fn sample(&mut self) {
        let image = self.cluster.routes.image();
        let now = Instant::now();
        self.ejected.extend(image.ejected_workers());

        let mut numbers = BTreeMap::new();
        for number in 0..self.workers.len() {
            numbers.extend(self.ids_of(&image, number).into_iter().map(|id| (id, number)));
        }

        for (topic_number, shards) in self.shards.chunks_mut(MAX_TOPIC_SHARDS).enumerate() {
            let topic = image.topics().by_name(&topic_name(topic_number));
            let mut partitions = topic.iter().flat_map(|topic| topic.partitions());

            for (at, shard) in (topic_number * MAX_TOPIC_SHARDS..).zip(shards) {
                let Some(((index, partition), topic)) = partitions.next().zip(topic) else {
                    shard.unserved_since.get_or_insert(now);
                    continue;
                };
                let phase = ShardPhase::of(&partition);
                shard.owner = phase.owner().and_then(|id| numbers.get(&id).copied());

                let epoch = std::mem::replace(&mut shard.epoch, partition.leader_epoch.0);
                if let Some(owner) = shard.owner.filter(|_| epoch != shard.epoch) {
                    *self.totals.grants.entry(owner).or_default() += 1;
                }
                if phase == ShardPhase::Unowned
                    && is_quarantined(&image, PartitionId::new(topic.id(), index))
                {
                    self.quarantined.insert(at);
                }

                // An interruption lasts until the first sample without it.
                if let Some(since) = shard.unserved_since {
                    let longest = self.totals.interruptions.entry(at).or_default();
                    *longest = (now - since).max(*longest);
                    self.totals.unserved_shard_seconds += (now - self.last_sample).as_secs_f64();
                }

                // A last owner has no lease, so it serves only if it can confirm with its storage.
                let mut routed = phase.serving_owner();
                if routed.is_none() && self.layout.setup.has_shared_directory {
                    let last_owner = image.last_owner(PartitionId::new(topic.id(), index));
                    routed = last_owner.map(|it| it.worker);
                }
                let is_served = routed.is_some_and(|id| !self.dead_ids.contains(&id))
                    && !self.traffic.as_ref().is_some_and(|it| it.is_failing(at));
                shard.unserved_since = (!is_served).then(|| shard.unserved_since.unwrap_or(now));
            }
        }
        self.last_sample = now;

        let slot = (now - self.event_start).div_duration_f64(CHART_INTERVAL) as usize;
        let count = self.unserved_count();
        self.chart.resize(slot + 1, count);
        self.chart[slot] = self.chart[slot].max(count);
    }
}

fn is_quarantined(image: &MetadataImage, shard: PartitionId) -> bool {
    image.shard_failure(shard).is_some_and(|it| it.is_quarantined())
}
