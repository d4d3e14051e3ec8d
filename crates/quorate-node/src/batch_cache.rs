//! A cache of the newest batches of the log, which followers and loaders almost always need.
//!
//! The batches are contiguous and end where the log ends. Batches that are not yet on disk are
//! always kept. Older batches are evicted when the cache exceeds its size limit, and are then read
//! from disk.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_protocol::batch::MAX_BATCH_BYTES;
use quorate_types::{Epoch, Offset};

/// An encoded batch and its offsets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedBatch {
    /// The offset of its first record.
    pub base: Offset,
    /// The offset after its last record.
    pub end: Offset,
    /// The epoch of the leader that appended it.
    pub epoch: Epoch,
    /// Its bytes, the same on disk and in messages.
    pub bytes: Bytes,
}

/// The cached end of the log.
#[derive(Debug)]
pub(crate) struct BatchCache {
    batches: VecDeque<EncodedBatch>,
    end_offset: Offset,
    bytes: usize,
    max_bytes: usize,
}

impl BatchCache {
    /// An empty cache for a log that ends at `end`. It keeps about `max_bytes`.
    pub fn new(end: Offset, max_bytes: usize) -> BatchCache {
        BatchCache { batches: VecDeque::new(), end_offset: end, bytes: 0, max_bytes }
    }

    /// The offset of the first cached record.
    pub fn start_offset(&self) -> Offset {
        self.batches.front().map_or(self.end_offset, |batch| batch.base)
    }

    /// The end of the log.
    pub fn end_offset(&self) -> Offset {
        self.end_offset
    }

    /// Adds a batch at the end of the log.
    ///
    /// # Panics
    /// If the batch does not start at the end of the log.
    pub fn push(&mut self, batch: EncodedBatch) {
        assert_eq!(batch.base, self.end_offset, "a batch must start where the log ends");
        self.end_offset = batch.end;
        self.bytes += batch.bytes.len();
        self.batches.push_back(batch);
    }

    /// Truncates the log to `end`, a batch boundary.
    pub fn truncate(&mut self, end: Offset) {
        while let Some(last) = self.batches.back() {
            if last.end <= end {
                break;
            }
            self.bytes -= last.bytes.len();
            self.batches.pop_back();
        }
        self.end_offset = end;
    }

    /// Clears the cache of a log that now starts and ends at `end`.
    pub fn reset(&mut self, end: Offset) {
        self.batches.clear();
        self.bytes = 0;
        self.end_offset = end;
    }

    /// Evicts old batches that are on disk while the cache exceeds its limit.
    pub fn evict_durable_batches(&mut self, durable_end: Offset) {
        while self.bytes > self.max_bytes {
            match self.batches.front() {
                Some(first) if first.end <= durable_end => {
                    self.bytes -= first.bytes.len();
                    self.batches.pop_front();
                }
                _ => break,
            }
        }
    }

    /// Whether the batches from `from` up to the end `limit` are cached, and have at most
    /// `max_bytes`.
    pub(crate) fn has_within(&self, from: Offset, limit: Offset, max_bytes: usize) -> bool {
        let skipped = self.batches.partition_point(|batch| batch.end <= from);
        let mut batches = self.batches.range(skipped..).take_while(|batch| batch.end <= limit);
        from >= self.start_offset()
            && batches
                .try_fold(max_bytes, |left, batch| left.checked_sub(batch.bytes.len()))
                .is_some()
    }

    /// Returns whole batches from `from` on, up to the end `limit`: at most `max_bytes` and 8 MiB,
    /// but at least one batch if there is one. `None` if they must be read from disk.
    pub fn read(&self, from: Offset, limit: Offset, max_bytes: usize) -> Option<Vec<EncodedBatch>> {
        if from < self.start_offset() {
            return None;
        }

        let max_bytes = max_bytes.min(MAX_BATCH_BYTES);
        let first = self.batches.partition_point(|batch| batch.end <= from);
        let mut read = Vec::new();
        let mut bytes = 0;
        for batch in self.batches.iter().skip(first) {
            bytes += batch.bytes.len();
            if batch.end > limit || (bytes > max_bytes && !read.is_empty()) {
                break;
            }
            read.push(batch.clone());
        }
        Some(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cache_of_three(budget: usize) -> BatchCache {
        let mut tail = BatchCache::new(Offset(10), budget);
        for base in [10, 12, 14] {
            tail.push(EncodedBatch {
                base: Offset(base),
                end: Offset(base + 2),
                epoch: Epoch(1),
                bytes: Bytes::from(vec![0; 100]),
            });
        }
        tail
    }

    fn read_base_offsets(
        tail: &BatchCache,
        from: i64,
        limit: i64,
        max_bytes: usize,
    ) -> Option<Vec<i64>> {
        let read = tail.read(Offset(from), Offset(limit), max_bytes)?;
        Some(read.iter().map(|batch| batch.base.0).collect())
    }

    #[test]
    fn reads_end_at_their_limit_and_return_at_least_one_batch() {
        let tail = cache_of_three(1000);
        assert_eq!(read_base_offsets(&tail, 10, 16, 1000), Some(vec![10, 12, 14]));
        assert_eq!(read_base_offsets(&tail, 12, 14, 1000), Some(vec![12]));
        assert_eq!(read_base_offsets(&tail, 10, 16, 1), Some(vec![10]));
        assert_eq!(read_base_offsets(&tail, 10, 16, 200), Some(vec![10, 12]));
        assert_eq!(read_base_offsets(&tail, 16, 16, 200), Some(vec![]));
        assert_eq!(read_base_offsets(&tail, 9, 16, 200), None);
    }

    #[test]
    fn a_read_returns_at_most_8_mib() {
        let mut cache = BatchCache::new(Offset(0), 0);
        for base in 0..3 {
            cache.push(EncodedBatch {
                base: Offset(base),
                end: Offset(base + 1),
                epoch: Epoch(1),
                bytes: Bytes::from(vec![0; MAX_BATCH_BYTES / 2]),
            });
        }
        assert_eq!(read_base_offsets(&cache, 0, 3, usize::MAX), Some(vec![0, 1]));
    }

    #[test]
    fn batches_that_are_not_durable_are_not_evicted() {
        let mut tail = cache_of_three(150);
        tail.evict_durable_batches(Offset(12));
        assert_eq!(tail.start_offset(), Offset(12));
        tail.evict_durable_batches(Offset(16));
        assert_eq!(tail.start_offset(), Offset(14));
    }

    #[test]
    fn a_truncated_cache_continues_at_the_new_end() {
        let mut tail = cache_of_three(1000);
        tail.truncate(Offset(12));
        assert_eq!((tail.start_offset(), tail.end_offset), (Offset(10), Offset(12)));
        tail.truncate(Offset(5));
        assert_eq!((tail.start_offset(), tail.end_offset), (Offset(5), Offset(5)));
        tail.reset(Offset(300));
        assert_eq!(read_base_offsets(&tail, 300, 300, 1), Some(vec![]));
    }
}
