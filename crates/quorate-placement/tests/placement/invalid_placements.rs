//! Invalid results of placers.

use quorate_placement::{InvalidPlacement, PlacementSpec, UsableBroker};
use quorate_types::NodeId;

/// The broker ids of each partition, and the expected result of the check.
type Case<'a> = (&'a [&'a [i32]], Result<(), InvalidPlacement>);

#[test]
fn an_invalid_placement_is_rejected_with_the_reason() {
    let spec = PlacementSpec { start_partition: 4, partitions: 2, replication_factor: 2 };
    let mut brokers = [1, 2, 3].map(|id| UsableBroker::new(id, None));
    brokers[2].fenced = true;
    let partition = 5;
    let expected = 2;
    let broker = NodeId;
    let cases: [Case<'_>; 10] = [
        (&[&[1, 2], &[2, 3]], Ok(())),
        (&[], Err(InvalidPlacement::Partitions { placed: 0, expected })),
        (&[&[1, 2]], Err(InvalidPlacement::Partitions { placed: 1, expected })),
        (&[&[1, 2], &[2, 1], &[1, 2]], Err(InvalidPlacement::Partitions { placed: 3, expected })),
        (&[&[1, 2], &[]], Err(InvalidPlacement::Replicas { partition, placed: 0, expected })),
        (
            &[&[1, 2], &[1, 2, 3]],
            Err(InvalidPlacement::Replicas { partition, placed: 3, expected }),
        ),
        (&[&[1, 2], &[2, 2]], Err(InvalidPlacement::Repeated { partition, broker: broker(2) })),
        (&[&[1, 2], &[2, 9]], Err(InvalidPlacement::Unknown { partition, broker: broker(9) })),
        (&[&[1, 2], &[9, 2]], Err(InvalidPlacement::Unknown { partition, broker: broker(9) })),
        (&[&[1, 2], &[3, 1]], Err(InvalidPlacement::FencedLeader { partition, broker: broker(3) })),
    ];
    for (placed, result) in cases {
        let lists = placed.iter().map(|ids| ids.iter().map(|id| NodeId(*id)).collect());
        let lists: Vec<Vec<NodeId>> = lists.collect();
        assert_eq!(spec.check_placement(&brokers, &lists), result, "{placed:?}");
    }
}
