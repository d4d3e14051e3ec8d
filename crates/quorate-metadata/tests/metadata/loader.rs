//! Loading of committed batches and snapshots, and the records of snapshots.

use crate::common::*;
use quorate_engine::{DecodedBatch, ReplicatedState};
use quorate_metadata::{
    Delta, Features, LoadedSnapshot, Loader, MetadataImage, MetadataStateMachine, MetadataVersion,
    ProgramLevels, SnapshotBatches, SnapshotLoadError, SnapshotLoader, SnapshotRecords,
    decode_snapshot, encode_snapshot,
};
use quorate_protocol::records::*;
use quorate_protocol::snapshot::{SnapshotHeader, SnapshotWriter};
use quorate_types::{Epoch, Offset, OffsetAndEpoch, Uuid, WallTime};

fn batch(base: i64, records: Vec<MetadataRecord>) -> DecodedBatch<VersionedRecord> {
    let records = records.into_iter().map(versioned).collect();
    DecodedBatch::data(Offset(base), Epoch(1), WallTime(base), records)
}

fn poll_topics(loader: &mut Loader) -> Option<(Vec<String>, i64)> {
    let (delta, end) = publish(loader)?;
    let image = delta.after();
    Some((topic_names(image.topics().iter()), end.0))
}

#[test]
fn a_transaction_is_published_as_a_whole_and_prevents_snapshots() {
    let mut loader = Loader::new(Default::default());
    loader.update_leader_high_watermark(Offset(0));
    loader
        .apply_committed(&[batch(0, vec![topic("a", 1), begin_transaction(), topic("b", 2)])])
        .unwrap();
    assert_eq!(poll_topics(&mut loader), Some((vec!["a".into()], 1)));
    assert!(loader.snapshot().is_none());
    let end = EndTransactionRecord::default().into();
    loader.apply_committed(&[batch(3, vec![topic("c", 3), end, topic("d", 4)])]).unwrap();
    let all = ["a", "b", "c", "d"].map(String::from).to_vec();
    assert_eq!(poll_topics(&mut loader), Some((all, 6)));
    assert!(loader.snapshot().is_some());
    assert_eq!(poll_topics(&mut loader), None, "there are no new records");
}

#[test]
fn an_aborted_transaction_has_no_effect() {
    let records = || {
        let abort = AbortTransactionRecord::default().into();
        vec![topic("a", 1), begin_transaction(), topic("b", 2), topic("c", 3), abort, topic("d", 4)]
    };
    for cut in 1..6 {
        let mut tail = records();
        let head: Vec<_> = tail.drain(..cut).collect();
        let batches = [batch(0, head), batch(cut as i64, tail)];
        let mut together = Loader::new(Default::default());
        together.update_leader_high_watermark(Offset(6));
        together.apply_committed(&batches).unwrap();
        let expected = Some((vec!["a".to_owned(), "d".to_owned()], 6));
        assert_eq!(poll_topics(&mut together), expected, "cut at {cut}, one commit");

        let mut apart = Loader::new(Default::default());
        apart.update_leader_high_watermark(Offset(6));
        for batch in batches {
            apart.apply_committed(&[batch]).unwrap();
        }
        assert_eq!(poll_topics(&mut apart), expected, "cut at {cut}, two commits");
    }
}

#[test]
fn the_first_image_is_published_when_the_high_watermark_is_reached() {
    let mut loader = Loader::new(Default::default());
    let control = DecodedBatch::control(Offset(0), Offset(1), Epoch(1), WallTime(0));
    loader.apply_committed(&[control]).unwrap();
    loader.update_leader_high_watermark(Offset(1));
    assert_eq!(poll_topics(&mut loader), None, "there are only control records");
    loader.update_leader_high_watermark(Offset(3));
    loader.apply_committed(&[batch(1, vec![topic("a", 1)])]).unwrap();
    assert_eq!(poll_topics(&mut loader), None, "the high watermark is not reached");
    loader.apply_committed(&[batch(2, vec![topic("b", 2)])]).unwrap();
    assert_eq!(poll_topics(&mut loader), Some((vec!["a".into(), "b".into()], 3)));
    loader.update_leader_high_watermark(Offset(9));
    loader.apply_committed(&[batch(3, vec![topic("c", 3)])]).unwrap();
    assert!(poll_topics(&mut loader).is_some(), "later images do not wait for the high watermark");
}

#[test]
fn a_snapshot_is_published_unless_it_is_empty() {
    let loaded = |image: MetadataImage| LoadedSnapshot {
        image,
        id: OffsetAndEpoch::new(10, 2),
        size_bytes: 100,
        header: SnapshotHeader {
            last_contained_log_timestamp: WallTime(77),
            ..SnapshotHeader::default()
        },
        orphaned_topic_configs: Vec::new(),
    };
    let mut loader = Loader::new(Default::default());
    loader.update_leader_high_watermark(Offset(10));
    loader.load_snapshot(loaded(MetadataImage::default())).unwrap();
    assert!(publish(&mut loader).is_none());
    loader.load_snapshot(loaded(image([topic("a", 1)]))).unwrap();
    assert_eq!(poll_topics(&mut loader), Some((vec!["a".into()], 10)));
    let next = loader.snapshot().unwrap();
    assert_eq!((next.end, next.last_append_time), (OffsetAndEpoch::new(10, 2), WallTime(77)));
}

#[test]
fn an_invalid_record_is_skipped_and_prevents_snapshots() {
    let mut loader = Loader::new(Default::default());
    loader.update_leader_high_watermark(Offset(3));
    loader
        .apply_committed(&[batch(0, vec![topic("a", 1), remove_topic(9), topic("b", 2)])])
        .unwrap();
    assert_eq!(poll_topics(&mut loader), Some((vec!["a".into(), "b".into()], 3)));
    let invalid = loader.invalid_records();
    assert_eq!(invalid.count, 1);
    assert_eq!(invalid.last.as_ref().unwrap().offset, Offset(1));
    assert!(loader.snapshot().is_none());
}

#[test]
fn a_snapshot_for_an_older_metadata_version_lists_unsupported_metadata() {
    use quorate_metadata::UnsupportedMetadata;
    let image = image([
        feature(MetadataVersion::FEATURE, 30),
        RegisterControllerRecord::default().into(),
        RegisterBrokerRecord {
            log_dirs: vec![Uuid::from_bytes([9; 16])],
            cordoned_log_dirs: Some(vec![Uuid::from_bytes([9; 16])]),
            ..broker(1, 1)
        }
        .into(),
        DelegationTokenRecord::default().into(),
        UserScramCredentialRecord::default().into(),
    ]);
    let records_at = |version: MetadataVersion| {
        let level = feature(MetadataVersion::FEATURE, version.level());
        SnapshotRecords::new(image_after(&image, [level]))
    };
    let error = records_at(MetadataVersion::MINIMUM).unwrap_err();
    let lost = [
        UnsupportedMetadata::Controllers,
        UnsupportedMetadata::BrokerDirectories,
        UnsupportedMetadata::CordonedDirectories,
        UnsupportedMetadata::Scram,
        UnsupportedMetadata::DelegationTokens,
    ];
    assert_eq!(error.lost, lost);
    let error = records_at(MetadataVersion::V3_7_IV2).unwrap_err();
    assert_eq!(error.lost, [UnsupportedMetadata::CordonedDirectories]);
    assert!(records_at(MetadataVersion::V4_3_IV0).is_ok());
}

/// An image whose sections take several batches each.
fn large_image() -> MetadataImage {
    let id = |n: u16| {
        let mut bytes = [1; 16];
        bytes[..2].copy_from_slice(&n.to_be_bytes());
        Uuid::from_bytes(bytes)
    };

    let topics = (0..1500u16).flat_map(|n| {
        let topic = TopicRecord { name: format!("t{n}"), topic_id: id(n), ..Default::default() };
        let partitions = (0..if n == 700 { 3000 } else { 1 }).map(move |index| {
            MetadataRecord::from(PartitionRecord {
                topic_id: id(n),
                ..partition(0, index, &[1, 2, 3], 1)
            })
        });
        let config = ConfigRecord {
            resource_type: 2,
            resource_name: format!("t{n}"),
            name: "k".into(),
            value: Some("v".repeat(30_000)),
            ..Default::default()
        };
        std::iter::once(topic.into()).chain(partitions).chain([config.into()])
    });

    let others = (0..1500u16).flat_map(|n| {
        let acl = AccessControlEntryRecord { id: id(n), ..Default::default() };
        let quota = ClientQuotaRecord {
            entity: vec![EntityData {
                entity_type: "user".into(),
                entity_name: Some(format!("u{n}")),
                ..Default::default()
            }],
            key: "k".into(),
            ..Default::default()
        };
        let credential =
            UserScramCredentialRecord { name: format!("u{n}"), mechanism: 1, ..Default::default() };
        let token = DelegationTokenRecord { token_id: format!("t{n}"), ..Default::default() };
        let entry = table_entry("table", 0, &format!("k{n}"), Some("v"));
        [acl.into(), quota.into(), credential.into(), token.into(), entry]
    });

    let features = [feature(MetadataVersion::FEATURE, 29), feature(Features::TABLES, 1)];
    image(features.into_iter().chain(topics).chain(others))
}

#[test]
fn a_large_image_is_written_in_several_batches() {
    let image = large_image();
    let batches: Vec<_> = SnapshotRecords::new(image.clone()).unwrap().collect();
    assert!(batches.iter().all(|batch| (1..1100).contains(&batch.len())));
    let mut copy = MetadataImage::default();
    for record in batches.iter().flatten() {
        MetadataStateMachine::apply(&mut copy, record, Offset(0)).unwrap();
    }
    assert_eq!(copy, image);

    let id = OffsetAndEpoch::new(9, 3);
    let header =
        SnapshotHeader { last_contained_log_timestamp: WallTime(5), ..SnapshotHeader::default() };
    let mut file = SnapshotBatches::new(image.clone(), &header, id.epoch, WallTime(6)).unwrap();
    let mut loader = SnapshotLoader::new(id);
    let mut count = 0;
    while let Some(batch) = file.next_batch().unwrap() {
        assert!(batch.len() < 2 * 1024 * 1024, "{} bytes", batch.len());
        count += 1;
        loader.feed(batch).unwrap();
    }
    assert!(count > 40, "{count} batches");
    let loaded = loader.finish().unwrap();
    assert_eq!((loaded.image, loaded.id, loaded.header), (image, id, header));
}

#[test]
fn a_snapshot_without_its_footer_or_with_an_invalid_record_is_rejected() {
    let id = OffsetAndEpoch::new(9, 3);
    let header =
        SnapshotHeader { last_contained_log_timestamp: WallTime(5), ..SnapshotHeader::default() };
    let mut file =
        SnapshotBatches::new(image([topic("a", 1)]), &header, id.epoch, WallTime(6)).unwrap();
    let mut loader = SnapshotLoader::new(id);
    for _ in 0..2 {
        loader.feed(file.next_batch().unwrap().unwrap()).unwrap();
    }
    assert!(matches!(loader.finish(), Err(SnapshotLoadError::Incomplete { .. })));

    let (mut writer, first) = SnapshotWriter::new(id.epoch, &header, WallTime(6)).unwrap();
    let value = versioned(remove_topic(1)).encode_frame().unwrap();
    let mut loader = SnapshotLoader::new(id);
    loader.feed(first).unwrap();
    let error = loader.feed(writer.encode_data_batch(WallTime(6), &[value]).unwrap()).unwrap_err();
    assert!(error.to_string().contains("there is no topic"), "{error}");
}

fn publish(loader: &mut Loader) -> Option<(Delta, Offset)> {
    let mut update = None;
    loader
        .publish(&mut |delta: &Delta, image: &MetadataImage, end| {
            assert_eq!(delta.after(), image);
            update = Some((delta.clone(), end));
        })
        .unwrap();
    update
}

#[test]
fn each_delta_starts_at_the_previously_published_image() {
    let created = |loader: &mut Loader| -> Vec<String> {
        let (delta, _) = publish(loader).unwrap();
        delta.topics_created().map(|topic| topic.name().to_string()).collect()
    };

    let mut loader = Loader::new(Default::default());
    loader.update_leader_high_watermark(Offset(1));
    loader.apply_committed(&[batch(0, vec![topic("a", 1)])]).unwrap();
    assert_eq!(created(&mut loader), ["a"]);

    loader.apply_committed(&[batch(1, vec![topic("b", 2)])]).unwrap();
    loader.apply_committed(&[batch(2, vec![topic("c", 3)])]).unwrap();
    assert_eq!(created(&mut loader), ["b", "c"]);
    assert!(publish(&mut loader).is_none());
}

#[test]
fn a_late_high_watermark_does_not_publish_old_metadata() {
    let mut loader = Loader::new(Default::default());
    loader.update_leader_high_watermark(Offset(2));
    loader.update_leader_high_watermark(Offset(1));
    loader.apply_committed(&[batch(0, vec![topic("a", 1)])]).unwrap();
    assert_eq!(poll_topics(&mut loader), None);
}

#[test]
fn a_late_or_contradictory_snapshot_changes_nothing() {
    for (end, epoch, is_valid) in [(1, 1, true), (1, 2, false), (3, 0, false), (-1, 1, false)] {
        let mut loader = Loader::new(Default::default());
        loader.update_leader_high_watermark(Offset(2));
        loader.apply_committed(&[batch(0, vec![topic("a", 1), topic("b", 2)])]).unwrap();

        let loaded = loader.load_snapshot(LoadedSnapshot {
            image: MetadataImage::default(),
            id: OffsetAndEpoch::new(end, epoch),
            size_bytes: 100,
            header: SnapshotHeader::default(),
            orphaned_topic_configs: Vec::new(),
        });
        assert_eq!(loaded.is_ok(), is_valid);
        assert_eq!(poll_topics(&mut loader), Some((vec!["a".into(), "b".into()], 2)));
    }
}

#[test]
fn the_first_image_waits_for_the_first_high_watermark_of_a_leader() {
    let mut loader = Loader::new(Default::default());
    loader.apply_committed(&[batch(0, vec![topic("a", 1)])]).unwrap();
    for reported in [None, Some(Offset(2)), None, Some(Offset(9))] {
        loader.update_leader_high_watermark(reported);
        assert_eq!(poll_topics(&mut loader), None);
    }

    loader.apply_committed(&[batch(1, vec![topic("b", 2)])]).unwrap();
    assert!(poll_topics(&mut loader).is_some());
}

#[test]
fn an_unsupported_level_is_neither_published_nor_put_into_a_snapshot() {
    let level = FeatureLevelRecord {
        name: Features::PROGRAM.into(),
        feature_level: 2,
        ..Default::default()
    };
    let mut loader = Loader::new(Default::default());
    loader.apply_committed(&[batch(0, vec![level.into()])]).unwrap();
    loader.update_leader_high_watermark(Offset(1));

    for _ in 0..2 {
        loader.publish(&mut |_: &Delta, _: &MetadataImage, _| panic!("published")).unwrap_err();
    }
    assert!(loader.snapshot().is_none());
}

#[test]
fn an_encoded_snapshot_is_loaded_whole_or_in_chunks_after_an_abandoned_one() {
    let records = vec![feature(MetadataVersion::FEATURE, 29), topic("a", 1)];
    let mut loader = Loader::new(Default::default());
    loader.apply_committed(&[batch(0, records.clone())]).unwrap();
    let bytes = encode_snapshot(&loader.snapshot().unwrap()).unwrap();

    let loaded = decode_snapshot(OffsetAndEpoch::new(2, 1), &bytes).unwrap();
    assert_eq!((&loaded.image, loaded.warning()), (&image(records), None));

    let mut loading = None;
    let mut load = |end, chunk: &[u8]| {
        SnapshotLoader::load_chunk(&mut loading, OffsetAndEpoch::new(end, 1), chunk.to_vec().into())
            .unwrap()
    };
    assert!(load(1, &bytes[..30]).is_none());
    assert!(bytes.chunks(30).all(|chunk| load(2, chunk).is_none()));
    assert_eq!(load(2, &[]).unwrap().image, loaded.image);
}

#[test]
fn only_the_first_image_waits_for_the_leader_and_only_for_its_first_offset() {
    let mut loader = Loader::new(Default::default());
    loader.update_leader_high_watermark(Offset(1));
    loader.update_leader_high_watermark(Offset(2));
    loader.apply_committed(&[batch(0, vec![feature(Features::TABLES, 1)])]).unwrap();
    loader.update_leader_high_watermark(Offset(3));
    assert_eq!(poll_topics(&mut loader), Some((vec![], 1)));

    // A record that is still missing could raise the level to this node's minimum.
    loader.set_program_levels(ProgramLevels::new(2..=2));
    loader.apply_committed(&[batch(1, vec![topic("a", 1)])]).unwrap();
    assert_eq!(poll_topics(&mut loader), Some((vec!["a".into()], 2)));

    loader.apply_committed(&[batch(2, vec![topic("b", 2), begin_transaction()])]).unwrap();
    assert_eq!(loader.stable_end(), Offset(3));
    assert!(loader.publish(&mut |_: &_, _: &_, _| panic!("the level is too low")).is_err());
}
