//! The requests that have changed the state, with their responses.
//!
//! A client that does not know the outcome of a request repeats it with the same id. If the first attempt was
//! committed, the client gets its response, and the state does not change again. The responses are part of
//! the replicated state, so this also holds after a change of the leader.
//!
//! Responses can be large, so some are not kept. The id of their request is, because it must never take effect twice.

use bytes::Bytes;
use im::OrdMap;
use serde::{Deserialize, Serialize};

/// This many requests are remembered, and all of the last [`RETENTION_MS`].
const REQUESTS_MIN: usize = 100_000;

/// Longer than clients repeat a request.
const RETENTION_MS: i64 = 60_000;

/// Older responses are dropped if all of them have more bytes.
const TOTAL_RESPONSE_BYTES_MAX: usize = 256 * 1024 * 1024;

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

impl Completion {
    fn response_bytes(&self) -> usize {
        match self {
            Completion::Response(response) => response.len(),
            Completion::NoEffect | Completion::ResponseDropped => 0,
        }
    }
}

/// The latest completed requests.
#[derive(Debug, Clone, Default)]
pub(crate) struct CompletedRequests {
    completions: OrdMap<ServiceRequestId, Completion>,
    /// The requests and their times in the order of their completion.
    order: OrdMap<u64, (ServiceRequestId, i64)>,
    next: u64,
    /// The requests before this one in `order` have no response.
    first_with_response: u64,
    /// The size of the responses.
    response_bytes: usize,
}

impl CompletedRequests {
    pub(crate) fn get(&self, request: ServiceRequestId) -> Option<&Completion> {
        self.completions.get(&request)
    }

    pub(crate) fn add(&mut self, request: ServiceRequestId, completion: &Completion, at_ms: i64) {
        let completion = match completion {
            // The response may be a part of a larger buffer.
            Completion::Response(response) => {
                Completion::Response(Bytes::copy_from_slice(response))
            }
            other => other.clone(),
        };
        self.response_bytes += completion.response_bytes();
        self.completions.insert(request, completion);
        self.order.insert(self.next, (request, at_ms));
        self.next += 1;

        self.forget_old_requests(at_ms);
        self.drop_old_responses();
    }

    fn forget_old_requests(&mut self, now_ms: i64) {
        while self.order.len() > REQUESTS_MIN
            && let Some((number, (request, added_ms))) = self.order.get_min().copied()
            && now_ms.saturating_sub(added_ms) > RETENTION_MS
        {
            self.order.remove(&number);
            let completion = self.completions.remove(&request);
            self.response_bytes -= completion.map_or(0, |completion| completion.response_bytes());
        }
    }

    fn drop_old_responses(&mut self) {
        while self.response_bytes > TOTAL_RESPONSE_BYTES_MAX
            && let Some((number, (request, _))) = self.order.get_next(&self.first_with_response)
        {
            self.first_with_response = number + 1;
            if let Some(completion @ Completion::Response(_)) = self.completions.get_mut(request) {
                self.response_bytes -= completion.response_bytes();
                *completion = Completion::ResponseDropped;
            }
        }
    }

    /// The requests, their completions and times in the order of their completion.
    pub(crate) fn into_iter(
        self,
    ) -> impl Iterator<Item = (ServiceRequestId, Completion, i64)> + Send {
        let CompletedRequests { completions, order, .. } = self;
        order.into_iter().filter_map(move |(_, (request, at_ms))| {
            let completion = completions.get(&request)?;
            Some((request, completion.clone(), at_ms))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_requests_are_forgotten_if_there_are_many() {
        let done = Completion::Response(Bytes::from_static(b"done"));
        let mut completed = CompletedRequests::default();
        for id in 0..REQUESTS_MIN as u128 + 10 {
            completed.add(ServiceRequestId(id), &done, 0);
        }
        assert_eq!(completed.get(ServiceRequestId(0)), Some(&done), "it is not old");
        completed.add(ServiceRequestId(u128::MAX), &done, RETENTION_MS + 1);
        assert_eq!(completed.get(ServiceRequestId(10)), None);
        assert_eq!(completed.get(ServiceRequestId(11)), Some(&done));
        assert_eq!(completed.into_iter().count(), REQUESTS_MIN);
    }

    #[test]
    fn large_responses_are_dropped_early_but_their_requests_are_remembered() {
        let mut completed = CompletedRequests::default();
        let response = Completion::Response(b"x".repeat(TOTAL_RESPONSE_BYTES_MAX / 4).into());
        for id in 0..6 {
            completed.add(ServiceRequestId(id), &response, 0);
        }
        let is_dropped =
            |id| completed.get(ServiceRequestId(id)) == Some(&Completion::ResponseDropped);
        assert_eq!([0, 1, 2].map(is_dropped), [true, true, false]);
        assert_eq!(completed.response_bytes, TOTAL_RESPONSE_BYTES_MAX);
        assert_eq!(completed.into_iter().count(), 6);
    }
}
