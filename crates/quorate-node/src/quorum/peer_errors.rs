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
    /// Records the request-level error of a response. Returns a warning if it is new.
    pub(super) fn record_error(&mut self, peer: &Address, error: ErrorCode) -> Option<String> {
        let Some(reason) = rejection_reason(error) else {
            self.errors.remove(peer);
            return None;
        };

        let previous = self.errors.insert(peer.clone(), error);
        if previous == Some(error) {
            return None;
        }
        Some(format!("{peer} rejects this node ({error}): {reason}"))
    }
}

fn rejection_reason(error: ErrorCode) -> Option<&'static str> {
    match error {
        ErrorCode::InconsistentClusterId => Some(
            "it belongs to another cluster; compare cluster.id in meta.properties with the output of \
             quorate quorum status there",
        ),
        ErrorCode::ClusterAuthorizationFailed => Some(
            "the principal of this node is not authorized there; add it to super.users, or \
             allow it ClusterAction on the cluster",
        ),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_reported_once_until_the_peer_responds_differently() {
        let (one, other) = (Address::new("one", 1), Address::new("other", 1));
        let mut errors = PeerErrors::default();
        let error = ErrorCode::InconsistentClusterId;
        let warning = errors.record_error(&one, error).unwrap();
        let start = "one:1 rejects this node (INCONSISTENT_CLUSTER_ID): it belongs";
        assert!(warning.starts_with(start), "{warning}");
        assert_eq!(errors.record_error(&one, error), None);
        assert!(errors.record_error(&other, error).is_some());
        let unauthorized = ErrorCode::ClusterAuthorizationFailed;
        assert!(errors.record_error(&one, unauthorized).is_some());
        assert_eq!(errors.record_error(&one, ErrorCode::None), None);
        assert!(errors.record_error(&one, error).is_some());
    }
}
