//! Compares requests between controllers: quorate sends every request that stock controllers send,
//! and returns the same responses. Numbers that differ between clusters are normalized
//! ([`normalize_request`], [`normalize_response`]).

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_protocol::codec::UnknownTags;
use quorate_protocol::extensions::{Extension, FetchWindow};
use quorate_protocol::messages::{ApiKey, ApiRequest, Request, Response};
use quorate_types::Uuid;

use super::kafka_4_4;
use super::recording::{Entry, decode};

/// Normalizes a request:
/// - correlation ids, incarnation ids, maximum sizes and the client software are removed;
/// - epochs and offsets are reduced to their signs;
/// - registrations have the features of Kafka 4.4.
pub fn normalize_request(frame: &Bytes) -> Bytes {
    let (mut header, mut request) = decode(frame);
    header.correlation_id = 0;

    match &mut request {
        Request::ApiVersions(request) => {
            request.client_software_name.clear();
            request.client_software_version.clear();
        }
        Request::ControllerRegistration(request) => {
            request.incarnation_id = Uuid::ZERO;
            kafka_4_4::update_registration(request);
        }
        Request::Vote(request) => {
            for partition in request.topics.iter_mut().flat_map(|t| &mut t.partitions) {
                reduce_epoch_to_sign(&mut partition.replica_epoch);
                reduce_epoch_to_sign(&mut partition.last_offset_epoch);
                reduce_offset_to_sign(&mut partition.last_offset);
            }
        }
        Request::BeginQuorumEpoch(request) => {
            for partition in request.topics.iter_mut().flat_map(|t| &mut t.partitions) {
                reduce_epoch_to_sign(&mut partition.leader_epoch);
            }
        }
        Request::EndQuorumEpoch(request) => {
            for partition in request.topics.iter_mut().flat_map(|t| &mut t.partitions) {
                reduce_epoch_to_sign(&mut partition.leader_epoch);
            }
        }
        Request::UpdateRaftVoter(request) => {
            reduce_epoch_to_sign(&mut request.current_leader_epoch)
        }
        Request::Fetch(request) => {
            remove_fetch_window(&mut request.unknown_tags);
            request.max_bytes = 0;
            for partition in request.topics.iter_mut().flat_map(|t| &mut t.partitions) {
                reduce_epoch_to_sign(&mut partition.current_leader_epoch);
                reduce_epoch_to_sign(&mut partition.last_fetched_epoch);
                reduce_offset_to_sign(&mut partition.fetch_offset);
                if partition.high_watermark != i64::MAX {
                    reduce_offset_to_sign(&mut partition.high_watermark);
                }
            }
        }
        Request::FetchSnapshot(request) => {
            request.max_bytes = 0;
            for partition in request.topics.iter_mut().flat_map(|t| &mut t.partitions) {
                reduce_epoch_to_sign(&mut partition.current_leader_epoch);
                reduce_epoch_to_sign(&mut partition.snapshot_id.epoch);
                reduce_offset_to_sign(&mut partition.snapshot_id.end_offset);
            }
        }
        _ => {}
    }

    request.to_frame(&header).unwrap()
}

/// Normalizes a response in the same way, without records and snapshots.
pub fn normalize_response(request: &Bytes, response: &Bytes) -> Bytes {
    let (header, _) = decode(request);
    let api = ApiKey::from_code(header.api_key);
    let version = header.api_version;
    let mut response = Response::from_frame(api, version, header.correlation_id, response).unwrap();

    match &mut response {
        Response::Vote(response) => {
            for partition in response.topics.iter_mut().flat_map(|t| &mut t.partitions) {
                reduce_epoch_to_sign(&mut partition.leader_epoch);
            }
        }
        Response::BeginQuorumEpoch(response) => {
            for partition in response.topics.iter_mut().flat_map(|t| &mut t.partitions) {
                reduce_epoch_to_sign(&mut partition.leader_epoch);
            }
        }
        Response::EndQuorumEpoch(response) => {
            for partition in response.topics.iter_mut().flat_map(|t| &mut t.partitions) {
                reduce_epoch_to_sign(&mut partition.leader_epoch);
            }
        }
        Response::UpdateRaftVoter(response) => {
            reduce_epoch_to_sign(&mut response.current_leader.leader_epoch)
        }
        Response::Fetch(response) => {
            remove_fetch_window(&mut response.unknown_tags);
            for partition in response.responses.iter_mut().flat_map(|t| &mut t.partitions) {
                reduce_epoch_to_sign(&mut partition.current_leader.leader_epoch);
                reduce_epoch_to_sign(&mut partition.snapshot_id.epoch);
                reduce_offset_to_sign(&mut partition.snapshot_id.end_offset);
                reduce_offset_to_sign(&mut partition.high_watermark);
                partition.log_start_offset = 0;
                partition.records = Some(Bytes::new());
            }
        }
        Response::FetchSnapshot(response) => {
            for partition in response.topics.iter_mut().flat_map(|t| &mut t.partitions) {
                reduce_epoch_to_sign(&mut partition.current_leader.leader_epoch);
                reduce_epoch_to_sign(&mut partition.snapshot_id.epoch);
                reduce_offset_to_sign(&mut partition.snapshot_id.end_offset);
                reduce_offset_to_sign(&mut partition.size);
                reduce_offset_to_sign(&mut partition.position);
                partition.unaligned_records.clear();
            }
        }
        Response::ApiVersions(response) => {
            reduce_offset_to_sign(&mut response.finalized_features_epoch);
            // Only peers and tools of quorate are offered this API.
            response.api_keys.retain(|api| api.api_key < ApiKey::TransferLeader.code());
            kafka_4_4::update_api_versions(response);
        }
        _ => {}
    }

    response.to_frame(version, 0).unwrap()
}

fn reduce_epoch_to_sign(number: &mut i32) {
    *number = number.signum();
}

/// Our voters negotiate their window with this tag, which Kafka's nodes ignore.
fn remove_fetch_window(tags: &mut UnknownTags) {
    *tags = tags.as_slice().iter().filter(|field| field.tag != FetchWindow::TAG).cloned().collect();
}

fn reduce_offset_to_sign(number: &mut i64) {
    *number = number.signum();
}

/// The numbers of recorded exchanges between controllers whose request quorate has not sent, and of
/// those with another response.
pub fn unmatched_exchanges(
    entries: &[Entry],
    controllers: &[i32],
    sent: &BTreeSet<Bytes>,
    exchanges: &BTreeSet<(Bytes, Bytes)>,
) -> (Vec<usize>, Vec<usize>) {
    let clients: Vec<String> =
        controllers.iter().flat_map(|id| [id.to_string(), format!("raft-client-{id}")]).collect();
    let mut not_sent = Vec::new();
    let mut others = Vec::new();
    for entry in entries {
        let Entry::Exchange(exchange) = entry else {
            continue;
        };
        let client = exchange.header().client_id.unwrap_or_default();
        if !clients.contains(&client) {
            continue;
        }
        let request = normalize_request(&exchange.request);
        if !sent.contains(&request) {
            not_sent.push(exchange.number);
        } else if let Some(response) = &exchange.response {
            let response = normalize_response(&exchange.request, response);
            if !exchanges.contains(&(request, response)) {
                others.push(exchange.number);
            }
        }
    }
    (not_sent, others)
}
