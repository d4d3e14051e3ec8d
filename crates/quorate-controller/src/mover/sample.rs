//! Visits the replicated partitions in an order in which each stretch is spread over the topics.
//!
//! In the order of the topics, a new broker would get many replicas of the first topics, and none
//! of the last. So the partitions are numbered, and the sample steps through the numbers by a large
//! stride that shares no factor with their count. Each partition is then visited once in a round.

use quorate_metadata::__private::store_settings::is_being_restored;
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_types::TopicId;

/// If a plan has seen all partitions, the next one begins this much later. Otherwise the first
/// partitions could use up the budget of each plan.
const ROUND_SHIFT: u64 = 97;

pub(super) struct Sample {
    /// Each topic, with the number of its first partition.
    topics: Vec<(u64, TopicId)>,
    count: u64,
    stride: u64,
    start: u64,
    visited: u64,
}

impl Sample {
    /// Continues at the [position](Self::next_position) that an earlier sample has reached.
    pub(super) fn new(image: &MetadataImage, start: u64) -> Sample {
        // A restore moves the replicas of its topic by itself.
        let replicated = image
            .topics()
            .iter()
            .filter(|topic| !topic.is_single_owner() && !is_being_restored(image, topic.name()));
        Sample::of_topics(replicated.map(|topic| (topic.id(), topic.partition_count())), start)
    }

    fn of_topics(partition_counts: impl Iterator<Item = (TopicId, usize)>, start: u64) -> Sample {
        let mut topics = Vec::new();
        let mut count = 0;
        for (topic, partitions) in partition_counts {
            topics.push((count, topic));
            count += partitions as u64;
        }

        // The golden ratio spreads a stretch of any length the most evenly.
        let mut stride = (count * 618 / 1000).max(1);
        while greatest_common_divisor(stride, count) != 1 {
            stride += 1;
        }
        Sample { topics, count, stride, start, visited: 0 }
    }

    pub(super) fn next_position(&self) -> u64 {
        let shift = if self.visited == self.count { ROUND_SHIFT } else { 0 };
        self.start + self.visited + shift
    }
}

impl Iterator for Sample {
    type Item = PartitionId;

    fn next(&mut self) -> Option<PartitionId> {
        if self.visited == self.count {
            return None;
        }
        let number = (self.start + self.visited) % self.count * self.stride % self.count;
        self.visited += 1;

        let (first, topic) =
            self.topics[self.topics.partition_point(|(first, _)| *first <= number) - 1];
        Some(PartitionId::new(topic, (number - first) as i32))
    }
}

fn greatest_common_divisor(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { greatest_common_divisor(b, a % b) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quorate_types::Rng;

    use super::*;

    #[test]
    fn successive_samples_visit_each_partition_once() {
        let mut rng = Rng::new(1);
        for sizes in [&[][..], &[1], &[0, 2], &[30; 4], &[1, 999, 0, 24]] {
            let topics: Vec<_> = sizes.iter().map(|size| (TopicId(rng.uuid()), *size)).collect();
            let total: usize = sizes.iter().sum();

            let mut visited = Vec::new();
            let mut position = 5;
            while visited.len() < total {
                let mut sample = Sample::of_topics(topics.iter().copied(), position);
                visited.extend(sample.by_ref().take(7.min(total - visited.len())));
                position = sample.next_position();
            }

            let all = topics.iter().flat_map(|&(id, size)| {
                (0..size as i32).map(move |index| PartitionId::new(id, index))
            });
            assert_eq!(BTreeSet::from_iter(visited), BTreeSet::from_iter(all));
            assert_eq!(Sample::of_topics(topics.into_iter(), 0).count(), total);
        }
    }
}
