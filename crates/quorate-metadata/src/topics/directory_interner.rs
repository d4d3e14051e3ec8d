//! Small numbers for directory ids, because a partition would need sixteen bytes for each replica.

use im::OrdMap;
use quorate_types::DirectoryId;

use super::radix_tree::RadixTree;

/// All directories that partitions have ever used. There are as few as there are disks, so none is
/// removed, and a number has the same meaning in all later versions.
#[derive(Clone, Default)]
pub(super) struct DirectoryInterner {
    by_number: RadixTree<DirectoryId>,
    /// Integers are compared faster than bytes.
    numbers: OrdMap<u128, u32>,
}

impl DirectoryInterner {
    /// The number of that directory, which is added if it is new.
    pub(super) fn assign_number(&mut self, directory: DirectoryId) -> u32 {
        if let Some(number) = self.numbers.get(&to_integer(directory)) {
            return *number;
        }
        // Records with 2³² directories would not fit into the memory.
        let number = self.numbers.len() as u32;
        self.numbers.insert(to_integer(directory), number);
        self.by_number.set(number, Some(directory));
        number
    }

    /// The number of that directory, if it has one.
    pub(super) fn number_of(&self, directory: DirectoryId) -> Option<u32> {
        self.numbers.get(&to_integer(directory)).copied()
    }

    /// The directory with that number.
    pub(super) fn get(&self, number: u32) -> DirectoryId {
        self.by_number.get(number).copied().unwrap_or_default()
    }

    /// Whether all numbers have the same meaning in both, so that packed
    /// partitions can be compared directly.
    pub(super) fn shares_numbering_with(&self, other: &DirectoryInterner) -> bool {
        !self.by_number.diff(&other.by_number).any(|(_, one, two)| one.is_some() && two.is_some())
    }
}

fn to_integer(directory: DirectoryId) -> u128 {
    u128::from_le_bytes(*directory.0.as_bytes())
}
