//! Refuses the connections of other clusters, and warns about requests from their nodes.
//!
//! Such a node retries its request many times a second, so each cluster is reported once a minute.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_protocol::extensions::{ClusterIdentity, Extension};
use quorate_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse, Request};
use quorate_types::{ErrorCode, MonoTime};

/// The interval between two warnings about the same cluster.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The number of clusters that are reported in an interval. Requests can name any number of them.
const MAX_CLUSTERS: usize = 8;

/// The number of characters of an id that are reported.
const MAX_ID_CHARS: usize = 200;

/// The clusters that were reported recently.
#[derive(Debug, Default)]
pub struct OtherClusters {
    reported_at: BTreeMap<String, MonoTime>,
}

impl OtherClusters {
    /// Records that a request of the cluster `other` was rejected. Returns a warning with both ids
    /// if one is due.
    pub fn record_rejection(&mut self, now: MonoTime, own: &str, other: &str) -> Option<String> {
        self.reported_at.retain(|_, at| now.since(*at) < WARNING_INTERVAL);
        let other: String = other.chars().take(MAX_ID_CHARS).collect();
        if self.reported_at.contains_key(&other) || self.reported_at.len() >= MAX_CLUSTERS {
            return None;
        }

        let warning = format!(
            "requests from a node of the cluster {other:?} are rejected, because this node belongs \
             to {own:?}; one of the two has a wrong address or a wrong directory"
        );
        self.reported_at.insert(other, now);
        Some(warning)
    }
}

/// The cluster that a request to the quorum names.
pub fn request_cluster_id(request: &Request) -> Option<&str> {
    let cluster_id = match request {
        Request::Vote(request) => &request.cluster_id,
        Request::BeginQuorumEpoch(request) => &request.cluster_id,
        Request::EndQuorumEpoch(request) => &request.cluster_id,
        Request::Fetch(request) => &request.cluster_id,
        Request::FetchSnapshot(request) => &request.cluster_id,
        Request::AddRaftVoter(request) => &request.cluster_id,
        Request::RemoveRaftVoter(request) => &request.cluster_id,
        Request::UpdateRaftVoter(request) => &request.cluster_id,
        _ => return None,
    };
    cluster_id.as_deref()
}

/// Responds to the [`ClusterIdentity`] in a request, if it has one. `own` is `None` while this node
/// has no cluster.
///
/// ApiVersions needs no login. A client that has yet to log in learns only whether it expects the
/// right cluster.
pub fn add_cluster_identity(
    request: &ApiVersionsRequest,
    response: &mut ApiVersionsResponse,
    own: Option<&str>,
    is_login_pending: bool,
) {
    let Some(expected) = ClusterIdentity::find_in(&request.unknown_tags) else {
        return;
    };
    if expected.cluster_id.as_deref().zip(own).is_some_and(|(expected, own)| expected != own) {
        response.error_code = ErrorCode::InconsistentClusterId;
    }
    ClusterIdentity::new(own.filter(|_| !is_login_pending)).add_to(&mut response.unknown_tags);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cluster_is_checked_before_a_login_and_named_only_after_it() {
        for (expected, own, is_login_pending, is_refused, named) in [
            (None, Some("a"), false, false, Some("a")),
            (None, Some("a"), true, false, None),
            (Some("a"), Some("a"), true, false, None),
            (Some("b"), Some("a"), true, true, None),
            (Some("b"), Some("a"), false, true, Some("a")),
            (Some("b"), None, false, false, None),
        ] {
            let mut request = ApiVersionsRequest::default();
            let mut response = Default::default();
            ClusterIdentity::new(expected).add_to(&mut request.unknown_tags);
            add_cluster_identity(&request, &mut response, own, is_login_pending);

            let identity = ClusterIdentity::find_in(&response.unknown_tags).unwrap();
            assert_eq!(identity.cluster_id.as_deref(), named);
            assert_eq!(response.error_code == ErrorCode::InconsistentClusterId, is_refused);
        }
    }

    #[test]
    fn each_cluster_is_reported_once_a_minute_and_few_are_remembered() {
        let mut others = OtherClusters::default();
        let start = MonoTime::ZERO;
        let later = MonoTime::ZERO + WARNING_INTERVAL;
        let warning = others.record_rejection(start, "ours", "theirs").unwrap();
        assert!(warning.contains("\"ours\"") && warning.contains("\"theirs\""), "{warning}");
        assert_eq!(others.record_rejection(start, "ours", "theirs"), None);

        let flood = (0..100).filter_map(|n| others.record_rejection(start, "ours", &n.to_string()));
        assert_eq!(flood.count(), MAX_CLUSTERS - 1);
        assert!(others.record_rejection(later, "ours", "theirs").is_some());
    }
}
