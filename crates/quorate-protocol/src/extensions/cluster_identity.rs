//! How a client makes sure that a server belongs to its cluster.

use super::Extension;
use crate::codec::{Message, UnknownTags};

/// A cluster id in the request and the response of ApiVersions. Most other requests name no
/// cluster. Without this check, a server that has taken over an address from another cluster would
/// handle that cluster's requests.
///
/// A server that does not belong to the cluster in the request responds with
/// INCONSISTENT_CLUSTER_ID.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct ClusterIdentity {
    /// In the request, the cluster that the client expects, or null if the client does not know its
    /// cluster. In the response, the server's cluster, or null if the server has no cluster yet or
    /// the client has not logged in.
    pub cluster_id: Option<String>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl ClusterIdentity {
    /// The field with this id.
    pub fn new(cluster_id: Option<&str>) -> ClusterIdentity {
        ClusterIdentity { cluster_id: cluster_id.map(str::to_owned), ..Default::default() }
    }
}

impl Extension for ClusterIdentity {
    const TAG: u32 = 10_013;
    const MAX_BYTES: usize = 4096;
}
