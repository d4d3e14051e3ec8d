//! Keeps a broker that has a static voter's id by mistake from acknowledging records in that
//! voter's name.
//!
//! The broker fetches without a replica id, which acknowledges nothing at any leader, and sends its
//! id in a tagged field. Our controllers put the id back unless a voter has it, because
//! DescribeQuorum and the checks of `recovered_log.rs` need it.

use quorate_protocol::codec::UnknownTags;
use quorate_protocol::extensions::{Extension, ObserverIdentity};
use quorate_protocol::messages::Request;
use quorate_types::{NodeId, VoterSet};

pub(super) fn move_replica_id_to_tag(request: &mut Request) {
    if let Some((replica_id, tags)) = replica_id_and_tags(request)
        && *replica_id >= 0
    {
        let node_id = std::mem::replace(replica_id, -1);
        ObserverIdentity { node_id, ..Default::default() }.add_to(tags);
    }
}

/// Makes the [`ObserverIdentity`] of a fetch its replica id, unless one of the `voters` has that
/// id.
pub fn restore_observer_id(request: &mut Request, voters: &VoterSet) {
    if let Some((replica_id, tags)) = replica_id_and_tags(request)
        && let Some(observer) = ObserverIdentity::find_in(tags)
        && !voters.contains_id(NodeId(observer.node_id))
    {
        *replica_id = observer.node_id;
    }
}

fn replica_id_and_tags(request: &mut Request) -> Option<(&mut i32, &mut UnknownTags)> {
    match request {
        Request::Fetch(fetch) => {
            Some((&mut fetch.replica_state.replica_id, &mut fetch.unknown_tags))
        }
        Request::FetchSnapshot(fetch) => Some((&mut fetch.replica_id, &mut fetch.unknown_tags)),
        _ => None,
    }
}
