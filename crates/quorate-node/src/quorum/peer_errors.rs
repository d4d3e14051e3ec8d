//! Warns once about each peer that rejects all requests of this node.
//!
//! Such an error needs an operator, and every response repeats it.

use std::collections::BTreeMap;

use quorate_types::ErrorCode;

use crate::io::Address;

/// The peers that reject this node, and their last errors.
#[derive(Debug, Default)]
pub(super) struct PeerErrors {
    errors: BTreeMap<Address, ErrorCode>,
}

impl PeerErrors {
    /// Records the request-level error of a response. Returns a warning if the error is new.
    /// `cluster_id` is this node's cluster id.
    pub(super) fn record_error(
        &mut self,
        peer: &Address,
        error: ErrorCode,
        cluster_id: &str,
    ) -> Option<String> {
        let Some(reason) = rejection_reason(error, cluster_id) else {
            self.errors.remove(peer);
            return None;
        };

        let previous = self.errors.insert(peer.clone(), error);
        if previous == Some(error) {
            return None;
        }
        Some(format!("{peer} rejects this node ({error}): {reason}"))
    }

    /// The peers whose last response has rejected the principal of this node.
    pub(super) fn denying_peers(&self) -> impl Iterator<Item = &Address> {
        let errors = self.errors.iter();
        errors
            .filter(|(_, error)| **error == ErrorCode::ClusterAuthorizationFailed)
            .map(|(peer, _)| peer)
    }
}

fn rejection_reason(error: ErrorCode, cluster_id: &str) -> Option<String> {
    match error {
        ErrorCode::InconsistentClusterId => Some(format!(
            "it belongs to another cluster. This node has the cluster id {cluster_id:?}, and that of \
             the peer is cluster.id in its meta.properties; correct the address, or stop the wrong node"
        )),
        ErrorCode::ClusterAuthorizationFailed => Some(
            "the principal of this node is not authorized there; allow a data node Write on the topic \
             quorate:broker:ID, a worker Write on quorate:worker:ID, Routes Read on quorate:router, and an \
             observer Read on quorate:observer. Only a controller, or a broker with a Kafka listener, needs \
             ClusterAction on the cluster or a place in super.users"
                .to_owned(),
        ),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_reported_once_until_the_peer_responds_differently() {
        let one = Address::new("one", 1);
        let other = Address::new("other", 1);
        let mut errors = PeerErrors::default();
        let error = ErrorCode::InconsistentClusterId;
        let warning = errors.record_error(&one, error, "ours").unwrap();
        let start = "one:1 rejects this node (INCONSISTENT_CLUSTER_ID): it belongs";
        assert!(warning.starts_with(start), "{warning}");
        assert!(warning.contains("has the cluster id \"ours\""), "{warning}");
        assert_eq!(errors.record_error(&one, error, "ours"), None);
        assert!(errors.record_error(&other, error, "ours").is_some());
        let unauthorized = ErrorCode::ClusterAuthorizationFailed;
        assert!(errors.record_error(&one, unauthorized, "ours").is_some());
        assert_eq!(errors.record_error(&one, ErrorCode::None, "ours"), None);
        assert!(errors.record_error(&one, error, "ours").is_some());
    }
}
