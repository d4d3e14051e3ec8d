//! The thread that owns the user's [`MetadataPublisher`]. It always reads the newest image, so a
//! slow publisher neither delays heartbeats nor fills a queue.

use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use quorate_metadata::{Delta, MetadataImage, MetadataPublisher};
use quorate_types::catch_panic;
use tokio::runtime::Handle;

use super::handle::SharedBroker;
use super::hosted_node::BrokerMessage;

/// A call that takes longer is logged.
const SLOW_CALL: Duration = Duration::from_secs(5);

/// Starts the thread in the context of the current tokio runtime. It ends with the broker.
pub(super) fn start(
    broker: Arc<SharedBroker>,
    mut publisher: Box<dyn MetadataPublisher + Send>,
) -> io::Result<()> {
    let tokio = Handle::current();
    thread::Builder::new().name(format!("broker-{}-publisher", broker.node)).spawn(move || {
        let _entered = tokio.enter();

        // The program must not keep serving from state that no longer follows the metadata.
        if let Err(panic) = catch_panic(|| publish_updates(&broker, &mut *publisher, &tokio)) {
            let reason = format!("the metadata publisher {panic}");
            tracing::error!("broker {} stops: {reason}", broker.node);
            broker.messages.send(BrokerMessage::Abort(reason));
        }
    })?;
    Ok(())
}

fn publish_updates(broker: &SharedBroker, publisher: &mut dyn MetadataPublisher, tokio: &Handle) {
    let mut changes = broker.published.watch();
    let mut previous = MetadataImage::default();
    while let Some(metadata) = tokio.block_on(changes.next())
        && !broker.is_stopped()
    {
        let delta = Delta::new(previous, metadata.image.clone());
        let started_at = broker.clock.mono();
        publisher.on_metadata_update(&delta, &metadata.image, metadata.end);
        previous = metadata.image;

        let took = broker.clock.mono().since(started_at);
        if took > SLOW_CALL {
            tracing::warn!("broker {}: the metadata publisher took {took:.1?}", broker.node);
        }
    }
}
