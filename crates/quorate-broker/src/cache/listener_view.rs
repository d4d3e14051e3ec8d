//! The state of a partition for clients of one listener: its leader and its offline replicas.

use quorate_metadata::{BrokerRegistration, MetadataImage, Partition, RegisteredListener};
use quorate_types::{ErrorCode, NodeId};

/// An image and the listener of a client.
pub(super) struct ListenerView<'a> {
    image: &'a MetadataImage,
    /// The brokers with the listener, by id. A response can look up millions of replicas, which is
    /// much faster here than among all the brokers and workers of the image.
    brokers: Vec<(NodeId, &'a BrokerRegistration, &'a RegisteredListener)>,
}

impl<'a> ListenerView<'a> {
    pub(super) fn new(image: &'a MetadataImage, listener: &str) -> ListenerView<'a> {
        let brokers = image
            .brokers()
            .filter_map(|broker| Some((broker.id, broker, broker.endpoint(listener)?)));
        ListenerView { image, brokers: brokers.collect() }
    }

    /// The brokers that clients can connect to: they are unfenced and have the listener. Brokers in
    /// a controlled shutdown are included.
    pub(super) fn alive_brokers(
        &self,
    ) -> impl Iterator<Item = (&'a BrokerRegistration, &'a RegisteredListener)> {
        self.brokers().filter(|(broker, _)| !broker.fenced)
    }

    /// The brokers with the listener, fenced or not.
    pub(super) fn brokers(
        &self,
    ) -> impl Iterator<Item = (&'a BrokerRegistration, &'a RegisteredListener)> {
        self.brokers.iter().map(|(_, broker, listener)| (*broker, *listener))
    }

    /// The leader, which may be fenced, or the reason why the response cannot name a leader.
    pub(super) fn leader(&self, partition: &Partition) -> Result<NodeId, LeaderError> {
        match partition.leader {
            Some(leader) if self.broker(leader).is_some() => Ok(leader),
            Some(leader) if self.image.broker(leader).is_some() => {
                Err(LeaderError::WithoutListener)
            }
            _ => Err(LeaderError::Unknown),
        }
    }

    /// The offline replicas: the broker is unregistered or fenced, does not have the listener, or
    /// the replica's directory has failed.
    pub(super) fn offline_replicas(&self, partition: &Partition) -> Vec<i32> {
        partition
            .replicas
            .iter()
            .filter(|replica| !self.is_replica_online(partition, **replica))
            .map(|replica| replica.0)
            .collect()
    }

    /// The members of `brokers` that are unfenced and have the listener.
    pub(super) fn alive_broker_ids(&self, brokers: &[NodeId]) -> Vec<i32> {
        brokers
            .iter()
            .filter(|broker| self.broker(**broker).is_some_and(|broker| !broker.fenced))
            .map(|broker| broker.0)
            .collect()
    }

    fn is_replica_online(&self, partition: &Partition, replica: NodeId) -> bool {
        self.broker(replica).is_some_and(|broker| {
            !broker.fenced
                && partition
                    .directory(replica)
                    .is_none_or(|directory| broker.has_online_dir(directory))
        })
    }

    fn broker(&self, id: NodeId) -> Option<&'a BrokerRegistration> {
        let position = self.brokers.binary_search_by_key(&id, |(id, ..)| *id).ok()?;
        Some(self.brokers[position].1)
    }
}

/// Why a response contains no leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LeaderError {
    /// There is no leader, or it is not registered.
    Unknown,
    /// The leader does not have the client's listener.
    WithoutListener,
}

impl LeaderError {
    /// The error code in a Metadata response. Clients below version 6 do not know
    /// `LISTENER_NOT_FOUND`.
    pub(super) fn error_code(&self, version: i16) -> ErrorCode {
        match self {
            LeaderError::WithoutListener if version >= 6 => ErrorCode::ListenerNotFound,
            _ => ErrorCode::LeaderNotAvailable,
        }
    }
}

/// The ids as numbers.
pub(super) fn node_ids_to_wire(brokers: &[NodeId]) -> Vec<i32> {
    brokers.iter().map(|broker| broker.0).collect()
}
