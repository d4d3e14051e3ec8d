//! Logs and snapshots of stock Kafka: both lead to the same images.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_engine::{AppliedState, DecodedBatch};
use quorate_metadata::{
    LoadedSnapshot, Loader, MetadataImage, MetadataStateMachine, MetadataVersion, SnapshotBatches,
    SnapshotLoader, SnapshotRecords, decode_batch,
};
use quorate_protocol::batch::{encode_data_batch, split_batches};
use quorate_protocol::records::{MetadataRecord, VersionedRecord};
use quorate_types::{Offset, OffsetAndEpoch, WallTime};

type TestResult = Result<(), Box<dyn std::error::Error>>;

const CLUSTERS: [&str; 2] = ["dynamic", "static"];

fn files(cluster: &str, extension: &str) -> Vec<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data").join(cluster);
    let mut files: Vec<PathBuf> = fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|found| found == extension))
        .collect();
    files.sort();
    assert!(!files.is_empty());
    files
}

fn read_log(cluster: &str) -> Vec<DecodedBatch<VersionedRecord>> {
    let mut batches = Vec::new();
    for file in files(cluster, "log") {
        for batch in split_batches(Bytes::from(fs::read(file).unwrap())) {
            batches.push(decode_batch(&batch.unwrap()).unwrap());
        }
    }
    batches
}

/// The snapshots that contain data, with their ids.
fn snapshots(cluster: &str) -> Vec<(OffsetAndEpoch, Bytes)> {
    let id = |path: &Path| {
        let stem = path.file_stem().unwrap().to_str().unwrap();
        let (offset, epoch) = stem.split_once('-').unwrap();
        OffsetAndEpoch::new(offset.parse().unwrap(), epoch.parse().unwrap())
    };
    files(cluster, "checkpoint")
        .iter()
        .map(|path| (id(path), Bytes::from(fs::read(path).unwrap())))
        .filter(|(id, _)| id.offset > Offset::ZERO)
        .collect()
}

fn load_snapshot(id: OffsetAndEpoch, bytes: &Bytes) -> LoadedSnapshot {
    let mut loader = SnapshotLoader::new(id);
    // In small chunks.
    for piece in bytes.chunks(1000) {
        loader.feed(Bytes::copy_from_slice(piece)).unwrap();
    }
    loader.finish().unwrap()
}

fn image_at(batches: &[DecodedBatch<VersionedRecord>], end: Offset) -> MetadataImage {
    let mut replica = AppliedState::<MetadataStateMachine>::new();
    for batch in batches.iter().filter(|batch| batch.end <= end) {
        replica.apply_batch(batch).unwrap();
    }
    assert_eq!(replica.end(), end, "the snapshot does not end with a batch");
    let (image, end) = replica.stable_state();
    assert_eq!(end, replica.end(), "the snapshot ends within a transaction");
    image.clone()
}

#[test]
fn a_snapshot_equals_the_image_of_the_log_before_it() {
    for cluster in CLUSTERS {
        let batches = read_log(cluster);
        for (id, bytes) in snapshots(cluster) {
            let snapshot = load_snapshot(id, &bytes);
            let replayed = image_at(&batches, id.offset);
            assert_eq!(replayed, snapshot.image, "{cluster} at {id}");
            let last = batches.iter().rfind(|batch| batch.end <= id.offset).unwrap();
            assert_eq!(last.epoch, id.epoch);
        }
    }
}

#[test]
fn configurations_of_a_deleted_topic_are_not_loaded() {
    let [(id, bytes)] = &snapshots("deleted")[..] else {
        panic!("expected one snapshot");
    };
    let stale = records(bytes).into_iter().filter(|it| it.contains("gone"));
    assert_eq!(stale.count(), 2, "the snapshot of Kafka contains them");
    let snapshot = load_snapshot(*id, bytes);
    assert_eq!(snapshot.orphaned_topic_configs, ["gone".into()]);
    assert_eq!(snapshot.image, image_at(&read_log("deleted"), id.offset));
}

#[test]
fn a_log_can_be_loaded_from_each_of_its_snapshots() {
    for cluster in CLUSTERS {
        let batches = read_log(cluster);
        let end = batches.last().unwrap().end;
        let whole = image_at(&batches, end);
        for (id, bytes) in snapshots(cluster) {
            let mut loader = Loader::new(Default::default());
            loader.load_snapshot(load_snapshot(id, &bytes)).unwrap();
            loader.apply_committed(&batches).unwrap();
            loader.update_leader_high_watermark(end);
            let mut published = None;
            loader
                .publish(&mut |_: &_, image: &MetadataImage, end| {
                    published = Some((image.clone(), end))
                })
                .unwrap();
            let published = published.unwrap();
            assert_eq!(loader.invalid_records().count, 0);
            assert_eq!(published, (whole.clone(), end), "{cluster} from {id}");
        }
    }
}

#[test]
fn kafka_snapshots_load_equally_after_writing_them_again() -> TestResult {
    for cluster in CLUSTERS {
        for (id, bytes) in snapshots(cluster) {
            let theirs = load_snapshot(id, &bytes);
            let mut file =
                SnapshotBatches::new(theirs.image.clone(), &theirs.header, id.epoch, WallTime(1))?;
            let mut written = Vec::new();
            while let Some(batch) = file.next_batch()? {
                written.extend_from_slice(&batch);
            }
            let ours = load_snapshot(id, &Bytes::from(written));
            assert_eq!(ours, theirs, "{cluster} at {id}");
        }
    }
    Ok(())
}

/// The sorted records of a snapshot file. Kafka writes them in the order of hash maps.
fn records(bytes: &Bytes) -> Vec<String> {
    let batches = split_batches(bytes.clone()).map(|batch| decode_batch(&batch.unwrap()).unwrap());
    let mut records: Vec<VersionedRecord> = batches.flat_map(|batch| batch.records).collect();
    for record in &mut records {
        match &mut record.data {
            MetadataRecord::RegisterBroker(broker) => {
                broker.end_points.sort_by(|one, other| one.name.cmp(&other.name));
                broker.features.sort_by(|one, other| one.name.cmp(&other.name));
                broker.log_dirs.sort();
            }
            MetadataRecord::RegisterController(controller) => {
                controller.end_points.sort_by(|one, other| one.name.cmp(&other.name));
                controller.features.sort_by(|one, other| one.name.cmp(&other.name));
            }
            MetadataRecord::ClientQuota(quota) => {
                quota.entity.sort_by(|one, other| one.entity_type.cmp(&other.entity_type));
            }
            _ => {}
        }
    }
    let mut lines: Vec<String> = records.iter().map(|record| format!("{record:?}")).collect();
    lines.sort();
    lines
}

#[test]
fn snapshots_contain_the_same_records_and_versions_as_those_of_kafka() -> TestResult {
    for cluster in CLUSTERS {
        for (id, bytes) in snapshots(cluster) {
            let theirs = load_snapshot(id, &bytes);
            let values = SnapshotRecords::new(theirs.image)?.flatten();
            let values: Vec<Bytes> =
                values.map(|record| record.encode_frame()).collect::<Result<_, _>>()?;
            let ours = encode_data_batch(Offset::ZERO, id.epoch, WallTime(0), &values)?;
            assert_eq!(records(&ours), records(&bytes), "{cluster} at {id}");
        }
    }
    Ok(())
}

#[test]
fn the_logs_contain_all_sections_of_an_image() {
    let image = |cluster| {
        let batches = read_log(cluster);
        image_at(&batches, batches.last().unwrap().end)
    };
    let dynamic = image("dynamic");
    assert_eq!(dynamic.features().metadata_version(), MetadataVersion(29));
    assert!(dynamic.topics().partition_count() > 0);
    assert!(dynamic.producer_ids().next.is_some());
    assert!(!dynamic.scram().is_empty());
    assert!(dynamic.client_quotas().entities().next().is_some());
    let fixed = image("static");
    assert!(!fixed.acls().is_empty());
    assert!(!fixed.delegation_tokens().is_empty());
    assert!(fixed.controllers().next().is_some());
}
