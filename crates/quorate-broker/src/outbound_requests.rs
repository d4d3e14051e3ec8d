//! The requests of a broker, which wait for their responses.
//!
//! Each part of the broker has one request pending at a time. Responses can be lost, late or
//! repeated. `InFlightRequest` accepts only the first response to the pending request.

use std::time::Duration;

use quorate_types::MonoTime;

/// The id of a request. Each part of a broker numbers its own requests and never uses an id twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct RequestNumber(pub u64);

/// At most one pending request, with data that is needed when it ends.
#[derive(Debug, Clone)]
pub(crate) struct InFlightRequest<T> {
    next_id: u64,
    sent: Option<SentRequest<T>>,
}

#[derive(Debug, Clone)]
struct SentRequest<T> {
    id: RequestNumber,
    deadline: MonoTime,
    data: T,
}

impl<T> InFlightRequest<T> {
    pub(crate) fn new() -> InFlightRequest<T> {
        InFlightRequest { next_id: 0, sent: None }
    }

    /// Starts a request. No other request may be pending.
    pub(crate) fn start_request(
        &mut self,
        now: MonoTime,
        timeout: Duration,
        data: T,
    ) -> RequestNumber {
        assert!(self.sent.is_none(), "a request is pending already");
        let id = RequestNumber(self.next_id);
        self.next_id += 1;
        self.sent = Some(SentRequest { id, deadline: now + timeout, data });
        id
    }

    /// Ends the request with this id. Returns `None` if it is not pending.
    pub(crate) fn complete_request(&mut self, id: RequestNumber) -> Option<T> {
        self.sent.take_if(|sent| sent.id == id).map(|sent| sent.data)
    }

    /// Ends the request if it has timed out.
    pub(crate) fn take_if_expired(&mut self, now: MonoTime) -> Option<T> {
        self.sent.take_if(|sent| sent.deadline <= now).map(|sent| sent.data)
    }

    /// Ends the request. Its response will be ignored.
    pub(crate) fn cancel_request(&mut self) {
        self.sent = None;
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.sent.is_some()
    }

    pub(crate) fn deadline(&self) -> Option<MonoTime> {
        self.sent.as_ref().map(|sent| sent.deadline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_and_repeated_responses_are_ignored() {
        let mut in_flight = InFlightRequest::new();
        let first = in_flight.start_request(MonoTime::ZERO, Duration::from_secs(2), "first");
        assert_eq!(in_flight.deadline(), Some(MonoTime(2_000_000)));
        assert_eq!(in_flight.take_if_expired(MonoTime(1_999_999)), None);
        assert_eq!(in_flight.take_if_expired(MonoTime(2_000_000)), Some("first"));
        let second = in_flight.start_request(MonoTime(3_000_000), Duration::from_secs(2), "second");
        assert_eq!(in_flight.complete_request(first), None, "late");
        assert_eq!(in_flight.complete_request(second), Some("second"));
        assert_eq!(in_flight.complete_request(second), None, "repeated");
        assert!(!in_flight.is_pending());
    }
}
