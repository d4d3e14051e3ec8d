//! Allocates ranges of ordinals to topics.

use std::ops::Range;

use im::OrdMap;

/// The maximum number of free ranges that an allocation checks for enough room.
const MAX_CHECKED_RANGES: usize = 32;

/// The lower half of the ordinals is for small topics, and the upper half for large ones.
pub(super) const FIRST_LARGE_ORDINAL: u32 = 1 << 31;

/// The free ordinals of both halves.
#[derive(Clone)]
pub(super) struct Ordinals {
    pub(super) small: OrdinalAllocator,
    pub(super) large: OrdinalAllocator,
}

impl Default for Ordinals {
    fn default() -> Ordinals {
        Ordinals {
            small: OrdinalAllocator::new(0..FIRST_LARGE_ORDINAL),
            large: OrdinalAllocator::new(FIRST_LARGE_ORDINAL..u32::MAX),
        }
    }
}

impl Ordinals {
    /// The allocator of the half that contains the ordinal.
    pub(super) fn half_of(&mut self, ordinal: u32) -> &mut OrdinalAllocator {
        if ordinal < FIRST_LARGE_ORDINAL { &mut self.small } else { &mut self.large }
    }

    /// The number of allocated ordinals.
    pub(super) fn allocated_count(&self) -> u32 {
        self.small.allocated_count() + self.large.allocated_count()
    }
}

/// The free ordinals within some bounds: all from the tail on, and the ranges of deleted topics.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct OrdinalAllocator {
    bounds: Range<u32>,
    tail: u32,
    /// The lengths of the free ranges by their start. Adjacent ranges are merged.
    holes: OrdMap<u32, u32>,
}

impl OrdinalAllocator {
    fn new(bounds: Range<u32>) -> OrdinalAllocator {
        OrdinalAllocator { tail: bounds.start, bounds, holes: OrdMap::new() }
    }

    /// Allocates a range. Returns `None` if there are no ordinals left.
    pub(super) fn allocate(&mut self, len: u32) -> Option<u32> {
        let mut holes = self.holes.iter().take(MAX_CHECKED_RANGES);
        if let Some((first, _)) = holes.find(|(_, room)| **room >= len) {
            let first = *first;
            return self.extend_range(first, len).then_some(first);
        }
        self.allocate_at_end(len)
    }

    /// Allocates a range after all others.
    pub(super) fn allocate_at_end(&mut self, len: u32) -> Option<u32> {
        let first = self.tail;
        self.tail = first.checked_add(len).filter(|tail| *tail <= self.bounds.end)?;
        Some(first)
    }

    /// Allocates the ordinals from `end` on if they are free, to extend a range.
    pub(super) fn extend_range(&mut self, end: u32, len: u32) -> bool {
        if end == self.tail {
            return self.allocate_at_end(len).is_some();
        }
        let Some(room) = self.holes.get(&end).copied().filter(|room| *room >= len) else {
            return false;
        };
        self.holes.remove(&end);
        if room > len {
            self.holes.insert(end + len, room - len);
        }
        true
    }

    fn allocated_count(&self) -> u32 {
        self.tail - self.bounds.start - self.holes.values().sum::<u32>()
    }

    /// Frees a range.
    pub(super) fn free(&mut self, first: u32, len: u32) {
        if len == 0 {
            return;
        }
        let (mut first, mut end) = (first, first + len);
        debug_assert!(end <= self.tail, "the ordinals {first}..{end} were not allocated");
        debug_assert!(
            self.holes.get_prev(&(end - 1)).is_none_or(|(hole, room)| hole + room <= first),
            "some of the ordinals {first}..{end} are free already"
        );

        if let Some((before, room)) = self.holes.get_prev(&first).map(|(first, len)| (*first, *len))
            && before + room == first
        {
            self.holes.remove(&before);
            first = before;
        }
        if let Some(room) = self.holes.remove(&end) {
            end += room;
        }
        if end == self.tail {
            self.tail = first;
        } else {
            self.holes.insert(first, end - first);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn allocated_ranges_never_overlap_and_freed_ones_are_reused(
            steps in prop::collection::vec((0..3u8, 1..6u32, any::<prop::sample::Index>()), 0..200),
        ) {
            let mut space = OrdinalAllocator::new(7..u32::MAX);
            let mut runs: Vec<(u32, u32)> = Vec::new();
            for (what, len, which) in steps {
                match what {
                    0 if len == 5 => runs.push((space.allocate_at_end(len).unwrap(), len)),
                    0 => runs.push((space.allocate(len).unwrap(), len)),
                    1 if !runs.is_empty() => {
                        let place = which.index(runs.len());
                        let run = &mut runs[place];
                        if space.extend_range(run.0 + run.1, len) {
                            run.1 += len;
                        }
                    }
                    2 if !runs.is_empty() => {
                        let place = which.index(runs.len());
                        let (first, len) = runs.swap_remove(place);
                        space.free(first, len);
                    }
                    _ => {}
                }
                let taken: Vec<u32> = runs.iter().flat_map(|(first, len)| *first..first + len).collect();
                let distinct: BTreeSet<u32> = taken.iter().copied().collect();
                prop_assert_eq!(taken.len(), distinct.len());
                prop_assert_eq!(taken.len() as u32, space.allocated_count());
                prop_assert!(distinct.iter().all(|ordinal| *ordinal < space.tail));
            }
            for (first, len) in runs {
                space.free(first, len);
            }
            prop_assert_eq!(space, OrdinalAllocator::new(7..u32::MAX));
        }
    }

    #[test]
    fn allocation_fails_without_free_ordinals() {
        for end in [FIRST_LARGE_ORDINAL, u32::MAX] {
            let mut space = OrdinalAllocator::new(0..end);
            assert_eq!(space.allocate(end), Some(0));
            assert_eq!(space.allocate(1), None);
            assert!(!space.extend_range(end, 1));
        }
    }
}
