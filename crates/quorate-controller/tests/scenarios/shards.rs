//! Single-owner topics: the handover, the lease, and shards that do not open.

use std::time::Duration;

use quorate_controller::Plugins;
use quorate_controller::records::feature_level_record;
use quorate_engine::EngineConfig;
use quorate_metadata::shards::{SINGLE_OWNER_CONFIG, ShardFailure, ShardPhase};
use quorate_metadata::{Features, PartitionId};
use quorate_placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, TopicDescriber, UsableBroker,
};
use quorate_protocol::extensions::{
    Extension, LeaseRenewal, ShardReport, ShardReports, WorkerRegistration,
};
use quorate_protocol::messages::alter_partition_reassignments::{
    ReassignablePartition, ReassignableTopic,
};
use quorate_protocol::messages::create_partitions::CreatePartitionsTopic;
use quorate_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use quorate_protocol::messages::elect_leaders::TopicPartitions;
use quorate_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
    BrokerHeartbeatRequest, BrokerHeartbeatResponse, BrokerRegistrationRequest,
    CreatePartitionsRequest, CreatePartitionsResponse, ElectLeadersRequest, ElectLeadersResponse,
    UnregisterBrokerRequest, UnregisterBrokerResponse,
};
use quorate_protocol::records::Feature;
use quorate_types::{ErrorCode, NodeId, Rng, Uuid};

use crate::cluster::TestController;

pub const SESSION: Duration = Duration::from_secs(9);
pub const STEP: Duration = Duration::from_millis(100);

pub fn open(owner: i32) -> ShardPhase {
    ShardPhase::Open { owner: NodeId(owner) }
}

pub fn opening(owner: i32) -> ShardPhase {
    ShardPhase::Opening { owner: NodeId(owner) }
}

/// A cluster with the single-owner topic `t`, and workers that do only what the test says.
pub struct Shards(pub TestController);

impl Shards {
    /// The first worker has opened all shards.
    pub fn new(shards: i32, workers: i32) -> Shards {
        Shards::with_plugins(shards, workers, Default::default())
    }

    pub fn with_plugins(shards: i32, workers: i32, plugins: Plugins) -> Shards {
        Shards::with_limits(shards, workers, plugins, EngineConfig::default())
    }

    /// A step of an operation ends after one record.
    fn with_small_steps(shards: i32, workers: i32) -> Shards {
        let mut limits = EngineConfig::default();
        limits.max_step_records = 1;
        Shards::with_limits(shards, workers, Plugins::default(), limits)
    }

    fn with_limits(shards: i32, workers: i32, plugins: Plugins, limits: EngineConfig) -> Shards {
        let mut cluster = Shards(TestController::with_engine_limits(limits, |config| {
            config.shards_enable = true;
            config.plugins = plugins;
            config
                .bootstrap_records
                .as_mut()
                .unwrap()
                .push(feature_level_record(Features::TABLES, 1));
        }));
        cluster.add_worker(1);
        assert_eq!(cluster.create("t", shards, 1), ErrorCode::None);
        cluster.open_all(1);
        (2..=workers).for_each(|id| cluster.add_worker(id));
        cluster
    }

    pub fn registration(&mut self, id: i32) -> BrokerRegistrationRequest {
        let mut request = self.0.registration_request(id);
        request.features.push(Feature::new(Features::TABLES, Features::TABLES_LEVELS));
        request
    }

    pub fn register_worker(&mut self, id: i32) -> ErrorCode {
        self.register_worker_at(id, "", -1)
    }

    pub fn register_worker_at(&mut self, id: i32, address: &str, max_shards: i32) -> ErrorCode {
        let mut request = self.registration(id);
        request.log_dirs.clear();
        let worker = WorkerRegistration {
            has_lease: true,
            is_ephemeral: true,
            address: address.into(),
            max_shards,
            ..Default::default()
        };
        worker.add_to(&mut request.unknown_tags);
        self.0.send_registration(&request).error_code
    }

    pub fn add_worker(&mut self, id: i32) {
        assert_eq!(self.register_worker(id), ErrorCode::None);
        assert!(!self.heartbeat(id, Vec::new(), |_| {}).is_fenced);
    }

    pub fn create(&mut self, name: &str, shards: i32, replication_factor: i16) -> ErrorCode {
        let key = SINGLE_OWNER_CONFIG.into();
        let value = Some("true".into());
        let topic = CreatableTopic {
            name: name.into(),
            num_partitions: shards,
            replication_factor,
            configs: vec![CreatableTopicConfig { name: key, value, ..Default::default() }],
            ..Default::default()
        };
        self.0.create_topic(topic).error_code
    }

    pub fn heartbeat(
        &mut self,
        id: i32,
        reports: Vec<ShardReport>,
        change: impl FnOnce(&mut BrokerHeartbeatRequest),
    ) -> BrokerHeartbeatResponse {
        let mut request = self.0.heartbeat_request(id);
        ShardReports { reports, ..Default::default() }.add_to(&mut request.unknown_tags);
        change(&mut request);
        self.0.send_heartbeat(request)
    }

    /// Lets time pass, while these workers send heartbeats.
    pub fn run(&mut self, time: Duration, alive: &[i32]) {
        for _ in 0..time.as_millis() / STEP.as_millis() {
            self.0.node.advance_time(STEP);
            alive.iter().for_each(|id| drop(self.heartbeat(*id, Vec::new(), |_| {})));
        }
    }

    pub fn id(&self, index: i32) -> PartitionId {
        PartitionId::new(self.0.node.state().topics().by_name("t").unwrap().id(), index)
    }

    /// A report about the current epoch of a shard.
    pub fn new_report(&self, index: i32, kind: i8) -> ShardReport {
        let id = self.id(index);
        let shard = self.0.node.state().topics().partition(id).unwrap();
        let is_of_target = matches!(kind, ShardReport::PREPARED | ShardReport::PREPARE_FAILED);
        let epoch = if is_of_target { shard.partition_epoch.0 } else { shard.leader_epoch.0 };
        ShardReport { topic_id: id.topic.0, index, kind, epoch, ..Default::default() }
    }

    pub fn report(&mut self, worker: i32, index: i32, kind: i8) -> ShardPhase {
        let report = self.new_report(index, kind);
        self.heartbeat(worker, vec![report], |_| {});
        self.phase(index)
    }

    /// Lets a worker open its shards of all topics.
    pub fn open_all(&mut self, worker: i32) {
        let shards = self.0.node.state().topics().leaders_on(NodeId(worker));
        let reports = shards.map(|(id, shard)| ShardReport {
            topic_id: id.topic.0,
            index: id.index,
            kind: ShardReport::OPENED,
            epoch: shard.leader_epoch.0,
            ..Default::default()
        });
        let reports = Vec::from_iter(reports);
        self.heartbeat(worker, reports, |_| {});
    }

    pub fn indexes(&self) -> std::ops::Range<i32> {
        0..self.0.node.state().topics().by_name("t").unwrap().partition_count() as i32
    }

    pub fn phase(&self, index: i32) -> ShardPhase {
        self.0.node.state().shard_phase("t", index).unwrap()
    }

    pub fn failure(&self, index: i32) -> Option<ShardFailure> {
        self.0.node.state().shard_failure(self.id(index))
    }

    pub fn reassign(&mut self, replicas: Option<&[i32]>) -> ErrorCode {
        let partition =
            ReassignablePartition { replicas: replicas.map(Vec::from), ..Default::default() };
        let topics = vec![ReassignableTopic {
            name: "t".into(),
            partitions: vec![partition],
            ..Default::default()
        }];
        let request = AlterPartitionReassignmentsRequest { topics, ..Default::default() };
        let response: AlterPartitionReassignmentsResponse = self.0.send_request(request);
        response.responses[0].partitions[0].error_code
    }

    pub fn elect(&mut self, election_type: i8) -> ErrorCode {
        let topic =
            TopicPartitions { topic: "t".into(), partitions: vec![0], ..Default::default() };
        let request = ElectLeadersRequest {
            election_type,
            topic_partitions: Some(vec![topic]),
            ..Default::default()
        };
        let response: ElectLeadersResponse = self.0.send_request(request);
        response.replica_election_results[0].partition_result[0].error_code
    }

    pub fn delete(&mut self) {
        assert_eq!(
            self.0.delete_topics(&[(Some("t"), Uuid::ZERO)]).responses[0].error_code,
            ErrorCode::None
        );
    }
}

#[test]
fn a_move_is_prepare_close_open_and_survives_a_failover_in_each_phase() {
    let owner = NodeId(1);
    let target = NodeId(2);
    let mut cluster = Shards::new(1, 2);
    assert_eq!(cluster.reassign(Some(&[2])), ErrorCode::None);
    assert_eq!(cluster.phase(0), ShardPhase::Preparing { owner, target });

    for (worker, kind, next) in [
        (2, ShardReport::PREPARED, ShardPhase::Closing { owner, target: Some(target) }),
        (1, ShardReport::CLOSED, opening(2)),
        (2, ShardReport::OPENED, open(2)),
    ] {
        let before = cluster.phase(0);
        cluster.0.node.fail_over();
        cluster.run(2 * SESSION, &[1, 2]);
        assert_eq!(cluster.reassign(Some(&[2])), ErrorCode::None, "a retry");
        assert_eq!(
            cluster.report(3 - worker, 0, kind),
            before,
            "only the worker whose turn it is counts"
        );
        assert_eq!(cluster.report(worker, 0, kind), next);
    }
}

#[test]
fn a_delayed_report_neither_ends_a_later_grant_nor_advances_a_later_move() {
    let mut cluster = Shards::new(1, 2);
    cluster.reassign(Some(&[2]));
    let prepared = cluster.new_report(0, ShardReport::PREPARED);
    cluster.reassign(None);
    cluster.reassign(Some(&[2]));
    cluster.heartbeat(2, vec![prepared], |_| {});
    assert!(matches!(cluster.phase(0), ShardPhase::Preparing { .. }));

    // The target dies, so the owner gets the shard again.
    cluster.report(2, 0, ShardReport::PREPARED);
    cluster.run(SESSION + STEP, &[1]);
    let closed = cluster.new_report(0, ShardReport::CLOSED);
    assert_eq!(cluster.report(1, 0, ShardReport::CLOSED), opening(1));
    assert_eq!(cluster.report(1, 0, ShardReport::OPENED), open(1));

    let end = cluster.0.node.end();
    cluster.heartbeat(1, vec![closed], |_| {});
    assert_eq!(cluster.0.node.end(), end);
}

#[test]
fn the_death_of_the_target_cancels_a_move_and_that_of_the_owner_completes_it() {
    for (alive, expected) in [([1, 3], open(1)), ([2, 3], opening(2))] {
        let mut cluster = Shards::new(1, 3);
        cluster.create("u", 30, 1);
        [2, 3].into_iter().for_each(|id| cluster.open_all(id));
        cluster.reassign(Some(&[2]));
        cluster.run(SESSION + STEP, &alive);
        assert_eq!(cluster.phase(0), expected);
    }
}

#[test]
fn shards_that_have_to_stay_do_not_keep_a_drain_from_later_shards() {
    let mut limits = EngineConfig::default();
    limits.max_step_records = 2;
    let mut cluster = Shards::with_limits(1, 1, Plugins::default(), limits);
    let set = |cluster: &mut Shards, key, value| {
        assert_eq!(cluster.0.alter_configs((4, "1"), &[(0, key, Some(value))]), ErrorCode::None);
    };

    // Reading this rule spends the budget of a heartbeat.
    set(&mut cluster, "quorate.labels", "only=1");
    cluster.0.set_topic_config("t", "quorate.placement.pool", &format!("only=1|{:0500}", 0));
    assert_eq!(cluster.create("later", 1, 1), ErrorCode::None);
    cluster.open_all(1);

    cluster.add_worker(2);
    set(&mut cluster, "quorate.mark", "drain");
    cluster.run(STEP * 5, &[1, 2]);
    assert_eq!(cluster.phase(0), open(1));
    assert_eq!(cluster.0.image().shard_phase("later", 0).unwrap().target(), Some(NodeId(2)));
}

#[test]
fn the_death_of_the_owner_cancels_a_trial() {
    let mut cluster = Shards::new(1, 2);
    cluster.create("u", 30, 1);
    cluster.open_all(2);
    cluster.add_worker(3);

    cluster.reassign(Some(&[3]));
    cluster.run(SESSION + STEP, &[2, 3]);
    assert_eq!(cluster.phase(0), opening(2));
}

#[test]
fn nothing_takes_a_shard_from_a_worker_before_its_session_ends() {
    let mut cluster = Shards::new(1, 2);
    cluster.0.node.fail_over();
    cluster.run(SESSION - STEP, &[2]);

    assert_eq!(cluster.0.unregister_broker(1), ErrorCode::InvalidRequest);
    assert_eq!(cluster.register_worker(1), ErrorCode::DuplicateBrokerRegistration);
    assert_eq!([cluster.elect(0), cluster.elect(1)], [ErrorCode::ElectionNotNeeded; 2]);
    assert!(!cluster.heartbeat(1, Vec::new(), |request| request.want_fence = true).is_fenced);
    assert_eq!(cluster.phase(0), open(1));

    cluster.reassign(Some(&[2]));
    cluster.report(2, 0, ShardReport::PREPARED);
    assert_eq!(cluster.reassign(None), ErrorCode::ReassignmentInProgress);
    assert_eq!(cluster.reassign(Some(&[1])), ErrorCode::ReassignmentInProgress);
    cluster.delete();
    cluster.run(SESSION - STEP, &[2]);
    assert_eq!(cluster.phase(0).owner(), Some(NodeId(1)));

    cluster.run(2 * STEP, &[2]);
    assert_eq!(cluster.phase(0), opening(2));
}

#[test]
fn a_worker_that_does_not_follow_the_log_gets_no_renewal_and_loses_its_shards() {
    let mut cluster = Shards::new(1, 2);
    let stuck_at = cluster.0.node.end().0 - 1;
    cluster.create("other", 1, 1);

    let mut renewals = Vec::new();
    for _ in 0..=SESSION.as_secs() {
        let response =
            cluster.heartbeat(1, Vec::new(), |request| request.current_metadata_offset = stuck_at);
        renewals.extend(
            LeaseRenewal::find_in(&response.unknown_tags).map(|it| it.log_end > stuck_at + 1),
        );
        cluster.run(Duration::from_secs(1), &[2]);
    }
    assert_eq!(renewals, [false], "there is one renewal, because nothing was revoked");
    assert_eq!(cluster.phase(0), opening(2));
    assert_eq!(cluster.failure(0), None, "the worker still runs, so no shard has crashed it");
}

/// Sends a heartbeat of worker 1, which is catching up from `applied_end`. Returns whether the
/// renewal counts at once, or `None` if there is no renewal.
fn renew_while_catching_up(cluster: &mut Shards, applied_end: i64) -> Option<bool> {
    let mut request = cluster.0.heartbeat_request(1);
    request.current_metadata_offset = applied_end - 1;
    ShardReports { is_catching_up: true, ..Default::default() }.add_to(&mut request.unknown_tags);
    let response = cluster.0.send_heartbeat(request);
    LeaseRenewal::find_in(&response.unknown_tags).map(|it| it.log_end <= applied_end)
}

/// Worker 1 lacks a new topic. Returns the end of what it has applied.
fn cluster_with_lagging_worker() -> (Shards, i64) {
    let mut cluster = Shards::new(1, 2);
    cluster.run(STEP, &[1, 2]);
    let applied_end = cluster.0.node.end().0;
    cluster.create("other", 1, 1);
    assert_eq!(renew_while_catching_up(&mut cluster, applied_end), Some(true));
    (cluster, applied_end)
}

#[test]
fn a_worker_that_is_catching_up_keeps_its_lease_for_three_sessions() {
    let (mut cluster, applied_end) = cluster_with_lagging_worker();
    for second in 1..=40 {
        cluster.run(Duration::from_secs(1), &[2]);
        let renewal = renew_while_catching_up(&mut cluster, applied_end);
        assert_eq!(renewal, (second <= 27).then_some(true), "after {second} s");
    }
    assert_eq!(cluster.phase(0), opening(2));
}

#[test]
fn a_worker_that_is_catching_up_must_first_apply_what_takes_something_from_it() {
    let grow = |cluster: &mut Shards| {
        let name = "t".to_owned();
        let topic =
            CreatePartitionsTopic { name, count: 2, assignments: None, ..Default::default() };
        let request = CreatePartitionsRequest { topics: vec![topic], ..Default::default() };
        let _: CreatePartitionsResponse = cluster.0.send_request(request);
    };
    let fail_over = |cluster: &mut Shards| cluster.0.node.fail_over();

    for revoke in [Shards::delete, grow, fail_over] {
        let (mut cluster, applied_end) = cluster_with_lagging_worker();
        assert_eq!(renew_while_catching_up(&mut cluster, applied_end), Some(true));
        revoke(&mut cluster);
        for _ in 0..2 {
            assert_eq!(renew_while_catching_up(&mut cluster, applied_end), Some(false));
        }
    }
}

#[test]
fn a_worker_that_returns_while_it_is_catching_up_does_not_revive_its_lost_grants() {
    let mut cluster = Shards::new(1, 2);
    cluster.run(SESSION, &[1, 2]);
    let applied_end = cluster.0.node.end().0;
    cluster.run(SESSION * 3 / 2, &[2]);
    assert_eq!(cluster.phase(0), opening(2));

    for _ in 0..3 {
        assert_eq!(renew_while_catching_up(&mut cluster, applied_end), Some(false));
    }
}

#[test]
fn idle_workers_write_nothing_and_a_dead_one_is_removed_later() {
    let mut cluster = Shards::new(10, 3);
    let end = cluster.0.node.end();
    cluster.run(3 * SESSION, &[1, 2, 3]);
    assert_eq!(cluster.0.node.end(), end);

    cluster.run(Duration::from_secs(60), &[1, 2]);
    assert!(cluster.0.node.state().broker(NodeId(3)).unwrap().fenced);
    cluster.run(2 * SESSION, &[1, 2]);
    assert!(cluster.0.node.state().broker(NodeId(3)).is_none());
}

#[test]
fn a_move_to_a_worker_at_its_limit_is_refused() {
    let mut cluster = Shards::new(2, 1);
    let mut request = cluster.registration(2);
    request.log_dirs.clear();
    WorkerRegistration { max_shards: 1, ..Default::default() }.add_to(&mut request.unknown_tags);
    assert_eq!(cluster.0.send_registration(&request).error_code, ErrorCode::None);
    cluster.heartbeat(2, Vec::new(), |_| {});

    // The first move of a request counts against the second one.
    let partitions = Vec::from_iter(cluster.indexes().map(|partition_index| {
        ReassignablePartition { partition_index, replicas: Some(vec![2]), ..Default::default() }
    }));
    let topics = vec![ReassignableTopic { name: "t".into(), partitions, ..Default::default() }];
    let request = AlterPartitionReassignmentsRequest { topics, ..Default::default() };
    let response: AlterPartitionReassignmentsResponse = cluster.0.send_request(request);

    let errors = response.responses[0].partitions.iter().map(|it| it.error_code);
    let refusals = Vec::from_iter(errors.filter(|error| !error.is_none()));
    assert_eq!(refusals, [ErrorCode::InvalidReplicaAssignment]);
    assert_eq!(cluster.0.node.state().topics().broker_counts(NodeId(2)).replicas, 1);
}

#[test]
fn shards_go_only_to_workers_and_replicas_only_to_brokers() {
    let mut cluster = Shards::new(1, 1);
    let request = cluster.registration(7);
    cluster.0.send_registration(&request);
    cluster.0.unfence_broker(7);

    let topic = |name: &str, replication_factor| CreatableTopic {
        name: name.into(),
        num_partitions: 8,
        replication_factor,
        ..Default::default()
    };
    assert_eq!(cluster.0.create_topic(topic("one", 1)).error_code, ErrorCode::None);
    assert_eq!(
        cluster.0.create_topic(topic("two", 2)).error_code,
        ErrorCode::InvalidReplicationFactor
    );
    assert_eq!(cluster.create("shards", 8, 1), ErrorCode::None);
    assert_eq!(cluster.create("copies", 8, 2), ErrorCode::InvalidReplicationFactor);

    let counts =
        [1, 7].map(|id| cluster.0.node.state().topics().broker_counts(NodeId(id)).replicas);
    assert_eq!(counts, [9, 8]);
    assert_eq!(cluster.reassign(Some(&[7])), ErrorCode::InvalidReplicaAssignment);
    assert_eq!(cluster.reassign(Some(&[1, 7])), ErrorCode::InvalidReplicaAssignment);

    cluster.run(SESSION + STEP, &[1]);
    assert_eq!(cluster.register_worker(7), ErrorCode::InvalidRegistration);
}

#[test]
fn a_shard_that_keeps_failing_is_tried_less_and_less_often() {
    // Its `open` fails, or succeeds before the first write releases it.
    for opens in [false, true] {
        let mut cluster = Shards::new(1, 2);
        let mut workers = Vec::new();
        for _ in 0..1200 {
            if let Some(NodeId(owner)) = cluster.phase(0).owner() {
                if opens {
                    cluster.report(owner, 0, ShardReport::OPENED);
                }
                cluster.report(owner, 0, ShardReport::FAILED);
                workers.push(owner);
            }
            cluster.run(STEP, &[1, 2]);
        }

        // Nine attempts until the pause has grown to 10 s, and then six to eight a minute.
        assert!((19..24).contains(&workers.len()), "{} attempts in two minutes", workers.len());
        assert!(workers.windows(2).all(|pair| pair[0] != pair[1]), "{workers:?}");
    }
}

#[test]
fn no_shard_is_blamed_when_all_workers_die_together() {
    let mut cluster = Shards::new(30, 3);
    cluster.run(SESSION, &[1, 2, 3]);
    cluster.run(5 * STEP, &[2, 3]);
    cluster.run(5 * STEP, &[3]);
    cluster.run(2 * SESSION, &[]);
    assert!(cluster.indexes().all(|index| cluster.failure(index).is_none()));

    cluster.add_worker(4);
    cluster.run(Duration::from_secs(1) + STEP, &[4]);
    assert!(cluster.indexes().all(|index| cluster.phase(index) == opening(4)));
}

#[test]
fn a_second_deletion_gives_up_on_a_shard_that_keeps_failing() {
    let mut cluster = Shards::new(2, 1);
    cluster.delete();
    cluster.run(2 * Duration::from_secs(1), &[1]);
    assert_eq!(cluster.report(1, 1, ShardReport::DELETED), ShardPhase::Deleted);

    for failures in 1..=5 {
        assert_eq!(cluster.report(1, 0, ShardReport::FAILED), ShardPhase::Unowned);
        cluster.delete();
        assert_eq!(cluster.phase(0) == ShardPhase::Deleted, failures == 5);
        cluster.run(Duration::from_secs(1), &[1]);
    }
    assert!(
        cluster.0.node.state().topics().is_empty() && cluster.0.node.state().tables().is_empty()
    );
}

#[test]
fn a_close_from_before_a_deletion_does_not_count_as_one() {
    let mut cluster = Shards::new(1, 2);
    cluster.reassign(Some(&[2]));
    cluster.report(2, 0, ShardReport::PREPARED);
    cluster.delete();
    assert_eq!(cluster.report(1, 0, ShardReport::CLOSED), opening(2));
}

#[test]
fn a_worker_leaves_although_no_other_can_prepare() {
    let mut cluster = Shards::new(1, 2);
    let leave = |request: &mut BrokerHeartbeatRequest| request.want_shut_down = true;
    assert!(!cluster.heartbeat(1, Vec::new(), leave).should_shut_down);
    cluster.report(2, 0, ShardReport::PREPARE_FAILED);

    let closed = cluster.new_report(0, ShardReport::CLOSED);
    assert!(cluster.heartbeat(1, vec![closed], leave).should_shut_down);
    assert_eq!(cluster.phase(0), opening(2));
    assert!(cluster.0.node.state().broker(NodeId(1)).is_none());
}

/// Panics for the shard 0 unless it is new, and gives the others to the worker with the largest id.
struct FaultyPlacer;

impl ReplicaPlacer for FaultyPlacer {
    fn place(
        &self,
        _: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        workers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        assert!(spec.start_partition != 0 || topic.replicas(0).is_none(), "a bug");
        let last = Vec::from_iter(workers.iter().map(|worker| worker.id).max());
        Ok(vec![last; spec.partitions as usize])
    }
}

#[test]
fn the_placer_chooses_each_next_owner_and_its_panic_costs_one_shard() {
    let plugins = Plugins::default().with_placer(FaultyPlacer);
    let mut cluster = Shards::with_plugins(3, 4, plugins);
    cluster.run(SESSION + 3 * STEP, &[2, 3, 4]);

    assert_eq!(
        [0, 1, 2].map(|index| cluster.phase(index)),
        [ShardPhase::Unowned, opening(4), opening(4)]
    );
    assert!(cluster.failure(0).unwrap().reason.contains("the placer panicked"));
    assert!(cluster.0.node.errors().is_empty());
}

#[test]
fn the_balancer_tries_a_worker_that_cannot_prepare_or_open_ever_more_rarely() {
    for fails_to_prepare in [true, false] {
        let mut cluster = Shards::new(8, 2);
        let mut attempts_by_minute = [0; 3];
        for attempts in &mut attempts_by_minute {
            for _ in 0..600 {
                cluster.run(STEP, &[1, 2]);
                if let Some(job) = cluster.0.node.hold_jobs().pop() {
                    job.run();
                }

                for index in cluster.indexes() {
                    let phase = cluster.phase(index);
                    *attempts += usize::from(matches!(phase, ShardPhase::Preparing { .. }));
                    let (worker, kind) = match phase {
                        ShardPhase::Preparing { .. } if fails_to_prepare => {
                            (2, ShardReport::PREPARE_FAILED)
                        }
                        ShardPhase::Preparing { .. } => (2, ShardReport::PREPARED),
                        ShardPhase::Closing { .. } => (1, ShardReport::CLOSED),
                        _ if phase == opening(1) => (1, ShardReport::OPENED),
                        _ if phase == opening(2) => (2, ShardReport::FAILED),
                        _ => continue,
                    };
                    cluster.report(worker, index, kind);
                }
            }
        }

        // In the end it is one trial a minute.
        let [first, _, last] = attempts_by_minute;
        assert!((1..=2).contains(&first) && last == 1, "{attempts_by_minute:?}");
    }
}

#[test]
fn plans_that_hang_are_given_up_and_their_number_is_limited() {
    let mut cluster = Shards::new(8, 2);
    let mut hanging = Vec::new();
    for _ in 0..300 {
        cluster.run(Duration::from_secs(1), &[1, 2]);
        hanging.extend(cluster.0.node.hold_jobs().pop());
    }
    assert_eq!(hanging.len(), 4);
    assert!(cluster.0.node.soft_state().balancer.status().failure.is_some());

    // Their results come too late.
    let end = cluster.0.node.state().topics().broker_counts(NodeId(2));
    hanging.into_iter().for_each(|job| job.run());
    cluster.run(Duration::from_secs(2), &[1, 2]);
    assert_eq!(cluster.0.node.state().topics().broker_counts(NodeId(2)), end);
    assert!(cluster.0.node.hold_jobs().pop().is_some());
}

#[test]
fn the_shards_of_a_worker_that_leaves_go_to_the_new_one() {
    let mut cluster = Shards::new(8, 1);
    cluster.add_worker(2);
    assert_eq!(cluster.create("u", 20, 1), ErrorCode::None);
    cluster.open_all(2);
    cluster.add_worker(3);

    // One shard is its trial, and the others follow when that is open.
    let leave = |request: &mut BrokerHeartbeatRequest| request.want_shut_down = true;
    cluster.heartbeat(1, Vec::new(), leave);
    assert!((1..8).all(|index| cluster.phase(index) == open(1)));
    cluster.report(3, 0, ShardReport::PREPARED);
    cluster.report(1, 0, ShardReport::CLOSED);
    cluster.report(3, 0, ShardReport::OPENED);

    cluster.heartbeat(1, Vec::new(), leave);
    assert!((1..8).all(|index| cluster.phase(index).target() == Some(NodeId(3))));
}

#[test]
fn evidence_of_a_crash_does_not_shorten_a_lease() {
    let mut cluster = Shards::new(1, 2);
    let worker = cluster.0.broker(1).clone();
    let now = cluster.0.node.now();
    cluster.0.node.soft_state_mut().managers.sessions.on_broker_crashed(&worker, now);

    cluster.run(SESSION - STEP, &[2]);
    assert_eq!(cluster.phase(0), open(1));
}

#[test]
fn a_worker_that_has_closed_its_connections_gets_no_shards() {
    let mut cluster = Shards::new(8, 3);
    cluster.run(SESSION - STEP, &[2, 3]);
    cluster.0.node.soft_state_mut().managers.sessions.on_broker_disconnected(NodeId(2));

    cluster.run(STEP * 3, &[3]);
    assert!((0..8).all(|shard| cluster.phase(shard) == opening(3)));
}

#[test]
fn the_death_of_a_worker_that_was_only_cut_off_does_not_count_after_it_has_left() {
    let mut cluster = Shards::new(1, 2);
    cluster.run(SESSION + STEP, &[2]);
    assert!(cluster.failure(0).unwrap().has_crashes(), "worker 1 has died soon after the open");

    cluster.heartbeat(1, Vec::new(), |_| {});
    assert!(cluster.heartbeat(1, Vec::new(), |it| it.want_shut_down = true).should_shut_down);

    cluster.report(2, 0, ShardReport::OPENING);
    cluster.run(SESSION + STEP, &[]);
    assert!(!cluster.failure(0).unwrap().is_suspect, "a second crash would make it one");
}

#[test]
fn a_deletion_in_steps_waits_for_every_shard() {
    for last in 0..3 {
        let mut cluster = Shards::with_small_steps(3, 1);
        cluster.delete();
        cluster.run(Duration::from_secs(2), &[1]);
        for index in (0..3).filter(|index| *index != last) {
            assert_eq!(cluster.report(1, index, ShardReport::DELETED), ShardPhase::Deleted);
        }
        cluster.run(Duration::from_secs(2), &[1]);
        assert!(!cluster.0.image().topics().is_empty(), "shard {last} still has its data");

        cluster.report(1, last, ShardReport::DELETED);
        cluster.run(Duration::from_secs(2), &[1]);
        assert!(cluster.0.image().topics().is_empty());
    }
}

#[test]
fn a_worker_that_returns_while_it_is_being_unregistered_gets_its_shards_back() {
    let mut cluster = Shards::with_small_steps(20, 1);
    cluster.run(SESSION - STEP, &[]);
    cluster.0.node.stall(2 * STEP);

    let request = UnregisterBrokerRequest { broker_id: 1, ..Default::default() };
    let removal = cluster.0.submit_request(request);

    // Each request, even of an unknown worker, lets the removal run a further step.
    let has_lost_shards = (0..100).any(|_| {
        cluster.0.submit_request(cluster.0.heartbeat_request(2));
        cluster.0.image().topics().leaderless_count() >= 5
    });
    assert!(has_lost_shards);

    cluster.heartbeat(1, Vec::new(), |_| {});
    cluster.run(SESSION, &[1]);

    let response: UnregisterBrokerResponse = cluster.0.take_response(removal).unwrap();
    assert_eq!(response.error_code, ErrorCode::InvalidRequest);
    assert_eq!(cluster.0.image().topics().leaderless_count(), 0);
}

#[test]
fn a_requested_fencing_in_many_steps_is_no_crash_loop() {
    let mut cluster = Shards::with_small_steps(1, 1);
    let mut without_lease = cluster.registration(2);
    without_lease.log_dirs.clear();
    WorkerRegistration { max_shards: -1, ..Default::default() }
        .add_to(&mut without_lease.unknown_tags);
    assert_eq!(cluster.0.send_registration(&without_lease).error_code, ErrorCode::None);
    cluster.run(Duration::from_secs(25), &[1, 2]);
    assert_eq!(cluster.create("many", 40, 1), ErrorCode::None);

    let mut request = cluster.0.heartbeat_request(2);
    request.want_fence = true;
    ShardReports::default().add_to(&mut request.unknown_tags);
    let fencing = cluster.0.submit_request(request);

    // Each request, even of an unknown worker, lets the fencing run a further step.
    for _ in 0..100 {
        cluster.0.node.stall(Duration::from_millis(1));
        cluster.0.submit_request(cluster.0.heartbeat_request(3));
    }
    cluster.run(STEP * 5, &[1]);

    let response: BrokerHeartbeatResponse = cluster.0.take_response(fencing).unwrap();
    assert!(response.is_fenced, "{response:?}");
    assert_eq!(cluster.0.image().worker_ejection(NodeId(2)), None);
}

#[test]
fn workers_that_are_absent_together_are_removed_in_several_runs() {
    let mut cluster = Shards::with_small_steps(1, 1);
    for id in 2..=20 {
        assert_eq!(cluster.register_worker(id), ErrorCode::None);
    }

    let mut counts = Vec::new();
    for _ in 0..900 {
        cluster.run(STEP, &[1]);
        counts.push(cluster.0.image().brokers().count());
    }
    counts.dedup();
    assert!(counts.len() > 5 && counts.last() == Some(&1), "{counts:?}");
}
