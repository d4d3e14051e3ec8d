//! Turns the images of an observer into its updates.
//!
//! The first update waits until a leader is confirmed, and until the observer has what that leader
//! has committed. The first leader that an observer reaches may be cut off, and lack changes that
//! its successor has acknowledged.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::Client;
use quorate_kafka_node::events::PublishedMetadata;
use quorate_metadata::{Delta, MetadataImage};
use quorate_types::Offset;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::metadata_watch::MetadataSender;
use super::{LatestMetadata, MetadataUpdate};
use crate::box_future::BoxFuture;

/// The pause after a leader could not be confirmed.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The sending side of an observer's updates. The node owns it, so the channel closes when the node
/// ends.
pub(super) struct UpdateSender {
    sender: mpsc::Sender<MetadataUpdate>,
    /// It also gets the images in which only the offset has changed.
    publisher: MetadataSender,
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
    ) -> (Arc<Mutex<UpdateSender>>, Arc<CommittedMetadata>) {
        let (publisher, latest) = LatestMetadata::channel();
        let committed = Arc::new(CommittedMetadata {
            client,
            cluster_id,
            latest,
            started_confirmations: AtomicU64::new(0),
            last_confirmation: tokio::sync::Mutex::new((0, Offset::ZERO)),
        });

        let stop = CancellationToken::new();
        let updates = Arc::new(Mutex::new(UpdateSender {
            sender,
            publisher,
            sent: MetadataImage::default(),
            pending: None,
            confirmed_end: None,
            _stop_confirmation: stop.clone().drop_guard(),
        }));

        let weak = Arc::downgrade(&updates);
        let confirmer = committed.clone();
        tokio.spawn(async move {
            let end = stop.run_until_cancelled(confirmer.confirm_end()).await;
            if let (Some(end), Some(updates)) = (end, weak.upgrade()) {
                updates.lock().on_confirmed(end);
            }
        });
        (updates, committed)
    }

    /// Waits if too many updates are pending.
    pub(super) fn on_published(&mut self, metadata: PublishedMetadata) {
        self.publisher.send_replace(Some(metadata.clone()));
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
            self.pending.take_if(|pending| pending.end >= confirmed_end)?;

        // Without a change of anything but the offset there is no update.
        let delta = Delta::new(self.sent.clone(), image);
        if delta.is_empty() {
            return None;
        }
        self.sent = delta.after().clone();
        Some(MetadataUpdate { delta, end })
    }
}

/// Reads of an observer's metadata that miss no acknowledged change.
pub(crate) struct CommittedMetadata {
    client: Client,
    cluster_id: String,
    latest: LatestMetadata,
    started_confirmations: AtomicU64,
    /// The number of the last complete confirmation, from 1, and its result. It is locked while one
    /// runs.
    last_confirmation: tokio::sync::Mutex<(u64, Offset)>,
}

impl CommittedMetadata {
    /// An image with every change that was acknowledged before the call; `None` if the observer has
    /// stopped. It waits for the controllers without a time limit, and is cancel safe.
    pub(crate) fn read(&self) -> BoxFuture<'_, Option<MetadataImage>> {
        Box::pin(async move {
            let end = self.confirm_end().await;

            let mut changes = self.latest.watch();
            loop {
                let metadata = changes.next().await?;
                if metadata.end >= end {
                    return Some(metadata.image);
                }
            }
        })
    }

    /// The end of what a confirmed leader has committed.
    ///
    /// A confirmation connects to every controller, so all callers that wait share the next one.
    /// They cannot share the one that runs, which may have begun before a change that they know of.
    async fn confirm_end(&self) -> Offset {
        let started_before = self.started_confirmations.load(Ordering::SeqCst);
        let mut last = self.last_confirmation.lock().await;

        while last.0 <= started_before {
            let number = self.started_confirmations.fetch_add(1, Ordering::SeqCst) + 1;
            match self.client.committed_metadata_end(&self.cluster_id, Duration::ZERO).await {
                Ok(end) => *last = (number, end.offset),
                Err(error) => {
                    tracing::warn!("observer: waits for the newest metadata: {error}");
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
        last.1
    }
}

impl fmt::Debug for CommittedMetadata {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CommittedMetadata").finish_non_exhaustive()
    }
}
