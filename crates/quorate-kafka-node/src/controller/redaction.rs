//! Blanks the secrets in the metadata that a router or a worker fetches.
//!
//! Every client of a store follows the metadata to find the leaders, but must learn neither SCRAM
//! keys nor the passwords in configurations. A blanked record keeps its length, so offsets and the
//! positions in a snapshot stay valid.
//!
//! A backup or a recovery from such a copy would silently lack the credentials. So their
//! permissions allow only fetches that [accept a redaction][AcceptsRedaction], and no node that
//! stores the log sends those.
//!
//! [AcceptsRedaction]: quorate_protocol::extensions::AcceptsRedaction

use bytes::Bytes;
use quorate_controller::__private::is_sensitive_config;
use quorate_metadata::ConfigKind;
use quorate_protocol::batch::split_batches;
use quorate_protocol::messages::Response;
use quorate_protocol::records::{MetadataRecord, VersionedRecord};
use quorate_types::ErrorCode;

/// The second byte of a `ConfigRecord` and of a `UserScramCredentialRecord`. Other records need no
/// decoding.
const TYPES_WITH_SECRETS: [u8; 2] = [4, 11];

/// Blanks the secrets in the response to a Fetch or a FetchSnapshot. Records that cannot be read
/// are replaced by an error.
pub(super) fn redact(response: &mut Response) {
    let redact_or_fail = |records: &mut Bytes, error: &mut ErrorCode| {
        *records = redact_batches(records).unwrap_or_else(|| {
            *error = ErrorCode::UnknownServerError;
            Bytes::new()
        });
    };

    match response {
        Response::Fetch(fetch) => {
            for partition in fetch.responses.iter_mut().flat_map(|topic| &mut topic.partitions) {
                if let Some(records) = &mut partition.records {
                    redact_or_fail(records, &mut partition.error_code);
                }
            }
        }
        Response::FetchSnapshot(fetch) => {
            for partition in fetch.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
                redact_or_fail(&mut partition.unaligned_records, &mut partition.error_code);
            }
        }
        _ => {}
    }
}

/// An incomplete batch at the end is dropped.
fn redact_batches(batches: &Bytes) -> Option<Bytes> {
    let mut redacted = Vec::with_capacity(batches.len());
    for batch in split_batches(batches.clone()) {
        let batch = batch.ok()?;
        if batch.is_control() {
            redacted.extend_from_slice(batch.bytes());
            continue;
        }

        // An empty value has the wrong length, and so fails the batch.
        let replace = |value: &[u8]| redact_record(value).unwrap_or(Some(Bytes::new()));
        redacted.extend_from_slice(&batch.with_replaced_values(replace)?);
    }
    Some(redacted.into())
}

/// Returns `Ok(None)` for a record without secrets.
fn redact_record(frame: &[u8]) -> Result<Option<Bytes>, Box<dyn std::error::Error>> {
    if !frame.get(1).is_some_and(|kind| TYPES_WITH_SECRETS.contains(kind)) {
        return Ok(None);
    }

    let mut record = VersionedRecord::decode_frame(frame)?;
    match &mut record.data {
        MetadataRecord::UserScramCredential(user) => {
            for secret in [&mut user.salt, &mut user.stored_key, &mut user.server_key] {
                *secret = vec![0; secret.len()].into();
            }
        }
        MetadataRecord::Config(config)
            if config.resource_type == ConfigKind::BROKER.0
                && is_sensitive_config(&config.name) =>
        {
            config.value = config.value.as_ref().map(|secret| "*".repeat(secret.len()));
        }
        _ => return Ok(None),
    }
    Ok(Some(record.encode_frame()?))
}
