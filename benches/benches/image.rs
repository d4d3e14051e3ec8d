//! Metadata images: applying and publishing changes, fencing a broker, deleting a topic, snapshots.
#![allow(missing_docs)]

use std::hint::black_box;

use bytes::Bytes;
use criterion::{BatchSize, BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use quorate_benches::metadata::{self, isr_shrink};
use quorate_benches::{group, is_measuring};
use quorate_engine::ReplicatedState;
use quorate_metadata::{
    Delta, MetadataImage, MetadataStateMachine, SnapshotBatches, SnapshotLoader,
};
use quorate_protocol::records::{PartitionRecord, RemoveTopicRecord, TopicRecord, VersionedRecord};
use quorate_protocol::snapshot::SnapshotHeader;
use quorate_types::{Epoch, NodeId, Offset, OffsetAndEpoch, WallTime};

/// The number of changes in an iteration.
const CHANGE_COUNT: usize = 1000;

fn partition_counts() -> &'static [usize] {
    if is_measuring() { &[10_000, 150_000] } else { &[1000] }
}

fn image(partitions: usize) -> MetadataImage {
    metadata::image(partitions).expect("valid records")
}

fn apply(image: &mut MetadataImage, records: &[VersionedRecord]) {
    for record in records {
        MetadataStateMachine::apply(image, record, Offset(0)).expect("a valid change");
    }
}

fn bench_apply_changes(criterion: &mut Criterion) {
    let mut group = group(criterion, "image");
    for &size in partition_counts() {
        let image = image(size);
        let changes = metadata::random_isr_shrinks(&image, size, CHANGE_COUNT);
        group.throughput(Throughput::Elements(changes.len() as u64));
        group.bench_function(BenchmarkId::new("apply-1000-changes", size), |bencher| {
            bencher.iter_batched_ref(
                || image.clone(),
                |image| apply(image, &changes),
                BatchSize::LargeInput,
            );
        });
    }
}

/// Creates topics of ten partitions. The image is cloned before each, so the changed parts are
/// copied.
fn bench_create_topics(criterion: &mut Criterion) {
    let mut group = group(criterion, "image");
    for &size in partition_counts() {
        let image = image(size);
        let all = metadata::records(size + CHANGE_COUNT);
        let new = &all[metadata::records(size).len()..];
        group.throughput(Throughput::Elements(new.len() as u64));
        group.bench_function(BenchmarkId::new("create-100-topics", size), |bencher| {
            bencher.iter_batched_ref(
                || image.clone(),
                |image| {
                    for topic in new.chunks(metadata::PARTITIONS_PER_TOPIC + 1) {
                        let published = image.clone();
                        apply(image, topic);
                        drop(black_box(published));
                    }
                },
                BatchSize::LargeInput,
            );
        });
    }
}

fn bench_publish_change(criterion: &mut Criterion) {
    let mut group = group(criterion, "image");
    for &size in partition_counts() {
        let before = image(size);
        let mut after = before.clone();
        apply(&mut after, &metadata::random_isr_shrinks(&before, size, 1));
        group.bench_function(BenchmarkId::new("delta-of-one-change", size), |bencher| {
            bencher.iter(|| {
                let delta = Delta::new(black_box(&before).clone(), black_box(&after).clone());
                delta.partitions().count()
            });
        });
        group.bench_function(BenchmarkId::new("local-changes-of-one-change", size), |bencher| {
            bencher.iter(|| {
                let delta = Delta::new(black_box(&before).clone(), black_box(&after).clone());
                delta.local_changes(NodeId(3))
            });
        });
    }
}

fn bench_fence_broker(criterion: &mut Criterion) {
    let mut group = group(criterion, "image");
    for &size in partition_counts() {
        let image = image(size);
        let broker = NodeId(3);
        let isr_count = image.topics().isr_members_on(broker).count();
        group.throughput(Throughput::Elements(isr_count as u64));
        group.bench_function(BenchmarkId::new("fence-a-broker", size), |bencher| {
            bencher.iter_batched_ref(
                || image.clone(),
                |fenced| {
                    let isrs = image.topics().isr_members_on(broker);
                    let changes: Vec<VersionedRecord> = isrs
                        .map(|(id, partition)| isr_shrink(id, &partition.isr, broker))
                        .collect();
                    apply(fenced, &changes);
                },
                BatchSize::LargeInput,
            );
        });
    }
}

fn bench_delete_topic(criterion: &mut Criterion) {
    let mut group = group(criterion, "image");
    for &size in partition_counts() {
        let topic = metadata::topic_id(usize::MAX);
        let create =
            TopicRecord { name: "large".to_owned(), topic_id: topic.0, ..Default::default() };
        let partitions = (0..size).map(|n| PartitionRecord {
            partition_id: n as i32,
            topic_id: topic.0,
            ..metadata::partition_record(n)
        });
        let mut records = vec![VersionedRecord::new(0, create)];
        records.extend(partitions.map(|partition| VersionedRecord::new(1, partition)));
        let mut image = image(size);
        apply(&mut image, &records);
        let delete = RemoveTopicRecord { topic_id: topic.0, ..Default::default() };
        let delete = [VersionedRecord::new(0, delete)];
        group.throughput(Throughput::Elements(size as u64));
        group.bench_function(BenchmarkId::new("delete-a-topic", size), |bencher| {
            bencher.iter_batched_ref(
                || image.clone(),
                |image| apply(image, &delete),
                BatchSize::LargeInput,
            );
        });
    }
}

fn write_snapshot(image: &MetadataImage) -> Vec<Bytes> {
    let header = SnapshotHeader::default();
    let mut file = SnapshotBatches::new(image.clone(), &header, Epoch(1), WallTime(0))
        .expect("a supported version");
    std::iter::from_fn(|| file.next_batch().expect("a valid batch")).collect()
}

fn read_snapshot(batches: &[Bytes]) -> MetadataImage {
    let mut loader = SnapshotLoader::new(OffsetAndEpoch::new(1, 1));
    for batch in batches {
        loader.feed(batch.clone()).expect("a valid batch");
    }
    loader.finish().expect("a complete snapshot").image
}

fn bench_snapshots(criterion: &mut Criterion) {
    let mut group = group(criterion, "snapshot");
    for &size in partition_counts() {
        let image = image(size);
        let batches = write_snapshot(&image);
        assert!(read_snapshot(&batches) == image, "the snapshot contains the image");
        let bytes: usize = batches.iter().map(Bytes::len).sum();
        group.throughput(Throughput::Bytes(bytes as u64));
        group.bench_function(BenchmarkId::new("write", size), |bencher| {
            bencher.iter(|| write_snapshot(black_box(&image)));
        });
        group.bench_function(BenchmarkId::new("read", size), |bencher| {
            bencher.iter(|| read_snapshot(black_box(&batches)));
        });
    }
}

criterion_group!(
    benches,
    bench_apply_changes,
    bench_create_topics,
    bench_publish_change,
    bench_fence_broker,
    bench_delete_topic,
    bench_snapshots
);
criterion_main!(benches);
