//! What routers, observers, workers and data nodes may do without CLUSTER_ACTION.
//!
//! | Permission | APIs | In whose name |
//! |---|---|---|
//! | router | Fetch and FetchSnapshot that accept a [redaction](super::redaction) | none |
//! | observer | Fetch, FetchSnapshot | none |
//! | worker or broker | Fetch and FetchSnapshot, for a worker only those that accept a redaction | none, or its own id unless a voter has that too |
//! | | BrokerRegistration, BrokerHeartbeat, AlterPartition, AssignReplicasToDirs, AllocateProducerIds | its own id, in its own role |
//!
//! All may also send DescribeCluster, whose handler checks that. They know the epochs of all nodes
//! from the log, so only the ACL shows who a request is from.
//!
//! These permissions do not stop a majority of the workers from causing elections. The leader hands
//! over if most workers stop their heartbeats and keep polling a standby. A worker counts only if
//! it has been unfenced under that leader, so merely registering ids has no effect. But a user who
//! activates more workers than all other users run can imitate a network fault. With the default
//! settings, that causes up to three elections before the workers are fenced. By activating the
//! workers again and again, the user can cause one election every 30 s.
//!
//! A node with these permissions cannot trigger an election, so it receives no metadata while its
//! epoch is higher than the leader's. The leader logs the denied requests. This happens only if the
//! node has learned its epoch from a controller that is permanently gone. The remedy is to restart
//! the node, and to move its `__cluster_metadata-0` away first if it keeps the log in a directory.

use quorate_controller::__private::{
    check_node_identity, check_node_request, cluster_authorization_error, sending_node,
};
use quorate_metadata::__private::quorate_version;
use quorate_metadata::AclOperation;
use quorate_metadata::authorizer::{
    BROKER_RESOURCE_PREFIX, ClientAuthorizer, OBSERVER_RESOURCE, WORKER_RESOURCE_PREFIX,
};
use quorate_protocol::extensions::AcceptsRedaction;
use quorate_protocol::messages::api_properties::{ApiPermission, api_properties};
use quorate_protocol::messages::{ApiKey, FetchRequest, Request};
use quorate_raft::Role;
use quorate_types::{ErrorCode, NodeId, Uuid};

use super::authorization::{Denial, Permissions};

/// The permission that is enough for an API in place of CLUSTER_ACTION.
#[derive(Debug, Clone, Copy)]
pub(super) enum NodePermission {
    Observer,
    WorkerOrBroker,
}

impl NodePermission {
    pub(super) fn for_api(api: ApiKey) -> Option<NodePermission> {
        match api_properties(api).permission {
            ApiPermission::Observer => Some(NodePermission::Observer),
            ApiPermission::Worker => Some(NodePermission::WorkerOrBroker),
            _ => None,
        }
    }

    /// Whether the client has it for any id. [`Permissions::authorize_sender`] checks the id.
    pub(super) fn is_granted(self, authorizer: &ClientAuthorizer<'_>) -> bool {
        match self {
            NodePermission::Observer => authorizer.allows_router(),
            NodePermission::WorkerOrBroker => {
                authorizer.allows_any_worker() || authorizer.allows_any_broker()
            }
        }
    }

    /// The ACL that grants it, for the reason of a denial.
    pub(super) fn acl_text(self) -> String {
        let node =
            format!("WRITE on the topic {WORKER_RESOURCE_PREFIX}ID or {BROKER_RESOURCE_PREFIX}ID");
        match self {
            NodePermission::Observer => format!("READ on the topic {OBSERVER_RESOURCE}, or {node}"),
            NodePermission::WorkerOrBroker => node,
        }
    }
}

impl Permissions<'_> {
    /// Checks that a node without CLUSTER_ACTION speaks only for itself. The client must be allowed
    /// to use the API.
    ///
    /// It removes the directory id from their fetches. The leader keeps the progress of a replica
    /// by its id and directory, so a worker could otherwise acknowledge records for a controller
    /// that is about to become a voter.
    pub(super) fn authorize_sender(&self, request: &mut Request) -> Result<(), Denial> {
        if NodePermission::for_api(request.key()).is_none() {
            return Ok(());
        }
        if self.authorizer.allows_cluster(AclOperation::CLUSTER_ACTION) {
            return Ok(());
        }

        // A worker of 0.3 cannot ask for a redaction.
        let may_be_old_worker = || {
            !quorate_version::is_finalized(self.view.image) && self.authorizer.allows_any_worker()
        };
        let is_fetch = matches!(request, Request::Fetch(_) | Request::FetchSnapshot(_));
        if is_fetch
            && !AcceptsRedaction::is_in(request)
            && !may_read_secrets(&self.authorizer)
            && !may_be_old_worker()
        {
            return Err(denial(format!(
                "a fetch of the whole log, with its secrets, requires READ on the topic \
                 {OBSERVER_RESOURCE}, or WRITE on the topic {BROKER_RESOURCE_PREFIX}ID; a worker \
                 needs quorate 0.4 or later to do without them"
            )));
        }

        match request {
            Request::Fetch(fetch) => {
                // Without a replica id the directory names no replica. A recovered quorum needs it
                // to spare a newer log.
                if fetching_replica(fetch).is_some() {
                    let partitions =
                        fetch.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
                    partitions.for_each(|partition| partition.replica_directory_id = Uuid::ZERO);
                }

                // The version decides which of the two fields counts.
                self.authorize_replica_id(fetch.replica_id)?;
                self.authorize_replica_id(fetch.replica_state.replica_id)?;
                self.authorize_fetch_epoch(fetch)
            }
            Request::FetchSnapshot(fetch) => {
                let partitions = fetch.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
                partitions.for_each(|partition| partition.replica_directory_id = Uuid::ZERO);
                self.authorize_replica_id(fetch.replica_id)
            }
            command => match sending_node(command) {
                Some(id) => check_node_request(&self.authorizer, self.view.image, id, command)
                    .map_err(denial),
                None => Err(denial("it requires CLUSTER_ACTION on the cluster")),
            },
        }
    }

    fn authorize_replica_id(&self, replica: i32) -> Result<(), Denial> {
        // A fetch without an id acknowledges nothing.
        if replica < 0 {
            return Ok(());
        }

        // A static voter is known by its id alone, so the fetch would acknowledge records in its
        // name.
        let id = NodeId(replica);
        if self.view.replica.quorum.raft().voters().contains_id(id) {
            return Err(denial(format!(
                "a fetch with the id of voter {id} requires CLUSTER_ACTION on the cluster"
            )));
        }
        check_node_identity(&self.authorizer, self.view.image, id).map_err(denial)
    }

    /// A leader steps down for an observer that stays in a larger epoch. A reader must not cause
    /// elections.
    fn authorize_fetch_epoch(&self, fetch: &FetchRequest) -> Result<(), Denial> {
        let raft = self.view.replica.quorum.raft();
        let partitions = fetch.topics.iter().flat_map(|topic| &topic.partitions);
        let epoch = partitions.map(|partition| partition.current_leader_epoch).max().unwrap_or(0);
        if raft.role() != Role::Leader || epoch <= raft.epoch().0 {
            return Ok(());
        }

        // The sender may know a real successor of this leader, so the error is one after which it
        // retries.
        let reason = format!(
            "a fetch in epoch {epoch} would depose the leader of epoch {}, which requires \
             CLUSTER_ACTION on the cluster",
            raft.epoch()
        );
        Err(Denial { error: ErrorCode::UnknownLeaderEpoch.into(), reason })
    }
}

/// Whether the client may fetch the log as it is stored.
pub(super) fn may_read_secrets(authorizer: &ClientAuthorizer<'_>) -> bool {
    authorizer.allows_cluster(AclOperation::CLUSTER_ACTION)
        || authorizer.allows_topic(AclOperation::READ, OBSERVER_RESOURCE)
        || authorizer.allows_any_broker()
}

/// Whether the client may fetch the log, at least without its secrets.
pub(super) fn may_follow_metadata(authorizer: &ClientAuthorizer<'_>) -> bool {
    authorizer.allows_cluster(AclOperation::CLUSTER_ACTION) || authorizer.allows_router()
}

/// The replica that a fetch names, if any. One of its two fields is −1, depending on the version.
pub(super) fn fetching_replica(fetch: &FetchRequest) -> Option<NodeId> {
    NodeId::from_wire(fetch.replica_id.max(fetch.replica_state.replica_id))
}

fn denial(reason: impl ToString) -> Denial {
    let reason = reason.to_string();
    Denial { error: cluster_authorization_error(AclOperation::CLUSTER_ACTION), reason }
}
