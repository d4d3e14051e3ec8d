//! The number and duration of requests by API and version.

use std::time::Duration;

use quorate_protocol::messages::ApiKey;

use super::Histogram;

/// More versions than any API has; higher versions share the last counter.
const MAX_VERSIONS: usize = 24;

/// The completed requests of one API.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RequestMetrics {
    /// The API.
    pub api: ApiKey,
    /// The number of requests by version, without unused versions.
    pub(crate) by_version: Vec<(i16, u64)>,
    /// The total number of requests.
    pub count: u64,
    /// The time from the receipt of a request to its response.
    pub duration: Histogram,
}

#[derive(Debug, Clone, Copy, Default)]
struct ApiCount {
    by_version: [u64; MAX_VERSIONS],
    duration: Histogram,
}

/// Counts completed requests without allocations.
#[derive(Debug)]
pub(crate) struct RequestCounts {
    /// In the order of [`ApiKey::ALL`].
    by_api: Vec<ApiCount>,
}

impl Default for RequestCounts {
    fn default() -> RequestCounts {
        RequestCounts { by_api: vec![ApiCount::default(); ApiKey::ALL.len()] }
    }
}

impl RequestCounts {
    pub(crate) fn record_request(&mut self, api: ApiKey, version: i16, duration: Duration) {
        if let Ok(index) = ApiKey::ALL.binary_search_by_key(&api.code(), |known| known.code()) {
            let count = &mut self.by_api[index];
            let version = usize::try_from(version).unwrap_or(0).min(MAX_VERSIONS - 1);
            count.by_version[version] += 1;
            count.duration.record(duration);
        }
    }

    /// The APIs with completed requests, by key.
    pub(crate) fn to_metrics(&self) -> Vec<RequestMetrics> {
        let mut metrics = Vec::new();
        for (&api, counts) in ApiKey::ALL.iter().zip(&self.by_api) {
            let by_version: Vec<(i16, u64)> =
                (0..).zip(counts.by_version).filter(|(_, count)| *count > 0).collect();
            let count = by_version.iter().map(|(_, count)| count).sum();
            if count > 0 {
                metrics.push(RequestMetrics { api, by_version, count, duration: counts.duration });
            }
        }
        metrics
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_counted_by_api_and_version() {
        let mut counts = RequestCounts::default();
        let ms = Duration::from_millis;
        counts.record_request(ApiKey::CreateTopics, 7, ms(3));
        counts.record_request(ApiKey::CreateTopics, 5, ms(4));
        counts.record_request(ApiKey::CreateTopics, 7, ms(0));
        counts.record_request(ApiKey::Other(-3), 0, ms(9));
        counts.record_request(ApiKey::Other(9000), 0, ms(9));

        let mut duration = Histogram::default();
        for time in [3, 4, 0] {
            duration.record(ms(time));
        }
        let create = RequestMetrics {
            api: ApiKey::CreateTopics,
            by_version: vec![(5, 1), (7, 2)],
            count: 3,
            duration,
        };
        assert_eq!(counts.to_metrics(), [create]);
    }

    #[test]
    fn every_known_api_is_counted() {
        let mut counts = RequestCounts::default();
        for api in ApiKey::ALL {
            counts.record_request(*api, 0, Duration::ZERO);
        }
        let counted: Vec<ApiKey> = counts.to_metrics().iter().map(|metrics| metrics.api).collect();
        assert_eq!(counted, ApiKey::ALL);
    }
}
