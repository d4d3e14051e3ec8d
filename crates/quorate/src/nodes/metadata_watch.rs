//! The newest metadata of a node, for other threads and tasks.

use quorate_kafka_node::events::PublishedMetadata;
use tokio::sync::watch;

/// The event loop owns it, so the channel closes when the node ends.
pub(super) type MetadataSender = watch::Sender<Option<PublishedMetadata>>;

/// The newest metadata that a node has published; clones share it.
#[derive(Clone)]
pub(super) struct LatestMetadata(watch::Receiver<Option<PublishedMetadata>>);

impl LatestMetadata {
    pub(super) fn channel() -> (MetadataSender, LatestMetadata) {
        let (publisher, receiver) = watch::channel(None);
        (publisher, LatestMetadata(receiver))
    }

    /// `None` if the node has not published any yet.
    pub(super) fn get(&self) -> Option<PublishedMetadata> {
        self.0.borrow().clone()
    }

    pub(super) fn watch(&self) -> MetadataWatch {
        // This receiver never marks a value as seen, so its clone returns the current one first.
        MetadataWatch(self.0.clone())
    }
}

/// Follows the metadata of a running controller or broker. The watch does not keep the node
/// running.
///
/// ```no_run
/// # async fn run(broker: quorate::BrokerHandle) {
/// let mut changes = broker.watch();
/// while let Some(metadata) = changes.next().await {
///     println!("{} topics", metadata.image.topics().len());
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct MetadataWatch(watch::Receiver<Option<PublishedMetadata>>);

impl MetadataWatch {
    /// Waits for metadata that this watch has not returned yet. The first call returns the current
    /// metadata. A slow caller skips versions, and two versions may differ only in their offset.
    /// Returns `None` when the node has stopped. This method is cancel safe.
    pub async fn next(&mut self) -> Option<PublishedMetadata> {
        self.0.changed().await.ok()?;
        self.0.borrow_and_update().clone()
    }
}
