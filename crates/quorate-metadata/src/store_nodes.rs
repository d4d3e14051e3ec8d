//! What the metadata says about the nodes of a store, and which of them depend on each other.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_types::{NodeId, VersionRange};

use crate::{BrokerRegistration, MetadataImage};

/// A node with plain logs lists this feature in its registration. It is never finalized.
pub const LOGS_FEATURE: &str = "quorate.store.logs.version";

/// The same for a node with states.
pub const STATES_FEATURE: &str = "quorate.store.states.version";

/// The levels of both features.
pub const LEVELS: VersionRange = VersionRange { min: 0, max: 1 };

/// A node that lists one of the features sends its heartbeats at least this often.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// The feature that a store's node lists. Nodes of 0.3 list none.
pub fn kind_of(broker: &BrokerRegistration) -> Option<&'static str> {
    [LOGS_FEATURE, STATES_FEATURE].into_iter().find(|name| broker.features.contains_key(*name))
}

/// The registrations of the nodes that share a partition with this one, and have a [kind](kind_of).
pub fn peers_of(image: &MetadataImage, node: NodeId) -> Vec<&BrokerRegistration> {
    let mut ids = BTreeSet::new();
    for (_, partition) in image.topics().replicas_on(node) {
        ids.extend(partition.replicas.iter().copied().filter(|other| *other != node));
    }
    ids.into_iter().filter_map(|id| image.broker(id)).filter(|it| kind_of(it).is_some()).collect()
}
