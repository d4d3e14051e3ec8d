//! Turns the images of an observer into its updates.
//!
//! The first update waits until a leader is confirmed, and until the observer has what that leader has committed. The
//! first leader that an observer reaches may be cut off, and lack changes that its successor has acknowledged.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::Client;
use quorate_kafka_node::events::PublishedMetadata;
use quorate_metadata::{Delta, MetadataImage};
use quorate_types::Offset;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::MetadataUpdate;

/// The pause after a leader could not be confirmed.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The sending side of an observer's updates. The node owns it, so the channel closes when the node ends.
pub(super) struct UpdateSender {
    sender: mpsc::Sender<MetadataUpdate>,
    /// The image of the last update.
    sent: MetadataImage,
    /// The newest image, until it is sent.
    pending: Option<PublishedMetadata>,
    /// The end that the first update must have reached.
    confirmed_end: Option<Offset>,
    _stop_confirmation: DropGuard,
}

impl UpdateSender {
    /// Begins to confirm a leader on that runtime.
    pub(super) fn start(
        sender: mpsc::Sender<MetadataUpdate>,
        client: Client,
        cluster_id: String,
        tokio: &Handle,
    ) -> Arc<Mutex<UpdateSender>> {
        let stop = CancellationToken::new();
        let updates = Arc::new(Mutex::new(UpdateSender {
            sender,
            sent: MetadataImage::default(),
            pending: None,
            confirmed_end: None,
            _stop_confirmation: stop.clone().drop_guard(),
        }));

        let weak = Arc::downgrade(&updates);
        tokio.spawn(async move {
            let end = stop.run_until_cancelled(confirm_leader(&client, &cluster_id)).await;
            if let (Some(end), Some(updates)) = (end, weak.upgrade()) {
                updates.lock().on_confirmed(end);
            }
        });
        updates
    }

    /// Waits if too many updates are pending.
    pub(super) fn on_published(&mut self, metadata: PublishedMetadata) {
        self.pending = Some(metadata);
        if let Some(update) = self.next_update() {
            // Nobody receives updates while the observer is being stopped.
            let _ = self.sender.blocking_send(update);
        }
    }

    fn on_confirmed(&mut self, end: Offset) {
        self.confirmed_end = Some(end);
        if let Some(update) = self.next_update() {
            // It is the first one, so the channel has room.
            let _ = self.sender.try_send(update);
        }
    }

    fn next_update(&mut self) -> Option<MetadataUpdate> {
        let confirmed_end = self.confirmed_end?;
        let PublishedMetadata { image, end } =
            self.pending.take_if(|it| it.end >= confirmed_end)?;

        // Without a change of anything but the offset there is no update.
        let delta = Delta::new(self.sent.clone(), image);
        if delta.is_empty() {
            return None;
        }
        self.sent = delta.after().clone();
        Some(MetadataUpdate { delta, end })
    }
}

/// Retries without a time limit. Returns the end of what the leader has committed.
async fn confirm_leader(client: &Client, cluster_id: &str) -> Offset {
    loop {
        match client.committed_metadata_end(cluster_id, Duration::ZERO).await {
            Ok(end) => return end.offset,
            Err(error) => tracing::warn!("observer: the first update waits: {error}"),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
