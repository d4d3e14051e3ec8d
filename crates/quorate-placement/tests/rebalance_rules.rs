//! Plans with a placer's rules, with weights, and for the bytes of leaders.

use quorate_placement::UsableBroker;
use quorate_placement::rebalance::{AssignedPartition, Measure, RebalanceOptions, rebalance};
use quorate_types::NodeId;

fn partition(topic_number: usize, on: &[i32], replica_bytes: u64) -> AssignedPartition {
    let replicas = on.iter().copied().map(NodeId).collect();
    AssignedPartition { topic_number, replicas, replica_bytes, is_movable: true }
}

#[test]
fn a_plan_by_bytes_spreads_the_leaders_of_large_partitions() {
    let on = |index: usize| [[1, 2], [2, 1]][index % 2];
    let mut partitions: Vec<_> = (0..50).map(|index| partition(0, &on(index), 0)).collect();
    partitions.extend((0..12).map(|index| partition(1, &on(index), 1_000_000 + index as u64)));
    let mut options = RebalanceOptions::default();
    options.measure = Measure::Bytes;

    let planned =
        rebalance(&[1, 2, 3].map(|id| UsableBroker::new(id, None)), &partitions, options).unwrap();
    let led = [1, 2, 3].map(|id| planned[50..].iter().filter(|it| it[0] == NodeId(id)).count());
    assert_eq!(led, [4, 4, 4]);
}
