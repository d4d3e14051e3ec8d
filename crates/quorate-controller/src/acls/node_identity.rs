//! For which node a client without CLUSTER_ACTION may speak.
//!
//! A broker can lead any partition, and followers and tools send it their credentials. So the
//! permission of a worker must never lead to the role of a broker, and the two permissions are
//! separate:
//!
//! | The id is registered as | A request in its name needs WRITE on |
//! |---|---|
//! | a worker | `quorate:worker:ID` |
//! | a broker | `quorate:broker:ID` |
//! | neither | either topic, because a node fetches before it registers |
//!
//! A registration also needs the permission for the role that it requests. A worker with a listener
//! needs CLUSTER_ACTION, because brokers would send Kafka's clients to that listener. So does a
//! broker with a new listener.

use quorate_metadata::MetadataImage;
use quorate_metadata::authorizer::{
    BROKER_RESOURCE_PREFIX, ClientAuthorizer, WORKER_RESOURCE_PREFIX,
};
use quorate_protocol::extensions::{Extension, WorkerRegistration};
use quorate_protocol::messages::broker_registration::Listener;
use quorate_protocol::messages::{BrokerRegistrationRequest, Request};
use quorate_types::NodeId;

/// Why a client may not speak for a node. The text names the missing permission.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NodeDenial(String);

/// The broker or worker in whose name a command is sent; `None` for the commands of other clients.
pub fn sending_node(request: &Request) -> Option<NodeId> {
    Some(NodeId(match request {
        Request::BrokerRegistration(request) => request.broker_id,
        Request::BrokerHeartbeat(request) => request.broker_id,
        Request::AlterPartition(request) => request.broker_id,
        Request::AssignReplicasToDirs(request) => request.broker_id,
        Request::AllocateProducerIds(request) => request.broker_id,
        _ => return None,
    }))
}

/// Checks that the client may send a command in the name of `id`.
///
/// # Errors
/// If the client lacks a permission.
pub fn check_node_request(
    authorizer: &ClientAuthorizer<'_>,
    image: &MetadataImage,
    id: NodeId,
    request: &Request,
) -> Result<(), NodeDenial> {
    if let Request::BrokerRegistration(registration) = request {
        let is_worker = WorkerRegistration::find_in(&registration.unknown_tags).is_some();
        check_role(authorizer, id, is_worker)?;

        if is_worker && !registration.listeners.is_empty() {
            let reason = "a worker with a listener requires CLUSTER_ACTION on the cluster";
            return Err(NodeDenial(reason.to_owned()));
        }
        check_new_listeners(image, id, registration)?;
    }
    check_node_identity(authorizer, image, id)
}

/// Checks that the client may speak for `id`, in the role that `image` has for that id.
///
/// # Errors
/// If the client lacks a permission.
pub fn check_node_identity(
    authorizer: &ClientAuthorizer<'_>,
    image: &MetadataImage,
    id: NodeId,
) -> Result<(), NodeDenial> {
    if let Some(registered) = image.broker(id) {
        let is_worker = registered.is_worker();
        let role = if is_worker { "worker" } else { "broker" };
        return check_role(authorizer, id, is_worker)
            .map_err(|reason| NodeDenial(format!("{id} is registered as a {role}, so {reason}")));
    }

    if authorizer.allows_worker(id) || authorizer.allows_broker(id) {
        return Ok(());
    }
    Err(NodeDenial(format!(
        "it requires CLUSTER_ACTION on the cluster, or WRITE on the topic \
         {WORKER_RESOURCE_PREFIX}{id} or {BROKER_RESOURCE_PREFIX}{id}"
    )))
}

/// Tools and followers choose a listener by its name and log in there, so any listener can collect
/// passwords, whatever its protocol. A node may keep the listeners that it has registered, or an
/// upgrade would stop that node.
fn check_new_listeners(
    image: &MetadataImage,
    id: NodeId,
    registration: &BrokerRegistrationRequest,
) -> Result<(), NodeDenial> {
    if new_listeners(image, registration).next().is_none() {
        return Ok(());
    }
    Err(NodeDenial(format!(
        "node {id} has a new Kafka listener, which requires CLUSTER_ACTION on the cluster; a node \
         that serves only a protocol of its own needs no listener, see BrokerSpec::with_address"
    )))
}

/// The listeners that the node has not registered before.
///
/// The host counts, or a node could redirect the listener of the id's previous holder to itself.
/// The port does not count, because the system may choose it at each start.
pub fn new_listeners<'a>(
    image: &'a MetadataImage,
    registration: &'a BrokerRegistrationRequest,
) -> impl Iterator<Item = &'a Listener> {
    let known = image.broker(NodeId(registration.broker_id));
    registration.listeners.iter().filter(move |listener| {
        known.and_then(|broker| broker.endpoint(&listener.name)).is_none_or(|endpoint| {
            endpoint.host != listener.host
                || endpoint.security_protocol.0 != listener.security_protocol
        })
    })
}

fn check_role(
    authorizer: &ClientAuthorizer<'_>,
    id: NodeId,
    is_worker: bool,
) -> Result<(), NodeDenial> {
    let (is_allowed, prefix) = if is_worker {
        (authorizer.allows_worker(id), WORKER_RESOURCE_PREFIX)
    } else {
        (authorizer.allows_broker(id), BROKER_RESOURCE_PREFIX)
    };
    if is_allowed {
        return Ok(());
    }
    Err(NodeDenial(format!(
        "it requires CLUSTER_ACTION on the cluster, or WRITE on the topic {prefix}{id}"
    )))
}
