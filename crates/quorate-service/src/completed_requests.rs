//! The requests that have changed the state, with their responses.
//!
//! A client that does not know the outcome of a request repeats it with the same id. If the first attempt was
//! committed, the client gets its response, and the state does not change again. The responses are part of
//! the replicated state, so this also holds after a change of the leader.
//!
//! Responses can be large, so some are not kept. The id of their request is, because it must never take effect twice.
//!
//! The state is cloned in every round, so a map with random ids would copy several nodes for each request. Instead the
//! replicated [`CompletedRequests`] are a queue, of which a round copies only the last chunk. Only the leader looks
//! requests up, in a [`RequestIndex`] that is never cloned.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use im::OrdMap;
use serde::{Deserialize, Serialize};

/// At least this many requests are remembered, and all of the last [`RETENTION_MS`].
const REQUESTS_MIN: u64 = 100_000;

/// Longer than clients repeat a request.
const RETENTION_MS: i64 = 60_000;

/// Older responses are dropped if all of them have more bytes.
const TOTAL_RESPONSE_BYTES_MAX: usize = 256 * 1024 * 1024;

/// A chunk is full with this many requests, or this many bytes of responses.
const CHUNK_REQUESTS: usize = 128;
const CHUNK_RESPONSE_BYTES: usize = 16 * 1024;

/// The requests in one table of the index: as many as fit in 2^19 buckets.
const TABLE_REQUESTS: u64 = 7 << 16;

/// The id of a request, chosen at random by the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ServiceRequestId(pub(crate) u128);

impl ServiceRequestId {
    /// A new id.
    ///
    /// # Panics
    /// If the operating system has no random numbers.
    pub fn random() -> ServiceRequestId {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes).expect("the operating system provides random numbers");
        ServiceRequestId(u128::from_be_bytes(bytes))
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
        let last = Arc::make_mut(&mut self.last_chunk);
        last.push(request, completion, at_ms);
        if last.entries.len() < CHUNK_REQUESTS && last.responses.len() < CHUNK_RESPONSE_BYTES {
            return;
        }

        last.entries.shrink_to_fit();
        last.responses.shrink_to_fit();
        self.response_bytes += last.responses.len();
        let end = self.end();
        self.full_chunks.insert(self.last_chunk_start, std::mem::take(&mut self.last_chunk));
        self.last_chunk_start = end;

        self.forget_old_requests(at_ms);
        self.drop_old_responses();
    }

    /// The number of the oldest request.
    fn start(&self) -> u64 {
        self.full_chunks.get_min().map_or(self.last_chunk_start, |(start, _)| *start)
    }

    /// The number of the next request.
    fn end(&self) -> u64 {
        self.last_chunk_start + self.last_chunk.entries.len() as u64
    }

    /// `None` if the request is forgotten.
    fn get(&self, number: u64) -> Option<Completion> {
        let (start, chunk) = if number >= self.last_chunk_start {
            (&self.last_chunk_start, &self.last_chunk)
        } else {
            self.full_chunks.get_prev(&number)?
        };
        Some(chunk.completion((number - start) as usize))
    }

    fn forget_old_requests(&mut self, now_ms: i64) {
        let is_old = |entry: &ChunkEntry| now_ms.saturating_sub(entry.at_ms) > RETENTION_MS;
        while let Some((start, chunk)) = self.full_chunks.get_min().cloned()
            && self.end() - start - chunk.entries.len() as u64 >= REQUESTS_MIN
            && chunk.entries.iter().all(is_old)
        {
            self.full_chunks.remove(&start);
            self.response_bytes -= chunk.responses.len();
        }
    }

    fn drop_old_responses(&mut self) {
        while self.response_bytes > TOTAL_RESPONSE_BYTES_MAX
            && let Some((start, chunk)) = self.full_chunks.get_next_mut(&self.first_with_response)
        {
            self.first_with_response = start + 1;
            self.response_bytes -= chunk.responses.len();
            *chunk = Arc::new(chunk.without_responses());
        }
    }

    fn chunks(&self) -> impl Iterator<Item = &Arc<Chunk>> {
        self.full_chunks.values().chain([&self.last_chunk])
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

/// The position of each request among those of one table.
#[allow(clippy::disallowed_types, reason = "nothing iterates over it")]
type IndexTable = std::collections::HashMap<[u8; 16], u32>;

/// Finds the completed requests of a leader by their ids.
///
/// It has several tables for consecutive requests, because the growth of one large table would stop the leader for long.
/// The oldest table is dropped when all its requests are forgotten.
#[derive(Debug)]
pub(crate) struct RequestIndex {
    tables: VecDeque<IndexTable>,
    /// The number of the first request in the first table.
    start: u64,
    /// The number of the next request.
    end: u64,
}

impl RequestIndex {
    pub(crate) fn new(requests: &CompletedRequests) -> RequestIndex {
        let start = requests.start();
        let mut index = RequestIndex { tables: VecDeque::new(), start, end: start };
        for entry in requests.chunks().flat_map(|chunk| &chunk.entries) {
            index.insert(entry.id, requests.end());
        }
        index
    }

    /// Adds the request that was last added to `requests`.
    pub(crate) fn add(&mut self, id: ServiceRequestId, requests: &CompletedRequests) {
        self.insert(id, requests.end());
        assert_eq!(self.end, requests.end(), "the index has missed a request");

        while self.start + TABLE_REQUESTS <= requests.start() {
            self.tables.pop_front();
            self.start += TABLE_REQUESTS;
        }
    }

    /// Inserts the next request. A new table gets room for those up to `known_end`.
    fn insert(&mut self, id: ServiceRequestId, known_end: u64) {
        let number = self.end - self.start;
        let (table, position) = ((number / TABLE_REQUESTS) as usize, number % TABLE_REQUESTS);
        if position == 0 {
            let capacity = (known_end - self.end).min(TABLE_REQUESTS);
            self.tables.push_back(IndexTable::with_capacity(capacity as usize));
        }
        self.tables[table].insert(id.0.to_le_bytes(), position as u32);
        self.end += 1;
    }

    pub(crate) fn get(
        &self,
        id: ServiceRequestId,
        requests: &CompletedRequests,
    ) -> Option<Completion> {
        // An id that was forgotten may have been used again, so the latest table goes first.
        let number = self.tables.iter().enumerate().rev().find_map(|(index, table)| {
            let position = table.get(&id.0.to_le_bytes())?;
            Some(self.start + index as u64 * TABLE_REQUESTS + u64::from(*position))
        });
        requests.get(number?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(id: u64) -> Completion {
        Completion::Response(id.to_string().into())
    }

    fn get(index: &RequestIndex, requests: &CompletedRequests, id: u64) -> Option<Completion> {
        index.get(ServiceRequestId(id.into()), requests)
    }

    #[test]
    fn old_requests_are_forgotten_if_there_are_many() {
        let mut completed = CompletedRequests::default();
        let (old, new) = (REQUESTS_MIN + 1000, CHUNK_REQUESTS as u64);
        for id in 0..old {
            completed.add(ServiceRequestId(id.into()), &response(id), 0);
        }
        let index = RequestIndex::new(&completed);
        assert_eq!(get(&index, &completed, 0), Some(response(0)), "it is not old");

        for id in old..old + new {
            completed.add(ServiceRequestId(id.into()), &response(id), RETENTION_MS + 1);
        }
        assert_eq!(get(&index, &completed, 0), None);
        let oldest_promised = old + new - REQUESTS_MIN;
        assert_eq!(get(&index, &completed, oldest_promised), Some(response(oldest_promised)));
        assert!(completed.into_iter().count() < REQUESTS_MIN as usize + 2 * CHUNK_REQUESTS);
    }

    #[test]
    fn the_index_finds_what_is_remembered_and_does_not_grow_beyond_it() {
        let mut completed = CompletedRequests::default();
        let mut index = RequestIndex::new(&completed);
        let count = TABLE_REQUESTS + REQUESTS_MIN + 1000;
        for id in 0..count {
            let request = ServiceRequestId(id.into());
            completed.add(request, &response(id), id as i64);
            index.add(request, &completed);
            if id % 1000 == 0 {
                for id in [id.saturating_sub(REQUESTS_MIN - 1), id] {
                    assert_eq!(get(&index, &completed, id), Some(response(id)));
                }
                assert_eq!(get(&index, &completed, id + 1), None);
            }
        }
        assert_eq!(index.tables.len(), 1);

        let of_next_leader = RequestIndex::new(&completed);
        for id in (0..count).step_by(997) {
            assert_eq!(get(&of_next_leader, &completed, id), get(&index, &completed, id));
        }
    }

    #[test]
    fn a_clone_keeps_its_requests_and_all_kinds_of_completions() {
        let completions =
            [response(1), Completion::NoEffect, Completion::ResponseDropped, response(22)];
        let added: Vec<_> = (0..300)
            .zip(completions.iter().cycle())
            .map(|(id, completion)| (ServiceRequestId(id), completion.clone(), id as i64))
            .collect();

        let (mut completed, mut clones) = (CompletedRequests::default(), Vec::new());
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
        let response = Completion::Response(b"x".repeat(TOTAL_RESPONSE_BYTES_MAX / 4).into());
        for id in 0..6 {
            completed.add(ServiceRequestId(id), &response, 0);
        }
        let index = RequestIndex::new(&completed);
        let is_dropped = |id| get(&index, &completed, id) == Some(Completion::ResponseDropped);
        assert_eq!([0, 1, 2].map(is_dropped), [true, true, false]);
        assert_eq!(completed.response_bytes, TOTAL_RESPONSE_BYTES_MAX);
        assert_eq!(completed.into_iter().count(), 6);
    }
}
