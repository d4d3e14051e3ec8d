//! Strategies of `proptest` for placers. They shrink to a few brokers and one partition.
//!
//! ```
//! use proptest::prelude::*;
//! use quorate_placement::{ReplicaPlacer, StripedPlacer, proptest_strategies};
//! use quorate_types::Rng;
//!
//! proptest!(|((topic, spec, brokers) in proptest_strategies::possible_request(), seed: u64)| {
//!     let placed = StripedPlacer.place(&mut Rng::new(seed), &topic, spec, &brokers);
//!     prop_assert_eq!(placed.map(|placed| placed.len()), Ok(spec.partitions as usize));
//! });
//! ```

use std::collections::BTreeMap;

use proptest::prelude::*;

use crate::conformance::existing_partitions;
use crate::placer::{PlacementSpec, UsableBroker};
use crate::topic::TopicDescription;

/// Clusters of up to 20 brokers, some of them fenced, in up to five racks and without a rack.
pub fn brokers() -> impl Strategy<Value = Vec<UsableBroker>> {
    let broker = (0..6u8, prop::bool::weighted(0.2), 0..20usize);
    let by_id = prop::collection::btree_map(0..10_000i32, broker, 0..=20);
    by_id.prop_map(|by_id: BTreeMap<i32, (u8, bool, usize)>| {
        by_id
            .into_iter()
            .map(|(id, (rack, fenced, replicas))| UsableBroker {
                rack: (rack > 0).then(|| format!("rack-{rack}").into()),
                fenced,
                replica_count: replicas,
                ..UsableBroker::new(id, None)
            })
            .collect()
    })
}

/// Adds the topic with its existing partitions.
fn with_topic(
    spec: PlacementSpec,
    mut brokers: Vec<UsableBroker>,
) -> (TopicDescription, PlacementSpec, Vec<UsableBroker>) {
    let topic = TopicDescription {
        partitions: existing_partitions(spec, &mut brokers),
        ..TopicDescription::new("topic")
    };
    (topic, spec, brokers)
}

/// Clusters and any request, of which many are impossible.
pub fn any_request() -> impl Strategy<Value = (TopicDescription, PlacementSpec, Vec<UsableBroker>)>
{
    (0..10i32, -1..60i32, -1..12i16, brokers()).prop_map(
        |(start_partition, partitions, replication_factor, brokers)| {
            let spec = PlacementSpec { start_partition, partitions, replication_factor };
            with_topic(spec, brokers)
        },
    )
}

/// Clusters with an unfenced broker, and a request for at least one partition that they can fulfil.
pub fn possible_request()
-> impl Strategy<Value = (TopicDescription, PlacementSpec, Vec<UsableBroker>)> {
    (0..10i32, 1..60i32, prop_oneof![1..=5usize, 1..=20usize], brokers()).prop_map(
        |(start_partition, partitions, replicas, mut brokers)| {
            match brokers.first_mut() {
                Some(first) => first.fenced = false,
                None => brokers.push(UsableBroker::new(0, None)),
            }
            let spec = PlacementSpec {
                start_partition,
                partitions,
                replication_factor: replicas.min(brokers.len()) as i16,
            };
            with_topic(spec, brokers)
        },
    )
}

#[cfg(test)]
mod tests {
    use proptest::test_runner::{Config, TestError, TestRunner};
    use quorate_types::Rng;

    use super::*;
    use crate::conformance::{Property, check_case};
    use crate::placer::ReplicaPlacer;
    use crate::striped::StripedPlacer;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]

        #[test]
        fn the_striped_placer_conforms((topic, spec, brokers) in any_request(), seed: u64) {
            for property in Property::ALL {
                let checked = check_case(property, &StripedPlacer, seed, &topic, spec, &brokers);
                if let Err(violation) = checked {
                    prop_assert!(false, "{violation}");
                }
            }
        }

        #[test]
        fn possible_requests_can_be_placed((topic, spec, brokers) in possible_request(), seed: u64) {
            let placed = StripedPlacer.place(&mut Rng::new(seed), &topic, spec, &brokers);
            prop_assert!(placed.is_ok_and(|placed| !placed.is_empty()));
        }
    }

    #[test]
    fn failures_shrink_to_two_brokers_and_one_partition() {
        for _ in 0..500 {
            let mut runner =
                TestRunner::new(Config { failure_persistence: None, ..Config::default() });
            let failure = runner.run(&possible_request(), |(_, spec, _)| {
                prop_assert!(spec.replication_factor < 2);
                Ok(())
            });
            let Err(TestError::Fail(_, (_, spec, brokers))) = failure else {
                panic!("{failure:?}");
            };
            assert_eq!((spec.partitions, spec.replication_factor, brokers.len()), (1, 2, 2));
        }
    }
}
