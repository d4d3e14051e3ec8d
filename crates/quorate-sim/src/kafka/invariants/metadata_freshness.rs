//! Invariant: a broker responds with metadata that was current at some time since the request, or
//! that was its latest published metadata at that time.

use std::collections::BTreeMap;

use quorate_types::{NodeId, Offset};

use super::committed_metadata::CommittedMetadata;
use crate::kafka::client::MetadataView;
use crate::violation::{CheckResult, InvariantViolation};

/// The pending Metadata requests, by client: the broker, and the end of its metadata at the time of
/// the request.
#[derive(Debug, Default)]
pub(super) struct MetadataFreshness {
    pending: BTreeMap<NodeId, (NodeId, Offset)>,
}

impl MetadataFreshness {
    /// A process starts. Until it has caught up it may respond with old metadata, also to pending
    /// requests.
    pub(super) fn on_start(&mut self, id: NodeId) {
        for (broker, end) in self.pending.values_mut() {
            if *broker == id {
                *end = Offset::ZERO;
            }
        }
    }

    /// A client sends a request to a broker that has published its metadata up to `end`.
    pub(super) fn on_request(&mut self, client: NodeId, broker: NodeId, end: Offset) {
        self.pending.insert(client, (broker, end));
    }

    /// A client got a response.
    pub(super) fn on_response(
        &mut self,
        client: NodeId,
        broker: NodeId,
        view: &MetadataView,
        committed: &CommittedMetadata,
    ) -> CheckResult {
        let Some((_, since)) = self.pending.remove(&client) else {
            return Ok(());
        };
        let mut images = committed.images_since(since);
        if images.any(|image| MetadataView::from_image(image) == *view) {
            return Ok(());
        }
        let detail = format!(
            "{broker} responds with {view:?}, which was not current at any time since {since}"
        );
        Err(InvariantViolation::new("brokers respond with current metadata", detail))
    }
}

#[cfg(test)]
mod tests {
    use quorate_metadata::MetadataImage;

    use super::*;

    const CLIENT: NodeId = NodeId(101);
    const BROKER: NodeId = NodeId(11);

    #[test]
    fn a_broker_may_respond_with_old_metadata_only_after_a_start() {
        let committed = CommittedMetadata::default();
        let nothing = MetadataView::from_image(&MetadataImage::default());
        let mut invariant = MetadataFreshness::default();
        invariant.on_request(CLIENT, BROKER, Offset(17));
        assert!(invariant.on_response(CLIENT, BROKER, &nothing, &committed).is_err());
        invariant.on_request(CLIENT, BROKER, Offset(17));
        invariant.on_start(BROKER);
        assert_eq!(invariant.on_response(CLIENT, BROKER, &nothing, &committed), Ok(()));
    }
}
