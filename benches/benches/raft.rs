//! Committing records with Raft, on three voters in memory with no disk or network latency.
#![allow(missing_docs)]

use criterion::{BatchSize, BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use quorate_benches::group;
use quorate_raft::{InMemoryCluster, RaftBatch};
use quorate_types::NodeId;

const RECORD_BYTES: usize = 8;

/// A quorum whose leader has committed the start of its epoch.
fn quorum_with_leader() -> (InMemoryCluster, NodeId) {
    let mut quorum = InMemoryCluster::new([1, 2, 3], 7);
    loop {
        quorum.step(None);
        if let Some(leader) = quorum.leader() {
            let end = quorum.raft(leader).map(|raft| raft.log_end());
            if end.is_some_and(|end| {
                quorum.running_nodes().all(|id| quorum.high_watermark(id) == end)
            }) {
                return (quorum, leader);
            }
        }
    }
}

/// Appends batches with these numbers of records, and delivers messages until the batches are
/// committed on the leader.
fn commit(quorum: &mut InMemoryCluster, leader: NodeId, record_counts: &[usize]) {
    let now = quorum.now();
    let raft = quorum.raft_mut(leader).expect("a running leader");
    let epoch = raft.epoch();
    let base = raft.log_end();

    let mut batches = Vec::new();
    let mut end = base;
    for &count in record_counts {
        batches.push(RaftBatch::data(end, count as i64, epoch, vec![0; count * RECORD_BYTES]));
        end += count as i64;
    }

    raft.append(now, epoch, base, batches).expect("the leader accepts batches");
    while quorum.high_watermark(leader) < end {
        quorum.step(None);
    }
}

fn bench_commit(criterion: &mut Criterion) {
    let mut group = group(criterion, "raft");
    for count in [1, 256, 4096] {
        group.throughput(Throughput::Elements(count as u64));
        let one_batch = [count];
        group.bench_function(BenchmarkId::new("commit-one-batch", count), |bencher| {
            bencher.iter_batched_ref(
                quorum_with_leader,
                |(quorum, leader)| commit(quorum, *leader, &one_batch),
                BatchSize::LargeInput,
            );
        });
        let many_batches = vec![1; count];
        group.bench_function(BenchmarkId::new("commit-batches-of-one", count), |bencher| {
            bencher.iter_batched_ref(
                quorum_with_leader,
                |(quorum, leader)| commit(quorum, *leader, &many_batches),
                BatchSize::LargeInput,
            );
        });
    }
}

criterion_group!(benches, bench_commit);
criterion_main!(benches);
