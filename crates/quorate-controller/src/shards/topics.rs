//! Checks the requests that create single-owner topics or add shards to them, and recognizes the
//! records that concern all their owners.

use std::collections::BTreeMap;

use quorate_config::java;
use quorate_metadata::__private::deleted_topic_record;
use quorate_metadata::shards::SINGLE_OWNER_CONFIG;
use quorate_metadata::{Features, MetadataImage};
use quorate_protocol::messages::create_topics::CreatableTopic;
use quorate_protocol::records::MetadataRecord;
use quorate_types::{ErrorCode, TopicId};

use crate::error::ApiError;

/// Removes [`SINGLE_OWNER_CONFIG`], and returns its value.
pub(crate) fn take_single_owner_config(
    configs: &mut BTreeMap<String, String>,
) -> Result<bool, ApiError> {
    let Some(value) = configs.remove(SINGLE_OWNER_CONFIG) else {
        return Ok(false);
    };
    java::parse_boolean(&value).ok_or_else(|| {
        let message = format!("{SINGLE_OWNER_CONFIG} must be true or false, not {value}.");
        ApiError::new(ErrorCode::InvalidConfig, message)
    })
}

pub(crate) fn check_single_owner_topic(
    image: &MetadataImage,
    topic: &CreatableTopic,
) -> Result<(), ApiError> {
    if !image.features().has_tables() {
        let message = format!("A single-owner topic needs the feature {}.", Features::TABLES);
        return Err(ApiError::new(ErrorCode::UnsupportedVersion, message));
    }
    if !topic.assignments.is_empty() {
        return Err(manual_shards_error());
    }
    if !matches!(topic.replication_factor, -1 | 1) {
        let message = "A single-owner topic has the replication factor 1.";
        return Err(ApiError::new(ErrorCode::InvalidReplicationFactor, message));
    }
    Ok(())
}

pub(crate) fn manual_shards_error() -> ApiError {
    let message = "The placer chooses the workers of new shards; move them afterwards.";
    ApiError::new(ErrorCode::InvalidReplicaAssignment, message)
}

/// Whether a record can end or change grants without a request from their workers: the deletion of
/// a topic, or a new feature level.
///
/// Partition records do so only when a worker is fenced or a topic grows. Those operations report
/// their revocations themselves.
pub(crate) fn is_revocation(record: &MetadataRecord) -> bool {
    match record {
        MetadataRecord::TableEntry(entry) => {
            entry.table == deleted_topic_record(TopicId(entry.topic_id)).table
        }
        MetadataRecord::RemoveTopic(_) | MetadataRecord::FeatureLevel(_) => true,
        _ => false,
    }
}
