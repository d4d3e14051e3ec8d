//! Tests of the problems of shards.

use quorate_metadata::shards::{
    ShardFailure, ShardPhase, deleted_topic_record, recovery_lease_wait_record,
    shard_failure_record,
};
use quorate_metadata::{Delta, Features, PartitionId};
use quorate_protocol::extensions::{Extension, SingleOwnerTopic, WorkerRegistration};
use quorate_protocol::records::FeatureLevelRecord;
use quorate_types::{BrokerEpoch, MonoTime, TopicId};

use super::ProblemKind::*;
use super::*;

const SHARD: PartitionId = PartitionId { topic: TopicId(Uuid::from_bytes([9; 16])), index: 0 };
const A: NodeId = NodeId(4);
const B: NodeId = NodeId(5);

/// The workers A and B, and the shard `users-0`, which is open on A.
struct Cluster {
    image: Image,
    timers: ShardTimers,
    now: MonoTime,
}

impl Cluster {
    fn new() -> Cluster {
        let mut cluster =
            Cluster { image: Image::new(), timers: ShardTimers::default(), now: MonoTime::ZERO };
        let name = Features::TABLES.to_owned();
        cluster.apply(FeatureLevelRecord { name, feature_level: 1, ..Default::default() });
        cluster.image.set_min_isr(ConfigKind::BROKER, "", 2);
        cluster.register_worker(A, false);
        cluster.register_worker(B, false);

        let topic_id = SHARD.topic.0;
        let mut topic = TopicRecord { name: "users".into(), topic_id, ..Default::default() };
        SingleOwnerTopic::default().add_to(&mut topic.unknown_tags);
        cluster.apply(topic);
        let (replicas, isr) = (vec![A.0], vec![A.0]);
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

    fn enter(&mut self, phase: ShardPhase) {
        self.apply(phase.to_record(SHARD, MetadataVersion::LATEST));
    }

    fn fail(&mut self, is_set_aside: bool) {
        let mut failure = ShardFailure::default();
        (failure.failure_count, failure.is_set_aside) = (3, is_set_aside);
        (failure.worker, failure.reason) = (Some((B, BrokerEpoch(0))), "no bucket".into());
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
fn a_move_is_a_problem_only_while_one_phase_takes_long() {
    let table = [
        (
            ShardPhase::Preparing { owner: A, target: B },
            60,
            "open on worker 4, and preparing on worker 5",
        ),
        (ShardPhase::Closing { owner: A, target: Some(B) }, 15, "closing on worker 4"),
        (ShardPhase::Opening { owner: B }, 15, "opening on worker 5"),
    ];
    let mut cluster = Cluster::new();
    for (phase, seconds, text) in table {
        cluster.enter(phase);
        assert_eq!(cluster.problems_after(seconds - 1), []);
        assert_eq!(
            cluster.problems_after(1),
            [(StuckShards, format!("users-0: {text} for {seconds} s"))]
        );
    }

    cluster.enter(ShardPhase::Open { owner: B });
    assert_eq!(cluster.problems_after(1000), []);
}

#[test]
fn a_failure_is_reported_with_its_worker_and_reason_during_and_between_attempts() {
    let failure = "attempt 3 failed on worker 5: no bucket";
    let mut cluster = Cluster::new();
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
        [(SetAsideShards, format!("users-0: unowned; set aside; {failure}"))]
    );
}

#[test]
fn an_unowned_shard_is_a_problem_if_no_worker_can_take_it() {
    let unowned = [(UnownedShards, "users-0: unowned".to_owned())];
    let mut cluster = Cluster::new();
    cluster.enter(ShardPhase::Unowned);
    cluster.register_worker(A, true);
    assert_eq!(cluster.problems_after(0), []);

    cluster.apply(recovery_lease_wait_record(Some(Duration::from_secs(9))));
    assert_eq!(cluster.problems_after(0), unowned);

    cluster.apply(recovery_lease_wait_record(None));
    cluster.register_worker(B, true);
    assert_eq!(cluster.problems_after(0), unowned);
}

#[test]
fn a_deletion_is_timed_across_the_phases_of_its_shards() {
    let offline_count = |cluster: &Cluster| {
        let metrics = crate::metrics::ControllerMetrics::from_image(&cluster.image.0, |_| None);
        metrics.leaderless_partition_count
    };
    let mut cluster = Cluster::new();
    cluster.apply(deleted_topic_record(SHARD.topic));
    cluster.enter(ShardPhase::Closing { owner: A, target: None });
    assert_eq!(cluster.problems_after(29), []);

    cluster.enter(ShardPhase::Unowned);
    assert_eq!(cluster.problems_after(1), [(StuckDeletion, "users-0: unowned".to_owned())]);

    cluster.enter(ShardPhase::Deleted);
    assert_eq!((cluster.problems_after(0), offline_count(&cluster)), (vec![], 0));
}

#[test]
fn an_owner_may_stop_if_another_worker_is_live() {
    let cluster = Cluster::new();
    let broker = NodeId(1);
    for (live, ignores_non_redundant, expected) in
        [(B, false, None), (broker, false, Some(UnownedShards)), (broker, true, None)]
    {
        let outage = Outage { live_brokers: [live].into(), ignores_non_redundant };
        let mut scan =
            PartitionScan::new(cluster.image.0.clone(), 2, OverdueShards::default(), Some(outage));
        assert!(scan.run_step(usize::MAX));
        assert_eq!(scan.health.problems_without(A).first().map(|it| it.kind), expected);
        assert_eq!(scan.non_redundant_count, 0);
    }
}
