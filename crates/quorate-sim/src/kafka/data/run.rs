//! Runs one seed with data: the start, the faults, the recovery, and the final checks.

use std::fmt;
use std::time::Duration;

use quorate_broker::replicas::ReplicaStorageConfig;
use quorate_kafka::Plugins;
use quorate_metadata::PartitionId;
use quorate_protocol::messages::CreateTopicsRequest;
use quorate_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use quorate_types::{DirectoryId, MonoTime, Rng, catch_panic};
use serde::Serialize;

use super::manager_workload::{AnyWorkload, ManagerWorkload};
use super::simulation::{DataEvent, DataSimulation};
use super::{Disaster, Replication};
use crate::event_counts::EventCounts;
use crate::history::RunHistory;
use crate::kafka::false_crashes::fences_crashed_brokers;
use crate::kafka::marks::has_marks;
use crate::kafka::spec::ClusterSpec;
use crate::simulation::Simulation;
use crate::violation::{CheckResult, InvariantViolation};

pub(super) const TOPIC: &str = "records";
/// How long the cluster may take to start, and to recover after the last fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);
/// How often that is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The options of a run with data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct DataRunOptions {
    /// The number of faults.
    pub steps: u32,
    /// Whether to keep the trace.
    pub trace: bool,
}

impl Default for DataRunOptions {
    fn default() -> DataRunOptions {
        DataRunOptions { steps: 10, trace: false }
    }
}

/// The result of a run with data.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct DataRunReport {
    /// The seed.
    pub seed: u64,
    /// The violated invariant, if any.
    pub violation: Option<InvariantViolation>,
    /// The hash of the history.
    pub history_hash: u64,
    /// The virtual time that passed.
    pub time: Duration,
    /// The number of batches that leaders have acknowledged.
    pub acknowledged: u64,
    /// The number of batches that consumers have read.
    pub consumed: u64,
    /// The number of new leader epochs.
    pub leader_changes: u64,
    /// The number of unclean elections. Each may have cost acknowledged records.
    pub unclean_elections: u64,
    /// What happened to the nodes, counted.
    pub counts: EventCounts,
    /// The trace, if it was kept.
    pub lines: Vec<String>,
}

/// Runs one seed with brokers whose records `R` replicates.
pub fn run<R: Replication>(seed: u64, options: DataRunOptions) -> DataRunReport {
    run_seed::<R>(seed, options, Plugins::default(), None, None)
}

/// The same with a manager in the controllers, which gets the requests of `workload` throughout. The active
/// controller is also killed and cut off. A panic of the manager, or a tick that exceeds a batch, is a violation.
pub fn run_with_manager<R: Replication>(
    seed: u64,
    options: DataRunOptions,
    workload: impl ManagerWorkload + 'static,
) -> DataRunReport {
    run_seed::<R>(seed, options, workload.plugins(), Some(Box::new(workload)), None)
}

/// Like [`run`]. After the faults the quorum is lost and recovered, and then as many faults follow.
pub fn run_with_disaster<R: Replication>(
    seed: u64,
    options: DataRunOptions,
    disaster: Disaster,
) -> DataRunReport {
    run_seed::<R>(seed, options, Plugins::default(), None, Some(disaster))
}

fn run_seed<R: Replication>(
    seed: u64,
    options: DataRunOptions,
    plugins: Plugins,
    workload: Option<Box<dyn AnyWorkload>>,
    disaster: Option<Disaster>,
) -> DataRunReport {
    let mut rng = Rng::new(seed);
    let fences_crashed_brokers = fences_crashed_brokers(seed);
    let spec = ClusterSpec { plugins, fences_crashed_brokers, ..random_spec(&mut rng) };
    let nodes = Simulation::of_cluster(spec, rng, RunHistory::new(options.trace));
    let mut simulation = DataSimulation::<R>::new(nodes);
    simulation.workload = workload;

    let violation =
        match catch_panic(|| simulation.run_history(options.steps, has_marks(seed), disaster)) {
            Ok(result) => result.err(),
            Err(panic) => Some(InvariantViolation::new("nothing panics", panic.to_string())),
        };

    let DataSimulation { nodes, invariants, .. } = simulation;
    DataRunReport {
        seed,
        violation,
        history_hash: nodes.history.hash(),
        time: nodes.now.since(MonoTime::ZERO),
        acknowledged: invariants.acknowledged,
        consumed: invariants.consumed,
        leader_changes: invariants.leader_changes,
        unclean_elections: invariants.unclean_elections(),
        counts: nodes.counts,
        lines: nodes.history.into_lines(),
    }
}

fn random_spec(rng: &mut Rng) -> ClusterSpec {
    let mut spec = ClusterSpec::random(rng, Some(3));
    spec.clients.clear();
    spec.controllers.truncate(spec.initial_voter_count);

    // Followers leave the ISR by their lag in some runs, and mostly by fencing in the others.
    let replica_lag_time_max = spec.session_timeout * [1, 2, 10][rng.index(3)] / 3;
    for (id, first) in &spec.brokers {
        let directories =
            vec![(*first, "/first".into()), (DirectoryId(rng.uuid()), "/second".into())];
        let mut config = ReplicaStorageConfig::new(directories);
        config.replica_lag_time_max = replica_lag_time_max;
        spec.storages.insert(*id, config);
    }
    spec
}

/// A topic with the replicas and the minimum ISR that the invariants assume.
pub(super) fn create_topic_request(name: &str, num_partitions: i32) -> CreateTopicsRequest {
    let min_isr = CreatableTopicConfig {
        name: "min.insync.replicas".to_owned(),
        value: Some("2".to_owned()),
        ..Default::default()
    };
    let topic = CreatableTopic {
        name: name.to_owned(),
        num_partitions,
        replication_factor: 3,
        configs: vec![min_isr],
        ..Default::default()
    };
    CreateTopicsRequest { topics: vec![topic], timeout_ms: 1000, ..Default::default() }
}

impl<R: Replication> DataSimulation<R> {
    fn run_history(
        &mut self,
        steps: u32,
        has_marks: bool,
        disaster: Option<Disaster>,
    ) -> CheckResult {
        self.nodes.start_cluster()?;
        self.create_topic()?;
        self.start_clients();
        self.schedule(Duration::ZERO, DataEvent::CheckLogs);
        self.call_manager()?;

        self.run_faults(steps, has_marks)?;
        if let Some(disaster) = disaster {
            self.run_disaster(disaster)?;
            self.run_faults(steps, has_marks)?;
        }

        self.producers.iter_mut().for_each(|producer| producer.is_stopped = true);
        self.wait_until("all replicas are in sync after the faults", |this| Ok(this.is_in_sync()))?;
        self.check_all_logs()
    }

    /// Injects faults, ends them, and waits until the producers can write again.
    fn run_faults(&mut self, steps: u32, has_marks: bool) -> CheckResult {
        // Some faults overlap, and others last until sessions have expired. Faults that pile up leave no
        // partition writable, so most runs end them now and then.
        let repair_one_in = [2, 3, 0][self.nodes.rng.index(3)];
        for _ in 0..steps {
            let session_timeout = self.nodes.cluster.spec.session_timeout;
            let most = session_timeout * [1, 5, 10, 20][self.nodes.rng.index(4)] / 10;
            let pause = self.nodes.rng.duration(Duration::from_millis(1), most);
            self.run_for(pause)?;
            self.check_all_logs()?;

            if self.nodes.rng.one_in(repair_one_in) {
                self.nodes.heal_network();
                self.start_all()?;
                let pause = self.nodes.rng.duration(Duration::from_millis(1), session_timeout);
                self.run_for(pause)?;
            }
            if has_marks {
                self.nodes.change_random_mark()?;
            }
            self.inject_manager_fault();
            self.nodes.inject_false_crash(&Vec::from_iter(self.brokers.keys().copied()));
            self.inject_random_fault()?;
        }
        self.run_for(self.nodes.cluster.spec.session_timeout)?;

        self.heal_all()?;
        self.producers.iter_mut().for_each(|producer| producer.acknowledged = 0);
        self.wait_until("each producer gets an acknowledgement after the faults", |this| {
            Ok(this.producers.iter().all(|producer| producer.acknowledged > 0))
        })
    }

    pub(super) fn wait_until(
        &mut self,
        invariant: &'static str,
        mut is_reached: impl FnMut(&mut Self) -> Result<bool, InvariantViolation>,
    ) -> CheckResult {
        let until = self.nodes.now + RECOVERY_TIMEOUT;
        while self.nodes.now < until {
            self.run_for(POLL_INTERVAL)?;
            if is_reached(self)? {
                return Ok(());
            }

            // A shutdown that was requested during the faults may end only now.
            self.start_all()?;
        }

        let partitions =
            self.partitions.iter().filter_map(|id| self.image().topics().partition(*id));
        let detail = format!("not within {RECOVERY_TIMEOUT:?}: {:?}", Vec::from_iter(partitions));
        Err(InvariantViolation::new(invariant, detail))
    }

    fn create_topic(&mut self) -> CheckResult {
        let request = create_topic_request(TOPIC, 1 + self.nodes.rng.index(3) as i32);

        self.wait_until("a topic can be created", |this| {
            if this.image().brokers().filter(|broker| broker.is_active()).count() == 3 {
                this.nodes.send_to_controller(request.clone())?;
            }
            let topic = this.image().topics().by_name(TOPIC);
            let ids = topic.iter().flat_map(|topic| {
                topic.partitions().map(|(index, _)| PartitionId::new(topic.id(), index))
            });
            this.partitions = ids.collect();
            Ok(!this.partitions.is_empty())
        })?;
        assert!(self.image().features().is_elr_enabled(), "the invariants need the ELR");
        Ok(())
    }

    /// Whether all replicas are in the ISR, and have the same records, and know that those are committed.
    fn is_in_sync(&mut self) -> bool {
        self.partitions.clone().into_iter().all(|id| {
            let isr_size = self.image().topics().partition(id).map_or(0, |it| it.isr.len());
            let last_committed = self.invariants.last_committed_offset(id);
            let logs = self.read_logs(id);
            (isr_size, logs.len()) == (3, 3)
                && logs.iter().all(|log| {
                    log.batches == logs[0].batches && log.high_watermark > last_committed
                })
        })
    }
}

/// A [`DataRunReport`] in JSON.
#[derive(Serialize)]
struct DataRunJson<'a> {
    acknowledged: u64,
    consumed: u64,
    crash_fencings: u64,
    crashes: u64,
    events: u64,
    history: String,
    invariant: Option<&'a str>,
    leader_changes: u64,
    ok: bool,
    seed: u64,
    shutdowns: u64,
    unclean_elections: u64,
    violation: Option<&'a str>,
    virtual_ms: u64,
    wrong_crash_fencings: u64,
}

impl DataRunReport {
    /// The report as a JSON object.
    pub fn json(&self) -> String {
        let violation = self.violation.as_ref();
        let report = DataRunJson {
            acknowledged: self.acknowledged,
            consumed: self.consumed,
            crash_fencings: self.counts.crash_fencings,
            crashes: self.counts.crashes,
            events: self.counts.events,
            history: format!("{:016x}", self.history_hash),
            invariant: violation.map(|violation| violation.invariant),
            leader_changes: self.leader_changes,
            ok: violation.is_none(),
            seed: self.seed,
            shutdowns: self.counts.shutdowns,
            unclean_elections: self.unclean_elections,
            violation: violation.map(|violation| violation.detail.as_str()),
            virtual_ms: self.time.as_millis() as u64,
            wrong_crash_fencings: self.counts.wrong_crash_fencings,
        };
        serde_json::to_string(&report).expect("numbers and strings can be written as JSON")
    }
}

impl fmt::Display for DataRunReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.violation {
            None => write!(f, "seed {}: ok", self.seed)?,
            Some(violation) => write!(f, "seed {}: FAILED {violation}", self.seed)?,
        }
        write!(
            f,
            "; {:.1} s, {} acknowledged, {} crashes, {} leader changes, {} unclean elections",
            self.time.as_secs_f64(),
            self.acknowledged,
            self.counts.crashes,
            self.leader_changes,
            self.unclean_elections,
        )
    }
}
