//! Conversions between Raft's types and Kafka's messages that several RPCs share.

use bytes::{Bytes, BytesMut};
use quorate_protocol::batch::BatchView;
use quorate_protocol::codec::UnknownTags;
use quorate_protocol::control::VoterEndpoint;
use quorate_protocol::extensions::{Extension, FetchWindow};
use quorate_types::{DirectoryId, Endpoint, ErrorCode, NodeId, ReplicaKey, Uuid};

use crate::batch_cache::EncodedBatch;

/// The window in the tags of a Fetch or of its response. Kafka's nodes send none.
pub(super) fn window_from_wire(tags: &UnknownTags) -> Option<u8> {
    FetchWindow::find_in(tags)?.size.try_into().ok()
}

pub(super) fn add_window_tag(tags: &mut UnknownTags, size: u8) {
    FetchWindow { size: size.into(), ..Default::default() }.add_to(tags);
}

/// The directory id in Kafka's messages: zero if there is none.
pub(super) fn directory_to_wire(key: ReplicaKey) -> Uuid {
    key.directory.map_or(Uuid::ZERO, |directory| directory.0)
}

/// A replica key; `None` if the id is negative.
pub(super) fn replica_key_from_wire(id: i32, directory: Uuid) -> Option<ReplicaKey> {
    if id < 0 {
        return None;
    }
    Some(unchecked_replica_key(id, directory))
}

/// A replica key. Its id may be out of range, which Raft checks.
pub(super) fn unchecked_replica_key(id: i32, directory: Uuid) -> ReplicaKey {
    ReplicaKey::new(NodeId(id), directory.non_zero().map(DirectoryId))
}

/// The item of a list that has exactly one.
pub(super) fn single_item<T>(items: Vec<T>) -> Option<T> {
    let [item] = items.try_into().ok()?;
    Some(item)
}

/// A port from a message that has it as an int32; `None` if it is out of range.
pub(super) fn port_from_wire(port: i32) -> Option<u16> {
    u16::try_from(port).ok().filter(|port| *port > 0)
}

/// A batch that was read from the disk, if it is valid.
pub(super) fn to_encoded_batch(bytes: Bytes) -> Option<EncodedBatch> {
    let view = BatchView::new(bytes).ok()?;
    Some(EncodedBatch {
        base: view.base_offset(),
        end: view.end_offset(),
        epoch: view.epoch(),
        bytes: view.into_bytes(),
    })
}

/// Concatenates the bytes of batches.
pub(super) fn concat_batches(batches: &[EncodedBatch]) -> Bytes {
    match batches {
        [] => Bytes::new(),
        [one] => one.bytes.clone(),
        many => {
            let size = many.iter().map(|batch| batch.bytes.len()).sum();
            let mut joined = BytesMut::with_capacity(size);
            for batch in many {
                joined.extend_from_slice(&batch.bytes);
            }
            joined.freeze()
        }
    }
}

/// Kafka's default message for an error.
pub(super) fn default_error_message(error: ErrorCode) -> Option<String> {
    if error.is_none() { None } else { Some(error.message().to_owned()) }
}

/// The endpoints in a message.
pub(super) fn endpoints_from_wire(endpoints: Vec<VoterEndpoint>) -> Vec<Endpoint> {
    endpoints.into_iter().map(Endpoint::from).collect()
}

/// Endpoints for a message.
pub(super) fn endpoints_to_wire(endpoints: &[Endpoint]) -> Vec<VoterEndpoint> {
    endpoints.iter().map(VoterEndpoint::from).collect()
}

/// The endpoint of that listener, or the first one.
pub(super) fn pick_endpoint<'a>(endpoints: &'a [Endpoint], listener: &str) -> Option<&'a Endpoint> {
    endpoints.iter().find(|endpoint| endpoint.name == listener).or_else(|| endpoints.first())
}
