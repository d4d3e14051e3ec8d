//! An immutable set of numbers, with sorted lists for sparse parts and bitmaps for dense ones.

use std::ops::Range;

use super::radix_tree::{Arc, RadixTree};

const CHUNK_LEN: u32 = 4096;
const CHUNK_WORDS: usize = CHUNK_LEN as usize / 64;
/// A longer list needs as much memory as a bitmap.
const MAX_SPARSE_LEN: usize = 256;

/// A set of ordinals below `u32::MAX`.
#[derive(Clone, Default)]
pub(super) struct Bitmap {
    chunks: RadixTree<BitmapChunk>,
    len: usize,
}

/// The members in a range of [`CHUNK_LEN`] numbers, relative to its start. Never empty.
#[derive(Clone, PartialEq, Eq)]
enum BitmapChunk {
    Sparse(Arc<Vec<u16>>),
    Dense(Arc<[u64; CHUNK_WORDS]>),
}

impl Bitmap {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn insert(&mut self, ordinal: u32) {
        let (key, low) = split_ordinal(ordinal);
        let chunk = self.chunks.get_or_insert_with(key, || BitmapChunk::Sparse(Arc::default()));
        self.len += usize::from(chunk.insert(low));
    }

    pub(super) fn remove(&mut self, ordinal: u32) {
        self.remove_range(ordinal..ordinal.saturating_add(1));
    }

    /// Removes the members in that range.
    pub(super) fn remove_range(&mut self, range: Range<u32>) {
        let mut next = range.start;
        while next < range.end {
            let (key, first) = split_ordinal(next);
            let last = (range.end - 1).min(key * CHUNK_LEN + (CHUNK_LEN - 1));
            let last_low = split_ordinal(last).1;
            // Checked first, because a mutable borrow copies shared chunks.
            let found = self.chunks.get(key).and_then(|chunk| chunk.next(first));
            if found.is_some_and(|member| member <= last_low)
                && let Some(chunk) = self.chunks.get_mut(key)
            {
                self.len -= chunk.remove_range(first, last_low);
                if chunk.is_empty() {
                    self.chunks.set(key, None);
                }
            }
            next = last + 1;
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = u32> {
        self.iter_from(0)
    }

    /// The members from `start` on.
    pub(super) fn iter_from(&self, start: u32) -> impl Iterator<Item = u32> {
        let (start_key, start_low) = split_ordinal(start);
        self.chunks.iter_from(start_key).flat_map(move |(key, chunk)| {
            let first = key * CHUNK_LEN;
            let low = if key == start_key { start_low } else { 0 };
            std::iter::successors(chunk.next(low), |low| chunk.next(low + 1))
                .map(move |low| first + u32::from(low))
        })
    }
}

impl PartialEq for Bitmap {
    fn eq(&self, other: &Bitmap) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl Eq for Bitmap {}

impl std::fmt::Debug for Bitmap {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

impl BitmapChunk {
    /// Returns whether the member is new.
    fn insert(&mut self, low: u16) -> bool {
        match self {
            BitmapChunk::Sparse(members) => {
                // New partitions mostly get the highest ordinals.
                let found = match members.last() {
                    Some(last) if *last >= low => members.binary_search(&low),
                    _ => Err(members.len()),
                };
                let Err(place) = found else {
                    return false;
                };

                if members.len() < MAX_SPARSE_LEN {
                    Arc::make_mut(members).insert(place, low);
                } else {
                    let mut words = [0; CHUNK_WORDS];
                    for member in members.iter().chain(&[low]) {
                        words[word_index(*member)] |= bit_mask(*member);
                    }
                    *self = BitmapChunk::Dense(Arc::new(words));
                }
                true
            }

            BitmapChunk::Dense(words) => {
                let place = &mut Arc::make_mut(words)[word_index(low)];
                let added = *place & bit_mask(low) == 0;
                *place |= bit_mask(low);
                added
            }
        }
    }

    /// Removes the members from `first` to `last` and returns how many there were. A bitmap becomes
    /// a list only well below the size at which a list becomes a bitmap, to avoid frequent
    /// conversions.
    fn remove_range(&mut self, first: u16, last: u16) -> usize {
        match self {
            BitmapChunk::Sparse(members) => {
                let before = members.len();
                let members = Arc::make_mut(members);
                members.retain(|member| !(first..=last).contains(member));
                before - members.len()
            }
            BitmapChunk::Dense(words) => {
                let words = Arc::make_mut(words);
                let mut removed = 0;
                for low in first..=last {
                    removed += usize::from(words[word_index(low)] & bit_mask(low) != 0);
                    words[word_index(low)] &= !bit_mask(low);
                }
                let left: u32 = words.iter().map(|word| word.count_ones()).sum();
                if left as usize <= MAX_SPARSE_LEN / 2 {
                    let members = std::iter::successors(self.next(0), |low| self.next(low + 1));
                    *self = BitmapChunk::Sparse(Arc::new(members.collect()));
                }
                removed
            }
        }
    }

    /// A dense chunk is never empty, because it is converted to a list before its last member is
    /// removed.
    fn is_empty(&self) -> bool {
        matches!(self, BitmapChunk::Sparse(members) if members.is_empty())
    }

    /// The first member from `low` on.
    fn next(&self, low: u16) -> Option<u16> {
        match self {
            BitmapChunk::Sparse(members) => {
                let place = members.partition_point(|member| *member < low);
                members.get(place).copied()
            }
            BitmapChunk::Dense(words) => {
                let first = word_index(low);
                let mask = !(bit_mask(low) - 1);
                let mut index = first;
                let mut bits = words.get(first)? & mask;
                while bits == 0 {
                    index += 1;
                    bits = *words.get(index)?;
                }
                u16::try_from(index * 64 + bits.trailing_zeros() as usize).ok()
            }
        }
    }
}

fn split_ordinal(ordinal: u32) -> (u32, u16) {
    (ordinal / CHUNK_LEN, (ordinal % CHUNK_LEN) as u16)
}

fn word_index(low: u16) -> usize {
    usize::from(low / 64)
}

fn bit_mask(low: u16) -> u64 {
    1 << (low % 64)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn a_bitmap_behaves_like_a_set(
            edits in prop::collection::vec((any::<bool>(), 0..3u32, 0..600u32), 0..1500),
            length in 0..2 * CHUNK_LEN,
        ) {
            let mut set = Bitmap::default();
            let mut model = BTreeSet::new();
            for (add, chunk, low) in edits {
                let ordinal = chunk * CHUNK_LEN + low * 6;
                if add {
                    set.insert(ordinal);
                    model.insert(ordinal);
                } else {
                    set.remove(ordinal);
                    model.remove(&ordinal);
                }
            }
            prop_assert_eq!(set.len(), model.len());
            prop_assert!(set.iter().eq(model.iter().copied()));
            let start = CHUNK_LEN + 300;
            prop_assert!(set.iter_from(start).eq(model.range(start..).copied()));
            set.remove_range(start..start + length);
            model.retain(|ordinal| !(start..start + length).contains(ordinal));
            prop_assert_eq!(set.len(), model.len());
            prop_assert!(set.iter().eq(model.iter().copied()));
        }
    }

    #[test]
    fn removing_all_ordinals_frees_all_chunks() {
        let mut set = Bitmap::default();
        for ordinal in 0..10_000 {
            set.insert(ordinal);
        }
        assert!(set.iter().eq(0..10_000));
        for ordinal in (0..10_000).rev() {
            set.remove(ordinal);
            set.remove(ordinal);
        }
        assert_eq!((set.len(), set.chunks.iter_from(0).count()), (0, 0));
    }
}
