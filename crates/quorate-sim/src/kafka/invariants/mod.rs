//! The invariants of Kafka's metadata, one for each module.
//!
//! They check published images and responses to clients against the committed log.

mod acknowledged_changes;
mod committed_metadata;
mod metadata_freshness;
mod published_images;
mod recovery;

use quorate_kafka_node::events::PublishedMetadata;
use quorate_metadata::MetadataImage;
use quorate_types::{NodeId, Offset, OffsetAndEpoch, VoterSet};

use self::acknowledged_changes::AcknowledgedChanges;
use self::committed_metadata::CommittedMetadata;
use self::metadata_freshness::MetadataFreshness;
use self::published_images::PublishedImages;
pub use self::recovery::NotRecovered;
use super::client::ClientEvent;
use crate::reference_log::ReferenceBatch;
use crate::violation::CheckResult;

/// The invariants of Kafka's metadata in a run.
#[derive(Debug, Default)]
pub struct KafkaInvariants {
    committed: CommittedMetadata,
    published_images: PublishedImages,
    acknowledged: AcknowledgedChanges,
    metadata_freshness: MetadataFreshness,
}

impl KafkaInvariants {
    /// A controller or broker starts.
    pub fn on_start(&mut self, id: NodeId) {
        self.published_images.on_start(id);
        self.metadata_freshness.on_start(id);
    }

    /// The quorum is lost, and its log continues with a snapshot of that image.
    pub fn on_recovery(&mut self, start: OffsetAndEpoch, image: MetadataImage) {
        self.committed.continue_at(start, image);
    }

    /// A batch has been committed.
    pub fn on_commit(&mut self, batch: &ReferenceBatch) -> CheckResult {
        self.committed.apply_batch(batch)
    }

    /// A node published metadata.
    pub fn on_publish(&mut self, id: NodeId, published: PublishedMetadata) -> CheckResult {
        self.published_images.on_publish(id, published, &self.committed)
    }

    /// A client sent a request or got a response.
    pub fn on_client_event(&mut self, client: NodeId, event: &ClientEvent) -> CheckResult {
        match event {
            ClientEvent::ChangeSent(op) => self.acknowledged.on_request(op),
            ClientEvent::ChangeCompleted(op, outcome) => {
                return self.acknowledged.on_outcome(op, outcome, self.committed.image());
            }
            ClientEvent::MetadataRequested(broker) => {
                let end = self.last_published(*broker).map(|newest| newest.end);
                self.metadata_freshness.on_request(client, *broker, end.unwrap_or(Offset::ZERO));
            }
            ClientEvent::MetadataReceived(broker, view) => {
                return self.metadata_freshness.on_response(client, *broker, view, &self.committed);
            }
            ClientEvent::VoterChangeCompleted(_) => {}
        }
        Ok(())
    }

    /// Checks the committed metadata against all responses that clients got.
    pub fn check_acknowledged(&self) -> CheckResult {
        self.acknowledged.check_all(self.committed.image())
    }

    /// The committed metadata.
    pub fn committed_image(&self) -> &MetadataImage {
        self.committed.image()
    }

    /// The committed metadata at `end`, and after each later batch.
    pub(crate) fn images_since(&self, end: Offset) -> impl Iterator<Item = &MetadataImage> {
        self.committed.images_since(end)
    }

    /// The committed voter set of a dynamic quorum.
    pub fn committed_voters(&self) -> Option<&VoterSet> {
        self.committed.voters.as_ref()
    }

    /// The last image that a node published.
    pub fn last_published(&self, id: NodeId) -> Option<&PublishedMetadata> {
        self.published_images.newest(id)
    }

    /// The number of acknowledged changes.
    pub fn acknowledged(&self) -> usize {
        self.acknowledged.done()
    }
}
