//! Small numbers for directory ids, because a partition would need sixteen bytes for each replica.

use std::sync::Arc;

use im::OrdMap;
use quorate_types::{DirectoryId, NodeId};

use super::radix_tree::RadixTree;
use super::topic_indexes::broker_key;

/// All directories that partitions have ever used. There are only as many directories as disks, so
/// no directory is removed, and a number has the same meaning in all later versions.
#[derive(Clone, Default)]
pub(super) struct DirectoryInterner {
    /// A plain vector, because unpacking reads it for every replica. Adding a directory copies the
    /// vector, but that is rare.
    by_number: Arc<Vec<DirectoryId>>,
    numbers: OrdMap<DirectoryId, u32>,
    /// The directory of each broker's latest replica, with its number. The next replica is usually
    /// in the same directory, and a search of `numbers` takes longer than the rest of packing a
    /// partition.
    last_used: RadixTree<(DirectoryId, u32)>,
}

impl DirectoryInterner {
    /// The number of a directory of that broker, which is added if it is new.
    pub(super) fn assign_number(&mut self, broker: NodeId, directory: DirectoryId) -> u32 {
        if let Some((last, number)) = self.last_used.get(broker_key(broker))
            && *last == directory
        {
            return *number;
        }

        let number = self.find_or_add(directory);
        self.last_used.set(broker_key(broker), Some((directory, number)));
        number
    }

    fn find_or_add(&mut self, directory: DirectoryId) -> u32 {
        if let Some(number) = self.numbers.get(&directory) {
            return *number;
        }
        // Records with 2³² directories would not fit into the memory.
        let number = self.numbers.len() as u32;
        self.numbers.insert(directory, number);
        Arc::make_mut(&mut self.by_number).push(directory);
        number
    }

    /// The number of that directory, if it has one.
    pub(super) fn number_of(&self, directory: DirectoryId) -> Option<u32> {
        self.numbers.get(&directory).copied()
    }

    /// The directory with that number.
    #[inline]
    pub(super) fn get(&self, number: u32) -> DirectoryId {
        self.by_number.get(number as usize).copied().unwrap_or_default()
    }

    /// Whether all numbers have the same meaning in both interners, so that packed partitions can
    /// be compared directly.
    pub(super) fn shares_numbering_with(&self, other: &DirectoryInterner) -> bool {
        let own = &self.by_number;
        let others = &other.by_number;
        Arc::ptr_eq(own, others)
            || own.iter().zip(others.iter()).all(|(id, other_id)| id == other_id)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quorate_types::Uuid;

    use super::*;

    proptest! {
        #[test]
        fn the_number_of_a_directory_does_not_depend_on_the_broker(
            replicas in prop::collection::vec((-1..3, 0..5u8), 0..40),
        ) {
            let mut fast = DirectoryInterner::default();
            let mut plain = DirectoryInterner::default();
            for (broker, directory) in replicas {
                let directory = DirectoryId(Uuid::reserved(directory));
                let number = fast.assign_number(NodeId(broker), directory);
                prop_assert_eq!(number, plain.find_or_add(directory));
                prop_assert_eq!(fast.get(number), directory);
            }
        }
    }
}
