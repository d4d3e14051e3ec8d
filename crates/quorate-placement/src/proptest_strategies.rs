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
//!
//! With [`any_request`], [`check_case`](crate::conformance::check_case) finds the same faults as
//! [`check`](crate::conformance::check), also an uneven distribution:
//!
//! ```
//! use proptest::prelude::*;
//! use quorate_placement::conformance::{PlacerProperty, check_case};
//! use quorate_placement::{StripedPlacer, proptest_strategies};
//!
//! let config = ProptestConfig::default();
//! # let config = ProptestConfig::with_cases(4);
//! proptest!(config, |((topic, spec, brokers) in proptest_strategies::any_request(), seed: u64)| {
//!     for property in PlacerProperty::ALL {
//!         check_case(property, &StripedPlacer, seed, &topic, spec, &brokers)?;
//!     }
//! });
//! ```

use std::collections::BTreeMap;

use proptest::prelude::*;
use quorate_types::{DirectoryId, Rng};

use crate::conformance::existing_partitions;
use crate::placer::{PlacementSpec, UsableBroker};
use crate::topic::TopicDescription;

/// Clusters of up to 20 brokers, some of them fenced, in up to five racks and without a rack.
pub fn brokers() -> impl Strategy<Value = Vec<UsableBroker>> {
    brokers_up_to(20)
}

fn brokers_up_to(count_max: usize) -> impl Strategy<Value = Vec<UsableBroker>> {
    let broker = (0..60u8, prop::bool::weighted(0.2), 0..20usize, 0..3usize);
    let by_id = prop::collection::btree_map(0..10_000i32, broker, 0..=count_max);
    (by_id, 1..=6u8).prop_map(|(by_id, racks): (BTreeMap<i32, _>, u8)| {
        let brokers = by_id.into_iter().map(|(id, (rack, fenced, replica_count, directories))| {
            let rack = rack % racks;
            let mut rng = Rng::new(id as u64);
            let mut directories: Vec<_> =
                (0..directories).map(|_| DirectoryId(rng.uuid())).collect();
            directories.sort_unstable();
            UsableBroker {
                rack: (rack > 0).then(|| format!("rack-{rack}").into()),
                fenced,
                directories,
                replica_count,
                ..UsableBroker::new(id, None)
            }
        });
        brokers.collect()
    })
}

/// Adds the topic with its existing partitions.
fn with_topic(
    number: u16,
    spec: PlacementSpec,
    mut brokers: Vec<UsableBroker>,
) -> (TopicDescription, PlacementSpec, Vec<UsableBroker>) {
    let topic = TopicDescription {
        partitions: existing_partitions(spec, &mut brokers),
        ..TopicDescription::new(&format!("topic-{number}"))
    };
    (topic, spec, brokers)
}

/// Clusters and any request, of which many are impossible.
pub fn any_request() -> impl Strategy<Value = (TopicDescription, PlacementSpec, Vec<UsableBroker>)>
{
    // Many faults show only with a certain small number, so half of all numbers are small.
    let spec = (
        prop_oneof![Just(0), 0..10i32],
        prop_oneof![0..5i32, -1..60i32],
        prop_oneof![1..4i16, -1..12i16],
    );
    let brokers = prop_oneof![brokers_up_to(5), brokers()];
    (any::<u16>(), spec, brokers).prop_map(
        |(number, (start_partition, partitions, replication_factor), brokers)| {
            let spec = PlacementSpec { start_partition, partitions, replication_factor };
            with_topic(number, spec, brokers)
        },
    )
}

/// Clusters with an unfenced broker, and a request for at least one partition that they can fulfil.
pub fn possible_request()
-> impl Strategy<Value = (TopicDescription, PlacementSpec, Vec<UsableBroker>)> {
    (0..10i32, 1..60i32, prop_oneof![1..=5usize, 1..=20usize], brokers(), any::<u16>()).prop_map(
        |(start_partition, partitions, replicas, mut brokers, number)| {
            match brokers.first_mut() {
                Some(first) => first.fenced = false,
                None => brokers.push(UsableBroker::new(0, None)),
            }
            let spec = PlacementSpec {
                start_partition,
                partitions,
                replication_factor: replicas.min(brokers.len()) as i16,
            };
            with_topic(number, spec, brokers)
        },
    )
}

#[cfg(test)]
mod tests {
    use proptest::test_runner::{Config, TestError, TestRunner};

    use super::*;
    use crate::conformance::{PlacerProperty, check_case};
    use crate::placer::ReplicaPlacer;
    use crate::striped::StripedPlacer;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]

        #[test]
        fn the_striped_placer_conforms((topic, spec, brokers) in any_request(), seed: u64) {
            for property in PlacerProperty::ALL {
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
