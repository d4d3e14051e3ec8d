//! Tests of the problems of shards.

use quorate_metadata::__private::{
    deleted_topic_record, recovery_lease_wait_record, shard_failure_record, worker_ejection_record,
};
use quorate_metadata::balancing::MARK_CONFIG;
use quorate_metadata::shards::{EjectionCause, ShardFailure, ShardPhase, WorkerEjection};
use quorate_metadata::{Delta, Features, PartitionId};
use quorate_node::metrics::NodeMetrics;
use quorate_protocol::extensions::{Extension, SingleOwnerTopic, WorkerRegistration};
use quorate_protocol::records::FeatureLevelRecord;
use quorate_types::{BrokerEpoch, MonoTime, TopicId};

use super::ProblemKind::*;
use super::*;

const SHARD: PartitionId = PartitionId { topic: TopicId(Uuid::from_bytes([9; 16])), index: 0 };
const A: NodeId = NodeId(4);
const B: NodeId = NodeId(5);

/// The workers A and B, and the shard `users-0`, which is open on A.
struct ShardState {
    image: Image,
    timers: ShardTimers,
    now: MonoTime,
}

impl ShardState {
    fn new() -> ShardState {
        let mut cluster =
            ShardState { image: Image::new(), timers: ShardTimers::default(), now: MonoTime::ZERO };
        let name = Features::TABLES.to_owned();
        cluster.apply(FeatureLevelRecord { name, feature_level: 1, ..Default::default() });
        cluster.image.set_min_isr(ConfigKind::BROKER, "", 2);
        cluster.register_worker(A, false);
        cluster.register_worker(B, false);

        let topic_id = SHARD.topic.0;
        let mut topic = TopicRecord { name: "users".into(), topic_id, ..Default::default() };
        SingleOwnerTopic::default().add_to(&mut topic.unknown_tags);
        cluster.apply(topic);
        let replicas = vec![A.0];
        let isr = vec![A.0];
        cluster.apply(PartitionRecord {
            topic_id,
            partition_id: 0,
            replicas,
            isr,
            leader: A.0,
            ..Default::default()
        });
        cluster
    }

    fn apply(&mut self, record: impl Into<MetadataRecord>) {
        let before = self.image.0.clone();
        self.image.apply(record);
        self.timers.on_published(self.now, &Delta::new(before, self.image.0.clone()));
    }

    fn register_worker(&mut self, id: NodeId, fenced: bool) {
        let mut record = RegisterBrokerRecord { broker_id: id.0, fenced, ..Default::default() };
        WorkerRegistration::default().add_to(&mut record.unknown_tags);
        self.apply(record);
    }

    fn set_broker_config(&mut self, id: NodeId, name: &str, value: &str) {
        self.set_config(ConfigKind::BROKER, &id.to_string(), name, value);
    }

    fn set_config(&mut self, kind: ConfigKind, resource: &str, name: &str, value: &str) {
        self.apply(ConfigRecord {
            resource_type: kind.0,
            resource_name: resource.into(),
            name: name.into(),
            value: Some(value.into()),
            ..Default::default()
        });
    }

    fn eject(&mut self, id: NodeId, cause: EjectionCause) {
        let epoch = self.image.0.broker(id).unwrap().epoch;
        self.apply(worker_ejection_record(id, Some((epoch, WorkerEjection::new(cause, "")))));
    }

    /// The first example of the first problem without A.
    fn objection_to_stopping_owner(
        &self,
        live: NodeId,
        ignores_non_redundant: bool,
    ) -> Option<String> {
        let outage = self.image.outage(A, &[live], ignores_non_redundant);
        let mut scan =
            PartitionScan::new(self.image.0.clone(), 2, OverdueShards::default(), Some(outage));
        assert!(scan.run_step(usize::MAX));
        assert_eq!(scan.non_redundant_count, 0);
        scan.health.problems_without(A).first().map(|it| it.partitions.examples[0].to_string())
    }

    fn enter(&mut self, phase: ShardPhase) {
        self.apply(phase.to_record(SHARD, MetadataVersion::LATEST));
    }

    fn fail(&mut self, is_quarantined: bool) {
        let mut failure = ShardFailure::default();
        failure.failure_count = 3;
        failure.quarantine_end = is_quarantined.then_some(WallTime(1));
        failure.worker = Some((B, BrokerEpoch(0)));
        failure.reason = "no bucket".into();
        self.apply(shard_failure_record(SHARD, Some(&failure)));
    }

    /// The kind and the first example of each problem, some seconds later.
    fn problems_after(&mut self, seconds: u64) -> Vec<(ProblemKind, String)> {
        self.now = self.now + Duration::from_secs(seconds);
        let health = PartitionHealth::scan(&self.image.0, 2, self.timers.overdue(self.now));
        assert_eq!(health.under_replicated.count, 0);
        let problems = health.problems().into_iter();
        problems.map(|it| (it.kind, it.partitions.examples[0].to_string())).collect()
    }
}

#[test]
fn a_move_is_a_problem_if_it_prepares_for_long_or_leaves_the_shard_unserved() {
    let mut cluster = ShardState::new();
    cluster.enter(ShardPhase::Preparing { owner: A, target: B });
    assert_eq!(cluster.problems_after(59), []);
    let state = "users-0: open on worker 4, and preparing on worker 5 for 60 s".to_owned();
    assert_eq!(cluster.problems_after(1), [(StuckShards, state)]);

    // No single phase takes long.
    for phase in [ShardPhase::Closing { owner: A, target: Some(B) }, ShardPhase::Unowned] {
        cluster.enter(phase);
        assert_eq!(cluster.problems_after(3), []);
    }
    cluster.enter(ShardPhase::Opening { owner: B });
    let state = "users-0: opening on worker 5; not served for 9 s".to_owned();
    assert_eq!(cluster.problems_after(3), [(UnservedShards, state)]);

    cluster.enter(ShardPhase::Open { owner: B });
    assert_eq!(cluster.problems_after(1000), []);
}

#[test]
fn an_open_shard_is_unserved_if_its_owner_has_no_lease() {
    let mut cluster = ShardState::new();
    cluster.eject(A, EjectionCause::FailedShards);
    assert_eq!(cluster.problems_after(0), []);
    assert!(
        broker_problems(&cluster.image.0)
            .iter()
            .any(|it| (it.kind, it.node) == (EjectedWorker, Some(A)))
    );

    cluster.eject(A, EjectionCause::NoLease);
    let state = "users-0: open on worker 4; its owner has no lease".to_owned();
    assert_eq!(cluster.problems_after(0), [(UnservedShards, state)]);
}

#[test]
fn a_failure_is_reported_with_its_worker_and_reason_during_and_between_attempts() {
    let failure = "attempt 3 failed on worker 5: no bucket";
    let mut cluster = ShardState::new();
    cluster.fail(false);
    cluster.enter(ShardPhase::Opening { owner: A });
    assert_eq!(
        cluster.problems_after(0),
        [(FailingShards, format!("users-0: opening on worker 4; {failure}"))]
    );

    cluster.enter(ShardPhase::Unowned);
    assert_eq!(
        cluster.problems_after(0),
        [(FailingShards, format!("users-0: unowned; {failure}"))]
    );

    cluster.fail(true);
    assert_eq!(
        cluster.problems_after(0),
        [(QuarantinedShards, format!("users-0: unowned; quarantined; {failure}"))]
    );
}

#[test]
fn an_unowned_shard_is_a_problem_if_no_worker_can_take_it() {
    let unowned = |reason| [(UnownedShards, format!("users-0: unowned; {reason}"))];
    let mut cluster = ShardState::new();
    cluster.enter(ShardPhase::Unowned);
    cluster.register_worker(A, true);
    assert_eq!(cluster.problems_after(0), []);

    cluster.apply(recovery_lease_wait_record(Some(Duration::from_secs(9))));
    assert_eq!(
        cluster.problems_after(0),
        unowned("no shard opens until the leases from before the recovery have ended")
    );

    cluster.apply(recovery_lease_wait_record(None));
    cluster.set_broker_config(B, MARK_CONFIG, "drain");
    assert_eq!(
        cluster.problems_after(0),
        unowned("no worker is available; worker 4 is fenced; worker 5 is marked for a drain")
    );
}

#[test]
fn a_deletion_is_timed_across_the_phases_of_its_shards() {
    let offline_count = |cluster: &ShardState| {
        let metrics = crate::metrics::ControllerMetrics::from_image(&cluster.image.0, |_| None);
        metrics.leaderless_partition_count
    };
    let mut cluster = ShardState::new();
    cluster.apply(deleted_topic_record(SHARD.topic));
    cluster.enter(ShardPhase::Closing { owner: A, target: None });
    assert_eq!(cluster.problems_after(29), []);

    cluster.enter(ShardPhase::Unowned);
    let state = "users-0: unowned; not served for 30 s".to_owned();
    assert_eq!(cluster.problems_after(1), [(StuckDeletion, state)]);

    cluster.enter(ShardPhase::Deleted);
    assert_eq!((cluster.problems_after(0), offline_count(&cluster)), (vec![], 0));
}

#[test]
fn an_owner_may_stop_if_another_worker_is_live() {
    let cluster = ShardState::new();
    let broker = NodeId(1);
    assert_eq!(cluster.objection_to_stopping_owner(B, false), None);
    assert!(cluster.objection_to_stopping_owner(broker, false).is_some());
    assert_eq!(cluster.objection_to_stopping_owner(broker, true), None);
}

#[test]
fn an_owner_may_not_stop_if_the_other_worker_is_drained_ejected_or_outside_the_pool() {
    type Change = fn(&mut ShardState);
    let cases: [(Change, Option<&str>); 4] = [
        (|it| it.set_broker_config(B, MARK_CONFIG, "demote"), None),
        (
            |it| it.set_broker_config(B, MARK_CONFIG, "drain"),
            Some("worker 5 is marked for a drain"),
        ),
        (|it| it.eject(B, EjectionCause::CrashLoop), Some("5, which is ejected")),
        (
            |it| it.set_config(ConfigKind::TOPIC, "users", "quorate.placement.pool", "disk=ssd"),
            Some("disk=ssd"),
        ),
    ];
    for (change, expected) in cases {
        let mut cluster = ShardState::new();
        change(&mut cluster);
        match (cluster.objection_to_stopping_owner(B, false), expected) {
            (Some(objection), Some(expected)) => {
                assert!(objection.contains(expected), "{objection}")
            }
            (objection, _) => assert_eq!(objection.as_deref(), expected),
        }
    }
}

#[test]
fn a_worker_may_stop_only_if_the_others_have_room_for_all_its_shards() {
    for (max_shards, is_moving) in [(1, false), (1, true), (2, false), (2, true)] {
        let mut cluster = ShardState::new();
        let mut worker =
            RegisterBrokerRecord { broker_id: B.0, fenced: false, ..Default::default() };
        WorkerRegistration { max_shards, ..Default::default() }.add_to(&mut worker.unknown_tags);
        cluster.apply(worker);
        cluster.apply(PartitionRecord {
            topic_id: SHARD.topic.0,
            partition_id: 1,
            replicas: vec![A.0],
            isr: vec![A.0],
            leader: A.0,
            ..Default::default()
        });
        if is_moving {
            cluster.enter(ShardPhase::Preparing { owner: A, target: B });
        }

        let objection = cluster.objection_to_stopping_owner(B, false);
        assert_eq!(objection.is_some(), max_shards < 2, "{objection:?}");
        assert!(objection.is_none_or(|text| text.contains("capacity is missing")));
    }
}

#[test]
fn an_outage_goes_on_if_the_new_owner_loses_the_shard_at_once() {
    for (open_seconds, problem_count) in [(1, 1), (8, 0)] {
        let mut cluster = ShardState::new();
        cluster.enter(ShardPhase::Opening { owner: B });
        assert_eq!(cluster.problems_after(40).len(), 1);
        cluster.enter(ShardPhase::Open { owner: B });
        assert_eq!(cluster.problems_after(open_seconds), []);

        cluster.enter(ShardPhase::Opening { owner: A });
        assert_eq!(cluster.problems_after(1).len(), problem_count);
    }
}

#[test]
fn expired_leases_are_attributed_to_a_slow_controller_only_if_commits_wait_for_it() {
    let mut cluster = ShardState::new();
    cluster.eject(A, EjectionCause::NoLease);
    cluster.register_worker(B, true);
    let mut symptoms =
        PartitionHealth::scan(&cluster.image.0, 2, OverdueShards::default()).problems();
    symptoms.extend(broker_problems(&cluster.image.0));

    let of_controller = |kind, id| {
        let mut metrics = NodeMetrics::default();
        match kind {
            SlowDisk => metrics.storage.slow_disk = Some("slow".into()),
            SlowLink => metrics.quorum.slow_link = Some("slow".into()),
            _ => return vec![Problem::new(kind, Some(NodeId(id)), "")],
        }
        slow_controller_problems(NodeId(id), &metrics.quorum, &metrics.storage)
    };

    // Controller 1 leads, and controller 9 is an observer.
    for (findings, cause) in [
        (vec![(SlowDisk, 1)], Some("disk of controller 1")),
        (vec![(SlowLink, 2), (SlowLink, 3)], Some("link of controller 2")),
        (vec![(SilentVoter, 2), (SlowDisk, 3)], Some("disk of controller 3")),
        (vec![(SlowDisk, 2), (SlowLink, 2)], None),
        (vec![(SlowDisk, 2), (SlowDisk, 9)], None),
    ] {
        let mut problems = symptoms.clone();
        problems.extend(findings.iter().flat_map(|(kind, id)| of_controller(*kind, *id)));
        attribute_to_slow_controllers(
            &mut problems,
            Some(NodeId(1)),
            &[1, 2, 3].map(NodeId).into(),
        );
        problems.truncate(symptoms.len());

        let Some(cause) = cause else {
            assert_eq!(problems, symptoms, "{findings:?}");
            continue;
        };
        let ejected = format!("Worker 4 is ejected, because {}", EjectionCause::NoLease);
        let expected = ["1 shard is not served", "Worker 5 is fenced", &ejected]
            .map(|it| format!("{it}. The likely cause is the slow {cause}; fix that first"));
        assert_eq!(Vec::from_iter(problems.into_iter().map(|it| it.summary)), expected);
    }
}
