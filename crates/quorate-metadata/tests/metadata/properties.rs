//! Properties that hold for every valid sequence of records.

use std::collections::{BTreeMap, BTreeSet};

use crate::common::{History, all_brokers, histories, reload_from_snapshot};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use quorate_metadata::{
    Change, Delta, ImageSection, LocalChanges, MetadataImage, Partition, PartitionId,
    PartitionLeaderChange, TableKey, TableValue, Topics,
};
use quorate_protocol::records::MetadataRecord;
use quorate_types::{NodeId, TopicId};

fn partitions(topics: &Topics) -> BTreeMap<PartitionId, Partition> {
    let all = topics.iter().flat_map(|topic| {
        topic.partitions().map(move |(index, p)| (PartitionId::new(topic.id(), index), p))
    });
    all.collect()
}

fn table_entries(image: &MetadataImage) -> BTreeMap<TableKey, TableValue> {
    image.tables().iter().map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// Applies changes, and asserts that `before` of each is the old value.
fn apply_changes<K: Ord + Clone, V: PartialEq + std::fmt::Debug>(
    mut before: BTreeMap<K, V>,
    changes: impl Iterator<Item = Change<K, V>>,
) -> BTreeMap<K, V> {
    for change in changes {
        assert_ne!(change.before, change.after, "the change has no effect");
        let old = match change.after {
            Some(after) => before.insert(change.key, after),
            None => before.remove(&change.key),
        };
        assert_eq!(old, change.before);
    }
    before
}

/// The delta between two random images of a history.
fn random_delta(history: &History, at: (prop::sample::Index, prop::sample::Index)) -> Delta {
    let one = at.0.index(history.images.len());
    let other = at.1.index(history.images.len());
    let image = |place: usize| history.images[place].clone();
    Delta::new(image(one.min(other)), image(one.max(other)))
}

/// The delta between equal images that share no memory.
fn without_shared_parts(delta: &Delta) -> Delta {
    Delta::new(delta.before().clone(), reload_from_snapshot(delta.after()).unwrap())
}

fn check_delta(delta: &Delta) {
    let before = delta.before();
    let after = delta.after();
    assert_eq!(
        apply_changes(partitions(before.topics()), delta.partitions()),
        partitions(after.topics())
    );
    let in_order = |mut changes: Vec<PartitionLeaderChange>| {
        changes.sort_by_key(|change| change.partition);
        changes
    };
    let all = delta.partitions();
    let leader_changes = all.filter_map(|change| PartitionLeaderChange::of(&change));
    assert_eq!(in_order(delta.leader_changes().collect()), in_order(leader_changes.collect()));
    let ids = |topics: &Topics| topics.iter().map(|topic| topic.id()).collect::<BTreeSet<_>>();
    let old = ids(before.topics());
    let new = ids(after.topics());
    let created: Vec<_> = delta.topics_created().map(|topic| topic.id()).collect();
    let deleted: Vec<_> = delta.topics_deleted().map(|topic| topic.id()).collect();
    assert_eq!(created.iter().copied().collect::<BTreeSet<_>>(), &new - &old);
    assert_eq!(deleted.iter().copied().collect::<BTreeSet<_>>(), &old - &new);
    assert_eq!((created.len(), deleted.len()), ((&new - &old).len(), (&old - &new).len()));

    let brokers = |image: &MetadataImage| {
        image.brokers().map(|broker| (broker.id, broker.clone())).collect::<BTreeMap<_, _>>()
    };
    let changes = delta.brokers().map(|change| Change {
        key: change.key,
        before: change.before.cloned(),
        after: change.after.cloned(),
    });
    assert_eq!(apply_changes(brokers(before), changes), brokers(after));

    let features = |image: &MetadataImage| {
        image.features().iter().map(|(n, l)| (n.to_owned(), l)).collect::<BTreeMap<_, _>>()
    };
    let changes = delta.features().map(|change| Change {
        key: change.key.to_owned(),
        before: change.before,
        after: change.after,
    });
    assert_eq!(apply_changes(features(before), changes), features(after));

    let configs = |image: &MetadataImage| {
        let all = image.configs().iter();
        all.map(|(resource, key, value)| ((resource.clone(), key.to_owned()), value.to_owned()))
            .collect::<BTreeMap<_, _>>()
    };
    let changes = delta.configs().flat_map(|changed| {
        changed.value_changes().map(move |change| Change {
            key: (changed.resource().clone(), change.key.to_owned()),
            before: change.before.map(str::to_owned),
            after: change.after.map(str::to_owned),
        })
    });
    assert_eq!(apply_changes(configs(before), changes), configs(after));

    let acls = |image: &MetadataImage| {
        image.acls().iter().map(|(id, acl)| (id, acl.clone())).collect::<BTreeMap<_, _>>()
    };
    let changes = delta.acls().map(|change| Change {
        key: change.key,
        before: change.before.cloned(),
        after: change.after.cloned(),
    });
    assert_eq!(apply_changes(acls(before), changes), acls(after));
    assert_eq!(delta.has_changed(ImageSection::Acls), acls(before) != acls(after));

    let old = table_entries(before);
    let new = table_entries(after);
    let changes = delta.tables().map(|change| Change {
        key: change.key.clone(),
        before: change.before.cloned(),
        after: change.after.cloned(),
    });
    assert_eq!(delta.has_changed(ImageSection::Tables), old != new);
    assert_eq!(apply_changes(old, changes), new);

    assert_eq!(delta.is_empty(), before == after);
}

/// The local changes of a broker by their definition, from a scan of all partitions.
fn expected_local_changes(delta: &Delta, broker: NodeId) -> LocalChanges {
    let before = partitions(delta.before().topics());
    let after = partitions(delta.after().topics());
    let mut expected = LocalChanges::default();
    let replica = |all: &BTreeMap<PartitionId, Partition>, id: &PartitionId| {
        all.get(id).filter(|partition| partition.has_replica(broker)).cloned()
    };
    let ids: BTreeSet<_> = before.keys().chain(after.keys()).copied().collect();
    for id in ids {
        let name = |image: &MetadataImage| image.topics().by_id(id.topic).unwrap().name().clone();
        match (replica(&before, &id), replica(&after, &id)) {
            (Some(_), None) => expected
                .deletes
                .push(quorate_metadata::LocalDelete { id, topic_name: name(delta.before()) }),
            (old, Some(new)) => {
                let directory = new.directory(broker).unwrap();
                if old.as_ref().and_then(|old| old.directory(broker)) != Some(directory) {
                    expected.directory_ids.push((id, directory));
                }
                if old.as_ref().is_some_and(|old| old.partition_epoch == new.partition_epoch) {
                    continue;
                }
                let leads = new.leader == Some(broker);
                let replica = quorate_metadata::LocalReplica {
                    id,
                    topic_name: name(delta.after()),
                    has_new_leader_epoch: old
                        .as_ref()
                        .is_none_or(|o| o.leader_epoch != new.leader_epoch),
                    is_new_replica: old.is_none(),
                    partition: new,
                };
                if leads { &mut expected.leaders } else { &mut expected.followers }.push(replica);
            }
            (None, None) => {}
        }
    }
    expected
}

/// Compares the maintained counts with a scan.
fn check_counts(image: &MetadataImage) -> Result<(), TestCaseError> {
    let cluster = image.cluster();
    let topics = image.topics();
    let fenced = cluster.brokers().filter(|broker| broker.fenced);
    prop_assert_eq!(cluster.fenced_count(), fenced.count());
    let shutting_down = cluster.brokers().filter(|broker| broker.in_controlled_shutdown);
    prop_assert_eq!(cluster.shutting_down_count(), shutting_down.count());
    prop_assert_eq!(topics.len(), topics.iter().count());
    let all = partitions(topics);
    prop_assert_eq!(topics.partition_count(), all.len());
    let leaderless = all.values().filter(|partition| partition.leader.is_none());
    prop_assert_eq!(topics.leaderless_count(), leaderless.count());
    let not_preferred =
        all.values().filter(|partition| partition.leader != partition.replicas.first().copied());
    prop_assert_eq!(topics.not_preferred_count(), not_preferred.count());
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn a_written_snapshot_is_loaded_as_the_same_image(history in histories(150)) {
        for image in history.images.iter().step_by(10).chain([history.last()]) {
            let copy = reload_from_snapshot(image).unwrap();
            prop_assert_eq!(&copy, image);
            prop_assert_eq!(copy.topics().find_index_error(), None);
            prop_assert!(Delta::new(image.clone(), copy).is_empty());
        }
    }

    #[test]
    fn indexes_are_consistent_after_every_record(history in histories(150)) {
        for image in &history.images {
            prop_assert_eq!(image.topics().find_index_error(), None);
        }
    }

    #[test]
    fn counts_are_correct_after_every_record(history in histories(150)) {
        for image in &history.images {
            check_counts(image)?;
            check_counts(&reload_from_snapshot(image).unwrap())?;
        }
    }

    #[test]
    fn tables_equal_a_plain_map_after_every_record(history in histories(150)) {
        let mut expected = BTreeMap::new();
        for (record, image) in history.records.iter().zip(&history.images[1..]) {
            match &record.data {
                MetadataRecord::TableEntry(entry) => {
                    let key = TableKey { table: entry.table.as_str().into(), key: entry.key.clone() };
                    let topic = entry.topic_id.non_zero().map(TopicId);
                    match entry.value.clone() {
                        Some(bytes) => expected.insert(key, TableValue { topic, bytes }),
                        None => expected.remove(&key),
                    };
                }
                MetadataRecord::RemoveTopic(removed) => {
                    expected.retain(|_, value| value.topic != Some(TopicId(removed.topic_id)));
                }
                _ => {}
            }
            prop_assert_eq!(&table_entries(image), &expected);

            let tables = image.tables();
            for (key, value) in &expected {
                prop_assert_eq!(tables.get(&key.table, &key.key), Some(value));
                let scan = expected.iter().filter(|(other, _)| other.table == key.table);
                prop_assert!(tables.entries(&key.table).eq(scan));
            }
            for topic in image.topics().iter() {
                let scan = expected.iter().filter(|(_, value)| value.topic == Some(topic.id()));
                prop_assert!(tables.of_topic(topic.id()).eq(scan));
            }
        }
    }

    #[test]
    fn queries_return_the_results_of_a_scan(history in histories(150)) {
        let topics = history.last().topics();
        let all = partitions(topics);
        let scan = |wanted: &dyn Fn(&Partition) -> bool| {
            let found = all.iter().filter(|(_, partition)| wanted(partition));
            found.map(|(id, partition)| (*id, partition.clone())).collect::<BTreeMap<_, _>>()
        };
        prop_assert_eq!(topics.partition_count(), all.len());
        for broker in all_brokers() {
            let led = scan(&|p| p.leader == Some(broker));
            let isr = scan(&|p| p.isr.contains(&broker));
            prop_assert_eq!(topics.broker_counts(broker).leaders, led.len());
            prop_assert_eq!(topics.broker_counts(broker).isr_members, isr.len());
            // These queries ignore leaders and ISR members that are not replicas, which is an
            // invalid state.
            let replica = |p: &Partition| p.has_replica(broker);
            prop_assert_eq!(topics.replicas_on(broker).collect::<BTreeMap<_, _>>(), scan(&replica));
            let led = scan(&|p| replica(p) && p.leader == Some(broker));
            prop_assert_eq!(topics.leaders_on(broker).collect::<BTreeMap<_, _>>(), led);
            let elr = scan(&|p| replica(p) && p.elr.contains(&broker));
            prop_assert_eq!(topics.elr_members_on(broker).collect::<BTreeMap<_, _>>(), elr);
        }
        prop_assert_eq!(topics.leaderless().collect::<BTreeMap<_, _>>(), scan(&|p| p.leader.is_none()));
        prop_assert_eq!(
            topics.not_preferred().collect::<BTreeMap<_, _>>(),
            scan(&|p| p.leader != p.replicas.first().copied())
        );
        prop_assert_eq!(topics.reassigning().collect::<BTreeMap<_, _>>(), scan(&Partition::is_reassigning));
        for topic in topics.iter() {
            prop_assert!(topics.find_name_collision(topic.name()).is_some());
            prop_assert_eq!(topic.partitions().count(), topic.partition_count());
            for (index, partition) in topic.partitions() {
                prop_assert_eq!(topic.partition(index), Some(partition));
            }
        }
    }

    #[test]
    fn the_changes_of_a_delta_lead_from_one_image_to_the_other(
        history in histories(150),
        at: (prop::sample::Index, prop::sample::Index),
    ) {
        let delta = random_delta(&history, at);
        check_delta(&delta);
        check_delta(&without_shared_parts(&delta));
        check_delta(&Delta::new(delta.after().clone(), delta.before().clone()));
        check_delta(&Delta::new(MetadataImage::default(), delta.after().clone()));
    }

    #[test]
    fn local_changes_equal_their_definition(
        history in histories(150),
        at: (prop::sample::Index, prop::sample::Index),
    ) {
        let delta = random_delta(&history, at);
        for broker in all_brokers() {
            let expected = expected_local_changes(&delta, broker);
            prop_assert_eq!(delta.local_changes(broker), expected.clone());
            prop_assert_eq!(without_shared_parts(&delta).local_changes(broker), expected);
        }
    }
}

#[test]
fn random_histories_contain_every_type_of_record() {
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let mut keys = BTreeSet::new();
    for _ in 0..100 {
        let history = histories(150).new_tree(&mut runner).unwrap().current();
        keys.extend(history.records.iter().map(|record| record.data.key()));
    }
    // All types except those of transactions and unused keys.
    let expected = (0..=29).filter(|key| ![6, 13, 16, 23, 24, 25].contains(key));
    assert_eq!(keys, expected.chain([10000]).collect::<BTreeSet<i16>>());
}
