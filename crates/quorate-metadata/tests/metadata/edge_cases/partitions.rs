//! Selections of partitions, and the changes that one broker sees.

use quorate_metadata::__private::{SelectionPosition, select_chunk};
use quorate_metadata::{Delta, MetadataVersion, PartitionId, Selection};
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
