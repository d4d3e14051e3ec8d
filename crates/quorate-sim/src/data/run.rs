//! The data workload: its start, the recovery, and the final checks.

use std::fmt;
use std::time::Duration;

use quorate_broker::replicas::ReplicaStorageConfig;
use quorate_controller::ControllerConfig;
use quorate_metadata::PartitionId;
use quorate_protocol::messages::CreateTopicsRequest;
use quorate_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use quorate_types::{DirectoryId, MonoTime, NodeId, Rng};
use serde::Serialize;

use super::manager_workload::{AnyWorkload, ManagerWorkload};
use super::settings::DurabilitySettings;
use super::simulation::{DataEvent, DataSimulation};
use super::store::disk_faults::TIMEOUT_SESSIONS;
use super::{Disaster, LostWrites, Replication, repair, storage_duties};
use crate::kafka::driver::{Run, Workload};
use crate::kafka::faults::{BrokerFault, FaultMix};
use crate::kafka::spec::ClusterSpec;
use crate::kafka::{KafkaCluster, RunOptions, RunReport};
use crate::simulation::Simulation;
use crate::violation::{CheckResult, InvariantViolation};

pub(super) const TOPIC: &str = "records";
/// How long the cluster may take to start, and to recover after the last fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);
/// How often that is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What has happened to the records of a run.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct DataStats {
    /// The number of entries that leaders have acknowledged.
    pub acknowledged: u64,
    /// The number of entries that consumers have read.
    pub consumed: u64,
    /// The number of new leader epochs.
    pub leader_changes: u64,
    /// The number of unclean elections.
    pub unclean_elections: u64,
    /// How often an operator has requested unclean elections.
    pub forced_elections: u64,
    /// How often a follower has installed a snapshot, or has begun at its leader's start.
    pub snapshots: u64,
    /// With the repair: the number of replicas that have been replaced.
    pub replaced_replicas: u64,
    /// With `quorate::store`: how often a failed replica was rebuilt without a restart.
    pub rebuilt_replicas: u64,
    /// The acknowledged writes that no election could have kept.
    pub lost: LostWrites,
}

impl fmt::Display for DataStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DataStats { acknowledged, leader_changes, unclean_elections, .. } = self;
        write!(f, "{acknowledged} acknowledged, {leader_changes} leader changes, ")?;
        write!(
            f,
            "{unclean_elections} unclean elections, {} snapshots, {}",
            self.snapshots, self.lost
        )
    }
}

/// Runs one seed with brokers whose records `R` replicates. Each run begins with the [duties of the
/// storage](super#the-duties-of-the-storage).
pub fn run<R: Replication>(seed: u64, options: RunOptions) -> RunReport<DataStats> {
    run_seed::<R>(seed, options, ControllerConfig::default(), None, None)
}

/// Like [`run`], but with a manager in the controllers, which receives the requests of `workload`
/// throughout. The active controller is also killed and cut off. A panic of the manager, or a tick
/// that exceeds a batch, is a violation. Only your manager reassigns partitions or deletes topics.
pub fn run_with_manager<R: Replication>(
    seed: u64,
    options: RunOptions,
    workload: impl ManagerWorkload + 'static,
) -> RunReport<DataStats> {
    run_seed::<R>(seed, options, workload.controller_config(), Some(Box::new(workload)), None)
}

/// Like [`run`]. After the faults the quorum is lost and recovered, and then the same number of
/// faults follows.
pub fn run_with_disaster<R: Replication>(
    seed: u64,
    options: RunOptions,
    disaster: Disaster,
) -> RunReport<DataStats> {
    run_seed::<R>(seed, options, ControllerConfig::default(), None, Some(disaster))
}

fn run_seed<R: Replication>(
    seed: u64,
    options: RunOptions,
    controller: ControllerConfig,
    workload: Option<Box<dyn AnyWorkload>>,
    disaster: Option<Disaster>,
) -> RunReport<DataStats> {
    let run = Run { seed, options };
    run.drive(new_simulation::<R>(run, controller, workload, disaster, false))
}

pub(super) fn new_simulation<R: Replication>(
    run: Run,
    controller: ControllerConfig,
    workload: Option<Box<dyn AnyWorkload>>,
    disaster: Option<Disaster>,
    has_watermarks: bool,
) -> DataSimulation<R> {
    let Run { seed, options } = run;
    let mut rng = Rng::new(seed);
    let has_repair = options.has_repair && workload.is_none() && disaster.is_none();
    let broker_count = if has_repair { repair::BROKER_COUNT } else { 3 };
    let mut spec = ClusterSpec { controller, ..random_spec(&mut rng, broker_count) };
    if has_repair {
        spec.controller.replace_after = Some(repair::REPLACE_AFTER);
        spec.controller.rebalance = rng.one_in(2);
    }
    spec.has_forged_requests &= run.has_all_faults();

    let mut settings = if options.has_unsafe_settings {
        DurabilitySettings::random(&mut rng, spec.session_timeout)
    } else {
        DurabilitySettings::SAFE
    };
    if has_repair && rng.one_in(2) {
        settings = settings.with_few_replicas(&mut rng);
    }
    spec.has_elr = settings.has_elr;
    spec.unclean_recovery_timeout = settings.recovery_timeout;
    if has_watermarks {
        // The invariants keep the long timeout, so they excuse no loss by a skipped replica.
        let timeout = spec.session_timeout * TIMEOUT_SESSIONS;
        spec.unclean_recovery_timeout = settings.recovery_timeout.min(timeout);
    }

    let mut simulation = DataSimulation::<R>::new(run.new_nodes(spec, rng), settings);
    simulation.invariants.has_watermarks = has_watermarks;
    simulation.workload = workload;
    simulation.faults.disaster = disaster;
    simulation.has_repair = has_repair;
    simulation
}

fn random_spec(rng: &mut Rng, broker_count: usize) -> ClusterSpec {
    let mut spec = ClusterSpec::random(rng, Some(broker_count));
    spec.clients.clear();
    spec.controllers.truncate(spec.initial_voter_count);

    // Followers leave the ISR by their lag in some runs, and mostly by fencing in the others.
    let max_replica_lag_time = spec.session_timeout * [1, 2, 10][rng.index(3)] / 3;
    for (id, first) in &spec.brokers {
        let directories =
            vec![(*first, "/first".into()), (DirectoryId(rng.uuid()), "/second".into())];
        let mut config = ReplicaStorageConfig::new(directories);
        config.max_replica_lag_time = max_replica_lag_time;
        spec.storages.insert(*id, config);
    }
    spec
}

fn topic_config(name: &str, value: impl ToString) -> CreatableTopicConfig {
    CreatableTopicConfig {
        name: name.to_owned(),
        value: Some(value.to_string()),
        ..Default::default()
    }
}

/// A topic with three replicas.
pub(super) fn create_topic_request(name: &str, num_partitions: i32) -> CreateTopicsRequest {
    let topic = CreatableTopic {
        name: name.to_owned(),
        num_partitions,
        replication_factor: 3,
        ..Default::default()
    };
    CreateTopicsRequest { topics: vec![topic], timeout_ms: 1000, ..Default::default() }
}

impl<R: Replication> Workload for DataSimulation<R> {
    type Stats = DataStats;

    fn nodes(&mut self) -> &mut Simulation<KafkaCluster> {
        &mut self.nodes
    }

    fn start(&mut self) -> CheckResult {
        storage_duties::check::<R>()?;
        self.create_topic()?;
        self.start_producers();
        self.schedule(Duration::ZERO, DataEvent::Consume);
        self.schedule(Duration::ZERO, DataEvent::CheckLogs);
        self.schedule(Duration::ZERO, DataEvent::ApplyAndTrim);
        self.call_manager()?;

        let time = self.fault_time();
        self.run_for(time)
    }

    fn finish(&mut self, run: Run) -> CheckResult {
        if self.has_repair {
            self.finish_repair()?;
        }
        self.wait_until_writable()?;
        if let Some(disaster) = self.faults.disaster {
            self.run_disaster(disaster)?;
            run.inject_faults(self)?;
            self.wait_until_writable()?;
        }

        self.compare_replicas()?;
        if self.has_repair {
            self.fill_disks_with_copies()?;
        }

        // The settings and rules of a manager's controller may forbid removals. After a repair,
        // some brokers are dead.
        let has_removals = self.workload.is_none() && !self.has_repair;
        if has_removals {
            self.reassign_partitions()?;
            self.wait_until_writable()?;
            self.compare_replicas()?;
        }

        let lost = self.invariants.lost_writes();
        let is_safe = self.invariants.settings == DurabilitySettings::SAFE;
        let given_up = if self.invariants.forced_elections > 0 { lost.forced } else { 0 };
        if R::SYNCS_APPENDS && is_safe && lost.total() > given_up {
            return Err(InvariantViolation::new(
                "synced writes survive the loss of one disk",
                lost.to_string(),
            ));
        }

        // Elections rarely lose an applied entry, so random faults would not test a rebuild.
        if self.state_invariants.has_seen_states() && !self.has_repair {
            self.lose_applied_entries()?;
            self.wait_until_writable()?;
            self.compare_replicas()?;
        }

        if has_removals {
            self.recreate_topic()?;
            self.wait_until_writable()?;
            if is_safe {
                self.let_follower_return_late()?;
            }
            self.compare_replicas()?;
            if is_safe {
                self.if_store(DataSimulation::run_disk_faults)?;
                let has_expiry = self.store.retention_bytes.is_none() && run.seed % 3 == 2;
                let story = if has_expiry {
                    DataSimulation::run_expiry
                } else {
                    DataSimulation::run_sick_node
                };
                self.if_store(story)?;
                self.if_store(DataSimulation::run_other_programs)?;
            }
        }
        self.if_store(DataSimulation::wait_for_responses)?;

        if has_removals && is_safe && self.faults.disaster.is_none() {
            self.if_store(DataSimulation::run_lost_change)?;
        }
        Ok(())
    }

    fn into_stats(self) -> (Simulation<KafkaCluster>, DataStats) {
        let stats = DataStats {
            acknowledged: self.invariants.acknowledged,
            consumed: self.invariants.consumed,
            leader_changes: self.invariants.leader_changes,
            unclean_elections: self.invariants.unclean_elections(),
            forced_elections: self.invariants.forced_elections,
            snapshots: self.snapshots,
            replaced_replicas: self.repair_invariants.replaced_replicas(),
            rebuilt_replicas: self.store.rebuilt_replicas,
            lost: self.invariants.lost_writes(),
        };
        (self.nodes, stats)
    }

    fn next_event_time(&self) -> Option<MonoTime> {
        self.queue.next_time()
    }

    fn process_event(&mut self) -> CheckResult {
        self.queue.pop().map_or(Ok(()), |event| self.handle_event(event))
    }

    fn check(&mut self) -> CheckResult {
        self.react_to_nodes()
    }

    fn fault_mix(&self) -> FaultMix {
        FaultMix::Data
    }

    fn brokers(&self) -> Vec<NodeId> {
        self.brokers.keys().copied().collect()
    }

    /// Some faults overlap, and others last until sessions have expired.
    fn fault_time(&mut self) -> Duration {
        let session_timeout = self.nodes.cluster.spec.session_timeout;
        let most = session_timeout * [1, 5, 10, 20][self.nodes.rng.index(4)] / 10;
        self.nodes.rng.duration(Duration::from_millis(1), most)
    }

    /// Faults that pile up leave no partition writable, so most runs end them now and then.
    fn repair_time(&mut self) -> Option<Duration> {
        let rng = &mut self.nodes.rng;
        let most = self.nodes.cluster.spec.session_timeout;
        rng.one_in(self.faults.repair_one_in).then(|| rng.duration(Duration::from_millis(1), most))
    }

    fn before_fault(&mut self) -> CheckResult {
        self.faults.are_active = true;
        self.check_all_logs()?;
        self.inject_manager_fault();
        if let Some(this) = self.as_store() {
            this.damage_replica_at_random();
            this.fail_state_at_random();
        }
        if self.has_repair {
            self.inject_repair_event()?;
        }
        self.force_election_at_random()
    }

    fn after_fault(&mut self, target: NodeId) -> CheckResult {
        self.react_to_nodes()?;
        if self.nodes.rng.one_in(2) {
            self.nodes.start_if_stopped(target)?;
            let controllers = self.nodes.controllers();
            let controller = controllers[self.nodes.rng.index(controllers.len())];
            self.nodes.start_if_stopped(controller)?;
        }
        self.react_to_nodes()
    }

    fn on_power_loss(&mut self, id: NodeId) {
        self.lose_unsynced_records(id);
    }

    fn inject_broker_fault(&mut self, fault: BrokerFault, broker: NodeId) -> CheckResult {
        self.inject(fault, broker)
    }
}

impl<R: Replication> DataSimulation<R> {
    fn compare_replicas(&mut self) -> CheckResult {
        self.producers.iter_mut().for_each(|producer| producer.is_paused = true);
        self.wait_until("all replicas are in sync after the faults", Self::is_in_sync)?;
        self.check_all_logs()?;
        self.if_store(DataSimulation::wait_until_readable)?;
        self.if_store(DataSimulation::wait_for_states)?;
        self.check_all_states()
    }

    /// Ends the faults of the storage, which outlast all others, and waits until the producers can
    /// write again.
    fn wait_until_writable(&mut self) -> CheckResult {
        self.repair_storage()?;
        self.producers.iter_mut().for_each(|producer| producer.acknowledged = 0);
        self.wait_until("each producer gets an acknowledgement after the faults", |this| {
            let mut awaited = this
                .producers
                .iter()
                .filter(|producer| !this.waits_for_dead_broker(producer.partition));
            Ok(awaited.all(|producer| producer.is_paused || producer.acknowledged > 0))
        })
    }

    pub(super) fn wait_until(
        &mut self,
        invariant: &'static str,
        mut is_reached: impl FnMut(&mut Self) -> Result<bool, InvariantViolation>,
    ) -> CheckResult {
        let until = self.nodes.now + RECOVERY_TIMEOUT;
        let mut operator_at = self.nodes.now + RECOVERY_TIMEOUT / 4;
        while self.nodes.now < until {
            self.run_for(POLL_INTERVAL)?;
            if is_reached(self)? {
                return Ok(());
            }

            // A shutdown that was requested during the faults may end only now.
            self.nodes.start_all()?;

            if self.nodes.now >= operator_at {
                operator_at = self.nodes.now + RECOVERY_TIMEOUT / 4;
                self.settle_undecided_partitions()?;
            }
        }

        let partitions: Vec<_> =
            self.partitions.iter().filter_map(|id| self.image().topics().partition(*id)).collect();
        let detail = format!("not within {RECOVERY_TIMEOUT:?}: {partitions:?}");
        Err(InvariantViolation::new(invariant, detail))
    }

    pub(super) fn create_topic(&mut self) -> CheckResult {
        let settings = self.invariants.settings;
        self.nodes.note(None, || format!("{settings:?}"));
        let mut request = create_topic_request(TOPIC, 1 + self.nodes.rng.index(3) as i32);
        request.topics[0].replication_factor = settings.replication_factor as i16;
        request.topics[0].configs = vec![
            topic_config("min.insync.replicas", settings.min_isr),
            topic_config("unclean.leader.election.enable", settings.allows_unclean_election),
        ];
        if let Some(bytes) = self.store.retention_bytes {
            request.topics[0].configs.push(topic_config("retention.bytes", bytes));
        }

        self.wait_until("a topic can be created", |this| {
            if this.image().brokers().filter(|broker| broker.is_active()).count()
                == this.brokers.len()
            {
                this.nodes.send_to_controller(request.clone())?;
            }
            let Some(topic) = this.image().topics().by_name(TOPIC) else {
                return Ok(false);
            };
            let ids = topic.partitions().map(|(index, _)| PartitionId::new(topic.id(), index));
            this.partitions = ids.collect();
            Ok(true)
        })?;
        assert_eq!(self.image().features().is_elr_enabled(), settings.has_elr);
        Ok(())
    }

    /// Whether all replicas are in the ISR, and have the same records, and know that those are
    /// committed.
    pub(super) fn is_in_sync(&mut self) -> Result<bool, InvariantViolation> {
        for id in self.partitions.clone() {
            let isr_size = self.image().topics().partition(id).map_or(0, |state| state.isr.len());
            let last_committed = self.invariants.last_committed_offset(id);
            let logs = self.read_logs(id)?;
            let are_equal = logs
                .iter()
                .all(|log| log.entries == logs[0].entries && log.high_watermark > last_committed);
            let factor = self.invariants.settings.replication_factor;
            let is_in_sync = isr_size == factor && logs.len() == factor && are_equal;
            if !is_in_sync && !self.waits_for_dead_broker(id) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
