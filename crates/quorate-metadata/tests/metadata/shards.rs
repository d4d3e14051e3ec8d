//! What the image says about workers and shards, and the reserved tables that hold it.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_metadata::__private::*;
use quorate_metadata::shards::*;
use quorate_metadata::{Delta, Features, MetadataImage, MetadataVersion, PartitionId};
use quorate_protocol::extensions::{Extension, SingleOwnerTopic, WorkerLabel, WorkerRegistration};
use quorate_protocol::records::*;
use quorate_types::{BrokerEpoch, LeaderEpoch, NodeId, WallTime};

use crate::common::*;

const OWNER: NodeId = NodeId(1);
const TARGET: NodeId = NodeId(2);

fn shard() -> PartitionId {
    PartitionId::new(id(1), 0)
}

fn enter(phase: ShardPhase) -> MetadataRecord {
    phase.to_record(shard(), MetadataVersion::LATEST).into()
}

/// The topic `jobs`, whose only shard is open on a fenced worker with room for three.
fn one_shard() -> MetadataImage {
    let mut topic = TopicRecord { name: "jobs".into(), topic_id: id(1).0, ..Default::default() };
    SingleOwnerTopic::default().add_to(&mut topic.unknown_tags);
    let owner = WorkerRegistration {
        session_timeout_ms: 1500,
        has_lease: true,
        is_ephemeral: true,
        address: "host:1".into(),
        labels: vec![WorkerLabel { name: "zone".into(), value: "a".into(), ..Default::default() }],
        max_shards: 3,
        ..Default::default()
    };

    image([
        feature(MetadataVersion::FEATURE, MetadataVersion::LATEST.level()),
        feature(Features::TABLES, 1),
        worker(1, owner).into(),
        worker(2, WorkerRegistration::default()).into(),
        topic.into(),
        partition(1, 0, &[1], 1).into(),
    ])
}

fn quarantine() -> ShardFailure {
    let mut failure = ShardFailure::default();
    failure.failure_count = 3;
    failure.crash_history = "notes".into();
    failure.is_suspect = true;
    failure.quarantine_end = Some(WallTime(0));
    failure.worker = Some((OWNER, BrokerEpoch(5)));
    failure.reason = "disk full".into();
    failure.is_reported = true;
    failure
}

fn describe(record: &TableEntryRecord) -> String {
    describe_reserved_entry(&record.table, &record.key, record.value.as_ref().unwrap())
        .unwrap()
        .join(": ")
}

#[test]
fn workers_and_the_phases_of_a_move_survive_a_snapshot() {
    let mut image = one_shard();
    assert_eq!(image.worker(OWNER).unwrap().session_timeout, Duration::from_millis(1500));

    for (phase, name, serving_owner, room) in [
        (ShardPhase::Open { owner: OWNER }, "open", Some(OWNER), 2),
        (ShardPhase::Preparing { owner: OWNER, target: TARGET }, "preparing", Some(OWNER), 2),
        (ShardPhase::Closing { owner: OWNER, target: Some(TARGET) }, "closing", None, 2),
        (ShardPhase::Opening { owner: TARGET }, "opening", None, 3),
    ] {
        apply(&mut image, enter(phase)).unwrap();
        let loaded = reload_from_snapshot(&image).unwrap();

        assert_eq!(loaded, image);
        assert_eq!(loaded.shard_phase("jobs", 0), Some(phase));
        assert_eq!((phase.name(), phase.serving_owner()), (name, serving_owner));
        assert_eq!([OWNER, TARGET].map(|worker| loaded.shard_room(worker)), [room, usize::MAX]);
    }
}

#[test]
fn a_replicated_partition_has_no_phase() {
    assert_eq!(image([topic("a", 1), partition(1, 0, &[1], 1).into()]).shard_phase("a", 0), None);
}

#[test]
fn a_failure_belongs_to_one_shard_until_it_is_cleared() {
    for (failure, is_crash) in [(ShardFailure::default(), false), (quarantine(), true)] {
        assert_eq!((failure.has_crashes(), failure.is_quarantined()), (is_crash, is_crash));
        let record = shard_failure_record(shard(), Some(&failure));
        assert_eq!(describe(&record).contains("quarantined"), is_crash);
        assert_eq!(describe(&record).contains("worker 1: disk full"), is_crash);

        let mut image = image_after(&one_shard(), [record.into()]);
        assert!(image.has_shard_failures());
        assert_eq!(image.shard_failure(shard()), Some(failure));
        assert_eq!(image.shard_failure(PartitionId::new(id(1), 1)), None);
        assert!(image_after(&image, [remove_topic(1)]).tables().is_empty());

        apply(&mut image, shard_failure_record(shard(), None)).unwrap();
        assert!(!image.has_shard_failures());
    }
}

#[test]
fn a_last_owner_counts_only_while_it_is_absent_and_its_shard_waits_for_a_worker() {
    let failure = shard_failure_record(shard(), Some(&ShardFailure::default()));
    let mut image = image_after(&one_shard(), [enter(ShardPhase::Unowned), failure.into()]);
    assert_eq!(last_owner_record(&image, shard(), None), None);

    let last = LastOwner { worker: OWNER, epoch: LeaderEpoch(4) };
    let record = last_owner_record(&image, shard(), Some(last)).unwrap();
    assert!(describe(&record).contains("worker 1"));
    apply(&mut image, record).unwrap();
    assert_eq!(image.last_owner(shard()), Some(last));

    for record in [
        enter(ShardPhase::Opening { owner: TARGET }),
        shard_failure_record(shard(), Some(&quarantine())).into(),
        UnfenceBrokerRecord { id: 1, epoch: 1, ..Default::default() }.into(),
        last_owner_record(&image, shard(), None).unwrap().into(),
    ] {
        assert_eq!(image_after(&image, [record.clone()]).last_owner(shard()), None, "{record:?}");
    }
}

#[test]
fn an_ejection_ends_with_its_registration() {
    let ejection = WorkerEjection::new(EjectionCause::NoLease, "timeout");
    assert_eq!(ejection.cause.name(), "no_lease");
    let record = worker_ejection_record(TARGET, Some((BrokerEpoch(2), ejection.clone())));
    assert!(describe(&record).contains("no lease"));

    let mut image = image_after(&one_shard(), [record.into()]);
    assert_eq!(image.worker_ejection(TARGET), Some(ejection));

    apply(&mut image, broker(2, 8)).unwrap();
    assert_eq!(image.worker_ejection(TARGET), None);
    assert_eq!(Vec::from_iter(image.ejected_workers()), [TARGET]);
}

#[test]
fn a_copy_of_the_image_can_anticipate_the_end_of_a_deletion() {
    let record = deleted_topic_record(id(1));
    assert!(describe(&record).contains("being deleted"));
    let mut image = image_after(&one_shard(), [record.into(), topic("kept", 2)]);
    assert_eq!([1, 2].map(|topic| image.is_being_deleted(id(topic))), [true, false]);
    assert_eq!((image.tables().len(), image.tables().is_empty()), (1, false));

    image.remove_topics_being_deleted();
    assert_eq!(topic_names(image.topics().iter()), ["kept"]);
    assert_eq!(image.tables().len(), 0);
}

#[test]
fn the_wait_after_a_recovery_lasts_until_a_record_ends_it() {
    let mut image = one_shard();
    for wait in [Some(Duration::from_secs(9)), None] {
        apply(&mut image, recovery_lease_wait_record(wait)).unwrap();
        assert_eq!(image.recovery_lease_wait(), wait);
    }
}

#[test]
fn an_anticipated_deletion_cannot_be_told_from_a_real_one() {
    let entries = [("a", 1), ("b", 1), ("c", 2), ("d", 0)]
        .map(|(key, n)| table_entry("t", n, key, Some("1")));
    let records =
        [topic("kept", 2)].into_iter().chain(entries).chain([deleted_topic_record(id(1)).into()]);
    let before = image_after(&one_shard(), records);

    let mut anticipated = before.clone();
    anticipated.remove_topics_being_deleted();
    let mut real = image_after(&before, [remove_topic(1)]);

    // A new topic takes over one of the hidden keys.
    for records in [vec![], vec![topic("jobs", 3), table_entry("t", 3, "a", Some("2"))]] {
        anticipated = image_after(&anticipated, records.clone());
        real = image_after(&real, records);

        let view = |image: &MetadataImage| {
            let tables = image.tables();
            let delta = Delta::new(before.clone(), image.clone());
            let changes = BTreeSet::from_iter(delta.tables().map(|change| format!("{change:?}")));
            let entries = (Vec::from_iter(tables.iter()), Vec::from_iter(tables.entries("t")));
            let counts = (tables.len(), tables.of_topic(id(1)).count(), delta.tables().count());
            format!("{entries:?} {counts:?} {:?} {changes:?}", tables.get("t", b"b"))
        };
        assert_eq!(view(&anticipated), view(&real));
        assert_eq!(anticipated.tables(), real.tables());
        assert_eq!(reload_from_snapshot(&anticipated).unwrap(), real);
    }
}

#[test]
fn an_excerpt_has_the_named_topics_with_their_workers_and_failures() {
    let failure = shard_failure_record(shard(), Some(&quarantine()));
    let others = [topic("other", 2), table_entry("private", 1, "a", Some("1")), failure.into()];
    let whole = image_after(&one_shard(), others);

    let part = excerpt(&whole, &["jobs".into(), "missing".into(), "jobs".into()]).unwrap();
    assert_eq!(topic_names(part.topics().iter()), ["jobs"]);
    assert_eq!(part.shard_phase("jobs", 0), whole.shard_phase("jobs", 0));
    assert_eq!(part.shard_failure(shard()), Some(quarantine()));
    assert_eq!((part.worker(OWNER), part.worker(TARGET)), (whole.worker(OWNER), None));
    assert_eq!(part.tables().entries("private").count(), 0);
}

#[test]
fn an_excerpt_is_refused_if_its_topics_have_too_many_entries_together() {
    let entries = [1, 2].into_iter().flat_map(|n| {
        (0..16_000).map(move |key| table_entry("t", n, &format!("{n}/{key}"), Some("1")))
    });
    let whole = image_after(&one_shard(), [topic("other", 2)].into_iter().chain(entries));
    assert!(excerpt(&whole, &["jobs".into()]).is_some());
    assert!(excerpt(&whole, &["jobs".into(), "other".into()]).is_none());
}
