//! Selections of partitions, and the changes that one broker sees.

use quorate_metadata::__private::{SelectionPosition, select_chunk};
use quorate_metadata::{Delta, MetadataImage, MetadataVersion, PartitionId, Selection};
use quorate_protocol::records::*;
use quorate_types::{DirectoryId, NodeId};

use crate::common::*;

#[test]
fn a_walk_in_chunks_finds_each_selected_partition_however_many_replicas_it_has() {
    for replica_count in [2, 12] {
        // Broker 1 leads the even partitions in directory 1, and lags in the odd partitions.
        let replicas = Vec::from_iter(1..=replica_count);
        let partitions = (0..6).map(|index| {
            let leader = index % 2 + 1;
            let directories = vec![id(leader as u8).0; replicas.len()];
            PartitionRecord {
                isr: vec![leader],
                directories,
                ..partition(1, index, &replicas, leader)
            }
            .into()
        });
        let image = image_after(&image([topic("a", 1)]), partitions);
        assert_eq!(image.topics().isr_members_on(NodeId(1)).count(), 3);

        for selection in [
            Selection::LedBy(NodeId(1)),
            Selection::InIsr(NodeId(1)),
            Selection::InDirectory(NodeId(1), DirectoryId(id(1).0)),
        ] {
            let first = select_chunk(image.topics(), selection, SelectionPosition::default(), 2);
            assert!(first.partitions.iter().map(|(id, _)| id.index).eq([0, 2]), "{selection:?}");

            let second = select_chunk(image.topics(), selection, first.next.unwrap(), 2);
            assert!(second.partitions.iter().map(|(id, _)| id.index).eq([4]), "{selection:?}");
            assert!(second.next.is_none());
        }
    }
}

/// Adds partitions to topic 1. A new topic behind it keeps it from growing in place.
fn grow_before_a_neighbor(image: &MetadataImage, count: i32, replicas: &[i32]) -> MetadataImage {
    let neighbor = 2 + image.topics().len() as u8;
    let neighbor_size = image.topics().partition_count().min(100_000) as i32 * 2;
    let start = image.topics().by_id(id(1)).unwrap().partition_count() as i32;

    // One partition with a high index makes the neighbor too wide for the earlier holes.
    let behind = [
        topic(&format!("n{neighbor}"), neighbor),
        partition(neighbor, neighbor_size, &[9], 9).into(),
    ];
    let leader = replicas.first().copied().unwrap_or(-1);
    let added = (start..count).map(|index| partition(1, index, replicas, leader).into());
    image_after(image, behind.into_iter().chain(added))
}

#[test]
fn a_large_topic_grows_without_being_copied() {
    let wide = Vec::from_iter(1..=40);
    let unowned_shard = [];
    for (replicas, count) in [(&[1, 2, 3][..], 12_000), (&wide, 900), (&unowned_shard, 33_000)] {
        let position = |image: &MetadataImage| {
            SelectionPosition::of(image.topics(), PartitionId::new(id(1), 0)).unwrap()
        };
        let large = grow_before_a_neighbor(&image([topic("a", 1)]), count, replicas);
        let larger = grow_before_a_neighbor(&large, 2 * count, replicas);
        assert_eq!(position(&larger), position(&large));
        assert_eq!(larger.topics().find_index_error(), None);
        assert!(reload_from_snapshot(&larger).unwrap().topics() == larger.topics());

        let without = image_after(&larger, [remove_topic(1)]);
        assert_eq!(without.topics().find_index_error(), None);
        assert_eq!(Delta::new(larger, without).partitions().count(), 2 * count as usize);
    }
}

#[test]
fn a_topic_that_becomes_large_is_missed_neither_by_a_walk_nor_by_a_delta() {
    let small = grow_before_a_neighbor(&image([topic("a", 1)]), 10_000, &[1, 2, 3]);
    let selection = Selection::LedBy(NodeId(1));
    let first = select_chunk(small.topics(), selection, SelectionPosition::default(), 5_000);

    let large = grow_before_a_neighbor(&small, 20_000, &[1, 2, 3]);
    let rest = select_chunk(large.topics(), selection, first.next.unwrap(), 100_000);
    assert!(rest.partitions.iter().map(|(id, _)| id.index).eq(0..20_000));

    // A topic can also outgrow the room that a large topic reserves.
    let outgrown = image_after(&large, [partition(1, 5_000_000, &[1, 2, 3], 1).into()]);
    assert_eq!(outgrown.topics().find_index_error(), None);

    let delta = Delta::new(small, outgrown);
    let changes = delta.partitions().filter(|change| change.key.topic == id(1));
    assert!(changes.map(|change| change.key.index).eq((10_000..20_000).chain([5_000_000])));
    assert_eq!(delta.leader_changes().count(), 0);
}

#[test]
fn a_smaller_isr_is_a_local_change_without_an_election_or_a_new_directory() {
    let before = image([topic("a", 1), partition(1, 0, &[1, 2], 1).into()]);
    let after =
        image_after(&before, [PartitionChangeRecord { isr: Some(vec![1]), ..change(1, 0) }.into()]);
    assert!(before.topics().are_all_in_sync() && !after.topics().are_all_in_sync());

    let delta = Delta::new(before, after);
    for local in [1, 2].map(|broker| delta.local_changes(NodeId(broker))) {
        assert!(!local.is_empty() && local.directory_ids.is_empty());
        assert_eq!(local.elected_leaders().count(), 0);
    }
}

#[test]
fn local_changes_are_sorted_by_id_and_not_by_creation() {
    let full = image([2, 3, 1].into_iter().flat_map(|n| {
        [
            topic(&n.to_string(), n),
            partition(n, 0, &[1, 2], 1).into(),
            partition(n, 1, &[1, 2], 2).into(),
        ]
    }));
    let ids = |index| [1, 2, 3].map(|n| PartitionId::new(id(n), index));

    let created = Delta::new(image([]), full.clone()).local_changes(NodeId(1));
    assert!(created.leaders.iter().map(|leader| leader.id).eq(ids(0)));
    assert!(created.followers.iter().map(|follower| follower.id).eq(ids(1)));
    assert!(created.directory_ids.is_sorted());

    let empty = image_after(&full, [1, 2, 3].map(remove_topic));
    assert!(empty.topics().is_empty() && !full.topics().is_empty());
    let deleted = Delta::new(full, empty).local_changes(NodeId(1));
    assert!(!deleted.is_empty() && deleted.deletes.is_sorted_by_key(|delete| delete.id));
}

#[test]
fn images_differ_if_a_topic_has_another_name_or_id() {
    let original = image([topic("a", 1)]);
    for records in [
        vec![topic("b", 1)],
        vec![topic("a", 2)],
        vec![topic("a", 1), topic("b", 2)],
        vec![topic("c", 3), topic("b", 1), remove_topic(3)],
    ] {
        assert_ne!(original, image(records));
    }
}

#[test]
fn a_placeholder_marks_an_empty_replica_and_no_snapshot_drops_it() {
    let directories = vec![DirectoryId(id(1).0).placeholder().0, id(2).0];
    let record = PartitionRecord { directories, ..partition(1, 0, &[1, 2], -1) };
    let image = image([feature(MetadataVersion::FEATURE, 16), topic("a", 1), record.into()]);

    let partition = image.topics().partition(PartitionId::new(id(1), 0)).unwrap();
    assert_eq!([1, 2].map(|broker| partition.is_presumed_empty(NodeId(broker))), [true, false]);

    let error = reload_from_snapshot(&image).unwrap_err();
    assert!(error.to_string().contains("directories of replicas"), "{error}");
}
