//! Warns about requests from nodes of other clusters.
//!
//! Such a node retries its request many times a second, so each cluster is reported once a minute.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_protocol::messages::Request;
use quorate_types::MonoTime;

/// The interval between two warnings about the same cluster.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The number of clusters that are reported in an interval. Requests can name any number of them.
const CLUSTERS_MAX: usize = 8;

/// The number of characters of an id that are reported.
const ID_CHARS_MAX: usize = 200;

/// The clusters that were reported recently.
#[derive(Debug, Default)]
pub struct OtherClusters {
    reported_at: BTreeMap<String, MonoTime>,
}

impl OtherClusters {
    /// Records that a request of the cluster `other` was rejected. Returns a warning with both ids if one is due.
    pub fn record_rejection(&mut self, now: MonoTime, own: &str, other: &str) -> Option<String> {
        self.reported_at.retain(|_, at| now.since(*at) < WARNING_INTERVAL);
        let other: String = other.chars().take(ID_CHARS_MAX).collect();
        if self.reported_at.contains_key(&other) || self.reported_at.len() >= CLUSTERS_MAX {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cluster_is_reported_once_a_minute_and_few_are_remembered() {
        let mut others = OtherClusters::default();
        let (start, later) = (MonoTime::ZERO, MonoTime::ZERO + WARNING_INTERVAL);
        let warning = others.record_rejection(start, "ours", "theirs").unwrap();
        assert!(warning.contains("\"ours\"") && warning.contains("\"theirs\""), "{warning}");
        assert_eq!(others.record_rejection(start, "ours", "theirs"), None);

        let flood = (0..100).filter_map(|n| others.record_rejection(start, "ours", &n.to_string()));
        assert_eq!(flood.count(), CLUSTERS_MAX - 1);
        assert!(others.record_rejection(later, "ours", "theirs").is_some());
    }
}
