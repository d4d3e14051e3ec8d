//! After a [recovery](crate::recovery) from a backup, only brokers that have restarted since are
//! served.
//!
//! A broker epoch is the offset of its registration, so it shows whether the process has started
//! after the recovery. The old registrations stay as they are: a broker proves a clean shutdown
//! with its last epoch, and the next leaders are chosen by that.

use quorate_metadata::MetadataImage;
use quorate_node::quorum::Quorum;
use quorate_protocol::messages::Request;
use quorate_types::{NodeId, Offset};

use super::node_permissions::fetching_replica;

/// The sender of a request, if it is a broker that has registered before a recovery from a backup.
/// It has other metadata than this controller, so it must neither stay unfenced nor change an ISR.
pub(super) fn broker_from_before_backup(quorum: &Quorum, request: &Request) -> Option<NodeId> {
    let (id, broker_epoch) = match request {
        Request::BrokerHeartbeat(request) => (request.broker_id, request.broker_epoch),
        Request::AlterPartition(request) => (request.broker_id, request.broker_epoch),
        Request::AllocateProducerIds(request) => (request.broker_id, request.broker_epoch),
        Request::AssignReplicasToDirs(request) => (request.broker_id, request.broker_epoch),
        _ => return None,
    };

    let mut points = quorum.recoveries().iter();
    let is_old = points.any(|point| point.is_from_backup && broker_epoch < point.start.offset.0);
    is_old.then_some(NodeId(id))
}

/// Tells a recovered quorum when the broker that sends a fetch has registered.
pub(super) fn report_fetcher_registration(
    quorum: &mut Quorum,
    image: &MetadataImage,
    request: &Request,
) {
    let Request::Fetch(fetch) = request else {
        return;
    };
    if quorum.recoveries().is_empty() {
        return;
    }

    if let Some(broker) = fetching_replica(fetch).and_then(|id| image.broker(id)) {
        quorum.set_registration_offset(broker.id, Offset(broker.epoch.0));
    }
}
