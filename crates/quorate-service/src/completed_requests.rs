//! The requests that have changed the state, with their responses.
//!
//! A client that does not know the outcome of a request retries it with the same id. If the first
//! attempt was committed, the client gets its response, and the state does not change again. The
//! responses are part of the replicated state, so this also holds after a change of the leader.
//!
//! Responses can be large, so some are not kept. The id of their request is, because it must never
//! take effect twice.
//!
//! Each request takes 32 bytes, about 25 bytes in the index, and the size of its response. Old
//! entries are evicted only when new requests arrive, so an idle service keeps this memory.
//!
//! The age of a request is measured by a [`ServiceClock`], because wall clocks jump and differ.
//!
//! The state is cloned in every round, so a map by id would copy several nodes for each request.
//! Instead the [`CompletedRequests`] are a queue, of which a round copies only the last chunk.
//! Their index is not copied: all clones write to the same [`IndexTable`]s, and check what they
//! find there against their own queue. Every node keeps the index, so that a new leader need not
//! build it.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use im::OrdMap;
use parking_lot::Mutex;
use quorate_types::MonoTime;
use serde::{Deserialize, Serialize};

/// At least this many requests are remembered, and all of the last [`RETENTION_MS`].
const MIN_REQUESTS: u64 = 100_000;

/// Longer than clients retry a request.
const RETENTION_MS: i64 = 60_000;

/// Older responses are dropped if all of them have more bytes.
const MAX_TOTAL_RESPONSE_BYTES: usize = 256 * 1024 * 1024;

/// A chunk is full with this many requests, or this many bytes of responses.
const CHUNK_REQUESTS: usize = 128;
const CHUNK_RESPONSE_BYTES: usize = 16 * 1024;

/// A new request lets at most this many chunks be forgotten, so the first one after a quiet time
/// does not free all.
const MAX_FORGOTTEN_CHUNKS: usize = 64;

/// The requests in one table of the index: as many as fit in 2^19 buckets.
const TABLE_REQUESTS: u64 = 7 << 16;

/// The id of a request, chosen by the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ServiceRequestId(pub(crate) u128);

impl ServiceRequestId {
    /// A new id: the time in microseconds, followed by 72 random bits. A wrong clock costs the
    /// leader only a little time.
    ///
    /// # Panics
    /// If the operating system has no random numbers.
    pub fn random() -> ServiceRequestId {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes[7..]).expect("the operating system provides random numbers");

        // The leader need not search its index for an id that is larger than all in it.
        let micros = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros();
        ServiceRequestId(micros << 72 | u128::from_be_bytes(bytes))
    }
}

/// What is known of a completed request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Completion {
    /// Its encoded response.
    Response(Bytes),
    /// It had no records, and its response was too large to keep.
    NoEffect,
    /// Its response was dropped to make room for later ones.
    ResponseDropped,
}

/// The time at which a leader completes requests. It continues at the latest time in the log, with
/// the leader's monotonic clock.
///
/// So it never goes back, and is never faster than real time: no request is forgotten early. It
/// stands still only from the last request of a leader to the start of the next one, when no
/// request is added either: there are never more than those of a minute.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ServiceClock {
    start_ms: i64,
    started_at: MonoTime,
}

impl ServiceClock {
    /// The clock of a new leader, which has all requests of its predecessors.
    pub(crate) fn start(completed: &CompletedRequests, now: MonoTime) -> ServiceClock {
        ServiceClock { start_ms: completed.latest_ms, started_at: now }
    }

    pub(crate) fn now_ms(self, now: MonoTime) -> i64 {
        let elapsed_ms = now.since(self.started_at).as_millis();
        self.start_ms.saturating_add(elapsed_ms.try_into().unwrap_or(i64::MAX))
    }
}

/// The latest completed requests. They are numbered in the order of their completion.
#[derive(Debug, Clone, Default)]
pub(crate) struct CompletedRequests {
    /// The full chunks, by the number of their first request.
    full_chunks: OrdMap<u64, Arc<Chunk>>,
    last_chunk: Arc<Chunk>,
    /// The number of the first request in the last chunk.
    last_chunk_start: u64,
    /// The chunks before this number have no responses.
    first_with_response: u64,
    /// The size of the responses in the full chunks.
    response_bytes: usize,
    /// The largest time of a request.
    latest_ms: i64,
    /// The index of the full chunks, oldest first. One large table would stop the node for long
    /// when it grows.
    tables: Arc<Vec<Arc<IndexTable>>>,
}

/// Finds up to [`TABLE_REQUESTS`] consecutive requests by their ids. It may also have requests that
/// only a dropped clone had.
#[derive(Debug)]
struct IndexTable {
    /// The number of the first request.
    start: u64,
    positions: Mutex<Positions>,
}

/// The content of a table.
#[derive(Debug)]
struct Positions {
    /// The position of each request among those of one table.
    by_id: PositionsById,
    /// New ids are mostly larger, and then cost no cache miss.
    largest_id: u128,
}

#[allow(clippy::disallowed_types, reason = "nothing iterates over it")]
type PositionsById = std::collections::HashMap<[u8; 16], u32>;

impl Positions {
    fn get(&self, request: ServiceRequestId) -> Option<u32> {
        if request.0 > self.largest_id {
            return None;
        }
        self.by_id.get(&request.0.to_le_bytes()).copied()
    }

    fn insert(&mut self, request: ServiceRequestId, position: u32) {
        self.largest_id = self.largest_id.max(request.0);
        self.by_id.insert(request.0.to_le_bytes(), position);
    }
}

/// Consecutive requests, which are forgotten together.
#[derive(Debug, Clone, Default)]
struct Chunk {
    entries: Vec<ChunkEntry>,
    /// The responses, one after the other.
    responses: Vec<u8>,
}

#[derive(Debug, Clone, Copy)]
struct ChunkEntry {
    id: ServiceRequestId,
    at_ms: i64,
    /// The end of its response in those of the chunk.
    response_end: u32,
    kind: CompletionKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CompletionKind {
    Response,
    NoEffect,
    ResponseDropped,
}

impl Chunk {
    fn push(&mut self, id: ServiceRequestId, completion: &Completion, at_ms: i64) {
        let kind = match completion {
            Completion::Response(response) => {
                self.responses.extend_from_slice(response);
                CompletionKind::Response
            }
            Completion::NoEffect => CompletionKind::NoEffect,
            Completion::ResponseDropped => CompletionKind::ResponseDropped,
        };
        // A response in the log has at most 8 MiB.
        let response_end = self.responses.len() as u32;
        self.entries.push(ChunkEntry { id, at_ms, response_end, kind });
    }

    fn completion(&self, index: usize) -> Completion {
        let entry = &self.entries[index];
        match entry.kind {
            CompletionKind::Response => {
                let start = self.entries[..index].last().map_or(0, |before| before.response_end);
                let response = &self.responses[start as usize..entry.response_end as usize];
                Completion::Response(Bytes::copy_from_slice(response))
            }
            CompletionKind::NoEffect => Completion::NoEffect,
            CompletionKind::ResponseDropped => Completion::ResponseDropped,
        }
    }

    fn without_responses(&self) -> Chunk {
        let mut entries = self.entries.clone();
        for entry in entries.iter_mut().filter(|entry| entry.kind == CompletionKind::Response) {
            entry.kind = CompletionKind::ResponseDropped;
        }
        Chunk { entries, responses: Vec::new() }
    }
}

impl CompletedRequests {
    pub(crate) fn add(&mut self, request: ServiceRequestId, completion: &Completion, at_ms: i64) {
        self.latest_ms = self.latest_ms.max(at_ms);
        self.forget_old_requests(at_ms);

        // A copy of the last chunk has no free room, and would be moved several times while it
        // grows.
        let last = Arc::make_mut(&mut self.last_chunk);
        last.entries.reserve_exact(CHUNK_REQUESTS - last.entries.len());
        last.push(request, completion, at_ms);
        if last.entries.len() < CHUNK_REQUESTS && last.responses.len() < CHUNK_RESPONSE_BYTES {
            return;
        }

        last.entries.shrink_to_fit();
        last.responses.shrink_to_fit();
        self.response_bytes += last.responses.len();
        self.index_last_chunk();
        let end = self.end();
        self.full_chunks.insert(self.last_chunk_start, std::mem::take(&mut self.last_chunk));
        self.last_chunk_start = end;
        self.drop_old_responses();
    }

    /// `None` if the request is not completed, or forgotten.
    pub(crate) fn get(&self, request: ServiceRequestId) -> Option<Completion> {
        if let Some(index) = self.last_chunk.entries.iter().position(|entry| entry.id == request) {
            return Some(self.last_chunk.completion(index));
        }
        self.tables.iter().rev().find_map(|table| {
            let position = table.positions.lock().get(request)?;
            self.get_at(table.start + u64::from(position), request)
        })
    }

    /// Adds the requests of the last chunk to the index. Each misses the cache, and in one loop
    /// these misses overlap.
    fn index_last_chunk(&mut self) {
        let start = self.last_chunk_start;
        if self.tables.last().is_none_or(|table| self.end() - table.start > TABLE_REQUESTS) {
            // Only the first table grows, because most services never fill it.
            let capacity = if start == 0 { 0 } else { TABLE_REQUESTS as usize };
            let by_id = PositionsById::with_capacity(capacity);
            let positions = Mutex::new(Positions { by_id, largest_id: 0 });
            Arc::make_mut(&mut self.tables).push(Arc::new(IndexTable { start, positions }));
        }

        let table = self.tables.last().expect("the first chunk adds a table");
        let mut positions = table.positions.lock();
        for (position, entry) in ((start - table.start) as u32..).zip(&self.last_chunk.entries) {
            positions.insert(entry.id, position);
        }
    }

    /// The number of the oldest request.
    fn start(&self) -> u64 {
        self.full_chunks.get_min().map_or(self.last_chunk_start, |(start, _)| *start)
    }

    /// The number of the next request.
    fn end(&self) -> u64 {
        self.last_chunk_start + self.last_chunk.entries.len() as u64
    }

    /// `None` unless a full chunk has this request with that number.
    fn get_at(&self, number: u64, request: ServiceRequestId) -> Option<Completion> {
        let (start, chunk) = self.full_chunks.get_prev(&number)?;
        let index = (number - start) as usize;
        (chunk.entries.get(index)?.id == request).then(|| chunk.completion(index))
    }

    fn forget_old_requests(&mut self, now_ms: i64) {
        let is_old = |entry: &ChunkEntry| now_ms.saturating_sub(entry.at_ms) > RETENTION_MS;
        for _ in 0..MAX_FORGOTTEN_CHUNKS {
            let Some(&(start, ref chunk)) = self.full_chunks.get_min() else {
                return;
            };
            let later_count = self.end() - start - chunk.entries.len() as u64;
            if later_count < MIN_REQUESTS || !chunk.entries.iter().rev().all(is_old) {
                return;
            }

            self.response_bytes -= chunk.responses.len();
            self.full_chunks.remove(&start);
            if self.tables.get(1).is_some_and(|second| second.start <= self.start()) {
                Arc::make_mut(&mut self.tables).remove(0);
            }
        }
    }

    fn drop_old_responses(&mut self) {
        while self.response_bytes > MAX_TOTAL_RESPONSE_BYTES
            && let Some((start, chunk)) = self.full_chunks.get_next_mut(&self.first_with_response)
        {
            self.first_with_response = start + 1;
            self.response_bytes -= chunk.responses.len();
            *chunk = Arc::new(chunk.without_responses());
        }
    }

    /// The requests, their completions and times in the order of their completion.
    pub(crate) fn into_iter(
        self,
    ) -> impl Iterator<Item = (ServiceRequestId, Completion, i64)> + Send {
        let chunks = self.full_chunks.into_iter().map(|(_, chunk)| chunk).chain([self.last_chunk]);
        chunks.flat_map(|chunk| {
            (0..chunk.entries.len()).map(move |index| {
                let ChunkEntry { id, at_ms, .. } = chunk.entries[index];
                (id, chunk.completion(index), at_ms)
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(id: u64) -> Completion {
        Completion::Response(id.to_string().into())
    }

    fn get(requests: &CompletedRequests, id: u64) -> Option<Completion> {
        requests.get(ServiceRequestId(id.into()))
    }

    #[test]
    fn old_requests_are_forgotten_if_there_are_many() {
        let mut completed = CompletedRequests::default();
        let old = MIN_REQUESTS + 1000;
        let new = CHUNK_REQUESTS as u64;
        for id in 0..old {
            completed.add(ServiceRequestId(id.into()), &response(id), 0);
        }
        assert_eq!(get(&completed, 0), Some(response(0)), "it is not old");

        for id in old..old + new {
            completed.add(ServiceRequestId(id.into()), &response(id), RETENTION_MS + 1);
        }
        assert_eq!(get(&completed, 0), None);
        let oldest_promised = old + new - MIN_REQUESTS;
        assert_eq!(get(&completed, oldest_promised), Some(response(oldest_promised)));
        assert!(completed.into_iter().count() < MIN_REQUESTS as usize + 2 * CHUNK_REQUESTS);
    }

    #[test]
    fn the_index_finds_what_is_remembered_and_does_not_grow_beyond_it() {
        let mut completed = CompletedRequests::default();
        let count = TABLE_REQUESTS + MIN_REQUESTS + 1000;
        for id in 0..count {
            let request = ServiceRequestId(id.into());
            completed.add(request, &response(id), id as i64);
            if id % 1000 == 0 {
                for id in [id.saturating_sub(MIN_REQUESTS - 1), id] {
                    assert_eq!(get(&completed, id), Some(response(id)));
                }
                assert_eq!(get(&completed, id + 1), None);
            }
        }
        assert_eq!(completed.tables.len(), 1);
    }

    #[test]
    fn requests_are_found_whatever_the_order_of_their_ids() {
        let count = 3 * CHUNK_REQUESTS as u64;
        let ascending = (0..count).collect();
        let descending = (0..count).rev().collect();
        for ids in [ascending, descending] as [Vec<u64>; 2] {
            let mut completed = CompletedRequests::default();
            for id in ids {
                completed.add(ServiceRequestId(id.into()), &response(id), 0);
            }
            assert!((0..count).all(|id| get(&completed, id) == Some(response(id))));
        }
    }

    #[test]
    fn after_a_quiet_time_each_request_forgets_a_limited_number() {
        let mut completed = CompletedRequests::default();
        for id in 0..2 * MIN_REQUESTS {
            completed.add(ServiceRequestId(id.into()), &response(id), 0);
        }
        for count in 1..=3 {
            completed.add(ServiceRequestId::random(), &response(0), RETENTION_MS + 1);
            assert_eq!(completed.start(), (count * MAX_FORGOTTEN_CHUNKS * CHUNK_REQUESTS) as u64);
        }
    }

    #[test]
    fn the_requests_of_a_dropped_clone_are_not_found() {
        let mut completed = CompletedRequests::default();
        completed.add(ServiceRequestId(0), &response(0), 0);
        let mut uncommitted = completed.clone();
        for id in 1..300 {
            uncommitted.add(ServiceRequestId(id.into()), &response(id), 0);
        }
        assert!((1..300).all(|id| get(&completed, id).is_none()));

        // The next leader completes one of them, with the number that another one had.
        completed.add(ServiceRequestId(2), &response(22), 0);
        for id in 1000..1300 {
            completed.add(ServiceRequestId(id.into()), &response(id), 0);
        }
        let found = [0, 1, 2, 3].map(|id| get(&completed, id));
        assert_eq!(found, [Some(response(0)), None, Some(response(22)), None]);
    }

    #[test]
    fn a_clone_keeps_its_requests_and_all_kinds_of_completions() {
        let completions =
            [response(1), Completion::NoEffect, Completion::ResponseDropped, response(22)];
        let added: Vec<_> = (0..300)
            .zip(completions.iter().cycle())
            .map(|(id, completion)| (ServiceRequestId(id), completion.clone(), id as i64))
            .collect();

        let mut completed = CompletedRequests::default();
        let mut clones = Vec::new();
        for (id, completion, at_ms) in &added {
            clones.push(completed.clone());
            completed.add(*id, completion, *at_ms);
        }
        for (count, clone) in clones.into_iter().enumerate() {
            assert_eq!(clone.into_iter().collect::<Vec<_>>(), added[..count]);
        }
    }

    #[test]
    fn large_responses_are_dropped_early_but_their_requests_are_remembered() {
        let mut completed = CompletedRequests::default();
        let response = Completion::Response(b"x".repeat(MAX_TOTAL_RESPONSE_BYTES / 4).into());
        for id in 0..6 {
            completed.add(ServiceRequestId(id), &response, 0);
        }
        let is_dropped = |id| get(&completed, id) == Some(Completion::ResponseDropped);
        assert_eq!([0, 1, 2].map(is_dropped), [true, true, false]);
        assert_eq!(completed.response_bytes, MAX_TOTAL_RESPONSE_BYTES);
        assert_eq!(completed.into_iter().count(), 6);
    }
}
