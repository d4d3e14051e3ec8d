//! Edge cases of images and deltas.

mod partitions;
mod registrations;
mod settings;
mod tables;

use crate::common::*;
use quorate_metadata::{
    ConfigResource, Delta, Features, MetadataImage, MetadataVersion, PartitionId, SnapshotRecords,
};
use quorate_protocol::extensions::{Extension, SingleOwnerTopic};
use quorate_protocol::records::*;
use quorate_types::{DirectoryId, NodeId, Uuid};

#[test]
fn a_topic_created_and_deleted_in_between_is_not_in_the_delta() {
    let before = image([topic("a", 1)]);
    let after =
        image_after(&before, [topic("b", 2), partition(2, 0, &[1], 1).into(), remove_topic(2)]);
    assert!(Delta::new(before, after).is_empty());
}

#[test]
fn a_topic_deleted_and_created_again_moves_its_local_replicas_to_the_new_id() {
    let before = image([topic("a", 1), partition(1, 0, &[1, 2], 1).into()]);
    let after =
        image_after(&before, [remove_topic(1), topic("a", 2), partition(2, 0, &[1, 2], 1).into()]);
    let delta = Delta::new(before, after);
    assert_eq!(topic_names(delta.topics_created()), ["a"]);
    assert_eq!(topic_names(delta.topics_deleted()), ["a"]);
    let local = delta.local_changes(NodeId(1));
    assert_eq!(local.deletes.iter().map(|delete| delete.id.topic).collect::<Vec<_>>(), [id(1)]);
    let elected: Vec<_> = local.elected_leaders().map(|leader| leader.id.topic).collect();
    assert_eq!(elected, [id(2)]);
    assert_eq!(delta.local_changes(NodeId(2)).followers.len(), 1);
    assert!(delta.local_changes(NodeId(3)).is_empty());
}

#[test]
fn the_changed_shards_of_a_delta_omit_replicated_partitions() {
    let mut shards = TopicRecord { name: "s".into(), topic_id: id(1).0, ..Default::default() };
    SingleOwnerTopic::default().add_to(&mut shards.unknown_tags);
    let both = |index| [1, 2].map(|topic| partition(topic, index, &[1], 1).into());

    let empty = image([]);
    let created = image_after(&empty, [shards.into(), topic("r", 2)].into_iter().chain(both(0)));
    let changed = image_after(&created, [change(1, 0).into(), change(2, 0).into()]);
    let grown = image_after(&changed, both(1));
    let removed = image_after(&grown, [remove_topic(1), remove_topic(2)]);

    for pair in [empty, created, changed, grown, removed].windows(2) {
        let delta = Delta::new(pair[0].clone(), pair[1].clone());
        let expected: Vec<_> =
            delta.partitions().filter(|change| change.key.topic == id(1)).collect();
        assert!(!expected.is_empty());
        assert_eq!(Vec::from_iter(delta.shards()), expected);
    }
}

#[test]
fn a_topic_with_an_offline_partition_can_be_deleted() {
    let mut image = image([topic("a", 1), partition(1, 0, &[1], -1).into()]);
    assert_eq!(image.topics().leaderless_count(), 1);
    apply(&mut image, remove_topic(1)).unwrap();
    assert_eq!(image.topics().leaderless_count(), 0);
    assert_eq!(image.topics().find_index_error(), None);
}

#[test]
fn names_collide_if_they_differ_only_in_periods_and_underscores() {
    let mut image = image([topic("foo.bar", 1)]);
    let collision = |image: &MetadataImage| {
        image.topics().find_name_collision("foo_bar").map(|n| n.to_string())
    };
    assert_eq!(collision(&image).as_deref(), Some("foo.bar"));
    assert_eq!(image.topics().find_name_collision("foobar"), None);
    apply(&mut image, remove_topic(1)).unwrap();
    assert_eq!(collision(&image), None);
}

#[test]
fn the_delta_to_a_snapshot_removes_what_the_snapshot_lacks() {
    let old = image([
        broker(1, 5).into(),
        broker(2, 6).into(),
        topic("gone", 1),
        partition(1, 0, &[1], 1).into(),
        topic("kept", 2),
        partition(2, 0, &[1, 2], 1).into(),
    ]);
    let snapshot = image([
        broker(2, 6).into(),
        topic("kept", 2),
        PartitionRecord { leader_epoch: 1, partition_epoch: 3, ..partition(2, 0, &[2, 3], 2) }
            .into(),
    ]);
    let delta = Delta::new(old, snapshot.clone());
    assert_eq!(topic_names(delta.topics_deleted()), ["gone"]);
    let removed: Vec<_> = delta.brokers().filter(|change| change.is_removed()).collect();
    assert_eq!(removed.iter().map(|change| change.key).collect::<Vec<_>>(), [NodeId(1)]);
    let deletes = delta.local_changes(NodeId(1)).deletes;
    assert_eq!(
        deletes.iter().map(|delete| &*delete.topic_name).collect::<Vec<_>>(),
        ["gone", "kept"]
    );
    assert_eq!(delta.local_changes(NodeId(2)).elected_leaders().count(), 1);
    assert_eq!(*delta.after(), snapshot);
}

/// Each history numbers its directories itself, so equal numbers may mean different directories.
#[test]
fn images_without_a_common_history_are_compared_by_directory_ids() {
    let image_with = |directory: u8| {
        let record = PartitionRecord {
            directories: vec![Uuid::from_bytes([directory; 16])],
            ..partition(1, 0, &[1], 1)
        };
        image([topic("a", 1), record.into()])
    };
    let delta = Delta::new(image_with(8), image_with(9));
    assert_eq!(delta.partitions().count(), 1);
    let directories = delta.local_changes(NodeId(1)).directory_ids;
    assert_eq!(directories, [(PartitionId::new(id(1), 0), DirectoryId(Uuid::from_bytes([9; 16])))]);
    assert!(!delta.is_empty());
    assert!(Delta::new(image_with(8), image_with(8)).is_empty());
}

#[test]
fn a_replaced_partition_with_the_same_epochs_is_a_change() {
    let before = image([topic("a", 1), partition(1, 0, &[1, 2, 3, 4, 5], 1).into()]);
    let after = image_after(&before, [partition(1, 0, &[1, 2, 3, 4, 6], 1).into()]);
    assert_ne!(before, after);
    let delta = Delta::new(before, after);
    assert_eq!(delta.partitions().count(), 1);
    assert_eq!(delta.local_changes(NodeId(5)).deletes.len(), 1);
    assert_eq!(delta.local_changes(NodeId(6)).followers.len(), 1);
}

#[test]
fn deleting_a_topic_deletes_its_configuration_and_its_directories() {
    let directory = DirectoryId(Uuid::from_bytes([9; 16]));
    let config = ConfigRecord {
        resource_type: 2,
        resource_name: "a".into(),
        name: "k".into(),
        value: Some("v".into()),
        ..Default::default()
    };
    let empty_isr = PartitionRecord {
        isr: Vec::new(),
        directories: vec![directory.0],
        eligible_leader_replicas: Some(vec![1]),
        ..partition(1, 0, &[1], -1)
    };
    let before = image([feature(Features::ELR, 1), topic("a", 1), empty_isr.into(), config.into()]);
    assert_eq!(before.topics().replicas_in_directory(NodeId(1), directory).count(), 1);
    assert_eq!(before.configs().topic_config("a", "k"), Some("v"));
    let after = image_after(&before, [remove_topic(1), topic("a", 2)]);
    assert_eq!(after.topics().replicas_in_directory(NodeId(1), directory).count(), 0);
    assert_eq!(after.configs().topic_config("a", "k"), None);
    let delta = Delta::new(before, after);
    let changed: Vec<_> = delta.configs().map(|change| change.resource().clone()).collect();
    assert_eq!(changed, [ConfigResource::topic("a")]);
}

#[test]
fn a_registration_change_without_directories_keeps_them() {
    let directories = vec![Uuid::from_bytes([2; 16]), Uuid::from_bytes([1; 16])];
    let registered = RegisterBrokerRecord { log_dirs: directories, ..broker(1, 5) };
    let fence = BrokerRegistrationChangeRecord {
        broker_id: 1,
        broker_epoch: 5,
        fenced: 1,
        ..Default::default()
    };
    let image = image([registered.into(), fence.into()]);
    let broker = image.broker(NodeId(1)).unwrap();
    assert!(broker.fenced);
    assert_eq!(
        broker.directories,
        [DirectoryId(Uuid::from_bytes([1; 16])), DirectoryId(Uuid::from_bytes([2; 16]))]
    );
    assert!(broker.has_online_dir(DirectoryId(Uuid::from_bytes([2; 16]))));
    assert!(!broker.has_online_dir(DirectoryId(Uuid::from_bytes([3; 16]))));
}

#[test]
fn a_partition_change_increments_the_partition_epoch_and_with_a_leader_the_leader_epoch() {
    let mut image = image([topic("a", 1), partition(1, 0, &[1, 2], 1).into()]);
    let epochs = |image: &MetadataImage| {
        let partition = image.topics().partition(PartitionId::new(id(1), 0)).unwrap();
        (partition.leader, partition.leader_epoch.0, partition.partition_epoch.0)
    };
    apply(&mut image, change(1, 0)).unwrap();
    assert_eq!(epochs(&image), (Some(NodeId(1)), 0, 1));
    let leader = |leader| PartitionChangeRecord { leader, ..change(1, 0) };
    apply(&mut image, leader(1)).unwrap();
    assert_eq!(epochs(&image), (Some(NodeId(1)), 1, 2));
    apply(&mut image, leader(-1)).unwrap();
    assert_eq!(epochs(&image), (None, 2, 3));
}

#[test]
fn clearing_elrs_changes_only_partitions_with_an_elr() {
    let with_elr = PartitionRecord { last_known_elr: Some(vec![1]), ..partition(1, 0, &[1], 1) };
    let mut image = image([
        feature(Features::ELR, 1),
        topic("a", 1),
        with_elr.into(),
        partition(1, 1, &[1], 1).into(),
    ]);
    apply(&mut image, ClearElrRecord::default()).unwrap();
    let topic = image.topics().by_name("a").unwrap();
    let epochs: Vec<_> = topic.partitions().map(|(_, p)| p.partition_epoch.0).collect();
    assert_eq!(epochs, [1, 0]);
}

#[test]
fn a_cleared_elr_stays_cleared_however_many_replicas_the_partition_has() {
    for replicas in [&[1, 2][..], &[1, 2, 3, 4]] {
        let with_elr = PartitionRecord {
            isr: vec![1],
            eligible_leader_replicas: Some(vec![2]),
            ..partition(1, 0, replicas, 1)
        };
        let state = |image: &MetadataImage| {
            let partition = image.topics().partition(PartitionId::new(id(1), 0)).unwrap();
            (partition.elr.len(), partition.partition_epoch.0)
        };

        let before = image([feature(Features::ELR, 1), topic("a", 1), with_elr.into()]);
        let clear = || ClearElrRecord::default().into();
        let cleared = image_after(&before, [clear(), clear()]);
        let changed = image_after(&cleared, [change(1, 0).into()]);
        assert_eq!([&before, &cleared, &changed].map(state), [(1, 0), (0, 1), (0, 2)]);
        assert_eq!(cleared.topics().elr_members_on(NodeId(2)).count(), 0);
        assert_eq!(Delta::new(before, cleared).partitions().count(), 1);
    }
}

#[test]
fn disabling_the_feature_removes_elrs_from_image_and_snapshot() {
    let with_elr =
        PartitionRecord { eligible_leader_replicas: Some(vec![1]), ..partition(1, 0, &[1, 2], 2) };
    let enabled = image([
        feature(MetadataVersion::FEATURE, 29),
        feature(Features::ELR, 1),
        topic("a", 1),
        with_elr.into(),
    ]);
    let elr_of = |records: Vec<VersionedRecord>| {
        records.into_iter().find_map(|record| match record.data {
            MetadataRecord::Partition(record) => Some(record.eligible_leader_replicas),
            _ => None,
        })
    };
    let records = |image: &MetadataImage| {
        SnapshotRecords::new(image.clone()).unwrap().flatten().collect::<Vec<_>>()
    };
    assert_eq!(elr_of(records(&enabled)), Some(Some(vec![1])));
    let disabled = image_after(&enabled, [feature(Features::ELR, 0)]);
    assert_eq!(elr_of(records(&disabled)), Some(None));
    let reloaded = image(records(&disabled).into_iter().map(|record| record.data));
    assert_eq!(reloaded, disabled);
}

#[test]
fn kraft_version_and_zk_migration_are_not_part_of_the_image() {
    let image = image([
        feature(Features::KRAFT, 1),
        ZkMigrationStateRecord::default().into(),
        NoOpRecord::default().into(),
    ]);
    assert_eq!(image, MetadataImage::default());
}

#[test]
fn invalid_records_are_rejected_with_a_reason_and_change_nothing() {
    let base = image([
        broker(1, 5).into(),
        topic("a", 1),
        PartitionRecord {
            directories: vec![Uuid::from_bytes([9; 16]), Uuid::from_bytes([9; 16])],
            ..partition(1, 0, &[1, 2], 1)
        }
        .into(),
    ]);

    let registration = |fenced, in_controlled_shutdown| BrokerRegistrationChangeRecord {
        broker_id: 1,
        broker_epoch: 5,
        fenced,
        in_controlled_shutdown,
        ..Default::default()
    };
    let unnamed = RegisterBrokerRecord { end_points: vec![Listener::default()], ..broker(1, 7) };
    let cases: Vec<(MetadataRecord, &str)> = vec![
        (topic("a", 2), "exists with id"),
        (topic("b", 1), "belongs to \"a\""),
        (remove_topic(2), "there is no topic"),
        (partition(2, 0, &[], -1).into(), "there is no topic"),
        (partition(1, -1, &[], -1).into(), "negative"),
        (change(1, 1).into(), "there is no partition"),
        (change(2, 0).into(), "there is no partition"),
        (
            PartitionChangeRecord { replicas: Some(vec![1]), ..change(1, 0) }.into(),
            "1 replicas and 2 directories",
        ),
        (
            PartitionChangeRecord { leader_recovery_state: 2, ..change(1, 0) }.into(),
            "LeaderRecoveryState is 2",
        ),
        (unnamed.into(), "without a name"),
        (
            UnregisterControllerRecord { controller_id: 100, ..Default::default() }.into(),
            "controller 100 is not registered",
        ),
        (
            UnregisterBrokerRecord { broker_id: 1, broker_epoch: 4, ..Default::default() }.into(),
            "registered with epoch 5, the record names 4",
        ),
        (FenceBrokerRecord::default().into(), "broker 0 is not registered"),
        (registration(2, 0).into(), "Fenced is 2"),
        (registration(0, -1).into(), "InControlledShutdown is -1"),
        (feature(MetadataVersion::FEATURE, 6), "metadata.version 6"),
        (feature(MetadataVersion::FEATURE, 34), "metadata.version 34"),
        (RemoveAccessControlEntryRecord::default().into(), "no access control entry"),
        (RemoveUserScramCredentialRecord::default().into(), "no such credential"),
        (
            ClearElrRecord { topic_name: "b".into(), ..Default::default() }.into(),
            "there is no topic \"b\"",
        ),
    ];

    for (record, expected) in cases {
        let mut image = base.clone();
        let reason = apply(&mut image, record.clone()).unwrap_err().to_string();
        assert!(reason.contains(expected), "{record:?}: {reason}");
        assert_eq!(image, base, "{record:?}");
        assert_eq!(image.topics().find_index_error(), None);
    }
}
